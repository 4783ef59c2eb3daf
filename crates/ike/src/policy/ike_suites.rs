//! Algorithm selection in IKE_SA_INIT, before the peer's connection is known.
//!
//! A suite's rank is the number of connections that allow it, counted separately for each of these
//! classes. A later class only breaks the ties of the earlier ones.
//!
//! ```text
//!   named      connections that name the sender's address
//!   listed     connections whose `allowed_sources` contain it
//!   open       connections that say nothing about their peers' addresses
//!   elsewhere  connections that admit the sender, but have their peer at other addresses
//! ```
//!
//! If the peer offers a suite that all these connections allow, it therefore never gets a suite that
//! its own connection forbids. A connection that excludes the sender has no vote. Its suites are the
//! last resort, so that the later refusal can name `allowed_sources`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_ipsec::AddressRange;

use crate::codec::Proposal;
use crate::policy::algorithm::IkeSuite;
use crate::policy::config::{Connection, Identity};
use crate::{IkeEncryption, IkeProposal, PeerAddress, address_after};

/// The maximum number of different `ike_proposals` that count as named or listed at one address. It
/// bounds the work for an IKE_SA_INIT request.
const VOTES_MAX: usize = 16;

/// The combinations of IKE SA algorithms that the connections allow.
#[derive(Debug, Default)]
pub(crate) struct Suites {
    /// The suites, best first for a sender whom no connection names or lists.
    ranked: Vec<Ranked>,
    /// The different values of `ike_proposals`. Most connections have the same.
    lists: Vec<Vec<IkeProposal>>,
    /// The votes that apply from each address up to the next entry's, in ascending order.
    by_sender: Vec<(IpAddr, Vec<Vote>)>,
}

#[derive(Debug)]
struct Ranked {
    suite: IkeSuite,
    /// Whether each of [`Suites::lists`] allows the suite.
    is_allowed: Vec<bool>,
    /// The numbers of connections that allow the suite, in the classes "open" and "elsewhere".
    connections: [usize; 2],
}

/// The way in which a connection refers to a sender's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Named,
    Listed,
}

/// The connections of one class that have the same `ike_proposals`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Vote {
    class: Class,
    /// An index into [`Suites::lists`].
    list: usize,
    connections: usize,
}

impl Connection {
    /// Returns the single addresses at which the connection expects and admits its peer.
    pub(crate) fn named_sources(&self) -> BTreeSet<IpAddr> {
        let identity = match self.remote_identity {
            Some(Identity::Ipv4(address)) => Some(address.into()),
            Some(Identity::Ipv6(address)) => Some(address.into()),
            _ => None,
        };
        let peers = self.remote_addresses.iter().filter_map(PeerAddress::ip).chain(identity);
        let admitted = peers.filter(|address| self.admission.allows_source(*address));

        let hosts = self.admission.allowed_sources.iter().filter(|range| range.span() == 0);
        admitted.chain(hosts.map(AddressRange::first)).collect()
    }

    /// Returns whether `remote_addresses` says at which IP addresses the peer is.
    pub(crate) fn has_fixed_peer(&self) -> bool {
        let addresses = &self.remote_addresses;
        !addresses.is_empty() && addresses.iter().all(|address| address.ip().is_some())
    }

    pub(crate) fn accepts_suite(&self, suite: &IkeSuite) -> bool {
        self.ike_proposals.iter().any(|proposal| proposal.allows(suite))
    }
}

impl Suites {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        // The order of the lists breaks ties, so connections for few senders come last.
        let (open, restricted): (Vec<_>, Vec<_>) =
            connections.iter().partition(|it| it.admission.allowed_sources.is_empty());

        let mut places: BTreeMap<&[IkeProposal], usize> = BTreeMap::new();
        let (mut lists, mut counts, mut voters) = (Vec::new(), Vec::new(), Vec::new());
        for connection in open.into_iter().chain(restricted) {
            let list = *places.entry(&connection.ike_proposals).or_insert_with(|| {
                lists.push(connection.ike_proposals.clone());
                counts.push([0, 0]);
                lists.len() - 1
            });
            if connection.admission.allowed_sources.is_empty() {
                counts[list][usize::from(connection.has_fixed_peer())] += 1;
            }
            voters.push((connection, list));
        }

        let by_sender = if lists.len() > 1 { votes_by_sender(&voters) } else { Vec::new() };
        Self { ranked: rank(&lists, &counts), lists, by_sender }
    }

    /// Returns the different values of the connections' `ike_proposals`.
    pub(crate) fn lists(&self) -> &[Vec<IkeProposal>] {
        &self.lists
    }

    /// Returns everything about a sender's address that affects [`Self::choose`].
    pub(crate) fn votes_at(&self, sender: IpAddr) -> &[Vote] {
        let end = self.by_sender.partition_point(|(first, _)| *first <= sender);
        self.by_sender[..end].last().map_or(&[], |(_, votes)| votes)
    }

    /// Returns the best suite that `sender` offers, and its proposal number.
    ///
    /// Among equally ranked groups, the group of the KE payload is preferred, because any other
    /// costs a round trip. The exception is an expensive MODP group when the peer also offers an
    /// elliptic curve: a round trip costs us less than that computation, which any unauthenticated
    /// client could request.
    pub(crate) fn choose(
        &self,
        sender: IpAddr,
        offers: &[Proposal],
        ke_group: u16,
    ) -> Option<(IkeSuite, u8)> {
        let votes = self.votes_at(sender);
        let offered = |ranked: &Ranked| {
            let offer = offers.iter().find(|offer| ranked.suite.is_in(offer))?;
            Some((ranked.suite, offer.number))
        };

        let (mut best, mut best_rank) = (None, None);
        for ranked in &self.ranked {
            let rank = Some(ranked.rank(votes));
            if rank > best_rank && offered(ranked).is_some() {
                (best, best_rank) = (Some(ranked), rank);
            }
        }
        let best = best?;

        let with_ke = self.ranked.iter().find(|other| {
            other.suite.group.transform_id() == ke_group
                && (!other.suite.group.is_costly() || best.suite.group.is_costly())
                && IkeSuite { group: best.suite.group, ..other.suite } == best.suite
                && Some(other.rank(votes)) == best_rank
        });
        with_ke.and_then(offered).or_else(|| offered(best))
    }

    /// Returns the suite that `sender` would get if it offered all of `proposals`.
    pub(crate) fn for_peer_with<'a>(
        &self,
        sender: IpAddr,
        proposals: impl IntoIterator<Item = &'a IkeProposal>,
    ) -> Option<IkeSuite> {
        let parts = proposals.into_iter().flat_map(IkeProposal::split);
        let offers: Vec<_> = parts.map(|part| part.offer(1, Vec::new())).collect();
        self.choose(sender, &offers, 0).map(|(suite, _)| suite)
    }
}

impl Ranked {
    fn rank(&self, votes: &[Vote]) -> [[usize; 2]; 2] {
        let mut by_class = [0, 0];
        for vote in votes.iter().filter(|vote| self.is_allowed[vote.list]) {
            by_class[vote.class as usize] += vote.connections;
        }
        [by_class, self.connections]
    }
}

/// Ranks the suites of `lists`. `counts` has each list's share of [`Ranked::connections`].
fn rank(lists: &[Vec<IkeProposal>], counts: &[[usize; 2]]) -> Vec<Ranked> {
    let (mut ranked, mut seen) = (Vec::new(), BTreeSet::new());
    for suite in lists.iter().flatten().flat_map(suites_of).filter(|suite| seen.insert(*suite)) {
        let is_allowed: Vec<bool> =
            lists.iter().map(|list| list.iter().any(|own| own.allows(&suite))).collect();
        let allowing = counts.iter().zip(&is_allowed).filter(|(_, allows)| **allows);
        let connections = [0, 1].map(|class| allowing.clone().map(|(sum, _)| sum[class]).sum());
        ranked.push(Ranked { suite, is_allowed, connections });
    }

    // The sort is stable, so ties keep the configured order.
    ranked.sort_by_key(|ranked| std::cmp::Reverse(ranked.connections));
    ranked
}

/// Builds [`Suites::by_sender`] from the connections, each with the index of its proposals.
fn votes_by_sender(voters: &[(&Connection, usize)]) -> Vec<(IpAddr, Vec<Vote>)> {
    let mut edges = Vec::new();
    for (connection, list) in voters {
        let named = connection.named_sources().into_iter().map(AddressRange::only);
        let listed = connection.admission.allowed_sources.iter().map(|it| (*it, Class::Listed));
        for (range, class) in named.map(|it| (it, Class::Named)).chain(listed) {
            edges.push((range.first(), (class, *list), 1));
            edges.extend(address_after(&range).map(|end| (end, (class, *list), -1)));
        }
    }
    edges.sort_unstable();

    let (mut current, mut by_sender) = (BTreeMap::<_, usize>::new(), Vec::new());
    for here in edges.chunk_by(|a, b| a.0 == b.0) {
        for (_, voter, step) in here {
            let count = current.remove(voter).unwrap_or(0).saturating_add_signed(*step);
            current.extend((count > 0).then_some((*voter, count)));
        }

        let votes = current.iter().take(VOTES_MAX);
        let votes = votes.map(|(&(class, list), &connections)| Vote { class, list, connections });
        by_sender.push((here[0].0, votes.collect()));
    }
    by_sender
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
    use crate::ConnectionOptions;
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
        suites.choose(SENDER, &everything(), ke.transform_id()).unwrap().0
    }

    const SENDER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 7));

    fn from_network(mut connection: Connection, first: [u8; 4], length: u8) -> Connection {
        let network = holdfast_ipsec::TrafficSelector::prefix(first.into(), length);
        connection.admission.allowed_sources = vec![network.addresses];
        connection
    }

    #[test]
    fn ike_suite_follows_the_connections_that_name_or_admit_the_sender() {
        let with = |group: &str| connection(&[&format!("aes256-sha256-{group}")]);
        let at = |group, address: IpAddr| {
            Connection::from(ConnectionOptions {
                remote_addresses: vec![address.into()],
                ..with(group).options()
            })
        };
        let classes = [
            from_network(with("modp3072"), [198, 51, 100, 8], 29),
            at("modp2048", [203, 0, 113, 1].into()),
            with("x25519"),
            from_network(with("ecp256"), [198, 51, 100, 0], 29),
        ];

        let mut connections = Vec::new();
        for better in classes {
            connections.push(better.clone());
            assert!(better.accepts_suite(&chosen(&connections, Group::Curve25519)));
            connections.push(better);
        }

        for named in [
            at("ecp384", SENDER),
            from_network(with("ecp384"), [198, 51, 100, 7], 32),
            Connection::from(ConnectionOptions {
                remote_identity: Some(SENDER.into()),
                ..with("ecp384").options()
            }),
        ] {
            let all = [&connections[..], &[named]].concat();
            assert_eq!(chosen(&all, Group::Curve25519).group, Group::Ecp384);
        }
    }

    #[test]
    fn each_of_10000_partners_gets_its_ike_suite_without_a_search_of_the_others() {
        let kinds = [connection(&["aes128-sha256-ecp256"]), connection(&["aes256-sha384-ecp384"])];
        let partner = |n: u32| from_network(kinds[n as usize % 2].clone(), (!n).to_be_bytes(), 32);
        let partners: Vec<_> = (0..10_000).map(partner).collect();
        let (suites, offers) = (Suites::of(&partners), everything());

        for partner in &partners {
            let sender = partner.admission.allowed_sources[0].first();
            assert_eq!(suites.votes_at(sender).len(), 2);
            assert!(partner.accepts_suite(&suites.choose(sender, &offers, 0).unwrap().0));
        }
        assert_eq!(suites.votes_at("::1".parse().unwrap()), []);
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
