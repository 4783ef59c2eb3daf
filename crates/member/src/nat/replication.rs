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
//!
//! Peers come first. The changes of direct clients get a fixed share of each batch and of the window,
//! and their blocks are sent only when none of a peer is waiting.

use super::inheritance::{Inheritance, LastOwner};
use super::saving::Saver;
use super::table::NatKeeper;
use crate::context::Context;
use crate::event::MemberEvent;
use crate::generated::{NatAck, NatMappings};
use crate::succession::messages::MemberMessage;
use holdfast_cluster::{MemberId, Mutation, Owner, mutated};
use holdfast_datapath::{DirectHandshake, NatBlock, NatCursor, NatRecord};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;

/// The number of mappings at which a batch is full. Its last block may exceed this.
const BATCH_RECORDS: usize = 1_024;

/// The maximum number of whole blocks in a batch.
const BATCH_BLOCKS: usize = 64;

/// The maximum number of unacknowledged batches for one standby.
const WINDOW_BATCHES: usize = 64;

/// The number of unacknowledged mappings from which a standby gets no more. It allows 300000
/// changes a second with a round trip of 25 ms.
const WINDOW_RECORDS: usize = 8 * BATCH_RECORDS;

/// The number of direct clients' changes that a batch takes in addition. Its last block may exceed
/// this. It allows 25000 changes a second, and a connection has up to four.
const DIRECT_BATCH_RECORDS: usize = BATCH_RECORDS / 4;

/// The number of unacknowledged mappings from which a standby gets no changes of direct clients.
const DIRECT_WINDOW_RECORDS: usize = WINDOW_RECORDS / 2;

/// The maximum number of direct clients' handshakes that are sent for a switchover.
const FLUSH_HANDSHAKES: usize = 2_048;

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
    /// The time before which this batch and the earlier ones have all changes, if they do.
    completes_at: Option<u64>,
}

/// The changes that one step sends to all standbys.
#[derive(Debug, Default)]
struct Changes {
    peers: Vec<NatRecord>,
    direct: Vec<NatRecord>,
    /// Whether no change of a direct client is left for a later step.
    has_all_direct: bool,
    /// The serialized handshakes of direct clients.
    handshakes: Vec<u8>,
}

fn blocks_of(records: &[NatRecord]) -> Vec<NatBlock> {
    let mut blocks: Vec<NatBlock> = records.iter().map(NatRecord::block).collect();
    blocks.dedup();
    blocks
}

/// The blocks that wait to be sent whole. They take turns, so busy blocks starve no others.
#[derive(Debug, Default)]
struct BlockQueue {
    blocks: BTreeSet<NatBlock>,
    last: Option<NatBlock>,
}

impl BlockQueue {
    fn pop(&mut self) -> Option<NatBlock> {
        let later = |last| self.blocks.range(last..).find(|block| **block != last);
        let block = self.last.and_then(later).or(self.blocks.first()).copied()?;
        self.last = self.blocks.take(&block);
        Some(block)
    }
}

/// The owner's view of one standby.
#[derive(Debug, Default)]
struct Standby {
    /// The ID of the standby's copy of the mappings, which changes when the standby loses them.
    copy: Option<u64>,
    sent: VecDeque<Sent>,
    last_sent: Nanos,
    /// The blocks in which the standby may have missed a change.
    outdated: BlockQueue,
    /// The blocks of direct clients that wait for those of the peers.
    deferred: BlockQueue,
    /// The last block that a pass over all blocks has sent.
    pass: Option<Option<NatBlock>>,
    is_silent: bool,
    /// The time since which there have been outdated blocks.
    outdated_since: Option<Nanos>,
    /// Whether the standby has a NAT address for direct clients. It refuses their mappings otherwise.
    has_direct: bool,
    /// The time before which the standby has all changes.
    current_at: Option<u64>,
}

impl Standby {
    fn is_catching_up(&self) -> bool {
        self.copy.is_none() || self.has_blocks_to_send() || self.copies_in_flight() > 0
    }

    fn has_blocks_to_send(&self) -> bool {
        self.pass.is_some() || self.is_outdated()
    }

    fn is_outdated(&self) -> bool {
        !self.outdated.blocks.is_empty() || !self.deferred.blocks.is_empty()
    }

    /// Records that a batch was lost, so that the later ones do not complete the copy either.
    fn lose(&mut self, lost: Sent) {
        if !lost.blocks.is_empty() {
            self.sent.iter_mut().for_each(|sent| sent.completes_at = None);
        }
        self.outdated.blocks.extend(lost.blocks);
    }

    fn copies_in_flight(&self) -> usize {
        self.sent.iter().filter(|sent| sent.has_whole_blocks).count()
    }

    fn next_block(&mut self, keeper: &NatKeeper) -> Option<NatBlock> {
        while let Some(block) = self.outdated.pop() {
            if keeper.table().direct(block.address).is_none() {
                return Some(block);
            }
            self.deferred.blocks.insert(block);
        }

        if let Some(last) = self.pass.take() {
            if let Some(block) = keeper.block_after(last) {
                self.pass = Some(Some(block));
                return Some(block);
            }
            self.deferred.blocks.extend(keeper.table().direct_blocks(None));
        }
        self.deferred.pop()
    }

    /// Fills `batch` with the changes and, if there is room, with whole blocks. Returns `None` if
    /// nothing is to be sent.
    fn fill(
        &mut self,
        mut batch: NatMappings,
        changes: &Changes,
        keeper: &NatKeeper,
        now: Nanos,
        is_last: bool,
    ) -> Option<NatMappings> {
        while let Some(lost) = self.sent.pop_front_if(|it| now.ms_since(it.at) >= SILENCE_MS) {
            self.is_silent = true;
            self.lose(lost);
        }
        let in_flight: usize = self.sent.iter().map(|sent| sent.records).sum();
        let has_room = self.sent.len() < WINDOW_BATCHES && in_flight < WINDOW_RECORDS;
        let may_send = !self.is_silent && (has_room || is_last);
        let may_send_direct = may_send && (in_flight < DIRECT_WINDOW_RECORDS || is_last);

        let (mut records, mut blocks) = (Vec::new(), Vec::new());
        for (part, is_sent) in [(&changes.peers, may_send), (&changes.direct, may_send_direct)] {
            if is_sent {
                records.extend_from_slice(part);
                blocks.extend(blocks_of(part));
            } else {
                self.outdated.blocks.extend(blocks_of(part));
            }
        }
        if may_send {
            batch.handshakes.clone_from(&changes.handshakes);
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
        let is_outdated = self.is_outdated();
        self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(now));
        let awaits_ack = !self.is_silent && self.sent.iter().any(|sent| !sent.blocks.is_empty());
        let pause_ms = if awaits_ack { PROBE_MS } else { KEEPALIVE_MS };
        // A successor needs the handshakes, and must know that its copy is recent.
        let is_needed = !blocks.is_empty() || is_last && keeper.table().has_direct();
        if !is_needed && now < self.last_sent.plus_ms(pause_ms) {
            return None;
        }
        let (number, has_whole_blocks) = (batch.number, !batch.cleared.is_empty());
        let is_complete = self.has_direct && changes.has_all_direct && !self.has_blocks_to_send();
        self.sent.push_back(Sent {
            number,
            at: now,
            blocks,
            records: records.len(),
            has_whole_blocks,
            completes_at: is_complete.then_some(now.0),
        });
        self.last_sent = now;
        batch.records.reserve_exact(records.len() * NatRecord::LEN);
        records.iter().for_each(|record| batch.records.extend(record.to_bytes()));
        batch.completes = self.copy.filter(|_| !self.is_catching_up());
        if let Some((at, copy)) = self.current_at.zip(self.copy) {
            (batch.current_at, batch.current_copy) = (Some(at), copy);
        }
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
    direct_changes: NatCursor,
    /// The NAT addresses for direct clients.
    direct: Vec<Ipv4Addr>,
    saver: Saver,
    number: u64,
}

impl Sender {
    pub(super) fn new(saver: Saver, keeper: &NatKeeper) -> Self {
        Self { saver, direct: keeper.table().direct_addresses().collect(), ..Self::default() }
    }

    pub(super) const fn has_direct(&self) -> bool {
        !self.direct.is_empty()
    }

    /// Follows a change of the NAT addresses for direct clients. Call this before it is published.
    pub(super) fn follow(&mut self, cx: &Context, keeper: &NatKeeper) {
        let Some(before) = keeper.update_direct(&mut self.direct) else { return };
        for address in self.direct.iter().filter(|it| !before.contains(it)) {
            self.saver.restore_direct(cx, keeper, *address);
            // A standby that has skipped a revision may have old mappings on this address.
            self.standbys.clear();
        }
    }

    /// Sends at most one batch to each standby. Returns whether more is waiting.
    pub(super) fn step(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos) -> bool {
        self.send(cx, keeper, now, None)
    }

    /// Sends what is waiting, regardless of the windows, and the handshakes of direct clients.
    pub(super) fn flush(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos) {
        let handshakes = keeper.table().hand_over_handshakes(FLUSH_HANDSHAKES);
        let mut bytes: Vec<u8> = handshakes.iter().flat_map(DirectHandshake::to_bytes).collect();
        for _ in 0..FLUSH_BATCHES {
            if !self.send(cx, keeper, now, Some(std::mem::take(&mut bytes))) {
                break;
            }
        }
    }

    /// Sends the next batches. Only those for a switchover have `handshakes`, which may be empty.
    fn send(
        &mut self,
        cx: &mut Context,
        keeper: &NatKeeper,
        now: Nanos,
        handshakes: Option<Vec<u8>>,
    ) -> bool {
        let Some(owner) = cx.ownership.owner().filter(|_| keeper.has_blocks()) else {
            self.standbys.clear();
            return false;
        };
        let mut members = cx.replica.configuration().members();
        members.retain(|id| *id != cx.config.id && !cx.replica.is_witness(*id));
        self.standbys.retain(|id, _| members.contains(id));

        let (table, is_last) = (keeper.table(), handshakes.is_some());
        let mut changes =
            Changes { handshakes: handshakes.unwrap_or_default(), ..Changes::default() };
        table.take_changes(&mut self.changes, BATCH_RECORDS, &mut changes.peers);
        changes.has_all_direct = table.take_direct_changes(
            &mut self.direct_changes,
            DIRECT_BATCH_RECORDS,
            &mut changes.direct,
        );
        self.saver.step(cx, keeper, changes.peers.iter().chain(&changes.direct));
        // Direct clients never make the steps more frequent.
        let mut has_more =
            changes.peers.len() >= BATCH_RECORDS || is_last && !changes.has_all_direct;
        if mutated(Mutation::NatChangesUnsent) {
            changes = Changes::default();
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
        let (was_catching_up, was_current) =
            (standby.is_catching_up(), standby.current_at.is_some());
        if standby.copy.replace(ack.copy) != Some(ack.copy) {
            (standby.pass, standby.current_at) = (Some(None), None);
            standby.sent.iter_mut().for_each(|sent| sent.completes_at = None);
        }
        standby.has_direct = ack.has_direct;

        while let Some(sent) = standby.sent.pop_front_if(|sent| sent.number <= ack.number) {
            if sent.number < ack.number {
                standby.lose(sent);
            } else {
                standby.current_at = standby.current_at.max(sent.completes_at);
            }
        }
        if was_catching_up && !standby.is_catching_up()
            || !was_current && standby.current_at.is_some()
        {
            standby.last_sent = Nanos::ZERO;
        }
    }

    pub(super) fn is_catching_up(&self, id: MemberId) -> bool {
        let lacks_direct = |it: &Standby| self.has_direct() && it.current_at.is_none();
        let standby = self.standbys.get(&id).filter(|it| !it.is_silent);
        standby.is_some_and(|it| it.is_catching_up() || lacks_direct(it))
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
    /// The NAT addresses for direct clients.
    direct: Vec<Ipv4Addr>,
    inheritance: Inheritance,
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
        // The table has refused the mappings of an address that it did not have yet.
        let before = keeper.update_direct(&mut self.direct);
        if before.is_some_and(|before| self.direct.iter().any(|it| !before.contains(it))) {
            self.start_over();
        }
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
        while let Some((from, mut batch)) =
            self.waiting.pop_front_if(|it| it.1.index <= state.applied())
        {
            self.inheritance.note(&mut batch, copy);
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
            // A standby is not ready while a takeover would discard the direct clients' mappings.
            let has_direct = table.has_direct();
            let owner =
                LastOwner { epoch: batch.epoch, lease_end: cx.replica.promise_end(batch.epoch) };
            let keeps_direct = !has_direct || self.inheritance.is_safe(owner);
            self.has_all = keeps_direct && (self.has_all || batch.completes == Some(copy));
            let ack = NatAck { epoch: batch.epoch, number: batch.number, copy, has_direct };
            cx.out.send(from, &MemberMessage::NatAck(ack));
        }
    }

    /// Applies the last batches before this member serves. From now on, its own mappings count.
    pub(super) fn finish(&mut self, cx: &mut Context, keeper: &NatKeeper, previous: Option<Owner>) {
        self.apply(cx, keeper);
        self.waiting.clear();
        let last_epoch = previous.map(|owner| owner.epoch.0);
        let last =
            last_epoch.map(|epoch| LastOwner { epoch, lease_end: cx.replica.lease_end(epoch) });
        let connections = self.inheritance.take_over(keeper.table(), last, cx.replica.term());
        if connections > 0 {
            cx.out.event(MemberEvent::DirectConnectionsReset { connections });
        }
        (self.newest, self.has_all) = ((cx.replica.term(), 0), true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::ipv4::PROTOCOL_TCP;

    /// The protocol number in a direct client's record.
    const PROTOCOL_DIRECT: u8 = 253;

    fn record(address: Ipv4Addr, protocol: u8) -> NatRecord {
        let words = [0, u64::from(address.to_bits()) << 32, u64::from(protocol), 2_000];
        NatRecord::from_bytes(&words.map(u64::to_be_bytes).concat()).unwrap()
    }

    #[test]
    fn changes_of_direct_clients_leave_half_of_the_window_to_peers() {
        let peer = record(Ipv4Addr::new(192, 0, 2, 100), PROTOCOL_TCP);
        let direct = record(Ipv4Addr::new(192, 0, 2, 102), PROTOCOL_DIRECT);
        let changes = Changes {
            peers: vec![peer],
            direct: vec![direct; DIRECT_BATCH_RECORDS],
            ..Changes::default()
        };

        // The standby acknowledges nothing, so the window only fills.
        let (mut standby, keeper) = (Standby::default(), NatKeeper::default());
        let mut direct_sent = 0;
        for _ in 0..WINDOW_BATCHES {
            let batch = standby
                .fill(NatMappings::default(), &changes, &keeper, Nanos::from_secs(100), false)
                .expect("a batch with the peer's change");
            let records = batch.records.chunks(NatRecord::LEN).filter_map(NatRecord::from_bytes);
            let (directs, peers): (Vec<_>, Vec<_>) = records.partition(NatRecord::is_direct);

            assert_eq!(peers, [peer]);
            direct_sent += directs.len();
        }
        assert_eq!(direct_sent, WINDOW_RECORDS / 2);
    }
}
