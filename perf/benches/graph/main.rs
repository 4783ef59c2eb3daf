//! Benchmarks a worker's whole packet processing graph on in-memory frames, from parsing the
//! Ethernet header to passing the frame to the transmit port. No NIC is involved.
//!
//! ```text
//! cargo bench -p holdfast-datapath --bench graph -- [--json FILE] [--runs N] [--turns N] [--quick]
//!     [--scale | --bursts | --capture | --ciphers | --cold | --features | --handing | --networks]
//!     [--direct] [--gate] [--nat] [--paths] [--routes] [--sharing] [--vpp BUILD]
//! ```
//!
//! The graph is saturated: every burst is full. Buffers are filled outside the timed section, 256
//! at a time, so they are in the L2 cache. Processing those 256 packets is a *round*. The result of
//! a *run* is the median of its rounds, and a row reports the minimum, median and maximum of its
//! runs. The implementations being compared alternate run by run, so their results are comparable.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

mod bench;
mod bursts;
mod capture;
mod ciphers;
mod cold;
mod direct;
mod features;
mod gate;
mod gateway;
mod handoff;
mod nat;
mod networks;
mod paths;
mod port;
mod routes;
mod scale;
mod sharing;
#[path = "../../support/mod.rs"]
#[allow(dead_code, reason = "each bench uses its part of what they share")]
mod support;
mod vpp;

use bench::{Bench, NoAead};
use holdfast_crypto::{AeadAlgorithm, AeadBurst, Engine};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use support::clock::{self, Tsc};
use support::frames::{Load, Size, Tunnel};
use support::report::{self, Row};
use support::setup::Direction;

/// The default number of benchmark runs for each row of results.
const RUNS: usize = 7;
const WIDE_WINDOW: u32 = 131_072;
const MANY_FLOWS: u32 = 1_000_000;
const ALL_SIZES: [Size; 6] = [
    Size::Octets(64),
    Size::Octets(256),
    Size::Octets(512),
    Size::Octets(1024),
    Size::Octets(1420),
    Size::Imix,
];

/// The command-line options of the packet processing benchmark.
struct Options {
    runs: usize,
    /// The number of passes over all benchmark cases. On a shared machine, several passes give each
    /// case a chance to be measured while the machine is quiet.
    turns: usize,
    quick: bool,
    /// Measures scaling with SAs, flows and workers instead of the main table.
    scale: bool,
    /// Measures the overhead of packet capture instead of the main table.
    capture: bool,
    /// Whether to benchmark short packet bursts instead of the main benchmark cases.
    bursts: bool,
    /// Whether to benchmark the packet graph's own cost with each kind of cipher instead of the
    /// main benchmark cases.
    ciphers: bool,
    /// Whether to compare frames that are in the CPU cache with frames that are not, instead of
    /// running the main benchmark cases.
    cold: bool,
    /// Compares direct clients with peers instead of measuring the main table.
    direct: bool,
    /// Measures the cost of each feature instead of the main table.
    features: bool,
    /// Measures the cost of waiting at the gate instead of the main table.
    gate: bool,
    /// Measures 16 workers and their hand-offs instead of the main table.
    handing: bool,
    /// Measures source NAT instead of the main table.
    nat: bool,
    /// Compares subnet policies with host policies instead of measuring the main table.
    networks: bool,
    /// Measures NAT, ECMP, nested ranges and forwarding between peers instead of the main table.
    paths: bool,
    /// Compares routes with policies instead of measuring the main table.
    routes: bool,
    /// Measures one tunnel on two workers instead of the main table.
    sharing: bool,
    /// A filter: only benchmark cases whose names contain all of these words are measured.
    only: Vec<String>,
    implementation: Option<String>,
}

impl Options {
    fn parse() -> Self {
        let mut options = Self {
            runs: RUNS,
            turns: 1,
            quick: false,
            scale: false,
            capture: false,
            bursts: false,
            ciphers: false,
            cold: false,
            direct: false,
            features: false,
            gate: false,
            handing: false,
            nat: false,
            networks: false,
            paths: false,
            routes: false,
            sharing: false,
            only: Vec::new(),
            implementation: None,
        };
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            match word.as_str() {
                "--runs" => options.runs = at_least_one(words.next()).unwrap_or(RUNS),
                "--turns" => options.turns = at_least_one(words.next()).unwrap_or(1),
                "--scale" => options.scale = true,
                "--capture" => options.capture = true,
                "--bursts" => options.bursts = true,
                "--ciphers" => options.ciphers = true,
                "--cold" => options.cold = true,
                "--direct" => options.direct = true,
                "--features" => options.features = true,
                "--handing" => options.handing = true,
                "--gate" => options.gate = true,
                "--nat" => options.nat = true,
                "--networks" => options.networks = true,
                "--paths" => options.paths = true,
                "--routes" => options.routes = true,
                "--sharing" => options.sharing = true,
                "--quick" => options.quick = true,
                "--only" => options.only.extend(words.next()),
                "--implementation" => options.implementation = words.next(),
                _ => {}
            }
        }
        options
    }

    /// Returns whether all benchmark cases are selected. Only a complete set may replace the stored
    /// results.
    fn is_all(&self) -> bool {
        self.only.is_empty() && self.implementation.is_none() && !self.quick
    }

    fn wants(&self, row: &Row) -> bool {
        let name = row.to_string();
        self.only.iter().all(|word| name.split(' ').any(|part| part == word))
    }

    fn wants_implementation(&self, name: &str) -> bool {
        self.implementation.as_deref().is_none_or(|wanted| wanted == name)
    }
}

/// Parses a positive count. Zero is rejected because it would produce no rows and overwrite the
/// stored results with an empty table.
fn at_least_one(word: Option<String>) -> Option<usize> {
    word?.parse().ok().map(NonZeroUsize::get)
}

fn main() {
    let options = Options::parse();
    let tsc = Tsc::of_this_machine();
    println!("# {}, {} MHz TSC, {} runs", clock::machine(), tsc.mhz, options.runs);
    if options.scale {
        return scale::run(&options, tsc);
    }
    if options.capture {
        return capture::run(&options, tsc);
    }
    if options.bursts {
        return bursts::run(&options, tsc);
    }
    if options.ciphers {
        return ciphers::run(&options, tsc);
    }
    if options.cold {
        return cold::run(&options, tsc);
    }
    if options.direct {
        return direct::run(&options, tsc);
    }
    if options.features {
        return features::run(&options, tsc);
    }
    if options.handing {
        return handoff::run(&options, tsc);
    }
    if options.sharing {
        return sharing::run(&options, tsc);
    }
    if options.gate {
        return gate::run(&options, tsc);
    }
    if options.nat {
        return nat::run(&options, tsc);
    }
    if options.paths {
        return paths::run(&options, tsc);
    }
    if options.routes {
        return routes::run(&options, tsc);
    }
    if options.networks {
        return networks::run(&options, tsc);
    }
    if let Some(build) = report::option("--vpp") {
        return vpp::run(build.as_ref(), &options, tsc);
    }
    let rows = table(&options, tsc);
    report::write("graph", &rows, options.is_all(), &markdown(&rows));
}

/// Measures every case of the main benchmark table. In each pass, prints the case's row with the
/// statistics of all its runs so far.
fn table(options: &Options, tsc: Tsc) -> Vec<Row> {
    let mut cases = cases(options.quick);
    cases.retain(|(direction, load)| options.wants(&direction.row(load)));
    let mut cycles = vec![BTreeMap::<&'static str, Vec<f64>>::new(); cases.len()];
    let mut rows = Vec::new();
    for _ in 0..options.turns {
        rows.clear();
        for ((direction, load), cycles) in cases.iter().zip(&mut cycles) {
            for (implementation, runs) in measure(*direction, load, options, tsc) {
                let all = cycles.entry(implementation).or_default();
                all.extend(runs);
                let row = direction.row(load).timed(implementation, all.clone(), tsc);
                println!("{row}");
                rows.push(row);
            }
        }
    }
    rows
}

/// Renders a table with a line for each load and implementation and a column for each packet size.
fn markdown(rows: &[Row]) -> String {
    let heads = ["direction", "aead", "sas", "flows", "window", "implementation"];
    let table = report::table(rows, &heads, "size", Row::cycles);
    format!("Cycles per packet: minimum / median of the runs.\n\n{table}")
}

/// Returns the traffic direction and load of every benchmark case, in the order of the results
/// table.
fn cases(quick: bool) -> Vec<(Direction, Load)> {
    let mut cases = Vec::new();
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for algorithm in [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16] {
            for sas in [1, 1_000, 100_000] {
                for size in ALL_SIZES {
                    cases.push((direction, Load { algorithm, ..Load::usual(size, sas) }));
                }
            }
        }
    }
    for size in [Size::Octets(64), Size::Imix] {
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            for sas in [1, 1_000] {
                cases.push((direction, Load { flows: MANY_FLOWS, ..Load::usual(size, sas) }));
            }
        }
        for sas in [1, 1_000] {
            let load = Load { window_packets: WIDE_WINDOW, ..Load::usual(size, sas) };
            cases.push((Direction::Decrypt, load));
        }
    }
    for tunnel in [Tunnel::Udp, Tunnel::CarriesV6, Tunnel::CarriesTcp, Tunnel::Transport] {
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            for sas in [1, 1_000] {
                let of = |size| (direction, Load { tunnel, ..Load::usual(size, sas) });
                cases.extend([Size::Octets(64), Size::Imix].map(of));
            }
        }
    }
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        let of = |sas| (direction, Load { services: true, ..Load::usual(Size::Octets(64), sas) });
        cases.extend([1, 1_000].map(of));
    }
    if quick {
        let small = |load: &Load| {
            load.algorithm == AeadAlgorithm::Aes128Gcm16
                && !matches!(load.size, Size::Octets(256 | 1024))
        };
        cases.retain(|(_, load)| small(load));
    }
    cases
}

/// Returns the AEAD implementations to compare: the production engine, and a stub that performs no
/// cryptography.
fn implementations() -> Vec<Box<dyn AeadBurst>> {
    vec![Box::new(Engine), Box::new(NoAead)]
}

/// Benchmarks one traffic direction and load. Returns the cycles per packet of each run, for each
/// implementation.
fn measure(
    direction: Direction,
    load: &Load,
    options: &Options,
    tsc: Tsc,
) -> Vec<(&'static str, Vec<f64>)> {
    let mut benches: Vec<(&'static str, Bench, Vec<f64>)> = implementations()
        .into_iter()
        .filter(|aead| options.wants_implementation(aead.name()))
        .map(|aead| (aead.name(), Bench::new(direction, load, aead, options.runs), Vec::new()))
        .collect();
    for _ in 0..options.runs {
        for (_, bench, runs) in &mut benches {
            runs.push(bench.run(tsc));
        }
    }
    benches.into_iter().map(|(implementation, _, runs)| (implementation, runs)).collect()
}
