//! Lets tests read the decrypted content of single files of the write-ahead log.

use super::record::{self, Record, take};
use super::snapshot_file::{MAGIC, decode};
use super::{NamedBytes, WalError, WalKey, segment_number};
use crate::output::SnapshotImage;

/// Decrypts all entries or the snapshot in one file of the write-ahead log. This is what an
/// attacker with the key could read.
pub(crate) fn open_everything(key: &WalKey, file: &NamedBytes<'_>) -> Vec<u8> {
    if segment_number(file.name).is_some() {
        let scan = record::scan(file.name, file.bytes, key).expect("a segment that opens");
        let entries = scan.records.into_iter().filter_map(|record| match record {
            Record::Entry(entry) => Some(entry.data.to_vec()),
            _ => None,
        });
        return entries.flatten().collect();
    }
    let image = decode_any(key, file.name, file.bytes).expect("a snapshot that opens");
    image.data.to_vec()
}

/// Decodes a Raft snapshot file, taking its index and term from its own header.
fn decode_any(key: &WalKey, name: &str, bytes: &[u8]) -> Result<SnapshotImage, WalError> {
    let number = |at: usize| bytes.get(at..at + 8).and_then(|mut slice| take(&mut slice));
    let cut_off =
        || WalError::Damaged { file: name.to_owned(), offset: 0, what: "the header is truncated" };
    let index = u64::from_le_bytes(number(MAGIC.len() + 1).ok_or_else(cut_off)?);
    let term = u64::from_le_bytes(number(MAGIC.len() + 9).ok_or_else(cut_off)?);
    decode(key, index, term, bytes)
}
