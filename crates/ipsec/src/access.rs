//! The access rules of a connection, which limit what its peers may reach inside their tunnels.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use holdfast_packet::{Flow, Nanos, siphash_2_4};

use crate::{AddressRange, PrefixMap, TrafficSelector};

/// The ID of a load-balanced service. It is derived from the service's name, so it is the same on
/// every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceId(pub u64);

impl ServiceId {
    /// The default service, which gets the traffic to the service addresses that no named service
    /// matches.
    pub const DEFAULT: Self = Self(0);
}

/// One entry of a connection's `allow` list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccessRule {
    /// An access rule that allows the flows that the load balancer assigns to this service.
    Service(ServiceId),
    /// An access rule that allows packets whose destination address, protocol and destination port
    /// match the traffic selector.
    Network(TrafficSelector),
}

/// The ID by which workers find the access rules of an SA's connection. It is a hash of the
/// connection's name, and is neither stored nor sent to other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Returns the ID of the configured IKE connection with this name, which is a hash of the name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        // Only operators choose the names, so the hash needs no secret key.
        Self(name.as_bytes().chunks(8).fold(name.len() as u64, |hash, chunk| {
            let word = chunk.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            siphash_2_4(hash, 0, [word])
        }))
    }
}

/// A connection's access rules (its `allow` list), arranged so that a search examines only the
/// rules that can match.
#[derive(Debug, PartialEq, Eq)]
pub struct AllowList {
    /// The load-balanced services that the access rules allow, in ascending order.
    services: Vec<ServiceId>,
    /// The networks that the access rules allow, ordered by first address. Each is paired with the
    /// highest address that it or an earlier network contains, which tells a backward search when
    /// to stop.
    networks: Vec<(TrafficSelector, IpAddr)>,
}

impl AllowList {
    /// Compiles the access rules of an IKE connection into a searchable list.
    #[must_use]
    pub fn new(rules: &[AccessRule]) -> Self {
        let (mut services, mut networks) = (Vec::new(), Vec::new());
        for rule in rules {
            match *rule {
                AccessRule::Service(service) => services.push(service),
                AccessRule::Network(network) => networks.push((network, last_address(&network))),
            }
        }
        services.sort_unstable();
        networks.sort_unstable_by_key(|(network, _)| network.addresses);
        let mut highest = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        for (_, reach) in &mut networks {
            highest = highest.max(*reach);
            *reach = highest;
        }
        Self { services, networks }
    }

    /// Returns an access rule that allows a flow from an IPsec peer, if there is any. `service`
    /// returns the service to which the load balancer assigns the flow.
    pub fn rule_for(
        &self,
        flow: &Flow,
        service: impl FnOnce() -> Option<ServiceId>,
    ) -> Option<AccessRule> {
        if !self.services.is_empty()
            && let Some(service) = service()
            && self.services.binary_search(&service).is_ok()
        {
            return Some(AccessRule::Service(service));
        }
        let ((_, address), (_, port)) = (flow.addresses(), flow.ports());
        let end = self.networks.partition_point(|(it, _)| it.addresses.first() <= address);
        let candidates = self.networks.iter().take(end).rev();
        candidates
            .take_while(|(_, reach)| *reach >= address)
            .find(|(network, _)| network.contains(flow.protocol(), address, port))
            .map(|(network, _)| AccessRule::Network(*network))
    }
}

const fn last_address(network: &TrafficSelector) -> IpAddr {
    match network.addresses {
        AddressRange::V4(_, last) => IpAddr::V4(last),
        AddressRange::V6(_, last) => IpAddr::V6(last),
    }
}

/// The access rules and NAT prefix mappings of one IKE connection.
#[derive(Debug, Default)]
pub struct ConnectionRules {
    /// The destinations that the connection's peers may reach, or `None` if only the traffic
    /// selectors limit them.
    pub allow: Option<Arc<AllowList>>,
    /// The NAT prefix mappings that translate the networks of the connection's peers.
    pub maps: Box<[PrefixMap]>,
}

/// The access rules and mapped prefixes of all connections of one configuration.
#[derive(Debug, Default)]
pub struct RuleBook {
    /// The access rules and NAT prefix mappings of every IKE connection, sorted by connection ID,
    /// including the connections that have none.
    connections: Vec<(ConnectionId, ConnectionRules)>,
    has_rules: bool,
}

impl RuleBook {
    /// Compiles the access rules of all IKE connections, each given as its name, its `allow` list
    /// and its mapped prefixes. Connections with equal `allow` lists share one compiled list.
    pub fn new<'a>(
        connections: impl IntoIterator<Item = (&'a str, Option<&'a [AccessRule]>, &'a [PrefixMap])>,
    ) -> Self {
        let mut lists = BTreeMap::new();
        let mut compile = |rules: &'a [AccessRule]| {
            Arc::clone(lists.entry(rules).or_insert_with(|| Arc::new(AllowList::new(rules))))
        };
        let connections = connections.into_iter().map(|(name, allow, maps)| {
            let rules = ConnectionRules { allow: allow.map(&mut compile), maps: maps.into() };
            (ConnectionId::of(name), rules)
        });
        let mut connections: Vec<_> = connections.collect();
        connections.sort_unstable_by_key(|(id, _)| *id);
        let has_rules = connections.iter().any(|(_, it)| it.allow.is_some() || !it.maps.is_empty());
        Self { connections, has_rules }
    }

    /// Returns the access rules and NAT prefix mappings of an IKE connection, or `None` if the
    /// configuration has no such connection.
    #[must_use]
    pub fn get(&self, connection: ConnectionId) -> Option<&ConnectionRules> {
        let at = self.connections.binary_search_by_key(&connection, |(id, _)| *id).ok()?;
        self.connections.get(at).map(|(_, rules)| rules)
    }

    /// Returns whether any connection has access rules or mapped prefixes.
    #[must_use]
    pub const fn has_rules(&self) -> bool {
        self.has_rules
    }
}

/// The number of denied packets that an SA may answer with an ICMP error at once. An application
/// that tries several addresses and ports learns of each refusal.
const REJECTION_BURST: u64 = 50;
/// The sustained interval between the ICMP errors about an SA's packets that access rules deny: 20
/// per second.
const REJECTION_INTERVAL_MS: u64 = 50;

/// The rate limit on ICMP errors about one SA's denied packets.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RejectionBudget {
    /// The time at which the SA may again send a full burst of ICMP errors about denied packets.
    restored: Nanos,
}

impl RejectionBudget {
    /// Takes one ICMP error from an SA's rate limit on errors about denied packets, and returns
    /// whether one was left.
    pub(crate) fn take(&mut self, now: Nanos) -> bool {
        let restored = self.restored.max(now).plus_ms(REJECTION_INTERVAL_MS);
        let is_left = restored <= now.plus_ms(REJECTION_BURST * REJECTION_INTERVAL_MS);
        if is_left {
            self.restored = restored;
        }
        is_left
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::FlowKey;
    use proptest::prelude::*;

    fn network() -> impl Strategy<Value = TrafficSelector> {
        let protocols = prop::sample::select(vec![0, 1, 6, 17]);
        let ports = prop::sample::select(vec![TrafficSelector::ANY_PORT, (1, 2), (2, 2)]);
        (0..64_u32, 0..16_u32, protocols, ports, any::<bool>()).prop_map(
            |(first, span, protocol, ports, is_v6)| {
                let last = first + span;
                let addresses = match is_v6 {
                    true => AddressRange::V6(u128::from(first).into(), u128::from(last).into()),
                    false => AddressRange::V4(first.into(), last.into()),
                };
                TrafficSelector { protocol, ports, addresses }
            },
        )
    }

    proptest! {
        #[test]
        fn compiled_access_rules_agree_with_a_linear_search(
            networks in prop::collection::vec(network(), 0..20),
            address in 0..80_u32,
            protocol in prop::sample::select(vec![1_u8, 6, 17]),
            dst_port in 0..4_u16,
        ) {
            let rules: Vec<_> = networks.iter().copied().map(AccessRule::Network).collect();
            let (src, dst) = (Ipv4Addr::LOCALHOST, Ipv4Addr::from(address));
            let flow = Flow::V4(FlowKey { src, dst, protocol, src_port: 2, dst_port });
            let expected = networks.iter().any(|it| it.contains(protocol, dst, dst_port));
            prop_assert_eq!(AllowList::new(&rules).rule_for(&flow, || None).is_some(), expected);
        }
    }

    #[test]
    fn connections_with_equal_access_rules_share_one_compiled_list() {
        let web = [AccessRule::Service(ServiceId(7))];
        let lists = [("a", Some(&web[..])), ("b", Some(&web[..])), ("c", Some(&[])), ("d", None)];
        let book = RuleBook::new(lists.map(|(name, allow)| (name, allow, &[][..])));
        let allow = |name| book.get(ConnectionId::of(name)).unwrap().allow.as_ref();
        assert!(Arc::ptr_eq(allow("a").unwrap(), allow("b").unwrap()));
        assert_ne!(allow("a"), allow("c"));
        assert_eq!(allow("d"), None);
        assert!(book.has_rules() && book.get(ConnectionId::of("e")).is_none());
        assert!(!RuleBook::new([("d", None, &[][..])]).has_rules());
    }
}
