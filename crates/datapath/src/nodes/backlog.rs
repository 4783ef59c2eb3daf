//! Works off packets that waited at the gate or for a change of owner, without losing those that
//! arrive meanwhile.
//!
//! A backlog can be tens of milliseconds of traffic. Released at full speed, it would overflow the
//! transmit ring, and the receive ring would overflow while the worker is busy with it. So the
//! release pauses while a port refuses frames or another worker is behind, and the worker empties
//! its receive rings between two portions. New packets queue up behind the backlog, which therefore
//! shrinks by whatever capacity the worker has to spare.
//!
//! A packet that waited costs more than one that did not, because it has left the caches. A worker
//! that could carry the traffic may therefore fail to catch up. The backlog then takes precedence,
//! so that packets are lost only once.

use crate::control::counters::Metric;
use crate::control::handover::HandoverState;
use crate::control::lease::LeaseState;
use crate::nodes::classify::is_tunnel_traffic;
use crate::nodes::io::LONG_BURST;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_packet::{BURST, Nanos, PacketBuf, Port, Side};

/// The time for which a worker waits for room in a transmit ring while it sends a backlog of queued
/// packets. After that, the port counts as overloaded and refused frames are dropped as usual. It
/// is shorter than the time that the controller waits for a worker to stop in a switchover.
const TRANSMIT_TIMEOUT_MS: u64 = 50;

/// The time within which a worker should clear the packets that it queued for a change of owner or
/// at the gate. If it takes longer, the worker or a link is overloaded. The rest
/// is then sent at full speed, because a standing queue would only add delay.
const CATCH_UP_MS: u64 = 2_000;

/// The number of packets by which a worker's backlog of queued packets may grow while it is being
/// processed, before the worker concludes that it cannot catch up. It equals several receive rings,
/// because a worker that was descheduled takes in a whole ring at once.
const GROWTH_PACKETS_MAX: usize = 1 << 14;

/// The growth of the queue at the gate up to which refused frames are retried. A queue that grows
/// further feeds a link that is too slow, and would delay the packets of all SAs.
const STANDING_PACKETS_MAX: usize = 1 << 11;

/// The maximum number of extra bursts that one poll receives from a port while the worker processes
/// a backlog of queued packets, so that the receive ring does not overflow. Even at 32 frames each,
/// they exceed what the poll takes from the backlog.
const FURTHER_BURSTS_MAX: usize = 8;

/// The progress of working off the packets that were held for a change of owner or at the gate.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// The time at which the worker began to process its backlog of queued packets.
    since: Option<Nanos>,
    /// The last time at which the ports accepted all frames for sending while the worker processed
    /// its backlog of queued packets.
    sent_at: Nanos,
    /// The smallest size, in packets, of the worker's backlog of queued packets since it began to
    /// process them.
    shortest: usize,
    /// Whether the worker's backlog of queued packets grew by more than [`GROWTH_PACKETS_MAX`]
    /// while it was being processed, and has not been cleared since.
    is_falling_behind: bool,
}

impl Backlog {
    #[inline]
    pub(crate) const fn is_draining(&self) -> bool {
        self.since.is_some()
    }

    fn is_catching_up(&self, now: Nanos) -> bool {
        self.since.is_some_and(|since| now.ms_since(since) < CATCH_UP_MS)
    }
}

impl<P: Port> Nodes<P> {
    fn has_backlog(&self) -> bool {
        self.gate.is_releasing() || self.handover.is_releasing()
    }

    /// Decides whether frames that a full transmit ring refuses are retried instead of dropped.
    /// Retries apply while the worker clears a backlog of queued packets, until the last one is
    /// sent. They are off during a packet capture, which would record each attempt as a drop.
    /// `context.lease` must be the actual lease state, not adjusted for a handover.
    pub(crate) fn plan_retries(&mut self, context: &Context<'_>) {
        let has_rest = self.io.is_retrying() && self.io.has_unsent()
            || self.io.is_retrying_outside() && self.sharing.has_batches();
        let is_busy = context.lease == LeaseState::Valid && (self.has_backlog() || has_rest);
        let Self { backlog, io, handover, gate, .. } = self;
        let waiting = gate.len() + handover.held.len();
        let restarts = backlog.since.is_none();
        backlog.shortest = if restarts { waiting } else { backlog.shortest.min(waiting) };
        backlog.is_falling_behind = waiting - backlog.shortest > GROWTH_PACKETS_MAX
            || backlog.is_falling_behind && waiting > BURST;
        if backlog.since.is_none() {
            backlog.sent_at = context.now;
        }
        backlog.since = is_busy.then(|| backlog.since.unwrap_or(context.now));
        let retries = backlog.is_catching_up(context.now)
            && context.now.ms_since(backlog.sent_at) < TRANSMIT_TIMEOUT_MS
            && (handover.is_releasing() || waiting - backlog.shortest <= STANDING_PACKETS_MAX)
            && !io.is_tapped();
        // Packets that waited at the gate never leave to the outside, so a full ring there must
        // not delay them.
        let outside = handover.is_releasing() || io.is_retrying_outside() && has_rest;
        io.retry_refused(retries, outside);
    }

    /// Flushes the transmit queues, and returns whether the ports accepted all frames, so that the
    /// worker may process the next portion of its backlog of queued packets.
    pub(crate) fn may_release(&mut self, context: &Context<'_>) -> bool {
        self.io.flush();
        let is_sent = !self.io.has_unsent();
        if is_sent && self.io.is_retrying() {
            self.backlog.sent_at = context.now;
        }
        is_sent
    }

    /// Receives extra bursts from a port while the worker processes a backlog of queued packets, so
    /// that the receive ring does not overflow. Returns the number of frames. `received` is the
    /// length of the port's previous burst.
    #[inline(never)]
    pub(crate) fn receive_behind_backlog(
        &mut self,
        context: &Context<'_>,
        side: Side,
        mut received: usize,
    ) -> usize {
        if !self.has_backlog()
            || self.backlog.is_falling_behind
            || !self.backlog.is_catching_up(context.now)
        {
            return 0;
        }
        let mut packets = 0;
        for _ in 0..FURTHER_BURSTS_MAX {
            if received < LONG_BURST || self.sharing.is_paused && context.lease == LeaseState::Valid
            {
                break;
            }
            received = self.receive(context, side);
            packets += received;
        }
        packets
    }

    /// During a switchover, forwards the tunnel traffic at the front of a burst to the next owner,
    /// or queues it. This is a shortcut for [`Self::without_lease`], which is too slow to let the
    /// worker catch up with its queue.
    #[inline(never)]
    pub(crate) fn keep_tunnel_traffic(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
    ) {
        if self.io.is_tapped() || self.handover.handover_state == HandoverState::Serving {
            return;
        }
        if !context.tables.direct.is_empty() {
            self.take_direct(context, side, burst);
        }
        let is_plain = |buf: &&P::Buf| is_tunnel_traffic(side, buf.bytes(), context.tables);
        let count = burst.iter().take_while(is_plain).count();
        if let HandoverState::Forwarding { to, .. } = self.handover.handover_state
            && self.handover.held.is_empty()
        {
            return burst.drain(..count).for_each(|buf| self.pass_frame(context, side, buf, to));
        }
        let count = count.min(self.handover.held.room(self.free_holding_buffers()));
        for buf in burst.drain(..count) {
            self.handover.held.push(side, context.now, buf, &mut self.parking);
        }
        context.counters.add(Metric::Held, count as u64);
    }
}
