//! `holdfast status` is OK only if the cluster would survive the loss of any one machine
//! (invariant 8), whichever member is asked.

use super::*;
use holdfast_member::Resources;
use holdfast_sim::world::{Damage, Directions, Impairment, Network};

const ONE: MemberId = MemberId(1);
const TWO: MemberId = MemberId(2);
const THREE: MemberId = MemberId(3);

fn healthy(setup: Setup) -> World {
    let mut world = connected(setup);
    world.run_for_ms(1_500);
    assert_eq!(owner(&world), ONE);
    assert_all_ok(&mut world);
    world
}

fn ids(world: &World) -> Vec<MemberId> {
    world.nodes().map(|(id, _)| id).collect()
}

fn assert_all_ok(world: &mut World) {
    for id in ids(world) {
        assert_eq!(problems(world, id), [], "member {id}");
    }
}

/// Asserts that each of `members` reports a problem that contains `text`.
fn assert_reported(world: &mut World, members: &[MemberId], text: &str) {
    for id in members {
        let problems = problems(world, *id);
        assert!(problems.iter().any(|(what, _)| what.contains(text)), "member {id}: {problems:?}");
    }
}

/// Returns the members that may be stopped, according to the member `asked`.
fn stoppable(world: &mut World, asked: MemberId) -> Vec<MemberId> {
    let members = status(world, asked).cluster.members.into_iter();
    members.filter(|it| it.stop_obstacle.is_none()).map(|it| it.id).collect()
}

#[test]
fn cluster_of_one_is_ok_and_says_that_it_has_no_redundancy() {
    let mut world = healthy(Setup { members: 1, ..Setup::default() });
    let reply = status(&mut world, ONE);
    assert!(reply.notices.iter().any(|it| it.what.contains("no redundancy")), "{reply:?}");
    assert_eq!((reply.facts.child_sas_ready, stoppable(&mut world, ONE)), (0, vec![ONE]));
}

#[test]
fn two_members_are_degraded_and_promise_no_failover() {
    let mut world = connected(Setup { members: 2, ..Setup::default() });
    world.run_for_ms(1_500);
    for id in [ONE, TWO] {
        let reply = status(&mut world, id);
        let [problem] = &reply.problems[..] else { panic!("{:?}", reply.problems) };
        assert!(problem.what.contains("an automatic failover is not"), "{problem:?}");
        assert!(["cluster promote", "witness"].iter().all(|fix| problem.next_action.contains(fix)));
        assert_eq!(reply.facts.child_sas_ready, 0);
        assert!(reply.cluster.members.iter().all(|member| !member.is_successor));
    }
}

#[test]
fn standbys_that_cannot_reach_each_other_are_not_ready() {
    for witnesses in [0, 1] {
        let mut world = healthy(Setup { witnesses, ..Setup::default() });
        assert_eq!(stoppable(&mut world, THREE), [ONE, TWO, THREE]);
        world.cut(TWO, THREE);
        world.run_for_ms(2_000);
        let reason = "it has no majority without member 1, because it does not reach member";
        assert_reported(&mut world, &[ONE, TWO], reason);
        assert_reported(&mut world, &[THREE], "no standby is ready to take over");
        for id in [ONE, TWO, THREE] {
            assert_eq!(status(&mut world, id).facts.child_sas_ready, 0);
            assert_eq!(stoppable(&mut world, id), [TWO, THREE]);
        }
        world.heal();
        world.run_for_ms(2_000);
        assert_all_ok(&mut world);
    }
}

#[test]
fn standby_that_receives_heartbeats_but_no_large_entries_is_not_part_of_a_majority() {
    let mut world = healthy(Setup::default());
    let narrow = Impairment { damage: Damage::LargerThan(500), directions: Directions::Receiving };
    world.impair(THREE, Network::Management, Some(narrow));
    let now = world.now();
    world.peers_mut()[0].rekey_ike(now);
    world.run_for_ms(3_000);
    assert_reported(&mut world, &[ONE, TWO, THREE], "because member 3 is behind the leader's log");
    assert_eq!(status(&mut world, ONE).cluster.successors_ready, Some(0));
    assert_eq!(stoppable(&mut world, TWO), [THREE]);
}

#[test]
fn witness_with_a_stalled_disk_is_reported_although_the_log_is_idle() {
    let mut world = healthy(Setup { witnesses: 1, ..Setup::default() });
    world.set_resources(THREE, Resources { idle_disk_stalled: true, ..Resources::default() });
    world.run_for_ms(600);
    assert_reported(&mut world, &[ONE, TWO, THREE], "because member 3 is unhealthy: its disk");
}

#[test]
fn witness_on_a_standbys_machine_makes_the_cluster_degraded() {
    let mut world = healthy(Setup { witnesses: 1, ..Setup::default() });
    world.renumber(THREE, "10.99.0.2:7010".to_owned()).unwrap();
    world.run_for_ms(2_000);
    assert_reported(&mut world, &[ONE, TWO, THREE], "members 2 and 3 share a machine");
    assert_eq!(status(&mut world, ONE).cluster.successors_ready, Some(1), "the owner may fail");
    world.renumber(THREE, "10.99.0.9:7000".to_owned()).unwrap();
    world.run_for_ms(2_000);
    assert_all_ok(&mut world);
}

#[test]
fn either_member_of_a_pair_may_be_stopped_only_while_the_other_could_serve() {
    let mut world = connected(Setup { members: 2, ..Setup::default() });
    world.run_for_ms(1_500);
    assert_eq!([ONE, TWO].map(|asked| stoppable(&mut world, asked)), [[ONE, TWO]; 2]);
    world.kill(TWO);
    world.run_for_ms(500);
    assert_eq!(stoppable(&mut world, ONE), [TWO]);
}

#[test]
fn one_full_member_with_two_witnesses_is_degraded() {
    let mut world = connected(Setup { witnesses: 2, ..Setup::default() });
    world.run_for_ms(1_500);
    assert_reported(&mut world, &[ONE, TWO, THREE], "only one full member");
}

#[test]
fn witness_reports_a_network_that_has_failed_for_all_members() {
    let mut world = healthy(Setup { witnesses: 1, ..Setup::default() });
    for id in [ONE, TWO] {
        world.impair(id, Network::Outside, Some(Impairment::DEAD));
    }
    world.run_for_ms(4_500);
    let what = "no member gets a reply to its probes on the outside network";
    assert_reported(&mut world, &[ONE, TWO, THREE], what);
    let at_standby = problems(&mut world, TWO);
    assert_eq!(at_standby.iter().filter(|(it, _)| it.contains(what)).count(), 1);
}

#[test]
fn witness_reports_that_the_owner_cannot_reach_a_target() {
    let mut world = healthy(Setup { witnesses: 1, ..Setup::default() });
    world.target_mut(1).unwrap().on = false;
    world.run_for_ms(4_500);
    assert_reported(&mut world, &[THREE], "the owner reports: target t");
    world.target_mut(1).unwrap().on = true;
    world.run_for_ms(3_000);
    assert_all_ok(&mut world);
}

#[test]
fn peer_that_is_down_during_a_failover_is_only_a_notice() {
    let mut world = healthy(exempt());
    world.peers_mut()[0].set_silent(true);
    world.set_peer_plugged(0, false);
    world.restart(ONE, true).unwrap();
    world.run_for_ms(2_000);
    let mut is_noticed = false;
    for _ in 0..20 {
        world.run_for_ms(1_000);
        assert_all_ok(&mut world);
        let at = owner(&world);
        let notices = status(&mut world, at).notices;
        is_noticed |= notices.iter().any(|it| it.what.contains("rekeyed after the failover"));
    }
    assert!(is_noticed);
}
