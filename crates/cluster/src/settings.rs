//! The cluster-wide configuration, which the log stores as named texts. This crate does not parse
//! them.
//!
//! ```text
//!   Propose (in parts) --> proposal --> all running members validated it --> Activate --> active
//!                             |                                                             |
//!                             +--> a member rejects it: Withdraw, nothing changes           |
//!                                                  not confirmed in time: Revert <----------+
//! ```
//!
//! Each step is one log entry from the owner. After a takeover, the new owner therefore finds
//! either the old or the new configuration, and possibly a proposal to complete or withdraw. Every
//! revision stores the edits that roll it back.
//!
//! The result of a proposal is built as its parts arrive, so no step takes a time that grows with
//! the size of the configuration, and activation only exchanges pointers.
//!
//! A revision is *on trial* while it awaits confirmation (a confirmed commit). A revision on trial
//! that follows another revision on trial extends that trial: without a confirmation, the
//! configuration from before the first revision is restored (RFC 6241, section 8.4). A permanent
//! revision confirms the trial, unless it has [`ChangeMetadata::keeps_trial`].

mod amendments;
mod codec;
mod edits;
mod map;
mod revocations;
mod rollback;

pub use amendments::Amendment;

use crate::State;
use crate::digest::{Mixer, sha256_words};
use crate::effect::{Effect, Refusal};
use crate::encryption::OVERHEAD;
use crate::limits::{self, SettingsLimits};
use crate::wire::Fingerprints;
use amendments::Amended;
use holdfast_crypto::SecretBytes;
use holdfast_options::stored::login_lines;
use map::{SharedMap, Weighed, Weight};
use revocations::{Revocations, key_holder};
use rollback::PreparedRollback;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The prefix of the names of the configuration settings that hold one user's password each.
const USER: &str = "user.";

/// The name of the setting that makes the cluster store only the hashes of passwords.
pub const HASH_PASSWORDS: &str = "ike.hash_passwords";

/// The end of the note of an automatic rollback.
const NOT_CONFIRMED: &str = "not confirmed";

/// One entry of the configuration, as text. It may contain a secret, and is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting(Arc<Content>);

#[derive(Debug)]
struct Content {
    rank: u64,
    text: SecretBytes,
    digest: u64,
    encrypted: Option<Box<(SecretBytes, Fingerprints)>>,
}

impl PartialEq for Content {
    /// Compares encrypted texts by their digests, because their log keys may differ.
    fn eq(&self, other: &Self) -> bool {
        (self.rank, self.digest, &self.text) == (other.rank, other.digest, &other.text)
    }
}

impl Eq for Content {}

impl Setting {
    /// Creates a configuration setting. `rank` is its position among the settings of the same list,
    /// if their order matters.
    #[must_use]
    pub fn new(rank: u64, text: SecretBytes) -> Self {
        let digest = sha256_words(&[&rank.to_le_bytes(), text.as_bytes()]);
        Self(Arc::new(Content { rank, text, digest, encrypted: None }))
    }

    /// Creates a setting of a locked state.
    fn encrypted(rank: u64, ciphertext: SecretBytes, fingerprints: Fingerprints) -> Self {
        let digest = Mixer::new(rank).word(fingerprints.text).end();
        let encrypted = Some(Box::new((ciphertext, fingerprints)));
        Self(Arc::new(Content { rank, text: SecretBytes::default(), digest, encrypted }))
    }

    /// Returns whether this member lacks the key for the setting, whose text is then empty.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.0.encrypted.is_some()
    }

    pub(crate) fn fingerprints(&self) -> Option<Fingerprints> {
        self.0.encrypted.as_ref().map(|it| it.1)
    }

    fn text_len(&self) -> usize {
        let encrypted = self.0.encrypted.as_ref();
        encrypted.map_or(self.text().len(), |it| it.0.len().saturating_sub(OVERHEAD))
    }

    fn has_login_of(&self, other: &Self) -> bool {
        let fingerprint = |it: &Self| it.fingerprints().map(|it| it.login);
        fingerprint(self) == fingerprint(other)
            && login_lines(self.text().as_bytes()).eq(login_lines(other.text().as_bytes()))
    }

    /// Returns the configuration setting's position among the settings of the same list.
    #[must_use]
    pub fn rank(&self) -> u64 {
        self.0.rank
    }

    /// Returns the TOML text of the configuration setting.
    #[must_use]
    pub fn text(&self) -> &SecretBytes {
        &self.0.text
    }
}

/// The settings of the cluster-wide configuration, by name.
pub type SettingMap = SharedMap<String, Setting>;

/// The earlier values of configuration settings, by name. `None` stands for a setting that did not
/// exist.
pub type Undo = SharedMap<String, Option<Setting>>;

impl Weighed<String> for Setting {
    fn weight(&self, name: &String) -> Weight {
        weight_of(name, Some(self))
    }
}

impl Weighed<String> for Option<Setting> {
    fn weight(&self, name: &String) -> Weight {
        weight_of(name, self.as_ref())
    }
}

impl Weighed<usize> for SettingEdit {
    fn weight(&self, _: &usize) -> Weight {
        weight_of(&self.name, self.to.as_ref())
    }
}

/// An edit that sets or removes one setting of the cluster-wide configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingEdit {
    /// The name of the configuration setting to set or remove.
    pub name: String,
    /// The configuration setting's new value, or `None` to remove the setting.
    pub to: Option<Setting>,
}

/// The metadata of a configuration change: its note, its time and its confirmation rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeMetadata {
    /// The operator's note on a configuration change, such as the author or the purpose.
    pub note: String,
    /// The time of the configuration change in seconds since 1970, on the clock of the member that
    /// received the request.
    pub unix_s: u64,
    /// The seconds after which the change is rolled back unless it is confirmed. With 0 the change
    /// needs no confirmation. With [`Self::UNTIL_CONFIRMED`] it awaits confirmation but is never
    /// rolled back automatically.
    pub confirm_within_s: u32,
    /// Whether peers stay connected even if the configuration change revokes their credentials.
    pub keep_connected: bool,
    /// Whether the replicated state records which earlier unconfirmed revisions are rolled back
    /// with this configuration change, and whose logins it revokes. Only old log entries lack it.
    pub is_tracked: bool,
    /// The local user who made the configuration change, and the member that received it. The text
    /// is empty for automatic changes, and in old log entries.
    pub author: String,
    /// Whether an operator's change restores an earlier revision. Old log entries do not say.
    pub is_rollback: Option<bool>,
    /// Whether the change neither confirms the trial before it nor is rolled back with that trial.
    /// Its revision repeats the trial's `confirm_within_s`.
    pub keeps_trial: bool,
    /// A number that identifies the file from which the change was applied, or 0.
    pub file_id: u64,
}

impl ChangeMetadata {
    /// The special confirmation timeout with which a configuration change is never rolled back
    /// automatically. The change stays unconfirmed until an operator confirms it or applies
    /// another.
    pub const UNTIL_CONFIRMED: u32 = u32::MAX;

    /// Returns whether the change is the rollback of a trial that nobody confirmed.
    #[must_use]
    pub fn is_automatic_rollback(&self) -> bool {
        self.author.is_empty() && self.is_rollback.is_none() && self.note.ends_with(NOT_CONFIRMED)
    }
}

/// A configuration change that is proposed to the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The revision number that the proposed configuration change would get.
    pub generation: u64,
    /// The proposed edits to the cluster-wide configuration, by their position.
    edits: SharedMap<usize, SettingEdit>,
    outcome: Outcome,
    /// The index of the last Raft log entry of the proposed configuration change, which
    /// distinguishes it from other proposals for the same revision. It is `None` until that entry
    /// is applied.
    pub number: Option<u64>,
    /// The note, time and confirmation rules of the configuration change.
    pub metadata: ChangeMetadata,
}

impl Proposal {
    /// Returns the number of edits of a proposed configuration change that have arrived so far. A
    /// large change spans several log entries.
    #[must_use]
    pub const fn edit_count(&self) -> usize {
        self.edits.len()
    }
}

/// The result of a series of configuration edits: the new settings, the old values for a rollback,
/// and the revoked logins.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Outcome {
    active: SettingMap,
    undo: Undo,
    /// The users whose logins are revoked after the configuration change, unless the operator chose
    /// to keep changed users connected.
    revocations: Revocations,
    kept_credentials: SettingMap,
    amended: Amended,
}

impl Outcome {
    /// Returns the unchanged configuration `before`, as the starting point for applying edits.
    fn of(before: &Settings) -> Self {
        let (active, revocations) = (before.active.clone(), before.revocations.clone());
        let kept_credentials = before.kept_credentials.clone();
        Self {
            active,
            undo: Undo::new(),
            revocations,
            kept_credentials,
            amended: Amended::default(),
        }
    }

    /// Applies one edit to the pending configuration, replacing any earlier edit of the same
    /// setting.
    fn add(&mut self, before: &Settings, name: &String, to: Option<&Setting>) {
        if let Some((amendment, name)) = Amendment::parse(name) {
            return self.amend(before, amendment, name, to.cloned());
        }

        let original = self.amended.active.get(name).or_else(|| before.active.get(name));
        self.active.set(name, to.cloned());
        if to.is_none() {
            self.kept_credentials.remove(name);
        }
        self.undo.set(name, (original != to).then(|| original.cloned()));
        if let Some((user, original)) = name.strip_prefix(USER).zip(original) {
            let revision = match to.is_some_and(|it| it.has_login_of(original)) {
                true => before.revocations.by_user.get(user).copied(),
                false => Some(before.generation.saturating_add(1)),
            };
            self.revocations.set(user.to_owned(), revision);
            // Otherwise the activation might have to forget tens of thousands at once. The limit
            // must not depend on the feature level, which can rise between two parts.
            self.revocations.trim(limits::REVOCATIONS_MAX);
        }
    }

    /// Lists the next revision under the name of a connection's key.
    fn record_key(&mut self, before: &Settings, name: String) {
        self.revocations.set(name, Some(before.generation.saturating_add(1)));
        self.revocations.trim(limits::REVOCATIONS_MAX);
    }
}

/// A revision of the cluster-wide configuration: a change that was activated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    /// The number of the configuration revision, which counts up from 1.
    pub generation: u64,
    /// The note, time and confirmation rules of the configuration change.
    pub metadata: ChangeMetadata,
    /// The values that the settings had before this configuration revision changed them, by name,
    /// for a rollback.
    pub undo: Undo,
}

/// The active configuration, the proposed change and the revision history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    generation: u64,
    active: SettingMap,
    proposal: Option<Proposal>,
    /// Whether the latest configuration revision awaits confirmation.
    is_on_trial: bool,
    /// The history, whose revisions are shared because every command copies the settings.
    revisions: VecDeque<Arc<Revision>>,
    /// The unconfirmed configuration revisions before the latest one, which are rolled back
    /// together with it.
    earlier_trial: Option<EarlierTrial>,
    revocations: Revocations,
    kept_credentials: SettingMap,
    rollback: PreparedRollback,
}

/// The unconfirmed configuration revisions that are rolled back together with the latest one. They
/// are remembered even after they drop out of the revision history.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EarlierTrial {
    /// The number of the first unconfirmed configuration revision.
    first: u64,
    /// The edits that roll back all earlier unconfirmed configuration revisions.
    undo: Undo,
}

/// A log command that proposes, activates, withdraws, confirms or rolls back a configuration
/// change. Each command names the revision to which it applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsCommand {
    /// Proposes a configuration change to the members, or adds another part to the proposal.
    Propose {
        /// The revision number that the proposed configuration change would get.
        generation: u64,
        /// The edits in this part of a proposed configuration change.
        edits: Vec<SettingEdit>,
        /// Whether this is the last part of the proposed configuration change.
        is_last: bool,
        /// The note, time and confirmation rules of the configuration change.
        metadata: ChangeMetadata,
    },
    /// Activates the proposed configuration change, after every running member has validated it.
    Activate(u64),
    /// Withdraws the proposed configuration change.
    Withdraw(u64),
    /// Confirms the latest configuration revision, so that it is not rolled back.
    Confirm(u64),
    /// Rolls back the latest configuration revision, because it was not confirmed.
    Revert {
        /// The number of the configuration revision to roll back.
        generation: u64,
        /// The time of the configuration rollback, in seconds since 1970.
        unix_s: u64,
    },
}

impl Settings {
    /// Returns the active revision number. It is 0 while the log has no configuration and each
    /// member uses its own file.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the settings of the cluster-wide configuration that is in effect.
    #[must_use]
    pub const fn active(&self) -> &SettingMap {
        &self.active
    }

    /// Returns the proposed configuration change, if any.
    #[must_use]
    pub const fn proposal(&self) -> Option<&Proposal> {
        self.proposal.as_ref()
    }

    /// Returns the settings that would result from the proposed configuration change, once all its
    /// parts have arrived.
    #[must_use]
    pub fn proposed(&self) -> Option<SettingMap> {
        let proposal = self.proposal.as_ref().filter(|proposal| proposal.number.is_some())?;
        Some(proposal.outcome.active.clone())
    }

    /// Returns the configuration settings that would result from applying `edits`.
    #[must_use]
    pub fn after(&self, edits: &[SettingEdit]) -> SettingMap {
        edited(&self.active, edits)
    }

    /// Returns the confirmation timeout of the latest revision in seconds, if it awaits
    /// confirmation.
    #[must_use]
    pub fn on_trial_s(&self) -> Option<u32> {
        let latest = self.revisions.back().filter(|_| self.is_on_trial)?;
        Some(latest.metadata.confirm_within_s)
    }

    /// Returns the first configuration revision that is rolled back if nobody confirms the latest
    /// one.
    #[must_use]
    pub fn first_on_trial(&self) -> Option<u64> {
        let first = self.earlier_trial.as_ref().map_or(self.generation, |earlier| earlier.first);
        self.is_on_trial.then_some(first)
    }

    /// Returns the last revision that is rolled back if nobody confirms it. That revision started the
    /// trial's timer.
    #[must_use]
    pub fn last_on_trial(&self) -> Option<u64> {
        let first = self.first_on_trial()?;
        let last = self.revisions().rfind(|it| !it.metadata.keeps_trial);
        Some(last.map_or(first, |it| it.generation))
    }

    /// Returns the values that the rollback of the running trial would restore.
    #[must_use]
    pub fn trial_undo(&self) -> Option<Undo> {
        let latest = self.revisions.back().filter(|_| self.is_on_trial)?;
        Some(self.trial_rollback_edits(latest))
    }

    /// Returns whether the latest revision has edited [`HASH_PASSWORDS`], so that earlier log entries
    /// may hold passwords that must go.
    #[must_use]
    pub fn may_have_hashed_passwords(&self) -> bool {
        self.revisions.back().is_some_and(|it| it.undo.contains_key(HASH_PASSWORDS))
    }

    /// Returns whether a login that `user` made under revision `login` has since been revoked.
    #[must_use]
    pub fn is_login_revoked(&self, user: &str, login: u64) -> bool {
        self.revocations.by_user.get(user).is_some_and(|revoked| login < *revoked)
    }

    /// Returns whether a revision after `login` has withdrawn a pre-shared key of the connection with
    /// this setting.
    #[must_use]
    pub fn is_key_withdrawn(&self, setting: &str, login: u64) -> bool {
        self.is_login_revoked(&key_holder(setting), login)
    }

    /// Returns the CAs and PPKs that were withdrawn with `--keep-connected`, under the name of each
    /// connection's setting. Only the members interpret these values.
    #[must_use]
    pub const fn kept_credentials(&self) -> &SettingMap {
        &self.kept_credentials
    }

    /// Returns whether any logins were ever revoked.
    #[must_use]
    pub fn has_revocations(&self) -> bool {
        !self.revocations.by_user.is_empty()
    }

    /// Checks the size of each edit of a configuration change, and puts removals and shrinking
    /// edits first, so that no intermediate state exceeds a size limit that the final result meets.
    /// This matters because a large change spans several log entries, which are checked separately.
    /// [`SettingsLimits::excess`] checks the final result.
    ///
    /// # Errors
    /// Returns [`Refusal::TooLarge`], which names the item that exceeds its limit.
    pub fn prepare(&self, edits: &[SettingEdit], note: &str) -> Result<Vec<SettingEdit>, Refusal> {
        check_note(note)?;
        // Keep only the last edit of each setting, so that reordering cannot change the result.
        let mut edits: Vec<_> = merged(edits.iter()).cloned().collect();
        if edits.iter().any(|edit| edit.weight(&0).bytes > limits::SETTING_BYTES_MAX) {
            return Err(Refusal::TooLarge("an entry of the configuration"));
        }
        check_names(&edits)?;
        edits.sort_by_cached_key(|edit| match (self.active.get(&edit.name), &edit.to) {
            (_, None) => 0,
            (Some(before), Some(after)) if after.text().len() <= before.text().len() => 1,
            _ => 2,
        });
        Ok(edits)
    }

    /// Returns the history of configuration revisions, oldest first.
    pub fn revisions(&self) -> impl DoubleEndedIterator<Item = &Revision> + ExactSizeIterator {
        self.revisions.iter().map(Arc::as_ref)
    }

    /// Returns the revision with this number, if it is in the history.
    #[must_use]
    pub fn revision(&self, generation: u64) -> Option<&Revision> {
        let place = generation.checked_sub(self.revisions.front()?.generation)?;
        self.revisions.get(usize::try_from(place).ok()?).map(Arc::as_ref)
    }

    /// Returns the settings that were active in revision `generation`, if the history reaches it.
    #[must_use]
    pub fn as_of(&self, generation: u64) -> Option<SettingMap> {
        if generation == self.generation {
            return Some(self.active.clone());
        }
        Some(self.after(&self.rollback_edits(generation)?))
    }

    /// Returns the edits that restore revision `generation`, or `None` if it is not an earlier
    /// revision in the history.
    #[must_use]
    pub fn rollback_edits(&self, generation: u64) -> Option<Vec<SettingEdit>> {
        let oldest = self.revisions.front()?.generation;
        if generation >= self.generation || generation.saturating_add(1) < oldest {
            return None;
        }
        let undone = self.revisions.iter().rev().take_while(|it| it.generation > generation);
        // If a setting changed several times, the earliest change holds its original value.
        let all: BTreeMap<_, _> = undone.flat_map(|revision| &revision.undo).collect();
        let edit = |(name, to): (&String, &Option<Setting>)| SettingEdit {
            name: name.clone(),
            to: to.clone(),
        };
        Some(all.into_iter().map(edit).collect())
    }

    /// Returns the values with which a new value of a setting can be compared: when it is proposed,
    /// and when it is rolled back.
    pub(crate) fn comparable(&self, name: &str) -> [Option<&Setting>; 3] {
        let (amendment, name) =
            Amendment::parse(name).map_or((None, name), |(it, name)| (Some(it), name));
        // The log key may have changed since an earlier part of the proposal.
        let proposed = self.proposal.as_ref().and_then(|it| match amendment {
            Some(Amendment::Trial) => it.outcome.active.get(name),
            _ => it.outcome.amended.active.get(name),
        });

        let latest = self.revisions.back().and_then(|it| it.undo.get(name)?.as_ref());
        let earlier = self.earlier_trial.as_ref().and_then(|it| it.undo.get(name)?.as_ref());
        [proposed.or_else(|| self.active.get(name)), latest, earlier]
    }

    /// Returns a digest for comparing the configuration state between members. It is 0 while the
    /// state is empty. Of encrypted texts, it covers only the lengths.
    #[must_use]
    pub(crate) fn digest(&self, is_encrypted: bool) -> u64 {
        let of = |totals: Weight| if is_encrypted { totals.bytes as u64 } else { totals.digest };
        if *self == Self::default() {
            return 0;
        }
        let proposed = self
            .proposal
            .iter()
            .map(|proposal| of(proposal.edits.totals()).wrapping_add(proposal.number.unwrap_or(0)));
        let revisions = self.revisions.iter();
        let revisions =
            revisions.map(|it| Mixer::new(it.generation).word(of(it.undo.totals())).end());
        let entries = of(self.active.totals());
        let parts = [entries, sum(proposed), sum(revisions), u64::from(self.is_on_trial)];
        // These add nothing while they are empty, so that earlier releases compute the same digest.
        let trial = self.earlier_trial.iter();
        let trial = trial.map(|it| Mixer::new(it.first).word(of(it.undo.totals())).end());
        let kept = &self.kept_credentials;
        let kept = (!kept.is_empty()).then(|| of(kept.totals()));
        let mixer = parts
            .into_iter()
            .chain(trial)
            .chain(kept)
            .fold(Mixer::new(self.generation), Mixer::word);
        self.revocations.mix_into(mixer).end()
    }

    fn apply(
        &mut self,
        index: u64,
        command: &SettingsCommand,
        most: &SettingsLimits,
    ) -> Result<Vec<Effect>, Refusal> {
        match command {
            SettingsCommand::Propose { generation, edits, is_last, metadata } => {
                self.propose(*generation, edits, is_last.then_some(index), metadata, most)
            }
            SettingsCommand::Activate(generation) => self.activate(*generation, most),
            SettingsCommand::Withdraw(generation) => {
                let meant = self.proposal.take_if(|proposal| proposal.generation == *generation);
                meant.map(|_| vec![Effect::SettingsWithdrawn]).ok_or(Refusal::NoSettingsChange)
            }
            SettingsCommand::Confirm(generation) => {
                self.latest_on_trial(*generation)?;
                (self.is_on_trial, self.earlier_trial) = (false, None);
                self.rollback = PreparedRollback::default();
                Ok(vec![Effect::SettingsConfirmed])
            }
            SettingsCommand::Revert { generation, unix_s } => {
                self.revert(*generation, *unix_s, most)
            }
        }
    }

    fn propose(
        &mut self,
        generation: u64,
        edits: &[SettingEdit],
        number: Option<u64>,
        metadata: &ChangeMetadata,
        most: &SettingsLimits,
    ) -> Result<Vec<Effect>, Refusal> {
        if generation != self.generation.saturating_add(1) {
            return Err(Refusal::SettingsChanged { meant: generation, current: self.generation });
        }
        check_note(&metadata.note)?;
        if self.proposal.as_ref().is_some_and(|proposal| proposal.number.is_some()) {
            return Err(Refusal::SettingsChangeUnderWay);
        }
        check_names(edits)?;
        let proposal = self.extended_proposal(generation, edits, number, metadata.clone());
        if proposal.edits.len() > most.edits {
            return Err(Refusal::TooLarge("the configuration change"));
        }
        let result = &proposal.outcome.active;
        if result.len() > most.settings || result.totals().bytes > most.bytes {
            return Err(Refusal::TooLarge("the configuration"));
        }
        self.proposal = Some(proposal);
        Ok(if number.is_some() { vec![Effect::SettingsProposed] } else { Vec::new() })
    }

    /// Returns the pending configuration proposal with the edits in `part` added, or a new proposal
    /// with only those edits.
    fn extended_proposal(
        &self,
        generation: u64,
        part: &[SettingEdit],
        number: Option<u64>,
        metadata: ChangeMetadata,
    ) -> Proposal {
        let (mut edits, mut outcome) = match &self.proposal {
            Some(proposal) => (proposal.edits.clone(), proposal.outcome.clone()),
            None => (SharedMap::new(), Outcome::of(self)),
        };
        for edit in part {
            edits.insert(edits.len(), edit.clone());
            outcome.add(self, &edit.name, edit.to.as_ref());
        }
        Proposal { generation, edits, outcome, number, metadata }
    }

    fn activate(&mut self, generation: u64, most: &SettingsLimits) -> Result<Vec<Effect>, Refusal> {
        let is_meant = |proposal: &mut Proposal| {
            proposal.number.is_some() && proposal.generation == generation
        };
        let proposal = self.proposal.take_if(is_meant).ok_or(Refusal::NoSettingsChange)?;
        self.adopt(proposal.outcome, proposal.metadata, most);
        Ok(vec![Effect::SettingsChanged])
    }

    fn latest_on_trial(&self, generation: u64) -> Result<&Revision, Refusal> {
        let latest = self.revisions().next_back().filter(|latest| latest.generation == generation);
        latest.filter(|_| self.is_on_trial).ok_or(Refusal::NoSettingsChange)
    }

    fn revert(
        &mut self,
        generation: u64,
        unix_s: u64,
        most: &SettingsLimits,
    ) -> Result<Vec<Effect>, Refusal> {
        let latest = self.latest_on_trial(generation)?;
        let (outcome, is_tracked) = (self.rollback_outcome(latest), latest.metadata.is_tracked);
        // The note is part of the replicated state, so every release must write the same text.
        let last = self.last_on_trial().unwrap_or(generation);
        let note = match self.first_on_trial().filter(|first| *first < last) {
            Some(first) => format!("revisions {first} to {last} were {NOT_CONFIRMED}"),
            None => format!("revision {last} was {NOT_CONFIRMED}"),
        };
        // A pending proposal was based on the revision that is rolled back, so discard it.
        self.proposal = None;
        let metadata = ChangeMetadata { note, unix_s, is_tracked, ..ChangeMetadata::default() };
        self.adopt(outcome, metadata, most);
        Ok(vec![Effect::SettingsChanged])
    }

    /// Returns the unconfirmed revisions that are rolled back together with a configuration change
    /// that has this metadata. Returns `None` if the change confirms them instead.
    fn trial_extended_by(&self, metadata: &ChangeMetadata) -> Option<EarlierTrial> {
        let is_timed = |within_s: u32| !matches!(within_s, 0 | ChangeMetadata::UNTIL_CONFIRMED);
        let (first, latest) = self.first_on_trial().zip(self.revisions.back())?;
        let extends = metadata.is_tracked
            && is_timed(metadata.confirm_within_s)
            && is_timed(latest.metadata.confirm_within_s);
        (extends || metadata.keeps_trial)
            .then(|| EarlierTrial { first, undo: self.trial_rollback_edits(latest) })
    }

    /// Returns whether two settings are users whose names differ at most in case and outer spaces.
    #[must_use]
    pub fn is_same_user(one: &str, other: &str) -> bool {
        let [one, other] = [one, other]
            .map(|it| Some(it.strip_prefix("user.")?.trim().chars().flat_map(char::to_lowercase)));
        one.zip(other).is_some_and(|(one, other)| one.eq(other))
    }

    /// Makes the edited settings in `outcome` the next revision of the cluster-wide configuration.
    fn adopt(&mut self, outcome: Outcome, mut metadata: ChangeMetadata, most: &SettingsLimits) {
        let Outcome { active, undo, revocations, kept_credentials, amended } = outcome;
        let mut trial = self.trial_extended_by(&metadata);
        if let Some(trial) = trial.as_mut().filter(|_| metadata.keeps_trial) {
            metadata.confirm_within_s = self.on_trial_s().unwrap_or_default();
            for name in undo.keys() {
                // The trial may have respelled the name of a user who is now removed.
                if trial.undo.remove(name) == Some(None) {
                    trial.undo.retain(|other, _| !Self::is_same_user(name, other));
                }
            }
            for (name, to) in &amended.trial {
                trial.undo.insert(name.clone(), to.clone());
            }
        }

        amended.rewrite(&mut self.revisions);
        self.earlier_trial = trial;
        self.rollback = PreparedRollback::default();
        self.active = active;
        self.kept_credentials = kept_credentials;
        self.generation = self.generation.saturating_add(1);
        self.is_on_trial = metadata.confirm_within_s > 0;
        if metadata.is_tracked && !metadata.keep_connected {
            self.revocations = revocations;
            self.revocations.trim(most.revocations);
        }
        self.revisions.push_back(Arc::new(Revision {
            generation: self.generation,
            metadata,
            undo,
        }));
        self.trim_history(most);
    }

    /// Trims the revision history to its limits. The latest revision always stays, because it may
    /// have to be rolled back.
    fn trim_history(&mut self, most: &SettingsLimits) {
        let bytes = |revision: &Revision| revision.undo.totals().bytes;
        let mut total: usize = self.revisions().map(bytes).sum();
        while self.revisions.len() > 1
            && (self.revisions.len() > most.revisions || total > most.revisions_bytes)
        {
            let oldest = self.revisions.pop_front();
            total = total.saturating_sub(oldest.as_deref().map_or(0, bytes));
        }
    }
}

/// Returns a copy of `settings` with `edits` applied.
fn edited(settings: &SettingMap, edits: &[SettingEdit]) -> SettingMap {
    let mut settings = settings.clone();
    for SettingEdit { name, to } in edits {
        match Amendment::parse(name) {
            None => _ = settings.set(name, to.clone()),
            Some((Amendment::Active, name)) => _ = settings.set(&name.to_owned(), to.clone()),
            Some(_) => {}
        }
    }
    settings
}

/// Combines configuration edits, keeping only the last edit of each setting.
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

fn check_names(edits: &[SettingEdit]) -> Result<(), Refusal> {
    if edits.iter().any(|edit| edit.name.len() > limits::SETTING_NAME_BYTES_MAX) {
        return Err(Refusal::TooLarge("the name of a configuration entry"));
    }
    Ok(())
}

impl SettingsLimits {
    /// Describes the size limit, if any, that a configuration change exceeds, given its number of
    /// edits and the resulting settings.
    #[must_use]
    pub fn excess(&self, edits: usize, result: &SettingMap) -> Option<String> {
        let counts = [
            ("connections", result.count_prefix("connection."), self.connections),
            ("users", result.count_prefix(USER), self.users),
            ("settings", result.len(), self.settings),
            ("bytes", result.totals().bytes, self.bytes),
            ("changed settings", edits, self.edits),
        ];
        let (what, count, most) = counts.into_iter().find(|(_, count, most)| count > most)?;
        Some(format!("the configuration would have {count} {what}, and the limit is {most}"))
    }
}

fn weight_of(name: &str, setting: Option<&Setting>) -> Weight {
    let (bytes, content, rank) =
        setting.map_or((0, 0, 0), |it| (it.text_len(), it.0.digest, it.rank()));
    let digest = Mixer::new(content).bytes(name.as_bytes()).end();
    Weight { bytes: name.len().saturating_add(bytes), digest, rank }
}

fn sum(digests: impl Iterator<Item = u64>) -> u64 {
    digests.fold(0, u64::wrapping_add)
}

impl State {
    /// Returns the cluster-wide configuration.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    pub(crate) fn change_settings(
        &mut self,
        index: u64,
        command: &SettingsCommand,
    ) -> Result<Vec<Effect>, Refusal> {
        let most = self.membership.rules().settings_limits();
        // Copy on write, so that existing readers keep the previous settings.
        Arc::make_mut(&mut self.settings).apply(index, command, most)
    }
}

#[cfg(test)]
mod tests;
