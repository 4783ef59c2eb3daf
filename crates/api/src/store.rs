//! Messages that list the SA records in the replicated store, and the owner (active node) of each
//! record. They never contain keys.

use crate::cluster::{Ownership, Refusal};
use crate::names::{Named, by_name, ike_spi, spi};
use prost::{Enumeration, Message};
use serde::Serialize;

/// A request for one page of a [`StoreList`]. Each page contains the request for the next page. Any
/// member can respond, from the log entries that it has applied.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoreListRequest {
    /// The common address (cluster VIP) whose replicated SA records are listed; empty for the
    /// cluster's only store.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The maximum number of IKE SAs, and of Child SAs, whose records are listed on all pages
    /// together; 0 for no limit. The counts in the response always cover all records.
    #[prost(uint64, tag = "2")]
    pub limit: u64,
    /// The pagination cursor: only IKE SAs whose local SPI follows this SPI are listed.
    #[prost(uint64, optional, tag = "3")]
    pub after_ike_spi: Option<u64>,
    /// The pagination cursor: only Child SAs whose inbound SPI follows this SPI are listed.
    #[prost(uint32, optional, tag = "4")]
    pub after_child_spi: Option<u32>,
}

/// The kinds of SA records in the store that is replicated between cluster nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum RecordKind {
    /// An IKE SA ("phase 1").
    IkeSa = 0,
    /// A pair of Child SAs ("phase 2").
    ChildSa = 1,
    /// The link from a Child SA to its parent IKE SA.
    Relation = 2,
}

impl Named for RecordKind {
    fn name(self) -> &'static str {
        match self {
            Self::IkeSa => "ike_sa",
            Self::ChildSa => "child_sa",
            Self::Relation => "relation",
        }
    }
}

/// The failover state of a replicated SA record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum RecordReadiness {
    /// The current owner (active node) created the replicated SA record, or took it over from its
    /// predecessor, so a standby could take the SA over.
    Ready = 0,
    /// The replicated SA record was written by a previous owner (active node). The current owner
    /// has not taken the SA over yet.
    Inherited = 1,
    /// The SA that the replicated record describes is being re-established with the peer.
    Pending = 2,
    /// The record's SA could be neither taken over nor re-established. The record is kept for a
    /// limited time.
    Failed = 3,
}

impl Named for RecordReadiness {
    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Inherited => "inherited",
            Self::Pending => "pending",
            Self::Failed => "failed",
        }
    }
}

/// The record of an IKE SA, a Child SA pair or their relation, in the store that is replicated
/// between cluster nodes.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct StoreRecord {
    /// Whether the record describes an IKE SA, a Child SA or their relation, as a [`RecordKind`]
    /// number.
    #[prost(enumeration = "RecordKind", tag = "1")]
    #[serde(serialize_with = "by_name::<RecordKind, _>")]
    pub kind: i32,
    /// The local SPI of the IKE SA that the record describes or belongs to.
    #[prost(uint64, tag = "2")]
    #[serde(serialize_with = "ike_spi")]
    pub ike_spi: u64,
    /// The inbound SPI of the Child SA pair; 0 in IKE SA records.
    #[prost(uint32, tag = "3")]
    #[serde(serialize_with = "spi")]
    pub inbound_spi: u32,
    /// The name of the SA's connection.
    #[prost(string, tag = "4")]
    pub connection: String,
    /// The IKE peer's address; empty if only the owner (active node) knows the address.
    #[prost(string, tag = "5")]
    pub peer: String,
    /// The ID of the cluster member that owns the replicated SA record.
    #[prost(uint64, tag = "6")]
    pub owner_member: u64,
    /// The boot counter of the cluster member that owns the replicated SA record.
    #[prost(uint64, tag = "7")]
    pub owner_incarnation: u64,
    /// The ownership epoch (the term of one active node) that the replicated SA record belongs to.
    #[prost(uint64, tag = "8")]
    pub epoch: u64,
    /// The failover state of the replicated SA record, as a [`RecordReadiness`] number.
    #[prost(enumeration = "RecordReadiness", tag = "9")]
    #[serde(serialize_with = "by_name::<RecordReadiness, _>")]
    pub readiness: i32,
    /// The reason why the SA is being re-established or was lost in a failover; otherwise empty.
    #[prost(string, tag = "10")]
    pub reason: String,
    /// The time in milliseconds for which the record of an SA that is being re-established, or has
    /// failed, is kept after entering that state.
    #[prost(uint64, tag = "11")]
    pub keep_ms: u64,
    /// The IPsec mode, "tunnel" or "transport", in Child SA records; otherwise empty.
    #[prost(string, tag = "12")]
    pub mode: String,
}

/// A summary of the replicated store of one common address (cluster VIP), with a page of its
/// records.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct StoreList {
    /// The common address (cluster VIP) whose SA records are listed.
    #[prost(string, tag = "1")]
    pub common_address: String,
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
    pub owner: Option<Ownership>,
    /// The number of IKE SA records.
    #[prost(uint64, tag = "7")]
    pub ike_sas: u64,
    /// The number of Child SA pair records, which equals the number of relation records.
    #[prost(uint64, tag = "8")]
    pub child_sas: u64,
    /// The number of IKE SA and Child SA records that still belong to a previous owner (active
    /// node).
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
    pub takeover_reason: String,
    /// A page of replicated SA records: first IKE SAs, then Child SAs with their relations.
    #[prost(message, repeated, tag = "14")]
    pub records: Vec<StoreRecord>,
    /// Whether the replicated store has more SA records than this response lists.
    #[prost(bool, tag = "15")]
    pub truncated: bool,
    /// The counts of rejected changes to the replicated SA records since this member started, by
    /// reason. They include deletions by a deposed owner (active node), and deletions of a record
    /// that another owner has since rewritten.
    #[prost(message, repeated, tag = "16")]
    pub refused_changes: Vec<Refusal>,
    /// The request for the next page of SA records, if there are more records and the requested
    /// maximum has not been reached.
    #[prost(message, optional, tag = "17")]
    #[serde(skip)]
    pub next: Option<StoreListRequest>,
}
