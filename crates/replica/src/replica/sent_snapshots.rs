//! Tracks the snapshots that the leader has sent until they are stored or lost.

use super::Replica;
use crate::store::LogStore;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus};
use std::collections::BTreeMap;

/// The time without progress after which a snapshot that is in transit, or is being stored by its
/// receiver, counts as lost.
const SNAPSHOT_RETRY_MS: u64 = 10_000;

/// A Raft snapshot that was sent to a member and is not acknowledged yet.
#[derive(Clone, Copy, Debug)]
struct SentSnapshot {
    /// The time at which the Raft snapshot was sent or delivered to the follower.
    last_progress: Nanos,
    delivered: bool,
}

/// The snapshots for whose outcome raft-rs waits, at most one for each member.
#[derive(Default)]
pub(crate) struct SentSnapshots(BTreeMap<MemberId, SentSnapshot>);

impl SentSnapshots {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn begin(&mut self, member: MemberId, now: Nanos) {
        self.0.insert(member, SentSnapshot { last_progress: now, delivered: false });
    }

    fn deliver(&mut self, member: MemberId, now: Nanos) {
        if let Some(sent) = self.0.get_mut(&member) {
            *sent = SentSnapshot { last_progress: now, delivered: true };
        }
    }

    /// Reports the snapshot for `member` as lost. Returns whether there was such a snapshot.
    pub(super) fn fail(&mut self, node: &mut RawNode<LogStore>, member: MemberId) -> bool {
        let was_sent = self.0.remove(&member).is_some();
        if was_sent {
            node.report_snapshot(member.0, SnapshotStatus::Failure);
        }
        was_sent
    }

    /// Finishes a transfer if a message shows that its sender has stored the delivered snapshot: by
    /// an acknowledgement or, if that was lost, by its commit index.
    pub(super) fn confirm(&mut self, node: &mut RawNode<LogStore>, message: &Message) {
        let member = MemberId(message.from);
        let index = node.raft.prs().get(member.0).map_or(0, |progress| progress.pending_snapshot);
        let is_stored = match message.get_msg_type() {
            MessageType::MsgAppendResponse => true,
            MessageType::MsgHeartbeatResponse => index > 0 && message.commit >= index,
            _ => false,
        };
        if is_stored && self.0.get(&member).is_some_and(|sent| sent.delivered) {
            self.0.remove(&member);
            node.report_snapshot(member.0, SnapshotStatus::Finish);
        }
    }

    /// Reports snapshots that timed out as failed, because raft-rs would wait for them forever.
    pub(super) fn expire(&mut self, node: &mut RawNode<LogStore>, now: Nanos) {
        self.0.retain(|id, sent| {
            let progress = node.raft.prs().get(id.0);
            let is_awaited = progress.is_some_and(|it| it.state == ProgressState::Snapshot);
            let is_lost = now.ms_since(sent.last_progress) >= SNAPSHOT_RETRY_MS;
            if is_awaited && is_lost {
                node.report_snapshot(id.0, SnapshotStatus::Failure);
            }
            is_awaited && !is_lost
        });
    }
}

impl Replica {
    /// Reports whether the transport delivered a snapshot to a member.
    ///
    /// The member still has to decode and store a delivered snapshot, and responds only then.
    /// raft-rs is not notified until that response, because it would otherwise try to send the
    /// following entries with every heartbeat.
    pub fn snapshot_delivered(&mut self, now: Nanos, member: MemberId, delivered: bool) {
        if delivered {
            self.snapshots_sent.deliver(member, now);
        } else if !self.halted && self.snapshots_sent.fail(&mut self.node, member) {
            self.drive(now);
        }
    }
}
