//! Node: dispatches frames received on the inside port.

use crate::nodes::classify::{FromInside, fast_path_packet, fast_path_packet_v6, from_inside};
use crate::nodes::io::finish_checksums;
use crate::nodes::outbound::{OutboundBurst, OutboundPacket};
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_packet::{BURST, PackedFlowV6, PackedMac, PacketBuf, Port, Side, ethernet};

impl<P: Port> Nodes<P> {
    /// Processes a burst from the inside port: passes the packets to be encrypted on as a burst,
    /// and handles all other frames here. Leaves `burst` empty.
    pub(crate) fn inside(
        &mut self,
        context: &Context<'_>,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        if context.tables.tunnel.finish_checksums {
            finish_checksums(context, burst);
        }
        // A worker that hands a packet off has already translated its ports.
        if !context.tables.mapped_ports.is_empty() && origin == Origin::Port {
            context.map_ports_out(burst);
        }
        if context.tables.services.map.has_target_ports() && origin == Origin::Port {
            context.restore_service_ports(burst);
        }
        let mut outgoing = OutboundBurst::new();
        let mut outgoing_v6 = OutboundBurst::new();
        let own = PackedMac::from(context.tables.inside_mac);
        for buf in burst.drain(..) {
            let frame = buf.bytes();
            if let Some((flow, inner)) = fast_path_packet(frame, own, context.tables, context.lease)
            {
                outgoing.push_and_prefetch(
                    flow,
                    OutboundPacket::new(buf, inner),
                    &context.tables.spd,
                );
            } else if let Some((flow, inner)) =
                fast_path_packet_v6(frame, own, context.tables, context.lease)
            {
                outgoing_v6.push_and_prefetch(
                    flow,
                    OutboundPacket::new(buf, inner),
                    &context.tables.spd,
                );
            } else {
                self.other_from_inside(context, buf, &mut outgoing, &mut outgoing_v6);
            }
        }
        if !outgoing.is_empty() {
            self.outbound(context, &mut outgoing, origin);
        }
        if !outgoing_v6.is_empty() {
            self.outbound(context, &mut outgoing_v6, origin);
        }
    }

    /// Classifies a frame that missed the fast path. Adds a packet to be encrypted to `outgoing` or
    /// `outgoing_v6`, and handles any other frame here.
    #[inline(never)]
    pub(crate) fn other_from_inside(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        outgoing: &mut OutboundBurst<P::Buf>,
        outgoing_v6: &mut OutboundBurst<P::Buf, PackedFlowV6>,
    ) {
        // The earlier passes over the burst skipped priority-tagged frames.
        if ethernet::drop_priority_tag(&mut buf) {
            let frame = std::slice::from_mut(&mut buf);
            if context.tables.tunnel.finish_checksums {
                finish_checksums(context, frame);
            }
            context.map_ports_out(frame);
            context.restore_service_ports(frame);
        }
        let Some(buf) = self.for_this_member(context, Side::Inside, buf) else { return };
        match from_inside(buf.bytes(), context.tables, context.lease) {
            FromInside::Outbound(flow, inner) => {
                outgoing.push(flow, OutboundPacket::new(buf, inner))
            }
            FromInside::Ipv6(own) => outgoing_v6.extend(self.inside_v6(context, buf, &own)),
            FromInside::Arp => self.arp(context, Side::Inside, buf),
            FromInside::Probe => self.probe(context, Side::Inside, buf),
            FromInside::Echo => self.answer_echo(context, Side::Inside, buf),
            FromInside::NoLease(reason) => {
                self.without_lease(context, Side::Inside, buf, reason);
            }
            FromInside::Drop(reason) => context.drop_packet(reason),
        }
    }
}
