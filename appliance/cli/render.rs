//! Rendering of responses as human-readable text.

mod explain;
mod lists;
mod refusals;
mod settings;
mod status;
mod store;
mod table;
mod text;
mod time;

pub(super) use explain::explanation;
pub(super) use lists::{
    changed_sas, cluster_status, counts, drop_reasons, flow_list, sa_list, target_list,
};
pub(super) use refusals::refusals;
pub(super) use settings::{connections, dials, leases, revisions, users};
#[cfg(test)]
pub(super) use status::LINES_MAX;
pub(super) use status::status;
pub(super) use store::store_list;
pub(super) use table::{Column, Table};
pub(super) use text::{clean, clean_lines, shell_word};
pub(super) use time::{duration, rfc3339};

use crate::common::plural::counted;
use holdfast_api::MemberInfo;
use std::io::IsTerminal;
use std::os::fd::AsFd;

/// The width assumed for a terminal that does not report its size. Single-screen output fits this
/// width.
pub(super) const TERMINAL_COLUMNS: usize = 80;

/// The maximum width of text output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Width {
    /// A terminal with this many columns. Tables show only their main columns, and long values are
    /// truncated.
    Terminal(usize),
    /// No limit. All columns are shown in full, so that `grep` works on a pipe or a file.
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

    /// Returns the number of columns left after an indent of `indent` columns.
    fn room(self, indent: usize) -> usize {
        match self {
            Self::Terminal(columns) => columns.saturating_sub(indent),
            Self::Any => usize::MAX,
        }
    }
}

/// Returns the word that text output uses for the value of a JSON field. The JSON keeps its
/// released values.
pub(super) fn shown_value<'a>(field: &str, value: &'a str) -> &'a str {
    match (field, value) {
        ("fitness", "fit") => "healthy",
        ("policy", "renew") => "rekey",
        ("delivery", "marked") => "gue",
        _ => value,
    }
}

/// Describes a member's health, with the number of Child SAs left to load or the checks that are
/// not verified.
pub(super) fn fitness(member: &MemberInfo) -> String {
    let health = shown_value("fitness", &member.fitness);
    match member.unready_sas {
        Some(left) if member.fitness != "fit" => {
            format!("{health}, {} left to load", counted(left, "Child SA"))
        }
        _ if !member.unverified.is_empty() => {
            format!("{health} ({} not verified)", member.unverified.join(" and "))
        }
        _ => health.to_owned(),
    }
}
