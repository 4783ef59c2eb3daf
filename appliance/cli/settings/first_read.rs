//! Keeps a command from overwriting an entry that has changed since the command read it.
//!
//! A command may wait at a password prompt for any length of time between its read and its change.
//! So it reads the entries again on the connection that then carries the change, and compares them.
//! From that second read on, the daemon watches the entries.

use crate::cli::answer::Fault;
use crate::cli::request::{DaemonClient, refused};
use crate::common::conflicts::{conflict, entry_key};
use crate::config::shared::shown_name;
use holdfast_api::{ChangeSettings, FindSettings, RequestKind, ResponseKind, Settings};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The settings on which a command has based its next change.
struct FirstRead {
    /// The requested names, as in [`FindSettings`], or `None` for the whole configuration.
    names: Option<Vec<String>>,
    settings: Settings,
}

thread_local! {
    /// The running command's first read from each shard's socket.
    static READS: RefCell<BTreeMap<PathBuf, FirstRead>> = const { RefCell::new(BTreeMap::new()) };
}

impl FirstRead {
    fn covers(&self, name: &str) -> bool {
        let selects = |asked: &String| {
            entry_key(asked) == entry_key(name)
                || asked.ends_with('.') && name.starts_with(asked.as_str())
        };
        self.names.as_ref().is_none_or(|names| names.iter().any(selects))
    }
}

/// Forgets the reads of an earlier command.
pub(in crate::cli) fn reset() {
    READS.set(BTreeMap::new());
}

/// Notes settings with digests in place of their secrets, unless the command has read before.
pub(super) fn note(socket: &Path, names: Option<&[String]>, settings: &Settings) {
    let read = || FirstRead { names: names.map(<[String]>::to_vec), settings: settings.clone() };
    READS.with_borrow_mut(|reads| {
        reads.entry(socket.to_owned()).or_insert_with(read);
    });
}

/// Checks that the entries of `change` are as the command read them. `change` must be the next
/// request to `daemon`.
pub(super) fn verify(
    daemon: &mut DaemonClient<'_>,
    socket: &Path,
    change: &ChangeSettings,
) -> Result<(), Fault> {
    let first = READS.with_borrow_mut(|reads| reads.remove(socket));
    let Some(first) = first.filter(|_| !change.whole) else { return Ok(()) };
    let names = change.settings.iter().map(|it| it.name.clone());
    let names: Vec<String> = names.filter(|name| first.covers(name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let now = match daemon.ask(RequestKind::FindSettings(FindSettings { names: names.clone() })) {
        Ok(ResponseKind::Settings(now)) => *now,
        // The daemon is too old for that request.
        _ => super::fetch_any(socket, false)?,
    };
    let is_edited = |name: &&String| texts(&first.settings, name) != texts(&now, name);
    match names.iter().find(is_edited) {
        Some(name) => Err(refused(conflict(&shown_name(name)))),
        None => Ok(()),
    }
}

fn texts<'s>(settings: &'s Settings, name: &str) -> Vec<&'s str> {
    let key = entry_key(name);
    let named = settings.settings.iter().filter(|it| entry_key(&it.name) == key);
    named.filter_map(|it| it.text.as_deref()).collect()
}
