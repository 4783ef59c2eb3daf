//! Node: records the FINs and resets of targets in the flow table.
//!
//! A flow is in the table of the worker that decrypts its packets, which is nearly always the worker
//! that encrypts the replies. Other workers get a copy of the segment only if they may have the
//! flow: when this worker does not know it, or when the peer has an SA on each worker (RFC 9611).
//!
//! Sequence numbers are not checked, so a connection that ignores a reset counts as closed until
//! the peer sends again a few seconds later. Targets behind one router share its MAC address, so a
//! reset from one of them also counts for a flow with the same ports on another.

use crate::control::handoff::Kind;
use crate::control::tables::{SaRef, TargetDelivery, TargetEntry};
use crate::nodes::inner::{Inner, packet_in};
use crate::nodes::outbound::OutboundPacket;
use crate::state::flows::Closed;
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes};
use holdfast_packet::{PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet, ipv4};

/// Returns the flow from a peer that a target's packet closes, and how far.
fn closed_by<K: Inner>(context: &Context<'_>, packet: &[u8]) -> Option<(K, Closed)> {
    let closed = Closed::of(K::tcp_flags(packet)?, Closed::ByTarget)?;
    let (mut reply, _) = K::parse_packet(packet).ok()?;
    if context.tables.nat.hides_peers()
        && let Some(reply) = reply.as_v4()
    {
        *reply = context.tables.nat.restored_flow(*reply).unwrap_or(*reply);
    }
    let flow = reply.reversed();
    let is_balanced = flow.protocol() == ipv4::PROTOCOL_TCP && flow.is_served(context.tables);
    is_balanced.then_some((flow, closed))
}

impl<P: Port> Nodes<P> {
    /// Records each FIN and RST in an outbound burst. `named` has the SA of each packet.
    #[inline(never)]
    pub(crate) fn note_flow_ends<K: Inner>(
        &mut self,
        context: &Context<'_>,
        named: &Runs<Option<SaRef>>,
        outgoing: &mut [OutboundPacket<P::Buf>],
    ) {
        for (sa, packets) in named.over(outgoing) {
            let flagged = packets.iter().filter(|packet| packet.inner().opens_or_closes);
            for frame in flagged.filter_map(|packet| packet.buf.as_ref()) {
                self.note_flow_end::<K>(context, sa, frame);
            }
        }
    }

    fn note_flow_end<K: Inner>(
        &mut self,
        context: &Context<'_>,
        sa: Option<SaRef>,
        frame: &P::Buf,
    ) {
        let Some((flow, closed)) = closed_by::<K>(context, packet_in(frame)) else { return };
        if self.close_flow(context, frame, &flow, closed) {
            let siblings = sa.map(|sa| context.tables.siblings.group_of(sa)).unwrap_or_default();
            return self.pass_on_flow_end(context, frame, siblings.iter().map(|sa| sa.worker));
        }
        // Without an entry, an inherited flow would count as open until it times out.
        if self.adopt_inherited(context, &flow, flow.quick_hash(context.tables.flow_seed)).is_some()
        {
            self.close_flow(context, frame, &flow, closed);
        }
        self.pass_on_flow_end(context, frame, 0..self.handoff.workers());
    }

    /// Gives the other `workers` a copy of a target's FIN or RST, unless traffic needs the rings.
    fn pass_on_flow_end(
        &mut self,
        context: &Context<'_>,
        frame: &P::Buf,
        workers: impl Iterator<Item = u32>,
    ) {
        for worker in workers {
            if worker != self.handoff.own()
                && !self.handoff.is_congested()
                && let Some(copy) = self.io.copy_of(Side::Inside, frame.bytes())
            {
                self.handoff.give(worker, Kind::FlowEnd, context.tables.generation, copy, None);
            }
        }
    }

    /// Records a target's FIN or RST of which another worker has sent a copy.
    #[cold]
    pub(crate) fn receive_flow_end(&mut self, context: &Context<'_>, frame: &P::Buf) {
        if let Some((flow, closed)) = closed_by::<PackedFlow>(context, packet_in(frame)) {
            self.close_flow(context, frame, &flow, closed);
        } else if let Some((flow, closed)) = closed_by::<PackedFlowV6>(context, packet_in(frame)) {
            self.close_flow(context, frame, &flow, closed);
        }
    }

    /// Records a FIN or RST, and returns whether this worker knows the flow.
    fn close_flow<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: &P::Buf,
        flow: &K,
        closed: Closed,
    ) -> bool {
        let hash = flow.quick_hash(context.tables.flow_seed);
        let known = K::parts(self).connections.flows.peek(hash, flow, context.now);
        let Some(known) = known else { return false };
        self.is_from_other_target(context, frame, known.target)
            || K::parts(self).connections.flows.close(flow, hash, closed, context.now)
    }

    /// Returns whether a frame comes from another target than that of `backend`, where a stale
    /// socket may have the same ports. An unknown sender is believed, because a bond or a router
    /// may send from another MAC address than the one at which it receives.
    fn is_from_other_target(&self, context: &Context<'_>, frame: &P::Buf, backend: u64) -> bool {
        let Ok(frame) = ethernet::View::parse(frame.bytes()) else { return false };
        let is_sender = |target: &TargetEntry| {
            let is_local = matches!(target.delivery, TargetDelivery::Local);
            Some(frame.source()) == if is_local { self.io.local_mac() } else { target.mac }
        };
        !context.tables.backend(backend).is_some_and(|it| is_sender(it.target))
            && context.tables.targets.by_id.values().any(is_sender)
    }
}
