//! The retransmission schedule for IKE requests.

/// The retransmission schedule for unanswered IKE requests, with exponential backoff (RFC 7296
/// section 2.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetransmitSchedule {
    /// The timeout before the first retransmission of an IKE request, in milliseconds. It doubles
    /// with each retransmission.
    pub first_ms: u32,
    /// The maximum timeout between two retransmissions of an IKE request, in milliseconds.
    pub longest_ms: u32,
    /// The number of retransmissions before the peer is considered dead and the IKE SA is closed.
    pub attempts: u32,
}

impl Default for RetransmitSchedule {
    /// Returns a schedule of 12 retransmissions over about four minutes, as RFC 7296 section 2.4
    /// suggests.
    fn default() -> Self {
        Self { first_ms: 500, longest_ms: 30_000, attempts: 12 }
    }
}

/// The maximum number of IKE retransmissions that are counted when the total timeout of a request
/// is computed.
const ATTEMPTS_COUNTED: u32 = 64;

impl RetransmitSchedule {
    /// Returns the milliseconds to wait for a response after transmission number `attempt`, counted
    /// from 0. Returns `None` when it is time to give up.
    pub(crate) fn wait_ms(&self, attempt: u32) -> Option<u64> {
        if attempt > self.attempts {
            return None;
        }
        let wait = u64::from(self.first_ms).checked_shl(attempt.min(32)).unwrap_or(u64::MAX);
        // Wait at least 1 ms, or a schedule of zeros would never let time advance.
        Some(wait.min(self.longest_ms.into()).max(1))
    }

    /// Returns the total timeout of an IKE request in milliseconds, from the first transmission to
    /// the end of the last wait.
    pub(crate) fn total_timeout_ms(&self) -> u64 {
        (0..=self.attempts.min(ATTEMPTS_COUNTED)).filter_map(|attempt| self.wait_ms(attempt)).sum()
    }
}
