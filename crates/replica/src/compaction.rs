//! Decides when a snapshot replaces the log, which bounds the log and erases deleted keys.

use crate::store::LogStore;
use crate::{Checkpoint, Compaction, Replica, SnapshotData, SnapshotImage, Superseded};
use holdfast_cluster::State;
use holdfast_packet::Nanos;

/// The reasons, other than its length, for which the stored log must be rewritten.
pub(crate) struct Compactor {
    /// The time of the oldest deletion of an SA key that may still be in a Raft log file on disk.
    keys_cleared: Option<Nanos>,
    /// Whether the log still has entries from before its secrets were encrypted or hashed.
    has_plaintext: bool,
    /// Whether the current Raft snapshot contains the list of cluster members.
    snapshot_has_members: bool,
}

impl Compactor {
    pub(crate) fn new(snapshot: &State) -> Self {
        Self {
            keys_cleared: None,
            has_plaintext: false,
            snapshot_has_members: has_members(snapshot),
        }
    }

    /// Notes that the log now starts from a snapshot of `state`.
    pub(crate) fn note_snapshot(&mut self, state: &State) {
        self.snapshot_has_members = has_members(state);
    }

    /// Schedules the erasure of a key that was deleted at `now`, unless an erasure is due earlier.
    pub(crate) fn schedule_erasure(&mut self, now: Nanos) {
        self.keys_cleared.get_or_insert(now);
    }

    /// Makes a compaction due that retains no applied entry.
    pub(crate) fn erase_plaintext(&mut self) {
        self.has_plaintext = true;
    }

    /// Returns whether to compact now, and consumes a member's request for a snapshot.
    pub(crate) fn is_due(
        &self,
        store: &LogStore,
        state: &State,
        rule: Compaction,
        now: Nanos,
    ) -> bool {
        // Take one snapshot at a time, so that snapshots do not pile up behind a slow disk.
        let Some(snapshot_bytes) = store.snapshot_bytes() else { return false };
        let entries = state.applied().saturating_sub(store.snapshot_index());
        let wanted = store.take_snapshot_wanted();
        // A member needs the snapshot, but its in-memory copy was freed, so take it again.
        let again = wanted && store.is_snapshot_released() && state.applied() > 0;
        // Once a snapshot holds the membership, the configuration file no longer defines the voters.
        let undurable = has_members(state) && !self.snapshot_has_members;
        let long = entries >= entries_max(rule, snapshot_bytes)
            || store.bytes_since_snapshot() >= rule.bytes.max(snapshot_bytes);
        let is_old =
            |since: Nanos| since.plus_ms(key_erasure_delay_ms(rule, snapshot_bytes)) <= now;
        let erases = self.has_plaintext || self.keys_cleared.is_some_and(is_old);
        again || entries > 0 && (long || wanted || undurable || erases)
    }

    /// Replaces the applied entries with a snapshot of `state`, and returns the log to store and the
    /// replaced entries.
    pub(crate) fn compact(
        &mut self,
        store: &mut LogStore,
        state: &State,
        rule: Compaction,
    ) -> Option<(Checkpoint, Superseded)> {
        self.keys_cleared = None;
        let index = state.applied();
        let term = store.term_of(index)?;
        let data = SnapshotData::lazy(state.freeze(), store.image().map(|image| image.data));
        let snapshot = SnapshotImage { index, term, data };
        self.note_snapshot(state);
        // A full member drops these entries too, because a new witness could ask for them.
        let retained =
            if std::mem::take(&mut self.has_plaintext) { 0 } else { rule.retained_entries };
        let superseded = store.compact(&snapshot, retained, rule.bytes);
        let (hard_state, entries) = (store.hard_state(), store.entries_after(index));
        Some((Checkpoint { hard_state, entries, snapshot }, superseded))
    }
}

impl Replica {
    /// Replaces [`Config::compaction`](crate::Config).
    pub const fn set_compaction(&mut self, rule: Compaction) {
        self.config.compaction = rule;
    }
}

fn has_members(state: &State) -> bool {
    state.membership().configuration().is_some()
}

/// Returns the number of entries that may follow a snapshot. It grows with the bytes that may follow.
fn entries_max(rule: Compaction, snapshot_bytes: u64) -> u64 {
    let scaled = rule.entries.saturating_mul(snapshot_bytes).checked_div(rule.bytes);
    rule.entries.max(scaled.unwrap_or(0))
}

/// Returns how long the key of a deleted SA may remain in the log files on disk.
fn key_erasure_delay_ms(rule: Compaction, snapshot_bytes: u64) -> u64 {
    let per_mib_ms = 1_000;
    rule.key_erasure_ms.max((snapshot_bytes / (1024 * 1024)).saturating_mul(per_mib_ms))
}
