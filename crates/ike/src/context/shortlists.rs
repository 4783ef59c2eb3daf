//! Indexes that name the few connections which can matter to an exchange, so that no login searches
//! thousands of connections.
//!
//! A shortlist may contain connections that do not match, so the caller still applies its own test.
//! Each shortlist has the order of the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use holdfast_ipsec::{AddressRange, RangeWidths};

use super::Settings;
use crate::IkeProposal;
use crate::policy::config::{Connection, Identity};

/// An index from the hash of one property of a configured connection, such as its name, to the
/// positions of the matching connections in the configuration.
#[derive(Debug, Default)]
struct ByHash(BTreeMap<u64, Vec<usize>>);

impl ByHash {
    fn add(&mut self, property: &(impl Hash + ?Sized), place: usize) {
        self.0.entry(hash_of(property)).or_default().push(place);
    }

    fn get(&self, property: &(impl Hash + ?Sized)) -> &[usize] {
        self.0.get(&hash_of(property)).map_or(&[], Vec::as_slice)
    }
}

fn hash_of(property: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    property.hash(&mut hasher);
    hasher.finish()
}

/// The indexes for looking up configured IKE connections by name, peer identity, pre-shared key or
/// remote traffic selectors.
#[derive(Debug, Default)]
pub(crate) struct Shortlists {
    by_name: ByHash,
    by_identity: ByHash,
    by_key: ByHash,
    by_source: ByHash,
    by_remote_ts: ByHash,
    /// The connections whose `remote_id` is a pattern or absent.
    broad: Vec<usize>,
    eap: Vec<usize>,
    forcing_udp_for_unnamed: Vec<usize>,
    /// A hash of each connection's name and prefix NAT mappings, with the connection's position.
    /// The list is sorted, so that two configurations can be compared in microseconds.
    mappings: Vec<(u64, usize)>,
    /// An index of the mapped ranges in all connections' `remote_ts`, grouped by width. Each entry
    /// is a range's first address and the position of its connection.
    ranges: BTreeMap<u128, BTreeSet<(u128, usize)>>,
    /// The narrowest remote ranges of all connections, or nothing if no ranges nest.
    pub(crate) narrowest: RangeWidths,
    /// The distinct IKE proposals of all connections.
    pub(crate) ike_proposals: Vec<IkeProposal>,
}

impl Shortlists {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        let ranges: Vec<_> = connections.iter().flat_map(Connection::remote_ranges).collect();
        let mut lists = Self { narrowest: RangeWidths::of_nested(&ranges), ..Self::default() };
        for (place, connection) in connections.iter().enumerate() {
            lists.by_name.add(connection.name.as_str(), place);
            lists.by_remote_ts.add(&connection.remote_networks(), place);
            match &connection.remote_identity {
                None | Some(Identity::Pattern(_)) => lists.broad.push(place),
                Some(identity) => lists.by_identity.add(identity, place),
            }
            if connection.peer_uses_psk() {
                connection.keys().for_each(|(key, _)| lists.by_key.add(key.as_bytes(), place));
            }
            connection.named_sources().iter().for_each(|it| lists.by_source.add(it, place));
            lists.eap.extend(connection.offer().map(|_| place));
            lists
                .forcing_udp_for_unnamed
                .extend(connection.forces_udp_for_unnamed_peer().then_some(place));
            lists.mappings.push((hash_of(&(&connection.name, &connection.prefix_maps)), place));
            for (range, width) in connection.remote_ranges() {
                lists.ranges.entry(width).or_default().insert((range.ends().0, place));
            }
            for proposal in &connection.ike_proposals {
                if !lists.ike_proposals.contains(proposal) {
                    lists.ike_proposals.push(proposal.clone());
                }
            }
        }
        lists.mappings.sort_unstable();
        lists
    }

    /// Returns the connections that the configuration with the indexes `other` lacks, or has with
    /// different prefix NAT mappings. `all` is the list from which these indexes were built.
    pub(crate) fn mapped_differently<'a>(
        &self,
        all: &'a [Connection],
        other: &Self,
    ) -> impl Iterator<Item = &'a Connection> {
        let mut others = other.mappings.iter().map(|(hash, _)| *hash).peekable();
        let differing = self.mappings.iter().filter(move |(hash, _)| {
            while others.next_if(|other| other < hash).is_some() {}
            others.peek() != Some(hash)
        });
        differing.filter_map(|(_, place)| all.get(*place))
    }

    /// Looks up the IKE connection with this name. `all` must be the list of connections from which
    /// this name index was built.
    pub(crate) fn named<'a>(&self, all: &'a [Connection], name: &str) -> Option<&'a Connection> {
        self.by_name.get(name).iter().filter_map(|place| all.get(*place)).find(|it| it.name == name)
    }
}

impl Settings {
    fn at(&self, places: impl IntoIterator<Item = usize>) -> impl Iterator<Item = &Connection> {
        places.into_iter().filter_map(|place| self.config.connections.get(place))
    }

    /// Returns the connections whose peers log in with EAP.
    pub(crate) fn eap_connections(&self) -> impl Iterator<Item = &Connection> {
        self.at(self.shortlists.eap.iter().copied())
    }

    /// Returns the connections that force UDP encapsulation for a peer at an unknown address.
    pub(crate) fn forcing_udp_for_unnamed(&self) -> impl Iterator<Item = &Connection> {
        self.at(self.shortlists.forcing_udp_for_unnamed.iter().copied())
    }

    /// Returns the connections whose `remote_id` admits `identity`.
    pub(crate) fn admitting(&self, identity: &Identity) -> Vec<&Connection> {
        let Shortlists { by_identity, broad, .. } = &self.shortlists;
        let places: BTreeSet<usize> =
            by_identity.get(identity).iter().chain(broad).copied().collect();
        self.at(places).filter(|it| it.admits(identity)).collect()
    }

    /// Returns the connections whose `remote_id` is exactly `identity`.
    pub(crate) fn with_remote_id(&self, identity: &Identity) -> impl Iterator<Item = &Connection> {
        let places = self.shortlists.by_identity.get(identity).iter().copied();
        self.at(places).filter(move |it| it.remote_identity.as_ref() == Some(identity))
    }

    /// Returns the connections that expect their peer at `address`.
    pub(crate) fn naming(&self, address: IpAddr) -> impl Iterator<Item = &Connection> {
        self.at(self.shortlists.by_source.get(&address).iter().copied())
    }

    /// Returns the connection whose `remote_ts` has exactly this range, unless there are several.
    pub(crate) fn only_one_with(&self, range: &AddressRange) -> Option<&Connection> {
        let (first, _) = range.ends();
        let starts = self.shortlists.ranges.get(&range.span())?;
        let mut found = self.at(starts.range((first, 0)..=(first, usize::MAX)).map(|it| it.1));
        found.next().filter(|_| found.next().is_none())
    }

    /// Returns the connections that share a pre-shared key with `connection`, once for each shared
    /// key. Only hashes are compared, so the result may include others.
    pub(crate) fn with_a_key_of<'a>(
        &'a self,
        connection: &'a Connection,
    ) -> impl Iterator<Item = &'a Connection> {
        let places =
            connection.keys().flat_map(|(key, _)| self.shortlists.by_key.get(key.as_bytes()));
        self.at(places.copied())
    }

    /// Returns whether a holder of the pre-shared key of `connection` can choose among identities.
    pub(crate) fn shares_key(&self, connection: &Connection) -> bool {
        let identity = &connection.remote_identity;
        connection.peer_uses_psk()
            && (matches!(identity, None | Some(Identity::Pattern(_)))
                || self.with_a_key_of(connection).any(|it| it.remote_identity != *identity))
    }

    /// Returns the connections with the same `remote_ts` as `connection`. Only hashes are compared,
    /// so the result may include others.
    pub(crate) fn with_remote_ts_of(
        &self,
        connection: &Connection,
    ) -> impl Iterator<Item = &Connection> {
        self.at(self.shortlists.by_remote_ts.get(&connection.remote_networks()).iter().copied())
    }

    /// Returns the connections whose `remote_ts` has an address range that covers `range` and whose
    /// size (last minus first address) is below `span`.
    pub(crate) fn covering(
        &self,
        range: &AddressRange,
        span: u128,
    ) -> impl Iterator<Item = &Connection> + use<'_> {
        let (first, last) = range.ends();
        let mut places = BTreeSet::new();
        for (own, starts) in self.shortlists.ranges.range(..span) {
            let lowest = last.saturating_sub(*own);
            if lowest <= first {
                let around = starts.range((lowest, 0)..=(first, usize::MAX));
                places.extend(around.map(|(_, place)| *place));
            }
        }
        self.at(places)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConnectionOptions;
    use crate::IkeConfig;
    use holdfast_ipsec::{PrefixMap, TrafficSelector};
    use std::net::{IpAddr, Ipv4Addr};

    fn branch(number: u32) -> Connection {
        let mut branch = Connection::new(&format!("b{number}"), number.to_be_bytes()[..].into());
        branch.remote_identity = Some(Identity::Fqdn(format!("b{number}.example")));
        branch.remote_ts = vec![TrafficSelector::prefix((0x0a00_0000 + (number << 8)).into(), 24)];
        branch
    }

    fn names<'a>(found: impl IntoIterator<Item = &'a Connection>) -> Vec<&'a str> {
        found.into_iter().map(|it| it.name.as_str()).collect()
    }

    #[test]
    fn index_of_10000_ike_connections_finds_only_those_matching_a_name_identity_psk_or_subnet() {
        let mut config = IkeConfig::new(Ipv4Addr::LOCALHOST, Identity::Ipv4(Ipv4Addr::LOCALHOST));
        let mut all = Connection::new("all", 7_u32.to_be_bytes()[..].into());
        all.remote_ts = vec![TrafficSelector::prefix(Ipv4Addr::new(10, 0, 0, 0), 8)];
        config.connections = std::iter::once(all).chain((0..10_000).map(branch)).collect();
        let (settings, seventh) = (Settings::new(config), branch(7));
        assert_eq!(names(settings.connection("b9999")), ["b9999"]);
        assert!(settings.connection("b10000").is_none());
        assert_eq!(names(settings.admitting(&Identity::Fqdn("B7.example".into()))), ["all", "b7"]);
        assert_eq!(names(settings.with_a_key_of(&seventh)), ["all", "b7"]);
        assert_eq!(names(settings.with_remote_ts_of(&seventh)), ["b7"]);
        assert_eq!(settings.eap_connections().count(), 0);
        for host in [0, 255] {
            let host = AddressRange::only(Ipv4Addr::new(10, 0, 7, host).into());
            assert_eq!(names(settings.covering(&host, u128::MAX)), ["all", "b7"]);
            assert_eq!(names(settings.covering(&host, 256)), ["b7"]);
            assert_eq!(settings.covering(&host, 255).count(), 0);
        }
    }

    #[test]
    fn backup_tunnel_may_list_its_networks_in_another_order() {
        let mut config = IkeConfig::new(Ipv4Addr::LOCALHOST, Identity::Ipv4(Ipv4Addr::LOCALHOST));
        let tunnels = [(1, 2), (2, 1)].map(|(own, other)| {
            Connection::from(ConnectionOptions {
                remote_ts: [own, other].map(|it| branch(it).options().remote_ts).concat(),
                metric: own as u8,
                ..branch(own).options()
            })
        });
        (config.connections, config.workers) = (tunnels.to_vec(), 31);
        let mut ike = crate::Ike::new(config, [1; 32]);
        let mut cx = ike.sa_context(holdfast_packet::Nanos::ZERO);
        let workers = tunnels.map(|it| cx.child_spis().for_tunnel_group(&it).unwrap().worker(31));
        assert_eq!(workers[0], workers[1]);
    }

    #[test]
    fn configuration_change_reindexes_only_added_removed_and_remapped_connections() {
        let host = |n| AddressRange::only(IpAddr::from([10, 0, 0, n]));
        let partner = |n: u8, to| {
            Connection::from(ConnectionOptions {
                prefix_maps: vec![PrefixMap { peer: host(0), mapped: host(to) }],
                ..Connection::new(&format!("p{n}"), b"key"[..].into()).options()
            })
        };
        let before: Vec<_> = (1..100).map(|n| partner(n, n)).collect();
        let after: Vec<_> = (2..=100).map(|n| partner(n, if n == 7 { 200 } else { n })).collect();
        for (one, other, expected) in
            [(&before, &after, ["p1", "p7"]), (&after, &before, ["p100", "p7"])]
        {
            let (own, other) = (Shortlists::of(one), Shortlists::of(other));
            let names = own.mapped_differently(one, &other).map(|it| it.name.as_str());
            assert_eq!(names.collect::<BTreeSet<_>>(), expected.into());
        }
    }
}
