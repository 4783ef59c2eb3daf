//! Operator requests to change the membership or finalize an upgrade, and the shutdown of a member
//! whose disk fails.

use crate::context::{Context, Outputs};
use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::operator::{Operations, RefusedKind};
use crate::succession::Succession;
use holdfast_cluster::{Command, MemberCommand, MemberId, MemberRecord};
use holdfast_packet::Nanos;
use holdfast_replica::ProposeError;

/// A permanent failure to write the log.
#[derive(Debug)]
pub(crate) struct StorageFailure {
    reason: String,
    /// The time at which this member exits, whether or not it has handed over.
    pub(super) until: Nanos,
}

impl Succession {
    /// Handles a failure to write the log. The member can no longer acknowledge entries, so it is
    /// useless as a follower. An owner hands over first, which needs only the other members' disks.
    pub(crate) fn on_storage_failed(&mut self, out: &mut Outputs, now: Nanos, reason: String) {
        if self.storage_failure.is_some() {
            return;
        }
        out.event(MemberEvent::StorageFailed { reason: reason.clone() });
        self.health.set_storage_failed();
        let until = now.plus_ms(limits::DISK_FAILURE_HANDOVER_MS);
        self.storage_failure = Some(StorageFailure { reason, until });
    }
}

impl Operations {
    /// Starts a membership change. The replica carries out its steps.
    pub(crate) fn change_members(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        add: Option<(MemberId, MemberRecord)>,
        remove: Option<MemberId>,
    ) {
        let text = match (&add, remove) {
            (Some((id, record)), Some(gone)) => {
                format!("member {id} at {} is about to replace member {gone}", record.address)
            }
            (Some((id, record)), None) => {
                format!("member {id} at {} is about to join", record.address)
            }
            (None, Some(gone)) => format!("member {gone} is about to leave"),
            (None, None) => "the membership change neither adds nor removes a member".to_owned(),
        };
        if let Err(message) = refusal_of(cx, add.as_ref().map(|(id, _)| *id), remove) {
            let next_action = "run `holdfast cluster status` to see the members and any membership change in progress";
            return cx.out.refuse(operator, RefusedKind::Usage, &message, next_action);
        }
        let command = Command::Members(MemberCommand::Begin { add, remove });
        self.propose_for(cx, now, operator, &command, text);
    }

    /// Cancels the membership change in progress.
    pub(crate) fn cancel_member_change(&mut self, cx: &mut Context, now: Nanos, operator: u64) {
        let command = Command::Members(MemberCommand::Cancel);
        self.propose_for(
            cx,
            now,
            operator,
            &command,
            "the membership change is cancelled".to_owned(),
        );
    }

    /// Finalizes a pending upgrade by raising the feature level. A rollback to the previous release
    /// is then impossible.
    pub(crate) fn finalize(&mut self, cx: &mut Context, now: Nanos, operator: u64) {
        if let Some(level) = cx.replica.level_held_back() {
            let command = Command::Members(MemberCommand::RaiseLevel(level));
            return self.propose_for(
                cx,
                now,
                operator,
                &command,
                format!("the cluster is now at feature level {level}"),
            );
        }
        let level = cx.level();
        match cx.replica.level_ready() {
            Some(_) => cx.out.refuse(
                operator,
                RefusedKind::Usage,
                &format!("there is no upgrade to finalize: the cluster is at feature level {level}, the highest that all members support"),
                "run `holdfast cluster status` to see each member's release",
            ),
            None => cx.out.refuse(
                operator,
                RefusedKind::Degraded,
                "some members have not reported their feature level",
                "start or remove the missing members first; `holdfast cluster status` lists them",
            ),
        }
    }

    fn propose_for(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        command: &Command,
        text: String,
    ) {
        if !cx.replica.is_leader() {
            return cx.refuse_not_owner(operator);
        }
        match cx.replica.propose(now, command) {
            Ok(id) => self.await_change(now, operator, id, text),
            Err(error @ ProposeError::Level { .. }) => cx.out.refuse(
                operator,
                RefusedKind::Degraded,
                &error.to_string(),
                "upgrade and start every member, then try again",
            ),
            Err(error) => {
                let message = format!("the cluster cannot accept a change right now: {error}");
                cx.out.refuse(operator, RefusedKind::Degraded, &message, "try again in a moment");
            }
        }
    }
}

impl Member {
    /// Halts a member with a failed disk once it is no longer the leader, or its time to hand over
    /// has run out.
    pub(crate) fn end_without_storage(&mut self, now: Nanos) {
        let leads = self.cx.replica.is_leader();
        let Some(failure) =
            self.succession.storage_failure.take_if(|failure| !leads || failure.until <= now)
        else {
            return;
        };
        self.relinquish(now, crate::event::LossCause::Leadership);
        let reason = format!("cannot write the replicated log to disk: {}", failure.reason);
        self.cx.out.push(Output::Halt { reason });
    }
}

/// Checks a membership change in advance for the errors with which the log would refuse it.
fn refusal_of(cx: &Context, add: Option<MemberId>, remove: Option<MemberId>) -> Result<(), String> {
    let membership = cx.replica.state().membership();
    if membership.change().is_some() {
        return Err("another membership change is in progress".to_owned());
    }
    if let Some(id) = add.filter(|id| membership.is_retired(*id)) {
        return Err(format!("member ID {id} was used before; give the new member an unused ID"));
    }
    if let Some(id) = add.filter(|id| cx.replica.configuration().contains(*id)) {
        return Err(format!("member {id} is already in the cluster"));
    }
    if let Some(id) = remove.filter(|id| !cx.replica.configuration().contains(*id)) {
        return Err(format!("there is no member {id}"));
    }
    Ok(())
}

/// Returns a description of the progress of the membership change, if there is one.
pub(crate) fn member_change(cx: &Context) -> Option<String> {
    let change = cx.replica.state().membership().change()?;
    let configuration = cx.replica.configuration();
    let what = match (change.add, change.remove) {
        (Some(add), Some(remove)) => format!("member {add} replaces member {remove}"),
        (Some(add), None) => format!("member {add} joins"),
        (None, Some(remove)) => format!("member {remove} leaves"),
        (None, None) => return None,
    };
    let status = cx.replica.status();
    let behind = change.add.and_then(|id| {
        let progress = status.members.iter().find(|member| member.id == id)?;
        Some((progress.active, status.last.saturating_sub(progress.matched)))
    });
    let step = match change.add {
        _ if configuration.is_joint() => {
            "waiting for a majority of both the previous and the new voting members to commit the membership change".to_owned()
        }
        Some(id) if configuration.voters.contains(&id) => {
            "the new member is a voter".to_owned()
        }
        Some(id) if configuration.learners.contains(&id) => match behind {
            Some((true, entries)) => {
                format!("the new member is catching up (log entries behind: {entries})")
            }
            Some((false, _)) => {
                "waiting for the new member; start it with `join = true`".to_owned()
            }
            None => "the new member is catching up".to_owned(),
        },
        Some(_) => "the change is about to be replicated".to_owned(),
        None if change.remove == Some(cx.config.id) && cx.replica.is_leader() => {
            "waiting for a switchover to another member".to_owned()
        }
        None => "the change is about to be replicated".to_owned(),
    };
    Some(format!("{what}: {step}"))
}
