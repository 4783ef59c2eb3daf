//! The replica, which drives raft-rs (with asynchronous Ready), the lease and the state machine.

mod receive;
mod recovery;
mod sent_snapshots;
mod status;

pub(crate) use recovery::open_store;
pub(crate) use sent_snapshots::SentSnapshot;
pub use status::{MemberProgress, Status};

use crate::config::{
    Config, ProposeError, ReplicaError, TransferError, check_members, raft_config,
};
use crate::continuity::VoteResponses;
use crate::crash_reports::Deaths;
use crate::generated::MemberInfo;
use crate::lease::{Lease, Promise};
use crate::log_keys::ProposedKeys;
use crate::output::{Output, Recovered, Role};
use crate::ready::Writes;
use crate::store::LogStore;
use holdfast_cluster::{
    Command, Configuration, Epoch, MemberId, Mutation, Owner, RecipientKey, State, level, mutated,
};
use holdfast_crypto::Random;
use holdfast_packet::Nanos;
use raft::eraftpb::MessageType;
use raft::{RawNode, SnapshotStatus, StateRole};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of overdue Raft ticks processed in one call. With more, a leader that had
/// merely stalled would step down before it could hear from its followers again.
const OVERDUE_TICKS_MAX: u64 = 2;

/// The number of election timeouts for which a Raft leader that stepped down starts no election.
/// This is long enough for every other member to try.
const ABSTENTION_TIMEOUTS: u64 = 8;

/// The log position of a proposal. If an entry with this index but another term is applied, the
/// proposal was lost in a leader change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProposalId {
    /// The Raft log index of the proposed entry.
    pub index: u64,
    /// The Raft term in which the entry was proposed.
    pub term: u64,
}

/// One replica of the cluster's state. See the crate documentation for how to drive it.
pub struct Replica {
    pub(crate) config: Config,
    pub(crate) node: RawNode<LogStore>,
    pub(crate) state: State,
    pub(crate) promise: Promise,
    pub(crate) deaths: Deaths,
    pub(crate) lease: Lease,
    pub(crate) writes: Writes,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) snapshots_sent: BTreeMap<MemberId, SentSnapshot>,
    /// The time of the oldest deletion of an SA key that may still be in a Raft log file on disk.
    pub(crate) keys_cleared: Option<Nanos>,
    /// Whether the log still has entries from before its secrets were encrypted.
    pub(crate) has_plaintext: bool,
    pub(crate) recipient_key: RecipientKey,
    pub(crate) proposed_keys: Option<ProposedKeys>,
    pub(crate) random: Random,
    pub(crate) configuration: Configuration,
    /// The latest information that each other member advertised about itself.
    pub(crate) member_infos: BTreeMap<MemberId, MemberInfo>,
    /// Whether the cluster's members or their addresses changed since the last
    /// `Output::MembersChanged`.
    pub(crate) members_changed: bool,
    /// The Raft term and index of the latest membership entry that this leader proposed
    /// automatically, such as one step of a requested membership change.
    pub(crate) membership_proposal: Option<(u64, u64)>,
    /// The index of the last change of the Raft configuration that this process has applied.
    pub(crate) configured_at: u64,
    /// The term in which this leader of a pair lets the other member vote, and that member.
    pub(crate) vote_shared_with: Option<(u64, MemberId)>,
    /// Whether another member has granted a pre-vote to this process; see [`crate::pair`].
    pub(crate) has_partner_agreed: bool,
    /// The time from which this leader has been waiting to be removed.
    pub(crate) leaving_since: Option<Nanos>,
    /// The time at which this process first became the leader.
    pub(crate) first_led: Option<Nanos>,
    /// Whether the current Raft snapshot contains the list of cluster members.
    pub(crate) snapshot_has_members: bool,
    /// Whether this member reports that it could serve immediately as the owner.
    pub(crate) healthy: bool,
    /// Whether an election of this member has timed out since it last knew a leader.
    pub(crate) election_timed_out: bool,
    /// The highest term of an entry that a leader has made this process discard; see
    /// [`crate::continuity`].
    pub(crate) overwritten_term: Option<u64>,
    /// Whether the Raft log recorded this daemon process as the one running this member, when that
    /// was last checked.
    pub(crate) was_registered: bool,
    /// The number of times that the Raft log recorded another daemon process under this member's ID
    /// in place of this process, which indicates a duplicate.
    pub(crate) displaced: u32,
    /// The responses to this member's vote request.
    pub(crate) vote_responses: VoteResponses,
    /// The state of the marks, or `None` if the caller replicates none.
    pub(crate) mark_holders: Option<crate::MarkHolders>,
    /// The highest Raft term in which any member that answered the pre-vote refuses to vote,
    /// because it may have voted in that term before it restarted.
    pub(crate) others_forgot_until: u64,
    /// The last term in which this member, as a witness, began a leadership transfer.
    pub(crate) witness_transfer_term: u64,
    /// The highest commit index received from a leader.
    pub(crate) commit_heard: u64,
    /// The time of the last message from each member. raft-rs resets its own activity flags at
    /// every quorum check.
    heard: BTreeMap<MemberId, Nanos>,
    pub(crate) now: Nanos,
    next_tick: Nanos,
    pub(crate) quarantine_until: Nanos,
    leader_heard: Option<(MemberId, Nanos)>,
    announced_role: (Role, u64, Option<MemberId>),
    announced_lease: Option<Nanos>,
    pub(crate) halted: bool,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("id", &self.config.id)
            .field("role", &self.role())
            .field("term", &self.term())
            .field("applied", &self.state.applied())
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Starts a replica at `now` from its stored state.
    ///
    /// The replica neither votes nor campaigns for one promise interval (the boot quarantine),
    /// because the previous process may have promised not to vote until then.
    ///
    /// # Errors
    /// Returns [`ReplicaError`] if the configuration or the stored log is invalid.
    pub fn new(mut config: Config, recovered: Recovered, now: Nanos) -> Result<Self, ReplicaError> {
        config.timing.check()?;
        config.members.sort_unstable();
        check_members(&config)?;
        let (store, state, configuration) = open_store(&config, &recovered)?;
        let raft_config = raft_config(&config, state.applied());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&raft_config, store, &logger)
            .map_err(|error| ReplicaError::Raft(error.to_string()))?;
        let quarantine_ns = config.timing.promise_ns();
        let quarantine_ns = if mutated(Mutation::QuarantineSkipped) { 0 } else { quarantine_ns };
        let quarantine_until = now.plus_ns(quarantine_ns);
        let term = node.raft.term;
        let mut random = Random::from_seed(&mut [0; 32]);
        random.mix(std::mem::take(&mut config.seed).as_bytes());
        let stored_key = recovered.recipient_key;
        let mut replica = Self {
            recipient_key: stored_key.unwrap_or_else(|| RecipientKey::generate(&mut random)),
            random,
            proposed_keys: None,
            has_plaintext: false,
            lease: Lease::default(),
            members_changed: true,
            membership_proposal: None,
            configured_at: 0,
            vote_shared_with: None,
            has_partner_agreed: false,
            leaving_since: None,
            first_led: None,
            healthy: true,
            election_timed_out: false,
            overwritten_term: None,
            was_registered: false,
            displaced: 0,
            vote_responses: VoteResponses::default(),
            mark_holders: None,
            others_forgot_until: 0,
            witness_transfer_term: 0,
            commit_heard: 0,
            heard: BTreeMap::new(),
            now,
            snapshot_has_members: state.membership().configuration().is_some(),
            configuration,
            member_infos: BTreeMap::new(),
            promise: Promise::at_boot(quarantine_until),
            deaths: Deaths::default(),
            next_tick: quarantine_until.plus_ns(config.timing.tick_ns()),
            quarantine_until,
            leader_heard: None,
            config,
            node,
            state,
            writes: Writes::default(),
            outputs: VecDeque::new(),
            snapshots_sent: BTreeMap::new(),
            keys_cleared: None,
            announced_role: (Role::Follower, term, None),
            announced_lease: None,
            halted: false,
        };
        replica.update_election_timeout();
        replica.drive(now);
        Ok(replica)
    }

    /// Returns the time of this member's first Raft tick after `now`.
    fn tick_after(&self, now: Nanos) -> Nanos {
        let tick_ns = self.config.timing.tick_ns();
        let passed = now.since(self.next_tick) / tick_ns.max(1);
        self.next_tick.plus_ns(passed.saturating_add(1).saturating_mul(tick_ns))
    }

    /// Returns the latest time at which the caller must handle the timeout from
    /// [`Self::poll_timeout`].
    ///
    /// A follower that has just heard from its leader may sleep one tick longer, so that only
    /// heartbeats wake it. If no heartbeat arrives, it catches up on that tick and campaigns no
    /// later than usual.
    #[must_use]
    pub fn latest_timeout(&self) -> Option<Nanos> {
        let raft = &self.node.raft;
        let is_led = raft.state == StateRole::Follower && self.leader().is_some();
        let spare_ticks =
            if is_led && raft.election_elapsed == 0 { OVERDUE_TICKS_MAX - 1 } else { 0 };
        Some(self.poll_timeout()?.plus_ns(spare_ticks * self.config.timing.tick_ns()))
    }

    /// Returns the time from which [`Self::handle_timeout`] has work to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        (!self.halted).then_some(self.next_tick)
    }

    /// Processes the Raft ticks that are due. Pass all received messages to
    /// [`Self::handle_message`] first; otherwise a member that stalled may campaign against a
    /// healthy leader.
    pub fn handle_timeout(&mut self, now: Nanos) {
        if self.halted || now < self.next_tick {
            return;
        }
        let tick_ns = self.config.timing.tick_ns().max(1);
        let overdue = now.since(self.next_tick) / tick_ns + 1;
        self.next_tick = self.tick_after(now);
        let waits = self.sole_voter_waits(now);
        // An election takes the candidate's sync and then a voter's. If both counted against one
        // timeout, disks that are fast enough for commits could be too slow for elections.
        let waits = waits || self.writes.vote_pending() && self.leader().is_none();
        // A follower must not campaign before its snapshot is on disk (raft-rs would panic).
        if !self.writes.snapshot_pending() && !waits {
            for _ in 0..overdue.min(OVERDUE_TICKS_MAX) {
                self.tick();
            }
            self.look_for_leader(now);
        }
        self.retry_snapshots(now);
        self.drive(now);
    }

    /// Reports that write batch `number` and all earlier batches of the Raft log are on disk.
    pub fn persisted(&mut self, now: Nanos, number: u64) {
        if self.halted {
            return;
        }
        self.finish_writes(now, number);
        self.drive(now);
    }

    /// Proposes a command. Only the leader can propose.
    ///
    /// The result arrives as an [`Output::Applied`] with the returned index. Its term equals the
    /// returned term, unless the proposal was lost.
    ///
    /// # Errors
    /// Returns [`ProposeError`] if the command was not proposed.
    pub fn propose(&mut self, now: Nanos, command: &Command) -> Result<ProposalId, ProposeError> {
        if self.halted {
            return Err(ProposeError::Halted);
        }
        if !self.is_leader() {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        if command.owner().is_some_and(|owner| owner != self.owner_claim()) {
            return Err(ProposeError::OtherOwner);
        }
        let (needed, cluster) = (command.level(), self.state.membership().level());
        if needed > cluster {
            return Err(ProposeError::Level { needed, cluster });
        }
        let data = self.encode(command)?;
        self.node.propose(Vec::new(), data).map_err(|_| ProposeError::Busy)?;
        let id = ProposalId { index: self.node.raft.raft_log.last_index(), term: self.term() };
        self.drive(now);
        Ok(id)
    }

    /// Transfers leadership to `successor`. The lease ends before the successor is asked to
    /// campaign. If the successor does not campaign within an election timeout, this member
    /// campaigns in a new term.
    ///
    /// # Errors
    /// Returns [`TransferError`] if this member is not the leader or the successor is not eligible.
    pub fn transfer_to(&mut self, now: Nanos, successor: MemberId) -> Result<(), TransferError> {
        if self.halted || !self.is_leader() {
            return Err(TransferError::NotLeader);
        }
        let is_leaving =
            self.state.membership().change().is_some_and(|it| it.remove == Some(successor));
        if successor == self.config.id
            || is_leaving
            || !self.configuration.voters.contains(&successor)
        {
            return Err(TransferError::NoSuchMember(successor));
        }
        if self.is_witness(successor) {
            return Err(TransferError::Witness(successor));
        }
        if self.cannot_own(successor) {
            return Err(TransferError::NoLogKey(successor));
        }
        self.node.transfer_leader(successor.0);
        self.drive(now);
        Ok(())
    }

    /// Gives up the lease for the rest of this term and campaigns immediately for the next term, as
    /// in a leadership transfer. This is for a leader that cannot continue in its current term.
    /// Does nothing on other members.
    pub fn renew_leadership(&mut self, now: Nanos) {
        if self.halted || !self.is_leader() {
            return;
        }
        self.node.raft.abort_leader_transfer();
        // The lease must end before any member can learn of the new term.
        self.lease.suspend(self.term());
        self.announce_lease();
        self.drive(now);
    }

    /// Gives up Raft leadership without naming a successor. This is for a leader whose disk or
    /// links are too degraded for a transfer. The others elect a leader as after a crash, while
    /// this member does not campaign for several election timeouts.
    pub fn step_down(&mut self, now: Nanos) {
        if self.halted || !self.is_leader() {
            return;
        }
        self.become_abstaining_follower(now);
        self.drive(now);
    }

    /// Ends this member's leadership, and keeps the member from campaigning for a while.
    pub(crate) fn become_abstaining_follower(&mut self, now: Nanos) {
        // The lease ends before this member can vote for another.
        self.lease.suspend(self.term());
        self.announce_lease();
        let term = self.term();
        self.node.raft.become_follower(term, raft::INVALID_ID);
        // Delay campaigning: this member's log may be the longest, so it would win again.
        let timing = self.config.timing;
        let ticks = timing.election_ticks.saturating_mul(ABSTENTION_TIMEOUTS);
        self.next_tick = now.plus_ns(timing.tick_ns().saturating_mul(ticks));
    }

    /// Reports that the connection to a member broke and that the messages in flight to it are
    /// lost.
    pub fn peer_down(&mut self, now: Nanos, member: MemberId) {
        if self.halted {
            return;
        }
        self.node.report_unreachable(member.0);
        if self.snapshots_sent.remove(&member).is_some() {
            self.node.report_snapshot(member.0, SnapshotStatus::Failure);
        }
        self.drive(now);
    }

    /// Returns the next action that the replica asks its caller to perform. After every other call,
    /// call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Runs raft-rs until it has no more work, then queues outputs for the resulting changes.
    pub(crate) fn drive(&mut self, now: Nanos) {
        self.now = now;
        self.campaign_in_unused_term();
        self.refresh_lease(now);
        loop {
            while !self.halted && self.node.has_ready() {
                self.process_ready(now);
            }
            let again = !self.halted
                && (self.reclaim_leadership()
                    || self.transfer_if_witness(now)
                    || self.advance_log_keys()
                    || self.advance_membership());
            if !again {
                break;
            }
        }
        self.update_election_timeout();
        if !self.halted {
            self.refresh_lease(now);
            self.announce_role();
            self.compact_if_due(now);
            self.release_snapshot();
            self.announce_others();
        }
    }

    pub(crate) fn refresh_lease(&mut self, now: Nanos) {
        if self.is_leader() && !self.cannot_own(self.config.id) {
            let (id, promise_ns) = (self.config.id, self.config.timing.promise_ns());
            self.lease.renew(self.node.raft.term, now, id, promise_ns, &self.configuration);
        } else {
            self.lease.withdraw();
        }
        self.announce_lease();
    }

    pub(crate) fn announce_lease(&mut self) {
        let until = self.lease.until();
        if until != self.announced_lease {
            self.announced_lease = until;
            self.outputs.push_back(Output::LeaseUntil(until));
        }
    }

    fn announce_role(&mut self) {
        let role = (self.role(), self.term(), self.leader());
        if role != self.announced_role {
            self.announced_role = role;
            let (role, term, leader) = role;
            self.outputs.push_back(Output::RoleChanged { role, term, leader });
        }
    }

    /// Returns the Raft configuration (voters and learners) that this member has applied.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Returns whether `member` is a witness, which votes but never becomes the owner.
    #[must_use]
    pub fn is_witness(&self, member: MemberId) -> bool {
        self.config.witnesses.contains(&member) || self.state.membership().is_witness(member)
    }

    /// Returns the information that this member advertises about itself.
    pub(crate) fn member_info(&self) -> MemberInfo {
        let own = self.config.listed.get(&self.config.id).cloned().unwrap_or_default();
        MemberInfo {
            release: self.config.release.clone(),
            level: self.advertised_level(),
            address: own.address,
            second_address: own.second_address,
            agent_address: own.agent_address,
            preference: own.preference.into(),
            incarnation: self.config.incarnation.0,
            process: self.config.process,
            // Earlier releases do not know `is_on_trial`.
            manual_level_raise: self.config.manual_level_raise || self.config.is_on_trial,
            is_on_trial: self.config.is_on_trial,
            deaths: Vec::new(),
            moved: self.moved_members(),
            public_key: self.advertised_key().to_vec(),
            supports_crash_reports: true,
            skips_terms: true,
        }
    }

    /// Returns the information about this member that accompanies a Raft message of this kind. A
    /// vote request also lists recently crashed processes, because the receiver may not know yet
    /// that it is free to vote.
    pub(crate) fn member_info_for(&self, now: Nanos, kind: MessageType) -> MemberInfo {
        let asks = matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
        let deaths = if asks { self.deaths.recent(now) } else { Vec::new() };
        MemberInfo { deaths, ..self.member_info() }
    }

    /// Returns the feature level that this member advertises: that of its release, capped by its
    /// configuration.
    fn advertised_level(&self) -> u32 {
        level::LEVEL.min(self.config.level_max)
    }

    /// Returns a member's software version and feature level, once it has advertised them.
    #[must_use]
    pub fn advertised_version(&self, member: MemberId) -> Option<(&str, u32)> {
        if member == self.config.id {
            return Some((&self.config.release, self.advertised_level()));
        }
        self.member_infos.get(&member).map(|info| (info.release.as_str(), info.level))
    }

    pub(crate) fn halt(&mut self, error: ReplicaError) {
        self.halted = true;
        self.lease.withdraw();
        self.announce_lease();
        self.outputs.push_back(Output::Halted(error));
    }

    /// Returns the replicated state after all applied Raft log entries.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        Some(self.node.raft.leader_id).filter(|id| *id != raft::INVALID_ID).map(MemberId)
    }

    /// Returns the Raft leader that this process followed last, and when its last message was
    /// accepted.
    #[must_use]
    pub fn leader_heard(&self) -> Option<(MemberId, Nanos)> {
        self.leader_heard
    }

    /// Returns whether this member is the Raft leader. Acting as the owner also requires the lease.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Returns this member's Raft role in the current term.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate | StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    /// Returns the current Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// Returns this member's ID.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.config.id
    }

    /// Returns the random number, chosen at startup, by which other members identify this process.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.config.process
    }

    /// Returns the expiry time of this member's leader lease, if the lease is valid at `now`.
    #[must_use]
    pub fn lease_until(&self, now: Nanos) -> Option<Nanos> {
        self.lease.until().filter(|until| now < *until)
    }

    /// Returns the member ID, boot counter and epoch that this process would have as the owner
    /// (active node) in the current Raft term.
    #[must_use]
    pub fn owner_claim(&self) -> Owner {
        Owner {
            member: self.config.id,
            incarnation: self.config.incarnation,
            epoch: Epoch(self.term()),
        }
    }

    pub(crate) fn is_active(&self, id: MemberId) -> bool {
        let timing = self.config.timing;
        let timeout_ns = timing.tick_ns().saturating_mul(timing.election_ticks);
        let heard = self.heard.get(&id);
        id == self.config.id || heard.is_some_and(|heard| self.now.since(*heard) < timeout_ns)
    }
}
