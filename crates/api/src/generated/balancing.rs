// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A request for one page of a `FlowList`. Each page contains the request for the next page.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FlowListRequest {
    /// The maximum number of flows to list on all pages of a flow table listing together; 0 for no
    /// limit.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// The index of the first worker thread whose flows this page of the flow list covers.
    #[prost(uint32, tag = "2")]
    pub worker: u32,
    /// The position in the first listed worker's flow table at which the page starts.
    #[prost(uint32, tag = "3")]
    pub place: u32,
    /// The number of flows on the previous pages of the flow list.
    #[prost(uint64, tag = "4")]
    pub listed: u64,
}
/// A request for the list of targets (backend servers) and their states (`TargetList`).
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TargetListRequest {
}
/// A target (backend server).
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Target {
    /// The backend server's name.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The backend server's IP address.
    #[prost(string, tag = "2")]
    pub address: ::prost::alloc::string::String,
    /// The backend server's share of new flows, relative to the other targets.
    #[prost(uint32, tag = "3")]
    pub weight: u32,
    /// Whether the target (backend server) is draining, and so gets no new flows.
    #[prost(bool, tag = "4")]
    pub draining: bool,
    /// The backend server's MAC address; empty until it has been resolved.
    #[prost(string, tag = "5")]
    pub mac: ::prost::alloc::string::String,
    /// The way packets are delivered to the target (backend server): "clear" (unencapsulated) or
    /// "marked" (GUE-encapsulated and authenticated).
    #[prost(string, tag = "60")]
    pub delivery: ::prost::alloc::string::String,
    /// The state of the message that tells the backend server which node is active: "absent" (the
    /// backend does not run `holdfast-target`), "standby" (this node has nothing to announce),
    /// "pending", "acknowledged" or "refused".
    #[prost(string, tag = "61")]
    pub notice: ::prost::alloc::string::String,
    /// The ownership epoch (the term of one active node) that the backend server acknowledged or, if
    /// it refused the announcement, the later epoch that it knows.
    #[prost(uint64, optional, tag = "62")]
    pub epoch: ::core::option::Option<u64>,
    /// The time for which the backend server has not acknowledged the announcement of the active node,
    /// in milliseconds.
    #[prost(uint64, optional, tag = "63")]
    pub waiting_ms: ::core::option::Option<u64>,
    /// The number of times that the active node announced itself to the backend server without an
    /// acknowledgement.
    #[prost(uint32, optional, tag = "64")]
    pub attempts: ::core::option::Option<u32>,
    /// Whether the target's services respond; absent without a recent report from the target (backend
    /// server).
    #[prost(bool, optional, tag = "65")]
    pub healthy: ::core::option::Option<bool>,
    /// The target's load in percent; absent without a recent report from the target (backend server).
    #[prost(uint32, optional, tag = "66")]
    pub load_percent: ::core::option::Option<u32>,
    /// The number of TCP sockets in use on the target (backend server); absent without a recent report
    /// from the target.
    #[prost(uint64, optional, tag = "67")]
    pub sockets: ::core::option::Option<u64>,
    /// The number of flows that this owner (active node) has assigned to the backend server.
    #[prost(uint64, tag = "68")]
    pub connections: u64,
    /// The number of GUE-encapsulated ("marked") packets that the target (backend server) rejected.
    #[prost(uint64, optional, tag = "69")]
    pub marks_refused: ::core::option::Option<u64>,
    /// The number of packets that the target (backend server) dropped because they should have been
    /// GUE-encapsulated ("marked").
    #[prost(uint64, optional, tag = "600")]
    pub clear_dropped: ::core::option::Option<u64>,
    /// The number of owner announcements, from any member, that the target rejected as stale.
    #[prost(uint64, optional, tag = "601")]
    pub notices_refused: ::core::option::Option<u64>,
    /// Whether the target (backend server) accepts new flows, according to its own report.
    #[prost(bool, tag = "602")]
    pub open: bool,
    /// The ID of the member that runs on the same host as the target (backend server), if any.
    #[prost(uint64, optional, tag = "603")]
    pub member: ::core::option::Option<u64>,
    /// Seconds until the backend server's drain deadline, if it has one; 0 once the deadline has
    /// passed.
    #[prost(uint64, optional, tag = "120")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_deadline_s: ::core::option::Option<u64>,
    /// The number of the backend server's flows that have not ended, as far as this node knows them.
    #[prost(uint64, optional, tag = "121")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_flows: ::core::option::Option<u64>,
    /// Whether the backend server has no open flows besides those in `open_flows`.
    #[prost(bool, optional, tag = "122")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_flows_complete: ::core::option::Option<bool>,
    /// Whether the target answers no TCP handshakes in one of its services.
    #[prost(bool, tag = "130")]
    pub silent: bool,
    /// The target's state in all its services: "up", "draining", "drained", "failing", "silent", "down"
    /// or "closed" (it gets no new flows).
    #[prost(string, tag = "131")]
    pub state: ::prost::alloc::string::String,
    /// The reason why the target cannot serve, whether or not it is draining; empty if it can.
    #[prost(string, tag = "132")]
    pub failure: ::prost::alloc::string::String,
    /// The longest time that the target's health checks need to notice a failure, in milliseconds.
    #[prost(uint64, tag = "133")]
    pub check_delay_ms: u64,
    /// The MTU of the path to the target, if it is below that of the inside port.
    #[prost(uint32, optional, tag = "134")]
    pub mtu: ::core::option::Option<u32>,
}
/// A page of the load balancer's flow table on one cluster member.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FlowList {
    /// The load-balanced flows on this page.
    #[prost(message, repeated, tag = "1")]
    pub flows: ::prost::alloc::vec::Vec<Flow>,
    /// Whether the flow table has more flows than the response lists.
    #[prost(bool, tag = "2")]
    pub truncated: bool,
    /// The workers that did not respond in time. Some or all of their flows are missing from the list.
    #[prost(uint32, repeated, tag = "3")]
    pub silent_workers: ::prost::alloc::vec::Vec<u32>,
    /// The request for the next page of the flow list, if there are more flows and the limit has not
    /// been reached.
    #[prost(message, optional, tag = "4")]
    #[serde(skip)]
    pub next: ::core::option::Option<FlowListRequest>,
    /// The total number of flows. Set only on the last page.
    #[prost(uint64, optional, tag = "5")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows_total: ::core::option::Option<u64>,
}
/// A flow in the load balancer's flow table, and the backend server that serves it.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Flow {
    /// The flow's IP protocol: "tcp", "udp", "icmp" or the protocol's number.
    #[prost(string, tag = "1")]
    pub protocol: ::prost::alloc::string::String,
    /// The flow's source address and port inside the tunnel.
    #[prost(string, tag = "2")]
    pub source: ::prost::alloc::string::String,
    /// The flow's destination address and port inside the tunnel.
    #[prost(string, tag = "3")]
    pub destination: ::prost::alloc::string::String,
    /// The name of the target (backend server) that serves the flow.
    #[prost(string, tag = "4")]
    pub target: ::prost::alloc::string::String,
    /// The time since the flow's last packet, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub idle_ms: u64,
    /// The index of the worker thread that handles the flow.
    #[prost(uint32, tag = "6")]
    pub worker: u32,
    /// The name of the load-balanced service that the flow belongs to; "default" if no named service
    /// matches the flow.
    #[prost(string, tag = "7")]
    pub service: ::prost::alloc::string::String,
    /// "local" if the target (backend server) is on the member's own host, so that the flow never uses
    /// the inside network; otherwise "distributed".
    #[prost(string, tag = "60")]
    pub way: ::prost::alloc::string::String,
    /// Whether the flow belongs to a direct client, which uses no tunnel.
    #[prost(bool, tag = "61")]
    pub direct: bool,
}
/// A request for one page of a `ServiceList`. Each page contains the request for the next page.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ServiceListRequest {
    /// The name of the last service of the previous page; absent for the first page.
    #[prost(string, optional, tag = "1")]
    pub after: ::core::option::Option<::prost::alloc::string::String>,
    /// Selects the service with this name, which the owner then describes.
    #[prost(string, optional, tag = "2")]
    pub name: ::core::option::Option<::prost::alloc::string::String>,
}
/// One page of the control API's paginated list of load-balanced services.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ServiceList {
    /// The load-balanced services: first the default service, for traffic to its addresses that no
    /// named service matches, then the named services by name.
    #[prost(message, repeated, tag = "1")]
    pub services: ::prost::alloc::vec::Vec<BalancedService>,
    /// The request for the next page of the list of load-balanced services, if there is one.
    #[prost(message, optional, tag = "2")]
    #[serde(skip)]
    pub next: ::core::option::Option<ServiceListRequest>,
}
/// A load-balanced service with its targets.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BalancedService {
    /// The name of the load-balanced service; "default" for the service that gets the traffic to its
    /// addresses that no named service matches.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The addresses at which peers reach the service.
    #[prost(string, repeated, tag = "2")]
    pub addresses: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The names or numbers of the service's IP protocols; empty for all protocols.
    #[prost(string, repeated, tag = "3")]
    pub protocols: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The service's ports and port ranges, such as "443" or "8000-8010"; empty for all ports.
    #[prost(string, repeated, tag = "4")]
    pub ports: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The port on which the targets listen, if it differs from the service's port.
    #[prost(uint32, optional, tag = "5")]
    pub target_port: ::core::option::Option<u32>,
    /// The service's health check as it is configured; empty if the service has none.
    #[prost(string, tag = "6")]
    pub check: ::prost::alloc::string::String,
    /// The service's affinity: "flow", "peer" or "identity".
    #[prost(string, tag = "7")]
    pub affinity: ::prost::alloc::string::String,
    /// The number of the service's targets that are healthy and not draining, including backups.
    #[prost(uint32, tag = "8")]
    pub healthy_targets: u32,
    /// The service's targets, in the order of the configuration.
    #[prost(message, repeated, tag = "9")]
    pub targets: ::prost::alloc::vec::Vec<ServiceTarget>,
    /// The number of healthy targets that the service needs, if it is configured.
    #[prost(uint32, optional, tag = "10")]
    pub min_healthy: ::core::option::Option<u32>,
    /// The service's state: "ok", "degraded" or "down".
    #[prost(string, tag = "11")]
    pub state: ::prost::alloc::string::String,
    /// The prefixes from which clients reach the service outside a tunnel; empty if only peers can.
    #[prost(string, repeated, tag = "12")]
    pub direct_from: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The address from which targets with NAT delivery get the connections of direct clients.
    #[prost(string, optional, tag = "13")]
    pub direct_nat: ::core::option::Option<::prost::alloc::string::String>,
    /// The number of free ports of `direct_nat`, which other services may share.
    #[prost(uint32, optional, tag = "14")]
    pub direct_nat_ports_free: ::core::option::Option<u32>,
}
/// A target (backend server) in one service.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ServiceTarget {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The target's relative share of the service's new flows.
    #[prost(uint32, tag = "2")]
    pub weight: u32,
    /// Whether the target gets new flows only while no regular target of the service is healthy.
    #[prost(bool, tag = "3")]
    pub backup: bool,
    /// The target's state in the service: "up", "standby" (an unused backup), "draining", "drained",
    /// "failing", "silent", "down" or "closed".
    #[prost(string, tag = "4")]
    pub state: ::prost::alloc::string::String,
    /// Whether the target is reachable, and passes its own health checks and that of the service.
    #[prost(bool, tag = "5")]
    pub healthy: bool,
    /// The result of the service's health check; absent without a check or before its first result.
    #[prost(bool, optional, tag = "6")]
    pub passes_check: ::core::option::Option<bool>,
    /// Whether the target is draining, in this service or as a whole.
    #[prost(bool, tag = "7")]
    pub draining: bool,
    /// The seconds until the earliest deadline for draining this target (backend server), if there is
    /// one; 0 once it has passed.
    #[prost(uint64, optional, tag = "8")]
    pub drain_deadline_s: ::core::option::Option<u64>,
    /// Whether the target gets new flows of the service.
    #[prost(bool, tag = "9")]
    pub open: bool,
    /// The number of the service's flows that this owner has assigned to the target.
    #[prost(uint64, tag = "10")]
    pub connections: u64,
    /// The reason why the target fails its own health checks or that of the service.
    #[prost(string, optional, tag = "11")]
    pub failure: ::core::option::Option<::prost::alloc::string::String>,
    /// The number of the service's flows on the target that have not ended.
    #[prost(uint64, tag = "12")]
    pub open_flows: u64,
    /// Whether the target has no other open flows of the service. Only the owner can know that.
    #[prost(bool, tag = "13")]
    pub open_flows_complete: bool,
    /// The longest time that the health checks need to notice a failure, in milliseconds.
    #[prost(uint64, tag = "14")]
    pub check_delay_ms: u64,
    /// The number of the flows in `open_flows` that belong to direct clients.
    #[prost(uint64, tag = "15")]
    pub direct_open_flows: u64,
}
/// A command to drain a target in one service, or to return it to that service.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ServiceDrain {
    /// The service's name.
    #[prost(string, tag = "1")]
    pub service: ::prost::alloc::string::String,
    /// The target's name.
    #[prost(string, tag = "2")]
    pub target: ::prost::alloc::string::String,
    /// Whether to start draining the target (backend server) in this service, or to stop draining it.
    #[prost(bool, tag = "3")]
    pub draining: bool,
    /// The number of seconds after which the draining target's remaining flows move to other targets;
    /// absent for no deadline.
    #[prost(uint32, optional, tag = "4")]
    pub deadline_s: ::core::option::Option<u32>,
    /// The codes of the hazards that the operator accepts. Draining the last healthy target of a
    /// service needs `service_emptied`.
    #[prost(string, repeated, tag = "5")]
    pub accept: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
/// The API response that lists all load-balancing targets (backend servers).
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TargetList {
    /// The targets (backend servers), in the order of the configuration.
    #[prost(message, repeated, tag = "1")]
    pub targets: ::prost::alloc::vec::Vec<Target>,
}
