//! Wall-clock timestamps, which captures, probes and kills all share.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Nanoseconds since the Unix epoch, as capture files record them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the current time.
    pub fn now() -> Self {
        Self::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    /// Returns this instant plus `milliseconds`.
    pub fn plus_ms(self, milliseconds: u64) -> Self {
        Self(self.0.saturating_add(milliseconds.saturating_mul(1_000_000)))
    }

    /// Returns this instant minus `milliseconds`.
    pub fn minus_ms(self, milliseconds: u64) -> Self {
        Self(self.0.saturating_sub(milliseconds.saturating_mul(1_000_000)))
    }

    /// Returns the milliseconds from `earlier` to this instant. The result is negative if `earlier`
    /// is later.
    pub fn ms_since(self, earlier: Self) -> f64 {
        (self.0 as f64 - earlier.0 as f64) / 1e6
    }

    /// Returns the seconds from `earlier` to this instant.
    pub fn s_since(self, earlier: Self) -> f64 {
        self.ms_since(earlier) / 1e3
    }
}

impl From<Duration> for Timestamp {
    fn from(since_epoch: Duration) -> Self {
        Self(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Rounds a measured value to three decimals for test reports.
pub fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
