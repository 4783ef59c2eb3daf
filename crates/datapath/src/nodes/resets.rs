//! Node: resets the TCP connections of a failed backend, and probes idle connections.
//!
//! A host accepts a reset only with the exact sequence number that it expects (RFC 5961, 3.2).
//! Tracking those numbers would cost every packet, but each segment of the client has both:
//!
//! ```text
//!   client                    worker                   target
//!          <--- SYN-ACK ---    (only if the client is idle)
//!          ----- ACK ----->
//!          <---- RST ------           ----- RST ---->
//! ```
//!
//! A keepalive has the sequence number before the expected one (RFC 9293, 3.8.4), and looks like
//! any other segment. The target therefore gets a reset with each of the two numbers.
//!
//! A client answers a SYN in an established connection with a challenge ACK (RFC 5961, 4.2). With
//! the ACK flag, that SYN cannot open a connection, and Linux's connection tracking lets it pass.
//!
//! A connection that must survive gets the same challenge, and the client's ACK goes on to the
//! target. An end that no longer has the connection answers with a reset (RFC 9293, 3.5.2).
//!
//! A client's firewall hides a closed connection, so one that is ending is probed at its target,
//! with a bare ACK. That is not safe for others: Linux does not apply destination NAT to a segment
//! outside the window, so a container's host answers with a reset although the connection is open.

use crate::control::counters::Metric;
use crate::control::lease::LeaseState;
use crate::control::tables::{Keeps, TargetDelivery, TargetEntry};
use crate::nodes::delivery::{link, put_link, use_target_port};
use crate::nodes::direct::{DirectFrame, Hop};
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{OutboundBurst, OutboundPacket};
use crate::state::flows::{Closed, FlowInfo};
use crate::worker::{Context, Nodes, Origin};
use holdfast_packet::tcp::{self, EmptySegment, FLAG_ACK, FLAG_RST, FLAG_SYN};
use holdfast_packet::{Flow, MacAddr, PacketBuf, Port, Side, ethernet, ipv4};

/// A backend's target, and the port to which its service translates.
type Destination<'a> = (&'a TargetEntry, Option<u16>);

/// Returns the flow and the header of a TCP segment that a reset may answer.
fn resettable<K: Inner>(packet: &[u8]) -> Option<(K, tcp::View<'_>)> {
    let (flow, _) = K::parse_packet(packet).ok()?;
    let header = tcp::View::parse(K::transport(packet)?).ok()?;
    let flags = header.flags() & (FLAG_SYN | FLAG_RST | FLAG_ACK);

    (flow.protocol() == ipv4::PROTOCOL_TCP && flags == FLAG_ACK).then_some((flow, header))
}

fn reset(flow: Flow, sequence: u32) -> EmptySegment {
    EmptySegment { flow, sequence, acknowledgement: 0, flags: FLAG_RST }
}

/// Returns a segment with arbitrary numbers, which are nearly always outside the receiver's window.
fn stray<K: Inner>(context: &Context<'_>, flow: K, flags: u8) -> EmptySegment {
    let random = flow.hash(context.now.0);
    let (sequence, acknowledgement) = (random as u32, (random >> u32::BITS) as u32);
    EmptySegment { flow: flow.into_flow(), sequence, acknowledgement, flags }
}

impl<P: Port> Nodes<P> {
    /// Answers a peer's segment with a reset, sends the target a reset, and replaces the segment
    /// with the target's second reset. Returns `None` if the packet must be dropped instead.
    #[cold]
    pub(super) fn reset_both_ends<K: Inner>(
        &mut self,
        context: &Context<'_>,
        buf: &mut P::Buf,
        connection: &K,
        hash: u64,
        destination: Destination<'_>,
    ) -> Option<()> {
        let Some((own, header)) = resettable::<K>(buf.bytes()) else {
            // A target that has missed data challenges our reset, and needs the client's answer.
            return (K::tcp_flags(buf.bytes())? & FLAG_RST != 0).then_some(());
        };
        let for_target = reset(own.into_flow(), header.sequence());
        let after_keepalive = reset(own.into_flow(), header.sequence().wrapping_add(1));

        self.reset_peer(context, buf.bytes(), connection);
        K::parts(self).connections.flows.close(connection, hash, Closed::Fully, context.now);

        if K::is_fragment(buf.bytes()) {
            // The flow of a fragment has no ports.
            return None;
        }

        // The lower number goes first. A target ignores a reset below its window, but would
        // challenge one within it.
        let first = self.build_segment(&for_target)?;
        self.send_to_target(context, first, connection, destination);
        *buf = self.build_segment(&after_keepalive)?;
        Some(())
    }

    /// Answers a peer's packet with a reset, if it is a segment of an existing TCP connection.
    #[cold]
    pub(super) fn reset_peer<K: Inner>(&mut self, context: &Context<'_>, packet: &[u8], flow: &K) {
        let Some((_, header)) = resettable::<K>(packet) else { return };
        let segment = reset(flow.reversed().into_flow(), header.acknowledgement());
        self.send_segment_to_peer::<K>(context, &segment);
    }

    /// Answers a direct client's segment with a reset. If there is a `target`, it gets its two resets
    /// in the flow that it knows. Returns false if the segment is not one that a reset may answer.
    #[cold]
    pub(super) fn reset_direct<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: &DirectFrame<P::Buf>,
        target: Option<(Hop, Flow)>,
    ) -> bool {
        let Some((own, header)) = resettable::<K>(frame.packet()) else { return false };
        let answer = reset(own.reversed().into_flow(), header.acknowledgement());
        self.send_segment(context, (frame.side, frame.sender()), &answer);
        context.counters.add(Metric::DirectResets, 1);

        if let Some((hop, flow)) = target {
            for sequence in [header.sequence(), header.sequence().wrapping_add(1)] {
                self.send_segment(context, (hop.side, hop.mac), &reset(flow, sequence));
            }
        }
        true
    }

    /// Sends a segment in clear to a neighbour.
    pub(super) fn send_segment(
        &mut self,
        context: &Context<'_>,
        (side, destination): (Side, MacAddr),
        segment: &EmptySegment,
    ) {
        let Some(mut buf) = self.build_segment(segment) else { return };
        let ether_type = match segment.flow {
            Flow::V4(_) => ethernet::TYPE_IPV4,
            Flow::V6(_) => ethernet::TYPE_IPV6,
        };
        let header =
            ethernet::Repr { destination, source: context.tables.own_mac(side), ether_type };
        match put_link(&mut buf, &header.bytes()) {
            Ok(()) => self.io.send(side, buf),
            Err(reason) => context.drop_packet(reason),
        }
    }

    /// Probes idle TCP connections.
    #[cold]
    pub(crate) fn probe_flows(&mut self, context: &Context<'_>, flows: &[FlowInfo]) {
        let (lease, _) = self.handover.effective_lease(context.lease);
        if lease != LeaseState::Valid {
            return;
        }
        self.io.mark_leased();

        for info in flows {
            match info.key {
                Flow::V4(key) => self.probe_flow(context, key.packed(), info),
                Flow::V6(key) => self.probe_flow(context, key.packed(), info),
            }
        }
    }

    fn probe_flow<K: Inner>(&mut self, context: &Context<'_>, flow: K, info: &FlowInfo) {
        let tables = context.tables;
        let Some(backend) = tables.backend(info.target) else { return };
        if tables.policy(&flow.reversed().into_flow()).is_none() {
            // Neither a probe nor its answer should start a tunnel on demand.
            return;
        }

        let is_ending = match backend.target.delivery {
            TargetDelivery::Nat { .. } => tables.mapped_backend(&info.key).is_none(),
            _ => info.is_brief,
        };
        if backend.keeps() == Keeps::Reset || !is_ending {
            let challenge = stray(context, flow.reversed(), FLAG_SYN | FLAG_ACK);
            return self.send_segment_to_peer::<K>(context, &challenge);
        }

        let Some(mut buf) = self.build_segment(&stray(context, flow, FLAG_ACK)) else { return };
        context.map_ports_in(std::slice::from_mut(&mut buf));
        self.send_to_target(context, buf, &flow, (backend.target, backend.target_port));
    }

    fn send_to_target<K: Inner>(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        flow: &K,
        (target, target_port): Destination<'_>,
    ) {
        if let Some(port) = target_port {
            use_target_port::<K>(buf.bytes_mut(), port);
        }
        if let Err(reason) = self.deliver(context, buf, (flow, flow), target) {
            context.drop_packet(reason);
        }
    }

    fn send_segment_to_peer<K: Inner>(&mut self, context: &Context<'_>, segment: &EmptySegment) {
        let Some(mut buf) = self.build_segment(segment) else { return };
        let Ok((flow, inner)) = K::parse_packet(buf.bytes()) else { return };
        let header = link(context.tables, context.tables.inside_mac, K::ETHER_TYPE);
        if let Err(reason) = put_link(&mut buf, &header) {
            return context.drop_packet(reason);
        }

        let mut outgoing = OutboundBurst::new();
        outgoing.push(flow, OutboundPacket::new(buf, inner));
        self.outbound(context, &mut outgoing, Origin::Port);
    }

    fn build_segment(&mut self, segment: &EmptySegment) -> Option<P::Buf> {
        // The buffer gets the same headroom as a received frame.
        let len = ethernet::HEADER_LEN + segment.buffer_len();
        let mut buf = self.io.alloc_or_count(Side::Inside, len)?;
        buf.trim_front(ethernet::HEADER_LEN);

        segment.emit(buf.bytes_mut()).ok()?;
        Some(buf)
    }
}
