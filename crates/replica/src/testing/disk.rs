//! A simulated disk that loses unsynced data in a crash.

use super::Prng;
use crate::wal::{FileOp, NamedBytes};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
struct StoredFile {
    bytes: Vec<u8>,
    synced: usize,
}

/// The simulated disk of one cluster member, with its log and snapshot files.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    files: BTreeMap<String, StoredFile>,
}

impl Disk {
    /// Performs one file operation on the simulated disk.
    pub fn perform(&mut self, op: FileOp) {
        match op {
            FileOp::Create { name, bytes } => {
                let known = self.files.contains_key(&name);
                assert!(!known, "{name} exists already");
                let synced = bytes.len();
                self.files.insert(name, StoredFile { bytes, synced });
            }
            FileOp::Replace { name, bytes } => {
                let synced = bytes.len();
                self.files.insert(name, StoredFile { bytes, synced });
            }
            FileOp::Append { name, bytes } => {
                let file = self.files.get_mut(&name).expect("appends to a file that exists");
                file.bytes.extend_from_slice(&bytes);
            }
            FileOp::Sync { name } => {
                // A checkpoint may have deleted the file in the meantime.
                if let Some(file) = self.files.get_mut(&name) {
                    file.synced = file.bytes.len();
                }
            }
            FileOp::Delete { name } => {
                self.files.remove(&name);
            }
        }
    }

    /// Simulates a power failure, which cuts each file at a random point in its unsynced part.
    pub fn crash(&mut self, prng: &mut Prng) {
        for file in self.files.values_mut() {
            let left = prng.between(file.synced as u64, file.bytes.len() as u64);
            file.bytes.truncate(left as usize);
            file.synced = file.bytes.len();
        }
    }

    /// Returns all files on the simulated disk.
    #[must_use]
    pub fn files(&self) -> Vec<NamedBytes<'_>> {
        self.files.iter().map(|(name, file)| NamedBytes { name, bytes: &file.bytes }).collect()
    }

    /// Returns the bytes of a file on the simulated disk, so that a test can corrupt them.
    pub fn bytes_mut(&mut self, name: &str) -> Option<&mut Vec<u8>> {
        self.files.get_mut(name).map(|file| &mut file.bytes)
    }

    /// Returns the total size of all files on the simulated disk in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.files.values().map(|file| file.bytes.len()).sum()
    }
}
