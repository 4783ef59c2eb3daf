//! Why a certificate or a key is of no use.

/// Why a certificate or a key is of no use: a peer's at its arrival, or one of ours when it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// There is no certificate.
    #[error("no certificate")]
    Missing,
    /// The octets are no certificate, or one that no authority should issue.
    #[error("a malformed certificate")]
    Malformed,
    /// There are more certificates than are looked at, or one stands deeper below its authority than it may.
    #[error("too long a chain of certificates")]
    ChainTooLong,
    /// A certificate is larger than any that a CA issues.
    #[error("a certificate of more than 16 KiB")]
    TooLarge,
    /// No path leads to a trusted authority.
    #[error("a certificate of an authority that is not trusted, or without its intermediate ones")]
    Untrusted,
    /// Its time is over, or that of one above it.
    #[error("a certificate whose time is over")]
    Expired,
    /// Its time has not come, or that of one above it.
    #[error("a certificate whose time has not come")]
    NotYetValid,
    /// Its authority has taken it back.
    #[error("a certificate that was revoked")]
    Revoked,
    /// The list of revoked certificates is too old to go by.
    #[error("a certificate whose revocation list is out of date")]
    StaleCrl,
    /// The list of revoked certificates there is does not say anything about it.
    #[error("a certificate that the revocation list of its authority does not cover")]
    NotInCrl,
    /// Its authority issued it for something else.
    #[error("a certificate for another use")]
    Usage,
    /// It does not bear the name that its owner gives.
    #[error("a certificate for another name")]
    Identity,
    /// Its key is too short, or of a kind that gives it away.
    #[error("a certificate with a weak key")]
    WeakKey,
    /// Its key or a signature on it is of a kind that is not supported.
    #[error("a certificate with an algorithm that is not supported")]
    Unsupported,
    /// The signature is not one of its key over these octets.
    #[error("a wrong signature")]
    Signature,
    /// The signature is made in a way that is not accepted.
    #[error("a signature of a kind that is not accepted")]
    Method,
    /// There is no private key.
    #[error("no private key")]
    NoKey,
    /// The private key or the bundle is encrypted, and no passphrase was given.
    #[error("the private key has a passphrase")]
    Passphrase,
    /// The passphrase does not decrypt the private key or the bundle.
    #[error("the passphrase is wrong, or the file is damaged")]
    WrongPassphrase,
    /// The bundle is encrypted with a cipher that OpenSSL 3 has only in its legacy provider.
    #[error("the PKCS#12 bundle is encrypted with an obsolete cipher such as RC2")]
    ObsoleteCipher,
    /// OpenSSL's trust settings behind the certificate reject it.
    #[error("the TRUSTED CERTIFICATE is marked as rejected")]
    Rejected,
    /// One file has more items than are read.
    #[error("more than 4096 certificates, keys or CRLs in one file")]
    TooManyItems,
    /// None of the certificates is for the private key.
    #[error("no certificate is for this private key")]
    OtherKey,
    /// The certificate is none of an authority.
    #[error("not the certificate of an authority")]
    NoAuthority,
    /// The bytes are not a CRL.
    #[error("no revocation list (CRL), or a malformed one")]
    Crl,
    /// The CRL lists only the changes since another CRL.
    #[error("a delta CRL, which lists only recent changes")]
    DeltaCrl,
    /// The CRL lists certificates of other CAs than its signer.
    #[error("an indirect CRL, which lists the certificates of other CAs")]
    IndirectCrl,
    /// The CRL leaves out some revoked certificates of its scope.
    #[error("a CRL for only some revocation reasons, or for attribute certificates")]
    PartialCrl,
    /// The CRL has an extension that must be understood and is not.
    #[error("a CRL with a critical extension that is not supported")]
    CrlExtension,
    /// One file has more CRLs than are read.
    #[error("more than 4096 CRLs in one file")]
    TooManyCrls,
}

impl From<webpki::Error> for PkiError {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            E::CertExpired { .. } => Self::Expired,
            E::CertNotValidYet { .. } => Self::NotYetValid,
            E::UnknownIssuer
            | E::InvalidSignatureForPublicKey
            | E::EndEntityUsedAsCa
            | E::CertDistrusted => Self::Untrusted,
            E::CaUsedAsEndEntity
            | E::RequiredEkuNotFoundContext(_)
            | E::EmptyEkuExtension
            | E::NameConstraintViolation => Self::Usage,
            E::PathLenConstraintViolated
            | E::MaximumPathDepthExceeded
            | E::MaximumPathBuildCallsExceeded
            | E::MaximumSignatureChecksExceeded
            | E::MaximumNameConstraintComparisonsExceeded => Self::ChainTooLong,
            E::UnsupportedSignatureAlgorithmContext(_)
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_)
            | E::UnsupportedCriticalExtension => Self::Unsupported,
            _ => Self::Malformed,
        }
    }
}
