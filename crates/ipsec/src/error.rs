//! Errors in SA parameters.

/// An error in the parameters of an SA. Invalid packets are reported as a
/// [`DropReason`](crate::DropReason) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IpsecError {
    /// The peer, or a corrupt SA record, gave an SPI in the reserved range 0 to 255 (RFC 4303
    /// section 2.1).
    #[error("SPI {0} is one of the reserved values 0 to 255")]
    ReservedSpi(u32),
    /// The local key derivation, or a corrupt record, gave a key of the wrong length.
    #[error("the key and salt have a length of {got}, but the algorithm needs {wanted} bytes")]
    KeyLength {
        /// The key length that the algorithm requires in bytes, including the salt (RFC 4106
        /// section 8.1).
        wanted: usize,
        /// The length of the key material that was given for the SA, in bytes.
        got: usize,
    },
}
