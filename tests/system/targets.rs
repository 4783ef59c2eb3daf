//! Tests that targets running `holdfast-target` follow the current owner and, with marked delivery,
//! accept no cleartext packets. Needs root.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test"
)]

#[path = "../support/common/mod.rs"]
mod common;

use common::{
    PATIENCE, Plan, Scene, allow_ipv6, forged_marked_packet, pinned_to, programs,
    responding_targets, serve_target_number,
};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::hostile::{InsideUnauthenticatedHost, udp_between};
use holdfast_testbed::peer::Connection;
use holdfast_testbed::process::finish;
use holdfast_testbed::target_agent::Delivery;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, COMMON, ECHO_PORT, INSIDE, MEMBER_TARGET_DEVICE, SERVICE_V6,
    target_address,
};
use holdfast_testbed::wait::wait_until;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const LARGE_BYTES: u64 = 24 << 20;
const LIMIT_BYTES_PER_S: u64 = 3 << 20;

/// Builds a scene with the given delivery mode and connects the client.
fn connected(delivery: Delivery) -> Result<Scene, TestbedError> {
    Plan {
        large_file_bytes: LARGE_BYTES,
        limit_bytes_per_s: LIMIT_BYTES_PER_S,
        delivery: Some(delivery),
        ..Plan::default()
    }
    .connected()
}

#[test]
fn targets_follow_a_failover_and_accept_only_marked_packets() {
    let mut scene = connected(Delivery::Marked).expect("the bed comes up");
    let (first, epoch) = scene.wait_until_followed();
    assert_eq!(scene.stations(), BTreeSet::from([pinned_to(first)]));

    let prober = scene.bed.start_prober().expect("a prober");
    let download = scene.bed.start_download().expect("a download");
    scene.cluster.wait_until_ready(PATIENCE).expect("ready for a takeover");
    let runs = wait_until("the download to run", PATIENCE, || {
        Ok((download.bytes() > 1 << 20).then_some(()))
    });
    runs.inspect_err(|_| scene.explain()).expect("the download runs");
    scene.cluster.kill(first).expect("the owner dies");
    scene.cluster.bury(first).expect("buried");
    let (second, later) = scene.wait_until_followed_after(epoch);
    assert!(second != first && later > epoch, "epoch {later} of member {second}");
    assert_eq!(scene.stations(), BTreeSet::from([pinned_to(second)]));
    members_see_acknowledgements(&scene, second, later);
    tell_how_long_it_took(&scene, second);

    let log = download.finish().expect("the download ends");
    if log.failure.is_some() {
        scene.explain();
    }
    assert_eq!(log.failure, None);
    assert_eq!(log.sha256, scene.bed.content.sha256);
    prober.finish().expect("the prober ends");

    a_clear_packet_is_dropped(&scene);
    a_forged_or_stale_mark_is_dropped(&scene, later);
    scene.a_revived_owner_is_refused(first, epoch);
    assert_eq!(scene.wait_until_followed(), (second, later), "nothing of that moved a target");

    // When the agent exits, it restores the host's previous network state.
    scene.followers_mut().stop(1).expect("it stops");
    let target = scene.bed.topology.target(1).expect("a target");
    let left = target.run(&["nft", "list", "tables"]).expect("nft");
    assert!(!left.contains("holdfast"), "{left}");
    let neighbours = target.run(&["ip", "neigh", "show", "nud", "permanent"]).expect("ip neigh");
    assert_eq!(neighbours.trim(), "");
    let route = target.run(&["ip", "route", "show", "10.77.0.0/16"]).expect("ip route");
    assert!(route.contains(&format!("via {INSIDE}")), "the operator's route stays: {route}");
}

/// Builds a scene with a dual-stack client and with targets that accept marked packets and also
/// serve IPv6 until `over` is set. `serving` names a member whose host is also a target.
fn serving_ipv6(serving: Option<u8>, over: &Arc<AtomicBool>) -> Scene {
    let selectors = format!(
        "local_ts = {CLIENT_INNER}/32,{CLIENT_INNER_V6}/128\n\
         remote_ts = {COMMON}/32,{SERVICE_V6}/128"
    );
    let connection = Connection { child_settings: selectors, ..Connection::default() };
    let serving = serving.map(|member| (member, 1 << 20));
    let plan = Plan { delivery: Some(Delivery::Marked), connection, serving, ..Plan::default() };
    let mut scene = plan.build().expect("the bed comes up");
    let followers = scene.followers.as_mut().expect("they run");
    let topology = &scene.bed.topology;
    let mut hosts: Vec<_> = topology.targets.iter().map(|target| (target, "inside")).collect();
    if let Some((member, _)) = serving {
        hosts.push((topology.member(member).expect("a member"), MEMBER_TARGET_DEVICE));
    }
    for (number, (host, device)) in (1..).zip(hosts) {
        serve_target_number(host, device, number, over);
        followers.serve_ipv6(&scene.bed, number).expect("it starts anew");
    }
    allow_ipv6(&scene.bed.topology.client);
    let address = format!("addr add {CLIENT_INNER_V6}/128 dev lo nodad\n");
    scene.bed.topology.client.links(&address).expect("an address");
    scene.connect_all().expect("the tunnel comes up");
    scene
}

#[test]
fn ipv6_reaches_a_target_on_a_member_host_under_every_owner() {
    const SERVING: u8 = 2;
    let over = Arc::new(AtomicBool::new(false));
    let mut scene = serving_ipv6(Some(SERVING), &over);
    let every_target = BTreeSet::from([1, 2, 3, 4]);
    for owner in [1, SERVING, 3, SERVING] {
        let (present, _) = scene.owner();
        scene.ask_to_hand_over(present, owner);
        scene.wait_for("answers of every target over IPv6", |scene| {
            responding_targets(&scene.bed.topology.client, 60) == every_target
        });
    }
    over.store(true, Ordering::Relaxed);
}

#[test]
fn ipv6_is_delivered_marked_and_replies_follow_a_failover() {
    let over = Arc::new(AtomicBool::new(false));
    let mut scene = serving_ipv6(None, &over);
    let answers = |scene: &Scene| {
        responding_targets(&scene.bed.topology.client, 40) == BTreeSet::from([1, 2, 3])
    };
    scene.wait_for("answers over IPv6", answers);
    wait_for("marks to be counted", || scene.followers().count(1, "/marks/accepted") > 0);
    let (owner, _) = scene.owner();
    scene.cluster.kill(owner).expect("it runs");
    scene.wait_for("answers over IPv6 through another owner", answers);
    over.store(true, Ordering::Relaxed);
}

/// The third target's IPv6 address, which is the only address at which it accepts marked packets.
const THIRD_V6: &str = "fd00::13";

fn mark_third_over_ipv6(bed: &Testbed) -> Result<(), TestbedError> {
    let target = bed.topology.target(3)?;
    allow_ipv6(target);
    target.links(&format!("addr add {THIRD_V6}/64 dev inside nodad\n"))?;
    let before = target_address(3).to_string();
    let path = bed.folder("cluster").join("target3.toml");
    let text = fs::read_to_string(&path).map_err(|e| TestbedError::file("read", &path, e))?;
    fs::write(&path, text.replace(&before, THIRD_V6))
        .map_err(|e| TestbedError::file("write", &path, e))
}

#[test]
fn marked_delivery_works_to_a_target_with_an_ipv6_address() {
    let scene = download_from_third_over_ipv6(Delivery::Marked);
    assert!(scene.followers().count(3, "/marks/accepted") > 0, "it came marked");
}

#[test]
fn clear_delivery_works_to_a_target_with_an_ipv6_address() {
    download_from_third_over_ipv6(Delivery::Clear);
}

/// Downloads from the third target, configured with an IPv6 address, across a failover.
fn download_from_third_over_ipv6(delivery: Delivery) -> Scene {
    let plan = Plan {
        large_file_bytes: LARGE_BYTES,
        limit_bytes_per_s: LIMIT_BYTES_PER_S,
        delivery: Some(delivery),
        ..Plan::default()
    };
    let scene = plan.build_with(|cluster, bed| {
        mark_third_over_ipv6(bed)?;
        cluster.start_all(bed)
    });
    let mut scene = scene.expect("the members start");
    scene.connect_all().expect("the tunnel comes up");
    let owner = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
    let order = ["target", "add", "target3", THIRD_V6];
    scene.cluster.ask(owner, &order).expect("it gets another address");
    scene.wait_for("the target's station", |scene| {
        let list = scene.cluster.ask(owner, &["target", "list"]).unwrap_or_default();
        let third = &list["targets"][2];
        third["address"] == THIRD_V6 && third["mac"].as_str().is_some_and(|mac| !mac.is_empty())
    });
    let download = scene.bed.start_download_from("target3").expect("the download starts");
    scene.lose(owner);
    scene.wait_for("the end of the download", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, scene.bed.content.sha256, "{:?}", log.failure);
    scene
}

#[test]
fn targets_follow_the_last_owner_after_two_quick_switchovers() {
    let mut scene = connected(Delivery::Clear).expect("the bed comes up");
    let (first, epoch) = scene.wait_until_followed();
    let others: Vec<u8> =
        scene.cluster.numbers().into_iter().filter(|number| *number != first).collect();
    let [second, third] = others[..] else { panic!("three members: {others:?}") };
    // Do not wait for the targets between the switchovers.
    scene.ask_to_hand_over(first, second);
    scene.ask_to_hand_over(second, third);
    let (owner, later) = scene.wait_until_followed();
    assert_eq!(owner, third);
    assert!(later >= epoch + 2, "epoch {epoch}, then {later}");
    assert_eq!(scene.stations(), BTreeSet::from([pinned_to(third)]));
    let made = short_connections(&scene.bed.topology.client, 30).expect("threads start");
    assert_eq!(made.failures, Vec::<String>::new());
}

/// Simulates a short switch port outage or a VM migration, after which the target must have its
/// previous state.
#[test]
fn target_keeps_its_flows_and_return_route_across_a_link_outage() {
    let mut scene = connected(Delivery::Clear).expect("the bed comes up");
    let (owner, _) = scene.wait_until_followed();
    let name = scene.bed.target_names().first().cloned().expect("a target");
    let wires = &scene.bed.topology.wires;
    let plug = |batch: &str| wires.links(batch).expect("ip link");
    let download = scene.bed.start_download_from(&name).expect("a download");
    wait_for("the download to run", || download.bytes() > 1 << 20);

    plug("link set t1-in nomaster\n");
    scene.wait_for("the owner to miss the target", |scene| is_missed(scene, owner, &name));
    plug("link set t1-in master inside\n");
    let log = download.finish().expect("the download ends");
    if log.failure.is_some() {
        scene.explain();
    }
    assert_eq!((log.failure, log.target.as_str()), (None, name.as_str()));
    assert_eq!(log.sha256, scene.bed.content.sha256, "the connection was never reset");

    let target = scene.bed.topology.target(1).expect("a target");
    target.links("link set inside down\n").expect("ip link");
    let problem = |scene: &Scene| scene.followers().status(1).expect("a status")["problem"].clone();
    scene.wait_for("the target to say that it has no way back", |scene| {
        let list = scene.cluster.ask(owner, &["target", "list"]).expect("a list");
        problem(scene).is_string() && list["targets"][0]["healthy"] == false
    });
    target.links("link set inside up\n").expect("ip link");
    scene.wait_for("the target to have its way back", |scene| problem(scene).is_null());
    let route = target.run(&["ip", "route", "show", "10.77.0.0/16"]).expect("ip route");
    assert!(route.contains(&format!("via {INSIDE}")), "{route}");
    assert_eq!(scene.stations(), BTreeSet::from([pinned_to(owner)]));
    scene.expect_traffic();
}

/// The certificate has a new private key, as it would after the old key was lost.
#[test]
fn target_reloads_its_certificate_and_follows_the_next_owner() {
    let mut scene = connected(Delivery::Marked).expect("the bed comes up");
    let (owner, epoch) = scene.wait_until_followed();
    let (old, new) = (scene.bed.folder("cluster"), scene.bed.folder("new"));
    fs::create_dir(&new).expect("a folder");
    for file in ["ca.pem", "ca.key"] {
        fs::copy(old.join(file), new.join(file)).expect("the authority");
    }
    let name = scene.bed.target_names().first().cloned().expect("a target");
    let mut command = Command::new(programs().holdfast);
    command.args(["target", "certificate", &name, "--dir"]).arg(&new);
    finish("holdfast target certificate", &mut command, None).expect("a certificate");
    let file = format!("target-{name}.pem");
    let read = |folder: &Path| fs::read(folder.join(&file)).expect("a certificate");
    assert_ne!(read(&old), read(&new));

    scene.followers_mut().renew(1, &new).expect("the folder is taken");
    assert!(read(&old).starts_with(&read(&new)), "the program's own files");
    let log = scene.followers().log(1);
    wait_for("the target to use it", || {
        fs::read_to_string(&log).is_ok_and(|log| log.contains("reloaded the certificates"))
    });
    let members = scene.cluster.numbers().len();
    wait_for("every member to be connected", || {
        let status = scene.followers().status(1).unwrap_or_default();
        status["connected"].as_array().is_some_and(|all| all.len() == members)
    });
    scene.cluster.kill(owner).expect("the owner dies");
    scene.cluster.bury(owner).expect("buried");
    let (next, _) = scene.wait_until_followed_after(epoch);
    assert_ne!(next, owner);
    scene.expect_traffic();
}

/// Returns whether the owner reports that the target does not answer ARP.
fn is_missed(scene: &Scene, owner: u8, name: &str) -> bool {
    let status = scene.cluster.status(owner).expect("a status");
    let problems = status.0["problems"].as_array().cloned().unwrap_or_default();
    let said = format!("target {name} ");
    problems.iter().any(|problem| {
        let problem = problem.to_string();
        problem.contains(&said) && problem.contains("does not answer ARP")
    })
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    wait_until(what, PATIENCE, || Ok(condition().then_some(()))).expect("in time");
}

fn members_see_acknowledgements(scene: &Scene, owner: u8, epoch: u64) {
    let list = || scene.cluster.ask(owner, &["target", "list"]).expect("a list");
    let acknowledged = |target: &Value| {
        target["notice"] == "acknowledged"
            && target["epoch"] == epoch
            && target["delivery"] == "marked"
            && target["healthy"] == true
    };
    wait_for("the owner to show every acknowledgement", || {
        list()["targets"].as_array().is_some_and(|all| all.iter().all(acknowledged))
    });
}

/// Prints when the new owner took the address and when each target acknowledged it. The times are
/// not asserted, because the machine may be busy.
fn tell_how_long_it_took(scene: &Scene, owner: u8) {
    let log = fs::read_to_string(scene.cluster.log(owner)).expect("a log");
    let told = ["ownership_taken", "target_acknowledged"];
    for line in log.lines().filter(|line| told.iter().any(|event| line.contains(event))) {
        println!("{line}");
    }
}

/// Asserts that a target drops tunnel traffic that is sent in cleartext directly from the inside
/// network.
fn a_clear_packet_is_dropped(scene: &Scene) {
    let stranger = InsideUnauthenticatedHost::join(&scene.bed.topology).expect("a stranger");
    let before = scene.followers().count(1, "/marks/clear_dropped");
    let from = SocketAddrV4::new(CLIENT_INNER, 5555);
    let to = SocketAddrV4::new(COMMON, ECHO_PORT);
    let clear: Vec<_> = (0..20).map(|_| udp_between(from, to, b"in clear")).collect();
    stranger.send(target_address(1), clear).expect("sent");
    wait_for("20 clear packets to be counted", || {
        scene.followers().count(1, "/marks/clear_dropped") >= before + 20
    });
}

fn a_forged_or_stale_mark_is_dropped(scene: &Scene, epoch: u64) {
    let stranger = InsideUnauthenticatedHost::join(&scene.bed.topology).expect("a stranger");
    let mark = |epoch: u64| forged_marked_packet(epoch, target_address(2));
    let accepted = scene.followers().count(2, "/marks/accepted");
    let refused = |reason: &str| scene.followers().count(2, &format!("/marks/refused/{reason}"));
    let before = ["forged", "stale", "unknown_epoch"].map(refused);
    let packets = [epoch, epoch - 1, epoch + 1].into_iter().map(mark).collect();
    stranger.send(target_address(2), packets).expect("sent");
    wait_for("each mark to be refused by name", || {
        ["forged", "stale", "unknown_epoch"].map(refused) == before.map(|count| count + 1)
    });
    assert_eq!(scene.followers().count(2, "/marks/accepted"), accepted);
}
