//! Handles the frames addressed to the member itself, and sends its ARP and neighbour discovery
//! messages.

use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::networks::announce::{self, Announcer};
use crate::networks::conflicts::Evidence;
use crate::networks::frames::Punted;
use crate::networks::neighbours::{Asking, Heard, Interest};
use crate::succession::messages::Neighbour;
use holdfast_cluster::{MemberId, Mutation, TargetId, mutated};
use holdfast_ike::Datagram;
use holdfast_packet::{MacAddr, Nanos, Side, arp, mld, ndp};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The rate limit for defending the floating addresses against other hosts' claims.
#[derive(Debug)]
pub(crate) struct Defence {
    /// The earliest time of the next defence.
    next: Nanos,
    /// Whether a claim arrived during the pause and still needs an answer.
    is_due: bool,
}

impl Defence {
    pub(crate) const fn new() -> Self {
        Self { next: Nanos::ZERO, is_due: false }
    }

    /// Returns whether a claim may be answered now. If not, the answer is deferred.
    fn may_answer(&mut self, now: Nanos) -> bool {
        self.is_due |= now < self.next;
        now >= self.next
    }

    /// Returns the time of a deferred answer.
    pub(crate) fn due(&self) -> Option<Nanos> {
        self.is_due.then_some(self.next)
    }
}

impl Member {
    pub(crate) fn on_punt(&mut self, now: Nanos, side: Side, frame: &[u8]) {
        if self.cx.out.is_full() {
            return;
        }
        let Some(traffic) = &self.cx.config.traffic else { return };
        match Punted::parse(frame, &traffic.addresses, traffic.ike.nat_traversal_port) {
            Punted::Arp(packet) => self.on_arp(now, side, &packet),
            Punted::ProbeReply(station, number) => {
                self.succession.on_probe_reply(side, station, number)
            }
            Punted::Neighbour(message) => self.on_neighbour(now, side, &message),
            Punted::Ike(..)
                if self.succession.keep_for_successor(&mut self.cx.out, side, frame) => {}
            Punted::Ike(datagram, station) if side == Side::Outside => {
                self.on_ike(now, &datagram, station);
            }
            Punted::TooNarrow(report) if side == Side::Outside => {
                self.on_packet_too_big(now, &report)
            }
            Punted::Ike(..) | Punted::TooNarrow(_) | Punted::Other => {}
        }
    }

    fn on_arp(&mut self, now: Nanos, side: Side, packet: &arp::Repr) {
        if self.cx.config.is_own_station(side, packet.source_mac) {
            return;
        }
        if packet.operation == arp::Operation::Reply
            && packet.target == self.cx.config.prober_address(side)
        {
            self.succession.on_host_reply(side, packet.source.into());
            // The owner learns its neighbours' MAC addresses from its own requests, which come from
            // the cluster's address.
            let is_only_probe =
                self.cx.config.is_on_link(side) && self.asking(now, side) != Asking::Rarely;
            if is_only_probe || arp::is_prober_address(packet.target) {
                return;
            }
        }
        if self.moves(side, packet.source.into()) {
            return self.on_foreign_claim(now, side, packet.source.into(), packet.source_mac);
        }
        if self.has(side, packet.source.into()) {
            return self.on_own_address_conflict(
                now,
                side,
                packet.source.into(),
                packet.source_mac,
            );
        }
        let to_us = self.moves(side, packet.target.into()) && self.cx.speaks(now);
        let is_unasked =
            packet.operation == arp::Operation::Request || packet.source == packet.target;
        let heard = (packet.source_mac, Evidence::of_packet(is_unasked));
        self.hear(now, side, packet.source.into(), heard, to_us);
    }

    /// Handles a neighbour discovery message. On the inside network, the message never creates a
    /// cache entry.
    fn on_neighbour(&mut self, now: Nanos, side: Side, message: &ndp::Repr) {
        if let ndp::Repr::Advertisement(reply) = message
            && reply.destination == ndp::link_local(self.cx.config.mac(side))
        {
            self.succession.on_host_reply(side, reply.target.into());
            if self.asking(now, side) == Asking::Never {
                return;
            }
        }
        let (address, station, to_us) = match message {
            ndp::Repr::Advertisement(news) => (news.target, news.target_mac, false),
            ndp::Repr::Solicitation(question) => {
                (question.source, question.source_mac, self.moves(side, question.target.into()))
            }
        };
        let Some(station) =
            station.filter(|station| !self.cx.config.is_own_station(side, *station))
        else {
            return;
        };
        if self.moves(side, address.into()) {
            self.on_foreign_claim(now, side, address.into(), station);
        } else {
            let create = side == Side::Outside && to_us && self.cx.speaks(now);
            let is_reply = matches!(message, ndp::Repr::Advertisement(news) if news.solicited);
            self.hear(now, side, address.into(), (station, Evidence::of_packet(!is_reply)), create);
        }
    }

    /// Defends a floating address that another host claims (RFC 5227 section 2.4). That host is
    /// either a previous owner that has not noticed the failover, or misconfigured. A claim during
    /// the rate-limiting pause is answered when the pause ends, because hosts announce several
    /// times and the last announcement wins.
    fn on_foreign_claim(&mut self, now: Nanos, side: Side, address: IpAddr, by: MacAddr) {
        if !self.cx.speaks(now) {
            return;
        }
        if !self.networks.defence.may_answer(now) {
            return;
        }
        self.cx.out.event(MemberEvent::AddressClaimed { side, address, by });
        self.defend(now);
    }

    /// Reports that another host uses one of this member's own addresses, perhaps because two
    /// members are configured with it.
    fn on_own_address_conflict(&mut self, now: Nanos, side: Side, address: IpAddr, by: MacAddr) {
        if now >= self.networks.double_told_until {
            self.networks.double_told_until = now.plus_ms(limits::DUPLICATE_ADDRESS_REPORT_MS);
            self.cx.out.event(MemberEvent::AddressClaimed { side, address, by });
        }
    }

    /// Returns whether `address` is a floating address on `side`.
    fn moves(&self, side: Side, address: IpAddr) -> bool {
        self.cx.config.addresses().is_some_and(|own| own.moving(side).any(|own| own == address))
    }

    /// Returns whether `address` is one of this member's own addresses.
    fn has(&self, side: Side, address: IpAddr) -> bool {
        self.cx.config.traffic.as_ref().is_some_and(|traffic| traffic.own.has(side, address))
    }

    /// Returns an ARP request for `address` that does not use a floating address as its sender.
    fn question(&self, side: Side, address: Ipv4Addr) -> arp::Repr {
        let mac = self.cx.config.mac(side);
        let own = self.cx.config.traffic.as_ref().and_then(|traffic| traffic.own.v4_on(side));
        own.map_or_else(
            || arp::Repr::probe(mac, address),
            |own| arp::Repr::request(mac, own, address),
        )
    }

    /// Announces the floating addresses and starts the rate-limiting pause.
    pub(crate) fn defend(&mut self, now: Nanos) {
        self.networks.defence =
            Defence { next: now.plus_ms(limits::DEFEND_PAUSE_MS), is_due: false };
        self.announce();
    }

    fn hear(
        &mut self,
        now: Nanos,
        side: Side,
        address: IpAddr,
        (mac, evidence): (MacAddr, Evidence),
        create: bool,
    ) {
        match self.networks.on(side).heard(now, address, (mac, evidence), create) {
            Heard::Conflict => return self.on_conflict(now, side, address),
            Heard::Known | Heard::Ignored => return,
            Heard::Changed | Heard::Back => self.tables.touch(),
        }
        let [own, own_v6] = self.cx.config.voice(side);
        let own = if address.is_ipv6() { own_v6 } else { own };
        if side == Side::Inside {
            self.networks.inside.settle(now, address);
        }
        for frame in self.networks.on(side).release(now, address, own) {
            self.cx.out.transmit(side, frame.into_boxed_slice());
        }
        if side == Side::Inside
            && let Some(target) = self.target_at(address)
        {
            let name = self.cx.config.target_name(target);
            self.cx.out.event(MemberEvent::TargetUp { target, name, mac });
        }
    }

    /// Handles the owner's list of neighbours.
    pub(crate) fn on_neighbours_told(&mut self, now: Nanos, from: MemberId, told: Vec<Neighbour>) {
        let owner = self.cx.replica.state().owner().map(|owner| owner.member);
        if self.cx.is_owner() || owner != Some(from) {
            return;
        }
        // A member in a different subnet has different neighbours.
        let told = told.into_iter().filter(|neighbour| self.cx.config.is_on_link(neighbour.side));
        for Neighbour { side, address, station } in told.collect::<Vec<_>>() {
            match station {
                Some(station) => {
                    if side == Side::Inside && self.cx.config.is_hop_inside(address) {
                        self.networks.keep_host(now, address);
                    }
                    self.hear(now, side, address, (station, Evidence::Told), false);
                }
                None if self.networks.on(side).lose(address) => self.on_silent(address),
                None => {}
            }
        }
        // The list counts as complete, because the owner cannot report a target that only this
        // member's file has.
        self.succession.note_neighbours_told();
    }

    /// Returns the neighbours that the owner reports to the standbys. A side whose port has failed
    /// is left out, because all neighbours seem silent there.
    pub(crate) fn neighbours_to_tell(&mut self) -> Vec<Neighbour> {
        let mut told = Vec::new();
        for side in Side::ALL {
            if self.succession.hears_neighbours(side) {
                let report = self.networks.on(side).report().into_iter();
                told.extend(report.map(|(address, station)| Neighbour { side, address, station }));
            }
        }
        told
    }

    fn on_silent(&mut self, address: IpAddr) {
        self.tables.touch();
        if let Some(target) = self.target_at(address) {
            let name = self.cx.config.target_name(target);
            self.cx.out.event(MemberEvent::TargetDown { target, name });
        }
    }

    /// Returns how often this member queries its neighbours. The owner queries and reports to the
    /// standbys, but a standby in its own subnet, or under an owner of an earlier release, must
    /// query too.
    fn asking(&self, now: Nanos, side: Side) -> Asking {
        let owner = self.cx.replica.state().owner();
        let tells = |member| !self.succession.is_of_earlier_release(member);
        if self.cx.speaks(now) {
            Asking::Often
        } else if owner.is_none_or(|owner| tells(owner.member)) && self.cx.config.is_on_link(side) {
            Asking::Never
        } else {
            Asking::Rarely
        }
    }

    /// Sends the neighbour queries that are due.
    pub(crate) fn ask_neighbours(&mut self, now: Nanos) {
        let speaks = self.cx.speaks(now);
        for side in Side::ALL {
            let asking = self.asking(now, side);
            let mac = self.cx.config.mac(side);
            self.networks.on(side).set_asking(now, asking);
            let (ask, down) = self.networks.on(side).questions(now);
            for address in ask {
                let question = match address {
                    // A router accepts ARP requests only from its own subnet.
                    IpAddr::V4(address) if speaks && self.cx.config.is_on_link(side) => {
                        let [voice, _] = self.cx.config.voice(side);
                        ask_by_arp(&arp::Repr::request(voice, self.asker(side, address), address))
                    }
                    IpAddr::V4(address) => ask_by_arp(&self.question(side, address)),
                    // Use this member's link-local address, so that the query claims no floating
                    // address.
                    IpAddr::V6(address) => {
                        let question = ndp::Solicitation::new(mac, ndp::link_local(mac), address);
                        Box::from(question.frame(None, mac).as_slice())
                    }
                };
                self.cx.out.transmit(side, question);
            }
            down.into_iter().for_each(|address| self.on_silent(address));
        }
    }

    /// Returns the owner's sender address for an ARP request. It is in the neighbour's subnet, or
    /// the neighbour might not answer.
    fn asker(&self, side: Side, neighbour: Ipv4Addr) -> Ipv4Addr {
        let beside =
            self.cx.config.addresses().and_then(|own| own.common_in_subnet_of(neighbour.into()));
        match (side, beside) {
            (Side::Outside, Some(IpAddr::V4(common))) => common,
            _ => self.cx.config.address(side),
        }
    }

    /// Announces the floating addresses on both networks.
    pub(crate) fn announce(&mut self) {
        if mutated(Mutation::NotAnnounced) {
            return;
        }
        let Some(traffic) = &self.cx.config.traffic else { return };
        let frames = Side::ALL.into_iter().flat_map(|side| {
            let [voice, voice_v6] = traffic.voice(side);
            let frames = traffic.addresses.moving(side).flat_map(move |own| match own {
                IpAddr::V4(own) => announce::frames(voice, own).to_vec(),
                IpAddr::V6(own) => vec![announce::frame_v6(voice_v6, own, side == Side::Inside)],
            });
            frames.map(move |frame| (side, frame))
        });
        for (side, frame) in frames.collect::<Vec<_>>() {
            self.cx.out.transmit(side, frame);
        }
    }

    fn target_at(&self, address: IpAddr) -> Option<TargetId> {
        let target = self.cx.config.targets().iter().find(|target| target.address == address)?;
        Some(target.id)
    }

    /// Learns an unresolved next hop from the source MAC address of an IKE datagram, so that the
    /// response can be sent at once. A datagram never overrides a known neighbour.
    pub(crate) fn learn_next_hop(&mut self, now: Nanos, datagram: &Datagram, station: MacAddr) {
        let own = self.cx.config.addresses().and_then(|addresses| addresses.own_end(datagram));
        let passed_on = self.succession.stations().iter().any(|known| known.outside == station);
        if let Some(hop) = own.and_then(|own| self.cx.config.next_hop(own, datagram.remote.ip()))
            && self.networks.outside.mac(hop).is_none()
            && !passed_on
        {
            self.hear(now, Side::Outside, hop, (station, Evidence::Reply), true);
            // The source address may be spoofed, or another host may have replayed the datagram.
            self.networks.outside.confirm(now, hop);
        }
    }

    /// Announces the floating addresses and starts the schedule of repeats.
    pub(crate) fn begin_announcing(&mut self, now: Nanos) {
        let mut announcer = Announcer::new(now);
        announcer.fire(now);
        self.networks.announcer = Some(announcer);
        self.announce();
    }

    /// Sends the scheduled announcements and deferred defences that are due.
    pub(crate) fn announce_when_due(&mut self, now: Nanos) {
        if self.networks.announcer.as_mut().is_some_and(|announcer| announcer.fire(now)) {
            self.announce();
        }
        if self.networks.defence.due().is_some_and(|due| due <= now) {
            self.defend(now);
        }
    }

    /// Runs periodic maintenance: drops unused next hops, sends MLD reports and expires path MTUs.
    pub(crate) fn review_networks(&mut self, now: Nanos) {
        if self.networks.next_hop_review <= now {
            self.review_next_hops(now);
        }
        if self.networks.groups_due <= now {
            self.send_mld_reports(now);
        }
        if self.networks.paths.expire(now) {
            self.tables.touch();
        }
    }

    /// Sends MLD reports for the solicited-node groups of this member's own and floating addresses.
    /// Standbys join too, so that snooping switches need not learn a successor first.
    fn send_mld_reports(&mut self, now: Nanos) {
        self.networks.groups_due = now.plus_ms(limits::MLD_REPORT_MS);
        let Some(traffic) = &self.cx.config.traffic else { return };
        let reports = Side::ALL.map(|side| {
            let station = traffic.stations.on(side);
            let moving = traffic.addresses.moving(side);
            let v6 =
                moving.filter_map(|own| if let IpAddr::V6(own) = own { Some(own) } else { None });
            let mut own: Vec<Ipv6Addr> = v6.chain(traffic.own.v6_on(side)).collect();
            if !own.is_empty() {
                own.push(ndp::link_local(station));
            }
            let groups: BTreeSet<_> = own.into_iter().map(ndp::solicited_node).collect();
            (side, station, groups.into_iter().collect::<Vec<_>>())
        });
        for (side, station, groups) in reports.into_iter().filter(|(.., groups)| !groups.is_empty())
        {
            self.cx.out.transmit(side, mld::report(station, &groups).into_boxed_slice());
        }
    }

    /// Resolves the next hops of the current peers, and stops querying those of departed peers.
    pub(crate) fn review_next_hops(&mut self, now: Nanos) {
        self.networks.next_hop_review = now.plus_ms(limits::NEXT_HOP_REVIEW_MS);
        let Some(addresses) = self.cx.config.addresses() else { return };
        let children = self.cx.replica.state().children();
        let ends = children.map(|child| (child.parameters.local, child.parameters.remote));
        let mut hops: BTreeSet<_> =
            ends.filter_map(|(own, peer)| addresses.next_hop(own, peer)).collect();
        hops.extend(addresses.gateways());
        self.networks.outside.keep(Interest::NextHop, &hops);
        for hop in hops {
            self.networks.outside.want(now, hop, Interest::NextHop);
        }
        let mut hosts = self.networks.inside.answering(Interest::NextHop);
        hosts.extend(addresses.inside_gateway.map(IpAddr::from));
        self.networks.inside.keep(Interest::NextHop, &hosts);
    }
}

fn ask_by_arp(question: &arp::Repr) -> Box<[u8]> {
    Box::from(question.frame(MacAddr::BROADCAST).as_slice())
}
