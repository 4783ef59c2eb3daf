//! The owner's regular measurements for `holdfast status` (invariant 8): whether a new user would get
//! an address, and whether the router and the DNS servers would answer that user.
//!
//! No result moves the ownership. A standby cannot send from the peers' addresses, so nothing shows
//! that it would do better.

mod path;
mod plan;
mod silence;

pub(crate) use plan::Plan;

use super::Networks;
use super::neighbours::Interest;
use crate::config::{MovedBy, Traffic};
use crate::context::Context;
use crate::limits;
use crate::member::Member;
use holdfast_api::{PoolUse, Problem};
use holdfast_datapath::MachineRoutes;
use holdfast_ike::{Ike, Vacancy};
use holdfast_packet::route::NextHop;
use holdfast_packet::udp::PORT_IKE;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, MacAddr, Nanos, Side, frame, ipv4, path_test};
use path::{Outcome, PathTest, Receiver};
use plan::Origin;
use silence::{Silence, configured_hosts, host_id};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Bound;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Router,
    Dns,
    Host,
}

/// The ends of a tested path. A pool's source address changes with its leases, so it is not here.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Ends {
    role: Role,
    host: IpAddr,
    origin: Origin,
}

impl Ends {
    fn request(&self, source: impl Into<SocketAddr>, number: u16) -> Option<Vec<u8>> {
        match self.role {
            Role::Dns => path_test::query(source.into(), self.host, number),
            Role::Router | Role::Host => path_test::ping_from(source.into(), self.host, number),
        }
    }

    /// Returns the NAT address and the protocol, if the requests leave from a NAT port.
    const fn translation(&self) -> Option<(Ipv4Addr, u8)> {
        match (self.role, &self.origin) {
            (Role::Dns, Origin::Address(address)) => Some((*address, ipv4::PROTOCOL_UDP)),
            (Role::Host, Origin::Address(address)) => Some((*address, ipv4::PROTOCOL_ICMP)),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Route {
    side: Side,
    source: IpAddr,
    /// The member's own address with which the test is compared.
    twin: Option<IpAddr>,
    hop: IpAddr,
    /// The first and the last port to which peers are translated at `source`.
    nat_ports: (u16, u16),
}

impl Route {
    fn new(traffic: &Traffic, side: Side, source: IpAddr, hop: IpAddr) -> Self {
        let of_port = traffic.own.v6_on(Side::Outside).filter(|_| traffic.is_one_port);
        let own = match source {
            IpAddr::V4(_) => traffic.own.v4_on(side).map(IpAddr::V4),
            IpAddr::V6(_) => traffic.own.v6_on(side).or(of_port).map(IpAddr::V6),
        };

        // The kernel would drop a packet from its own address.
        let twin = own.filter(|it| *it != source && !traffic.own.is_host(hop));
        let nat_ports = traffic.nat_ports(source).into_inner();
        Self { side, source, twin, hop, nat_ports }
    }
}

#[derive(Debug, Clone, Copy)]
struct Request {
    nat_port: Option<u16>,
    number: u16,
    has_twins: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hop {
    Via(IpAddr),
    /// The packet goes untranslated to the kernel of the machine with this address.
    Kernel(IpAddr),
    /// The gateway itself handles or drops the packet.
    Local,
    Missing,
}

/// The results of this ownership.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    due: Nanos,
    number: u16,
    last_pool: String,
    missing_router: Option<Problem>,
    /// The IPv4 router, if it gets the IPv6 of full tunnels and no test takes that path.
    untested_router: Option<IpAddr>,
    pools: BTreeMap<String, Vacancy>,
    paths: BTreeMap<Ends, (Route, PathTest)>,
    silences: Vec<Silence>,
    /// The [`host_id`] of each configured host that has ever answered. It outlasts the ownership.
    answered: BTreeSet<u32>,
}

impl Measurements {
    /// Returns a number without the top bit, so that it differs from the twins of earlier requests.
    const fn next_number(&mut self) -> u16 {
        self.number = self.number.wrapping_add(1) & (u16::MAX >> 1);
        self.number
    }

    fn examine_pools(&mut self, now: Nanos, plan: &Plan, ike: &Ike) {
        let rest =
            plan.pools.range::<String, _>((Bound::Excluded(&self.last_pool), Bound::Unbounded));
        for (pool, connection) in
            rest.chain(&plan.pools).take(limits::POOLS_PER_ROUND.min(plan.pools.len()))
        {
            self.pools.insert(pool.clone(), ike.pool_vacancy(now, connection));
            self.last_pool.clone_from(pool);
        }
    }

    /// Returns the paths to test.
    fn routes(&self, traffic: &Traffic, machine: &MachineRoutes) -> BTreeMap<Ends, Route> {
        let (all, plan) = (&traffic.addresses, &traffic.lookups.measurements);
        let origins_for =
            |host: IpAddr| if host.is_ipv4() { &plan.routed } else { &plan.routed_v6 };
        let routers = traffic.inside_routes(machine).routers().flat_map(|router| {
            origins_for(router).iter().map(move |it| (Role::Router, router, it, None))
        });
        let servers = plan
            .dns
            .iter()
            .map(|((origin, server), pool)| (Role::Dns, *server, origin, Some(pool)));
        let hosts = all.probes.hosts.iter().flat_map(|host| {
            origins_for(*host)
                .iter()
                .map(move |it| (Role::Host, *host, it, plan.pools.keys().next()))
        });
        let mut routes = BTreeMap::new();
        // A cloud can take the address away again after the hook has moved it.
        if let Some(hop) = all.gateway.filter(|_| all.moved_by == MovedBy::Hook).map(IpAddr::V4) {
            let ends = Ends { role: Role::Router, host: hop, origin: Origin::Address(all.common) };
            routes.insert(ends, Route::new(traffic, Side::Outside, all.common.into(), hop));
        }
        for (role, host, origin, pool) in
            routers.chain(servers).chain(hosts).take(limits::PATH_TESTS_MAX)
        {
            let (hop, origin) = match (inside_hop(traffic, machine, host), pool) {
                (Hop::Via(hop), _) => (hop, origin.clone()),
                (Hop::Kernel(own), Some(pool)) => (own, Origin::Pool(pool.clone())),
                _ => continue,
            };
            let translated = |it: &Ipv4Addr| (Origin::Address(*it), IpAddr::V4(*it));
            let sources = match &origin {
                Origin::AnyNat => traffic.nat_addresses().iter().map(translated).collect(),
                Origin::Address(address) => vec![translated(address)],
                Origin::Pool(name) => {
                    let free = self.pools.get(name).and_then(|it| match host {
                        IpAddr::V4(_) => it.free.map(IpAddr::V4),
                        IpAddr::V6(_) => it.free_v6.map(IpAddr::V6),
                    });
                    Vec::from_iter(free.map(|it| (origin.clone(), it)))
                }
            };
            for (origin, source) in
                sources.into_iter().take(limits::PATH_TESTS_MAX.saturating_sub(routes.len()))
            {
                let mut route = Route::new(traffic, Side::Inside, source, hop);
                // A router need not route a reply from its link-local address (RFC 4007, 9), so an
                // answer to the machine alone does not show a fault.
                if matches!(host, IpAddr::V6(it) if it.is_unicast_link_local()) {
                    route.twin = None;
                }
                routes.insert(Ends { role, host, origin }, route);
            }
        }
        routes
    }

    /// Returns the IPv4 router if it stands in for an IPv6 router without a test. A ping needs an IPv6
    /// address, and none of that router's is known.
    fn find_untested_router(&self, traffic: &Traffic, machine: &MachineRoutes) -> Option<IpAddr> {
        let inside = traffic.inside_routes(machine);
        let stands_in = traffic.addresses.v6.is_some() && inside.gateway_v6.is_none();
        let router = IpAddr::V4(inside.gateway.filter(|_| stands_in)?);

        let has_ipv6 = |name: &String| self.pools.get(name).is_some_and(|it| it.free_v6.is_some());
        let mut origins = traffic.lookups.measurements.routed_v6.iter();
        let is_used = origins.any(|it| matches!(it, Origin::Pool(name) if has_ipv6(name)));
        let is_tested = self.paths.values().any(|(it, _)| it.source.is_ipv6() && it.hop == router);
        (is_used && !is_tested).then_some(router)
    }

    /// Forgets the results when the ownership ends.
    pub(super) fn stop(&mut self) {
        *self = Self { answered: std::mem::take(&mut self.answered), ..Self::default() };
    }

    /// Forgets the pools, hosts and NAT ports that a new configuration lacks.
    pub(super) fn follow(&mut self, cx: &Context) {
        let plan = cx.config.lookups().map(|it| &it.measurements);
        self.pools.retain(|name, _| plan.is_some_and(|it| it.pools.contains_key(name)));
        self.answered = configured_hosts(cx).filter(|it| self.answered.contains(it)).collect();

        let Some(traffic) = &cx.config.traffic else { return };
        for (route, test) in self.paths.values_mut() {
            if route.nat_ports != traffic.nat_ports(route.source).into_inner() {
                test.forget_ports();
            }
        }
    }

    pub(super) fn on_reply(&mut self, reply: path_test::Reply) {
        let paths =
            self.paths.iter_mut().filter(|(it, _)| it.host == reply.host && !reply.is_refusal);
        for (ends, (route, test)) in paths {
            let receiver = match reply.to {
                to if to == route.source => Receiver::Peers,
                to if Some(to) == route.twin => Receiver::Machine,
                _ => continue,
            };
            if test.on_reply(reply.number, receiver) && ends.role != Role::Router {
                self.answered.insert(host_id(ends.role, ends.host));
            }
        }
    }

    /// Returns the paths with this verdict, each with a description of its host and of its source.
    fn paths_with(&self, verdict: Outcome) -> impl Iterator<Item = (String, String, Route)> {
        // A firewall may ignore the pings of the addresses that it forwards.
        let forwards = |to: &Route| {
            self.paths
                .values()
                .any(|(it, test)| (it.source, it.hop) == (to.source, to.hop) && test.has_passed())
        };
        let paths = self.paths.iter().filter(move |(ends, (route, test))| {
            test.verdict == verdict && !(ends.role == Role::Router && forwards(route))
        });
        paths.take(limits::MEASUREMENTS_SHOWN).map(|(Ends { role, host, origin }, (route, _))| {
            let host = match role {
                Role::Router => format!("the router {host}"),
                Role::Dns => format!("the DNS server {host}"),
                Role::Host => format!("the host {host}"),
            };
            let source = match origin {
                Origin::Pool(name) => format!("{} of pool {name}", route.source),
                Origin::AnyNat | Origin::Address(_) => route.source.to_string(),
            };
            (host, source, *route)
        })
    }
}

/// Returns the next hop of a peer's packet to `host`.
fn inside_hop(traffic: &Traffic, machine: &MachineRoutes, address: IpAddr) -> Hop {
    let all = &traffic.addresses;
    let is_service = all.services().any(|it| it == address)
        || traffic.services.iter().any(|it| it.addresses.contains(&address));
    let is_local = is_service
        || address.is_loopback()
        || Side::ALL.into_iter().any(|it| traffic.own.has(it, address))
        || all.commons().chain(all.floating(Side::Inside)).any(|it| it == address);
    let is_link_local = match address {
        IpAddr::V4(host) => host.is_link_local(),
        IpAddr::V6(_) if all.v6.is_none() => return Hop::Local,
        IpAddr::V6(host) => host.is_unicast_link_local(),
    };

    let inside = traffic.inside_routes(machine);
    let router = inside.router_for(address);
    let kernel = traffic.own.host_address().map_or(Hop::Local, |own| Hop::Kernel(own.into()));
    let route = machine.to(address).filter(|route| {
        (all.nat.machine_networks || route.next_hop == NextHop::OtherVpn)
            && inside.network_of(address).is_none_or(|it| it.length < route.length)
    });
    match route.map(|it| it.next_hop) {
        _ if kernel == Hop::Kernel(address) && (!is_service || traffic.targets.is_empty()) => {
            kernel
        }
        // Peers cannot address an IPv6 router at its link-local address, but the test can.
        _ if is_link_local && address.is_ipv6() && router == Some(address) => Hop::Via(address),
        _ if is_local || is_link_local => Hop::Local,
        Some(NextHop::Closed | NextHop::OtherVpn) => Hop::Local,
        Some(NextHop::Local | NextHop::Kernel) => kernel,
        Some(NextHop::Router(router)) => Hop::Via(router),
        Some(NextHop::OnLink) => Hop::Via(address),
        None if inside.is_hop(address) => Hop::Via(address),
        None => router.map_or(Hop::Missing, Hop::Via),
    }
}

/// Reports that peers need a router which a shared interface lacks. The configuration check cannot
/// know that, because the router comes from the machine.
fn missing_router(traffic: &Traffic, machine: &MachineRoutes) -> Option<Problem> {
    traffic.own.host_address().filter(|_| traffic.addresses.inside_gateway.is_none())?;
    let plan = &traffic.lookups.measurements;
    match plan.dns.keys().find(|(_, it)| inside_hop(traffic, machine, *it) == Hop::Missing) {
        Some((_, server)) => Some(Problem::router_missing(server)),
        None => plan.has_full_tunnel.then(|| Problem::router_missing("the internet")),
    }
}

/// Returns whether a tunnel would take the request or the reply of a test.
fn enters_tunnel(ends: &Ends, route: Route, has_policy: impl Fn(&Flow) -> bool) -> bool {
    let is_tunnelled = |packet: Vec<u8>| {
        let flow = FlowKey::parse(&packet).map(Flow::V4);
        flow.or_else(|| FlowKeyV6::parse(&packet).map(Flow::V6)).is_some_and(|it| has_policy(&it))
    };
    if ends.host != route.hop && ends.request((route.source, PORT_IKE), 0).is_some_and(is_tunnelled)
    {
        return true;
    }

    // A user may have got the pool's address since the pool was examined.
    matches!(ends.origin, Origin::Pool(_))
        && path_test::ping(ends.host, route.source, 0).is_some_and(is_tunnelled)
}

impl Member {
    /// Runs one round of measurements.
    pub(crate) fn measure(&mut self, now: Nanos) {
        let knows_leases = self.ike_is_complete();
        let Self { cx, networks, ike, tables, succession, .. } = self;
        networks.tied_tunnels.advance(cx);
        let results = &mut networks.measurements;
        results.due = now.plus_ms(limits::MEASURE_MS);
        let Some(traffic) = &cx.config.traffic else { return };
        if knows_leases {
            results.examine_pools(now, &traffic.lookups.measurements, ike);
        }
        let mut before = std::mem::take(&mut results.paths);
        let silences = std::mem::take(&mut results.silences);
        results.untested_router = None;

        let is_on = traffic.addresses.probes.paths;
        results.missing_router = missing_router(traffic, &tables.machine_routes).filter(|_| is_on);
        if !is_on || !succession.unmoved_addresses(cx).is_empty() {
            return;
        }

        for (ends, route) in results.routes(traffic, &tables.machine_routes) {
            if enters_tunnel(&ends, route, |flow| tables.policy(flow).is_some()) {
                continue;
            }
            if !traffic.own.is_host(route.hop) {
                networks.on(route.side).want(now, route.hop, Interest::NextHop);
            }

            let pause_ms = match ends.role {
                _ if silences.iter().any(|it| it.hosts.contains(&ends.host)) => 0,
                Role::Dns => limits::PATH_QUERY_MS,
                Role::Router | Role::Host => limits::PATH_PING_MS,
            };
            let mut test = before.remove(&ends).map(|(_, it)| it).unwrap_or_default();
            if test.advance(now, pause_ms) {
                let turn = networks.measurements.next_number();
                let nat_port = ends.translation().and_then(|(address, protocol)| {
                    tables.nat.free_port(address, protocol, test.is_high, turn)
                });
                let number = nat_port.map_or(turn, path_test::number_for);
                test.begin(now, number);

                let request = Request { nat_port, number, has_twins: test.needs_twin() };
                for frame in
                    networks.test_frames(traffic, cx.config.mac(route.side), &ends, route, request)
                {
                    cx.out.transmit(route.side, frame.into());
                }
            }
            networks.measurements.paths.insert(ends, (route, test));
        }
        networks.measurements.silences = networks.measurements.find_silences(traffic);
        networks.measurements.untested_router =
            networks.measurements.find_untested_router(traffic, &tables.machine_routes);
    }
}

impl Networks {
    /// Returns the frames of a request and of its twins, or none while the next hop is unresolved.
    fn test_frames(
        &self,
        traffic: &Traffic,
        own_mac: MacAddr,
        ends: &Ends,
        route: Route,
        request: Request,
    ) -> Vec<Vec<u8>> {
        let Route { side, source, twin, hop, .. } = route;
        let Request { nat_port, number, has_twins } = request;
        // A shared port passes frames for its own MAC address to the kernel.
        let of_kernel = traffic.own.is_host(hop).then_some(own_mac);
        let Some(to) = of_kernel.or_else(|| self.of(side).mac(hop)) else {
            return Vec::new();
        };

        let [floating, floating_v6] = traffic.floating_macs(side);
        let from = if source.is_ipv4() { floating } else { floating_v6 };
        let mut senders = vec![(from, (source, nat_port.unwrap_or(PORT_IKE)), number)];
        if has_twins {
            senders.extend(nat_port.map(|_| (from, (source, PORT_IKE), !number)));
            senders.extend(twin.map(|own| (own_mac, (own, PORT_IKE), !number)));
        }

        let frames = senders.into_iter().filter_map(|(from, source, number)| {
            Some(frame::ethernet_frame(to, from, &ends.request(source, number)?))
        });
        frames.collect()
    }

    /// Starts the measurements of a new owner, but leaves the first second to the takeover.
    pub(crate) fn begin_ownership(&mut self, now: Nanos) {
        self.address_probes.note_service();
        self.measurements.due = now.plus_ms(limits::MEASURE_MS);
    }

    pub(crate) const fn measurements_due(&self) -> Nanos {
        self.measurements.due
    }

    /// Reports full pools, and the paths that have failed.
    pub(crate) fn measured_problems(&self, add: &mut impl FnMut(Problem)) {
        let results = &self.measurements;
        results.missing_router.iter().cloned().for_each(&mut *add);
        for (host, source, route) in results.paths_with(Outcome::Failed) {
            add(Problem::path_failed(host, source).about(route.source));
        }
        for (host, source, route) in results.paths_with(Outcome::PortBlocked) {
            let (first, last) = route.nat_ports;
            add(Problem::nat_ports_blocked(host, source, format!("{first}-{last}")));
        }
        // Unlike a ping, ARP and neighbour discovery cannot be filtered without stopping the traffic.
        for &router in &self.inside_routers {
            if self.inside.mac(router).is_none()
                && results.paths_with(Outcome::Unverified).any(|(.., it)| it.hop == router)
            {
                add(Problem::router_unresolved(router));
            }
        }
        results.silences.iter().map(Silence::problem).for_each(&mut *add);
        let full = results.pools.iter().filter_map(|(name, it)| Some((name, it.exhausted?)));
        for (name, [first, last]) in full.take(limits::MEASUREMENTS_SHOWN) {
            add(Problem::pool_full(name, first, last));
        }
    }

    /// Returns the use of the pools, the fullest first.
    pub(crate) fn pool_use(&self) -> Vec<PoolUse> {
        let mut pools: Vec<_> =
            self.measurements.pools.iter().filter(|(_, it)| it.size > 0).collect();
        pools.sort_by_key(|(_, it)| std::cmp::Reverse((it.used << 20) / it.size));
        let describe = |(name, it): (&String, &Vacancy)| PoolUse {
            name: name.clone(),
            used: it.used,
            size: it.size,
        };
        pools.into_iter().take(limits::POOLS_SHOWN).map(describe).collect()
    }

    /// Returns a notice if the peers' IPv6 goes to the IPv4 router without a test.
    pub(crate) fn untested_ipv6_notice(&self) -> Option<Problem> {
        self.measurements.untested_router.map(Problem::ipv6_path_untested)
    }

    /// Returns one notice for all paths that could not be verified.
    pub(crate) fn unverified_notice(&self) -> Option<Problem> {
        let mut hosts: Vec<_> =
            self.measurements.paths_with(Outcome::Unverified).map(|it| it.0).collect();
        hosts.dedup();
        (!hosts.is_empty()).then(|| Problem::path_unverified(hosts.join(" or ")))
    }
}
