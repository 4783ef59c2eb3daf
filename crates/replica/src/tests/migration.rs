//! Tests of the floor: older members are refused, and older states are migrated.

use super::{ONE, THREE, TWO, drain, others, settled};
use crate::ProposeError;
use crate::testing::{Conditions, Network};
use holdfast_cluster::level::{FLOOR, LEVEL};
use holdfast_cluster::{Command, MemberCommand, MemberId};

/// Returns a stopped cluster with the data of a release from before the marks.
fn old_cluster() -> Network {
    let (mut network, _) = settled(1, Conditions::default());
    network.members().into_iter().for_each(|id| network.stop_with_horizons(id));
    network
}

fn start(network: &mut Network, id: MemberId, level_max: u32) {
    network.conditions_mut().level_max = level_max;
    network.start(id);
}

fn level(network: &Network, id: MemberId) -> u32 {
    network.replica(id).unwrap().state().membership().level()
}

fn too_old(network: &Network, id: MemberId) -> Vec<(MemberId, u32)> {
    network.replica(id).unwrap().too_old_members().collect()
}

fn leader(network: &Network) -> MemberId {
    network.replica(ONE).unwrap().leader().expect("a leader")
}

#[test]
fn member_below_the_floor_is_refused_until_it_is_upgraded() {
    let (mut network, owner) = settled(1, Conditions::default());
    let old = others(&network, owner)[0];
    network.crash(old);
    start(&mut network, old, FLOOR - 1);
    network.run_for_ms(500);
    assert_eq!(too_old(&network, owner), [(old, FLOOR - 1)]);
    assert!(!network.replica(owner).unwrap().is_active(old));

    network.crash(old);
    start(&mut network, old, LEVEL);
    network.run_for_ms(500);
    assert_eq!(too_old(&network, owner), []);
    assert!(network.replica(owner).unwrap().is_registered_and_active(old));
}

#[test]
fn majority_does_not_migrate_past_an_older_member() {
    let mut network = old_cluster();
    [ONE, TWO].into_iter().for_each(|id| start(&mut network, id, LEVEL));
    start(&mut network, THREE, FLOOR - 1);
    network.run_for_ms(3_000);

    assert!([ONE, TWO].iter().all(|id| network.replica(*id).unwrap().is_held_below_floor()));
    assert_eq!(network.owner(), None);
    assert_eq!(network.replica(leader(&network)).unwrap().level_held_back(), None);

    network.crash(THREE);
    start(&mut network, THREE, LEVEL);
    let owner = network.run_until_owned();
    network.run_for_ms(500);
    assert!(network.replica(owner).unwrap().is_migrated());
}

#[test]
fn refusal_ends_with_the_connection_to_the_older_process() {
    let (mut network, owner) = settled(1, Conditions::default());
    let old = others(&network, owner)[0];
    network.crash(old);
    start(&mut network, old, FLOOR - 1);
    network.run_for_ms(500);

    network.crash(old);
    network.with_replica(owner, |replica, now| replica.peer_down(now, old));
    assert_eq!(too_old(&network, owner), []);
}

#[test]
fn majority_migrates_only_on_command_and_leaves_the_next_level_to_all_members() {
    let mut network = old_cluster();
    [ONE, TWO].into_iter().for_each(|id| network.start(id));
    network.run_for_ms(3_000);
    let leader = leader(&network);
    assert_eq!(network.replica(leader).unwrap().level_held_back(), Some(FLOOR));

    network.propose(leader, &Command::Members(MemberCommand::RaiseLevel(FLOOR))).unwrap();
    let owner = network.run_until_owned();
    network.run_for_ms(500);
    assert!(network.replica(owner).unwrap().is_migrated());
    assert_eq!(level(&network, owner), FLOOR);

    network.start(THREE);
    network.run_for_ms(500);
    assert!(network.replica(THREE).unwrap().is_migrated());
    assert_eq!(level(&network, THREE), LEVEL);
}

#[test]
fn held_upgrade_writes_nothing_below_the_floor_until_it_is_finalized() {
    let mut network = old_cluster();
    network.conditions_mut().manual_level_raise = true;
    network.members().into_iter().for_each(|id| network.start(id));
    network.run_for_ms(3_000);
    let leader = leader(&network);
    assert!(network.replica(leader).unwrap().is_held_below_floor());
    assert_eq!(network.owner(), None);
    assert_eq!(network.propose(leader, &drain(1)), Err(ProposeError::BelowFloor));

    network.propose(leader, &Command::Members(MemberCommand::RaiseLevel(LEVEL))).unwrap();
    let owner = network.run_until_owned();
    network.run_for_ms(100);
    assert!(network.replica(owner).unwrap().is_migrated());
}
