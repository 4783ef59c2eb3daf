//! Messages about the connections that the cluster can initiate.

use prost::Message;
use serde::Serialize;

/// A request for the state of the IKE connections that the cluster can initiate ([`Dials`]).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DialsRequest {}

/// A request for a later page of [`Dials`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MoreDialsRequest {
    /// The name of the IKE connection after which the requested page of the connection list begins.
    #[prost(string, tag = "1")]
    pub after: String,
}

/// A command to initiate a connection now. The response is a [`Dials`] with only this connection,
/// sent once the connection is up or has taken too long. If the connection cannot be initiated, the
/// response is a failure.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StartConnection {
    /// The name of the configured IKE connection to initiate.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// The connections that have peer addresses configured and so can be initiated, sorted by name.
/// Only the owner (active node) has this information.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Dials {
    /// One entry for each IKE connection that the cluster can initiate.
    #[prost(message, repeated, tag = "1")]
    pub dials: Vec<Dial>,
    /// The request for the next page of IKE connections, if this page is full.
    #[prost(message, optional, tag = "2")]
    #[serde(skip)]
    pub next: Option<MoreDialsRequest>,
}

/// The state of an IKE connection that the cluster can initiate.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Dial {
    /// The name of an IKE connection that the cluster can initiate.
    #[prost(string, tag = "1")]
    pub connection: String,
    /// The trigger for initiating the IKE connection: `now`, `on-traffic` or `never`.
    #[prost(string, tag = "2")]
    pub start: String,
    /// The state of the IKE connection: `up`, `dialling` (being initiated) or `down`. A connection
    /// that lacks the Child SAs of some subnets is not `up`.
    #[prost(string, tag = "3")]
    pub state: String,
    /// The peer address of the current or next attempt to initiate the IKE connection, or a DNS
    /// name that is not resolved.
    #[prost(string, tag = "4")]
    pub address: String,
    /// The time at which the IKE connection came up or initiation began, in Unix milliseconds; 0 if
    /// it is down.
    #[prost(uint64, tag = "5")]
    pub since_unix_ms: u64,
    /// The time of the next attempt to initiate the IKE connection, in Unix milliseconds; 0 if none
    /// is scheduled.
    #[prost(uint64, tag = "6")]
    pub next_attempt_unix_ms: u64,
    /// The reason why the last attempt to initiate the IKE connection failed, in one word; empty
    /// once the connection is up.
    #[prost(string, tag = "7")]
    pub last_refusal: String,
    /// The first subnet pairs that should have a Child SA and have none.
    #[prost(message, repeated, tag = "8")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_subnets: Vec<MissingSubnets>,
    /// The number of missing subnet pairs that `missing_subnets` leaves out.
    #[prost(uint64, optional, tag = "9")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_missing_subnets: Option<u64>,
}

/// A pair of a connection's subnets that has no Child SA.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct MissingSubnets {
    /// The subnet on the gateway's side.
    #[prost(string, tag = "1")]
    pub local: String,
    /// The subnet on the peer's side.
    #[prost(string, tag = "2")]
    pub remote: String,
    /// The peer's answer to the last request for the pair, in one word; empty if there is none yet.
    #[prost(string, tag = "3")]
    pub answer: String,
}
