//! Reads and writes the boot loader's partition.

use super::SystemError;
use super::boot_disk::{BootDisk, START};
use super::entries::{Entry, Slot};
use super::tools::{run, sync_dir, write_synced};
use crate::config::files::{STATE_BYTES_MAX, read_text};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

/// The directory of systemd-boot's entry files, relative to the boot partition.
const ENTRIES: &str = "loader/entries";
/// The content of systemd-boot's `loader.conf`. Its `default` pattern matches the boot entries of
/// both A/B system partitions.
const SETTINGS: &str = "default holdfast*\ntimeout 3\n";

/// The boot loader's files, and the A/B system partition (slot) that is running.
#[derive(Debug)]
pub(crate) struct Boot {
    dir: PathBuf,
    pub(crate) running: Slot,
}

/// The exclusive right to change the installed systems.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started shares the descriptor.
        let _released = self.0.unlock();
    }
}

impl Boot {
    /// Returns this machine's boot loader files, and mounts the boot partition if needed, because
    /// appliances of release 0.1 do not mount it.
    pub(crate) fn of_this_machine() -> Result<Self, SystemError> {
        let boot = Self::without_mounting().ok_or(SystemError::NoAppliance)?;
        if !boot.dir.join(ENTRIES).exists() {
            let disk = BootDisk::of_this_machine()?;
            run("mount", &[disk.partition(START)?, boot.dir.as_path()])?;
        }
        Ok(boot)
    }

    /// Returns a handle to this appliance's boot loader files without mounting the boot partition,
    /// or `None` if the machine is not an appliance.
    pub(super) fn without_mounting() -> Option<Self> {
        let options = fs::read_to_string("/proc/cmdline").ok()?;
        Some(Self::new(Path::new("/boot"), Slot::from_kernel_options(&options)?))
    }

    pub(crate) fn new(dir: &Path, running: Slot) -> Self {
        Self { dir: dir.to_owned(), running }
    }

    /// Excludes other upgrades and rollbacks until the returned lock is dropped.
    pub(super) fn lock(&self) -> Result<Lock, SystemError> {
        let dir = File::open(&self.dir).map_err(|error| SystemError::file(&self.dir, error))?;
        match dir.try_lock() {
            Ok(()) => Ok(Lock(dir)),
            Err(TryLockError::WouldBlock) => Err(SystemError::Busy),
            Err(TryLockError::Error(error)) => Err(SystemError::file(&self.dir, error)),
        }
    }

    /// Returns all of Holdfast's systemd-boot entries.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, SystemError> {
        let dir = self.dir.join(ENTRIES);
        let failed = |source| SystemError::file(&dir, source);
        let mut entries = Vec::new();
        for file in fs::read_dir(&dir).map_err(failed)? {
            let path = file.map_err(failed)?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if !name.ends_with(".conf") {
                continue;
            }
            let text =
                read_text(&path, STATE_BYTES_MAX).map_err(|e| SystemError::file(&path, e))?;
            entries.extend(Entry::parse(name, &text));
        }
        Ok(entries)
    }

    /// Returns the boot entry of the running system.
    pub(crate) fn current(&self) -> Result<Entry, SystemError> {
        let mut entries = self.entries()?.into_iter();
        let dir = || self.dir.join(ENTRIES);
        entries.find(|entry| entry.slot == self.running).ok_or_else(|| SystemError::NoEntry(dir()))
    }

    /// Returns whether the machine may still fall back automatically to the previous system in the
    /// other A/B partition, because the running system is still in its trial boot.
    pub(crate) fn is_on_trial(&self) -> Result<bool, SystemError> {
        let entries = self.entries()?;
        let is_kept = |slot| entries.iter().any(|it| it.slot == slot && it.tries.is_none());
        Ok(!is_kept(self.running) && is_kept(self.running.other()))
    }

    /// Records the highest cluster feature level that the running system supports.
    pub(super) fn record_level(&self, level: u32) -> Result<(), SystemError> {
        let (path, name) = self.level_file(&self.current()?);
        let dir = self.kernel(self.running);
        fs::create_dir_all(&dir).map_err(|error| SystemError::file(&dir, error))?;
        write_synced(&path, format!("{name}{level}\n").as_bytes())
    }

    /// Returns the highest cluster feature level that the system image of this boot entry supports,
    /// if it was recorded.
    pub(super) fn level_of(&self, entry: &Entry) -> Option<u32> {
        let (path, name) = self.level_file(entry);
        read_text(&path, STATE_BYTES_MAX).ok()?.strip_prefix(&name)?.trim().parse().ok()
    }

    /// Returns the path of the file that records the highest cluster feature level that an
    /// installed system image supports, and the prefix of its content. The prefix names the image,
    /// because older releases leave the file in place when they overwrite a partition.
    fn level_file(&self, entry: &Entry) -> (PathBuf, String) {
        (self.kernel(entry.slot).join("level"), format!("{} {} ", entry.version, entry.release))
    }

    fn path(&self, entry: &Entry) -> PathBuf {
        self.dir.join(ENTRIES).join(entry.file_name())
    }

    /// Writes a boot entry atomically.
    pub(crate) fn write_entry(&self, entry: &Entry) -> Result<(), SystemError> {
        write_synced(&self.path(entry), entry.text().as_bytes())
    }

    /// Removes the systemd-boot entries of the A/B system partition `slot`, before an upgrade
    /// overwrites that partition.
    pub(crate) fn remove_entries(&self, slot: Slot) -> Result<(), SystemError> {
        for entry in self.entries()?.iter().filter(|entry| entry.slot == slot) {
            let path = self.path(entry);
            fs::remove_file(&path).map_err(|e| SystemError::file(&path, e))?;
        }
        sync_dir(&self.dir.join(ENTRIES))
    }

    /// Sets systemd-boot's counters of remaining and past boot attempts for the running system.
    /// `None` marks the system as good.
    pub(crate) fn set_tries(&self, tries: Option<(u32, u32)>) -> Result<(), SystemError> {
        let entry = self.current()?;
        let path = self.path(&entry);
        let renamed = self.path(&Entry { tries, ..entry });
        fs::rename(&path, &renamed).map_err(|e| SystemError::file(&path, e))?;
        sync_dir(&self.dir.join(ENTRIES))
    }

    /// Returns the directory with the kernel of an A/B system partition (slot).
    pub(crate) fn kernel(&self, slot: Slot) -> PathBuf {
        self.dir.join(slot.name())
    }

    /// Configures the boot loader to choose between both A/B system partitions. Release 0.1
    /// configured only one.
    pub(crate) fn enable_both_slots(&self) -> Result<(), SystemError> {
        let path = self.dir.join("loader/loader.conf");
        if read_text(&path, STATE_BYTES_MAX).is_ok_and(|text| text == SETTINGS) {
            return Ok(());
        }
        write_synced(&path, SETTINGS.as_bytes())
    }
}
