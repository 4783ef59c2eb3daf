//! What one SA may use of a member, so that no peer takes what others need.
//!
//! ```text
//!   rate    paid_until grows with every octet; a packet passes while it is at most a burst ahead of now
//!   share   counts in the polls of a busy worker: a worker with less to do serves whoever comes
//! ```

use holdfast_packet::Nanos;

/// What an SA may use in each direction. Nothing is limited by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Octets of inner packets a second; 0 for as many as come.
    pub bytes_per_s: u64,
    /// Octets that may come at once, beyond that rate.
    pub burst_bytes: u64,
    /// Per cent of a busy worker's packets; 0 for all of them.
    pub share_percent: u8,
}

impl Limits {
    /// Whether anything is limited.
    #[must_use]
    pub const fn are_none(&self) -> bool {
        self.bytes_per_s == 0 && self.share_percent == 0
    }
}

/// The limits of one SA in one direction, and how much of them is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limiter {
    limits: Limits,
    /// The rate is used up to this moment.
    paid_until: Nanos,
    /// The poll that `taken` counts the packets of.
    poll: Nanos,
    taken: usize,
}

impl Limiter {
    /// Nothing is used yet.
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self { limits, paid_until: Nanos::ZERO, poll: Nanos::ZERO, taken: 0 }
    }

    /// Returns whether one more packet may pass in the poll at `now`. If the worker is busy, `load` is the number of
    /// packets in this poll, of which the SA gets its share, rounded up. Call [`spend`](Self::spend) for the rate.
    pub fn admits(&mut self, now: Nanos, load: Option<usize>) -> bool {
        let ahead_ns = self.paid_until.0.saturating_sub(now.0);
        if self.limits.bytes_per_s > 0 && ahead_ns > self.time_of(self.limits.burst_bytes) {
            return false;
        }
        let Some(load) = load.filter(|_| self.limits.share_percent > 0) else { return true };
        if self.poll != now {
            (self.poll, self.taken) = (now, 0);
        }
        let is_within_share = self.taken * 100 < load * usize::from(self.limits.share_percent);
        self.taken += usize::from(is_within_share);
        is_within_share
    }

    /// A packet of so many octets has passed.
    pub fn spend(&mut self, now: Nanos, bytes: u64) {
        if self.limits.bytes_per_s > 0 {
            let from = self.paid_until.0.max(now.0);
            self.paid_until = Nanos(from.saturating_add(self.time_of(bytes)));
        }
    }

    /// Nanoseconds in which so many octets may pass.
    fn time_of(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(1_000_000_000) / self.limits.bytes_per_s.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Octets that pass within a second, in packets of this length that come as fast as they can.
    fn passed_in_a_second(limits: Limits, packet_bytes: u64) -> u64 {
        let mut limiter = Limiter::new(limits);
        let mut passed = 0;
        for us in 0..1_000_000 {
            let now = Nanos::from_secs(7).plus_ms(us / 1_000);
            if limiter.admits(now, None) {
                limiter.spend(now, packet_bytes);
                passed += packet_bytes;
            }
        }
        passed
    }

    #[test]
    fn the_rate_holds_whatever_the_length_of_packets() {
        let limits = Limits { bytes_per_s: 1_000_000, burst_bytes: 50_000, share_percent: 0 };
        for packet_bytes in [40, 576, 1_400] {
            let passed = passed_in_a_second(limits, packet_bytes);
            assert!((1_000_000..1_054_000).contains(&passed), "{packet_bytes}: {passed}");
        }
    }

    #[test]
    fn a_burst_passes_after_a_pause_and_no_more() {
        let limits = Limits { bytes_per_s: 1_000, burst_bytes: 3_000, share_percent: 0 };
        let mut limiter = Limiter::new(limits);
        for second in [100, 1_000] {
            let now = Nanos::from_secs(second);
            let passed = (0..100).filter(|_| {
                let admitted = limiter.admits(now, Some(64));
                if admitted {
                    limiter.spend(now, 1_000);
                }
                admitted
            });
            assert_eq!(passed.count(), 4, "the burst, and the packet that exceeds it");
        }
    }

    #[test]
    fn a_share_counts_only_where_others_have_to_wait() {
        let mut limiter = Limiter::new(Limits { share_percent: 25, ..Limits::default() });
        let mut admitted =
            |ms, load| (0..64).filter(|_| limiter.admits(Nanos::from_ms(ms), load)).count();
        assert_eq!([admitted(1, None), admitted(1, Some(64)), admitted(2, Some(64))], [64, 16, 16]);
        assert_eq!([admitted(3, Some(32)), admitted(3, Some(64))], [8, 8]);
    }

    #[test]
    fn the_smallest_share_does_not_starve_an_sa() {
        let mut limiter = Limiter::new(Limits { share_percent: 1, ..Limits::default() });
        assert_eq!([0; 2].map(|_| limiter.admits(Nanos::from_ms(1), Some(32))), [true, false]);
    }
}
