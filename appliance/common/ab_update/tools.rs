//! Helpers that write files durably and run external programs.

use super::SystemError;
use crate::common::child_output;
use crate::common::durable::{self, Survives};
use rustix::fs::{Advice, fadvise};
use sha2::{Digest, Sha256};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// The number of bytes in each read and write while a system image is hashed or copied.
const CHUNK_BYTES: usize = 1 << 20;

/// Runs a system tool for an appliance upgrade to completion, and returns its standard output.
pub(super) fn run<A: AsRef<OsStr>>(program: &str, arguments: &[A]) -> Result<String, SystemError> {
    run_with_input(Command::new(program).args(arguments), b"")
}

/// Runs a command with `input` on its standard input, and returns its standard output.
pub(super) fn run_with_input(command: &mut Command, input: &[u8]) -> Result<String, SystemError> {
    let output = output_with_input(command, input)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(failure(command, format!("{}: {}", output.status, stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command with `input` on its standard input, and leaves its exit code to the caller.
pub(super) fn output_with_input(
    command: &mut Command,
    input: &[u8],
) -> Result<Output, SystemError> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input)?;
        }
        child_output::collect(child)
    });
    output.map_err(|error| failure(command, error.to_string()))
}

fn failure(command: &Command, detail: String) -> SystemError {
    SystemError::Program { name: command.get_program().to_string_lossy().into_owned(), detail }
}

/// Replaces a file atomically: writes a temporary file, syncs it to disk and renames it.
pub(super) fn write_synced(path: &Path, content: &[u8]) -> Result<(), SystemError> {
    let fill = |file: &mut File| file.write_all(content).and_then(|()| file.sync_all());
    // `Survives::PowerFailure` would sync the directory too early for FAT.
    let unfinished = path.with_extension("new");
    let written = durable::replace_with(path, &unfinished, 0o644, Survives::ProcessCrash, fill);
    written.map_err(|error| SystemError::file(path, error))?;
    sync_renamed(path)
}

/// Syncs a file of the boot partition that has just been renamed to `path`, and then its directory.
///
/// On FAT, Linux puts the file's position and size into the new directory entry only when it syncs
/// the file. Syncing only the directory would store an entry that is empty, or points to freed
/// space.
pub(super) fn sync_renamed(path: &Path) -> Result<(), SystemError> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| SystemError::file(path, error))?;
    path.parent().map_or(Ok(()), sync_dir)
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), SystemError> {
    durable::sync_dir(dir).map_err(|error| SystemError::file(dir, error))
}

/// Reads the first `length` bytes of a file from the disk, passes them to `take`, and
/// returns their SHA-256 state.
fn read_and_hash(
    mut file: &File,
    length: u64,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Sha256> {
    file.rewind()?;
    // Drop the page cache, so that the data is read from the disk.
    fadvise(file, 0, None, Advice::DontNeed)?;
    let (mut rest, mut digest) = (file.take(length), Sha256::new());
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = rest.read(&mut chunk)?;
        let Some(read) = chunk.get(..count).filter(|read| !read.is_empty()) else { break };
        digest.update(read);
        take(read)?;
    }
    Ok(digest)
}

/// Hashes the first `length` bytes of a file or partition.
pub(super) fn hash(file: &File, length: u64) -> io::Result<Sha256> {
    read_and_hash(file, length, |_| Ok(()))
}

/// Copies the first `length` bytes of a file to a partition, and returns their hash once they are
/// on the disk.
pub(super) fn copy(from: &File, length: u64, mut to: &File) -> io::Result<Sha256> {
    to.rewind()?;
    let hashed = read_and_hash(from, length, |chunk| to.write_all(chunk))?;
    to.sync_all()?;
    Ok(hashed)
}
