//! The reference of all options, from which `docs/options.md` is generated, and the tests that tie
//! it to the parser.
//!
//! Each program has a data file with a paragraph for each section:
//!
//! ```text
//!   [header] | introduction
//!   option [since LEVEL] | type | default | range or values | description
//! ```
//!
//! A default is a TOML value in backticks, or starts with "required", or is prose. Prose may end
//! with `{value}`, which is not shown: the value that it amounts to in the sample file of the
//! tests. The scope, the need for a restart and the aliases are taken from the code.

mod tests;

use super::aliases::{self, Alias};
use super::levels;
use super::shared::Document;
use holdfast_testbed::reference_pages::cell;
use std::fmt::Write;
use std::path::Path;

const INTRODUCTION: &str = "\
# Configuration options

This page lists every option of the daemon `holdfastd` and of the agent `holdfast-target`. Both read a TOML file.
[Configure](configure.md) explains how to write and check one.

* **Scope.** A *local* option applies only to the machine whose file has it. A *cluster-wide* option is replicated to all
  members: change it with `holdfast config apply` or `holdfast config reload`.
* **Restart.** *Yes* means that a change takes effect when the program next starts. For a cluster-wide option, restart the
  members one after the other.
* **Alias.** An alias is another accepted spelling, usually the name in earlier releases. Setting an option under both
  names is an error. JSON output keeps the names of earlier releases, and only those names work in the local file of a
  member that still runs such a release.
* **Paths** are relative to the directory of the configuration file.
* **Required** options must be set if their section is present.
";

const SCOPES: &str = "
## Local and cluster-wide sections

The descriptions of `[cluster]` and `[shards]` below name further exceptions.

| Scope | Restart after a change | Sections |
|---|---|---|
";

/// A program whose configuration file the option reference describes: the daemon or the backend
/// agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    Daemon,
    Agent,
}

/// The description of one configuration section in the manual's option reference.
#[derive(Debug)]
struct Chapter {
    program: Program,
    /// The section's header as it is written in a configuration file: `[member]` or `[[target]]`.
    header: &'static str,
    introduction: &'static str,
    rows: Vec<Row>,
}

/// The description of one configuration option in the manual's option reference.
#[derive(Debug)]
struct Row {
    name: &'static str,
    kind: &'static str,
    default: &'static str,
    values: &'static str,
    description: &'static str,
}

impl Program {
    const ALL: [Self; 2] = [Self::Daemon, Self::Agent];

    const fn name(self) -> &'static str {
        match self {
            Self::Daemon => "holdfastd",
            Self::Agent => "holdfast-target",
        }
    }

    fn chapters(self) -> Vec<Chapter> {
        let data = match self {
            Self::Daemon => levels::DECLARATIONS,
            Self::Agent => include_str!("reference/holdfast-target.txt"),
        };
        let chapter = |paragraph: &'static str| {
            let mut lines = paragraph.lines();
            let (header, introduction) = lines.next().unwrap().split_once(" | ").unwrap();
            Chapter { program: self, header, introduction, rows: lines.map(Row::parse).collect() }
        };
        data.split("\n\n").map(chapter).collect()
    }
}

impl Row {
    fn parse(line: &'static str) -> Self {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [name, kind, default, values, description] = cells[..] else { panic!("{line}") };
        let name = levels::name_and_level(name).map_or(name, |(name, _)| name);
        Self { name, kind, default, values, description }
    }

    /// Returns an option's default as the reference page shows it, and as a TOML value if it has
    /// one.
    fn default(&self) -> (&'static str, Option<&'static str>) {
        if self.default.starts_with('`') {
            return (self.default, Some(self.default.trim_matches('`')));
        }
        let split = self.default.strip_suffix('}').and_then(|it| it.split_once(" {"));
        split.map_or((self.default, None), |(prose, value)| (prose, Some(value)))
    }
}

impl Chapter {
    /// Returns the name of the configuration section: `cluster.member`.
    fn path(&self) -> &'static str {
        self.header.trim_matches(['[', ']'])
    }

    /// Returns whether an option is cluster-wide, and whether a change of it needs a restart.
    fn effect(&self, row: &Row) -> (bool, bool) {
        if self.program == Program::Agent || self.path() == "shard" {
            return (false, true);
        }
        // `Document::parse` splits a file without validating its values.
        let document = |value: u8| {
            let id = if row.name == "id" { "" } else { "id = 1\n" };
            let id = if self.path() == "cluster.member" { id } else { "" };
            let text = format!("{}\n{id}{} = {value}\n", self.header, row.name);
            let text = if self.path() == "cluster" { text + "member = []\n" } else { text };
            Document::parse(&text, Path::new("/")).unwrap()
        };
        let (mut before, after) = (document(1), document(2));
        let shared = after.settings().keys().next();
        match shared {
            Some(name) => (true, super::shared::needs_restart(name)),
            None => (false, !before.follow(&after).is_empty()),
        }
    }

    /// Returns the section's header and its exceptions, if at least half of its options have the
    /// given [effect](Self::effect).
    fn summary(&self, effect: (bool, bool)) -> Option<String> {
        let others = self.rows.iter().filter(|row| self.effect(row) != effect);
        let others: Vec<&str> = others.map(|row| row.name).collect();
        if others.is_empty() {
            return Some(format!("`{}`", self.header));
        }
        (others.len() <= self.rows.len() / 2)
            .then(|| format!("`{}` (except `{}`)", self.header, others.join("`, `")))
    }

    fn aliases_of(&self, row: &Row) -> String {
        let names = aliases::spellings(self.path(), row.name).skip(1).map(|it| format!("`{it}`"));
        let values = Alias::find(self.path(), row.name).map_or(&[][..], |alias| alias.values);
        let values = values.iter().map(|(released, new)| format!("`{released:?}` for `{new:?}`"));
        names.chain(values).collect::<Vec<_>>().join("; ")
    }

    fn render(&self, page: &mut String) {
        let Self { program, header, introduction, rows } = self;
        let of = if *program == Program::Agent { " of the agent" } else { "" };
        write!(page, "\n### `{header}`{of}\n\n{introduction}").unwrap();
        for alias in aliases::spellings("", self.path()).skip(1) {
            write!(page, " Its alias is `{}`.", header.replace(self.path(), alias)).unwrap();
        }
        page.push_str("\n\n| Option | Type | Default | Range or values | Scope | Restart | Description | Alias |\n");
        page.push_str("|---|---|---|---|---|---|---|---|\n");
        for row in rows {
            let (is_shared, needs_restart) = self.effect(row);
            let values = match row.kind {
                "keyword" => format!("`{}`", row.values.replace(", ", "`, `")),
                "boolean" => "`true`, `false`".to_owned(),
                _ => row.values.to_owned(),
            };
            let cells: [&str; 8] = [
                &format!("`{}`", row.name),
                row.kind,
                row.default().0,
                &values,
                if is_shared { "cluster-wide" } else { "local" },
                if needs_restart { "yes" } else { "no" },
                row.description,
                &self.aliases_of(row),
            ];
            writeln!(page, "| {} |", cells.map(cell).join(" | ")).unwrap();
        }
    }
}

/// Appends the table that groups the daemon's sections by scope and by the need for a restart.
fn render_scopes(page: &mut String) {
    let chapters = Program::Daemon.chapters();
    page.push_str(SCOPES);
    for (effect, cells) in [
        ((true, false), "Cluster-wide | No"),
        ((true, true), "Cluster-wide | Every member, one at a time"),
        ((false, true), "Local | That member"),
    ] {
        let sections: Vec<String> = chapters.iter().filter_map(|it| it.summary(effect)).collect();
        writeln!(page, "| {cells} | {} |", sections.join(", ")).unwrap();
    }
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    render_scopes(&mut page);
    for program in Program::ALL {
        writeln!(page, "\n## Options of {}", program.name()).unwrap();
        program.chapters().iter().for_each(|chapter| chapter.render(&mut page));
    }
    page
}
