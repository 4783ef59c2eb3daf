//! Works off packets that waited for a horizon or for a change of owner, without losing those that
//! arrive meanwhile.
//!
//! A backlog can be tens of milliseconds of traffic. Released at full speed, it would overflow the
//! transmit ring, and the receive ring would overflow while the worker is busy with it. So the
//! release pauses while a port refuses frames, and the worker empties its receive rings between two
//! portions. New packets queue up behind the backlog, which therefore shrinks by whatever capacity
//! the worker has to spare.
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

/// The time for which the release of held packets waits for room in a transmit ring. After that,
/// the port counts as overloaded and refused frames are dropped as usual. It is shorter than the
/// time that the controller waits for a suspension.
const TRANSMIT_TIMEOUT_MS: u64 = 50;

/// The time within which a backlog of held packets should be worked off. A backlog that lasts
/// longer means that the worker or a link is overloaded. From then on it is released at full speed,
/// because a standing queue would only add delay.
const CATCH_UP_MS: u64 = 2_000;

/// The growth, in packets, at which a backlog of held packets is assumed not to shrink any more
/// during its release. The number is several receive rings, because a worker that was descheduled
/// takes in a whole ring at once.
const GROWTH_PACKETS_MAX: usize = 1 << 14;

/// The maximum number of extra bursts that a poll receives from a port while held packets are being
/// released. Even at 32 frames each, they exceed what the poll releases.
const FURTHER_BURSTS_MAX: usize = 8;

/// The progress of working off the packets that were held for a change of owner or a sequence
/// number commit.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// The time at which the worker began to release the held packets.
    since: Option<Nanos>,
    /// The last time at which the ports accepted all frames while held packets were being released.
    sent_at: Nanos,
    /// The smallest number of held packets since their release began.
    shortest: usize,
    /// Whether the backlog of held packets grew by [`GROWTH_PACKETS_MAX`] during its release and
    /// has not been worked off since.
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
        self.above_horizon.is_releasing() || self.handover.is_releasing()
    }

    /// Decides whether frames that a port refuses are retried, which lasts until the last released
    /// packet is sent. A capture would record each attempt as a drop, so retries are off during a
    /// capture. `context.lease` must be the plain lease state, not adjusted for a handover.
    pub(crate) fn plan_retries(&mut self, context: &Context<'_>) {
        let has_rest = self.io.is_retrying() && self.io.has_unsent();
        let is_busy = context.lease == LeaseState::Valid && (self.has_backlog() || has_rest);
        let Self { backlog, io, handover, above_horizon, .. } = self;
        let waiting = above_horizon.len() + handover.held.len();
        let restarts = backlog.since.is_none() || handover.held.is_stalled();
        backlog.shortest = if restarts { waiting } else { backlog.shortest.min(waiting) };
        backlog.is_falling_behind = waiting - backlog.shortest > GROWTH_PACKETS_MAX
            || backlog.is_falling_behind && waiting > BURST;
        if backlog.since.is_none() {
            backlog.sent_at = context.now;
        }
        backlog.since = is_busy.then(|| backlog.since.unwrap_or(context.now));
        let retries = backlog.is_catching_up(context.now)
            && context.now.ms_since(backlog.sent_at) < TRANSMIT_TIMEOUT_MS
            && !io.is_tapped();
        // Packets that waited for a horizon never leave to the outside, so a full ring there must
        // not delay them.
        let outside = handover.is_releasing() || io.is_retrying_outside() && has_rest;
        io.retry_refused(retries, outside);
    }

    /// Flushes the transmit queues, and returns whether the ports have room for the next portion of
    /// the held packets that are being released.
    pub(crate) fn may_release(&mut self, context: &Context<'_>) -> bool {
        self.io.flush();
        let is_sent = !self.io.has_unsent();
        if is_sent && self.io.is_retrying() {
            self.backlog.sent_at = context.now;
        }
        is_sent
    }

    /// Empties a receive ring while held packets are being released, and returns the number of
    /// frames. `received` is the length of the port's previous burst.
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
            if received < LONG_BURST {
                break;
            }
            received = self.receive(context, side);
            packets += received;
        }
        packets
    }

    /// Forwards or holds the tunnel traffic at the front of a burst during a handover. This is a
    /// shortcut for [`Self::without_lease`], whose cost would use up the capacity that is
    /// needed to catch up.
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
        let is_plain = |buf: &&P::Buf| is_tunnel_traffic(side, buf.bytes(), context.tables);
        let count = burst.iter().take_while(is_plain).count();
        if let HandoverState::Forwarding { to, .. } = self.handover.handover_state
            && !self.handover.held.has_arrived()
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
