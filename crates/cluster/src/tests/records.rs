//! Tests of record ownership: inheriting, adopting and holding records, and rejecting stale
//! changes.

use super::*;

fn carry_on(owner: Owner, from: Owner, ike_sas: &[IkeSpi], children: &[u32]) -> Command {
    let children = children.iter().map(|value| spi(*value)).collect();
    Command::AdoptRecords { owner, from, ike_sas: ike_sas.to_vec(), children }
}

fn standing_owners(state: &State) -> Vec<Owner> {
    let ike = state.ike_sas().map(|(_, record)| record.ownership.owner);
    ike.chain(state.children().map(|child| child.ownership.owner)).collect()
}

fn failed(keep_ms: u64) -> Hold {
    Hold::new(HoldKind::Failed, "its peer does not answer", keep_ms)
}

pub(super) fn any_carry_on() -> impl Strategy<Value = Command> {
    let ike_sas = proptest::collection::vec((1..4u64).prop_map(IkeSpi), 0..4);
    let children = proptest::collection::vec(any_spi(), 0..6);
    (any_owner(), any_owner(), ike_sas, children)
        .prop_map(|(owner, from, ike_sas, children)| carry_on(owner, from, &ike_sas, &children))
}

pub(super) fn any_hold() -> impl Strategy<Value = Command> {
    let record = prop_oneof![
        (1..4u64).prop_map(|value| RecordName::Ike(IkeSpi(value))),
        any_spi().prop_map(|value| RecordName::Child(spi(value))),
    ];
    let hold = proptest::option::of((0..9u64).prop_map(failed));
    (any_owner(), any_owner(), record, hold).prop_map(|(owner, under, record, hold)| {
        Command::Hold { owner, record, expected_owner: under, hold }
    })
}

#[test]
fn sa_records_count_as_inherited_after_failover_until_the_new_active_node_adopts_them() {
    let (mut log, first) = with_children();
    assert_eq!(standing_owners(&log.0), [first; 3]);
    assert_eq!(log.0.inherited(), 0);

    let second = owner(2, 1, 3);
    log.take_ownership(second);
    assert_eq!(standing_owners(&log.0), [first; 3], "a copy is there at all times");
    assert_eq!(log.0.inherited(), 3);
    assert_eq!(log.0.readiness(&log.child(0x1000).ownership), Readiness::Inherited);

    let effects = log.apply(&carry_on(second, first, &[], &[0x1000]));
    assert_eq!(effects, [Effect::RecordsAdopted { from: first, records: 1 }]);
    assert_eq!(log.0.inherited(), 2);
    log.apply(&carry_on(second, first, &[IKE], &[0x1000, 0x2000]));
    assert_eq!(standing_owners(&log.0), [second; 3], "none of the old owner is left");
    assert_eq!(log.0.inherited(), 0);
    assert_eq!(log.0.readiness(&log.child(0x1000).ownership), Readiness::Ready);
}

#[test]
fn reassigning_an_sa_record_to_the_new_active_node_changes_only_its_owner() {
    let (mut log, first) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    let before = log.child(0x1000).clone();
    log.apply(&carry_on(second, first, &[IKE], &[0x1000]));
    let ownership = RecordOwnership::active(second);
    assert_eq!(log.child(0x1000), &ChildRecord { ownership, ..before });
}

#[test]
fn sa_record_rewritten_by_the_new_active_node_belongs_to_it_immediately() {
    let (mut log, _) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    log.change(second, vec![put_ike(IKE), put_child(IKE, parameters(0x1000, false))]);
    assert_eq!(log.0.ike_sa(IKE).unwrap().ownership, RecordOwnership::active(second));
    assert_eq!(log.child(0x1000).ownership, RecordOwnership::active(second));
    assert_eq!(log.0.inherited(), 1);
}

#[test]
fn deposed_active_node_cannot_reassign_sa_records_to_itself() {
    let (mut log, first) = with_children();
    let (second, third) = (owner(2, 1, 3), owner(3, 1, 4));
    log.take_ownership(second);
    log.take_ownership(third);
    let late = carry_on(second, first, &[IKE], &[0x1000]);
    let refused = Refusal::NotOwner { claimed: second, current: Some(third) };
    assert_eq!(log.apply(&late), [Effect::Refused(refused)]);
    assert_eq!(standing_owners(&log.0), [first; 3]);
}

#[test]
fn concurrent_takeovers_have_one_winner_and_sa_records_are_reassigned_to_it_once() {
    let (mut log, first) = with_children();
    let (second, competing) = (owner(2, 1, 3), owner(3, 1, 3));
    log.take_ownership(second);
    let lost = Refusal::EpochNotNewer { claimed: competing, current: second };
    assert_eq!(log.take_ownership(competing), [Effect::Refused(lost)]);
    let all = carry_on(second, first, &[IKE], &[0x1000, 0x2000]);
    assert_eq!(log.apply(&all), [Effect::RecordsAdopted { from: first, records: 3 }]);
    assert_eq!(log.apply(&all), [Effect::RecordsAdopted { from: first, records: 0 }]);
}

/// Regression scenario from PI67701: ownership moves from the primary to the backup and back. A
/// delayed cleanup from the first ownership must not delete the records of the third.
#[test]
fn stale_delete_from_an_earlier_epoch_is_rejected_and_names_both_owners() {
    let (mut log, first) = with_children();
    let (backup, again) = (owner(2, 1, 3), owner(1, 1, 4));
    log.take_ownership(backup);
    log.apply(&carry_on(backup, first, &[IKE], &[0x1000]));
    log.take_ownership(again);
    log.apply(&carry_on(again, backup, &[IKE], &[0x1000]));
    let before = log.0.clone();
    for (change, record) in [
        (delete_child(0x1000, Some(first)), RecordName::Child(spi(0x1000))),
        (delete_ike(IKE, Some(first)), RecordName::Ike(IKE)),
    ] {
        // The delete is rejected even if a stale timer makes the current owner propose it.
        let stale = Refusal::StaleRecord { record, named: first, stands: again };
        assert_eq!(log.change(again, vec![change.clone()]), [Effect::Refused(stale)]);
        let other = Refusal::NotOwner { claimed: backup, current: Some(again) };
        assert_eq!(log.change(backup, vec![change]), [Effect::Refused(other)]);
    }
    let mut expected = before;
    expected.apply(log.0.applied(), &Command::Noop);
    assert_eq!(log.0, expected, "nothing is gone");

    // The one record that was never adopted can still be deleted by naming its original owner.
    let effects = log.change(again, vec![delete_child(0x2000, Some(first))]);
    assert_eq!(effects, [Effect::ChildRemoved(spi(0x2000))]);
    assert_eq!(log.0.inherited(), 0);
}

#[test]
fn rejected_sa_deletion_rolls_back_all_changes_of_its_ike_exchange() {
    let (mut log, first) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    let before = standing_owners(&log.0);
    let changes = vec![put_ike(IKE), delete_child(0x1000, Some(second))];
    assert!(matches!(log.change(second, changes)[..], [Effect::Refused(_)]));
    assert_eq!(standing_owners(&log.0), before);
    assert_eq!(log.0.inherited(), 3);
    assert_eq!(log.child(0x1000).ownership.owner, first);
}

#[test]
fn sa_marked_as_failed_keeps_the_mark_across_failovers_until_it_is_cleared() {
    let (mut log, first) = with_children();
    let (second, third) = (owner(2, 1, 3), owner(3, 1, 4));
    log.take_ownership(second);
    let record = RecordName::Ike(IKE);
    let hold = Some(failed(60_000));
    let command =
        Command::Hold { owner: second, record, expected_owner: first, hold: hold.clone() };
    assert_eq!(log.apply(&command), [Effect::Held { record, hold }]);
    let standing = log.0.ownership(record).unwrap().clone();
    assert_eq!(standing.owner, second, "it is the new owner's to clean up");
    assert_eq!(log.0.readiness(&standing).name(), "failed");

    // The next successor adopts the record with its hold, so the SA stays inactive.
    log.take_ownership(third);
    log.apply(&carry_on(third, second, &[IKE], &[]));
    let standing = log.0.ownership(record).unwrap().clone();
    assert_eq!((standing.owner, log.0.readiness(&standing).name()), (third, "failed"));
    assert_eq!(log.0.held().map(|(held, _)| held).collect::<Vec<_>>(), [record]);
    log.apply(&Command::Hold { owner: third, record, expected_owner: third, hold: None });
    assert_eq!(log.0.ownership(record), Some(&RecordOwnership::active(third)));
    assert_eq!(log.0.held().count(), 0);
}

#[test]
fn marking_a_stale_or_unknown_sa_record_inactive_is_rejected() {
    let (mut log, first) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    let hold =
        |record, under| Command::Hold { owner: second, record, expected_owner: under, hold: None };
    let child = RecordName::Child(spi(0x1000));
    let stale = Refusal::StaleRecord { record: child, named: second, stands: first };
    assert_eq!(log.apply(&hold(child, second)), [Effect::Refused(stale)]);
    let unknown = RecordName::Ike(IkeSpi(9));
    let refused = Refusal::UnknownIkeSa(IkeSpi(9));
    assert_eq!(log.apply(&hold(unknown, first)), [Effect::Refused(refused)]);
}

#[test]
fn log_command_that_reassigns_too_many_sa_records_to_a_new_active_node_is_rejected() {
    let (mut log, first) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    let many = vec![IKE; limits::ADOPTED_MAX + 1];
    let effects = log.apply(&carry_on(second, first, &many, &[]));
    assert_eq!(effects, [Effect::Refused(Refusal::TooLarge("the list of SA records"))]);
    assert_eq!(log.0.inherited(), 3);
}

#[test]
fn long_reason_for_an_inactive_sa_is_truncated_at_a_character_boundary() {
    let hold = Hold::new(HoldKind::Pending, &"ä".repeat(200), 1);
    assert_eq!(hold.reason.len(), 254);
}

#[test]
fn raft_snapshot_preserves_which_node_wrote_each_sa_record() {
    let (mut log, first) = with_children();
    let second = owner(2, 1, 3);
    log.take_ownership(second);
    log.apply(&carry_on(second, first, &[IKE], &[0x1000]));
    let record = RecordName::Child(spi(0x2000));
    log.apply(&Command::Hold {
        owner: second,
        record,
        expected_owner: first,
        hold: Some(failed(7)),
    });
    log.take_ownership(owner(3, 1, 4));
    let restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(restored, log.0);
    assert_eq!(restored.inherited(), 3);
}

/// Checks that log entries and snapshots stay readable, with the exact bytes of a release whose SA
/// records named no owner.
#[test]
fn old_raft_logs_and_snapshots_without_sa_record_owners_stay_readable() {
    let deletion = [
        &[0x08, 0x01, 0x22, 0x0b, 0x0a, 0x02, 0x08, 0x01, 0x12, 0x05, 0x25][..],
        &[0x00, 0x10, 0x00, 0x00],
    ]
    .concat();
    let Command::Ike { owner: by, changes } = Command::decode(&deletion).unwrap() else {
        panic!("another command");
    };
    assert_eq!(by.member, MemberId(1));
    assert_eq!(changes, [delete_child(0x1000, None)]);

    // A snapshot: version, applied 9, owner (member 1, boot 1, epoch 2), one IKE SA.
    let mut snapshot = vec![0x08, 0x01, 0x10, 0x09, 0x1a, 0x06, 0x08, 0x01, 0x10, 0x01, 0x18, 0x02];
    snapshot.extend([0x22, 0x0e, 0x09]);
    snapshot.extend(IKE.0.to_le_bytes());
    snapshot.extend([0x1a, 0x03, 0x0a, 0x01, 0x77]);
    let state = State::restore(&snapshot).unwrap();
    assert_eq!(state.ike_sa(IKE).unwrap().ownership, RecordOwnership::active(owner(1, 1, 2)));
    assert_eq!(state.inherited(), 0);
}

proptest! {
    #[test]
    fn sa_record_counters_stay_correct_and_failover_loses_no_records(
        commands in commands(),
    ) {
        let mut state = State::new();
        for (command, honest) in commands {
            let (ikes, children) = (state.ike_sas().len(), state.children().len());
            let command = by_present_owner(&state, command, honest);
            state.apply(state.applied() + 1, &command);
            let owner = state.owner();
            let inherited = standing_owners(&state).into_iter().filter(|of| Some(*of) != owner);
            prop_assert_eq!(state.inherited(), inherited.count());
            let failed = state.held().filter(|(_, hold)| hold.kind == HoldKind::Failed).count();
            let pending = state.held().count().saturating_sub(failed);
            prop_assert_eq!(state.held_counts(), (pending, failed));
            if matches!(command, Command::AdoptRecords { .. } | Command::Hold { .. } | Command::TakeOwnership { .. }) {
                prop_assert_eq!((state.ike_sas().len(), state.children().len()), (ikes, children));
            }
        }
    }
}

#[test]
fn child_sa_with_any_algorithm_round_trips() {
    for algorithm in AeadAlgorithm::every() {
        let bytes: Vec<u8> = (0_u8..).take(SaKey::keymat_len(algorithm)).collect();
        let key = SaKey::new(algorithm, &bytes).unwrap();
        let mut parameters = parameters(0x1000, true);
        (parameters.inbound_key, parameters.outbound_key) = (key.clone(), key);
        let changes = vec![put_ike(IKE), put_child(IKE, parameters)];
        let command = Command::Ike { owner: owner(1, 1, 2), changes };
        assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command));
    }
}

#[test]
fn transport_mode_child_sa_round_trips() {
    for checksum_change in [0, 0x1234] {
        let mut parameters = parameters(0x1000, true);
        parameters.mode = Mode::Transport { checksum_change };
        let changes = vec![put_ike(IKE), put_child(IKE, parameters.clone())];
        let command = Command::Ike { owner: owner(1, 1, 2), changes };
        assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command.clone()));

        let mut state = State::new();
        state.apply(1, &Command::TakeOwnership { owner: owner(1, 1, 2) });
        state.apply(2, &command);
        let restored = State::restore(&state.snapshot()).unwrap();
        let record = restored.child(parameters.inbound_spi).unwrap();
        assert_eq!(*record.parameters, parameters);
    }
}

/// Checks that a Child SA survives the log and a snapshot.
fn assert_child_round_trips(parameters: ChildSaParameters) {
    let changes = vec![put_ike(IKE), put_child(IKE, parameters.clone())];
    let command = Command::Ike { owner: owner(1, 1, 2), changes };
    assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command.clone()));

    let mut state = State::new();
    state.apply(1, &Command::TakeOwnership { owner: owner(1, 1, 2) });
    state.apply(2, &command);
    let restored = State::restore(&state.snapshot()).unwrap();
    assert_eq!(*restored.child(parameters.inbound_spi).unwrap().parameters, parameters);
}

#[test]
fn child_sa_with_ipv6_selectors_round_trips() {
    let network = AddressRange::prefix_v6("fd77::".parse().unwrap(), 64);
    let mut parameters = parameters(0x1000, true);
    parameters.selectors.remote.push(TrafficSelector::any_of(network));
    assert_child_round_trips(parameters);
}

#[test]
fn child_sa_with_an_ipv6_peer_round_trips() {
    let mut parameters = parameters(0x1000, true);
    parameters.local = "2001:db8::100".parse().unwrap();
    parameters.remote = "2001:db8::10".parse().unwrap();
    assert_child_round_trips(parameters);
}

#[test]
fn child_sa_byte_counts_survive_failovers_and_raft_snapshots() {
    let (mut log, first) = with_children();
    let mut grant = |owner, direction, bytes| {
        let grants = vec![GrantItem { spi: spi(0x1000), direction, packets: 100, bytes }];
        let command = Command::Grant { owner, grants };
        assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command.clone()));
        log.apply(&command);
    };
    grant(first, Direction::Outbound, 7_000);
    grant(first, Direction::Inbound, 900);
    grant(first, Direction::Outbound, 0);
    log.take_ownership(owner(2, 1, 3));
    let restored = State::restore(&log.0.snapshot()).unwrap();
    let child = restored.child(spi(0x1000)).unwrap();
    assert_eq!((child.inbound_bytes, child.outbound_bytes), (900, 7_000));
    assert_eq!(restored.hash(), log.0.hash());
}
