//! Disk rollbacks, and a cluster-wide power loss, which members cannot distinguish from a rollback.

use super::*;
use holdfast_cluster::Mutation;
use holdfast_sim::world::Disk;
use std::collections::BTreeMap;

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

fn switch_off(world: &mut World) -> BTreeMap<MemberId, Disk> {
    MEMBERS.into_iter().for_each(|id| world.kill(id));
    MEMBERS.into_iter().map(|id| (id, world.copy_disk(id))).collect()
}

fn switch_on(world: &mut World, power_loss: bool) {
    MEMBERS.into_iter().for_each(|id| world.restart(id, power_loss).unwrap());
}

/// Waits until every simulated peer has a reply to a request sent from now on, and returns the
/// elapsed milliseconds.
fn served_after_ms(world: &mut World) -> u64 {
    let start = world.now();
    let served = |world: &World| world.peers().iter().all(|peer| peer.was_answered_since(start));
    let ns = world.run_until(TIMEOUT_MS, served);
    if ns.is_none() {
        assert_invariants(world);
    }
    ns.expect("every peer is answered") / 1_000_000
}

fn policies(mut play: impl FnMut(Setup)) {
    use TakeoverPolicy::{Reestablish, Renew, Strict, Sync};
    for (seed, policy) in (1..).zip([Renew, Strict, Sync, Reestablish]) {
        for esn in [false, true] {
            play(Setup { seed, policy, esn, peers: 3, ..Setup::default() });
        }
    }
}

#[test]
fn cluster_wide_power_loss_rekeys_every_tunnel_and_reuses_no_sequence_number() {
    policies(|setup| {
        let negotiates = setup.policy == TakeoverPolicy::Reestablish;
        let mut world = connected(setup);
        world.run_for_ms(700);
        let before: Vec<_> = world.peers().iter().map(Peer::sending).collect();
        switch_off(&mut world);
        world.run_for_ms(50);
        switch_on(&mut world, true);
        let ms = served_after_ms(&mut world);
        assert!(ms <= if negotiates { 1_500 } else { 500 }, "served after {ms} ms");
        world.run_for_ms(2_000);
        for (peer, before) in world.peers().iter().zip(before) {
            assert_ne!(peer.sending(), before, "no key of before is used");
        }
        world.replay_everything();
        world.run_for_ms(100);
        assert_invariants(&mut world);
    });
}

#[test]
fn repeatedly_restoring_all_members_from_backup_reuses_no_sequence_number() {
    policies(|setup| {
        let mut world = connected(setup);
        world.run_for_ms(300);
        let copies = switch_off(&mut world);
        switch_on(&mut world, false);
        served_after_ms(&mut world);
        for _ in 0..3 {
            world.run_for_ms(1_000);
            switch_off(&mut world);
            for (id, copy) in &copies {
                world.restore_disk(*id, copy.clone());
            }
            switch_on(&mut world, false);
            let ms = served_after_ms(&mut world);
            println!("served after {ms} ms");
            world.replay_everything();
        }
        world.run_for_ms(2_000);
        assert_invariants(&mut world);
    });
}

#[test]
fn simulator_detects_nonce_reuse_if_a_leader_trusts_a_restored_log() {
    // Use a policy that does not rekey, so that the disk copies still hold the keys in use.
    let (mutation, policy) = (Some(Mutation::ContinuityAssumed), TakeoverPolicy::Strict);
    let mut world = connected(Setup { mutation, policy, ..Setup::default() });
    world.run_for_ms(300);
    let copies = switch_off(&mut world);
    switch_on(&mut world, false);
    served_after_ms(&mut world);
    world.run_for_ms(1_000);
    switch_off(&mut world);
    copies.into_iter().for_each(|(id, copy)| world.restore_disk(id, copy));
    switch_on(&mut world, false);
    world.run_for_ms(3_000);
    let violations = world.final_violations();
    let twice = |it: &holdfast_sim::world::Violation| it.to_string().contains("NumberTwice");
    assert!(violations.iter().any(twice), "{violations:?}");
}

#[test]
fn election_with_a_rolled_back_voter_reuses_no_sequence_number() {
    for seed in seeds(6) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        world.run_for_ms(300);
        let owner = owner(&world);
        let [back, behind] = MEMBERS.into_iter().filter(|id| *id != owner).collect::<Vec<_>>()[..]
        else {
            panic!("three members")
        };
        let copy = world.copy_disk(back);
        // Isolate one standby for a while, so that new grants reach only two disks.
        world.isolate(behind);
        world.run_for_ms(1_000);
        world.kill(owner);
        world.kill(back);
        world.restore_disk(back, copy);
        world.heal();
        world.restart(back, false).unwrap();
        served_after_ms(&mut world);
        world.run_for_ms(1_000);
        assert_invariants(&mut world);
    }
}

#[test]
fn member_with_entries_that_the_majority_lost_adopts_the_majoritys_log() {
    for seed in seeds(6) {
        // With small grants, the traffic needs log entries all the time.
        let mut world = connected(Setup { seed, small_numbers: true, ..Setup::default() });
        world.run_for_ms(300);
        let first = owner(&world);
        let others: Vec<MemberId> = MEMBERS.into_iter().filter(|id| *id != first).collect();
        let (back, behind) = (others[0], others[1]);
        let copy = world.copy_disk(back);
        world.isolate(behind);
        world.run_for_ms(1_000);
        let applied = |world: &World, id| world.node(id).unwrap().member().state().applied();
        assert!(applied(&world, behind) < applied(&world, first), "seed {seed}: only two have it");
        world.kill(first);
        world.kill(back);
        world.restore_disk(back, copy);
        world.heal();
        world.restart(back, false).unwrap();
        served_after_ms(&mut world);
        world.restart(first, false).unwrap();
        world.run_for_ms(2_000);
        // The restarted member votes again: without it there would be no majority.
        let last = owner(&world);
        world.kill(last);
        takeover_ms(&mut world, last);
        served_after_ms(&mut world);
        assert_invariants(&mut world);
    }
}

#[test]
fn failover_does_not_invalidate_child_sa_keys_once_a_restarted_node_has_caught_up() {
    let mut world = connected(Setup::default());
    world.run_for_ms(300);
    for _ in 0..4 {
        let owner = owner(&world);
        world.kill(owner);
        takeover_ms(&mut world, owner);
        world.restart(owner, true).unwrap();
        world.run_for_ms(500);
    }
    assert_eq!(count(&world, |event| matches!(event, MemberEvent::KeysSpent { .. })), 0);
    assert_invariants(&mut world);
}
