//! Lays out a new configuration file, with comments that are aligned as in the example.

use super::Entry;
use crate::shared;
use holdfast_cluster::SettingMap;
use holdfast_options::{Declaration, Section};
use toml::Value;
use zeroize::Zeroizing;

/// The width of the text before a comment on the same line.
const COMMENT_COLUMN: usize = 42;

/// A new file, which is written from top to bottom. Only [`Self::finish_with`] may add secrets.
#[derive(Debug, Default)]
pub struct Writer {
    lines: Vec<String>,
}

impl Writer {
    /// Adds a comment on lines of its own.
    pub fn comment(&mut self, text: &str) {
        self.lines.extend(text.lines().map(|line| format!("# {line}")));
    }

    /// Begins a section, or the next entry of a list.
    pub fn section(&mut self, section: &Section) {
        let name = section.name;
        let header = if section.is_list { format!("[[{name}]]") } else { format!("[{name}]") };
        self.lines.extend([String::new(), header]);
    }

    /// Adds an option to the current section.
    pub fn set(&mut self, option: &Declaration, value: impl Into<Value>) -> &mut Self {
        self.lines.push(statement(option, value.into()));
        self
    }

    /// Adds a list to the current section, with one line and one comment for each entry.
    pub fn list<'a>(&mut self, list: &Section, entries: impl Iterator<Item = (Entry, &'a str)>) {
        self.lines.push(format!("{} = [", list.key()));
        for (entry, comment) in entries {
            let set =
                list.options.iter().filter_map(|it| Some(statement(it, entry.get(it)?.clone())));
            self.lines.push(format!("  {{ {} }},", Vec::from_iter(set).join(", ")));
            self.explain(comment);
        }
        self.lines.push("]".to_owned());
    }

    /// Turns the last option into a comment, which the operator can activate.
    pub fn disable(&mut self) -> &mut Self {
        self.change_last(|line| format!("# {line}"))
    }

    /// Adds a comment after the last option.
    pub fn explain(&mut self, comment: &str) {
        let comment = comment.replace(char::is_control, " ");
        self.change_last(|line| format!("{line:<COMMENT_COLUMN$} # {comment}"));
    }

    /// Returns the text of the file.
    #[must_use]
    pub fn finish(self) -> Zeroizing<String> {
        Zeroizing::new(self.lines.join("\n") + "\n")
    }

    /// Returns the text of the file, which ends with a comment and the cluster-wide `settings`.
    #[must_use]
    pub fn finish_with(mut self, comment: &str, settings: &SettingMap) -> Zeroizing<String> {
        self.lines.push(String::new());
        self.comment(comment);

        Zeroizing::new([self.finish().as_str(), shared::render(settings).trim_end(), "\n"].concat())
    }

    fn change_last(&mut self, change: impl FnOnce(&str) -> String) -> &mut Self {
        if let Some(line) = self.lines.last_mut() {
            *line = change(line);
        }
        self
    }
}

fn statement(option: &Declaration, value: Value) -> String {
    shared::line(option.name.to_owned(), value).trim_end().to_owned()
}
