//! Nodes: the outbound fast path for transport mode, for unfragmented IPv4 packets without options
//! that fit the path MTU. It works like `outbound`, except that the packet's IP header moves in
//! front of ESP.

use crate::nodes::classify::InnerPacket;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{OutboundPacket, Places};
use crate::nodes::outer::{OuterRules, TosAndDf};
use crate::nodes::transport::header_kept;
use crate::state::sad::Outbound;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{ESP_HEADER_LEN, OutboundSa, Sealing, SequenceRange};
use holdfast_packet::{BURST, PacketBuf, Port, ethernet, ipv4};

impl<P: Port> Nodes<P> {
    /// Returns whether all packets of a burst qualify for the transport mode fast path.
    pub(crate) fn are_all_transport_fast_path(
        &self,
        places: &Places,
        outgoing: &mut ArrayVec<OutboundPacket<P::Buf>, BURST>,
    ) -> bool {
        let largest = self.largest();
        places.over(outgoing).all(|(place, packets)| {
            let outbound = place.and_then(|place| self.sad.outbound(place));
            outbound.is_none_or(|outbound| {
                let largest = largest.over::<true>(outbound);
                outbound.sa.is_transport_fast_path()
                    && !outbound.outer.is_v6()
                    && packets.iter().all(|packet| is_fast_path(packet, largest))
            })
        })
    }

    /// Encrypts and sends a burst of packets on the fast path for ESP transport mode.
    pub(crate) fn send_transport_burst<K: Inner>(
        &mut self,
        context: &Context<'_>,
        places: &Places,
        outgoing: &mut ArrayVec<OutboundPacket<P::Buf>, BURST>,
        origin: Origin,
    ) {
        let mut numbers = ArrayVec::new();
        self.number::<K, true>(context, places, outgoing, origin, &mut numbers);
        let rules = OuterRules::of(&header_kept(context.tables.tunnel));
        self.seal_by(context, places, &mut numbers, outgoing, |outbound, numbers, buf, inner| {
            enclose(outbound, numbers, buf, inner, rules)
        });
        self.send_numbered(context, places, &mut numbers, outgoing);
    }
}

/// Returns whether an outbound packet qualifies for the transport mode fast path: it is
/// unfragmented, has no IP options and is at most `largest` bytes long.
fn is_fast_path<B: PacketBuf>(packet: &OutboundPacket<B>, largest: usize) -> bool {
    let Some(buf) = &packet.buf else { return true };
    let header = buf.bytes().get(ethernet::HEADER_LEN..).and_then(|packet| packet.first_chunk());
    usize::from(packet.inner().len) <= largest && header.is_some_and(ipv4::is_plain)
}

/// Wraps the IP payload of the frame in `buf` in ESP, without encrypting it yet, and writes the
/// outer headers with the TTL decremented. Returns `None` if the buffer has no room.
#[inline]
fn enclose<'a, B: PacketBuf>(
    Outbound { sa, outer, .. }: &Outbound,
    numbers: &mut SequenceRange,
    buf: &'a mut B,
    inner: &InnerPacket,
    rules: OuterRules,
) -> Option<(&'a mut [u8], Sealing)> {
    const OWN_HEADERS_LEN: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
    let (headers_len, packet) = (outer.len(), buf.bytes().get(ethernet::HEADER_LEN..)?);
    let (tos_and_df, protocol) =
        (TosAndDf::of_v4(packet), ipv4::protocol_of(packet.first_chunk()?));
    let payload_len = usize::from(inner.len).checked_sub(ipv4::HEADER_LEN)?;
    let start = (buf.headroom() + OWN_HEADERS_LEN).checked_sub(headers_len + ESP_HEADER_LEN)?;
    let frame = buf.reframe(start, headers_len + OutboundSa::sealed_len(payload_len)).ok()?;
    let sequence = numbers.next();
    let esp = frame.get_mut(headers_len..)?;
    let sealing = sa.encapsulate_payload(numbers, esp, payload_len, protocol)?;
    outer.write(frame, rules.of_packet(tos_and_df, sequence));
    // Packets with an expired TTL were dropped before sequence numbers were assigned.
    ipv4::set_ttl(frame.get_mut(ethernet::HEADER_LEN..)?, inner.hops.saturating_sub(1));
    Some((frame.get_mut(headers_len..)?, sealing))
}
