//! Tests that a client's connections survive failover and switchover. Needs root.
//!
//! The tests assert safety properties. They print timings without asserting them, because the
//! machine may be busy.

#[path = "../support/common/mod.rs"]
mod common;

use common::{TIMEOUT, TestPlan, TestSetup, programs};
use holdfast_testbed::chaos::disk::Disk;
use holdfast_testbed::chaos::inject::FaultInjector;
use holdfast_testbed::demo::{DemoOptions, run};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::impair::{Impairment, Link};
use holdfast_testbed::member::Profile;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::probe::Outage;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::Size;
use holdfast_testbed::wait::{sleep_for, wait_until};
use holdfast_testbed::wire::{OutsideAnalysis, Sender};
use rustix::process::{Pid, Signal, kill_process};
use std::thread;
use std::time::Duration;

#[test]
fn download_survives_an_owner_crash_with_all_guarantees_met() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = DemoOptions {
        programs: programs(),
        profile: Profile::Relaxed,
        kills: 1,
        download_bytes: 48 << 20,
        clients: false,
        keep: false,
        output: dir.path().to_owned(),
    };
    let report = run(&options, &mut |line: &str| println!("{line}")).expect("the demo runs");
    let broken: Vec<_> = report.promises.iter().filter(|check| !check.kept).collect();
    assert!(broken.is_empty(), "{broken:#?}");
    println!("outage {:.1} ms", report.outage_median_ms);
}

/// The number of consecutive switchovers, and how many must lose no packet on a possibly busy
/// machine.
const HANDOVERS: u8 = 10;
const CLEAN_MIN: usize = 9;

#[test]
fn planned_switchover_loses_no_packet_and_keeps_the_sa() {
    let mut setup = TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
    setup.expect_traffic();
    setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let captures = setup.testbed.start_captures().expect("captures start");
    let prober = setup.testbed.start_prober().expect("the prober starts");
    let answered = || Ok((prober.answered() > 500).then_some(()));
    wait_until("answers to the prober", TIMEOUT, answered).expect("the service answers");
    let started_at = Timestamp::now();
    let handovers: Result<Vec<(Timestamp, String)>, TestbedError> =
        (0..HANDOVERS).map(|_| hand_over(&mut setup)).collect();
    let handovers = handovers.expect("each handover moves the address");
    sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
    let ended = Timestamp::now();
    let probes = prober.finish().expect("the prober worked");
    let wires = captures.finish().expect("captures end");
    let outside = OutsideAnalysis::read(&wires.outside).expect("captures are readable");

    let outages: Vec<Outage> = handovers
        .iter()
        .map(|(at, _)| probes.outage(Timestamp(at.0.saturating_sub(50_000_000)), at.plus_ms(900)))
        .collect();
    for (number, (outage, (_, answer))) in (1..).zip(outages.iter().zip(&handovers)) {
        println!(
            "{answer}\nhandover {number}: {} of {} probes lost, longest silence {:.1} ms (longest pause \
             between probes sent {:.1} ms)",
            outage.probes_lost, outage.probes_sent, outage.outage_ms, outage.longest_send_gap_ms
        );
    }
    println!("{} frames passed on outside", outside.forwarded);
    let members = setup.cluster.numbers().into_iter();
    let renewals: u64 = members.map(|n| outside.rekeys_by(n, started_at, ended)).sum();
    assert_eq!(renewals, 0, "no renewal");
    assert_eq!(outside.negotiations(started_at, ended), 0, "no negotiation");
    expect_no_repeat(&outside);
    assert_eq!((outside.clear_packets, outside.target_packets), (0, 0));
    let clean = outages.iter().filter(|outage| outage.probes_lost == 0).count();
    if clean < CLEAN_MIN {
        setup.print_logs();
    }
    assert!(clean >= CLEAN_MIN, "{clean} of {HANDOVERS} handovers lost no probe");
    setup.expect_traffic();
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

/// Asserts that no ESP sequence number and no IV was used twice.
fn expect_no_repeat(outside: &OutsideAnalysis) {
    let repeats = &outside.repeats;
    let output = repeats.details(Timestamp::default());
    assert_eq!((repeats.duplicate_numbers, repeats.duplicate_ivs), (0, 0), "{output:#?}");
}

/// The time that the test waits after each switchover, during which a lost probe packet would be
/// noticed.
const AFTER_HANDOVER: Duration = Duration::from_secs(1);

/// Makes the owner (active node) hand over to a member of its choice. Returns the time of the
/// request and the response.
fn hand_over(setup: &mut TestSetup) -> Result<(Timestamp, String), TestbedError> {
    let before = setup.cluster.wait_until_ready(TIMEOUT)?;
    sleep_for(AFTER_HANDOVER)?;
    let (mut asked, mut answer) = (Timestamp::now(), String::new());
    wait_until("another owner", TIMEOUT, || {
        if setup.cluster.status(before)?.owner() == Some(before) {
            asked = Timestamp::now();
            answer = setup.cluster.run_cli(before, &["handover"])?.to_string();
        }
        Ok((setup.cluster.status(before)?.owner() != Some(before)).then_some(()))
    })
    .inspect_err(|_| setup.print_logs())?;
    Ok((asked, answer))
}

/// The ID of the witness, a cluster node that only votes. Nodes 1 and 2 can be the active node.
const WITNESS: u8 = 3;

fn pair_with_witness() -> Result<TestSetup, TestbedError> {
    TestPlan { witnesses: vec![WITNESS], ..TestPlan::default() }.connected()
}

#[test]
fn two_nodes_with_a_witness_fail_over_when_the_active_node_is_killed() {
    let mut setup = pair_with_witness().expect("the tunnel comes up");
    setup.expect_traffic();
    let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    assert_ne!(before, WITNESS);
    let roles = setup.cluster.run_cli(WITNESS, &["status"]).expect("the witness answers");
    assert_eq!(roles.pointer("/role").and_then(|role| role.as_str()), Some("witness"));
    let killed = setup.cluster.kill(before).expect("the owner runs");
    setup.cluster.reap(before).expect("the killed member is reaped");
    let next = 3 - before;
    let moved = wait_until("the other full member owns", TIMEOUT, || {
        Ok((setup.cluster.status(next)?.owner() == Some(next)).then_some(()))
    });
    if moved.is_err() {
        setup.print_logs();
    }
    moved.expect("the address moves");
    println!("taken over within {:.1} ms", Timestamp::now().ms_since(killed));
    setup.expect_traffic();
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

#[test]
fn owner_hands_over_when_its_outside_or_inside_link_goes_down() {
    for port in ["outside", "inside"] {
        let mut setup =
            TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
        setup.expect_traffic();
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
        let link = |state| {
            let member = setup.testbed.topology.members.get(usize::from(before) - 1);
            member.expect("its namespace").run(&["ip", "link", "set", port, state])
        };
        let cut = Timestamp::now();
        link("down").expect("the link goes down");
        let next = setup.wait_for_new_owner(before);
        println!("{port} down: member {next} owns {:.0} ms later", Timestamp::now().ms_since(cut));
        setup.expect_traffic();
        link("up").expect("the link comes up");
        sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
        assert_eq!(setup.cluster.status(next).expect("a status").owner(), Some(next));
        setup.expect_traffic();
        let sas = setup.client.list().expect("swanctl lists");
        assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
    }
}

#[test]
fn silent_port_or_stalled_disk_causes_a_failover_and_is_shown_in_status() {
    let mut faults = None;
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        faults = Some(FaultInjector::prepare(testbed)?);
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    // Declared after the scene, so that the disks are unmounted before the scene removes their
    // directories.
    let faults = faults.expect("every member has a disk of its own");
    setup.connect_all().expect("the tunnel comes up");
    setup.expect_traffic();
    let first = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is ready");
    let expect_failover_from = |sick: u8| {
        let next = setup.wait_for_new_owner(sick);
        setup.wait_for(&format!("a status that names member {sick}"), |setup| {
            setup.cluster.status(next).is_ok_and(|status| status.names_as_faulty(sick))
        });
        setup.expect_traffic();
        next
    };

    Impairment::Silent
        .begin(&setup.testbed.topology, first, Link::Outside)
        .expect("the port fails");
    let second = expect_failover_from(first);

    let _stall = faults.disk(second).and_then(Disk::stall).expect("the disk stalls");
    // A rekey must be written to the log.
    setup.client.rekey_child().expect("a rekey starts");
    let third = expect_failover_from(second);
    assert_ne!(third, first, "the member with the silent port must not take over");
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

#[test]
fn full_disk_of_a_single_gateway_stops_changes_but_not_traffic_withdrawals_or_a_restart() {
    serve_on_a_full_disk(1);
}

#[test]
fn full_disk_of_a_clusters_owner_stops_changes_but_not_traffic_withdrawals_or_a_restart() {
    serve_on_a_full_disk(3);
}

#[allow(clippy::expect_used, reason = "a failing helper fails its test")]
fn serve_on_a_full_disk(members: u8) {
    let mut faults = None;
    let plan = TestPlan { size: Size { members, targets: 1 }, ..TestPlan::default() };
    let setup = plan.build_with(|cluster, testbed| {
        faults = Some(FaultInjector::prepare(testbed)?);
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    // Declared after the setup, so that the disks are unmounted before their directories go.
    let faults = faults.expect("every member has a disk of its own");
    setup.connect_all().expect("the tunnel comes up");
    // A single gateway is never ready for a failover.
    let settle = |setup: &mut TestSetup| match members {
        1 => setup.cluster.wait_for_owner(TIMEOUT),
        _ => setup.cluster.wait_until_warm(TIMEOUT),
    };
    let owner = settle(&mut setup).expect("every member is ready");
    let (disk, data) = (faults.disk(owner), setup.testbed.dir(&format!("m{owner}")).join("data"));
    let disk = disk.expect("the owner has a disk");

    let add_user = |setup: &TestSetup, member: u8, name: &str| {
        let password = Some("correct horse battery staple\n");
        let answer = setup.cluster.run_cli_with_input(member, &["user", "add", name], password);
        // A standby passes the owner's refusal on with the exit code 1.
        answer.map_or_else(|error| Some(error.to_string()), |it| Some(it.get("error")?.to_string()))
    };
    let expect_done = |setup: &TestSetup, words: &[&str]| {
        let answer = setup.cluster.run_cli(owner, words).expect("an answer");
        assert!(answer["error"].is_null(), "{words:?}: {answer}");
    };
    let is_reported = |setup: &TestSetup| {
        setup.cluster.status(owner).is_ok_and(|status| {
            let mut problems = status.0["problems"].as_array().into_iter().flatten();
            problems.any(|it| it["code"] == "disk_space_low")
        })
    };
    let newest_snapshot = || {
        let files = std::fs::read_dir(&data).expect("a data directory").flatten();
        files.map(|it| it.path()).filter(|it| it.extension().is_some_and(|it| it == "hfs")).max()
    };
    setup.wait_for("the first change", |setup| add_user(setup, owner, "ann").is_none());
    expect_done(&setup, &["token", "create", "hr", "--role", "users"]);

    disk.fill().expect("the disk fills");
    setup.wait_for("the full disk in the status", is_reported);
    for member in setup.cluster.numbers() {
        let error = add_user(&setup, member, "bob").expect("a refusal");
        assert!(error.contains(r#""disk_full""#), "{error}");
        assert!(error.contains(&format!("m{owner}/data")), "{error}");
    }
    let dry_run = |words: &[&str]| {
        let answer = setup.cluster.run_cli(owner, &[words, &["--dry-run"]].concat());
        // The exit code is 3, as for the change itself, so the answer is not an error here.
        answer.expect("a plan").to_string()
    };
    let predicted = dry_run(&["user", "add", "bob", "--generate-password"]);
    assert!(predicted.contains("disk_full"), "{predicted}");
    assert!(!dry_run(&["user", "disable", "ann"]).contains("disk_full"));

    expect_done(&setup, &["user", "disable", "ann"]);
    expect_done(&setup, &["user", "remove", "ann"]);
    expect_done(&setup, &["token", "revoke", "hr"]);

    // A snapshot erases the keys that the rekey has replaced.
    let before = newest_snapshot();
    setup.client.rekey_child().expect("a rekey starts");
    setup.wait_for("a snapshot on the full disk", |_| newest_snapshot() > before);
    setup.expect_traffic();
    assert_eq!(setup.cluster.wait_for_owner(TIMEOUT).expect("every member runs"), owner);

    setup.cluster.kill(owner).expect("the owner is killed");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    setup.cluster.start(&setup.testbed, owner).expect("the member starts");
    setup.wait_for("the restarted member to report its disk", is_reported);
    setup.wait_for("traffic after the restart", |setup| {
        short_connections(&setup.testbed.topology.client, 1).is_ok_and(|it| it.failures.is_empty())
    });

    disk.free_space().expect("the filler is removed");
    setup.wait_for("the free space in the status", |setup| !is_reported(setup));
    setup.wait_for("a change with room", |setup| add_user(setup, owner, "bob").is_none());
    let users = setup.cluster.run_cli(owner, &["user", "list"]).expect("the users");
    let names = users["users"].as_array().into_iter().flatten().map(|it| it["name"].as_str());
    assert_eq!(Vec::from_iter(names), [Some("bob")]);
}

#[test]
fn frozen_active_node_sends_no_traffic_when_it_wakes_after_a_failover() {
    let mut setup = TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
    setup.expect_traffic();
    let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let captures = setup.testbed.start_captures().expect("captures start");
    let prober = setup.testbed.start_prober().expect("the prober starts");
    sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
    setup.cluster.freeze(before, true).expect("the member is suspended");
    let next = setup.wait_for_new_owner(before);
    sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
    let woken = setup.cluster.freeze(before, false).expect("the member resumes");
    sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
    assert_eq!(setup.cluster.status(next).expect("a status").owner(), Some(next));
    prober.finish().expect("the prober worked");
    let wires = captures.finish().expect("captures end");
    let outside = OutsideAnalysis::read(&wires.outside).expect("captures are readable");

    let sealed = outside.first_esp_after(before, woken);
    let announced = outside.announcements.iter().any(|a| a.member == before && a.at > woken);
    let spoke = outside.ike.iter().any(|m| m.sender == Sender::Member(before) && m.at > woken);
    assert!(sealed.is_none() && !announced && !spoke, "the zombie spoke: {sealed:?}");
    expect_no_repeat(&outside);
    assert!(outside.first_esp_after(next, woken).is_some(), "the new owner carries on");
}

/// A delay that is longer than the ownership lease under relaxed timing.
const AFTER_START: Duration = Duration::from_secs(1);

/// Returns the cause of the most recent owner failure in the log of the new owner (active node)
/// `next`.
fn cause_of_takeover(setup: &TestSetup, next: u8) -> Option<String> {
    let log = std::fs::read_to_string(setup.cluster.log(next)).unwrap_or_default();
    let last =
        log.rsplit("event=\"owner_failed\"").next().filter(|_| log.contains("owner_failed"))?;
    last.split("cause=\"").nth(1)?.split('"').next().map(str::to_owned)
}

#[test]
fn crash_monitor_reports_a_crashed_active_node_but_not_a_frozen_one() {
    let mut setup = TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
    setup.expect_traffic();
    let TestSetup { cluster, testbed, .. } = &mut setup;
    cluster.set_guardians(testbed, true, TIMEOUT).expect("every member has a guardian");
    wait_until("every member's cluster status to show every guardian", TIMEOUT, || {
        let mut all = true;
        for number in cluster.numbers() {
            let status = cluster.run_cli(number, &["cluster", "status"])?;
            let members = status["members"].as_array().expect("a list of members");
            all &= members.iter().all(|member| member["guardian_connected"] == true);
        }
        Ok(all.then_some(()))
    })
    .expect("the guardians are connected");
    // These simulate the OOM killer, a memory fault, and a panic that cannot unwind.
    for signal in [Signal::KILL, Signal::SEGV, Signal::ABORT] {
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        // A member that has just started does not vote for one lease duration, even if the owner is
        // proven dead.
        sleep_for(AFTER_START).expect("nothing interrupts");
        let at = Timestamp::now();
        // Repeat the signal until it ends the process. The standard library's handler returns from
        // the first SIGSEGV and expects the fault to occur again.
        wait_until("the owner's end", TIMEOUT, || {
            setup.cluster.signal(before, signal)?;
            Ok(setup.cluster.process_id(before).is_none().then_some(()))
        })
        .expect("the signal ends it");
        setup.cluster.reap(before).expect("the killed member is reaped");
        let next = setup.wait_for_new_owner(before);
        println!("{signal:?}: member {next} owns {:.1} ms later", Timestamp::now().ms_since(at));
        assert_eq!(cause_of_takeover(&setup, next).as_deref(), Some("died"), "{signal:?}");
        setup.expect_traffic();
        let TestSetup { cluster, testbed, .. } = &mut setup;
        cluster.start(testbed, before).expect("the member starts");
        cluster.set_guardians(testbed, true, TIMEOUT).expect("its guardian sees the new process");
    }
    // A stopped process may resume, so its guardian (crash monitor) reports nothing and its lease
    // must expire.
    let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    setup.cluster.freeze(before, true).expect("the member is suspended");
    let next = setup.wait_for_new_owner(before);
    assert_ne!(cause_of_takeover(&setup, next).as_deref(), Some("died"));
    setup.cluster.freeze(before, false).expect("the member resumes");
    // Killing the guardians causes no failover.
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    setup.cluster.numbers().into_iter().for_each(|number| {
        setup.cluster.kill_guardian(number).expect("a member");
    });
    sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
    assert_eq!(setup.cluster.wait_until_ready(TIMEOUT).expect("all run"), owner);
    let status = setup.cluster.run_cli(owner, &["cluster", "status"]).expect("the owner answers");
    let members = status["members"].as_array().expect("a list of members");
    assert!(members.iter().all(|it| it["this"] == true || it["guardian_connected"] == false));
    setup.cluster.kill(owner).expect("the owner runs");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    let next = setup.wait_for_new_owner(owner);
    assert_ne!(cause_of_takeover(&setup, next).as_deref(), Some("died"));
    setup.expect_traffic();
}

/// The delays from a switchover request until the test suspends the process of the designated new
/// owner: before that member replies, while ownership is transferred, and afterwards.
const STOPPED_AFTER_MS: [u64; 5] = [0, 5, 10, 20, 40];

/// Requests a switchover from member `before` to member `to`, and suspends the process of `to`
/// after `after_ms`. Returns the response that the operator gets.
fn hand_over_to_one_that_stops(
    setup: &mut TestSetup,
    before: u8,
    to: u8,
    after_ms: u64,
) -> Result<String, TestbedError> {
    let id = setup.cluster.process_id(to).and_then(|id| i32::try_from(id).ok());
    let process = id.and_then(Pid::from_raw).ok_or(TestbedError::Interrupted)?;
    let stop = move || {
        sleep_for(Duration::from_millis(after_ms))?;
        kill_process(process, Signal::STOP)
            .map_err(|e| TestbedError::io("stop the successor", e.into()))
    };
    let (answer, stopped) = thread::scope(|scope| {
        let stopping = scope.spawn(stop);
        let answer = setup.cluster.run_cli(before, &["handover", "--to", &to.to_string()]);
        (answer, stopping.join().unwrap_or(Err(TestbedError::Interrupted)))
    });
    stopped?;
    Ok(answer.map_or_else(|refused| refused.to_string(), |done| done.to_string()))
}

#[test]
fn successor_frozen_during_switchover_leaves_one_owner_and_reuses_no_iv() {
    let mut setup = TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
    setup.expect_traffic();
    let captures = setup.testbed.start_captures().expect("captures start");
    let prober = setup.testbed.start_prober().expect("the prober starts");
    let mut carried_on = 0;
    for after_ms in STOPPED_AFTER_MS {
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        sleep_for(AFTER_HANDOVER).expect("nothing interrupts");
        let to = before % 3 + 1;
        let answer = hand_over_to_one_that_stops(&mut setup, before, to, after_ms);
        let answer = answer.expect("the successor stops");
        let third = 6 - before - to;
        wait_until("an owner that runs", TIMEOUT, || {
            let owner = setup.cluster.status(third)?.owner();
            Ok(owner.filter(|&owner| owner != to).map(drop))
        })
        .inspect_err(|_| setup.print_logs())
        .expect("a running member is the owner");
        setup.cluster.freeze(to, false).expect("the member resumes");
        let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        println!("{to} stopped after {after_ms} ms: {owner} owns after {before}; {answer}");
        carried_on += u64::from(owner == before);
        setup.expect_traffic();
    }
    prober.finish().expect("the prober worked");
    let wires = captures.finish().expect("captures end");
    expect_no_repeat(&OutsideAnalysis::read(&wires.outside).expect("captures are readable"));
    assert!(carried_on > 0, "no switchover to a member that stops before it replies");
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}
