//! The messages. Tags are never used again; times are Unix milliseconds, durations name their unit.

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

/// A question or an order to the member the socket belongs to.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// What is asked; `None` when a newer CLI asks something this member does not know.
    #[prost(
        oneof = "RequestKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 50, 51, 70, 71, 72, 90, 100, 101, 102, 110, 120, 130, 131, 132, 140, 150, 160, 170, 171"
    )]
    pub kind: Option<RequestKind>,
}

/// What can be asked.
#[derive(Clone, PartialEq, Oneof)]
pub enum RequestKind {
    /// Somebody joins the cluster, leaves it, or takes another's place.
    #[prost(message, tag = "50")]
    ChangeMembers(ChangeMembers),
    /// Give the change of the members up.
    #[prost(message, tag = "51")]
    CancelMemberChange(CancelMemberChange),
    /// The state of the member and its cluster at a glance.
    #[prost(message, tag = "1")]
    Status(StatusRequest),
    /// Every security association.
    #[prost(message, tag = "2")]
    SaList(SaListRequest),
    /// Flows and the targets they go to.
    #[prost(message, tag = "3")]
    FlowList(FlowListRequest),
    /// Every target.
    #[prost(message, tag = "4")]
    TargetList(TargetListRequest),
    /// Drain a target or take it back into service.
    #[prost(message, tag = "5")]
    TargetSet(TargetSet),
    /// Drain a target with a deadline.
    #[prost(message, tag = "120")]
    TargetDrain(TargetDrain),
    /// The cluster as this member sees it.
    #[prost(message, tag = "6")]
    ClusterStatus(ClusterStatusRequest),
    /// Give the common address to another member.
    #[prost(message, tag = "7")]
    Handover(Handover),
    /// Why packets were dropped, and how many.
    #[prost(message, tag = "8")]
    DropReasons(DropReasonsRequest),
    /// The records of the common store.
    #[prost(message, tag = "40")]
    StoreList(StoreListRequest),
    /// What becomes of the packets of a flow.
    #[prost(message, tag = "70")]
    Explain(ExplainRequest),
    /// Copies of packets.
    #[prost(message, tag = "71")]
    Capture(CaptureRequest),
    /// More of them.
    #[prost(message, tag = "72")]
    CaptureNext(CaptureNextRequest),
    /// The peers that could not get in.
    #[prost(message, tag = "90")]
    Refusals(RefusalsRequest),
    /// The configuration that all members share.
    #[prost(message, tag = "100")]
    Settings(SettingsRequest),
    /// Change it.
    #[prost(message, tag = "101")]
    ChangeSettings(ChangeSettings),
    /// The last change stays.
    #[prost(message, tag = "102")]
    ConfirmSettings(ConfirmSettings),
    /// Apply what was edited in the member's file.
    #[prost(message, tag = "132")]
    ReloadSettings(ReloadSettings),
    /// Close or rekey security associations.
    #[prost(message, tag = "110")]
    ChangeSas(ChangeSas),
    /// The connections that the cluster may begin itself.
    #[prost(message, tag = "130")]
    Dials(DialsRequest),
    /// Begin one of them.
    #[prost(message, tag = "131")]
    StartConnection(StartConnection),
    /// Use the certificates as their files are now.
    #[prost(message, tag = "140")]
    TakeCertificates(TakeCertificates),
    /// The hook runner or the guardian reports its state.
    #[prost(message, tag = "150")]
    ServiceReport(crate::ServiceReport),
    /// The upgrade that waits for it is final.
    #[prost(message, tag = "160")]
    Finalize(Finalize),
    /// What happened.
    #[prost(message, tag = "170")]
    Events(EventsRequest),
    /// Have the log tell more for a while.
    #[prost(message, tag = "171")]
    SetLogLevel(SetLogLevel),
}

/// Has the member read the files again that prove it to the others.
#[derive(Clone, PartialEq, Message)]
pub struct TakeCertificates {}

/// Somebody joins the cluster, leaves it, or both at once: one takes the other's place.
#[derive(Clone, PartialEq, Message)]
pub struct ChangeMembers {
    /// Who joins.
    #[prost(message, optional, tag = "1")]
    pub add: Option<NewMember>,
    /// Who leaves for good.
    #[prost(uint64, optional, tag = "2")]
    pub remove: Option<u64>,
}

/// Who joins.
#[derive(Clone, PartialEq, Message)]
pub struct NewMember {
    /// Its number, never used before in this cluster.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Where it listens for the others.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Whether it votes and never owns.
    #[prost(bool, tag = "3")]
    pub witness: bool,
}

/// Gives the change of the members up.
#[derive(Clone, PartialEq, Message)]
pub struct CancelMemberChange {}

/// Ends an upgrade: the cluster's level rises, and the release before cannot return.
#[derive(Clone, PartialEq, Message)]
pub struct Finalize {}

/// Asks for [`Status`].
#[derive(Clone, PartialEq, Message)]
pub struct StatusRequest {}

/// Asks for [`FlowList`]: one page of it, which tells what to ask for the next.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FlowListRequest {
    /// At most this many flows, on all pages together; 0 for all.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// Only flows of this worker and those behind it.
    #[prost(uint32, tag = "2")]
    pub worker: u32,
    /// The place in that worker's table where the page begins.
    #[prost(uint32, tag = "3")]
    pub place: u32,
    /// How many flows the pages before had.
    #[prost(uint64, tag = "4")]
    pub listed: u64,
}

/// Asks for [`TargetList`].
#[derive(Clone, PartialEq, Message)]
pub struct TargetListRequest {}

/// Drains a target (it gets no new flows) or takes it back into service.
#[derive(Clone, PartialEq, Message)]
pub struct TargetSet {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether it shall drain.
    #[prost(bool, tag = "2")]
    pub draining: bool,
}

/// Drains a target and moves its remaining flows to other targets at a deadline. This is a request of its own so that a
/// member of an earlier release refuses it instead of ignoring the deadline.
#[derive(Clone, PartialEq, Message)]
pub struct TargetDrain {
    /// The target's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Seconds from now to the deadline.
    #[prost(uint32, tag = "2")]
    pub deadline_s: u32,
}

/// Asks for [`ClusterStatus`].
#[derive(Clone, PartialEq, Message)]
pub struct ClusterStatusRequest {}

/// Gives the common address to another member.
#[derive(Clone, PartialEq, Message)]
pub struct Handover {
    /// To this member; without it, to the one that is furthest ahead.
    #[prost(uint64, optional, tag = "1")]
    pub to: Option<u64>,
}

/// Asks for [`DropReasons`].
#[derive(Clone, PartialEq, Message)]
pub struct DropReasonsRequest {}

/// The answer to one [`Request`].
#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// What is answered; `None` when a newer member answers something this CLI does not know.
    #[prost(
        oneof = "ResponseKind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 40, 70, 71, 90, 100, 101, 110, 130, 170"
    )]
    pub kind: Option<ResponseKind>,
}

/// What can be answered.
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
    /// Answers an order that was carried out.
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
    /// Answers a [`ChangeSettings`] that only asks.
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

/// An order was carried out.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Done {
    /// Names the operation in the log.
    #[prost(uint64, tag = "1")]
    pub operation: u64,
    /// What was done, one line.
    #[prost(string, tag = "2")]
    pub text: String,
}

/// Why a request was not carried out.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Failure {
    /// The kind, from which the exit code follows.
    #[prost(enumeration = "FailureKind", tag = "1")]
    #[serde(serialize_with = "by_name::<FailureKind, _>")]
    pub kind: i32,
    /// What happened, one line.
    #[prost(string, tag = "2")]
    pub message: String,
    /// What to do about it; may be empty.
    #[prost(string, tag = "3")]
    pub next_action: String,
}

/// Kinds of [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    /// It was tried and did not work.
    Failed = 0,
    /// The request makes no sense here.
    Usage = 1,
    /// The cluster is not in a state to do this.
    Degraded = 2,
    /// Only the owner can do this.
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

/// How well the member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Health {
    /// Nothing to do.
    Ok = 0,
    /// It works, but a further failure may not be survived.
    Degraded = 1,
    /// Nobody speaks for the common address.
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

/// What a member is in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Role {
    /// Takes over when the owner fails.
    Standby = 0,
    /// Speaks for the common address.
    Owner = 1,
    /// Asks for votes, or leads without owning yet.
    Candidate = 2,
    /// Does not answer.
    Unreachable = 3,
    /// Waits out the longest lease after its start, before it votes.
    Quarantined = 4,
    /// Votes and never owns.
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

/// Something is wrong, and what to do about it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Problem {
    /// What is wrong.
    #[prost(string, tag = "1")]
    pub what: String,
    /// The next action.
    #[prost(string, tag = "2")]
    pub next_action: String,
}

/// One ownership of the common address.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Ownership {
    /// The owner.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Its boot counter.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The Raft term in which it took the address.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Since when, as this member saw it, Unix milliseconds.
    #[prost(uint64, tag = "4")]
    pub since_unix_ms: u64,
}

/// A member as another one sees it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct MemberInfo {
    /// Its number.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Its address for replication.
    #[prost(string, tag = "2")]
    pub address: String,
    /// What it is.
    #[prost(enumeration = "Role", tag = "3")]
    #[serde(serialize_with = "by_name::<Role, _>")]
    pub role: i32,
    /// Whether this is the member that answers.
    #[prost(bool, tag = "4")]
    pub this: bool,
    /// How far its log is known to agree with the leader's; only the leader knows.
    #[prost(uint64, optional, tag = "5")]
    pub matched_index: Option<u64>,
    /// Whether connections to it stand.
    #[prost(bool, tag = "6")]
    pub connected: bool,
    /// Whether it could serve, by its own account: `fit`, or what is in the way; empty when it has
    /// not been heard lately.
    #[prost(string, tag = "20")]
    pub fitness: String,
    /// Whether it votes and never owns.
    #[prost(bool, tag = "50")]
    pub witness: bool,
    /// The release of its program; empty while this member has not heard it.
    #[prost(string, tag = "51")]
    pub release: String,
    /// What its program can read and write; 0 while this member has not heard it.
    #[prost(uint32, tag = "52")]
    pub level: u32,
    /// "voter", "learner" or "leaving".
    #[prost(string, tag = "53")]
    pub standing: String,
    /// The usual round trip from the member that answers, microseconds; absent while it gets no answer.
    #[prost(uint64, optional, tag = "60")]
    pub round_trip_us: Option<u64>,
    /// Days for which its certificate is valid, less than 0 when it has ended; known of who is connected.
    #[prost(int64, optional, tag = "64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_days: Option<i64>,
    /// The ways to it that have failed, from 1, where there are two; the other one serves.
    #[prost(uint32, repeated, tag = "65")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_ways: Vec<u32>,
    /// Child SAs that it has yet to make ready before it could serve; absent when there are none.
    #[prost(uint64, optional, tag = "66")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unready_sas: Option<u64>,
    /// The destinations that have never answered this member's health probes: a whole network (`outside`, `inside`), or
    /// only the hosts on a network (`gateway`, `targets`).
    #[prost(string, repeated, tag = "67")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unverified: Vec<String>,
    /// Whether its guardian is connected to the member that answers; absent when that member cannot know.
    #[prost(bool, optional, tag = "150")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guardian_connected: Option<bool>,
    /// The reason why its guardian would not report a crash. Only the member itself knows it.
    #[prost(message, optional, tag = "151")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guardian_problem: Option<Problem>,
}

/// Connections from or to members that were refused, under a name.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Refusal {
    /// Why.
    #[prost(string, tag = "1")]
    pub reason: String,
    /// How often since the start.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// What to do about it, where the reason does not say all.
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next_action: String,
}

/// The cluster as one member sees it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct ClusterStatus {
    /// The member that answers.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Its boot counter.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The Raft term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The leader of that term.
    #[prost(uint64, optional, tag = "4")]
    pub leader: Option<u64>,
    /// Highest committed index known here.
    #[prost(uint64, tag = "5")]
    pub commit_index: u64,
    /// Highest index applied here.
    #[prost(uint64, tag = "6")]
    pub applied_index: u64,
    /// Every member.
    #[prost(message, repeated, tag = "7")]
    pub members: Vec<MemberInfo>,
    /// The owner.
    #[prost(message, optional, tag = "8")]
    pub owner: Option<Ownership>,
    /// Equal on members with equal applied index; shows that they agree.
    #[prost(string, tag = "9")]
    pub state_hash: String,
    /// Refused connections, by reason.
    #[prost(message, repeated, tag = "10")]
    pub refusals: Vec<Refusal>,
    /// What every member can read and write.
    #[prost(uint32, tag = "50")]
    pub level: u32,
    /// How far the change of the members is; empty when none is under way.
    #[prost(string, tag = "51")]
    pub change: String,
    /// Ids that were removed and are not used again.
    #[prost(uint64, repeated, tag = "52")]
    pub retired: Vec<u64>,
    /// How often a survivor was made the whole cluster.
    #[prost(uint64, tag = "53")]
    pub generation: u64,
    /// Whether a preferred member gets the address back: `never`, `idle` or `now`.
    #[prost(string, tag = "20")]
    pub takeback: String,
    /// A member gets it back only after it has been fit for so long.
    #[prost(uint64, tag = "21")]
    pub hold_down_ms: u64,
    /// The members, the one that should own first.
    #[prost(uint64, repeated, tag = "22")]
    pub preference: Vec<u64>,
    /// How many of the others could take the common address over at once; only the leader knows.
    #[prost(uint32, optional, tag = "23")]
    pub successors_ready: Option<u32>,
    /// Days for which every authority that this member trusts is valid, less than 0 when one has ended.
    #[prost(int64, optional, tag = "64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authority_days: Option<i64>,
    /// Members and targets whose certificate is of another authority than this member's newest one: they are left out
    /// once that is the only one.
    #[prost(string, repeated, tag = "65")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub of_former_authority: Vec<String>,
    /// The level that waits for [`Finalize`], where one does.
    #[prost(uint32, optional, tag = "160")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level_held_back: Option<u32>,
    /// What comes with that level.
    #[prost(string, repeated, tag = "161")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held_back: Vec<String>,
}

/// One flow and where it goes.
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
    /// Since the last packet, milliseconds.
    #[prost(uint64, tag = "5")]
    pub idle_ms: u64,
    /// The worker that carries it.
    #[prost(uint32, tag = "6")]
    pub worker: u32,
    /// "local" when its target is on the member's own host, so that it never uses the inside
    /// network; else "distributed".
    #[prost(string, tag = "60")]
    pub way: String,
}

/// A page of the flows of this member.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct FlowList {
    /// The flows.
    #[prost(message, repeated, tag = "1")]
    pub flows: Vec<Flow>,
    /// Whether there are more.
    #[prost(bool, tag = "2")]
    pub truncated: bool,
    /// Workers that did not answer in time: their flows, or some of them, are missing.
    #[prost(uint32, repeated, tag = "3")]
    pub silent_workers: Vec<u32>,
    /// What to ask for the next page, when there is one and more are wanted.
    #[prost(message, optional, tag = "4")]
    #[serde(skip)]
    pub next: Option<FlowListRequest>,
    /// How many flows there are; known with the last page, and not by members of earlier releases.
    #[prost(uint64, optional, tag = "5")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows_total: Option<u64>,
}

/// One target.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Target {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its address.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Its share of new flows, relative to the others'.
    #[prost(uint32, tag = "3")]
    pub weight: u32,
    /// Whether it gets no new flows.
    #[prost(bool, tag = "4")]
    pub draining: bool,
    /// Its MAC address; empty while it has not answered.
    #[prost(string, tag = "5")]
    pub mac: String,
    /// "clear" or "marked".
    #[prost(string, tag = "60")]
    pub delivery: String,
    /// Whether it knows who owns the common address: "absent" (it runs no holdfast-target),
    /// "standby" (this member has nothing to tell), "pending", "acknowledged" or "refused".
    #[prost(string, tag = "61")]
    pub notice: String,
    /// The epoch it acknowledged, or the later one it knows when it refused.
    #[prost(uint64, optional, tag = "62")]
    pub epoch: Option<u64>,
    /// How long it has not acknowledged, milliseconds.
    #[prost(uint64, optional, tag = "63")]
    pub waiting_ms: Option<u64>,
    /// How often it was told without acknowledging.
    #[prost(uint32, optional, tag = "64")]
    pub attempts: Option<u32>,
    /// Whether its services answer, when it said so lately.
    #[prost(bool, optional, tag = "65")]
    pub healthy: Option<bool>,
    /// How busy it is, when it said so lately.
    #[prost(uint32, optional, tag = "66")]
    pub load_percent: Option<u32>,
    /// TCP sockets it has in use, when it said so lately.
    #[prost(uint64, optional, tag = "67")]
    pub sockets: Option<u64>,
    /// Connections it was given by this owner.
    #[prost(uint64, tag = "68")]
    pub connections: u64,
    /// Marked packets it refused.
    #[prost(uint64, optional, tag = "69")]
    pub marks_refused: Option<u64>,
    /// Packets it dropped because they should have come marked.
    #[prost(uint64, optional, tag = "600")]
    pub clear_dropped: Option<u64>,
    /// Notices it refused as stale, of whomever.
    #[prost(uint64, optional, tag = "601")]
    pub notices_refused: Option<u64>,
    /// Whether it gets new connections, by its own account.
    #[prost(bool, tag = "602")]
    pub open: bool,
    /// The member on whose host it is, if it is one's.
    #[prost(uint64, optional, tag = "603")]
    pub member: Option<u64>,
    /// Seconds until the deadline of its drain, if the drain has one; 0 once the deadline has passed.
    #[prost(uint64, optional, tag = "120")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_deadline_s: Option<u64>,
}

/// Every target.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct TargetList {
    /// The targets, in the order of the configuration.
    #[prost(message, repeated, tag = "1")]
    pub targets: Vec<Target>,
}

/// One reason packets were dropped for.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct DropReason {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Packets.
    #[prost(uint64, tag = "2")]
    pub packets: u64,
    /// What it means, one sentence.
    #[prost(string, tag = "3")]
    pub description: String,
}

/// Every reason, also those that never happened; losses at the ports among them.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct DropReasons {
    /// The reasons.
    #[prost(message, repeated, tag = "1")]
    pub reasons: Vec<DropReason>,
}

/// The state of a member and its cluster at a glance.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Status {
    /// Version of the daemon.
    #[prost(string, tag = "1")]
    pub version: String,
    /// How well it is.
    #[prost(enumeration = "Health", tag = "2")]
    #[serde(serialize_with = "by_name::<Health, _>")]
    pub health: i32,
    /// What is wrong, the most urgent first.
    #[prost(message, repeated, tag = "3")]
    pub problems: Vec<Problem>,
    /// The common address.
    #[prost(string, tag = "4")]
    pub common_address: String,
    /// The inside address.
    #[prost(string, tag = "5")]
    pub inside_address: String,
    /// Role of the member that answers.
    #[prost(enumeration = "Role", tag = "6")]
    #[serde(serialize_with = "by_name::<Role, _>")]
    pub role: i32,
    /// What is left of this member's lease in microseconds; 0 without one.
    #[prost(uint64, tag = "7")]
    pub lease_left_us: u64,
    /// The cluster.
    #[prost(message, optional, tag = "8")]
    pub cluster: Option<ClusterStatus>,
    /// Number of IKE SAs.
    #[prost(uint32, tag = "9")]
    pub ike_sas: u32,
    /// The Child SAs, a few hundred at most.
    #[prost(message, repeated, tag = "10")]
    pub child_sas: Vec<ChildSa>,
    /// Every target.
    #[prost(message, repeated, tag = "11")]
    pub targets: Vec<Target>,
    /// Reasons with packets: losses at the ports, then drops by workers, the most frequent first each.
    #[prost(message, repeated, tag = "12")]
    pub drops: Vec<DropReason>,
    /// The member's clock, Unix milliseconds.
    #[prost(uint64, tag = "13")]
    pub now_unix_ms: u64,
    /// The daemon's start, Unix milliseconds.
    #[prost(uint64, tag = "14")]
    pub started_unix_ms: u64,
    /// Whether the outside port has link.
    #[prost(bool, tag = "15")]
    pub outside_up: bool,
    /// Whether the inside port has link.
    #[prost(bool, tag = "16")]
    pub inside_up: bool,
    /// The implementation of AES-GCM in use, as `[dpdk] aead` names it.
    #[prost(string, tag = "17")]
    pub aead: String,
    /// Number of Child SAs.
    #[prost(uint64, tag = "60")]
    pub child_sas_total: u64,
    /// How many of them are ready for a takeover.
    #[prost(uint64, tag = "61")]
    pub child_sas_ready: u64,
    /// Times the log was written and synced, since the start.
    #[prost(uint64, tag = "150")]
    pub disk_writes: u64,
    /// How long all of them took together, microseconds.
    #[prost(uint64, tag = "151")]
    pub disk_writes_us: u64,
    /// Octets that are free on the log's disk.
    #[prost(uint64, tag = "152")]
    pub disk_free_bytes: u64,
    /// Entries of the replicated log that were committed, since the start.
    #[prost(uint64, tag = "153")]
    pub commits: u64,
    /// How long all of them took together since this member had them, microseconds: at the leader, since they were
    /// proposed.
    #[prost(uint64, tag = "154")]
    pub commits_us: u64,
    /// The other common addresses.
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
    fn a_whole_status_survives_the_wire() {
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
    fn a_request_of_a_newer_cli_decodes_to_no_kind() {
        // Field 1000, an empty message.
        let request = Request::decode([0xc2u8, 0x3e, 0x00].as_slice()).unwrap();
        assert_eq!(request.kind, None);
    }
}
