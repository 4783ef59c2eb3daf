//! The rings from a worker to the controller: one for events, and separate ones for punted frames.

use crate::control::command::{Retired, WorkerEvent};
use crate::control::counters::{Counters, Metric};
use crate::control::punts::{PuntClass, PuntReceiver, PuntSender, punt_rings};
use crate::control::ring::{RingReceiver, RingSender, ring};
use crate::control::tables::RateLimit;
use crate::state::fair_share::Source;
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::{Nanos, Side};
use std::net::{IpAddr, Ipv6Addr};

/// The number of events (replies, and memory to be freed) that a worker can buffer while its event
/// ring to the controller is full. The worker takes no commands while any are buffered, so a
/// controller that does not read events only blocks its own commands.
const BACKLOG: usize = 8;
/// The number of addresses whose last ARP or neighbour discovery request is remembered, to
/// rate-limit [`WorkerEvent::Resolve`].
const RESOLVE_SLOTS: usize = 16;
/// The minimum time between two requests to resolve the MAC address of one IP address.
const RESOLVE_INTERVAL_MS: u64 = 50;
/// The limit on the IPv6 hosts that peers have resolved: each of some groups of source addresses gets
/// a number of requests in each period. Unlike an IPv4 network, a /64 is never scanned to its end.
const HOST_REQUEST_GROUPS: usize = 8;
const HOST_REQUESTS_PER_PERIOD: u32 = 8;
const HOST_REQUEST_PERIOD_MS: u64 = 250;
/// The minimum time between two [`WorkerEvent::Misdirected`].
const MISDIRECTED_INTERVAL_MS: u64 = 100;

/// Creates the rings that carry events to the control thread from one of `workers` workers, with
/// room for `capacity` events besides punted frames.
#[must_use]
pub fn event_rings(capacity: usize, workers: u32) -> (EventSender, EventReceiver) {
    let (event_sender, events) = ring(capacity);
    let (punt_sender, punts) = punt_rings(workers);
    (EventSender { events: event_sender, punts: punt_sender }, EventReceiver { events, punts })
}

/// The worker's end of the rings that carry events to the control thread.
#[derive(Debug)]
pub struct EventSender {
    events: RingSender<WorkerEvent>,
    punts: PuntSender,
}

/// The control thread's end of the rings that carry a worker's events.
#[derive(Debug)]
pub struct EventReceiver {
    events: RingReceiver<WorkerEvent>,
    punts: PuntReceiver,
}

impl EventReceiver {
    /// Takes the oldest event other than a frame that the worker passed (punted) to the controller.
    pub fn pop_event(&self) -> Option<WorkerEvent> {
        self.events.pop()
    }

    /// Returns whether an event is pending, other than a frame that the worker passed (punted) to
    /// the controller.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the oldest frame of a traffic class that the worker passed (punted) to the controller.
    pub fn pop_punt(&self, class: PuntClass) -> Option<Box<[u8]>> {
        self.punts.pop(class)
    }

    /// Returns whether any frame that the worker passed (punted) to the controller is pending.
    pub fn has_punts(&self) -> bool {
        !self.punts.is_empty()
    }

    /// Takes the worker's next event or, if there is none, a frame that it passed (punted) to the
    /// controller. This suits a caller that drains all of the worker's rings.
    pub fn pop(&self) -> Option<WorkerEvent> {
        let punt = |class: PuntClass| self.pop_punt(class).map(|frame| class.event(frame));
        let any_punt = || PuntClass::ALL.into_iter().find_map(punt);
        self.pop_event().or_else(|| self.has_punts().then(any_punt)?)
    }
}

/// The worker's event output. It buffers events that must not be lost and rate-limits events that
/// repeat.
#[derive(Debug)]
pub(crate) struct EventSink {
    ring: RingSender<WorkerEvent>,
    punts: PuntSender,
    backlog: ArrayVec<WorkerEvent, BACKLOG>,
    pushed: bool,
    punted: bool,
    resolving: [Option<(Side, IpAddr, Nanos)>; RESOLVE_SLOTS],
    /// The period and the remaining requests of each group of peers.
    host_requests: Box<[(RateLimit, u32); HOST_REQUEST_GROUPS]>,
    next_misdirected: Nanos,
    polled: Nanos,
    packet_backlog: PacketBacklog,
}

/// A backlog of packets that arrived over some time but are processed at once, because the worker
/// was not polling or had queued them. Counting them as simultaneous arrivals would overestimate
/// their SA's packet rate.
#[derive(Debug, Clone, Copy, Default)]
struct PacketBacklog {
    /// The time over which the packets of a worker's backlog arrived, in nanoseconds.
    age_ns: u64,
    /// The time by which the worker will have processed the packets that accumulated while it was
    /// not polling or had queued them.
    until: Nanos,
}

impl EventSink {
    pub(crate) fn new(EventSender { events, punts }: EventSender) -> Self {
        Self {
            ring: events,
            punts,
            backlog: ArrayVec::new(),
            pushed: false,
            punted: false,
            resolving: [None; RESOLVE_SLOTS],
            host_requests: Box::default(),
            next_misdirected: Nanos::ZERO,
            polled: Nanos::ZERO,
            packet_backlog: PacketBacklog::default(),
        }
    }

    /// Records, for packet rate estimates, that the packets that the worker processes next have
    /// been accumulating since `since`.
    #[inline]
    pub(crate) fn note_backlog(&mut self, since: Nanos, now: Nanos) {
        let age_ns = now.since(since);
        if age_ns >= self.packet_backlog.age_ns || now >= self.packet_backlog.until {
            self.packet_backlog = PacketBacklog { age_ns, until: now.plus_ns(age_ns) };
        }
    }

    /// Returns the time, in nanoseconds, over which the packets that the worker is now processing
    /// accumulated, or 0 if they did not wait.
    pub(crate) fn backlog_age_ns(&self, now: Nanos) -> u64 {
        if now < self.packet_backlog.until { self.packet_backlog.age_ns } else { 0 }
    }

    /// Begins a worker's poll: notes how long packets may have accumulated, and retries the events
    /// that wait for room in the ring to the control thread.
    #[inline]
    pub(crate) fn begin(&mut self, now: Nanos) {
        let polled = std::mem::replace(&mut self.polled, now);
        if polled > Nanos::ZERO {
            self.note_backlog(polled, now);
        }
        self.pushed = false;
        self.punted = false;
        if !self.backlog.is_empty() {
            self.flush();
        }
    }

    /// Ends a worker's poll after which no traffic is expected, so that packet rate estimates do
    /// not mistake the following sleep for a time in which packets accumulated unprocessed.
    #[inline]
    pub(crate) const fn rest(&mut self) {
        self.polled = Nanos::ZERO;
    }

    /// Records that no packets accumulated at the worker's ports before `time`, so that the earlier
    /// time is not counted when packet rates are estimated.
    pub(crate) fn watched_until(&mut self, time: Nanos) {
        if self.polled > Nanos::ZERO {
            self.polled = time;
        }
    }

    /// Returns whether an event was sent to the controller since [`EventSink::begin`].
    pub(crate) fn pushed(&self) -> bool {
        self.pushed
    }

    /// Returns whether a frame was passed (punted) to the controller since [`EventSink::begin`].
    pub(crate) fn punted(&self) -> bool {
        self.punted
    }

    /// Sends the controller an event that can be repeated later if it is lost. Returns false if the
    /// ring is full.
    pub(crate) fn raise(&mut self, event: WorkerEvent, counters: &Counters) -> bool {
        let fits = self.push(event).is_ok();
        if !fits {
            counters.add(Metric::EventsDeferred, 1);
        }
        fits
    }

    /// Returns whether no replies wait for room in the event ring, so that [`EventSink::answer`] is
    /// sure to deliver.
    pub(crate) fn can_answer(&self) -> bool {
        self.backlog.is_empty()
    }

    /// Passes memory from the worker to the controller, which frees it. This counts as a call of
    /// [`EventSink::answer`], and has the same conditions.
    pub(crate) fn retire(&mut self, retired: Retired) {
        self.answer(WorkerEvent::Retired(retired));
    }

    /// Sends the controller a worker's reply to a command, now or as soon as the worker's event
    /// ring has room. The reply reuses memory that came with the command. Call this only after
    /// [`EventSink::can_answer`] returned true, and at most [`BACKLOG`] times.
    pub(crate) fn answer(&mut self, event: WorkerEvent) {
        if let Err(event) = self.push(event) {
            // The backlog is full only if the caller skipped `can_answer`. The event is then freed
            // here.
            drop(self.backlog.try_push(event));
        }
    }

    /// Copies a frame from a worker to the controller thread. The copy is the only allocation on
    /// the path of a packet.
    ///
    /// # Errors
    /// The drop reason, if the sender `source` has used up its share of the traffic class `class`;
    /// nothing is copied then.
    pub(crate) fn punt(
        &mut self,
        now: Nanos,
        class: PuntClass,
        source: Source,
        frame: &[u8],
    ) -> Result<(), DropReason> {
        self.punts.push(now, class, source, frame)?;
        self.punted = true;
        Ok(())
    }

    /// Asks the controller to resolve a MAC address, at most once per interval for each IP address.
    pub(crate) fn resolve(&mut self, side: Side, address: IpAddr, now: Nanos, counters: &Counters) {
        if let Some(at) = self.slot_to_resolve(side, address, now)
            && self.raise(WorkerEvent::Resolve { side, address }, counters)
            && let Some(slot) = self.resolving.get_mut(at)
        {
            *slot = Some((side, address, now));
        }
    }

    /// Works like [`Self::resolve`] for an IPv6 host on the inside network, within the share of `peer`.
    #[cold]
    pub(crate) fn resolve_host_v6(
        &mut self,
        peer: Ipv6Addr,
        host: IpAddr,
        now: Nanos,
        counters: &Counters,
    ) {
        if self.slot_to_resolve(Side::Inside, host, now).is_none() {
            return;
        }

        let (period, left) = &mut self.host_requests[peer.to_bits() as usize % HOST_REQUEST_GROUPS];
        if period.allows(now, HOST_REQUEST_PERIOD_MS) {
            *left = HOST_REQUESTS_PER_PERIOD;
        }
        if *left > 0 {
            *left -= 1;
            self.resolve(Side::Inside, host, now, counters);
        }
    }

    /// Returns the slot that remembers a request for `address`, unless the last request is recent.
    #[inline]
    fn slot_to_resolve(&self, side: Side, address: IpAddr, now: Nanos) -> Option<usize> {
        // The low bits distinguish the hosts of a network.
        let low = match address {
            IpAddr::V4(address) => address.to_bits() as usize,
            IpAddr::V6(address) => address.to_bits() as usize,
        };
        let at = low.wrapping_add(side.index()) % RESOLVE_SLOTS;
        let asked_recently = matches!(self.resolving.get(at), Some(Some((s, a, asked)))
            if (*s, *a) == (side, address) && now < asked.plus_ms(RESOLVE_INTERVAL_MS));
        (!asked_recently).then_some(at)
    }

    /// Reports a sample of the ESP packets that the NIC delivers to this worker although another
    /// worker has their SA.
    #[inline]
    pub(crate) fn note_misdirected(&mut self, spi: u32, now: Nanos, counters: &Counters) {
        if now >= self.next_misdirected {
            self.report_misdirected(spi, now, counters);
        }
    }

    #[cold]
    fn report_misdirected(&mut self, spi: u32, now: Nanos, counters: &Counters) {
        self.next_misdirected = now.plus_ms(MISDIRECTED_INTERVAL_MS);
        self.raise(WorkerEvent::Misdirected(spi), counters);
    }

    #[cold]
    fn flush(&mut self) {
        while let Some(event) = self.backlog.pop() {
            if let Err(event) = self.push(event) {
                self.backlog.push(event);
                return;
            }
        }
    }

    fn push(&mut self, event: WorkerEvent) -> Result<(), WorkerEvent> {
        self.ring.push(event)?;
        self.pushed = true;
        Ok(())
    }
}
