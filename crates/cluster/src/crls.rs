//! The certificate revocation lists (CRLs) that the owner has downloaded, as opaque bytes.
//!
//! The lists are not configuration: storing one creates no revision, and no rollback undoes it. A
//! list is replicated in parts, and replaces the previous list of its URL with its last part.

use crate::digest::Mixer;
use crate::{CodecError, Refusal, limits, wire};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The prefix that turns the URL of a complete CRL into the name under which the delta CRL that it
/// announces is stored. The delta CRL's own URL would not do, because a CA may change it with each
/// complete CRL.
pub const DELTA_CRL_PREFIX: &str = "delta:";

/// A Raft log command that changes the cluster's downloaded certificate revocation lists (CRLs).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrlCommand {
    /// Adds one chunk of the CRL that was downloaded from a URL. A first chunk discards any CRL
    /// whose replication is incomplete.
    Part {
        /// The URL from which the CRL was downloaded.
        url: String,
        /// The index of this chunk within the CRL, from 0.
        number: u32,
        /// The bytes of this chunk of the CRL. Every chunk but the last has
        /// [`limits::CRL_PART_BYTES`].
        bytes: Arc<[u8]>,
        /// The CRL's signing key and download time, which only its last chunk carries.
        origin: Option<CrlOrigin>,
    },
    /// Removes the CRL of a URL.
    Remove {
        /// The URL from which the CRL was downloaded.
        url: String,
    },
}

/// The signing key and the download time of a CRL, as the downloading member verified them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrlOrigin {
    /// The hash of the CA key that signed the CRL.
    pub signer: [u8; 16],
    /// The time at which the CRL was downloaded, in seconds since 1970.
    pub unix_s: u64,
}

/// The bytes of a CRL in chunks, with a digest that is updated with each chunk, so that applying a
/// log entry never copies or hashes the whole CRL.
#[derive(Clone, Default, PartialEq, Eq)]
struct Parts {
    parts: Vec<Arc<[u8]>>,
    len: usize,
    digest: u64,
}

impl std::fmt::Debug for Parts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Parts({} bytes)", self.len)
    }
}

impl Parts {
    fn of(bytes: &[u8]) -> Self {
        let mut parts = Self::default();
        bytes.chunks(limits::CRL_PART_BYTES).for_each(|part| parts.push(part.into()));
        parts
    }

    fn push(&mut self, part: Arc<[u8]>) {
        self.len = self.len.saturating_add(part.len());
        self.digest = Mixer::new(self.digest).bytes(&part).end();
        self.parts.push(part);
    }
}

/// One complete downloaded CRL.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredCrl {
    parts: Parts,
    origin: CrlOrigin,
}

impl StoredCrl {
    /// Splits a CRL into chunks, each of which is replicated in one Raft log entry.
    #[must_use]
    pub fn new(der: &[u8], origin: CrlOrigin) -> Self {
        Self { parts: Parts::of(der), origin }
    }

    /// Returns the log command that replicates the CRL's chunk `number`, or `None` after the last
    /// chunk.
    #[must_use]
    pub fn part(&self, url: &str, number: u32) -> Option<CrlCommand> {
        let (bytes, rest) = self.parts.parts.get(number as usize..)?.split_first()?;
        let origin = rest.is_empty().then_some(self.origin);
        Some(CrlCommand::Part { url: url.to_owned(), number, bytes: Arc::clone(bytes), origin })
    }

    /// Returns a copy of the whole CRL.
    #[must_use]
    pub fn der(&self) -> Vec<u8> {
        self.parts.parts.concat()
    }

    /// Returns the size of the CRL in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.parts.len
    }

    /// Returns the signer of the CRL and the time of its download.
    #[must_use]
    pub const fn origin(&self) -> CrlOrigin {
        self.origin
    }

    /// Returns a fingerprint of the CRL and its origin.
    #[must_use]
    pub fn digest(&self) -> u64 {
        Mixer::new(self.parts.digest).bytes(&self.origin.signer).word(self.origin.unix_s).end()
    }
}

/// The downloaded CRLs of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Crls {
    lists: BTreeMap<String, Arc<StoredCrl>>,
    version: u64,
    /// The URL of the CRL that is being replicated in chunks, and the chunks that have arrived.
    incoming: Option<(String, Parts)>,
}

impl Crls {
    /// Returns the complete CRLs by URL.
    #[must_use]
    pub const fn lists(&self) -> &BTreeMap<String, Arc<StoredCrl>> {
        &self.lists
    }

    /// Returns a fingerprint of the downloaded CRLs that are completely replicated, which is 0 if
    /// there is none.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Checks that a CRL of `bytes` bytes may replace the CRL of `url` within the limits on
    /// replicated CRLs.
    ///
    /// # Errors
    /// Returns the limit that the CRL would exceed.
    pub fn check_room(&self, url: &str, bytes: usize) -> Result<(), Refusal> {
        let others = || self.lists.iter().filter(|(other, _)| *other != url);
        let total = others().fold(bytes, |sum, (_, list)| sum.saturating_add(list.size()));
        if url.strip_prefix(DELTA_CRL_PREFIX).unwrap_or(url).len() > limits::CRL_URL_BYTES_MAX {
            Err(Refusal::TooLarge("the URL of the CRL"))
        } else if bytes > limits::CRL_BYTES_MAX {
            Err(Refusal::TooLarge("the CRL"))
        } else if total > limits::CRLS_BYTES_MAX || others().count() >= limits::CRLS_MAX {
            Err(Refusal::TooLarge("the total of all downloaded CRLs"))
        } else {
            Ok(())
        }
    }

    /// Discards a partly replicated CRL, which only the owner that downloaded it could complete.
    pub(crate) fn abandon_incoming(&mut self) {
        self.incoming = None;
    }

    pub(crate) fn apply(&mut self, command: &CrlCommand) -> Result<(), Refusal> {
        let incoming = self.incoming.take();
        match command {
            CrlCommand::Remove { url } => drop(self.lists.remove(url)),
            CrlCommand::Part { url, number, bytes, origin } => {
                let continued = incoming.filter(|(known, _)| known == url && *number > 0);
                let mut parts = continued.map(|(_, parts)| parts).unwrap_or_default();
                // A snapshot stores a list in one piece, so the parts must be the ones that
                // splitting the list again gives.
                let least = if origin.is_some() { 1 } else { limits::CRL_PART_BYTES };
                if parts.parts.len() != *number as usize
                    || !(least..=limits::CRL_PART_BYTES).contains(&bytes.len())
                {
                    return Err(Refusal::CrlPartUnexpected);
                }
                self.check_room(url, parts.len.saturating_add(bytes.len()))?;
                parts.push(Arc::clone(bytes));
                let Some(origin) = *origin else {
                    self.incoming = Some((url.clone(), parts));
                    return Ok(());
                };
                self.lists.insert(url.clone(), Arc::new(StoredCrl { parts, origin }));
            }
        }
        self.update_version();
        Ok(())
    }

    fn update_version(&mut self) {
        self.version = self.lists.iter().fold(0, |version, (url, list)| {
            Mixer::new(version).bytes(url.as_bytes()).word(list.digest()).end()
        });
    }

    /// Returns a fingerprint of all CRLs, including a partly replicated one. It is 0 if there are
    /// no CRLs.
    pub(crate) fn digest(&self) -> u64 {
        self.incoming.as_ref().map_or(self.version, |(url, parts)| {
            Mixer::new(self.version).bytes(url.as_bytes()).word(parts.digest).end()
        })
    }

    pub(crate) fn to_wire(&self) -> Vec<wire::Crl> {
        let complete = self.lists.iter().map(|(url, it)| (url, &it.parts, Some(it.origin)));
        let all = complete.chain(self.incoming.iter().map(|(url, parts)| (url, parts, None)));
        let encoded = all.map(|(url, parts, origin)| wire::Crl {
            url: url.clone(),
            number: 0,
            bytes: parts.parts.concat(),
            origin: origin.map(CrlOrigin::to_wire),
        });
        encoded.collect()
    }

    pub(crate) fn from_wire(lists: Vec<wire::Crl>) -> Result<Self, CodecError> {
        let mut crls = Self::default();
        for wire::Crl { url, bytes, origin, .. } in lists {
            crls.check_room(&url, bytes.len())
                .map_err(|_| CodecError::Invalid("the size of a CRL"))?;
            match origin.as_ref().map(CrlOrigin::from_wire).transpose()? {
                Some(origin) => {
                    crls.lists.insert(url, Arc::new(StoredCrl::new(&bytes, origin)));
                }
                None => crls.incoming = Some((url, Parts::of(&bytes))),
            }
        }
        crls.update_version();
        Ok(crls)
    }
}

impl CrlOrigin {
    fn to_wire(self) -> wire::CrlOrigin {
        wire::CrlOrigin { signer: self.signer.to_vec(), unix_s: self.unix_s }
    }

    fn from_wire(origin: &wire::CrlOrigin) -> Result<Self, CodecError> {
        let signer = origin.signer.as_slice().try_into();
        let signer = signer.map_err(|_| CodecError::Invalid("the signer of a CRL"))?;
        Ok(Self { signer, unix_s: origin.unix_s })
    }
}

impl CrlCommand {
    pub(crate) fn to_wire(&self) -> wire::CrlStep {
        match self {
            Self::Remove { url } => wire::CrlStep::Remove(url.clone()),
            Self::Part { url, number, bytes, origin } => wire::CrlStep::Part(wire::Crl {
                url: url.clone(),
                number: *number,
                bytes: bytes.to_vec(),
                origin: origin.map(CrlOrigin::to_wire),
            }),
        }
    }

    pub(crate) fn from_wire(step: Option<wire::CrlStep>) -> Result<Self, CodecError> {
        Ok(match step.ok_or(CodecError::Invalid("the change of a CRL"))? {
            wire::CrlStep::Remove(url) => Self::Remove { url },
            wire::CrlStep::Part(wire::Crl { url, number, bytes, origin }) => {
                let origin = origin.as_ref().map(CrlOrigin::from_wire).transpose()?;
                Self::Part { url, number, bytes: bytes.into(), origin }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CRL_BYTES_MAX, CRL_PART_BYTES};
    use crate::{Command, Effect, Epoch, Incarnation, MemberId, Owner, State};

    const URL: &str = "http://ca.example.org/ca.crl";
    const ORIGIN: CrlOrigin = CrlOrigin { signer: [7; 16], unix_s: 1_798_000_000 };

    fn take_over(state: &mut State, epoch: u64) {
        let owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(epoch) };
        state.apply(state.applied() + 1, &Command::TakeOwnership { owner });
    }

    /// Applies a CRL command of the current owner (active node) to the replicated state, after
    /// encoding and decoding it.
    fn apply(state: &mut State, command: Option<CrlCommand>) -> Vec<Effect> {
        let command = Command::Crl { owner: state.owner().unwrap(), command: command.unwrap() };
        state.apply(state.applied() + 1, &Command::decode(&command.encode().unwrap()).unwrap())
    }

    #[test]
    fn crl_replicated_in_chunks_replaces_the_old_one_at_the_last_chunk_and_survives_snapshots() {
        let mut state = State::new();
        take_over(&mut state, 1);
        apply(&mut state, StoredCrl::new(b"old", ORIGIN).part(URL, 0));
        let der: Vec<u8> = (0..2 * CRL_PART_BYTES + 5).map(|it| (it % 251) as u8).collect();
        let new = StoredCrl::new(&der, ORIGIN);
        for number in 0..3 {
            assert_eq!(state.crls().lists()[URL].der(), b"old");
            assert_eq!(apply(&mut state, new.part(URL, number)), []);
            let restored = State::restore(&state.snapshot()).unwrap();
            assert_eq!((&restored, restored.hash()), (&state, state.hash()));
            state = restored;
        }
        assert_eq!(new.part(URL, 3), None);
        assert!(state.crls().lists()[URL].der() == der);
        assert_eq!(state.settings().generation(), 0);

        let mut other = state.clone();
        apply(&mut other, StoredCrl::new(b"other", ORIGIN).part(URL, 0));
        apply(&mut state, Some(CrlCommand::Remove { url: URL.into() }));
        assert_eq!(state.crls(), &Crls::default());
        assert_ne!(state.hash(), other.hash());
    }

    #[test]
    fn replicated_crl_chunk_is_refused_after_a_gap_a_failover_or_a_chunk_of_another_url() {
        let list = StoredCrl::new(&vec![1; 2 * CRL_PART_BYTES + 1], ORIGIN);
        for (url, number, takes_over) in [(URL, 2, false), (URL, 1, true), ("http://b", 1, false)] {
            let mut state = State::new();
            take_over(&mut state, 1);
            apply(&mut state, list.part(URL, 0));
            if takes_over {
                take_over(&mut state, 2);
            }
            let effects = apply(&mut state, list.part(url, number));
            assert_eq!(effects, [Effect::Refused(Refusal::CrlPartUnexpected)]);
            assert_eq!(state.crls(), &Crls::default());
        }
    }

    #[test]
    fn downloaded_crls_are_size_limited_each_and_in_total_not_counting_the_one_being_replaced() {
        let parts = Parts { len: CRL_BYTES_MAX, ..Parts::default() };
        let largest = Arc::new(StoredCrl { parts, origin: ORIGIN });
        let lists = ["a", "b"].map(|url| (url.to_owned(), Arc::clone(&largest))).into();
        let mut crls = Crls { lists, ..Crls::default() };
        assert_eq!(crls.check_room("a", CRL_BYTES_MAX), Ok(()));
        assert_eq!(crls.check_room("a", CRL_BYTES_MAX + 1), Err(Refusal::TooLarge("the CRL")));
        let third = StoredCrl::new(b"x", ORIGIN).part("c", 0).unwrap();
        assert_eq!(crls.apply(&third), Err(Refusal::TooLarge("the total of all downloaded CRLs")));
    }
}
