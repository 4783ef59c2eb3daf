//! The membership steps that depend on who has the replay marks (see the `marks` crate).
//!
//! A process is registered, and a joint configuration ends, only when the members that a later leader
//! may read have the marks.

use crate::Replica;
use holdfast_cluster::{MemberCommand, MemberId, ProcessIdentity};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// A leader's knowledge of the copies of its marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkHolders {
    /// The leader's term.
    pub term: u64,
    /// The process of each member that has a copy, including the leader.
    pub processes: BTreeMap<MemberId, u64>,
    /// The [configuration](Replica::configured_at) whose majority has all marks from before it.
    pub flushed: Option<u64>,
}

/// The caller's latest report, which counts only in its own term. A caller that replicates no marks
/// makes no report, and then no step waits for marks.
#[derive(Default)]
pub(crate) struct MarkCopies(Option<MarkHolders>);

impl MarkCopies {
    fn are_unused(&self) -> bool {
        self.0.is_none()
    }

    fn check(&self, term: u64, check: impl FnOnce(&MarkHolders) -> bool) -> bool {
        self.0.as_ref().is_none_or(|it| it.term == term && check(it))
    }

    fn include_member(&self, term: u64, id: MemberId) -> bool {
        self.check(term, |it| it.processes.contains_key(&id))
    }

    fn include_process(&self, term: u64, id: MemberId, process: u64) -> bool {
        self.check(term, |it| it.processes.get(&id) == Some(&process))
    }

    fn are_flushed(&self, term: u64, configured_at: u64) -> bool {
        self.check(term, |it| it.flushed == Some(configured_at))
    }
}

impl Replica {
    /// Reports who has the marks. A caller that replicates marks must first call this at its start.
    pub fn set_mark_holders(&mut self, now: Nanos, holders: MarkHolders) {
        self.mark_copies = MarkCopies(Some(holders));
        if !self.is_halted() {
            self.drive(now);
        }
    }

    /// Returns whether a leader has recently heard from the registered process of a member.
    pub fn is_registered_and_active(&self, id: MemberId) -> bool {
        self.is_active(id) && self.runs_registered_process(id)
    }

    /// Returns the voters that are known to be unregistered. Only a leader hears from all members.
    pub fn unregistered_voters(&self) -> impl Iterator<Item = MemberId> {
        let is_known = |id: &MemberId| {
            self.is_leader() && self.peers.info(*id).is_some() || *id == self.config.id
        };
        self.configuration.voters.iter().copied().filter(move |id| {
            self.state.membership().process(*id).is_none()
                || is_known(id) && !self.runs_registered_process(*id)
        })
    }

    fn runs_registered_process(&self, id: MemberId) -> bool {
        let heard = self.peers.info(id).and_then(|info| info.process_identity());
        let running = if id == self.config.id { Some(self.process_identity()) } else { heard };
        running.is_some() && running == self.state.membership().process(id)
    }

    pub(crate) fn holds_marks(
        &self,
        id: MemberId,
        ProcessIdentity { process, .. }: ProcessIdentity,
    ) -> bool {
        self.mark_copies.include_process(self.term(), id, process)
    }

    pub(crate) fn can_acknowledge_marks(&self, id: MemberId) -> bool {
        self.mark_copies.are_unused()
            || self.is_registered_and_active(id) && self.mark_copies.include_member(self.term(), id)
    }

    pub(crate) fn are_marks_flushed(&self) -> bool {
        self.mark_copies.are_flushed(self.term(), self.configured_at())
    }

    /// Returns the next change of the registered processes, if one is due.
    pub(crate) fn next_registration(&self) -> Option<MemberCommand> {
        let started = self.unregistered_processes();
        (!started.is_empty()).then_some(MemberCommand::Started(started))
    }
}
