//! Builds the configuration changes of `holdfast service add` and `holdfast service remove`.

use crate::cli::answer::Fault;
use crate::cli::entries::{edit_request, entries_of, entry_of, removal, set_others};
use crate::cli::render::{TERMINAL_COLUMNS, abbreviated_list, escape};
use crate::cli::settings::{ChangeOptions, find};
use crate::config::DEFAULT_SERVICE;
use crate::config::edit::{Entry, setting_name};
use clap::Args;
use holdfast_api::{ChangeSettings, Settings};
use holdfast_options::daemon::{service, target};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use toml::{Table, Value};

#[derive(Debug, Args)]
pub(in crate::cli::commands) struct NewService {
    /// The service's name.
    name: String,
    /// An address at which peers reach the service. May be repeated. By default, a new service has
    /// the addresses of the default service.
    #[arg(long = "address", value_name = "ADDRESS", value_delimiter = ',')]
    addresses: Vec<IpAddr>,
    /// An IP protocol, such as tcp, udp or 47. May be repeated. By default, a new service has all
    /// protocols, or tcp and udp if it has ports.
    #[arg(long = "protocol", value_name = "PROTOCOL", value_delimiter = ',')]
    protocols: Vec<String>,
    /// A port or a range, such as 443 or 8000-8010. May be repeated. By default, a new service has
    /// all ports.
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    ports: Vec<String>,
    /// The port on which the targets listen, if it differs from the service's only port.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    target_port: Option<u16>,
    /// A regular target, optionally with its weight in this service. May be repeated, and replaces
    /// all regular targets.
    #[arg(long = "target", value_name = "NAME[=WEIGHT]")]
    targets: Vec<String>,
    /// A target that gets new flows only while no regular target is healthy. May be repeated, and
    /// replaces all backup targets.
    #[arg(long = "backup", value_name = "NAME[=WEIGHT]")]
    backups: Vec<String>,
    /// The health check of each target, such as tcp:443, http:80/health, dns:53/www.example.org or
    /// udp:514.
    #[arg(long)]
    check: Option<String>,
    /// The host name that an http or tls health check asks for.
    #[arg(long, value_name = "NAME")]
    check_host: Option<String>,
    /// The flows that go to the same target.
    #[arg(long, value_parser = ["flow", "peer", "identity"])]
    affinity: Option<String>,
    /// Set any `[[service]]` option to a TOML value. May be repeated.
    #[arg(long = "set", value_name = "OPTION=VALUE")]
    others: Vec<String>,
    /// Return an option to its default, or remove all backup targets with `backup`. May be
    /// repeated.
    #[arg(long, value_name = "OPTION")]
    #[arg(value_parser = [
        "addresses", "protocols", "ports", "target_port", "check", "check_host", "affinity",
        "backup",
    ])]
    unset: Vec<String>,
    /// Keep the listed targets in the default service, by setting their option `default_service`.
    #[arg(long, conflicts_with = "leave_default")]
    keep_in_default: bool,
    /// Let the listed targets leave the default service, even if no target remains in it.
    #[arg(long)]
    leave_default: bool,
    #[command(flatten)]
    pub(super) options: ChangeOptions,
}

/// A configuration change that adds, updates or removes a load-balanced service, with its summary
/// for `holdfast config log`. Its notes name the targets that start or stop getting the traffic
/// that matches no named service.
#[derive(Debug)]
pub(super) struct Edit {
    pub(super) request: ChangeSettings,
    pub(super) summary: String,
    pub(super) notes: Vec<String>,
}

/// Fetches all targets and services.
pub(super) fn fetch(socket: &Path) -> Result<Settings, Fault> {
    find(socket, &[target::SECTION, service::SECTION].map(|list| setting_name(list, "")))
}

/// Returns the change that adds or updates a service.
pub(super) fn add(settings: &Settings, new: &NewService) -> Result<Edit, Fault> {
    require_named(&new.name)?;
    let targets = entries_of(settings, target::SECTION)?;
    let mut services = entries_of(settings, service::SECTION)?;
    let before = default_targets(&targets, &services);

    let present = services.extract_if(.., |it| it.name() == new.name).next();
    let mut entry = present.unwrap_or_else(|| Entry::named(service::SECTION, &new.name));
    new.write_to(&mut entry)?;
    let summary = setting_name(service::SECTION, &new.name);
    let mut request = edit_request(settings.revision, vec![entry.to_setting()]);
    services.push(entry);

    let mut after = default_targets(&targets, &services);
    if new.keep_in_default {
        for target in &targets {
            if before.contains(target.name()) && after.insert(target.name()) {
                let mut target = target.clone();
                target.set(target::DEFAULT_SERVICE, true);
                request.settings.push(target.to_setting());
            }
        }
    } else if after.is_empty() && !before.is_empty() && !new.leave_default {
        return Err(Fault::usage(
            format!(
                "service {:?} would take the last targets out of the default service ({}), so traffic that matches no named service would be rejected",
                new.name,
                listed(before)
            ),
            "add --keep-in-default to keep the targets in the default service, or --leave-default to let them leave",
        ));
    }
    Ok(Edit { request, summary, notes: notes(&before, &after) })
}

/// Returns the change that removes a service.
pub(super) fn remove(settings: &Settings, name: &str) -> Result<Edit, Fault> {
    require_named(name)?;
    entry_of(settings, service::SECTION, name)?;
    let targets = entries_of(settings, target::SECTION)?;
    let mut services = entries_of(settings, service::SECTION)?;
    let before = default_targets(&targets, &services);

    services.retain(|it| it.name() != name);
    Ok(Edit {
        request: edit_request(settings.revision, vec![removal(service::SECTION, name)]),
        summary: format!("remove service.{name}"),
        notes: notes(&before, &default_targets(&targets, &services)),
    })
}

fn require_named(name: &str) -> Result<(), Fault> {
    if name != DEFAULT_SERVICE {
        return Ok(());
    }
    Err(Fault::usage(
        "the default service cannot be added or removed",
        "choose its targets with `holdfast target add NAME ADDRESS --default-service BOOL`",
    ))
}

/// Returns the names of the targets in the default service, which gets the traffic that matches no
/// named service.
fn default_targets<'a>(targets: &'a [Entry], services: &[Entry]) -> BTreeSet<&'a str> {
    let in_services: BTreeSet<&str> =
        services.iter().flat_map(|it| it.items(service::TARGETS)).filter_map(name_in).collect();
    let members = targets.iter().filter(|target| {
        let chosen = target.get(target::DEFAULT_SERVICE).and_then(Value::as_bool);
        chosen.unwrap_or_else(|| !in_services.contains(target.name()))
    });
    members.map(Entry::name).collect()
}

/// Returns the name in an item of a service's `targets`, which is a string or a table.
fn name_in(item: &Value) -> Option<&str> {
    item.get("name").unwrap_or(item).as_str()
}

fn listed(names: BTreeSet<&str>) -> String {
    abbreviated_list(&Vec::from_iter(names.into_iter().map(escape)), TERMINAL_COLUMNS)
}

/// Returns notes for the operator on the targets that leave or join the default service, which gets
/// the traffic that matches no named service.
fn notes(before: &BTreeSet<&str>, after: &BTreeSet<&str>) -> Vec<String> {
    let changes = [
        (before - after, "these targets leave the default service", true),
        (
            after - before,
            "no service lists these targets, so they are in the default service",
            false,
        ),
    ];
    let changes = changes.into_iter().filter(|(names, ..)| !names.is_empty());
    changes
        .map(|(names, what, undo)| {
            format!(
                "{what}: {}; to undo that, run `holdfast target add NAME ADDRESS --default-service {undo}`",
                listed(names)
            )
        })
        .collect()
}

impl NewService {
    /// Writes the options on the command line into the load-balanced service's configuration entry.
    fn write_to(&self, entry: &mut Entry) -> Result<(), Fault> {
        for option in self.unset.iter().filter_map(|name| service::SECTION.option(name)) {
            entry.remove(option);
        }

        let list = |items: &[String]| {
            let value =
                |it: &String| it.parse::<i64>().map_or_else(|_| it.clone().into(), Value::from);
            (!items.is_empty()).then(|| Value::Array(items.iter().map(value).collect()))
        };
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        entry.update(service::ADDRESSES, list(&addresses));
        entry.update(service::PROTOCOLS, list(&self.protocols));
        entry.update(service::PORTS, list(&self.ports));
        entry.update(service::TARGET_PORT, self.target_port.map(i64::from));
        entry.update(service::CHECK, self.check.as_deref());
        entry.update(service::CHECK_HOST, self.check_host.as_deref());
        entry.update(service::AFFINITY, self.affinity.as_deref());

        let mut targets = entry.items(service::TARGETS).to_vec();
        for (words, is_backup) in [(&self.targets, false), (&self.backups, true)] {
            let is_unset = is_backup && self.unset.iter().any(|unset| unset == "backup");
            if words.is_empty() && !is_unset {
                continue;
            }
            let given: Vec<Value> = words.iter().map(|word| item(word, is_backup)).collect();
            // A target that is given in one role loses the other.
            let is_moved = |old: &Value| given.iter().any(|new| name_in(new) == name_in(old));
            let role = |old: &Value| old.get("backup").and_then(Value::as_bool).unwrap_or(false);
            targets.retain(|old| role(old) != is_backup && !is_moved(old));
            targets.extend(given);
        }
        entry.set(service::TARGETS, targets);

        set_others(entry, &self.others)
    }
}

/// Converts `NAME` or `NAME=WEIGHT` to an item of a service's `targets`.
fn item(word: &str, is_backup: bool) -> Value {
    let weighted =
        word.rsplit_once('=').and_then(|(name, it)| Some((name, it.parse::<i64>().ok()?)));
    if weighted.is_none() && !is_backup {
        return word.into();
    }
    let mut table = Table::new();
    table.insert("name".to_owned(), weighted.map_or(word, |(name, _)| name).into());
    table.extend(weighted.map(|(_, weight)| ("weight".to_owned(), Value::from(weight))));
    table.extend(is_backup.then(|| ("backup".to_owned(), Value::from(true))));
    Value::Table(table)
}
