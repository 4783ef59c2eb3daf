//! Node: records the FINs and resets of targets in the flow table, and their answers to SYNs.
//!
//! A flow is in the table of the worker that decrypts its packets, but replies are encrypted by
//! another. Other workers therefore get a copy of the segment if they may have the flow: when this
//! worker does not know and decrypt it, or when the peer has an SA on each worker (RFC 9611).
//!
//! Sequence numbers are not checked, so a connection that ignores a reset counts as closed until
//! the peer sends again a few seconds later. Targets behind one router share its MAC address, so a
//! reset from one of them also counts for a flow with the same ports on another.

use crate::control::handoff::Kind;
use crate::control::tables::{SaRef, TargetDelivery, TargetEntry};
use crate::nodes::inner::{Inner, OPENS_OR_CLOSES, packet_in};
use crate::nodes::outbound::OutboundPacket;
use crate::state::flows::Closed;
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes};
use holdfast_packet::udp::PORT_IKE;
use holdfast_packet::{PackedFlow, PackedFlowV6, PacketBuf, Port, Side, ethernet, ipv4};

/// Returns the flow from a peer to which a target's SYN-ACK, FIN or RST belongs, and its flags.
fn flow_of<K: Inner>(context: &Context<'_>, packet: &[u8]) -> Option<(K, u8)> {
    let flags = K::tcp_flags(packet).filter(|flags| flags & OPENS_OR_CLOSES != 0)?;
    let (mut reply, _) = K::parse_packet(packet).ok()?;
    if context.tables.nat.hides_peers()
        && let Some(reply) = reply.as_v4()
    {
        *reply = context.tables.nat.restored_flow(*reply).unwrap_or(*reply);
    }
    let flow = reply.reversed();
    let is_balanced = flow.protocol() == ipv4::PROTOCOL_TCP && flow.is_served(context.tables);
    is_balanced.then_some((flow, flags))
}

impl<P: Port> Nodes<P> {
    /// Records each SYN, FIN, RST and ping in an outbound burst, and takes out the answers to the
    /// controller's probes. `named` has the SA of each packet.
    #[inline(never)]
    pub(crate) fn note_flow_ends<K: Inner>(
        &mut self,
        context: &Context<'_>,
        named: &Runs<Option<SaRef>>,
        outgoing: &mut [OutboundPacket<P::Buf>],
    ) {
        for (sa, packets) in named.over(outgoing) {
            for packet in packets.iter_mut().filter(|packet| packet.inner().opens_or_closes) {
                let Some(frame) = &packet.buf else { continue };
                if self.punt_target_answer(context, frame.bytes(), |port| port == PORT_IKE) {
                    packet.buf = None;
                    continue;
                }
                if let Some(sa) = sa {
                    self.count_outbound_request(sa.slot, packet_in(frame));
                }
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
        let Some((flow, flags)) = flow_of::<K>(context, packet_in(frame)) else { return };
        let is_known = self.note_or_adopt(context, frame, &flow, flags);

        // An entry on a worker that no longer decrypts the flow is not the only one.
        let decrypts =
            |sa: &SaRef| self.sad.peek_inbound(self.decrypted_here(context, *sa).slot).is_some();
        let is_alone = |sa: &SaRef| context.tables.siblings.group_of(*sa).is_empty();
        if !sa.is_some_and(|sa| is_known && decrypts(&sa) && is_alone(&sa)) {
            self.pass_on_flow_end(context, frame, flags);
        }
    }

    /// Records a target's segment, and returns whether this worker knew the flow. An inherited flow
    /// gets an entry for its FIN or RST, or it would count as open until it times out.
    fn note_or_adopt<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: &P::Buf,
        flow: &K,
        flags: u8,
    ) -> bool {
        if self.note_segment(context, frame, flow, flags) {
            return true;
        }

        let hash = flow.quick_hash(context.tables.flow_seed);
        if Closed::of(flags, Closed::ByTarget).is_some()
            && let Some(backend) = self.backend_to_adopt(context, flow)
            && !self.is_from_other_target(context, frame, backend)
            && self.adopt_inherited(context, flow, hash, backend).is_some()
        {
            self.note_segment(context, frame, flow, flags);
        }
        false
    }

    /// Returns the backend of an inherited flow, if this is the worker that will see the peer's FIN.
    fn backend_to_adopt<K: Inner>(&self, context: &Context<'_>, flow: &K) -> Option<u64> {
        let (tables, flow) = (context.tables, flow.into_flow());
        match tables.policy(&flow.reversed()) {
            Some(sa) if self.sad.peek_inbound(sa.slot).is_none() => None,
            Some(sa) if tables.siblings.group_of(sa).is_empty() => tables.recorded_backend(&flow),
            // Any worker may have the flow, so a NAT mapping does not show that it is inherited.
            _ => tables.listed_backend(&flow),
        }
    }

    /// Gives the other workers a copy of a target's segment, unless traffic needs the rings.
    fn pass_on_flow_end(&mut self, context: &Context<'_>, frame: &P::Buf, flags: u8) {
        // A lost SYN-ACK only spoils one sample, but a lost FIN can hold up a drain for hours.
        let is_end = Closed::of(flags, Closed::ByTarget).is_some();
        let own = self.handoff.own();

        for worker in (0..self.handoff.workers()).filter(|worker| *worker != own) {
            let is_full = if is_end { self.handoff.is_congested() } else { self.handoff.is_busy() };
            if !is_full && let Some(copy) = self.io.copy_of(Side::Inside, frame.bytes()) {
                self.handoff.give(worker, Kind::FlowEnd, context.tables.generation, copy, None);
            } else {
                self.note_lost_answer(context);
            }
        }
    }

    /// Handles another worker's copy of a target's segment, or of an error about a direct client's flow.
    #[cold]
    pub(crate) fn receive_flow_end(&mut self, context: &Context<'_>, frame: &P::Buf) {
        if let Some((flow, flags)) = flow_of::<PackedFlow>(context, packet_in(frame)) {
            self.note_or_adopt(context, frame, &flow, flags);
        } else if let Some((flow, flags)) = flow_of::<PackedFlowV6>(context, packet_in(frame)) {
            self.note_or_adopt(context, frame, &flow, flags);
        } else if !context.tables.direct.is_empty() {
            self.receive_direct_error::<PackedFlow>(context, frame);
            self.receive_direct_error::<PackedFlowV6>(context, frame);
        }
    }

    /// Records a SYN-ACK, FIN or RST, and returns whether this worker knows the flow.
    fn note_segment<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: &P::Buf,
        flow: &K,
        flags: u8,
    ) -> bool {
        let hash = flow.quick_hash(context.tables.flow_seed);
        let known = K::parts(self).connections.flows.peek(hash, flow, context.now);
        let Some(known) = known else { return false };
        // Any sender counts here, because a target may answer through another target's router.
        // The worker's own challenges and resets are not the target's answers.
        let sender = ethernet::View::parse(frame.bytes()).ok().map(|it| it.source());
        // `known` names the old target of a reopened flow, but the SYN went to the new target.
        let is_reopened = K::parts(self).connections.flows.is_undecided(flow, hash);
        if sender != Some(context.tables.inside_mac) && !is_reopened {
            self.note_answer(context, flow, &known, flags);
        }

        let Some(closed) = Closed::of(flags, Closed::ByTarget) else { return true };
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
