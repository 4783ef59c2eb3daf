//! SAs for the same traffic, each on a worker of its own (RFC 9611).

use crate::control::tables::SaRef;
use holdfast_ipsec::SaSlot;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Groups of SAs that protect the same traffic of the same peer, each SA on a different worker (RFC
/// 9611). A worker uses its own SA of a group instead of handing packets to another worker.
#[derive(Debug, Clone, Default)]
pub struct Siblings(BTreeMap<SaSlot, Arc<[SaRef]>>);

impl Siblings {
    /// Adds a group of SAs that protect the same traffic (RFC 9611), with at most one SA per
    /// worker.
    pub fn insert(&mut self, family: impl Into<Arc<[SaRef]>>) {
        let family = family.into();
        self.0.extend(family.iter().map(|sa| (sa.slot, Arc::clone(&family))));
    }

    /// Returns the group of per-worker SAs that protect the same traffic as `sa`, including `sa`
    /// itself, or an empty slice if it is in no group.
    #[must_use]
    pub fn group_of(&self, sa: SaRef) -> &[SaRef] {
        self.0.get(&sa.slot).map_or(&[], |family| family)
    }

    /// Returns the SA on `worker` that protects the same traffic as `sa` (per-CPU SAs, RFC 9611),
    /// or `sa` itself if there is none.
    #[must_use]
    pub fn nearest(&self, sa: SaRef, worker: u32) -> SaRef {
        self.group_of(sa).iter().copied().find(|sibling| sibling.worker == worker).unwrap_or(sa)
    }
}
