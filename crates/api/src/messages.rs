//! The request and response messages. Protobuf tags are never reused. Times are Unix milliseconds,
//! and each duration has its unit in its name.

use crate::capture::{CaptureNextRequest, CapturePage, CaptureRequest};
use crate::dials::{Dials, DialsRequest, StartConnection};
use crate::events::{Events, EventsRequest, SetLogLevel};
use crate::explain::{ExplainRequest, Explanation};
use crate::names::{Named, by_name};
use crate::refusals::{Refusals, RefusalsRequest};
use crate::sas::{ChangeSas, ChangedSas, ChildSa, SaList, SaListRequest};
use crate::settings::{
    ChangeSettings, ConfirmSettings, ReloadSettings, Settings, SettingsPlan, SettingsRequest,
};
use crate::store::{StoreList, StoreListRequest};
use prost::{Enumeration, Message, Oneof};
use serde::Serialize;

/// A query or a command for the member that listens on the socket.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// The request; `None` if a newer CLI sent a kind of request that this member does not know.
    #[prost(
        oneof = "RequestKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 50, 51, 70, 71, 72, 90, 100, 101, 102, 110, 120, 130, 131, 132, 140, 150, 160, 170, 171"
    )]
    pub kind: Option<RequestKind>,
}

/// The kinds of [`Request`].
#[derive(Clone, PartialEq, Oneof)]
pub enum RequestKind {
    /// Adds, removes or replaces a member.
    #[prost(message, tag = "50")]
    ChangeMembers(ChangeMembers),
    /// Cancels the membership change that is in progress.
    #[prost(message, tag = "51")]
    CancelMemberChange(CancelMemberChange),
    /// Requests a summary of the state of the member and its cluster.
    #[prost(message, tag = "1")]
    Status(StatusRequest),
    /// Lists the security associations.
    #[prost(message, tag = "2")]
    SaList(SaListRequest),
    /// Lists the flows and their targets.
    #[prost(message, tag = "3")]
    FlowList(FlowListRequest),
    /// Lists the targets (backends).
    #[prost(message, tag = "4")]
    TargetList(TargetListRequest),
    /// Drains a target or returns it to service.
    #[prost(message, tag = "5")]
    TargetSet(TargetSet),
    /// Drains a target with a deadline.
    #[prost(message, tag = "120")]
    TargetDrain(TargetDrain),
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
    /// Lists the peers that were recently refused.
    #[prost(message, tag = "90")]
    Refusals(RefusalsRequest),
    /// Requests the cluster-wide configuration.
    #[prost(message, tag = "100")]
    Settings(SettingsRequest),
    /// Changes the cluster-wide configuration.
    #[prost(message, tag = "101")]
    ChangeSettings(ChangeSettings),
    /// Confirms the last configuration change, so that it is not rolled back.
    #[prost(message, tag = "102")]
    ConfirmSettings(ConfirmSettings),
    /// Applies the edits in the member's local configuration file.
    #[prost(message, tag = "132")]
    ReloadSettings(ReloadSettings),
    /// Closes or rekeys security associations.
    #[prost(message, tag = "110")]
    ChangeSas(ChangeSas),
    /// Lists the connections that the cluster can initiate.
    #[prost(message, tag = "130")]
    Dials(DialsRequest),
    /// Initiates a connection.
    #[prost(message, tag = "131")]
    StartConnection(StartConnection),
    /// Reloads the member's certificates from their files.
    #[prost(message, tag = "140")]
    TakeCertificates(TakeCertificates),
    /// Reports the state of the hook runner or the guardian (crash monitor).
    #[prost(message, tag = "150")]
    ServiceReport(crate::ServiceReport),
    /// Finalizes the pending upgrade.
    #[prost(message, tag = "160")]
    Finalize(Finalize),
    /// Requests a page of the event log.
    #[prost(message, tag = "170")]
    Events(EventsRequest),
    /// Changes the log level temporarily.
    #[prost(message, tag = "171")]
    SetLogLevel(SetLogLevel),
}

/// The access level of a request, which also determines how long its response may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLevel {
    /// The request changes nothing, and its response contains neither keys nor packet contents. The
    /// read-only socket accepts it.
    Read,
    /// The request needs full access, and the member answers it without the other members.
    Local,
    /// The request needs full access, and its response may wait for a quorum or for a peer.
    Change,
}

impl RequestKind {
    /// Returns the access level of the request.
    #[must_use]
    pub const fn access_level(&self) -> AccessLevel {
        match self {
            Self::Status(_)
            | Self::SaList(_)
            | Self::FlowList(_)
            | Self::TargetList(_)
            | Self::ClusterStatus(_)
            | Self::DropReasons(_)
            | Self::StoreList(_)
            | Self::Explain(_)
            | Self::Refusals(_)
            | Self::Dials(_)
            | Self::Events(_)
            | Self::Settings(SettingsRequest { with_keys: false }) => AccessLevel::Read,
            Self::Settings(SettingsRequest { with_keys: true })
            | Self::Capture(_)
            | Self::CaptureNext(_)
            | Self::ServiceReport(_)
            | Self::SetLogLevel(_)
            | Self::TakeCertificates(_) => AccessLevel::Local,
            Self::ChangeMembers(_)
            | Self::CancelMemberChange(_)
            | Self::Finalize(_)
            | Self::TargetSet(_)
            | Self::TargetDrain(_)
            | Self::Handover(_)
            | Self::ChangeSettings(_)
            | Self::ConfirmSettings(_)
            | Self::ReloadSettings(_)
            | Self::ChangeSas(_)
            | Self::StartConnection(_) => AccessLevel::Change,
        }
    }

    /// Returns whether the request is read-only; see [`AccessLevel::Read`].
    #[must_use]
    pub const fn only_reads(&self) -> bool {
        matches!(self.access_level(), AccessLevel::Read)
    }
}

/// A command to reload the certificate files with which the member authenticates to the other
/// members.
#[derive(Clone, PartialEq, Message)]
pub struct TakeCertificates {}

/// A command to add a member, remove a member, or replace one member with another.
#[derive(Clone, PartialEq, Message)]
pub struct ChangeMembers {
    /// The member to add.
    #[prost(message, optional, tag = "1")]
    pub add: Option<NewMember>,
    /// The ID of the member to remove permanently.
    #[prost(uint64, optional, tag = "2")]
    pub remove: Option<u64>,
}

/// A member that joins the cluster.
#[derive(Clone, PartialEq, Message)]
pub struct NewMember {
    /// The member's ID, which must never have been used in this cluster.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The address on which the member listens for the other members.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Whether the member is a witness, which votes but never becomes the owner.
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

/// A request for [`Status`].
#[derive(Clone, PartialEq, Message)]
pub struct StatusRequest {}

/// A request for one page of a [`FlowList`]. Each page contains the request for the next page.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FlowListRequest {
    /// The maximum number of flows on all pages together; 0 for no limit.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// The index of the first worker whose flows are listed.
    #[prost(uint32, tag = "2")]
    pub worker: u32,
    /// The position in that worker's flow table at which the page starts.
    #[prost(uint32, tag = "3")]
    pub place: u32,
    /// The number of flows on the previous pages.
    #[prost(uint64, tag = "4")]
    pub listed: u64,
}

/// A request for [`TargetList`].
#[derive(Clone, PartialEq, Message)]
pub struct TargetListRequest {}

/// A command to drain a target, so that it gets no new flows, or to return it to service.
#[derive(Clone, PartialEq, Message)]
pub struct TargetSet {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// `true` to drain the target, `false` to return it to service.
    #[prost(bool, tag = "2")]
    pub draining: bool,
}

/// A command to drain a target and move its remaining flows to other targets at a deadline. This is
/// a separate request so that a member running an older release rejects it instead of ignoring the
/// deadline.
#[derive(Clone, PartialEq, Message)]
pub struct TargetDrain {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Seconds from now to the deadline.
    #[prost(uint32, tag = "2")]
    pub deadline_s: u32,
}

/// A request for [`ClusterStatus`].
#[derive(Clone, PartialEq, Message)]
pub struct ClusterStatusRequest {}

/// A command to move the common address (cluster VIP) to another member: a planned switchover.
#[derive(Clone, PartialEq, Message)]
pub struct Handover {
    /// The ID of the new owner; `None` selects the member that is most up to date.
    #[prost(uint64, optional, tag = "1")]
    pub to: Option<u64>,
}

/// A request for [`DropReasons`].
#[derive(Clone, PartialEq, Message)]
pub struct DropReasonsRequest {}

/// The response to one [`Request`].
#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// The response; `None` if a newer member sent a kind of response that this CLI does not know.
    #[prost(
        oneof = "ResponseKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 70, 71, 90, 100, 101, 110, 130, 170"
    )]
    pub kind: Option<ResponseKind>,
}

/// The kinds of [`Response`].
#[derive(Clone, PartialEq, Oneof, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ResponseKind {
    /// The request was refused or failed.
    #[prost(message, tag = "1")]
    Failure(Failure),
    /// Answers a [`StatusRequest`].
    #[prost(message, tag = "2")]
    Status(Box<Status>),
    /// Answers a [`SaListRequest`].
    #[prost(message, tag = "3")]
    SaList(SaList),
    /// Answers a [`FlowListRequest`].
    #[prost(message, tag = "4")]
    FlowList(FlowList),
    /// Answers a [`TargetListRequest`].
    #[prost(message, tag = "5")]
    TargetList(TargetList),
    /// Answers a [`ClusterStatusRequest`].
    #[prost(message, tag = "6")]
    ClusterStatus(Box<ClusterStatus>),
    /// Answers a [`DropReasonsRequest`].
    #[prost(message, tag = "7")]
    DropReasons(DropReasons),
    /// Answers a command that succeeded.
    #[prost(message, tag = "8")]
    Done(Done),
    /// Answers a [`StoreListRequest`].
    #[prost(message, tag = "40")]
    StoreList(Box<StoreList>),
    /// Answers an [`ExplainRequest`].
    #[prost(message, tag = "70")]
    Explain(Box<Explanation>),
    /// Answers a [`CaptureRequest`] and a [`CaptureNextRequest`].
    #[prost(message, tag = "71")]
    Capture(CapturePage),
    /// Answers a [`RefusalsRequest`].
    #[prost(message, tag = "90")]
    Refusals(Refusals),
    /// Answers a [`SettingsRequest`].
    #[prost(message, tag = "100")]
    Settings(Box<Settings>),
    /// Answers a [`ChangeSettings`] that is a dry run.
    #[prost(message, tag = "101")]
    SettingsPlan(SettingsPlan),
    /// Answers a [`ChangeSas`].
    #[prost(message, tag = "110")]
    ChangedSas(ChangedSas),
    /// Answers a [`DialsRequest`] and a [`StartConnection`].
    #[prost(message, tag = "130")]
    Dials(Dials),
    /// Answers an [`EventsRequest`].
    #[prost(message, tag = "170")]
    Events(Events),
}

/// The response to a command that succeeded.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Done {
    /// The ID under which the operation appears in the log.
    #[prost(uint64, tag = "1")]
    pub operation: u64,
    /// A one-line description of the result.
    #[prost(string, tag = "2")]
    pub text: String,
}

/// The response to a request that was refused or failed.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Failure {
    /// The kind of failure, which determines the CLI's exit code.
    #[prost(enumeration = "FailureKind", tag = "1")]
    #[serde(serialize_with = "by_name::<FailureKind, _>")]
    pub kind: i32,
    /// A one-line description of the failure.
    #[prost(string, tag = "2")]
    pub message: String,
    /// The suggested fix; may be empty.
    #[prost(string, tag = "3")]
    pub next_action: String,
}

/// The advice that comes with a temporary failure. Members of other releases compare it, so it must
/// not change.
const TRY_AGAIN: &str = "try again in a moment";

impl Failure {
    /// Creates a failure with a description and a suggested fix.
    #[must_use]
    pub fn new(kind: FailureKind, message: &str, next_action: &str) -> Self {
        Self { kind: kind.into(), message: message.to_owned(), next_action: next_action.to_owned() }
    }

    /// Creates the failure for a request whose fields are invalid.
    #[must_use]
    pub fn invalid(message: &str) -> Self {
        let next_action =
            "check the arguments, and use `holdfast` from the same release as holdfastd";
        Self::new(FailureKind::Usage, message, next_action)
    }

    /// Creates the failure for a request that may succeed if it is repeated soon.
    #[must_use]
    pub fn temporary(message: &str) -> Self {
        Self::new(FailureKind::Degraded, message, TRY_AGAIN)
    }

    /// Returns whether the request may succeed if it is repeated soon.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        // An owner's refusal reaches other members without its kind.
        self.next_action == TRY_AGAIN
    }
}

/// Kinds of [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// The operation was attempted and failed.
    Failed = 0,
    /// The request is invalid.
    Usage = 1,
    /// The current state of the cluster does not allow the operation.
    Degraded = 2,
    /// The request must be sent to the owner (the active node).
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

/// The overall health of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Health {
    /// No action is needed.
    Ok = 0,
    /// The cluster works, but might not survive another failure.
    Degraded = 1,
    /// No member serves the common address (cluster VIP).
    Failed = 2,
}

impl Named for Health {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Failed => "failed",
        }
    }
}

/// The role of a member in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Role {
    /// The member takes over if the owner fails.
    Standby = 0,
    /// The member is the active node: it serves the common address (cluster VIP).
    Owner = 1,
    /// The member is requesting votes, or is the Raft leader but not the owner yet.
    Candidate = 2,
    /// The member does not respond.
    Unreachable = 3,
    /// The member has just started, and waits for the longest possible ownership lease to expire
    /// before it votes.
    Quarantined = 4,
    /// The member votes but never becomes the owner.
    Witness = 50,
}

impl Named for Role {
    fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Owner => "owner",
            Self::Candidate => "candidate",
            Self::Unreachable => "unreachable",
            Self::Quarantined => "quarantined",
            Self::Witness => "witness",
        }
    }
}

/// A problem and its suggested fix.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Problem {
    /// A description of the problem.
    #[prost(string, tag = "1")]
    pub what: String,
    /// The suggested fix.
    #[prost(string, tag = "2")]
    pub next_action: String,
}

/// A period during which one member owns the common address (cluster VIP).
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Ownership {
    /// The owner's member ID.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The owner's boot counter.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The Raft term in which the owner acquired the address.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The time at which the responding member saw the ownership begin, in Unix milliseconds.
    #[prost(uint64, tag = "4")]
    pub since_unix_ms: u64,
}

/// The state of one member, as seen by the responding member.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct MemberInfo {
    /// The member's ID.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The member's replication address.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The member's [`Role`].
    #[prost(enumeration = "Role", tag = "3")]
    #[serde(serialize_with = "by_name::<Role, _>")]
    pub role: i32,
    /// Whether this is the responding member.
    #[prost(bool, tag = "4")]
    pub this: bool,
    /// The highest index up to which the member's log is known to match the leader's. Only the
    /// leader reports it.
    #[prost(uint64, optional, tag = "5")]
    pub matched_index: Option<u64>,
    /// Whether the connections to the member are established.
    #[prost(bool, tag = "6")]
    pub connected: bool,
    /// The member's own report of whether it can serve traffic: `fit`, or the reason why it cannot.
    /// Empty if no report has arrived recently.
    #[prost(string, tag = "20")]
    pub fitness: String,
    /// Whether the member is a witness, which votes but never becomes the owner.
    #[prost(bool, tag = "50")]
    pub witness: bool,
    /// The release that the member runs; empty until the responding member has heard from it.
    #[prost(string, tag = "51")]
    pub release: String,
    /// The feature level that the member's release supports; 0 until the responding member has
    /// heard from it.
    #[prost(uint32, tag = "52")]
    pub level: u32,
    /// The membership state: "voter", "learner" or "leaving".
    #[prost(string, tag = "53")]
    pub standing: String,
    /// The typical round-trip time from the responding member, in microseconds; `None` while there
    /// are no replies.
    #[prost(uint64, optional, tag = "60")]
    pub round_trip_us: Option<u64>,
    /// The number of days until the member's certificate expires; negative if it has expired. Known
    /// only for connected members.
    #[prost(int64, optional, tag = "64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_days: Option<i64>,
    /// The failed links to the member, numbered from 1, if it has two links. The other link carries
    /// the traffic.
    #[prost(uint32, repeated, tag = "65")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_ways: Vec<u32>,
    /// The number of Child SAs that the member must still prepare before it can take over; `None`
    /// if there are none.
    #[prost(uint64, optional, tag = "66")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unready_sas: Option<u64>,
    /// The destinations that have never answered this member's health probes: a whole network
    /// (`outside`, `inside`), or only the hosts on a network (`gateway`, `targets`).
    #[prost(string, repeated, tag = "67")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unverified: Vec<String>,
    /// Whether the member's guardian (crash monitor) is connected to the responding member; `None`
    /// if the responding member cannot know.
    #[prost(bool, optional, tag = "150")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guardian_connected: Option<bool>,
    /// The reason why the member's guardian (crash monitor) would not report a crash. Only the
    /// member itself knows this.
    #[prost(message, optional, tag = "151")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guardian_problem: Option<Problem>,
}

/// A counter of refusals with one reason, such as refused connections between members.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Refusal {
    /// The name of the reason.
    #[prost(string, tag = "1")]
    pub reason: String,
    /// The number of refusals since the daemon started.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// The suggested fix, if the reason does not make it obvious.
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next_action: String,
}

/// The cluster as one member sees it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ClusterStatus {
    /// The ID of the responding member.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The responding member's boot counter.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The Raft term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The ID of the current term's Raft leader.
    #[prost(uint64, optional, tag = "4")]
    pub leader: Option<u64>,
    /// The highest log index that the responding member knows to be committed.
    #[prost(uint64, tag = "5")]
    pub commit_index: u64,
    /// The highest log index that the responding member has applied.
    #[prost(uint64, tag = "6")]
    pub applied_index: u64,
    /// All members.
    #[prost(message, repeated, tag = "7")]
    pub members: Vec<MemberInfo>,
    /// The current owner (active node).
    #[prost(message, optional, tag = "8")]
    pub owner: Option<Ownership>,
    /// A hash of the replicated state. Members with the same applied index must have the same hash.
    #[prost(string, tag = "9")]
    pub state_hash: String,
    /// The refused connections between members, by reason.
    #[prost(message, repeated, tag = "10")]
    pub refusals: Vec<Refusal>,
    /// The cluster's feature level, which every member can read and write.
    #[prost(uint32, tag = "50")]
    pub level: u32,
    /// The progress of the current membership change; empty if there is none.
    #[prost(string, tag = "51")]
    pub change: String,
    /// The IDs of removed members, which cannot be reused.
    #[prost(uint64, repeated, tag = "52")]
    pub retired: Vec<u64>,
    /// The number of times that the cluster was rebuilt from a single surviving member.
    #[prost(uint64, tag = "53")]
    pub generation: u64,
    /// The failback policy, which decides when a preferred member gets the common address back:
    /// `never`, `idle` or `now`.
    #[prost(string, tag = "20")]
    pub takeback: String,
    /// The time for which a member must have been healthy before a failback to it, in milliseconds.
    #[prost(uint64, tag = "21")]
    pub hold_down_ms: u64,
    /// The member IDs in order of preference for ownership, most preferred first.
    #[prost(uint64, repeated, tag = "22")]
    pub preference: Vec<u64>,
    /// The number of other members that could take over immediately. Only the leader reports it.
    #[prost(uint32, optional, tag = "23")]
    pub successors_ready: Option<u32>,
    /// The number of days until the first CA certificate that this member trusts expires; negative
    /// if one has expired.
    #[prost(int64, optional, tag = "64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authority_days: Option<i64>,
    /// The members and targets whose certificates were not issued by this member's newest CA. They
    /// will be locked out once only that CA is trusted.
    #[prost(string, repeated, tag = "65")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub of_former_authority: Vec<String>,
    /// The feature level that [`Finalize`] would activate, if an upgrade is pending.
    #[prost(uint32, optional, tag = "160")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level_held_back: Option<u32>,
    /// The features that `level_held_back` would enable.
    #[prost(string, repeated, tag = "161")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held_back: Vec<String>,
}

/// A flow and its target.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Flow {
    /// "tcp", "udp", "icmp" or the protocol's number.
    #[prost(string, tag = "1")]
    pub protocol: String,
    /// Source address and port inside the tunnel.
    #[prost(string, tag = "2")]
    pub source: String,
    /// Destination address and port inside the tunnel.
    #[prost(string, tag = "3")]
    pub destination: String,
    /// Name of the target.
    #[prost(string, tag = "4")]
    pub target: String,
    /// The time since the last packet, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub idle_ms: u64,
    /// The index of the worker that handles the flow.
    #[prost(uint32, tag = "6")]
    pub worker: u32,
    /// "local" if the target is on the member's own host, so that the flow never uses the inside
    /// network; otherwise "distributed".
    #[prost(string, tag = "60")]
    pub way: String,
}

/// A page of the flows of this member.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct FlowList {
    /// The flows.
    #[prost(message, repeated, tag = "1")]
    pub flows: Vec<Flow>,
    /// Whether there are more flows.
    #[prost(bool, tag = "2")]
    pub truncated: bool,
    /// The workers that did not respond in time. Some or all of their flows are missing from the
    /// list.
    #[prost(uint32, repeated, tag = "3")]
    pub silent_workers: Vec<u32>,
    /// The request for the next page, if there are more flows and the limit has not been reached.
    #[prost(message, optional, tag = "4")]
    #[serde(skip)]
    pub next: Option<FlowListRequest>,
    /// The total number of flows. Set only on the last page, and never by members running older
    /// releases.
    #[prost(uint64, optional, tag = "5")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows_total: Option<u64>,
}

/// A target (backend server).
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Target {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The target's IP address.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The target's share of new flows, relative to the other targets.
    #[prost(uint32, tag = "3")]
    pub weight: u32,
    /// Whether the target is draining, and so gets no new flows.
    #[prost(bool, tag = "4")]
    pub draining: bool,
    /// The target's MAC address; empty until it has been resolved.
    #[prost(string, tag = "5")]
    pub mac: String,
    /// The way packets are delivered to the target: "clear" (unencapsulated) or "marked"
    /// (GUE-encapsulated and authenticated).
    #[prost(string, tag = "60")]
    pub delivery: String,
    /// The state of the owner announcement to the target: "absent" (the target does not run
    /// `holdfast-target`), "standby" (this member has nothing to announce), "pending",
    /// "acknowledged" or "refused".
    #[prost(string, tag = "61")]
    pub notice: String,
    /// The ownership epoch that the target acknowledged or, if it refused the announcement, the
    /// later epoch that it knows.
    #[prost(uint64, optional, tag = "62")]
    pub epoch: Option<u64>,
    /// The time for which the owner announcement has been unacknowledged, in milliseconds.
    #[prost(uint64, optional, tag = "63")]
    pub waiting_ms: Option<u64>,
    /// The number of times that the owner announcement was sent without being acknowledged.
    #[prost(uint32, optional, tag = "64")]
    pub attempts: Option<u32>,
    /// Whether the target's services respond; `None` without a recent report from the target.
    #[prost(bool, optional, tag = "65")]
    pub healthy: Option<bool>,
    /// The target's load in percent; `None` without a recent report from the target.
    #[prost(uint32, optional, tag = "66")]
    pub load_percent: Option<u32>,
    /// The number of TCP sockets in use on the target; `None` without a recent report from the
    /// target.
    #[prost(uint64, optional, tag = "67")]
    pub sockets: Option<u64>,
    /// The number of flows that this owner has assigned to the target.
    #[prost(uint64, tag = "68")]
    pub connections: u64,
    /// The number of GUE-encapsulated ("marked") packets that the target rejected.
    #[prost(uint64, optional, tag = "69")]
    pub marks_refused: Option<u64>,
    /// The number of packets that the target dropped because they should have been GUE-encapsulated
    /// ("marked").
    #[prost(uint64, optional, tag = "600")]
    pub clear_dropped: Option<u64>,
    /// The number of owner announcements, from any member, that the target rejected as stale.
    #[prost(uint64, optional, tag = "601")]
    pub notices_refused: Option<u64>,
    /// Whether the target accepts new flows, according to its own report.
    #[prost(bool, tag = "602")]
    pub open: bool,
    /// The ID of the member that runs on the same host as the target, if any.
    #[prost(uint64, optional, tag = "603")]
    pub member: Option<u64>,
    /// Seconds until the target's drain deadline, if it has one; 0 once the deadline has passed.
    #[prost(uint64, optional, tag = "120")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_deadline_s: Option<u64>,
}

/// The list of all targets (backends).
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct TargetList {
    /// The targets, in the order of the configuration.
    #[prost(message, repeated, tag = "1")]
    pub targets: Vec<Target>,
}

/// A reason for dropping packets, and its counter.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct DropReason {
    /// The name of the reason.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The number of packets dropped for this reason.
    #[prost(uint64, tag = "2")]
    pub packets: u64,
    /// A one-sentence explanation of the reason.
    #[prost(string, tag = "3")]
    pub description: String,
}

/// All drop reasons, including losses at the network ports and reasons whose count is zero.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct DropReasons {
    /// The reasons.
    #[prost(message, repeated, tag = "1")]
    pub reasons: Vec<DropReason>,
}

/// A summary of the state of a member and its cluster.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Status {
    /// Version of the daemon.
    #[prost(string, tag = "1")]
    pub version: String,
    /// The member's overall [`Health`].
    #[prost(enumeration = "Health", tag = "2")]
    #[serde(serialize_with = "by_name::<Health, _>")]
    pub health: i32,
    /// The current problems, most urgent first.
    #[prost(message, repeated, tag = "3")]
    pub problems: Vec<Problem>,
    /// The common address (cluster VIP).
    #[prost(string, tag = "4")]
    pub common_address: String,
    /// The gateway's address on the inside network.
    #[prost(string, tag = "5")]
    pub inside_address: String,
    /// The [`Role`] of the responding member.
    #[prost(enumeration = "Role", tag = "6")]
    #[serde(serialize_with = "by_name::<Role, _>")]
    pub role: i32,
    /// The remaining time of this member's ownership lease, in microseconds; 0 if it has no lease.
    #[prost(uint64, tag = "7")]
    pub lease_left_us: u64,
    /// This member's view of the cluster.
    #[prost(message, optional, tag = "8")]
    pub cluster: Option<ClusterStatus>,
    /// Number of IKE SAs.
    #[prost(uint32, tag = "9")]
    pub ike_sas: u32,
    /// The Child SAs, a few hundred at most.
    #[prost(message, repeated, tag = "10")]
    pub child_sas: Vec<ChildSa>,
    /// All targets.
    #[prost(message, repeated, tag = "11")]
    pub targets: Vec<Target>,
    /// The drop reasons with a non-zero count: first losses at the ports, then drops by workers.
    /// Each group is sorted by count, highest first.
    #[prost(message, repeated, tag = "12")]
    pub drops: Vec<DropReason>,
    /// The member's current time, in Unix milliseconds.
    #[prost(uint64, tag = "13")]
    pub now_unix_ms: u64,
    /// The time at which the daemon started, in Unix milliseconds.
    #[prost(uint64, tag = "14")]
    pub started_unix_ms: u64,
    /// Whether the outside port has link.
    #[prost(bool, tag = "15")]
    pub outside_up: bool,
    /// Whether the inside port has link.
    #[prost(bool, tag = "16")]
    pub inside_up: bool,
    /// The AES-GCM implementation in use, named as in the `[dpdk] aead` option.
    #[prost(string, tag = "17")]
    pub aead: String,
    /// Number of Child SAs.
    #[prost(uint64, tag = "60")]
    pub child_sas_total: u64,
    /// The number of Child SAs that are ready for a failover.
    #[prost(uint64, tag = "61")]
    pub child_sas_ready: u64,
    /// The number of times that the replicated log was written and synced to disk since the daemon
    /// started.
    #[prost(uint64, tag = "150")]
    pub disk_writes: u64,
    /// The total duration of the `disk_writes`, in microseconds.
    #[prost(uint64, tag = "151")]
    pub disk_writes_us: u64,
    /// The free space on the disk that holds the replicated log, in bytes.
    #[prost(uint64, tag = "152")]
    pub disk_free_bytes: u64,
    /// The number of log entries committed since the daemon started.
    #[prost(uint64, tag = "153")]
    pub commits: u64,
    /// The total commit latency of the `commits`, in microseconds. It is measured from when this
    /// member received each entry or, on the leader, from when the entry was proposed.
    #[prost(uint64, tag = "154")]
    pub commits_us: u64,
    /// The additional common addresses (cluster VIPs).
    #[prost(string, repeated, tag = "155")]
    pub further_common_addresses: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_names_enumerated_values_and_writes_spis_in_hexadecimal() {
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
