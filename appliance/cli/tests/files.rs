//! Tests of the commands that work on local files.

use super::*;
use crate::cli::host_setup::Verdict;
use crate::common::port_losses::PORT_LOSSES_LEN;
use crate::common::stats::{Writer, path_beside};
use crate::config::Config;
use crate::config::shared::{Document, text_of};
use holdfast_cluster::level::{FLOOR, LEVEL};
use holdfast_datapath::{COUNTERS_LEN, Metric};
use holdfast_ipsec::DropReason;
use std::fs;
use std::os::unix::fs::PermissionsExt;

const SECRET: &str = "correct-horse-battery-staple";

fn configuration(directory: &Path, change: impl FnOnce(String) -> String) -> String {
    let example = include_str!("../../../crates/config/src/example.toml");
    let file = directory.join("holdfast.toml");
    let text = example
        .replace("psk_file = \"road.psk\"", &format!("psk = \"{SECRET}\""))
        .replace("/run/holdfast/holdfast.sock", directory.join("member.sock").to_str().unwrap());
    fs::write(&file, change(text)).unwrap();
    file.to_str().unwrap().to_owned()
}

fn segment_with(socket: &Path, reason: DropReason, packets: u64) -> Writer {
    let writer = Writer::create(&path_beside(socket), 1).unwrap();
    let mut values = [0; COUNTERS_LEN];
    values[Metric::ALL.len() + reason.index()] = packets;
    writer.update(0, &values);
    writer
}

#[test]
fn config_check_summarizes_a_valid_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let ran = holdfast(&["config", "check", &configuration(directory.path(), |text| text)]);
    assert_eq!(ran.exit, Exit::Ok, "{}{}", ran.out, ran.stderr);
    assert!(ran.out.contains("Member 1 of 3, 1 connection, 2 targets"), "{}", ran.out);
}

/// Checks a sound file against a mock daemon at feature level `level`, whose one connection has source
/// NAT and the further options in `connection`.
fn checked_at_level(level: u32, connection: &str) -> Ran {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration(directory.path(), |text| text);
    let running = format!(
        "addresses = {{ inside_hosts = true, common = '198.51.100.100', inside = '192.0.2.100', outside_prefix = '198.51.100.0/24', inside_prefix = '192.0.2.0/24' }}
        target = [{{ name = 'a', address = '192.0.2.11' }}]
        [[connection]]
        name = 'acme'
        psk = '{SECRET}'
        remote_id = 'acme.example.org'
        remote_ts = ['10.60.0.0/16']
        source_nat = true
        {connection}"
    );
    let document = Document::parse(&running, directory.path()).unwrap();
    let settings = document.settings().iter().map(|(name, setting)| holdfast_api::Setting {
        name: name.clone(),
        rank: setting.rank(),
        text: Some(text_of(setting).to_owned()),
    });
    let settings = holdfast_api::Settings { settings: settings.collect(), ..Default::default() };

    let mut status = samples::status();
    status.cluster.as_mut().unwrap().level = level;
    let answers =
        vec![ResponseKind::Status(Box::new(status)), ResponseKind::Settings(Box::new(settings))];
    let ran = against_each(answers, &["config", "check", &file]);
    assert_eq!(ran.exit, Exit::Ok, "{}{}", ran.out, ran.stderr);
    ran
}

#[test]
fn config_check_warns_of_a_cluster_below_the_floor() {
    let warns = |level| checked_at_level(level, "").out.contains(&format!("feature level {level}"));
    assert_eq!([FLOOR - 1, FLOOR, LEVEL].map(warns), [true, false, false]);
}

#[test]
fn config_check_announces_the_end_of_nat_bypass_unless_rules_apply_both_ways() {
    let announces = |level, both_ways| {
        let rules = format!("allow = ['0.0.0.0/0']\nallow_both_ways = {both_ways}");
        checked_at_level(level, &rules).out.contains("[allow_nat_bypass]")
    };
    assert!(announces(FLOOR, false));
    assert!(!announces(FLOOR, true));
    assert!(!announces(LEVEL, false), "the upgrade is final");
}

#[test]
fn host_commands_derive_kernel_arguments_and_steps_from_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration(directory.path(), |text| text.replace("cpus = []", "cpus = [2, 3]"));
    let words = ["host", "kernel-arguments", "--config", &file];
    let ran = holdfast(&words);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    assert!(ran.out.contains("hugepages=32 isolcpus=managed_irq,domain,2,3 "), "{}", ran.out);
    let json = holdfast(&[&words[..], &["--json"]].concat()).json();
    assert_eq!(keys(&json), ["file", "kernel_arguments"]);

    let json = holdfast(&["host", "prepare", "--dry-run", "--config", &file, "--json"]).json();
    assert_eq!(keys(&json), ["done", "file", "steps"]);
    assert_eq!(json["done"], false);
}

/// Writes a configuration whose pre-shared key file does not exist and whose data directory is in
/// `directory`.
fn configuration_with_deleted_key(directory: &Path) -> String {
    configuration(directory, |text| {
        assert!(text.contains("\"/var/lib/holdfast\""));
        text.replace(&format!("psk = \"{SECRET}\""), "psk_file = \"deleted.psk\"")
            .replace("/var/lib/holdfast", directory.to_str().unwrap())
    })
}

#[test]
fn doctor_reports_a_deleted_key_file_and_still_runs_its_checks() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration_with_deleted_key(directory.path());
    let socket = directory.path().join("member.sock");
    let ran =
        holdfast(&["doctor", "--config", &file, "--socket", socket.to_str().unwrap(), "--json"]);
    assert_eq!(ran.exit, Exit::Degraded, "{}{}", ran.out, ran.stderr);
    let json = ran.json();
    assert!(json[0]["check"] == "configuration" && json[0]["verdict"] == Verdict::Fault.name());
    assert!(json[0]["what"].as_str().unwrap().contains("deleted.psk"), "{json}");
    assert_eq!(json[1]["check"], "certificates");
}

#[test]
fn force_quorum_reads_the_log_although_a_key_file_was_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration_with_deleted_key(directory.path());
    let sure = "--i-know-the-others-are-dead";
    let ran = holdfast(&["cluster", "force-quorum", "--config", &file, "--survivor", "1", sure]);
    assert!(ran.stderr.contains("contains no replicated log"), "{}", ran.stderr);
}

#[test]
fn cli_reads_packet_counters_although_a_configured_key_file_was_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration_with_deleted_key(directory.path());
    let _segment = Writer::create(&path_beside(&directory.path().join("member.sock")), 1).unwrap();
    for command in ["counters", "drop-reasons"] {
        let ran = holdfast(&[command, "--config", &file]);
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    }
}

#[test]
fn config_check_reports_problems_with_line_and_column() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration(directory.path(), |text| text.replace("data_dir", "data_dri"));
    let ran = holdfast(&["config", "check", &file]);
    assert_eq!(ran.exit, Exit::Failure);
    assert!(ran.out.contains(&format!("{file}:6:1: ")), "{}", ran.out);
    assert!(ran.out.contains("data_dir"), "{}", ran.out);

    let json = holdfast(&["config", "check", &file, "--json"]).json();
    assert_eq!(keys(&json), ["file", "problems", "valid"]);
    assert_eq!(keys(&json["problems"][0]), ["column", "line", "remedy", "what"]);
    assert_eq!(json["valid"], false);
    let problems = json["problems"].as_array().unwrap();
    assert!(problems.iter().any(|problem| problem["line"] == 6), "{problems:?}");
}

#[test]
fn config_check_warns_about_doubtful_settings_and_fails_on_certain_mistakes() {
    let directory = tempfile::tempdir().unwrap();
    let file = configuration(directory.path(), |text| text);
    let mode = |mode| fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
    let check = |change: &dyn Fn(String) -> String| {
        configuration(directory.path(), change);
        (holdfast(&["config", "check", &file]), holdfast(&["config", "check", &file, "--json"]))
    };
    mode(0o644);
    let (ran, json) = check(&|text| text);
    assert_eq!((ran.exit, &json.json()["valid"]), (Exit::Ok, &true.into()));
    let warned = "warning: this file contains a pre-shared key and is readable by every user of this machine; run `chmod 600`";
    assert!(
        ran.out.contains(warned) && ran.out.contains(": the configuration is sound as far as"),
        "{}",
        ran.out
    );
    assert_eq!(keys(&json.json()["warnings"][0]), ["code", "column", "line", "remedy", "what"]);
    mode(0o600);
    assert!(!check(&|text| text).0.out.contains("warning"));

    for (from, to, expected) in [
        (SECRET, r"correct\new", "psk: contains a line break"),
        ("\"road\"", r#""road\tail""#, "name: contains a line break or another control"),
        ("10.99.0.2:7000", "[::ffff:10.99.0.2]:7000", "write \"10.99.0.2:7000\""),
    ] {
        let (ran, json) = check(&|text| text.replacen(from, to, 1));
        assert_eq!(ran.exit, Exit::Failure, "{}", ran.out);
        assert!(ran.out.contains(expected) && !ran.out.contains("sound"), "{}", ran.out);
        assert_eq!(json.json()["valid"], false);
        assert!(Config::load(Path::new(&file)).is_ok(), "a member can still start with this file");
    }
}

#[test]
fn syntax_errors_never_print_the_pre_shared_key() {
    let directory = tempfile::tempdir().unwrap();
    let quoted = format!("\"{SECRET}\"");
    for broken in [
        quoted.clone(),
        format!("\"{SECRET}"),
        format!("{quoted}{quoted}"),
        format!("[{quoted}]"),
        format!("{quoted} psk_file = {quoted}"),
        SECRET.to_owned(),
    ] {
        let file = configuration(directory.path(), |text| text.replace(&quoted, &broken));
        for words in [&["config", "check", &file][..], &["drop-reasons", "--config", &file]] {
            for json in [&[][..], &["--json"]] {
                let ran = holdfast(&[words, json].concat());
                assert!(!ran.out.contains(SECRET), "{}", ran.out);
                assert!(!ran.stderr.contains(SECRET), "{}", ran.stderr);
            }
        }
    }
}

#[test]
fn drop_reasons_command_reads_the_statistics_file_if_the_daemon_does_not_answer() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("member.sock");
    let reason = DropReason::ALL[3];
    let _writer = segment_with(&socket, reason, 41);
    let segment = path_beside(&socket);
    let file = configuration(directory.path(), |text| text);
    for words in [
        &["--socket", socket.to_str().unwrap(), "drop-reasons"][..],
        &["drop-reasons", "--config", &file],
        &["drop-reasons", "--segment", segment.to_str().unwrap()],
    ] {
        let ran = holdfast(words);
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
        assert!(ran.out.starts_with(&format!("41  {}", reason.name())), "{}", ran.out);
        assert!(ran.stderr.contains("read from"), "{}", ran.stderr);
        assert_eq!(ran.out.lines().filter(|line| !line.starts_with(' ')).count(), 1);

        let json = holdfast(&[words, &["--json", "--all"]].concat()).json();
        let reasons = DropReason::ALL.len() + PORT_LOSSES_LEN;
        assert_eq!(json["reasons"].as_array().unwrap().len(), reasons);
    }
}

#[test]
fn counters_are_summed_over_workers_and_shown_with_descriptions() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("member.sock");
    let writer = Writer::create(&path_beside(&socket), 2).unwrap();
    let mut values = [0; COUNTERS_LEN];
    values[Metric::Sealed as usize] = 20;
    values[Metric::ALL.len() + DropReason::ALL[3].index()] = 7;
    writer.update(0, &values);
    writer.update(1, &values);
    let words = ["--socket", socket.to_str().unwrap(), "counters"];
    let ran = holdfast(&words);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    assert_eq!(
        ran.out,
        "40  sealed  Packets from the inside network that were encrypted for peers.\n"
    );
    assert!(ran.stderr.contains("read from"), "{}", ran.stderr);

    let json = holdfast(&[&words[..], &["--all", "--json"]].concat()).json();
    assert_eq!(keys(&json), ["counters", "updated_unix_ms", "workers"]);
    let all = json["counters"].as_array().unwrap();
    assert_eq!(all.len(), Metric::ALL.len());
    for counter in all {
        assert_eq!(keys(counter), ["description", "name", "value"]);
        assert!(counter["description"].as_str().unwrap().ends_with('.'), "{counter}");
    }
}

#[test]
fn drop_reasons_reports_a_missing_daemon_or_an_invalid_statistics_file() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("member.sock");
    let ran = holdfast(&["--socket", socket.to_str().unwrap(), "drop-reasons"]);
    assert_eq!(ran.exit, Exit::Failure);
    assert!(ran.stderr.contains("is holdfastd running?"), "{}", ran.stderr);

    fs::write(path_beside(&socket), "something else").unwrap();
    let file = configuration(directory.path(), |text| text);
    let ran = holdfast(&["drop-reasons", "--config", &file]);
    assert_eq!(ran.exit, Exit::Failure);
    assert!(ran.stderr.contains("is not a Holdfast statistics file"), "{}", ran.stderr);
}

#[test]
fn cluster_init_creates_certificates_and_prints_next_steps_but_no_key() {
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("pki");
    let dir = target.to_str().unwrap();
    let members = ["--member", "1=10.99.0.1:7000", "--member", "2=10.99.0.2:7000"];
    let ran = holdfast(&[&["cluster", "init", "--dir", dir], &members[..]].concat());
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    assert!(ran.out.contains("[[cluster.member]]\nid = 2\naddress = \"10.99.0.2:7000\"\n"));
    for name in ["ca.pem", "ca.key", "member-1.pem", "member-1.key", "member-2.key"] {
        let content = fs::read_to_string(target.join(name)).unwrap();
        assert!(content.lines().all(|line| !ran.out.contains(line)), "{name} is printed");
    }

    let again = holdfast(&[&["cluster", "init", "--dir", dir], &members[..]].concat());
    assert_eq!(again.exit, Exit::Failure);
    assert!(again.stderr.contains("never overwritten"), "{}", again.stderr);
}

#[test]
fn cluster_certificate_prints_the_next_steps_for_a_renewal_and_for_a_new_member() {
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("pki");
    let dir = target.to_str().unwrap();
    assert_eq!(holdfast(&["cluster", "init", "--members", "1", "--dir", dir]).exit, Exit::Ok);
    let ran = holdfast(&["cluster", "certificate", "--dir", dir, "--member", "2=10.99.0.2:7000"]);
    let (renewal, new) = ran.out.split_once("Next steps for a new member").unwrap();
    assert!(renewal.contains("holdfast cluster renew DIR"), "{renewal}");
    assert!(new.contains("holdfast cluster add 2=10.99.0.2:7000"), "{new}");
}

#[test]
fn cluster_init_accepts_a_member_count() {
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("pki");
    let dir = target.to_str().unwrap();
    let ran = holdfast(&["cluster", "init", "--members", "3", "--out", dir, "--json"]);
    assert_eq!(ran.json()["members"], serde_json::json!([1, 2, 3]));
    assert!(target.join("member-3.key").exists());
}

#[test]
fn cluster_init_rejects_invalid_members_before_writing_anything() {
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("pki");
    let dir = target.to_str().unwrap();
    for members in [
        &[][..],
        &["--member", "1"],
        &["--member", "0=10.0.0.1:7000"],
        &["--member", "1=10.0.0.1"],
        &["--member", "1=10.0.0.1:1", "--member", "1=10.0.0.2:1"],
        &["--member", "1=10.0.0.1:1", "--member", "2=10.0.0.1:1"],
        &["--members", "0"],
        &["--members", "8"],
    ] {
        let ran = holdfast(&[&["cluster", "init", "--dir", dir], members].concat());
        assert_eq!(ran.exit, Exit::Usage, "{members:?}: {}", ran.stderr);
    }
    assert!(!target.exists());
}

#[test]
fn store_check_command_handles_a_missing_or_empty_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("nothing");
    let ran = holdfast(&["store", "check", missing.to_str().unwrap()]);
    assert_eq!(ran.exit, Exit::Failure);
    let ran = holdfast(&["store", "check", directory.path().to_str().unwrap(), "--json"]);
    assert_eq!(
        keys(&ran.json()),
        ["entries", "files", "folder", "incarnation", "snapshot_index", "torn_tail"]
    );
}
