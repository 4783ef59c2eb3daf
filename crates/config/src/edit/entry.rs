//! Edits one replicated setting, which keeps the spelling and the layout that every release reads.

use super::{Wiped, find, is_form_of, remove_forms, typed};
use crate::aliases::Alias;
use crate::read::nearest;
use crate::{Problem, UnusableFile, shared};
use holdfast_api::{Setting, quoted};
use holdfast_cluster::SettingMap;
use holdfast_options::stored::DIGEST_SUFFIX;
use holdfast_options::{Declaration, Section};
use std::path::Path;
use toml::{Table, Value};

/// The option that identifies an entry in every replicated list.
const NAME: &str = "name";

/// The options of one list entry, such as a connection, or of another replicated setting.
#[derive(Clone)]
pub struct Entry {
    section: &'static Section,
    options: Wiped,
}

impl Entry {
    /// Creates an entry without options.
    #[must_use]
    pub fn new(section: &'static Section) -> Self {
        Self::of_table(section, Table::new())
    }

    /// Creates an entry that has only its name.
    #[must_use]
    pub fn named(section: &'static Section, name: &str) -> Self {
        Self::of_table(section, Table::from_iter([(NAME.to_owned(), name.into())]))
    }

    pub(super) const fn of_table(section: &'static Section, options: Table) -> Self {
        Self { section, options: Wiped(options) }
    }

    /// Reads the text of a setting, in which digests may replace the secrets.
    ///
    /// # Errors
    /// Fails if the text is not TOML.
    pub fn parse(section: &'static Section, text: &str) -> Result<Self, Problem> {
        Ok(Self { section, options: Wiped::parse(text)? })
    }

    /// Reads a list's entry, or the option with this stored name. The result is empty if there is none.
    #[must_use]
    pub fn stored(settings: &SettingMap, section: &'static Section, name: &str) -> Self {
        let text = settings.get(&setting_name(section, name)).map(shared::text_of);
        text.and_then(|it| Self::parse(section, it).ok()).unwrap_or_else(|| Self::new(section))
    }

    /// Reads all entries of a list, in their order.
    #[must_use]
    pub fn all(settings: &SettingMap, list: &'static Section) -> Vec<Self> {
        let stored = shared::of_kind(settings, list.stored_name()).into_values();
        stored.filter_map(|it| Self::parse(list, shared::text_of(it)).ok()).collect()
    }

    /// Writes an entry back to its place in the `settings` that it was read from.
    pub fn store(&self, settings: &mut SettingMap) {
        let option = self.options.0.keys().next().filter(|_| !self.section.is_list);
        let name = setting_name(self.section, option.map_or(self.name(), String::as_str));

        if let Some(rank) = settings.get(&name).map(|it| it.rank()) {
            settings.insert(name, self.to_stored(rank));
        }
    }

    /// Returns the entry's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.options.0.get(NAME).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns whether the option is set in any form, which includes the digest of a secret.
    #[must_use]
    pub fn has(&self, option: &Declaration) -> bool {
        self.options.0.keys().any(|name| is_form_of(self.section, option, name))
    }

    /// Returns the value of an option.
    #[must_use]
    pub fn get(&self, option: &Declaration) -> Option<&Value> {
        find(&self.options.0, option).map(|(_, value)| value)
    }

    /// Returns the value of an option if it is a string. A keyword is spelled as in the manual.
    #[must_use]
    pub fn text(&self, option: &Declaration) -> Option<&str> {
        let text = self.get(option)?.as_str()?;
        Some(self.keyword(option, text).map_or(text, |(_, documented)| documented))
    }

    /// Returns the items of a list. A single value counts as one item, and an absent option has none.
    #[must_use]
    pub fn items(&self, option: &Declaration) -> &[Value] {
        match self.get(option) {
            Some(Value::Array(items)) => items,
            Some(single) => std::slice::from_ref(single),
            None => &[],
        }
    }

    /// Returns the items of a list for editing, if the option is set.
    pub fn items_mut(&mut self, option: &Declaration) -> Option<&mut Vec<Value>> {
        self.options.0.iter_mut().find(|(name, _)| option.is_named(name))?.1.as_array_mut()
    }

    /// Sets an option.
    pub fn set(&mut self, option: &Declaration, value: impl Into<Value>) {
        let value = value.into();
        let keyword = value.as_str().and_then(|it| self.keyword(option, it));
        let value = keyword.map_or(value, |(stored, _)| stored.into());

        self.remove(option);
        self.options.0.insert(option.stored_name().to_owned(), value);
    }

    /// Sets an option if there is a value, and otherwise leaves it as it is.
    pub fn update(&mut self, option: &Declaration, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.set(option, value);
        }
    }

    /// Sets an option to a value that is written in TOML, or as on a partner's sheet.
    ///
    /// # Errors
    /// Returns a message with a suggestion for an unknown algorithm or an invalid date.
    pub fn set_spelled(&mut self, option: &Declaration, text: &str) -> Result<(), String> {
        self.set(option, typed::value(option, text).map_err(|what| format!("{option}: {what}"))?);
        Ok(())
    }

    /// Sets options whose names and [values](Self::set_spelled) the operator has typed.
    /// The daemon reports an unknown name, because it may be of a later release.
    ///
    /// # Errors
    /// Returns a message if a value is invalid, or if both names of one option are given.
    pub fn set_typed(&mut self, typed: &[(&str, &str)]) -> Result<(), String> {
        for &(name, text) in typed {
            let Some(option) = self.section.option(name) else {
                let value = text.trim().parse().unwrap_or_else(|_| Value::from(text));
                self.options.0.insert(name.to_owned(), value);
                continue;
            };

            let is_repeated = typed.iter().any(|(it, _)| *it != name && option.is_named(it));
            if let Some(alias) = Alias::find(self.section.name, name).filter(|_| is_repeated) {
                let (what, remedy) = alias.conflict();
                return Err(format!("{what}; {remedy}"));
            }
            self.set_spelled(option, text)?;
        }
        Ok(())
    }

    /// Removes an option whose name the operator has typed, so that it has its default again.
    ///
    /// # Errors
    /// Returns a message if the option is unknown, or is the entry's name.
    pub fn unset_typed(&mut self, name: &str) -> Result<(), String> {
        let section = self.section.name;
        match self.section.option(name) {
            Some(_) if name == NAME => {
                return Err(format!("the name of a {section} cannot be unset"));
            }
            Some(option) => self.remove(option),
            // A later release may have stored the option.
            None if self.options.0.remove(name).is_some() => {}
            None => {
                let known = Vec::from_iter(self.section.options.iter().map(|it| it.name));
                return Err(format!(
                    "a {section} has no option {}; {}",
                    quoted(&name),
                    nearest(name, section, &known)
                ));
            }
        }
        Ok(())
    }

    /// Removes an option.
    pub fn remove(&mut self, option: &Declaration) {
        remove_forms(&mut self.options.0, self.section, option);
    }

    /// Gives the option `to` the secret of `from`, of which the entry has only the digest.
    pub fn move_digest(&mut self, from: &Declaration, to: &Declaration) {
        let name = |option: &Declaration| format!("{}{DIGEST_SUFFIX}", option.stored_name());
        let Some(digest) = self.options.0.remove(&name(from)) else { return };

        self.remove(to);
        self.options.0.insert(name(to), digest);
    }

    /// Replaces the names of files with their content, exactly as loading a member's file does.
    /// Returns the first certificate, key or CRL file that is unusable.
    ///
    /// # Errors
    /// Returns the reason why a file cannot be read.
    pub fn embed_files(&mut self, directory: &Path) -> Result<Option<UnusableFile>, String> {
        shared::embed_files(self.section, &mut self.options.0, directory)
    }

    /// Returns the setting as the cluster stores it.
    #[must_use]
    pub fn to_stored(&self, rank: u64) -> holdfast_cluster::Setting {
        shared::setting(rank, self.options.0.clone())
    }

    /// Returns the part of a request that adds or replaces this list entry.
    #[must_use]
    pub fn to_setting(&self) -> Setting {
        let text = shared::text_of(&self.to_stored(0)).to_owned();
        Setting { name: setting_name(self.section, self.name()), rank: 0, text: Some(text) }
    }

    /// Returns the stored and the documented spelling of a keyword that has two.
    fn keyword(&self, option: &Declaration, text: &str) -> Option<(&'static str, &'static str)> {
        Alias::find(self.section.name, option.name)?.value(text)
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple(self.section.name).field(&self.options).finish()
    }
}

impl From<Entry> for Value {
    fn from(mut entry: Entry) -> Self {
        Self::Table(std::mem::take(&mut entry.options.0))
    }
}

/// Returns the name of the setting for a list's entry, or for the option with this stored name. An
/// empty `name` gives the prefix of all settings of the section.
#[must_use]
pub fn setting_name(section: &Section, name: &str) -> String {
    format!("{}.{name}", section.stored_name())
}

/// Returns the part of a request that sets or removes an option of a section that is not a list.
#[must_use]
pub fn option_setting(
    section: &'static Section,
    option: &Declaration,
    value: Option<impl Into<Value>>,
) -> Setting {
    let mut entry = Entry::new(section);
    entry.update(option, value);

    let text = entry.to_setting().text.filter(|_| entry.has(option));
    Setting { name: setting_name(section, option.stored_name()), rank: 0, text }
}
