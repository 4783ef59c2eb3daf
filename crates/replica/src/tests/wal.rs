//! Tests of the write-ahead log: round trips, torn writes and corruption of every byte.

use crate::EntryKind;
use crate::testing::{Disk, Prng};
use crate::wal::{WalError, WalKey, WalWriter, recover, segment_name, snapshot_name};
use crate::{Checkpoint, HardState, LogEntry, Recovered, SnapshotImage, WriteBatch};
use proptest::prelude::*;
use zeroize::Zeroizing;

const KEY: [u8; 32] = [7; 32];

fn key() -> WalKey {
    WalKey::new(&KEY)
}

fn entry(index: u64, term: u64, len: usize) -> LogEntry {
    LogEntry { term, index, kind: EntryKind::Command, data: vec![index as u8; len].into() }
}

fn batch(number: u64, entries: Vec<LogEntry>, commit: u64) -> WriteBatch {
    let hard_state = Some(HardState { term: 3, vote: 2, commit });
    WriteBatch { number, must_sync: true, checkpoint: None, entries, hard_state }
}

/// Recovers the write-ahead log on `disk` and starts a writer whose nonces derive from `seed`.
fn begin(disk: &mut Disk, seed: u8) -> WalWriter {
    let recovery = recover(&key(), &disk.files()).unwrap();
    let (writer, ops) = WalWriter::start(key(), [seed; 32], &recovery).unwrap();
    ops.into_iter().for_each(|op| disk.perform(op));
    writer
}

fn store(disk: &mut Disk, writer: &mut WalWriter, batch: &WriteBatch) {
    writer.write(batch).unwrap().into_iter().for_each(|op| disk.perform(op));
}

fn recovered(disk: &Disk) -> Recovered {
    recover(&key(), &disk.files()).unwrap().recovered
}

#[test]
fn wal_recovery_from_an_empty_disk_gives_an_empty_log() {
    assert_eq!(recovered(&Disk::default()), Recovered::default());
}

#[test]
fn wal_recovers_stored_entries_and_raft_hard_state() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    store(&mut disk, &mut writer, &batch(1, vec![entry(1, 1, 0), entry(2, 1, 300)], 1));
    store(&mut disk, &mut writer, &batch(2, vec![entry(3, 2, 5)], 3));
    let found = recovered(&disk);
    assert_eq!(found.entries, [entry(1, 1, 0), entry(2, 1, 300), entry(3, 2, 5)]);
    assert_eq!(found.hard_state, HardState { term: 3, vote: 2, commit: 3 });
    assert_eq!(found.snapshot, None);
}

#[test]
fn conflicting_wal_entry_replaces_the_stored_entry_and_all_later_ones() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    let first = (1..=5).map(|index| entry(index, 1, 9)).collect();
    store(&mut disk, &mut writer, &batch(1, first, 1));
    store(&mut disk, &mut writer, &batch(2, vec![entry(3, 2, 9)], 1));
    assert_eq!(recovered(&disk).entries, [entry(1, 1, 9), entry(2, 1, 9), entry(3, 2, 9)]);
}

#[test]
fn a_restart_begins_a_new_wal_segment_and_deletes_the_old_one() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    store(&mut disk, &mut writer, &batch(1, vec![entry(1, 1, 9)], 1));
    let before = recovered(&disk);
    let mut writer = begin(&mut disk, 2);
    assert_eq!(disk.files().len(), 1);
    assert_eq!(recovered(&disk), before);
    store(&mut disk, &mut writer, &batch(1, vec![entry(2, 3, 9)], 2));
    assert_eq!(recovered(&disk).entries, [entry(1, 1, 9), entry(2, 3, 9)]);
}

#[test]
fn wal_checkpoint_deletes_older_segments_and_snapshots() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    for round in 1..=3u64 {
        let first = round * 10 - 9;
        let entries = (first..first + 10).map(|index| entry(index, 1, 9)).collect();
        store(&mut disk, &mut writer, &batch(round * 2, entries, first + 9));
        let data = Zeroizing::new(vec![round as u8; 1_000]);
        let checkpoint = Checkpoint {
            snapshot: SnapshotImage { index: first + 7, term: 1, data: data.into() },
            hard_state: HardState { term: 3, vote: 2, commit: first + 9 },
            entries: vec![entry(first + 8, 1, 9), entry(first + 9, 1, 9)],
        };
        let batch = WriteBatch {
            number: round * 2 + 1,
            must_sync: false,
            checkpoint: Some(checkpoint),
            entries: Vec::new(),
            hard_state: None,
        };
        store(&mut disk, &mut writer, &batch);
    }
    let names: Vec<_> = disk.files().iter().map(|file| file.name.to_owned()).collect();
    assert_eq!(names, [segment_name(4), snapshot_name(28)]);
    let found = recovered(&disk);
    assert_eq!(found.entries, [entry(29, 1, 9), entry(30, 1, 9)]);
    assert_eq!(*found.snapshot.unwrap().data, [3; 1_000]);
    assert_eq!(found.hard_state.commit, 30);
}

#[test]
fn full_wal_segments_rotate_and_a_missing_segment_is_detected() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    for index in 1..=40 {
        store(&mut disk, &mut writer, &batch(index, vec![entry(index, 1, 1 << 20)], index));
    }
    let files = disk.files();
    assert_eq!(files.len(), 3, "40 MiB in segments of 16");
    assert_eq!(recovered(&disk).entries.len(), 40);
    let middle = files[1].name.to_owned();
    let without_middle: Vec<_> =
        disk.files().into_iter().filter(|file| file.name != middle).collect();
    assert_eq!(recover(&key(), &without_middle).unwrap_err(), WalError::Missing(middle));
}

#[test]
fn wal_recovery_with_the_wrong_key_fails() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    store(&mut disk, &mut writer, &batch(1, vec![entry(1, 1, 9)], 1));
    let other = recover(&WalKey::new(&[8; 32]), &disk.files());
    assert!(matches!(other, Err(WalError::DecryptionFailed { .. })), "{other:?}");
}

#[test]
fn wal_payloads_are_encrypted_on_disk() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    let secret = b"the salt and the key of a child sa";
    let entry =
        LogEntry { term: 1, index: 1, kind: EntryKind::Command, data: secret.to_vec().into() };
    store(&mut disk, &mut writer, &batch(1, vec![entry], 1));
    for file in disk.files() {
        assert!(!file.bytes.windows(8).any(|window| secret.starts_with(window)));
    }
}

/// Returns a test disk with one write-ahead log segment of three batches (two records each), and
/// the offsets at which the batches end.
fn small_log() -> (Disk, Vec<usize>) {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    let mut ends = vec![disk.len_bytes()];
    for index in 1..=3 {
        store(&mut disk, &mut writer, &batch(index, vec![entry(index, 1, 20)], index));
        ends.push(disk.len_bytes());
    }
    (disk, ends)
}

#[test]
fn wal_truncated_at_any_byte_recovers_the_complete_records() {
    let (disk, ends) = small_log();
    let name = segment_name(1);
    for len in 0..disk.len_bytes() {
        let mut cut = disk.clone();
        cut.bytes_mut(&name).unwrap().truncate(len);
        let whole_batches = ends.iter().filter(|end| **end <= len).count().saturating_sub(1);
        let recovery = recover(&key(), &cut.files()).unwrap();
        let entries = recovery.recovered.entries.len();
        // A batch's entry may be complete while the hard state after it is not.
        assert!((whole_batches..=whole_batches + 1).contains(&entries), "{len}: {entries}");
        let begins = ends.contains(&len);
        if recovery.torn_tail.is_none() {
            assert!(begins || entries == whole_batches + 1 || len < ends[0], "{len}");
        }
        // The member can restart from the truncated log.
        begin(&mut cut, 9);
        assert_eq!(recovered(&cut).entries.len(), entries, "{len}");
    }
}

#[test]
fn corrupt_byte_fails_wal_recovery_unless_it_is_in_the_last_record() {
    let (disk, _) = small_log();
    let name = segment_name(1);
    let len = disk.len_bytes();
    // The last record is the third batch's hard state, which holds three numbers.
    let last_record = len - (16 + 24 + 16 + 4);
    for at in 0..len {
        for flip in [0x01, 0x80, 0xff] {
            let mut damaged = disk.clone();
            damaged.bytes_mut(&name).unwrap()[at] ^= flip;
            match recover(&key(), &damaged.files()) {
                Ok(recovery) => {
                    assert!(at >= last_record, "byte {at} was not noticed");
                    let torn = recovery.torn_tail.expect("reported");
                    assert_eq!((torn.segment.as_str(), torn.offset), (&*name, last_record as u64));
                    assert_eq!(torn.bytes, (len - last_record) as u64);
                }
                Err(
                    WalError::Damaged { file, offset, .. }
                    | WalError::DecryptionFailed { file, offset },
                ) => {
                    assert!(at < last_record, "byte {at}");
                    assert_eq!(file, name);
                    assert!(offset <= at as u64, "byte {at} reported at {offset}");
                }
                Err(other) => assert!(at < 36, "byte {at}: {other}"),
            }
        }
    }
}

#[test]
fn wal_truncation_before_the_last_segment_is_reported_as_corruption() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    for index in 1..=17 {
        store(&mut disk, &mut writer, &batch(index, vec![entry(index, 1, 1 << 20)], index));
    }
    assert_eq!(disk.files().len(), 2);
    let first = segment_name(1);
    let len = disk.bytes_mut(&first).unwrap().len();
    disk.bytes_mut(&first).unwrap().truncate(len - 1);
    let refused = recover(&key(), &disk.files()).unwrap_err();
    assert!(matches!(&refused, WalError::Damaged { file, .. } if *file == first), "{refused}");
}

#[test]
fn wal_recovery_refuses_a_damaged_or_missing_snapshot() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    let data = Zeroizing::new(vec![9; 100]);
    let checkpoint = Checkpoint {
        snapshot: SnapshotImage { index: 5, term: 1, data: data.into() },
        hard_state: HardState { term: 1, vote: 0, commit: 5 },
        entries: Vec::new(),
    };
    let batch = WriteBatch {
        number: 1,
        must_sync: true,
        checkpoint: Some(checkpoint),
        entries: Vec::new(),
        hard_state: None,
    };
    store(&mut disk, &mut writer, &batch);
    let name = snapshot_name(5);
    for at in 0..disk.bytes_mut(&name).unwrap().len() {
        let mut damaged = disk.clone();
        damaged.bytes_mut(&name).unwrap()[at] ^= 0x40;
        let refused = recover(&key(), &damaged.files());
        assert!(matches!(refused, Err(WalError::Damaged { .. })), "byte {at}: {refused:?}");
    }
    let without: Vec<_> = disk.files().into_iter().filter(|file| file.name != name).collect();
    assert_eq!(recover(&key(), &without).unwrap_err(), WalError::Missing(name.clone()));
    let alone: Vec<_> = disk.files().into_iter().filter(|file| file.name == name).collect();
    assert!(matches!(recover(&key(), &alone), Err(WalError::Missing(_))));
}

#[test]
fn wal_loses_nothing_in_a_crash_between_any_two_file_operations_of_startup_or_compaction() {
    let mut disk = Disk::default();
    let mut writer = begin(&mut disk, 1);
    store(&mut disk, &mut writer, &batch(1, vec![entry(1, 1, 9), entry(2, 1, 9)], 2));
    let data = Zeroizing::new(vec![1; 10]);
    let checkpoint = Checkpoint {
        snapshot: SnapshotImage { index: 1, term: 1, data: data.into() },
        hard_state: HardState { term: 3, vote: 2, commit: 2 },
        entries: vec![entry(2, 1, 9)],
    };
    let batch = WriteBatch {
        number: 2,
        must_sync: true,
        checkpoint: Some(checkpoint),
        entries: Vec::new(),
        hard_state: None,
    };
    let recovery = recover(&key(), &disk.files()).unwrap();
    let (_, of_start) = WalWriter::start(key(), [2; 32], &recovery).unwrap();
    let of_checkpoint = writer.write(&batch).unwrap();
    for ops in [of_start, of_checkpoint] {
        for done in 0..=ops.len() {
            let mut crashed = disk.clone();
            ops.iter().take(done).cloned().for_each(|op| crashed.perform(op));
            let found = recovered(&crashed);
            assert_eq!(found.entries.last(), Some(&entry(2, 1, 9)), "{done} steps");
            assert_eq!(found.hard_state.commit, 2, "{done} steps");
            // Nothing is lost either if the new file was only partly written.
            if let Some(crate::wal::FileOp::Create { name, bytes }) = ops.get(done) {
                for len in 0..bytes.len() {
                    let mut torn = crashed.clone();
                    let bytes = bytes[..len].to_vec();
                    torn.perform(crate::wal::FileOp::Create { name: name.clone(), bytes });
                    assert_eq!(recovered(&torn).entries.len(), 2, "{len} bytes of {name}");
                    begin(&mut torn, 3);
                    assert_eq!(recovered(&torn).entries.len(), 2, "{len} bytes of {name}");
                }
            }
        }
    }
}

#[test]
fn crash_during_the_first_start_recovers_an_empty_wal() {
    let recovery = recover(&key(), &[]).unwrap();
    let (_, ops) = WalWriter::start(key(), [1; 32], &recovery).unwrap();
    let [crate::wal::FileOp::Create { name, bytes }] = ops.as_slice() else {
        panic!("one file: {ops:?}")
    };
    for len in 0..bytes.len() {
        let mut disk = Disk::default();
        let bytes = bytes[..len].to_vec();
        disk.perform(crate::wal::FileOp::Create { name: name.clone(), bytes });
        assert_eq!(recovered(&disk), Recovered::default(), "{len} bytes");
        begin(&mut disk, 2);
        assert_eq!(recovered(&disk), Recovered::default(), "{len} bytes");
    }
}

proptest! {
    #[test]
    fn wal_recovery_rejects_random_bytes_without_panicking(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        of_snapshot in any::<bool>(),
    ) {
        let name = if of_snapshot { snapshot_name(1) } else { segment_name(2) };
        let mut disk = Disk::default();
        disk.perform(crate::wal::FileOp::Create { name, bytes });
        prop_assert!(recover(&key(), &disk.files()).is_err());
    }

    #[test]
    fn wal_keeps_every_synced_batch_after_a_random_crash(seed in any::<u64>()) {
        let mut prng = Prng::new(seed);
        let mut disk = Disk::default();
        let mut writer = begin(&mut disk, 1);
        let mut synced = 0;
        for number in 1..=prng.between(1, 30) {
            let len = prng.between(0, 2_000) as usize;
            let mut ops = writer.write(&batch(number, vec![entry(number, 1, len)], 0)).unwrap();
            if prng.chance(500) {
                synced = number;
            } else {
                ops.pop();
            }
            ops.into_iter().for_each(|op| disk.perform(op));
        }
        disk.crash(&mut prng);
        let found = recovered(&disk).entries.len() as u64;
        prop_assert!(found >= synced, "{found} of {synced}");
    }
}
