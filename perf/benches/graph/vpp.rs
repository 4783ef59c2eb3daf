//! Compares the worker's packet processing graph with VPP's. The two alternate on the same CPU,
//! with the same frames and keys.
//!
//! VPP replays the frames with its packet generator and reports the cycles spent in each node. All
//! nodes except the generator are counted. VPP reports means, so Holdfast's results here are also
//! means, over the same number of packets.

mod asynchronous;
mod configuration;
mod process;

pub(crate) use asynchronous::AsyncVpp;

use crate::bench::{Bench, PACKETS_PER_ROUND, ROUNDS_PER_RUN};
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::report::{self, Row};
use crate::support::setup::Direction;
use crate::{Options, implementations};
use configuration::Mode;
use holdfast_crypto::AeadAlgorithm;
use process::Vpp;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::path::Path;

const OURS: &str = "holdfast";
/// The number of benchmark runs that Holdfast performs before VPP is measured again. Such a turn
/// takes about 10 ms.
const RUNS_PER_TURN: usize = 4;
/// The number of packets that Holdfast or VPP processes before the other is measured.
const PACKETS: u64 = (RUNS_PER_TURN * ROUNDS_PER_RUN * PACKETS_PER_ROUND) as u64;

pub(crate) fn run(build: &Path, options: &Options, tsc: Tsc) {
    let cpu = std::thread::available_parallelism().map_or(1, usize::from) - 1;
    let mut rows = Vec::new();
    for (direction, load) in cases().filter(|(direction, load)| options.wants(&direction.row(load)))
    {
        let vpp = Vpp::start(build, &[direction], &load, Mode::OneThread { cpu });
        let measured = measure(&vpp, direction, &load, cpu, options, tsc);
        measured.iter().for_each(|row| println!("{row}"));
        rows.extend(measured);
    }
    let text = markdown(&rows);
    println!("\n{text}");
    report::write("vpp", &rows, options.is_all(), &text);
}

fn cases() -> impl Iterator<Item = (Direction, Load)> {
    let mut cases = Vec::new();
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for algorithm in [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16] {
            for sas in [1, 1_000] {
                for size in [Size::Octets(64), Size::Imix, Size::Octets(1420)] {
                    cases.push((direction, Load { algorithm, ..Load::usual(size, sas) }));
                }
            }
        }
    }
    cases.into_iter()
}

/// Benchmarks one case, and returns one result row for Holdfast and one for each VPP crypto engine.
fn measure(
    vpp: &Vpp,
    direction: Direction,
    load: &Load,
    cpu: usize,
    options: &Options,
    tsc: Tsc,
) -> Vec<Row> {
    let aead = implementations().remove(0);
    let mut bench = Bench::new(direction, load, aead, RUNS_PER_TURN * options.runs);
    let mut ours = Vec::new();
    let engines = vpp.engines();
    let mut theirs = vec![Vec::new(); engines.len()];
    for _ in 0..options.runs {
        pin_to_cpu(cpu);
        ours.push(bench.mean(RUNS_PER_TURN, tsc));
        // Move to CPU 0 so that this thread and `vppctl` do not compete for VPP's CPU.
        pin_to_cpu(0);
        for (engine, cycles) in engines.iter().zip(&mut theirs) {
            cycles.push(vpp.run(engine, direction));
        }
    }
    let row = |name: &str, cycles: &[f64]| direction.row(load).timed(name, cycles.to_vec(), tsc);
    let (best, version) = (report::fastest(&theirs), vpp.version());
    let rows = engines.iter().zip(&theirs).enumerate().map(|(at, (engine, cycles))| Row {
        // Only Holdfast's worker performs the anti-replay check.
        window: None,
        ratio: (at == best).then(|| report::paired(&ours, cycles)),
        version: Some(version.clone()),
        ..row(&format!("vpp {engine}"), cycles)
    });
    std::iter::once(row(OURS, &ours)).chain(rows).collect()
}

pub(crate) fn pin_to_cpu(cpu: usize) {
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    sched_setaffinity(None, &cpus).expect("the thread is pinned to the CPU");
}

fn markdown(rows: &[Row]) -> String {
    let heads = ["direction", "aead", "sas", "implementation"];
    let fastest: Vec<Row> = rows.iter().filter(|row| row.ratio.is_some()).cloned().collect();
    let version = fastest.iter().find_map(|row| row.version.as_deref()).unwrap_or_default();
    format!(
        "Cycles per packet: minimum / median of the runs.\n\n{}\n\
         Holdfast's cycles divided by those of VPP's faster engine ({version}), as {}:\n\n{}",
        report::table(rows, &heads, "size", Row::cycles),
        report::PAIRED,
        report::table(&fastest, &heads[..3], "size", Row::cycles_ratio),
    )
}
