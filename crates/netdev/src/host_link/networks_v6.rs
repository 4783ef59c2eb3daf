//! Reads the IPv6 routes that peers can follow.

use super::networks::{LOOPBACK, MachineNetworks, ROUTES_MAX, machine_route};
use super::other_vpns::IPV6;
use super::routes::{MAIN, has_ipv6};
use crate::PEER_METRICS;
use crate::netlink::KernelRoute;
use holdfast_packet::route::NextHop;
use std::cmp::Reverse;
use std::io;
use std::net::IpAddr;

/// Returns one route for each destination, including the default route, the widest first.
pub(super) fn read(shared: u32, tun: u32) -> io::Result<MachineNetworks> {
    let mut networks = MachineNetworks::default();
    if !has_ipv6() {
        return Ok(networks);
    }

    let mut all = Vec::new();
    for table in [libc::RT_TABLE_LOCAL.into(), MAIN] {
        let filter = [(libc::RTA_TABLE, &u32::to_ne_bytes(table)[..])];
        all.extend(KernelRoute::dump(libc::AF_INET6, &filter)?);
    }
    all.retain(|it| {
        is_global(it.address) && !PEER_METRICS.contains(&it.metric) && it.interface != tun
    });
    all.sort_by_key(|it| {
        (it.length, it.address, Reverse(it.table), it.is_down, it.metric, it.router)
    });

    let destinations = all.chunk_by(|one, other| one.destination() == other.destination());
    let routes = destinations.filter_map(|it| Some((it, next_hop(shared, it)?)));
    for (candidates, next_hop) in routes.take(ROUTES_MAX) {
        if next_hop == NextHop::Kernel {
            let usable = candidates.iter().filter(|it| it.is_unicast() && it.interface != LOOPBACK);
            networks.interfaces.extend(usable.map(|it| it.interface));
        }
        networks
            .routes
            .extend(candidates.first().map(|it| machine_route(it.destination(), next_hop)));
    }
    Ok(networks)
}

fn is_global(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(it) if !it.is_unicast_link_local() && !it.is_multicast())
}

/// Returns the place to which the routes of one destination lead. The best of them comes first.
fn next_hop(shared: u32, candidates: &[KernelRoute]) -> Option<NextHop> {
    let best = candidates.first()?;
    if best.interface == LOOPBACK || !(best.is_unicast() || best.is_local()) {
        return Some(NextHop::Closed);
    }
    if best.is_local() {
        return Some(NextHop::Local);
    }

    // Only the kernel knows which of several default routers is preferred and reachable.
    let has_choice = best.length == 0 && candidates.len() > 1;
    let chosen = has_choice.then(|| KernelRoute::to_any(IPV6.internet_host)).flatten();
    let usable = candidates.iter().filter(|it| it.is_unicast() && it.interface == shared);
    match usable.min_by_key(|it| chosen.is_none_or(|chosen| chosen.router != it.router)) {
        Some(route) => Some(route.router.map_or(NextHop::OnLink, NextHop::Router)),
        // VPN clients override the default route with its two halves.
        None => (best.length > 1).then_some(NextHop::Kernel),
    }
}
