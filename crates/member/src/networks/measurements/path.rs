//! The repeated test of one path.
//!
//! Many hosts ignore pings, so silence alone proves nothing. After a loss, each request therefore
//! has twins from port 500, of its own address and of the machine's. Their answers show what is blocked.

use crate::limits;
use holdfast_packet::Nanos;

/// The address at which a reply has arrived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Receiver {
    Peers,
    Machine,
}

/// The result of a request, from the best to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    #[default]
    Passed,
    /// The peers' address got an answer at port 500, but not at a NAT port.
    PortBlocked,
    /// Only the machine's own address got an answer.
    Failed,
    /// No address got an answer.
    Unverified,
}

#[derive(Debug, Default)]
pub(super) struct PathTest {
    pub(super) verdict: Outcome,
    /// The number of the open request, and its outcome so far. Its twins have the complement.
    open: Option<(u16, Outcome)>,
    /// The last outcome, and how many requests in a row had it.
    run: (Outcome, u8),
    sent: Option<Nanos>,
    /// Whether the next request uses one of the highest NAT ports. Peers get their ports from both ends
    /// of the range, so each answer moves the test to the other end.
    pub(super) is_high: bool,
    /// The number of requests that are still due at once, because the range of NAT ports has changed.
    untested_ends: u8,
}

impl PathTest {
    /// Concludes the open request. Returns whether the next one is due.
    pub(super) fn advance(&mut self, now: Nanos, pause_ms: u64) -> bool {
        if let Some((_, outcome)) = self.open.take() {
            self.is_high ^= outcome == Outcome::Passed;
            let before = if self.run.0 == outcome { self.run.1 } else { 0 };
            self.run = (outcome, before.saturating_add(1));
            if self.run.1 >= limits::PATH_TEST_REPEATS {
                self.verdict = outcome;
            }
        }
        let has_failed = matches!(self.verdict, Outcome::PortBlocked | Outcome::Failed);
        let is_urgent = has_failed || self.verdict != self.run.0 || self.untested_ends > 0;
        is_urgent || self.sent.is_none_or(|sent| now.ms_since(sent) >= pause_ms)
    }

    pub(super) const fn begin(&mut self, now: Nanos, number: u16) {
        (self.open, self.sent) = (Some((number, Outcome::Unverified)), Some(now));
        self.untested_ends = self.untested_ends.saturating_sub(1);
    }

    pub(super) fn needs_twin(&self) -> bool {
        self.run.0 != Outcome::Passed
    }

    /// Forgets what was found about the NAT ports, and tests both ends of the new range without a
    /// pause. Other failures remain, because they do not depend on the ports.
    pub(super) fn forget_ports(&mut self) {
        if self.verdict == Outcome::PortBlocked {
            self.verdict = Outcome::Passed;
        }
        if self.run.0 == Outcome::PortBlocked {
            self.run = (Outcome::Passed, 0);
        }

        self.open = None;
        self.untested_ends = 2;
    }

    /// Returns whether the last concluded request was answered.
    pub(super) const fn has_passed(&self) -> bool {
        matches!(self.run, (Outcome::Passed, 1..))
    }

    /// Returns whether the reply belongs to the open request or to one of its twins.
    pub(super) fn on_reply(&mut self, number: u16, receiver: Receiver) -> bool {
        let Some((sent, outcome)) = &mut self.open else { return false };
        let shown = match receiver {
            Receiver::Peers if number == *sent => Outcome::Passed,
            Receiver::Peers if number == !*sent => Outcome::PortBlocked,
            Receiver::Machine if number == !*sent => Outcome::Failed,
            _ => return false,
        };

        *outcome = shown.min(*outcome);
        if shown == Outcome::Passed {
            self.verdict = shown;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one request for each letter: `p` is answered, of `t` only the twin, and of `-` nothing.
    fn verdict(rounds: &str) -> Outcome {
        let mut test = PathTest::default();
        for (number, round) in (0_u16..).zip(rounds.chars().chain(['-'])) {
            let now = Nanos::from_secs(u64::from(number));
            assert!(test.advance(now, 1_000));
            test.begin(now, number);
            if round == 'p' {
                test.on_reply(number, Receiver::Peers);
            }
            if round != '-' && test.needs_twin() {
                test.on_reply(!number, Receiver::Machine);
            }
        }
        test.verdict
    }

    #[test]
    fn path_fails_only_if_the_machines_own_address_is_answered_three_times_in_a_row() {
        assert_eq!(["pttt", "ttttp", "tt-tt-tt"].map(verdict), [Outcome::Passed; 3]);
        assert_eq!(["ptttt", "---ttt", "tttt-"].map(verdict), [Outcome::Failed; 3]);
        assert_eq!(["p---", "---t", "tttt---"].map(verdict), [Outcome::Unverified; 3]);
    }

    #[test]
    fn blocked_requests_from_old_ports_do_not_count_against_new_ports() {
        let mut test = PathTest::default();
        let now = Nanos::from_secs(1);
        let block_request = |test: &mut PathTest| {
            test.advance(now, 0);
            test.begin(now, 1);
            test.on_reply(!1, Receiver::Peers);
        };

        (0..limits::PATH_TEST_REPEATS).for_each(|_| block_request(&mut test));
        test.forget_ports();

        // The last of these requests is still open, so one is missing for a verdict.
        (0..limits::PATH_TEST_REPEATS).for_each(|_| block_request(&mut test));
        assert_eq!(test.verdict, Outcome::Passed);

        test.advance(now, 0);
        assert_eq!(test.verdict, Outcome::PortBlocked);
    }
}
