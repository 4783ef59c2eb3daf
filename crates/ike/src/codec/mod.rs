//! IKE messages as octets (RFC 7296 section 3): parsing that cannot run past the end, and writing.
//!
//! Nothing here knows states or keys. A [`Contents`] holds every payload of a message sorted by type;
//! the exchanges take out of it what they require and name what is missing.

mod configuration;
mod cursor;
mod header;
mod notify;
mod payload;
mod proposal;
mod selector;

pub(crate) use configuration::{ConfigurationReply, ConfigurationRequest};
pub(crate) use cursor::{Cursor, Writer};
pub(crate) use header::{ExchangeType, HEADER_LEN, Header};
pub(crate) use notify::{Delete, Notify, NotifyType};
pub(crate) use payload::{
    Chain, Contents, Encrypted, KeyExchange, PAYLOAD_HEADER_LEN, PayloadType, payload_header,
};
pub(crate) use proposal::{NONE, Proposal, Protocol, Transform, TransformType};
pub(crate) use selector::{emit_selectors, parse_selectors};

/// What is wrong with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// It ends inside a field.
    #[error("the message is truncated")]
    Truncated,
    /// Two lengths disagree.
    #[error("the length fields of the message are inconsistent")]
    Length,
    /// A field has a value it must not have.
    #[error("a field of the message has an invalid value")]
    Value,
    /// The public value of a key exchange is no element of its group.
    #[error("the key exchange payload has an invalid public value")]
    PublicValue,
    /// More of something than we are willing to look at.
    #[error("the message has too many elements")]
    TooMany,
    /// A payload that may come once came twice.
    #[error("the message has more than one payload of type {0}")]
    Duplicate(u8),
    /// A payload the exchange requires is not there.
    #[error("the message has no payload of type {0}")]
    Missing(u8),
    /// Another major version of the protocol.
    #[error("IKE major version {0} is not supported")]
    Version(u8),
}
