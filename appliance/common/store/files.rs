//! Performs the file operations of the write-ahead log.

use crate::common::durable::{self, Survives};
use holdfast_replica::wal::FileOp;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The name suffix of a file in the data directory that is still being written.
pub(super) const TEMPORARY_SUFFIX: &str = ".new";

/// The data directory and the write-ahead log segment that is being appended to.
#[derive(Debug)]
pub(super) struct Files {
    data_dir: DataDir,
    current: Option<OpenSegment>,
}

/// The data directory, which holds the member's replicated log.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    directory: File,
}

#[derive(Debug)]
struct OpenSegment {
    name: String,
    file: File,
    /// Whether an fsync of the log segment was requested and has not been done yet.
    sync_pending: bool,
}

/// The free space on the data directory's disk, and the space that a Raft snapshot needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DiskSpace {
    /// The free space on the data directory's disk, in bytes.
    pub(super) free_bytes: u64,
    /// The size of the largest existing Raft snapshot file in bytes.
    pub(super) snapshot_bytes: u64,
}

impl Files {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let data_dir = DataDir { path: dir.to_owned(), directory: File::open(dir)? };
        Ok(Self { data_dir, current: None })
    }

    /// Returns a handle to the data directory for another thread.
    pub(super) fn data_dir(&self) -> io::Result<DataDir> {
        let directory = self.data_dir.directory.try_clone()?;
        Ok(DataDir { path: self.data_dir.path.clone(), directory })
    }

    /// Returns the free space on the data directory's disk and the size of the largest Raft
    /// snapshot.
    pub(super) fn disk_space(&self) -> io::Result<DiskSpace> {
        let disk = fstatvfs(&self.data_dir.directory)?;
        let is_snapshot =
            |file: &fs::DirEntry| file.file_name().as_encoded_bytes().starts_with(b"snapshot-");
        // If the directory was deleted, the next write to it reports that.
        let files = fs::read_dir(&self.data_dir.path).into_iter().flatten().flatten();
        let sizes = files.filter(is_snapshot).filter_map(|file| Some(file.metadata().ok()?.len()));
        Ok(DiskSpace {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            snapshot_bytes: sizes.max().unwrap_or(0),
        })
    }

    /// Performs file operations of the write-ahead log in order. Consecutive syncs of one segment
    /// are merged (group commit).
    pub(super) fn execute(&mut self, steps: impl IntoIterator<Item = FileOp>) -> io::Result<()> {
        for step in steps {
            self.step(step)?;
        }
        self.sync_if_pending()
    }

    fn step(&mut self, step: FileOp) -> io::Result<()> {
        match step {
            FileOp::Append { name, bytes } => self.segment(&name)?.file.write_all(&bytes),
            FileOp::Sync { name } => {
                self.segment(&name)?.sync_pending = true;
                Ok(())
            }
            FileOp::Create { name, bytes } => {
                self.sync_if_pending()?;
                self.create(name, &bytes)
            }
            FileOp::Replace { name, bytes } => {
                self.sync_if_pending()?;
                self.data_dir.replace(&name, &bytes)
            }
            FileOp::Delete { name } => {
                self.sync_if_pending()?;
                self.delete(&name)
            }
        }
    }

    /// Returns the write-ahead log segment to append to, which must be the most recently created
    /// segment.
    fn segment(&mut self, name: &str) -> io::Result<&mut OpenSegment> {
        self.current.as_mut().filter(|current| current.name == name).ok_or_else(|| {
            io::Error::other(format!(
                "cannot write to {name}: the file is not the current segment of the replicated log"
            ))
        })
    }

    fn sync_if_pending(&mut self) -> io::Result<()> {
        if let Some(current) = &mut self.current
            && std::mem::take(&mut current.sync_pending)
        {
            current.file.sync_data()?;
        }
        Ok(())
    }

    fn create(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        let path = self.data_dir.path.join(&name);
        let mut file = OpenOptions::new().append(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        self.data_dir.directory.sync_all()?;
        self.current = Some(OpenSegment { name, file, sync_pending: false });
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.data_dir.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl DataDir {
    /// Replaces a file atomically: a crash leaves either the old or the complete new content.
    pub(super) fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let written = self.path.join(format!("{name}{TEMPORARY_SUFFIX}"));
        let path = self.path.join(name);
        durable::replace_with(&path, &written, 0o600, Survives::PowerFailure, |file| {
            reserve(file, bytes.len())?;
            write_throttled(file, bytes)
        })
    }
}

/// Preallocates a file's space where supported, so that a file that is too large fails at once
/// instead of using up the disk space that the Raft log needs.
fn reserve(file: &File, bytes: usize) -> io::Result<()> {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // If preallocation is unsupported or the file is empty, the write reports any lack of
        // space.
        _ => Ok(()),
    }
}

/// The size in bytes of one piece of a throttled snapshot write.
const THROTTLE_CHUNK_BYTES: usize = 256 << 10;

/// Writes and syncs in pieces, and pauses after each piece for as long as it took.
///
/// The log shares the disk. Writing a 40 MB snapshot at once delays a commit by 70 ms, which is
/// longer than the rest of a failover. The pauses leave half of the disk's time to the log.
fn write_throttled(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    for piece in bytes.chunks(THROTTLE_CHUNK_BYTES) {
        let started = Instant::now();
        file.write_all(piece)?;
        if bytes.len() > THROTTLE_CHUNK_BYTES {
            file.sync_data()?;
            std::thread::sleep(started.elapsed().min(THROTTLE_PAUSE_MAX));
        }
    }
    Ok(())
}

/// The maximum pause between two pieces of a throttled snapshot write, so that a disk stall does
/// not delay the snapshot twice.
const THROTTLE_PAUSE_MAX: Duration = Duration::from_millis(10);
