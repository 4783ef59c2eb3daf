//! Checks an `OpenPGP` signature with `gpgv`, against the keys that this appliance trusts.

use super::SystemError;
use super::tools::output_with_input;
use crate::config::files::{CERTIFICATE_BYTES_MAX, read_plain};
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use thiserror::Error;

/// The keyring that the operator installs. It survives upgrades and rollbacks.
const OPERATOR_KEYRING: &str = "/etc/holdfast/release-keys.gpg";
/// The keyring with the key that signed the running system image.
const BUILT_IN_KEYRING: &str = "/usr/share/holdfast/release-keys.gpg";
/// The bit that is set in the first byte of every binary `OpenPGP` packet.
const PACKET_BIT: u8 = 0x80;
/// The line that starts a public key in ASCII armor, which `gpgv` cannot use as a keyring.
const ARMOR: &str = "-----BEGIN PGP";

/// The reason why the signature of a system image is not accepted.
#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum Refusal {
    #[error("the system image is not signed")]
    Unsigned,
    #[error("the system image was changed after it was signed")]
    Changed,
    #[error("the system image is signed by key {key}, which is not in {}", keyring.display())]
    UnknownKey { key: String, keyring: PathBuf },
    #[error("the system image is signed by key {0}, which has been revoked")]
    Revoked(String),
    #[error("key {0} or its signature has expired, according to this machine's clock")]
    Expired(String),
    #[error("the signature is damaged or uses an algorithm that is not accepted")]
    Unusable,
}

impl Refusal {
    pub(super) const fn next_action(&self) -> &'static str {
        match self {
            Self::Unsigned => "sign the file with `./scripts/release --key KEY --sign FILE`",
            Self::Changed | Self::Revoked(_) | Self::Unusable => {
                "do not install this file; get a new one from the builder of your releases"
            }
            Self::UnknownKey { .. } => {
                "if the release key has changed, install the new key as \
                 /etc/holdfast/release-keys.gpg; see docs/appliance.md"
            }
            Self::Expired(_) => {
                "check the clock with `date`; if it is right, install the renewed key as \
                 /etc/holdfast/release-keys.gpg; see docs/appliance.md"
            }
        }
    }
}

/// The public keys that may sign system images.
#[derive(Debug)]
pub(crate) struct Keyring {
    path: PathBuf,
    keys: Vec<u8>,
}

impl Keyring {
    /// Reads the keys that this appliance trusts.
    pub(crate) fn of_this_machine() -> Result<Self, SystemError> {
        Self::first_of(&[OPERATOR_KEYRING, BUILT_IN_KEYRING].map(Path::new))
    }

    /// Reads the first keyring that exists. Keyrings are not merged, and a broken one is not
    /// skipped, because that would restore a key that the operator has withdrawn.
    pub(super) fn first_of(paths: &[&Path]) -> Result<Self, SystemError> {
        let is_absent = |path: &Path| {
            path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        Self::read(paths.iter().find(|path| !is_absent(path)).ok_or(SystemError::NoKeyring)?)
    }

    /// Reads a keyring in the format of `gpg --export`.
    pub(crate) fn read(path: &Path) -> Result<Self, SystemError> {
        let invalid = |detail| SystemError::InvalidKeyring { path: path.to_owned(), detail };
        let keys =
            read_plain(path, CERTIFICATE_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
        let is_binary = keys.first().is_some_and(|byte| byte & PACKET_BIT != 0);
        if !is_binary || String::from_utf8_lossy(&keys).contains(ARMOR) {
            return Err(invalid("the file is not a binary OpenPGP keyring".to_owned()));
        }
        Ok(Self { path: path.to_owned(), keys })
    }

    /// Checks the detached `signature` of `statement`, which describes the file `image`. Returns
    /// the fingerprint of the signer's primary key.
    pub(super) fn verify(
        &self,
        image: &Path,
        statement: &str,
        signature: &[u8],
    ) -> Result<String, SystemError> {
        let failed = |error| SystemError::file(image, error);
        let keys = in_memory(&self.keys).map_err(failed)?;
        let signature = in_memory(signature).map_err(failed)?;
        let statement = in_memory(statement.as_bytes()).map_err(failed)?;
        let path = |file: &File| format!("/proc/{}/fd/{}", process::id(), file.as_raw_fd());
        let mut gpgv = Command::new("gpgv");
        // A machine whose clock has been reset sees every key as created in the future. That is no
        // sign of forgery, and must not block an upgrade.
        gpgv.args(["--status-fd=1", "--ignore-time-conflict"])
            .args(["--weak-digest=SHA1", "--weak-digest=RIPEMD160", "--keyring"])
            .args([&keys, &signature, &statement].map(path));
        let output = output_with_input(&mut gpgv, b"")?;
        self.signer(&String::from_utf8_lossy(&output.stdout), output.status.success())
            .map_err(|refusal| SystemError::Signature { path: image.to_owned(), refusal })
    }

    /// Interprets the status lines of `gpgv`. Its exit code is not enough: some versions succeed
    /// for an expired or revoked key.
    fn signer(&self, status: &str, has_succeeded: bool) -> Result<String, Refusal> {
        let (mut is_good, mut fingerprint) = (false, None);
        for line in status.lines().filter_map(|line| line.strip_prefix("[GNUPG:] ")) {
            match *line.split(' ').collect::<Vec<_>>() {
                ["GOODSIG", ..] => is_good = true,
                ["VALIDSIG", .., primary] => fingerprint = Some(primary.to_owned()),
                ["BADSIG", ..] => return Err(Refusal::Changed),
                ["REVKEYSIG", key, ..] => return Err(Refusal::Revoked(key.to_owned())),
                ["EXPKEYSIG" | "EXPSIG", key, ..] => return Err(Refusal::Expired(key.to_owned())),
                ["NO_PUBKEY", key] => {
                    let (key, keyring) = (key.to_owned(), self.path.clone());
                    return Err(Refusal::UnknownKey { key, keyring });
                }
                _ => {}
            }
        }
        fingerprint.filter(|_| is_good && has_succeeded).ok_or(Refusal::Unusable)
    }
}

/// Returns a file with this content that has no name, so that nobody can replace it.
fn in_memory(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("holdfast", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(file)
}
