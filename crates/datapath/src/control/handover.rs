//! Packet handling in a worker while the ownership moves to another member.
//!
//! ```text
//!      old owner                                     new owner
//!   Suspend --> Forwarding: forward frames     Hold --> Holding: queue frames in order,
//!               as they are, empty the gate,            within size and time limits
//!               report `Stopped`                          | Serve
//!                 | Serve, or timeout                   Releasing: queued frames first
//!                 v                                       v
//!               Serving                                 Serving
//! ```
//!
//! All of this code is behind the branch for frames without a lease, so it adds no per-packet cost
//! in normal operation. It only avoids loss: the new owner gets its sequence numbers as after a crash.
//!
//! A frame is forwarded as it arrived, before decryption or encryption. Only its MAC addresses
//! change, to go from this member's port to the other member's. A frame that comes from a member's
//! port was already forwarded and is not forwarded again, so frames cannot loop between members.

use crate::control::command::WorkerEvent;
use crate::control::counters::Metric;
use crate::control::lease::LeaseState;
use crate::control::tables::PortMacs;
use crate::state::switchover_queue::HeldFrames;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::{BURST, MacAddr, Nanos, PacketBuf, Port, Side, ethernet, ipv4, ipv6};
use std::net::Ipv6Addr;

/// The longest time for which a suspended worker waits for a majority. It is shorter
/// than the time that the controller waits for the worker.
const REPORT_WAIT_MS: u64 = 70;

/// The number of bursts of frames, queued during a change of owner, that one poll processes. It
/// drains the queue quickly without starving the ports.
const RELEASED_BURSTS_PER_POLL: usize = 4;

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
    /// The frames that the worker queued during a switchover are being processed, and new packets
    /// are queued behind them.
    Releasing,
}

/// A worker's switchover state, with its queue of frames.
#[derive(Debug)]
pub(crate) struct Handover<B> {
    pub(crate) handover_state: HandoverState,
    pub(crate) held: HeldFrames<B>,
    /// Whether queued frames or the report remain for the next poll.
    has_more_to_process: bool,
    /// The number of the switchover for which [`WorkerEvent::Stopped`] is still to be reported.
    reporting: Option<u64>,
    /// The time at which the report stops waiting for the packets at the gate.
    report_by: Option<Nanos>,
    forwarded: u64,
}

impl<B> Handover<B> {
    pub(crate) fn new(budget: usize, buffers: usize) -> Self {
        Self {
            handover_state: HandoverState::Serving,
            held: HeldFrames::new(budget, buffers),
            has_more_to_process: false,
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

    /// Stops processing packets for a switchover, and starts forwarding frames to the next owner.
    pub(crate) fn suspend(&mut self, number: u64, to: PortMacs, until: Nanos) {
        self.forward(to, until);
        (self.reporting, self.report_by) = (Some(number), None);
        self.forwarded = 0;
    }

    /// Returns whether the stop remains to be reported or queued frames to be processed, in which
    /// case the worker must not sleep.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_more_to_process
    }

    /// Returns whether the worker may deliver the packets that wait at the gate.
    pub(crate) fn delivers_decrypted(&self) -> bool {
        match self.handover_state {
            HandoverState::Forwarding { .. } => self.reporting.is_some(),
            HandoverState::Holding { .. } => false,
            HandoverState::Serving | HandoverState::Releasing => true,
        }
    }

    /// Returns whether frames queued during a change of owner wait to be processed by this worker.
    pub(crate) fn is_releasing(&self) -> bool {
        matches!(self.handover_state, HandoverState::Releasing) && !self.held.is_empty()
    }

    /// Cancels the report that the worker has stopped, because the ownership has ended.
    pub(crate) fn cancel_report(&mut self) {
        self.reporting = None;
    }

    /// Starts forwarding frames to the member `to`, beginning with the queued frames.
    pub(crate) fn forward(&mut self, to: PortMacs, until: Nanos) {
        self.handover_state = HandoverState::Forwarding { to, until };
    }

    /// Makes the worker queue arriving frames for a switchover, with the deadline `until`.
    pub(crate) fn hold(&mut self, until: Nanos) {
        self.handover_state = HandoverState::Holding { until };
    }

    /// Ends a switchover and returns the worker to normal operation, after the queued frames have
    /// been processed.
    pub(crate) fn serve(&mut self) {
        self.reporting = None;
        self.handover_state =
            if self.held.is_empty() { HandoverState::Serving } else { HandoverState::Releasing };
    }

    /// Adjusts the actual state of the ownership lease for a switchover in progress. Returns two
    /// states: the first decides whether the worker may process packets, and the second whether it
    /// may send anything at all.
    pub(crate) fn effective_lease(&self, lease: LeaseState) -> (LeaseState, LeaseState) {
        match self.handover_state {
            HandoverState::Serving => (lease, lease),
            HandoverState::Forwarding { .. } => (LeaseState::None, LeaseState::None),
            HandoverState::Holding { .. } | HandoverState::Releasing => (LeaseState::None, lease),
        }
    }
}

impl<P: Port> Nodes<P> {
    /// Returns how many of the buffers reserved for holding packets are free, that is, neither
    /// queued for a change of owner nor waiting at the gate or for a NAT port.
    pub(crate) fn free_holding_buffers(&self) -> usize {
        self.holding_budget
            .saturating_sub(self.handover.held.len() + self.gate.len() + self.port_queue.len())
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
                if is_overdue && !self.gate.has_work(self.sad.term()) {
                    self.gate.discard_all();
                }
                let may_report = self.gate.len() == 0 && !self.sharing.has_batches();
                if may_report {
                    self.report_stopped(context);
                }
                if context.now >= until {
                    self.drop_held(context);
                } else {
                    self.process_held(|nodes, side, buf| nodes.pass_frame(context, side, buf, to));
                }
                self.handover.has_more_to_process |=
                    (may_report || is_overdue) && self.handover.reporting.is_some();
            }
            HandoverState::Holding { until } if context.now >= until => self.drop_held(context),
            HandoverState::Holding { .. } => {}
            HandoverState::Releasing if leased => {
                self.release(context);
                self.handover.serve();
            }
            HandoverState::Releasing => self.drop_held(context),
        }
        if self.handover.held.is_empty() {
            self.parking.reset();
            self.handover.held.forget_direct();
        }
    }

    fn release(&mut self, context: &Context<'_>) {
        self.io.mark_leased();
        if let Some(since) = self.handover.held.arrived_since() {
            self.events.note_backlog(since, context.now);
        }
        self.plan_retries(context);
        for _ in 0..RELEASED_BURSTS_PER_POLL {
            if self.handover.held.is_empty()
                || self.sharing.is_paused
                // Handing packets off is faster than encrypting them.
                || self.io.is_retrying() && self.handoff.is_congested()
                || !self.may_release(context)
            {
                break;
            }
            for (side, burst) in &mut self.next_held_bursts() {
                if !burst.is_empty() {
                    self.dispatch(context, *side, burst, Origin::Port);
                }
            }
        }
        self.handover.has_more_to_process = !self.handover.held.is_empty();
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
        self.handover.has_more_to_process = !self.handover.held.is_empty();
    }

    /// Drops all frames queued for a change of owner and returns to normal operation.
    fn drop_held(&mut self, context: &Context<'_>) {
        let late = self.handover.held.clear();
        context.counters.drop_packets(DropReason::HoldExpired, late);
        self.handover.serve();
    }

    /// Reports that the worker has stopped, once its last frames have left under the lease.
    fn report_stopped(&mut self, context: &Context<'_>) {
        if let Some(number) = self.handover.reporting
            && self.may_release(context)
            && self.events.raise(WorkerEvent::Stopped(number), context.counters)
        {
            self.handover.reporting = None;
            // The controller now ends the lease, which must not stop the forwarded frames.
            self.io.retry_refused(false, false);
            self.io.begin();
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
            _ => self.forward_or_hold(context, side, buf),
        }
    }

    /// Treats a frame of a direct client's connection like [`Self::without_lease`], but queues it only
    /// within the share of those clients.
    pub(crate) fn direct_without_lease(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: P::Buf,
        reason: DropReason,
    ) {
        let Handover { handover_state, held, .. } = &mut self.handover;
        if *handover_state == HandoverState::Serving {
            context.drop_packet(reason);
        } else if held.reserve_direct() {
            self.forward_or_hold(context, side, buf);
        } else {
            context.drop_packet(DropReason::DirectHoldFull);
        }
    }

    fn forward_or_hold(&mut self, context: &Context<'_>, side: Side, buf: P::Buf) {
        match self.handover.handover_state {
            // Forward directly only if nothing is queued, to preserve the order.
            HandoverState::Forwarding { to, .. } if self.handover.held.is_empty() => {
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
#[inline]
pub(crate) fn is_member_mac(context: &Context<'_>, side: Side, source: MacAddr) -> bool {
    context.tables.members.iter().any(|hosts| hosts.on(side) == source)
}
