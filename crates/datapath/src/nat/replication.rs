//! The controller's work on NAT mappings: expiry and replication, in bounded steps.

use crate::nat::address::{Address, BLOCKS, Mapped};
use crate::nat::block::{NAT_BLOCK_PORTS, NatBlock};
use crate::nat::direct::PROTOCOL_DIRECT;
use crate::nat::mapping::{Endpoint, Protocol, State};
use crate::nat::table::NatTable;
use holdfast_packet::Nanos;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};

/// The position at which a walk over all blocks continues. Each kind of walk needs its own.
#[derive(Debug, Clone, Copy, Default)]
pub struct NatCursor(pub(super) usize);

/// The current mapping of one port, or its absence, as the owner sends it to the standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NatRecord {
    /// The holder of the port's block. A direct client's record has other data here.
    pub holder: u64,
    /// The address that the inner endpoint is translated to.
    pub address: Ipv4Addr,
    /// The port or ICMP identifier that the inner endpoint is translated to.
    pub port: u16,
    /// The IP protocol number, or a reserved number in a direct client's record.
    pub protocol: u8,
    pub(super) state: State,
    pub(super) remote: Endpoint,
    pub(super) target: Ipv4Addr,
}

impl NatRecord {
    /// The length of a serialized record in bytes.
    pub const LEN: usize = 32;

    fn of(mapped: Mapped<'_>) -> Self {
        Self {
            holder: mapped.holder,
            address: *mapped.external().ip(),
            port: mapped.external().port(),
            protocol: mapped.protocol.number(),
            state: mapped.state().idle(),
            remote: mapped.remote(),
            target: mapped.target(),
        }
    }

    /// Returns the block that contains the port.
    #[must_use]
    pub const fn block(&self) -> NatBlock {
        NatBlock { address: self.address, first_port: self.port - self.port % NAT_BLOCK_PORTS }
    }

    /// Returns whether the port belongs to a NAT address for direct clients.
    #[must_use]
    pub const fn is_direct(&self) -> bool {
        self.protocol == PROTOCOL_DIRECT
    }

    /// Returns the inner endpoint, or `None` if the mapping was removed.
    #[must_use]
    pub fn inner(&self) -> Option<SocketAddrV4> {
        (self.state != State::FREE).then(|| self.state.inner().socket())
    }

    /// Serializes the record.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let words = [
            self.holder,
            u64::from(self.address.to_bits()) << 32 | u64::from(self.target.to_bits()),
            self.state.0 << 8 | u64::from(self.protocol),
            self.remote.0 << 16 | u64::from(self.port),
        ];
        let mut bytes = [0; Self::LEN];
        bytes.copy_from_slice(words.map(u64::to_be_bytes).as_flattened());
        bytes
    }

    /// Parses a record. Returns `None` if its length or protocol is invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[a, b, c, d], []) = bytes.as_chunks() else { return None };
        let [holder, addresses, state, remote] = [a, b, c, d].map(u64::from_be_bytes);
        let protocol = state as u8;
        if protocol != PROTOCOL_DIRECT && Protocol::of(protocol).is_none() {
            return None;
        }
        Some(Self {
            holder,
            address: Ipv4Addr::from_bits((addresses >> 32) as u32),
            port: remote as u16,
            protocol,
            state: State(state >> 8),
            remote: Endpoint(remote >> 16),
            target: Ipv4Addr::from_bits(addresses as u32),
        })
    }
}

impl NatTable {
    /// Visits each block position at most once, starting at `cursor`. `visit` returns the number of
    /// positions to advance, or stops the walk at the current one.
    fn walk(
        &self,
        NatCursor(at): &mut NatCursor,
        mut visit: impl FnMut(&Address, usize) -> ControlFlow<(), usize>,
    ) {
        let all = self.addresses.len() * BLOCKS;
        let mut left = all;
        while left > 0 {
            *at %= all;
            let address = self.addresses.get(*at / BLOCKS).and_then(Option::as_ref);
            let step = match address.map(|address| visit(address, *at % BLOCKS)) {
                Some(ControlFlow::Break(())) => return,
                Some(ControlFlow::Continue(step)) => step,
                None => BLOCKS - *at % BLOCKS,
            };
            *at += step;
            left = left.saturating_sub(step);
        }
    }

    /// Appends at most `max` mappings that were created, changed or removed since they were last
    /// taken. Blocks take turns, so a busy peer cannot hold back the changes of another.
    pub fn take_changes(&self, cursor: &mut NatCursor, max: usize, into: &mut Vec<NatRecord>) {
        let (end, bits) = (into.len().saturating_add(max), u64::BITS as usize);
        self.walk(cursor, |address, block| {
            if into.len() >= end {
                return ControlFlow::Break(());
            }
            let (word, bit) = (&address.changed[block / bits], block % bits);
            let unchanged = (word.load(Relaxed) >> bit).trailing_zeros() as usize;
            if unchanged > 0 {
                return ControlFlow::Continue(unchanged.min(bits - bit));
            }
            word.fetch_and(!(1 << bit), AcqRel);
            let first = block as u16 * NAT_BLOCK_PORTS;
            for mapped in address.selected(first, |ports| ports.changed.swap(0, AcqRel)) {
                if into.len() < end {
                    into.push(NatRecord::of(mapped));
                } else {
                    mapped.mark_changed();
                }
            }
            ControlFlow::Continue(1)
        });
    }

    /// Removes the idle mappings of the next `max_blocks` blocks. Only the owner may call this,
    /// because a standby does not see the traffic.
    pub fn expire(&self, cursor: &mut NatCursor, now: Nanos, max_blocks: usize) {
        let (now_s, mut left) = ((now.ms() / 1_000) as u32, max_blocks);
        self.walk(cursor, |address, block| {
            let first = block as u16 * NAT_BLOCK_PORTS;
            if left == 0 {
                return ControlFlow::Break(());
            }
            if let Some(holder) = address.holder_of(first) {
                let is_scarce = address.usage(holder).is_low();
                address.mappings(first).for_each(|mapped| mapped.expire(now_s, is_scarce));
                left -= 1;
            }
            ControlFlow::Continue(1)
        });
    }

    /// Appends all mappings of a block.
    pub fn export(&self, block: NatBlock, into: &mut Vec<NatRecord>) {
        into.extend(self.mappings(block).map(NatRecord::of));
        self.export_direct(block, into);
    }

    /// Removes all mappings of a block, without reporting them as changes.
    pub fn clear(&self, block: NatBlock) {
        self.mappings(block).for_each(Mapped::clear);
        self.clear_direct(block);
    }

    /// Stores a record from the owner, with a full timeout. Returns `false` if the record's holder
    /// does not have its block in this table, or if the table lacks a direct client's NAT address.
    pub fn apply(&self, record: &NatRecord) -> bool {
        if record.is_direct() {
            return self.apply_direct(record);
        }
        let port =
            || self.address(record.address)?.port(Protocol::of(record.protocol)?, record.port);
        let Some(port) = port().filter(|it| it.holder == record.holder) else { return false };
        port.overwrite(record.state, record.remote, record.target);
        true
    }
}
