//! Splits work that takes longer than a lease into slices with pauses between them.
//!
//! A slice's cost includes the controller's handling of its outputs after the call, and this crate
//! has no clock. A slice is therefore timed from the call that starts it to the next call, which is
//! due immediately. A proportional pause follows, however many messages arrive meanwhile.

use holdfast_packet::Nanos;

/// The length of the pause after a batch of background work.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause {
    /// The pause after a batch of background work, as a multiple of the batch's duration. With 1,
    /// the work takes at most half of the controller's time.
    pub(crate) times: u64,
    /// The shortest pause between two batches of background work.
    pub(crate) least_ms: u64,
    /// The longest pause between two batches of background work, so that a controller that was
    /// descheduled does not lose the same time again.
    pub(crate) most_ms: u64,
}

/// The schedule of a long background task that runs in batches (slices) with pauses between them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Slices {
    /// The time at which the last batch of background work began. It is kept until the batch's
    /// duration is known.
    begun: Option<Nanos>,
    /// The time at which the next batch of background work is due, once that is known.
    due: Nanos,
}

impl Slices {
    /// Returns a schedule whose first batch is due at `due`.
    pub(crate) const fn starting_at(due: Nanos) -> Self {
        Self { begun: None, due }
    }

    /// Returns when to call [`begin`](Self::begin) for the next batch, if background work remains.
    pub(crate) fn due(&self) -> Nanos {
        self.begun.unwrap_or(self.due)
    }

    /// Returns whether the last batch still has to be timed by a call of [`begin`](Self::begin).
    pub(crate) const fn is_timing(&self) -> bool {
        self.begun.is_some()
    }

    /// Times the last batch, and returns whether the pause after it has ended.
    pub(crate) fn has_rested(&mut self, now: Nanos, pause: Pause) -> bool {
        if let Some(begun) = self.begun.take() {
            let [least_ns, most_ns] =
                [pause.least_ms, pause.most_ms].map(|ms| ms.saturating_mul(1_000_000));
            let pause_ns = now.since(begun).saturating_mul(pause.times);
            self.due = now.plus_ns(pause_ns.min(most_ns).max(least_ns));
        }
        self.due <= now
    }

    /// Returns whether to run a batch of background work now. `more` is whether work remains.
    pub(crate) fn begin(&mut self, now: Nanos, pause: Pause, more: bool) -> bool {
        let begins = self.has_rested(now, pause) && more;
        self.begun = begins.then_some(now);
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_between_batches_of_background_sa_work_scales_with_their_duration_within_bounds() {
        let pause = Pause { times: 4, least_ms: 2, most_ms: 10 };
        let mut slices = Slices::default();
        let mut now = Nanos::from_secs(1);
        for (took_us, pause_us) in [(100, 2_000), (1_000, 4_000), (50_000, 10_000)] {
            assert!(slices.begin(now, pause, true));
            assert_eq!(slices.due(), now, "the next call measures the slice");
            now = now.plus_us(took_us);
            assert!(!slices.begin(now, pause, true));
            assert_eq!(slices.due(), now.plus_us(pause_us), "{took_us} us");
            now = slices.due();
        }
        assert!(!slices.begin(now, pause, false), "nothing to do");
    }
}
