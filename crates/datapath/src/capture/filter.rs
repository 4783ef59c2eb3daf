//! Packet capture filters.

use crate::control::tables::Prefix;
use holdfast_ipsec::DropReason;
use holdfast_packet::ethernet::{self, TYPE_ARP, TYPE_IPV4, TYPE_IPV6};
use holdfast_packet::udp::{self, NatTraversal, PORT_IKE};
use holdfast_packet::{FlowKey, FlowKeyV6, Side, arp, esp, gue, ipv4, ipv6};
use std::net::IpAddr;

/// A packet capture filter. A packet must match all fields that are set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CaptureFilter {
    /// The side (outside or inside) on which a packet must be received or sent to be captured.
    pub side: Option<Side>,
    /// A network that must contain the source or destination address of a packet to be captured.
    pub host: Option<Prefix>,
    /// The protocol that a packet must have to be captured.
    pub protocol: Option<CaptureProtocol>,
    /// The source or destination port that a packet must have to be captured.
    pub port: Option<u16>,
    /// The SPI that an ESP packet must have to be captured, with or without UDP encapsulation.
    pub spi: Option<u32>,
    /// The outcome, such as a drop, that a packet must have to be captured.
    pub fate: CaptureFate,
}

/// A protocol that a packet capture filter selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptureProtocol {
    /// The capture filter selects ARP frames.
    Arp,
    /// The capture filter selects packets with this IP protocol number.
    Ip(u8),
}

/// A capture filter on the outcome of processing a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CaptureFate {
    /// Packets are captured whether or not they are dropped.
    #[default]
    Any,
    /// Only dropped packets are captured, whatever the drop reason.
    Dropped,
    /// Only packets that are dropped for this reason are captured.
    DroppedFor(DropReason),
}

impl CaptureFate {
    /// Returns whether the capture filter matches a packet with this drop reason; `None` means not
    /// dropped.
    pub(super) fn is(self, reason: Option<DropReason>) -> bool {
        match self {
            Self::Any => true,
            Self::Dropped => reason.is_some(),
            Self::DroppedFor(wanted) => reason == Some(wanted),
        }
    }
}

impl CaptureFilter {
    /// Returns whether a frame matches all fields of the capture filter except the packet's outcome
    /// (`fate`).
    pub(super) fn matches(&self, side: Side, frame: &[u8]) -> bool {
        if self.side.is_some_and(|wanted| wanted != side) {
            return false;
        }
        if (self.host, self.protocol, self.port, self.spi) == (None, None, None, None) {
            return true;
        }
        let Ok(link) = ethernet::View::parse(frame) else { return false };
        match link.ether_type() {
            TYPE_ARP => self.matches_arp(link.payload()),
            TYPE_IPV4 => self.matches_packet(link.payload()),
            TYPE_IPV6 => ipv6::View::parse(link.payload())
                .is_ok_and(|packet| self.matches_headers(&Headers::of_v6(&packet))),
            _ => false,
        }
    }

    fn matches_arp(&self, payload: &[u8]) -> bool {
        let is_wanted = matches!(self.protocol, None | Some(CaptureProtocol::Arp));
        is_wanted
            && (self.port, self.spi) == (None, None)
            && arp::Repr::parse(payload)
                .is_ok_and(|arp| self.matches_either([arp.source.into(), arp.target.into()]))
    }

    fn matches_packet(&self, bytes: &[u8]) -> bool {
        let Ok(packet) = ipv4::View::parse(bytes) else { return false };
        self.matches_headers(&Headers::of(&packet))
            || marked(&packet).is_some_and(|inner| self.matches_headers(&inner))
    }

    fn matches_headers(&self, packet: &Headers<'_>) -> bool {
        let protocol = CaptureProtocol::Ip(packet.protocol);
        let takes_port =
            |port| packet.ports.is_some_and(|(source, target)| [source, target].contains(&port));
        self.protocol.is_none_or(|wanted| wanted == protocol)
            && self.matches_either(packet.addresses)
            && self.port.is_none_or(takes_port)
            && self.spi.is_none_or(|wanted| packet.spi() == Some(wanted))
    }

    fn matches_either(&self, addresses: [IpAddr; 2]) -> bool {
        self.host.is_none_or(|host| addresses.iter().any(|address| host.contains(*address)))
    }
}

/// The header fields of an IPv4 or IPv6 packet that a capture filter examines.
struct Headers<'a> {
    protocol: u8,
    addresses: [IpAddr; 2],
    ports: Option<(u16, u16)>,
    payload: &'a [u8],
    is_fragment: bool,
}

impl<'a> Headers<'a> {
    fn of(packet: &ipv4::View<'a>) -> Self {
        Self {
            protocol: packet.protocol(),
            addresses: [packet.source().into(), packet.destination().into()],
            ports: FlowKey::of(packet).map(|flow| (flow.src_port, flow.dst_port)),
            payload: packet.payload(),
            is_fragment: packet.is_fragment(),
        }
    }

    fn of_v6(packet: &ipv6::View<'a>) -> Self {
        Self {
            protocol: packet.protocol(),
            addresses: [packet.source().into(), packet.destination().into()],
            ports: FlowKeyV6::of(packet).map(|flow| (flow.src_port, flow.dst_port)),
            payload: packet.payload(),
            is_fragment: packet.fragment().is_some(),
        }
    }

    fn spi(&self) -> Option<u32> {
        let bytes = match self.protocol {
            ipv4::PROTOCOL_ESP => self.payload,
            _ => match NatTraversal::parse(self.nat_traversal()?) {
                NatTraversal::Esp(bytes) => bytes,
                _ => return None,
            },
        };
        Some(esp::View::parse(bytes).ok()?.spi())
    }

    /// Returns a UDP payload that may be ESP. The NAT-T port is configurable and an accidental SPI
    /// match is unlikely, so every port except IKE's qualifies.
    fn nat_traversal(&self) -> Option<&'a [u8]> {
        let datagram = self.udp()?;
        let ports = [datagram.source_port(), datagram.destination_port()];
        (!ports.contains(&PORT_IKE)).then(|| datagram.payload())
    }

    fn udp(&self) -> Option<udp::View<'a>> {
        let is_udp = self.protocol == ipv4::PROTOCOL_UDP && !self.is_fragment;
        is_udp.then(|| udp::View::parse(self.payload).ok()).flatten()
    }
}

/// Returns the inner headers of a packet that is GUE-encapsulated for its target (backend).
fn marked<'a>(packet: &ipv4::View<'a>) -> Option<Headers<'a>> {
    let datagram = Headers::of(packet).udp()?;
    if datagram.destination_port() != gue::PORT {
        return None;
    }
    let (mark, inner) = gue::Repr::parse(datagram.payload()).ok()?;
    match mark.inner {
        gue::Inner::V4 => ipv4::View::parse(inner).ok().map(|packet| Headers::of(&packet)),
        gue::Inner::V6 => ipv6::View::parse(inner).ok().map(|packet| Headers::of_v6(&packet)),
    }
}
