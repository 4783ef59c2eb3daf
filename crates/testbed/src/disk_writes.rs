//! Counts the bytes that a process writes to disk.

use std::{fs, io};

/// Returns the bytes that a process has caused to be written to block devices. The kernel counts
/// whole pages, and nothing on a file system in memory.
///
/// # Errors
/// Fails if the process has ended, or if the kernel does not count I/O for each process.
pub fn written_bytes(process: u32) -> io::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/io"))?;
    written_bytes_in(&text).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn written_bytes_in(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_writes_leave_out_sockets_and_cancelled_writes() {
        let text = "wchar: 900000\ncancelled_write_bytes: 4096\nwrite_bytes: 8192\n";
        assert_eq!(written_bytes_in(text), Some(8_192));
        assert_eq!(written_bytes_in("wchar: 900000\n"), None);
    }
}
