//! Messages that list, close and rekey security associations (SAs).

use crate::names::{Named, by_name, ike_spi, spi};
use prost::{Enumeration, Message};
use serde::Serialize;

/// A request for one page of a [`SaList`]. Each page contains the request for the next page.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SaListRequest {
    /// The maximum number of IKE SAs, and of Child SAs, on all pages together; 0 for no limit.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// The pagination cursor: only IKE SAs whose local SPI follows this SPI are listed.
    #[prost(uint64, optional, tag = "2")]
    pub after_ike_spi: Option<u64>,
    /// The pagination cursor: only Child SAs whose inbound SPI follows this SPI are listed.
    #[prost(uint32, optional, tag = "3")]
    pub after_child_spi: Option<u32>,
}

/// A command to close or rekey the SAs that match all the given filters. At least one filter is
/// required.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeSas {
    /// Whether to close or rekey the selected SAs, as a [`SaChange`] number.
    #[prost(enumeration = "SaChange", tag = "1")]
    pub change: i32,
    /// Either side's SPI of an IKE SA.
    #[prost(uint64, optional, tag = "2")]
    pub ike_spi: Option<u64>,
    /// The inbound SPI that identifies a Child SA pair.
    #[prost(uint32, optional, tag = "3")]
    pub child_spi: Option<u32>,
    /// Selects the SAs to close or rekey by the peer's address, with or without its port, or its
    /// identity; empty for any.
    #[prost(string, tag = "4")]
    pub peer: String,
    /// Selects the SAs to close or rekey by the name of their connection; empty for any.
    #[prost(string, tag = "5")]
    pub connection: String,
}

/// The operation that an operator requests on security associations: rekey or close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum SaChange {
    /// Replaces each selected SA with a successor that has new keys.
    Rekey = 0,
    /// Deletes the selected SAs on both the gateway and the peer.
    Close = 1,
}

impl Named for SaChange {
    fn name(self) -> &'static str {
        match self {
            Self::Rekey => "rekey",
            Self::Close => "close",
        }
    }
}

/// The response to a command that closes or rekeys SAs, with the number of affected SAs. Each
/// change still has to be negotiated with the peer.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ChangedSas {
    /// Whether the SAs are being closed or rekeyed, as a [`SaChange`] number.
    #[prost(enumeration = "SaChange", tag = "1")]
    #[serde(serialize_with = "by_name::<SaChange, _>")]
    pub change: i32,
    /// The number of IKE SAs that are being closed or rekeyed.
    #[prost(uint64, tag = "2")]
    pub ike_sas: u64,
    /// The number of affected Child SA pairs, including the pairs that belong to the affected IKE
    /// SAs.
    #[prost(uint64, tag = "3")]
    pub child_sas: u64,
}

/// The description of one IKE SA in a list of security associations.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct IkeSa {
    /// The initiator's SPI.
    #[prost(uint64, tag = "1")]
    #[serde(serialize_with = "ike_spi")]
    pub initiator_spi: u64,
    /// The responder's SPI.
    #[prost(uint64, tag = "2")]
    #[serde(serialize_with = "ike_spi")]
    pub responder_spi: u64,
    /// The name of the SA's connection.
    #[prost(string, tag = "3")]
    pub connection: String,
    /// The address and port of the IKE SA's peer.
    #[prost(string, tag = "4")]
    pub peer: String,
    /// The peer's authenticated identity.
    #[prost(string, tag = "5")]
    pub identity: String,
    /// The state of the IKE SA, as text for the operator.
    #[prost(string, tag = "6")]
    pub state: String,
    /// Whether a standby could take over the SA.
    #[prost(bool, tag = "7")]
    pub takeover_ready: bool,
    /// The failover policy that a new owner (active node) applies to the SA: `renew`, `sync`,
    /// `strict` or `reestablish`.
    #[prost(string, tag = "30")]
    pub policy: String,
    /// The peer's recently refused request, and the reason; empty unless the responding member is
    /// the owner (active node).
    #[prost(string, tag = "90")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub refused: String,
    /// The virtual IP addresses that are leased to the IKE peer from a pool.
    #[prost(string, repeated, tag = "91")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lease: Vec<String>,
    /// The peer's groups; empty unless the responding member is the owner (active node).
    #[prost(string, repeated, tag = "92")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The SA's algorithms, as in `ike_proposals`; empty unless the responding member is the owner.
    #[prost(string, tag = "270")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub proposal: String,
    /// Whether the SA uses a post-quantum pre-shared key. Only the owner reports this.
    #[prost(bool, tag = "271")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ppk: bool,
}

/// The description of one pair of Child SAs in a list of security associations.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ChildSa {
    /// The SPI of the inbound SA, which identifies the pair.
    #[prost(uint32, tag = "1")]
    #[serde(serialize_with = "spi")]
    pub inbound_spi: u32,
    /// The SPI of the outbound SA.
    #[prost(uint32, tag = "2")]
    #[serde(serialize_with = "spi")]
    pub outbound_spi: u32,
    /// The local SPI of the parent IKE SA.
    #[prost(uint64, tag = "3")]
    #[serde(serialize_with = "ike_spi")]
    pub ike_spi: u64,
    /// The name of the configured connection that the Child SA pair belongs to.
    #[prost(string, tag = "4")]
    pub connection: String,
    /// The outer IP address of the Child SA pair's peer.
    #[prost(string, tag = "5")]
    pub peer: String,
    /// Algorithm, encapsulation and sequence numbers, e.g. "aes256gcm16 udp esn".
    #[prost(string, tag = "6")]
    pub suite: String,
    /// The local traffic selectors.
    #[prost(string, repeated, tag = "7")]
    pub local_ts: Vec<String>,
    /// The peer's traffic selectors.
    #[prost(string, repeated, tag = "8")]
    pub remote_ts: Vec<String>,
    /// The exclusive end of the outbound ESP sequence numbers that the cluster has reserved for the
    /// current and previous owners (active nodes).
    #[prost(uint64, tag = "9")]
    pub outbound_granted_end: u64,
    /// The lower bound of inbound sequence numbers: numbers at or below it were accepted by a
    /// previous owner (active node) or are rejected.
    #[prost(uint64, tag = "10")]
    pub inbound_floor: u64,
    /// The upper bound of inbound sequence numbers: higher numbers are rejected until the bound is
    /// raised.
    #[prost(uint64, tag = "11")]
    pub inbound_horizon: u64,
    /// Whether a standby could take over the Child SA pair immediately.
    #[prost(bool, tag = "12")]
    pub takeover_ready: bool,
    /// The reason why a standby could not take over the Child SA pair; empty if it could.
    #[prost(string, tag = "13")]
    pub takeover_reason: String,
    /// The failover policy that a new owner (active node) applies to the Child SA pair: `renew`,
    /// `sync`, `strict` or `reestablish`.
    #[prost(string, tag = "30")]
    pub policy: String,
    /// The Child SA pair's recovery progress since the last failover; empty unless the responding
    /// member is the owner (active node).
    #[prost(string, tag = "31")]
    pub continuity: String,
    /// The IPsec mode, "tunnel" or "transport"; empty if the daemon runs an older release that
    /// supports only tunnel mode.
    #[prost(string, tag = "32")]
    pub mode: String,
    /// The traffic counters since the responding member became the owner (active node); `None` on
    /// other members.
    #[prost(message, optional, tag = "33")]
    pub traffic: Option<Traffic>,
}

/// The traffic counters of a Child SA pair. The byte counts are those of the inner packets.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize)]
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
    /// Packets rejected by anti-replay: their sequence numbers were or may have been accepted
    /// before, or are too old.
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
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct SaList {
    /// The IKE SAs on this page of the list.
    #[prost(message, repeated, tag = "1")]
    pub ike_sas: Vec<IkeSa>,
    /// The Child SA pairs on this page of the list.
    #[prost(message, repeated, tag = "2")]
    pub child_sas: Vec<ChildSa>,
    /// The total number of IKE SAs; 0 if the cluster member runs an older release, which lists all
    /// SAs on one page.
    #[prost(uint64, tag = "3")]
    pub ike_sas_total: u64,
    /// The total number of Child SAs; 0 if the cluster member runs an older release, which lists
    /// all SAs on one page.
    #[prost(uint64, tag = "4")]
    pub child_sas_total: u64,
    /// The request for the next page of the SA list, if there is one.
    #[prost(message, optional, tag = "5")]
    #[serde(skip)]
    pub next: Option<SaListRequest>,
}
