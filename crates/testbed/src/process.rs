//! Runs programs, either to completion or as background processes that are killed on drop.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// The time that a background process gets to exit after a stop signal, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a program to completion and returns its standard output.
///
/// # Errors
/// Returns [`TestbedError::Tool`] if the program cannot start or exits with a non-zero status.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, TestbedError> {
    finish(program, Command::new(program).args(arguments), None)
}

/// Runs a program to completion with `input` on its standard input, and returns its standard
/// output.
///
/// # Errors
/// Returns [`TestbedError::Tool`] if the program cannot start, does not accept the input or exits
/// with a non-zero status.
pub fn run_with_input(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> Result<String, TestbedError> {
    finish(program, Command::new(program).args(arguments), Some(input))
}

/// Runs a prepared command to completion and returns its standard output.
///
/// # Errors
/// Returns [`TestbedError::Tool`] if the command cannot start or exits with a non-zero status.
pub fn finish(
    name: &str,
    command: &mut Command,
    input: Option<&str>,
) -> Result<String, TestbedError> {
    finish_with(name, command, input, &[0])
}

/// Runs a prepared command to completion and returns its standard output. Every exit status in
/// `good_codes` counts as success.
///
/// # Errors
/// Returns [`TestbedError::Tool`] if the command cannot start or exits with another status.
pub fn finish_with(
    name: &str,
    command: &mut Command,
    input: Option<&str>,
    good_codes: &[i32],
) -> Result<String, TestbedError> {
    let fault = |detail: String| TestbedError::Tool { program: name.to_owned(), detail };
    // Use a separate process group, so that Ctrl-C reaches only the testbed, which then shuts
    // everything down cleanly.
    command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    let mut child = command.spawn().map_err(|e| fault(format!("cannot start: {e}")))?;
    if let (Some(text), Some(mut pipe)) = (input, child.stdin.take()) {
        pipe.write_all(text.as_bytes()).map_err(|e| fault(e.to_string()))?;
    }
    let output = child.wait_with_output().map_err(|e| fault(e.to_string()))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.code().is_some_and(|code| good_codes.contains(&code)) {
        return Ok(printed);
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(fault(format!("{}: {}{}", output.status, error.trim(), printed.trim())))
}

/// Runs `step` for all `items` in parallel, which saves time when the steps mostly wait for the
/// kernel. A step must not start a [`Process`], because that would be killed when the step's thread
/// ends.
pub(crate) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    step: impl Fn(I) -> Result<T, TestbedError> + Sync,
) -> Result<Vec<T>, TestbedError> {
    let step = &step;
    thread::scope(|scope| {
        let threads: Vec<_> =
            items.into_iter().map(|item| scope.spawn(move || step(item))).collect();
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// A background process that the testbed runs in a network namespace, and that is killed on drop.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    child: Child,
    ended: Option<ExitStatus>,
}

impl Process {
    /// Starts a program inside `namespace`, with its output going to `log`.
    ///
    /// The kernel also kills the process when the thread that started it exits, so that even a
    /// SIGKILL of the testbed leaves no process behind.
    ///
    /// # Errors
    /// Fails if the log cannot be created or the program cannot start.
    pub fn start<S: AsRef<OsStr>>(
        namespace: &Namespace,
        name: &str,
        log: &Path,
        environment: &[(&str, &OsStr)],
        command_line: &[S],
    ) -> Result<Self, TestbedError> {
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .map_err(|e| TestbedError::file("create", log, e))?;
        let errors = output.try_clone().map_err(|e| TestbedError::file("share", log, e))?;
        // Both `ip` and `setpriv` exec their command, so the child's process ID is the program's.
        let child = Command::new("ip")
            .args(["netns", "exec", namespace.name(), "setpriv", "--pdeathsig", "KILL", "--"])
            .args(command_line)
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .process_group(0)
            .spawn()
            .map_err(|e| TestbedError::Tool { program: name.to_owned(), detail: e.to_string() })?;
        Ok(Self { name: name.to_owned(), log: log.to_owned(), child, ended: None })
    }

    /// Returns the PID of the background process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the path of the file that receives the background process's output.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Returns whether the testbed's background process is still running.
    pub fn is_running(&mut self) -> bool {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().ok().flatten();
        }
        self.ended.is_none()
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// Returns [`TestbedError::Tool`] with the last log lines if the process has exited.
    pub fn expect_running(&mut self) -> Result<(), TestbedError> {
        if self.is_running() {
            return Ok(());
        }
        let status = self.ended.map(|s| s.to_string()).unwrap_or_default();
        Err(TestbedError::Tool {
            program: self.name.clone(),
            detail: format!("ended ({status}); its last words:\n{}", self.log_tail(20)),
        })
    }

    /// Returns the last `lines` lines of the background process's output.
    pub fn log_tail(&self, lines: usize) -> String {
        tail(&self.log, lines)
    }

    /// Kills the process with SIGKILL and reaps it.
    pub fn kill(&mut self) {
        if self.is_running() {
            // These calls can only fail if the process has already exited.
            let _ = self.child.kill();
            self.ended = self.child.wait().ok();
        }
    }

    /// Sends SIGKILL and returns without waiting for the process to exit.
    pub fn kill_now(&mut self) {
        let _ = self.child.kill();
    }

    /// Sends a signal to the process if it is still running.
    pub fn signal(&mut self, signal: Signal) {
        if let (true, Some(pid)) = (self.is_running(), pid(&self.child)) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends `signal` and waits for the process to exit. Kills the process if it does not exit in
    /// time.
    pub fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        let end = Instant::now() + STOP_TIMEOUT;
        while self.is_running() && Instant::now() < end {
            thread::sleep(Duration::from_millis(5));
        }
        self.kill();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn pid(child: &Child) -> Option<Pid> {
    i32::try_from(child.id()).ok().and_then(Pid::from_raw)
}

/// Returns the last `lines` lines of a text file, or an empty string if it cannot be read.
pub fn tail(path: &Path, lines: usize) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all: Vec<&str> = text.lines().collect();
    all.get(all.len().saturating_sub(lines)..).unwrap_or_default().join("\n")
}
