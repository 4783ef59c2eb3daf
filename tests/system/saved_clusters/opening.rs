//! Replays the saved logs with today's code, without starting a daemon.

use crate::saved::{SavedCluster, packets_of};
use std::collections::BTreeSet;

#[test]
fn every_saved_data_directory_replays_to_the_state_hash_that_its_release_reported() {
    let mut levels = BTreeSet::new();
    for cluster in SavedCluster::all() {
        for member in &cluster.members {
            let replica = cluster.replay(member);
            let state = replica.state();
            assert_eq!(
                (state.applied(), state.membership().level(), &format!("{:016x}", state.hash())),
                (member.applied_index, member.level, &member.state_hash),
                "member {} of {}",
                member.id,
                cluster.name
            );
            levels.insert(member.level);
        }
    }
    assert!(levels.is_superset(&[19, 25, 30, 35].into()), "a release is missing in {levels:?}");
}

/// The hash alone would not notice keys that are decrypted wrongly. This test also shows that the
/// packets which the other tests replay are authentic.
#[test]
fn keys_in_every_saved_data_directory_authenticate_the_saved_esp_packets() {
    for cluster in SavedCluster::all() {
        for member in cluster.members.iter().filter(|it| !it.is_witness()) {
            let replica = cluster.replay(member);
            assert_eq!(replica.state().children().len(), cluster.child_sas.len());
            for sa in &cluster.child_sas {
                let (inbound, outbound) = sa.keys(replica.state());
                let delivered = packets_of(&cluster.delivered, &sa.inbound_spi);
                let sent = packets_of(&cluster.sent, &sa.outbound_spi);
                for (key, packets) in [(inbound, delivered), (outbound, sent)] {
                    let is_authentic = packets.iter().all(|it| key.authenticates(it));
                    assert!(is_authentic && !packets.is_empty(), "{}: {sa:?}", cluster.name);
                }
            }
        }
    }
}

#[test]
fn saved_clusters_of_several_members_have_different_snapshots_and_an_uncommitted_tail() {
    for cluster in SavedCluster::all().iter().filter(|it| it.members.len() > 1) {
        let (mut snapshots, mut with_tail) = (BTreeSet::new(), Vec::new());
        for member in &cluster.members {
            let log = cluster.log_of(member);
            snapshots.insert(log.snapshot.expect("a snapshot").index);
            if log.entries.iter().any(|it| it.index > member.applied_index) {
                with_tail.push(member.id);
            }
        }
        assert!(snapshots.len() > 1, "{}", cluster.name);
        assert_eq!(with_tail, [cluster.uncommitted_at.expect("a member")], "{}", cluster.name);
    }
}
