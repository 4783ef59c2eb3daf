//! Messages that explain how the gateway would handle the packets of a flow.

use crate::sas::ChildSa;
use prost::Message;
use serde::Serialize;

/// A request for an [`Explanation`] of how the gateway would handle a flow's packets. Only the
/// owner (active node) can answer it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ExplainRequest {
    /// The IP protocol number of the flow whose handling is to be explained.
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    /// The address of one end of the flow whose handling is to be explained.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The source port of the flow whose handling is to be explained, if known.
    #[prost(uint32, optional, tag = "3")]
    pub source_port: Option<u32>,
    /// The address of the other end of the flow whose handling is to be explained; empty for the
    /// load-balanced service address.
    #[prost(string, tag = "4")]
    pub destination: String,
    /// The destination port of the flow whose handling is to be explained, if known.
    #[prost(uint32, optional, tag = "5")]
    pub destination_port: Option<u32>,
    /// The packet length of the flow whose handling is to be explained, in bytes and without the
    /// Ethernet header; 0 if unspecified.
    #[prost(uint32, tag = "6")]
    pub length: u32,
}

/// An explanation of how the gateway handles the packets of a flow, and why.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Explanation {
    /// The flow's IP protocol: "tcp", "udp", "icmp" or the protocol's number.
    #[prost(string, tag = "1")]
    pub protocol: String,
    /// The peer's end of the flow, inside the tunnel.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The address and port of the load-balanced service at the other end of the peer's flow.
    #[prost(string, tag = "3")]
    pub destination: String,
    /// The index of the worker thread that holds the flow's SA.
    #[prost(uint32, tag = "4")]
    pub worker: u32,
    /// The Child SA pair whose policy matches the flow; `None` if no policy matches.
    #[prost(message, optional, tag = "5")]
    pub child_sa: Option<ChildSa>,
    /// Whether the flow is in the flow table, with a target assigned.
    #[prost(bool, tag = "6")]
    pub known: bool,
    /// The time since the flow's last packet from the peer, in milliseconds, if known.
    #[prost(uint64, optional, tag = "7")]
    pub idle_ms: Option<u64>,
    /// The row of the consistent-hash table that the flow hashes to; `None` if the flow's ports are
    /// unknown.
    #[prost(uint64, optional, tag = "8")]
    pub row: Option<u64>,
    /// The target (backend server) that would get the flow's next packet; empty if there is no
    /// target or the ports are unknown.
    #[prost(string, tag = "9")]
    pub target: String,
    /// The path of packets from the peer to the target (backend server).
    #[prost(message, optional, tag = "10")]
    pub to_target: Option<Journey>,
    /// The path of packets from the target (backend server) to the peer.
    #[prost(message, optional, tag = "11")]
    pub to_peer: Option<Journey>,
    /// The name of the load-balanced service that the explained flow belongs to; empty if there is
    /// none.
    #[prost(string, tag = "12")]
    pub service: String,
}

/// The processing of a flow's packets in one direction.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Journey {
    /// The table lookups for a flow's packets and their results, in processing order.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
    /// The name of the [`DropReason`](crate::DropReason) for which the packets are dropped; empty
    /// if they are delivered.
    #[prost(string, tag = "2")]
    pub drop_reason: String,
    /// A one-sentence description of what the gateway does with a flow's packets.
    #[prost(string, tag = "3")]
    pub outcome: String,
    /// The suggested fix if the flow's packets are dropped; empty if they are delivered.
    #[prost(string, tag = "4")]
    pub next_action: String,
    /// The length of the longest packet that is delivered without fragmentation, in bytes without
    /// the Ethernet header; 0 if no packet is delivered.
    #[prost(uint32, tag = "5")]
    pub whole_max: u32,
}

/// One table lookup in the explanation of how the gateway processes a flow's packets.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Step {
    /// A one-word name for this step of packet processing, such as `policy`.
    #[prost(string, tag = "1")]
    pub what: String,
    /// A description of what the table lookup in this step of packet processing found.
    #[prost(string, tag = "2")]
    pub found: String,
}
