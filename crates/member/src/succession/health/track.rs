//! The recent probes on one path, and their outcomes.

use crate::limits;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Pending,
    Answered,
    Lost,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    number: u32,
    sent: Nanos,
    outcome: Outcome,
}

/// A run of health probes that were answered one after the other, up to the newest probe with an
/// outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Streak {
    /// The send time of the first health probe in an unbroken series of answered probes.
    pub(crate) since: Nanos,
    /// The send time of the last health probe in an unbroken series of answered probes.
    pub(crate) latest: Nanos,
    /// The number of health probes that were answered in a row.
    pub(crate) count: u32,
}

/// The numbers of answered and lost health probes on one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub(super) answered: usize,
    pub(super) lost: usize,
    /// The number of runs of lost health probes that an answer has ended. A single short outage
    /// makes one, and steady loss makes many.
    pub(super) gaps: usize,
}

/// The results of the recent health probes from this member to one destination (a path).
#[derive(Debug, Clone, Default)]
pub(super) struct Track {
    probes: VecDeque<Probe>,
    /// The send time of the oldest pending probe. Every turn of the member asks for it.
    waiting_since: Option<Nanos>,
    streak: Option<Streak>,
    /// The send time of the newest answered health probe to this destination.
    answered: Option<Nanos>,
    /// Whether another member reports that health probes on this network path were answered before
    /// this process started.
    worked_before: bool,
    /// Whether the member or host to which the health probes go exists and claims to be able to
    /// answer.
    is_active: bool,
}

impl Track {
    /// Starts or stops counting the health probes to one destination. Whether it ever answered is
    /// remembered.
    pub(super) fn set_active(&mut self, active: bool) {
        if !active {
            self.probes.clear();
            self.waiting_since = None;
            self.streak = None;
        }
        self.is_active = active;
    }

    pub(super) const fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) const fn note_worked_before(&mut self) {
        self.worked_before = true;
    }

    /// Returns whether a destination is expected to answer health probes, because it claims to be
    /// able to and has answered before.
    pub(super) const fn should_answer(&self) -> bool {
        self.is_active && (self.answered.is_some() || self.worked_before)
    }

    /// Returns when the newest answered health probe was sent.
    pub(super) const fn answered(&self) -> Option<Nanos> {
        self.answered
    }

    pub(super) const fn streak(&self) -> Option<Streak> {
        self.streak
    }

    pub(super) fn last_sent(&self) -> Option<Nanos> {
        self.probes.back().map(|probe| probe.sent)
    }

    pub(super) fn send(&mut self, now: Nanos, number: u32) {
        if self.probes.len() >= limits::HEALTH_PROBES_KEPT {
            self.probes.pop_front();
        }
        self.probes.push_back(Probe { number, sent: now, outcome: Outcome::Pending });
        self.find_oldest_pending();
    }

    /// Records a reply to a health probe. ARP and neighbour discovery carry no number, so such a
    /// reply counts for the newest probe.
    pub(super) fn take_reply(&mut self, number: Option<u32>) {
        let matches = |probe: &Probe| number.is_none_or(|number| probe.number == number);
        let Some(at) = self.probes.iter().rposition(matches) else { return };
        let is_waiting = |probe: &&mut Probe| probe.outcome == Outcome::Pending;
        let Some(probe) = self.probes.get_mut(at).filter(is_waiting) else { return };
        probe.outcome = Outcome::Answered;
        let sent = probe.sent;
        self.answered = self.answered.max(Some(sent));
        let before = self.streak.unwrap_or(Streak { since: sent, latest: sent, count: 0 });
        let (latest, count) = (before.latest.max(sent), before.count.saturating_add(1));
        self.streak = Some(Streak { latest, count, ..before });
        self.find_oldest_pending();
    }

    /// Marks as lost the unanswered health probes that were sent up to `deadline`.
    pub(super) fn expire(&mut self, deadline: Nanos) {
        if self.waiting_since.is_none_or(|sent| sent > deadline) {
            return;
        }

        let is_late =
            |probe: &&mut Probe| probe.outcome == Outcome::Pending && probe.sent <= deadline;
        for probe in self.probes.iter_mut().filter(is_late) {
            probe.outcome = Outcome::Lost;
            self.streak = None;
        }
        self.find_oldest_pending();
    }

    fn find_oldest_pending(&mut self) {
        let waiting = self.probes.iter().find(|probe| probe.outcome == Outcome::Pending);
        self.waiting_since = waiting.map(|probe| probe.sent);
    }

    /// Returns the send time of the oldest health probe that still waits for its reply.
    pub(super) const fn waiting_since(&self) -> Option<Nanos> {
        self.waiting_since
    }

    /// Returns the send times of the lost health probes that were sent after `after`, oldest first.
    pub(super) fn lost_after(&self, after: Nanos) -> impl Iterator<Item = Nanos> {
        let is_lost = move |probe: &&Probe| probe.outcome == Outcome::Lost && probe.sent > after;
        self.probes.iter().filter(is_lost).map(|probe| probe.sent)
    }

    /// Returns the numbers of answered and lost health probes sent after `after`.
    pub(super) fn tally(&self, after: Nanos) -> Tally {
        tally(self.probes.iter().filter(|probe| probe.sent > after))
    }

    /// Returns whether recent health probes show that the path to one destination has just failed,
    /// has just come back, or loses some probes.
    pub(super) fn is_in_doubt(&self) -> bool {
        let older = self.probes.len().saturating_sub(limits::HEALTH_PROBES_IN_DOUBT);
        let Tally { answered, lost, .. } = tally(self.probes.iter().skip(older));
        self.should_answer() && lost > 0 && (answered > 0 || older == 0)
    }
}

fn tally<'a>(probes: impl Iterator<Item = &'a Probe>) -> Tally {
    let (mut tally, mut in_gap) = (Tally::default(), false);
    for probe in probes {
        match probe.outcome {
            Outcome::Pending => {}
            Outcome::Lost => (tally.lost, in_gap) = (tally.lost + 1, true),
            Outcome::Answered => {
                tally.answered += 1;
                tally.gaps += usize::from(std::mem::take(&mut in_gap));
            }
        }
    }
    tally
}
