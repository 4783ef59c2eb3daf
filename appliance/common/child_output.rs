//! Collects the output of another program up to a size limit.

use crate::config::files::read_stream;
use std::io::{self, Read};
use std::process::{Child, Output};
use std::thread;

/// The size limit for each of a child process's stdout and stderr: twice the largest response of
/// the control API.
const OUTPUT_BYTES_MAX: u64 = 2 * holdfast_api::FRAME_BYTES_MAX as u64;

/// Waits for a program like [`Child::wait_with_output`]. An output that exceeds the limit is
/// closed, which ends the program.
///
/// # Errors
/// Returns the system's error, or [`io::ErrorKind::FileTooLarge`] with the limit.
pub(crate) fn collect(mut child: Child) -> io::Result<Output> {
    drop(child.stdin.take());
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let outputs = thread::scope(|scope| {
        let errors = thread::Builder::new().spawn_scoped(scope, || read(stderr))?;
        let stdout = read(stdout);
        let stderr = errors
            .join()
            .map_err(|_| io::Error::other("cannot read the program's standard error"))?;
        io::Result::Ok((stdout?, stderr?))
    });
    let status = child.wait()?;
    outputs.map(|(stdout, stderr)| Output { status, stdout, stderr })
}

fn read(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let Some(pipe) = pipe else { return Ok(Vec::new()) };
    let mut bytes = read_stream(pipe, OUTPUT_BYTES_MAX).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot read the program's output: {error}"))
    })?;
    Ok(std::mem::take(&mut bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    fn run(script: &str) -> io::Result<Output> {
        let mut shell = Command::new("sh");
        collect(shell.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    #[test]
    fn child_process_with_endless_output_is_stopped_at_the_size_limit() {
        let output = run("echo out; echo error >&2").unwrap();
        assert_eq!((output.stdout, output.stderr), (b"out\n".to_vec(), b"error\n".to_vec()));
        assert_eq!(run("exec cat /dev/zero").unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
