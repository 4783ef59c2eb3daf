//! What it costs when packets meet the wrong worker: two workers, with each packet at the worker of its SA, and with half
//! of them at the other one, who hands them on.
//!
//! The two take turns round by round, and only polls that find packets count: else a worker that waits for a slower
//! one, or a machine whose speed changes, would pass for a cost. With both workers on one processor no cache line
//! crosses, which leaves their work.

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
/// Packets of a round at each worker.
const PACKETS_PER_ROUND: usize = 512;
const ROUNDS_PER_RUN: usize = 30;
/// So many that neighbours in a burst never have one SA, wherever they arrive: such packets cost less.
const FEW_SAS: u32 = 8;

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

/// Cycles a packet: at the right worker, spread blindly, and for fetching its buffer from the other processor.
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
            let of = |runs: &[Cycles], figure: fn(&Cycles) -> f64| {
                let [least, median, _] = report::spread(runs.iter().map(figure).collect());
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

/// Each run with the workers on so many processors: the mean of these.
fn measure(
    direction: Direction,
    load: &Load,
    processors: u32,
    runs: usize,
    tsc: Tsc,
) -> Vec<Cycles> {
    let meeting = &Meeting { processors: processors as usize, ..Meeting::default() };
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
                sched_setaffinity(None, &cpus).expect("the processor is ours");
                let halves = places.into_iter().map(|place| Half::new(direction, load, place));
                let crossing = (0..PACKETS_PER_ROUND).map(|_| PooledBuf::empty()).collect();
                let mut processor =
                    Processor { number, halves: halves.collect(), crossing, meeting, frames };
                (0..runs).map(|_| processor.run(tsc)).collect()
            })
        };
        let threads: Vec<_> = (0..meeting.processors).map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("it has worked")).collect()
    });
    let mean = |run: usize, at: usize| {
        each.iter().map(|runs| runs[run][at]).sum::<f64>() / f64::from(processors)
    };
    (0..runs).map(|run| [0, 1, 2].map(|at| mean(run, at))).collect()
}

/// What the processors have in common.
#[derive(Default)]
struct Meeting {
    processors: usize,
    arrivals: AtomicUsize,
    /// Buffers that each has written to, for the other one.
    buffers: [Mutex<Vec<PooledBuf>>; WORKERS as usize],
}

impl Meeting {
    /// Waits for all without giving up the processor.
    fn meet(&self) {
        let turn = self.arrivals.fetch_add(1, Ordering::AcqRel) / self.processors;
        while self.arrivals.load(Ordering::Acquire) < (turn + 1) * self.processors {
            std::hint::spin_loop();
        }
    }
}

/// One processor with its workers.
struct Processor<'a> {
    number: usize,
    halves: Vec<Half>,
    /// Buffers that only cross: the workers' own would leave lines at the other processor.
    crossing: Vec<PooledBuf>,
    meeting: &'a Meeting,
    frames: &'a Frames,
}

impl Processor<'_> {
    /// The median rounds of a run, of which one more warms up.
    fn run(&mut self, tsc: Tsc) -> Cycles {
        let round = |_| [self.round(Spread::Right), self.round(Spread::Blind), self.crossing()];
        let rounds: Vec<_> = (0..=ROUNDS_PER_RUN).map(round).skip(1).collect();
        let packets = (PACKETS_PER_ROUND * self.halves.len()) as f64;
        let cycles = |at: usize| rounds.iter().map(|it| tsc.cycles(it[at]) / packets).collect();
        [0, 1, 2].map(|at| report::spread(cycles(at))[1])
    }

    fn round(&mut self, spread: Spread) -> Duration {
        self.halves.iter_mut().for_each(|half| half.fill(self.frames, spread));
        self.meeting.meet();
        let start = Instant::now();
        let (mut busy, mut last) = (Duration::ZERO, start);
        while !self.halves.iter().all(Half::is_done) {
            for half in &mut self.halves {
                let has_found = half.poll();
                let now = Instant::now();
                busy += if has_found { now - last } else { Duration::ZERO };
                last = now;
                assert!((now - start).as_secs() < 10, "lost: {:?}", half.worker.counters());
            }
        }
        self.meeting.meet();
        self.halves.iter_mut().for_each(Half::collect);
        busy
    }

    /// How much longer it takes to write to buffers that the other processor has than to those of this one, with nothing
    /// else to do and a burst's lines all asked for at once.
    fn crossing(&mut self) -> Duration {
        let Meeting { processors, buffers, .. } = self.meeting;
        let place = |number: usize| buffers[number % processors].lock().expect("nobody panics");
        let pool = &mut self.crossing;
        touch(pool);
        let own = touch(pool);
        std::mem::swap(&mut *place(self.number), pool);
        self.meeting.meet();
        std::mem::swap(&mut *place(self.number + 1), pool);
        let others = touch(pool);
        self.meeting.meet();
        others.saturating_sub(own)
    }
}

/// Writes to the lines that a short packet has: its descriptor, and three of its octets.
fn touch(buffers: &mut [PooledBuf]) -> Duration {
    let start = Instant::now();
    for burst in buffers.chunks_mut(BURST) {
        burst.iter().for_each(PooledBuf::approach_all);
        burst.iter_mut().for_each(PooledBuf::touch);
    }
    start.elapsed()
}

/// One of the workers.
struct Half {
    worker: Worker<LoopPort>,
    controls: Controls,
    direction: Direction,
    sas: u32,
    /// The first frame of the next round.
    next: usize,
    /// What it will have counted at the end of this one.
    wanted: u64,
    now: Nanos,
    pool: Vec<PooledBuf>,
}

impl Half {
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

    /// Puts its share of a round's frames into its port.
    fn fill(&mut self, frames: &Frames, spread: Spread) {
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

    /// Whether there were packets.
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
