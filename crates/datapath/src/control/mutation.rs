//! Deliberate worker bugs that prove that the simulator's checks detect them.
//!
//! This is the counterpart of `holdfast_cluster::Mutation`, which this layer cannot depend on.
//! Without the feature `testing`, [`mutated`] is the constant `false`.

/// A bug that can be injected into a packet worker, to check that the simulator detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// An injected bug: the packet worker treats every ownership lease as valid.
    LeaseUnheeded,
    /// An injected bug: the packet worker sends packets in clear that it should have encrypted.
    SealSkipped,
    /// An injected bug: only negotiated selectors decide which connection may use an address.
    OwnershipNeedsTunnel,
    /// An injected bug: a batch that a helper finishes early leaves before an older one.
    BatchesOvertake,
    /// An injected bug: a packet that another shard forwarded is forwarded again.
    ForwardedAgain,
    /// An injected bug: another shard's SPI is treated as an unknown SPI of this shard.
    ForeignSpiKept,
    /// An injected bug: every shard answers ARP and neighbour discovery for the common address.
    CommonClaimed,
    /// An injected bug: one host's refused connections can keep all NAT ports of its site.
    RefusedMappingsKeepPorts,
    /// An injected bug: any segment of the server reaches a direct client during its handshake.
    DirectHandshakeUnchecked,
}

/// Returns whether the injected bug `mutation` is enabled on this thread.
#[inline]
pub(crate) fn mutated(mutation: Mutation) -> bool {
    #[cfg(any(test, feature = "testing"))]
    {
        active::MUTATION.get() == Some(mutation)
    }
    #[cfg(not(any(test, feature = "testing")))]
    {
        let _ = mutation;
        false
    }
}

/// Injects the deliberate bug `mutation` into the workers on this thread. `None` restores correct
/// behaviour.
#[cfg(any(test, feature = "testing"))]
pub fn set_mutation(mutation: Option<Mutation>) {
    active::MUTATION.set(mutation);
}

#[cfg(any(test, feature = "testing"))]
mod active {
    use super::Mutation;
    use std::cell::Cell;

    thread_local! {
        pub(super) static MUTATION: Cell<Option<Mutation>> = const { Cell::new(None) };
    }
}
