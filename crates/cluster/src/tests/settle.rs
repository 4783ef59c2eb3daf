//! Replays the settlements with which earlier releases recorded a switchover.

use super::*;
use holdfast_ipsec::ReplaySnapshot;

fn item(of: u32, outbound_next: u64, right_edge: u64, unseen: &[(u64, u64)]) -> SettleItem {
    let edge = ReplaySnapshot { right_edge, unseen: unseen.to_vec() };
    SettleItem { spi: spi(of), outbound_next, edge }
}

fn settle(owner: Owner, items: Vec<SettleItem>, last: bool) -> Command {
    Command::Settle { owner, items, last }
}

#[test]
fn successor_continues_with_the_exact_sequence_numbers_after_a_switchover() {
    let (mut log, first) = with_children();
    let high = log.child(0x1000).outbound_high;
    let stopped = item(0x1000, 700, 90, &[(80, 82)]);
    assert!(log.apply(&settle(first, vec![stopped.clone()], false)).is_empty());
    log.apply(&settle(first, vec![], true));
    assert_eq!(log.0.settlement, Settlement::Complete);
    log.take_ownership(owner(2, 1, 3));
    let child = log.child(0x1000);
    assert_eq!(child.outbound(), SequenceRange::new(700, high.max(700 + 4_096)));
    assert_eq!((child.ambiguous_up_to, &child.inherited_window), (0, &stopped.edge));
    assert_eq!(child.inbound_high, 90 + 128);
    let idle = log.child(0x2000);
    assert_eq!(
        (idle.outbound_start, idle.ambiguous_up_to, idle.inherited_window.right_edge),
        (1, 0, 0),
        "had no packet"
    );
    assert_eq!(log.0.settlement, Settlement::Open);
}

#[test]
fn active_node_stopped_for_a_switchover_cannot_allocate_sequence_numbers_or_change_sas() {
    let (mut log, first) = with_children();
    log.apply(&settle(first, vec![item(0x1000, 2, 0, &[])], false));
    let refused = [Effect::Refused(Refusal::Settled(first))];
    assert_eq!(log.grant(first, spi(0x1000), Direction::Outbound, 100), refused);
    assert_eq!(log.change(first, vec![put_ike(IKE)]), refused);
    log.apply(&settle(first, vec![], true));
    assert_eq!(log.apply(&settle(first, vec![], true)), refused);
}

#[test]
fn switchover_with_incomplete_final_sequence_numbers_is_treated_like_a_crash() {
    let (mut log, first) = with_children();
    log.apply(&settle(first, vec![item(0x1000, 700, 90, &[])], false));
    let before = log.child(0x1000).clone();
    log.take_ownership(owner(2, 1, 3));
    let child = log.child(0x1000);
    assert_eq!(
        (child.outbound_start, child.ambiguous_up_to),
        (before.outbound_high, before.inbound_high)
    );
    assert_eq!(child.inherited_window, ReplaySnapshot::at(before.inbound_high));
}

#[test]
fn switchover_with_impossible_final_sequence_numbers_is_treated_like_a_crash() {
    let (_, first) = with_children();
    let impossible = [
        item(0x1000, 0, 90, &[]),
        item(0x1000, 1 << 40, 90, &[]),
        item(0x1000, 2, 1 << 40, &[]),
        item(0x1000, 2, 90, &[(0, 3)]),
    ];
    for wrong in impossible {
        let (mut log, _) = with_children();
        let items = vec![item(0x2000, 9, 9, &[]), wrong];
        log.apply(&settle(first, items, true));
        assert_eq!(log.0.settlement, Settlement::Void);
        let before = log.child(0x2000).clone();
        log.take_ownership(owner(2, 1, 3));
        assert_eq!(log.child(0x2000).ambiguous_up_to, before.inbound_high);
    }
}

#[test]
fn switchover_keeps_the_anti_replay_lower_bound_of_an_earlier_failover() {
    let (mut log, _) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    let floor = log.child(0x1000).ambiguous_up_to;
    log.apply(&settle(second, vec![item(0x1000, 5_000, floor + 7, &[])], true));
    log.take_ownership(owner(3, 1, 4));
    assert_eq!(
        (log.child(0x1000).ambiguous_up_to, log.child(0x1000).inherited_window.right_edge),
        (floor, floor + 7)
    );
}

#[test]
fn raft_snapshot_preserves_the_final_sequence_numbers_of_a_switchover() {
    let (mut log, first) = with_children();
    log.apply(&settle(first, vec![item(0x1000, 700, 90, &[(3, 5), (80, 82)])], true));
    let mut restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(restored, log.0);
    let take = Command::TakeOwnership { owner: owner(2, 1, 3) };
    let index = restored.applied() + 1;
    restored.apply(index, &take);
    log.apply(&take);
    assert_eq!(State::restore(&restored.snapshot()).unwrap(), log.0);
}

#[test]
fn final_sequence_numbers_from_a_node_that_is_not_active_are_rejected() {
    let (mut log, first) = with_children();
    let outsider = owner(2, 1, 2);
    assert_eq!(
        log.apply(&settle(outsider, vec![], true)),
        [Effect::Refused(Refusal::NotOwner { claimed: outsider, current: Some(first) })]
    );
    assert_eq!(log.0.settlement, Settlement::Open);
}
