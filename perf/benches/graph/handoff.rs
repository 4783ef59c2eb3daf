//! Measures what a packet costs with 16 workers, including its hand-off to the worker of its SA.
//!
//! The workers of a *team* take turns: each receives one burst, and takes what the others have handed
//! to it. Only the polls are timed. On one CPU, no cache line moves between cores, so the team also runs
//! on two CPUs. The difference is the cost of crossing for half of the packets, from which that for
//! all hand-offs is calculated.

use crate::bench::POLL_US;
use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{Frames, INSIDE_MAC, Load, OUTSIDE_MAC, Size, shuffle};
use crate::support::report::{self, Row};
use crate::support::setup::{self, Direction};
use crate::{Options, implementations};
use holdfast_datapath::{Controls, DropReason, Handoff, Worker, WorkerParts};
use holdfast_packet::{BURST, Nanos, Side, ethernet, rss};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const MANY: u32 = 16;
const CPUS: usize = 2;
const LOAD: Load = Load { is_steered: true, ..Load::usual(Size::Imix, 10_000) };

/// The packets of each half of a run. The first half refills the caches after another team's run.
const PACKETS: usize = 20 * MANY as usize * BURST;

/// The worker at which a packet arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// The worker that a steered NIC chooses, by a flow rule for ESP and by RSS for cleartext.
    Steered,
    /// Any worker, as with a NIC that cannot be steered.
    Spread,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Shape {
    workers: u32,
    cpus: usize,
    arrival: Arrival,
}

const fn shape(workers: u32, cpus: usize, arrival: Arrival) -> Shape {
    Shape { workers, cpus, arrival }
}

const SHAPES: [Shape; 5] = [
    shape(1, 1, Arrival::Steered),
    shape(MANY, 1, Arrival::Steered),
    shape(MANY, 1, Arrival::Spread),
    shape(MANY, CPUS, Arrival::Steered),
    shape(MANY, CPUS, Arrival::Spread),
];

/// The cycles per packet of one run of each of the [`SHAPES`].
type Cycles = [f64; SHAPES.len()];

/// The cycles that follow from one run of each team.
struct Costs {
    one: f64,
    steered: f64,
    spread: f64,
    /// The further cycles of a hand-off that goes to another core.
    crossing: f64,
}

impl Costs {
    fn of([one, steered, spread, far_steered, far]: Cycles) -> Self {
        // Every second packet goes to a worker on the other CPU.
        let crossing = 2.0 * ((far - far_steered) - (spread - steered));
        Self { one, steered, spread, crossing }
    }

    fn spread_on_own_cores(&self) -> f64 {
        self.spread + self.crossing * f64::from(MANY - 1) / f64::from(MANY)
    }
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let [encrypt, decrypt] = [Direction::Encrypt, Direction::Decrypt].map(|direction| {
        let turns = (0..options.turns).flat_map(|_| measure(direction, options.runs, tsc));
        turns.map(Costs::of).collect::<Vec<_>>()
    });
    let each = |runs: &[Costs], cost: fn(&Costs) -> f64| runs.iter().map(cost).collect::<Vec<_>>();

    let mut rows = Vec::new();
    let mut add = |direction, what: &str, cycles: Vec<f64>, one: &[f64]| {
        let row = Row { direction: Some(direction), ..Direction::Encrypt.row(&LOAD) };
        let ratio = Some(report::paired(&cycles, one));
        rows.push(Row { ratio, ..row.timed(what, cycles, tsc) });
    };
    for (direction, runs) in [("encrypt", &encrypt), ("decrypt", &decrypt)] {
        let one = each(runs, |it| it.one);
        add(direction, "one worker", one.clone(), &one);
        add(direction, "16 with a steered NIC", each(runs, |it| it.steered), &one);
        add(direction, "16 with hand-offs on one CPU", each(runs, |it| it.spread), &one);
        add(direction, "16 with hand-offs", each(runs, Costs::spread_on_own_cores), &one);
    }

    let pairs = || encrypt.iter().zip(&decrypt);
    let one: Vec<f64> = pairs().map(|(out, back)| (out.one + back.one) / 2.0).collect();
    let many = pairs().map(|(out, back)| (out.spread_on_own_cores() + back.steered) / 2.0);
    add("both", "16 with only ESP steered", many.collect(), &one);
    let steered = pairs().map(|(out, back)| (out.steered + back.steered) / 2.0);
    add("both", "16 with a steered NIC", steered.collect(), &one);

    rows.iter().for_each(|row| println!("{row}"));
    let cell = |row: &Row| format!("{}: {}", row.cycles(), row.cycles_ratio());
    let table = report::table(&rows, &["implementation"], "direction", cell);
    let text = format!(
        "Cycles per IMIX packet with 10,000 SAs: minimum / median of the runs. The ratio to one \
         worker is {}.\n\n{table}",
        report::PAIRED
    );
    report::write("handing", &rows, options.is_all(), &text);
}

/// Lets the teams alternate, and returns the cycles of each run.
fn measure(direction: Direction, runs: usize, tsc: Tsc) -> Vec<Cycles> {
    let frames = &match direction {
        Direction::Encrypt => Frames::plain(&LOAD),
        // No ESP frame can be used twice. The last run is a margin for workers that get fewer.
        Direction::Decrypt => Frames::esp(&LOAD, (runs + 2) * 2 * PACKETS, true),
    };

    let mut places: [Vec<Vec<Handoff<PooledBuf>>>; CPUS] = Default::default();
    for Shape { workers, cpus, .. } in SHAPES {
        let mut mesh = Handoff::mesh(workers).into_iter();
        for of_cpu in &mut places {
            of_cpu.push(mesh.by_ref().take(workers as usize / cpus).collect());
        }
    }

    let barrier = &Barrier::default();
    let busy: Vec<Vec<[Duration; SHAPES.len()]>> = thread::scope(|scope| {
        let start = |(cpu, places): (usize, Vec<Vec<_>>)| {
            scope.spawn(move || {
                pin(cpu);
                let team = |(shape, places)| Team::new(direction, shape, places, frames);
                let mut teams: Vec<Team<'_>> = SHAPES.into_iter().zip(places).map(team).collect();

                let run = |_| std::array::from_fn(|at| teams[at].run(barrier));
                (0..=runs).map(run).skip(1).collect()
            })
        };
        let threads: Vec<_> = places.into_iter().enumerate().map(start).collect();
        threads.into_iter().map(|it| it.join().expect("the thread does not panic")).collect()
    });

    let cycles = |run: usize, at: usize| tsc.cycles(busy.iter().map(|it| it[run][at]).sum());
    (0..runs).map(|run| std::array::from_fn(|at| cycles(run, at) / PACKETS as f64)).collect()
}

/// Returns the queue on which an inside NIC with a member's key and table receives a UDP frame.
fn rss_queue(frame: &[u8]) -> u32 {
    let addresses_and_ports = &frame[ethernet::HEADER_LEN + 12..][..12];
    let hash = rss::toeplitz(&rss::SteerBy::Address.key(MANY as u16), addresses_and_ports);
    rss::cleartext_queue(hash, MANY as u16).into()
}

fn pin(cpu: usize) {
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    sched_setaffinity(None, &cpus).expect("the thread is pinned to the CPU");
}

/// A barrier at which the threads spin, because a sleep would let their CPUs cool down.
#[derive(Default)]
struct Barrier(AtomicUsize);

impl Barrier {
    fn wait(&self) {
        let turn = self.0.fetch_add(1, Ordering::AcqRel) / CPUS;
        while self.0.load(Ordering::Acquire) < (turn + 1) * CPUS {
            std::hint::spin_loop();
        }
    }
}

/// The workers of a team that run on one CPU. There may be none.
struct Team<'a> {
    shape: Shape,
    members: Vec<TeamWorker>,
    frames: &'a Frames,
    pool: Vec<PooledBuf>,
}

impl<'a> Team<'a> {
    fn new(
        direction: Direction,
        shape: Shape,
        places: Vec<Handoff<PooledBuf>>,
        frames: &'a Frames,
    ) -> Self {
        // The packets of SA `n` arrive at worker `ports[n] % workers`.
        let mut ports: Vec<u32> = (0..LOAD.sas).collect();
        match (shape.arrival, direction) {
            (Arrival::Spread, _) => shuffle(&mut ports),
            (Arrival::Steered, Direction::Encrypt) => {
                ports.iter_mut().for_each(|it| *it = rss_queue(frames.get(*it as usize)));
            }
            (Arrival::Steered, Direction::Decrypt) => {}
        }

        let member = |handoff: Handoff<PooledBuf>| {
            let is_own = |n: &usize| ports[n % ports.len()] % shape.workers == handoff.own();
            let arrivals = (0..frames.len()).filter(is_own).collect();
            TeamWorker::new(direction, handoff, arrivals)
        };
        Self { shape, members: places.into_iter().map(member).collect(), frames, pool: Vec::new() }
    }

    /// Returns the time for which this CPU has polled for the team's [`PACKETS`].
    fn run(&mut self, barrier: &Barrier) -> Duration {
        let sweeps = PACKETS / BURST / self.shape.workers as usize;
        let mut half = || (0..sweeps).map(|_| self.sweep(barrier)).sum();

        let _warm_up: Duration = half();
        half()
    }

    fn sweep(&mut self, barrier: &Barrier) -> Duration {
        barrier.wait();
        self.members.iter_mut().map(|it| it.turn(self.frames, &mut self.pool)).sum()
    }
}

struct TeamWorker {
    worker: Worker<LoopPort>,
    controls: Controls,
    direction: Direction,
    /// The numbers of the frames that arrive at this worker.
    arrivals: std::iter::Cycle<std::vec::IntoIter<usize>>,
    now: Nanos,
}

impl TeamWorker {
    fn new(direction: Direction, handoff: Handoff<PooledBuf>, arrivals: Vec<usize>) -> Self {
        let (load, number) = (Load { workers: handoff.workers(), ..LOAD }, handoff.own());
        let (outside, inside) = (LoopPort::new(OUTSIDE_MAC), LoopPort::new(INSIDE_MAC));
        let (parts, controls) = setup::parts(outside, inside, &load, implementations().remove(0));
        let (mut worker, now) =
            (Worker::new(WorkerParts { handoff, ..parts }), Nanos::from_secs(1));

        let worker_of = |sa: u32| match direction {
            Direction::Encrypt => load.outbound_worker(sa),
            Direction::Decrypt => sa % load.workers,
        };
        for sa in (0..load.sas).filter(|sa| worker_of(*sa) == number) {
            controls.commands.push(direction.installation(&load, sa)).expect("the ring has room");
            worker.poll(now);
        }
        Self { worker, controls, direction, arrivals: arrivals.into_iter().cycle(), now }
    }

    /// Gives the worker a burst, and returns the duration of its poll.
    fn turn(&mut self, frames: &Frames, pool: &mut Vec<PooledBuf>) -> Duration {
        let port = self.worker.port_mut(self.direction.from());
        self.arrivals.by_ref().take(BURST).for_each(|n| port.put(frames.get(n), pool));
        self.now = self.now.plus_us(POLL_US);

        let start = Instant::now();
        self.worker.poll(self.now);
        let busy = start.elapsed();

        for side in Side::ALL {
            self.worker.port_mut(side).take_sent(pool);
        }
        while self.controls.events.pop().is_some() {}
        busy
    }
}

impl Drop for TeamWorker {
    fn drop(&mut self) {
        let counters = self.worker.counters();
        let is_lossless = DropReason::ALL.iter().all(|reason| counters.dropped(*reason) == 0);
        assert!(is_lossless, "a dropped packet would look cheap: {counters:?}");
    }
}
