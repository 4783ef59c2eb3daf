//! The messages between members.

use crate::input::Input;
use crate::member::{connected, setup};
use crate::protobuf;
use holdfast_cluster::MemberId;
use holdfast_member::OperatorRequest;
use holdfast_member::testing::has_member_message_schema;
use holdfast_sim::world::Setup;
use std::sync::LazyLock;

/// The first byte of the messages that are not Raft's.
const PREFIX: &[u8] = b"H";

static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    (1..1_000).filter(|tag| has_member_message_schema(&protobuf::nested(*tag, &[]))).collect()
});

/// Delivers arbitrary messages, and changed copies of real ones, to an owner, a standby and a witness.
///
/// Raft does not tolerate a member that lies, and raft-rs panics at some lies on purpose. A changed
/// Raft message therefore arrives in the receiver's own name, and is refused after it is decoded.
pub(crate) fn member_messages(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut world = connected(Setup { members: 3, witnesses: 1, ..setup(&mut input) });
    while !input.has_ended() {
        let is_copy = input.one_in(2);
        if is_copy {
            let wants_raft = input.one_in(2);
            let is_wanted = |it: &(_, _, &[u8])| it.2.starts_with(PREFIX) != wants_raft;
            let _found =
                world.run_until(50, |world| world.messages_in_flight().any(|it| is_wanted(&it)));
        }
        let real: Vec<_> = world.messages_in_flight().collect();
        let (from, to, bytes) = if is_copy && !real.is_empty() {
            let (from, to, original) = input.pick(&real);
            (from, to, input.vary(original))
        } else {
            let [from, to] = [(); 2].map(|()| MemberId(input.pick(&[1, 2, 3])));
            let tag = input.pick(&TAGS);
            let body = protobuf::message_for(&mut input, tag, has_member_message_schema);
            (from, to, [PREFIX, &body].concat())
        };
        let from = if bytes.starts_with(PREFIX) { from } else { to };
        world.input(to, holdfast_member::Input::MemberMessage { from, bytes });
        world.ask(to, OperatorRequest::STATUS);
        world.run_for_us(input.pick(&[0, 200, 2_000]));
    }
}
