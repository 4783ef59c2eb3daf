//! The check that no established flow moves to another target without a [`Cause`]
//! (`docs/services.md`), and that every flow begins at a target of its service.
//!
//! ```text
//!   a change of services or health --> unlearned --undisturbed for a while--> learned
//!                                          |                                     |
//!                      a failover may move some flows              a failover moves no flow
//! ```

use super::policy::{DEFAULT, Policy};
use super::{Request, ServiceCounts};
use crate::world::services::{CLIENT_PORTS, SERVICES_TARGETS};
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The time within which the standbys of a fault-free cluster must learn each flow's target after
/// the services or the targets' health change. The manual says "some tens of milliseconds".
const LEARN_MS: u64 = 100;

/// The time after a fault ends within which a standby must have repeated a lost request for the
/// owner's list of flows and their targets.
const CATCH_UP_MS: u64 = 300;

/// The time after a failover by which the new owner has first sent the standbys its list of flows
/// and their targets.
pub(crate) const FIRST_LIST_MS: u64 = 2_000 + LEARN_MS;

/// The time after a failover for which the new owner uses the previous owner's load-balancing
/// weights to choose targets for flows that it has not seen, less an allowance for clock drift.
const TRUSTED_MS: u64 = 990;

/// A reason why an established flow may move to another target. `docs/services.md` summarizes
/// these reasons for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The flow's target was removed from its service, or the service was removed.
    TargetRemoved,
    /// The flow's port now belongs to another service, which does not list the flow's target.
    JoinedService,
    /// The flow was rejected, because its port had become the target port of a service.
    Rejected,
    /// A flow may change its target because it began after a load-balancing change, and the owner
    /// failed before the standbys had learned of that change.
    BeganAfterChange,
    /// A flow may change its target because the owner failed soon after a service was added or
    /// removed.
    ServiceAddedOrRemoved,
    /// A flow may change its target because it began after a load-balancing change, and the owner
    /// failed within two seconds of taking over.
    BeganUnderNewOwner,
    /// A flow may change its target because the owner failed soon after a service's ports or
    /// affinity changed, or soon after a target left the default (catch-all) service.
    SelectionChanged,
    /// A flow may change its target because the new owner had restarted and had not yet learned the
    /// flows' targets.
    SuccessorRestarted,
    /// A flow may change its target because it sent nothing in the first second after a failover,
    /// and the new owner had not learned of a recent load-balancing change.
    SilentAfterFailover,
    /// A flow may change its target because its packets have arrived at several workers, each with
    /// a flow table of its own.
    SeveralWorkers,
}

#[derive(Debug)]
struct Flow {
    /// The destination port to which the simulated client sends the flow's packets.
    port: u16,
    target: u8,
    /// The load-balancing services that may have chosen the flow's target. There can be several,
    /// because the simulation's flow checker cannot tell whether a flow that kept its target was
    /// balanced again.
    services: BTreeSet<String>,
    /// The last time at which the load balancer may have chosen a target for this simulated client
    /// flow.
    placed: Nanos,
    /// The total numbers of failovers and of configuration changes at the time of the flow's last
    /// packet.
    seen: (u64, u64),
    worker: u32,
    has_several_workers: bool,
    /// The reason, if any, why the simulation allows the flow's next packet to go to another target
    /// (backend).
    cause: Option<Cause>,
}

/// The recent changes of services, weights or target health that a standby may not know yet, so
/// that a failover may move flows to other targets.
#[derive(Debug)]
struct Unlearned {
    first: Nanos,
    last: Nanos,
    /// The destination ports for which the simulation lets a failover change a flow's target even
    /// if the flow began before the load-balancing change that a standby may not know yet, each
    /// with the reason.
    ports: BTreeMap<u16, Cause>,
}

/// The way in which a simulated packet was load-balanced to the wrong target or port.
#[derive(Debug, Clone, Copy)]
pub(super) enum Misplaced {
    /// The flow has left this target (backend) although no event allowed it to move.
    MovedFrom(u8),
    /// The packet went to a target or port that does not belong to the flow's load-balancing
    /// service.
    OutsideService,
}

/// The simulation's flow checker, which records the target (backend) of each flow and the events
/// that allow flows to move to another target.
#[derive(Debug, Default)]
pub(super) struct Flows {
    flows: BTreeMap<(Ipv4Addr, u16), Flow>,
    failovers: u64,
    changes: u64,
    owner_since: Nanos,
    trusted_until: Nanos,
    unlearned: Option<Unlearned>,
    /// The members that may not know the flows' targets, because they restarted or use another
    /// configuration revision.
    uninformed: BTreeSet<MemberId>,
}

impl Flows {
    /// Tells the simulation's flow checker of a change in the targets' weights or health that lasts
    /// until `until`.
    pub(super) fn note_change(&mut self, now: Nanos, until: Nanos) {
        let fresh = || Unlearned { first: now, last: until, ports: BTreeMap::new() };
        let unlearned = self.unlearned.get_or_insert_with(fresh);
        unlearned.last = unlearned.last.max(until);
    }

    pub(super) fn note_boot(&mut self, member: MemberId) {
        self.uninformed.insert(member);
    }

    /// Records a jump of the owner's clock, which ends the period after a failover in which the
    /// owner balances unknown flows with the previous owner's weights.
    pub(super) fn note_clock_jump(&mut self, now: Nanos) {
        self.trusted_until = self.trusted_until.min(now);
    }

    /// Records that the owner switched from the configuration `old` to `new`, and notes which flows
    /// may therefore move to another target.
    pub(super) fn follow(&mut self, now: Nanos, old: &Policy, new: &Policy) {
        self.changes += 1;
        if old.balances_like(new) {
            return;
        }
        let has_left =
            |service: &str, target| old.lists(service, target) && !new.lists(service, target);
        for flow in self.flows.values_mut() {
            if flow.services.iter().any(|it| it != DEFAULT && has_left(it, flow.target)) {
                flow.cause = Some(Cause::TargetRemoved);
            }
            if new.service_at(flow.port).is_none() {
                flow.cause = flow.cause.or(Some(Cause::Rejected));
            }
            let [before, after] = [old, new].map(|it| it.service_at(flow.port).unwrap_or(DEFAULT));
            if before != after {
                flow.services.insert(after.to_owned());
                let must_leave = !new.lists(after, flow.target);
                flow.cause = flow.cause.or(must_leave.then_some(Cause::JoinedService));
            }
        }
        self.note_change(now, now);
        let Some(unlearned) = &mut self.unlearned else { return };
        for port in CLIENT_PORTS {
            let [before, after] = [old, new].map(|it| it.service_at(port).unwrap_or(DEFAULT));
            let has_shrunk =
                after == DEFAULT && (1..=SERVICES_TARGETS).any(|it| has_left(after, it));
            if before != after && !old.has_same_service_names(new) {
                unlearned.ports.insert(port, Cause::ServiceAddedOrRemoved);
            } else if before != after || old.affinity(after) != new.affinity(after) || has_shrunk {
                unlearned.ports.entry(port).or_insert(Cause::SelectionChanged);
            }
        }
    }

    /// Records that `member` has become the owner.
    pub(super) fn fail_over(&mut self, now: Nanos, member: MemberId) {
        self.note_unseen_flows(now);
        let is_uninformed = self.uninformed.contains(&member);
        let was_new = now.ms_since(self.owner_since) < FIRST_LIST_MS;
        let began = if was_new { Cause::BeganUnderNewOwner } else { Cause::BeganAfterChange };
        for flow in self.flows.values_mut() {
            let is_recent = self.unlearned.as_ref().is_some_and(|it| flow.placed >= it.first);
            flow.cause = flow.cause.or(is_uninformed.then_some(Cause::SuccessorRestarted));
            flow.cause = flow.cause.or(is_recent.then_some(began));
        }
        if is_uninformed {
            self.note_change(now, now);
        }
        self.failovers += 1;
        (self.owner_since, self.trusted_until) = (now, now.plus_ms(TRUSTED_MS));
    }

    /// Returns the reason, if any, why the simulation lets a new owner (active node) change the
    /// target of an existing flow to `port` when it first sees that flow.
    fn cause_for_unseen(&self, now: Nanos, port: u16) -> Option<Cause> {
        let cause = self.unlearned.as_ref()?.ports.get(&port).copied();
        cause.or((now >= self.trusted_until).then_some(Cause::SilentAfterFailover))
    }

    fn note_unseen_flows(&mut self, now: Nanos) {
        for port in CLIENT_PORTS {
            let cause = self.cause_for_unseen(now, port);
            let unseen = self.flows.values_mut().filter(|it| it.seen.0 != self.failovers);
            unseen.filter(|it| it.port == port).for_each(|it| it.cause = it.cause.or(cause));
        }
    }

    /// Makes the simulation stop tolerating flows that change their target in a failover, once the
    /// standbys have had the time to learn the flows' targets. The members in `behind` use another
    /// configuration revision than the owner, and cannot learn them.
    pub(super) fn settle(&mut self, now: Nanos, calm_since: Nanos, behind: BTreeSet<MemberId>) {
        let is_too_early = |unlearned: &Unlearned| {
            now < unlearned.last.plus_ms(LEARN_MS) || now.ms_since(self.owner_since) < FIRST_LIST_MS
        };
        if now.ms_since(calm_since) < CATCH_UP_MS
            || self.unlearned.as_ref().is_some_and(is_too_early)
        {
            return;
        }
        if self.unlearned.is_some() {
            self.note_unseen_flows(now);
        }
        (self.unlearned, self.uninformed) = (None, behind);
    }

    /// Checks that the simulated owner (active node) has load-balanced a packet to a target
    /// (backend) that is allowed for the packet's flow.
    pub(super) fn check(
        &mut self,
        now: Nanos,
        policy: &Policy,
        request: &Request,
        counts: &mut ServiceCounts,
    ) -> Result<(), Misplaced> {
        let &Request { client, source_port, port, target, target_port, worker } = request;
        let (seen, unseen_cause) =
            ((self.failovers, self.changes), self.cause_for_unseen(now, port));
        let service = policy.service_at(port).unwrap_or(DEFAULT);
        let is_new = !self.flows.contains_key(&(client, source_port));
        let flow = self.flows.entry((client, source_port)).or_insert_with(|| Flow {
            port,
            target,
            services: [service.to_owned()].into(),
            placed: now,
            seen,
            worker,
            has_several_workers: false,
            cause: None,
        });
        let (failovers, changes) = std::mem::replace(&mut flow.seen, seen);
        let from = std::mem::replace(&mut flow.target, target);
        let has_new_owner = failovers != self.failovers;
        flow.has_several_workers |= std::mem::replace(&mut flow.worker, worker) != worker;
        let cause = flow.cause.take().or(unseen_cause.filter(|_| has_new_owner));
        let cause = cause.or(flow.has_several_workers.then_some(Cause::SeveralWorkers));
        if let Some(cause) = cause {
            flow.placed = now;
            flow.services.insert(service.to_owned());
            if from != target {
                *counts.moves.entry(cause).or_default() += 1;
            }
        } else if from != target {
            return Err(Misplaced::MovedFrom(from));
        } else {
            counts.flows_across_changes += u64::from(changes != self.changes);
            counts.flows_across_failovers += u64::from(has_new_owner);
        }
        let has_target = |service: &String| policy.lists(service, target);
        // A target that has left the default service keeps the flows that it got there.
        let is_kept = |service: &String| !is_new && service == DEFAULT;
        let mut services = flow.services.iter().filter(|it| has_target(it) || is_kept(it));
        let is_in_service =
            services.any(|it| policy.target_port(it).unwrap_or(port) == target_port);
        if is_in_service { Ok(()) } else { Err(Misplaced::OutsideService) }
    }
}
