//! Measures how performance scales with the number of SAs, flows and workers. Run it with
//! `./perf/run scale`.
//!
//! Workers share only the CPU caches and memory. Each worker has its own SAs, flows and packets, as
//! if it had its own NIC queue. The workers run concurrently, each on its own CPU.

use crate::bench::Bench;
use crate::support::clock::Tsc;
use crate::support::frames::{Load, Size};
use crate::support::report::{self, Row};
use crate::support::setup::Direction;
use crate::{Options, implementations};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::sync::Barrier;
use std::thread;

const SAS: [u32; 5] = [1, 100, 1_000, 10_000, 100_000];
/// The numbers of flows that the scaling benchmark measures with a single SA.
const FLOWS: [u32; 4] = [1_000, 100_000, 1_000_000, 4_000_000];
/// The numbers of SAs per worker that the scaling benchmark measures with more than one worker.
const SAS_PER_WORKER: [u32; 2] = [1, 1_000];

/// The parameters of one measurement in the scaling benchmark.
#[derive(Debug, Clone, Copy)]
struct Case {
    direction: Direction,
    /// The traffic that each worker processes in the benchmark.
    load: Load,
    workers: usize,
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let mut rows = Vec::new();
    for case in cases() {
        if options.wants(&case.row()) {
            let measured = measure(&case, options, tsc);
            measured.iter().for_each(|row| println!("{row}"));
            rows.extend(measured);
        }
    }
    report::write("scale", &rows, options.is_all(), &markdown(&rows));
}

fn cases() -> Vec<Case> {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let load = |sas, flows| Load { flows, ..Load::usual(Size::Octets(64), sas) };
    let mut cases = Vec::new();
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        let one = |load| Case { direction, load, workers: 1 };
        cases.extend(SAS.map(|sas| one(load(sas, sas))));
        cases.extend(FLOWS.map(|flows| one(load(1, flows))));
        for workers in 2..=processors {
            let each = |sas| Case { direction, load: load(sas, sas), workers };
            cases.extend(SAS_PER_WORKER.map(each));
        }
    }
    cases
}

fn measure(case: &Case, options: &Options, tsc: Tsc) -> Vec<Row> {
    let names: Vec<&'static str> = implementations().iter().map(|aead| aead.name()).collect();
    let wanted = names.into_iter().filter(|name| options.wants_implementation(name));
    wanted
        .map(|name| case.row().timed(name, run_concurrently(case, name, options.runs, tsc), tsc))
        .collect()
}

/// Runs all workers of a benchmark case concurrently and returns the cycles per packet of each run,
/// averaged over the workers.
fn run_concurrently(case: &Case, implementation: &str, runs: usize, tsc: Tsc) -> Vec<f64> {
    let barrier = Barrier::new(case.workers);
    let work = &|cpu: usize| {
        let mut cpus = CpuSet::new();
        cpus.set(cpu);
        sched_setaffinity(None, &cpus).expect("the thread is pinned to the CPU");
        let aead = implementations().into_iter().find(|aead| aead.name() == implementation);
        let mut bench =
            Bench::new(case.direction, &case.load, aead.expect("a known implementation"), runs);
        (0..runs)
            .map(|_| {
                barrier.wait();
                bench.run(tsc)
            })
            .collect::<Vec<f64>>()
    };
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let each: Vec<Vec<f64>> = thread::scope(|scope| {
        // Use the highest-numbered CPUs first, because interrupts tend to go to CPU 0.
        let cpus = (0..processors.max(case.workers)).rev().take(case.workers);
        let threads: Vec<_> = cpus.map(|cpu| scope.spawn(move || work(cpu))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("the thread does not panic"))
            .collect()
    });
    let of_run = |run: usize| each.iter().filter_map(move |runs| runs.get(run)).sum::<f64>();
    (0..runs).map(|run| of_run(run) / case.workers as f64).collect()
}

impl Case {
    /// Returns the row of the results table that describes this benchmark case, without
    /// measurements.
    fn row(&self) -> Row {
        Row { workers: Some(self.workers as u32), ..self.direction.row(&self.load) }
    }
}

/// Renders the scaling benchmark's results with a line for each case. The cells show the total
/// packet rate and the cycles per packet, with and without cryptography.
fn markdown(rows: &[Row]) -> String {
    let heads = ["direction", "sas", "flows", "workers"];
    let table = report::table(rows, &heads, "implementation", Row::mpps);
    format!(
        "64 bytes, AES-128-GCM. SAs and flows are per worker. Mpps of all workers (cycles per \
         packet of one worker: minimum / median of the runs).\n\n{table}"
    )
}
