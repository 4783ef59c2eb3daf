//! The leader's management of the log key, which hides the secrets of the log from witnesses.
//!
//! ```text
//!   the cluster has a witness, but no key        create the first key
//!   a new full member advertises its public key  encrypt the current key to that member too
//!   a member that has the key was removed        add a key, which only the others get
//!   a member advertises another public key       add a key, which the previous one cannot read
//! ```
//!
//! The leader uses a key as soon as it has proposed it, because no later entry of its term can be
//! committed without that entry. A takeover needs no step here.
//!
//! The log decides who is a full member, so a witness gains nothing by advertising a public key. A
//! full member without the key votes and forwards entries like a witness until a leader gives it one.

use crate::store::LogStore;
use crate::{ProposalId, ProposeError, Replica, SnapshotData};
use holdfast_cluster::{Command, Keyring, LogKeys, MemberId, RecipientKey, State};
use holdfast_crypto::{Random, SecretBytes};
use raft::RawNode;
use raft::eraftpb::Snapshot;
use std::collections::BTreeMap;

/// The latest entry with log keys that this leader has proposed.
struct ProposedKeys {
    id: ProposalId,
    /// The keys, if they differ from those of the applied state.
    ring: Option<Keyring>,
}

/// This member's private key, and the log keys that it creates as a leader.
pub(crate) struct KeyIssuer {
    recipient_key: RecipientKey,
    random: Random,
    proposed: Option<ProposedKeys>,
}

impl KeyIssuer {
    pub(crate) fn new(seed: &[u8], stored_key: Option<RecipientKey>) -> Self {
        let mut random = Random::from_seed(&mut [0; 32]);
        random.mix(seed);
        let recipient_key = stored_key.unwrap_or_else(|| RecipientKey::generate(&mut random));
        Self { recipient_key, random, proposed: None }
    }

    fn mix_entropy(&mut self, entropy: &[u8]) {
        self.random.mix(entropy);
    }

    pub(crate) fn recipient_key(&self) -> &RecipientKey {
        &self.recipient_key
    }

    /// Returns the content of a leader's snapshot, to be decrypted with this member's key.
    pub(crate) fn receive(&self, snapshot: &Snapshot) -> SnapshotData {
        SnapshotData::received(snapshot.data.clone(), Some(self.recipient_key.clone()))
    }

    fn pending(&self, term: u64, applied: u64) -> Option<&ProposedKeys> {
        self.proposed.as_ref().filter(|it| it.id.term == term && it.id.index > applied)
    }

    /// Proposes the log keys, encrypted to this member and to the last public key of each recipient.
    /// A key is added if the log has none or if `renews` is set.
    fn propose(
        &mut self,
        node: &mut RawNode<LogStore>,
        state: &State,
        recipients: &[(MemberId, Vec<u8>)],
        renews: bool,
    ) -> Option<()> {
        let random = &mut self.random.fork();
        let (ring, transition) = match state.keyring() {
            None => Keyring::first(random).map(|(ring, key)| (Some(ring), key))?,
            Some(ring) if renews => (Some(ring.renewed(random)?), SecretBytes::default()),
            Some(_) => (None, SecretBytes::default()),
        };
        let mut members: BTreeMap<_, _> =
            recipients.iter().map(|(id, key)| (*id, &key[..])).collect();
        members.insert(MemberId(node.raft.id), self.recipient_key.public_key());
        let keys = ring.as_ref().or(state.keyring())?.wrap(members, random)?.into();
        let entry = Command::SetLogKeys { keys, transition }.encode().ok()?;
        node.propose(Vec::new(), entry.to_vec()).ok()?;
        let id = ProposalId { index: node.raft.raft_log.last_index(), term: node.raft.term };
        self.proposed = Some(ProposedKeys { id, ring });
        Some(())
    }
}

impl Replica {
    /// Mixes fresh random bytes into the generator of log keys.
    pub fn mix_entropy(&mut self, entropy: &[u8]) {
        self.keys.mix_entropy(entropy);
    }

    /// Returns whether `member` is a witness, lacks the log key, or cannot serve at the held level.
    pub(crate) fn cannot_own(&self, member: MemberId) -> bool {
        self.is_witness(member)
            || self.needs_held_migration(member)
            || member == self.config.id && self.state.is_locked()
            || self.state.log_keys().is_some_and(|keys| !keys.are_for(member))
    }

    fn has_witness(&self) -> bool {
        let membership = self.state.membership();
        membership.records().any(|(_, record)| record.witness)
            || self.config.witnesses.iter().any(|id| self.configuration.contains(*id))
    }

    /// Returns whether the log should be encrypted, and is not yet.
    pub(crate) fn awaits_first_key(&self) -> bool {
        self.state.log_keys().is_none() && self.has_witness()
    }

    /// Returns the public key that this member sends to the others, which is empty unless a leader
    /// needs it. In a new cluster it arrives with the feature level, and so before any secret.
    pub(crate) fn advertised_key(&self) -> &[u8] {
        let membership = self.state.membership();
        let is_new = membership.configuration().is_none() && !self.config.witnesses.is_empty();
        let is_needed = is_new || self.awaits_first_key() || self.state.is_locked();
        if is_needed && !membership.is_witness(self.config.id) {
            self.keys.recipient_key().public_key()
        } else {
            &[]
        }
    }

    fn is_entitled(&self, member: MemberId) -> bool {
        self.configuration.contains(member) && !self.is_witness(member)
    }

    fn is_key_exposed(&self) -> bool {
        let keys = self.state.log_keys();
        keys.is_some_and(|keys| keys.recipients().any(|(id, _)| !self.is_entitled(id)))
    }

    /// Returns whether this leader has applied every key of earlier leaders.
    fn knows_all_keys(&self) -> bool {
        self.node.store().term_of(self.state.applied()) == Some(self.term())
    }

    fn pending_keys(&self) -> Option<&ProposedKeys> {
        self.keys.pending(self.term(), self.state.applied())
    }

    /// Encodes a command as an entry, with its secrets encrypted if the log has a key.
    pub(crate) fn encode(&self, command: &Command) -> Result<Vec<u8>, ProposeError> {
        if self.state.is_locked() && command.owner().is_some() {
            return Err(ProposeError::Busy);
        }
        if command.has_secrets() {
            let proposed = self.pending_keys().and_then(|it| it.ring.as_ref());
            if !self.knows_all_keys() || proposed.is_none() && self.is_key_exposed() {
                return Err(ProposeError::Busy);
            }
            if let Some(ring) = proposed.or(self.state.keyring()) {
                return Ok(self.state.encrypt(command, ring)?);
            }
        }
        Ok(command.encode()?.to_vec())
    }

    /// Returns the public keys of full members that the log lacks.
    fn new_recipients(&self) -> impl Iterator<Item = (MemberId, &[u8])> {
        let advertised = self.peers.infos().map(|(id, it)| (id, it.public_key.as_slice()));
        advertised.filter(|(id, key)| {
            // An old message must not replace the key of a member that has restarted since.
            let is_new = |keys: &LogKeys| {
                self.is_active(*id) && keys.recipients().all(|known| known != (*id, *key))
            };
            key.len() == RecipientKey::PUBLIC_LEN
                && self.is_entitled(*id)
                && self.state.log_keys().is_none_or(is_new)
        })
    }

    /// Returns whether the first key would take from a full member secrets that it can use now. A
    /// witness that is being added does not wait for a member that is down.
    fn would_lock_out(&self) -> bool {
        let membership = self.state.membership();
        let is_urgent =
            membership.change().and_then(|it| it.add).is_some_and(|it| self.is_witness(it));
        self.established_members().any(|id| {
            id != self.config.id
                && self.is_entitled(id)
                && (self.is_active(id) || !is_urgent && membership.process(id).is_some())
                && self.new_recipients().all(|(known, _)| known != id)
        })
    }

    /// Proposes new log keys if they are due. Returns whether it did.
    pub(crate) fn advance_log_keys(&mut self) -> bool {
        let is_due = self.is_leader()
            && match self.state.log_keys() {
                None => self.awaits_first_key() && !self.would_lock_out(),
                Some(_) => self.is_key_exposed() || self.new_recipients().next().is_some(),
            };
        is_due
            && !self.cannot_own(self.config.id)
            && self.node.raft.lead_transferee.is_none()
            && self.knows_all_keys()
            && self.pending_keys().is_none()
            && self.propose_keys().is_some()
    }

    fn propose_keys(&mut self) -> Option<()> {
        // Whoever has a replaced recipient key must not read later entries.
        let has_key = |id| self.state.log_keys().is_some_and(|keys| keys.are_for(id));
        let renews = self.new_recipients().any(|(id, _)| has_key(id)) || self.is_key_exposed();
        let known = self.state.log_keys().into_iter().flat_map(LogKeys::recipients);
        let recipients = known.filter(|(id, _)| self.is_entitled(*id)).chain(self.new_recipients());
        let recipients: Vec<_> = recipients.map(|(id, key)| (id, key.to_vec())).collect();
        self.keys.propose(&mut self.node, &self.state, &recipients, renews)
    }
}
