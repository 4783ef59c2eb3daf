//! Owner selection: health comes before preference, and neither makes the ownership flap.

use super::*;
use holdfast_member::{SuccessionPolicy, Takeback};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Timing;

/// Returns a simulated cluster with connected peers, in which member 1 is the owner (active node)
/// and all members are known to be healthy.
fn settled(succession: SuccessionPolicy) -> World {
    let mut world = connected(Setup { succession, ..Setup::default() });
    world.run_for_ms(1_500);
    assert_eq!(owner(&world), MemberId(1));
    world
}

fn policy(takeback: Takeback) -> SuccessionPolicy {
    let preference = vec![MemberId(1), MemberId(2), MemberId(3)];
    SuccessionPolicy { takeback, preference, hold_down_ms: 5_000, idle_ms: 2_000 }
}

/// Returns how often the simulated cluster's owner (active node) has changed since `start`.
fn moves(world: &World, start: Nanos) -> usize {
    world.checks().senders().iter().filter(|(at, _)| *at > start).count()
}

#[test]
fn an_owner_whose_port_goes_down_on_either_side_hands_over_at_once() {
    for side in Side::ALL {
        let mut world = settled(SuccessionPolicy::default());
        let (start, rekeys) = (world.now(), world.peers()[0].rekeys());
        world.set_port(MemberId(1), side, false);
        world.run_for_ms(1_000);
        assert_eq!(owner(&world), MemberId(2));
        let silence = world.peers()[0].longest_silence_ms(start, world.now());
        println!("{}: silent for {silence} ms", side.name());
        assert!(silence <= 15, "{}: silent for {silence} ms", side.name());
        assert_eq!(world.peers()[0].rekeys(), rekeys, "the numbers are exact all the same");
        assert_invariants(&mut world);
    }
}

/// Stalls one of the owner's workers, asserts that the ownership moves, and returns the outage in
/// milliseconds.
fn silence_of_a_stuck_worker(timing: Timing) -> u64 {
    let mut world = connected(Setup { workers: 2, timing, ..Setup::default() });
    world.run_for_ms(1_500);
    let (before, start) = (owner(&world), world.now());
    world.stall_worker(before, 1, true);
    world.run_for_ms(1_000);
    assert_ne!(owner(&world), before);
    let silence = world.peers()[0].longest_silence_ms(start, world.now());
    world.stall_worker(before, 1, false);
    world.run_for_ms(1_000);
    assert_invariants(&mut world);
    silence
}

#[test]
fn an_owner_with_a_stuck_worker_is_replaced_as_fast_as_a_dead_one() {
    for (timing, bound_ms) in [(Timing::DEFAULT, 45), (Timing::FAST, 23), (Timing::RELAXED, 250)] {
        let silence = silence_of_a_stuck_worker(timing);
        println!("silent for {silence} ms");
        assert!(silence <= bound_ms, "silent for {silence} ms, {timing:?}");
    }
}

#[test]
fn handover_skips_an_unhealthy_standby() {
    let mut world = settled(SuccessionPolicy::default());
    world.set_port(MemberId(2), Side::Outside, false);
    world.run_for_ms(50);
    world.set_port(MemberId(1), Side::Inside, false);
    world.run_for_ms(500);
    assert_eq!(owner(&world), MemberId(3));
    assert_invariants(&mut world);
}

#[test]
fn unhealthy_owner_hands_over_as_soon_as_a_standby_is_healthy() {
    let mut world = settled(SuccessionPolicy::default());
    for id in [2, 3] {
        world.set_port(MemberId(id), Side::Inside, false);
    }
    world.run_for_ms(50);
    world.kill(MemberId(1));
    world.run_for_ms(3_000);
    let unfit = owner(&world);
    let fit = MemberId(5 - unfit.0);
    let start = world.now();
    world.set_port(fit, Side::Inside, true);
    let took = world
        .run_until(TIMEOUT_MS, |world| world.owner() == Some(fit))
        .expect("the ownership moves");
    println!("after {} ms", took / 1_000_000);
    assert!(took <= 50_000_000, "after {took} ns");
    world.run_for_ms(500);
    assert!(world.peers()[0].first_answer_since(start).is_some());
    assert_invariants(&mut world);
}

#[test]
fn unhealthy_owner_stays_while_no_standby_is_healthier() {
    let mut world = settled(SuccessionPolicy::default());
    let start = world.now();
    for id in [2, 3, 1] {
        world.set_port(MemberId(id), Side::Inside, false);
    }
    world.run_for_ms(5_000);
    assert_eq!((owner(&world), moves(&world, start)), (MemberId(1), 0));
    assert_invariants(&mut world);
}

#[test]
fn management_network_failure_causes_no_split_brain_and_no_flapping() {
    let mut world = settled(policy(Takeback::Now));
    let start = world.now();
    world.isolate(MemberId(1));
    world.run_for_ms(1_000);
    let next = owner(&world);
    assert_ne!(next, MemberId(1));
    world.heal();
    world.run_for_ms(3_000);
    assert_eq!((owner(&world), moves(&world, start)), (next, 1), "not before the hold-down time");
    assert_invariants(&mut world);
}

/// Kills and restarts member 1 of a simulated cluster, with or without traffic, and returns the
/// owner (active node) `ms` later.
fn owner_after_return(takeback: Takeback, idle: bool, ms: u64) -> MemberId {
    let mut world = settled(policy(takeback));
    world.kill(MemberId(1));
    world.run_for_ms(500);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, (!idle).then_some(1_000));
    world.restart(MemberId(1), true).unwrap();
    world.run_for_ms(ms);
    assert_invariants(&mut world);
    owner(&world)
}

#[test]
fn recovered_member_stays_standby_if_failback_is_disabled() {
    assert_eq!(owner_after_return(Takeback::Never, true, 30_000), MemberId(2));
}

#[test]
fn immediate_failback_mode_returns_to_the_preferred_node_after_the_hold_down_time() {
    assert_eq!(owner_after_return(Takeback::Now, false, 4_900), MemberId(2));
    assert_eq!(owner_after_return(Takeback::Now, false, 8_000), MemberId(1));
}

#[test]
fn idle_failback_mode_returns_to_the_preferred_node_only_when_there_is_no_traffic() {
    assert_eq!(owner_after_return(Takeback::Idle, false, 30_000), MemberId(2));
    assert_eq!(owner_after_return(Takeback::Idle, true, 4_900), MemberId(2));
    assert_eq!(owner_after_return(Takeback::Idle, true, 12_000), MemberId(1));
}

#[test]
fn owner_preference_overrides_the_order_of_member_ids() {
    let preference = vec![MemberId(3)];
    let policy = SuccessionPolicy { preference, ..policy(Takeback::Now) };
    let mut world = settled(policy);
    world.run_for_ms(8_000);
    assert_eq!(owner(&world), MemberId(3), "the first owner was elected by chance of its rank");
    world.set_port(MemberId(3), Side::Outside, false);
    world.run_for_ms(500);
    assert_eq!(owner(&world), MemberId(1), "unlisted members follow in ID order");
    assert_invariants(&mut world);
}

#[test]
fn flapping_port_causes_only_one_failover() {
    for takeback in [Takeback::Never, Takeback::Idle, Takeback::Now] {
        let mut world = settled(policy(takeback));
        let start = world.now();
        for _ in 0..40 {
            for up in [false, true] {
                world.set_port(MemberId(1), Side::Outside, up);
                world.run_for_ms(400);
            }
        }
        assert_eq!(moves(&world, start), 1, "{takeback:?}");
        assert_eq!(owner(&world), MemberId(2));
        assert_invariants(&mut world);
    }
}

#[test]
fn failback_to_the_preferred_member_loses_no_packet() {
    let mut world = settled(policy(Takeback::Now));
    world.set_port(MemberId(1), Side::Outside, false);
    world.run_for_ms(500);
    world.set_port(MemberId(1), Side::Outside, true);
    world.run_for_ms(1_000);
    let lost = |world: &World| world.peers()[0].requests() - world.peers()[0].answers();
    let (before, start) = (lost(&world), world.now());
    world
        .run_until(TIMEOUT_MS, |world| world.owner() == Some(MemberId(1)))
        .expect("the ownership fails back");
    world.run_for_ms(500);
    assert!(lost(&world) <= before + 1, "at most one packet in flight is lost");
    assert!(world.peers()[0].longest_silence_ms(start, world.now()) <= 10);
    assert_invariants(&mut world);
}
