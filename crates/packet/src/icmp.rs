//! ICMP (RFC 792): echo, Fragmentation Needed (RFC 1191), Destination Unreachable and Time Exceeded
//! messages.
//!
//! ```text
//!   0      1      2             4             6             8
//!   +------+------+-------------+-------------+-------------+---------
//!   | type | code |  checksum   | identifier  |  sequence   |  data        echo
//!   +------+------+-------------+-------------+-------------+---------
//!   |  3   |  4   |  checksum   |    unused   | next-hop MTU|  packet      fragmentation needed
//!   +------+------+-------------+-------------+-------------+---------
//!   |  3   | code |  checksum   |           unused          |  packet      unreachable
//!   +------+------+-------------+-------------+-------------+---------
//!   |  11  |  0   |  checksum   |           unused          |  packet      time exceeded
//!   +------+------+-------------+-------------+-------------+---------
//! ```

use crate::WireError;
use crate::checksum::{self, Sum};
use crate::field::{put, rest, u8_at, u16_at};

/// The length of an ICMP header, in bytes.
pub const HEADER_LEN: usize = 8;
/// The ICMP type of an echo reply.
pub const TYPE_ECHO_REPLY: u8 = 0;
/// The ICMP type of a destination unreachable error.
pub const TYPE_UNREACHABLE: u8 = 3;
/// The ICMP type of a source quench, an obsolete error message (RFC 1122, 3.2.2).
pub const TYPE_SOURCE_QUENCH: u8 = 4;
/// The ICMP type of a redirect, which counts as an error (RFC 1122, 3.2.2).
pub const TYPE_REDIRECT: u8 = 5;
/// The ICMP type of an echo request.
pub const TYPE_ECHO_REQUEST: u8 = 8;
/// The ICMP type of a time exceeded error.
pub const TYPE_TIME_EXCEEDED: u8 = 11;
/// The ICMP type of a parameter problem error.
pub const TYPE_PARAMETER_PROBLEM: u8 = 12;
/// Code of [`TYPE_UNREACHABLE`]: there is no route to the destination's network (RFC 1812,
/// 5.2.7.1).
pub const CODE_NO_ROUTE: u8 = 0;
/// Code of [`TYPE_UNREACHABLE`]: nothing listens on the destination port (RFC 792).
pub const CODE_PORT_UNREACHABLE: u8 = 3;
/// Code of [`TYPE_UNREACHABLE`]: administratively prohibited (RFC 1812, 5.2.7.1).
pub const CODE_PROHIBITED: u8 = 13;
/// Code of [`TYPE_UNREACHABLE`]: fragmentation is needed but Don't Fragment is set.
pub const CODE_FRAGMENTATION_NEEDED: u8 = 4;

/// An ICMP message whose length and checksum have been validated.
#[derive(Debug, Clone, Copy)]
pub struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    /// Parses an ICMP message.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 8 bytes, and
    /// [`WireError::BadChecksum`] if the checksum is wrong.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN {
            return Err(WireError::Truncated);
        }
        if !Sum::new().with(bytes).is_valid() {
            return Err(WireError::BadChecksum);
        }
        Ok(Self(bytes))
    }

    /// Returns the ICMP type.
    pub fn message_type(&self) -> u8 {
        u8_at(self.0, 0)
    }

    /// Returns the ICMP code.
    pub fn code(&self) -> u8 {
        u8_at(self.0, 1)
    }

    /// Returns the identifier of an echo message.
    pub fn identifier(&self) -> u16 {
        u16_at(self.0, 4)
    }

    /// Returns the sequence number of an echo message, or the next-hop MTU of a Fragmentation
    /// Needed error.
    pub fn sequence(&self) -> u16 {
        u16_at(self.0, 6)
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

/// Returns whether `message_type` is the type of an ICMP error message.
pub const fn is_error(message_type: u8) -> bool {
    matches!(
        message_type,
        TYPE_UNREACHABLE
            | TYPE_SOURCE_QUENCH
            | TYPE_REDIRECT
            | TYPE_TIME_EXCEEDED
            | TYPE_PARAMETER_PROBLEM
    )
}

/// Converts the echo request in `message` into its reply, in place. Does nothing if `message` is
/// shorter than a header.
pub fn answer_echo(message: &mut [u8]) {
    let old = u16_at(message, 0);
    let new = u16::from_be_bytes([TYPE_ECHO_REPLY, 0]);
    let sum = checksum::update(u16_at(message, 2), old, new);
    if message.len() >= HEADER_LEN {
        put(message, 0, &new.to_be_bytes());
        put(message, 2, &sum.to_be_bytes());
    }
}

/// The ICMP messages that Holdfast sends, in parsed form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repr<'a> {
    /// An echo request (ping).
    EchoRequest {
        /// The ICMP echo identifier of the sending process.
        identifier: u16,
        /// The sequence number of the ICMP echo request.
        sequence: u16,
        /// The data that the ICMP echo reply must repeat.
        data: &'a [u8],
    },
    /// An echo reply.
    EchoReply {
        /// The identifier from the ICMP echo request.
        identifier: u16,
        /// The sequence number from the ICMP echo request.
        sequence: u16,
        /// The data from the ICMP echo request.
        data: &'a [u8],
    },
    /// An error for a packet that exceeded the MTU and had Don't Fragment set (RFC 1191, 4).
    FragmentationNeeded {
        /// The MTU of the next hop, in bytes.
        mtu: u16,
        /// The start of the packet that caused the ICMP error: its header and at least 8 more
        /// bytes.
        packet: &'a [u8],
    },
    /// A Destination Unreachable error.
    Unreachable {
        /// The ICMP Destination Unreachable code, such as [`CODE_NO_ROUTE`] or [`CODE_PROHIBITED`].
        /// Never [`CODE_FRAGMENTATION_NEEDED`].
        code: u8,
        /// The start of the packet that caused the ICMP error: its header and at least 8 more
        /// bytes.
        packet: &'a [u8],
    },
    /// A Time Exceeded error: the packet's TTL expired (RFC 1812, 5.3.1).
    TimeExceeded {
        /// The start of the packet that caused the ICMP error: its header and at least 8 more
        /// bytes.
        packet: &'a [u8],
    },
}

impl<'a> Repr<'a> {
    /// Parses an ICMP message.
    ///
    /// # Errors
    /// Returns the errors of [`View::parse`], and [`WireError::Unsupported`] for other message
    /// types.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        let view = View::parse(bytes)?;
        let (identifier, sequence, data) = (view.identifier(), view.sequence(), view.data());
        match (view.message_type(), view.code()) {
            (TYPE_ECHO_REQUEST, 0) => Ok(Self::EchoRequest { identifier, sequence, data }),
            (TYPE_ECHO_REPLY, 0) => Ok(Self::EchoReply { identifier, sequence, data }),
            (TYPE_UNREACHABLE, CODE_FRAGMENTATION_NEEDED) => {
                Ok(Self::FragmentationNeeded { mtu: sequence, packet: data })
            }
            (TYPE_UNREACHABLE, code) => Ok(Self::Unreachable { code, packet: data }),
            (TYPE_TIME_EXCEEDED, 0) => Ok(Self::TimeExceeded { packet: data }),
            _ => Err(WireError::Unsupported),
        }
    }

    /// Returns the number of bytes that [`Repr::emit`] writes: the ICMP header and the data.
    pub const fn buffer_len(&self) -> usize {
        HEADER_LEN + self.data().len()
    }

    /// Writes the message, including its checksum, to the start of `into`.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `into` is shorter than [`Repr::buffer_len`].
    pub fn emit(&self, into: &mut [u8]) -> Result<(), WireError> {
        let (message_type, code, third, fourth) = match *self {
            Self::EchoRequest { identifier, sequence, .. } => {
                (TYPE_ECHO_REQUEST, 0, identifier, sequence)
            }
            Self::EchoReply { identifier, sequence, .. } => {
                (TYPE_ECHO_REPLY, 0, identifier, sequence)
            }
            Self::FragmentationNeeded { mtu, .. } => {
                (TYPE_UNREACHABLE, CODE_FRAGMENTATION_NEEDED, 0, mtu)
            }
            Self::Unreachable { code, .. } => (TYPE_UNREACHABLE, code, 0, 0),
            Self::TimeExceeded { .. } => (TYPE_TIME_EXCEEDED, 0, 0, 0),
        };
        let message = into.get_mut(..self.buffer_len()).ok_or(WireError::Truncated)?;
        put(message, 0, &[message_type, code, 0, 0]);
        put(message, 4, &third.to_be_bytes());
        put(message, 6, &fourth.to_be_bytes());
        put(message, HEADER_LEN, self.data());
        let sum = checksum::checksum(message);
        put(message, 2, &sum.to_be_bytes());
        Ok(())
    }

    const fn data(&self) -> &'a [u8] {
        match *self {
            Self::EchoRequest { data, .. }
            | Self::EchoReply { data, .. }
            | Self::FragmentationNeeded { packet: data, .. }
            | Self::Unreachable { packet: data, .. }
            | Self::TimeExceeded { packet: data } => data,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn emitted(repr: &Repr<'_>) -> Vec<u8> {
        let mut bytes = vec![0; repr.buffer_len()];
        repr.emit(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn corrupt_icmp_message_is_rejected() {
        let mut bytes = emitted(&Repr::EchoRequest { identifier: 1, sequence: 2, data: b"x" });
        bytes[8] ^= 1;
        assert_eq!(Repr::parse(&bytes), Err(WireError::BadChecksum));
    }

    proptest! {
        #[test]
        fn icmp_message_round_trips(kind in 0u8..6, identifier: u16, sequence: u16, data: Vec<u8>) {
            let data = data.as_slice();
            let repr = match kind {
                0 => Repr::EchoRequest { identifier, sequence, data },
                1 => Repr::EchoReply { identifier, sequence, data },
                2 => Repr::FragmentationNeeded { mtu: sequence, packet: data },
                3 => Repr::Unreachable { code: CODE_NO_ROUTE, packet: data },
                4 => Repr::Unreachable { code: CODE_PROHIBITED, packet: data },
                _ => Repr::TimeExceeded { packet: data },
            };
            let bytes = emitted(&repr);
            prop_assert_eq!(Repr::parse(&bytes), Ok(repr));
            for len in 0..HEADER_LEN {
                prop_assert_eq!(Repr::parse(&bytes[..len]), Err(WireError::Truncated));
            }
        }

        #[test]
        fn echo_request_is_converted_to_a_reply_in_place(identifier: u16, sequence: u16, data: Vec<u8>) {
            let data = data.as_slice();
            let mut bytes = emitted(&Repr::EchoRequest { identifier, sequence, data });
            answer_echo(&mut bytes);
            prop_assert_eq!(Repr::parse(&bytes), Ok(Repr::EchoReply { identifier, sequence, data }));
        }

        #[test]
        fn icmp_message_parser_does_not_panic_on_arbitrary_input(mut bytes: Vec<u8>) {
            let _ = Repr::parse(&bytes);
            answer_echo(&mut bytes);
        }
    }
}
