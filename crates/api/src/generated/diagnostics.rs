// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A request for an `Explanation` of how the gateway would handle a flow's packets. Only the owner
/// (active node) can answer it.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ExplainRequest {
    /// The IP protocol number of the flow whose handling is to be explained.
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    /// The address of one end of the flow whose handling is to be explained.
    #[prost(string, tag = "2")]
    pub source: ::prost::alloc::string::String,
    /// The source port of the flow whose handling is to be explained, if known.
    #[prost(uint32, optional, tag = "3")]
    pub source_port: ::core::option::Option<u32>,
    /// The address of the other end of the flow whose handling is to be explained; empty for the
    /// load-balanced service address.
    #[prost(string, tag = "4")]
    pub destination: ::prost::alloc::string::String,
    /// The destination port of the flow whose handling is to be explained, if known.
    #[prost(uint32, optional, tag = "5")]
    pub destination_port: ::core::option::Option<u32>,
    /// The packet length of the flow whose handling is to be explained, in bytes and without the
    /// Ethernet header; 0 if unspecified.
    #[prost(uint32, tag = "6")]
    pub length: u32,
}
/// A command to start a packet capture and return its first `CapturePage`. The member does not have
/// to be the owner. A member runs one capture at a time, which ends when the API connection closes.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CaptureRequest {
    /// The network to capture on: "outside" or "inside"; empty for both.
    #[prost(string, tag = "1")]
    pub side: ::prost::alloc::string::String,
    /// Captures only packets with an address in this network, such as "10.77.0.0/16"; empty for any
    /// address.
    #[prost(string, tag = "2")]
    pub host: ::prost::alloc::string::String,
    /// Captures only packets of this IP protocol.
    #[prost(uint32, optional, tag = "3")]
    pub protocol: ::core::option::Option<u32>,
    /// Captures only ARP packets.
    #[prost(bool, tag = "4")]
    pub arp: bool,
    /// Captures only packets with this TCP or UDP port.
    #[prost(uint32, optional, tag = "5")]
    pub port: ::core::option::Option<u32>,
    /// Captures only ESP packets with this SPI.
    #[prost(uint32, optional, tag = "6")]
    pub spi: ::core::option::Option<u32>,
    /// Captures only dropped packets.
    #[prost(bool, tag = "7")]
    pub dropped: bool,
    /// Captures only packets that are dropped for the reason with this name; empty for any reason.
    #[prost(string, tag = "8")]
    pub drop_reason: ::prost::alloc::string::String,
    /// The maximum number of bytes to capture from each packet; 0 for as many as possible.
    #[prost(uint32, tag = "9")]
    pub snap_len: u32,
}
/// A request for the next page of the capture that was started on the same API connection.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CaptureNextRequest {
}
/// A request for a page of the daemon's event log (`Events`).
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EventsRequest {
    /// Selects only events with a number above this value; 0 for all stored events.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// Selects only event log entries at or after this time, in Unix milliseconds.
    #[prost(uint64, tag = "2")]
    pub since_unix_ms: u64,
}
/// A command to change the log level temporarily. The response is `Done`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SetLogLevel {
    /// A log level or a list of filters, in the syntax of the `level` option in `[log]`.
    #[prost(string, tag = "1")]
    pub filter: ::prost::alloc::string::String,
    /// The duration of the temporary log level in seconds, after which the configured level applies
    /// again.
    #[prost(uint32, tag = "2")]
    pub seconds: u32,
}
/// An explanation of how the gateway handles the packets of a flow, and why.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Explanation {
    /// The flow's IP protocol: "tcp", "udp", "icmp" or the protocol's number.
    #[prost(string, tag = "1")]
    pub protocol: ::prost::alloc::string::String,
    /// The peer's end of the flow, inside the tunnel.
    #[prost(string, tag = "2")]
    pub source: ::prost::alloc::string::String,
    /// The address and port of the load-balanced service at the other end of the peer's flow.
    #[prost(string, tag = "3")]
    pub destination: ::prost::alloc::string::String,
    /// The index of the worker thread that holds the flow's SA.
    #[prost(uint32, tag = "4")]
    pub worker: u32,
    /// The Child SA pair whose policy matches the flow; absent if no policy matches.
    #[prost(message, optional, tag = "5")]
    pub child_sa: ::core::option::Option<ChildSa>,
    /// Whether the flow is in the flow table, with a target assigned.
    #[prost(bool, tag = "6")]
    pub known: bool,
    /// The time since the flow's last packet from the peer, in milliseconds, if known.
    #[prost(uint64, optional, tag = "7")]
    pub idle_ms: ::core::option::Option<u64>,
    /// The row of the consistent-hash table that the flow hashes to; absent if the flow's ports are
    /// unknown.
    #[prost(uint64, optional, tag = "8")]
    pub row: ::core::option::Option<u64>,
    /// The target (backend server) that would get the flow's next packet; empty if there is no target
    /// or the ports are unknown.
    #[prost(string, tag = "9")]
    pub target: ::prost::alloc::string::String,
    /// The path of packets from the peer to the target (backend server).
    #[prost(message, optional, tag = "10")]
    pub to_target: ::core::option::Option<Journey>,
    /// The path of packets from the target (backend server) to the peer.
    #[prost(message, optional, tag = "11")]
    pub to_peer: ::core::option::Option<Journey>,
    /// The name of the load-balanced service that the explained flow belongs to; empty if there is
    /// none.
    #[prost(string, tag = "12")]
    pub service: ::prost::alloc::string::String,
    /// Whether the flow is explained as that of a direct client, which uses no tunnel.
    #[prost(bool, tag = "13")]
    pub direct: bool,
}
/// The processing of a flow's packets in one direction.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Journey {
    /// The table lookups for a flow's packets and their results, in processing order.
    #[prost(message, repeated, tag = "1")]
    pub steps: ::prost::alloc::vec::Vec<Step>,
    /// The name of the `DropReason` for which the packets are dropped; empty if they are delivered.
    #[prost(string, tag = "2")]
    pub drop_reason: ::prost::alloc::string::String,
    /// A one-sentence description of what the gateway does with a flow's packets.
    #[prost(string, tag = "3")]
    pub outcome: ::prost::alloc::string::String,
    /// The suggested fix if the flow's packets are dropped; empty if they are delivered.
    #[prost(string, tag = "4")]
    pub next_action: ::prost::alloc::string::String,
    /// The length of the longest packet that is delivered without fragmentation, in bytes without the
    /// Ethernet header; 0 if no packet is delivered.
    #[prost(uint32, tag = "5")]
    pub whole_max: u32,
}
/// One table lookup in the explanation of how the gateway processes a flow's packets.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Step {
    /// A one-word name for this step of packet processing, such as `policy`.
    #[prost(string, tag = "1")]
    pub what: ::prost::alloc::string::String,
    /// A description of what the table lookup in this step of packet processing found.
    #[prost(string, tag = "2")]
    pub found: ::prost::alloc::string::String,
}
/// One response during a packet capture, with the packets captured since the previous response.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CapturePage {
    /// The captured packets, in chronological order.
    #[prost(message, repeated, tag = "1")]
    pub packets: ::prost::alloc::vec::Vec<CapturedPacket>,
    /// The capture interfaces, which captured packets refer to by index.
    #[prost(message, repeated, tag = "2")]
    pub interfaces: ::prost::alloc::vec::Vec<CaptureInterface>,
    /// Whether more captured packets are already waiting to be fetched.
    #[prost(bool, tag = "3")]
    pub more: bool,
    /// Whether the cluster member that captures the packets is the owner (active node).
    #[prost(bool, tag = "4")]
    pub owner: bool,
    /// The cluster member's current time, in Unix nanoseconds.
    #[prost(uint64, tag = "5")]
    pub now_unix_ns: u64,
    /// The maximum number of bytes that the capture keeps of each packet.
    #[prost(uint32, tag = "6")]
    pub snap_len: u32,
}
/// A captured packet.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CapturedPacket {
    /// The time at which the packet was received or sent, in Unix nanoseconds.
    #[prost(uint64, tag = "1")]
    pub unix_ns: u64,
    /// The index of the packet's interface in `CapturePage.interfaces`.
    #[prost(uint32, tag = "2")]
    pub interface: u32,
    /// Whether the packet was sent rather than received.
    #[prost(bool, tag = "3")]
    pub sent: bool,
    /// The original length of the whole frame, in bytes.
    #[prost(uint32, tag = "4")]
    pub length: u32,
    /// The captured part of the frame.
    #[prost(bytes = "vec", tag = "5")]
    pub bytes: ::prost::alloc::vec::Vec<u8>,
    /// The reason why the packet was dropped; empty if it was not dropped.
    #[prost(string, tag = "6")]
    pub drop_reason: ::prost::alloc::string::String,
}
/// An interface on which packets are captured.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CaptureInterface {
    /// The name of the capture interface: "outside" or "inside".
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The name of the network device on which packets are captured.
    #[prost(string, tag = "2")]
    pub device: ::prost::alloc::string::String,
    /// The number of packets captured since the capture started.
    #[prost(uint64, tag = "3")]
    pub copied: u64,
    /// The number of matching packets that were missed since the capture started, because too many
    /// arrived at once.
    #[prost(uint64, tag = "4")]
    pub missed: u64,
}
/// A page of the event log, oldest first. To follow the log, request the events after the last one
/// on the page.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Events {
    /// The time at which the daemon started, in Unix milliseconds. Event numbers start over when the
    /// daemon restarts.
    #[prost(uint64, tag = "1")]
    pub started_unix_ms: u64,
    /// The event log entries on this page, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub events: ::prost::alloc::vec::Vec<Event>,
    /// Whether more event log entries follow this page.
    #[prost(bool, tag = "3")]
    pub more: bool,
}
/// An entry in the event log.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Event {
    /// The event's sequence number, counted from 1 since the daemon started.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The time of the logged event, in Unix milliseconds.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// The severity of the logged event: `error`, `warn` or `info`.
    #[prost(string, tag = "3")]
    pub level: ::prost::alloc::string::String,
    /// The name of the type of a logged event. These names are stable across releases.
    #[prost(string, tag = "4")]
    pub event: ::prost::alloc::string::String,
    /// A one-line description of the logged event.
    #[prost(string, tag = "5")]
    pub message: ::prost::alloc::string::String,
    /// The ownership epoch, which increases with every change of the active node, at the time of the
    /// event; 0 if it was unknown.
    #[prost(uint64, tag = "6")]
    pub epoch: u64,
    /// The logged event's structured fields, by name.
    #[prost(btree_map = "string, string", tag = "7")]
    pub fields: ::prost::alloc::collections::BTreeMap<::prost::alloc::string::String, ::prost::alloc::string::String>,
}
