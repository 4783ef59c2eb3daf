//! The memory of a block of NAT ports.

use crate::nat::mapping::{Endpoint, Protocol, State};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};

/// The number of ports in a block. TCP, UDP and ICMP can each use all of them.
pub const NAT_BLOCK_PORTS: u16 = u64::BITS as u16;
pub(super) const PORTS: usize = NAT_BLOCK_PORTS as usize;

/// A block of [`NAT_BLOCK_PORTS`] consecutive ports of one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NatBlock {
    /// The address that inner endpoints are translated to.
    pub address: Ipv4Addr,
    /// The lowest port, which is a multiple of [`NAT_BLOCK_PORTS`].
    pub first_port: u16,
}

/// The part of a mapping that every packet reads. It never straddles two cache lines.
#[derive(Debug, Default)]
#[repr(align(16))]
pub(super) struct Slot {
    /// The mapping's `State`. It is written last, so a reader sees the other fields complete.
    pub(super) state: AtomicU64,
    /// The `Endpoint` that the inner endpoint talked to first.
    pub(super) remote: AtomicU64,
}

impl Slot {
    #[inline(always)]
    pub(super) fn state(&self) -> State {
        State(self.state.load(Acquire))
    }

    #[inline(always)]
    pub(super) fn remote(&self) -> Endpoint {
        Endpoint(self.remote.load(Relaxed))
    }
}

/// The mappings of one protocol in a block.
#[derive(Debug)]
pub(super) struct Ports {
    /// A bit for each port that is taken. The thread that sets a bit may fill the slot.
    pub(super) taken: AtomicU64,
    /// A bit for each port whose mapping has changed since it was last replicated.
    pub(super) changed: AtomicU64,
    pub(super) slots: [Slot; PORTS],
    /// The target's address for NAT delivery, and otherwise a TCP mapping's `Others`.
    pub(super) targets: [AtomicU32; PORTS],
    /// The time at which the controller last found each mapping active, in seconds.
    pub(super) active_at: [AtomicU32; PORTS],
}

impl Ports {
    #[inline(always)]
    pub(super) fn target(&self, offset: usize) -> Ipv4Addr {
        self.targets[offset].load(Relaxed).into()
    }

    /// Takes a free port, which `random` selects, and returns its offset in the block.
    pub(super) fn take(&self, random: u32, skipped: u64) -> Option<u16> {
        let start = random % u64::BITS;
        for _ in 0..PORTS {
            let free = Some(!self.taken.load(Relaxed) & !skipped).filter(|free| *free != 0)?;
            let offset = (free.rotate_right(start).trailing_zeros() + start) % u64::BITS;
            if self.taken.fetch_or(1 << offset, Acquire) & 1 << offset == 0 {
                return Some(offset as u16);
            }
        }
        None
    }
}

/// The occupancy of all blocks that one holder has on one address, for one protocol.
#[derive(Debug, Default)]
pub(super) struct Occupancy {
    pub(super) used: AtomicU32,
    /// The position among the holder's blocks at which the search for a free port starts.
    pub(super) search_from: AtomicUsize,
    /// The address of the last host that got no port because it has too many, or zero.
    pub(super) refused_host: AtomicU32,
}

/// The mappings of a block. A block that passes to another holder gets new memory, so a worker with
/// older tables cannot add a mapping for the wrong holder.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) protocols: [Ports; Protocol::ALL.len()],
    pub(super) occupancy: Arc<[Occupancy; Protocol::ALL.len()]>,
}

impl Block {
    pub(super) fn new(occupancy: Arc<[Occupancy; Protocol::ALL.len()]>) -> Self {
        let ports = |_| Ports {
            taken: AtomicU64::new(0),
            changed: AtomicU64::new(0),
            slots: std::array::from_fn(|_| Slot::default()),
            targets: [const { AtomicU32::new(0) }; PORTS],
            active_at: [const { AtomicU32::new(0) }; PORTS],
        };
        Self { protocols: Protocol::ALL.map(ports), occupancy }
    }
}

/// Returns the positions of the bits that are set.
pub(super) fn ones(mut bits: u64) -> impl Iterator<Item = u16> {
    std::iter::from_fn(move || {
        let lowest = bits.trailing_zeros() as u16;
        bits &= bits.checked_sub(1)?;
        Some(lowest)
    })
}
