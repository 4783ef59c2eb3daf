//! Settlement: in a switchover, the owner records exactly which of its granted sequence numbers it
//! used. Owners settle only until the cluster uses marks ([`crate::level::MARKS`]).
//!
//! After a crash, the successor must treat all granted numbers as used. It sends from the end of
//! the outbound range, and rejects inbound numbers up to the old limit (horizon). An owner that
//! hands over can be exact. It stops its workers, collects their final sequence numbers, and
//! commits them:
//!
//! ```text
//!   owner        workers stop | Settle, Settle, ... Settle(last)  |
//!   records                   | grants are rejected from here on  | complete
//!   next owner                                                    | TakeOwnership: exact numbers
//! ```
//!
//! # Why invariant 2 ("commit before use") holds
//!
//! *No sequence number is sent twice.* A worker is a single thread, and reports an SA's next number
//! only after it has stopped encrypting. The owner proposes the reports only after every worker has
//! made its last report. So when `Settle` is applied, no number at or above the reported one has
//! been used.
//!
//! No such number is used later either. A stopped worker resumes encrypting only when its member
//! gives it the SAs again. A member does that only if it becomes the owner again, with numbers from
//! a later `TakeOwnership`, or if it abandons the settlement before proposing any of it. The
//! owner's grants that follow `Settle` in the log are rejected, and earlier grants end below
//! `outbound_high`, which never decreases. If only part of the settlement reaches the log, the
//! takeover proceeds as after a crash.
//!
//! *No packet is accepted twice.* The same argument applies to decryption. A packet that the
//! reported replay window marks as not received was not accepted by this owner and never will be,
//! so the next owner may accept exactly these packets.
//!
//! This holds for any next owner, including an unplanned successor and the same member in a later
//! term.

use crate::effect::{Effect, Refusal};
use crate::records::ChildRecord;
use crate::state::State;
use crate::{Mutation, Owner, limits, mutated, numbers};
use holdfast_ipsec::{ReplaySnapshot, Spi};

/// The final sequence number state of one Child SA in a switchover. A Child SA that has carried no
/// packets under this owner needs no item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettleItem {
    /// The Child SA's inbound SPI.
    pub spi: Spi,
    /// The lowest outbound ESP sequence number that the Child SA had not used when its owner
    /// (active node) stopped.
    pub outbound_next: u64,
    /// The Child SA's inbound replay window at the time its owner (active node) stopped.
    pub edge: ReplaySnapshot,
}

/// A Child SA's sequence number state when its owner (active node) stopped for a switchover. It is
/// kept until the next takeover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settled {
    pub(crate) outbound_next: u64,
    pub(crate) edge: ReplaySnapshot,
}

/// The progress of the current owner (active node) in recording its SAs' final ESP sequence numbers
/// for a switchover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Settlement {
    /// The active node is running normally, and no switchover has begun.
    #[default]
    Open,
    /// The active node has stopped for a switchover, and the final sequence numbers of some Child
    /// SAs are recorded.
    Begun,
    /// The final sequence numbers of all Child SAs are recorded, so the next active node continues
    /// with the exact sequence numbers.
    Complete,
    /// The final sequence numbers reported for a Child SA contradict its record, so the next
    /// takeover proceeds as after a crash.
    Void,
}

impl State {
    /// Returns the current owner's progress in recording its final sequence numbers for a
    /// switchover.
    #[must_use]
    pub fn settlement(&self) -> Settlement {
        self.settlement
    }

    pub(crate) fn settle(
        &mut self,
        owner: Owner,
        items: &[SettleItem],
        last: bool,
    ) -> Result<Vec<Effect>, Refusal> {
        if items.len() > limits::SETTLE_ITEMS_MAX {
            return Err(Refusal::TooLarge("the list of SAs in the switchover"));
        }
        if self.settlement == Settlement::Complete {
            return Err(Refusal::Settled(owner));
        }
        let fitting = items.iter().all(|item| self.settle_child(item));
        self.settlement = match self.settlement {
            Settlement::Open | Settlement::Begun if !fitting => Settlement::Void,
            Settlement::Open | Settlement::Begun if last => Settlement::Complete,
            Settlement::Open => Settlement::Begun,
            other => other,
        };
        Ok(if last { vec![Effect::Settled(self.settlement)] } else { Vec::new() })
    }

    /// Records the final sequence numbers of one Child SA for a switchover, and returns `false` if
    /// they contradict the SA's replicated record. Numbers for a deleted Child SA are ignored.
    fn settle_child(&mut self, item: &SettleItem) -> bool {
        let fits = self.children.update(item.spi, |child| {
            let fits = child.can_have_stopped_at(item);
            if fits {
                let (outbound_next, edge) = (item.outbound_next, item.edge.clone());
                child.settled = Some(Box::new(Settled { outbound_next, edge }));
            }
            fits
        });
        fits.unwrap_or(true)
    }
}

impl ChildRecord {
    fn can_have_stopped_at(&self, item: &SettleItem) -> bool {
        let edge = &item.edge;
        (self.outbound_start..=self.outbound_high).contains(&item.outbound_next)
            && (self.edge.right_edge..=self.horizon).contains(&edge.right_edge)
            && edge.is_well_formed()
            && edge.unseen.first().is_none_or(|(first, _)| *first > self.floor)
    }

    /// Lets a new active node continue with exactly the ESP sequence numbers at which the previous
    /// one stopped.
    ///
    /// Unused numbers are allocated again, and topped up to the initial amount. The lower bound for
    /// inbound numbers is unchanged, because it stems from an earlier failover.
    pub(crate) fn resume_after_switchover(&mut self) {
        if self.has_retired_keys() {
            return;
        }
        let esn = self.parameters.esn;
        if let Some(settled) = self.settled.take() {
            self.outbound_start = settled.outbound_next;
            self.edge = settled.edge;
            if mutated(Mutation::SettledOneBack) {
                self.outbound_start = self.outbound_start.saturating_sub(1).max(1);
            }
            if mutated(Mutation::EdgeOneBack) {
                self.edge.right_edge = self.edge.right_edge.saturating_sub(1);
            }
        }
        let high = numbers::begin_outbound(self.outbound_start, self.outbound_reserve, esn);
        self.outbound_high = self.outbound_high.max(high);
        let horizon = numbers::begin_horizon(self.edge.right_edge, self.horizon_kind, esn);
        self.horizon = self.horizon.max(horizon);
    }
}
