//! The result of a command: its output, error and exit code.

use super::render::escape;
use crate::config::ConfigError;
use holdfast_api::{Failure, FailureCode, FailureKind};
use serde::Serialize;
use std::fmt;
use std::io::ErrorKind;

/// The exit codes of the `holdfast` command. Scripts rely on them; they never change their meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// The exit code for a CLI command that failed.
    Failure = 1,
    /// The command line is invalid, or names something that does not exist.
    Usage = 2,
    /// The exit code for a degraded cluster or host, or for a request that was refused for that
    /// reason.
    Degraded = 3,
    /// The command must be run on the owner (active node).
    NotOwner = 4,
    /// The exit code of a command that compared two configurations and found differences.
    Different = 5,
    /// The exit code of a command that stopped waiting at its deadline.
    Deadline = 6,
}

impl Exit {
    const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failure => "failed",
            Self::Usage => "usage",
            Self::Degraded => "degraded",
            Self::NotOwner => "not_owner",
            Self::Different => "different",
            Self::Deadline => "deadline",
        }
    }
}

/// The result of a `holdfast` command: the output to print, or the error to report.
pub(super) type Outcome = Result<Answer, Fault>;

/// The output of a successful `holdfast` command, as text and as JSON, with its exit code.
#[derive(Debug)]
pub(super) struct Answer {
    /// The human-readable text that a CLI command prints to standard output.
    pub(super) text: String,
    /// The JSON text that a CLI command prints with `--json`.
    pub(super) json: String,
    /// A CLI command's remarks, which are printed to standard error.
    pub(super) notes: Vec<String>,
    /// The exit code with which the CLI process ends after it prints the command's output.
    pub(super) exit: Exit,
    /// The refusal that the change would get, if this is the result of a dry run.
    pub(super) refusal: Option<Box<Failure>>,
}

impl Answer {
    /// Creates the result of a successful CLI command, which prints `text`, or `value` with
    /// `--json`.
    pub(super) fn new(text: String, value: &impl Serialize) -> Result<Self, Fault> {
        let json = serde_json::to_string_pretty(value).map_err(|error| {
            Fault::failure(format_args!("cannot format the result as JSON: {error}"), "")
        })?;
        Ok(Self { text, json, notes: Vec::new(), exit: Exit::Ok, refusal: None })
    }

    /// Moves a command's text output to standard error, for commands whose standard output carries
    /// other data.
    pub(super) fn into_note(mut self) -> Self {
        self.notes.push(std::mem::take(&mut self.text));
        self
    }

    /// Sets the exit code of a CLI command's result to [`Exit::Degraded`] unless `is_healthy`.
    pub(super) fn degraded_unless(self, is_healthy: bool) -> Self {
        if is_healthy { self } else { self.with_exit(Exit::Degraded) }
    }

    /// Sets the exit code of a CLI command's result.
    pub(super) fn with_exit(self, exit: Exit) -> Self {
        Self { exit, ..self }
    }
}

/// Converts a CLI error into output that can be displayed like the result of a successful command.
impl From<Fault> for Answer {
    fn from(fault: Fault) -> Self {
        let (text, json) = (fault.to_string(), fault.json());
        Self { text, json, notes: Vec::new(), exit: fault.exit, refusal: None }
    }
}

/// The error of a failed `holdfast` CLI command.
#[derive(Debug)]
pub(super) struct Fault {
    /// The exit code with which the CLI process ends after a failed command.
    pub(super) exit: Exit,
    /// The error message of a failed CLI command. It is one line, unless it lists several problems.
    pub(super) message: String,
    /// The suggested fix that is printed below the error message. It may be empty.
    pub(super) next_action: String,
    /// The code and the advice on retries.
    pub(super) cause: Box<Failure>,
}

impl Fault {
    /// Creates an error with the exit code that belongs to `code`.
    pub(super) fn of(
        code: FailureCode,
        message: impl fmt::Display,
        next_action: impl Into<String>,
    ) -> Self {
        Self::caused_by(Failure::of(code, "", ""), message.to_string(), next_action.into())
    }

    /// Creates an error with the code and the exit code of `cause`.
    pub(super) fn caused_by(cause: Failure, message: String, next_action: String) -> Self {
        let exit = match FailureKind::try_from(cause.kind) {
            Ok(FailureKind::Usage) => Exit::Usage,
            Ok(FailureKind::Degraded) => Exit::Degraded,
            Ok(FailureKind::NotOwner) => Exit::NotOwner,
            Ok(FailureKind::Failed) | Err(_) => Exit::Failure,
        };
        Self { exit, message, next_action, cause: Box::new(cause) }
    }

    /// Creates an error with the exit code [`Exit::Failure`], for a cause without a code of its own.
    pub(super) fn failure(message: impl fmt::Display, next_action: impl Into<String>) -> Self {
        Self::of(FailureCode::CommandFailed, message, next_action)
    }

    /// Creates an error for an invalid command line, with the exit code [`Exit::Usage`].
    pub(super) fn usage(message: impl fmt::Display, next_action: impl Into<String>) -> Self {
        Self::of(FailureCode::InvalidRequest, message, next_action)
    }

    /// Formats a CLI command's error as JSON, for `--json`.
    pub(super) fn json(&self) -> String {
        let (message, next_action) = (&self.message, &self.next_action);
        let mut error = serde_json::json!({
            "error": {
                "kind": self.exit.name(),
                "message": message,
                "next_action": next_action,
                "code": self.cause.code,
                "retryable": self.cause.retryable,
                "outcome_unknown": self.cause.outcome_unknown,
            }
        });
        if let Some(plan) = &self.cause.plan {
            error["error"]["plan"] = serde_json::json!(plan);
        }
        format!("{error:#}")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut message = self.message.as_str();
        if let Some(plan) = &self.cause.plan {
            for warning in super::consent::warnings(plan) {
                writeln!(f, "holdfast: {warning}")?;
            }
            // The daemon's message ends with a hazard, for clients that do not show the plan.
            for finding in &plan.findings {
                message = message.trim_suffix(&format!(": {}", escape(&finding.what)));
            }
        }
        write!(f, "holdfast: {message}")?;
        if self.next_action.is_empty() {
            return Ok(());
        }
        write!(f, "\nNEXT ACTION: {}", self.next_action)
    }
}

/// Converts the error of an unreadable or invalid configuration file to a CLI error.
pub(super) fn config_error(error: &ConfigError) -> Fault {
    let next_action = match error {
        ConfigError::Unreadable { source, .. } if source.kind() == ErrorKind::FileTooLarge => {
            "check that the path names a Holdfast configuration file"
        }
        ConfigError::Unreadable { .. } => "check the path and its permissions",
        ConfigError::Invalid { .. } => "fix the file, then verify it with `holdfast config check`",
    };
    let code = match error {
        ConfigError::Unreadable { .. } => FailureCode::FileAccess,
        ConfigError::Invalid { .. } => FailureCode::FileInvalid,
    };
    Fault::of(code, error, next_action)
}
