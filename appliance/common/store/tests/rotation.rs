//! The rotation of `seal.key`, and keys from systemd credentials.

use super::*;
use crate::common::store::seal::PREVIOUS;
use holdfast_replica::wal::FileOp;
use tempfile::{TempDir, tempdir};

fn credentials(keys: &[(&str, u8)]) -> TempDir {
    let dir = tempdir().unwrap();
    keys.iter().for_each(|(name, byte)| fs::write(dir.path().join(name), [*byte; 32]).unwrap());
    dir
}

/// Opens a data directory, and returns everything that its key protects.
fn content(dir: &Path, keys: &[(&str, u8)]) -> Result<impl PartialEq + use<>, StoreError> {
    let store = Store::open_with(dir, ONE, Some(credentials(keys).path()))?;
    let Recovered { snapshot, entries, hard_state, recipient_key } = store.recovered;
    Ok((
        snapshot.unwrap().data.to_vec(),
        entries,
        hard_state,
        recipient_key.unwrap().public_key().to_vec(),
    ))
}

/// Does the first `steps` writes of a start, and returns whether those were all.
fn crash_after(steps: usize, dir: &Path, keys: &[(&str, u8)]) -> bool {
    let keys = SealKeys::load(dir, Some(credentials(keys).path()), true).unwrap();
    let recovery = read_log(dir, &keys.wal_key(), &log_files(dir).unwrap()).unwrap();
    let (_, ops) = WalWriter::start(keys.wal_key(), *random().unwrap(), &recovery).unwrap();
    let mut writes: Vec<Box<dyn Fn()>> = vec![
        Box::new(|| keys.save().unwrap()),
        Box::new(|| drop(keys.seal_recipient_seed().unwrap())),
    ];
    for op in &ops {
        if let FileOp::Create { name, bytes } = op {
            for torn in [0, bytes.len() / 2, bytes.len() - 1, bytes.len()] {
                writes.push(Box::new(move || fs::write(dir.join(name), &bytes[..torn]).unwrap()));
            }
        } else {
            writes.push(Box::new(|| Files::open(dir).unwrap().execute([op.clone()]).unwrap()));
        }
    }
    writes.iter().take(steps).for_each(|write| write());
    steps >= writes.len()
}

#[test]
fn seal_key_rotation_between_files_and_credentials_survives_a_crash_after_every_write() {
    for steps in 0.. {
        let directory = tempdir().unwrap();
        let (dir, mut is_last) = (directory.path(), true);
        store(dir, three_entries_and_a_checkpoint());
        let expected = content(dir, &[]).unwrap();
        let file = || fs::read(dir.join(SEAL_KEY)).ok();
        request_rotation(dir).unwrap();
        // From a file to a file, to a credential, to another credential, and back to a file.
        for keys in [&[][..], &[(SEAL_KEY, 1)], &[(SEAL_KEY, 2), (PREVIOUS, 1)], &[(PREVIOUS, 2)]] {
            let old = file();
            is_last &= crash_after(steps, dir, keys);
            assert!(content(dir, keys).unwrap() == expected, "{keys:?}, {steps} steps");
            let new: Vec<_> = keys.iter().copied().filter(|it| it.0 == SEAL_KEY).collect();
            assert!(!dir.join(PREVIOUS).exists() && (old.is_none() || file() != old));
            assert_eq!(file().is_some(), new.is_empty());
            assert!(content(dir, &new).unwrap() == expected, "the new key alone opens everything");
        }
        if is_last {
            break;
        }
    }
}

#[test]
fn missing_wrong_or_malformed_seal_key_credential_is_refused_and_changes_nothing() {
    let directory = tempdir().unwrap();
    let dir = directory.path();
    store(dir, three_entries_and_a_checkpoint());
    let expected = content(dir, &[(SEAL_KEY, 1)]).unwrap();
    for keys in [&[][..], &[(SEAL_KEY, 2)], &[(PREVIOUS, 2)]] {
        let message = content(dir, keys).err().unwrap().to_string();
        assert!(message.contains("credential") && !dir.join(SEAL_KEY).exists(), "{message}");
    }
    let text = credentials(&[]);
    fs::write(text.path().join(SEAL_KEY), "ab".repeat(32)).unwrap();
    let message = Store::open_with(dir, ONE, Some(text.path())).unwrap_err().to_string();
    assert!(message.ends_with("exactly 32 random bytes"), "{message}");
    assert!(request_rotation(dir).is_err());
    assert!(content(dir, &[(SEAL_KEY, 1)]).unwrap() == expected);
}

#[test]
fn seal_key_rotation_that_cannot_write_the_new_key_is_completed_once_by_the_next_start() {
    let directory = tempdir().unwrap();
    let dir = directory.path();
    store(dir, three_entries_and_a_checkpoint());
    let (expected, obstacle) = (content(dir, &[]).unwrap(), dir.join("seal.key.new"));
    request_rotation(dir).unwrap();
    fs::create_dir(&obstacle).unwrap();
    assert!(SealKeys::load(dir, None, true).unwrap().save().is_err());
    fs::remove_dir(obstacle).unwrap();
    let old = fs::read(dir.join(PREVIOUS)).unwrap();
    let [first, second] = [(); 2].map(|()| {
        assert!(content(dir, &[]).unwrap() == expected);
        fs::read(dir.join(SEAL_KEY)).unwrap()
    });
    assert!(old != first && first == second);
}
