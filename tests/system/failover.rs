//! Tests that a client's connections survive failover and switchover. Needs root.
//!
//! The tests assert safety properties. They print timings without asserting them, because the
//! machine may be busy.

#[path = "../support/common/mod.rs"]
mod common;

use common::{PATIENCE, Plan, Scene, programs};
use holdfast_testbed::chaos::disk::Disk;
use holdfast_testbed::chaos::inject::Faults;
use holdfast_testbed::demo::{DemoOptions, run};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::impair::{Impairment, Link};
use holdfast_testbed::member::Profile;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::probe::Outage;
use holdfast_testbed::time::Wall;
use holdfast_testbed::wait::{let_pass, wait_until};
use holdfast_testbed::wire::{OutsideAnalysis, Sender};
use rustix::process::{Pid, Signal, kill_process};
use std::thread;
use std::time::Duration;

#[test]
fn download_survives_an_owner_crash_with_all_guarantees_met() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = DemoOptions {
        programs: programs(),
        profile: Profile::Relaxed,
        kills: 1,
        download_bytes: 48 << 20,
        clients: false,
        keep: false,
        output: folder.path().to_owned(),
    };
    let report = run(&options, &mut |line: &str| println!("{line}")).expect("the demo runs");
    let broken: Vec<_> = report.promises.iter().filter(|promise| !promise.kept).collect();
    assert!(broken.is_empty(), "{broken:#?}");
    println!("outage {:.1} ms", report.outage_median_ms);
}

/// The number of consecutive switchovers, and how many must lose no packet on a possibly busy
/// machine.
const HANDOVERS: u8 = 10;
const CLEAN_MIN: usize = 9;

#[test]
fn a_handover_loses_no_probe_and_keeps_the_security_association() {
    let mut scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.expect_traffic();
    scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    let captures = scene.bed.start_captures().expect("captures start");
    let prober = scene.bed.start_prober().expect("the prober starts");
    let answered = || Ok((prober.answered() > 500).then_some(()));
    wait_until("answers to the prober", PATIENCE, answered).expect("the service answers");
    let began = Wall::now();
    let handovers: Result<Vec<(Wall, String)>, TestbedError> =
        (0..HANDOVERS).map(|_| hand_over(&mut scene)).collect();
    let handovers = handovers.expect("each handover moves the address");
    let_pass(AFTER_HANDOVER).expect("nothing interrupts");
    let ended = Wall::now();
    let probes = prober.finish().expect("the prober worked");
    let wires = captures.finish().expect("captures end");
    let outside = OutsideAnalysis::read(&wires.outside).expect("captures are readable");

    let outages: Vec<Outage> = handovers
        .iter()
        .map(|(at, _)| probes.outage(Wall(at.0.saturating_sub(50_000_000)), at.plus_ms(900)))
        .collect();
    for (number, (outage, (_, answer))) in (1..).zip(outages.iter().zip(&handovers)) {
        println!(
            "{answer}\nhandover {number}: {} of {} probes lost, longest silence {:.1} ms (longest pause \
             between probes sent {:.1} ms)",
            outage.probes_lost, outage.probes_sent, outage.outage_ms, outage.longest_send_gap_ms
        );
    }
    println!("{} frames passed on outside", outside.passed_on);
    let members = scene.cluster.numbers().into_iter();
    let renewals: u64 = members.map(|n| outside.renewals(n, began, ended)).sum();
    assert_eq!(renewals, 0, "no renewal");
    assert_eq!(outside.negotiations(began, ended), 0, "no negotiation");
    expect_no_repeat(&outside);
    assert_eq!((outside.clear_packets, outside.target_packets), (0, 0));
    let clean = outages.iter().filter(|outage| outage.probes_lost == 0).count();
    if clean < CLEAN_MIN {
        scene.explain();
    }
    assert!(clean >= CLEAN_MIN, "{clean} of {HANDOVERS} handovers lost no probe");
    scene.expect_traffic();
    let sas = scene.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

/// Asserts that no ESP sequence number and no IV was used twice.
fn expect_no_repeat(outside: &OutsideAnalysis) {
    let repeats = &outside.repeats;
    let told = repeats.told(Wall::default());
    assert_eq!((repeats.duplicate_numbers, repeats.duplicate_ivs), (0, 0), "{told:#?}");
}

/// The idle time after each switchover, during which a lost probe would be noticed.
const AFTER_HANDOVER: Duration = Duration::from_secs(1);

/// Makes the owner hand over to a member of its choice. Returns the time of the request and the
/// response.
fn hand_over(scene: &mut Scene) -> Result<(Wall, String), TestbedError> {
    let before = scene.cluster.wait_until_ready(PATIENCE)?;
    let_pass(AFTER_HANDOVER)?;
    let (mut asked, mut answer) = (Wall::now(), String::new());
    wait_until("another owner", PATIENCE, || {
        if scene.cluster.status(before)?.owner() == Some(before) {
            asked = Wall::now();
            answer = scene.cluster.ask(before, &["handover"])?.to_string();
        }
        Ok((scene.cluster.status(before)?.owner() != Some(before)).then_some(()))
    })
    .inspect_err(|_| scene.explain())?;
    Ok((asked, answer))
}

/// The witness, which only votes. Members 1 and 2 can be the owner.
const WITNESS: u8 = 3;

fn pair_with_witness() -> Result<Scene, TestbedError> {
    Plan { witnesses: vec![WITNESS], ..Plan::default() }.connected()
}

#[test]
fn a_pair_with_a_witness_survives_the_kill_of_its_owner() {
    let mut scene = pair_with_witness().expect("the tunnel comes up");
    scene.expect_traffic();
    let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    assert_ne!(before, WITNESS);
    let roles = scene.cluster.ask(WITNESS, &["status"]).expect("the witness answers");
    assert_eq!(roles.pointer("/role").and_then(|role| role.as_str()), Some("witness"));
    let killed = scene.cluster.kill(before).expect("the owner runs");
    scene.cluster.bury(before).expect("it is gone");
    let next = 3 - before;
    let moved = wait_until("the other full member owns", PATIENCE, || {
        Ok((scene.cluster.status(next)?.owner() == Some(next)).then_some(()))
    });
    if moved.is_err() {
        scene.explain();
    }
    moved.expect("the address moves");
    println!("taken over within {:.1} ms", Wall::now().ms_since(killed));
    scene.expect_traffic();
    let sas = scene.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

#[test]
fn an_owner_whose_link_goes_down_on_either_side_hands_over() {
    for port in ["outside", "inside"] {
        let mut scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
        scene.expect_traffic();
        let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
        let_pass(AFTER_HANDOVER).expect("nothing interrupts");
        let link = |state| {
            let member = scene.bed.topology.members.get(usize::from(before) - 1);
            member.expect("its namespace").run(&["ip", "link", "set", port, state])
        };
        let cut = Wall::now();
        link("down").expect("the link goes down");
        let next = scene.wait_for_new_owner(before);
        println!("{port} down: member {next} owns {:.0} ms later", Wall::now().ms_since(cut));
        scene.expect_traffic();
        link("up").expect("the link comes up");
        let_pass(AFTER_HANDOVER).expect("nothing interrupts");
        assert_eq!(scene.cluster.status(next).expect("a status").owner(), Some(next));
        scene.expect_traffic();
        let sas = scene.client.list().expect("swanctl lists");
        assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
    }
}

#[test]
fn silent_port_or_stalled_disk_causes_a_failover_and_is_shown_in_status() {
    let mut faults = None;
    let scene = Plan::default().build_with(|cluster, bed| {
        faults = Some(Faults::prepare(bed)?);
        cluster.start_all(bed)
    });
    let mut scene = scene.expect("the members start");
    // Declared after the scene, so that the disks are unmounted before the scene removes their
    // directories.
    let faults = faults.expect("every member has a disk of its own");
    scene.connect_all().expect("the tunnel comes up");
    scene.expect_traffic();
    let first = scene.cluster.wait_until_warm(PATIENCE).expect("every member is ready");
    let expect_failover_from = |sick: u8| {
        let next = scene.wait_for_new_owner(sick);
        scene.wait_for(&format!("a status that names member {sick}"), |scene| {
            scene.cluster.status(next).is_ok_and(|status| status.blames(sick))
        });
        scene.expect_traffic();
        next
    };

    Impairment::Silent.begin(&scene.bed.topology, first, Link::Outside).expect("the port fails");
    let second = expect_failover_from(first);

    let _stall = faults.disk(second).and_then(Disk::stall).expect("the disk stalls");
    // A rekey must be written to the log.
    scene.client.rekey_child().expect("a rekey starts");
    let third = expect_failover_from(second);
    assert_ne!(third, first, "the member with the silent port must not take over");
    let sas = scene.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

#[test]
fn a_frozen_owner_that_wakes_up_sends_nothing_as_the_owner() {
    let mut scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.expect_traffic();
    let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    let captures = scene.bed.start_captures().expect("captures start");
    let prober = scene.bed.start_prober().expect("the prober starts");
    let_pass(AFTER_HANDOVER).expect("nothing interrupts");
    scene.cluster.freeze(before, true).expect("it stops");
    let next = scene.wait_for_new_owner(before);
    let_pass(AFTER_HANDOVER).expect("nothing interrupts");
    let woken = scene.cluster.freeze(before, false).expect("it goes on");
    let_pass(AFTER_HANDOVER).expect("nothing interrupts");
    assert_eq!(scene.cluster.status(next).expect("a status").owner(), Some(next));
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

/// Returns the cause of the most recent owner failure in the log of the new owner `next`.
fn cause_of_takeover(scene: &Scene, next: u8) -> Option<String> {
    let log = std::fs::read_to_string(scene.cluster.log(next)).unwrap_or_default();
    let last =
        log.rsplit("event=\"owner_failed\"").next().filter(|_| log.contains("owner_failed"))?;
    last.split("cause=\"").nth(1)?.split('"').next().map(str::to_owned)
}

#[test]
fn guardian_reports_a_crashed_owner_but_not_a_frozen_one() {
    let mut scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.expect_traffic();
    let Scene { cluster, bed, .. } = &mut scene;
    cluster.set_guardians(bed, true, PATIENCE).expect("every member has a guardian");
    wait_until("every member's cluster status to show every guardian", PATIENCE, || {
        let mut all = true;
        for number in cluster.numbers() {
            let status = cluster.ask(number, &["cluster", "status"])?;
            let members = status["members"].as_array().expect("a list of members");
            all &= members.iter().all(|member| member["guardian_connected"] == true);
        }
        Ok(all.then_some(()))
    })
    .expect("the guardians are connected");
    // These simulate the OOM killer, a memory fault, and a panic that cannot unwind.
    for signal in [Signal::KILL, Signal::SEGV, Signal::ABORT] {
        let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
        // A member that has just started does not vote for one lease duration, even if the owner is
        // proven dead.
        let_pass(AFTER_START).expect("nothing interrupts");
        let at = Wall::now();
        // Repeat the signal until it ends the process. The standard library's handler returns from
        // the first SIGSEGV and expects the fault to occur again.
        wait_until("the owner's end", PATIENCE, || {
            scene.cluster.signal(before, signal)?;
            Ok(scene.cluster.process_id(before).is_none().then_some(()))
        })
        .expect("the signal ends it");
        scene.cluster.bury(before).expect("it is gone");
        let next = scene.wait_for_new_owner(before);
        println!("{signal:?}: member {next} owns {:.1} ms later", Wall::now().ms_since(at));
        assert_eq!(cause_of_takeover(&scene, next).as_deref(), Some("died"), "{signal:?}");
        scene.expect_traffic();
        let Scene { cluster, bed, .. } = &mut scene;
        cluster.start(bed, before).expect("it starts again");
        cluster.set_guardians(bed, true, PATIENCE).expect("its guardian sees the new process");
    }
    // A stopped process may resume, so its guardian (crash monitor) reports nothing and its lease
    // must expire.
    let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    scene.cluster.freeze(before, true).expect("it stops");
    let next = scene.wait_for_new_owner(before);
    assert_ne!(cause_of_takeover(&scene, next).as_deref(), Some("died"));
    scene.cluster.freeze(before, false).expect("it goes on");
    // Killing the guardians causes no failover.
    let owner = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    scene.cluster.numbers().into_iter().for_each(|number| {
        scene.cluster.kill_guardian(number).expect("a member");
    });
    let_pass(AFTER_HANDOVER).expect("nothing interrupts");
    assert_eq!(scene.cluster.wait_until_ready(PATIENCE).expect("all run"), owner);
    let status = scene.cluster.ask(owner, &["cluster", "status"]).expect("the owner answers");
    let members = status["members"].as_array().expect("a list of members");
    assert!(members.iter().all(|it| it["this"] == true || it["guardian_connected"] == false));
    scene.cluster.kill(owner).expect("the owner runs");
    scene.cluster.bury(owner).expect("it is gone");
    let next = scene.wait_for_new_owner(owner);
    assert_ne!(cause_of_takeover(&scene, next).as_deref(), Some("died"));
    scene.expect_traffic();
}

/// The delays from the switchover request until the successor is stopped: before its reply, during
/// the transfer and after it.
const STOPPED_AFTER_MS: [u64; 5] = [0, 5, 10, 20, 40];

/// Makes `before` hand over to `to`, and stops the process of `to` after `after_ms`. Returns the
/// response that the operator gets.
fn hand_over_to_one_that_stops(
    scene: &mut Scene,
    before: u8,
    to: u8,
    after_ms: u64,
) -> Result<String, TestbedError> {
    let id = scene.cluster.process_id(to).and_then(|id| i32::try_from(id).ok());
    let process = id.and_then(Pid::from_raw).ok_or(TestbedError::Interrupted)?;
    let stop = move || {
        let_pass(Duration::from_millis(after_ms))?;
        kill_process(process, Signal::STOP)
            .map_err(|e| TestbedError::io("stop the successor", e.into()))
    };
    let (answer, stopped) = thread::scope(|scope| {
        let stopping = scope.spawn(stop);
        let answer = scene.cluster.ask(before, &["handover", "--to", &to.to_string()]);
        (answer, stopping.join().unwrap_or(Err(TestbedError::Interrupted)))
    });
    stopped?;
    Ok(answer.map_or_else(|refused| refused.to_string(), |done| done.to_string()))
}

#[test]
fn successor_frozen_during_switchover_leaves_one_owner_and_reuses_no_iv() {
    let mut scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.expect_traffic();
    let captures = scene.bed.start_captures().expect("captures start");
    let prober = scene.bed.start_prober().expect("the prober starts");
    let mut carried_on = 0;
    for after_ms in STOPPED_AFTER_MS {
        let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
        let_pass(AFTER_HANDOVER).expect("nothing interrupts");
        let to = before % 3 + 1;
        let answer = hand_over_to_one_that_stops(&mut scene, before, to, after_ms);
        let answer = answer.expect("the successor stops");
        let third = 6 - before - to;
        wait_until("an owner that runs", PATIENCE, || {
            let owner = scene.cluster.status(third)?.owner();
            Ok(owner.filter(|&owner| owner != to).map(drop))
        })
        .inspect_err(|_| scene.explain())
        .expect("a member that runs owns");
        scene.cluster.freeze(to, false).expect("it goes on");
        let owner = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
        println!("{to} stopped after {after_ms} ms: {owner} owns after {before}; {answer}");
        carried_on += u64::from(owner == before);
        scene.expect_traffic();
    }
    prober.finish().expect("the prober worked");
    let wires = captures.finish().expect("captures end");
    expect_no_repeat(&OutsideAnalysis::read(&wires.outside).expect("captures are readable"));
    assert!(carried_on > 0, "one that stops before its answer is not handed to");
    let sas = scene.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}
