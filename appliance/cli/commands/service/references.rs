//! Finds the entries of the cluster-wide configuration that refer to a service or a target.

use crate::cli::answer::Fault;
use crate::cli::render::{TERMINAL_COLUMNS, abbreviated_list, escape};
use crate::cli::request::unexpected_response;
use holdfast_api::Settings;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The entries of one list in the configuration, by name.
pub(super) type Entries = BTreeMap<String, Table>;

/// Parses the entries of a list such as `target`.
pub(super) fn entries(settings: &Settings, list: &str) -> Result<Entries, Fault> {
    let prefix = format!("{list}.");
    let texts = settings
        .settings
        .iter()
        .filter_map(|it| Some((it.name.strip_prefix(&prefix)?, it.text.as_deref()?)));
    texts
        .map(|(name, text)| {
            Ok((name.to_owned(), toml::from_str(text).map_err(|_| unexpected_response())?))
        })
        .collect()
}

/// Returns the items of a list option, or none if the option is absent.
pub(super) fn items<'a>(entry: &'a Table, option: &str) -> &'a [Value] {
    entry.get(option).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the name in a list item, which is a string or a table with a name.
pub(super) fn name_in(item: &Value) -> Option<&str> {
    item.get("name").unwrap_or(item).as_str()
}

/// Formats names for a message.
pub(super) fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| escape(name)).collect();
    abbreviated_list(&names, TERMINAL_COLUMNS)
}

/// Returns the names of the entries in `list` whose `option` contains `name`, if there are any.
fn referrers(
    settings: &Settings,
    list: &str,
    option: &str,
    name: &str,
) -> Result<Option<String>, Fault> {
    let mut entries = entries(settings, list)?;
    entries.retain(|_, entry| items(entry, option).iter().any(|it| name_in(it) == Some(name)));
    Ok((!entries.is_empty()).then(|| listed(entries.keys())))
}

/// Fails if a service lists the target.
pub(in crate::cli::commands) fn require_unlisted_target(
    settings: &Settings,
    name: &str,
) -> Result<(), Fault> {
    let Some(services) = referrers(settings, "service", "targets", name)? else { return Ok(()) };
    Err(Fault::usage(
        format!("target {name:?} cannot be removed while these services list it: {services}"),
        "give those services their other targets with `holdfast service add NAME --target ...`, or remove them",
    ))
}

/// Fails if an access rule names the service.
pub(super) fn require_unused_service(settings: &Settings, name: &str) -> Result<(), Fault> {
    let Some(connections) = referrers(settings, "connection", "allow", name)? else {
        return Ok(());
    };
    Err(Fault::usage(
        format!(
            "service {name:?} cannot be removed while these connections allow it: {connections}"
        ),
        "remove the service from the `allow` list of those connections",
    ))
}
