//! Implements `holdfast switchover`, and the commands of `holdfast cluster` that change the
//! membership or finalize an upgrade.

use crate::context::Context;
use crate::event::HandoverCause;
use crate::member::Member;
use crate::operator::Operations;
use holdfast_api::{ChangeMembers, Failure, FailureCode};
use holdfast_cluster::{Command, MemberCommand, MemberId, MemberRecord};
use holdfast_packet::Nanos;
use holdfast_replica::{MemberProgress, ProposeError};

impl Member {
    pub(super) fn operator_handover(
        &mut self,
        now: Nanos,
        operator: u64,
        to: Option<MemberId>,
    ) -> Result<(), Failure> {
        self.cx.require_owner()?;
        if to == Some(self.cx.config.id) {
            let message = format!("member {} is already the owner", self.cx.config.id);
            return Err(Failure::of(FailureCode::NotApplicable, &message, "name another member"));
        }
        if self.succession.is_handing_over() {
            let message = "a switchover is already in progress";
            return Err(Failure::of(
                FailureCode::InProgress,
                message,
                "wait for the switchover to finish",
            ));
        }
        let next_action = "check `holdfast cluster status`, and try again when the standby is connected, up to date and healthy";
        let to = self
            .succession
            .successor(&self.cx, now, to)
            .map_err(|message| Failure::of(FailureCode::MembersNotReady, &message, next_action))?;
        self.begin_handover(now, to, HandoverCause::Operator, Some(operator));
        Ok(())
    }
}

impl Operations {
    /// Starts adding, removing or replacing a cluster member. The Raft replica carries out its
    /// steps.
    pub(super) fn change_members(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: ChangeMembers,
    ) -> Result<(), Failure> {
        let add = request
            .add
            .map(|new| (MemberId(new.member), MemberRecord::new(new.address, new.witness)));
        let remove = request.remove.map(MemberId);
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
            return Err(Failure::of(FailureCode::NotApplicable, &message, next_action));
        }
        if let Some(leaving) = remove.filter(|_| !request.force && cx.replica.is_leader()) {
            check_majority_without(cx, leaving, add.as_ref().map(|(_, record)| record))?;
        }
        let command = Command::Members(MemberCommand::Begin { add, remove });
        self.propose_for(cx, now, operator, &command, text)
    }

    /// Cancels the membership change in progress.
    pub(super) fn cancel_member_change(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
    ) -> Result<(), Failure> {
        if cx.replica.is_leader() && cx.replica.state().membership().change().is_none() {
            let message = "no membership change is in progress";
            return Err(Failure::of(
                FailureCode::NoMatch,
                message,
                "run `holdfast cluster status` to see the members",
            ));
        }
        let command = Command::Members(MemberCommand::Cancel);
        let text = "the membership change is cancelled".to_owned();
        self.propose_for(cx, now, operator, &command, text)
    }

    /// Finalizes a pending upgrade by raising the feature level. A rollback to the previous release
    /// is then impossible.
    pub(super) fn finalize(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
    ) -> Result<(), Failure> {
        // No member owns the cluster before the migration, so nothing forwards this request.
        let other_leader = cx.replica.leader().filter(|id| *id != cx.config.id);
        if let Some(leader) = other_leader.filter(|_| cx.replica.is_below_floor()) {
            let message = format!("only the leader, member {leader}, can finalize this upgrade");
            let next_action = format!("run the command on member {leader}");
            return Err(Failure::of(FailureCode::NotApplicable, &message, &next_action));
        }

        if let Some(level) = cx.replica.level_held_back() {
            if let Some(MemberId(id)) = cx.replica.member_on_trial() {
                let message = format!(
                    "the release of member {id} is still on trial, and the member could not rejoin after an automatic rollback"
                );
                let next_action = "wait for the end of the trial; `holdfast system status` on that member shows it";
                return Err(Failure::of(FailureCode::InProgress, &message, next_action));
            }
            let command = Command::Members(MemberCommand::RaiseLevel(level));
            let text = format!("the cluster is now at feature level {level}");
            return self.propose_for(cx, now, operator, &command, text);
        }
        let level = cx.level();
        if cx.replica.level_ready().is_none() {
            let message = "some members are missing, or their releases are too old";
            let next_action = "start, upgrade or remove those members first; `holdfast cluster status` lists them";
            return Err(Failure::of(FailureCode::MembersNotReady, message, next_action));
        }
        let message = format!(
            "there is no upgrade to finalize: the cluster is at feature level {level}, the highest that all members support"
        );
        let next_action = "run `holdfast cluster status` to see each member's release";
        Err(Failure::of(FailureCode::NotApplicable, &message, next_action))
    }

    pub(super) fn propose_for(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        command: &Command,
        text: String,
    ) -> Result<(), Failure> {
        if !cx.replica.is_leader() {
            return Err(cx.not_owner());
        }
        if self.changes.len() >= crate::limits::OPERATOR_PENDING_MAX {
            return Err(Failure::temporary("the cluster cannot accept a change right now"));
        }
        match cx.replica.propose(now, command) {
            Ok(id) => {
                self.await_change(now, operator, id, text);
                Ok(())
            }
            Err(error @ ProposeError::BelowFloor) => Err(Failure::of(
                FailureCode::FeatureLevel,
                &error.to_string(),
                "upgrade and start every member, then try again",
            )),
            Err(error) => {
                let message = format!("the cluster cannot accept a change right now: {error}");
                Err(Failure::try_again(FailureCode::Unavailable, &message))
            }
        }
    }
}

/// Refuses to remove a member that the cluster needs while other members are down, which is what a
/// mistyped ID asks for. A new member counts as connected, because the change waits for it.
pub(super) fn check_majority_without(
    cx: &Context,
    leaving: MemberId,
    joining: Option<&MemberRecord>,
) -> Result<(), Failure> {
    let members = cx.replica.status().members;
    let remaining = members.iter().filter(|member| member.id != leaving);
    let (connected, down): (Vec<&MemberProgress>, Vec<_>) =
        remaining.partition(|member| member.active);
    if joining.is_none_or(|it| it.witness)
        && members.iter().all(|it| it.id == leaving || it.witness)
    {
        let message = format!("member {leaving} is the last member that can be the owner");
        return Err(Failure::of(FailureCode::Refused, &message, "add another member first"));
    }
    let is_up = |id| members.iter().any(|member| member.id == id && member.active);
    // Removing a member that is down leaves the others better off.
    let Some(first_down) = down.first().filter(|_| is_up(leaving)) else { return Ok(()) };
    let up = connected.len().saturating_add(joining.iter().len());
    let can_own = connected.iter().any(|it| !it.witness) || joining.is_some_and(|it| !it.witness);
    let loss = if !can_own {
        "no connected member that can be the owner".to_owned()
    } else if up <= down.len() {
        format!(
            "only {up} of {} members connected, which is not a majority",
            up.saturating_add(down.len())
        )
    } else {
        return Ok(());
    };
    let down: Vec<_> = down.iter().map(|member| format!("member {}", member.id)).collect();
    let message = format!(
        "member {leaving} is running, and removing it would leave {loss} (not connected: {})",
        down.join(", ")
    );
    let next_action = format!(
        "check the ID; first start, replace or remove member {}, or repeat the command with --force",
        first_down.id
    );
    Err(Failure::of(FailureCode::MembersNotReady, &message, &next_action))
}

/// Checks a cluster membership change in advance for the errors with which the Raft log would
/// refuse it.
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
