//! Measures the IKE handshake rate of single-member Holdfast, three-member Holdfast and
//! strongSwan's charon, all with the same emulated peers.
//!
//! ```text
//!   swarm (one thread) == outside network == common address: one or three holdfastd, or charon
//!                                             '-- CPU time of their processes
//! ```
//!
//! The systems take turns, and each round restarts everything. charon does ESP in user space,
//! because the kernel here does not support it.

use crate::disk_writes::written_bytes;
use crate::error::TestbedError;
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::peer::{Daemon, GATEWAY_IDENTITY, StrongSwan};
use crate::process::run;
use crate::swarm::{INNER_PREFIX, Pace, SWARM_KEY, Swarm, connection_table};
use crate::testbed::{Testbed, TestbedOptions};
use crate::time::rounded;
use crate::topology::{COMMON, Size};
use serde::Serialize;
use std::fmt::Write;
use std::fs;
use std::time::{Duration, Instant};

/// The timeout for a gateway in the IKE handshake benchmark to start.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of peers that connect to warm the gateway up before the IKE handshake benchmark
/// starts timing.
const WARM_UP: usize = 200;
/// The number of concurrent handshakes. It is below the thresholds at which either system demands
/// cookies or limits a single address.
const CONCURRENCY: usize = 24;
const CHARON_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x03, 0x03, 0x01];
/// Clock ticks per second in `/proc/PID/stat` (fixed for user space; see `man 5 proc`).
const TICKS_PER_S: f64 = 100.0;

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
    /// The number of peers that connected during the timed part of a handshake benchmark round.
    pub peers: usize,
    /// The number of IKE handshakes per second of wall-clock time.
    pub per_second: f64,
    /// CPU time per handshake, in microseconds, summed over all members.
    pub cpu_us_each: f64,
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
    for _ in 0..options.rounds {
        for gateway in &options.gateways {
            let round = match gateway {
                Gateway::Charon => charon(options)?,
                Gateway::HoldfastAlone => holdfast(options, *gateway, 1)?,
                Gateway::HoldfastThree => holdfast(options, *gateway, 3)?,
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
        "gateway,peers,per_second,cpu_us_each,resident_octets_each,written_bytes_each\n",
    );
    for round in rounds {
        let Round {
            gateway,
            peers,
            per_second,
            cpu_us_each,
            resident_octets_each,
            written_bytes_each,
        } = round;
        let _ = writeln!(
            text,
            "{},{peers},{per_second},{cpu_us_each},{resident_octets_each},{written_bytes_each}",
            gateway.name().replace(',', "")
        );
    }
    text
}

fn holdfast(
    options: &HandshakeOptions,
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
        connection_settings: connection_table(),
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
    let swarm = Swarm::join_at(&testbed.topology, Pace { concurrency: CONCURRENCY, nice: 0 })?;
    time(gateway, swarm, &processes, options.peers)
}

fn charon(options: &HandshakeOptions) -> Result<Round, TestbedError> {
    let testbed = Testbed::build(&TestbedOptions {
        size: Size { members: 0, targets: 0 },
        large_file_bytes: 1 << 10,
        limit_bytes_per_s: 1 << 20,
    })?;
    let host = testbed.topology.join_outside("charon", COMMON, CHARON_MAC)?;
    let daemon = Daemon { settings: CHARON_SETTINGS.to_owned(), ..Daemon::default() };
    let text = charon_connection();
    let charon = StrongSwan::start_with(&host, &testbed.dir("charon"), &text, &daemon)?;
    pin(charon.process_id())?;
    let swarm = Swarm::join_at(&testbed.topology, Pace { concurrency: CONCURRENCY, nice: 0 })?;
    time(Gateway::Charon, swarm, &[charon.process_id()], options.peers)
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

fn charon_connection() -> String {
    format!(
        "connections {{
  swarm {{
    version = 2
    local_addrs = {COMMON}
    proposals = aes256gcm16-prfsha256-x25519
    dpd_delay = 30s
    unique = never
    local {{
      auth = psk
      id = {GATEWAY_IDENTITY}
    }}
    remote {{
      auth = psk
    }}
    children {{
      swarm {{
        local_ts = {COMMON}/32
        remote_ts = {INNER_PREFIX}
        esp_proposals = aes256gcm16
      }}
    }}
  }}
}}
secrets {{
  ike-swarm {{
    secret = \"{SWARM_KEY}\"
  }}
}}
"
    )
}

/// Pins all threads of a process to the last CPU, away from most interrupts.
fn pin(process: u32) -> Result<(), TestbedError> {
    let last = std::thread::available_parallelism().map_or(0, |count| count.get() - 1);
    run("taskset", &["-a", "-c", "-p", &last.to_string(), &process.to_string()]).map(drop)
}

/// Times the handshakes of `peers` peers with a gateway. The first of the gateway's `processes` is
/// the responder.
fn time(
    gateway: Gateway,
    mut swarm: Swarm,
    processes: &[u32],
    peers: usize,
) -> Result<Round, TestbedError> {
    let used = || processes.iter().map(|process| cpu_s(*process)).sum::<f64>();
    let resident = || processes.first().map_or(0.0, |process| resident_bytes(*process));
    let written = || {
        let bytes = processes.first().and_then(|process| written_bytes(*process).ok());
        bytes.map_or(f64::NAN, |bytes| bytes as f64)
    };

    swarm.grow_to(WARM_UP)?;
    let written_before = written();
    let (first, start, cpu, memory) = (swarm.established(), Instant::now(), used(), resident());
    swarm.grow_to(WARM_UP + peers)?;
    let (elapsed_s, cpu_s) = (start.elapsed().as_secs_f64(), used() - cpu);
    let connected = swarm.established() - first;
    let each = connected.max(1) as f64;
    Ok(Round {
        gateway,
        peers: connected,
        per_second: rounded(each / elapsed_s),
        cpu_us_each: rounded(cpu_s * 1e6 / each),
        resident_octets_each: rounded((resident() - memory) / each),
        written_bytes_each: rounded((written() - written_before) / each),
    })
}

/// Returns the CPU time that a process has used, in seconds.
fn cpu_s(process: u32) -> f64 {
    cpu_s_in(&fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default())
}

fn cpu_s_in(text: &str) -> f64 {
    // The process name may contain spaces. The third field follows its closing parenthesis.
    let fields = text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<u32>().ok());
    ticks.map(f64::from).sum::<f64>() / TICKS_PER_S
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
        let text = "71 (a (b) c) S 1 71 71 0 -1 4194560 893 0 0 0 150 25 0 0 20 0 3 0 9 0 0";
        assert!((cpu_s_in(text) - 1.75).abs() < 1e-9);
        assert!(cpu_s_in("").abs() < 1e-9);
        assert!(resident_bytes(std::process::id()) > 1e6);
    }

    #[test]
    fn handshake_benchmark_csv_rows_have_as_many_fields_as_the_header() {
        let round = Round {
            gateway: Gateway::HoldfastAlone,
            peers: 5_000,
            per_second: 2_000.5,
            cpu_us_each: 400.0,
            resident_octets_each: 8_192.0,
            written_bytes_each: 4_096.0,
        };
        let text = csv(&[round]);
        let fields: Vec<usize> = text.lines().map(|line| line.split(',').count()).collect();
        assert_eq!(fields, [6, 6]);
    }
}
