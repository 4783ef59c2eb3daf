//! The SAs that live on this worker, and what is asked for them.

use crate::control::aggregation::frame_packets;
use crate::control::command::{Refused, Retired, SaInfo, StoppedSa, WorkerEvent};
use crate::control::counters::Counters;
use crate::control::events::EventSink;
use crate::nodes::outer::Outer;
use crate::state::rate::{Asking, RateMeter};
use crate::state::spi_table::{Place, SpiTable};
use holdfast_ipsec::{DropReason, Encapsulation, InboundSa, OutboundSa, SequenceRange, Spi};
use holdfast_packet::Nanos;
use std::mem::{offset_of, size_of};
use std::net::{IpAddr, SocketAddr};

/// Pairs of SAs one worker keeps: a hundred thousand peers behind a single queue, and some room. An
/// installation beyond it is given back as retired.
pub const SAS_PER_WORKER: usize = 131_072;

/// So many numbers of a range never count as its reserve. Otherwise an SA whose lifetime does not allow a full reserve
/// would request a grant with every packet.
const ORDINARY_NUMBERS_MIN: u64 = 1_024;

/// Time between two looks at where the packets of one SA come from.
const LOOK_MS: u64 = 500;

/// An inbound SA with the state of its horizon, in one cache line.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Inbound {
    pub(crate) sa: Box<InboundSa>,
    pub(crate) refused: Refused,
    rate: RateMeter,
    asking: Asking,
    /// The number whose packet shows that half of the way to the horizon is gone, as it was when the
    /// horizon was last set.
    ask_from: u64,
    ambiguity_raised: bool,
    use_raised: bool,
    /// Its packets come in UDP, so the peer may be behind a NAT.
    in_udp: bool,
}

impl Inbound {
    fn new(sa: Box<InboundSa>) -> Self {
        Self {
            ask_from: ask_from(&sa, sa.horizon()),
            in_udp: sa.encapsulation() != Encapsulation::Esp,
            sa,
            refused: Refused::default(),
            rate: RateMeter::default(),
            asking: Asking::default(),
            ambiguity_raised: false,
            use_raised: false,
        }
    }

    /// Notes how many of the SA's packets wait for a horizon, for its next request.
    pub(crate) fn note_waiting(&mut self, packets: u32) {
        self.asking.waiting = packets;
    }

    /// Plans the next request after a horizon was committed. The caller raises the SA's own horizon.
    pub(crate) fn note_committed(&mut self, horizon: u64) {
        self.ask_from = ask_from(&self.sa, horizon.max(self.sa.horizon()));
        self.asking.answered();
    }

    /// Requests a higher horizon if a request is due and a packet lies beyond both the SA's horizon and `committed`.
    pub(crate) fn ask_if_beyond(
        &mut self,
        committed: u64,
        now: Nanos,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        let is_beyond = self.sa.highest_authenticated() > committed.max(self.sa.horizon());
        if is_beyond && self.asking.is_due(now) {
            self.ask(now, events, counters);
        }
    }

    /// After an authentic packet, with the highest number that was authentic before it: asks for a higher
    /// horizon once half of the way is gone, or at once when the peer's numbers are already beyond it.
    ///
    /// The rate is that of packets whose numbers are higher than all before. What is replayed into the
    /// ambiguous zone, and what was lost once and comes late, is authentic too; counting it would let anybody
    /// who once listened raise the horizon by the speed of his replays, and with it the zone that the peer
    /// has to cross after the next takeover.
    ///
    /// `source` as for [`note_new`](Self::note_new).
    #[inline]
    pub(crate) fn note(
        &mut self,
        now: Nanos,
        before: u64,
        source: impl FnOnce(u64) -> Option<SocketAddr>,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        let new = usize::from(self.sa.highest_authenticated() > before);
        self.note_authentic(new, now, source, events, counters);
    }

    /// Does what [`note`](Self::note) does, for packets in a row of which `new` had higher numbers than all before.
    #[inline]
    pub(crate) fn note_authentic(
        &mut self,
        new: usize,
        now: Nanos,
        source: impl FnOnce(u64) -> Option<SocketAddr>,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        if self.sa.highest_authenticated() >= self.ask_from {
            // So it stays until the horizon is set again, whatever comes.
            self.ask_from = 0;
        }
        self.note_new(new, now, source, events, counters);
    }

    /// After authentic packets in a row, `new` of which had higher numbers than all before: asks for a higher horizon
    /// once half of the way is gone. `source` tells where the one with a given number came from, if it is among them
    /// and came in UDP.
    #[inline]
    pub(crate) fn note_new(
        &mut self,
        new: usize,
        now: Nanos,
        source: impl FnOnce(u64) -> Option<SocketAddr>,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        if new > 0 {
            if self.rate.window_is_over(now) {
                self.begin_window(now, source, events, counters);
            }
            self.rate.add_to_window(u32::try_from(new).unwrap_or(u32::MAX));
        }
        if !self.use_raised && self.sa.packets() > 0 {
            self.use_raised = events.raise(WorkerEvent::InUse { spi: self.sa.spi() }, counters);
        }
        if self.wants_more(now) {
            self.ask(now, events, counters);
        }
    }

    /// Begins to count anew, and tells when the peer is elsewhere than packets are sent to.
    #[cold]
    #[inline(never)]
    fn begin_window(
        &mut self,
        now: Nanos,
        source: impl FnOnce(u64) -> Option<SocketAddr>,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        let looks = self.looks(now);
        self.rate.begin_window(now);
        if looks
            && let Some(source) = source(self.sa.right_edge())
            && let Encapsulation::Udp { remote_port, .. } = self.sa.encapsulation()
            && source != SocketAddr::new(self.sa.remote(), remote_port)
        {
            // If it does not fit, the next look tells.
            events.raise(WorkerEvent::Moved { spi: self.sa.spi(), source }, counters);
        }
    }

    /// Whether it is to be looked where the next new packet comes from: once in [`LOOK_MS`] at most, for SAs
    /// in UDP alone, and not for all of them in one moment.
    pub(crate) fn looks(&self, now: Nanos) -> bool {
        let turn = |at: Nanos| at.plus_ms(u64::from(self.sa.spi().get()) % LOOK_MS).ms() / LOOK_MS;
        self.in_udp && self.rate.window_is_over(now) && turn(now) != turn(self.rate.window_start())
    }

    /// How many packets, at least one, may be accepted before [`note_new`](Self::note_new) is to hear of them: so
    /// that it asks when it should, not a burst later.
    #[inline]
    pub(crate) fn before_asking(&self, now: Nanos) -> usize {
        if !self.asking.is_due(now) {
            return usize::MAX;
        }
        let left = self.ask_from.saturating_sub(self.sa.right_edge());
        usize::try_from(left).unwrap_or(usize::MAX).max(1)
    }

    /// Whether a higher horizon is to be asked for now.
    #[inline]
    fn wants_more(&self, now: Nanos) -> bool {
        self.sa.right_edge() >= self.ask_from && self.asking.is_due(now)
    }

    #[cold]
    fn ask(&mut self, now: Nanos, events: &mut EventSink, counters: &Counters) {
        let event = WorkerEvent::HorizonLow {
            spi: self.sa.spi(),
            right_edge: self.sa.highest_authenticated(),
            horizon: self.sa.horizon(),
            waiting: self.asking.waiting,
            bytes: self.sa.bytes(),
            rate_pps: self.rate.pps(now, events.piled_ns(now)),
        };
        if events.raise(event, counters) {
            self.asking.asked(now);
        }
    }

    /// A packet authenticated in the ambiguous zone: says so once.
    pub(crate) fn note_ambiguity(
        &mut self,
        sequence: u64,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        if !self.ambiguity_raised {
            let event = WorkerEvent::Ambiguous { spi: self.sa.spi(), sequence };
            self.ambiguity_raised = events.raise(event, counters);
        }
    }
}

/// Less than half of the way from the highest authentic number to the horizon is left from here on.
fn ask_from(sa: &InboundSa, horizon: u64) -> u64 {
    let span = horizon.saturating_sub(sa.highest_authenticated());
    (horizon - span / 2).saturating_add(1)
}

/// An outbound SA with the state of its range in one cache line, and in another its way to the peer.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Outbound {
    pub(crate) sa: Box<OutboundSa>,
    rate: RateMeter,
    asking: Asking,
    /// See [`ask_outbound_from`].
    ask_from: u64,
    end_raised: bool,
    /// What goes in front of its packets.
    pub(crate) outer: Outer,
}

const _: () = assert!(size_of::<Option<Inbound>>() == 64);
const _: () = assert!(offset_of!(Outbound, outer) == 64);
const _: () = assert!(size_of::<Option<Outbound>>() == 128);

impl Outbound {
    fn new(id: Spi, sa: Box<OutboundSa>) -> Self {
        Self {
            ask_from: ask_outbound_from(&sa),
            outer: Outer::unknown(id, &sa),
            sa,
            rate: RateMeter::default(),
            asking: Asking::default(),
            end_raised: false,
        }
    }

    fn grant(&mut self, range: SequenceRange) {
        self.sa.grant(range);
        self.ask_from = ask_outbound_from(&self.sa);
        self.asking.answered();
    }

    /// After so many packets took a number or found none: asks for more once half is gone.
    #[inline]
    pub(crate) fn note(
        &mut self,
        packets: u32,
        now: Nanos,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        self.rate.add(packets, now);
        if self.wants_more(now) {
            self.ask(now, events, counters);
        }
    }

    /// After one packet, which found no number for the reason in `refused`, if there is one: asks for more once half is
    /// gone, or tells that the last number of all is used.
    pub(crate) fn note_one(
        &mut self,
        refused: Option<DropReason>,
        now: Nanos,
        events: &mut EventSink,
        counters: &Counters,
    ) {
        if refused == Some(DropReason::SequenceEnd) {
            self.note_end(events, counters);
        } else {
            self.note(1, now, events, counters);
        }
    }

    /// Whether more numbers are to be asked for before the last of so many packets takes one.
    #[inline]
    pub(crate) fn asks_within(&self, packets: u64, now: Nanos) -> bool {
        let next = self.sa.range().next();
        packets > 1
            && next.saturating_add(packets) > self.ask_from
            && !self.end_raised
            && self.asking.is_due(now)
    }

    /// Whether more numbers are to be asked for now.
    #[inline]
    fn wants_more(&self, now: Nanos) -> bool {
        self.sa.range().next() >= self.ask_from && !self.end_raised && self.asking.is_due(now)
    }

    #[cold]
    fn ask(&mut self, now: Nanos, events: &mut EventSink, counters: &Counters) {
        let event = WorkerEvent::RangeLow {
            id: self.outer.id(),
            next: self.sa.range().next(),
            remaining: self.sa.remaining(),
            bytes: self.sa.bytes(),
            rate_pps: self.rate.pps(now, events.piled_ns(now)),
        };
        if events.raise(event, counters) {
            self.asking.asked(now);
        }
    }

    /// The last number of all is used: says so once.
    fn note_end(&mut self, events: &mut EventSink, counters: &Counters) {
        if !self.end_raised {
            self.end_raised =
                events.raise(WorkerEvent::SequenceEnd { id: self.outer.id() }, counters);
        }
    }
}

/// Returns the number at which half of an SA's range is gone, without counting its reserve.
fn ask_outbound_from(sa: &OutboundSa) -> u64 {
    let len = sa.range().len();
    let ordinary = len
        .saturating_sub(sa.reserve().into())
        .max(len.min(ORDINARY_NUMBERS_MIN / frame_packets() as u64));
    sa.range().next().saturating_add(ordinary.div_ceil(2))
}

/// The next places to look at in the two tables.
#[derive(Debug, Clone, Copy, Default)]
struct Cursors {
    inbound: usize,
    outbound: usize,
}

/// The SAs of one worker, inbound by SPI, outbound by the name of their pair.
#[derive(Debug)]
pub(crate) struct Sad {
    inbound: SpiTable<Inbound>,
    outbound: SpiTable<Outbound>,
    /// Where emptying the tables has got to. Meanwhile no SA is found.
    clearing: Option<Cursors>,
}

impl Sad {
    /// For so many pairs, whose SPIs have `worker_bits` low bits in common.
    pub(crate) fn new(pairs: usize, worker_bits: u32) -> Self {
        Self {
            inbound: SpiTable::new(pairs, worker_bits),
            outbound: SpiTable::new(pairs, worker_bits),
            clearing: None,
        }
    }

    /// Asks for what [`find_inbound`](Self::find_inbound) will read first, so that the misses of many SAs
    /// overlap.
    #[inline]
    pub(crate) fn approach_inbound(&self, spi: u32) {
        self.inbound.approach(spi);
    }

    /// Asks for what [`find_outbound`](Self::find_outbound) will read first, so that the misses of many SAs overlap.
    #[inline]
    pub(crate) fn approach_outbound(&self, id: Spi) {
        self.outbound.approach(id.get());
    }

    /// Where the inbound SA of an SPI is; valid until the next command.
    #[inline]
    pub(crate) fn find_inbound(&self, spi: u32) -> Option<Place> {
        let place = if self.clearing.is_some() { None } else { self.inbound.find(spi) };
        // Whoever finds one reads it, though perhaps after many others.
        place.inspect(|place| self.inbound.prefetch(*place))
    }

    #[inline]
    pub(crate) fn inbound(&self, place: Place) -> Option<&Inbound> {
        self.inbound.at(place)
    }

    #[inline]
    pub(crate) fn inbound_mut(&mut self, place: Place) -> Option<&mut Inbound> {
        self.inbound.at_mut(place)
    }

    /// Where the outbound SA of a pair is; valid until the next command.
    #[inline]
    pub(crate) fn find_outbound(&self, id: Spi) -> Option<Place> {
        let place = if self.clearing.is_some() { None } else { self.outbound.find(id.get()) };
        place.inspect(|place| self.outbound.prefetch(*place))
    }

    #[inline]
    pub(crate) fn outbound(&self, place: Place) -> Option<&Outbound> {
        self.outbound.at(place)
    }

    #[inline]
    pub(crate) fn outbound_mut(&mut self, place: Place) -> Option<&mut Outbound> {
        self.outbound.at_mut(place)
    }

    /// Gives back the SA replaced, or the one there is no room for.
    pub(crate) fn install_inbound(&mut self, sa: Box<InboundSa>) -> Option<Retired> {
        let old = self.inbound.insert(sa.spi(), Inbound::new(sa)).unwrap_or_else(Some);
        old.map(|old| Retired::Inbound(old.sa))
    }

    /// Gives back the SA replaced, or the one there is no room for.
    pub(crate) fn install_outbound(&mut self, id: Spi, sa: Box<OutboundSa>) -> Option<Retired> {
        let old = self.outbound.insert(id, Outbound::new(id, sa)).unwrap_or_else(Some);
        old.map(|old| Retired::Outbound(old.sa))
    }

    pub(crate) fn remove_inbound(&mut self, spi: Spi) -> Option<Retired> {
        self.inbound.remove(spi).map(|old| Retired::Inbound(old.sa))
    }

    pub(crate) fn remove_outbound(&mut self, id: Spi) -> Option<Retired> {
        self.outbound.remove(id).map(|old| Retired::Outbound(old.sa))
    }

    pub(crate) fn grant(&mut self, id: Spi, range: SequenceRange) {
        if let Some(outbound) = self.outbound.get_mut(id) {
            outbound.grant(range);
        }
    }

    pub(crate) fn inbound_by_spi(&mut self, spi: Spi) -> Option<&mut Inbound> {
        self.inbound_mut(self.find_inbound(spi.get())?)
    }

    /// The peer of a pair is elsewhere now.
    pub(crate) fn redirect(&mut self, id: Spi, remote: IpAddr, encapsulation: Encapsulation) {
        if let Some(inbound) = self.inbound.get_mut(id) {
            inbound.sa.redirect(remote, encapsulation);
            inbound.in_udp = encapsulation != Encapsulation::Esp;
        }
        if let Some(outbound) = self.outbound.get_mut(id) {
            outbound.sa.redirect(remote, encapsulation);
            outbound.outer = Outer::unknown(id, &outbound.sa);
        }
    }

    /// Hides all SAs at once; [`Sad::clear_step`] then gives them back one by one.
    pub(crate) fn begin_clear(&mut self) {
        self.clearing = Some(Cursors::default());
    }

    pub(crate) fn is_clearing(&self) -> bool {
        self.clearing.is_some()
    }

    /// One SA out; `None` when the tables are empty, and then they serve again.
    pub(crate) fn clear_step(&mut self) -> Option<Retired> {
        let cursors = self.clearing.as_mut()?;
        if let Some(old) = self.inbound.pop_from(&mut cursors.inbound) {
            return Some(Retired::Inbound(old.sa));
        }
        if let Some(old) = self.outbound.pop_from(&mut cursors.outbound) {
            return Some(Retired::Outbound(old.sa));
        }
        self.clearing = None;
        None
    }

    /// The pairs in `count` places from place `first` on that had packets, and where to go on; `None`
    /// at the end.
    pub(crate) fn stopped(&self, first: usize, count: usize) -> (Vec<StoppedSa>, Option<usize>) {
        let next = first.saturating_add(count);
        let mut stopped = Vec::new();
        for (id, inbound, outbound) in (first..next).flat_map(|slot| self.pairs_at(slot)) {
            let used = inbound.is_some_and(|inbound| inbound.sa.packets() > 0)
                || outbound.is_some_and(|outbound| outbound.sa.packets() > 0);
            if used {
                stopped.push(StoppedSa {
                    id,
                    outbound_next: outbound.map(|outbound| outbound.sa.range().next()),
                    edge: inbound.map(|inbound| inbound.sa.replay_edge()),
                });
            }
        }
        // Both tables have equally many places.
        (stopped, Some(next).filter(|next| *next < self.inbound.places()))
    }

    /// The pair in a place of the inbound table, and the one in the same place of the outbound table
    /// when that has no inbound SA.
    fn pairs_at(
        &self,
        slot: usize,
    ) -> impl Iterator<Item = (Spi, Option<&Inbound>, Option<&Outbound>)> {
        let whole = self.inbound.entry(slot);
        let alone = self.outbound.entry(slot).filter(|(id, _)| self.inbound.get(*id).is_none());
        let whole = whole.map(|(id, inbound)| (id, Some(inbound), self.outbound.get(id)));
        whole.into_iter().chain(alone.map(|(id, outbound)| (id, None, Some(outbound))))
    }

    /// How far a pair has been used, when its inbound SA is here.
    pub(crate) fn info(&self, id: Spi) -> Option<SaInfo> {
        let inbound = self.inbound.get(id)?;
        let outbound = self.outbound.get(id).map(|outbound| &outbound.sa);
        Some(SaInfo {
            id,
            inbound_packets: inbound.sa.packets(),
            inbound_bytes: inbound.sa.bytes(),
            inbound_missing: inbound.sa.missing(),
            inbound_refused: inbound.refused,
            right_edge: inbound.sa.right_edge(),
            horizon: inbound.sa.horizon(),
            outbound_packets: outbound.map_or(0, |sa| sa.packets()),
            outbound_bytes: outbound.map_or(0, |sa| sa.bytes()),
            outbound_remaining: outbound.map_or(0, |sa| sa.remaining()),
        })
    }
}
