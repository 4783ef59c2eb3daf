//! Monotonic timestamps, which are passed as arguments instead of being read from a clock.

/// A monotonic timestamp in nanoseconds since an arbitrary origin. Only the outer I/O layer reads a
/// clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Nanos(pub u64);

impl Nanos {
    /// Time zero of the monotonic clock.
    pub const ZERO: Self = Self(0);
    /// A time that is never reached.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the time `ms` milliseconds after the monotonic clock's origin.
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000_000))
    }

    /// Returns the time `us` microseconds after the monotonic clock's origin.
    pub const fn from_us(us: u64) -> Self {
        Self(us.saturating_mul(1_000))
    }

    /// Returns the time `s` seconds after the monotonic clock's origin.
    pub const fn from_secs(s: u64) -> Self {
        Self(s.saturating_mul(1_000_000_000))
    }

    /// Adds `ms` milliseconds, saturating at [`Nanos::MAX`].
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1_000_000)))
    }

    /// Adds `us` microseconds, saturating at [`Nanos::MAX`].
    #[must_use]
    pub const fn plus_us(self, us: u64) -> Self {
        Self(self.0.saturating_add(us.saturating_mul(1_000)))
    }

    /// Adds `s` seconds, saturating at [`Nanos::MAX`].
    #[must_use]
    pub const fn plus_secs(self, s: u64) -> Self {
        Self(self.0.saturating_add(s.saturating_mul(1_000_000_000)))
    }

    /// Adds `ns` nanoseconds, saturating at [`Nanos::MAX`].
    #[must_use]
    pub const fn plus_ns(self, ns: u64) -> Self {
        Self(self.0.saturating_add(ns))
    }

    /// Subtracts `ms` milliseconds, saturating at zero.
    #[must_use]
    pub const fn minus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms.saturating_mul(1_000_000)))
    }

    /// Returns the nanoseconds elapsed since `earlier`, or 0 if `earlier` is in the future.
    #[inline]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the whole milliseconds elapsed since `earlier`, or 0 if `earlier` is in the future.
    #[inline]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.since(earlier) / 1_000_000
    }

    /// Returns the whole milliseconds since the monotonic clock's origin.
    pub const fn ms(self) -> u64 {
        self.0 / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_arithmetic_saturates_at_both_ends() {
        assert_eq!(Nanos::MAX.plus_ms(1), Nanos::MAX);
        assert_eq!(Nanos::ZERO.minus_ms(1), Nanos::ZERO);
        assert_eq!(Nanos::from_ms(3).since(Nanos::from_ms(5)), 0);
    }

    #[test]
    fn time_unit_conversions_are_consistent() {
        assert_eq!(Nanos::from_secs(2).ms(), 2_000);
        assert_eq!(Nanos::from_ms(2), Nanos::from_us(2_000));
        assert_eq!(Nanos::ZERO.plus_secs(1).plus_us(5).plus_ns(7), Nanos(1_000_005_007));
        assert_eq!(Nanos::from_ms(9).ms_since(Nanos::from_ms(4)), 5);
    }
}
