//! Membership changes: the steps that the leader takes, and how every member applies them.
//!
//! ```text
//!   state of the log (cluster::Membership)       the leader's next step
//!   --------------------------------------       ----------------------------------------
//!   all members advertise a higher level         propose it as the cluster's feature level
//!   a majority founds a new cluster              propose the level that they advertise
//!   the members are not recorded yet             record those of the configuration file
//!   a member runs an unregistered process        register the process (`continuity`)
//!   4 joins and is not a learner yet             add 4 as a learner
//!   4 joins, is a learner and has caught up      joint: 4 votes (and 2 leaves), auto-leave
//!   2 leaves                                     joint: 2 leaves, auto-leave
//!   the leader itself leaves                     transfer leadership; the successor continues
//!   a learner is not part of any change          remove it (its change was cancelled)
//! ```
//!
//! Steps are taken one at a time. Nothing is proposed while an earlier change is unapplied, the
//! configuration is joint, or a leadership transfer is in progress.

use crate::envelope::MemberInfo;
use crate::output::Output;
use crate::store::configuration_from_raft;
use crate::{Replica, ReplicaError};
use holdfast_cluster::{
    Command, Effect, MemberCommand, MemberId, MemberRecord, Mutation, level, mutated,
};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry};
use raft::{ProgressState, SnapshotStatus};
use std::collections::BTreeMap;

/// The number of times that the Raft log may record another process under this member's ID before
/// that process counts as a running duplicate. Delayed messages from before a restart cause this
/// once, or a few times on a bad network, whereas a cloned machine causes it indefinitely.
const DISPLACED_MAX: u32 = 16;

/// The number of entries by which a learner may lag when it is promoted to voter. This is a few
/// milliseconds' worth of entries.
const CAUGHT_UP_ENTRIES: u64 = 64;

enum Step {
    Nothing,
    Propose(Command),
    Configure(ConfChangeV2),
    HandOverTo(MemberId),
}

impl Replica {
    /// Returns whether this member is joining and has not received the membership yet.
    pub(crate) fn awaits_first_snapshot(&self) -> bool {
        self.configuration.is_empty()
    }

    pub(crate) fn update_member_info(&mut self, from: MemberId, info: MemberInfo) {
        let known = self.member_infos.get(&from);
        let shown = |info: &MemberInfo| (info.address.clone(), info.supports_crash_reports);
        if known.is_none_or(|known| shown(known) != shown(&info)) {
            self.members_changed = true;
        }
        // The member restarted, so a snapshot that its previous process had not stored yet is lost.
        if known.is_some_and(|known| known.process_identity() != info.process_identity())
            && self.snapshots_sent.remove(&from).is_some()
        {
            self.node.report_snapshot(from.0, SnapshotStatus::Failure);
        }
        self.member_infos.insert(from, info);
    }

    /// Takes the next pending step of a Raft membership change. Returns whether a step was taken.
    pub(crate) fn advance_membership(&mut self) -> bool {
        if self.is_leader() {
            self.first_led.get_or_insert(self.now);
        }
        if !self.may_propose_membership() {
            return false;
        }
        match self.next_step() {
            Step::Nothing => false,
            Step::HandOverTo(successor) => {
                self.node.transfer_leader(successor.0);
                true
            }
            Step::Propose(command) => {
                let Ok(data) = command.encode() else { return false };
                let proposed = self.node.propose(Vec::new(), data.to_vec()).is_ok();
                self.record_membership_proposal(proposed)
            }
            Step::Configure(change) => {
                let proposed = self.node.propose_conf_change(Vec::new(), change).is_ok();
                self.record_membership_proposal(proposed)
            }
        }
    }

    fn may_propose_membership(&self) -> bool {
        let raft = &self.node.raft;
        let waiting = self
            .membership_proposal
            .is_some_and(|(term, index)| term == raft.term && self.state.applied() < index);
        self.is_leader()
            && !self.is_witness(self.config.id)
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && !self.configuration.is_joint()
            && !waiting
    }

    fn record_membership_proposal(&mut self, proposed: bool) -> bool {
        if proposed {
            let raft = &self.node.raft;
            self.membership_proposal = Some((raft.term, raft.raft_log.last_index()));
        }
        proposed
    }

    /// Returns the feature level that the cluster will reach without an operator's command, given
    /// the levels that its members support. Returns `None` while that depends on a member that has
    /// not advertised its level.
    #[must_use]
    pub fn pending_level(&self) -> Option<u32> {
        let ready = self.level_ready()?;
        Some(if self.level_is_held() { self.state.membership().level() } else { ready })
    }

    /// Returns whether raising the cluster's feature level needs an operator's command. This never
    /// applies to a new cluster, which has no earlier release to roll back to.
    fn level_is_held(&self) -> bool {
        let members = self.configuration.members();
        let mut others = members.iter().filter_map(|id| self.member_infos.get(id));
        self.state.membership().configuration().is_some()
            && (self.config.manual_level_raise || others.any(|info| info.manual_level_raise))
    }

    /// Starts or stops asking the leader to keep the cluster at its current feature level.
    pub const fn hold_level(&mut self, is_held: bool) {
        self.config.manual_level_raise = is_held;
    }

    /// Returns the higher feature level that all cluster members support, if raising the cluster to
    /// it is waiting for an operator's command.
    #[must_use]
    pub fn level_held_back(&self) -> Option<u32> {
        let ready = self.level_ready()?;
        (self.level_is_held() && ready > self.state.membership().level()).then_some(ready)
    }

    /// Returns the highest feature level that every member supports, or `None` while that depends
    /// on a member that has not advertised its level.
    ///
    /// A new cluster takes the level of the majority that founds it, because a machine that arrives
    /// days later must not keep the oldest rules in force. If that machine runs an older release, it
    /// halts and asks for an upgrade.
    #[must_use]
    pub fn level_ready(&self) -> Option<u32> {
        let shown = |id: MemberId| self.advertised_version(id).map(|(_, level)| level);
        let members = self.configuration.members();
        let lowest = members.iter().filter_map(|id| shown(*id)).fold(level::LEVEL, u32::min);
        let level = self.state.membership().level();
        // Members that start together answer the first leader at once. The wait ends before the
        // first owner would give up on the level; see [`Self::continuity`].
        let has_waited = self
            .first_led
            .is_some_and(|since| self.now.since(since) >= self.config.timing.promise_ns() / 2);
        let is_decided = members.iter().all(|id| shown(*id).is_some())
            || lowest <= level
            || level == level::FIRST
                && has_waited
                && !mutated(Mutation::FoundersWaitForAll)
                && self.configuration.reached(shown).is_some();
        is_decided.then_some(lowest)
    }

    fn next_step(&self) -> Step {
        let membership = self.state.membership();
        if let Some(level) = self.pending_level().filter(|level| *level > membership.level()) {
            return Step::Propose(Command::Members(MemberCommand::RaiseLevel(level)));
        }
        if membership.level() < level::MEMBERSHIP {
            return Step::Nothing;
        }
        if membership.configuration().is_none() {
            return Step::Propose(Command::Members(MemberCommand::Record(self.configured())));
        }
        let unregistered_processes = self.unregistered_processes();
        if !unregistered_processes.is_empty() {
            return Step::Propose(Command::Members(MemberCommand::Started(unregistered_processes)));
        }
        if let Some(stray) = self.stray_learner() {
            return Step::Configure(change(&[(ConfChangeType::RemoveNode, stray)], true));
        }
        let Some(wanted) = membership.change() else { return Step::Nothing };
        let joins = wanted.add.filter(|id| !self.configuration.voters.contains(id));
        let leaves = wanted.remove.filter(|id| self.configuration.contains(*id));
        if let Some(id) = joins.filter(|id| !self.configuration.learners.contains(id)) {
            return Step::Configure(change(&[(ConfChangeType::AddLearnerNode, id)], false));
        }
        if joins.is_some_and(|id| !self.has_caught_up(id)) || (joins, leaves) == (None, None) {
            return Step::Nothing;
        }
        if leaves == Some(self.config.id) {
            return self.best_successor().map_or(Step::Nothing, Step::HandOverTo);
        }
        let steps = joins.map(|id| (ConfChangeType::AddNode, id));
        let steps = steps.into_iter().chain(leaves.map(|id| (ConfChangeType::RemoveNode, id)));
        Step::Configure(change(&steps.collect::<Vec<_>>(), true))
    }

    fn configured(&self) -> Vec<(MemberId, MemberRecord)> {
        let record = |id: MemberId| MemberRecord {
            address: self.config.addresses.get(&id).cloned().unwrap_or_default(),
            witness: self.config.witnesses.contains(&id),
        };
        self.configuration.voters.iter().map(|id| (*id, record(*id))).collect()
    }

    fn stray_learner(&self) -> Option<MemberId> {
        let change = self.state.membership().change();
        let wanted = |id: MemberId| {
            change.is_some_and(|change| change.add == Some(id) || change.remove == Some(id))
        };
        self.configuration.learners.iter().copied().find(|id| !wanted(*id))
    }

    fn has_caught_up(&self, id: MemberId) -> bool {
        let last = self.node.raft.raft_log.last_index();
        self.node.raft.prs().get(id.0).is_some_and(|progress| {
            progress.recent_active
                && progress.state == ProgressState::Replicate
                && progress.matched.saturating_add(CAUGHT_UP_ENTRIES) >= last
        })
    }

    /// Returns the active voter with the longest log, excluding witnesses and this member.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        let raft = &self.node.raft;
        let others = self.configuration.voters.iter().copied();
        let fit = others.filter(|id| *id != self.config.id && !self.is_witness(*id));
        let ranked = fit.filter_map(|id| {
            let progress = raft.prs().get(id.0).filter(|progress| progress.recent_active)?;
            Some((progress.matched, std::cmp::Reverse(id)))
        });
        ranked.max().map(|(_, std::cmp::Reverse(id))| id)
    }

    /// Applies a Raft configuration change entry.
    ///
    /// A change that Raft rejects has no effect. All members reject the same changes, because
    /// validity depends only on the preceding configuration.
    pub(crate) fn apply_configuration(&mut self, entry: &Entry) -> Vec<Effect> {
        let applied = ConfChangeV2::parse_from_bytes(&entry.data)
            .ok()
            .and_then(|change| self.node.apply_conf_change(&change).ok());
        let Some(members) = applied else { return self.state.apply(entry.index, &Command::Noop) };
        self.configuration = configuration_from_raft(&members);
        self.node.mut_store().set_members(members);
        self.members_changed = true;
        self.state.configure(entry.index, self.configuration.clone())
    }

    /// Returns whether this daemon must stop because another daemon runs under the same member ID,
    /// which shows as the Raft log recording the two alternately. The daemon that chose the lower
    /// random number at startup stops.
    fn has_running_duplicate(&mut self) -> bool {
        let named = self.state.membership().process(self.config.id);
        let is_registered = named == Some(self.process_identity());
        if self.was_registered && !is_registered {
            self.displaced = self.displaced.saturating_add(1);
        }
        self.was_registered = is_registered;
        self.displaced >= DISPLACED_MAX
            && named.is_some_and(|named| named.process > self.config.process)
    }

    /// Checks the cluster's membership after a membership command from the Raft log was applied.
    /// Halts if two processes run under this member's ID and this is the one that must stop, or if
    /// the recorded members differ from the configured members.
    pub(crate) fn members_applied(&mut self) -> Result<(), ()> {
        self.members_changed = true;
        if self.has_running_duplicate() {
            self.halt(ReplicaError::StartedElsewhere(self.config.id));
            return Err(());
        }
        let recorded = self.state.membership().configuration();
        match recorded.filter(|recorded| **recorded != self.configuration) {
            None => Ok(()),
            Some(recorded) => {
                let list = |members: std::collections::BTreeSet<MemberId>| {
                    members.into_iter().map(|id| id.0).collect()
                };
                let error = ReplicaError::OtherMembers {
                    recorded: list(recorded.members()),
                    configured: list(self.configuration.members()),
                };
                self.halt(error);
                Err(())
            }
        }
    }

    /// Halts this member if it was removed from the cluster.
    pub(crate) fn halt_if_removed(&mut self) -> Result<(), ()> {
        if self.configuration.contains(self.config.id) {
            return Ok(());
        }
        self.halt(ReplicaError::Removed(self.config.id));
        Err(())
    }

    /// Reports the other cluster members' addresses as an output of the Raft replica, if they have
    /// changed.
    pub(crate) fn announce_others(&mut self) {
        if !std::mem::take(&mut self.members_changed) {
            return;
        }
        let membership = self.state.membership();
        let mut others: BTreeMap<MemberId, String> = BTreeMap::new();
        let configured = self.config.addresses.iter().map(|(id, address)| (*id, address));
        let advertised = self.member_infos.iter().map(|(id, info)| (*id, &info.address));
        let recorded = membership.records().map(|(id, record)| (id, &record.address));
        // A member's own address wins, because its certificate authenticates it. The log only holds
        // the address from when the member joined.
        for (id, address) in recorded.chain(configured).chain(advertised) {
            if !address.is_empty() && id != self.config.id && !membership.is_retired(id) {
                others.insert(id, address.clone());
            }
        }
        let retired = membership.retired().collect();
        self.outputs.push_back(Output::MembersChanged { others, retired });
    }
}

fn change(steps: &[(ConfChangeType, MemberId)], joint: bool) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    if joint {
        // Use joint consensus even for a single voter, so that every change takes the same
        // well-tested path.
        change.set_transition(ConfChangeTransition::Implicit);
    }
    for (kind, id) in steps {
        let mut step = ConfChangeSingle::default();
        step.set_change_type(*kind);
        step.node_id = id.0;
        change.mut_changes().push(step);
    }
    change
}
