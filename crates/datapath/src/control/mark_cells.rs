//! The memory through which a worker reports its replay marks, and learns which packets may pass.
//!
//! An SA's *mark* is the highest sequence number that it has authenticated. A packet's *ticket* is
//! its position among all packets that have entered the worker's [gate](crate::nodes::gate).
//!
//! ```text
//!   worker:      write the mark, publish the ticket                     release up to the ticket
//!   replicator:            read the ticket, then the marks --> majority --> publish that ticket
//! ```
//!
//! Each mark and ticket has one writer, and neither side waits for the other.

use crate::sync::{AtomicBool, AtomicU64, AtomicUsize, fence};
use crossbeam::utils::CachePadded;
use holdfast_ipsec::SaId;
use std::fmt;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};

/// The number of cells that share a change flag, and their size in cache lines.
const GROUP: usize = 8;
const LINES_PER_GROUP: usize = 2;

/// The number of change flags that are taken together: one cache line.
const FLAGS_PER_BLOCK: usize = 64;

/// The released ticket of an open gate.
const OPEN: u64 = u64::MAX;

/// The bit that marks a term until the worker has seen it.
const UNSEEN: u64 = 1 << 63;

/// The words of a worker's cells. Each SA has two: its [`SaId`] or 0, and its mark.
enum Words {
    Owned(Box<[AtomicU64]>),
    Borrowed(&'static [AtomicU64]),
}

/// The replay marks of one worker's inbound SAs, and the state of its gate.
pub struct MarkCells {
    words: Words,
    changed: Box<[AtomicBool]>,
    used_groups: AtomicUsize,
    queued: CachePadded<AtomicU64>,
    released: CachePadded<AtomicU64>,
    /// The Raft term to which `released` applies.
    term: AtomicU64,
}

impl fmt::Debug for MarkCells {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MarkCells({:?} queued, {:?} released)", *self.queued, *self.released)
    }
}

impl MarkCells {
    /// The number of words that each SA needs.
    pub const WORDS_PER_SA: usize = 2;

    /// Allocates the cells for `sas` SAs. The gate starts closed.
    pub fn new(sas: usize) -> Self {
        let words = (0..sas.max(1) * Self::WORDS_PER_SA).map(|_| AtomicU64::new(0));
        Self::of(Words::Owned(words.collect()), sas.max(1))
    }

    /// Places the cells in zeroed memory, which may outlive the process.
    pub fn in_memory(words: &'static [AtomicU64]) -> Self {
        Self::of(Words::Borrowed(words), words.len() / Self::WORDS_PER_SA)
    }

    fn of(words: Words, sas: usize) -> Self {
        Self {
            words,
            changed: (0..sas.div_ceil(GROUP)).map(|_| AtomicBool::new(false)).collect(),
            used_groups: AtomicUsize::new(0),
            queued: CachePadded::default(),
            released: CachePadded::default(),
            term: AtomicU64::new(0),
        }
    }

    #[inline]
    fn cells(&self) -> &[[AtomicU64; Self::WORDS_PER_SA]] {
        match &self.words {
            Words::Owned(words) => words.as_chunks().0,
            Words::Borrowed(words) => words.as_chunks().0,
        }
    }

    /// Returns the number of SAs for which there are cells.
    pub(crate) fn capacity(&self) -> usize {
        self.cells().len()
    }

    /// Gives a cell to an SA, or frees it.
    pub(crate) fn assign(&self, cell: usize, sa: Option<SaId>) {
        let Some([id, mark]) = self.cells().get(cell) else { return };
        let sa = sa.map_or(0, |sa| sa.0);
        if id.load(Relaxed) != sa {
            mark.store(0, Relaxed);
            id.store(sa, Release);
            self.used_groups.fetch_max(cell / GROUP + 1, Release);
        }
    }

    #[inline]
    pub(crate) fn prefetch(&self, cell: usize) {
        self.cells()
            .get(cell)
            .into_iter()
            .for_each(|cell| holdfast_crypto::prefetch_to_write(cell, 0));
    }

    #[inline]
    pub(crate) fn write(&self, cell: usize, sequence: u64) {
        if let (Some([_, mark]), Some(flag)) =
            (self.cells().get(cell), self.changed.get(cell / GROUP))
        {
            mark.store(sequence, Release);
            flag.store(true, Release);
        }
    }

    /// Publishes that the marks of all packets before `ticket` are written.
    #[inline]
    pub(crate) fn publish(&self, ticket: u64) {
        self.queued.store(ticket, Release);
    }

    /// Returns the ticket before which packets may pass, if their SAs were resumed in `term`.
    #[inline]
    pub(crate) fn released(&self, term: u64) -> u64 {
        self.released_in_seen_term(term).unwrap_or_else(|| self.see_term(term))
    }

    /// Reads the ticket before the term, so the ticket is not of a later term. Nor is it of an
    /// earlier one, because the worker has seen the term before.
    #[inline]
    fn released_in_seen_term(&self, term: u64) -> Option<u64> {
        let mut released = self.released.load(Acquire);
        if released == OPEN {
            // Either this worker sees that the gate has closed, or `close` sees its marks.
            fence(SeqCst);
            released = self.released.load(Acquire);
        }
        (self.term.load(Relaxed) == term).then_some(released)
    }

    #[cold]
    fn see_term(&self, term: u64) -> u64 {
        let seen = self.term.compare_exchange(term | UNSEEN, term, Acquire, Relaxed);
        seen.ok().and_then(|_| self.released_in_seen_term(term)).unwrap_or(0)
    }

    /// Returns the ticket of the next packet. The marks of all earlier packets are written.
    pub fn queued(&self) -> u64 {
        self.queued.load(Acquire)
    }

    /// Lets the packets before `ticket` pass.
    pub fn release(&self, ticket: u64) {
        self.released.store(ticket, Release);
    }

    /// Lets every packet pass as soon as its mark is written.
    pub fn open(&self) {
        self.release(OPEN);
    }

    /// Stops all packets. Later releases apply only to SAs that were resumed in `term`.
    pub fn close(&self, term: u64) {
        self.released.store(0, Relaxed);
        self.term.store(term | UNSEEN, Release);
        fence(SeqCst);
    }

    /// Calls `each` with the cell, the SA and the mark of every SA whose mark may have changed.
    pub fn take_changes(&self, mut each: impl FnMut(usize, SaId, u64)) {
        let used = self.used_groups.load(Acquire);

        for first in (0..used).step_by(FLAGS_PER_BLOCK) {
            let mut changed = self.take_flags(first, used);
            while changed != 0 {
                let group = first + changed.trailing_zeros() as usize;
                changed &= changed - 1;

                for cell in group * GROUP..(group + 1) * GROUP {
                    self.read(cell).into_iter().for_each(|(sa, mark)| each(cell, sa, mark));
                }
            }
        }
    }

    /// Clears a block of flags, and returns a bit for each one that was set.
    ///
    /// An atomic swap waits for all earlier loads and stores. If the cells were read between the
    /// swaps, their transfers from the worker's core could not overlap.
    fn take_flags(&self, first: usize, end: usize) -> u64 {
        let flags = self.changed.iter().take(end).skip(first).take(FLAGS_PER_BLOCK);

        let mut changed = 0;
        for (offset, flag) in flags.enumerate() {
            if flag.load(Relaxed) && flag.swap(false, AcqRel) {
                changed |= 1 << offset;

                let cell = self.cells().get((first + offset) * GROUP);
                cell.into_iter().for_each(|cell| holdfast_crypto::prefetch(cell, LINES_PER_GROUP));
            }
        }
        changed
    }

    /// Returns the marks of all SAs that have one.
    pub fn marks(&self) -> impl Iterator<Item = (SaId, u64)> {
        (0..self.capacity()).filter_map(|cell| self.read(cell))
    }

    #[inline]
    fn read(&self, cell: usize) -> Option<(SaId, u64)> {
        let [id, mark] = self.cells().get(cell)?;
        let (sa, mark) = (id.load(Acquire), mark.load(Acquire));
        // The cell may have gone to another SA between the two loads.
        (sa != 0 && mark != 0 && id.load(Relaxed) == sa).then_some((SaId(sa), mark))
    }

    /// Queues one packet as a worker would, and returns its ticket.
    #[cfg(any(test, feature = "testing"))]
    pub fn queue_packet(&self, cell: usize, sa: SaId, mark: u64) -> u64 {
        let ticket = self.queued();
        self.assign(cell, Some(sa));
        self.write(cell, mark);
        self.publish(ticket + 1);
        ticket
    }

    /// Returns whether a worker that resumed its SAs in `term` would release a packet.
    #[cfg(any(test, feature = "testing"))]
    pub fn is_released(&self, term: u64, ticket: u64) -> bool {
        ticket < self.released(term)
    }
}

/// The worker's side of the cells, for a benchmark that has more marks than it can decrypt packets.
/// The real worker must receive no ESP meanwhile.
impl MarkCells {
    /// Returns the cells that belong to SAs.
    pub fn assigned(&self) -> impl Iterator<Item = usize> {
        let cells = self.cells().iter().enumerate();
        cells.filter(|(_, [id, _])| id.load(Relaxed) != 0).map(|(cell, _)| cell)
    }

    /// Queues the next packet of each of these cells' SAs.
    pub fn simulate_burst(&self, burst: &[usize]) {
        burst.iter().for_each(|cell| self.prefetch(*cell));

        for &cell in burst {
            if let Some([_, mark]) = self.cells().get(cell) {
                self.write(cell, mark.load(Relaxed) + 1);
            }
        }
        self.publish(self.queued() + burst.len() as u64);
    }

    /// Returns the ticket before which packets may pass, without the worker's check of the term.
    pub fn released_in_any_term(&self) -> u64 {
        self.released.load(Acquire)
    }
}
