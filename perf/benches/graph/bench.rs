//! A benchmark harness that times batches of packets through one data plane worker between two
//! in-memory ports.

use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{self, Frames, INSIDE_MAC, Load, OUTSIDE_MAC};
use crate::support::report;
use crate::support::setup::{self, Direction};
use holdfast_crypto::{AeadBurst, EtmPacket, OpenJob, SealJob};
use holdfast_datapath::{CaptureFilter, CaptureReader, Controls, Worker, WorkerCommand, tap};
use holdfast_packet::{Nanos, Side};
use std::time::Instant;

/// The number of packets in one timed round. It equals VPP's vector size and is small enough for
/// the buffers to stay in the L2 cache.
pub(crate) const PACKETS_PER_ROUND: usize = 256;
/// The number of timed rounds in one run of the worker benchmark. A run's result is its median
/// round, which is robust against interference from other processes.
pub(crate) const ROUNDS_PER_RUN: usize = 60;
/// The simulated time per poll in microseconds. It corresponds to about 12 million packets per
/// second.
pub(crate) const POLL_US: u64 = 5;

/// The number of holding buffers of a worker whose packets wait at the gate.
const GATE_BUFFERS: usize = 16_384;

/// The bytes captured per packet, and the number of packets that can wait for the capture reader.
/// Both values match the daemon's.
const SNAP_LEN: usize = 1_600;
const SLOTS: usize = 2_621;

/// An AEAD stub that performs no cryptography, so that the benchmark measures only the rest of the
/// packet processing.
pub(crate) struct NoAead;

impl AeadBurst for NoAead {
    fn seal(&self, _jobs: &mut [SealJob<'_>]) {}

    fn open(&self, jobs: &mut [OpenJob<'_>]) {
        for job in jobs {
            job.ok = true;
        }
    }

    fn seal_etm(&self, packets: &mut [EtmPacket<'_>]) {
        self.open_etm(packets);
    }

    fn open_etm(&self, packets: &mut [EtmPacket<'_>]) {
        for packet in packets {
            packet.ok = true;
        }
    }

    fn name(&self) -> &'static str {
        "none"
    }
}

/// A data plane worker under benchmark, with its SAs installed and the frames that it will receive.
pub(crate) struct Bench {
    worker: Worker<LoopPort>,
    controls: Controls,
    now: Nanos,
    direction: Direction,
    frames: Frames,
    next: usize,
    burst: usize,
    pool: Vec<PooledBuf>,
    capture: Option<CaptureReader>,
    /// The number of packets that stay at the gate, or 0 if the gate is open.
    waiting: usize,
}

impl Bench {
    /// Creates the data plane worker to benchmark, installs its SAs and warms it up until it has
    /// seen every flow once.
    pub(crate) fn new(
        direction: Direction,
        load: &Load,
        aead: Box<dyn AeadBurst>,
        runs: usize,
    ) -> Self {
        Self::with_gate(direction, load, aead, runs, 0)
    }

    /// Creates a worker whose gate releases a packet once `waiting` packets have arrived. That number
    /// must be a multiple of [`PACKETS_PER_ROUND`], and 0 leaves the gate open.
    pub(crate) fn with_gate(
        direction: Direction,
        load: &Load,
        aead: Box<dyn AeadBurst>,
        runs: usize,
        waiting: usize,
    ) -> Self {
        let warm_up = load.sas.max(load.flows).max(16_384) as usize;
        let timed = runs * ROUNDS_PER_RUN * PACKETS_PER_ROUND;
        let frames = match direction {
            Direction::Encrypt => Frames::plain(load),
            Direction::Decrypt => Frames::esp(
                load,
                (warm_up + timed).next_multiple_of(PACKETS_PER_ROUND),
                aead.name() != "none",
            ),
        };
        let [outside, inside] =
            [OUTSIDE_MAC, INSIDE_MAC].map(|mac| LoopPort::new(mac).with_bursts_of(load.burst));
        let (mut parts, controls) = setup::parts(outside, inside, load, aead);
        if waiting > 0 {
            parts.limits.held = GATE_BUFFERS;
            controls.marks.close(0);
        }
        let mut bench = Self {
            worker: Worker::new(parts),
            controls,
            now: Nanos::from_secs(1),
            direction,
            frames,
            next: 0,
            burst: load.burst,
            pool: Vec::new(),
            capture: None,
            waiting,
        };
        bench.install(load);
        for _ in 0..warm_up.div_ceil(PACKETS_PER_ROUND) {
            bench.round();
        }
        bench
    }

    fn install(&mut self, load: &Load) {
        for sa in 0..load.sas {
            self.command(self.direction.installation(load, sa));
        }
    }

    fn command(&mut self, command: WorkerCommand) {
        self.controls.commands.push(command).expect("the ring has room");
        while self.worker.has_work() {
            self.worker.poll(self.now);
        }
    }

    /// Starts a packet capture in the benchmarked worker, with a reader that always keeps up.
    pub(crate) fn capture(&mut self, filter: CaptureFilter) {
        let (tap, reader) = tap(filter, SNAP_LEN, SLOTS);
        self.command(WorkerCommand::Capture(Some(Box::new(tap))));
        self.capture = Some(reader);
    }

    /// Performs one benchmark run and returns the cycles per packet of its median round.
    pub(crate) fn run(&mut self, tsc: Tsc) -> f64 {
        let mut rounds: Vec<f64> = (0..ROUNDS_PER_RUN)
            .map(|_| tsc.cycles(self.round()) / PACKETS_PER_ROUND as f64)
            .collect();
        rounds.sort_by(f64::total_cmp);
        rounds[ROUNDS_PER_RUN / 2]
    }

    /// Returns the mean cycles per packet over all rounds of `runs` runs, including any
    /// interruptions.
    pub(crate) fn mean(&mut self, runs: usize, tsc: Tsc) -> f64 {
        let rounds = runs * ROUNDS_PER_RUN;
        tsc.cycles((0..rounds).map(|_| self.round()).sum()) / (rounds * PACKETS_PER_ROUND) as f64
    }

    /// Performs one benchmark run with cold CPU caches, and returns the cycles per packet of its
    /// median round. All packet buffers are filled first, and `evict` then empties the caches. The
    /// worker's own state is cached again during the first few rounds.
    pub(crate) fn cold_run(&mut self, evict: impl FnOnce(), tsc: Tsc) -> f64 {
        let packets = ROUNDS_PER_RUN * PACKETS_PER_ROUND;
        self.pool.resize_with(packets, PooledBuf::empty);
        // If the buffers were in address order, the hardware prefetcher would load them.
        frames::shuffle(&mut self.pool);
        self.fill(packets);
        evict();
        let rounds = (0..ROUNDS_PER_RUN).map(|_| tsc.cycles(self.time_round()));
        report::median(rounds.collect()) / PACKETS_PER_ROUND as f64
    }

    /// Fills the packet buffers for one benchmark round, then times only the data plane worker's
    /// processing.
    fn round(&mut self) -> std::time::Duration {
        self.fill(PACKETS_PER_ROUND);
        self.time_round()
    }

    fn fill(&mut self, packets: usize) {
        let from = self.direction.from();
        for _ in 0..packets {
            let frame = self.frames.get(self.next);
            self.next = if self.next + 1 < self.frames.len() { self.next + 1 } else { 0 };
            self.worker.port_mut(from).put(frame, &mut self.pool);
        }
        self.worker.port_mut(from).ready();
    }

    /// Acts as the replicator before a round, and returns the number of packets that must leave.
    fn release(&self) -> usize {
        if self.waiting > 0 {
            let marks = &self.controls.marks;
            let Some(oldest) = marks.queued().checked_sub(self.waiting as u64) else { return 0 };
            marks.release(oldest + PACKETS_PER_ROUND as u64);
        }
        PACKETS_PER_ROUND
    }

    /// Releases the packets at the gate, so that a profile has the whole path of every packet.
    pub(crate) fn finish(mut self) {
        self.controls.marks.open();
        while self.worker.has_work() {
            self.worker.poll(self.now);
        }
    }

    fn time_round(&mut self) -> std::time::Duration {
        let metric = self.direction.metric();
        let to = match self.direction.from() {
            Side::Inside => Side::Outside,
            Side::Outside => Side::Inside,
        };
        let before = self.worker.counters().metric(metric);
        let expected = self.release();
        let start = Instant::now();
        for _ in 0..PACKETS_PER_ROUND / self.burst {
            self.now = self.now.plus_us(POLL_US);
            self.worker.poll(self.now);
        }
        let elapsed = start.elapsed();
        let done = self.worker.counters().metric(metric) - before;
        let sent = self.worker.port_mut(to).take_sent(&mut self.pool);
        assert_eq!((done, sent), (expected as u64, expected), "lost: {:?}", self.worker.counters());
        while self.controls.events.pop().is_some() {}
        while self.capture.as_ref().is_some_and(|reader| reader.next(|_| ()).is_some()) {}
        elapsed
    }
}

/// Prints the minimum and median cycles per packet of each benchmark, and the ratio of its minimum
/// to that of the first benchmark. The benchmarks alternate run by run.
pub(crate) fn compare<const N: usize>(
    what: &str,
    benches: [(&str, Bench); N],
    runs: usize,
    tsc: Tsc,
) {
    let mut benches = benches.map(|(name, bench)| (name, bench, Vec::new()));
    for _ in 0..runs {
        for (_, bench, cycles) in &mut benches {
            cycles.push(bench.run(tsc));
        }
    }
    let mut first = None;
    for (name, _, cycles) in benches {
        let [least, median, _] = report::spread(cycles);
        let ratio = least / *first.get_or_insert(least);
        println!("{what}, {name}: minimum {least:.0}, median {median:.0} cycles, ratio {ratio:.2}");
    }
}
