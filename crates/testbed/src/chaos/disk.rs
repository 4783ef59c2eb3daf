//! A small per-member file system for injecting disk faults.
//!
//! The disk is an ext4 image on tmpfs, mounted through a loop device. The faults are:
//!
//! * Full: a file takes up all free space.
//! * Failing: an error is injected and the kernel makes the file system read-only, as it does after
//!   a real disk error. After fsck and a remount, no acknowledged write is lost.
//! * Stalled or slow: the file system is frozen, so every write blocks.

use crate::error::TestbedError;
use crate::process::{finish_with, run};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The size of a member's test disk: enough space for a member's log and snapshots with the
/// testbed's few SAs.
const DISK_BYTES: u64 = 160 << 20;
const FILLING: &str = "filling";
/// The longest time for which a write blocks while the slow-disk fault is injected.
const SLOW_WRITE: Duration = Duration::from_millis(700);

/// A mounted file system, which is unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    repairs: u32,
}

impl Disk {
    /// Creates the file system in `image` and mounts it on `mount`.
    ///
    /// # Errors
    /// Fails if no loop device is free or a system operation fails.
    pub fn mount_new(image: &Path, mount: &Path) -> Result<Self, TestbedError> {
        let file = File::create(image).map_err(|e| TestbedError::file("create", image, e))?;
        file.set_len(DISK_BYTES).map_err(|e| TestbedError::file("size", image, e))?;
        fs::create_dir_all(mount).map_err(|e| TestbedError::file("create", mount, e))?;
        let disk = Self { image: image.to_owned(), mount: mount.to_owned(), repairs: 0 };
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &text(image)])?;
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), TestbedError> {
        let options = "loop,errors=remount-ro,noatime";
        run("mount", &["-t", "ext4", "-o", options, &text(&self.image), &text(&self.mount)])
            .map(drop)
    }

    /// Injects a disk-full fault by filling all free space of a member's test disk with a filler
    /// file.
    ///
    /// # Errors
    /// Fails if the filler file cannot be created.
    pub fn fill(&self) -> Result<(), TestbedError> {
        let path = self.mount.join(FILLING);
        let mut file = File::create(&path).map_err(|e| TestbedError::file("create", &path, e))?;
        let block = vec![0u8; 1 << 20];
        for size in [block.len(), 4096, 1] {
            let part = block.get(..size).unwrap_or_default();
            // Write until the disk is full.
            while file.write_all(part).is_ok() {}
        }
        // The sync may also fail for lack of space.
        let _ = file.sync_all();
        Ok(())
    }

    /// Ends a disk-full fault by freeing the space that [`Self::fill`] took on a member's test
    /// disk.
    ///
    /// # Errors
    /// Fails if the filler file cannot be removed.
    pub fn free_space(&self) -> Result<(), TestbedError> {
        let path = self.mount.join(FILLING);
        fs::remove_file(&path).map_err(|e| TestbedError::file("remove", &path, e))
    }

    /// Injects a file system error, which makes a member's test disk read-only.
    ///
    /// # Errors
    /// Fails if the kernel does not support `trigger_fs_error`.
    pub fn inject_error(&self) -> Result<(), TestbedError> {
        let device = run("findmnt", &["-no", "SOURCE", &text(&self.mount)])?;
        let name = device.trim().trim_start_matches("/dev/").to_owned();
        let switch = PathBuf::from(format!("/sys/fs/ext4/{name}/trigger_fs_error"));
        fs::write(&switch, "failing disk of the test bed")
            .map_err(|e| TestbedError::file("write", &switch, e))
    }

    /// Makes every write to a member's test disk wait until the returned guard is dropped.
    ///
    /// # Errors
    /// Fails if the file system cannot be frozen.
    pub fn stall(&self) -> Result<Stall, TestbedError> {
        self.freeze(Duration::MAX)
    }

    /// Lets writes to a member's test disk through only every 700 ms, until the returned guard is
    /// dropped.
    ///
    /// # Errors
    /// Fails if the file system cannot be frozen.
    pub fn slow_down(&self) -> Result<Stall, TestbedError> {
        self.freeze(SLOW_WRITE)
    }

    fn freeze(&self, thaw_every: Duration) -> Result<Stall, TestbedError> {
        let mount = text(&self.mount);
        let set = move |state: &str| run("fsfreeze", &[state, &mount]);
        set("--freeze")?;
        let (running, stopped) = channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(thaw_every) == Err(RecvTimeoutError::Timeout) {
                let _ = set("--unfreeze").and_then(|_| set("--freeze"));
            }
            let _ = set("--unfreeze");
        });
        Ok(Stall { running, thread: Some(thread) })
    }

    /// Checks the file system of a member's test disk and remounts it. The disk must not be in use.
    ///
    /// # Errors
    /// Fails if the file system cannot be repaired.
    pub fn repair(&mut self) -> Result<(), TestbedError> {
        run("umount", &["-l", &text(&self.mount)])?;
        // The mount namespaces of older processes still have the old image mounted, so only a copy
        // can be mounted for writing.
        self.repairs += 1;
        let copy = self.image.with_extension(format!("{}.img", self.repairs));
        run("cp", &["--sparse=always", &text(&self.image), &text(&copy)])?;
        fs::remove_file(&self.image).map_err(|e| TestbedError::file("remove", &self.image, e))?;
        self.image = copy;
        // Exit status 1 means that errors were corrected.
        let mut check = Command::new("e2fsck");
        check.args(["-f", "-y"]).arg(&self.image);
        finish_with("e2fsck", &mut check, None, &[0, 1])?;
        self.mount()
    }
}

/// A guard that keeps a disk stalled or slow. Drop it before the cluster: a member that waits for
/// its disk cannot be killed.
#[derive(Debug)]
#[must_use = "the disk recovers when this is dropped"]
pub struct Stall {
    running: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Stall {
    fn drop(&mut self) {
        let _ = self.running.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", &text(&self.mount)]);
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
