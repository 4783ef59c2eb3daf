//! Tests that deleted keys disappear from every file, even for a reader who has the log's
//! encryption key.

use super::{ONE, drain, settled};
use crate::Compaction;
use crate::testing::{Conditions, Network, WAL_KEY};
use crate::wal::WalKey;
use crate::wal::test_support::open_everything;
use holdfast_cluster::{
    Amendment, ChangeMetadata, Command, HASH_PASSWORDS, IkeSpi, MemberId, Owner, Setting,
    SettingEdit, SettingsCommand, StateChange,
};
use holdfast_crypto::SecretBytes;

const CLEARED: [u8; 32] = *b"the key of an SA that is deleted";
const KEPT: [u8; 32] = *b"the key of an SA that is carried";

/// The time from the deletion of a key from the replicated state until no file of the Raft log
/// holds it: the configured ten seconds, plus a margin for a tick and a sync.
const GONE_WITHIN_MS: u64 = 10_100;

fn put(spi: u64, key: [u8; 32]) -> StateChange {
    StateChange::PutIkeSa {
        spi: IkeSpi(spi),
        connection: "road".to_owned(),
        state: SecretBytes::new(key.to_vec()),
        login_revision: 0,
    }
}

fn change(network: &mut Network, owner: MemberId, change: StateChange) {
    let claim: Owner = network.replica(owner).unwrap().owner_claim();
    let command = Command::Ike { owner: claim, changes: vec![change] };
    network.propose(owner, &command).unwrap();
    network.run_for_ms(50);
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|window| window == wanted)
}

/// Returns whether any Raft log file on a member's test disk contains `wanted` after decryption.
fn readable(network: &mut Network, id: MemberId, wanted: &[u8]) -> bool {
    let key = WalKey::new(&WAL_KEY);
    let disk = network.disk_mut(id);
    disk.files().iter().any(|file| contains(&open_everything(&key, file), wanted))
}

/// Returns whether any Raft log file on a member's test disk contains `wanted` in its raw,
/// undecrypted bytes.
fn in_plain(network: &mut Network, id: MemberId, wanted: &[u8]) -> bool {
    network.disk_mut(id).files().iter().any(|file| contains(file.bytes, wanted))
}

#[test]
fn key_of_a_deleted_sa_is_erased_from_all_members_files_within_ten_seconds() {
    let (mut network, owner) = settled(61, Conditions::default());
    change(&mut network, owner, put(1, CLEARED));
    change(&mut network, owner, put(2, KEPT));
    for id in network.members() {
        assert!(readable(&mut network, id, &CLEARED), "the test finds what is there");
        assert!(!in_plain(&mut network, id, &CLEARED), "but not without the key");
    }
    change(&mut network, owner, StateChange::DeleteIkeSa { spi: IkeSpi(1), expected_owner: None });
    network.run_for_ms(GONE_WITHIN_MS);
    for id in network.members() {
        assert!(!readable(&mut network, id, &CLEARED), "member {id} still has the key");
        assert!(readable(&mut network, id, &KEPT), "member {id} lost a key that is in use");
        for key in [CLEARED, KEPT] {
            assert!(!in_plain(&mut network, id, &key));
        }
    }
    // The remaining files still form a complete log.
    for id in network.members() {
        network.crash(id);
        network.start(id);
    }
    network.run_until_owned();
    network.run_for_ms(50);
    let state = network.replica(ONE).unwrap().state();
    assert_eq!(state.ike_sas().map(|(spi, _)| spi).collect::<Vec<_>>(), [IkeSpi(2)]);
}

#[test]
fn passwords_are_erased_from_all_members_files_when_they_are_hashed() {
    let (mut network, leader) = settled(64, Conditions::default());
    let setting = |text: &[u8]| Some(Setting::new(0, text.into()));
    let edit = |name: &str, text: &[u8]| SettingEdit { name: name.to_owned(), to: setting(text) };
    let hashing =
        vec![Amendment::Active.edit("user.ann", setting(&KEPT)), edit(HASH_PASSWORDS, b"on")];

    for (generation, edits) in [(1, vec![edit("user.ann", &CLEARED)]), (2, hashing)] {
        let (owner, metadata) =
            (network.replica(leader).unwrap().owner_claim(), ChangeMetadata::default());
        let proposal = SettingsCommand::Propose { generation, edits, is_last: true, metadata };
        for command in [proposal, SettingsCommand::Activate(generation)] {
            network.propose(leader, &Command::Settings { owner, command }).unwrap();
            network.run_for_ms(200);
        }

        for id in network.members() {
            let found = [CLEARED, KEPT].map(|text| readable(&mut network, id, &text));
            assert_eq!(found, [generation == 1, generation == 2], "member {id}");
        }
    }
}

#[test]
fn offline_member_erases_the_key_of_a_deleted_sa_from_disk_after_it_returns() {
    let (mut network, owner) = settled(62, Conditions::default());
    change(&mut network, owner, put(1, CLEARED));
    let away = super::others(&network, owner)[0];
    network.crash(away);
    change(&mut network, owner, StateChange::DeleteIkeSa { spi: IkeSpi(1), expected_owner: None });
    network.run_for_ms(GONE_WITHIN_MS);
    assert!(readable(&mut network, away, &CLEARED), "it could not know");
    network.start(away);
    network.run_for_ms(100 + GONE_WITHIN_MS);
    assert!(!readable(&mut network, away, &CLEARED));
}

#[test]
fn sa_key_in_an_overwritten_uncommitted_raft_entry_is_erased_from_disk() {
    let (mut network, owner) = settled(63, Conditions::default());
    network.isolate(owner);
    let claim = network.replica(owner).unwrap().owner_claim();
    let command = Command::Ike { owner: claim, changes: vec![put(1, CLEARED)] };
    network.propose(owner, &command).unwrap();
    network.run_for_ms(5);
    assert!(readable(&mut network, owner, &CLEARED));
    network.run_for_ms(200);
    let successor = network.run_until_owned();
    assert_ne!(successor, owner);
    for target in 0..5 {
        network.propose(successor, &drain(target)).unwrap();
    }
    network.heal();
    network.run_for_ms(200 + GONE_WITHIN_MS);
    assert!(!readable(&mut network, owner, &CLEARED));
}

#[test]
fn frequent_sa_deletions_cause_at_most_one_snapshot_per_ten_seconds() {
    let (mut network, owner) = settled(64, Conditions::default());
    let mut snapshots = std::collections::BTreeSet::new();
    for number in 0..600 {
        change(&mut network, owner, put(number, CLEARED));
        change(
            &mut network,
            owner,
            StateChange::DeleteIkeSa { spi: IkeSpi(number), expected_owner: None },
        );
        let disk = network.disk_mut(owner);
        let names = disk.files().iter().map(|file| file.name.to_owned()).collect::<Vec<_>>();
        snapshots.extend(names.into_iter().filter(|name| name.starts_with("snapshot-")));
    }
    // The loop ran for one minute at ten deletions per second.
    assert!((5..=6).contains(&snapshots.len()), "{snapshots:?}");
}

#[test]
fn key_of_a_deleted_sa_stays_on_disk_if_key_erasure_is_disabled() {
    let compaction = Compaction { key_erasure_ms: u64::MAX, ..Compaction::default() };
    let (mut network, owner) = settled(61, Conditions { compaction, ..Conditions::default() });
    change(&mut network, owner, put(1, CLEARED));
    change(&mut network, owner, StateChange::DeleteIkeSa { spi: IkeSpi(1), expected_owner: None });
    network.run_for_ms(GONE_WITHIN_MS);
    assert!(readable(&mut network, owner, &CLEARED), "so the tests above do bite");
}
