//! Dead peer detection (DPD) tests the path on which the cluster sends.

use super::*;
use holdfast_api::{RefusalsRequest, RequestKind};
use holdfast_ike::Start;

fn ike_sas(world: &World) -> usize {
    let owner = world.owner().and_then(|owner| world.node(owner));
    owner.map_or(usize::MAX, |node| node.member().state().ike_sas().len())
}

/// Returns a simulation whose peer has sent two packets a second for `ms` milliseconds.
fn sending(setup: Setup, ms: u64) -> World {
    let mut world = connected(setup);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(500_000));
    world.run_for_ms(ms);
    world
}

#[test]
fn busy_peer_gets_one_dpd_request_in_each_interval() {
    let mut world = sending(Setup::default(), 1_000);
    let before = world.peers()[0].ike_messages();
    world.run_for_ms(70_000);
    assert_eq!(world.peers()[0].ike_messages() - before, 4, "two requests and their responses");
    assert_invariants(&mut world);
}

#[test]
fn sa_is_closed_within_a_minute_if_esp_arrives_but_replies_reach_nobody() {
    for nat in [false, true] {
        let mut world = sending(Setup { nat, ..Setup::default() }, 100);
        world.peers_mut()[0].set_deaf(true);
        let start = world.now();
        while ike_sas(&world) > 0 && world.now().ms_since(start) < 60_000 {
            world.run_for_ms(5_000);
            // A NAT that keeps changing its ports must not restart the timeout.
            if nat {
                world.peers_mut()[0].remap();
            }
        }
        assert_eq!(ike_sas(&world), 0, "NAT: {nat}");
        let member = owner(&world);
        match ask(
            &mut world,
            member,
            OperatorRequest::Api(RequestKind::Refusals(RefusalsRequest {})),
        ) {
            OperatorReply::RefusedPeers(rows) => assert_eq!(rows[0].reason, "peer_unresponsive"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn one_way_path_is_closed_within_a_minute_of_a_failover_although_its_packets_may_be_replays() {
    let mut world = sending(exempt(), 2_000);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(1_000_000));
    world.peers_mut()[0].set_deaf(true);
    let previous = owner(&world);
    world.kill(previous);
    world.run_until(60_000, |world| ike_sas(world) == 0).expect("the SA is closed");
    let workers = world.node(owner(&world)).unwrap().counters();
    assert!(workers.map(|it| it.dropped(holdfast_ipsec::DropReason::Ambiguous)).sum::<u64>() > 10);
}

#[test]
fn busy_peer_that_restarts_has_a_new_tunnel_after_45_seconds_at_most() {
    let mut world = world(Setup { start: Some(Start::Now), nat: true, ..Setup::default() });
    world.run_until(TIMEOUT_MS, |world| world.peers()[0].sending().is_some()).expect("a tunnel");
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(500_000));
    world.run_for_ms(31_000);
    world.peers_mut()[0].forget();
    world.run_until(47_000, |world| world.peers()[0].sending().is_some()).expect("a new tunnel");
}

#[test]
fn busy_peer_survives_an_outage_of_both_directions() {
    let mut world = sending(Setup::default(), 29_000);
    let before = world.peers()[0].sending();
    world.set_peer_plugged(0, false);
    world.run_for_ms(70_000);
    world.set_peer_plugged(0, true);
    world.run_for_ms(35_000);
    let now = world.now();
    world.run_for_ms(1_000);
    assert!(world.peers()[0].was_answered_since(now));
    assert_eq!(world.peers()[0].sending(), before);
}

/// Makes a second peer request the inner address of a first peer, which has sent packets and then
/// stops receiving (`deaf`) or also sending (`silent`). Returns whether the second peer has a Child
/// SA after 3 s.
fn gets_the_address(deaf: bool, silent: bool) -> bool {
    let mut world = world(Setup { peers: 2, ..Setup::default() });
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    world.peers_mut()[0].connect(now);
    world.peers_mut()[0].set_traffic(now, Some(100_000));
    world.run_until(TIMEOUT_MS, |world| world.peers()[0].answers() > 0).expect("an answer");
    world.peers_mut()[0].set_deaf(deaf);
    world.peers_mut()[0].set_silent(silent);
    let now = world.now();
    world.peers_mut()[1]
        .set_local_ts(holdfast_ipsec::TrafficSelector::host([10, 77, 0, 10].into()));
    world.peers_mut()[1].connect(now);
    world.run_for_ms(3_000);
    assert_eq!(world.peers_mut()[1].ike_sas(), 1, "the login has ended");
    world.peers()[1].is_connected()
}

#[test]
fn peer_keeps_an_inner_address_that_another_peer_claims_only_if_its_esp_arrives_during_dpd() {
    assert!(gets_the_address(false, true), "old packets are not a sign of life");
    assert!(!gets_the_address(true, false), "a holder that sends ESP need not answer");
}
