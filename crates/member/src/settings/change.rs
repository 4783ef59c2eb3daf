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
use holdfast_api::{Failure, FailureCode, SettingChange, SettingChangeKind, quoted};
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

    /// Returns whether a [pinned](Self::pinned) request leaves the running trial unconfirmed.
    #[must_use]
    pub fn keeps_trial(&self) -> bool {
        matches!(&self.change, RequestedSettings::Prepared(it) if it.keeps_trial())
    }

    /// Makes a request that is [pinned](Self::pinned) to `settings` leave the named settings as they are.
    pub fn leave_out(&mut self, names: &[String], settings: &Settings) {
        if let RequestedSettings::Prepared(change) = &mut self.change
            && let Ok(edited) = &change.edited
        {
            let others = edited.changes.iter().map(|it| &it.name).filter(|it| !names.contains(it));
            let edit = |name: &String| SettingEdit {
                name: name.clone(),
                to: edited.result.get(name).cloned(),
            };
            change.edited =
                Edited::of(others.map(edit).collect(), &self.note, self.spares_users, settings);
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

    pub(super) const fn keeps_trial(&self) -> bool {
        self.past_trial.is_some()
    }

    /// Returns all that a cluster at feature level `level` must write to the log for this change.
    pub(super) fn proposed_edits(&self, level: u32) -> Result<Arc<Vec<SettingEdit>>, Failure> {
        let Edited { edits, credentials, .. } = self.edited.as_ref().map_err(Failure::clone)?;
        let past_trial = self.past_trial.iter().flatten();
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
        mut edits: Vec<SettingEdit>,
        note: &str,
        keeps_connected: bool,
        settings: &Settings,
    ) -> Result<Self, Failure> {
        if let Some(SettingEdit { name, .. }) = edits.iter().find(|it| it.is_amendment()) {
            let message =
                format!("nothing has changed: {} is not the name of a setting", quoted(&name));
            return Err(Failure::of(FailureCode::ConfigInvalid, &message, "correct the name"));
        }

        let mut ordered = hashes::convert(settings, &mut edits);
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
        Ok(Self { edits: Arc::new(ordered), result, changes, credentials })
    }

    /// Returns the edits without the amendments before them.
    fn requested(&self) -> &[SettingEdit] {
        &self.edits[self.edits.partition_point(SettingEdit::is_amendment)..]
    }

    /// Checks that the hashing of passwords, which cannot be undone, is permanent.
    pub(super) fn check_hashing(&self, active: &SettingMap, is_trial: bool) -> Result<(), Failure> {
        let hashes_all = |settings| Hashing::of(settings) == Hashing::All;
        if is_trial && hashes_all(active) != hashes_all(&self.result) {
            let message = "nothing has changed: a trial cannot change hash_passwords, because hashing cannot be rolled back";
            let next_action = "change that option separately, without --confirm-within";
            return Err(Failure::of(FailureCode::NotApplicable, message, next_action));
        }
        Ok(())
    }

    /// Checks the edited configuration against the size limits.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        let count = self.edits.len().saturating_add(self.credentials.len());
        match SettingsLimits::MAX.excess(count, &self.result) {
            Some(excess) => Err(too_large(&excess)),
            None => Ok(()),
        }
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
    pub(super) fn take(&mut self) -> SettingsCommand {
        let (mut edits, mut bytes) = (Vec::new(), 0_usize);
        for edit in self.edits.iter().skip(self.taken).take(limits::SETTINGS_PART_EDITS) {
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
    fn too_many_connections_or_users_are_refused() {
        for (kind, most) in [("connection", CONNECTIONS_MAX), ("user", USERS_MAX)] {
            assert_eq!(list(kind, most).check_size(), Ok(()));
            let beyond = list(kind, most + 1).check_size().unwrap_err();
            let expected = format!("{} {kind}s, and the limit is {most}", most + 1);
            assert!(beyond.message.ends_with(&expected), "{beyond:?}");
        }
    }

    #[test]
    fn hashing_cannot_be_on_trial_and_clients_cannot_amend() {
        let history = History::of(&["user.a: password='1'"]);
        let edited = |change| Edited::of(history.edits(change), "", false, history.settings());
        let hashing = edited("ike.hash_passwords: hash_passwords=true").unwrap();
        let refusal = |is_trial| {
            hashing.check_hashing(history.settings().active(), is_trial).err()?.known_code()
        };

        assert_eq!(refusal(false), None);
        assert_eq!(refusal(true), Some(FailureCode::NotApplicable));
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
            let SettingsCommand::Propose { edits, is_last, .. } = parts.take() else {
                unreachable!()
            };
            assert!(edits.len() <= limits::SETTINGS_PART_EDITS);
            joined.extend(edits);
            assert_eq!(is_last, joined.len() == all.len());
        }
        assert!(joined == *all);
    }
}
