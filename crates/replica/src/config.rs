//! The configuration of a replica, and its error types.

use crate::{MEMBERS_MAX, Timing, TimingError};
use holdfast_cluster::{CodecError, Incarnation, MemberId, MemberRecord, Mutation, mutated};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum bytes of entries in one append message. This also keeps a message within one
/// transport frame.
const APPEND_BYTES_MAX: u64 = 1024 * 1024;

/// The maximum number of unacknowledged append messages per follower. Together with
/// `APPEND_BYTES_MAX`, this bounds the memory that a slow follower can tie up.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// The maximum bytes of proposed but uncommitted entries. Further proposals are rejected as busy.
const UNCOMMITTED_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The upper limit for a member's rank, its position in the order in which members start Raft
/// elections. During a membership change both old and new members have ranks, and each member that
/// is not a witness has two: one when it is healthy and one when it is not.
pub(crate) const RANK_MAX: u64 = 4 * MEMBERS_MAX as u64;

/// The thresholds at which the Raft log is compacted into a snapshot.
///
/// Once a snapshot is larger than `bytes`, both `bytes` and `entries` grow in proportion to it. With
/// fixed thresholds, the disk writes would grow with the square of the number of tunnels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The number of Raft log entries after which a snapshot is taken.
    pub entries: u64,
    /// The bytes of Raft log entries after which a snapshot is taken, if this limit is reached
    /// first.
    pub bytes: u64,
    /// The number of compacted Raft log entries that stay in memory for slightly lagging followers.
    /// A leader keeps more while a follower catches up. Their size is always limited to `bytes`.
    pub retained_entries: u64,
    /// The time after which a deleted SA key is erased from all Raft log and snapshot files. A key
    /// counts as deleted when its SA is deleted or when a log entry containing it is overwritten.
    ///
    /// The time is extended to one second per MiB of the last snapshot if that is longer, so that a
    /// large state is not rewritten constantly. It is also the minimum interval between two
    /// snapshots that are taken to remove keys.
    pub key_erasure_ms: u64,
}

impl Default for Compaction {
    /// Returns thresholds that make a busy cluster take a snapshot every few minutes. A restart
    /// reads at most 8 MiB of log, or as much as the snapshot has. A key stays on disk for ten seconds
    /// after its SA is deleted.
    fn default() -> Self {
        Self {
            entries: 16_384,
            bytes: 8 * 1024 * 1024,
            retained_entries: 2_048,
            key_erasure_ms: 10_000,
        }
    }
}

/// The configuration of one Raft replica of the cluster state.
#[derive(Clone, Debug)]
pub struct Config {
    /// This cluster member's ID.
    pub id: MemberId,
    /// The IDs of all cluster members, including this one. Must be the same on every member.
    pub members: Vec<MemberId>,
    /// The members that vote but never become the owner. Must be the same on every member.
    ///
    /// A witness campaigns last. If it is elected because its log is the longest, it transfers
    /// leadership immediately.
    pub witnesses: BTreeSet<MemberId>,
    /// The order in which equally healthy members campaign. Unlisted members follow in ID order.
    /// Elections can take longer while the members' lists differ.
    pub election_order: Vec<MemberId>,
    /// The members as the configuration file lists them. This member advertises its own entry. The
    /// other entries only say where to look for the cluster.
    pub listed: BTreeMap<MemberId, MemberRecord>,
    /// Whether this member was added to a running cluster. With an empty log, such a member does
    /// not vote or campaign until the leader's snapshot gives it the membership.
    pub join: bool,
    /// The software version that this member advertises to the others.
    pub release: String,
    /// The election timing. Must be the same on every member.
    pub timing: Timing,
    /// The boot counter of this cluster member, which increases at each start of its daemon.
    pub incarnation: Incarnation,
    /// A random number chosen at startup. It distinguishes two processes with the same boot
    /// counter.
    pub process: u64,
    /// Fresh random bytes, from which log keys are drawn.
    pub seed: holdfast_crypto::SecretBytes,
    /// An upper bound on the Raft terms that this member can have reached before it restarted, or 0
    /// if unknown. Terms never exceed the Unix time in seconds, so that time at startup can be
    /// used.
    pub term_floor: u64,
    /// The highest feature level that the cluster may reach while this member runs. An upgrade can
    /// be rolled back until the level is raised.
    pub level_max: u32,
    /// Whether the cluster's feature level rises only on an operator's command. Setting this on any
    /// one member is enough. An upgrade can be rolled back until the level is raised.
    pub manual_level_raise: bool,
    /// Whether the member's release may still be rolled back automatically.
    pub is_on_trial: bool,
    /// The thresholds at which the Raft log is compacted into a snapshot.
    pub compaction: Compaction,
    /// The time for which a leader that is being removed leaves the transfer of its leadership to
    /// the caller, who can make it a switchover. Afterwards the replica transfers it.
    pub switchover_wait_ms: u64,
}

impl Config {
    /// Creates a Raft replica's configuration with defaults for all other fields.
    #[must_use]
    pub fn new(
        id: MemberId,
        members: Vec<MemberId>,
        timing: Timing,
        incarnation: Incarnation,
    ) -> Self {
        Self {
            id,
            members,
            witnesses: BTreeSet::new(),
            election_order: Vec::new(),
            listed: BTreeMap::new(),
            join: false,
            release: String::new(),
            timing,
            incarnation,
            process: 0,
            seed: holdfast_crypto::SecretBytes::default(),
            term_floor: 0,
            level_max: u32::MAX,
            manual_level_raise: false,
            is_on_trial: false,
            compaction: Compaction::default(),
            switchover_wait_ms: 0,
        }
    }
}

/// An error that prevents a Raft replica from starting or from continuing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaError {
    /// The configured list of cluster members is invalid.
    #[error(
        "the member list must have 1 to {MEMBERS_MAX} distinct IDs, each at least 1, and must include this member's ID"
    )]
    Members,
    /// The configured Raft election timing is invalid.
    #[error("the cluster timing is invalid: {0}")]
    Timing(#[from] TimingError),
    /// The Raft log on disk is inconsistent.
    #[error("the replicated log on disk is inconsistent: {0}")]
    Log(&'static str),
    /// This member acknowledged entries that are not in its log: its disk lost synced data or was
    /// restored to an older state. The member must not vote under its ID again.
    #[error(
        "this member acknowledged the replicated log up to entry {commit}, but its copy ends at entry \
         {last}: its disk lost data; empty its data directory and add the member under a new ID"
    )]
    LogLost {
        /// The Raft leader's commit index, which names a log entry that this member had
        /// acknowledged but no longer has.
        commit: u64,
        /// The index of the last entry in the local log.
        last: u64,
    },
    /// This member has founded a cluster of its own, although a running cluster counts it as a
    /// member.
    #[error(
        "this member runs as a cluster of one, but member {other} belongs to a cluster that includes \
         it: its data directory was probably lost; empty its data directory and add the member under a \
         new ID"
    )]
    SecondCluster {
        /// The member of the other cluster.
        other: MemberId,
    },
    /// The leader of a cluster that empty members have created would overwrite this member's data.
    #[error(
        "member {0} leads a new, empty cluster, so this member may have the last copy of the data; to \
         keep the data, stop the other members and run `holdfast cluster force-quorum` here; to \
         discard it, replace this member"
    )]
    EmptyLeader(MemberId),
    /// A committed Raft log entry cannot be read, most likely because a newer release wrote it.
    #[error("cannot read entry {index} of the replicated log: {error}")]
    Entry {
        /// The Raft log index of the entry that cannot be decoded.
        index: u64,
        /// The reason why the Raft log entry or snapshot cannot be decoded.
        error: CodecError,
    },
    /// A Raft snapshot cannot be decoded.
    #[error("cannot read the snapshot at log entry {index}: {error}")]
    Snapshot {
        /// The index of the last Raft log entry that the snapshot covers.
        index: u64,
        /// The reason why the Raft log entry or snapshot cannot be decoded.
        error: CodecError,
    },
    /// This member was removed from the cluster.
    #[error("member {0} was removed from the cluster; its ID cannot be used again")]
    Removed(MemberId),
    /// Another process is using this member's ID, certificate and address.
    #[error(
        "member {0} is also running elsewhere, from a copy of this machine or of its data directory; \
         stop one of the two copies, and give any additional machine its own member ID"
    )]
    StartedElsewhere(MemberId),
    /// The configured members differ from those recorded in the log.
    #[error(
        "the cluster was created with members {recorded:?}, but this member is configured with \
         {configured:?}; use the same member list on every member"
    )]
    OtherMembers {
        /// The cluster member IDs that are recorded in the Raft log.
        recorded: Vec<u64>,
        /// The member IDs in the configuration file.
        configured: Vec<u64>,
    },
    /// A member that joins the cluster with an empty disk has voted in Raft before under the same
    /// ID.
    #[error(
        "member {0} is joining with an empty replicated log, but it has voted before and may have lost \
         entries that it acknowledged; add it under an ID that was never used before"
    )]
    VotedBefore(MemberId),
    /// raft-rs rejected its configuration.
    #[error("Raft reported an error: {0}")]
    Raft(String),
}

/// The reason why a Raft proposal was rejected. A rejected proposal is not written to the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the Raft leader. Proposals are never forwarded, so they are never
    /// duplicated.
    #[error("this member is not the leader{}", leader.map_or(String::new(), |id| format!(" (member {id} is)")))]
    NotLeader {
        /// The current Raft leader, if known.
        leader: Option<MemberId>,
    },
    /// A command was not proposed to the Raft log, because the active node that it names is not
    /// this process in the current Raft term.
    #[error("the change was prepared under an earlier ownership and is no longer valid")]
    OtherOwner,
    /// A Raft leadership transfer is in progress, or too many log entries are uncommitted. Retry
    /// later.
    #[error("a switchover is in progress, or too many changes are waiting to be replicated")]
    Busy,
    /// The proposed command is too large for one log entry.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The state is from an earlier release, and has not been migrated yet.
    #[error("the cluster's data is from an earlier release, and has not been migrated yet")]
    BelowFloor,
    /// The Raft replica has halted after an error, and accepts no more proposals.
    #[error("replication on this member has stopped after an error")]
    Halted,
}

/// The reason why a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member is not the Raft leader, and only the leader can transfer leadership.
    #[error("this member is not the leader")]
    NotLeader,
    /// The target of the leadership transfer is not another voting member.
    #[error("member {0} is not one of the other members of the cluster")]
    NoSuchMember(MemberId),
    /// The target of the leadership transfer is a witness, which cannot become the active node.
    #[error("member {0} is a witness and cannot become the owner")]
    Witness(MemberId),
    /// The target of the leadership transfer cannot decrypt the log.
    #[error("member {0} has not received the log key yet")]
    NoLogKey(MemberId),
}

pub(crate) fn check_members(config: &Config) -> Result<(), ReplicaError> {
    let members = &config.members;
    let different = members.windows(2).all(|pair| pair.first() < pair.last());
    let positive = members.first().is_some_and(|first| first.0 != raft::INVALID_ID);
    if members.len() > MEMBERS_MAX || !different || !positive {
        return Err(ReplicaError::Members);
    }
    members.binary_search(&config.id).map(drop).map_err(|_| ReplicaError::Members)
}

pub(crate) fn raft_config(config: &Config, applied: u64) -> raft::Config {
    let ticks = |ticks: u64| usize::try_from(ticks).unwrap_or(usize::MAX);
    let longest = ticks(config.timing.election_ticks_of(RANK_MAX));
    raft::Config {
        id: config.id.0,
        election_tick: ticks(config.timing.election_ticks),
        heartbeat_tick: ticks(config.timing.heartbeat_ticks),
        // raft-rs picks a random timeout from this range. It is then replaced by the timeout of
        // this member's rank, so that no two members campaign in the same tick.
        min_election_tick: ticks(config.timing.election_ticks),
        max_election_tick: longest.saturating_add(1),
        applied,
        max_size_per_msg: APPEND_BYTES_MAX,
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        check_quorum: !mutated(Mutation::PromiseIgnored),
        pre_vote: true,
        ..raft::Config::default()
    }
}
