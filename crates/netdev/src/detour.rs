//! Compares the path of the peers' packets with that of the machine's own.
//!
//! Peers follow only the [`MachineNetworks`] and the shared interface's default router. Another VPN on
//! the machine usually redirects traffic with a routing rule, or with the halves of the default route.
//! [`MachineNetworks::with_vpns_closed`] keeps peers from bypassing it.

use crate::netlink::{KernelRoute, index_of, name_of};
use crate::{HOST_INTERFACE, MachineNetworks};
use holdfast_packet::route::NextHop;
use std::net::Ipv4Addr;

/// An arbitrary public address, whose route stands for that to the internet. Nothing is sent there.
pub const INTERNET_HOST: Ipv4Addr = Ipv4Addr::new(9, 0, 0, 1);

/// The reason why peers do not get to a host as the machine does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Detour {
    /// The machine sends through this interface, which the peers' packets do not take.
    Through(String),
    /// The host is closed to peers, as the addresses on the loopback interface are.
    Closed,
}

/// The place at which the peers' packets leave the gateway.
#[derive(Debug, Clone, Copy)]
pub struct PeerExit<'a> {
    /// The name of the shared interface.
    pub interface: &'a str,
    /// The member's address on that interface.
    pub own: Ipv4Addr,
    /// Whether peers reach the machine's other networks.
    pub reach_networks: bool,
}

impl PeerExit<'_> {
    /// Returns the difference between the two paths to `host`, if the kernel shows any.
    #[must_use]
    pub fn detour_to(&self, host: Ipv4Addr) -> Option<Detour> {
        let shared = index_of(self.interface).ok()?;
        let of_machine = KernelRoute::to(host)?;
        if of_machine.interface == shared || host == self.own {
            return None;
        }

        let routes = MachineNetworks::read(shared, self.own).ok()?.routes;
        match routes.iter().rfind(|it| it.contains(host.into())).map(|it| it.next_hop) {
            Some(NextHop::Closed | NextHop::OtherVpn) => Some(Detour::Closed),
            Some(NextHop::OnLink | NextHop::Local) => None,
            Some(NextHop::Kernel) if self.reach_networks => None,
            None if shares_default_route(shared, of_machine.interface) => None,
            Some(NextHop::Kernel | NextHop::Router(_)) | None => {
                let interface = name_of(of_machine.interface).ok()?;
                (interface != HOST_INTERFACE).then_some(Detour::Through(interface))
            }
        }
    }

    /// Returns the detour that keeps peers from reaching `host` at all. A public host answers on
    /// either path, unless the machine routes it differently from the rest of the internet.
    #[must_use]
    pub fn obstacle_to(&self, host: Ipv4Addr) -> Option<Detour> {
        let detour = self.detour_to(host)?;

        // VPNs also use the shared and the benchmarking address space (RFC 6598, RFC 2544).
        let is_internal =
            host.is_private() || matches!(host.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..]);
        (is_internal || self.detour_to(INTERNET_HOST).as_ref() != Some(&detour)).then_some(detour)
    }
}

/// Returns whether two interfaces are next hops of one default route. The kernel then chooses by a hash
/// of the addresses, so its choice says nothing about a host.
fn shares_default_route(shared: u32, other: u32) -> bool {
    let filter = [(libc::RTA_OIF, &shared.to_ne_bytes()[..])];
    let hops = KernelRoute::dump(libc::AF_INET, &filter).unwrap_or_default();
    hops.iter().any(|it| it.is_main() && it.length == 0 && it.is_multipath && it.interface == other)
}
