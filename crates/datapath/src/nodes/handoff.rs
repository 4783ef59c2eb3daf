//! Nodes: hands packets off to the worker that has their SA, and processes packets from other
//! workers.
//!
//! ```text
//!   outside --SPI of another worker-----------------> ring --> outside, from the start
//!   inside --> policy --other worker's SA and match-> ring --> that SA: `outbound`
//!                                                       '--tables changed, no lease, or capture
//!                                                            --> inside, from the start
//!   fragment --another worker reassembles it--------> ring --> as if from that worker's port
//! ```
//!
//! A handoff costs a slot in a ring, two half bursts instead of one, and for ESP a second parse of
//! the header. Between distant cores, the workers mostly wait for the packet's cache lines and for
//! their rings, even though the lines are prefetched. The `graph` benchmark measures this with
//! `--handing`.

use crate::control::counters::Metric;
use crate::control::handoff::{HandoffPacket, Kind, PolicyMatch, Sent, Taken};
use crate::control::lease::LeaseState;
use crate::control::tables::SaRef;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::OutboundPacket;
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::{BURST, PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet};

/// The longest time for which a worker on a shared interface leaves frames in the kernel because
/// another worker is behind. It covers a time slice of the scheduler, but not a worker that is stuck.
const CONGESTION_WAIT_MS: u64 = 10;

/// A burst of packets of one kind, such as ESP, that other workers handed off to this worker.
struct HandoffBurst<B> {
    kind: Kind,
    /// The version of the shared lookup tables that the workers used when they handed off these
    /// packets.
    generation: u64,
    packets: ArrayVec<B, BURST>,
    /// The sending worker's SPD lookup result for each handed-off packet, if these are cleartext
    /// packets to encrypt.
    policy_matches: ArrayVec<PolicyMatch, BURST>,
}

impl<B> HandoffBurst<B> {
    fn new() -> Self {
        Self {
            kind: Kind::Esp,
            generation: 0,
            packets: ArrayVec::new(),
            policy_matches: ArrayVec::new(),
        }
    }
}

impl<P: Port> Nodes<P> {
    /// Returns whether packets from `origin` (a network port or another worker) may be handed off
    /// to another worker.
    #[inline]
    pub(crate) fn may_hand_off(&self, origin: Origin) -> bool {
        self.spi_mask != 0 && origin == Origin::Port
    }

    /// Returns whether this worker should leave new frames in the kernel until the other workers have
    /// caught up. The kernel's queue for a shared interface is far longer than the rings between workers,
    /// and a few merged frames fill a ring.
    #[inline(never)]
    pub(crate) fn waits_for_receivers(&mut self, context: &Context<'_>) -> bool {
        if !context.tables.member.is_shared.contains(&true) || !self.handoff.is_congested() {
            self.congested_since = None;
            return false;
        }
        context.now.ms_since(*self.congested_since.get_or_insert(context.now)) < CONGESTION_WAIT_MS
    }

    /// Returns the worker whose index is encoded in an SPI, if that is an existing worker other
    /// than this one.
    #[inline]
    pub(crate) fn other_worker_of(&self, spi: u32) -> Option<u32> {
        let worker = spi & self.spi_mask;
        (worker != self.handoff.own() && worker < self.handoff.workers()).then_some(worker)
    }

    /// Queues an ESP frame for the worker that has its SA.
    #[inline(always)]
    pub(crate) fn hand_off_esp(&mut self, context: &Context<'_>, worker: u32, frame: P::Buf) {
        self.handoff.give(worker, Kind::Esp, context.tables.generation, frame, None);
    }

    /// Hands packets from inside off to the workers that have their SAs, and encrypts the remaining
    /// packets. Leaves `outgoing` empty.
    #[inline(never)]
    pub(crate) fn hand_off_or_encrypt<K: Inner>(
        &mut self,
        context: &Context<'_>,
        named: &Runs<Option<SaRef>>,
        outgoing: &mut ArrayVec<OutboundPacket<P::Buf>, BURST>,
    ) {
        let kind = if K::ETHER_TYPE == ethernet::TYPE_IPV4 { Kind::ClearV4 } else { Kind::ClearV6 };
        let (own, generation) = (self.handoff.own(), context.tables.generation);
        let (mut own_named, mut staying) = (Runs::new(), ArrayVec::new());
        let [_, is_shared] = context.tables.member.is_shared;
        for (sa, packets) in named.over(outgoing) {
            let sa = sa.map(|named| self.nearest(context, named));
            let others = sa.filter(|sa| sa.worker != own && *sa != SaRef::MEMBER);
            if is_shared
                && let Some(sa) = others
                && let Some(buf) = packets.first().and_then(|packet| packet.buf.as_ref())
            {
                self.steer(context, buf.bytes(), sa);
            }
            for packet in packets {
                let (inner, Some(buf)) = (packet.inner(), packet.buf.take()) else { continue };
                if let Some(SaRef { worker, slot }) = others {
                    let policy_match = Some(PolicyMatch { slot, inner });
                    self.handoff.give(worker, kind, generation, buf, policy_match);
                } else {
                    own_named.extend(sa, 1);
                    staying.push(OutboundPacket::new(buf, inner));
                }
            }
        }
        outgoing.clear();
        self.protect::<K>(context, &own_named, &mut staying, &[], Origin::Port);
    }

    /// Returns this worker's own SA for the same traffic as the SA that a security policy selected,
    /// or the selected SA if there is none.
    #[inline]
    pub(crate) fn nearest(&self, context: &Context<'_>, named: SaRef) -> SaRef {
        let own = self.handoff.own();
        if named.worker == own { named } else { context.tables.siblings.nearest(named, own) }
    }

    /// Returns the pair for the same traffic as `named` whose inbound SA is on this worker, or `named`
    /// if there is none.
    pub(crate) fn decrypted_here(&self, context: &Context<'_>, named: SaRef) -> SaRef {
        let mut pairs = context.tables.siblings.group_of(named).iter().copied();
        pairs.find(|pair| self.sad.peek_inbound(pair.slot).is_some()).unwrap_or(named)
    }

    /// Notifies the other workers to which this worker has handed off packets, and counts those
    /// packets.
    #[inline]
    pub(crate) fn send_handed_off(&mut self, context: &Context<'_>) {
        if self.handoff.has_outgoing() {
            let Sent { packets, refused } = self.handoff.flush();
            context.counters.add(Metric::HandedOff, packets as u64);
            context.counters.drop_packets(DropReason::HandoffFull, refused as u64);
        }
    }

    /// Processes the packets from other workers in as few bursts as possible, and returns their
    /// number, or 1 if there are none yet but the doorbell is still set.
    #[inline(never)]
    pub(crate) fn receive_handoffs(&mut self, context: &Context<'_>) -> usize {
        let mut taken = Taken::new();
        self.handoff.take(&mut taken);
        let count = taken.len();
        context.counters.add(Metric::HandoffsReceived, count as u64);
        prefetch(taken.iter().map(|parcel| (&parcel.buf, parcel.kind)));
        // Separate variables, because building an array would copy all of their unused room.
        let (mut esp, mut clear_v4, mut clear_v6) =
            (HandoffBurst::new(), HandoffBurst::new(), HandoffBurst::new());
        let (mut outside_fragments, mut inside_fragments) =
            (HandoffBurst::new(), HandoffBurst::new());
        let mut bundles: [_; Kind::COUNT] =
            [&mut esp, &mut clear_v4, &mut clear_v6, &mut outside_fragments, &mut inside_fragments];
        for HandoffPacket { buf, kind, generation, policy_match } in taken.drain(..) {
            let Some(bundle) = bundles.get_mut(kind as usize) else {
                self.receive_flow_end(context, &buf);
                continue;
            };
            if bundle.packets.is_full() || bundle.generation != generation {
                self.process_handoff_burst(context, bundle);
            }
            (bundle.kind, bundle.generation) = (kind, generation);
            bundle.packets.push(buf);
            if let Some(policy_match) = policy_match {
                bundle.policy_matches.push(policy_match);
            }
        }
        bundles.into_iter().for_each(|bundle| self.process_handoff_burst(context, bundle));
        count.max((!self.handoff.is_empty()).into())
    }

    /// Processes a burst of packets that other workers handed off, and leaves it empty.
    fn process_handoff_burst(&mut self, context: &Context<'_>, bundle: &mut HandoffBurst<P::Buf>) {
        if bundle.packets.is_empty() {
            return;
        }
        // Prefetching a second time was measured to save an eighth when the other core is distant.
        prefetch(bundle.packets.iter().map(|buf| (buf, bundle.kind)));
        let findings_hold = bundle.generation == context.tables.generation
            && context.lease == LeaseState::Valid
            && !self.io.is_tapped();
        let packets = &mut bundle.packets;
        match bundle.kind {
            Kind::Esp => self.dispatch(context, Side::Outside, packets, Origin::OtherWorker),
            Kind::ClearV4 if findings_hold => {
                self.encrypt_with_policy_matches::<PackedFlow>(context, bundle)
            }
            Kind::ClearV6 if findings_hold => {
                self.encrypt_with_policy_matches::<PackedFlowV6>(context, bundle)
            }
            Kind::ClearV4 | Kind::ClearV6 => {
                self.dispatch(context, Side::Inside, packets, Origin::OtherWorker);
            }
            // The reassembled packet may have to cross again. Its fragments stay, because all
            // workers hash alike.
            Kind::OutsideFragment => self.dispatch(context, Side::Outside, packets, Origin::Port),
            Kind::InsideFragment => self.dispatch(context, Side::Inside, packets, Origin::Port),
            Kind::FlowEnd => {}
        }
        bundle.packets.clear();
        bundle.policy_matches.clear();
    }

    /// Encrypts packets that another worker handed off, using that worker's SPD lookup results,
    /// which must still be valid.
    fn encrypt_with_policy_matches<K: Inner>(
        &mut self,
        context: &Context<'_>,
        bundle: &mut HandoffBurst<P::Buf>,
    ) {
        let worker = self.handoff.own();
        let (mut named, mut outgoing) = (Runs::new(), ArrayVec::new());
        for (buf, &PolicyMatch { slot, inner }) in
            bundle.packets.drain(..).zip(&bundle.policy_matches)
        {
            named.extend(Some(SaRef { worker, slot }), 1);
            outgoing.push(OutboundPacket::new(buf, inner));
        }
        self.protect::<K>(context, &named, &mut outgoing, &[], Origin::OtherWorker);
    }
}

/// Prefetches packets that are in another core's cache: first the metadata of each, then the three
/// cache lines that the processing of a short packet touches.
fn prefetch<'a, B: PacketBuf + 'a>(packets: impl Iterator<Item = (&'a B, Kind)> + Clone) {
    packets.clone().for_each(|(packet, _)| packet.prefetch());
    for (packet, kind) in packets {
        let Some(first) = packet.bytes().first() else { continue };
        // Headers are put in front of a clear packet, whereas the ICV of ESP is at the end.
        let third = if kind == Kind::Esp { 128 } else { -64 };
        for offset in [0, 64, third] {
            holdfast_crypto::prefetch_to_write(first, offset);
        }
    }
}
