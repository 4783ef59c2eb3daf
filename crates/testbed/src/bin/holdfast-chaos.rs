//! `holdfast-chaos`: injects random faults into a cluster while it carries traffic.
#![allow(clippy::print_stdout, reason = "it talks to the person who runs it")]

use clap::Parser;
use holdfast_testbed::chaos::client::CLIENTS;
use holdfast_testbed::chaos::control_run::{self, ControlOptions};
use holdfast_testbed::chaos::fault::Fault;
use holdfast_testbed::chaos::report::Report;
use holdfast_testbed::chaos::{ChaosOptions, run};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::report::Check;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::tool::{JsonOutput, Startup, counted};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The chaos test faults that one name on the command line selects. The alias keeps clap from
/// treating the nested list as grouped arguments.
type Selection = Vec<Fault>;

/// Run a chaos test: inject random faults into a cluster while clients download, probe and rekey,
/// and check that Holdfast's guarantees hold.
#[derive(Debug, Parser)]
#[command(name = "holdfast-chaos", version)]
struct Arguments {
    /// Run for this many minutes.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Choose the faults with this random seed; the same seed repeats the same faults [default: the
    /// current time].
    #[arg(long)]
    seed: Option<u64>,
    /// Inject only these faults, given by name or as the groups "clean" and "partial" [default:
    /// all].
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', value_parser = Fault::named)]
    only: Vec<Selection>,
    /// Run this many shards on the three machines. Each shard needs one of the three clients.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(CLIENTS)))]
    shards: u8,
    #[command(flatten)]
    json: JsonOutput,
    /// Use the relaxed timing profile (longer timeouts), for busy machines.
    #[arg(long)]
    relaxed: bool,
    /// Inject no faults. Run at full load over a lossy cluster network, and check that no false
    /// failover happens.
    #[arg(long, conflicts_with_all = ["seed", "keep", "only", "shards"])]
    calm: bool,
    /// With --calm, drop this percentage of the packets between members, in each direction at each
    /// member.
    #[arg(long, value_name = "PERCENT", default_value_t = 0.5, requires = "calm")]
    loss: f64,
    /// Keep the packet captures and logs in DIR. A long test starts a new cluster every 8 minutes
    /// and keeps the last.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments.startup.run("holdfast-chaos", |programs| perform(&arguments, programs))
}

/// Runs the chaos test and returns whether all checks passed.
fn perform(arguments: &Arguments, programs: Programs) -> Result<bool, TestbedError> {
    let profile = if arguments.relaxed { Profile::Relaxed } else { Profile::Default };
    let time = Duration::from_secs_f64(arguments.minutes.clamp(0.1, 10_000.0) * 60.0);
    if arguments.calm {
        return run_without_faults(
            arguments,
            ControlOptions {
                programs,
                profile,
                time,
                loss_percent: arguments.loss.clamp(0.0, 50.0),
            },
        );
    }
    let options = ChaosOptions {
        programs,
        profile,
        shards: arguments.shards,
        seed: arguments.seed.unwrap_or(Timestamp::now().0 / 1_000_000_000),
        faults: if arguments.only.is_empty() { Fault::all() } else { arguments.only.concat() },
        time,
        keep: arguments.keep.clone(),
    };
    let report = run(&options, &mut |line: &str| println!("{line}"))?;
    print_findings(&report);
    arguments.json.write(&report)?;
    Ok(report.ok)
}

fn run_without_faults(
    arguments: &Arguments,
    options: ControlOptions,
) -> Result<bool, TestbedError> {
    let report = control_run::run(&options, &mut |line: &str| println!("{line}"))?;
    println!(
        "\n{} min, {} at {} Mbit/s; {} of {} probes lost, longest gap between replies {} ms\n\nChecks",
        report.minutes,
        counted(report.downloads, "download"),
        report.mbit_per_s,
        report.probes_lost,
        report.probes_sent,
        report.longest_gap_ms
    );
    print_checks(&report.promises);
    arguments.json.write(&report)?;
    Ok(report.ok)
}

fn print_checks(checks: &[Check]) {
    for check in checks {
        println!("{}", check.line("FAIL"));
    }
}

fn print_findings(report: &Report) {
    println!("\n{}", report.table());
    report.troubles.iter().for_each(|trouble| println!("problem: {trouble}"));
    report.repeats.iter().for_each(|repeat| println!("repeated ESP packet: {repeat}"));
    report.not_done.iter().for_each(|what| println!("not tested: {what}"));
    println!(
        "Injected: {}, {}, {}, {}, {} ({} refused)",
        counted(report.kills, "kill"),
        counted(report.zombies, "process suspension"),
        counted(report.partitions, "network partition"),
        counted(report.partial_faults, "partial fault"),
        counted(report.handovers, "switchover"),
        report.handovers_refused
    );
    println!(
        "Observed: {}, {}, {}",
        counted(report.owner_changes, "owner change"),
        counted(report.rekeys, "rekey"),
        counted(report.negotiations, "IKE_SA_INIT or IKE_AUTH exchange")
    );
    println!(
        "Downloads: {} complete, {} failed\nESP packets: {}, of which {} captured twice",
        report.downloads, report.downloads_failed, report.esp_packets, report.repeated_frames
    );
    let resets = report.tcp_resets_by_kind;
    println!(
        "TCP resets: {} in total, {} on open flows; harmless (after both ends had closed): {} from targets, {} from \
         clients",
        report.tcp_resets,
        resets.while_open,
        resets.by_target_after_close,
        resets.by_client_after_close
    );
    println!("\nChecks (seed {})", report.seed);
    print_checks(&report.promises);
}
