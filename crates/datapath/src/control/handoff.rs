//! The ways between workers, for packets that met the wrong one.
//!
//! ```text
//!   a poll's packets for worker n, by kind --> bundles --end of the poll--> inbox of n --> treated as bursts
//!                                                 '------------<-- spares <--------------------------'
//! ```
//!
//! A queue between threads costs by the element, not by its size: so packets cross in bundles. These are made once and
//! passed by their addresses, so that only what is in them crosses.

use crate::nodes::classify::InnerPacket;
use arrayvec::ArrayVec;
use crossbeam::queue::ArrayQueue;
use crossbeam::utils::CachePadded;
use holdfast_ipsec::Spi;
use holdfast_packet::BURST;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Packets that may wait for one worker.
pub const HANDOFF_RING: usize = 1024;

/// Empty bundles that a worker keeps for itself: where packets go both ways, it asks for no others.
const OWN_SPARES: usize = 8;

/// What the packets of a bundle are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Frames from outside, as they came.
    Esp,
    /// Frames from inside with IPv4, each with its [`Finding`].
    ClearV4,
    /// The same with IPv6.
    ClearV6,
}

impl Kind {
    pub(crate) const COUNT: usize = 3;
}

/// What the first worker found of a packet from inside.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Finding {
    /// The SA that its policy names.
    pub(crate) spi: Spi,
    pub(crate) inner: InnerPacket,
}

/// Packets of one kind for one worker.
#[derive(Debug)]
pub(crate) struct Bundle<B> {
    pub(crate) kind: Kind,
    /// Of the tables by which they were judged.
    pub(crate) generation: u64,
    pub(crate) packets: ArrayVec<B, BURST>,
    /// One for each packet from inside.
    pub(crate) findings: ArrayVec<Finding, BURST>,
}

impl<B> Bundle<B> {
    /// Whether another of its kind may be treated with it, as one burst.
    pub(crate) fn can_take(&self, other: &Self) -> bool {
        self.generation == other.generation
            && self.packets.remaining_capacity() >= other.packets.len()
    }

    /// Empties one that it [can take](Self::can_take).
    pub(crate) fn take_from(&mut self, other: &mut Self) {
        self.packets.extend(other.packets.drain(..));
        self.findings.extend(other.findings.drain(..));
    }
}

/// What waits for one worker.
struct Inbox<B> {
    bundles: ArrayQueue<Box<Bundle<B>>>,
    /// In all bundles that are there or on their way.
    packets: CachePadded<AtomicUsize>,
}

impl<B> Inbox<B> {
    fn new() -> Self {
        Self { bundles: ArrayQueue::new(HANDOFF_RING), packets: CachePadded::default() }
    }

    /// Puts a bundle in; gives it back if there is no room.
    fn push(&self, bundle: Box<Bundle<B>>) -> Result<(), Box<Bundle<B>>> {
        let packets = bundle.packets.len();
        let waiting = self.packets.fetch_add(packets, Ordering::Relaxed);
        let has_room = waiting + packets <= HANDOFF_RING;
        let pushed = if has_room { self.bundles.push(bundle) } else { Err(bundle) };
        if pushed.is_err() {
            self.packets.fetch_sub(packets, Ordering::Relaxed);
        }
        pushed
    }
}

/// What became of packets for other workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sent {
    pub(crate) packets: usize,
    /// Those for which there was no room, or no such worker: they are gone.
    pub(crate) refused: usize,
}

/// A bundle of each kind, if there is one.
pub(crate) type OfEachKind<B> = [Option<Box<Bundle<B>>>; Kind::COUNT];

/// One worker's place in the mesh: its own inbox and everybody's.
///
/// An SA lives on exactly one worker. A packet of it that a NIC queue gave to another worker
/// crosses once; a packet that would have to cross twice is dropped, so none can circle.
pub struct Handoff<B> {
    own: usize,
    inboxes: Arc<[Inbox<B>]>,
    own_spares: ArrayVec<Box<Bundle<B>>, OWN_SPARES>,
    /// Of all workers: enough for every inbox to be full of single packets.
    spares: Arc<ArrayQueue<Box<Bundle<B>>>>,
    /// Of this poll, by worker.
    outgoing: Box<[OfEachKind<B>]>,
    has_outgoing: bool,
    /// Since the last [`flush`](Self::flush).
    sent: Sent,
}

impl<B> Handoff<B> {
    /// The places of `workers` workers (at least one), in order of their numbers.
    pub fn mesh(workers: u32) -> Vec<Self> {
        let workers = workers.max(1) as usize;
        let inboxes: Arc<[_]> = (0..workers).map(|_| Inbox::new()).collect();
        // Beside its inbox a worker has its spares, what it sends, and what it treats.
        let of_each = HANDOFF_RING + OWN_SPARES + (workers + 2) * Kind::COUNT;
        let spares = Arc::new(ArrayQueue::new(workers * of_each));
        while workers > 1 && !spares.is_full() {
            let (packets, findings) = (ArrayVec::new(), ArrayVec::new());
            let _ =
                spares.push(Box::new(Bundle { kind: Kind::Esp, generation: 0, packets, findings }));
        }
        let place = |own| Self {
            own,
            inboxes: Arc::clone(&inboxes),
            own_spares: ArrayVec::new(),
            spares: Arc::clone(&spares),
            outgoing: (0..workers).map(|_| Default::default()).collect(),
            has_outgoing: false,
            sent: Sent::default(),
        };
        (0..workers).map(place).collect()
    }

    /// How many workers there are.
    pub fn workers(&self) -> u32 {
        u32::try_from(self.inboxes.len()).unwrap_or(u32::MAX)
    }

    /// This worker's number.
    pub fn own(&self) -> u32 {
        u32::try_from(self.own).unwrap_or(u32::MAX)
    }

    /// Keeps a packet for `worker` until the [end of the poll](Self::flush), or until there is a burst of them.
    /// `generation` is that of this poll's tables.
    #[inline(always)]
    pub(crate) fn give(
        &mut self,
        (worker, kind): (u32, Kind),
        generation: u64,
        packet: B,
        finding: Option<Finding>,
    ) {
        let open = self.open_mut(worker, kind).and_then(Option::as_deref_mut);
        let bundle = match open.filter(|bundle| !bundle.packets.is_full()) {
            Some(bundle) => Some(bundle),
            None => self.begin(worker, kind, generation),
        };
        if let Some(bundle) = bundle {
            bundle.packets.push(packet);
            if let Some(finding) = finding {
                bundle.findings.push(finding);
            }
        }
    }

    #[inline]
    fn open_mut(&mut self, worker: u32, kind: Kind) -> Option<&mut Option<Box<Bundle<B>>>> {
        self.outgoing.get_mut(worker as usize)?.get_mut(kind as usize)
    }

    /// Sends the bundle that is full, and begins another. Without one, a packet counts as refused.
    #[inline(never)]
    fn begin(&mut self, worker: u32, kind: Kind, generation: u64) -> Option<&mut Bundle<B>> {
        self.has_outgoing = true;
        if let Some(full) = self.open_mut(worker, kind).and_then(Option::take) {
            self.send(worker as usize, full);
        }
        let Self { outgoing, own_spares, spares, sent, .. } = self;
        let open = outgoing.get_mut(worker as usize).and_then(|it| it.get_mut(kind as usize));
        let bundle = open.and_then(|open| {
            let mut bundle = own_spares.pop().or_else(|| spares.pop())?;
            (bundle.kind, bundle.generation) = (kind, generation);
            Some(&mut **open.insert(bundle))
        });
        sent.refused += usize::from(bundle.is_none());
        bundle
    }

    /// Whether packets of this poll are to be sent.
    #[inline]
    pub(crate) const fn has_outgoing(&self) -> bool {
        self.has_outgoing
    }

    /// Sends all that was kept for others, and tells what became of all that was given since the last time.
    pub(crate) fn flush(&mut self) -> Sent {
        self.has_outgoing = false;
        for worker in 0..self.outgoing.len() {
            let bundles = self.outgoing.get_mut(worker).map(std::mem::take).unwrap_or_default();
            bundles.into_iter().flatten().for_each(|bundle| self.send(worker, bundle));
        }
        std::mem::take(&mut self.sent)
    }

    fn send(&mut self, worker: usize, bundle: Box<Bundle<B>>) {
        let packets = bundle.packets.len();
        let pushed = match self.inboxes.get(worker) {
            Some(inbox) => inbox.push(bundle),
            None => Err(bundle),
        };
        match pushed {
            Ok(()) => self.sent.packets += packets,
            Err(bundle) => {
                self.sent.refused += packets;
                self.give_back(bundle);
            }
        }
    }

    /// True when nothing waits for this worker.
    pub(crate) fn is_empty(&self) -> bool {
        // Looking costs less than trying, and an inbox is mostly empty.
        self.inboxes.get(self.own).is_none_or(|own| own.packets.load(Ordering::Relaxed) == 0)
    }

    /// Takes the oldest bundle given to this worker, which is to be [given back](Self::give_back).
    pub(crate) fn take(&self) -> Option<Box<Bundle<B>>> {
        let own = self.inboxes.get(self.own).filter(|_| !self.is_empty())?;
        let bundle = own.bundles.pop()?;
        own.packets.fetch_sub(bundle.packets.len(), Ordering::Relaxed);
        Some(bundle)
    }

    /// Makes a spare of a bundle; packets that are still in it are gone.
    pub(crate) fn give_back(&mut self, mut bundle: Box<Bundle<B>>) {
        bundle.packets.clear();
        bundle.findings.clear();
        if let Err(one_too_many) = self.own_spares.try_push(bundle) {
            // There is room for all that were made.
            let _ = self.spares.push(one_too_many.element());
        }
    }
}

impl<B> fmt::Debug for Handoff<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handoff(worker {} of {})", self.own, self.inboxes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn give(from: &mut Handoff<usize>, worker: u32, packets: std::ops::Range<usize>) -> Sent {
        packets.for_each(|packet| from.give((worker, Kind::Esp), 1, packet, None));
        from.flush()
    }

    fn take_all(to: &mut Handoff<usize>) -> Vec<usize> {
        let mut packets = Vec::new();
        while let Some(mut bundle) = to.take() {
            packets.extend(bundle.packets.drain(..));
            to.give_back(bundle);
        }
        packets
    }

    #[test]
    fn packets_reach_the_named_worker_in_order() {
        let mut mesh = Handoff::mesh(2);
        assert_eq!(give(&mut mesh[0], 1, 0..100), Sent { packets: 100, refused: 0 });
        assert!(mesh[0].take().is_none());
        assert_eq!(take_all(&mut mesh[1]), (0..100).collect::<Vec<_>>());
        assert!(mesh[1].is_empty());
    }

    #[test]
    fn a_full_inbox_and_a_missing_worker_refuse() {
        let mut mesh = Handoff::mesh(2);
        assert_eq!(give(&mut mesh[0], 1, 0..HANDOFF_RING).packets, HANDOFF_RING);
        assert_eq!(give(&mut mesh[0], 1, 0..1), Sent { packets: 0, refused: 1 });
        assert_eq!(give(&mut mesh[0], 7, 0..1), Sent { packets: 0, refused: 1 });
        mesh[1].take();
        assert_eq!(give(&mut mesh[0], 1, 0..1), Sent { packets: 1, refused: 0 });
    }

    #[test]
    fn bundles_never_run_out_however_often_inboxes_overflow_with_single_packets() {
        let mut mesh = Handoff::mesh(3);
        for _ in 0..4 {
            for worker in 0..3 {
                let from = &mut mesh[usize::from(worker == 0)];
                let sent = (0..2 * HANDOFF_RING).map(|_| give(from, worker, 0..1).packets);
                assert_eq!(sent.sum::<usize>(), HANDOFF_RING);
            }
            assert!(mesh.iter_mut().all(|to| take_all(to).len() == HANDOFF_RING));
        }
    }
}
