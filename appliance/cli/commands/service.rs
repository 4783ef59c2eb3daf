//! `holdfast service`: lists, configures and drains the load-balanced services.

mod edit;
mod servers;
#[cfg(test)]
mod tests;

use super::drain::{DrainOptions, Subject, UndrainOptions};
use crate::cli::answer::{Fault, Outcome};
use crate::cli::entries::Shown;
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::{Column, Table, Width, dash, duration, escape};
use crate::cli::request::{call, unexpected_response};
use crate::cli::settings::ChangeOptions;
use crate::cli::shards::{Row, Shards};
use crate::common::programs::examples;
use clap::Subcommand;
use edit::{ServiceArguments, require_named};
use holdfast_api::{BalancedService, RequestKind, ResponseKind, ServiceListRequest, ServiceTarget};
use holdfast_options::daemon::service::SECTION;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the services, and the state of each of their servers (targets).
    ///
    /// HEALTHY counts the servers that are healthy and not draining. CHECK in the second table is the
    /// result of the service's health check. FLOWS counts all flows since this member became the
    /// owner; `holdfast target list` has the open ones. The reasons for failed checks follow, and so
    /// do the prefixes from which a service admits clients without a tunnel.
    #[command(after_help = examples!["holdfast service list", "holdfast service list --where name=web --watch"])]
    List(ListOptions),
    /// Show a service's options.
    #[command(after_help = examples!["holdfast service show web"])]
    Show {
        /// The service's name.
        name: String,
    },
    /// Add or update a service on all members. Omitted options keep their values.
    ///
    /// A service balances an address and its ports over servers. Only VPN peers can reach it, unless
    /// you add --direct-from.
    ///
    /// If you use the default service: a target leaves it when a service lists that target, unless
    /// the target has the option `default_service`. If no target would remain, the command needs
    /// --keep-in-default or --leave-default.
    #[command(after_help = examples![
        "holdfast service add shop --address 10.200.0.1 --port 80 --server 10.0.1.40 --server 10.0.1.41",
        "holdfast service add intranet --address 10.0.1.101 --port 80 --server 10.0.1.40 \\",
        "  --direct-from 10.0.1.0/24 --direct-nat 10.0.1.102",
        "holdfast service add web --address 10.200.0.1 --protocol tcp --port 443 \\",
        "  --target web1 --target web2=3 --check tcp:443",
        "holdfast service add dns --address 10.200.0.1 --port 53 --target web2 --backup web1",
    ])]
    Add(Box<ServiceArguments>),
    /// Change a service. Omitted options keep their values.
    #[command(after_help = examples![
        "holdfast service set web --target web1 --backup web2 --affinity peer",
        "holdfast service set web --unset backup --unset affinity",
        "holdfast service set web --server 10.0.1.42",
    ])]
    Set(Box<ServiceArguments>),
    /// Remove a service from all members.
    ///
    /// Servers that were added without a name are removed with their last service.
    /// The command refuses while the `allow` list of a connection names the service.
    #[command(after_help = examples!["holdfast service remove web"])]
    Remove {
        /// The service's name.
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Stop sending new flows of one service to a target. Existing flows continue.
    ///
    /// The command refuses to drain the service's last healthy target, unless you add
    /// `--accept service_emptied`.
    #[command(after_help = examples!["holdfast service drain web web1", "holdfast service drain dns web2 --deadline 5m --wait"])]
    Drain {
        /// The service's name.
        service: String,
        /// The target's name.
        target: String,
        #[command(flatten)]
        options: DrainOptions,
    },
    /// Resume sending new flows of one service to a drained target, and say whether it is healthy.
    #[command(after_help = examples!["holdfast service undrain web web1 --wait"])]
    Undrain {
        /// The service's name.
        service: String,
        /// The target's name.
        target: String,
        #[command(flatten)]
        options: UndrainOptions,
    },
}

/// Runs a `holdfast service` subcommand.
pub(super) fn run(shards: &Shards, command: Command, screen: &mut Screen<'_>) -> Outcome {
    let socket = &shards.first();
    match command {
        Command::List(view) => view.show(screen, |width| list(shards, &view, width)),
        Command::Show { name } => Shown::fetch(socket, SECTION, require_named(&name)?)?.answer(),
        Command::Add(arguments) => edit::add(socket, &arguments),
        Command::Set(arguments) => edit::set(socket, &arguments),
        Command::Remove { name, options } => edit::remove(socket, &name, &options),
        Command::Drain { service, target, options } => {
            Subject { service: Some(&service), target: &target }.drain(socket, &options)
        }
        Command::Undrain { service, target, options } => {
            Subject { service: Some(&service), target: &target }.undrain(socket, &options)
        }
    }
}

/// Fetches all services, or the one with this name.
pub(super) fn services(socket: &Path, name: Option<&str>) -> Result<Vec<BalancedService>, Fault> {
    let request = ServiceListRequest { after: None, name: name.map(str::to_owned) };
    match call(socket, RequestKind::ServiceList(request))? {
        ResponseKind::ServiceList(list) => Ok(list.services),
        _ => Err(unexpected_response()),
    }
}

fn list(shards: &Shards, view: &ListOptions, width: Width) -> Outcome {
    let (mut list, coverage) = shards.rows(|socket| services(socket, None))?;
    let picked = view.pick_rows(&mut list, "service");
    Ok(picked
        .complete(coverage.answer(tables(&list, width), &BTreeMap::from([("services", &list)]))?))
}

/// Renders a table of the services and a table of their targets.
fn tables(services: &[Row<BalancedService>], width: Width) -> String {
    if services.is_empty() {
        return "A witness knows no services. Run the command on another member.".to_owned();
    }

    // After `holdfast init`, the default service has neither addresses nor targets.
    let is_used = |it: &Row<BalancedService>| !it.addresses.is_empty() || !it.targets.is_empty();
    let has_used = services.iter().any(is_used);
    let shown: Vec<_> = services.iter().filter(|it| is_used(it) || !has_used).collect();
    let overview = Table::new(width, &shown)
        .shard_column(|row| row.shard)
        .column(Column::Text("NAME"), |it| &it.name)
        .column(Column::Text("ADDRESSES"), |it| it.addresses.join(","))
        .column(Column::Text("PORTS"), |it| ports(it))
        .column(Column::Text("CHECK"), |it| dash(&it.check))
        .column(Column::WideText("AFFINITY"), |it| &it.affinity)
        .column(Column::Number("HEALTHY"), |it| {
            format!("{} of {}", it.healthy_targets, it.targets.len())
        })
        .render();
    let rows: Vec<(&String, &ServiceTarget, Option<u8>)> = services
        .iter()
        .flat_map(|service| {
            service.targets.iter().map(|target| (&service.name, target, service.shard))
        })
        .collect();
    if rows.is_empty() {
        return overview;
    }
    let targets = Table::new(width, &rows)
        .shard_column(|row| row.2)
        .column(Column::Text("SERVICE"), |row| row.0)
        .column(Column::Text("TARGET"), |row| &row.1.name)
        .column(Column::Key("ROLE"), |row| if row.1.backup { "backup" } else { "regular" })
        .column(Column::Number("WEIGHT"), |row| row.1.weight)
        .column(Column::Key("STATE"), |row| state(row.1))
        .column(Column::Key("CHECK"), |row| match row.1.passes_check {
            Some(true) => "ok",
            Some(false) => "failing",
            None => "-",
        })
        .column(Column::Number("FLOWS"), |row| row.1.connections)
        .render();

    // Lines of their own keep long reasons whole, and FLOWS in the last column for scripts.
    let failures = rows.iter().filter_map(|(service, target, shard)| {
        let (name, reason) = (&target.name, target.failure.as_ref()?);
        let place = shard.map(|it| format!(" on shard {it}")).unwrap_or_default();
        Some(format!("\n{}", escape(&format!("Target {name} fails in {service}{place}: {reason}"))))
    });
    let remarks = failures.chain(services.iter().filter_map(|it| direct_clients(it)));
    format!("{}\n\n{targets}{}", overview.trim_end(), String::from_iter(remarks))
}

/// Returns the line that names a service's direct clients, if it admits any.
fn direct_clients(service: &BalancedService) -> Option<String> {
    service.direct_from.first()?;

    let (name, prefixes) = (&service.name, service.direct_from.join(", "));
    let nat =
        service.direct_nat.as_ref().map(|it| format!(", with NAT to {it}")).unwrap_or_default();
    let open: u64 = service.targets.iter().map(|it| it.direct_open_flows).sum();
    let line =
        format!("Service {name} admits direct clients from {prefixes}{nat}; open flows: {open}");
    Some(format!("\n{}", escape(&line)))
}

/// Formats a service's protocols, ports and backend port for `holdfast service list`, such as
/// `tcp:443->8443`.
fn ports(service: &BalancedService) -> String {
    let mut text = service.protocols.join(",");
    if text.is_empty() {
        text.push_str("all");
    }
    if !service.ports.is_empty() {
        text = format!("{text}:{}", service.ports.join(","));
    }
    match service.target_port {
        Some(port) => format!("{text}->{port}"),
        None => text,
    }
}

fn state(target: &ServiceTarget) -> String {
    match target.drain_deadline_s {
        None | Some(0) => target.state.clone(),
        Some(left_s) => {
            format!("{}, {} left", target.state, duration(left_s.saturating_mul(1_000)))
        }
    }
}
