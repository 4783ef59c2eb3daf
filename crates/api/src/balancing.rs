//! Messages that list the load-balanced services and drain their targets.

use prost::Message;
use serde::Serialize;

/// A request for one page of a `ServiceList`. Each page contains the request for the next page.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ServiceListRequest {
    /// The name of the last service of the previous page; absent for the first page.
    #[prost(string, optional, tag = "1")]
    pub after: Option<String>,
}

/// One page of the control API's paginated list of load-balanced services.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ServiceList {
    /// The load-balanced services: first the default service, for traffic to its addresses that no
    /// named service matches, then the named services by name.
    #[prost(message, repeated, tag = "1")]
    pub services: Vec<BalancedService>,
    /// The request for the next page of the list of load-balanced services, if there is one.
    #[prost(message, optional, tag = "2")]
    #[serde(skip)]
    pub next: Option<ServiceListRequest>,
}

/// A load-balanced service with its targets.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct BalancedService {
    /// The name of the load-balanced service; "default" for the service that gets the traffic to
    /// its addresses that no named service matches.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The addresses at which peers reach the service.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// The names or numbers of the service's IP protocols; empty for all protocols.
    #[prost(string, repeated, tag = "3")]
    pub protocols: Vec<String>,
    /// The service's ports and port ranges, such as "443" or "8000-8010"; empty for all ports.
    #[prost(string, repeated, tag = "4")]
    pub ports: Vec<String>,
    /// The port on which the targets listen, if it differs from the service's port.
    #[prost(uint32, optional, tag = "5")]
    pub target_port: Option<u32>,
    /// The service's health check as it is configured; empty if the service has none.
    #[prost(string, tag = "6")]
    pub check: String,
    /// The service's affinity: "flow", "peer" or "identity".
    #[prost(string, tag = "7")]
    pub affinity: String,
    /// The number of the service's targets that are healthy and not draining, including backups.
    #[prost(uint32, tag = "8")]
    pub healthy_targets: u32,
    /// The service's targets, in the order of the configuration.
    #[prost(message, repeated, tag = "9")]
    pub targets: Vec<ServiceTarget>,
}

/// A target (backend server) in one service.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ServiceTarget {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The target's relative share of the service's new flows.
    #[prost(uint32, tag = "2")]
    pub weight: u32,
    /// Whether the target gets new flows only while no regular target of the service is healthy.
    #[prost(bool, tag = "3")]
    pub backup: bool,
    /// The target's state in the service: "up", "standby" (an unused backup), "draining",
    /// "drained", "failing", "down" or "closed".
    #[prost(string, tag = "4")]
    pub state: String,
    /// Whether the target is reachable, and passes its own health checks and that of the service.
    #[prost(bool, tag = "5")]
    pub healthy: bool,
    /// The result of the service's health check; absent without a check or before its first result.
    #[prost(bool, optional, tag = "6")]
    pub passes_check: Option<bool>,
    /// Whether the target is draining, in this service or as a whole.
    #[prost(bool, tag = "7")]
    pub draining: bool,
    /// The seconds until the earliest deadline for draining this target (backend server), if there
    /// is one; 0 once it has passed.
    #[prost(uint64, optional, tag = "8")]
    pub drain_deadline_s: Option<u64>,
    /// Whether the target gets new flows of the service.
    #[prost(bool, tag = "9")]
    pub open: bool,
    /// The number of the service's flows that this owner has assigned to the target.
    #[prost(uint64, tag = "10")]
    pub connections: u64,
}

/// A command to drain a target in one service, or to return it to that service.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ServiceDrain {
    /// The service's name.
    #[prost(string, tag = "1")]
    pub service: String,
    /// The target's name.
    #[prost(string, tag = "2")]
    pub target: String,
    /// Whether to start draining the target (backend server) in this service, or to stop draining
    /// it.
    #[prost(bool, tag = "3")]
    pub draining: bool,
    /// The number of seconds after which the draining target's remaining flows move to other
    /// targets; `None` for no deadline.
    #[prost(uint32, optional, tag = "4")]
    pub deadline_s: Option<u32>,
}
