//! Paces the renegotiation of the SAs that a configuration change has outdated.
//!
//! The search for forbidden SAs only fills the queue here, so no withdrawal waits for a rekey. Every
//! member remembers the previous terms of changed connections for a while, so that a new owner
//! finishes the work.

use super::prepare::Lookups;
use crate::context::Outputs;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::scheduler::Budget;
use holdfast_cluster::{IkeRecord, IkeSpi};
use holdfast_ike::{Ike, Terms};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of pairs of networks that can be compared in one of the [`limits::SWEEP_STEPS`].
const PAIRS_PER_STEP: usize = 128;

/// The terms that a change replaces or removes, by the name of their connection.
pub(super) type PreviousTerms = BTreeMap<String, Terms>;

pub(super) fn previous_terms(before: &Lookups, after: &Lookups) -> PreviousTerms {
    let changed = before.connections.iter().filter_map(|old| {
        let new = after.connection(&old.name);
        if new.is_some_and(|new| new.is_copy_of(old)) {
            return None;
        }

        let terms = Terms::of(old);
        let is_same = new.is_some_and(|new| Terms::of(new) == terms);
        (!is_same).then(|| (old.name.clone(), terms))
    });
    changed.collect()
}

/// Returns the cost of comparing an SA with previous terms.
pub(super) fn comparing_steps(terms: &Terms) -> usize {
    1 + terms.networks().saturating_pow(2) / PAIRS_PER_STEP
}

#[derive(Debug)]
struct Revision {
    generation: u64,
    applied_at: Nanos,
    previous: PreviousTerms,
}

/// The changes that may not have reached all SAs, and the IKE SAs that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct Adaptations {
    revisions: VecDeque<Revision>,
    outdated: BTreeSet<IkeSpi>,
}

impl Adaptations {
    pub(super) fn note_revision(
        &mut self,
        out: &mut Outputs,
        now: Nanos,
        generation: u64,
        previous: PreviousTerms,
    ) {
        if previous.is_empty() {
            return;
        }
        if self.revisions.len() >= limits::ADAPTED_REVISIONS_MAX {
            self.forget_oldest(out);
        }
        self.revisions.push_back(Revision { generation, applied_at: now, previous });
    }

    /// Forgets the revisions that are at least `age_ms` old.
    pub(super) fn forget_revisions(&mut self, out: &mut Outputs, now: Nanos, age_ms: u64) {
        while self.revisions.front().is_some_and(|it| now.ms_since(it.applied_at) >= age_ms) {
            self.forget_oldest(out);
        }
    }

    fn forget_oldest(&mut self, out: &mut Outputs) {
        out.push(Output::Discard(Discarded::new(
            "terms of connections",
            self.revisions.pop_front(),
        )));
    }

    pub(super) fn has_only_recent_revisions(&self, now: Nanos) -> bool {
        self.revisions.front().is_some_and(|it| now.ms_since(it.applied_at) < limits::MOVES_WAIT_MS)
    }

    /// Compares an IKE SA with the revisions since its login, and with the terms of the connection
    /// that it has just `left`, if it has moved.
    pub(super) fn review(
        &mut self,
        ike: &mut Ike,
        now: Nanos,
        (spi, record): (IkeSpi, &IkeRecord),
        left: Option<&Terms>,
        budget: &mut Budget,
    ) {
        let later = self.revisions.iter().filter(|it| it.generation > record.login_revision);
        let previous: Vec<_> =
            later.filter_map(|it| it.previous.get(&*record.connection)).chain(left).collect();
        budget.spend(previous.iter().copied().map(comparing_steps).sum());
        ike.follow_connection(now, holdfast_ike::IkeSpi(spi.0), &previous);
        self.check(ike, spi);
    }

    /// Queues an IKE SA if it is outdated.
    pub(super) fn check(&mut self, ike: &Ike, spi: IkeSpi) {
        if ike.is_outdated(holdfast_ike::IkeSpi(spi.0)) {
            self.outdated.insert(spi);
        }
    }

    pub(super) fn forget_ike_sa(&mut self, spi: IkeSpi) {
        self.outdated.remove(&spi);
    }

    pub(super) fn has_work(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Begins to renegotiate one IKE SA. At one call every [`limits::SWEEP_PAUSE_MS`], the key
    /// exchanges leave room for logins.
    pub(super) fn advance(&mut self, ike: &mut Ike, now: Nanos, budget: &mut Budget) {
        if !budget.is_spent()
            && let Some(IkeSpi(spi)) = self.outdated.pop_first()
        {
            budget.spend(limits::REKEYING_STEPS);
            ike.adapt(now, holdfast_ike::IkeSpi(spi));
        }
    }
}
