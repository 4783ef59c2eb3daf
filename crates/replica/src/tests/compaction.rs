//! Tests that the log is compacted in proportion to the state.

use super::{drain, others, settled};
use crate::Compaction;
use crate::testing::{Conditions, Network};
use holdfast_cluster::{Command, IkeSpi, MemberId, StateChange};

const RECORD_BYTES: usize = 16 * 1_024;
const RULE: Compaction =
    Compaction { entries: 16, bytes: 128 * 1_024, retained_entries: 2, key_erasure_ms: u64::MAX };

/// The number of records in a state that is a little more than four times [`Compaction::bytes`].
const RECORDS: u64 = 32;

fn cluster() -> (Network, MemberId) {
    settled(7, Conditions { compaction: RULE, ..Conditions::default() })
}

fn put(network: &Network, owner: MemberId, spi: u64) -> Command {
    let change = StateChange::PutIkeSa {
        spi: IkeSpi(spi),
        connection: "road".to_owned(),
        state: vec![7; RECORD_BYTES].into(),
        login_revision: 0,
    };
    Command::Ike { owner: network.replica(owner).unwrap().owner_claim(), changes: vec![change] }
}

fn commit(network: &mut Network, owner: MemberId, command: &Command) {
    network.propose(owner, command).unwrap();
    network.run_for_ms(20);
}

/// Writes every record three times, so that the last snapshot has all of them.
fn fill(network: &mut Network, owner: MemberId) {
    for spi in (1..=RECORDS).cycle().take(3 * RECORDS as usize) {
        commit(network, owner, &put(network, owner, spi));
    }
}

fn snapshot_index(network: &Network, id: MemberId) -> u64 {
    network.replica(id).unwrap().node.store().snapshot_index()
}

/// Repeats `command` until member `id` takes a snapshot. Returns the entries since its previous one.
fn log_length(network: &mut Network, owner: MemberId, id: MemberId, command: &Command) -> u64 {
    let previous = snapshot_index(network, id);
    for _ in 0..200 {
        commit(network, owner, command);
        if snapshot_index(network, id) > previous {
            return snapshot_index(network, id) - previous;
        }
    }
    panic!("member {id} takes no snapshot");
}

#[track_caller]
fn assert_log_grows_as_large_as_the_state(network: &mut Network, owner: MemberId, id: MemberId) {
    let length = log_length(network, owner, id, &put(network, owner, 1));
    assert!((RECORDS - 2..=RECORDS + 4).contains(&length), "{length} entries");
}

#[test]
fn small_state_is_compacted_at_the_fixed_thresholds() {
    let (mut network, owner) = cluster();
    assert_eq!(log_length(&mut network, owner, owner, &drain(1)), RULE.entries);

    // The eighth record fills the log as soon as it is appended, before the snapshot can cover it.
    let command = put(&network, owner, 1);
    assert_eq!(log_length(&mut network, owner, owner, &command), 7);
}

#[test]
fn large_state_is_compacted_when_the_log_has_its_size_or_as_many_more_entries() {
    let (mut network, owner) = cluster();
    fill(&mut network, owner);
    assert_log_grows_as_large_as_the_state(&mut network, owner, owner);

    let length = log_length(&mut network, owner, owner, &drain(1));
    assert!((4 * RULE.entries..5 * RULE.entries).contains(&length), "{length} entries");
}

#[test]
fn restarted_member_compacts_in_proportion_to_its_stored_snapshot() {
    let (mut network, owner) = cluster();
    let follower = others(&network, owner)[0];
    fill(&mut network, owner);

    network.crash(follower);
    network.start(follower);
    network.run_for_ms(500);
    assert_eq!(network.replaced(follower), 0);
    assert_log_grows_as_large_as_the_state(&mut network, owner, follower);
}

#[test]
fn lagging_member_compacts_in_proportion_to_the_snapshot_that_it_received() {
    let (mut network, owner) = cluster();
    let follower = others(&network, owner)[0];
    network.crash(follower);
    fill(&mut network, owner);

    network.start(follower);
    network.run_until("a snapshot", 5_000, |network| network.replaced(follower) > 0);
    assert_log_grows_as_large_as_the_state(&mut network, owner, follower);
}
