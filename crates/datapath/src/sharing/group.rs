//! The memory through which a group of workers exchanges batches. Nobody waits for anybody here, so
//! a preempted worker holds up only the batch that it has taken.

use super::batch::Batch;
use crate::control::handoff::{WORKERS_MAX, bits};
use crate::sync::{AtomicBool, AtomicCell, AtomicU32};
use crossbeam::utils::CachePadded;
use holdfast_crypto::AeadBurst;
use holdfast_packet::PacketBuf;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

/// The number of batches that one worker can have in one direction. Each has a bit in a word.
pub(super) const SLOTS: u32 = u32::BITS;

const _: () = assert!(AtomicCell::<Option<Box<Batch<()>>>>::is_lock_free());

/// The batches that one worker offers in one direction.
///
/// A slot's batch belongs to whoever cleared its bit in `pending`, and then, once its bit in `done`
/// is set, to the home worker again.
#[repr(C, align(64))]
pub(super) struct Shelf<B> {
    pending: AtomicU32,
    done: AtomicU32,
    /// The slot after the newest batch. Slots are used in rotation, so the oldest batch follows.
    next: AtomicU32,
    slots: [AtomicCell<Option<Box<Batch<B>>>>; SLOTS as usize],
}

impl<B> Shelf<B> {
    fn new() -> Self {
        let slots = std::array::from_fn(|_| AtomicCell::new(None));
        Self { pending: 0.into(), done: 0.into(), next: 0.into(), slots }
    }

    /// Offers a batch to the group in a free slot.
    pub(super) fn offer(&self, slot: u32, batch: Box<Batch<B>>) {
        self.next.store(slot + 1, Relaxed);
        self.put(&self.pending, slot, batch);
    }

    /// Stores a batch whose cipher has run.
    pub(super) fn finish(&self, slot: u32, batch: Box<Batch<B>>) {
        self.put(&self.done, slot, batch);
    }

    /// Takes the batch in `slot` back, if its cipher has run.
    pub(super) fn collect(&self, slot: u32) -> Option<Box<Batch<B>>> {
        self.claim(&self.done, slot)
    }

    /// Takes the oldest batch that nobody works on.
    pub(super) fn take(self: &Arc<Self>) -> Option<CipherJob<B>> {
        let mut slots = in_rotation(self.pending.load(Relaxed), self.next.load(Relaxed));
        slots.find_map(|slot| {
            let batch = self.claim(&self.pending, slot)?;
            Some(CipherJob { shelf: Arc::clone(self), slot, batch })
        })
    }

    /// Returns the slots whose batches nobody has taken, one bit each.
    pub(super) fn pending(&self) -> u32 {
        self.pending.load(Relaxed)
    }

    fn put(&self, state: &AtomicU32, slot: u32, batch: Box<Batch<B>>) {
        if let Some(cell) = self.slots.get(slot as usize) {
            cell.store(Some(batch));
            state.fetch_or(1 << slot, Release);
        }
    }

    fn claim(&self, state: &AtomicU32, slot: u32) -> Option<Box<Batch<B>>> {
        let bit = 1 << slot;
        let is_won = state.load(Acquire) & bit != 0 && state.fetch_and(!bit, AcqRel) & bit != 0;
        self.slots.get(slot as usize).filter(|_| is_won)?.take()
    }
}

/// Returns the positions of the set bits in `mask`, starting at `first` and wrapping around.
pub(super) fn in_rotation(mask: u32, first: u32) -> impl Iterator<Item = u32> {
    bits(mask.rotate_right(first)).map(move |bit| bit.wrapping_add(first) % u32::BITS)
}

/// The part of the shared memory that belongs to one home worker.
#[repr(align(64))]
pub(super) struct Home<B> {
    pub(super) inbound: Arc<Shelf<B>>,
    pub(super) outbound: Arc<Shelf<B>>,
    /// Whether a worker with spare time has looked for batches since the home worker last asked.
    has_helper: AtomicBool,
}

impl<B> Home<B> {
    /// Takes a batch from the direction in which more batches wait.
    pub(super) fn take(&self) -> Option<CipherJob<B>> {
        let shelves = [&self.inbound, &self.outbound].into_iter();
        shelves.max_by_key(|shelf| shelf.pending().count_ones())?.take()
    }

    /// Returns whether a helper has come by since the last call.
    pub(super) fn saw_helper(&self) -> bool {
        self.has_helper.load(Relaxed) && self.has_helper.swap(false, Relaxed)
    }
}

/// One worker's membership in a group of workers that encrypt and decrypt for each other. The
/// workers of a group should have CPUs of their own that share a cache.
pub struct CipherGroup<B> {
    /// The members that are behind, one bit each. An idle member reads only this word.
    requests: Arc<CachePadded<AtomicU32>>,
    homes: Vec<Arc<Home<B>>>,
    pub(super) home: Arc<Home<B>>,
    own: u32,
    pub(super) is_forced: bool,
}

impl<B> CipherGroup<B> {
    /// Creates a group of at most [`WORKERS_MAX`] workers, and returns the membership of each.
    pub fn of(workers: u32) -> Vec<Self> {
        let shelf = || Arc::new(Shelf::new());
        let home =
            |_| Arc::new(Home { inbound: shelf(), outbound: shelf(), has_helper: false.into() });
        let homes: Vec<_> = (0..workers.min(WORKERS_MAX)).map(home).collect();
        let requests = Arc::default();
        let member = |(own, home)| Self {
            requests: Arc::clone(&requests),
            homes: homes.clone(),
            home: Arc::clone(home),
            own,
            is_forced: false,
        };
        (0..).zip(&homes).map(member).collect()
    }

    /// Makes the worker offer all packets, whatever its load. The simulator uses this, because its
    /// workers take no time and never fall behind.
    #[must_use]
    pub fn forced(self) -> Self {
        Self { is_forced: true, ..self }
    }

    /// Takes a batch from another member that is behind. `turn` selects the member that comes first.
    pub fn take(&self, turn: u32) -> Option<CipherJob<B>> {
        let others = self.requests.load(Relaxed) & !(1 << self.own);
        if others == 0 {
            return None;
        }
        let first = bits(others).nth((turn % others.count_ones()) as usize)?;
        in_rotation(others, first).find_map(|member| {
            let home = self.homes.get(member as usize)?;
            if !home.has_helper.load(Relaxed) {
                home.has_helper.store(true, Relaxed);
            }
            home.take()
        })
    }

    pub(super) fn len(&self) -> usize {
        self.homes.len()
    }

    /// Starts or stops asking the other members for help.
    pub(super) fn request_help(&self, is_wanted: bool) {
        let bit = 1 << self.own;
        if is_wanted != (self.requests.load(Relaxed) & bit != 0) {
            self.requests.fetch_xor(bit, Relaxed);
        }
    }
}

/// A batch that a worker has taken to encrypt or decrypt it.
#[must_use = "the batch's worker waits for it"]
pub struct CipherJob<B> {
    shelf: Arc<Shelf<B>>,
    slot: u32,
    batch: Box<Batch<B>>,
}

impl<B: PacketBuf> CipherJob<B> {
    /// Runs the cipher, returns the batch to its worker, and returns the number of packets.
    pub fn run(mut self, aead: &dyn AeadBurst) -> usize {
        self.batch.has_travelled = true;
        self.batch.prefetch();
        self.run_at_home(aead)
    }

    pub(super) fn run_at_home(mut self, aead: &dyn AeadBurst) -> usize {
        let packets = self.batch.len();
        self.batch.run(aead);
        self.shelf.finish(self.slot, self.batch);
        packets
    }
}

impl<B> fmt::Debug for CipherGroup<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CipherGroup(member {} of {})", self.own, self.len())
    }
}

impl<B> fmt::Debug for CipherJob<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CipherJob({} packets)", self.batch.len())
    }
}
