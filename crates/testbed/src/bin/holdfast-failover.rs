//! `holdfast-failover`: measures the outage when the owner (active node) fails, and optionally
//! compares it with keepalived and strongSwan.
#![allow(clippy::print_stdout, reason = "a bench prints its table")]

use clap::Parser;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::failover::{FailoverOptions, chart, round_trips, run};
use holdfast_testbed::member::{Profile, Programs};
use holdfast_testbed::swarm::PEERS_MAX;
use holdfast_testbed::tool::{JsonOutput, Startup, write_file};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Measure the failover time: kill the active node (the owner) repeatedly and record each outage.
#[derive(Debug, Parser)]
#[command(name = "holdfast-failover", version)]
struct Arguments {
    /// Kill the owner this many times for each value of --sas (from 10000 Child SAs up, a
    /// number above 5 is reduced to a tenth, but not below 5).
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// Kill the owner this many times in a second cluster with one Child SA and the brisk timing
    /// profile.
    #[arg(long, default_value_t = 50)]
    brisk_kills: usize,
    /// Make this many planned switchovers for each value of --sas (reduced like --kills).
    #[arg(long = "switchovers", value_name = "SWITCHOVERS", default_value_t = 20)]
    handovers: usize,
    /// Measure with these numbers of Child SAs, in ascending order. Each Child SA is a pair of ESP
    /// SAs.
    #[arg(long, value_delimiter = ',', default_value = "1,1000,10000")]
    sas: Vec<u32>,
    /// Leave all tunnels but one idle, instead of sending 5 packets per second through each (at most
    /// 50000 in total).
    #[arg(long)]
    idle: bool,
    /// Make the emulated peers send bursts of this many packets, at the same mean rate.
    #[arg(long, conflicts_with = "idle", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    burst: u8,
    /// Make the emulated peers refuse the gateway's rekeys.
    #[arg(long)]
    refuse_rekeys: bool,
    /// Count a tunnel as not recovered if it has not had three replies this long after a failure.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// Measure the round-trip time instead, with one and three members and with fast and slow disks.
    #[arg(long, conflicts_with_all = ["idle", "json", "output", "keep"])]
    round_trip: bool,
    /// Also measure the holdfastd and holdfast programs in DIR, and compare the results.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// Preload FILE into the members, which is built from perf/support/bundles.c.
    #[arg(long, value_name = "FILE", default_value = "target/perf/bundles.so")]
    library: PathBuf,
    /// Repeat each kill with a guardian (crash monitor) running on every member.
    #[arg(long)]
    guardians: bool,
    /// Stop the owner with this shell command instead of SIGKILL. The command gets the process ID
    /// as $1.
    #[arg(long, value_name = "COMMAND")]
    by: Option<String>,
    /// Also measure keepalived (VRRP) and strongSwan (DPD and the ha plugin) for comparison.
    #[arg(long = "baselines")]
    rivals: bool,
    /// Use the relaxed timing profile (longer timeouts), for busy machines.
    #[arg(long)]
    relaxed: bool,
    #[command(flatten)]
    json: JsonOutput,
    /// Write failover.csv and failover.svg to DIR.
    #[arg(long, value_name = "DIR", default_value = "perf/results")]
    output: PathBuf,
    /// Keep the packet captures and logs in DIR.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    #[command(flatten)]
    startup: Startup,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments.startup.run("holdfast-failover", |programs| perform(&arguments, programs))
}

/// Runs the measurements and returns whether Holdfast recovered from every failure and delivered
/// no packet twice.
fn perform(arguments: &Arguments, programs: Programs) -> Result<bool, TestbedError> {
    if let Some(many) = arguments.sas.iter().find(|sas| **sas as usize > PEERS_MAX) {
        let detail = format!("the testbed supports at most {PEERS_MAX} Child SAs, not {many}");
        return Err(TestbedError::Answer { program: "--sas".to_owned(), detail });
    }
    let library = || {
        let path = &arguments.library;
        path.canonicalize().map_err(|e| TestbedError::file("find", path, e))
    };
    let options = FailoverOptions {
        programs,
        profile: if arguments.relaxed { Profile::Relaxed } else { Profile::Default },
        kills: arguments.kills,
        brisk_kills: arguments.brisk_kills,
        handovers: arguments.handovers,
        sas: arguments.sas.clone(),
        bundles: (!arguments.idle).then(library).transpose()?,
        burst: arguments.burst,
        refuses_rekeys: arguments.refuse_rekeys,
        tunnels_timeout: Duration::from_secs(arguments.timeout),
        guardians: arguments.guardians,
        kill_command: arguments.by.clone(),
        baselines: arguments.rivals,
        keep: arguments.keep.clone(),
    };
    let earlier = arguments.against.as_deref().map(|dir| FailoverOptions {
        programs: Programs::in_dir(dir),
        baselines: false,
        keep: options.keep.as_ref().map(|dir| dir.join("earlier")),
        ..options.clone()
    });
    let mut progress = |line: &str| println!("{line}");
    if arguments.round_trip {
        return round_trips(&options, earlier.as_ref(), &mut progress).map(|()| true);
    }
    let results = run(&options, &mut progress)?;
    println!("\n{}", results.table());
    let (csv, svg) = (arguments.output.join("failover.csv"), arguments.output.join("failover.svg"));
    write_file(&csv, &results.csv())?;
    write_file(&svg, &chart::svg(&results))?;
    println!("{}\n{}", csv.display(), svg.display());
    arguments.json.write(&results)?;
    if let Some(earlier) = &earlier {
        println!("\nMeasuring the earlier build ...");
        let earlier = run(earlier, &mut progress)?;
        println!("\n{}\n{}", earlier.table(), results.ratios_to(&earlier));
    }
    let ours = results.rows.iter().filter(|row| row.system.key().starts_with("holdfast"));
    Ok(ours
        .map(|row| row.measured)
        .all(|it| it.recovered && it.tunnels.is_none_or(|all| all.delivered_twice == 0)))
}
