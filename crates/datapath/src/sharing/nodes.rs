//! Nodes: the packet path before and after a batch's cipher.
//!
//! While a lane has batches, all packets of its direction go through it. No packet can therefore
//! overtake another, whichever SA, path or IP version each of them uses.

use super::batch::Batch;
use super::demand::{BUSY_PACKETS, Demand};
use super::group::{CipherGroup, SLOTS};
use super::lane::{Lane, Oldest};
use crate::control::command::{Retired, WorkerCommand};
use crate::control::counters::Metric;
use crate::nodes::inbound::InboundPacket;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{OutboundPacket, Places};
use crate::nodes::outer::Extras;
use crate::state::sad::Inbound;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, EtmLayout, PacketLayout, SequenceRange};
use holdfast_packet::{BURST, PacketBuf, Port, Side};

/// The average packet length from which an AEAD costs more than moving a packet between cores.
const COSTLY_BYTES: usize = 512;

/// The distance between the packets of a burst whose lengths are sampled.
const SAMPLE_STEP: usize = 7;

/// The number of batches in a lane at which a worker of a large group stops receiving. The other
/// slots are for what one more poll can add, such as fragments and packets from other workers.
const DEPTH_MAX: usize = 12;

/// A worker's state of cipher sharing. The flags are all that the usual packet path reads.
pub(crate) struct Sharing<B> {
    /// Whether packets may have to go through a lane.
    pub(crate) is_active: bool,
    /// Whether new packets must stay in the receive rings until batches have left.
    pub(crate) is_paused: bool,
    member: Option<Box<Member<B>>>,
}

struct Member<B> {
    group: CipherGroup<B>,
    inbound: Lane<B>,
    outbound: Lane<B>,
    demand: Demand,
    /// Whether a costly burst may start a lane.
    is_offering: bool,
    /// Whether the last poll found no new packets.
    was_idle: bool,
    /// The value of [`Metric::HandedOff`] after the last poll.
    handed_off: u64,
    /// The number of batches at which a lane pauses the worker.
    depth: usize,
    /// A counter that lets the members of the group take turns at getting this worker's help.
    turn: u32,
}

impl<B: PacketBuf> Member<B> {
    /// Returns the lane of the packets that arrive on `side`.
    const fn lane(&mut self, side: Side) -> &mut Lane<B> {
        match side {
            Side::Outside => &mut self.inbound,
            Side::Inside => &mut self.outbound,
        }
    }

    fn longest_lane(&self) -> usize {
        self.inbound.len().max(self.outbound.len())
    }
}

impl<B: PacketBuf> Sharing<B> {
    pub(crate) fn new(group: Option<CipherGroup<B>>) -> Self {
        let member = |group: CipherGroup<B>| Member {
            inbound: Lane::new(&group.home.inbound),
            outbound: Lane::new(&group.home.outbound),
            demand: Demand::default(),
            is_offering: false,
            was_idle: true,
            handed_off: 0,
            depth: 1,
            turn: 0,
            group,
        };
        let member = group.filter(|group| group.len() > 1).map(member).map(Box::new);
        Self { is_active: false, is_paused: false, member }
    }

    #[inline]
    pub(crate) const fn has_group(&self) -> bool {
        self.member.is_some()
    }

    pub(crate) fn has_batches(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.longest_lane() > 0)
    }

    /// Decides whether a burst from `side` goes through its lane. If so, returns whether it is worth
    /// a helper's time.
    fn admits(&mut self, side: Side, is_costly: bool) -> Option<bool> {
        let member = self.member.as_mut()?;
        let is_offered = member.is_offering && (is_costly || member.group.is_forced);
        (is_offered || member.lane(side).len() > 0).then_some(is_offered)
    }
}

/// Returns whether a sample of a burst's packets is long enough, on average, for a helper.
fn are_long<T>(packets: &[T], len: impl Fn(&T) -> usize) -> bool {
    let sample = packets.iter().step_by(SAMPLE_STEP);
    sample.len() * COSTLY_BYTES <= sample.map(len).sum()
}

impl<P: Port> Nodes<P> {
    /// Checks a burst of ESP packets for replays and queues it for decryption. Returns `false`, and
    /// changes nothing, if the burst should take the usual path.
    #[inline(never)]
    pub(crate) fn share_inbound(
        &mut self,
        context: &Context<'_>,
        places: &Places,
        arriving: &mut ArrayVec<InboundPacket<P::Buf>, BURST>,
        is_limited: bool,
    ) -> bool {
        let mut sas = places.keys().filter_map(|place| self.sad.inbound(place?));
        let is_costly = sas.any(|inbound| inbound.sa.has_separate_integrity())
            || are_long(arriving, |packet| packet.buf().map_or(0, PacketBuf::packet_len));
        drop(sas);
        let Some(is_costly) = self.sharing.admits(Side::Outside, is_costly) else { return false };
        let Some(member) = &mut self.sharing.member else { return false };
        let Some(batch) = member.inbound.newest(arriving.len(), &*self.aead) else {
            let lost = arriving.drain(..).filter_map(|packet| packet.buf).count();
            context.counters.drop_packets(DropReason::HelperStalled, lost as u64);
            return true;
        };
        batch.is_costly |= is_costly;
        batch.is_limited |= is_limited;
        for (place, packets) in places.over(arriving) {
            let inbound = place.and_then(|place| self.sad.inbound(place));
            let (Some(place), Some(Inbound { sa, .. })) = (place, inbound) else { continue };
            let (first, layout) = (batch.len(), EtmLayout::of(sa.cipher()));
            for packet in packets {
                let Some(buf) = packet.buf.take() else { continue };
                let opening = sa.prepare_as(layout, buf.bytes());
                batch.inbound.push(InboundPacket { buf: Some(buf), opening, ..*packet });
            }
            batch.end_run(first, place, || (sa.cipher().share(), 0));
        }
        self.sharing.is_paused |= member.inbound.len() > member.depth;
        true
    }

    /// Encapsulates a numbered burst and queues it for encryption. Returns `false`, and
    /// changes nothing, if the burst should take the usual path.
    #[inline(never)]
    pub(crate) fn share_outbound<K: Inner>(
        &mut self,
        context: &Context<'_>,
        places: &Places,
        numbers: &mut [SequenceRange],
        outgoing: &mut ArrayVec<OutboundPacket<P::Buf>, BURST>,
        extras: Extras,
    ) -> bool {
        let is_costly = extras.has(Extras::SEPARATE_INTEGRITY)
            || are_long(outgoing, |packet| packet.inner().len.into());
        let Some(is_costly) = self.sharing.admits(Side::Inside, is_costly) else { return false };
        self.encapsulate::<K>(context, places, numbers, outgoing, None);
        self.make_room_for_outbound(context);
        let Some(member) = &mut self.sharing.member else { return true };
        let Some(batch) = member.outbound.newest(outgoing.len(), &*self.aead) else {
            let lost = outgoing.drain(..).filter_map(|packet| packet.buf).count();
            context.counters.drop_packets(DropReason::HelperStalled, lost as u64);
            return true;
        };
        batch.is_costly |= is_costly;
        let mut packets = outgoing.drain(..);
        for (place, count) in places.iter() {
            let run = packets.by_ref().take(count).filter(|packet| packet.buf.is_some());
            let outbound = place.and_then(|place| self.sad.outbound(place));
            let (Some(place), Some(outbound)) = (place, outbound) else {
                run.for_each(drop);
                continue;
            };
            let first = batch.len();
            batch.outbound.extend(run);
            batch.end_run(first, place, || (outbound.sa.cipher().share(), outbound.outer.len()));
        }
        self.sharing.is_paused |= member.outbound.len() > member.depth;
        true
    }

    /// Encrypts and sends the oldest outbound batch if all are in use. One burst of jumbo packets can
    /// become more fragments than a lane holds.
    fn make_room_for_outbound(&mut self, context: &Context<'_>) {
        if let Some(member) = self.sharing.member.as_ref().filter(|it| it.outbound.is_full()) {
            if let Some(job) = member.group.home.outbound.take() {
                job.run_at_home(&*self.aead);
            }
            self.forward_lane(context, Side::Inside);
        }
    }

    /// Forwards the batches that are done, at the start of a poll. A worker that has no new packets,
    /// or no room for them, also runs the cipher on one of its own batches. `context.lease` must be
    /// the actual state of the lease, not adjusted for a switchover.
    #[inline(never)]
    pub(crate) fn advance_batches(&mut self, context: &Context<'_>) {
        self.forward_batches(context);
        let Some(member) = &self.sharing.member else { return };
        if (self.sharing.is_paused || member.was_idle)
            && let Some(job) = member.group.home.take()
        {
            // Frames that are ready should not wait for the cipher.
            self.io.flush();
            job.run_at_home(&*self.aead);
            self.forward_batches(context);
        }
    }

    fn forward_batches(&mut self, context: &Context<'_>) {
        Side::ALL.into_iter().for_each(|side| self.forward_lane(context, side));
        // The batches' buffers come from the budget for packets that have to wait.
        let buffers = self.free_holding_buffers();
        // New tables may name an SA whose installation is postponed, so no packet is received until
        // that command has run. A postponed `Suspend` only needs the lanes to stay empty.
        let is_draining = self.postponed.is_some();
        let awaits_command = self.events.can_answer()
            && self
                .postponed
                .as_ref()
                .is_some_and(|it| !matches!(it, WorkerCommand::Suspend { .. }));
        let Some(member) = &mut self.sharing.member else { return };
        member.is_offering &= !is_draining && !self.io.is_tapped();
        let depth = (2 * member.group.len() + 4).min(buffers / BURST / 2).clamp(1, DEPTH_MAX);
        member.depth = if is_draining { 1 } else { depth };
        self.sharing.is_paused = awaits_command || member.longest_lane() >= member.depth;
    }

    fn forward_lane(&mut self, context: &Context<'_>, side: Side) {
        for _ in 0..SLOTS {
            // The frames that were held during a switchover wait for room in the transmit ring.
            if self.io.is_retrying_outside() && !self.may_release(context) {
                return;
            }
            let Some(member) = &mut self.sharing.member else { return };
            match member.lane(side).pop(context.now) {
                Oldest::NotReady => return,
                Oldest::Abandoned(packets) => {
                    member.demand.back_off(context.now);
                    context.counters.drop_packets(DropReason::HelperStalled, packets as u64);
                }
                Oldest::Done(mut batch) => {
                    self.forward_batch(context, &mut batch);
                    if let Some(member) = &mut self.sharing.member {
                        member.lane(side).recycle(batch);
                    }
                }
            }
        }
    }

    /// Sends or accepts the packets of a batch. Accepting checks the anti-replay window again,
    /// which catches a duplicate that was in two batches.
    fn forward_batch(&mut self, context: &Context<'_>, batch: &mut Batch<P::Buf>) {
        if let Some(reason) = context.lease.refusal() {
            return context.counters.drop_packets(reason, batch.len() as u64);
        }
        self.io.mark_leased();
        if !batch.inbound.is_empty() {
            batch.prefetch();
            if batch.is_limited {
                self.charge_inbound_limits(context, &batch.places, &mut batch.inbound);
            }
            self.enter_gate(context, &batch.places, &mut batch.inbound);
        } else {
            self.send_sealed(context, &batch.places, &mut batch.outbound);
        }
    }

    /// Offers this poll's batches, and either asks for help or gives it. `received` is the number of
    /// packets that the poll took in. Returns the amount of work done or outstanding.
    #[inline(never)]
    pub(crate) fn exchange_help(&mut self, context: &Context<'_>, received: usize) -> usize {
        let Sharing { is_active, is_paused, member: Some(member) } = &mut self.sharing else {
            return 0;
        };
        for lane in [&mut member.inbound, &mut member.outbound] {
            if *is_active {
                lane.publish(&*self.aead);
            }
            if lane.has_abandoned()
                && self.events.can_answer()
                && let Some(cipher) = lane.reclaim()
            {
                self.events.retire(Retired::Cipher(cipher));
            }
        }
        if *is_paused {
            self.load.skip_poll();
        }
        let handed_off = context.counters.metric(Metric::HandedOff);
        let passed_on =
            handed_off.wrapping_sub(std::mem::replace(&mut member.handed_off, handed_off));
        let own = received.saturating_sub(passed_on as usize);
        let is_busy = own >= BUSY_PACKETS || *is_paused || self.handover.is_releasing();
        let has_batches = member.longest_lane() > 0;
        let Member { group, demand, .. } = &mut **member;
        let is_behind = demand.observe(context.now, is_busy);
        group.request_help(is_behind || has_batches);
        member.is_offering = group.is_forced
            || is_behind && demand.has_helper(context.now, || group.home.saw_helper());
        member.was_idle = own == 0 && !*is_paused;
        *is_active = member.is_offering || has_batches;
        *is_paused &= has_batches;
        // A worker's own tunnels come first.
        if is_busy || has_batches {
            return usize::from(own == 0 && (has_batches || !member.was_idle));
        }
        let Some(job) = member.group.take(member.turn) else { return 0 };
        member.turn = member.turn.wrapping_add(1);
        self.io.forget_sent_at();
        let packets = job.run(&*self.aead);
        context.counters.add(Metric::Helped, packets as u64);
        packets
    }
}
