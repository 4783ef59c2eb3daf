//! The packet buffers that a worker may hold on to, and the queues of packets that wait for a horizon.
//!
//! A worker has one budget of holding buffers ([`WorkerLimits::held`](crate::WorkerLimits::held)). Each peer may take
//! another buffer only while it holds fewer than are free. A single peer therefore gets half of the budget, and it
//! always leaves buffers for the others, however many SAs it has. The frames that a worker keeps during a change of
//! owner count as one more peer.
//!
//! Each SA has its own queue, so the work for one SA does not depend on how many packets of other SAs wait.

use crate::state::spi_table::SpiTable;
use holdfast_ipsec::Spi;
use holdfast_packet::siphash_2_4;
use std::collections::VecDeque;
use std::net::IpAddr;

/// The smallest budget from which shares are computed. With fewer buffers, one peer can still hold half of this number,
/// as far as the buffers go.
pub const HELD_PACKETS_MIN: usize = 1 << 11;

/// The largest budget of holding buffers. It bounds the work of a poll that drops or searches a whole queue.
pub const HELD_PACKETS_MAX: usize = 1 << 15;

/// The number of counters of held packets. Peers whose addresses hash to the same counter have one share together.
const SHARES: usize = 4_096;

/// Returns whether a user that holds `own` buffers may take one of the `free` ones.
pub(crate) const fn may_hold(own: usize, free: usize) -> bool {
    own < free
}

/// Returns the index of a peer's counter. All addresses of an IPv6 /64 count as one peer.
pub(crate) fn share_of(secret: u64, peer: IpAddr) -> usize {
    let words = match peer {
        IpAddr::V4(address) => [4, address.to_bits().into(), 0],
        IpAddr::V6(address) => [6, (address.to_bits() >> 64) as u64, 0],
    };
    (siphash_2_4(secret, 0, words) % SHARES as u64) as usize
}

/// A place for one packet, linked into the queue of an SA or into the list of free slots.
#[derive(Debug)]
struct Slot<T> {
    packet: Option<T>,
    next: Option<usize>,
}

/// The first and the last slot of a list, unless it is empty.
type Ends = Option<(usize, usize)>;

/// Links two lists into one.
fn join<T>(slots: &mut [Slot<T>], front: Ends, back: Ends) -> Ends {
    let (Some((first, before)), Some((after, last))) = (front, back) else { return front.or(back) };
    slots.get_mut(before)?.next = Some(after);
    Some((first, last))
}

/// The queue of one SA.
#[derive(Debug, Default)]
struct Queue {
    /// The slots of the oldest and the newest packet.
    ends: Ends,
    len: usize,
    /// A packet arrived after one with a higher number.
    is_reordered: bool,
    share: usize,
    /// The committed horizon, while the SA is in [`Queues::raised`].
    raised_to: Option<u64>,
}

/// A FIFO queue for each SA with waiting packets. All memory is allocated at the start.
#[derive(Debug)]
pub(crate) struct Queues<T> {
    slots: Vec<Slot<T>>,
    free: Option<usize>,
    len: usize,
    queues: SpiTable<Queue>,
    /// Every SA in `queues`, once. Only [`Self::visit_next`] removes a queue.
    rotation: VecDeque<Spi>,
    /// The SAs whose horizon was raised and whose packets have not been released up to it, each once.
    raised: VecDeque<Spi>,
    shares: Vec<u32>,
    newest: Option<usize>,
}

impl<T> Queues<T> {
    /// Creates queues for `packets` packets of `sas` SAs, whose SPIs have `worker_bits` low bits in common.
    pub(crate) fn new(packets: usize, sas: usize, worker_bits: u32) -> Self {
        let sas = sas.min(packets).max(1);
        Self {
            slots: Vec::with_capacity(packets),
            free: None,
            len: 0,
            queues: SpiTable::new(sas, worker_bits),
            rotation: VecDeque::with_capacity(sas),
            raised: VecDeque::with_capacity(sas),
            shares: vec![0; SHARES],
            newest: None,
        }
    }

    /// Returns the number of packets in all queues.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of packets in the queue of an SA.
    pub(crate) fn len_of(&self, spi: Spi) -> u16 {
        self.queues.get(spi).map_or(0, |queue| u16::try_from(queue.len).unwrap_or(u16::MAX))
    }

    /// Returns the number of queues, including empty ones that were not removed yet.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.rotation.len()
    }

    /// Returns whether the SA may queue a packet while `free` buffers of the budget are free, and creates its queue if
    /// so. `share` computes [`share_of`] its peer.
    pub(crate) fn admit(&mut self, spi: Spi, free: usize, share: impl FnOnce() -> usize) -> bool {
        let known = self.queues.get(spi).map(|queue| queue.share);
        let share = known.unwrap_or_else(share);
        let held = self.shares.get(share).map_or(usize::MAX, |held| *held as usize);
        if !may_hold(held, free) || self.len >= self.slots.capacity() {
            return false;
        }
        if known.is_none() {
            if self.queues.insert(spi, Queue { share, ..Queue::default() }).is_err() {
                return false;
            }
            self.rotation.push_back(spi);
        }
        true
    }

    /// Appends a packet that was [admitted](Self::admit).
    pub(crate) fn push(&mut self, spi: Spi, packet: T) {
        let Some(queue) = self.queues.get_mut(spi) else { return };
        let filled = Slot { packet: Some(packet), next: None };
        let at = self.free.unwrap_or(self.slots.len());
        match self.slots.get_mut(at) {
            Some(slot) => self.free = std::mem::replace(slot, filled).next,
            None => self.slots.push(filled),
        }
        queue.ends = join(&mut self.slots, queue.ends, Some((at, at)));
        queue.len += 1;
        if let Some(held) = self.shares.get_mut(queue.share) {
            *held += 1;
        }
        self.len += 1;
        self.newest = Some(at);
    }

    /// Notes that the packets in the queue of an SA are not in the order of their numbers.
    pub(crate) fn note_reordered(&mut self, spi: Spi) {
        if let Some(queue) = self.queues.get_mut(spi) {
            queue.is_reordered = true;
        }
    }

    /// Moves the ready packets of a [reordered](Self::note_reordered) queue in front of the others, and returns whether
    /// there are any. Both groups keep their order.
    pub(crate) fn move_to_front(&mut self, spi: Spi, is_ready: impl Fn(&T) -> bool) -> bool {
        let Some(queue) = self.queues.get_mut(spi).filter(|queue| queue.is_reordered) else {
            return false;
        };
        let (mut ready, mut rest) = (None, None);
        let mut next = queue.ends.map(|(first, _)| first);
        while let Some(at) = next
            && let Some(slot) = self.slots.get_mut(at)
        {
            next = slot.next.take();
            let list =
                if slot.packet.as_ref().is_some_and(&is_ready) { &mut ready } else { &mut rest };
            *list = join(&mut self.slots, *list, Some((at, at)));
        }
        queue.ends = join(&mut self.slots, ready, rest);
        ready.is_some()
    }

    /// Returns the oldest packet of an SA.
    pub(crate) fn front(&self, spi: Spi) -> Option<&T> {
        let (first, _) = self.queues.get(spi)?.ends?;
        self.slots.get(first)?.packet.as_ref()
    }

    /// Removes the oldest packet of an SA.
    pub(crate) fn pop(&mut self, spi: Spi) -> Option<T> {
        let queue = self.queues.get_mut(spi)?;
        let (first, last) = queue.ends?;
        let slot = self.slots.get_mut(first)?;
        let next = std::mem::replace(&mut slot.next, self.free.replace(first));
        queue.ends = next.map(|next| (next, last));
        queue.len -= 1;
        if let Some(held) = self.shares.get_mut(queue.share) {
            *held -= 1;
        }
        self.len -= 1;
        slot.packet.take()
    }

    /// Returns the packet that was appended last.
    pub(crate) fn newest_mut(&mut self) -> Option<&mut T> {
        self.slots.get_mut(self.newest?)?.packet.as_mut()
    }

    /// Returns all packets, in no particular order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|slot| slot.packet.as_mut())
    }

    /// Moves on to the next queue in rotation and returns its SA, or removes the queue if it is no longer needed.
    pub(crate) fn visit_next(&mut self) -> Option<Spi> {
        let spi = self.rotation.pop_front()?;
        let queue = self.queues.get(spi)?;
        if queue.ends.is_none() && queue.raised_to.is_none() {
            self.queues.remove(spi);
            return None;
        }
        self.rotation.push_back(spi);
        Some(spi)
    }

    /// Records a committed horizon. Returns false if the SA has no queue.
    pub(crate) fn raise(&mut self, spi: Spi, horizon: u64) -> bool {
        let Some(queue) = self.queues.get_mut(spi) else { return false };
        if queue.raised_to.is_none() {
            self.raised.push_back(spi);
        }
        queue.raised_to = queue.raised_to.max(Some(horizon));
        true
    }

    /// Returns the recorded horizon of an SA whose packets are being released.
    pub(crate) fn raised_to(&self, spi: Spi) -> Option<u64> {
        self.queues.get(spi)?.raised_to
    }

    /// Voids the recorded horizon of an SA, so that it cannot apply to another SA with the same SPI.
    pub(crate) fn void_horizon(&mut self, spi: Spi) {
        if let Some(horizon) = self.queues.get_mut(spi).and_then(|queue| queue.raised_to.as_mut()) {
            *horizon = 0;
        }
    }

    /// Returns the SA whose turn it is to release packets, with its committed horizon.
    pub(crate) fn first_raised(&self) -> Option<(Spi, u64)> {
        let spi = *self.raised.front()?;
        Some((spi, self.raised_to(spi)?))
    }

    /// Ends the turn of [`Self::first_raised`]. Unless the SA `is_done`, it gets another turn after the others.
    pub(crate) fn end_turn(&mut self, is_done: bool) {
        let Some(spi) = self.raised.pop_front() else { return };
        if !is_done {
            self.raised.push_back(spi);
        } else if let Some(queue) = self.queues.get_mut(spi) {
            queue.raised_to = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 64;

    fn spi(value: u32) -> Spi {
        Spi::new(value).unwrap()
    }

    /// Queues packets of an SA until it is refused, and returns how many were admitted.
    fn fill(queues: &mut Queues<usize>, spi: Spi, share: usize) -> usize {
        let mut count = 0;
        while queues.admit(spi, BUDGET - queues.len(), || share) {
            queues.push(spi, count);
            count += 1;
        }
        count
    }

    #[test]
    fn a_peer_gets_half_of_the_free_buffers_however_many_sas_it_has() {
        let mut queues = Queues::new(BUDGET, 16, 0);
        let greedy: usize = (256..266).map(|value| fill(&mut queues, spi(value), 1)).sum();
        assert_eq!(greedy, BUDGET / 2);
        assert_eq!(fill(&mut queues, spi(300), 2), BUDGET / 4);
    }

    #[test]
    fn queues_keep_their_order_and_reuse_their_memory() {
        let mut queues = Queues::new(BUDGET, 2, 0);
        for round in 0..10 {
            let sas = [spi(256 + round), spi(512 + round)];
            let counts = [fill(&mut queues, sas[0], 1), fill(&mut queues, sas[1], 2)];
            assert_eq!(counts, [32, 16]);
            assert_eq!(fill(&mut queues, spi(999), 3), 0, "there is no room for a third queue");
            for (spi, count) in sas.into_iter().zip(counts) {
                assert!(std::iter::from_fn(|| queues.pop(spi)).eq(0..count));
            }
            assert_eq!([queues.visit_next(), queues.visit_next()], [None; 2]);
            assert_eq!((queues.len(), queues.count(), queues.slots.len()), (0, 0, 48));
        }
    }

    #[test]
    fn no_more_packets_wait_than_there_are_buffers_even_if_shares_allow_it() {
        let mut queues = Queues::new(BUDGET / 2, 16, 0);
        assert_eq!(fill(&mut queues, spi(256), 1), BUDGET / 2);
        assert_eq!(fill(&mut queues, spi(300), 2), 0);
    }

    #[test]
    fn the_addresses_of_an_ipv6_subnet_have_one_share() {
        let share = |address: &str| share_of(7, address.parse().unwrap());
        assert_eq!(share("2001:db8::1"), share("2001:db8::2"));
        assert_ne!(share("2001:db8::1"), share("2001:db8:1::1"));
    }
}
