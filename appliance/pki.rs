//! The cluster's own certificate authority and what members prove themselves with.
//!
//! `holdfast cluster new` and `init` make one authority and one certificate per member. Whoever holds a
//! certificate of this authority *is* that member; nothing else admits anybody. `holdfast target
//! certificate` makes one for a target, which is that target and never a member: names of members
//! and of targets cannot be mistaken for each other, and only members' certificates are for servers.
//! The authority's key is needed to add a member or a target and for nothing else: keep it off both.
//!
//! Certificates do not expire in practice. An expiry would stop the cluster at a moment nobody
//! chose; a lost key is answered by a new authority, which takes the place of the old one while everything runs:
//! see [`ProofFiles`].
//!
//! What members derive alike, such as the places of connections, comes from the first certificate of `ca.pem`,
//! or from a former one there, which proves nothing to anybody.

mod credentials;
pub(crate) mod files;
mod renewal;

pub use credentials::{Credentials, days_left};
pub(crate) use files::conversion_remedy;
pub use renewal::ProofFiles;

use files::read;
use holdfast_pki::Wanted;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Why there are no certificates. The operator or the system is at fault.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file is not what it is taken for.
    #[error("{path}: {what}")]
    Content {
        /// The file.
        path: PathBuf,
        /// What it is not.
        what: String,
    },
    /// A certificate could not be made.
    #[error("cannot create certificates: {0}")]
    Generate(#[from] rcgen::Error),
    /// No member was named.
    #[error("a cluster needs at least one member")]
    NoMembers,
    /// TLS cannot use what was loaded.
    #[error("the cluster certificates cannot be used: {0}")]
    Tls(String),
}

/// Makes an authority and a certificate for each of `members` in `folder`, which is created.
/// Returns the files, each readable by its owner only.
///
/// # Errors
/// When a file exists already (nothing is overwritten) or cannot be written.
pub fn init(folder: &Path, cluster: &str, members: &[u64]) -> Result<Vec<PathBuf>, PkiError> {
    found(folder, cluster, members, "")
}

/// As [`init`], for a cluster that runs: the authority is to take the place of the one in `before`.
///
/// # Errors
/// As [`init`], and when there is no `ca.pem` in `before`.
pub fn init_after(
    folder: &Path,
    cluster: &str,
    members: &[u64],
    before: &Path,
) -> Result<Vec<PathBuf>, PkiError> {
    found(folder, cluster, members, &renewal::origin_of(before)?)
}

/// Makes the files of [`init`], with `more` at the end of `ca.pem`.
fn found(
    folder: &Path,
    cluster: &str,
    members: &[u64],
    more: &str,
) -> Result<Vec<PathBuf>, PkiError> {
    if members.is_empty() {
        return Err(PkiError::NoMembers);
    }
    fs::create_dir_all(folder)
        .map_err(|source| PkiError::File { path: folder.to_owned(), source })?;
    let authority = Authority::new(cluster)?;
    let mut files = authority.save(folder, more)?;
    for member in members {
        files.extend(authority.admit(*member)?.save(folder, &format!("member-{member}"))?);
    }
    Ok(files)
}

/// Makes a certificate for the target `name` under the authority that [`init`] left in `folder`.
/// Returns the files, each readable by its owner only.
///
/// # Errors
/// When the authority's files are not there, or the target's are already.
pub fn issue_target(folder: &Path, cluster: &str, name: &str) -> Result<Vec<PathBuf>, PkiError> {
    let issuer = issuer_in(folder)?;
    let stem = format!("target-{name}");
    admit_target(cluster, &issuer, name)?.save(folder, &stem)
}

fn admit_target(cluster: &str, issuer: &Issuer<'_, KeyPair>, name: &str) -> Result<Pair, PkiError> {
    let key = KeyPair::generate()?;
    let mut parameters = lasting(&format!("Holdfast target {name}"));
    let dns = name_of_target(name);
    let uri = format!("holdfast://{cluster}/{}", dns.trim_end_matches(".holdfast"));
    parameters.subject_alt_names =
        vec![SanType::DnsName(dns.try_into()?), SanType::URI(uri.try_into()?)];
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    parameters.use_authority_key_identifier_extension = true;
    let certificate = parameters.signed_by(&key, issuer)?;
    Ok(Pair { certificate, key_pem: key.serialize_pem() })
}

/// Makes a certificate for one more member, with the authority in `folder`.
///
/// # Errors
/// When the authority is not there, or the member has a certificate already.
pub fn issue(folder: &Path, member: u64) -> Result<Vec<PathBuf>, PkiError> {
    admit(&issuer_in(folder)?, None, member)?.save(folder, &format!("member-{member}"))
}

/// Loads the CA that [`init`] left in `folder`.
fn issuer_in(folder: &Path) -> Result<Issuer<'static, KeyPair>, PkiError> {
    let key = KeyPair::from_pem(&read(&folder.join("ca.key"), Wanted::Keys)?)?;
    Ok(Issuer::from_ca_cert_pem(&read(&folder.join("ca.pem"), Wanted::Certificates)?, key)?)
}

struct Authority {
    cluster: String,
    own: Pair,
    issuer: Issuer<'static, KeyPair>,
}

struct Pair {
    certificate: Certificate,
    key_pem: String,
}

impl Authority {
    fn new(cluster: &str) -> Result<Self, PkiError> {
        let key = KeyPair::generate()?;
        let mut parameters = lasting(&format!("Holdfast cluster {cluster}"));
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let own = Pair { certificate: parameters.self_signed(&key)?, key_pem: key.serialize_pem() };
        Ok(Self { cluster: cluster.to_owned(), own, issuer: Issuer::new(parameters, key) })
    }

    fn admit(&self, member: u64) -> Result<Pair, PkiError> {
        admit(&self.issuer, Some(&self.cluster), member)
    }

    fn save(&self, folder: &Path, more: &str) -> Result<Vec<PathBuf>, PkiError> {
        self.own.save_with(folder, "ca", more)
    }
}

/// A certificate for `member`; the cluster's name in it is for people only.
fn admit(
    issuer: &Issuer<'_, KeyPair>,
    cluster: Option<&str>,
    member: u64,
) -> Result<Pair, PkiError> {
    let key = KeyPair::generate()?;
    let mut parameters = lasting(&format!("Holdfast member {member}"));
    parameters.subject_alt_names = vec![SanType::DnsName(name_of(member).try_into()?)];
    if let Some(cluster) = cluster {
        let uri = format!("holdfast://{cluster}/member/{member}");
        parameters.subject_alt_names.push(SanType::URI(uri.try_into()?));
    }
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    parameters.use_authority_key_identifier_extension = true;
    let certificate = parameters.signed_by(&key, issuer)?;
    Ok(Pair { certificate, key_pem: key.serialize_pem() })
}

impl Pair {
    fn save(&self, folder: &Path, stem: &str) -> Result<Vec<PathBuf>, PkiError> {
        self.save_with(folder, stem, "")
    }

    /// With `more` behind the certificate.
    fn save_with(&self, folder: &Path, stem: &str, more: &str) -> Result<Vec<PathBuf>, PkiError> {
        let certificate = folder.join(format!("{stem}.pem"));
        let key = folder.join(format!("{stem}.key"));
        write_private(&certificate, format!("{}{more}", self.certificate.pem()).as_bytes())?;
        write_private(&key, self.key_pem.as_bytes())?;
        Ok(vec![certificate, key])
    }
}

fn lasting(common_name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.not_before = date_time_ymd(2020, 1, 1);
    parameters.not_after = date_time_ymd(2120, 1, 1);
    parameters
}

/// Writes a new file that only its owner may read, whole or not at all.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> Result<(), PkiError> {
    write_new(path, content, 0o600)
}

/// Writes a new file that everybody may read.
pub(crate) fn write_public(path: &Path, content: &[u8]) -> Result<(), PkiError> {
    write_new(path, content, 0o644)
}

fn write_new(path: &Path, content: &[u8], mode: u32) -> Result<(), PkiError> {
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(content).and_then(|()| file.sync_all()).inspect_err(|_| {
            let _gone = fs::remove_file(path);
        })
    };
    write().map_err(|source| PkiError::File { path: path.to_owned(), source })
}

/// The name in a member's certificate.
fn name_of(member: u64) -> String {
    format!("member-{member}.holdfast")
}

/// The name in a target's certificate: a digest, because an operator's names need not be host names.
fn name_of_target(name: &str) -> String {
    format!("target-{:016x}.holdfast", crate::config::target_id(name))
}

/// The name to expect in the certificate of `member`.
#[must_use]
pub fn expected_name(member: u64) -> Option<ServerName<'static>> {
    ServerName::try_from(name_of(member)).ok()
}

/// Whether a certificate that the authority signed is the one of `member`.
#[must_use]
pub fn belongs_to(certificate: &CertificateDer<'_>, member: u64) -> bool {
    let Some(name) = expected_name(member) else { return false };
    names(certificate, &name)
}

/// Whether a certificate that the authority signed is the one of the target `name`.
#[must_use]
pub fn belongs_to_target(certificate: &CertificateDer<'_>, name: &str) -> bool {
    ServerName::try_from(name_of_target(name)).is_ok_and(|name| names(certificate, &name))
}

fn names(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| rustls::client::verify_server_name(&parsed, name).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::pem::PemObject;
    use std::os::unix::fs::PermissionsExt;

    fn load_member(folder: &Path, member: u64) -> Result<Credentials, PkiError> {
        let file = |name: String| folder.join(name);
        Credentials::load(
            &file("ca.pem".into()),
            &file(format!("member-{member}.pem")),
            &file(format!("member-{member}.key")),
        )
    }

    #[test]
    fn what_init_makes_can_be_loaded_and_names_its_member() {
        let folder = tempfile::tempdir().unwrap();
        let files = init(folder.path(), "home", &[1, 2, 3]).unwrap();
        assert_eq!(files.len(), 8);
        for file in &files {
            assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
        }
        load_member(folder.path(), 2).unwrap();

        let pem = fs::read(folder.path().join("member-2.pem")).unwrap();
        let certificate = CertificateDer::from_pem_slice(&pem).unwrap();
        assert!(belongs_to(&certificate, 2));
        assert!(!belongs_to(&certificate, 1));
    }

    #[test]
    fn a_member_that_is_admitted_later_has_a_certificate_of_the_same_authority() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "home", &[1, 2, 3]).unwrap();
        let files = issue(folder.path(), 4).unwrap();
        assert_eq!(files.len(), 2);
        load_member(folder.path(), 4).unwrap();
        let pem = fs::read(folder.path().join("member-4.pem")).unwrap();
        assert!(belongs_to(&CertificateDer::from_pem_slice(&pem).unwrap(), 4));
        assert!(matches!(issue(folder.path(), 4), Err(PkiError::File { .. })));
    }

    #[test]
    fn nothing_is_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "home", &[1]).unwrap();
        assert!(matches!(init(folder.path(), "home", &[1]), Err(PkiError::File { .. })));
    }

    #[test]
    fn a_key_of_another_member_does_not_fit() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "home", &[1, 2]).unwrap();
        let outcome = Credentials::load(
            &folder.path().join("ca.pem"),
            &folder.path().join("member-1.pem"),
            &folder.path().join("member-2.key"),
        );
        assert!(matches!(outcome, Err(PkiError::Tls(_))));
    }

    #[test]
    fn a_target_is_no_member_and_a_member_no_target() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "home", &[1]).unwrap();
        let files = issue_target(folder.path(), "home", "web 1").unwrap();
        assert_eq!(fs::metadata(&files[1]).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(issue_target(folder.path(), "home", "web 1").is_err(), "nothing is overwritten");
        let read = |name: &str| {
            let pem = fs::read(folder.path().join(name)).unwrap();
            CertificateDer::from_pem_slice(&pem).unwrap()
        };
        let (member, target) = (read("member-1.pem"), read("target-web 1.pem"));
        assert!(belongs_to_target(&target, "web 1") && !belongs_to_target(&target, "web 2"));
        assert!(!belongs_to(&target, 1) && !belongs_to_target(&member, "web 1"));
    }

    #[test]
    fn the_days_of_a_certificate_are_counted() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "home", &[1]).unwrap();
        let credentials = load_member(folder.path(), 1).unwrap();
        // 2119-12-31T12:00 and 2120-01-02T00:00.
        let (before, after) = (4_733_510_400_000 - 43_200_000, 4_733_510_400_000 + 86_400_000);
        assert_eq!(credentials.own_days_left(before), Some(0));
        assert_eq!(credentials.authority_days_left(after), Some(-1));
    }

    #[test]
    fn members_agree_on_a_seed_and_purposes_and_clusters_differ() {
        let (here, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        init(here.path(), "home", &[1, 2]).unwrap();
        init(elsewhere.path(), "home", &[1]).unwrap();
        let one = load_member(here.path(), 1).unwrap();
        let two = load_member(here.path(), 2).unwrap();
        let other = load_member(elsewhere.path(), 1).unwrap();
        assert_eq!(one.cluster_seed("flow"), two.cluster_seed("flow"));
        assert_ne!(one.cluster_seed("flow"), one.cluster_seed("maglev"));
        assert_ne!(one.cluster_seed("flow"), other.cluster_seed("flow"));
    }

    #[test]
    fn cluster_files_are_read_with_a_byte_order_mark_indented_or_as_der() {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), "test", &[1]).unwrap();
        let paths = ["ca.pem", "member-1.pem", "member-1.key"].map(|name| folder.path().join(name));
        let load = || Credentials::load(&paths[0], &paths[1], &paths[2]).unwrap();
        let expected = load();
        for path in &paths {
            let pem = fs::read_to_string(path).unwrap();
            let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
            let der = openssl::base64::decode_block(&base64).unwrap();
            for form in
                [format!("\u{feff}{pem}").into_bytes(), pem.replace('\n', "\n  ").into_bytes(), der]
            {
                fs::write(path, form).unwrap();
                assert!(load().is_same(&expected), "{path:?}");
            }
        }
    }
}
