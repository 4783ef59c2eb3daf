//! Atomic file replacement: after a crash or power failure, a file has either its old or its new
//! content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Writes `content` to the temporary file `unfinished`, syncs it and renames it to `path`. Both
/// paths must be in the same directory. `mode` applies only if `unfinished` does not exist yet.
///
/// # Errors
/// Returns any I/O error. `path` then has either its old or its new content.
pub fn replace(path: &Path, unfinished: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(mode).open(unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    path.parent().map_or(Ok(()), sync_folder)
}

/// Syncs a directory's entries to disk.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
