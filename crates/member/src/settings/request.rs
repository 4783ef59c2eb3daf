//! Handles operators' requests to change the shared configuration. Any member accepts a request and
//! forwards it to the owner.

use super::{Requester, SettingsReply, in_parts, not_now, too_large};
use crate::limits;
use crate::member::Member;
use crate::operator::{DoneReply, OperatorReply, RefusedKind, RefusedReply};
use crate::succession::messages::MemberMessage;
use holdfast_cluster::{
    Command, MemberId, Occasion, SettingEdit, SettingMap, Settings, SettingsCommand, level,
};
use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The name prefixes of the settings that are entries of ordered lists.
const LISTS: [&str; 7] =
    ["pool.", "credential.", "authority.", "connection.", "user.", "radius.", "target."];

/// An operator's request to change the shared configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsRequest {
    /// The requested configuration.
    pub change: RequestedSettings,
    /// A note for the history, such as the author or the purpose.
    pub note: String,
    /// The seconds after which the change is rolled back unless it is confirmed; 0 if no
    /// confirmation is needed.
    pub confirm_within_s: u32,
    /// Whether users whose entries are changed stay connected.
    pub spares_users: bool,
    /// Whether this is a dry run, which only reports the effects.
    pub is_plan: bool,
}

/// The content of a requested configuration change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedSettings {
    /// Replace the whole configuration.
    Whole(SettingMap),
    /// Set or remove the named settings, and keep all others.
    Some(Vec<(String, Option<SecretBytes>)>),
    /// Return to an earlier revision.
    BackTo(u64),
}

/// The requests that were forwarded to the owner, by request number.
#[derive(Debug, Default)]
pub(super) struct Orders {
    last: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The incompletely received requests from other members.
    partial: BTreeMap<MemberId, Partial>,
}

/// An operator's request that was forwarded to the owner.
#[derive(Debug)]
struct Waiting {
    operator: u64,
    until: Nanos,
    /// The owner's answer, held back until the change is applied here, so that the operator's next
    /// request builds on it.
    done: Option<DoneReply>,
    /// A remark that is appended to the operator's answer if the request succeeds.
    remark: String,
}

/// The parts of a large request received so far. Each member has at most one such request.
#[derive(Debug)]
struct Partial {
    number: u64,
    /// The parts by index, because they may arrive out of order.
    pieces: BTreeMap<u32, Vec<SettingEdit>>,
    /// The index of the last part, once it has arrived.
    last: Option<u32>,
    until: Nanos,
}

impl Orders {
    pub(super) fn due(&self) -> Option<Nanos> {
        let partial = self.partial.values().map(|partial| partial.until);
        self.waiting.values().map(|waiting| waiting.until).chain(partial).min()
    }
}

impl Member {
    /// Returns the replicated configuration.
    pub(crate) fn settings_reply(&self) -> SettingsReply {
        let settings = self.cx.replica.state().settings();
        let of_file = (settings.generation() == 0).then(|| self.cx.config.file_settings.clone());
        SettingsReply {
            settings: std::sync::Arc::clone(settings),
            used: self.settings.used(),
            problem: self.settings.problem().map(str::to_owned),
            at_next_start: self.settings.at_next_start().to_vec(),
            of_file: of_file.unwrap_or_default(),
        }
    }

    pub(crate) fn change_settings(&mut self, now: Nanos, operator: u64, wish: SettingsRequest) {
        let settings = std::sync::Arc::clone(self.cx.replica.state().settings());
        if let Err(refused) = self.settings_can_change(&wish.change) {
            return self.cx.out.reply(operator, OperatorReply::Refused(refused));
        }
        let edits = match &wish.change {
            RequestedSettings::Whole(wanted) => settings.towards(wanted),
            RequestedSettings::Some(texts) => {
                settings.with(texts, |name| LISTS.iter().any(|list| name.starts_with(list)))
            }
            RequestedSettings::BackTo(generation) => match settings.back_to(*generation) {
                Some(edits) => edits,
                None => {
                    let message =
                        format!("revision {generation} is not in the configuration history");
                    let next_action = "run `holdfast config log` to see the available revisions";
                    return self.cx.out.refuse(operator, RefusedKind::Usage, &message, next_action);
                }
            },
        };
        let generation = settings.generation();
        let prepared = match settings.prepare(&edits, &wish.note) {
            Ok(prepared) => prepared,
            Err(refusal) => {
                return self.cx.out.reply(operator, OperatorReply::Refused(too_large(&refusal)));
            }
        };
        if wish.is_plan {
            return self.begin_plan(operator, &edits, wish.spares_users);
        }
        if edits.is_empty() {
            let text =
                format!("nothing to change: revision {generation} already has this configuration");
            let done = DoneReply { operation: generation, text };
            return self.cx.out.reply(operator, OperatorReply::Done(done));
        }
        let remark = effect_on_trial(&settings, &wish, self.cx.level()).unwrap_or_default();
        let occasion = Occasion {
            note: wish.note,
            unix_s: self.unix_s(now),
            confirm_within_s: wish.confirm_within_s,
            spares_users: wish.spares_users,
            is_tracked: false,
        };
        let (generation, edits) = (generation.saturating_add(1), prepared);
        let command = SettingsCommand::Propose { generation, edits, is_last: true, occasion };
        self.order_settings(now, operator, command, remark);
    }

    /// Confirms the latest revision, so that it is not rolled back.
    pub(crate) fn confirm_settings(&mut self, now: Nanos, operator: u64) {
        let settings = self.cx.replica.state().settings();
        if settings.on_trial_s().is_none() {
            let message =
                format!("revision {} is not waiting for confirmation", settings.generation());
            let next_action = "see `holdfast config log`";
            return self.cx.out.refuse(operator, RefusedKind::Usage, &message, next_action);
        }
        let command = SettingsCommand::Confirm(settings.generation());
        self.order_settings(now, operator, command, String::new());
    }

    /// Checks that the configuration can be changed now.
    fn settings_can_change(&self, change: &RequestedSettings) -> Result<(), RefusedReply> {
        let refused = |message: &str, next_action: &str| RefusedReply {
            kind: RefusedKind::Degraded,
            message: message.to_owned(),
            next_action: next_action.to_owned(),
        };
        if self.cx.config.is_witness() {
            return Err(refused(
                "a witness does not use the cluster-wide configuration",
                "run the command on a member that is not a witness",
            ));
        }
        if self.cx.level() < level::SETTINGS {
            return Err(refused(
                "the cluster-wide configuration is not available yet: a member runs an older release or has never connected",
                "upgrade and start every member; `holdfast cluster status` shows their releases",
            ));
        }
        let is_first = self.cx.replica.state().settings().generation() == 0;
        if is_first && !matches!(change, RequestedSettings::Whole(_)) {
            return Err(refused(
                "there is no cluster-wide configuration yet: the members use their local files, which differ or have not been compared",
                "run `holdfast status` to see the differences, and `holdfast config apply FILE` to give all members the same configuration",
            ));
        }
        Ok(())
    }

    /// Asks the owner, which may be this member, to take a step. `remark` is appended to a positive
    /// answer.
    fn order_settings(
        &mut self,
        now: Nanos,
        operator: u64,
        command: SettingsCommand,
        remark: String,
    ) {
        if self.cx.is_owner() {
            return self.carry_out_order(now, Requester::Operator(operator, remark), command);
        }
        let owner = self.cx.replica.state().owner();
        let leader = owner.filter(|owner| self.cx.replica.leader() == Some(owner.member));
        let Some(owner) = leader else {
            let refused = not_now("the cluster has no owner at the moment");
            return self.cx.out.reply(operator, OperatorReply::Refused(refused));
        };
        let commands = pieces(command).into_iter();
        let encoded = commands.map(|command| Command::Settings { owner, command }.encode());
        let Ok(pieces) = encoded.collect::<Result<Vec<_>, _>>() else {
            let message = "an entry of the configuration is too large to replicate";
            return self.cx.out.refuse(
                operator,
                RefusedKind::Usage,
                message,
                "make the configuration smaller; docs/requirements.md lists the limits",
            );
        };
        let orders = &mut self.settings.orders;
        // Do not restart from 0 after a restart, or a late answer could be matched to a new
        // request.
        orders.last = orders.last.saturating_add(1).max(now.0);
        let number = orders.last;
        let until = now.plus_ms(limits::SETTINGS_ORDER_MS);
        orders.waiting.insert(number, Waiting { operator, until, done: None, remark });
        let is_whole = pieces.len() == 1;
        for (place, bytes) in (0..).zip(pieces) {
            let part = SecretBytes::new(bytes.to_vec());
            let message = if is_whole {
                MemberMessage::SettingsOrder { number, order: part }
            } else {
                MemberMessage::SettingsPart { number, place, part }
            };
            self.cx.out.send(owner.member, &message);
        }
    }

    fn carry_out_order(&mut self, now: Nanos, requester: Requester, command: SettingsCommand) {
        match command {
            SettingsCommand::Propose { generation, edits, occasion, .. } => {
                self.begin_settings_change(now, requester, generation, &edits, occasion);
            }
            other => self.begin_settings_step(now, requester, other),
        }
    }

    /// Handles an operator's request that another member forwarded.
    pub(crate) fn on_settings_order(
        &mut self,
        now: Nanos,
        from: MemberId,
        (number, order): (u64, &SecretBytes),
    ) {
        let requester = Requester::Member(from, number);
        match Command::decode(order.as_bytes()) {
            Ok(Command::Settings { command, .. }) => self.carry_out_order(now, requester, command),
            _ => self.answer_requester(
                requester,
                Err(not_now("the owner cannot decode the forwarded configuration change")),
            ),
        }
    }

    /// Handles one part of a large request that another member forwarded.
    pub(crate) fn on_settings_part(
        &mut self,
        now: Nanos,
        from: MemberId,
        (number, place): (u64, u32),
        part: &SecretBytes,
    ) {
        let requester = Requester::Member(from, number);
        let Ok(Command::Settings {
            command: SettingsCommand::Propose { generation, edits, is_last, occasion },
            ..
        }) = Command::decode(part.as_bytes())
        else {
            return self.answer_requester(
                requester,
                Err(not_now("the owner cannot decode the forwarded configuration change")),
            );
        };
        if place as usize >= limits::SETTINGS_PARTS_MAX {
            return self.answer_requester(
                requester,
                Err(not_now("the configuration change is too large to forward to the owner")),
            );
        }
        let partial = &mut self.settings.orders.partial;
        if partial.get(&from).is_some_and(|newer| newer.number > number) {
            return;
        }
        // Discard the parts of an earlier request, which will time out at its sender.
        let begun = partial.remove(&from).filter(|it| it.number == number);
        let until = now.plus_ms(limits::SETTINGS_ORDER_MS);
        let mut partial =
            begun.unwrap_or(Partial { number, pieces: BTreeMap::new(), last: None, until });
        partial.pieces.insert(place, edits);
        partial.last = if is_last { Some(place) } else { partial.last };
        if partial.last.is_some_and(|last| partial.pieces.len() > last as usize) {
            let edits: Vec<_> = partial.pieces.into_values().flatten().collect();
            self.begin_settings_change(now, requester, generation, &edits, occasion);
        } else {
            self.settings.orders.partial.insert(from, partial);
        }
    }

    pub(super) fn answer_order(
        &mut self,
        to: MemberId,
        number: u64,
        outcome: Result<DoneReply, RefusedReply>,
    ) {
        let answer = match outcome {
            Ok(done) => MemberMessage::SettingsAnswer {
                number,
                operation: done.operation,
                text: done.text,
                next_action: None,
            },
            Err(refused) => MemberMessage::SettingsAnswer {
                number,
                operation: 0,
                text: refused.message,
                next_action: Some(refused.next_action),
            },
        };
        self.cx.out.send(to, &answer);
    }

    /// Handles the owner's answer to a forwarded request.
    pub(crate) fn on_settings_answer(
        &mut self,
        number: u64,
        (operation, text): (u64, String),
        next_action: Option<String>,
    ) {
        let Some(waiting) = self.settings.orders.waiting.get_mut(&number) else { return };
        let operator = waiting.operator;
        match next_action {
            None => waiting.done = Some(DoneReply { operation, text: text + &waiting.remark }),
            Some(next_action) => {
                self.settings.orders.waiting.remove(&number);
                self.cx.out.refuse(operator, RefusedKind::Failed, &text, &next_action);
            }
        }
    }

    /// Answers the operators whose change has been applied on this member, or whose request has
    /// timed out.
    pub(super) fn expire_orders(&mut self, now: Nanos) {
        let known = self.cx.replica.state().settings().generation();
        let orders = &mut self.settings.orders;
        orders.partial.retain(|_, partial| now < partial.until);
        let over = orders.waiting.extract_if(.., |_, waiting| {
            let is_here = waiting.done.as_ref().is_some_and(|done| done.operation <= known);
            is_here || waiting.until <= now
        });
        for (_, Waiting { operator, done, .. }) in over.collect::<Vec<_>>() {
            if let Some(done) = done {
                self.cx.out.reply(operator, OperatorReply::Done(done));
                continue;
            }
            let next_action = "run `holdfast config log` to see whether the change took effect";
            let message = "the owner did not answer in time";
            self.cx.out.refuse(operator, RefusedKind::Failed, message, next_action);
        }
    }

    /// Returns the Unix time in seconds, extrapolated from the clock at startup.
    pub(crate) fn unix_s(&self, now: Nanos) -> u64 {
        self.cx.config.epoch_floor.saturating_add(now.ms_since(self.settings.started) / 1_000)
    }
}

/// Returns a clause for the operator that describes the effect of a change on the running trial, if
/// there is one.
fn effect_on_trial(settings: &Settings, wish: &SettingsRequest, level: u32) -> Option<String> {
    let (first, latest) = settings.first_on_trial().zip(settings.revisions().next_back())?;
    let named = |last: u64| match last == first {
        true => format!("revision {first}"),
        false => format!("revisions {first} to {last}"),
    };
    let (all, note) = (named(latest.generation), &latest.occasion.note);
    let extends = wish.confirm_within_s > 0
        && latest.occasion.confirm_within_s != Occasion::UNTIL_CONFIRMED
        && level >= level::SAFE_OPERATIONS;
    Some(match wish.change {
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

/// Splits a command into parts that each fit into one message.
fn pieces(command: SettingsCommand) -> Vec<SettingsCommand> {
    let SettingsCommand::Propose { generation, edits, occasion, .. } = command else {
        return vec![command];
    };
    let parts = in_parts(edits);
    let last = parts.len().saturating_sub(1);
    let piece = |(place, edits)| {
        let (is_last, occasion) = (place == last, occasion.clone());
        SettingsCommand::Propose { generation, edits, is_last, occasion }
    };
    parts.into_iter().enumerate().map(piece).collect()
}
