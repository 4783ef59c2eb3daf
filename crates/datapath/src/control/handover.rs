//! Packet handling in a worker while the ownership moves to another member.
//!
//! ```text
//!      old owner (switchover)                        new owner
//!   Suspend  -->  Forwarding: no encryption,   Hold --> Holding: queue frames in order,
//!                 forward frames as is,                 within size and time limits
//!                 report where each SA                              |
//!                 stopped                      Fill (also after     v
//!   Serve, or timeout: drop all SAs            a crash) ---> Filling: serve the SAs that are
//!            |                                          installed, queue other frames
//!            v                                          and request their SAs
//!         Serving                                                   |
//!                                              Serve (all SAs       v
//!                                              are loaded)   Releasing: queued frames first
//!                                                                   |
//!                                                                   v
//!                                                                Serving
//! ```
//!
//! All of this code is behind the branches for frames without a lease or an SA, so it adds no
//! per-packet cost in normal operation.
//!
//! A frame is forwarded as it arrived, before decryption or encryption. Only its MAC addresses
//! change, to go from this member's port to the other member's. A frame that comes from a member's
//! port was already forwarded and is not forwarded again, so frames cannot loop between members.
//!
//! The report of final SA positions is accurate (invariant 2, "commit before use") because a worker
//! executes one command at a time. From `Suspend` until it is told to serve, it handles packets as
//! if it had no lease, starting in the same poll. Only the packets that already wait for a horizon
//! are still delivered, because they are decrypted and cannot be forwarded, and the report begins
//! after the last of them. No replay window or sequence number can therefore advance once the
//! report has begun. A worker that is not told to serve in time removes its
//! SAs, because the reported state may by then be in use on another member, or in SAs about to be
//! reinstalled here.
//!
//! The `Filling` state preserves the invariants too. Packets are processed only under the lease,
//! and an SA is used only after it is installed with the sequence numbers, window and horizon that
//! its record grants. A packet whose SA is missing is queued unchanged or dropped, and never leaves
//! in clear. The frames of an SA stay in order ([`crate::state::switchover_queue`]). Without a
//! lease, queued frames expire unprocessed.

use crate::control::command::WorkerEvent;
use crate::control::counters::Metric;
use crate::control::events::EventSink;
use crate::control::lease::LeaseState;
use crate::control::tables::PortMacs;
use crate::state::switchover_queue::{HeldFrames, Missing};
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, Spi};
use holdfast_packet::{BURST, MacAddr, Nanos, PacketBuf, Port, Side, ethernet, ipv4, ipv6};
use std::net::Ipv6Addr;

/// The longest time for which a suspended worker waits for the horizons of its decrypted packets.
/// The controller abandons the switchover after 100 ms, and one SA must not be able to cause that.
const REPORT_WAIT_MS: u64 = 70;

/// The number of bursts of frames, queued during a change of owner, that one poll processes. It
/// drains the queue quickly without starving the ports.
const RELEASED_BURSTS_PER_POLL: usize = 4;

/// The number of SAs that one poll examines for the report of final sequence numbers in a
/// switchover. It is small because each SA's replay window is scanned.
const STOPPED_SAS_PER_POLL: usize = 64;

/// The number of missing SAs that a new owner's worker requests from the controller per poll, so
/// that a flood of unknown SPIs cannot fill the event ring.
const MISSING_PER_POLL: usize = 32;

/// The switchover or failover state of a worker, which determines how it handles packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum HandoverState {
    /// Packets are processed while the ownership lease is valid, and dropped otherwise.
    #[default]
    Serving,
    /// This member is giving up ownership, and arriving packets are forwarded to another member.
    Forwarding { to: PortMacs, until: Nanos },
    /// Arriving packets are queued, because this member is about to become the owner (active node).
    Holding { until: Nanos },
    /// The new owner is loading its SAs. Packets are processed while the ownership lease is valid.
    /// Without a lease or an SA, they are queued for up to `keep_ms`.
    Filling { keep_ms: u64 },
    /// The frames that the worker queued during a switchover are being processed, and new packets
    /// are queued behind them.
    Releasing,
}

/// A worker's switchover state, with its queue of frames and the progress of its report of final
/// sequence numbers.
#[derive(Debug)]
pub(crate) struct Handover<B> {
    pub(crate) handover_state: HandoverState,
    pub(crate) held: HeldFrames<B>,
    /// Whether queued frames or a part of the report remain for the next poll.
    has_more_to_process: bool,
    missing_left: usize,
    /// The ID of the `Suspend` command and the next SA table position to report, while the report
    /// of final sequence numbers is incomplete.
    reporting: Option<(u64, usize)>,
    /// The time at which the report stops waiting for packets that are above their horizon.
    report_by: Option<Nanos>,
    forwarded: u64,
}

impl<B> Handover<B> {
    pub(crate) fn new(budget: usize, buffers: usize) -> Self {
        Self {
            handover_state: HandoverState::Serving,
            held: HeldFrames::new(budget, buffers),
            has_more_to_process: false,
            missing_left: 0,
            reporting: None,
            report_by: None,
            forwarded: 0,
        }
    }

    /// Returns the number of frames forwarded to the next owner since the worker was last suspended
    /// for a switchover.
    pub(crate) fn forwarded(&self) -> u64 {
        self.forwarded
    }

    /// Stops processing packets for a switchover, and starts forwarding frames to the next owner
    /// and reporting the SAs' final sequence numbers.
    pub(crate) fn suspend(&mut self, number: u64, to: PortMacs, until: Nanos) {
        self.forward(to, until);
        (self.reporting, self.report_by) = (Some((number, 0)), None);
        self.forwarded = 0;
    }

    /// Restarts the report of final sequence numbers when an SA is removed, because other SAs may
    /// move to table slots that were already scanned.
    pub(crate) fn restart_report(&mut self) {
        if let Some((_, slot)) = &mut self.reporting {
            *slot = 0;
        }
    }

    /// Returns whether final sequence numbers remain to be reported or queued frames to be
    /// processed, in which case the worker must not sleep.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_more_to_process
    }

    /// Returns whether the worker may deliver the packets that wait for a horizon.
    pub(crate) fn delivers_decrypted(&self) -> bool {
        match self.handover_state {
            HandoverState::Forwarding { .. } => self.reporting.is_some(),
            HandoverState::Holding { .. } => false,
            HandoverState::Serving | HandoverState::Filling { .. } | HandoverState::Releasing => {
                true
            }
        }
    }

    /// Returns whether frames queued during a change of owner wait to be processed by this worker.
    pub(crate) fn is_releasing(&self) -> bool {
        matches!(self.handover_state, HandoverState::Filling { .. } | HandoverState::Releasing)
            && self.held.has_arrived()
    }

    /// Cancels the report of final sequence numbers, because all SAs are being removed.
    pub(crate) fn cancel_report(&mut self) {
        self.reporting = None;
    }

    /// Starts forwarding frames to the member `to`, beginning with the queued frames.
    pub(crate) fn forward(&mut self, to: PortMacs, until: Nanos) {
        self.held.release_all();
        self.handover_state = HandoverState::Forwarding { to, until };
    }

    /// Makes the worker queue arriving frames for a switchover, with the deadline `until`.
    pub(crate) fn hold(&mut self, until: Nanos) {
        self.held.release_all();
        self.held.is_planned = true;
        self.handover_state = HandoverState::Holding { until };
    }

    /// Starts processing traffic for installed SAs and queuing all other frames, while a new owner
    /// loads its SAs.
    pub(crate) fn fill(&mut self, keep_ms: u64) {
        self.reporting = None;
        self.held.release_all();
        self.held.reset_requests();
        self.handover_state = HandoverState::Filling { keep_ms };
    }

    /// Records that an SA was installed, so that the frames queued for missing SAs are checked
    /// again.
    pub(crate) fn note_installed(&mut self) {
        self.held.note_installed();
    }

    /// Ends a switchover and returns the worker to normal operation, after the queued frames have
    /// been processed.
    pub(crate) fn serve(&mut self) {
        self.reporting = None;
        self.held.release_all();
        self.held.is_planned &= !self.held.is_empty();
        self.handover_state =
            if self.held.is_empty() { HandoverState::Serving } else { HandoverState::Releasing };
    }

    /// Adjusts the actual state of the ownership lease for a switchover in progress. Returns two
    /// states: the first decides whether the worker may process packets, and the second whether it
    /// may send anything at all.
    pub(crate) fn effective_lease(&self, lease: LeaseState) -> (LeaseState, LeaseState) {
        match self.handover_state {
            HandoverState::Serving => (lease, lease),
            HandoverState::Filling { .. }
                if !self.held.has_arrived() && !self.held.is_stalled() =>
            {
                (lease, lease)
            }
            HandoverState::Forwarding { .. } => (LeaseState::None, LeaseState::None),
            HandoverState::Filling { .. }
            | HandoverState::Holding { .. }
            | HandoverState::Releasing => (LeaseState::None, lease),
        }
    }
}

impl<P: Port> Nodes<P> {
    /// Returns how many of the buffers reserved for holding packets are free, that is, neither
    /// queued for a change of owner nor waiting for a higher sequence number limit or a NAT port.
    pub(crate) fn free_holding_buffers(&self) -> usize {
        self.holding_budget.saturating_sub(
            self.handover.held.len() + self.above_horizon.len() + self.port_queue.len(),
        )
    }

    /// Advances a switchover at the start of a worker's poll: forwards, processes or expires the
    /// queued frames. `context` must hold the actual state of the ownership lease, not one adjusted
    /// for the switchover.
    pub(crate) fn poll_handover(&mut self, context: &Context<'_>) {
        self.handover.has_more_to_process = false;
        let leased = context.lease == LeaseState::Valid;
        match self.handover.handover_state {
            HandoverState::Serving => {}
            HandoverState::Forwarding { to, until } => {
                let by = self.handover.report_by.get_or_insert(context.now.plus_ms(REPORT_WAIT_MS));
                let is_overdue = context.now >= *by;
                if is_overdue {
                    self.drop_all_above_horizon(context);
                }
                let may_report = self.above_horizon.len() == 0 && !self.sharing.has_batches();
                if may_report {
                    self.report_stopped(context);
                }
                if context.now >= until {
                    self.sad.begin_clear();
                    self.drop_held(context);
                } else {
                    self.process_held(|nodes, side, buf| nodes.pass_frame(context, side, buf, to));
                }
                self.handover.has_more_to_process |=
                    (may_report || is_overdue) && self.handover.reporting.is_some();
            }
            HandoverState::Holding { until } if context.now >= until => self.drop_held(context),
            HandoverState::Holding { .. } => {}
            HandoverState::Filling { keep_ms } => {
                self.expire_held(context, keep_ms);
                if leased {
                    self.fill(context);
                }
            }
            HandoverState::Releasing if leased => {
                self.release(context);
                self.handover.serve();
            }
            HandoverState::Releasing => self.drop_held(context),
        }
        if self.handover.held.is_empty() {
            self.parking.reset();
        }
    }

    /// Processes queued frames, starting with those whose SA has just been installed.
    fn fill(&mut self, context: &Context<'_>) {
        self.handover.missing_left = MISSING_PER_POLL;
        self.handover.held.release_ready(&self.sad);
        self.release(context);
        let Self { handover: Handover { held, missing_left, .. }, events, .. } = self;
        held.ask_for_rest(|id| ask(events, missing_left, id, context));
    }

    fn release(&mut self, context: &Context<'_>) {
        self.io.mark_leased();
        if let Some(since) = self.handover.held.arrived_since() {
            self.events.note_backlog(since, context.now);
        }
        self.plan_retries(context);
        for _ in 0..RELEASED_BURSTS_PER_POLL {
            if !self.handover.held.has_arrived()
                || self.sharing.is_paused
                // Handing packets off is faster than encrypting them.
                || self.io.is_retrying() && self.handoff.is_congested()
                || !self.may_release(context)
                || self.handover.held.is_stalled()
            {
                break;
            }
            for (side, burst) in &mut self.next_held_bursts() {
                if !burst.is_empty() {
                    self.dispatch(context, *side, burst, Origin::Port);
                }
            }
        }
        self.handover.has_more_to_process =
            self.handover.held.has_arrived() && !self.handover.held.is_stalled();
    }

    fn next_held_bursts(&mut self) -> [(Side, ArrayVec<P::Buf, BURST>); 2] {
        self.handover
            .held
            .next_bursts(&mut self.parking, |side, len| self.io.alloc_or_count(side, len))
    }

    fn process_held(&mut self, mut process: impl FnMut(&mut Self, Side, P::Buf)) {
        for _ in 0..RELEASED_BURSTS_PER_POLL {
            for (side, burst) in self.next_held_bursts() {
                burst.into_iter().for_each(|buf| process(self, side, buf));
            }
        }
        self.handover.has_more_to_process = self.handover.held.has_arrived();
    }

    fn expire_held(&mut self, context: &Context<'_>, keep_ms: u64) {
        let oldest = Nanos(context.now.0.saturating_sub(keep_ms.saturating_mul(1_000_000)));
        let late = self.handover.held.expire(oldest);
        context.counters.drop_packets(DropReason::HoldExpired, late);
    }

    /// Drops all frames queued for a change of owner and returns to normal operation.
    fn drop_held(&mut self, context: &Context<'_>) {
        let late = self.handover.held.clear();
        context.counters.drop_packets(DropReason::HoldExpired, late);
        self.handover.serve();
    }

    fn report_stopped(&mut self, context: &Context<'_>) {
        let Some((number, slot)) = self.handover.reporting else { return };
        let (sas, next) = self.sad.stopped(slot, STOPPED_SAS_PER_POLL);
        let last = next.is_none();
        let has_report = last || !sas.is_empty();
        let report = WorkerEvent::Stopped { number, sas, last };
        if !has_report || self.events.raise(report, context.counters) {
            self.handover.reporting = next.map(|slot| (number, slot));
        }
    }

    /// Forwards, queues or drops a frame that arrived while this worker is not processing packets.
    pub(crate) fn without_lease(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: P::Buf,
        reason: DropReason,
    ) {
        match self.handover.handover_state {
            HandoverState::Serving => context.drop_packet(reason),
            _ if !is_ours(context, side, buf.bytes()) => context.drop_packet(reason),
            // Forward directly only if nothing is queued, to preserve the order.
            HandoverState::Forwarding { to, .. } if !self.handover.held.has_arrived() => {
                self.pass_frame(context, side, buf, to);
            }
            _ if self.handover.held.is_full(self.free_holding_buffers()) => {
                context.drop_packet(DropReason::HoldFull);
            }
            _ => {
                context.counters.add(Metric::Held, 1);
                self.handover.held.push(side, context.now, buf, &mut self.parking);
            }
        }
    }

    /// Handles an unmodified frame whose SA is not installed: queues it while SAs are being loaded,
    /// and drops it otherwise.
    #[cold]
    pub(crate) fn without_sa(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: P::Buf,
        missing: Missing,
    ) {
        if !matches!(self.handover.handover_state, HandoverState::Filling { .. }) {
            return self.give_up(context, missing);
        }
        let free = self.free_holding_buffers();
        let Self { handover: Handover { held, missing_left, .. }, events, .. } = self;
        let id = missing.id();
        let asked = held.was_asked(id) || ask(events, missing_left, id, context);
        if asked {
            held.note_asked(id);
        }
        if !held.may_await(free) {
            return context.drop_packet(DropReason::HoldFull);
        }
        context.counters.add(Metric::Awaiting, 1);
        held.await_sa(side, context.now, buf, missing, asked);
    }

    /// Drops the frames that wait for an SA that the controller has reported as nonexistent.
    pub(crate) fn no_such_sa(&mut self, context: &Context<'_>, id: Spi) {
        let (mut inbound, mut outbound) = ((0, None), 0);
        self.handover.held.give_up(id, |missing| match missing {
            Missing::Inbound { source, .. } => inbound = (inbound.0 + 1, Some(source)),
            Missing::Outbound { .. } => outbound += 1,
        });
        context.counters.drop_packets(DropReason::NoSa, outbound);
        let (count, source) = inbound;
        context.counters.drop_packets(DropReason::UnknownSpi, count);
        if let Some(source) = source {
            self.report_unknown_spi(context, id.get(), source);
        }
    }

    fn give_up(&mut self, context: &Context<'_>, missing: Missing) {
        match missing {
            Missing::Inbound { spi, source } => self.unknown_spi(context, spi.get(), source),
            Missing::Outbound { .. } => context.drop_packet(DropReason::NoSa),
        }
    }

    pub(crate) fn pass_frame(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mut buf: P::Buf,
        to: PortMacs,
    ) {
        match forward_to_successor(context, side, buf.bytes_mut(), to) {
            Ok(()) => {
                self.handover.forwarded = self.handover.forwarded.wrapping_add(1);
                context.counters.add(Metric::Forwarded, 1);
                self.io.send(side, buf);
            }
            Err(reason) => context.drop_packet(reason),
        }
    }

    /// Forwards to the next owner a frame that the worker had passed to the controller, and that
    /// the controller had not processed when this member was suspended.
    pub(crate) fn pass(&mut self, context: &Context<'_>, side: Side, frame: &[u8]) {
        match self.io.copy_of(side, frame) {
            Some(buf) => self.without_lease(context, side, buf, DropReason::NotOwner),
            None => context.drop_packet(DropReason::NoBuffer),
        }
    }
}

/// Requests a missing SA from the controller. Returns false if this poll's limit is reached or the
/// event ring is full.
fn ask(events: &mut EventSink, left: &mut usize, id: Spi, context: &Context<'_>) -> bool {
    let Some(less) = left.checked_sub(1) else { return false };
    *left = less;
    events.raise(WorkerEvent::Missing { id }, context.counters)
}

/// Returns whether the owner would process the frame: an outside packet for a common address
/// (cluster VIP), or an inside packet for any destination.
fn is_ours(context: &Context<'_>, side: Side, frame: &[u8]) -> bool {
    if let Some(destination) = destination_v6(frame) {
        let tables = context.tables;
        return match side {
            Side::Inside => tables.v6.is_some(),
            Side::Outside => tables.is_common(destination.into()),
        };
    }
    ethernet::View::parse(frame)
        .ok()
        .filter(|view| view.ether_type() == ethernet::TYPE_IPV4)
        .and_then(|view| ipv4::View::parse(view.payload()).ok())
        .is_some_and(|packet| {
            side == Side::Inside || context.tables.is_common(packet.destination().into())
        })
}

/// Returns the destination of an IPv6 packet in a unicast frame.
fn destination_v6(frame: &[u8]) -> Option<Ipv6Addr> {
    let frame = ethernet::View::parse(frame).ok()?;
    let is_v6 = frame.ether_type() == ethernet::TYPE_IPV6 && !frame.destination().is_group();
    let packet = is_v6.then(|| ipv6::View::parse(frame.payload()).ok())?;
    packet.map(|packet| packet.destination())
}

fn forward_to_successor(
    context: &Context<'_>,
    side: Side,
    frame: &mut [u8],
    to: PortMacs,
) -> Result<(), DropReason> {
    if to == PortMacs::NOWHERE {
        return Err(DropReason::NotOwner);
    }
    let source = ethernet::View::parse(frame).map_err(|_| DropReason::Runt)?.source();
    if is_member_mac(context, side, source) {
        return Err(DropReason::ForwardedTwice);
    }
    ethernet::set_addresses(frame, to.on(side), context.tables.port_mac(side));
    Ok(())
}

/// Returns whether `source` is the MAC address of another member's port.
pub(crate) fn is_member_mac(context: &Context<'_>, side: Side, source: MacAddr) -> bool {
    context.tables.members.iter().any(|hosts| hosts.on(side) == source)
}
