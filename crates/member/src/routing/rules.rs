//! The routes that the configuration gives or allows to each route-based connection. The rules are
//! built outside the time-critical thread.

use super::TunnelId;
use super::prefixes::{Addresses, after, between, beyond, end_of_run, last_of};
use super::rib::Claim;
use super::tunnels::digest;
use crate::config::Traffic;
use crate::{BgpPeering, Connection};
use holdfast_cluster::BgpSession;
use holdfast_ike::Routing;
use holdfast_ipsec::{
    AddressRange, ConnectionId, ConnectionOptions, PrefixMap, RangeWidths, RankedRange, Selectors,
    TrafficSelector,
};
use holdfast_packet::Side;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The reason why the import filter ignores an announced prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("it is not within the connection's remote_ts")]
    OutsideRemoteTs,
    #[error("it is shorter than the connection's shortest_prefix")]
    TooShort,
    #[error("it overlaps a prefix to which map_remote translates")]
    OverlapsMapping,
}

/// A route-based connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Routed {
    pub(super) id: ConnectionId,
    pub(super) name: Arc<str>,
    pub(super) options: Arc<Routing>,
    pub(super) ecmp: bool,
    bgp: Option<Arc<BgpPeering>>,
    pub(super) metric: u8,
    site: Option<u64>,
    /// The claimant that all tunnels share, if they have a site or their routes are trusted.
    claimant: Option<u64>,
    selectors: Selectors,
    maps: Vec<PrefixMap>,
    /// The first prefixes of `map_remote`. A shorter announcement yields a path for each of them.
    pub(super) mapped_parts: BTreeSet<IpNet>,
    /// The addresses of `remote_ts`, as the peer sees them.
    allowed: Addresses,
    /// The mapped addresses of `remote_ts`, without pools, narrower connections and narrower
    /// entries of `local_ts`.
    pub(super) owned: Addresses,
    /// The mapped prefixes of `remote_ts` with static routing, and none with BGP.
    pub(super) statics: BTreeSet<IpNet>,
}

impl Routed {
    fn of(connection: &Connection, narrowest: &RangeWidths) -> Option<Self> {
        let options = Arc::clone(connection.routing.as_ref()?);
        let own = RangeWidths::new(connection.remote_ranges());
        let inside = local_networks(connection);
        let owned = own.runs().flat_map(|(range, width)| {
            without_narrower((range, width), narrowest).into_iter().map(move |part| (part, width))
        });
        let owned: Addresses = owned.flat_map(|run| without_narrower(run, &inside)).collect();
        let statics = connection.remote_ranges().filter(|_| !options.uses_bgp);
        let (local, remote) = (connection.local_ts.to_vec(), connection.remote_ts.to_vec());
        Some(Self {
            id: ConnectionId::of(&connection.name),
            name: connection.name.as_str().into(),
            ecmp: connection.ecmp,
            bgp: connection.bgp.clone(),
            metric: connection.metric,
            site: site_of(connection),
            claimant: site_of(connection)
                .or_else(|| connection.trusts_routes().then(|| digest(&connection.name, "\0"))),
            mapped_parts: connection.prefix_maps.iter().flat_map(|it| it.peer.prefixes()).collect(),
            maps: connection.prefix_maps.clone(),
            allowed: remote.iter().map(|it| it.addresses).collect(),
            selectors: Selectors { local, remote },
            owned,
            statics: statics.flat_map(|(range, _)| range.prefixes()).collect(),
            options,
        })
    }

    /// Returns the ID of the site of one of the connection's tunnels.
    pub(super) fn site_of(&self, tunnel: TunnelId) -> u64 {
        self.site.unwrap_or(tunnel.0)
    }

    /// Returns the ID of the tunnels that hold addresses together, and among which the best route
    /// wins. That is a site, or all spokes of a connection with `trust_routes`.
    pub(super) fn claimant_of(&self, tunnel: TunnelId) -> u64 {
        self.claimant.unwrap_or(tunnel.0)
    }

    pub(super) fn trusts_routes(&self) -> bool {
        self.bgp.as_ref().is_some_and(|it| it.trust_routes)
    }

    /// Returns the link addresses of a BGP peer, which routers do not announce. On a link that several
    /// spokes share, only the `session` shows which address a spoke has.
    pub(super) fn connected_routes(
        &self,
        session: Option<&BgpSession>,
    ) -> impl Iterator<Item = (IpNet, Claim)> {
        let routes = self.options.links.iter().filter_map(move |link| match link.peer {
            Some(peer) => Some((IpNet::from(peer), 0)),
            None => session?.record.connected_route().filter(|(it, _)| link.is_peer(it.addr())),
        });

        routes
            .filter(|(prefix, _)| self.routes_link_address(prefix.addr()))
            .map(|(prefix, since)| (prefix, Claim::Connected(since)))
    }

    /// Returns whether `remote_ts` contains a link address. Unrelated tunnels reuse link-local
    /// addresses, so a wider network does not count for them.
    pub(super) fn routes_link_address(&self, address: IpAddr) -> bool {
        let is_link_local = |address| match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let mut ranges = self.selectors.remote.iter().map(|it| it.addresses);

        ranges.any(|it| {
            it.contains(address) && (!is_link_local(address) || is_link_local(it.first()))
        })
    }

    /// Applies the import filter, and returns the prefix as the inside network sees it.
    pub(super) fn import(&self, prefix: IpNet) -> Result<IpNet, Rejection> {
        let bgp = self.bgp.as_ref().filter(|_| self.allowed.covers(prefix));
        let bgp = bgp.ok_or(Rejection::OutsideRemoteTs)?;
        let is_v4 = prefix.addr().is_ipv4();
        if prefix.prefix_len() < if is_v4 { bgp.shortest_prefix } else { bgp.shortest_prefix_v6 } {
            return Err(Rejection::TooShort);
        }
        let range = AddressRange::from(prefix);
        let mapped = match self.maps.iter().find(|map| map.peer.covers(&range)) {
            Some(map) => map.to_mapped(prefix.addr()),
            None => self
                .maps
                .iter()
                .all(|map| map.mapped.intersect(&range).is_none())
                .then_some(prefix.addr()),
        };
        mapped
            .and_then(|it| IpNet::new(it, prefix.prefix_len()).ok())
            .ok_or(Rejection::OverlapsMapping)
    }
}

/// Returns the ID of a connection's `site`.
pub(crate) fn site_of(connection: &Connection) -> Option<u64> {
    connection.site().map(|site| digest("", site))
}

/// Returns the inside addresses of `local_ts`. A network that `map_local` splits keeps its width.
fn local_networks(connection: &Connection) -> RangeWidths {
    let maps = &connection.local_maps;
    RangeWidths::new(connection.local_ts.iter().flat_map(|entry| {
        let parts = maps.inside_selectors(&[*entry]).into_iter().map(|it| it.addresses);
        parts.map(move |part| {
            // One address can stand for a wider network, even for all addresses.
            let address = maps.shared_address(part.first());
            let shared = maps.many_to_one().iter().filter(|it| Some(it.address) == address);
            let hosts: u128 = shared.map(|it| it.inside.span() + 1).sum();
            (part, entry.addresses.span().max(hosts.next_power_of_two() - 1))
        })
    }))
}

/// Returns the parts of a range for which there is no narrower one.
fn without_narrower((range, width): RankedRange, narrowest: &RangeWidths) -> Vec<AddressRange> {
    let (mut next, last, mut parts) = (Some(range.first()), last_of(range), Vec::new());
    while let Some(first) = next.filter(|next| *next <= last) {
        let hole = narrowest.narrower_in(&(between(first, last), width)).map(|(hole, _)| hole);
        if hole.is_none_or(|hole| hole.first() > first) {
            parts.push(between(first, end_of_run(first, hole.map(|it| it.first())).min(last)));
        }
        next = hole.and_then(|hole| after(last_of(hole)));
    }
    parts
}

/// The parts of a configuration's connections that routes depend on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RouteRules {
    connections: BTreeMap<ConnectionId, Routed>,
    /// The only tunnel of each connection with static routing.
    statics: BTreeMap<TunnelId, ConnectionId>,
    pub(super) pools: BTreeSet<IpNet>,
}

impl RouteRules {
    pub(crate) fn of(all: &[Connection]) -> Self {
        let pools = all.iter().filter(|it| !it.disabled).filter_map(|it| it.pool.as_ref());
        let pools: BTreeMap<_, _> = pools.map(|it| (&it.name, &it.widths)).collect();
        let pools = pools.into_values().flat_map(|it| it.runs()).map(as_written);
        let mut rules =
            Self { pools: pools.flat_map(AddressRange::prefixes).collect(), ..Self::default() };
        if !all.iter().any(|it| it.is_route_based()) {
            return rules;
        }
        // A pool outranks a route of any width.
        let ranges = all.iter().flat_map(|it| {
            it.remote_ranges().map(|(range, width)| (range, it.pool.as_ref().map_or(width, |_| 0)))
        });
        let narrowest = RangeWidths::new(ranges);
        for routed in all.iter().filter_map(|it| Routed::of(it, &narrowest)) {
            if !routed.options.uses_bgp {
                rules.statics.insert(TunnelId::of(&routed, ""), routed.id);
            }
            rules.connections.insert(routed.id, routed);
        }
        rules
    }

    pub(super) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    pub(super) fn get(&self, connection: ConnectionId) -> Option<&Routed> {
        self.connections.get(&connection)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Routed> {
        self.connections.values()
    }

    pub(super) fn of_static(&self, tunnel: TunnelId) -> Option<&Routed> {
        self.get(*self.statics.get(&tunnel)?)
    }

    pub(super) fn static_after(&self, tunnel: TunnelId) -> Option<TunnelId> {
        self.statics.range(beyond(Some(tunnel))).next().map(|(id, _)| *id)
    }

    /// Returns the part of a Child SA's selectors that its connection allows, before any mapping, or
    /// `None` if the connection is not route-based.
    pub(crate) fn effective(&self, id: ConnectionId, negotiated: &Selectors) -> Option<Selectors> {
        let Selectors { local, remote } = &self.get(id)?.selectors;
        Some(Selectors {
            local: common(&negotiated.local, local),
            remote: common(&negotiated.remote, remote),
        })
    }
}

/// Returns the intersection of two lists. Overlapping selectors of the peer cannot multiply its
/// length, because an entry that an earlier one covers is left out.
fn common(negotiated: &[TrafficSelector], configured: &[TrafficSelector]) -> Vec<TrafficSelector> {
    configured.iter().flat_map(|own| holdfast_ipsec::narrow(negotiated, &[*own])).collect()
}

/// Returns a pool's range with the network and broadcast addresses that its prefix was written with.
fn as_written((range, width): RankedRange) -> AddressRange {
    let length = IpNet::from(range.first()).prefix_len().saturating_sub(width.count_ones() as u8);
    let prefix = IpNet::new(range.first(), length).ok().map(AddressRange::from);
    prefix.filter(|it| it.span() == width && it.covers(&range)).unwrap_or(range)
}

/// Returns the addresses that no route may capture, apart from those of connections.
pub(super) fn reserved(traffic: &Traffic) -> Addresses {
    let own = &traffic.addresses;
    let networks = traffic.inside_networks.iter().chain(&own.inside_hosts);
    let networks =
        networks.filter_map(|it| IpNet::new(it.address, it.length).ok()).map(AddressRange::from);
    let named = traffic.services.iter().flat_map(|it| it.addresses.iter().copied());
    let named = named.chain(traffic.direct_nat_addresses().into_iter().map(Into::into));
    let hosts = named.chain(own.services()).chain(own.commons()).chain(own.floating(Side::Inside));
    hosts.map(AddressRange::only).chain(networks).collect()
}

/// Returns the options of a connection that the workers apply to its packets.
pub(crate) fn options_of(connection: &Connection) -> ConnectionOptions {
    let links = connection.links().iter();
    let links =
        links.flat_map(|it| [Some(AddressRange::from(it.local)), it.peer.map(AddressRange::only)]);
    ConnectionOptions {
        is_routed: connection.is_route_based(),
        learns_routes: connection.bgp().is_some(),
        is_transport: connection.transport,
        forwards_to_peers: connection.forwarding.forward_to_peers,
        allows_both_ways: connection.forwarding.allow_both_ways,
        is_disabled: connection.disabled,
        tunnel_mtu: connection.forwarding.tunnel_mtu,
        tcp_mss: connection.forwarding.tcp_mss,
        links: links.flatten().collect(),
    }
}
