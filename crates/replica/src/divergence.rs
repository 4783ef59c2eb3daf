//! Recovery of a member whose committed log has diverged from the cluster's.
//!
//! This happens when another member's disk is restored from a backup while too few members that
//! hold the latest entries are running. The others' history is the one that continues. raft-rs does
//! not expect this and would treat this member's old entries as matching. The member therefore
//! accepts only a snapshot, and continues from it as if it had just joined, but keeps its term and
//! its vote:
//!
//! ```text
//!   append conflicts with a committed entry --> diverged: requests a snapshot
//!                          snapshot arrives --> log and state are replaced, normal operation
//! ```
//!
//! The others may have no majority without this member. It therefore still votes, and the leader
//! sends a snapshot without committing anything first.
//!
//! If the leader lacks even the creation of the cluster, its voters have lost their data, so this
//! member may have the last copy. It halts and leaves the choice to the operator (see `origin`).

use crate::config::raft_config;
use crate::origin::Origin;
use crate::output::{HardState, SnapshotImage};
use crate::store::{LogStore, configuration_from_raft};
use crate::{Replica, ReplicaError};
use holdfast_cluster::MemberId;
use raft::eraftpb::{Message, MessageType, Snapshot};
use raft::{Raft, RawNode};

/// A diverged member's request for a snapshot, which is valid for one leader.
#[derive(Default)]
pub(crate) struct SnapshotRequest {
    /// The term of the leader whose log conflicts with this member's.
    term: u64,
}

impl SnapshotRequest {
    /// Makes raft-rs answer every append with a request for a snapshot that includes the conflict at
    /// `index`. An older snapshot would end before the entries that this member has acknowledged.
    fn make(&mut self, raft: &mut Raft<LogStore>, term: u64, index: u64) {
        self.term = term;
        raft.pending_request_snapshot = index;
    }

    /// Withdraws the request when the leader of a later term appears, which raft-rs does not do. That
    /// leader may have this member's history, and discarding entries can cost the keys of all SAs
    /// (see `continuity`). Otherwise, its appends show the conflict again.
    pub(crate) fn note_leader(&self, raft: &mut Raft<LogStore>, term: u64) {
        if term > self.term {
            raft.pending_request_snapshot = raft::INVALID_INDEX;
        }
    }
}

impl Replica {
    /// Returns whether this member waits for a snapshot because it has committed entries that a
    /// leader lacked. raft-rs withdraws the request if the member becomes a candidate.
    pub(crate) fn has_diverged(&self) -> bool {
        self.node.raft.pending_request_snapshot != raft::INVALID_INDEX
    }

    /// Detects that a Raft leader's append or snapshot conflicts with locally committed entries,
    /// and recovers from the snapshot. On the leader, adjusts a follower's snapshot request.
    pub(crate) fn handle_divergence(&mut self, message: &mut Message, origin: Origin) {
        if message.term < self.term() {
            return;
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
                let mut places = std::iter::once((message.index, message.log_term)).chain(entries);
                if let Some((index, _)) = places.find(|(index, term)| self.conflicts(*index, *term))
                {
                    if message.commit == 0 || self.is_creation_unknown_to(origin) {
                        self.halt(ReplicaError::EmptyLeader(MemberId(message.from)));
                    } else {
                        self.snapshot_request.make(&mut self.node.raft, message.term, index);
                    }
                }
            }
            MessageType::MsgAppendResponse if self.is_leader() => self.limit_request(message),
            MessageType::MsgSnapshot => {
                let metadata = message.get_snapshot().get_metadata();
                let conflicts =
                    self.has_diverged() || self.conflicts(metadata.index, metadata.term);
                let replaces = conflicts || metadata.index > self.node.raft.raft_log.committed;

                if replaces && self.is_creation_unknown_to(origin) {
                    self.halt(ReplicaError::EmptyLeader(MemberId(message.from)));
                } else if conflicts && let Err(error) = self.discard_history(message.get_snapshot())
                {
                    self.halt(error);
                }
            }
            _ => {}
        }
    }

    /// Lowers a diverged follower's snapshot request to this leader's commit index, and forgets the
    /// later entries that the follower has acknowledged, because it will discard them.
    fn limit_request(&mut self, response: &mut Message) {
        let committed = self.node.raft.raft_log.committed.max(1);
        if response.request_snapshot != raft::INVALID_INDEX
            && let Some(progress) = self.node.raft.mut_prs().get_mut(response.from)
        {
            progress.matched = progress.matched.min(committed);
            // Heartbeats in flight may make the follower commit up to `matched`.
            response.request_snapshot =
                response.request_snapshot.clamp(progress.matched, committed);
        }
    }

    /// Limits the answer to the snapshot at `index` to the entries that the snapshot covers.
    ///
    /// raft-rs answers an old snapshot with its own commit index. A member that has restarted since
    /// its request would thus acknowledge its diverged entries, if the snapshot precedes the fork.
    pub(crate) fn limit_acknowledgement(&mut self, index: u64) {
        if let Some(answer) = self.node.raft.msgs.last_mut()
            && answer.get_msg_type() == MessageType::MsgAppendResponse
        {
            answer.index = answer.index.min(index);
        }
    }

    /// Returns whether a leader's entry conflicts with a locally committed entry.
    fn conflicts(&self, index: u64, term: u64) -> bool {
        let log = &self.node.raft.raft_log;
        let oldest = log.first_index().saturating_sub(1);
        let known = log.term(index.max(oldest)).unwrap_or(0);
        // Terms never decrease along a log, so a compacted entry had at most the oldest known term.
        let differs = if index < oldest { term > known } else { term != known };
        index <= log.committed && known != 0 && differs
    }

    /// Discards this member's diverged Raft log and continues from the leader's snapshot.
    fn discard_history(&mut self, snapshot: &Snapshot) -> Result<(), ReplicaError> {
        let metadata = snapshot.get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        let data = self.keys.receive(snapshot);
        let superseded = self.node.mut_store().install(metadata.clone(), data.clone());
        self.outputs.push_back(crate::Output::Discard(superseded));
        let image = SnapshotImage { index, term, data };
        let hard_state = HardState { term: self.term(), vote: self.node.raft.vote, commit: index };
        let members = metadata.get_conf_state().clone();
        let store = LogStore::new(members, hard_state, Some(&image), &[]);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        self.node = RawNode::new(&raft_config(&self.config, index), store, &logger)
            .map_err(|error| ReplicaError::Raft(error.to_string()))?;
        self.configuration = configuration_from_raft(metadata.get_conf_state());
        self.reset_to_snapshot(image, hard_state);
        self.duplicates.history_discarded();
        Ok(())
    }
}
