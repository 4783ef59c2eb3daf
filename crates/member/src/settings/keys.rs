//! Finds the pre-shared keys that a change withdraws.
//!
//! A key is withdrawn if it is replaced without staying valid as the previous key. Forgetting the
//! previous key only ends a rotation, during which the peers' sessions are meant to continue.

use super::history::statements;
use holdfast_cluster::{Amendment, Setting, SettingEdit, SettingMap};
use holdfast_options::Declaration;
use holdfast_options::daemon::connection::{PREVIOUS_PSK, PREVIOUS_PSK_HEX, PSK, PSK_HEX, SECTION};
use zeroize::Zeroizing;

/// Returns the key that a connection has as text or in hexadecimal, without a file's line break.
fn key(connection: &Setting, [text, digits]: [&Declaration; 2]) -> Option<Zeroizing<Vec<u8>>> {
    let is_key = |name: &str| text.is_named(name) || digits.is_named(name);
    let statement = statements(connection).find(|it| is_key(&it.name))?;
    let value = Zeroizing::new(statement.strings().pop()?.into_owned());

    let bytes = match digits.is_named(&statement.name) {
        true => Zeroizing::new(hex::decode(value.as_bytes()).ok()?),
        false => Zeroizing::new(value.as_bytes().to_vec()),
    };
    Some(Zeroizing::new(bytes.trim_ascii().to_vec()))
}

/// Returns what the change from `before` to `after` does to the key in a connection's setting.
fn replacement(setting: &str, [before, after]: [&SettingMap; 2]) -> Option<Amendment> {
    SECTION.entry_in(setting)?;
    let (before, after) = before.get(setting).zip(after.get(setting))?;
    let [old, new] = [before, after].map(|it| key(it, [PSK, PSK_HEX]));

    let previous = key(after, [PREVIOUS_PSK, PREVIOUS_PSK_HEX]);
    let overlaps = previous.is_some() && previous == old;
    (new != old).then_some(if overlaps { Amendment::RotatedKey } else { Amendment::WithdrawnKey })
}

/// Returns the name of the connection in a setting, if a change withdraws its key.
pub(super) fn withdrawn<'a>(setting: &'a str, both: [&SettingMap; 2]) -> Option<&'a str> {
    let is_withdrawn = matches!(replacement(setting, both), Some(Amendment::WithdrawnKey));
    SECTION.entry_in(setting).filter(|_| is_withdrawn)
}

/// Returns the amendments that record the keys which `edits` replace.
pub(super) fn amendments(edits: &[SettingEdit], both: [&SettingMap; 2]) -> Vec<SettingEdit> {
    edits.iter().filter_map(|it| Some(replacement(&it.name, both)?.edit(&it.name, None))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::change::PreparedChange;
    use super::super::history::testing::History;
    use holdfast_cluster::{ChangeMetadata, level};

    const C: &str = "connection.c";

    #[test]
    fn key_is_withdrawn_only_if_it_is_replaced_without_an_overlap() {
        for (before, after, is_withdrawn) in [
            ("psk='a'", "psk='b'", true),
            ("psk='a'", "psk_octets='62'", true),
            ("psk='a'", "former_psk='x', psk='b'", true),
            ("former_psk='a', psk='b'", "psk='a'", true),
            ("former_psk='a', psk='b'", "former_psk='a', psk='c'", true),
            ("psk='a'", "former_psk='a', psk='b'", false),
            ("psk='a'", "former_psk_octets='610a', psk='b'", false),
            ("former_psk='a', psk='b'", "psk='b'", false),
            ("psk='a'", "psk_octets='610a'", false),
            ("psk='a'", "metric=1, psk='a'", false),
        ] {
            let mut history = History::of(&[&format!("{C}: {before}; connection.d: psk='a'")]);
            history.request(&format!("{C}: {after}"));

            let settings = history.settings();
            assert_eq!(settings.is_key_withdrawn(C, 1), is_withdrawn, "{before} to {after}");
            assert!(
                !settings.is_key_withdrawn(C, 2) && !settings.is_key_withdrawn("connection.d", 1)
            );
        }
    }

    /// Replaces the key as a member of a cluster at `level` would.
    fn replaced(keys: &str, level: u32, metadata: ChangeMetadata) -> History {
        let mut history = History::of(&[&format!("{C}: psk='a'")]);
        let request = history.prepare(&format!("{C}: {keys}"));
        let change =
            PreparedChange::of(request.change, "", 0, metadata.keep_connected, history.settings());

        let edits = change.proposed_edits(level).unwrap().to_vec();
        history.commit(edits, ChangeMetadata { is_tracked: true, ..metadata });
        history
    }

    #[test]
    fn no_withdrawal_is_recorded_with_keep_connected_or_beside_older_members() {
        let keeping = ChangeMetadata { keep_connected: true, ..Default::default() };
        assert!(!replaced("psk='b'", level::LEVEL, keeping).settings().has_revocations());

        let older = replaced("psk='b'", level::SAFE_DEFAULTS - 1, ChangeMetadata::default());
        assert!(!older.settings().has_revocations());
    }

    #[test]
    fn rollback_of_a_trial_withdraws_the_key_that_was_on_trial() {
        for keys in ["psk='b'", "former_psk='a', psk='b'"] {
            let trial = ChangeMetadata { confirm_within_s: 60, ..Default::default() };
            let mut history = replaced(keys, level::LEVEL, trial);
            assert!(!history.settings().is_key_withdrawn(C, 2));

            history.expire();
            assert!(history.settings().is_key_withdrawn(C, 2), "{keys}");
        }
    }
}
