//! Generates the benchmarks' packets and keys. Addresses and SPIs are derived from the SA's index
//! `i`, with `a = i >> 8` and `b = i & 255`:
//!
//! ```text
//!   SA i    peer 100.64.(i>>8).(i&255), its inner host 10.(i>>8).(i&255).5, SPI 0x10000 + i
//!   plain   192.0.2.2 -> 10.a.b.5 in Ethernet
//!   ESP     100.64.a.b -> 198.51.100.1 in Ethernet, inside it 10.a.b.5 -> 192.0.2.2
//! ```
//!
//! For IPv6 inside the tunnel, a host's address is its IPv4 address appended to `fd00::` (see
//! `over_v6`).

use super::setup::Direction;
use holdfast_crypto::AeadAlgorithm;
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, OutboundSa, SaKey, Selectors,
    SequenceRange, Spi, TrafficSelector,
};
use holdfast_packet::{
    BURST, FlowKey, FlowKeyV6, HeapBuf, MacAddr, PacketBuf, frame, ipv4, ipv6, udp,
};
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

pub(crate) const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub(crate) const SERVICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
pub(crate) const OUTSIDE_MAC: MacAddr = MacAddr([2, 0xfe, 0, 0, 0, 2]);
pub(crate) const INSIDE_MAC: MacAddr = MacAddr([2, 0xfe, 0, 0, 0, 1]);
pub(crate) const OTHER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xaa]);

/// The gateway's and the peer's UDP port for UDP-encapsulated ESP. The peer's port is the one
/// assigned by its NAT.
const UDP_PORTS: (u16, u16) = (udp::PORT_NAT_TRAVERSAL, 31_000);
/// The source and destination port of the first flow. Further flows count up from this port.
pub(crate) const PORT: u16 = 4444;
/// The number of benchmark flows of one SA that differ only in the peer's port.
const PORTS: u32 = 50_000;
/// The sequence and acknowledgement numbers, the header length, the ACK flag and the window.
const TCP_AFTER_PORTS: [u8; 12] = [0, 0, 0, 1, 0, 0, 0, 1, 0x50, 0x10, 0xff, 0xff];
/// The IMIX packet sizes: seven small, four medium and one large.
const IMIX: [usize; 12] = [64, 64, 64, 64, 64, 64, 64, 570, 570, 570, 570, 1420];
/// The number of IMIX packets after which the order of sizes repeats.
const IMIX_ORDER: usize = 240;

/// The size of the inner packets: a fixed number of bytes, or IMIX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Octets(usize),
    Imix,
}

impl Size {
    /// Returns the repeating sequence of packet sizes in the benchmark's traffic.
    pub(crate) fn order(self) -> Vec<usize> {
        match self {
            Self::Octets(bytes) => vec![bytes],
            Self::Imix => {
                let mut order: Vec<usize> = IMIX.into_iter().cycle().take(IMIX_ORDER).collect();
                shuffle(&mut order);
                order
            }
        }
    }
}

/// Shuffles the same way in every run, with a multiplicative generator (Lehmer, modulus 2^31 - 1).
pub(crate) fn shuffle<T>(items: &mut [T]) {
    let mut state: u64 = 1;
    for last in (1..items.len()).rev() {
        state = state * 48_271 % 0x7fff_ffff;
        items.swap(last, state as usize % (last + 1));
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Octets(bytes) => write!(f, "{bytes}"),
            Self::Imix => f.write_str("imix"),
        }
    }
}

/// The IPsec encapsulation of the benchmark's packets. The outer header is always IPv4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tunnel {
    /// IPv4 in ESP.
    Esp,
    /// IPv4 in ESP in UDP (RFC 3948).
    Udp,
    /// IPv6 in ESP.
    CarriesV6,
    /// IPv4 in ESP, with the segments of established TCP connections instead of UDP datagrams.
    CarriesTcp,
    /// Transport mode between each peer and the common address (cluster VIP).
    Transport,
}

/// The traffic and SA parameters of one benchmark measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) algorithm: AeadAlgorithm,
    pub(crate) tunnel: Tunnel,
    pub(crate) size: Size,
    pub(crate) sas: u32,
    /// The total number of flows. Each SA has at least one flow.
    pub(crate) flows: u32,
    pub(crate) window_packets: u32,
    /// Whether each peer has a /24 subnet behind it instead of a single host.
    pub(crate) networks: bool,
    /// Whether the gateway has 256 named services, and the peers' connection has 100 access rules.
    pub(crate) services: bool,
    /// The number of frames that a benchmarked worker receives per poll.
    pub(crate) burst: usize,
    /// The number of workers that the benchmark's SAs are distributed over.
    pub(crate) workers: u32,
    /// Whether the outbound SAs are placed for a NIC that steers by the destination address.
    pub(crate) is_steered: bool,
}

/// The default size of the anti-replay window, in packets.
const WINDOW: u32 = 1024;

impl Load {
    /// Returns the default benchmark traffic: AES-128-GCM between single hosts, with one flow per
    /// SA.
    pub(crate) const fn usual(size: Size, sas: u32) -> Self {
        Self {
            algorithm: AeadAlgorithm::Aes128Gcm16,
            tunnel: Tunnel::Esp,
            size,
            sas,
            flows: sas,
            window_packets: WINDOW,
            networks: false,
            services: false,
            burst: BURST,
            workers: 1,
            is_steered: false,
        }
    }

    /// Returns the worker that has the outbound SA number `sa`.
    pub(crate) fn outbound_worker(&self, sa: u32) -> u32 {
        let bits = holdfast_packet::Destination::Host(host(sa).into()).queue_bits();
        bits.filter(|_| self.is_steered).unwrap_or(sa) % self.workers
    }

    /// Returns a label for the direction and any non-default encapsulation, such as `encrypt-udp`.
    pub(crate) const fn way(&self, direction: Direction) -> &'static str {
        match (direction, self.tunnel) {
            (Direction::Encrypt, _) if self.services => "encrypt-services",
            (Direction::Decrypt, _) if self.services => "decrypt-services",
            (_, Tunnel::Esp) => direction.name(),
            (Direction::Encrypt, Tunnel::Udp) => "encrypt-udp",
            (Direction::Decrypt, Tunnel::Udp) => "decrypt-udp",
            (Direction::Encrypt, Tunnel::CarriesV6) => "encrypt-ipv6",
            (Direction::Decrypt, Tunnel::CarriesV6) => "decrypt-ipv6",
            (Direction::Encrypt, Tunnel::CarriesTcp) => "encrypt-tcp",
            (Direction::Decrypt, Tunnel::CarriesTcp) => "decrypt-tcp",
            (Direction::Encrypt, Tunnel::Transport) => "encrypt-transport",
            (Direction::Decrypt, Tunnel::Transport) => "decrypt-transport",
        }
    }

    /// Returns the inner addresses of the benchmark's packets on SA number `sa`: the service's
    /// address and the client's address.
    pub(crate) fn ends(&self, sa: u32) -> (Ipv4Addr, Ipv4Addr) {
        match self.tunnel {
            Tunnel::Transport => (COMMON, peer(sa)),
            _ => (SERVICE, host(sa)),
        }
    }

    /// Returns the key and salt of `sa`.
    pub(crate) fn keymat(&self, sa: u32) -> Vec<u8> {
        (0..)
            .take(SaKey::keymat_len(self.algorithm))
            .map(|at: u32| (sa >> (at % 4 * 8) ^ at) as u8)
            .collect()
    }

    pub(crate) fn parameters(&self, sa: u32) -> ChildSaParameters {
        let bytes = self.keymat(sa);
        let key = || SaKey::new(self.algorithm, &bytes).expect("the right length");
        let spi = Spi::new(0x10000 + sa).expect("above 255");
        let length = if self.networks { 24 } else { 32 };
        let (service, host) = self.ends(sa);
        let (local_port, remote_port) = UDP_PORTS;
        let selector = |host: Ipv4Addr| match self.tunnel {
            Tunnel::CarriesV6 => {
                TrafficSelector::any_of(AddressRange::V6(over_v6(host), over_v6(host)))
            }
            _ => TrafficSelector::prefix(host, length),
        };
        ChildSaParameters {
            inbound_spi: spi,
            outbound_spi: spi,
            inbound_key: key(),
            outbound_key: key(),
            esn: false,
            window_packets: self.window_packets,
            local: COMMON.into(),
            remote: peer(sa).into(),
            encapsulation: match self.tunnel {
                Tunnel::Udp => Encapsulation::Udp { local_port, remote_port },
                _ => Encapsulation::Esp,
            },
            mode: match self.tunnel {
                Tunnel::Transport => Mode::Transport { checksum_change: 0 },
                _ => Mode::Tunnel,
            },
            selectors: Selectors { local: vec![selector(service)], remote: vec![selector(host)] },
            connection: "bench".to_owned(),
        }
    }

    /// Returns the parameters of `sa` as the peer sees them, with the traffic selectors swapped.
    pub(crate) fn mirrored(&self, sa: u32) -> ChildSaParameters {
        let parameters = self.parameters(sa);
        let Selectors { local, remote } = parameters.selectors;
        ChildSaParameters { selectors: Selectors { local: remote, remote: local }, ..parameters }
    }

    /// Returns the `n`th inner packet that the IPsec peers send in a benchmark.
    pub(crate) fn peer_packet(&self, n: usize) -> Vec<u8> {
        let (sa, (peer_port, port), bytes) = self.packet(&self.size.order(), n);
        let (service, host) = self.ends(sa);
        self.inner((host, peer_port), (service, port), bytes, n)
    }

    /// Builds an inner packet of `bytes` bytes, without a UDP or TCP checksum.
    fn inner(
        &self,
        from: (Ipv4Addr, u16),
        to: (Ipv4Addr, u16),
        bytes: usize,
        id: usize,
    ) -> Vec<u8> {
        if self.tunnel == Tunnel::CarriesTcp {
            let ports = [from.1, to.1].map(u16::to_be_bytes);
            let mut segment = [ports.as_flattened(), &TCP_AFTER_PORTS].concat();
            segment.resize(bytes - ipv4::HEADER_LEN, 0);

            let header = ipv4::Repr::new(from.0, to.0, ipv4::PROTOCOL_TCP, 0);
            return frame::ipv4_packet(&header, &segment);
        }

        let is_v6 = self.tunnel == Tunnel::CarriesV6;
        let header_len = if is_v6 { ipv6::HEADER_LEN } else { ipv4::HEADER_LEN };
        let payload_len = bytes - header_len - udp::HEADER_LEN;
        let ports = udp::Repr { source_port: from.1, destination_port: to.1 };
        let payload = (0..payload_len).map(|at| (at * 7 + bytes) as u8);
        let datagram: Vec<u8> =
            ports.bytes_without_checksum(payload_len).into_iter().chain(payload).collect();
        if is_v6 {
            let (from, to) = (over_v6(from.0), over_v6(to.0));
            let header = ipv6::Repr::new(from, to, ipv4::PROTOCOL_UDP, 0);
            return frame::ipv6_packet(&header, &datagram);
        }
        let header = ipv4::Repr {
            identification: id as u16,
            ..ipv4::Repr::new(from.0, to.0, ipv4::PROTOCOL_UDP, 0)
        };
        frame::ipv4_packet(&header, &datagram)
    }

    /// Wraps `esp` in the outer headers that the peer of `sa` sends.
    pub(crate) fn outer(&self, sa: u32, esp: &[u8]) -> Vec<u8> {
        let (protocol, udp) = match self.tunnel {
            Tunnel::Udp => {
                let (destination_port, source_port) = UDP_PORTS;
                let ports = udp::Repr { source_port, destination_port };
                (ipv4::PROTOCOL_UDP, ports.bytes_without_checksum(esp.len()).to_vec())
            }
            _ => (ipv4::PROTOCOL_ESP, Vec::new()),
        };
        frame::ipv4_packet(&ipv4::Repr::new(peer(sa), COMMON, protocol, 0), &[&udp, esp].concat())
    }

    /// Returns the SA number, the flow's ports and the size of the benchmark's `n`th packet.
    fn packet(&self, order: &[usize], n: usize) -> (u32, (u16, u16), usize) {
        let (round, sa) = (n as u32 / self.sas, n as u32 % self.sas);
        let flow = round % (self.flows / self.sas).max(1);
        let ports = (PORT + (flow % PORTS) as u16, PORT + (flow / PORTS) as u16);
        (sa, ports, order[n % order.len()])
    }
}

/// Returns the IPv4 address `base + n`. To get addresses such as 10.a.b.5, which share their last
/// byte, the caller shifts `n` left by 8 bits.
fn address(base: Ipv4Addr, n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(base.to_bits() + n)
}

/// Returns the outer address of the peer of the benchmark's SA number `sa`.
pub(crate) fn peer(sa: u32) -> Ipv4Addr {
    address(Ipv4Addr::new(100, 64, 0, 0), sa)
}

/// Returns the address of the host behind the peer of the benchmark's SA number `sa`.
pub(crate) fn host(sa: u32) -> Ipv4Addr {
    address(Ipv4Addr::new(10, 0, 0, 5), sa << 8 & 0x00ff_ff00)
        .to_bits()
        .checked_add(sa >> 16 << 24)
        .map_or(Ipv4Addr::UNSPECIFIED, Ipv4Addr::from_bits)
}

/// Returns a host's IPv6 address, which is its IPv4 address appended to `fd00::`.
pub(crate) fn over_v6(host: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(0xfd00 << 112 | u128::from(host.to_bits()))
}

/// A sequence of benchmark frames, stored contiguously in one buffer.
pub(crate) struct Frames {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Frames {
    /// Returns the cleartext frames that the targets (backends) send, to be replayed in a loop.
    pub(crate) fn plain(load: &Load) -> Self {
        let order = load.size.order();
        let each = if load.size == Size::Imix && load.sas > 1 { 3 } else { 1 };
        let count = load.sas.max(load.flows).max(IMIX_ORDER as u32) as usize * each;
        Self::collect((0..count).map(|n| {
            let (sa, (peer_port, port), bytes) = load.packet(&order, n);
            let (service, host) = load.ends(sa);
            let packet = load.inner((service, port), (host, peer_port), bytes, n);
            frame::ethernet_frame(INSIDE_MAC, OTHER_MAC, &packet)
        }))
    }

    /// Returns `count` ESP frames from the peers. Unless `sealed` is set, the payload stays in
    /// cleartext and the ICV is all zeros.
    pub(crate) fn esp(load: &Load, count: usize, sealed: bool) -> Self {
        let order = load.size.order();
        let range = || SequenceRange::new(1, u64::from(u32::MAX));
        let parameters: Vec<_> = (0..load.sas).map(|sa| load.parameters(sa)).collect();
        let mut senders: Vec<_> =
            parameters.iter().map(|parameters| OutboundSa::new(parameters, range())).collect();
        Self::collect((0..count).map(|n| {
            let (sa, (peer_port, port), bytes) = load.packet(&order, n);
            let (service, host) = load.ends(sa);
            let packet = load.inner((host, peer_port), (service, port), bytes, n);
            let mut buf = HeapBuf::from_frame(&packet);
            let sender = &mut senders[sa as usize];
            let begun = match (load.tunnel, sealed) {
                (Tunnel::CarriesV6, true) => sender.seal_v6(&mut buf).map(drop),
                (Tunnel::CarriesV6, false) => sender.begin::<FlowKeyV6, _>(&mut buf).map(drop),
                (Tunnel::Transport, true) => sender.seal_transport(&mut buf).map(drop),
                (_, true) => sender.seal(&mut buf).map(drop),
                (_, false) => sender.begin::<FlowKey, _>(&mut buf).map(drop),
            };
            begun.expect("the range is large");
            frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, &load.outer(sa, buf.bytes()))
        }))
    }

    fn collect(frames: impl Iterator<Item = Vec<u8>>) -> Self {
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        for frame in frames {
            bytes.extend(frame);
            ends.push(bytes.len());
        }
        Self { bytes, ends }
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len() - 1
    }

    pub(crate) fn get(&self, n: usize) -> &[u8] {
        &self.bytes[self.ends[n]..self.ends[n + 1]]
    }
}
