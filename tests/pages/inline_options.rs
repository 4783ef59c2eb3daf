//! Checks the options that the manual quotes within its sentences, such as `timing = "relaxed"`.
//!
//! Each one is put into a complete file, because some faults only show in the checks across sections.

use super::{pages, prose, root};
use holdfast_config::{AgentConfig, Config};
use std::collections::BTreeMap;
use toml::{Table, Value};

const MEMBER: &str = include_str!("member.toml");
const NEEDS: &str = include_str!("needs.toml");
const AGENT: &str = include_str!("../../crates/config/src/target-example.toml");
const WITNESS: &str = r#"
member = { id = 1, data_dir = "data" }
[cluster]
ca = "ca.pem"
certificate = "member.pem"
key = "member.key"
member = [
  { id = 1, address = "10.99.0.1:7000", role = "witness" },
  { id = 2, address = "10.99.0.2:7000" },
  { id = 3, address = "10.99.0.3:7000" },
]
"#;

/// The examples that are for a peer's `swanctl.conf`, or for `sysctl.conf`.
const FOR_OTHER_PROGRAMS: &[&str] = &[
    "auth = pubkey",
    "close_action = start",
    "dpd_delay = 1s",
    "encap = yes",
    "make_before_break = yes",
    "net.ipv6.conf.all.forwarding = 1",
    "ppk_required = yes",
    "proposals = aes256gcm16-prfsha384-x25519-ke1_mlkem768",
    "send_cert = always",
    "send_certreq = no",
    "unique = replace",
    "vips = 0.0.0.0",
];

/// Returns the code spans of a page that have the form `name = value`.
fn examples(page: &str) -> Vec<String> {
    let is_name = |name: &str| {
        name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_.".contains(c))
    };
    let text = prose(page);
    let spans = text.split('`').skip(1).step_by(2);
    spans
        .map(|span| span.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|span| span.split_once(" = ").is_some_and(|(name, _)| is_name(name)))
        .collect()
}

/// Sets options in a section, or in the first entry of a list.
fn set(file: &mut Table, section: &str, options: &Table) {
    let section = match &mut file[section] {
        Value::Array(entries) => &mut entries[0],
        section => section,
    };
    section.as_table_mut().expect("a section").extend(options.clone());
}

/// Returns the errors and faults for which `holdfast config check` refuses a file on any machine.
fn faults(file: &Table, is_agent: bool) -> Vec<String> {
    let (text, directory) = (file.to_string(), root().join("crates/ike/src/testing/certificates"));
    let warnings = if is_agent {
        AgentConfig::parse(&text, &directory).map(|config| config.warnings)
    } else {
        Config::parse(&text, &directory).map(|config| config.warnings)
    };
    match warnings {
        Ok(all) => all.into_iter().filter(|it| it.is_fault).map(|it| it.problem.what).collect(),
        Err(problems) => problems.into_iter().map(|problem| problem.what).collect(),
    }
}

/// Succeeds if a section accepts the example. Otherwise returns the objections of all sections.
fn check(example: &str) -> Result<(), Vec<String>> {
    let option: Table = toml::from_str(example).map_err(|error| vec![error.to_string()])?;
    let sample = match example.split(' ').next() {
        Some("require") => AGENT,
        Some("role") => WITNESS,
        _ => MEMBER,
    };
    let mut file: Table = toml::from_str(sample).expect("the sample is TOML");
    let needs: BTreeMap<String, BTreeMap<String, Table>> = toml::from_str(NEEDS).expect("tables");
    for (_, sections) in needs.iter().filter(|(start, _)| example.starts_with(start.as_str())) {
        sections.iter().for_each(|(section, options)| set(&mut file, section, options));
    }
    let mut objections = Vec::new();
    for section in file.keys() {
        let mut file = file.clone();
        // An example may name its section, as in `nat.host_ports`.
        set(&mut file, section, option.get(section).and_then(Value::as_table).unwrap_or(&option));
        let found = faults(&file, sample == AGENT);
        if found.is_empty() {
            return Ok(());
        }
        objections.extend(found);
    }
    Err(objections)
}

#[test]
fn every_inline_option_in_the_manual_passes_the_config_check() {
    let mut found = BTreeMap::new();
    for (page, text) in pages(&root()) {
        found.extend(examples(&text).into_iter().map(|example| (example, page.clone())));
    }
    found.retain(|example, _| !FOR_OTHER_PROGRAMS.contains(&example.as_str()));
    assert!(found.len() > 50, "{} examples", found.len());
    let refused: Vec<_> = found
        .iter()
        .filter_map(|(example, page)| Some((page, example, check(example).err()?)))
        .collect();
    assert!(refused.is_empty(), "correct these, or extend tests/pages/needs.toml: {refused:#?}");
}

#[test]
fn checker_of_inline_options_finds_wrong_syntax_names_values_and_faults() {
    assert_eq!(examples("Set `a =\n  1` or `b`.\n```\n`c = 2`\n```\n"), ["a = 1"]);
    for (right, wrong) in [
        ("timing = 'relaxed'", "timing = relaxed"),
        ("mtu = 9000", "mut = 9000"),
        ("addresses.path_tests = false", "bgp.path_tests = false"),
        ("require = true", "require = 1"),
        // The parser accepts this value, and only a later check objects.
        ("remote_id = '203.0.113.9'", "remote_id = '203.0.113.0/24'"),
    ] {
        assert_eq!(check(right), Ok(()));
        assert!(check(wrong).is_err(), "{wrong}");
    }
}
