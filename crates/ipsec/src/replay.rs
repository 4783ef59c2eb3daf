//! The anti-replay window (RFC 4303 section 3.4.3 and appendix A2), stored as blocks (RFC 6479).
//!
//! The bitmap consists of 64-bit blocks, so advancing the right edge clears whole blocks and never
//! shifts bits. The block at the right edge is stored in the window itself, and the older ones in a
//! ring. Packets that arrive in order therefore touch the ring's memory only once in 64 times.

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
    /// The block of the bitmap that contains the right edge.
    newest: u64,
    older: Box<Ring>,
}

/// The blocks before the newest one. Their number is a power of two. This type has a box of its own,
/// so that the window fits into an SA's first cache line.
#[derive(Clone, PartialEq, Eq)]
struct Ring(Box<[u64]>);

impl Ring {
    const fn index(&self, block: u64) -> usize {
        block as usize & (self.0.len() - 1)
    }

    /// Stores the `bits` of block `old`, and clears the blocks between it and block `new`.
    #[inline(never)]
    fn turn(&mut self, (old, bits): (u64, u64), new: u64) {
        self.0[self.index(old)] = bits;
        for block in (old + 1..new).take(self.0.len()) {
            self.0[self.index(block)] = 0;
        }
    }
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
        let older =
            Box::new(Ring(vec![0; (packets / BLOCK_BITS).next_power_of_two() as usize].into()));
        let mut window = Self { right_edge: 0, packets, newest: 0, older };
        window.set_edge(edge);
        window
    }

    /// Marks every sequence number up to and including `edge` as seen, and all higher numbers as
    /// unseen.
    pub(crate) fn set_edge(&mut self, edge: u64) {
        self.right_edge = edge;
        self.older.0.fill(u64::MAX);
        self.newest = u64::MAX >> (BLOCK_BITS - 1 - edge % BLOCK_BITS);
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
        if self.block(sequence) >> (sequence % BLOCK_BITS) & 1 == 0 {
            Ok(())
        } else {
            Err(Replay::Seen)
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
        *self.block_mut(sequence) |= 1 << (sequence % BLOCK_BITS);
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
        let kept = last.saturating_sub(self.older.0.len() as u64 * BLOCK_BITS);
        let mut at = first.max(kept / BLOCK_BITS * BLOCK_BITS);
        while at <= last {
            let end = last.min(at | (BLOCK_BITS - 1));
            let numbers = u64::MAX >> (BLOCK_BITS - 1 - (end - at)) << (at % BLOCK_BITS);
            *self.block_mut(at) |= numbers;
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
        if new != old {
            self.older.turn((old, std::mem::take(&mut self.newest)), new);
        }
        self.right_edge = to;
    }

    /// Returns the position in the ring of the block for a number in the window, or `None` if that is
    /// the newest block.
    #[inline]
    fn position(&self, sequence: u64) -> Option<usize> {
        let block = sequence / BLOCK_BITS;
        (block != self.right_edge / BLOCK_BITS).then(|| self.older.index(block))
    }

    #[inline]
    fn block(&self, sequence: u64) -> u64 {
        self.position(sequence).map_or(self.newest, |at| self.older.0[at])
    }

    #[inline]
    fn block_mut(&mut self, sequence: u64) -> &mut u64 {
        match self.position(sequence) {
            None => &mut self.newest,
            Some(at) => &mut self.older.0[at],
        }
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
