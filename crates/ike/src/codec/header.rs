//! The IKE header (RFC 7296 section 3.1).
//!
//! ```text
//!  0                   1                   2                   3
//!  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
//! +---------------------------------------------------------------+
//! |                      IKE SA Initiator's SPI                   |
//! |                                                               |
//! |                      IKE SA Responder's SPI                   |
//! |                                                               |
//! |  Next Payload | MjVer | MnVer | Exchange Type |     Flags     |
//! |                          Message ID                           |
//! |                            Length                             |
//! +---------------------------------------------------------------+
//! ```

use std::fmt;

use super::{Cursor, Malformed, Writer};

/// The local SPI of an IKE SA, which also serves as its identifier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IkeSpi(pub u64);

impl fmt::Display for IkeSpi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The length of the IKE header, in bytes.
pub(crate) const HEADER_LEN: usize = 28;

const FLAG_INITIATOR: u8 = 0x08;
const FLAG_RESPONSE: u8 = 0x20;
/// The version byte of the IKE header: major version 2, minor version 0.
const VERSION: u8 = 0x20;

/// The Exchange Type field of the IKE header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeType {
    IkeSaInit,
    IkeAuth,
    CreateChildSa,
    Informational,
    /// IKE_INTERMEDIATE (RFC 9242).
    Intermediate,
    /// IKE_FOLLOWUP_KE (RFC 9370).
    FollowUpKe,
    /// An unknown IKE exchange type.
    Other(u8),
}

impl ExchangeType {
    pub(crate) const fn from_wire(value: u8) -> Self {
        match value {
            34 => Self::IkeSaInit,
            35 => Self::IkeAuth,
            36 => Self::CreateChildSa,
            37 => Self::Informational,
            43 => Self::Intermediate,
            44 => Self::FollowUpKe,
            other => Self::Other(other),
        }
    }

    const fn to_wire(self) -> u8 {
        match self {
            Self::IkeSaInit => 34,
            Self::IkeAuth => 35,
            Self::CreateChildSa => 36,
            Self::Informational => 37,
            Self::Intermediate => 43,
            Self::FollowUpKe => 44,
            Self::Other(other) => other,
        }
    }
}

/// A parsed IKE header, without the Next Payload and Length fields, which depend on the rest of the
/// message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// SPI of the IKE SA's original initiator.
    pub(crate) spi_i: u64,
    /// SPI of the original responder; zero in the first message.
    pub(crate) spi_r: u64,
    /// The type of the IKE exchange that the message belongs to, such as IKE_AUTH.
    pub(crate) exchange: ExchangeType,
    /// Whether the sender is the original initiator of the IKE SA.
    pub(crate) from_initiator: bool,
    /// Whether the IKE message is a response rather than a request.
    pub(crate) response: bool,
    /// The Message ID, which numbers the exchanges of each direction.
    pub(crate) message_id: u32,
}

impl Header {
    /// Returns the IKE header of a request from the original initiator of an IKE SA.
    pub(crate) const fn request(spi_i: u64, spi_r: u64, exchange: ExchangeType, id: u32) -> Self {
        Self { spi_i, spi_r, exchange, from_initiator: true, response: false, message_id: id }
    }

    /// Returns the SPI that the receiver of this message chose for the IKE SA.
    pub(crate) const fn own_spi(&self) -> IkeSpi {
        IkeSpi(if self.from_initiator { self.spi_r } else { self.spi_i })
    }

    /// Parses a header and checks that its Length field equals the length of `message`. Also
    /// returns the type of the first payload.
    ///
    /// # Errors
    /// [`Malformed::Truncated`], [`Malformed::Length`], or [`Malformed::Version`] if the major
    /// version is not 2 (section 2.5).
    pub(crate) fn parse(message: &[u8]) -> Result<(Self, u8), Malformed> {
        let mut cursor = Cursor::new(message);
        let (spi_i, spi_r) = (cursor.u64()?, cursor.u64()?);
        let next_payload = cursor.u8()?;
        let version = cursor.u8()?;
        let exchange = ExchangeType::from_wire(cursor.u8()?);
        let flags = cursor.u8()?;
        let (message_id, length) = (cursor.u32()?, cursor.u32()?);
        if version >> 4 != VERSION >> 4 {
            return Err(Malformed::Version(version >> 4));
        }
        if usize::try_from(length) != Ok(message.len()) {
            return Err(Malformed::Length);
        }
        let header = Self {
            spi_i,
            spi_r,
            exchange,
            from_initiator: flags & FLAG_INITIATOR != 0,
            response: flags & FLAG_RESPONSE != 0,
            message_id,
        };
        Ok((header, next_payload))
    }

    /// Serializes the IKE header for a message with a total of `length` bytes.
    pub(crate) fn emit(&self, next_payload: u8, length: usize) -> Vec<u8> {
        let initiator = if self.from_initiator { FLAG_INITIATOR } else { 0 };
        let flags = initiator | if self.response { FLAG_RESPONSE } else { 0 };
        let mut writer = Writer::new();
        writer.u64(self.spi_i).u64(self.spi_r).u8(next_payload).u8(VERSION);
        writer.u8(self.exchange.to_wire()).u8(flags).u32(self.message_id);
        writer.u32(u32::try_from(length).unwrap_or(u32::MAX));
        writer.into_bytes()
    }

    /// Returns the IKE header of the response to this request.
    pub(crate) const fn reply(&self) -> Self {
        Self { from_initiator: !self.from_initiator, response: true, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header = Header {
        spi_i: 0x0102_0304_0506_0708,
        spi_r: 0x1112_1314_1516_1718,
        exchange: ExchangeType::CreateChildSa,
        from_initiator: true,
        response: false,
        message_id: 7,
    };

    #[test]
    fn ike_header_round_trips() {
        let bytes = HEADER.emit(46, HEADER_LEN);
        assert_eq!(bytes.len(), HEADER_LEN);
        assert_eq!(Header::parse(&bytes), Ok((HEADER, 46)));
    }

    #[test]
    fn ike_header_with_wrong_length_or_major_version_is_rejected() {
        let mut bytes = HEADER.emit(46, HEADER_LEN + 1);
        assert_eq!(Header::parse(&bytes), Err(Malformed::Length));
        bytes[17] = 0x30;
        assert_eq!(Header::parse(&bytes), Err(Malformed::Version(3)));
        assert_eq!(Header::parse(&bytes[..27]), Err(Malformed::Truncated));
    }

    #[test]
    fn ike_header_minor_version_and_reserved_flags_are_ignored() {
        let mut bytes = HEADER.emit(46, HEADER_LEN);
        bytes[17] = 0x2f;
        bytes[19] |= 0xc7;
        assert_eq!(Header::parse(&bytes), Ok((HEADER, 46)));
    }
}
