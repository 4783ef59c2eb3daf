//! Generic UDP Encapsulation (draft-ietf-intarea-gue, variant 0), with private data that
//! authenticates a packet as having come from a tunnel.
//!
//! ```text
//!    0                   1                   2                   3
//!   +---+-+---------+---------------+-------------------------------+
//!   | 0 |C|  Hlen   |  proto/ctype  |             flags             |   C = 0, proto = 4 or 41,
//!   +---+-+---------+---------------+-------------------------------+   no flags
//!   |                        epoch (64 bits)                        |   private data:
//!   |                         tag (64 bits)                         |   Hlen = 4 words
//!   +---------------------------------------------------------------+
//!   |                        inner packet, IPv4 (4) or IPv6 (41) ...
//! ```
//!
//! This module only defines the wire format. The code that marks packets defines what the tag
//! covers and how it is computed.

use crate::WireError;
use crate::field::{array_at, put, rest, u8_at, u16_at};

/// The IANA-registered UDP port for GUE.
pub const PORT: u16 = 6080;
/// The length of the GUE header including its private data, in bytes.
pub const HEADER_LEN: usize = 20;

/// The length of the GUE header's private data (ownership epoch and authentication tag), in 32-bit
/// words.
const HLEN: u8 = 4;

/// The IP version of the packet inside GUE. The discriminant is its IP protocol number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inner {
    /// The GUE payload is an IPv4 packet.
    V4 = 4,
    /// The GUE payload is an IPv6 packet.
    V6 = 41,
}

impl Inner {
    /// Returns the IP version of `packet`. Anything other than IPv6 is treated as IPv4.
    #[must_use]
    pub fn of(packet: &[u8]) -> Self {
        if packet.first().is_some_and(|first| first >> 4 == 6) { Self::V6 } else { Self::V4 }
    }
}

/// The parsed fields of a GUE header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// The ownership epoch (tenure of an active node) in which the GUE packet was encapsulated.
    pub epoch: u64,
    /// The tag that authenticates the GUE packet to its target (backend).
    pub tag: u64,
    /// The IP version of the packet inside GUE.
    pub inner: Inner,
}

impl Repr {
    /// Parses the header at the start of a UDP payload. Returns the header and the inner packet.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is too short. Returns [`WireError::Unsupported`]
    /// for another GUE variant, a control message, nonzero flags, private data of another length,
    /// or another inner protocol.
    pub fn parse(bytes: &[u8]) -> Result<(Self, &[u8]), WireError> {
        let fixed = bytes.get(..4).ok_or(WireError::Truncated)?;
        let inner = [Inner::V4, Inner::V6].into_iter().find(|it| *it as u8 == u8_at(fixed, 1));
        let inner = inner.ok_or(WireError::Unsupported)?;
        if u8_at(fixed, 0) != HLEN || u16_at(fixed, 2) != 0 {
            return Err(WireError::Unsupported);
        }
        let epoch = array_at(bytes, 4).map(u64::from_be_bytes).ok_or(WireError::Truncated)?;
        let tag = array_at(bytes, 12).map(u64::from_be_bytes).ok_or(WireError::Truncated)?;
        Ok((Self { epoch, tag, inner }, rest(bytes, HEADER_LEN)))
    }

    /// Returns the serialized GUE header.
    #[must_use]
    pub fn bytes(&self) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        put(&mut header, 0, &[HLEN, self.inner as u8]);
        put(&mut header, 4, &self.epoch.to_be_bytes());
        put(&mut header, 12, &self.tag.to_be_bytes());
        header
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn gue_header_round_trips_and_is_followed_by_the_inner_packet() {
        let repr = Repr { epoch: 7, tag: 0x0102_0304_0506_0708, inner: Inner::V4 };
        let bytes = [repr.bytes().as_slice(), b"inner"].concat();
        assert_eq!(hex::encode(&bytes[..20]), "0404000000000000000000070102030405060708");
        assert_eq!(Repr::parse(&bytes), Ok((repr, b"inner".as_slice())));
        let repr = Repr { inner: Inner::V6, ..repr };
        assert_eq!(repr.bytes()[..4], [4, 41, 0, 0]);
        assert_eq!(Repr::parse(&repr.bytes()), Ok((repr, b"".as_slice())));
    }

    #[test]
    fn unsupported_and_truncated_gue_headers_are_rejected() {
        let good = Repr { epoch: 1, tag: 2, inner: Inner::V4 }.bytes();
        for (at, value) in [(0, 0x44), (0, 0x24), (0, 0x05), (1, 17), (2, 0x80), (3, 1)] {
            let mut other = good;
            other[at] = value;
            assert_eq!(Repr::parse(&other), Err(WireError::Unsupported), "byte {at} = {value:#x}");
        }
        for length in 0..HEADER_LEN {
            assert_eq!(Repr::parse(&good[..length]), Err(WireError::Truncated));
        }
    }

    proptest! {
        #[test]
        fn gue_header_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = Repr::parse(&bytes);
        }
    }
}
