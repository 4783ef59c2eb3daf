//! Translates orders and their results to and from the member messages that 0.3.0 uses for them.
//!
//! Delete this module with feature level 35, together with `holdfast_member::level_35` and the three
//! messages of `member.proto` that it exports. These messages have no room for a token, so at level 35
//! only the standby checks the token of a waiting change again.

use crate::wire::{Kind, Message, frame, response_in};
use holdfast_api::{Done, Failure, ResponseKind};
use holdfast_cluster::{Command, SettingsCommand, level};
use holdfast_member::level_35::{self as released, Body};
use prost::Message as _;

const FIRST_BYTE: u8 = b'H';

/// The protobuf keys of the fields 9 to 11, which hold the three messages.
const KEYS: [u8; 3] = [9 << 3 | 2, 10 << 3 | 2, 11 << 3 | 2];

pub(crate) fn is_message(bytes: &[u8]) -> bool {
    matches!(bytes, [FIRST_BYTE, key, ..] if KEYS.contains(key))
}

/// Returns the bytes of a message, unless all members at feature level `level` know its present form.
pub(crate) fn encode(message: &Message, level: u32) -> Option<Vec<u8>> {
    if level >= level::SAFE_DEFAULTS {
        return None;
    }

    let Message { kind, number, ref body } = *message;
    let body = match kind {
        Kind::Order { part: 0, .. } if !has_more_parts(body) => {
            Body::SettingsRequest(released::SettingsRequest { number, command: body.clone() })
        }
        Kind::Order { part: index, .. } => {
            Body::SettingsPart(released::SettingsPart { number, index, part: body.clone() })
        }
        Kind::OrderResult => {
            let answer = released::SettingsAnswer { number, ..Default::default() };
            Body::SettingsAnswer(match response_in(body)? {
                ResponseKind::Done(Done { operation, text, .. }) => {
                    released::SettingsAnswer { operation, text, ..answer }
                }
                ResponseKind::Failure(failure) => {
                    released::SettingsAnswer { failure: Some(failure.encode_to_vec()), ..answer }
                }
                _ => return None,
            })
        }
        _ => return None,
    };
    Some([vec![FIRST_BYTE], released::Message { body: Some(body) }.encode_to_vec()].concat())
}

fn has_more_parts(command: &[u8]) -> bool {
    matches!(
        Command::decode(command),
        Ok(Command::Settings { command: SettingsCommand::Propose { is_last: false, .. }, .. })
    )
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Message> {
    let order = |part| Kind::Order { part, token: None };
    Some(match released::Message::decode(bytes.get(1..)?).ok()?.body? {
        Body::SettingsRequest(it) => Message::new(order(0), it.number, it.command),
        Body::SettingsPart(it) => Message::new(order(it.index), it.number, it.part),
        Body::SettingsAnswer(released::SettingsAnswer {
            number, operation, text, failure, ..
        }) => {
            let response = match failure {
                Some(failure) => ResponseKind::Failure(Failure::decode(&*failure).ok()?),
                None => ResponseKind::Done(Done { operation, text, plan: None }),
            };
            Message::new(Kind::OrderResult, number, frame(response))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::{ChangeMetadata, Epoch, Incarnation, MemberId, Owner};

    fn order(part: u32, command: SettingsCommand) -> Message {
        let owner = Owner { member: MemberId(1), epoch: Epoch(2), incarnation: Incarnation(3) };
        let command = Command::Settings { owner, command }.encode().unwrap();
        Message::new(Kind::Order { part, token: None }, 7, command.to_vec())
    }

    fn proposal(is_last: bool) -> SettingsCommand {
        let metadata = ChangeMetadata::default();
        SettingsCommand::Propose { generation: 2, edits: Vec::new(), is_last, metadata }
    }

    #[test]
    fn orders_and_results_use_the_fields_of_release_0_3_0_only_at_level_35() {
        let result = |response| Message::new(Kind::OrderResult, 7, frame(response));
        let done = Done { operation: 2, text: "in force".into(), plan: None };

        for (message, field) in [
            (order(0, SettingsCommand::Confirm(2)), 9),
            (order(0, proposal(true)), 9),
            (order(0, proposal(false)), 11),
            (order(1, proposal(true)), 11),
            (result(ResponseKind::Done(done)), 10),
            (result(ResponseKind::Failure(Failure::temporary("busy"))), 10),
        ] {
            let [old, new] = [level::FLOOR, level::LEVEL].map(|level| message.encode(level));
            assert_eq!((old[0], old[1] >> 3), (b'H', field));
            assert!(b"ST".contains(&new[0]));

            for bytes in [old, new] {
                assert!(crate::is_message(&bytes));
                assert_eq!(Message::decode(&bytes).as_ref(), Some(&message));
            }
        }
    }
}
