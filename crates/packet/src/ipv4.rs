//! IPv4 headers (RFC 791).
//!
//! ```text
//!    0               8              16                            31
//!   +-------+-------+---------------+------------------------------+
//!   |  ver  |  ihl  | DSCP     |ECN |         total length         |
//!   +-------+-------+---------------+-----+------------------------+
//!   |         identification        | flg |    fragment offset     |
//!   +---------------+---------------+-----+------------------------+
//!   |      TTL      |   protocol    |        header checksum       |
//!   +---------------+---------------+------------------------------+
//!   |                         source address                       |
//!   +--------------------------------------------------------------+
//!   |                       destination address                    |
//!   +--------------------------------------------------------------+
//!   |                    options (ihl - 5 words)                   |
//!   +--------------------------------------------------------------+
//! ```

use crate::WireError;
use crate::checksum::{self, Sum};
use crate::field::{emit, put, rest, u8_at, u16_at, u32_at};
use std::net::Ipv4Addr;

/// The length in bytes of an IPv4 header without options, which is the only kind that [`Repr`]
/// writes.
pub const HEADER_LEN: usize = 20;
/// The maximum total length of an IPv4 packet, in bytes.
pub const MAX_LEN: usize = 65_535;
/// Protocol number of ICMP.
pub const PROTOCOL_ICMP: u8 = 1;
/// Protocol number of IPv4 in IPv4, the next header of ESP tunnel mode.
pub const PROTOCOL_IPV4: u8 = 4;
/// Protocol number of TCP.
pub const PROTOCOL_TCP: u8 = 6;
/// Protocol number of UDP.
pub const PROTOCOL_UDP: u8 = 17;
/// Protocol number of ESP (RFC 4303).
pub const PROTOCOL_ESP: u8 = 50;
/// The ECN codepoint Congestion Experienced (RFC 3168, 5).
pub const ECN_CE: u8 = 3;
/// The TTL of packets that Holdfast originates.
pub const DEFAULT_TTL: u8 = 64;

pub(crate) const RESERVED_FLAG: u16 = 0x8000;
const DONT_FRAGMENT: u16 = 0x4000;
pub(crate) const MORE_FRAGMENTS: u16 = 0x2000;
pub(crate) const OFFSET_MASK: u16 = 0x1fff;

/// An IPv4 packet whose lengths have been validated.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The IPv4 header and payload, without link-layer padding.
    bytes: &'a [u8],
    header_len: usize,
}

impl<'a> View<'a> {
    /// Parses a packet. Validates the version and lengths but not the checksum.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than the header or the total length,
    /// [`WireError::Unsupported`] if the version is not 4, and [`WireError::BadLength`] if the
    /// header length is less than 20 bytes or exceeds the total length.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN {
            return Err(WireError::Truncated);
        }
        let first = u8_at(bytes, 0);
        if first >> 4 != 4 {
            return Err(WireError::Unsupported);
        }
        let header_len = usize::from(first & 0x0f) * 4;
        let total_len = usize::from(u16_at(bytes, 2));
        if header_len < HEADER_LEN || total_len < header_len {
            return Err(WireError::BadLength);
        }
        let bytes = bytes.get(..total_len).ok_or(WireError::Truncated)?;
        Ok(Self { bytes, header_len })
    }

    /// Returns the IPv4 header length in bytes, including options.
    #[inline]
    pub fn header_len(&self) -> usize {
        self.header_len
    }

    /// Returns the length of the IPv4 header and payload, in bytes.
    #[inline]
    pub fn total_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the 6-bit differentiated services code point (RFC 2474).
    #[inline]
    pub fn dscp(&self) -> u8 {
        u8_at(self.bytes, 1) >> 2
    }

    /// Returns the 2-bit ECN field (RFC 3168).
    #[inline]
    pub fn ecn(&self) -> u8 {
        u8_at(self.bytes, 1) & 3
    }

    /// Returns the Identification field, which all fragments of a datagram share.
    pub fn identification(&self) -> u16 {
        u16_at(self.bytes, 4)
    }

    /// Returns whether the Don't Fragment flag is set.
    #[inline]
    pub fn dont_fragment(&self) -> bool {
        u16_at(self.bytes, 6) & DONT_FRAGMENT != 0
    }

    /// Returns whether the More Fragments flag is set.
    #[inline]
    pub fn more_fragments(&self) -> bool {
        u16_at(self.bytes, 6) & MORE_FRAGMENTS != 0
    }

    /// Returns the fragment offset, in bytes.
    #[inline]
    pub fn fragment_offset(&self) -> usize {
        usize::from(u16_at(self.bytes, 6) & OFFSET_MASK) * 8
    }

    /// Returns whether the packet is a fragment, including a first fragment.
    #[inline]
    pub fn is_fragment(&self) -> bool {
        self.more_fragments() || self.fragment_offset() != 0
    }

    /// Returns the IPv4 header's time to live (TTL).
    pub fn ttl(&self) -> u8 {
        u8_at(self.bytes, 8)
    }

    /// Returns the IP protocol number of the payload.
    #[inline]
    pub fn protocol(&self) -> u8 {
        u8_at(self.bytes, 9)
    }

    /// Returns the packet's source IPv4 address.
    #[inline]
    pub fn source(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(u32_at(self.bytes, 12))
    }

    /// Returns the packet's destination IPv4 address.
    #[inline]
    pub fn destination(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(u32_at(self.bytes, 16))
    }

    /// Returns whether the header checksum is correct.
    #[inline]
    pub fn checksum_is_valid(&self) -> bool {
        if self.header_len == HEADER_LEN
            && let Some(header) = self.bytes.first_chunk::<HEADER_LEN>()
        {
            return checksum::header_is_valid(header);
        }
        self.bytes.get(..self.header_len).is_some_and(|header| Sum::new().with(header).is_valid())
    }

    /// Returns the IPv4 payload, without link-layer padding.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        rest(self.bytes, self.header_len)
    }

    /// Returns the IPv4 header and payload, without link-layer padding.
    #[inline]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

/// Decrements the TTL of the packet in `bytes`, updates the checksum (RFC 1624) and returns the new
/// TTL.
///
/// Returns `None` if the TTL would reach zero or `bytes` is shorter than a header. In that case the
/// packet is unchanged and must not be forwarded (RFC 1812, 5.3.1).
#[inline]
pub fn decrement_ttl(bytes: &mut [u8]) -> Option<u8> {
    let header: &mut [u8; HEADER_LEN] = bytes.first_chunk_mut()?;
    (u8_at(header, 8) > 1).then(|| decrement_ttl_in_place(header))
}

/// Decrements the TTL like [`decrement_ttl`], for a packet whose TTL is known to be greater than 1.
#[inline]
pub fn decrement_ttl_in_place(header: &mut [u8; HEADER_LEN]) -> u8 {
    // RFC 1624: if one word decreases by 1, the checksum increases by 1, modulo 2^16 - 1. Words may
    // be read byte-swapped (RFC 1071, 2B), which makes the TTL the low byte of its word.
    let [.., hops, _, s0, s1, _, _, _, _, _, _, _, _] = header;
    let sum = u32::from(u16::from_le_bytes([*s0, *s1])) + 1;
    let sum = if sum < 0xffff { sum } else { sum - 0xffff };
    [*s0, *s1] = (sum as u16).to_le_bytes();
    *hops = hops.wrapping_sub(1);
    *hops
}

/// Returns whether the IPv4 `header` has no options and does not belong to a fragment.
#[inline]
#[must_use]
pub const fn is_plain(header: &[u8; HEADER_LEN]) -> bool {
    const CHECKED: u64 = u64::from_le_bytes([0xff, 0, 0, 0, 0, 0, 0xbf, 0xff]);
    matches!(header.first_chunk(), Some(front) if u64::from_le_bytes(*front) & CHECKED == 0x45)
}

/// Returns the protocol field of the IPv4 `header`.
#[inline]
#[must_use]
pub const fn protocol_of(header: &[u8; HEADER_LEN]) -> u8 {
    let [_, _, _, _, _, _, _, _, _, protocol, ..] = *header;
    protocol
}

/// Returns a copy of `old` with a new protocol and payload length, a decremented TTL and a new
/// checksum.
///
/// Returns `None` if the header has options, belongs to a fragment or has a TTL of 1 or less, or if
/// the total length overflows. The old checksum is not verified.
#[inline]
pub fn forwarded_header(
    old: &[u8; HEADER_LEN],
    protocol: u8,
    payload_len: u16,
) -> Option<[u8; HEADER_LEN]> {
    let [version, service, _, _, i0, i1, flags, offset, ttl, _, _, _, rest @ ..] = *old;
    let [l0, l1] = payload_len.checked_add(HEADER_LEN as u16)?.to_be_bytes();
    if !is_plain(old) || ttl <= 1 {
        return None;
    }
    let front = [version, service, l0, l1, i0, i1, flags, offset];
    let [s0, s1, s2, s3, d0, d1, d2, d3] = rest;
    let words = [[ttl - 1, protocol, 0, 0], [s0, s1, s2, s3], [d0, d1, d2, d3]];
    // The words are summed without swapping bytes, like the rest of the header (RFC 1071, 2B).
    let sum: u64 = words.iter().map(|word| u64::from(u32::from_ne_bytes(*word))).sum();
    let [c0, c1] = checksum::from_partial_sum(front, checksum::folded(sum));
    let mut new = *old;
    let [_, _, n0, n1, _, _, _, _, hops, what, k0, k1, ..] = &mut new;
    [*n0, *n1, *hops, *what, *k0, *k1] = [l0, l1, ttl - 1, protocol, c0, c1];
    Some(new)
}

/// Sets the ECN field of the packet in `bytes` to the low 2 bits of `ecn` and updates the checksum.
/// Does nothing if `bytes` is shorter than a header.
#[inline]
pub fn set_ecn(bytes: &mut [u8], ecn: u8) {
    if let Some(header) = bytes.first_chunk_mut::<HEADER_LEN>() {
        let old = u16_at(header, 0);
        let new = old & !3 | u16::from(ecn & 3);
        let sum = checksum::update(u16_at(header, 10), old, new);
        put(header, 0, &new.to_be_bytes());
        put(header, 10, &sum.to_be_bytes());
    }
}

/// Clears the Don't Fragment bit of the packet in `bytes` and updates the checksum. Does nothing if
/// `bytes` is shorter than a header.
pub fn allow_fragmentation(bytes: &mut [u8]) {
    if let Some(header) = bytes.first_chunk_mut::<HEADER_LEN>() {
        let old = u16_at(header, 6);
        let new = old & !0x4000;
        let sum = checksum::update(u16_at(header, 10), old, new);
        put(header, 6, &new.to_be_bytes());
        put(header, 10, &sum.to_be_bytes());
    }
}

/// Sets the TTL of the packet in `bytes` and updates the checksum. Does nothing if `bytes` is
/// shorter than a header.
#[inline]
pub fn set_ttl(bytes: &mut [u8], ttl: u8) {
    if let Some(header) = bytes.first_chunk_mut::<HEADER_LEN>() {
        let old = u16_at(header, 8);
        let new = old & 0xff | u16::from(ttl) << 8;
        let sum = checksum::update(u16_at(header, 10), old, new);
        put(header, 8, &new.to_be_bytes());
        put(header, 10, &sum.to_be_bytes());
    }
}

/// The parsed header fields of an unfragmented IPv4 packet without options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// The source address of the IPv4 header.
    pub source: Ipv4Addr,
    /// The destination address of the IPv4 header.
    pub destination: Ipv4Addr,
    /// The IP protocol number of the payload.
    pub protocol: u8,
    /// The payload length in bytes. Values above 65,515 are written as the maximum length.
    pub payload_len: usize,
    /// The IPv4 header's time to live (TTL).
    pub ttl: u8,
    /// Differentiated services code point, 6 bits.
    pub dscp: u8,
    /// Explicit congestion notification, 2 bits.
    pub ecn: u8,
    /// The Identification field. It need not be unique if Don't Fragment is set (RFC 6864, 4.1).
    pub identification: u16,
    /// The Don't Fragment flag.
    pub dont_fragment: bool,
}

impl Repr {
    /// Creates an IPv4 header with the default TTL, DSCP and ECN of zero, and fragmentation
    /// allowed.
    pub const fn new(
        source: Ipv4Addr,
        destination: Ipv4Addr,
        protocol: u8,
        payload_len: usize,
    ) -> Self {
        Self {
            source,
            destination,
            protocol,
            payload_len,
            ttl: DEFAULT_TTL,
            dscp: 0,
            ecn: 0,
            identification: 0,
            dont_fragment: false,
        }
    }

    /// Parses a header and verifies its checksum.
    ///
    /// # Errors
    /// Returns the errors of [`View::parse`], [`WireError::BadChecksum`] if the checksum is wrong,
    /// and [`WireError::Unsupported`] for fragments and headers with options.
    pub fn parse(bytes: &[u8]) -> Result<Self, WireError> {
        let view = View::parse(bytes)?;
        if !view.checksum_is_valid() {
            return Err(WireError::BadChecksum);
        }
        if view.header_len() != HEADER_LEN || view.is_fragment() {
            return Err(WireError::Unsupported);
        }
        Ok(Self::of(&view))
    }

    /// Copies the IPv4 header fields from `view`, ignoring options, the fragment offset and the
    /// More Fragments flag.
    pub fn of(view: &View<'_>) -> Self {
        Self {
            source: view.source(),
            destination: view.destination(),
            protocol: view.protocol(),
            payload_len: view.payload().len(),
            ttl: view.ttl(),
            dscp: view.dscp(),
            ecn: view.ecn(),
            identification: view.identification(),
            dont_fragment: view.dont_fragment(),
        }
    }

    /// Returns the serialized IPv4 header, including the checksum.
    pub fn bytes(&self) -> [u8; HEADER_LEN] {
        let total_len =
            u16::try_from(self.payload_len.saturating_add(HEADER_LEN)).unwrap_or(u16::MAX);
        let flags = if self.dont_fragment { DONT_FRAGMENT } else { 0 };
        let mut header = [0; HEADER_LEN];
        put(&mut header, 0, &[0x45, self.dscp << 2 | self.ecn & 3]);
        put(&mut header, 2, &total_len.to_be_bytes());
        put(&mut header, 4, &self.identification.to_be_bytes());
        put(&mut header, 6, &flags.to_be_bytes());
        put(&mut header, 8, &[self.ttl, self.protocol]);
        put(&mut header, 12, &self.source.octets());
        put(&mut header, 16, &self.destination.octets());
        let sum = checksum::checksum(&header);
        put(&mut header, 10, &sum.to_be_bytes());
        header
    }

    /// Writes the header to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`HEADER_LEN`].
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        emit(into, &self.bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn repr() -> Repr {
        Repr::new(Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(198, 51, 100, 2), PROTOCOL_UDP, 4)
    }

    fn packet() -> Vec<u8> {
        [repr().bytes().as_slice(), b"data"].concat()
    }

    #[test]
    fn parsed_ipv4_packet_excludes_link_layer_padding() {
        let mut bytes = packet();
        bytes.extend_from_slice(&[0; 22]);
        let view = View::parse(&bytes).unwrap();
        assert_eq!(view.payload(), b"data");
        assert!(view.checksum_is_valid());
    }

    #[test]
    fn ipv4_parser_rejects_invalid_version_and_lengths_with_the_right_errors() {
        let with = |at: usize, value: u8| {
            let mut bytes = packet();
            bytes[at] = value;
            View::parse(&bytes).map(|_| ()).unwrap_err()
        };
        assert_eq!(with(0, 0x65), WireError::Unsupported);
        assert_eq!(with(0, 0x44), WireError::BadLength);
        assert_eq!(with(3, 19), WireError::BadLength);
        assert_eq!(with(3, 25), WireError::Truncated);
    }

    #[test]
    fn ttl_decrement_updates_every_checksum_value_correctly() {
        for identification in 0..=u16::MAX {
            let mut bytes = Repr { identification, ..repr() }.bytes();
            let old = u16_at(&bytes, 8);
            let expected = checksum::update(u16_at(&bytes, 10), old, old - 0x0100);
            decrement_ttl(&mut bytes).unwrap();
            assert_eq!(u16_at(&bytes, 10), expected);
        }
    }

    #[test]
    fn ttl_decrement_keeps_the_checksum_valid() {
        let mut bytes = packet();
        assert_eq!(decrement_ttl(&mut bytes), Some(63));
        let view = View::parse(&bytes).unwrap();
        assert_eq!(view.ttl(), 63);
        assert!(view.checksum_is_valid());
    }

    #[test]
    fn set_ecn_keeps_the_checksum_valid() {
        let mut bytes = packet();
        set_ecn(&mut bytes, 3);
        let view = View::parse(&bytes).unwrap();
        assert_eq!((view.ecn(), view.dscp()), (3, 0));
        assert!(view.checksum_is_valid());
    }

    #[test]
    fn ttl_of_1_is_not_decremented() {
        let mut bytes = [Repr { ttl: 1, ..repr() }.bytes().as_slice(), b"data"].concat();
        let before = bytes.clone();
        assert_eq!(decrement_ttl(&mut bytes), None);
        assert_eq!(bytes, before);
    }

    proptest! {
        #[test]
        fn ipv4_header_round_trips(s: u32, d: u32, protocol: u8, len in 0usize..1500, ttl: u8, dscp in 0u8..64, ecn in 0u8..4, identification: u16, dont_fragment: bool) {
            let repr = Repr {
                source: Ipv4Addr::from_bits(s), destination: Ipv4Addr::from_bits(d), protocol,
                payload_len: len, ttl, dscp, ecn, identification, dont_fragment,
            };
            let mut bytes = repr.bytes().to_vec();
            bytes.resize(HEADER_LEN + len, 0xa5);
            prop_assert_eq!(Repr::parse(&bytes), Ok(repr));
            bytes.truncate(bytes.len() - 1);
            prop_assert_eq!(Repr::parse(&bytes), Err(WireError::Truncated));
        }

        #[test]
        fn one_flipped_bit_breaks_the_ipv4_header_checksum(bit in 0usize..160) {
            let mut bytes = packet();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Repr::parse(&bytes).is_err());
        }

        #[test]
        fn ipv4_header_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            if let Ok(view) = View::parse(&bytes) {
                let _ = (view.payload().len(), view.checksum_is_valid(), view.is_fragment());
            }
            let mut bytes = bytes;
            let _ = decrement_ttl(&mut bytes);
        }
    }
}
