//! The raft-rs Ready loop, which stores, sends and applies in a safe order.
//!
//! ```text
//!   ready ---> leader's messages               sent at once (followers write in parallel)
//!         ---> snapshot, entries, hard state   put into the store, and output as a WriteBatch
//!         ---> committed entries               applied (raft-rs returns only locally stored ones)
//!         ---> follower's messages             held until this and all earlier batches are stored
//!   persisted(n) -> on_persist_ready -> held messages are sent -> next Ready
//! ```
//!
//! Heartbeat responses are the only follower messages that are not held. They acknowledge no
//! entries, and a brief disk stall would otherwise cost the leader its lease. They are held,
//! however, while a new term or vote is not stored yet.
//!
//! A snapshot from the leader enters the log immediately and is output as a checkpoint. The thread
//! that stores it also decodes it, which takes longer than an election with 100,000 SAs. The old
//! state stays in use until both steps are done. Until then raft-rs returns no later entries, and
//! this member neither votes nor campaigns.

use crate::envelope::{Envelope, lane_of};
use crate::output::{Checkpoint, HardState, LogEntry, Output, SnapshotImage, WriteBatch};
use crate::store::{configuration_from_raft, entry_from_raft};
use crate::{Replica, ReplicaError, Superseded};
use holdfast_cluster::{Command, Effect, MemberId, Mutation, mutated};
use holdfast_packet::Nanos;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{ProgressState, Ready};
use std::collections::VecDeque;

/// The batches of Raft log writes that were handed to the caller but not yet reported as stored.
#[derive(Default)]
pub(crate) struct Writes {
    last_number: u64,
    pending: VecDeque<PendingWrite>,
}

struct PendingWrite {
    number: u64,
    /// The number of the last raft-rs `Ready` that counts as persisted once this write batch is on
    /// disk.
    ready: u64,
    /// The Raft messages to send once this write batch is on disk.
    held: Vec<Message>,
    changes_vote: bool,
    snapshot: Option<SnapshotImage>,
}

/// The result of putting a raft-rs `Ready` into the in-memory log store.
struct Stored {
    batch: Option<WriteBatch>,
    changes_vote: bool,
    /// The snapshot from the Raft leader, if the raft-rs `Ready` contained one.
    snapshot: Option<SnapshotImage>,
}

impl Writes {
    fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.saturating_add(1);
        self.last_number
    }

    pub(crate) fn vote_pending(&self) -> bool {
        self.pending.iter().any(|write| write.changes_vote)
    }

    /// Returns whether any batch of Raft log writes is not on disk yet.
    pub(crate) fn are_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether a snapshot received from the Raft leader is not on disk yet.
    pub(crate) fn snapshot_pending(&self) -> bool {
        self.pending.iter().any(|write| write.snapshot.is_some())
    }
}

impl Replica {
    /// Returns the number of the newest batch of Raft log writes, and the number up to which all
    /// batches are on disk, so that a stalled disk can be detected.
    ///
    /// While a snapshot from the leader is pending, all batches are reported as on disk, because
    /// decoding the snapshot is slow even with a healthy disk.
    #[must_use]
    pub fn write_progress(&self) -> (u64, u64) {
        let Writes { last_number, pending } = &self.writes;
        match (pending.front(), pending.back()) {
            (Some(oldest), Some(newest)) if !self.writes.snapshot_pending() => {
                (newest.number, oldest.number.saturating_sub(1))
            }
            _ => (*last_number, *last_number),
        }
    }

    pub(crate) fn process_ready(&mut self, now: Nanos) {
        let mut ready = self.node.ready();
        for message in ready.take_messages() {
            self.send(now, message);
        }
        let mut held = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        let number = ready.number();
        let Ok(stored) = self.store_ready(now, &ready) else { return };
        let Stored { batch, changes_vote, snapshot } = stored;
        self.node.advance_append_async(ready);
        if !changes_vote && !self.writes.vote_pending() {
            let (answers, others): (Vec<_>, _) = held.into_iter().partition(is_heartbeat_answer);
            held = others;
            let unstored = snapshot.is_some() || self.writes.snapshot_pending();
            for mut answer in answers {
                // raft-rs reports a snapshot as committed on receipt, and the leader would then
                // send the following entries too early.
                answer.commit = if unstored { 0 } else { answer.commit };
                self.send(now, answer);
            }
        }
        match batch {
            Some(batch) if batch.must_sync && !mutated(Mutation::PersistedEarly) => {
                self.writes.pending.push_back(PendingWrite {
                    number: batch.number,
                    ready: number,
                    held,
                    changes_vote,
                    snapshot,
                });
                self.outputs.push_back(Output::Persist(batch));
            }
            unsynced => {
                self.outputs.extend(unsynced.map(Output::Persist));
                if snapshot.is_some_and(|image| self.replace_state(&image).is_err()) {
                    return;
                }
                self.hold_or_finish(now, number, held);
            }
        }
        self.apply_all(now, committed);
    }

    /// Handles a raft-rs `Ready` that needs no disk sync. It counts as persisted, and its messages
    /// are sent, as soon as all earlier write batches are on disk.
    fn hold_or_finish(&mut self, now: Nanos, ready: u64, held: Vec<Message>) {
        if let Some(last) = self.writes.pending.back_mut() {
            last.ready = ready;
            last.held.extend(held);
        } else {
            self.node.on_persist_ready(ready);
            for message in held {
                self.send(now, message);
            }
        }
    }

    /// Puts a raft-rs `Ready` into the in-memory log store and builds its disk write batch.
    fn store_ready(&mut self, now: Nanos, ready: &Ready) -> Result<Stored, ()> {
        let received = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty());
        if let Some(snapshot) = received {
            self.install_snapshot(snapshot)?;
        }
        let store = self.node.mut_store();
        if store.append(ready.entries()) {
            self.compactor.schedule_erasure(now);
        }
        let store = self.node.mut_store();
        let before = store.hard_state();
        if let Some(hard_state) = ready.hs() {
            store.set_hard_state(hard_state);
        }
        let after = store.hard_state();
        let changes_vote = (before.term, before.vote) != (after.term, after.vote);
        let snapshot = received.and_then(|_| store.image());
        let checkpoint = snapshot.as_ref().map(|image| Checkpoint {
            snapshot: image.clone(),
            hard_state: after,
            entries: store.entries_after(image.index),
        });
        let entries: Vec<LogEntry> = match checkpoint {
            Some(_) => Vec::new(),
            None => ready.entries().iter().map(entry_from_raft).collect(),
        };
        let hard_state = ready.hs().filter(|_| checkpoint.is_none()).map(|_| after);
        if checkpoint.is_none() && entries.is_empty() && hard_state.is_none() {
            return Ok(Stored { batch: None, changes_vote, snapshot: None });
        }
        let batch = WriteBatch {
            number: self.writes.next_number(),
            must_sync: ready.must_sync(),
            checkpoint,
            entries,
            hard_state,
        };
        Ok(Stored { batch: Some(batch), changes_vote, snapshot })
    }

    /// Replaces the in-memory Raft log with a snapshot from the leader. The replicated state keeps
    /// its old contents until the snapshot is decoded.
    fn install_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), ()> {
        let metadata = snapshot.get_metadata();
        let configuration = configuration_from_raft(metadata.get_conf_state());
        if self.awaits_first_snapshot() && configuration.is_voter(self.config.id) {
            self.halt(ReplicaError::VotedBefore(self.config.id));
            return Err(());
        }
        self.configuration = configuration;
        let data = self.keys.receive(snapshot);
        let superseded = self.node.mut_store().install(metadata.clone(), data);
        self.outputs.push_back(Output::Discard(superseded));
        Ok(())
    }

    /// Replaces the replicated state with the state from a Raft leader's snapshot.
    fn replace_state(&mut self, image: &SnapshotImage) -> Result<(), ()> {
        let index = image.index;
        let state = match image.data.take_restored() {
            Ok(state) if state.applied() == index => state,
            Ok(_) => {
                self.halt(ReplicaError::Log("the leader's snapshot is not for the position in the replicated log that it claims"));
                return Err(());
            }
            Err(error) => {
                self.halt(ReplicaError::Snapshot { index, error });
                return Err(());
            }
        };
        let before = std::mem::replace(&mut self.state, state);
        self.outputs.push_back(Output::Discard(Superseded::state(before)));
        self.compactor.note_snapshot(&self.state);
        self.peers.membership_changed();
        self.outputs.push_back(Output::StateReplaced { index });
        Ok(())
    }

    fn apply_all(&mut self, now: Nanos, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        for entry in entries {
            if self.apply(now, &entry).is_err() {
                return;
            }
        }
        self.node.advance_apply_to(last);
    }

    fn apply(&mut self, now: Nanos, entry: &Entry) -> Result<(), ()> {
        let (index, term) = (entry.index, entry.term);
        if entry.get_entry_type() != EntryType::EntryNormal {
            let effects = self.apply_configuration(entry);
            let command = Command::Noop;
            self.outputs.push_back(Output::Applied { index, term, command, effects });
            return self.halt_if_removed();
        }
        let skipped = mutated(Mutation::EntrySkipped) && self.config.id.0 == 2 && index % 4 == 0;
        let key = self.keys.recipient_key();
        let was_plain = self.state.log_keys().is_none();
        let applied = self
            .state
            .decode(if skipped { &[] } else { &entry.data })
            .and_then(|it| Ok((self.state.apply_as(Some(key), index, &it)?, it)));
        // Skipping the entry would make this member's state diverge from the others'.
        let ((effects, replaced), command) =
            applied.map_err(|error| self.halt(ReplicaError::Entry { index, error }))?;
        let has_hashed = effects.contains(&Effect::SettingsChanged)
            && self.state.settings().may_have_hashed_passwords();
        if has_hashed || was_plain && self.state.log_keys().is_some() {
            self.compactor.erase_plaintext();
        }
        if let Some(before) = replaced {
            self.outputs.push_back(Output::Discard(Superseded::state(*before)));
            self.outputs.push_back(Output::StateReplaced { index });
            // The caller gives up its claim to the ownership, and can repeat it only in a new term.
            if self.is_leader() {
                self.lease.suspend(self.term());
            }
        }
        let members = matches!(command, Command::Members(_));
        if clears_keys(&command, &effects) {
            self.compactor.schedule_erasure(now);
        }
        self.outputs.push_back(Output::Applied { index, term, command, effects });
        if members { self.members_applied() } else { Ok(()) }
    }

    /// Completes the disk write batches up to `number` and sends the Raft messages that were held
    /// for them.
    pub(crate) fn finish_writes(&mut self, now: Nanos, number: u64) {
        while self.writes.pending.front().is_some_and(|write| write.number <= number) {
            let Some(write) = self.writes.pending.pop_front() else { break };
            self.node.on_persist_ready(write.ready);
            if let Some(image) = write.snapshot {
                if self.replace_state(&image).is_err() {
                    return;
                }
                self.node.advance_apply_to(image.index);
            }
            for message in write.held {
                self.send(now, message);
            }
        }
    }

    pub(crate) fn send(&mut self, now: Nanos, mut message: Message) {
        let kind = message.get_msg_type();
        let Some(lane) = lane_of(kind) else { return };
        let to = MemberId(message.to);
        match kind {
            MessageType::MsgTimeoutNow if !mutated(Mutation::LeaseKeptOnTransfer) => {
                // The lease ends before the successor can hear that it may campaign.
                self.give_up_lease(message.term);
            }
            MessageType::MsgSnapshot => self.snapshots_sent.begin(to, now),
            // raft-rs does not use these fields of a vote; see `continuity`.
            MessageType::MsgRequestVoteResponse => {
                (message.index, message.log_term) = self.last_entry();
            }
            _ => {}
        }
        let answers =
            matches!(kind, MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse);
        // Vote requests carry the member information too, because the candidate's address may have
        // changed.
        let has_member_info = matches!(
            kind,
            MessageType::MsgHeartbeat
                | MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestPreVote
                | MessageType::MsgRequestVote
        );
        let is_vote = kind == MessageType::MsgRequestVoteResponse;
        let envelope = Envelope {
            from: self.config.id,
            term: message.term,
            sent: now,
            echo: self.promise.echo(to, message.term).filter(|_| answers),
            registered: is_vote && self.has_intact_log(),
            lease_ends: if is_vote { self.lease_ends.report() } else { Vec::new() },
            promise_ns: self.config.timing.promise_ns(),
            process: self.config.process,
            origin: self.origin(),
            forgotten_until: if kind == MessageType::MsgRequestPreVoteResponse {
                self.forgotten_until()
            } else {
                0
            },
            member_info: has_member_info.then(|| self.member_info_for(now, kind)),
            message,
        };
        // Encoding fails only above 4 GiB, which no bounded message reaches.
        if let Ok(bytes) = envelope.encode() {
            self.outputs.push_back(Output::Send { to, lane, bytes });
        }
    }

    /// Replaces this member's stored Raft log and its replicated state with a snapshot.
    pub(crate) fn reset_to_snapshot(&mut self, image: SnapshotImage, hard_state: HardState) {
        let number = self.writes.next_number();
        // Pending writes belong to the discarded log.
        self.writes.pending.clear();
        self.writes.pending.push_back(PendingWrite {
            number,
            ready: 0,
            held: Vec::new(),
            changes_vote: false,
            snapshot: None,
        });
        // Decode the snapshot immediately, because no entry can be applied to the old state.
        if self.replace_state(&image).is_ok() {
            let checkpoint = Some(Checkpoint { snapshot: image, hard_state, entries: Vec::new() });
            let (entries, hard_state) = (Vec::new(), None);
            let batch = WriteBatch { number, must_sync: true, checkpoint, entries, hard_state };
            self.outputs.push_back(Output::Persist(batch));
        }
    }

    /// Frees the in-memory copy of the snapshot once it is on disk, unless a member needs it.
    pub(crate) fn release_snapshot(&mut self) {
        if self.writes.snapshot_pending() || !self.snapshots_sent.is_empty() {
            return;
        }
        let is_leader = self.is_leader();
        if let Some(data) = self.node.mut_store().release_snapshot(is_leader) {
            let superseded = Superseded::log(VecDeque::new(), Some(data));
            self.outputs.push_back(Output::Discard(superseded));
        }
    }

    /// Returns how many applied entries this leader's slowest running follower may still need.
    /// Without them, a follower would need the next snapshot as soon as it has stored one.
    fn entries_needed_by_followers(&self) -> u64 {
        let needed = self.node.raft.prs().iter().filter_map(|(id, progress)| {
            let is_follower = self.is_leader() && *id != self.config.id.0;
            let is_running = progress.pending_snapshot > 0 || self.is_active(MemberId(*id));
            let next = match progress.state {
                ProgressState::Snapshot => progress.pending_snapshot.saturating_add(1),
                ProgressState::Probe => progress.next_idx,
                ProgressState::Replicate => progress.matched.saturating_add(1),
            };
            (is_follower && is_running && next >= self.node.store().first()).then_some(next)
        });
        needed.min().map_or(0, |next| self.state.applied().saturating_add(1).saturating_sub(next))
    }

    /// Compacts the log once enough entries are applied, or once deleted keys are due for removal.
    pub(crate) fn compact_if_due(&mut self, now: Nanos) {
        let (store, mut rule) = (self.node.store(), self.config.compaction);
        if self.writes.snapshot_pending() || !self.compactor.is_due(store, &self.state, rule, now) {
            return;
        }
        rule.retained_entries = rule.retained_entries.max(self.entries_needed_by_followers());
        let store = self.node.mut_store();
        let Some((checkpoint, superseded)) = self.compactor.compact(store, &self.state, rule)
        else {
            return;
        };
        self.outputs.push_back(Output::Discard(superseded));
        let number = self.writes.next_number();
        // No sync is needed, because the uncompacted log already holds the same data.
        self.outputs.push_back(Output::Persist(WriteBatch {
            number,
            must_sync: false,
            checkpoint: Some(checkpoint),
            entries: Vec::new(),
            hard_state: None,
        }));
    }
}

/// Returns whether an applied Raft entry deleted an SA or replaced a secret, so that older entries
/// or the snapshot hold keys that must be erased from disk.
fn clears_keys(command: &Command, effects: &[Effect]) -> bool {
    let removes =
        |effect: &Effect| matches!(effect, Effect::ChildRemoved(_) | Effect::IkeRemoved(_));
    matches!(command, Command::SetMarkSecret { .. }) || effects.iter().any(removes)
}

fn is_heartbeat_answer(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
}
