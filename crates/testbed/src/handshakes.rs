//! Measures what a login costs single-member Holdfast, three-member Holdfast and strongSwan's charon,
//! all with the same emulated peers, which arrive at a fixed rate.
//!
//! ```text
//!   swarm (one thread) == outside network == common address: one or three holdfastd, or charon
//!                                             '-- CPU time of their processes
//! ```
//!
//! The systems take turns, and each round restarts everything. charon does ESP in user space,
//! because the kernel here does not support it.

mod logins;

pub use logins::Method;

use crate::disk_writes::written_bytes;
use crate::error::TestbedError;
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::peer::{Daemon, StrongSwan};
use crate::process::run;
use crate::swarm::{Pace, Population, Swarm};
use crate::testbed::{Testbed, TestbedOptions};
use crate::time::rounded;
use crate::topology::{COMMON, Size};
use logins::Logins;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The timeout for a gateway in the IKE handshake benchmark to start.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of peers that connect to warm the gateway up before the IKE handshake benchmark
/// starts timing.
const WARM_UP: usize = 100;
/// The time for which a gateway's idle CPU usage is measured, which is no cost of a login.
const IDLE_TIME: Duration = Duration::from_secs(1);
const CHARON_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x03, 0x03, 0x01];

/// The gateway that the IKE handshake benchmark measures: Holdfast or strongSwan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Gateway {
    /// A Holdfast cluster with a single member, pinned to one CPU.
    HoldfastAlone,
    /// A Holdfast cluster of three members, each with its log on this machine's disk.
    HoldfastThree,
    /// A strongSwan gateway, pinned to one CPU.
    Charon,
}

impl Gateway {
    /// All gateways that the IKE handshake benchmark compares, in the order in which they are
    /// measured.
    pub const ALL: [Self; 3] = [Self::Charon, Self::HoldfastAlone, Self::HoldfastThree];

    /// Returns the gateway's name in the results of the IKE handshake benchmark.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::HoldfastAlone => "Holdfast, one member",
            Self::HoldfastThree => "Holdfast, three members",
            Self::Charon => "strongSwan's charon",
        }
    }
}

/// The result of one round of the IKE handshake benchmark for one gateway.
#[derive(Debug, Clone, Serialize)]
pub struct Round {
    /// The gateway (Holdfast or strongSwan) whose IKE handshake rate was measured.
    pub gateway: Gateway,
    /// The way in which the peers authenticated.
    pub method: Method,
    /// The number of peers that connected during the timed part of a handshake benchmark round.
    pub peers: usize,
    /// The number of logins that finished in a second. It is the offered rate unless that is too high.
    pub per_second: f64,
    /// CPU time per handshake, in microseconds, summed over all members.
    pub cpu_us_each: f64,
    /// The part of that time in the responder's controller thread, which more cores do not shorten.
    pub controller_us_each: f64,
    /// The growth of the IKE responder's resident memory during a benchmark round, in bytes per
    /// peer.
    pub resident_octets_each: f64,
    /// The bytes that the IKE responder wrote to disk for each peer, or NaN if the kernel does not
    /// count them.
    pub written_bytes_each: f64,
}

/// Options for the handshake benchmark.
#[derive(Debug, Clone)]
pub struct HandshakeOptions {
    /// The Holdfast binaries under test.
    pub programs: Programs,
    /// The number of peers that connect in each round of the IKE handshake benchmark.
    pub peers: usize,
    /// The number of rounds of the IKE handshake benchmark for each gateway.
    pub rounds: usize,
    /// The gateways (Holdfast or strongSwan) whose IKE handshake rate is measured.
    pub gateways: Vec<Gateway>,
    /// The methods of authentication that are measured.
    pub methods: Vec<Method>,
    /// The number of logins that start each second.
    pub rate: u32,
}

/// Runs all rounds of the IKE handshake benchmark, and calls `report` with each result.
///
/// # Errors
/// Fails if a gateway does not start or stops accepting peers.
pub fn measure(
    options: &HandshakeOptions,
    report: &mut impl FnMut(&Round),
) -> Result<Vec<Round>, TestbedError> {
    let mut rounds = Vec::new();
    for method in &options.methods {
        let dir = tempfile::tempdir().map_err(|e| TestbedError::io("create a directory", e))?;
        let logins = Arc::new(Logins::create(*method, dir.path(), WARM_UP + options.peers)?);
        for gateway in (0..options.rounds).flat_map(|_| &options.gateways) {
            let round = match gateway {
                Gateway::Charon => charon(options, &logins)?,
                Gateway::HoldfastAlone => holdfast(options, &logins, *gateway, 1)?,
                // Replication costs the same with every method.
                Gateway::HoldfastThree if *method != Method::Psk => continue,
                Gateway::HoldfastThree => holdfast(options, &logins, *gateway, 3)?,
            };
            report(&round);
            rounds.push(round);
        }
    }
    Ok(rounds)
}

/// Formats the results of the IKE handshake benchmark as CSV, one line per round.
#[must_use]
pub fn csv(rounds: &[Round]) -> String {
    let mut text = String::from(
        "gateway,method,peers,per_second,cpu_us_each,controller_us_each,\
         resident_octets_each,written_bytes_each\n",
    );
    for round in rounds {
        let Round {
            gateway,
            method,
            peers,
            per_second,
            cpu_us_each,
            controller_us_each,
            resident_octets_each,
            written_bytes_each,
        } = round;
        let _ = writeln!(
            text,
            "{},{},{peers},{per_second},{cpu_us_each},{controller_us_each},\
             {resident_octets_each},{written_bytes_each}",
            gateway.name().replace(',', ""),
            method.name()
        );
    }
    text
}

fn holdfast(
    options: &HandshakeOptions,
    logins: &Arc<Logins>,
    gateway: Gateway,
    members: u8,
) -> Result<Round, TestbedError> {
    let testbed = Testbed::build(&TestbedOptions {
        size: Size { members, targets: 1 },
        large_file_bytes: 1 << 10,
        limit_bytes_per_s: 1 << 20,
    })?;
    let settings = ClusterOptions {
        programs: options.programs.clone(),
        profile: Profile::Default,
        connection_settings: logins.holdfast_sections(),
    };
    let mut cluster = Cluster::prepare(&testbed, settings)?;
    cluster.start_all(&testbed)?;
    let owner = cluster.wait_for_owner(SETTLE_TIMEOUT)?;
    let mut processes: Vec<u32> =
        cluster.numbers().into_iter().filter_map(|number| cluster.process_id(number)).collect();
    if members == 1 {
        processes.iter().try_for_each(|process| pin(*process))?;
    }
    // Put the owner's process first.
    let answers = cluster.process_id(owner);
    processes.sort_by_key(|process| Some(*process) != answers);
    time(options, logins, gateway, &testbed, &processes)
}

fn charon(options: &HandshakeOptions, logins: &Arc<Logins>) -> Result<Round, TestbedError> {
    let testbed = Testbed::build(&TestbedOptions {
        size: Size { members: 0, targets: 0 },
        large_file_bytes: 1 << 10,
        limit_bytes_per_s: 1 << 20,
    })?;
    let host = testbed.topology.join_outside("charon", COMMON, CHARON_MAC)?;
    let plugins = "eap-identity eap-mschapv2 gcrypt".to_owned();
    let daemon = Daemon { plugins, settings: CHARON_SETTINGS.to_owned(), ..Daemon::default() };
    let dir = testbed.dir("charon");
    logins.install_key(&dir)?;
    let charon = StrongSwan::start_with(&host, &dir, &logins.swanctl_conf(), &daemon)?;
    pin(charon.process_id())?;
    time(options, logins, Gateway::Charon, &testbed, &[charon.process_id()])
}

/// Settings that avoid slowing charon down: no per-exchange logging, large SA tables, no cookies,
/// no routes.
const CHARON_SETTINGS: &str = "dos_protection = no
  install_routes = no
  ikesa_table_size = 16384
  ikesa_table_segments = 16
  filelog {
    log {
      ike = 0
      cfg = 0
      net = 0
      enc = 0
      chd = 0
      knl = 0
      esp = 0
      mgr = 0
      job = 0
      lib = 0
    }
  }";

/// Pins all threads of a process to the last CPU, away from most interrupts.
fn pin(process: u32) -> Result<(), TestbedError> {
    let last = std::thread::available_parallelism().map_or(0, |count| count.get() - 1);
    run("taskset", &["-a", "-c", "-p", &last.to_string(), &process.to_string()]).map(drop)
}

/// Times the logins to a gateway. The first of the gateway's `processes` is the responder.
fn time(
    options: &HandshakeOptions,
    logins: &Arc<Logins>,
    gateway: Gateway,
    testbed: &Testbed,
    processes: &[u32],
) -> Result<Round, TestbedError> {
    let responder = processes.first().copied().unwrap_or_default();
    let written = || written_bytes(responder).map_or(f64::NAN, |bytes| bytes as f64);
    let population = Population { credentials: Some(logins.clone()), ..Population::spread() };
    let pace = Pace { concurrency: usize::MAX, nice: 0 };
    let mut swarm = Swarm::join_observed(&testbed.topology, pace, population, |_, _| {})?;
    swarm.grow_at(WARM_UP, options.rate)?;

    let before_idle = Usage::of(processes);
    std::thread::sleep(IDLE_TIME);
    let (before, memory, disk) = (Usage::of(processes), resident_bytes(responder), written());
    swarm.grow_at(WARM_UP + options.peers, options.rate)?;
    let after = Usage::of(processes);

    let (elapsed, each) = (after.at - before.at, options.peers.max(1) as f64);
    let idle_times = elapsed.div_duration_f64(before.at - before_idle.at);
    let us_each = |ns: fn(&Usage) -> f64| {
        let idle = idle_times * (ns(&before) - ns(&before_idle));
        rounded((ns(&after) - ns(&before) - idle) / 1e3 / each)
    };
    Ok(Round {
        gateway,
        method: logins.method,
        peers: options.peers,
        per_second: rounded(each / elapsed.as_secs_f64()),
        cpu_us_each: us_each(|it| it.all_ns),
        controller_us_each: us_each(|it| it.controller_ns),
        resident_octets_each: rounded((resident_bytes(responder) - memory) / each),
        written_bytes_each: rounded((written() - disk) / each),
    })
}

/// The CPU time that a gateway has used so far.
struct Usage {
    at: Instant,
    all_ns: f64,
    controller_ns: f64,
}

impl Usage {
    fn of(processes: &[u32]) -> Self {
        let threads: Vec<_> = processes.iter().map(|process| thread_times(*process)).collect();
        let controller = threads.first().zip(processes.first()).and_then(|(it, main)| it.get(main));
        Self {
            at: Instant::now(),
            all_ns: threads.iter().flat_map(BTreeMap::values).sum(),
            controller_ns: controller.copied().unwrap_or_default(),
        }
    }
}

/// Returns the nanoseconds that each thread of a process has run, by thread ID.
fn thread_times(process: u32) -> BTreeMap<u32, f64> {
    let read = |thread: fs::DirEntry| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((thread.file_name().to_str()?.parse().ok()?, text.split(' ').next()?.parse().ok()?))
    };
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
    threads.flatten().filter_map(read).collect()
}

fn resident_bytes(process: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u32>().ok());
    kib.map_or(0.0, |kib| f64::from(kib) * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_benchmark_reads_cpu_time_and_resident_memory_from_proc() {
        let usage = Usage::of(&[std::process::id()]);
        assert!(usage.controller_ns > 0.0 && usage.all_ns >= usage.controller_ns);
        assert!(resident_bytes(std::process::id()) > 1e6);
    }

    #[test]
    fn handshake_benchmark_csv_rows_have_as_many_fields_as_the_header() {
        let round = Round {
            gateway: Gateway::HoldfastAlone,
            method: Method::Psk,
            peers: 5_000,
            per_second: 2_000.5,
            cpu_us_each: 400.0,
            controller_us_each: 200.0,
            resident_octets_each: 8_192.0,
            written_bytes_each: 4_096.0,
        };
        let text = csv(&[round]);
        let fields: Vec<usize> = text.lines().map(|line| line.split(',').count()).collect();
        assert_eq!(fields, [8, 8]);
    }
}
