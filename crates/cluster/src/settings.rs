//! The configuration that all members share, as the log has it: texts with names. What they mean is known where
//! they are read, and nobody here looks into them.
//!
//! ```text
//!   Propose (in parts) ---> proposal ---> every member that runs has read it ---> Activate ---> in force
//!                              |                                                                  |
//!                              +--> one cannot use it: Withdraw, nothing has changed              |
//!                                                      not confirmed in time: Revert <------------+
//! ```
//!
//! Each step is one entry made by the owner, so a takeover finds either the old settings or the new ones, and
//! perhaps a proposal that it sees through or gives up. Every revision keeps what takes it back.
//!
//! A revision on trial that follows another one on trial extends that trial: if nobody confirms it, the settings
//! from before the first revision return (RFC 6241, section 8.4).

mod codec;
mod edits;

use crate::digest::{Mixer, sha256_words};
use crate::effect::{Effect, Refusal};
use crate::{State, limits};
use holdfast_crypto::SecretBytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The prefix of the settings that hold one user's password each.
const USER: &str = "user.";

/// One text of the configuration; it may hold a key. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting(Arc<Content>);

#[derive(Debug, PartialEq, Eq)]
struct Content {
    rank: u64,
    text: SecretBytes,
    digest: u64,
}

impl Setting {
    /// `rank` is its place among those of the same kind, where their order matters.
    #[must_use]
    pub fn new(rank: u64, text: SecretBytes) -> Self {
        let digest = sha256_words(&[&rank.to_le_bytes(), text.as_bytes()]);
        Self(Arc::new(Content { rank, text, digest }))
    }

    /// Its place among those of the same kind.
    #[must_use]
    pub fn rank(&self) -> u64 {
        self.0.rank
    }

    /// The text.
    #[must_use]
    pub fn text(&self) -> &SecretBytes {
        &self.0.text
    }
}

/// Settings by their names.
pub type SettingMap = BTreeMap<String, Setting>;

/// What becomes of one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingEdit {
    /// Which one.
    pub name: String,
    /// What it is from now on; `None` removes it.
    pub to: Option<Setting>,
}

impl SettingEdit {
    fn bytes(&self) -> usize {
        let text = self.to.as_ref().map_or(0, |setting| setting.text().len());
        self.name.len().saturating_add(text)
    }

    fn digest(&self) -> u64 {
        digest_of(&self.name, self.to.as_ref())
    }
}

/// Who changed the settings, when, and on what condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occasion {
    /// In the operator's words: who, or what for.
    pub note: String,
    /// Seconds since 1970, by the clock of the member that was asked.
    pub unix_s: u64,
    /// Goes back by itself unless it is confirmed within so many seconds; 0 for a change that stays,
    /// [`Self::UNTIL_CONFIRMED`] for one that waits for a person and never goes back.
    pub confirm_within_s: u32,
    /// Users whose entries it changes stay connected, whatever becomes of their right to log in.
    pub spares_users: bool,
    /// Whether the state records what the change does to a running trial and to users' logins. The owner sets this
    /// from [`crate::level::SAFE_OPERATIONS`] on; earlier releases record neither.
    pub is_tracked: bool,
}

impl Occasion {
    /// In force until a person confirms it or applies another.
    pub const UNTIL_CONFIRMED: u32 = u32::MAX;
}

/// A change that is put to the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The revision it would be.
    pub generation: u64,
    /// What would change.
    pub edits: Vec<SettingEdit>,
    /// The index of its last entry, which tells it from others for the same revision; `None` until that is here.
    pub number: Option<u64>,
    /// Who asked for it.
    pub occasion: Occasion,
}

/// A change that was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    /// Its number; they count up from 1.
    pub generation: u64,
    /// Who asked for it.
    pub occasion: Occasion,
    /// What takes it back.
    pub undo: Vec<SettingEdit>,
}

/// The settings in force, the change under way and those before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    generation: u64,
    in_force: SettingMap,
    proposal: Option<Proposal>,
    /// The latest revision goes back unless it is confirmed.
    is_on_trial: bool,
    revisions: VecDeque<Revision>,
    /// The unconfirmed revisions before the latest one, which are rolled back together with it.
    earlier_trial: Option<EarlierTrial>,
    /// For each user, the last revision that removed the user or changed the password without `--keep-connected`.
    withdrawals: BTreeMap<String, u64>,
}

/// Revisions on trial that a later revision on trial has followed. This outlasts the list of revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EarlierTrial {
    /// The first of the revisions.
    first: u64,
    /// The edits that roll all of these revisions back.
    undo: Vec<SettingEdit>,
}

/// A step of a change. Each names the revision that it is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsCommand {
    /// Puts a change to the members, or a further part of it.
    Propose {
        /// The revision it would be.
        generation: u64,
        /// What would change.
        edits: Vec<SettingEdit>,
        /// No further part follows.
        is_last: bool,
        /// Who asked for it.
        occasion: Occasion,
    },
    /// Every member that runs can use what was proposed: it is in force.
    Activate(u64),
    /// What was proposed is given up.
    Withdraw(u64),
    /// The latest revision stays.
    Confirm(u64),
    /// The latest revision was not confirmed: what was before it is in force again.
    Revert {
        /// The revision that goes back.
        generation: u64,
        /// When, in seconds since 1970.
        unix_s: u64,
    },
}

impl Settings {
    /// The revision in force; 0 while the log has none, and each member goes by its own file.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The settings in force.
    #[must_use]
    pub const fn in_force(&self) -> &SettingMap {
        &self.in_force
    }

    /// The change that is put to the members.
    #[must_use]
    pub const fn proposal(&self) -> Option<&Proposal> {
        self.proposal.as_ref()
    }

    /// What would be in force with the proposal, once all of it is here.
    #[must_use]
    pub fn proposed(&self) -> Option<SettingMap> {
        let proposal = self.proposal.as_ref().filter(|proposal| proposal.number.is_some())?;
        Some(self.after(&proposal.edits))
    }

    /// What would be in force with some settings changed.
    #[must_use]
    pub fn after(&self, edits: &[SettingEdit]) -> SettingMap {
        edited(&self.in_force, edits)
    }

    /// For how many seconds the latest revision is on trial, when it is.
    #[must_use]
    pub fn on_trial_s(&self) -> Option<u32> {
        let latest = self.revisions.back().filter(|_| self.is_on_trial)?;
        Some(latest.occasion.confirm_within_s)
    }

    /// Returns the first revision that is rolled back if nobody confirms the latest one.
    #[must_use]
    pub fn first_on_trial(&self) -> Option<u64> {
        let first = self.earlier_trial.as_ref().map_or(self.generation, |earlier| earlier.first);
        self.is_on_trial.then_some(first)
    }

    /// Returns whether a login that `user` made under revision `login` has been withdrawn since.
    #[must_use]
    pub fn has_withdrawn(&self, user: &str, login: u64) -> bool {
        self.withdrawals.get(user).is_some_and(|withdrawn| login < *withdrawn)
    }

    /// Returns whether any user's logins were ever withdrawn.
    #[must_use]
    pub fn has_withdrawals(&self) -> bool {
        !self.withdrawals.is_empty()
    }

    /// Checks a whole change against the limits, and orders its edits so that no leading part of them exceeds a limit
    /// either. The log checks each part by itself, and would go on with the next part after it has refused one.
    ///
    /// # Errors
    /// [`Refusal::TooLarge`] names what exceeds its limit.
    pub fn prepare(&self, edits: &[SettingEdit], note: &str) -> Result<Vec<SettingEdit>, Refusal> {
        check_note(note)?;
        // The last edit of a setting counts, whatever the order becomes.
        let mut edits: Vec<_> = merged(edits.iter()).cloned().collect();
        if edits.iter().any(|edit| edit.bytes() > limits::SETTING_BYTES_MAX) {
            return Err(Refusal::TooLarge("an entry of the configuration"));
        }
        check(&self.in_force, &edits)?;
        edits.sort_by_cached_key(|edit| match (self.in_force.get(&edit.name), &edit.to) {
            (_, None) => 0,
            (Some(before), Some(after)) if after.text().len() <= before.text().len() => 1,
            _ => 2,
        });
        Ok(edits)
    }

    /// The revisions that are remembered, the latest last.
    pub fn revisions(&self) -> impl DoubleEndedIterator<Item = &Revision> + ExactSizeIterator {
        self.revisions.iter()
    }

    /// What takes the settings back to those of revision `generation`; `None` when they are not remembered.
    #[must_use]
    pub fn back_to(&self, generation: u64) -> Option<Vec<SettingEdit>> {
        let oldest = self.revisions.front()?.generation;
        if generation >= self.generation || generation.saturating_add(1) < oldest {
            return None;
        }
        let undone = self.revisions.iter().rev().take_while(|it| it.generation > generation);
        // Of several changes of one setting the earliest tells what it was.
        Some(merged(undone.flat_map(|revision| &revision.undo)).cloned().collect())
    }

    /// Equal where everything here is equal; 0 while there is nothing.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        if *self == Self::default() {
            return 0;
        }
        let entries = self.in_force.iter().map(|(name, setting)| digest_of(name, Some(setting)));
        let proposed = self.proposal.iter().map(|proposal| {
            let number = proposal.number.unwrap_or(0);
            sum(proposal.edits.iter().map(SettingEdit::digest)).wrapping_add(number)
        });
        let revisions = self.revisions.iter().map(|revision| {
            let undo = sum(revision.undo.iter().map(SettingEdit::digest));
            Mixer::new(revision.generation).word(undo).end()
        });
        let parts = [sum(entries), sum(proposed), sum(revisions), u64::from(self.is_on_trial)];
        // These add nothing while they are empty, so that earlier releases compute the same digest.
        let trial = self.earlier_trial.iter().map(|earlier| {
            let undo = sum(earlier.undo.iter().map(SettingEdit::digest));
            Mixer::new(earlier.first).word(undo).end()
        });
        let withdrawals = self.withdrawals.iter();
        let withdrawals =
            withdrawals.map(|(user, at)| Mixer::new(*at).bytes(user.as_bytes()).end());
        let words = parts.into_iter().chain(trial).chain(withdrawals);
        words.fold(Mixer::new(self.generation), Mixer::word).end()
    }

    fn apply(&mut self, index: u64, command: &SettingsCommand) -> Result<Vec<Effect>, Refusal> {
        match command {
            SettingsCommand::Propose { generation, edits, is_last, occasion } => {
                self.propose(*generation, edits, is_last.then_some(index), occasion)
            }
            SettingsCommand::Activate(generation) => self.activate(*generation),
            SettingsCommand::Withdraw(generation) => {
                let meant = self.proposal.take_if(|proposal| proposal.generation == *generation);
                meant.map(|_| vec![Effect::SettingsWithdrawn]).ok_or(Refusal::NoSettingsChange)
            }
            SettingsCommand::Confirm(generation) => {
                self.latest_on_trial(*generation)?;
                (self.is_on_trial, self.earlier_trial) = (false, None);
                Ok(vec![Effect::SettingsConfirmed])
            }
            SettingsCommand::Revert { generation, unix_s } => self.revert(*generation, *unix_s),
        }
    }

    fn propose(
        &mut self,
        generation: u64,
        edits: &[SettingEdit],
        number: Option<u64>,
        occasion: &Occasion,
    ) -> Result<Vec<Effect>, Refusal> {
        if generation != self.generation.saturating_add(1) {
            return Err(Refusal::SettingsChanged { meant: generation, current: self.generation });
        }
        check_note(&occasion.note)?;
        let mut all = match &self.proposal {
            Some(proposal) if proposal.number.is_some() => {
                return Err(Refusal::SettingsChangeUnderWay);
            }
            Some(proposal) => proposal.edits.clone(),
            None => Vec::new(),
        };
        all.extend(edits.iter().cloned());
        check(&self.in_force, &all)?;
        self.proposal =
            Some(Proposal { generation, edits: all, number, occasion: occasion.clone() });
        Ok(if number.is_some() { vec![Effect::SettingsProposed] } else { Vec::new() })
    }

    fn activate(&mut self, generation: u64) -> Result<Vec<Effect>, Refusal> {
        let is_meant = |proposal: &mut Proposal| {
            proposal.number.is_some() && proposal.generation == generation
        };
        let proposal = self.proposal.take_if(is_meant).ok_or(Refusal::NoSettingsChange)?;
        self.put_in_force(&proposal.edits, proposal.occasion);
        Ok(vec![Effect::SettingsChanged])
    }

    fn latest_on_trial(&self, generation: u64) -> Result<&Revision, Refusal> {
        let latest = self.revisions.back().filter(|latest| latest.generation == generation);
        latest.filter(|_| self.is_on_trial).ok_or(Refusal::NoSettingsChange)
    }

    fn revert(&mut self, generation: u64, unix_s: u64) -> Result<Vec<Effect>, Refusal> {
        let latest = self.latest_on_trial(generation)?;
        let (undo, is_tracked) = (self.way_back(latest), latest.occasion.is_tracked);
        // The note is part of the replicated state, so every release must write the same text.
        let note = match &self.earlier_trial {
            Some(earlier) => {
                format!("revisions {} to {generation} were not confirmed", earlier.first)
            }
            None => format!("revision {generation} was not confirmed"),
        };
        // What was proposed on top of it means something else now.
        self.proposal = None;
        self.put_in_force(&undo, Occasion { note, unix_s, is_tracked, ..Occasion::default() });
        Ok(vec![Effect::SettingsChanged])
    }

    /// Returns the edits that roll back the whole trial of which `latest` is the last revision.
    fn way_back(&self, latest: &Revision) -> Vec<SettingEdit> {
        let earlier = self.earlier_trial.iter().flat_map(|earlier| &earlier.undo);
        let edits = merged(latest.undo.iter().chain(earlier));
        edits.filter(|edit| self.in_force.get(&edit.name) != edit.to.as_ref()).cloned().collect()
    }

    /// Returns the running trial if a change with this occasion extends it. Any other change confirms it.
    fn trial_extended_by(&self, occasion: &Occasion) -> Option<EarlierTrial> {
        let is_timed = |within_s: u32| !matches!(within_s, 0 | Occasion::UNTIL_CONFIRMED);
        let (first, latest) = self.first_on_trial().zip(self.revisions.back())?;
        let extends = occasion.is_tracked
            && is_timed(occasion.confirm_within_s)
            && is_timed(latest.occasion.confirm_within_s);
        extends.then(|| EarlierTrial { first, undo: self.way_back(latest) })
    }

    /// Records the users whom the revision in force has removed or given another password.
    fn withdraw_users(&mut self, undo: &[SettingEdit]) {
        for SettingEdit { name, to: before } in undo {
            if let Some((user, before)) = name.strip_prefix(USER).zip(before.as_ref())
                && self.in_force.get(name).map(Setting::text) != Some(before.text())
            {
                self.withdrawals.insert(user.to_owned(), self.generation);
            }
        }
        if self.withdrawals.len() > limits::WITHDRAWALS_MAX {
            let mut all: Vec<_> = std::mem::take(&mut self.withdrawals).into_iter().collect();
            all.sort_by_key(|(_, withdrawn)| std::cmp::Reverse(*withdrawn));
            self.withdrawals = all.into_iter().take(limits::WITHDRAWALS_MAX).collect();
        }
    }

    fn put_in_force(&mut self, edits: &[SettingEdit], occasion: Occasion) {
        let now = edited(&self.in_force, edits);
        let names: BTreeMap<&str, ()> = edits.iter().map(|edit| (edit.name.as_str(), ())).collect();
        let before = |name: &&str| self.in_force.get(*name) != now.get(*name);
        let undo = names.into_keys().filter(before).map(|name| SettingEdit {
            name: name.to_owned(),
            to: self.in_force.get(name).cloned(),
        });
        let undo: Vec<_> = undo.collect();
        self.earlier_trial = self.trial_extended_by(&occasion);
        self.in_force = now;
        self.generation = self.generation.saturating_add(1);
        self.is_on_trial = occasion.confirm_within_s > 0;
        if occasion.is_tracked && !occasion.spares_users {
            self.withdraw_users(&undo);
        }
        self.revisions.push_back(Revision { generation: self.generation, occasion, undo });
        self.forget_the_oldest();
    }

    /// The latest revision stays: it may have to be taken back.
    fn forget_the_oldest(&mut self) {
        let bytes = |revision: &Revision| revision.undo.iter().map(SettingEdit::bytes).sum();
        let mut total: usize = self.revisions.iter().map(bytes).sum();
        while self.revisions.len() > 1
            && (self.revisions.len() > limits::REVISIONS_MAX || total > limits::REVISIONS_BYTES_MAX)
        {
            let oldest = self.revisions.pop_front();
            total = total.saturating_sub(oldest.as_ref().map_or(0, bytes));
        }
    }
}

/// Settings with some of them changed.
fn edited(settings: &SettingMap, edits: &[SettingEdit]) -> SettingMap {
    let mut settings = settings.clone();
    for SettingEdit { name, to } in edits {
        match to {
            Some(setting) => drop(settings.insert(name.clone(), setting.clone())),
            None => drop(settings.remove(name)),
        }
    }
    settings
}

/// Returns the last edit of each setting.
fn merged<'a>(
    edits: impl Iterator<Item = &'a SettingEdit>,
) -> impl Iterator<Item = &'a SettingEdit> {
    let last: BTreeMap<&str, &SettingEdit> = edits.map(|edit| (edit.name.as_str(), edit)).collect();
    last.into_values()
}

fn check_note(note: &str) -> Result<(), Refusal> {
    if note.len() > limits::SETTINGS_NOTE_BYTES_MAX {
        return Err(Refusal::TooLarge("the note of the configuration change"));
    }
    Ok(())
}

fn check(in_force: &SettingMap, edits: &[SettingEdit]) -> Result<(), Refusal> {
    if edits.iter().any(|edit| edit.name.len() > limits::SETTING_NAME_BYTES_MAX) {
        return Err(Refusal::TooLarge("the name of a configuration entry"));
    }
    if edits.len() > limits::SETTINGS_MAX {
        return Err(Refusal::TooLarge("the configuration change"));
    }
    let result = edited(in_force, edits);
    let text =
        |(name, setting): (&String, &Setting)| name.len().saturating_add(setting.text().len());
    let bytes: usize = result.iter().map(text).sum();
    if result.len() > limits::SETTINGS_MAX || bytes > limits::SETTINGS_BYTES_MAX {
        return Err(Refusal::TooLarge("the configuration"));
    }
    Ok(())
}

fn digest_of(name: &str, setting: Option<&Setting>) -> u64 {
    let content = setting.map_or(0, |setting| setting.0.digest);
    Mixer::new(content).bytes(name.as_bytes()).end()
}

fn sum(digests: impl Iterator<Item = u64>) -> u64 {
    digests.fold(0, u64::wrapping_add)
}

impl State {
    /// The configuration that all members share.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    pub(crate) fn change_settings(
        &mut self,
        index: u64,
        command: &SettingsCommand,
    ) -> Result<Vec<Effect>, Refusal> {
        // Whoever is reading the settings of before keeps them.
        Arc::make_mut(&mut self.settings).apply(index, command)
    }
}

#[cfg(test)]
mod tests;
