//! The repeated test of one path.
//!
//! Many hosts ignore pings, so silence alone proves nothing. After a loss, each request therefore
//! has a twin from the machine's own address, and the path has failed only if the twins are answered.

use crate::limits;
use holdfast_packet::Nanos;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Outcome {
    #[default]
    Passed,
    /// Only the machine's own address got an answer.
    Failed,
    /// No address got an answer.
    Unverified,
}

#[derive(Debug, Default)]
pub(super) struct PathTest {
    pub(super) verdict: Outcome,
    /// The number of the open request, and its outcome so far. Its twin has the complement.
    open: Option<(u16, Outcome)>,
    /// The last outcome, and how many requests in a row had it.
    run: (Outcome, u8),
    sent: Option<Nanos>,
}

impl PathTest {
    /// Concludes the open request. Returns whether to send one with `number` now.
    pub(super) fn advance(&mut self, now: Nanos, pause_ms: u64, number: u16) -> bool {
        if let Some((_, outcome)) = self.open.take() {
            let before = if self.run.0 == outcome { self.run.1 } else { 0 };
            self.run = (outcome, before.saturating_add(1));
            if self.run.1 >= limits::PATH_TEST_REPEATS {
                self.verdict = outcome;
            }
        }
        let is_urgent = self.verdict == Outcome::Failed || self.verdict != self.run.0;
        let is_due = is_urgent || self.sent.is_none_or(|sent| now.ms_since(sent) >= pause_ms);
        if is_due {
            (self.open, self.sent) = (Some((number, Outcome::Unverified)), Some(now));
        }
        is_due
    }

    pub(super) fn needs_twin(&self) -> bool {
        self.run.0 != Outcome::Passed
    }

    /// Returns whether the last concluded request was answered.
    pub(super) const fn has_passed(&self) -> bool {
        matches!(self.run, (Outcome::Passed, 1..))
    }

    pub(super) const fn on_reply(&mut self, number: u16) {
        match &mut self.open {
            Some((sent, outcome)) if *sent == number => {
                (*outcome, self.verdict) = (Outcome::Passed, Outcome::Passed);
            }
            Some((sent, outcome @ Outcome::Unverified)) if *sent == !number => {
                *outcome = Outcome::Failed
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one request for each letter: `p` is answered, of `t` only the twin, and of `-` nothing.
    fn verdict(rounds: &str) -> Outcome {
        let mut test = PathTest::default();
        for (number, round) in (0..).zip(rounds.chars().chain(['-'])) {
            assert!(test.advance(Nanos::from_secs(number.into()), 1_000, number));
            if round == 'p' {
                test.on_reply(number);
            }
            if round != '-' && test.needs_twin() {
                test.on_reply(!number);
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
}
