//! The cluster benchmark: the zero-loss rate of three real members against a bare worker's, and the
//! packets lost at a start from idle, a rekey, a switchover and a kill. `perf/README.md` describes
//! the method. With `--mixed`, the same rig runs the benchmark in [`mixed`], and with
//! `--nat-flows` the benchmark in [`nat`]. `--against` selects [`compare`], and `--followers`
//! selects [`followers`]. `--shared` selects [`shared`], which has a rig of its own.
//!
//! ```text
//!   swarm ==IKE over the testbed's network==> holdfastd x 3 <==Raft==>     bare worker
//!     | keys                                       | switch.c                  | switch.c
//!     v                                            v                           v
//!   harness --templates, rate--> shared file: schedule, counters, samples, forwarded frames
//! ```
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod case;
mod chart;
#[path = "../support/clock.rs"]
#[allow(dead_code, reason = "each benchmark uses its part of what they share")]
mod clock;
mod compare;
mod esp;
mod followers;
mod measure;
mod mix;
mod mixed;
mod nat;
mod packet;
#[path = "../support/report.rs"]
#[allow(
    dead_code,
    clippy::expect_used,
    reason = "it is written for the benchmarks, which use different parts"
)]
mod report;
mod results;
mod rig;
mod shared;
mod switch;
mod tape;
mod threads;
mod traffic;
mod trial;

use case::Case;
use clap::Parser;
use holdfast_testbed::cleanup::clean_up_orphans;
use holdfast_testbed::member::Profile;
use holdfast_testbed::tool::{ensure_cleanup, write_file};
use measure::{Bench, Finding};
use rig::Variant;
use std::path::PathBuf;
use std::process::ExitCode;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const SECONDS: f64 = 1.0;
const ROUNDS: u8 = 3;
const KILLS: u8 = 3;
const TRIALS: u8 = 5;
/// The default DPDK memory of each process under test, in MiB. `perf/cluster/run` reserves four
/// times as much, for three members and the standalone baseline worker.
const MEMORY_MB: u32 = 1_536;

/// Measure the zero-loss rate of a three-member cluster, and its losses at a start from idle, a
/// rekey, a switchover and a kill.
#[derive(Debug, Parser)]
#[command(name = "holdfast-cluster-bench", version, args_override_self = true)]
struct Arguments {
    /// Measure only the cases that match these comma-separated words: rate, idle, rekey,
    /// switchover, kill, losses (the three after rate), events (losses and kill); encrypt, decrypt; 64, imix, 1420 (bytes); 1, 1000, 100000
    /// (tunnels); 0.5ms, 2ms, 10ms (commit time).
    #[arg(long, value_name = "WORDS", value_delimiter = ',')]
    only: Vec<String>,
    /// Run each trial of a search for this long, and three times as long with 100000 tunnels.
    #[arg(long, default_value_t = SECONDS, value_parser = positive)]
    seconds: f64,
    /// Repeat each search this many times. With --mixed, start each cluster this many times.
    #[arg(long, default_value_t = ROUNDS, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Run this many trials of each start from idle, rekey, switchover and fault of the followers.
    #[arg(long, default_value_t = TRIALS, value_parser = clap::value_parser!(u8).range(1..))]
    trials: u8,
    /// Kill the owner this many times under load, and as many times while it is idle.
    #[arg(long, default_value_t = KILLS, value_parser = clap::value_parser!(u8).range(1..))]
    kills: u8,
    /// Base the load of the events on this zero-loss rate instead of measuring the cluster's.
    #[arg(long, value_parser = positive)]
    mpps: Option<f64>,
    /// Set dpdk.memory_mb of each member, which determines its holding buffers.
    #[arg(long, default_value_t = MEMORY_MB, value_parser = clap::value_parser!(u32).range(64..=1 << 20))]
    memory_mb: u32,
    /// Use the relaxed timing in all cases. On a slow machine, the heartbeats of three members leave
    /// the peers too little of the CPU that they share.
    #[arg(long, conflicts_with_all = ["mixed", "against", "followers"])]
    relaxed: bool,
    /// Measure the cycles per packet with mixed traffic instead, as ./perf/run mixed does.
    #[arg(long, group = "large", conflicts_with_all = ["only", "seconds", "trials", "kills", "mpps", "memory_mb"])]
    mixed: bool,
    /// Measure commit times and the lease while peers open 100000 NAT flows a second instead,
    /// or as many as --mpps says.
    #[arg(long, conflicts_with_all = ["only", "seconds", "rounds", "trials", "kills", "memory_mb", "mixed", "json", "results"])]
    nat_flows: bool,
    /// Measure the parts that the workers share with this daemon instead, as ./perf/run shared does.
    #[arg(long, group = "large", value_name = "FILE", conflicts_with_all = ["only", "seconds", "rounds", "trials", "kills", "memory_mb", "nat_flows", "against", "followers"])]
    shared: Option<PathBuf>,
    /// Connect this many peers [default: 10000 with --mixed, 100000 with --shared].
    #[arg(long, requires = "large", value_parser = clap::value_parser!(u32).range(1_000..=100_000))]
    tunnels: Option<u32>,
    /// With --mixed, time this many slices of each kind of traffic in each round.
    #[arg(long, requires = "mixed", default_value_t = mixed::SLICES, value_parser = clap::value_parser!(u8).range(1..))]
    slices: u8,
    /// Compare the rates with those of the holdfastd and holdfast programs in DIR, in turns.
    #[arg(long, conflicts_with = "nat_flows", value_name = "DIR")]
    against: Option<PathBuf>,
    /// With --against, also measure this build with a line of TOML added to every connection.
    #[arg(long, requires = "against", value_name = "LINE")]
    connection_option: Option<String>,
    /// Measure the loss with these faults of the followers instead, at 100000 packets a second or
    /// as many as --mpps says.
    #[arg(long, value_name = "FAULTS", value_delimiter = ',', conflicts_with_all = ["only", "rounds", "kills", "mixed", "nat_flows", "json", "results"])]
    followers: Vec<followers::Fault>,
    /// Print every trial.
    #[arg(long)]
    verbose: bool,
    /// Also write the results as JSON to FILE.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the chart and the members' logs to DIR.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Replace the measured cases in perf/results, unless an option changes how they are measured.
    #[arg(long)]
    results: bool,
    /// Use the holdfastd and holdfast programs in DIR [default: this program's directory].
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Use FILE as the bare worker.
    #[arg(long, value_name = "FILE")]
    bare: PathBuf,
    /// Preload FILE, which is built from perf/cluster/switch.c.
    #[arg(long, value_name = "FILE")]
    library: PathBuf,
}

impl Arguments {
    /// Returns the members' timing in the cases with up to 1000 tunnels.
    const fn profile(&self) -> Profile {
        if self.relaxed { Profile::Relaxed } else { Profile::Default }
    }

    fn own_variant(&self) -> Variant<'_> {
        Variant { name: "holdfast", programs: self.programs.as_deref(), connection_option: "" }
    }

    /// Returns the variants to measure. The earlier build, if there is one, comes last.
    fn variants(&self) -> impl Iterator<Item = Variant<'_>> {
        let own = self.own_variant();
        let changed = self.connection_option.as_deref().map(|connection_option| Variant {
            name: "holdfast with the option",
            connection_option,
            ..own
        });
        let earlier = self.against.as_deref().map(|dir| Variant {
            name: "earlier build",
            programs: Some(dir),
            ..own
        });
        [own].into_iter().chain(changed).chain(earlier)
    }
}

fn positive(text: &str) -> std::result::Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number| (0.01..=1_000.0).contains(number))
        .ok_or("give a number from 0.01 to 1000")
}

fn main() -> ExitCode {
    match perform(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("holdfast-cluster-bench: {error}");
            ExitCode::from(2)
        }
    }
}

fn perform(arguments: &Arguments) -> Result {
    let cases = Case::select(&arguments.only)?;
    ensure_cleanup()?;
    clean_up_orphans()?;
    if arguments.nat_flows {
        return nat::run(arguments);
    }
    if let Some(daemon) = &arguments.shared {
        return shared::run(arguments, daemon);
    }
    if arguments.mixed {
        return mixed::run(arguments);
    }
    if !arguments.followers.is_empty() {
        return followers::run(arguments);
    }
    if arguments.against.is_some() {
        return compare::run(arguments, &cases);
    }
    let (many, few): (Vec<Case>, _) =
        cases.into_iter().partition(|case| case.load.has_many_tunnels());
    let mut findings = Vec::new();
    // The three controllers share their CPUs. With many tunnels, they delay each other by more than
    // the default lease.
    let measured = measure_all(arguments, arguments.profile(), few, &mut findings)
        .and_then(|()| measure_all(arguments, Profile::Relaxed, many, &mut findings));
    // The cases before a failure took minutes, so they are reported too.
    publish(arguments, &findings, measured.is_ok())?;
    measured
}

/// Starts a new cluster, measures the benchmark `cases` on it, and adds the results to `findings`.
fn measure_all(
    arguments: &Arguments,
    profile: Profile,
    cases: Vec<Case>,
    findings: &mut Vec<(Case, Finding)>,
) -> Result {
    if cases.is_empty() {
        return Ok(());
    }
    let mut bench = Bench::new(arguments, arguments.own_variant(), profile)?;
    let measured = cases.into_iter().try_for_each(|case| {
        let finding = bench.measure(case).map_err(|error| format!("{case}: {error}"))?;
        println!("{}", results::line(case, &finding));
        findings.push((case, finding));
        Ok(())
    });
    if let Some(directory) = &arguments.output {
        bench.rig.keep_logs(directory)?;
    }
    measured
}

fn publish(arguments: &Arguments, findings: &[(Case, Finding)], is_finished: bool) -> Result {
    print!("\n{}", results::verdicts(findings));
    let Arguments { only, seconds, rounds, trials, kills, mpps, memory_mb, .. } = arguments;
    let is_usual = (*seconds, *rounds, *trials, *kills, *mpps, *memory_mb)
        == (SECONDS, ROUNDS, TRIALS, KILLS, None, MEMORY_MB);
    let is_complete = is_finished && is_usual && only.is_empty();
    let rows: Vec<_> = findings.iter().flat_map(|(case, it)| results::rows(*case, it)).collect();
    report::write_json("cluster", &rows);
    if is_finished && is_usual && arguments.results {
        let rows =
            if is_complete { rows } else { report::merged("cluster", &rows, results::case_of) };
        report::store("cluster", &rows, &results::tables(&rows));
    }
    let stored = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../perf/results"));
    let directories =
        arguments.output.iter().chain((is_complete && arguments.results).then_some(&stored));
    if let Some(chart) = chart::svg(findings) {
        for directory in directories {
            write_file(&directory.join("cluster.svg"), &chart)?;
        }
    }
    Ok(())
}
