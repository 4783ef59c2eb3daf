//! The inner packets of the mixed benchmark, before and after the gateway.

use crate::case::Direction;
use crate::mix::{Role, Service, Tunnel};
use crate::mixed::TARGETS;
use holdfast_packet::checksum::Sum;
use holdfast_packet::{frame, ipv4, udp};
use holdfast_testbed::topology::{COMMON, target_address};
use std::net::Ipv4Addr;

const ECT_0: u8 = 2;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;
/// The MSS option of a SYN. The value fits every tunnel, so the gateway does not change it.
const MSS_OPTION: [u8; 4] = [2, 4, 0x04, 0xb0];

/// An address and a port.
pub(crate) type End = (Ipv4Addr, u16);

/// The place at which an inner packet is seen. The gateway translates between the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    InTunnel,
    Inside,
}

/// The description of one inner packet, from which both the input and the expected output follow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet {
    /// The number that identifies the packet on its tape. It is the packet's last four bytes.
    pub(crate) serial: u32,
    pub(crate) direction: Direction,
    pub(crate) peer: usize,
    pub(crate) tunnel: Tunnel,
    pub(crate) service: &'static Service,
    pub(crate) peer_port: u16,
    /// The peer's end after source NAT, once the benchmark has seen it.
    pub(crate) translated: Option<End>,
    pub(crate) length: usize,
    /// Whether this is the first packet of its flow in this direction.
    pub(crate) is_first: bool,
    /// Whether a router marks the outer header as congested, if the tunnel uses ECN.
    pub(crate) meets_congestion: bool,
}

impl Packet {
    pub(crate) const fn outer_ecn(&self) -> u8 {
        match (self.tunnel.has_ecn, self.meets_congestion) {
            (false, _) => 0,
            (true, false) => ECT_0,
            (true, true) => ipv4::ECN_CE,
        }
    }

    /// Returns the number of the target whose own address a [`Role::User`] talks to.
    pub(crate) const fn server(&self) -> u8 {
        1 + (self.peer / 3 % TARGETS as usize) as u8
    }

    /// Builds the inner IPv4 packet, with valid checksums.
    pub(crate) fn bytes(&self, seen: Seen) -> Vec<u8> {
        let Self { service, tunnel, .. } = self;
        let near = match seen {
            Seen::InTunnel => (tunnel.role.address(self.peer), self.peer_port),
            Seen::Inside => {
                self.translated.unwrap_or((tunnel.role.inside_address(self.peer), self.peer_port))
            }
        };
        let far = match (tunnel.role, seen) {
            (Role::User, _) => (target_address(self.server()), service.port),
            (Role::Spoke, _) => (tunnel.role.address(self.peer ^ 1), service.port),
            (_, Seen::InTunnel) => (COMMON, service.port),
            (_, Seen::Inside) => (COMMON, service.target_port),
        };
        let ecn = match seen {
            Seen::InTunnel if tunnel.has_ecn => ECT_0,
            Seen::InTunnel => 0,
            Seen::Inside => self.outer_ecn(),
        };
        let (from, to) = match self.direction {
            Direction::Decrypt => (near, far),
            Direction::Encrypt => (far, near),
        };
        let length = self.length - ipv4::HEADER_LEN;
        let mut segment = vec![self.peer as u8 | 1; length];
        segment[length - 4..].copy_from_slice(&self.serial.to_be_bytes());
        let ports = udp::Repr { source_port: from.1, destination_port: to.1 };
        let header = ports.bytes_without_checksum(length - udp::HEADER_LEN);
        segment[..udp::HEADER_LEN].copy_from_slice(&header);
        let (protocol, checksum_at) = if service.is_tcp {
            self.write_tcp_header(&mut segment);
            (ipv4::PROTOCOL_TCP, 16)
        } else {
            (ipv4::PROTOCOL_UDP, 6)
        };
        let sum = Sum::new().with_pseudo_header(from.0, to.0, protocol, length as u16);
        let sum = match sum.with(&segment).finish() {
            0 if !service.is_tcp => 0xffff,
            sum => sum,
        };
        segment[checksum_at..][..2].copy_from_slice(&sum.to_be_bytes());
        let header = ipv4::Repr::new(from.0, to.0, protocol, 0);
        frame::ipv4_packet(&ipv4::Repr { ecn, dont_fragment: true, ..header }, &segment)
    }

    /// Writes the fields that follow the ports.
    fn write_tcp_header(&self, segment: &mut [u8]) {
        let (words, flags) = match (self.is_first, self.direction) {
            (false, _) => (5, TCP_ACK),
            (true, Direction::Decrypt) => (6, TCP_SYN),
            (true, Direction::Encrypt) => (6, TCP_SYN | TCP_ACK),
        };
        segment[4..20].copy_from_slice(&[
            0,
            0,
            0,
            1,
            0,
            0,
            0,
            1,
            words << 4,
            flags,
            1,
            0,
            0,
            0,
            0,
            0,
        ]);
        if self.is_first {
            segment[20..24].copy_from_slice(&MSS_OPTION);
        }
    }
}
