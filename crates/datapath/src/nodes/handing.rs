//! Nodes: packets whose SA is at another worker go there, and those of other workers go on here.
//!
//! ```text
//!   outside --SPI of another----------------------> bundle --> outside, from its beginning
//!   inside --> policy --SA of another, findings---> bundle --> its SA: `outbound`
//!                                                     '--other tables, no lease, a capture--> inside, from its beginning
//! ```
//!
//! Passing a packet on costs the sorting into bundles, two half bursts instead of one, and for ESP a second parse of the
//! header. Between distant cores, the workers mostly wait for the packet's cache lines and for their inboxes, even though
//! the lines are prefetched. `perf/results/README.md` has the measurements.

use crate::control::counters::Metric;
use crate::control::handoff::{Bundle, Finding, Kind, OfEachKind, Sent};
use crate::control::lease::LeaseState;
use crate::control::tables::SaRef;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::Leaving;
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::{BURST, PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet};

/// Packets taken over from other workers in one poll, or a bundle more: as many as the ports (outside, inside, and that
/// to the target on this host) bring to a worker. So if all of them poll equally often, an inbox does not fill for being
/// looked at too little.
const PACKETS_TAKEN_OVER_PER_POLL: usize = 3 * BURST;

impl<P: Port> Nodes<P> {
    /// Whether packets that come from there may be for another worker.
    #[inline]
    pub(crate) fn may_hand_on(&self, origin: Origin) -> bool {
        self.spi_mask != 0 && origin == Origin::Port
    }

    /// The other worker that an SPI names, if there is one.
    #[inline]
    pub(crate) fn other_worker_of(&self, spi: u32) -> Option<u32> {
        let worker = spi & self.spi_mask;
        (worker != self.handoff.own() && worker < self.handoff.workers()).then_some(worker)
    }

    /// Gives a frame with ESP to the worker that keeps its SA, with others of this poll.
    #[inline(always)]
    pub(crate) fn hand_on_esp(&mut self, context: &Context<'_>, worker: u32, frame: P::Buf) {
        self.handoff.give((worker, Kind::Esp), context.tables.generation, frame, None);
    }

    /// Gives packets from inside to the workers of their SAs, and protects those that stay. Leaves `leaving` empty.
    #[inline(never)]
    pub(crate) fn share_out<K: Inner>(
        &mut self,
        context: &Context<'_>,
        named: &Runs<Option<SaRef>>,
        leaving: &mut ArrayVec<Leaving<P::Buf>, BURST>,
    ) {
        let kind = if K::ETHER_TYPE == ethernet::TYPE_IPV4 { Kind::ClearV4 } else { Kind::ClearV6 };
        let (own, generation) = (self.handoff.own(), context.tables.generation);
        let (mut own_named, mut staying) = (Runs::new(), ArrayVec::new());
        for (sa, packets) in named.over(leaving) {
            let sa = sa.map(|named| self.nearest(context, named));
            let others = sa.filter(|sa| sa.worker != own && *sa != SaRef::MEMBER);
            for packet in packets {
                let (inner, Some(buf)) = (packet.inner(), packet.buf.take()) else { continue };
                if let Some(SaRef { worker, spi }) = others {
                    let finding = Some(Finding { spi, inner });
                    self.handoff.give((worker, kind), generation, buf, finding);
                } else {
                    own_named.extend(sa, 1);
                    staying.push(Leaving::new(buf, inner));
                }
            }
        }
        leaving.clear();
        self.protect::<K>(context, &own_named, &mut staying, Origin::Port);
    }

    /// The SA to use of those that may stand in for the one a policy names: this worker's own.
    #[inline]
    pub(crate) fn nearest(&self, context: &Context<'_>, named: SaRef) -> SaRef {
        let own = self.handoff.own();
        if named.worker == own { named } else { context.tables.siblings.nearest(named, own) }
    }

    /// Sends other workers what was kept for them.
    #[inline]
    pub(crate) fn send_handed_off(&mut self, context: &Context<'_>) {
        if self.handoff.has_outgoing() {
            let Sent { packets, refused } = self.handoff.flush();
            context.counters.add(Metric::HandedOff, packets as u64);
            context.counters.drop_packets(DropReason::HandoffFull, refused as u64);
        }
    }

    /// Treats what other workers handed over, in as few bursts as it can, and gives how many packets that were.
    #[inline(never)]
    pub(crate) fn take_over(&mut self, context: &Context<'_>) -> usize {
        let mut bursts: OfEachKind<P::Buf> = Default::default();
        let mut taken = 0;
        while taken < PACKETS_TAKEN_OVER_PER_POLL {
            let Some(mut bundle) = self.handoff.take() else { break };
            taken += bundle.packets.len();
            approach(&bundle);
            let Some(burst) = bursts.get_mut(bundle.kind as usize) else { break };
            if let Some(burst) = burst.as_mut().filter(|burst| burst.can_take(&bundle)) {
                burst.take_from(&mut bundle);
                self.handoff.give_back(bundle);
            } else if let Some(earlier) = burst.replace(bundle) {
                self.treat_bundle(context, earlier);
            }
        }
        context.counters.add(Metric::HandoffsReceived, taken as u64);
        bursts.into_iter().flatten().for_each(|burst| self.treat_bundle(context, burst));
        taken
    }

    fn treat_bundle(&mut self, context: &Context<'_>, mut bundle: Box<Bundle<P::Buf>>) {
        // A second time: measured, that saves an eighth where the other processor is far.
        approach(&bundle);
        let findings_hold = bundle.generation == context.tables.generation
            && context.lease == LeaseState::Valid
            && !self.io.is_tapped();
        match bundle.kind {
            Kind::Esp => {
                self.dispatch(context, Side::Outside, &mut bundle.packets, Origin::OtherWorker);
            }
            Kind::ClearV4 if findings_hold => {
                self.go_by_findings::<PackedFlow>(context, &mut bundle)
            }
            Kind::ClearV6 if findings_hold => {
                self.go_by_findings::<PackedFlowV6>(context, &mut bundle);
            }
            Kind::ClearV4 | Kind::ClearV6 => {
                self.dispatch(context, Side::Inside, &mut bundle.packets, Origin::OtherWorker);
            }
        }
        self.handoff.give_back(bundle);
    }

    /// Protects packets of which this worker would find what the other did.
    fn go_by_findings<K: Inner>(&mut self, context: &Context<'_>, bundle: &mut Bundle<P::Buf>) {
        let worker = self.handoff.own();
        let (mut named, mut leaving) = (Runs::new(), ArrayVec::new());
        for (buf, &Finding { spi, inner }) in bundle.packets.drain(..).zip(&bundle.findings) {
            named.extend(Some(SaRef { worker, spi }), 1);
            leaving.push(Leaving::new(buf, inner));
        }
        self.protect::<K>(context, &named, &mut leaving, Origin::OtherWorker);
    }
}

/// Asks for packets that another processor has: first for what describes each, then for the three lines that a short
/// one is worked on in.
fn approach<B: PacketBuf>(Bundle { kind, packets, .. }: &Bundle<B>) {
    // Headers are put in front of what is clear; of ESP the ICV lies behind.
    let third = if *kind == Kind::Esp { 128 } else { -64 };
    packets.iter().for_each(PacketBuf::approach);
    for first in packets.iter().filter_map(|packet| packet.bytes().first()) {
        for offset in [0, 64, third] {
            holdfast_crypto::prefetch_to_write(first, offset);
        }
    }
}
