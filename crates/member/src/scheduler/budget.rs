//! The budget that all walks over SAs and routes share.
//!
//! A walk asks to be admitted before each batch, and is charged for the steps that it takes. A walk
//! that is refused stays due, so the next turn follows at once. It then gets a whole batch, because
//! a part of one before each of its pauses would slow it down without bound.
//!
//! A takeover and a snapshot begin several walks at once, so they
//! [fill](Budget::fill_turn) their turn.

use crate::limits::{self, BATCH_WORK, TURN_FULL_WORK};
use std::collections::VecDeque;

/// A job whose work grows with the number of SAs, routes or connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Walk {
    /// The installation of Child SAs on a standby's workers.
    #[default]
    Installation,
    /// The listing of the Child SAs' sequence numbers for a new owner's workers.
    Resumption,
    /// The loading of SAs after a takeover.
    Loading,
    /// The rekeys after a takeover.
    Renewals,
    /// The transfer of SA records to a new owner.
    Adoption,
    /// The review of the Child SAs that do not wait for their marks.
    Exemptions,
    /// The counting of the VPN sessions' bytes.
    Sessions,
    /// The update of the workers' security policies.
    Policies,
    /// The update of the workers' NAT table.
    Nat,
    /// The search for the next hops that peers use.
    NextHops,
    /// The update of the workers' routes.
    Routes,
    /// The visits of BGP sessions.
    Bgp,
    /// The search for SAs that the configuration forbids.
    Sweep,
    /// The previews of configuration changes.
    Plans,
    /// The check of a proposed configuration against a shard's SAs.
    ShardCheck,
    /// The rekeys of SAs whose keys a revoked member knew.
    ExposedSas,
    /// The rekeys of SAs from before the cluster became a shard.
    OldSas,
    /// The operators' requests to close or rekey SAs.
    SaChanges,
    /// The search for the sessions that a RADIUS server disconnects.
    Disconnects,
    /// The review of the connections that the gateway initiates.
    Initiator,
    /// The recording of the connections' states and failures.
    Connections,
}

impl Walk {
    /// Returns the number of this walk's steps that cost [`BATCH_WORK`].
    const fn steps_per_batch(self) -> usize {
        match self {
            Self::Installation => limits::LOAD_CHILDREN_PER_ROUND,
            Self::Resumption => limits::RESUMED_PER_BATCH,
            Self::Renewals => limits::RENEWALS_PER_ROUND_MAX,
            Self::Adoption => limits::ADOPTED_PER_BATCH,
            Self::Connections => limits::CONNECTIONS_PER_BATCH,
            Self::OldSas => limits::REKEYED_PER_ROUND,
            Self::Sweep | Self::Plans | Self::ShardCheck | Self::ExposedSas | Self::SaChanges => {
                limits::SWEEP_STEPS
            }
            // A batch of these walks has two parts of equal size.
            Self::Initiator => 2 * limits::INITIATORS_PER_ROUND,
            Self::Loading => 2 * limits::LOAD_CHILDREN_PER_ROUND,
            Self::Exemptions => 2 * limits::EXEMPTIONS_PER_ROUND,
            Self::Sessions => 2 * limits::SESSIONS_PER_STEP,
            Self::Policies | Self::Nat => 2 * limits::REVIEW_POLICIES_PER_ROUND,
            Self::Disconnects => 2 * limits::SWEEP_STEPS,
            // A round of route changes takes a fraction of a millisecond.
            Self::Routes => 4 * limits::ROUTE_STEPS_PER_ROUND,
            // A step only reads one address or prefix.
            Self::NextHops | Self::Bgp => 4 * limits::SWEEP_STEPS,
        }
    }
}

#[derive(Debug)]
struct Waiting {
    walk: Walk,
    /// Whether the walk has asked in this turn. Otherwise it has no work any more.
    has_asked: bool,
}

/// The work of the current turn, and the walks that wait for a later turn.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    turn_work: usize,
    /// The walk that was admitted last, and the work of its batch.
    walk: Walk,
    batch_work: usize,
    /// The refused walks, each at most once, in the order in which they will be admitted.
    waiting: VecDeque<Waiting>,
    #[cfg(any(test, feature = "testing"))]
    counts: crate::testing::WorkCounts,
}

impl Budget {
    /// Returns whether `walk` may do a batch now. If not, the caller must keep its deadline.
    #[must_use]
    pub(crate) fn admit(&mut self, walk: Walk) -> bool {
        if self.turn_work < TURN_FULL_WORK && self.waiting.front().is_none_or(|it| it.walk == walk)
        {
            self.waiting.pop_front();
            (self.walk, self.batch_work) = (walk, 0);
            return true;
        }
        match self.waiting.iter_mut().find(|it| it.walk == walk) {
            Some(waiting) => waiting.has_asked = true,
            None => self.waiting.push_back(Waiting { walk, has_asked: true }),
        }
        false
    }

    /// Returns whether `walk` may do its first batch over `sas` Child SAs now. Few SAs do not wait.
    #[must_use]
    pub(crate) fn admit_first(&mut self, walk: Walk, sas: usize) -> bool {
        if sas > limits::CHANGED_AT_ONCE_MAX {
            return self.admit(walk);
        }
        (self.walk, self.batch_work) = (walk, 0);
        true
    }

    /// Keeps further batches out of a turn that passes over all of `sas` Child SAs, if they are many.
    pub(crate) fn fill_turn(&mut self, sas: usize) {
        if sas > limits::LOAD_CHILDREN_PER_ROUND {
            self.turn_work = self.turn_work.max(TURN_FULL_WORK);
        }
    }

    /// Returns whether a walk waits for a later turn.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Charges steps to the batch that was admitted last.
    pub(crate) fn spend(&mut self, steps: usize) {
        let work = steps.saturating_mul(BATCH_WORK / self.walk.steps_per_batch());
        self.batch_work = self.batch_work.saturating_add(work);
        self.turn_work = self.turn_work.saturating_add(work);
        #[cfg(any(test, feature = "testing"))]
        {
            *self.counts.steps.entry(self.walk).or_default() += steps;
            self.counts.turn_work_max = self.counts.turn_work_max.max(self.turn_work);
        }
    }

    /// Returns whether the batch that was admitted last must end.
    pub(crate) const fn is_spent(&self) -> bool {
        self.batch_work >= BATCH_WORK
    }

    /// Renews the budget, after every task has had its chance to ask.
    pub(crate) fn end_turn(&mut self) {
        self.turn_work = 0;
        self.waiting.retain_mut(|it| std::mem::take(&mut it.has_asked));
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) const fn counts(&self) -> &crate::testing::WorkCounts {
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::Walk::{ExposedSas, Plans, Sweep};
    use super::*;

    /// Runs a turn in which each walk wants to take `steps`, and returns the admitted walks.
    fn turn(budget: &mut Budget, walks: &[Walk], steps: usize) -> Vec<Walk> {
        let mut admitted = Vec::new();
        for walk in walks {
            if budget.admit(*walk) {
                budget.spend(steps);
                admitted.push(*walk);
            }
        }
        budget.end_turn();
        admitted
    }

    #[test]
    fn small_batches_share_a_turn_and_full_batches_take_turns() {
        let (mut budget, all) = (Budget::default(), [Sweep, Plans, ExposedSas]);
        assert_eq!(turn(&mut budget, &all, 10), all);
        for walk in all.repeat(3) {
            assert_eq!(turn(&mut budget, &all, limits::SWEEP_STEPS), [walk]);
        }
    }

    #[test]
    fn waiting_walk_that_has_lost_its_work_delays_the_others_by_one_turn() {
        let mut budget = Budget::default();
        assert_eq!(turn(&mut budget, &[Sweep, Plans], limits::SWEEP_STEPS), [Sweep]);
        assert_eq!(turn(&mut budget, &[Sweep], 1), []);
        assert_eq!(turn(&mut budget, &[Sweep], 1), [Sweep]);
    }
}
