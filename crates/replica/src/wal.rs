//! The write-ahead log (WAL): an encrypted, checksummed file format and its recovery.
//!
//! The module does no I/O. It works on file names and bytes, and the caller creates, appends to,
//! syncs and deletes the files.
//!
//! The log consists of a snapshot file and of segments, of which the newest is appended to. A
//! segment is a header followed by records. `docs/contributing/formats.md` has the layouts.
//!
//! * Each payload is encrypted with AES-256-GCM under a key that never leaves this member. The
//!   nonce consists of the segment's random number and the record's count, so it repeats only if
//!   two segments get the same 64 random bits. The segment header and the record header are
//!   authenticated as associated data.
//! * `chain` is a running CRC-32C from the start of the log. It continues across records and
//!   segments, so a segment from another log is detected. It distinguishes corruption from a torn
//!   write without using the key.
//! * A **checkpoint** segment restarts the log. It names a snapshot and holds all later entries,
//!   followed by an end marker. Every process start and every compaction writes a checkpoint. Older
//!   files are deleted after it is synced. A checkpoint without its end marker is ignored.
//! * Only the last write can be **torn**. A truncated or invalid record in the last segment, with
//!   no intact record after it, is dropped and reported. Any other invalid data is **corruption**:
//!   [`recover()`] fails and names the segment and offset, because a member that lost synced
//!   entries must not vote.

mod record;
mod recover;
mod snapshot_file;
#[cfg(test)]
pub(crate) mod test_support;
mod writer;

pub use recover::{NamedBytes, Recovery, TornTail, recover};
pub use writer::{FileOp, SnapshotTask, WalWriter};

use holdfast_crypto::aead::AeadKey;

/// The size in bytes at which a new segment file of the write-ahead log is started. It bounds the
/// amount that a restart maps and reads at once.
pub const SEGMENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The member-local key that encrypts the log and the snapshots. It is zeroized on drop.
pub struct WalKey(AeadKey, Vec<Self>);

impl WalKey {
    /// Creates the write-ahead log's encryption key from 256 bits, which must be random and must
    /// not be used for anything else.
    #[must_use]
    pub fn new(key: &[u8; 32]) -> Self {
        Self(AeadKey::aes_256(key), Vec::new())
    }

    /// Adds a key that this key replaces. [`recover()`] accepts each file under either key, so a
    /// rotation may be interrupted anywhere, and [`WalWriter::start`] encrypts all files again.
    #[must_use]
    pub fn replacing(mut self, previous: &[u8; 32]) -> Self {
        self.1.push(Self::new(previous));
        self
    }

    /// Decodes a file with this key, or else with one of the keys that it replaces.
    fn decode<T>(&self, decode: impl Fn(&Self) -> Result<T, WalError>) -> Result<T, WalError> {
        self.1.iter().fold(decode(self), |result, previous| match result {
            Err(WalError::DecryptionFailed { .. }) => decode(previous),
            result => result,
        })
    }
}

impl std::fmt::Debug for WalKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WalKey")
    }
}

/// An error in reading or writing the write-ahead log. The first four variants need operator
/// action; none is ever repaired silently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// The write-ahead log is corrupt in the middle, or lacks more at its end than a torn write
    /// explains.
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged {
        /// The name of the affected file of the write-ahead log.
        file: String,
        /// The byte offset of the corruption in the write-ahead log file.
        offset: u64,
        /// The description of the integrity check that the write-ahead log file failed.
        what: &'static str,
    },
    /// The checksums of a write-ahead log file match, but decryption fails: the key is wrong, or
    /// the bytes were forged.
    #[error(
        "{file} cannot be decrypted at byte {offset}: the file was written with a different key, or it was tampered with"
    )]
    DecryptionFailed {
        /// The name of the affected file of the write-ahead log.
        file: String,
        /// The byte offset in the write-ahead log file at which decryption failed.
        offset: u64,
    },
    /// A file or another part of the write-ahead log is missing.
    #[error("{0} is missing")]
    Missing(String),
    /// The write-ahead log file was written by a newer release.
    #[error("{file} has format {found}, which only a newer release can read: upgrade this member")]
    Newer {
        /// The name of the affected file of the write-ahead log.
        file: String,
        /// The format version that the write-ahead log file states.
        found: u8,
    },
    /// The data exceeds a size limit of the write-ahead log's file format.
    #[error("{0} is too large to store")]
    TooLarge(&'static str),
    /// A snapshot from the leader is corrupt or incompatible with this release.
    #[error("the leader's snapshot cannot be read: {0}")]
    Unreadable(holdfast_cluster::CodecError),
}

/// Returns the file name of a write-ahead log segment.
#[must_use]
pub fn segment_name(number: u64) -> String {
    format!("log-{number:016x}.hfl")
}

/// Returns the file name of the snapshot that ends with entry `index`.
#[must_use]
pub fn snapshot_name(index: u64) -> String {
    format!("snapshot-{index:016x}.hfs")
}

/// Returns whether a file name belongs to the write-ahead log. The data directory also holds other
/// files.
#[must_use]
pub fn is_wal_file(name: &str) -> bool {
    segment_number(name).is_some() || snapshot_index(name).is_some()
}

fn segment_number(name: &str) -> Option<u64> {
    parse_name(name, "log-", ".hfl")
}

fn snapshot_index(name: &str) -> Option<u64> {
    parse_name(name, "snapshot-", ".hfs")
}

fn parse_name(name: &str, prefix: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    let lower_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if digits.len() != 16 || !digits.bytes().all(lower_hex) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_file_names_round_trip_and_other_names_are_ignored() {
        assert_eq!(segment_number(&segment_name(0x1f)), Some(0x1f));
        assert_eq!(snapshot_index(&snapshot_name(u64::MAX)), Some(u64::MAX));
        for outsider in ["log-1.hfl", "log-00000000000000zz.hfl", "snapshot-0.tmp", "incarnation"] {
            assert!(!is_wal_file(outsider), "{outsider}");
        }
    }
}
