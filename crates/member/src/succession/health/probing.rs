//! Schedules and sends health probes, and matches their replies.

use super::reach::Path;
use crate::context::Context;
use crate::limits;
use crate::networks::Networks;
use crate::succession::Succession;
use crate::succession::health::Health;
use crate::succession::other_members::OtherMembers;
use holdfast_cluster::MemberId;
use holdfast_packet::{MacAddr, Nanos, Side, probe};
use holdfast_replica::Timing;
use std::net::IpAddr;

/// The schedule of a member's health probes.
#[derive(Debug, Clone)]
pub(super) struct Schedule {
    /// The pause between rounds of health probes while any member suspects a network fault.
    fast_ms: u64,
    last_round: Nanos,
    number: u32,
    is_fast: bool,
    /// The host that got the last health probe on the outside and on the inside network.
    hosts: [Option<IpAddr>; 2],
}

impl Schedule {
    /// Creates the schedule of health probes. The seed makes the probe numbers differ from those of
    /// the previous process.
    pub(super) const fn new(timing: Timing, seed: u64) -> Self {
        Self {
            fast_ms: limits::HEALTH_PROBE_FAST_MS + timing.promise_ns() / 2_000_000,
            last_round: Nanos::ZERO,
            number: seed as u32,
            is_fast: false,
            hosts: [None; 2],
        }
    }

    /// Returns how long the reply to a health probe may take. A later one counts as lost, so a very
    /// slow port counts as a dead one.
    const fn timeout_ms(&self) -> u64 {
        2 * self.fast_ms
    }
}

impl Health {
    /// Returns when an extra round of health probes is due, in addition to the regular rounds that
    /// go out with each periodic health evaluation.
    pub(super) fn extra_probes_due(&self) -> Option<Nanos> {
        let schedule = &self.schedule;
        if schedule.is_fast {
            return Some(schedule.last_round.plus_ms(schedule.fast_ms));
        }
        let waiting = self.reach.iter().filter_map(|reach| reach.waiting_since()).min();
        waiting.map(|sent| sent.plus_ms(schedule.timeout_ms()))
    }

    /// Starts to send health probes faster at once, for a new member or one that suspects a fault.
    pub(in crate::succession) const fn probe_soon(&mut self) {
        self.schedule.is_fast = true;
    }

    fn probe_side(
        &mut self,
        cx: &mut Context,
        networks: &mut Networks,
        others: &OtherMembers,
        now: Nanos,
        side: Side,
    ) {
        if self.probed_side(side) != side {
            return;
        }
        let is_up = self.can_probe(side);
        let reaches_members = is_up && !cx.is_in_cloud();
        let members =
            if reaches_members { others.members_to_probe(cx, now, side) } else { Vec::new() };
        let hosts = if is_up { networks.hosts_to_probe(cx, side) } else { Vec::new() };
        let paths = members.iter().flat_map(|(id, _)| [Path::Small(*id), Path::Large(*id)]);
        let paths: Vec<_> = paths.chain(hosts.first().map(|_| Path::Hosts)).collect();
        let elsewhere = others.answers(now, side);
        let configuration = cx.replica.configuration();
        let (schedule, number) = (self.schedule.clone(), self.schedule.number);
        let reach = self.reach_mut(side);
        let exists = |path| match path {
            Path::Small(id) | Path::Large(id) => configuration.contains(id),
            Path::Hosts => true,
        };
        reach.set_paths(now, &paths, exists);
        reach.expire(now.minus_ms(schedule.timeout_ms()));
        reach.rotate_senders(now, cx.out.workers());
        let worker = reach.senders.current();
        let was_silent = reach.faults().next().is_some();
        reach.judge(now, &elsewhere, schedule.fast_ms * limits::HEALTH_PROBES_KEPT as u64);
        if was_silent && reach.faults().next().is_none() && cx.is_owner() {
            // Its announcements may have been lost too.
            networks.restart_announcements(now);
        }
        let own = cx.config.mac(side);
        for (id, host) in members {
            let kinds =
                [(Path::Small(id), probe::Kind::Small), (Path::Large(id), probe::Kind::Large)];
            for (path, kind) in kinds {
                // The two sizes differ in the top bit of their numbers, which their replies repeat.
                let number = number & !LARGE | if kind == probe::Kind::Large { LARGE } else { 0 };
                self.reach_mut(side).track(path).send(now, number);
                let frame = probe::Repr { kind, number }.frame(host, own);
                cx.out.transmit_through(worker, side, frame.into());
            }
        }
        self.probe_host(cx, networks, now, side, &hosts);
    }

    /// Sends a health probe to one host. The same host is probed as long as it answers, and
    /// otherwise the next host in the list.
    fn probe_host(
        &mut self,
        cx: &mut Context,
        networks: &Networks,
        now: Nanos,
        side: Side,
        hosts: &[IpAddr],
    ) {
        let timeout_ms = self.schedule.timeout_ms();
        let last = self.schedule.hosts.get(side.index()).copied().flatten();
        let track = self.reach_mut(side).track(Path::Hosts);
        let is_hopeless =
            !track.should_answer() && track.tally(Nanos::ZERO).lost >= limits::HEALTH_PROBES_LOST;
        // Switches and routers limit the rate of ARP, so only a member whose own probe was lost
        // asks faster.
        let pause_ms = match track.streak() {
            _ if is_hopeless => limits::HEALTH_UNANSWERED_HOST_MS,
            None => timeout_ms.min(limits::HEALTH_HOST_PAUSE_MS),
            Some(_) => limits::HEALTH_HOST_PAUSE_MS,
        };
        if track.last_sent().is_some_and(|sent| now.ms_since(sent) < pause_ms) {
            return;
        }
        let at = hosts.iter().position(|host| Some(*host) == last);
        let next = at.map_or(0, |at| at + usize::from(track.streak().is_none()));
        let Some(host) = hosts.get(next).or(hosts.first()).copied() else { return };
        track.send(now, 0);
        if let Some(asked) = self.schedule.hosts.get_mut(side.index()) {
            *asked = Some(host);
        }
        networks.send_host_probe(cx, self.reach(side).senders.current(), side, host);
    }
}

impl Succession {
    /// Evaluates the health probes so far and sends the next ones, if they are due. A regular round
    /// is left out while probes are sent at the fast rate.
    pub(super) fn probe_when_due(
        &mut self,
        cx: &mut Context,
        networks: &mut Networks,
        now: Nanos,
        is_regular: bool,
    ) {
        let is_regular = is_regular && !self.health.schedule.is_fast;
        if !is_regular && self.health.extra_probes_due().is_none_or(|due| now < due) {
            return;
        }
        let schedule = &mut self.health.schedule;
        let was_fast = schedule.is_fast;
        (schedule.last_round, schedule.number) = (now, schedule.number.wrapping_add(1));
        for side in Side::ALL {
            self.health.probe_side(cx, networks, &self.others, now, side);
            self.test_sizes(cx, networks, now, side);
        }
        let is_fast = self.health.is_in_doubt() || self.others.any_in_doubt(now);
        self.health.schedule.is_fast = is_fast;
        if is_fast || was_fast {
            // The others compare their probes with ours, so they need each outcome.
            self.fitness_sent = None;
        }
    }

    /// Handles another member's reply to a health probe.
    pub(crate) fn on_probe_reply(&mut self, side: Side, from: MacAddr, number: u32) {
        if let Some(id) = self.others.member_at(side, from) {
            let path = if number & LARGE == 0 { Path::Small(id) } else { Path::Large(id) };
            self.health.reach_mut(side).take_reply(path, Some(number));
        }
    }

    /// Handles a host's ARP or neighbour discovery reply to this member's probe.
    pub(crate) fn on_host_reply(&mut self, side: Side, host: IpAddr) {
        let health = &mut self.health;
        if health.schedule.hosts.get(side.index()) == Some(&Some(host)) {
            health.reach_mut(side).take_reply(Path::Hosts, None);
        }
    }
}

impl OtherMembers {
    /// Returns the other members that say that they can answer health probes on the given network.
    fn members_to_probe(&self, cx: &Context, now: Nanos, side: Side) -> Vec<(MemberId, MacAddr)> {
        let can_answer = |id: MemberId| {
            let fitness = self.fitness(now, id)?;
            let can = fitness.is_up(side) && fitness.stalled_workers == 0;
            self.port_macs(id).filter(|_| can).map(|hosts| (id, hosts.on(side)))
        };
        cx.replica.configuration().members().into_iter().filter_map(can_answer).collect()
    }
}

/// The bit in a health probe's number that marks the probe as a full-size frame.
const LARGE: u32 = 1 << 31;
