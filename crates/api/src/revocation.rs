//! The messages of `holdfast cluster revoke`.

use prost::Message;
use serde::Serialize;

/// A request to revoke the certificate of either a member or a target.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Revoke {
    /// The ID of the member.
    #[prost(uint64, optional, tag = "1")]
    pub member: Option<u64>,
    /// The name of the target.
    #[prost(string, optional, tag = "2")]
    pub target: Option<String>,
    /// Whether to accept an unknown member or target, or a member that is already revoked.
    #[prost(bool, tag = "3")]
    pub force: bool,
}

/// A request for the progress of the recovery after a member's revocation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecoveryRequest {}

/// The progress of the recovery after a member's revocation.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Recovery {
    /// A description of the work that remains; empty once the recovery is complete.
    #[prost(string, tag = "1")]
    pub remaining: String,
    /// Descriptions of the first sessions that ended without being rekeyed.
    #[prost(string, repeated, tag = "2")]
    pub closed: Vec<String>,
    /// The number of all such sessions.
    #[prost(uint64, tag = "3")]
    pub closed_total: u64,
}
