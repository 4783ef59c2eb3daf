//! Builds the test's frames. No two are equal, so a late frame is never taken for another.
//!
//! The IP addresses are those for benchmarks (RFC 2544, RFC 5180), which no real host has.

use holdfast_ike::EspSteering;
use holdfast_packet::{MacAddr, ethernet, frame, ipv4, ipv6, udp};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};

/// The length of the shortest frame that a gateway sends: an empty UDP datagram or echo message.
pub(super) const SHORTEST: usize = 42;
/// The IP protocol for experiments (RFC 3692).
const PROTOCOL_TEST: u8 = 253;

/// The Ethernet header of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) source: MacAddr,
    pub(super) destination: MacAddr,
    pub(super) vlan: Option<u16>,
}

/// One of the four forms in which ESP arrives.
#[derive(Debug, Clone, Copy)]
pub(super) struct EspKind {
    pub(super) name: &'static str,
    pub(super) is_v6: bool,
    pub(super) in_udp: bool,
}

impl EspKind {
    pub(super) const IN_UDP: Self = Self { name: "ESP in UDP", is_v6: false, in_udp: true };
    pub(super) const ALL: [Self; 4] = [
        Self { name: "ESP", is_v6: false, in_udp: false },
        Self::IN_UDP,
        Self { name: "ESP over IPv6", is_v6: true, in_udp: false },
        Self { name: "ESP in UDP over IPv6", is_v6: true, in_udp: true },
    ];

    /// Returns the source and the destination of a flow.
    fn ends(self, flow: u16) -> [SocketAddr; 2] {
        let address = |network: u8, host: u16| {
            let [high, low] = host.to_be_bytes();
            match self.is_v6 {
                true => IpAddr::V6(Ipv6Addr::new(0x2001, 2, 0, network.into(), 0, 0, 0, host)),
                false => IpAddr::V4(Ipv4Addr::new(198, network, high, low)),
            }
        };
        let source = SocketAddr::new(address(18, flow + 1), 20_000 + 7 * flow);
        [source, SocketAddr::new(address(19, 1), udp::PORT_NAT_TRAVERSAL)]
    }

    /// Returns the RSS hash that IKE predicts for a flow.
    pub(super) fn hash(self, flow: u16) -> u32 {
        let ends = self.ends(flow);
        EspSteering::hash(ends.map(|it| it.ip()), self.in_udp.then(|| ends.map(|it| it.port())))
    }
}

/// Returns the SPI of a flow.
pub(super) fn spi(flow: u16) -> u32 {
    0x1000_0000 + u32::from(flow)
}

/// The network of all destinations that [`cleartext_destination`] returns.
pub(super) const CLEARTEXT_NETWORK: (IpAddr, u8) = (IpAddr::V4(Ipv4Addr::new(198, 19, 0, 0)), 16);

/// Returns the destination of a flow from the inside network.
pub(super) fn cleartext_destination(flow: u16) -> SocketAddrV4 {
    let [high, low] = flow.wrapping_mul(37).to_be_bytes();
    SocketAddrV4::new(Ipv4Addr::new(198, 19, high, low), 20_000 + 83 * (flow % 512))
}

/// A source of distinct frames.
#[derive(Debug, Default)]
pub(super) struct Frames {
    serial: u32,
}

impl Frames {
    /// Returns a frame that has `len` bytes without its VLAN tag. All of them belong to one flow.
    pub(super) fn sized(&mut self, header: Header, len: usize) -> Vec<u8> {
        let payload = self.payload(len - ethernet::HEADER_LEN - ipv4::HEADER_LEN);
        framed(header, &ip_packet(EspKind::IN_UDP.ends(0), PROTOCOL_TEST, &payload))
    }

    /// Returns an ESP packet of a flow.
    pub(super) fn esp(&mut self, header: Header, kind: EspKind, flow: u16) -> Vec<u8> {
        let ends @ [source, destination] = kind.ends(flow);
        let esp = [spi(flow).to_be_bytes().as_slice(), &self.payload(60)].concat();
        let packet = match kind.in_udp {
            true => frame::datagram(source, destination, &esp).unwrap_or_default(),
            false => ip_packet(ends, ipv4::PROTOCOL_ESP, &esp),
        };
        framed(header, &packet)
    }

    /// Returns a datagram of a flow from the inside network.
    pub(super) fn cleartext(&mut self, header: Header, flow: u16) -> Vec<u8> {
        let [source, _] = EspKind::IN_UDP.ends(flow);
        let packet = frame::datagram(source, cleartext_destination(flow).into(), &self.payload(60));
        framed(header, &packet.unwrap_or_default())
    }

    fn payload(&mut self, len: usize) -> Vec<u8> {
        self.serial = self.serial.wrapping_add(1);
        self.serial.to_be_bytes().into_iter().chain((1..=u8::MAX).cycle()).take(len).collect()
    }
}

fn ip_packet(ends: [SocketAddr; 2], protocol: u8, payload: &[u8]) -> Vec<u8> {
    match ends.map(|it| it.ip()) {
        [IpAddr::V4(from), IpAddr::V4(to)] => {
            frame::ipv4_packet(&ipv4::Repr::new(from, to, protocol, 0), payload)
        }
        [IpAddr::V6(from), IpAddr::V6(to)] => {
            frame::ipv6_packet(&ipv6::Repr::new(from, to, protocol, 0), payload)
        }
        _ => Vec::new(),
    }
}

/// Returns a frame without padding, as a worker hands it to the port.
fn framed(header: Header, packet: &[u8]) -> Vec<u8> {
    let mut frame = frame::ethernet_frame(header.destination, header.source, packet);
    frame.truncate(ethernet::HEADER_LEN + packet.len());

    if let Some(vlan) = header.vlan {
        let at = 2 * size_of::<MacAddr>();
        frame.splice(at..at, [ethernet::TYPE_TAGGED, vlan].into_iter().flat_map(u16::to_be_bytes));
    }
    frame
}
