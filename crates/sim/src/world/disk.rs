//! A simulated disk that loses unsynced writes on a power failure.

use holdfast_cluster::{Incarnation, MemberId, RecipientKey};
use holdfast_replica::{LogEntry, Recovered, WriteBatch};
use std::collections::VecDeque;

/// The simulated disk of one member.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    synced: Recovered,
    written: VecDeque<WriteBatch>,
    incarnation: u64,
}

impl Disk {
    /// Creates a simulated disk that already holds a Raft log.
    #[must_use]
    pub fn holding(stored: Recovered) -> Self {
        Self { synced: stored, ..Self::default() }
    }

    /// Gives the disk the key with which `member` reads the log keys, unless it has one.
    pub fn claim(&mut self, member: MemberId) -> RecipientKey {
        let key = &mut self.synced.recipient_key;
        key.get_or_insert_with(|| RecipientKey::new(&[member.0 as u8; 32])).clone()
    }

    /// Increments and returns the boot counter on the simulated disk, as the daemon does first at
    /// startup.
    pub fn boot(&mut self) -> Incarnation {
        self.incarnation = self.incarnation.saturating_add(1);
        Incarnation(self.incarnation)
    }

    /// Buffers a batch of log writes on the simulated disk, which is not durable until it is
    /// synced.
    pub fn write(&mut self, batch: WriteBatch) {
        self.written.push_back(batch);
    }

    /// Makes every write batch up to `number` durable on the simulated disk.
    pub fn sync(&mut self, number: u64) {
        while let Some(batch) = self.written.pop_front_if(|batch| batch.number <= number) {
            apply(&mut self.synced, batch);
        }
    }

    /// Discards unsynced writes and returns the data that a restart after a power failure finds.
    pub fn power_loss(&mut self) -> Recovered {
        self.written.clear();
        self.synced.clone()
    }

    /// Returns the data that a restart after a process crash finds. The kernel kept all writes.
    pub fn crash(&mut self) -> Recovered {
        self.sync(u64::MAX);
        self.synced.clone()
    }
}

fn apply(stored: &mut Recovered, batch: WriteBatch) {
    if let Some(checkpoint) = batch.checkpoint {
        // A disk stores bytes, so force the snapshot to be encoded, or decoded if it was received.
        let _bytes: &[u8] = &checkpoint.snapshot.data;
        // A decoding error surfaces later, in the code that is notified of the completed write.
        let _read = checkpoint.snapshot.data.restore();
        stored.snapshot = Some(checkpoint.snapshot);
        stored.hard_state = checkpoint.hard_state;
        stored.entries = checkpoint.entries;
    }
    for entry in batch.entries {
        append(&mut stored.entries, entry);
    }
    if let Some(hard_state) = batch.hard_state {
        stored.hard_state = hard_state;
    }
}

/// Appends a Raft log entry, replacing any entries at or after its index.
fn append(entries: &mut Vec<LogEntry>, entry: LogEntry) {
    entries.truncate(entries.partition_point(|kept| kept.index < entry.index));
    entries.push(entry);
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_replica::HardState;

    fn batch(number: u64, indices: std::ops::Range<u64>, term: u64) -> WriteBatch {
        WriteBatch {
            number,
            must_sync: true,
            checkpoint: None,
            entries: indices
                .map(|index| LogEntry {
                    term,
                    index,
                    kind: Default::default(),
                    data: Default::default(),
                })
                .collect(),
            hard_state: Some(HardState { term, vote: 1, commit: 0 }),
        }
    }

    #[test]
    fn simulated_disk_discards_unsynced_writes_on_power_loss() {
        let mut disk = Disk::default();
        disk.write(batch(1, 1..4, 2));
        disk.sync(1);
        disk.write(batch(2, 3..6, 3));
        assert_eq!(disk.power_loss().entries.len(), 3);
        disk.write(batch(2, 3..6, 3));
        let found = disk.crash();
        assert_eq!(
            found.entries.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>(),
            [(1, 2), (2, 2), (3, 3), (4, 3), (5, 3)]
        );
        assert_eq!(found.hard_state.term, 3);
    }

    #[test]
    fn simulated_disk_gives_each_boot_a_new_boot_counter() {
        let mut disk = Disk::default();
        assert!(disk.boot() < disk.boot());
    }
}
