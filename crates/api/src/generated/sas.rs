// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A request for one page of a `SaList`. Each page contains the request for the next page.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SaListRequest {
    /// The maximum number of IKE SAs, and of Child SAs, on all pages together; 0 for no limit.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// The pagination cursor: only IKE SAs whose local SPI follows this SPI are listed.
    #[prost(uint64, optional, tag = "2")]
    pub after_ike_spi: ::core::option::Option<u64>,
    /// The pagination cursor: only Child SAs whose inbound SPI follows this SPI are listed.
    #[prost(uint32, optional, tag = "3")]
    pub after_child_spi: ::core::option::Option<u32>,
}
/// A request for one page of a `StoreList`. Each page contains the request for the next page. Any
/// member can respond, from the log entries that it has applied.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StoreListRequest {
    /// The common address (cluster VIP) whose replicated SA records are listed; empty for the
    /// cluster's only store.
    #[prost(string, tag = "1")]
    pub address: ::prost::alloc::string::String,
    /// The maximum number of IKE SAs, and of Child SAs, whose records are listed on all pages
    /// together; 0 for no limit. The counts in the response always cover all records.
    #[prost(uint64, tag = "2")]
    pub limit: u64,
    /// The pagination cursor: only IKE SAs whose local SPI follows this SPI are listed.
    #[prost(uint64, optional, tag = "3")]
    pub after_ike_spi: ::core::option::Option<u64>,
    /// The pagination cursor: only Child SAs whose inbound SPI follows this SPI are listed.
    #[prost(uint32, optional, tag = "4")]
    pub after_child_spi: ::core::option::Option<u32>,
}
/// A request for the IKE peers that were recently refused (`Refusals`).
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RefusalsRequest {
}
/// A command to close or rekey the SAs that match all the given filters. At least one filter is
/// required.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeSas {
    /// Whether to close or rekey the selected SAs.
    #[prost(enumeration = "SaChange", tag = "1")]
    pub change: i32,
    /// Either side's SPI of an IKE SA.
    #[prost(uint64, optional, tag = "2")]
    pub ike_spi: ::core::option::Option<u64>,
    /// The inbound SPI that identifies a Child SA pair.
    #[prost(uint32, optional, tag = "3")]
    pub child_spi: ::core::option::Option<u32>,
    /// Selects the SAs to close or rekey by the peer's address, with or without its port, or its
    /// identity; empty for any.
    #[prost(string, tag = "4")]
    pub peer: ::prost::alloc::string::String,
    /// Selects the SAs to close or rekey by the name of their connection; empty for any.
    #[prost(string, tag = "5")]
    pub connection: ::prost::alloc::string::String,
}
/// A request for the state of the IKE connections that the cluster can initiate (`Dials`).
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DialsRequest {
}
/// A request for a later page of `Dials`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MoreDialsRequest {
    /// The name of the IKE connection after which the requested page of the connection list begins.
    #[prost(string, tag = "1")]
    pub after: ::prost::alloc::string::String,
}
/// A command to initiate a connection now. The response is a `Dials` with only this connection, sent
/// once the connection is up or has taken too long. If the connection cannot be initiated, the
/// response is a failure.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StartConnection {
    /// The name of the configured IKE connection to initiate.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
}
/// The description of one pair of Child SAs in a list of security associations.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChildSa {
    /// The SPI of the inbound SA, which identifies the pair.
    #[prost(uint32, tag = "1")]
    #[serde(serialize_with = "crate::names::spi")]
    pub inbound_spi: u32,
    /// The SPI of the outbound SA.
    #[prost(uint32, tag = "2")]
    #[serde(serialize_with = "crate::names::spi")]
    pub outbound_spi: u32,
    /// The local SPI of the parent IKE SA.
    #[prost(uint64, tag = "3")]
    #[serde(serialize_with = "crate::names::ike_spi")]
    pub ike_spi: u64,
    /// The name of the configured connection that the Child SA pair belongs to.
    #[prost(string, tag = "4")]
    pub connection: ::prost::alloc::string::String,
    /// The outer IP address of the Child SA pair's peer.
    #[prost(string, tag = "5")]
    pub peer: ::prost::alloc::string::String,
    /// Algorithm, encapsulation and sequence numbers, e.g. "aes256gcm16 udp esn".
    #[prost(string, tag = "6")]
    pub suite: ::prost::alloc::string::String,
    /// The local traffic selectors.
    #[prost(string, repeated, tag = "7")]
    pub local_ts: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The peer's traffic selectors.
    #[prost(string, repeated, tag = "8")]
    pub remote_ts: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The exclusive end of the outbound ESP sequence numbers that the cluster has reserved for the
    /// current and previous owners (active nodes).
    #[prost(uint64, tag = "9")]
    pub outbound_granted_end: u64,
    /// The lower bound of inbound sequence numbers: numbers at or below it were accepted by a previous
    /// owner (active node) or are rejected.
    #[prost(uint64, tag = "10")]
    pub inbound_floor: u64,
    /// The highest inbound sequence number that this member knows to be authenticated.
    #[prost(uint64, tag = "11")]
    pub inbound_horizon: u64,
    /// Whether a standby could take over the Child SA pair immediately.
    #[prost(bool, tag = "12")]
    pub takeover_ready: bool,
    /// The reason why a standby could not take over the Child SA pair; empty if it could.
    #[prost(string, tag = "13")]
    pub takeover_reason: ::prost::alloc::string::String,
    /// The failover policy that a new owner (active node) applies to the Child SA pair: `renew`,
    /// `sync`, `strict` or `reestablish`.
    #[prost(string, tag = "30")]
    pub policy: ::prost::alloc::string::String,
    /// The Child SA pair's recovery progress since the last failover; empty unless the responding
    /// member is the owner (active node).
    #[prost(string, tag = "31")]
    pub continuity: ::prost::alloc::string::String,
    /// The IPsec mode, "tunnel" or "transport".
    #[prost(string, tag = "32")]
    pub mode: ::prost::alloc::string::String,
    /// The traffic counters since the responding member became the owner (active node); absent on
    /// other members.
    #[prost(message, optional, tag = "33")]
    pub traffic: ::core::option::Option<Traffic>,
}
/// The traffic counters of a Child SA pair. The byte counts are those of the inner packets.
#[derive(Copy)]
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Traffic {
    /// Packets from the peer that were accepted.
    #[prost(uint64, tag = "1")]
    pub packets_in: u64,
    /// Bytes in the packets accepted from the peer.
    #[prost(uint64, tag = "2")]
    pub octets_in: u64,
    /// Packets sent to the peer.
    #[prost(uint64, tag = "3")]
    pub packets_out: u64,
    /// Bytes in the packets sent to the peer.
    #[prost(uint64, tag = "4")]
    pub octets_out: u64,
    /// Packets that the peer sent and that were not accepted, because they were lost or arrived too
    /// late.
    #[prost(uint64, tag = "8")]
    pub missing: u64,
    /// Packets rejected by anti-replay: their sequence numbers were or may have been accepted before,
    /// or are too old.
    #[prost(uint32, tag = "5")]
    pub replayed: u32,
    /// Packets refused because their ICV is wrong.
    #[prost(uint32, tag = "6")]
    pub forged: u32,
    /// Inbound ESP packets that were dropped for a reason other than a replay or a wrong ICV.
    #[prost(uint32, tag = "7")]
    pub refused: u32,
}
/// A page of the security associations.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SaList {
    /// The IKE SAs on this page of the list.
    #[prost(message, repeated, tag = "1")]
    pub ike_sas: ::prost::alloc::vec::Vec<IkeSa>,
    /// The Child SA pairs on this page of the list.
    #[prost(message, repeated, tag = "2")]
    pub child_sas: ::prost::alloc::vec::Vec<ChildSa>,
    /// The total number of IKE SAs.
    #[prost(uint64, tag = "3")]
    pub ike_sas_total: u64,
    /// The total number of Child SAs.
    #[prost(uint64, tag = "4")]
    pub child_sas_total: u64,
    /// The request for the next page of the SA list, if there is one.
    #[prost(message, optional, tag = "5")]
    #[serde(skip)]
    pub next: ::core::option::Option<SaListRequest>,
}
/// The description of one IKE SA in a list of security associations.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct IkeSa {
    /// The initiator's SPI.
    #[prost(uint64, tag = "1")]
    #[serde(serialize_with = "crate::names::ike_spi")]
    pub initiator_spi: u64,
    /// The responder's SPI.
    #[prost(uint64, tag = "2")]
    #[serde(serialize_with = "crate::names::ike_spi")]
    pub responder_spi: u64,
    /// The name of the SA's connection.
    #[prost(string, tag = "3")]
    pub connection: ::prost::alloc::string::String,
    /// The address and port of the IKE SA's peer.
    #[prost(string, tag = "4")]
    pub peer: ::prost::alloc::string::String,
    /// The peer's authenticated identity.
    #[prost(string, tag = "5")]
    pub identity: ::prost::alloc::string::String,
    /// The state of the IKE SA, as text for the operator.
    #[prost(string, tag = "6")]
    pub state: ::prost::alloc::string::String,
    /// Whether a standby could take over the SA.
    #[prost(bool, tag = "7")]
    pub takeover_ready: bool,
    /// The failover policy that a new owner (active node) applies to the SA: `renew`, `sync`, `strict`
    /// or `reestablish`.
    #[prost(string, tag = "30")]
    pub policy: ::prost::alloc::string::String,
    /// The peer's recently refused request, and the reason; empty unless the responding member is the
    /// owner (active node).
    #[prost(string, tag = "90")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub refused: ::prost::alloc::string::String,
    /// The virtual IP addresses that are leased to the IKE peer from a pool.
    #[prost(string, repeated, tag = "91")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lease: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The peer's groups; empty unless the responding member is the owner (active node).
    #[prost(string, repeated, tag = "92")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The SA's algorithms, as in `ike_proposals`; empty unless the responding member is the owner.
    #[prost(string, tag = "270")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub proposal: ::prost::alloc::string::String,
    /// Whether the SA uses a post-quantum pre-shared key. Only the owner reports this.
    #[prost(bool, tag = "271")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ppk: bool,
}
/// A summary of the replicated store of one common address (cluster VIP), with a page of its
/// records.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StoreList {
    /// The common address (cluster VIP) whose SA records are listed.
    #[prost(string, tag = "1")]
    pub common_address: ::prost::alloc::string::String,
    /// The ID of the responding cluster member.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// The index of the last Raft log entry that this list of SA records reflects.
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
    /// The number of log entries that this cluster member knows to be committed but has not applied
    /// yet.
    #[prost(uint64, tag = "4")]
    pub lag_entries: u64,
    /// Whether this cluster member receives new log entries: it is the leader, or knows the leader.
    #[prost(bool, tag = "5")]
    pub follows: bool,
    /// The current owner (active node).
    #[prost(message, optional, tag = "6")]
    pub owner: ::core::option::Option<Ownership>,
    /// The number of IKE SA records.
    #[prost(uint64, tag = "7")]
    pub ike_sas: u64,
    /// The number of Child SA pair records, which equals the number of relation records.
    #[prost(uint64, tag = "8")]
    pub child_sas: u64,
    /// The number of IKE SA and Child SA records that still belong to a previous owner (active node).
    #[prost(uint64, tag = "9")]
    pub inherited: u64,
    /// The number of replicated records whose SA is being re-established.
    #[prost(uint64, tag = "10")]
    pub pending: u64,
    /// The number of replicated records whose SA could not be taken over in a failover.
    #[prost(uint64, tag = "11")]
    pub failed: u64,
    /// Whether a standby could take over now, as far as this cluster member knows.
    #[prost(bool, tag = "12")]
    pub takeover_ready: bool,
    /// The reason why a standby could or could not take over now.
    #[prost(string, tag = "13")]
    pub takeover_reason: ::prost::alloc::string::String,
    /// A page of replicated SA records: first IKE SAs, then Child SAs with their relations.
    #[prost(message, repeated, tag = "14")]
    pub records: ::prost::alloc::vec::Vec<StoreRecord>,
    /// Whether the replicated store has more SA records than this response lists.
    #[prost(bool, tag = "15")]
    pub truncated: bool,
    /// The counts of rejected changes to the replicated SA records since this member started, by
    /// reason. They include deletions by a deposed owner (active node), and deletions of a record that
    /// another owner has since rewritten.
    #[prost(message, repeated, tag = "16")]
    pub refused_changes: ::prost::alloc::vec::Vec<Refusal>,
    /// The request for the next page of SA records, if there are more records and the requested
    /// maximum has not been reached.
    #[prost(message, optional, tag = "17")]
    #[serde(skip)]
    pub next: ::core::option::Option<StoreListRequest>,
}
/// The record of an IKE SA, a Child SA pair or their relation, in the store that is replicated
/// between cluster nodes.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StoreRecord {
    /// Whether the record describes an IKE SA, a Child SA or their relation.
    #[prost(enumeration = "RecordKind", tag = "1")]
    #[serde(serialize_with = "crate::names::by_name::<RecordKind, _>")]
    pub kind: i32,
    /// The local SPI of the IKE SA that the record describes or belongs to.
    #[prost(uint64, tag = "2")]
    #[serde(serialize_with = "crate::names::ike_spi")]
    pub ike_spi: u64,
    /// The inbound SPI of the Child SA pair; 0 in IKE SA records.
    #[prost(uint32, tag = "3")]
    #[serde(serialize_with = "crate::names::spi")]
    pub inbound_spi: u32,
    /// The name of the SA's connection.
    #[prost(string, tag = "4")]
    pub connection: ::prost::alloc::string::String,
    /// The IKE peer's address; empty if only the owner (active node) knows the address.
    #[prost(string, tag = "5")]
    pub peer: ::prost::alloc::string::String,
    /// The ID of the cluster member that owns the replicated SA record.
    #[prost(uint64, tag = "6")]
    pub owner_member: u64,
    /// The boot counter of the cluster member that owns the replicated SA record.
    #[prost(uint64, tag = "7")]
    pub owner_incarnation: u64,
    /// The ownership epoch (the term of one active node) that the replicated SA record belongs to.
    #[prost(uint64, tag = "8")]
    pub epoch: u64,
    /// The failover state of the replicated SA record.
    #[prost(enumeration = "RecordReadiness", tag = "9")]
    #[serde(serialize_with = "crate::names::by_name::<RecordReadiness, _>")]
    pub readiness: i32,
    /// The reason why the SA is being re-established or was lost in a failover; otherwise empty.
    #[prost(string, tag = "10")]
    pub reason: ::prost::alloc::string::String,
    /// The time in milliseconds for which the record of an SA that is being re-established, or has
    /// failed, is kept after entering that state.
    #[prost(uint64, tag = "11")]
    pub keep_ms: u64,
    /// The IPsec mode, "tunnel" or "transport", in Child SA records; otherwise empty.
    #[prost(string, tag = "12")]
    pub mode: ::prost::alloc::string::String,
}
/// The peers that the responding member has refused recently, newest first. Only the owner (active
/// node) receives messages from peers.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Refusals {
    /// One entry for each combination of refused IKE peer and reason.
    #[prost(message, repeated, tag = "1")]
    pub refusals: ::prost::alloc::vec::Vec<RefusedPeer>,
}
/// An IKE peer that was refused, or that was granted only part of what it requested.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RefusedPeer {
    /// The address and port of the refused IKE peer.
    #[prost(string, tag = "1")]
    pub peer: ::prost::alloc::string::String,
    /// The identity that the refused IKE peer claimed; empty if the exchange did not get that far.
    #[prost(string, tag = "2")]
    pub identity: ::prost::alloc::string::String,
    /// The connections that the peer probably meant; empty if nothing points to one.
    #[prost(string, tag = "3")]
    pub connection: ::prost::alloc::string::String,
    /// The reason why the IKE peer was refused, in one word.
    #[prost(string, tag = "4")]
    pub reason: ::prost::alloc::string::String,
    /// The values, such as algorithms or traffic selectors, that the refused IKE peer proposed.
    #[prost(string, tag = "5")]
    pub offered: ::prost::alloc::string::String,
    /// The values, such as algorithms or traffic selectors, that the gateway would have accepted from
    /// the refused IKE peer.
    #[prost(string, tag = "6")]
    pub accepted: ::prost::alloc::string::String,
    /// The number of times that the IKE peer was refused for this reason.
    #[prost(uint64, tag = "7")]
    pub count: u64,
    /// The time at which the IKE peer was first refused, in Unix milliseconds.
    #[prost(uint64, tag = "8")]
    pub first_unix_ms: u64,
    /// The time at which the IKE peer was last refused, in Unix milliseconds.
    #[prost(uint64, tag = "9")]
    pub last_unix_ms: u64,
    /// The phase that failed: `1` (the IKE SA) or `2` (a Child SA).
    #[prost(string, tag = "10")]
    pub phase: ::prost::alloc::string::String,
    /// Whether the gateway initiated. If so, `offered` is the peer's answer, and `accepted` says what
    /// the gateway sent or expects.
    #[prost(bool, tag = "11")]
    pub initiated: bool,
}
/// The response to a command that closes or rekeys SAs, with the number of affected SAs. Each change
/// still has to be negotiated with the peer.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangedSas {
    /// Whether the SAs are being closed or rekeyed.
    #[prost(enumeration = "SaChange", tag = "1")]
    #[serde(serialize_with = "crate::names::by_name::<SaChange, _>")]
    pub change: i32,
    /// The number of IKE SAs that are being closed or rekeyed.
    #[prost(uint64, tag = "2")]
    pub ike_sas: u64,
    /// The number of affected Child SA pairs, including the pairs that belong to the affected IKE SAs.
    #[prost(uint64, tag = "3")]
    pub child_sas: u64,
}
/// The connections that have peer addresses configured and so can be initiated, sorted by name. Only
/// the owner (active node) has this information.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Dials {
    /// One entry for each IKE connection that the cluster can initiate.
    #[prost(message, repeated, tag = "1")]
    pub dials: ::prost::alloc::vec::Vec<Dial>,
    /// The request for the next page of IKE connections, if this page is full.
    #[prost(message, optional, tag = "2")]
    #[serde(skip)]
    pub next: ::core::option::Option<MoreDialsRequest>,
}
/// The state of an IKE connection that the cluster can initiate.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Dial {
    /// The name of an IKE connection that the cluster can initiate.
    #[prost(string, tag = "1")]
    pub connection: ::prost::alloc::string::String,
    /// The trigger for initiating the IKE connection: `now`, `on-traffic` or `never`.
    #[prost(string, tag = "2")]
    pub start: ::prost::alloc::string::String,
    /// The state of the IKE connection: `up`, `dialling` (being initiated) or `down`. A connection
    /// that lacks the Child SAs of some subnets is not `up`.
    #[prost(string, tag = "3")]
    pub state: ::prost::alloc::string::String,
    /// The peer address of the current or next attempt to initiate the IKE connection, or a DNS name
    /// that is not resolved.
    #[prost(string, tag = "4")]
    pub address: ::prost::alloc::string::String,
    /// The time at which the IKE connection came up or initiation began, in Unix milliseconds; 0 if it
    /// is down.
    #[prost(uint64, tag = "5")]
    pub since_unix_ms: u64,
    /// The time of the next attempt to initiate the IKE connection, in Unix milliseconds; 0 if none is
    /// scheduled.
    #[prost(uint64, tag = "6")]
    pub next_attempt_unix_ms: u64,
    /// The reason why the last attempt to initiate the IKE connection failed, in one word; empty once
    /// the connection is up.
    #[prost(string, tag = "7")]
    pub last_refusal: ::prost::alloc::string::String,
    /// The first subnet pairs that should have a Child SA and have none.
    #[prost(message, repeated, tag = "8")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_subnets: ::prost::alloc::vec::Vec<MissingSubnets>,
    /// The number of missing subnet pairs that `missing_subnets` leaves out.
    #[prost(uint64, optional, tag = "9")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_missing_subnets: ::core::option::Option<u64>,
}
/// A pair of a connection's subnets that has no Child SA.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MissingSubnets {
    /// The subnet on the gateway's side.
    #[prost(string, tag = "1")]
    pub local: ::prost::alloc::string::String,
    /// The subnet on the peer's side.
    #[prost(string, tag = "2")]
    pub remote: ::prost::alloc::string::String,
    /// The peer's answer to the last request for the pair, in one word; empty if there is none yet.
    #[prost(string, tag = "3")]
    pub answer: ::prost::alloc::string::String,
}
