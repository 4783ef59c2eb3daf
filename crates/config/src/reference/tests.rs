//! Tests that the reference, and the examples in the manual, agree with the parser.

use super::{Chapter, Program, Row, page};
use crate::aliases::Alias;
use crate::sections::{self, Origin};
use crate::{AgentConfig, Config, Problem};
use holdfast_ike::testing::certificates::{CA, GATEWAY};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use toml::{Table, Value};

/// A member's configuration file with only the required options of each section, and the health
/// checks that other options need. [`Chapter::parse_with`] adds the certificates.
const DAEMON: &str = r#"
member = { id = 1, data_dir = "data" }
cluster = { ca = "ca", certificate = "pem", key = "key", member = [{ id = 1, address = "10.99.0.1:7000" }] }
takeover = {}
shards = { outside = ["198.51.100.101"], inside = ["192.0.2.100"] }
shard = [{ number = 1, outside_device = "net_null0", inside_device = "net_null1" }]
outside = { device = "net_null0" }
inside = { device = "net_null1" }
local = { device = "net_null2", interface = "local0" }
dpdk = {}
ike = {}
tunnel = {}
nat = {}
bgp = { asn = 65010 }
inside_neighbor = [{ name = "a", address = "192.0.2.1", remote_asn = 65000 }]
pool = [{ name = "a", addresses = ["10.9.0.0/24"] }]
connection = [{ name = "a", psk = "hush", remote_ts = ["10.77.0.0/16"] }]
user = [{ name = "a", password = "hush" }]
group = [{ name = "a", certificate_names = ["*.example.org"] }]
radius = [{ name = "a", address = "10.99.0.20", secret = "hush" }]
target = [{ name = "a", address = "192.0.2.11", check = "http:80" }]
service = [{ name = "a", targets = ["a"], check = "http:80" }]
targets = { listen = "10.99.0.1:7001" }
log = {}
[addresses]
common = "198.51.100.100"
inside = "192.0.2.100"
outside_prefix = "198.51.100.0/24"
inside_prefix = "192.0.2.0/24"
"#;

/// A backend agent's configuration file with only the required options of each section.
const AGENT: &str = r#"
target = { name = "a" }
cluster = { ca = "ca", certificate = "pem", key = "key", member = [{ id = 1, address = "10.99.0.1:7001" }] }
network = { interface = "eth1", inside = "192.0.2.100", service = ["10.8.0.1"], protected = ["10.77.0.0/16"] }
gue = { require = true, address = "192.0.2.11" }
health = {}
local = { member = 1, device = "local0" }
log = {}
"#;

impl Program {
    /// Parses `text` as this program's configuration, without the checks across sections, and
    /// returns the result's `Debug` output.
    fn parse(self, text: &str) -> Result<String, Vec<Problem>> {
        let origin = Origin::new(Path::new("/nowhere"));
        let warnings = Vec::new();
        Ok(match self {
            Self::Daemon => {
                let config = sections::parse_with(text, origin, |_, _, _| {})?;
                format!("{:?}", Config { warnings, ..config })
            }
            Self::Agent => {
                let config = AgentConfig::parse(text, origin.directory)?;
                format!("{:?}", AgentConfig { warnings, ..config })
            }
        })
    }
}

impl Chapter {
    /// Parses a sample configuration file in which the option `name` of this section is set to
    /// `value`, or removed for `None`.
    fn parse_with(&self, name: &str, value: Option<Value>) -> Result<String, Vec<Problem>> {
        let sample = if self.program == Program::Daemon { DAEMON } else { AGENT };
        let certificates = match self.path() {
            "credential" => format!(
                "[[credential]]\nname = 'a'\ncertificate = '''\n{GATEWAY}'''\nkey = '''\n{GATEWAY}'''\n"
            ),
            "ca" => format!("[[ca]]\nname = 'a'\ncertificate = '''\n{CA}'''\n"),
            _ => String::new(),
        };
        let mut file: Table = toml::from_str(&format!("{sample}{certificates}")).unwrap();
        let section = self.path().split('.').fold(&mut file, |table, part| {
            match table.get_mut(part).unwrap() {
                Value::Array(entries) => entries[0].as_table_mut().unwrap(),
                section => section.as_table_mut().unwrap(),
            }
        });
        section.remove(name);
        section.extend(value.map(|value| (name.to_owned(), value)));
        self.program.parse(&file.to_string())
    }

    /// Returns the configuration parser's error message about the option `name`, if the parser
    /// refuses `value` for it.
    fn refusal(&self, name: &str, value: Value) -> Option<String> {
        let prefix = format!("{name}: ");
        let problems = self.parse_with(name, Some(value)).err()?;
        problems.iter().find_map(|it| it.what.strip_prefix(&prefix).map(str::to_owned))
    }

    /// Returns what is wrong with a configuration option in an example in the manual. The files
    /// that it names need not exist.
    fn mistake(&self, name: &str, value: &Value) -> Option<String> {
        let row = self.rows.iter().find(|row| row.name == name);
        let released = Alias::find(self.path(), name).map_or(&[][..], |alias| alias.values);
        let is_external = name.ends_with("_digest")
            || row.is_some_and(|row| ["path", "PEM text"].contains(&row.kind));
        let what = if is_external {
            (!value.is_str()).then(|| "must be a string".to_owned())
        } else if row.is_none() {
            Some("is unknown, or is an alias".to_owned())
        } else if released.iter().any(|(released, _)| value.as_str() == Some(*released)) {
            Some(format!("{value} is an alias"))
        } else {
            self.refusal(name, value.clone())
        };
        what.map(|what| format!("{} {name}: {what}", self.header))
    }
}

fn for_each_option(check: impl Fn(&Chapter, &Row)) {
    for chapter in Program::ALL.into_iter().flat_map(Program::chapters) {
        chapter.rows.iter().for_each(|row| check(&chapter, row));
    }
}

/// Returns the valid option names that the configuration parser lists in its error about the
/// made-up option `xyzzy`.
fn known_names(problems: &[Problem]) -> BTreeSet<&str> {
    let unknown = problems.iter().find(|it| it.what.contains("\"xyzzy\""));
    let names = unknown.and_then(|it| it.remedy.strip_prefix("valid names are "));
    names.unwrap_or_else(|| panic!("{problems:?}")).split(", ").collect()
}

#[test]
fn the_reference_page_of_options_is_current() {
    holdfast_testbed::reference_pages::check("options.md", &page());
}

#[test]
fn the_option_reference_has_exactly_the_sections_and_options_of_the_config_parser() {
    for program in Program::ALL {
        let chapters = program.chapters();
        let paths = || chapters.iter().map(Chapter::path);
        let sections: BTreeSet<&str> = paths().filter(|path| !path.contains('.')).collect();
        assert_eq!(known_names(&program.parse("xyzzy = 1").unwrap_err()), sections);
        for chapter in &chapters {
            let nested =
                paths().filter_map(|it| it.strip_prefix(chapter.path())?.strip_prefix('.'));
            let names: BTreeSet<&str> =
                chapter.rows.iter().map(|row| row.name).chain(nested).collect();
            let problems = chapter.parse_with("xyzzy", Some(1.into())).unwrap_err();
            assert_eq!(known_names(&problems), names, "{}", chapter.header);
        }
    }
}

#[test]
fn defaults_in_the_option_reference_match_the_parser() {
    for_each_option(|chapter, row| {
        let omitted = chapter.parse_with(row.name, None);
        let is_required = row.default.starts_with("required");
        assert_eq!(omitted.is_err(), is_required, "{row:?}: {omitted:?}");
        if let Some(default) = &row.sample {
            let mut line: Table = toml::from_str(&format!("value = {default}")).unwrap();
            assert_eq!(chapter.parse_with(row.name, line.remove("value")), omitted, "{row:?}");
        }
    });
}

#[test]
fn types_and_keywords_in_the_option_reference_match_the_config_parser() {
    for_each_option(|chapter, row| {
        let refusal = chapter.refusal(row.name, 0.5.into());
        let refusal = refusal.unwrap_or_else(|| panic!("{row:?} accepts a fraction"));
        let expected = match row.kind {
            "keyword" => {
                return assert_eq!(
                    refusal.replace(" or ", ", "),
                    format!("must be {}", row.values)
                );
            }
            "boolean" | "boolean or list of strings" => "must be true or false",
            "integer" | "integer or string" => "must be an integer",
            "string" | "path" | "PEM text" | "string or list of strings" => "must be a string",
            "list" | "list of strings" | "list of integers" => "must be a list",
            "table" => "must be a table",
            other => panic!("{other} is not a type"),
        };
        assert!(refusal.starts_with(expected), "{row:?}: {refusal}");
    });
}

#[test]
fn parser_accepts_exactly_the_value_ranges_in_the_option_reference() {
    for_each_option(|chapter, row| {
        if !row.kind.contains("integer") {
            return;
        }
        let words: Vec<&str> = row.values.split([' ', ',']).collect();
        let (least, most): (i64, i64) = match words[..] {
            [least, "to", most, ..] => (least.parse().unwrap(), most.parse().unwrap()),
            [least, "or", "more", ..] => (least.parse().unwrap(), i64::MAX),
            _ => panic!("{row:?} has no range"),
        };
        let accepts = |number: i64| {
            let is_list = row.kind.starts_with("list");
            let value = if is_list { Value::from(vec![number]) } else { Value::from(number) };
            chapter.refusal(row.name, value).is_none()
        };
        assert!(accepts(least) && accepts(most), "{row:?}");
        assert!(
            !accepts(least - 1) && most.checked_add(1).is_none_or(|it| !accepts(it)),
            "{row:?}"
        );
    });
}

#[test]
fn option_reference_takes_each_options_scope_and_need_for_a_restart_from_the_code() {
    let chapters = Program::Daemon.chapters();
    for (path, name, expected) in [
        ("addresses", "common", (true, true)),
        ("tunnel", "clamp_mss", (true, false)),
        ("ca", "crl", (true, false)),
        ("dpdk", "cpus", (false, true)),
        ("cluster", "timing", (false, true)),
        ("cluster", "join", (false, false)),
        ("cluster.member", "address", (false, true)),
    ] {
        let chapter = chapters.iter().find(|it| it.path() == path).unwrap();
        let row = chapter.rows.iter().find(|it| it.name == name).unwrap();
        assert_eq!(chapter.effect(row), expected, "{path}.{name}");
    }
}

/// Returns the TOML blocks of a Markdown page, which may be indented, with the numbers of their
/// first lines.
fn toml_blocks(page: &str) -> Vec<(usize, String)> {
    let mut lines = (1..).zip(page.lines().map(str::trim_start));
    let mut blocks = Vec::new();
    while let Some((number, _)) = lines.find(|(_, line)| line.trim_end() == "```toml") {
        let block = lines.by_ref().map(|(_, line)| line).take_while(|it| !it.starts_with("```"));
        blocks.push((number, block.collect::<Vec<_>>().join("\n")));
    }
    blocks
}

/// Returns the mistakes in the sections at `path` of a configuration example from the manual,
/// including nested sections.
fn section_mistakes(chapters: &[Chapter], path: &str, sections: &Value) -> Vec<String> {
    let find = |path: &str| chapters.iter().find(|chapter| chapter.path() == path);
    let Some(chapter) = find(path) else {
        return vec![format!("the section {path} is unknown, or is an alias")];
    };
    if sections.is_array() != chapter.header.starts_with("[[") {
        return vec![format!("{path} must be written as {}", chapter.header)];
    }
    let sections = sections.as_array().map_or(std::slice::from_ref(sections), Vec::as_slice);
    let mut mistakes = Vec::new();
    for (name, value) in sections.iter().filter_map(Value::as_table).flatten() {
        let nested = format!("{path}.{name}");
        match find(&nested) {
            Some(_) => mistakes.extend(section_mistakes(chapters, &nested, value)),
            None => mistakes.extend(chapter.mistake(name, value)),
        }
    }
    mistakes
}

/// Returns the mistakes in a configuration example from the manual, which may be a fragment. An
/// option before the first header may be of any section.
fn example_mistakes(text: &str) -> Vec<String> {
    let is_agent = text.starts_with("# holdfast-target");
    let chapters = if is_agent { Program::Agent } else { Program::Daemon }.chapters();
    let file: Table = match toml::from_str(text) {
        Ok(file) => file,
        Err(error) => return vec![error.to_string()],
    };
    let mut mistakes = Vec::new();
    for (name, value) in &file {
        let has_tables = value.is_table() || value.get(0).is_some_and(Value::is_table);
        if has_tables && name != "fixed" {
            mistakes.extend(section_mistakes(&chapters, name, value));
        } else if chapters.iter().all(|chapter| chapter.mistake(name, value).is_some()) {
            mistakes.push(format!("no section accepts {name} = {value}"));
        }
    }
    mistakes
}

#[test]
fn examples_in_the_manual_have_valid_options_in_the_documented_spelling() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let listings = ["docs", "docs/contributing"].map(|it| fs::read_dir(root.join(it)).unwrap());
    let pages = listings.into_iter().flatten().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|it| it == "md"));
    let mut mistakes = Vec::new();
    for path in pages.chain([root.join("README.md")]) {
        for (line, block) in toml_blocks(&fs::read_to_string(&path).unwrap()) {
            let placed = |mistake: String| format!("{}:{line}: {mistake}", path.display());
            mistakes.extend(example_mistakes(&block).into_iter().map(placed));
        }
    }
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
}

#[test]
fn checker_of_config_examples_in_the_manual_accepts_fragments_and_finds_each_kind_of_mistake() {
    let agent = concat!("# holdfast-target\n", include_str!("../target-example.toml"));
    for text in
        [include_str!("../example.toml"), agent, "clamp_mss = false", "[[ca]]\ncrl_file = 'a'"]
    {
        assert_eq!(example_mistakes(text), [""; 0]);
    }
    for text in [
        "[[authority]]",
        "[gue]",
        "[connection]",
        "[[connection]]\nliveness_s = 1",
        "[[connection]]\npolicy = 'renew'",
        "[[target]]\n[[target]]\nweight = 0",
        "[[cluster.member]]\naddress = 'a'",
        "clamp_mss = 1",
        "[log",
    ] {
        assert_eq!(example_mistakes(text).len(), 1, "{text}");
    }
    assert_eq!(toml_blocks("1. Add:\n   ```toml\n   a = 1\n   ```\n"), [(2, "a = 1".to_owned())]);
}
