//! The wire format of IKE messages (RFC 7296 section 3): bounds-checked parsing and serialization.
//!
//! This module knows nothing about states or keys. A [`Payloads`] holds the payloads of a message
//! by type. Each exchange takes the payloads that it needs from there, and gets an error for any
//! that are missing.

mod configuration;
mod cursor;
mod header;
mod notify;
mod payload;
mod proposal;
mod selector;

pub(crate) use configuration::{ConfigurationReply, ConfigurationRequest};
pub(crate) use cursor::{Cursor, Writer};
pub use header::IkeSpi;
pub(crate) use header::{ExchangeType, HEADER_LEN, Header};
pub(crate) use notify::{Delete, Notify, NotifyType};
pub(crate) use payload::{
    Chain, ENCODING_X509, Encrypted, KeyExchange, PAYLOAD_HEADER_LEN, PayloadType, Payloads,
    payload_header,
};
pub(crate) use proposal::{NONE, Proposal, Protocol, Transform, TransformType};
pub(crate) use selector::{emit_selectors, parse_selectors};

/// The reason why an IKE message or a stored IKE SA record cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// The IKE message or stored record ends in the middle of a field.
    #[error("the message is truncated")]
    Truncated,
    /// The length fields of an IKE message contradict each other or the size of the data.
    #[error("the length fields of the message are inconsistent")]
    Length,
    /// A field of an IKE message has an invalid value.
    #[error("a field of the message has an invalid value")]
    Value,
    /// The public value of a key exchange is not an element of its group.
    #[error("the key exchange payload has an invalid public value")]
    PublicValue,
    /// The IKE message exceeds one of the parser's limits.
    #[error("the message has too many elements")]
    TooMany,
    /// An IKE payload that may appear only once is repeated.
    #[error("the message has more than one payload of type {0}")]
    Duplicate(u8),
    /// An IKE payload that the exchange requires is missing.
    #[error("the message has no payload of type {0}")]
    Missing(u8),
    /// The IKE major version is not supported.
    #[error("IKE major version {0} is not supported")]
    Version(u8),
}
