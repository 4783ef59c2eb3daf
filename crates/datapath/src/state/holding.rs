//! The packet buffers that a worker may hold on to, and the queues of packets that wait for a
//! higher horizon (an SA's committed sequence number limit).
//!
//! A worker has one budget of holding buffers ([`WorkerLimits::held`](crate::WorkerLimits::held)).
//! Each peer may take another buffer only while it holds fewer than are free. A single peer
//! therefore gets half of the budget, and it always leaves buffers for the others, however many SAs
//! it has. The frames that a worker queues after a failover count as one more peer. During a
//! switchover they are all of the worker's traffic, and may take four fifths of the budget.
//!
//! Each SA has its own queue, so the work for one SA does not depend on how many packets of other
//! SAs wait.

use crate::state::spi_table::SpiTable;
use holdfast_crypto::prefetch_to_write;
use holdfast_ipsec::Spi;
use holdfast_packet::{BURST, siphash_2_4};
use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::net::IpAddr;

/// The lower bound on a worker's number of buffers for waiting packets when per-peer quotas are
/// computed. A worker with fewer buffers still lets one peer use half of this number, if it has
/// that many.
pub const HELD_PACKETS_MIN: usize = 1 << 11;

/// The maximum number of buffers in which a worker keeps waiting packets. It suffices for a
/// switchover at 20 million packets a second if a cluster commit takes 25 ms.
pub const HELD_PACKETS_MAX: usize = 1 << 22;

/// The number of packets at the front of an SA's out-of-order queue that are searched for packets
/// within the SA's newly raised sequence number limit. It bounds the work of a poll.
const SEARCHED_PACKETS_MAX: usize = 1 << 14;

/// The maximum number of unproductive searches of an SA's out-of-order packet queue after each rise
/// of its sequence number limit. A search is unproductive if less than an eighth of the searched
/// packets are within the limit. Without this maximum, a peer could order its packets so that each
/// costs a whole search.
const POOR_SEARCHES_MAX: u8 = 3;

/// The number of counters that enforce the per-peer quota of waiting packets. Peers whose addresses
/// hash to the same counter share one quota.
const SHARES: usize = 4_096;

/// Returns how many of the `free` buffers for waiting packets a peer may take if it already uses
/// `own` of them.
pub(crate) const fn room(own: usize, free: usize) -> usize {
    free.saturating_sub(own).div_ceil(2)
}

/// Writes to the unused capacity of a vector, so that filling the vector later causes no page
/// faults.
pub(crate) fn prefault<T>(vector: &mut Vec<T>) {
    std::hint::black_box(vector.spare_capacity_mut()).fill_with(MaybeUninit::zeroed);
}

/// Returns the index of the counter that enforces a peer's quota of waiting packets. All addresses
/// of an IPv6 /64 count as one peer.
pub(crate) fn share_of(secret: u64, peer: IpAddr) -> usize {
    let words = match peer {
        IpAddr::V4(address) => [4, address.to_bits().into(), 0],
        IpAddr::V6(address) => [6, (address.to_bits() >> 64) as u64, 0],
    };
    (siphash_2_4(secret, 0, words) % SHARES as u64) as usize
}

/// A place for one held packet, linked into the queue of an SA or into the list of free slots.
#[derive(Debug)]
struct Slot<T> {
    packet: Option<T>,
    next: Option<usize>,
}

/// Prefetches the slot half a burst after `slot`, which a long linked queue of waiting packets will
/// probably use soon.
#[inline(always)]
fn prefetch_later_slot<T>(slot: &Slot<T>) {
    let distance = (BURST / 2 * size_of::<Slot<T>>()) as isize;
    prefetch_to_write(slot, distance);
}

/// The first and the last slot of a linked list of held packets, unless it is empty.
type Ends = Option<(usize, usize)>;

/// Concatenates two linked lists of slots for queued packets, and returns the first and the last
/// slot of the result.
fn join<T>(slots: &mut [Slot<T>], front: Ends, back: Ends) -> Ends {
    let (Some((first, before)), Some((after, last))) = (front, back) else { return front.or(back) };
    slots.get_mut(before)?.next = Some(after);
    Some((first, last))
}

/// Calls `take` on the front slots of a linked packet queue until it leaves a packet in its slot.
/// Moves the emptied slots to the back of the `free` list, and returns their number.
#[inline]
fn pop_while<T>(
    slots: &mut [Slot<T>],
    ends: &mut Ends,
    free: &mut Ends,
    mut take: impl FnMut(&mut Option<T>),
) -> usize {
    let Some((first, last)) = *ends else { return 0 };
    let (mut next, mut emptied, mut count) = (Some(first), None, 0);
    while let Some(slot) = next.and_then(|at| slots.get_mut(at)) {
        prefetch_later_slot(slot);
        take(&mut slot.packet);
        if slot.packet.is_some() {
            break;
        }
        (emptied, next) = (next, slot.next);
        count += 1;
    }
    // The slots are reused in the same order, which keeps a long queue sequential in memory.
    if let Some((at, slot)) = emptied.and_then(|at| Some((at, slots.get_mut(at)?))) {
        slot.next = None;
        *free = join(slots, *free, Some((first, at)));
    }
    *ends = next.map(|next| (next, last));
    count
}

/// The held packets of one inbound SA, which wait for a higher sequence number limit.
#[derive(Debug, Default)]
struct Queue {
    /// The slots of the oldest and the newest held packet of an SA.
    ends: Ends,
    len: usize,
    /// Whether some ESP packet in this SA's queue arrived after a packet with a higher sequence
    /// number.
    is_reordered: bool,
    /// The number of searches of this SA's out-of-order queue that found few packets within the
    /// SA's sequence number limit; see [`POOR_SEARCHES_MAX`].
    poor_searches: u8,
    share: usize,
    /// The SA's newly committed sequence number limit, up to which its queued packets are being
    /// delivered. It is set while the SA is in [`Queues::raised`].
    raised_to: Option<u64>,
}

/// A FIFO queue for each inbound SA whose packets wait for the cluster to raise its sequence number
/// limit. All memory is allocated at the start.
#[derive(Debug)]
pub(crate) struct Queues<T> {
    slots: Vec<Slot<T>>,
    free: Ends,
    /// The index from which the slots of the packet queues have never been used. Such slots are
    /// free, but are not in the free list.
    unused_from: usize,
    /// The packets that were dropped from the per-SA queues but whose buffers are not freed yet.
    /// They count in `len`.
    discarded: Ends,
    len: usize,
    queues: SpiTable<Queue>,
    /// The order in which the per-SA queues of held packets are checked for expiry. It has every SA
    /// in `queues` once. Only [`Self::visit_next`] removes a queue.
    rotation: VecDeque<Spi>,
    /// The inbound SAs that may still have queued packets to deliver because the cluster has raised
    /// their sequence number limit. Each SA is listed once.
    raised: VecDeque<Spi>,
    shares: Vec<u32>,
    newest: Option<usize>,
}

impl<T> Queues<T> {
    /// Creates queues for `packets` packets of `sas` SAs, whose SPIs have `worker_bits` low bits in
    /// common.
    pub(crate) fn new(packets: usize, sas: usize, worker_bits: u32) -> Self {
        let sas = sas.min(packets).max(1);
        Self {
            slots: Vec::with_capacity(packets),
            free: None,
            unused_from: 0,
            discarded: None,
            len: 0,
            queues: SpiTable::new(sas, worker_bits),
            rotation: VecDeque::with_capacity(sas),
            raised: VecDeque::with_capacity(sas),
            shares: vec![0; SHARES],
            newest: None,
        }
    }

    /// Returns the number of held packets in the queues of all SAs.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of held packets in the queue of an SA.
    pub(crate) fn len_of(&self, spi: Spi) -> u32 {
        self.queues.get(spi).map_or(0, |queue| queue.len as u32)
    }

    /// Returns the number of per-SA queues of held packets, including empty ones that were not
    /// removed yet. It is not 0 while any packet is queued or discarded.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.rotation.len()
    }

    /// Pre-faults the memory of all slots for held packets; see [`prefault`].
    pub(crate) fn prefault(&mut self) {
        prefault(&mut self.slots);
    }

    /// Returns how many more packets an SA may queue under its peer's quota while `free` buffers
    /// for waiting packets are free, and creates its queue if the result is not zero. `share`
    /// computes the peer's quota counter with [`share_of`].
    pub(crate) fn admit(&mut self, spi: Spi, free: usize, share: impl FnOnce() -> usize) -> usize {
        let known = self.queues.get(spi).map(|queue| queue.share);
        let share = known.unwrap_or_else(share);
        let held = self.shares.get(share).map_or(usize::MAX, |held| *held as usize);
        let room = room(held, free).min(self.slots.capacity() - self.len);
        if room > 0 && known.is_none() {
            if self.queues.insert(spi, Queue { share, ..Queue::default() }).is_err() {
                return 0;
            }
            self.rotation.push_back(spi);
        }
        room
    }

    /// Appends [admitted](Self::admit) packets to an SA's queue of held packets, and returns their
    /// number.
    #[inline]
    pub(crate) fn extend(&mut self, spi: Spi, packets: impl Iterator<Item = T>) -> usize {
        let Some(queue) = self.queues.get_mut(spi) else { return 0 };
        if self.len == 0 {
            // Earlier queues have shuffled the free slots.
            (self.free, self.unused_from) = (None, 0);
        }
        let mut count = 0;
        for packet in packets {
            let filled = Slot { packet: Some(packet), next: None };
            let (at, last) = self.free.unwrap_or((self.unused_from, self.unused_from));
            self.unused_from = self.unused_from.max(at + 1);
            match self.slots.get_mut(at) {
                Some(slot) => {
                    let next = std::mem::replace(slot, filled).next;
                    self.free = next.filter(|_| at != last).zip(Some(last));
                }
                None => self.slots.push(filled),
            }
            self.slots.get(at).into_iter().for_each(prefetch_later_slot);
            queue.ends = join(&mut self.slots, queue.ends, Some((at, at)));
            self.newest = Some(at);
            count += 1;
        }
        queue.len += count;
        if let Some(held) = self.shares.get_mut(queue.share) {
            *held += count as u32;
        }
        self.len += count;
        count
    }

    /// Notes that the packets in the queue of an SA are not in the order of their ESP sequence
    /// numbers.
    pub(crate) fn note_reordered(&mut self, spi: Spi) {
        if let Some(queue) = self.queues.get_mut(spi) {
            queue.is_reordered = true;
        }
    }

    /// Moves the packets that satisfy `is_ready` to the front of an SA's
    /// [out-of-order](Self::note_reordered) queue, and returns whether there are any. The moved
    /// packets keep their order, and so do the others.
    pub(crate) fn move_to_front(&mut self, spi: Spi, is_ready: impl Fn(&T) -> bool) -> bool {
        let Some(queue) = self
            .queues
            .get_mut(spi)
            .filter(|queue| queue.is_reordered && queue.poor_searches < POOR_SEARCHES_MAX)
        else {
            return false;
        };
        let (mut ready, mut rest, mut found) = (None, None, 0);
        let mut next = queue.ends.map(|(first, _)| first);
        for _ in 0..SEARCHED_PACKETS_MAX {
            let Some((at, slot)) = next.and_then(|at| Some((at, self.slots.get_mut(at)?))) else {
                break;
            };
            next = slot.next.take();
            let is_found = slot.packet.as_ref().is_some_and(&is_ready);
            found += usize::from(is_found);
            let list = if is_found { &mut ready } else { &mut rest };
            *list = join(&mut self.slots, *list, Some((at, at)));
        }
        let unsearched = next.zip(queue.ends.map(|(_, last)| last));
        rest = join(&mut self.slots, rest, unsearched);
        queue.ends = join(&mut self.slots, ready, rest);
        queue.poor_searches += u8::from(found < queue.len.min(SEARCHED_PACKETS_MAX) / 8);
        ready.is_some()
    }

    /// Returns the held packets of an SA, oldest first.
    #[inline]
    pub(crate) fn packets(&self, spi: Spi) -> impl Iterator<Item = &T> {
        let first = self.queues.get(spi).and_then(|queue| self.slots.get(queue.ends?.0));
        std::iter::successors(first, |slot| self.slots.get(slot.next?))
            .filter_map(|slot| slot.packet.as_ref())
    }

    /// Offers the packets in an SA's queue to `take`, oldest first, until `take` leaves one in its
    /// slot. Returns the number of packets removed.
    #[inline]
    pub(crate) fn pop_while(&mut self, spi: Spi, mut take: impl FnMut(&mut Option<T>)) -> usize {
        let Some(queue) = self.queues.get_mut(spi) else { return 0 };
        let count = pop_while(&mut self.slots, &mut queue.ends, &mut self.free, &mut take);
        queue.len -= count;
        if let Some(held) = self.shares.get_mut(queue.share) {
            *held -= count as u32;
        }
        self.len -= count;
        count
    }

    /// Drops the waiting packets of an SA in constant time, and returns their number. Their buffers
    /// are freed later by [`Self::free_discarded`].
    pub(crate) fn discard(&mut self, spi: Spi) -> usize {
        let Some(queue) = self.queues.get_mut(spi) else { return 0 };
        self.discarded = join(&mut self.slots, self.discarded, queue.ends.take());
        if let Some(held) = self.shares.get_mut(queue.share) {
            *held -= queue.len as u32;
        }
        std::mem::take(&mut queue.len)
    }

    /// Frees at most `most` packets of discarded per-SA queues, by passing them to `end`.
    pub(crate) fn free_discarded(&mut self, most: usize, mut end: impl FnMut(T)) {
        let mut left = 0..most;
        let take = |packet: &mut Option<T>| {
            packet.take_if(|_| left.next().is_some()).into_iter().for_each(&mut end)
        };
        self.len -= pop_while(&mut self.slots, &mut self.discarded, &mut self.free, take);
    }

    /// Returns the packet that was most recently added to any SA's queue of held packets.
    pub(crate) fn newest_mut(&mut self) -> Option<&mut T> {
        self.slots.get_mut(self.newest?)?.packet.as_mut()
    }

    /// Returns the held packets of all SAs, in no particular order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|slot| slot.packet.as_mut())
    }

    /// Returns the next SA, in round-robin order, whose packet queue is to be checked for expired
    /// packets. If that queue is no longer needed, removes it and returns `None`.
    pub(crate) fn visit_next(&mut self) -> Option<Spi> {
        let spi = self.rotation.pop_front()?;
        let queue = self.queues.get(spi)?;
        if queue.ends.is_none() && queue.raised_to.is_none() && self.discarded.is_none() {
            self.queues.remove(spi);
            return None;
        }
        self.rotation.push_back(spi);
        Some(spi)
    }

    /// Records that the cluster has raised an SA's sequence number limit to `horizon`. Returns
    /// false if the SA has no queue.
    pub(crate) fn raise(&mut self, spi: Spi, horizon: u64) -> bool {
        let Some(queue) = self.queues.get_mut(spi) else { return false };
        if queue.raised_to.is_none() {
            self.raised.push_back(spi);
        }
        queue.raised_to = queue.raised_to.max(Some(horizon));
        queue.poor_searches = 0;
        true
    }

    /// Returns the sequence number limit that the cluster has newly committed for an SA, while the
    /// SA's queued packets up to that limit are being delivered.
    pub(crate) fn raised_to(&self, spi: Spi) -> Option<u64> {
        self.queues.get(spi)?.raised_to
    }

    /// Forgets the committed sequence number limit of an SA's queue, so that it cannot apply to
    /// another SA with the same SPI.
    pub(crate) fn void_horizon(&mut self, spi: Spi) {
        if let Some(horizon) = self.queues.get_mut(spi).and_then(|queue| queue.raised_to.as_mut()) {
            *horizon = 0;
        }
    }

    /// Returns the next inbound SA, in round-robin order, whose queued packets can be delivered
    /// because the cluster has raised its sequence number limit, and that limit.
    pub(crate) fn first_raised(&self) -> Option<(Spi, u64)> {
        let spi = *self.raised.front()?;
        Some((spi, self.raised_to(spi)?))
    }

    /// Removes the SA that [`Self::first_raised`] returned from the round-robin list of SAs with
    /// queued packets to deliver. Unless the SA `is_done`, it rejoins the list at the back.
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

    /// Adds packets to an SA's queue of held packets until no more are admitted, and returns their
    /// number.
    fn fill(queues: &mut Queues<usize>, spi: Spi, share: usize) -> usize {
        let room = queues.admit(spi, BUDGET - queues.len(), || share);
        let count = queues.extend(spi, 0..room);
        assert_eq!(queues.admit(spi, BUDGET - queues.len(), || share), 0);
        count
    }

    #[test]
    fn peer_may_queue_packets_in_half_of_the_free_buffers_however_many_sas_it_has() {
        let mut queues = Queues::new(BUDGET, 16, 0);
        let greedy: usize = (256..266).map(|value| fill(&mut queues, spi(value), 1)).sum();
        assert_eq!(greedy, BUDGET / 2);
        assert_eq!(fill(&mut queues, spi(300), 2), BUDGET / 4);
    }

    #[test]
    fn per_sa_queues_of_waiting_packets_keep_their_order_and_reuse_their_memory() {
        let mut queues = Queues::new(BUDGET, 2, 0);
        for round in 0..10 {
            let sas = [spi(256 + round), spi(512 + round)];
            let counts = [fill(&mut queues, sas[0], 1), fill(&mut queues, sas[1], 2)];
            assert_eq!(counts, [32, 16]);
            assert_eq!(fill(&mut queues, spi(999), 3), 0, "there is no room for a third queue");
            for (spi, count) in sas.into_iter().zip(counts) {
                let mut popped = Vec::new();
                queues.pop_while(spi, |packet| popped.extend(packet.take_if(|it| *it < 5)));
                queues.pop_while(spi, |packet| popped.extend(packet.take()));
                assert!(popped.into_iter().eq(0..count));
            }
            assert_eq!([queues.visit_next(), queues.visit_next()], [None; 2]);
            assert_eq!((queues.len(), queues.count(), queues.slots.len()), (0, 0, 48));
        }
    }

    #[test]
    fn discarded_per_sa_packet_queue_is_freed_in_bounded_batches() {
        let mut queues = Queues::new(BUDGET, 2, 0);
        assert_eq!(fill(&mut queues, spi(256), 1), 32);
        assert_eq!((queues.discard(spi(256)), queues.len_of(spi(256))), (32, 0));
        let mut freed = Vec::new();
        queues.free_discarded(20, |packet| freed.push(packet));
        assert_eq!((queues.len(), queues.visit_next()), (12, Some(spi(256))));
        queues.free_discarded(20, |packet| freed.push(packet));
        assert_eq!((queues.len(), queues.visit_next()), (0, None));
        assert!(freed.into_iter().eq(0..32));
    }

    #[test]
    fn reordering_a_long_queue_of_esp_packets_examines_only_its_front_and_keeps_every_packet() {
        let len = SEARCHED_PACKETS_MAX + 2;
        let mut queues = Queues::new(len, 1, 0);
        assert_eq!(queues.admit(spi(256), 2 * len, || 0), len);
        queues.extend(spi(256), 0..len);
        queues.note_reordered(spi(256));
        assert!(queues.move_to_front(spi(256), |packet| [1, len - 1].contains(packet)));
        assert!(queues.packets(spi(256)).copied().eq([1, 0].into_iter().chain(2..len)));
    }

    #[test]
    fn rescans_of_an_out_of_order_esp_queue_are_limited_if_few_packets_are_ready_for_delivery() {
        let mut queues = Queues::new(BUDGET, 1, 0);
        fill(&mut queues, spi(256), 1);
        queues.note_reordered(spi(256));
        let searches = |queues: &mut Queues<usize>, ready_from| {
            queues.raise(spi(256), 1);
            (0..10)
                .take_while(|_| queues.move_to_front(spi(256), |packet| *packet >= ready_from))
                .count()
        };
        assert_eq!([31, 31, 1].map(|ready_from| searches(&mut queues, ready_from)), [3, 3, 10]);
    }

    #[test]
    fn per_sa_packet_queues_never_exceed_their_total_capacity_even_if_peer_quotas_allow_more() {
        let mut queues = Queues::new(BUDGET / 2, 16, 0);
        assert_eq!(fill(&mut queues, spi(256), 1), BUDGET / 2);
        assert_eq!(fill(&mut queues, spi(300), 2), 0);
    }

    #[test]
    fn addresses_of_an_ipv6_subnet_share_one_peer_quota_for_queued_packets() {
        let share = |address: &str| share_of(7, address.parse().unwrap());
        assert_eq!(share("2001:db8::1"), share("2001:db8::2"));
        assert_ne!(share("2001:db8::1"), share("2001:db8:1::1"));
    }
}
