//! The building blocks of text output: tables, wrapped text, times and common values.

mod table;
mod text;
mod time;

pub(super) use holdfast_api::{escape, shell_operand, shell_option, shell_word};
pub(super) use table::{Column, Table};
pub(super) use text::{
    abbreviated_list, byte_count, closest, columns, escape_lines, truncate, wrap, wrap_indented,
};
pub(super) use time::{age, duration, rfc3339};

use crate::common::plural::counted;
use holdfast_api::{MemberInfo, Named, Role};
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::PathBuf;

/// The width assumed for a terminal that does not report its size. Single-screen output fits this
/// width.
pub(super) const TERMINAL_COLUMNS: usize = 80;

/// The maximum width of the CLI's text output: that of a terminal, or unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Width {
    /// A terminal with this many columns. Tables show only their main columns, and long values are
    /// truncated.
    Terminal(usize),
    /// The output width is unlimited. All columns are shown in full, so that `grep` works on a pipe
    /// or a file.
    Any,
}

impl Width {
    /// Returns the terminal's width if `output` is a terminal, and [`Width::Any`] otherwise.
    pub fn of(output: &(impl IsTerminal + AsFd)) -> Self {
        if !output.is_terminal() {
            return Self::Any;
        }
        let columns = rustix::termios::tcgetwinsize(output).map_or(0, |size| size.ws_col.into());
        Self::Terminal(if columns == 0 { TERMINAL_COLUMNS } else { columns })
    }

    /// Returns the number of terminal columns left after an indent of `indent` columns.
    pub(super) fn room(self, indent: usize) -> usize {
        match self {
            Self::Terminal(columns) => columns.saturating_sub(indent),
            Self::Any => usize::MAX,
        }
    }
}

/// Translates a value in the CLI's JSON output to the word shown in text output, such as `fit` to
/// `healthy`. The JSON keeps the values of earlier releases.
pub(super) fn shown_value<'a>(field: &str, value: &'a str) -> &'a str {
    match (field, value) {
        ("fitness", "fit") => "healthy",
        ("policy", "renew") => "rekey",
        ("delivery", "marked") => "gue",
        _ => value,
    }
}

/// Describes a cluster member's health, with the number of Child SAs that it has yet to load, or
/// the networks and hosts that have never answered its probes.
pub(super) fn fitness(member: &MemberInfo) -> String {
    let health = shown_value("fitness", &member.fitness);
    match member.unready_sas {
        Some(left) if !member.is_healthy() => {
            format!("{health}, {} left to load", counted(left, "Child SA"))
        }
        _ if !member.unverified.is_empty() => {
            format!("{health} ({} not verified)", member.unverified.join(" and "))
        }
        _ => health.to_owned(),
    }
}

pub(super) fn role_name(role: i32) -> &'static str {
    Role::try_from(role).map_or("unknown", Role::name)
}

/// Formats the number of rows that a list command shows, with the total if it is larger.
pub(super) fn row_count(here: usize, total: u64, what: &str) -> String {
    if total > here as u64 {
        format!("{here} of {} shown", counted(total, what))
    } else {
        counted(here, what)
    }
}

pub(super) fn dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats an optional value for a table cell, with a dash if the value is unknown.
pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Returns one "Wrote FILE" line for each file that a command has created.
pub(super) fn files_written(files: &[PathBuf]) -> String {
    files.iter().map(|file| format!("Wrote {}\n", file.display())).collect()
}

pub(super) fn yes_no(value: bool) -> String {
    if value { "yes".to_owned() } else { "no".to_owned() }
}
