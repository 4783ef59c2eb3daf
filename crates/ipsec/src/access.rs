//! The access rules of a connection, which limit what its peers may reach inside their tunnels.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use holdfast_packet::{Flow, Nanos, siphash_2_4};

use crate::ownership::{ConfiguredSelectors, RangeWidths, RankedRange, Side};
use crate::{AddressRange, LocalMaps, PrefixMap, TrafficSelector};

/// The ID of a load-balanced service. It is derived from the service's name, so it is the same on
/// every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceId(pub u64);

impl ServiceId {
    /// The default service, which gets the traffic to the service addresses that no named service
    /// matches.
    pub const DEFAULT: Self = Self(0);
}

/// One entry of a connection's `allow` list. The first rule that matches a packet decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccessRule {
    /// An access rule that allows the flows that the load balancer assigns to this service.
    Service(ServiceId),
    /// An access rule that allows packets whose destination address, protocol and destination port
    /// match the traffic selector.
    Network(TrafficSelector),
    /// An access rule that denies the flows that the load balancer assigns to this service.
    DenyService(ServiceId),
    /// An access rule for a network that denies, or that examines more than the destination.
    Filter(PacketFilter),
}

/// The general form of an access rule for a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketFilter {
    /// Whether the rule denies the packets that it matches.
    pub denies: bool,
    /// The destination addresses, the protocol and the destination ports that the rule matches.
    pub destination: TrafficSelector,
    /// The first and last of the peer's source ports that the rule matches.
    pub source_ports: (u16, u16),
    /// Whether the rule matches only TCP segments with ACK or RST.
    pub established: bool,
}

impl PacketFilter {
    /// Returns the rule that allows all packets to `destination`.
    #[must_use]
    pub const fn allowing(destination: TrafficSelector) -> Self {
        let source_ports = TrafficSelector::ANY_PORT;
        Self { denies: false, destination, source_ports, established: false }
    }
}

impl From<PacketFilter> for AccessRule {
    fn from(filter: PacketFilter) -> Self {
        let is_plain = filter == PacketFilter::allowing(filter.destination);
        if is_plain { Self::Network(filter.destination) } else { Self::Filter(filter) }
    }
}

impl AccessRule {
    /// Returns whether the rule denies the packets that it matches.
    #[must_use]
    pub const fn denies(&self) -> bool {
        matches!(self, Self::DenyService(_) | Self::Filter(PacketFilter { denies: true, .. }))
    }

    /// Returns the service that the rule names, or `None` if it names a network.
    #[must_use]
    pub const fn service(&self) -> Option<ServiceId> {
        match self {
            Self::Service(service) | Self::DenyService(service) => Some(*service),
            Self::Network(_) | Self::Filter(_) => None,
        }
    }

    /// Returns the general form of a rule for a network, or `None` if the rule names a service.
    #[must_use]
    pub const fn filter(&self) -> Option<PacketFilter> {
        match self {
            Self::Network(destination) => Some(PacketFilter::allowing(*destination)),
            Self::Filter(filter) => Some(*filter),
            Self::Service(_) | Self::DenyService(_) => None,
        }
    }
}

/// The ID by which workers find the access rules of an SA's connection. It is a hash of the
/// connection's name, and is neither stored nor sent to other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Returns the ID as a number.
    #[must_use]
    #[inline]
    pub const fn get(self) -> u64 {
        self.0
    }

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
    /// The rules for services, each with its service and its position in the list, in ascending
    /// order.
    services: Vec<(ServiceId, usize, AccessRule)>,
    /// The rules for networks, ordered by first address.
    networks: Vec<NetworkRule>,
    reads_tcp_flags: bool,
}

/// An access rule for a network in an [`AllowList`].
#[derive(Debug, PartialEq, Eq)]
struct NetworkRule {
    filter: PacketFilter,
    /// The rule's position in the configured list.
    position: usize,
    /// The highest address that this network or one sorted before it contains, which tells a
    /// backward search when to stop.
    reach: IpAddr,
}

impl AllowList {
    /// Compiles the access rules of an IKE connection into a searchable list.
    #[must_use]
    pub fn new(rules: &[AccessRule]) -> Self {
        let (mut services, mut networks) = (Vec::new(), Vec::new());
        for (position, rule) in rules.iter().enumerate() {
            services.extend(rule.service().map(|service| (service, position, *rule)));
            networks.extend(rule.filter().map(|filter| NetworkRule {
                filter,
                position,
                reach: last_address(&filter.destination),
            }));
        }
        services.sort_unstable();
        networks.sort_unstable_by_key(|rule| rule.filter.destination.addresses);
        let mut highest = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        for NetworkRule { reach, .. } in &mut networks {
            highest = highest.max(*reach);
            *reach = highest;
        }
        let reads_tcp_flags = networks.iter().any(|rule| rule.filter.established);
        Self { services, networks, reads_tcp_flags }
    }

    /// Returns whether any rule has the condition `established`.
    #[must_use]
    pub const fn reads_tcp_flags(&self) -> bool {
        self.reads_tcp_flags
    }

    /// Returns the first rule that matches a packet of `flow` from an IPsec peer. `is_established`
    /// says whether the packet is a TCP segment with ACK or RST. `service` returns the service to
    /// which the load balancer assigns the flow.
    pub fn rule_for(
        &self,
        flow: &Flow,
        is_established: bool,
        service: impl FnOnce() -> Option<ServiceId>,
    ) -> Option<AccessRule> {
        let (source_port, _) = flow.ports();
        self.first(flow, service, |filter| {
            let (first, last) = filter.source_ports;
            (first..=last).contains(&source_port) && (is_established || !filter.established)
        })
    }

    /// Returns whether the rules allow all packets with the destination address, protocol and
    /// destination port of `flow`, whatever their source port and TCP flags are. `false` is
    /// inconclusive. For `service`, see [`rule_for`](Self::rule_for).
    pub fn allows_destination(
        &self,
        flow: &Flow,
        service: impl FnOnce() -> Option<ServiceId>,
    ) -> bool {
        // A rule that allows only some of the packets takes nothing away from a later rule.
        let is_decisive =
            |it: &PacketFilter| it.denies || *it == PacketFilter::allowing(it.destination);
        self.first(flow, service, is_decisive).is_some_and(|rule| !rule.denies())
    }

    /// Returns whether the rules may allow replies to `address` on some port of `protocol`.
    /// `services` are those that have the address. `true` is inconclusive.
    pub fn may_allow_host(
        &self,
        protocol: u8,
        address: IpAddr,
        services: impl IntoIterator<Item = ServiceId>,
    ) -> bool {
        let services = services.into_iter().filter_map(|it| self.rule_for_service(it));
        let by_service = services.filter(|(_, rule)| !rule.denies()).map(|(at, _)| (at, true));

        // A rule that denies only some ports leaves the others to later rules.
        let is_decisive = |PacketFilter { denies, destination, source_ports, .. }: PacketFilter| {
            destination.addresses.contains(address)
                && [0, protocol].contains(&destination.protocol)
                && (!denies || [destination.ports, source_ports] == [TrafficSelector::ANY_PORT; 2])
        };
        let networks = self.networks_around(address).filter(|it| is_decisive(it.filter));
        let by_network = networks.map(|it| (it.position, !it.filter.denies));

        by_network.chain(by_service).min().is_some_and(|(_, allows)| allows)
    }

    /// Returns the first rule that names `service`, with its position.
    #[inline]
    fn rule_for_service(&self, service: ServiceId) -> Option<(usize, AccessRule)> {
        let at = self.services.partition_point(|(id, ..)| *id < service);
        let (id, position, rule) = self.services.get(at)?;
        (*id == service).then_some((*position, *rule))
    }

    /// Returns the rules whose networks may contain `address`.
    #[inline]
    fn networks_around(&self, address: IpAddr) -> impl Iterator<Item = &NetworkRule> {
        let end =
            self.networks.partition_point(|it| it.filter.destination.addresses.first() <= address);
        self.networks.iter().take(end).rev().take_while(move |it| it.reach >= address)
    }

    /// Returns the first rule that matches the destination of `flow`, among the rules for services
    /// and the rules for networks that `applies` selects.
    fn first(
        &self,
        flow: &Flow,
        service: impl FnOnce() -> Option<ServiceId>,
        applies: impl Fn(&PacketFilter) -> bool,
    ) -> Option<AccessRule> {
        let service = if self.services.is_empty() { None } else { service() };
        let by_service = service.and_then(|it| self.rule_for_service(it));
        let ((_, address), (_, port)) = (flow.addresses(), flow.ports());
        let by_network = self
            .networks_around(address)
            .filter(|it| it.filter.destination.contains(flow.protocol(), address, port))
            .filter(|it| applies(&it.filter))
            .map(|it| (it.position, it.filter.into()));
        by_network.chain(by_service).min_by_key(|(position, _)| *position).map(|(_, rule)| rule)
    }
}

const fn last_address(network: &TrafficSelector) -> IpAddr {
    match network.addresses {
        AddressRange::V4(_, last) => IpAddr::V4(last),
        AddressRange::V6(_, last) => IpAddr::V6(last),
    }
}

/// Returns whether a remote network is at most a /8. A wider one stands for "anywhere", not for a site.
#[must_use]
pub fn is_site((range, width): &RankedRange) -> bool {
    let host_bits = if range.first().is_ipv4() { 24 } else { 120 };
    width >> host_bits == 0
}

/// Returns whether a remote network is at least a /8 or a whole block of private addresses. As a BGP
/// filter, it does not say which addresses are the partner's.
fn is_whole_block((range, width): &RankedRange) -> bool {
    let host_bits = match range.first() {
        IpAddr::V4(address) => match address.octets() {
            [172, 16..=31, ..] => 20,
            [192, 168, ..] => 16,
            _ => 24,
        },
        IpAddr::V6(_) => 120,
    };
    *width >= (1 << host_bits) - 1
}

/// Returns whether a remote range of a tunnel belongs to the peers even while the tunnel is down.
/// `learns_routes` says whether the connection has BGP.
#[must_use]
pub fn is_always_claimed(range: &RankedRange, learns_routes: bool) -> bool {
    let is_only_filter = learns_routes && is_whole_block(range);
    is_site(range) && !is_only_filter
}

/// The options of an IKE connection that decide how its packets are routed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// Whether routes, instead of the negotiated selectors, say which addresses a peer has.
    pub is_routed: bool,
    /// Whether the routes come from BGP, so that the remote ranges are only a filter.
    pub learns_routes: bool,
    /// Whether the connection uses transport mode, so that its remote ranges are outer addresses.
    pub is_transport: bool,
    /// Whether packets from the connection's peers may go straight into other tunnels.
    pub forwards_to_peers: bool,
    /// Whether a packet goes to a peer only if the access rules would pass the peer's reply.
    pub allows_both_ways: bool,
    /// Whether the connection carries nothing. It still owns its addresses.
    pub is_disabled: bool,
    /// The length of the longest inner packet that is sent to a peer, in bytes.
    pub tunnel_mtu: Option<u16>,
    /// The highest TCP MSS in both directions, in bytes.
    pub tcp_mss: Option<u16>,
    /// The link addresses of both ends of a route-based tunnel.
    pub links: Vec<AddressRange>,
}

impl ConnectionOptions {
    /// Returns whether `address` is a link address.
    #[must_use]
    pub fn is_link(&self, address: IpAddr) -> bool {
        self.links.iter().any(|link| link.contains(address))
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
    /// The translations of inside addresses for the connection's peers.
    pub local: LocalMaps,
    /// The connection's traffic selectors; see [`RuleBook::with_selectors`].
    pub selectors: ConfiguredSelectors,
    /// The connection's routing options; see [`RuleBook::with_options`].
    pub options: ConnectionOptions,
}

impl ConnectionRules {
    /// Returns the access rules, if they also apply to the packets for the connection's peers.
    #[must_use]
    pub fn allow_to_peers(&self) -> Option<&AllowList> {
        self.allow.as_deref().filter(|_| self.options.allows_both_ways)
    }

    /// Returns the remote ranges that belong to the peers even while no tunnel is up.
    fn claimed_runs(&self) -> impl Iterator<Item = RankedRange> {
        let learns_routes = self.options.learns_routes;
        self.selectors.remote_runs().filter(move |run| is_always_claimed(run, learns_routes))
    }
}

/// The access rules and mapped prefixes of all connections of one configuration.
#[derive(Debug, Default)]
pub struct RuleBook {
    /// The access rules and NAT prefix mappings of every IKE connection, sorted by connection ID,
    /// including the connections that have none.
    connections: Vec<(ConnectionId, ConnectionRules)>,
    has_rules: bool,
    /// The narrowest remote ranges of all connections, or nothing if no ranges nest.
    narrowest: RangeWidths,
    has_joined_ranges: bool,
    /// The remote ranges of all tunnels.
    remote: RangeWidths,
    /// The parts of `remote` that are local networks of the same connection.
    enclosed: RangeWidths,
    /// The parts of `remote` that are neither BGP filters nor wider than a site.
    sites: RangeWidths,
    /// The parts of `remote` that do not stand for "anywhere", and the pools of other shards.
    claimed: RangeWidths,
    /// The parts of the pools that other shards lease.
    other_shards: Vec<RankedRange>,
    /// The parts of `claimed` that disabled connections have.
    disabled_sites: RangeWidths,
    /// The remote ranges of the enabled tunnels, or nothing without `disabled_sites`.
    enabled: RangeWidths,
    has_rules_to_peers: bool,
    forwards_to_peers: bool,
    mixes_routing: bool,
    has_shared_addresses: bool,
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
            let (allow, selectors) = (allow.map(&mut compile), ConfiguredSelectors::default());
            let rules = ConnectionRules {
                allow,
                maps: maps.into(),
                local: LocalMaps::default(),
                options: ConnectionOptions::default(),
                selectors,
            };
            (ConnectionId::of(name), rules)
        });
        let mut connections: Vec<_> = connections.collect();
        connections.sort_unstable_by_key(|(id, _)| *id);
        let has_rules = connections.iter().any(|(_, it)| it.allow.is_some() || !it.maps.is_empty());
        Self { connections, has_rules, ..Self::default() }
    }

    /// Adds the translations of inside addresses, each with the name of its connection. Call this
    /// before [`with_selectors`](Self::with_selectors).
    #[must_use]
    pub fn with_local_maps<'a>(
        mut self,
        all: impl IntoIterator<Item = (&'a str, &'a LocalMaps)>,
    ) -> Self {
        for (name, local) in all.into_iter().filter(|(_, local)| !local.is_empty()) {
            let Some(rules) = self.named_mut(name) else { continue };
            rules.local = local.clone();
            self.has_shared_addresses |= !local.many_to_one().is_empty();
            self.has_rules = true;
        }
        self
    }

    fn named_mut(&mut self, name: &str) -> Option<&mut ConnectionRules> {
        let at = self.connections.binary_search_by_key(&ConnectionId::of(name), |(id, _)| *id);
        self.connections.get_mut(at.ok()?).map(|(_, rules)| rules)
    }

    /// Adds the traffic selectors of the connections, each given as its name, its `local_ts`, its
    /// `remote_ts` and the [written widths](crate::remote_ranges) of its pool. `elsewhere` are the ranges of peers that other shards serve.
    #[must_use]
    pub fn with_selectors<'a>(
        mut self,
        all: impl IntoIterator<Item = (&'a str, [&'a [TrafficSelector]; 2], Option<&'a RangeWidths>)>,
        elsewhere: impl IntoIterator<Item = RankedRange>,
    ) -> Self {
        let (mut locals, mut remotes) = (BTreeMap::new(), BTreeMap::new());
        for (name, [local, remote], written) in all {
            let Some(rules) = self.named_mut(name) else { continue };
            let local = locals
                .entry(rules.local.inside_selectors(local))
                .or_insert_with_key(|local| Arc::new(Side::new(&[], local, None)));
            let remote = remotes
                .entry((remote, rules.maps.clone(), written.map(std::ptr::from_ref)))
                .or_insert_with(|| Arc::new(Side::new(&rules.maps, remote, written)));
            rules.selectors =
                ConfiguredSelectors { local: Arc::clone(local), remote: Arc::clone(remote) };
        }
        let ranges: Vec<_> = remotes.values().flat_map(|it| it.runs()).chain(elsewhere).collect();
        self.narrowest = RangeWidths::of_nested(&ranges);
        self.has_joined_ranges = remotes.values().any(|it| it.has_joined_ranges());
        self
    }

    /// Adds the parts of the pools that other shards lease. Call this before
    /// [`with_options`](Self::with_options).
    #[must_use]
    pub fn with_other_shards(self, other_shards: Vec<RankedRange>) -> Self {
        Self { other_shards, ..self }
    }

    /// Adds the routing options, each with the name of its connection. Call this after
    /// [`with_selectors`](Self::with_selectors).
    #[must_use]
    pub fn with_options<'a>(
        mut self,
        all: impl IntoIterator<Item = (&'a str, ConnectionOptions)>,
    ) -> Self {
        for (name, options) in all {
            self.has_rules |= options.is_routed;
            let Some(rules) = self.named_mut(name) else { continue };
            rules.options = options;
        }
        let all = self.connections.iter().map(|(_, rules)| rules);
        let runs = |is_routed| {
            let of_kind = all.clone().filter(move |it| it.options.is_routed == is_routed);
            of_kind.flat_map(|it| it.selectors.remote_runs())
        };
        let routed = RangeWidths::new(runs(true));
        self.mixes_routing = runs(false).any(|(range, _)| routed.overlaps(&range));
        self.forwards_to_peers = all.clone().any(|it| it.options.forwards_to_peers);
        self.has_rules_to_peers = all.clone().any(|it| it.allow_to_peers().is_some());

        let tunnels = all.filter(|it| !it.options.is_transport);
        let selectors = tunnels.clone().map(|it| &it.selectors);
        let elsewhere = self.other_shards.iter().copied();
        let remote = selectors.clone().flat_map(|it| it.remote_runs());
        self.remote = RangeWidths::new(remote.chain(elsewhere.clone()));
        self.enclosed = RangeWidths::new(selectors.flat_map(|it| it.enclosed_local_runs()));

        let fixed = tunnels.clone().filter(|it| !it.options.learns_routes);
        let sites = fixed.flat_map(|it| it.selectors.remote_runs());
        self.sites = RangeWidths::new(sites.filter(is_site));

        let claimed = tunnels.clone().flat_map(ConnectionRules::claimed_runs);
        self.claimed = RangeWidths::new(claimed.chain(elsewhere));

        let disabled = tunnels.clone().filter(|it| it.options.is_disabled);
        self.disabled_sites = RangeWidths::new(disabled.flat_map(ConnectionRules::claimed_runs));
        if !self.disabled_sites.is_empty() {
            let enabled = tunnels.filter(|it| !it.options.is_disabled);
            self.enabled = RangeWidths::new(enabled.flat_map(|it| it.selectors.remote_runs()));
        }
        self
    }

    /// Returns whether any connection applies its access rules in both directions.
    #[must_use]
    pub const fn has_rules_to_peers(&self) -> bool {
        self.has_rules_to_peers
    }

    /// Returns whether `address` is in a remote network of a disabled connection, and no
    /// enabled connection, such as a backup tunnel, owns the address.
    #[must_use]
    pub fn is_in_disabled_site(&self, address: IpAddr) -> bool {
        let Some(width) = self.disabled_sites.at(address) else { return false };
        self.enabled.at(address).is_none_or(|enabled| enabled > width)
    }

    /// Returns whether the remote ranges of a policy-based and a route-based connection overlap.
    #[must_use]
    pub const fn mixes_routing(&self) -> bool {
        self.mixes_routing
    }

    /// Returns the number of connections.
    #[must_use]
    pub const fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// Returns whether any connection has a many-to-one `map_local`.
    #[must_use]
    pub const fn has_shared_addresses(&self) -> bool {
        self.has_shared_addresses
    }

    /// Returns whether any connection's packets may go straight into other tunnels.
    #[must_use]
    pub const fn forwards_to_peers(&self) -> bool {
        self.forwards_to_peers
    }

    /// Returns the width of the remote range by which `address` lies behind a tunnel. A connection's
    /// wide remote range does not include its own narrower local networks.
    #[must_use]
    pub fn peer_width(&self, address: IpAddr) -> Option<u128> {
        self.remote.at(address).filter(|width| self.enclosed.at(address) != Some(*width))
    }

    /// Returns whether `address` is in any pool or remote range of a tunnel, however wide.
    #[must_use]
    pub fn is_in_remote_range(&self, address: IpAddr) -> bool {
        self.remote.at(address).is_some()
    }

    /// Returns whether `address` is in a pool or remote range that lies wholly behind tunnels. A BGP
    /// filter or a range that is wider than a /8 may also contain other hosts.
    #[must_use]
    pub fn is_in_site(&self, address: Ipv4Addr) -> bool {
        self.sites.at(address.into()).is_some()
    }

    /// Returns whether `address` is in a pool or remote range that does not stand for "anywhere".
    #[must_use]
    pub fn is_claimed(&self, address: IpAddr) -> bool {
        self.claimed.at(address).is_some()
    }

    /// Returns whether any connection loses addresses to a narrower one.
    #[must_use]
    pub fn has_nested_ranges(&self) -> bool {
        !self.narrowest.is_empty()
    }

    /// Returns whether the remote ranges of one connection nest or adjoin. An SA that lies within them
    /// may then be wider than the range that an address belongs to.
    #[must_use]
    pub const fn has_joined_ranges(&self) -> bool {
        self.has_joined_ranges
    }

    /// Returns whether `address` belongs to a connection whose remote range is narrower than
    /// `width`.
    #[must_use]
    #[inline]
    pub fn has_narrower(&self, address: IpAddr, width: u128) -> bool {
        self.narrowest.at(address).is_some_and(|narrowest| narrowest < width)
    }

    /// Returns the connections that would lose addresses to the ranges of `others`.
    pub fn wider_than(&self, others: &RangeWidths) -> impl Iterator<Item = ConnectionId> {
        let loses = |rules: &ConnectionRules| {
            !others.is_empty()
                && rules.selectors.remote_runs().any(|run| others.narrower_in(&run).is_some())
        };
        self.connections.iter().filter(move |(_, rules)| loses(rules)).map(|(id, _)| *id)
    }

    /// Returns whether every connection of `before` still exists with the same traffic selectors, and
    /// has not been disabled or enabled.
    #[must_use]
    pub fn keeps_selectors_of(&self, before: &Self) -> bool {
        let is_kept = |(id, rules): &(ConnectionId, ConnectionRules)| {
            self.get(*id).is_some_and(|now| {
                now.selectors == rules.selectors
                    && now.options.is_routed == rules.options.is_routed
                    && now.options.is_disabled == rules.options.is_disabled
            })
        };
        before.connections.iter().all(is_kept)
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

    fn rule() -> impl Strategy<Value = AccessRule> {
        let source_ports = prop::sample::select(vec![TrafficSelector::ANY_PORT, (1, 2), (2, 2)]);
        let filter = (any::<bool>(), network(), source_ports, any::<bool>()).prop_map(
            |(denies, destination, source_ports, established)| {
                AccessRule::from(PacketFilter { denies, destination, source_ports, established })
            },
        );
        prop_oneof![
            8 => filter,
            4 => network().prop_map(AccessRule::Network),
            1 => (0..3_u64).prop_map(|id| AccessRule::Service(ServiceId(id))),
            1 => (0..3_u64).prop_map(|id| AccessRule::DenyService(ServiceId(id))),
        ]
    }

    proptest! {
        #[test]
        fn compiled_access_rules_agree_with_a_linear_search(
            rules in prop::collection::vec(rule(), 0..60),
            address in 0..80_u32,
            protocol in prop::sample::select(vec![1_u8, 6, 17]),
            dst_port in 0..4_u16,
            service in prop::option::of((0..3_u64).prop_map(ServiceId)),
        ) {
            let list = AllowList::new(&rules);
            let (src, dst) = (Ipv4Addr::LOCALHOST, Ipv4Addr::from(address));
            let flow = |src_port| Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port });
            let is_open = list.allows_destination(&flow(0), || service);
            for (port, has_ack) in (0..4).flat_map(|port| [(port, false), (port, true)]) {
                let expected = rules.iter().copied().find(|rule| match rule.filter() {
                    Some(it) => {
                        it.destination.contains(protocol, dst, dst_port)
                            && (it.source_ports.0..=it.source_ports.1).contains(&port)
                            && (has_ack || !it.established)
                    }
                    None => rule.service() == service,
                });
                prop_assert_eq!(list.rule_for(&flow(port), has_ack, || service), expected);
                prop_assert!(!is_open || expected.is_some_and(|rule| !rule.denies()));
                if has_ack && expected.is_some_and(|rule| !rule.denies()) {
                    prop_assert!(list.may_allow_host(protocol, dst.into(), service));
                }
            }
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
