//! Commands to systemd.

use std::process::{Command, Stdio};

/// Runs `systemctl` with these arguments. Its error messages go to our standard error.
///
/// # Errors
/// Returns a sentence that names the command and how it failed.
pub(crate) fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("systemctl");
    let why = match command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("`systemctl {}` failed: {why}", arguments.join(" ")))
}

/// Returns whether this machine has `systemctl`.
pub(crate) fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|it| it.join("systemctl").exists())
}

/// Starts a unit without waiting for it, and returns whether it was also enabled for every boot.
pub(crate) fn enable_and_start(unit: &str) -> Result<bool, String> {
    let enabled = systemctl(&["enable", "--now", "--no-block", unit]).map(|()| true);
    // The appliance has a read-only /etc, in which its units are already enabled.
    enabled.or_else(|_| systemctl(&["start", "--no-block", unit]).map(|()| false))
}
