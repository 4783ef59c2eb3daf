//! The messages between members, and the frames of responses.
//!
//! ```text
//!   to the owner:
//!   'Q' | number (8, big-endian) | Request               concerns tokens
//!   'F' | number | ForwardedRequest                      from a user with full access
//!   'G' | number | ForwardedRequest                      from a read-only user
//!   'S' | number | part (4) | token (32) | Command       a part of an order; from level 36
//!   'I' | time                                           see `standing`
//!
//!   from the owner:
//!   'R' | number | frame of a Response
//!   'T' | number | frame of a Response                   the result of an order; from level 36
//!   'J' | time   | applied index (8)
//! ```
//!
//! An *order* is a change of the configuration that a standby has prepared, or a confirmation. Its
//! `token` is the digest of the token that has requested it, or zeros.

use crate::level_35;
use crate::tokens::Digest;
use holdfast_api::{Failure, FailureCode, Provenance, Response, ResponseKind, encode_frame};
use prost::Message as _;

/// The size from which a request is too large for the controller's thread to decode, because that
/// takes milliseconds. Only a change of the configuration is this large.
pub const LARGE_REQUEST_BYTES: usize = 256 * 1024;

/// The length of the prefix of a frame.
const LENGTH_BYTES: usize = 4;

/// The size up to which a response is decoded, for the audit log and the count of failures.
const DECODED_BYTES_MAX: usize = 4_096;

const NO_TOKEN: Digest = [0; _];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    TokenRequest,
    FullRequest,
    ReaderRequest,
    Order { part: u32, token: Option<Digest> },
    IndexRequest,
    Response,
    OrderResult,
    Index,
}

impl Kind {
    const fn first_byte(self) -> u8 {
        match self {
            Self::TokenRequest => b'Q',
            Self::FullRequest => b'F',
            Self::ReaderRequest => b'G',
            Self::Order { .. } => b'S',
            Self::IndexRequest => b'I',
            Self::Response => b'R',
            Self::OrderResult => b'T',
            Self::Index => b'J',
        }
    }

    const fn of(first_byte: u8) -> Option<Self> {
        Some(match first_byte {
            b'Q' => Self::TokenRequest,
            b'F' => Self::FullRequest,
            b'G' => Self::ReaderRequest,
            b'S' => Self::Order { part: 0, token: None },
            b'I' => Self::IndexRequest,
            b'R' => Self::Response,
            b'T' => Self::OrderResult,
            b'J' => Self::Index,
            _ => return None,
        })
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) kind: Kind,
    pub(crate) number: u64,
    pub(crate) body: Vec<u8>,
}

/// Leaves out the body, which may contain keys or a token.
impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", char::from(self.kind.first_byte()), self.number)
    }
}

/// Returns whether a message from another member is for [`crate::Control::receive`].
#[must_use]
pub fn is_message(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|it| Kind::of(*it).is_some()) || level_35::is_message(bytes)
}

impl Message {
    pub(crate) const fn new(kind: Kind, number: u64, body: Vec<u8>) -> Self {
        Self { kind, number, body }
    }

    /// Encodes the message for the members of a cluster at feature level `level`.
    pub(crate) fn encode(&self, level: u32) -> Vec<u8> {
        if let Some(bytes) = level_35::encode(self, level) {
            return bytes;
        }

        let mut bytes = vec![self.kind.first_byte()];
        bytes.extend(self.number.to_be_bytes());
        if let Kind::Order { part, token } = self.kind {
            bytes.extend(part.to_be_bytes());
            bytes.extend(token.unwrap_or(NO_TOKEN));
        }
        bytes.extend_from_slice(&self.body);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if level_35::is_message(bytes) {
            return level_35::decode(bytes);
        }

        let (first_byte, rest) = bytes.split_first()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (kind, body) = match Kind::of(*first_byte)? {
            Kind::Order { .. } => {
                let (part, rest) = rest.split_first_chunk()?;
                let (token, body) = rest.split_first_chunk()?;
                let token = Some(*token).filter(|it| *it != NO_TOKEN);
                (Kind::Order { part: u32::from_be_bytes(*part), token }, body)
            }
            kind => (kind, rest),
        };
        Some(Self::new(kind, u64::from_be_bytes(*number), body.to_vec()))
    }
}

/// Encodes a response as a frame, or encodes an error response instead if it is too long.
#[must_use]
pub fn frame(kind: ResponseKind) -> Vec<u8> {
    encode_frame(&Response { kind: Some(kind) }).unwrap_or_else(|error| {
        let failure = Failure::of(FailureCode::Internal, &error.to_string(), "");
        let response = Response { kind: Some(ResponseKind::Failure(failure)) };
        encode_frame(&response).unwrap_or_default()
    })
}

/// Appends the fields of `provenance` to the response in a frame.
pub(crate) fn extend_frame(frame: &mut Vec<u8>, provenance: &Provenance) {
    // Doubling the capacity of a whole configuration would take the controller too long.
    frame.reserve_exact(provenance.encoded_len());
    frame.extend(provenance.encode_to_vec());

    if let Some((prefix, body)) = frame.split_first_chunk_mut::<LENGTH_BYTES>() {
        *prefix = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
    }
}

pub(crate) fn provenance_in(frame: &[u8]) -> Option<Provenance> {
    Provenance::decode(frame.get(LENGTH_BYTES..)?).ok()
}

pub(crate) fn response_in(frame: &[u8]) -> Option<ResponseKind> {
    Response::decode(frame.get(LENGTH_BYTES..)?).ok()?.kind
}

/// Decodes a response unless it is long, as a page of a list is.
pub(crate) fn short_response_in(frame: &[u8]) -> Option<ResponseKind> {
    (frame.len() <= LENGTH_BYTES + DECODED_BYTES_MAX).then(|| response_in(frame))?
}
