//! Reads the certificates, keys and CRLs of a `[[credential]]` or `[[ca]]`, given inline or in
//! files.
//!
//! Regardless of the input format, the configuration and the replicated log get plain PEM and no
//! passphrase.

use crate::Check;
use crate::encoding::{self, to_utf8};
use crate::files::{
    CERTIFICATE_BYTES_MAX, CRL_BYTES_MAX, SECRET_BYTES_MAX, read_bounded, read_secret,
};
use crate::read::{At, Section, text};
use crate::sections::{Origin, path_in};
use holdfast_options::Declaration;
use holdfast_options::daemon as options;
use holdfast_options::daemon::credential::{PASSPHRASE, PASSPHRASE_FILE};
use holdfast_pki::{FileError, ItemKind, PkiError, PlainPem, plain_pem};
use std::path::{Path, PathBuf};
use toml::{Table, Value};
use zeroize::Zeroizing;

/// A certificate, key or CRL, which a `[[credential]]` or `[[ca]]` configuration entry gives either
/// inline or as a file name.
#[derive(Clone, Copy)]
pub(super) struct Item {
    as_text: &'static Declaration,
    in_file: &'static Declaration,
    wanted: ItemKind,
    max_bytes: u64,
}

pub(super) const CERTIFICATE: Item = Item {
    as_text: options::credential::CERTIFICATE,
    in_file: options::credential::CERTIFICATE_FILE,
    wanted: ItemKind::Certificates,
    max_bytes: CERTIFICATE_BYTES_MAX,
};
pub(super) const CA: Item = Item {
    as_text: options::ca::CERTIFICATE,
    in_file: options::ca::CERTIFICATE_FILE,
    ..CERTIFICATE
};
pub(super) const KEY: Item = Item {
    as_text: options::credential::KEY,
    in_file: options::credential::KEY_FILE,
    wanted: ItemKind::Keys,
    max_bytes: SECRET_BYTES_MAX,
};
pub(super) const CRL: Item = Item {
    as_text: options::ca::CRL,
    in_file: options::ca::CRL_FILE,
    wanted: ItemKind::Crls,
    max_bytes: CRL_BYTES_MAX,
};

/// A certificate, key or CRL as plain PEM, and where it came from.
pub(super) struct Content {
    pub(super) pem: Zeroizing<String>,
    pub(super) offset: usize,
    pub(super) file: Option<PathBuf>,
    /// The description of the first part that is not used, and its fix.
    pub(super) first_unused: Option<(String, String)>,
}

/// A certificate, key or CRL file that cannot be used, or only in part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {error}")]
pub struct UnusableFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The fault and its place.
    pub error: FileError,
}

impl Item {
    fn read_file(self, path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
        // A key that everybody can read is only a warning, because members have started with such
        // files.
        read_bounded(path, self.max_bytes).map(|bytes| to_utf8(&bytes))
    }

    /// Reads a certificate, key or CRL from its configuration section, and reports what is wrong
    /// with it.
    pub(super) fn read(
        self,
        s: &Section<'_, '_>,
        origin: Origin<'_>,
        passphrase: Option<&str>,
        is_needed: bool,
    ) -> Option<Content> {
        let Self { as_text, in_file, wanted, .. } = self;
        let direct = s.optional(as_text, |value| {
            text(value).map(|text| (Zeroizing::new(text.into_bytes()), None))
        });
        let from_file = s.optional(in_file, |value| {
            let path = path_in(origin.directory)(value)?;
            Ok((self.read_file(&path)?, Some(path)))
        });
        if is_given_twice(s, as_text, in_file) {
            return None;
        }
        if is_needed && !s.has(as_text) && !s.has(in_file) {
            let remedy = match wanted {
                ItemKind::Keys => "set key_file, which may name the same file as certificate_file",
                _ => "set certificate_file",
            };
            s.problems().add(s.offset(), format!("this entry has no {as_text}"), remedy);
        }
        let At { value: (bytes, file), offset } = direct.or(from_file)?;
        let name = file.as_deref().unwrap_or(Path::new(as_text.name));
        let describe = |error: FileError| {
            (format!("{}: {error}", name.display()), remedy(error.cause, file.as_deref()))
        };
        let PlainPem { text: pem, unused } = match plain_pem(&bytes, wanted, passphrase) {
            Ok(converted) => converted,
            Err(error) => {
                let (what, remedy) = describe(error);
                s.problems().add(offset, what, remedy);
                return None;
            }
        };
        // This is not an error, because earlier releases have started with such files and stored them.
        for (what, remedy) in unused.iter().copied().map(describe) {
            s.problems().fault(Check::CertificateUnused, offset, what, remedy);
        }
        let first_unused = unused.first().copied().map(describe);
        Some(Content { pem, offset, file, first_unused })
    }
}

fn is_given_twice(
    s: &Section<'_, '_>,
    as_text: &'static Declaration,
    in_file: &'static Declaration,
) -> bool {
    let is_twice = s.has(as_text) && s.has(in_file);
    if is_twice {
        let what = format!("both {as_text} and {in_file} are set");
        s.problems().add(s.offset(), what, "keep only one of them");
    }
    is_twice
}

/// Returns the fix for a file that cannot be converted to plain PEM.
fn remedy(error: PkiError, file: Option<&Path>) -> String {
    match error {
        PkiError::Passphrase => "set passphrase_file in the [[credential]]".to_owned(),
        PkiError::WrongPassphrase => "correct passphrase or passphrase_file".to_owned(),
        _ => conversion_remedy(error, file.unwrap_or(Path::new("FILE"))),
    }
}

/// Reads the passphrase of a `[[credential]]`, if it has one.
pub(super) fn passphrase(s: &Section<'_, '_>, origin: Origin<'_>) -> Option<Zeroizing<String>> {
    let direct = s.optional(PASSPHRASE, |value| text(value).map(Zeroizing::new));
    let from_file =
        s.optional(PASSPHRASE_FILE, |value| read_passphrase(&path_in(origin.directory)(value)?));
    is_given_twice(s, PASSPHRASE, PASSPHRASE_FILE);
    if let Some(At { offset, .. }) = direct.as_ref().filter(|_| origin.is_world_accessible) {
        let what = "this file contains a passphrase and is readable by every user of this machine";
        s.problems().warn(
            Check::SecretReadable,
            *offset,
            what,
            "run `chmod 600` on this file, or use passphrase_file",
        );
    }
    direct.or(from_file).map(|it| it.value)
}

/// Returns the first line of a file, as OpenSSL's `-passin file:` does.
fn read_passphrase(path: &Path) -> Result<Zeroizing<String>, String> {
    let text = encoding::decode(&read_secret(path, SECRET_BYTES_MAX)?, None)
        .map_err(|it| format!("{}: {it}; save the file as UTF-8", path.display()))?;
    Ok(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
}

/// Replaces the certificate, key and CRL files that the configuration entry `entry` names by their
/// content as plain PEM, and removes the passphrase. Content that cannot be converted is kept, and
/// the first such file is returned.
///
/// # Errors
/// A file cannot be read.
pub(crate) fn embed_files(
    entry: &mut Table,
    directory: &Path,
) -> Result<Option<UnusableFile>, String> {
    let mut take = |option: &Declaration| match entry.remove(option.name) {
        Some(Value::String(text)) => Some(Zeroizing::new(text)),
        _ => None,
    };
    let (direct, file) = (take(PASSPHRASE), take(PASSPHRASE_FILE));
    let from_file = file.map(|file| read_passphrase(&directory.join(file.as_str()))).transpose()?;
    let passphrase = direct.or(from_file);
    let mut unusable = None;
    for item in [CERTIFICATE, KEY, CRL] {
        let (file, inline) = (entry.remove(item.in_file.name), entry.get_mut(item.as_text.name));
        let (bytes, path) = match (file, inline) {
            (Some(Value::String(file)), _) => {
                (item.read_file(&directory.join(&file))?, file.into())
            }
            (_, Some(Value::String(text))) => {
                (Zeroizing::new(std::mem::take(text).into_bytes()), item.as_text.name.into())
            }
            _ => continue,
        };
        let converted = plain_pem(&bytes, item.wanted, passphrase.as_deref().map(String::as_str));
        let (pem, error) = match converted {
            Ok(PlainPem { text, unused }) => (text, unused.first().copied()),
            Err(error) => (String::from_utf8_lossy(&bytes).into_owned().into(), Some(error)),
        };
        entry.insert(item.as_text.name.to_owned(), Value::from(pem.as_str()));
        unusable = unusable.or(error.map(|error| UnusableFile { path, error }));
    }
    Ok(unusable)
}

/// Returns the fix for a certificate or key file that [`plain_pem`] cannot convert, with a command
/// that can be pasted into a shell.
pub fn conversion_remedy(error: PkiError, path: &Path) -> String {
    let file = holdfast_api::shell_word(path);
    match error {
        PkiError::Passphrase => format!(
            "remove the passphrase with `openssl pkey -in {file} -out plain.key`, or for a \
             PKCS#12 bundle with `openssl pkcs12 -in {file} -nodes -out plain.pem`"
        ),
        PkiError::ObsoleteCipher => {
            format!(
                "convert the bundle with `openssl pkcs12 -legacy -in {file} -nodes -out plain.pem`"
            )
        }
        PkiError::Rejected => {
            format!(
                "to use the certificate anyway, run `openssl x509 -in {file} -clrreject -out \
                 plain.pem`"
            )
        }
        PkiError::TooManyItems => {
            "remove the certificates, keys or CRLs that are not needed from the file".to_owned()
        }
        PkiError::NotPlain => {
            "to use it, convert it to PEM with `openssl`, and let its BEGIN line \
            start a line; otherwise delete it"
                .to_owned()
        }
        PkiError::LineBreakMissing => {
            "to use it, insert a line break before -----BEGIN; otherwise delete it".to_owned()
        }
        PkiError::Missing => "provide X.509 certificates as PEM, DER or PKCS#7".to_owned(),
        PkiError::NoKey => "provide a private key as PEM, DER or PKCS#12".to_owned(),
        PkiError::Crl => "provide the CA's complete CRL as PEM or DER".to_owned(),
        _ => "the file is truncated or damaged: copy it again".to_owned(),
    }
}
