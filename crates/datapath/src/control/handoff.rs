//! The rings between workers, for packets that the NIC delivered to the wrong one.
//!
//! ```text
//!   sender --give--> one ring for each ordered pair of workers --take--> receiver
//!      '---flush---> the receiver's doorbell, one bit for each sender -----'
//! ```
//!
//! Each ring has one producer and one consumer and is wait-free, so a preempted worker stalls
//! nobody. An idle receiver only loads its doorbell. A bit stays set as long as the receiver finds
//! packets in that ring, so nobody writes to a doorbell under steady load.

#[cfg(test)]
mod tests;

use crate::nodes::classify::InnerPacket;
use crate::sync::{AtomicU32, Consumer, Producer, RingBuffer, fence};
use arrayvec::ArrayVec;
use crossbeam::utils::CachePadded;
use holdfast_ipsec::SaSlot;
use holdfast_packet::BURST;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum number of workers. Each has one bit in the 32-bit word (doorbell) that signals
/// handed-off packets to another worker.
pub const WORKERS_MAX: u32 = u32::BITS;

/// The smallest budget: the number of packets that one worker may have waiting in all of its handoff
/// rings to other workers together.
pub const HANDOFF_RING: usize = 1024;

/// The largest budget. Each ring has room for a whole budget, and 32 workers have 992 rings.
const BUDGET_MAX: usize = 16_384;

/// The longest time for which a healthy worker reads no rings: while it shares its cipher work and
/// waits for a helper.
const PAUSE_MS: usize = 2;

/// The limit on the packets in one handoff ring between two workers, as a multiple of the unused
/// part of the sender's budget for all its rings. A stalled receiver therefore
/// takes at most two thirds of what is left, and the sender can still reach the other workers.
const RING_TO_FREE_RATIO: usize = 2;

/// Returns the budget with which a worker loses no packet if it hands `pps` packets per second to
/// a receiver that pauses.
pub fn handoff_budget(pps: u32) -> usize {
    let packets = (pps as usize * PAUSE_MS).div_ceil(1_000);
    (packets + packets.div_ceil(RING_TO_FREE_RATIO)).clamp(HANDOFF_RING, BUDGET_MAX)
}

/// The number of handed-off packets after which a worker stops reading other workers' rings in one
/// poll. A worker receives at most as many from its three ports, so the rings do not fill as long
/// as all workers poll equally often.
const TAKEN_PER_POLL: usize = 3 * BURST;

/// The packets that a worker takes from other workers in one poll. They may exceed
/// [`TAKEN_PER_POLL`] by up to one burst.
pub(crate) type Taken<B> = ArrayVec<HandoffPacket<B>, { TAKEN_PER_POLL + BURST }>;

type Doorbell = Arc<CachePadded<AtomicU32>>;

/// The kind of a packet that is handed to another worker, which determines the stage at which that
/// worker continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An unchanged ESP frame from the outside port, handed to the worker that has its SA.
    Esp,
    /// A cleartext IPv4 frame that the receiving worker is to encrypt, with its [`PolicyMatch`].
    ClearV4,
    /// A cleartext IPv6 frame that the receiving worker is to encrypt, with its [`PolicyMatch`].
    ClearV6,
    /// An IP fragment from the outside port that the receiving worker reassembles.
    OutsideFragment,
    /// An IP fragment from the inside port that the receiving worker reassembles for an SA in
    /// transport mode.
    InsideFragment,
    /// A copy of a target's SYN-ACK, FIN or RST, which the receiving worker only records, or of an
    /// ICMP error about a direct client's flow.
    FlowEnd,
}

impl Kind {
    /// The number of kinds that are processed in bursts, which are all but the last.
    pub(crate) const COUNT: usize = 5;
}

/// The result of the sending worker's SPD lookup for a cleartext packet that it hands to another
/// worker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PolicyMatch {
    /// The ID (inbound SPI) of the SA pair that the matching security policy selects.
    pub(crate) slot: SaSlot,
    pub(crate) inner: InnerPacket,
}

/// A packet on its way to another worker.
#[derive(Debug)]
pub(crate) struct HandoffPacket<B> {
    pub(crate) buf: B,
    pub(crate) kind: Kind,
    /// The version of the lookup tables that the sending worker used.
    pub(crate) generation: u64,
    pub(crate) policy_match: Option<PolicyMatch>,
}

/// The numbers of packets that were given to other workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sent {
    pub(crate) packets: usize,
    /// Packets that were dropped because the ring to the other worker was full or that worker does
    /// not exist.
    pub(crate) refused: usize,
}

/// One worker's ends of the two rings that it shares with another worker.
struct Link<B> {
    outgoing: Producer<HandoffPacket<B>>,
    /// An upper bound on the number of packets in `outgoing`, the ring to the other worker. Reading
    /// the exact number would fetch a cache line from that worker's core.
    queued: usize,
    incoming: Consumer<HandoffPacket<B>>,
    /// The bit mask in which workers signal to the other worker that they have queued packets for
    /// it.
    doorbell: Doorbell,
}

/// One worker's connections to all other workers.
///
/// An SA lives on exactly one worker. A packet that arrives at another worker is handed to that
/// one, and is dropped if the SA is not there either. Only fragments take a detour, through the
/// worker that reassembles their datagram.
pub struct Handoff<B> {
    own: u32,
    doorbell: Doorbell,
    /// The rings to the other workers, indexed by worker number. A worker has no link to itself.
    links: Box<[CachePadded<Option<Link<B>>>]>,
    /// An upper bound on the packets in all rings to other workers: the sum of [`Link::queued`].
    queued: usize,
    /// The limit on `queued`, which is also the capacity of each ring.
    budget: usize,
    /// The value of `queued` up to which two more bursts fit into any one ring.
    congested: usize,
    /// The workers that were handed packets by this worker since the last [`flush`](Self::flush),
    /// one bit each.
    receivers: u32,
    has_outgoing: bool,
    /// The numbers of packets that were handed to other workers, and that were refused, since the
    /// last [`flush`](Self::flush).
    sent: Sent,
    /// The worker whose ring of handed-off packets is read next, in round-robin order.
    next_sender: u32,
    /// The workers whose doorbells this worker has rung since [`take_rung`](Self::take_rung), one bit
    /// each.
    rung: u32,
}

impl<B> Handoff<B> {
    /// Creates the packet handoff rings between `workers` workers (at least one, at most
    /// [`WORKERS_MAX`]), and returns each worker's ends in order.
    pub fn mesh(workers: u32) -> Vec<Self> {
        Self::mesh_with_budget(workers, HANDOFF_RING)
    }

    /// Creates a [`mesh`](Self::mesh) in which each worker may have `budget` packets waiting, or
    /// [`HANDOFF_RING`] if that is more.
    pub fn mesh_with_budget(workers: u32, budget: usize) -> Vec<Self> {
        let budget = budget.max(HANDOFF_RING);
        let workers = workers.clamp(1, WORKERS_MAX);
        let unconnected = |own| Self {
            own,
            doorbell: Doorbell::default(),
            links: (0..workers).map(|_| CachePadded::new(None)).collect(),
            queued: 0,
            budget,
            congested: budget * RING_TO_FREE_RATIO / (RING_TO_FREE_RATIO + 1) - 2 * BURST,
            receivers: 0,
            has_outgoing: false,
            sent: Sent::default(),
            next_sender: 0,
            rung: 0,
        };
        let mut mesh: Vec<Self> = Vec::new();
        for mut new in (0..workers).map(unconnected) {
            for old in &mut mesh {
                let (to_old, from_new) = RingBuffer::new(budget);
                let (to_new, from_old) = RingBuffer::new(budget);
                new.connect(old, to_old, from_old);
                old.connect(&new, to_new, from_new);
            }
            mesh.push(new);
        }
        mesh
    }

    fn connect(
        &mut self,
        other: &Self,
        outgoing: Producer<HandoffPacket<B>>,
        incoming: Consumer<HandoffPacket<B>>,
    ) {
        if let Some(link) = self.links.get_mut(other.own as usize) {
            let doorbell = Arc::clone(&other.doorbell);
            **link = Some(Link { outgoing, queued: 0, incoming, doorbell });
        }
    }

    /// Returns the number of packet workers.
    pub fn workers(&self) -> u32 {
        u32::try_from(self.links.len()).unwrap_or(u32::MAX)
    }

    /// Returns the index of this packet worker.
    pub const fn own(&self) -> u32 {
        self.own
    }

    #[inline(always)]
    fn link(&mut self, worker: u32) -> Option<&mut Link<B>> {
        self.links.get_mut(worker as usize)?.as_mut()
    }

    /// Queues a packet for `worker`, which is notified by the next [`flush`](Self::flush).
    /// `generation` is the version of the lookup tables in this poll.
    #[inline(always)]
    pub(crate) fn give(
        &mut self,
        worker: u32,
        kind: Kind,
        generation: u64,
        buf: B,
        policy_match: Option<PolicyMatch>,
    ) {
        self.has_outgoing = true;
        if (self.has_room(worker) || self.has_room_after_recount(worker))
            && let Some(link) = self.link(worker)
            && link.outgoing.push(HandoffPacket { buf, kind, generation, policy_match }).is_ok()
        {
            link.queued += 1;
            self.queued += 1;
            self.receivers |= 1 << worker;
            self.sent.packets += 1;
        } else {
            self.sent.refused += 1;
        }
    }

    #[inline(always)]
    fn has_room(&mut self, worker: u32) -> bool {
        let free = self.budget - self.queued;
        self.link(worker).is_some_and(|link| link.queued < RING_TO_FREE_RATIO * free)
    }

    /// Recounts the packets in the rings to other workers, and returns whether another packet fits.
    /// This is needed only once in several hundred packets.
    #[inline(never)]
    fn has_room_after_recount(&mut self, worker: u32) -> bool {
        // During an overload, one recount in each poll is enough.
        if self.sent.refused == 0 {
            self.recount();
        }
        // With two workers there is no other receiver to keep room for.
        self.has_room(worker) || self.links.len() == 2 && self.queued < self.budget
    }

    fn recount(&mut self) {
        let links = self.links.iter_mut().filter_map(|link| link.as_mut());
        for link in links.filter(|link| link.queued > 0) {
            let queued = self.budget - link.outgoing.slots();
            self.queued -= link.queued - queued;
            link.queued = queued;
        }
    }

    /// Returns whether a burst from each port might not fit into the rings to other workers.
    pub(crate) fn is_congested(&mut self) -> bool {
        self.has_more_than(self.congested)
    }

    /// Returns whether the rings to other workers are halfway to being congested.
    pub(crate) fn is_busy(&mut self) -> bool {
        self.has_more_than(self.congested / 2)
    }

    fn has_more_than(&mut self, packets: usize) -> bool {
        if self.queued > packets {
            self.recount();
        }
        self.queued > packets
    }

    /// Returns whether packets were handed to other workers, or refused, since the last
    /// [`flush`](Self::flush).
    #[inline]
    pub(crate) const fn has_outgoing(&self) -> bool {
        self.has_outgoing
    }

    /// Notifies the workers that were given packets, and returns the counts since the previous
    /// call.
    pub(crate) fn flush(&mut self) -> Sent {
        self.has_outgoing = false;
        let own_bit = 1 << self.own;
        // This pairs with the fence in `silence`: either we see the cleared bit, or the receiver
        // sees our packets.
        fence(Ordering::SeqCst);
        for worker in bits(std::mem::take(&mut self.receivers)) {
            if let Some(Link { doorbell, .. }) = self.link(worker)
                && doorbell.load(Ordering::Relaxed) & own_bit == 0
            {
                doorbell.fetch_or(own_bit, Ordering::Release);
                self.rung |= 1 << worker;
            }
        }
        std::mem::take(&mut self.sent)
    }

    /// Returns the workers that may be asleep although they were given packets, one bit each. A worker
    /// does not sleep while its doorbell is set.
    #[inline]
    pub(crate) fn take_rung(&mut self) -> u32 {
        std::mem::take(&mut self.rung)
    }

    /// Returns whether no other worker has signalled packets for this worker. A signal stays set
    /// until a [`take`](Self::take) has found the sender's ring empty.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.doorbell.load(Ordering::Relaxed) == 0
    }

    /// Moves the packets that other workers have handed off to `taken`. The senders take turns of
    /// at most one burst, and the next call continues with the next sender.
    pub(crate) fn take(&mut self, taken: &mut Taken<B>) {
        let mut senders = self.doorbell.load(Ordering::Acquire);
        let (mut served, mut idle) = (0, 0);
        while senders != 0 && taken.len() < TAKEN_PER_POLL {
            let skipped = senders.rotate_right(self.next_sender).trailing_zeros();
            let sender = (self.next_sender + skipped) % WORKERS_MAX;
            self.next_sender = (sender + 1) % WORKERS_MAX;
            let before = taken.len();
            if let Some(Link { incoming, .. }) = self.link(sender)
                && let Ok(turn) = incoming.read_chunk(incoming.slots().min(BURST))
            {
                taken.extend(turn);
            }
            let (count, bit) = (taken.len() - before, 1 << sender);
            if count < BURST {
                senders &= !bit;
            }
            if count == 0 {
                idle |= bit & !served;
            }
            served |= bit;
        }
        if idle != 0 {
            self.silence(idle);
        }
    }

    /// Clears the doorbell (notification) bits of the sending workers whose rings were empty.
    fn silence(&mut self, senders: u32) {
        self.doorbell.fetch_and(!senders, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        // A sender that still saw its bit has not rung for its newest packets.
        for sender in bits(senders) {
            if self.link(sender).is_some_and(|link| !link.incoming.is_empty()) {
                self.doorbell.fetch_or(1 << sender, Ordering::Relaxed);
            }
        }
    }
}

/// Returns the positions of the bits that are set in `mask`, lowest first.
pub(crate) fn bits(mut mask: u32) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let lowest = mask.trailing_zeros();
        mask &= mask.checked_sub(1)?;
        Some(lowest)
    })
}

impl<B> fmt::Debug for Handoff<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handoff(worker {} of {})", self.own, self.links.len())
    }
}
