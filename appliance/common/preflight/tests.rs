//! Tests that `config check` finds the files and resources that a start would miss.

use super::*;
use std::fs;
use tempfile::TempDir;

const MEMBER: &str = include_str!("../../../crates/config/src/check_tests/member.toml");
const SITE: &str = r#"
[[connection]]
name = "a"
remote_id = "a"
psk = "key of a"
remote_ts = ["10.7.0.0/24"]
"#;

fn described(findings: &[Warning]) -> Vec<String> {
    let kind = |it: &Warning| if it.is_fault { "fault" } else { "warning" };
    findings.iter().map(|it| format!("{}: {}", kind(it), it.problem.what)).collect()
}

#[track_caller]
fn assert_found(found: &[String], kind: &str, words: &str) {
    let fits = |it: &String| it.starts_with(kind) && it.contains(words);
    assert!(found.iter().any(fits), "no {kind} with {words:?} in {found:#?}");
}

/// Returns a temporary directory with the certificates of two clusters.
fn machine() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in ["pki", "other"] {
        pki::init(&directory.path().join(name), name, &[1, 2]).unwrap();
    }
    directory
}

/// Replaces `from` with `to` in a valid configuration file, checks the file, and returns the
/// findings and the skipped checks.
fn check_after(directory: &TempDir, from: &str, to: &str) -> (Vec<String>, Vec<String>) {
    let file = directory.path().join("holdfast.toml");
    let text = format!("{MEMBER}{SITE}");
    assert!(text.contains(from), "{from}");
    crate::common::durable::replace(
        &file,
        &file.with_extension("new"),
        text.replace(from, to).as_bytes(),
        0o600,
    )
    .unwrap();
    let checked = check_member(&file).unwrap();
    (described(&checked.findings), checked.unchecked)
}

#[test]
fn config_check_reports_file_and_memory_problems_that_a_start_would_hit() {
    let directory = machine();
    assert_eq!(check_after(&directory, "", ""), (vec![], vec![]));
    fs::write(directory.path().join("garbage"), "garbage").unwrap();
    let large = format!("name = \"{}\"", "w".repeat(300));
    for (from, to, words) in [
        ("pki/ca.pem", "forgotten.pem", "forgotten.pem"),
        ("pki/ca.pem", "/nowhere/ca.pem", "/nowhere/ca.pem"),
        ("pki/", "forgotten/", "forgotten/ca.pem"),
        ("pki/member-1.key", "garbage", "garbage"),
        ("member-1.key", "member-2.key", "member-2.key"),
        ("member-1.", "member-2.", "issued for another member"),
        ("pki/ca.pem", "other/ca.pem", "verification against the CA in"),
        ("memory_mb = 64", "memory_mb = 64\nrx_descriptors = 32768", "dpdk.memory_mb is 64"),
        ("name = \"web1\"", &large, "the cluster cannot replicate this configuration"),
    ] {
        assert_found(&check_after(&directory, from, to).0, "fault", words);
    }
}

#[test]
fn config_check_reports_resources_that_may_exist_on_another_machine_as_not_checked() {
    let directory = machine();
    fs::create_dir(directory.path().join("taken")).unwrap();
    fs::write(directory.path().join("taken/member"), "member 2 of cluster 0\n").unwrap();
    for (from, to, words) in [
        ("pki/", "/nowhere/", "the certificate files of [cluster]: /nowhere/ca.pem"),
        ("127.0.0.1", "203.0.113.200", "does not have its address 203.0.113.200"),
        ("net_null0", "net_af_packet0,iface=absent0", "no interface \"absent0\""),
        ("memory_mb = 64", "cpus = [1023]", "no CPU 1023"),
        ("\"data\"", "\"taken\"", "member 2"),
        ("\"data\"", "\"data\"\nread_group = \"no-such-group\"", "no-such-group"),
    ] {
        let (findings, unchecked) = check_after(&directory, from, to);
        assert_eq!(findings, [""; 0]);
        assert_found(&unchecked, "", words);
    }
}

#[test]
fn config_check_of_a_target_agent_loads_its_certificate_files() {
    let directory = machine();
    pki::issue_target(&directory.path().join("pki"), "pki", "web1").unwrap();
    let check = |name: &str, stem: &str| {
        let file = directory.path().join("target.toml");
        let text = format!(
            "[target]\nname = \"{name}\"\n\
             [cluster]\nca = \"pki/ca.pem\"\ncertificate = \"pki/{stem}.pem\"\nkey = \"pki/{stem}.key\"\n\
             [[cluster.member]]\nid = 1\naddress = \"10.99.0.1:7001\"\n\
             [network]\ninterface = \"lo\"\ninside = \"192.0.2.100\"\nservice = [\"10.8.0.1\"]\n\
             protected = [\"10.7.0.0/16\"]\n"
        );
        fs::write(&file, text).unwrap();
        described(&check_agent(&file).unwrap().findings)
    };
    assert_eq!(check("web1", "target-web1"), [""; 0]);
    assert_found(&check("web1", "forgotten"), "fault", "forgotten.pem");
    assert_found(
        &check("web2", "target-web1"),
        "fault",
        "is not a valid certificate for target \"web2\"",
    );
}
