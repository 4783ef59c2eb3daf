//! Tests of takeovers and forced quorums with a log that may be incomplete.

use super::*;

fn spent() -> (Log, Owner) {
    let (mut log, first) = with_children();
    log.grant(first, spi(0x1000), Direction::Outbound, 5_000);
    let second = owner(2, 4, 7);
    let effects = log.apply(&Command::TakeOwnershipAndRetireKeys { owner: second });
    assert_eq!(effects, [Effect::OwnerChanged { owner: second, previous: Some(first) }]);
    (log, second)
}

#[test]
fn failover_with_an_incomplete_raft_log_makes_existing_child_sas_permanently_unusable() {
    let (mut log, second) = spent();
    for inbound in [0x1000, 0x2000] {
        for direction in [Direction::Outbound, Direction::Inbound] {
            let exhausted = Refusal::SequenceSpaceExhausted { spi: spi(inbound), direction };
            let effects = log.grant(second, spi(inbound), direction, 1_000);
            assert_eq!(effects, [Effect::Refused(exhausted)]);
        }
    }
    // Later owners get no sequence numbers either, after a switchover or after a crash.
    log.apply(&Command::Settle { owner: second, items: Vec::new(), last: true });
    for epoch in 8..11 {
        log.take_ownership(owner(1, 2, epoch));
        for inbound in [0x1000, 0x2000] {
            let child = log.child(inbound);
            assert!(child.has_retired_keys() && child.outbound().is_empty(), "{child:?}");
            assert_eq!(child.ambiguous_up_to, child.inbound_high, "nothing is accepted");
        }
    }
}

#[test]
fn sas_created_after_a_failover_that_invalidated_all_child_sa_keys_work_normally() {
    let (mut log, second) = spent();
    log.change(second, vec![put_ike(IKE), put_child(IKE, parameters(0x3000, true))]);
    assert!(!log.child(0x3000).has_retired_keys());
    assert_eq!(log.grant(second, spi(0x3000), Direction::Outbound, 10).len(), 1);
    assert!(!log.0.ike_sa(IKE).unwrap().may_be_stale, "it was recorded again");
}

#[test]
fn raft_snapshot_preserves_the_invalidation_of_child_sa_keys_and_node_process_ids() {
    let (mut log, _) = spent();
    let start = ProcessIdentity { incarnation: Incarnation(3), process: 99 };
    log.apply(&Command::Members(MemberCommand::Started(vec![(MemberId(2), start)])));
    assert!(log.0.ike_sa(IKE).unwrap().may_be_stale);
    let restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!((restored.hash(), &restored), (log.0.hash(), &log.0));
    assert_eq!(restored.membership().process(MemberId(2)), Some(start));
    assert_eq!(
        (log.0.ike_sas.recomputed(), log.0.children.recomputed()),
        (log.0.ike_sas.digest(), log.0.children.digest())
    );
}

#[test]
fn raft_commands_for_sa_key_invalidation_and_node_start_round_trip() {
    let start = ProcessIdentity { incarnation: Incarnation(3), process: u64::MAX };
    let started_command = MemberCommand::Started(vec![(MemberId(2), start)]);
    for command in [
        Command::TakeOwnershipAndRetireKeys { owner: owner(2, 4, 7) },
        Command::Members(started_command),
    ] {
        assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command));
    }
}

#[test]
fn forced_quorum_that_keeps_sessions_retires_the_keys_even_if_the_next_owner_trusts_the_log() {
    let (mut log, first) = with_children();
    log.apply(&Command::Members(MemberCommand::RaiseLevel(8)));
    log.apply(&Command::Exempt { owner: first, starts: vec![spi(0x1000)], ends: Vec::new() });
    log.apply(&Command::Settle { owner: first, items: Vec::new(), last: true });

    log.0.force_quorum(log.0.applied() + 1, MemberId(2), &[], SessionPolicy::Keep);
    assert_eq!(State::restore(&log.0.snapshot()).unwrap(), log.0);

    log.take_ownership(owner(2, 4, 7));
    assert!(log.0.ike_sa(IKE).unwrap().may_be_stale);
    assert!(log.child(0x1000).has_retired_keys() && log.child(0x2000).has_retired_keys());
}

#[test]
fn forced_quorum_keeps_no_session_below_the_feature_level_of_stale_records() {
    let (mut log, _) = with_children();
    log.apply(&Command::Members(MemberCommand::RaiseLevel(7)));

    log.0.force_quorum(log.0.applied() + 1, MemberId(2), &[], SessionPolicy::Keep);
    assert_eq!(log.0.records(), 0);
}
