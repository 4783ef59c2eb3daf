//! `holdfast`, the operator's command-line tool.
//!
//! A typical command sends one request to one member, or reads a file, and prints the result as
//! text or JSON. Long lists are fetched in pages. The tool keeps no state, and it leaves decisions
//! about the cluster to the daemon.
//!
//! ```text
//!   argv --clap--> Arguments --> query the daemon (Unix socket) --> Answer | Fault
//!                            --> read a file (statistics, config, log)     |
//!                                           text or JSON, notes, exit code <
//! ```
//!
//! Guarantees:
//! * The exit codes are 0 for success, 1 for failure, 2 for a usage error, 3 for a degraded
//!   cluster, 4 if the command must be run on the owner, 5 if a comparison found differences, and
//!   6 if a wait reached its deadline ([`Exit`]).
//! * With `--json`, standard output is exactly one JSON value with stable `snake_case` names, or
//!   one value per refresh with `--watch`. An error is printed as
//!   `{"error": {"kind", "message", "next_action"}}`. A refusal by the daemon adds `code`,
//!   `retryable` and `outcome_unknown`.
//! * Data that may be outdated comes with a warning on standard error, or in the JSON field
//!   `data_warning`.
//! * Every error suggests a fix.
//! * A command whose output is lost fails. A generated password or token is printed before it is
//!   stored.
//! * Untrusted text, such as identities and names, cannot inject terminal escape sequences.
//! * Secret keys appear only in the output of `backup`, `config export` and `config import`, and in
//!   the files of `client profile --with-key`. Only `backup` prints the private key of a certificate.

mod answer;
mod audit;
mod backup;
pub mod bootstrap;
mod commands;
mod completion;
mod consent;
mod delivery;
mod entries;
mod freshness;
mod help;
pub mod host_setup;
mod interruption;
mod lists;
mod pages;
mod password;
mod render;
mod request;
mod settings;
mod shards;
mod stopping;

pub use answer::Exit;
pub use commands::Arguments;
pub use completion::completed_command;
pub use render::Width;

use crate::common::output::Output;
use crate::common::service_commands::RunService;
use answer::Fault;
use clap::Parser;
use lists::Screen;
use std::ffi::OsString;
use std::io::Write;

/// Runs a command line, which starts with the program name, and returns the exit code. Text is
/// limited to `width` unless `--wide` is given.
///
/// Closing the output early (`holdfast sa list | head`) does not make the command fail.
pub fn run_within<W>(
    width: Width,
    words: impl IntoIterator<Item = W>,
    out: &mut dyn Write,
    stderr: &mut dyn Write,
    run_service: RunService,
) -> Exit
where
    W: Into<OsString> + Clone,
{
    let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
    let mut out = Output::new(out);
    let (exit, has_failed) = run_and_print(width, &words, &mut out, stderr, run_service);

    // A command that has failed has already said what state it left.
    let Some(error) = out.finish().err().filter(|_| !has_failed) else { return exit };
    let fault = Fault::of(
        holdfast_api::FailureCode::FileAccess,
        format_args!("cannot write to standard output: {error}"),
        "discard the incomplete output; any change that the command has made stays in force",
    );
    let _closed = writeln!(stderr, "{fault}");
    fault.exit
}

/// Returns the exit code, and whether the command has reported an error.
fn run_and_print(
    width: Width,
    words: &[OsString],
    out: &mut Output<&mut dyn Write>,
    stderr: &mut dyn Write,
    run_service: RunService,
) -> (Exit, bool) {
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            let _closed = write!(stderr, "{}", error.render());
            return (Exit::Usage, true);
        }
        // clap reports `--help` and `--version` as errors, but they are successes.
        Err(error) => {
            out.print(error.render().to_string().trim_end());
            return (Exit::Ok, false);
        }
    };
    let json = arguments.json;
    let is_terminal = width != Width::Any;
    let width = if arguments.wide { Width::Any } else { width };
    let mut screen = Screen { out, stderr, json, is_terminal, width, has_secret: false };
    let outcome = arguments.run(words, &mut screen, run_service);
    let outcome = outcome.map_err(|fault| consent::with_accepting_command(fault, words));
    let (has_failed, has_secret) = (outcome.is_err(), screen.has_secret);
    let verdict = delivery::verdict(&outcome).filter(|_| has_secret);
    let mut answer = outcome.unwrap_or_else(answer::Answer::from);
    for note in answer.notes.drain(..).chain(verdict) {
        let _closed = writeln!(stderr, "holdfast: {note}");
    }

    let mut answer = freshness::with_warnings(answer);
    if has_secret {
        answer.json = delivery::continued(&answer.json);
    }
    let shown = match (json, has_failed) {
        (true, _) => answer.json.as_str(),
        (false, false) => answer.text.as_str(),
        (false, true) => "",
    };
    if !shown.is_empty() {
        out.print(shown.trim_end());
    }
    if has_failed {
        let _closed = writeln!(stderr, "{}", answer.text);
    }

    // These come last, so that a long list does not scroll them away.
    // Released scripts may parse both streams as JSON, so a warning in the JSON is not repeated.
    let is_in_json = json && answer.json.ends_with("\n}");
    for warning in answer.notes.iter().filter(|_| !is_in_json) {
        let _closed = writeln!(stderr, "holdfast: {warning}");
    }
    (answer.exit, has_failed)
}

#[cfg(test)]
mod tests;
