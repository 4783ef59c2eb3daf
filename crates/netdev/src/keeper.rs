//! Keeps an interface's filter, routes and reserved ports in line with the gateway's claims.

use crate::claims::Machine;
use crate::cluster_ports::ClusterPorts;
use crate::filter::{Filter, Pattern, Verdict};
use crate::host_link::{HostLink, accept_probes};
use crate::host_ports::Reservation;
use crate::netlink::Route;
use crate::port_guard::PortGuard;
use crate::sockets::{Socket, SocketWatch};
use crate::stray_ike::{IkeWatch, StrayIke};
use crate::{Claims, Interface, OwnSpis, cannot, device, netlink};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::route::MachineRoute;
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest time for which an idle flow of the kernel on an IKE port stays the kernel's. By
/// default, connection tracking forgets a masqueraded UDP flow after two minutes.
const IKE_FLOW_LIFETIME: Duration = Duration::from_secs(300);

/// A filter with a copy of its rules.
#[derive(Debug)]
pub(crate) struct Rules {
    filter: Arc<Filter>,
    rules: BTreeMap<Pattern, Verdict>,
}

impl Rules {
    pub(crate) const fn new(filter: Arc<Filter>) -> Self {
        Self { filter, rules: BTreeMap::new() }
    }

    pub(crate) fn replace(&mut self, wanted: &BTreeMap<Pattern, Verdict>) -> io::Result<()> {
        // Long patterns come first and go last, so that no claim is ever without its exceptions.
        for (pattern, verdict) in wanted.iter().rev() {
            if self.rules.get(pattern) != Some(verdict) {
                self.filter.set(pattern, Some(*verdict))?;
                self.rules.insert(*pattern, *verdict);
            }
        }
        let stale: Vec<_> =
            self.rules.keys().filter(|it| !wanted.contains_key(it)).copied().collect();
        for pattern in stale {
            self.filter.set(&pattern, None)?;
            self.rules.remove(&pattern);
        }
        Ok(())
    }
}

/// The owner of the kernel state that follows the [`Claims`] on one interface.
#[derive(Debug)]
pub struct Keeper {
    own: Ipv4Addr,
    pub(crate) host: Option<HostLink>,
    pub(crate) cluster_ports: Arc<ClusterPorts>,
    reservation: Reservation,
    rules: Rules,
    guard: Option<PortGuard>,
    pub(crate) sockets: SocketWatch,
    pub(crate) ike_watch: Option<IkeWatch>,
    /// The inputs from which `rules` were derived, unless the last update failed.
    applied: Option<(Claims, Machine)>,
    /// The time of the next round of [`Filter::expire_ike_flows`].
    pub(crate) next_expiry: Instant,
}

impl Keeper {
    pub(crate) fn new(own: Ipv4Addr, filter: Arc<Filter>, host: Option<HostLink>) -> Self {
        let (cluster_ports, reservation, guard) = Default::default();
        let rules = Rules::new(filter);
        let next_expiry = Instant::now() + IKE_FLOW_LIFETIME;
        Self {
            own,
            host,
            cluster_ports,
            reservation,
            rules,
            guard,
            sockets: SocketWatch::new(Instant::now()),
            ike_watch: None,
            applied: None,
            next_expiry,
        }
    }

    /// Adds a guard that can keep the claimed ports from the kernel after this process has ended.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn guard_ports(&mut self, interface: &Interface) -> io::Result<()> {
        let guard = PortGuard::new(&interface.filter, interface.index);
        (self.guard, self.applied) = (Some(guard.map_err(cannot("load the port guard"))?), None);
        Ok(())
    }

    /// Starts to look for IKE requests that reach the machine, but not the gateway on `interface`.
    ///
    /// # Errors
    /// Returns the kernel's refusal.
    pub fn watch_ike(&mut self, interface: &Interface) -> io::Result<()> {
        let watch = IkeWatch::open(interface.index).map_err(cannot("open a packet socket"))?;
        self.ike_watch = Some(watch);
        Ok(())
    }

    /// Makes [`Self::machine_routes`] close the destinations that the machine reaches through another VPN.
    pub const fn close_other_vpns(&mut self) {
        if let Some(host) = &mut self.host {
            host.forwarding.closes_vpns = true;
        }
    }

    /// Returns a recent IKE request for each address at which nobody listens.
    pub fn stray_ike(&self) -> &[StrayIke] {
        self.ike_watch.as_ref().map_or(&[], |it| &it.requests)
    }

    /// Returns the filter's tables of the gateway's SPIs, which the caller keeps up to date.
    pub fn own_spis(&self) -> Arc<OwnSpis> {
        Arc::clone(&self.rules.filter.spis)
    }

    /// Returns the guard's descriptor once claims are applied. The guard ends with its last copy.
    pub fn port_guard(&self) -> Option<BorrowedFd<'_>> {
        self.applied.as_ref().and(self.guard.as_ref()).map(|it| it.attachment.descriptor.as_fd())
    }

    /// Returns the machine's routes that peers can follow, the widest first.
    pub fn machine_routes(&self) -> &[MachineRoute] {
        self.host.as_ref().map_or(&[], |it| &it.forwarding.routes)
    }

    /// Returns some interfaces that peers' IPv6 cannot reach until the operator turns on forwarding.
    pub fn unreached_by_ipv6(&self) -> &[String] {
        self.host.as_ref().map_or(&[], |it| &it.forwarding.unreached_v6)
    }

    /// Returns the text for [`restore_blocks`](crate::restore_blocks), once claims are applied.
    pub fn blocks(&self) -> Option<String> {
        self.host.as_ref()?.routes().blocks.clone()
    }

    /// Returns the subnets of the machine's other interfaces that overlap a pool.
    pub fn pool_overlaps(&self) -> Vec<String> {
        let subnets = self.host.iter().flat_map(|it| it.routes().overlaps.clone());
        subnets.map(|it| it.to_string()).collect()
    }

    /// Returns the protocols and ports that NAT must leave to the machine.
    pub fn machine_ports(&self) -> impl Iterator<Item = (u8, u16)> {
        let division = &self.reservation.division;
        let ports = division.kept.iter().chain(&division.services);
        let sockets = self.applied.iter().flat_map(|it| it.1.sockets.iter().copied());
        ports.flat_map(|port| [(PROTOCOL_TCP, *port), (PROTOCOL_UDP, *port)]).chain(sockets)
    }

    /// Returns the number of ephemeral ports that the kernel has left, if NAT asks for too many.
    pub const fn port_shortage(&self) -> Option<usize> {
        self.reservation.division.shortage
    }

    /// Returns a NAT port to the kernel once it was neither `mapped` nor sent from for a few calls.
    pub fn release_unmapped_ports(&self, mapped: impl Iterator<Item = (u8, u16)>) {
        if let Some(ports) = self.applied.as_ref().and_then(|it| it.0.host_ports.clone()) {
            self.rules.filter.ages.advance(ports, mapped);
        }
    }

    /// Applies `claims`. Call this when they change, and about once a second, because the machine's
    /// addresses and sockets change too. It can block for a long time.
    ///
    /// # Errors
    /// Returns the first refusal of the kernel. The next call tries again.
    pub fn apply(&mut self, claims: &Claims) -> io::Result<()> {
        if Instant::now() >= self.next_expiry {
            self.rules.filter.expire_ike_flows();
            self.next_expiry = Instant::now() + IKE_FLOW_LIFETIME;
        }

        // This fails only once the first worker has closed the device.
        let _ = device::keep_up(self.rules.filter.tap.index);

        let reserved = self.reservation.follow(claims.host_ports.as_ref());
        self.cluster_ports.set(&claims.cluster_ports);
        let now = Instant::now();
        let needs_connections = self.filter_needs_connections(claims)
            || self.host.as_ref().is_some_and(|it| it.routes().needs_connections(now));
        let sockets = self.sockets.review(now, needs_connections);
        let filtered =
            self.update_filter(claims, &sockets).map_err(cannot("update the packet filter"));
        if let (Some(watch), Some((_, machine))) = (&mut self.ike_watch, &self.applied) {
            watch.review(Instant::now(), claims, &machine.addresses, &sockets);
        }
        // The device loses its routes with its last address, so the routes come second.
        let opened = self.host.as_mut().map_or(Ok(()), |it| it.forwarding.review(&claims.peers));
        let opened = opened.map_err(cannot("let peers reach the machine's other networks"));
        let routed =
            self.host.as_ref().map_or(Ok(()), |it| it.routes().review(&claims.peers, &sockets));
        let routed = routed.map_err(cannot("update the machine's routes to peers")).and(opened);
        let routed = routed
            .and(self.route_probes(claims).map_err(cannot("accept the load balancer's probes")));
        let step = "add nat.host_ports to net.ipv4.ip_local_reserved_ports";
        filtered.and(routed).and(reserved.map_err(cannot(step)))
    }

    fn route_probes(&self, claims: &Claims) -> io::Result<()> {
        let addresses = claims.probed().map(|it| it.0).filter(|it| *it != self.own);
        self.host.as_ref().map_or(Ok(()), |host| accept_probes(host.index, addresses))
    }

    /// Returns whether a socket has one of the claimed ports of the machine's own address.
    fn is_on_claimed_port(&self, claims: &Claims, socket: &Socket) -> bool {
        let mut claimed = claims.host_ports.iter().chain(&claims.tcp_ports);
        (socket.local.ip() == self.own || socket.local.ip().is_unspecified())
            && claimed.any(|ports| ports.contains(&socket.local.port()))
    }

    /// Returns whether ports are about to be claimed, or whether a TCP connection holds a claimed
    /// port. A connection that begins later is recorded by the egress program.
    fn filter_needs_connections(&self, claims: &Claims) -> bool {
        let has_same_ports = self.applied.as_ref().is_some_and(|(applied, _)| {
            applied.host_ports == claims.host_ports && applied.tcp_ports == claims.tcp_ports
        });
        !has_same_ports
            || self.sockets.connections().iter().any(|it| self.is_on_claimed_port(claims, it))
    }

    fn update_filter(&mut self, claims: &Claims, sockets: &[Socket]) -> io::Result<()> {
        let sockets = sockets.iter().filter(|it| self.is_on_claimed_port(claims, it));
        let sockets = sockets.map(|it| (it.protocol, it.local.port())).collect();
        let mut addresses = netlink::addresses()?;
        // Google Cloud's guest agent gives the machine addresses in the form of local routes.
        let local = Route::all_in(libc::RT_TABLE_LOCAL.into())?.into_iter();
        addresses.extend(local.filter(|it| it.kind == libc::RTN_LOCAL).map(|it| it.to));
        let machine = Machine { own: self.own.into(), addresses, sockets };
        if self.applied.as_ref().is_some_and(|it| it.0 == *claims && it.1 == machine) {
            return Ok(());
        }
        self.applied = None;
        self.rules.replace(&claims.rules(&machine))?;
        self.guard.iter_mut().try_for_each(|guard| guard.apply(claims, &machine))?;
        self.applied = Some((claims.clone(), machine));
        Ok(())
    }
}
