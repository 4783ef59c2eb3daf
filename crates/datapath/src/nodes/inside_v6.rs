//! Node: dispatches IPv6 frames received on the inside port, and answers those for the inside
//! address.
//!
//! ```text
//!            solicitation for the inside address -----> answered under a lease (RFC 4861, 7.2.4)
//!   frame -> another host advertises that address ----> to the controller, which defends it
//!            advertisement of a next hop or member ---> to the controller
//!            MLD query -------------------------------> to the controller
//!            no valid lease --------------------------> dropped, forwarded or held
//!            to the inside address -------------------> Echo
//!            to anywhere else ------------------------> `outbound`, as one burst
//! ```
//!
//! Neighbour discovery between other hosts is ignored.

use crate::control::counters::Metric;
use crate::control::handover;
use crate::control::lease::LeaseState;
use crate::control::tables::{AddressesV6, Tables};
use crate::nodes::classify::{InnerPacket, LinkV6, link_v6};
use crate::nodes::outbound::OutboundPacket;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv6::{self, PROTOCOL_ICMPV6};
use holdfast_packet::{MacAddr, PackedFlowV6, PacketBuf, Port, Side, ethernet, icmpv6, ndp};
use std::net::Ipv6Addr;

/// The classification of an IPv6 frame that was received from the inside network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FromInside {
    Outbound(PackedFlowV6, InnerPacket),
    Neighbour(ndp::Repr),
    MldQuery,
    Echo,
    /// The frame is not processed now, because this member has no valid ownership lease or is in a
    /// switchover.
    NoLease(DropReason),
}

fn classify(
    frame: &[u8],
    tables: &Tables,
    own: &AddressesV6,
    lease: LeaseState,
) -> Result<FromInside, DropReason> {
    let packet = match link_v6(frame, tables, Side::Inside, lease)? {
        LinkV6::Neighbour(message) => return Ok(FromInside::Neighbour(message)),
        LinkV6::MldQuery => return Ok(FromInside::MldQuery),
        LinkV6::NoLease(reason) => return Ok(FromInside::NoLease(reason)),
        LinkV6::Packet(packet) => packet,
    };
    if packet.destination() == own.inside {
        return if packet.protocol() == PROTOCOL_ICMPV6 {
            Ok(FromInside::Echo)
        } else {
            Err(DropReason::ProtocolUnsupported)
        };
    }
    InnerPacket::of_v6(&packet).map(|(flow, inner)| FromInside::Outbound(flow, inner))
}

/// Returns the MAC address that belongs to an IPv6 address of this member or of the cluster on the
/// network `side`.
fn mac_of(context: &Context<'_>, side: Side, address: Ipv6Addr) -> MacAddr {
    let tables = context.tables;
    let port = tables.port_mac(side);
    let is_member_mac =
        tables.member.v6_on(side) == Some(address) || address == ndp::link_local(port);
    if is_member_mac { port } else { tables.own_mac_v6(side) }
}

impl<P: Port> Nodes<P> {
    /// Handles an IPv6 frame from the inside network, or returns the packet if it is to be
    /// encrypted. `own` holds the cluster's IPv6 inside and service addresses.
    #[inline(never)]
    pub(crate) fn inside_v6(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
        own: &AddressesV6,
    ) -> Option<(PackedFlowV6, OutboundPacket<P::Buf>)> {
        let done = match classify(buf.bytes(), context.tables, own, context.lease) {
            Ok(FromInside::Outbound(flow, inner)) => {
                return Some((flow, OutboundPacket::new(buf, inner)));
            }
            Ok(FromInside::NoLease(reason)) => {
                self.without_lease(context, Side::Inside, buf, reason);
                Ok(())
            }
            Ok(FromInside::Neighbour(message)) => self.neighbour(context, &buf, own, message),
            Ok(FromInside::MldQuery) => {
                self.punt_mld_query(context, Side::Inside, buf.bytes());
                Ok(())
            }
            Ok(FromInside::Echo) => self.answer_echo_v6(context, Side::Inside, &buf),
            Err(reason) => Err(reason),
        };
        if let Err(reason) = done {
            context.drop_packet(reason);
        }
        None
    }

    fn neighbour(
        &mut self,
        context: &Context<'_>,
        buf: &P::Buf,
        own: &AddressesV6,
        message: ndp::Repr,
    ) -> Result<(), DropReason> {
        let target = match message {
            ndp::Repr::Solicitation(question) => question.target,
            ndp::Repr::Advertisement(news) => news.target,
        };
        let is_member_mac = context.tables.member.v6_on(Side::Inside) == Some(target)
            || target == ndp::link_local(context.tables.port_mac(Side::Inside));
        let is_advertisement = matches!(message, ndp::Repr::Advertisement(_));
        let sender = ethernet::View::parse(buf.bytes()).map_err(|_| DropReason::Runt)?.source();
        let is_from_member = handover::is_member_mac(context, Side::Inside, sender);
        let is_answer = is_advertisement
            && (is_from_member
                || context.tables.targets.has_address(target.into())
                || context.tables.inside_routes.neighbours.contains_key(&target.into())
                || context.tables.bgp_neighbours.contains(&target.into()));
        let is_leased =
            !is_advertisement && context.tables.inside_routes.leased.contains(target.into());
        // A member probes a floating address before it has a lease, or the address.
        let prober = ndp::link_local(context.tables.port_mac(Side::Inside));
        let is_solicited =
            matches!(message, ndp::Repr::Advertisement(it) if it.destination == prober);
        if target == own.inside && !is_solicited || is_leased {
            context.announce_lease.refusal().map_or(Ok(()), Err)?;
        } else if !is_member_mac && !is_answer && !is_solicited {
            return Err(DropReason::NdpIgnored);
        }
        let ndp::Repr::Solicitation(question) = message else {
            self.punt_neighbour(context, Side::Inside, buf.bytes(), target.into(), true);
            return Ok(());
        };
        self.answer_solicitation(context, Side::Inside, buf, &question)
    }

    /// Answers a neighbour solicitation with our MAC address. The router flag is set only on the
    /// inside, and not for a peer's address.
    pub(crate) fn answer_solicitation(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: &P::Buf,
        question: &ndp::Solicitation,
    ) -> Result<(), DropReason> {
        let mac = mac_of(context, side, question.target);
        let is_leased = context.tables.inside_routes.leased.contains(question.target.into());
        let router = side == Side::Inside && !is_leased;
        let answer = ndp::Advertisement { router, ..question.answer(mac) };
        let reply_mac = ethernet::View::parse(buf.bytes()).map_err(|_| DropReason::Runt)?.source();
        let to = answer.solicited.then(|| question.source_mac.unwrap_or(reply_mac));
        let frame = self.io.copy_of(side, &answer.frame(to, mac));
        self.io.send(side, frame.ok_or(DropReason::NoBuffer)?);
        context.counters.add(Metric::NdpAnswered, 1);
        Ok(())
    }

    pub(crate) fn answer_echo_v6(
        &mut self,
        context: &Context<'_>,
        side: Side,
        buf: &P::Buf,
    ) -> Result<(), DropReason> {
        let frame = ethernet::View::parse(buf.bytes()).map_err(|_| DropReason::Runt)?;
        let packet = ipv6::View::parse(frame.payload()).map_err(|_| DropReason::Ipv6Malformed)?;
        let (reply_mac, own) = (packet.source(), packet.destination());
        if packet.fragment().is_some() {
            return Err(DropReason::Fragment);
        }
        let question = icmpv6::Repr::parse(packet.payload(), reply_mac, own);
        let Ok(icmpv6::Repr::EchoRequest { identifier, sequence, data }) = question else {
            return Err(DropReason::IcmpIgnored);
        };
        let answer = icmpv6::Repr::EchoReply { identifier, sequence, data };
        let macs = (self.reply_mac(context, side, buf.bytes()), mac_of(context, side, own));
        let answer = self.icmpv6_frame(side, macs, (own, reply_mac), &answer);
        self.io.send(side, answer.ok_or(DropReason::NoBuffer)?);
        context.counters.add(Metric::EchoAnswered, 1);
        Ok(())
    }

    /// Builds an Ethernet frame that carries an ICMPv6 message.
    pub(crate) fn icmpv6_frame(
        &mut self,
        side: Side,
        (destination, source): (MacAddr, MacAddr),
        (from, to): (Ipv6Addr, Ipv6Addr),
        message: &icmpv6::Repr<'_>,
    ) -> Option<P::Buf> {
        let link = ethernet::Repr { destination, source, ether_type: ethernet::TYPE_IPV6 };
        let header = ipv6::Repr::new(from, to, PROTOCOL_ICMPV6, message.buffer_len());
        let len = ethernet::HEADER_LEN + ipv6::HEADER_LEN + message.buffer_len();
        let mut buf = self.io.alloc(side, len)?;
        let bytes = buf.bytes_mut();
        link.emit(bytes).ok()?;
        header.emit(bytes.get_mut(ethernet::HEADER_LEN..)?).ok()?;
        let into = bytes.get_mut(ethernet::HEADER_LEN + ipv6::HEADER_LEN..)?;
        message.emit(into, from, to).ok()?;
        buf.narrow(0, len);
        Some(buf)
    }
}
