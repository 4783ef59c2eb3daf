// This file is @generated from crates/member/proto/member.proto by tests/schemas.rs.

#![allow(dead_code, unreachable_pub, clippy::use_self, reason = "generated code")]

/// One message. A release that does not know the kind of message ignores it. The kinds after
/// `answer` are sent only to members whose status messages have `sent_ns`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Message {
    #[prost(oneof = "message::Body", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 20, 21, 22, 255, 256")]
    pub body: ::core::option::Option<message::Body>,
}
/// Nested message and enum types in `Message`.
pub(crate) mod message {
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Body {
        /// The sender's status, sent to all members periodically and on every change.
        #[prost(message, tag = "1")]
        Status(super::Status),
        /// The owner asks the receiver to take over in a switchover.
        #[prost(message, tag = "2")]
        Offer(super::Offer),
        /// The answer to an offer.
        #[prost(message, tag = "3")]
        Answer(super::Answer),
        /// The immediate reply to a status message.
        #[prost(message, tag = "4")]
        Echo(super::Echo),
        /// The entries of a list in the sender's configuration, for a member whose list differs.
        #[prost(message, tag = "5")]
        Entries(super::Entries),
        /// The MAC addresses of the owner's neighbours.
        #[prost(message, tag = "6")]
        Neighbours(super::Neighbours),
        /// A request for one part of the owner's flow placement list.
        #[prost(message, tag = "7")]
        AskPlacements(super::PlacementRequest),
        /// One part of the owner's flow placement list.
        #[prost(message, tag = "8")]
        Placements(super::PlacementPart),
        /// An operator's configuration request, forwarded to the owner.
        #[prost(message, tag = "9")]
        SettingsRequest(super::SettingsRequest),
        /// The result of a forwarded configuration request.
        #[prost(message, tag = "10")]
        SettingsAnswer(super::SettingsAnswer),
        /// One part of a configuration request that is too large for one message.
        #[prost(message, tag = "11")]
        SettingsPart(super::SettingsPart),
        /// The sender stops on purpose.
        #[prost(message, tag = "12")]
        Leaving(()),
        /// A RADIUS server's Disconnect-Request, forwarded to the owner.
        #[prost(message, tag = "13")]
        Disconnect(super::Disconnect),
        /// The owner's answer to a forwarded Disconnect-Request.
        #[prost(message, tag = "14")]
        DisconnectAnswer(super::DisconnectAnswer),
        /// NAT mappings from the owner.
        #[prost(message, tag = "15")]
        NatMappings(super::NatMappings),
        /// A standby has applied one NatMappings message.
        #[prost(message, tag = "16")]
        NatAck(super::NatAck),
        /// The targets that do not answer TCP handshakes, from the owner.
        #[prost(message, tag = "17")]
        Silence(super::SilenceReport),
        /// The new owner's request for the previous owner's flows.
        #[prost(message, tag = "20")]
        AskOpenFlows(super::OpenFlowsRequest),
        /// One part of the flows that were open at a switchover.
        #[prost(message, tag = "21")]
        OpenFlows(super::OpenFlowsPart),
        /// The parts of `holdfast status` that only the owner can measure, as an encoded `Status` of
        /// api.proto. Each report replaces the previous one.
        #[prost(bytes, tag = "22")]
        OwnerReport(::prost::alloc::vec::Vec<u8>),
        /// An operator's revocation, forwarded to the leader.
        #[prost(message, tag = "255")]
        Revoke(super::Revoke),
        /// The leader's refusal of a forwarded revocation.
        #[prost(message, tag = "256")]
        RevokeRefused(super::Revoke),
    }
}
/// A member's status.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Status {
    /// The sender's boot counter.
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    /// The MAC addresses of the sender's ports.
    #[prost(bytes = "vec", tag = "2")]
    pub outside_mac: ::prost::alloc::vec::Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub inside_mac: ::prost::alloc::vec::Vec<u8>,
    /// Whether each port has a link.
    #[prost(bool, tag = "4")]
    pub outside_up: bool,
    #[prost(bool, tag = "5")]
    pub inside_up: bool,
    /// The number of workers that have stopped polling.
    #[prost(uint32, tag = "6")]
    pub stalled_workers: u32,
    /// The creation time, on the sender's clock.
    #[prost(uint64, optional, tag = "8")]
    pub sent_ns: ::core::option::Option<u64>,
    #[prost(message, repeated, tag = "9")]
    pub round_trips: ::prost::alloc::vec::Vec<RoundTrip>,
    /// Whether the sender's `[addresses]` differ from the owner's.
    #[prost(bool, tag = "10")]
    pub addresses_differ: bool,
    /// Bits 0 and 1 of `faults`. Release 0.3.0 overwrites those bits with these fields.
    #[prost(bool, tag = "11")]
    pub outside_mute: bool,
    #[prost(bool, tag = "12")]
    pub inside_mute: bool,
    /// The ID of the sender's flow placement list; 0 for none.
    #[prost(uint64, tag = "15")]
    pub placements: u64,
    /// The number of the configuration proposal that the sender has validated; 0 for none.
    #[prost(uint64, tag = "16")]
    pub settings_read: u64,
    /// The reason why the sender cannot use that proposal; empty if it can.
    #[prost(string, tag = "17")]
    pub settings_problem: ::prost::alloc::string::String,
    /// The number of Child SAs that the sender has yet to prepare for a failover.
    #[prost(uint64, tag = "18")]
    pub unready_sas: u64,
    /// One bit for each fault that the sender has detected in itself, in the order of `Fault::ALL`.
    #[prost(uint32, tag = "19")]
    pub faults: u32,
    /// Whether the sender has warmed up, whatever its faults.
    #[prost(bool, tag = "20")]
    pub warm: bool,
    /// Whether one of the sender's probes has been answered on each network.
    #[prost(bool, tag = "21")]
    pub outside_verified: bool,
    #[prost(bool, tag = "22")]
    pub inside_verified: bool,
    #[prost(message, optional, boxed, tag = "23")]
    pub health: ::core::option::Option<::prost::alloc::boxed::Box<Health>>,
    /// For outside and inside, whether the gateways or targets have never answered the sender's
    /// probes.
    #[prost(bool, repeated, tag = "24")]
    pub hosts_unverified: ::prost::alloc::vec::Vec<bool>,
    /// The sender's own addresses on the inside network; empty if it has none.
    #[prost(bytes = "vec", tag = "25")]
    pub inside_ipv4: ::prost::alloc::vec::Vec<u8>,
    #[prost(bytes = "vec", tag = "26")]
    pub inside_ipv6: ::prost::alloc::vec::Vec<u8>,
}
/// The usual round-trip time from the sender to another member.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RoundTrip {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub ns: u64,
}
/// The results of the sender's health probes.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Health {
    #[prost(message, repeated, tag = "1")]
    pub streaks: ::prost::alloc::vec::Vec<Streak>,
    #[prost(message, repeated, tag = "2")]
    pub worked: ::prost::alloc::vec::Vec<Worked>,
    /// Whether the sender asks all members to probe faster.
    #[prost(bool, tag = "4")]
    pub is_in_doubt: bool,
    /// Whether the sender has a BGP session.
    #[prost(bool, tag = "5")]
    pub has_bgp: bool,
    /// Whether a target passes the sender's health check.
    #[prost(bool, tag = "6")]
    pub checks_pass: bool,
    /// The members whose logs do not follow the sender's. Only a leader names any.
    #[prost(uint64, repeated, tag = "7")]
    pub lagging: ::prost::alloc::vec::Vec<u64>,
    #[prost(message, repeated, tag = "8")]
    pub lost: ::prost::alloc::vec::Vec<Lost>,
    /// The members that are not up to date, including those in `lagging`. Only a leader names any.
    #[prost(uint64, repeated, tag = "20")]
    pub behind: ::prost::alloc::vec::Vec<u64>,
    /// The worst problem with the traffic, as `holdfast status` shows it. Only an owner reports one.
    #[prost(string, optional, tag = "21")]
    pub traffic_problem: ::core::option::Option<::prost::alloc::string::String>,
    /// The targets whose recorded agents are not connected to the sender: the lowest 32 IDs.
    #[prost(fixed64, repeated, tag = "30")]
    pub missing_agents: ::prost::alloc::vec::Vec<u64>,
    /// At most 32 targets whose agents are connected to the sender and not recorded yet.
    #[prost(fixed64, repeated, tag = "31")]
    pub unrecorded_agents: ::prost::alloc::vec::Vec<u64>,
    /// The links of the sender's bonds that carry no traffic.
    #[prost(string, repeated, tag = "40")]
    pub failed_links: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// A hash of each configured host that has ever answered an owner's path test.
    #[prost(fixed32, repeated, tag = "50")]
    pub answered_hosts: ::prost::alloc::vec::Vec<u32>,
    /// The state of each RADIUS server, in the order of the configuration: an index into
    /// `ServerState::ALL`.
    #[prost(bytes = "vec", tag = "60")]
    pub radius: ::prost::alloc::vec::Vec<u8>,
}
/// The sender's best run of answered probes in one scope. Times are on the sender's clock.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Streak {
    /// 0 for all paths on the outside network, 1 for the paths to hosts, and 2 for full-size probes. 3
    /// to 5 are the same on the inside network. 6 and 7 are full-size pings to the two routers.
    #[prost(uint32, tag = "1")]
    pub scope: u32,
    #[prost(uint64, tag = "2")]
    pub since_ns: u64,
    #[prost(uint64, tag = "3")]
    pub latest_ns: u64,
    #[prost(uint32, tag = "4")]
    pub count: u32,
}
/// The scopes in which the sender has ever seen another member's probes answered.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Worked {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Indexed by `Streak.scope`.
    #[prost(bool, repeated, tag = "2")]
    pub scopes: ::prost::alloc::vec::Vec<bool>,
}
/// A member that the sender has lost repeatedly.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Lost {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint32, tag = "2")]
    pub times: u32,
}
/// The offer of a switchover. The receiver starts to buffer frames.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Offer {
    /// The ID of the switchover.
    #[prost(uint64, tag = "1")]
    pub number: u64,
}
/// The answer to the offer of a switchover.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Answer {
    /// The ID of the switchover.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The reason for declining. Absent if the sender is ready.
    #[prost(string, optional, tag = "2")]
    pub refusal: ::core::option::Option<::prost::alloc::string::String>,
}
/// The reply with which a member measures the round-trip time and compares configurations.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Echo {
    /// The `sent_ns` of the status message.
    #[prost(uint64, tag = "1")]
    pub sent_ns: u64,
    /// The digest of each section of the replying member's configuration.
    #[prost(message, repeated, tag = "2")]
    pub digests: ::prost::alloc::vec::Vec<Digest>,
    /// The replying member's faults, as in `Status`. A witness sends no `Status`.
    #[prost(uint32, tag = "3")]
    pub faults: u32,
}
/// The digest of a whole section, or of a named list entry.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Digest {
    #[prost(uint32, tag = "1")]
    pub section: u32,
    #[prost(string, tag = "2")]
    pub name: ::prost::alloc::string::String,
    #[prost(fixed64, tag = "3")]
    pub digest: u64,
}
/// The digests of a list in the configuration and of each of its entries.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Entries {
    #[prost(fixed64, tag = "1")]
    pub digest: u64,
    #[prost(message, repeated, tag = "2")]
    pub entries: ::prost::alloc::vec::Vec<Digest>,
}
/// Entries of the owner's neighbour cache.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Neighbours {
    #[prost(message, repeated, tag = "1")]
    pub neighbours: ::prost::alloc::vec::Vec<Neighbour>,
}
/// One entry of the owner's neighbour cache.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Neighbour {
    /// Whether the neighbour is on the inside network.
    #[prost(bool, tag = "1")]
    pub inside: bool,
    /// 4 bytes for IPv4, 16 for IPv6.
    #[prost(bytes = "vec", tag = "2")]
    pub address: ::prost::alloc::vec::Vec<u8>,
    /// Empty if the neighbour does not answer.
    #[prost(bytes = "vec", tag = "3")]
    pub mac: ::prost::alloc::vec::Vec<u8>,
}
/// A standby's request for one part of the owner's flow placement list.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PlacementRequest {
    /// The list's ID.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The index of the part, from 0.
    #[prost(uint32, tag = "2")]
    pub part: u32,
}
/// One part of the owner's flow placement list.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PlacementPart {
    /// The list's ID.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The index of the part, from 0.
    #[prost(uint32, tag = "2")]
    pub part: u32,
    #[prost(bool, tag = "3")]
    pub last: bool,
    /// The targets in the Maglev table. Only the first part has them.
    #[prost(message, repeated, tag = "4")]
    pub weights: ::prost::alloc::vec::Vec<Weight>,
    /// The flows that deviate from the table.
    #[prost(message, repeated, tag = "5")]
    pub elsewhere: ::prost::alloc::vec::Vec<PlacedFlow>,
    /// The digest of the named services that the list was made for; 0 if there are none.
    #[prost(fixed64, tag = "6")]
    pub services_digest: u64,
    /// The backends that get new flows of named services. Any part may have some.
    #[prost(message, repeated, tag = "7")]
    pub backends: ::prost::alloc::vec::Vec<Weight>,
    /// The IDs of the draining targets whose open flows are all on the list. Only the last part has
    /// them.
    #[prost(fixed64, repeated, tag = "8")]
    pub fully_listed: ::prost::alloc::vec::Vec<u64>,
}
/// The new owner's request for one part of the flows that were open at a switchover.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenFlowsRequest {
    /// The previous owner's epoch.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The last flow received so far.
    #[prost(message, optional, tag = "2")]
    pub after: ::core::option::Option<PlacedFlow>,
    /// The sender has all parts.
    #[prost(bool, tag = "3")]
    pub done: bool,
}
/// One part of the flows that were open at a switchover.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenFlowsPart {
    /// The previous owner's epoch.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The next flows, in ascending order. Those of NAT delivery may be left out.
    #[prost(message, repeated, tag = "2")]
    pub flows: ::prost::alloc::vec::Vec<OpenFlow>,
    #[prost(bool, tag = "3")]
    pub last: bool,
    /// The IDs of the targets that may have further flows. Only the last part has them.
    #[prost(fixed64, repeated, tag = "4")]
    pub untracked: ::prost::alloc::vec::Vec<u64>,
    /// The seconds after which those further flows would have timed out.
    #[prost(uint32, tag = "5")]
    pub untracked_s: u32,
}
/// A flow that was open at a switchover.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OpenFlow {
    #[prost(message, optional, tag = "1")]
    pub flow: ::core::option::Option<PlacedFlow>,
    /// The seconds after which the flow counts as ended if it stays silent.
    #[prost(uint32, tag = "2")]
    pub timeout_s: u32,
}
/// The ID and weight of a target.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Weight {
    #[prost(fixed64, tag = "1")]
    pub target: u64,
    #[prost(uint32, tag = "2")]
    pub weight: u32,
}
/// A flow and the ID of its target.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PlacedFlow {
    /// The addresses have 4 bytes for IPv4, and 16 for IPv6.
    #[prost(bytes = "vec", tag = "1")]
    pub source: ::prost::alloc::vec::Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub destination: ::prost::alloc::vec::Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub protocol: u32,
    #[prost(uint32, tag = "4")]
    pub source_port: u32,
    #[prost(uint32, tag = "5")]
    pub destination_port: u32,
    #[prost(fixed64, tag = "6")]
    pub target: u64,
}
/// The owner's findings from the peers' TCP handshakes. Each report replaces the previous one.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SilenceReport {
    /// The backends that answer nobody.
    #[prost(message, repeated, tag = "1")]
    pub silent: ::prost::alloc::vec::Vec<SilentBackend>,
    /// The backends that fail for some peers only.
    #[prost(message, repeated, tag = "2")]
    pub ignoring: ::prost::alloc::vec::Vec<SilentBackend>,
    /// The targets whose paths have a lower MTU than the inside port.
    #[prost(message, repeated, tag = "3")]
    pub mtus: ::prost::alloc::vec::Vec<TargetMtu>,
}
/// The MTU of the path to a target.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TargetMtu {
    #[prost(fixed64, tag = "1")]
    pub target: u64,
    #[prost(uint32, tag = "2")]
    pub mtu: u32,
}
/// A backend that leaves TCP handshakes unanswered.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SilentBackend {
    #[prost(fixed64, tag = "1")]
    pub backend: u64,
    /// The service's address and port.
    #[prost(string, tag = "2")]
    pub destination: ::prost::alloc::string::String,
    #[prost(bool, tag = "3")]
    pub answers_other_ports: bool,
    /// Whether new flows avoid the backend, as far as its service allows that.
    #[prost(bool, tag = "4")]
    pub is_avoided: bool,
    /// The names of the affected peers, for an entry of `ignoring`.
    #[prost(string, tag = "5")]
    pub peers: ::prost::alloc::string::String,
    /// Whether the backend resets the connections.
    #[prost(bool, tag = "6")]
    pub resets: bool,
    /// Whether the finding comes from the owner's probes.
    #[prost(bool, tag = "7")]
    pub is_probed: bool,
    /// Whether the finding comes from the probes on the path of direct clients.
    #[prost(bool, tag = "8")]
    pub is_direct: bool,
}
/// A forwarded configuration request.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsRequest {
    /// The sender's request number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// An encoded `holdfast.cluster.Command`. It contains keys.
    #[prost(bytes = "vec", tag = "2")]
    pub command: ::prost::alloc::vec::Vec<u8>,
}
/// The result of a forwarded configuration request.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsAnswer {
    /// The request number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The resulting revision; 0 for none.
    #[prost(uint64, tag = "2")]
    pub operation: u64,
    /// A description of the change, or the reason for the refusal.
    #[prost(string, tag = "3")]
    pub text: ::prost::alloc::string::String,
    /// The suggested fix, if the request was refused.
    #[prost(string, optional, tag = "4")]
    pub next_action: ::core::option::Option<::prost::alloc::string::String>,
    /// The encoded `Failure` of the API, if the request was refused. Earlier releases omit it.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub failure: ::core::option::Option<::prost::alloc::vec::Vec<u8>>,
}
/// One part of a forwarded configuration request.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsPart {
    /// The sender's request number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The index of the part, from 0.
    #[prost(uint32, tag = "2")]
    pub index: u32,
    /// An encoded `holdfast.cluster.Command` that says whether it is the last part. It contains keys.
    #[prost(bytes = "vec", tag = "3")]
    pub part: ::prost::alloc::vec::Vec<u8>,
}
/// A forwarded Disconnect-Request. The sender repeats it until it gets an answer or gives up.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Disconnect {
    /// The sender's number for the request.
    #[prost(uint64, tag = "1")]
    pub ticket: u64,
    /// The RADIUS attributes that identify the sessions, in the encoding of RFC 2865.
    #[prost(bytes = "vec", tag = "2")]
    pub attributes: ::prost::alloc::vec::Vec<u8>,
}
/// The answer to a `Disconnect`, sent once the end of the sessions is committed.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DisconnectAnswer {
    /// The number of the request.
    #[prost(uint64, tag = "1")]
    pub ticket: u64,
    /// Whether any session matched.
    #[prost(bool, tag = "2")]
    pub has_match: bool,
}
/// A batch of NAT mappings. A standby ignores a batch that is not newer than the last one.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NatMappings {
    /// The owner's epoch, and a number that rises within it.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The log entry that the standby must apply first, so that it has the port blocks.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The blocks to empty before the records are applied, each as address << 16 | first port.
    #[prost(fixed64, repeated, tag = "4")]
    pub cleared: ::prost::alloc::vec::Vec<u64>,
    /// The mappings, 32 bytes each; see docs/contributing/formats.md.
    #[prost(bytes = "vec", tag = "5")]
    pub records: ::prost::alloc::vec::Vec<u8>,
    /// The NatAck.copy that has received all blocks, if any.
    #[prost(fixed64, optional, tag = "6")]
    pub completes: ::core::option::Option<u64>,
    /// Whether the standby has missed mappings, and so is not ready to take over.
    #[prost(bool, tag = "7")]
    pub is_behind: bool,
    /// The owner's monotonic time in nanoseconds before which the standby has all changes of direct
    /// clients' mappings.
    #[prost(uint64, optional, tag = "8")]
    pub current_at: ::core::option::Option<u64>,
    /// The NatAck.copy to which current_at applies.
    #[prost(fixed64, tag = "9")]
    pub current_copy: u64,
    /// The unconfirmed mappings of direct clients at a switchover, 40 bytes each.
    #[prost(bytes = "vec", tag = "10")]
    pub handshakes: ::prost::alloc::vec::Vec<u8>,
}
/// The confirmation of one batch. The owner takes earlier unconfirmed batches as lost.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NatAck {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The ID of the standby's copy of the mappings. A new ID makes the owner send all blocks.
    #[prost(fixed64, tag = "3")]
    pub copy: u64,
    /// Whether the standby has a NAT address for direct clients.
    #[prost(bool, tag = "4")]
    pub has_direct: bool,
}
/// A forwarded revocation or its refusal.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Revoke {
    /// The ID of the request on the forwarding member.
    #[prost(uint64, tag = "1")]
    pub operator: u64,
    /// An encoded `Revoked` of log.proto, or a `Failure` of api.proto.
    #[prost(bytes = "vec", tag = "2")]
    pub content: ::prost::alloc::vec::Vec<u8>,
}
