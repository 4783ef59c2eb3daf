//! Decides how many outbound ESP sequence numbers are granted to an SA in one log entry. When the
//! requests approach what the controller can handle, the smallest grant grows.

use crate::limits;
use holdfast_cluster::{numbers, small};

/// The fewest outbound ESP sequence numbers that an SA requests at a time.
pub(crate) const OUTBOUND_PACKETS_MIN: u64 = 1 << 10;

/// The smallest grant of sequence numbers, and the largest outbound grant, in simulations with
/// small limits.
const SMALL_PACKETS_MIN: u64 = 8;
const SMALL_PACKETS_MAX: u64 = 16;

/// Returns how many times the smallest grant is doubled at a rate of `per_s` requests.
pub(crate) fn doublings(per_s: u64) -> u64 {
    let excess = per_s.saturating_sub(limits::GRANTS_PER_S_RELAXED);
    excess.div_ceil(limits::GRANTS_PER_S_PER_DOUBLING).min(limits::GRANT_DOUBLINGS_MAX)
}

/// The batch for which a request for sequence numbers can wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The SA would run out before the next usual batch is committed.
    Now,
    /// The request can wait for a usual batch, but not for the longer one of a busy gateway.
    Soon,
    Later,
}

/// The inputs to the size of one SA's next grant of ESP sequence numbers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    /// The SA's rate in packets per second, as its worker measured it.
    pub(crate) rate_pps: u64,
    /// The number of times that the smallest grant of ESP sequence numbers is doubled because the
    /// rate of requests is high; see [`doublings`].
    pub(crate) doublings: u64,
}

impl Step {
    /// Returns the number of outbound sequence numbers to request: a second of traffic, so that
    /// even many SAs make few entries.
    pub(crate) fn outbound(self) -> u64 {
        let least = small(OUTBOUND_PACKETS_MIN << self.doublings, SMALL_PACKETS_MIN);
        let most = small(numbers::GRANT_PACKETS_MAX, SMALL_PACKETS_MAX);
        self.rate_pps.max(least).min(most)
    }

    /// Returns how long the request of an SA that has `left` sequence numbers can wait.
    pub(crate) fn urgency(self, left: u64) -> Urgency {
        if left <= self.packets(limits::GRANT_URGENT_MS) {
            Urgency::Now
        } else if left <= self.packets(limits::GRANT_SOON_MS) {
            Urgency::Soon
        } else {
            Urgency::Later
        }
    }

    fn packets(self, ms: u64) -> u64 {
        self.rate_pps.saturating_mul(ms) / 1_000
    }
}

pub(crate) fn saturating_u32(packets: u64) -> u32 {
    u32::try_from(packets).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rate::Rate;

    use holdfast_packet::Nanos;

    fn step(rate_pps: u64) -> Step {
        Step { rate_pps, doublings: 0 }
    }

    #[test]
    fn sequence_number_reservations_scale_with_the_packet_rate_up_to_the_largest_grant() {
        assert_eq!(step(10).outbound(), 1_024);
        assert_eq!(step(20_000).outbound(), 20_000);
        assert_eq!(step(10_000_000).outbound(), 1 << 22);
        assert_eq!(Step { doublings: 3, ..step(10) }.outbound(), 8_192);
    }

    #[test]
    fn sequence_number_reservations_grow_only_while_their_request_rate_is_too_high() {
        let after_a_second_of = |per_s: u64| {
            let mut demand = Rate::default();
            (1..=500).for_each(|turn| demand.add(Nanos::from_ms(2 * turn), per_s / 500));
            [1_000, 1_300].map(|ms| doublings(demand.per_s(Nanos::from_ms(ms))))
        };
        assert_eq!(after_a_second_of(95_000), [0, 0]);
        assert_eq!(after_a_second_of(128_000), [3, 0]);
        assert_eq!(after_a_second_of(1_000_000), [6, 0]);
    }
}
