//! Cluster topologies: a single member, two members with a witness, three members and five members.

use super::{ask, assert_invariants, connected, owner, seeds, takeover_ms};
use holdfast_api::{FailureKind, Role};
use holdfast_cluster::MemberId;
use holdfast_member::{OperatorReply, OperatorRequest};
use holdfast_sim::world::{Setup, World};

const WITNESS: MemberId = MemberId(3);

fn pair_with_witness(seed: u64) -> Setup {
    Setup { seed, members: 3, witnesses: 1, ..Setup::default() }
}

#[test]
fn every_redundant_topology_fails_over_when_its_owner_is_killed() {
    for seed in seeds(8) {
        let shapes = [
            pair_with_witness(seed),
            Setup { seed, ..Setup::default() },
            Setup { seed, members: 5, ..Setup::default() },
            Setup { seed, members: 5, witnesses: 2, ..Setup::default() },
        ];
        for setup in shapes {
            let witnesses = setup.members - setup.witnesses + 1..=setup.members;
            let mut world = connected(setup);
            let before = owner(&world);
            world.kill(before);
            let took_ms = takeover_ms(&mut world, before);
            assert!(took_ms <= 50, "seed {seed}: {took_ms} ms");
            assert!(!witnesses.contains(&owner(&world).0), "seed {seed}: a witness owns");
            world.run_for_ms(500);
            assert_invariants(&mut world);
        }
    }
}

#[test]
fn single_member_restarts_in_a_new_term_even_with_a_slow_disk() {
    for sync_us in [100, 5_000, 60_000, 200_000] {
        let setup = Setup { members: 1, sync_us, ..Setup::default() };
        let mut world = connected(setup);
        for power_loss in [false, true] {
            let before = world.now();
            world.kill(MemberId(1));
            world.run_for_ms(300);
            world.restart(MemberId(1), power_loss).unwrap();
            let served = |world: &World| world.peers()[0].was_answered_since(before);
            world.run_until(20_000, served).expect("the cluster serves again");
        }
        assert_invariants(&mut world);
    }
}

#[test]
fn two_members_with_a_witness_survive_repeated_failovers() {
    for seed in seeds(8) {
        let mut world = connected(pair_with_witness(seed));
        for _ in 0..4 {
            let before = owner(&world);
            world.kill(before);
            takeover_ms(&mut world, before);
            assert_ne!(owner(&world), WITNESS, "seed {seed}");
            world.restart(before, true).unwrap();
            world.run_for_ms(500);
        }
        assert_invariants(&mut world);
    }
}

#[test]
fn witness_reports_its_role_and_a_handover_to_it_is_refused() {
    let mut world = connected(pair_with_witness(1));
    world.run_for_ms(200);
    let OperatorReply::Status(status) = ask(&mut world, WITNESS, OperatorRequest::STATUS) else {
        panic!("a status");
    };
    assert_eq!(status.facts.role(), Role::Witness);
    assert_eq!(status.problems, []);
    let before = owner(&world);
    let request = OperatorRequest::handover(Some(WITNESS));
    let OperatorReply::Refused(refused) = ask(&mut world, before, request) else {
        panic!("a refusal");
    };
    assert_eq!(refused.kind(), FailureKind::Degraded);
    assert!(refused.message.contains("is a witness"), "{}", refused.message);
    assert_eq!(owner(&world), before);
}

#[test]
fn sa_is_not_failover_ready_while_only_the_owner_and_the_witness_run() {
    let mut world = connected(pair_with_witness(2));
    let before = owner(&world);
    let other = MemberId(3 - before.0);
    world.kill(other);
    world.run_for_ms(500);
    let OperatorReply::Status(status) = ask(&mut world, before, OperatorRequest::STATUS) else {
        panic!("a status");
    };
    let sa = &status.facts.child_sas[0];
    assert!(!sa.takeover_ready, "{sa:?}");
}
