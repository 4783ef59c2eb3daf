//! The previous owner's assignment of flows to targets.
//!
//! A new owner's workers start with empty flow tables. Most flows are on the target that the
//! previous Maglev table selects. Flows that were assigned before the set of targets changed are
//! listed individually. A worker consults this data once per flow and then uses its own flow table.

use holdfast_maglev::Table;
use holdfast_packet::Flow;
use std::sync::Arc;

/// A snapshot of the assignment of flows to targets (backends), which a new owner inherits.
#[derive(Debug, Clone)]
pub struct Placement {
    table: Arc<Table>,
    /// The flows whose target differs from the choice of the Maglev `table`, sorted by flow.
    exceptions: Vec<(Flow, u64)>,
}

/// A packet of a flow that is not in the worker's flow table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    /// The flow, in the direction from the peer to the service.
    pub(crate) flow: Flow,
    /// The load-balancing hash of the flow.
    pub(crate) hash: u64,
    /// Whether the packet may be the first of its connection.
    pub(crate) opens: bool,
}

impl Placement {
    /// Creates a snapshot of the assignment of flows to targets from a Maglev table and its
    /// exceptions, which are pairs of flow and target ID.
    #[must_use]
    pub fn new(table: Arc<Table>, mut exceptions: Vec<(Flow, u64)>) -> Self {
        exceptions.sort_unstable();
        Self { table, exceptions }
    }

    /// Returns the Maglev table, which applies to all flows that are not exceptions.
    #[must_use]
    pub const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Returns the flows whose target differs from the Maglev table's choice.
    #[must_use]
    pub fn exceptions(&self) -> &[(Flow, u64)] {
        &self.exceptions
    }

    /// Returns the flow's previous target, or `None` if the flow may be new.
    pub(crate) fn target(&self, arrival: &Arrival) -> Option<u64> {
        let found = self.exceptions.binary_search_by_key(&arrival.flow, |(flow, _)| *flow);
        match found.ok().and_then(|at| self.exceptions.get(at)) {
            Some((_, target)) => Some(*target),
            None if arrival.opens => None,
            None => self.table.lookup(arrival.hash),
        }
    }
}
