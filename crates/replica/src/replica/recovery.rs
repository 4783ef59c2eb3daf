//! Rebuilds the log and the state from the contents of a member's disk.

use crate::config::{Config, ReplicaError};
use crate::output::{EntryKind, LogEntry, Recovered};
use crate::store::{LogStore, configuration_to_raft};
use holdfast_cluster::{Configuration, State};

pub(crate) fn open_store(
    config: &Config,
    recovered: &Recovered,
) -> Result<(LogStore, State, Configuration), ReplicaError> {
    let (mut state, mut begin) = (State::new(), 0);
    if let Some(image) = &recovered.snapshot {
        let index = image.index;
        state = State::restore_as(recovered.recipient_key.as_ref(), &image.data)
            .map_err(|error| ReplicaError::Snapshot { index, error })?;
        if state.applied() != index {
            return Err(ReplicaError::Log(
                "the snapshot is not for the position in the log that it claims",
            ));
        }
        begin = index;
    }
    let later = recovered.entries.iter().filter(|entry| entry.index > begin);
    let entries: Vec<_> = later.cloned().collect();
    let contiguous = (begin + 1..).zip(&entries).all(|(index, entry)| entry.index == index);
    if !contiguous {
        return Err(ReplicaError::Log("entries are missing"));
    }
    let mut hard_state = recovered.hard_state;
    // Without a term raft-rs panics when it answers a pre-vote.
    hard_state.term = hard_state.term.max(1);
    hard_state.commit = hard_state.commit.max(begin).max(known_committed(&entries));
    if hard_state.commit > begin + entries.len() as u64 {
        return Err(ReplicaError::Log("the log ends before the last committed entry"));
    }
    let configuration = match state.membership().configuration() {
        Some(recorded) => recorded.clone(),
        None if config.join && recovered.snapshot.is_none() && entries.is_empty() => {
            Configuration::default()
        }
        None => Configuration::of_voters(config.members.iter().copied()),
    };
    let members = configuration_to_raft(&configuration);
    let store = LogStore::new(members, hard_state, recovered.snapshot.as_ref(), &entries);
    Ok((store, state, configuration))
}

/// Returns the highest index that the log itself proves to be committed.
///
/// A leader proposes a configuration change only after it has applied the previous one, so all such
/// entries except the last are committed. A torn write may have lost the commit index that followed
/// them. A member that then campaigned with a configuration two changes old could win against a
/// majority of the current voters.
fn known_committed(entries: &[LogEntry]) -> u64 {
    let changes = entries.iter().rev().filter(|entry| entry.kind == EntryKind::Configuration);
    changes.map(|entry| entry.index).nth(1).unwrap_or(0)
}
