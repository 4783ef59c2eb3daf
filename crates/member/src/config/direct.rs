//! The addresses that the cluster uses for direct clients, which reach a service without a tunnel.
//!
//! | Service address     | The network finds the owner by                                  |
//! |---------------------|-----------------------------------------------------------------|
//! | a floating address  | the announcements that this address gets anyway                 |
//! | a spare LAN address | ARP or neighbour discovery, because the address floats too      |
//! | a routed address    | a route to a floating address, or in a cloud by the hook's move |

use super::{Delivery, MemberConfig, MovedBy, ServiceConfig, TargetConfig, Traffic};
use holdfast_packet::Side;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

impl ServiceConfig {
    /// Returns the addresses at which direct clients reach the service.
    pub fn direct_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let admits = move |address: &IpAddr| {
            let mut prefixes = self.direct.iter().flat_map(|it| &it.from);
            prefixes.any(|it| it.address.is_ipv4() == address.is_ipv4())
        };
        self.direct.iter().flat_map(move |_| &self.addresses).copied().filter(admits)
    }

    /// Returns the address from which targets with NAT delivery see the direct clients.
    pub(crate) fn direct_nat(&self) -> Option<Ipv4Addr> {
        self.direct.as_ref()?.nat
    }

    /// Returns the service addresses and the NAT address that direct clients need.
    pub(crate) fn addresses_for_direct_clients(&self) -> impl Iterator<Item = IpAddr> {
        self.direct_addresses().chain(self.direct_nat().map(IpAddr::V4))
    }
}

impl Traffic {
    /// Returns the service addresses that admit direct clients.
    pub(crate) fn direct_addresses(&self) -> BTreeSet<IpAddr> {
        self.services.iter().flat_map(ServiceConfig::direct_addresses).collect()
    }

    /// Returns the NAT addresses of direct clients.
    pub(crate) fn direct_nat_addresses(&self) -> BTreeSet<Ipv4Addr> {
        self.services.iter().filter_map(ServiceConfig::direct_nat).collect()
    }

    /// Returns the addresses on the network `side` that float only because of direct clients.
    pub(crate) fn floating_for_direct_clients(&self, side: Side) -> BTreeSet<IpAddr> {
        // A cloud routes to a machine, never to a floating address.
        let of_routed = (self.addresses.moved_by == MovedBy::Hook).then_some(Side::Inside);
        let mut all = self.direct_addresses();
        all.retain(|address| self.link_of(*address).or(of_routed) == Some(side));
        if side == Side::Inside {
            all.extend(self.direct_nat_addresses().into_iter().map(IpAddr::V4));
        }

        for address in Side::ALL.into_iter().flat_map(|it| self.addresses.floating(it)) {
            all.remove(&address);
        }
        all
    }

    /// Returns the source of the probes that test the path of a service's direct clients to a target.
    /// With direct return, a probe from a client's address would be answered past the gateway.
    pub(crate) fn direct_probe_source(
        &self,
        service: &ServiceConfig,
        target: &TargetConfig,
        address: IpAddr,
    ) -> Option<IpAddr> {
        match (target.delivery, address) {
            (Delivery::Nat, IpAddr::V4(_)) => service.direct_nat().map(IpAddr::V4),
            (Delivery::Nat, IpAddr::V6(_)) => None,
            (_, IpAddr::V4(_)) => Some(self.addresses.inside.into()),
            (_, IpAddr::V6(_)) => self.addresses.v6.map(|it| it.inside.into()),
        }
    }
}

impl MemberConfig {
    /// Returns the targets that hold `address` themselves, because they answer direct clients from it.
    pub(crate) fn direct_return_targets(
        &self,
        address: IpAddr,
    ) -> impl Iterator<Item = &TargetConfig> {
        let is_there = |it: &&ServiceConfig| it.direct_addresses().any(|own| own == address);
        let backends = self.services().iter().filter(is_there).flat_map(|it| &it.backends);
        let ids: BTreeSet<_> = backends.map(|it| it.target).collect();

        self.targets().iter().filter(move |it| it.delivery != Delivery::Nat && ids.contains(&it.id))
    }
}
