//! The whole worker graph over in-memory frames: from parsing the Ethernet header to handing over
//! for transmission, no NIC. `cargo bench -p holdfast-datapath --bench graph -- [--json FILE] [--runs N] [--turns N] [--quick]
//! [--scale | --bursts | --capture | --ciphers | --cold | --handing | --networks | --vpp BUILD]`.
//!
//! The graph is saturated: every frame is full. Buffers are filled outside of the time that
//! counts, 256 at a time, so they are in the second level cache, as in the comparison. A *run* is the
//! median of its rounds; a row has the least, the median and the greatest of its runs. The
//! implementations of a row take turns, run by run, so they may be compared with each other.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

mod bench;
mod bursts;
mod capture;
mod ciphers;
mod cold;
mod handing;
mod networks;
mod port;
mod scale;
#[path = "../support/mod.rs"]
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

/// Runs of a row, unless told otherwise.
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

/// What the words on the command line say.
struct Options {
    runs: usize,
    /// How often the whole table is gone through: where others use the machine as well, each row meets a calm moment
    /// in one of them.
    turns: usize,
    quick: bool,
    /// How the figures grow, instead of the table.
    scale: bool,
    /// What a capture costs, instead of the table.
    capture: bool,
    /// What packets cost that come in short bursts, instead of the table.
    bursts: bool,
    /// The graph's own share with each kind of cipher, instead of the table.
    ciphers: bool,
    /// Compares cached frames with frames that are in no cache, instead of the table.
    cold: bool,
    /// What it costs to hand a packet on to another worker, instead of the table.
    handing: bool,
    /// What a policy for a network costs, instead of the table.
    networks: bool,
    /// Only rows whose names have all of these words.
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
            handing: false,
            networks: false,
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
                "--handing" => options.handing = true,
                "--networks" => options.networks = true,
                "--quick" => options.quick = true,
                "--only" => options.only.extend(words.next()),
                "--implementation" => options.implementation = words.next(),
                _ => {}
            }
        }
        options
    }

    /// The figures that are kept are those of all rows.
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

/// A number of runs: with none there would be no row, and the kept figures replaced by nothing.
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
    if options.handing {
        return handing::run(&options, tsc);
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

/// Measures every row, and prints it with all its runs so far.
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

/// A line for each load and implementation, a column for each size.
fn markdown(rows: &[Row]) -> String {
    let heads = ["direction", "aead", "sas", "flows", "window", "implementation"];
    let table = report::table(rows, &heads, "size", Row::cycles);
    format!("Cycles per packet: minimum / median of the runs.\n\n{table}")
}

/// Every row's load, in the order of the table.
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
    for tunnel in [Tunnel::Udp, Tunnel::CarriesV6, Tunnel::Transport] {
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            for sas in [1, 1_000] {
                let of = |size| (direction, Load { tunnel, ..Load::usual(size, sas) });
                cases.extend([Size::Octets(64), Size::Imix].map(of));
            }
        }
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

/// How packets are sealed and opened: as in the product, and not at all.
fn implementations() -> Vec<Box<dyn AeadBurst>> {
    vec![Box::new(Engine), Box::new(NoAead)]
}

/// The cycles a packet of each run, by implementation.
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
