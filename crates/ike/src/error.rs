//! Error types.

use crate::IkeSpi;
use holdfast_api::quoted;

/// The reason why a local command to the IKE endpoint failed. Errors of peers are counted and never
/// returned: see [`crate::IkeCounters`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IkeError {
    /// The Child SA does not exist, or no longer exists.
    #[error("there is no Child SA with inbound SPI {0:#010x}")]
    NoChildSa(u32),
    /// The IKE SA does not exist, or no longer exists.
    #[error("there is no established IKE SA with SPI {0}")]
    NoIkeSa(IkeSpi),
    /// The SA is already being rekeyed or closed.
    #[error("the SA is already being rekeyed or closed")]
    Busy,
    /// An IKE SA cannot be initiated, for the given reason.
    #[error("cannot initiate an IKE SA: {0}")]
    CannotBegin(&'static str),
    /// An exported IKE SA cannot be decoded, because it is corrupt or was written by a newer
    /// version.
    #[error("IKE SA {0} cannot be restored from its replicated record, which is {1}")]
    Restore(IkeSpi, &'static str),
}

/// The reason why a proposal string, such as `aes256gcm16-prfsha384-ecp384`, is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposalError {
    /// The proposal string contains an unknown algorithm keyword.
    #[error("unknown algorithm {}", quoted(.0))]
    Unknown(String),
    /// The proposal string names an algorithm that does not belong in this kind of proposal (IKE or
    /// ESP).
    #[error("the algorithm {} cannot be used in this proposal", quoted(.0))]
    Misplaced(String),
    /// AEAD and other ciphers need separate proposals (RFC 7296 section 3.3).
    #[error(
        "AEAD ciphers such as AES-GCM and non-AEAD ciphers such as AES-CBC need separate proposals"
    )]
    Mixed,
    /// The proposal string lacks a mandatory kind of algorithm, such as a cipher.
    #[error("the proposal has no {0}")]
    Without(&'static str),
}
