//! Records the CAs and post-quantum pre-shared keys (PPKs) that `--keep-connected` withdraws.
//!
//! The configuration alone ends the sessions of a CA or PPK that it no longer has. A change that keeps
//! them therefore lists those credentials in the log, for each connection, where every later owner
//! finds them (invariant 7). A credential leaves the list when the connection accepts it again. A
//! later withdrawal from that connection without the flag empties the list, just as it ends the kept
//! sessions of a pre-shared key or a password.

use super::history::statements;
use holdfast_cluster::{Amendment, Setting, SettingEdit, SettingMap, Settings};
use holdfast_ike::{CredentialId, ppk_credential};
use holdfast_options::Declaration;
use holdfast_options::daemon::{ca, connection};
use holdfast_options::key_text::decode_ppk;
use holdfast_options::stored::Statement;
use holdfast_pki::keys_of_certificates;
use std::collections::{BTreeMap, BTreeSet};
use zeroize::Zeroizing;

/// The maximum number of kept credentials of one connection, which bounds the replicated state. The
/// sessions of older ones end, as the change's plan says.
const KEPT_MAX: usize = 64;

/// Returns the kept credentials of a connection, from a map like [`Settings::kept_credentials`].
pub(super) fn of<'a>(all: &'a SettingMap, connection: &str) -> &'a [CredentialId] {
    if all.is_empty() {
        return &[];
    }
    listed(all, &format!("{}.{connection}", connection::SECTION.name))
}

fn listed<'a>(all: &'a SettingMap, setting: &str) -> &'a [CredentialId] {
    all.get(setting).map_or(&[], |it| it.text().as_bytes().as_chunks().0)
}

fn find<'a>(entry: &'a Setting, option: &Declaration) -> Option<Statement<'a>> {
    statements(entry).find(|it| option.is_named(&it.name))
}

/// A configuration with the keys of its CAs, by the name of each `[[ca]]` entry.
struct Side<'a> {
    settings: &'a SettingMap,
    cas: BTreeMap<String, Vec<CredentialId>>,
}

impl<'a> Side<'a> {
    fn of(settings: &'a SettingMap) -> Self {
        let prefix = format!("{}.", ca::SECTION.stored_name());
        let cas = settings.with_prefix(&prefix).filter_map(|(setting, entry)| {
            let pem = find(entry, ca::CERTIFICATE)?.strings().pop()?;
            Some((ca::SECTION.entry_in(setting)?.to_owned(), keys_of_certificates(pem.as_bytes())))
        });
        Self { settings, cas: cas.collect() }
    }

    fn has_ca(&self, key: &CredentialId) -> bool {
        self.cas.values().any(|keys| keys.contains(key))
    }

    /// Returns the CAs and the PPK that the connection with this setting accepts.
    fn accepted(&self, setting: &str) -> Option<BTreeSet<CredentialId>> {
        let entry = self.settings.get(setting)?;
        let mut all = BTreeSet::new();

        let auth = find(entry, connection::AUTH).and_then(|it| it.strings().pop());
        if matches!(auth.as_deref(), Some("certificate" | "eap-tls")) {
            let named = find(entry, connection::CAS).map(|it| it.strings());
            for (name, keys) in &self.cas {
                if named.as_ref().is_none_or(|named| named.iter().any(|it| it == name)) {
                    all.extend(keys);
                }
            }
        }

        let line = find(entry, connection::PPK).and_then(|it| it.strings().pop());
        let ppk = line.and_then(|it| decode_ppk(&Zeroizing::new(it.into_owned())));
        all.insert(ppk_credential(ppk.as_deref().map(Vec::as_slice)));
        if find(entry, connection::PPK_REQUIRED).is_some_and(|it| it.is_false()) {
            all.insert(ppk_credential(None));
        }
        Some(all)
    }
}

/// Returns whether a change of this setting can alter the kept credentials.
pub(super) fn depend_on(setting: &str, stored: &Settings, keeps_connected: bool) -> bool {
    (keeps_connected || !stored.kept_credentials().is_empty())
        && (ca::SECTION.has(setting) || connection::SECTION.has(setting))
}

/// Returns the entries of [`Settings::kept_credentials`] that differ once the `edited` settings have
/// their values in `result`.
fn changed<'a>(
    stored: &'a Settings,
    result: &'a SettingMap,
    edited: impl Iterator<Item = &'a String>,
    keeps_connected: bool,
) -> Vec<(&'a String, Option<Setting>)> {
    let mut affected: BTreeSet<_> =
        edited.filter(|it| depend_on(it, stored, keeps_connected)).collect();
    if affected.is_empty() {
        return Vec::new();
    }
    if affected.iter().any(|it| ca::SECTION.has(it)) {
        affected = result.keys().filter(|it| connection::SECTION.has(it)).collect();
    }

    let [before, after] = [stored.active(), result].map(Side::of);
    let change = |setting: &'a String| {
        let old = listed(stored.kept_credentials(), setting);
        if old.is_empty() && !keeps_connected {
            return None;
        }
        let (had, has) = before.accepted(setting).zip(after.accepted(setting))?;

        let mut kept: Vec<_> = had.difference(&has).copied().collect();
        kept.extend(old.iter().filter(|it| !has.contains(*it) && !had.contains(*it)));
        if !keeps_connected {
            let withdraws = !had.is_subset(&has);
            // Deleting a CA also withdraws it from the connections that only keep it.
            kept.retain(|it| !withdraws && (after.has_ca(it) || !before.has_ca(it)));
        }
        kept.truncate(KEPT_MAX);

        let value = (!kept.is_empty()).then(|| Setting::new(0, kept.as_flattened().into()));
        (kept != old).then_some((setting, value))
    };
    affected.into_iter().filter_map(change).collect()
}

/// Returns the amendments with which the log records the kept credentials after `edits`.
pub(super) fn amendments(
    stored: &Settings,
    result: &SettingMap,
    edits: &[SettingEdit],
    keeps_connected: bool,
) -> Vec<SettingEdit> {
    let all = changed(stored, result, edits.iter().map(|it| &it.name), keeps_connected);
    all.into_iter().map(|(name, to)| Amendment::KeptCredentials.edit(name, to)).collect()
}

/// Returns the kept credentials that a previewed change would leave.
pub(super) fn preview(stored: &Settings, result: &SettingMap, keeps_connected: bool) -> SettingMap {
    let mut all = stored.kept_credentials().clone();
    let edited = stored.active().differences(result).into_iter();
    for (name, to) in changed(stored, result, edited, keeps_connected) {
        match to {
            Some(to) => all.insert(name.clone(), to),
            None => all.remove(name),
        };
    }
    all
}
