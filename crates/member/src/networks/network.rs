//! Handles the frames addressed to the member itself, and sends its ARP and neighbour discovery
//! messages.

use crate::config::Traffic;
use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::networks::Networks;
use crate::networks::announce::{self, Announcer};
use crate::networks::conflicts::Evidence;
use crate::networks::frames::Punted;
use crate::networks::neighbours::{LearnOutcome, QueryRate};
use crate::networks::tables::TablesKeeper;
use crate::shards::Shards;
use crate::succession::Succession;
use crate::succession::messages::Neighbour;
use holdfast_cluster::{MemberId, Mutation, TargetId, mutated};
use holdfast_ike::Datagram;
use holdfast_packet::frame::parse_ip;
use holdfast_packet::{MacAddr, Nanos, Side, arp, frame, mld, ndp};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The rate limit for defending the floating addresses against other hosts' claims.
#[derive(Debug)]
pub(crate) struct Defence {
    /// The earliest time at which a floating address is defended again against another host's
    /// claim.
    next: Nanos,
    /// Whether another host's claim to a floating address (cluster VIP) arrived during the minimum
    /// pause between two defending announcements, and still needs an answer.
    is_due: bool,
}

impl Defence {
    pub(crate) const fn new() -> Self {
        Self { next: Nanos::ZERO, is_due: false }
    }

    /// Returns whether another host's claim to a floating address may be answered now. If not, the
    /// answer is deferred.
    fn may_answer(&mut self, now: Nanos) -> bool {
        self.is_due |= now < self.next;
        now >= self.next
    }

    /// Returns the time of a deferred answer to another host's claim to a floating address.
    pub(crate) fn due(&self) -> Option<Nanos> {
        self.is_due.then_some(self.next)
    }
}

/// An IP address and the MAC address that a packet or the owner gave for it.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    side: Side,
    address: IpAddr,
    mac: MacAddr,
    evidence: Evidence,
}

impl Member {
    /// Passes a frame that a worker punted to the controller, such as ARP or IKE, to the component
    /// that handles its protocol.
    pub(crate) fn on_punt(&mut self, now: Nanos, side: Side, frame: &[u8]) {
        let Self { cx, ike, tables, networks, succession, .. } = self;
        if cx.out.is_full() {
            return;
        }
        let Some(traffic) = &cx.config.traffic else { return };
        // The neighbours on one port are neighbours of both sides.
        let is_one_port = traffic.is_one_port;
        let sides = Side::ALL.into_iter().filter(|it| is_one_port || *it == side);
        let punted = Punted::parse(frame, &traffic.addresses, traffic.ike.nat_traversal_port);
        if networks.take_probe_answer(cx, succession, now, side, &punted) {
            return;
        }
        match punted {
            Punted::TestReply(reply) if reply.is_size_test => succession.on_size_reply(reply),
            Punted::TestReply(reply) => networks.measurements.on_reply(reply),
            Punted::TargetAnswer(answer) => self.on_target_answer(now, answer),
            Punted::Arp(packet) => {
                sides.for_each(|side| networks.on_arp(cx, tables, succession, now, side, &packet))
            }
            Punted::ProbeReply(host, number) => succession.on_probe_reply(side, host, number),
            Punted::Neighbour(message) => sides.for_each(|side| {
                networks.on_neighbour(cx, tables, succession, now, side, &message)
            }),
            Punted::MldQuery(query) => {
                sides.for_each(|side| networks.on_mld_query(cx, tables, now, side, query))
            }
            Punted::Ike(..) if succession.keep_for_successor(&mut cx.out, side, frame) => {}
            Punted::Ike(datagram, host) if side == Side::Outside => {
                self.on_ike(now, &datagram, host);
            }
            Punted::TooNarrow(report) if side == Side::Outside => {
                networks.on_packet_too_big(cx, tables, ike, now, &report)
            }
            Punted::Bgp(source, packet) if side == Side::Inside || is_one_port => {
                self.on_inside_bgp_packet(now, source, &packet)
            }
            Punted::Ike(..) | Punted::TooNarrow(_) | Punted::Bgp(..) | Punted::Other => {}
        }
    }
}

impl Networks {
    /// Sends an IP packet from the floating inside address to a host on the inside network, or keeps
    /// it until the host's MAC address is known. Returns false if neither is possible.
    pub(crate) fn send_inside(&mut self, cx: &mut Context, now: Nanos, packet: &[u8]) -> bool {
        let Some((_, host, ..)) = parse_ip(packet) else { return false };
        let [own, own_v6] = cx.config.floating_macs(Side::Inside);
        let to =
            |mac| frame::ethernet_frame(mac, if host.is_ipv6() { own_v6 } else { own }, packet);
        let Some(mac) = self.inside.mac(host) else {
            return self.inside.hold(now, host, to(MacAddr::ZERO));
        };
        // Regular queries notice a replaced host.
        self.keep_host(now, host);
        cx.out.transmit(Side::Inside, to(mac).into_boxed_slice());
        true
    }

    /// Handles an ARP packet that this member received on the outside or inside network.
    fn on_arp(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        succession: &mut Succession,
        now: Nanos,
        side: Side,
        packet: &arp::Repr,
    ) {
        let (address, mac) = (packet.source.into(), packet.source_mac);
        if cx.config.is_own_mac(side, mac) {
            return;
        }
        if side == Side::Outside {
            self.shards.learn(cx, tables, now, address, mac);
        }
        if packet.operation == arp::Operation::Reply
            && packet.target == cx.config.prober_address(side)
        {
            succession.on_host_reply(side, address);
            // The owner learns its neighbours' MAC addresses from its own requests, which come from
            // the cluster's address.
            let is_only_probe =
                asks_from_floating(cx, side) && query_rate(cx, now, side) != QueryRate::Rarely;
            if is_only_probe || arp::is_prober_address(packet.target) {
                return;
            }
        }
        if is_floating(cx, side, address) {
            return self.on_foreign_claim(cx, now, side, address, mac);
        }
        if is_own_address(cx, side, address) {
            return self.on_own_address_conflict(cx, now, side, address, mac);
        }
        let to_us = is_floating(cx, side, packet.target.into()) && cx.is_active_owner(now);
        let is_unasked =
            packet.operation == arp::Operation::Request || packet.source == packet.target;
        let sighting = Sighting { side, address, mac, evidence: Evidence::of_packet(is_unasked) };
        self.learn_neighbour(cx, tables, now, sighting, to_us);
    }

    /// Handles a neighbour discovery message. On the inside network, the message never creates a
    /// cache entry.
    fn on_neighbour(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        succession: &mut Succession,
        now: Nanos,
        side: Side,
        message: &ndp::Repr,
    ) {
        if let ndp::Repr::Advertisement(reply) = message
            && reply.destination == ndp::link_local(cx.config.mac(side))
        {
            succession.on_host_reply(side, reply.target.into());
            if query_rate(cx, now, side) == QueryRate::Never {
                return;
            }
        }
        let (address, host, to_us) = match message {
            ndp::Repr::Advertisement(news) => (news.target, news.target_mac, false),
            ndp::Repr::Solicitation(query) => {
                (query.source, query.source_mac, is_floating(cx, side, query.target.into()))
            }
        };
        let Some(host) = host.filter(|host| !cx.config.is_own_mac(side, *host)) else {
            return;
        };
        if is_floating(cx, side, address.into()) {
            self.on_foreign_claim(cx, now, side, address.into(), host);
        } else {
            let create = side == Side::Outside && to_us && cx.is_active_owner(now);
            let is_reply = matches!(message, ndp::Repr::Advertisement(news) if news.solicited);
            let evidence = Evidence::of_packet(!is_reply);
            let sighting = Sighting { side, address: address.into(), mac: host, evidence };
            self.learn_neighbour(cx, tables, now, sighting, create);
        }
    }

    /// Defends a floating address that another host claims (RFC 5227 section 2.4). That host is
    /// either a previous owner that has not noticed the failover, or misconfigured. A claim during
    /// the rate-limiting pause is answered when the pause ends, because hosts announce several
    /// times and the last announcement wins.
    fn on_foreign_claim(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        side: Side,
        address: IpAddr,
        by: MacAddr,
    ) {
        // A network that forwards by IP address answers ARP for any address itself.
        if !cx.is_active_owner(now) || cx.is_in_cloud() {
            return;
        }
        self.address_probes.verify(now, address);
        if !self.defence.may_answer(now) {
            return;
        }
        cx.out.event(MemberEvent::AddressClaimed { side, address, by });
        self.defend(cx, now);
    }

    /// Reports that another host uses one of this member's own addresses, perhaps because two
    /// members are configured with it.
    fn on_own_address_conflict(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        side: Side,
        address: IpAddr,
        by: MacAddr,
    ) {
        self.address_probes.note_own_conflict(now, address, by);
        if now >= self.next_conflict_report {
            self.next_conflict_report = now.plus_ms(limits::DUPLICATE_ADDRESS_REPORT_MS);
            cx.out.event(MemberEvent::AddressClaimed { side, address, by });
        }
    }

    /// Defends the floating addresses (cluster VIPs) against another host's claim by announcing
    /// them, and starts the minimum pause before the next defence.
    fn defend(&mut self, cx: &mut Context, now: Nanos) {
        self.defence = Defence { next: now.plus_ms(limits::DEFEND_PAUSE_MS), is_due: false };
        announce_addresses(cx);
    }

    /// Updates the neighbour cache. An unknown neighbour gets an entry only if `create` is set.
    fn learn_neighbour(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        sighting: Sighting,
        create: bool,
    ) {
        let Sighting { side, address, mac, evidence } = sighting;
        match self.on(side).learn(now, address, mac, evidence, create) {
            LearnOutcome::Conflict => return self.on_conflict(cx, now, side, address),
            LearnOutcome::Known | LearnOutcome::Ignored => return,
            LearnOutcome::Changed | LearnOutcome::Back => tables.mark_changed(),
        }
        let [own, own_v6] = cx.config.floating_macs(side);
        let own = if address.is_ipv6() { own_v6 } else { own };
        if side == Side::Inside {
            self.inside.settle(now, address);
        }
        for frame in self.on(side).release(now, address, own) {
            cx.out.transmit(side, frame.into_boxed_slice());
        }
        if side == Side::Inside
            && let Some(target) = target_at(cx, address)
        {
            let name = cx.config.target_name(target);
            cx.out.event(MemberEvent::TargetUp { target, name, mac });
        }
    }

    /// Handles the owner's list of neighbours.
    pub(crate) fn on_neighbour_report(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        succession: &mut Succession,
        now: Nanos,
        from: MemberId,
        reported: Vec<Neighbour>,
    ) {
        let owner = cx.replica.state().owner().map(|owner| owner.member);
        if cx.is_owner() || owner != Some(from) {
            return;
        }
        // Only an owner with a lease sends this list.
        self.address_probes.note_service();
        // A member in a different subnet has different neighbours.
        let reported =
            reported.into_iter().filter(|neighbour| cx.config.is_on_link(neighbour.side));
        let routes = cx.config.traffic.as_ref().map(|it| it.inside_routes(&tables.machine_routes));
        let routes = routes.unwrap_or_default();
        for Neighbour { side, address, mac: host } in reported.collect::<Vec<_>>() {
            match host {
                Some(host) => {
                    // The report may be older than a gratuitous ARP that this member has heard.
                    if side == Side::Outside && self.shards.is_silent(now, address) {
                        self.shards.learn(cx, tables, now, address, host);
                    }
                    if side == Side::Inside
                        && (routes.is_hop(address) || tables.is_machine_hop(address))
                    {
                        self.keep_host(now, address);
                    }
                    let sighting =
                        Sighting { side, address, mac: host, evidence: Evidence::OwnerReport };
                    self.learn_neighbour(cx, tables, now, sighting, false);
                }
                None if self.on(side).mark_down(address) => on_silent(cx, tables, address),
                None => {}
            }
        }
        // The list counts as complete, because the owner cannot report a target that only this
        // member's file has.
        succession.note_neighbour_list();
    }

    /// Returns the neighbours that the owner reports to the standbys. A side whose port has failed
    /// is left out, because all neighbours seem silent there.
    pub(crate) fn neighbour_report(
        &mut self,
        succession: &Succession,
        now: Nanos,
    ) -> Vec<Neighbour> {
        let mut reported = self.shards.report(now);
        for side in Side::ALL {
            if succession.hears_neighbours(side) {
                let report = self.on(side).report().into_iter();
                reported.extend(report.map(|(address, mac)| Neighbour { side, address, mac }));
            }
        }
        reported
    }

    /// Sends the neighbour queries that are due.
    pub(crate) fn query_neighbours(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
    ) {
        let speaks = cx.is_active_owner(now);
        for side in Side::ALL {
            let rate = query_rate(cx, now, side);
            let mac = cx.config.mac(side);
            self.on(side).set_query_rate(now, rate);
            let (ask, down) = self.on(side).due_queries(now);
            for address in ask {
                let query = match address {
                    // A router accepts ARP requests only from its own subnet.
                    IpAddr::V4(address) if speaks && asks_from_floating(cx, side) => {
                        let [voice, _] = cx.config.floating_macs(side);
                        let source = owner_arp_source(cx, side, address);
                        broadcast_frame(&arp::Repr::request(voice, source, address))
                    }
                    IpAddr::V4(address) => broadcast_frame(&own_arp_request(cx, side, address)),
                    // Use this member's link-local address, so that the query claims no floating
                    // address.
                    IpAddr::V6(address) => {
                        let query = ndp::Solicitation::new(mac, ndp::link_local(mac), address);
                        Box::from(query.frame(None, mac).as_slice())
                    }
                };
                cx.out.transmit(side, query);
            }
            down.into_iter().for_each(|address| on_silent(cx, tables, address));
        }
    }

    /// Learns an unresolved next hop from the source MAC address of an IKE datagram, so that the
    /// response can be sent at once. A datagram never overrides a known neighbour.
    pub(crate) fn learn_next_hop(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        succession: &Succession,
        now: Nanos,
        datagram: &Datagram,
        host: MacAddr,
    ) {
        let own = cx.config.addresses().and_then(|addresses| addresses.own_end(datagram));
        let passed_on = succession.other_port_macs().iter().any(|known| known.outside == host)
            || self.shards.has_mac(host);
        if let Some(hop) = own.and_then(|own| cx.config.next_hop(own, datagram.remote.ip()))
            && self.outside.mac(hop).is_none()
            && !passed_on
        {
            let evidence = Evidence::Reply;
            let sighting = Sighting { side: Side::Outside, address: hop, mac: host, evidence };
            self.learn_neighbour(cx, tables, now, sighting, true);
            // The source address may be spoofed, or another host may have replayed the datagram.
            self.outside.confirm(now, hop);
        }
    }

    /// Announces the floating addresses and starts the schedule of repeats.
    pub(crate) fn begin_announcing(&mut self, cx: &mut Context, now: Nanos) {
        let mut announcer = Announcer::new(now);
        announcer.fire(now);
        self.announcer = Some(announcer);
        announce_addresses(cx);
    }

    /// Sends the scheduled gratuitous ARP announcements and deferred address defences that are due.
    pub(crate) fn announce_when_due(&mut self, cx: &mut Context, now: Nanos) {
        if self.announcer.as_mut().is_some_and(|announcer| announcer.fire(now)) {
            announce_addresses(cx);
        }
        if self.defence.due().is_some_and(|due| due <= now) {
            self.defend(cx, now);
        }
    }

    /// Forgets the path MTUs that have expired.
    pub(crate) fn expire_paths(&mut self, tables: &mut TablesKeeper, now: Nanos) {
        if self.paths.expire(now) {
            tables.mark_changed();
        }
    }

    /// Schedules the answers to an MLD query.
    fn on_mld_query(
        &mut self,
        cx: &Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        side: Side,
        query: mld::Query,
    ) {
        let Some(traffic) = &cx.config.traffic else { return };
        let concerns_us = query.group.is_none_or(|it| groups_on(traffic, side).contains(&it));
        self.listeners[side.index()].on_query(now, query, concerns_us);
        if side == Side::Inside {
            tables.report_proxied(now, query);
        }
    }

    /// Sends the MLD reports that are due. Standbys join the groups too, so that snooping switches need
    /// not learn a successor first.
    pub(crate) fn send_mld_reports(&mut self, cx: &mut Context, now: Nanos) {
        for side in Side::ALL {
            let Some(report) = self.listeners[side.index()].take_due(now) else { continue };
            let Some(traffic) = &cx.config.traffic else { continue };
            for frame in report.frames(traffic.port_macs.on(side), &groups_on(traffic, side)) {
                cx.out.transmit(side, frame.into_boxed_slice());
            }
        }
    }
}

/// Returns the solicited-node groups of this member's own and floating addresses on `side`.
fn groups_on(traffic: &Traffic, side: Side) -> Vec<Ipv6Addr> {
    let moving = traffic.addresses.floating(side).chain(traffic.floating_for_direct_clients(side));
    let v6 = moving.filter_map(|own| if let IpAddr::V6(own) = own { Some(own) } else { None });
    let mut own: Vec<Ipv6Addr> = v6.chain(traffic.own.v6_on(side)).collect();
    if !own.is_empty() {
        own.push(ndp::link_local(traffic.port_macs.on(side)));
    }
    let groups: BTreeSet<_> = own.into_iter().map(ndp::solicited_node).collect();
    groups.into_iter().collect()
}

/// Returns whether `address` is a floating address on `side`.
fn is_floating(cx: &Context, side: Side, address: IpAddr) -> bool {
    cx.config.traffic.as_ref().is_some_and(|own| own.floating(side).any(|own| own == address))
}

/// Returns whether the owner's ARP requests on `side` come from a floating address. On one network
/// they come from the member's own address if it has one, because the network always passes that.
fn asks_from_floating(cx: &Context, side: Side) -> bool {
    let traffic = cx.config.traffic.as_ref();
    cx.config.is_on_link(side)
        && !traffic.is_some_and(|it| it.addresses.is_one_network() && it.own.v4_on(side).is_some())
}

/// Returns whether `address` is one of this member's own addresses.
fn is_own_address(cx: &Context, side: Side, address: IpAddr) -> bool {
    cx.config.traffic.as_ref().is_some_and(|traffic| traffic.own.has(side, address))
}

/// Returns an ARP request for `address` that does not use a floating address as its sender.
fn own_arp_request(cx: &Context, side: Side, address: Ipv4Addr) -> arp::Repr {
    let mac = cx.config.mac(side);
    let own = cx.config.traffic.as_ref().and_then(|traffic| traffic.own.v4_on(side));
    own.map_or_else(|| arp::Repr::probe(mac, address), |own| arp::Repr::request(mac, own, address))
}

fn on_silent(cx: &mut Context, tables: &mut TablesKeeper, address: IpAddr) {
    tables.mark_changed();
    if let Some(target) = target_at(cx, address) {
        let name = cx.config.target_name(target);
        cx.out.event(MemberEvent::TargetDown { target, name });
    }
}

/// Returns how often this member queries its neighbours. The owner queries and reports to the
/// standbys, but a standby in its own subnet must query too.
fn query_rate(cx: &Context, now: Nanos, side: Side) -> QueryRate {
    if cx.is_active_owner(now) {
        QueryRate::Often
    } else if cx.config.is_on_link(side) {
        QueryRate::Never
    } else {
        QueryRate::Rarely
    }
}

/// Returns the owner's sender address for an ARP request. It is in the neighbour's subnet, or
/// the neighbour might not answer.
fn owner_arp_source(cx: &Context, side: Side, neighbour: Ipv4Addr) -> Ipv4Addr {
    // Only shard 0 may use the common address, and the router may have a route to that address.
    if let Some(own) =
        cx.config.several_shards().and_then(Shards::own_v4).filter(|_| side == Side::Outside)
    {
        return own;
    }
    let beside = cx.config.addresses().and_then(|own| own.common_in_subnet_of(neighbour.into()));
    match (side, beside) {
        (Side::Outside, Some(IpAddr::V4(common))) => common,
        _ => cx.config.address(side),
    }
}

/// Announces the floating addresses on both networks.
fn announce_addresses(cx: &mut Context) {
    if mutated(Mutation::NotAnnounced) {
        return;
    }
    let Some(traffic) = &cx.config.traffic else { return };
    let frames = Side::ALL.into_iter().flat_map(|side| {
        let [voice, voice_v6] = traffic.floating_macs(side);
        let frames = traffic.floating(side).flat_map(move |own| match own {
            IpAddr::V4(own) => announce::frames(voice, own).to_vec(),
            IpAddr::V6(own) => {
                let is_router = traffic.addresses.v6.is_some_and(|it| it.inside == own);
                vec![announce::frame_v6(voice_v6, own, side == Side::Inside && is_router)]
            }
        });
        frames.map(move |frame| (side, frame))
    });
    for (side, frame) in frames {
        cx.out.transmit(side, frame);
    }
}

fn target_at(cx: &Context, address: IpAddr) -> Option<TargetId> {
    let target = cx.config.targets().iter().find(|target| target.address == address)?;
    Some(target.id)
}

pub(super) fn broadcast_frame(query: &arp::Repr) -> Box<[u8]> {
    Box::from(query.frame(MacAddr::BROADCAST).as_slice())
}
