//! Encryption of the secret fields of entries and snapshots, so that a witness cannot read them.
//!
//! ```text
//!   leader: Command --encrypt--> entry --+--decrypt--> full member: the state has the secrets
//!                                        '-----------> witness: the state has the ciphertexts
//! ```
//!
//! A state without the log key is *locked*. It applies every entry with the same result as the
//! other states, so a witness can compact its log and send its snapshot to a full member. Results
//! depend only on the lengths of secrets and on whether two are equal, and `fields` preserves both.
//!
//! [`Command::SetLogKeys`] carries the current key, encrypted to each full member, and all earlier
//! keys, encrypted under the current one. The earlier keys stay, because a witness cannot
//! re-encrypt what it holds. Key 0 is the *transition key*: the first such entry has it in plaintext,
//! and a witness encrypts the secrets that it already knows under it and then forgets it.

mod fields;
mod keys;

pub(crate) use fields::{decrypt_settings, decrypt_snapshot, encrypt_snapshot};
pub(crate) use keys::OVERHEAD;
pub use keys::{Keyring, RecipientKey};

use crate::records::{ChildRecord, IkeRecord, fixed_digest};
use crate::{CodecError, Command, Effect, LogKeys, SettingsCommand, State, codec, limits};
use holdfast_crypto::SecretBytes;
use prost::Message;
use std::sync::Arc;

/// The replicated log keys, and what this member can read of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Encryption {
    pub(crate) keys: Option<Arc<LogKeys>>,
    pub(crate) ring: Option<Arc<Keyring>>,
}

impl Encryption {
    pub(crate) fn open(keys: Option<LogKeys>, own: Option<&RecipientKey>) -> Self {
        let ring = keys.as_ref().zip(own).and_then(|(keys, own)| keys.open(own));
        Self { keys: keys.map(Arc::new), ring: ring.map(Arc::new) }
    }
}

impl Command {
    /// Returns whether the command may contain a key or a password.
    #[must_use]
    pub const fn has_secrets(&self) -> bool {
        matches!(
            self,
            Self::Ike { .. }
                | Self::SetMarkSecret { .. }
                | Self::Settings { command: SettingsCommand::Propose { .. }, .. }
        )
    }
}

impl State {
    /// Returns the encrypted log keys, or `None` while the log has its secrets in plaintext.
    #[must_use]
    pub fn log_keys(&self) -> Option<&LogKeys> {
        self.encryption.keys.as_deref()
    }

    /// Returns the log keys, if this member can read them.
    #[must_use]
    pub fn keyring(&self) -> Option<&Keyring> {
        self.encryption.ring.as_deref()
    }

    /// Returns whether this state holds ciphertexts in place of its secrets. Its SAs and its
    /// configuration must then not be used.
    #[must_use]
    pub const fn is_locked(&self) -> bool {
        self.encryption.keys.is_some() && self.encryption.ring.is_none()
    }

    /// Returns the length that a secret of this state has in plaintext.
    pub(crate) fn secret_len(&self, secret: &SecretBytes) -> usize {
        secret.len().saturating_sub(if self.is_locked() { OVERHEAD } else { 0 })
    }

    /// Encodes a command as an entry whose secrets are encrypted under the newest key of `ring`.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the command is too large, or if it proposes a configuration whose
    /// predecessor this state has not applied.
    pub fn encrypt(&self, command: &Command, ring: &Keyring) -> Result<Vec<u8>, CodecError> {
        let mut message = command.to_wire();
        codec::check_size(message.encoded_len(), limits::COMMAND_BYTES_MAX)?;
        fields::encrypt_command(&mut message, ring, &self.settings)?;
        codec::check_size(message.encoded_len(), limits::ENTRY_BYTES_MAX)?;
        Ok(message.encode_to_vec())
    }

    /// Decodes the next entry for [`Self::apply_as`]. An empty entry is [`Command::Noop`].
    ///
    /// # Errors
    /// Returns [`CodecError`] if the entry is corrupt or was written by a newer release.
    pub fn decode(&self, bytes: &[u8]) -> Result<Command, CodecError> {
        if bytes.is_empty() {
            return Ok(Command::Noop);
        }
        let mut message = codec::parse_command(bytes)?;
        match self.keyring() {
            Some(ring) => fields::decrypt_command(&mut message, ring)?,
            None => fields::adopt_fingerprints(&mut message, &self.settings),
        }
        Command::from_wire(message)
    }

    /// Applies an entry like [`Self::apply`], as the member with the key `own`. If the entry locks
    /// or unlocks the state, all records are rebuilt, and the previous state is returned as well.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the entry's keys do not fit the state.
    pub fn apply_as(
        &mut self,
        own: Option<&RecipientKey>,
        index: u64,
        command: &Command,
    ) -> Result<(Vec<Effect>, Option<Box<Self>>), CodecError> {
        let (was_locked, is_new) = (self.is_locked(), index > self.applied());
        let effects = self.apply(index, command);
        let (Command::SetLogKeys { keys, transition }, true) = (command, is_new) else {
            return Ok((effects, None));
        };
        let ring = own.and_then(|own| keys.open(own));
        if ring.is_none() == was_locked {
            self.encryption.ring = ring.map(Arc::new);
            return Ok((effects, None));
        }
        if !was_locked && self.encryption.ring.is_none() {
            let ring = Keyring::from_bytes(transition.as_bytes());
            let ring = ring.ok_or(CodecError::Invalid("the transition key"))?;
            self.encryption.ring = Some(Arc::new(ring));
        }
        let rebuilt = Self::restore_as(own, &self.snapshot())?;
        Ok((effects, Some(Box::new(std::mem::replace(self, rebuilt)))))
    }

    pub(crate) fn set_log_keys(&mut self, keys: &Arc<LogKeys>) -> Vec<Effect> {
        if self.encryption.keys.replace(Arc::clone(keys)).is_none() {
            self.ike_sas.update_all(|ike: &mut IkeRecord| ike.digest_only(SecretBytes::len));
            self.children.update_all(ChildRecord::digest_no_parameters);
        }
        Vec::new()
    }

    /// Returns to plaintext. A locked state must have no SAs, and loses its other secrets too.
    pub(crate) fn end_encryption(&mut self) {
        if self.is_locked() {
            (self.settings, self.mark_secret) = (Arc::default(), None);
        }
        self.encryption = Encryption::default();

        self.ike_sas.update_all(IkeRecord::digest_plaintext);
        self.children.update_all(|child| child.fixed = fixed_digest(&child.parameters));
    }
}
