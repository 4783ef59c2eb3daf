//! Tests of a cluster whose history forks, because a restored member elects a leader that lacks
//! committed entries.

use super::{drain, others, settled};
use crate::origin::Origin;
use crate::testing::{Conditions, ConnectionConditions, Disk, Network};
use crate::{Compaction, Continuity, Lane, Replica};
use holdfast_cluster::{MemberId, TargetId};
use raft::eraftpb::{Message, MessageType};
use raft::{Progress, Storage};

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

fn progress(network: &Network, leader: MemberId, follower: MemberId) -> &Progress {
    replica(network, leader).node.raft.prs().get(follower.0).expect("a member")
}

#[test]
fn conflict_that_first_shows_in_a_snapshot_replaces_the_history() {
    for seed in (1..10).step_by(2) {
        let (mut network, leader, former) = forked(seed, true);
        network.start(others(&network, leader).into_iter().find(|id| *id != former).unwrap());
        assert_eq!(network.run_until_owned(), leader);
        // The leader compacts the fork, but its log stays the shorter one.
        for target in 100..125 {
            network.propose(leader, &drain(target)).unwrap();
            network.run_for_ms(2);
        }
        assert!(
            replica(&network, leader).status().last < replica(&network, former).status().commit
        );
        network.heal();
        network.run_until("the state is replaced", 2_000, |it| {
            assert!(!replica(it, former).has_diverged(), "seed {seed}: it needed an append");
            it.replaced(former) > 0
        });
        assert_both_serve(&mut network, [leader, former]);
    }
}

/// Creates a cluster , and empties the disks of both followers. Returns the isolated
/// former owner, the leader that the others have just elected, and its follower.
fn emptied(seed: u64) -> (Network, [MemberId; 3]) {
    let compaction = Compaction { entries: 20, retained_entries: 2, ..Compaction::default() };
    let conditions = Conditions { compaction, ..Conditions::default() };
    let (mut network, former) = settled(seed, conditions);
    network.propose(former, &drain(1)).unwrap();
    network.run_for_ms(20);

    let emptied = others(&network, former);
    network.isolate(former);
    emptied.iter().for_each(|id| network.crash(*id));
    network.run_for_ms(200);

    for id in &emptied {
        network.restore_disk(*id, Disk::default());
        network.start(*id);
    }

    let leader = |it: &Network| emptied.iter().position(|id| replica(it, *id).is_leader());
    network.run_until("an election", 2_000, |it| leader(it).is_some());
    let place = leader(&network).unwrap();
    (network, [former, emptied[place], emptied[1 - place]])
}

#[test]
fn member_halts_and_keeps_its_data_if_empty_members_have_created_a_new_cluster() {
    // The new cluster has committed nothing, is not recorded yet, is recorded, or has a snapshot
    // beyond the end of the old log.
    for (seed, commits) in (0..).zip([0, 1, 8, 80].repeat(6)) {
        let (mut network, [former, leader, follower]) = emptied(seed);
        for index in 1..=commits {
            // The first entries are the leader's own.
            if !replica(&network, leader).is_below_floor() {
                network.propose(leader, &drain(100 + index)).unwrap();
            }
            network.run_until("a commit", 2_000, |it| replica(it, leader).status().commit >= index);
        }
        if commits < 8 {
            network.crash(follower);
            assert_eq!(replica(&network, leader).origin(), Origin::Pending, "seed {seed}");
        }

        network.heal();
        network.run_until("the member halts", 2_000, |it| it.has_ended(former));

        network.isolate(former);
        network.crash(leader);
        network.run_for_ms(100);
        network.force_quorum(former);
        network.start(former);
        assert_eq!(network.run_until_owned(), former);
        assert!(replica(&network, former).state().is_draining(TargetId(1)), "seed {seed}");
    }
}

#[test]
fn leader_of_an_earlier_cluster_neither_stops_nor_overwrites_a_member_of_the_later_one() {
    let (mut network, [former, leader, follower]) = emptied(1);
    network.run_for_ms(200);
    network.crash(leader);
    network.run_for_ms(200);

    let mut heartbeat = Message { from: former.0, to: follower.0, ..Message::default() };
    heartbeat.term = replica(&network, follower).term() + 1;
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    network.heal();
    network.with_replica(former, |it, now| it.send(now, heartbeat));
    network.run_for_ms(5);

    assert_eq!(replica(&network, follower).leader(), None);
}

#[test]
fn member_that_restarts_after_its_snapshot_request_acknowledges_no_diverged_entry() {
    for seed in 0..10 {
        let (mut network, leader, former) = forked(seed, true);
        network.heal();
        network.run_until("a snapshot", 2_000, |it| it.snapshots_on_the_way() > 0);
        let shared = replica(&network, leader).status().commit;
        network.crash(former);
        network.start(former);
        network
            .run_until("an acknowledgement", 2_000, |it| progress(it, leader, former).matched > 0);
        assert_eq!(progress(&network, leader, former).matched, shared, "seed {seed}");
        assert_both_serve(&mut network, [leader, former]);
    }
}

/// Returns a cluster of five members, its owner and the followers.
fn five(seed: u64) -> (Network, MemberId, [MemberId; 4]) {
    let connections =
        Some(ConnectionConditions { held_up_per_mille: 0, held_up_us: 0, heartbeats_twice: false });
    let mut network = Network::new(5, seed, Conditions { connections, ..Conditions::default() });
    let owner = network.run_until_owned();
    network.run_for_ms(100);
    let followers = others(&network, owner).try_into().unwrap();
    (network, owner, followers)
}

#[test]
fn snapshot_request_ends_when_the_next_leader_has_the_members_history() {
    for seed in 0..10 {
        let (mut network, owner, [forker, behind, restored, asker]) = five(seed);
        let copy = network.disk_mut(restored).clone();
        network.isolate(forker);
        network.isolate(behind);
        network.propose(owner, &drain(1)).unwrap();
        network.run_for_ms(20);
        network.crash(restored);
        network.restore_disk(restored, copy);
        network.run_for_ms(200);
        // Only `candidate` can collect votes, and only `reached` hear from it.
        let connect = |network: &mut Network, candidate, reached: &[MemberId]| {
            network.heal();
            for from in network.members() {
                for to in others(network, from) {
                    if to != candidate && !(from == candidate && reached.contains(&to)) {
                        network.cut_one_way(from, to);
                    }
                }
            }
        };
        connect(&mut network, forker, &[behind, restored]);
        network.start(restored);
        network.run_until("a fork", 2_000, |it| replica(it, forker).is_leader());
        connect(&mut network, forker, &[asker]);
        network.run_until("a snapshot request", 2_000, |it| replica(it, asker).has_diverged());
        network.crash(forker);
        connect(&mut network, owner, &[behind, restored, asker]);
        assert_both_serve(&mut network, [owner, asker]);
        assert_eq!(network.replaced(asker), 0, "seed {seed}: it discarded a valid log");
    }
}

/// Makes a follower find a conflict before the entries that it has acknowledged, and runs until it
/// has the snapshot. For a while, it then gets heartbeats but no entries.
fn diverge_late(network: &mut Network, leader: MemberId, follower: MemberId) {
    let replica = network.replica_mut(follower).unwrap();
    let term = replica.term();
    let mut append =
        Message { term, index: 1, log_term: term + 1, commit: 1, ..Message::default() };
    append.set_msg_type(MessageType::MsgAppend);
    replica.handle_divergence(&mut append, replica.origin());
    network.stall_connection(leader, follower, Lane::Append, 100_000);
    network.run_until("the state is replaced", 40, |it| it.replaced(follower) > 0);
}

#[test]
fn diverged_member_does_not_halt_for_acknowledged_entries_that_are_committed_later() {
    let (mut network, owner, [follower, slow @ ..]) = five(1);
    for id in slow {
        network.stall_connection(owner, id, Lane::Append, 50_000);
    }
    let proposal = network.propose(owner, &drain(1)).unwrap();
    network.run_until("an acknowledgement", 5, |it| {
        progress(it, owner, follower).matched == proposal.index
    });
    diverge_late(&mut network, owner, follower);
    assert!(replica(&network, follower).status().last < proposal.index);
    assert_both_serve(&mut network, [owner, follower]);
}

#[test]
fn diverged_member_does_not_halt_because_the_leader_has_an_older_snapshot_in_memory() {
    let (mut network, owner, [follower, other, ..]) = five(2);
    // The leader takes a snapshot for another member, and keeps it.
    assert!(replica(&network, owner).node.store().snapshot(0, other.0).is_err());
    network.run_for_ms(10);
    network.propose(owner, &drain(1)).unwrap();
    network.run_for_ms(10);
    diverge_late(&mut network, owner, follower);
    assert_both_serve(&mut network, [owner, follower]);
}
