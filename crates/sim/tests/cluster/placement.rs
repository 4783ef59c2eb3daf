//! Flow affinity: a flow stays on the same target for its lifetime.

use super::*;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind};
use holdfast_cluster::TargetId;
use holdfast_datapath::{Affinity, OTHER_IDLE_S};
use holdfast_ike::testing::certificates::UNIX_S;
use holdfast_ipsec::TrafficSelector;
use holdfast_member::{RequestedSettings, SettingsRequest, TargetEvent, TargetReport};
use holdfast_packet::Side;
use holdfast_sim::world::RunState;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

/// A flow, identified by the client's address and port.
type Client = (IpAddr, u16);

/// The time in which each simulated client sends from all its source ports more than once.
const ALL_PORTS_MS: u64 = 1_500;

/// Returns a simulation with two clients that each send 100 requests per second, with all flows
/// assigned to targets.
fn calling(setup: Setup) -> World {
    let mut world = connected(Setup { peers: 2, ..setup });
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(10_000)));
    world.run_for_ms(ALL_PORTS_MS);
    world
}

/// Returns the target (backend) of every flow that the simulated owner (active node) knows.
fn placement(world: &mut World) -> BTreeMap<Client, String> {
    let owner = owner(world);
    let OperatorReply::Response(ResponseKind::FlowList(list)) =
        ask(world, owner, OperatorRequest::Api(RequestKind::FlowList(FlowListRequest::default())))
    else {
        panic!("no list")
    };
    assert!(!list.truncated && list.silent_workers.is_empty());
    let client = |source: &str| source.parse().map(|it: std::net::SocketAddr| (it.ip(), it.port()));
    list.flows.into_iter().map(|flow| (client(&flow.source).unwrap(), flow.target)).collect()
}

fn of_target(placement: &BTreeMap<Client, String>, target: &str) -> usize {
    placement.values().filter(|name| *name == target).count()
}

fn switch(world: &mut World, target: usize, on: bool) {
    world.target_mut(target).unwrap().on = on;
}

#[test]
fn flows_stay_on_a_briefly_down_target_and_new_flows_avoid_it() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    assert!(before.len() == 128 && of_target(&before, "t1") > 20, "{before:?}");

    switch(&mut world, 0, false);
    world.run_for_ms(5_000);
    assert_eq!(placement(&mut world), before, "a pause moves nothing");
    world.peers_mut()[1].new_flows();
    world.run_for_ms(ALL_PORTS_MS);
    let during = placement(&mut world);
    let new: BTreeMap<_, _> =
        during.iter().filter(|(client, _)| !before.contains_key(client)).collect();
    assert!(new.len() == 64 && new.values().all(|target| *target != "t1"), "{new:?}");

    let received = world.targets()[0].received();
    switch(&mut world, 0, true);
    world.run_for_ms(5_000);
    assert_eq!(placement(&mut world), during, "no flow moves at the end either");
    assert!(world.targets()[0].received() > received);
    assert_invariants(&mut world);
}

#[test]
fn flows_leave_a_down_target_after_the_grace_period() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    switch(&mut world, 0, false);
    world.run_for_ms(29_000);
    assert_eq!(placement(&mut world), before);
    world.run_for_ms(5_000);
    let after = placement(&mut world);
    assert_eq!(of_target(&after, "t1"), 0);
    let stayed = |(client, target): (&Client, &String)| target == "t1" || after[client] == *target;
    assert!(before.iter().all(stayed), "the flows of the other targets stay");
}

/// Kills the simulated owner (active node) and waits until the successor has seen every flow.
fn take_over(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    takeover_ms(world, first);
    world.run_for_ms(ALL_PORTS_MS);
}

#[test]
fn failover_moves_no_flow_after_the_set_of_targets_changed() {
    let mut world = world(Setup { peers: 2, ..Setup::default() });
    switch(&mut world, 0, false);
    let mut world = connect(world);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(10_000)));
    world.run_for_ms(ALL_PORTS_MS);
    let before = placement(&mut world);
    assert!(before.len() == 128 && of_target(&before, "t1") == 0, "{before:?}");

    switch(&mut world, 0, true);
    world.run_for_ms(2_000);
    take_over(&mut world);
    assert_eq!(placement(&mut world), before);
    // The second failover also moves nothing, although the successor learned the placement
    // second-hand.
    let dead: Vec<MemberId> = world
        .nodes()
        .filter(|(_, node)| node.run_state() == RunState::Dead)
        .map(|(id, _)| id)
        .collect();
    dead.into_iter().for_each(|id| world.restart(id, false).unwrap());
    world.run_for_ms(5_000);
    take_over(&mut world);
    assert_eq!(placement(&mut world), before);

    world.peers_mut()[0].new_flows();
    world.run_for_ms(ALL_PORTS_MS);
    assert!(of_target(&placement(&mut world), "t1") > 0, "new flows go to the target");
    assert_invariants(&mut world);
}

/// Checks that a failover moves no flow to another target. The successor sends ARP requests for the
/// targets as soon as it becomes the active node, and they reply one after another.
#[test]
fn failover_moves_no_flow_if_the_successor_had_lost_contact_with_the_targets() {
    let mut world = calling(Setup::default());
    world.run_for_ms(5_000);
    let before = placement(&mut world);
    let first = owner(&world);
    let standbys: Vec<MemberId> =
        world.nodes().map(|(id, _)| id).filter(|id| *id != first).collect();
    standbys.iter().for_each(|id| world.set_port(*id, Side::Inside, false));
    world.run_for_ms(40_000);
    standbys.iter().for_each(|id| world.set_port(*id, Side::Inside, true));
    world.run_for_ms(1);
    take_over(&mut world);
    assert_eq!(placement(&mut world), before);
}

#[test]
fn failover_moves_no_flow_of_a_draining_or_unresponsive_target() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    let first = owner(&world);
    let drain = OperatorRequest::target_set("t2", true);
    assert!(matches!(ask(&mut world, first, drain), OperatorReply::Done(_)));
    switch(&mut world, 0, false);
    world.run_for_ms(5_000);
    take_over(&mut world);
    assert_eq!(placement(&mut world), before);
    assert_invariants(&mut world);
}

/// Reports the result of a target's health check to every member.
fn set_check(world: &mut World, target: u64, serves: bool) {
    for member in [1, 2, 3].map(MemberId) {
        world.target_event(member, TargetId(target), TargetEvent::Checked { serves });
    }
}

#[test]
fn udp_flows_leave_a_target_whose_service_is_down_and_do_not_come_back() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    // The check reports t1 as down, and holdfast-target reports t2. Only the owner gets these
    // reports, as if the standbys had just started.
    let first = owner(&world);
    world.target_event(first, TargetId(1), TargetEvent::Checked { serves: false });
    for second in 0..33 {
        if second == 29 {
            assert_eq!(placement(&mut world), before, "the grace period is not over");
        }
        let sick = TargetReport { healthy: false, ..TargetReport::default() };
        world.target_event(first, TargetId(2), TargetEvent::Report(sick));
        world.run_for_ms(1_000);
    }
    let after = placement(&mut world);
    assert_eq!(of_target(&after, "t3"), before.len());

    set_check(&mut world, 1, false);
    set_check(&mut world, 2, false);
    take_over(&mut world);
    assert_eq!(placement(&mut world), after);
    set_check(&mut world, 1, true);
    world.run_for_ms(ALL_PORTS_MS);
    assert_eq!(placement(&mut world), after);
    assert_invariants(&mut world);
}

#[test]
fn after_all_backends_fail_the_first_to_recover_does_not_take_flows_of_those_recovering_soon() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    for target in 1..=3 {
        set_check(&mut world, target, false);
    }
    world.run_for_ms(31_000);
    set_check(&mut world, 1, true);
    world.run_for_ms(ALL_PORTS_MS);
    set_check(&mut world, 2, true);
    assert_eq!(placement(&mut world), before);

    world.run_for_ms(holdfast_member::limits::RECOVERY_GRACE_MS);
    let after = placement(&mut world);
    assert_eq!(of_target(&after, "t3"), 0, "t3 has not recovered");
    assert!(before.iter().all(|(client, target)| target == "t3" || after[client] == *target));
}

fn drain_with_deadline(world: &mut World, deadline_s: u32) -> OperatorReply {
    let owner = owner(world);
    ask(world, owner, OperatorRequest::target_drain("t2", deadline_s))
}

#[test]
fn flows_leave_a_draining_target_at_the_deadline_also_under_another_owner() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    assert!(matches!(drain_with_deadline(&mut world, 8), OperatorReply::Done(_)));
    // Members start in 1970 here, and their clocks are set to `UNIX_S` afterwards.
    let deadline = world.node(owner(&world)).unwrap().member().state().drain_deadline(TargetId(2));
    assert!(deadline > Some(UNIX_S), "the deadline ignores that the clock was set: {deadline:?}");
    world.run_for_ms(3_000);
    take_over(&mut world);
    assert_eq!(placement(&mut world), before);
    let second = owner(&world);
    let left_s = |world: &mut World| status(world, second).targets[1].drain_deadline_s;
    assert!(matches!(left_s(&mut world), Some(3..=4)));

    world.run_for_ms(4_500 + ALL_PORTS_MS);
    let after = placement(&mut world);
    assert_eq!((of_target(&after, "t2"), left_s(&mut world)), (0, Some(0)));
    assert!(before.iter().all(|(client, target)| target == "t2" || after[client] == *target));
    assert_invariants(&mut world);
}

/// Returns a member's count of the open flows of t2, and whether the count is complete.
fn open_flows(world: &mut World, member: MemberId) -> (usize, bool) {
    let flows = status(world, member).targets[1].open_flows;
    (flows.count as usize, flows.is_complete)
}

fn silence(world: &mut World) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(1_000);
}

fn set_draining(world: &mut World, draining: bool) {
    let owner = owner(world);
    let reply = ask(world, owner, OperatorRequest::target_set("t2", draining));
    assert!(matches!(reply, OperatorReply::Done(_)));
}

#[test]
fn open_flows_of_a_draining_target_survive_a_switchover_and_time_out_on_every_member() {
    let mut world = calling(Setup::default());
    let open = of_target(&placement(&mut world), "t2");
    silence(&mut world);
    let first = owner(&world);
    assert!(open > 0);
    assert_eq!(open_flows(&mut world, first), (open, true));
    set_draining(&mut world, true);
    assert!(matches!(
        ask(&mut world, first, OperatorRequest::handover(None)),
        OperatorReply::Done(_)
    ));
    let members = [1, 2, 3].map(MemberId);
    for (wait_ms, expected) in [(500, open), (3_000, open), (OTHER_IDLE_S * 1_000, 0)] {
        world.run_for_ms(wait_ms);
        assert_eq!(members.map(|id| open_flows(&mut world, id)), [(expected, true); 3]);
    }
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(10_000)));
    world.run_for_ms(ALL_PORTS_MS);
    let after = placement(&mut world);
    assert_eq!((after.len(), of_target(&after, "t2")), (128, 0), "the same ports, but new flows");
}

#[test]
fn count_of_open_flows_is_incomplete_where_silent_flows_may_be_unknown() {
    let mut world = calling(Setup::default());
    silence(&mut world);
    let first = owner(&world);
    let standby = [1, 2].map(MemberId).into_iter().find(|id| *id != first).unwrap();
    for draining in [true, false] {
        set_draining(&mut world, draining);
        world.run_for_ms(1_000);
        assert_eq!(open_flows(&mut world, standby).1, draining);
    }
    world.kill(first);
    world.run_for_ms(1_000);
    set_draining(&mut world, true);
    world.run_for_ms(3_000);
    let second = owner(&world);
    assert_eq!(open_flows(&mut world, second), (0, false));
}

#[test]
fn drain_right_after_a_failover_keeps_new_flows_from_the_target() {
    let mut world = calling(Setup::default());
    let before = placement(&mut world);
    let first = owner(&world);
    world.kill(first);
    takeover_ms(&mut world, first);
    set_draining(&mut world, true);
    world.peers_mut().iter_mut().for_each(|peer| peer.new_flows());
    world.run_for_ms(ALL_PORTS_MS);
    let mut new = placement(&mut world);
    new.retain(|client, _| !before.contains_key(client));
    assert_eq!((new.len(), of_target(&new, "t2")), (128, 0));
}

fn switch_fail_open_on(world: &mut World) -> OperatorReply {
    world.run_until(TIMEOUT_MS, |world| world.revision() == Some(1)).expect("a revision");
    let change =
        RequestedSettings::Some(vec![("tunnel.fail_open".to_owned(), Some(b"on"[..].into()))]);
    let note = String::new();
    let wish = SettingsRequest::new(change, note);
    let owner = owner(world);
    ask(world, owner, OperatorRequest::ChangeSettings(Box::new(wish)))
}

#[test]
fn fail_open_sends_new_flows_to_all_undrained_targets_while_every_check_fails() {
    let mut world = calling(Setup { shared_settings: true, ..Setup::default() });
    let first = owner(&world);
    ask(&mut world, first, OperatorRequest::target_set("t3", true));
    // Returns the targets of the flows that a peer opens now, and whether the status says that the
    // cluster fails open.
    let open_flows = |world: &mut World| {
        world.run_for_ms(100);
        let known = placement(world);
        world.peers_mut()[0].new_flows();
        world.run_for_ms(ALL_PORTS_MS);
        let new = placement(world).into_iter().filter(|(client, _)| !known.contains_key(client));
        let targets: BTreeSet<String> = new.map(|(_, target)| target).collect();
        let says = problems(world, first).iter().any(|(what, _)| what.contains("fail_open"));
        (Vec::from_iter(targets).join(" "), says)
    };
    set_check(&mut world, 1, false);
    set_check(&mut world, 2, false);
    assert_eq!(open_flows(&mut world), (String::new(), false), "the option is off");

    assert!(matches!(switch_fail_open_on(&mut world), OperatorReply::Done(_)));
    world.run_for_ms(ALL_PORTS_MS);
    // The new revision names no checks, so their failures count no longer.
    assert_eq!(open_flows(&mut world), ("t1 t2".to_owned(), false));
    set_check(&mut world, 1, false);
    set_check(&mut world, 2, false);
    assert_eq!(open_flows(&mut world), ("t1 t2".to_owned(), true));
    set_check(&mut world, 2, true);
    assert_eq!(open_flows(&mut world), ("t2".to_owned(), false));
}

const SITES: u8 = 8;

/// Returns a simulated cluster that is connected to one ordinary peer and `SITES` peers that each
/// have a /24 network.
fn sites(setup: Setup) -> World {
    let mut world = world(Setup { peers: 1 + SITES, ..setup });
    for (site, peer) in (0..).zip(world.peers_mut()).skip(1) {
        peer.set_local_ts(TrafficSelector::prefix(Ipv4Addr::new(10, 77, site, 0), 24));
    }
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(10_000));
    connect_all(&mut world);
    world
}

fn connect_all(world: &mut World) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    world.run_for_ms(ALL_PORTS_MS);
    assert!(world.peers().iter().all(Peer::is_connected));
}

/// Sends a first packet from these hosts of every simulated remote site, and returns the set of
/// targets (backends) that each site's hosts reach.
fn targets_by_site(world: &mut World, hosts: Range<u8>) -> Vec<BTreeSet<String>> {
    let address = |site, host| Ipv4Addr::new(10, 77, site, host);
    for host in hosts.clone() {
        let now = world.now();
        for (site, peer) in (0..).zip(world.peers_mut()).skip(1) {
            peer.send_as(now, address(site, host));
        }
        world.run_for_ms(5);
    }
    let placed: BTreeMap<IpAddr, String> =
        placement(world).into_iter().map(|((client, _), target)| (client, target)).collect();
    let of_site =
        |site| hosts.clone().map(|host| placed[&address(site, host).into()].clone()).collect();
    (1..=SITES).map(of_site).collect()
}

#[test]
fn identity_affinity_keeps_a_site_on_one_target_across_reconnects_and_failover() {
    let mut world = sites(Setup { spread: Affinity::Identity, ..Setup::default() });
    let first = targets_by_site(&mut world, 1..21);
    assert!(first.iter().all(|targets| targets.len() == 1), "{first:?}");
    assert!(first.iter().any(|targets| *targets != first[0]), "{first:?}");

    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.delete_ike(now));
    world.run_for_ms(1_000);
    assert!(!world.peers().iter().any(Peer::is_connected));
    connect_all(&mut world);
    assert_eq!(
        targets_by_site(&mut world, 21..41),
        first,
        "the sites keep their targets after reconnecting"
    );
    take_over(&mut world);
    assert_eq!(targets_by_site(&mut world, 41..61), first);
}

#[test]
fn enabling_identity_affinity_applies_to_connected_peers() {
    let mut world = sites(Setup { shared_settings: true, ..Setup::default() });
    world.run_until(TIMEOUT_MS, |world| world.revision() == Some(1)).expect("a revision");
    let before = targets_by_site(&mut world, 1..21);
    assert!(before.iter().all(|targets| targets.len() > 1), "{before:?}");

    let change = RequestedSettings::Some(vec![("spread".to_owned(), Some(b"on"[..].into()))]);
    let note = String::new();
    let wish = SettingsRequest::new(change, note);
    let first = owner(&world);
    ask(&mut world, first, OperatorRequest::ChangeSettings(Box::new(wish)));
    world
        .run_until(TIMEOUT_MS, |world| world.revision() == Some(2))
        .expect("the next revision is in use");
    world.run_for_ms(100);
    let after = targets_by_site(&mut world, 21..41);
    assert!(after.iter().all(|targets| targets.len() == 1), "{after:?}");
}
