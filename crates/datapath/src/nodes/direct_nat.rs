//! Node: carries the connections of direct clients to and from targets with NAT delivery.
//!
//! The mapping is such a connection's only state: it names the target, and all workers share it.

use crate::control::counters::Metric;
use crate::control::handover::is_member_mac;
use crate::control::services::Chosen;
use crate::control::tables::{Keeps, Tables};
use crate::nat::{DirectLink, DirectMapping, DirectRefusal};
use crate::nodes::direct::{DirectFlow, DirectFrame, Hop, Replies, destination_port_of};
use crate::nodes::direct_return::{has_nat, hop_to};
use crate::nodes::inner::Inner;
use crate::nodes::io::Io;
use crate::nodes::too_big::clamp;
use crate::state::placement::Arrival;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::{BURST, Flow, FlowKey, MacAddr, PackedFlow, Port, Side, tcp};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

/// The number of entries in [`NatHops`].
const HOPS: usize = 1 << u8::BITS;
/// The hash multiplier. It needs no secret, because the configuration decides all keys.
const MULTIPLIER: u32 = 0x9e37_79b9;

/// The way to the backend of a mapping, and the flows that may stay with that backend.
type NatHop = (Result<Hop, DropReason>, Keeps);

/// A direct-mapped cache of the backends with NAT delivery, by service and target address.
#[derive(Debug)]
pub(crate) struct NatHops(Box<[Option<Entry>]>);

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The service's address and port, the target's address, and the version of the deliveries.
    key: (Ipv4Addr, u16, Ipv4Addr, u64),
    hop: NatHop,
}

impl NatHops {
    pub(crate) fn new() -> Self {
        Self(vec![None; HOPS].into())
    }

    #[inline]
    fn get<P: Port>(
        &mut self,
        io: &Io<P>,
        tables: &Tables,
        flow: FlowKey,
        target: Ipv4Addr,
    ) -> NatHop {
        let key = (flow.dst, flow.dst_port, target, tables.versions.of_deliveries());
        let mixed = target.to_bits() ^ flow.dst.to_bits() << 16 ^ u32::from(flow.dst_port) << 8;
        let at = (mixed.wrapping_mul(MULTIPLIER) >> (u32::BITS - HOPS.ilog2())) as usize;
        if let Some(Some(entry)) = self.0.get(at)
            && entry.key == key
        {
            return entry.hop;
        }

        let backend = tables.backend_at(&Flow::V4(flow), target);
        let gone = (Err(DropReason::NoTarget), Keeps::Nothing);
        let hop = backend.map_or(gone, |it| (hop_to(io, &it), it.keeps()));
        if let Some(entry) = self.0.get_mut(at) {
            *entry = Some(Entry { key, hop });
        }
        hop
    }
}

impl Tables {
    /// Returns the backend with NAT delivery that a flow's service has at the address `target`.
    #[cold]
    pub(crate) fn backend_at(&self, flow: &Flow, target: Ipv4Addr) -> Option<Chosen<'_>> {
        let service = self.services.map.definitions().get(self.services.map.find(flow)?)?;
        let mut backends = service.backends.iter().filter_map(|(id, _)| self.backend(*id));
        backends.find(|it| it.target.address == target && has_nat(it.target))
    }

    /// Returns the MAC address of the next hop to a client, if the controller happens to know it.
    #[cold]
    fn known_hop_to(&self, side: Side, flow: FlowKey) -> Option<MacAddr> {
        let client = IpAddr::from(flow.src);
        match side {
            Side::Outside => self.neighbours.get(&self.next_hop(flow.dst.into(), client)?).copied(),
            Side::Inside => self.route_of(&Flow::V4(flow.reversed()), client).ok()?.1,
        }
    }

    fn is_member_address(&self, address: IpAddr) -> bool {
        self.inside_routes.members.contains(&address) || self.is_member_machine(address)
    }
}

impl<P: Port> Nodes<P> {
    /// Handles a client's segment, or an ICMP error about its flow. Returns the frame if the flow's
    /// target has direct return instead.
    #[inline]
    pub(super) fn request_by_nat<K: Inner>(
        &mut self,
        context: &Context<'_>,
        frame: DirectFrame<P::Buf>,
        flow: DirectFlow<K>,
    ) -> Option<DirectFrame<P::Buf>> {
        let tables = context.tables;
        let Some((nat, key)) = flow.translation(tables) else { return Some(frame) };
        let key = key.key();

        let is_tcp = K::plain_protocol(frame.packet()) == Some(PROTOCOL_TCP);
        let arrival = Arrival { flow: Flow::V4(key), opens: is_tcp && tcp::is_syn(frame.packet()) };
        let sender = frame.sender();
        let is_relayed =
            is_member_mac(context, frame.side, sender) && !tables.is_member_address(key.src.into());
        let link = DirectLink { side: frame.side, mac: (is_tcp && !is_relayed).then_some(sender) };

        let mut chosen = None;
        let choose = || {
            let backend = tables.choose_direct(None, &arrival).ok_or(DropReason::NoTarget)?;
            let (true, IpAddr::V4(address)) = (has_nat(backend.target), backend.target.address)
            else {
                return Err(DropReason::DirectNoMapping);
            };
            chosen = Some(backend);
            let port =
                backend.target_port.or_else(|| tables.served_port(key.dst.into(), key.dst_port));
            Ok(SocketAddrV4::new(address, port.unwrap_or(key.dst_port)))
        };
        match nat.on_request(frame.packet(), link, context.now, choose) {
            Ok(mapping) => {
                if let Some(backend) = chosen {
                    backend.count_flow();
                }
                self.send_request(context, frame, mapping, is_tcp);
            }
            Err(refusal) => {
                let has_direct_return =
                    || tables.choose_direct(None, &arrival).is_some_and(|it| !has_nat(it.target));
                if refusal.reason == DropReason::DirectNoMapping && has_direct_return() {
                    return Some(frame);
                }
                context.counters.add(Metric::DirectResets, u64::from(refusal.reset.is_some()));
                self.refuse_direct(context, &frame, &refusal);
            }
        }
        None
    }

    #[inline]
    fn send_request(
        &mut self,
        context: &Context<'_>,
        mut frame: DirectFrame<P::Buf>,
        mapping: DirectMapping<'_>,
        is_tcp: bool,
    ) {
        let (flow, target) = (mapping.flow().key(), *mapping.target().ip());
        let (hop, keeps) = self.nat_hops.get(&self.io, context.tables, flow, target);
        if !keeps.includes(PROTOCOL_TCP) {
            return self.end_mapping(context, &frame, mapping, hop.ok());
        }
        let hop = match hop {
            Ok(hop) => hop,
            Err(reason) => return context.drop_packet(reason),
        };

        if is_tcp && tcp::is_syn(frame.packet()) {
            let largest = hop.largest.min(self.io.mtu(frame.side));
            clamp(context, None, frame.packet_mut(), largest);
        }
        self.send_to_backend::<PackedFlow>(context, frame, hop, |it| mapping.rewrite_request(it));
    }

    /// Ends a connection that may not stay with its backend. No other target could continue it.
    #[cold]
    fn end_mapping(
        &mut self,
        context: &Context<'_>,
        frame: &DirectFrame<P::Buf>,
        mapping: DirectMapping<'_>,
        hop: Option<Hop>,
    ) {
        let (from, to) = (mapping.external(), mapping.target());
        let translated = Flow::V4(FlowKey {
            src: *from.ip(),
            dst: *to.ip(),
            protocol: PROTOCOL_TCP,
            src_port: from.port(),
            dst_port: to.port(),
        });
        self.reset_direct::<PackedFlow>(context, frame, hop.map(|hop| (hop, translated)));
        mapping.end();
        context.drop_packet(DropReason::NoTarget);
    }

    /// Sends each of the targets' packets to its client, and leaves `replies` empty.
    #[inline(never)]
    pub(super) fn deliver_nat_replies(
        &mut self,
        context: &Context<'_>,
        replies: &mut Replies<P::Buf>,
    ) {
        let tables = context.tables;
        let ports = replies.iter().filter_map(|(frame, nat)| {
            tables.nat.direct(*nat).zip(destination_port_of::<PackedFlow>(frame.packet()))
        });
        let ports: ArrayVec<_, BURST> = ports.collect();
        ports.iter().for_each(|(nat, port)| nat.prefetch_port(*port));

        let hashes =
            ports.iter().map(|(nat, port)| nat.flow_at(*port).quick_hash(tables.flow_seed));
        let hashes: ArrayVec<u64, BURST> = hashes.collect();
        hashes.iter().for_each(|hash| self.v4.admissions.prefetch(*hash));

        for (frame, nat) in replies.drain(..) {
            self.reply_by_nat(context, frame, nat);
        }
    }

    /// Sends a target's packet for the NAT address `nat` to the client of its mapping.
    #[inline]
    fn reply_by_nat(
        &mut self,
        context: &Context<'_>,
        mut frame: DirectFrame<P::Buf>,
        nat: Ipv4Addr,
    ) {
        let tables = context.tables;
        let Some(nat) = tables.nat.direct(nat) else {
            return context.drop_packet(DropReason::DirectNoMapping);
        };
        let mapping = match nat.on_reply(frame.packet(), context.now) {
            Ok(mapping) => mapping,
            Err(refusal) => return self.refuse_direct(context, &frame, &refusal),
        };
        // The client may have lost its admission, or its address may be a peer's by now.
        if let Err(reason) = self.admit_flow(context, mapping.flow()) {
            return context.drop_packet(reason);
        }

        let DirectLink { side, mac } = mapping.link();
        let Some(mac) = mac.or_else(|| tables.known_hop_to(side, mapping.flow().key())) else {
            return context.drop_packet(DropReason::NeighbourUnresolved);
        };
        let hop = Hop { side, mac, largest: self.io.mtu(side) };

        let packet = frame.packet_mut();
        if PackedFlow::plain_protocol(packet) == Some(PROTOCOL_TCP) && tcp::is_syn(packet) {
            let inside = self.io.mtu(Side::Inside).min(tables.targets.mtu.into());
            clamp(context, None, packet, hop.largest.min(inside));
        }
        self.send_direct::<PackedFlow>(context, frame, hop, |it| mapping.rewrite_reply(it));
    }

    #[cold]
    fn refuse_direct(
        &mut self,
        context: &Context<'_>,
        frame: &DirectFrame<P::Buf>,
        why: &DirectRefusal,
    ) {
        if let Some(reset) = &why.reset {
            self.send_segment(context, (frame.side, frame.sender()), reset);
        }
        context.drop_packet(why.reason);
    }
}
