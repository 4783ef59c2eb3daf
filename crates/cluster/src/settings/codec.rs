//! The encoded form of [`Settings`] and its commands.

use super::{
    ChangeMetadata, EarlierTrial, Revision, Setting, SettingEdit, SettingMap, Settings,
    SettingsCommand, Undo,
};
use crate::codec::{CodecError, owner_from_wire};
use crate::encryption::{Encryption, RecipientKey, decrypt_settings};
use crate::{Command, MemberCommand, Membership, State, wire};
use holdfast_crypto::SecretBytes;
use prost::Message;
use std::sync::Arc;

impl SettingsCommand {
    pub(crate) fn to_wire(&self) -> wire::SettingsStep {
        match self {
            Self::Propose { generation, edits, is_last, metadata } => {
                wire::SettingsStep::Propose(wire::SettingsChange {
                    generation: *generation,
                    edits: edits.iter().map(edit_to_wire).collect(),
                    is_whole: *is_last,
                    metadata: Some(metadata_to_wire(metadata)),
                    number: 0,
                })
            }
            Self::Activate(generation) => wire::SettingsStep::Activate(*generation),
            Self::Withdraw(generation) => wire::SettingsStep::Withdraw(*generation),
            Self::Confirm(generation) => wire::SettingsStep::Confirm(*generation),
            &Self::Revert { generation, unix_s } => {
                wire::SettingsStep::Revert(wire::RevertSettings { generation, unix_s })
            }
        }
    }

    pub(crate) fn from_wire(step: wire::SettingsStep) -> Result<Self, CodecError> {
        Ok(match step {
            wire::SettingsStep::Propose(change) => Self::Propose {
                generation: change.generation,
                edits: change.edits.into_iter().map(edit_from_wire).collect(),
                is_last: change.is_whole,
                metadata: metadata_from_wire(change.metadata)?,
            },
            wire::SettingsStep::Activate(generation) => Self::Activate(generation),
            wire::SettingsStep::Withdraw(generation) => Self::Withdraw(generation),
            wire::SettingsStep::Confirm(generation) => Self::Confirm(generation),
            wire::SettingsStep::Revert(revert) => {
                Self::Revert { generation: revert.generation, unix_s: revert.unix_s }
            }
        })
    }
}

impl Settings {
    /// Recovers only the configuration from a stored log, for callers that need it early in
    /// startup. The inputs are the snapshot and the committed entries after it, with their indices.
    /// The result is empty if `own` cannot decrypt it.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the snapshot or an entry is corrupt or was written by a newer
    /// release.
    pub fn recover<'a>(
        own: Option<&RecipientKey>,
        snapshot: Option<&[u8]>,
        entries: impl IntoIterator<Item = (u64, &'a [u8])>,
    ) -> Result<Arc<Self>, CodecError> {
        let mut state = State::new();
        if let Some(bytes) = snapshot {
            // Skip the snapshot's other fields, which are slow to decode.
            let mut part =
                wire::SettingsOfSnapshot::decode(bytes).map_err(|_| CodecError::Malformed)?;
            state = State::assemble(part.applied, part.owner.as_ref().map(owner_from_wire));
            // The limits of a configuration depend on the feature level.
            state.membership = Membership::from_wire(part.membership);
            state.encryption = Encryption::open(part.log_keys, own);
            if let Some((settings, ring)) = part.settings.as_mut().zip(state.keyring()) {
                decrypt_settings(settings, ring)?;
            }
            state.settings = Arc::new(Self::from_wire(part.settings)?);
        }
        for (index, bytes) in entries {
            let command = state.decode(bytes)?;
            let matters = matches!(
                command,
                Command::TakeOwnership { .. }
                    | Command::TakeOwnershipAndRetireKeys { .. }
                    | Command::Members(MemberCommand::RaiseLevel(_))
                    | Command::Settings { .. }
                    | Command::SetLogKeys { .. }
            );
            if matters {
                state.apply_as(own, index, &command)?;
            }
        }
        Ok(if state.is_locked() { Arc::default() } else { Arc::clone(state.settings()) })
    }

    /// Encodes the replicated configuration state. Returns `None` while it is empty, so that older
    /// releases can read the snapshot.
    pub(crate) fn to_wire(&self) -> Option<wire::Settings> {
        let proposal = self.proposal.as_ref().map(|proposal| wire::SettingsChange {
            generation: proposal.generation,
            edits: proposal.edits.values().map(edit_to_wire).collect(),
            is_whole: proposal.number.is_some(),
            metadata: Some(metadata_to_wire(&proposal.metadata)),
            number: proposal.number.unwrap_or(0),
        });
        let entry =
            |(name, setting): (&String, &Setting)| wire::Setting::from_parts(name, Some(setting));
        let revocation = |(user, generation): (&String, &u64)| wire::Revocation {
            user: user.clone(),
            generation: *generation,
        };
        (*self != Self::default()).then(|| wire::Settings {
            generation: self.generation,
            active: self.active.iter().map(entry).collect(),
            kept_credentials: self.kept_credentials.iter().map(entry).collect(),
            proposal,
            is_on_trial: self.is_on_trial,
            revisions: self.revisions().map(revision_to_wire).collect(),
            earlier_trial: self.earlier_trial.as_ref().map(|earlier| wire::EarlierTrial {
                first: earlier.first,
                undo: undo_to_wire(&earlier.undo),
            }),
            revocations: self.revocations.by_user.iter().map(revocation).collect(),
        })
    }

    pub(crate) fn from_wire(settings: Option<wire::Settings>) -> Result<Self, CodecError> {
        let Some(settings) = settings else { return Ok(Self::default()) };
        let revisions =
            settings.revisions.into_iter().map(|it| revision_from_wire(it).map(Arc::new));
        let mut restored = Self {
            generation: settings.generation,
            active: map_from_wire(settings.active)?,
            kept_credentials: map_from_wire(settings.kept_credentials)?,
            is_on_trial: settings.is_on_trial,
            revisions: revisions.collect::<Result<_, _>>()?,
            earlier_trial: settings.earlier_trial.map(|earlier| EarlierTrial {
                first: earlier.first,
                undo: undo_from_wire(earlier.undo),
            }),
            ..Self::default()
        };
        for wire::Revocation { user, generation } in settings.revocations {
            restored.revocations.set(user, Some(generation));
        }
        if let Some(change) = settings.proposal {
            let edits: Vec<_> = change.edits.into_iter().map(edit_from_wire).collect();
            let number = change.is_whole.then_some(change.number);
            let metadata = metadata_from_wire(change.metadata)?;
            restored.proposal =
                Some(restored.extended_proposal(change.generation, &edits, number, metadata));
        }
        Ok(restored)
    }
}

impl wire::Setting {
    fn from_parts(name: &str, setting: Option<&Setting>) -> Self {
        let text = setting.map(|it| it.0.encrypted.as_ref().map_or(it.text(), |it| &it.0));
        let text = text.map(|text| wire::Secret { bytes: text.as_bytes().to_vec() });
        let fingerprints = setting.and_then(Setting::fingerprints);
        Self { name: name.to_owned(), rank: setting.map_or(0, Setting::rank), text, fingerprints }
    }
}

fn edit_to_wire(edit: &SettingEdit) -> wire::Setting {
    wire::Setting::from_parts(&edit.name, edit.to.as_ref())
}

fn edit_from_wire(setting: wire::Setting) -> SettingEdit {
    let wire::Setting { name, rank, text, fingerprints } = setting;
    let text = text.map(|mut text| SecretBytes::new(std::mem::take(&mut text.bytes)));
    let to = text.map(|text| match fingerprints {
        Some(fingerprints) => Setting::encrypted(rank, text, fingerprints),
        None => Setting::new(rank, text),
    });
    SettingEdit { name, to }
}

fn map_from_wire(settings: Vec<wire::Setting>) -> Result<SettingMap, CodecError> {
    let entries = settings.into_iter().map(edit_from_wire).map(|it| Some((it.name, it.to?)));
    entries.collect::<Option<_>>().ok_or(CodecError::Invalid("a configuration entry"))
}

fn undo_to_wire(undo: &Undo) -> Vec<wire::Setting> {
    undo.iter().map(|(name, to)| wire::Setting::from_parts(name, to.as_ref())).collect()
}

fn undo_from_wire(undo: Vec<wire::Setting>) -> Undo {
    undo.into_iter().map(edit_from_wire).map(|edit| (edit.name, edit.to)).collect()
}

fn metadata_to_wire(metadata: &ChangeMetadata) -> wire::ChangeMetadata {
    let ChangeMetadata {
        note,
        unix_s,
        confirm_within_s,
        keep_connected,
        is_tracked,
        author,
        is_rollback,
        keeps_trial,
        file_id,
    } = metadata.clone();
    wire::ChangeMetadata {
        note,
        unix_s,
        confirm_within_s,
        keep_connected,
        is_tracked,
        author,
        is_rollback,
        keeps_trial,
        file_id,
    }
}

fn metadata_from_wire(
    metadata: Option<wire::ChangeMetadata>,
) -> Result<ChangeMetadata, CodecError> {
    let wire::ChangeMetadata {
        note,
        unix_s,
        confirm_within_s,
        keep_connected,
        is_tracked,
        author,
        is_rollback,
        keeps_trial,
        file_id,
    } = metadata.ok_or(CodecError::Invalid("the description of a configuration change"))?;
    Ok(ChangeMetadata {
        note,
        unix_s,
        confirm_within_s,
        keep_connected,
        is_tracked,
        author,
        is_rollback,
        keeps_trial,
        file_id,
    })
}

fn revision_to_wire(revision: &Revision) -> wire::SettingsChange {
    wire::SettingsChange {
        generation: revision.generation,
        edits: undo_to_wire(&revision.undo),
        is_whole: true,
        metadata: Some(metadata_to_wire(&revision.metadata)),
        number: 0,
    }
}

fn revision_from_wire(change: wire::SettingsChange) -> Result<Revision, CodecError> {
    Ok(Revision {
        generation: change.generation,
        metadata: metadata_from_wire(change.metadata)?,
        undo: undo_from_wire(change.edits),
    })
}
