//! Decides what happens when a connection has two IKE SAs with one peer, as after both sides
//! initiated at once.
//!
//! ```text
//!   two IKE SAs --> check the liveness of both --> after 15 s, close one; a silent one goes sooner
//!     --> the peer initiates again: IKE refuses that login
//!     --> the peer insists: one round
//!     --> after two rounds, keep both and report a problem
//! ```

use crate::limits;
use holdfast_ike::{DuplicateSas, IkeSpi};
use holdfast_packet::Nanos;

/// The next action for resolving duplicate IKE SAs with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    CheckLiveness([IkeSpi; 2]),
    Close(IkeSpi),
    /// Close one of two IKE SAs that both work.
    CloseDuplicate(DuplicateSas),
}

/// The duplicate IKE SAs of one connection, and their history. It is not replicated: a new owner
/// counts again.
#[derive(Debug, Clone, Default)]
pub(super) struct Duplicates {
    /// The current pair of duplicate IKE SAs, and the time at which it was first seen.
    seen: Option<(DuplicateSas, Nanos)>,
    /// The number of IKE SAs with the peer when a working duplicate IKE SA was last closed.
    /// Reaching this number again shows that the peer has replaced the duplicate, and clears the
    /// field.
    closed_at_count: Option<usize>,
    /// The number of times that the peer has recreated a duplicate IKE SA after the gateway closed
    /// it.
    rounds: u32,
    /// The last time at which two working IKE SAs with the same peer had coexisted for longer than
    /// a reauthentication takes.
    lasted_at: Nanos,
    is_kept: bool,
}

impl Duplicates {
    /// Returns the next action, such as a liveness check, for resolving a pair of duplicate IKE SAs
    /// with one peer, if there is a pair. `has_answered` returns whether the peer answered on an
    /// IKE SA after a given time.
    pub(super) fn review(
        &mut self,
        now: Nanos,
        double: Option<DuplicateSas>,
        has_answered: impl Fn(IkeSpi, Nanos) -> bool,
    ) -> Option<Action> {
        if now.ms_since(self.lasted_at) >= limits::DUPLICATE_MEMORY_MS {
            (self.rounds, self.closed_at_count) = (0, None);
        }
        let Some(double) = double else {
            (self.seen, self.is_kept) = (None, false);
            return None;
        };
        let Some((_, since)) = self.seen.filter(|(known, _)| *known == double) else {
            self.seen = Some((double, now));
            if self.closed_at_count.take_if(|count| double.count >= *count).is_some() {
                self.rounds = self.rounds.saturating_add(1);
            }
            return Some(Action::CheckLiveness([double.keep, double.close]));
        };
        let lasted_ms = now.ms_since(since);
        let wait_ms = if double.is_disputable {
            limits::DISPUTABLE_IKE_SA_MS
        } else {
            limits::DUPLICATE_IKE_SA_MS
        };
        match (has_answered(double.keep, since), has_answered(double.close, since)) {
            (true, true) if lasted_ms >= wait_ms => {
                self.lasted_at = now;
                self.is_kept = self.rounds >= limits::DUPLICATE_ROUNDS_MAX;
                if self.is_kept {
                    return None;
                }
                self.closed_at_count = Some(double.count);
                Some(Action::CloseDuplicate(double))
            }
            (true, false) if lasted_ms >= limits::DUPLICATE_ANSWER_MS => {
                Some(Action::Close(double.close))
            }
            (false, true) if lasted_ms >= 2 * limits::DUPLICATE_ANSWER_MS => {
                Some(Action::Close(double.keep))
            }
            _ => None,
        }
    }

    /// Notes that the gateway initiates an IKE SA. The next pair of duplicate IKE SAs then comes
    /// from both sides initiating at once, as at every break-before-make reauthentication, and not
    /// from the peer recreating a duplicate that we deleted.
    pub(super) const fn note_initiation(&mut self) {
        self.closed_at_count = None;
    }

    /// Returns the number of duplicate IKE SAs that are kept because the peer would only recreate a
    /// closed one.
    pub(super) fn kept(&self) -> Option<usize> {
        self.seen.filter(|_| self.is_kept).map(|(double, _)| double.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a new pair of duplicate IKE SAs that lasts for 15 s, among `count` IKE SAs with one
    /// peer. Returns whether one of the pair was closed.
    fn closes(duplicates: &mut Duplicates, at_s: u64, count: usize, both_answer: bool) -> bool {
        let double =
            DuplicateSas { keep: IkeSpi(0), close: IkeSpi(at_s), count, is_disputable: false };
        let has_answered = |ike, _| both_answer || ike == double.keep;
        let now = Nanos::from_secs(at_s);
        let first = duplicates.review(now, Some(double), has_answered);
        assert_eq!(first, Some(Action::CheckLiveness([double.keep, double.close])));
        let now = now.plus_ms(limits::DUPLICATE_IKE_SA_MS);
        let is_closed = duplicates.review(now, Some(double), has_answered).is_some();
        assert_eq!(duplicates.kept(), (!is_closed).then_some(count));
        assert_eq!((duplicates.review(now, None, has_answered), duplicates.kept()), (None, None));
        is_closed
    }

    #[test]
    fn peer_gets_the_time_to_close_a_working_duplicate_itself_but_not_a_silent_one() {
        let (keep, close) = (IkeSpi(0), IkeSpi(1));
        for (silent, is_disputable, expected_s) in
            [(None, false, 15), (None, true, 18), (Some(close), true, 5), (Some(keep), true, 10)]
        {
            let double = DuplicateSas { keep, close, count: 2, is_disputable };
            let mut duplicates = Duplicates::default();
            let mut acts = |s: &u64| {
                let has_answered = |ike, _| Some(ike) != silent;
                duplicates.review(Nanos::from_secs(*s), Some(double), has_answered).is_some()
            };
            assert!(acts(&0), "both are checked");
            assert_eq!((1..60).find(acts), Some(expected_s));
        }
    }

    #[test]
    fn a_peer_that_initiates_again_minutes_after_each_delete_keeps_both_ike_sas() {
        let mut duplicates = Duplicates::default();
        let closed = [1, 300, 600, 900].map(|at_s| closes(&mut duplicates, at_s, 2, true));
        assert_eq!(closed, [true, true, false, false]);
        assert!(
            closes(&mut duplicates, 920, 2, false),
            "an IKE SA that does not answer is not kept"
        );
        assert!(closes(&mut duplicates, 2_000, 2, true), "old rounds are forgotten");
    }

    #[test]
    fn one_of_two_duplicate_ike_sas_is_always_closed_after_the_gateway_itself_initiated() {
        let mut duplicates = Duplicates::default();
        for at_s in [30, 60, 90, 120] {
            duplicates.note_initiation();
            assert!(closes(&mut duplicates, at_s, 2, true), "{at_s}");
        }
    }

    #[test]
    fn duplicate_ike_sas_are_reduced_to_one_unless_the_peer_recreates_them() {
        let mut duplicates = Duplicates::default();
        assert!((2..=6).rev().all(|count| closes(
            &mut duplicates,
            200 - 20 * count as u64,
            count,
            true
        )));
        let mut duplicates = Duplicates::default();
        let rounds = [(20, 3), (40, 2), (60, 3), (80, 2), (100, 3)];
        let closed = rounds.map(|(at_s, count)| closes(&mut duplicates, at_s, count, true));
        assert_eq!(closed, [true, true, true, true, false]);
    }
}
