//! IPv6 headers and extension headers (RFC 8200).
//!
//! ```text
//!    0       4               12                                    31
//!   +-------+-----------+---+--------------------------------------+
//!   |  ver  | DSCP      |ECN|              flow label              |
//!   +-------+-----------+---+------+---------------+---------------+
//!   |        payload length        |  next header  |   hop limit   |
//!   +------------------------------+---------------+---------------+
//!   |                    source address, 16 bytes                  |
//!   +--------------------------------------------------------------+
//!   |                 destination address, 16 bytes                |
//!   +--------------------------------------------------------------+
//!   |   chain of extension headers              | upper layer ...  |
//!   +--------------------------------------------------------------+
//! ```

use crate::WireError;
use crate::field::{array_at, emit, put, rest, u8_at, u16_at, u32_at};
use std::net::Ipv6Addr;

/// The length of the fixed IPv6 header in bytes, excluding extension headers.
pub const HEADER_LEN: usize = 40;
/// The minimum MTU of an IPv6 link, in bytes (RFC 8200, 5).
pub const MIN_MTU: usize = 1_280;
/// Protocol number of ICMPv6 (RFC 4443).
pub const PROTOCOL_ICMPV6: u8 = 58;
/// Next header of IPv6 in IPv6, and of a tunnelled IPv6 packet in ESP (RFC 4303, 2.6).
pub const PROTOCOL_IPV6: u8 = 41;
/// The hop limit of packets that Holdfast originates.
pub const DEFAULT_HOP_LIMIT: u8 = 64;

/// The maximum number of extension headers. Each of the four supported types may occur once, except
/// for Destination Options, which may occur twice (RFC 8200, 4.1).
const EXTENSION_HEADERS_MAX: usize = 5;
const HOP_BY_HOP_OPTIONS: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;
/// The length of a fragment header in bytes, and the length unit of the other extension headers.
const EXTENSION_UNIT: usize = 8;
const MORE_FRAGMENTS: u16 = 1;

/// An IPv6 packet whose lengths have been validated and whose upper-layer header has been located.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The IPv6 header and payload, without link-layer padding.
    bytes: &'a [u8],
    upper: Upper,
}

/// The result of walking the extension headers: the offset and protocol of the upper layer.
#[derive(Debug, Clone, Copy)]
struct Upper {
    at: usize,
    protocol: u8,
    fragment: Option<Fragment>,
}

/// The fields of a fragment header (RFC 8200, 4.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fragment {
    /// The fragment offset, in bytes.
    pub offset: usize,
    /// The More Fragments flag.
    pub more: bool,
    /// The identifier shared by all fragments of one packet.
    pub identification: u32,
}

impl<'a> View<'a> {
    /// Parses a packet. Validates the version and lengths and walks the extension headers.
    ///
    /// # Errors
    /// * [`WireError::Truncated`] if `bytes` is shorter than the header or the payload length.
    /// * [`WireError::BadLength`] if an extension header extends beyond the packet.
    /// * [`WireError::Unsupported`] if the version is not 6, there are more extension headers than
    ///   RFC 8200 provides for, or a routing header has segments left (RFC 5095).
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        check_version(bytes)?;
        let total_len = HEADER_LEN + usize::from(u16_at(bytes, 4));
        let bytes = bytes.get(..total_len).ok_or(WireError::Truncated)?;
        Ok(Self { bytes, upper: Upper::find(bytes)? })
    }

    /// Parses a packet quoted in an ICMPv6 error, whose payload may be truncated.
    ///
    /// # Errors
    /// * [`WireError::Truncated`] if `bytes` is shorter than the header.
    /// * [`WireError::BadLength`] if an extension header extends beyond `bytes`.
    /// * [`WireError::Unsupported`] if the version is not 6, there are more extension headers than
    ///   RFC 8200 provides for, or a routing header has segments left (RFC 5095).
    pub fn parse_quoted(bytes: &'a [u8]) -> Result<Self, WireError> {
        check_version(bytes)?;
        let total_len = HEADER_LEN + usize::from(u16_at(bytes, 4));
        let bytes = bytes.get(..total_len).unwrap_or(bytes);
        Ok(Self { bytes, upper: Upper::find(bytes)? })
    }

    /// Returns the length of the IPv6 header and payload, in bytes.
    pub fn total_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the length of the header and all extension headers, in bytes.
    pub fn headers_len(&self) -> usize {
        self.upper.at
    }

    /// Returns the 6-bit differentiated services code point (RFC 2474).
    pub fn dscp(&self) -> u8 {
        self.traffic_class() >> 2
    }

    /// Returns the 2-bit ECN field (RFC 3168).
    pub fn ecn(&self) -> u8 {
        self.traffic_class() & 3
    }

    fn traffic_class(&self) -> u8 {
        // The traffic class lies between the 4-bit version and the flow label.
        (u16_at(self.bytes, 0) >> 4) as u8
    }

    /// Returns the 20-bit flow label (RFC 6437).
    pub fn flow_label(&self) -> u32 {
        u32_at(self.bytes, 0) & 0x000f_ffff
    }

    /// Returns the hop limit.
    pub fn hop_limit(&self) -> u8 {
        u8_at(self.bytes, 7)
    }

    /// Returns the packet's source IPv6 address.
    pub fn source(&self) -> Ipv6Addr {
        array_at::<16>(self.bytes, 8).unwrap_or_default().into()
    }

    /// Returns the packet's destination IPv6 address.
    pub fn destination(&self) -> Ipv6Addr {
        array_at::<16>(self.bytes, 24).unwrap_or_default().into()
    }

    /// Returns the upper-layer protocol number. For a non-initial fragment, returns the Next Header
    /// field of the fragment header.
    pub fn protocol(&self) -> u8 {
        self.upper.protocol
    }

    /// Returns the fragment header, or `None` for an unfragmented packet or an atomic fragment (RFC
    /// 6946).
    pub fn fragment(&self) -> Option<Fragment> {
        self.upper.fragment
    }

    /// Returns the upper-layer data, which follows the extension headers.
    pub fn payload(&self) -> &'a [u8] {
        rest(self.bytes, self.upper.at)
    }

    /// Returns the IPv6 header and payload, without link-layer padding.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

fn check_version(bytes: &[u8]) -> Result<(), WireError> {
    match bytes.first() {
        Some(first) if bytes.len() >= HEADER_LEN && first >> 4 == 6 => Ok(()),
        Some(_) if bytes.len() >= HEADER_LEN => Err(WireError::Unsupported),
        _ => Err(WireError::Truncated),
    }
}

impl Upper {
    fn find(bytes: &[u8]) -> Result<Self, WireError> {
        let mut upper = Self { at: HEADER_LEN, protocol: u8_at(bytes, 6), fragment: None };
        for _ in 0..=EXTENSION_HEADERS_MAX {
            let header = bytes.get(upper.at..).unwrap_or_default();
            let len = match upper.protocol {
                // Hop-by-Hop Options must directly follow the IPv6 header (RFC 8200, 4.1).
                HOP_BY_HOP_OPTIONS if upper.at != HEADER_LEN => return Err(WireError::Unsupported),
                // Segments Left is not zero, so the destination address is not the final
                // destination.
                ROUTING if u8_at(header, 3) != 0 => return Err(WireError::Unsupported),
                HOP_BY_HOP_OPTIONS | ROUTING | DESTINATION_OPTIONS => {
                    (usize::from(u8_at(header, 1)) + 1) * EXTENSION_UNIT
                }
                FRAGMENT if upper.fragment.is_some() => return Err(WireError::Unsupported),
                FRAGMENT => EXTENSION_UNIT,
                _ => return Ok(upper),
            };
            if header.len() < len {
                return Err(WireError::BadLength);
            }
            if upper.protocol == FRAGMENT {
                upper.fragment = fragment_of(header);
            }
            upper = Self { at: upper.at + len, protocol: u8_at(header, 0), ..upper };
            if upper.fragment.is_some_and(|fragment| fragment.offset != 0) {
                return Ok(upper);
            }
        }
        Err(WireError::Unsupported)
    }
}

/// Parses a fragment header. Returns `None` for an atomic fragment.
fn fragment_of(header: &[u8]) -> Option<Fragment> {
    let place = u16_at(header, 2);
    let fragment = Fragment {
        // The upper 13 bits count units of 8 bytes.
        offset: usize::from(place & !7),
        more: place & MORE_FRAGMENTS != 0,
        identification: u32_at(header, 4),
    };
    (fragment.more || fragment.offset != 0).then_some(fragment)
}

/// Decrements the hop limit of the packet in `bytes` and returns the new value.
///
/// Returns `None` if the hop limit would reach zero or `bytes` is shorter than a header. In that
/// case the packet is unchanged and must not be forwarded (RFC 8200, 3).
#[inline]
pub fn decrement_hop_limit(bytes: &mut [u8]) -> Option<u8> {
    let header: &mut [u8; HEADER_LEN] = bytes.first_chunk_mut()?;
    let left = u8_at(header, 7).checked_sub(1).filter(|left| *left != 0)?;
    put(header, 7, &[left]);
    Some(left)
}

/// Sets the hop limit of the packet in `bytes`. Does nothing if `bytes` is shorter than a header.
pub fn set_hop_limit(bytes: &mut [u8], hop_limit: u8) {
    if let Some(header) = bytes.first_chunk_mut::<HEADER_LEN>() {
        put(header, 7, &[hop_limit]);
    }
}

/// Sets the ECN field of the packet in `bytes` to the low 2 bits of `ecn`. Does nothing if `bytes`
/// is shorter than a header.
pub fn set_ecn(bytes: &mut [u8], ecn: u8) {
    if let Some(header) = bytes.first_chunk_mut::<HEADER_LEN>() {
        let class = u8_at(header, 1) & !0x30 | (ecn & 3) << 4;
        put(header, 1, &[class]);
    }
}

/// The parsed fields of an IPv6 header without extension headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// The source address of the IPv6 header.
    pub source: Ipv6Addr,
    /// The destination address of the IPv6 header.
    pub destination: Ipv6Addr,
    /// The IP protocol number of the IPv6 packet's payload.
    pub protocol: u8,
    /// The IPv6 payload length in bytes. Values above 65,535 are written as 65,535.
    pub payload_len: usize,
    /// The hop limit.
    pub hop_limit: u8,
    /// Differentiated services code point, 6 bits.
    pub dscp: u8,
    /// Explicit congestion notification, 2 bits.
    pub ecn: u8,
    /// Flow label, 20 bits.
    pub flow_label: u32,
}

impl Repr {
    /// Creates a header with the default hop limit, and a traffic class and flow label of zero.
    pub const fn new(
        source: Ipv6Addr,
        destination: Ipv6Addr,
        protocol: u8,
        payload_len: usize,
    ) -> Self {
        let hop_limit = DEFAULT_HOP_LIMIT;
        let (dscp, ecn, flow_label) = (0, 0, 0);
        Self { source, destination, protocol, payload_len, hop_limit, dscp, ecn, flow_label }
    }

    /// Parses an IPv6 header.
    ///
    /// # Errors
    /// Returns the errors of [`View::parse`], and [`WireError::Unsupported`] if the packet has
    /// extension headers.
    pub fn parse(bytes: &[u8]) -> Result<Self, WireError> {
        let view = View::parse(bytes)?;
        if view.headers_len() != HEADER_LEN {
            return Err(WireError::Unsupported);
        }
        Ok(Self::of(&view))
    }

    /// Returns the header that the packet in `view` would have without its extension headers.
    pub fn of(view: &View<'_>) -> Self {
        Self {
            source: view.source(),
            destination: view.destination(),
            protocol: view.protocol(),
            payload_len: view.payload().len(),
            hop_limit: view.hop_limit(),
            dscp: view.dscp(),
            ecn: view.ecn(),
            flow_label: view.flow_label(),
        }
    }

    /// Returns the serialized IPv6 header.
    pub fn bytes(&self) -> [u8; HEADER_LEN] {
        let class = u32::from(self.dscp << 2 | self.ecn & 3);
        let payload_len = u16::try_from(self.payload_len).unwrap_or(u16::MAX);
        let mut header = [0; HEADER_LEN];
        put(&mut header, 0, &(6 << 28 | class << 20 | self.flow_label & 0x000f_ffff).to_be_bytes());
        put(&mut header, 4, &payload_len.to_be_bytes());
        put(&mut header, 6, &[self.protocol, self.hop_limit]);
        put(&mut header, 8, &self.source.octets());
        put(&mut header, 24, &self.destination.octets());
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
    use crate::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
    use proptest::prelude::*;

    const FROM: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    const TO: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x80);

    /// Builds a packet with the Next Header value `first` and the given payload.
    fn packet(first: u8, payload: &[u8]) -> Vec<u8> {
        let header = Repr::new(FROM, TO, first, payload.len());
        [header.bytes().as_slice(), payload].concat()
    }

    /// Builds an 8-byte extension header.
    const fn extension(next: u8, second: u8, third: u8, fourth: u8) -> [u8; 8] {
        [next, second, third, fourth, 0, 0, 0, 9]
    }

    #[test]
    fn parsed_ipv6_packet_excludes_link_layer_padding() {
        let mut bytes = packet(PROTOCOL_UDP, b"data");
        bytes.extend_from_slice(&[0; 22]);
        let view = View::parse(&bytes).unwrap();
        assert_eq!((view.payload(), view.total_len()), (b"data".as_slice(), 44));
        assert_eq!(View::parse(&bytes[..43]).map(|_| ()), Err(WireError::Truncated));
        assert_eq!(View::parse(&bytes[..39]).map(|_| ()), Err(WireError::Truncated));
        bytes[0] = 0x45;
        assert_eq!(View::parse(&bytes).map(|_| ()), Err(WireError::Unsupported));
    }

    #[test]
    fn upper_layer_is_found_after_a_full_extension_header_chain() {
        let chain = [
            extension(DESTINATION_OPTIONS, 0, 0, 0),
            extension(ROUTING, 0, 0, 0),
            extension(FRAGMENT, 0, 0, 0),
            extension(DESTINATION_OPTIONS, 0, 0, 0),
            extension(PROTOCOL_TCP, 0, 0, 0),
        ];
        let bytes = packet(HOP_BY_HOP_OPTIONS, &[chain.as_flattened(), b"tcp"].concat());
        let view = View::parse(&bytes).unwrap();
        assert_eq!((view.protocol(), view.payload()), (PROTOCOL_TCP, b"tcp".as_slice()));
        assert_eq!(view.fragment(), None, "nothing was cut off");
    }

    #[test]
    fn source_routing_and_invalid_extension_header_chains_are_rejected() {
        let refused = |first, headers: &[[u8; 8]]| {
            View::parse(&packet(first, headers.as_flattened())).map(|_| ()).unwrap_err()
        };
        assert_eq!(refused(ROUTING, &[extension(6, 0, 0, 1)]), WireError::Unsupported);
        let options = extension(DESTINATION_OPTIONS, 0, 0, 0);
        assert_eq!(refused(DESTINATION_OPTIONS, &[options; 7]), WireError::Unsupported);
        let late = [extension(HOP_BY_HOP_OPTIONS, 0, 0, 0), extension(6, 0, 0, 0)];
        assert_eq!(refused(DESTINATION_OPTIONS, &late), WireError::Unsupported);
        assert_eq!(refused(DESTINATION_OPTIONS, &[extension(6, 1, 0, 0)]), WireError::BadLength);
    }

    #[test]
    fn ipv6_upper_layer_header_is_parsed_only_in_the_first_fragment() {
        let first = packet(FRAGMENT, &[&extension(PROTOCOL_UDP, 0, 0, 1)[..], b"udp"].concat());
        let view = View::parse(&first).unwrap();
        assert_eq!(view.payload(), b"udp");
        let fragment = Fragment { offset: 0, more: true, identification: 9 };
        assert_eq!(view.fragment(), Some(fragment));
        let later = extension(DESTINATION_OPTIONS, 0, 5, 0xa8);
        let later = packet(FRAGMENT, &[&later[..], b"anything"].concat());
        let view = View::parse(&later).unwrap();
        assert_eq!(
            (view.protocol(), view.payload()),
            (DESTINATION_OPTIONS, b"anything".as_slice())
        );
        assert_eq!(view.fragment().map(|fragment| fragment.offset), Some(0x5a8));
    }

    #[test]
    fn hop_limit_of_1_is_not_decremented() {
        let mut bytes = Repr { hop_limit: 2, ..Repr::new(FROM, TO, 17, 0) }.bytes();
        assert_eq!(decrement_hop_limit(&mut bytes), Some(1));
        assert_eq!(decrement_hop_limit(&mut bytes), None);
        assert_eq!(Repr::parse(&bytes).unwrap().hop_limit, 1);
        assert_eq!(decrement_hop_limit(&mut bytes[..39]), None);
    }

    proptest! {
        #[test]
        fn ipv6_header_round_trips(
            s: u128, d: u128, protocol in 61u8..200, payload_len in 0usize..1500, hop_limit: u8,
            dscp in 0u8..64, ecn in 0u8..4, flow_label in 0u32..1 << 20, marked in 0u8..4,
        ) {
            let (source, destination) = (Ipv6Addr::from_bits(s), Ipv6Addr::from_bits(d));
            let repr = Repr {
                source, destination, protocol, payload_len, hop_limit, dscp, ecn, flow_label,
            };
            let mut bytes = repr.bytes().to_vec();
            bytes.resize(HEADER_LEN + payload_len, 0xa5);
            prop_assert_eq!(Repr::parse(&bytes), Ok(repr));
            set_ecn(&mut bytes, marked);
            prop_assert_eq!(Repr::parse(&bytes), Ok(Repr { ecn: marked, ..repr }));
            bytes.truncate(bytes.len() - 1);
            prop_assert_eq!(Repr::parse(&bytes), Err(WireError::Truncated));
        }

        #[test]
        fn arbitrary_extension_header_chains_yield_consistent_lengths(
            kinds in prop::collection::vec(prop::sample::select(vec![0u8, 6, 43, 44, 60]), 1..9),
            mut bytes in prop::collection::vec(0u8..3, 0..120),
        ) {
            for (at, kind) in kinds.iter().skip(1).enumerate() {
                if let Some(byte) = bytes.get_mut(at * 8) { *byte = *kind; }
            }
            let packet = packet(kinds[0], &bytes);
            if let Ok(view) = View::parse(&packet) {
                prop_assert!(view.headers_len() <= view.total_len());
                prop_assert_eq!(view.headers_len() + view.payload().len(), view.total_len());
            }
        }

        #[test]
        fn ipv6_header_parser_does_not_panic_on_arbitrary_input(mut bytes: Vec<u8>) {
            let _ = View::parse(&bytes).map(|view| (view.payload().len(), view.fragment()));
            let _ = View::parse_quoted(&bytes).map(|view| (view.payload().len(), view.fragment()));
            let _ = decrement_hop_limit(&mut bytes);
            set_ecn(&mut bytes, 3);
        }
    }
}
