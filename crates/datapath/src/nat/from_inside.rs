//! Nodes: replies to source NAT and NAT delivery.
//!
//! ```text
//!   any worker:       [reassemble] -> mapping -> policy of the flow as the peer sees it
//!   the SA's worker:  check TTL and MTU -> does the SA belong to the port's holder? -> rewrite
//! ```
//!
//! A reply stays unchanged until just before its encryption. An ICMP error therefore quotes what
//! its sender sent, and a frame that is held or passed on is judged again by the tables of that time.

use crate::control::tables::{SaRef, Tables};
use crate::nat::address::Mapped;
use crate::nat::mapping::{Endpoint, Protocol, Purpose, State};
use crate::nat::table::NatTable;
use crate::nodes::classify::checked_packet;
use crate::nodes::icmp_errors::fit_to_tunnel;
use crate::nodes::inner::{Inner, packet_in};
use crate::nodes::outbound::{OutboundBurst, OutboundPacket, Places};
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::{DropReason, SaSlot};
use holdfast_packet::napt::{self, End, Message, Plain};
use holdfast_packet::{BURST, PackedFlow, PacketBuf, Port, Side, ethernet, icmp, ipv4};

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

/// The meaning of a plain packet from the inside network for NAT.
pub(crate) enum Reply {
    /// The packet is not addressed to a NAT address.
    None,
    /// The packet belongs to this flow, as the peer sees it.
    Restored(PackedFlow),
    /// The packet is addressed to a NAT address, but no mapping accepts it.
    Unmapped,
}

impl NatTable {
    /// Prefetches the mappings of the replies in a burst, whose IP headers begin at `OFFSET`. It assumes
    /// plain packets, because a wrong guess costs only a useless prefetch.
    #[inline(never)]
    pub(crate) fn prefetch_replies<'a, const OFFSET: usize>(
        &self,
        buffers: impl Iterator<Item = &'a (impl PacketBuf + 'a)>,
        has_targets: bool,
    ) {
        let mut slots = ArrayVec::<_, BURST>::new();
        for packet in buffers.filter_map(|buf| buf.bytes().get(OFFSET..)) {
            if let Some(&[.., protocol, _, _, _, _, _, _, a, b, c, d, _, _, e, f]) =
                packet.first_chunk::<{ ipv4::HEADER_LEN + 4 }>()
                && let Some(address) = self.address([a, b, c, d].into())
                && let Some(protocol) = Protocol::of(protocol)
                && let Some(mapped) = address.port(protocol, u16::from_be_bytes([e, f]))
            {
                slots.push(mapped.slot);
                if has_targets {
                    mapped.prefetch_target();
                }
            }
        }
        // A prefetch holds up the CPU until its page is found, so they overlap only in a loop that does
        // nothing else.
        slots.iter().for_each(|slot| prefetch_near(*slot, 1));
    }

    /// Prefetches the holders for [`Nodes::restore_replies`] and [`Nodes::map_local_sources`].
    #[inline(never)]
    pub(crate) fn prefetch_holders(&self, sas: &Runs<Option<SaRef>>) {
        sas.keys().flatten().for_each(|sa| self.peers.prefetch(sa.slot));
    }

    /// Classifies the flow of a TCP or UDP packet.
    #[inline(always)]
    pub(crate) fn reply(&self, flow: PackedFlow) -> Reply {
        let Some(address) = self.address(flow.key().dst) else { return Reply::None };
        let restored = address.destination_of(flow).and_then(|mapped| restored(mapped, flow));
        restored.map_or(Reply::Unmapped, Reply::Restored)
    }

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
    /// Translates any packet for the SA in `slot` if it is a reply to a NAT port.
    #[inline(never)]
    pub(crate) fn restore_reply(&self, slot: SaSlot, packet: &mut [u8]) -> Result<(), DropReason> {
        let Some(flow) = self.nat.reply_flow(packet) else { return Ok(()) };
        let holder = self.nat.peer(slot).map(|peer| peer.holder);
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
    /// Adds any reply to a NAT port to `outgoing`, and returns any other frame.
    #[inline(never)]
    pub(crate) fn take_any_reply(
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
        for (place, packets) in places.over(outgoing) {
            let Some(outbound) = place.and_then(|place| self.sad.outbound(place)) else { continue };
            let slot = outbound.slot;
            let holder = tables.nat.peers.get(slot).map(|peer| peer.holder);
            for OutboundPacket { buf: kept, .. } in packets {
                let Some(buf) = kept else { continue };
                let packet = buf.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
                if let Some(mut plain) = Plain::of(packet) {
                    let flow = plain.flow();
                    let Some(mapped) = tables.nat.destination_of(flow) else { continue };
                    if Some(mapped.holder) == holder
                        && let Some((state, from)) = accept(mapped, flow)
                    {
                        mapped.note_reply(state, from, plain.tcp_flags());
                        if state.is_for(Purpose::Target) {
                            plain.set_both(from.socket(), state.inner().socket());
                        } else {
                            plain.set(End::Destination, state.inner().socket());
                        }
                        continue;
                    }
                }
                if let Err(reason) = tables.restore_reply(slot, packet) {
                    *kept = None;
                    context.drop_packet(reason);
                }
            }
        }
    }
}
