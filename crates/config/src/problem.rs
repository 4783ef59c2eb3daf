//! Configuration errors and warnings, with their positions in the file.

use crate::Check;
use std::fmt;
use std::io;
use std::path::PathBuf;

/// A problem at one position of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The line number of the problem in the configuration file, starting at 1.
    pub line: usize,
    /// The column of the problem in the configuration file, in characters, starting at 1.
    pub column: usize,
    /// The description of the configuration problem. It never contains a secret.
    pub what: String,
    /// The suggested fix for the configuration problem, which may be empty.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.what)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

/// A report about a configuration value that is accepted but may be a mistake.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    /// The description of the doubtful value and its position in the configuration file.
    pub problem: Problem,
    /// The check that has found the value.
    pub code: Check,
    /// The name of the setting, such as `user.ann`, if reading that list entry has caused the finding.
    pub entry: Option<String>,
    /// Whether the configuration value is certainly a mistake. If so, `holdfast config check`
    /// fails, but a member still starts.
    pub is_fault: bool,
    /// Whether `holdfast status` reports this warning while the configuration is in force.
    pub is_in_status: bool,
    /// The name of the connection that cannot work because of this fault.
    pub connection: Option<String>,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_fault {
            return self.problem.fmt(f);
        }
        let what = format!("warning: {}", self.problem.what);
        Problem { what, ..self.problem.clone() }.fmt(f)
    }
}

/// The reason why a configuration cannot be loaded. The operator must fix it.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("cannot read {path}: {source}")]
    Unreadable {
        /// The path of the configuration file.
        path: PathBuf,
        /// The I/O error that occurred when the configuration file was read.
        source: io::Error,
    },
    /// The configuration file has invalid or contradictory values.
    #[error("{}", list(path, problems))]
    Invalid {
        /// The path of the configuration file.
        path: PathBuf,
        /// The errors in the configuration file, in the order of their positions.
        problems: Vec<Problem>,
    },
}

fn list(path: &std::path::Path, problems: &[Problem]) -> String {
    let lines: Vec<_> =
        problems.iter().map(|problem| format!("{}:{problem}", path.display())).collect();
    lines.join("\n")
}

/// Returns the line and column, both starting at 1, of a byte offset in `text`.
pub(super) fn place(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset.min(text.len())).unwrap_or(text);
    let line_start = before.rfind('\n').map_or(0, |newline| newline.saturating_add(1));
    let line = before.matches('\n').count().saturating_add(1);
    let column = before.get(line_start..).unwrap_or_default().chars().count().saturating_add(1);
    (line, column)
}

#[cfg(test)]
mod tests {
    use super::place;

    #[test]
    fn config_file_offsets_convert_to_one_based_lines_and_character_columns() {
        assert_eq!(place("ab\nçd", 0), (1, 1));
        assert_eq!(place("ab\nçd", 2), (1, 3));
        assert_eq!(place("ab\nçd", 3), (2, 1));
        assert_eq!(place("ab\nçd", 5), (2, 2));
        assert_eq!(place("ab", 99), (1, 3));
    }
}
