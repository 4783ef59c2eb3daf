//! Tests of a cluster whose history forks, because a restored member elects a leader that lacks
//! committed entries.

use super::{drain, others, settled};
use crate::testing::{Conditions, Network};
use crate::{Compaction, Continuity, Replica};
use holdfast_cluster::MemberId;

/// Runs until a member that missed committed entries is elected with the vote of a restored member,
/// which then fails. Returns that leader and the isolated former owner, which has the entries.
fn forked(seed: u64, claims: bool) -> (Network, MemberId, MemberId) {
    // With odd seeds, the former owner compacts the entries at which the histories fork.
    let compaction = Compaction { entries: 20, retained_entries: 2, ..Compaction::default() };
    let (mut network, former) = settled(seed, Conditions { compaction, ..Conditions::default() });
    let [behind, restored] = others(&network, former)[..] else { panic!("three members") };
    let copy = network.disk_mut(restored).clone();
    for target in 0..4 + seed % 2 * 50 {
        network.propose(former, &drain(target)).unwrap();
        network.run_for_ms(20);
        network.isolate(behind);
    }
    network.crash(restored);
    network.restore_disk(restored, copy);
    network.run_for_ms(200);
    network.heal();
    network.isolate(former);
    network.conditions_mut().take_ownership = claims;
    network.start(restored);
    network.run_until("an election", 2_000, |it| replica(it, behind).is_leader());
    network.crash(restored);
    (network, behind, former)
}

fn replica(network: &Network, id: MemberId) -> &Replica {
    network.replica(id).expect("the member is running")
}

fn assert_next_leader_retires_keys(network: &mut Network, members: [MemberId; 2]) {
    let leader = |it: &Network| members.into_iter().find(|id| replica(it, *id).is_leader());
    network.isolate(members[0]);
    network.run_until("a step down", 2_000, |it| leader(it).is_none());
    network.heal();
    network.run_until("another election", 2_000, |it| leader(it).is_some());
    let leader = leader(network).unwrap();
    assert_eq!(network.with_replica(leader, Replica::continuity), Some(Continuity::Undecided));
    network.run_for_ms(100);
    let continuity = network.with_replica(leader, Replica::continuity);
    assert_eq!(continuity, Some(Continuity::MaybeIncomplete));
}

fn assert_both_serve(network: &mut Network, [one, other]: [MemberId; 2]) {
    network.run_until_owned();
    network.run_for_ms(200);
    assert_eq!(replica(network, one).state().hash(), replica(network, other).state().hash());
}

#[test]
fn diverged_member_gets_a_snapshot_from_a_leader_that_cannot_commit_without_it() {
    for seed in 0..20 {
        let (mut network, leader, former) = forked(seed, true);
        network.heal();
        assert_both_serve(&mut network, [leader, former]);
    }
}

#[test]
fn diverged_member_votes_if_its_leader_restarts_before_sending_the_snapshot() {
    for seed in 0..20 {
        let (mut network, leader, former) = forked(seed, true);
        network.run_for_ms(10);
        network.heal();
        network.run_until("a snapshot request", 2_000, |it| {
            replica(it, former).node.raft.pending_request_snapshot > 0
        });
        network.crash(leader);
        network.start(leader);
        assert_both_serve(&mut network, [leader, former]);
    }
}

/// The empty entry of its first term makes the leader's log look more recent than the complete one.
#[test]
fn second_election_does_not_make_an_incomplete_log_count_as_complete() {
    for seed in 0..20 {
        let (mut network, leader, former) = forked(seed, false);
        assert_next_leader_retires_keys(&mut network, [leader, former]);
    }
}

#[test]
fn vote_does_not_prove_a_log_complete_after_the_voter_has_discarded_its_entries() {
    for seed in 0..20 {
        let (mut network, leader, former) = forked(seed, false);
        network.heal();
        network.run_for_ms(500);
        assert_eq!(replica(&network, leader).last_entry(), replica(&network, former).last_entry());
        assert_next_leader_retires_keys(&mut network, [leader, former]);
    }
}

#[test]
fn uncommitted_entries_of_a_deposed_owner_do_not_retire_the_keys() {
    for seed in 0..20 {
        let (mut network, first) = settled(seed, Conditions::default());
        let [second, third] = others(&network, first)[..] else { panic!("three members") };
        let (last, _) = replica(&network, third).last_entry();
        network.isolate(first);
        network.propose(first, &drain(1)).unwrap();
        network.run_until("a claim", 2_000, |it| replica(it, third).last_entry().0 >= last + 2);
        network.crash(second);
        network.conditions_mut().take_ownership = false;
        network.heal();
        network.run_until("an election", 2_000, |it| replica(it, third).is_leader());
        network.run_for_ms(20);
        assert_eq!(network.with_replica(third, Replica::continuity), Some(Continuity::Complete));
    }
}

#[test]
fn diverged_member_acknowledges_no_entry_of_its_own_history_after_compacting_the_fork() {
    for seed in (1..20).step_by(2) {
        let (mut network, leader, former) = forked(seed, true);
        network.heal();
        let matched = |it: &Network| {
            replica(it, leader).node.raft.prs().get(former.0).expect("a voter").matched
        };
        network.run_until("an acknowledgement", 2_000, |it| matched(it) > 0);
        assert!(matched(&network) <= replica(&network, leader).last_entry().0, "seed {seed}");
    }
}
