//! The renewal queue. It starts urgent renewals first and scheduled ones when due, a few at a time.

use super::Subject;
use crate::limits;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The post-failover SA rekeys and synchronizations (renewals) that are waiting or in progress.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    urgent: VecDeque<Subject>,
    /// The SAs that are queued for an urgent post-failover rekey, synchronization or
    /// re-establishment that has not been cancelled.
    hurried: BTreeSet<Subject>,
    planned: BTreeSet<(Nanos, Subject)>,
    planned_at: BTreeMap<Subject, Nanos>,
    /// The post-failover rekeys, synchronizations and re-establishments in progress, with the time
    /// at which each stops counting against the limit on how many may run at once.
    outstanding: BTreeMap<Subject, Nanos>,
    next_round: Nanos,
}

impl Queue {
    /// Schedules an SA's post-failover rekey for `at`, unless it is already scheduled earlier.
    pub(super) fn plan(&mut self, subject: Subject, at: Nanos) {
        if self.planned_at.get(&subject).is_some_and(|planned| *planned <= at) {
            return;
        }
        self.cancel_plan(subject);
        self.planned.insert((at, subject));
        self.planned_at.insert(subject, at);
    }

    /// Appends an SA's post-failover rekey to the urgent queue, which is served before scheduled
    /// rekeys.
    pub(super) fn hurry(&mut self, subject: Subject) {
        self.cancel_plan(subject);
        if self.hurried.insert(subject) {
            self.urgent.push_back(subject);
        }
    }

    /// Cancels a waiting post-failover rekey. A rekey in progress continues.
    pub(super) fn cancel(&mut self, subject: Subject) {
        self.cancel_plan(subject);
        // The entry in `urgent` is dropped when it reaches the front.
        self.hurried.remove(&subject);
    }

    /// Removes an SA's post-failover rekey from the queue, whether it is waiting or in progress.
    pub(super) fn remove(&mut self, subject: Subject) {
        self.cancel(subject);
        self.outstanding.remove(&subject);
    }

    /// Returns when [`Self::next`] may have a post-failover rekey to start.
    pub(super) fn due(&self) -> Option<Nanos> {
        let under_way = self.outstanding.len();
        let urgent = (!self.hurried.is_empty()).then_some(Nanos::ZERO);
        let urgent = urgent.filter(|_| under_way < limits::RENEWALS_OUTSTANDING_MAX);
        let planned = self.planned.first().map(|(at, _)| *at);
        let planned = planned.filter(|_| under_way < limits::RENEWALS_PLANNED_MAX);
        let waiting = !self.hurried.is_empty() || !self.planned.is_empty();
        let room = self.outstanding.values().min().copied();
        let room = room.filter(|_| waiting && under_way >= limits::RENEWALS_PLANNED_MAX);
        [urgent, planned, room].into_iter().flatten().min().map(|due| due.max(self.next_round))
    }

    /// Returns the post-failover SA rekeys to start now, and whether each is urgent.
    pub(super) fn next(&mut self, now: Nanos) -> Vec<(Subject, bool)> {
        let mut begin = Vec::new();
        if now < self.next_round {
            return begin;
        }
        self.outstanding.retain(|_, until| now < *until);
        while begin.len() < limits::RENEWALS_PER_ROUND_MAX
            && let Some((subject, urgent)) = self.pop(now)
        {
            self.outstanding.insert(subject, now.plus_ms(limits::RENEWAL_TIMEOUT_MS));
            begin.push((subject, urgent));
        }
        if !begin.is_empty() {
            self.next_round = now.plus_ms(limits::RENEWAL_ROUND_MS);
        }
        begin
    }

    fn pop(&mut self, now: Nanos) -> Option<(Subject, bool)> {
        if self.outstanding.len() >= limits::RENEWALS_OUTSTANDING_MAX {
            return None;
        }
        while let Some(subject) = self.urgent.pop_front() {
            if self.hurried.remove(&subject) {
                return Some((subject, true));
            }
        }
        let (at, subject) = self.planned.first().copied()?;
        if now < at || self.outstanding.len() >= limits::RENEWALS_PLANNED_MAX {
            return None;
        }
        self.cancel_plan(subject);
        Some((subject, false))
    }

    fn cancel_plan(&mut self, subject: Subject) {
        if let Some(at) = self.planned_at.remove(&subject) {
            self.planned.remove(&(at, subject));
        }
    }

    /// Returns the number of post-failover SA rekeys and synchronizations in progress.
    #[cfg(test)]
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.len()
    }
}
