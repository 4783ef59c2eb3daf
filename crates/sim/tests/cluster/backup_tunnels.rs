//! A preferred tunnel and a backup tunnel to the same network.

use super::*;
use holdfast_ike::Start;
use holdfast_member::limits;

/// The time until a silent peer is declared dead. DPD starts after 30 s and times out 15 s later.
const GIVEN_UP_MS: u64 = 50_000;

fn two_ways(seed: u64) -> World {
    let start = Some(Start::Now);
    let mut world =
        world(Setup { seed, peers: 2, subnets: 1, start, in_reserve: true, ..Setup::default() });
    until_both_stand(&mut world);
    world
}

fn until_both_stand(world: &mut World) {
    let stand = |world: &World| {
        let owner = world.owner().and_then(|owner| world.node(owner));
        let children = owner.map(|node| node.member().state().children().len());
        let mut records = owner.into_iter().flat_map(|node| node.member().state().ike_sas());
        let is_down = records.any(|(_, it)| holdfast_ike::is_unresponsive(it.state.as_bytes()));
        children == Some(2) && !is_down && world.peers().iter().all(|peer| peer.sending().is_some())
    };
    world.run_until(3 * limits::INITIATE_RETRY_MS_MAX, stand).expect("both tunnels");
    world.run_for_ms(100);
}

/// Returns the index of the simulated peer whose tunnel, preferred or backup, carries the traffic
/// to the network behind both.
fn way(world: &mut World) -> usize {
    let calls = |world: &World| [0, 1].map(|peer| world.peers()[peer].calls());
    let before = calls(world);
    world.send_from_target(0, [10, 77, 0, 9].into());
    world.run_for_ms(10);
    let after = calls(world);
    match [0, 1].map(|peer| after[peer] - before[peer]) {
        [1, 0] => 0,
        [0, 1] => 1,
        other => panic!("{other:?} calls arrived"),
    }
}

fn succeed(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    run_until_replaced(world, first);
    world.run_for_ms(1_000);
    world.restart(first, false).expect("a member");
    world.run_for_ms(1_000);
}

#[test]
fn preferred_tunnel_is_used_whenever_it_is_up() {
    let mut world = two_ways(1);
    assert_eq!(way(&mut world), 0);
    // Make the backup tunnel's SA the newest.
    let now = world.now();
    world.peers_mut()[1].rekey(now);
    world.run_for_ms(1_000);
    assert_eq!(way(&mut world), 0);
    world.set_peer_plugged(0, false);
    world.run_for_ms(GIVEN_UP_MS);
    assert_eq!(way(&mut world), 1);
    world.set_peer_plugged(0, true);
    until_both_stand(&mut world);
    assert_eq!(way(&mut world), 0);
    assert_invariants(&mut world);
}

#[test]
fn choice_of_preferred_or_backup_tunnel_survives_failover() {
    let mut world = two_ways(2);
    succeed(&mut world);
    assert_eq!(way(&mut world), 0);
    world.set_peer_plugged(0, false);
    world.run_for_ms(GIVEN_UP_MS);
    succeed(&mut world);
    assert_eq!(way(&mut world), 1);
    world.set_peer_plugged(0, true);
    until_both_stand(&mut world);
    assert_eq!(way(&mut world), 0);
    succeed(&mut world);
    assert_eq!(way(&mut world), 0);
    assert_invariants(&mut world);
}

/// Checks that redundant tunnels are kept while all their peers are silent. In that case the fault
/// is probably local, and deleting tunnels that may soon work again gains nothing.
#[test]
fn redundant_tunnels_are_kept_if_all_their_peers_are_silent() {
    let mut world = two_ways(3);
    let children = |world: &World| {
        let state = world.node(owner(world)).unwrap().member().state();
        state.children().map(|child| child.parameters.inbound_spi).collect::<Vec<_>>()
    };
    let before = children(&world);
    (0..2).for_each(|peer| world.set_peer_plugged(peer, false));
    world.run_for_ms(GIVEN_UP_MS);
    assert_eq!(children(&world), before);
    (0..2).for_each(|peer| world.set_peer_plugged(peer, true));
    world.run_for_ms(1_000);
    assert_eq!(way(&mut world), 0);
}

#[test]
fn backup_carries_the_traffic_while_the_preferred_tunnel_has_no_child_sa_or_works_one_way() {
    let mut world = two_ways(4);
    let now = world.now();
    world.peers_mut()[0].delete_child(now);
    world.run_for_ms(100);
    assert_eq!(way(&mut world), 1);
    world.run_for_ms(3_000);
    assert_eq!(way(&mut world), 0);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(500_000));
    world.peers_mut()[0].set_deaf(true);
    world.run_for_ms(GIVEN_UP_MS);
    world.peers_mut()[0].set_traffic(now, None);
    assert_eq!(way(&mut world), 1);
}

#[test]
fn main_tunnel_keeps_its_sas_through_an_outage_with_a_notice_even_if_they_are_narrower() {
    for length in [24, 25] {
        let setup = Setup { start: Some(Start::Never), in_reserve: true, ..Setup::default() };
        let timing = holdfast_replica::Timing { tick_ms: 50, ..setup.timing };
        let mut world =
            world(Setup { peers: 2, subnets: 1, timing, housekeeping_us: 50_000, ..setup });
        let network = holdfast_ipsec::TrafficSelector::prefix([10, 77, 0, 0].into(), length);
        world.peers_mut()[0].set_local_ts(network);
        let now = world.now();
        world.peers_mut().iter_mut().for_each(|peer| peer.initiate(now));
        until_both_stand(&mut world);
        let sa = world.peers()[0].sending();
        let has_notice = |world: &mut World| {
            let at = owner(world);
            let notices = status(world, at).notices;
            notices.iter().any(|it| it.code == "peers_unresponsive" && it.what.ends_with(": site0"))
        };

        world.set_peer_plugged(0, false);
        world.run_for_ms(GIVEN_UP_MS);
        assert_eq!((way(&mut world), has_notice(&mut world)), (1, true), "/{length}");

        world.set_peer_plugged(0, true);
        world.run_for_ms(5_000);
        assert_eq!((way(&mut world), has_notice(&mut world)), (0, false), "/{length}");
        assert_eq!(world.peers()[0].sending(), sa);
        assert_invariants(&mut world);
    }
}
