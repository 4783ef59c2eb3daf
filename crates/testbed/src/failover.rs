//! The failover benchmark. It measures the outage when the owner dies, and the outage of the same
//! failure with other systems, in the same run on the same machine.
//!
//! ```text
//!   start all --> per round: kill Holdfast's owner, kill keepalived's master,
//!                 and in some rounds a strongSwan gateway (DPD, ha plugin)
//!             --> switchovers --> grow to 1000 SAs: kills, switchovers --> grow again
//!             --> a second cluster with brisk timing: kills
//!             --> captures and logs --> phases, summaries, CSV, JSON, chart
//! ```
//!
//! An outage is the longest gap between replies to UDP echo probes, which are sent once per
//! millisecond through one busy tunnel. Every other tunnel carries up to five packets per second,
//! and has an outage of its own; see [`crate::swarm::activity`].

mod baseline;
pub mod chart;
mod holdfast;
mod lab;
pub mod phases;
pub mod results;
pub mod stats;
mod strongswan;
mod vrrp;

use crate::cleanup::temp_dir_in;
use crate::demo::Progress;
use crate::error::TestbedError;
use crate::member::{Profile, Programs};
use crate::report::Machine;
use crate::time::Timestamp;
use crate::tool::counted;
use baseline::BaselineSystem;
use holdfast::Holdfast;
use results::{Results, System};
use std::path::PathBuf;
use std::time::Duration;
use strongswan::{FailoverMethod, Gateways};
use vrrp::Keepalived;

/// The number of Holdfast failovers that the benchmark measures for each strongSwan failover.
/// strongSwan is measured less often because its failover takes seconds.
const KILLS_PER_SLOW_BASELINE: usize = 8;
/// The length of the failure-free period in which the failover benchmark measures the traffic gaps
/// caused by the machine itself.
const QUIET: Duration = Duration::from_secs(5);
/// The SA count at or above which the failover benchmark runs only a tenth of its rounds, because a
/// member with that many SAs restarts slowly.
const MANY_SAS: u32 = 10_000;
/// The minimum number of failover rounds when the rounds are reduced because there are many SAs.
const ROUNDS_MIN: usize = 5;
/// The time for which round trips are measured in each cluster.
const ROUND_TRIP_TIME: Duration = Duration::from_secs(2);
/// The time that a slow disk adds to each flush, in milliseconds.
const SLOW_FLUSH_MS: u32 = 25;

/// Options for the failover benchmark.
#[derive(Debug, Clone)]
pub struct FailoverOptions {
    /// The Holdfast binaries under test.
    pub programs: Programs,
    /// The timing profile that sets how fast the cluster members detect failures.
    pub profile: Profile,
    /// The number of times that the owner is killed for each SA count.
    pub kills: usize,
    /// The number of times that the benchmark kills the owner (active node) of a second cluster,
    /// which has one SA and the fast `brisk` timing.
    pub brisk_kills: usize,
    /// The number of planned switchovers for each SA count.
    pub handovers: usize,
    /// The numbers of Child SA pairs to measure with, in ascending order.
    pub sas: Vec<u32>,
    /// The library that is built from `perf/support/bundles.c`. Without it, only the tunnel of the
    /// probes carries traffic.
    pub bundles: Option<PathBuf>,
    /// The number of packets that each emulated peer sends at once.
    pub burst: u8,
    /// Whether the emulated peers refuse the gateway's rekeys.
    pub refuses_rekeys: bool,
    /// The time after a failure at which the tunnels that are still silent count as not recovered.
    pub tunnels_timeout: Duration,
    /// Whether the benchmark follows each kill of the owner with a second kill, during which every
    /// member runs a guardian (crash monitor).
    pub guardians: bool,
    /// A shell command with which the failover benchmark kills the owner (active node), given its
    /// process ID as `$1`. `None` means SIGKILL.
    pub kill_command: Option<String>,
    /// Whether to also measure the baselines, keepalived and strongSwan.
    pub baselines: bool,
    /// The directory in which to save captures and logs, if any.
    pub keep: Option<PathBuf>,
}

/// Runs the benchmark and removes everything that it created.
///
/// # Errors
/// Fails if the testbed fails or Holdfast does not start. A large number of SAs that cannot be
/// reached is noted in the results instead.
pub fn run(
    options: &FailoverOptions,
    progress: &mut dyn Progress,
) -> Result<Results, TestbedError> {
    let mut results = Results {
        profile: options.profile.name().to_owned(),
        unix_s: Timestamp::now().0 / 1_000_000_000,
        ..Results::default()
    };
    with_cluster(options, options.profile, &mut results, progress, perform)?;
    if options.brisk_kills > 0 {
        with_cluster(options, Profile::Brisk, &mut results, progress, perform_brisk)?;
    }
    results.machine = Machine::current();
    results.summarise();
    Ok(results)
}

/// Reports the round-trip time through the busy tunnel with one and with three members, each with a
/// fast and a slow disk. Each cluster is followed by one of the `earlier` build, if there is one.
///
/// # Errors
/// Fails if the testbed fails, Holdfast does not start, or no probe has a reply.
pub fn round_trips(
    options: &FailoverOptions,
    earlier: Option<&FailoverOptions>,
    progress: &mut dyn Progress,
) -> Result<(), TestbedError> {
    progress.report_line(
        "Round trip in ms  members  flush     SAs  replies      p50      p90      p99",
    );
    for (members, flush_ms) in [(1, 0), (1, SLOW_FLUSH_MS), (3, 0), (3, SLOW_FLUSH_MS)] {
        for (name, options) in [("holdfast", Some(options)), ("earlier build", earlier)] {
            let Some(options) = options else { continue };
            let mut holdfast = Holdfast::start(options, options.profile, members, flush_ms)?;
            for &sas in &options.sas {
                holdfast.grow_to(sas)?;
                let silent = || TestbedError::Answer {
                    program: name.to_owned(),
                    detail: format!("no probe had a reply\n{}", holdfast.log_tail()),
                };
                let stats::Summary { count, p50_ms, p90_ms, p99_ms, .. } =
                    holdfast.round_trips(ROUND_TRIP_TIME)?.ok_or_else(silent)?;
                progress.report_line(&format!(
                    "{name:17} {members:7} {flush_ms:+6} {sas:7} {count:8} \
                     {p50_ms:8.3} {p90_ms:8.3} {p99_ms:8.3}"
                ));
            }
        }
    }
    Ok(())
}

/// A function that runs a sequence of failover measurements on a Holdfast cluster.
type Scenario = fn(
    &FailoverOptions,
    &mut Holdfast,
    &mut Results,
    &mut dyn Progress,
) -> Result<(), TestbedError>;

/// Starts a cluster with the timing `profile`, runs the failover measurements `what` on it and adds
/// them to `results`.
fn with_cluster(
    options: &FailoverOptions,
    profile: Profile,
    results: &mut Results,
    progress: &mut dyn Progress,
    what: Scenario,
) -> Result<(), TestbedError> {
    progress.report_line(&format!(
        "Starting 3 members ({} timing profile), 1 target and a strongSwan client that sends 1000 probes/s ...",
        profile.name()
    ));
    let mut holdfast = Holdfast::start(options, profile, 3, 0)?;
    let measured = what(options, &mut holdfast, results, progress);
    if measured.is_err() {
        progress.report_line(&format!(
            "The benchmark failed. Last log lines of the members:\n{}",
            holdfast.log_tail()
        ));
    }
    if let Some(dir) = &options.keep {
        holdfast.save_files(&dir.join(profile.name()))?;
    }
    measured?;
    progress.report_line("Analysing the packet captures and logs ...");
    holdfast.finish(results)
}

fn perform_brisk(
    options: &FailoverOptions,
    holdfast: &mut Holdfast,
    _: &mut Results,
    progress: &mut dyn Progress,
) -> Result<(), TestbedError> {
    for round in 0..options.brisk_kills {
        let measured = holdfast.kill_owner(false, options.kill_command.as_deref())?;
        progress.report_line(&format!("     1 SA, brisk  kill {:>3}: {measured}", round + 1));
    }
    Ok(())
}

fn perform(
    options: &FailoverOptions,
    holdfast: &mut Holdfast,
    results: &mut Results,
    progress: &mut dyn Progress,
) -> Result<(), TestbedError> {
    let dir = temp_dir_in(&std::env::temp_dir())?;
    let mut baselines = Baselines::default();
    if options.baselines {
        progress
            .report_line("Starting the baselines: keepalived, strongSwan with DPD, strongSwan with the ha plugin ...");
        baselines = Baselines::start(dir.path())?;
    }
    results.quiet_gap_ms = holdfast.quiet_gap_ms(QUIET)?;
    progress.report_line(&format!(
        "Longest gap between probe replies without any failure: {:.1} ms",
        results.quiet_gap_ms
    ));
    for &sas in &options.sas {
        match perform_with(options, holdfast, &mut baselines, sas, results, progress) {
            Ok(true) => {}
            Ok(false) => {
                results.skipped.push(format!("all after the failed recovery with {sas} SAs"));
                break;
            }
            // Keep the measurements made so far.
            Err(error) if sas >= MANY_SAS && !matches!(error, TestbedError::Interrupted) => {
                progress.report_line(&format!("Cannot measure with {sas} Child SAs: {error}"));
                results.skipped.push(format!("{sas} SAs: {}", first_line(&error.to_string())));
                break;
            }
            Err(error) => return Err(error),
        }
        // Measure the baselines only once: their outage does not depend on Holdfast's SA count.
        baselines = Baselines::default();
    }
    Ok(())
}

/// Measures with `sas` Child SAs. Returns false after a kill from which the cluster did not recover.
fn perform_with(
    options: &FailoverOptions,
    holdfast: &mut Holdfast,
    baselines: &mut Baselines,
    sas: u32,
    results: &mut Results,
    progress: &mut dyn Progress,
) -> Result<bool, TestbedError> {
    holdfast.grow_to(sas)?;
    let size = counted(sas, "SA");
    if let Some(quiet) = holdfast.quiet_tunnels()? {
        progress.report_line(&format!("{size:>10}  without any failure: {quiet}"));
    }
    let reduced = |count: usize| {
        if sas >= MANY_SAS { (count / 10).max(ROUNDS_MIN).min(count) } else { count }
    };
    for round in 0..reduced(options.kills) {
        let measured = holdfast.kill_owner(false, options.kill_command.as_deref())?;
        progress.report_line(&format!("{size:>10}  kill {:>3}: {measured}", round + 1));
        if !measured.recovered {
            return Ok(false);
        }
        if options.guardians {
            let measured = holdfast.kill_owner(true, options.kill_command.as_deref())?;
            progress.report_line(&format!("             with guardians: {measured}"));
        }
        baselines.measure(round, results, progress)?;
    }
    for round in 0..reduced(options.handovers) {
        let (measured, refused) = holdfast.hand_over()?;
        progress.report_line(&format!("{size:>10}  switchover {:>3}: {measured}", round + 1));
        if let Some(refusal) = refused {
            progress
                .report_line(&format!("            refused: {}", first_line(&refusal.to_string())));
        }
    }
    Ok(true)
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// The keepalived and strongSwan setups whose failover times the benchmark compares with
/// Holdfast's.
#[derive(Default)]
struct Baselines {
    fast: Vec<(System, Box<dyn BaselineSystem>)>,
    slow: Vec<(System, Box<dyn BaselineSystem>)>,
}

impl Baselines {
    fn start(dir: &std::path::Path) -> Result<Self, TestbedError> {
        let gateways = |way, name: &str| Gateways::build(way, &dir.join(name)).map(Box::new);
        Ok(Self {
            fast: vec![(System::Keepalived, Box::new(Keepalived::start(&dir.join("keepalived"))?))],
            slow: vec![
                (System::StrongswanDpd, gateways(FailoverMethod::DeadPeerDetection, "dpd")?),
                (System::StrongswanHa, gateways(FailoverMethod::HaPlugin, "ha")?),
            ],
        })
    }

    fn measure(
        &mut self,
        round: usize,
        results: &mut Results,
        progress: &mut dyn Progress,
    ) -> Result<(), TestbedError> {
        let slow = round.is_multiple_of(KILLS_PER_SLOW_BASELINE);
        let due = self.fast.iter_mut().chain(self.slow.iter_mut().filter(|_| slow));
        for (system, baseline) in due {
            let measured = baseline.measure()?;
            let title = system.title();
            progress.report_line(&format!("            {title}: {:.1} ms", measured.outage_ms));
            results.add(system.clone(), u32::from(*system != System::Keepalived), measured);
        }
        Ok(())
    }
}
