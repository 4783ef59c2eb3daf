//! A compact form of the replay window, as the record of a Child SA stores it.
//!
//! ```text
//!   numbers   ... 90 91 92 93 94 95 96 97 98 99 100      right edge 100
//!   accepted      x  x  .  .  x  x  x  .  x  x  x        unseen 92..=93, 97..=97
//! ```
//!
//! Only earlier releases record unseen numbers. This release continues at the right edge.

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
