//! Route-based connections, whose traffic selectors do not decide which packets a tunnel carries.
//!
//! IKE agrees to any-to-any selectors for them. The member enforces `local_ts` and `remote_ts`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use holdfast_ipsec::{AddressRange, Selectors, TrafficSelector};
use ipnet::IpNet;

use crate::policy::config::Connection;
use crate::policy::subnet_pairs::{SubnetPair, uncovered_pairs};

const ANY_V4: TrafficSelector = TrafficSelector::range(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST);
const ANY_V6: TrafficSelector = TrafficSelector::any_of(AddressRange::V6(
    Ipv6Addr::UNSPECIFIED,
    Ipv6Addr::from_bits(u128::MAX),
));

/// The options of a route-based connection that decide its selectors and its alternatives.
///
/// The default is static routing without link addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// The name that tunnels to the same partner share. Without it, each tunnel is its own site.
    pub site: Option<String>,
    /// The link addresses: at most one for each IP version, with IPv4 first. BGP needs at least one.
    pub links: Vec<Link>,
    /// Whether the peer announces its routes. Otherwise all of `remote_ts` is routed statically.
    pub uses_bgp: bool,
}

/// The addresses of the two ends inside a tunnel. They are valid only within that tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The gateway's address, with the prefix length of the link.
    pub local: IpNet,
    /// The peer's address, which may be outside the prefix. `None` allows any other address in the
    /// prefix, and the peer must then open the BGP session.
    pub peer: Option<IpAddr>,
}

impl Link {
    /// Creates a link. If the prefix has room for only one other host, that host is the peer.
    #[must_use]
    pub fn new(local: IpNet) -> Self {
        let host_bits = local.max_prefix_len().saturating_sub(local.prefix_len());
        let is_host = |it: &IpAddr| host_bits == 1 || *it != local.network();
        let mut others = local.hosts().filter(is_host).filter(|it| *it != local.addr());
        Self { local, peer: others.next().filter(|_| host_bits <= 2) }
    }

    /// Returns whether the peer may use `address` as its link address.
    #[must_use]
    pub fn is_peer(&self, address: IpAddr) -> bool {
        match self.peer {
            Some(peer) => peer == address,
            None => self.local.contains(&address) && address != self.local.addr(),
        }
    }
}

impl Connection {
    /// Returns whether the connection uses static routing or BGP.
    #[must_use]
    pub fn is_route_based(&self) -> bool {
        self.routing.is_some()
    }

    /// Returns the name of the connection's site, if it has one.
    #[must_use]
    pub fn site(&self) -> Option<&str> {
        self.routing.as_ref()?.site.as_deref()
    }

    /// Returns whether both connections name the same site.
    #[must_use]
    pub fn shares_site_with(&self, other: &Self) -> bool {
        self.site().is_some() && self.site() == other.site()
    }

    /// Returns the widest local and remote traffic selectors that IKE proposes and accepts.
    ///
    /// A route-based connection has only the IP versions that it uses, because some peers refuse a
    /// request with a version that their tunnel lacks.
    #[must_use]
    pub fn negotiable_ts(&self) -> [&[TrafficSelector]; 2] {
        let configured = [self.local_ts.as_slice(), self.remote_ts.as_slice()];
        let Some(routing) = &self.routing else { return configured };
        let uses = |is_v6: bool| {
            configured.iter().all(|side| side.iter().any(|it| it.is_v6() == is_v6))
                || routing.links.iter().any(|link| link.local.addr().is_ipv6() == is_v6)
        };
        let any: &[TrafficSelector] = match (uses(false), uses(true)) {
            (true, true) => &[ANY_V4, ANY_V6],
            (true, false) => &[ANY_V4],
            (false, true) => &[ANY_V6],
            (false, false) => &[],
        };
        [any, any]
    }

    /// Returns the pairs to request beside the Child SAs `children`: those that are missing, and
    /// those of which only a part is carried.
    ///
    /// Narrowed selectors satisfy a route-based connection if they carry its BGP session or its
    /// static routes. A peer with one SA for each tunnel would drop the working SA for another.
    pub(crate) fn lacking_pairs(&self, children: &[&Selectors]) -> [Vec<SubnetPair>; 2] {
        let uncovered = |[local, remote]: [&[TrafficSelector]; 2]| {
            uncovered_pairs(local, remote, children.iter().copied())
        };
        let [mut missing, mut partial] = uncovered(self.negotiable_ts());
        if self.routing.as_ref().is_some_and(|it| it.uses_bgp) {
            let mut own = self.links().iter().map(|link| link.local.addr());
            let local = || children.iter().flat_map(|child| &child.local);
            if own.any(|address| local().any(|it| it.addresses.contains(address))) {
                partial.clear();
            }
        } else if self.is_route_based() && !partial.is_empty() {
            let [unreached, cut] = uncovered([&self.local_ts, &self.remote_ts]);
            if unreached.is_empty() && cut.is_empty() {
                partial.clear();
            } else if SubnetPair::all(&self.local_ts, &self.remote_ts).eq(unreached) {
                missing.append(&mut partial);
            }
        }
        [missing, partial]
    }

    /// Returns the link addresses. A policy-based connection has none.
    #[must_use]
    pub fn links(&self) -> &[Link] {
        self.routing.as_ref().map_or(&[], |routing| &routing.links)
    }
}
