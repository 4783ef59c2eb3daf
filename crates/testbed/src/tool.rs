//! Utilities for the testbed's binaries: common options, start-up, and writing results.

use crate::cleanup::{clean_up_orphans, clean_up_own};
use crate::error::TestbedError;
use crate::member::Programs;
use crate::wait::catch_signals;
use clap::Args;
use serde::Serialize;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The options that determine how a testbed program starts.
#[derive(Debug, Args)]
pub struct Startup {
    /// Use the holdfastd and holdfast programs in DIR [default: this program's directory].
    #[arg(long, value_name = "DIR")]
    pub programs: Option<PathBuf>,
    /// Remove what killed runs left behind, then exit.
    #[arg(long)]
    pub cleanup: bool,
}

impl Startup {
    /// Runs `perform` with the binaries under test, or only cleans up, and returns the
    /// [`exit_code`]. `perform` returns whether all checks passed.
    pub fn run(
        &self,
        program: &str,
        perform: impl FnOnce(Programs) -> Result<bool, TestbedError>,
    ) -> ExitCode {
        if self.cleanup {
            return exit_code(program, clean_up_orphans().map(|_| true));
        }
        let programs =
            ensure_cleanup().and_then(|()| Programs::in_dir_or_found(self.programs.as_deref()));
        exit_code(program, programs.and_then(perform))
    }
}

/// The `--json` option.
#[derive(Debug, Args)]
pub struct JsonOutput {
    /// Also write the results as JSON to FILE ("-" for standard output).
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl JsonOutput {
    /// Writes `findings` as JSON, if the option is given.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    #[allow(clippy::print_stdout, reason = "asked for")]
    pub fn write(&self, findings: &impl Serialize) -> Result<(), TestbedError> {
        let Some(path) = &self.json else { return Ok(()) };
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
}

/// Ensures that everything this process creates is also removed after a signal or a panic. The
/// release profile aborts on panic, so drop guards would not run.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub fn ensure_cleanup() -> Result<(), TestbedError> {
    catch_signals()?;
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous(panic);
        clean_up_own();
    }));
    Ok(())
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
