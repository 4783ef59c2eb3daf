//! Lets the kernel forward between peers and the machine's other networks, and for nobody else.
//!
//! Replies need IP forwarding on the interface at which they arrive. Where that was off, two guards
//! come first: nftables passes only replies to peers, and a routing rule passes only packets for
//! peers. A firewall's reload removes the first, and a network manager may remove the second. The
//! rule also tells the next process which interfaces to restore.

use super::netfilter::Closed;
use super::networks::MachineNetworks;
use super::routes::reconcile;
use super::rules::Rule;
use super::{HOST_INTERFACE, netfilter, networks_v6};
use crate::forwarded_ports::ForwardedPorts;
use crate::netlink::{CREATE_OR_REPLACE, addresses, encode, exchange, index_of, message, name_of};
use crate::sys::words;
use crate::{Network, Peers, cannot};
use holdfast_packet::route::{MachineRoute, NextHop};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::{fs, io};

/// The constants of `linux/if_link.h`, `linux/ip.h` and `linux/if_addr.h`.
const IFLA_INET_CONF: u16 = 1;
const CONF_FORWARDING: u16 = 1;
const CONF_ACCEPT_SOURCE_ROUTE: u16 = 9;
const IFA_FLAGS: u16 = 8;
const NO_PREFIX_ROUTE: u32 = 0x200;

/// The limit on the interfaces whose forwarding is turned on, whose rules must fit one transaction.
const GUARDED_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Forwarding {
    own: Ipv4Addr,
    tun: u32,
    shared: u32,
    /// The content of the nftables table, if this process has installed it.
    table: Option<Closed>,
    forwarded: ForwardedPorts,
    /// The addresses that this process has given to the TUN device.
    subnets: BTreeSet<Network>,
    /// Whether the destinations behind the machine's other VPNs are closed to peers.
    pub(crate) closes_vpns: bool,
    /// The routes that peers can follow now.
    pub(crate) routes: Vec<MachineRoute>,
}

impl Forwarding {
    pub(super) fn new(own: Ipv4Addr, tun: u32, shared: u32) -> Self {
        Self {
            own,
            tun,
            shared,
            table: None,
            forwarded: ForwardedPorts::default(),
            subnets: BTreeSet::new(),
            closes_vpns: false,
            routes: Vec::new(),
        }
    }

    /// Follows the machine's routes, and repairs what others have changed.
    pub(crate) fn review(&mut self, peers: &Peers) -> io::Result<()> {
        let Self { shared, own, closes_vpns, .. } = *self;
        let MachineNetworks { mut routes, interfaces, .. } = match peers.reach_networks {
            reach if closes_vpns => MachineNetworks::with_vpns_closed(shared, own, reach)?,
            true => MachineNetworks::read(shared, own)?,
            false => MachineNetworks::default(),
        };
        routes.extend(networks_v6::read(shared, closes_vpns)?);
        routes.sort_by_key(|it| it.length);
        self.routes = routes;
        let opened = self.open(&interfaces, peers);
        if self.table.is_none() {
            let forwarded = self.routes.iter_mut().filter(|it| it.next_hop == NextHop::Kernel);
            forwarded.for_each(|it| it.next_hop = NextHop::Closed);
        }
        opened.and(self.join_subnets(peers))
    }

    fn open(&mut self, interfaces: &BTreeSet<u32>, peers: &Peers) -> io::Result<()> {
        let ruled = Rule::installed()?;
        let before: BTreeSet<_> =
            guarded(&ruled).chain(self.table.iter().flat_map(|it| &it.guarded)).cloned().collect();
        if interfaces.is_empty() {
            before.iter().try_for_each(|name| restore(name))?;
            if self.table.is_some() || !before.is_empty() {
                netfilter::remove()?;
            }
            self.table = None;
            return Ok(());
        }
        // Whoever turns forwarding on for the whole machine, as Docker does, wants no guards.
        let is_router = forwards("all");
        let names = interfaces.iter().filter_map(|it| name_of(*it).ok());
        let wanted: BTreeSet<_> = names
            .filter(|it| !is_router && (before.contains(it) || !forwards(it)))
            .take(GUARDED_MAX)
            .collect();
        before.difference(&wanted).try_for_each(|name| restore(name))?;
        let closed = Closed {
            guarded: wanted.clone(),
            private: self.forwarded.private_servers().clone(),
            hidden: peers.hidden.clone(),
        };
        if self.table.as_ref() != Some(&closed) || !netfilter::is_installed(&closed) {
            self.table = None;
            netfilter::install(&closed).map_err(cannot("add the nftables table `ip holdfast`"))?;
            // A source route would lead around the access rules.
            configure(self.tun, CONF_ACCEPT_SOURCE_ROUTE, false)?;
            self.table = Some(closed);
        }
        wanted
            .iter()
            .flat_map(|name| rules_of(name))
            .filter(|it| !ruled.contains(it))
            .try_for_each(|it| it.set(true))?;
        let names = wanted.iter().map(String::as_str).chain([HOST_INTERFACE]);
        names
            .filter(|it| !forwards(it))
            .try_for_each(|it| configure(index_of(it)?, CONF_FORWARDING, true))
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

impl Drop for Forwarding {
    fn drop(&mut self) {
        // The table stays, so that the kernel keeps translating the open flows after a restart.
        if let Some(closed) = self.table.take()
            && closed.guarded.iter().all(|name| restore(name).is_ok())
        {
            let _ = netfilter::install(&Closed { guarded: BTreeSet::new(), ..closed });
        }
    }
}

/// Undoes what an earlier process has left.
pub(super) fn remove() -> io::Result<()> {
    guarded(&Rule::installed()?).try_for_each(|name| restore(name))?;
    if netfilter::rule_count() > 0 { netfilter::remove() } else { Ok(()) }
}

fn rules_of(name: &str) -> [Rule; 2] {
    [Rule::Local(name.to_owned()), Rule::Guard(name.to_owned())]
}

fn guarded(rules: &BTreeSet<Rule>) -> impl Iterator<Item = &String> {
    rules.iter().filter_map(|rule| match rule {
        Rule::Local(name) | Rule::Guard(name) => Some(name),
        _ => None,
    })
}

/// Gives an interface the machine's setting for forwarding again, and then removes its rules.
fn restore(name: &str) -> io::Result<()> {
    if forwards(name) && !forwards("all") {
        configure(index_of(name)?, CONF_FORWARDING, false)?;
    }
    rules_of(name).iter().rev().try_for_each(|rule| match rule.set(false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    })
}

fn forwards(name: &str) -> bool {
    fs::read(format!("/proc/sys/net/ipv4/conf/{name}/forwarding")).is_ok_and(|it| it != b"0\n")
}

/// Changes an IPv4 setting of an interface. The unit's sandbox makes `/proc/sys` read-only.
fn configure(interface: u32, setting: u16, is_on: bool) -> io::Result<()> {
    let path = [setting, IFLA_INET_CONF, libc::AF_INET as u16];
    let value =
        path.into_iter().fold(words(&[is_on.into()]), |inner, kind| encode(&[(kind, &inner)]));
    let head = words(&[0, interface, 0, 0]);
    exchange(&message(libc::RTM_SETLINK, 0, &head, &[(libc::IFLA_AF_SPEC, &value)])).map(drop)
}
