//! Messages about replay marks, as a replicator receives them in each of its roles.

use crate::input::Input;
use holdfast_cluster::{Configuration, MemberId};
use holdfast_ipsec::SaId;
use holdfast_marks::{MESSAGE_BYTES_MAX, Order, Output, Replicator, View};
use holdfast_packet::Nanos;

/// Lets two replicators lead in turn, and alters the messages between them. Whatever a replicator has
/// received, its own messages must be well-formed.
pub(crate) fn marks(bytes: &[u8]) {
    let (mut input, mut now, ids) = (Input::new(bytes), Nanos::ZERO, [0, 1].map(MemberId));
    let view = View {
        configuration: Configuration::of_voters(ids),
        registered: ids.map(|id| (id, id.0)).into(),
    };
    let mut replicators = ids.map(|id| Replicator::new(id, id.0, Vec::new()));
    replicators.iter_mut().for_each(|it| it.handle_order(now, Order::View(view.clone())));
    while !input.has_ended() {
        now = now.plus_ms(1);
        let at = input.below(2);
        let order = match input.below(8) {
            0 => Order::Read(now.ms()),
            1 => Order::Inherit(vec![(SaId(input.number()), input.number())]),
            2 => Order::Forget(vec![SaId(input.number())]),
            3 => Order::Flush(now.ms()),
            _ => Order::Lead,
        };
        replicators[at].handle_order(now, order);
        replicators[at].advance(now);
        while let Some(output) = replicators[at].poll_output() {
            let (Output::Send(_, sent) | Output::Repeat(_, sent)) = output else { continue };
            assert!(sent.len() <= MESSAGE_BYTES_MAX);
            let received = input.vary(&sent);
            assert!(
                replicators[1 - at].handle_message(now, ids[at], &received) || received != sent
            );
        }
    }
}
