//! The outside and inside networks: neighbour resolution, address announcements and the workers'
//! tables.

pub(crate) mod access;
mod address_probes;
pub(crate) mod announce;
pub(crate) mod balancing;
pub(crate) mod conflicts;
mod direct;
mod floating;
pub(crate) mod frames;
mod host_probes;
pub(crate) mod host_report;
mod identities;
mod inside_routes;
mod listeners;
pub(crate) mod measurements;
pub(crate) mod neighbours;
pub(crate) mod network;
mod next_hops;
mod outdated;
pub(crate) mod paths;
mod proxy;
pub(crate) mod shards;
pub(crate) mod tables;
mod tied_tunnels;
pub(crate) mod uplink;

use crate::config::{MemberConfig, TargetConfig, Traffic};
use crate::context::Context;
use crate::limits;
use crate::networks::announce::Announcer;
use crate::networks::listeners::Listener;
use crate::networks::neighbours::{Interest, Neighbours};
use crate::networks::network::Defence;
use crate::networks::next_hops::NextHopReview;
use crate::networks::paths::Paths;
use crate::replacement::{NewConfig, Subscriber};
use holdfast_datapath::{InsideRoutes, MachineRoutes};
use holdfast_packet::{MacAddr, Nanos, Side};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The neighbour caches, announcement schedule and path MTUs of both networks.
#[derive(Debug)]
pub(crate) struct Networks {
    outside: Neighbours,
    inside: Neighbours,
    /// The schedule of gratuitous ARP and neighbour advertisements, present while this member is
    /// the owner.
    announcer: Option<Announcer>,
    defence: Defence,
    /// The time until which further conflicts with other hosts over this member's own IP addresses
    /// are not reported.
    next_conflict_report: Nanos,
    next_hop_review: NextHopReview,
    /// The default routers on the inside network, which are resolved even while they are silent.
    inside_routers: Vec<IpAddr>,
    /// The schedules of the multicast group membership reports, outside and inside.
    listeners: [Listener; 2],
    paths: Paths,
    /// The latest report for each shared interface.
    host_reports: Vec<host_report::HostReport>,
    shards: shards::OtherShards,
    address_probes: address_probes::AddressProbes,
    measurements: measurements::Measurements,
    tied_tunnels: tied_tunnels::TiedTunnels,
}

impl Networks {
    /// Creates empty neighbour caches and starts resolving the gateways and targets.
    pub(crate) fn new(now: Nanos, config: &MemberConfig) -> Self {
        let mut networks = Self {
            outside: Neighbours::new(),
            inside: Neighbours::new(),
            announcer: None,
            defence: Defence::new(),
            next_conflict_report: Nanos::ZERO,
            next_hop_review: NextHopReview::at(now.plus_ms(limits::NEXT_HOP_REVIEW_MS)),
            inside_routers: Vec::new(),
            listeners: [Listener::at(now), Listener::at(now)],
            paths: Paths::default(),
            host_reports: Vec::new(),
            shards: shards::OtherShards::default(),
            address_probes: address_probes::AddressProbes::default(),
            measurements: measurements::Measurements::default(),
            tied_tunnels: tied_tunnels::TiedTunnels::default(),
        };
        networks.set_targets(now, config.targets());
        let Some(traffic) = &config.traffic else { return networks };
        for gateway in traffic.addresses.gateways() {
            networks.want_next_hop(now, gateway);
        }
        networks.want_inside_routers(now, traffic, &MachineRoutes::default());
        networks
    }

    /// Starts resolving the MAC addresses of the inside routers.
    fn want_inside_routers(&mut self, now: Nanos, traffic: &Traffic, machine: &MachineRoutes) {
        self.inside_routers = traffic.inside_routes(machine).routers().collect();
        for router in &self.inside_routers {
            self.inside.want(now, *router, Interest::NextHop);
        }
    }

    fn on(&mut self, side: Side) -> &mut Neighbours {
        match side {
            Side::Outside => &mut self.outside,
            Side::Inside => &mut self.inside,
        }
    }

    const fn of(&self, side: Side) -> &Neighbours {
        match side {
            Side::Outside => &self.outside,
            Side::Inside => &self.inside,
        }
    }

    /// Replaces the set of targets whose MAC addresses are resolved by ARP or neighbour discovery.
    fn set_targets(&mut self, now: Nanos, targets: &[TargetConfig]) {
        let addresses = targets.iter().map(TargetConfig::hop).collect();
        self.inside.keep(Interest::Target, &addresses);
        for address in addresses {
            self.inside.want(now, address, Interest::Target);
        }
    }

    /// Starts resolving the MAC address of the next hop to an IPsec peer.
    pub(crate) fn want_next_hop(&mut self, now: Nanos, hop: IpAddr) {
        self.outside.want(now, hop, Interest::NextHop);
        self.next_hop_review.keep(hop);
    }

    /// Starts resolving the MAC address of a neighbour for which a worker thread has a packet.
    pub(crate) fn resolve_neighbour(&mut self, now: Nanos, side: Side, address: IpAddr) {
        self.on(side).want(now, address, Interest::Wanted);
    }

    /// Keeps resolving the MAC address of an inside host that the owner (active node) reported, so
    /// that the next owner already knows the host.
    fn keep_host(&mut self, now: Nanos, host: IpAddr) {
        self.inside.want(now, host, Interest::NextHop);
    }

    /// Returns the routes to the destinations on the inside network other than the load-balanced
    /// service addresses. `members` are the other members' own inside addresses.
    pub(crate) fn inside_routes(
        &self,
        traffic: &Traffic,
        level: u32,
        machine: &MachineRoutes,
        members: Vec<IpAddr>,
    ) -> InsideRoutes {
        let routes = traffic.inside_routes_at(level, machine);
        let neighbours = if routes.are_closed() { BTreeMap::new() } else { self.inside.known() };
        InsideRoutes { neighbours, members, ..routes }
    }

    /// Returns the MAC address of a next hop on the outside network, if known.
    pub(crate) fn next_hop(&self, hop: IpAddr) -> Option<MacAddr> {
        self.outside.mac(hop)
    }

    /// Queues a frame until its next hop is resolved. Returns false if the queue is full.
    pub(crate) fn hold(&mut self, now: Nanos, hop: IpAddr, frame: Vec<u8>) -> bool {
        self.outside.hold(now, hop, frame)
    }

    /// Returns the MAC address of a target, if known.
    pub(crate) fn target(&self, address: IpAddr) -> Option<MacAddr> {
        self.inside.mac(address)
    }

    /// Returns whether a target answers ARP or neighbour discovery.
    pub(crate) fn is_target_up(&self, address: IpAddr) -> bool {
        self.inside.is_up(address)
    }

    /// Returns whether every needed neighbour on the outside and inside networks has a known MAC
    /// address or was found unresponsive.
    pub(crate) fn are_resolved(&self) -> bool {
        self.outside.is_resolved() && self.inside.is_resolved()
    }

    /// Restarts the gratuitous ARP schedule, because another member may have announced itself in
    /// the meantime.
    pub(crate) fn restart_announcements(&mut self, now: Nanos) {
        self.announcer = Some(Announcer::new(now));
    }

    /// Stops announcing and testing the floating addresses, and drops the frames that wait for a next hop.
    pub(crate) fn stop_announcing(&mut self) {
        self.announcer = None;
        self.address_probes.outdate();
        self.measurements.stop();
        self.tied_tunnels = Default::default();
        for side in Side::ALL {
            self.on(side).drop_held();
        }
    }

    /// Returns the time of the next ARP or neighbour discovery query.
    pub(crate) fn queries_due(&self) -> Option<Nanos> {
        self.outside.next_due().into_iter().chain(self.inside.next_due()).min()
    }

    pub(crate) fn mld_reports_due(&self) -> Nanos {
        let [outside, inside] = &self.listeners;
        outside.due().min(inside.due())
    }

    /// Returns when the next path MTU expires.
    pub(crate) fn paths_due(&self) -> Option<Nanos> {
        self.paths.due()
    }

    /// Returns the time of the next gratuitous ARP or neighbour advertisement for the floating
    /// addresses.
    pub(crate) fn announcement_due(&self) -> Option<Nanos> {
        self.announcer.as_ref().map(Announcer::due).into_iter().chain(self.defence.due()).min()
    }

    /// Returns the numbers of frames that wait for a next hop's MAC address on the outside and on
    /// the inside network.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn held(&self) -> [usize; 2] {
        [self.outside.held(), self.inside.held()]
    }

    /// Returns the path MTU to a peer, if a reduced value is known.
    pub(crate) fn path_mtu(&self, peer: IpAddr) -> Option<u16> {
        self.paths.mtu(peer)
    }

    /// Returns all learned path MTUs by IP address.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn path_mtus(&self) -> BTreeMap<IpAddr, u16> {
        self.paths.mtus()
    }
}

impl Subscriber for Networks {
    fn on_config_replaced(&mut self, cx: &mut Context, now: Nanos, new: &NewConfig<'_>) {
        self.follow_shards(&cx.config, now);
        self.follow_direct_addresses(&cx.config, now, new.previous_services);
        self.address_probes.outdate();
        self.measurements.follow(cx);
        self.set_targets(now, cx.config.targets());
    }

    fn on_state_replaced(&mut self, _: &mut Context, now: Nanos) {
        self.next_hop_review = NextHopReview::at(now);
    }
}
