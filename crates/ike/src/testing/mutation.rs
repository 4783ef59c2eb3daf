//! Mutation testing: corrupts one field of a restored IKE SA by the smallest possible amount, to
//! prove that the simulator's checks detect it.
//!
//! This is the counterpart of `holdfast_cluster::Mutation`, which this layer cannot depend on.
//! The module exists only in tests and with the `testing` feature.

use std::cell::Cell;

use crate::sa::IkeSa;

/// A deliberate bug, such as the corruption of one field of a restored IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// An injected fault: the restored IKE SA treats its last IV as unused.
    IvBehind,
    /// An injected fault: the restored IKE SA loses its response to the peer's last request.
    AnswerForgotten,
    /// An injected fault: the restored IKE SA treats the peer's last request as unhandled.
    AnsweredBehind,
    /// An injected fault: the restored IKE SA treats the peer's next request as already handled.
    AnsweredAhead,
    /// An injected fault: the restored IKE SA loses its outstanding request, whose Message ID stays
    /// used.
    RequestForgotten,
    /// An injected fault: the restored IKE SA treats the Message ID of our last request as unused.
    RequestBehind,
    /// An injected fault: new SPIs do not contain the shard number.
    ShardOmitted,
    /// An injected fault: a Child SA ends when its connection no longer covers all its selectors.
    PartialChildDeleted,
    /// An injected fault: a `remote_id` matches users of every Windows domain.
    DomainIgnored,
    /// An injected fault: a busy client's refusal of a rekey is discarded, and its tunnel ends.
    BusyPeerEndsTunnel,
    /// An injected fault: a peer's new address is not probed when an authentic packet comes from it.
    NewAddressNotProbed,
    /// An injected fault: a silent main tunnel's SAs are discarded as soon as its backup answers.
    BackupDiscardsMainSas,
    /// A Delete payload for an unknown protocol causes a panic. Only an authenticated peer can send
    /// one, so this shows that the fuzzer gets past authentication.
    PanicOnDelete,
}

/// Returns whether `mutation` is enabled on this thread.
pub(crate) fn mutated(mutation: Mutation) -> bool {
    MUTATION.get() == Some(mutation)
}

/// Applies the fault that a test has set for injection on this thread, if any, to an IKE SA that
/// was decoded from a record.
pub(crate) fn falsify(mut sa: IkeSa) -> IkeSa {
    if let Some(mutation) = MUTATION.get() {
        let (mut expected, mut next) = (sa.window.expected_request(), sa.window.next_request());
        let mut response = sa.window.last_response().to_vec();
        match mutation {
            Mutation::IvBehind => sa.iv_counter.step_back(),
            Mutation::AnswerForgotten => response.clear(),
            Mutation::AnsweredBehind => expected = expected.saturating_sub(1),
            Mutation::AnsweredAhead => expected = expected.saturating_add(1),
            Mutation::RequestForgotten => sa.outstanding = None,
            Mutation::RequestBehind => next = next.saturating_sub(1),
            Mutation::ShardOmitted
            | Mutation::PartialChildDeleted
            | Mutation::DomainIgnored
            | Mutation::BusyPeerEndsTunnel
            | Mutation::NewAddressNotProbed
            | Mutation::BackupDiscardsMainSas
            | Mutation::PanicOnDelete => {}
        }
        sa.window = crate::sa::window::Window::new(expected, next, response);
    }
    sa
}

/// Sets the fault to inject into IKE SAs that are restored on this thread from now on.
pub fn set_mutation(mutation: Option<Mutation>) {
    MUTATION.set(mutation);
}

thread_local! {
    static MUTATION: Cell<Option<Mutation>> = const { Cell::new(None) };
}
