//! Closes the destinations that the machine reaches through another VPN.
//!
//! Peers' packets leave past the kernel, so neither that VPN's routing rules nor its kill switch apply
//! to them, and the shared interface's router would get them in clear. They are dropped instead.
//! Passing them to the kernel would open the VPN to peers, which only a route in the main table does.
//!
//! The rules and their tables only say where the kernel's choice can change. The kernel itself is
//! asked for the choice, at one address of each such network.

use super::networks::{MachineNetworks, machine_route};
use super::routes::{MAIN, is_ours};
use super::rules::{HOSTS, Policy, TRANSIT};
use crate::claims::supernets;
use crate::netlink::{KernelRoute, Route, index_of, is_ethernet, name_of};
use crate::{HOST_INTERFACE, INTERNET_HOST, Network};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The limit on the networks that are looked up, for a mesh VPN with a route to each of its hosts.
/// The widest count.
const LOOKUPS_MAX: usize = 4_096;
/// The limit on the narrower networks that the search for a network's own address passes.
const SKIPS_MAX: usize = 256;

/// The addresses in which the IP versions differ.
#[derive(Debug)]
pub(super) struct Version {
    family: i32,
    /// The two halves stand for the internet. Unlike a default route, they are narrower than a
    /// `remote_ts` of "anywhere", which would otherwise take precedence.
    halves: [Network; 2],
    /// An arbitrary global address in the first half. Nothing is sent there.
    pub(super) internet_host: IpAddr,
    /// The addresses whose lookup says nothing about the networks around them.
    not_unicast: [Network; 2],
}

const IPV4: Version = Version {
    family: libc::AF_INET,
    halves: [network(0, 1), network(128, 1)],
    internet_host: IpAddr::V4(INTERNET_HOST),
    not_unicast: [network(0, 8), network(224, 3)],
};

pub(super) const IPV6: Version = Version {
    family: libc::AF_INET6,
    halves: [network_v6(0, 1), network_v6(0x8000, 1)],
    internet_host: IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1)),
    not_unicast: [network_v6(0, 8), network_v6(0xfe00, 7)],
};

const fn network(first_byte: u8, length: u8) -> Network {
    Network::new_assert(IpAddr::V4(Ipv4Addr::new(first_byte, 0, 0, 0)), length)
}

const fn network_v6(first_group: u16, length: u8) -> Network {
    Network::new_assert(IpAddr::V6(Ipv6Addr::new(first_group, 0, 0, 0, 0, 0, 0, 0)), length)
}

/// A destination that is closed to peers, because the machine avoids the shared interface for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VpnRoute {
    /// The destination.
    pub route: MachineRoute,
    /// The interface that the machine uses, or `None` if a kill switch refuses the machine's packets.
    pub interface: Option<String>,
}

impl MachineNetworks {
    /// Works like [`Self::read`], but adds the routes that close the machine's other VPNs. Unless peers
    /// `reach_networks`, the result has only these routes and the exceptions from them.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn with_vpns_closed(shared: u32, own: Ipv4Addr, reach_networks: bool) -> io::Result<Self> {
        let mut networks = Self::read(shared, own)?;
        networks.close_vpns(&IPV4, shared, reach_networks)?;
        if !reach_networks {
            networks.interfaces.clear();
            let has_vpn = !networks.vpns.is_empty();
            networks.routes.retain(|it| {
                has_vpn
                    && matches!(
                        it.next_hop,
                        NextHop::OtherVpn | NextHop::Router(_) | NextHop::OnLink
                    )
            });
        }
        Ok(networks)
    }

    /// Adds the routes that close other VPNs, and the exceptions from them, to routes of one IP version.
    pub(super) fn close_vpns(
        &mut self,
        version: &Version,
        shared: u32,
        reach_networks: bool,
    ) -> io::Result<()> {
        let main = KernelRoute::dump(version.family, &[(libc::RTA_TABLE, &MAIN.to_ne_bytes())])?;
        let destination = |it: &MachineRoute| Network::new_assert(it.network, it.length);
        let mut hops: BTreeMap<_, _> =
            self.routes.iter().map(|it| (destination(it), it.next_hop)).collect();

        let (mut candidates, mut known) = policy_networks(version)?;
        if !reach_networks {
            let forwarded = hops.iter().filter(|(_, hop)| **hop == NextHop::Kernel);
            candidates.extend(forwarded.map(|(network, _)| *network));
        }
        known.extend(candidates.iter().chain(hops.keys()).chain(&version.not_unicast));
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_key(Network::prefix_len);

        let mut exits = Exits::new(shared, &main);
        for network in candidates.into_iter().take(LOOKUPS_MAX) {
            // A rule can override any default route.
            let around = supernets(network).skip(1).filter_map(|it| hops.get(&it).copied()).last();
            let may_leave_in_clear = match around {
                None | Some(NextHop::Router(_) | NextHop::OtherVpn) => true,
                Some(NextHop::Kernel) => !reach_networks,
                Some(NextHop::OnLink | NextHop::Local | NextHop::Closed) => false,
            };
            if !may_leave_in_clear {
                continue;
            }
            let Some(host) = own_address_of(version, network, &known) else { continue };

            let interface = match exits.to(host) {
                Exit::Tunnel(name) => Some(name),
                // Without `reach_networks`, a second NIC or a container's bridge is only ignored.
                Exit::Ethernet(name) if around != Some(NextHop::Kernel) => Some(name),
                Exit::Refused if version.halves.contains(&network) => None,
                Exit::Shared(hop) if around == Some(NextHop::OtherVpn) => {
                    hops.insert(network, hop);
                    continue;
                }
                _ => continue,
            };
            hops.insert(network, NextHop::OtherVpn);
            let route = machine_route(network, NextHop::OtherVpn);
            self.vpns.push(VpnRoute { route, interface });
        }

        self.routes = hops.into_iter().map(|(to, hop)| machine_route(to, hop)).collect();
        self.routes.sort_by_key(|it| it.length);
        Ok(())
    }
}

/// Returns the networks that the machine's policy routing may treat specially, and those of the peers.
fn policy_networks(version: &Version) -> io::Result<(BTreeSet<Network>, BTreeSet<Network>)> {
    let Policy { mut tables, mut destinations } = Policy::read(version.family)?;
    tables.retain(|it| ![libc::RT_TABLE_LOCAL.into(), MAIN, HOSTS, TRANSIT].contains(it));

    let mut of_peers = BTreeSet::new();
    for table in tables {
        let (ours, others): (Vec<_>, Vec<_>) =
            Route::of_family(version.family, table)?.into_iter().partition(is_ours);
        of_peers.extend(ours.iter().filter(|it| it.kind != libc::RTN_THROW).map(|it| it.to));
        destinations.extend(others.iter().map(|it| it.to));
    }

    destinations.retain(|it| it.prefix_len() > 1);
    destinations.extend(version.halves);
    Ok((destinations, of_peers))
}

/// Returns an address of `network` that none of the narrower `known` networks contains.
fn own_address_of(
    version: &Version,
    network: Network,
    known: &BTreeSet<Network>,
) -> Option<IpAddr> {
    let mut host =
        if network == version.halves[0] { version.internet_host } else { network.addr() };

    for _ in 0..SKIPS_MAX {
        let around = supernets(host.into());
        let mut narrower =
            around.filter(|it| it.prefix_len() > network.prefix_len() && known.contains(it));
        let Some(taken) = narrower.next() else { return Some(host) };

        host = match taken.broadcast() {
            IpAddr::V4(last) => Ipv4Addr::from_bits(last.to_bits().checked_add(1)?).into(),
            IpAddr::V6(last) => Ipv6Addr::from_bits(last.to_bits().checked_add(1)?).into(),
        };
        if !network.contains(&host) {
            return None;
        }
    }
    None
}

/// The place at which the machine's own packets to a host leave.
#[derive(Debug, Clone)]
enum Exit {
    Shared(NextHop),
    /// An interface without Ethernet headers, such as WireGuard's.
    Tunnel(String),
    /// An Ethernet interface that is not an uplink, such as a TAP device.
    Ethernet(String),
    /// The kernel refuses the packets, although the shared interface has a default route.
    Refused,
    /// A second uplink, a peer's tunnel or the machine itself.
    Other,
}

#[derive(Debug)]
struct Exits {
    shared: u32,
    /// The interfaces that have a default route in the main table.
    with_default: BTreeSet<u32>,
    /// The other interfaces that have been classified, which takes two more requests to the kernel.
    classified: BTreeMap<u32, Exit>,
}

impl Exits {
    fn new(shared: u32, main: &[KernelRoute]) -> Self {
        let defaults = main.iter().filter(|it| it.length == 0 && it.is_unicast());
        let with_default = defaults.map(|it| it.interface).collect();
        let to_peers = index_of(HOST_INTERFACE).ok().map(|it| (it, Exit::Other));
        Self { shared, with_default, classified: to_peers.into_iter().collect() }
    }

    fn to(&mut self, host: IpAddr) -> Exit {
        let route = match KernelRoute::to_any(host) {
            Some(route) if route.is_unicast() => route,
            None if self.with_default.contains(&self.shared) => return Exit::Refused,
            _ => return Exit::Other,
        };
        if route.interface == self.shared {
            return match route.router {
                None => Exit::Shared(NextHop::OnLink),
                Some(router) if router.is_ipv4() == host.is_ipv4() => {
                    Exit::Shared(NextHop::Router(router))
                }
                Some(_) => Exit::Other,
            };
        }

        let has_default = self.with_default.contains(&route.interface);
        let classify = || match name_of(route.interface) {
            // NetworkManager gives a VPN a default route in the main table, as an uplink has.
            Ok(name) if !is_ethernet(&name) => Exit::Tunnel(name),
            Ok(name) if !has_default => Exit::Ethernet(name),
            _ => Exit::Other,
        };
        self.classified.entry(route.interface).or_insert_with(classify).clone()
    }
}
