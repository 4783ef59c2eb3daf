//! How close a look the packets of an SA need: kept in the line that each of them reads anyway.

use holdfast_crypto::AeadKey;

use crate::Mode;

/// What is not usual about an SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Care {
    /// A tunnel under an AEAD, without limits.
    Usual,
    /// Separate integrity, and nothing else.
    Composed,
    /// Transport mode, and nothing else.
    Transport,
    /// Limits, or both of these.
    General,
}

impl Care {
    pub(crate) const fn of(key: &AeadKey, mode: Mode, is_limited: bool) -> Self {
        match (key.composed().is_some(), mode.is_transport(), is_limited) {
            (false, false, false) => Self::Usual,
            (true, false, false) => Self::Composed,
            (false, true, false) => Self::Transport,
            _ => Self::General,
        }
    }
}
