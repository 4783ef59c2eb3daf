//! A configuration history for tests.
#![allow(clippy::unwrap_used, reason = "the tests' changes are valid")]

use crate::settings::change::PreparedChange;
use crate::{RequestedSettings, SettingsRequest};
use holdfast_cluster::{
    ChangeMetadata, Command, Epoch, Incarnation, MemberId, Owner, SettingEdit, SettingMap,
    Settings, SettingsCommand, State, level,
};

const OWNER: Owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(1) };

/// A configuration history. The change `a: x=1, y=2; b` sets the entry `a` and removes `b`.
#[derive(Debug)]
pub struct History(State);

impl History {
    /// Makes the changes, one after another.
    pub fn of(changes: &[&str]) -> Self {
        let mut history = Self(State::new());
        history.0.apply(1, &Command::TakeOwnership { owner: OWNER });
        for change in changes {
            history.change(change, ChangeMetadata::default());
        }
        history
    }

    /// Returns the settings with their history.
    pub fn settings(&self) -> &Settings {
        self.0.settings()
    }

    /// Returns the settings that a further change would lead to.
    pub fn after(&self, change: &str) -> SettingMap {
        self.settings().after(&self.edits(change))
    }

    /// Makes a change on trial, from the file `file_id`.
    pub fn try_out(&mut self, change: &str, file_id: u64) {
        self.change(change, ChangeMetadata { confirm_within_s: 60, file_id, ..Default::default() });
    }

    /// Rolls the trial back.
    pub fn expire(&mut self) {
        self.apply(SettingsCommand::Revert { generation: self.settings().generation(), unix_s: 0 });
    }

    /// Returns whether a snapshot of the state contains `text`.
    #[cfg(test)]
    pub(crate) fn stores(&self, text: &str) -> bool {
        self.0.snapshot().windows(text.len()).any(|it| it == text.as_bytes())
    }

    pub(crate) fn prepare(&self, change: &str) -> SettingsRequest {
        let texts =
            self.edits(change).into_iter().map(|it| (it.name, it.to.map(|to| to.text().clone())));
        SettingsRequest::new(RequestedSettings::Some(texts.collect()), String::new())
            .pinned(self.settings())
    }

    /// Makes a permanent change as a member would, with its amendments.
    pub fn request(&mut self, change: &str) {
        self.submit(self.prepare(change).change);
    }

    pub(crate) fn submit(&mut self, change: RequestedSettings) {
        let change = PreparedChange::of(change, "", 0, false, self.settings());
        let keeps_trial = change.keeps_trial();
        let edits = change.proposed_edits(level::LEVEL).unwrap().to_vec();
        self.commit(edits, ChangeMetadata { keeps_trial, is_tracked: true, ..Default::default() });
    }

    pub(crate) fn edits(&self, change: &str) -> Vec<SettingEdit> {
        let texts = change.split("; ").map(|entry| match entry.split_once(": ") {
            Some((name, text)) => {
                (name.to_owned(), Some((text.replace(", ", "\n") + "\n").as_bytes().into()))
            }
            None => (entry.to_owned(), None),
        });
        self.settings().edits_for(&Vec::from_iter(texts), crate::settings::request::is_list_entry)
    }

    /// Makes a change with this metadata.
    pub fn change(&mut self, change: &str, metadata: ChangeMetadata) {
        self.commit(self.edits(change), metadata);
    }

    pub(crate) fn commit(&mut self, edits: Vec<SettingEdit>, metadata: ChangeMetadata) {
        let generation = self.settings().generation() + 1;
        self.apply(SettingsCommand::Propose { generation, edits, is_last: true, metadata });
        self.apply(SettingsCommand::Activate(generation));
    }

    fn apply(&mut self, command: SettingsCommand) {
        self.0.apply(self.0.applied() + 1, &Command::Settings { owner: OWNER, command });
    }
}
