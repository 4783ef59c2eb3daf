//! Node: holds decrypted packets until a majority of the members has their sequence numbers
//! (invariant 2, "commit before use").
//!
//! ```text
//!   authentic --> mark written --> one FIFO per worker --released--> `accept`
//!                      '--- gate open, or SA exempt -----------------^
//! ```
//!
//! The gate comes before the anti-replay window, the access rules and everything else that a packet
//! can cause, so no path bypasses it. An SA's packets stay in order. A long queue is released over
//! several polls (see [`super::backlog`]).

use crate::capture::Captured;
use crate::control::counters::Metric;
use crate::control::lease::LeaseState;
use crate::control::mark_cells::MarkCells;
use crate::nodes::inbound::InboundPacket;
use crate::state::holding::{prefault, room};
use crate::state::runs::Runs;
use crate::state::sad::Sad;
use crate::state::spi_table::Place;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::{DropReason, ICV_LEN, Spi};
use holdfast_packet::{BURST, PacketBuf, Port};
use std::collections::VecDeque;
use std::sync::Arc;

/// The largest number of released packets that a worker processes in a single poll.
const SHORT_BACKLOG_PACKETS: usize = 1_024;

/// The number of bursts that one poll takes from a longer backlog. It is more than a poll receives,
/// so that the backlog shrinks.
const RELEASED_BURSTS_PER_POLL: usize = 4;

/// The number of released packets that are processed together. If the port refuses them, half a
/// burst of room remains for other traffic.
const RELEASED_TOGETHER: usize = BURST / 2;

/// The maximum number of waiting packets that one poll drops.
const DROPPED_PER_POLL: usize = 1_024;

/// The longest wait. TCP has retransmitted by then.
const TIMEOUT_MS: u32 = 1_000;

#[derive(Debug)]
struct Waiting<B> {
    /// The packet, which has no buffer if it has left early because its SA became exempt.
    packet: InboundPacket<B>,
    place: Place,
    since_ms: u32,
    /// The packet capture's copy of the packet as it was received.
    copy: Option<Box<Captured>>,
}

/// Packets that leave the gate together. A packet that is being captured is alone.
struct Leaving<B> {
    places: Runs<Option<Place>>,
    burst: ArrayVec<InboundPacket<B>, RELEASED_TOGETHER>,
    copy: Option<Box<Captured>>,
}

impl<B: PacketBuf> Leaving<B> {
    #[inline]
    fn has_room_for(&self, waiting: &Waiting<B>) -> bool {
        self.burst.is_empty()
            || !self.burst.is_full() && self.copy.is_none() && waiting.copy.is_none()
    }

    #[inline]
    fn push(&mut self, place: Place, packet: InboundPacket<B>, copy: Option<Box<Captured>>) {
        self.places.extend(Some(place), 1);
        self.burst.push(packet);
        self.copy = copy;
    }
}

/// The authentic packets that wait for the replication of their marks.
#[derive(Debug)]
pub(crate) struct Gate<B> {
    cells: Arc<MarkCells>,
    queue: VecDeque<Waiting<B>>,
    /// The ticket of the oldest packet.
    head: u64,
    /// The ticket before which packets may pass, as of this poll.
    released: u64,
    /// The ticket before which packets are dropped.
    discarded: u64,
    /// The tickets before which the two steps of [`Self::prefetch`] are done.
    prefetched: [u64; 2],
    /// The ticket from which the queue may have packets of SAs that have become exempt.
    exempt_from: Option<u64>,
    /// Whether this poll has queued packets.
    pub(crate) has_queued: bool,
}

impl<B: PacketBuf> Gate<B> {
    pub(crate) fn new(packets: usize, cells: Arc<MarkCells>) -> Self {
        let queue = VecDeque::with_capacity(packets);
        Self {
            cells,
            queue,
            head: 0,
            released: 0,
            discarded: 0,
            prefetched: [0; 2],
            exempt_from: None,
            has_queued: false,
        }
    }

    pub(crate) fn prefault(&mut self) {
        prefault(&mut self.queue);
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns the ticket of the next packet.
    #[inline]
    pub(crate) fn tail(&self) -> u64 {
        self.head + self.queue.len() as u64
    }

    /// Returns whether packets may leave, as of the last poll.
    pub(crate) fn is_releasing(&self) -> bool {
        self.head < self.released || self.exempt_from.is_some()
    }

    /// Returns whether the next poll would release or drop packets.
    pub(crate) fn has_work(&self, term: u64) -> bool {
        self.exempt_from.is_some()
            || self.head < self.cells.released(term).max(self.discarded).min(self.tail())
    }

    /// Drops all waiting packets during the next polls.
    pub(crate) fn discard_all(&mut self) {
        (self.discarded, self.released) = (self.tail(), 0);
    }

    /// Attaches the packet capture's copy to the newest packet.
    pub(crate) fn watch_newest(&mut self, copy: Box<Captured>) {
        if let Some(newest) = self.queue.back_mut() {
            newest.copy = Some(copy);
        }
    }

    /// Removes and returns the packet capture's copies of all waiting packets.
    pub(crate) fn take_copies(&mut self) -> impl Iterator<Item = Box<Captured>> {
        self.queue.iter_mut().filter_map(|waiting| waiting.copy.take())
    }

    /// Prefetches the next released packets, which have left the CPU caches while waiting. A buffer's
    /// metadata says where its packet lies, so the metadata is fetched one step earlier.
    fn prefetch(&mut self, sad: &Sad) {
        let Self { queue, head, released, prefetched: [early, late], .. } = self;
        let next = |done: &mut u64, bursts: usize| {
            let from = done.saturating_sub(*head) as usize;
            let to = (released.saturating_sub(*head) as usize).min(bursts * RELEASED_TOGETHER);
            *done = *head + to.max(from) as u64;
            queue.range(from.min(to)..to)
        };
        next(early, 3).for_each(|Waiting { packet, place, .. }| {
            packet.buf().into_iter().for_each(B::prefetch);
            sad.prefetch_inbound(*place);
        });
        next(late, 2).filter_map(|it| it.packet.buf()).for_each(|buf| {
            // The inner headers follow the ESP header, and the trailer precedes the ICV.
            let esp = buf.bytes();
            let trailer = esp.get(esp.len().wrapping_sub(ICV_LEN + 1));
            esp.first().into_iter().for_each(|first| prefetch_near(first, 2));
            trailer.into_iter().for_each(|trailer| prefetch_near(trailer, 1));
        });
    }

    /// Takes the packets of exempt SAs from the next part of the queue.
    #[cold]
    fn take_exempt(&mut self, sad: &mut Sad, leaving: &mut Leaving<B>) {
        let Some(mut ticket) = self.exempt_from.map(|from| from.max(self.head)) else { return };
        for waiting in self.queue.iter_mut().skip((ticket - self.head) as usize).take(BURST) {
            if !leaving.has_room_for(waiting) {
                break;
            }
            let is_exempt = sad.inbound(waiting.place).is_some_and(|inbound| inbound.is_exempt);
            if is_exempt && waiting.packet.buf.is_some() && sad.end_wait(waiting.place, ticket) {
                leaving.push(waiting.place, waiting.packet.take(), waiting.copy.take());
            }
            ticket += 1;
        }
        self.exempt_from = (ticket < self.tail()).then_some(ticket);
    }
}

impl<P: Port> Nodes<P> {
    /// Writes the marks of a burst of decrypted packets, and queues or accepts the packets.
    #[inline(never)]
    pub(crate) fn enter_gate(
        &mut self,
        context: &Context<'_>,
        places: &Runs<Option<Place>>,
        burst: &mut [InboundPacket<P::Buf>],
    ) {
        let mut are_exempt = true;
        for (place, packets) in places.over(burst) {
            let highest = packets.iter().fold(0, |most, it| it.sequence().unwrap_or(0).max(most));
            if let Some(place) = place.filter(|_| highest > 0)
                && let Some(inbound) = self.sad.inbound_mut(place)
            {
                self.gate.cells.write(place.index(), inbound.sa.note_authenticated(highest));
                are_exempt &= inbound.skips_gate();
            }
        }
        if are_exempt
            || self.gate.queue.is_empty()
                && self.gate.tail() < self.gate.cells.released(self.sad.term())
        {
            self.accept_decrypted(context, places, burst);
        } else {
            self.queue_decrypted(context, places, burst);
        }
    }

    #[inline(never)]
    fn queue_decrypted(
        &mut self,
        context: &Context<'_>,
        places: &Runs<Option<Place>>,
        burst: &mut [InboundPacket<P::Buf>],
    ) {
        let budget = self.gate.len() + self.free_holding_buffers();
        let Self { gate, sad, .. } = self;
        let (budget, before) = (budget.min(gate.queue.capacity()), gate.len());
        let (since_ms, mut rest) = (context.now.ms() as u32, Runs::new());
        for (place, packets) in places.over(burst) {
            let inbound = place.and_then(|place| sad.inbound_mut(place));
            let Some((place, inbound)) = place.zip(inbound.filter(|it| !it.skips_gate())) else {
                rest.extend(place, packets.len());
                continue;
            };
            let mut room = room(inbound.waiting as usize, budget - gate.len());
            let mut has_rest = false;
            for packet in packets.iter_mut() {
                if packet.sequence().is_none_or(|sequence| sequence <= inbound.sa.floor()) {
                    // The SA rejects the packet, and names the reason.
                    has_rest = true;
                } else if room > 0 {
                    gate.queue.push_back(Waiting {
                        packet: packet.take(),
                        place,
                        since_ms,
                        copy: None,
                    });
                    inbound.waiting += 1;
                    room -= 1;
                } else {
                    packet.opening = Err(DropReason::HorizonExceeded);
                    has_rest = true;
                }
            }
            rest.extend(has_rest.then_some(place), packets.len());
        }
        if gate.len() > before {
            gate.cells.publish(gate.tail());
            gate.has_queued = true;
            context.counters.add(Metric::Ahead, (gate.len() - before) as u64);
        }
        if rest.keys().any(|place| place.is_some()) {
            self.accept_decrypted(context, &rest, burst);
        }
    }

    /// Lets an SA's packets pass without waiting, or makes them wait again.
    pub(crate) fn set_exempt(&mut self, spi: Spi, is_exempt: bool) {
        let Some(inbound) = self.sad.inbound_by_spi(spi) else { return };
        inbound.is_exempt = is_exempt;
        if is_exempt && inbound.waiting > 0 {
            self.gate.exempt_from = Some(self.gate.head);
        }
    }

    /// Processes the released packets, and returns their number. `context.lease` must be the actual
    /// state of the ownership lease, not adjusted for a handover.
    #[inline]
    pub(crate) fn poll_gate(&mut self, context: &Context<'_>) -> usize {
        if self.gate.queue.is_empty() && !self.backlog.is_draining() {
            return 0;
        }
        self.release_waiting(context)
    }

    #[inline(never)]
    fn release_waiting(&mut self, context: &Context<'_>) -> usize {
        if !self.handover.delivers_decrypted() || context.lease != LeaseState::Valid {
            self.gate.discard_all();
        } else {
            self.io.mark_leased();
            self.gate.released = self.gate.cells.released(self.sad.term()).min(self.gate.tail());
        }
        let mut packets = self.drop_overdue(context);
        let is_discarding = packets == DROPPED_PER_POLL;
        self.plan_retries(context);
        let is_short = self.gate.released <= self.gate.head + SHORT_BACKLOG_PACKETS as u64;
        let most = if is_short { SHORT_BACKLOG_PACKETS } else { RELEASED_BURSTS_PER_POLL * BURST };
        for _ in 0..most / RELEASED_TOGETHER {
            if is_discarding || !self.gate.is_releasing() || !self.may_release(context) {
                break;
            }
            let mut leaving = Leaving { places: Runs::new(), burst: ArrayVec::new(), copy: None };
            if self.gate.head < self.gate.released {
                self.gate.prefetch(&self.sad);
                self.take_released(context, &mut leaving);
            } else {
                self.gate.take_exempt(&mut self.sad, &mut leaving);
            }
            let Leaving { places, burst, copy } = &mut leaving;
            packets += burst.len().max(1);
            self.prefetch_inbound_sas(places);
            match copy.take() {
                None => self.accept_decrypted(context, places, burst),
                Some(copy) => self
                    .watch(context, copy, |nodes| nodes.accept_decrypted(context, places, burst)),
            }
        }
        if self.gate.queue.is_empty() {
            // This restarts the ring at its first slot, which is probably still cached.
            self.gate.queue.clear();
            self.gate.exempt_from = None;
        }
        packets
    }

    #[inline]
    fn take_released(&mut self, context: &Context<'_>, leaving: &mut Leaving<P::Buf>) {
        for ticket in (self.gate.head..self.gate.released).take(RELEASED_TOGETHER) {
            let Some(waiting) = self.gate.queue.pop_front_if(|it| leaving.has_room_for(it)) else {
                return;
            };
            self.gate.head += 1;
            if waiting.packet.buf.is_some() && self.sad.end_wait(waiting.place, ticket) {
                leaving.push(waiting.place, waiting.packet, waiting.copy);
            } else {
                self.drop_waiting(context, waiting);
            }
        }
    }

    /// Drops the oldest packets if they are discarded or too old, and returns their number.
    fn drop_overdue(&mut self, context: &Context<'_>) -> usize {
        for dropped in 0..DROPPED_PER_POLL {
            let (ticket, discarded) = (self.gate.head, self.gate.discarded);
            let is_overdue = |it: &mut Waiting<_>| {
                ticket < discarded
                    || (context.now.ms() as u32).wrapping_sub(it.since_ms) > TIMEOUT_MS
            };
            let Some(waiting) = self.gate.queue.pop_front_if(is_overdue) else { return dropped };
            self.gate.head += 1;
            if waiting.packet.buf.is_some() {
                self.sad.end_wait(waiting.place, ticket);
            }
            self.drop_waiting(context, waiting);
        }
        DROPPED_PER_POLL
    }

    #[cold]
    fn drop_waiting(
        &mut self,
        context: &Context<'_>,
        Waiting { packet, copy, .. }: Waiting<P::Buf>,
    ) {
        if packet.buf.is_some() {
            context.drop_packet(DropReason::HorizonExceeded);
        }
        if let (Some(copy), Some((tap, _))) = (copy, self.io.tap()) {
            tap.settle(copy, Some(DropReason::HorizonExceeded));
        }
    }
}
