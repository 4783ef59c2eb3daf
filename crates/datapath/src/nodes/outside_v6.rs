//! Node: dispatches IPv6 frames received on the outside port, and answers those for the common
//! address (cluster VIP).
//!
//! ```text
//!            solicitation for the common address -----> answered under a lease (RFC 4861, 7.2.4)
//!   frame -> a neighbour's MAC address ---------------> to the controller, even without a lease
//!            MLD query -------------------------------> to the controller, even without a lease
//!            no valid lease --------------------------> dropped, forwarded or held
//!            to the common address -------------------> Esp | Ike | Echo | Fragment | PacketTooBig
//! ```
//!
//! Every member also answers for its own link-local address. It sends its solicitations from that
//! address, and neighbours then verify that the address is reachable.

use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::nodes::classify::{EspAt, LinkV6, UdpPayload, classify_udp, link_v6};
use crate::nodes::inbound::InboundPacket;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv6::{self, PROTOCOL_ICMPV6};
use holdfast_packet::pmtu::PacketTooBig;
use holdfast_packet::{PacketBuf, Port, Side, ethernet, icmpv6, ipv4, ndp, udp};

/// The classification of an IPv6 frame from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FromOutsideV6 {
    /// An IPv6 frame from the outside port that carries ESP, with the SPI and the position of the
    /// ESP packet.
    Esp(u32, EspAt),
    /// An IPv6 fragment addressed to the common address (cluster VIP).
    Fragment,
    /// An ICMPv6 Packet Too Big error about one of our packets.
    PacketTooBig,
    Ike,
    Neighbour(ndp::Repr),
    MldQuery,
    Echo,
    /// The frame is not processed now, because this member has no valid ownership lease or is in a
    /// switchover.
    NoLease(DropReason),
}

fn classify(frame: &[u8], tables: &Tables, lease: LeaseState) -> Result<FromOutsideV6, DropReason> {
    let packet = match link_v6(frame, tables, Side::Outside, lease)? {
        LinkV6::Neighbour(message) => return Ok(FromOutsideV6::Neighbour(message)),
        LinkV6::MldQuery => return Ok(FromOutsideV6::MldQuery),
        LinkV6::NoLease(reason) => return Ok(FromOutsideV6::NoLease(reason)),
        LinkV6::Packet(packet) => packet,
    };
    if !tables.is_common(packet.destination().into()) {
        return Err(DropReason::NotForUs);
    }
    if packet.fragment().is_some() {
        return Ok(FromOutsideV6::Fragment);
    }
    upper_layer(&packet, tables.nat_traversal_port)
}

fn upper_layer(packet: &ipv6::View<'_>, esp_port: u16) -> Result<FromOutsideV6, DropReason> {
    let headers_len = ethernet::HEADER_LEN + packet.headers_len();
    let (source, destination) = (packet.source(), packet.destination());
    match packet.protocol() {
        ipv4::PROTOCOL_ESP => EspAt::behind(headers_len, packet.payload(), packet.ecn())
            .map(|(spi, at)| FromOutsideV6::Esp(spi, at)),
        ipv4::PROTOCOL_UDP => {
            let is_valid =
                |datagram: &udp::View<'_>| datagram.checksum_is_valid_v6(source, destination);
            Ok(match classify_udp(packet.payload(), esp_port, is_valid)? {
                UdpPayload::Ike => FromOutsideV6::Ike,
                UdpPayload::Esp(esp) => {
                    let headers_len = headers_len + udp::HEADER_LEN;
                    let (spi, at) = EspAt::behind(headers_len, esp, packet.ecn())?;
                    FromOutsideV6::Esp(spi, at)
                }
            })
        }
        PROTOCOL_ICMPV6 => {
            let message = icmpv6::View::parse(packet.payload(), source, destination);
            match message.map_err(|_| DropReason::IcmpMalformed)? {
                message if message.is_echo_request() => Ok(FromOutsideV6::Echo),
                _ if PacketTooBig::parse_v6(packet, esp_port).is_some() => {
                    Ok(FromOutsideV6::PacketTooBig)
                }
                _ => Err(DropReason::IcmpIgnored),
            }
        }
        _ => Err(DropReason::ProtocolUnsupported),
    }
}

impl<P: Port> Nodes<P> {
    /// Handles an IPv6 frame from outside, or returns the packet with its SPI if it is ESP.
    #[inline(never)]
    pub(crate) fn outside_v6(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
    ) -> Option<(u32, InboundPacket<P::Buf>)> {
        let done = match classify(buf.bytes(), context.tables, context.lease) {
            Ok(FromOutsideV6::Esp(spi, at)) => return Some((spi, InboundPacket::new(buf, at))),
            Ok(FromOutsideV6::Fragment) => {
                let whole = self.reassemble(context, buf)?;
                return self.outside_v6(context, whole);
            }
            Ok(FromOutsideV6::PacketTooBig) => {
                self.punt_path_report(context, buf.bytes());
                Ok(())
            }
            Ok(FromOutsideV6::Ike) => {
                self.dispatch_ike(context, buf);
                Ok(())
            }
            Ok(FromOutsideV6::Neighbour(message)) => self.outside_neighbour(context, &buf, message),
            Ok(FromOutsideV6::MldQuery) => {
                self.punt_mld_query(context, Side::Outside, buf.bytes());
                Ok(())
            }
            Ok(FromOutsideV6::Echo) => self.answer_echo_v6(context, Side::Outside, &buf),
            Ok(FromOutsideV6::NoLease(reason)) => {
                self.without_lease(context, Side::Outside, buf, reason);
                Ok(())
            }
            Err(reason) => Err(reason),
        };
        if let Err(reason) = done {
            context.drop_packet(reason);
        }
        None
    }

    fn outside_neighbour(
        &mut self,
        context: &Context<'_>,
        buf: &P::Buf,
        message: ndp::Repr,
    ) -> Result<(), DropReason> {
        let question = match message {
            ndp::Repr::Solicitation(question) => question,
            // A reply, or another host that claims our address.
            ndp::Repr::Advertisement(news) => {
                self.punt_neighbour(context, Side::Outside, buf.bytes(), news.target.into(), true);
                return Ok(());
            }
        };
        let speaks = context.announce_lease == LeaseState::Valid;
        let is_common = context.tables.answers_for(question.target.into());
        let answers = match question.target {
            // The kernel answers for the machine's own address.
            target if is_common => {
                speaks && !context.tables.member.has(Side::Outside, target.into())
            }
            target => {
                target == ndp::link_local(context.tables.port_mac(Side::Outside))
                    || context.tables.member.v6_on(Side::Outside) == Some(target)
            }
        };
        // We will probably send to a host that solicits the common address, so learn its MAC
        // address.
        let reveals_mac = is_common && question.source_mac.is_some();
        if reveals_mac {
            self.punt_neighbour(context, Side::Outside, buf.bytes(), question.source.into(), false);
        }
        if answers {
            return self.answer_solicitation(context, Side::Outside, buf, &question);
        }
        if reveals_mac { Ok(()) } else { Err(DropReason::NdpIgnored) }
    }
}
