//! Dispatches the operator's commands to the modules that carry them out.
//!
//! Requests and replies are the messages of `holdfast-api`. The exceptions are the replies that the
//! I/O shell must complete, and configuration changes, which it must prepare.

mod agents;
mod bgp;
pub(crate) mod certificates;
mod changes;
mod cluster;
mod connection_list;
mod drains;
mod explain;
mod flow_list;
mod maintenance;
mod peer_list;
mod revoke;
mod route_list;
pub(crate) mod sa_change;
pub(crate) mod sa_list;
mod services;
pub(crate) mod status;
mod store_list;
pub(crate) mod targets;
#[cfg(any(test, feature = "testing"))]
mod testing;
mod tokens;
mod trace;

use crate::context::{Context, Outputs};
use crate::crls::saved_part;
use crate::ike::refused_peers::RefusedPeerReply;
use crate::initiating::InitiatorStatus;
use crate::io::Output;
use crate::member::Member;
use crate::settings::SettingsReply;
use crate::settings::request::SettingsRequest;
use changes::Change;
use explain::PendingExplanation;
use flow_list::FlowPage;
use holdfast_api::{
    CrlList, CrlListRequest, Done, Failure, FailureCode, RequestKind, ResponseKind, ServiceDrain,
    StoreList, TargetDrain, TargetSet,
};
use holdfast_cluster::{Command, InvitationCommand, MemberCommand, MemberId, RevocationCommand};
use holdfast_packet::Nanos;
use sa_change::SaChangeRequest;
use sa_list::{CountedPage, PendingCounters};
use status::{ClusterStatusReply, StatusReply};
use std::collections::BTreeMap;
use targets::TargetReply;

/// A request from an operator to a member.
#[derive(Debug, Clone, PartialEq)]
pub enum OperatorRequest {
    /// An operator's API request as it arrived on the control socket.
    Api(RequestKind),
    /// A change of the cluster-wide configuration, or its preview. The daemon's I/O layer has
    /// replaced the digests in it with the secret keys that they stand for.
    ChangeSettings(Box<SettingsRequest>),
    /// The whole [`crate::Order`] of another member, which `holdfast-control` has authorized.
    Order(Box<holdfast_cluster::SettingsCommand>),
    /// A change of an invitation. The daemon's I/O layer has authenticated the requester.
    Invitation(InvitationCommand),
    /// A new key for the restricted CA. The daemon's I/O layer has authenticated the sponsor.
    AcceptKey(holdfast_cluster::AcceptKey),
    /// A revocation, which the daemon's I/O layer has completed with the time and the keys in use.
    Revoke {
        /// The member or the target to revoke.
        revocation: holdfast_cluster::Revoked,
        /// See [`holdfast_api::Revoke::force`].
        force: bool,
    },
}

impl OperatorRequest {
    /// Creates the request for a switchover to `to`, or to an up-to-date member if `to` is `None`.
    #[must_use]
    pub fn handover(to: Option<MemberId>) -> Self {
        Self::Api(RequestKind::Handover(holdfast_api::Handover { to: to.map(|to| to.0) }))
    }
}

/// The answer to an [`OperatorRequest`].
///
/// The first three variants are complete. The I/O shell completes the others with what only it
/// knows: its connections, its counters, the Unix time and the keys for digests.
#[derive(Debug, Clone, PartialEq)]
pub enum OperatorReply {
    /// The reply that an operator's requested change was made. The operation ID in it is the index
    /// of the change's Raft log entry, the new configuration revision, or the new active node's
    /// epoch.
    Done(Done),
    /// The operator's request was refused, or it failed.
    Refused(Failure),
    /// An API response that is complete, so that the daemon passes it to the operator unchanged.
    Response(ResponseKind),
    /// The reply to `holdfast status`.
    Status(Box<StatusReply>),
    /// The status of Raft replication and of the cluster members.
    ClusterStatus(Box<ClusterStatusReply>),
    /// The status of the load-balancing targets, in ID order.
    TargetList(Vec<TargetReply>),
    /// The IKE peers that the gateway refused, most recent first.
    RefusedPeers(Vec<RefusedPeerReply>),
    /// The connections that the gateway can initiate, or only the connection that was started.
    Initiators(Vec<InitiatorStatus>),
    /// A page of the replicated SA records.
    StoreList {
        /// One page of the list of replicated SA records. The time at which the active node took
        /// over is not filled in yet.
        list: Box<StoreList>,
        /// The time at which this member learned of the current owner.
        owner_since: Option<Nanos>,
    },
    /// The reply that carries the cluster-wide configuration.
    Settings {
        /// The cluster-wide configuration, which contains secret keys.
        reply: Box<SettingsReply>,
        /// Whether the operator asked to see the secret keys in the configuration.
        with_keys: bool,
    },
}

impl Member {
    pub(crate) fn on_operator(&mut self, now: Nanos, id: u64, request: OperatorRequest) {
        let outcome = match request {
            OperatorRequest::Api(request) => self.run_command(now, id, request),
            OperatorRequest::ChangeSettings(change) => {
                self.settings.request_change(&mut self.cx, now, id, *change)
            }
            OperatorRequest::Order(command) => {
                return self.settings.execute(&mut self.cx, now, id, *command);
            }
            OperatorRequest::Revoke { revocation, force } => {
                self.operations.revoke(&mut self.cx, now, id, revocation, force)
            }
            OperatorRequest::AcceptKey(accept) => {
                let command = MemberCommand::Revocation(RevocationCommand::Accept(accept));
                let text = "the key is accepted".to_owned();
                self.operations.propose_for(&mut self.cx, now, id, &Command::Members(command), text)
            }
            OperatorRequest::Invitation(command) => {
                let command = Command::Members(MemberCommand::Invitation(command));
                let text = "the invitation is updated".to_owned();
                self.operations.propose_for(&mut self.cx, now, id, &command, text)
            }
        };
        if let Err(failure) = outcome {
            self.cx.out.reply(id, OperatorReply::Refused(failure));
        }
    }

    /// Answers an operator's command, or starts to carry it out. Unless the command's handler
    /// returns an error, the handler ensures that the request `id` gets exactly one reply, now or
    /// later.
    fn run_command(&mut self, now: Nanos, id: u64, request: RequestKind) -> Result<(), Failure> {
        let (cx, operations) = (&mut self.cx, &mut self.operations);
        let reply = match request {
            RequestKind::Status(_) => OperatorReply::Status(Box::new(self.status(now))),
            RequestKind::ClusterStatus(_) => {
                OperatorReply::ClusterStatus(Box::new(self.cluster_status(now)))
            }
            RequestKind::TargetList(_) => OperatorReply::TargetList(self.judged_targets(now)),
            RequestKind::RefreshCrls(_) => OperatorReply::Done(self.crls.refresh(cx, now)?),
            RequestKind::CrlList(CrlListRequest { part: Some(index) }) => {
                let part = saved_part(cx.replica.state().crls(), index);
                OperatorReply::Response(ResponseKind::CrlList(CrlList { crls: Vec::new(), part }))
            }
            RequestKind::CrlList(_) => {
                cx.require_owner()?;
                let crls = self.crls.replies(cx, now, self.ike.unix_s(now));
                OperatorReply::Response(ResponseKind::CrlList(CrlList { crls, part: None }))
            }
            RequestKind::ServiceList(request) => OperatorReply::Response(
                ResponseKind::ServiceList(self.list_services(now, &request)),
            ),
            RequestKind::RouteList(request) => {
                OperatorReply::Response(ResponseKind::RouteList(self.list_routes(request)?))
            }
            RequestKind::BgpList(request) => {
                OperatorReply::Response(ResponseKind::BgpList(self.list_bgp(now, request)?))
            }
            RequestKind::Recovery(_) => {
                OperatorReply::Response(ResponseKind::Recovery(crate::exposure::recovery(cx)))
            }
            RequestKind::ResetBgp(request) => {
                OperatorReply::Done(self.reset_sessions(now, &request)?)
            }
            RequestKind::Refusals(_) => {
                let mut rows = self.exchanges.refused_peers();
                rows.extend(self.initiator.refusals(cx));
                rows.sort_by_key(|row| std::cmp::Reverse(row.last));
                OperatorReply::RefusedPeers(rows)
            }
            RequestKind::Dials(_) => OperatorReply::Initiators(self.initiator.replies(cx, None)),
            RequestKind::MoreDials(request) => {
                OperatorReply::Initiators(self.initiator.replies(cx, Some(request.after)))
            }
            RequestKind::StoreList(request) => operations.list_records(
                cx,
                self.succession.readiness(cx, now).of_sas(),
                &request,
            )?,
            RequestKind::Settings(request) => {
                let reply = Box::new(self.settings.reply(cx));
                OperatorReply::Settings { reply, with_keys: request.with_keys }
            }
            RequestKind::FindSettings(request) => {
                let (only, revision) = (Some(request.names), request.revision);
                let reply = SettingsReply { only, revision, ..self.settings.reply(cx) };
                OperatorReply::Settings { reply: Box::new(reply), with_keys: false }
            }
            RequestKind::SaList(request) => {
                let readiness = self.succession.readiness(cx, now).of_sas();
                let page =
                    sa_list::page(cx, &self.ike, &self.exchanges, &self.sas, &readiness, &request);
                operations.count_traffic(cx, now, id, CountedPage::Sas(page));
                return Ok(());
            }
            RequestKind::ConnectionList(request) => OperatorReply::Response(
                ResponseKind::ConnectionList(self.list_connections(now, &request)?),
            ),
            RequestKind::PeerList(request) => {
                let page = CountedPage::Peers(self.list_peers(now, request)?);
                self.operations.count_traffic(&mut self.cx, now, id, page);
                return Ok(());
            }
            RequestKind::ChangeSas(request) => {
                let is_ready = self.cx.is_active_owner(now) && self.ike_serves();
                return self.operations.change_sas(&self.cx, now, id, request, is_ready);
            }
            RequestKind::FlowList(request) => {
                return operations.list_flows(cx, &self.tables, now, id, &request);
            }
            RequestKind::Explain(request) => {
                return operations.explain(cx, &self.tables, now, id, &request);
            }
            RequestKind::TargetSet(TargetSet { name, draining, accept }) => {
                let request =
                    ServiceDrain { target: name, draining, accept, ..ServiceDrain::default() };
                return self.drain(now, id, None, &request);
            }
            RequestKind::TargetDrain(TargetDrain { name: target, deadline_s, accept }) => {
                let (service, deadline_s) = (String::new(), Some(deadline_s));
                let request = ServiceDrain { service, target, draining: true, deadline_s, accept };
                return self.drain(now, id, None, &request);
            }
            RequestKind::ServiceDrain(request) => {
                return self.drain(now, id, Some(&request.service), &request);
            }
            RequestKind::ForgetAgent(request) => return self.forget_agent(now, id, &request.name),
            RequestKind::SetMaintenance(request) => return self.set_maintenance(now, id, &request),
            RequestKind::Trace(request) => {
                OperatorReply::Response(ResponseKind::Trace(self.trace(now, &request)?))
            }
            RequestKind::ConnectionSas(request) => {
                let page = CountedPage::Sas(self.sas_of_connection(now, &request.name));
                self.operations.count_traffic(&mut self.cx, now, id, page);
                return Ok(());
            }
            RequestKind::Handover(request) => {
                return self.operator_handover(now, id, request.to.map(MemberId));
            }
            RequestKind::ConfirmSettings(_) => return self.settings.request_confirm(cx, now, id),
            RequestKind::StartConnection(request) => {
                return self.initiator.start_connection(cx, now, id, request.name);
            }
            RequestKind::ChangeMembers(request) => {
                return operations.change_members(cx, now, id, request);
            }
            RequestKind::CancelMemberChange(_) => {
                return operations.cancel_member_change(cx, now, id);
            }
            RequestKind::Finalize(_) => return operations.finalize(cx, now, id),
            RequestKind::ListSettings(request) => {
                let reply = Box::new(self.settings.page(cx, &request));
                OperatorReply::Settings { reply, with_keys: false }
            }
            RequestKind::TokenCheck(_) => OperatorReply::Done(Done::default()),
            RequestKind::TokenList(_) => OperatorReply::Response(ResponseKind::TokenList(
                tokens::list(cx, self.ike.unix_s(now)),
            )),
            RequestKind::CreateToken(request) => {
                return operations.create_token(cx, now, self.ike.unix_s(now), id, request);
            }
            RequestKind::RevokeToken(request) => {
                return operations.revoke_token(cx, now, id, request.name);
            }
            RequestKind::SetListener(request) => {
                return operations.set_listener(cx, now, id, request);
            }
            // The daemon's controller handles these requests itself.
            RequestKind::DropReasons(_)
            | RequestKind::Capture(_)
            | RequestKind::CaptureNext(_)
            | RequestKind::ChangeSettings(_)
            | RequestKind::ReloadSettings(_)
            | RequestKind::ReloadFile(_)
            | RequestKind::CheckSettings(_)
            | RequestKind::Profile(_)
            | RequestKind::TakeCertificates(_)
            | RequestKind::Revoke(_)
            | RequestKind::ServiceReport(_)
            | RequestKind::Events(_)
            | RequestKind::WithToken(_)
            | RequestKind::Listener(_)
            | RequestKind::SetLogLevel(_) => {
                return Err(Failure::invalid("holdfastd does not support this request"));
            }
        };
        self.cx.out.reply(id, reply);
        Ok(())
    }
}

/// The operator requests in progress, and counters for status replies.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    changes: Vec<Change>,
    flow_pages: Vec<FlowPage>,
    explaining: Vec<PendingExplanation>,
    counting: Vec<PendingCounters>,
    sa_changes: Vec<SaChangeRequest>,
    revoking: Vec<revoke::PendingRevocation>,
    /// The number of replicated commands that all members refused, by reason.
    refusals: BTreeMap<&'static str, u64>,
}

impl Operations {
    /// Returns the earliest deadline of the operator requests in progress.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let changes = self.changes.iter().map(|change| change.until);
        let changes = changes.chain(self.revoking.iter().map(|it| it.until));
        let pages = self.flow_pages.iter().map(|page| page.until);
        let explaining = self.explaining.iter().map(|asked| asked.until);
        let counting = self.counting.iter().map(|asked| asked.until);
        changes.chain(pages).chain(explaining).chain(counting).min()
    }

    /// Ends the operator requests that have timed out.
    pub(crate) fn expire(&mut self, cx: &mut Context, now: Nanos) {
        self.expire_flow_pages(cx, now);
        self.expire_explaining(&mut cx.out, now);
        self.expire_counting(&mut cx.out, now);
        self.expire_changes(&mut cx.out, now);
        self.conclude_revocations(cx, now);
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

impl Outputs {
    /// Queues the reply to the operator request `id`.
    pub(crate) fn reply(&mut self, id: u64, reply: OperatorReply) {
        self.push(Output::Operator { id, reply });
    }

    /// Sends a complete response to the operator request `id`.
    pub(crate) fn respond(&mut self, id: u64, response: ResponseKind) {
        self.reply(id, OperatorReply::Response(response));
    }

    /// Refuses the operator request `id`, with a reason and a suggested fix.
    pub(crate) fn refuse(&mut self, id: u64, code: FailureCode, message: &str, next_action: &str) {
        self.reply(id, OperatorReply::Refused(Failure::of(code, message, next_action)));
    }

    /// Reports that an operator's request failed, typically because the owner changed.
    pub(crate) fn refuse_failed(&mut self, operator: u64, code: FailureCode, why: &str) {
        let next_action = "run `holdfast cluster status` to see which member is the owner now";
        self.refuse(operator, code, why, next_action);
    }
}

impl Context {
    /// Fails with an error that refers the operator to the owner (active node), unless this member
    /// is the owner.
    pub(crate) fn require_owner(&self) -> Result<(), Failure> {
        if self.is_owner() { Ok(()) } else { Err(self.not_owner()) }
    }

    fn not_owner(&self) -> Failure {
        let next_action = match self.replica.leader() {
            Some(leader) if leader == self.config.id => {
                "try again when this member has taken over; `holdfast status` shows what it waits for".to_owned()
            }
            Some(owner) => format!("run the command on member {owner}"),
            None => {
                "wait until a leader is elected, then run the command on that member".to_owned()
            }
        };
        let message = "only the owner can run this command, and this member is not the owner";
        Failure::of(FailureCode::NotOwner, message, &next_action)
    }
}
