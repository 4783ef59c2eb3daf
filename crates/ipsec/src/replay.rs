//! The anti-replay window (RFC 4303 section 3.4.3 and appendix A2), stored as blocks (RFC 6479).
//!
//! The bitmap is a ring of 64-bit blocks. The number of blocks is a power of two and at least one
//! more than the window spans, so advancing the right edge clears whole blocks and never shifts
//! bits.

mod edge;

pub use edge::{ReplaySnapshot, UNSEEN_RUNS_MAX};

/// The minimum anti-replay window size, in packets. RFC 4303 section 3.4.3 requires 32 and
/// recommends 64.
pub const WINDOW_PACKETS_MIN: u32 = 64;
/// The maximum anti-replay window size, in packets. The window spans 16 KiB of bitmap, which is
/// enough for tens of milliseconds of reordering at line rate.
pub const WINDOW_PACKETS_MAX: u32 = 131_072;

const BLOCK_BITS: u64 = u64::BITS as u64;

/// The reason why the replay window rejects a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The ESP sequence number has already been accepted.
    Seen,
    /// The sequence number is to the left of the replay window, so it is unknown whether it was
    /// accepted.
    TooOld,
}

/// A sliding window that records which sequence numbers have been accepted.
#[derive(Clone, PartialEq, Eq)]
pub struct ReplayWindow {
    right_edge: u64,
    packets: u64,
    /// The replay window's bitmap of accepted sequence numbers, as a ring of 64-bit blocks. Storing
    /// the blocks inside the SA instead, or aligning them to pairs of cache lines, was measured and
    /// is no faster.
    blocks: Box<[u64]>,
}

impl ReplayWindow {
    /// Creates the replay window of a new SA. The number 0 counts as seen, because no sender uses
    /// it.
    #[must_use]
    pub fn new(window_packets: u32) -> Self {
        Self::with_edge(window_packets, 0)
    }

    /// Creates an anti-replay window in which every sequence number up to and including `edge`
    /// counts as seen.
    ///
    /// The size is clamped to [`WINDOW_PACKETS_MIN`]..=[`WINDOW_PACKETS_MAX`] and rounded up to
    /// whole blocks.
    #[must_use]
    pub fn with_edge(window_packets: u32, edge: u64) -> Self {
        let packets = window_packets
            .clamp(WINDOW_PACKETS_MIN, WINDOW_PACKETS_MAX)
            .next_multiple_of(u64::BITS);
        let packets = u64::from(packets);
        let block_count = (packets / BLOCK_BITS + 1).next_power_of_two();
        let blocks = (0..block_count).map(|_| u64::MAX).collect();
        let mut window = Self { right_edge: 0, packets, blocks };
        window.set_edge(edge);
        window
    }

    /// Marks every sequence number up to and including `edge` as seen, and all higher numbers as
    /// unseen.
    pub(crate) fn set_edge(&mut self, edge: u64) {
        self.right_edge = edge;
        self.blocks.fill(u64::MAX);
        // Higher numbers in the same block as the edge must be marked as unseen.
        if let Some(block) = self.block_mut(edge) {
            *block = u64::MAX >> (BLOCK_BITS - 1 - edge % BLOCK_BITS);
        }
    }

    /// Returns the highest accepted sequence number (T in RFC 4303 appendix A2).
    #[must_use]
    pub const fn right_edge(&self) -> u64 {
        self.right_edge
    }

    /// Returns the replay window's size in packets (W in RFC 4303 appendix A2).
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Checks whether a sequence number can be accepted. Does not change the window, because the
    /// packet may be forged.
    ///
    /// # Errors
    /// Returns [`Replay::Seen`] for a duplicate and [`Replay::TooOld`] for a number to the left of
    /// the window.
    #[inline]
    pub fn check(&self, sequence: u64) -> Result<(), Replay> {
        if sequence > self.right_edge {
            return Ok(());
        }
        if self.right_edge - sequence >= self.packets {
            return Err(Replay::TooOld);
        }
        let bit = 1 << (sequence % BLOCK_BITS);
        match self.block(sequence) {
            Some(block) if block & bit == 0 => Ok(()),
            _ => Err(Replay::Seen),
        }
    }

    /// Prefetches the replay bitmap block at the right edge, where the next sequence numbers are
    /// recorded.
    #[inline]
    pub(crate) fn prefetch(&self) {
        if let Some(block) = self.blocks.get(self.index(self.right_edge)) {
            holdfast_crypto::prefetch(block, 1);
        }
    }

    /// Records the sequence number of an authenticated packet.
    ///
    /// # Errors
    /// Returns [`Replay::Seen`] for a duplicate and [`Replay::TooOld`] for a number to the left of
    /// the window. Two copies of a packet in one burst both pass [`check`](Self::check), but only
    /// one is accepted here.
    #[inline]
    pub fn accept(&mut self, sequence: u64) -> Result<(), Replay> {
        self.check(sequence)?;
        self.accept_new(sequence);
        Ok(())
    }

    /// Records in the replay window a sequence number that is known to be neither seen nor too old.
    #[inline]
    fn accept_new(&mut self, sequence: u64) {
        if sequence > self.right_edge {
            self.advance(sequence);
        }
        if let Some(block) = self.block_mut(sequence) {
            *block |= 1 << (sequence % BLOCK_BITS);
        }
    }

    /// Accepts all sequence numbers above the replay window's right edge and below `next`, which
    /// moves the right edge to `next - 1`.
    #[inline(always)]
    pub(crate) fn accept_below(&mut self, next: u64) {
        let (first, last) = (self.right_edge.saturating_add(1), next.saturating_sub(1));
        if last <= first {
            if last == first {
                self.accept_new(first);
            }
            return;
        }
        self.advance(last);
        // Skip numbers that are too old to be stored in the ring.
        let kept = last.saturating_sub((self.blocks.len() as u64 - 1) * BLOCK_BITS);
        let mut at = first.max(kept / BLOCK_BITS * BLOCK_BITS);
        while at <= last {
            let end = last.min(at | (BLOCK_BITS - 1));
            let numbers = u64::MAX >> (BLOCK_BITS - 1 - (end - at)) << (at % BLOCK_BITS);
            if let Some(block) = self.block_mut(at) {
                *block |= numbers;
            }
            let Some(behind) = end.checked_add(1) else { return };
            at = behind;
        }
    }

    /// Infers a 64-bit sequence number from the transmitted low 32 bits.
    ///
    /// Returns the candidate nearest to the right edge, which is the result of RFC 4303 appendix
    /// A2.2 with the largest window it allows. Returns `None` if the number would exceed 64 bits.
    ///
    /// Before the first wrap there is no lower subspace, so a number that case B would place there
    /// is treated as being ahead of the window.
    #[must_use]
    pub fn infer_nearest(&self, low: u32) -> Option<u64> {
        let (low, edge_low, edge_high) =
            (u64::from(low), self.right_edge & LOW_HALF, self.right_edge >> 32);
        let high = if edge_low >= INFERENCE_WINDOW - 1 {
            // Case A: the window lies within one subspace.
            let bottom = edge_low - (INFERENCE_WINDOW - 1);
            if low >= bottom { edge_high } else { edge_high + 1 }
        } else {
            // Case B: the window begins in the subspace below.
            let bottom = edge_low + (1 << 32) - (INFERENCE_WINDOW - 1);
            if low >= bottom { edge_high.saturating_sub(1) } else { edge_high }
        };
        (high <= LOW_HALF).then_some(high << 32 | low)
    }

    /// Moves the replay window's right edge to `to` and clears the bitmap blocks that it enters.
    #[inline]
    fn advance(&mut self, to: u64) {
        let (old, new) = (self.right_edge / BLOCK_BITS, to / BLOCK_BITS);
        let moved = (new - old).min(self.blocks.len() as u64);
        for step in 0..moved {
            if let Some(block) = self.block_mut((new - step) * BLOCK_BITS) {
                *block = 0;
            }
        }
        self.right_edge = to;
    }

    #[inline]
    fn block(&self, sequence: u64) -> Option<u64> {
        self.blocks.get(self.index(sequence)).copied()
    }

    #[inline]
    fn block_mut(&mut self, sequence: u64) -> Option<&mut u64> {
        let index = self.index(sequence);
        self.blocks.get_mut(index)
    }

    #[inline]
    const fn index(&self, sequence: u64) -> usize {
        (sequence / BLOCK_BITS) as usize & (self.blocks.len() - 1)
    }
}

const LOW_HALF: u64 = u32::MAX as u64;
/// The window size W used to infer the high 32 bits of an ESN (RFC 4303 appendix A2.2): half of a
/// subspace.
const INFERENCE_WINDOW: u64 = 1 << 31;

impl std::fmt::Debug for ReplayWindow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReplayWindow({} packets up to {})", self.packets, self.right_edge)
    }
}

#[cfg(test)]
mod tests;
