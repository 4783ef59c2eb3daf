//! Builds the configuration changes of `holdfast service add`, `set` and `remove`.

use super::servers::{Server, Servers, is_unnamed, move_default_check};
use crate::cli::answer::{Fault, Outcome};
use crate::cli::commands::check_flags::CheckFlags;
use crate::cli::entries::{OptionEdits, edit_request, entries_of, entry_of, removal};
use crate::cli::render::escape;
use crate::cli::settings::{ChangeOptions, change, find, preview};
use crate::config::DEFAULT_SERVICE;
use crate::config::edit::{Entry, setting_name};
use clap::Args;
use holdfast_api::{ChangeSettings, FailureCode, FindingCode, Setting, Settings, quoted};
use holdfast_options::daemon::{service, target};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use toml::{Table, Value};

/// The argument of `--unset` that removes all backup targets.
const BACKUP: &str = "backup";
/// The last line of `holdfast service add` for a service without direct clients.
const PEERS_ONLY: &str =
    "Only VPN peers can reach this service. To admit other clients, add --direct-from PREFIX.";

#[derive(Debug, Args)]
pub(in crate::cli::commands) struct ServiceArguments {
    /// The service's name.
    name: String,
    /// An address at which clients reach the service. May be repeated. By default, a new service has
    /// the addresses in `addresses.service`, if there are any.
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
    /// The port on which the servers listen, if it differs from the service's only port.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    target_port: Option<u16>,
    /// Add a server, which needs no preparation (NAT delivery). May be repeated. By default, a new
    /// service with servers has only tcp, a tcp check and --avoid-silent-targets.
    #[arg(long = "server", value_name = "[NAME=]ADDRESS[:PORT]", value_delimiter = ',')]
    servers: Vec<Server>,
    /// Take the server with this name or address out of the service. May be repeated.
    #[arg(long = "remove-server", value_name = "SERVER")]
    removed: Vec<String>,
    /// Admit TCP clients from this prefix without a tunnel or a login. May be repeated, and replaces
    /// the list. `--unset direct_from` leaves the service to VPN peers.
    #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
    direct_from: Vec<String>,
    /// An unused address of the servers' network, from which servers with NAT delivery get the
    /// connections of the clients in --direct-from.
    #[arg(long, value_name = "ADDRESS")]
    direct_nat: Option<Ipv4Addr>,
    /// A target from `holdfast target add`, or a server's address, optionally with its weight in this
    /// service. May be repeated, and replaces all servers except the backups.
    #[arg(long = "target", value_name = "NAME[=WEIGHT]")]
    targets: Vec<String>,
    /// A target that gets new flows only while no regular target is healthy. May be repeated, and
    /// replaces all backup targets. `--unset backup` removes them.
    #[arg(long = "backup", value_name = "NAME[=WEIGHT]")]
    backups: Vec<String>,
    #[command(flatten)]
    check: CheckFlags,
    /// The number of healthy targets that the service needs. `holdfast status` then ignores that
    /// others fail the service's check.
    #[arg(long, value_name = "COUNT")]
    min_healthy: Option<u32>,
    /// Whether unhealthy targets get new flows while no target is healthy.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    fail_open: Option<bool>,
    /// Whether a failed check resets the target's connections.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    reset_on_failure: Option<bool>,
    /// Whether new flows avoid a target that accepts no TCP handshakes.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    avoid_silent_targets: Option<bool>,
    /// The flows that go to the same target.
    #[arg(long, value_parser = ["flow", "peer", "identity"])]
    affinity: Option<String>,
    #[command(flatten)]
    edits: OptionEdits,
    /// Keep the listed targets in the default service, by setting their option `default_service`.
    #[arg(long, conflicts_with = "leave_default")]
    keep_in_default: bool,
    /// Let the listed targets leave the default service, even if no target remains in it.
    #[arg(long)]
    leave_default: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

/// A configuration change that adds or updates a service.
#[derive(Debug)]
pub(super) struct Edit {
    pub(super) request: ChangeSettings,
    /// Whether servers are added to a service that has no address of its own.
    inherits_addresses: bool,
    /// Whether the service admits clients outside tunnels after the change.
    pub(super) has_direct_clients: bool,
}

/// Adds or updates a service.
pub(super) fn add(socket: &Path, arguments: &ServiceArguments) -> Outcome {
    let Edit { request, inherits_addresses, has_direct_clients } =
        prepare(&fetch(socket)?, arguments)?;
    if inherits_addresses && !has_default_address(socket)? {
        return Err(Fault::usage(
            format!("service {} needs an address", quoted(&arguments.name)),
            "add --address with an address that is unused in your networks, such as 10.200.0.1",
        ));
    }

    let (options, code) = (arguments.options(), FindingCode::DefaultServiceEmptied.name());

    if !options.consent.accept.iter().any(|it| it == code) {
        let plan = preview(socket, request.clone())?;
        if let Some(finding) = plan.findings.iter().find(|it| it.code == code) {
            return Err(Fault::usage(
                escape(&finding.what),
                "add --keep-in-default to keep the targets in the default service, or --leave-default to let them leave",
            ));
        }
    }

    let note = setting_name(service::SECTION, &arguments.name);
    let mut answer = change(socket, request, &options, &note)?;
    if !has_direct_clients {
        answer.text = format!("{}\n{PEERS_ONLY}", answer.text);
    }
    Ok(answer)
}

fn has_default_address(socket: &Path) -> Result<bool, Fault> {
    let services = super::services(socket, None)?;
    Ok(services.iter().any(|it| it.name == DEFAULT_SERVICE && !it.addresses.is_empty()))
}

/// Edits a service. Fails if the service does not exist.
pub(super) fn set(socket: &Path, arguments: &ServiceArguments) -> Outcome {
    let settings = fetch(socket)?;
    entry_of(&settings, service::SECTION, require_named(&arguments.name)?)?;

    let note = setting_name(service::SECTION, &arguments.name);
    change(socket, prepare(&settings, arguments)?.request, &arguments.options(), &note)
}

/// Removes a service. Fails if the service does not exist.
pub(super) fn remove(socket: &Path, name: &str, options: &ChangeOptions) -> Outcome {
    let note = format!("remove {}", setting_name(service::SECTION, require_named(name)?));
    change(socket, prepare_removal(&fetch(socket)?, name)?, options, &note)
}

/// Returns the removal of a service, and of the unnamed servers that no other service has.
pub(super) fn prepare_removal(settings: &Settings, name: &str) -> Result<ChangeSettings, Fault> {
    let removed = entry_of(settings, service::SECTION, name)?;
    let mut services = entries_of(settings, service::SECTION)?;
    services.retain(|it| it.name() != name);

    let mut changes = vec![removal(service::SECTION, name)];
    changes.extend(unused_servers(&entries_of(settings, target::SECTION)?, &[removed], &services));
    Ok(edit_request(settings.revision, changes))
}

/// Returns the removals of the unnamed servers that have left their last service.
fn unused_servers(targets: &[Entry], before: &[Entry], after: &[Entry]) -> Vec<Setting> {
    let left = &listed_targets(before) - &listed_targets(after);
    let unused = targets.iter().filter(|it| is_unnamed(it) && left.contains(it.name()));
    unused.map(|it| removal(target::SECTION, it.name())).collect()
}

/// Fetches all targets and services.
fn fetch(socket: &Path) -> Result<Settings, Fault> {
    find(socket, &[target::SECTION, service::SECTION].map(|list| setting_name(list, "")))
}

/// Returns the change of the service, and of the targets that it adds, removes or keeps in the
/// default service.
pub(super) fn prepare(settings: &Settings, new: &ServiceArguments) -> Result<Edit, Fault> {
    require_named(&new.name)?;
    let targets = entries_of(settings, target::SECTION)?;
    let mut services = entries_of(settings, service::SECTION)?;
    let before = default_targets(&targets, &services);

    let present = services.extract_if(.., |it| it.name() == new.name).next();
    let mut entry = present.clone().unwrap_or_else(|| Entry::named(service::SECTION, &new.name));
    let mut servers = Servers::new(&targets);
    let mut edits = new.edits.clone();
    edits.unset.retain(|it| it != BACKUP);
    edits.apply(service::SECTION, &mut entry, |entry| {
        new.write_options(entry, present.as_ref());
        new.write_targets(entry, &mut servers)
    })?;

    servers.write_port(&mut entry, present.is_some())?;
    if present.is_none() {
        servers.write_defaults(&mut entry, &edits.unset)?;
    }

    let inherits_addresses = !servers.is_empty() && !entry.has(service::ADDRESSES);
    let has_direct_clients = !entry.items(service::DIRECT_FROM).is_empty();
    let mut request = edit_request(settings.revision, vec![entry.to_setting()]);
    services.push(entry);
    request.settings.extend(servers.created.iter().map(Entry::to_setting));
    request.settings.extend(unused_servers(&targets, present.as_slice(), &services));

    let after = default_targets(&targets, &services);
    for target in targets.iter().filter(|_| new.keep_in_default) {
        if before.contains(target.name()) && !after.contains(target.name()) {
            let mut target = target.clone();
            target.set(target::DEFAULT_SERVICE, true);
            request.settings.push(target.to_setting());
        }
    }
    Ok(Edit { request, inherits_addresses, has_direct_clients })
}

/// Returns `name`, unless it is that of the default service.
pub(super) fn require_named(name: &str) -> Result<&str, Fault> {
    if name != DEFAULT_SERVICE {
        return Ok(name);
    }
    Err(Fault::usage(
        "the default service has no entry that could be shown, added, changed or removed",
        "see `holdfast service list`, and choose its targets with `holdfast target set NAME --default-service BOOL`",
    ))
}

/// Returns the names of the targets in the default service, which gets the traffic that matches no
/// named service.
fn default_targets<'a>(targets: &'a [Entry], services: &[Entry]) -> BTreeSet<&'a str> {
    let in_services = listed_targets(services);
    let members = targets.iter().filter(|target| {
        let chosen = target.get(target::DEFAULT_SERVICE).and_then(Value::as_bool);
        chosen.unwrap_or_else(|| !in_services.contains(target.name()))
    });
    members.map(Entry::name).collect()
}

fn listed_targets(services: &[Entry]) -> BTreeSet<&str> {
    services.iter().flat_map(|it| it.items(service::TARGETS)).filter_map(name_in).collect()
}

/// Returns the name in an item of a service's `targets`, which is a string or a table.
fn name_in(item: &Value) -> Option<&str> {
    item.get("name").unwrap_or(item).as_str()
}

impl ServiceArguments {
    fn options(&self) -> ChangeOptions {
        let mut options = self.options.clone();
        if self.leave_default {
            options.consent.accept.push(FindingCode::DefaultServiceEmptied.name().to_owned());
        }
        options
    }

    fn write_options(&self, entry: &mut Entry, before: Option<&Entry>) {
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
        entry.update(service::AFFINITY, self.affinity.as_deref());
        entry.update(service::DIRECT_FROM, list(&self.direct_from));
        entry.update(service::DIRECT_NAT, self.direct_nat.map(|it| it.to_string()));

        if let Some(before) = before {
            move_default_check(before, entry);
        }
        self.check.write_to(entry);

        entry.update(service::MIN_HEALTHY, self.min_healthy);
        entry.update(service::FAIL_OPEN, self.fail_open);
        entry.update(service::RESET_ON_FAILURE, self.reset_on_failure);
        entry.update(service::AVOID_SILENT_TARGETS, self.avoid_silent_targets);
    }

    fn write_targets(&self, entry: &mut Entry, servers: &mut Servers<'_>) -> Result<(), Fault> {
        let mut targets = entry.items(service::TARGETS).to_vec();
        for word in &self.removed {
            let name = servers.find(word);
            let Some(at) = targets.iter().position(|it| name_in(it) == name) else {
                return Err(Fault::of(
                    FailureCode::NotFound,
                    format!("service {} has no target {}", quoted(&self.name), quoted(&word)),
                    "run `holdfast service list` to see the services and their targets",
                ));
            };
            targets.remove(at);
        }

        for (words, is_backup) in [(&self.targets, false), (&self.backups, true)] {
            let is_unset = is_backup && self.edits.unset.iter().any(|it| it == BACKUP);
            if words.is_empty() && !is_unset {
                continue;
            }
            let given = words.iter().map(|word| item(word, is_backup, servers));
            let given = given.collect::<Result<Vec<_>, _>>()?;
            // A target that is given in one role loses the other.
            let is_moved = |old: &Value| given.iter().any(|new| name_in(new) == name_in(old));
            let role = |old: &Value| old.get("backup").and_then(Value::as_bool).unwrap_or(false);
            targets.retain(|old| role(old) != is_backup && !is_moved(old));
            targets.extend(given);
        }

        for server in &self.servers {
            let name = servers.add(server)?;
            if !targets.iter().any(|it| name_in(it) == Some(name.as_str())) {
                targets.push(name.into());
            }
        }
        entry.set(service::TARGETS, targets);
        Ok(())
    }
}

/// Converts `NAME` or `NAME=WEIGHT` to an item of a service's `targets`.
fn item(word: &str, is_backup: bool, servers: &mut Servers<'_>) -> Result<Value, Fault> {
    let weighted =
        word.rsplit_once('=').and_then(|(name, it)| Some((name, it.parse::<i64>().ok()?)));
    let name = servers.resolve(weighted.map_or(word, |(name, _)| name))?;
    if weighted.is_none() && !is_backup {
        return Ok(name.into());
    }

    let mut table = Table::new();
    table.insert("name".to_owned(), name.into());
    table.extend(weighted.map(|(_, weight)| ("weight".to_owned(), Value::from(weight))));
    table.extend(is_backup.then(|| ("backup".to_owned(), Value::from(true))));
    Ok(Value::Table(table))
}
