//! Handles operators' requests to change the shared configuration. Any member accepts a request and
//! forwards it to the owner.

use super::{Keeper, Requester, SettingsReply, in_parts, too_large};
use crate::context::{Context, Outputs};
use crate::limits;
use crate::operator::OperatorReply;
use crate::succession::messages::MemberMessage;
use holdfast_api::{Done, Failure, FailureKind};
use holdfast_cluster::{
    ChangeMetadata, Command, MemberId, SettingEdit, SettingMap, Settings, SettingsCommand, level,
};
use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The name prefixes of the settings that are entries of ordered lists.
const LISTS: [&str; 8] =
    ["pool.", "credential.", "authority.", "connection.", "user.", "group.", "radius.", "target."];

/// An operator's request to change the shared configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsRequest {
    /// The configuration change that the operator requested: a replacement, edits or a rollback.
    pub change: RequestedSettings,
    /// A note for the history of configuration changes, such as the author or the purpose.
    pub note: String,
    /// The seconds after which the change is rolled back unless it is confirmed; 0 if no
    /// confirmation is needed.
    pub confirm_within_s: u32,
    /// Whether users whose entries are changed stay connected.
    pub spares_users: bool,
    /// Whether this is a dry run, which only reports the effects of the configuration change.
    pub is_plan: bool,
}

/// The content of a requested configuration change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedSettings {
    /// Replace the whole configuration.
    Whole(SettingMap),
    /// Set or remove the named settings, and keep all others.
    Some(Vec<(String, Option<SecretBytes>)>),
    /// Return to an earlier revision of the configuration.
    BackTo(u64),
}

/// The operators' configuration requests that were forwarded to the owner, by request number.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    last: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The incompletely received configuration requests from other members.
    partial: BTreeMap<MemberId, Partial>,
}

/// An operator's request that was forwarded to the owner.
#[derive(Debug)]
struct Waiting {
    operator: u64,
    until: Nanos,
    /// The owner's answer, held back until the change is applied here, so that the operator's next
    /// request builds on it.
    done: Option<Done>,
    /// A remark that is appended to the operator's answer if the request succeeds.
    remark: String,
}

/// The parts of a large configuration request received so far. Each member has at most one such
/// request.
#[derive(Debug)]
struct Partial {
    number: u64,
    /// The parts of a forwarded configuration request, by index, because they may arrive out of
    /// order.
    pieces: BTreeMap<u32, Vec<SettingEdit>>,
    /// The index of the last part of a forwarded configuration request, once it has arrived.
    last: Option<u32>,
    until: Nanos,
}

impl Forwarded {
    pub(super) fn due(&self) -> Option<Nanos> {
        let partial = self.partial.values().map(|partial| partial.until);
        self.waiting.values().map(|waiting| waiting.until).chain(partial).min()
    }
}

impl Keeper {
    /// Returns the replicated configuration.
    pub(crate) fn reply(&self, cx: &Context) -> SettingsReply {
        let settings = cx.replica.state().settings();
        let of_file = (settings.generation() == 0).then(|| cx.config.file_settings.clone());
        SettingsReply {
            settings: std::sync::Arc::clone(settings),
            used: self.used,
            problem: self.problem().map(str::to_owned),
            at_next_start: self.at_next_start().to_vec(),
            of_file: of_file.unwrap_or_default(),
        }
    }

    pub(crate) fn request_change(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: SettingsRequest,
    ) -> Result<(), Failure> {
        let settings = std::sync::Arc::clone(cx.replica.state().settings());
        check_changeable(cx, &request.change)?;
        let edits = match &request.change {
            RequestedSettings::Whole(wanted) => settings.diff_to(wanted),
            RequestedSettings::Some(texts) => {
                settings.edits_for(texts, |name| LISTS.iter().any(|list| name.starts_with(list)))
            }
            RequestedSettings::BackTo(generation) => match settings.rollback_edits(*generation) {
                Some(edits) => edits,
                None => {
                    let message =
                        format!("revision {generation} is not in the configuration history");
                    let next_action = "run `holdfast config log` to see the available revisions";
                    return Err(Failure::new(FailureKind::Usage, &message, next_action));
                }
            },
        };
        let generation = settings.generation();
        let prepared = settings.prepare(&edits, &request.note).map_err(|it| too_large(&it))?;
        if request.is_plan {
            return self.begin_plan(cx, operator, &edits, request.spares_users);
        }
        if edits.is_empty() {
            let text =
                format!("nothing to change: revision {generation} already has this configuration");
            let done = Done { operation: generation, text };
            cx.out.reply(operator, OperatorReply::Done(done));
            return Ok(());
        }
        let remark = effect_on_trial(&settings, &request, cx.level()).unwrap_or_default();
        let occasion = ChangeMetadata {
            note: request.note,
            unix_s: self.unix_s(cx, now),
            confirm_within_s: request.confirm_within_s,
            keep_connected: request.spares_users,
            is_tracked: false,
        };
        let (generation, edits) = (generation.saturating_add(1), prepared);
        let command =
            SettingsCommand::Propose { generation, edits, is_last: true, metadata: occasion };
        self.submit(cx, now, operator, command, remark)
    }

    /// Confirms the latest configuration revision, so that it is not rolled back.
    pub(crate) fn request_confirm(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
    ) -> Result<(), Failure> {
        let settings = cx.replica.state().settings();
        if settings.on_trial_s().is_none() {
            let message =
                format!("revision {} is not waiting for confirmation", settings.generation());
            let next_action = "see `holdfast config log`";
            return Err(Failure::new(FailureKind::Usage, &message, next_action));
        }
        let command = SettingsCommand::Confirm(settings.generation());
        self.submit(cx, now, operator, command, String::new())
    }

    /// Asks the owner, which may be this member, to carry out a configuration request. `remark` is
    /// appended to a positive answer.
    fn submit(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        command: SettingsCommand,
        remark: String,
    ) -> Result<(), Failure> {
        if cx.is_owner() {
            self.execute(cx, now, Requester::Operator(operator, remark), command);
            return Ok(());
        }
        let owner = cx.replica.state().owner();
        let leader = owner.filter(|owner| cx.replica.leader() == Some(owner.member));
        let Some(owner) = leader else {
            return Err(Failure::temporary("the cluster has no owner at the moment"));
        };
        let commands = pieces(command).into_iter();
        let encoded = commands.map(|command| Command::Settings { owner, command }.encode());
        let Ok(pieces) = encoded.collect::<Result<Vec<_>, _>>() else {
            let message = "an entry of the configuration is too large to replicate";
            return Err(Failure::new(
                FailureKind::Usage,
                message,
                "make the configuration smaller; docs/requirements.md lists the limits",
            ));
        };
        let forwarded = &mut self.forwarded;
        // Do not restart from 0 after a restart, or a late answer could be matched to a new
        // request.
        forwarded.last = forwarded.last.saturating_add(1).max(now.0);
        let number = forwarded.last;
        let until = now.plus_ms(limits::SETTINGS_REQUEST_TIMEOUT_MS);
        forwarded.waiting.insert(number, Waiting { operator, until, done: None, remark });
        let is_whole = pieces.len() == 1;
        for (place, bytes) in (0..).zip(pieces) {
            let part = SecretBytes::new(bytes.to_vec());
            let message = if is_whole {
                MemberMessage::SettingsOrder { number, order: part }
            } else {
                MemberMessage::SettingsPart { number, place, part }
            };
            cx.out.send(owner.member, &message);
        }
        Ok(())
    }

    fn execute(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        requester: Requester,
        command: SettingsCommand,
    ) {
        match command {
            SettingsCommand::Propose { generation, edits, metadata, .. } => {
                self.begin_change(cx, now, requester, generation, &edits, metadata);
            }
            other => self.begin_confirmation(cx, now, requester, other),
        }
    }

    /// Handles an operator's request that another member forwarded.
    pub(crate) fn on_forwarded(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
        request: &SecretBytes,
    ) {
        let requester = Requester::Member(from, number);
        match Command::decode(request.as_bytes()) {
            Ok(Command::Settings { command, .. }) => self.execute(cx, now, requester, command),
            _ => requester.answer(
                &mut cx.out,
                Err(Failure::temporary(
                    "the owner cannot decode the forwarded configuration change",
                )),
            ),
        }
    }

    /// Handles one part of a large request that another member forwarded.
    pub(crate) fn on_forwarded_part(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
        place: u32,
        part: &SecretBytes,
    ) {
        let requester = Requester::Member(from, number);
        let Ok(Command::Settings {
            command: SettingsCommand::Propose { generation, edits, is_last, metadata },
            ..
        }) = Command::decode(part.as_bytes())
        else {
            return requester.answer(
                &mut cx.out,
                Err(Failure::temporary(
                    "the owner cannot decode the forwarded configuration change",
                )),
            );
        };
        if place as usize >= limits::SETTINGS_PARTS_MAX {
            return requester.answer(
                &mut cx.out,
                Err(Failure::temporary(
                    "the configuration change is too large to forward to the owner",
                )),
            );
        }
        let partial = &mut self.forwarded.partial;
        if partial.get(&from).is_some_and(|newer| newer.number > number) {
            return;
        }
        // Discard the parts of an earlier request, which will time out at its sender.
        let begun = partial.remove(&from).filter(|it| it.number == number);
        let until = now.plus_ms(limits::SETTINGS_REQUEST_TIMEOUT_MS);
        let mut partial =
            begun.unwrap_or(Partial { number, pieces: BTreeMap::new(), last: None, until });
        partial.pieces.insert(place, edits);
        partial.last = if is_last { Some(place) } else { partial.last };
        if partial.last.is_some_and(|last| partial.pieces.len() > last as usize) {
            let edits: Vec<_> = partial.pieces.into_values().flatten().collect();
            self.begin_change(cx, now, requester, generation, &edits, metadata);
        } else {
            self.forwarded.partial.insert(from, partial);
        }
    }

    /// Handles the owner's answer to a forwarded configuration request.
    pub(crate) fn on_answer(
        &mut self,
        out: &mut Outputs,
        number: u64,
        operation: u64,
        text: String,
        next_action: Option<String>,
    ) {
        let Some(waiting) = self.forwarded.waiting.get_mut(&number) else { return };
        let operator = waiting.operator;
        match next_action {
            None => waiting.done = Some(Done { operation, text: text + &waiting.remark }),
            Some(next_action) => {
                self.forwarded.waiting.remove(&number);
                out.refuse(operator, FailureKind::Failed, &text, &next_action);
            }
        }
    }

    /// Answers the operators whose change has been applied on this member, or whose request has
    /// timed out.
    pub(super) fn expire_forwarded(&mut self, cx: &mut Context, now: Nanos) {
        let known = cx.replica.state().settings().generation();
        let forwarded = &mut self.forwarded;
        forwarded.partial.retain(|_, partial| now < partial.until);
        let over = forwarded.waiting.extract_if(.., |_, waiting| {
            let is_here = waiting.done.as_ref().is_some_and(|done| done.operation <= known);
            is_here || waiting.until <= now
        });
        for (_, Waiting { operator, done, .. }) in over.collect::<Vec<_>>() {
            if let Some(done) = done {
                cx.out.reply(operator, OperatorReply::Done(done));
                continue;
            }
            let next_action = "run `holdfast config log` to see whether the change took effect";
            let message = "the owner did not answer in time";
            cx.out.refuse(operator, FailureKind::Failed, message, next_action);
        }
    }
}

/// Checks that the configuration can be changed now.
fn check_changeable(cx: &Context, change: &RequestedSettings) -> Result<(), Failure> {
    let refused = |message, next_action| Failure::new(FailureKind::Degraded, message, next_action);
    if cx.config.is_witness() {
        return Err(refused(
            "a witness does not use the cluster-wide configuration",
            "run the command on a member that is not a witness",
        ));
    }
    if cx.level() < level::SETTINGS {
        return Err(refused(
            "the cluster-wide configuration is not available yet: a member runs an older release or has never connected",
            "upgrade and start every member; `holdfast cluster status` shows their releases",
        ));
    }
    let is_first = cx.replica.state().settings().generation() == 0;
    if is_first && !matches!(change, RequestedSettings::Whole(_)) {
        return Err(refused(
            "there is no cluster-wide configuration yet: the members use their local files, which differ or have not been compared",
            "run `holdfast status` to see the differences, and `holdfast config apply FILE` to give all members the same configuration",
        ));
    }
    Ok(())
}

/// Returns a clause for the operator that describes the effect of a configuration change on a
/// revision that still awaits confirmation, if there is one.
fn effect_on_trial(settings: &Settings, request: &SettingsRequest, level: u32) -> Option<String> {
    let (first, latest) = settings.first_on_trial().zip(settings.revisions().next_back())?;
    let named = |last: u64| match last == first {
        true => format!("revision {first}"),
        false => format!("revisions {first} to {last}"),
    };
    let (all, note) = (named(latest.generation), &latest.metadata.note);
    let extends = request.confirm_within_s > 0
        && latest.metadata.confirm_within_s != ChangeMetadata::UNTIL_CONFIRMED
        && level >= level::SAFE_OPERATIONS;
    Some(match request.change {
        _ if extends => format!(
            "; this change extends the trial of {all}: without `holdfast config confirm`, the cluster rolls back to revision {}",
            first.saturating_sub(1)
        ),
        RequestedSettings::BackTo(kept) if kept < first => {
            format!("; this change ends the trial of {all}")
        }
        RequestedSettings::BackTo(kept) => format!(
            "; this change ends the trial (the wait for `holdfast config confirm`) and confirms {}",
            named(kept)
        ),
        _ => format!(
            "; this change ends the trial (the wait for `holdfast config confirm`) and confirms {all} ({note})"
        ),
    })
}

/// Splits a configuration command into parts that each fit into one message.
fn pieces(command: SettingsCommand) -> Vec<SettingsCommand> {
    let SettingsCommand::Propose { generation, edits, metadata: occasion, .. } = command else {
        return vec![command];
    };
    let parts = in_parts(edits);
    let last = parts.len().saturating_sub(1);
    let piece = |(place, edits)| {
        let (is_last, occasion) = (place == last, occasion.clone());
        SettingsCommand::Propose { generation, edits, is_last, metadata: occasion }
    };
    parts.into_iter().enumerate().map(piece).collect()
}
