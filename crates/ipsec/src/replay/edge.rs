//! A compact form of the replay window, for transfer from one owner to the next.
//!
//! ```text
//!   numbers   ... 90 91 92 93 94 95 96 97 98 99 100      right edge 100
//!   accepted      x  x  .  .  x  x  x  .  x  x  x        unseen 92..=93, 97..=97
//! ```
//!
//! If all traffic arrived in order, there are no unseen numbers. The right edge alone then
//! describes the window in a few bytes, whatever the window size.

use super::{BLOCK_BITS, ReplayWindow};

/// The maximum number of runs of unseen sequence numbers that a replay window snapshot transfers to
/// the next owner (active node). Each run is one lost or reordered burst. If there are more, the
/// oldest runs count as seen. This is safe: at worst, a very late packet is rejected.
pub const UNSEEN_RUNS_MAX: usize = 32;

/// The sequence numbers that an owner had accepted when it stopped: all numbers up to the right
/// edge, except for the `unseen` runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySnapshot {
    /// The highest sequence number that was accepted or that must be treated as accepted.
    pub right_edge: u64,
    /// The inclusive runs `(first, last)` of sequence numbers below the replay window's right edge
    /// that have not been accepted and are still acceptable. The runs are ascending and not
    /// adjacent, and there are at most [`UNSEEN_RUNS_MAX`].
    pub unseen: Vec<(u64, u64)>,
}

impl ReplaySnapshot {
    /// Creates a replay window snapshot in which every sequence number up to `right_edge` counts as
    /// seen.
    #[must_use]
    pub const fn at(right_edge: u64) -> Self {
        Self { right_edge, unseen: Vec::new() }
    }

    /// Returns whether the replay window snapshot's runs of missing sequence numbers meet the
    /// conditions documented on the `unseen` field.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let ordered = self.unseen.iter().all(|(first, last)| first <= last);
        let apart = self.unseen.windows(2).all(|pair| match pair {
            [(_, last), (next, _)] => last.saturating_add(1) < *next,
            _ => true,
        });
        let first = self.unseen.first().is_none_or(|(first, _)| *first > 0);
        let last = self.unseen.last().is_none_or(|(_, last)| *last < self.right_edge);
        ordered && apart && first && last && self.unseen.len() <= UNSEEN_RUNS_MAX
    }
}

impl ReplayWindow {
    /// Exports the state that the next owner (active node) needs to accept the same sequence
    /// numbers as this anti-replay window.
    #[must_use]
    pub fn export(&self) -> ReplaySnapshot {
        let lowest = self.right_edge.saturating_sub(self.packets - 1).max(1);
        let mut unseen: Vec<(u64, u64)> = Vec::new();
        let mut at = self.right_edge;
        while at >= lowest {
            let Some((first, last)) = self.unseen_below(at, lowest) else { break };
            let full = unseen.len() == UNSEEN_RUNS_MAX;
            match unseen.last_mut() {
                Some(newer) if newer.0 == last + 1 => newer.0 = first,
                _ if full => break,
                _ => unseen.push((first, last)),
            }
            at = first - 1;
        }
        unseen.reverse();
        ReplaySnapshot { right_edge: self.right_edge, unseen }
    }

    /// Returns the highest run of unseen sequence numbers in `lowest..=at`, limited to a single
    /// block of the replay bitmap. `lowest` must be at least 1.
    fn unseen_below(&self, mut at: u64, lowest: u64) -> Option<(u64, u64)> {
        loop {
            let (start, bit) = (at - at % BLOCK_BITS, at % BLOCK_BITS);
            let up_to_bit = u64::MAX >> (BLOCK_BITS - 1 - bit);
            let zeros = !self.block(at)? & up_to_bit;
            if let Some(top) = zeros.checked_ilog2().map(u64::from) {
                // The run ends above the next lower set bit, or at the start of the block if there
                // is none.
                let ones = !zeros & (u64::MAX >> (BLOCK_BITS - 1 - top));
                let bottom = ones.checked_ilog2().map_or(0, |one| u64::from(one) + 1);
                let (first, last) = (start + bottom, start + top);
                return (last >= lowest).then_some((first.max(lowest), last));
            }
            at = start.checked_sub(1).filter(|at| *at >= lowest)?;
        }
    }

    /// Creates a replay window from the state that the previous owner [exported](Self::export).
    #[must_use]
    pub fn resume(window_packets: u32, edge: &ReplaySnapshot) -> Self {
        let mut window = Self::with_edge(window_packets, edge.right_edge);
        window.forget_unseen(edge);
        window
    }

    /// Resets the replay window to the state that the previous owner [exported](Self::export),
    /// without reallocating.
    pub fn restart(&mut self, edge: &ReplaySnapshot) {
        self.set_edge(edge.right_edge);
        self.forget_unseen(edge);
    }

    fn forget_unseen(&mut self, edge: &ReplaySnapshot) {
        let lowest = edge.right_edge.saturating_sub(self.packets - 1).max(1);
        for (first, last) in &edge.unseen {
            self.forget(*first.max(&lowest), *last.min(&edge.right_edge));
        }
    }

    /// Marks the sequence numbers `first..=last` as not accepted in the replay window.
    fn forget(&mut self, first: u64, last: u64) {
        let mut at = first;
        while at <= last {
            let end = last.min(at | (BLOCK_BITS - 1));
            let bits = u64::MAX >> (BLOCK_BITS - 1 - (end - at)) << (at % BLOCK_BITS);
            if let Some(block) = self.block_mut(at) {
                *block &= !bits;
            }
            at = end + 1;
        }
    }
}
