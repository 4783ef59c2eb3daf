//! Converts settings between the released spelling, in which they are replicated, and the
//! documented one.

use super::{setting, text_of, wipe_table};
use crate::aliases::{self, ALIASES, Alias};
use crate::text;
use holdfast_api::{Setting, quoted};
use std::collections::BTreeMap;
use toml::de::DeTable;
use toml::{Table, Value};
use zeroize::{Zeroize, Zeroizing};

/// The set of option names that a configuration is converted to: the original ones or those that
/// the manual uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spelling {
    Released,
    Documented,
}

/// Converts the option names and values of one configuration section to their original or their
/// documented aliases, as `to` selects. Returns whether any of them changed.
///
/// # Errors
/// Returns a message if the section has both names of an option.
pub(super) fn respell(section: &str, options: &mut Table, to: Spelling) -> Result<bool, String> {
    let mut is_changed = false;
    for alias in ALIASES.iter().filter(|alias| alias.section == section) {
        let mut given =
            aliases::spellings(section, alias.new).filter(|it| options.contains_key(*it));
        let (Some(written), second) = (given.next(), given.next()) else { continue };
        drop(given);
        if second.is_some() {
            return Err(conflict(alias));
        }
        let Some(mut value) = options.remove(written) else { continue };
        if let Some((released, documented)) = value.as_str().and_then(|it| alias.value(it)) {
            let wanted = if to == Spelling::Released { released } else { documented };
            is_changed |= value.as_str() != Some(wanted);
            value = Value::from(wanted);
        }
        let wanted = if to == Spelling::Released { alias.stored } else { alias.documented };
        is_changed |= written != wanted;
        options.insert(wanted.to_owned(), value);
    }
    Ok(is_changed)
}

fn conflict(alias: &Alias) -> String {
    let (what, remedy) = alias.conflict();
    format!("{what}; {remedy}")
}

/// Returns the text of a configuration setting with its options renamed to their original or their
/// documented aliases, as `to` selects, or `None` if nothing changes. A text that is not TOML is
/// left for the parser to report.
pub(super) fn respelled(
    section: &str,
    text: &str,
    to: Spelling,
) -> Result<Option<Zeroizing<String>>, String> {
    let has_aliases = ALIASES.iter().any(|alias| alias.section == section);
    if !has_aliases || text::check_size(text).is_err() {
        return Ok(None);
    }
    let Ok(mut options) = toml::from_str::<Table>(text) else { return Ok(None) };
    let is_changed = respell(section, &mut options, to);
    if is_changed == Ok(true) {
        return Ok(Some(Zeroizing::new(text_of(&setting(0, options)).to_owned())));
    }
    wipe_table(&mut options);
    is_changed.map(|_| None)
}

/// Removes and returns the entries of a list in a parsed configuration file, whichever alias of the
/// list's name they use. They keep the order that they have in `text`.
pub(super) fn take_entries(file: &mut Table, list: &str, text: &str) -> Vec<Value> {
    let mut lists: Vec<(&str, Vec<Value>)> = Vec::new();
    for name in aliases::spellings("", list) {
        if let Some(Value::Array(entries)) = file.remove(name) {
            lists.push((name, entries));
        }
    }
    if lists.len() < 2 {
        return lists.pop().map(|(_, entries)| entries).unwrap_or_default();
    }
    let Ok(placed) = DeTable::parse(text) else { return Vec::new() };
    let mut by_offset = BTreeMap::new();
    for (name, entries) in lists {
        let array = placed.get_ref().get(name).and_then(|it| it.get_ref().as_array());
        let offsets = array.into_iter().flat_map(|it| it.iter()).map(|it| it.span().start);
        by_offset.extend(offsets.zip(entries));
    }
    by_offset.into_values().collect()
}

/// Returns the name of a setting as the manual spells it: `ca.company` for `authority.company`.
#[must_use]
pub fn shown_name(name: &str) -> String {
    respelled_name(name, aliases::documented)
}

fn respelled_name(name: &str, spell: for<'n> fn(&str, &'n str) -> &'n str) -> String {
    match name.split_once('.') {
        Some((section, option)) if super::tables().any(|it| it == section) => {
            format!("{section}.{}", spell(section, option))
        }
        Some((list, entry)) => format!("{}.{entry}", spell("", list)),
        None => name.to_owned(),
    }
}

/// Normalizes the text of the configuration setting `name` for storage, with the original option
/// names and one option per line. A text that is not TOML gives `None`, and is left for the parser
/// to report.
fn as_stored(name: &str, text: &str) -> Result<Option<String>, String> {
    let parsed = text::check_size(text).ok().and_then(|()| toml::from_str::<Table>(text).ok());
    let Some(mut options) = parsed else { return Ok(None) };
    let (section, entry) = name.split_once('.').unwrap_or((name, ""));
    // A new owner finds the connections with access rules by the names of their settings.
    let is_misnamed =
        section == "connection" && options.get("name").is_some_and(|it| it.as_str() != Some(entry));
    let outcome = match is_misnamed {
        true => Err(format!("the option name must be {}", quoted(&entry))),
        false => respell(section, &mut options, Spelling::Released),
    };
    if let Err(error) = outcome {
        wipe_table(&mut options);
        return Err(error);
    }
    Ok(Some(text_of(&setting(0, options)).to_owned()))
}

/// Normalizes the settings in a configuration change for storage, whichever program sent them: the
/// original names instead of newer aliases, and one `option = value` on each line. This matters
/// because earlier releases read the stored texts line by line.
///
/// # Errors
/// Returns a message if the request has both names of a setting or of an option, or if a
/// connection has another name than its setting.
pub fn to_released_spelling(settings: &mut [Setting]) -> Result<(), String> {
    let mut written = BTreeMap::new();
    for Setting { name, text, .. } in settings {
        let released = respelled_name(name, aliases::stored);
        let other = written.insert(released.clone(), name.clone());
        if let Some(other) = other.filter(|other| other != name) {
            return Err(format!(
                "the configuration change has both \
                 {other} and {name}, which are two names for one setting; send only one of them"
            ));
        }
        if let Some(text) = text {
            let new = as_stored(&released, text);
            if let Some(new) = new.map_err(|error| format!("{name}: {error}"))? {
                text.zeroize();
                *text = new;
            }
        }
        *name = released;
    }
    Ok(())
}
