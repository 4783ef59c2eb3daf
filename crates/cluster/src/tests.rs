//! Tests of the state machine through its public API, and property tests of its invariants.

use crate::past::{HorizonKind, Settlement};
use crate::*;
use holdfast_crypto::AeadAlgorithm;
use holdfast_crypto::SecretBytes;
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, ReplaySnapshot, SaKey, Selectors,
    SequenceRange, Spi, TrafficSelector,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

mod encryption;
mod exposure;
mod large_grants;
mod marks;
mod nat_holders;
mod records;
mod retired_keys;
mod settle;

const IKE: IkeSpi = IkeSpi(0x1111_2222_3333_4444);
const SECRET: u8 = 0xC5;

fn owner(member: u64, incarnation: u64, epoch: u64) -> Owner {
    Owner { member: MemberId(member), incarnation: Incarnation(incarnation), epoch: Epoch(epoch) }
}

fn spi(value: u32) -> Spi {
    Spi::new(value).unwrap()
}

fn key(byte: u8) -> SaKey {
    SaKey::new(AeadAlgorithm::Aes256Gcm16, &[byte; 36]).unwrap()
}

fn parameters(inbound: u32, esn: bool) -> ChildSaParameters {
    let client = TrafficSelector::host(Ipv4Addr::new(10, 77, 0, 10));
    ChildSaParameters {
        inbound_spi: spi(inbound),
        outbound_spi: spi(inbound + 1),
        inbound_key: key(SECRET),
        outbound_key: key(SECRET),
        esn,
        window_packets: 128,
        local: [198, 51, 100, 100].into(),
        remote: [198, 51, 100, 10].into(),
        encapsulation: Encapsulation::Udp { local_port: 4500, remote_port: 61_000 },
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::prefix(Ipv4Addr::new(192, 0, 2, 0), 24)],
            remote: vec![client],
        },
        connection: "branch".to_owned(),
    }
}

fn put_ike(spi: IkeSpi) -> StateChange {
    let state = SecretBytes::new(vec![SECRET; 64]);
    StateChange::PutIkeSa { spi, connection: "branch".to_owned(), state, login_revision: 0 }
}

fn put_child(ike: IkeSpi, parameters: ChildSaParameters) -> StateChange {
    StateChange::PutChildSa {
        ike,
        parameters: Box::new(parameters),
        replaces: None,
        encrypted_keys: None,
    }
}

fn delete_ike(spi: IkeSpi, under: Option<Owner>) -> StateChange {
    StateChange::DeleteIkeSa { spi, expected_owner: under }
}

fn delete_child(inbound: u32, under: Option<Owner>) -> StateChange {
    StateChange::DeleteChildSa { inbound_spi: spi(inbound), expected_owner: under }
}

/// Returns a change that moves the peer to a new address, with or without UDP encapsulation.
fn redirect(inbound: u32, in_udp: bool) -> StateChange {
    let encapsulation = if in_udp {
        Encapsulation::Udp { local_port: 4500, remote_port: 61_001 }
    } else {
        Encapsulation::Esp
    };
    let remote = [203, 0, 113, 9].into();
    StateChange::RedirectChildSa { inbound_spi: spi(inbound), local: None, remote, encapsulation }
}

/// A replicated state for tests that numbers the applied commands consecutively, as a log would.
#[derive(Default)]
struct Log(State);

impl Log {
    fn apply(&mut self, command: &Command) -> Vec<Effect> {
        self.0.apply(self.0.applied() + 1, command)
    }

    fn take_ownership(&mut self, owner: Owner) -> Vec<Effect> {
        self.apply(&Command::TakeOwnership { owner })
    }

    fn change(&mut self, owner: Owner, changes: Vec<StateChange>) -> Vec<Effect> {
        self.apply(&Command::Ike { owner, changes })
    }

    fn grant(&mut self, owner: Owner, of: Spi, direction: Direction, packets: u32) -> Vec<Effect> {
        let grants = vec![GrantItem { spi: of, direction, packets, bytes: 0 }];
        self.apply(&Command::Grant { owner, grants })
    }

    fn child(&self, inbound: u32) -> &ChildRecord {
        self.0.child(spi(inbound)).expect("the Child SA exists")
    }
}

/// Returns a state owned by member 1, with one IKE SA and the Child SAs 0x1000 (32-bit) and 0x2000
/// (ESN).
fn with_children() -> (Log, Owner) {
    let (mut log, first) = (Log::default(), owner(1, 1, 2));
    log.take_ownership(first);
    let effects = log.change(
        first,
        vec![
            put_ike(IKE),
            put_child(IKE, parameters(0x1000, false)),
            put_child(IKE, parameters(0x2000, true)),
        ],
    );
    assert_eq!(
        effects,
        [
            Effect::IkeChanged(IKE),
            Effect::ChildInstalled(spi(0x1000)),
            Effect::ChildInstalled(spi(0x2000))
        ]
    );
    (log, first)
}

#[test]
fn new_child_sa_gets_its_first_esp_sequence_number_range_without_a_separate_request() {
    let (log, _) = with_children();
    let child = log.child(0x1000);
    assert_eq!(child.outbound(), SequenceRange::new(1, 1 + numbers::INITIAL_OUTBOUND_PACKETS));
    assert_eq!((child.ambiguous_up_to, child.inbound_high), (0, 128));
    assert_eq!(child.ike, IKE);
}

#[test]
fn failover_gives_every_child_sa_fresh_sequence_numbers_in_one_raft_log_entry() {
    let (mut log, first) = with_children();
    let before: Vec<ChildRecord> = log.0.children().cloned().collect();
    let second = owner(2, 1, 3);
    let effects = log.take_ownership(second);
    assert_eq!(effects, [Effect::OwnerChanged { owner: second, previous: Some(first) }]);
    for (old, new) in before.iter().zip(log.0.children()) {
        let range = SequenceRange::new(
            old.outbound_high,
            old.outbound_high + numbers::INITIAL_OUTBOUND_PACKETS,
        );
        assert_eq!(new.outbound(), range, "behind everything the predecessor had");
        assert_eq!(new.ambiguous_up_to, old.inbound_high, "what it may have accepted is refused");
        assert_eq!(new.inbound_high, old.inbound_high + 128);
    }
}

#[test]
fn restarted_active_node_gets_fresh_esp_sequence_numbers() {
    let (mut log, _) = with_children();
    let before = log.child(0x1000).outbound_high;
    log.take_ownership(owner(1, 2, 3));
    assert_eq!(log.child(0x1000).outbound_start, before);
}

#[test]
fn takeover_without_a_higher_raft_term_is_rejected() {
    let (mut log, first) = with_children();
    let before = log.0.hash();
    for claimed in [owner(2, 1, 2), owner(2, 1, 1), first] {
        assert_eq!(
            log.take_ownership(claimed),
            [Effect::Refused(Refusal::EpochNotNewer { claimed, current: first })]
        );
    }
    assert_eq!(log.0.owner(), Some(first));
    let mut same = log.0.clone();
    same.apply(log.0.applied() + 1, &Command::Noop);
    assert_ne!(same.hash(), before, "the applied index is part of the hash");
}

#[test]
fn allocating_esp_sequence_numbers_extends_the_outbound_range_and_the_inbound_limit() {
    let (mut log, first) = with_children();
    let high = log.child(0x1000).outbound_high;
    assert_eq!(
        log.grant(first, spi(0x1000), Direction::Outbound, 1_000),
        [Effect::Granted { spi: spi(0x1000), range: SequenceRange::new(high, high + 1_000) }]
    );
    assert_eq!(log.child(0x1000).outbound(), SequenceRange::new(1, high + 1_000));
    let horizon = log.child(0x1000).inbound_high + 64;
    assert_eq!(
        log.grant(first, spi(0x1000), Direction::Inbound, 64),
        [Effect::ReceivedBytesRecorded(spi(0x1000))]
    );
    assert_eq!(log.child(0x1000).inbound_high, horizon);
}

#[test]
fn log_commands_from_a_node_that_is_not_active_are_rejected_with_a_reason() {
    let (mut log, first) = with_children();
    let high = log.child(0x1000).outbound_high;
    let current = owner(2, 4, 7);
    log.take_ownership(current);
    let taken_high = log.child(0x1000).outbound_high;
    assert!(taken_high > high);
    let non_owners = [first, owner(2, 3, 7), owner(2, 4, 6), owner(2, 4, 8), owner(3, 4, 7)];
    for claimed in non_owners {
        let refused = [Effect::Refused(Refusal::NotOwner { claimed, current: Some(current) })];
        assert_eq!(log.grant(claimed, spi(0x1000), Direction::Outbound, 10), refused);
        assert_eq!(log.change(claimed, vec![delete_ike(IKE, None)]), refused);
    }
    assert_eq!(log.child(0x1000).outbound_high, taken_high);
    let message = Refusal::NotOwner { claimed: first, current: Some(current) }.to_string();
    assert!(
        message.starts_with("the change came from member 1 (incarnation 1, epoch 2), which"),
        "{message}"
    );
}

#[test]
fn sa_changes_are_rejected_until_the_cluster_has_an_active_node() {
    let mut log = Log::default();
    let claimed = owner(1, 1, 1);
    assert_eq!(
        log.change(claimed, vec![put_ike(IKE)]),
        [Effect::Refused(Refusal::NotOwner { claimed, current: None })]
    );
}

#[test]
fn exhausted_32_bit_esp_sequence_numbers_stay_exhausted_even_after_a_failover() {
    let (mut log, first) = with_children();
    let of = spi(0x1000);
    let mut granted = 0u64;
    let mut refused = None;
    for _ in 0..100_000 {
        match log.grant(first, of, Direction::Outbound, u32::MAX).remove(0) {
            Effect::Granted { range, .. } => granted = range.end(),
            other => {
                refused = Some(other);
                break;
            }
        }
    }
    assert_eq!(granted, 1 << 32, "the last number is 2^32 - 1");
    let exhausted = Refusal::SequenceSpaceExhausted { spi: of, direction: Direction::Outbound };
    assert_eq!(refused, Some(Effect::Refused(exhausted)));
    log.take_ownership(owner(2, 1, 3));
    assert!(log.child(0x1000).outbound().is_empty(), "a successor finds nothing either");
}

#[test]
fn invalid_sequence_number_request_does_not_fail_the_rest_of_its_batch() {
    let (mut log, first) = with_children();
    let direction = Direction::Outbound;
    let item = |value, packets| GrantItem { spi: spi(value), direction, packets, bytes: 0 };
    let grants = vec![item(0x9000, 5), item(0x1000, 0), item(0x2000, 5)];
    let effects = log.apply(&Command::Grant { owner: first, grants });
    assert_eq!(effects[0], Effect::Refused(Refusal::UnknownChildSa(spi(0x9000))));
    assert!(matches!(effects[1], Effect::Refused(Refusal::SequenceSpaceExhausted { .. })));
    assert!(matches!(effects[2], Effect::Granted { .. }));
}

#[test]
fn changes_of_one_ike_exchange_are_applied_atomically() {
    let (mut log, first) = with_children();
    let before = log.0.clone();
    let effects = log.change(
        first,
        vec![
            delete_child(0x1000, None),
            put_ike(IkeSpi(7)),
            put_child(IkeSpi(7), parameters(0x3000, true)),
            delete_ike(IKE, None),
            put_child(IkeSpi(99), parameters(0x4000, true)),
        ],
    );
    assert_eq!(effects, [Effect::Refused(Refusal::UnknownIkeSa(IkeSpi(99)))]);
    let mut expected = before;
    expected.apply(log.0.applied(), &Command::Noop);
    assert_eq!(log.0, expected);
}

#[test]
fn deleting_an_ike_sa_deletes_its_child_sas() {
    let (mut log, first) = with_children();
    let effects = log.change(first, vec![delete_ike(IKE, None)]);
    assert_eq!(
        effects,
        [
            Effect::ChildRemoved(spi(0x1000)),
            Effect::ChildRemoved(spi(0x2000)),
            Effect::IkeRemoved(IKE)
        ]
    );
    assert_eq!((log.0.ike_sas().len(), log.0.children().len()), (0, 0));
    assert!(log.change(first, vec![delete_ike(IKE, None)]).is_empty());
}

#[test]
fn rekeyed_ike_sa_inherits_the_child_sas_with_their_esp_sequence_numbers() {
    let (mut log, first) = with_children();
    log.grant(first, spi(0x1000), Direction::Outbound, 500);
    let before = log.child(0x1000).clone();
    let new = IkeSpi(0xabc);
    let effects = log.change(
        first,
        vec![
            put_ike(new),
            put_child(new, parameters(0x1000, false)),
            put_child(new, parameters(0x2000, true)),
            delete_ike(IKE, None),
        ],
    );
    assert_eq!(effects[1], Effect::ChildMoved { spi: spi(0x1000), ike: new });
    assert_eq!(effects[3], Effect::IkeRemoved(IKE));
    assert_eq!(log.child(0x1000), &ChildRecord { ike: new, ..before });
    assert_eq!(log.0.children_of(new).collect::<Vec<_>>(), [spi(0x1000), spi(0x2000)]);
    assert_eq!(log.0.children_of(IKE).count(), 0);
}

#[test]
fn redirected_child_sa_gets_the_new_peer_address_and_keeps_its_sequence_numbers() {
    let (mut log, first) = with_children();
    log.grant(first, spi(0x1000), Direction::Outbound, 500);
    let (before, hash) = (log.child(0x1000).clone(), log.0.hash());
    let effects = log.change(first, vec![redirect(0x1000, true)]);
    assert_eq!(effects, [Effect::ChildRedirected(spi(0x1000))]);
    let there = ChildSaParameters {
        remote: [203, 0, 113, 9].into(),
        encapsulation: Encapsulation::Udp { local_port: 4500, remote_port: 61_001 },
        ..parameters(0x1000, false)
    };
    let after = log.child(0x1000);
    assert_eq!(*after.parameters, there);
    assert_eq!(after.outbound_high, before.outbound_high);
    assert_ne!(log.0.hash(), hash);
    assert_eq!(State::restore(&log.0.snapshot()).unwrap(), log.0);
    // Another IKE SA can inherit the Child SA only with the new address, not the old one.
    let new = IkeSpi(0xabc);
    let stale = vec![put_ike(new), put_child(new, parameters(0x1000, false))];
    assert!(matches!(log.change(first, stale)[..], [Effect::Refused(_)]));
    log.change(first, vec![put_ike(new), put_child(new, there)]);
    assert_eq!(log.child(0x1000).ike, new);
    let unknown = log.change(first, vec![redirect(0x7000, true)]);
    assert_eq!(unknown, [Effect::Refused(Refusal::UnknownChildSa(spi(0x7000)))]);
}

#[test]
fn existing_child_sa_cannot_be_overwritten_with_different_keys() {
    let (mut log, first) = with_children();
    let other = ChildSaParameters { outbound_key: key(1), ..parameters(0x1000, false) };
    assert_eq!(
        log.change(first, vec![put_child(IKE, other.clone())]),
        [Effect::Refused(Refusal::ChildSaExists(spi(0x1000)))]
    );
    // After the deletion, a new SA may reuse the SPI. Its sequence numbers restart with the new
    // keys.
    let again = vec![delete_child(0x1000, None), put_child(IKE, other)];
    log.change(first, again);
    assert_eq!(log.child(0x1000).outbound_start, 1);
}

#[test]
fn replicated_state_records_draining_a_backend_and_returning_it_to_service() {
    let mut log = Log::default();
    let set = |draining| Command::SetTarget { target: TargetId(4), draining };
    let changed = |draining| Effect::TargetChanged { target: TargetId(4), draining };
    assert_eq!(log.apply(&set(true)), [changed(true)]);
    assert!(log.apply(&set(true)).is_empty());
    assert!(log.0.is_draining(TargetId(4)));
    assert_eq!(log.apply(&set(false)), [changed(false)]);
    assert!(!log.0.is_draining(TargetId(4)));
}

#[test]
fn record_of_an_agent_survives_the_raft_log_and_a_snapshot_until_it_is_removed() {
    let (mut state, target) = (State::new(), TargetId(4));
    for (index, installed) in [(1, true), (2, false)] {
        let command = Command::SetAgent { target, installed };
        state.apply(index, &Command::decode(&command.encode().unwrap()).unwrap());
        assert_eq!(State::restore(&state.snapshot()).unwrap().has_agent(target), installed);
    }
}

#[test]
fn backend_drain_deadline_survives_the_raft_log_and_a_snapshot_until_it_is_cancelled() {
    let (mut log, target) = (Log::default(), TargetId(4));
    let drain = Command::DrainUntil { target, unix_s: 77 };
    assert_eq!(Command::decode(&drain.encode().unwrap()).as_ref(), Ok(&drain));
    for draining in [true, false] {
        assert_eq!(log.apply(&drain), [Effect::TargetChanged { target, draining: true }]);
        let restored = State::restore(&log.0.snapshot()).unwrap();
        assert_eq!(
            (restored.is_draining(target), restored.drain_deadline(target)),
            (true, Some(77))
        );
        let cancel = Command::SetTarget { target, draining };
        assert_eq!(log.apply(&cancel), [Effect::TargetChanged { target, draining }]);
        assert_eq!((log.0.is_draining(target), log.0.drain_deadline(target)), (draining, None));
    }
}

#[test]
fn gue_encapsulation_secret_is_set_only_once_and_only_by_the_active_node() {
    let (mut log, first) = with_children();
    let secret = |byte| SecretBytes::new(vec![byte; limits::MARK_SECRET_BYTES]);
    let set = |owner, byte| Command::SetMarkSecret { owner, secret: secret(byte) };
    let outsider = owner(3, 1, first.epoch.0);
    assert!(matches!(
        log.apply(&set(outsider, 1))[..],
        [Effect::Refused(Refusal::NotOwner { .. })]
    ));
    assert_eq!(log.apply(&set(first, 2)), [Effect::MarkSecretSet]);
    assert!(log.apply(&set(first, 3)).is_empty());
    assert_eq!(log.0.mark_secret(), Some(&secret(2)));
    let copy = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(copy, log.0);
    let short = Command::SetMarkSecret { owner: first, secret: SecretBytes::new(vec![1; 31]) };
    assert!(Command::decode(&short.encode().unwrap()).is_err());
}

#[test]
fn applying_a_raft_log_entry_twice_changes_nothing() {
    let (mut log, first) = with_children();
    let direction = Direction::Outbound;
    let grants = vec![GrantItem { spi: spi(0x1000), direction, packets: 100, bytes: 0 }];
    let grant = Command::Grant { owner: first, grants };
    let index = log.0.applied() + 1;
    assert_eq!(log.0.apply(index, &grant).len(), 1);
    let after = log.0.clone();
    assert!(log.0.apply(index, &grant).is_empty());
    assert_eq!(log.0, after);
}

#[test]
fn replicated_state_rejects_oversized_sa_changes() {
    let (mut log, first) = with_children();
    let long = "n".repeat(limits::CONNECTION_NAME_BYTES_MAX + 1);
    let state = SecretBytes::new(vec![0; limits::IKE_STATE_BYTES_MAX + 1]);
    let named = StateChange::PutIkeSa {
        spi: IKE,
        connection: long,
        state: SecretBytes::default(),
        login_revision: 0,
    };
    let big =
        StateChange::PutIkeSa { spi: IKE, connection: String::new(), state, login_revision: 0 };
    let mut many = parameters(0x5000, true);
    many.selectors.remote =
        vec![TrafficSelector::host(Ipv4Addr::LOCALHOST); limits::SELECTORS_MAX + 1];
    for change in [named, big, put_child(IKE, many)] {
        let effects = log.change(first, vec![change]);
        assert!(matches!(effects[..], [Effect::Refused(Refusal::TooLarge(_))]), "{effects:?}");
    }
    let delete = delete_child(0x1000, None);
    let effects = log.change(first, vec![delete; limits::CHANGES_MAX + 1]);
    assert!(matches!(effects[..], [Effect::Refused(Refusal::TooLarge(_))]));
    assert!(log.0.child(spi(0x1000)).is_some());
}

#[test]
fn raft_snapshot_round_trips_the_whole_replicated_state() {
    let (mut log, first) = with_children();
    log.grant(first, spi(0x2000), Direction::Inbound, 77);
    log.apply(&Command::SetTarget { target: TargetId(3), draining: true });
    log.take_ownership(owner(3, 9, 12));
    let restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(restored, log.0);
    assert_eq!(restored.hash(), log.0.hash());
    assert_eq!(State::restore(&State::new().snapshot()).unwrap(), State::new());
}

#[test]
fn cluster_state_decoding_distinguishes_newer_formats_from_corrupt_data() {
    let mut bytes = Command::Noop.encode().unwrap();
    assert_eq!(&bytes[..2], [0x08, 0x01], "field 1 is the major version");
    bytes[1] = 2;
    assert_eq!(Command::decode(&bytes), Err(CodecError::Newer { found: 2, known: 1 }));
    bytes[1] = 0;
    assert_eq!(Command::decode(&bytes), Err(CodecError::Invalid("the version")));
    assert_eq!(Command::decode(&[0x08, 0x01]), Err(CodecError::Invalid("the command")));
    assert_eq!(Command::decode(&[0xff; 5]), Err(CodecError::Malformed));
    let mut snapshot = State::new().snapshot();
    snapshot[1] = 9;
    assert_eq!(State::restore(&snapshot), Err(CodecError::Newer { found: 9, known: 1 }));
}

#[test]
fn encoding_an_oversized_raft_log_command_fails() {
    let state = SecretBytes::new(vec![1; limits::IKE_STATE_BYTES_MAX]);
    let put =
        StateChange::PutIkeSa { spi: IKE, connection: String::new(), state, login_revision: 0 };
    let command = Command::Ike { owner: owner(1, 1, 1), changes: vec![put; 5] };
    assert!(matches!(command.encode(), Err(CodecError::TooLarge(_))));
}

#[test]
fn debug_output_of_replicated_state_contains_no_keys() {
    let (log, first) = with_children();
    let command = Command::Ike {
        owner: first,
        changes: vec![put_ike(IKE), put_child(IKE, parameters(0x1000, true))],
    };
    for shown in [format!("{command:?}"), format!("{:?}", log.0)] {
        assert!(!shown.contains("197, 197") && !shown.contains("c5c5"), "{shown}");
    }
}

fn any_owner() -> impl Strategy<Value = Owner> {
    (1..4u64, 1..3u64, 1..6u64).prop_map(|(member, boot, epoch)| owner(member, boot, epoch))
}

fn any_spi() -> impl Strategy<Value = u32> {
    (0..6u32).prop_map(|slot| 0x1000 + slot * 0x10)
}

fn any_change() -> impl Strategy<Value = StateChange> {
    let ike = (1..4u64).prop_map(IkeSpi);
    prop_oneof![
        ike.clone().prop_map(put_ike),
        (ike.clone(), proptest::option::of(any_owner()))
            .prop_map(|(spi, under)| delete_ike(spi, under)),
        (ike, any_spi(), any::<bool>())
            .prop_map(|(ike, spi, esn)| put_child(ike, parameters(spi, esn))),
        (any_spi(), proptest::option::of(any_owner()))
            .prop_map(|(value, under)| delete_child(value, under)),
        (any_spi(), any::<bool>()).prop_map(|(value, in_udp)| redirect(value, in_udp)),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    let item = (any_spi(), any::<bool>(), 0..200_000u32, 0..3u64);
    let item = item.prop_map(|(value, outbound, packets, bytes)| {
        let direction = if outbound { Direction::Outbound } else { Direction::Inbound };
        GrantItem { spi: spi(value), direction, packets, bytes }
    });
    let settled = (any_spi(), 0..9_000u64, 0..300u64).prop_map(|(value, outbound_next, edge)| {
        SettleItem { spi: spi(value), outbound_next, edge: ReplaySnapshot::at(edge) }
    });
    prop_oneof![
        1 => Just(Command::Noop),
        2 => (any_owner(), proptest::collection::vec(settled, 0..4), any::<bool>())
            .prop_map(|(owner, items, last)| Command::Settle { owner, items, last }),
        2 => any_owner().prop_map(|owner| Command::TakeOwnership { owner }),
        1 => any_owner().prop_map(|owner| Command::TakeOwnershipAndRetireKeys { owner }),
        6 => (any_owner(), proptest::collection::vec(any_change(), 0..6))
            .prop_map(|(owner, changes)| Command::Ike { owner, changes }),
        6 => (any_owner(), proptest::collection::vec(item, 0..6))
            .prop_map(|(owner, grants)| Command::Grant { owner, grants }),
        1 => (any_owner(), any::<u8>()).prop_map(|(owner, byte)| {
            let secret = SecretBytes::new(vec![byte; limits::MARK_SECRET_BYTES]);
            Command::SetMarkSecret { owner, secret }
        }),
        1 => (0..5u64, any::<bool>()).prop_map(|(target, draining)| {
            Command::SetTarget { target: TargetId(target), draining }
        }),
        3 => records::any_carry_on(),
        1 => records::any_hold(),
    ]
}

/// If `honest`, rewrites a state machine command to come from the current owner (active node). Most
/// randomly generated commands would otherwise be rejected.
fn by_present_owner(state: &State, command: Command, honest: bool) -> Command {
    let Some(present) = state.owner().filter(|_| honest) else { return command };
    match command {
        Command::Ike { changes, .. } => Command::Ike { owner: present, changes },
        Command::Grant { grants, .. } => Command::Grant { owner: present, grants },
        Command::Settle { items, last, .. } => Command::Settle { owner: present, items, last },
        Command::AdoptRecords { ike_sas, children, .. } => {
            let from = state.children().map(|child| child.ownership.owner).min().unwrap_or(present);
            Command::AdoptRecords { owner: present, from, ike_sas, children }
        }
        Command::Hold { record, hold, .. } => {
            let under = state.ownership(record).map_or(present, |standing| standing.owner);
            Command::Hold { owner: present, record, expected_owner: under, hold }
        }
        Command::TakeOwnership { owner } => {
            let epoch = Epoch(present.epoch.0 + 1);
            Command::TakeOwnership { owner: Owner { epoch, ..owner } }
        }
        Command::TakeOwnershipAndRetireKeys { owner } => {
            let epoch = Epoch(present.epoch.0 + 1);
            Command::TakeOwnershipAndRetireKeys { owner: Owner { epoch, ..owner } }
        }
        other => other,
    }
}

fn commands() -> impl Strategy<Value = Vec<(Command, bool)>> {
    let honest = proptest::bool::weighted(0.8);
    proptest::collection::vec((any_command(), honest), 1..60)
}

proptest! {
    #[test]
    fn log_commands_round_trip_through_encoding(command in any_command()) {
        let bytes = command.encode().unwrap();
        prop_assert_eq!(Command::decode(&bytes).unwrap(), command);
    }

    #[test]
    fn decoding_random_bytes_as_cluster_state_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _command = Command::decode(&bytes);
        let _state = State::restore(&bytes);
    }

    #[test]
    fn replicas_have_equal_hashes_with_or_without_a_snapshot_restore(
        commands in commands(),
        restart_at in 0..60usize,
    ) {
        let (mut one, mut other) = (State::new(), State::new());
        for (at, (command, honest)) in commands.into_iter().enumerate() {
            let command = by_present_owner(&one, command, honest);
            let index = one.applied() + 1;
            let effects = one.apply(index, &command);
            if at == restart_at {
                other = State::restore(&other.snapshot()).unwrap();
            }
            let travelled = Command::decode(&command.encode().unwrap()).unwrap();
            prop_assert_eq!(other.apply(index, &travelled), effects);
            prop_assert_eq!(one.hash(), other.hash());
            prop_assert_eq!((one.ike_sas.digest(), one.children.digest()), (one.ike_sas.recomputed(), one.children.recomputed()));
        }
        prop_assert_eq!(one, other);
    }

    #[test]
    fn replicated_states_that_differ_have_different_hashes(commands in commands()) {
        let mut state = State::new();
        let mut seen: BTreeMap<u64, State> = BTreeMap::new();
        for (command, honest) in commands {
            let command = by_present_owner(&state, command, honest);
            state.apply(state.applied() + 1, &command);
            if let Some(other) = seen.insert(state.hash(), state.clone()) {
                prop_assert_eq!(other, state.clone());
            }
        }
    }

    #[test]
    fn state_frozen_for_a_snapshot_is_unaffected_by_later_log_commands(
        commands in commands(),
        at in 0..60usize,
    ) {
        let mut state = State::new();
        let mut frozen = None;
        for (number, (command, honest)) in commands.into_iter().enumerate() {
            let command = by_present_owner(&state, command, honest);
            state.apply(state.applied() + 1, &command);
            if number == at {
                frozen = Some((state.freeze(), State::restore(&state.snapshot()).unwrap()));
            }
        }
        if let Some((frozen, then)) = frozen {
            prop_assert_eq!(State::restore(&frozen.encode()).unwrap(), then);
        }
    }

    /// Checks invariant 2 ("commit before use"): the effects never grant a sequence number that
    /// another owner may have used.
    #[test]
    fn no_sequence_number_is_granted_twice_for_the_same_keys(commands in commands()) {
        let mut state = State::new();
        let mut granted = BTreeMap::new();
        for (command, honest) in commands {
            let command = by_present_owner(&state, command, honest);
            let effects = state.apply(state.applied() + 1, &command);
            let is_settled = matches!(command, Command::Settle { .. }) && effects.is_empty();
            if is_settled && state.settlement == Settlement::Complete {
                give_back(&mut granted, &state);
            }
            for effect in &effects {
                match effect {
 Effect::ChildRemoved(spi) => drop(granted.remove(spi)),
                    Effect::ChildInstalled(spi) => {
                        let child = state.child(*spi);
                        // Removed again by a later change of the same entry.
                        let Some(child) = child else { continue };
                        take(&mut granted, *spi, &child.outbound());
                    }
                    Effect::Granted { spi, range } => take(&mut granted, *spi, range),
                    Effect::OwnerChanged { .. } => {
                        for child in state.children() {
                            take(&mut granted, child.parameters.inbound_spi, &child.outbound());
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn sequence_number_limits_never_decrease_and_every_child_sa_has_an_ike_sa(commands in commands()) {
        let mut state = State::new();
        for (command, honest) in commands {
            let before = state.clone();
            let command = by_present_owner(&state, command, honest);
            let effects = state.apply(state.applied() + 1, &command);
            for child in state.children() {
                prop_assert!(child.ambiguous_up_to <= child.inbound_high);
                prop_assert!(state.ike_sa(child.ike).is_some());
                let spi = child.parameters.inbound_spi;
                prop_assert!(state.children_of(child.ike).any(|known| known == spi));
                let replaced = effects.contains(&Effect::ChildInstalled(spi));
                if let Some(old) = before.child(spi).filter(|_| !replaced) {
                    prop_assert!(child.ambiguous_up_to >= old.ambiguous_up_to && child.inbound_high >= old.inbound_high);
                    prop_assert!(child.outbound_high >= old.outbound_high);
                }
            }
        }
    }
}

/// Removes from `granted` the ESP sequence numbers that the active node reported as unused in a
/// switchover.
fn give_back(granted: &mut BTreeMap<Spi, Vec<SequenceRange>>, state: &State) {
    for child in state.children() {
        let Some(ranges) = granted.get_mut(&child.parameters.inbound_spi) else { continue };
        let next = child.settled.as_ref().map_or(child.outbound_start, |at| at.outbound_next);
        for range in ranges.iter_mut().filter(|range| range.end() > next) {
            *range = SequenceRange::new(range.next(), next.max(range.next()));
        }
        ranges.retain(|range| !range.is_empty());
    }
}

fn take(granted: &mut BTreeMap<Spi, Vec<SequenceRange>>, spi: Spi, range: &SequenceRange) {
    let known = granted.entry(spi).or_default();
    let overlapping = known.iter().find(|other| {
        !range.is_empty() && other.next() < range.end() && range.next() < other.end()
    });
    assert_eq!(overlapping, None, "{range:?} of {spi:?} was granted before");
    known.push(range.clone());
}

#[test]
fn rekeyed_child_sa_counts_as_known_to_the_peer_only_once_the_old_sa_is_deleted() {
    let mut log = Log::default();
    let first = owner(1, 1, 1);
    log.take_ownership(first);
    log.change(first, vec![put_ike(IKE), put_child(IKE, parameters(0x1000, true))]);
    let replaces = Some(spi(0x1000));
    let rekeyed = Box::new(parameters(0x2000, true));
    log.change(
        first,
        vec![StateChange::PutChildSa {
            ike: IKE,
            parameters: rekeyed,
            replaces,
            encrypted_keys: None,
        }],
    );
    let known = |state: &State| {
        let child = state.child(spi(0x2000)).unwrap();
        assert_eq!(child.replaces, replaces);
        state.is_known_to_peer(child)
    };
    assert!(!known(&log.0), "the answer may not have arrived");
    let restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(restored, log.0);
    let mut successor = Log(log.0.clone());
    successor.take_ownership(owner(2, 1, 2));
    assert!(!known(&successor.0), "nor does a successor know more");
    let delete = StateChange::DeleteChildSa { inbound_spi: spi(0x1000), expected_owner: None };
    log.change(first, vec![delete]);
    assert!(known(&log.0));
}
