//! Assigns the frames of a network that is both the outside and the inside network to a side.
//!
//! The controller applies what it learns about neighbours to both sides, so no frame is copied.

use crate::control::tables::Tables;
use holdfast_packet::ethernet::{self, TYPE_ARP, TYPE_IPV4, TYPE_IPV6};
use holdfast_packet::pmtu::PacketTooBig;
use holdfast_packet::{Side, arp, ipv4, ipv6, ndp, udp};
use std::net::IpAddr;

/// Returns the side that handles a frame.
#[inline]
pub(crate) fn side_of(frame: &[u8], tables: &Tables) -> Side {
    if is_inside(frame, tables) == Some(true) { Side::Inside } else { Side::Outside }
}

fn is_inside(frame: &[u8], tables: &Tables) -> Option<bool> {
    let is_outside =
        |address: IpAddr| tables.is_common(address) || tables.member.has(Side::Outside, address);
    let frame = ethernet::View::parse(frame).ok()?;
    Some(match frame.ether_type() {
        TYPE_IPV4 => {
            let packet = ipv4::View::parse(frame.payload()).ok()?;
            let to = packet.destination();
            !is_outside(to.into())
                || !may_be_ipsec(&packet, tables)
                    && (to == tables.inside || tables.nat.has_address(to))
        }
        TYPE_ARP => {
            let packet = arp::Repr::parse(frame.payload()).ok()?;
            packet.operation == arp::Operation::Request
                && !packet.is_announcement()
                && !is_outside(packet.target.into())
        }
        TYPE_IPV6 if tables.outside_v6.is_none() => true,
        TYPE_IPV6 if tables.v6.is_some() => {
            let packet = ipv6::View::parse(frame.payload()).ok()?;
            match ndp::is_message(&packet).then(|| ndp::Repr::parse(&packet)) {
                None => !is_outside(packet.destination().into()),
                Some(Ok(ndp::Repr::Solicitation(question))) => !is_outside(question.target.into()),
                Some(_) => false,
            }
        }
        _ => false,
    })
}

/// Returns whether a packet for a common address is IKE, ESP or a report of their path MTU. For a
/// UDP fragment, only reassembly can tell.
pub(crate) fn may_be_ipsec(packet: &ipv4::View<'_>, tables: &Tables) -> bool {
    match (packet.protocol(), packet.payload()) {
        (ipv4::PROTOCOL_ESP, _) => true,
        (ipv4::PROTOCOL_UDP, _) if packet.is_fragment() => true,
        (ipv4::PROTOCOL_UDP, &[_, _, high, low, ..]) => {
            [tables.nat_traversal_port, udp::PORT_IKE].contains(&u16::from_be_bytes([high, low]))
        }
        (ipv4::PROTOCOL_ICMP, _) => {
            PacketTooBig::parse(packet, tables.nat_traversal_port).is_some()
        }
        _ => false,
    }
}
