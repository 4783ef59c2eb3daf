//! ICMPv6 (RFC 4443): echo, Destination Unreachable, Packet Too Big and Time Exceeded messages.
//!
//! ```text
//!   0      1      2             4             6             8
//!   +------+------+-------------+-------------+-------------+---------
//!   | type | code |  checksum   | identifier  |  sequence   |  data        echo
//!   +------+------+-------------+-------------+-------------+---------
//!   |  1   | code |  checksum   |           unused          |  packet      unreachable
//!   +------+------+-------------+---------------------------+---------
//!   |  2   |  0   |  checksum   |            MTU            |  packet      too big
//!   +------+------+-------------+---------------------------+---------
//!   |  3   |  0   |  checksum   |           unused          |  packet      time exceeded
//!   +------+------+-------------+---------------------------+---------
//! ```

use crate::WireError;
use crate::checksum::Sum;
use crate::field::{put, rest, u8_at, u16_at, u32_at};
use crate::ipv6::PROTOCOL_ICMPV6;
use std::net::Ipv6Addr;

/// The length of an ICMPv6 header, in bytes.
pub const HEADER_LEN: usize = 8;
/// The ICMPv6 type of a Destination Unreachable error.
pub const TYPE_UNREACHABLE: u8 = 1;
/// Code of [`TYPE_UNREACHABLE`]: no route to the destination (RFC 4443, 3.1).
pub const CODE_NO_ROUTE: u8 = 0;
/// Code of [`TYPE_UNREACHABLE`]: administratively prohibited (RFC 4443, 3.1).
pub const CODE_PROHIBITED: u8 = 1;
/// Code of [`TYPE_UNREACHABLE`]: nothing listens on the destination port (RFC 4443, 3.1).
pub const CODE_PORT_UNREACHABLE: u8 = 4;
/// The ICMPv6 type of a Packet Too Big error.
pub const TYPE_PACKET_TOO_BIG: u8 = 2;
/// The ICMPv6 type of a Time Exceeded error.
pub const TYPE_TIME_EXCEEDED: u8 = 3;
/// The ICMPv6 type of an echo request.
pub const TYPE_ECHO_REQUEST: u8 = 128;
/// The ICMPv6 type of an echo reply.
pub const TYPE_ECHO_REPLY: u8 = 129;
/// The lowest informational ICMPv6 type. All lower types are errors (RFC 4443, 2.1).
const FIRST_INFORMATIONAL: u8 = 128;

/// An ICMPv6 message whose length and checksum have been validated.
#[derive(Debug, Clone, Copy)]
pub struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    /// Parses a message. The checksum covers the `source` and `destination` addresses (RFC 4443,
    /// 2.3).
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 8 bytes, and
    /// [`WireError::BadChecksum`] if the checksum is wrong.
    pub fn parse(
        bytes: &'a [u8],
        source: Ipv6Addr,
        destination: Ipv6Addr,
    ) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN {
            return Err(WireError::Truncated);
        }
        if !sum(bytes, source, destination).is_valid() {
            return Err(WireError::BadChecksum);
        }
        Ok(Self(bytes))
    }

    /// Returns the ICMPv6 type.
    pub fn message_type(&self) -> u8 {
        u8_at(self.0, 0)
    }

    /// Returns the ICMPv6 code.
    pub fn code(&self) -> u8 {
        u8_at(self.0, 1)
    }

    /// Returns the bytes after the header: the echo data, or the packet quoted by an error.
    pub fn data(&self) -> &'a [u8] {
        rest(self.0, HEADER_LEN)
    }

    /// Returns whether the message is an echo request.
    pub fn is_echo_request(&self) -> bool {
        self.message_type() == TYPE_ECHO_REQUEST && self.code() == 0
    }

    /// Returns whether the message is an error, which quotes the packet that caused it.
    pub fn is_error(&self) -> bool {
        is_error(self.message_type())
    }
}

/// Returns whether `message_type` is the type of an ICMPv6 error message.
pub const fn is_error(message_type: u8) -> bool {
    message_type < FIRST_INFORMATIONAL
}

/// Returns the ones' complement sum over the ICMPv6 message and the pseudo-header (RFC 8200, 8.1).
pub(crate) fn sum(message: &[u8], source: Ipv6Addr, destination: Ipv6Addr) -> Sum {
    let len = u32::try_from(message.len()).unwrap_or(u32::MAX);
    Sum::new().with_pseudo_header_v6(source, destination, PROTOCOL_ICMPV6, len).with(message)
}

/// The ICMPv6 messages that Holdfast sends, in parsed form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repr<'a> {
    /// An echo request (ping).
    EchoRequest {
        /// The ICMPv6 echo identifier of the sending process.
        identifier: u16,
        /// The sequence number of the ICMPv6 echo request.
        sequence: u16,
        /// The data that the ICMPv6 echo reply must repeat.
        data: &'a [u8],
    },
    /// An echo reply.
    EchoReply {
        /// The identifier from the ICMPv6 echo request.
        identifier: u16,
        /// The sequence number from the ICMPv6 echo request.
        sequence: u16,
        /// The data from the ICMPv6 echo request.
        data: &'a [u8],
    },
    /// A Destination Unreachable error (RFC 4443, 3.1).
    Unreachable {
        /// The ICMPv6 Destination Unreachable code, such as [`CODE_NO_ROUTE`] or
        /// [`CODE_PROHIBITED`].
        code: u8,
        /// The start of the packet that caused the ICMPv6 error, cut so that the error fits in the
        /// minimum IPv6 MTU.
        packet: &'a [u8],
    },
    /// A Packet Too Big error (RFC 4443, 3.2).
    PacketTooBig {
        /// The MTU of the next hop, in bytes, as a Packet Too Big error reports it.
        mtu: u32,
        /// The start of the packet that caused the ICMPv6 error, cut so that the error fits in the
        /// minimum IPv6 MTU.
        packet: &'a [u8],
    },
    /// A Time Exceeded error: the packet's hop limit ran out.
    TimeExceeded {
        /// The start of the packet that caused the ICMPv6 error, cut so that the error fits in the
        /// minimum IPv6 MTU.
        packet: &'a [u8],
    },
}

impl<'a> Repr<'a> {
    /// Parses an ICMPv6 message.
    ///
    /// # Errors
    /// Returns the errors of [`View::parse`], and [`WireError::Unsupported`] for other message
    /// types.
    pub fn parse(
        bytes: &'a [u8],
        source: Ipv6Addr,
        destination: Ipv6Addr,
    ) -> Result<Self, WireError> {
        let view = View::parse(bytes, source, destination)?;
        let (identifier, sequence, data) = (u16_at(bytes, 4), u16_at(bytes, 6), view.data());
        match (view.message_type(), view.code()) {
            (TYPE_ECHO_REQUEST, 0) => Ok(Self::EchoRequest { identifier, sequence, data }),
            (TYPE_ECHO_REPLY, 0) => Ok(Self::EchoReply { identifier, sequence, data }),
            (TYPE_UNREACHABLE, code) => Ok(Self::Unreachable { code, packet: data }),
            // The receiver must ignore the code (RFC 4443, 3.2).
            (TYPE_PACKET_TOO_BIG, _) => {
                Ok(Self::PacketTooBig { mtu: u32_at(bytes, 4), packet: data })
            }
            (TYPE_TIME_EXCEEDED, 0) => Ok(Self::TimeExceeded { packet: data }),
            _ => Err(WireError::Unsupported),
        }
    }

    /// Returns the number of bytes that [`Repr::emit`] writes: the ICMPv6 header and the data.
    pub const fn buffer_len(&self) -> usize {
        HEADER_LEN + self.data().len()
    }

    /// Writes the message to the start of `into`, with the checksum for `source` and `destination`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`Repr::buffer_len`].
    pub fn emit(
        &self,
        into: &mut [u8],
        source: Ipv6Addr,
        destination: Ipv6Addr,
    ) -> Result<(), WireError> {
        let message = into.get_mut(..self.buffer_len()).ok_or(WireError::Truncated)?;
        let code = if let Self::Unreachable { code, .. } = self { *code } else { 0 };
        let (message_type, rest) = match self {
            Self::EchoRequest { identifier, sequence, .. } => {
                (TYPE_ECHO_REQUEST, u32::from(*identifier) << 16 | u32::from(*sequence))
            }
            Self::EchoReply { identifier, sequence, .. } => {
                (TYPE_ECHO_REPLY, u32::from(*identifier) << 16 | u32::from(*sequence))
            }
            Self::Unreachable { .. } => (TYPE_UNREACHABLE, 0),
            Self::PacketTooBig { mtu, .. } => (TYPE_PACKET_TOO_BIG, *mtu),
            Self::TimeExceeded { .. } => (TYPE_TIME_EXCEEDED, 0),
        };
        put(message, 0, &[message_type, code, 0, 0]);
        put(message, 4, &rest.to_be_bytes());
        put(message, HEADER_LEN, self.data());
        let sum = sum(message, source, destination).finish();
        put(message, 2, &sum.to_be_bytes());
        Ok(())
    }

    const fn data(&self) -> &'a [u8] {
        match self {
            Self::EchoRequest { data, .. } | Self::EchoReply { data, .. } => data,
            Self::Unreachable { packet, .. }
            | Self::PacketTooBig { packet, .. }
            | Self::TimeExceeded { packet } => packet,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn emitted(repr: &Repr<'_>, source: Ipv6Addr, destination: Ipv6Addr) -> Vec<u8> {
        let mut bytes = vec![0; repr.buffer_len()];
        repr.emit(&mut bytes, source, destination).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn icmpv6_messages_round_trip_and_the_checksum_covers_the_addresses(
            kind in 0..5, s: u128, d: u128, a: u16, b: u16, data: Vec<u8>, bit in 0usize..64,
        ) {
            let (source, destination) = (Ipv6Addr::from_bits(s), Ipv6Addr::from_bits(d));
            let repr = match kind {
                0 => Repr::EchoRequest { identifier: a, sequence: b, data: &data },
                1 => Repr::EchoReply { identifier: a, sequence: b, data: &data },
                2 => Repr::Unreachable { code: a as u8, packet: &data },
                3 => Repr::PacketTooBig { mtu: u32::from(a) << 8, packet: &data },
                _ => Repr::TimeExceeded { packet: &data },
            };
            let mut bytes = emitted(&repr, source, destination);
            prop_assert_eq!(Repr::parse(&bytes, source, destination), Ok(repr));
            let elsewhere = Ipv6Addr::from_bits(d ^ 1);
            prop_assert_eq!(Repr::parse(&bytes, source, elsewhere), Err(WireError::BadChecksum));
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Repr::parse(&bytes, source, destination), Err(WireError::BadChecksum));
        }

        #[test]
        fn icmpv6_message_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = Repr::parse(&bytes, Ipv6Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
        }
    }
}
