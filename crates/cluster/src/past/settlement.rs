//! The switchover of a state that does not [use marks](crate::Membership::uses_marks).
//!
//! The owner stopped its workers, and *settled*: it committed exactly which of its granted sequence
//! numbers it had used. Its later grants were refused, and the next owner continued from those
//! numbers. If only a part of the settlement reached the log, the takeover was that of a crash.

use crate::effect::{Effect, Refusal};
use crate::records::ChildRecord;
use crate::state::State;
use crate::{Owner, numbers};
use holdfast_ipsec::{ReplaySnapshot, Spi};

/// The maximum number of Child SAs in one entry of a settlement.
const ITEMS_MAX: usize = 1_024;

/// The final sequence number state of one Child SA in a switchover. A Child SA that has carried no
/// packets under this owner needs no item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettleItem {
    /// The Child SA's inbound SPI.
    pub(crate) spi: Spi,
    /// The lowest outbound ESP sequence number that the Child SA had not used when its owner
    /// (active node) stopped.
    pub(crate) outbound_next: u64,
    /// The Child SA's inbound replay window at the time its owner (active node) stopped.
    pub(crate) edge: ReplaySnapshot,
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
pub(crate) enum Settlement {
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
    /// Gives a new owner its sequence numbers, in a state that does not use marks.
    pub(crate) fn take_over_without_marks(&mut self, settlement: Settlement) {
        self.children.update_all(match settlement {
            Settlement::Complete => ChildRecord::resume_after_switchover,
            _ => ChildRecord::take_over_at_horizon,
        });
    }

    pub(crate) fn settle(
        &mut self,
        owner: Owner,
        items: &[SettleItem],
        last: bool,
    ) -> Result<Vec<Effect>, Refusal> {
        if items.len() > ITEMS_MAX {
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
        Ok(Vec::new())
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
            && (self.inherited_window.right_edge..=self.inbound_high).contains(&edge.right_edge)
            && edge.is_well_formed()
            && edge.unseen.first().is_none_or(|(first, _)| *first > self.ambiguous_up_to)
    }

    /// Lets a new active node continue with exactly the ESP sequence numbers at which the previous
    /// one stopped.
    ///
    /// Unused numbers are allocated again, and topped up to the initial amount. The lower bound for
    /// inbound numbers is unchanged, because it stems from an earlier failover.
    fn resume_after_switchover(&mut self) {
        if self.has_retired_keys() {
            return;
        }
        let esn = self.parameters.esn;
        if let Some(settled) = self.settled.take() {
            self.outbound_start = settled.outbound_next;
            self.inherited_window = settled.edge;
        }
        let high = numbers::begin_outbound(self.outbound_start, self.outbound_reserve, esn);
        self.outbound_high = self.outbound_high.max(high);
        let horizon = self.horizon_kind.begin(self.inherited_window.right_edge, esn);
        self.inbound_high = self.inbound_high.max(horizon);
    }
}
