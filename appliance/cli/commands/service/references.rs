//! Finds the entries of the cluster-wide configuration that refer to a service or a target.

use crate::cli::answer::Fault;
use crate::cli::render::{TERMINAL_COLUMNS, abbreviated_list, escape};
use crate::cli::request::unexpected_response;
use holdfast_api::Settings;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The TOML tables of one repeated configuration section, such as all `[[target]]` sections, by
/// name.
pub(super) type Entries = BTreeMap<String, Table>;

/// Parses all configuration sections of the kind `list`, such as every `[[target]]`, into TOML
/// tables by name.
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

/// Returns the elements of the TOML array `option` in a configuration section, or an empty slice if
/// the option is absent.
pub(super) fn items<'a>(entry: &'a Table, option: &str) -> &'a [Value] {
    entry.get(option).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the name in an element of a configured array, such as a service's `targets`. The element
/// is a string or a TOML table with a `name`.
pub(super) fn name_in(item: &Value) -> Option<&str> {
    item.get("name").unwrap_or(item).as_str()
}

/// Joins the names of configuration entries for a CLI message, escaped and shortened to the width
/// of a terminal.
pub(super) fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| escape(name)).collect();
    abbreviated_list(&names, TERMINAL_COLUMNS)
}

/// Returns the names of the configuration sections of the kind `list` for which `refers` accepts a
/// name in their array `option`, such as the services that use a target. Returns `None` if no section does.
fn referrers(
    settings: &Settings,
    list: &str,
    option: &str,
    refers: impl Fn(&str) -> bool,
) -> Result<Option<String>, Fault> {
    let mut entries = entries(settings, list)?;
    entries.retain(|_, entry| items(entry, option).iter().filter_map(name_in).any(&refers));
    Ok((!entries.is_empty()).then(|| listed(entries.keys())))
}

/// Fails if a load-balanced service still uses the target (backend server) `name`, which therefore
/// cannot be removed.
pub(in crate::cli::commands) fn require_unlisted_target(
    settings: &Settings,
    name: &str,
) -> Result<(), Fault> {
    let Some(services) = referrers(settings, "service", "targets", |it| it == name)? else {
        return Ok(());
    };
    Err(Fault::usage(
        format!("target {name:?} cannot be removed while these services list it: {services}"),
        "give those services their other targets with `holdfast service add NAME --target ...`, or remove them",
    ))
}

/// Fails if a VPN connection's `allow` list still names the load-balanced service `name`, which
/// therefore cannot be removed.
pub(super) fn require_unused_service(settings: &Settings, name: &str) -> Result<(), Fault> {
    let Some(connections) = referrers(settings, "connection", "allow", |it| is_rule_for(it, name))?
    else {
        return Ok(());
    };
    Err(Fault::usage(
        format!(
            "service {name:?} cannot be removed while these connections allow or deny it: {connections}"
        ),
        "remove the service from the `allow` list of those connections",
    ))
}

/// Returns whether an entry of an `allow` list allows or denies the service `name`.
fn is_rule_for(entry: &str, name: &str) -> bool {
    match entry.split_whitespace().collect::<Vec<_>>()[..] {
        [service] => service == name,
        [verb, service] => verb.eq_ignore_ascii_case("deny") && service == name,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_rule_refers_to_the_service_that_it_allows_or_denies() {
        let entries = ["web", "deny web", "deny web2", "10.0.0.1 web"];
        assert_eq!(entries.map(|it| is_rule_for(it, "web")), [true, true, false, false]);
    }
}
