//! Tests of fast failover after a proven crash of the owner. The simulated network panics if two
//! leases are valid after any step.

use super::{ONE, THREE, TWO, drain, others, settled};
use crate::testing::{Conditions, Network, Prng};
use holdfast_cluster::MemberId;

/// The time that the crash monitor needs to detect a dead process and deliver its report.
const REPORT_US: u64 = 300;

fn report_crash(network: &mut Network, to: MemberId, dead: MemberId, process: u64) {
    network.with_replica(to, |replica, now| replica.process_died(now, dead, process));
}

fn process_of(network: &Network, id: MemberId) -> u64 {
    network.replica(id).expect("the member is running").process()
}

/// Crashes the active node and reports that to the members in `informed`. Returns the successor and the
/// failover time in microseconds.
fn replaced(network: &mut Network, owner: MemberId, informed: &[MemberId]) -> (MemberId, u64) {
    let process = process_of(network, owner);
    network.crash(owner);
    let crashed_ns = network.now_ns();
    network.run_for_us(REPORT_US);
    informed.iter().for_each(|id| report_crash(network, *id, owner, process));
    let next = network.run_until_owned();
    (next, (network.now_ns() - crashed_ns) / 1_000)
}

#[test]
fn first_standby_takes_over_within_4_ms_when_notified_that_the_leader_crashed() {
    let mut outages_us = Vec::new();
    for seed in 0..300 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let term = network.replica(owner).unwrap().term();
        let informed = others(&network, owner);
        let (next, us) = replaced(&mut network, owner, &informed);
        assert_eq!(next, informed[0], "seed {seed}: the first that is left");
        assert_eq!(network.replica(next).unwrap().term(), term + 1, "seed {seed}: split votes");
        outages_us.push(us);
    }
    outages_us.sort_unstable();
    println!("median {} us, worst {} us", outages_us[150], outages_us[299]);
    assert!(outages_us[299] <= 4_000, "two round trips, two syncs: {} us", outages_us[299]);
}

#[test]
fn fast_failover_works_if_only_the_first_standby_is_notified_of_the_leaders_crash() {
    for seed in 0..100 {
        let mut network = Network::new(5, seed, Conditions::default());
        let owner = network.run_until_owned();
        network.run_for_us(100_000 + seed * 7_919 % 50_000);
        let first = others(&network, owner)[0];
        let (next, us) = replaced(&mut network, owner, &[first]);
        assert_eq!(next, first, "seed {seed}");
        assert!(us <= 4_000, "seed {seed}: who is asked learns why: {us} us");
    }
}

#[test]
fn second_standby_takes_over_on_a_leader_crash_notification_if_the_first_is_down() {
    for seed in 0..100 {
        let mut network = Network::new(5, seed, Conditions::default());
        let owner = network.run_until_owned();
        network.run_for_us(100_000 + seed * 7_919 % 50_000);
        let informed = others(&network, owner);
        network.crash(informed[0]);
        let (next, us) = replaced(&mut network, owner, &informed[1..]);
        assert_eq!(next, informed[1], "seed {seed}");
        assert!(us <= 15_000, "seed {seed}: a place is two ticks: {us} us");
    }
}

#[test]
fn crash_notification_about_an_earlier_leader_process_does_not_change_the_failover_time() {
    for seed in 0..100 {
        let (mut network, owner) = settled(seed, Conditions::default());
        // Report the death of an earlier process. Such reports can arrive late and repeatedly.
        for id in others(&network, owner) {
            report_crash(&mut network, id, owner, 1_000_000);
        }
        let (_, us) = replaced(&mut network, owner, &[]);
        assert!((20_000..=38_000).contains(&us), "seed {seed}: {us} us");
    }
}

#[test]
fn crash_notification_about_an_earlier_process_does_not_depose_a_restarted_leader() {
    for seed in 0..100 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let before = process_of(&network, owner);
        network.crash(owner);
        network.start(owner);
        network.run_until_owned();
        network.run_for_ms(50);
        let next = network.run_until_owned();
        if next != owner {
            let handed = network.with_replica(next, |replica, now| replica.transfer_to(now, owner));
            handed.expect("the member is running").expect("a transfer");
            network.run_until("handed over", 100, |network| network.owner() == Some(owner));
        }
        let term = network.replica(owner).unwrap().term();
        for _ in 0..5 {
            for id in others(&network, owner) {
                report_crash(&mut network, id, owner, before);
            }
            network.run_for_ms(7);
        }
        assert_eq!(network.replica(owner).unwrap().term(), term, "seed {seed}: it goes on");
    }
}

#[test]
fn running_member_that_was_wrongly_reported_dead_rejoins_the_raft_quorum() {
    for seed in 0..50 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let standby = others(&network, owner)[1];
        // Simulate a VM rollback with memory: the process was reported dead but is running.
        let process = process_of(&network, standby);
        for id in others(&network, standby) {
            report_crash(&mut network, id, standby, process);
        }
        network.run_for_ms(100);
        network.isolate(others(&network, owner)[0]);
        network.propose(owner, &drain(1)).unwrap();
        network.run_for_ms(50);
        assert_eq!(network.owner(), Some(owner), "seed {seed}: with it there is a majority");
    }
}

#[test]
fn node_crash_notifications_under_random_faults_never_cause_overlapping_leader_leases() {
    for seed in 0..150 {
        let conditions = Conditions {
            loss_per_mille: seed % 50,
            delay_us: (50, 500 + (seed % 7) * 3_000),
            drift_ppm: 4_900,
            ..Conditions::default()
        };
        let mut network = Network::new(if seed % 4 == 0 { 5 } else { 3 }, seed, conditions);
        let mut prng = Prng::new(seed ^ 0xdead);
        let mut dead = Vec::new();
        for _ in 0..60 {
            let members = network.members();
            let pick =
                |prng: &mut Prng| members[prng.between(0, members.len() as u64 - 1) as usize];
            let victim = network.owner().filter(|_| prng.chance(700)).unwrap_or(pick(&mut prng));
            if network.replica(victim).is_some() && prng.chance(500) {
                dead.push((victim, process_of(&network, victim)));
                network.crash(victim);
            } else if network.replica(victim).is_none() {
                network.start(victim);
            }
            // Deliver some reports late, repeatedly, or to one member only.
            for _ in 0..prng.between(0, 4) {
                network.run_for_us(prng.between(10, 3_000));
                let Some(latest) = dead.len().checked_sub(1) else { break };
                let which = latest.saturating_sub(prng.between(0, 3) as usize);
                let (member, process) = dead[which];
                report_crash(&mut network, pick(&mut prng), member, process);
            }
            network.run_for_us(prng.between(1_000, 40_000));
        }
        for id in [ONE, TWO, THREE] {
            if network.replica(id).is_none() {
                network.start(id);
            }
        }
        network.run_until("an owner after all", 5_000, |network| network.owner().is_some());
    }
}
