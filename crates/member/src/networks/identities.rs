//! Who is behind which inner addresses, where connections are spread by that: from the records alone, so that every
//! member has the same.

use crate::config::MemberConfig;
use holdfast_cluster::{ChildRecord, State};
use holdfast_crypto::PrfAlgorithm;
use holdfast_datapath::{Behind, Spread};
use holdfast_ike::{Identity, identity_of};
use holdfast_ipsec::{Selectors, Spd, Spi};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Empty unless connections are spread by identities.
#[derive(Debug, Default)]
pub(super) struct Identities {
    /// Of the digests; `None` while they are not wanted.
    seed: Option<u64>,
    policies: Spd<Behind>,
    /// Of each SA there, to find its policy when it is gone.
    selectors: BTreeMap<Spi, Arc<Selectors>>,
    /// SAs that were there before identities were wanted.
    unread: VecDeque<Spi>,
}

impl Identities {
    /// For a member that has no SA yet.
    pub(super) fn new(config: &MemberConfig) -> Self {
        let is_wanted = config.spread() == Spread::Identity;
        Self { seed: is_wanted.then_some(config.flow_seed), ..Self::default() }
    }

    /// Connections may be spread by something else from now on.
    pub(super) fn follow(&mut self, config: &MemberConfig, state: &State) {
        let new = Self::new(config);
        if new.seed != self.seed {
            let all = state.children().map(|child| child.parameters.inbound_spi);
            *self = Self { unread: new.seed.map(|_| all.collect()).unwrap_or_default(), ..new };
        }
    }

    pub(super) const fn policies(&self) -> &Spd<Behind> {
        &self.policies
    }

    /// A Child SA is there. Of those for the same addresses the one with the highest `age` counts.
    pub(super) fn add(&mut self, child: &ChildRecord, age: u64, state: &State) {
        let Some(seed) = self.seed else { return };
        let spi = child.parameters.inbound_spi;
        self.remove(spi);
        let identity = state.ike_sa(child.ike).and_then(|ike| identity_of(ike.state.as_bytes()));
        let Some(identity) = identity else { return };
        let selectors = Arc::new(child.parameters.selectors.clone());
        let behind = Behind { spi, identity: digest(&identity, seed) };
        self.policies.insert_aged(age, Arc::clone(&selectors), behind);
        self.selectors.insert(spi, selectors);
    }

    /// A Child SA is gone.
    pub(super) fn remove(&mut self, spi: Spi) {
        if let Some(selectors) = self.selectors.remove(&spi) {
            self.policies.remove(&selectors, |behind| behind.spi == spi);
        }
    }

    /// Whether no SA is left to be [added](Self::add).
    pub(super) fn are_read(&self) -> bool {
        self.unread.is_empty()
    }

    /// The next of those that are left.
    pub(super) fn next_unread(&mut self) -> Option<Spi> {
        self.unread.pop_front()
    }
}

/// Names that differ in case alone are one peer's.
fn digest(identity: &Identity, seed: u64) -> u32 {
    let name = identity.to_string().to_ascii_lowercase();
    let digest = PrfAlgorithm::HmacSha256.prf(&seed.to_be_bytes(), &[name.as_bytes()]);
    digest.as_bytes().first_chunk().copied().map_or(0, u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Else a successor of another release would look for connections at other targets.
    #[test]
    fn the_digest_of_a_name_stays_what_it_is_in_whatever_case() {
        let of = |name: &str| digest(&Identity::Email(name.to_owned()), 7);
        assert_eq!([of("ann@example.org"), of("Ann@Example.ORG")], [0x0a19_3238; 2]);
        assert_ne!(of("bob@example.org"), of("ann@example.org"));
    }
}
