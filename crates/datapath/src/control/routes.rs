//! Routing of decrypted packets that are not for a service address: to inside hosts or to the
//! inside gateway.

use crate::control::address_set::AddressSet;
use crate::control::host::LearnedAddresses;
use crate::control::tables::{Prefix, Tables};
use holdfast_ipsec::{DropReason, RuleBook};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::{Flow, MacAddr, Side, route};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The clouds' metadata services that are not link-local: Azure's WireServer and Alibaba Cloud's.
/// They would take a translated peer for the machine itself.
pub const METADATA_SERVICES: [Ipv4Addr; 2] =
    [Ipv4Addr::new(168, 63, 129, 16), Ipv4Addr::new(100, 100, 100, 200)];
/// The port that stays open there, because Azure's DNS server has the same address.
const PORT_DNS: u16 = 53;

fn is_metadata_service(address: IpAddr) -> bool {
    METADATA_SERVICES.iter().any(|it| *it == address)
}

fn is_private(address: IpAddr) -> bool {
    match address {
        // 100.64.0.0/10 is shared address space (RFC 6598).
        IpAddr::V4(address) => {
            address.is_private() || matches!(address.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// The destinations on the inside (protected) network that IPsec peers may reach besides the
/// load-balanced services. The default allows none.
#[derive(Debug, Clone, Default)]
pub struct InsideRoutes {
    /// The inside (protected) IPv4 network, if peers may reach its hosts directly.
    pub hosts: Option<Prefix>,
    /// The inside IPv6 networks whose hosts peers reach directly. A link often has several.
    pub hosts_v6: Vec<Prefix>,
    /// The inside router for all destinations beyond the inside networks.
    pub gateway: Option<Ipv4Addr>,
    /// The router for IPv6 destinations. Without it, they go to the MAC address of `gateway`.
    pub gateway_v6: Option<Ipv6Addr>,
    /// Whether IPv6 packets disregard the routes of the member's machine.
    pub ignores_machine_v6: bool,
    /// The pool addresses within the inside network that peers have now, and the floating NAT
    /// addresses. The owner answers ARP and neighbour solicitations for them.
    pub leased: AddressSet,
    /// The known MAC addresses on the inside network.
    pub neighbours: BTreeMap<IpAddr, MacAddr>,
    /// The other members' own addresses on the inside network, which peers may not reach.
    pub members: Vec<IpAddr>,
    /// The addresses that sites have announced with BGP, apart from summaries.
    pub learned: LearnedAddresses,
}

impl InsideRoutes {
    /// Returns whether peers can reach only the load-balanced service addresses, and no other
    /// inside hosts.
    #[must_use]
    pub const fn are_closed(&self) -> bool {
        self.hosts.is_none() && self.gateway.is_none() && self.gateway_v6.is_none()
    }

    /// Returns whether both send every packet to the same MAC address.
    pub(super) fn leads_like(&self, other: &Self) -> bool {
        let Self {
            hosts,
            hosts_v6,
            gateway,
            gateway_v6,
            ignores_machine_v6,
            neighbours,
            members,
            learned,
            leased: _,
        } = self;
        (hosts, gateway, neighbours, members, learned)
            == (&other.hosts, &other.gateway, &other.neighbours, &other.members, &other.learned)
            && (hosts_v6, gateway_v6) == (&other.hosts_v6, &other.gateway_v6)
            && *ignores_machine_v6 == other.ignores_machine_v6
    }

    /// Returns the network in which peers reach `address` directly.
    #[inline]
    #[must_use]
    pub fn network_of(&self, address: IpAddr) -> Option<&Prefix> {
        let networks =
            if address.is_ipv4() { self.hosts.as_slice() } else { self.hosts_v6.as_slice() };
        networks.iter().find(|it| it.contains(address))
    }

    /// Returns whether `address` is in a remote range of `book`, and in no narrower local network.
    #[must_use]
    pub fn leaves_to_tunnel(&self, book: &RuleBook, address: IpAddr) -> bool {
        let Some(width) = book.peer_width(address) else { return false };
        self.network_of(address).is_none_or(|it| it.span() >= width)
    }

    /// Returns the default router for `destination`.
    #[inline]
    #[must_use]
    pub fn router_for(&self, destination: IpAddr) -> Option<IpAddr> {
        match (destination, self.gateway_v6) {
            (IpAddr::V6(_), Some(router)) => Some(router.into()),
            _ => self.gateway.map(IpAddr::V4),
        }
    }

    /// Returns the default routers of both IP versions.
    pub fn routers(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.gateway.map(IpAddr::V4).into_iter().chain(self.gateway_v6.map(IpAddr::V6))
    }

    /// Returns whether `address` is a default router, or a host that peers reach directly.
    #[must_use]
    pub fn is_hop(&self, address: IpAddr) -> bool {
        self.network_of(address).is_some() || self.router_for(address) == Some(address)
    }

    /// Returns the next hop on the inside network for a decrypted packet to `destination`.
    fn next_hop(&self, destination: IpAddr) -> Result<IpAddr, DropReason> {
        match (self.network_of(destination), self.router_for(destination)) {
            (Some(network), _) if network.is_host(destination) => Ok(destination),
            (None, Some(router)) => Ok(router),
            (None, None) if !self.are_closed() => Err(DropReason::NoRoute),
            _ => Err(DropReason::NotForUs),
        }
    }
}

impl Prefix {
    /// Returns the distance between the first and the last address.
    fn span(&self) -> u128 {
        route::span(self.address, self.length)
    }

    /// Returns whether `address` is a host address, that is, neither the network address nor the
    /// broadcast address. IPv6 has neither.
    fn is_host(&self, address: IpAddr) -> bool {
        let IpAddr::V4(address) = address else { return true };
        let host_bits = route::span(address.into(), self.length) as u32;
        let host = address.to_bits() & host_bits;
        // A /31 or /32 has no network or broadcast address (RFC 3021).
        self.length >= 31 || host != 0 && host != host_bits
    }
}

impl Tables {
    /// Returns whether `address` is an additional service address. Callers check the primary one of
    /// its IP version first.
    #[cold]
    pub(crate) fn is_additional_service(&self, address: IpAddr) -> bool {
        self.services.map.has_address(address) || self.more_services.contains(&address)
    }

    /// Returns whether `address` is a service address, whose traffic is load-balanced over the
    /// targets (backends).
    pub(crate) fn serves(&self, address: IpAddr) -> bool {
        self.is_first_service(address) || self.is_additional_service(address)
    }

    /// Returns whether `address` is the primary service address of its IP version.
    #[inline]
    pub(crate) fn is_first_service(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(address) => address == self.service,
            IpAddr::V6(address) => self.v6.is_some_and(|own| own.service == address),
        }
    }

    /// Returns the inside next hop for a decrypted packet that is not for a service address.
    ///
    /// # Errors
    /// [`DropReason::NotForUs`] if the destination is not allowed, [`DropReason::NoRoute`] if there is
    /// no route to it, [`DropReason::ConnectionDisabled`] if a disabled connection owns it, and
    /// [`DropReason::PeerNotForwarded`] if another connection does.
    pub(crate) fn inside_hop(&self, destination: IpAddr) -> Result<IpAddr, DropReason> {
        if self.is_own(destination) || !is_forwarded(destination) {
            return Err(DropReason::NotForUs);
        }
        if self.is_disabled_address(destination) {
            return Err(DropReason::ConnectionDisabled);
        }
        if !self.tunnel.peers_via_router && self.is_at_peer(destination) {
            return Err(DropReason::PeerNotForwarded);
        }
        self.inside_routes.next_hop(destination)
    }

    /// Returns whether `address` is in a pool or at a site. A router would send packets for it back
    /// into a tunnel, or towards the internet in clear (invariant 12).
    fn is_at_peer(&self, address: IpAddr) -> bool {
        // A partner whose filter accepts everything must not cut other peers off the internet.
        let is_announced = is_private(address) && self.inside_routes.learned.contains(address);
        (is_announced || self.access.book().is_claimed(address)) && self.is_behind_tunnel(address)
    }

    fn is_disabled_address(&self, address: IpAddr) -> bool {
        self.access.book().is_in_disabled_site(address) && self.is_behind_tunnel(address)
    }

    /// Returns the reason for dropping a packet to `destination` that no SA carries.
    #[cold]
    pub(crate) fn reason_without_policy(&self, destination: IpAddr) -> DropReason {
        match self.is_disabled_address(destination) {
            true => DropReason::ConnectionDisabled,
            false => DropReason::NoPolicy,
        }
    }

    /// Returns whether [`neighbour_for`](Self::neighbour_for) may refuse only some flows to `address`.
    pub(crate) fn may_close_ports(&self, address: IpAddr) -> bool {
        is_metadata_service(address) || self.is_member_machine(address)
    }

    /// Returns the neighbour that gets a peer's routed flow, or `None` if the machine's kernel does.
    #[inline(always)]
    pub(crate) fn neighbour_for(
        &self,
        flow: &Flow,
        destination: IpAddr,
    ) -> Result<Option<IpAddr>, DropReason> {
        if is_metadata_service(flow.addresses().1)
            && flow.ports().1 != PORT_DNS
            && matches!(flow.protocol(), PROTOCOL_TCP | PROTOCOL_UDP)
        {
            return Err(DropReason::NotForUs);
        }
        if let Some(host) = &self.host
            && let Some(hop) = self.machine_hop(host, flow, destination)?
        {
            return Ok(Some(hop).filter(|it| !self.member.is_host(*it)));
        }
        self.inside_hop(destination).map(Some)
    }

    /// Returns the next hop for a peer's flow that is not for a service address, and the hop's MAC
    /// address if it is known. A shared port passes frames for its own MAC address to the kernel.
    pub(crate) fn route_of(
        &self,
        flow: &Flow,
        destination: IpAddr,
    ) -> Result<(IpAddr, Option<MacAddr>), DropReason> {
        let neighbour = self.neighbour_for(flow, destination)?;
        // No reply could return without an inside IPv6 address.
        if destination.is_ipv6() && self.v6.is_none() {
            return Err(DropReason::NoRoute);
        }
        let Some(hop) = neighbour else {
            let own = self.member.host_address().ok_or(DropReason::NoRoute)?;
            return Ok((own.into(), Some(self.port_mac(Side::Inside))));
        };
        Ok((hop, self.inside_routes.neighbours.get(&hop).copied()))
    }

    /// Returns whether `address` lies behind a tunnel and any connection forwards to peers.
    pub(crate) fn is_peer_address(&self, address: IpAddr) -> bool {
        self.access.book().forwards_to_peers() && self.is_behind_tunnel(address)
    }

    /// Returns whether `address` lies behind a tunnel, whether that is up or not.
    pub(crate) fn is_behind_tunnel(&self, address: IpAddr) -> bool {
        self.inside_routes.leaves_to_tunnel(self.access.book(), address)
            && is_forwarded(address)
            && !self.serves(address)
            && !self.is_own(address)
            && !matches!(address, IpAddr::V4(address) if self.nat.has_address(address))
    }

    /// Returns whether `address` is the cluster's inside address of its IP version.
    pub(crate) fn is_inside_address(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(address) => self.inside == address,
            IpAddr::V6(address) => self.v6.is_some_and(|own| own.inside == address),
        }
    }

    /// Returns whether `address` is the cluster's inside address, a common address (cluster VIP) or
    /// a member's own inside address.
    pub(super) fn is_own(&self, address: IpAddr) -> bool {
        self.is_inside_address(address)
            || self.is_common(address)
            || self.member.has(Side::Inside, address)
            // On shared interfaces the other members are ordinary hosts, apart from the cluster's ports.
|| self.inside_routes.members.contains(&address) && self.member.host_address().is_none()
    }
}

/// Returns whether routers forward packets to `address`: it is unicast, and not local to a host or
/// link (RFC 1812, 5.3.7; RFC 4291, 2.5.3, 2.5.6).
pub(super) fn is_forwarded(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [network, ..] = address.octets();
            !matches!(network, 0 | 127 | 224..) && !address.is_link_local()
        }
        IpAddr::V6(address) => {
            !address.is_multicast()
                && !address.is_unicast_link_local()
                && !address.is_loopback()
                && !address.is_unspecified()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

    fn tables(hosts: bool, gateway: Option<Ipv4Addr>) -> Tables {
        let network = Prefix { address: IpAddr::V4(GATEWAY), length: 24 };
        let inside_routes =
            InsideRoutes { hosts: hosts.then_some(network), gateway, ..InsideRoutes::default() };
        let [common, inside] = [[198, 51, 100, 100], [192, 0, 2, 100]].map(Ipv4Addr::from);
        Tables { common, inside, inside_routes, ..Tables::empty() }
    }

    fn hops(tables: &Tables, destinations: &[&str]) -> Vec<Result<IpAddr, DropReason>> {
        destinations.iter().map(|text| tables.inside_hop(text.parse().unwrap())).collect()
    }

    #[test]
    fn inside_routes_reach_on_link_hosts_directly_and_others_through_the_default_router() {
        let ends = ["192.0.2.53", "203.0.113.9", "2001:db8:9::1"];
        let host = Ok(IpAddr::from([192, 0, 2, 53]));
        let (gateway, nobody) = (Ok(IpAddr::V4(GATEWAY)), Err(DropReason::NoRoute));
        assert_eq!(hops(&tables(true, Some(GATEWAY)), &ends), [host, gateway, gateway]);
        assert_eq!(hops(&tables(false, Some(GATEWAY)), &ends), [gateway; 3]);
        assert_eq!(hops(&tables(true, None), &ends), [host, nobody, nobody]);
        assert_eq!(hops(&tables(false, None), &ends), [Err(DropReason::NotForUs); 3]);
    }

    #[test]
    fn ipv6_reaches_on_link_hosts_directly_and_others_through_its_own_router() {
        let ends = ["fd00::53", "2001:db8:1::53", "2001:db8:9::1", "203.0.113.9"];
        let [local, global] = [ends[0], ends[1]].map(|it| it.parse::<IpAddr>().unwrap());
        let router: Ipv6Addr = "fe80::1".parse().unwrap();
        let mut tables = tables(true, Some(GATEWAY));
        tables.inside_routes.hosts_v6 =
            [local, global].map(|address| Prefix { address, length: 64 }).into();

        let (v4, v6) = (Ok(IpAddr::V4(GATEWAY)), Ok(IpAddr::V6(router)));
        assert_eq!(hops(&tables, &ends), [Ok(local), Ok(global), v4, v4]);
        tables.inside_routes.gateway_v6 = Some(router);
        assert_eq!(hops(&tables, &ends), [Ok(local), Ok(global), v6, v4]);
        tables.inside_routes.gateway = None;
        assert_eq!(hops(&tables, &ends), [Ok(local), Ok(global), v6, Err(DropReason::NoRoute)]);
    }

    #[test]
    fn own_broadcast_multicast_and_local_addresses_are_not_routed() {
        let ends = [
            "198.51.100.100",
            "192.0.2.100",
            "192.0.2.0",
            "192.0.2.255",
            "224.0.0.251",
            "255.255.255.255",
            "127.0.0.1",
            "169.254.1.1",
            "0.0.0.0",
            "ff02::fb",
            "fe80::1",
            "::1",
            "::",
        ];
        let next_hops = hops(&tables(true, Some(GATEWAY)), &ends);
        assert_eq!(next_hops, [Err(DropReason::NotForUs); 13]);
    }

    #[test]
    fn inside_addresses_of_members_are_not_routed_directly_or_through_the_router() {
        let ends = ["192.0.2.2", "fd00::2", "192.0.2.3", "fd00::3"];
        for hosts in [true, false] {
            let mut tables = tables(hosts, Some(GATEWAY));
            assert!(hops(&tables, &ends).iter().all(Result::is_ok));
            tables.member.v4 = [None, ends[0].parse().ok()];
            tables.member.v6 = [None, ends[1].parse().ok()];
            tables.inside_routes.members = ends[2..].iter().map(|it| it.parse().unwrap()).collect();
            assert_eq!(hops(&tables, &ends), [Err(DropReason::NotForUs); 4]);
        }
    }

    #[test]
    fn both_addresses_of_a_31_bit_prefix_are_routed_as_hosts() {
        let mut tables = tables(true, None);
        let pair = Prefix { address: IpAddr::V4(GATEWAY), length: 31 };
        tables.inside_routes.hosts = Some(pair);
        assert!(hops(&tables, &["192.0.2.0", "192.0.2.1"]).iter().all(Result::is_ok));
    }
}
