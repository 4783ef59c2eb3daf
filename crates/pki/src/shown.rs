//! One of our certificates as those see it who are to believe it.

use crate::certificate::Certificate;
use crate::key::{self, Curve, Kind};
use crate::{Name, PkiError, trust};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

/// Authorities above a certificate: more than any path has.
const PATH_MAX: usize = 8;

/// A certificate without its private key, and the authority that a client must know for it.
#[derive(Clone, Debug)]
pub struct Shown {
    own: Certificate,
    kind: Kind,
    anchor: Option<Certificate>,
}

impl Shown {
    /// Takes the certificates of one text, ours and those between it and its authority in any order, and what is known
    /// of authorities.
    ///
    /// # Errors
    /// Says what cannot be read.
    pub fn new(certificates: &[u8], authorities: &[&[u8]]) -> Result<Self, PkiError> {
        let all = trust::read_certificates(certificates)?;
        let own = all.iter().find(|it| !it.is_authority).ok_or(PkiError::Usage)?.clone();
        let (_, kind) = key::public(&own.key)?;
        let mut named = Vec::new();
        for text in authorities {
            named.extend(trust::read_certificates(text)?);
        }
        let mut last = own.clone();
        for _ in 0..PATH_MAX {
            if last.is_self_issued() {
                break;
            }
            let mut above = named.iter().chain(&all);
            let Some(next) = above.find(|it| last.is_issued_by(it)) else { break };
            last = next.clone();
        }
        // An authority that the operator names is believed, whoever is above it.
        let is_anchor = last.is_self_issued() || named.iter().any(|it| it.der == last.der);
        Ok(Self { own, kind, anchor: is_anchor.then_some(last) })
    }

    /// The names it proves, the subject as a whole last.
    #[must_use]
    pub fn names(&self) -> &[Name] {
        &self.own.names
    }

    /// Bits of the curve of its key, if that is one for ECDSA.
    #[must_use]
    pub const fn curve_bits(&self) -> Option<u16> {
        match self.kind {
            Kind::Ecdsa(Curve::P256) => Some(256),
            Kind::Ecdsa(Curve::P384) => Some(384),
            Kind::Ecdsa(Curve::P521) => Some(521),
            Kind::Rsa | Kind::Ed25519 => None,
        }
    }

    /// Whether its key is one of RSA.
    #[must_use]
    pub fn is_rsa(&self) -> bool {
        self.kind == Kind::Rsa
    }

    /// The common name of whoever issued it.
    #[must_use]
    pub fn issuer_common_name(&self) -> Option<String> {
        let (_, name) = X509Name::from_der(&self.own.issuer).ok()?;
        let common = name.iter_common_name().last()?;
        common.as_str().ok().map(str::to_owned)
    }

    /// The certificate that makes a client believe it, in DER: that of its authority, or itself where it has none.
    /// `None` when nobody here knows the authority, as with public ones.
    #[must_use]
    pub fn anchor(&self) -> Option<&[u8]> {
        self.anchor.as_ref().map(|it| it.der.as_slice())
    }
}
