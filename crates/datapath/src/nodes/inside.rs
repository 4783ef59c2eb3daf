//! Node: dispatches frames received on the inside port.

use crate::control::lease::LeaseState;
use crate::nat::{Replies, Reply};
use crate::nodes::classify::{
    FromInside, InnerPacket, fast_path_packet, fast_path_packet_v6, from_inside,
};
use crate::nodes::io::finish_checksums;
use crate::nodes::outbound::{OutboundBurst, OutboundPacket};
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::napt::has_room_for_header;
use holdfast_packet::{BURST, PackedFlowV6, PackedMac, PacketBuf, Port, Side, ethernet};

/// The results of classification: the IPv4 and IPv6 packets to encrypt, and the NAT ports of the former.
type Lists<'l, 'a, B> =
    (&'l mut OutboundBurst<B>, &'l mut OutboundBurst<B, PackedFlowV6>, &'l mut Replies<'a>);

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
        let mut outgoing = OutboundBurst::new();
        let mut outgoing_v6 = OutboundBurst::new();
        let mut replies = Replies::new();
        let lists = (&mut outgoing, &mut outgoing_v6, &mut replies);
        if context.tables.versions.translates_replies {
            self.classify_inside::<true>(context, burst, origin, lists);
        } else {
            self.classify_inside::<false>(context, burst, origin, lists);
        }
        if !outgoing.is_empty() {
            self.outbound_with(context, &mut outgoing, &replies, origin);
        }
        if !outgoing_v6.is_empty() {
            self.outbound(context, &mut outgoing_v6, origin);
        }
    }

    /// Moves the packets to be encrypted to `outgoing` and `outgoing_v6`, each with its flow as the peer
    /// sees it. With NAT, `replies` gets an entry for each packet in `outgoing`. `TRANSLATES` says whether
    /// there are target ports or NAT mappings.
    #[inline(always)]
    fn classify_inside<'a, const TRANSLATES: bool>(
        &mut self,
        context: &Context<'a>,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
        (outgoing, outgoing_v6, replies): Lists<'_, 'a, P::Buf>,
    ) {
        let Context { tables, lease, .. } = *context;
        let has_nat = TRANSLATES && tables.nat.hides_peers() && lease == LeaseState::Valid;
        // A worker that hands a packet off has already translated its ports.
        let has_ports = TRANSLATES && tables.translates_ports() && origin == Origin::Port;
        if has_nat {
            let (frames, has_targets) =
                (burst.iter().map(PacketBuf::bytes), tables.versions.delivers_by_nat);
            tables.nat.find_replies::<{ ethernet::HEADER_LEN }>(frames, has_targets, replies);
        }
        let (own, mut last, mut last_v6) = (PackedMac::from(tables.inside_mac), None, None);
        for (at, mut buf) in burst.drain(..).enumerate() {
            // Frames that leave the burst leave no gap in `replies`.
            let next = outgoing.len();
            if has_nat && next != at {
                replies.swap(next, at);
            }
            if let Some((flow, header)) = fast_path_packet(buf.bytes(), own, lease) {
                let inner = InnerPacket::of_fast_path(&header, buf.bytes());
                let flow = match replies.get(next).filter(|_| has_nat).unwrap_or(&Reply::None) {
                    Reply::ToPort(port) if has_room_for_header(flow.protocol(), inner.len) => {
                        port.restored(flow)
                    }
                    Reply::ToPort(port) if port.restored(flow).is_some() => {
                        context.drop_packet(DropReason::NatUnsupported);
                        continue;
                    }
                    Reply::ToPort(_) | Reply::Unknown => None,
                    Reply::None if flow.key().dst == tables.inside => None,
                    Reply::None if has_ports => {
                        Some(context.restore_service_port(&mut buf, flow, &mut last))
                    }
                    Reply::None => Some(flow),
                };
                if let Some(flow) = flow {
                    outgoing.push_and_prefetch(flow, OutboundPacket::new(buf, inner), &tables.spd);
                    continue;
                }
            } else if let Some((mut flow, inner)) =
                fast_path_packet_v6(buf.bytes(), own, tables, lease)
            {
                if has_ports {
                    flow = context.restore_service_port(&mut buf, flow, &mut last_v6);
                }
                outgoing_v6.push_and_prefetch(flow, OutboundPacket::new(buf, inner), &tables.spd);
                continue;
            }
            let other = if has_nat {
                replies[next] = Reply::Unknown;
                self.take_any_reply(context, buf, outgoing)
            } else {
                Some(buf)
            };
            if let Some(buf) = other {
                self.other_from_inside(context, buf, has_ports, outgoing, outgoing_v6);
            }
        }
    }

    /// Classifies a frame that missed the fast path. Adds a packet to be encrypted to `outgoing` or
    /// `outgoing_v6`, and handles any other frame here.
    #[inline(never)]
    pub(crate) fn other_from_inside(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        translates_port: bool,
        outgoing: &mut OutboundBurst<P::Buf>,
        outgoing_v6: &mut OutboundBurst<P::Buf, PackedFlowV6>,
    ) {
        // The earlier pass over the burst skipped priority-tagged frames.
        if ethernet::drop_priority_tag(&mut buf) && context.tables.tunnel.finish_checksums {
            finish_checksums(context, std::slice::from_mut(&mut buf));
        }
        if self.punt_inside_bgp(context, buf.bytes()) {
            return;
        }
        if translates_port {
            context.restore_service_port_of_any(&mut buf);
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
            FromInside::AddressTaken(address) => {
                self.punt_neighbour(context, Side::Inside, buf.bytes(), address.into(), true);
            }
        }
    }
}
