//! Amendments: edits of a proposal that rewrite stored values without being part of its revision.
//!
//! A witness cannot read settings, so the state machine cannot derive one text from another. The
//! proposing member supplies each new text instead. An amendment travels as an edit named
//! `@PLACE/SETTING`, and is therefore split, forwarded and encrypted like any other edit.

use super::revocations::{key_holder, rotation};
use super::{Outcome, Revision, Setting, SettingEdit, SettingMap, Settings, Undo};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The stored value that an amendment replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amendment {
    /// The active value, in another form that revokes no login. This must precede the setting's edit.
    Active,
    /// The value from before this revision. Without a new value, the history forgets this revision
    /// and all earlier ones. The proposal must end any trial.
    Before(u64),
    /// The value that the rollback of the running trial restores. The proposal must keep that trial.
    Trial,
    /// No value is replaced, but the revision withdraws the pre-shared key of this connection. It is
    /// written from feature level [`crate::level::SAFE_DEFAULTS`] on.
    WithdrawnKey,
    /// Like [`Self::WithdrawnKey`], but the previous key stays valid. Only the rollback of a trial then
    /// withdraws a key, namely the new one.
    RotatedKey,
    /// The connection's entry in [`Settings::kept_credentials`]. It is written from feature level
    /// [`crate::level::SAFE_DEFAULTS`] on.
    KeptCredentials,
}

impl Amendment {
    /// Returns the edit that carries this amendment of the setting `name`.
    #[must_use]
    pub fn edit(self, name: &str, to: Option<Setting>) -> SettingEdit {
        let name = match self {
            Self::Active => format!("@active/{name}"),
            Self::Before(generation) => format!("@{generation}/{name}"),
            Self::Trial => format!("@trial/{name}"),
            Self::WithdrawnKey => format!("@key/{name}"),
            Self::RotatedKey => format!("@rotated/{name}"),
            Self::KeptCredentials => format!("@kept/{name}"),
        };
        SettingEdit { name, to }
    }

    /// Splits the name of an edit into its amendment and the name of the setting.
    pub(super) fn parse(name: &str) -> Option<(Self, &str)> {
        let (place, name) = name.strip_prefix('@')?.split_once('/')?;
        let amendment = match place {
            "active" => Self::Active,
            "trial" => Self::Trial,
            "key" => Self::WithdrawnKey,
            "rotated" => Self::RotatedKey,
            "kept" => Self::KeptCredentials,
            number => Self::Before(number.parse().ok()?),
        };
        Some((amendment, name))
    }
}

impl SettingEdit {
    /// Returns whether the edit carries an [`Amendment`].
    #[must_use]
    pub fn is_amendment(&self) -> bool {
        Amendment::parse(&self.name).is_some()
    }
}

/// The values that a proposal's amendments have replaced so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Amended {
    pub(super) active: SettingMap,
    revisions: BTreeMap<u64, Arc<Revision>>,
    /// The last revision that the history forgets, or 0.
    forgotten: u64,
    pub(super) trial: Undo,
}

impl Amended {
    pub(super) fn rewrite(&self, history: &mut VecDeque<Arc<Revision>>) {
        history.retain(|it| it.generation > self.forgotten);
        for revision in history {
            if let Some(amended) = self.revisions.get(&revision.generation) {
                *revision = Arc::clone(amended);
            }
        }
    }
}

impl Outcome {
    pub(super) fn amend(
        &mut self,
        before: &Settings,
        amendment: Amendment,
        name: &str,
        to: Option<Setting>,
    ) {
        let (amended, name) = (&mut self.amended, name.to_owned());
        match (amendment, to) {
            (Amendment::Active, Some(to)) => {
                amended.active.insert(name.clone(), to.clone());
                self.active.insert(name, to);
            }
            (Amendment::Active, None) => {}
            (Amendment::Before(generation), Some(to)) => {
                let Some(stored) = before.revision(generation) else { return };
                let copy =
                    amended.revisions.entry(generation).or_insert_with(|| Arc::new(stored.clone()));
                Arc::make_mut(copy).undo.insert(name, Some(to));
            }
            (Amendment::Before(generation), None) => amended.forgotten = generation,
            (Amendment::Trial, to) => _ = amended.trial.insert(name, to),
            (Amendment::WithdrawnKey, _) => self.record_key(before, key_holder(&name)),
            (Amendment::RotatedKey, _) => self.record_key(before, rotation(&name)),
            (Amendment::KeptCredentials, to) => _ = self.kept_credentials.set(&name, to),
        }
    }
}
