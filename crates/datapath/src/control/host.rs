//! The tables of a member that shares an interface with its machine's kernel.

use crate::control::range_map::{RangeMap, UNSET};
use crate::control::routes::is_forwarded;
use crate::control::tables::{Prefix, Tables};
use holdfast_ipsec::{AddressRange, DropReason};
use holdfast_packet::Flow;
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The limit on a shared interface's IPv6 networks, which are searched linearly. The widest count.
const SUBNETS_V6_MAX: usize = 16;

/// The facts that divide traffic between the gateway and the machines that it runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostTable {
    /// The addresses of all members' machines.
    pub machines: Vec<IpAddr>,
    /// The ports on which members listen for each other and for agents.
    pub cluster_ports: Vec<u16>,
    /// The IPv6 address at which peers reach this member's machine.
    pub own_v6: Option<Ipv6Addr>,
    /// The networks of all connections.
    pub networks: Arc<ConnectionNetworks>,
    /// The addresses to which BGP has learned a route.
    pub learned: LearnedAddresses,
    /// The configured NAT addresses.
    pub nat_addresses: Vec<Ipv4Addr>,
    /// The service addresses and the NAT addresses of direct clients.
    pub direct_addresses: Vec<IpAddr>,
    /// Whether a cloud, and not ARP, moves the floating addresses.
    pub is_in_cloud: bool,
    /// The TCP port that a load balancer probes, if a load balancer moves them.
    pub probe_port: Option<u16>,
    /// Whether peers may follow the routes of this member's machine.
    pub reach_networks: bool,
    /// Those routes, or else only the routes that close the machine's other VPNs, if it has any.
    pub routes: Option<Arc<MachineRoutes>>,
    /// The NAT ports on a machine's own address.
    pub host_ports: Option<RangeInclusive<u16>>,
}

impl HostTable {
    /// Returns whether an address with this route belongs to a member's machine.
    fn is_machine(&self, address: IpAddr, route: Option<NextHop>) -> bool {
        self.machines.contains(&address) || route == Some(NextHop::Local)
    }
}

/// The configured networks as the inside network sees them, each with the index of its connection.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConnectionNetworks {
    /// The pools and remote networks.
    pub remote: Vec<(usize, AddressRange)>,
    /// The local networks of the connections in tunnel mode.
    pub local: Vec<(usize, AddressRange)>,
    /// The connections whose remote networks only filter the routes that BGP learns.
    pub learning: BTreeSet<usize>,
    /// The connections that have source NAT.
    pub translated: BTreeSet<usize>,
    /// The ranges that pools lease.
    pub pools: Vec<AddressRange>,
}

/// A set of addresses that is cheap to clone. Two clones are equal until one of them is set.
#[derive(Debug, Clone, Default)]
pub struct LearnedAddresses {
    v4: RangeMap<u32, 16>,
    v6: RangeMap<u128, 64>,
    version: u64,
}

impl PartialEq for LearnedAddresses {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for LearnedAddresses {}

impl LearnedAddresses {
    /// Adds or removes the addresses in `range`.
    pub fn set(&mut self, range: AddressRange, is_learned: bool) {
        if !is_learned && self.v4.is_empty() && self.v6.is_empty() {
            return;
        }

        let value = if is_learned { 0 } else { UNSET };
        match range {
            AddressRange::V4(..) => self.v4.set(range.ends(), value),
            AddressRange::V6(..) => self.v6.set(range.ends(), value),
        }
        self.version += 1;
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let value = match address {
            IpAddr::V4(address) => self.v4.get(address.to_bits()),
            IpAddr::V6(address) => self.v6.get(address.to_bits()),
        };
        value != UNSET
    }

    /// Returns a number that changes with the set.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the IPv4 ranges in order. That can take milliseconds.
    #[must_use]
    pub fn ranges(&self) -> Vec<AddressRange> {
        let mut next = 0;
        let range = |(last, value): (u128, u32)| {
            let first = std::mem::replace(&mut next, last + 1);
            (value != UNSET).then(|| AddressRange::V4((first as u32).into(), (last as u32).into()))
        };
        self.v4.runs().into_iter().filter_map(range).collect()
    }
}

/// A machine's routes, prepared for lookups.
#[derive(Debug, Default)]
pub struct MachineRoutes {
    routes: Vec<MachineRoute>,
    /// The index of the narrowest route to each address, apart from the IPv6 default router's.
    v4: RangeMap<u32, 16>,
    v6: RangeMap<u128, 64>,
    subnets_v6: Vec<Prefix>,
    router_v6: Option<Ipv6Addr>,
    only_vpns: Option<Arc<Self>>,
}

impl PartialEq for MachineRoutes {
    fn eq(&self, other: &Self) -> bool {
        self.routes == other.routes
    }
}

impl Eq for MachineRoutes {}

impl MachineRoutes {
    /// Builds the lookup table.
    #[must_use]
    pub fn new(mut routes: Vec<MachineRoute>) -> Self {
        routes.sort_by_key(|it| it.length);
        let has_vpn = routes.iter().any(|it| it.next_hop == NextHop::OtherVpn);
        let only_vpns = has_vpn.then(|| {
            // A narrower route through the shared interface is an exception, but is not followed.
            let relevant = routes.iter().copied().filter(|it| {
                matches!(it.next_hop, NextHop::OtherVpn | NextHop::Router(_) | NextHop::OnLink)
            });
            Arc::new(Self::indexed(relevant.collect(), |hop| hop == NextHop::OtherVpn))
        });
        Self { only_vpns, ..Self::indexed(routes, |_| true) }
    }

    fn indexed(routes: Vec<MachineRoute>, is_followed: fn(NextHop) -> bool) -> Self {
        let mut table = Self::default();
        for (index, route) in (0..).zip(&routes) {
            let MachineRoute { network: address, length, next_hop } = *route;
            let value = if is_followed(next_hop) { index } else { UNSET };
            match (address, length, next_hop) {
                (IpAddr::V4(_), ..) => table.v4.set(route.ends(), value),
                (_, 0, NextHop::Router(IpAddr::V6(router))) => table.router_v6 = Some(router),
                _ => table.v6.set(route.ends(), value),
            }
            let is_subnet = address.is_ipv6() && length > 0 && next_hop == NextHop::OnLink;
            if is_subnet && table.subnets_v6.len() < SUBNETS_V6_MAX {
                table.subnets_v6.push(Prefix { address, length });
            }
        }
        Self { routes, ..table }
    }

    /// Returns the IPv6 networks of the shared interface.
    #[must_use]
    pub fn subnets_v6(&self) -> &[Prefix] {
        &self.subnets_v6
    }

    /// Returns the IPv6 default router of the shared interface.
    #[must_use]
    pub const fn router_v6(&self) -> Option<Ipv6Addr> {
        self.router_v6
    }

    /// Returns the table for peers that may not follow the routes. It finds only those that close the
    /// machine's other VPNs, and is absent on a machine without any.
    #[must_use]
    pub const fn only_vpns(&self) -> Option<&Arc<Self>> {
        self.only_vpns.as_ref()
    }

    /// Returns the routes, the widest first.
    #[must_use]
    pub fn all(&self) -> &[MachineRoute] {
        &self.routes
    }

    /// Returns the narrowest route to `address`, unless that leads to a default router.
    #[inline]
    #[must_use]
    pub fn to(&self, address: IpAddr) -> Option<&MachineRoute> {
        let index = match address {
            IpAddr::V4(address) => self.v4.get(address.to_bits()),
            IpAddr::V6(address) => self.v6.get(address.to_bits()),
        };
        self.routes.get(index as usize)
    }
}

impl Tables {
    /// Returns the source of ICMP errors for inside hosts. A cloud drops those that come from its
    /// load balancer's address.
    pub(crate) fn inside_error_source(&self) -> Ipv4Addr {
        let port = self.host.as_ref().and_then(|it| it.probe_port);
        port.and(self.member.host_address()).unwrap_or(self.inside)
    }

    /// Returns whether [`machine_hop`](Self::machine_hop) may refuse only some flows to `address`.
    pub(crate) fn is_member_machine(&self, address: IpAddr) -> bool {
        self.host.as_ref().is_some_and(|host| {
            let route = host.routes.as_ref().and_then(|it| self.machine_route(it, address));
            host.is_machine(address, route)
        })
    }

    /// Returns the next hop of a peer's flow if the machine decides it. The machine's own address
    /// stands for its kernel.
    ///
    /// # Errors
    /// [`DropReason::NotForUs`] for a cluster port of a member's machine, and for a closed route.
    #[inline]
    pub(crate) fn machine_hop(
        &self,
        host: &HostTable,
        flow: &Flow,
        destination: IpAddr,
    ) -> Result<Option<IpAddr>, DropReason> {
        let (address, port) = (flow.addresses().1, flow.ports().1);
        let route = host.routes.as_ref().and_then(|it| self.machine_route(it, destination));
        let is_cluster = host.cluster_ports.contains(&port) && host.is_machine(address, route);
        if is_cluster && matches!(flow.protocol(), PROTOCOL_TCP | PROTOCOL_UDP) {
            return Err(DropReason::NotForUs);
        }
        let own = self.member.host_address().map(IpAddr::V4);
        match (route, destination) {
            (Some(NextHop::Closed | NextHop::OtherVpn), _) => Err(DropReason::NotForUs),
            (Some(NextHop::Local | NextHop::Kernel), _) => Ok(own),
            (Some(NextHop::OnLink), _) => Ok(Some(destination)),
            (Some(NextHop::Router(router)), _) if !self.is_own(router) => Ok(Some(router)),
            (_, IpAddr::V6(to)) => Ok(own.filter(|_| host.own_v6 == Some(to))),
            _ => Ok(own.filter(|own| *own == destination)),
        }
    }

    /// Returns whether the machine's kernel forwards peers' packets to `address`.
    pub(crate) fn is_behind_kernel(&self, address: Ipv4Addr) -> bool {
        let routes = self.host.as_ref().and_then(|it| it.routes.as_ref());
        routes.and_then(|it| self.machine_route(it, address.into())) == Some(NextHop::Kernel)
    }

    /// Returns the machine's route to an address, if the route is narrower than the inside network
    /// and the peers' networks that contain the address.
    fn machine_route(&self, all: &MachineRoutes, to: IpAddr) -> Option<NextHop> {
        let route = all.to(to)?;
        let is_taken =
            self.inside_routes.network_of(to).is_some_and(|it| it.length >= route.length)
                || self.access.book().peer_width(to).is_some_and(|it| it <= route.span())
                || self.is_own(to)
                || match to {
                    IpAddr::V4(to) => self.nat.has_address(to),
                    IpAddr::V6(_) => self.inside_routes.ignores_machine_v6,
                };
        (!is_taken && is_forwarded(to)).then_some(route.next_hop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InsideRoutes;
    use holdfast_packet::{FlowKey, frame};

    const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    const SECOND_ROUTER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    fn neighbour(routes: &Arc<MachineRoutes>, to: [u8; 4]) -> Result<Option<IpAddr>, DropReason> {
        let host = HostTable { routes: Some(Arc::clone(routes)), ..HostTable::default() };
        let inside_routes = InsideRoutes { gateway: Some(ROUTER), ..InsideRoutes::default() };
        let tables = Tables { host: Some(Box::new(host)), inside_routes, ..Tables::empty() };

        let packet = frame::udp_packet([10, 213, 0, 1].into(), 4_000, to.into(), 53, b"query");
        tables.neighbour_for(&Flow::V4(FlowKey::parse(&packet).unwrap()), to.into())
    }

    #[test]
    fn other_vpn_is_closed_whether_or_not_peers_follow_the_machines_routes() {
        let routes = [
            ([0, 0, 0, 0], 1, NextHop::OtherVpn),
            ([10, 2, 0, 0], 16, NextHop::Router(SECOND_ROUTER)),
            ([10, 3, 0, 0], 16, NextHop::Kernel),
            ([172, 16, 0, 0], 16, NextHop::Closed),
        ]
        .map(|(first, length, next_hop)| MachineRoute {
            network: first.into(),
            length,
            next_hop,
        });
        let followed = Arc::new(MachineRoutes::new(routes.into()));
        let ignored = followed.only_vpns().unwrap();

        let closed = Err(DropReason::NotForUs);
        assert_eq!(neighbour(&followed, [9, 0, 0, 1]), closed);
        assert_eq!(neighbour(&followed, [10, 2, 0, 1]), Ok(Some(SECOND_ROUTER)));
        assert_eq!(neighbour(ignored, [9, 0, 0, 1]), closed);
        assert_eq!(neighbour(ignored, [10, 2, 0, 1]), Ok(Some(ROUTER.into())));
        assert_eq!(neighbour(ignored, [10, 3, 0, 1]), closed);
        assert_eq!(neighbour(ignored, [172, 16, 0, 1]), Ok(Some(ROUTER.into())));

        assert_eq!(MachineRoutes::new(routes[1..].into()).only_vpns(), None);
    }
}
