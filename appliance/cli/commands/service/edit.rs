//! Builds the configuration changes of `holdfast service add` and `holdfast service remove`.

use super::references::{Entries, entries, items, listed, name_in, require_unused_service};
use crate::cli::answer::Fault;
use crate::cli::settings::{ChangeOptions, set_others, single_setting, text_of, to_toml};
use crate::config::DEFAULT_SERVICE;
use clap::Args;
use holdfast_api::{ChangeSettings, Setting, Settings};
use std::collections::BTreeSet;
use std::net::IpAddr;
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

/// Returns the change that adds or updates a service.
pub(super) fn add(settings: &Settings, new: &NewService) -> Result<Edit, Fault> {
    require_named(&new.name)?;
    let (targets, mut services) = (entries(settings, "target")?, entries(settings, "service")?);
    let before = default_targets(&targets, &services);
    let entry = services.entry(new.name.clone()).or_default();
    new.write_to(entry)?;
    let summary = format!("service.{}", new.name);
    let mut request =
        single_setting(Some(settings.revision), summary.clone(), Some(to_toml(entry)));
    let mut after = default_targets(&targets, &services);
    if new.keep_in_default {
        for (name, target) in &targets {
            if before.contains(name) && after.insert(name) {
                let mut target = target.clone();
                target.insert("default_service".to_owned(), true.into());
                let (name, text) = (format!("target.{name}"), Some(to_toml(&target)));
                request.settings.push(Setting { name, rank: 0, text });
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
    text_of(settings, "service", name)?;
    require_unused_service(settings, name)?;
    let (targets, mut services) = (entries(settings, "target")?, entries(settings, "service")?);
    let before = default_targets(&targets, &services);
    services.remove(name);
    Ok(Edit {
        request: single_setting(Some(settings.revision), format!("service.{name}"), None),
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
fn default_targets<'a>(targets: &'a Entries, services: &Entries) -> BTreeSet<&'a String> {
    let in_services: BTreeSet<&str> =
        services.values().flat_map(|it| items(it, "targets")).filter_map(name_in).collect();
    let members = targets.iter().filter(|(name, target)| {
        let chosen = target.get("default_service").and_then(Value::as_bool);
        chosen.unwrap_or_else(|| !in_services.contains(name.as_str()))
    });
    members.map(|(name, _)| name).collect()
}

/// Returns notes for the operator on the targets that leave or join the default service, which gets
/// the traffic that matches no named service.
fn notes(before: &BTreeSet<&String>, after: &BTreeSet<&String>) -> Vec<String> {
    let changes = [
        (before - after, "these targets have left the default service", true),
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
    fn write_to(&self, entry: &mut Table) -> Result<(), Fault> {
        entry.retain(|option, _| !self.unset.iter().any(|unset| unset == option));
        let list = |items: &[String]| {
            let value =
                |it: &String| it.parse::<i64>().map_or_else(|_| it.clone().into(), Value::from);
            (!items.is_empty()).then(|| Value::Array(items.iter().map(value).collect()))
        };
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let options = [
            ("name", Some(Value::from(self.name.as_str()))),
            ("addresses", list(&addresses)),
            ("protocols", list(&self.protocols)),
            ("ports", list(&self.ports)),
            ("target_port", self.target_port.map(|port| i64::from(port).into())),
            ("check", self.check.clone().map(Value::from)),
            ("check_host", self.check_host.clone().map(Value::from)),
            ("affinity", self.affinity.clone().map(Value::from)),
        ];
        entry.extend(options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
        let mut targets = items(entry, "targets").to_vec();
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
        entry.insert("targets".to_owned(), Value::Array(targets));
        set_others("service", entry, &self.others)?;
        if items(entry, "targets").is_empty() {
            let message = format!("service {:?} needs at least one target", self.name);
            return Err(Fault::usage(message, "add --target NAME"));
        }
        Ok(())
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
