//! Recovers a replica's persistent state from the log files.

use super::record::{HEADER_LEN, Record, Scan, SegmentKind, scan};
use super::{
    WalError, WalKey, segment_name, segment_number, snapshot_file, snapshot_index, snapshot_name,
};
use crate::output::{HardState, LogEntry, Recovered};
use std::collections::{BTreeMap, BTreeSet};

/// The name and contents of a file in the data directory, as input to the recovery of the
/// write-ahead log.
#[derive(Clone, Copy, Debug)]
pub struct NamedBytes<'a> {
    /// The name of the log or snapshot file, without the directory.
    pub name: &'a str,
    /// The contents of the log or snapshot file.
    pub bytes: &'a [u8],
}

/// An incomplete write at the end of the write-ahead log, which recovery discarded. Nothing in it
/// was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The file name of the log segment that ends in an incomplete write.
    pub segment: String,
    /// The offset at which the intact part of the log segment ends.
    pub offset: u64,
    /// The number of bytes that recovery discarded from the end of the write-ahead log.
    pub bytes: u64,
}

/// The result of recovering the write-ahead log from disk at startup.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// The Raft state, read from disk, that the replica starts from.
    pub recovered: Recovered,
    /// The incomplete write that recovery discarded from the end of the write-ahead log, if any,
    /// for the event log.
    pub torn_tail: Option<TornTail>,
    /// The number of the next write-ahead log segment, never used before.
    pub(super) next_segment: u64,
    /// The names of all existing write-ahead log and snapshot files.
    pub(super) files: BTreeSet<String>,
}

/// Reads the log from the data directory's files for which [`super::is_wal_file`] is true. If there
/// are no such files, the log is empty.
///
/// # Errors
/// Returns a [`WalError`] that names the invalid file and offset. Nothing is modified.
pub fn recover(key: &WalKey, files: &[NamedBytes<'_>]) -> Result<Recovery, WalError> {
    let segments = numbered(files, segment_number);
    let snapshots = numbered(files, snapshot_index);
    let named = segments.keys().map(|number| segment_name(*number));
    let mut recovery = Recovery {
        next_segment: segments.last_key_value().map_or(1, |(last, _)| last.saturating_add(1)),
        files: named.chain(snapshots.keys().map(|index| snapshot_name(*index))).collect(),
        ..Recovery::default()
    };
    let Some(chosen) = choose_segments(key, &segments, &mut recovery.torn_tail)? else {
        return match snapshots.last_key_value() {
            Some(_) => {
                Err(WalError::Missing("the replicated log that belongs to the snapshot".to_owned()))
            }
            None => Ok(recovery),
        };
    };
    let (begin, recovered) = replay(chosen)?;
    recovery.recovered = recovered;
    if begin.0 > 0 {
        let name = snapshot_name(begin.0);
        let bytes = snapshots.get(&begin.0).ok_or(WalError::Missing(name))?;
        recovery.recovered.snapshot =
            Some(key.decode(|key| snapshot_file::decode(key, begin.0, begin.1, bytes))?);
    }
    Ok(recovery)
}

fn numbered<'a>(
    files: &[NamedBytes<'a>],
    number: impl Fn(&str) -> Option<u64>,
) -> BTreeMap<u64, &'a [u8]> {
    files.iter().filter_map(|file| Some((number(file.name)?, file.bytes))).collect()
}

/// Returns the write-ahead log's newest complete checkpoint and the segments that continue it, or
/// `None` if nothing was ever stored. All are intact, except that the last may have a torn end.
fn choose_segments(
    key: &WalKey,
    segments: &BTreeMap<u64, &[u8]>,
    torn: &mut Option<TornTail>,
) -> Result<Option<Vec<Scan>>, WalError> {
    // Scan backwards. Only the last segment may be torn.
    let mut chosen: Vec<Scan> = Vec::new();
    for (number, bytes) in segments.iter().rev() {
        let name = segment_name(*number);
        let last = chosen.is_empty();
        if last && was_never_begun(bytes) {
            note_torn(torn, name, 0, bytes.len());
            continue;
        }
        let scan = key.decode(|key| scan(&name, bytes, key))?;
        check_neighbour(&name, *number, &scan, chosen.last())?;
        if let Some(offset) = scan.broken_at {
            if !last || scan.has_later_header {
                let what = "a record fails its integrity check";
                return Err(WalError::Damaged { file: name, offset: offset as u64, what });
            }
            note_torn(torn, name, offset, bytes.len());
        }
        let begins = scan.header.kind == SegmentKind::Checkpoint;
        if begins && !is_complete(&scan) && last {
            // The process crashed while writing this checkpoint, so the older files still exist.
            continue;
        }
        chosen.push(scan);
        if begins {
            chosen.reverse();
            return Ok(Some(chosen));
        }
    }
    // No complete checkpoint was found. That is expected if the member never finished its first
    // start, in which case segment 1 still exists. Otherwise older files were deleted after a
    // checkpoint was synced, and that checkpoint is now corrupt.
    let oldest = segments.first_key_value().map_or(1, |(number, _)| *number);
    if oldest == 1 && chosen.is_empty() {
        return Ok(None);
    }
    Err(WalError::Missing(format!("the beginning of the log before {}", segment_name(oldest))))
}

fn was_never_begun(bytes: &[u8]) -> bool {
    bytes.len() < HEADER_LEN
}

fn is_complete(scan: &Scan) -> bool {
    scan.records.contains(&Record::CheckpointEnd)
}

fn note_torn(torn: &mut Option<TornTail>, segment: String, offset: usize, len: usize) {
    let bytes = len.saturating_sub(offset) as u64;
    torn.get_or_insert(TornTail { segment, offset: offset as u64, bytes });
}

fn check_neighbour(
    name: &str,
    number: u64,
    scan: &Scan,
    next: Option<&Scan>,
) -> Result<(), WalError> {
    let damaged = |what| Err(WalError::Damaged { file: name.to_owned(), offset: 0, what });
    if scan.header.number != number {
        return damaged("the sequence number in the log file does not match the file's name");
    }
    let Some(next) = next else { return Ok(()) };
    if Some(next.header.number) != number.checked_add(1) {
        return Err(WalError::Missing(segment_name(number.saturating_add(1))));
    }
    if next.header.kind == SegmentKind::Continuation && next.header.chain != scan.chain {
        return damaged("the next log file does not start where this log file ends");
    }
    Ok(())
}

/// Replays the write-ahead log records in order. Returns the index and term of the starting
/// snapshot, and the recovered log.
fn replay(segments: Vec<Scan>) -> Result<((u64, u64), Recovered), WalError> {
    let mut begin = (0, 0);
    let mut entries: Vec<LogEntry> = Vec::new();
    let mut hard_state = HardState::default();
    for scan in segments {
        let file = segment_name(scan.header.number);
        let gap =
            || WalError::Damaged { file: file.clone(), offset: 0, what: "entries are missing" };
        for record in scan.records {
            match record {
                Record::HardState(state) => hard_state = state,
                Record::CheckpointStart { index, term } => begin = (index, term),
                Record::CheckpointEnd => {}
                Record::Entry(entry) => {
                    let kept = entry.index.checked_sub(begin.0 + 1).ok_or_else(gap)?;
                    let kept = usize::try_from(kept).map_err(|_| gap())?;
                    if kept > entries.len() {
                        return Err(gap());
                    }
                    entries.truncate(kept);
                    entries.push(entry);
                }
            }
        }
    }
    let last = begin.0 + entries.len() as u64;
    let last_term = entries.last().map_or(begin.1, |entry| entry.term);
    if hard_state.term < last_term {
        // A torn write lost the hard state that followed the entries. No vote is lost, because
        // nothing in that term was answered before the hard state was stored.
        hard_state = HardState { term: last_term, vote: 0, commit: hard_state.commit };
    }
    if hard_state.commit > last {
        let what =
            format!("committed log entry {} (the log ends at entry {last})", hard_state.commit);
        return Err(WalError::Missing(what));
    }
    Ok((begin, Recovered { hard_state, snapshot: None, entries, recipient_key: None }))
}
