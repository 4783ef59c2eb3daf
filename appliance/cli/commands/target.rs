//! `holdfast target`: lists, drains and configures the targets (backend servers).

use super::check_flags::CheckFlags;
use super::drain::{DrainOptions, Subject, UndrainOptions};
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::entries::{
    OptionEdits, Shown, entry_of, fetch_entry, look_up, put, remove, update,
};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::{
    Column, Table, Width, dash, duration, escape, files_written, shown_value,
};
use crate::cli::request::{self, call, unexpected_response};
use crate::cli::settings::ChangeOptions;
use crate::cli::shards::{Row, Shards};
use crate::common::pki::{self, PkiError};
use crate::common::programs::examples;
use crate::config::edit::Entry;
use clap::{Args, Subcommand};
use holdfast_api::{RequestKind, ResponseKind, Target, TargetListRequest};
use holdfast_options::daemon::target;
use serde_json::json;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(super) enum TargetCommand {
    /// List the targets with their state, health and number of open flows.
    ///
    /// OWNER ACK shows whether the target's holdfast-target agent has acknowledged the current
    /// owner. HEALTH shows whether the target's services respond. A dash means that the value is
    /// not known. FLOWS is marked "(incomplete)" if the target may have more open flows, as after a
    /// failover or on a standby.
    #[command(after_help = examples!["holdfast target list", "holdfast target list --sort -flows --watch"])]
    List(ListOptions),
    /// Show a target's options.
    #[command(after_help = examples!["holdfast target show web1"])]
    Show {
        /// The target's name.
        name: String,
    },
    /// Stop sending new flows to a target. Existing flows continue.
    ///
    /// The command refuses to drain the last healthy target of a service, unless you add
    /// `--accept service_emptied`.
    #[command(after_help = examples!["holdfast target drain web1", "holdfast target drain web1 --deadline 5m --wait"])]
    Drain {
        /// The target's name.
        name: String,
        #[command(flatten)]
        options: DrainOptions,
    },
    /// Resume sending new flows to a drained target, and say whether it is healthy.
    #[command(after_help = examples!["holdfast target undrain web1", "holdfast target undrain web1 --wait"])]
    Undrain {
        /// The target's name.
        name: String,
        #[command(flatten)]
        options: UndrainOptions,
    },
    /// Add or update a target on all members. Omitted options keep their values.
    ///
    /// `holdfast service add` creates the targets for unchanged servers. Add a target yourself to
    /// choose its delivery, or to use the default service.
    #[command(after_help = examples![
        "holdfast target add web1 10.0.1.20 --delivery nat",
        "holdfast target add web2 10.0.1.21 --delivery nat --weight 2",
    ])]
    Add(Box<NewTarget>),
    /// Change a target. Omitted options keep their values.
    #[command(after_help = examples![
        "holdfast target set web1 --address 10.0.1.30 --check tcp:80",
        "holdfast target set web1 --unset check",
    ])]
    Set(Box<TargetChange>),
    /// Remove a target from all members. Its flows move to other targets.
    ///
    /// The command refuses while a service lists the target.
    #[command(after_help = examples!["holdfast target remove web2"])]
    Remove {
        /// The target's name.
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set a target's load-balancing weight, which is its share of new flows.
    #[command(after_help = examples!["holdfast target weight web1 3"])]
    Weight {
        /// The target's name.
        name: String,
        /// The new weight, from 1 to 100, relative to the other targets.
        #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
        weight: u32,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Stop expecting the holdfast-target agent on a target, after you have uninstalled it.
    ///
    /// The cluster records an agent when it first connects, and reports a problem while a recorded
    /// agent is disconnected.
    #[command(after_help = examples!["holdfast target forget-agent web1"])]
    ForgetAgent {
        /// The target's name.
        name: String,
    },
    /// Issue the certificate that the holdfast-target agent uses to authenticate to the cluster.
    #[command(after_help = examples!["holdfast target certificate web1 --dir lab/authority --cluster lab"])]
    Certificate(CertificateArguments),
}

#[derive(Debug, Args)]
pub(super) struct CertificateArguments {
    /// The target's name, as in the members' configuration.
    name: String,
    /// The directory with the cluster's ca.pem and ca.key. The new files are written there, and no
    /// file is overwritten.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The cluster name to put in the certificates.
    #[arg(long, default_value = "holdfast")]
    cluster: String,
}

#[derive(Debug, Args)]
pub(super) struct NewTarget {
    /// The target's name.
    name: String,
    /// The target's IP address on the inside network.
    address: IpAddr,
    #[command(flatten)]
    fields: Fields,
}

#[derive(Debug, Args)]
pub(super) struct TargetChange {
    /// The target's name.
    name: String,
    /// The target's IP address on the inside network.
    #[arg(long)]
    address: Option<IpAddr>,
    #[command(flatten)]
    fields: Fields,
}

#[derive(Debug, Args)]
struct Fields {
    /// The target's share of new flows, from 1 to 100. A new target has weight 1 by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    weight: Option<u32>,
    /// Whether the target gets flows of the default service. By default, it does unless a named
    /// service lists it.
    #[arg(long, value_name = "BOOL")]
    default_service: Option<bool>,
    /// The method of delivering packets. With `nat`, the target needs no preparation. A new target
    /// has `clear` by default.
    #[arg(long, value_name = "METHOD", value_parser = ["clear", "gue", "nat"])]
    delivery: Option<String>,
    #[command(flatten)]
    check: CheckFlags,
    #[command(flatten)]
    edits: OptionEdits,
    #[command(flatten)]
    options: ChangeOptions,
}

impl Fields {
    fn apply(&self, address: Option<IpAddr>, entry: &mut Entry) -> Result<(), Fault> {
        self.edits.apply(target::SECTION, entry, |entry| {
            entry.update(target::ADDRESS, address.map(|it| it.to_string()));
            entry.update(target::WEIGHT, self.weight);
            entry.update(target::DEFAULT_SERVICE, self.default_service);
            entry.update(target::DELIVERY, self.delivery.as_deref());
            self.check.write_to(entry);
            Ok(())
        })
    }
}

/// Runs a `holdfast target` subcommand.
pub(super) fn run(shards: &Shards, command: TargetCommand, screen: &mut Screen<'_>) -> Outcome {
    let socket = &shards.first();
    match command {
        TargetCommand::List(view) => view.show(screen, |width| list(shards, &view, width)),
        TargetCommand::Drain { name, options } => {
            Subject { service: None, target: &name }.drain(socket, &options)
        }
        TargetCommand::Undrain { name, options } => {
            Subject { service: None, target: &name }.undrain(socket, &options)
        }
        TargetCommand::Show { name } => Shown::fetch(socket, target::SECTION, &name)?.answer(),
        TargetCommand::Set(change) => {
            let TargetChange { name, address, fields } = *change;
            update(socket, target::SECTION, &name, &fields.options, |it| fields.apply(address, it))
        }
        TargetCommand::Add(target) => add_target(socket, &target),
        TargetCommand::Remove { name, options } => remove(socket, target::SECTION, &name, &options),
        TargetCommand::Weight { name, weight, options } => {
            set_weight(socket, &name, weight, &options)
        }
        TargetCommand::ForgetAgent { name } => {
            request::command(socket, RequestKind::ForgetAgent(holdfast_api::ForgetAgent { name }))
        }
        TargetCommand::Certificate(arguments) => issue_certificate(&arguments),
    }
}

pub(super) fn targets(socket: &Path) -> Result<Vec<Target>, Fault> {
    match call(socket, RequestKind::TargetList(TargetListRequest {}))? {
        ResponseKind::TargetList(list) => Ok(list.targets),
        _ => Err(unexpected_response()),
    }
}

fn list(shards: &Shards, view: &ListOptions, width: Width) -> Outcome {
    let (mut list, coverage) = shards.rows(targets)?;
    let picked = view.pick_rows(&mut list, "target");
    Ok(picked.complete(
        coverage.answer(target_list(&list, width), &BTreeMap::from([("targets", &list)]))?,
    ))
}

/// Adds or updates a target (backend server).
fn add_target(socket: &Path, new: &NewTarget) -> Outcome {
    let (present, read) = look_up(socket, target::SECTION, &new.name)?;
    let mut entry = present.unwrap_or_else(|| Entry::named(target::SECTION, &new.name));
    new.fields.apply(Some(new.address), &mut entry)?;

    put(socket, read, &entry, &new.fields.options)
}

/// Sets a backend server's load-balancing weight.
fn set_weight(socket: &Path, name: &str, weight: u32, options: &ChangeOptions) -> Outcome {
    let settings = fetch_entry(socket, target::SECTION, name)?;
    let mut entry = entry_of(&settings, target::SECTION, name)?;
    entry.set(target::WEIGHT, weight);

    put(socket, settings.revision, &entry, options)
}

/// Issues a backend server's certificate.
fn issue_certificate(arguments: &CertificateArguments) -> Outcome {
    let CertificateArguments { name, dir, cluster } = arguments;
    let files = pki::issue_target(dir, cluster, name).map_err(|error| {
        let kind = match &error {
            PkiError::File { source, .. } => Some(source.kind()),
            _ => None,
        };
        let next_action = match kind {
            Some(ErrorKind::AlreadyExists) => {
                "move the old files away; existing files are never overwritten"
            }
            Some(ErrorKind::NotFound) => {
                "set --dir to the directory with the cluster's ca.pem and ca.key"
            }
            _ => "check --dir and the target's name",
        };
        Fault::failure(error, next_action)
    })?;
    let mut text = files_written(&files);
    text.push_str("\nCopy ca.pem and these two files to the target. Copy no other file.\n");
    Answer::new(text, &json!({ "target": name, "files": files }))
}

/// Renders the table of targets (backend servers) and their states.
fn target_list(list: &[Row<Target>], width: Width) -> String {
    if list.is_empty() {
        return "No targets are configured. Add one with `holdfast target add`.".to_owned();
    }
    let table = Table::new(width, list)
        .shard_column(|row| row.shard)
        .column(Column::Text("NAME"), |target| &target.name)
        .column(Column::Key("ADDRESS"), |target| &target.address)
        .column(Column::Number("WEIGHT"), |target| target.weight)
        .column(Column::Key("STATE"), |target| state(target))
        .column(Column::WideText("MAC"), |target| dash(&target.mac))
        .column(Column::Key("DELIVERY"), |target| shown_value("delivery", &target.delivery))
        .optional()
        .column(Column::Text("OWNER ACK"), |target| notice(target))
        .optional()
        .column(Column::Text("HEALTH"), |target| health(target))
        .column(Column::Number("FLOWS"), |target| open_flows(target))
        .render();

    // Lines of their own keep long reasons whole, and FLOWS in the last column for scripts.
    let failing = list.iter().filter(|it| !it.mac.is_empty() && !it.failure.is_empty());
    let reasons =
        failing.map(|it| escape(&format!("Target {} cannot serve: {}", it.name, it.failure)));
    reasons.fold(table, |text, line| text + "\n" + &line)
}

/// Returns the text of the FLOWS column. The number comes last, where scripts look for it.
fn open_flows(target: &Target) -> String {
    match (target.open_flows, target.open_flows_complete) {
        (None, _) => dash(""),
        (Some(count), Some(true)) => count.to_string(),
        (Some(count), _) => format!("(incomplete) {count}"),
    }
}

fn state(target: &Target) -> String {
    let state = match target.state.as_str() {
        "closed" => "no new flows".to_owned(),
        drain @ ("draining" | "drained") if target.mac.is_empty() => format!("down, {drain}"),
        other => other.to_owned(),
    };
    match target.drain_deadline_s {
        None | Some(0) => state,
        Some(left_s) => format!("{state}, {} left", duration(left_s.saturating_mul(1_000))),
    }
}

/// Returns the text of the OWNER ACK column in the CLI's target table, which shows whether a target
/// (backend server) has acknowledged the current owner (active node).
fn notice(target: &Target) -> String {
    match (target.notice.as_str(), target.epoch, target.waiting_ms) {
        ("acknowledged", Some(epoch), _) => format!("epoch {epoch}"),
        ("refused", Some(epoch), _) => format!("refused, knows epoch {epoch}"),
        ("pending", _, Some(waiting_ms)) => format!("pending for {}", duration(waiting_ms)),
        ("absent", ..) => dash(""),
        (other, ..) => other.to_owned(),
    }
}

fn health(target: &Target) -> String {
    let Some(healthy) = target.healthy else { return dash("") };
    let health = if healthy { "ok" } else { "failing" };
    target.load_percent.map_or_else(|| health.into(), |load| format!("{health}, load {load}%"))
}
