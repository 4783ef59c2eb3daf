//! Tests of the order in which members campaign, and of the resulting failover times.

use super::{ONE, THREE, TWO, drain, others, settled};
use crate::Timing;
use crate::testing::{Conditions, Network, Prng};
use holdfast_cluster::MemberId;

/// Returns a simulated cluster in which `owner` has been the active node for a while.
fn owned_by(owner: MemberId, members: u64, seed: u64, conditions: Conditions) -> Network {
    let mut network = Network::new(members, seed, conditions);
    let first = network.run_until_owned();
    network.run_for_ms(50);
    if first != owner {
        network
            .with_replica(first, |replica, now| replica.transfer_to(now, owner))
            .expect("the member is running")
            .expect("a transfer");
        network.run_until("handed over", 100, |network| network.owner() == Some(owner));
    }
    network.run_for_us(100_000 + seed * 7_919 % 50_000);
    assert_eq!(network.owner(), Some(owner), "seed {seed}");
    network
}

/// Crashes the simulated active node `owner`. Returns the successor and the failover time in
/// microseconds.
fn replaced(network: &mut Network, owner: MemberId) -> (MemberId, u64) {
    network.crash(owner);
    let crashed_ns = network.now_ns();
    let next = network.run_until_owned();
    (next, (network.now_ns() - crashed_ns) / 1_000)
}

#[test]
fn raft_follower_needs_no_timer_wakeup_between_the_leaders_heartbeats() {
    let tick_ns = Timing::DEFAULT.tick_ns();
    for seed in 0..20 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let follower = others(&network, owner)[0];
        let heard =
            |network: &Network| network.replica(follower).unwrap().leader_heard().unwrap().1;
        let before = heard(&network);
        network.run_until("a heartbeat", 10, |network| heard(network) > before);
        let wakes = network.replica(follower).unwrap().latest_timeout().unwrap();
        assert!(wakes > heard(&network).plus_ns(tick_ns), "seed {seed}");
        let leader = network.replica(owner).unwrap();
        assert_eq!(leader.latest_timeout(), leader.poll_timeout(), "a leader misses no tick");
    }
}

#[test]
fn failover_from_any_owner_takes_at_most_38_ms_without_split_votes() {
    for (members, owner) in [(3, 1), (3, 2), (3, 3), (5, 1), (5, 3), (5, 5)] {
        let owner = MemberId(owner);
        let mut outages_us = Vec::new();
        for seed in 0..200 {
            let mut network = owned_by(owner, members, seed, Conditions::default());
            let term = network.replica(owner).unwrap().term();
            let (next, us) = replaced(&mut network, owner);
            assert_eq!(network.replica(next).unwrap().term(), term + 1, "seed {seed}: split votes");
            let first = if owner == ONE { TWO } else { ONE };
            assert_eq!(next, first, "seed {seed}: the first that is left");
            outages_us.push(us);
        }
        outages_us.sort_unstable();
        let (median, worst) = (outages_us[100], outages_us[199]);
        println!("{members} members, {owner} owned: median {median} us, worst {worst} us");
        assert!(worst <= 38_000, "{members} members, {owner} owned: worst {worst} us");
    }
}

#[test]
fn stalls_of_25_ms_do_not_depose_the_raft_leader_whatever_its_election_priority() {
    for owner in [ONE, TWO, THREE] {
        for seed in 0..20 {
            let mut network = owned_by(owner, 3, seed, Conditions::default());
            let term = network.replica(owner).unwrap().term();
            for _ in 0..50 {
                network.stall(owner, 25_000);
                // This is not a multiple of a tick, so the stalls start at every phase of a tick.
                network.run_for_us(300_100);
            }
            assert_eq!(network.replica(owner).unwrap().term(), term, "{owner}, seed {seed}");
        }
    }
}

/// Sets whether a simulated cluster member is healthy enough to be the active node.
fn set_healthy(network: &mut Network, id: MemberId, fit: bool) {
    network.with_replica(id, |replica, _| replica.set_healthy(fit)).expect("the member is running");
}

#[test]
fn unhealthy_member_lets_a_healthy_member_campaign_first() {
    for seed in 0..200 {
        let mut network = owned_by(ONE, 3, seed, Conditions::default());
        set_healthy(&mut network, TWO, false);
        let (next, us) = replaced(&mut network, ONE);
        assert_eq!(next, THREE, "seed {seed}");
        assert!(us <= 48_000, "seed {seed}: one place later is 10 ms: {us} us");
    }
    // Unhealthy members rank after all healthy ones, so the only healthy member wins despite its
    // high ID.
    for seed in 0..100 {
        let mut network = owned_by(THREE, 5, seed, Conditions::default());
        for id in [ONE, TWO, MemberId(4)] {
            set_healthy(&mut network, id, false);
        }
        let (next, us) = replaced(&mut network, THREE);
        assert_eq!(next, MemberId(5), "seed {seed}");
        assert!(us <= 68_000, "seed {seed}: {us} us");
    }
}

#[test]
fn unhealthy_member_takes_over_if_no_healthy_full_member_is_left() {
    for seed in 0..100 {
        // No remaining member is healthy.
        let mut network = owned_by(ONE, 3, seed, Conditions::default());
        set_healthy(&mut network, TWO, false);
        set_healthy(&mut network, THREE, false);
        let (next, us) = replaced(&mut network, ONE);
        assert_eq!(next, TWO, "seed {seed}");
        assert!(us <= 58_000, "seed {seed}: {us} us");
        // The only healthy member is a witness.
        let witnesses = [THREE].into();
        let conditions = Conditions { witnesses, ..Conditions::default() };
        let mut network = owned_by(ONE, 3, seed, conditions);
        set_healthy(&mut network, TWO, false);
        let (next, us) = replaced(&mut network, ONE);
        assert_eq!(next, TWO, "seed {seed}: before the witness");
        assert!(us <= 48_000, "seed {seed}: {us} us");
    }
}

#[test]
fn member_with_a_lagging_log_lets_the_others_campaign_first() {
    for seed in 0..100 {
        let mut network = owned_by(ONE, 3, seed, Conditions::default());
        // Member 2 misses one entry. The next append tells it that the missed entry is committed,
        // but its response is lost.
        network.isolate(TWO);
        network.propose(ONE, &drain(1)).unwrap();
        network.run_for_ms(5);
        network.heal();
        network.cut_one_way(TWO, ONE);
        network.propose(ONE, &drain(2)).unwrap();
        network.run_for_ms(5);
        network.heal();
        network.crash(ONE);
        let crashed_ns = network.now_ns();
        // At its normal rank, member 2 would have campaigned and forgotten its leader by now.
        network.run_for_us(35_050);
        assert_eq!(network.replica(TWO).unwrap().leader(), Some(ONE), "seed {seed}: it waits");
        let next = network.run_until_owned();
        assert_eq!(next, THREE, "seed {seed}");
        let us = (network.now_ns() - crashed_ns) / 1_000;
        assert!(us <= 48_000, "seed {seed}: {us} us");
    }
}

/// Checks that a member that is too slow to win an election does not block the others. The slow
/// member is the first to campaign. The other two are unhealthy, so their timeouts are longer than
/// the interval between its vote requests.
#[test]
fn member_too_slow_to_win_an_election_does_not_block_other_candidates() {
    for seed in 0..40 {
        let mut network = owned_by(TWO, 3, seed, Conditions::default());
        network.isolate(TWO);
        network.slow_down_link(ONE, 19_000 + seed * 200);
        set_healthy(&mut network, TWO, false);
        set_healthy(&mut network, THREE, false);
        network.run_for_ms(300);
        network.heal();
        let has_leader = |network: &Network| {
            network.members().iter().any(|id| network.replica(*id).unwrap().is_leader())
        };
        network.run_until("a leader", 300, has_leader);
    }
}

#[test]
fn flapping_health_does_not_prevent_elections_or_violate_invariants() {
    for seed in 0..30 {
        let mut network = owned_by(ONE, 5, seed, Conditions::default());
        let mut prng = Prng::new(seed);
        for round in 0..20 {
            let owner = network.run_until_owned();
            for id in others(&network, owner) {
                set_healthy(&mut network, id, prng.between(0, 1) == 0);
            }
            if round % 4 == 0 {
                network.crash(owner);
                network.run_for_us(prng.between(20_000, 60_000));
                network.start(owner);
            }
            network.run_for_us(prng.between(1_000, 20_000));
        }
        network.run_until_owned();
    }
}
