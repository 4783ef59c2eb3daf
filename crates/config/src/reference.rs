//! Generates `docs/options.md` from the declarations of the options, and tests that the parser
//! follows them.

mod declared;
mod tests;

use super::shared::Document;
use holdfast_api::quoted;
use holdfast_options::{Content, Declaration, Kind, Preset, Section, agent, daemon};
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
    default: String,
    /// The TOML value that the default amounts to in the sample file of the tests.
    sample: Option<String>,
    values: String,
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
        let sections = match self {
            Self::Daemon => daemon::SECTIONS,
            Self::Agent => agent::SECTIONS,
        };
        let chapter = |Section { name, is_list, description, options, .. }: &Section| Chapter {
            program: self,
            header: if *is_list { format!("[[{name}]]") } else { format!("[{name}]") }.leak(),
            introduction: description,
            rows: options.iter().copied().map(Row::of).collect(),
        };
        sections.iter().copied().map(chapter).collect()
    }
}

impl Row {
    fn of(option: &Declaration) -> Self {
        let (least, most) = option.range();
        let range = format!("{least} to {most}");
        let is_path = matches!(option.content, Content::Path | Content::FileOf(_));
        let (kind, values) = match option.kind {
            Kind::Boolean => ("boolean", vec![]),
            Kind::BooleanOrTexts => ("boolean or list of strings", vec![]),
            Kind::Integer(..) => ("integer", vec![range]),
            Kind::Volume(_) => ("integer", vec![format!("{least} or more, or 0")]),
            Kind::Integers(..) => ("list of integers", vec![range]),
            Kind::IntegerOr(.., word) => {
                ("integer or string", vec![range, format!("or {}", quoted(&word))])
            }
            Kind::Keyword(words) => ("keyword", words.iter().map(|it| quoted(&it)).collect()),
            Kind::Text => (if is_path { "path" } else { "string" }, vec![]),
            Kind::Texts => ("list of strings", vec![]),
            Kind::TextOrTexts => ("string or list of strings", vec![]),
            Kind::Pem => ("PEM text", vec![]),
            Kind::List => ("list", vec![]),
            Kind::Table => ("table", vec![]),
        };
        let values = values.iter().map(String::as_str).chain([option.values]);
        let values = values.filter(|it| !it.is_empty()).collect::<Vec<_>>().join(", ");
        let fixed = |value: &dyn std::fmt::Display| (format!("`{value}`"), Some(value.to_string()));
        let (default, sample) = match option.default {
            Preset::Required => ("required".to_owned(), None),
            Preset::RequiredIf(condition) => (format!("required {condition}"), None),
            Preset::Unset => ("none".to_owned(), None),
            Preset::Empty => fixed(if option.kind == Kind::Table { &"{}" } else { &"[]" }),
            Preset::Flag(flag) => fixed(&flag),
            Preset::Number(number) => fixed(&number),
            Preset::Word(word) => fixed(&quoted(&word)),
            Preset::Derived(prose) => (prose.to_owned(), None),
            Preset::Sampled(prose, value) => (prose.to_owned(), Some(value.to_owned())),
        };
        Self { name: option.name, kind, default, sample, values, description: option.description }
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

    fn render(&self, page: &mut String) {
        let Self { program, header, introduction, rows } = self;
        let of = if *program == Program::Agent { " of the agent" } else { "" };
        write!(page, "\n### `{header}`{of}\n\n{introduction}").unwrap();
        page.push_str(
            "\n\n| Option | Type | Default | Range or values | Scope | Restart | Description |\n",
        );
        page.push_str("|---|---|---|---|---|---|---|\n");
        for row in rows {
            let (is_shared, needs_restart) = self.effect(row);
            let values = match row.kind {
                "keyword" => format!("`{}`", row.values.replace(", ", "`, `")),
                "boolean" => "`true`, `false`".to_owned(),
                _ => row.values.clone(),
            };
            let cells: [&str; 7] = [
                &format!("`{}`", row.name),
                row.kind,
                &row.default,
                &values,
                if is_shared { "cluster-wide" } else { "local" },
                if needs_restart { "yes" } else { "no" },
                row.description,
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
