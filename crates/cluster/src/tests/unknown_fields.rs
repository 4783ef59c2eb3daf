//! Tests that unknown fields from newer releases are preserved.

use super::*;
use crate::unknown_fields::{Fields, WithUnknownFields};
use crate::wire;
use prost::Message;
use prost::encoding::{DecodeContext, WireType};

/// Encoded protobuf fields that a newer release might add: 900 (length-delimited) and 901 (varint).
const NEWS: &[u8] = &[0xa2, 0x38, 3, b'n', b'e', b'w', 0xa8, 0x38, 0x96, 0x01];
const MORE: &[u8] = &[0xa2, 0x38, 4, b'm', b'o', b'r', b'e'];

/// Returns a Raft log entry as a newer release would write it, with unknown fields in its SA
/// records.
fn entry_of_a_later_release(owner: Owner) -> Vec<u8> {
    let command = Command::Ike {
        owner,
        changes: vec![put_ike(IKE), put_child(IKE, parameters(0x1000, true))],
    };
    let mut message = wire::Command::decode(&**command.encode().unwrap()).unwrap();
    let Some(wire::Body::Ike(ike)) = &mut message.body else { panic!("another command") };
    for change in &mut ike.changes {
        match &mut change.change {
            Some(wire::Change::PutIke(ike)) => ike.unknown_fields.bytes.extend_from_slice(NEWS),
            Some(wire::Change::PutChild(child)) => {
                child.unknown_fields.bytes.extend_from_slice(NEWS);
                let parameters = child.message.parameters.as_mut().unwrap();
                parameters.unknown_fields.bytes.extend_from_slice(MORE);
            }
            _ => {}
        }
    }
    message.encode_to_vec()
}

fn later_fields(state: &State) -> [Vec<u8>; 3] {
    let child = state.child(spi(0x1000)).unwrap();
    let ike = state.ike_sa(IKE).unwrap();
    [ike.unknown_fields.record(), child.unknown_fields.record(), child.unknown_fields.parameters()]
        .map(<[u8]>::to_vec)
}

#[test]
fn sa_record_fields_of_a_later_release_survive_the_log_snapshots_and_a_takeover() {
    let expected = [NEWS.to_vec(), NEWS.to_vec(), MORE.to_vec()];
    let mut log = Log::default();
    let first = owner(1, 1, 1);
    log.take_ownership(first);
    let entry = entry_of_a_later_release(first);
    let command = Command::decode(&entry).unwrap();
    assert_eq!(**command.encode().unwrap(), *entry, "nor does encoding it again lose anything");
    log.apply(&command);
    assert_eq!(later_fields(&log.0), expected);

    let second = owner(2, 1, 2);
    log.take_ownership(second);
    // The new owner does not know these fields, and writes the Child SA again as after an IKE SA
    // rekey.
    log.change(second, vec![put_child(IKE, parameters(0x1000, true))]);
    let restored = State::restore(&log.0.snapshot()).unwrap();
    assert_eq!(later_fields(&restored), expected);
    assert_eq!(restored.hash(), log.0.hash());
}

#[test]
fn replicated_state_hash_covers_unknown_protobuf_fields() {
    let first = owner(1, 1, 1);
    let hash = |entry: &[u8]| {
        let mut log = Log::default();
        log.take_ownership(first);
        log.apply(&Command::decode(entry).unwrap());
        log.0.hash()
    };
    let entry = entry_of_a_later_release(first);
    let mut other = entry.clone();
    let at = other.windows(4).position(|bytes| bytes == b"more").unwrap();
    other[at] = b'M';
    assert_ne!(hash(&entry), hash(&other));
}

#[test]
fn unknown_protobuf_fields_are_omitted_from_debug_output() {
    let command = Command::decode(&entry_of_a_later_release(owner(1, 1, 1))).unwrap();
    let text = format!("{command:?}");
    assert!(!text.contains("110, 101, 119") && !text.contains("new"), "{text}");
}

#[test]
fn known_field_lists_match_the_protobuf_decoders() {
    fn check<M: Fields>() {
        for tag in 1..1000 {
            // A known field rejects a wrong wire type, whereas an unknown field accepts any type.
            let of_type = |wire_type| {
                let mut bytes: &[u8] = &[0; 8];
                let context = DecodeContext::default();
                M::default().merge_field(tag, wire_type, &mut bytes, context).is_ok()
            };
            let skipped = of_type(WireType::Varint)
                && of_type(WireType::ThirtyTwoBit)
                && of_type(WireType::SixtyFourBit)
                && of_type(WireType::LengthDelimited);
            assert_eq!(!skipped, M::KNOWN.contains(&tag), "field {tag}");
        }
    }
    check::<wire::IkeSa>();
    check::<wire::PutChildSa>();
    check::<wire::ChildSa>();
    check::<wire::ChildParameters>();
}

#[test]
fn protobuf_field_that_is_longer_than_its_record_is_rejected() {
    let bytes: &[u8] = &[0xa2, 0x38, 9, b'n'];
    assert!(WithUnknownFields::<wire::IkeSa>::decode(bytes).is_err());
}
