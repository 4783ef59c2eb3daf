//! Nodes: BGP and pings between the link addresses of a route-based tunnel.
//!
//! ```text
//!   decrypt -> for a link address? -> the tunnel's rate limit -> controller
//!   controller -> sequence number of the given SA -> encrypt
//! ```
//!
//! These packets begin or end here. Routes, access rules and NAT do not apply to them, and their TTL
//! is neither checked nor decremented. They travel with their SPI, because partners may use the same
//! link addresses.

use crate::control::counters::Metric;
use crate::control::punts::PuntClass;
use crate::control::tables::Tables;
use crate::nodes::accept::Finished;
use crate::nodes::cipher::SealJobs;
use crate::nodes::classify::checked_packet;
use crate::nodes::outer::{Outer, OuterRules, TosAndDf, complete_checksum, identification};
use crate::state::sad::Outbound;
use crate::state::spi_table::Place;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::{
    AeadLayout, DropReason, EtmLayout, InboundSa, Opened, PacketLayout, SaSlot, Spi,
};
use holdfast_packet::{
    Flow, FlowKey, FlowKeyV6, IpFlow, PacketBuf, Port, Side, ethernet, icmp, icmpv6, ipv4, ipv6,
};

const PORT_BGP: u16 = 179;

/// Returns whether a flow is TCP from or to the BGP port.
pub(crate) fn is_bgp(flow: &Flow) -> bool {
    flow.protocol() == ipv4::PROTOCOL_TCP && matches!(flow.ports(), (PORT_BGP, _) | (_, PORT_BGP))
}

fn is_ping_v4(packet: &ipv4::View<'_>) -> bool {
    let kind = || icmp::View::parse(packet.payload()).map(|it| it.message_type());
    packet.protocol() == ipv4::PROTOCOL_ICMP
        && matches!(kind(), Ok(icmp::TYPE_ECHO_REQUEST | icmp::TYPE_ECHO_REPLY))
}

fn is_ping_v6(packet: &ipv6::View<'_>) -> bool {
    let (from, to) = (packet.source(), packet.destination());
    let kind = || icmpv6::View::parse(packet.payload(), from, to).map(|it| it.message_type());
    packet.protocol() == ipv6::PROTOCOL_ICMPV6
        && matches!(kind(), Ok(icmpv6::TYPE_ECHO_REQUEST | icmpv6::TYPE_ECHO_REPLY))
}

/// Returns whether a packet that `sa` has decrypted is addressed to the link of its tunnel.
pub(crate) fn is_for_link(tables: &Tables, sa: &InboundSa, finished: &Finished) -> bool {
    let (_, destination) = finished.flow().addresses();
    tables.access.rules_of(sa).is_some_and(|rules| rules.options.is_link(destination))
}

impl<P: Port> Nodes<P> {
    /// Passes the controller the packet for a link address that the SA `spi` has decrypted in `esp`.
    #[cold]
    pub(crate) fn receive_on_link(
        &mut self,
        context: &Context<'_>,
        (spi, slot): (Spi, SaSlot),
        finished: &Finished,
        esp: &mut [u8],
    ) -> Result<(), DropReason> {
        let (Finished::V4(Opened { inner, .. }) | Finished::V6(Opened { inner, .. })) = finished;
        // The SPI replaces the end of the IV, so that the punt is a single copy.
        let tagged = esp.get_mut(inner.start.saturating_sub(size_of::<u32>())..inner.end);
        let tagged = tagged.unwrap_or_default();
        let (tag, packet) = tagged.split_first_chunk_mut().ok_or(DropReason::InnerMalformed)?;
        *tag = spi.get().to_be_bytes();
        let flow = finished.flow();
        let (is_fragment, is_ping) = match flow {
            Flow::V4(_) => checked_packet(packet).map(|it| (it.is_fragment(), is_ping_v4(&it)))?,
            Flow::V6(_) => {
                let packet = ipv6::View::parse(packet).map_err(|_| DropReason::InnerMalformed)?;
                (packet.fragment().is_some(), is_ping_v6(&packet))
            }
        };
        let class = match is_fragment {
            false if is_bgp(&flow) => PuntClass::LinkBgp,
            false if is_ping => PuntClass::LinkIcmp,
            _ => return Err(DropReason::LinkUnsupported),
        };
        // More Child SAs must not give a tunnel a larger share.
        let tunnel =
            context.tables.routes.tunnel_of(slot).map_or(slot.get().into(), |it| it.tunnel);
        self.punt(context, class, [(0, tunnel); _], tagged);
        Ok(())
    }

    /// Encrypts the controller's IP packet on the SA pair `id`, and sends it.
    #[cold]
    pub(crate) fn send_on_link(
        &mut self,
        context: &Context<'_>,
        id: Spi,
        packet: &[u8],
    ) -> Result<(), DropReason> {
        // This also stops a suspended worker, which may have reported its last sequence numbers.
        context.announce_lease.refusal().map_or(Ok(()), Err)?;
        let place = self.sad.find_outbound(id).ok_or(DropReason::NoSa)?;
        self.renew_outer(context, place)?;
        self.io.mark_leased();
        let sent = if self.sad.outbound(place).is_some_and(|it| it.sa.has_separate_integrity()) {
            self.seal_and_send::<EtmLayout>(context, place, packet)
        } else {
            self.seal_and_send::<AeadLayout>(context, place, packet)
        };
        // A template from tables that do not know the SA yet lacks its connection's MTU.
        if let Some(Outbound { sa, outer, slot, .. }) = self.sad.outbound_mut(place)
            && context.tables.access.rules_on(*slot).is_none()
        {
            *outer = Outer::unknown(id, sa);
        }
        sent
    }

    fn seal_and_send<S: PacketLayout>(
        &mut self,
        context: &Context<'_>,
        place: Place,
        packet: &[u8],
    ) -> Result<(), DropReason> {
        let outbound = self.sad.outbound_mut(place).ok_or(DropReason::NoSa)?;
        let (layout, start) = (S::of(outbound.sa.cipher()), outbound.outer.len());
        let len = start + layout.esp_len(packet.len());
        let mut buf = self.io.alloc(Side::Outside, len).ok_or(DropReason::NoBuffer)?;
        let numbers = outbound.sa.reserve_sequence_numbers(1, packet.len() as u64);
        let numbers = numbers.ok_or_else(|| outbound.sa.exhaustion_reason());
        let refused = numbers.as_ref().err().copied();
        outbound.note_one(refused, context.now, &mut self.events, context.counters);
        let (Outbound { sa, outer, .. }, mut numbers) = (&*outbound, numbers?);
        let (tos_and_df, next_header) = match ipv4::View::parse(packet) {
            Ok(_) => (TosAndDf::of_v4(packet), FlowKey::PROTOCOL),
            Err(_) => (TosAndDf::of_v6(packet), FlowKeyV6::PROTOCOL),
        };
        let (frame, sequence, mut is_sealed) = (buf.bytes_mut(), numbers.next(), false);
        let esp = frame.get_mut(start..).unwrap_or_default();
        let payload = esp.get_mut(layout.header_len()..layout.header_len() + packet.len());
        payload.ok_or(DropReason::NoRoom)?.copy_from_slice(packet);
        if let Some(sealing) = &sa.encapsulate(layout, &mut numbers, esp, packet.len(), next_header)
        {
            let mut jobs = SealJobs::new();
            jobs.add((sa.cipher(), S::IS_ETM), sealing, esp, &mut is_sealed);
            jobs.run(&*self.aead);
        }
        if !is_sealed {
            return Err(DropReason::NoRoom);
        }
        let fields = OuterRules::of(&context.tables.tunnel).of_packet(tos_and_df, 0, sequence);
        if outer.write(frame, fields) {
            complete_checksum(frame);
        }
        context.counters.add(Metric::Injected, 1);
        let (mtu, identification) = (outer.path_mtu(), identification(outer.id(), sequence));
        if len <= ethernet::HEADER_LEN + mtu {
            self.io.send(Side::Outside, buf);
            return Ok(());
        }
        // The controller's TCP has no path MTU discovery.
        if !outer.is_v6() {
            ipv4::allow_fragmentation(frame.get_mut(ethernet::HEADER_LEN..).unwrap_or_default());
        }
        self.send_fragmented(context, &buf, mtu, identification).map_err(|_| DropReason::TooBig)
    }
}
