//! Gives the installed SAs the sequence numbers of a new ownership.
//!
//! A standby's SAs are installed but dormant. A takeover sends one list with the numbers of all of
//! them. An SA takes its numbers when it is first looked up, and a sweep does the rest, so the first
//! packet does not wait for the other SAs. No SA is found with the numbers of an earlier ownership.

use super::{Inbound, Outbound, Sad};
use crate::control::command::{Resumed, Retired};
use crate::state::spi_table::Place;
use holdfast_ipsec::{SequenceRange, Spi};
use std::sync::Arc;

/// The number of table positions that one poll sweeps.
const SWEPT_PER_POLL: usize = 8;

#[derive(Debug)]
pub(super) enum Phase {
    Serving,
    /// Lookups find no SA.
    Dormant,
    Resuming {
        sas: Arc<Vec<Resumed>>,
        swept: usize,
    },
}

fn numbers_of(sas: &[Resumed], id: Spi) -> Option<&Resumed> {
    sas.get(sas.binary_search_by_key(&id, |sa| sa.id).ok()?)
}

impl Sad {
    /// Returns the Raft term in which the SAs were last resumed.
    #[inline]
    pub(crate) const fn term(&self) -> u64 {
        self.term
    }

    pub(crate) const fn is_resuming(&self) -> bool {
        matches!(self.phase, Phase::Resuming { .. })
    }

    /// Makes all SAs dormant.
    pub(crate) fn stand_by(&mut self) -> Option<Retired> {
        self.enter(Phase::Dormant)
    }

    /// Begins an ownership. `ticket` is that of the next packet at the gate.
    pub(crate) fn resume(
        &mut self,
        term: u64,
        sas: Arc<Vec<Resumed>>,
        ticket: u64,
    ) -> Option<Retired> {
        (self.term, self.ownership, self.first_ticket) =
            (term, self.ownership.wrapping_add(1), ticket);
        self.enter(Phase::Resuming { sas, swept: 0 })
    }

    fn enter(&mut self, phase: Phase) -> Option<Retired> {
        match std::mem::replace(&mut self.phase, phase) {
            Phase::Resuming { sas, .. } => Some(Retired::Resumed(sas)),
            Phase::Serving | Phase::Dormant => None,
        }
    }

    /// Resumes the next few SAs. Returns the list after the last one.
    pub(crate) fn sweep(&mut self) -> Option<Retired> {
        let Phase::Resuming { swept, .. } = &mut self.phase else { return None };
        let first = std::mem::replace(swept, *swept + SWEPT_PER_POLL);
        for place in (first..first + SWEPT_PER_POLL).map(|index| Place::of(index as u32)) {
            self.resume_inbound(place);
            self.resume_outbound(place);
        }
        let is_done = first + SWEPT_PER_POLL >= self.inbound.used().max(self.outbound.used());
        is_done.then(|| self.enter(Phase::Serving))?
    }

    #[cold]
    pub(super) fn resume_inbound(&mut self, place: Place) -> Option<Place> {
        let Phase::Resuming { sas, .. } = &self.phase else { return None };
        if self.inbound.at(place)?.ownership != self.ownership {
            self.inbound.map(place, |Inbound { mut sa, .. }| {
                let numbers = numbers_of(sas, sa.spi());
                let (floor, mark, last) =
                    numbers.map_or((u64::MAX, 0, 0), |it| (it.floor, it.mark, it.allowance.last));
                sa.restart(floor, mark, last);
                Inbound {
                    report_at: numbers.map_or(u64::MAX, |it| it.allowance.report_at),
                    use_raised: !numbers.is_some_and(|it| it.reports_use),
                    ..Inbound::new(sa, self.ownership, self.first_ticket)
                }
            });
        }
        Some(place)
    }

    #[cold]
    pub(super) fn resume_outbound(&mut self, place: Place) -> Option<Place> {
        let Phase::Resuming { sas, .. } = &self.phase else { return None };
        if self.outbound.at(place)?.ownership != self.ownership {
            self.outbound.map(place, |Outbound { mut sa, outer, .. }| {
                let numbers = numbers_of(sas, outer.id());
                sa.restart(numbers.map_or(SequenceRange::empty(), |it| it.outbound.clone()));
                Outbound::new(outer.id(), sa, self.ownership)
            });
        }
        Some(place)
    }
}
