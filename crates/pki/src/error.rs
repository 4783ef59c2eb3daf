//! Why a certificate or a key is of no use.

/// Why a certificate or a key is of no use: a peer's at its arrival, or one of ours when it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// There is no certificate.
    #[error("no certificate was found")]
    Missing,
    /// The octets are no certificate, or one that no authority should issue.
    #[error("the certificate is malformed")]
    Malformed,
    /// There are more certificates than are looked at, or one stands deeper below its authority than it may.
    #[error("the certificate chain is too long")]
    ChainTooLong,
    /// A certificate is larger than any that a CA issues.
    #[error("the certificate is larger than 16 KiB")]
    TooLarge,
    /// No path leads to a trusted authority.
    #[error(
        "the certificate was not issued by a trusted CA, or an intermediate certificate is missing"
    )]
    Untrusted,
    /// Its time is over, or that of one above it.
    #[error("the certificate has expired")]
    Expired,
    /// Its time has not come, or that of one above it.
    #[error("the certificate is not valid yet")]
    NotYetValid,
    /// Its authority has taken it back.
    #[error("the certificate has been revoked")]
    Revoked,
    /// The list of revoked certificates is too old to go by.
    #[error("the CRL for the certificate has expired")]
    StaleCrl,
    /// The list of revoked certificates there is does not say anything about it.
    #[error("no CRL of the issuing CA covers the certificate")]
    NotInCrl,
    /// Its authority issued it for something else.
    #[error("the certificate's key usage or constraints do not allow this use")]
    Usage,
    /// It does not bear the name that its owner gives.
    #[error("the certificate does not contain the claimed identity")]
    Identity,
    /// Its key is too short, or of a kind that gives it away.
    #[error("the certificate has a weak key")]
    WeakKey,
    /// Its key or a signature on it is of a kind that is not supported.
    #[error("the certificate uses an unsupported algorithm or critical extension")]
    Unsupported,
    /// The signature is not one of its key over these octets.
    #[error("the signature is invalid")]
    Signature,
    /// The signature is made in a way that is not accepted.
    #[error("the signature algorithm is not accepted")]
    Method,
    /// There is no private key.
    #[error("no private key was found")]
    NoKey,
    /// The private key or the bundle is encrypted, and no passphrase was given.
    #[error("the private key is encrypted with a passphrase")]
    Passphrase,
    /// The passphrase does not decrypt the private key or the bundle.
    #[error("the passphrase is wrong, or the file is damaged")]
    WrongPassphrase,
    /// The bundle is encrypted with a cipher that OpenSSL 3 has only in its legacy provider.
    #[error("the PKCS#12 bundle is encrypted with an obsolete cipher such as RC2")]
    ObsoleteCipher,
    /// OpenSSL's trust settings behind the certificate reject it.
    #[error(
        "the certificate is in OpenSSL's TRUSTED CERTIFICATE format, and its trust settings mark it as rejected"
    )]
    Rejected,
    /// One file has more items than are read.
    #[error("the file contains more than 4096 certificates, keys or CRLs")]
    TooManyItems,
    /// None of the certificates is for the private key.
    #[error("the private key does not match any of the certificates")]
    OtherKey,
    /// The certificate is none of an authority.
    #[error("the certificate is not a CA certificate")]
    NoAuthority,
    /// The bytes are not a CRL.
    #[error("the certificate revocation list (CRL) is missing or malformed")]
    Crl,
    /// The CRL lists only the changes since another CRL.
    #[error("the CRL is a delta CRL, which lists only recent changes and is not supported")]
    DeltaCrl,
    /// The CRL lists certificates of other CAs than its signer.
    #[error(
        "the CRL is an indirect CRL, which lists the certificates of other CAs and is not supported"
    )]
    IndirectCrl,
    /// The CRL leaves out some revoked certificates of its scope.
    #[error(
        "the CRL covers only some revocation reasons or only attribute certificates, which is not supported"
    )]
    PartialCrl,
    /// The CRL has an extension that must be understood and is not.
    #[error("the CRL has an unsupported critical extension")]
    CrlExtension,
    /// One file has more CRLs than are read.
    #[error("the file contains more than 4096 CRLs")]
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
