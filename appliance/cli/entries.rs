//! Reads and stores single entries of the cluster-wide configuration, such as one connection.

mod verbs;

pub(super) use verbs::{NamedChange, OptionEdits, Shown, set_disabled, update};

use crate::cli::answer::{Fault, Outcome};
use crate::cli::render::{closest, escape};
use crate::cli::request::unexpected_response;
use crate::cli::settings::{ChangeOptions, change, find, preview};
use crate::config::edit::{Entry, setting_name};
use holdfast_api::{ChangeSettings, FailureCode, Setting, Settings, quoted};
use holdfast_options::{Declaration, Section};
use std::path::Path;

/// The number of configured names that the error about an unknown name lists.
const NAMES_SHOWN: usize = 20;

/// Fetches one entry. If it does not exist, fetches its whole list, so that the error can suggest
/// other names.
pub(super) fn fetch_entry(socket: &Path, list: &Section, name: &str) -> Result<Settings, Fault> {
    let found = find(socket, &[setting_name(list, name)])?;
    if found.settings.is_empty() { find(socket, &[setting_name(list, "")]) } else { Ok(found) }
}

/// Returns the names and the texts of a section's settings.
pub(super) fn texts<'s>(
    settings: &'s Settings,
    section: &Section,
) -> impl Iterator<Item = (&'s str, &'s str)> + use<'s> {
    let prefix = setting_name(section, "");
    settings
        .settings
        .iter()
        .filter_map(move |it| Some((it.name.strip_prefix(&prefix)?, it.text.as_deref()?)))
}

/// Returns all entries of a list.
pub(super) fn entries_of(settings: &Settings, list: &'static Section) -> Result<Vec<Entry>, Fault> {
    texts(settings, list)
        .map(|(_, text)| Entry::parse(list, text).map_err(|_| unexpected_response()))
        .collect()
}

/// Returns an entry, with digests in place of its secrets. Fails if the entry does not exist.
pub(super) fn entry_of(
    settings: &Settings,
    list: &'static Section,
    name: &str,
) -> Result<Entry, Fault> {
    if let Some((_, text)) = texts(settings, list).find(|(found, _)| *found == name) {
        return Entry::parse(list, text).map_err(|_| unexpected_response());
    }

    let mut names: Vec<_> =
        texts(settings, list).map(|(name, _)| name).take(NAMES_SHOWN + 1).collect();
    if let Some(further) = names.get_mut(NAMES_SHOWN) {
        *further = "...";
    }
    let similar = closest(name, texts(settings, list).map(|(name, _)| name));
    let hint = similar.map(|it| format!("; did you mean {}?", quoted(&it))).unwrap_or_default();

    let list = list.name;
    let next_action = if names.is_empty() {
        format!("no {list} is configured; add one with `holdfast {list} add`")
    } else {
        format!("use one of the configured names: {}", escape(&names.join(", ")))
    };
    Err(Fault::of(
        FailureCode::NotFound,
        format!("there is no {list} {}{hint}", quoted(&name)),
        next_action,
    ))
}

/// Returns the setting of one option in a section that is not a list. It is empty if the option is
/// not set.
pub(super) fn option_of(
    settings: &Settings,
    section: &'static Section,
    option: &Declaration,
) -> Entry {
    entry_of(settings, section, option.stored_name()).unwrap_or_else(|_| Entry::new(section))
}

/// Fetches an entry if it exists, and the revision that was read.
pub(super) fn look_up(
    socket: &Path,
    list: &'static Section,
    name: &str,
) -> Result<(Option<Entry>, u64), Fault> {
    let settings = find(socket, &[setting_name(list, name)])?;
    Ok((entry_of(&settings, list, name).ok(), settings.revision))
}

/// Returns the request for settings that were edited from the revision `read`. The daemon refuses it
/// if one of them has changed since.
pub(super) fn edit_request(read: u64, settings: Vec<Setting>) -> ChangeSettings {
    ChangeSettings { settings, read_revision: Some(read), ..ChangeSettings::default() }
}

/// Returns the part of a request that removes an entry.
pub(super) fn removal(list: &Section, name: &str) -> Setting {
    Setting { name: setting_name(list, name), rank: 0, text: None }
}

/// Adds or replaces an entry. Fails if the entry has changed since the revision `read`.
pub(super) fn put(socket: &Path, read: u64, entry: &Entry, options: &ChangeOptions) -> Outcome {
    let setting = entry.to_setting();
    let note = setting.name.clone();
    change(socket, edit_request(read, vec![setting]), options, &note)
}

/// Removes an entry. Fails if the entry does not exist.
pub(super) fn remove(
    socket: &Path,
    list: &'static Section,
    name: &str,
    options: &ChangeOptions,
) -> Outcome {
    let settings = fetch_entry(socket, list, name)?;
    entry_of(&settings, list, name)?;

    let setting = removal(list, name);
    let note = format!("remove {}", setting.name);
    change(socket, edit_request(settings.revision, vec![setting]), options, &note)
}

/// Returns whether the running configuration has exactly this entry.
pub(super) fn is_applied(socket: &Path, entry: &Entry) -> Result<bool, Fault> {
    let request =
        ChangeSettings { settings: vec![entry.to_setting()], ..ChangeSettings::default() };
    Ok(preview(socket, request)?.changes.is_empty())
}
