// This file is @generated from crates/replica/proto/replication.proto by tests/schemas.rs.

#![allow(dead_code, unreachable_pub, clippy::use_self, reason = "generated code")]

/// The information that a member advertises about itself.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MemberInfo {
    /// The member's software version, for display.
    #[prost(string, tag = "50")]
    pub release: ::prost::alloc::string::String,
    /// The feature level that the member's release supports.
    #[prost(uint32, tag = "51")]
    pub level: u32,
    /// The address on which the member listens for other members.
    #[prost(string, tag = "52")]
    pub address: ::prost::alloc::string::String,
    /// The cluster member's boot counter, which increases at each start of its daemon.
    #[prost(uint64, tag = "53")]
    pub incarnation: u64,
    /// The random number that identifies the member's process.
    #[prost(fixed64, tag = "54")]
    pub process: u64,
    /// Whether the member wants the cluster's feature level to rise only on an operator's command.
    #[prost(bool, tag = "55")]
    pub manual_level_raise: bool,
    /// The crashed processes of other members that caused this member to start an election.
    #[prost(message, repeated, tag = "56")]
    pub deaths: ::prost::alloc::vec::Vec<Death>,
    /// Whether the member handles crash reports.
    #[prost(bool, tag = "57")]
    pub supports_crash_reports: bool,
    /// Whether the member, as a Raft candidate, skips the terms in which a restarted member refuses to
    /// vote because it may have voted in them before (see `terms`).
    #[prost(bool, tag = "58")]
    pub skips_terms: bool,
    /// The member's address on the second link, if it has one.
    #[prost(string, tag = "59")]
    pub second_address: ::prost::alloc::string::String,
    /// The address on which the member listens for target agents, if it does.
    #[prost(string, tag = "60")]
    pub agent_address: ::prost::alloc::string::String,
    /// The member's priority for becoming the owner, from 0 to 255.
    #[prost(uint32, tag = "61")]
    pub preference: u32,
    /// The other members that the member has heard from at an address that the log lacks.
    #[prost(message, repeated, tag = "70")]
    pub moved: ::prost::alloc::vec::Vec<Moved>,
    /// The key to which the leader should encrypt the log key; empty if the member needs none.
    #[prost(bytes = "vec", tag = "250")]
    pub public_key: ::prost::alloc::vec::Vec<u8>,
    /// Whether the member's release may still be rolled back automatically.
    #[prost(bool, tag = "251")]
    pub is_on_trial: bool,
    /// The number of changes of the Raft configuration since level 27.
    #[prost(uint64, tag = "270")]
    pub reconfigurations: u64,
}
/// A member's new address, which is not in the log yet.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Moved {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(string, tag = "2")]
    pub address: ::prost::alloc::string::String,
}
/// A process that is known to be dead.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Death {
    /// The ID of the member that ran the process.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The random number that the process chose at startup.
    #[prost(fixed64, tag = "2")]
    pub process: u64,
}
/// The end of a member's last promise to the leader of a term.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LeaseEnd {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The time on that leader's monotonic clock, in nanoseconds.
    #[prost(uint64, tag = "2")]
    pub end_ns: u64,
}
/// The fields that are appended to an `eraftpb.Message`, whose own tags are all lower. The same
/// bytes can therefore be decoded as either message.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RaftExtensions {
    /// Present in heartbeats, heartbeat responses and vote requests.
    #[prost(message, optional, tag = "1000")]
    pub sender: ::core::option::Option<MemberInfo>,
    /// The random number that identifies the sender's process.
    #[prost(fixed64, tag = "1001")]
    pub process: u64,
    /// In a pre-vote response, the last term in which the sender does not vote, because it may have
    /// forgotten an earlier vote.
    #[prost(uint64, tag = "1002")]
    pub forgotten_until: u64,
    /// The term in which the sender's cluster was created, or 0 if that was below level 34. Before the
    /// creation is recorded, a leader sends the highest number, and other members send nothing.
    #[prost(uint64, optional, tag = "1003")]
    pub creation_term: ::core::option::Option<u64>,
    /// In a vote response, the promises of the sender's process in up to 8 recent terms.
    #[prost(message, repeated, tag = "1004")]
    pub lease_ends: ::prost::alloc::vec::Vec<LeaseEnd>,
}
