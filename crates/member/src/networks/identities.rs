//! The identity behind each peer's inner addresses. Workers use it to share their flow tables among
//! peers, and optionally for target affinity. It is derived only from the replicated records, so it
//! is the same on every member.

use holdfast_cluster::{ChildRecord, State};
use holdfast_crypto::PrfAlgorithm;
use holdfast_datapath::PeerIdentity;
use holdfast_eap::normal_name;
use holdfast_ike::{Identity, identity_of};
use holdfast_ipsec::{Selectors, Spd, Spi};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A map from each Child SA's traffic selectors to a digest of its peer's identity. Workers use it
/// to share their flow tables among peers, and optionally for load balancing by identity.
#[derive(Debug)]
pub(super) struct Identities {
    seed: u64,
    policies: Spd<PeerIdentity>,
    /// The traffic selectors of each Child SA, for finding its entry in the map of peer identities
    /// when the SA is removed.
    selectors: BTreeMap<Spi, Arc<Selectors>>,
}

impl Identities {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, policies: Spd::new(), selectors: BTreeMap::new() }
    }

    pub(super) const fn policies(&self) -> &Spd<PeerIdentity> {
        &self.policies
    }

    /// Records the peer identity for a Child SA's traffic selectors. If several Child SAs cover the
    /// same addresses, the one with the highest `age` counts.
    pub(super) fn add(
        &mut self,
        child: &ChildRecord,
        age: u64,
        selectors: &Arc<Selectors>,
        state: &State,
    ) {
        let spi = child.parameters.inbound_spi;
        self.remove(spi);
        let identity = state.ike_sa(child.ike).and_then(|ike| identity_of(ike.state.as_bytes()));
        let Some(identity) = identity else { return };
        let behind = PeerIdentity { spi, identity: digest(&identity, self.seed) };
        self.policies.insert_with_priority(age, Arc::clone(selectors), behind);
        self.selectors.insert(spi, Arc::clone(selectors));
    }

    /// Removes a Child SA from the map of traffic selectors to peer identities.
    pub(super) fn remove(&mut self, spi: Spi) {
        if let Some(selectors) = self.selectors.remove(&spi) {
            self.policies.remove(&selectors, |behind| behind.spi == spi);
        }
    }
}

/// Returns a keyed, case-insensitive digest of an identity.
fn digest(identity: &Identity, seed: u64) -> u32 {
    let name = identity.to_string().to_ascii_lowercase();
    // A record's identity has a domain only if the user left it out, and a user who logs in both
    // ways must get the same target.
    let name = if identity.has_domain() { normal_name(&name) } else { name };
    let digest = PrfAlgorithm::HmacSha256.prf(&seed.to_be_bytes(), &[name.as_bytes()]);
    digest.as_bytes().first_chunk().copied().map_or(0, u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the digest of a peer's identity is stable and ignores case. If the digest
    /// changed, a successor running another release would send flows to different targets.
    #[test]
    fn peer_identity_hash_for_load_balancing_is_stable_across_releases_and_ignores_case() {
        let of = |name: &str| digest(&Identity::Email(name.to_owned()), 7);
        assert_eq!([of("ann@example.org"), of("Ann@Example.ORG")], [0x0a19_3238; 2]);
        assert_ne!(of("bob@example.org"), of("ann@example.org"));
    }
}
