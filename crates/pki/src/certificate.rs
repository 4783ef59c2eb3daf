//! Certificate parsing. The contents of a certificate must not be trusted until its path has been
//! verified.

use crate::record::{KeyHash, serial_of, short_hash};
use crate::{DistinguishedName, Name, PkiError};
use openssl::pkey::PKey;
use openssl::x509::X509;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::{Any, Tag};
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

/// A parsed X.509 certificate.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) der: Vec<u8>,
    /// The certificate's identities, with the subject last.
    pub(crate) names: Vec<Name>,
    /// The Windows login name (user principal name), if the certificate has one.
    pub(crate) principal: Option<String>,
    /// The first and the last second of the validity period, in Unix time.
    pub(crate) validity: (u64, u64),
    /// Whether the certificate's key usage allows digital signatures.
    pub(crate) may_sign: bool,
    /// Whether the certificate's key usage allows signing other certificates.
    pub(crate) may_issue: bool,
    /// Whether this is a CA certificate.
    pub(crate) is_ca: bool,
    /// Whether the extended key usage includes serverAuth; `None` if there is no such extension.
    pub(crate) is_for_servers: Option<bool>,
    /// Whether the certificate says where to fetch its issuer's certificate, as certificates issued
    /// by intermediate CAs do.
    pub(crate) points_to_issuer: bool,
    /// The DER-encoded public key (SubjectPublicKeyInfo).
    pub(crate) key: Vec<u8>,
    pub(crate) key_hash: KeyHash,
    /// The certificate's serial number, in the form of [`serial_of`].
    pub(crate) serial: Vec<u8>,
    /// The names of the CRL distribution points.
    pub(crate) crl_points: Vec<Vec<u8>>,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    /// The certificate's Subject Key Identifier, if it has one.
    pub(crate) key_id: Option<Vec<u8>>,
    /// The key identifier in the Authority Key Identifier.
    pub(crate) issuer_key_id: Option<Vec<u8>>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, PkiError> {
        let malformed = |_| PkiError::Malformed;
        let (rest, certificate) =
            X509Certificate::from_der(der).map_err(|_| PkiError::Malformed)?;
        if !rest.is_empty() {
            return Err(PkiError::Malformed);
        }
        let alternative = certificate.subject_alternative_name().map_err(malformed)?;
        let alternative = || alternative.iter().flat_map(|names| &names.value.general_names);
        let subject = DistinguishedName::from_der(certificate.subject().as_raw());
        let names = alternative().filter_map(name).chain(subject.map(Name::Subject)).collect();
        let usage = certificate.key_usage().map_err(malformed)?.map(|usage| usage.value);
        let constraints = certificate.basic_constraints().map_err(malformed)?;
        let validity = certificate.validity();
        let seconds = |at: i64| u64::try_from(at).unwrap_or(0);
        let (mut key_id, mut issuer_key_id) = (None, None);
        let (mut crl_points, mut is_for_servers, mut points_to_issuer) = (Vec::new(), None, false);
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => key_id = Some(id.0.to_vec()),
                ParsedExtension::AuthorityKeyIdentifier(ca) => {
                    issuer_key_id = ca.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                ParsedExtension::CRLDistributionPoints(points) => {
                    let names = points.iter().flat_map(|point| &point.distribution_point);
                    crl_points.extend(names.flat_map(point_names));
                }
                ParsedExtension::ExtendedKeyUsage(usage) => {
                    is_for_servers = Some(usage.server_auth)
                }
                ParsedExtension::AuthorityInfoAccess(access) => {
                    let mut methods =
                        access.accessdescs.iter().map(|it| it.access_method.as_bytes());
                    points_to_issuer = methods.any(|method| method == CA_ISSUERS);
                }
                _ => {}
            }
        }
        Ok(Self {
            der: der.to_vec(),
            names,
            principal: alternative().find_map(principal),
            validity: (
                seconds(validity.not_before.timestamp()),
                seconds(validity.not_after.timestamp()),
            ),
            may_sign: usage.is_none_or(|it| it.digital_signature() || it.non_repudiation()),
            may_issue: usage.is_none_or(|it| it.key_cert_sign()),
            is_ca: constraints.is_some_and(|it| it.value.ca),
            key: certificate.public_key().raw.to_vec(),
            key_hash: short_hash(certificate.public_key().raw),
            serial: serial_of(certificate.raw_serial()),
            crl_points,
            is_for_servers,
            points_to_issuer,
            subject: certificate.subject().as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            key_id,
            issuer_key_id,
        })
    }

    /// Returns whether the subject equals the issuer. Such a certificate does not need to be sent
    /// to a peer.
    pub(crate) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// Returns whether this certificate names `ca` as its issuer and is signed with that CA's key.
    pub(crate) fn is_issued_by(&self, ca: &Self) -> bool {
        self.issuer == ca.subject
            && X509::from_der(&self.der).is_ok_and(|own| {
                PKey::public_key_from_der(&ca.key)
                    .is_ok_and(|key| own.verify(&key).unwrap_or(false))
            })
    }
}

/// Returns the names of a CRL distribution point, in a form that is only good for comparing them.
pub(crate) fn point_names(point: &DistributionPointName<'_>) -> Vec<Vec<u8>> {
    let bytes = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => uri.as_bytes().to_vec(),
        GeneralName::DirectoryName(name) => name.as_raw().to_vec(),
        other => other.to_string().into_bytes(),
    };
    match point {
        DistributionPointName::FullName(names) => names.iter().map(bytes).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(name) => {
            vec![name.iter().flat_map(|attribute| attribute.as_slice().to_vec()).collect()]
        }
    }
}

/// The OID id-ad-caIssuers (1.3.6.1.5.5.7.48.2), which marks the URL of the issuer's certificate.
const CA_ISSUERS: [u8; 8] = [0x2b, 6, 1, 5, 5, 7, 0x30, 2];

/// The OID szOID_NT_PRINCIPAL_NAME (1.3.6.1.4.1.311.20.2.3), which marks a Windows login name.
const PRINCIPAL: [u8; 10] = [0x2b, 6, 1, 4, 1, 0x82, 0x37, 20, 2, 3];

/// Returns the Microsoft user principal name in an otherName, which is an explicitly tagged
/// UTF8String.
fn principal(name: &GeneralName<'_>) -> Option<String> {
    let GeneralName::OtherName(kind, value) = name else { return None };
    let (_, tagged) = Any::from_der(value).ok()?;
    let (_, text) = Any::from_der(tagged.data).ok()?;
    let is_one = kind.as_bytes() == PRINCIPAL && text.tag() == Tag::Utf8String;
    String::from_utf8(text.data.to_vec()).ok().filter(|name| is_one && !name.is_empty())
}

fn name(name: &GeneralName<'_>) -> Option<Name> {
    match name {
        GeneralName::DNSName(name) => Some(Name::Dns((*name).to_owned())),
        GeneralName::RFC822Name(name) => Some(Name::Email((*name).to_owned())),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|it| IpAddr::from(Ipv4Addr::from(it)));
            let v6 = <[u8; 16]>::try_from(*bytes).map(|it| IpAddr::from(Ipv6Addr::from(it)));
            v4.or(v6).ok().map(Name::Address)
        }
        _ => None,
    }
}
