//! The secret fields of entries and snapshots, and their encrypted forms.
//!
//! The state machine compares two kinds of secret, and a locked state must get the same answers
//! although the two sides may be encrypted under different keys:
//!
//! * A Child SA's keys are random, so their digests can take their place. The ciphertext follows in
//!   a field of its own, which a locked state keeps.
//! * A setting may hold a weak password, so its fingerprints depend on the log key. An edit therefore
//!   also names the stored value that it equals, and a locked state copies that value's fingerprint.

use super::Keyring;

use crate::wire::{self, Body, Change, Fingerprints, Secret, SettingsStep};
use crate::{CodecError, Setting, Settings};
use holdfast_crypto::SecretBytes;
use holdfast_options::stored::login_lines;

use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

enum Field<'a> {
    Opaque(&'a mut Secret),
    ChildKeys(&'a mut wire::ChildParameters),
    Setting(&'a mut wire::Setting),
}

impl Field<'_> {
    fn encrypt(self, ring: &Keyring) {
        match self {
            Self::Opaque(secret) => *secret = Secret { bytes: ring.encrypt(&secret.bytes) },
            Self::ChildKeys(message) => {
                let keys: Vec<&[u8]> = child_keys(message).map(|key| &*key).collect();
                message.encrypted_keys = Some(ring.encrypt(SecretBytes::concat(&keys).as_bytes()));
                for key in child_keys(message) {
                    let digest =
                        Sha256::new_with_prefix(b"holdfast key").chain_update(&*key).finalize();
                    key.iter_mut().zip(digest.iter().cycle()).for_each(|(to, byte)| *to = *byte);
                }
            }
            Self::Setting(wire::Setting { text: Some(text), fingerprints, .. }) => {
                let login =
                    Zeroizing::new(login_lines(&text.bytes).collect::<Vec<_>>().join(&b'\n'));
                let fingerprints = fingerprints.get_or_insert_default();
                fingerprints.text = ring.fingerprint(&text.bytes);
                fingerprints.login = ring.fingerprint(&login);
                Field::Opaque(text).encrypt(ring);
            }
            Self::Setting(_) => {}
        }
    }

    fn decrypt(self, ring: &Keyring) -> Result<(), CodecError> {
        match self {
            Self::Opaque(secret) => {
                secret.bytes = std::mem::take(&mut *ring.decrypt(&secret.bytes)?)
            }
            Self::ChildKeys(message) => {
                let keys = ring.decrypt(&message.encrypted_keys.take().unwrap_or_default())?;
                let mut rest = keys.as_slice();
                for key in child_keys(message) {
                    let own = rest.split_off(..key.len()).ok_or(CodecError::Undecryptable)?;
                    key.copy_from_slice(own);
                }
            }
            Self::Setting(setting) => {
                setting.fingerprints = None;
                setting.text.iter_mut().try_for_each(|text| Field::Opaque(text).decrypt(ring))?;
            }
        }
        Ok(())
    }
}

fn child_keys(parameters: &mut wire::ChildParameters) -> impl Iterator<Item = &mut [u8]> {
    let keys = parameters.inbound_key.iter_mut().chain(&mut parameters.outbound_key);
    keys.filter_map(|key| Some(key.key.as_mut()?.bytes.as_mut_slice()))
}

fn proposal_of(command: &mut wire::Command) -> Option<&mut wire::SettingsChange> {
    let Some(Body::Settings(settings)) = &mut command.body else { return None };
    let Some(SettingsStep::Propose(change)) = &mut settings.step else { return None };
    Some(change)
}

fn of_change(change: &mut wire::StateChange) -> Option<Field<'_>> {
    match change.change.as_mut()? {
        Change::PutIke(ike) => ike.state.as_mut().map(Field::Opaque),
        Change::PatchIke(ike) => ike.patch.as_mut().map(Field::Opaque),
        Change::PutChild(child) => child.parameters.as_mut().map(Field::ChildKeys),
        _ => None,
    }
}

fn of_command(command: &mut wire::Command) -> Vec<Field<'_>> {
    match &mut command.body {
        Some(Body::Ike(ike)) => ike.changes.iter_mut().filter_map(of_change).collect(),
        Some(Body::SetMarkSecret(set)) => set.secret.iter_mut().map(Field::Opaque).collect(),
        Some(Body::Settings(wire::ChangeSettings {
            step: Some(SettingsStep::Propose(change)),
            ..
        })) => change.edits.iter_mut().map(Field::Setting).collect(),
        _ => Vec::new(),
    }
}

fn of_settings(settings: &mut wire::Settings) -> impl Iterator<Item = Field<'_>> {
    let changes = settings.proposal.iter_mut().chain(&mut settings.revisions);
    let trial = settings.earlier_trial.iter_mut().flat_map(|trial| &mut trial.undo);
    let edits = changes.flat_map(|change| &mut change.edits);
    let kept = &mut settings.kept_credentials;
    settings.active.iter_mut().chain(kept).chain(edits).chain(trial).map(Field::Setting)
}

fn of_snapshot(snapshot: &mut wire::Snapshot) -> impl Iterator<Item = Field<'_>> {
    let ike_sas =
        snapshot.ike_sas.iter_mut().flat_map(|it| it.state.iter_mut().chain(&mut it.patch));
    let children = snapshot.children.iter_mut().filter_map(|it| it.parameters.as_mut());
    let opaque = ike_sas.chain(&mut snapshot.mark_secret).map(Field::Opaque);
    let settings = snapshot.settings.iter_mut().flat_map(of_settings);
    opaque.chain(children.map(Field::ChildKeys)).chain(settings)
}

pub(super) fn encrypt_command(
    command: &mut wire::Command,
    ring: &Keyring,
    settings: &Settings,
) -> Result<(), CodecError> {
    if let Some(change) = proposal_of(command) {
        // The edits would be compared with other values than those that they will meet.
        if change.generation > settings.generation().saturating_add(1) {
            return Err(CodecError::Invalid("the previous revision"));
        }
        for edit in &mut change.edits {
            let Some(Secret { bytes: text }) = &edit.text else { continue };
            let stored = settings.comparable(&edit.name).map(|it| Some(it?.text().as_bytes()));
            let find = |is_same: &dyn Fn(&[u8]) -> bool| {
                stored.iter().position(|it| it.is_some_and(is_same)).map(|place| place as u32)
            };
            edit.fingerprints = Some(Fingerprints {
                text_of: find(&|other| other == text),
                login_of: find(&|other| login_lines(other).eq(login_lines(text))),
                ..Fingerprints::default()
            });
        }
    }
    of_command(command).into_iter().for_each(|field| field.encrypt(ring));
    Ok(())
}

/// Gives each encrypted edit the fingerprints of the stored values that it equals.
pub(super) fn adopt_fingerprints(command: &mut wire::Command, settings: &Settings) {
    for edit in proposal_of(command).into_iter().flat_map(|change| &mut change.edits) {
        let Some(own) = &mut edit.fingerprints else { continue };
        let stored = settings.comparable(&edit.name).map(|it| it.and_then(Setting::fingerprints));
        let at = |place: Option<u32>| *stored.get(place? as usize)?;
        own.text = at(own.text_of.take()).map_or(own.text, |it| it.text);
        own.login = at(own.login_of.take()).map_or(own.login, |it| it.login);
    }
}

pub(super) fn decrypt_command(
    command: &mut wire::Command,
    ring: &Keyring,
) -> Result<(), CodecError> {
    of_command(command).into_iter().try_for_each(|field| field.decrypt(ring))
}

pub(crate) fn encrypt_snapshot(snapshot: &mut wire::Snapshot, ring: &Keyring) {
    of_snapshot(snapshot).for_each(|field| field.encrypt(ring));
}

pub(crate) fn decrypt_snapshot(
    snapshot: &mut wire::Snapshot,
    ring: &Keyring,
) -> Result<(), CodecError> {
    of_snapshot(snapshot).try_for_each(|field| field.decrypt(ring))
}

pub(crate) fn decrypt_settings(
    settings: &mut wire::Settings,
    ring: &Keyring,
) -> Result<(), CodecError> {
    of_settings(settings).try_for_each(|field| field.decrypt(ring))
}
