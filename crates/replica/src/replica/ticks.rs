//! The schedule of Raft ticks, on which the promises of the [`lease`](crate::lease) rely.

use holdfast_packet::Nanos;

/// The maximum number of overdue Raft ticks processed in one call. With more, a leader that had
/// merely stalled would step down before it could hear from its followers again.
pub(super) const OVERDUE_TICKS_MAX: u64 = 2;

/// A periodic timer that keeps its phase when ticks are late.
pub(super) struct Ticks {
    next: Nanos,
    interval_ns: u64,
}

impl Ticks {
    pub(super) fn starting_at(start: Nanos, interval_ns: u64) -> Self {
        Self { next: start.plus_ns(interval_ns), interval_ns }
    }

    pub(super) const fn next_due(&self) -> Nanos {
        self.next
    }

    /// Moves past all ticks that are due, and returns how many of them may be processed.
    pub(super) fn take_due(&mut self, now: Nanos) -> u64 {
        if now < self.next {
            return 0;
        }
        let due = (now.since(self.next) / self.interval_ns.max(1)).saturating_add(1);
        self.next = self.next.plus_ns(due.saturating_mul(self.interval_ns));
        due.min(OVERDUE_TICKS_MAX)
    }

    /// Delays the next tick until `ticks` intervals after `now`.
    pub(super) fn pause(&mut self, now: Nanos, ticks: u64) {
        self.next = now.plus_ns(self.interval_ns.saturating_mul(ticks));
    }
}
