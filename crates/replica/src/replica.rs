//! The replica, which drives raft-rs (with asynchronous Ready), the lease and the state machine.

mod receive;
mod recovery;
mod sent_snapshots;
mod status;
mod ticks;

pub(crate) use recovery::open_store;
pub use status::{MemberProgress, Status};

use crate::compaction::Compactor;
use crate::config::{
    Config, ProposeError, ReplicaError, TransferError, check_members, raft_config,
};
use crate::continuity::LogEvidence;
use crate::crash_reports::Deaths;
use crate::divergence::SnapshotRequest;
use crate::duplicates::DuplicateDetector;
use crate::election_order::Candidacy;
use crate::generated::MemberInfo;
use crate::lease::{Lease, Promise};
use crate::lease_ends::LeaseEnds;
use crate::log_keys::KeyIssuer;
use crate::mark_holders::MarkCopies;
use crate::members::MembershipSteps;
use crate::output::{Output, Recovered, Role};
use crate::pair::PairVote;
use crate::peers::Peers;
use crate::ready::Writes;
use crate::store::LogStore;
use crate::terms::ForgottenTerms;
use holdfast_cluster::{
    Command, Configuration, Epoch, MemberCommand, MemberId, Mutation, Owner, State, level, mutated,
};
use holdfast_packet::Nanos;
use raft::eraftpb::MessageType;
use raft::{RawNode, StateRole};
use sent_snapshots::SentSnapshots;
use std::collections::VecDeque;
use ticks::{OVERDUE_TICKS_MAX, Ticks};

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
///
/// The rules share only the first group of fields. Each rule keeps its own state in a type with
/// private fields.
pub struct Replica {
    pub(crate) config: Config,
    pub(crate) node: RawNode<LogStore>,
    pub(crate) state: State,
    pub(crate) configuration: Configuration,
    pub(crate) outputs: VecDeque<Output>,

    pub(crate) promise: Promise,
    pub(crate) lease: Lease,
    pub(crate) lease_ends: LeaseEnds,
    pub(crate) deaths: Deaths,
    pub(crate) evidence: LogEvidence,
    pub(crate) forgotten_terms: ForgottenTerms,
    pub(crate) candidacy: Candidacy,
    pub(crate) steps: MembershipSteps,
    pub(crate) pair_vote: PairVote,
    pub(crate) duplicates: DuplicateDetector,
    pub(crate) mark_copies: MarkCopies,
    pub(crate) keys: KeyIssuer,
    pub(crate) peers: Peers,
    pub(crate) writes: Writes,
    pub(crate) compactor: Compactor,
    pub(crate) snapshots_sent: SentSnapshots,
    pub(crate) snapshot_request: SnapshotRequest,

    ticks: Ticks,
    now: Nanos,
    announced_role: (Role, u64, Option<MemberId>),
    halted: bool,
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
        let seed = std::mem::take(&mut config.seed);
        let mut replica = Self {
            promise: Promise::at_boot(quarantine_until),
            lease: Lease::default(),
            lease_ends: LeaseEnds::default(),
            deaths: Deaths::default(),
            evidence: LogEvidence::default(),
            forgotten_terms: ForgottenTerms::default(),
            candidacy: Candidacy::default(),
            steps: MembershipSteps::default(),
            pair_vote: PairVote::starting_at(quarantine_until),
            duplicates: DuplicateDetector::default(),
            mark_copies: MarkCopies::default(),
            keys: KeyIssuer::new(seed.as_bytes(), recovered.recipient_key),
            peers: Peers::default(),
            writes: Writes::default(),
            compactor: Compactor::new(&state),
            snapshots_sent: SentSnapshots::default(),
            snapshot_request: SnapshotRequest::default(),
            ticks: Ticks::starting_at(quarantine_until, config.timing.tick_ns()),
            config,
            node,
            state,
            configuration,
            outputs: VecDeque::new(),
            now,
            announced_role: (Role::Follower, term, None),
            halted: false,
        };
        replica.update_election_timeout();
        replica.drive(now);
        Ok(replica)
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
        (!self.halted).then_some(self.ticks.next_due())
    }

    /// Processes the Raft ticks that are due. Pass all received messages to
    /// [`Self::handle_message`] first; otherwise a member that stalled may campaign against a
    /// healthy leader.
    pub fn handle_timeout(&mut self, now: Nanos) {
        if self.halted || now < self.ticks.next_due() {
            return;
        }
        let due = self.ticks.take_due(now);
        self.finish_removal_alone();
        let waits = self.sole_voter_waits(now);
        // An election takes the candidate's sync and then a voter's. If both counted against one
        // timeout, disks that are fast enough for commits could be too slow for elections.
        let waits = waits || self.writes.vote_pending() && self.leader().is_none();
        // A follower must not campaign before its snapshot is on disk (raft-rs would panic).
        if !self.writes.snapshot_pending() && !waits {
            for _ in 0..due {
                self.tick();
            }
            self.look_for_leader(now);
        }
        self.snapshots_sent.expire(&mut self.node, now);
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
        if self.is_below_floor()
            && !matches!(command, Command::Members(MemberCommand::RaiseLevel(_)))
        {
            return Err(ProposeError::BelowFloor);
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
        self.give_up_lease(self.term());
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
        self.give_up_lease(self.term());
        let term = self.term();
        self.node.raft.become_follower(term, raft::INVALID_ID);
        // Delay campaigning: this member's log may be the longest, so it would win again.
        self.ticks
            .pause(now, self.config.timing.election_ticks.saturating_mul(ABSTENTION_TIMEOUTS));
    }

    /// Reports that the connection to a member broke and that the messages in flight to it are
    /// lost.
    pub fn peer_down(&mut self, now: Nanos, member: MemberId) {
        if self.halted {
            return;
        }
        self.node.report_unreachable(member.0);
        self.peers.forget_too_old(member);
        self.snapshots_sent.fail(&mut self.node, member);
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
        let forgotten_until = self.forgotten_until();
        self.forgotten_terms.campaign_in_unused_term(&mut self.node.raft, forgotten_until);
        self.refresh_lease(now);
        loop {
            while !self.halted && self.node.has_ready() {
                self.process_ready(now);
            }
            let again = !self.halted
                && (self.reclaim_leadership()
                    || self.transfer_if_witness(now)
                    || !self.is_below_floor() && self.advance_log_keys()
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

    fn refresh_lease(&mut self, now: Nanos) {
        if self.is_leader() && !self.cannot_own(self.config.id) {
            let (id, promise_ns) = (self.config.id, self.config.timing.promise_ns());
            self.lease.renew(self.node.raft.term, now, id, promise_ns, &self.configuration);
            self.lease_ends.promise(self.node.raft.term, now.plus_ns(promise_ns));
        } else {
            self.lease.withdraw();
        }
        self.lease.announce(&mut self.outputs);
    }

    /// Ends the lease for the rest of `term`, ahead of every output that follows.
    pub(crate) fn give_up_lease(&mut self, term: u64) {
        self.lease.suspend(term);
        self.lease.announce(&mut self.outputs);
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
            // Leaders hold the level for this flag, and only show `is_on_trial`.
            manual_level_raise: self.config.manual_level_raise || self.config.is_on_trial,
            is_on_trial: self.config.is_on_trial,
            deaths: Vec::new(),
            moved: self.moved_members(),
            public_key: self.advertised_key().to_vec(),
            // Release 0.3.0 still reads these two flags.
            supports_crash_reports: true,
            skips_terms: true,
            reconfigurations: self.state.membership().reconfigurations(),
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
        self.peers.info(member).map(|info| (info.release.as_str(), info.level))
    }

    pub(crate) fn halt(&mut self, error: ReplicaError) {
        self.halted = true;
        self.lease.withdraw();
        self.lease.announce(&mut self.outputs);
        self.outputs.push_back(Output::Halted(error));
    }

    pub(crate) const fn is_halted(&self) -> bool {
        self.halted
    }

    /// Returns the time of the latest call that ran raft-rs.
    pub(crate) const fn now(&self) -> Nanos {
        self.now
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
        self.peers.last_leader()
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
        id == self.config.id || self.peers.was_heard_within(id, self.now, timeout_ns)
    }
}
