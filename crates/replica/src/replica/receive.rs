//! Checks the messages from other members and passes them to raft-rs.

use super::Replica;
use crate::config::ReplicaError;
use crate::envelope::{Envelope, MessageError, lane_of};
use crate::lease::Process;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};

impl Replica {
    /// Processes a message from another member. `now` must be read after the message was received.
    ///
    /// # Errors
    /// Returns [`MessageError`] if the message is rejected. The log and the state are then
    /// unchanged.
    pub fn handle_message(
        &mut self,
        now: Nanos,
        from: MemberId,
        bytes: Vec<u8>,
    ) -> Result<(), MessageError> {
        if self.halted {
            return Err(MessageError::Halted);
        }
        let mut envelope = self.check_message(from, Envelope::decode(bytes)?)?;
        let process = Process { member: from, number: envelope.process };
        if self.is_from_dead_process(now, process) {
            return Ok(());
        }
        if is_from_running_cluster(&envelope.message) && self.has_always_been_alone() {
            self.halt(ReplicaError::SecondCluster { other: from });
            return Ok(());
        }
        self.check_origin(&envelope)?;
        let was_refused = self.check_release(from).is_err();
        if let Some(mut info) = envelope.member_info.take() {
            self.handle_crash_reports(now, std::mem::take(&mut info.deaths));
            if self.peers.has_restarted(from, &info) {
                // A snapshot that the previous process had not stored yet is lost.
                self.snapshots_sent.fail(&mut self.node, from);
            }
            self.peers.learn(from, info);
            self.announce_others();
        }
        if let Err(refusal) = self.check_release(from) {
            // The caller logs each error, and this one would repeat with every heartbeat.
            return if was_refused { Ok(()) } else { Err(refusal) };
        }
        if self.must_ignore(now, &envelope.message) || self.defends_history(now, &envelope) {
            return Ok(());
        }
        if let Some(error) = self.lost_log(&envelope.message) {
            self.halt(error);
            return Ok(());
        }
        self.peers.hear(from, now);
        let last = self.last_entry();
        let leading = is_from_leader(&envelope.message);
        if leading {
            self.snapshot_request.note_leader(&mut self.node.raft, envelope.term);
        }
        self.handle_divergence(&mut envelope.message, envelope.origin);
        if self.halted {
            return Ok(());
        }
        let (sent, term, commit) = (envelope.sent, envelope.term, envelope.message.commit);
        let echo = envelope.echo.map(|echo| (echo, envelope.promise_ns));
        self.evidence.record_vote(&self.node.raft, &envelope);
        self.lease_ends.learn(&envelope, self.node.raft.term, &self.configuration);
        self.pair_vote.note_agreement(&envelope.message);
        self.forgotten_terms.learn(&envelope);
        self.snapshots_sent.confirm(&mut self.node, &envelope.message);
        let snapshot = envelope.message.snapshot.as_ref().map(|it| it.get_metadata().index);
        // Every error from `step` only means that raft-rs ignored the message.
        let _ignored = self.node.step(envelope.message);
        if let Some(index) = snapshot {
            self.limit_acknowledgement(index);
        }
        self.evidence.note_overwrite(&self.node.raft, last);
        if leading && self.accepted_leader(from, term) {
            self.heard_leader(now, process, term, sent);
            self.candidacy.learn_commit(commit);
        }
        if let Some((echo, promise_ns)) = echo
            && self.is_leader()
            && self.term() == term
            && self.promise.is_own_echo(now, echo)
        {
            let promise_ns = promise_ns.min(self.config.timing.promise_ns());
            self.lease.echoed(term, from, echo, promise_ns);
        }
        self.drive(now);
        Ok(())
    }

    fn check_message(&self, from: MemberId, envelope: Envelope) -> Result<Envelope, MessageError> {
        let message = &envelope.message;
        if from == self.config.id || from.0 == raft::INVALID_ID {
            return Err(MessageError::InvalidSender(from));
        }
        if self.state.membership().is_retired(from) {
            return Err(MessageError::Retired(from));
        }
        if envelope.from != from
            || message.from != from.0
            || message.to != self.config.id.0
            || message.term != envelope.term
            || message.term == 0
        {
            return Err(MessageError::Misdirected { from: message.from, to: message.to });
        }
        let known =
            |entry: &raft::eraftpb::Entry| entry.get_entry_type() != EntryType::EntryConfChange;
        if lane_of(message.get_msg_type()).is_none() || !message.entries.iter().all(known) {
            return Err(MessageError::Kind);
        }
        Ok(envelope)
    }

    /// Returns whether a Raft message must be dropped before raft-rs sees it. This keeps the member
    /// from voting while a leader's lease may depend on it, including for a short time after
    /// startup.
    fn must_ignore(&self, now: Nanos, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let transfer = message.context == CAMPAIGN_TRANSFER;
                // A joining member with an empty log may have made a promise before its disk was
                // wiped.
                if self.awaits_first_snapshot() {
                    return true;
                }
                self.promise.forbids_vote(now, transfer)
                    || self.writes.snapshot_pending()
                    || self.may_have_forgotten(message)
            }
            // raft-rs would panic if it campaigned with a snapshot that is not on disk yet.
            MessageType::MsgTimeoutNow => {
                self.promise.is_quarantined(now)
                    || self.writes.snapshot_pending()
                    || self.has_diverged()
                    || self.awaits_first_snapshot()
                    || self.may_have_forgotten(message)
            }
            // A joining member must start from a snapshot, not from the first entry.
            MessageType::MsgAppend => self.awaits_first_snapshot() && message.index == 0,
            _ => false,
        }
    }

    /// Returns whether this member leads, or is about to found, a cluster that has never had another
    /// member.
    fn has_always_been_alone(&self) -> bool {
        let raft = &self.node.raft;
        (self.is_leader() && !raft.has_pending_conf() || raft.raft_log.last_index() == 0)
            && self.has_had_no_other_member()
    }

    pub(crate) fn has_had_no_other_member(&self) -> bool {
        self.configuration.members().len() == 1
            && self.state.membership().retired().next().is_none()
    }

    fn lost_log(&self, message: &Message) -> Option<ReplicaError> {
        let last = self.node.raft.raft_log.last_index();
        let lost = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.term()
            && message.commit > last;
        lost.then_some(ReplicaError::LogLost { commit: message.commit, last })
    }

    fn accepted_leader(&self, from: MemberId, term: u64) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Follower && raft.term == term && raft.leader_id == from.0
    }

    fn heard_leader(&mut self, now: Nanos, leader: Process, term: u64, sent: Nanos) {
        let promise_ns = self.config.timing.promise_ns();
        self.promise.give(leader, term, sent, now.plus_ns(promise_ns));
        self.lease_ends.promise(term, sent.plus_ns(promise_ns));
        self.peers.follow(leader.member, now);
        // Ticks due before this message must not count against the promise just given.
        self.ticks.take_due(now);
    }
}

fn is_from_leader(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
    )
}

/// Returns whether the sender has a cluster's log, and counts the receiver as a member. The standby
/// of a pair never leads, but it looks for its leader with pre-votes.
fn is_from_running_cluster(message: &Message) -> bool {
    is_from_leader(message)
        || message.get_msg_type() == MessageType::MsgRequestPreVote && message.index > 0
}
