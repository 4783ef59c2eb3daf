//! Tracks the snapshots that the leader has sent until they are stored or lost.

use super::Replica;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus};

/// The time without progress after which a snapshot that is in transit, or is being stored by its
/// receiver, counts as lost.
const SNAPSHOT_RETRY_MS: u64 = 10_000;

/// A Raft snapshot that was sent to a member and is not acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentSnapshot {
    /// The time at which the Raft snapshot was sent or delivered to the follower.
    pub(crate) last_progress: Nanos,
    pub(crate) delivered: bool,
}

impl Replica {
    /// Reports whether the transport delivered a snapshot to a member.
    ///
    /// The member still has to decode and store a delivered snapshot, and responds only then.
    /// raft-rs is not notified until that response, because it would otherwise try to send the
    /// following entries with every heartbeat.
    pub fn snapshot_delivered(&mut self, now: Nanos, member: MemberId, delivered: bool) {
        let Some(sent) = self.snapshots_sent.get_mut(&member).filter(|_| !self.halted) else {
            return;
        };
        if delivered {
            *sent = SentSnapshot { last_progress: now, delivered };
            return;
        }
        self.snapshots_sent.remove(&member);
        self.node.report_snapshot(member.0, SnapshotStatus::Failure);
        self.drive(now);
    }

    /// Returns whether a message shows that its sender has stored the snapshot sent to it: by an
    /// acknowledgement or, if that was lost, by its commit index.
    pub(super) fn confirms_snapshot(&self, from: MemberId, message: &Message) -> bool {
        let sent = self.node.raft.prs().get(from.0).map_or(0, |progress| progress.pending_snapshot);
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => true,
            MessageType::MsgHeartbeatResponse => sent > 0 && message.commit >= sent,
            _ => false,
        }
    }

    /// Marks the transfer of a delivered Raft snapshot as finished once its receiver has
    /// acknowledged it.
    pub(super) fn acknowledged(&mut self, member: MemberId) {
        if self.snapshots_sent.get(&member).is_some_and(|sent| sent.delivered) {
            self.snapshots_sent.remove(&member);
            self.node.report_snapshot(member.0, SnapshotStatus::Finish);
        }
    }

    /// Reports snapshots that timed out as failed, because raft-rs would wait for them forever.
    pub(super) fn retry_snapshots(&mut self, now: Nanos) {
        let raft = &self.node.raft;
        let waiting = |id: &MemberId| {
            raft.prs().get(id.0).is_some_and(|progress| progress.state == ProgressState::Snapshot)
        };
        self.snapshots_sent.retain(|id, _| waiting(id));
        let lost: Vec<MemberId> = self
            .snapshots_sent
            .iter()
            .filter(|(_, sent)| now.ms_since(sent.last_progress) >= SNAPSHOT_RETRY_MS)
            .map(|(id, _)| *id)
            .collect();
        for member in lost {
            self.snapshots_sent.remove(&member);
            self.node.report_snapshot(member.0, SnapshotStatus::Failure);
        }
    }
}
