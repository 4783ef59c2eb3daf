//! Decides how many outbound ESP sequence numbers are granted to an SA in one log entry.

use crate::limits;
use holdfast_cluster::{numbers, small};

/// The fewest outbound ESP sequence numbers that an SA requests at a time.
pub(crate) const OUTBOUND_PACKETS_MIN: u64 = 1 << 10;

/// The divisor that makes an SA's smallest grant a share of its reserve: 65,536 numbers, unless a
/// volume lifetime has limited the reserve. A failover skips the reserve and at most two such grants,
/// so the grants add at most an eighth to the numbers that a failover uses up.
const RESERVE_PARTS: u32 = 16;

/// The smallest grant of sequence numbers, and the largest outbound grant, in simulations with
/// small limits.
const SMALL_PACKETS_MIN: u64 = 8;
const SMALL_PACKETS_MAX: u64 = 16;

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
    /// The SA's [reserve](holdfast_cluster::ChildRecord::outbound_reserve).
    pub(crate) reserve: u32,
}

impl Step {
    /// Returns the number of outbound sequence numbers to request: at least a second of traffic, so
    /// that even many SAs make few entries.
    pub(crate) fn outbound(self) -> u64 {
        let share = u64::from(self.reserve / RESERVE_PARTS);
        let least = small(share.max(OUTBOUND_PACKETS_MIN), SMALL_PACKETS_MIN);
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
    use crate::sas::volume::VolumeLifetime;

    fn outbound(rate_pps: u64, life: VolumeLifetime) -> u64 {
        Step { rate_pps, reserve: life.reserve(numbers::OUTBOUND_RESERVE_PACKETS) }.outbound()
    }

    #[test]
    fn sequence_number_reservations_scale_with_the_packet_rate_up_to_the_largest_grant() {
        let grants = [10, 200_000, 10_000_000].map(|pps| outbound(pps, VolumeLifetime::NONE));
        assert_eq!(grants, [65_536, 200_000, 1 << 22]);
    }

    #[test]
    fn volume_lifetime_limits_the_smallest_grant() {
        let smallest = |packets, bytes| outbound(10, VolumeLifetime { packets, bytes });
        assert_eq!(smallest(1_000_000, 0), 1_024);
        assert_eq!(smallest(160_000_000, 0), 10_000);
        assert_eq!(smallest(0, 9_600_000_000), 10_000);
    }
}
