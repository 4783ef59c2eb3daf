//! The records that let a new owner say since when each connection has had its state, and why it
//! last failed. They affect only the connection list.

use crate::digest::{Digest, Mixer, sha256_words};
use crate::record_map::RecordMap;
use crate::{ConnectionRecord, limits};
use prost::Message;
use std::sync::Arc;

/// The records of all connections, by a hash of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionRecords(RecordMap<u64, Arc<ConnectionRecord>>);

impl ConnectionRecords {
    /// Returns the record of a connection.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&ConnectionRecord> {
        self.0.get(key_of(name)).map(|it| &**it)
    }

    /// Returns the records that follow the one of `name`, in an arbitrary but stable order.
    pub fn after(&self, name: Option<&str>) -> impl Iterator<Item = &ConnectionRecord> + use<'_> {
        self.0.after(name.map(key_of)).map(|(_, it)| &**it)
    }

    /// Removes and stores records. A record beyond the limits is ignored.
    pub(crate) fn apply(&mut self, records: &[ConnectionRecord], removed: &[String]) {
        for name in removed {
            self.0.remove(key_of(name));
        }

        for record in records {
            let key = key_of(&record.name);
            let has_room = self.0.len() < limits::CONNECTIONS_MAX || self.0.contains_key(key);
            if has_room
                && record.name.len() <= limits::CONNECTION_NAME_BYTES_MAX
                && record.last_failure.len() <= limits::CONNECTION_FAILURE_BYTES_MAX
            {
                self.0.insert(key, Arc::new(record.clone()));
            }
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.0.digest()
    }
}

fn key_of(name: &str) -> u64 {
    sha256_words(&[name.as_bytes()])
}

impl Digest<u64> for Arc<ConnectionRecord> {
    fn digest(&self, key: u64) -> u64 {
        Mixer::new(key).bytes(&self.encode_to_vec()).end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;

    #[test]
    fn connection_records_are_bounded_and_survive_a_snapshot() {
        let record =
            |number: usize| ConnectionRecord { name: number.to_string(), ..<_>::default() };
        let records: Vec<_> = (0..=limits::CONNECTIONS_MAX).map(record).collect();
        let mut state = State::new();
        state.connections.apply(&records, &[]);
        assert_eq!(state.connections().after(None).count(), limits::CONNECTIONS_MAX);

        let before = state.hash();
        state.connections.apply(&[ConnectionRecord { since_unix_s: 7, ..record(0) }], &[]);
        assert_ne!(state.hash(), before);

        let restored = State::restore(&state.snapshot()).unwrap();
        assert_eq!(restored.hash(), state.hash());
        assert_eq!(restored.connections().get("0").unwrap().since_unix_s, 7);
    }
}
