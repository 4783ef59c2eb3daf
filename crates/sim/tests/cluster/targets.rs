//! Owner announcements to targets, and health reports from targets.

use super::*;
use holdfast_cluster::{Epoch, TargetId};
use holdfast_member::{
    Delivery, NoticeState, OwnerAnnouncement, TargetEvent, TargetReply, TargetReport,
};
use holdfast_packet::Nanos;

const TARGETS: [TargetId; 3] = [TargetId(1), TargetId(2), TargetId(3)];

/// Connects every target to every member, as `holdfast-target` does.
fn join_all(world: &mut World) {
    let members: Vec<MemberId> = world.nodes().map(|(id, _)| id).collect();
    for member in members {
        for target in TARGETS {
            world.target_event(member, target, TargetEvent::Joined);
        }
    }
}

/// Returns a simulation in which every target has connected to every member.
fn joined(setup: Setup) -> World {
    let mut world = world(setup);
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    join_all(&mut world);
    world.run_for_ms(100);
    world
}

/// Returns the owner announcements that `member` has sent since `start`.
fn announced(world: &World, member: MemberId, start: Nanos) -> Vec<(TargetId, OwnerAnnouncement)> {
    let notices = world.node(member).unwrap().notices().iter();
    let lately = notices.filter(|(at, ..)| *at >= start);
    lately.map(|(_, target, notice)| (*target, notice.clone())).collect()
}

fn rows(world: &mut World, member: MemberId) -> Vec<TargetReply> {
    match ask(world, member, OperatorRequest::TARGET_LIST) {
        OperatorReply::TargetList(list) => list,
        other => panic!("{other:?}"),
    }
}

fn epoch(world: &World, member: MemberId) -> Epoch {
    world.node(member).unwrap().member().state().owner().unwrap().epoch
}

#[test]
fn new_owner_is_announced_to_every_target_at_once_and_until_acknowledged() {
    let mut world = joined(Setup::default());
    let first = owner(&world);
    assert_eq!(announced(&world, first, Nanos::ZERO).len(), 3 + 3, "joined, and once repeated");
    world.kill(first);
    run_until_replaced(&mut world, first);
    let (second, taken) = (owner(&world), world.now());
    world.run_for_ms(1);
    let notices = announced(&world, second, taken);
    let named: Vec<TargetId> = notices.iter().map(|(target, _)| *target).collect();
    assert_eq!(named, TARGETS);
    let now = epoch(&world, second);
    for (target, notice) in notices {
        assert_eq!((notice.owner.member, notice.owner.epoch), (second, now));
        assert_eq!(notice.key, None, "a target without marking gets no key");
        if target != TargetId(3) {
            let event = TargetEvent::Acknowledged { epoch: now };
            world.target_event(second, target, event);
        }
    }
    world.run_for_ms(5_000);
    let later = announced(&world, second, taken.plus_ms(2));
    assert!(later.len() >= 5 && later.iter().all(|(target, _)| *target == TargetId(3)));
    let rows = rows(&mut world, second);
    assert_eq!(rows[0].notice, NoticeState::Acknowledged { epoch: now });
    assert!(rows[2].overdue && !rows[1].overdue);
    let OperatorReply::Status(status) = ask(&mut world, second, OperatorRequest::STATUS) else {
        panic!("no status")
    };
    let named = |text: &str| status.problems.iter().any(|problem| problem.what.contains(text));
    assert!(named("target t3 (0 flows) has not acknowledged"), "{:?}", status.problems);
}

#[test]
fn suspended_owner_sends_no_announcement_to_targets_after_resuming() {
    let mut world = joined(Setup::default());
    let first = owner(&world);
    world.freeze(first, true);
    run_until_replaced(&mut world, first);
    let thawed = world.now();
    world.freeze(first, false);
    world.run_for_ms(3_000);
    assert!(announced(&world, first, thawed).is_empty());
    assert_invariants(&mut world);
}

#[test]
fn gue_authentication_key_differs_per_backend_and_changes_after_failover() {
    let mut world = joined(Setup { delivery: Delivery::Marked, ..Setup::default() });
    let first = owner(&world);
    let (_, notice) = announced(&world, first, Nanos::ZERO).pop().unwrap();
    let others = announced(&world, first, Nanos::ZERO);
    let keys: Vec<_> = others.iter().rev().take(3).map(|(_, n)| n.key.clone().unwrap()).collect();
    assert!(keys[0] != keys[1] && keys[1] != keys[2], "each target has its own");
    world.kill(first);
    run_until_replaced(&mut world, first);
    let second = owner(&world);
    world.run_for_ms(1);
    let announced = announced(&world, second, Nanos::ZERO);
    let (_, next) = announced.iter().find(|(_, next)| next.inside == notice.inside).unwrap();
    assert!(next.key.is_some(), "any owner can mark at once");
    assert_ne!(next.key, notice.key);
    assert_invariants(&mut world);
}

#[test]
fn backend_list_shows_backends_that_refuse_the_active_node_or_report_being_unhealthy() {
    let mut world = joined(Setup::default());
    let first = owner(&world);
    let now = epoch(&world, first);
    let known = Epoch(now.0 + 1);
    world.target_event(first, TargetId(1), TargetEvent::Refused { epoch: now, known });
    let sick = TargetReport { healthy: false, load_percent: 30, ..TargetReport::default() };
    world.target_event(first, TargetId(2), TargetEvent::Report(sick));
    let rows = rows(&mut world, first);
    assert_eq!((rows[0].notice, rows[0].refused), (NoticeState::Refused { known }, 1));
    assert_eq!((rows[1].report, rows[1].open), (Some(sick), false));
    assert!(rows[2].open);
}
