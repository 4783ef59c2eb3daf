//! Measures one tunnel on two workers, against one worker and optionally against VPP.
//!
//! Each worker has one direction of the tunnel and its own CPU, and cipher sharing starts by itself
//! in each round. A round's frames fit into the L3 cache but not into the L2 cache, as with a NIC
//! that writes into the L3 cache. The variants alternate round by round. A peer with an anti-replay
//! window of 32 decrypts what was sent, and the order is checked in both directions.

mod tunnel;

use crate::Options;
use crate::ciphers::CBC;
use crate::support::clock::Tsc;
use crate::support::frames::{Frames, Load, Size};
use crate::support::report::{self, Row};
use crate::support::setup::Direction;
use crate::vpp::{AsyncVpp, pin_to_cpu};
use holdfast_crypto::AeadAlgorithm;
use holdfast_datapath::{CipherGroup, Metric};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};
use tunnel::{Tunnel, TunnelBench};

/// The number of packets in a round, in all directions together.
const PACKETS: usize = 8_192;
const ROUNDS_PER_RUN: usize = 5;

/// The packets to encrypt and to decrypt that arrive at the decrypting worker in a round, and the
/// same for the encrypting worker.
type Arrivals = [[usize; 2]; 2];

/// The cases. In the last, RSS spreads the cleartext over both workers, so half of it is handed off.
const TRAFFIC: [(&str, Arrivals); 4] = [
    ("encrypt", [[0, 0], [PACKETS, 0]]),
    ("decrypt", [[0, PACKETS], [0, 0]]),
    ("both", [[0, PACKETS / 2], [PACKETS / 2, 0]]),
    ("both-rss", [[PACKETS / 4, PACKETS / 2], [PACKETS / 4, 0]]),
];

const ONE_WORKER: &str = "one worker";
const TWO_WORKERS: &str = "two workers";
const HOME_ONLY: &str = "own worker without cipher";
const AGAINST_VPP: &str = "vpp async";

/// The instructions for the thread on the other CPU.
const REST: u8 = 0;
const HELP: u8 = 1;
const DO_ALL: u8 = 2;
const ECHO: u8 = 3;
const ECHOED: u8 = 4;
const WAIT: u8 = 5;
const FILL: u8 = 6;
const STOP: u8 = 7;

/// The round-trip time between two CPUs below which they are taken to share a cache. The host of a
/// virtual machine moves its CPUs at any time, so this is measured in every round.
const SHARED_CACHE_NS: u128 = 200;

/// The cycles per packet of one round: with one worker, with two, and on the SA's worker when the
/// other worker does all cipher work.
struct Round {
    cycles: [f64; 3],
    shares_cache: bool,
    /// The cycles per packet of each of VPP's engines, just after the round's run.
    vpp: Vec<f64>,
    /// The mean of the run's rounds with two workers. Like VPP's figures, it includes stalls.
    run_mean: f64,
}

/// One cipher and one kind of traffic, with its results so far.
struct Case {
    row: Row,
    load: Load,
    arrivals: Arrivals,
    rounds: Vec<Round>,
    lost: u64,
    /// The names of VPP's engines, if VPP is measured.
    engines: Vec<String>,
}

impl Case {
    fn take_turn(&mut self, runs: usize, tsc: Tsc) {
        // VPP's generator feeds each direction to its own worker.
        let is_direct = self.arrivals[0][0] == 0;
        let vpp = report::option("--vpp").filter(|_| is_direct).map(|build| {
            let mut directions = vec![Direction::Encrypt, Direction::Decrypt];
            directions.retain(|it| total(self.arrivals)[*it as usize] > 0);
            AsyncVpp::start(build.as_ref(), &directions, &self.load)
        });
        self.engines = vpp.as_ref().map(AsyncVpp::engines).unwrap_or_default();
        // The CPUs of a shared machine differ in speed, so they take turns at having the SA.
        for cpu in [0, 1].repeat(runs) {
            let (rounds, lost) = measure(&self.load, self.arrivals, cpu, tsc);
            let theirs = vpp.as_ref().map(|vpp| vpp.run(cpu, tsc)).unwrap_or_default();
            let run_mean = rounds.iter().map(|it| it.cycles[1]).sum::<f64>() / rounds.len() as f64;
            let complete = |round| Round { vpp: theirs.clone(), run_mean, ..round };
            self.rounds.extend(rounds.into_iter().map(complete));
            self.lost += lost;
        }
    }

    fn rows(&self, tsc: Tsc) -> Vec<Row> {
        let Self { row, rounds, lost, engines, .. } = self;
        println!("{row}: none reordered, {lost} of {} lost to stalls", rounds.len() * PACKETS);
        let mut rows = Vec::new();
        for (cache, is_shared) in [("shared cache", true), ("separate caches", false)] {
            let rounds: Vec<_> = rounds.iter().filter(|it| it.shares_cache == is_shared).collect();
            if rounds.len() >= ROUNDS_PER_RUN {
                let row = row.clone().counted(cache, rounds.len() as f64, "rounds");
                rows.extend(summarise(&row, &rounds, tsc));
                rows.extend((!engines.is_empty()).then(|| compare(&row, &rounds, engines, tsc)));
            }
        }
        rows
    }
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let size = report::option("--size").map_or(1_420, |it| it.parse().expect("a number of bytes"));
    let mut cases = Vec::new();
    for algorithm in
        [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16, AeadAlgorithm::Composed(CBC)]
    {
        for (name, arrivals) in TRAFFIC {
            let load = Load { algorithm, window_packets: 32, ..Load::usual(Size::Octets(size), 1) };
            let row = Row { direction: Some(name), ..Direction::Encrypt.row(&load) };
            cases.push(Case {
                row,
                load,
                arrivals,
                rounds: Vec::new(),
                lost: 0,
                engines: Vec::new(),
            });
        }
    }
    cases.retain(|case| options.wants(&case.row));
    for _ in 0..options.turns {
        cases.iter_mut().for_each(|case| case.take_turn(options.runs, tsc));
    }
    let rows: Vec<_> = cases.iter().flat_map(|case| case.rows(tsc)).collect();
    let cell = |row: &Row| if row.is_of(ONE_WORKER) { row.cycles() } else { row.cycles_ratio() };
    let text = format!(
        "Cycles per packet of one worker (minimum / median); the throughput of two workers and the cycles that \
         remain on the SA's own worker, each divided by one worker's; and, if measured, the throughput of two \
         workers divided by that of VPP's faster engine. Ratios are given as {}.\n\n{}",
        report::PAIRED,
        report::table(&rows, &["aead", "direction", "what"], "implementation", cell),
    );
    println!("{text}");
    report::write("sharing", &rows, options.is_all() && size == 1_420, &text);
}

fn summarise(row: &Row, rounds: &[&Round], tsc: Tsc) -> [Row; 3] {
    let [one, two, home] =
        [0, 1, 2].map(|at| rounds.iter().map(|it| it.cycles[at]).collect::<Vec<_>>());
    let (gain, rest) = (report::paired(&one, &two), report::paired(&home, &one));
    [(ONE_WORKER, one, None), (TWO_WORKERS, two, Some(gain)), (HOME_ONLY, home, Some(rest))]
        .map(|(name, cycles, ratio)| Row { ratio, ..row.clone().timed(name, cycles, tsc) })
}

/// Returns the row of VPP's faster engine, with the throughput of two workers as a multiple of it.
fn compare(row: &Row, rounds: &[&Round], engines: &[String], tsc: Tsc) -> Row {
    let ours: Vec<_> = rounds.iter().map(|it| it.run_mean).collect();
    let of_engine = |at: usize| rounds.iter().map(|it| it.vpp[at]).collect();
    let mut theirs: Vec<Vec<_>> = (0..engines.len()).map(of_engine).collect();
    let best = report::fastest(&theirs);
    let (ratio, version) =
        (Some(report::paired(&theirs[best], &ours)), Some(engines[best].clone()));
    Row {
        ratio,
        version,
        window: None,
        ..row.clone().timed(AGAINST_VPP, theirs.swap_remove(best), tsc)
    }
}

fn total([first, second]: Arrivals) -> [usize; 2] {
    [0, 1].map(|direction| first[direction] + second[direction])
}

/// Returns the median time in which the thread on the other CPU answers.
fn round_trip_ns(task: &AtomicU8) -> u128 {
    let mut times = [0; 9].map(|_| {
        let start = Instant::now();
        for _ in 0..32 {
            task.store(ECHO, Relaxed);
            while task.load(Relaxed) == ECHO {
                std::hint::black_box(());
            }
        }
        start.elapsed().as_nanos() / 32
    });
    times.sort_unstable();
    times[times.len() / 2]
}

/// Measures one run with the busier worker on `cpu`. Also returns the packets that stalls lost.
fn measure(load: &Load, arrivals: Arrivals, cpu: usize, tsc: Tsc) -> (Vec<Round>, u64) {
    let frames = [Frames::plain(load), Frames::esp(load, PACKETS, true)];
    let tunnel = Tunnel { load, frames, start: Instant::now() };
    let single = |arrivals, group: Option<_>| {
        let [bench] = TunnelBench::workers(&tunnel, [arrivals], Vec::from_iter(group));
        bench
    };
    let mut alone = single(total(arrivals), None);
    let [decrypting, encrypting] = TunnelBench::workers(&tunnel, arrivals, CipherGroup::of(2));
    let (mut first, second) =
        if arrivals[0] == [0, 0] { (encrypting, decrypting) } else { (decrypting, encrypting) };
    let second = crossbeam::utils::CachePadded::new(Mutex::new(second));
    let second = || second.lock().expect("no worker has panicked");
    let mut forced = CipherGroup::of(2);
    let mut sole_helper = single([0, 0], forced.pop());
    let mut home = single(total(arrivals), forced.pop().map(CipherGroup::forced));
    let helped = sole_helper.own_counters();
    let task = crossbeam::utils::CachePadded::new(AtomicU8::new(REST));
    let pool = Mutex::new(Vec::new());
    let pool = || pool.lock().expect("no worker has panicked");
    let results = thread::scope(|scope| {
        scope.spawn(|| {
            pin_to_cpu(1 - cpu);
            loop {
                match task.load(Relaxed) {
                    // Spinning would slow the first worker down if the CPUs are threads of one core.
                    REST => thread::sleep(Duration::from_micros(100)),
                    HELP => {
                        let mut second = second();
                        while task.load(Relaxed) == HELP {
                            second.poll_or_relax();
                        }
                    }
                    // Like the single worker, each worker finds its frames in its own L3 cache.
                    FILL => {
                        second().fill(&mut pool());
                        task.store(WAIT, Relaxed);
                    }
                    DO_ALL => sole_helper.poll_or_relax(),
                    ECHO => task.store(ECHOED, Relaxed),
                    ECHOED | WAIT => {}
                    _ => break,
                }
            }
        });
        let timed = scope.spawn(|| {
            pin_to_cpu(cpu);
            let round = |_| {
                task.store(REST, Relaxed);
                alone.fill(&mut pool());
                let one = alone.time(|| {});
                alone.verify(&mut pool());

                task.store(FILL, Relaxed);
                while task.load(Relaxed) == FILL {
                    std::hint::spin_loop();
                }
                first.fill(&mut pool());
                let two = first.time(|| task.store(HELP, Relaxed));
                task.store(DO_ALL, Relaxed);
                first.verify(&mut pool());
                second().verify(&mut pool());

                home.fill(&mut pool());
                let rest = home.time_in_lockstep(|| helped.metric(Metric::Helped));
                home.verify(&mut pool());
                let cycles =
                    [one, two, rest].map(|(time, packets)| tsc.cycles(time) / packets as f64);
                Round {
                    cycles,
                    shares_cache: round_trip_ns(&task) < SHARED_CACHE_NS,
                    vpp: Vec::new(),
                    run_mean: 0.0,
                }
            };
            (0..=ROUNDS_PER_RUN).map(round).skip(1).collect()
        });
        let results = timed.join();
        task.store(STOP, Relaxed);
        results.expect("every packet is intact and in order")
    });
    (results, first.lost())
}
