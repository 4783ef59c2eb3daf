//! Builds protobuf messages without their schema, so that new fields are fuzzed from the start.

use crate::input::Input;
use prost::Message;
use prost::encoding::{bytes, uint64};

/// Names and addresses that mean something to the simulated member.
const WORDS: [&str; 12] = [
    "t1",
    "peers",
    "default",
    "inside",
    "10.77.0.10",
    "198.51.100.100",
    "fd77::a4d:a",
    "fd77::c633:6464",
    "10.77.0.0/16",
    "10.99.0.2:7000",
    "connection.peers",
    "psk = \"a key\"\n",
];

pub(crate) fn nested(tag: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    bytes::encode(tag, &content.to_vec(), &mut field);
    field
}

/// Returns an encoded `M` whose field `tag` is a message with arbitrary values.
pub(crate) fn message<M: Message + Default>(input: &mut Input<'_>, tag: u32) -> Vec<u8> {
    message_for(input, tag, |it| M::decode(it).is_ok())
}

/// Returns a message like [`message`], for a type that is known only by its decoder.
pub(crate) fn message_for(input: &mut Input<'_>, tag: u32, decodes: fn(&[u8]) -> bool) -> Vec<u8> {
    nested(tag, &fields(input, 2, &|it| decodes(&nested(tag, it))))
}

/// Finds each field's type by asking `decodes`, and gives it a value of that type.
fn fields(input: &mut Input<'_>, depth: u8, decodes: &dyn Fn(&[u8]) -> bool) -> Vec<u8> {
    let (mut all, present) = (Vec::new(), input.below(1 << 12));
    for tag in (1..=12).filter(|tag| present >> (tag - 1) & 1 == 1) {
        match (decodes(&[(tag << 3) as u8, 0]), decodes(&nested(tag, b"\x07"))) {
            // The decoder skips this field, whatever its type.
            (true, true) if decodes(&nested(tag, b"\xff")) => {}
            (true, _) => uint64::encode(tag, &input.number(), &mut all),
            (false, true) => all.extend(nested(tag, input.vary_text(&WORDS).as_bytes())),
            _ if depth > 0 && decodes(&nested(tag, &[])) => {
                all.extend(nested(tag, &fields(input, depth - 1, &|it| decodes(&nested(tag, it)))));
            }
            _ => {}
        }
    }
    all
}
