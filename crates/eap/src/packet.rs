//! The EAP packet (RFC 3748 section 4).

use crate::EapError;
use crate::codec::Reader;

pub(crate) const REQUEST: u8 = 1;
pub(crate) const RESPONSE: u8 = 2;
const SUCCESS: u8 = 3;
const FAILURE: u8 = 4;

pub(crate) const IDENTITY: u8 = 1;
pub(crate) const NAK: u8 = 3;
pub(crate) const TLS: u8 = 13;
pub(crate) const MSCHAPV2: u8 = 26;

/// The length of the EAP header in bytes, including the Type field.
const HEADER_LEN: u16 = 5;

/// A parsed EAP request or response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packet<'a> {
    pub(crate) code: u8,
    pub(crate) identifier: u8,
    pub(crate) kind: u8,
    pub(crate) data: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Parses an EAP packet that fills `bytes` exactly. The carrying protocol has its own length
    /// field, and the two lengths must agree.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, EapError> {
        let mut reader = Reader::new(bytes);
        let (code, identifier, len) = (reader.u8()?, reader.u8()?, reader.u16()?);
        let has_type = matches!(code, REQUEST | RESPONSE);
        if usize::from(len) != bytes.len() || !has_type {
            return Err(EapError::Malformed);
        }
        Ok(Self { code, identifier, kind: reader.u8()?, data: reader.rest() })
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        let len = u16::try_from(self.data.len()).unwrap_or(u16::MAX).saturating_add(HEADER_LEN);
        let mut out = vec![self.code, self.identifier];
        out.extend_from_slice(&len.to_be_bytes());
        out.push(self.kind);
        out.extend_from_slice(self.data);
        out
    }
}

/// Returns the EAP-Success packet for the response with this identifier.
pub(crate) fn success(identifier: u8) -> Vec<u8> {
    vec![SUCCESS, identifier, 0, 4]
}

/// Returns the EAP-Failure packet for the response with this identifier.
pub(crate) fn failure(identifier: u8) -> Vec<u8> {
    vec![FAILURE, identifier, 0, 4]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eap_packet_with_a_wrong_length_or_no_type_is_rejected() {
        let packet = Packet { code: RESPONSE, identifier: 7, kind: IDENTITY, data: b"user" };
        let bytes = packet.emit();
        assert_eq!(bytes, b"\x02\x07\x00\x09\x01user");
        assert_eq!(Packet::parse(&bytes), Ok(packet));
        for len in 0..bytes.len() {
            assert_eq!(Packet::parse(&bytes[..len]), Err(EapError::Malformed), "{len}");
        }
        assert_eq!(Packet::parse(&[&bytes[..], b"\0"].concat()), Err(EapError::Malformed));
        assert_eq!(Packet::parse(&success(7)), Err(EapError::Malformed), "it has no type");
        assert_eq!(
            Packet::parse(&[2, 7, 0, 4]),
            Err(EapError::Malformed),
            "this packet has no type either"
        );
    }
}
