//! Converts write batches to file operations.

use super::record::{Header, Record, SegmentKind, SegmentWriter, padded};
use super::{
    Recovery, SEGMENT_BYTES_MAX, WalError, WalKey, segment_name, snapshot_file, snapshot_name,
};
use crate::output::{Checkpoint, HardState, LogEntry, SnapshotImage, WriteBatch};
use holdfast_crypto::aead::AeadKey;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A file operation that the write-ahead log asks its caller to perform. All operations must be
/// performed, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    /// Create a write-ahead log file that does not exist, with these bytes; sync it and its
    /// directory.
    Create {
        /// The name of the log segment file to create, relative to the data directory.
        name: String,
        /// The initial contents of the new log segment file.
        bytes: Vec<u8>,
    },
    /// Replace a write-ahead log file atomically: write it under another name, sync it, rename it
    /// to `name`, sync the directory.
    Replace {
        /// The name of the file to replace atomically, relative to the data directory.
        name: String,
        /// The complete contents of the write-ahead log file that is replaced atomically.
        bytes: Vec<u8>,
    },
    /// Append to a write-ahead log file made by `Create`; no sync yet.
    Append {
        /// The name of the log segment file to append to, relative to the data directory.
        name: String,
        /// The bytes to append to the log segment file.
        bytes: Vec<u8>,
    },
    /// Sync the appended data to disk. Consecutive syncs of one file may be merged.
    Sync {
        /// The name of the log segment file to sync, relative to the data directory.
        name: String,
    },
    /// Delete a write-ahead log file. A missing file is not an error.
    Delete {
        /// The name of the log or snapshot file to delete, relative to the data directory.
        name: String,
    },
}

/// The write-ahead log's encoder, which turns batches of Raft writes into file operations. Each
/// process creates one from the recovered log.
pub struct WalWriter {
    key: Arc<WalKey>,
    entropy: Entropy,
    segment: SegmentWriter,
    /// The names of the write-ahead log's segment and snapshot files that the next checkpoint
    /// supersedes.
    files: BTreeSet<String>,
}

impl std::fmt::Debug for WalWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalWriter").field("segment", &self.segment.number()).finish_non_exhaustive()
    }
}

impl WalWriter {
    /// Starts a new write-ahead log segment that contains the whole recovered log, and deletes
    /// older files.
    ///
    /// `seed` must be fresh random bytes for each process, because the nonces are derived from it.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`] if a record does not fit the format.
    pub fn start(
        mut key: WalKey,
        seed: [u8; 32],
        recovery: &Recovery,
    ) -> Result<(Self, Vec<FileOp>), WalError> {
        let recovered = &recovery.recovered;
        let mut entropy = Entropy::new(&seed);
        let mut bytes = Vec::new();
        let header = Header {
            number: recovery.next_segment,
            random: entropy.eight()?,
            chain: 0,
            kind: SegmentKind::Checkpoint,
        };
        let segment = SegmentWriter::begin(header, &mut bytes);
        let is_new_key = !std::mem::take(&mut key.1).is_empty();
        let (key, files) = (Arc::new(key), recovery.files.clone());
        let mut writer = Self { key, entropy, segment, files };
        let snapshot = recovered.snapshot.as_ref();
        writer.push_checkpoint(snapshot, &recovered.entries, recovered.hard_state, &mut bytes)?;
        let keep = snapshot.map(|image| snapshot_name(image.index));
        let mut ops = vec![FileOp::Create { name: segment_name(recovery.next_segment), bytes }];
        ops.extend(writer.retire_files(keep));
        if let Some(image) = snapshot.filter(|_| is_new_key) {
            ops.push(writer.snapshot_task(image)?.seal()?);
        }
        Ok((writer, ops))
    }

    /// Returns the file operations that store a batch of Raft writes in the write-ahead log. The
    /// batch is stored once the last operation is done.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`] if a record does not fit the format, or
    /// [`WalError::Unreadable`] if a snapshot from the leader cannot be decoded. Nothing can be
    /// stored in either case.
    pub fn write(&mut self, batch: &WriteBatch) -> Result<Vec<FileOp>, WalError> {
        let mut ops = Vec::new();
        if let Some(checkpoint) = &batch.checkpoint {
            ops.push(self.snapshot_task(&checkpoint.snapshot)?.seal()?);
            ops.extend(self.write_checkpoint_after_snapshot(checkpoint)?);
        }
        let hard_state = batch.hard_state.map(Record::HardState);
        let records = batch.entries.iter().cloned().map(Record::Entry).chain(hard_state);
        let mut bytes = Vec::new();
        for record in records {
            self.segment.push(&self.key, &record, &mut bytes)?;
            if self.segment.len >= SEGMENT_BYTES_MAX {
                self.append(&mut bytes, &mut ops);
                self.rotate(&mut ops)?;
            }
        }
        self.append(&mut bytes, &mut ops);
        if batch.must_sync {
            ops.push(FileOp::Sync { name: segment_name(self.segment.number()) });
        }
        Ok(ops)
    }

    /// Returns a task that builds a snapshot file and can run on any thread. Call
    /// [`Self::write_checkpoint_after_snapshot`] or [`Self::supersede`] once the file is stored.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`] if no nonce can be generated.
    pub fn snapshot_task(&mut self, image: &SnapshotImage) -> Result<SnapshotTask, WalError> {
        let (key, image) = (Arc::clone(&self.key), image.clone());
        Ok(SnapshotTask { key, image, nonce: self.entropy.twelve()? })
    }

    /// Returns the file operations that store a checkpoint of the write-ahead log whose snapshot
    /// file is already stored.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`] if a record does not fit the format.
    pub fn write_checkpoint_after_snapshot(
        &mut self,
        checkpoint: &Checkpoint,
    ) -> Result<Vec<FileOp>, WalError> {
        let Checkpoint { snapshot: image, hard_state, entries } = checkpoint;
        self.files.insert(segment_name(self.segment.number()));
        let fill = |writer: &mut Self, bytes: &mut Vec<u8>| {
            writer.push_checkpoint(Some(image), entries, *hard_state, bytes)
        };
        let mut ops = Vec::new();
        self.begin_segment(SegmentKind::Checkpoint, 0, fill, &mut ops)?;
        ops.extend(self.retire_files(Some(snapshot_name(image.index))));
        Ok(ops)
    }

    /// Marks the stored snapshot at `index` as unneeded, so that the next checkpoint deletes it.
    pub fn supersede(&mut self, index: u64) {
        self.files.insert(snapshot_name(index));
    }

    fn append(&self, bytes: &mut Vec<u8>, ops: &mut Vec<FileOp>) {
        if !bytes.is_empty() {
            let name = segment_name(self.segment.number());
            ops.push(FileOp::Append { name, bytes: std::mem::take(bytes) });
        }
    }

    /// Starts the next write-ahead log segment. The full segment is synced first, because only the
    /// last segment may have a torn end.
    fn rotate(&mut self, ops: &mut Vec<FileOp>) -> Result<(), WalError> {
        let full = segment_name(self.segment.number());
        ops.push(FileOp::Sync { name: full.clone() });
        self.files.insert(full);
        self.begin_segment(SegmentKind::Continuation, self.segment.chain, |_, _| Ok(()), ops)
    }

    fn begin_segment(
        &mut self,
        kind: SegmentKind,
        chain: u32,
        fill: impl FnOnce(&mut Self, &mut Vec<u8>) -> Result<(), WalError>,
        ops: &mut Vec<FileOp>,
    ) -> Result<(), WalError> {
        let number = self.segment.number().saturating_add(1);
        let header = Header { number, random: self.entropy.eight()?, chain, kind };
        let mut bytes = Vec::new();
        self.segment = SegmentWriter::begin(header, &mut bytes);
        fill(self, &mut bytes)?;
        ops.push(FileOp::Create { name: segment_name(number), bytes });
        Ok(())
    }

    fn push_checkpoint(
        &mut self,
        snapshot: Option<&SnapshotImage>,
        entries: &[LogEntry],
        hard_state: HardState,
        bytes: &mut Vec<u8>,
    ) -> Result<(), WalError> {
        let (index, term) = snapshot.map_or((0, 0), |image| (image.index, image.term));
        self.segment.push(&self.key, &Record::CheckpointStart { index, term }, bytes)?;
        for entry in entries {
            self.segment.push(&self.key, &Record::Entry(entry.clone()), bytes)?;
        }
        self.segment.push(&self.key, &Record::HardState(hard_state), bytes)?;
        self.segment.push(&self.key, &Record::CheckpointEnd, bytes)
    }

    /// Returns the file operations that delete the write-ahead log files superseded by the latest
    /// checkpoint, except for its snapshot `keep`.
    fn retire_files(&mut self, keep: Option<String>) -> Vec<FileOp> {
        let retired = std::mem::take(&mut self.files);
        let delete = retired
            .into_iter()
            .filter(|name| Some(name) != keep.as_ref())
            .map(|name| FileOp::Delete { name })
            .collect();
        self.files.extend(keep);
        delete
    }
}

/// The slow work of encoding and encrypting a Raft snapshot for its file.
#[derive(Debug)]
pub struct SnapshotTask {
    key: Arc<WalKey>,
    image: SnapshotImage,
    nonce: [u8; 12],
}

impl SnapshotTask {
    /// Returns the index of the last Raft log entry that the snapshot covers.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.image.index
    }

    /// Encodes and encrypts the Raft snapshot, and returns the file operation that stores it. This
    /// also drops the previous in-memory snapshot. A snapshot from the leader is first decoded for
    /// the replica.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`] if the snapshot does not fit the format, or
    /// [`WalError::Unreadable`] if a snapshot from the leader cannot be decoded. Such a snapshot
    /// must not be stored, because this member could not start from it.
    pub fn seal(&self) -> Result<FileOp, WalError> {
        self.image.data.restore().map_err(WalError::Unreadable)?;
        let bytes = snapshot_file::encode(&self.key, &self.image, self.nonce)?;
        Ok(FileOp::Replace { name: snapshot_name(self.image.index), bytes })
    }
}

/// A per-process random number generator that uses the AES-256-GCM keystream of its seed.
struct Entropy {
    key: AeadKey,
    drawn: u64,
}

impl Entropy {
    fn new(seed: &[u8; 32]) -> Self {
        Self { key: AeadKey::aes_256(seed), drawn: 0 }
    }

    fn twelve(&mut self) -> Result<[u8; 12], WalError> {
        let nonce: [u8; 12] = padded(&[&self.drawn.to_le_bytes()]);
        self.drawn = self.drawn.saturating_add(1);
        let mut random = [0; 12];
        self.key
            .seal_one(&nonce, &[], &mut random)
            .map_err(|_| WalError::TooLarge("a random number"))?;
        Ok(random)
    }

    fn eight(&mut self) -> Result<[u8; 8], WalError> {
        Ok(padded(&[&self.twelve()?]))
    }
}
