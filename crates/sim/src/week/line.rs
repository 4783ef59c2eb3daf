//! The path between a peer and the gateway's router: a NAT and a delay.

use crate::world::COMMON;
use holdfast_packet::{Nanos, frame, ipv4, udp};
use std::collections::VecDeque;
use std::fmt;
use std::net::Ipv4Addr;

const IKE_AUTH: u8 = 35;
const RESPONSE_FLAG: u8 = 0x20;

/// A UDP datagram, with the peer's end as the gateway sees it.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) is_for_peer: bool,
    address: Ipv4Addr,
    port: u16,
    pub(super) gateway_port: u16,
    pub(super) payload: Vec<u8>,
}

impl Packet {
    pub(super) fn content(&self) -> udp::NatTraversal<'_> {
        match self.gateway_port {
            udp::PORT_IKE => udp::NatTraversal::Ike(&self.payload),
            _ => udp::NatTraversal::parse(&self.payload),
        }
    }

    pub(super) fn is_login_response(&self) -> bool {
        let udp::NatTraversal::Ike(message) = self.content() else { return false };
        let Some(&[.., exchange, flags]) = message.first_chunk::<20>() else { return false };
        self.is_for_peer && exchange == IKE_AUTH && flags & RESPONSE_FLAG != 0
    }

    pub(super) fn to_gateway(&self) -> Vec<u8> {
        frame::udp_packet(self.address, self.port, COMMON, self.gateway_port, &self.payload)
    }
}

impl fmt::Display for Packet {
    /// Shows the direction, and the header of an IKE message (RFC 7296 section 3.1).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} {}", self.address, self.port, if self.is_for_peer { "<-" } else { "->" })?;
        let udp::NatTraversal::Ike(message) = self.content() else { return Ok(()) };
        let Some(&[x, y, .., exchange, flags, a, b, c, d]) = message.first_chunk::<24>() else {
            return Ok(());
        };
        let exchange = match exchange {
            34 => "IKE_SA_INIT",
            IKE_AUTH => "IKE_AUTH",
            36 => "CREATE_CHILD_SA",
            37 => "INFORMATIONAL",
            _ => "key exchange",
        };
        let kind = if flags & RESPONSE_FLAG == 0 { "request" } else { "response" };
        let id = u32::from_be_bytes([a, b, c, d]);
        write!(f, " {x:02x}{y:02x} {exchange} {kind} {id}, {} bytes", message.len())
    }
}

#[derive(Debug)]
pub(super) struct Line {
    pub(super) address: Ipv4Addr,
    port_shift: u16,
    delay_ms: u64,
    in_flight: VecDeque<(Nanos, Packet)>,
}

impl Line {
    pub(super) const fn new(number: u8, delay_ms: u64) -> Self {
        let address = Ipv4Addr::new(100, 64, number, 1);
        Self { address, port_shift: 0, delay_ms, in_flight: VecDeque::new() }
    }

    pub(super) const fn change_port(&mut self) {
        self.port_shift = 10_000 + (self.port_shift + 7) % 10_000;
    }

    pub(super) const fn change_address(&mut self) {
        let [a, b, number, host] = self.address.octets();
        self.address = Ipv4Addr::new(a, b, number, host % 250 + 1);
        self.change_port();
    }

    pub(super) fn send(&mut self, now: Nanos, (own, gateway_port): (u16, u16), payload: Vec<u8>) {
        let (address, port) = (self.address, own + self.port_shift);
        let packet = Packet { is_for_peer: false, address, port, gateway_port, payload };
        self.in_flight.push_back((now.plus_ms(self.delay_ms), packet));
    }

    /// Takes an IP packet of the gateway if it is for a present or a previous address of the peer.
    pub(super) fn offer(&mut self, now: Nanos, packet: &[u8]) {
        if let Ok(ip) = ipv4::View::parse(packet)
            && ip.destination().octets()[..3] == self.address.octets()[..3]
            && ip.protocol() == ipv4::PROTOCOL_UDP
            && let Ok(datagram) = udp::View::parse(ip.payload())
        {
            let packet = Packet {
                is_for_peer: true,
                address: ip.destination(),
                port: datagram.destination_port(),
                gateway_port: datagram.source_port(),
                payload: datagram.payload().to_vec(),
            };
            self.in_flight.push_back((now.plus_ms(self.delay_ms), packet));
        }
    }

    /// Returns the peer's own port for a packet, unless the NAT has no such mapping.
    pub(super) fn own_port(&self, packet: &Packet) -> Option<u16> {
        let port = packet.port.wrapping_sub(self.port_shift);
        let is_open = [udp::PORT_IKE, udp::PORT_NAT_TRAVERSAL].contains(&port);
        (is_open && packet.address == self.address).then_some(port)
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.in_flight.front().map_or(Nanos::MAX, |(at, _)| *at)
    }

    pub(super) fn take_arrived(&mut self, now: Nanos) -> Option<Packet> {
        self.in_flight.pop_front_if(|(at, _)| *at <= now).map(|(_, packet)| packet)
    }
}
