//! The renewal queue. It starts urgent renewals first and scheduled ones when due, as fast as half
//! of the controller's time allows.

use super::Subject;
use crate::limits;
use crate::sas::slices::{Pause, Slices};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The pause between batches of renewals, in which responses and heartbeats are handled.
const PAUSE: Pause = Pause { times: 1, least_ms: 0, most_ms: limits::RENEWAL_PAUSE_MS_MAX };

/// A set of renewals, each with a time.
#[derive(Debug, Clone, Default)]
struct Timetable {
    by_time: BTreeSet<(Nanos, Subject)>,
    times: BTreeMap<Subject, Nanos>,
}

impl Timetable {
    fn insert(&mut self, subject: Subject, at: Nanos) {
        self.remove(subject);
        self.by_time.insert((at, subject));
        self.times.insert(subject, at);
    }

    fn remove(&mut self, subject: Subject) {
        if let Some(at) = self.times.remove(&subject) {
            self.by_time.remove(&(at, subject));
        }
    }

    fn earliest(&self) -> Option<Nanos> {
        self.by_time.first().map(|(at, _)| *at)
    }

    fn pop_due(&mut self, now: Nanos) -> Option<Subject> {
        let (_, subject) = self.by_time.first().copied().filter(|(at, _)| *at <= now)?;
        self.remove(subject);
        Some(subject)
    }
}

/// The post-failover SA rekeys and synchronizations (renewals) that are waiting or in progress.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    urgent: VecDeque<Subject>,
    /// The SAs that are queued for an urgent post-failover rekey, synchronization or
    /// re-establishment that has not been cancelled.
    hurried: BTreeSet<Subject>,
    /// The urgent renewals that could not start in their turn. When due, they come first.
    postponed: Timetable,
    planned: Timetable,
    /// The post-failover rekeys, synchronizations and re-establishments in progress, with the time
    /// at which each stops counting against the limit on how many may run at once.
    outstanding: Timetable,
    rounds: Slices,
}

impl Queue {
    /// Schedules an SA's post-failover rekey for `at`, unless it is already scheduled earlier.
    pub(super) fn plan(&mut self, subject: Subject, at: Nanos) {
        if self.planned.times.get(&subject).is_none_or(|planned| at < *planned) {
            self.planned.insert(subject, at);
        }
    }

    /// Appends an SA's post-failover rekey to the urgent queue, which is served before scheduled
    /// rekeys.
    pub(super) fn hurry(&mut self, subject: Subject) {
        self.planned.remove(subject);
        if self.hurried.insert(subject) {
            self.urgent.push_back(subject);
        }
    }

    /// Puts an urgent renewal back at the front of the queue, from the time `at`.
    pub(super) fn postpone(&mut self, subject: Subject, at: Nanos) {
        self.postponed.insert(subject, at);
    }

    /// Cancels a waiting post-failover rekey. A rekey in progress continues.
    pub(super) fn cancel(&mut self, subject: Subject) {
        self.planned.remove(subject);
        self.postponed.remove(subject);
        // The entry in `urgent` is dropped when it reaches the front.
        self.hurried.remove(&subject);
    }

    /// Removes an SA's post-failover rekey from the queue, whether it is waiting or in progress.
    pub(super) fn remove(&mut self, subject: Subject) {
        self.cancel(subject);
        self.outstanding.remove(subject);
    }

    /// Returns when [`Self::next`] must be called.
    pub(super) fn due(&self) -> Option<Nanos> {
        let round = self.rounds.due();
        if self.rounds.is_timing() { Some(round) } else { self.work_due().map(|at| at.max(round)) }
    }

    /// Returns when a renewal is due and the limits allow it.
    fn work_due(&self) -> Option<Nanos> {
        let allowed = |wanted: Option<Nanos>, most| {
            let room = self.outstanding.earliest().filter(|_| self.outstanding() >= most);
            wanted.map(|wanted| room.map_or(wanted, |room| room.max(wanted)))
        };
        let urgent =
            if self.hurried.is_empty() { self.postponed.earliest() } else { Some(Nanos::ZERO) };
        let planned = allowed(self.planned.earliest(), limits::RENEWALS_PLANNED_MAX);
        allowed(urgent, limits::RENEWALS_OUTSTANDING_MAX).into_iter().chain(planned).min()
    }

    /// Times the last round, and returns whether the next one is due.
    pub(super) fn wants_round(&mut self, now: Nanos) -> bool {
        while self.outstanding.pop_due(now).is_some() {}
        self.rounds.has_rested(now, PAUSE) && self.work_due().is_some_and(|due| due <= now)
    }

    /// Returns the post-failover SA rekeys to start now, and whether each is urgent.
    pub(super) fn next(&mut self, now: Nanos) -> Vec<(Subject, bool)> {
        let (mut begin, is_due) = (Vec::new(), self.wants_round(now));
        if self.rounds.begin(now, PAUSE, is_due) {
            while begin.len() < limits::RENEWALS_PER_ROUND_MAX
                && let Some((subject, urgent)) = self.pop(now)
            {
                self.cancel(subject);
                self.outstanding.insert(subject, now.plus_ms(limits::RENEWAL_TIMEOUT_MS));
                begin.push((subject, urgent));
            }
        }
        begin
    }

    fn pop(&mut self, now: Nanos) -> Option<(Subject, bool)> {
        self.work_due().filter(|due| *due <= now)?;
        if let Some(subject) = self.postponed.pop_due(now) {
            return Some((subject, true));
        }
        while let Some(subject) = self.urgent.pop_front() {
            if self.hurried.remove(&subject) {
                return Some((subject, true));
            }
        }
        self.planned.pop_due(now).map(|subject| (subject, false))
    }

    /// Returns the number of post-failover SA rekeys and synchronizations in progress.
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.times.len()
    }
}
