//! One certificate revocation list (RFC 5280 section 5), parsed once.
//!
//! webpki is not used for CRLs, because it reads only version 2 with extensions and finds a CRL by
//! the bytes of a name.

use crate::PkiError;
use crate::certificate::{Certificate, point_names};
use crate::distinguished_name::text_of;
use crate::record::{IssuerHint, serial_of};
use crate::trust::{digest, is_der};
use openssl::pkey::PKey;
use openssl::x509::X509Crl;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

/// The maximum number of CRLs in one file. Each CRL is verified against the configured CAs when it
/// is loaded.
const CRLS_MAX: usize = 4_096;

/// A complete CRL of the CA that signed it.
#[derive(Debug)]
pub(crate) struct Crl {
    pub(crate) der: Vec<u8>,
    pub(crate) digest: String,
    /// The name of the CA that issued the CRL, for diagnostic messages.
    pub(crate) issuer: String,
    pub(crate) hint: IssuerHint,
    pub(crate) this_update: i64,
    pub(crate) number: Option<BigUint>,
    /// The time after which the CRL is stale, in seconds since 1970.
    pub(crate) next_update: Option<u64>,
    pub(crate) scope: Scope,
    pub(crate) revoked: BTreeSet<Vec<u8>>,
    /// Whether the CRL was found in a file of CA certificates. Such a CRL might not be kept up to
    /// date, so it revokes the certificates that it lists and has no other effect.
    pub(crate) only_revokes: bool,
}

/// The scope of a CRL: the subset of its CA's certificates that it covers, such as only end-entity
/// certificates (RFC 5280 section 5.2.5).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    points: Vec<Vec<u8>>,
    only_peers: bool,
    only_cas: bool,
}

impl Crl {
    /// Parses all CRLs in a PEM text, or a single DER CRL.
    pub(crate) fn read_all(bytes: &[u8]) -> Result<Vec<Arc<Self>>, PkiError> {
        ders(bytes)?.into_iter().map(|der| Self::parse(der).map(Arc::new)).collect()
    }

    /// Reads the CRLs among the certificates of a PEM text, each with its own result.
    pub(crate) fn read_embedded(pem: &[u8]) -> impl Iterator<Item = Result<Arc<Self>, PkiError>> {
        CertificateRevocationListDer::pem_slice_iter(pem).take(CRLS_MAX + 1).enumerate().map(
            |(at, der)| {
                if at == CRLS_MAX {
                    return Err(PkiError::TooManyCrls);
                }
                let crl = Self::parse(der.map_err(|_| PkiError::Crl)?.to_vec())?;
                Ok(Arc::new(Self { only_revokes: true, ..crl }))
            },
        )
    }

    pub(crate) fn parse(der: Vec<u8>) -> Result<Self, PkiError> {
        let Ok(([], crl)) = CertificateRevocationList::from_der(&der) else {
            return Err(PkiError::Crl);
        };
        let (mut scope, mut key_id) = (Scope::default(), None);
        for extension in crl.extensions() {
            check(extension)?;
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(ca) => {
                    key_id = ca.key_identifier.as_ref().map(|id| id.0);
                }
                ParsedExtension::IssuingDistributionPoint(point) => {
                    if point.indirect_crl {
                        return Err(PkiError::IndirectCrl);
                    }
                    if point.only_some_reasons.is_some() || point.only_contains_attribute_certs {
                        return Err(PkiError::PartialCrl);
                    }
                    scope = Scope {
                        points: point.distribution_point.iter().flat_map(point_names).collect(),
                        only_peers: point.only_contains_user_certs,
                        only_cas: point.only_contains_ca_certs,
                    };
                }
                _ => {}
            }
        }
        let mut revoked = BTreeSet::new();
        for entry in crl.iter_revoked_certificates() {
            entry.extensions().iter().try_for_each(check)?;
            revoked.insert(serial_of(entry.raw_serial()));
        }
        let name = crl.issuer().as_raw();
        Ok(Self {
            digest: digest(&der),
            issuer: text_of(name),
            hint: IssuerHint::new(name, key_id),
            this_update: crl.last_update().timestamp(),
            number: crl.crl_number().cloned(),
            next_update: crl.next_update().map(|at| u64::try_from(at.timestamp()).unwrap_or(0)),
            scope,
            revoked,
            only_revokes: false,
            der: der.clone(),
        })
    }

    /// Returns the first of `cas` whose key has signed this CRL.
    pub(crate) fn signer<'a>(
        &self,
        cas: impl IntoIterator<Item = &'a Certificate>,
    ) -> Option<&'a Certificate> {
        let crl = X509Crl::from_der(&self.der).ok()?;
        cas.into_iter().find(|ca| {
            PKey::public_key_from_der(&ca.key).is_ok_and(|key| crl.verify(&key).unwrap_or(false))
        })
    }

    /// Returns whether the CRL lists this serial number as revoked. A CA's serial numbers are
    /// unique, so the scope does not matter.
    pub(crate) fn lists(&self, serial: &[u8]) -> bool {
        self.revoked.contains(serial)
    }

    /// Returns whether this CRL would list `certificate`, which is from the same CA, if it were
    /// revoked.
    pub(crate) fn covers(&self, certificate: &Certificate) -> bool {
        let Scope { points, only_peers, only_cas } = &self.scope;
        let is_other_kind = if certificate.is_ca { *only_peers } else { *only_cas };
        let named = &certificate.crl_points;
        !self.only_revokes
            && !is_other_kind
            && (points.is_empty() || named.is_empty() || named.iter().any(|it| points.contains(it)))
    }

    /// Returns whether this CRL is a newer version of `other`, which is from the same CA. If the
    /// issue dates and the CRL numbers disagree on which is newer, neither CRL replaces the other.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let numbers = self.number.as_ref().zip(other.number.as_ref());
        let by_number = numbers.map_or(Ordering::Equal, |(own, other)| own.cmp(other));
        let order = [self.this_update.cmp(&other.this_update), by_number];
        self.scope == other.scope
            && (other.only_revokes || !self.only_revokes)
            && order.contains(&Ordering::Greater)
            && !order.contains(&Ordering::Less)
    }
}

/// Rejects CRL extensions that would make the CRL mean anything other than "these certificates of
/// the signer are revoked".
fn check(extension: &X509Extension<'_>) -> Result<(), PkiError> {
    let is_understood = !matches!(
        extension.parsed_extension(),
        ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. }
    );
    match extension.oid.as_bytes() {
        [0x55, 29, 27] => Err(PkiError::DeltaCrl),
        [0x55, 29, 29] => Err(PkiError::IndirectCrl),
        [0x55, 29, 28] if !is_understood => Err(PkiError::Crl),
        // Issuer alternative name, CRL number, reason code, invalidity date, issuing distribution
        // point and authority key identifier.
        [0x55, 29, 18 | 20 | 21 | 24 | 28 | 35] => Ok(()),
        _ if extension.critical => Err(PkiError::CrlExtension),
        _ => Ok(()),
    }
}

pub(crate) fn ders(bytes: &[u8]) -> Result<Vec<Vec<u8>>, PkiError> {
    if is_der(bytes) {
        return Ok(vec![bytes.to_vec()]);
    }
    let all = CertificateRevocationListDer::pem_slice_iter(bytes).take(CRLS_MAX + 1);
    let all = all.map(|der| der.map(|der| der.to_vec()).map_err(|_| PkiError::Crl));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    match all.len() {
        0 => Err(PkiError::Crl),
        1..=CRLS_MAX => Ok(all),
        _ => Err(PkiError::TooManyCrls),
    }
}
