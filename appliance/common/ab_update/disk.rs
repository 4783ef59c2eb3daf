//! Repartitions the disk of a release 0.1 appliance, which had one system partition of twice the
//! size.

use super::entries::{Entry, Slot};
use super::table::{self, PartitionSplit};
use super::tools::{run, run_with_input};
use super::{Boot, BootDisk, SystemError, system_bytes};
use std::env;
use std::path::Path;
use std::process::Command;

/// The path of sfdisk below the root directory of a system.
const SFDISK: &str = "usr/sbin/sfdisk";

/// The sfdisk options for a disk in use: the running system's partition stays mounted, and no data
/// may be wiped.
const IN_USE_OPTIONS: [&str; 5] =
    ["--quiet", "--no-reread", "--no-tell-kernel", "--wipe=never", "--wipe-partitions=never"];

/// A disk, and the root directory of the system whose sfdisk edits the partition table.
#[derive(Debug)]
pub(super) struct Disk<'a> {
    pub(super) path: &'a Path,
    pub(super) root: &'a Path,
}

impl Disk<'_> {
    pub(super) fn sfdisk(&self, arguments: &[&str], input: &[u8]) -> Result<String, SystemError> {
        // The C library of another Debian release works only with its own dynamic loader.
        let libraries = self.root.join("usr/lib/x86_64-linux-gnu");
        let mut command = Command::new(libraries.join("ld-linux-x86-64.so.2"));
        command.arg("--library-path").arg(libraries).arg(self.root.join(SFDISK));
        run_with_input(command.args(arguments).arg(self.path), input)
    }

    /// Plans the split of the appliance's system partition into two A/B partitions. Its file system
    /// takes `system_bytes`.
    pub(super) fn plan(&self, system_bytes: u64) -> Result<PartitionSplit, SystemError> {
        let dump = self.sfdisk(&["--dump"], b"")?;
        if dump.contains(&format!("name=\"{}\"", Slot::Second.label())) {
            return Err(SystemError::PartitionNotDetected);
        }
        table::split_partition(&dump, system_bytes).map_err(SystemError::Disk)
    }

    pub(super) fn apply(&self, cut: &PartitionSplit) -> Result<(), SystemError> {
        self.sfdisk(&IN_USE_OPTIONS, cut.table.as_bytes()).map(drop)
    }
}

/// Splits the system partition of a release 0.1 appliance in two while the system is running, and
/// returns the disk with its new partition.
pub(super) fn split_system_partition(
    boot: &Boot,
    before: &BootDisk,
) -> Result<BootDisk, SystemError> {
    let own = before.partition(Slot::First.label())?;
    // The running release may lack sfdisk, so use the system from which this program was started.
    let program = env::current_exe().unwrap_or_default();
    let root = program.ancestors().find(|root| root.join(SFDISK).exists());
    let disk = Disk { path: &before.path, root: root.unwrap_or(Path::new("/")) };
    let cut = disk.plan(system_bytes(own)?)?;
    // If power fails while the table is written, the kernel uses the backup GPT only with the `gpt`
    // option.
    let entry = boot.current()?;
    if !entry.options.split_whitespace().any(|word| word == "gpt") {
        boot.write_entry(&Entry { options: format!("{} gpt", entry.options), ..entry })?;
    }
    disk.apply(&cut)?;
    let path = before.path.display().to_string();
    let ((first, size), (second, ..)) = (cut.first, cut.second);
    run("resizepart", &[&path, &first.to_string(), &size.to_string()])?;
    run("partx", &["--add", "--nr", &second.to_string(), &path])?;
    run("udevadm", &["settle", "--timeout=30"])?;
    let after = BootDisk::of_this_machine()?;
    let is_detected = after.partition(Slot::Second.label()).is_ok();
    if is_detected { Ok(after) } else { Err(SystemError::PartitionNotDetected) }
}
