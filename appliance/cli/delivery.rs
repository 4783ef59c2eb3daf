//! Prints a generated secret before the change that makes it valid, so that no secret is in force
//! which nobody has.
//!
//! With `--json`, the secret's fields begin the object, and the command's result or error ends it.

use super::answer::{Fault, Outcome};
use super::lists::Screen;
use holdfast_api::FailureCode;
use serde_json::Value;

impl Screen<'_> {
    /// Prints `text`, or the fields of the JSON object `fields`. A closed pipe is a failure too. A
    /// command that is repeated for each shard prints its secret once.
    pub(super) fn deliver(&mut self, text: &str, fields: &Value) -> Result<(), Fault> {
        if self.has_secret { Ok(()) } else { self.begin(&format!("{text}\n"), fields) }
    }

    /// Prints a secret that is the command's whole output, and runs `store`. The line or the JSON
    /// object ends only then, so that a program that reads it cannot use the secret too early.
    pub(super) fn deliver_and_store(
        &mut self,
        line: &str,
        fields: &Value,
        store: impl FnOnce() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.begin(line, fields)?;
        let stored = store();

        let end = match (self.json, &stored) {
            (false, _) => "\n",
            (true, Ok(())) => "\n}\n",
            (true, Err(_)) => "",
        };
        // The output remembers a failure, which is reported when the command ends.
        let _remembered = write!(self.out, "{end}").and_then(|()| self.out.flush());

        self.has_secret = stored.is_err();
        stored
    }

    fn begin(&mut self, text: &str, fields: &Value) -> Result<(), Fault> {
        let written = match self.json {
            true => write!(self.out, "{}", format!("{fields:#}").trim_suffix("\n}")),
            false => write!(self.out, "{text}"),
        };
        written.and_then(|()| self.out.flush()).map_err(|error| {
            Fault::of(
                FailureCode::FileAccess,
                format_args!("cannot write the new secret to standard output: {error}"),
                "the secret was not stored; correct the output, and run the command again",
            )
        })?;

        self.has_secret = true;
        Ok(())
    }
}

/// Says whether a delivered secret is valid, if the command has failed afterwards.
pub(super) fn verdict(outcome: &Outcome) -> Option<String> {
    let cause = &outcome.as_ref().err()?.cause;
    let is_unknown =
        cause.may_take_effect() || cause.known_code() == Some(FailureCode::ShardsFailed);

    let verdict = match is_unknown {
        true => "keep the printed secret, because the change may still take effect",
        false => "the printed secret was not stored, and is not valid",
    };
    Some(verdict.to_owned())
}

/// Turns a JSON object into the rest of the object that [`Screen::deliver`] has begun.
pub(super) fn continued(json: &str) -> String {
    json.strip_prefix("{\n").map_or_else(|| "\n}".to_owned(), |rest| format!(",\n{rest}"))
}
