//! Dispatches operator requests, including switchovers, and tracks the changes that await their
//! commit.

use crate::context::{Context, Outputs};
use crate::event::HandoverCause;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::operator::{
    DoneReply, Operations, OperatorReply, OperatorRequest, RefusedKind, RefusedReply,
    TargetListReply,
};
use holdfast_cluster::{Command, MemberId, level};
use holdfast_packet::Nanos;
use holdfast_replica::ProposalId;

/// A change waiting for its commit.
#[derive(Debug)]
pub(super) struct Change {
    operator: u64,
    id: ProposalId,
    text: String,
    pub(super) until: Nanos,
}

impl Outputs {
    /// Queues the reply to the operator request `id`.
    pub(crate) fn reply(&mut self, id: u64, reply: OperatorReply) {
        self.push(Output::Operator { id, reply });
    }

    /// Refuses the operator request `id`, with a reason and a suggested fix.
    pub(crate) fn refuse(&mut self, id: u64, kind: RefusedKind, message: &str, next_action: &str) {
        let (message, next_action) = (message.to_owned(), next_action.to_owned());
        self.reply(id, OperatorReply::Refused(RefusedReply { kind, message, next_action }));
    }

    /// Reports that a request failed, typically because the owner changed.
    pub(crate) fn refuse_failed(&mut self, operator: u64, why: &str) {
        let next_action = "run `holdfast cluster status` to see which member is the owner now";
        self.refuse(operator, RefusedKind::Failed, why, next_action);
    }
}

impl Context {
    /// Refers the operator to the owner.
    pub(crate) fn refuse_not_owner(&mut self, id: u64) {
        let owner = self.replica.leader();
        let next_action = match owner {
            Some(owner) => format!("run the command on member {owner}"),
            None => {
                "wait until a leader is elected, then run the command on that member".to_owned()
            }
        };
        let kind = RefusedKind::NotOwner { owner };
        self.out.refuse(
            id,
            kind,
            "only the owner can run this command, and this member is not the owner",
            &next_action,
        );
    }
}

impl Operations {
    /// Answers once the entry of a change is applied.
    pub(crate) fn await_change(&mut self, now: Nanos, operator: u64, id: ProposalId, text: String) {
        let until = now.plus_ms(limits::OPERATOR_PATIENCE_MS);
        self.changes.push(Change { operator, id, text, until });
    }
}

impl Member {
    pub(crate) fn on_operator(&mut self, now: Nanos, id: u64, request: OperatorRequest) {
        let reply = match request {
            OperatorRequest::Status => OperatorReply::Status(Box::new(self.status(now))),
            OperatorRequest::SaList(query) => return self.list_sas(now, id, query),
            OperatorRequest::ChangeSas { change, selection } => {
                return self.change_sas(now, id, change, selection);
            }
            OperatorRequest::TargetList => {
                OperatorReply::TargetList(TargetListReply { targets: self.target_replies(now) })
            }
            OperatorRequest::ClusterStatus => {
                OperatorReply::ClusterStatus(Box::new(self.cluster_status(now)))
            }
            OperatorRequest::RefusedPeers => {
                OperatorReply::RefusedPeers(self.exchanges.refused_peers())
            }
            OperatorRequest::Dials => OperatorReply::Dials(self.dial_replies()),
            OperatorRequest::StartConnection { name } => {
                return self.start_connection(now, id, name);
            }
            OperatorRequest::StoreList { address, query } => self.store_list(address, query),
            OperatorRequest::FlowList(query) => return self.list_flows(now, id, query),
            OperatorRequest::Explain { flow, length } => {
                return self.explain(now, id, flow, length);
            }
            OperatorRequest::TargetSet { name, draining } => {
                return self.set_target(now, id, &name, draining, None);
            }
            OperatorRequest::TargetDrain { name, deadline_s } => {
                return self.set_target(now, id, &name, true, Some(deadline_s));
            }
            OperatorRequest::Handover { to } => return self.operator_handover(now, id, to),
            OperatorRequest::ChangeMembers { add, remove } => {
                return self.operations.change_members(&mut self.cx, now, id, add, remove);
            }
            OperatorRequest::CancelMemberChange => {
                return self.operations.cancel_member_change(&mut self.cx, now, id);
            }
            OperatorRequest::Finalize => return self.operations.finalize(&mut self.cx, now, id),
            OperatorRequest::Settings { with_keys } => {
                OperatorReply::Settings { reply: Box::new(self.settings_reply()), with_keys }
            }
            OperatorRequest::ChangeSettings(wish) => return self.change_settings(now, id, *wish),
            OperatorRequest::ConfirmSettings => return self.confirm_settings(now, id),
        };
        self.cx.out.reply(id, reply);
    }

    fn set_target(
        &mut self,
        now: Nanos,
        operator: u64,
        name: &str,
        draining: bool,
        deadline_s: Option<u32>,
    ) {
        let Some(target) = self.cx.config.targets().iter().find(|target| target.name == name)
        else {
            let names: Vec<&str> =
                self.cx.config.targets().iter().map(|target| target.name.as_str()).collect();
            let next_action = format!("use one of: {}", names.join(", "));
            let message = format!("there is no target {name:?}");
            return self.cx.out.refuse(operator, RefusedKind::Usage, &message, &next_action);
        };
        let target = target.id;
        if !self.cx.replica.is_leader() {
            return self.cx.refuse_not_owner(operator);
        }
        if deadline_s.is_some() && self.cx.level() < level::SAFE_OPERATIONS {
            let message = format!(
                "a drain deadline needs feature level {}, and the cluster is at feature level {}",
                level::SAFE_OPERATIONS,
                self.cx.level()
            );
            let next_action = "finish the upgrade of all members (see `holdfast cluster status`), or drain without --deadline";
            return self.cx.out.refuse(operator, RefusedKind::Degraded, &message, next_action);
        }
        let command = deadline_s.map_or(Command::SetTarget { target, draining }, |in_s| {
            Command::DrainUntil { target, unix_s: self.ike.unix_s(now).saturating_add(in_s.into()) }
        });
        let had_deadline = self.cx.replica.state().drain_deadline(target).is_some();
        let verb = match deadline_s {
            Some(in_s) => {
                format!("is draining; its remaining flows move to other targets in {in_s} s")
            }
            None if !draining => "accepts new flows".to_owned(),
            None if had_deadline => "is draining; its drain deadline is cancelled".to_owned(),
            None => "is draining".to_owned(),
        };
        let busy = self.operations.changes.len() >= limits::OPERATOR_PENDING_MAX;
        match self.cx.replica.propose(now, &command) {
            Ok(id) if !busy => {
                self.operations.changes.push(Change {
                    operator,
                    id,
                    text: format!("target {name} {verb}"),
                    until: now.plus_ms(limits::OPERATOR_PATIENCE_MS),
                });
            }
            _ => self.cx.out.refuse(
                operator,
                RefusedKind::Degraded,
                "the cluster cannot accept a change right now",
                "try again in a moment",
            ),
        }
    }

    /// Answers the operator who is waiting for the applied entry `id`, if there is one.
    pub(crate) fn operations_applied(&mut self, id: ProposalId, refused: bool) {
        let changes = &mut self.operations.changes;
        let Some(at) = changes.iter().position(|change| change.id == id) else { return };
        let change = changes.swap_remove(at);
        if refused {
            let message = format!("the cluster refused the change \"{}\"", change.text);
            self.cx.out.refuse(
                change.operator,
                RefusedKind::Failed,
                &message,
                "see this member's log for the reason",
            );
        } else {
            let done = DoneReply { operation: id.index, text: change.text };
            self.cx.out.reply(change.operator, OperatorReply::Done(done));
        }
    }

    /// Fails the pending changes when this member stops leading, because their entries may be lost.
    pub(crate) fn operations_role_changed(&mut self, leads: bool) {
        if leads {
            return;
        }
        for change in std::mem::take(&mut self.operations.changes) {
            let message =
                format!("the leader changed before the change \"{}\" was committed", change.text);
            self.cx.out.refuse(
                change.operator,
                RefusedKind::Failed,
                &message,
                "check whether the change took effect; if not, run the command again on the new owner",
            );
        }
    }

    fn operator_handover(&mut self, now: Nanos, operator: u64, to: Option<MemberId>) {
        if !self.cx.is_owner() {
            return self.cx.refuse_not_owner(operator);
        }
        if to == Some(self.cx.config.id) {
            return self.cx.out.refuse(
                operator,
                RefusedKind::Usage,
                "this member is already the owner",
                "name another member",
            );
        }
        if self.succession.is_handing_over() {
            return self.cx.out.refuse(
                operator,
                RefusedKind::Degraded,
                "a switchover is already in progress",
                "wait for the switchover to finish",
            );
        }
        match self.succession.successor(&self.cx, now, to) {
            Ok(to) => self.begin_handover(now, to, HandoverCause::Operator, Some(operator)),
            Err(message) => self.cx.out.refuse(
                operator,
                RefusedKind::Degraded,
                &message,
                "check `holdfast cluster status`, and try again when the standby is connected, up to date and healthy",
            ),
        }
    }

    /// Ends the requests that have timed out.
    pub(crate) fn expire_operations(&mut self, now: Nanos) {
        self.expire_flow_pages(now);
        self.expire_explaining(now);
        self.expire_counting(now);
        let changes = std::mem::take(&mut self.operations.changes);
        let (late, going): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|change| change.until <= now);
        self.operations.changes = going;
        for change in late {
            let message = format!(
                "the change \"{}\" was not committed in time, but may still take effect",
                change.text
            );
            let next_action =
                "run `holdfast cluster status` and check that a majority of members is connected";
            self.cx.out.refuse(change.operator, RefusedKind::Failed, &message, next_action);
        }
    }
}
