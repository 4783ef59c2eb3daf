//! The feature level of a new cluster, and connections that the current level cannot enforce.

use super::settings::{all_use, change, edit};
use super::*;
use holdfast_cluster::level;
use holdfast_member::MemberConfig;
use holdfast_sim::world::traffic_of;

#[test]
fn new_cluster_with_a_late_member_serves_pools_and_accepts_changes() {
    let mut world = world(Setup { shared_settings: true, phones: true, ..Setup::default() });
    world.switch_off(MemberId(3));
    let mut world = connect(world);
    let first = owner(&world);
    assert_eq!(status(&mut world, first).cluster.level, level::LEVEL);
    world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
    let reply = change(&mut world, first, edit("target.t1", Some("5")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");

    world.restart(MemberId(3), false).expect("a start");
    world.run_until(TIMEOUT_MS, |world| all_use(world, 2)).expect("the late member follows");
    world.run_for_ms(2_000);
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}

/// Puts a connection with access rules before the general connection, for the same peers.
fn add_contractors(config: &mut MemberConfig) {
    let connections = &mut traffic_of(config).ike.connections;
    let (name, allow) = ("contractors".to_owned(), Some([].into()));
    connections.insert(
        0,
        connections[0].clone().with(|it| {
            it.name = name;
            it.allow = allow;
        }),
    );
}

#[test]
fn connection_refuses_its_peers_and_is_named_until_the_feature_level_can_enforce_it() {
    let members = [1, 2, 3].map(MemberId);
    let mut world = world(Setup { level_max: level::LARGE_GRANTS, ..Setup::default() });
    for id in members {
        world.edit(id, add_contractors);
        world.restart(id, false).expect("a restart");
    }
    let is_admitted = |world: &mut World| {
        world.run_for_ms(2_000);
        let now = world.now();
        world.peers_mut()[0].connect(now);
        world.run_for_ms(1_000);
        let at = owner(world);
        let is_named = problems(world, at).iter().any(|(what, _)| {
            what.contains("(contractors) are refused until the cluster is at feature level 17")
        });
        assert_ne!(is_named, world.peers()[0].is_connected());
        !is_named
    };
    assert!(!is_admitted(&mut world));
    for id in members {
        world.edit(id, |config| {
            add_contractors(config);
            config.level_max = u32::MAX;
        });
        world.restart(id, false).expect("a restart");
        world.run_for_ms(2_000);
    }
    assert!(is_admitted(&mut world));
}
