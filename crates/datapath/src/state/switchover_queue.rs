//! The queue of frames that a worker holds back during a switchover.

use crate::state::holding::prefault;
use crate::state::parked::{Parked, Parking};
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_packet::{BURST, Nanos, PacketBuf, Side};
use std::collections::VecDeque;

/// The inverse of the share of the queue that the frames of direct clients may take.
const DIRECT_SHARE: usize = 4;

#[derive(Debug)]
struct Frame<B> {
    side: Side,
    since: Nanos,
    packet: Parked<B>,
}

/// The frames that a worker has queued during a change of owner.
#[derive(Debug)]
pub(crate) struct HeldFrames<B> {
    arrived: VecDeque<Frame<B>>,
    /// The number of buffers that frames queued during a switchover may not use, so that they
    /// remain for packets that wait at the gate.
    spared: usize,
    /// An upper bound on the number of direct clients' frames. An exact count would cost every frame.
    direct: usize,
    direct_max: usize,
}

impl<B> HeldFrames<B> {
    /// Creates the queue for frames that arrive during a change of the active node. A planned
    /// switchover may fill 80% of `buffers` (the buffers that exist for waiting packets) or half of
    /// `budget` (their nominal limit), whichever is more. The rest is kept for packets that wait at
    /// the gate.
    pub(crate) fn new(budget: usize, buffers: usize) -> Self {
        let most = (buffers - buffers / 5).max(budget.div_ceil(2));
        let arrived = VecDeque::with_capacity(most);
        Self { arrived, spared: budget - most, direct: 0, direct_max: most / DIRECT_SHARE }
    }

    pub(crate) fn len(&self) -> usize {
        self.arrived.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the queue for frames that arrive during a change of owner is full, given
    /// that `free` buffers for waiting packets are left.
    pub(crate) fn is_full(&self, free: usize) -> bool {
        self.room(free) == 0
    }

    /// Returns how many more frames may be queued during a change of owner, given that `free`
    /// buffers for waiting packets are left.
    pub(crate) fn room(&self, free: usize) -> usize {
        free.saturating_sub(self.spared)
    }

    /// Counts a frame of a direct client, and returns false if their share of the queue is full.
    pub(crate) fn reserve_direct(&mut self) -> bool {
        self.direct = self.direct.min(self.len());
        let has_room = self.direct < self.direct_max;
        self.direct += usize::from(has_room);
        has_room
    }

    /// Renews the share of the direct clients. Call this when the queue is empty.
    pub(crate) const fn forget_direct(&mut self) {
        self.direct = 0;
    }

    /// Pre-faults the memory for the frames queued during a change of owner; see [`prefault`].
    pub(crate) fn prefault(&mut self) {
        prefault(&mut self.arrived);
    }

    /// Queues a frame during a change of owner, without examining it. The caller must check
    /// [`Self::is_full`] first.
    #[inline]
    pub(crate) fn push(&mut self, side: Side, since: Nanos, buf: B, parking: &mut Parking<B>)
    where
        B: PacketBuf,
    {
        let packet = parking.park(buf, self.arrived.len());
        self.arrived.push_back(Frame { side, since, packet });
    }

    /// Drops all frames queued for a change of owner, and returns their number.
    pub(crate) fn clear(&mut self) -> u64 {
        let count = self.len() as u64;
        self.arrived.clear();
        count
    }

    /// Returns the time at which the oldest frame was queued, among the frames that were held
    /// during a change of owner and are ready for processing.
    pub(crate) fn arrived_since(&self) -> Option<Nanos> {
        self.arrived.front().map(|frame| frame.since)
    }

    /// Dequeues the next [`BURST`] frames that arrived during a change of owner, and returns them
    /// in order, as one burst per side. `alloc` supplies buffers for frames that were stored as
    /// compact copies, and counts a frame that gets none as dropped.
    pub(crate) fn next_bursts(
        &mut self,
        parking: &mut Parking<B>,
        mut alloc: impl FnMut(Side, usize) -> Option<B>,
    ) -> [(Side, ArrayVec<B, BURST>); 2]
    where
        B: PacketBuf,
    {
        let (mut outside, mut inside) = (ArrayVec::new(), ArrayVec::new());
        for Frame { side, packet, .. } in self.arrived.drain(..self.arrived.len().min(BURST)) {
            let Some(buf) = parking.resume(packet, |len| alloc(side, len)) else { continue };
            if side == Side::Outside { outside.push(buf) } else { inside.push(buf) }
        }
        // The frames have left the caches. A buffer's metadata says where its frame lies, so it is
        // fetched a burst earlier.
        self.arrived.iter().take(BURST).for_each(|frame| parking.prefetch(&frame.packet));
        let mut bufs = self.arrived.iter().map(|frame| frame.packet.buffer());
        let headers = bufs.by_ref().take(BURST).filter_map(|buf| buf?.bytes().first());
        headers.for_each(|first| prefetch_near(first, 2));
        bufs.take(BURST).flatten().for_each(PacketBuf::prefetch);
        [(Side::Outside, outside), (Side::Inside, inside)]
    }
}
