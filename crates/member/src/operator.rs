//! Operator requests and replies. None of them contains key material.

mod certificates;
pub(crate) mod explain;
pub(crate) mod flow_list;
pub(crate) mod operations;
pub(crate) mod sa_change;
pub(crate) mod sa_list;
pub(crate) mod status;
pub(crate) mod store_list;

use crate::config::SuccessionPolicy;
use crate::dialling::DialReply;
use crate::ike::refused_peers::RefusedPeerReply;
use crate::operator::explain::{ExplainReply, Explaining, FlowName};
use crate::operator::flow_list::{FlowPage, FlowQuery};
use crate::operator::operations::Change;
use crate::operator::sa_change::{SaChange, SaChangeRequest, SaSelection};
use crate::operator::sa_list::{Counting, SaQuery};
use crate::operator::store_list::StoreListReply;
use crate::sas::renewals::Continuity;
use crate::settings::SettingsReply;
use crate::settings::plan::SettingsPlan;
use crate::settings::request::SettingsRequest;
use crate::succession::messages::Fitness;
use crate::{Delivery, NoticeState, TargetReport};
use holdfast_cluster::{Epoch, IkeSpi, Incarnation, MemberId, MemberRecord, Owner, TargetId};
use holdfast_datapath::{FlowInfo, SaInfo};
use holdfast_ike::TakeoverPolicy;
use holdfast_ipsec::{Mode, Spi, TrafficSelector};
use holdfast_packet::{MacAddr, Nanos};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The operator requests in progress, and counters for status replies.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    changes: Vec<Change>,
    flow_pages: Vec<FlowPage>,
    explaining: Vec<Explaining>,
    counting: Vec<Counting>,
    sa_orders: Vec<SaChangeRequest>,
    /// Refused commands by reason.
    refusals: BTreeMap<&'static str, u64>,
}

impl Operations {
    /// Returns the earliest deadline of the requests in progress.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let changes = self.changes.iter().map(|change| change.until);
        let pages = self.flow_pages.iter().map(|page| page.until);
        let explaining = self.explaining.iter().map(|asked| asked.until);
        let counting = self.counting.iter().map(|asked| asked.until);
        let orders = self.sa_orders.iter().map(|order| order.due);
        changes.chain(pages).chain(explaining).chain(counting).chain(orders).min()
    }

    /// Counts a replicated command that all members refused.
    pub(crate) fn count_refusal(&mut self, reason: &'static str) {
        let count = self.refusals.entry(reason).or_insert(0);
        *count = count.saturating_add(1);
    }

    fn refusals(&self) -> Vec<(&'static str, u64)> {
        self.refusals.iter().map(|(name, count)| (*name, *count)).collect()
    }
}

/// A request from an operator to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorRequest {
    /// Get the overall status.
    Status,
    /// List security associations.
    SaList(SaQuery),
    /// Close or rekey SAs. Takes effect as the exchanges with their peers are started.
    ChangeSas {
        /// The action.
        change: SaChange,
        /// The SAs to act on.
        selection: SaSelection,
    },
    /// List flows and their targets, by querying the workers.
    FlowList(FlowQuery),
    /// Explain how the packets of a flow are handled, by querying its worker.
    Explain {
        /// The flow.
        flow: FlowName,
        /// The packet length in bytes, without the Ethernet header; 0 if unspecified.
        length: usize,
    },
    /// List the targets.
    TargetList,
    /// Start or stop draining a target.
    TargetSet {
        /// Its configured name.
        name: String,
        /// True to drain it.
        draining: bool,
    },
    /// Drain a target, and move its remaining flows to other targets at a deadline.
    TargetDrain {
        /// Its configured name.
        name: String,
        /// Seconds from now to the deadline.
        deadline_s: u32,
    },
    /// Get the replication status.
    ClusterStatus,
    /// List the recently refused peers.
    RefusedPeers,
    /// List the connections that the gateway can initiate.
    Dials,
    /// Initiate a connection now. Answered when the connection is up or has failed.
    StartConnection {
        /// Its name.
        name: String,
    },
    /// List the replicated SA records and their owners.
    StoreList {
        /// The common address; `None` for the default.
        address: Option<Ipv4Addr>,
        /// The SAs to list.
        query: SaQuery,
    },
    /// Switch over to another member.
    Handover {
        /// The successor; `None` to choose an up-to-date member.
        to: Option<MemberId>,
    },
    /// Add, remove or replace a member.
    ChangeMembers {
        /// The member to add, with an ID that was never used before.
        add: Option<(MemberId, MemberRecord)>,
        /// The member to remove permanently.
        remove: Option<MemberId>,
    },
    /// Cancel the membership change in progress.
    CancelMemberChange,
    /// Finalize a pending upgrade by raising the cluster's feature level.
    Finalize,
    /// Get the shared configuration.
    Settings {
        /// Whether the code that displays the reply may show secret keys.
        with_keys: bool,
    },
    /// Change the shared configuration, or preview a change.
    ChangeSettings(Box<SettingsRequest>),
    /// Confirm the latest revision, so that it is not rolled back.
    ConfirmSettings,
}

/// The answer to an [`OperatorRequest`].
#[derive(Debug, Clone, PartialEq)]
pub enum OperatorReply {
    /// The reply to [`OperatorRequest::Status`].
    Status(Box<StatusReply>),
    /// The reply to [`OperatorRequest::SaList`].
    SaList(SaListReply),
    /// The reply to [`OperatorRequest::ChangeSas`].
    SasChanging {
        /// The action in progress.
        change: SaChange,
        /// The number of IKE SAs affected.
        ike_sas: usize,
        /// The number of Child SA pairs affected.
        child_sas: usize,
    },
    /// The reply to [`OperatorRequest::FlowList`].
    FlowList(FlowListReply),
    /// The reply to [`OperatorRequest::Explain`].
    Explain(Box<ExplainReply>),
    /// The reply to [`OperatorRequest::TargetList`].
    TargetList(TargetListReply),
    /// The reply to [`OperatorRequest::ClusterStatus`].
    ClusterStatus(Box<ClusterStatusReply>),
    /// The reply to [`OperatorRequest::RefusedPeers`], most recent first.
    RefusedPeers(Vec<RefusedPeerReply>),
    /// The reply to [`OperatorRequest::Dials`], or to [`OperatorRequest::StartConnection`] with
    /// only that connection.
    Dials(Vec<DialReply>),
    /// The reply to [`OperatorRequest::StoreList`].
    StoreList(Box<StoreListReply>),
    /// The reply to [`OperatorRequest::Settings`].
    Settings {
        /// The configuration.
        reply: Box<SettingsReply>,
        /// The value from the request.
        with_keys: bool,
    },
    /// The reply to a dry run of [`OperatorRequest::ChangeSettings`].
    SettingsPlan(Box<SettingsPlan>),
    /// A change was made.
    Done(DoneReply),
    /// A change was not made.
    Refused(RefusedReply),
}

/// A change that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoneReply {
    /// The ID of the change: the index of its log entry, or the epoch of the new ownership.
    pub operation: u64,
    /// A human-readable description of the change.
    pub text: String,
}

/// A change that was not made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedReply {
    /// The kind of refusal.
    pub kind: RefusedKind,
    /// A human-readable reason.
    pub message: String,
    /// The suggested remedy.
    pub next_action: String,
}

/// Kinds of refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedKind {
    /// The request names something that does not exist.
    Usage,
    /// Only the owner can do this; ask there.
    NotOwner {
        /// The member to ask, when one is known.
        owner: Option<MemberId>,
    },
    /// The cluster is not in a state to do this now.
    Degraded,
    /// The operation was attempted and failed.
    Failed,
}

/// A member's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// Ready to take over.
    Standby,
    /// Campaigning, or elected and not yet the owner.
    Candidate,
    /// Owns the common address.
    Owner,
    /// Started so recently that it must not vote yet.
    Quarantined,
    /// Votes and never owns.
    Witness,
}

/// A problem shown in the status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// A description of the problem.
    pub what: String,
    /// The suggested remedy.
    pub next_action: String,
}

/// The overall status, as seen by one member.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusReply {
    /// The member that answers.
    pub member: MemberId,
    /// The member's role.
    pub role: MemberRole,
    /// The end of its lease; `None` without one.
    pub lease_until: Option<Nanos>,
    /// The primary common address.
    pub common: Ipv4Addr,
    /// The other common addresses.
    pub further_commons: Vec<IpAddr>,
    /// The address targets reply to.
    pub inside: Ipv4Addr,
    /// Whether the outside port has a link.
    pub outside_up: bool,
    /// Whether the inside port has a link.
    pub inside_up: bool,
    /// The current problems, worst first.
    pub problems: Vec<Problem>,
    /// The replication status.
    pub cluster: ClusterStatusReply,
    /// How many IKE SAs there are.
    pub ike_sas: usize,
    /// The Child SAs, at most [`crate::limits::STATUS_CHILDREN_MAX`] of them.
    pub child_sas: Vec<ChildSaReply>,
    /// How many Child SAs there are.
    pub child_sas_total: usize,
    /// The number of Child SAs that a successor could adopt.
    pub child_sas_ready: usize,
    /// The targets.
    pub targets: Vec<TargetReply>,
}

/// The status of the replication and the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatusReply {
    /// The policy for choosing the owner among eligible members.
    pub succession: SuccessionPolicy,
    /// The member that answers.
    pub member: MemberId,
    /// Its boot counter.
    pub incarnation: Incarnation,
    /// The Raft term it is in.
    pub term: u64,
    /// The leader in that term, if known.
    pub leader: Option<MemberId>,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied here.
    pub applied_index: u64,
    /// The owner of the common address according to the replicated state.
    pub owner: Option<Owner>,
    /// The time at which this member learned of the current owner.
    pub owner_since: Option<Nanos>,
    /// All members.
    pub members: Vec<MemberReply>,
    /// The number of other members that could take over immediately; known only on the leader.
    pub successors_ready: Option<usize>,
    /// The cluster's feature level, which every member supports.
    pub level: u32,
    /// The feature level that awaits [`OperatorRequest::Finalize`], if any.
    pub level_held_back: Option<u32>,
    /// The number of times that a surviving member was forced to become the whole cluster.
    pub generation: u64,
    /// The progress of the membership change, if there is one.
    pub change: Option<String>,
    /// The permanently removed members.
    pub retired: Vec<MemberId>,
    /// Digest of the replicated state; equal on members with equal applied index.
    pub state_hash: u64,
    /// Refused commands by reason, since the start of this member.
    pub refusals: Vec<(&'static str, u64)>,
}

/// A member's Raft voting status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStanding {
    /// It votes.
    Voter,
    /// It receives the log and does not vote yet.
    Learner,
    /// The member still votes, but is being removed.
    Leaving,
}

/// A member, as seen by the answering member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberReply {
    /// The member's ID.
    pub id: MemberId,
    /// Whether this is the answering member.
    pub this: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Whether the member was heard from recently.
    pub reachable: bool,
    /// The last entry it is known to have; only the leader knows.
    pub matched_index: Option<u64>,
    /// Whether the member is a witness, which votes but never becomes the owner.
    pub witness: bool,
    /// The member's voting status.
    pub standing: MemberStanding,
    /// The member's replication address, if the log records it.
    pub address: Option<String>,
    /// The member's self-reported health; `None` without a recent report.
    pub fitness: Option<Fitness>,
    /// The number of Child SAs that the member has yet to prepare for a failover.
    pub unready_sas: u64,
    /// The member's software release and supported feature level, once reported.
    pub told: Option<(String, u32)>,
    /// The usual round trip to it, in nanoseconds; `None` while it does not answer.
    pub round_trip_ns: Option<u64>,
}

/// A page of the security associations.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SaListReply {
    /// The IKE SAs.
    pub ike_sas: Vec<IkeSaReply>,
    /// The Child SAs.
    pub child_sas: Vec<ChildSaReply>,
    /// How many IKE SAs there are.
    pub ike_sas_total: usize,
    /// How many Child SAs there are.
    pub child_sas_total: usize,
    /// The query for the next page, if there is one.
    pub next: Option<SaQuery>,
}

/// One IKE SA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IkeSaReply {
    /// The initiator's SPI; known where the IKE SA runs, on the owner.
    pub initiator_spi: Option<u64>,
    /// The responder's SPI; known where the IKE SA runs, on the owner.
    pub responder_spi: Option<u64>,
    /// Our SPI, which names it in the cluster.
    pub spi: IkeSpi,
    /// The configured connection.
    pub connection: String,
    /// The peer's address; known on the owner.
    pub peer: Option<SocketAddr>,
    /// The peer's identity; known on the owner.
    pub identity: String,
    /// The state of the IKE SA; known on the owner.
    pub state: String,
    /// Whether a successor could adopt the SA.
    pub takeover: TakeoverReadiness,
    /// The action that a new owner takes for the SA.
    pub policy: TakeoverPolicy,
    /// The peer's most recent refusal, if any; known on the owner.
    pub refused: String,
    /// The addresses assigned to the peer from a pool.
    pub lease: Vec<IpAddr>,
}

/// One pair of Child SAs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildSaReply {
    /// Our SPI, which names the pair.
    pub inbound_spi: Spi,
    /// The peer's SPI.
    pub outbound_spi: Spi,
    /// The IKE SA it belongs to.
    pub ike_spi: IkeSpi,
    /// The configured connection.
    pub connection: String,
    /// The peer's tunnel end.
    pub peer: IpAddr,
    /// A human-readable description of the algorithm, extended sequence numbers and encapsulation.
    pub suite: String,
    /// Tunnel or transport mode.
    pub mode: Mode,
    /// The local traffic selectors.
    pub local: Vec<TrafficSelector>,
    /// The remote traffic selectors.
    pub remote: Vec<TrafficSelector>,
    /// The end of the outbound sequence numbers granted so far.
    pub outbound_granted_end: u64,
    /// Inbound sequence numbers at or below this value are refused.
    pub inbound_floor: u64,
    /// The highest inbound sequence number that may be accepted.
    pub inbound_horizon: u64,
    /// Whether a successor could adopt the SA.
    pub takeover: TakeoverReadiness,
    /// The action that a new owner takes for the SA.
    pub policy: TakeoverPolicy,
    /// The certainty of the inbound sequence numbers since the last failover; known on the owner.
    pub continuity: Option<Continuity>,
    /// The traffic counters since this member became the owner; present only in the owner's SA
    /// list.
    pub traffic: Option<SaInfo>,
}

/// An SA's readiness for a failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeoverReadiness {
    /// Whether a successor could adopt the SA.
    pub ready: bool,
    /// The explanation.
    pub reason: String,
}

/// The targets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetListReply {
    /// The targets in ID order.
    pub targets: Vec<TargetReply>,
}

/// One target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetReply {
    /// The target's ID.
    pub id: TargetId,
    /// Its configured name.
    pub name: String,
    /// Its address on the inside network.
    pub address: IpAddr,
    /// Its configured weight.
    pub weight: u32,
    /// Whether the operator is draining the target.
    pub draining: bool,
    /// Seconds until the deadline of its drain, if the drain has one; 0 once the deadline has
    /// passed.
    pub drain_deadline_s: Option<u64>,
    /// The target's MAC address, if resolved.
    pub mac: Option<MacAddr>,
    /// Whether it answers ARP.
    pub up: bool,
    /// The packet delivery method.
    pub delivery: Delivery,
    /// The member on whose host the target runs, if any.
    pub member: Option<MemberId>,
    /// The state of the owner announcement to the target.
    pub notice: NoticeState,
    /// Whether it should have acknowledged by now.
    pub overdue: bool,
    /// The number of this member's owner announcements that the target refused.
    pub refused: u64,
    /// The target's own health report, if recent.
    pub report: Option<TargetReport>,
    /// The result of this member's health check; `None` if there is no check or no result yet.
    pub serves: Option<bool>,
    /// Whether the target may get new flows, because of its health and acknowledgement or because
    /// the cluster fails open.
    pub open: bool,
    /// The number of flows assigned to the target since this member became the owner; 0 on other
    /// members.
    pub connections: u64,
}

/// A page of flows and their targets.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FlowListReply {
    /// The flows, each with its worker.
    pub flows: Vec<FlowReply>,
    /// The total number of flows, including earlier pages; known on the last page.
    pub total: Option<usize>,
    /// Whether there are more.
    pub truncated: bool,
    /// Workers that did not answer in time.
    pub silent_workers: Vec<u32>,
    /// The query for the next page, if there is one and more flows are wanted.
    pub next: Option<FlowQuery>,
}

/// One flow.
#[derive(Debug, Clone, PartialEq)]
pub struct FlowReply {
    /// The worker it is on.
    pub worker: u32,
    /// The worker's data about the flow.
    pub flow: FlowInfo,
    /// The name of its target, when it is configured.
    pub target: String,
    /// Whether its target is on this member's own host, so that it never uses the inside network.
    pub local: bool,
}

/// Builds the reply to a switchover. The new owner's epoch is the operation ID.
impl From<Owner> for DoneReply {
    fn from(owner: Owner) -> Self {
        let Epoch(epoch) = owner.epoch;
        Self { operation: epoch, text: format!("the common address is owned by {owner}") }
    }
}
