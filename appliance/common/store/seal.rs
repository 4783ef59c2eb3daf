//! The key that encrypts a data directory: its sources and its rotation.
//!
//! A daemon that starts with several keys encrypts everything under the first, and then deletes the
//! files of the others. Until then any of the keys may open any file, so a crash loses nothing.

use super::{RECIPIENT_KEY, SEAL_KEY, StoreError, random, write_durably};
use crate::common::durable;
use crate::config::files::{STATE_BYTES_MAX, read_plain};
use holdfast_crypto::aead::AeadKey;
use holdfast_replica::wal::WalKey;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The file or credential with the key that is being replaced.
pub(super) const PREVIOUS: &str = "seal.key.previous";
/// The empty file that makes the next start replace the key file.
const REQUEST: &str = "seal.key.rotate";

type Key = Zeroizing<[u8; 32]>;

/// The source of the key under which a data directory is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Credential,
    File,
    /// The key was just generated, and is not on disk yet.
    Generated,
}

/// The keys that may have encrypted the files of a data directory.
pub(super) struct SealKeys {
    dir: PathBuf,
    source: Source,
    current: Key,
    previous: Vec<Key>,
}

/// Returns the directory in which systemd passes credentials to this process (systemd.exec(5)).
pub(super) fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

/// Makes the daemon replace the key in a data directory at its next start. The daemon may be running.
///
/// # Errors
/// Fails if the directory has no key file, or cannot be written.
pub fn request_rotation(dir: &Path) -> Result<(), StoreError> {
    let (key, path) = (dir.join(SEAL_KEY), dir.join(REQUEST));
    fs::metadata(&key).map_err(StoreError::io(&key))?;
    match fs::File::create_new(&path) {
        Err(source) if source.kind() != ErrorKind::AlreadyExists => {
            Err(StoreError::Io { path, source })
        }
        _ => durable::sync_dir(dir).map_err(StoreError::io(dir)),
    }
}

impl SealKeys {
    /// Reads the keys of a data directory without changing it.
    pub(super) fn load(
        dir: &Path,
        credentials: Option<&Path>,
        log_exists: bool,
    ) -> Result<Self, StoreError> {
        let remedy = "pass a credential of exactly 32 random bytes";
        let credential = |name| credentials.map_or(Ok(None), |it| read_key(it.join(name), remedy));
        let file = |name| read_key(dir.join(name), super::REPLACE_MEMBER_HINT);
        let (mut stored, retired) = (file(SEAL_KEY)?, file(PREVIOUS)?);
        // With a retired key, the requested rotation has already begun.
        let is_due = retired.is_none() && dir.join(REQUEST).exists();
        let (source, current) = if let Some(key) = credential(SEAL_KEY)? {
            (Source::Credential, key)
        } else if let Some(key) = stored.take_if(|_| !is_due) {
            (Source::File, key)
        } else {
            (Source::Generated, random()?)
        };
        let previous: Vec<_> =
            [stored, retired, credential(PREVIOUS)?].into_iter().flatten().collect();
        if log_exists && source == Source::Generated && previous.is_empty() {
            return Err(StoreError::Unusable {
                path: dir.join(SEAL_KEY),
                what: "the key that decrypts the replicated log is missing",
                remedy: "if the key is a systemd credential, pass it to this program (see docs/security.md); \
                    otherwise replace this member with a new member that has a new ID (`holdfast cluster replace`)",
            });
        }
        Ok(Self { dir: dir.to_owned(), source, current, previous })
    }

    pub(super) fn wal_key(&self) -> WalKey {
        self.previous.iter().fold(WalKey::new(&self.current), |key, it| key.replacing(it))
    }

    /// Stores a generated key. This must precede the first write under that key.
    pub(super) fn save(&self) -> Result<(), StoreError> {
        if self.source != Source::Generated {
            return Ok(());
        }
        let path = self.dir.join(SEAL_KEY);
        if path.exists() {
            let renamed = fs::rename(&path, self.dir.join(PREVIOUS));
            renamed.and_then(|()| durable::sync_dir(&self.dir)).map_err(StoreError::io(&path))?;
        }
        write_durably(&self.dir, SEAL_KEY, &*self.current)
    }

    /// Returns the member's recipient seed, unless the directory has none yet.
    pub(super) fn recipient_seed(&self) -> Result<Option<Key>, StoreError> {
        let path = self.dir.join(RECIPIENT_KEY);
        let Some(bytes) = read(&path)? else { return Ok(None) };
        let open = |key: &Key| {
            let (nonce, rest) = bytes.split_first_chunk()?;
            let (sealed, tag) = rest.split_last_chunk()?;
            let mut seed: Key = Zeroizing::new(sealed.try_into().ok()?);
            AeadKey::aes_256(key)
                .open_one(nonce, RECIPIENT_KEY.as_bytes(), &mut *seed, tag)
                .ok()?;
            Some(seed)
        };
        let seed = [&self.current].into_iter().chain(&self.previous).find_map(open);
        seed.map(Some).ok_or(StoreError::damaged(path, "the file is corrupt, or has another key"))
    }

    /// Stores the recipient seed under the current key, and returns it. A missing seed is created.
    pub(super) fn seal_recipient_seed(&self) -> Result<Key, StoreError> {
        let seed = match self.recipient_seed()? {
            Some(seed) if self.previous.is_empty() => return Ok(seed),
            Some(seed) => seed,
            None => random()?,
        };
        let (mut nonce, mut sealed) = ([0; 12], seed.clone());
        let failed = |error: String| StoreError::io(&self.dir)(io::Error::other(error));
        getrandom::fill(&mut nonce).map_err(|it| failed(it.to_string()))?;
        let tag = AeadKey::aes_256(&self.current)
            .seal_one(&nonce, RECIPIENT_KEY.as_bytes(), &mut *sealed)
            .map_err(|it| failed(it.to_string()))?;
        write_durably(&self.dir, RECIPIENT_KEY, &[&nonce[..], &*sealed, &tag].concat())?;
        Ok(seed)
    }

    /// Deletes the files of the replaced keys, once no other file needs them.
    pub(super) fn retire_previous(self) -> Result<(), StoreError> {
        if self.previous.is_empty() {
            return Ok(());
        }
        let replaced = (self.source == Source::Credential).then_some(SEAL_KEY);
        for path in replaced.into_iter().chain([REQUEST, PREVIOUS]).map(|name| self.dir.join(name))
        {
            if path.exists() {
                fs::remove_file(&path).map_err(StoreError::io(&path))?;
            }
        }
        durable::sync_dir(&self.dir).map_err(StoreError::io(&self.dir))
    }
}

fn read(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, StoreError> {
    match read_plain(path, STATE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(|it| Some(Zeroizing::new(it))).map_err(StoreError::io(path)),
    }
}

fn read_key(path: PathBuf, remedy: &'static str) -> Result<Option<Key>, StoreError> {
    let key = read(&path)?.map(|bytes| <[u8; 32]>::try_from(&bytes[..]).map(Zeroizing::new));
    let what = "the key file is corrupt (expected 32 bytes)";
    key.transpose().map_err(|_| StoreError::Unusable { path, what, remedy })
}
