//! Finds certificates, CRLs and private keys in the directories of strongSwan and libreswan.
//!
//! Those programs load whole directories: they trust every CA found there, and pair each private
//! key with the certificate that it matches.

use super::files::Files;
use super::identity::IdentityMatch;
use holdfast_config::{AUTHORITIES_MAX, CREDENTIALS_MAX};
use holdfast_ike::Identity;
use holdfast_pki::{
    Credential, DistinguishedName, FileError, ItemKind, PkiError, Trust, plain_pem, to_pem,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_EXT_DELTA_CRL_INDICATOR;
use zeroize::Zeroizing;

/// The maximum total number of attempts to match a private key with a certificate.
const KEY_TRIALS_MAX: usize = 1_024;

/// The directories in which strongSwan or libreswan looks for certificates, keys and CRLs.
pub(super) struct Directories {
    /// The directories in which strongSwan or libreswan looks for end-entity certificates.
    pub(super) hosts: Vec<PathBuf>,
    pub(super) keys: Vec<PathBuf>,
    pub(super) cas: Vec<PathBuf>,
    pub(super) crls: Vec<PathBuf>,
}

impl Directories {
    /// Returns the standard certificate and key directories next to a `swanctl.conf`.
    pub(super) fn of_swanctl(directory: &Path) -> Self {
        let all = |names: &[&str]| names.iter().map(|name| directory.join(name)).collect();
        Self {
            hosts: all(&["x509"]),
            keys: all(&["private", "rsa", "ecdsa", "pkcs8", "pkcs12"]),
            cas: all(&["x509ca"]),
            crls: all(&["x509crl"]),
        }
    }

    /// Returns the standard certificate and key directories next to an `ipsec.conf`.
    pub(super) fn of_ipsec(directory: &Path) -> Self {
        let one = |name: &str| vec![directory.join("ipsec.d").join(name)];
        Self { hosts: one("certs"), keys: one("private"), cas: one("cacerts"), crls: one("crls") }
    }
}

/// The identities in a certificate that the importer found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertificateNames {
    pub(super) subject: DistinguishedName,
    pub(super) issuer: DistinguishedName,
    /// The certificate's subject and subject alternative names, as IKE identities.
    pub(super) names: Vec<Identity>,
}

/// A gateway certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GatewayCertificate {
    pub(super) name: String,
    pub(super) certificate: PathBuf,
    /// The certificate with its intermediate CAs in PEM, if the certificate's file lacks them. The
    /// original gateway sent them from its directory of CAs.
    pub(super) chain: Option<String>,
    pub(super) key: PathBuf,
    pub(super) facts: CertificateNames,
}

/// A CA that the imported configuration trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Authority {
    pub(super) name: String,
    pub(super) certificate: PathBuf,
    pub(super) crl: Option<PathBuf>,
    pub(super) crl_url: Option<String>,
    /// An option with which the original gateway checked this CA's certificates, and which is not
    /// imported.
    pub(super) lost_check: Option<String>,
    /// Whether a connection refused the peers whose revocation status was unknown.
    pub(super) is_strict: bool,
    pub(super) facts: CertificateNames,
}

/// The certificates, keys and CRLs that the importer found.
#[derive(Default)]
pub(super) struct Certificates {
    hosts: Vec<PathBuf>,
    keys: Vec<PathBuf>,
    pub(super) cas: Vec<Authority>,
    /// The CRL files that the importer found but that cannot be read, are delta CRLs or belong to
    /// none of the CAs.
    pub(super) unused_crls: Vec<PathBuf>,
    /// The gateway certificates that imported connections use.
    pub(super) own: Vec<GatewayCertificate>,
    /// The identities in each certificate file, so that each file is examined once.
    facts: BTreeMap<PathBuf, Option<CertificateNames>>,
    key_of: BTreeMap<PathBuf, Result<PathBuf, String>>,
    key_trials: usize,
}

impl Certificates {
    /// Scans the certificate directories, and loads the CA certificates that the imported
    /// configuration names.
    pub(super) fn find(
        directories: &Directories,
        named: &[String],
        now_unix_s: u64,
        files: &mut Files,
    ) -> Self {
        let mut all = |directories: &[PathBuf]| -> Vec<PathBuf> {
            directories.iter().flat_map(|it| files.files_in(it)).collect()
        };
        let mut found = Self {
            hosts: all(&directories.hosts),
            keys: all(&directories.keys),
            ..Self::default()
        };
        let (mut certificates, crls) = (all(&directories.cas), all(&directories.crls));
        certificates.extend(
            directories
                .cas
                .iter()
                .flat_map(|directory| named.iter().map(|name| directory.join(name))),
        );
        for certificate in certificates {
            if found.facts.insert(certificate.clone(), None).is_some() {
                continue;
            }
            let Some(bytes) = files.pem_or_der(&certificate) else { continue };
            let why = match (Trust::new(&[&bytes], &[]), facts_of(&bytes)) {
                _ if let Err(error) = whole_pem(&bytes) => error.to_string(),
                // The original gateway does not trust a CA in any other form.
                (Err(PkiError::Missing | PkiError::Malformed), _) => {
                    "the file is neither plain PEM nor one certificate in DER".to_owned()
                }
                (Err(error), _) => error.to_string(),
                (_, None) => "the subject of this CA certificate cannot be read".to_owned(),
                (Ok(trust), _) if trust.expiry_times().0 < now_unix_s => {
                    "this CA certificate has expired".to_owned()
                }
                _ if found.cas.len() >= AUTHORITIES_MAX => {
                    format!("a configuration can have at most {AUTHORITIES_MAX} CAs")
                }
                (Ok(_), Some(facts)) => {
                    let name = new_name(&certificate, found.cas.iter().map(|it| it.name.as_str()));
                    found.cas.push(Authority {
                        name,
                        certificate,
                        crl: None,
                        crl_url: None,
                        lost_check: None,
                        is_strict: false,
                        facts,
                    });
                    continue;
                }
            };
            files.left_out.push(format!("{}: {why}", certificate.display()));
        }
        found.facts.clear();
        found.assign(crls, files);
        found
    }

    /// Assigns each CA its latest CRL. An outdated CRL is assigned too, since it still revokes
    /// certificates.
    fn assign(&mut self, crls: Vec<PathBuf>, files: &mut Files) {
        let mut crls: Vec<_> = crls
            .into_iter()
            .map(|path| (files.pem_or_der(&path).and_then(|it| crl_of(&it)), path))
            .collect();
        crls.sort();
        for (crl, path) in crls {
            let issuer = crl.map(|(_, issuer)| issuer);
            let mut is_used = false;
            for ca in &mut self.cas {
                if issuer == Some(ca.facts.subject.to_string().to_lowercase()) {
                    ca.crl = Some(path.clone());
                    is_used = true;
                }
            }
            self.unused_crls.extend((!is_used).then_some(path));
        }
    }

    /// Adds a private key that `ipsec.secrets` names by its full path.
    pub(super) fn add_key(&mut self, path: &Path) {
        if path.is_absolute() && path.is_file() {
            self.keys.push(path.to_owned());
        }
    }

    /// Returns whether the private key of a certificate is among the imported files.
    pub(super) fn has_key(&mut self, name: &str, files: &mut Files) -> bool {
        self.place_of(name).is_some_and(|path| self.key_of(&path, files).is_ok())
    }

    /// Returns the identities in the certificate file `name`, to which an imported connection
    /// refers.
    pub(super) fn facts(&mut self, name: &str, files: &mut Files) -> Option<CertificateNames> {
        let path = self.place_of(name)?;
        self.facts_at(&path, files).cloned()
    }

    fn facts_at(&mut self, path: &Path, files: &mut Files) -> Option<&CertificateNames> {
        self.facts
            .entry(path.to_owned())
            .or_insert_with(|| facts_of(certificates_in(path, files).first()?))
            .as_ref()
    }

    /// Chooses the gateway's certificate for an imported connection: one of the `named` files or,
    /// if the connection names none, a certificate that matches `identity`.
    pub(super) fn choose(
        &mut self,
        named: &[String],
        identity: Option<&Identity>,
        files: &mut Files,
    ) -> Result<GatewayCertificate, String> {
        let fits = |facts: &CertificateNames| {
            !named.is_empty() || identity.is_none_or(|it| facts.names.contains(it))
        };
        if let Some(own) = self.own.iter().find(|own| named.is_empty() && fits(&own.facts)) {
            return Ok(own.clone());
        }
        let candidates: Vec<PathBuf> = match named {
            [] => self.hosts.clone(),
            named => named.iter().filter_map(|name| self.place_of(name)).collect(),
        };
        let mut problem = match (named, identity) {
            ([], Some(identity)) => {
                format!("no gateway certificate for {identity} was found with its private key")
            }
            ([], None) => "no gateway certificate was found with its private key".to_owned(),
            (named, _) => format!("the gateway certificate {} was not found", named.join(", ")),
        };
        for certificate in candidates {
            if let Some(own) =
                self.own.iter().find(|own| own.certificate == certificate && fits(&own.facts))
            {
                return Ok(own.clone());
            }
            let Some(facts) = self.facts_at(&certificate, files).filter(|it| fits(it)).cloned()
            else {
                continue;
            };
            match self.key_of(&certificate, files) {
                Ok(_) if self.own.len() >= CREDENTIALS_MAX => {
                    return Err(format!(
                        "a configuration can have at most {CREDENTIALS_MAX} gateway certificates"
                    ));
                }
                Ok(key) => {
                    let name = new_name(&certificate, self.own.iter().map(|it| it.name.as_str()));
                    let chain = self.completed_chain(&certificate, files);
                    let own = GatewayCertificate { name, certificate, chain, key, facts };
                    self.own.push(own.clone());
                    return Ok(own);
                }
                // A certificate that is chosen by neither name nor identity may well be a peer's.
                Err(fault) if !named.is_empty() || identity.is_some() => problem = fault,
                Err(_) => {}
            }
        }
        Err(problem)
    }

    /// Returns the certificates in a file, followed by the intermediate CAs that the file lacks.
    /// Returns `None` if it lacks none.
    fn completed_chain(&self, path: &Path, files: &mut Files) -> Option<String> {
        let mut chain = certificates_in(path, files);
        let own = chain.len();

        // Each round adds another CA, so CAs that certify each other end the loop too.
        while let Some(CertificateNames { issuer, .. }) = chain.last().and_then(|it| facts_of(it))
            && let Some(ca) =
                self.cas.iter().find(|it| it.facts.subject == issuer && it.facts.issuer != issuer)
            && let Some(next) = certificates_in(&ca.certificate, files).into_iter().next()
            && !chain.contains(&next)
        {
            chain.push(next);
        }
        (chain.len() > own).then(|| chain.iter().map(|it| to_pem(it)).collect())
    }

    fn key_of(&mut self, certificate: &Path, files: &mut Files) -> Result<PathBuf, String> {
        if let Some(known) = self.key_of.get(certificate) {
            return known.clone();
        }
        let key = self.search_key(certificate, files);
        self.key_of.insert(certificate.to_owned(), key.clone());
        key
    }

    fn search_key(&mut self, certificate: &Path, files: &mut Files) -> Result<PathBuf, String> {
        let place = certificate.display();
        let bytes = files
            .pem_or_der(certificate)
            .ok_or_else(|| format!("the certificate {place} cannot be read"))?;
        let chain = whole_pem(&bytes)
            .map_err(|error| format!("the certificate {place} cannot be used: {error}"))?;
        let mut fault = PkiError::KeyMismatch;
        let namesakes = self.keys.iter().filter(|key| key.file_stem() == certificate.file_stem());
        for key in namesakes.chain(&self.keys) {
            self.key_trials = self.key_trials.saturating_add(1);
            if self.key_trials > KEY_TRIALS_MAX {
                return Err(format!(
                    "the private key of the certificate {place} was not found before the import reached its limit of \
                     {KEY_TRIALS_MAX} comparisons of a key file with a certificate"
                ));
            }
            let Some(private) = files.pem_or_der(key) else { continue };
            let pem = plain_pem(&private, ItemKind::Keys, None).map_err(|error| error.cause);
            match pem.and_then(|pem| Credential::from_pem(chain.as_bytes(), pem.text.as_bytes())) {
                Ok(_) => return Ok(key.clone()),
                // An encrypted key cannot be matched without its passphrase, so only other errors
                // are kept.
                Err(
                    PkiError::KeyMismatch
                    | PkiError::NoKey
                    | PkiError::MalformedKey
                    | PkiError::NotPlain
                    | PkiError::LineBreakMissing,
                ) => {}
                Err(other) => fault = other,
            }
        }
        Err(match fault {
            PkiError::KeyMismatch => {
                format!("the private key of the certificate {place} was not found")
            }
            PkiError::Passphrase => {
                format!(
                    "the private key of the certificate {place} may be one that has a passphrase \
                     (`openssl pkey` removes a passphrase; for PKCS#12, use `openssl pkcs12 -nodes`)"
                )
            }
            PkiError::ObsoleteCipher => {
                format!(
                    "the private key of the certificate {place} may be in a PKCS#12 file with an \
                     obsolete cipher (`openssl pkcs12 -legacy -nodes` converts such a file)"
                )
            }
            fault => format!("the certificate {place} cannot be used: {fault}"),
        })
    }

    /// Resolves a certificate name in a connection, as an absolute path or as a file in the
    /// certificate directories.
    fn place_of(&self, name: &str) -> Option<PathBuf> {
        let path = Path::new(name);
        if path.is_absolute() && path.exists() {
            return Some(path.to_owned());
        }
        let file = path.file_name();
        self.hosts.iter().find(|known| known.file_name() == file).cloned()
    }

    /// Returns the CAs that an imported connection refers to by file or by subject, and the
    /// intermediate CAs that descend from them. A connection that names none gets all imported CAs,
    /// so that it does not also trust those that the Holdfast gateway has.
    pub(super) fn cas(&self, named: &[String]) -> Result<Vec<String>, String> {
        let mut found = Vec::from_iter(self.cas.iter().filter(|_| named.is_empty()));
        for name in named {
            let (file, subject) = (Path::new(name).file_name(), IdentityMatch::of(name));
            let fits = |it: &&Authority| {
                it.certificate.file_name() == file
                    || it.facts.names.iter().any(|own| subject.exactly() == Some(own))
            };
            let mut fitting = self.cas.iter().filter(fits).peekable();
            fitting.peek().ok_or_else(|| {
                format!(
                    "the CA {name} was not found: add a [[ca]], name it in cas, and uncomment the \
                     section"
                )
            })?;
            found.extend(fitting.filter(|it| !found.contains(it)).collect::<Vec<_>>());
        }
        while let Some(below) = self.cas.iter().find(|it| {
            !found.contains(it)
                && it.facts.issuer != it.facts.subject
                && found.iter().any(|above| above.facts.subject == it.facts.issuer)
        }) {
            found.push(below);
        }
        let mut names: Vec<String> = found.iter().map(|it| it.name.clone()).collect();
        names.sort();
        Ok(names)
    }
}

/// Derives a configuration name from an imported file's name: drops the extension, and appends a
/// number if the name is among `known`.
fn new_name<'a>(path: &Path, known: impl Iterator<Item = &'a str> + Clone) -> String {
    let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let stem = stem.unwrap_or_else(|| "certificate".to_owned());
    let numbered = (2..).map(|number| format!("{stem}-{number}"));
    let mut names = std::iter::once(stem.clone()).chain(numbered);
    names.find(|name| !known.clone().any(|known| known == name)).unwrap_or(stem)
}

fn whole_pem(bytes: &[u8]) -> Result<Zeroizing<String>, FileError> {
    plain_pem(bytes, ItemKind::Certificates, None)?.whole()
}

fn certificates_in(path: &Path, files: &mut Files) -> Vec<CertificateDer<'static>> {
    let pem =
        files.pem_or_der(path).and_then(|it| plain_pem(&it, ItemKind::Certificates, None).ok());
    pem.map(|it| CertificateDer::pem_slice_iter(it.text.as_bytes()).flatten().collect())
        .unwrap_or_default()
}

/// Returns the names in the first certificate of a file.
fn facts_of(bytes: &[u8]) -> Option<CertificateNames> {
    let pem = CertificateDer::from_pem_slice(bytes).ok();
    let der = pem.as_ref().map_or(bytes, AsRef::as_ref);
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let subject = DistinguishedName::from_der(certificate.subject().as_raw())?;
    let issuer = DistinguishedName::from_der(certificate.issuer().as_raw())?;
    let extension = certificate.subject_alternative_name().ok().flatten();
    let others =
        extension.iter().flat_map(|it| &it.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(Identity::Fqdn((*name).to_owned())),
            GeneralName::RFC822Name(name) => Some(Identity::Email((*name).to_owned())),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok()
                    .map(Identity::from)
            }
            _ => None,
        });
    let names = std::iter::once(Identity::Distinguished(subject.clone())).chain(others).collect();
    Some(CertificateNames { subject, issuer, names })
}

/// Returns when a CRL was issued, and its issuer in a form that does not depend on the encoding.
/// Returns `None` for a delta CRL, which must not take the place of its base CRL.
fn crl_of(bytes: &[u8]) -> Option<(i64, String)> {
    let pem = CertificateRevocationListDer::from_pem_slice(bytes).ok();
    let der = pem.as_ref().map_or(bytes, AsRef::as_ref);
    let (_, crl) = x509_parser::parse_x509_crl(der).ok()?;
    if crl.extensions().iter().any(|it| it.oid == OID_X509_EXT_DELTA_CRL_INDICATOR) {
        return None;
    }
    let issuer = DistinguishedName::from_der(crl.issuer().as_raw())?;
    Some((crl.last_update().timestamp(), issuer.to_string().to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::crl_of;
    use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};

    #[test]
    fn delta_crl_is_not_imported_as_the_crl_of_its_ca() {
        let issuer = Issuer::new(
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let parameters = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2027, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let mut der = parameters.signed_by(&issuer).unwrap().der().to_vec();
        assert!(crl_of(&der).is_some());
        // The CRL number (2.5.29.20) and the delta CRL indicator (2.5.29.27) have the same form.
        let at = der.windows(5).position(|it| it == [6, 3, 0x55, 29, 20]).unwrap();
        der[at + 4] = 27;
        assert_eq!(crl_of(&der), None);
    }
}
