//! A client for the QEMU monitor, which performs physical actions such as unplugging a cable.

use crate::error::TestbedError;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// The command prompt of the QEMU monitor.
const PROMPT: &[u8] = b"(qemu) ";
/// The timeout for reading from the QEMU monitor, which responds immediately unless the VM is
/// stuck.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a command to the QEMU monitor socket at `path` and returns its output.
pub(super) fn send_command(path: &Path, command: &str) -> Result<String, TestbedError> {
    let fault = |e| TestbedError::file("ask", path, e);
    let mut monitor = UnixStream::connect(path).map_err(fault)?;
    monitor.set_read_timeout(Some(TIMEOUT)).map_err(fault)?;
    until_prompt(&mut monitor).map_err(fault)?;
    monitor.write_all(format!("{command}\n").as_bytes()).map_err(fault)?;
    let answer = until_prompt(&mut monitor).map_err(fault)?;
    if answer.contains("Error") || answer.contains("not found") {
        return Err(TestbedError::Tool { program: command.to_owned(), detail: answer });
    }
    Ok(answer)
}

fn until_prompt(monitor: &mut UnixStream) -> std::io::Result<String> {
    let mut output = Vec::new();
    let mut some = [0; 512];
    while !output.ends_with(PROMPT) {
        match monitor.read(&mut some)? {
            0 => break,
            count => output.extend_from_slice(some.get(..count).unwrap_or_default()),
        }
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}
