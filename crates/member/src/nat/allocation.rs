//! Chooses free port blocks, so that no user can use up the ports of others.
//!
//! The limits follow the free blocks of the address instead of being fixed, because an address may
//! serve one site or a thousand phones:
//!
//! * A user without ports gets a block as long as there is one.
//! * A peer grows only while as many blocks stay free as its user then has.
//! * A user's further peers get their first blocks until the user has twice as many as are free.
//! * The last eighth of an address is kept for users without ports.

use super::table::block;
use holdfast_cluster::limits::NAT_BLOCKS_MAX;
use holdfast_cluster::{BlockSet, NatPorts};
use holdfast_packet::Destination;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

/// One in this many blocks of an address is kept for users without ports.
pub(super) const RESERVE_ONE_IN: u32 = 8;

/// The reason why a peer gets no more ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lack {
    /// The peer or its user has its share.
    Share,
    /// The address has too few free ports for anybody to grow.
    Address,
}

/// A peer's wish for blocks of one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wish {
    pub(super) user: u64,
    pub(super) address: Ipv4Addr,
    pub(super) usable: BlockSet,
    /// The number of further blocks, or `None` for the peer's first block.
    pub(super) more: Option<u32>,
    /// The worker to which the inside NIC should deliver the replies, if it can.
    pub(super) worker: Option<SteeredWorker>,
}

/// The worker that has a peer's outbound SA, on a member whose inside NIC steers by NAT block.
#[derive(Debug, Clone, Copy)]
pub(super) struct SteeredWorker {
    pub(super) index: u32,
    pub(super) mask: u32,
}

impl SteeredWorker {
    fn receives(self, address: Ipv4Addr, number: u32) -> bool {
        let port = SocketAddrV4::new(address, block(address, number).first_port);
        Destination::NatPort(port).queue_bits().is_some_and(|bits| bits & self.mask == self.index)
    }
}

/// The committed ports together with those that were chosen for the next log entry.
#[derive(Debug)]
pub(super) struct Allocator<'a> {
    committed: &'a NatPorts,
    chosen: BTreeMap<Ipv4Addr, BlockSet>,
    shares: BTreeMap<(u64, Ipv4Addr), u32>,
    blocks: u32,
}

impl<'a> Allocator<'a> {
    pub(super) const fn new(committed: &'a NatPorts) -> Self {
        Self { committed, chosen: BTreeMap::new(), shares: BTreeMap::new(), blocks: 0 }
    }

    pub(super) fn free(&self, address: Ipv4Addr, usable: BlockSet) -> BlockSet {
        let chosen = self.chosen.get(&address).copied().unwrap_or_default();
        usable.without(&self.committed.taken(address)).without(&chosen)
    }

    /// Chooses as many of the wanted blocks as the limits allow, and returns their numbers.
    pub(super) fn take(&mut self, wish: Wish) -> Result<Vec<u32>, Lack> {
        let Wish { user, address, usable, more, worker } = wish;
        let blocks = self.free(address, usable);
        let room = NAT_BLOCKS_MAX.saturating_sub(self.committed.blocks() + self.blocks);
        let free = blocks.count().min(room);
        let spare = free.saturating_sub(usable.count() / RESERVE_ONE_IN);
        let held =
            self.shares.entry((user, address)).or_insert(self.committed.share(user, address));
        let count = match more {
            None if *held == 0 => free.min(1),
            None => spare.min((*held < 2 * free).into()),
            Some(more) => more.min(spare).min(free.saturating_sub(*held) / 2),
        };
        if count == 0 {
            return Err(if spare == 0 { Lack::Address } else { Lack::Share });
        }

        // Single blocks stay at one end, so that they do not split the ranges of growing peers. The
        // blocks of one worker are not adjacent, so they count as single.
        let fitting = worker.into_iter().flat_map(|worker| {
            blocks.numbers().filter(move |number| worker.receives(address, *number))
        });
        let mut numbers: Vec<u32> = fitting.take(count as usize).collect();
        if numbers.len() < count as usize {
            numbers = match more {
                None => blocks.numbers().take(1).collect(),
                Some(_) => blocks.numbers().rev().take(count as usize).collect(),
            };
            numbers.reverse();
        }

        (*held, self.blocks) = (*held + count, self.blocks + count);
        let chosen = self.chosen.entry(address).or_default();
        numbers.iter().for_each(|number| chosen.set(*number, true));
        Ok(numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nat::table::blocks_within;

    /// Repeats a wish on the default host ports until it is refused.
    fn take_all(allocator: &mut Allocator<'_>, user: u64, more: Option<u32>) -> (usize, Lack) {
        let usable = blocks_within(&(61_000..=65_535), &[]);
        let mut blocks = 0;
        loop {
            let address = Ipv4Addr::LOCALHOST;
            match allocator.take(Wish { user, address, usable, more, worker: None }) {
                Ok(numbers) => blocks += numbers.len(),
                Err(lack) => return (blocks, lack),
            }
        }
    }

    #[test]
    fn greedy_users_leave_nat_ports_for_each_other_and_for_new_users() {
        let committed = NatPorts::default();
        let allocator = &mut Allocator::new(&committed);
        assert_eq!(take_all(allocator, 1, Some(32)), (35, Lack::Share));
        assert_eq!(take_all(allocator, 1, None), (12, Lack::Share), "further logins");
        assert_eq!(take_all(allocator, 2, Some(32)), (11, Lack::Share));
        assert_eq!(take_all(allocator, 3, Some(32)), (4, Lack::Address));
        for user in 4..12 {
            assert_eq!(take_all(allocator, user, None), (1, Lack::Address));
        }
        assert_eq!(take_all(allocator, 12, None), (0, Lack::Address));
    }

    #[test]
    fn peer_gets_the_blocks_of_its_worker_while_there_are_any() {
        let committed = NatPorts::default();
        let mut allocator = Allocator::new(&committed);
        let (address, usable) = (Ipv4Addr::new(192, 0, 2, 3), blocks_within(&(1_024..=2_047), &[]));
        let worker = Some(SteeredWorker { index: 2, mask: 7 });

        let first = |user| allocator.take(Wish { user, address, usable, more: None, worker });
        assert_eq!([1, 2, 3].map(first), [Ok(vec![19]), Ok(vec![27]), Ok(vec![16])]);
    }

    #[test]
    fn nat_blocks_lie_wholly_within_the_ports_and_avoid_reserved_ports() {
        let blocks = blocks_within(&(4_353..=4_670), &[4_500]);
        assert_eq!(blocks.numbers().map(|it| it * 64).collect::<Vec<_>>(), [4_416, 4_544]);
    }
}
