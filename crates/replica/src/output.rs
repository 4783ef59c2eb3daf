//! The actions that a replica asks its caller to perform, and the data that the caller stores.

use crate::{LinkAddresses, MessageBytes, ReplicaError, SnapshotData, Superseded};
use bytes::Bytes;
use holdfast_cluster::{CodecError, Command, Effect, MemberId, RecipientKey, Settings};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// An action, such as sending a message or writing to disk, that the Raft replica asks its caller
/// to perform. Outputs must be performed in order.
pub enum Output {
    /// Send a Raft message to a member. Messages may be lost, and may be reordered across lanes.
    Send {
        /// The cluster member to which the Raft message is sent.
        to: MemberId,
        /// The connection (heartbeat, append or snapshot) over which the Raft message is sent.
        lane: Lane,
        /// The bytes to pass to the receiver's [`crate::Replica::handle_message`].
        bytes: MessageBytes,
    },
    /// Store a batch, and call [`crate::Replica::persisted`] once it is synced (if `must_sync` is
    /// set). Batches must be stored in the order of their numbers. A snapshot from the leader must
    /// first be decoded with [`SnapshotData::restore`].
    Persist(WriteBatch),
    /// A Raft log entry was committed and applied. Within one process, entries are reported in
    /// order and never twice.
    Applied {
        /// The Raft log index of the entry that was applied.
        index: u64,
        /// The Raft term in which the applied log entry was proposed. The term and the index
        /// identify a proposal.
        term: u64,
        /// The applied log command, which is [`Command::Noop`] for the first entry of a leader.
        command: Command,
        /// The effects that the applied Raft log command had on the replicated state.
        effects: Vec<Effect>,
    },
    /// The whole replicated state was replaced by a snapshot from the Raft leader, or was locked or
    /// unlocked. The caller must read the state again.
    StateReplaced {
        /// The index of the last entry that the snapshot covers.
        index: u64,
    },
    /// This member's Raft role, the term or the known leader changed.
    RoleChanged {
        /// This member's new Raft role.
        role: Role,
        /// The Raft term after the change of role or leader.
        term: u64,
        /// The Raft leader of the new term, if known.
        leader: Option<MemberId>,
    },
    /// The lease expires at this time on this member's clock. `None` means that there is no lease.
    ///
    /// The caller must pass this on to the workers before it performs any later output.
    LeaseUntil(Option<Nanos>),
    /// The other members or their addresses changed. Connect to these members only.
    MembersChanged {
        /// Every other cluster member, with the addresses at which to look for it.
        others: BTreeMap<MemberId, LinkAddresses>,
        /// The IDs of removed members, whose connections must be rejected.
        retired: BTreeSet<MemberId>,
    },
    /// Drop an obsolete replicated state or Raft log outside the time-critical thread, because
    /// dropping it is slow.
    Discard(Superseded),
    /// The Raft replica has stopped permanently. The caller must terminate the process.
    Halted(ReplicaError),
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send { to, lane, bytes } => write!(f, "Send({lane:?} to {to}, {bytes:?})"),
            Self::Persist(batch) => batch.fmt(f),
            Self::Applied { index, term, command, effects } => {
                write!(f, "Applied({term}/{index}, {command:?}, {effects:?})")
            }
            Self::StateReplaced { index } => write!(f, "StateReplaced({index})"),
            Self::RoleChanged { role, term, leader } => {
                write!(f, "RoleChanged({role:?} in {term}, leader {leader:?})")
            }
            Self::LeaseUntil(until) => write!(f, "LeaseUntil({until:?})"),
            Self::MembersChanged { others, retired } => {
                write!(f, "Others({others:?}, without {retired:?})")
            }
            Self::Discard(superseded) => write!(f, "Discard({superseded:?})"),
            Self::Halted(error) => write!(f, "Halted({error})"),
        }
    }
}

/// A member's Raft role in the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The member follows a Raft leader or waits for one.
    Follower,
    /// The member is requesting votes or pre-votes.
    Candidate,
    /// The member is the Raft leader.
    Leader,
}

/// One of the separate connections between two members. A large message on one lane does not delay
/// messages on another lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// The connection between two members that carries Raft heartbeats, vote requests and their
    /// responses. They are small, and delaying them makes the lease expire.
    Heartbeat,
    /// The connection between two members that carries Raft log entries and their acknowledgements.
    Append,
    /// The connection between two members that carries Raft snapshots, which are rare and large (up
    /// to [`crate::ENVELOPE_BYTES_MAX`]).
    Snapshot,
}

/// The Raft state that must survive a restart. A member that lost it could vote twice in one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current Raft term.
    pub term: u64,
    /// The member that got this member's vote in the current term, or 0 if there is none.
    pub vote: u64,
    /// The highest Raft log index known to be committed.
    pub commit: u64,
}

/// Whether a Raft log entry holds a command or a membership change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EntryKind {
    /// A Raft log entry that holds a state machine command or is empty.
    #[default]
    Command,
    /// A membership change (Raft's `ConfChangeV2`).
    Configuration,
}

/// One entry of the Raft log, as it is stored on disk.
#[derive(Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The Raft term in which the log entry was proposed.
    pub term: u64,
    /// The entry's index in the Raft log.
    pub index: u64,
    /// Whether the Raft log entry is a command or a membership change.
    pub kind: EntryKind,
    /// The encoded payload of the Raft log entry, which may be empty. Contains keys.
    pub data: Bytes,
}

impl fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogEntry({}/{}, {} bytes)", self.term, self.index, self.data.len())
    }
}

/// A snapshot of the replicated state, with its position in the Raft log.
#[derive(Clone, PartialEq, Eq)]
pub struct SnapshotImage {
    /// The index of the last entry that the snapshot covers.
    pub index: u64,
    /// The Raft term of the last log entry that the snapshot covers.
    pub term: u64,
    /// The encoded state (see [`holdfast_cluster::State::snapshot`]), which is either local or
    /// received from the leader. A local snapshot may not be encoded yet. Contains keys.
    pub data: SnapshotData,
}

impl fmt::Debug for SnapshotImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotImage({}/{}, {:?})", self.term, self.index, self.data)
    }
}

/// A new starting point for the Raft log on disk, which supersedes everything stored earlier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The snapshot with which the Raft log starts after this checkpoint.
    pub snapshot: SnapshotImage,
    /// The Raft hard state (term, vote and commit index) at the time of the checkpoint.
    pub hard_state: HardState,
    /// All Raft log entries after the snapshot at the time of the checkpoint.
    pub entries: Vec<LogEntry>,
}

impl Checkpoint {
    /// Merges a later batch of Raft log writes into this checkpoint (a snapshot and the entries
    /// after it).
    ///
    /// A checkpoint supersedes everything that is stored before it is written. If its write is
    /// delayed, it must therefore include the batches that were stored in the meantime.
    pub fn absorb(&mut self, batch: &WriteBatch) {
        for entry in &batch.entries {
            let behind = entry.index.checked_sub(self.snapshot.index.saturating_add(1));
            // Entries that the snapshot covers are committed and cannot change.
            let Some(place) = behind else { continue };
            self.entries.truncate(usize::try_from(place).unwrap_or(usize::MAX));
            self.entries.push(entry.clone());
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
    }
}

/// One request to write Raft state to disk. Its parts must be stored in field order, and all before
/// the call to `persisted(number)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBatch {
    /// The number of the disk write batch, which counts up from 1 in each process.
    pub number: u64,
    /// Whether the disk write batch must be synced before it is reported as persisted. If `false`,
    /// no sync is needed and reporting the batch is optional.
    pub must_sync: bool,
    /// A snapshot with its following entries, which replaces the whole Raft log on disk.
    pub checkpoint: Option<Checkpoint>,
    /// The Raft log entries to append. An entry that conflicts with a stored entry replaces that
    /// entry and all later ones.
    pub entries: Vec<LogEntry>,
    /// The Raft hard state to store after the batch's log entries.
    pub hard_state: Option<HardState>,
}

/// The persistent state that a replica starts from: either empty, or read by
/// [`crate::wal::recover`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The Raft hard state that was read from disk; all zero for a new member.
    pub hard_state: HardState,
    /// The newest Raft snapshot that was read from disk.
    pub snapshot: Option<SnapshotImage>,
    /// The contiguous Raft log entries that follow the snapshot.
    pub entries: Vec<LogEntry>,
    /// The key with which this member reads the log keys. Without one, it needs a leader's help
    /// after every start.
    pub recipient_key: Option<RecipientKey>,
}

impl Recovered {
    /// Returns the cluster-wide configuration as of the last entry known to be committed. A
    /// starting member needs this before its replica exists.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the log is corrupt or was written by a newer release.
    pub fn settings(&self) -> Result<Arc<Settings>, CodecError> {
        let snapshot = self.snapshot.as_ref().map(|image| &*image.data);
        let committed = self.entries.iter().filter(|entry| {
            let is_command = entry.kind == EntryKind::Command && !entry.data.is_empty();
            is_command && entry.index <= self.hard_state.commit
        });
        let entries = committed.map(|entry| (entry.index, &*entry.data));
        Settings::recover(self.recipient_key.as_ref(), snapshot, entries)
    }
}
