//! Utilities for the testbed's binaries: cleanup on panic, and writing results.

use crate::cleanup::clean_up_own;
use crate::error::TestbedError;
use serde::Serialize;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

/// Installs a panic hook that removes everything this process created. The release profile aborts
/// on panic, so drop guards would not run.
pub fn clean_up_on_panic() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous(panic);
        clean_up_own();
    }));
}

/// Returns a testbed program's exit code: 0 if all checks passed, 1 if a check failed, 130 after a
/// signal, and 2 after any other error. Errors are printed to standard error.
pub fn exit_code(program: &str, passed: Result<bool, TestbedError>) -> ExitCode {
    match passed {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("{program}: {error}");
            ExitCode::from(if matches!(error, TestbedError::Interrupted) { 130 } else { 2 })
        }
    }
}

/// Formats a count with a singular or plural noun, such as "1 kill" or "2 kills".
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Writes `findings` as one JSON object to `path`, or to standard output for "-".
///
/// # Errors
/// Fails if the file cannot be written.
#[allow(clippy::print_stdout, reason = "asked for")]
pub fn write_json(path: &Path, findings: &impl Serialize) -> Result<(), TestbedError> {
    let text = serde_json::to_string_pretty(findings).map_err(|e| TestbedError::Answer {
        program: "serde_json".to_owned(),
        detail: e.to_string(),
    })?;
    if path.as_os_str() == "-" {
        println!("{text}");
        return Ok(());
    }
    write_file(path, &(text + "\n"))
}

/// Writes `text` to `path`, creating the parent directory if needed.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_file(path: &Path, text: &str) -> Result<(), TestbedError> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(|e| TestbedError::file("create", dir, e))?;
    }
    fs::write(path, text).map_err(|e| TestbedError::file("write", path, e))
}
