//! Measures the commit latency of the replicated log.

use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The maximum number of uncommitted Raft log entries whose commit latency is measured. Further
/// entries, as when there is no quorum, are not measured.
const PENDING_MAX: usize = 4_096;

/// A timer for each log entry, from its arrival at this member until it is committed and applied
/// here. On the leader, that is the time from proposal to commit.
#[derive(Debug, Default)]
pub(super) struct CommitLatency {
    pending: VecDeque<(u64, Nanos)>,
    count: u64,
    total_ns: u64,
}

impl CommitLatency {
    /// Starts timing the commit of the Raft log entry at `index`, which replaces any entries at or
    /// after that index.
    pub(super) fn begin(&mut self, now: Nanos, index: u64) {
        while self.pending.back().is_some_and(|(other, _)| *other >= index) {
            self.pending.pop_back();
        }
        if self.pending.len() < PENDING_MAX {
            self.pending.push_back((index, now));
        }
    }

    /// Stops timing the commit of the Raft log entries up to and including `applied`.
    pub(super) fn end(&mut self, now: Nanos, applied: u64) {
        while let Some((_, started)) = self.pending.pop_front_if(|(index, _)| *index <= applied) {
            self.count = self.count.saturating_add(1);
            self.total_ns = self.total_ns.saturating_add(now.since(started));
        }
    }

    /// Returns the number of measured Raft log entries and their total commit latency in
    /// microseconds.
    pub(super) const fn totals(&self) -> (u64, u64) {
        (self.count, self.total_ns / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_latency_is_measured_per_entry_and_skips_overwritten_entries() {
        let mut commits = CommitLatency::default();
        let at = Nanos::from_ms;
        for index in 5..=8 {
            commits.begin(at(index), index);
        }
        commits.end(at(10), 5);
        assert_eq!(commits.totals(), (1, 5_000));
        // A new leader overwrites entry 7 and truncates entry 8.
        commits.begin(at(20), 7);
        commits.end(at(21), 8);
        assert_eq!(commits.totals(), (3, 5_000 + 15_000 + 1_000));
        commits.end(at(99), 8);
        assert_eq!(commits.totals().0, 3);
    }
}
