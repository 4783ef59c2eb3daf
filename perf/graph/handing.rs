//! What it costs when packets meet the wrong worker: two workers side by side, with each packet at the worker of its SA,
//! and with half of them at the other one, who hands them on.

use crate::bench::POLL_US;
use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{Frames, INSIDE_MAC, Load, OUTSIDE_MAC, Size};
use crate::support::report;
use crate::support::setup::{self, Direction};
use crate::{Options, implementations};
use holdfast_datapath::{Controls, Handoff, Worker};
use holdfast_packet::{Nanos, Side};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

const WORKERS: u32 = 2;
/// Packets of a round at each worker: many, so that it hardly counts who is there first, and as many as may wait.
const PACKETS_PER_ROUND: usize = 1_024;
const ROUNDS_PER_RUN: usize = 60;
/// So many that it hardly counts when each thread begins.
const CROSSINGS: usize = 500_000;

/// Where packets arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spread {
    /// At the worker of their SA.
    Right,
    /// At either, so that half have to be handed on.
    Blind,
}

impl Spread {
    /// The worker whose port gets the packets of an SA; the SA lives on the one that its number names.
    const fn port(self, sa: u32) -> u32 {
        match self {
            Self::Right => sa % WORKERS,
            Self::Blind => sa / WORKERS % WORKERS,
        }
    }
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    for direction in [Direction::Encrypt, Direction::Decrypt] {
        for sas in [4, 1_000] {
            let load = Load { workers: WORKERS, ..Load::usual(Size::Octets(64), sas) };
            let mut runs = [Vec::new(), Vec::new()];
            for _ in 0..options.turns {
                for (runs, spread) in runs.iter_mut().zip([Spread::Right, Spread::Blind]) {
                    runs.extend(both(direction, &load, spread, options, tsc));
                }
            }
            let [right, blind] = runs.map(report::spread);
            for (name, [least, median, _]) in
                [("each at its worker", right), ("half handed on", blind)]
            {
                let direction = direction.name();
                println!("{direction} {sas} SAs, {name}: {least:.0} / {median:.0} cycles a packet");
            }
            let [least, median] = [0, 1].map(|at| 2.0 * (blind[at] - right[at]));
            println!("handing a packet on: {least:.0} / {median:.0} cycles");
            println!("a cache line to the other processor: {:.0} cycles", crossing(tsc));
        }
    }
}

/// Binds this thread to the processor of a worker.
fn go_to(number: u32) {
    let mut cpus = CpuSet::new();
    cpus.set(number as usize);
    sched_setaffinity(None, &cpus).expect("the processor is ours");
}

/// Cycles that a line which one processor wrote takes to the other. In a virtual machine that changes with where its
/// host puts them.
fn crossing(tsc: Tsc) -> f64 {
    let ball = &AtomicUsize::new(0);
    let play = move |number: u32| {
        go_to(number);
        let start = Instant::now();
        for own in (number as usize..CROSSINGS).step_by(WORKERS as usize) {
            while ball.load(Ordering::Acquire) != own {
                std::hint::spin_loop();
            }
            ball.store(own + 1, Ordering::Release);
        }
        start.elapsed()
    };
    let both = thread::scope(|scope| {
        [0, 1]
            .map(|number| scope.spawn(move || play(number)))
            .map(|it| it.join().expect("it has played"))
    });
    tsc.cycles(both[0].min(both[1])) / CROSSINGS as f64
}

/// Cycles a packet of each run, the mean of both workers.
fn both(
    direction: Direction,
    load: &Load,
    spread: Spread,
    options: &Options,
    tsc: Tsc,
) -> Vec<f64> {
    let gate = &AtomicUsize::new(0);
    let each: Vec<Vec<f64>> = thread::scope(|scope| {
        let start = |(number, handoff)| {
            scope.spawn(move || {
                go_to(number);
                let mut half = Half::new(direction, load, (number, handoff), spread, options.runs);
                (0..options.runs).map(|_| half.run(gate, tsc)).collect()
            })
        };
        let threads: Vec<_> = (0..).zip(Handoff::mesh(WORKERS)).map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("it has worked")).collect()
    });
    let runs = (0..options.runs).map(|run| each.iter().map(|runs| runs[run]).sum::<f64>());
    runs.map(|sum| sum / f64::from(WORKERS)).collect()
}

/// One of the workers, with the frames that come to its port.
struct Half {
    worker: Worker<LoopPort>,
    controls: Controls,
    direction: Direction,
    frames: Frames,
    /// Which of them are its own, and the next.
    own: Vec<usize>,
    next: usize,
    now: Nanos,
    pool: Vec<PooledBuf>,
}

impl Half {
    fn new(
        direction: Direction,
        load: &Load,
        (number, handoff): (u32, Handoff<PooledBuf>),
        spread: Spread,
        runs: usize,
    ) -> Self {
        let aead = implementations().remove(0);
        // The first round warms it up.
        let rounds = runs * ROUNDS_PER_RUN + runs;
        let frames = match direction {
            Direction::Encrypt => Frames::plain(load),
            Direction::Decrypt => {
                Frames::esp(load, (rounds + 1) * PACKETS_PER_ROUND * WORKERS as usize, true)
            }
        };
        let own = (0..frames.len()).filter(|n| spread.port(*n as u32 % load.sas) == number);
        let own = own.collect();
        let (outside, inside) = (LoopPort::new(OUTSIDE_MAC), LoopPort::new(INSIDE_MAC));
        let (parts, controls) = setup::parts(outside, inside, load, aead);
        let worker = Worker::new(holdfast_datapath::WorkerParts { handoff, ..parts });
        let (now, pool) = (Nanos::from_secs(1), Vec::new());
        let mut half = Self { worker, controls, direction, frames, own, next: 0, now, pool };
        for sa in (0..load.sas).filter(|sa| sa % WORKERS == number) {
            let command = direction.installation(load, sa);
            half.controls.commands.push(command).expect("the ring has room");
            half.worker.poll(half.now);
        }
        half
    }

    /// Cycles a packet: the median round of a run, of which one more warms up.
    fn run(&mut self, gate: &AtomicUsize, tsc: Tsc) -> f64 {
        let mut rounds: Vec<f64> = (0..=ROUNDS_PER_RUN).map(|_| self.round(gate, tsc)).collect();
        rounds.remove(0);
        rounds.sort_by(f64::total_cmp);
        rounds[ROUNDS_PER_RUN / 2]
    }

    fn round(&mut self, gate: &AtomicUsize, tsc: Tsc) -> f64 {
        let (from, metric) = (self.direction.from(), self.direction.metric());
        for _ in 0..PACKETS_PER_ROUND {
            let frame = self.frames.get(self.own[self.next]);
            self.next = (self.next + 1) % self.own.len();
            self.worker.port_mut(from).put(frame, &mut self.pool);
        }
        self.worker.port_mut(from).ready();
        let wanted = self.worker.counters().metric(metric) + PACKETS_PER_ROUND as u64;
        meet(gate);
        let start = Instant::now();
        while self.worker.counters().metric(metric) < wanted {
            self.now = self.now.plus_us(POLL_US);
            self.worker.poll(self.now);
            assert!(start.elapsed().as_secs() < 10, "lost: {:?}", self.worker.counters());
        }
        let elapsed = start.elapsed();
        meet(gate);
        for side in Side::ALL {
            self.worker.port_mut(side).take_sent(&mut self.pool);
        }
        while self.controls.events.pop().is_some() {}
        tsc.cycles(elapsed) / PACKETS_PER_ROUND as f64
    }
}

/// Waits for the other one without giving up the processor.
fn meet(gate: &AtomicUsize) {
    let workers = WORKERS as usize;
    let turn = gate.fetch_add(1, Ordering::AcqRel) / workers;
    while gate.load(Ordering::Acquire) < (turn + 1) * workers {
        std::hint::spin_loop();
    }
}
