// This file is @generated from appliance/common/agent_protocol/agent.proto by tests/schemas.rs.

#![allow(dead_code, unreachable_pub, clippy::use_self, reason = "generated code")]

/// An owner announcement, which tells a target which member owns the common address. Only the owner
/// sends it. A message with `members` is a member list instead, and has no other field.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
#[prost(skip_debug)]
pub struct ToTarget {
    /// Always 1.
    #[prost(uint32, tag = "1")]
    pub version_major: u32,
    /// The owner's member ID.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// The owner's boot counter.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// The Raft term in which the ownership began.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The common address (cluster VIP), as a number: 192.0.2.1 is 0xc0000201.
    #[prost(fixed32, tag = "5")]
    pub common: u32,
    /// The gateway's IPv4 address on the inside network, also as a number.
    #[prost(fixed32, tag = "6")]
    pub inside: u32,
    /// The MAC address of the owner's inside port.
    #[prost(bytes = "vec", tag = "7")]
    pub inside_mac: ::prost::alloc::vec::Vec<u8>,
    /// The key that authenticates encapsulated packets. Empty if packets are delivered without
    /// encapsulation.
    #[prost(bytes = "vec", tag = "8")]
    pub key: ::prost::alloc::vec::Vec<u8>,
    /// The service addresses, 4 bytes for IPv4 or 16 for IPv6.
    #[prost(bytes = "vec", repeated, tag = "9")]
    pub services: ::prost::alloc::vec::Vec<::prost::alloc::vec::Vec<u8>>,
    /// Sent in answer to a hello, a report or an empty message, if the hello has a `path`.
    #[prost(message, optional, tag = "10")]
    pub members: ::core::option::Option<MemberList>,
    /// Sent alone, in answer to a report that asks for it.
    #[prost(message, optional, tag = "11")]
    pub networks: ::core::option::Option<NetworkPage>,
}
/// A part of the list of the peers' networks, as the targets see them.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NetworkPage {
    /// A number that changes with the sender's list.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The position of the first range in the list.
    #[prost(uint32, tag = "2")]
    pub first: u32,
    /// The length of the whole list.
    #[prost(uint32, tag = "3")]
    pub total: u32,
    /// The first and the last address of each range, together 8 bytes for IPv4 or 32 for IPv6.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub ranges: ::prost::alloc::vec::Vec<::prost::alloc::vec::Vec<u8>>,
}
/// The addresses at which the members listen for agents, according to the sender's log.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MemberList {
    /// The epoch of the latest owner that the sender knows.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The index of the last log entry that the sender has applied.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
    /// The members of the cluster.
    #[prost(message, repeated, tag = "3")]
    pub members: ::prost::alloc::vec::Vec<ListedMember>,
    /// The IDs of the latest revoked members, to which the agent never connects again.
    #[prost(uint64, repeated, tag = "4")]
    pub revoked: ::prost::alloc::vec::Vec<u64>,
    /// The SHA-256 digests of the public keys of the latest retired CAs.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub retired_cas: ::prost::alloc::vec::Vec<::prost::alloc::vec::Vec<u8>>,
    /// An encoded `RestrictedCa` of log.proto with only the members' keys, or empty.
    #[prost(bytes = "vec", tag = "6")]
    pub restricted_ca: ::prost::alloc::vec::Vec<u8>,
}
/// One member of a `MemberList`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ListedMember {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The IP:PORT on each of the member's links.
    #[prost(string, repeated, tag = "2")]
    pub addresses: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
/// A message from a target agent to a member. An agent sends a report every second, or an empty
/// message while it has no health check results.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FromTarget {
    /// The content, which is absent in an empty message.
    #[prost(oneof = "from_target::Body", tags = "1, 2, 3, 4")]
    pub body: ::core::option::Option<from_target::Body>,
}
/// Nested message and enum types in `FromTarget`.
pub(crate) mod from_target {
    /// The content, which is absent in an empty message.
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Body {
        #[prost(message, tag = "1")]
        Hello(super::Hello),
        /// The epoch of the owner that the target now accepts.
        #[prost(uint64, tag = "2")]
        Acknowledged(u64),
        #[prost(message, tag = "3")]
        Stale(super::StaleNotice),
        #[prost(message, tag = "4")]
        Report(super::Report),
    }
}
/// The first message of a connection.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Hello {
    /// Always 1.
    #[prost(uint32, tag = "1")]
    pub version_major: u32,
    /// The target's configured name, which must match its certificate.
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    /// The ID of the member that the target intends to reach.
    #[prost(uint64, tag = "3")]
    pub member: u64,
    /// The IP:PORT to which the agent connected. A connection replaces the target's earlier one with
    /// the same path.
    #[prost(string, tag = "4")]
    pub path: ::prost::alloc::string::String,
}
/// The rejection of an owner announcement whose epoch is outdated.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StaleNotice {
    /// The epoch of the rejected announcement.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The later epoch that the target knows.
    #[prost(uint64, tag = "2")]
    pub known_epoch: u64,
}
/// A target's health, load and counters.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Report {
    /// Whether the target's services respond.
    #[prost(bool, tag = "1")]
    pub healthy: bool,
    #[prost(uint32, tag = "2")]
    pub load_percent: u32,
    /// The number of established connections.
    #[prost(uint64, tag = "3")]
    pub connections: u64,
    /// The number of GUE-encapsulated packets that the target rejected.
    #[prost(uint64, tag = "4")]
    pub marks_refused: u64,
    /// The number of packets that the target dropped because they were not encapsulated.
    #[prost(uint64, tag = "5")]
    pub clear_dropped: u64,
    /// The number of owner announcements that the target rejected as stale.
    #[prost(uint64, tag = "6")]
    pub notices_refused: u64,
    /// The ID of the member that is asked for the peers' networks, or 0.
    #[prost(uint64, tag = "7")]
    pub networks_from: u64,
    /// The version of the list that the agent has, or is reading.
    #[prost(uint64, tag = "8")]
    pub networks_version: u64,
    /// The number of ranges that the agent has of that version.
    #[prost(uint32, tag = "9")]
    pub networks_known: u32,
}
