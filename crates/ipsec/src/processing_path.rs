//! Selects the processing path for the packets of an SA. The value is stored in the cache line that
//! is read for every packet anyway.

use holdfast_crypto::AeadKey;

use crate::Mode;

/// The processing path that an SA requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessingPath {
    /// Tunnel mode with an AEAD and no limits.
    AeadTunnel,
    /// Tunnel mode with a separate integrity algorithm and no limits.
    Composed,
    /// Transport mode with an AEAD and no limits.
    Transport,
    /// An SA with limits, or transport mode with a separate integrity algorithm.
    General,
}

impl ProcessingPath {
    pub(crate) const fn of(key: &AeadKey, mode: Mode, is_limited: bool) -> Self {
        match (key.etm_key().is_some(), mode.is_transport(), is_limited) {
            (false, false, false) => Self::AeadTunnel,
            (true, false, false) => Self::Composed,
            (false, true, false) => Self::Transport,
            _ => Self::General,
        }
    }
}
