//! The errors of certificate, key and CRL processing.

use std::fmt;

/// The reason why a certificate, key or CRL is rejected, whether it comes from a peer or from the
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// The file or the peer's message contains no certificate.
    #[error("no certificate was found")]
    Missing,
    /// The data is not a certificate, or is a certificate that no CA should issue.
    #[error("the certificate is malformed")]
    Malformed,
    /// The chain has too many certificates, or a path length constraint is violated.
    #[error("the certificate chain is too long")]
    ChainTooLong,
    /// A certificate is larger than any that a CA issues.
    #[error("the certificate is larger than 16 KiB")]
    TooLarge,
    /// No certificate path leads to a trusted CA.
    #[error(
        "the certificate was not issued by a trusted CA, or an intermediate certificate is missing"
    )]
    Untrusted,
    /// The certificate or one of its issuers has expired.
    #[error("the certificate has expired")]
    Expired,
    /// The certificate or one of its issuers is not valid yet.
    #[error("the certificate is not valid yet")]
    NotYetValid,
    /// The certificate or one of its issuers has been revoked.
    #[error("the certificate has been revoked")]
    Revoked,
    /// The CRL is past its next update time.
    #[error("the CRL for the certificate has expired")]
    StaleCrl,
    /// No configured CRL covers the certificate.
    #[error("no CRL of the issuing CA covers the certificate")]
    NotInCrl,
    /// The certificate's key usage or constraints do not allow this use.
    #[error("the certificate's key usage or constraints do not allow this use")]
    Usage,
    /// The certificate does not contain the identity that the peer claims.
    #[error("the certificate does not contain the claimed identity")]
    Identity,
    /// The RSA key's size, modulus or public exponent is not acceptable.
    #[error("the certificate has a weak key")]
    WeakKey,
    /// The certificate uses an unsupported key type, signature algorithm or critical extension.
    #[error("the certificate uses an unsupported algorithm or critical extension")]
    Unsupported,
    /// The signature does not match the certificate's key and the signed data.
    #[error("the signature is invalid")]
    Signature,
    /// The IKE authentication method or signature algorithm is not accepted.
    #[error("the signature algorithm is not accepted")]
    Method,
    /// The key file contains no private key.
    #[error("no private key was found")]
    NoKey,
    /// The private key cannot be parsed.
    #[error("the private key is malformed")]
    MalformedKey,
    /// A part of a file is in a form that is not read where it stands.
    #[error("a certificate, key or CRL here is not in plain PEM, so it is not used")]
    NotPlain,
    /// A PEM section begins on the last line of the file to which it was appended.
    #[error("the line break before BEGIN is missing, so this certificate, key or CRL is not used")]
    LineBreakMissing,
    /// The private key or the PKCS#12 bundle is encrypted, and no passphrase was given.
    #[error("the private key is encrypted with a passphrase")]
    Passphrase,
    /// The passphrase does not decrypt the private key or the PKCS#12 bundle.
    #[error("the passphrase is wrong, or the file is damaged")]
    WrongPassphrase,
    /// The PKCS#12 bundle is encrypted with a cipher that OpenSSL 3 has only in its legacy
    /// provider.
    #[error("the PKCS#12 bundle is encrypted with an obsolete cipher such as RC2")]
    ObsoleteCipher,
    /// The OpenSSL trust settings that follow the certificate mark it as rejected.
    #[error(
        "the certificate is in OpenSSL's TRUSTED CERTIFICATE format, and its trust settings mark it as rejected"
    )]
    Rejected,
    /// A file contains too many certificates, keys or other encoded items.
    #[error("the file contains more than 4096 certificates, keys or CRLs")]
    TooManyItems,
    /// None of the certificates in the certificate file matches the private key.
    #[error("the private key does not match any of the certificates")]
    KeyMismatch,
    /// The certificate is not a CA certificate.
    #[error("the certificate is not a CA certificate")]
    NotCa,
    /// The data cannot be parsed as a certificate revocation list (CRL).
    #[error("the certificate revocation list (CRL) is missing or malformed")]
    Crl,
    /// A file of CA certificates contains a delta CRL, which is not applied from there.
    #[error("the CRL is a delta CRL, which is applied only from crl_file or from a URL")]
    DeltaCrl,
    /// The CRL lists certificates from CAs other than its signer.
    #[error(
        "the CRL is an indirect CRL, which lists the certificates of other CAs and is not supported"
    )]
    IndirectCrl,
    /// The CRL leaves out some revoked certificates of its scope.
    #[error(
        "the CRL covers only some revocation reasons or only attribute certificates, which is not supported"
    )]
    PartialCrl,
    /// The CRL has an unsupported critical extension.
    #[error("the CRL has an unsupported critical extension")]
    CrlExtension,
    /// A file contains too many CRLs.
    #[error("the file contains more than 4096 CRLs")]
    TooManyCrls,
}

/// A position in a file with certificates, keys or CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The file as a whole.
    File,
    /// A line of a file that has text, starting at 1.
    Line(usize),
    /// An offset in a binary file.
    Byte(usize),
}

impl fmt::Display for Place {
    /// Writes the place as the beginning of a message.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File => Ok(()),
            Self::Line(line) => write!(f, "line {line}: "),
            Self::Byte(offset) => write!(f, "byte {offset}: "),
        }
    }
}

/// A fault in a file with certificates, keys or CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}{cause}")]
pub struct FileError {
    /// The position of the fault.
    pub place: Place,
    /// The fault.
    pub cause: PkiError,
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
