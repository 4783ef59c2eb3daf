//! Follows the machine's routes for peers, and lets the kernel forward to its other networks.

use super::family::{Family, can_forward_ipv6};
use super::networks::MachineNetworks;
use super::networks_v6;
use super::other_vpns::IPV6;
use super::passage::Passage;
use super::routes::{has_ipv6, reconcile};
use crate::forwarded_ports::ForwardedPorts;
use crate::netlink::{CREATE_OR_REPLACE, addresses, exchange, message, name_of};
use crate::{Network, Peers};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

/// The constants of `linux/if_addr.h`.
const IFA_FLAGS: u16 = 8;
const NO_PREFIX_ROUTE: u32 = 0x200;

/// The limit on the interfaces that are reported for lack of IPv6 forwarding. One fix cures all.
const UNREACHED_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct Forwarding {
    own: Ipv4Addr,
    tun: u32,
    shared: u32,
    /// The passages of IPv4 and of IPv6.
    passages: [Passage; 2],
    forwarded: ForwardedPorts,
    /// The addresses that this process has given to the TUN device.
    subnets: BTreeSet<Network>,
    /// Whether the destinations behind the machine's other VPNs are closed to peers.
    pub(crate) closes_vpns: bool,
    /// The routes that peers can follow now.
    pub(crate) routes: Vec<MachineRoute>,
    /// The interfaces to which the kernel should forward peers' IPv6, but cannot.
    pub(crate) unreached_v6: Vec<String>,
}

impl Forwarding {
    pub(super) fn new(own: Ipv4Addr, tun: u32, shared: u32) -> Self {
        Self {
            own,
            tun,
            shared,
            passages: [Family::V4, Family::V6].map(Passage::new),
            forwarded: ForwardedPorts::default(),
            subnets: BTreeSet::new(),
            closes_vpns: false,
            routes: Vec::new(),
            unreached_v6: Vec::new(),
        }
    }

    /// Follows the machine's routes, and repairs what others have changed.
    pub(crate) fn review(&mut self, peers: &Peers) -> io::Result<()> {
        let both = [self.read_v4(peers)?, self.read_v6(peers)?];

        let mut outcome = Ok(());
        self.routes.clear();
        for (passage, mut networks) in self.passages.iter_mut().zip(both) {
            let opened = passage.open(&networks.interfaces, peers, &mut self.forwarded);
            outcome = outcome.and(opened);
            if !passage.is_open() {
                let routes = networks.routes.iter_mut().filter(|it| it.next_hop == NextHop::Kernel);
                routes.for_each(|it| it.next_hop = NextHop::Closed);
            }
            self.routes.extend(networks.routes);
        }
        self.routes.sort_by_key(|it| it.length);

        outcome.and(self.join_subnets(peers))
    }

    fn read_v4(&self, peers: &Peers) -> io::Result<MachineNetworks> {
        let Self { shared, own, closes_vpns, .. } = *self;
        match peers.reach_networks {
            reach if closes_vpns => MachineNetworks::with_vpns_closed(shared, own, reach),
            true => MachineNetworks::read(shared, own),
            false => Ok(MachineNetworks::default()),
        }
    }

    /// Reads the IPv6 routes. Those that the kernel will not forward give way to the next wider route.
    fn read_v6(&mut self, peers: &Peers) -> io::Result<MachineNetworks> {
        let mut networks = networks_v6::read(self.shared, self.tun)?;
        let is_wanted = peers.reach_networks && peers.has_ipv6 && !networks.interfaces.is_empty();
        let is_forwarded = is_wanted && can_forward_ipv6();

        let unreached = networks.interfaces.iter().filter(|_| is_wanted && !is_forwarded);
        self.unreached_v6 =
            unreached.filter_map(|it| name_of(*it).ok()).take(UNREACHED_MAX).collect();

        if self.closes_vpns && has_ipv6() {
            networks.close_vpns(&IPV6, self.shared, is_forwarded)?;
        }
        if !is_forwarded {
            networks.interfaces.clear();
            networks.routes.retain(|it| it.next_hop != NextHop::Kernel);
        }
        Ok(networks)
    }

    /// Gives the TUN device the network address of each pool, because some servers, such as dnsmasq,
    /// answer only the machine's subnets. In a pool within a real subnet, a host may have that address.
    fn join_subnets(&mut self, peers: &Peers) -> io::Result<()> {
        let (present, others): (BTreeSet<_>, BTreeSet<_>) =
            addresses()?.into_iter().partition(|it| self.subnets.contains(it));
        let is_free = |pool: &&Network| !others.iter().any(|it| it.contains(&pool.addr()));
        let wanted: BTreeSet<_> =
            peers.pools.iter().filter(|_| peers.reach_networks).filter(is_free).copied().collect();
        let outcome = reconcile(&present, &wanted, |pool, is_wanted| {
            let IpAddr::V4(address) = pool.addr() else { return Ok(()) };
            let head = [
                [libc::AF_INET as u8, pool.prefix_len(), 0, libc::RT_SCOPE_HOST],
                self.tun.to_ne_bytes(),
            ];
            let attributes = [
                (libc::IFA_LOCAL, &address.octets()[..]),
                (IFA_FLAGS, &NO_PREFIX_ROUTE.to_ne_bytes()),
            ];
            let (kind, flags) = if is_wanted {
                (libc::RTM_NEWADDR, CREATE_OR_REPLACE)
            } else {
                (libc::RTM_DELADDR, 0)
            };
            exchange(&message(kind, flags, head.as_flattened(), &attributes)).map(drop)
        });
        self.subnets = wanted;
        outcome
    }
}
