//! Saves the only voter's NAT mappings for its next process; see [`crate::restart`].

use super::table::{NatKeeper, block};
use crate::context::Context;
use crate::restart::{NAT_RECORDS_PER_SLOT, RestartMemory};
use holdfast_datapath::{NAT_BLOCK_PORTS, NatBlock, NatRecord};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The number of whole blocks that one step saves.
const BLOCKS_PER_STEP: usize = 16;

/// An owner's index of the mappings in its [`RestartMemory`].
#[derive(Debug, Default)]
pub(super) struct Saver {
    slots: BTreeMap<NatBlock, usize>,
    /// The last block that the first pass over all blocks has saved.
    passed: Option<NatBlock>,
    has_all: bool,
}

impl Saver {
    /// Restores the mappings of the previous process if this owner continues from it, and
    /// otherwise discards them.
    pub(super) fn begin(cx: &Context, keeper: &NatKeeper) -> Self {
        let mut saver = Self::default();
        let Some(memory) = cx.restart.inherited(&cx.replica) else {
            cx.restart.memory().into_iter().for_each(RestartMemory::clear_nat);
            return saver;
        };
        for slot in 0..memory.nat_slots() {
            for record in (0..NAT_RECORDS_PER_SLOT).filter_map(|it| memory.nat_record(slot, it)) {
                saver.slots.insert(record.block(), slot);
                // The table refuses the mappings of a block's earlier holders.
                keeper.table().apply(&record);
            }
        }
        saver
    }

    /// Restores the direct clients' mappings of an address that the table has just got. A new process
    /// may serve before it has read its configuration, and no port is reused without the address.
    pub(super) fn restore_direct(&self, cx: &Context, keeper: &NatKeeper, address: Ipv4Addr) {
        let Some(memory) = cx.restart.memory() else { return };
        let slots = self.slots.range(block(address, 0)..).take_while(|it| it.0.address == address);
        for (_, slot) in slots {
            let records = (0..NAT_RECORDS_PER_SLOT).filter_map(|it| memory.nat_record(*slot, it));
            for record in records.filter(NatRecord::is_direct) {
                keeper.table().apply(&record);
            }
        }
    }

    /// Saves the changed mappings, and some of those from before this member was the only voter.
    pub(super) fn step<'a>(
        &mut self,
        cx: &Context,
        keeper: &NatKeeper,
        changes: impl Iterator<Item = &'a NatRecord>,
    ) {
        let Some(memory) = cx.restart.memory() else { return };
        if !cx.replica.is_sole_voter() {
            *self = Self::default();
            return memory.clear_nat();
        }
        let mut older = Vec::new();
        for _ in 0..if self.has_all { 0 } else { BLOCKS_PER_STEP } {
            self.passed = keeper.any_block_after(self.passed);
            self.has_all = self.passed.is_none();
            let Some(block) = self.passed else { break };
            keeper.table().export(block, &mut older);
        }
        changes.copied().chain(older).for_each(|record| self.save(memory, &record));
    }

    fn save(&mut self, memory: &RestartMemory, record: &NatRecord) {
        let known = self.slots.get(&record.block()).copied();
        let Some(slot) = known.or_else(|| memory.add_nat_slot()) else { return };
        if known.is_none() {
            self.slots.insert(record.block(), slot);
        }
        let row = match record.protocol {
            PROTOCOL_TCP => 0,
            PROTOCOL_UDP => 1,
            _ => 2,
        };
        let index = row * NAT_BLOCK_PORTS + record.port % NAT_BLOCK_PORTS;
        memory.set_nat_record(slot, index.into(), record);
    }
}
