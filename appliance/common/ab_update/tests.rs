use super::bundle::{Trailer, squashfs_length};
use super::disk::Disk;
use super::entries::{Entry, Slot, next};
use super::image::tests::Builder;
use super::table::split_partition;
use super::trial::{Trial, Verdict};
use super::{Boot, SystemError, change_arguments, install, may_install, roll_back};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The boot entry of a release 0.1 image, which had only one system.
const RELEASE_0_1_ENTRY: &str = "title Holdfast\nlinux /holdfast/vmlinuz\ninitrd /holdfast/initrd.img\n\
    options root=PARTLABEL=holdfast-system rootfstype=squashfs ro panic=5 systemd.hostname=m1\n";

fn release_0_1_entry() -> Entry {
    Entry::parse("holdfast.conf", RELEASE_0_1_ENTRY).unwrap()
}

/// Updates the boot counters as systemd-boot does when it boots an entry.
fn started(entry: &Entry) -> Entry {
    let tries = entry.tries.map(|(left, done)| (left - 1, done + 1));
    Entry { tries, ..entry.clone() }
}

#[test]
fn boot_entries_round_trip_and_foreign_entries_are_ignored() {
    let new = release_0_1_entry().successor("0.2.0", &[release_0_1_entry()]);
    assert_eq!(
        (new.slot, new.version, new.file_name()),
        (Slot::Second, 1, "holdfast-b+1.conf".into())
    );
    assert!(new.options.contains("root=PARTLABEL=holdfast-system-b rootfstype"), "{}", new.options);
    assert!(new.options.ends_with("systemd.hostname=m1"), "host-specific settings are kept");
    assert_eq!(Entry::parse(&new.file_name(), &new.text()), Some(new.clone()));
    let tried = started(&new);
    assert_eq!(tried.file_name(), "holdfast-b+0-1.conf");
    assert_eq!(Entry::parse(&tried.file_name(), &new.text()), Some(tried));
    assert_eq!(Entry::parse("debian.conf", RELEASE_0_1_ENTRY), None);
    assert_eq!(Entry::parse("holdfast-b.conf", RELEASE_0_1_ENTRY), None, "it starts the other one");
}

#[test]
fn upgraded_system_boots_a_second_time_only_if_marked_as_good() {
    let old = release_0_1_entry();
    let new = old.successor("0.2.0", std::slice::from_ref(&old));
    assert_eq!(next(&[old.clone(), new.clone()]), Some(&new));
    let tried = started(&new);
    assert_eq!(next(&[old.clone(), tried.clone()]), Some(&old));
    let kept = Entry { tries: None, ..tried };
    assert_eq!(next(&[old, kept.clone()]), Some(&kept));

    let older = kept.successor("0.1.0", std::slice::from_ref(&kept));
    assert_eq!((older.slot, older.version), (Slot::First, 2));
    assert_eq!(next(&[kept.clone(), older.clone()]), Some(&older), "an older release may return");
    let rolled_back = Entry { tries: Some((0, 0)), ..older };
    assert_eq!(next(&[rolled_back, kept.clone()]), Some(&kept));
}

const DUMP: &str = "\
label: gpt
device: /dev/vda
unit: sectors
sector-size: 512

/dev/vda1 : start=        2048, size=      262144, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=\"holdfast-start\"
/dev/vda2 : start=      264192, size=     1048576, type=0FC63DAF-8483-4772-8E79-3D69D8477DE4, uuid=5E-1, name=\"holdfast-system\"
/dev/vda3 : start=     1312768, size=    15464415, type=4D21B016-B534-45C2-A9FB-5C16E091FD2D, name=\"holdfast-kept\"
";

#[test]
fn splitting_the_system_partition_leaves_the_other_partitions_unchanged() {
    let cut = split_partition(DUMP, 130 << 20).unwrap();
    assert_eq!((cut.first, cut.second), ((2, 524_288), (4, 788_480, 524_288)));
    let (before, after): (Vec<_>, Vec<_>) = (DUMP.lines().collect(), cut.table.lines().collect());
    assert_eq!((&after[..6], after[7]), (&before[..6], before[7]));
    let smaller = "/dev/vda2 : start=      264192, size=524288, type=0FC63DAF-8483-4772-8E79-3D69D8477DE4, uuid=5E-1, name=\"holdfast-system\"";
    assert_eq!(after[6], smaller);
    assert_eq!(
        after[8],
        "/dev/vda4 : start=788480, size=524288, type=linux, name=\"holdfast-system-b\""
    );
    assert_eq!(after.len(), 9);
}

/// The partition table of a release 0.1 appliance, with a smaller persistent partition.
const RELEASE_0_1_DISK: &str = "label: gpt
start=1MiB, size=128MiB, type=uefi, name=holdfast-start
start=129MiB, size=512MiB, type=linux, name=holdfast-system
start=641MiB, size=64MiB, type=4D21B016-B534-45C2-A9FB-5C16E091FD2D, name=holdfast-kept
";

#[test]
fn adding_the_second_system_partition_preserves_the_data_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("disk");
    let file = fs::File::options().create_new(true).read(true).write(true).open(&path).unwrap();
    file.set_len(706 << 20).unwrap();
    let disk = Disk { path: &path, root: Path::new("/") };
    disk.sfdisk(&["--quiet"], RELEASE_0_1_DISK.as_bytes()).unwrap();
    // Write markers at both ends of the boot partition, the system's half and the persistent
    // partition.
    let ends = [1, 129, 129 + 256, 641, 641 + 64].map(|mib: u64| mib << 20);
    let ends = [ends[0], ends[1] - 8, ends[1], ends[2] - 8, ends[3], ends[4] - 8];
    ends.iter().for_each(|at| file.write_all_at(&at.to_le_bytes(), *at).unwrap());
    let before = disk.sfdisk(&["--dump"], b"").unwrap();

    disk.apply(&disk.plan(155 << 20).unwrap()).unwrap();
    let after = disk.sfdisk(&["--dump"], b"").unwrap();
    // The existing partitions keep their names, types, IDs and start sectors.
    let half = before.replacen("size=     1048576", "size=      524288", 1);
    assert_ne!(half, before);
    assert!(after.starts_with(&half), "{after}");
    let new = after.strip_prefix(&half).unwrap();
    assert!(new.contains("start=      788480, size=      524288"), "{new}");
    assert!(new.contains("name=\"holdfast-system-b\"") && new.lines().count() == 1, "{new}");
    let verdict = disk.sfdisk(&["--verify"], b"").unwrap();
    assert!(verdict.contains("No errors detected"), "{verdict}");
    for at in ends {
        let mut found = [0; 8];
        file.read_exact_at(&mut found, at).unwrap();
        assert_eq!(u64::from_le_bytes(found), at);
    }
    assert!(matches!(disk.plan(1), Err(SystemError::PartitionNotDetected)), "it is not cut again");
}

#[test]
fn the_partition_split_handles_nvme_device_names() {
    let table = split_partition(&DUMP.replace("/dev/vda", "/dev/nvme0n1p"), 1).unwrap().table;
    assert!(table.contains("\n/dev/nvme0n1p4 : start=788480"), "{table}");
}

#[test]
fn the_partition_is_not_split_if_the_system_fills_more_than_half() {
    let error = split_partition(DUMP, (256 << 20) + 1).unwrap_err();
    assert!(error.contains("more than half"), "{error}");
    assert!(split_partition(DUMP, 256 << 20).is_ok());
    assert!(split_partition(&DUMP.replace("holdfast-system", "root"), 1).is_err());
    assert!(split_partition(&DUMP.replace("sector-size: 512", "sector-size: 4096"), 1).is_err());
}

#[test]
fn system_image_trailer_identifies_the_release_and_detects_truncation() {
    let squashfs = [b"hsqs".as_slice(), &[7; 36], &96_u64.to_le_bytes(), &[0; 48]].concat();
    assert_eq!(squashfs_length(&squashfs), Some(96));
    assert_eq!(squashfs_length(&squashfs[1..]), None);
    let file = [&squashfs, b"\nholdfast-system 1 0.2.0+5.abc 96 00ff\n".as_slice()].concat();
    let read = |file: &[u8]| Trailer::parse(file, file.len() as u64);
    let label = Trailer { release: "0.2.0+5.abc".into(), length: 96, digest: "00ff".into() };
    assert_eq!(read(&file), Ok(label));
    assert_eq!(read(&file[1..]), Err("the system image is incomplete"));
    for foreign in [&file[..file.len() - 1], &squashfs, b"", b"\n", b"a text\nwith a line\n"] {
        assert!(read(foreign).unwrap_err().contains("not a Holdfast system image"), "{foreign:?}");
    }
    let later = [&squashfs, b"\nholdfast-system 2 0.2.0 96 00ff\n".as_slice()].concat();
    assert!(read(&later).unwrap_err().contains("does not support"));
}

/// Simulates the first boot of a new system image, in which the member is ready during the seconds
/// `ready`. Returns the second at which the image is kept or rolled back, and that decision.
fn run_trial(ready: std::ops::Range<u64>) -> (u64, Verdict) {
    let mut trial = Trial::new(Duration::from_secs(600));
    (0..)
        .map(|s| (s, trial.observe(Duration::from_secs(s), ready.contains(&s))))
        .find(|(_, it)| *it != Verdict::Wait)
        .unwrap()
}

#[test]
fn new_system_image_is_kept_only_if_the_member_becomes_ready_in_time_and_stays_ready() {
    assert_eq!(run_trial(90..u64::MAX), (100, Verdict::Keep));
    assert_eq!(run_trial(595..u64::MAX), (605, Verdict::Keep), "ready in time");
    assert_eq!(run_trial(0..0), (600, Verdict::RollBack));
    assert_eq!(run_trial(90..95), (600, Verdict::RollBack), "it did not stay ready");
    assert_eq!(run_trial(601..u64::MAX), (600, Verdict::RollBack));
}

/// Creates the boot partition of an appliance that runs its first system.
fn machine() -> (tempfile::TempDir, Boot) {
    let dir = tempfile::tempdir().unwrap();
    let entries = dir.path().join("loader/entries");
    fs::create_dir_all(&entries).unwrap();
    fs::write(entries.join("holdfast.conf"), RELEASE_0_1_ENTRY).unwrap();
    fs::write(entries.join("other.conf"), "title something else\n").unwrap();
    let boot = Boot::new(dir.path(), Slot::First);
    (dir, boot)
}

#[test]
fn appliance_rolls_back_only_to_a_system_image_that_was_confirmed_as_working() {
    let (dir, boot) = machine();
    assert!(matches!(roll_back(&boot, None), Err(SystemError::NoOtherSystem)));
    let new = boot.current().unwrap().successor("0.2.0", &boot.entries().unwrap());
    boot.write_entry(&new).unwrap();
    assert!(matches!(roll_back(&boot, None), Err(SystemError::TrialNotPassed(_))));

    let after = Boot::new(dir.path(), Slot::Second);
    after.set_tries(None).unwrap();
    assert_eq!(after.current().unwrap().tries, None);
    assert_eq!(roll_back(&after, None).unwrap(), release_0_1_entry());
    assert_eq!(next(&after.entries().unwrap()), Some(&release_0_1_entry()));
    after.remove_entries(Slot::Second).unwrap();
    assert_eq!(after.entries().unwrap(), [release_0_1_entry()]);
}

/// Returns the boot partition of a test appliance that has just been upgraded and is in its trial
/// boot.
fn machine_on_trial() -> (tempfile::TempDir, Boot, Boot) {
    let (dir, before) = machine();
    before
        .write_entry(&started(&release_0_1_entry().successor("0.2.0", &[release_0_1_entry()])))
        .unwrap();
    let after = Boot::new(dir.path(), Slot::Second);
    (dir, before, after)
}

#[test]
fn appliance_upgrade_does_not_overwrite_the_only_known_good_system_image() {
    let (_directory, _, boot) = machine_on_trial();
    let image = Builder::new().verify().unwrap();
    let upgrade = || install(&boot, &image, 14, &mut |_| {});
    assert!(matches!(upgrade(), Err(SystemError::OnTrial)));
    roll_back(&boot, None).unwrap();
    assert!(matches!(upgrade(), Err(SystemError::OnTrial)), "it has not restarted yet");
    boot.set_tries(None).unwrap();
    may_install(&boot).unwrap();
}

#[test]
fn appliance_rollback_to_a_release_below_the_cluster_feature_level_is_refused() {
    let (_directory, before, boot) = machine_on_trial();
    boot.set_tries(None).unwrap();
    let refusal = roll_back(&boot, Some(14));
    assert!(matches!(refusal, Err(SystemError::LevelTooLow { cluster: 14, system: 13 })));
    before.record_level(14).unwrap();
    assert!(roll_back(&boot, Some(15)).is_err());
    assert_eq!(boot.current().unwrap().tries, None, "a refusal changes nothing");
    assert_eq!(boot.level_of(&Entry { version: 7, ..release_0_1_entry() }), None);
    assert_eq!(roll_back(&boot, Some(14)).unwrap(), release_0_1_entry());
}

#[test]
fn appliance_kernel_arguments_change_only_for_a_kept_system_and_survive_an_upgrade() {
    let (_directory, before, boot) = machine_on_trial();
    let change = || change_arguments(&boot, &["nosmt".to_owned()], &[]);
    assert!(matches!(change(), Err(SystemError::OtherSystemIsNext)));

    boot.set_tries(None).unwrap();
    let entry = change().unwrap();
    assert_eq!(boot.current().unwrap(), entry);
    assert!(entry.successor("0.3.0", &[]).options.ends_with(" systemd.hostname=m1 nosmt"));
    assert_eq!(before.current().unwrap(), release_0_1_entry(), "the previous system still boots");
}

#[test]
fn appliance_upgrades_and_rollbacks_exclude_each_other() {
    let (_directory, _, boot) = machine_on_trial();
    let (image, lock) = (Builder::new().verify().unwrap(), boot.lock().unwrap());
    assert!(matches!(install(&boot, &image, 14, &mut |_| {}), Err(SystemError::Busy)));
    assert!(matches!(roll_back(&boot, None), Err(SystemError::Busy)));
    drop(lock);
    roll_back(&boot, None).unwrap();
}
