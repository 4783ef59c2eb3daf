//! Tests of elections, commits, crashes, leadership transfers and snapshots.

use super::{ONE, THREE, TWO, drain, others, settled};
use crate::testing::{Conditions, Network};
use crate::{Compaction, Output, ProposeError, Timing, TransferError};
use holdfast_cluster::{Command, Epoch, Incarnation, MemberId, Owner, TargetId};
use raft::Storage;

#[test]
fn a_new_cluster_forms_within_a_tenth_of_a_second() {
    for seed in 0..50 {
        let mut network = Network::new(3, seed, Conditions::default());
        let begin = network.now_ns();
        network.run_until_owned();
        let took_ms = (network.now_ns() - begin) / 1_000_000;
        // Allow for the boot quarantine (25 ms), the lowest rank's election timeout and the
        // commits.
        assert!(took_ms <= 70, "seed {seed}: {took_ms} ms");
        assert_eq!(network.owner(), Some(ONE), "seed {seed}: the lowest rank is first");
    }
}

#[test]
fn single_member_cluster_elects_itself_and_commits() {
    let mut network = Network::new(1, 1, Conditions::default());
    network.run_until_owned();
    let proposal = network.propose(ONE, &drain(5)).unwrap();
    network.run_for_ms(5);
    assert!(network.applied(ONE).contains(&(proposal.index, proposal.term)));
    assert!(network.replica(ONE).unwrap().state().is_draining(TargetId(5)));
    network.run_for_ms(1_000);
    assert_eq!(network.owner(), Some(ONE));
}

#[test]
fn leader_proposal_is_applied_on_all_members() {
    let (mut network, owner) = settled(3, Conditions::default());
    let proposal = network.propose(owner, &drain(7)).unwrap();
    network.run_for_ms(20);
    for id in network.members() {
        assert!(network.applied(id).contains(&(proposal.index, proposal.term)), "{id}");
        assert!(network.replica(id).unwrap().state().is_draining(TargetId(7)), "{id}");
    }
}

#[test]
fn raft_proposals_from_a_follower_or_for_another_active_node_are_rejected() {
    let (mut network, owner) = settled(4, Conditions::default());
    let follower = others(&network, owner)[0];
    assert_eq!(
        network.propose(follower, &drain(1)),
        Err(ProposeError::NotLeader { leader: Some(owner) })
    );
    let claim = network.replica(owner).unwrap().owner_claim();
    let earlier = Owner { epoch: Epoch(claim.epoch.0 - 1), ..claim };
    let other_boot = Owner { incarnation: Incarnation(claim.incarnation.0 + 1), ..claim };
    for outsider in [earlier, other_boot] {
        let grant = Command::Grant { owner: outsider, grants: Vec::new() };
        assert_eq!(network.propose(owner, &grant), Err(ProposeError::OtherOwner));
    }
}

#[test]
fn a_crashed_leader_is_replaced_within_45_ms() {
    let mut outages_us = Vec::new();
    for seed in 0..200 {
        let (mut network, owner) = settled(seed, Conditions::default());
        network.crash(owner);
        let crashed_ns = network.now_ns();
        network.run_until("another owner with a lease", 200, |network| network.owner().is_some());
        outages_us.push((network.now_ns() - crashed_ns) / 1_000);
    }
    outages_us.sort_unstable();
    let (median, worst) = (outages_us[100], outages_us[199]);
    println!("takeover committed and leased after a crash: median {median} us, worst {worst} us");
    assert!(worst <= 45_000, "worst {worst} us");
}

#[test]
fn cluster_survives_repeated_owner_crashes_without_failback() {
    let (mut network, mut owner) = settled(11, Conditions::default());
    for round in 0..10 {
        network.crash(owner);
        let next = network.run_until_owned();
        assert_ne!(next, owner, "round {round}");
        network.start(owner);
        network.run_for_ms(200);
        assert_eq!(network.owner(), Some(next), "round {round}: no need to change again");
        owner = next;
    }
}

#[test]
fn a_quiet_or_slightly_lossy_cluster_never_changes_its_leader() {
    for loss_per_mille in [0, 1, 10] {
        let conditions = Conditions { loss_per_mille, ..Conditions::default() };
        let (mut network, owner) = settled(21, conditions);
        let term = network.replica(owner).unwrap().term();
        network.run_for_ms(60_000);
        assert_eq!(network.replica(owner).unwrap().term(), term, "{loss_per_mille} per mille");
    }
}

#[test]
fn stalls_of_25_ms_do_not_depose_a_leader() {
    let (mut network, owner) = settled(22, Conditions::default());
    let term = network.replica(owner).unwrap().term();
    for _ in 0..100 {
        network.stall(owner, 25_000);
        network.run_for_ms(300);
    }
    assert_eq!(network.replica(owner).unwrap().term(), term);
    assert_eq!(network.owner(), Some(owner));
}

#[test]
fn raft_leader_keeps_its_lease_while_a_disk_stalls() {
    let (mut network, owner) = settled(23, Conditions::default());
    network.conditions_mut().sync_us = (150_000, 200_000);
    for target in 0..20 {
        network.propose(owner, &drain(target)).unwrap();
        network.run_for_ms(100);
        assert_eq!(network.owner(), Some(owner), "target {target}");
    }
}

#[test]
fn leadership_transfer_reaches_the_chosen_member_within_8_ms() {
    for seed in 0..50 {
        let (mut network, owner) = settled(seed, Conditions::default());
        for successor in others(&network, owner) {
            let from = network.run_until_owned();
            if from == successor {
                continue;
            }
            let begin_ns = network.now_ns();
            network
                .with_replica(from, |replica, now| replica.transfer_to(now, successor))
                .unwrap()
                .unwrap();
            network
                .run_until("the successor owns", 100, |network| network.owner() == Some(successor));
            let took_us = (network.now_ns() - begin_ns) / 1_000;
            assert!(took_us < 8_000, "seed {seed}: {took_us} us");
            network.run_for_ms(50);
        }
    }
}

#[test]
fn leader_lease_ends_before_the_successor_learns_of_a_leadership_transfer() {
    let (mut network, owner) = settled(31, Conditions::default());
    let successor = others(&network, owner)[0];
    let replica = network.replica(owner).unwrap();
    assert!(replica.lease_until(network.local_now(owner)).is_some());
    let outputs = network
        .with_replica(owner, |replica, now| {
            replica.transfer_to(now, successor).unwrap();
            std::iter::from_fn(|| replica.poll_output()).collect::<Vec<_>>()
        })
        .unwrap();
    let ended = outputs.iter().position(|output| matches!(output, Output::LeaseUntil(None)));
    let sent = outputs.iter().position(|output| matches!(output, Output::Send { .. }));
    assert!(ended.is_some() && ended < sent, "{outputs:?}");
}

#[test]
fn cluster_recovers_within_80_ms_from_a_transfer_to_an_unreachable_member() {
    for seed in 0..50 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let dead = others(&network, owner)[0];
        network.isolate(dead);
        let term = network.replica(owner).unwrap().term();
        network
            .with_replica(owner, |replica, now| replica.transfer_to(now, dead))
            .unwrap()
            .unwrap();
        let begin_ns = network.now_ns();
        network.run_until("an owner again", 500, |network| network.owner().is_some());
        let took_ms = (network.now_ns() - begin_ns) / 1_000_000;
        assert!(took_ms < 80, "seed {seed}: {took_ms} ms");
        let now_owner = network.owner().unwrap();
        assert_ne!(network.replica(now_owner).unwrap().term(), term, "seed {seed}: a new term");
        network.heal();
        network.run_for_ms(500);
        assert!(network.owner().is_some(), "seed {seed}");
    }
}

#[test]
fn leadership_transfer_from_a_follower_or_to_an_invalid_member_is_rejected() {
    let (mut network, owner) = settled(33, Conditions::default());
    let follower = others(&network, owner)[0];
    let transfer = |network: &mut Network, from, to| {
        network.with_replica(from, |replica, now| replica.transfer_to(now, to)).unwrap()
    };
    assert_eq!(transfer(&mut network, follower, owner), Err(TransferError::NotLeader));
    assert_eq!(
        transfer(&mut network, owner, MemberId(9)),
        Err(TransferError::NoSuchMember(MemberId(9)))
    );
    assert_eq!(transfer(&mut network, owner, owner), Err(TransferError::NoSuchMember(owner)));
}

#[test]
fn a_member_that_fell_far_behind_gets_a_snapshot() {
    let compaction =
        Compaction { entries: 50, bytes: 1 << 20, retained_entries: 10, ..Compaction::default() };
    let (mut network, owner) = settled(41, Conditions { compaction, ..Conditions::default() });
    let behind = others(&network, owner)[0];
    network.crash(behind);
    for target in 0..300 {
        network.propose(owner, &drain(target)).unwrap();
        network.run_for_ms(3);
    }
    assert!(on_disk_alone(&network, owner), "nobody is to get it");
    network.start(behind);
    network.run_for_ms(300);
    assert_eq!(network.replaced(behind), 1, "one snapshot and then entries");
    assert!([owner, behind].into_iter().all(|member| on_disk_alone(&network, member)));
    let index = network.replica(owner).unwrap().state().applied();
    assert_eq!(network.replica(behind).unwrap().state().applied(), index);
    assert_eq!(
        network.replica(behind).unwrap().state().hash(),
        network.replica(owner).unwrap().state().hash()
    );
    // The received snapshot was also stored on disk.
    network.crash(behind);
    network.start(behind);
    network.run_for_ms(300);
    assert_eq!(network.replaced(behind), 0);
    assert_eq!(network.replica(behind).unwrap().state().draining().len(), 300);
}

fn on_disk_alone(network: &Network, member: MemberId) -> bool {
    network.replica(member).is_some_and(|replica| replica.node.store().is_snapshot_released())
}

#[test]
fn former_leader_frees_the_snapshot_that_it_kept_for_a_follower() {
    let (mut network, owner) = settled(44, Conditions::default());
    let next = others(&network, owner)[0];
    // Request a snapshot for a member that never fetches it.
    let asked = |replica: &mut crate::Replica, _| replica.node.store().snapshot(0, next.0).is_err();
    assert_eq!(network.with_replica(owner, asked), Some(true));
    network.run_for_ms(100);
    assert!(!on_disk_alone(&network, owner));
    let transfer = |replica: &mut crate::Replica, now| replica.transfer_to(now, next);
    assert_eq!(network.with_replica(owner, transfer), Some(Ok(())));
    network.run_until("another owner", 1_000, |network| network.owner() == Some(next));
    network.run_for_ms(100);
    assert!(on_disk_alone(&network, owner));
}

#[test]
fn follower_storing_a_snapshot_answers_heartbeats_and_gets_no_second_snapshot() {
    let compaction =
        Compaction { entries: 50, bytes: 1 << 20, retained_entries: 10, ..Compaction::default() };
    let (mut network, owner) = settled(43, Conditions { compaction, ..Conditions::default() });
    let [behind, other] = others(&network, owner)[..] else { panic!("three members") };
    network.crash(behind);
    // The last entry is the one at which a snapshot is taken.
    for target in 0..299 {
        network.propose(owner, &drain(target)).unwrap();
        network.run_for_ms(3);
    }
    // From now on the quorum depends on the lagging member.
    network.crash(other);
    network.conditions_mut().sync_us = (400_000, 400_000);
    network.start(behind);
    let index = network.replica(owner).unwrap().state().applied();
    network.run_until("the snapshot arrives", 100, |network| {
        network.replica(behind).is_some_and(|replica| replica.status().commit == index)
    });
    let term = network.replica(owner).unwrap().term();
    for _ in 0..39 {
        network.run_for_ms(10);
        assert_eq!((network.replaced(behind), network.owner()), (0, Some(owner)));
        assert_eq!(network.snapshots_on_the_way(), 0);
        assert!(network.replica(behind).unwrap().state().applied() < index, "as it was");
    }
    network.run_for_ms(20);
    assert_eq!(network.replaced(behind), 1);
    assert_eq!(network.replica(behind).unwrap().state().draining().len(), 299);
    let entry = network.propose(owner, &drain(900)).unwrap();
    network.run_for_ms(900);
    assert!(network.applied(behind).contains(&(entry.index, entry.term)));
    assert_eq!(network.replica(owner).unwrap().term(), term);
}

#[test]
fn a_lost_raft_snapshot_is_sent_again() {
    let compaction =
        Compaction { entries: 50, bytes: 1 << 20, retained_entries: 10, ..Compaction::default() };
    let (mut network, owner) = settled(42, Conditions { compaction, ..Conditions::default() });
    let behind = others(&network, owner)[0];
    network.crash(behind);
    for target in 0..200 {
        network.propose(owner, &drain(target)).unwrap();
        network.run_for_ms(3);
    }
    // The loss is not reported to the leader, so its retry timeout must expire.
    network.conditions_mut().reports_lost_snapshots = false;
    network.start(behind);
    network.run_until("a snapshot on its way", 1_000, |network| network.snapshots_on_the_way() > 0);
    network.lose_snapshots_on_the_way();
    network.run_for_ms(5_000);
    assert_eq!(network.replaced(behind), 0);
    network.run_until("caught up", 20_000, |network| {
        network.replica(behind).is_some_and(|replica| replica.state().draining().len() == 200)
    });
}

#[test]
fn relaxed_timing_fails_over_within_260_ms() {
    let timing = Timing::RELAXED;
    for seed in 0..20 {
        let (mut network, owner) = settled(seed, Conditions { timing, ..Conditions::default() });
        network.crash(owner);
        let crashed_ns = network.now_ns();
        network.run_until("another owner", 1_000, |network| network.owner().is_some());
        let took_ms = (network.now_ns() - crashed_ns) / 1_000_000;
        assert!(took_ms <= 260, "seed {seed}: {took_ms} ms");
    }
}

#[test]
fn raft_status_lists_all_members_on_the_leader_only() {
    let (network, owner) = settled(51, Conditions::default());
    let status = network.replica(owner).unwrap().status();
    let ids: Vec<_> = status.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [ONE, TWO, THREE]);
    assert!(status.members.iter().all(|member| member.active && member.matched > 0));
    assert!(status.lease_until.is_some());
    let follower = others(&network, owner)[0];
    let status = network.replica(follower).unwrap().status();
    assert!(status.members.is_empty() && status.lease_until.is_none());
    assert_eq!(status.leader, Some(owner));
}
