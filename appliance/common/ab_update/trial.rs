//! Decides whether a newly booted system is kept or rolled back.

use std::time::Duration;

/// The time for which a member must be continuously ready, before an upgraded system is kept, so
/// that a crash loop leads to a rollback.
const MIN_READY_TIME: Duration = Duration::from_secs(10);

/// The decision whether to keep a newly installed system after its first (trial) boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The trial boot is not decided yet, so the caller must check again later.
    Wait,
    /// The newly installed system has passed its trial boot and is kept.
    Keep,
    /// The newly installed system has failed its trial boot, so the previous system must boot
    /// again.
    RollBack,
}

/// The trial boot of a newly installed system image, which decides whether the image is kept or
/// rolled back.
#[derive(Debug)]
pub(crate) struct Trial {
    limit: Duration,
    ready_since: Option<Duration>,
}

impl Trial {
    /// Starts the trial boot of a newly installed system image, in which the member must become
    /// ready within `limit`.
    pub(crate) const fn new(limit: Duration) -> Self {
        Self { limit, ready_since: None }
    }

    /// Records whether the member is ready at the time `at` since the trial boot began, and returns
    /// whether to keep the new system image, roll back or wait.
    pub(crate) fn observe(&mut self, at: Duration, is_ready: bool) -> Verdict {
        self.ready_since = if is_ready { self.ready_since.or(Some(at)) } else { None };
        match self.ready_since {
            Some(since) if at.saturating_sub(since) >= MIN_READY_TIME => Verdict::Keep,
            // A member that became ready before the limit may still complete its `MIN_READY_TIME`
            // period.
            Some(since) if since < self.limit => Verdict::Wait,
            _ if at >= self.limit => Verdict::RollBack,
            _ => Verdict::Wait,
        }
    }
}
