use super::*;
use crate::common::port_losses::{PORT_LOSSES_LEN, port_loss_names};
use holdfast_datapath::{COUNTERS_LEN, Metric};
use holdfast_ipsec::DropReason;
use std::fs;
use tempfile::TempDir;

fn segment_file() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = path_beside(&dir.path().join("holdfast.sock"));
    (dir, path)
}

fn values(reason: DropReason, packets: u64) -> [u64; COUNTERS_LEN] {
    let mut values = [0; COUNTERS_LEN];
    values[Metric::ALL.len() + reason.index()] = packets;
    values
}

fn packets(segment: &Segment, reason: DropReason) -> u64 {
    let reasons = segment.drop_reasons().reasons;
    reasons.iter().find(|found| found.name == reason.name()).unwrap().packets
}

/// Overwrites one 64-bit word of a valid statistics file, and returns the error from reading that
/// file.
fn read_with_word(at: usize, value: u64) -> String {
    let (_directory, path) = segment_file();
    Writer::create(&path, 1).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[at * WORD_BYTES..(at + 1) * WORD_BYTES].copy_from_slice(&value.to_ne_bytes());
    fs::write(&path, bytes).unwrap();
    Segment::read(&path).unwrap_err().to_string()
}

#[test]
fn statistics_file_is_named_after_the_control_socket() {
    let path = path_beside(Path::new("/run/holdfast/holdfast.sock"));
    assert_eq!(path, Path::new("/run/holdfast/holdfast.sock.stats"));
}

#[test]
fn statistics_file_reader_sums_the_counters_of_all_workers() {
    let (_directory, path) = segment_file();
    let writer = Writer::create(&path, 2).unwrap();
    let (first, last) = (DropReason::ALL[0], *DropReason::ALL.last().unwrap());
    writer.update(0, &values(first, 5));
    writer.update(1, &values(first, 7));
    assert_eq!(packets(&Segment::read(&path).unwrap(), first), 12);

    writer.update(1, &values(last, u64::MAX));
    let segment = Segment::read(&path).unwrap();
    assert_eq!((packets(&segment, first), packets(&segment, last)), (5, u64::MAX));
    assert_eq!(segment.workers, 2);
    assert_eq!(segment.process, u64::from(std::process::id()));
    assert!(segment.updated_unix_ms >= segment.created_unix_ms);
}

#[test]
fn counter_names_and_descriptions_are_read_from_the_statistics_file() {
    let (_directory, path) = segment_file();
    Writer::create(&path, 1).unwrap();
    let segment = Segment::read(&path).unwrap();
    let found = |counter: &Counter| (counter.name.clone(), counter.description.clone());
    let drops = segment.counters.iter().filter(|c| c.kind == Kind::Drop).map(found);
    let reasons = DropReason::ALL.iter().map(|r| (r.name().to_owned(), r.description()));
    let expected = reasons.chain(port_loss_names()).map(|(name, output)| (name, output.to_owned()));
    assert_eq!(drops.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    assert_eq!(segment.counters.len(), COUNTERS_LEN + PORT_LOSSES_LEN);
}

#[test]
fn statistics_file_counts_nic_frame_losses_once_regardless_of_the_number_of_workers() {
    let (_directory, path) = segment_file();
    let writer = Writer::create(&path, 2).unwrap();
    writer.update_ports(&std::array::from_fn(|at| at as u64 + 1));
    writer.update(0, &[0; COUNTERS_LEN]);
    writer.update(1, &[0; COUNTERS_LEN]);
    let counted = |(name, frames): (String, u64)| {
        let reasons = Segment::read(&path).unwrap().drop_reasons().reasons;
        assert_eq!(reasons.iter().find(|reason| reason.name == name).unwrap().packets, frames);
    };
    port_loss_names().map(|(name, _)| name).zip(1..).for_each(counted);

    let witness = Writer::create(&path, 0).unwrap();
    witness.update_ports(&[1; PORT_LOSSES_LEN]);
    assert!(Segment::read(&path).is_ok());
}

#[test]
fn statistics_update_for_an_out_of_range_worker_is_ignored() {
    let (_directory, path) = segment_file();
    let writer = Writer::create(&path, 1).unwrap();
    writer.update(1, &[1; COUNTERS_LEN]);
    let segment = Segment::read(&path).unwrap();
    assert!(segment.counters.iter().all(|counter| counter.value == 0));
}

#[test]
fn a_restart_replaces_the_statistics_file_and_the_old_writer_cannot_change_it() {
    let (_directory, path) = segment_file();
    let old = Writer::create(&path, 1).unwrap();
    let _new = Writer::create(&path, 3).unwrap();
    old.update(0, &[9; COUNTERS_LEN]);
    let segment = Segment::read(&path).unwrap();
    assert_eq!(segment.workers, 3);
    assert!(segment.counters.iter().all(|counter| counter.value == 0));
}

#[test]
fn files_that_are_not_statistics_files_are_rejected() {
    let (_directory, path) = segment_file();
    assert!(matches!(Segment::read(&path), Err(StatsError::Unreadable { .. })));
    for content in [&b""[..], b"short", b"[member]\nid = 1\ndata_dir = \"/var/lib/holdfast\"\n"] {
        fs::write(&path, content).unwrap();
        assert!(matches!(Segment::read(&path), Err(StatsError::NotASegment(_))));
    }
    assert!(read_with_word(0, MAGIC ^ 1).contains("is not a Holdfast statistics file"));
}

#[test]
fn statistics_version_mismatch_error_names_both_versions_and_the_fix() {
    let message = read_with_word(1, 2);
    assert!(message.contains("layout version 2"), "{message}");
    assert!(message.contains("reads version 1"), "{message}");
    assert!(message.contains("use `holdfast` from the same release as holdfastd"), "{message}");
}

#[test]
fn an_inconsistent_statistics_header_is_rejected() {
    assert!(read_with_word(WORD_WORKERS, 2).contains("length"));
    assert!(read_with_word(WORD_WORKERS, u64::MAX).contains("too many workers"));
    assert!(read_with_word(WORD_COUNTERS, 1 << 40).contains("too many counters"));
    assert!(
        read_with_word(WORD_NAMES_BYTES, 1 << 40).contains("table of counter names is too long")
    );
    assert!(read_with_word(HEADER_WORDS, u64::MAX).contains("counter names are unreadable"));
}

#[test]
fn a_truncated_statistics_file_is_rejected() {
    let (_directory, path) = segment_file();
    Writer::create(&path, 2).unwrap();
    let whole = fs::read(&path).unwrap();
    for length in (0..whole.len()).step_by(WORD_BYTES) {
        fs::write(&path, &whole[..length]).unwrap();
        assert!(Segment::read(&path).is_err(), "{length} of {} bytes", whole.len());
    }
}
