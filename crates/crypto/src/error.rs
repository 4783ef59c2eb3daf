//! What can go wrong, by who is at fault.

/// Why a cryptographic operation was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CryptoError {
    /// Our own caller handed over a key of a length the algorithm does not have.
    #[error("the key length is {got}, but the algorithm needs a key of {wanted} bytes")]
    KeyLength {
        /// Octets the algorithm takes.
        wanted: usize,
        /// Octets that were given.
        got: usize,
    },
    /// Our own caller asked for more output than the algorithm may give.
    #[error("more output was requested than the algorithm can produce")]
    OutputTooLong,
    /// Data to be encrypted or decrypted is not a whole number of cipher blocks (the peer's fault
    /// when decrypting).
    #[error("the data length is not a multiple of the cipher's block size")]
    BlockLength,
    /// The peer, or somebody on the path, sent data that does not authenticate.
    #[error("the data failed its integrity check")]
    NotAuthentic,
    /// The peer's public value has the wrong length or is not a legal element of the group (RFC
    /// 6989 section 2).
    #[error("the peer's public value is not valid for the key exchange group")]
    PublicValue,
    /// A stored private value is not one of the group.
    #[error(
        "internal error: the stored Diffie-Hellman secret of a key exchange does not fit its group"
    )]
    PrivateValue,
    /// Two implementations that must agree do not: this machine's arithmetic is not to be trusted.
    #[error("the cryptographic self-test failed at the check \"{0}\"")]
    SelfTest(&'static str),
    /// A level was asked for that this processor lacks the instructions of.
    #[error("this CPU lacks the instructions for the AES-GCM implementation \"{0}\"")]
    LevelUnavailable(&'static str),
    /// Keys are being expanded for this level already.
    #[error(
        "the AES-GCM implementation \"{0}\" is already in use and cannot be changed without a restart"
    )]
    LevelChosen(&'static str),
    /// No level has this name.
    #[error("unknown AES-GCM implementation; choose vaes512, vaes256, aesni or portable")]
    NoSuchLevel,
}
