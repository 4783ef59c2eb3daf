//! The previous owner's assignment of flows to targets.
//!
//! A new owner's workers start with empty flow tables. Most flows are on the target that the
//! previous Maglev table or the previous weights of a named service select. Flows that were
//! assigned before the services or their targets changed are listed individually. A worker consults
//! this data once per flow and then uses its own flow table.

use crate::control::services::Services;
use crate::control::tables::Tables;
use holdfast_maglev::Table;
use holdfast_packet::{Flow, ipv4};
use std::sync::Arc;

/// A snapshot of the assignment of flows to targets (backends), which a new owner inherits.
#[derive(Debug, Clone)]
pub struct Placement {
    table: Arc<Table>,
    services: Services,
    /// The flows whose target differs from the one that consistent hashing with `table` or
    /// `services` chooses, each with its target ID, sorted by flow.
    exceptions: Vec<(Flow, u64)>,
    /// The TCP connections that were open at a switchover, in the same form.
    connections: Arc<Vec<(Flow, u64)>>,
}

/// A packet of a flow that is not in the worker's flow table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    /// The packet's flow, in the direction from the VPN peer to the load-balanced service.
    pub(crate) flow: Flow,
    /// Whether the packet may be the first of its flow, and so open a new connection.
    pub(crate) opens: bool,
}

impl Placement {
    /// Creates a snapshot of the assignment of flows to targets from a Maglev table and its
    /// exceptions, which are pairs of flow and target ID.
    #[must_use]
    pub fn new(table: Arc<Table>, mut exceptions: Vec<(Flow, u64)>) -> Self {
        exceptions.sort_unstable();
        Self { table, services: Services::default(), exceptions, connections: Arc::default() }
    }

    /// Adds the named load balancer services to a snapshot of the assignment of flows to targets.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services, ..self }
    }

    /// Returns the named load balancer services as they were when this snapshot of the assignment
    /// of flows to targets was taken.
    #[must_use]
    pub const fn services(&self) -> &Services {
        &self.services
    }

    /// Returns the Maglev table of this snapshot of flow assignments. It gives the target (backend)
    /// of each flow that matches no named service and is not listed as an exception.
    #[must_use]
    pub const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Returns the flows whose target differs from the Maglev table's choice.
    #[must_use]
    pub fn exceptions(&self) -> &[(Flow, u64)] {
        &self.exceptions
    }

    /// Returns this snapshot with only the TCP connections among its exceptions.
    #[must_use]
    pub fn without_datagrams(&self) -> Self {
        let mut placement = self.clone();
        placement.exceptions.retain(|(flow, _)| flow.protocol() == ipv4::PROTOCOL_TCP);
        placement
    }

    /// Returns this snapshot with the TCP connections that were open at a switchover.
    #[must_use]
    pub fn with_connections(&self, sorted: Vec<(Flow, u64)>) -> Self {
        Self { connections: Arc::new(sorted), ..self.clone() }
    }

    /// Returns the target of a flow that is listed individually.
    #[must_use]
    pub fn listed(&self, flow: &Flow) -> Option<u64> {
        let find = |list: &[(Flow, u64)]| {
            let at = list.binary_search_by_key(flow, |(flow, _)| *flow).ok()?;
            list.get(at).map(|(_, target)| *target)
        };
        find(&self.connections).or_else(|| find(&self.exceptions))
    }

    /// Returns the target that hashing chose under the previous owner, or `None` if the flow may be
    /// new.
    pub(crate) fn hashed(&self, arrival: &Arrival, tables: &Tables) -> Option<u64> {
        if arrival.opens {
            return None;
        }
        tables.balance(&self.table, &self.services, arrival)
    }
}
