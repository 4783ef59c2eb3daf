//! Tests of witnesses, which vote but never become the owner.

use super::{ONE, THREE, TWO, drain, others};
use crate::testing::{Conditions, Network, Prng};
use crate::{Replica, Timing, TransferError};
use holdfast_cluster::MemberId;

/// Returns a cluster of `members` members, the last `witnesses` of which are witnesses, and its
/// owner.
fn cluster(members: u64, witnesses: u64, seed: u64) -> (Network, MemberId) {
    let witnesses = (members - witnesses + 1..=members).map(MemberId).collect();
    let mut network =
        Network::new(members, seed, Conditions { witnesses, ..Conditions::default() });
    let owner = network.run_until_owned();
    network.run_for_us(100_000 + seed * 7_919 % 50_000);
    assert_eq!(network.owner(), Some(owner), "seed {seed}");
    (network, owner)
}

#[test]
fn failover_takes_at_most_45_ms_with_and_without_witnesses() {
    for (members, witnesses) in [(3, 1), (3, 0), (5, 0), (5, 2)] {
        let mut worst_us = 0;
        for seed in 0..60 {
            let (mut network, owner) = cluster(members, witnesses, seed);
            network.crash(owner);
            let crashed_ns = network.now_ns();
            let next = network.run_until_owned();
            worst_us = worst_us.max((network.now_ns() - crashed_ns) / 1_000);
            assert!(next.0 <= members - witnesses, "seed {seed}: witness {next} owns");
        }
        println!("{members} members, {witnesses} of them witnesses: worst {worst_us} us");
        assert!(worst_us <= 45_000, "{members}, {witnesses}: {worst_us} us");
    }
}

#[test]
fn two_members_with_a_witness_fail_over_back_and_forth() {
    let (mut network, mut owner) = cluster(3, 1, 5);
    for round in 0..10 {
        network.crash(owner);
        let next = network.run_until_owned();
        assert_eq!(next, if owner == ONE { TWO } else { ONE }, "round {round}");
        network.start(owner);
        network.run_for_ms(200);
        owner = next;
    }
}

#[test]
fn witness_elected_for_its_longer_log_transfers_leadership() {
    for seed in 0..50 {
        let (mut network, owner) = cluster(3, 1, seed);
        let other = if owner == ONE { TWO } else { ONE };
        // Commit an entry with only the witness's acknowledgement.
        network.cut_one_way(owner, other);
        let proposal = network.propose(owner, &drain(7)).unwrap();
        network.run_for_ms(5);
        assert!(network.applied(owner).contains(&(proposal.index, proposal.term)));
        network.crash(owner);
        network.heal();
        let crashed_ns = network.now_ns();
        // Only the witness can be elected now. It replicates the entry and transfers leadership.
        network.run_until("the other full member owns", 500, |network| {
            assert!(!network.lease_holders().contains(&THREE), "seed {seed}: a witness's lease");
            network.owner() == Some(other)
        });
        let took_ms = (network.now_ns() - crashed_ns) / 1_000_000;
        assert!(took_ms <= 130, "seed {seed}: {took_ms} ms");
        assert!(network.applied(other).contains(&(proposal.index, proposal.term)), "seed {seed}");
    }
}

#[test]
fn witness_steps_down_if_the_only_full_member_restarted_after_its_election() {
    for seed in 0..50 {
        let (mut network, owner) = cluster(3, 1, seed);
        let other = if owner == ONE { TWO } else { ONE };
        network.cut_one_way(owner, other);
        let proposal = network.propose(owner, &drain(7)).unwrap();
        network.run_for_ms(5);
        network.crash(owner);
        network.heal();
        network.run_until("the witness leads", 500, |network| {
            network.replica(THREE).is_some_and(Replica::is_leader)
        });
        // The new process refuses a transfer, because it may have voted in the next term before.
        network.crash(other);
        network.start(other);
        network
            .run_until("the other full member owns", 500, |network| network.owner() == Some(other));
        assert!(network.applied(other).contains(&(proposal.index, proposal.term)), "seed {seed}");
    }
}

#[test]
fn witness_never_holds_the_lease_under_random_faults() {
    for seed in 0..60 {
        let (mut network, _) = cluster(3, 1, seed);
        let mut prng = Prng::new(seed ^ 0xbeef);
        for _ in 0..40 {
            let id = MemberId(prng.between(1, 3));
            match prng.between(0, 4) {
                0 if network.replica(id).is_some() => network.crash(id),
                0 | 1 if network.replica(id).is_none() => network.start(id),
                2 => network.isolate(id),
                3 => network.heal(),
                _ => network.stall(id, prng.between(1_000, 80_000)),
            }
            network.run_for_ms(prng.between(1, 80));
            assert!(!network.lease_holders().contains(&THREE), "seed {seed}");
        }
        network.heal();
        for id in network.members() {
            if network.replica(id).is_none() {
                network.start(id);
            }
        }
        assert_ne!(network.run_until_owned(), THREE, "seed {seed}");
    }
}

#[test]
fn leadership_transfer_to_a_witness_is_rejected() {
    let (mut network, owner) = cluster(3, 1, 9);
    let refused = network.with_replica(owner, |replica, now| replica.transfer_to(now, THREE));
    assert_eq!(refused, Some(Err(TransferError::Witness(THREE))));
}

#[test]
fn the_fastest_election_timing_preset_fails_over_within_23_ms() {
    let timing = Timing::FAST;
    let mut worst_us = 0;
    for seed in 0..100 {
        let mut network = Network::new(3, seed, Conditions { timing, ..Conditions::default() });
        let owner = network.run_until_owned();
        network.run_for_us(100_000 + seed * 7_919 % 50_000);
        network.crash(owner);
        let crashed_ns = network.now_ns();
        let next = network.run_until_owned();
        assert!(others(&network, owner).contains(&next));
        worst_us = worst_us.max((network.now_ns() - crashed_ns) / 1_000);
    }
    println!("brisk: worst {worst_us} us");
    assert!(worst_us <= 23_000, "{worst_us} us");
}

#[test]
fn cluster_members_learn_each_others_release_and_feature_level() {
    let (network, owner) = cluster(3, 1, 11);
    let replica = network.replica(owner).unwrap();
    for id in network.members() {
        assert_eq!(
            replica.advertised_version(id),
            Some(("test", holdfast_cluster::level::LEVEL)),
            "{id}"
        );
    }
}
