//! Handles operators' requests to change the shared configuration. Any member accepts a request, and a
//! standby turns it into an [`Order`], which `holdfast-control` takes to the owner.

use super::change::{Parts, PreparedChange};
use super::{Keeper, Requester, SettingsReply};
use crate::context::Context;
use crate::io::{Discarded, Output};
use crate::operator::OperatorReply;
use holdfast_api::{Done, Failure, FailureCode, ListSettings, SETTINGS_PAGE_MAX};
use holdfast_cluster::{ChangeMetadata, Command, Owner, SettingMap, Settings, SettingsCommand};
use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;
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

/// A change of the configuration that a standby has prepared for the owner, or a confirmation.
#[derive(Debug)]
pub struct Order {
    /// The owner that is to carry the order out.
    pub owner: Owner,
    /// The remark that is appended to a positive answer.
    pub remark: String,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Change(Parts),
    /// The confirmation of this revision.
    Confirmation(u64),
}

impl Order {
    /// Returns the revision that the order would make, or `None` for a confirmation.
    #[must_use]
    pub const fn revision(&self) -> Option<u64> {
        if let Content::Change(parts) = &self.content { Some(parts.generation) } else { None }
    }

    /// Returns the next part as an encoded log command.
    ///
    /// # Errors
    /// Fails if one setting is too large for a log entry.
    pub fn take_part(&mut self) -> Result<Vec<u8>, Failure> {
        let command = match &mut self.content {
            Content::Change(parts) => parts.take(),
            Content::Confirmation(revision) => SettingsCommand::Confirm(*revision),
        };
        let bytes = Command::Settings { owner: self.owner, command }.encode().map_err(|_| {
            Failure::of(
                FailureCode::ConfigTooLarge,
                "an entry of the configuration is too large to replicate",
                "make the configuration smaller; docs/capacity.md lists the limits",
            )
        })?;
        Ok(bytes.to_vec())
    }

    /// Returns whether the part that was taken last is the final one.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        match &self.content {
            Content::Change(parts) => parts.is_done(),
            Content::Confirmation(_) => true,
        }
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
            is_rollback: Some(change.back_to.is_some()),
            author: author_at(cx, &request.author),
            keeps_trial: change.keeps_trial(),
            file_id: change.file_id,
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
            self.begin_plan(cx, operator, changes, result, metadata.keep_connected)?;

            // Only the owner's disk decides, and no other member knows its room.
            if let Some(room) = &self.disk_room
                && cx.ownership.recorded().is_some()
                && let Some(shortage) = room.shortage(settings.active(), &edited.edits)
            {
                self.plans.add_finding(operator, shortage);
            }
            return Ok(());
        }
        if edited.edits.is_empty() {
            let text =
                format!("nothing to change: revision {generation} already has this configuration");
            let done = Done { operation: generation, text, plan: None };
            cx.out.reply(operator, OperatorReply::Done(done));
            return Ok(());
        }
        let remark = effect_on_trial(&settings, &metadata, change.back_to);
        let remark = remark.unwrap_or_default();
        let parts =
            Parts::new(generation.saturating_add(1), change.proposed_edits(cx.level())?, metadata);
        self.submit(cx, now, operator, Content::Change(parts), remark)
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
        refuse_witness(cx)?;
        let confirmation = Content::Confirmation(settings.generation());
        self.submit(cx, now, operator, confirmation, String::new())
    }

    /// Asks the owner, which may be this member, to carry out a configuration request. `remark` is
    /// appended to a positive answer.
    fn submit(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        content: Content,
        remark: String,
    ) -> Result<(), Failure> {
        if cx.ownership.recorded().is_none() {
            let order = Box::new(Order { owner: leading_owner(cx)?, remark, content });
            cx.out.push(Output::Forward { id: operator, order });
            return Ok(());
        }

        let requester = Requester::Operator(operator, remark);
        match content {
            Content::Change(parts) => self.begin_change(cx, now, requester, parts),
            Content::Confirmation(revision) => {
                self.begin_confirmation(cx, now, requester, SettingsCommand::Confirm(revision))
            }
        }
        Ok(())
    }

    /// Carries out the order of another member, or refuses it if this member is not the owner.
    pub(crate) fn execute(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        command: SettingsCommand,
    ) {
        let requester = Requester::Operator(operator, String::new());
        match command {
            SettingsCommand::Propose { generation, edits, metadata, .. } => {
                let parts = Parts::new(generation, Arc::new(edits), metadata);
                self.begin_change(cx, now, requester, parts);
            }
            other => self.begin_confirmation(cx, now, requester, other),
        }
    }
}

/// Returns the author that the history records for a configuration change by `user` on this member.
fn author_at(cx: &Context, user: &str) -> String {
    if user.is_empty() {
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

/// Refuses a request on a witness, from which the owner accepts no order.
fn refuse_witness(cx: &Context) -> Result<(), Failure> {
    if !cx.config.is_witness() {
        return Ok(());
    }
    let message = "a witness does not use the cluster-wide configuration";
    let next_action = "run the command on a member that is not a witness";
    Err(Failure::of(FailureCode::ConfigUnavailable, message, next_action))
}

/// Checks that the cluster-wide configuration can be changed now.
fn check_changeable(cx: &Context, is_whole: bool) -> Result<(), Failure> {
    let refused =
        |message, next_action| Failure::of(FailureCode::ConfigUnavailable, message, next_action);
    refuse_witness(cx)?;
    if cx.replica.state().is_locked() {
        return Err(refused(
            "this member has not received the log key",
            "run the command on the owner",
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
) -> Option<String> {
    let (first, latest) =
        settings.first_on_trial().zip(settings.revision(settings.last_on_trial()?))?;
    let named = |last: u64| match last == first {
        true => format!("revision {first}"),
        false => format!("revisions {first} to {last}"),
    };
    let (all, note) = (named(latest.generation), &latest.metadata.note);
    let extends = metadata.confirm_within_s > 0
        && latest.metadata.confirm_within_s != ChangeMetadata::UNTIL_CONFIRMED;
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
