//! Tests of the command-line tool's text layout, JSON field names and exit codes.

mod capture;
mod clients;
mod codes;
mod connections;
mod consent;
mod explain;
mod files;
mod help;
mod manual;
mod pages;
mod peers;
mod reference;
mod routing;
pub(super) mod samples;
mod sas;
mod service_commands;
mod sharded;

use super::*;
use crate::cli::commands::status::LINES_MAX;
use crate::cli::render::TERMINAL_COLUMNS;
use crate::services;
use clap::CommandFactory;
use holdfast_api::{
    Done, Failure, FailureKind, FrameReader, Health, Refusals, RefusalsRequest, Request,
    RequestKind, Response, ResponseKind, Role, SaList, Status, StoreList, encode_frame,
};
use prost::Message;
use serde_json::Value;
use std::io::Read;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::thread;

/// Runs a command line, which starts with the program name, for an 80-column terminal.
pub(super) fn run<W: Into<OsString> + Clone>(
    words: impl IntoIterator<Item = W>,
    out: &mut dyn Write,
    stderr: &mut dyn Write,
) -> Exit {
    run_within(Width::Terminal(TERMINAL_COLUMNS), words, out, stderr, services::run)
}

/// The output and exit code of a CLI command that a test has run.
struct Ran {
    exit: Exit,
    out: String,
    stderr: String,
}

impl Ran {
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).expect("one JSON value")
    }
}

fn holdfast(words: &[&str]) -> Ran {
    let (mut out, mut stderr) = (Vec::new(), Vec::new());
    let words = std::iter::once("holdfast").chain(words.iter().copied());
    let exit = run(words, &mut out, &mut stderr);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { exit, out: text(out), stderr: text(stderr) }
}

/// Runs a command against a mock daemon that sends one response. Also returns the request.
fn against(answer: ResponseKind, words: &[&str]) -> (Ran, Option<RequestKind>) {
    let (ran, asked) = against_all([answer], words);
    (ran, asked.into_iter().next())
}

/// Runs a command against a mock daemon that sends these responses in order. Also returns the
/// requests.
fn against_all<const N: usize>(
    answers: [ResponseKind; N],
    words: &[&str],
) -> (Ran, Vec<RequestKind>) {
    let (directory, member) = serve(answers);
    let path = directory.path().join("socket");
    let socket = path.to_str().unwrap();
    let ran = holdfast(&[&["--socket", socket], words].concat());
    (ran, member.join().unwrap())
}

/// Runs a command against a mock daemon that gives one answer on each connection.
fn against_each(answers: Vec<ResponseKind>, words: &[&str]) -> Ran {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    thread::spawn(move || {
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut reader, mut piece) = (FrameReader::default(), [0; 1_024]);
            while reader.next_message().unwrap().is_none() {
                let read @ 1.. = stream.read(&mut piece).unwrap() else { return };
                reader.push(&piece[..read]);
            }
            stream.write_all(&encode_frame(&Response { kind: Some(answer) }).unwrap()).unwrap();
        }
    });
    holdfast(&[&["--socket", path.to_str().unwrap()], words].concat())
}

/// Starts a mock daemon on the file `socket` in a temporary directory. Its thread sends these
/// responses in order and returns the requests.
fn serve<const N: usize>(
    answers: [ResponseKind; N],
) -> (tempfile::TempDir, thread::JoinHandle<Vec<RequestKind>>) {
    let directory = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(directory.path().join("socket")).unwrap();
    let member = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let (mut reader, mut piece) = (FrameReader::default(), [0; 1_024]);
        let answer = |answer| {
            let request = loop {
                if let Some(request) = reader.next_message().unwrap() {
                    break request;
                }
                let read = stream.read(&mut piece).unwrap();
                reader.push(&piece[..read]);
            };
            stream.write_all(&encode_frame(&Response { kind: Some(answer) }).unwrap()).unwrap();
            Request::decode(request.as_slice()).unwrap().kind.unwrap()
        };
        answers.map(answer).into()
    });
    (directory, member)
}

fn status_of(status: &Status, words: &[&str]) -> Ran {
    against(ResponseKind::Status(Box::new(status.clone())), words).0
}

fn assert_fits_width(text: &str) {
    for line in text.lines() {
        assert!(line.chars().count() <= TERMINAL_COLUMNS, "too wide: {line}");
    }
}

fn keys(value: &Value) -> Vec<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn cli_definition_passes_claps_consistency_checks() {
    Arguments::command().debug_assert();
}

#[test]
fn version_and_help_succeed_and_invalid_arguments_are_usage_errors() {
    let version = holdfast(&["--version"]);
    assert_eq!(version.exit, Exit::Ok);
    assert_eq!(version.out.trim(), format!("holdfast {}", env!("HOLDFAST_VERSION")));
    assert_eq!(holdfast(&["--help"]).exit, Exit::Ok);
    for words in [&["stauts"][..], &[], &["sa"], &["handover", "--to", "two"], &["status", "now"]] {
        let ran = holdfast(words);
        assert_eq!((ran.exit, ran.out.as_str()), (Exit::Usage, ""), "{words:?}");
        assert!(ran.stderr.contains("--help"), "{words:?}: {}", ran.stderr);
    }
}

#[test]
fn refused_peers_list_shows_what_each_peer_offered_and_what_was_expected() {
    let list = samples::refusals();
    let (ran, asked) = against(ResponseKind::Refusals(list.clone()), &["refusals"]);
    assert_eq!(asked, Some(RequestKind::Refusals(RefusalsRequest {})));
    assert_eq!(ran.exit, Exit::Ok);
    assert_fits_width(&ran.out);
    assert_eq!(
        ran.out,
        "\
198.51.100.21:4500  3 refusals, last at 2026-03-01T12:00:00Z
  identity    client@holdfast.example
  connection  road
  reason      authentication failed
  offered     another key
  expected    the connection's key

1 peer refused.
"
    );
    let json = against(ResponseKind::Refusals(list), &["refusals", "--json"]).0.json();
    assert_eq!(json["refusals"][0]["reason"], "authentication_failed");
    let none = against(ResponseKind::Refusals(Refusals::default()), &["refusals"]).0;
    assert_eq!(none.out, "No peer was refused.\n");
}

#[test]
fn sa_list_shows_refused_requests_of_established_peers() {
    let mut list = samples::sa_list(1);
    list.ike_sas[0].refused = "address_taken: asked for 10.77.0.5; 10.77.0.5 is held by a".into();
    let ran = against(ResponseKind::SaList(list), &["sa", "list"]).0;
    assert_fits_width(&ran.out);
    assert!(ran.out.contains("10.77.0.5 is held by a"), "{}", ran.out);
}

#[test]
fn status_of_a_healthy_cluster_matches_the_expected_text() {
    let status = Status {
        ike_sas: 1,
        child_sas: vec![samples::child_sa(1)],
        child_sas_total: 1,
        child_sas_ready: 1,
        ..samples::status()
    };
    let ran = status_of(&status, &["status"]);
    assert_eq!(ran.exit, Exit::Ok);
    assert_eq!(
        ran.out,
        "\
OK  member 1, Holdfast 0.1.0 (1a2b3c4d5e6f), AES-GCM vaes512
Common address  198.51.100.100 is owned by member 1 for 3 min 12 s
This member     owner, ownership lease 24.3 ms, up 1 d 0 h
Cluster         3 of 3 members reachable, leader 1, failback never
Members         1: owner (this), 2: standby, 3: standby
Replication     1042 of 1042 committed log entries applied
SAs             1 IKE SA, 1 Child SA, 1 ready for failover (policy reestablish)
Targets         2 of 2 up
Ports           outside up, inside up (192.0.2.100)
Drops           none
"
    );
}

#[test]
fn status_does_not_call_a_silent_target_down() {
    let mut status = samples::status();
    status.targets[0].silent = true;
    status.targets[0].failure = "it accepts no TCP handshakes".into();
    let out = status_of(&status, &["status"]).out;
    assert!(out.contains("1 of 2 up") && out.contains("  silent: "), "{out}");

    status.targets[1].failure = "connection refused".into();
    let out = status_of(&status, &["status"]).out;
    assert!(out.contains("0 of 2 up") && out.contains("failing or silent: "), "{out}");

    status.targets[1].mac.clear();
    assert!(status_of(&status, &["status"]).out.contains("down or silent: "));
}

#[test]
fn status_counts_the_partners_and_the_addresses_of_each_pool() {
    let partners = Some(holdfast_api::Partners { total: 40, up: 37, idle: 0 });
    let pools = vec![holdfast_api::PoolUse { name: "people".into(), used: 212, size: 254 }];
    let out = status_of(&Status { partners, pools, ..samples::status() }, &["status"]).out;

    assert!(out.contains("Partners        37 of 40 up\n"), "{out}");
    assert!(out.contains("Pools           people: 212 of 254 addresses\n"), "{out}");
}

#[test]
fn cli_status_output_always_fits_one_screen() {
    for sas in [0, 3, 5_000] {
        for status in [
            Status { ike_sas: sas, child_sas: samples::child_sas(sas), ..samples::status() },
            samples::worst_status(sas),
            Status { cluster: None, ..samples::worst_status(sas) },
            Status { now_unix_ms: u64::MAX, ..samples::worst_status(sas) },
        ] {
            let ran = status_of(&status, &["status"]);
            assert_fits_width(&ran.out);
            let lines = ran.out.lines().count();
            assert!(lines <= LINES_MAX, "{lines} lines:\n{}", ran.out);
        }
    }
}

#[test]
fn cli_status_shows_notices_within_the_screen_and_keeps_its_exit_code() {
    let notice = |number| holdfast_api::Problem {
        what: format!("connection site{number} has no Child SA"),
        ..Default::default()
    };
    let notices: Vec<_> = (0..21).map(notice).collect();
    let ran = status_of(&Status { notices: notices.clone(), ..samples::status() }, &["status"]);
    assert_eq!(ran.exit, Exit::Ok);
    assert!(ran.out.contains("Notice          connection site0 has no Child SA"), "{}", ran.out);
    assert!(ran.out.contains(" more notices; see `holdfast status --json`"), "{}", ran.out);
    let worst = status_of(&Status { notices, ..samples::worst_status(5_000) }, &["status"]);
    assert!([ran.out, worst.out].iter().all(|out| out.lines().count() <= LINES_MAX));
}

#[test]
fn cli_status_lists_sas_not_ready_for_failover_problems_and_the_suggested_fix() {
    let ran = status_of(&samples::worst_status(5_000), &["status"]);
    assert_eq!(ran.exit, Exit::Degraded);
    for part in [
        "5000 IKE SAs, 5000 Child SAs, 2500 ready for failover",
        "not ready: c0de0002, c0de0004, ",
        " and 2496 more\n",
        "committed, but only 0 other members",
        "NO LEADER",
        "outside NO LINK",
        "NO OWNERSHIP LEASE",
        "192 of 255 up",
        "Problem         problem 1: ",
        "and 38 more problems; see `holdfast status --json`\n",
        "NEXT ACTION     do this, then that",
    ] {
        assert!(ran.out.contains(part), "{part:?} is missing in:\n{}", ran.out);
    }
}

#[test]
fn status_wraps_a_long_problem_when_the_screen_has_room() {
    let what = format!("{}end of the problem", "word ".repeat(30));
    let next_action = format!("{}end of the action", "word ".repeat(50));
    let problems = vec![holdfast_api::Problem { what, next_action, ..Default::default() }];
    let out = status_of(&Status { problems, ..samples::status() }, &["status"]).out;
    assert!(
        out.contains("problem\n") && out.ends_with("action\n") && !out.contains("..."),
        "{out}"
    );
}

#[test]
fn status_counts_all_child_sas_even_if_only_some_are_listed() {
    let listed = Status {
        ike_sas: 1_000,
        child_sas: samples::child_sas(256),
        child_sas_total: 1_000,
        ..samples::status()
    };
    let ran = status_of(&Status { child_sas_ready: 1_000, ..listed.clone() }, &["status"]);
    let expected = "1000 IKE SAs, 1000 Child SAs, 1000 ready for failover";
    assert!(ran.out.contains(expected), "{}", ran.out);
    let ran = status_of(&listed, &["status"]);
    assert!(ran.out.contains("1000 Child SAs, 0 ready for failover"), "{}", ran.out);
    assert!(ran.out.contains(" and 996 more\n"), "{}", ran.out);
}

#[test]
fn status_shows_the_wait_for_a_majority_and_the_exempt_sas() {
    let status = Status { child_sas_exempt: 2, replay_wait_us: Some(250), ..samples::status() };
    let words =
        status_of(&status, &["status"]).out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("packets wait 0.3 ms"), "{words}");
    assert!(words.contains("2 with replay_sync = false"), "{words}");

    let status = Status { replay_wait_longest_us: Some(221_500), ..status };
    assert!(status_of(&status, &["status"]).out.contains("0.3 ms, up to 222 ms"));
}

#[test]
fn status_reports_a_cluster_vip_that_no_node_holds() {
    let cluster = Some(holdfast_api::ClusterStatus { owner: None, ..samples::cluster() });
    let failed = Status { cluster, health: Health::Failed.into(), ..samples::status() };
    let ran = status_of(&failed, &["status"]);
    assert_eq!(ran.exit, Exit::Degraded);
    assert!(ran.out.contains("198.51.100.100 has no owner"), "{}", ran.out);
    assert!(ran.out.contains("NEXT ACTION"), "{}", ran.out);
}

#[test]
fn tables_fit_a_terminal_unless_wide_is_given() {
    let answers = || {
        [
            (ResponseKind::SaList(samples::sa_list(3)), &["sa", "list"]),
            (ResponseKind::FlowList(samples::flows()), &["flow", "list"]),
            (ResponseKind::TargetList(samples::targets(255)), &["target", "list"]),
            (ResponseKind::ClusterStatus(Box::new(samples::cluster())), &["cluster", "status"]),
        ]
    };
    for (answer, words) in answers() {
        let ran = against(answer, words).0;
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
        assert_fits_width(&ran.out);
    }
    let drops = against(ResponseKind::DropReasons(samples::drops()), &["drop-reasons", "--all"]).0;
    assert_fits_width(&drops.out);
    let wide = against(ResponseKind::SaList(samples::sa_list(3)), &["sa", "list", "--wide"]).0;
    assert!(wide.out.contains("10.77.0.0/16 10.78.0.0/16"), "{}", wide.out);
    assert!(wide.out.contains(&u64::MAX.to_string()), "{}", wide.out);
    assert!(wide.out.contains("5.3M  12.6G"), "{}", wide.out);
}

#[test]
fn piped_output_has_all_columns_and_is_not_truncated() {
    let name = "anna.van.der.waal@branch-office.example.org";
    let mut list = samples::sa_list(2);
    list.ike_sas[1].identity = name.to_owned();
    let mut status = samples::worst_status(3);
    status.problems[0].what = format!("{} {name}", "word ".repeat(40));
    for (answer, words) in [
        (ResponseKind::SaList(list), &["sa", "list"][..]),
        (ResponseKind::Status(Box::new(status)), &["status"]),
    ] {
        let (directory, member) = serve([answer]);
        let path = directory.path().join("socket");
        let socket = ["holdfast", "--socket", path.to_str().unwrap()];
        let (mut out, mut stderr) = (Vec::new(), Vec::new());
        run_within(Width::Any, [&socket[..], words].concat(), &mut out, &mut stderr, services::run);
        member.join().unwrap();
        let out = String::from_utf8(out).unwrap();
        assert!(out.lines().any(|line| line.contains(name)), "{out}");
        assert!(words == ["status"] || out.contains("INITIATOR SPI"), "every column: {out}");
    }
}

#[test]
fn cli_store_list_shows_the_epoch_and_readiness_of_each_replicated_sa() {
    let store = || ResponseKind::StoreList(Box::new(samples::store()));
    let ran = against(store(), &["store", "list", "--address", "198.51.100.100"]).0;
    assert_eq!(ran.exit, Exit::Degraded, "a record failed");
    assert_fits_width(&ran.out);
    for shown in [
        "at log entry 4711, up to date",
        "child_sa",
        "relation",
        "inherited",
        "1 IKE SA and 2 Child SAs; records: 1 inherited, 0 pending, 1 failed.",
        "stale_record",
    ] {
        assert!(ran.out.contains(shown), "{shown}: {}", ran.out);
    }
    let wide = against(store(), &["store", "list", "--wide"]).0.out;
    assert!(
        wide.contains("cannot be restored: written by a newer version; kept for 1 h"),
        "{wide}"
    );

    let json = against(store(), &["store", "list", "--json"]).0.json();
    assert_eq!(json["records"][1]["kind"], "child_sa");
    assert_eq!(json["records"][1]["ike_spi"], "1122334455667788");
    assert_eq!(json["records"][3]["readiness"], "inherited");
    assert_eq!(json["records"][3]["epoch"], 4);
    assert_eq!((&json["applied_index"], &json["lag_entries"]), (&4_711.into(), &0.into()));
}

#[test]
fn cli_list_of_replicated_sas_warns_of_stale_data_without_a_raft_leader() {
    let alone = StoreList { follows: false, ..samples::store() };
    let out = against(ResponseKind::StoreList(Box::new(alone)), &["store", "list"]).0.out;
    assert!(out.contains("possibly stale (no Raft leader)"), "{out}");
    let empty = StoreList { follows: true, ..StoreList::default() };
    let out = against(ResponseKind::StoreList(Box::new(empty)), &["store", "list"]).0.out;
    assert!(out.contains("No records."), "{out}");
}

#[test]
fn cluster_status_shows_round_trip_times() {
    let cluster = ResponseKind::ClusterStatus(Box::new(samples::cluster()));
    let out = against(cluster, &["cluster", "status"]).0.out;
    assert!(out.contains("\nRTT           member 2: 0.3 ms; member 3: 0.3 ms\n"), "{out}");
}

#[test]
fn cluster_status_shows_which_nodes_crash_monitors_are_connected() {
    let mut cluster = samples::cluster();
    let what = "this virtual machine has no generation ID device".to_owned();
    cluster.members[0].guardian_problem =
        Some(holdfast_api::Problem { what, ..Default::default() });
    cluster.members[1].guardian_connected = Some(true);
    cluster.members[2].guardian_connected = Some(false);
    let out = against(ResponseKind::ClusterStatus(Box::new(cluster)), &["cluster", "status"]).0.out;
    assert!(
        out.contains(
            "\nGuardians     member 1: silent; member 2: connected; member 3: not connected\n"
        ),
        "{out}"
    );
    assert!(out.contains("no generation ID device"), "{out}");
}

#[test]
fn target_list_marks_an_incomplete_count_of_open_flows_and_keeps_the_number_last() {
    let mut list = samples::targets(1);
    list.targets[0].open_flows_complete = Some(false);
    let out = against(ResponseKind::TargetList(list), &["target", "list"]).0.out;
    assert!(out.ends_with(" (incomplete) 3\n"), "{out}");
}

#[test]
fn target_list_right_aligns_numbers() {
    let out = against(ResponseKind::TargetList(samples::targets(4)), &["target", "list"]).0.out;
    assert_eq!(
        out,
        "\
NAME  ADDRESS    WEIGHT  STATE     DELIVERY  OWNER ACK  HEALTH       FLOWS
web1  192.0.2.1       1  up        gue       epoch 5    ok, load 7%      3
web2  192.0.2.2       1  up        clear     -          -                0
web3  192.0.2.3       1  draining  clear     -          -                0
web4  192.0.2.4       1  down      clear     -          -                0
"
    );
}

#[test]
fn cli_prints_an_empty_list_as_a_sentence_in_text_and_an_array_in_json() {
    let empty = || ResponseKind::SaList(SaList::default());
    assert_eq!(against(empty(), &["sa", "list"]).0.out, "No security associations.\n");
    let json = against(empty(), &["sa", "list", "--json"]).0.json();
    assert_eq!(json["child_sas"], Value::Array(Vec::new()));
}

#[test]
fn drop_reasons_are_sorted_by_count_and_zeros_need_the_all_flag() {
    let drops = || ResponseKind::DropReasons(samples::drops());
    let ran = against(drops(), &["drop-reasons"]).0;
    let first = ran.out.lines().next().unwrap();
    assert!(first.starts_with("18446744073709551615  no_policy  The "), "{first}");
    assert!(!ran.out.contains("too_old"));
    assert!(against(drops(), &["drop-reasons", "--all"]).0.out.contains("too_old"));
}

#[test]
fn cli_json_flag_works_before_and_after_the_command_and_gives_stable_field_names() {
    let status = Status { child_sas: vec![samples::child_sa(1)], ..samples::status() };
    let before = status_of(&status, &["--json", "status"]);
    let after = status_of(&status, &["status", "--json"]);
    assert_eq!(before.out, after.out);

    let json = after.json();
    assert_eq!(
        keys(&json),
        [
            "aead",
            "child_sas",
            "child_sas_exempt",
            "child_sas_ready",
            "child_sas_total",
            "cluster",
            "commits",
            "commits_us",
            "common_address",
            "connections",
            "connections_unresolved",
            "crls",
            "disconnects_acknowledged",
            "disconnects_dropped",
            "disconnects_refused",
            "disk_free_bytes",
            "disk_writes",
            "disk_writes_us",
            "drops",
            "floating_addresses",
            "further_common_addresses",
            "health",
            "ike_sas",
            "inside_address",
            "inside_up",
            "lease_left_us",
            "member_address",
            "nat_ports",
            "nat_ports_free",
            "notices",
            "now_unix_ms",
            "outside_up",
            "partners",
            "pools",
            "problems",
            "radius",
            "role",
            "started_unix_ms",
            "targets",
            "users",
            "version",
        ]
    );
    assert_eq!(json.pointer("/cluster/owner/member"), Some(&Value::from(1)));
    assert_eq!((&json["health"], &json["role"]), (&"ok".into(), &"owner".into()));
    assert_eq!(json.pointer("/child_sas/0/inbound_spi"), Some(&"c0de0001".into()));
    assert_eq!(
        keys(&json["child_sas"][0]),
        [
            "connection",
            "continuity",
            "ike_spi",
            "inbound_floor",
            "inbound_horizon",
            "inbound_spi",
            "local_ts",
            "mode",
            "outbound_granted_end",
            "outbound_spi",
            "peer",
            "policy",
            "remote_ts",
            "suite",
            "takeover_ready",
            "takeover_reason",
            "traffic",
        ]
    );
    assert_eq!(
        keys(&json["cluster"]),
        [
            "applied_index",
            "change",
            "commit_index",
            "generation",
            "hold_down_ms",
            "incarnation",
            "leader",
            "level",
            "member",
            "members",
            "owner",
            "preference",
            "refusals",
            "retired",
            "state_hash",
            "successors_ready",
            "takeback",
            "term",
        ]
    );
}

#[test]
fn flow_list_distinguishes_direct_clients_from_peers_if_there_are_any() {
    let shown = |list| against(ResponseKind::FlowList(list), &["flow", "list", "--wide"]).0.out;
    let mut list = samples::flows();
    assert!(!shown(list.clone()).contains("CLIENT"));

    list.flows.push(holdfast_api::Flow { direct: true, ..list.flows[0].clone() });
    let out = shown(list);
    let clients = out.lines().take(3).filter_map(|it| it.split_whitespace().nth(3));
    assert_eq!(Vec::from_iter(clients), ["CLIENT", "peer", "direct"]);
}

#[test]
fn cli_list_commands_have_stable_json_field_names() {
    let of = |answer, words: &[&str]| against(answer, words).0.json();
    let flows = of(ResponseKind::FlowList(samples::flows()), &["flow", "list", "--json"]);
    assert_eq!(keys(&flows), ["flows", "silent_workers", "truncated"]);
    assert_eq!(
        keys(&flows["flows"][0]),
        [
            "destination",
            "direct",
            "idle_ms",
            "protocol",
            "service",
            "source",
            "target",
            "way",
            "worker"
        ]
    );
    let targets = of(ResponseKind::TargetList(samples::targets(1)), &["target", "list", "--json"]);
    assert_eq!(
        keys(&targets["targets"][0]),
        [
            "address",
            "attempts",
            "check_delay_ms",
            "clear_dropped",
            "connections",
            "delivery",
            "draining",
            "epoch",
            "failure",
            "healthy",
            "load_percent",
            "mac",
            "marks_refused",
            "member",
            "mtu",
            "name",
            "notice",
            "notices_refused",
            "open",
            "open_flows",
            "open_flows_complete",
            "silent",
            "sockets",
            "state",
            "waiting_ms",
            "weight",
        ]
    );
    let drops = of(ResponseKind::DropReasons(samples::drops()), &["drop-reasons", "--json"]);
    assert_eq!(keys(&drops["reasons"][0]), ["description", "name", "packets"]);
    let sas = of(ResponseKind::SaList(samples::sa_list(1)), &["sa", "list", "--json"]);
    assert_eq!(
        keys(&sas["ike_sas"][0]),
        [
            "connection",
            "identity",
            "initiator_spi",
            "peer",
            "policy",
            "responder_spi",
            "state",
            "takeover_ready",
        ]
    );
}

#[test]
fn switchover_and_drain_send_the_requests_given_on_the_command_line() {
    let done = || {
        ResponseKind::Done(Done { operation: 9, text: "member 2 owns it now".into(), plan: None })
    };
    let (ran, asked) = against(done(), &["handover", "--to", "2"]);
    assert_eq!(asked, Some(RequestKind::Handover(holdfast_api::Handover { to: Some(2) })));
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "member 2 owns it now (operation 9)\n"));

    for (word, draining) in [("drain", true), ("undrain", false)] {
        let asked = against(done(), &["target", word, "web1"]).1;
        let set = holdfast_api::TargetSet { name: "web1".into(), draining, accept: Vec::new() };
        assert_eq!(asked, Some(RequestKind::TargetSet(set)));
    }
}

#[test]
fn backend_drain_deadline_is_sent_to_the_daemon_and_shown_in_the_list() {
    let done =
        ResponseKind::Done(Done { operation: 9, text: "target web1 drains".into(), plan: None });
    let asked = against(done, &["target", "drain", "web1", "--deadline", "5m"]).1;
    let drain =
        holdfast_api::TargetDrain { name: "web1".into(), deadline_s: 300, accept: Vec::new() };
    assert_eq!(asked, Some(RequestKind::TargetDrain(drain)));

    for (left_s, state) in [(192, " draining, 3 min 12 s left "), (0, " drained ")] {
        let mut list = samples::targets(3);
        list.targets[2].drain_deadline_s = Some(left_s);
        list.targets[2].state = if left_s == 0 { "drained" } else { "draining" }.into();
        let out = against(ResponseKind::TargetList(list), &["target", "list"]).0.out;
        assert!(out.contains(state), "{out}");
    }
}

#[test]
fn cli_reports_a_refused_request_with_its_exit_code_and_suggested_fix() {
    for (kind, exit, name) in [
        (FailureKind::Failed, Exit::Failure, "failed"),
        (FailureKind::Usage, Exit::Usage, "usage"),
        (FailureKind::Degraded, Exit::Degraded, "degraded"),
        (FailureKind::NotOwner, Exit::NotOwner, "not_owner"),
    ] {
        let refusal = ResponseKind::Failure(Failure {
            kind: kind.into(),
            message: "only the owner can do this".into(),
            next_action: "ask member 2".into(),
            ..Failure::default()
        });
        let ran = against(refusal, &["flow", "list", "--json"]).0;
        assert_eq!(ran.exit, exit);
        assert_eq!(ran.json()["error"]["kind"], name);
        assert_eq!(ran.json()["error"]["next_action"], "ask member 2");
        assert!(ran.stderr.contains("NEXT ACTION: ask member 2"));
    }
}

#[test]
fn exit_codes_are_the_documented_numbers() {
    let all = [Exit::Ok, Exit::Failure, Exit::Usage, Exit::Degraded, Exit::NotOwner];
    assert_eq!(all.map(|exit| exit as u8), [0, 1, 2, 3, 4]);
}

#[test]
fn cli_exits_as_degraded_if_the_cluster_lacks_a_member() {
    let mut cluster = samples::cluster();
    cluster.members[2].role = Role::Unreachable.into();
    let ran = against(ResponseKind::ClusterStatus(Box::new(cluster)), &["cluster", "status"]).0;
    assert_eq!(ran.exit, Exit::Degraded);
    assert!(ran.out.contains("unreachable"), "{}", ran.out);
}

#[test]
fn cli_reports_a_missing_or_dead_daemon_with_a_fix() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let ask = |path: &Path| holdfast(&["--socket", path.to_str().unwrap(), "status", "--json"]);

    let missing = ask(&path);
    assert_eq!(missing.exit, Exit::Failure);
    assert!(missing.stderr.contains(path.to_str().unwrap()));
    assert!(missing.stderr.contains("is holdfastd running?"));
    assert!(missing.stderr.contains("--socket"));
    assert_eq!(missing.json()["error"]["kind"], "failed");
    assert_eq!(missing.json()["error"]["code"], "daemon_unreachable");

    drop(UnixListener::bind(&path).unwrap());
    assert!(ask(&path).stderr.contains("holdfastd has exited"));
}

#[test]
fn cli_fails_on_an_unexpected_response_type_from_the_daemon() {
    let done = ResponseKind::DropReasons(samples::drops());
    let ran = against(done, &["status"]).0;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Failure, ""));
    assert!(ran.stderr.contains("holdfast --version"));
}

#[test]
fn a_peer_cannot_inject_terminal_escape_sequences() {
    let mut list = samples::sa_list(1);
    list.ike_sas[0].identity = "\u{1b}[2J\u{1b}]0;owned\u{7}".into();
    list.ike_sas[0].connection = "a\nb\u{9b}31m".into();
    let ran = against(ResponseKind::SaList(list), &["sa", "list", "--wide"]).0;
    assert!(ran.out.chars().all(|c| c == '\n' || !c.is_control()), "{:?}", ran.out);
}
