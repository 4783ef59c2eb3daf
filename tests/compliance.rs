//! Checks the compliance tables in `tests/compliance/`. There is one table per IKE RFC, with one
//! line per requirement.
//!
//! ```text
//!   | section | must or should | requirement, paraphrased | implementation | evidence |
//!
//!   implementation  `exchange.rs`             a source file in crates/ike/src
//!                   `pki/signature.rs`        a file in another crate's src, or a full repo path
//!   evidence        `a_dead_peer_is_noticed`  test names, or paths of test files
//!                   untested: why             implemented, judging by the code
//!                   not met: why              missing or different; tests may show what happens
//!                   not ours: why             concerns a feature that Holdfast does not have
//! ```
//!
//! Below each table is a list of the RFC's sections with their counts of requirement keywords
//! (MUST, SHALL, REQUIRED, SHOULD, RECOMMENDED), except the section that defines these keywords.
//! The test fails if a listed section is missing from the table.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const TABLES: [&str; 6] =
    ["rfc7296.md", "rfc7383.md", "rfc7427.md", "rfc4555.md", "rfc6311.md", "rfc8598.md"];
/// The prefixes of the reasons that an RFC compliance table may give instead of naming a test.
const REASONS: [&str; 3] = ["untested: ", "not met: ", "not ours: "];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn table(name: &str) -> String {
    fs::read_to_string(root().join("tests/compliance").join(name)).expect("a table is text")
}

/// One RFC requirement, with the cells of its row in a compliance table.
struct Entry {
    line: String,
    section: String,
    level: String,
    requirement: String,
    sources: String,
    shown: String,
}

fn entries(table: &str) -> Vec<Entry> {
    let rows =
        table.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| section"));
    let entry = |line: &str| {
        let cells: Vec<String> =
            line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
        let cells: [String; 5] =
            cells.try_into().unwrap_or_else(|_| panic!("not five cells: {line}"));
        let [section, level, requirement, sources, shown] = cells;
        Entry { line: line.to_owned(), section, level, requirement, sources, shown }
    };
    rows.map(entry).collect()
}

/// Returns the RFC sections that contain requirements, from the list below a compliance table.
fn sections(table: &str) -> BTreeSet<&str> {
    fn name(section: &str) -> &str {
        let (name, words) =
            section.split_once(':').expect("a section with its count of requirement keywords");
        assert!(words.parse::<u32>().is_ok_and(|words| words > 0), "{section}");
        name
    }
    let (_, list) = table.split_once("## Sections").expect("the sections stand below the table");
    list.split_whitespace().map(name).collect()
}

/// Returns the file and test names that a Markdown table cell has in backticks.
fn names(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

fn rust_sources(dir: &Path, into: &mut String) {
    for entry in fs::read_dir(dir).expect("a readable directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            rust_sources(&path, into);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            *into += &fs::read_to_string(&path).expect("a source is text");
        }
    }
}

fn is_source(name: &str) -> bool {
    let crates = root().join("crates");
    let of_crate = name.split_once('/').map(|(own, rest)| crates.join(own).join("src").join(rest));
    let places = [Some(root().join(name)), Some(crates.join("ike/src").join(name)), of_crate];
    places.into_iter().flatten().any(|place| place.is_file())
}

#[test]
fn every_rfc_requirement_names_existing_code_and_tests_or_a_reason() {
    let mut sources = String::new();
    for dir in ["appliance", "crates", "tests"] {
        rust_sources(&root().join(dir), &mut sources);
    }
    let is_test = |name: &str| match name.contains('/') {
        true => root().join(name).exists(),
        false => sources.contains(&format!("fn {name}(")),
    };
    for entry in TABLES.iter().flat_map(|name| entries(&table(name))) {
        let Entry { line, level, requirement, shown, .. } = &entry;
        assert!(["must", "should"].contains(&level.as_str()), "neither must nor should: {line}");
        assert!(!requirement.is_empty(), "nothing is required: {line}");
        for source in names(&entry.sources) {
            assert!(is_source(source), "there is no source {source}: {line}");
        }
        for test in names(shown) {
            assert!(is_test(test), "there is no test {test}: {line}");
        }
        let reason = REASONS.iter().find_map(|kind| shown.strip_prefix(kind));
        let is_shown = reason.map_or(names(shown).next().is_some(), |reason| reason.len() > 5);
        assert!(is_shown, "neither a test nor a reason: {line}");
        let is_done = reason.is_none() || shown.starts_with("untested");
        assert!(!is_done || names(&entry.sources).next().is_some(), "done nowhere: {line}");
    }
}

#[test]
fn every_rfc_section_with_requirements_has_a_compliance_entry() {
    for name in TABLES {
        let table = table(name);
        let (wanted, entries) = (sections(&table), entries(&table));
        let there: BTreeSet<&str> = entries.iter().map(|entry| entry.section.as_str()).collect();
        let missing: Vec<_> = wanted.difference(&there).collect();
        assert!(missing.is_empty(), "{name} lacks sections {missing:?}");
        let unknown: Vec<_> = there.difference(&wanted).collect();
        assert!(unknown.is_empty(), "{name} has sections that require nothing: {unknown:?}");
    }
}
