//! Turns a requested configuration change into edits, and hands the edits out in bounded parts.
//!
//! Comparing a whole file with the configuration in force takes longer than a lease, so the I/O
//! shell calls [`SettingsRequest::prepared`] on another thread.

use super::hashes::{self, Hashing};
use super::request::{RequestedSettings, SettingsRequest};
use super::{history, kept, keys, withdrawals};
use crate::context::Outputs;
use crate::io::{Discarded, Output};
use crate::limits;
use holdfast_api::{Failure, FailureCode, SettingChange, SettingChangeKind};
use holdfast_cluster::limits::SettingsLimits;
use holdfast_cluster::{
    ChangeMetadata, HASH_PASSWORDS, SettingEdit, SettingMap, Settings, SettingsCommand, level,
};
use holdfast_crypto::SecretBytes;
use std::sync::Arc;

/// An operator's configuration change, converted into edits of one specific revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedChange {
    /// The revision of the cluster-wide configuration to which the edits apply.
    pub(super) base: u64,
    /// Whether the operator's request replaces the whole cluster-wide configuration.
    pub(super) is_whole: bool,
    /// The configuration revision that the operator's request restores, if it is a rollback.
    pub(super) back_to: Option<u64>,
    /// The amendments of the running trial's rollback, if the request is a permanent withdrawal.
    past_trial: Option<Vec<SettingEdit>>,
    /// The value for [`ChangeMetadata::file_id`].
    pub(super) file_id: u64,
    pub(super) edited: Result<Edited, Failure>,
}

/// The edits of a configuration change, and the configuration that results from them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Edited {
    /// The amendments and edits, in the order in which they are proposed to the Raft log.
    pub(super) edits: Arc<Vec<SettingEdit>>,
    pub(super) result: SettingMap,
    /// The configuration changes as a preview lists them for the operator.
    pub(super) changes: Vec<SettingChange>,
    /// The edits as the operator wrote them, with their passwords.
    written: Vec<SettingEdit>,
    /// The amendments that record replaced pre-shared keys, and the CAs and PPKs that are kept.
    credentials: Vec<SettingEdit>,
}

impl SettingsRequest {
    /// Returns the name and the new text of each setting that a [prepared](Self::prepared) request
    /// edits. A removed setting has no text.
    #[must_use]
    pub fn edits(&self) -> Vec<(&str, Option<&SecretBytes>)> {
        match &self.change {
            RequestedSettings::Some(texts) => {
                texts.iter().map(|(name, text)| (name.as_str(), text.as_ref())).collect()
            }
            RequestedSettings::Prepared(change) => {
                let edits = change.edited.iter().flat_map(Edited::requested);
                edits.map(|it| (it.name.as_str(), it.to.as_ref().map(|to| to.text()))).collect()
            }
            RequestedSettings::Whole(_)
            | RequestedSettings::BackTo(_)
            | RequestedSettings::Revert(_) => Vec::new(),
        }
    }

    /// Computes in advance the edits of a configuration request that may be large, so that the
    /// controller thread does not have to. The member refuses the result if `settings` are no
    /// longer the active configuration.
    #[must_use]
    pub fn prepared(self, settings: &Settings) -> Self {
        let is_quick = matches!(&self.change, RequestedSettings::Some(texts)
            if texts.len() <= limits::SETTINGS_INLINE_MAX
                && texts.iter().all(|(name, _)| name != HASH_PASSWORDS && !kept::depend_on(name, settings, self.spares_users)));
        if is_quick && settings.first_on_trial().is_none() {
            return self;
        }
        self.pinned(settings)
    }

    /// Prepares even a small request, so that the member refuses it after any revision that follows
    /// `settings`.
    #[must_use]
    pub fn pinned(self, settings: &Settings) -> Self {
        let change = PreparedChange::of(
            self.change,
            &self.note,
            self.confirm_within_s,
            self.spares_users,
            settings,
        );
        Self { change: RequestedSettings::Prepared(change), ..self }
    }

    /// Returns the settings that would result from a valid, [pinned](Self::pinned) request.
    #[must_use]
    pub fn resulting_settings(&self) -> Option<&SettingMap> {
        let RequestedSettings::Prepared(change) = &self.change else { return None };
        Some(&change.edited.as_ref().ok()?.result)
    }

    /// Returns whether a [pinned](Self::pinned) request leaves the running trial unconfirmed, in a
    /// cluster at feature level `level`.
    #[must_use]
    pub fn keeps_trial(&self, level: u32) -> bool {
        matches!(&self.change, RequestedSettings::Prepared(it) if it.may_keep_trial(level))
    }

    /// Makes a request that is [pinned](Self::pinned) to `settings` leave the named settings as they are.
    pub fn leave_out(&mut self, names: &[String], settings: &Settings) {
        if let RequestedSettings::Prepared(change) = &mut self.change
            && let Ok(edited) = &change.edited
        {
            let others = edited.written.iter().filter(|it| !names.contains(&it.name));
            change.edited =
                Edited::of(others.cloned().collect(), &self.note, self.spares_users, settings);
        }
    }

    /// Records the file from which a [pinned](Self::pinned) request comes, for later plans.
    pub fn set_file_id(&mut self, file_id: u64) {
        if let RequestedSettings::Prepared(change) = &mut self.change {
            change.file_id = file_id;
        }
    }
}

impl PreparedChange {
    pub(super) fn of(
        change: RequestedSettings,
        note: &str,
        confirm_within_s: u32,
        keeps_connected: bool,
        settings: &Settings,
    ) -> Box<Self> {
        let is_undo = matches!(change, RequestedSettings::BackTo(_) | RequestedSettings::Revert(_));
        let (edits, is_whole, back_to) = match change {
            RequestedSettings::Prepared(prepared) => return prepared,
            RequestedSettings::Whole(wanted) => (Ok(settings.diff_to(&wanted)), true, None),
            RequestedSettings::Some(texts) => {
                let edits = settings.edits_for(&texts, super::request::is_list_entry);
                (Ok(edits), false, None)
            }
            RequestedSettings::BackTo(generation) => {
                (history::rollback(settings, generation), false, Some(generation))
            }
            RequestedSettings::Revert(generation) => {
                let is_latest =
                    generation == settings.last_on_trial().unwrap_or(settings.generation());
                (
                    history::revert(settings, generation),
                    false,
                    generation.checked_sub(1).filter(|_| is_latest),
                )
            }
        };

        let edited = edits.and_then(|edits| Edited::of(edits, note, keeps_connected, settings));
        let edits = edited.as_ref().map_or(&[][..], Edited::requested);

        let may_outlast_trial = confirm_within_s == 0 && !is_undo && !is_whole;
        let past_trial =
            may_outlast_trial.then(|| withdrawals::past_trial(settings, edits)).flatten();

        let base = settings.generation();
        Box::new(Self { base, is_whole, back_to, past_trial, file_id: 0, edited })
    }

    pub(super) fn may_keep_trial(&self, level: u32) -> bool {
        self.past_trial.as_ref().is_some_and(|amendments| {
            level >= if amendments.is_empty() { level::HISTORY } else { level::ACCOUNTS }
        })
    }

    /// Returns all that a cluster at feature level `level` must write to the log for this change.
    pub(super) fn proposed_edits(&self, level: u32) -> Result<Arc<Vec<SettingEdit>>, Failure> {
        let Edited { edits, credentials, .. } = self.edited.as_ref().map_err(Failure::clone)?;
        let past_trial = self.past_trial.iter().flatten().filter(|_| self.may_keep_trial(level));
        let credentials = credentials.iter().filter(|_| level >= level::SAFE_DEFAULTS);

        let amendments: Vec<_> = past_trial.chain(credentials).collect();
        Ok(match amendments.is_empty() {
            true => Arc::clone(edits),
            false => Arc::new(edits.iter().chain(amendments).cloned().collect()),
        })
    }
}

impl Edited {
    /// Returns the edits that make a member's local file the first revision of the cluster-wide
    /// configuration.
    pub(super) fn of_file(file: &SettingMap) -> Result<Self, Failure> {
        let empty = Settings::default();
        Self::of(empty.diff_to(file), "", false, &empty)
    }

    fn of(
        written: Vec<SettingEdit>,
        note: &str,
        keeps_connected: bool,
        settings: &Settings,
    ) -> Result<Self, Failure> {
        Self::with_default(Hashing::New, written, note, keeps_connected, settings)
    }

    /// Restores the readable passwords if a cluster at feature level `level` cannot store hashes.
    pub(super) fn fit_passwords(&mut self, level: u32, settings: &Settings) -> Result<(), Failure> {
        if level < level::ACCOUNTS {
            *self = Self::with_default(
                Hashing::Off,
                std::mem::take(&mut self.written),
                "",
                false,
                settings,
            )?;
        }
        Ok(())
    }

    fn with_default(
        default: Hashing,
        written: Vec<SettingEdit>,
        note: &str,
        keeps_connected: bool,
        settings: &Settings,
    ) -> Result<Self, Failure> {
        if let Some(SettingEdit { name, .. }) = written.iter().find(|it| it.is_amendment()) {
            let message = format!("nothing has changed: {name:?} is not the name of a setting");
            return Err(Failure::of(FailureCode::ConfigInvalid, &message, "correct the name"));
        }

        let mut edits = written.clone();
        let mut ordered = hashes::convert(settings, &mut edits, default);
        ordered.extend(settings.prepare(&edits, note).map_err(|it| too_large(&it.to_string()))?);

        let change = |edit: &SettingEdit| {
            let kind = match (&edit.to, settings.active().get(&edit.name)) {
                (None, _) => SettingChangeKind::Removed,
                (Some(_), Some(_)) => SettingChangeKind::Changed,
                (Some(_), None) => SettingChangeKind::Added,
            };
            SettingChange { name: edit.name.clone(), kind: kind.into() }
        };
        let (result, changes) = (settings.after(&ordered), edits.iter().map(change).collect());
        let mut credentials = keys::amendments(&edits, [settings.active(), &result]);
        credentials.extend(kept::amendments(settings, &result, &edits, keeps_connected));
        Ok(Self { edits: Arc::new(ordered), result, changes, written, credentials })
    }

    /// Returns the edits without the amendments before them.
    fn requested(&self) -> &[SettingEdit] {
        &self.edits[self.edits.partition_point(SettingEdit::is_amendment)..]
    }

    /// Checks that the hashing of passwords, which cannot be undone, is possible and permanent.
    pub(super) fn check_hashing(
        &self,
        active: &SettingMap,
        is_trial: bool,
        level: u32,
    ) -> Result<(), Failure> {
        if level < level::ACCOUNTS && self.edits.first().is_some_and(SettingEdit::is_amendment) {
            let message = format!(
                "nothing has changed: hashed passwords need feature level {}",
                level::ACCOUNTS
            );
            let next_action = "finish the upgrade of all members (see `holdfast cluster status`)";
            return Err(Failure::of(FailureCode::FeatureLevel, &message, next_action));
        }

        let hashes_all = |settings| Hashing::of(settings) == Hashing::All;
        if is_trial && hashes_all(active) != hashes_all(&self.result) {
            let message = "nothing has changed: a trial cannot change hash_passwords, because hashing cannot be rolled back";
            let next_action = "change that option separately, without --confirm-within";
            return Err(Failure::of(FailureCode::NotApplicable, message, next_action));
        }
        Ok(())
    }

    /// Checks the edited configuration against the size limits of a cluster at feature level
    /// `level`.
    pub(super) fn check_size(&self, level: u32) -> Result<(), Failure> {
        let count = self.edits.len().saturating_add(self.credentials.len());
        let excess = |level| SettingsLimits::at(level).excess(count, &self.result);
        if let Some(excess) = excess(level::LEVEL) {
            return Err(too_large(&excess));
        }
        let removes_target =
            self.edits.iter().any(|it| it.to.is_none() && it.name.starts_with("target."));
        if level < level::NAT
            && removes_target
            && self.result.with_prefix("target.").next().is_none()
        {
            let message = format!(
                "nothing has changed: a configuration without targets needs feature level {}",
                level::NAT
            );
            let next_action = "finish the upgrade of all members (see `holdfast cluster status`), or keep one target";
            return Err(Failure::of(FailureCode::FeatureLevel, &message, next_action));
        }
        let Some(excess) = excess(level) else { return Ok(()) };
        let message = format!(
            "nothing has changed: {excess} at feature level {level}; larger configurations need feature level {}",
            level::SERVICES
        );
        let next_action = "finish the upgrade of all members (see `holdfast cluster status`), or make the configuration smaller";
        Err(Failure::of(FailureCode::FeatureLevel, &message, next_action))
    }
}

fn too_large(excess: &str) -> Failure {
    let next_action = "make the configuration smaller; docs/capacity.md lists the limits";
    Failure::of(FailureCode::ConfigTooLarge, &format!("nothing has changed: {excess}"), next_action)
}

/// A configuration change that is proposed, or forwarded to the owner, one part at a time.
#[derive(Debug)]
pub(super) struct Parts {
    /// The revision number that the configuration change would get.
    pub(super) generation: u64,
    pub(super) edits: Arc<Vec<SettingEdit>>,
    pub(super) metadata: ChangeMetadata,
    /// The number of a configuration change's edits that have already been taken to be proposed to
    /// the Raft log or forwarded to the active node.
    pub(super) taken: usize,
}

impl Parts {
    pub(super) const fn new(
        generation: u64,
        edits: Arc<Vec<SettingEdit>>,
        metadata: ChangeMetadata,
    ) -> Self {
        Self { generation, edits, metadata, taken: 0 }
    }

    /// Returns the next batch of configuration edits, which fits into one log entry and is applied
    /// in about a millisecond.
    pub(super) fn take(&mut self, level: u32) -> SettingsCommand {
        // An owner of an earlier release accepts only a few parts.
        let most = if level >= level::SERVICES { limits::SETTINGS_PART_EDITS } else { usize::MAX };
        let (mut edits, mut bytes) = (Vec::new(), 0_usize);
        for edit in self.edits.iter().skip(self.taken).take(most) {
            let text = edit.to.as_ref().map_or(0, |setting| setting.text().len());
            bytes += text + edit.name.len() + limits::SETTING_FRAME_BYTES;
            if bytes > limits::SETTINGS_PART_BYTES && !edits.is_empty() {
                break;
            }
            edits.push(edit.clone());
        }
        self.taken += edits.len();
        let (generation, metadata) = (self.generation, self.metadata.clone());
        SettingsCommand::Propose { generation, edits, is_last: self.is_done(), metadata }
    }

    /// Returns whether all edits of the configuration change have been handed out to be proposed or
    /// forwarded.
    pub(super) fn is_done(&self) -> bool {
        self.taken >= self.edits.len()
    }

    /// Hands the configuration edits to the caller, to be freed outside the time-critical thread.
    pub(super) fn discard(self, out: &mut Outputs) {
        out.push(Output::Discard(Discarded::new("configuration edits", self)));
    }
}

#[cfg(test)]
mod tests {
    use super::history::testing::History;
    use super::*;
    use holdfast_cluster::Setting;
    use holdfast_cluster::limits::{CONNECTIONS_MAX, USERS_MAX};

    fn list(kind: &str, count: usize) -> Edited {
        let setting = Setting::new(1, b"text"[..].into());
        let edit = |n| SettingEdit { name: format!("{kind}.{n}"), to: Some(setting.clone()) };
        Edited::of((0..count).map(edit).collect::<Vec<_>>(), "", false, &Settings::default())
            .unwrap()
    }

    #[test]
    fn last_target_cannot_be_removed_while_older_members_need_one() {
        let edits = Arc::new(vec![SettingEdit { name: "target.old".to_owned(), to: None }]);
        let leaving = |count| Edited { edits: Arc::clone(&edits), ..list("target", count) };
        assert!(leaving(0).check_size(level::NAT - 1).is_err());
        assert_eq!(leaving(1).check_size(level::NAT - 1), Ok(()));
        assert_eq!(leaving(0).check_size(level::NAT), Ok(()));
    }

    #[test]
    fn too_many_connections_or_users_are_refused_with_the_limit_of_the_cluster_feature_level() {
        let before = level::SERVICES - 1;
        for (kind, small, large) in
            [("connection", 1_024, CONNECTIONS_MAX), ("user", 2_048, USERS_MAX)]
        {
            assert_eq!(list(kind, small).check_size(before), Ok(()));
            let early = list(kind, small + 1).check_size(before).unwrap_err();
            let expected = format!("{kind}s, and the limit is {small} at feature level 16; larger");
            assert!(early.message.contains(&expected), "{early:?}");
            assert_eq!(list(kind, large).check_size(level::SERVICES), Ok(()));
            let beyond = list(kind, large + 1).check_size(level::SERVICES).unwrap_err();
            let expected = format!("{} {kind}s, and the limit is {large}", large + 1);
            assert!(beyond.message.ends_with(&expected), "{beyond:?}");
        }
    }

    #[test]
    fn hashing_needs_its_feature_level_and_no_trial_and_clients_cannot_amend() {
        let history = History::of(&["user.a: password='1'"]);
        let edited = |change| Edited::of(history.edits(change), "", false, history.settings());
        let hashing = edited("ike.hash_passwords: hash_passwords=true").unwrap();
        let refusal = |is_trial, level| {
            hashing.check_hashing(history.settings().active(), is_trial, level).err()?.known_code()
        };

        assert_eq!(refusal(false, level::ACCOUNTS), None);
        assert_eq!(refusal(false, level::HISTORY), Some(FailureCode::FeatureLevel));
        assert_eq!(refusal(true, level::ACCOUNTS), Some(FailureCode::NotApplicable));
        assert!(edited("@active/user.a: password='2'").is_err());
    }

    #[test]
    fn services_added_by_a_config_change_keep_the_order_in_which_they_were_given() {
        let service = |name: &str| (name.to_owned(), Some(b"text"[..].into()));
        let change = RequestedSettings::Some(vec![service("service.web"), service("service.dns")]);
        let prepared = PreparedChange::of(change, "", 0, false, &Settings::default());
        let result = &prepared.edited.as_ref().unwrap().result;
        assert!(result["service.web"].rank() < result["service.dns"].rank());
    }

    #[test]
    fn config_change_of_60000_settings_is_split_into_bounded_raft_proposals() {
        let all = list("user", 60_000).edits;
        let mut parts = Parts::new(1, Arc::clone(&all), ChangeMetadata::default());
        let mut joined = Vec::new();
        while !parts.is_done() {
            let SettingsCommand::Propose { edits, is_last, .. } = parts.take(level::SERVICES)
            else {
                unreachable!()
            };
            assert!(edits.len() <= limits::SETTINGS_PART_EDITS);
            joined.extend(edits);
            assert_eq!(is_last, joined.len() == all.len());
        }
        assert!(joined == *all);
    }
}
