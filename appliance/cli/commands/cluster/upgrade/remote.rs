//! Runs commands on a cluster member over SSH, each with a timeout.

use crate::cli::answer::{Exit, Fault};
use holdfast_api::{FailureCode, quoted};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

/// The time limit for a read-only command, and for a switchover, that a rolling upgrade runs over
/// SSH.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for the slow SSH commands of a rolling upgrade: copying a file, installing it, or
/// restarting a daemon.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// A cluster member that is reached by SSH.
pub(super) struct Remote<'a> {
    pub(super) ssh: &'a str,
    pub(super) login: String,
}

/// A directory on a member that no other user can write to. It is removed on drop.
pub(super) struct PrivateDirectory<'a> {
    remote: &'a Remote<'a>,
    pub(super) path: String,
}

impl Drop for PrivateDirectory<'_> {
    fn drop(&mut self) {
        let _unreachable = self.remote.run(&format!("rm -rf {}", self.path), SHORT_TIMEOUT);
    }
}

impl Remote<'_> {
    /// Creates a directory in which a local user cannot replace a file before root installs it.
    pub(super) fn private_directory(&self) -> Result<PrivateDirectory<'_>, Fault> {
        const PREFIX: &str = "/var/tmp/holdfast-upgrade.";
        let output = self.run(&format!("mktemp -d {PREFIX}XXXXXXXXXX"), SHORT_TIMEOUT)?;
        let path = output.trim().to_owned();
        // The path becomes a part of shell commands.
        if path.strip_prefix(PREFIX).is_some_and(|it| it.chars().all(char::is_alphanumeric)) {
            return Ok(PrivateDirectory { remote: self, path });
        }
        let what =
            format!("`mktemp` on {} printed {} instead of a directory", self.login, quoted(&path));
        Err(Fault::of(FailureCode::RemoteFailed, what, "check that the login shell prints nothing"))
    }

    /// Runs a command over SSH that has to succeed, and returns what it printed.
    pub(super) fn run(&self, command: &str, limit: Duration) -> Result<String, Fault> {
        self.output(command, Stdio::null(), &[Exit::Ok], limit)
    }

    /// Runs a command over SSH that may end with one of the `accepted` exit codes, and returns what
    /// it printed.
    pub(super) fn output(
        &self,
        command: &str,
        input: Stdio,
        accepted: &[Exit],
        limit: Duration,
    ) -> Result<String, Fault> {
        let mut words = self.ssh.split_whitespace();
        let failed = |detail: String| {
            let what = format!("`{command}` failed on {}: {detail}", self.login);
            Fault::of(
                FailureCode::RemoteFailed,
                what,
                "run the command over SSH yourself; the login must work without a prompt",
            )
        };
        let mut ssh = Command::new(words.next().unwrap_or("ssh"));
        ssh.args(words).arg(&self.login).arg(command).stdin(input);
        let output = output_within(&mut ssh, limit).map_err(|error| failed(error.to_string()))?;
        if accepted.iter().any(|exit| output.status.code() == Some(*exit as i32)) {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }

    /// Runs a command on a cluster member over SSH, and parses its JSON output. The exit code for a
    /// degraded cluster is accepted, and the caller evaluates the result.
    pub(super) fn ask(&self, command: &str, limit: Duration) -> Result<Value, Fault> {
        let text = self.output(command, Stdio::null(), &[Exit::Ok, Exit::Degraded], limit)?;
        serde_json::from_str(&text).map_err(|error| {
            Fault::of(
                FailureCode::RemoteFailed,
                format!("`{command}` on {} did not print valid JSON: {error}", self.login),
                "check that Holdfast is installed on that host",
            )
        })
    }
}

fn output_within(command: &mut Command, limit: Duration) -> io::Result<Output> {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (pid, (send, output)) = (Pid::from_child(&child), mpsc::channel());
    thread::Builder::new()
        .spawn(move || send.send(crate::common::child_output::collect(child)).is_ok())?;
    output.recv_timeout(limit).unwrap_or_else(|_| {
        let _gone = kill_process(pid, Signal::KILL);
        let what = format!(
            "the command did not finish within {} s and may still be running",
            limit.as_secs()
        );
        Err(io::Error::new(io::ErrorKind::TimedOut, what))
    })
}
