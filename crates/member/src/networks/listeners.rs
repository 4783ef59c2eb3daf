//! Schedules the MLD reports by which switches learn where to send neighbour solicitations.
//!
//! A query is answered at once, and not after a random delay, because a switch asks when it has
//! forgotten its groups. The answer lists all of the member's own groups, which are few.

use crate::limits;
use holdfast_packet::Nanos;
use holdfast_packet::mld::{Query, Report};

/// The MLD state of one network.
#[derive(Debug)]
pub(super) struct Listener {
    due: Nanos,
    is_asked: bool,
    /// The earliest time of the next answer.
    next_answer: Nanos,
    /// The time until which an MLDv1 querier counts as present (RFC 3810, 8.2.1).
    v1_until: Nanos,
}

impl Listener {
    pub(super) const fn at(due: Nanos) -> Self {
        Self { due, is_asked: false, next_answer: Nanos::ZERO, v1_until: Nanos::ZERO }
    }

    pub(super) const fn due(&self) -> Nanos {
        self.due
    }

    /// Brings the next report forward, because the member has joined a group.
    pub(super) fn report_at(&mut self, now: Nanos) {
        self.due = self.due.min(now);
    }

    /// Notes a query, and schedules the answer if the query `concerns_us`.
    pub(super) fn on_query(&mut self, now: Nanos, query: Query, concerns_us: bool) {
        if query.is_v1 {
            self.v1_until = now.plus_ms(limits::MLD_V1_QUERIER_MS);
        }
        if concerns_us {
            self.due = self.due.min(now.max(self.next_answer));
            self.is_asked = true;
        }
    }

    /// Returns the form of a report that answers no query.
    pub(super) fn unsolicited(&self, now: Nanos) -> Report {
        if now < self.v1_until { Report::V1 } else { Report::Join }
    }

    /// Returns the form of the report that is due, if any, and schedules the next report.
    pub(super) fn take_due(&mut self, now: Nanos) -> Option<Report> {
        if now < self.due {
            return None;
        }

        self.due = now.plus_ms(limits::MLD_REPORT_MS);
        self.next_answer = now.plus_ms(limits::MLD_ANSWER_PAUSE_MS);
        match (self.unsolicited(now), std::mem::take(&mut self.is_asked)) {
            (Report::Join, true) => Some(Report::Answer),
            (report, _) => Some(report),
        }
    }
}
