//! Nodes: replies to source NAT and NAT delivery.
//!
//! ```text
//!   any worker:       [reassemble] -> mapping -> policy of the flow as the peer sees it
//!   the SA's worker:  check TTL and MTU -> does the SA belong to the port's holder? -> rewrite
//! ```
//!
//! A reply stays unchanged until just before its encryption. An ICMP error therefore quotes what
//! its sender sent, and a frame that is held or passed on is judged again by the tables of that time.

use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::nat::address::{Mapped, prefetch_all};
use crate::nat::mapping::{Endpoint, Protocol, Purpose, State};
use crate::nat::table::NatTable;
use crate::nodes::classify::{InnerPacket, checked_packet};
use crate::nodes::icmp_errors::fit_to_tunnel;
use crate::nodes::inner::{Inner, packet_in};
use crate::nodes::outbound::{OutboundBurst, OutboundPacket, Places};
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, Spi};
use holdfast_packet::napt::{self, End, Message, Plain};
use holdfast_packet::{
    BURST, FastPathHeader, PackedFlow, PackedMac, PacketBuf, Port, Side, ethernet, icmp, ipv4,
};

/// Returns the mapping's state and the sender as the peer sees it, if the mapping accepts `flow`.
#[inline(always)]
fn accept(mapped: Mapped<'_>, flow: PackedFlow) -> Option<(State, Endpoint)> {
    let (state, (from, _)) = (mapped.state(), Endpoint::both(flow));
    if state.is_for(Purpose::Source) {
        return Some((state, from.as_remote(mapped.protocol)));
    }
    let is_target = state.is_for(Purpose::Target) && mapped.target() == from.address();
    is_target.then(|| (state, mapped.remote()))
}

#[inline(always)]
fn restored(mapped: Mapped<'_>, flow: PackedFlow) -> Option<PackedFlow> {
    accept(mapped, flow).map(|(state, from)| from.flow_to(state.inner(), flow.protocol()))
}

impl NatTable {
    /// Returns a flow to a NAT port as the peer sees it, if a mapping accepts it.
    pub(crate) fn restored_flow(&self, flow: PackedFlow) -> Option<PackedFlow> {
        restored(self.destination_of(flow)?, flow)
    }

    /// Returns the flow of an IPv4 packet that is addressed to a port in a block, or that is an error
    /// about such a port.
    pub(crate) fn reply_flow(&self, packet: &[u8]) -> Option<PackedFlow> {
        let flow = Message::of(packet, icmp::TYPE_ECHO_REPLY)?.flow()?;
        self.has_port(flow.key().dst, flow.key().dst_port).then_some(flow)
    }
}

impl Tables {
    /// Translates any packet for the SA `spi` if it is a reply to a NAT port.
    #[inline(never)]
    pub(crate) fn restore_reply(&self, spi: Spi, packet: &mut [u8]) -> Result<(), DropReason> {
        let Some(flow) = self.nat.reply_flow(packet) else { return Ok(()) };
        let holder = self.nat.peer(spi).map(|peer| peer.holder);
        let mapped = self.nat.destination_of(flow).filter(|it| Some(it.holder) == holder);
        let mapped = mapped.ok_or(DropReason::NatNoMapping)?;
        let (state, from) = accept(mapped, flow).ok_or(DropReason::NatNoMapping)?;
        napt::set_endpoint(packet, End::Destination, state.inner().socket());
        match (state.is_for(Purpose::Target), mapped.protocol) {
            (false, _) => {}
            (true, Protocol::Icmp) => napt::set_address(packet, End::Source, from.address()),
            (true, _) => napt::set_endpoint(packet, End::Source, from.socket()),
        }
        if let Some(Message::Data(_, flags)) = Message::of(packet, icmp::TYPE_ECHO_REPLY) {
            mapped.note_reply(state, from, flags);
        } else {
            fit_to_tunnel::<PackedFlow>(self, packet);
        }
        Ok(())
    }
}

impl<P: Port> Nodes<P> {
    /// Takes the replies to NAT ports out of a burst from the inside port, and encrypts them.
    #[inline(never)]
    pub(crate) fn take_nat_replies(
        &mut self,
        context: &Context<'_>,
        burst: &mut ArrayVec<P::Buf, BURST>,
        origin: Origin,
    ) {
        if context.lease != LeaseState::Valid {
            return;
        }
        let (tables, own) = (context.tables, PackedMac::from(context.tables.inside_mac));
        let mut found = ArrayVec::<_, BURST>::new();
        for buf in burst.iter() {
            let header = FastPathHeader::in_frame(buf.bytes(), own);
            found.push(header.and_then(|header| {
                let flow = header.flow()?;
                let address = tables.nat.address(flow.key().dst);
                let address = address.inspect(|it| it.prefetch_block(flow.key().dst_port));
                Some((flow, header.len, header.ttl, address))
            }));
        }
        prefetch_all(
            found
                .iter()
                .flatten()
                .filter_map(|(flow, .., address)| Some((*address)?.destination_of(*flow)?.slot)),
        );
        let (mut outgoing, mut others) = (OutboundBurst::new(), ArrayVec::<_, BURST>::new());
        for (buf, found) in burst.drain(..).zip(&found) {
            if let Some((flow, len, hops, Some(address))) = *found
                && let Some(mapped) = address.destination_of(flow)
                && let Some(flow) = restored(mapped, flow)
            {
                let opens_or_closes = flow.protocol() == ipv4::PROTOCOL_TCP
                    && PackedFlow::may_open_or_close(packet_in(&buf));
                // A packet without a whole TCP or UDP header could not be translated.
                if napt::has_room_for_header(flow.protocol(), len) {
                    let inner = InnerPacket { len, opens_or_closes, hops, was_reassembled: false };
                    outgoing.push_and_prefetch(flow, OutboundPacket::new(buf, inner), &tables.spd);
                } else {
                    context.drop_packet(DropReason::NatUnsupported);
                }
            } else if matches!(found, Some((.., None))) {
                others.push(buf);
            } else {
                others.extend(self.take_any_reply(context, buf, &mut outgoing));
            }
        }
        burst.extend(others.drain(..));
        if !outgoing.is_empty() {
            self.outbound(context, &mut outgoing, origin);
        }
    }

    /// Adds any reply to a NAT port to `outgoing`, and returns any other frame.
    #[inline(never)]
    fn take_any_reply(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        outgoing: &mut OutboundBurst<P::Buf>,
    ) -> Option<P::Buf> {
        let tables = context.tables;
        if ethernet::drop_priority_tag(&mut buf) && tables.tunnel.finish_checksums {
            crate::nodes::io::finish_checksums(context, std::slice::from_mut(&mut buf));
        }
        let frame = ethernet::View::parse(buf.bytes()).ok().filter(|it| {
            it.ether_type() == ethernet::TYPE_IPV4
                && tables.receives(Side::Inside, it.destination())
        });
        let packet = frame.and_then(|frame| checked_packet(frame.payload()).ok());
        let Some(packet) = packet.filter(|it| tables.nat.has_address(it.destination())) else {
            return Some(buf);
        };
        // Only the first fragment has the port, and the others may reach other workers before it.
        if packet.is_fragment() {
            buf = self.reassemble_inside(context, buf)?;
        }
        let Some(flow) = tables.nat.reply_flow(packet_in(&buf)) else { return Some(buf) };
        match (tables.nat.restored_flow(flow), PackedFlow::parse_packet(packet_in(&buf))) {
            (Some(flow), Ok((_, inner))) => outgoing.push(flow, OutboundPacket::new(buf, inner)),
            _ => context.drop_packet(DropReason::NatNoMapping),
        }
        None
    }

    /// Translates the replies to NAT ports in an outbound IPv4 burst.
    #[inline(never)]
    pub(crate) fn restore_replies(
        &self,
        context: &Context<'_>,
        places: &Places,
        outgoing: &mut [OutboundPacket<P::Buf>],
    ) {
        let tables = context.tables;
        for outbound in places.keys().filter_map(|place| self.sad.outbound(place?)) {
            tables.nat.peers.prefetch(outbound.outer.id());
        }
        for (place, packets) in places.over(outgoing) {
            let Some(outbound) = place.and_then(|place| self.sad.outbound(place)) else { continue };
            let spi = outbound.outer.id();
            let holder = tables.nat.peer(spi).map(|peer| peer.holder);
            for OutboundPacket { buf: slot, .. } in packets {
                let Some(buf) = slot else { continue };
                let packet = buf.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
                if let Some(plain) = Plain::of(packet) {
                    let Some(mapped) = tables.nat.destination_of(plain.flow()) else { continue };
                    let state = mapped.state();
                    if Some(mapped.holder) == holder && state.is_for(Purpose::Source) {
                        mapped.note_reply(state, Endpoint::both(plain.flow()).0, plain.tcp_flags());
                        plain.set(End::Destination, state.inner().socket());
                        continue;
                    }
                }
                if let Err(reason) = tables.restore_reply(spi, packet) {
                    *slot = None;
                    context.drop_packet(reason);
                }
            }
        }
    }
}
