//! A cluster that is one of several shards behind the common address.

use super::settings::{all_use, change, configured, edit};
use super::*;
use holdfast_datapath::{Mutation, set_mutation};
use holdfast_ike::{PeerAddress, Refusal, Start};
use holdfast_member::{Input, MemberConfig, SettingsRequest, SuccessionPolicy, Takeback};
use holdfast_packet::frame;
use holdfast_sim::world::{ShardFault, Violation, shards_of, traffic_of};
use std::net::Ipv4Addr;

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

fn shard(own: u8) -> Setup {
    Setup { shard: Some(own), peers: 2, ..Setup::default() }
}

/// Returns a cluster with an owner, whose members were started with an edited configuration.
fn started_with(setup: Setup, edit: fn(&mut MemberConfig)) -> World {
    let mut world = world(setup);
    for id in MEMBERS {
        world.edit(id, edit);
        world.restart(id, false).unwrap();
    }
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    world
}

fn assert_forwards(world: &mut World) {
    world.send_packets_of_other_shards();
    world.run_for_ms(2);
    assert_eq!(world.take_forwarded(), [2, 2]);
}

fn assert_serves(world: &mut World) {
    let start = world.now();
    let is_served = |peer: &Peer| peer.first_answer_since(start).is_some();
    world.run_until(100, |world| world.peers().iter().all(is_served)).expect("answers");
}

/// Asserts that both the preview of a change and the change itself are refused.
fn assert_refused(world: &mut World, request: &SettingsRequest, expected: &str) {
    for is_plan in [true, false] {
        let reply = change(world, owner(world), SettingsRequest { is_plan, ..request.clone() });
        let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
        assert!(refused.message.contains(expected), "{refused:?}");
    }
}

fn assert_accepted(world: &mut World, request: SettingsRequest) {
    let reply = change(world, owner(world), request);
    let OperatorReply::Done(done) = reply else { panic!("{reply:?}") };
    world.run_until(100, |world| all_use(world, done.operation)).expect("the new revision");
}

#[test]
fn shard_serves_its_peers_and_forwards_other_packets_through_rekeys_and_failovers() {
    for setup in [
        Setup { workers: 2, ..shard(0) },
        Setup { nat: true, ..shard(1) },
        Setup { outside_v6: true, ..shard(2) },
    ] {
        let mut world = connected(setup);
        let now = world.now();
        world.peers_mut()[0].rekey_ike(now);
        world.peers_mut()[1].rekey(now);
        world.run_for_ms(300);
        assert_eq!(world.peers()[1].rekeys(), 1);
        assert_forwards(&mut world);
        world.fail_over_other_shards();
        world.run_for_ms(3);
        assert_forwards(&mut world);
        let first = owner(&world);
        let counters = world.node(first).unwrap().member().ike_counters();
        assert_eq!((counters.ike_rekeys, counters.refused(Refusal::UnknownSpi)), (1, 0));
        world.kill(first);
        world.run_until(60, |world| world.owner().is_some()).expect("a new owner");
        assert_forwards(&mut world);
        assert_serves(&mut world);
        assert_invariants(&mut world);
    }
}

#[test]
fn simulator_detects_each_broken_rule_of_the_shards() {
    for (expected, mutation) in [
        (None, None),
        (Some(ShardFault::SpiWithoutShard), None),
        (Some(ShardFault::ForwardedTwice), Some(Mutation::ForwardedAgain)),
        (Some(ShardFault::ForwardedWithoutLease), Some(Mutation::LeaseUnheeded)),
        (Some(ShardFault::ForeignSpiHandled), Some(Mutation::ForeignSpiKept)),
        (Some(ShardFault::CommonClaimed), Some(Mutation::CommonClaimed)),
    ] {
        let mut world = world(shard(1));
        set_mutation(mutation.filter(|it| *it != Mutation::LeaseUnheeded));
        world = connect(world);
        if expected == Some(ShardFault::SpiWithoutShard) {
            holdfast_ike::set_mutation(Some(holdfast_ike::Mutation::ShardOmitted));
        }
        let now = world.now();
        for peer in world.peers_mut() {
            peer.set_traffic(now, None);
            peer.rekey(now);
        }
        world.run_for_ms(30);
        // The old owner's workers keep polling after its lease has expired.
        world.stall_controller(owner(&world), true);
        world.run_for_ms(150);
        set_mutation(mutation);
        world.send_packets_of_other_shards();
        world.run_for_ms(2);
        let found = world.final_violations().into_iter().find_map(|violation| match violation {
            Violation::Shard { fault, .. } => Some(fault),
            _ => None,
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn new_shard_settles_on_its_preferred_owner_and_fails_over_to_the_preferred_successor() {
    let [one, two, three] = MEMBERS;
    let succession = SuccessionPolicy {
        takeback: Takeback::Now,
        preference: vec![three, two, one],
        ..SuccessionPolicy::default()
    };
    let mut world = world(Setup { succession, ..shard(2) });
    world.isolate(three);
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    world.heal();
    world.run_until(3_000, |world| world.owner() == Some(three)).expect("no hold-down");
    world = connect(world);
    world.run_for_ms(500);
    world.kill(three);
    assert!(takeover_ms(&mut world, three) <= 60);
    assert_eq!(owner(&world), two);
    // After a failure, the hold-down applies.
    world.restart(three, false).unwrap();
    assert_eq!(world.run_until(1_500, |world| world.owner() == Some(three)), None);
    assert_invariants(&mut world);
}

#[test]
fn shard_initiates_only_its_own_connections() {
    let mut world = started_with(Setup { start: Some(Start::Now), ..shard(1) }, |config| {
        for (shard, connection) in (1..).zip(&mut traffic_of(config).ike.connections) {
            connection.shard = Some(shard);
        }
    });
    let is_initiated = |event: &_| matches!(event, MemberEvent::Initiated { connection, .. } if connection == "site0");
    world.run_until(TIMEOUT_MS, |world| count(world, is_initiated) == 1).expect("a tunnel");
    world.run_for_ms(100);
    assert_eq!(world.node(owner(&world)).unwrap().member().ike_counters().begun, 1);
    assert_invariants(&mut world);
}

#[test]
fn new_peer_with_a_dns_name_is_forwarded_to_the_shard_of_its_connection() {
    const NAME: &str = "branch.example";
    let mut world = started_with(shard(0), |config| {
        let connection = &mut traffic_of(config).ike.connections[0];
        connection.shard = Some(2);
        connection.remote_addresses = vec![PeerAddress::Name(NAME.to_owned())];
    });
    world.run_for_ms(10);
    let (at, peer) = (owner(&world), Ipv4Addr::new(203, 0, 113, 77));
    assert_eq!(world.node(at).unwrap().lookups(), [NAME]);
    world.input(at, Input::NameResolved { name: NAME.to_owned(), outcome: Ok(vec![peer.into()]) });
    world.run_for_ms(1_010);
    let request = [&[1; 8][..], &[0; 8], &[0, 0x20, 34, 0x08, 0, 0, 0, 0, 0, 0, 0, 28]].concat();
    let common = status(&mut world, at).facts.common_address.parse().unwrap();
    world.send_from_router(1, &frame::udp_packet(peer, 500, common, 500, &request));
    world.run_for_ms(2);
    assert_eq!(world.take_forwarded(), [0, 1]);
}

#[test]
fn cluster_becomes_shard_0_and_accepts_a_second_shard_only_after_rekeying_its_old_sas() {
    let mut world = configured(Setup { peers: 2, ..Setup::default() });
    let (first, second_shard) = (owner(&world), edit("shards.outside", Some("2")));
    assert_eq!(status(&mut world, first).facts.shard, None);
    assert_refused(&mut world, &second_shard, "first add [shards] with one shard");
    world.peers_mut()[1].set_ignoring_requests(true);
    for id in MEMBERS.into_iter().filter(|id| *id != first).chain([first]) {
        if id == first {
            ask(&mut world, first, OperatorRequest::handover(None));
        }
        world.edit(id, |config| traffic_of(config).addresses.shards = Some(shards_of(0, 1)));
        world.restart(id, false).unwrap();
        world.run_for_ms(500);
    }
    let at = owner(&world);
    assert_serves(&mut world);
    assert_ne!(status(&mut world, at).facts.shard.unwrap().old_sas, 0);
    assert_refused(&mut world, &second_shard, "must still be rekeyed");
    world.peers_mut()[1].set_ignoring_requests(false);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(20_000)));
    let is_rekeyed = |_| {
        world.run_for_ms(100);
        status(&mut world, at).facts.shard.unwrap().old_sas == 0
    };
    assert!((0..100).any(is_rekeyed));
    assert_accepted(&mut world, second_shard);
    world.run_for_ms(10);
    assert_eq!(status(&mut world, at).facts.shard.unwrap().count, 2);
    assert_serves(&mut world);
    assert_invariants(&mut world);
}

#[test]
fn change_that_gives_an_address_in_use_to_another_shard_is_refused() {
    let mut world = configured(shard(0));
    assert_refused(
        &mut world,
        &edit("pool.other_shards", Some("10.77.0.11")),
        "10.77.0.11 is leased",
    );
    assert_accepted(&mut world, edit("pool.other_shards", Some("10.77.0.12")));
}

#[test]
fn status_reports_a_silent_shard_and_a_large_share_of_forwarded_packets() {
    let mut world = world(shard(0));
    world.set_shard_plugged(2, false);
    world.run_for_ms(500);
    let at = owner(&world);
    let has = |world: &mut World, text| problems(world, at).iter().any(|it| it.0.contains(text));
    world.input(at, Input::ShardTraffic { received: 90_000, forwarded: 60_000 });
    assert!(has(&mut world, "66% of the packets"));
    assert!(has(&mut world, "shard 2 (") && !has(&mut world, "shard 1 ("));
    world.set_shard_plugged(2, true);
    world.run_for_ms(1_000);
    assert!(!has(&mut world, "shard 2 ("));
}

#[test]
fn tunnels_end_when_their_connection_is_pinned_to_another_shard() {
    let mut world = configured(shard(0));
    let connection = |world: &World| {
        let state = world.node(owner(world)).unwrap().member().state();
        state.children().next().map(|it| it.parameters.connection.clone())
    };
    let option = format!("shard.{}", connection(&world).unwrap());
    for (shard, stays) in [("0", true), ("1", false)] {
        assert_accepted(&mut world, edit(&option, Some(shard)));
        world.run_for_ms(50);
        assert_eq!(connection(&world).is_some(), stays);
    }
}
