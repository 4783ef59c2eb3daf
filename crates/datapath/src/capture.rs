//! Packet capture.
//!
//! ```text
//!   burst --> matches? --no--> processed as a batch
//!                |yes
//!                v
//!             copied, processed alone: any drop counted meanwhile is this packet's
//!                |
//!   Tap --full slots--> CaptureReader --> operator
//!       <--free slots--
//! ```
//!
//! Guarantees:
//! * Without a capture, the only cost to a worker is one check per burst.
//! * During a capture, a worker copies at most [`COPIES_PER_BURST`] packets of each burst,
//!   truncated to the slot size. It never waits or allocates: if no slot is free, the packet is
//!   counted as missed and processed normally.
//! * Packets are copied as they appear on the wire: encrypted outside and in cleartext inside.
//!   Copies contain no keys.
//! * Packets stay in order.
//! * A packet that is handed off is captured by the receiving worker, and a held packet is captured
//!   when it is processed. A packet at the gate is held decrypted, so it is copied on arrival
//!   and reported once its outcome is known.
//! * If ports are translated, cleartext has changed by the time it is handed off. The first worker
//!   then captures it, and the receiving worker does so again only if it drops the packet.

mod filter;

pub use filter::{CaptureFate, CaptureFilter, CaptureProtocol};

use crate::control::counters::{Counters, Metric};
use crate::control::ring::{RingReceiver, RingSender, ring};
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::{BURST, Nanos, PacketBuf, Port, Side, ethernet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of packets captured per burst. Each is processed alone, which costs more than
/// batch processing.
pub const COPIES_PER_BURST: usize = 16;

/// A capture slot, which holds a copy of one packet.
pub struct Captured {
    /// The time at which the captured packet was received or sent.
    pub at: Nanos,
    /// The side (outside or inside) on which the captured packet was received or sent.
    pub side: Side,
    /// Whether the captured packet was sent rather than received.
    pub sent: bool,
    /// The drop reason, if the captured packet was dropped.
    pub reason: Option<DropReason>,
    /// The captured frame's length in bytes before truncation, including the Ethernet header.
    pub len: usize,
    copied: usize,
    room: Box<[u8]>,
}

impl Captured {
    fn new(room: usize) -> Self {
        let room = vec![0; room].into();
        let (at, side) = (Nanos::ZERO, Side::Outside);
        Self { at, side, sent: false, reason: None, len: 0, copied: 0, room }
    }

    /// Returns the captured bytes of the frame, which may be truncated.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.room.get(..self.copied).unwrap_or_default()
    }

    fn copy(&mut self, side: Side, sent: bool, at: Nanos, frame: &[u8]) {
        self.copied = frame.len().min(self.room.len());
        for (to, from) in self.room.iter_mut().zip(frame) {
            *to = *from;
        }
        (self.side, self.sent, self.at) = (side, sent, at);
        (self.len, self.reason) = (frame.len(), None);
    }
}

impl fmt::Debug for Captured {
    /// Omits the packet's bytes, which may be cleartext.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, side, sent, reason, len, .. } = self;
        write!(f, "Captured({len} octets, {side:?}, sent: {sent}, at {at:?}, {reason:?})")
    }
}

/// The packet capture statistics of the outside or the inside port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CaptureCount {
    /// Packets that the packet capture copied.
    pub copied: u64,
    /// Packets whose headers matched the capture filter but that were not copied, because their
    /// burst had too many matches or no slot was free.
    pub missed: u64,
}

/// The packet capture's counters, indexed by [`Side::index`]. Only the worker writes to them.
#[derive(Debug, Default)]
struct Counts {
    copied: [AtomicU64; 2],
    missed: [AtomicU64; 2],
}

impl Counts {
    fn add_one(cells: &[AtomicU64; 2], side: Side) {
        if let Some(cell) = cells.get(side.index()) {
            cell.store(cell.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        }
    }
}

/// Creates a capture tap for one worker, and its reader. The tap has `slots` slots, each of which
/// holds up to `snap_len` bytes of a packet.
#[must_use]
pub fn tap(filter: CaptureFilter, snap_len: usize, slots: usize) -> (Tap, CaptureReader) {
    let (giver, free) = ring(slots);
    let (full, taker) = ring(slots);
    for _ in 0..slots {
        // The ring has room for every slot.
        let _given = giver.push(Box::new(Captured::new(snap_len)));
    }
    let counts = Arc::new(Counts::default());
    let reader = CaptureReader { full: taker, free: giver, counts: Arc::clone(&counts) };
    (Tap { filter, free, full, spares: Vec::with_capacity(slots), counts }, reader)
}

/// The worker's end of a packet capture, which passes copies of matching packets to the operator's
/// reader.
pub struct Tap {
    filter: CaptureFilter,
    free: RingReceiver<Box<Captured>>,
    full: RingSender<Box<Captured>>,
    /// Packet capture buffers that can be reused, because their packets were never passed to the
    /// operator's reader. The vector has capacity for all buffers.
    #[expect(clippy::vec_box, reason = "the rings take them boxed")]
    spares: Vec<Box<Captured>>,
    counts: Arc<Counts>,
}

impl fmt::Debug for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tap").field("filter", &self.filter).finish_non_exhaustive()
    }
}

/// The operator's end of a packet capture, which receives the packets that a worker has copied.
pub struct CaptureReader {
    full: RingReceiver<Box<Captured>>,
    free: RingSender<Box<Captured>>,
    counts: Arc<Counts>,
}

impl fmt::Debug for CaptureReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaptureReader").field("waiting", &self.full.len()).finish_non_exhaustive()
    }
}

impl CaptureReader {
    /// Passes the oldest captured packet to the callback, and frees its capture slot.
    pub fn next<R>(&self, look: impl FnOnce(&Captured) -> R) -> Option<R> {
        let captured = self.full.pop()?;
        let seen = look(&captured);
        // The ring has room for every slot.
        let _given = self.free.push(captured);
        Some(seen)
    }

    /// Returns the capture statistics of the outside or the inside port.
    #[must_use]
    pub fn count(&self, side: Side) -> CaptureCount {
        let load = |cells: &[AtomicU64; 2]| {
            cells.get(side.index()).map_or(0, |cell| cell.load(Ordering::Relaxed))
        };
        CaptureCount { copied: load(&self.counts.copied), missed: load(&self.counts.missed) }
    }
}

impl Tap {
    /// Copies a frame into a free capture slot. Counts a miss and returns `None` if no slot is
    /// free.
    fn copy(&mut self, side: Side, sent: bool, at: Nanos, frame: &[u8]) -> Option<Box<Captured>> {
        let Some(mut slot) = self.spares.pop().or_else(|| self.free.pop()) else {
            Counts::add_one(&self.counts.missed, side);
            return None;
        };
        slot.copy(side, sent, at, frame);
        Some(slot)
    }

    /// Passes a captured packet to the operator's reader if the packet's outcome (forwarded or
    /// dropped) matches the capture filter.
    pub(crate) fn settle(&mut self, mut copy: Box<Captured>, reason: Option<DropReason>) {
        copy.reason = reason;
        if !self.filter.fate.is(reason) {
            return self.spares.push(copy);
        }
        Counts::add_one(&self.counts.copied, copy.side);
        // The ring has room for every slot.
        self.spares.extend(self.full.push(copy).err());
    }

    /// Frees the capture slot of a packet whose outcome will never be reported, and counts the
    /// packet as missed by the capture.
    fn give_up(&mut self, copy: Box<Captured>) {
        Counts::add_one(&self.counts.missed, copy.side);
        self.spares.push(copy);
    }

    /// Copies a received frame if it matches the capture filter. `copied` counts the copies made
    /// from the current burst.
    fn copy_received(
        &mut self,
        side: Side,
        at: Nanos,
        frame: &[u8],
        copied: &mut usize,
    ) -> Option<Box<Captured>> {
        if !self.filter.matches(side, frame) {
            return None;
        }
        if *copied == COPIES_PER_BURST {
            Counts::add_one(&self.counts.missed, side);
            return None;
        }
        *copied += 1;
        self.copy(side, false, at, frame)
    }

    /// Sends a burst and captures the frames that match the filter.
    #[cold]
    pub(crate) fn send<P: Port>(
        &mut self,
        side: Side,
        now: Nanos,
        port: &mut P,
        burst: &mut ArrayVec<P::Buf, BURST>,
    ) -> usize {
        let copies = self.copy_outgoing(side, now, burst);
        let sent = port.tx(burst);
        for (at, copy) in copies {
            self.settle(copy, (at >= sent).then_some(DropReason::TxFull));
        }
        sent
    }

    /// Captures the matching frames of a burst that is dropped because the ownership lease has
    /// expired.
    #[cold]
    pub(crate) fn refuse<B: PacketBuf>(&mut self, side: Side, now: Nanos, burst: &[B]) {
        for (_, copy) in self.copy_outgoing(side, now, burst) {
            self.settle(copy, Some(DropReason::LeaseExpired));
        }
    }

    /// Copies the frames of an outgoing burst that match the capture filter, and returns each copy
    /// with its index in the burst.
    fn copy_outgoing<B: PacketBuf>(
        &mut self,
        side: Side,
        now: Nanos,
        burst: &[B],
    ) -> ArrayVec<(usize, Box<Captured>), COPIES_PER_BURST> {
        let mut copies = ArrayVec::new();
        for (at, buf) in burst.iter().enumerate() {
            if !self.filter.matches(side, buf.bytes()) {
                continue;
            }
            if copies.is_full() {
                Counts::add_one(&self.counts.missed, side);
            } else if let Some(copy) = self.copy(side, true, now, buf.bytes()) {
                copies.push((at, copy));
            }
        }
        copies
    }
}

impl<P: Port> Nodes<P> {
    /// Processes a burst of received packets while a packet capture is running.
    #[cold]
    pub(crate) fn dispatch_tapped(
        &mut self,
        context: &Context<'_>,
        side: Side,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        let mut together = ArrayVec::new();
        let mut copied = 0;
        let tables = context.tables;
        let is_translated = side == Side::Inside
            && (!tables.mapped_ports.is_empty() || tables.services.map.has_target_ports());
        for buf in burst.drain(..) {
            // Another worker's ICMP error for a peer was never on the inside network.
            let is_generated = (side, origin) == (Side::Inside, Origin::OtherWorker)
                && ethernet::View::parse(buf.bytes())
                    .is_ok_and(|it| it.source() == tables.inside_mac);
            let copy = self.io.tap().filter(|_| !is_generated).and_then(|(tap, now)| {
                tap.copy_received(side, now.max(context.now), buf.bytes(), &mut copied)
            });
            let Some(copy) = copy else {
                together.push(buf);
                continue;
            };
            if !together.is_empty() {
                self.process(context, side, &mut together, origin);
            }
            let outcome = self.outcome_of(context, |nodes| {
                nodes.process(context, side, &mut ArrayVec::from_iter([buf]), origin);
            });
            let outcome = match (outcome, origin) {
                (Outcome::HandedOff, Origin::Port) if is_translated => Outcome::Passed,
                (Outcome::Passed, Origin::OtherWorker) if is_translated => Outcome::HandedOff,
                (outcome, _) => outcome,
            };
            self.record(copy, outcome);
        }
        if !together.is_empty() {
            self.process(context, side, &mut together, origin);
        }
    }

    /// Processes one packet with the callback, and passes its captured copy to the packet capture
    /// together with what happened to the packet.
    pub(crate) fn watch(
        &mut self,
        context: &Context<'_>,
        copy: Box<Captured>,
        process: impl FnOnce(&mut Self),
    ) {
        let outcome = self.outcome_of(context, process);
        self.record(copy, outcome);
    }

    fn outcome_of(&mut self, context: &Context<'_>, process: impl FnOnce(&mut Self)) -> Outcome {
        // Handoffs are counted when they are flushed, and those of earlier packets must not count.
        self.send_handed_off(context);
        let before = CounterSnapshot::of(context.counters);
        process(self);
        self.send_handed_off(context);
        before.outcome(context.counters)
    }

    fn record(&mut self, copy: Box<Captured>, outcome: Outcome) {
        let Some((tap, _)) = self.io.tap() else { return };
        match outcome {
            Outcome::AtGate => self.gate.watch_newest(copy),
            Outcome::Deferred | Outcome::HandedOff => tap.spares.push(copy),
            Outcome::Dropped(reason) => tap.settle(copy, Some(reason)),
            Outcome::Passed => tap.settle(copy, None),
        }
    }

    /// Starts, replaces or stops the packet capture, and returns the previous tap.
    pub(crate) fn set_tap(&mut self, tap: Option<Box<Tap>>) -> Option<Box<Tap>> {
        let mut before = self.io.set_tap(tap);
        if let Some(before) = &mut before {
            // The copies of held packets are slots of the previous tap.
            self.gate.take_copies().for_each(|copy| before.give_up(copy));
        }
        before
    }
}

/// The outcome of a captured packet, which is processed separately from its burst.
enum Outcome {
    Passed,
    Dropped(DropReason),
    /// Another worker captures the packet.
    HandedOff,
    /// The packet was queued unmodified for later processing.
    Deferred,
    /// The packet is held until a majority has its sequence number.
    AtGate,
}

/// A snapshot of the worker's counters before a captured packet is processed. The change of the
/// counters reveals what happened to the packet.
struct CounterSnapshot {
    drops: [u64; DropReason::COUNT],
    held: u64,
    handed_off: u64,
    at_gate: u64,
}

impl CounterSnapshot {
    fn of(counters: &Counters) -> Self {
        let mut drops = [0; DropReason::COUNT];
        for (drops, reason) in drops.iter_mut().zip(DropReason::ALL) {
            *drops = counters.dropped(*reason);
        }
        Self {
            drops,
            held: counters.metric(Metric::Held),
            handed_off: counters.metric(Metric::HandedOff),
            at_gate: counters.metric(Metric::Ahead),
        }
    }

    fn outcome(&self, counters: &Counters) -> Outcome {
        if counters.metric(Metric::Held) != self.held {
            return Outcome::Deferred;
        }
        if counters.metric(Metric::Ahead) != self.at_gate {
            return Outcome::AtGate;
        }
        // A drop comes first, because the ICMP error about a dropped packet may be handed off.
        let is_handed_off = counters.metric(Metric::HandedOff) != self.handed_off;
        let counted = DropReason::ALL.iter().zip(&self.drops);
        // A `TxFull` drop belongs to a packet that was queued earlier.
        let own = counted.filter(|(reason, _)| **reason != DropReason::TxFull);
        own.filter(|(reason, before)| counters.dropped(**reason) != **before)
            .map(|(reason, _)| Outcome::Dropped(*reason))
            .next()
            .unwrap_or(if is_handed_off { Outcome::HandedOff } else { Outcome::Passed })
    }
}
