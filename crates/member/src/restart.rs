//! Lets the only voter keep its keys through a restart of its process (invariant 2).
//!
//! No running member can vouch for such a voter's log or give it the marks. A file cannot either,
//! because it would be restored together with the log. The proof therefore lives in a
//! [`RestartMemory`], which outlives the process, but which no backup of the disk contains.
//!
//! A new process keeps the keys only under these conditions:
//!
//! 1. *Its log has the last entry that an earlier process applied.* That entry is recorded before
//!    any of its effects, so the log has every grant that was used.
//! 2. *It is the only voter after applying its whole log.* Others get a vote only through an entry
//!    that this member has applied, so no entry was committed without it.
//! 3. *The log's last owner wrote to this memory.* An owner saves the marks at which it starts before
//!    it publishes its lease, and its workers write each later mark before they release the packet.
//!    An owner that ran without the memory has released packets that the memory does not show.
//!
//! A process without the memory retires the keys before it serves. Even a restore that hides such a
//! process therefore hides no use of the keys.

mod memory;

pub(crate) use memory::NAT_RECORDS_PER_SLOT;
pub use memory::{RestartCapacity, RestartMemory};

use crate::member::Member;
use holdfast_cluster::{Mutation, Owner, mutated};
use holdfast_ipsec::SaId;
use holdfast_marks::Marks;
use holdfast_replica::{Continuity, ProposalId, Replica};

/// This process's use of the memory that outlives it.
#[derive(Debug, Default)]
pub(crate) struct Restart {
    memory: Option<RestartMemory>,
    /// Whether the memory matches the log, and this process has not served yet.
    may_inherit: bool,
    /// The claim that continues from the memory.
    heir: Option<Owner>,
    applied_term: u64,
}

impl Restart {
    pub(crate) const fn memory(&self) -> Option<&RestartMemory> {
        self.memory.as_ref()
    }

    /// Records an applied entry. Call this before any effect of the entry leaves the member.
    pub(crate) fn note_applied(&mut self, ProposalId { index, term }: ProposalId) {
        self.applied_term = term;
        // A new process applies old entries again.
        if let Some(memory) = self.memory.as_ref().filter(|it| it.entry().0 < index) {
            memory.set_entry((index, term));
        }
    }

    /// Voids the memory until this process next takes over.
    pub(crate) fn forget(&mut self) {
        (self.may_inherit, self.heir) = (false, None);
        self.memory.iter().for_each(RestartMemory::clear);
    }

    /// Decides about the keys for a leader whose voters cannot vouch for its log.
    pub(crate) fn continuity(&mut self, replica: &Replica) -> Continuity {
        self.heir = None;
        let Some(memory) = self.memory.as_ref().filter(|_| self.may_inherit) else {
            return Continuity::MaybeIncomplete;
        };
        if !replica.is_sole_voter() && !mutated(Mutation::RestartIgnoresVoters) {
            return Continuity::MaybeIncomplete;
        }
        // The entries that are not applied yet may name another owner or voter.
        if self.applied_term != replica.term() {
            return Continuity::Undecided;
        }
        let (state, claim) = (replica.state(), replica.owner_claim());
        let is_known = |last: &Owner| {
            last.member == claim.member && memory.epochs().contains(&last.epoch.0)
                || mutated(Mutation::RestartIgnoresLaterOwner)
        };
        match state.owner().filter(is_known) {
            Some(last) if replica.is_migrated() => {
                // This process may end before or after its claim reaches the disk.
                memory.set_epochs([last.epoch.0, claim.epoch.0]);
                self.heir = Some(claim);
                Continuity::Complete
            }
            _ => Continuity::MaybeIncomplete,
        }
    }

    /// Returns the memory if this leader's claim continues from it.
    pub(crate) fn inherited(&self, replica: &Replica) -> Option<&RestartMemory> {
        self.memory.as_ref().filter(|_| self.heir == Some(replica.owner_claim()))
    }

    /// Returns the marks of the SAs that still exist, if this leader's claim continues from them.
    pub(crate) fn inherited_marks(&self, replica: &Replica) -> Option<Marks> {
        let exists = |sa: SaId| sa.spi().is_some_and(|spi| replica.state().child(spi).is_some());
        let marks = self.inherited(replica)?.marks().filter(|(sa, _)| exists(*sa));
        Some(marks.filter(|_| !mutated(Mutation::RestartWithoutMarks)).collect())
    }

    /// Saves the marks at which an owner starts. Every owner does, because it may become the only
    /// voter later. Call this before the lease is published.
    pub(crate) fn begin_ownership(&mut self, owner: Owner, marks: &[(SaId, u64)]) {
        self.may_inherit = false;
        if let Some(memory) = &self.memory
            && (mutated(Mutation::AdoptedMarksUnsaved) || memory.set_marks(marks.iter().copied()))
        {
            memory.set_epochs([owner.epoch.0; 2]);
        }
    }
}

impl Member {
    /// Gives the member the memory that outlives its process. Call this before any input, and after
    /// [`RestartMemory::add_marks`]. The workers' cells must outlive the process together with it.
    pub fn keep_across_restarts(&mut self, memory: RestartMemory) {
        let has_entry =
            self.cx.replica.has_entry(memory.entry()) || mutated(Mutation::RestartLogUnchecked);
        if !has_entry {
            memory.clear();
        }
        self.cx.restart.may_inherit = memory.has_owner();
        self.cx.restart.memory = Some(memory);
    }
}
