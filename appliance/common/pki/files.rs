//! Reads the certificate and key files of members and targets, in the same forms as those of a
//! `[[credential]]`.

use super::PkiError;
use crate::config::conversion_remedy;
use crate::config::encoding::to_utf8;
use crate::config::files::{self, CERTIFICATE_BYTES_MAX, SECRET_BYTES_MAX};
use holdfast_pki::{FileError, ItemKind, PlainPem, plain_pem};
use std::path::Path;
use zeroize::Zeroizing;

/// Returns the certificates or the private keys in a credential file as plain PEM. A program must
/// still start with a file that has unused parts, which [`first_unused`] finds.
pub(crate) fn read(path: &Path, wanted: ItemKind) -> Result<Zeroizing<String>, PkiError> {
    Ok(convert(path, wanted)?.text)
}

/// Reads a file like [`read`], but refuses it if a part of it would not be used.
pub(crate) fn read_whole(path: &Path, wanted: ItemKind) -> Result<Zeroizing<String>, PkiError> {
    convert(path, wanted)?.whole().map_err(|error| unusable(path, error))
}

/// Describes the first part of these certificate files that is not used. A file that cannot be read
/// at all is left to the function that loads it.
pub(crate) fn first_unused(paths: [&Path; 2]) -> Option<PkiError> {
    paths.into_iter().find_map(|path| {
        let error = convert(path, ItemKind::Certificates).ok()?.whole().err()?;
        Some(unusable(path, error))
    })
}

fn convert(path: &Path, wanted: ItemKind) -> Result<PlainPem, PkiError> {
    let max_bytes = if wanted == ItemKind::Keys { SECRET_BYTES_MAX } else { CERTIFICATE_BYTES_MAX };
    let bytes = files::read(path, max_bytes);
    let bytes = bytes.map_err(|source| PkiError::File { path: path.to_owned(), source })?;
    plain_pem(&to_utf8(&bytes), wanted, None).map_err(|error| unusable(path, error))
}

fn unusable(path: &Path, error: FileError) -> PkiError {
    let what = format!("{error}; {}", conversion_remedy(error.cause, path));
    PkiError::Content { path: path.to_owned(), what }
}

/// Reads the files with the CAs' certificates, our own certificates and their keys with `read`.
pub(crate) fn read_all(
    [ca, certificate, key]: [&Path; 3],
    read: fn(&Path, ItemKind) -> Result<Zeroizing<String>, PkiError>,
) -> Result<[Zeroizing<String>; 3], PkiError> {
    let certificates = |path| read(path, ItemKind::Certificates);
    Ok([certificates(ca)?, certificates(certificate)?, read(key, ItemKind::Keys)?])
}
