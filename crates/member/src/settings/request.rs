//! Handles operators' requests to change the shared configuration. Any member accepts a request and
//! forwards it to the owner.

use super::change::{Parts, PreparedChange};
use super::{Keeper, Requester, SettingsReply};
use crate::context::{Context, Outputs};
use crate::io::{Discarded, Output};
use crate::limits;
use crate::operator::OperatorReply;
use crate::succession::messages::MemberMessage;
use holdfast_api::{Done, Failure, FailureCode, FailureKind, ListSettings, SETTINGS_PAGE_MAX};
use holdfast_cluster::{
    ChangeMetadata, Command, MemberId, Owner, SettingEdit, SettingMap, Settings, SettingsCommand,
    level,
};
use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Returns whether a configuration setting is an entry of an ordered list, such as a connection or
/// a target.
pub(super) fn is_list_entry(name: &str) -> bool {
    holdfast_options::SettingName::parse(name).is_some_and(|it| it.section.is_list)
}

/// An operator's request to change the cluster-wide configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsRequest {
    /// The configuration change that the operator requested: a replacement, edits or a rollback.
    pub change: RequestedSettings,
    /// A note for the history of configuration changes, such as the author or the purpose.
    pub note: String,
    /// The seconds after which the configuration change is rolled back unless it is confirmed; 0 if
    /// no confirmation is needed.
    pub confirm_within_s: u32,
    /// Whether users whose configuration entries the request changes stay connected.
    pub spares_users: bool,
    /// Whether this is a dry run, which only reports the effects of the configuration change.
    pub is_plan: bool,
    /// The local user who requests the configuration change; empty if that is unknown.
    pub author: String,
    /// The configuration revision that must be the current one, or the change is refused.
    pub if_revision: Option<u64>,
}

impl SettingsRequest {
    /// Creates an unconditional request for a permanent configuration change by an unknown user.
    #[must_use]
    pub const fn new(change: RequestedSettings, note: String) -> Self {
        Self {
            change,
            note,
            confirm_within_s: 0,
            spares_users: false,
            is_plan: false,
            author: String::new(),
            if_revision: None,
        }
    }
}

/// The content of a requested configuration change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedSettings {
    /// Replace the whole cluster-wide configuration.
    Whole(SettingMap),
    /// Set or remove the named settings of the cluster-wide configuration, and keep all others.
    Some(Vec<(String, Option<SecretBytes>)>),
    /// Return to an earlier revision of the configuration.
    BackTo(u64),
    /// Undo one revision, and keep the later ones.
    Revert(u64),
    /// A replacement, edit or rollback of the configuration that [`SettingsRequest::prepared`] has
    /// already converted into edits.
    Prepared(Box<PreparedChange>),
}

/// The operators' configuration requests that were forwarded to the owner, by request number.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    /// The latest requests that other members have forwarded to this one, newest first.
    received: VecDeque<(MemberId, u64)>,
    last: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The incompletely received configuration requests from other members.
    partial: BTreeMap<MemberId, Partial>,
    sending: Option<Sending>,
}

/// A large configuration request whose parts this member is sending to the owner (active node).
#[derive(Debug)]
struct Sending {
    number: u64,
    owner: Owner,
    parts: Parts,
    /// The index of the next part of a large configuration request that is being forwarded, and the
    /// time at which it is sent.
    next: (u32, Nanos),
}

/// An operator's configuration request that was forwarded to the owner (active node).
#[derive(Debug)]
struct Waiting {
    operator: u64,
    owner: Owner,
    /// The revision that the request would make, or `None` for a confirmation.
    revision: Option<u64>,
    until: Nanos,
    /// The active node's answer to a forwarded configuration change, held back until the change is
    /// applied on this member, so that the operator's next request builds on it.
    done: Option<Done>,
    /// A remark that is appended to the answer to the operator if the forwarded configuration
    /// request succeeds.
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
    /// Records a forwarded request, and returns whether it is new. Each of two links delivers a
    /// copy, and the refusal of the second would overtake the success of the first.
    fn is_first_copy(&mut self, from: MemberId, number: u64) -> bool {
        /// The number of requests that are remembered, which outlasts the delay between two links.
        const RECEIVED_MAX: usize = 1_024;
        let is_first = !self.received.contains(&(from, number));
        if is_first {
            self.received.truncate(RECEIVED_MAX - 1);
            self.received.push_front((from, number));
        }
        is_first
    }

    pub(super) fn due(&self) -> Option<Nanos> {
        let partial = self.partial.values().map(|partial| partial.until);
        let sending = self.sending.as_ref().map(|sending| sending.next.1);
        self.waiting.values().map(|waiting| waiting.until).chain(partial).chain(sending).min()
    }

    /// Notes that an operator waits for the active node's answer to a forwarded configuration
    /// request, and returns the request's number.
    fn wait(
        &mut self,
        now: Nanos,
        operator: u64,
        owner: Owner,
        revision: Option<u64>,
        remark: String,
    ) -> u64 {
        // Do not restart from 0 after a restart, or a late answer could be matched to a new
        // request.
        self.last = self.last.saturating_add(1).max(now.0);
        let until = now.plus_ms(limits::SETTINGS_REQUEST_TIMEOUT_MS);
        self.waiting
            .insert(self.last, Waiting { operator, owner, revision, until, done: None, remark });
        self.last
    }

    /// Sends the next part of a large configuration request to the owner (active node), if it is
    /// due.
    pub(super) fn send_part(&mut self, cx: &mut Context, now: Nanos) {
        let Some(mut sending) = self.sending.take_if(|it| it.next.1 <= now) else { return };
        let Sending { number, owner, next: (place, _), .. } = sending;
        // Without one of its parts, the request times out.
        if let Ok(part) = encoded(owner, sending.parts.take()) {
            cx.out.send(owner.member, &MemberMessage::SettingsPart { number, place, part });
        }
        if sending.parts.is_done() {
            return sending.parts.discard(&mut cx.out);
        }
        sending.next = (place.saturating_add(1), now.plus_ms(limits::SETTINGS_PART_PAUSE_MS));
        self.sending = Some(sending);
    }
}

impl Keeper {
    /// Returns the replicated configuration.
    pub(crate) fn reply(&self, cx: &Context) -> SettingsReply {
        let settings = cx.replica.state().settings();
        let of_file = (settings.generation() == 0).then(|| cx.config.file_settings.clone());
        SettingsReply {
            settings: Arc::clone(settings),
            revision: None,
            only: None,
            used: self.used,
            problem: self.problem().map(str::to_owned),
            at_next_start: self.at_next_start().to_vec(),
            of_file: of_file.unwrap_or_default(),
        }
    }

    /// Returns one page of a list of the replicated configuration.
    pub(crate) fn page(&self, cx: &Context, request: &ListSettings) -> SettingsReply {
        let reply = self.reply(cx);
        let all =
            if reply.settings.generation() == 0 { &reply.of_file } else { reply.settings.active() };
        let prefix = format!("{}.", request.list);
        let after = format!("{prefix}{}", request.after);
        let names = all.keys_after(&after).take_while(|name| name.starts_with(&prefix));
        let names =
            names.take((request.limit as usize).clamp(1, SETTINGS_PAGE_MAX)).cloned().collect();
        SettingsReply { only: Some(names), ..reply }
    }

    pub(crate) fn request_change(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: SettingsRequest,
    ) -> Result<(), Failure> {
        let settings = Arc::clone(cx.replica.state().settings());
        let SettingsRequest { change, note, confirm_within_s, spares_users, is_plan, .. } = request;
        let mut change =
            PreparedChange::of(change, &note, confirm_within_s, spares_users, &settings);
        let metadata = ChangeMetadata {
            note,
            unix_s: self.unix_s(cx, now),
            confirm_within_s,
            keep_connected: spares_users,
            is_tracked: false,
            is_rollback: (cx.level() >= level::MACHINE).then_some(change.back_to.is_some()),
            author: author_at(cx, &request.author),
            keeps_trial: change.keeps_trial(),
            file_id: if cx.level() >= level::HISTORY { change.file_id } else { 0 },
        };
        // If this member lags, the owner refuses the change because it names an outdated revision.
        let outcome = check_revision(request.if_revision, &settings).and_then(|()| {
            self.request_prepared(cx, now, operator, &mut change, metadata, is_plan)
        });
        cx.out.push(Output::Discard(Discarded::new("a configuration change", change)));
        outcome
    }

    fn request_prepared(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        change: &mut PreparedChange,
        metadata: ChangeMetadata,
        is_plan: bool,
    ) -> Result<(), Failure> {
        check_changeable(cx, change.is_whole)?;
        let settings = Arc::clone(cx.replica.state().settings());
        let generation = settings.generation();
        if change.base != generation {
            return Err(Failure::temporary(super::OVERTAKEN));
        }
        let edited = change.edited.as_mut().map_err(|failure| failure.clone())?;
        edited.check_size()?;
        edited.check_hashing(settings.active(), metadata.confirm_within_s > 0)?;
        if is_plan {
            let (changes, result) = (std::mem::take(&mut edited.changes), edited.result.clone());
            return self.begin_plan(cx, operator, changes, result, metadata.keep_connected);
        }
        if edited.edits.is_empty() {
            let text =
                format!("nothing to change: revision {generation} already has this configuration");
            let done = Done { operation: generation, text, plan: None };
            cx.out.reply(operator, OperatorReply::Done(done));
            return Ok(());
        }
        let remark = effect_on_trial(&settings, &metadata, change.back_to, cx.level());
        let remark = remark.unwrap_or_default();
        let mut parts =
            Parts::new(generation.saturating_add(1), change.proposed_edits(cx.level())?, metadata);
        if cx.ownership.recorded().is_some() {
            self.begin_change(cx, now, Requester::Operator(operator, remark), parts);
            return Ok(());
        }
        if self.forwarded.sending.is_some() {
            return Err(Failure::temporary("another configuration change is in progress"));
        }
        let first = parts.take();
        if parts.is_done() {
            return self.submit(cx, now, operator, first, remark);
        }
        let owner = leading_owner(cx)?;
        let number = self.forwarded.wait(now, operator, owner, Some(parts.generation), remark);
        let parts = Parts { taken: 0, ..parts };
        self.forwarded.sending = Some(Sending { number, owner, parts, next: (0, now) });
        Ok(())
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
            return Err(Failure::of(FailureCode::NotApplicable, &message, next_action));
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
        if cx.ownership.recorded().is_some() {
            self.execute(cx, now, Requester::Operator(operator, remark), command);
            return Ok(());
        }
        let owner = leading_owner(cx)?;
        let revision = match command {
            SettingsCommand::Propose { generation, .. } => Some(generation),
            _ => None,
        };
        let order = encoded(owner, command)?;
        let number = self.forwarded.wait(now, operator, owner, revision, remark);
        cx.out.send(owner.member, &MemberMessage::SettingsOrder { number, order });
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
                let parts = Parts::new(generation, Arc::new(edits), metadata);
                self.begin_change(cx, now, requester, parts);
            }
            other => self.begin_confirmation(cx, now, requester, other),
        }
    }

    /// Handles an operator's request to change the configuration that another cluster member
    /// forwarded.
    pub(crate) fn on_forwarded(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        from: MemberId,
        number: u64,
        request: &SecretBytes,
    ) {
        if !self.forwarded.is_first_copy(from, number) {
            return;
        }
        let requester = Requester::Member(from, number);
        match Command::decode(request.as_bytes()) {
            Ok(Command::Settings { command, .. }) => self.execute(cx, now, requester, command),
            _ => requester.answer(
                &mut cx.out,
                Err(Failure::try_again(
                    FailureCode::Unavailable,
                    "the owner cannot decode the forwarded configuration change",
                )),
            ),
        }
    }

    /// Handles one part of a large configuration request that another member forwarded.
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
                Err(Failure::try_again(
                    FailureCode::Unavailable,
                    "the owner cannot decode the forwarded configuration change",
                )),
            );
        };
        if place as usize >= limits::SETTINGS_PARTS_MAX {
            return requester.answer(
                &mut cx.out,
                Err(Failure::try_again(
                    FailureCode::Unavailable,
                    "the configuration change is too large to forward to the owner",
                )),
            );
        }
        let partial = &mut self.forwarded.partial;
        if partial.get(&from).is_some_and(|newer| newer.number > number) {
            return;
        }
        // Discard the parts of an earlier request, which will time out at its sender.
        let mut begun = partial.remove(&from);
        if let Some(earlier) = begun.take_if(|it| it.number != number) {
            cx.out.push(Output::Discard(Discarded::new("configuration edits", earlier)));
        }
        let until = now.plus_ms(limits::SETTINGS_REQUEST_TIMEOUT_MS);
        let mut partial =
            begun.unwrap_or(Partial { number, pieces: BTreeMap::new(), last: None, until });
        partial.pieces.insert(place, edits);
        partial.last = if is_last { Some(place) } else { partial.last };
        if partial.last.is_some_and(|last| partial.pieces.len() > last as usize) {
            if !self.forwarded.is_first_copy(from, number) {
                cx.out.push(Output::Discard(Discarded::new("configuration edits", partial)));
                return;
            }
            let edits: Vec<_> = partial.pieces.into_values().flatten().collect();
            self.begin_change(
                cx,
                now,
                requester,
                Parts::new(generation, Arc::new(edits), metadata),
            );
        } else {
            self.forwarded.partial.insert(from, partial);
        }
    }

    /// Handles the owner's answer to a forwarded configuration request.
    pub(crate) fn on_answer(
        &mut self,
        out: &mut Outputs,
        number: u64,
        outcome: Result<Done, Failure>,
    ) {
        let Some(waiting) = self.forwarded.waiting.get_mut(&number) else { return };
        let operator = waiting.operator;
        match outcome {
            Ok(done) => waiting.done = Some(Done { text: done.text + &waiting.remark, ..done }),
            Err(mut failure) => {
                self.forwarded.waiting.remove(&number);
                // Scripts know these exit codes from releases whose answers did not carry the kind.
                if !failure.is_temporary() {
                    failure.set_kind(FailureKind::Failed);
                }
                out.reply(operator, OperatorReply::Refused(failure));
            }
        }
    }

    /// Answers the operators whose forwarded configuration change has been applied on this member,
    /// or whose request has timed out or lost its owner.
    pub(super) fn expire_forwarded(&mut self, cx: &mut Context, now: Nanos) {
        let (settings, present) = (cx.replica.state().settings(), cx.replica.state().owner());
        let (known, is_settled) = (settings.generation(), settings.proposal().is_none());
        let forwarded = &mut self.forwarded;
        if let Some(sending) = forwarded.sending.take_if(|it| Some(it.owner) != present) {
            sending.parts.discard(&mut cx.out);
        }
        for expired in forwarded.partial.extract_if(.., |_, partial| partial.until <= now) {
            cx.out.push(Output::Discard(Discarded::new("configuration edits", expired)));
        }
        let over = forwarded.waiting.extract_if(.., |_, waiting| {
            let is_here = waiting.done.as_ref().is_some_and(|done| done.operation <= known);
            let is_orphaned = waiting.done.is_none() && Some(waiting.owner) != present;
            is_here || is_orphaned || waiting.until <= now
        });
        for (_, Waiting { operator, done, owner, revision, .. }) in over.collect::<Vec<_>>() {
            if let Some(done) = done {
                cx.out.reply(operator, OperatorReply::Done(done));
                continue;
            }
            // The log accepts nothing more from a member that has lost the ownership.
            let is_replaced = present.is_some_and(|it| it.member != owner.member);
            if is_replaced && is_settled && revision.is_some_and(|it| known < it) {
                let message = "nothing has changed: the owner changed before it made the change";
                let failure = Failure::try_again(FailureCode::Unavailable, message);
                cx.out.reply(operator, OperatorReply::Refused(failure));
                continue;
            }
            let next_action = "run `holdfast config log` to see whether the change took effect";
            let message = match present == Some(owner) {
                true => "the owner did not answer in time",
                false => "the owner changed while the configuration change was in progress",
            };
            cx.out.refuse(operator, FailureCode::OutcomeUnknown, message, next_action);
        }
    }
}

/// Returns the author that the history records for a configuration change by `user` on this member.
fn author_at(cx: &Context, user: &str) -> String {
    if user.is_empty() || cx.level() < level::SESSION_LOG {
        return String::new();
    }
    let place = format!(" on member {}", cx.config.id);
    let room = holdfast_cluster::limits::AUTHOR_BYTES_MAX.saturating_sub(place.len());
    format!("{}{place}", &user[..user.floor_char_boundary(room)])
}

/// Checks that the cluster-wide configuration is at the revision that the operator expects.
fn check_revision(expected: Option<u64>, settings: &Settings) -> Result<(), Failure> {
    let current = settings.generation();
    let Some(expected) = expected.filter(|expected| *expected != current) else { return Ok(()) };
    let message = format!(
        "nothing has changed: the configuration is at revision {current}, not at revision {expected}"
    );
    let next_action = "run `holdfast config log` to see the other changes, and start again from the current revision";
    Err(Failure::of(FailureCode::RevisionMismatch, &message, next_action))
}

/// Checks that the cluster-wide configuration can be changed now.
fn check_changeable(cx: &Context, is_whole: bool) -> Result<(), Failure> {
    let refused =
        |message, next_action| Failure::of(FailureCode::ConfigUnavailable, message, next_action);
    if cx.config.is_witness() {
        return Err(refused(
            "a witness does not use the cluster-wide configuration",
            "run the command on a member that is not a witness",
        ));
    }
    if cx.replica.state().is_locked() {
        return Err(refused(
            "this member has not received the log key",
            "run the command on the owner",
        ));
    }
    if cx.level() < level::SETTINGS {
        return Err(refused(
            "the cluster-wide configuration is not available yet: a member runs an older release or has never connected",
            "upgrade and start every member; `holdfast cluster status` shows their releases",
        ));
    }
    let is_first = cx.replica.state().settings().generation() == 0;
    if is_first && !is_whole {
        return Err(refused(
            "there is no cluster-wide configuration yet: the members use their local files, which differ or have not been compared",
            "run `holdfast status` to see the differences, and `holdfast config apply FILE` to give all members the same configuration",
        ));
    }
    Ok(())
}

/// Returns a clause for the operator that describes the effect of a configuration change on a
/// revision that still awaits confirmation, if there is one.
fn effect_on_trial(
    settings: &Settings,
    metadata: &ChangeMetadata,
    back_to: Option<u64>,
    level: u32,
) -> Option<String> {
    let (first, latest) =
        settings.first_on_trial().zip(settings.revision(settings.last_on_trial()?))?;
    let named = |last: u64| match last == first {
        true => format!("revision {first}"),
        false => format!("revisions {first} to {last}"),
    };
    let (all, note) = (named(latest.generation), &latest.metadata.note);
    let extends = metadata.confirm_within_s > 0
        && latest.metadata.confirm_within_s != ChangeMetadata::UNTIL_CONFIRMED
        && level >= level::SAFE_OPERATIONS;
    Some(match back_to {
        _ if metadata.keeps_trial => format!(
            "; this change is permanent, and the trial of {all} still waits for `holdfast config confirm`"
        ),
        _ if extends => format!(
            "; this change extends the trial of {all}: without `holdfast config confirm`, the cluster rolls back to revision {}",
            first.saturating_sub(1)
        ),
        Some(kept) if kept < first => {
            format!("; this change ends the trial of {all}")
        }
        Some(kept) => format!(
            "; this change ends the trial (the wait for `holdfast config confirm`) and confirms {}",
            named(kept)
        ),
        None => format!(
            "; this change ends the trial (the wait for `holdfast config confirm`) and confirms {all} ({note})"
        ),
    })
}

/// Returns the owner (active node), if it is also the Raft leader and can therefore carry out a
/// configuration request.
fn leading_owner(cx: &Context) -> Result<Owner, Failure> {
    let owner = cx.replica.state().owner();
    let leader = owner.filter(|owner| cx.replica.leader() == Some(owner.member));
    leader.ok_or_else(|| {
        Failure::try_again(FailureCode::Unavailable, "the cluster has no owner at the moment")
    })
}

/// Encodes a command that changes the configuration, for a message to the owner (active node).
fn encoded(owner: Owner, command: SettingsCommand) -> Result<SecretBytes, Failure> {
    let bytes = Command::Settings { owner, command }.encode().map_err(|_| {
        Failure::of(
            FailureCode::ConfigTooLarge,
            "an entry of the configuration is too large to replicate",
            "make the configuration smaller; docs/capacity.md lists the limits",
        )
    })?;
    Ok(SecretBytes::new(bytes.to_vec()))
}
