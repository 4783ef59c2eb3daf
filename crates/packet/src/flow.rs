//! Flow keys for IPv4, and their hash functions.

use crate::field::{u16_at, u32_at};
use crate::icmp;
use crate::ipv4::{self, PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP};
use std::net::Ipv4Addr;

/// The 5-tuple that identifies one direction of an IPv4 flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlowKey {
    /// The flow's source IPv4 address.
    pub src: Ipv4Addr,
    /// The flow's destination IPv4 address.
    pub dst: Ipv4Addr,
    /// IP protocol number.
    pub protocol: u8,
    /// The TCP or UDP source port, the ICMP echo identifier, or 0.
    pub src_port: u16,
    /// The TCP or UDP destination port, the ICMP echo identifier, or 0.
    pub dst_port: u16,
}

impl FlowKey {
    /// Returns the key of the IPv4 packet in `packet`, or `None` if its lengths are invalid or it
    /// is too short to contain its ports.
    ///
    /// The ports are 0 for all fragments, including the first, so that all fragments of a datagram
    /// have the same key. They are also 0 for ICMP messages other than echo.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        Self::of(&ipv4::View::parse(packet).ok()?)
    }

    /// Creates a flow key from the result of [`FlowKey::words`].
    #[inline]
    pub const fn from_words([addresses, rest]: [u64; 2]) -> Self {
        let [a, b, c, d, e, f, g, h] = addresses.to_le_bytes();
        let [i, j, k, l, protocol, ..] = rest.to_le_bytes();
        Self {
            src: Ipv4Addr::new(a, b, c, d),
            dst: Ipv4Addr::new(e, f, g, h),
            protocol,
            src_port: u16::from_be_bytes([i, j]),
            dst_port: u16::from_be_bytes([k, l]),
        }
    }

    /// Returns the flow key (5-tuple) of a parsed packet, or `None` if the packet is too short to
    /// contain its ports.
    #[inline]
    pub fn of(packet: &ipv4::View<'_>) -> Option<Self> {
        let ports =
            if packet.is_fragment() { (0, 0) } else { ports(packet.protocol(), packet.payload())? };
        Some(Self {
            src: packet.source(),
            dst: packet.destination(),
            protocol: packet.protocol(),
            src_port: ports.0,
            dst_port: ports.1,
        })
    }

    /// Returns the key of the original datagram, including ports, given its first fragment. Returns
    /// `None` if `packet` is not a first fragment or is too short to contain the ports (RFC 1858,
    /// 3.2.1 says to drop such fragments).
    pub fn of_first_fragment(packet: &ipv4::View<'_>) -> Option<Self> {
        if packet.fragment_offset() != 0 {
            return None;
        }
        let (src_port, dst_port) = ports(packet.protocol(), packet.payload())?;
        Some(Self { src_port, dst_port, ..Self::of(packet)? })
    }

    /// Returns a key that identifies the fragments of one datagram (RFC 791, 3.2). The
    /// Identification field takes the place of the source port.
    pub fn reassembly_key(packet: &ipv4::View<'_>) -> Self {
        Self {
            src: packet.source(),
            dst: packet.destination(),
            protocol: packet.protocol(),
            src_port: packet.identification(),
            dst_port: 0,
        }
    }

    /// Returns the key to load-balance a packet by. This is the same as [`FlowKey::of`], except
    /// that an ICMP error gets the key of the flow it refers to, so that it reaches the host that
    /// handles the flow.
    pub fn for_load_balancing(packet: &ipv4::View<'_>) -> Option<Self> {
        quoted(packet).map(|quoted| quoted.reversed()).or_else(|| Self::of(packet))
    }

    /// Returns the reversed key of the packet quoted in an ICMP error, which is the key that
    /// replies to that packet have. An error that does not itself match the traffic selectors may
    /// be forwarded if this key matches (RFC 4301, 6.2).
    ///
    /// Returns `None` in these cases:
    /// * The packet is not an ICMP error.
    /// * The error is not addressed to the sender of the quoted packet. This check ensures that the
    ///   error's destination always matches the selectors.
    /// * The error is a redirect, which only applies to the link it was sent on.
    #[cold]
    pub fn reply_key_of_icmp_error(packet: &ipv4::View<'_>) -> Option<Self> {
        let answers = quoted(packet)?.reversed();
        let is_redirect = packet.payload().first() == Some(&icmp::TYPE_REDIRECT);
        (answers.dst == packet.destination() && !is_redirect).then_some(answers)
    }

    /// Returns the flow key of the opposite direction.
    #[inline]
    #[must_use]
    pub const fn reversed(&self) -> Self {
        Self {
            src: self.dst,
            dst: self.src,
            protocol: self.protocol,
            src_port: self.dst_port,
            dst_port: self.src_port,
        }
    }

    /// Returns the load-balancing hash: the SipHash-2-4 of the key's 13 bytes (addresses, ports and
    /// protocol, big-endian, followed by three zero bytes). The 128-bit hash key is
    /// `seed || !seed`, both little-endian.
    ///
    /// Every member must use the same seed, or a failover would move flows to other targets.
    /// Keeping the seed secret prevents peers from choosing ports that all map to the same target.
    pub fn hash(&self, seed: u64) -> u64 {
        siphash_2_4(seed, !seed, self.words())
    }

    /// Returns a fast hash for per-worker tables. It takes two multiplications, whereas
    /// [`FlowKey::hash`] takes ten rounds.
    ///
    /// The result need not match between workers or members. An attacker who knows the seed can
    /// construct collisions. Without the seed, an attacker must guess a product of two 64-bit
    /// secrets, and would only make flows share a bucket that holds a few entries.
    #[inline]
    pub fn quick_hash(&self, seed: u64) -> u64 {
        self.packed().quick_hash(seed)
    }

    /// Returns the packed form of the flow key, which workers use in the datapath.
    #[inline]
    pub fn packed(&self) -> PackedFlow {
        let [addresses, rest] = self.words();
        PackedFlow { addresses, rest }
    }

    /// Returns the flow key as two words: one for the addresses, and one for the ports and
    /// protocol. Different keys have different words.
    #[inline]
    pub fn words(&self) -> [u64; 2] {
        let [a, b, c, d] = self.src.octets();
        let [e, f, g, h] = self.dst.octets();
        // This form lets the compiler copy both ports from a header with a single load.
        let port = |port: u16| u64::from(u16::from_le_bytes(port.to_be_bytes()));
        let ports = port(self.src_port) | port(self.dst_port) << 16;
        [u64::from_le_bytes([a, b, c, d, e, f, g, h]), ports | u64::from(self.protocol) << 32]
    }
}

/// A [`FlowKey`] stored as the two words of [`FlowKey::words`]. The byte layout is the same as in
/// the packet, so a worker can compare, hash and look up the key without converting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedFlow {
    addresses: u64,
    rest: u64,
}

impl PackedFlow {
    /// Creates a flow key from the address bytes and port bytes as they appear in the headers.
    #[inline]
    pub const fn new(addresses: [u8; 8], protocol: u8, ports: [u8; 4]) -> Self {
        let rest = u32::from_le_bytes(ports) as u64 | (protocol as u64) << 32;
        Self { addresses: u64::from_le_bytes(addresses), rest }
    }

    /// Creates a packed flow key from the result of [`PackedFlow::words`].
    #[inline]
    pub const fn from_words([addresses, rest]: [u64; 2]) -> Self {
        Self { addresses, rest }
    }

    /// Returns the flow key with separate address, port and protocol fields.
    #[inline]
    pub const fn key(&self) -> FlowKey {
        FlowKey::from_words(self.words())
    }

    /// Returns the IP protocol number.
    #[inline]
    pub const fn protocol(&self) -> u8 {
        (self.rest >> 32) as u8
    }

    /// Returns the flow key as two words: one for the addresses, and one for the ports and
    /// protocol.
    #[inline]
    pub const fn words(&self) -> [u64; 2] {
        [self.addresses, self.rest]
    }

    /// Returns a fast hash of the flow key for per-worker tables; see [`FlowKey::quick_hash`].
    #[inline]
    pub const fn quick_hash(&self, seed: u64) -> u64 {
        let Self { addresses, rest } = *self;
        let product = fold_multiply(addresses ^ seed, rest ^ seed.rotate_left(32) ^ GOLDEN);
        fold_multiply(product ^ seed, GOLDEN)
    }
}

/// 2^64 divided by the golden ratio: an odd constant with no regular bit pattern.
pub(crate) const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns the XOR of both halves of the 128-bit product. Every bit of the result depends on most
/// bits of both inputs.
#[inline]
pub(crate) const fn fold_multiply(a: u64, b: u64) -> u64 {
    let product = a as u128 * b as u128;
    product as u64 ^ (product >> 64) as u64
}

/// Returns the source and destination ports for the flow key, depending on the protocol.
#[inline]
fn ports(protocol: u8, payload: &[u8]) -> Option<(u16, u16)> {
    match protocol {
        PROTOCOL_TCP | PROTOCOL_UDP => {
            payload.get(..4).map(|ports| (u16_at(ports, 0), u16_at(ports, 2)))
        }
        PROTOCOL_ICMP => {
            let header = payload.get(..icmp::HEADER_LEN)?;
            let is_echo =
                matches!(header.first(), Some(&(icmp::TYPE_ECHO_REPLY | icmp::TYPE_ECHO_REQUEST)));
            let identifier = if is_echo { u16_at(header, 4) } else { 0 };
            Some((identifier, identifier))
        }
        _ => Some((0, 0)),
    }
}

/// Returns the flow key of the packet quoted in an ICMP error. The quoted packet is usually
/// truncated, so only its header and eight more bytes are required (RFC 792).
fn quoted(packet: &ipv4::View<'_>) -> Option<FlowKey> {
    if packet.protocol() != PROTOCOL_ICMP || packet.is_fragment() {
        return None;
    }
    let error = icmp::View::parse(packet.payload()).ok().filter(icmp::View::is_error)?;
    let quotation = error.data();
    let first = *quotation.get(..ipv4::HEADER_LEN)?.first()?;
    let header_len = usize::from(first & 0x0f) * 4;
    if first >> 4 != 4 || header_len < ipv4::HEADER_LEN {
        return None;
    }
    let protocol = *quotation.get(9)?;
    let is_later_fragment = u16_at(quotation, 6) & ipv4::OFFSET_MASK != 0;
    let (src_port, dst_port) = match quotation.get(header_len..)? {
        _ if is_later_fragment => (0, 0),
        payload => ports(protocol, payload)?,
    };
    Some(FlowKey {
        src: Ipv4Addr::from_bits(u32_at(quotation, 12)),
        dst: Ipv4Addr::from_bits(u32_at(quotation, 16)),
        protocol,
        src_port,
        dst_port,
    })
}

/// Returns the SipHash-2-4 (Aumasson and Bernstein, 2012) of `N` words under the key `k0`, `k1`.
/// The message words and key words are interpreted as little-endian bytes. Without the key, the
/// result is indistinguishable from a random number.
#[must_use]
pub fn siphash_2_4<const N: usize>(k0: u64, k1: u64, words: [u64; N]) -> u64 {
    let mut v = [
        k0 ^ 0x736f_6d65_7073_6575,
        k1 ^ 0x646f_7261_6e64_6f6d,
        k0 ^ 0x6c79_6765_6e65_7261,
        k1 ^ 0x7465_6462_7974_6573,
    ];
    // The final word holds the message length modulo 256, as the specification requires.
    let length_word = (N as u64).wrapping_mul(8) << 56;
    for word in words.into_iter().chain([length_word]) {
        v[3] ^= word;
        v = sip_round(sip_round(v));
        v[0] ^= word;
    }
    v[2] ^= 0xff;
    for _ in 0..4 {
        v = sip_round(v);
    }
    v[0] ^ v[1] ^ v[2] ^ v[3]
}

fn sip_round([mut a, mut b, mut c, mut d]: [u64; 4]) -> [u64; 4] {
    a = a.wrapping_add(b);
    b = b.rotate_left(13) ^ a;
    a = a.rotate_left(32);
    c = c.wrapping_add(d);
    d = d.rotate_left(16) ^ c;
    a = a.wrapping_add(d);
    d = d.rotate_left(21) ^ a;
    c = c.wrapping_add(b);
    b = b.rotate_left(17) ^ c;
    c = c.rotate_left(32);
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;

    const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
    const SERVICE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);

    fn udp_packet(src_port: u16, dst_port: u16) -> Vec<u8> {
        frame::udp_packet(CLIENT, src_port, SERVICE, dst_port, b"hello")
    }

    #[test]
    fn flow_key_has_the_ports_of_a_udp_packet() {
        let key = FlowKey::parse(&udp_packet(4000, 80)).unwrap();
        assert_eq!((key.src, key.dst), (CLIENT, SERVICE));
        assert_eq!((key.src_port, key.dst_port, key.protocol), (4000, 80, PROTOCOL_UDP));
        assert_eq!(key.reversed().reversed(), key);
    }

    #[test]
    fn flow_key_of_a_fragment_has_no_ports() {
        let mut packet = udp_packet(4000, 80);
        packet[6] = 0x20;
        assert_eq!(FlowKey::parse(&packet).unwrap().src_port, 0);
    }

    #[test]
    fn datagram_flow_key_taken_from_the_first_ipv4_fragment_has_the_ports() {
        let whole = udp_packet(4000, 80);
        let first = |packet: &[u8]| FlowKey::of_first_fragment(&ipv4::View::parse(packet).unwrap());
        let mut packet = whole.clone();
        packet[6] = 0x20;
        assert_eq!(first(&packet), FlowKey::parse(&whole));
        packet[7] = 1;
        assert_eq!(first(&packet), None);
        let mut tiny = whole[..23].to_vec();
        (tiny[3], tiny[6]) = (23, 0x20);
        assert_eq!(first(&tiny), None);
    }

    #[test]
    fn flow_key_of_an_icmp_echo_has_the_identifier_as_its_ports() {
        let echo = icmp::Repr::EchoRequest { identifier: 77, sequence: 1, data: b"" };
        let packet = frame::icmp_packet(CLIENT, SERVICE, &echo);
        let key = FlowKey::parse(&packet).unwrap();
        assert_eq!((key.src_port, key.dst_port), (77, 77));
    }

    #[test]
    fn icmp_error_maps_to_the_flow_it_quotes() {
        let reply = frame::udp_packet(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &reply[..28] };
        let packet = frame::icmp_packet(CLIENT, SERVICE, &error);
        let view = ipv4::View::parse(&packet).unwrap();
        assert_eq!(FlowKey::for_load_balancing(&view), FlowKey::parse(&udp_packet(4000, 80)));
        assert_ne!(FlowKey::of(&view), FlowKey::for_load_balancing(&view));
    }

    #[test]
    fn icmp_error_about_a_reply_maps_to_the_request_flow_only_if_sent_to_the_replys_sender() {
        let reply = frame::udp_packet(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let answers =
            |packet: &[u8]| FlowKey::reply_key_of_icmp_error(&ipv4::View::parse(packet).unwrap());
        let about = |from, to, packet: &[u8]| {
            let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &packet[..28] };
            frame::icmp_packet(from, to, &error)
        };
        let router = Ipv4Addr::new(172, 16, 0, 1);
        let request = FlowKey::parse(&udp_packet(4000, 80));
        let error = about(router, SERVICE, &reply);
        assert_eq!(answers(&error), request);
        assert_eq!(answers(&about(router, CLIENT, &reply)), None, "who has not sent it");
        assert_eq!(answers(&udp_packet(4000, 80)), None);

        let of_type = |message_type| {
            let mut message = [&[message_type, 0, 0, 0, 0, 0, 0, 0], &reply[..28]].concat();
            let sum = crate::checksum::checksum(&message);
            message[2..4].copy_from_slice(&sum.to_be_bytes());
            let header = ipv4::Repr::new(router, SERVICE, PROTOCOL_ICMP, 0);
            frame::ipv4_packet(&header, &message)
        };
        let taken: Vec<u8> = (0..=255).filter(|kind| answers(&of_type(*kind)).is_some()).collect();
        assert_eq!(taken, [3, 4, 11, 12]);
    }

    #[test]
    fn icmp_error_quoting_a_non_initial_fragment_has_no_ports() {
        let mut reply = frame::udp_packet(SERVICE, 80, CLIENT, 4000, &[0; 100]);
        let mut ports = |fragment: [u8; 2]| {
            reply[6..8].copy_from_slice(&fragment);
            let error = icmp::Repr::TimeExceeded { packet: &reply[..28] };
            let packet = frame::icmp_packet(CLIENT, SERVICE, &error);
            let key = FlowKey::for_load_balancing(&ipv4::View::parse(&packet).unwrap()).unwrap();
            (key.src, key.src_port, key.dst_port)
        };
        assert_eq!(ports([0x20, 0]), (CLIENT, 4000, 80));
        assert_eq!(ports([0x20, 9]), (CLIENT, 0, 0));
        assert_eq!(ports([0, 9]), (CLIENT, 0, 0));
    }

    #[test]
    fn flow_hash_is_siphash_2_4() {
        // The authors' published 64-bit vector for the message 00..0f under the key 00..0f.
        let le = |from: u8| u64::from_le_bytes(std::array::from_fn(|i| from + i as u8));
        assert_eq!(siphash_2_4(le(0), le(8), [le(0), le(8)]), 0x3f2a_cc7f_57c2_9bdb);
        // The vectors from the same table for the empty message and for 00..37.
        assert_eq!(siphash_2_4(le(0), le(8), []), 0x726f_db47_dd0e_0e31);
        let words: [u64; 7] = std::array::from_fn(|i| le(8 * i as u8));
        assert_eq!(siphash_2_4(le(0), le(8), words), 0xb78d_bfaf_3a8d_83bd);
    }

    proptest! {
        #[test]
        fn packed_ipv4_flow_key_round_trips(src: u32, dst: u32, protocol: u8, src_port: u16, dst_port: u16) {
            let (src, dst) = (Ipv4Addr::from_bits(src), Ipv4Addr::from_bits(dst));
            let key = FlowKey { src, dst, protocol, src_port, dst_port };
            prop_assert_eq!(FlowKey::from_words(key.words()), key);
            prop_assert_eq!(key.packed().key(), key);
            prop_assert_eq!(key.packed().protocol(), protocol);
        }

        #[test]
        fn ipv4_flow_key_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = FlowKey::parse(&bytes);
            let _ = ipv4::View::parse(&bytes).map(|view| FlowKey::for_load_balancing(&view));
        }

        #[test]
        fn flow_key_parser_does_not_panic_on_corrupted_icmp_errors(
            flips in prop::collection::vec((0usize..60, any::<u8>()), 0..8), len in 0usize..64,
        ) {
            let reply = udp_packet(1, 2);
            let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &reply };
            let mut packet = frame::icmp_packet(CLIENT, SERVICE, &error);
            for (at, value) in flips {
                if let Some(byte) = packet.get_mut(at) { *byte = value; }
            }
            packet.truncate(len);
            let _ = ipv4::View::parse(&packet).map(|view| FlowKey::for_load_balancing(&view));
        }
    }
}
