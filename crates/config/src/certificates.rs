//! Parses `[[credential]]` and `[[ca]]`: the certificates that authenticate the gateway, and the
//! CAs that it trusts to authenticate peers.
//!
//! Certificate files are read here. Like pre-shared keys, their content becomes part of the
//! cluster-wide configuration, so every member has the same certificates after a failover.

pub(super) mod acceptance;
mod crl_urls;
mod files;

pub use files::{UnusableFile, conversion_remedy};

pub(super) use files::embed_files;

use super::read::{At, Problems, Section, list, text, word};
use super::sections::{Origin, is_world_accessible};
use super::{AUTHORITIES_MAX, CREDENTIALS_MAX, Check};
use files::Content;
use holdfast_api::quoted;
use holdfast_eap::Offer;
use holdfast_ike::{LocalAuth, RemoteAuth};
use holdfast_options::Declaration;
use holdfast_options::daemon as options;
use holdfast_pki::{
    CaEntry, CaStore, Credential, CrlProblem, CrlUrls, PkiError, Trust, expires_soon,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const DAY_S: u64 = 24 * 3_600;

/// The option that replaces a private key with its digest in the output of `holdfast config show`.
const KEY_DIGEST: &Declaration = &Declaration { name: "key_digest", ..*options::credential::KEY };

/// The gateway's own certificates and keys, and the CAs that authenticate IKE peers.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    pub(super) credentials: Vec<Arc<Credential>>,
    /// Whether there is any `[[credential]]`, even one that has only the digest of its key.
    has_credential: bool,
    /// Whether the configuration parser has already reported a problem with a credential or CA
    /// entry.
    is_faulty: bool,
    /// The index in the CA store (`store`) of each configured CA entry, by the entry's name.
    cas: BTreeMap<String, usize>,
    /// All CAs and CRLs, parsed once for all connections.
    pub(super) store: Arc<CaStore>,
    /// The trust anchors for each list of CA names. Connections with the same CAs share one
    /// instance, so that a peer's certificate is verified only once.
    trusts: BTreeMap<Vec<String>, Arc<Trust>>,
    /// The names of the CAs that issue EAP-TLS client certificates. All IKE connections that use
    /// EAP-TLS must name the same CAs.
    eap_tls_cas: Option<Vec<String>>,
}

/// The authentication method of a connection's peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AuthMethod {
    Key,
    Certificate,
    Eap(Offer),
    EapTls,
}

/// The name of a `[[ca]]` entry, and the byte offsets of its certificate and CRL options.
#[derive(Debug)]
struct Authority {
    name: String,
    certificate: usize,
    crl: usize,
    has_crl_url: bool,
}

impl Certificates {
    pub(super) fn read(file: &Section<'_, '_>, origin: Origin<'_>, now_unix_s: u64) -> Self {
        let mut all = Self::default();
        let mut names = BTreeSet::new();
        for section in file.tables(options::credential::SECTION, CREDENTIALS_MAX) {
            all.has_credential = true;
            match credential(section, origin, now_unix_s, &mut names) {
                Some(credential) => all.credentials.extend(credential),
                None => all.is_faulty = true,
            }
        }
        names.clear();
        let mut read = BTreeMap::new();
        for section in file.tables(options::ca::SECTION, AUTHORITIES_MAX) {
            match authority(section, origin, &mut names) {
                Some((authority, entry)) => {
                    drop(read.insert(authority.name.clone(), (authority, entry)))
                }
                None => all.is_faulty = true,
            }
        }
        let (cas, entries): (Vec<_>, Vec<_>) = read.into_values().unzip();
        all.store = Arc::new(CaStore::new(entries));
        for (index, authority) in cas.into_iter().enumerate() {
            authority.check(&all.store, index, now_unix_s, file.problems());
            all.cas.insert(authority.name, index);
        }
        all
    }

    /// Reads the local and the remote authentication method of an IKE connection from its section
    /// of the configuration file.
    pub(super) fn of_connection(
        &mut self,
        s: &Section<'_, '_>,
        has_radius: bool,
    ) -> Option<(LocalAuth, RemoteAuth)> {
        const AUTH_METHODS: &[(&str, AuthMethod)] = &[
            ("psk", AuthMethod::Key),
            ("certificate", AuthMethod::Certificate),
            ("eap", AuthMethod::Eap(Offer::Passwords)),
            ("eap-tls", AuthMethod::EapTls),
            ("radius", AuthMethod::Eap(Offer::Relay)),
        ];
        const LOCAL_AUTH_METHODS: &[(&str, bool)] = &[("psk", false), ("certificate", true)];
        let theirs = s.keyword(options::connection::AUTH, AUTH_METHODS);
        let as_theirs = match theirs.value {
            AuthMethod::Key => false,
            AuthMethod::Certificate | AuthMethod::EapTls => true,
            AuthMethod::Eap(_) => self.has_credential,
        };
        let ours = s.or(options::connection::LOCAL_AUTH, as_theirs, word(LOCAL_AUTH_METHODS));
        let named = s.optional(options::connection::CAS, list(text));
        let problem = |offset, what: &str, remedy: &str| {
            if !self.is_faulty {
                s.problems().add(offset, what, remedy);
            }
        };
        let local = if ours.value { LocalAuth::Certificate } else { LocalAuth::Psk };
        let shows_one = ours.value || theirs.value == AuthMethod::EapTls;
        if shows_one && !self.has_credential {
            let what = "this connection authenticates the gateway with a certificate, but no certificate is configured";
            problem(ours.offset, what, "add a [[credential]], or set local_auth = \"psk\"");
            return None;
        }
        let is_certified = matches!(theirs.value, AuthMethod::Certificate | AuthMethod::EapTls);
        if let (Some(named), false) = (&named, is_certified) {
            let what =
                "this connection lists CAs, but its peers do not authenticate with certificates";
            let remedy = "set auth = \"certificate\", or remove the list of CAs";
            problem(named.offset, what, remedy);
        }
        match theirs.value {
            AuthMethod::Certificate | AuthMethod::EapTls => {}
            AuthMethod::Key => return Some((local, RemoteAuth::Psk)),
            AuthMethod::Eap(Offer::Relay) if !has_radius => {
                let what =
                    "this connection has auth = \"radius\", but no RADIUS server is configured";
                problem(theirs.offset, what, "add a [[radius]] entry");
                return None;
            }
            // A name that is not a local user may still be known to a RADIUS server.
            AuthMethod::Eap(Offer::Passwords) if has_radius => {
                return Some((local, RemoteAuth::Eap(Offer::PasswordsOrRelay)));
            }
            AuthMethod::Eap(offer) => return Some((local, RemoteAuth::Eap(offer))),
        }
        let all = || self.cas.keys().cloned().collect();
        let At { value: mut names, offset } =
            named.unwrap_or_else(|| At { value: all(), offset: theirs.offset });
        names.sort_unstable();
        names.dedup();
        if names.is_empty() {
            let what = "this connection authenticates peers by certificate, but trusts no CA";
            let remedy = "add a [[ca]] entry for the CA that issues the peers' certificates, and add its name to this \
             connection's option cas if that option is set";
            problem(offset, what, remedy);
            return None;
        }
        if let Some(unknown) = names.iter().find(|name| !self.cas.contains_key(*name)) {
            let remedy = "add a [[ca]] entry with that name, or correct the name";
            problem(offset, &format!("there is no CA named {}", quoted(&unknown)), remedy);
            return None;
        }
        // An EAP-TLS client is identified only after its certificate has been requested.
        if theirs.value == AuthMethod::EapTls
            && *self.eap_tls_cas.get_or_insert(names.clone()) != names
        {
            let what = "another EAP-TLS connection trusts different CAs";
            let remedy =
                "list the same CAs in the option cas of all connections with auth = \"eap-tls\"";
            problem(offset, what, remedy);
            return None;
        }
        let proven = |trust| match theirs.value {
            AuthMethod::EapTls => RemoteAuth::EapTls(trust),
            _ => RemoteAuth::Certificate(trust),
        };
        if let Some(known) = self.trusts.get(&names) {
            return Some((local, proven(Arc::clone(known))));
        }
        let chosen = names.iter().filter_map(|name| self.cas.get(name).copied());
        let trust = Arc::new(Trust::of(&self.store, &chosen.collect::<Vec<_>>()));
        self.trusts.insert(names, Arc::clone(&trust));
        Some((local, proven(trust)))
    }
}

/// Records the name of a credential or CA entry in the configuration file, and reports an error if
/// another entry already has that name.
fn new_name(
    name: Option<At<String>>,
    names: &mut BTreeSet<String>,
    problems: &Problems<'_>,
) -> Option<String> {
    let At { value: name, offset } = name?;
    if !names.insert(name.clone()) {
        let remedy = "give each entry its own name";
        problems.add(offset, format!("the name {} is used twice", quoted(&name)), remedy);
    }
    Some(name)
}

/// Reads one certificate and its private key. Returns `Some(None)` if only the key's digest is
/// given.
fn credential(
    s: Section<'_, '_>,
    origin: Origin<'_>,
    now_unix_s: u64,
    names: &mut BTreeSet<String>,
) -> Option<Option<Arc<Credential>>> {
    let name = s.required(options::credential::NAME, text);
    let passphrase = files::passphrase(&s, origin);
    let passphrase = passphrase.as_deref().map(String::as_str);
    let certificate = files::CERTIFICATE.read(&s, origin, passphrase, true);
    let is_elsewhere = origin.is_proposed && s.has(KEY_DIGEST);
    if is_elsewhere {
        let _digest = s.optional(KEY_DIGEST, text);
    }
    let key = files::KEY.read(&s, origin, passphrase, !is_elsewhere);
    let problems = s.problems();
    s.finish();
    let (name, certificate) = (new_name(name, names, problems)?, certificate?);
    if is_elsewhere {
        return Some(None);
    }
    let key = key?;
    warn_if_world_readable(&key, origin, problems);
    let credential = match Credential::from_pem(certificate.pem.as_bytes(), key.pem.as_bytes()) {
        Ok(credential) => credential,
        // The key's certificate may be the one that is not used.
        Err(PkiError::KeyMismatch) if let Some((what, remedy)) = &certificate.first_unused => {
            problems.add(certificate.offset, what, remedy);
            return None;
        }
        Err(fault) => {
            let of_key =
                matches!(fault, PkiError::NoKey | PkiError::MalformedKey | PkiError::Passphrase);
            let offset = if of_key { key.offset } else { certificate.offset };
            let remedy = match fault {
                PkiError::KeyMismatch => "use the private key that belongs to the certificate",
                PkiError::Usage => {
                    "use a certificate that allows digital signatures and is not a CA certificate"
                }
                PkiError::WeakKey => "use an RSA key of at least 2048 bits, or an ECDSA key",
                _ => "provide an X.509 certificate and its private key as PEM, DER or PKCS#12",
            };
            problems.add(offset, format!("credential {}: {fault}", quoted(&name)), remedy);
            return None;
        }
    };
    let (since, until) = credential.validity();
    let whose = format!("credential {}", quoted(&name));
    if now_unix_s < since {
        let what = format!("{whose}: the certificate is not valid yet");
        problems.warn(Check::CertificateEarly, certificate.offset, what, "peers reject the certificate until its validity period begins; check this machine's clock");
    }
    if expires_soon((since, until), now_unix_s) {
        warn_of_expiry(problems, certificate.offset, &whose, until, now_unix_s);
    }
    Some(Some(Arc::new(credential)))
}

fn authority(
    s: Section<'_, '_>,
    origin: Origin<'_>,
    names: &mut BTreeSet<String>,
) -> Option<(Authority, CaEntry)> {
    let name = s.required(options::ca::NAME, text);
    let certificate = files::CA.read(&s, origin, None, true);
    let crl = files::CRL.read(&s, origin, None, false);
    let allow_missing_crl = s.flag(options::ca::ALLOW_MISSING_CRL);
    let urls = crl_urls::read(&s);
    let uses_points = crl.is_none() && !s.has(options::ca::CRL_URL);
    let problems = s.problems();
    s.finish();
    let (name, certificate) = (new_name(name, names, problems)?, certificate?);
    let crl_offset = crl.as_ref().map_or(certificate.offset, |crl| crl.offset);
    let crls: Vec<&[u8]> = crl.iter().map(|crl| crl.pem.as_bytes()).collect();
    let error = match CaEntry::new(&[certificate.pem.as_bytes()], &crls, allow_missing_crl) {
        Ok(entry) => {
            let has_crl_url = !urls.urls.is_empty();
            let entry = match uses_points {
                true => entry.with_crl_points(name.clone(), urls.refresh_s),
                false => {
                    entry.with_crl_urls(CrlUrls { ca: name.clone(), ..urls }, allow_missing_crl)
                }
            };
            return Some((
                Authority { name, certificate: certificate.offset, crl: crl_offset, has_crl_url },
                entry,
            ));
        }
        Err(error) => error,
    };
    let (offset, remedy) = match error {
        PkiError::Crl => (crl_offset, "provide the CA's CRL as PEM or DER"),
        PkiError::TooManyCrls => (crl_offset, "keep only the newest CRL of each CA"),
        PkiError::IndirectCrl | PkiError::PartialCrl | PkiError::CrlExtension => (
            crl_offset,
            "provide only base and delta CRLs for all revocation reasons that the CA has signed itself",
        ),
        _ => (certificate.offset, "provide CA certificates as PEM, DER or PKCS#7"),
    };
    problems.add(offset, format!("certificate authority {}: {error}", quoted(&name)), remedy);
    None
}

impl Authority {
    /// Reports an expired certificate or CRL, and CRL problems that show only once all CAs are
    /// known.
    fn check(&self, store: &CaStore, index: usize, now_unix_s: u64, problems: &Problems<'_>) {
        let whose = format!("certificate authority {}", quoted(&self.name));
        if let Some(end) = store.near_expiry(index, now_unix_s) {
            warn_of_expiry(problems, self.certificate, &whose, end, now_unix_s);
        }
        let (_, next_crl) = store.expiry_times(index);
        // A download may replace an expired CRL or supply a missing CRL. The member's status reports
        // it if that does not happen.
        if !self.has_crl_url && next_crl.is_some_and(|next| next < now_unix_s) {
            let what = format!("{whose}: its revocation list (CRL) is out of date");
            problems.fault(Check::CrlOutdated, self.crl, what, "install a current CRL; until then, peers with certificates from this CA cannot log in");
        }
        if !self.has_crl_url && store.has_expired_delta(index, now_unix_s) {
            let what = format!("{whose}: its delta CRL is out of date");
            problems.warn(
                Check::CrlOutdated,
                self.crl,
                what,
                "install a current delta CRL; until then, later revocations are unknown",
            );
        }
        if let Some(issuer) = store.issuer_without_delta(index).filter(|_| !self.has_crl_url) {
            let what = format!(
                "{whose}: the CRL of {} announces delta CRLs, but crl_file has none, so revocations since that CRL are unknown",
                quoted(&issuer)
            );
            problems.warn(
                Check::CrlIncomplete,
                self.crl,
                what,
                "set crl_url to the URL of the base CRL, or append the delta CRL to crl_file",
            );
        }
        for problem in store.problems(index) {
            if self.has_crl_url && matches!(problem, CrlProblem::Missing(_) | CrlProblem::NoBase(_))
            {
                continue;
            }
            let offset = if matches!(problem, CrlProblem::Revoked(_) | CrlProblem::Unusable(_)) {
                self.certificate
            } else {
                self.crl
            };
            problems.fault(
                Check::CaUnusable,
                offset,
                format!("{whose}: {problem}"),
                problem.remedy(),
            );
        }
    }
}

/// Warns if every user can read the private key, because anyone with the key can impersonate the
/// cluster.
fn warn_if_world_readable(key: &Content, origin: Origin<'_>, problems: &Problems<'_>) {
    let (is_readable, remedy) = match &key.file {
        Some(path) => (
            std::fs::metadata(path).is_ok_and(|file| is_world_accessible(&file)),
            format!("run `chmod 600 {}`", holdfast_api::shell_word(path)),
        ),
        None => (
            origin.is_world_accessible,
            "run `chmod 600` on this file, or move the key to a separate file and set key_file"
                .to_owned(),
        ),
    };
    if is_readable {
        let what = "the private key of this credential is readable by every user of this machine";
        problems.warn(Check::SecretReadable, key.offset, what, remedy);
    }
}

fn warn_of_expiry(problems: &Problems<'_>, offset: usize, whose: &str, until: u64, now: u64) {
    if until < now {
        let what = format!("{whose}: the certificate has expired");
        problems.fault(Check::CertificateExpired, offset, what, "install a renewed certificate");
    } else {
        let left = match until.saturating_sub(now) / DAY_S {
            0 => "less than a day".to_owned(),
            days => crate::plural::counted(days, "day"),
        };
        let what = format!("{whose}: the certificate expires in {left}");
        problems.warn(
            Check::CertificateExpiring,
            offset,
            what,
            "install a renewed certificate before then",
        );
    }
}

#[cfg(test)]
mod tests;
