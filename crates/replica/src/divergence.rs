//! Recovery of a member whose committed log has diverged from the cluster's.
//!
//! This happens when another member's disk is restored from a backup while too few members that
//! hold the latest entries are running. The others' history is the one that continues. raft-rs does
//! not expect this and would treat this member's old entries as matching. The member therefore
//! accepts only a snapshot, and continues from it as if it had just joined, but keeps its term and
//! its vote:
//!
//! ```text
//!   append conflicts with a committed entry --> diverged: requests a snapshot, does not vote
//!                          snapshot arrives --> log and state are replaced, normal operation
//! ```

use crate::config::raft_config;
use crate::output::{HardState, SnapshotImage};
use crate::store::{LogStore, configuration_from_raft};
use crate::{Replica, ReplicaError, SnapshotData};
use raft::RawNode;
use raft::eraftpb::{Message, MessageType, Snapshot};

impl Replica {
    /// Detects that a Raft leader's append message conflicts with locally committed entries, and
    /// recovers when the leader's snapshot arrives.
    pub(crate) fn handle_divergence(&mut self, message: &Message) {
        if message.term < self.term() {
            return;
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                if let Some(index) = self.first_conflict(message) {
                    self.diverged = true;
                    // From now on, every append is answered with this snapshot request. An older
                    // snapshot would end before the entries that this member has acknowledged, and
                    // the leader continues after those entries.
                    self.node.raft.pending_request_snapshot = index;
                }
            }
            MessageType::MsgSnapshot if self.diverged => {
                if let Err(error) = self.discard_history(message.get_snapshot()) {
                    self.halt(error);
                }
            }
            _ => {}
        }
    }

    /// Returns the first index at which the leader's Raft log entry conflicts with a locally
    /// committed entry.
    fn first_conflict(&self, message: &Message) -> Option<u64> {
        let log = &self.node.raft.raft_log;
        let differs = |index: u64, term: u64| {
            // Terms start at 1; 0 stands for an entry that is no longer in the log.
            let known = log.term(index).unwrap_or(0);
            index <= log.committed && known != 0 && known != term
        };
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let mut places = std::iter::once((message.index, message.log_term)).chain(entries);
        places.find(|(index, term)| *index > 0 && differs(*index, *term)).map(|(index, _)| index)
    }

    /// Discards this member's diverged Raft log and continues from the leader's snapshot.
    fn discard_history(&mut self, snapshot: &Snapshot) -> Result<(), ReplicaError> {
        let metadata = snapshot.get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        let data = SnapshotData::received(snapshot.data.clone(), Some(self.recipient_key.clone()));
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
        (self.diverged, self.was_registered) = (false, false);
        Ok(())
    }
}
