//! Errors of cryptographic operations.

/// The reason why a cryptographic operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CryptoError {
    /// The caller passed a key of the wrong length for the algorithm.
    #[error("the key length is {got}, but the algorithm needs a key of {wanted} bytes")]
    KeyLength {
        /// The key length that the algorithm requires, in bytes.
        wanted: usize,
        /// The length of the key that the caller passed, in bytes.
        got: usize,
    },
    /// The caller requested more output than the algorithm can produce: too much key material from
    /// prf+, or too much data for one cipher nonce.
    #[error("more output was requested than the algorithm can produce")]
    OutputTooLong,
    /// Data to be encrypted or decrypted is not a whole number of cipher blocks (the peer's fault
    /// when decrypting).
    #[error("the data length is not a multiple of the cipher's block size")]
    BlockLength,
    /// Received data failed its integrity check, which is the fault of the peer or of somebody on
    /// the path.
    #[error("the data failed its integrity check")]
    NotAuthentic,
    /// The peer's key exchange public value has the wrong length or is not a valid element of the
    /// group (RFC 6989 section 2).
    #[error("the peer's public value is not valid for the key exchange group")]
    PublicValue,
    /// A stored Diffie-Hellman private value is not valid for its group.
    #[error(
        "internal error: the stored Diffie-Hellman secret of a key exchange does not fit its group"
    )]
    PrivateValue,
    /// Two cipher implementations gave different results, so cryptography on this machine cannot be
    /// trusted.
    #[error("the cryptographic self-test failed at the check \"{0}\"")]
    SelfTest(&'static str),
    /// This CPU lacks the instructions for the requested cipher implementation.
    #[error("this CPU lacks the instructions for the AES-GCM implementation \"{0}\"")]
    LevelUnavailable(&'static str),
    /// The cipher implementation cannot be changed, because the named one is already in use.
    #[error(
        "the AES-GCM implementation \"{0}\" is already in use and cannot be changed without a restart"
    )]
    LevelChosen(&'static str),
    /// No cipher implementation has the given name.
    #[error("unknown AES-GCM implementation; choose vaes512, vaes256, aesni or portable")]
    NoSuchLevel,
}
