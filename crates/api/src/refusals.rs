//! Messages that list refused peers. They never contain keys.

use prost::Message;
use serde::Serialize;

/// A request for the IKE peers that were recently refused ([`Refusals`]).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RefusalsRequest {}

/// The peers that the responding member has refused recently, newest first. Only the owner (active
/// node) receives messages from peers.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Refusals {
    /// One entry for each combination of refused IKE peer and reason.
    #[prost(message, repeated, tag = "1")]
    pub refusals: Vec<RefusedPeer>,
}

/// An IKE peer that was refused, or that was granted only part of what it requested.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct RefusedPeer {
    /// The address and port of the refused IKE peer.
    #[prost(string, tag = "1")]
    pub peer: String,
    /// The identity that the refused IKE peer claimed; empty if the exchange did not get that far.
    #[prost(string, tag = "2")]
    pub identity: String,
    /// The connection for which the peer was refused, or the connections whose keys did not match;
    /// empty if no connection was selected.
    #[prost(string, tag = "3")]
    pub connection: String,
    /// The reason why the IKE peer was refused, in one word.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// The values, such as algorithms or traffic selectors, that the refused IKE peer proposed.
    #[prost(string, tag = "5")]
    pub offered: String,
    /// The values, such as algorithms or traffic selectors, that the gateway would have accepted
    /// from the refused IKE peer.
    #[prost(string, tag = "6")]
    pub accepted: String,
    /// The number of times that the IKE peer was refused for this reason.
    #[prost(uint64, tag = "7")]
    pub count: u64,
    /// The time at which the IKE peer was first refused, in Unix milliseconds.
    #[prost(uint64, tag = "8")]
    pub first_unix_ms: u64,
    /// The time at which the IKE peer was last refused, in Unix milliseconds.
    #[prost(uint64, tag = "9")]
    pub last_unix_ms: u64,
}
