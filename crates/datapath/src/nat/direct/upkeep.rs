//! The controller's work on direct clients' mappings: expiry and replication, in bounded steps.

use super::state::{Stage, State};
use super::{DirectMapping, DirectNat, Entry, FIRST_PORT, bit_of, ports_of};
use crate::nat::address::BLOCKS;
use crate::nat::block::{NatBlock, PORTS};
use crate::nat::delivered::DeliveredFlow;
use crate::nat::mapping::{self, Endpoint};
use crate::nat::replication::{NatCursor, NatRecord};
use crate::nat::table::{NatTable, NatUsage};
use holdfast_packet::{Flow, Nanos};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

/// The protocol number in a direct client's [`NatRecord`]. It is reserved for experiments
/// (RFC 3692), and earlier releases skip a record with it.
pub(in crate::nat) const PROTOCOL_DIRECT: u8 = 253;

/// The number of ports that a successor skips after the last one that it has heard of. The servers
/// may have connections on them whose mappings were lost.
const UNHEARD_PORTS: u16 = 512;

/// An unconfirmed mapping of a direct client, as the owner sends it for a switchover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectHandshake {
    record: NatRecord,
    client_sequence: u32,
    server_sequence: u32,
}

impl DirectHandshake {
    /// The length of a serialized handshake in bytes.
    pub const LEN: usize = NatRecord::LEN + size_of::<u64>();

    /// Serializes the handshake.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let numbers =
            u64::from(self.client_sequence) << u32::BITS | u64::from(self.server_sequence);
        let mut bytes = [0; Self::LEN];
        bytes[..NatRecord::LEN].copy_from_slice(&self.record.to_bytes());
        bytes[NatRecord::LEN..].copy_from_slice(&numbers.to_be_bytes());
        bytes
    }

    /// Parses a handshake. Returns `None` if the bytes are not an unconfirmed mapping.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (record, numbers) = bytes.split_last_chunk()?;
        let (record, numbers) = (NatRecord::from_bytes(record)?, u64::from_be_bytes(*numbers));
        let (client_sequence, server_sequence) = ((numbers >> u32::BITS) as u32, numbers as u32);

        let is_handshake = record.is_direct() && State(record.state.0).is_handshake();
        is_handshake.then_some(Self { record, client_sequence, server_sequence })
    }
}

impl Entry {
    /// Reads a record that [`DirectMapping::record`] has written.
    fn of(record: &NatRecord) -> Self {
        Self {
            state: State(record.state.0),
            service: record.remote,
            target: Endpoint::new(record.target, record.holder as u16),
            mac: record.holder >> u16::BITS,
            client_sequence: 0,
            server_sequence: 0,
        }
    }
}

impl DirectMapping<'_> {
    /// Returns the mapping as a record with this state. These ports have no holder, so that field
    /// has the client's MAC address above the server's port.
    fn record(self, state: State) -> NatRecord {
        let target = self.target();
        NatRecord {
            holder: self.slot.mac.load(Relaxed) << u16::BITS | u64::from(target.port()),
            address: self.nat.address,
            port: self.port,
            protocol: PROTOCOL_DIRECT,
            state: mapping::State(state.0),
            remote: self.service(),
            target: *target.ip(),
        }
    }

    fn idle_s(self, now_s: u32) -> u32 {
        let active_at = self.slot.active_at.load(Relaxed);
        if self.state.is_active() { 0 } else { now_s.saturating_sub(active_at) }
    }

    /// Ends the mapping or its rest if it has timed out. A packet that passes meanwhile keeps it.
    fn expire(self, now_s: u32, is_scarce: bool) {
        if self.state.is_active() {
            self.slot.active_at.store(now_s, Relaxed);
            self.replace(self.state.idle());
            return;
        }
        if self.idle_s(now_s) <= self.state.timeout_s(is_scarce) {
            return;
        }

        let (block, bit) = bit_of(self.port);
        if self.state.is_live() {
            self.change_to(self.state.ended());
        } else if self.nat.changed[block].load(Acquire) & bit == 0 {
            // The memory for a restart has no time limit, so it must have learned of the end first.
            self.replace(State::FREE);
        }
    }

    /// Returns an unconfirmed mapping for the standbys, and makes its port rest when it ends.
    fn hand_over(self) -> Option<DirectHandshake> {
        let is_kept = self.state.is_handshake() && self.replace(self.state.handed_over());
        is_kept.then(|| DirectHandshake {
            record: self.record(self.state.exchanged()),
            client_sequence: self.slot.client_sequence.load(Relaxed),
            server_sequence: self.slot.server_sequence.load(Relaxed),
        })
    }
}

impl DirectNat {
    /// Returns the ports that are taken in the block with this number.
    fn mappings(&self, block: usize) -> impl Iterator<Item = DirectMapping<'_>> {
        ports_of(block, self.taken[block].load(Acquire)).map(|port| self.port(port))
    }

    fn clear(&self, block: usize) {
        for mapping in self.mappings(block) {
            mapping.replace(State::FREE);
        }
    }

    /// Stores a mapping from another member or process, with a full timeout, if its port is free.
    fn insert(&self, port: u16, entry: Entry) {
        if port >= FIRST_PORT && entry.state.is_live() && self.take(port) {
            self.fill(port, entry);
        }
    }

    /// Returns the handshakes for a switchover, beginning with the newest blocks.
    fn hand_over(&self) -> impl Iterator<Item = DirectHandshake> {
        let newest = usize::from(self.allocation.next_port.load(Relaxed)) / PORTS;
        let blocks = (0..=newest).rev().chain((newest + 1..BLOCKS).rev());
        let mappings = blocks.flat_map(|block| self.mappings(block));

        let count = self.usage().handshakes as usize;
        mappings.filter_map(DirectMapping::hand_over).take(count)
    }
}

impl NatTable {
    /// Sets the NAT addresses for direct clients. An address that stays keeps its mappings. Returns
    /// whether the addresses have changed.
    pub fn set_direct(&mut self, addresses: &[Ipv4Addr]) -> bool {
        let mut addresses = addresses.to_vec();
        addresses.sort_unstable();
        addresses.dedup();
        if self.direct_addresses().eq(addresses.iter().copied()) {
            return false;
        }

        let kept_or_new = |address: Ipv4Addr| {
            let kept = self.direct.iter().find(|it| it.address == address).cloned();
            kept.unwrap_or_else(|| Arc::new(DirectNat::new(address, self.seed)))
        };
        self.direct = addresses.into_iter().map(kept_or_new).collect();
        true
    }

    /// Returns the mappings of a NAT address for direct clients.
    #[must_use]
    #[inline]
    pub fn direct(&self, address: Ipv4Addr) -> Option<&DirectNat> {
        self.direct.iter().map(Arc::as_ref).find(|it| it.address == address)
    }

    /// Returns whether there is a NAT address for direct clients.
    #[must_use]
    #[inline]
    pub fn has_direct(&self) -> bool {
        !self.direct.is_empty()
    }

    /// Returns the NAT addresses for direct clients in ascending order.
    pub fn direct_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.direct.iter().map(|it| it.address)
    }

    /// Returns the blocks of direct clients' ports that follow `last`, or all for `None`.
    pub fn direct_blocks(&self, last: Option<NatBlock>) -> impl Iterator<Item = NatBlock> {
        self.direct_addresses().flat_map(move |address| {
            let first = match last {
                Some(last) if last.address > address => BLOCKS,
                Some(last) if last.address == address => bit_of(last.first_port).0 + 1,
                _ => bit_of(FIRST_PORT).0,
            };
            (first..BLOCKS).map(move |it| NatBlock { address, first_port: (it * PORTS) as u16 })
        })
    }

    /// Returns the address and the number of the block at `cursor`, and advances the cursor.
    fn next_direct(&self, NatCursor(at): &mut NatCursor) -> Option<(&DirectNat, usize)> {
        let position = at.checked_rem(self.direct.len() * BLOCKS)?;
        *at = position + 1;
        let nat: &DirectNat = self.direct.get(position / BLOCKS)?;
        Some((nat, position % BLOCKS))
    }

    /// Appends the changes of direct clients' confirmed mappings, block by block, until it has
    /// appended `enough`. Returns whether it has taken all of them.
    pub fn take_direct_changes(
        &self,
        cursor: &mut NatCursor,
        enough: usize,
        into: &mut Vec<NatRecord>,
    ) -> bool {
        let end = into.len().saturating_add(enough);
        for _ in 0..self.direct.len() * BLOCKS {
            if into.len() >= end {
                return false;
            }
            let Some((nat, block)) = self.next_direct(cursor) else { break };
            if nat.changed[block].load(Relaxed) != 0 {
                let ports = ports_of(block, nat.changed[block].swap(0, AcqRel));
                let mappings = ports.map(|port| nat.port(port));
                into.extend(mappings.map(|it| it.record(it.state.replicated())));
            }
        }
        true
    }

    /// Checks the timeouts in the next part of the direct clients' ports, so that `steps` calls
    /// check all. Only the owner may call this, because a standby does not see the traffic.
    pub fn expire_direct(&self, cursor: &mut NatCursor, now: Nanos, steps: usize) {
        let now_s = (now.ms() / 1_000) as u32;
        for _ in 0..(self.direct.len() * BLOCKS).div_ceil(steps.max(1)) {
            let Some((nat, block)) = self.next_direct(cursor) else { break };
            let usage = nat.usage();
            let is_scarce = NatUsage { ports: usage.ports, used: usage.used }.is_low();
            nat.mappings(block).for_each(|mapping| mapping.expire(now_s, is_scarce));
        }
    }

    /// Returns at most `max` unconfirmed mappings for a switchover. Each address has an equal share.
    #[must_use]
    pub fn hand_over_handshakes(&self, max: usize) -> Vec<DirectHandshake> {
        let share = max / self.direct.len().max(1);
        self.direct.iter().flat_map(|nat| nat.hand_over().take(share)).collect()
    }

    /// Stores a handshake from the previous owner, unless its port has a mapping.
    pub fn adopt_handshake(&self, handshake: &DirectHandshake) {
        let DirectHandshake { record, client_sequence, server_sequence } = *handshake;
        if let Some(nat) = self.direct(record.address) {
            nat.insert(
                record.port,
                Entry { client_sequence, server_sequence, ..Entry::of(&record) },
            );
        }
    }

    /// Removes all mappings of direct clients, without reporting them as changes. Returns the number
    /// of open connections among them.
    #[must_use]
    pub fn discard_direct(&self) -> usize {
        let mut open = 0;
        for block in self.direct_blocks(None) {
            open += self.direct_connections(block).filter(|it| !it.state.is_closed()).count();
            self.clear_direct(block);
        }
        open
    }

    /// Returns the confirmed mappings of direct clients in a block.
    fn direct_connections(&self, block: NatBlock) -> impl Iterator<Item = DirectMapping<'_>> {
        let nat = self.direct(block.address);
        let mappings = nat.into_iter().flat_map(move |it| it.mappings(bit_of(block.first_port).0));
        mappings.filter(|it| it.state.stage() == Stage::Confirmed)
    }

    pub(in crate::nat) fn export_direct(&self, block: NatBlock, into: &mut Vec<NatRecord>) {
        into.extend(self.direct_connections(block).map(|it| it.record(it.state.replicated())));
    }

    pub(in crate::nat) fn clear_direct(&self, block: NatBlock) {
        if let Some(nat) = self.direct(block.address) {
            nat.clear(bit_of(block.first_port).0);
        }
    }

    pub(in crate::nat) fn apply_direct(&self, record: &NatRecord) -> bool {
        let Some(nat) = self.direct(record.address) else { return false };
        let (old, entry) = (nat.port(record.port), Entry::of(record));
        old.replace(State::FREE);

        if entry.state.stage() == Stage::Confirmed {
            nat.insert(record.port, entry);
            if old.state == State::FREE {
                nat.allocation.next_port.store(record.port.wrapping_add(UNHEARD_PORTS), Relaxed);
            }
        }
        true
    }

    /// Returns the open connections of direct clients that use the ports of a block.
    pub(in crate::nat) fn delivered_direct(
        &self,
        block: NatBlock,
        now_s: u32,
    ) -> impl Iterator<Item = DeliveredFlow> {
        let open =
            self.direct_connections(block).filter(move |it| it.state.is_open(it.idle_s(now_s)));
        open.map(move |it| DeliveredFlow {
            flow: Flow::V4(it.flow().key()),
            target: *it.target().ip(),
            is_direct: true,
            idle_ms: u64::from(it.idle_s(now_s)) * 1_000,
        })
    }
}
