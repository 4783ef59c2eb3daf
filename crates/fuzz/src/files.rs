//! Configuration files: our own, which also arrive through the API, and those that we import.

use crate::input::Input;
use holdfast::config::shared::{self, Document, Reader};
use holdfast::config::{AgentConfig, Config};
use holdfast::convert::import::{self, ImportOptions};
use holdfast_ike::testing::certificates::{CA, GATEWAY};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

const MEMBER: &str = include_str!("../../config/src/example.toml");
const AGENT: &str = include_str!("../../config/src/target-example.toml");
/// Valid files with the options that the example has only as comments.
pub(crate) const SAMPLES: [&str; 3] = [
    include_str!("../samples/gateway.toml"),
    include_str!("../samples/shards.toml"),
    include_str!("../samples/one-nic.toml"),
];
const FOREIGN: [&str; 5] = [
    include_str!("../../../tests/interop/strongswan/import/all.swanctl.conf"),
    include_str!("../../../tests/interop/strongswan/import/inheritance.ipsec.conf"),
    include_str!("../../../tests/interop/strongswan/import/logins.ipsec.conf"),
    include_str!("../../../tests/interop/strongswan/import/sides.ipsec.conf"),
    include_str!("../../convert/src/import/route_based/aws.txt"),
];
const SECRETS: &str = "192.0.2.1 %any : PSK \"a key of the fuzzer\"\n@a : PSK 0x0102\nalice : EAP \"a\"\n: ECDSA gateway.key";

/// Parses a member's file, as the daemon does and as `holdfast config apply` does.
pub(crate) fn configuration(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (_guard, directory) = directory(&[]);
    match input.below(8) {
        0 => _ = AgentConfig::parse(&edited(AGENT, &mut input), &directory),
        1 | 2 => {
            if let Ok(document) = Document::parse(&edited(MEMBER, &mut input), &directory) {
                let _config = document.config(document.settings());
                let _text = shared::render(document.settings());
            }
        }
        _ => _ = Config::parse(&edited(MEMBER, &mut input), &directory),
    }
}

/// Reads a slightly changed file at a daemon's start, and as the next revision of the configuration.
pub(crate) fn revisions(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let sample = input.pick(&SAMPLES);
    // The checks across sections run only if every single option is valid.
    let text = with_edits(sample, input.pick(&[1, 1, 2, 3, 0]), &mut input);
    let (_guard, directory) = directory(&[("holdfast.toml", &text)]);
    let path = directory.join("holdfast.toml");
    let _notes = Config::load_shard(&path, input.pick(&[0, 0, 1])).map(|it| it.shard_notes());
    let _named = Document::named_files(&path);
    let _proposed = Document::parse_proposed(&text, &directory);
    let first = Document::parse(sample, &directory).expect("ours");
    let (settings, mut reader) = (first.settings().clone(), Reader::new(first, None));
    reader.config(&settings).expect("a valid sample");
    if let Ok(next) = Document::parse(&text, &directory) {
        let _config = reader.config(next.settings());
        let _restarts = reader.follow(&next);
        let _own = next.config_with_placeholders();
        let _shared = shared::config_of(next.settings());
        for (_, setting) in next.settings().iter() {
            let _verdict = shared::refuse_file_names(setting.text().as_bytes());
        }
    }
}

/// Imports a file of strongSwan, libreswan or AWS, which a partner may have written.
pub(crate) fn import(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let options = ImportOptions { from_peer: input.one_in(4), ..ImportOptions::default() };
    let [text, secrets] = [input.pick(&FOREIGN), SECRETS].map(|it| edited(it, &mut input));
    let (_guard, directory) = directory(&[("ipsec.conf", &text), ("ipsec.secrets", &secrets)]);
    let _imported = import::import(&directory.join("ipsec.conf"), &options);
}

/// Creates a directory with `files` and those that the examples name. It has an empty parent, because
/// the importer also looks there.
pub(crate) fn directory(files: &[(&str, &str)]) -> (TempDir, PathBuf) {
    let guard = tempfile::tempdir().expect("a temporary directory");
    let directory = guard.path().join("etc");
    fs::create_dir(&directory).expect("writable");
    let secrets = ["road.psk", "alice.password", "directory.secret"]
        .map(|it| (it, "a long enough key of the fuzzer"));
    let certificates = [("gateway.pem", GATEWAY), ("gateway.key", GATEWAY), ("company.pem", CA)];
    for (name, text) in files.iter().chain(&secrets).chain(&certificates) {
        fs::write(directory.join(name), text).expect("writable");
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o600)).expect("ours");
    }
    (guard, directory)
}

/// Edits lines and values, and enables options and sections that the example has as comments.
fn edited(example: &str, input: &mut Input<'_>) -> String {
    with_edits(example, input.below(12), input)
}

fn with_edits(example: &str, count: usize, input: &mut Input<'_>) -> String {
    let lines = example.lines().map(|line| line.split("  #").next().unwrap_or_default().trim_end());
    let mut lines = Vec::from_iter(lines.map(str::to_owned));
    for _ in 0..count {
        let at = input.below(lines.len());
        let line = lines[at].trim_start_matches("# ").to_owned();
        let (name, value) = line.split_once('=').unwrap_or((&line, ""));
        let other = lines[input.below(lines.len())].trim_start_matches("# ").to_owned();
        lines[at] = match input.below(10) {
            0 => String::new(),
            1 => input.vary_text(&[&line]),
            2 => format!("{}\n{other}", lines[at]),
            3 => format!("{name}={}", other.split_once('=').unwrap_or_default().1),
            4 => format!("{name}= {}", input.number()),
            5 | 6 => format!("{name}={}", input.vary_text(&[value])),
            7 => {
                let start = lines[..at].iter().rposition(String::is_empty).map_or(0, |it| it + 1);
                for line in lines[start..=at].iter_mut().filter(|it| it.contains(['=', '['])) {
                    *line = line.trim_start_matches("# ").to_owned();
                }
                continue;
            }
            _ => line,
        };
    }
    lines.retain(|line| !line.starts_with("# "));
    confined(&lines.join("\n"))
}

/// Removes the slashes and escapes with which `text` could name a file outside its directory. The
/// slashes of `10.0.0.0/8`, `fd00::/8`, `tcp/80` and `http:80/health` stay.
fn confined(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    for at in 0..bytes.len() {
        let [before, after] = [at.wrapping_sub(1), at + 1].map(|it| *bytes.get(it).unwrap_or(&0));
        let is_harmless = match bytes[at] {
            b'/' => {
                before.is_ascii_digit()
                    || after.is_ascii_digit() && (before.is_ascii_alphabetic() || before == b':')
            }
            b'\\' => !b"uUx".contains(&after),
            b'.' => before != b'.',
            _ => true,
        };
        if !is_harmless {
            bytes[at] = b'_';
        }
    }
    String::from_utf8(bytes).expect("only ASCII was replaced")
}
