//! Flow keys for IPv6. They are separate types so that the IPv4 key stays small and fast.

use crate::field::{array_at, u16_at};
use crate::flow::{GOLDEN, fold_multiply};
use crate::fragment_v6::FRAGMENT;
use crate::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use crate::ipv6::{self, PROTOCOL_ICMPV6};
use crate::{FlowKey, icmpv6, siphash_2_4};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The 5-tuple that identifies one direction of an IPv6 flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlowKeyV6 {
    /// The flow's source IPv6 address.
    pub src: Ipv6Addr,
    /// The flow's destination IPv6 address.
    pub dst: Ipv6Addr,
    /// The upper-layer protocol number, after any extension headers.
    pub protocol: u8,
    /// The TCP or UDP source port, the ICMPv6 echo identifier, or 0.
    pub src_port: u16,
    /// The TCP or UDP destination port, the ICMPv6 echo identifier, or 0.
    pub dst_port: u16,
}

/// The flow key of an IPv4 or IPv6 packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Flow {
    /// An IPv4 flow key.
    V4(FlowKey),
    /// The flow key (5-tuple) of an IPv6 packet.
    V6(FlowKeyV6),
}

impl Flow {
    /// Returns the flow's source and destination addresses.
    #[must_use]
    pub fn addresses(&self) -> (IpAddr, IpAddr) {
        match self {
            Self::V4(key) => (key.src.into(), key.dst.into()),
            Self::V6(key) => (key.src.into(), key.dst.into()),
        }
    }

    /// Returns the flow's source and destination ports.
    #[must_use]
    pub const fn ports(&self) -> (u16, u16) {
        match self {
            Self::V4(key) => (key.src_port, key.dst_port),
            Self::V6(key) => (key.src_port, key.dst_port),
        }
    }

    /// Returns the IP protocol number.
    #[must_use]
    pub const fn protocol(&self) -> u8 {
        match self {
            Self::V4(key) => key.protocol,
            Self::V6(key) => key.protocol,
        }
    }

    /// Returns the flow key of the opposite direction.
    #[must_use]
    pub const fn reversed(&self) -> Self {
        match self {
            Self::V4(key) => Self::V4(key.reversed()),
            Self::V6(key) => Self::V6(key.reversed()),
        }
    }

    /// Returns a flow key with only the source address set, which is the same for all flows from
    /// that source.
    #[must_use]
    pub const fn of_source(&self) -> Self {
        match self {
            Self::V4(key) => Self::V4(FlowKey {
                dst: Ipv4Addr::UNSPECIFIED,
                protocol: 0,
                src_port: 0,
                dst_port: 0,
                ..*key
            }),
            Self::V6(key) => Self::V6(FlowKeyV6 {
                dst: Ipv6Addr::UNSPECIFIED,
                protocol: 0,
                src_port: 0,
                dst_port: 0,
                ..*key
            }),
        }
    }

    /// Returns the flow's load-balancing hash. See [`FlowKey::hash`].
    #[must_use]
    pub fn hash(&self, seed: u64) -> u64 {
        match self {
            Self::V4(key) => key.hash(seed),
            Self::V6(key) => key.hash(seed),
        }
    }
}

impl FlowKeyV6 {
    /// Returns the key of the IPv6 packet in `packet`, or `None` if the headers are invalid or the
    /// packet is too short to contain its ports.
    ///
    /// The ports are 0 for all fragments, including the first, so that all fragments of a packet
    /// have the same key. They are also 0 for ICMPv6 messages other than echo.
    #[must_use]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        Self::of(&ipv6::View::parse(packet).ok()?)
    }

    /// Returns the flow key (5-tuple) of a parsed packet, or `None` if the packet is too short to
    /// contain its ports.
    #[must_use]
    pub fn of(packet: &ipv6::View<'_>) -> Option<Self> {
        let ports = match packet.fragment() {
            Some(_) => (0, 0),
            None => ports(packet.protocol(), packet.payload())?,
        };
        Some(Self::new(packet, ports))
    }

    /// Returns the flow key of a fragmented IPv6 packet, including ports, given its first fragment.
    /// Returns `None` if the fragment is too short to contain the ports (RFC 7112 requires all
    /// headers to be in the first fragment).
    #[must_use]
    pub fn of_first_fragment(packet: &ipv6::View<'_>) -> Option<Self> {
        Some(Self::new(packet, ports(packet.protocol(), packet.payload())?))
    }

    /// Returns the key to load-balance a packet by. This is the same as [`FlowKeyV6::of`], except
    /// that an ICMPv6 error gets the key of the flow it refers to, so that it reaches the host that
    /// handles the flow.
    #[must_use]
    pub fn for_load_balancing(packet: &ipv6::View<'_>) -> Option<Self> {
        quoted(packet).map(|quoted| quoted.reversed()).or_else(|| Self::of(packet))
    }

    /// Returns the reversed key of the packet quoted in an ICMPv6 error, which is the key that
    /// replies to that packet have. See [`FlowKey::reply_key_of_icmp_error`].
    ///
    /// Returns `None` for other packets, including redirects (RFC 4861, 4.5), and for an error that
    /// is not addressed to the sender of the quoted packet.
    #[must_use]
    #[cold]
    pub fn reply_key_of_icmp_error(packet: &ipv6::View<'_>) -> Option<Self> {
        let answers = quoted(packet)?.reversed();
        (answers.dst == packet.destination()).then_some(answers)
    }

    /// Returns a key that identifies the fragments of one packet (RFC 8200, 4.5) instead of a flow.
    #[must_use]
    pub const fn reassembly_key(src: Ipv6Addr, dst: Ipv6Addr, identification: u32) -> Self {
        let [a, b, c, d] = identification.to_be_bytes();
        let (src_port, dst_port) = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
        Self { src, dst, protocol: FRAGMENT, src_port, dst_port }
    }

    fn new(packet: &ipv6::View<'_>, (src_port, dst_port): (u16, u16)) -> Self {
        let (src, dst, protocol) = (packet.source(), packet.destination(), packet.protocol());
        Self { src, dst, protocol, src_port, dst_port }
    }

    /// Returns the flow key of the opposite direction.
    #[must_use]
    #[inline]
    pub const fn reversed(&self) -> Self {
        Self {
            src: self.dst,
            dst: self.src,
            protocol: self.protocol,
            src_port: self.dst_port,
            dst_port: self.src_port,
        }
    }

    /// Returns the SipHash-2-4 of the IPv6 flow key's 37 bytes. The purpose and the hash key are
    /// the same as for [`FlowKey::hash`].
    #[must_use]
    pub fn hash(&self, seed: u64) -> u64 {
        siphash_2_4(seed, !seed, self.words())
    }

    /// Returns the IPv6 flow key as five words: two for each address, and one for the ports and
    /// protocol.
    fn words(&self) -> [u64; 5] {
        let halves = |address: Ipv6Addr| {
            let bits = address.to_bits();
            [(bits >> 64) as u64, bits as u64]
        };
        let ([a, b], [c, d]) = (halves(self.src), halves(self.dst));
        let ports = u64::from(self.src_port) << 16 | u64::from(self.dst_port);
        [a, b, c, d, u64::from(self.protocol) << 32 | ports]
    }

    /// Returns the packed form of the IPv6 flow key, which workers use in the datapath.
    #[must_use]
    pub fn packed(&self) -> PackedFlowV6 {
        // The packed form holds the header bytes as little-endian words.
        let [a, b, c, d, rest] = self.words().map(u64::swap_bytes);
        PackedFlowV6([a, b, c, d, rest >> 32 | u64::from(self.protocol) << 32])
    }
}

/// The combined length of an IPv6 header and the two ports after it, in bytes.
pub(crate) const PEEK_LEN: usize = ipv6::HEADER_LEN + 4;

/// A [`FlowKeyV6`] stored as words with the same byte layout as in the packet. This is the IPv6
/// counterpart of [`PackedFlow`](crate::PackedFlow).
#[derive(Debug, Clone, Copy, Eq)]
pub struct PackedFlowV6([u64; 5]);

impl PartialEq for PackedFlowV6 {
    /// Compares two IPv6 flow keys word by word, because comparing arrays of this length compiles
    /// to a function call.
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        let ([a, b, c, d, e], [f, g, h, i, j]) = (self.0, other.0);
        (a ^ f) | (b ^ g) | (c ^ h) | (d ^ i) | (e ^ j) == 0
    }
}

impl PackedFlowV6 {
    /// Reads the flow key from the start of a packet whose ports directly follow the IPv6 header.
    #[inline]
    pub(crate) fn from_header(front: &[u8; PEEK_LEN], protocol: u8) -> Self {
        let word = |at| array_at(front, at).map_or(0, u64::from_le_bytes);
        let ports = array_at(front, ipv6::HEADER_LEN).map_or(0, u32::from_le_bytes);
        let rest = u64::from(ports) | u64::from(protocol) << 32;
        Self([word(8), word(16), word(24), word(32), rest])
    }

    /// Creates a packed IPv6 flow key from the result of [`PackedFlowV6::words`].
    #[must_use]
    #[inline]
    pub const fn from_words(words: [u64; 5]) -> Self {
        Self(words)
    }

    /// Returns the IPv6 flow key with separate address, port and protocol fields.
    #[must_use]
    #[inline]
    pub const fn key(&self) -> FlowKeyV6 {
        let [a, b, c, d, rest] = self.0;
        let [s0, s1, d0, d1, protocol, ..] = rest.to_le_bytes();
        FlowKeyV6 {
            src: address_of(a, b),
            dst: address_of(c, d),
            protocol,
            src_port: u16::from_be_bytes([s0, s1]),
            dst_port: u16::from_be_bytes([d0, d1]),
        }
    }

    /// Returns the flow's destination IPv6 address.
    #[must_use]
    #[inline]
    pub const fn dst(&self) -> Ipv6Addr {
        let [_, _, c, d, _] = self.0;
        address_of(c, d)
    }

    /// Returns the flow's IP protocol number.
    #[must_use]
    #[inline]
    pub const fn protocol(&self) -> u8 {
        let [.., rest] = self.0;
        (rest >> 32) as u8
    }

    /// Returns the IPv6 flow key as five words: two for each address, and one for the ports and
    /// protocol. Different keys have different words.
    #[must_use]
    #[inline]
    pub const fn words(&self) -> [u64; 5] {
        self.0
    }

    /// Returns a fast hash of the IPv6 flow key for per-worker tables. See [`FlowKey::quick_hash`].
    #[must_use]
    #[inline]
    pub const fn quick_hash(&self, seed: u64) -> u64 {
        let [a, b, c, d, rest] = self.0;
        let addresses = fold_multiply(a ^ seed, b ^ GOLDEN)
            ^ fold_multiply(c ^ seed.rotate_left(16), d ^ GOLDEN.rotate_left(32));
        let product = fold_multiply(addresses ^ seed, rest ^ seed.rotate_left(32) ^ GOLDEN);
        fold_multiply(product ^ seed, GOLDEN)
    }
}

/// Converts two packed words to an IPv6 address.
#[inline]
const fn address_of(first: u64, last: u64) -> Ipv6Addr {
    Ipv6Addr::from_bits((first as u128 | (last as u128) << 64).swap_bytes())
}

/// Returns the source and destination ports for the flow key, depending on the protocol.
fn ports(protocol: u8, payload: &[u8]) -> Option<(u16, u16)> {
    match protocol {
        PROTOCOL_TCP | PROTOCOL_UDP => {
            payload.get(..4).map(|ports| (u16_at(ports, 0), u16_at(ports, 2)))
        }
        PROTOCOL_ICMPV6 => {
            let header = payload.get(..icmpv6::HEADER_LEN)?;
            let is_echo = matches!(
                header.first(),
                Some(&(icmpv6::TYPE_ECHO_REPLY | icmpv6::TYPE_ECHO_REQUEST))
            );
            let identifier = if is_echo { u16_at(header, 4) } else { 0 };
            Some((identifier, identifier))
        }
        _ => Some((0, 0)),
    }
}

/// Returns the flow key of the packet quoted in an ICMPv6 error. The quoted packet may be truncated
/// after its ports.
fn quoted(packet: &ipv6::View<'_>) -> Option<FlowKeyV6> {
    if packet.protocol() != PROTOCOL_ICMPV6 || packet.fragment().is_some() {
        return None;
    }
    let (source, destination) = (packet.source(), packet.destination());
    let error = icmpv6::View::parse(packet.payload(), source, destination).ok()?;
    if !error.is_error() {
        return None;
    }
    let quotation = ipv6::View::parse_quoted(error.data()).ok()?;
    match quotation.fragment() {
        Some(fragment) if fragment.offset == 0 => FlowKeyV6::of_first_fragment(&quotation),
        _ => FlowKeyV6::of(&quotation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;

    const CLIENT: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);
    const SERVICE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);

    #[test]
    fn ipv6_flow_key_has_the_udp_ports_or_the_echo_identifier() {
        let key = FlowKeyV6::parse(&frame::udp_packet_v6(CLIENT, 4000, SERVICE, 80, b"")).unwrap();
        assert_eq!((key.src, key.dst, key.protocol), (CLIENT, SERVICE, PROTOCOL_UDP));
        assert_eq!((key.src_port, key.dst_port), (4000, 80));
        assert_eq!(key.reversed().reversed(), key);
        let echo = icmpv6::Repr::EchoRequest { identifier: 77, sequence: 1, data: b"" };
        let key = FlowKeyV6::parse(&frame::icmpv6_packet(CLIENT, SERVICE, &echo)).unwrap();
        assert_eq!((key.src_port, key.dst_port), (77, 77));
    }

    #[test]
    fn icmpv6_error_maps_to_the_flow_it_quotes() {
        let reply = frame::udp_packet_v6(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let error = icmpv6::Repr::PacketTooBig { mtu: 1400, packet: &reply[..48] };
        let packet = frame::icmpv6_packet(CLIENT, SERVICE, &error);
        let view = ipv6::View::parse(&packet).unwrap();
        let connection = FlowKeyV6::parse(&frame::udp_packet_v6(CLIENT, 4000, SERVICE, 80, b""));
        assert_eq!(FlowKeyV6::for_load_balancing(&view), connection);
        assert_ne!(FlowKeyV6::of(&view), connection);
    }

    #[test]
    fn icmpv6_error_about_a_reply_maps_to_the_request_flow_only_if_sent_to_the_replys_sender() {
        let reply = frame::udp_packet_v6(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let error = icmpv6::Repr::PacketTooBig { mtu: 1400, packet: &reply };
        let echo = icmpv6::Repr::EchoRequest { identifier: 1, sequence: 1, data: &reply };
        let router = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 1);
        let answers = |to, message| {
            let packet = frame::icmpv6_packet(router, to, message);
            FlowKeyV6::reply_key_of_icmp_error(&ipv6::View::parse(&packet).unwrap())
        };
        let request = FlowKeyV6::parse(&frame::udp_packet_v6(CLIENT, 4000, SERVICE, 80, b""));
        assert_eq!(answers(SERVICE, &error), request);
        assert_eq!(answers(CLIENT, &error), None, "who has not sent it");
        assert_eq!(answers(SERVICE, &echo), None);
    }

    #[test]
    fn icmpv6_error_quoting_a_first_fragment_maps_to_its_flow() {
        let reply = frame::udp_packet_v6(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let ports = |place: u8| {
            let datagram = &reply[ipv6::HEADER_LEN..];
            let fragment = [&[PROTOCOL_UDP, 0, 0, place, 0, 0, 0, 1], datagram].concat();
            let header = ipv6::Repr::new(SERVICE, CLIENT, FRAGMENT, 0);
            let packet = &frame::ipv6_packet(&header, &fragment);
            let error = icmpv6::Repr::PacketTooBig { mtu: 1400, packet };
            let packet = frame::icmpv6_packet(CLIENT, SERVICE, &error);
            let view = ipv6::View::parse(&packet).unwrap();
            let key = FlowKeyV6::for_load_balancing(&view).unwrap();
            (key.src, key.src_port, key.dst_port)
        };
        assert_eq!(ports(1), (CLIENT, 4000, 80));
        assert_eq!(ports(9), (CLIENT, 0, 0));
    }

    proptest! {
        #[test]
        fn packed_ipv6_flow_key_round_trips(src: u128, dst: u128, protocol: u8, src_port: u16, dst_port: u16) {
            let (src, dst) = (Ipv6Addr::from_bits(src), Ipv6Addr::from_bits(dst));
            let key = FlowKeyV6 { src, dst, protocol, src_port, dst_port };
            let packed = key.packed();
            prop_assert_eq!(packed.key(), key);
            prop_assert_eq!((packed.dst(), packed.protocol()), (dst, protocol));
            prop_assert_eq!(PackedFlowV6::from_words(packed.words()), packed);
        }

        #[test]
        fn ipv6_flow_key_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>, cut in 0usize..60) {
            let _ = FlowKeyV6::parse(&bytes);
            let error = icmpv6::Repr::PacketTooBig { mtu: 1280, packet: &bytes };
            let mut packet = frame::icmpv6_packet(CLIENT, SERVICE, &error);
            let _ = ipv6::View::parse(&packet).map(|view| FlowKeyV6::for_load_balancing(&view));
            packet.truncate(cut);
            let _ = FlowKeyV6::parse(&packet);
        }
    }
}
