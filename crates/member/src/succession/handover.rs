//! Switchover: a planned transfer of the common address that loses no packets.
//!
//! ```text
//!   old owner                                             successor
//!   ---------                                             ---------
//!   Promoting     in a pair only: the successor gets a
//!       |         vote
//!   Draining      pending IKE steps are committed and
//!       |         sent; new IKE messages are queued;
//!       |         exemptions end
//!   Offered       ------------ Offer ------------------>  if it can serve, its workers
//!       |         <----------- Answer ------------------  confirm that they buffer frames
//!   Suspending    workers stop, relay frames, and
//!       |         deliver what waits at their gates
//!       |         ============ frames =================>  buffered
//!   Transferring  lease withdrawn, leadership offered ->  takes over as after a crash, and
//!       |                                                 processes the buffered frames
//!   Counting      relayed frames are counted; in a pair, <- keeps the only vote
//!       |         this member may stop only afterwards
//!       |         ---------- open flows --------------->
//!   (done)        late frames are relayed for a few more seconds
//! ```
//!
//! If the switchover is aborted until the workers have stopped, they resume. After that, this member
//! campaigns again and takes ownership in a new term, like any other successor. The frames buffered
//! by the successor expire. A member whose workers do not respond only transfers the leadership.

use crate::context::{Context, Outputs};
use crate::event::{HandoverCause, MemberEvent};
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::plural::counted;

use crate::succession::Succession;
use crate::succession::messages::{Fitness, MemberMessage};
use crate::succession::other_members::OtherMembers;
use holdfast_api::FailureCode;

use holdfast_cluster::{MemberId, Owner};
use holdfast_datapath::{PortMacs, WorkerCommand};
use holdfast_packet::{Nanos, Side};

use std::collections::{BTreeSet, VecDeque};

/// The phase of a switchover.
#[derive(Debug)]
enum Phase {
    Promoting,
    Draining,
    Offered,
    Suspending { missing: BTreeSet<u32> },
    Transferring,
    Counting { owner: Owner, missing: BTreeSet<u32>, frames: u64 },
}

/// The reason why a switchover cannot continue. The variant says how the old owner recovers.
#[derive(Debug)]
pub(crate) enum Abort {
    /// The switchover fails before all workers have stopped, so they resume in the same ownership epoch.
    Resume(String),
    /// The switchover fails after the workers have stopped, so this member takes ownership again in
    /// a new Raft term.
    Reclaim(String),
    /// The switchover fails without any recovery: the workers and the Raft leadership stay as they
    /// are.
    Fail(String),
    /// The switchover is no longer awaited, but a standby may still become the owner.
    Late(String),
}

/// A switchover in which this member is the old owner.
#[derive(Debug)]
pub(crate) struct Handover {
    /// The ID of the switchover in messages to and from the successor.
    number: u64,
    to: MemberId,
    operator: Option<u64>,
    began: Nanos,
    /// The time at which the workers were ordered to stop processing ESP for the switchover.
    suspended: Option<Nanos>,
    /// The time at which the Raft log entry that makes the successor the owner was applied.
    moved: Option<Nanos>,
    phase: Phase,
    /// The deadline of the switchover's current phase.
    until: Nanos,
    /// The IKE frames that arrived after the switchover began and before the workers stopped.
    punted: VecDeque<(Side, Box<[u8]>)>,
}

/// An offer that this member accepts as soon as all of its workers hold frames. A worker that has
/// not got that far would drop the first relayed frames.
#[derive(Debug)]
pub(super) struct Acceptance {
    from: MemberId,
    number: u64,
    missing: BTreeSet<u32>,
}

impl Handover {
    /// Returns whether the workers have been stopped for the switchover.
    pub(crate) fn is_suspending(&self) -> bool {
        !matches!(self.phase, Phase::Promoting | Phase::Draining | Phase::Offered)
    }

    /// Returns whether all workers have stopped, so that the SAs' sequence numbers are final.
    pub(crate) fn has_final_numbers(&self) -> bool {
        self.is_suspending() && !matches!(self.phase, Phase::Suspending { .. })
    }

    fn enter(&mut self, phase: Phase, until: Nanos) {
        self.phase = phase;
        self.until = until;
    }
}

impl Succession {
    /// Returns whether this member's workers were ordered to stop for a switchover.
    pub(crate) fn has_suspended_workers(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.suspended.is_some())
    }

    /// Aborts the switchover if the successor was removed from the cluster, because its answer
    /// would be ignored.
    fn check_successor_is_member(&self, cx: &Context) -> Result<(), Abort> {
        match &self.handover {
            Some(Handover { to, .. }) if !cx.replica.configuration().contains(*to) => {
                Err(Abort::Resume(format!("member {to} was removed from the cluster")))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a switchover has begun, and may still take changes of SAs.
    pub(crate) const fn is_before_offer(&self) -> bool {
        matches!(self.handover, Some(Handover { phase: Phase::Promoting | Phase::Draining, .. }))
    }

    /// Queues or relays an IKE frame during a switchover. Returns false if no switchover is in
    /// progress.
    ///
    /// The frame is queued until the workers stop, because a running worker would punt it back here
    /// endlessly.
    pub(crate) fn keep_for_successor(
        &mut self,
        out: &mut Outputs,
        side: Side,
        frame: &[u8],
    ) -> bool {
        let Some(handover) = &mut self.handover else { return false };
        if handover.suspended.is_none() {
            if handover.punted.len() < limits::HANDOVER_PUNTS_MAX {
                handover.punted.push_back((side, frame.into()));
            }
        } else {
            out.command(0, WorkerCommand::Pass { side, frame: frame.into() });
        }
        true
    }

    fn offer(&mut self, cx: &mut Context, now: Nanos) {
        let Some(handover) = &mut self.handover else { return };
        self.offered = Some((cx.replica.term(), now));
        handover.enter(Phase::Offered, now.plus_ms(limits::HANDOVER_OFFER_MS));
        let (to, number) = (handover.to, handover.number);
        cx.out.send(to, &MemberMessage::Offer { number });
    }

    /// Handles the owner's request that this member, whose health is `fitness`, take over.
    pub(super) fn on_offer(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
        fitness: Fitness,
    ) {
        let refusal = if cx.replica.leader() != Some(from) {
            Some(format!("it does not yet recognise member {from} as the leader"))
        } else if cx.ownership.claim().is_some() {
            Some("it is already becoming the owner".to_owned())
        } else {
            (!fitness.is_able()).then(|| fitness.to_string())
        };
        if refusal.is_some() {
            return cx.out.send(from, &MemberMessage::Answer { number, refusal });
        }
        let until = now.plus_ms(limits::LOAD_HOLD_MS);
        cx.out.command_all(|| WorkerCommand::Hold { until });
        cx.out.command_all(|| WorkerCommand::Confirm(number));
        let missing = (0..cx.config.workers()).collect();
        self.offered = Some((cx.replica.term(), now));
        self.acceptance = Some(Acceptance { from, number, missing });
    }

    /// Handles a worker's confirmation that it holds frames for the switchover `number`.
    pub(crate) fn on_holding(&mut self, out: &mut Outputs, worker: u32, number: u64) {
        let is_last = |it: &mut Acceptance| {
            it.number == number && it.missing.remove(&worker) && it.missing.is_empty()
        };
        if let Some(Acceptance { from, .. }) = self.acceptance.take_if(is_last) {
            out.send(from, &MemberMessage::Answer { number, refusal: None });
        }
    }

    /// Handles the successor's acceptance or refusal of the offer to take over.
    pub(super) fn on_answer(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
        refusal: Option<String>,
    ) -> Result<(), Abort> {
        let Some(handover) = &self.handover else { return Ok(()) };
        let expected = (handover.to, handover.number) == (from, number)
            && matches!(handover.phase, Phase::Offered);
        if !expected {
            return Ok(());
        }
        if let Some(reason) = refusal {
            return Err(Abort::Resume(format!("member {from} declined the switchover: {reason}")));
        }
        self.suspend(cx, now);
        Ok(())
    }

    /// Tells the workers to stop encrypting and decrypting, and to relay frames to the successor.
    fn suspend(&mut self, cx: &mut Context, now: Nanos) {
        let workers = 0..cx.config.workers();
        let Some(handover) = &mut self.handover else { return };
        let Some(to) = relay_destination(cx, &self.others, handover.to) else { return };
        let number = handover.number;
        let phase = Phase::Suspending { missing: workers.collect() };
        handover.enter(phase, now.plus_ms(limits::HANDOVER_SUSPEND_MS));
        handover.suspended = Some(now);
        self.relaying_since = Some(now);
        let punted = std::mem::take(&mut handover.punted);
        let until = now.plus_ms(limits::RELAY_MS);
        cx.out.command_all(|| WorkerCommand::Suspend { number, to, until });
        for (side, frame) in punted {
            cx.out.command(0, WorkerCommand::Pass { side, frame });
        }
    }

    /// Returns whether the switchover `number` waits only for `worker` to stop.
    pub(crate) fn is_last_to_stop(&self, worker: u32, number: u64) -> bool {
        let handover = self.handover.as_ref().filter(|handover| handover.number == number);
        matches!(handover, Some(Handover { phase: Phase::Suspending { missing }, .. })
            if missing.iter().eq([&worker]))
    }

    /// Notes that a worker has stopped, and moves the leadership after the last one.
    pub(crate) fn on_stopped(
        &mut self,
        cx: &mut Context,

        now: Nanos,
        worker: u32,
        number: u64,
    ) -> Result<(), Abort> {
        let handover = self.handover.as_mut().filter(|handover| handover.number == number);
        // A report from an earlier, aborted switchover is out of date.
        let Some(Handover { phase: Phase::Suspending { missing }, .. }) = handover else {
            return Ok(());
        };
        missing.remove(&worker);
        if missing.is_empty() { self.transfer(cx, now) } else { Ok(()) }
    }

    fn transfer(&mut self, cx: &mut Context, now: Nanos) -> Result<(), Abort> {
        let until = now.plus_ms(election_wait_ms(cx));
        let Some(handover) = &mut self.handover else { return Ok(()) };
        let has_stopped = handover.is_suspending();
        handover.enter(Phase::Transferring, until);
        let to = handover.to;
        match cx.replica.transfer_to(now, to) {
            // Frames that arrive here after the successor has taken over are relayed to it, even by
            // workers that were not ordered to stop.
            Ok(()) => self.relaying_since = self.relaying_since.or(Some(now)),
            // Stopped workers resume only with a new ownership.
            Err(error) if has_stopped => return Err(Abort::Reclaim(error.to_string())),
            Err(error) => return Err(Abort::Fail(error.to_string())),
        }
        Ok(())
    }

    /// Handles the expiry of the deadline of the switchover's current phase.
    fn on_phase_timeout(&mut self, cx: &mut Context, now: Nanos) -> Result<(), Abort> {
        let Some(handover) = &mut self.handover else { return Ok(()) };
        match &handover.phase {
            Phase::Promoting => {
                return Err(Abort::Fail(format!(
                    "member {} did not get a vote in time",
                    handover.to
                )));
            }
            Phase::Draining => {
                let why = "the IKE exchanges in progress did not finish in time";
                return Err(Abort::Resume(why.to_owned()));
            }
            Phase::Offered => {
                let text = format!("member {} did not answer the switchover request", handover.to);
                return Err(Abort::Resume(text));
            }
            Phase::Suspending { missing, .. } => {
                let text = format!("these workers of the owner did not stop in time: {missing:?}");
                return Err(Abort::Resume(text));
            }
            Phase::Transferring if cx.replica.is_leader() => {
                let why = "the chosen standby was not elected leader in time";
                return Err(Abort::Reclaim(why.to_owned()));
            }
            Phase::Transferring => {
                // Another member was elected and may be about to become the owner.
                let until = handover.began.plus_ms(limits::HANDOVER_TIMEOUT_MS);
                if now >= until {
                    return Err(Abort::Late("no member became the new owner in time; the switchover is late, but may still take effect".to_owned()));
                }
                handover.until = until;
            }
            Phase::Counting { owner, .. } if cx.replica.is_vote_moving() => {
                let until = handover.moved.unwrap_or(now).plus_ms(limits::HANDOVER_TIMEOUT_MS);
                if now >= until {
                    return Err(Abort::Fail(format!(
                        "{owner} is the owner, but still needs this member's vote; keep this member running"
                    )));
                }
                handover.until = until;
            }
            Phase::Counting { .. } => self.finish_handover(cx),
        }
        Ok(())
    }

    /// Updates the switchover when this member stops leading in the term of its ownership.
    pub(crate) fn handover_role_lost(&mut self, now: Nanos) -> Result<(), Abort> {
        let Some(handover) = &mut self.handover else { return Ok(()) };
        match handover.phase {
            Phase::Promoting | Phase::Draining | Phase::Offered => {
                return Err(Abort::Fail("this member is no longer the leader".to_owned()));
            }
            // The next owner resumes at or beyond the sequence numbers at which the workers
            // stopped.
            Phase::Suspending { .. } => {
                handover.enter(Phase::Transferring, now.plus_ms(limits::HANDOVER_TIMEOUT_MS));
            }
            Phase::Transferring | Phase::Counting { .. } => {}
        }
        Ok(())
    }

    /// Completes or fails the switchover, depending on whether the new owner is the chosen
    /// successor.
    pub(crate) fn handover_owner_changed(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        owner: Owner,
    ) -> Result<(), Abort> {
        self.relay_late_frames(cx, now, owner);
        let workers = 0..cx.config.workers();
        let Some(handover) = &mut self.handover else { return Ok(()) };
        if owner.member == cx.config.id {
            let text = "the chosen standby did not become the owner; this member remains the owner";
            return Err(Abort::Fail(text.to_owned()));
        }
        if owner.member != handover.to {
            let text = format!("{owner} became the owner instead of the chosen standby");
            return Err(Abort::Fail(text));
        }
        handover.moved = Some(now);
        let punted = std::mem::take(&mut handover.punted);
        let missing = workers.collect();
        let until = now.plus_ms(match handover.suspended {
            Some(_) => limits::FLOW_TRANSFER_AWAITED_MS,
            None => limits::WORKER_QUERY_TIMEOUT_MS,
        });
        handover.enter(Phase::Counting { owner, missing, frames: 0 }, until);
        for (side, frame) in punted {
            cx.out.command(0, WorkerCommand::Pass { side, frame });
        }
        cx.out.command_all(|| WorkerCommand::CountForwarded);
        Ok(())
    }

    /// Makes the workers relay frames that still arrive here after a switchover to the new owner
    /// (active node), for a limited time.
    fn relay_late_frames(&mut self, cx: &mut Context, now: Nanos, owner: Owner) {
        let Some(suspended) = self.relaying_since.filter(|_| owner.member != cx.config.id) else {
            return;
        };
        if now.ms_since(suspended) > limits::RELAY_MS {
            self.relaying_since = None;
            return;
        }
        match relay_destination(cx, &self.others, owner.member) {
            Some(to) => {
                let until = now.plus_ms(limits::RELAY_MS);
                cx.out.command_all(|| WorkerCommand::Forward { to, until });
            }
            None => cx.out.command_all(|| WorkerCommand::Serve),
        }
    }

    /// Handles a worker's count of the frames that it relayed to the next active node during a
    /// switchover.
    pub(crate) fn on_forwarded(&mut self, worker: u32, count: u64) {
        let Some(Handover { phase: Phase::Counting { missing, frames, .. }, .. }) =
            &mut self.handover
        else {
            return;
        };
        if missing.remove(&worker) {
            *frames = frames.saturating_add(count);
        }
    }

    fn finish_handover(&mut self, cx: &mut Context) {
        let (is_moved_by_hook, is_in_cloud, out) =
            (cx.is_moved_by_hook(), cx.is_in_cloud(), &mut cx.out);
        let Some(handover) = self.handover.take() else { return };
        let Phase::Counting { owner, frames, .. } = handover.phase else { return };
        (self.failed_successor, self.failed_handovers) = (None, 0);
        let moved = handover.moved.unwrap_or(handover.began);
        let took_us = moved.since(handover.began) / 1_000;
        let passed_on_us = handover.suspended.map_or(0, |suspended| moved.since(suspended) / 1_000);
        out.event(MemberEvent::HandoverDone { owner, took_us, passed_on_us, frames });
        if let Some(operator) = handover.operator {
            let traffic = if is_moved_by_hook {
                "traffic resumes when its hook has moved the addresses".to_owned()
            } else if is_in_cloud {
                "traffic resumes when the load balancer has probed it".to_owned()
            } else {
                let (frames, ms) = (counted(frames, "frame"), passed_on_us.div_ceil(1_000));
                format!("the previous owner relayed {frames} for {ms} ms")
            };
            let done = holdfast_api::Done {
                operation: owner.epoch.0,
                plan: None,
                text: format!(
                    "the common address is owned by {owner}, {} ms after the request; {traffic}",
                    took_us.div_ceil(1_000),
                ),
            };
            out.push(Output::Operator {
                id: operator,
                reply: crate::operator::OperatorReply::Done(done),
            });
        }
    }
}

impl Member {
    /// Returns when a switchover's phase times out.
    pub(crate) fn handover_due(&self) -> Option<Nanos> {
        self.succession.handover.as_ref().map(|handover| handover.until)
    }

    /// Starts a switchover of the active role to member `to`. `operator` is the ID of the
    /// operator's request that waits for the result, if any.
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
            phase: Phase::Promoting,
            until: now.plus_ms(limits::HANDOVER_DRAIN_MS),
            punted: VecDeque::new(),
        });
        // A larger cluster may become a pair during the switchover.
        self.cx.replica.share_vote(now, Some(to));
        self.drain_once_promoted(now);
    }

    /// Begins the switchover proper as soon as the successor can be elected.
    fn drain_once_promoted(&mut self, now: Nanos) {
        let Some(handover) = &mut self.succession.handover else { return };
        let (to, configuration) = (handover.to, self.cx.replica.configuration());
        if self.cx.replica.is_pair() && (!configuration.is_voter(to) || configuration.is_joint()) {
            return;
        }
        handover.enter(Phase::Draining, now.plus_ms(limits::HANDOVER_DRAIN_MS));
        // Skip straight to the transfer if relaying is impossible: a stalled worker does not stop
        // on demand, entries that cannot be stored are not applied here, and without a lease there
        // is nothing to relay.
        let stalled = self.succession.health.stalled().next().is_some()
            || self.succession.health.storage_failed();

        if stalled
            || !self.cx.is_active_owner(now)
            || self.succession.others.port_macs(to).is_none()
        {
            let step = self.succession.transfer(&mut self.cx, now);
            self.abort_handover_on(now, step);
        }
    }

    /// Advances the switchover to its next phase when possible, and handles timeouts.
    pub(crate) fn advance_handover(&mut self, now: Nanos) {
        if let Some(Handover { phase: Phase::Promoting, .. }) = self.succession.handover {
            self.drain_once_promoted(now);
        }
        let delays = |it: &Handover| {
            now < it.until
                && (self.targets.delays_switchover(now, it.to)
                    || self.nat.delays_switchover(it.to)
                    || self.ike.has_messages_in_jobs())
        };
        let awaits_flows = self.succession.handover.as_ref().is_some_and(delays);
        match self.succession.handover.as_ref().map(|handover| &handover.phase) {
            // An SA whose exemption does not end in time is rekeyed by the successor.
            Some(Phase::Draining)
                if self.exchanges.are_done()
                    && !awaits_flows
                    && (self.sas.have_no_exemptions(self.state())
                        || self.succession.handover.as_ref().is_some_and(|it| it.until <= now)) =>
            {
                self.succession.offer(&mut self.cx, now);
            }

            Some(Phase::Offered) => {
                let step = self.succession.check_successor_is_member(&self.cx);
                self.abort_handover_on(now, step);
            }
            Some(Phase::Counting { missing, .. })
                if missing.is_empty()
                    && !self.cx.replica.is_vote_moving()
                    && !self.targets.is_transferring_flows() =>
            {
                self.succession.finish_handover(&mut self.cx);
            }
            _ => {}
        }
        if self.succession.handover.as_ref().is_some_and(|handover| handover.until <= now) {
            let step = self.succession.on_phase_timeout(&mut self.cx, now);
            self.abort_handover_on(now, step);
        }
    }

    /// Aborts the switchover if `step` is an error. The IKE frames queued during the switchover are
    /// processed on this member if it is still the owner (active node).
    pub(crate) fn abort_handover_on(&mut self, now: Nanos, step: Result<(), Abort>) {
        let Err(abort) = step else { return };
        let Some(handover) = self.succession.handover.take() else { return };
        if matches!(abort, Abort::Resume(_)) {
            self.cx.out.command_all(|| WorkerCommand::Serve);
        }
        let (Abort::Resume(why) | Abort::Reclaim(why) | Abort::Fail(why) | Abort::Late(why)) =
            &abort;
        self.succession.failed_successor = Some(handover.to);
        self.succession.failed_handovers = self.succession.failed_handovers.saturating_add(1);
        self.cx.out.event(MemberEvent::HandoverFailed { to: handover.to, reason: why.clone() });
        if let Some(operator) = handover.operator {
            let is_late = matches!(abort, Abort::Late(_));
            let code =
                if is_late { FailureCode::OutcomeUnknown } else { FailureCode::SwitchoverFailed };
            self.cx.out.refuse_failed(operator, code, why);
        }
        for (side, frame) in handover.punted {
            self.on_punt(now, side, &frame);
        }
        if matches!(abort, Abort::Reclaim(_)) {
            self.cx.replica.renew_leadership(now);
        }
        self.cx.replica.share_vote(now, None);
    }
}

/// Returns the ports to which frames for the member `to` are relayed. A network that forwards by IP
/// address would send the frames straight back, so there they are dropped.
fn relay_destination(cx: &Context, others: &OtherMembers, to: MemberId) -> Option<PortMacs> {
    others.port_macs(to).map(|macs| if cx.is_in_cloud() { PortMacs::NOWHERE } else { macs })
}

/// Returns twice the Raft election timeout in milliseconds, the longest that a commit and an
/// election normally take.
fn election_wait_ms(cx: &Context) -> u64 {
    let timing = cx.config.timing;
    timing.tick_ms.saturating_mul(timing.election_ticks).saturating_mul(2)
}
