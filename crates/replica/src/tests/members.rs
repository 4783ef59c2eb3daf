//! Tests of adding, removing and replacing members in a running cluster.

use super::{THREE, TWO, drain, others, settled};
use crate::testing::{Conditions, Network, Prng};
use crate::{Compaction, ProposeError};
use holdfast_cluster::{Command, Configuration, MemberCommand, MemberId, MemberRecord, level};

const FOUR: MemberId = MemberId(4);

fn record(id: MemberId) -> (MemberId, MemberRecord) {
    (id, MemberRecord::new(format!("10.99.0.{id}:7000"), false))
}

pub(super) fn begin(
    network: &mut Network,
    leader: MemberId,
    add: Option<MemberId>,
    remove: Option<MemberId>,
) -> Result<(), ProposeError> {
    let command = Command::Members(MemberCommand::Begin { add: add.map(record), remove });
    network.propose(leader, &command).map(drop)
}

pub(super) fn configuration(network: &Network, id: MemberId) -> &Configuration {
    network.replica(id).expect("the member is running").configuration()
}

fn is_over(network: &Network) -> bool {
    network.owner().is_some_and(|owner| {
        let replica = network.replica(owner).expect("the owner is running");
        let membership = replica.state().membership();
        membership.change().is_none() && !replica.configuration().is_joint()
    })
}

/// Runs the simulation until the membership change that was just started has finished.
pub(super) fn finish(network: &mut Network, most_ms: u64) {
    network.run_for_ms(10);
    network.run_until("the change of members is over", most_ms, is_over);
}

pub(super) fn voters(ids: &[u64]) -> Configuration {
    Configuration::of_voters(ids.iter().copied().map(MemberId))
}

#[test]
fn a_member_joins_as_a_learner_and_gets_its_vote_when_it_has_caught_up() {
    for seed in 0..30 {
        let (mut network, owner) = settled(seed, Conditions::default());
        for target in 0..20 {
            network.propose(owner, &drain(target)).unwrap();
        }
        begin(&mut network, owner, Some(FOUR), None).unwrap();
        network.run_for_ms(100);
        let known = configuration(&network, owner);
        assert!(known.learners.contains(&FOUR), "seed {seed}: nobody is there to be promoted");
        network.join(FOUR);
        finish(&mut network, 2_000);
        network.run_for_ms(50);
        for id in network.members() {
            assert_eq!(configuration(&network, id), &voters(&[1, 2, 3, 4]), "seed {seed}: {id}");
        }
        assert_eq!(network.replaced(FOUR), 1, "seed {seed}: it began with a snapshot");
        assert_eq!(network.owner(), Some(owner), "seed {seed}: nobody noticed");
        let state = network.replica(FOUR).unwrap().state();
        assert_eq!(state.draining().len(), 20, "seed {seed}");
    }
}

#[test]
fn added_member_counts_toward_the_quorum_in_a_failover() {
    for seed in 0..20 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let follower = others(&network, owner)[0];
        begin(&mut network, owner, Some(FOUR), Some(follower)).unwrap();
        network.join(FOUR);
        finish(&mut network, 2_000);
        network.crash(owner);
        let next = network.run_until_owned();
        assert!(next != owner && next != follower, "seed {seed}: {next}");
    }
}

#[test]
fn a_dead_member_is_replaced_and_cannot_come_back() {
    for seed in 0..20 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let dead = others(&network, owner)[0];
        network.crash(dead);
        begin(&mut network, owner, Some(FOUR), Some(dead)).unwrap();
        network.join(FOUR);
        finish(&mut network, 2_000);
        assert!(network.replica(owner).unwrap().state().membership().is_retired(dead));
        // The removed member restarts with its old disk, and the cluster rejects its ID.
        network.start(dead);
        network.run_for_ms(500);
        assert_eq!(network.owner(), Some(owner), "seed {seed}: it disturbs nobody");
        assert!(!configuration(&network, owner).contains(dead), "seed {seed}");
        // Its ID can never be added again.
        begin(&mut network, owner, Some(dead), None).unwrap();
        network.run_for_ms(100);
        assert!(!configuration(&network, owner).contains(dead), "seed {seed}");
    }
}

#[test]
fn owner_transfers_leadership_before_it_is_removed() {
    for seed in 0..30 {
        let (mut network, owner) = settled(seed, Conditions::default());
        begin(&mut network, owner, None, Some(owner)).unwrap();
        network.run_until("another owner", 500, |network| {
            network.owner().is_some_and(|now| now != owner)
        });
        finish(&mut network, 1_000);
        network.run_for_ms(100);
        let now = network.run_until_owned();
        assert!(!configuration(&network, now).contains(owner), "seed {seed}");
        assert_eq!(configuration(&network, now).members().len(), 2, "seed {seed}");
    }
}

/// Removes a follower, and cuts it off while the end of the joint configuration is on its way.
fn leaving_member_cut_off(seed: u64) -> (Network, MemberId) {
    let (mut network, owner) = settled(seed, Conditions::default());
    let leaving = others(&network, owner)[0];
    begin(&mut network, owner, None, Some(leaving)).unwrap();
    network.run_until("a joint configuration", 100, |it| configuration(it, owner).is_joint());
    network.cut_one_way(owner, leaving);
    (network, leaving)
}

#[test]
fn leaving_member_halts_although_it_missed_the_last_entry() {
    for seed in 0..10 {
        let (mut network, leaving) = leaving_member_cut_off(seed);
        // This is longer than a message takes, and shorter than a commit.
        network.run_for_us(200);
        network.heal();
        network.run_until("the member halts", 100, |it| it.has_ended(leaving));
    }
}

#[test]
fn leaving_member_that_missed_the_last_message_halts_when_it_is_refused() {
    for seed in 0..10 {
        let (mut network, leaving) = leaving_member_cut_off(seed);
        finish(&mut network, 100);
        network.heal();
        network.run_for_ms(200);
        assert!(!network.has_ended(leaving), "seed {seed}: Raft sends it nothing");
        network.with_replica(leaving, |replica, _| replica.handle_removal());
        assert!(network.has_ended(leaving), "seed {seed}");
    }
}

#[test]
fn refusal_does_not_halt_a_member_that_stays_or_whose_removal_was_cancelled() {
    let (mut network, owner) = settled(3, Conditions::default());
    let [leaving, staying] = others(&network, owner)[..] else { panic!("three members") };
    begin(&mut network, owner, Some(FOUR), Some(leaving)).unwrap();
    network.run_for_ms(100);
    network.with_replica(staying, |replica, _| replica.handle_removal());
    network.propose(owner, &Command::Members(MemberCommand::Cancel)).unwrap();
    finish(&mut network, 100);
    network.with_replica(leaving, |replica, _| replica.handle_removal());
    assert!(!network.has_ended(staying) && !network.has_ended(leaving));
}

#[test]
fn membership_change_completes_under_the_next_leader() {
    for seed in 0..60 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let leaving = others(&network, owner)[1];
        begin(&mut network, owner, Some(FOUR), Some(leaving)).unwrap();
        network.join(FOUR);
        network.run_for_us(seed * 997 % 60_000);
        network.crash(owner);
        network.run_for_ms(300);
        network.start(owner);
        finish(&mut network, 3_000);
        let now = network.run_until_owned();
        let mut expected = vec![owner, FOUR];
        expected
            .extend(others(&network, owner).into_iter().filter(|id| *id != leaving && *id != FOUR));
        assert_eq!(
            configuration(&network, now),
            &Configuration::of_voters(expected),
            "seed {seed}"
        );
    }
}

#[test]
fn cluster_grows_to_five_survives_a_power_failure_and_shrinks_to_two() {
    let compaction =
        Compaction { entries: 30, bytes: 1 << 20, retained_entries: 5, ..Compaction::default() };
    let mut network = Network::new(1, 7, Conditions { compaction, ..Conditions::default() });
    network.run_until_owned();
    for id in 2..=5 {
        let leader = network.run_until_owned();
        begin(&mut network, leader, Some(MemberId(id)), None).unwrap();
        network.join(MemberId(id));
        finish(&mut network, 3_000);
        for target in 0..40 {
            let leader = network.run_until_owned();
            network.propose(leader, &drain(target)).unwrap();
            network.run_for_ms(2);
        }
    }
    network.run_for_ms(200);
    for id in network.members() {
        network.crash(id);
    }
    for id in network.members() {
        network.start(id);
    }
    for id in [1, 2, 3] {
        let leader = network.run_until_owned();
        network.run_for_ms(100);
        begin(&mut network, leader, None, Some(MemberId(id))).unwrap();
        finish(&mut network, 3_000);
        network.run_for_ms(200);
    }
    let owner = network.run_until_owned();
    let left = configuration(&network, owner);
    assert_eq!((left.members(), &left.voters), ([FOUR, MemberId(5)].into(), &[owner].into()));
    assert_eq!(network.replica(owner).unwrap().state().draining().len(), 40);
}

#[test]
fn adding_a_member_that_never_starts_can_be_cancelled() {
    let (mut network, owner) = settled(3, Conditions::default());
    let leaving = others(&network, owner)[0];
    begin(&mut network, owner, Some(FOUR), Some(leaving)).unwrap();
    network.run_for_ms(200);
    network.propose(owner, &Command::Members(MemberCommand::Cancel)).unwrap();
    finish(&mut network, 1_000);
    assert_eq!(configuration(&network, owner), &voters(&[1, 2, 3]));
    assert!(network.replica(owner).unwrap().state().membership().is_retired(FOUR));
}

#[test]
fn new_cluster_takes_the_feature_level_of_its_founding_majority() {
    let mut network = Network::new(3, 5, Conditions::default());
    network.crash(THREE);
    let owner = network.run_until_owned();
    network.run_for_ms(500);
    let membership =
        |network: &Network, id| network.replica(id).unwrap().state().membership().clone();
    let founded = membership(&network, owner);
    assert_eq!(founded.level(), level::LEVEL);
    assert_eq!(founded.configuration(), Some(&voters(&[1, 2, 3])));
    assert_eq!(founded.record(TWO).unwrap().address, "10.99.0.2:7000");
    network.start(THREE);
    network.run_for_ms(200);
    assert_eq!(membership(&network, THREE).level(), level::LEVEL);
}

#[test]
fn upgrade_does_not_raise_the_feature_level_while_a_member_is_away() {
    let old = Conditions { level_max: level::FLOOR, ..Conditions::default() };
    let (mut network, _) = settled(18, old);
    network.conditions_mut().level_max = u32::MAX;
    network.members().into_iter().for_each(|id| network.crash(id));
    [MemberId(1), TWO].into_iter().for_each(|id| network.start(id));
    let owner = network.run_until_owned();
    network.run_for_ms(2_000);
    let level = |network: &Network| network.replica(owner).unwrap().state().membership().level();
    assert_eq!(level(&network), level::FLOOR);
    network.start(THREE);
    network.run_for_ms(500);
    assert_eq!(level(&network), level::LEVEL);
}

#[test]
fn members_use_the_new_address_that_a_moved_member_advertises() {
    let (mut network, owner) = settled(14, Conditions::default());
    let moved = others(&network, owner)[0];
    network.crash(moved);
    network.set_address(moved, moved, "10.99.7.7:7000");
    // The member is unreachable at its old address.
    for other in others(&network, moved) {
        network.cut_one_way(other, moved);
    }
    network.start(moved);
    network.run_for_ms(500);
    assert_eq!(network.addresses_of(moved, owner)[0], "10.99.7.7:7000");
    assert_eq!(network.owner(), Some(owner), "its search for others disturbs nobody");
}

#[test]
fn addresses_in_the_files_are_tried_after_the_recorded_ones_when_all_members_move() {
    let (mut network, owner) = settled(15, Conditions::default());
    let everybody = network.members();
    everybody.iter().for_each(|id| network.crash(*id));
    for reader in &everybody {
        for member in &everybody {
            network.set_address(*reader, *member, &format!("10.98.0.{member}:7000"));
        }
    }
    everybody.iter().for_each(|id| network.start(*id));
    for reader in others(&network, owner) {
        let wanted = format!("10.98.0.{owner}:7000");
        let recorded = format!("10.99.0.{owner}:7000");
        assert_eq!(network.addresses_of(owner, reader), [recorded, wanted], "nobody was heard yet");
    }
    network.run_until_owned();
    network.run_for_ms(200);
    for reader in others(&network, owner) {
        assert_eq!(network.addresses_of(owner, reader), [format!("10.98.0.{owner}:7000")]);
    }
}

#[test]
fn cluster_feature_level_does_not_rise_while_any_node_is_limited_to_an_older_level() {
    let conditions = Conditions { level_max: level::FLOOR, ..Conditions::default() };
    let (mut network, owner) = settled(16, conditions);
    let level = |network: &Network, id| network.replica(id).unwrap().state().membership().level();
    assert_eq!(level(&network, owner), level::FLOOR);
    network.conditions_mut().level_max = u32::MAX;
    for id in network.members() {
        let owner = network.run_until_owned();
        assert_eq!(level(&network, owner), level::FLOOR, "one still holds it back");
        network.crash(id);
        network.start(id);
        network.run_for_ms(500);
    }
    let owner = network.run_until_owned();
    assert_eq!(level(&network, owner), level::LEVEL);
}

#[test]
fn cluster_feature_level_rises_only_on_command_if_any_node_is_set_to_manual_upgrades() {
    let held = Conditions { level_max: level::FLOOR, ..Conditions::default() };
    let (mut network, _) = settled(17, held);
    let level = |network: &Network, id| network.replica(id).unwrap().state().membership().level();
    for (at, id) in network.members().into_iter().enumerate() {
        network.conditions_mut().level_max = u32::MAX;
        // The last member allows an automatic raise, but the other two still block it.
        network.conditions_mut().manual_level_raise = at < 2;
        network.crash(id);
        network.start(id);
        network.run_for_ms(500);
    }
    let owner = network.run_until_owned();
    network.run_for_ms(500);
    assert_eq!(level(&network, owner), level::FLOOR);
    let replica = network.replica(owner).unwrap();
    assert_eq!(replica.level_held_back(), Some(level::LEVEL));
    assert_eq!(replica.pending_level(), Some(level::FLOOR), "nobody waits for it");
    let raise = Command::Members(MemberCommand::RaiseLevel(level::LEVEL));
    network.propose(owner, &raise).unwrap();
    network.run_for_ms(200);
    assert_eq!(level(&network, owner), level::LEVEL);
    assert_eq!(network.replica(owner).unwrap().level_held_back(), None);
}

#[test]
fn feature_level_does_not_rise_while_the_last_members_upgrade_is_unconfirmed() {
    let old = Conditions { level_max: level::FLOOR, ..Conditions::default() };
    let (mut network, _) = settled(17, old);
    let level = |network: &Network, id| network.replica(id).unwrap().state().membership().level();
    let members = network.members();
    let last = *members.last().unwrap();
    network.conditions_mut().level_max = u32::MAX;
    for id in members {
        network.crash(id);
        network.start(id);
        network.replica_mut(id).unwrap().set_on_trial(id == last);
        network.run_for_ms(500);
    }
    let owner = network.run_until_owned();
    assert_eq!(level(&network, owner), level::FLOOR);
    network.replica_mut(last).unwrap().set_on_trial(false);
    network.run_for_ms(200);
    assert_eq!(level(&network, owner), level::LEVEL);
}

#[test]
fn wiped_member_halts_when_it_rejoins_under_its_old_id() {
    let (mut network, owner) = settled(13, Conditions::default());
    let wiped = others(&network, owner)[0];
    network.crash(wiped);
    network.wipe(wiped);
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        network.start(wiped);
        network.run_for_ms(2_000);
    }));
    let message = outcome.expect_err("it halts").downcast::<String>().expect("words");
    assert!(
        message.contains("has voted before") || message.contains("its disk lost data"),
        "{message}"
    );
}

#[test]
fn force_quorum_makes_the_survivor_the_owner_and_excludes_the_others() {
    for seed in 0..20 {
        let (mut network, owner) = settled(seed, Conditions::default());
        let survivor = others(&network, owner)[0];
        for id in network.members() {
            network.crash(id);
        }
        network.force_quorum(survivor);
        network.start(survivor);
        assert_eq!(network.run_until_owned(), survivor, "seed {seed}");
        assert_eq!(configuration(&network, survivor), &Configuration::of_voters([survivor]));
        let state = network.replica(survivor).unwrap().state();
        assert_eq!(state.membership().generation(), 1);
        // The cluster can grow again with new IDs.
        begin(&mut network, survivor, Some(FOUR), None).unwrap();
        network.join(FOUR);
        finish(&mut network, 2_000);
        network.run_for_ms(100);
        // An excluded member restarts and gets no lease.
        network.start(owner);
        network.run_for_ms(500);
        assert_eq!(network.lease_holders(), [survivor], "seed {seed}");
    }
}

/// Starts a random membership change on the owner, and starts the joining machine if there is one.
pub(super) fn change_members(network: &mut Network, prng: &mut Prng, next_id: &mut u64) {
    let Some(owner) = network.owner() else { return };
    let voters: Vec<MemberId> = configuration(network, owner).voters.iter().copied().collect();
    let pick = voters[prng.between(0, voters.len() as u64 - 1) as usize];
    let add = (voters.len() < 6 && prng.chance(600)).then_some(MemberId(*next_id));
    let remove = (voters.len() > 2 && (add.is_none() || prng.chance(600))).then_some(pick);
    if begin(network, owner, add, remove).is_ok()
        && let Some(id) = add
    {
        *next_id += 1;
        network.join(id);
    }
    if prng.chance(100) {
        let _refused = network.propose(owner, &Command::Members(MemberCommand::Cancel));
    }
}

#[test]
fn members_that_moved_one_by_one_find_each_other_without_edits_to_the_other_files() {
    let (mut network, _) = settled(17, Conditions::default());
    for moved in network.members() {
        network.crash(moved);
        network.set_address(moved, moved, &format!("10.98.0.{moved}:7000"));
        network.start(moved);
        network.run_for_ms(1_000);
    }
    // After a restart, a member knows only its file and the entries that it knows to be committed.
    let owner = network.run_until_owned();
    network.propose(owner, &drain(1)).unwrap();
    network.run_for_ms(50);
    network.members().into_iter().for_each(|id| network.crash(id));
    for reader in network.members() {
        network.start(reader);
        for other in others(&network, reader) {
            assert_eq!(network.addresses_of(other, reader)[0], format!("10.98.0.{other}:7000"));
        }
    }
}

#[test]
fn removal_waits_while_the_running_members_would_not_be_a_majority() {
    let mut network = Network::new(5, 18, Conditions::default());
    let owner = network.run_until_owned();
    network.run_for_ms(200);
    let [dead, lost, leaving, staying] = others(&network, owner)[..] else {
        panic!("five members")
    };
    network.crash(dead);
    network.crash(lost);
    network.run_for_ms(500);

    begin(&mut network, owner, None, Some(leaving)).unwrap();
    network.run_for_ms(1_000);
    assert_eq!(configuration(&network, owner), &voters(&[1, 2, 3, 4, 5]));
    assert_eq!(network.owner(), Some(owner));

    network.start(dead);
    finish(&mut network, 2_000);
    assert_eq!(configuration(&network, owner), &voters(&[owner.0, dead.0, lost.0, staying.0]));
}
