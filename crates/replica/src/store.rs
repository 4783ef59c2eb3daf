//! The in-memory log that raft-rs reads. It holds both synced entries and entries that are still
//! being written; raft-rs tracks which are which (asynchronous Ready).

use crate::SnapshotData;
use crate::output::{EntryKind, HardState, LogEntry, SnapshotImage};
use crate::superseded::{Superseded, wipe};
use holdfast_cluster::{Configuration, MemberId};
use raft::eraftpb::{
    ConfState, Entry, EntryType, HardState as RaftHardState, Snapshot, SnapshotMetadata,
};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};

#[derive(Default)]
pub(crate) struct LogStore {
    hard_state: RaftHardState,
    members: ConfState,
    /// The index and term of the Raft log entry just before the first entry in `entries`.
    before: (u64, u64),
    entries: VecDeque<Entry>,
    /// The total size in bytes of the Raft log entries after the latest snapshot.
    bytes_since_snapshot: u64,
    /// The latest Raft snapshot's log position, and the Raft configuration at that position.
    snapshot: SnapshotMetadata,
    /// The Raft snapshot's content, or `None` once it is on disk and no member needs it.
    data: Option<SnapshotData>,
    /// The size of the Raft snapshot's content in bytes at the time it was freed from memory.
    data_len: u64,
    /// Whether a member needs a new Raft snapshot, because none is available or the current one is
    /// too old for it.
    snapshot_wanted: Cell<bool>,
    /// Whether another member is still waiting for a Raft snapshot from this member.
    is_awaited: Cell<bool>,
    /// The total number of Raft log entries that were overwritten by conflicting entries.
    replaced: u64,
}

impl LogStore {
    pub(crate) fn new(
        members: ConfState,
        hard_state: HardState,
        snapshot: Option<&SnapshotImage>,
        entries: &[LogEntry],
    ) -> Self {
        let hard_state = hard_state_to_raft(hard_state);
        let mut store = Self { hard_state, members, ..Self::default() };
        if let Some(image) = snapshot {
            let metadata = store.metadata(image);
            drop(store.install(metadata, image.data.clone()));
        }
        for entry in entries {
            store.append_one(entry_to_raft(entry));
        }
        store
    }

    pub(crate) fn first(&self) -> u64 {
        self.before.0.saturating_add(1)
    }

    pub(crate) fn last(&self) -> u64 {
        self.before.0.saturating_add(self.entries.len() as u64)
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.first())?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        self.get(index).map(|entry| entry.term)
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    /// Returns the size of the Raft snapshot in bytes, once it is encoded.
    pub(crate) fn snapshot_bytes(&self) -> Option<u64> {
        match &self.data {
            Some(data) => data.ready().map(|bytes| bytes.len() as u64),
            None => Some(self.data_len),
        }
    }

    /// Returns whether there is no Raft snapshot content in memory to send to a follower.
    pub(crate) fn is_snapshot_released(&self) -> bool {
        self.data.is_none()
    }

    /// Removes the Raft snapshot's content from memory and returns it, unless this member is the
    /// leader and a follower is waiting for it. The content is as large as the whole replicated
    /// state, and can be rebuilt from that state.
    pub(crate) fn release_snapshot(&mut self, is_leader: bool) -> Option<SnapshotData> {
        self.is_awaited.set(is_leader && self.is_awaited.get());
        if self.is_awaited.get() {
            return None;
        }
        let len = self.snapshot_bytes()?;
        let data = self.data.take()?;
        self.data_len = len;
        Some(data)
    }

    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    pub(crate) fn hard_state(&self) -> HardState {
        let RaftHardState { term, vote, commit, .. } = self.hard_state;
        HardState { term, vote, commit }
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: &RaftHardState) {
        self.hard_state = hard_state.clone();
    }

    /// Appends entries to the in-memory Raft log. A conflicting entry is replaced, and all later
    /// entries are dropped. Returns whether that happened, in which case the dropped entries are
    /// still readable on disk.
    pub(crate) fn append(&mut self, entries: &[Entry]) -> bool {
        let before = self.replaced;
        for entry in entries {
            self.append_one(entry.clone());
        }
        self.replaced != before
    }

    fn append_one(&mut self, entry: Entry) {
        let Some(kept) = entry.index.checked_sub(self.first()) else { return };
        let kept = usize::try_from(kept).unwrap_or(usize::MAX);
        while self.entries.len() > kept {
            if let Some(mut dropped) = self.entries.pop_back() {
                self.replaced = self.replaced.saturating_add(1);
                self.bytes_since_snapshot =
                    self.bytes_since_snapshot.saturating_sub(dropped.data.len() as u64);
                wipe(&mut dropped.data);
            }
        }
        self.bytes_since_snapshot =
            self.bytes_since_snapshot.saturating_add(entry.data.len() as u64);
        self.entries.push_back(entry);
    }

    fn metadata(&self, image: &SnapshotImage) -> SnapshotMetadata {
        let (index, term) = (image.index, image.term);
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(self.members.clone());
        metadata
    }

    /// Restarts the in-memory Raft log at a received or recovered snapshot, and returns the log's
    /// previous contents.
    pub(crate) fn install(&mut self, metadata: SnapshotMetadata, data: SnapshotData) -> Superseded {
        self.before = (metadata.index, metadata.term);
        self.hard_state.term = self.hard_state.term.max(metadata.term);
        self.hard_state.commit = self.hard_state.commit.max(metadata.index);
        self.bytes_since_snapshot = 0;
        self.members = metadata.get_conf_state().clone();
        self.snapshot = metadata;
        let entries = std::mem::take(&mut self.entries);
        Superseded::log(entries, self.data.replace(data))
    }

    /// Returns the current Raft snapshot, if its content is still in memory.
    pub(crate) fn image(&self) -> Option<SnapshotImage> {
        let (index, term) = (self.snapshot.index, self.snapshot.term);
        Some(SnapshotImage { index, term, data: self.data.clone()? })
    }

    /// Sets the Raft membership configuration that results from the applied log entries.
    pub(crate) fn set_members(&mut self, members: ConfState) {
        self.members = members;
    }

    /// Returns whether a new Raft snapshot was requested, and clears the request.
    pub(crate) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    /// Stores a snapshot of this member's own state, and removes and returns the Raft log entries
    /// that it covers. They can be as large as the state, which is too much to zeroize in one turn.
    /// The last `retained` entries (at most `retained_bytes`) are kept for slightly lagging
    /// followers.
    ///
    /// The first entry of the log is always dropped. This forces a joining member to start from a
    /// snapshot, which it needs because no entry records the initial voters.
    pub(crate) fn compact(
        &mut self,
        image: &SnapshotImage,
        retained: u64,
        retained_bytes: u64,
    ) -> Superseded {
        self.snapshot = self.metadata(image);
        self.data = Some(image.data.clone());

        let forget_to = image.index.saturating_sub(retained).max(1);
        let mut forgotten = std::mem::take(&mut self.entries);
        let mut bytes = 0_u64;
        let mut is_kept = |entry: &mut Entry| {
            let size = entry.data.len().saturating_add(size_of::<Entry>());
            bytes = bytes.saturating_add(size as u64);
            entry.index > forget_to && (entry.index > image.index || bytes <= retained_bytes)
        };
        while let Some(entry) = forgotten.pop_back_if(&mut is_kept) {
            self.entries.push_front(entry);
        }
        if let Some(last) = forgotten.back() {
            self.before = (last.index, last.term);
        }

        let behind = self.entries.iter().filter(|entry| entry.index > image.index);
        self.bytes_since_snapshot = behind.map(|entry| entry.data.len() as u64).sum();
        Superseded::log(forgotten, None)
    }

    pub(crate) fn entries_after(&self, index: u64) -> Vec<LogEntry> {
        self.entries.iter().filter(|entry| entry.index > index).map(entry_from_raft).collect()
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last().saturating_add(1) {
            return Err(StorageError::Unavailable.into());
        }
        let most = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0u64;
        let mut found = Vec::new();
        for index in low..high {
            let entry = self.get(index).ok_or(StorageError::Unavailable)?;
            size = size.saturating_add(u64::from(protobuf::Message::compute_size(entry)));
            if size > most && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.before.0 {
            return Err(StorageError::Compacted.into());
        }
        self.term_of(index).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let index = self.snapshot_index();
        // A member ignores a snapshot whose configuration does not include it.
        let known = configuration_from_raft(self.snapshot.get_conf_state());
        let unknown = !known.contains(MemberId(to));
        // raft-rs asks again with every heartbeat until a snapshot is available.
        self.is_awaited.set(true);
        let data = self.data.as_ref().filter(|_| index > 0 && index >= request_index && !unknown);
        let Some(data) = data else {
            self.snapshot_wanted.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        let data = data.ready_bytes().ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
        self.is_awaited.set(false);
        let mut snapshot = Snapshot { data, ..Snapshot::default() };
        snapshot.set_metadata(self.snapshot.clone());
        Ok(snapshot)
    }
}

pub(crate) fn hard_state_to_raft(hard_state: HardState) -> RaftHardState {
    let HardState { term, vote, commit } = hard_state;
    RaftHardState { term, vote, commit, ..RaftHardState::default() }
}

pub(crate) fn entry_to_raft(entry: &LogEntry) -> Entry {
    let mut raft = Entry::default();
    raft.set_entry_type(match entry.kind {
        EntryKind::Command => EntryType::EntryNormal,
        EntryKind::Configuration => EntryType::EntryConfChangeV2,
    });
    raft.term = entry.term;
    raft.index = entry.index;
    raft.data = entry.data.clone();
    raft
}

pub(crate) fn entry_from_raft(entry: &Entry) -> LogEntry {
    let kind = match entry.get_entry_type() {
        EntryType::EntryNormal => EntryKind::Command,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Configuration,
    };
    LogEntry { term: entry.term, index: entry.index, kind, data: entry.data.clone() }
}

pub(crate) fn configuration_from_raft(members: &ConfState) -> Configuration {
    let set = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
    Configuration {
        voters: set(members.get_voters()),
        outgoing: set(members.get_voters_outgoing()),
        learners: set(members.get_learners()),
        learners_next: set(members.get_learners_next()),
        auto_leave: members.auto_leave,
    }
}

pub(crate) fn configuration_to_raft(configuration: &Configuration) -> ConfState {
    let list = |ids: &BTreeSet<MemberId>| ids.iter().map(|id| id.0).collect();
    ConfState {
        voters: list(&configuration.voters),
        voters_outgoing: list(&configuration.outgoing),
        learners: list(&configuration.learners),
        learners_next: list(&configuration.learners_next),
        auto_leave: configuration.auto_leave,
        ..ConfState::default()
    }
}
