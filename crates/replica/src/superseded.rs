//! Deferred disposal of the state or log that a snapshot has replaced.

use crate::SnapshotData;
use bytes::Bytes;
use holdfast_cluster::State;
use raft::eraftpb::Entry;
use std::collections::VecDeque;
use std::fmt;
use zeroize::Zeroize;

/// A replicated state or Raft log that a snapshot has replaced. It contains many keys and only
/// needs to be dropped.
///
/// Zeroizing 100,000 keys takes longer than a tick, so drop this outside the time-critical thread.
pub struct Superseded(What);

enum What {
    State { _state: Box<State> },
    Log { entries: VecDeque<Entry>, _snapshot: Option<SnapshotData> },
}

impl Superseded {
    pub(crate) fn state(state: State) -> Self {
        Self(What::State { _state: Box::new(state) })
    }

    pub(crate) fn log(entries: VecDeque<Entry>, snapshot: Option<SnapshotData>) -> Self {
        Self(What::Log { entries, _snapshot: snapshot })
    }
}

impl Drop for Superseded {
    fn drop(&mut self) {
        if let What::Log { entries, .. } = &mut self.0 {
            entries.iter_mut().for_each(|entry| wipe(&mut entry.data));
        }
    }
}

impl fmt::Debug for Superseded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            What::State { .. } => "a state",
            What::Log { .. } => "a log",
        })
    }
}

/// Zeroizes a buffer of Raft data that may contain keys, unless other references to it exist.
/// raft-rs or a message in flight may hold a reference for a moment longer.
pub(crate) fn wipe(data: &mut Bytes) {
    if let Ok(mut bytes) = std::mem::take(data).try_into_mut() {
        bytes.zeroize();
    }
}
