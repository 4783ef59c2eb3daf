//! Snapshot content that is encoded or decoded lazily, off the replica's thread.
//!
//! Encoding or decoding 100,000 SAs takes longer than a lease lasts. The replica therefore only
//! freezes its state, which is cheap, and the thread that stores the snapshot encodes it. Until
//! then the snapshot is not sent to any member. Likewise, the storing thread decodes a received
//! snapshot before it reports the snapshot as stored.
//!
//! ```text
//!   lazy(frozen)    --[storing thread: encode]-->  bytes          sent to lagging members
//!   received(bytes) --[storing thread: restore]--> bytes, State --> the replica takes the State
//! ```

use bytes::Bytes;
use holdfast_cluster::{CodecError, Frozen, RecipientKey, State};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use zeroize::Zeroizing;

/// The content of a snapshot. Contains keys, which are zeroized when the last clone is dropped.
///
/// The first access through [`Deref`] encodes the snapshot, so only code that stores it or reads it
/// back should dereference it. A replica only checks whether it is [`ready`](Self::ready).
#[derive(Clone)]
pub struct SnapshotData(Arc<Content>);

struct Content {
    /// The encoded snapshot. The buffer's owner zeroizes it on drop.
    bytes: OnceLock<Bytes>,
    source: Mutex<Source>,
}

/// The encoding or decoding work that is still pending for a Raft snapshot.
enum Source {
    /// The frozen copy of the replicated state still has to be encoded as a snapshot.
    Origin(Box<Origin>),
    /// The snapshot that was received from the leader still has to be decoded.
    Received(Option<RecipientKey>),
    /// The result of decoding a received Raft snapshot, which the replica has not taken yet.
    Restored(Box<Result<State, CodecError>>),
    /// The Raft snapshot needs no further encoding or decoding.
    Done,
}

struct Origin {
    frozen: Frozen,
    /// The previous Raft snapshot. Zeroizing its content is slow, so the thread that encodes the
    /// new snapshot drops it.
    _superseded: Option<SnapshotData>,
}

impl SnapshotData {
    /// Creates a Raft snapshot that is encoded on first access. The accessing thread also drops the
    /// previous snapshot, `superseded`.
    #[must_use]
    pub fn lazy(frozen: Frozen, superseded: Option<Self>) -> Self {
        let origin = Box::new(Origin { frozen, _superseded: superseded });
        Self(Arc::new(Content {
            bytes: OnceLock::new(),
            source: Mutex::new(Source::Origin(origin)),
        }))
    }

    /// Wraps a snapshot from the leader, to be decoded by the thread that stores it. The owner of
    /// the `bytes` buffer is responsible for zeroizing it.
    #[must_use]
    pub fn received(bytes: Bytes, own: Option<RecipientKey>) -> Self {
        Self::of(bytes, Source::Received(own))
    }

    fn of(bytes: Bytes, source: Source) -> Self {
        Self(Arc::new(Content { bytes: OnceLock::from(bytes), source: Mutex::new(source) }))
    }

    /// Returns the Raft snapshot's bytes if it is already encoded.
    #[must_use]
    pub fn ready(&self) -> Option<&[u8]> {
        self.0.bytes.get().map(|bytes| &**bytes)
    }

    /// Returns the Raft snapshot as shared [`Bytes`], without copying, if it is already encoded.
    pub(crate) fn ready_bytes(&self) -> Option<Bytes> {
        self.ready().map(|_| Bytes::from_owner(self.clone()))
    }

    /// Returns whether the Raft snapshot was received from the leader and is not decoded yet.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        matches!(*self.0.source(), Source::Received(_))
    }

    /// Decodes a received snapshot, unless that was already done, and keeps the state for the
    /// replica. Call this before storing the snapshot.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the snapshot cannot be decoded. Neither the snapshot nor later
    /// batches may then be stored. The batch must still be reported as persisted, so that the
    /// replica halts with the reason.
    pub fn restore(&self) -> Result<(), CodecError> {
        let mut source = self.0.source();
        if let Source::Received(own) = &*source {
            // A panic during decoding leaves the received bytes unchanged.
            let restored = State::restore_as(own.as_ref(), self.ready().unwrap_or_default());
            *source = Source::Restored(Box::new(restored));
        }
        match &*source {
            Source::Restored(restored) => {
                restored.as_ref().as_ref().map(drop).map_err(Clone::clone)
            }
            _ => Ok(()),
        }
    }

    /// Takes the replicated state out of a received Raft snapshot, decoding it now if necessary.
    /// Call this only once.
    pub(crate) fn take_restored(&self) -> Result<State, CodecError> {
        self.restore()?;
        match std::mem::replace(&mut *self.0.source(), Source::Done) {
            Source::Restored(restored) => *restored,
            _ => State::restore(self),
        }
    }
}

impl Content {
    fn source(&self) -> MutexGuard<'_, Source> {
        // Poisoning is harmless, because the value is never left partly updated.
        self.source.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn encode(&self, encode: impl FnOnce(&Frozen) -> Zeroizing<Vec<u8>>) -> Bytes {
        let mut source = self.source();
        let Source::Origin(origin) = &*source else { return Bytes::new() };
        // Drop the frozen state only after encoding, so that the next reader can retry after a
        // panic.
        let bytes = Bytes::from_owner(encode(&origin.frozen));
        *source = Source::Done;
        bytes
    }
}

impl Deref for SnapshotData {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.bytes.get_or_init(|| self.0.encode(Frozen::encode))
    }
}

impl AsRef<[u8]> for SnapshotData {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<Zeroizing<Vec<u8>>> for SnapshotData {
    fn from(bytes: Zeroizing<Vec<u8>>) -> Self {
        Self::of(Bytes::from_owner(bytes), Source::Done)
    }
}

impl From<Vec<u8>> for SnapshotData {
    fn from(bytes: Vec<u8>) -> Self {
        Zeroizing::new(bytes).into()
    }
}

impl Default for SnapshotData {
    fn default() -> Self {
        Self::of(Bytes::new(), Source::Done)
    }
}

impl PartialEq for SnapshotData {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for SnapshotData {}

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ready() {
            Some(bytes) => write!(f, "{} bytes", bytes.len()),
            None => f.write_str("to be encoded"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::Command;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    #[test]
    fn snapshot_is_encoded_on_first_access_which_drops_the_previous_snapshot() {
        let mut state = State::new();
        state.apply(1, &Command::Noop);
        let old = SnapshotData::from(vec![1, 2, 3]);
        let watch = Arc::downgrade(&old.0);
        let data = SnapshotData::lazy(state.freeze(), Some(old));
        let clone = data.clone();
        state.apply(2, &Command::Noop);
        assert_eq!(clone.ready(), None);
        assert!(watch.upgrade().is_some(), "not by the thread that makes the new one");
        assert_eq!(State::restore(&data).unwrap().applied(), 1);
        assert_eq!(clone.ready(), Some(&*data));
        assert!(watch.upgrade().is_none());
        assert_eq!(clone.ready_bytes().unwrap(), data.to_vec());
    }
    #[test]
    fn snapshot_encoding_is_retried_after_a_panic() {
        let mut state = State::new();
        state.apply(7, &Command::Noop);
        let data = SnapshotData::lazy(state.freeze(), None);
        let read =
            || data.0.bytes.get_or_init(|| data.0.encode(|_| panic!("on purpose, by a test")));
        assert!(catch_unwind(AssertUnwindSafe(|| read().len())).is_err());
        assert_eq!(data.ready(), None);
        assert_eq!(State::restore(&data).unwrap().applied(), 7);
    }

    #[test]
    fn received_snapshot_is_decoded_once_and_handed_to_the_replica() {
        let mut state = State::new();
        state.apply(3, &Command::Noop);
        let received = || SnapshotData::received(Bytes::from_owner(state.snapshot()), None);
        let data = received();
        let stored = data.clone();
        assert!(stored.is_unread() && stored.ready().is_some());
        stored.restore().unwrap();
        assert!(!data.is_unread());
        assert_eq!(data.take_restored().unwrap(), state);
        // This also works if the snapshot was not decoded beforehand.
        assert_eq!(received().take_restored().unwrap(), state);
        let broken = SnapshotData::received(Bytes::from_static(b"no snapshot"), None);
        let error = broken.restore().unwrap_err();
        assert_eq!(broken.take_restored().unwrap_err(), error);
    }
}
