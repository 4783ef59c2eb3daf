//! Switchover: a planned transfer of the common address that loses no packets.
//!
//! ```text
//!   old owner                                             successor
//!   ---------                                             ---------
//!   Draining      pending IKE steps are committed and
//!       |         sent; new IKE messages are queued;
//!       |         the workers have loaded all SAs
//!   Raising       inbound limits (horizons) of busy SAs
//!       |         are raised, so no packet is waiting
//!   Offered       ------------ Offer ------------------>  if it can serve, its workers
//!       |         <----------- Answer ------------------  start buffering frames
//!   Suspending    workers stop, relay frames, report
//!       |         ============ frames =================>  buffered
//!   Settling      final sequence numbers are committed
//!       |
//!   Transferring  lease withdrawn, leadership offered ->  elected; TakeOwnership with exact
//!       |                                                 numbers; lease; announcement; buffered
//!       |                                                 frames are processed as each SA loads
//!   Counting      relayed frames are counted
//!       |
//!   (done)        late frames are relayed for a few more seconds without being encrypted,
//!                 because the remaining sequence numbers now belong to the successor
//! ```
//!
//! If the switchover is aborted before the workers stop, nothing has changed. If it is aborted
//! before any sequence numbers are settled, the workers resume. After that, this member campaigns
//! again and takes ownership in a new term, exactly where it stopped, like any other successor. The
//! frames buffered by the successor expire.
//!
//! A member whose workers do not respond cannot settle its sequence numbers. It only transfers the
//! leadership, and the successor recovers as after a crash, but sooner.

use crate::event::{HandoverCause, MemberEvent};
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::plural::counted;
use crate::succession::messages::MemberMessage;
use holdfast_cluster::limits::SETTLE_ITEMS_MAX;
use holdfast_cluster::{
    Command, MemberId, Mutation, Owner, SettleItem, Settlement, level, mutated,
};
use holdfast_datapath::{StoppedSa, WorkerCommand};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::ProposalId;
use std::collections::{BTreeSet, VecDeque};

/// The phase of a switchover.
#[derive(Debug)]
enum Phase {
    Draining,
    Raising { index: u64 },
    Offered,
    Suspending { missing: BTreeSet<u32>, items: Vec<SettleItem> },
    Settling { waiting: VecDeque<Vec<SettleItem>>, last: Option<ProposalId> },
    Transferring,
    Counting { owner: Owner, missing: BTreeSet<u32>, frames: u64 },
}

/// A switchover in which this member is the old owner.
#[derive(Debug)]
pub(crate) struct Handover {
    /// The ID of the switchover in messages to and from the successor.
    number: u64,
    to: MemberId,
    operator: Option<u64>,
    began: Nanos,
    /// The time at which the workers were told to stop.
    suspended: Option<Nanos>,
    /// The time at which the successor's ownership was applied.
    moved: Option<Nanos>,
    phase: Phase,
    /// The deadline of the current phase.
    until: Nanos,
    /// The IKE frames that arrived after the switchover began and before the workers stopped.
    punted: VecDeque<(Side, Box<[u8]>)>,
}

impl Handover {
    /// Returns the deadline of the current phase.
    pub(crate) fn due(&self) -> Nanos {
        self.until
    }

    /// Returns whether the sequence numbers are settled or about to be. No more grants are
    /// requested then.
    pub(crate) fn is_settling(&self) -> bool {
        !matches!(self.phase, Phase::Draining | Phase::Raising { .. } | Phase::Offered)
    }

    fn enter(&mut self, phase: Phase, until: Nanos) {
        self.phase = phase;
        self.until = until;
    }
}

impl Member {
    /// Returns two election timeouts, the longest that a commit and an election normally take.
    fn election_patience_ms(&self) -> u64 {
        let timing = self.cx.config.timing;
        timing.tick_ms.saturating_mul(timing.election_ticks).saturating_mul(2)
    }

    pub(crate) fn begin_handover(
        &mut self,
        now: Nanos,
        to: MemberId,
        cause: HandoverCause,
        operator: Option<u64>,
    ) {
        self.cx.out.event(MemberEvent::HandoverStarted { to, cause });
        self.succession.handover = Some(Handover {
            number: now.0,
            to,
            operator,
            began: now,
            suspended: None,
            moved: None,
            phase: Phase::Draining,
            until: now.plus_ms(limits::HANDOVER_DRAIN_MS),
            punted: VecDeque::new(),
        });
        // Skip straight to the transfer if settling is impossible: a stalled worker does not stop
        // on demand, entries that cannot be stored are not applied here, and without a lease there
        // is nothing to relay.
        let stalled = self.succession.health.stalled().next().is_some()
            || self.succession.health.storage_failed();
        let unreadable = !self.all_can_read_a_settlement();
        if stalled
            || unreadable
            || !self.cx.speaks(now)
            || self.succession.fellows.stations(to).is_none()
        {
            self.transfer(now);
        }
    }

    /// Returns whether no member is known to run a release that cannot read settlement entries.
    fn all_can_read_a_settlement(&self) -> bool {
        let members = self.cx.replica.configuration().members();
        let levels = members.into_iter().filter_map(|id| self.cx.replica.advertised_version(id));
        levels.into_iter().all(|(_, told)| told >= level::SETTLEMENT)
    }

    /// Advances the switchover to its next phase when possible, and handles timeouts.
    pub(crate) fn advance_handover(&mut self, now: Nanos) {
        match self.succession.handover.as_ref().map(|handover| &handover.phase) {
            // Workers that are still loading SAs will be told to serve afterwards. That must not
            // happen after they have stopped and reported their sequence numbers.
            Some(Phase::Draining)
                if self.exchanges.are_done()
                    && (!self.sas.are_filling() || mutated(Mutation::OfferedWhileFilling)) =>
            {
                self.raise_then_offer(now);
            }
            Some(Phase::Raising { index }) if self.cx.replica.state().applied() >= *index => {
                self.offer(now);
            }
            Some(Phase::Settling { last: None, .. }) => self.propose_settlement(now),
            Some(Phase::Offered) => self.abort_if_successor_removed(now),
            _ => {}
        }
        if self.succession.handover.as_ref().is_some_and(|handover| handover.until <= now) {
            self.give_up_phase(now);
        }
    }

    /// Aborts the switchover if the successor was removed from the cluster, because its answer
    /// would be ignored.
    fn abort_if_successor_removed(&mut self, now: Nanos) {
        let to = self.succession.handover.as_ref().map(|handover| handover.to);
        if let Some(to) = to.filter(|to| !self.cx.replica.configuration().contains(*to)) {
            self.resume(now, &format!("member {to} was removed from the cluster"));
        }
    }

    /// Queues or relays an IKE frame during a switchover. Returns false if no switchover is in
    /// progress.
    ///
    /// The frame is queued until the workers stop, because a running worker would punt it back here
    /// endlessly.
    pub(crate) fn keep_for_successor(&mut self, side: Side, frame: &[u8]) -> bool {
        let Some(handover) = &mut self.succession.handover else { return false };
        if handover.suspended.is_none() {
            if handover.punted.len() < limits::HANDOVER_PUNTS_MAX {
                handover.punted.push_back((side, frame.into()));
            }
        } else {
            self.transmit_as_received(side, frame.into());
        }
        true
    }

    fn transmit_as_received(&mut self, side: Side, frame: Box<[u8]>) {
        self.cx.out.command(0, WorkerCommand::Pass { side, frame });
    }

    /// Moves the horizons of busy SAs so far ahead that the successor accepts what arrives until
    /// its own grants are committed. Returns the entry, if one was proposed.
    fn move_horizons_ahead(&mut self, now: Nanos) -> Option<ProposalId> {
        let owner = self.cx.ownership.owner()?;
        let state = self.cx.replica.state();
        let more_ms = state.children().len() / limits::HANDOVER_CHILDREN_PER_MS;
        let ahead_ms = limits::HANDOVER_AHEAD_MS.saturating_add(more_ms as u64);
        let grants = self.horizon_shortfalls(now, ahead_ms);
        if grants.is_empty() {
            return None;
        }
        // Without the entry, more packets wait at the successor.
        self.cx.replica.propose(now, &Command::Grant { owner, grants }).ok()
    }

    /// Delays the offer until the raised horizons are committed. A worker that stops must drop the
    /// packets that still wait for a horizon, because they are already decrypted.
    fn raise_then_offer(&mut self, now: Nanos) {
        match (self.move_horizons_ahead(now), &mut self.succession.handover) {
            (Some(ProposalId { index, .. }), Some(handover)) => {
                handover.enter(Phase::Raising { index }, now.plus_ms(limits::HANDOVER_AHEAD_MS));
            }
            _ => self.offer(now),
        }
    }

    fn offer(&mut self, now: Nanos) {
        let Some(handover) = &mut self.succession.handover else { return };
        handover.enter(Phase::Offered, now.plus_ms(limits::HANDOVER_OFFER_MS));
        let (to, number) = (handover.to, handover.number);
        self.cx.out.send(to, &MemberMessage::Offer { number });
    }

    /// Handles the owner's request that this member take over.
    pub(crate) fn on_offer(&mut self, now: Nanos, from: MemberId, number: u64) {
        let fitness = self.own_fitness();
        let refusal = if self.cx.replica.leader() != Some(from) {
            Some(format!("it does not yet recognise member {from} as the leader"))
        } else if self.cx.ownership.claim().is_some() {
            Some("it is already becoming the owner".to_owned())
        } else {
            (!fitness.is_able()).then(|| fitness.to_string())
        };
        if refusal.is_none() {
            let until = now.plus_ms(limits::LOAD_HOLD_MS);
            self.cx.out.command_all(|| WorkerCommand::Hold { until });
        }
        self.cx.out.send(from, &MemberMessage::Answer { number, refusal });
    }

    /// Handles the successor's acceptance or refusal of the offer.
    pub(crate) fn on_answer(
        &mut self,
        now: Nanos,
        from: MemberId,
        number: u64,
        refusal: Option<String>,
    ) {
        let Some(handover) = &self.succession.handover else { return };
        let expected = (handover.to, handover.number) == (from, number)
            && matches!(handover.phase, Phase::Offered);
        if !expected {
            return;
        }
        match refusal {
            None => self.suspend(now),
            Some(reason) => {
                self.resume(now, &format!("member {from} declined the switchover: {reason}"))
            }
        }
    }

    /// Tells the workers to stop encrypting and decrypting, and to relay frames to the successor.
    fn suspend(&mut self, now: Nanos) {
        let workers = 0..self.cx.config.workers();
        let Some(handover) = &mut self.succession.handover else { return };
        let Some(to) = self.succession.fellows.stations(handover.to) else { return };
        let number = handover.number;
        let phase = Phase::Suspending { missing: workers.collect(), items: Vec::new() };
        handover.enter(phase, now.plus_ms(limits::HANDOVER_SUSPEND_MS));
        handover.suspended = Some(now);
        self.succession.passing_on = Some(now);
        let punted = std::mem::take(&mut handover.punted);
        let until = now.plus_ms(limits::MOVING_MS);
        self.cx.out.command_all(|| WorkerCommand::Suspend { number, to, until });
        for (side, frame) in punted {
            self.transmit_as_received(side, frame);
        }
    }

    /// Handles a worker's report of the sequence numbers at which its SAs stopped.
    pub(crate) fn on_stopped(
        &mut self,
        now: Nanos,
        (worker, number): (u32, u64),
        sas: Vec<StoppedSa>,
        last: bool,
    ) {
        let state = self.cx.replica.state();
        let handover =
            self.succession.handover.as_mut().filter(|handover| handover.number == number);
        // A report from an earlier, aborted switchover is out of date.
        let Some(Handover { phase: Phase::Suspending { missing, items }, .. }) = handover else {
            return;
        };
        for sa in sas {
            // A Child SA that is no longer recorded needs no numbers. A direction that is not
            // installed is still at its recorded position.
            let Some(child) = state.child(sa.id) else { continue };
            items.push(SettleItem {
                spi: sa.id,
                outbound_next: sa.outbound_next.unwrap_or(child.outbound_start),
                edge: sa.edge.unwrap_or_else(|| child.edge.clone()),
            });
        }
        if last {
            missing.remove(&worker);
        }
        if missing.is_empty() {
            let items = std::mem::take(items);
            self.settle_numbers(now, &items);
        }
    }

    fn settle_numbers(&mut self, now: Nanos, items: &[SettleItem]) {
        let mut waiting: VecDeque<_> = items.chunks(SETTLE_ITEMS_MAX).map(<[_]>::to_vec).collect();
        if waiting.is_empty() {
            waiting.push_back(Vec::new());
        }
        let until = now.plus_ms(self.election_patience_ms());
        if let Some(handover) = &mut self.succession.handover {
            handover.enter(Phase::Settling { waiting, last: None }, until);
        }
        self.cx.propose_retry = Nanos::ZERO;
        self.propose_settlement(now);
    }

    fn propose_settlement(&mut self, now: Nanos) {
        let Some(owner) = self.cx.ownership.owner() else { return };
        if now < self.cx.propose_retry {
            return;
        }
        let Some(Handover { phase: Phase::Settling { waiting, last: proposed }, .. }) =
            &mut self.succession.handover
        else {
            return;
        };
        while let Some(items) = waiting.front() {
            let last = waiting.len() == 1;
            let command = Command::Settle { owner, items: items.clone(), last };
            match self.cx.replica.propose(now, &command) {
                Ok(id) if last => *proposed = Some(id),
                Ok(_) => {}
                Err(_) => {
                    self.cx.propose_retry = now.plus_ms(limits::PROPOSE_RETRY_MS);
                    return;
                }
            }
            waiting.pop_front();
        }
    }

    /// Returns whether part of the settlement still has to be proposed.
    pub(crate) fn has_unproposed_settlement(&self) -> bool {
        let phase = self.succession.handover.as_ref().map(|handover| &handover.phase);
        matches!(phase, Some(Phase::Settling { last: None, .. }))
    }

    /// Transfers the leadership once the final sequence numbers are applied, so that any later
    /// owner knows them.
    pub(crate) fn on_settled(&mut self, now: Nanos, settlement: Settlement) {
        if settlement != Settlement::Complete {
            self.cx.out.event(MemberEvent::SettlementVoid);
        }
        if self.succession.is_settling() {
            self.transfer(now);
        }
    }

    fn transfer(&mut self, now: Nanos) {
        let until = now.plus_ms(self.election_patience_ms());
        let Some(handover) = &mut self.succession.handover else { return };
        let settling = handover.is_settling();
        handover.enter(Phase::Transferring, until);
        let to = handover.to;
        match self.cx.replica.transfer_to(now, to) {
            // Frames that arrive here after the successor has taken over are relayed to it, even by
            // workers that were not told to stop.
            Ok(()) => self.succession.passing_on = self.succession.passing_on.or(Some(now)),
            // The sequence numbers are settled, so this ownership must not continue.
            Err(error) if settling => self.take_back(now, &error.to_string()),
            Err(error) => self.fail_handover(now, &error.to_string()),
        }
    }

    fn give_up_phase(&mut self, now: Nanos) {
        let Some(handover) = &self.succession.handover else { return };
        match &handover.phase {
            Phase::Draining => {
                let why = if self.sas.are_filling() {
                    "the owner's workers have not loaded all SAs yet"
                } else {
                    "the IKE exchanges in progress did not finish in time"
                };
                self.resume(now, why);
            }
            Phase::Raising { .. } => self.offer(now),
            Phase::Offered => {
                let text = format!("member {} did not answer the switchover request", handover.to);
                self.resume(now, &text);
            }
            Phase::Suspending { missing, .. } => {
                let text = format!("these workers of the owner did not stop in time: {missing:?}");
                self.resume(now, &text);
            }
            Phase::Settling { .. } => self.take_back(
                now,
                "the owner's last ESP sequence numbers were not replicated to the standbys in time",
            ),
            Phase::Transferring if self.cx.replica.is_leader() => {
                self.take_back(now, "the chosen standby was not elected leader in time");
            }
            Phase::Transferring => {
                // Another member was elected and may be about to become the owner.
                let until = handover.began.plus_ms(limits::HANDOVER_PATIENCE_MS);
                match &mut self.succession.handover {
                    Some(handover) if now < until => handover.until = until,
                    _ => self.fail_handover(now, "no member became the new owner in time"),
                }
            }
            Phase::Counting { .. } => self.finish_handover(),
        }
    }

    /// Aborts the switchover and continues the same ownership. Nothing has been settled yet.
    fn resume(&mut self, now: Nanos, why: &str) {
        if !self.sas.are_filling() {
            self.cx.out.command_all(|| WorkerCommand::Serve);
        }
        self.fail_handover(now, why);
    }

    /// Updates the switchover when this member stops leading in the term of its ownership.
    pub(crate) fn handover_role_lost(&mut self, now: Nanos) {
        let Some(handover) = &mut self.succession.handover else { return };
        match handover.phase {
            Phase::Draining | Phase::Raising { .. } | Phase::Offered => {
                self.fail_handover(now, "this member is no longer the leader");
            }
            // The next owner resumes at or beyond the sequence numbers at which the workers
            // stopped.
            Phase::Suspending { .. } | Phase::Settling { .. } => {
                handover.enter(Phase::Transferring, now.plus_ms(limits::HANDOVER_PATIENCE_MS));
            }
            Phase::Transferring | Phase::Counting { .. } => {}
        }
    }

    /// Aborts the switchover and takes ownership again in a new term, because this term's sequence
    /// numbers may be settled.
    fn take_back(&mut self, now: Nanos, why: &str) {
        self.fail_handover(now, why);
        self.cx.replica.renew_leadership(now);
    }

    /// Completes or fails the switchover, depending on whether the new owner is the chosen
    /// successor.
    pub(crate) fn handover_owner_changed(&mut self, now: Nanos, owner: Owner) {
        self.relay_late_frames(now, owner);
        let workers = 0..self.cx.config.workers();
        let Some(handover) = &mut self.succession.handover else { return };
        if owner.member == self.cx.config.id {
            let text = "the chosen standby did not become the owner; this member remains the owner";
            return self.fail_handover(now, text);
        }
        if owner.member != handover.to {
            let text = format!("{owner} became the owner instead of the chosen standby");
            return self.fail_handover(now, &text);
        }
        handover.moved = Some(now);
        let punted = std::mem::take(&mut handover.punted);
        let missing = workers.collect();
        let until = now.plus_ms(limits::FLOW_LIST_PATIENCE_MS);
        handover.enter(Phase::Counting { owner, missing, frames: 0 }, until);
        for (side, frame) in punted {
            self.transmit_as_received(side, frame);
        }
        self.cx.out.command_all(|| WorkerCommand::CountForwarded);
    }

    /// Makes the workers relay late frames to the new owner for a limited time.
    fn relay_late_frames(&mut self, now: Nanos, owner: Owner) {
        let Some(suspended) =
            self.succession.passing_on.filter(|_| owner.member != self.cx.config.id)
        else {
            return;
        };
        if now.ms_since(suspended) > limits::MOVING_MS {
            self.succession.passing_on = None;
            return;
        }
        match self.succession.fellows.stations(owner.member) {
            Some(to) => {
                let until = now.plus_ms(limits::MOVING_MS);
                self.cx.out.command_all(|| WorkerCommand::Forward { to, until });
            }
            None => self.cx.out.command_all(|| WorkerCommand::Serve),
        }
    }

    pub(crate) fn on_forwarded(&mut self, worker: u32, count: u64) {
        let Some(Handover { phase: Phase::Counting { missing, frames, .. }, .. }) =
            &mut self.succession.handover
        else {
            return;
        };
        if missing.remove(&worker) {
            *frames = frames.saturating_add(count);
        }
        if missing.is_empty() {
            self.finish_handover();
        }
    }

    fn finish_handover(&mut self) {
        let Some(handover) = self.succession.handover.take() else { return };
        let Phase::Counting { owner, frames, .. } = handover.phase else { return };
        (self.succession.failed_successor, self.succession.failed_handovers) = (None, 0);
        let moved = handover.moved.unwrap_or(handover.began);
        let took_us = moved.since(handover.began) / 1_000;
        let passed_on_us = handover.suspended.map_or(0, |suspended| moved.since(suspended) / 1_000);
        self.cx.out.event(MemberEvent::HandoverDone { owner, took_us, passed_on_us, frames });
        if let Some(operator) = handover.operator {
            let done = crate::operator::DoneReply {
                operation: owner.epoch.0,
                text: format!(
                    "the common address is owned by {owner}, {} ms after the request; the previous \
                     owner relayed {} for {} ms",
                    took_us.div_ceil(1_000),
                    counted(frames, "frame"),
                    passed_on_us.div_ceil(1_000),
                ),
            };
            self.cx.out.push(Output::Operator {
                id: operator,
                reply: crate::operator::OperatorReply::Done(done),
            });
        }
    }

    /// Ends a switchover that failed. The queued IKE frames are processed here if this member is
    /// still the owner.
    pub(crate) fn fail_handover(&mut self, now: Nanos, why: &str) {
        let Some(handover) = self.succession.handover.take() else { return };
        self.succession.failed_successor = Some(handover.to);
        self.succession.failed_handovers = self.succession.failed_handovers.saturating_add(1);
        self.cx.out.event(MemberEvent::HandoverFailed { to: handover.to, reason: why.to_owned() });
        if let Some(operator) = handover.operator {
            self.cx.out.refuse_failed(operator, why);
        }
        for (side, frame) in handover.punted {
            self.on_punt(now, side, &frame);
        }
    }
}
