//! Tests of snapshot transfers and membership changes that another event interrupts.

use super::members::{begin, configuration, finish, voters};
use super::pair::pair;
use super::{drain, others, settled};
use crate::Compaction;
use crate::testing::{Conditions, Network, WAL_KEY};
use crate::wal::{WalKey, recover};
use holdfast_cluster::MemberId;
use std::ops::Range;

const FOUR: MemberId = MemberId(4);

/// Proposes an entry for each of `targets`, one every millisecond.
fn write_entries(network: &mut Network, owner: MemberId, targets: Range<u64>) {
    for target in targets {
        network.propose(owner, &drain(target)).unwrap();
        network.run_for_ms(1);
    }
}

/// Returns a cluster that compacts every 50 entries, its owner, and a follower to which a snapshot
/// is on its way.
fn sending_snapshot(seed: u64) -> (Network, MemberId, MemberId) {
    let compaction = Compaction { entries: 50, retained_entries: 10, ..Compaction::default() };
    let (mut network, owner) = settled(seed, Conditions { compaction, ..Conditions::default() });
    let behind = others(&network, owner)[0];
    network.crash(behind);
    write_entries(&mut network, owner, 0..100);
    network.run_for_ms(20);
    network.start(behind);
    network.run_until("a snapshot is sent", 1_000, |it| it.snapshots_on_the_way() > 0);
    (network, owner, behind)
}

fn catch_up(network: &mut Network, owner: MemberId, behind: MemberId) {
    network.run_until("the follower has the owner's state", 2_000, |it| {
        let [ours, theirs] = [owner, behind].map(|id| it.replica(id).unwrap().state());
        ours.applied() == theirs.applied() && ours.hash() == theirs.hash()
    });
}

/// See <https://github.com/tikv/tikv/issues/424>.
#[test]
fn compaction_during_a_slow_snapshot_transfer_does_not_cause_endless_snapshots() {
    let (mut network, owner, behind) = sending_snapshot(1);
    // The leader compacts at least once in each round trip.
    network.slow_down_link(behind, 35_000);
    for _ in 0..6 {
        write_entries(&mut network, owner, 100..200);
    }
    catch_up(&mut network, owner, behind);
    let snapshots = network.replaced(behind);
    assert!(snapshots <= 2, "the follower needed {snapshots} snapshots");
}

#[test]
fn entries_kept_for_a_snapshot_transfer_are_limited_and_stay_off_the_disk() {
    let (mut network, owner, behind) = sending_snapshot(3);
    let first = |network: &Network| network.replica(owner).unwrap().node.store().first();
    network.replica_mut(owner).unwrap().config.compaction.bytes = 32 * 1024;
    network.lose_snapshots_on_the_way();
    let sent = network.replica(owner).unwrap().node.store().snapshot_index();
    write_entries(&mut network, owner, 100..200);
    assert_eq!(first(&network), sent + 1);
    let stored = recover(&WalKey::new(&WAL_KEY), &network.disk_mut(owner).files()).unwrap();
    assert!(stored.recovered.entries.iter().all(|entry| entry.index > sent + 50));

    for _ in 0..5 {
        write_entries(&mut network, owner, 100..200);
    }
    assert!(first(&network) > sent + 500);
    network.with_replica(owner, |replica, now| replica.peer_down(now, behind));
    catch_up(&mut network, owner, behind);
}

/// See <https://github.com/etcd-io/etcd/issues/7470>.
#[test]
fn follower_takes_a_second_snapshot_while_it_still_stores_the_first() {
    let (mut network, owner, behind) = sending_snapshot(2);
    let commit = |network: &Network| network.replica(behind).unwrap().status().commit;
    network.conditions_mut().sync_us = (400_000, 400_000);
    network.run_until("the first snapshot arrives", 10, |it| {
        it.replica(behind).unwrap().writes.snapshot_pending()
    });
    network.conditions_mut().sync_us = Conditions::default().sync_us;
    let first = commit(&network);
    write_entries(&mut network, owner, 100..200);
    network.with_replica(owner, |replica, now| replica.peer_down(now, behind));
    network.run_until("the second snapshot arrives", 100, |it| commit(it) > first);
    assert_eq!(network.replaced(behind), 0);
    catch_up(&mut network, owner, behind);

    network.crash(behind);
    network.start(behind);
    network.crash(owner);
    let next = network.run_until_owned();
    catch_up(&mut network, next, behind);
    assert_eq!(network.replica(behind).unwrap().state().draining().len(), 200);
}

/// See <https://github.com/tikv/raft-rs/issues/57>.
#[test]
fn learner_that_missed_its_promotion_votes_in_a_failover() {
    for seed in 0..5 {
        let (mut network, owner) = settled(seed, Conditions::default());
        begin(&mut network, owner, Some(FOUR), None).unwrap();
        network.join(FOUR);
        network.run_until("the promotion is proposed", 2_000, |it| {
            it.replaced(FOUR) > 0 && it.replica(owner).unwrap().node.raft.has_pending_conf()
        });
        network.isolate(FOUR);
        finish(&mut network, 1_000);
        network.run_for_ms(20);
        assert_eq!(configuration(&network, owner), &voters(&[1, 2, 3, 4]), "seed {seed}");
        assert!(configuration(&network, FOUR).learners.contains(&FOUR), "seed {seed}");
        network.crash(owner);
        network.heal();
        network.run_until("three of four voters elect an owner", 200, |it| it.owner().is_some());
    }
}

/// See <https://github.com/tikv/tikv/issues/10595>.
#[test]
fn last_member_leads_after_a_power_failure_just_as_the_removed_owner_halts() {
    for seed in 0..20 {
        let (mut network, owner, standby) = pair(seed);
        begin(&mut network, owner, None, Some(owner)).unwrap();
        network.run_until("the removed owner halts", 3_000, |it| it.has_ended(owner));
        network.crash(standby);
        network.start(standby);
        network.run_until("the last member leads alone", 3_000, |it| it.owner() == Some(standby));
    }
}

#[test]
fn removal_of_a_pairs_owner_ends_after_a_power_failure_at_any_moment_of_its_last_steps() {
    for seed in 0..40 {
        let (mut network, owner, standby) = pair(seed);
        begin(&mut network, owner, None, Some(owner)).unwrap();
        network.run_until("the standby leads", 3_000, |it| it.owner() == Some(standby));
        network.run_for_us(seed * 50);
        network.crash(standby);
        network.start(standby);
        network.run_until("the owner is removed", 5_000, |it| {
            it.has_ended(owner) || !configuration(it, standby).contains(owner)
        });
        // If the removed member was elected again, its last message is lost.
        network.isolate(owner);
        network.run_until("the last member leads alone", 3_000, |it| it.owner() == Some(standby));
        assert_eq!(configuration(&network, standby), &voters(&[standby.0]), "seed {seed}");
    }
}

/// See <https://github.com/etcd-io/etcd/pull/12134>.
#[test]
fn pair_elects_one_owner_after_a_power_failure_with_unapplied_changes_of_voters() {
    for seed in 0..30 {
        let (mut network, owner, standby) = pair(seed);
        network.with_replica(owner, |replica, now| replica.share_vote(now, Some(standby)));
        network.run_until("the owner counts the standby's vote", 100, |it| {
            configuration(it, owner).voters.contains(&standby)
        });
        network.with_replica(owner, |replica, now| replica.transfer_to(now, standby).unwrap());
        network.run_for_us(seed * 200);
        for id in [owner, standby] {
            network.crash(id);
            network.start(id);
        }
        network.run_until("both know that only the owner votes", 5_000, |it| {
            it.owner().is_some_and(|id| it.replica(id).unwrap().is_sole_voter())
                && configuration(it, owner) == configuration(it, standby)
        });
    }
}
