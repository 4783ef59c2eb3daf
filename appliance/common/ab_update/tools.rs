//! Helpers that write files durably and run external programs.

use super::SystemError;
use crate::common::{child_output, durable};
use rustix::fs::{Advice, fadvise};
use sha2::{Digest, Sha256};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// The number of bytes in each read and write while a system image is hashed or copied.
const CHUNK_BYTES: usize = 1 << 20;

/// Runs a system tool for an appliance upgrade to completion, and returns its standard output.
pub(super) fn run<A: AsRef<OsStr>>(program: &str, arguments: &[A]) -> Result<String, SystemError> {
    run_with_input(Command::new(program).args(arguments), b"")
}

/// Runs a command with `input` on its standard input, and returns its standard output.
pub(super) fn run_with_input(command: &mut Command, input: &[u8]) -> Result<String, SystemError> {
    let name = command.get_program().to_string_lossy().into_owned();
    let failed = |detail: String| SystemError::Program { name: name.clone(), detail };
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input).map_err(|error| failed(error.to_string()))?;
    }
    let output = child_output::collect(child).map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(failed(format!("{}: {}", output.status, stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Replaces a file atomically: writes a temporary file, syncs it to disk and renames it.
pub(super) fn write_synced(path: &Path, content: &[u8]) -> Result<(), SystemError> {
    let written = durable::replace(path, &path.with_extension("new"), content, 0o644);
    written.map_err(|error| SystemError::file(path, error))
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), SystemError> {
    durable::sync_dir(dir).map_err(|error| SystemError::file(dir, error))
}

/// Reads the first `length` bytes of the file `from` from the disk, passes them to `take`, and
/// returns their SHA-256 digest in hexadecimal.
fn read_and_hash(
    from: &Path,
    length: u64,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<String> {
    let file = File::open(from)?;
    // Drop the page cache, so that the data is read from the disk.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let (mut rest, mut digest) = (file.take(length), Sha256::new());
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = rest.read(&mut chunk)?;
        let Some(read) = chunk.get(..count).filter(|read| !read.is_empty()) else { break };
        digest.update(read);
        take(read)?;
    }
    Ok(hex::encode(digest.finalize()))
}

/// Returns the SHA-256 digest of the first `length` bytes of a file or partition.
pub(super) fn digest(path: &Path, length: u64) -> Result<String, SystemError> {
    read_and_hash(path, length, |_| Ok(())).map_err(|error| SystemError::file(path, error))
}

/// Copies the first `length` bytes of a file to a partition, and returns once they are on the disk.
pub(super) fn copy(from: &Path, length: u64, to: &Path) -> Result<(), SystemError> {
    let failed = |error| SystemError::file(to, error);
    let mut target = File::options().write(true).open(to).map_err(failed)?;
    read_and_hash(from, length, |chunk| target.write_all(chunk)).map_err(failed)?;
    target.sync_all().map_err(failed)
}
