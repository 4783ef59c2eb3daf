//! Membership changes and disk failures while a peer sends traffic.

use super::{ask, assert_invariants, connected, owner, seeds, takeover_ms};
use holdfast_api::FailureKind;
use holdfast_cluster::{MemberId, MemberRecord, SessionPolicy, level};
use holdfast_member::{MemberEvent, OperatorReply, OperatorRequest};
use holdfast_sim::world::{RunState, Setup};

fn others(owner: MemberId) -> Vec<MemberId> {
    (1..=3).map(MemberId).filter(|id| *id != owner).collect()
}

#[test]
fn owner_with_a_failed_disk_hands_over_logs_the_reason_and_exits() {
    for seed in seeds(20) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        let before = owner(&world);
        world.fail_disk(before);
        let took_ms = takeover_ms(&mut world, before);
        // This is a handover, so it is faster than an election.
        assert!(took_ms <= 25, "seed {seed}: {took_ms} ms");
        world.run_for_ms(1_500);
        let node = world.node(before).unwrap();
        assert_eq!(node.run_state(), RunState::Dead, "seed {seed}: the removed member exits");
        let reported = node.events().iter().any(|(_, event)| {
            matches!(event, MemberEvent::StorageFailed { reason } if reason.contains("no space"))
        });
        assert!(reported, "seed {seed}");
        assert_invariants(&mut world);
    }
}

#[test]
fn follower_with_a_failed_disk_exits_without_affecting_traffic() {
    for seed in seeds(20) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        let before = owner(&world);
        let follower = others(before)[0];
        let start = world.now();
        world.fail_disk(follower);
        world.run_for_ms(500);
        assert_eq!(world.node(follower).unwrap().run_state(), RunState::Dead);
        assert_eq!(owner(&world), before, "seed {seed}");
        assert!(world.peers()[0].first_answer_since(start).is_some(), "seed {seed}");
        assert_invariants(&mut world);
    }
}

#[test]
fn owner_with_a_failed_disk_exits_even_without_a_successor() {
    let mut world = connected(Setup::default());
    let before = owner(&world);
    others(before).into_iter().for_each(|id| world.kill(id));
    world.fail_disk(before);
    world.run_for_ms(1_500);
    assert_eq!(world.owner(), None);
    assert_eq!(world.node(before).unwrap().run_state(), RunState::Dead);
    assert_invariants(&mut world);
}

fn change(add: Option<u64>, remove: Option<u64>) -> OperatorRequest {
    let record = |id: u64| MemberRecord::new(format!("10.99.0.{id}:7000"), false);
    OperatorRequest::change_members(add.map(|id| (MemberId(id), record(id))), remove.map(MemberId))
}

#[test]
fn removed_member_shows_as_retired_and_its_id_cannot_be_reused() {
    let mut world = connected(Setup::default());
    let before = owner(&world);
    world.run_for_ms(200);
    let leaving = others(before)[0];
    let OperatorReply::Done(done) = ask(&mut world, before, change(None, Some(leaving.0))) else {
        panic!("the change is accepted");
    };
    assert!(done.text.contains("is about to leave"), "{}", done.text);
    world.run_for_ms(200);
    let OperatorReply::ClusterStatus(status) =
        ask(&mut world, before, OperatorRequest::CLUSTER_STATUS)
    else {
        panic!("a status");
    };
    assert_eq!(status.members.len(), 2);
    assert_eq!((status.retired, status.change), (vec![leaving], None));
    assert_eq!(owner(&world), before);
    let OperatorReply::Refused(refused) = ask(&mut world, before, change(Some(leaving.0), None))
    else {
        panic!("the ID of a removed member is refused");
    };
    assert_eq!(refused.kind(), FailureKind::Usage);
}

#[test]
fn two_members_that_move_together_find_each_other_although_one_of_them_leads() {
    let mut world = connected(Setup::default());
    world.run_for_ms(200);
    for id in [1, 2] {
        world.renumber(MemberId(id), format!("10.99.1.{id}:7000")).unwrap();
    }
    world.restart(MemberId(3), false).unwrap();
    world.run_for_ms(1_000);
    assert_ne!(owner(&world), MemberId(3));
    for (_, node) in world.nodes() {
        for (id, record) in node.member().state().membership().records() {
            assert_eq!(record.address, world.address(id));
        }
    }
    assert_invariants(&mut world);
}

#[test]
fn manual_upgrade_raises_the_feature_level_only_on_finalize() {
    let mut world = connected(Setup { level_max: level::FLOOR, ..Setup::default() });
    let finalize = OperatorRequest::FINALIZE;
    let before = owner(&world);
    let OperatorReply::Refused(refused) = ask(&mut world, before, finalize.clone()) else {
        panic!("nothing waits");
    };
    assert_eq!(refused.kind(), FailureKind::Usage);
    for id in [MemberId(1), MemberId(2), MemberId(3)] {
        world.edit(id, |config| (config.level_max, config.level_by_hand) = (u32::MAX, true));
        world.restart(id, false).unwrap();
        world.run_for_ms(2_000);
    }
    let after = owner(&world);
    let level = |world: &mut holdfast_sim::world::World| match ask(
        world,
        after,
        OperatorRequest::CLUSTER_STATUS,
    ) {
        OperatorReply::ClusterStatus(status) => (status.level, status.level_held_back),
        other => panic!("{other:?}"),
    };
    for id in [after, others(after)[0]] {
        world.set_release_on_trial(id, true);
        world.run_for_ms(200);
        let OperatorReply::Refused(refused) = ask(&mut world, after, finalize.clone()) else {
            panic!("a member that falls back to its previous release could not rejoin");
        };
        assert!(refused.message.contains(&format!("member {} is still on trial", id.0)));
        world.set_release_on_trial(id, false);
        world.run_for_ms(200);
    }
    assert_eq!(level(&mut world), (level::FLOOR, Some(level::LEVEL)));
    let OperatorReply::Done(done) = ask(&mut world, after, finalize) else {
        panic!("the owner accepts the request");
    };
    assert!(done.text.contains("is now at feature level"), "{}", done.text);
    assert_eq!(level(&mut world), (level::LEVEL, None));
    assert_invariants(&mut world);
}

#[test]
fn pending_member_replacement_shows_in_status_and_can_be_cancelled() {
    let mut world = connected(Setup::default());
    let before = owner(&world);
    world.run_for_ms(200);
    ask(&mut world, before, change(Some(4), Some(others(before)[0].0)));
    world.run_for_ms(200);
    let status = |world: &mut holdfast_sim::world::World| match ask(
        world,
        before,
        OperatorRequest::CLUSTER_STATUS,
    ) {
        OperatorReply::ClusterStatus(status) => *status,
        other => panic!("{other:?}"),
    };
    let change = status(&mut world).change.unwrap();
    assert!(
        change.contains("member 4 replaces") && change.contains("waiting for the new member"),
        "{change}"
    );
    ask(&mut world, before, OperatorRequest::CANCEL_MEMBER_CHANGE);
    world.run_for_ms(200);
    let now = status(&mut world);
    assert_eq!((now.change, now.members.len()), (None, 3));
}

#[test]
fn owner_hands_over_before_it_is_removed_from_the_cluster() {
    for seed in seeds(10) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        let before = owner(&world);
        world.run_for_ms(200);
        world.ask(before, change(None, Some(before.0)));
        let took_ms = takeover_ms(&mut world, before);
        assert!(took_ms <= 60, "seed {seed}: {took_ms} ms");
        world.run_for_ms(500);
        assert!(
            !world
                .node(owner(&world))
                .unwrap()
                .member()
                .state()
                .membership()
                .records()
                .any(|(id, _)| id == before),
            "seed {seed}: the member has left"
        );
    }
}

#[test]
fn forced_quorum_drops_all_sas_and_reuses_no_sequence_number() {
    for seed in seeds(20) {
        // With small ranges, the traffic needs grants all the time.
        let mut world = connected(Setup { seed, small_numbers: true, ..Setup::default() });
        let before = owner(&world);
        let survivor = others(before)[0];
        // The survivor misses the sequence numbers that the other two members grant and use.
        world.isolate(survivor);
        world.run_for_ms(2_000);
        let behind = world.node(survivor).unwrap().member().state().applied();
        assert!(behind < world.node(before).unwrap().member().state().applied(), "seed {seed}");
        (1..=3).map(MemberId).for_each(|id| world.kill(id));
        world.run_for_ms(100);
        world.heal();
        world.force_quorum(survivor, SessionPolicy::Delete).unwrap();
        world
            .run_until(5_000, |world| world.owner() == Some(survivor))
            .expect("the survivor becomes the owner");
        let state = world.node(survivor).unwrap().member().state();
        assert_eq!((state.children().len(), state.ike_sas().len()), (0, 0), "seed {seed}");
        assert_eq!(state.membership().generation(), 1);
        // The peer keeps using its SA for a while and gets no replies.
        world.run_for_ms(500);
        assert_invariants(&mut world);
    }
}

#[test]
fn removing_a_running_member_is_refused_while_another_is_down() {
    let mut world = connected(Setup::default());
    let before = owner(&world);
    let [dead, healthy] = others(before)[..] else { panic!("three members") };
    world.kill(dead);
    world.run_for_ms(500);
    for leaving in [healthy, before] {
        let OperatorReply::Refused(refused) =
            ask(&mut world, before, change(None, Some(leaving.0)))
        else {
            panic!("the removal of member {leaving} is refused");
        };
        assert!(refused.message.contains(&format!("not connected: member {dead}")), "{refused:?}");
    }
    let reply = ask(&mut world, before, change(None, Some(dead.0)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(500);
    // The two that remain are a pair, whose owner does not need the standby.
    let since = world.now();
    world.kill(healthy);
    world.run_for_ms(500);
    assert!(world.peers()[0].longest_silence_ms(since, world.now()) <= 10);
    assert_invariants(&mut world);
}

#[test]
fn cluster_takes_new_second_addresses_and_preferences_from_the_files() {
    let mut world = connected(Setup::default());
    fn facts(id: MemberId) -> MemberRecord {
        MemberRecord {
            second_address: format!("10.98.0.{id}:7000"),
            agent_address: format!("10.99.0.{id}:7001"),
            preference: u8::try_from(id.0).unwrap(),
            ..MemberRecord::new(format!("10.99.0.{id}:7000"), false)
        }
    }
    for id in (1..=3).map(MemberId) {
        let recorded = world.node(owner(&world)).unwrap().member().state().membership();
        assert_eq!(recorded.record(id).unwrap().second_address, "");
        world.edit(id, |config| {
            config.member_addresses.insert(config.id, facts(config.id));
        });
        world.restart(id, false).unwrap();
        world.run_for_ms(2_000);
    }
    for id in (1..=3).map(MemberId) {
        let recorded = world.node(id).unwrap().member().state().membership();
        assert!(recorded.records().all(|(id, record)| *record == facts(id)), "{recorded:?}");
        let order = super::status(&mut world, id).cluster.succession.preference;
        assert_eq!(order, [3, 2, 1].map(MemberId));
    }
}

#[test]
fn membership_change_is_refused_while_too_many_changes_are_pending() {
    let mut world = connected(Setup::default());
    let owner = owner(&world);
    let removal = || OperatorRequest::change_members(None, Some(others(owner)[0]));
    // No time passes, so none of these is committed.
    for _ in 0..holdfast_member::limits::OPERATOR_PENDING_MAX {
        world.ask(owner, OperatorRequest::target_set("t1", false));
    }
    let reply = ask(&mut world, owner, removal());
    assert!(matches!(&reply, OperatorReply::Refused(it) if it.is_temporary()), "{reply:?}");
    world.run_for_ms(100);
    let reply = ask(&mut world, owner, removal());
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
}

#[test]
fn single_member_refuses_a_switchover_without_an_empty_list_of_reasons() {
    let mut world = connected(Setup { members: 1, ..Setup::default() });
    let reply = ask(&mut world, MemberId(1), OperatorRequest::handover(None));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_eq!(refused.message, "no other member can take over");
}
