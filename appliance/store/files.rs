//! Carries out what the log's writer asks for.

use holdfast_replica::wal::FileOp;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// What a file is called while it is being written.
pub(super) const UNFINISHED: &str = ".new";

/// The data directory and the segment that is being appended to.
#[derive(Debug)]
pub(super) struct Files {
    folder: Folder,
    current: Option<Current>,
}

/// The data directory.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    directory: File,
}

#[derive(Debug)]
struct Current {
    name: String,
    file: File,
    /// A sync was asked for and not done yet.
    owes_sync: bool,
}

/// What matters of a disk's room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Room {
    /// Octets that may still be written.
    pub(super) free_bytes: u64,
    /// Octets of the largest snapshot there.
    pub(super) snapshot_bytes: u64,
}

impl Files {
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        let folder = Folder { path: folder.to_owned(), directory: File::open(folder)? };
        Ok(Self { folder, current: None })
    }

    /// The directory, for another thread.
    pub(super) fn folder(&self) -> io::Result<Folder> {
        let directory = self.folder.directory.try_clone()?;
        Ok(Folder { path: self.folder.path.clone(), directory })
    }

    /// How much room the disk has.
    pub(super) fn room(&self) -> io::Result<Room> {
        let disk = fstatvfs(&self.folder.directory)?;
        let is_snapshot =
            |file: &fs::DirEntry| file.file_name().as_encoded_bytes().starts_with(b"snapshot-");
        // A folder that was deleted under us is found out by who writes to it.
        let files = fs::read_dir(&self.folder.path).into_iter().flatten().flatten();
        let sizes = files.filter(is_snapshot).filter_map(|file| Some(file.metadata().ok()?.len()));
        Ok(Room {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            snapshot_bytes: sizes.max().unwrap_or(0),
        })
    }

    /// Carries the steps out in order. Syncs of one segment in a row are one: that is the group
    /// commit.
    pub(super) fn carry_out(&mut self, steps: impl IntoIterator<Item = FileOp>) -> io::Result<()> {
        for step in steps {
            self.step(step)?;
        }
        self.sync_if_owed()
    }

    fn step(&mut self, step: FileOp) -> io::Result<()> {
        match step {
            FileOp::Append { name, bytes } => self.segment(&name)?.file.write_all(&bytes),
            FileOp::Sync { name } => {
                self.segment(&name)?.owes_sync = true;
                Ok(())
            }
            FileOp::Create { name, bytes } => {
                self.sync_if_owed()?;
                self.create(name, &bytes)
            }
            FileOp::Replace { name, bytes } => {
                self.sync_if_owed()?;
                self.folder.replace(&name, &bytes)
            }
            FileOp::Delete { name } => {
                self.sync_if_owed()?;
                self.delete(&name)
            }
        }
    }

    /// The file to append to; only the one created last is ever asked for.
    fn segment(&mut self, name: &str) -> io::Result<&mut Current> {
        self.current.as_mut().filter(|current| current.name == name).ok_or_else(|| {
            io::Error::other(format!(
                "cannot write to {name}: the file is not the current segment of the replicated log"
            ))
        })
    }

    fn sync_if_owed(&mut self) -> io::Result<()> {
        if let Some(current) = &mut self.current
            && std::mem::take(&mut current.owes_sync)
        {
            current.file.sync_data()?;
        }
        Ok(())
    }

    fn create(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let mut file =
            options.append(true).create_new(true).mode(0o600).open(self.folder.path.join(&name))?;
        file.write_all(bytes)?;
        file.sync_all()?;
        self.folder.directory.sync_all()?;
        self.current = Some(Current { name, file, owes_sync: false });
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.folder.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Folder {
    /// Writes a file so that a crash leaves what there was or all of this.
    pub(super) fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let written = self.path.join(format!("{name}{UNFINISHED}"));
        let mut options = OpenOptions::new();
        let mut file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&written)?;
        let stored = reserve(&file, bytes.len())
            .and_then(|()| write_gently(&mut file, bytes))
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&written, self.path.join(name)));
        if let Err(error) = stored {
            // What it took is the log's; if this fails, too, the next start removes it.
            let _removed = fs::remove_file(&written);
            return Err(error);
        }
        self.directory.sync_all()
    }
}

/// Has the disk set all of a file's room aside, where it can: one that is too long fails at once, and not
/// after it took the last room from the log.
fn reserve(file: &File, octets: usize) -> io::Result<()> {
    let octets = u64::try_from(octets).unwrap_or(u64::MAX);
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, octets) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Where it cannot, or there is nothing to set aside, writing tells.
        _ => Ok(()),
    }
}

/// Octets written at once where others want the disk too.
const GENTLE_OCTETS: usize = 256 << 10;

/// Writes and syncs piece by piece, with a pause after each that lasts as long as the piece took.
///
/// The disk is the log's as well: a snapshot of forty megabytes in one piece holds a commit up for 70 ms,
/// which in a takeover is more than all the rest. Half of the disk's time is the log's this way.
fn write_gently(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    for piece in bytes.chunks(GENTLE_OCTETS) {
        let begun = Instant::now();
        file.write_all(piece)?;
        if bytes.len() > GENTLE_OCTETS {
            file.sync_data()?;
            std::thread::sleep(begun.elapsed().min(GENTLE_PAUSE_MAX));
        }
    }
    Ok(())
}

/// The longest of these pauses: a disk that stalled is not to hold up the snapshot twice.
const GENTLE_PAUSE_MAX: Duration = Duration::from_millis(10);
