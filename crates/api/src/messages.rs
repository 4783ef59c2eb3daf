//! All kinds of requests with their access levels, all kinds of responses, and the small commands.
//!
//! Protobuf tags are never reused. Times are Unix milliseconds, and each duration has its unit in
//! its name.

use crate::balancing::{ServiceDrain, ServiceList, ServiceListRequest};
use crate::capture::{CaptureNextRequest, CapturePage, CaptureRequest};
use crate::cluster::{ClusterStatus, ClusterStatusRequest};
use crate::dials::{Dials, DialsRequest, StartConnection};
use crate::events::{Events, EventsRequest, SetLogLevel};
use crate::explain::{ExplainRequest, Explanation};
use crate::flows::{FlowList, FlowListRequest};
use crate::names::{Named, by_name};
use crate::refusals::{Refusals, RefusalsRequest};
use crate::sas::{ChangeSas, ChangedSas, SaList, SaListRequest};
use crate::settings::{
    ChangeSettings, ConfirmSettings, ReloadSettings, Settings, SettingsPlan, SettingsRequest,
};
use crate::status::{DropReasons, DropReasonsRequest, Status, StatusRequest};
use crate::store::{StoreList, StoreListRequest};
use crate::targets::{TargetList, TargetListRequest};
use prost::{Enumeration, Message, Oneof};
use serde::Serialize;

/// A management API query or command for the cluster member that listens on the socket.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// The request; `None` if a newer CLI sent a kind of request that this cluster member does not
    /// know.
    #[prost(
        oneof = "RequestKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 50, 51, 70, 71, 72, 90, 100, 101, 102, 103, 110, 120, 130, 131, 132, 133, 140, 150, 160, 170, 171, 190, 191, 210, 213, 250, 251, 252, 255, 256"
    )]
    pub kind: Option<RequestKind>,
}

/// The queries and commands that a management API [`Request`] can carry.
#[derive(Clone, PartialEq, Oneof)]
pub enum RequestKind {
    /// Adds, removes or replaces a cluster member.
    #[prost(message, tag = "50")]
    ChangeMembers(ChangeMembers),
    /// Cancels the membership change that is in progress.
    #[prost(message, tag = "51")]
    CancelMemberChange(CancelMemberChange),
    /// Requests a summary of the state of the cluster member that receives the request, and of its
    /// cluster.
    #[prost(message, tag = "1")]
    Status(StatusRequest),
    /// Lists the security associations.
    #[prost(message, tag = "2")]
    SaList(SaListRequest),
    /// Lists the flows and their targets (backend servers).
    #[prost(message, tag = "3")]
    FlowList(FlowListRequest),
    /// Lists the targets (backends).
    #[prost(message, tag = "4")]
    TargetList(TargetListRequest),
    /// Drains a target (backend server) or returns it to service.
    #[prost(message, tag = "5")]
    TargetSet(TargetSet),
    /// Drains a target (backend server) with a deadline.
    #[prost(message, tag = "120")]
    TargetDrain(TargetDrain),
    /// Removes the record that a target has an agent.
    #[prost(message, tag = "213")]
    ForgetAgent(ForgetAgent),
    /// Requests this member's view of the cluster.
    #[prost(message, tag = "6")]
    ClusterStatus(ClusterStatusRequest),
    /// Moves the common address (cluster VIP) to another member.
    #[prost(message, tag = "7")]
    Handover(Handover),
    /// Requests the counts of dropped packets by reason.
    #[prost(message, tag = "8")]
    DropReasons(DropReasonsRequest),
    /// Lists the SA records in the replicated store.
    #[prost(message, tag = "40")]
    StoreList(StoreListRequest),
    /// Explains how the gateway would handle the packets of a flow.
    #[prost(message, tag = "70")]
    Explain(ExplainRequest),
    /// Starts a packet capture.
    #[prost(message, tag = "71")]
    Capture(CaptureRequest),
    /// Requests the next page of the packet capture.
    #[prost(message, tag = "72")]
    CaptureNext(CaptureNextRequest),
    /// Lists the IKE peers whose connection attempts were recently refused.
    #[prost(message, tag = "90")]
    Refusals(RefusalsRequest),
    /// Requests the cluster-wide configuration.
    #[prost(message, tag = "100")]
    Settings(SettingsRequest),
    /// Requests some settings of the cluster-wide configuration.
    #[prost(message, tag = "103")]
    FindSettings(crate::FindSettings),
    /// Changes the cluster-wide configuration.
    #[prost(message, tag = "101")]
    ChangeSettings(ChangeSettings),
    /// Confirms the last configuration change, so that it is not rolled back.
    #[prost(message, tag = "102")]
    ConfirmSettings(ConfirmSettings),
    /// Reloads the cluster member's configuration file, and applies the edits that were made in it.
    #[prost(message, tag = "132")]
    ReloadSettings(ReloadSettings),
    /// Closes or rekeys security associations.
    #[prost(message, tag = "110")]
    ChangeSas(ChangeSas),
    /// Lists the IKE connections that the cluster can initiate.
    #[prost(message, tag = "130")]
    Dials(DialsRequest),
    /// Continues the list of the IKE connections that the cluster can initiate.
    #[prost(message, tag = "133")]
    MoreDials(crate::MoreDialsRequest),
    /// Initiates a configured IKE connection to its peer.
    #[prost(message, tag = "131")]
    StartConnection(StartConnection),
    /// Reloads the cluster member's certificates from their files.
    #[prost(message, tag = "140")]
    TakeCertificates(TakeCertificates),
    /// Downloads the certificate revocation lists (CRLs) now.
    #[prost(message, tag = "210")]
    RefreshCrls(crate::RefreshCrls),
    /// Reports the state of the hook runner or the guardian (crash monitor).
    #[prost(message, tag = "150")]
    ServiceReport(crate::ServiceReport),
    /// Finalizes the pending cluster upgrade, which enables the new release's features.
    #[prost(message, tag = "160")]
    Finalize(Finalize),
    /// Requests a page of the event log.
    #[prost(message, tag = "170")]
    Events(EventsRequest),
    /// Changes the log level temporarily.
    #[prost(message, tag = "171")]
    SetLogLevel(SetLogLevel),
    /// Lists the load-balanced services.
    #[prost(message, tag = "190")]
    ServiceList(ServiceListRequest),
    /// Drains a target (backend server) in one load-balanced service, so that it gets no new flows
    /// there, or returns it to that service.
    #[prost(message, tag = "191")]
    ServiceDrain(ServiceDrain),
    /// Lists the routes through route-based tunnels.
    #[prost(message, tag = "250")]
    RouteList(crate::RouteListRequest),
    /// Lists the BGP sessions.
    #[prost(message, tag = "251")]
    BgpList(crate::BgpListRequest),
    /// Ends BGP sessions, so that they start again.
    #[prost(message, tag = "252")]
    ResetBgp(crate::ResetBgp),
    /// Revokes the certificate of a member or a target.
    #[prost(message, tag = "255")]
    Revoke(crate::Revoke),
    /// Gets the progress of the recovery after a member's revocation.
    #[prost(message, tag = "256")]
    Recovery(crate::RecoveryRequest),
}

/// The access level of a management API request, which also determines how long its response may
/// take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLevel {
    /// The management API request changes nothing, and its response contains neither keys nor
    /// packet contents. The read-only socket accepts it.
    Read,
    /// The management API request needs full access, and the cluster member answers it without the
    /// other members.
    Local,
    /// The management API request needs full access, and its response may wait for a quorum or for
    /// a peer.
    Change,
}

impl RequestKind {
    /// Returns whether the management API request is read-only, needs full access on this member,
    /// or may wait for a quorum or a peer.
    #[must_use]
    pub const fn access_level(&self) -> AccessLevel {
        match self {
            Self::Status(_)
            | Self::SaList(_)
            | Self::FlowList(_)
            | Self::TargetList(_)
            | Self::ServiceList(_)
            | Self::RouteList(_)
            | Self::BgpList(_)
            | Self::Recovery(_)
            | Self::ClusterStatus(_)
            | Self::DropReasons(_)
            | Self::StoreList(_)
            | Self::Explain(_)
            | Self::Refusals(_)
            | Self::Dials(_)
            | Self::MoreDials(_)
            | Self::Events(_)
            | Self::FindSettings(_)
            | Self::Settings(SettingsRequest { with_keys: false }) => AccessLevel::Read,
            Self::Settings(SettingsRequest { with_keys: true })
            | Self::Capture(_)
            | Self::CaptureNext(_)
            | Self::ServiceReport(_)
            | Self::SetLogLevel(_)
            | Self::RefreshCrls(_)
            | Self::TakeCertificates(_) => AccessLevel::Local,
            Self::ChangeMembers(_)
            | Self::CancelMemberChange(_)
            | Self::Finalize(_)
            | Self::TargetSet(_)
            | Self::TargetDrain(_)
            | Self::ForgetAgent(_)
            | Self::ServiceDrain(_)
            | Self::Handover(_)
            | Self::ChangeSettings(_)
            | Self::ConfirmSettings(_)
            | Self::ReloadSettings(_)
            | Self::ChangeSas(_)
            | Self::ResetBgp(_)
            | Self::Revoke(_)
            | Self::StartConnection(_) => AccessLevel::Change,
        }
    }

    /// Returns whether the management API request is read-only; see [`AccessLevel::Read`].
    #[must_use]
    pub const fn only_reads(&self) -> bool {
        matches!(self.access_level(), AccessLevel::Read)
    }
}

/// A command to reload the certificate files with which the cluster member authenticates to the
/// other members.
#[derive(Clone, PartialEq, Message)]
pub struct TakeCertificates {}

/// A command to add a cluster member, remove a member, or replace one member with another.
#[derive(Clone, PartialEq, Message)]
pub struct ChangeMembers {
    /// The cluster member to add.
    #[prost(message, optional, tag = "1")]
    pub add: Option<NewMember>,
    /// The ID of the cluster member to remove permanently.
    #[prost(uint64, optional, tag = "2")]
    pub remove: Option<u64>,
    /// Whether to begin a removal even if the connected members that remain are not a majority.
    #[prost(bool, tag = "3")]
    pub force: bool,
}

/// The ID, address and role of a member that is to be added to the cluster.
#[derive(Clone, PartialEq, Message)]
pub struct NewMember {
    /// The ID of the member to add, which must never have been used in this cluster.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The address on which the cluster member listens for the other members.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Whether the member is a witness, which votes but never becomes the owner (active node).
    #[prost(bool, tag = "3")]
    pub witness: bool,
}

/// A command to cancel the membership change that is in progress.
#[derive(Clone, PartialEq, Message)]
pub struct CancelMemberChange {}

/// A command to finalize an upgrade. It raises the cluster's feature level, after which members
/// cannot be rolled back to the previous release.
#[derive(Clone, PartialEq, Message)]
pub struct Finalize {}

/// A command to drain a target (backend server), so that it gets no new flows, or to return it to
/// service.
#[derive(Clone, PartialEq, Message)]
pub struct TargetSet {
    /// The backend server's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// `true` to drain the target (backend server), `false` to return it to service.
    #[prost(bool, tag = "2")]
    pub draining: bool,
}

/// A command to stop expecting a connection from a target's agent.
#[derive(Clone, PartialEq, Message)]
pub struct ForgetAgent {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// A command to drain a target and move its remaining flows to other targets at a deadline. This is
/// a separate request so that a member running an older release rejects it instead of ignoring the
/// deadline.
#[derive(Clone, PartialEq, Message)]
pub struct TargetDrain {
    /// The backend server's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The number of seconds from now until a draining backend's remaining flows are moved to other
    /// backends.
    #[prost(uint32, tag = "2")]
    pub deadline_s: u32,
}

/// A command to move the common address (cluster VIP) to another member: a planned switchover.
#[derive(Clone, PartialEq, Message)]
pub struct Handover {
    /// The ID of the new owner (active node); `None` selects the member that is most up to date.
    #[prost(uint64, optional, tag = "1")]
    pub to: Option<u64>,
}

/// The daemon's response to one management API [`Request`].
#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// The response; `None` if a newer member sent a kind of response that this CLI does not know.
    #[prost(
        oneof = "ResponseKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 70, 71, 90, 100, 101, 110, 130, 170, 190, 250, 251, 256"
    )]
    pub kind: Option<ResponseKind>,
}

/// The results that a management API [`Response`] can carry.
#[derive(Clone, PartialEq, Oneof, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ResponseKind {
    /// The response to a management API request that was refused or failed.
    #[prost(message, tag = "1")]
    Failure(Failure),
    /// The response with a health summary of the node and its cluster.
    #[prost(message, tag = "2")]
    Status(Box<Status>),
    /// The response with a page of IKE SAs and Child SAs.
    #[prost(message, tag = "3")]
    SaList(SaList),
    /// The response with a page of load-balanced flows.
    #[prost(message, tag = "4")]
    FlowList(FlowList),
    /// The response with the list of targets (backend servers).
    #[prost(message, tag = "5")]
    TargetList(TargetList),
    /// The response with the state of all cluster nodes and of Raft.
    #[prost(message, tag = "6")]
    ClusterStatus(Box<ClusterStatus>),
    /// The response with the counts of dropped packets by reason.
    #[prost(message, tag = "7")]
    DropReasons(DropReasons),
    /// The response to an operator's command that succeeded.
    #[prost(message, tag = "8")]
    Done(Done),
    /// The response with a page of replicated SA records.
    #[prost(message, tag = "40")]
    StoreList(Box<StoreList>),
    /// The response that explains how the gateway would handle a flow's packets.
    #[prost(message, tag = "70")]
    Explain(Box<Explanation>),
    /// The response with the next packets of a running packet capture.
    #[prost(message, tag = "71")]
    Capture(CapturePage),
    /// The response with the IKE peers that were recently refused.
    #[prost(message, tag = "90")]
    Refusals(Refusals),
    /// The response with the cluster-wide configuration.
    #[prost(message, tag = "100")]
    Settings(Box<Settings>),
    /// The response to a dry run of a configuration change, with the effects that the change would
    /// have.
    #[prost(message, tag = "101")]
    SettingsPlan(SettingsPlan),
    /// The response with the number of SAs that are being closed or rekeyed.
    #[prost(message, tag = "110")]
    ChangedSas(ChangedSas),
    /// The response with the state of the IKE connections that the cluster can initiate.
    #[prost(message, tag = "130")]
    Dials(Dials),
    /// The response with a page of the daemon's event log.
    #[prost(message, tag = "170")]
    Events(Events),
    /// The response with a page of the load-balanced services.
    #[prost(message, tag = "190")]
    ServiceList(ServiceList),
    /// The response with a page of routes.
    #[prost(message, tag = "250")]
    RouteList(crate::RouteList),
    /// The response with a page of BGP sessions.
    #[prost(message, tag = "251")]
    BgpList(crate::BgpList),
    /// The response with the progress of the recovery after a member's revocation.
    #[prost(message, tag = "256")]
    Recovery(crate::Recovery),
}

/// The response to an operator's command that succeeded.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Done {
    /// The ID under which the operator's completed command appears in the daemon's log.
    #[prost(uint64, tag = "1")]
    pub operation: u64,
    /// A one-line description of the result of an operator's command.
    #[prost(string, tag = "2")]
    pub text: String,
}

/// The response to a management API request that was refused or failed.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Failure {
    /// The category of a failed management API request, which determines the CLI's exit code.
    #[prost(enumeration = "FailureKind", tag = "1")]
    #[serde(serialize_with = "by_name::<FailureKind, _>")]
    pub kind: i32,
    /// A one-line description of why the management API request failed.
    #[prost(string, tag = "2")]
    pub message: String,
    /// The suggested fix for the failed request; may be empty.
    #[prost(string, tag = "3")]
    pub next_action: String,
}

/// The suggested fix in the response to a request that failed temporarily. Cluster members of other
/// releases compare this text, so it must not change.
const TRY_AGAIN: &str = "try again in a moment";

impl Failure {
    /// Creates a management API error response with a description and a suggested fix.
    #[must_use]
    pub fn new(kind: FailureKind, message: &str, next_action: &str) -> Self {
        Self { kind: kind.into(), message: message.to_owned(), next_action: next_action.to_owned() }
    }

    /// Creates the error response for a request whose fields are invalid.
    #[must_use]
    pub fn invalid(message: &str) -> Self {
        let next_action =
            "check the arguments, and use `holdfast` from the same release as holdfastd";
        Self::new(FailureKind::Usage, message, next_action)
    }

    /// Creates the error response for a request that may succeed if it is repeated soon.
    #[must_use]
    pub fn temporary(message: &str) -> Self {
        Self::new(FailureKind::Degraded, message, TRY_AGAIN)
    }

    /// Returns whether the command may take effect although it got this error response, for example
    /// because the active node changed before the result was known.
    #[must_use]
    pub fn may_take_effect(&self) -> bool {
        // An owner's refusal reaches other members only as text.
        self.message.contains(", but may still take effect")
            || self.next_action.contains("whether the change took effect")
    }

    /// Returns whether the failed management API request may succeed if it is repeated soon.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        // An owner's refusal reaches other members without its kind.
        self.next_action == TRY_AGAIN
    }
}

/// The categories of failed management API requests, which determine the CLI's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// The operator's command was attempted and failed.
    Failed = 0,
    /// The management API request has invalid arguments.
    Usage = 1,
    /// The current state of the cluster does not allow the operator's command.
    Degraded = 2,
    /// The management API request must be sent to the owner (the active node).
    NotOwner = 3,
}

impl Named for FailureKind {
    fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Usage => "usage",
            Self::Degraded => "degraded",
            Self::NotOwner => "not_owner",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChildSa, Health, MemberInfo, Role};

    #[test]
    fn api_json_names_enumerated_values_and_writes_spis_in_hexadecimal() {
        let sa = ChildSa { inbound_spi: 0xc0ff_ee01, ike_spi: 0x1f, ..ChildSa::default() };
        let json = serde_json::to_value(&sa).unwrap();
        assert_eq!(json["inbound_spi"], "c0ffee01");
        assert_eq!(json["ike_spi"], "000000000000001f");

        let member = MemberInfo { role: Role::Owner.into(), ..MemberInfo::default() };
        assert_eq!(serde_json::to_value(&member).unwrap()["role"], "owner");
        let newer = MemberInfo { role: 99, ..MemberInfo::default() };
        assert_eq!(serde_json::to_value(&newer).unwrap()["role"], "unknown");
    }

    #[test]
    fn status_response_round_trips_through_protobuf() {
        let status = Status {
            version: "1".into(),
            health: Health::Degraded.into(),
            child_sas: vec![ChildSa { inbound_spi: 256, ..ChildSa::default() }],
            cluster: Some(ClusterStatus { leader: Some(3), ..ClusterStatus::default() }),
            ..Status::default()
        };
        let response = Response { kind: Some(ResponseKind::Status(Box::new(status))) };
        let bytes = response.encode_to_vec();
        assert_eq!(Response::decode(bytes.as_slice()).unwrap(), response);
    }

    #[test]
    fn unknown_request_from_a_newer_cli_decodes_with_kind_none() {
        // An empty message in field 1000.
        let request = Request::decode([0xc2u8, 0x3e, 0x00].as_slice()).unwrap();
        assert_eq!(request.kind, None);
    }
}
