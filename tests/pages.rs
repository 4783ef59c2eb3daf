//! Checks the manual: its links work, also in the installed copy, and the tests and scripts that it
//! names exist.
//!
//! Its commands and blocks of configuration are tested beside their parsers, in `appliance/cli` and
//! `crates/config`.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

#[path = "pages/inline_options.rs"]
mod inline_options;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns every page of the manual below `root`, with its text.
fn pages(root: &Path) -> Vec<(PathBuf, String)> {
    let read = |dir| fs::read_dir(root.join(dir)).expect("there is a manual");
    let docs = ["docs", "docs/contributing", "tests/compliance"]
        .into_iter()
        .flat_map(read)
        .map(|entry| entry.expect("a readable directory").path());
    let others = ["README.md", "CHANGELOG.md", "perf/README.md", "perf/results/README.md"];
    docs.filter(|path| path.extension().is_some_and(|ending| ending == "md"))
        .chain(others.map(|name| root.join(name)))
        .map(|path| {
            let text = fs::read_to_string(&path).expect("a page is text");
            (path, text)
        })
        .collect()
}

/// Returns the targets of the Markdown links in `text`.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let pieces = text.split("](").skip(1);
    pieces.filter_map(|piece| piece.split_once(')')).map(|(target, _)| target)
}

/// Returns the parts of a Markdown text that are outside fenced code blocks.
fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// Returns the URL fragment that links to `heading`.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn anchors(page: &Path) -> BTreeSet<String> {
    let text = prose(&fs::read_to_string(page).expect("a page is text"));
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#').trim())).collect()
}

fn assert_links_work(root: &Path) {
    for (page, text) in pages(root) {
        for link in links(&prose(&text)).filter(|link| !link.contains("://")) {
            let (file, place) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.parent().expect("a page is in a directory").join(file)
            };
            assert!(target.exists(), "{}: {link}", page.display());
            let is_there = place.is_empty() || anchors(&target).contains(place);
            assert!(is_there, "{}: {link} has no such heading", page.display());
        }
    }
}

#[test]
fn every_link_in_the_manual_resolves() {
    assert_links_work(&root());
}

/// Returns a directory with the manual as the package installs it.
fn installed_manual() -> tempfile::TempDir {
    let installed = tempfile::tempdir().expect("a temporary directory");
    let copied = Command::new("bash")
        .args(["-ec", r#". scripts/lib/package.sh; copy_manual "$0""#])
        .arg(installed.path())
        .current_dir(root())
        .status();
    assert!(copied.expect("bash runs").success());
    installed
}

#[test]
fn every_link_works_in_the_installed_manual() {
    assert_links_work(installed_manual().path());
}

#[test]
fn the_manuals_index_links_to_every_page() {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md")).expect("the index");
    let linked: BTreeSet<PathBuf> = links(&index).map(|link| docs.join(link)).collect();
    for (page, _) in pages(&root()).into_iter().filter(|(page, _)| page.starts_with(&docs)) {
        assert!(page.ends_with("README.md") || linked.contains(&page), "{}", page.display());
    }
}

#[test]
fn every_manual_page_named_in_the_source_code_exists() {
    let mut sources = String::new();
    for dir in ["appliance", "crates"] {
        rust_sources(&root().join(dir), &mut sources);
    }
    let mut count = 0;
    for rest in sources.split("docs/").skip(1) {
        let is_part = |c: &char| c.is_ascii_lowercase() || matches!(c, '-' | '.' | '#' | '/');
        let link: String = rest.chars().take_while(is_part).collect();
        let Some((name, place)) = link.split_once(".md") else { continue };
        let page = root().join("docs").join(format!("{name}.md"));
        assert!(name.is_empty() || page.exists(), "docs/{link}");
        if let Some(place) = place.trim_end_matches('.').strip_prefix('#') {
            assert!(anchors(&page).contains(place), "docs/{link} has no such heading");
        }
        count += 1;
    }
    assert!(count > 10, "{count} links");
}

/// Returns the numbers that follow the word "level" or "levels" in `text`.
fn numbered_levels(text: &str) -> Vec<u32> {
    // A link's target would come between the word and its number.
    let unlink = |text: String, target: &str| text.replace(&format!("]({target})"), "");
    let text = links(text).fold(text.to_owned(), unlink).to_lowercase();
    let words = text.split_whitespace();
    let pairs = words.clone().zip(words.skip(1));
    pairs
        .filter(|(word, _)| matches!(word.trim_start_matches(['[', '(', '*']), "level" | "levels"))
        .filter_map(|(_, next)| next.trim_matches(|c: char| c.is_ascii_punctuation()).parse().ok())
        .collect()
}

#[test]
fn numbered_feature_levels_appear_only_in_the_changelog_and_on_the_upgrade_and_format_pages() {
    let sample = "Level 6, [feature level](upgrade.md) 15, levels\n20 to 25 and the log level. 3";
    assert_eq!(numbered_levels(sample), [6, 15, 20]);
    let found: Vec<_> = pages(&root())
        .into_iter()
        .filter(|(page, _)| {
            !["CHANGELOG.md", "upgrade.md", "formats.md"].iter().any(|it| page.ends_with(it))
        })
        .map(|(page, text)| (page, numbered_levels(&text)))
        .filter(|(_, levels)| !levels.is_empty())
        .collect();
    assert!(found.is_empty(), "link to docs/upgrade.md instead: {found:?}");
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

#[test]
fn every_guarantee_in_the_manual_names_an_existing_test() {
    let page =
        fs::read_to_string(root().join("docs/contributing/guarantees.md")).expect("the page");
    let mut sources = String::new();
    for dir in ["appliance", "crates", "tests"] {
        rust_sources(&root().join(dir), &mut sources);
    }
    let (tests, _) = page.split_once("## Checked by commands").expect("the last section");
    let rows = tests.lines().filter(|line| line.starts_with("| ") && line.contains('`'));
    let named = rows.filter_map(|row| row.trim_end_matches(" |").rsplit_once(" | "));
    let mut count = 0;
    for name in named.flat_map(|(_, tests)| tests.split('`').skip(1).step_by(2)) {
        let exists = if name.contains('/') {
            root().join(name).exists()
        } else {
            sources.contains(&format!("fn {name}("))
        };
        assert!(exists, "there is no test {name}");
        count += 1;
    }
    assert!(count > 80, "{count} tests");
}

/// Returns the numbers of the invariants that `source` cites, also in lists and across lines.
fn cited_invariants(source: &str) -> BTreeSet<usize> {
    let source = source.to_ascii_lowercase();
    let mut cited = BTreeSet::new();
    for rest in source.split("invariant").skip(1) {
        let words = rest.trim_start_matches('s').split_whitespace();
        let words = words.filter(|word| !matches!(*word, "//" | "///" | "//!" | "and" | "to"));
        let number = |word: &str| word.trim_end_matches([',', '.', ':', ';', ')']).parse::<usize>();
        cited.extend(words.map_while(|word| number(word).ok()));
    }
    cited
}

#[test]
fn the_manual_states_exactly_the_invariants_that_the_code_cites() {
    // The word is split, because this file is among the sources.
    let sample = ["(In", "variant\n//! 12), unlike in", "variants 3, 4 and 5 in 6 ms"].concat();
    assert_eq!(cited_invariants(&sample), BTreeSet::from([3, 4, 5, 12]));
    let mut sources = String::new();
    for dir in ["appliance", "crates", "dpdk-wrap", "perf", "tests"] {
        rust_sources(&root().join(dir), &mut sources);
    }
    let page = include_str!("../docs/contributing/guarantees.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Invariants")).expect("the section");
    let stated = section.lines().filter_map(|line| line.split_once(". **")?.0.parse().ok());
    assert_eq!(stated.collect::<Vec<usize>>(), Vec::from_iter(cited_invariants(&sources)));
}

#[test]
fn every_script_in_the_manual_exists_and_is_executable() {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '_' | '-');
    for (page, text) in pages(&root()) {
        for dir in ["./scripts/", "./perf/"] {
            // Skip relative links such as `../scripts/`.
            let places = text.match_indices(dir).filter(|(at, _)| !text[..*at].ends_with('.'));
            for (at, _) in places {
                let rest = &text[at + dir.len()..];
                let name: String = rest.chars().take_while(|c| is_part(*c)).collect();
                let script = root().join(dir).join(&name);
                let mode = fs::metadata(&script).map(|file| file.permissions().mode());
                let runs = mode.is_ok_and(|mode| mode & 0o111 != 0);
                assert!(runs, "{}: {dir}{name}", page.display());
            }
        }
    }
}

#[test]
fn the_manual_names_the_version_of_the_programs() {
    let version = env!("CARGO_PKG_VERSION");
    for (page, before) in [
        ("README.md", "is at version "),
        ("docs/monitor.md", "Holdfast "),
        ("docs/upgrade.md", "This release is **"),
    ] {
        let text = fs::read_to_string(root().join(page)).expect("a page is text");
        assert!(text.contains(&format!("{before}{version}")), "{page} does not name {version}");
    }
}
