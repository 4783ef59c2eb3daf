//! Carries edits into a file's text, by replacing only the bytes of the changed options.
//!
//! Printing the file again, even with `toml_edit`, would lose its line endings, its byte order mark
//! and the order of its dotted keys, and would leave copies of its secrets in freed memory.

use super::{Wiped, options_of};
use crate::Problem;
use crate::shared::{line, problem};
use std::collections::BTreeSet;
use std::ops::Range;
use toml::de::DeTable;
use toml::{Table, Value};
use zeroize::Zeroizing;

/// Returns `text`, which has the sections `old`, changed so that it has the sections `new`.
pub(super) fn patch(
    text: &str,
    old: &Table,
    new: &Table,
    comment: Option<&str>,
) -> Result<Zeroizing<String>, Problem> {
    let unsupported = || problem(text, 0, "the layout of the file does not allow this edit");
    let mut patched = Zeroizing::new(text.to_owned());
    for section in new.keys() {
        let both = [old, new].map(|file| options_of(file, section));
        let options: BTreeSet<_> = both.into_iter().flatten().flat_map(Table::keys).collect();
        for option in options {
            let [before, value] = both.map(|it| it?.get(option));
            if before != value {
                let edit = Edit { text: &patched, section, option, comment };
                patched = edit.apply(value).ok_or_else(unsupported)?;
            }
        }
    }

    // An edit that has missed must not pass for a success. A section of dotted keys disappears with
    // its last option.
    let result = Wiped::parse(&patched).map_err(|_| unsupported())?;
    let empty = Value::Table(Table::new());
    let is_right = |name: &String| Some(result.0.get(name).unwrap_or(&empty)) == new.get(name);
    if new.keys().chain(result.0.keys()).all(is_right) { Ok(patched) } else { Err(unsupported()) }
}

/// The change of one option in a text.
struct Edit<'a> {
    text: &'a str,
    section: &'a str,
    option: &'a str,
    comment: Option<&'a str>,
}

impl Edit<'_> {
    fn apply(&self, value: Option<&Value>) -> Option<Zeroizing<String>> {
        let statement = value.map(|it| line(self.option.to_owned(), it.clone()));
        let statement = statement.as_ref().map(|it| it.trim_end());

        let file = DeTable::parse(self.text).ok()?;
        let Some(section) = file.get_ref().get(self.section) else {
            return self.add_section(statement?);
        };
        let section = section.get_ref().as_array().map_or(Some(section), |it| it.last())?;
        let (start, options) = (section.span().start, section.get_ref().as_table()?);
        let opening = self.text.get(start..)?.chars().next()?;

        if let Some((name, old)) = options.get_key_value(self.option) {
            let whole = name.span().start..old.span().end;
            return match statement {
                Some(statement) => self.splice(old.span(), &[statement.split_once(" = ")?.1]),
                None if opening == '{' => self.splice(self.with_comma(whole)?, &[]),
                None => self.splice(self.line_start(whole.start)?..self.line_end(whole.end)?, &[]),
            };
        }

        let statement = statement?;
        let is_in_header = self.text.get(self.line_start(start)?..start)?.contains('[');
        match opening {
            '{' => {
                let separator = if options.is_empty() { " " } else { "," };
                self.splice(start + 1..start + 1, &[" ", statement, separator])
            }
            '[' => self.add_line(self.line_end(start)?, "", &[statement]),
            // Only the header of a nested list, such as `[[cluster.member]]`, names the section.
            _ if is_in_header => self.add_section(statement),
            _ => {
                let first = options.values().map(|it| it.span().end).min()?;
                self.add_line(self.line_end(first)?, "", &[self.section, ".", statement])
            }
        }
    }

    fn add_section(&self, statement: &str) -> Option<Zeroizing<String>> {
        let header = format!("{0}[{1}]{0}", self.newline(), self.section);
        self.add_line(self.text.len(), &header, &[statement])
    }

    fn add_line(&self, at: usize, header: &str, parts: &[&str]) -> Option<Zeroizing<String>> {
        let newline = self.newline();
        let missing_break = if self.line_start(at)? == at { "" } else { newline };
        let comment = self.comment.map(|it| format!("# {it}{newline}")).unwrap_or_default();

        self.splice(
            at..at,
            &[&[missing_break, header, comment.as_str()], parts, &[newline]].concat(),
        )
    }

    /// Allocates the result at once, because a growing buffer would leave copies of secrets behind.
    fn splice(&self, range: Range<usize>, parts: &[&str]) -> Option<Zeroizing<String>> {
        let (before, after) = (self.text.get(..range.start)?, self.text.get(range.end..)?);
        Some(Zeroizing::new([&[before], parts, &[after]].concat().concat()))
    }

    /// Extends the range of an option in an inline table over one of the commas beside it.
    fn with_comma(&self, range: Range<usize>) -> Option<Range<usize>> {
        if let Some(rest) = self.text.get(range.end..)?.trim_start().strip_prefix(',') {
            return Some(range.start..self.text.len() - rest.trim_start_matches(' ').len());
        }
        let before = self.text.get(..range.start)?.trim_end_matches(' ').strip_suffix(',');
        Some(before.map_or(range.start, str::len)..range.end)
    }

    fn line_start(&self, at: usize) -> Option<usize> {
        let first = self.text.len() - self.text.trim_start_matches('\u{feff}').len();
        Some(self.text.get(..at)?.rfind('\n').map_or(first, |it| it + 1))
    }

    fn line_end(&self, at: usize) -> Option<usize> {
        Some(self.text.get(at..)?.find('\n').map_or(self.text.len(), |it| at + it + 1))
    }

    fn newline(&self) -> &'static str {
        if self.text.contains("\r\n") { "\r\n" } else { "\n" }
    }
}
