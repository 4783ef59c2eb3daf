//! Tests of a cluster of two members, in which only the leader votes.

use super::members::{begin, configuration, finish, voters};
use super::{ONE, drain, others, settled};
use crate::testing::{Conditions, Network};
use crate::{Output, ReplicaError};
use holdfast_cluster::{Command, Configuration, MemberCommand, MemberId};

const FOUR: MemberId = MemberId(4);

fn led_by(voter: MemberId, learner: MemberId) -> Configuration {
    Configuration { learners: [learner].into(), ..Configuration::of_voters([voter]) }
}

/// Shrinks a cluster of three to a pair, and returns its owner and its standby.
pub(super) fn pair(seed: u64) -> (Network, MemberId, MemberId) {
    let (mut network, owner) = settled(seed, Conditions::default());
    let [standby, removed] = others(&network, owner)[..] else { panic!("three members") };
    begin(&mut network, owner, None, Some(removed)).unwrap();
    finish(&mut network, 2_000);
    network.run_for_ms(100);
    assert_eq!(configuration(&network, owner), &led_by(owner, standby), "seed {seed}");
    (network, owner, standby)
}

fn switch_over(network: &mut Network, owner: MemberId, standby: MemberId) {
    network.with_replica(owner, |replica, now| replica.share_vote(now, Some(standby)));
    network.run_for_ms(100);
    network.with_replica(owner, |replica, now| replica.transfer_to(now, standby).unwrap());
    network.run_until("the vote has moved", 1_000, |network| {
        let known = configuration(network, owner);
        known.voters == [standby].into() && known.learners.contains(&owner)
    });
    // The next entry takes the commit index to the disks.
    network.run_for_ms(20);
}

#[test]
fn owner_of_a_pair_keeps_its_lease_and_commits_without_the_standby() {
    let (mut network, owner, standby) = pair(1);
    network.crash(standby);
    network.run_for_ms(1_000);
    network.propose(owner, &drain(7)).unwrap();
    network.run_for_ms(50);
    assert_eq!(network.owner(), Some(owner));
    assert_eq!(network.replica(owner).unwrap().state().draining().len(), 1);
}

#[test]
fn standby_of_a_pair_never_leads_and_reports_that_the_leader_is_gone() {
    let (mut network, owner, standby) = pair(2);
    network.crash(owner);
    network.run_for_ms(3_000);
    assert_eq!((network.owner(), network.replica(standby).unwrap().leader()), (None, None));
    network.start(owner);
    network
        .run_until("the owner leads again without the long wait", 500, |it| it.owner().is_some());
}

#[test]
fn owner_of_a_pair_restarts_without_the_standby() {
    let (mut network, owner, standby) = pair(3);
    network.crash(standby);
    network.crash(owner);
    network.start(owner);
    network.run_until("the owner leads again", 3_000, |it| it.owner() == Some(owner));
}

#[test]
fn switchover_moves_the_vote_so_that_the_previous_owner_may_stop_and_restart() {
    for seed in 0..20 {
        let (mut network, owner, standby) = pair(seed);
        switch_over(&mut network, owner, standby);
        let term = network.replica(standby).unwrap().term();
        network.crash(owner);
        network.run_for_ms(500);
        network.start(owner);
        network.run_for_ms(3_000);
        assert_eq!(network.owner(), Some(standby), "seed {seed}");
        assert_eq!(network.replica(standby).unwrap().term(), term, "seed {seed}: no election");
    }
}

#[test]
fn member_restored_from_before_a_switchover_does_not_elect_itself() {
    for seed in 0..20 {
        let (mut network, owner, standby) = pair(seed);
        let backup = network.disk_mut(owner).clone();
        switch_over(&mut network, owner, standby);
        // A leader that remembers what the member acknowledged would simply halt it.
        network.crash(owner);
        network.crash(standby);
        network.start(standby);
        network.run_for_ms(3_000);
        let term = network.replica(standby).unwrap().term();
        network.restore_disk(owner, backup);
        network.start(owner);
        network.run_for_ms(4_000);
        assert_eq!(network.owner(), Some(standby), "seed {seed}");
        assert_eq!(network.replica(standby).unwrap().term(), term, "seed {seed}: no election");
    }
}

#[test]
fn standby_of_a_pair_advertises_its_new_address() {
    let (mut network, owner, standby) = pair(4);
    network.crash(standby);
    network.set_address(standby, standby, "10.99.7.7:7000");
    network.cut_one_way(owner, standby);
    network.start(standby);
    network.run_for_ms(500);
    assert_eq!(network.addresses_of(standby, owner)[0], "10.99.7.7:7000");
}

#[test]
fn second_member_joins_without_a_vote_and_the_third_gives_all_a_vote() {
    let (mut network, owner, standby) = pair(5);
    begin(&mut network, owner, None, Some(standby)).unwrap();
    finish(&mut network, 2_000);
    begin(&mut network, owner, Some(FOUR), None).unwrap();
    network.join(FOUR);
    network.run_until("the second member has joined", 2_000, |network| {
        let replica = network.replica(owner).unwrap();
        assert!(!replica.configuration().is_voter(FOUR));
        replica.is_pair() && replica.state().membership().change().is_none()
    });
    begin(&mut network, owner, Some(MemberId(5)), None).unwrap();
    network.run_for_ms(100);
    switch_over(&mut network, owner, FOUR);
    network.join(MemberId(5));
    finish(&mut network, 2_000);
    assert_eq!(configuration(&network, FOUR), &voters(&[owner.0, 4, 5]));
}

#[test]
fn either_member_of_a_pair_can_be_replaced_or_removed() {
    for seed in 0..16 {
        let (mut network, owner, standby) = pair(seed);
        let (leaves, stays) = if seed % 2 == 0 { (owner, standby) } else { (standby, owner) };
        let joins = (seed % 4 < 2).then_some(FOUR);
        begin(&mut network, owner, joins, Some(leaves)).unwrap();
        joins.into_iter().for_each(|id| network.join(id));
        finish(&mut network, 3_000);
        network.run_for_ms(200);
        let owner = network.owner().unwrap();
        let left = configuration(&network, owner);
        assert_eq!(left.members(), joins.into_iter().chain([stays]).collect(), "seed {seed}");
        assert_eq!(left.voters, [owner].into(), "seed {seed}");
    }
}

#[test]
fn restored_member_waits_for_as_long_as_it_hears_another_leader() {
    let (mut network, owner, standby) = pair(6);
    let backup = network.disk_mut(owner).clone();
    switch_over(&mut network, owner, standby);
    network.crash(owner);
    network.crash(standby);
    network.start(standby);
    network.run_for_ms(3_000);
    network.restore_disk(owner, backup);
    // The member hears heartbeats, but cannot ask for the entries that it lacks.
    network.cut_one_way(owner, standby);
    network.start(owner);
    network.run_for_ms(5_000);
    assert_eq!(network.lease_holders(), [standby]);
}

#[test]
fn sole_voter_renews_its_leadership_only_when_its_log_is_on_disk() {
    let (mut network, owner, _) = pair(7);
    let term = network.replica(owner).unwrap().term();
    network.propose(owner, &drain(1)).unwrap();
    network.with_replica(owner, |replica, now| replica.renew_leadership(now));
    network.run_for_ms(100);
    assert_eq!((network.owner(), network.replica(owner).unwrap().term()), (Some(owner), term + 1));
}

#[test]
fn joining_member_is_removed_even_if_its_addition_is_cancelled_twice() {
    let (mut network, owner, standby) = pair(8);
    begin(&mut network, owner, Some(FOUR), None).unwrap();
    network.run_for_ms(100);
    for _ in 0..2 {
        network.propose(owner, &Command::Members(MemberCommand::Cancel)).unwrap();
    }
    network.run_for_ms(200);
    assert_eq!(configuration(&network, owner), &led_by(owner, standby));
}

#[test]
fn previous_owner_halts_when_the_promoted_standby_refuses_it() {
    let (mut network, owner, _) = pair(9);
    network.with_replica(owner, |replica, _| replica.handle_removal());
    assert!(network.has_ended(owner));
    let (mut network, owner) = settled(9, Conditions::default());
    network.with_replica(owner, |replica, _| replica.handle_removal());
    assert_eq!(network.owner(), Some(owner), "one member cannot stop a majority");
}

#[test]
fn founder_of_a_pair_that_lost_its_disk_halts_when_the_standby_looks_for_it() {
    let (mut network, owner, standby) = pair(10);
    network.crash(owner);
    let questions = network.with_replica(standby, |replica, _| {
        for _ in 0..100 {
            replica.handle_timeout(replica.poll_timeout().unwrap());
        }
        std::iter::from_fn(|| replica.poll_output()).collect::<Vec<_>>()
    });
    let mut alone = Network::new(1, 1, Conditions::default());
    let last = alone.with_replica(ONE, |founder, now| {
        for output in questions.unwrap() {
            if let Output::Send { bytes, .. } = output {
                let _refused = founder.handle_message(now, standby, bytes.into_vec());
            }
        }
        std::iter::from_fn(|| founder.poll_output()).last()
    });
    let Some(Some(Output::Halted(error))) = last else { panic!("the founder runs on") };
    assert_eq!(error, ReplicaError::SecondCluster { other: standby });
}

#[test]
fn restored_member_that_has_elected_itself_does_not_replace_the_state_of_the_pair() {
    for seed in 0..10 {
        let (mut network, restored, owner) = pair(seed);
        let backup = network.disk_mut(restored).clone();
        switch_over(&mut network, restored, owner);
        network.propose(owner, &drain(7)).unwrap();
        network.crash(restored);
        network.restore_disk(restored, backup);
        network.isolate(restored);
        network.forgive_lease_overlaps();
        network.start(restored);
        network.run_for_ms(3_000);
        // A daemon takes its first term from the clock.
        network.with_replica(restored, |it, now| assert!(it.skip_terms(now, it.term() + 1_000)));
        // The owner runs throughout, restarts before the members meet, or starts just then.
        if seed % 3 > 0 {
            network.crash(owner);
        }
        if seed % 3 == 1 {
            network.start(owner);
        }
        network.run_for_ms(3_000);
        network.heal();
        if seed % 3 == 2 {
            network.start(owner);
        }
        network.run_for_ms(4_000);
        assert_eq!(network.lease_holders(), [owner], "seed {seed}");
        for member in [owner, restored] {
            assert_eq!(network.replica(member).unwrap().state().draining().len(), 1, "seed {seed}");
        }
    }
}
