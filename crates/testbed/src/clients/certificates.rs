//! Test certificates for both ends: a company CA for the gateway and remote-access users, and a
//! second CA for offices.

use super::profiles::Identity;
use crate::error::TestbedError;
use crate::guest::Location;
use crate::peer::GATEWAY_IDENTITY;
use crate::topology::{COMMON, PRIVATE};
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use std::fmt::Display;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The DNS name and e-mail address of a remote-access client.
pub(super) const REMOTE_USER: [&str; 2] = ["laptop.holdfast.example", "ann@holdfast.example"];
/// The DNS name and e-mail address of an office gateway.
pub(super) const OFFICE: [&str; 2] = ["office.holdfast.example", "office@holdfast.example"];
/// The maximum number of unrelated CAs that a client lists in its certificate request.
const OTHERS: usize = 40;

/// The certificate directory. It holds the CAs `company.pem` and `offices.pem`, a `.pem` and a
/// `.key` file for each of `gateway`, `person` and `office`, and unrelated CAs in `others`.
#[derive(Debug)]
pub(super) struct Certificates {
    pub(super) dir: PathBuf,
}

impl Certificates {
    /// Creates the CAs and certificates of the interoperability tests, for VPN clients at the
    /// locations in `outside`.
    pub(super) fn create(dir: PathBuf, outside: &[Location]) -> Result<Self, TestbedError> {
        let others = dir.join("others");
        fs::create_dir_all(&others).map_err(|e| TestbedError::file("create", &others, e))?;
        let company = create_ca(&dir, "company", rsa()?)?;
        let offices = create_ca(&dir, "offices", rsa()?)?;
        for number in 0..OTHERS {
            create_ca(
                &others,
                &format!("other-{number}"),
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(fault)?,
            )?;
        }
        let addresses = outside.iter().map(|location| location.own_address());
        let addresses: Vec<Ipv4Addr> = addresses.chain([PRIVATE]).collect();
        issue(&company, &dir, "gateway", &names(&[GATEWAY_IDENTITY], &[COMMON])?)?;
        issue(&company, &dir, "person", &names(&REMOTE_USER, &[])?)?;
        issue(&offices, &dir, "office", &names(&OFFICE, &addresses)?)?;
        Ok(Self { dir })
    }

    /// Installs the client keys, the company CA and `others` unrelated CAs in a client's `swanctl`
    /// directory.
    pub(super) fn install(&self, swanctl: &Path, others: usize) -> Result<(), TestbedError> {
        for name in ["person.key", "office.key"] {
            let copy = swanctl.join("private").join(name);
            fs::copy(self.dir.join(name), &copy)
                .map_err(|e| TestbedError::file("write", &copy, e))?;
        }
        let trusted = swanctl.join("x509ca");
        // Remove the CAs that the previous client trusted.
        let _ = fs::remove_dir_all(&trusted);
        fs::create_dir_all(&trusted).map_err(|e| TestbedError::file("create", &trusted, e))?;
        let others = (0..others.min(OTHERS)).map(|number| format!("others/other-{number}.pem"));
        for (number, name) in others.chain(["company.pem".to_owned()]).enumerate() {
            let copy = trusted.join(format!("{number}.pem"));
            fs::copy(self.dir.join(name), &copy)
                .map_err(|e| TestbedError::file("write", &copy, e))?;
        }
        Ok(())
    }
}

/// Returns the IKE identity to configure for a test client, which matches its certificate. Returns
/// `None` if the client identifies itself by the certificate's subject name.
pub(super) fn identity_of(
    identity: Identity,
    [name, email]: [&str; 2],
    location: Location,
) -> Option<String> {
    match identity {
        Identity::Address => Some(location.own_address().to_string()),
        Identity::Name => Some(name.to_owned()),
        Identity::Email => Some(email.to_owned()),
        Identity::Subject => None,
    }
}

pub(crate) fn fault(error: impl Display) -> TestbedError {
    TestbedError::Tool { program: "making certificates".to_owned(), detail: error.to_string() }
}

pub(crate) fn rsa() -> Result<KeyPair, TestbedError> {
    let key = Rsa::generate(2_048).and_then(PKey::from_rsa).map_err(fault)?;
    let pem = key.private_key_to_pem_pkcs8().map_err(fault)?;
    KeyPair::from_pem(&String::from_utf8(pem).map_err(fault)?).map_err(fault)
}

pub(crate) fn named(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

pub(crate) fn create_ca(
    dir: &Path,
    name: &str,
    key: KeyPair,
) -> Result<Issuer<'static, KeyPair>, TestbedError> {
    let mut parameters = named(name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let own = parameters.self_signed(&key).map_err(fault)?;
    let path = dir.join(name).with_extension("pem");
    fs::write(&path, own.pem()).map_err(|e| TestbedError::file("write", &path, e))?;
    Ok(Issuer::new(parameters, key))
}

/// Builds subject alternative names from DNS names, e-mail addresses and IP addresses.
pub(crate) fn names(texts: &[&str], addresses: &[Ipv4Addr]) -> Result<Vec<SanType>, TestbedError> {
    let text = |text: &&str| {
        let value = (*text).try_into().map_err(fault)?;
        Ok(if text.contains('@') { SanType::Rfc822Name(value) } else { SanType::DnsName(value) })
    };
    let mut names = texts.iter().map(text).collect::<Result<Vec<_>, TestbedError>>()?;
    names.extend(addresses.iter().map(|address| SanType::IpAddress((*address).into())));
    Ok(names)
}

/// Issues a certificate with an RSA key, because every client supports RSA.
fn issue(
    issuer: &Issuer<'_, KeyPair>,
    dir: &Path,
    name: &str,
    names: &[SanType],
) -> Result<(), TestbedError> {
    let key = rsa()?;
    let mut parameters = named(name);
    parameters.subject_alt_names = names.to_vec();
    parameters.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = parameters.signed_by(&key, issuer).map_err(fault)?;
    for (kind, text) in [("pem", certificate.pem()), ("key", key.serialize_pem())] {
        let path = dir.join(name).with_extension(kind);
        let written = fs::write(&path, text)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o600)));
        written.map_err(|e| TestbedError::file("write", &path, e))?;
    }
    Ok(())
}
