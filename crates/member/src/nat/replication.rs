//! Replicates NAT mappings from the owner to the standbys, beside the Raft log.
//!
//! The owner sends changed mappings in numbered batches, and a standby acknowledges each batch that
//! it has applied. Nothing is queued or retransmitted. If a batch is lost or cannot be sent, the
//! owner only remembers its port blocks, and later sends their whole content at that time. A new
//! standby gets all blocks in the same way. The owner's memory is thus bounded by the number of
//! blocks, however far a standby lags.
//!
//! Batches share a connection with log entries, so the windows below also bound the data that a
//! grant can wait behind. Heartbeats have their own connection.

use super::saving::Saver;
use super::table::NatKeeper;
use crate::context::Context;
use crate::generated::{NatAck, NatMappings};
use crate::succession::messages::MemberMessage;
use holdfast_cluster::{MemberId, Mutation, mutated};
use holdfast_datapath::{NatBlock, NatCursor, NatRecord};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of mappings at which a batch is full. Its last block may exceed this.
const BATCH_RECORDS: usize = 1_024;

/// The maximum number of whole blocks in a batch.
const BATCH_BLOCKS: usize = 64;

/// The maximum number of unacknowledged batches for one standby.
const WINDOW_BATCHES: usize = 64;

/// The number of unacknowledged mappings from which a standby gets no more. It allows 300000
/// changes a second with a round trip of 25 ms.
const WINDOW_RECORDS: usize = 8 * BATCH_RECORDS;

/// The maximum number of unacknowledged batches with whole blocks, so that catching up does not
/// fill a slow link.
const WINDOW_COPIES: usize = 2;

/// The maximum number of batches that are sent at once for a switchover.
const FLUSH_BATCHES: usize = 16;

/// The pause after which an empty batch follows an unacknowledged batch, to reveal its loss.
const PROBE_MS: u64 = 20;

/// The pause between empty batches otherwise. They find a standby that has restarted or is back.
const KEEPALIVE_MS: u64 = 100;

/// The time without an acknowledgement after which a standby gets only empty batches.
const SILENCE_MS: u64 = 500;

/// A batch that is not acknowledged yet.
#[derive(Debug)]
struct Sent {
    number: u64,
    at: Nanos,
    blocks: Vec<NatBlock>,
    records: usize,
    has_whole_blocks: bool,
}

/// The owner's view of one standby.
#[derive(Debug, Default)]
struct Standby {
    /// The ID of the standby's copy of the mappings, which changes when the standby loses them.
    copy: Option<u64>,
    sent: VecDeque<Sent>,
    last_sent: Nanos,
    /// The blocks in which the standby may have missed a change.
    outdated: BTreeSet<NatBlock>,
    /// The last outdated block that was sent. They take turns, so busy blocks starve no others.
    repaired: Option<NatBlock>,
    /// The last block that a pass over all blocks has sent.
    pass: Option<Option<NatBlock>>,
    is_silent: bool,
    /// The time since which there have been outdated blocks.
    outdated_since: Option<Nanos>,
}

impl Standby {
    fn is_catching_up(&self) -> bool {
        self.copy.is_none() || self.has_blocks_to_send() || self.copies_in_flight() > 0
    }

    fn has_blocks_to_send(&self) -> bool {
        self.pass.is_some() || !self.outdated.is_empty()
    }

    fn copies_in_flight(&self) -> usize {
        self.sent.iter().filter(|sent| sent.has_whole_blocks).count()
    }

    fn next_block(&mut self, keeper: &NatKeeper) -> Option<NatBlock> {
        let later = |last| self.outdated.range(last..).find(|block| **block != last);
        if let Some(block) = self.repaired.and_then(later).or(self.outdated.first()).copied() {
            self.repaired = self.outdated.take(&block);
            return Some(block);
        }
        let block = keeper.block_after(self.pass.take()?)?;
        self.pass = Some(Some(block));
        Some(block)
    }

    /// Fills `batch` with the changes and, if there is room, with whole blocks. Returns `None` if
    /// nothing is to be sent.
    fn fill(
        &mut self,
        mut batch: NatMappings,
        changes: &[NatRecord],
        keeper: &NatKeeper,
        now: Nanos,
        is_last: bool,
    ) -> Option<NatMappings> {
        while let Some(lost) = self.sent.pop_front_if(|it| now.ms_since(it.at) >= SILENCE_MS) {
            self.is_silent = true;
            self.outdated.extend(lost.blocks);
        }
        let in_flight: usize = self.sent.iter().map(|sent| sent.records).sum();
        let has_room = self.sent.len() < WINDOW_BATCHES && in_flight < WINDOW_RECORDS;
        let mut blocks: Vec<NatBlock> = changes.iter().map(NatRecord::block).collect();
        blocks.dedup();
        let mut records = Vec::new();
        if self.is_silent || !has_room && !is_last {
            self.outdated.extend(blocks.drain(..));
        } else {
            records.extend_from_slice(changes);
            let may_copy = self.copies_in_flight() < WINDOW_COPIES || is_last;
            while may_copy
                && records.len() < BATCH_RECORDS
                && batch.cleared.len() < BATCH_BLOCKS
                && let Some(block) = self.next_block(keeper)
            {
                // The standby clears first, so an older change would bring a mapping back.
                records.retain(|record| record.block() != block);
                keeper.table().export(block, &mut records);
                batch
                    .cleared
                    .push(u64::from(block.address.to_bits()) << 16 | u64::from(block.first_port));
                blocks.push(block);
            }
        }
        let is_outdated = !self.outdated.is_empty();
        self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(now));
        let awaits_ack = !self.is_silent && self.sent.iter().any(|sent| !sent.blocks.is_empty());
        let pause_ms = if awaits_ack { PROBE_MS } else { KEEPALIVE_MS };
        if blocks.is_empty() && now < self.last_sent.plus_ms(pause_ms) {
            return None;
        }
        let (number, has_whole_blocks) = (batch.number, !batch.cleared.is_empty());
        self.sent.push_back(Sent {
            number,
            at: now,
            blocks,
            records: records.len(),
            has_whole_blocks,
        });
        self.last_sent = now;
        batch.records.reserve_exact(records.len() * NatRecord::LEN);
        records.iter().for_each(|record| batch.records.extend(record.to_bytes()));
        batch.completes = self.copy.filter(|_| !self.is_catching_up());
        batch.is_behind =
            self.outdated_since.is_some_and(|it| self.is_silent || now.ms_since(it) >= SILENCE_MS);
        Some(batch)
    }
}

/// The owner's side of the replication.
#[derive(Debug, Default)]
pub(super) struct Sender {
    standbys: BTreeMap<MemberId, Standby>,
    changes: NatCursor,
    saver: Saver,
    number: u64,
}

impl Sender {
    pub(super) fn new(saver: Saver) -> Self {
        Self { saver, ..Self::default() }
    }

    /// Sends at most one batch to each standby. Returns whether more is waiting.
    pub(super) fn step(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos) -> bool {
        self.send(cx, keeper, now, false)
    }

    /// Sends what is waiting, regardless of the windows.
    pub(super) fn flush(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos) {
        for _ in 0..FLUSH_BATCHES {
            if !self.send(cx, keeper, now, true) {
                break;
            }
        }
    }

    fn send(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos, is_last: bool) -> bool {
        let Some(owner) = cx.ownership.owner().filter(|_| keeper.has_blocks()) else {
            self.standbys.clear();
            return false;
        };
        let mut members = cx.replica.configuration().members();
        members.retain(|id| *id != cx.config.id && !cx.replica.is_witness(*id));
        self.standbys.retain(|id, _| members.contains(id));
        let mut changes = Vec::new();
        keeper.table().take_changes(&mut self.changes, BATCH_RECORDS, &mut changes);
        self.saver.step(cx, keeper, &changes);
        let mut has_more = changes.len() >= BATCH_RECORDS;
        if mutated(Mutation::NatChangesUnsent) {
            changes.clear();
        }
        self.number += 1;
        let (epoch, number, index) = (owner.epoch.0, self.number, keeper.index());
        for id in members {
            let standby = self.standbys.entry(id).or_default();
            let empty = NatMappings { epoch, number, index, ..NatMappings::default() };
            if let Some(batch) = standby.fill(empty, &changes, keeper, now, is_last) {
                cx.out.send(id, &MemberMessage::NatMappings(batch));
            }
            has_more |= standby.has_blocks_to_send() && !standby.is_silent;
        }
        has_more
    }

    pub(super) fn on_ack(&mut self, cx: &Context, from: MemberId, ack: NatAck) {
        let is_ours = cx.ownership.owner().is_some_and(|owner| owner.epoch.0 == ack.epoch);
        let Some(standby) = self.standbys.get_mut(&from).filter(|_| is_ours) else { return };
        standby.is_silent = false;
        let was_catching_up = standby.is_catching_up();
        if standby.copy.replace(ack.copy) != Some(ack.copy) {
            standby.pass = Some(None);
        }
        while let Some(sent) = standby.sent.pop_front_if(|sent| sent.number <= ack.number) {
            if sent.number < ack.number {
                standby.outdated.extend(sent.blocks);
            }
        }
        if was_catching_up && !standby.is_catching_up() {
            standby.last_sent = Nanos::ZERO;
        }
    }

    pub(super) fn is_catching_up(&self, id: MemberId) -> bool {
        self.standbys.get(&id).is_some_and(|it| it.is_catching_up() && !it.is_silent)
    }
}

/// A standby's side of the replication.
#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// The epoch and the number of the newest batch. An older batch would undo newer changes.
    newest: (u64, u64),
    /// The batches that wait for the log entry with their blocks. If the owner crashes before it
    /// announces that commit, this member applies them when it takes over.
    waiting: VecDeque<(MemberId, NatMappings)>,
    restarts: u64,
    has_all: bool,
}

impl Receiver {
    pub(super) fn start_over(&mut self) {
        (self.restarts, self.has_all) = (self.restarts + 1, false);
    }

    /// Returns whether this member has all but the latest mappings.
    pub(super) const fn has_all(&self) -> bool {
        self.has_all
    }

    pub(super) fn receive(&mut self, from: MemberId, batch: NatMappings) {
        if (batch.epoch, batch.number) <= self.newest {
            return;
        }
        self.newest = (batch.epoch, batch.number);
        self.has_all &= !batch.is_behind;
        if self.waiting.len() >= WINDOW_BATCHES + FLUSH_BATCHES {
            self.waiting.pop_front();
        }
        self.waiting.push_back((from, batch));
    }

    /// Applies and acknowledges the batches whose blocks are in the table.
    pub(super) fn apply(&mut self, cx: &mut Context, keeper: &NatKeeper) {
        if !keeper.is_complete() {
            return;
        }
        let (state, table) = (cx.replica.state(), keeper.table());
        // A member that follows the log while there are no blocks has missed no mapping.
        self.has_all |= !keeper.has_blocks()
            && self.waiting.is_empty()
            && cx.replica.leader().is_some()
            && state.owner().is_some_and(|owner| owner.epoch.0 == cx.replica.term());
        let copy = cx.replica.process().wrapping_add(self.restarts);
        while let Some((from, batch)) =
            self.waiting.pop_front_if(|it| it.1.index <= state.applied())
        {
            for bits in batch.cleared {
                table.clear(NatBlock {
                    address: ((bits >> 16) as u32).into(),
                    first_port: bits as u16,
                });
            }
            // A mapping is refused only if a later log entry has taken its block away.
            for record in batch.records.chunks(NatRecord::LEN).filter_map(NatRecord::from_bytes) {
                table.apply(&record);
            }
            self.has_all |= batch.completes == Some(copy);
            let ack = NatAck { epoch: batch.epoch, number: batch.number, copy };
            cx.out.send(from, &MemberMessage::NatAck(ack));
        }
    }

    /// Applies the last batches before this member serves. From now on, its own mappings count.
    pub(super) fn finish(&mut self, cx: &mut Context, keeper: &NatKeeper) {
        self.apply(cx, keeper);
        self.waiting.clear();
        (self.newest, self.has_all) = ((cx.replica.term(), 0), true);
    }
}
