//! Implements `holdfast cluster revoke`. Any full member takes the command and passes it to the
//! leader, so that nobody has to log in to a compromised owner.

use super::cluster::check_majority_without;
use crate::context::Context;
use crate::limits;
use crate::member::Member;
use crate::operator::{Operations, OperatorReply};
use crate::succession::messages::MemberMessage;
use holdfast_api::{Done, Failure, FailureCode};
use holdfast_cluster::{CaHistory, Command, MemberCommand, MemberId, RevocationCommand, Revoked};
use holdfast_packet::Nanos;

/// A revocation whose operator waits until this member has applied it.
#[derive(Debug)]
pub(super) struct PendingRevocation {
    operator: u64,
    revocation: Revoked,
    /// The time of the previous revocation of the same member or target.
    previous: Option<u64>,
    pub(super) until: Nanos,
}

impl Operations {
    pub(super) fn revoke(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        revocation: Revoked,
        force: bool,
    ) -> Result<(), Failure> {
        let leader = cx.replica.leader().filter(|_| !cx.config.is_witness());
        let leader = leader.ok_or_else(|| cx.not_owner())?;
        let previous = revoked_at(cx, &revocation);
        if !force && previous.is_some() && revocation.target.is_none() {
            answer(cx, operator, &revocation);
            return Ok(());
        }
        if !force && !is_known(cx, &revocation) {
            let message = format!("there is no {}", name_of(&revocation));
            let next_action =
                "check the ID or the name; to revoke a certificate that is not in use, add --force";
            return Err(Failure::of(FailureCode::NotFound, &message, next_action));
        }
        if self.revoking.len() >= limits::OPERATOR_PENDING_MAX {
            return Err(Failure::temporary("too many revocations are in progress"));
        }
        if leader == cx.config.id {
            propose(cx, now, leader, revocation.clone())?;
        } else {
            cx.out
                .send(leader, &MemberMessage::Revoke { operator, revocation: revocation.clone() });
        }
        let until = now.plus_ms(limits::OPERATOR_TIMEOUT_MS);
        self.revoking.push(PendingRevocation { operator, revocation, previous, until });
        Ok(())
    }

    /// Passes the leader's refusal of a forwarded revocation to the operator.
    pub(crate) fn on_revoke_refused(&mut self, cx: &mut Context, operator: u64, failure: &Failure) {
        for _ in self.revoking.extract_if(.., |it| it.operator == operator) {
            cx.out.reply(operator, OperatorReply::Refused(failure.clone()));
        }
    }

    /// Answers the operators whose revocations are applied or overdue.
    pub(crate) fn conclude_revocations(&mut self, cx: &mut Context, now: Nanos) {
        self.revoking.retain(|it| {
            if revoked_at(cx, &it.revocation) != it.previous {
                answer(cx, it.operator, &it.revocation);
            } else if it.until <= now {
                let message = "the revocation was not committed in time, but may still take effect";
                let next_action =
                    "run the command again; if the owner is compromised, switch it off first";
                cx.out.refuse(it.operator, FailureCode::OutcomeUnknown, message, next_action);
            } else {
                return true;
            }
            false
        });
    }
}

impl Member {
    /// Proposes a revocation that an operator has requested on the member `from`.
    pub(crate) fn on_revoke(
        &mut self,
        now: Nanos,
        from: MemberId,
        operator: u64,
        revocation: Revoked,
    ) {
        let is_revoked = self.state().revocations().members().any(|member| member == from);
        let outcome = match is_revoked || self.cx.replica.is_witness(from) {
            true => Err(self.cx.not_owner()),
            false => propose(&mut self.cx, now, from, revocation),
        };
        if let Err(failure) = outcome {
            self.cx.out.send(from, &MemberMessage::RevokeRefused { operator, failure });
        }
    }

    /// Proposes to record the CAs in this owner's files. The caller repeats this until the log has
    /// them.
    pub fn record_cas(&mut self, now: Nanos, files: CaHistory) {
        let command = Command::Members(MemberCommand::Revocation(RevocationCommand::Cas(files)));
        let _repeated = self.cx.replica.propose(now, &command);
        self.run_until_idle(now);
    }
}

fn revoked_at(cx: &Context, revocation: &Revoked) -> Option<u64> {
    cx.replica.state().revocations().latest(revocation).map(|it| it.unix_ms)
}

fn is_known(cx: &Context, revocation: &Revoked) -> bool {
    let (membership, id) = (cx.replica.state().membership(), MemberId(revocation.id));
    match &revocation.target {
        Some(name) => cx.config.targets().iter().any(|target| target.name == *name),
        None => membership.record(id).is_some() || membership.is_retired(id),
    }
}

fn name_of(revocation: &Revoked) -> String {
    let member = || format!("member {}", revocation.id);
    revocation.target.as_ref().map_or_else(member, |name| format!("target {name}"))
}

fn answer(cx: &mut Context, operator: u64, revocation: &Revoked) {
    let operation = cx.replica.state().revocations().version;
    let text = format!("the certificate of {} is revoked", name_of(revocation));
    cx.out.reply(operator, OperatorReply::Done(Done { operation, text, plan: None }));
}

fn propose(
    cx: &mut Context,
    now: Nanos,
    from: MemberId,
    revocation: Revoked,
) -> Result<(), Failure> {
    let (membership, id) = (cx.replica.state().membership(), MemberId(revocation.id));
    if revocation.target.is_none() && membership.record(id).is_some() && cx.replica.is_leader() {
        if membership.change().is_some() {
            let message = "another membership change is in progress";
            let next_action = "wait for that change, or end it with `holdfast cluster cancel`";
            return Err(Failure::of(FailureCode::InProgress, message, next_action));
        }
        let next_action = "first start or remove the members that are down, or add another member";
        check_majority_without(cx, id, None)
            .map_err(|failure| Failure { next_action: next_action.to_owned(), ..failure })?;
    }
    if let Some(ca) = &revocation.restricted_ca {
        // The list comes from the operator's member, which may reach fewer members than the leader.
        // The removal may need the revoked member's vote, unless the leader cannot reach it either:
        // a stolen copy that only sends from another address must not block its own revocation.
        let is_needed = |member: MemberId| member != id || from != cx.config.id;
        let mut members =
            cx.replica.status().members.into_iter().filter(|it| it.active).map(|it| it.id);
        if let Some(member) = members.find(|it| is_needed(*it) && !ca.has_key_of(it.0, false)) {
            let message = format!(
                "this member is not connected to member {member}, which would be locked out"
            );
            return Err(Failure::of(
                FailureCode::MembersNotReady,
                &message,
                "run the command on the owner",
            ));
        }
    }
    let command =
        Command::Members(MemberCommand::Revocation(RevocationCommand::Revoke(revocation)));
    cx.replica.propose(now, &command).map(drop).map_err(|error| {
        Failure::try_again(
            FailureCode::Unavailable,
            &format!("the cluster cannot accept a change right now: {error}"),
        )
    })
}
