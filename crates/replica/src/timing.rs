//! Election timing, and the lease duration derived from it.

/// The heartbeat and election timing, which determines how fast a cluster detects a dead leader.
/// Must be the same on all members.
///
/// Election timeouts are not randomized, because random timeouts lengthen the worst-case failover
/// time. Instead, each member's timeout follows from its rank among the remaining members (see the
/// `election_order` module).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The length of one Raft tick in milliseconds.
    pub tick_ms: u64,
    /// The leader's heartbeat interval in ticks.
    pub heartbeat_ticks: u64,
    /// The number of ticks after a message from the leader during which a follower votes for no
    /// other member. The member with the lowest rank campaigns one tick later.
    pub election_ticks: u64,
    /// The additional ticks that each later member in the election order waits before it campaigns.
    pub stagger_ticks: u64,
}

/// The reason why a [`Timing`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// The Raft tick length or the heartbeat interval is zero.
    #[error("the tick and the heartbeat interval must not be zero")]
    Zero,
    /// The Raft election timeout is too short for the leader's lease to be renewed before it
    /// expires.
    #[error("the election timeout must be at least three heartbeat intervals")]
    ElectionTooShort,
    /// The election timeouts are not staggered, so two members would campaign in the same tick.
    #[error("the delay between the members' election attempts must be at least 1 tick")]
    NoStagger,
    /// The longest Raft election timeout exceeds an hour, which suggests a wrong unit.
    #[error("the election timeout exceeds {0} ms")]
    TooLong(u64),
}

/// The upper limit for election timeouts. It also keeps the arithmetic far from overflow.
const ELECTION_MS_MAX: u64 = 3_600_000;

impl Timing {
    /// The timing for bare metal and good virtual machines. A dead leader is replaced in about 33
    /// ms (38 ms at most). The leader's controller can stall for up to 25 ms without causing an
    /// election.
    pub const DEFAULT: Self =
        Self { tick_ms: 5, heartbeat_ticks: 1, election_ticks: 6, stagger_ticks: 2 };

    /// The timing for bare metal with isolated cores. A dead leader is replaced in about 19 ms (21
    /// ms at most). A stall of the leader's controller beyond 11 ms causes an election.
    pub const FAST: Self =
        Self { tick_ms: 2, heartbeat_ticks: 1, election_ticks: 8, stagger_ticks: 2 };

    /// The timing for clouds and loaded machines. A dead leader is replaced in about 250 ms.
    pub const RELAXED: Self =
        Self { tick_ms: 20, heartbeat_ticks: 1, election_ticks: 10, stagger_ticks: 2 };

    /// Checks that the Raft heartbeat and election timing values are consistent with each other.
    ///
    /// # Errors
    /// Returns a [`TimingError`] that names the violated rule.
    pub fn check(&self) -> Result<(), TimingError> {
        if self.tick_ms == 0 || self.heartbeat_ticks == 0 {
            return Err(TimingError::Zero);
        }
        if self.election_ticks < self.heartbeat_ticks.saturating_mul(3) {
            return Err(TimingError::ElectionTooShort);
        }
        if self.stagger_ticks == 0 {
            return Err(TimingError::NoStagger);
        }
        let longest = self.election_ticks_of(crate::config::RANK_MAX);
        if longest.saturating_mul(self.tick_ms) > ELECTION_MS_MAX {
            return Err(TimingError::TooLong(ELECTION_MS_MAX));
        }
        Ok(())
    }

    /// Returns the length of one Raft tick in nanoseconds.
    #[must_use]
    pub const fn tick_ns(&self) -> u64 {
        self.tick_ms.saturating_mul(1_000_000)
    }

    /// Returns how long a follower refuses to vote for another member after it has processed a
    /// message from its leader.
    ///
    /// This is one tick less than the election timeout: `n` ticks can pass in little more than
    /// `n - 1` tick intervals, because the first tick may be due immediately.
    #[must_use]
    pub const fn promise_ns(&self) -> u64 {
        self.election_ticks.saturating_sub(1).saturating_mul(self.tick_ns())
    }

    /// Returns the longest round-trip time to a majority at which the lease is renewed without
    /// gaps. The lease gained from one heartbeat must last until the response to the next heartbeat
    /// arrives.
    #[must_use]
    pub const fn round_trip_ns_max(&self) -> u64 {
        let pause_ns = self.heartbeat_ticks.saturating_mul(self.tick_ns());
        lease_ns(self.promise_ns()).saturating_sub(pause_ns)
    }

    /// Returns the Raft election timeout, in ticks, of the member at position `rank` in the
    /// election order.
    ///
    /// The first member waits one tick longer than `election_ticks`. Members tick at different
    /// moments, so without that tick half of the others would still be bound by their promise not
    /// to vote. They would not respond, and the election would have to wait for the next member.
    pub(crate) const fn election_ticks_of(&self, rank: u64) -> u64 {
        let first = self.election_ticks.saturating_add(1);
        first.saturating_add(rank.saturating_mul(self.stagger_ticks))
    }
}

/// Returns the lease duration that a leader may derive from a follower's promise not to vote.
///
/// It allows for a follower's clock that runs 1% faster than the leader's. Crystal oscillators
/// differ by a hundredth of that.
#[must_use]
pub(crate) const fn lease_ns(promise_ns: u64) -> u64 {
    promise_ns - promise_ns.div_ceil(100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_election_timing_presets_are_valid() {
        assert_eq!(Timing::DEFAULT.check(), Ok(()));
        assert_eq!(Timing::RELAXED.check(), Ok(()));
        assert_eq!(Timing::FAST.check(), Ok(()));
    }

    #[test]
    fn invalid_raft_election_timings_are_rejected() {
        let hasty = Timing { election_ticks: 2, ..Timing::DEFAULT };
        assert_eq!(hasty.check(), Err(TimingError::ElectionTooShort));
        assert_eq!(Timing { tick_ms: 0, ..Timing::DEFAULT }.check(), Err(TimingError::Zero));
        assert_eq!(
            Timing { stagger_ticks: 0, ..Timing::DEFAULT }.check(),
            Err(TimingError::NoStagger)
        );
    }

    #[test]
    fn default_leader_lease_is_one_tick_and_one_percent_shorter_than_the_election_timeout() {
        assert_eq!(Timing::DEFAULT.promise_ns(), 25_000_000);
        assert_eq!(lease_ns(Timing::DEFAULT.promise_ns()), 24_750_000);
    }
}
