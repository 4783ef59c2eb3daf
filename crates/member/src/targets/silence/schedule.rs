//! The schedule of the probes on a path to a target, for peers and for direct clients.

use crate::limits;
use holdfast_packet::Nanos;

/// The timing of one path's probes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) due: Nanos,
    /// The number of rounds since the last answer, including the one in progress.
    pub(super) misses: u8,
}

impl Schedule {
    /// Returns the schedule of a new path, whose first probe is due at once.
    pub(super) const fn new(now: Nanos) -> Self {
        Self { due: now, misses: 0 }
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.misses > limits::TARGET_PROBE_MISSES
    }

    /// Counts a round of probes. The next one follows soon, unless the verdict is in or no answer
    /// is expected.
    pub(super) fn count_round(&mut self, now: Nanos, expects_answer: bool) {
        self.misses = self.misses.saturating_add(1);
        self.due = now.plus_ms(match expects_answer && !self.has_failed() {
            true => limits::TARGET_PROBE_RETRY_MS,
            false => limits::TARGET_PROBE_MS,
        });
    }

    /// Forgets the misses, and waits for a whole interval.
    pub(super) fn rest(&mut self, now: Nanos) {
        *self = Self::new(now.plus_ms(limits::TARGET_PROBE_MS));
    }
}

/// Returns the paths that fit one round, of those that are `due` since the given times.
pub(super) fn longest_due<T: Ord>(due: impl Iterator<Item = (Nanos, T)>) -> Vec<T> {
    let mut due = Vec::from_iter(due);
    due.sort_unstable();
    due.into_iter().take(limits::TARGET_PROBES_PER_ROUND).map(|(_, path)| path).collect()
}
