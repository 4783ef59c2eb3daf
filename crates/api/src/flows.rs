//! Messages that list the flows and their targets (backend servers).

use prost::Message;
use serde::Serialize;

/// A request for one page of a [`FlowList`]. Each page contains the request for the next page.
#[derive(Clone, PartialEq, Eq, Message)]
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

/// A page of the load balancer's flow table on one cluster member.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct FlowList {
    /// The load-balanced flows on this page.
    #[prost(message, repeated, tag = "1")]
    pub flows: Vec<Flow>,
    /// Whether the flow table has more flows than the response lists.
    #[prost(bool, tag = "2")]
    pub truncated: bool,
    /// The workers that did not respond in time. Some or all of their flows are missing from the
    /// list.
    #[prost(uint32, repeated, tag = "3")]
    pub silent_workers: Vec<u32>,
    /// The request for the next page of the flow list, if there are more flows and the limit has
    /// not been reached.
    #[prost(message, optional, tag = "4")]
    #[serde(skip)]
    pub next: Option<FlowListRequest>,
    /// The total number of flows. Set only on the last page, and never by members running older
    /// releases.
    #[prost(uint64, optional, tag = "5")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows_total: Option<u64>,
}

/// A flow in the load balancer's flow table, and the backend server that serves it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Flow {
    /// The flow's IP protocol: "tcp", "udp", "icmp" or the protocol's number.
    #[prost(string, tag = "1")]
    pub protocol: String,
    /// The flow's source address and port inside the tunnel.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The flow's destination address and port inside the tunnel.
    #[prost(string, tag = "3")]
    pub destination: String,
    /// The name of the target (backend server) that serves the flow.
    #[prost(string, tag = "4")]
    pub target: String,
    /// The time since the flow's last packet, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub idle_ms: u64,
    /// The index of the worker thread that handles the flow.
    #[prost(uint32, tag = "6")]
    pub worker: u32,
    /// The name of the load-balanced service that the flow belongs to; "default" if no named
    /// service matches the flow.
    #[prost(string, tag = "7")]
    pub service: String,
    /// "local" if the target (backend server) is on the member's own host, so that the flow never
    /// uses the inside network; otherwise "distributed".
    #[prost(string, tag = "60")]
    pub way: String,
}
