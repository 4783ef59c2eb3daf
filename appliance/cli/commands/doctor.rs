//! `holdfast doctor`: checks the local machine and its daemon for problems.

mod keys;

use crate::cli::answer::{Answer, Outcome};
use crate::cli::host_setup::network::HostNetwork;
use crate::cli::host_setup::{self, Distribution, Finding, Verdict, finding, passed, sharing};
use crate::cli::render::{escape, escape_lines, shell_word};
use crate::cli::request::{self, call};
use crate::cli::settings::{as_map, check_running, fetch};
use crate::cli::shards::configuration::differences;
use crate::cli::shards::{Shards, configs, daemon_unit, grouped};
use crate::common::ab_update::BootDisk;
use crate::common::{clock, cpu, systemctl};
use crate::config::Config;
use crate::config::shards::socket_of;
use crate::config::shared::Document;
use holdfast_api::{Problem, ProblemCode, ResponseKind};
use serde_json::json;
use std::path::Path;

/// Checks this host against the cluster member's configuration, and adds the problems that the
/// running daemon reports.
pub(super) fn run(base: &Path, shards: &Shards, selected: Option<u8>, file: &Path) -> Outcome {
    let configs = configs(file, selected)?;
    // The checks need only the member's own sections, so a fault in the shared sections is one
    // finding among others.
    let mut findings = Vec::from_iter(Config::load(file).err().map(|error| Finding {
        check: "configuration",
        verdict: Verdict::Fault,
        what: error.to_string(),
        remedy: format!("fix the file, then run: holdfast config check {}", shell_word(file)),
    }));
    let (root, now) = (Path::new("/"), clock::unix_ms());
    let of_shards = configs.iter().flat_map(|config| {
        let of_daemon = of_member(&socket_of(base, config.shard), config.shard);
        let all = host_setup::examine(file, config, root, now).into_iter().chain(of_daemon);
        all.map(|finding| (config.shard, finding))
    });
    if configs.len() > 1 {
        let named = |(shards, it): (String, Finding)| Finding {
            what: format!("{shards}: {}", it.what),
            ..it
        };
        findings.extend(grouped(of_shards).into_iter().map(named));
        findings.extend(host_setup::hugepages_of_all(file, &configs, root));
    } else {
        findings.extend(of_shards.map(|(_, finding)| finding));
    }
    if Distribution::of(root) == Distribution::Appliance {
        findings.extend(of_boot_disk());
    }
    findings.extend(of_running_configuration(&shards.first(), &findings));
    match configs.first() {
        Some(it) if sharing::applies_to(it) => findings.extend(of_shared_interface(base, file, it)),
        other => findings.extend(other.and_then(|it| of_cluster_port(base, it))),
    }
    if let Some(config) = configs.first() {
        findings.extend(keys::examine(&socket_of(base, config.shard), config, root));
    }
    if configs.iter().any(|it| !it.is_witness())
        && let Some(what) = cpu::slow_ciphers(root, &holdfast_crypto::missing_instructions())
    {
        findings.push(finding("ciphers", Verdict::Advice, what, cpu::REMEDY));
    }
    if shards.numbers.len() > configs.len() {
        let what = format!(
            "the cluster has {} shards, but this file describes fewer",
            shards.numbers.len()
        );
        let remedy =
            "copy [shards] from `holdfast config show`, and add a [[shard]] for each shard";
        findings.push(finding("shards", Verdict::Fault, what, remedy));
    }
    let differences = differences(shards, true).into_iter();
    findings
        .extend(differences.map(|it| finding("shards", Verdict::Fault, it.what, it.next_action)));
    let line = |it: &Finding| {
        let remedy = if it.remedy.is_empty() {
            String::new()
        } else {
            format!("\n        Fix: {}", it.remedy)
        };
        format!("{:6}  {}: {}{remedy}\n", it.verdict.name(), check_label(it.check), it.what)
    };
    let text: String = findings.iter().map(line).collect();
    let object = |it: &Finding| json!({ "check": it.check, "verdict": it.verdict.name(), "what": it.what, "remedy": it.remedy });
    let value: Vec<_> = findings.iter().map(object).collect();
    let answer = Answer::new(escape_lines(&text), &value)?;
    let is_well = findings.iter().all(|it| it.verdict != Verdict::Fault);
    Ok(answer.degraded_unless(is_well))
}

/// Reports a second disk that would keep the appliance from booting again.
fn of_boot_disk() -> Option<Finding> {
    let error = BootDisk::of_this_machine().and_then(|disk| disk.check_unique()).err()?;
    Some(finding("boot disk", Verdict::Fault, error.to_string(), error.next_action()))
}

/// Returns the findings of `holdfast config check` that are not among the `known` ones. A daemon that
/// does not answer is reported by [`of_member`].
fn of_running_configuration(socket: &Path, known: &[Finding]) -> Vec<Finding> {
    const CHECK: &str = "running configuration";
    let Ok(checked) = request::status(socket)
        .and_then(|_| check_running(socket, holdfast_api::CheckSettings::default()))
    else {
        return Vec::new();
    };
    if checked.findings.is_empty() {
        return vec![passed(CHECK, format!("revision {} is sound", checked.revision))];
    }

    let new = checked
        .findings
        .iter()
        .filter(|it| !known.iter().any(|other| other.what.contains(&it.what)));
    new.map(|it| {
        let verdict = if it.is_hazard() { Verdict::Fault } else { Verdict::Advice };
        finding(CHECK, verdict, escape(&it.what), escape(&it.remedy))
    })
    .collect()
}

/// Checks for conflicts with the kernel. The file of a joined member lacks the connections and
/// pools, so the configuration in force is preferred.
fn of_shared_interface(socket: &Path, file: &Path, config: &Config) -> Vec<Finding> {
    let running = || {
        let traffic = Document::load_own(file, 0)?
            .inspect(&as_map(&fetch(socket, false).ok()?))
            .ok()?
            .traffic?;
        Some(sharing::Running {
            traffic,
            members: request::cluster_status(socket).ok()?.members.len(),
        })
    };
    match HostNetwork::read() {
        Ok(host) => sharing::examine(file, config, running().as_ref(), &host),
        Err(it) => vec![finding("interface", Verdict::Advice, it.message, it.next_action)],
    }
}

fn of_cluster_port(socket: &Path, config: &Config) -> Option<Finding> {
    let status = request::cluster_status(socket);
    let members = status.map_or(config.cluster.members.len(), |it| it.members.len());
    sharing::examine_cluster_port(config, members, &HostNetwork::read().ok()?)
}

/// Returns the label of a `holdfast doctor` check in text output. The JSON keeps its original names
/// for compatibility.
fn check_label(check: &str) -> &str {
    match check {
        "cards" => "NICs",
        "processors" => "CPUs",
        "memory nodes" => "NUMA",
        "memory" => "hugepages",
        "start" => "autostart",
        other => other,
    }
}

/// Returns the problems that the daemon reports, such as a gateway that does not respond.
fn of_member(socket: &Path, shard: u8) -> Vec<Finding> {
    let of =
        |it: &Problem| finding("member", Verdict::Fault, escape(&it.what), escape(&it.next_action));
    match call(socket, request::STATUS) {
        Ok(ResponseKind::Status(status)) => {
            let well = status
                .problems
                .is_empty()
                .then(|| passed("member", "holdfastd reports no problems"));
            let codes = [
                ProblemCode::MemoryNotLocked,
                ProblemCode::RealTimeRefused,
                ProblemCode::IkeNotServed,
            ]
            .map(Some);
            let of_host = status.notices.iter().filter(|it| codes.contains(&it.known_code()));
            let advice = of_host.map(|it| Finding { verdict: Verdict::Advice, ..of(it) });
            status.problems.iter().map(of).chain(well).chain(advice).collect()
        }
        _ if let Some(what) = systemctl::failure(&daemon_unit(shard)) => {
            vec![finding("member", Verdict::Fault, what, "read the reason in the unit's journal")]
        }
        _ => vec![finding(
            "member",
            Verdict::Advice,
            "holdfastd is not running, or you do not have permission to use its control socket",
            format!(
                "run `{}`, or run this command as root",
                Distribution::of(Path::new("/")).start(&daemon_unit(shard))
            ),
        )],
    }
}
