//! The machine's routes to peers.
//!
//! ```text
//!   1. to a host that has reached the machine through a tunnel  -->  tunnel
//!   2. TCP from a listening port                                -->  the machine's own routes
//!   3. to a configured or learned network of a peer             -->  tunnel
//!   4. forwarded from the shared interface to any peer          -->  dropped
//! ```
//!
//! A server such as SSH therefore answers the way the request came, however wide a peer's network is.
//! "Tunnel" is the first of these routes that exists: into the TUN device, through the owner, and
//! unreachable. The last two outlive the process, so that no packet for a peer leaves in clear.

use super::rules::{HOSTS, NETWORKS, Rule, TRANSIT};
use super::{KnownHosts, ORIGIN, blocks, netfilter, passage};
use crate::claims::supernets;
use crate::netlink::{Route, name_of};
use crate::sockets::Socket;
use crate::{Network, device};
use holdfast_packet::ipv4::PROTOCOL_TCP;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The metrics by which the routes to peers can be told from all others.
pub const PEER_METRICS: Range<u32> = 0x48_4600..0x48_4604;
pub(super) const MAIN: u32 = libc::RT_TABLE_MAIN as u32;

/// The limit on hosts with a route, which is that on local users.
const HOSTS_MAX: usize = 65_536;
/// The limit on those of them without a socket or a forwarded flow, because a peer can send from any
/// address of its network. Beyond either limit, a new host replaces the oldest such host.
const IDLE_HOSTS_MAX: usize = 4_096;
/// The time for which a silent host without a socket keeps its route, at least half of it.
pub(crate) const HOST_LIFETIME: Duration = Duration::from_secs(300);
/// The time in which a new host is expected to open its connection. It spans two reviews.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// The limit on the listening ports that get a rule. The lowest ones do.
const LISTENERS_MAX: usize = 256;
/// The longest prefix of a route that only summarizes other networks, among which peers may be.
const SUMMARY_LENGTH: u8 = 8;

/// The peers to which the machine sends through their tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peers {
    /// The IPv4 networks that lie wholly behind tunnels. The daemon leaves out a `remote_ts` that
    /// is wider than a /8 or contains the machine, because it also covers other hosts.
    pub networks: BTreeSet<Network>,
    /// The IPv4 networks that peers announce. They count as `networks`, unless the machine has a
    /// route around them that is at least as specific as the peer's configured network.
    pub learned: BTreeSet<Network>,
    /// The pools and remote networks of all connections. No other host gets or keeps a route.
    pub configured: BTreeSet<Network>,
    /// The addresses that are never a peer's, such as those of the routers and the members.
    pub excluded: Vec<IpAddr>,
    /// Whether this member carries the tunnels.
    pub is_owner: bool,
    /// The owner's address, if another member can be the owner and is on the same segment.
    pub owner: Option<Ipv4Addr>,
    /// Whether peers reach the machine's other networks.
    pub reach_networks: bool,
    /// Whether the tunnels carry IPv6 to the inside.
    pub has_ipv6: bool,
    /// The pools that lease a whole prefix apart from its first and last address.
    pub pools: BTreeSet<Network>,
    /// The addresses of the peers behind source NAT, in order. The machine's other networks can only
    /// reply to them.
    pub hidden: Vec<RangeInclusive<Ipv4Addr>>,
}

impl Peers {
    /// Returns these peers, with the learned networks that take nothing from the machine's `subnets`.
    fn with_learned(&self, subnets: &BTreeSet<Network>) -> Self {
        let is_free = |network: &Network| {
            let around = supernets(*network);
            let known = around.filter(|it| self.configured.contains(it) || subnets.contains(it));
            known.last().is_none_or(|it| !subnets.contains(&it))
        };
        let mut peers = self.clone();
        peers.networks.extend(self.learned.iter().copied().filter(is_free));
        peers
    }

    /// Returns whether `host` can be the address of a peer. It cannot if it is in one of the machine's
    /// `subnets` that is narrower than the peer's network.
    fn may_have(&self, host: IpAddr, subnets: &BTreeSet<Network>) -> bool {
        let around = supernets(host.into());
        let narrowest =
            around.filter(|it| self.configured.contains(it) || subnets.contains(it)).last();
        narrowest.is_some_and(|it| self.configured.contains(&it)) && !self.excluded.contains(&host)
    }
}

fn covers(networks: &BTreeSet<Network>, host: IpAddr) -> bool {
    supernets(host.into()).any(|it| networks.contains(&it))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Host {
    has_socket: bool,
    seen: Instant,
}

#[derive(Debug)]
pub(crate) struct Routes {
    own: Ipv4Addr,
    /// The indexes of the TUN device and of the shared interface.
    tun: u32,
    shared: u32,
    peers: Option<Peers>,
    /// The destinations of the machine's own routes that do not lead to the gateway.
    subnets: BTreeSet<Network>,
    /// The text that restores the blocking routes of the last review.
    pub(crate) blocks: Option<String>,
    /// The subnets of other interfaces that overlap a pool.
    pub(crate) overlaps: BTreeSet<Network>,
    hosts: BTreeMap<IpAddr, Host>,
    known: Arc<KnownHosts>,
}

impl Routes {
    /// Takes over the hosts of the previous process.
    pub(super) fn new(
        own: Ipv4Addr,
        tun: u32,
        shared: u32,
        known: Arc<KnownHosts>,
    ) -> io::Result<Self> {
        let host =
            |route: Route| (route.to.addr(), Host { has_socket: true, seen: Instant::now() });
        let hosts = installed()?.0.into_iter().filter(|it| it.table == HOSTS).map(host).collect();
        Ok(Self {
            own,
            tun,
            shared,
            peers: None,
            subnets: BTreeSet::new(),
            blocks: None,
            overlaps: BTreeSet::new(),
            hosts,
            known,
        })
    }

    fn to_tunnel(&self, table: u32, to: Network) -> impl Iterator<Item = Route> {
        let unicast = |rank, interface, gateway| Route {
            interface,
            gateway,
            source: to.addr().is_ipv4().then_some(self.own),
            ..route(table, to, rank, libc::RTN_UNICAST)
        };
        let (is_owner, owner) =
            self.peers.as_ref().map_or((false, None), |it| (it.is_owner, it.owner));
        let direct = is_owner.then(|| unicast(1, self.tun, None));
        let through_owner =
            owner.filter(|_| to.addr().is_ipv4()).map(|_| unicast(2, self.shared, owner));
        direct.into_iter().chain(through_owner).chain([route(table, to, 3, libc::RTN_UNREACHABLE)])
    }

    /// Returns a host's routes. A VPN client such as wg-quick puts its rules before ours, but respects
    /// the main table.
    fn to_host(&self, host: IpAddr) -> impl Iterator<Item = Route> {
        [HOSTS, MAIN].into_iter().flat_map(move |table| self.to_tunnel(table, host.into()))
    }

    /// Returns whether no packet from a tunnel may have the source `host`.
    pub(super) fn is_excluded(&self, host: IpAddr) -> bool {
        host == self.own || self.peers.as_ref().is_none_or(|it| it.excluded.contains(&host))
    }

    /// Returns whether `host` or its network has a route into a tunnel.
    pub(super) fn leads_to_tunnel(&self, host: IpAddr) -> bool {
        self.hosts.contains_key(&host)
            || self.peers.as_ref().is_some_and(|it| covers(&it.networks, host))
    }

    /// Routes the replies to a host into its tunnel, and returns whether that has succeeded.
    pub(super) fn learn(&mut self, host: IpAddr) -> bool {
        if host == self.own
            || self.peers.as_ref().is_none_or(|it| !it.may_have(host, &self.subnets))
        {
            return false;
        }
        if !self.hosts.contains_key(&host) {
            let idle = || self.hosts.values().filter(|it| !it.has_socket).count();
            if self.hosts.len() >= IDLE_HOSTS_MAX
                && (self.hosts.len() >= HOSTS_MAX || idle() >= IDLE_HOSTS_MAX)
                && let Some((&oldest, _)) = self.hosts.iter().min_by_key(|(_, host)| **host)
            {
                self.forget(oldest);
            }
            // The kernel refuses the route through the owner if it has that address itself.
            if !self.to_host(host).all(|it| it.set(true).is_ok() || it.gateway.is_some()) {
                return false;
            }
        }
        let seen = Instant::now();
        self.hosts.entry(host).or_insert(Host { has_socket: false, seen }).seen = seen;
        self.known.insert(host);
        true
    }

    fn forget(&mut self, host: IpAddr) {
        self.known.remove(host);
        self.hosts.remove(&host);
        // The next review repeats what fails here.
        self.to_host(host).for_each(|it| _ = it.set(false));
    }

    /// Returns whether [`Self::expire`] needs current TCP connections, because a host without a known
    /// socket is new or could lose its route.
    pub(crate) fn needs_connections(&self, now: Instant) -> bool {
        let is_undecided =
            |host: &Host| now < host.seen + CONNECT_TIME || now >= host.seen + HOST_LIFETIME;
        self.hosts.len() >= IDLE_HOSTS_MAX
            || self.hosts.values().any(|host| !host.has_socket && is_undecided(host))
    }

    /// Forgets the hosts that no connection contains, and the hosts that have been silent for too
    /// long and have neither a socket nor a forwarded flow.
    pub(crate) fn expire(&mut self, now: Instant, sockets: &[Socket]) {
        let connected: BTreeSet<_> = sockets.iter().map(|it| it.remote).collect();
        let mut expired = Vec::new();
        let may_forward = self.peers.as_ref().is_some_and(|it| it.reach_networks);
        let masqueraded = LazyCell::new(netfilter::masqueraded_hosts);
        let is_crowded = self.hosts.len() >= IDLE_HOSTS_MAX;
        for (&address, host) in &mut self.hosts {
            // Reading all flows is slow, so it waits until a host could lose its route.
            let is_at_risk = is_crowded || now >= host.seen + HOST_LIFETIME;
            host.has_socket = connected.contains(&address)
                || may_forward && is_at_risk && masqueraded.contains(&address);
            if self.peers.as_ref().is_some_and(|it| !it.may_have(address, &self.subnets)) {
                expired.push(address);
            } else if host.has_socket {
                host.seen = now;
            } else if now >= host.seen + HOST_LIFETIME {
                expired.push(address);
            } else if now >= host.seen + HOST_LIFETIME / 2 {
                // The workers then report the host's next packet.
                self.known.remove(address);
            }
        }
        expired.into_iter().for_each(|host| self.forget(host));
    }

    /// Brings the kernel's routes and rules in line with `peers`, whoever has changed them.
    pub(crate) fn review(&mut self, peers: &Peers, sockets: &[Socket]) -> io::Result<()> {
        let is_up = device::keep_up(self.tun);
        let (installed, of_machine) = installed()?;

        let subnets = of_machine.iter().filter(|it| {
            it.kind == libc::RTN_UNICAST
                && it.interface != self.tun
                && it.gateway.is_none_or(|_| {
                    it.gateway != peers.owner && it.to.prefix_len() > SUMMARY_LENGTH
                })
        });
        self.subnets = subnets.map(|it| it.to).filter(|it| it.prefix_len() > 1).collect();
        let peers = &peers.with_learned(&self.subnets);
        self.peers = Some(peers.clone());
        self.expire(Instant::now(), sockets);
        let attached = of_machine.iter().filter(|it| {
            it.gateway.is_none()
                && it.source.is_some()
                && it.interface != self.shared
                && self.subnets.contains(&it.to)
        });
        let overlaps_pool = |subnet: &Network| {
            peers.pools.iter().any(|pool| pool.contains(subnet) || subnet.contains(pool))
        };
        self.overlaps = attached.map(|it| it.to).filter(overlaps_pool).collect();
        let kept = of_machine.iter().map(|it| it.to).filter(|it| it.prefix_len() > 0);
        let has_ipv6 = has_ipv6();
        let is_routable = |it: &Network| has_ipv6 || it.addr().is_ipv4();
        let kept =
            kept.chain(peers.excluded.iter().copied().map(Network::from)).filter(is_routable);
        let mut routes = BTreeSet::new();
        for (table, networks) in [(NETWORKS, &peers.networks), (TRANSIT, &peers.configured)] {
            let kept =
                kept.clone().filter(|it| supernets(*it).any(|wider| networks.contains(&wider)));
            // The machine keeps such a subnet, apart from the addresses that peers use.
            let ceded = networks.iter().copied().filter(|it| {
                [&self.overlaps, &peers.pools]
                    .iter()
                    .all(|all| all.iter().any(|wider| wider.contains(it)))
            });
            routes.extend(kept.chain(ceded).map(|to| route(table, to, 0, libc::RTN_THROW)));
        }
        // The kernel gets these packets only while the daemon is down. An error would end connections.
        let transit = peers.configured.iter().copied().filter(is_routable);
        routes.extend(transit.map(|to| route(TRANSIT, to, 3, libc::RTN_BLACKHOLE)));
        routes.extend(peers.networks.iter().flat_map(|to| self.to_tunnel(NETWORKS, *to)));
        routes.extend(self.hosts.keys().flat_map(|host| self.to_host(*host)));

        let listeners = sockets.iter().filter(|it| {
            it.protocol == PROTOCOL_TCP
                && it.local.is_ipv4()
                && it.remote.is_unspecified()
                && !it.local.ip().is_loopback()
        });
        // A rule cannot name the highest port.
        let ports: BTreeSet<_> =
            listeners.map(|it| it.local.port()).filter(|it| *it < u16::MAX).collect();
        let rules = ports.into_iter().take(LISTENERS_MAX).map(Rule::Skip);
        let rules = rules.chain(transit_rules(&name_of(self.shared)?));
        let rules = rules.chain((has_ipv6 && peers.reach_networks).then_some(Rule::HostsV6));
        let rules = rules.chain([Rule::End, Rule::Lookup(HOSTS), Rule::Lookup(NETWORKS)]).collect();
        self.blocks = Some(blocks::text(&routes, &rules));
        let mut present = Rule::installed()?;
        present.retain(|it| !matches!(it, Rule::Local(..) | Rule::Guard(..)));
        let ruled = reconcile(&present, &rules, Rule::set);
        is_up.and(ruled).and(reconcile(&installed, &routes, Route::set))
    }
}

/// Removes the routes and rules for peers that a stopped daemon has left.
///
/// # Errors
/// Returns the kernel's refusal.
pub fn remove_peer_routes() -> io::Result<()> {
    passage::remove()?;
    reconcile(&installed()?.0, &BTreeSet::new(), Route::set)?;
    reconcile(&Rule::installed()?, &BTreeSet::new(), Rule::set)
}

pub(super) const fn route(table: u32, to: Network, rank: u32, kind: u8) -> Route {
    let metric = PEER_METRICS.start + rank;
    Route { metric, table, to, protocol: ORIGIN, kind, interface: 0, gateway: None, source: None }
}

pub(super) fn is_ours(route: &Route) -> bool {
    PEER_METRICS.contains(&route.metric)
}

pub(super) fn has_ipv6() -> bool {
    std::path::Path::new("/proc/sys/net/ipv6").exists()
}

pub(super) fn transit_rules(shared: &str) -> Vec<Rule> {
    let v6 = has_ipv6().then(|| Rule::TransitV6(shared.to_owned()));
    v6.into_iter().chain([Rule::Transit(shared.to_owned())]).collect()
}

/// Returns the installed routes to peers, and the machine's own routes.
fn installed() -> io::Result<(BTreeSet<Route>, BTreeSet<Route>)> {
    let mut all = Vec::new();
    for table in [HOSTS, NETWORKS, TRANSIT, MAIN] {
        all.push(Route::all_in(table)?);
    }
    for table in [HOSTS, TRANSIT, MAIN].into_iter().filter(|_| has_ipv6()) {
        all.push(Route::of_family(libc::AF_INET6, table)?);
    }
    Ok(all.into_iter().flatten().partition(is_ours))
}

/// Adds what is missing and then removes the rest. Returns the first error after trying everything.
pub(super) fn reconcile<T: Ord>(
    installed: &BTreeSet<T>,
    wanted: &BTreeSet<T>,
    set: impl Fn(&T, bool) -> io::Result<()>,
) -> io::Result<()> {
    let added = wanted.difference(installed).map(|it| set(it, true));
    let removed = installed.difference(wanted).map(|it| set(it, false));
    // An added route may have replaced the one to remove.
    let errors = added
        .chain(removed)
        .filter_map(Result::err)
        .filter(|it| it.raw_os_error() != Some(libc::ESRCH));
    errors.reduce(|first, _| first).map_or(Ok(()), Err)
}
