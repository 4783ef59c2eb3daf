//! Lets operators' configuration changes wait for their turn.
//!
//! The cluster makes one change at a time, and refuses the others as busy. Each daemon therefore
//! submits its clients' changes one by one, in their order of arrival, and repeats a refused one.
//! `holdfast config confirm` bypasses the queue, so waiting changes cannot delay a confirmation.
//!
//! The daemons compete for each turn. When the cluster becomes free, a daemon pauses before it
//! submits, and the pause halves with each turn that it has lost. Without that, the owner, which
//! learns first that a change has ended, would always win.

use holdfast_api::FailureCode;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The longest wait for a turn. The change itself must still fit into `ANSWER_MS_MAX`.
const WAIT_MS_MAX: u64 = 40_000;

/// The time after which the control socket has closed a waiting client. The client's job may be
/// dropped with it, so the queue stops expecting an answer.
const ANSWER_MS_MAX: u64 = crate::daemon::api::IDLE_TIMEOUT_MS;

/// The pause of a daemon that had the last turn, which is longer than a usual round trip.
const PAUSE_MS_MAX: u64 = 20;

/// The shortest pause, which limits the rate of attempts.
const PAUSE_MS_MIN: u64 = 5;

/// The number of changes in the queue, which leaves room on the control socket for other commands.
const CHANGES_MAX: usize = crate::daemon::api::CLIENTS_MAX - 8;

/// The changes that are not answered yet. Each client of the control socket has at most one.
#[derive(Debug)]
pub(super) struct ChangeQueue<T> {
    entries: VecDeque<Entry<T>>,
}

#[derive(Debug)]
struct Entry<T> {
    id: u64,
    change: T,
    arrived: Nanos,
    pause_ms: u64,
    has_waited: bool,
    stage: Stage,
}

/// The progress of a change. Only the first in the queue gets beyond `Blocked`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Blocked,
    PausedUntil(Nanos),
    Submitted,
}

/// The next thing to do about the request with this ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<T> {
    /// Submit the change.
    Attempt(u64, T),
    /// Refuse and remove the change, which has not had its turn in time.
    Overdue(u64),
    /// Remove the change, which was submitted and never answered.
    Unanswered(u64),
}

impl<T> Entry<T> {
    fn expiry(&self) -> Nanos {
        self.arrived.plus_ms(if self.stage == Stage::Submitted {
            ANSWER_MS_MAX
        } else {
            WAIT_MS_MAX
        })
    }

    fn lose_turn(&mut self) {
        (self.stage, self.pause_ms) = (Stage::Blocked, PAUSE_MS_MIN.max(self.pause_ms / 2));
    }
}

impl<T: Clone> ChangeQueue<T> {
    pub(super) const fn new() -> Self {
        Self { entries: VecDeque::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= CHANGES_MAX
    }

    /// Adds a change, and returns it if it is to be submitted at once.
    pub(super) fn push(&mut self, now: Nanos, id: u64, change: T) -> Option<T> {
        let first = self.entries.is_empty().then(|| change.clone());
        let stage = if first.is_some() { Stage::Submitted } else { Stage::Blocked };
        self.entries.push_back(Entry {
            id,
            change,
            arrived: now,
            pause_ms: PAUSE_MS_MAX,
            has_waited: false,
            stage,
        });
        first
    }

    /// Lets a change that was refused with `code` wait again, if that may help, and returns whether
    /// it does. A change that has waited also outlasts a failover, whereas a new one reports at once
    /// that the cluster has no owner.
    pub(super) fn retry(&mut self, id: u64, code: Option<FailureCode>) -> bool {
        let Some(first) = self.entries.front_mut().filter(|it| it.id == id) else { return false };
        let waits = code == Some(FailureCode::Busy)
            || first.has_waited && code == Some(FailureCode::Unavailable);
        if waits {
            first.lose_turn();
        }
        waits
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        let at = self.entries.iter().position(|it| it.id == id)?;
        self.entries.remove(at).map(|it| it.change)
    }

    /// Returns the next step. `is_busy` says whether the replicated log has a change in progress.
    pub(super) fn poll(&mut self, now: Nanos, is_busy: bool) -> Option<Step<T>> {
        if let Some(late) = self.entries.iter().find(|it| it.expiry() <= now) {
            let is_submitted = late.stage == Stage::Submitted;
            return Some(if is_submitted {
                Step::Unanswered(late.id)
            } else {
                Step::Overdue(late.id)
            });
        }
        let first = self.entries.front_mut()?;
        match first.stage {
            Stage::Blocked if !is_busy => {
                first.stage = Stage::PausedUntil(now.plus_ms(first.pause_ms))
            }
            Stage::PausedUntil(_) if is_busy => first.lose_turn(),
            Stage::PausedUntil(end) if end <= now => {
                first.stage = Stage::Submitted;
                first.has_waited = true;
                return Some(Step::Attempt(first.id, first.change.clone()));
            }
            Stage::Blocked | Stage::PausedUntil(_) | Stage::Submitted => {}
        }
        None
    }

    /// Returns the end of the current pause. The controller's regular turns suffice for the rest.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        let Stage::PausedUntil(end) = self.entries.front()?.stage else { return None };
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Option<FailureCode> = Some(FailureCode::Busy);

    fn queue_of_three() -> ChangeQueue<()> {
        let mut queue = ChangeQueue::new();
        assert_eq!([1, 2, 3].map(|id| queue.push(Nanos::ZERO, id, ())), [Some(()), None, None]);
        queue
    }

    #[test]
    fn changes_are_submitted_in_order_and_a_refused_one_keeps_its_place() {
        let (mut queue, mut now) = (queue_of_three(), Nanos::ZERO);
        assert!(queue.retry(1, BUSY) && !queue.retry(9, BUSY));
        assert_eq!((queue.poll(now, true), queue.deadline()), (None, None));
        for id in 1..=3 {
            assert_eq!(queue.poll(now, false), None);
            now = queue.deadline().unwrap();
            assert_eq!(queue.poll(now, false), Some(Step::Attempt(id, ())));
            assert_eq!((queue.poll(now, false), queue.deadline()), (None, None));
            queue.remove(id).unwrap();
        }
    }

    #[test]
    fn only_a_change_that_has_waited_is_repeated_while_there_is_no_owner() {
        let mut queue = queue_of_three();
        assert!(!queue.retry(1, Some(FailureCode::Unavailable)));
        queue.remove(1);
        assert_eq!(queue.poll(Nanos::ZERO, false), None);
        assert_eq!(queue.poll(Nanos::from_ms(PAUSE_MS_MAX), false), Some(Step::Attempt(2, ())));
        assert!(!queue.retry(2, Some(FailureCode::OutcomeUnknown)));
        assert!(queue.retry(2, Some(FailureCode::Unavailable)));
    }

    #[test]
    fn members_with_waiting_changes_take_turns_although_the_first_wins_every_tie() {
        let mut queues = [(); 3].map(|()| queue_of_three());
        assert!(queues.iter_mut().all(|it| it.retry(1, BUSY)));
        let (mut now, mut winners) = (Nanos::ZERO, Vec::new());
        for _ in 0..9 {
            assert!(queues.iter_mut().all(|it| it.poll(now, false).is_none()));
            let (due, winner) =
                (0..3).filter_map(|at| Some((queues[at].deadline()?, at))).min().unwrap();
            now = due;
            let Some(Step::Attempt(id, ())) = queues[winner].poll(now, false) else { panic!() };
            assert!(queues.iter_mut().all(|it| it.poll(now, true).is_none()));
            queues[winner].remove(id);
            winners.push(winner);
        }
        assert_eq!(winners, [0, 1, 2].repeat(3));
    }

    #[test]
    fn waiting_changes_expire_and_an_unanswered_change_does_not_block_the_queue_forever() {
        let (mut queue, late) = (queue_of_three(), Nanos::from_ms(WAIT_MS_MAX));
        for id in [2, 3] {
            assert_eq!(queue.poll(late, true), Some(Step::Overdue(id)));
            queue.remove(id);
        }
        assert_eq!(queue.poll(late, true), None);
        assert_eq!(queue.poll(Nanos::from_ms(ANSWER_MS_MAX), true), Some(Step::Unanswered(1)));
    }
}
