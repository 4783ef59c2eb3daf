//! Measures the cost of handing a packet to another worker when it arrives at a worker that does
//! not hold its SA.
//!
//! Two workers run in two scenarios. In the first, every packet arrives at the worker that holds
//! its SA. In the second, half of the packets arrive at the other worker, which hands them off.
//!
//! The scenarios alternate round by round, and only polls that find packets are timed. Otherwise,
//! waiting for a slower worker or a change in the machine's speed would be counted as handoff cost.
//! With both workers on one CPU, no cache line moves between CPUs, so only the processing cost
//! remains.

use crate::bench::POLL_US;
use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{Frames, INSIDE_MAC, Load, OUTSIDE_MAC, Size};
use crate::support::report;
use crate::support::setup::{self, Direction};
use crate::{Options, implementations};
use holdfast_datapath::{Controls, Handoff, Worker, WorkerParts};
use holdfast_packet::{BURST, Nanos, Side};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const WORKERS: u32 = 2;
/// The number of packets that each data plane worker processes in one round of the handoff
/// benchmark.
const PACKETS_PER_ROUND: usize = 512;
const ROUNDS_PER_RUN: usize = 30;
/// A small number of SAs that is still large enough that consecutive packets in a burst never share
/// an SA, at either worker. Consecutive packets of one SA would be cheaper to process.
const FEW_SAS: u32 = 8;

/// The way in which the handoff benchmark distributes arriving packets over its two workers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// In the handoff benchmark, each packet arrives at the worker that holds its SA.
    AtSaWorker,
    /// Packets arrive at either of two workers, so half of them must be handed off to the worker
    /// that holds their SA.
    AtEitherWorker,
}

impl Arrival {
    /// Returns the worker whose port receives the packets of SA number `sa` in the handoff
    /// benchmark. The SA itself is held by worker `sa % WORKERS`.
    const fn port(self, sa: u32) -> u32 {
        match self {
            Self::AtSaWorker => sa % WORKERS,
            Self::AtEitherWorker => sa / WORKERS % WORKERS,
        }
    }
}

/// The results of the benchmark of packet handoff between workers, in CPU cycles per packet: with
/// [`Arrival::AtSaWorker`], with [`Arrival::AtEitherWorker`], and for only fetching the packet's
/// buffer from the other CPU's cache.
type Cycles = [f64; 3];

pub(crate) fn run(options: &Options, tsc: Tsc) {
    println!("Cycles per packet: minimum / median of the runs");
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for sas in [FEW_SAS, 1_000] {
            let load = Load { workers: WORKERS, ..Load::usual(Size::Octets(64), sas) };
            if !options.wants(&direction.row(&load)) {
                continue;
            }
            let [alone, apart] = [1, WORKERS].map(|processors| {
                let turn = |_| measure(direction, &load, processors, options.runs, tsc);
                (0..options.turns).flat_map(turn).collect::<Vec<Cycles>>()
            });
            let of = |runs: &[Cycles], value: fn(&Cycles) -> f64| {
                let [least, median, _] = report::spread(runs.iter().map(value).collect());
                format!("{least:.0} / {median:.0}")
            };
            let handing = |[right, blind, _]: &Cycles| 2.0 * (blind - right);
            println!(
                "{} {sas} SAs: at the right worker {}; extra at the wrong worker {}, or {} on one CPU; cache line transfer alone {}",
                direction.name(),
                of(&apart, |[right, ..]| *right),
                of(&apart, handing),
                of(&alone, handing),
                of(&apart, |[.., crossing]| *crossing),
            );
        }
    }
}

/// Runs the benchmark of packet handoff between workers on `processors` CPUs. Returns the cycles
/// per packet of each run, averaged over the CPUs.
fn measure(
    direction: Direction,
    load: &Load,
    processors: u32,
    runs: usize,
    tsc: Tsc,
) -> Vec<Cycles> {
    let shared = &Shared { processors: processors as usize, ..Shared::default() };
    let frames = &match direction {
        Direction::Encrypt => Frames::plain(&Load { flows: load.sas.max(1_000), ..*load }),
        Direction::Decrypt => {
            let rounds = 2 * runs * (ROUNDS_PER_RUN + 1);
            Frames::esp(load, rounds * PACKETS_PER_ROUND * WORKERS as usize, true)
        }
    };
    let mut mesh = Handoff::mesh(WORKERS).into_iter();
    let each: Vec<Vec<Cycles>> = thread::scope(|scope| {
        let start = |number| {
            let places: Vec<_> = mesh.by_ref().take((WORKERS / processors) as usize).collect();
            scope.spawn(move || {
                let mut cpus = CpuSet::new();
                cpus.set(number);
                sched_setaffinity(None, &cpus).expect("the thread is pinned to the CPU");
                let halves =
                    places.into_iter().map(|place| WorkerBench::new(direction, load, place));
                let cache_transfer = (0..PACKETS_PER_ROUND).map(|_| PooledBuf::empty()).collect();
                let mut processor =
                    Processor { number, workers: halves.collect(), cache_transfer, shared, frames };
                (0..runs).map(|_| processor.run(tsc)).collect()
            })
        };
        let threads: Vec<_> = (0..shared.processors).map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("the thread does not panic"))
            .collect()
    });
    let mean = |run: usize, at: usize| {
        each.iter().map(|runs| runs[run][at]).sum::<f64>() / f64::from(processors)
    };
    (0..runs).map(|run| [0, 1, 2].map(|at| mean(run, at))).collect()
}

/// The state shared between the threads that benchmark the handoff of packets between workers.
#[derive(Default)]
struct Shared {
    processors: usize,
    arrivals: AtomicUsize,
    /// The packet buffers that each CPU has written to. The other CPU takes them to measure the
    /// cost of moving cache lines between CPUs.
    buffers: [Mutex<Vec<PooledBuf>>; WORKERS as usize],
}

impl Shared {
    /// Spins until all threads have reached this barrier.
    fn barrier(&self) {
        let turn = self.arrivals.fetch_add(1, Ordering::AcqRel) / self.processors;
        while self.arrivals.load(Ordering::Acquire) < (turn + 1) * self.processors {
            std::hint::spin_loop();
        }
    }
}

/// One CPU of the handoff benchmark, and the data plane workers that run on it.
struct Processor<'a> {
    number: usize,
    workers: Vec<WorkerBench>,
    /// Packet buffers used only to benchmark cache line transfers between CPUs. Using the workers'
    /// own buffers would leave their cache lines on the other CPU.
    cache_transfer: Vec<PooledBuf>,
    shared: &'a Shared,
    frames: &'a Frames,
}

impl Processor<'_> {
    /// Performs one run of the benchmark of packet handoff between workers, after an extra warm-up
    /// round, and returns the median CPU cycles per packet of its rounds.
    fn run(&mut self, tsc: Tsc) -> Cycles {
        let round = |_| {
            [
                self.round(Arrival::AtSaWorker),
                self.round(Arrival::AtEitherWorker),
                self.cache_transfer(),
            ]
        };
        let rounds: Vec<_> = (0..=ROUNDS_PER_RUN).map(round).skip(1).collect();
        let packets = (PACKETS_PER_ROUND * self.workers.len()) as f64;
        let cycles = |at: usize| rounds.iter().map(|it| tsc.cycles(it[at]) / packets).collect();
        [0, 1, 2].map(|at| report::spread(cycles(at))[1])
    }

    fn round(&mut self, spread: Arrival) -> Duration {
        self.workers.iter_mut().for_each(|half| half.fill(self.frames, spread));
        self.shared.barrier();
        let start = Instant::now();
        let (mut busy, mut last) = (Duration::ZERO, start);
        while !self.workers.iter().all(WorkerBench::is_done) {
            for half in &mut self.workers {
                let has_found = half.poll();
                let now = Instant::now();
                busy += if has_found { now - last } else { Duration::ZERO };
                last = now;
                assert!((now - start).as_secs() < 10, "lost: {:?}", half.worker.counters());
            }
        }
        self.shared.barrier();
        self.workers.iter_mut().for_each(WorkerBench::collect);
        busy
    }

    /// Returns how much longer it takes to write to buffers in the other CPU's cache than to
    /// buffers in this CPU's cache. No other work is done, and all cache lines of a burst are
    /// prefetched together.
    fn cache_transfer(&mut self) -> Duration {
        let Shared { processors, buffers, .. } = self.shared;
        let place = |number: usize| buffers[number % processors].lock().expect("no thread panics");
        let pool = &mut self.cache_transfer;
        touch(pool);
        let own = touch(pool);
        std::mem::swap(&mut *place(self.number), pool);
        self.shared.barrier();
        std::mem::swap(&mut *place(self.number + 1), pool);
        let others = touch(pool);
        self.shared.barrier();
        others.saturating_sub(own)
    }
}

/// Writes to the cache lines of a short packet in each buffer (one of metadata and three of data),
/// and returns the time taken.
fn touch(buffers: &mut [PooledBuf]) -> Duration {
    let start = Instant::now();
    for burst in buffers.chunks_mut(BURST) {
        burst.iter().for_each(PooledBuf::prefetch_all);
        burst.iter_mut().for_each(PooledBuf::touch);
    }
    start.elapsed()
}

/// One of the two data plane workers in the handoff benchmark, with its benchmark state.
struct WorkerBench {
    worker: Worker<LoopPort>,
    controls: Controls,
    direction: Direction,
    sas: u32,
    /// The index of the first frame that the next benchmark round sends to the worker.
    next: usize,
    /// The value that the worker's packet counter reaches at the end of the current benchmark
    /// round.
    wanted: u64,
    now: Nanos,
    pool: Vec<PooledBuf>,
}

impl WorkerBench {
    fn new(direction: Direction, load: &Load, handoff: Handoff<PooledBuf>) -> Self {
        let (outside, inside) = (LoopPort::new(OUTSIDE_MAC), LoopPort::new(INSIDE_MAC));
        let (parts, controls) = setup::parts(outside, inside, load, implementations().remove(0));
        let (number, now) = (handoff.own(), Nanos::from_secs(1));
        let mut worker = Worker::new(WorkerParts { handoff, ..parts });
        for sa in (0..load.sas).filter(|sa| sa % WORKERS == number) {
            controls.commands.push(direction.installation(load, sa)).expect("the ring has room");
            worker.poll(now);
        }
        let sas = load.sas;
        Self { worker, controls, direction, sas, next: 0, wanted: 0, now, pool: Vec::new() }
    }

    /// Queues this data plane worker's share of a benchmark round's frames on its port.
    fn fill(&mut self, frames: &Frames, spread: Arrival) {
        let (first, number) = (self.next, self.worker.id());
        self.next += PACKETS_PER_ROUND * WORKERS as usize;
        self.wanted += PACKETS_PER_ROUND as u64;
        let port = self.worker.port_mut(self.direction.from());
        for n in (first..self.next).map(|n| n % frames.len()) {
            if spread.port(n as u32 % self.sas) == number {
                port.put(frames.get(n), &mut self.pool);
            }
        }
        port.ready();
    }

    /// Polls the worker once and returns whether it found packets.
    fn poll(&mut self) -> bool {
        self.now = self.now.plus_us(POLL_US);
        self.worker.poll(self.now).packets > 0
    }

    fn is_done(&self) -> bool {
        self.worker.counters().metric(self.direction.metric()) >= self.wanted
    }

    fn collect(&mut self) {
        for side in Side::ALL {
            self.worker.port_mut(side).take_sent(&mut self.pool);
        }
        while self.controls.events.pop().is_some() {}
    }
}
