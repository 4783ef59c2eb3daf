//! Restarts of the only voter, which keeps its keys if its memory proves that this is safe.

use super::*;
use holdfast_cluster::Mutation;
use holdfast_ike::testing::RekeyRefusal;
use holdfast_ipsec::Spi;
use std::collections::BTreeSet;

fn single() -> Setup {
    Setup { members: 1, peers: 3, ..Setup::default() }
}

fn serving(setup: Setup) -> (World, MemberId) {
    let mut world = connected(setup);
    world.record_outside();
    world.run_for_ms(500);
    let id = owner(&world);
    (world, id)
}

fn sas(world: &World) -> BTreeSet<Spi> {
    let state = world.node(owner(world)).unwrap().member().state();
    state.children().map(|it| it.parameters.inbound_spi).collect()
}

fn retirements(world: &World) -> usize {
    count(world, |event| matches!(event, MemberEvent::KeysSpent { .. }))
}

fn set_traffic(world: &mut World, interval_us: Option<u64>) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, interval_us));
}

/// Restarts a member while the peers are silent, so that no new packet moves the replay windows.
fn restart(world: &mut World, id: MemberId, power_loss: bool) {
    set_traffic(world, None);
    world.kill(id);
    world.restart(id, power_loss).unwrap();
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    world.run_for_ms(20);
}

/// Replays all packets, and returns whether every peer's new packets are answered afterwards.
fn replay_and_resume(world: &mut World) -> bool {
    world.replay_everything();
    world.run_for_ms(20);
    set_traffic(world, Some(1_000));
    let now = world.now();
    let is_served = |world: &World| world.peers().iter().all(|it| it.was_answered_since(now));
    let served = world.run_until(TIMEOUT_MS, is_served);
    world.run_for_ms(200);
    served.is_some()
}

#[track_caller]
fn assert_continues(world: &mut World, before: &BTreeSet<Spi>) {
    assert!(replay_and_resume(world));
    assert_eq!((retirements(world), &sas(world)), (0, before));
    assert_invariants(world);
}

#[track_caller]
fn assert_detects(world: &mut World, violation: &str) {
    let violations = world.final_violations();
    let is_found = violations.iter().any(|it| it.to_string().contains(violation));
    assert!(is_found, "{:?}", violations.first());
}

#[test]
fn single_member_keeps_its_sas_through_restarts_and_accepts_no_replay() {
    for seed in seeds(8) {
        let (mut world, id) = serving(Setup { seed, esn: seed % 2 == 0, workers: 2, ..single() });
        let before = sas(&world);
        // Of several processes in a row, only the last receives a packet.
        for times in 1..=3 {
            (0..times).for_each(|_| restart(&mut world, id, false));
            assert_continues(&mut world, &before);
        }
    }
}

#[test]
fn single_member_keeps_its_sas_through_crashes_at_every_moment_of_its_start() {
    let (mut world, id) = serving(single());
    let before = sas(&world);
    set_traffic(&mut world, None);
    let leads = |world: &World| testing::replica(world.node(id).unwrap().member()).is_leader();
    for after_us in (0..).step_by(100) {
        world.restart(id, false).unwrap();
        world.restart(id, false).unwrap();
        world.run_until(TIMEOUT_MS, leads).expect("an election");
        world.run_for_us(after_us);
        if world.owner().is_some() {
            break;
        }
        assert!(after_us < 100_000, "the member does not take over");
    }
    assert_continues(&mut world, &before);
}

#[test]
fn single_member_keeps_its_sas_with_another_number_of_workers() {
    let (mut world, id) = serving(Setup { workers: 4, ..single() });
    let before = sas(&world);
    world.edit(id, |config| {
        let traffic = config.traffic.as_mut().unwrap();
        (traffic.workers, traffic.ike.workers) = (1, 1);
    });
    restart(&mut world, id, false);
    assert_continues(&mut world, &before);
}

#[test]
fn owner_of_a_pair_keeps_its_sas_and_passes_the_kept_marks_to_its_successor() {
    let (mut world, _) = serving(Setup { members: 2, ..single() });
    let before = sas(&world);
    for _ in 0..3 {
        let id = owner(&world);
        restart(&mut world, id, false);
        world.run_for_ms(1_000);
        ask(&mut world, id, OperatorRequest::handover(None));
        run_until_replaced(&mut world, id);
        assert_continues(&mut world, &before);
    }
}

#[test]
fn power_loss_or_missing_memory_retires_the_keys_only_once() {
    for power_loss in [true, false] {
        let (mut world, id) = serving(single());
        if !power_loss {
            world.discard_restart_memory(id);
        }
        for power_loss in [power_loss, false] {
            restart(&mut world, id, power_loss);
            assert!(replay_and_resume(&mut world));
            assert_eq!(retirements(&world), 1);
        }
        assert_invariants(&mut world);
    }
}

fn after_restored_disk(mutation: Option<Mutation>) -> World {
    // With small grants, the copy soon lacks numbers that were used under the same owner.
    let (mut world, id) = serving(Setup { mutation, small_numbers: true, ..single() });
    let copy = world.copy_disk(id);
    world.run_for_ms(3_000);
    world.kill(id);
    world.restore_disk(id, copy);
    restart(&mut world, id, false);
    assert!(replay_and_resume(&mut world) || mutation.is_some());
    world
}

#[test]
fn restored_disk_retires_the_keys_although_the_memory_is_kept() {
    let mut world = after_restored_disk(None);
    assert_eq!(retirements(&world), 1);
    assert_invariants(&mut world);
    assert_detects(&mut after_restored_disk(Some(Mutation::RestartLogUnchecked)), "NumberTwice");
}

fn after_process_without_the_memory(mutation: Option<Mutation>) -> World {
    let (mut world, id) = serving(Setup { mutation, ..single() });
    world.start_next_by_hand(id);
    for _ in 0..2 {
        restart(&mut world, id, false);
        assert!(replay_and_resume(&mut world));
    }
    world
}

#[test]
fn owner_that_ran_without_the_kept_memory_makes_the_next_process_retire_the_keys() {
    let mut world = after_process_without_the_memory(None);
    assert_eq!(retirements(&world), 2);
    assert_invariants(&mut world);
    let mutation = Some(Mutation::RestartIgnoresLaterOwner);
    assert_detects(&mut after_process_without_the_memory(mutation), "DeliveredTwice");
}

#[test]
fn simulator_detects_a_replay_if_a_restart_keeps_the_keys_without_the_marks() {
    let (mut world, id) =
        serving(Setup { mutation: Some(Mutation::RestartWithoutMarks), ..single() });
    restart(&mut world, id, false);
    replay_and_resume(&mut world);
    assert_detects(&mut world, "DeliveredTwice");
}

#[test]
fn thousand_clients_that_refuse_rekeys_are_served_again_after_a_restart() {
    let (mut world, id) = serving(Setup { swarm_peers: 1_000, ..single() });
    world.connect_swarm(1_000, 200_000).expect("all clients connect");
    world.change_swarm(|peer| peer.refuse_rekeys(RekeyRefusal::IsSilent));
    world.run_for_ms(400);
    let (before, killed) = (sas(&world), world.now());
    restart(&mut world, id, false);
    world.replay_recorded();
    world.run_for_ms(400);
    assert!(world.swarm().iter().all(|peer| peer.was_answered_since(killed)));
    assert_continues(&mut world, &before);
}

#[test]
fn nat_flows_survive_restarts_of_the_only_voter_while_only_the_server_sends() {
    for members in [1, 2] {
        let (mut world, first) = serving(Setup { members, ..Setup::with_source_nat() });
        let since = world.now();
        world.peers_mut().iter_mut().for_each(Peer::new_flows);
        world.run_for_ms(100);
        set_traffic(&mut world, None);
        let flows = world.nat_flows(since);
        assert!(flows.len() >= 3 * 64);
        // The successor must save mappings that never change under it.
        if members == 2 {
            ask(&mut world, first, OperatorRequest::handover(None));
            run_until_replaced(&mut world, first);
            world.run_for_ms(500);
        }
        let id = owner(&world);
        for _ in 0..2 {
            restart(&mut world, id, false);
            assert_eq!(world.broken_nat_flows(&flows), 0);
        }
        assert_invariants(&mut world);
    }
}
