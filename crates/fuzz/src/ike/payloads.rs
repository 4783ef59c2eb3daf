//! Edits of IKE messages that keep their framing intact, so that they reach the payload parsers.

use crate::input::Input;
use holdfast_ike::testing::PayloadList;

const NOTIFY: u8 = 41;
const EAP: u8 = 48;
/// A request for addresses, DNS servers and domains.
pub(super) const CONFIGURATION: &[u8] =
    b"\x01\0\0\0\0\x01\0\x04\x0a\x4d\0\x05\0\x08\0\0\0\x03\0\0\0\x19\0\0";
/// Payloads that the test client does not send by itself, or not in every exchange.
const SAMPLES: [(u8, &[u8]); 6] = [
    (35, b"\x09\0\0\0\x30\x0c\x31\x0a\x30\x08\x06\x03\x55\x04\x03\x0c\x01a"),
    (36, b"\x02\0\0\0gateway.example.org"),
    (42, b"\x03\x04\0\x01\0\0\x10\0"),
    (44, b"\x01\0\0\0\x07\x06\0\x10\0\x50\0\x51\x0a\x4d\0\0\x0a\x4d\0\xff"),
    (47, CONFIGURATION),
    (37, b"\x04\x30\0"),
];

fn payload(input: &mut Input<'_>) -> (u8, Vec<u8>) {
    match input.below(4) {
        0 => (32 + input.byte() % 24, input.piece().to_vec()),
        1 => {
            let (kind, body) = input.pick(&SAMPLES);
            (kind, input.vary(body))
        }
        _ => {
            let [protocol, spi_len] = input.pick(&[[0, 0], [0, 0], [3, 4]]);
            let head = [protocol, spi_len, input.pick(&[0x40, 0]), input.byte() % 64];
            (NOTIFY, [&head, input.piece()].concat())
        }
    }
}

/// Adds, removes, replaces or varies up to three payloads.
pub(super) fn edit(list: &mut PayloadList, input: &mut Input<'_>) {
    // The test client checks the answers to its EAP packets. The `login` target varies those.
    let eap = list.iter().position(|(kind, _)| *kind == EAP).map(|at| list.remove(at));
    for _ in 0..input.pick(&[1, 1, 2, 3]) {
        let at = input.below(list.len());
        match if list.is_empty() { 1 } else { input.below(6) } {
            1 => list.insert(at, payload(input)),
            2 => _ = list.remove(at),
            3 => list[at] = payload(input),
            _ => list[at].1 = input.vary(&list[at].1),
        }
    }
    list.extend(eap);
}

/// Returns the type of the first payload, and the encoded payloads of an invented message.
pub(super) fn forged(input: &mut Input<'_>) -> (u8, Vec<u8>) {
    (0..input.below(4)).fold((0, Vec::new()), |(next, rest), _| {
        let (kind, body) = payload(input);
        let [high, low] = (body.len() as u16 + 4).to_be_bytes();
        (kind, [&[next, input.byte() & 0x80, high, low][..], &body, &rest].concat())
    })
}

/// Varies a message as someone on the path can, and usually corrects its Length field.
pub(super) fn vary_message(message: &[u8], input: &mut Input<'_>) -> Vec<u8> {
    let (head, rest) = message.split_at(message.len().min(36));
    let mut message = [input.vary(head), input.vary(rest)].concat();
    let length = (message.len() as u32).to_be_bytes();
    if let Some(field) = message.get_mut(24..28).filter(|_| !input.one_in(8)) {
        field.copy_from_slice(&length);
    }
    message
}
