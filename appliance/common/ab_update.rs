//! A/B upgrades of the appliance image: one system partition runs while the other receives the next
//! release.
//!
//! ```text
//!   FILE --verified--> inactive partition --one boot--> trial --member ready for failover--> kept
//!                                                         |
//!                                     not ready in time, kernel panic, or hang
//!                                                         v
//!                                         the previous system boots again
//! ```
//!
//! This module orders the steps so that a power failure between any two leaves a bootable machine.
//! It does not check the member's health; the caller does.
//!
//! Guarantees:
//! * nothing that currently boots the machine is changed before the new system has been written to
//!   disk and read back;
//! * the file is never mounted, and the partition only after it has matched the signed digest;
//! * the only system that has passed its trial is never overwritten;
//! * only the disk of the running system is changed;
//! * [`arguments`], [`entries`], [`bundle`], [`table`] and [`trial`] are pure logic and do no I/O.

mod arguments;
mod boot;
mod boot_disk;
mod bundle;
mod disk;
mod downgrade;
mod entries;
mod image;
mod signature;
mod table;
mod tools;
mod trial;
mod watch;

pub(crate) use boot::Boot;
pub(crate) use boot_disk::BootDisk;
pub(crate) use downgrade::{FORBID_DOWNGRADE, check_downgrade};
pub(crate) use entries::{Entry, next};
pub(crate) use image::VerifiedImage;
pub(crate) use signature::Keyring;
pub(crate) use trial::{Trial, Verdict};
pub(crate) use watch::TrialWatch;

use crate::config::files::{BULK_BYTES_MAX, read_plain};
use arguments::ArgumentError;
use bundle::{SUPERBLOCK_BYTES, squashfs_length};
use signature::Refusal;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use thiserror::Error;
use tools::{run, sync_dir, write_synced};

/// The directory on which a new appliance system image is mounted during an upgrade.
const MOUNT: &str = "/run/holdfast-system";

/// The reason why an upgrade or a rollback of the appliance's system image failed.
#[derive(Debug, Error)]
pub(crate) enum SystemError {
    /// The machine was not booted from a Holdfast appliance disk, so it has no system image to
    /// upgrade or roll back.
    #[error("this machine does not run the Holdfast appliance image")]
    NoAppliance,
    /// The boot loader has no entry for the running appliance system.
    #[error("{} has no boot entry for the running system", .0.display())]
    NoEntry(PathBuf),
    /// The file is not a system image, or is incomplete or corrupt.
    #[error("{}: {detail}", path.display())]
    InvalidImage { path: PathBuf, detail: String },
    /// The system image has no valid signature of a trusted key.
    #[error("{}: {refusal}", path.display())]
    Signature { path: PathBuf, refusal: Refusal },
    /// The running system was built without a key, and the operator has installed none.
    #[error("this machine has no release key, so it cannot verify a system image")]
    NoKeyring,
    /// The file with the trusted keys cannot be used.
    #[error("cannot read the release keys in {}: {detail}", path.display())]
    InvalidKeyring { path: PathBuf, detail: String },
    /// The release is older than the running one, and the operator has forbidden downgrades.
    #[error("{0}, and this machine forbids downgrades")]
    Downgrade(String),
    /// Another process is changing the installed systems.
    #[error("another upgrade or rollback is in progress on this machine")]
    Busy,
    /// The other system partition holds no installed system to roll back to.
    #[error("there is no previous system to roll back to")]
    NoOtherSystem,
    /// The system image in the inactive A/B partition cannot be rolled back to, because it was
    /// never confirmed as working or was itself rolled back.
    #[error(
        "cannot roll back to the inactive system image ({0}), because it has not passed its trial boot or \
         was itself rolled back"
    )]
    TrialNotPassed(String),
    /// The running appliance system image is still in its trial boot after an upgrade, so the other
    /// A/B partition holds the only image that is known to work.
    #[error(
        "the running system image is still on trial after an upgrade, and another upgrade would overwrite the only image that is known to work"
    )]
    OnTrial,
    /// The release in the other partition is too old to read the cluster's replicated log.
    #[error(
        "the cluster is at feature level {cluster}, but the inactive system image supports at most feature \
         level {system}, so its daemon would not start"
    )]
    LevelTooLow { cluster: u32, system: u32 },
    /// The disk does not have the appliance's layout, or did not store the data correctly.
    #[error("cannot install a second system on this disk: {0}")]
    Disk(String),
    /// The same image was written to two disks of the machine.
    #[error(
        "{} is a copy of the boot disk {}, so the appliance would refuse to boot",
        copy.display(),
        own.display()
    )]
    CopiedDisk { own: PathBuf, copy: PathBuf },
    /// The running system's boot entry is not the one that the next boot uses.
    #[error("an upgrade or a rollback has not ended, so the next boot starts another system")]
    OtherSystemIsNext,
    /// The requested kernel command line is not acceptable.
    #[error(transparent)]
    Argument(#[from] ArgumentError),
    /// The second system partition is in the partition table, but the kernel has not detected it.
    #[error("the partition for upgrades was created, but the kernel has not detected it yet")]
    PartitionNotDetected,
    /// An external program that an appliance upgrade needs, such as sfdisk, failed.
    #[error("{name} failed: {detail}")]
    Program { name: String, detail: String },
    /// A file that an appliance upgrade or rollback needs cannot be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
}

impl SystemError {
    fn file(path: &Path, source: io::Error) -> Self {
        Self::File { path: path.to_owned(), source }
    }

    fn invalid_image(path: &Path, detail: impl Into<String>) -> Self {
        Self::InvalidImage { path: path.to_owned(), detail: detail.into() }
    }

    /// Returns the fix to suggest to the operator for a failed appliance upgrade or rollback.
    pub(crate) const fn next_action(&self) -> &'static str {
        match self {
            Self::NoAppliance => {
                "upgrade the package instead: install the new .deb or .rpm file, then restart \
                 holdfastd"
            }
            Self::InvalidImage { .. } => {
                "copy the file holdfast.system, which ./scripts/release builds, to this machine again"
            }
            Self::Signature { refusal, .. } => refusal.next_action(),
            Self::NoKeyring => {
                "install the builder's public key as /etc/holdfast/release-keys.gpg; see \
                 docs/appliance.md"
            }
            Self::InvalidKeyring { .. } => {
                "write the file with `gpg --export KEY`, or convert a text key with `gpg --dearmor`"
            }
            Self::Downgrade(_) => "use a newer release, or remove /etc/holdfast/forbid-downgrade",
            Self::Busy => "wait for it to end, then check `holdfast system status`",
            Self::NoOtherSystem | Self::TrialNotPassed(_) | Self::LevelTooLow { .. } => {
                "install the release you want with `holdfast system upgrade FILE`"
            }
            Self::OnTrial => {
                "wait until `holdfast system status` shows the running system as kept, or run \
                 `holdfast system rollback` first"
            }
            Self::CopiedDisk { .. } => "remove the copy, or erase it with `wipefs --all DISK`",
            Self::OtherSystemIsNext => {
                "try again when `holdfast system status` shows that the running system boots next"
            }
            Self::Argument(error) => error.next_action(),
            Self::PartitionNotDetected => "reboot the machine, then run the command again",
            Self::NoEntry(_) | Self::Disk(_) => {
                "write a new appliance image to this disk; see docs/appliance.md"
            }
            Self::Program { .. } | Self::File { .. } => {
                "run the command as root; if it still fails, check the kernel log with `dmesg`"
            }
        }
    }
}

/// Checks that installing a new system image would not overwrite the only system that has passed
/// its trial boot.
pub(crate) fn may_install(boot: &Boot) -> Result<(), SystemError> {
    if boot.is_on_trial()? { Err(SystemError::OnTrial) } else { Ok(()) }
}

/// Installs a verified system image in the appliance's inactive A/B partition, with one boot
/// attempt. Nothing is restarted. `running_level` is the highest cluster feature level that the
/// running system supports, which is recorded for a later rollback.
pub(crate) fn install(
    boot: &Boot,
    image: &VerifiedImage,
    running_level: u32,
    report: &mut dyn FnMut(&str),
) -> Result<Entry, SystemError> {
    let _lock = boot.lock()?;
    may_install(boot)?;
    let slot = boot.running.other();
    let mut boot_disk = BootDisk::of_this_machine()?;
    if boot_disk.partition(slot.label()).is_err() {
        report("splitting the system partition to make room for a second system");
        boot_disk = disk::split_system_partition(boot, &boot_disk)?;
    }
    let partition = boot_disk.partition(slot.label())?;
    boot.record_level(running_level)?;
    report("writing the new system");
    // An interrupted upgrade may have left the partition mounted.
    let _not_mounted = run("umount", &[MOUNT]);
    image.write_to(partition, || boot.remove_entries(slot))?;
    let new = Mounted::new(partition)?;
    let kernel = boot.kernel(slot);
    fs::create_dir_all(&kernel).map_err(|error| SystemError::file(&kernel, error))?;
    for name in ["vmlinuz", "initrd.img"] {
        let from = new.path("boot").join(name);
        let content =
            read_plain(&from, BULK_BYTES_MAX).map_err(|error| SystemError::file(&from, error))?;
        write_synced(&kernel.join(name), &content)?;
    }
    sync_dir(&kernel)?;
    boot.enable_both_slots()?;
    let entry = boot.current()?.successor(image.release(), &boot.entries()?);
    boot.write_entry(&entry)?;
    Ok(entry)
}

/// Returns the boot entry of the system image in the inactive A/B partition, for a rollback. Fails
/// unless that image was confirmed as working and supports the cluster's feature level.
pub(crate) fn previous(boot: &Boot, cluster_level: Option<u32>) -> Result<Entry, SystemError> {
    let entries = boot.entries()?;
    let other = entries.into_iter().find(|entry| entry.slot != boot.running);
    let other = other.ok_or(SystemError::NoOtherSystem)?;
    if other.tries.is_some() {
        return Err(SystemError::TrialNotPassed(other.release));
    }
    let Some(cluster) = cluster_level else { return Ok(other) };

    // A release that recorded no level is too old for any cluster of this release.
    let system = boot.level_of(&other).unwrap_or(cluster.saturating_sub(1));
    if cluster > system {
        return Err(SystemError::LevelTooLow { cluster, system });
    }
    Ok(other)
}

/// Makes the machine boot the system in the other A/B partition from now on. Does not reboot the
/// machine.
pub(crate) fn roll_back(boot: &Boot, cluster_level: Option<u32>) -> Result<Entry, SystemError> {
    let _lock = boot.lock()?;
    let other = previous(boot, cluster_level)?;
    boot.set_tries(Some((0, 0)))?;
    Ok(other)
}

/// Changes the running system's kernel command line from its next boot on, and returns its boot
/// entry. The other system keeps its command line, so that it still boots after a mistake.
pub(crate) fn change_arguments(
    boot: &Boot,
    set: &[String],
    remove: &[String],
) -> Result<Entry, SystemError> {
    let _lock = boot.lock()?;
    let mut entry = boot.current()?;
    if next(&boot.entries()?) != Some(&entry) {
        return Err(SystemError::OtherSystemIsNext);
    }
    entry.options = arguments::edit(&entry.options, set, remove)?;
    boot.write_entry(&entry)?;
    Ok(entry)
}

/// Returns the length of the squashfs at the start of a partition.
fn system_bytes(path: &Path) -> Result<u64, SystemError> {
    let mut start = [0; SUPERBLOCK_BYTES];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
    read.map_err(|error| SystemError::file(path, error))?;
    squashfs_length(&start)
        .ok_or_else(|| SystemError::invalid_image(path, "no squashfs file system was found"))
}

/// An appliance system image that is mounted read-only, and is unmounted on drop.
#[derive(Debug)]
struct Mounted(PathBuf);

impl Mounted {
    fn new(partition: &Path) -> Result<Self, SystemError> {
        let dir = PathBuf::from(MOUNT);
        fs::create_dir_all(&dir).map_err(|error| SystemError::file(&dir, error))?;
        let (from, to) = (partition.display().to_string(), dir.display().to_string());
        run("mount", &["-t", "squashfs", "-o", "ro", &from, &to])?;
        Ok(Self(dir))
    }

    fn path(&self, inside: &str) -> PathBuf {
        self.0.join(inside)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // A leftover mount is harmless, and disappears at the next boot.
        let _gone = run("umount", &[&self.0]);
    }
}

#[cfg(test)]
mod tests;
