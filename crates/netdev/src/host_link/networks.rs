//! Reads the networks that the machine reaches without its default route.

use super::routes::{MAIN, is_ours};
use super::{HOST_INTERFACE, VpnRoute};
use crate::Network;
use crate::claims::supernets;
use crate::netlink::{Route, index_of};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

/// The limit on the routes that peers follow, for a machine with a full BGP table. The widest count.
pub(super) const ROUTES_MAX: usize = 16_384;
pub(super) const LOOPBACK: u32 = 1;

/// The machine's local and main routing tables of one IP version.
#[derive(Debug, Default)]
pub struct MachineNetworks {
    /// One route for each destination, the widest first.
    pub routes: Vec<MachineRoute>,
    /// The interfaces on which the replies to packets that the kernel forwards arrive.
    pub(super) interfaces: BTreeSet<u32>,
    /// The routes that [`Self::with_vpns_closed`] has closed, the widest first.
    pub vpns: Vec<VpnRoute>,
}

impl MachineNetworks {
    /// Reads the routes of the machine that has the address `own` on the interface `shared`.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn read(shared: u32, own: Ipv4Addr) -> io::Result<Self> {
        let mut all = [Route::all_in(libc::RT_TABLE_LOCAL.into())?, Route::all_in(MAIN)?].concat();
        let tun = index_of(HOST_INTERFACE).ok();
        // VPN clients override the default route with its two halves.
        all.retain(|it| it.to.prefix_len() > 1 && !is_ours(it) && Some(it.interface) != tun);
        all.sort_by_key(|it| (it.to.prefix_len(), it.to.addr(), Reverse(it.table), it.metric));
        all.dedup_by_key(|it| it.to);
        all.truncate(ROUTES_MAX);
        let subnets = all.iter().filter(|it| it.interface == shared && it.gateway.is_none());
        let sources: BTreeMap<_, _> = subnets.filter_map(|it| Some((it.to, it.source?))).collect();
        let source_for = |router: Ipv4Addr| {
            let subnets = supernets(IpAddr::V4(router).into());
            subnets.filter_map(|it| sources.get(&it).copied()).last()
        };
        let mut networks = Self::default();
        for route in all {
            let IpAddr::V4(network) = route.to.addr() else { continue };
            let source = route.source.or_else(|| source_for(route.gateway?));
            let next_hop = match route.kind {
                _ if route.interface == LOOPBACK => NextHop::Closed,
                _ if network.is_link_local() || network.is_multicast() => NextHop::Closed,
                libc::RTN_LOCAL => NextHop::Local,
                _ if route.gateway == Some(Ipv4Addr::UNSPECIFIED) => NextHop::Kernel,
                libc::RTN_UNICAST if route.interface == shared && source.unwrap_or(own) == own => {
                    route.gateway.map_or(NextHop::OnLink, |it| NextHop::Router(it.into()))
                }
                libc::RTN_UNICAST => NextHop::Kernel,
                _ => NextHop::Closed,
            };
            if next_hop == NextHop::Kernel {
                // A multipath route names no interface. Its routers' subnets name all but this one.
                networks.interfaces.insert(if route.interface == 0 {
                    shared
                } else {
                    route.interface
                });
            }
            networks.routes.push(machine_route(route.to, next_hop));
        }
        Ok(networks)
    }
}

pub(super) fn machine_route(to: Network, next_hop: NextHop) -> MachineRoute {
    MachineRoute { network: to.addr(), length: to.prefix_len(), next_hop }
}
