//! IPv6 fragmentation and reassembly (RFC 8200, 4.5). Only the sender of a packet may fragment it.
//!
//! ```text
//!   +--------+--------------------------------------+
//!   | header | payload                              |          exceeds the path MTU
//!   +--------+--------------------------------------+
//!      |          |  a multiple of 8   |    the rest
//!      v          v                    v
//!   +--------+----+-------------+   +--------+----+-----------+
//!   | header | F  | first part  |   | header | F  | last part |     F: the fragment header
//!   +--------+----+-------------+   +--------+----+-----------+
//! ```
//!
//! This module only supports a fragment header that directly follows the IPv6 header, which is how
//! ESP packets are fragmented.

use crate::field::{put, u8_at, u16_at, u32_at};
use crate::ipv6::{self, HEADER_LEN};
use crate::{WireError, ipv4};

/// The Next Header value of a fragment header.
pub const FRAGMENT: u8 = 44;
/// The length of a fragment header, in bytes.
const FRAGMENT_LEN: usize = 8;
/// The combined length of the IPv6 header and the fragment header, in bytes.
pub const HEADERS_LEN: usize = HEADER_LEN + FRAGMENT_LEN;
/// The unit of the fragment offset field, in bytes.
const UNIT: usize = 8;
const MORE_FRAGMENTS: u16 = 1;
/// The offset of the Next Header field in the IPv6 header.
const NEXT_HEADER_AT: usize = 6;

/// The fields of an IPv6 fragment header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fragment {
    /// The Next Header value: the protocol of the reassembled payload.
    pub protocol: u8,
    /// The fragment offset, in bytes.
    pub offset: usize,
    /// The More Fragments flag.
    pub more: bool,
    /// The identifier shared by all fragments of one packet.
    pub identification: u32,
}

impl Fragment {
    /// Parses the fragment header of `packet`. Returns `None` if there is no fragment header or if
    /// another extension header precedes it.
    #[must_use]
    pub fn of(packet: &ipv6::View<'_>) -> Option<Self> {
        let bytes = packet.bytes();
        let place = u16_at(bytes, HEADER_LEN + 2);
        let is_fragment = u8_at(bytes, NEXT_HEADER_AT) == FRAGMENT && bytes.len() >= HEADERS_LEN;
        is_fragment.then(|| Self {
            protocol: u8_at(bytes, HEADER_LEN),
            offset: usize::from(place & !7),
            more: place & MORE_FRAGMENTS != 0,
            identification: u32_at(bytes, HEADER_LEN + 4),
        })
    }
}

/// Converts the IPv6 header of a fragment into the header of the reassembled packet, which has
/// `payload_len` bytes of `protocol`.
///
/// Sets ECN to Congestion Experienced if `congested` is true, which means that at least one
/// fragment had that mark (RFC 3168, 5.3). `header` must be a complete header; a shorter slice does
/// not cause a panic.
pub fn restore_header(header: &mut [u8], protocol: u8, payload_len: usize, congested: bool) {
    let len = u16::try_from(payload_len).unwrap_or(u16::MAX);
    put(header, 4, &len.to_be_bytes());
    put(header, NEXT_HEADER_AT, &[protocol]);
    if congested {
        ipv6::set_ecn(header, ipv4::ECN_CE);
    }
}

/// An iterator over the fragments of an IPv6 packet, in order.
#[derive(Debug, Clone)]
pub struct Fragments<'a> {
    header: [u8; HEADERS_LEN],
    payload: &'a [u8],
    /// The payload length of every fragment except the last, in bytes.
    fragment_len: usize,
    at: usize,
}

/// One IPv6 fragment, which borrows its payload from the original packet.
#[derive(Debug, Clone)]
pub struct FragmentRef<'a> {
    header: [u8; HEADERS_LEN],
    payload: &'a [u8],
}

impl<'a> Fragments<'a> {
    /// Splits `packet` into fragments of at most `mtu` bytes. `identification` must not have been
    /// used recently for another packet between the same two hosts.
    ///
    /// # Errors
    /// Returns [`WireError::BadLength`] if `mtu` is too small for the headers and 8 bytes of
    /// payload, and [`WireError::Unsupported`] if the packet has extension headers.
    pub fn of(packet: &ipv6::View<'a>, mtu: usize, identification: u32) -> Result<Self, WireError> {
        let fixed: [u8; HEADER_LEN] =
            packet.bytes().first_chunk().copied().ok_or(WireError::Truncated)?;
        if packet.headers_len() != HEADER_LEN {
            return Err(WireError::Unsupported);
        }
        let fragment_len = mtu.saturating_sub(HEADERS_LEN) / UNIT * UNIT;
        if fragment_len == 0 {
            return Err(WireError::BadLength);
        }
        let mut header = [0; HEADERS_LEN];
        put(&mut header, 0, &fixed);
        put(&mut header, NEXT_HEADER_AT, &[FRAGMENT]);
        put(&mut header, HEADER_LEN, &[packet.protocol()]);
        put(&mut header, HEADER_LEN + 4, &identification.to_be_bytes());
        Ok(Self { header, payload: packet.payload(), fragment_len, at: 0 })
    }
}

impl<'a> Iterator for Fragments<'a> {
    type Item = FragmentRef<'a>;

    fn next(&mut self) -> Option<FragmentRef<'a>> {
        let rest = self.payload.get(self.at..).filter(|rest| !rest.is_empty())?;
        let payload = rest.get(..self.fragment_len).unwrap_or(rest);
        let more = if payload.len() < rest.len() { MORE_FRAGMENTS } else { 0 };
        // The offset is below 2^16 and is a multiple of 8.
        let place = self.at as u16 | more;
        let len = u16::try_from(FRAGMENT_LEN + payload.len()).unwrap_or(u16::MAX);
        let mut header = self.header;
        put(&mut header, 4, &len.to_be_bytes());
        put(&mut header, HEADER_LEN + 2, &place.to_be_bytes());
        self.at += payload.len();
        Some(FragmentRef { header, payload })
    }
}

impl FragmentRef<'_> {
    /// Returns the length of the IPv6 fragment in bytes, as [`FragmentRef::emit`] writes it.
    #[must_use]
    pub const fn buffer_len(&self) -> usize {
        HEADERS_LEN + self.payload.len()
    }

    /// Writes the headers and payload to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`FragmentRef::buffer_len`].
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        let into = into.get_mut(..self.buffer_len()).ok_or(WireError::Truncated)?;
        put(into, 0, &self.header);
        put(into, HEADERS_LEN, self.payload);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::Ipv6Addr;

    const FROM: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    const TO: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 2);

    fn packet(len: usize) -> Vec<u8> {
        let payload: Vec<u8> = (0..=255).cycle().take(len).collect();
        frame::ipv6_packet(&ipv6::Repr::new(FROM, TO, ipv4::PROTOCOL_ESP, 0), &payload)
    }

    fn cut(packet: &[u8], mtu: usize) -> Result<Vec<Vec<u8>>, WireError> {
        let fragments = Fragments::of(&ipv6::View::parse(packet).unwrap(), mtu, 0xfeed)?;
        let emit = |piece: FragmentRef<'_>| {
            let mut bytes = vec![0; piece.buffer_len()];
            piece.emit(&mut bytes).unwrap();
            bytes
        };
        Ok(fragments.map(emit).collect())
    }

    proptest! {
        #[test]
        fn fragments_fit_the_mtu_and_reassemble(len in 1..9000_usize, mtu in 56..2000_usize) {
            let packet = packet(len);
            let (mut whole, mut header) = (Vec::new(), Vec::new());
            for piece in cut(&packet, mtu).unwrap() {
                prop_assert!(piece.len() <= mtu);
                let view = ipv6::View::parse(&piece).unwrap();
                let fragment = Fragment::of(&view).unwrap();
                prop_assert_eq!(fragment.offset, whole.len());
                prop_assert_eq!(fragment.identification, 0xfeed);
                whole.extend_from_slice(&piece[HEADERS_LEN..]);
                prop_assert_eq!(fragment.more, whole.len() < len);
                header = piece[..HEADER_LEN].to_vec();
                restore_header(&mut header, fragment.protocol, len, false);
            }
            prop_assert_eq!([header, whole].concat(), packet);
        }
    }

    #[test]
    fn ipv6_fragmentation_rejects_a_tiny_mtu_and_an_already_fragmented_packet() {
        assert_eq!(cut(&packet(100), HEADERS_LEN + 7), Err(WireError::BadLength));
        let piece = cut(&packet(100), 100).unwrap().swap_remove(0);
        assert_eq!(cut(&piece, 80), Err(WireError::Unsupported));
    }

    #[test]
    fn ipv6_packet_without_a_fragment_header_is_not_parsed_as_a_fragment() {
        let packet = packet(100);
        assert_eq!(Fragment::of(&ipv6::View::parse(&packet).unwrap()), None);
    }
}
