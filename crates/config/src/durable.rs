//! Atomic file replacement: after a crash or power failure, a file has either its old or its new
//! content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The kind of failure that an atomically replaced file must survive: a power failure or only a
/// process crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// The replaced file and its directory are synced to disk, so that the file survives a power
    /// failure.
    PowerFailure,
    /// The replaced file is not synced to disk. This is for files that describe a running process,
    /// whose writer must not wait for the disk.
    ProcessCrash,
}

/// Writes `content` to the temporary file `unfinished`, syncs it and renames it to `path`.
///
/// # Errors
/// See [`replace_with`].
pub fn replace(path: &Path, unfinished: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    replace_with(path, unfinished, mode, Survives::PowerFailure, |file| file.write_all(content))
}

/// Creates the temporary file `unfinished` with `mode`, lets `fill` write it, renames it to `path`
/// and returns the result of `fill`. Both paths must be in the same directory.
///
/// # Errors
/// Returns any I/O error. `path` then has either its old or its new content, and the temporary file
/// is removed if possible, which frees its space.
pub fn replace_with<T>(
    path: &Path,
    unfinished: &Path,
    mode: u32,
    survives: Survives,
    fill: impl FnOnce(&mut File) -> io::Result<T>,
) -> io::Result<T> {
    // A leftover of an interrupted write is not reused: it may have another mode, or be a link.
    match fs::remove_file(unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let sync = survives == Survives::PowerFailure;
    let mut options = OpenOptions::new();
    let mut file = options.read(true).write(true).create_new(true).mode(mode).open(unfinished)?;
    let renamed = fill(&mut file).and_then(|filled| {
        if sync {
            file.sync_all()?;
        }
        fs::rename(unfinished, path).map(|()| filled)
    });
    drop(file);
    let filled = renamed.inspect_err(|_| drop(fs::remove_file(unfinished)))?;
    path.parent().filter(|_| sync).map_or(Ok(()), sync_dir)?;
    Ok(filled)
}

/// Syncs a directory's entries to disk.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_dir(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
