//! Algorithm selection in IKE_SA_INIT, before the peer's connection is known.
//!
//! ```text
//!   connections --> suites, ranked by how many connections allow them, then by preference
//!   offer --------> the highest-ranked suite that the peer offers
//! ```
//!
//! If the peer offers a suite that all connections allow, it therefore never gets a suite that its
//! own connection forbids.

use crate::codec::Proposal;
use crate::policy::algorithm::IkeSuite;
use crate::policy::config::Connection;
use crate::{IkeEncryption, IkeProposal};

/// The combinations of IKE SA algorithms that the connections allow, best first.
#[derive(Debug, Default)]
pub(crate) struct Suites {
    ranked: Vec<Ranked>,
}

#[derive(Clone, Copy, Debug)]
struct Ranked {
    suite: IkeSuite,
    /// The number of configured connections that allow this combination of IKE SA algorithms.
    connections: usize,
}

impl Suites {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        // Most connections have the same proposals.
        let mut kinds: Vec<(&[IkeProposal], usize)> = Vec::new();
        for connection in connections {
            match kinds.iter_mut().find(|(known, _)| *known == connection.ike_proposals) {
                Some((_, count)) => *count += 1,
                None => kinds.push((&connection.ike_proposals, 1)),
            }
        }
        let mut ranked: Vec<Ranked> = Vec::new();
        for suite in kinds.iter().flat_map(|(proposals, _)| proposals.iter()).flat_map(suites_of) {
            if ranked.iter().any(|known| known.suite == suite) {
                continue;
            }
            let allows = |proposals: &[IkeProposal]| proposals.iter().any(|own| own.allows(&suite));
            let allowing = kinds.iter().filter(|(proposals, _)| allows(proposals));
            let connections = allowing.map(|(_, count)| count).sum();
            ranked.push(Ranked { suite, connections });
        }
        // The sort is stable, so ties keep the configured order.
        ranked.sort_by_key(|ranked| std::cmp::Reverse(ranked.connections));
        Self { ranked }
    }

    /// Returns the best offered suite and its proposal number.
    ///
    /// Among equally ranked groups, the group of the KE payload is preferred, because any other
    /// costs a round trip. The exception is an expensive MODP group when the peer also offers an
    /// elliptic curve: a round trip costs us less than that computation, which any unauthenticated
    /// client could request.
    pub(crate) fn choose(&self, offers: &[Proposal], ke_group: u16) -> Option<(IkeSuite, u8)> {
        let offered = |ranked: &Ranked| {
            let offer = offers.iter().find(|offer| ranked.suite.is_in(offer))?;
            Some((ranked.suite, offer.number))
        };
        let at = self.ranked.iter().position(|ranked| offered(ranked).is_some())?;
        let best = self.ranked.get(at)?;
        let with_ke = self.ranked.iter().skip(at).find(|other| {
            other.connections == best.connections
                && other.suite.group.transform_id() == ke_group
                && (!other.suite.group.is_costly() || best.suite.group.is_costly())
                && IkeSuite { group: best.suite.group, ..other.suite } == best.suite
        });
        with_ke.and_then(offered).or_else(|| offered(best))
    }
}

/// Returns every combination of algorithms that an IKE proposal allows, in order of preference.
pub(crate) fn suites_of(proposal: &IkeProposal) -> Vec<IkeSuite> {
    let mut suites = Vec::new();
    for encryption in proposal.encryption.iter().copied() {
        let integrity: Vec<_> = match encryption {
            IkeEncryption::Gcm(_) => vec![None],
            _ => proposal.integrity.iter().copied().map(Some).collect(),
        };
        for prf in proposal.prf.iter().copied() {
            for integrity in integrity.iter().copied() {
                for additional in proposal.additional.iter().copied() {
                    let groups = proposal.groups.iter().copied();
                    let suite = |group| IkeSuite { encryption, integrity, prf, group, additional };
                    suites.extend(groups.map(suite));
                }
            }
        }
    }
    suites
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_crypto::{Group, SecretBytes};

    fn connection(proposals: &[&str]) -> Connection {
        let mut connection = Connection::new("any", SecretBytes::from(&b"key"[..]));
        if !proposals.is_empty() {
            connection.ike_proposals = proposals.iter().map(|text| text.parse().unwrap()).collect();
        }
        connection
    }

    /// Returns a test peer's offer of all default IKE proposals, similar to strongSwan's.
    fn everything() -> Vec<Proposal> {
        (1..).zip(IkeProposal::defaults()).map(|(n, own)| own.offer(n, Vec::new())).collect()
    }

    fn chosen(connections: &[Connection], ke: Group) -> IkeSuite {
        let suites = Suites::of(connections);
        suites.choose(&everything(), ke.transform_id()).unwrap().0
    }

    #[test]
    fn ike_suite_allowed_by_most_connections_wins_regardless_of_connection_order() {
        let (any, old) = (connection(&[]), connection(&["aes256-sha256-modp2048"]));
        for connections in [[any.clone(), old.clone()], [old.clone(), any]] {
            let suite = chosen(&connections, Group::Curve25519);
            assert!(old.ike_proposals[0].allows(&suite), "{suite:?}");
        }
        // The shared suite is the first choice of neither connection.
        let first = connection(&["aes256gcm16-prfsha256-x25519", "aes128-sha512-ecp256"]);
        let second = connection(&["aes128gcm16-prfsha256-ecp384", "aes128-sha512-ecp256"]);
        let suite = chosen(&[first.clone(), second], Group::Curve25519);
        assert!(first.ike_proposals[1].allows(&suite), "{suite:?}");
    }

    #[test]
    fn ike_suite_ties_are_broken_by_configured_order_and_the_peers_ke_group() {
        let connections = [connection(&[]), connection(&[])];
        for group in Group::STRONG {
            let suite = chosen(&connections, *group);
            let expected = if group.is_costly() { Group::Curve25519 } else { *group };
            assert_eq!((suite.group, suite.integrity), (expected, None));
        }
        let two = [connection(&["aes128-sha256-ecp256"]), connection(&["aes256-sha384-ecp384"])];
        assert_eq!(chosen(&two, Group::Ecp384).group, Group::Ecp256);
    }
}
