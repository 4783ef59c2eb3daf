//! Membership changes: the steps that the leader takes, and how every member applies them.
//!
//! ```text
//!   state of the log (cluster::Membership)       the leader's next step
//!   --------------------------------------       ----------------------------------------
//!   all members advertise a higher level         propose it as the cluster's feature level
//!   a majority founds a new cluster              propose the level that they advertise
//!   the state is from an earlier release         migrate it (`migration`)
//!   the members are not recorded yet             record those of the configuration file
//!   a member runs an unregistered process        register the process (`continuity`)
//!   a member advertises other addresses          record them (`addresses`)
//!   4 joins and is not a learner yet             add 4 as a learner
//!   4 joins, is a learner and has caught up      joint: 4 votes (and 2 leaves)
//!   2 leaves                                     joint: 2 leaves
//!   the leader itself leaves                     transfer leadership; the successor continues
//!   two members remain                           joint: only the leader votes (`pair`)
//!   a learner has no record                      remove it (its change was cancelled)
//!   joint, and both majorities have the marks    end the joint configuration (`mark_holders`)
//! ```
//!
//! Steps are taken one at a time. Nothing is proposed while an earlier change is unapplied or a
//! leadership transfer is in progress. A configuration is entered only while the running members are
//! a majority of its voters, because a cluster without a majority cannot undo the step.

use crate::store::{LogStore, configuration_from_raft};
use crate::{Config, Replica, ReplicaError};
use holdfast_cluster::{
    Command, Configuration, Effect, MemberCommand, MemberId, Mutation, level, mutated,
};
use holdfast_packet::Nanos;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry};
use raft::{ProgressState, Raft, RawNode, StateRole};
use std::collections::BTreeSet;

/// The number of entries by which a learner may lag when it is promoted to voter. This is a few
/// milliseconds' worth of entries.
const CAUGHT_UP_ENTRIES: u64 = 64;

enum Step {
    Nothing,
    Propose(Command),
    Configure(ConfChangeV2),
    HandOverTo(MemberId),
}

/// The progress of membership changes, which keeps a leader to one step at a time.
#[derive(Default)]
pub(crate) struct MembershipSteps {
    /// The term and index of the latest step that this leader has proposed.
    proposal: Option<(u64, u64)>,
    /// The index of the last change of the Raft configuration that this process has applied.
    configured_at: u64,
    /// The time from which this leader has been waiting to be removed.
    leaving_since: Option<Nanos>,
    /// The time at which this process first became the leader.
    first_led: Option<Nanos>,
    /// Whether another member has refused this process as removed, since it last had a leader.
    is_reported_removed: bool,
}

impl MembershipSteps {
    fn note_role(&mut self, role: StateRole, now: Nanos) {
        if role == StateRole::Leader {
            self.first_led.get_or_insert(now);
        } else {
            self.leaving_since = None;
        }
    }

    fn has_led_for(&self, now: Nanos, duration_ns: u64) -> bool {
        self.first_led.is_some_and(|since| now.since(since) >= duration_ns)
    }

    const fn is_leaving(&self) -> bool {
        self.leaving_since.is_some()
    }

    /// Returns whether this member leads and has completed its previous step.
    fn may_take(&self, raft: &Raft<LogStore>, applied: u64) -> bool {
        raft.state == StateRole::Leader
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && self.proposal.is_none_or(|(term, index)| term != raft.term || applied >= index)
    }

    /// Passes a step to raft-rs. Returns whether the step was taken.
    fn take(
        &mut self,
        node: &mut RawNode<LogStore>,
        config: &Config,
        now: Nanos,
        step: Step,
    ) -> bool {
        let leaving_since = self.leaving_since.take().unwrap_or(now);
        let is_proposed = match step {
            Step::Nothing => false,
            Step::HandOverTo(successor) => {
                self.leaving_since = Some(leaving_since);
                let is_due = now.ms_since(leaving_since) >= config.switchover_wait_ms;
                if is_due {
                    node.transfer_leader(successor.0);
                }
                return is_due;
            }
            Step::Propose(command) => {
                command.encode().is_ok_and(|data| node.propose(Vec::new(), data.to_vec()).is_ok())
            }
            Step::Configure(change) => node.propose_conf_change(Vec::new(), change).is_ok(),
        };
        if is_proposed {
            self.proposal = Some((node.raft.term, node.raft.raft_log.last_index()));
        }
        is_proposed
    }

    /// Applies a committed change to raft-rs. Returns the new configuration if the change is valid.
    fn apply(&mut self, node: &mut RawNode<LogStore>, entry: &Entry) -> Option<Configuration> {
        let change = ConfChangeV2::parse_from_bytes(&entry.data).ok()?;
        let members = node.apply_conf_change(&change).ok()?;
        let configuration = configuration_from_raft(&members);
        node.mut_store().set_members(members);
        self.configured_at = entry.index;
        Some(configuration)
    }
}

impl Replica {
    /// Returns whether this member is joining and has not received the membership yet.
    pub(crate) fn awaits_first_snapshot(&self) -> bool {
        self.configuration.is_empty()
    }

    /// Takes the next pending step of a Raft membership change. Returns whether a step was taken.
    pub(crate) fn advance_membership(&mut self) -> bool {
        let now = self.now();
        self.steps.note_role(self.node.raft.state, now);
        self.steps.is_reported_removed &= self.leader().is_none();
        if !self.steps.may_take(&self.node.raft, self.state.applied())
            || self.cannot_own(self.config.id)
            || self.configuration.auto_leave
        {
            return false;
        }
        let mut step = self.next_step();
        if let Step::Configure(change) = &mut step
            && change.transition == ConfChangeTransition::Implicit
        {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        self.steps.take(&mut self.node, &self.config, now, step)
    }

    /// Returns whether this leader is being removed, and only its leadership remains to be
    /// transferred; see [`Config::switchover_wait_ms`](crate::Config).
    #[must_use]
    pub const fn must_hand_over(&self) -> bool {
        self.steps.is_leaving()
    }

    /// Returns a number that changes whenever a leader applies another configuration.
    pub const fn configured_at(&self) -> u64 {
        self.steps.configured_at
    }

    /// Returns the feature level that the cluster will reach without an operator's command, given
    /// the levels that its members support. Returns `None` while that depends on a member that has
    /// not advertised its level.
    pub(crate) fn pending_level(&self) -> Option<u32> {
        let ready = self.level_ready()?;
        Some(if self.level_is_held() { self.state.membership().level() } else { ready })
    }

    /// Returns whether raising the cluster's feature level needs an operator's command. This never
    /// applies to a new cluster, which has no earlier release to roll back to. A migration cannot be
    /// undone, so it also needs that command while any member is absent or too old.
    pub(crate) fn level_is_held(&self) -> bool {
        let members = self.configuration.members();
        let mut others = members.iter().filter_map(|id| self.peers.info(*id));
        let lacks_member = || members.iter().any(|id| self.supported_level(*id).is_none());
        self.state.membership().configuration().is_some()
            && (self.config.manual_level_raise
                || self.config.is_on_trial
                || others.any(|info| info.manual_level_raise)
                || self.is_below_floor() && lacks_member())
    }

    /// Sets whether this member's release may still be rolled back, which keeps the cluster at its
    /// current feature level.
    pub const fn set_on_trial(&mut self, is_on_trial: bool) {
        self.config.is_on_trial = is_on_trial;
    }

    /// Sets the highest feature level that this member advertises. Only the simulator changes it
    /// without a restart.
    pub const fn set_level_max(&mut self, level_max: u32) {
        self.config.level_max = level_max;
    }

    /// Returns a member whose release may still be rolled back automatically.
    #[must_use]
    pub fn member_on_trial(&self) -> Option<MemberId> {
        let is_on_trial = |id: &MemberId| self.peers.info(*id).is_some_and(|it| it.is_on_trial);
        let own = self.config.is_on_trial.then_some(self.config.id);
        own.or_else(|| self.configuration.members().into_iter().find(is_on_trial))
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
    /// days later must not keep older rules in force. If that machine runs an older release, it halts
    /// and asks for an upgrade. A majority can take an older state only to the floor, and
    /// only while no older member runs.
    #[must_use]
    pub fn level_ready(&self) -> Option<u32> {
        let shown = |id: MemberId| self.supported_level(id);
        let members = self.configuration.members();
        let lowest = members.iter().filter_map(|id| shown(*id)).fold(level::LEVEL, u32::min);
        let membership = self.state.membership();
        if members.iter().all(|id| shown(*id).is_some()) || lowest <= membership.level() {
            return Some(lowest);
        }

        // Members that start together answer the first leader at once.
        let has_waited = self.steps.has_led_for(self.now(), self.config.timing.promise_ns() / 2);
        let is_decided = self.is_below_floor()
            && has_waited
            && self.configuration.reached(shown).is_some()
            && self.too_old_members().next().is_none();
        let is_new = membership.configuration().is_none();
        is_decided.then_some(if is_new { lowest } else { level::FLOOR })
    }

    fn next_step(&self) -> Step {
        let membership = self.state.membership();
        if let Some(level) = self.pending_level().filter(|level| *level > membership.level()) {
            return Step::Propose(Command::Members(MemberCommand::RaiseLevel(level)));
        }
        if self.is_below_floor() {
            return Step::Nothing;
        }
        if let Some(command) = self.end_of_migration() {
            return Step::Propose(Command::Members(command));
        }
        if self.configuration.is_joint() {
            // A leader that ended its own vote would stop without a switchover.
            let is_outgoing =
                !self.configuration.voters.contains(&self.config.id) && !self.is_pair();
            let successor = is_outgoing.then(|| self.best_successor()).flatten();
            return match self.next_registration() {
                Some(command) => Step::Propose(Command::Members(command)),
                None if self.are_marks_flushed() || mutated(Mutation::JointLeftAtOnce) => successor
                    .map_or_else(|| Step::Configure(ConfChangeV2::default()), Step::HandOverTo),
                None => Step::Nothing,
            };
        }
        if membership.configuration().is_none() {
            return Step::Propose(Command::Members(self.creation()));
        }
        if let Some(command) = self.next_registration() {
            return Step::Propose(Command::Members(command));
        }
        if let Some((id, record)) = self.outdated_record() {
            return Step::Propose(Command::Members(MemberCommand::Update(id, record)));
        }
        let is_stray = |id: &&MemberId| membership.record(**id).is_none();
        if let Some(stray) = self.configuration.learners.iter().find(is_stray) {
            return Step::Configure(change(&[(ConfChangeType::RemoveNode, *stray)], true));
        }
        if membership.change().is_none()
            && self.configuration.learners.is_empty()
            && !self.is_pair()
        {
            return Step::Nothing;
        }
        self.next_change_of_voters()
    }

    /// Returns the step towards the members that the log asks for, and the voters that they need.
    fn next_change_of_voters(&self) -> Step {
        let (own, joins) = (self.config.id, self.joining());
        if let Some(id) = joins.filter(|id| !self.configuration.contains(*id)) {
            // A new witness must never see a secret in plaintext.
            if self.is_witness(id) && self.awaits_first_key() {
                return Step::Nothing;
            }
            return Step::Configure(change(&[(ConfChangeType::AddLearnerNode, id)], false));
        }
        // While the new member catches up, a pair must still be able to move its vote.
        let has_key = |id| self.is_witness(id) || !self.cannot_own(id);
        let is_ready = joins.is_none_or(|id| self.has_caught_up(id) && has_key(id));
        let leaves = self.state.membership().change().and_then(|change| change.remove);
        let leaves = leaves.filter(|id| is_ready && self.configuration.contains(*id));
        if leaves == Some(own) {
            return self.step_towards_leaving();
        }
        let members = self.established_members().chain(joins.filter(|_| is_ready));
        let mut voters: BTreeSet<_> = members.filter(|id| Some(*id) != leaves).collect();
        let mut learners = BTreeSet::new();
        if voters.len() == 2 {
            // A leader that fails to become the owner must leave the other member electable.
            if self.state.owner() != Some(self.owner_claim()) {
                return Step::Nothing;
            }
            let votes =
                |id: &MemberId| *id == own || self.pair_vote.is_shared_with(self.term(), *id);
            (voters, learners) = voters.into_iter().partition(votes);
        }
        let present = &self.configuration.voters;
        let steps = voters.difference(present).map(|id| (ConfChangeType::AddNode, *id));
        let steps: Vec<_> = steps
            .chain(learners.intersection(present).map(|id| (ConfChangeType::AddLearnerNode, *id)))
            .chain(leaves.map(|id| (ConfChangeType::RemoveNode, id)))
            .collect();
        // A commit index reaches the disk only with the next entry. Without one, a power failure
        // would leave the voter in the joint configuration, where it needs the other member.
        if steps.is_empty()
            && self.configured_at() == self.node.raft.raft_log.last_index()
            && self.is_pair()
        {
            return Step::Propose(Command::Noop);
        }
        if steps.is_empty() {
            let joined = joins.filter(|_| is_ready).map(MemberCommand::Joined);
            return joined.map_or(Step::Nothing, |it| Step::Propose(Command::Members(it)));
        }
        let can_vote = |id| {
            self.is_active(id)
                && self.can_acknowledge_marks(id)
                && (present.contains(&id) || self.has_caught_up(id))
        };
        match Configuration::of_voters(voters).reached(|id| can_vote(id).then_some(())) {
            Some(()) => Step::Configure(change(&steps, true)),
            None => Step::Nothing,
        }
    }

    /// Returns the next step of a leader that is being removed. If no other voter can lead, as in a
    /// pair, a learner gets a vote first.
    fn step_towards_leaving(&self) -> Step {
        if let Some(successor) = self.best_successor() {
            return Step::HandOverTo(successor);
        }
        let can_lead = |id: &MemberId| {
            !self.cannot_own(*id)
                && self.is_active(*id)
                && self.has_caught_up(*id)
                && self.can_acknowledge_marks(*id)
        };
        let learner = self.configuration.learners.iter().copied().find(can_lead);
        learner.map_or(Step::Nothing, |id| {
            Step::Configure(change(&[(ConfChangeType::AddNode, id)], true))
        })
    }

    /// Returns the member that is being added and does not vote yet.
    fn joining(&self) -> Option<MemberId> {
        let added = self.state.membership().change()?.add;
        added.filter(|id| !self.configuration.voters.contains(id))
    }

    /// Returns the members, except for one that is still being added.
    pub(crate) fn established_members(&self) -> impl Iterator<Item = MemberId> + use<'_> {
        let recorded = self.state.membership().records().map(|(id, _)| id);
        recorded.filter(|id| self.configuration.contains(*id) && Some(*id) != self.joining())
    }

    fn has_caught_up(&self, id: MemberId) -> bool {
        let last = self.node.raft.raft_log.last_index();
        self.node.raft.prs().get(id.0).is_some_and(|progress| {
            progress.recent_active
                && progress.state == ProgressState::Replicate
                && progress.matched.saturating_add(CAUGHT_UP_ENTRIES) >= last
        })
    }

    /// Returns the active voter with the longest log, among the others that can be the owner.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        let raft = &self.node.raft;
        let others = self.configuration.voters.iter().copied();
        let fit = others.filter(|id| *id != self.config.id && !self.cannot_own(*id));
        let ranked = fit.filter_map(|id| {
            let progress = raft.prs().get(id.0).filter(|progress| progress.recent_active)?;
            Some((progress.matched, std::cmp::Reverse(id)))
        });
        ranked.max().map(|(_, std::cmp::Reverse(id))| id)
    }

    /// Sends a leaving member the entries that it has not acknowledged, with the commit index. After
    /// the joint configuration ends at `index`, Raft sends it nothing, so it would never stop.
    fn notify_leaving_member(&mut self, index: u64) {
        let leaves = self.state.membership().change().and_then(|change| change.remove);
        let is_last_step = self.is_leader() && self.configuration.is_joint();
        let Some(id) = leaves.filter(|id| is_last_step && self.is_active(*id)) else { return };
        let raft = &mut self.node.raft;
        let in_log = raft.raft_log.first_index()..index;
        if id != self.config.id
            && let Some(progress) = raft.mut_prs().get_mut(id.0)
            && in_log.contains(&progress.matched)
        {
            progress.become_probe();
            raft.send_append(id.0);
        }
    }

    /// Applies a Raft configuration change entry.
    ///
    /// A change that Raft rejects has no effect. All members reject the same changes, because
    /// validity depends only on the preceding configuration.
    pub(crate) fn apply_configuration(&mut self, entry: &Entry) -> Vec<Effect> {
        self.notify_leaving_member(entry.index);
        let Some(configuration) = self.steps.apply(&mut self.node, entry) else {
            return self.state.apply(entry.index, &Command::Noop);
        };
        self.configuration = configuration;
        self.peers.membership_changed();
        self.state.configure(entry.index, self.configuration.clone())
    }

    /// Checks the cluster's membership after a membership command from the Raft log was applied.
    /// Halts if two processes run under this member's ID and this is the one that must stop, or if
    /// the recorded members differ from the configured members.
    pub(crate) fn members_applied(&mut self) -> Result<(), ()> {
        self.peers.membership_changed();
        let named = self.state.membership().process(self.config.id);
        if self.duplicates.must_stop(self.process_identity(), named) {
            self.halt(ReplicaError::StartedElsewhere(self.config.id));
            return Err(());
        }
        let recorded = self.state.membership().configuration();
        match recorded.filter(|recorded| **recorded != self.configuration) {
            None => Ok(()),
            Some(recorded) => {
                let list =
                    |members: BTreeSet<MemberId>| members.into_iter().map(|id| id.0).collect();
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

    /// Handles another member's report that this member was removed.
    ///
    /// One member's word must not stop the others, so the report counts in only two cases. A member
    /// of a pair could lead alone beside the promoted standby. And a member whose removal a majority
    /// has committed may have missed the last step, which no leader sends again.
    pub fn handle_removal(&mut self) {
        self.steps.is_reported_removed = true;

        let own = self.config.id;
        let is_leaving = self.state.membership().change().is_some_and(|it| it.remove == Some(own));
        if (is_leaving || self.is_pair()) && !self.is_halted() {
            self.halt(ReplicaError::Removed(own));
        }
    }

    /// Returns whether the log or another member says that this member was removed. A member that was
    /// down during its removal has only the report, which a leader that accepts this member refutes.
    #[must_use]
    pub fn appears_removed(&self) -> bool {
        let (own, configuration) = (self.config.id, &self.configuration);
        let is_listed =
            configuration.voters.contains(&own) || configuration.learners.contains(&own);
        let is_left_out = !configuration.is_empty() && !is_listed;
        is_left_out || self.steps.is_reported_removed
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
