//! The mixed benchmark: the cycles per packet of a cluster with realistic traffic, against those of
//! each cipher's plain fast path and of an earlier build. `perf/README.md` describes the method.

use crate::clock::{self, Tsc};
use crate::mix::{Cipher, Workload};
use crate::report::{self, Row};
use crate::rig::{LONG_NAP_NS, Plan, Rig, Variant};
use crate::switch::{SAMPLES, Setting};
use crate::tape::Tape;
use crate::trial::{System, Trial};
use crate::{Arguments, ROUNDS, Result};
use holdfast_testbed::member::Profile;
use holdfast_testbed::topology::Size;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, Instant};

const TUNNELS: u32 = 10_000;
pub(crate) const SLICES: u8 = 5;
pub(crate) const TARGETS: u8 = 3;
/// The DPDK memory of each member, in MiB, which `perf/cluster/run` reserves.
const MEMORY_MB: u32 = 256;
/// The frames of a slice in each direction. The first `WARM_UP_FRAMES` of both directions together
/// are not timed. They refill the caches, and let the first rekeys and logins reach the worker.
const FRAMES: usize = 150_000;
const WARM_UP_FRAMES: u64 = 50_000;
/// The number of rekeys per second, which is also the number of logins per second.
const CHURN_PER_S: f64 = 30.0;
/// The most rekeys in one slice. They last for a second, and a slice is much shorter.
const CHURN_MAX: usize = 30;
/// A prime above every number of tunnels, whose multiples choose the peers that rekey.
const REKEY_STRIDE: usize = 1_000_003;
const CHURN_LIMIT: Duration = Duration::from_secs(30);
const COMMIT_NS: u64 = 2_000_000;
/// The number of attempts at a slice that loses packets. Only a slice without loss counts.
const ATTEMPTS: u32 = 4;
/// The rate of the first packets of the peers with source NAT.
const FIRST_FLOWS_PER_S: f64 = 20_000.0;
const MIX_RATIO_MAX: f64 = 1.25;
const CHURN_RATIO_MIN: f64 = 0.95;

/// One line of the results: a workload, and whether peers rekey and log in during its slices.
type Line = (Workload, bool);

/// The lines of the results. Consecutive lines with one workload share a cluster.
const LINES: [Line; 6] = [
    (Workload::Full, true),
    (Workload::Mix, true),
    (Workload::Mix, false),
    (Workload::Plain(Cipher::Gcm), false),
    (Workload::Plain(Cipher::Cbc), false),
    (Workload::Plain(Cipher::ChaCha), false),
];

/// The slices of one line, in the order in which they were timed.
type Slices = Vec<Cycles>;

/// The cycles per packet of one slice, without and with those of the traffic source.
#[derive(Debug, Clone, Copy)]
struct Cycles {
    worker: f64,
    with_source: f64,
    /// The cycles with the source and with the time in which the worker did not have its CPU.
    wall_clock: f64,
}

/// A running cluster with one workload.
#[derive(Debug)]
struct Site {
    rig: Rig<Tape>,
    tunnels: usize,
    /// The rekeys so far, which are as many as the logins, and the time of the slices that had them.
    churned: usize,
    churn_time: Duration,
    /// The packets that were lost in slices that were then repeated, by drop reason.
    losses: BTreeMap<String, u64>,
}

impl Site {
    fn start(arguments: &Arguments, variant: Variant<'_>, workload: Workload) -> Result<Self> {
        let plan = Plan {
            variant,
            witnesses: &[],
            // The plain fast path is the same in a cluster of one, which starts much sooner.
            size: Size { members: if workload.is_mixed() { 3 } else { 1 }, targets: TARGETS },
            // All controllers share their CPUs, so they delay each other.
            profile: Profile::Relaxed,
            memory_mb: MEMORY_MB,
            vlan: workload.vlan(),
            settings: &|targets| workload.settings(targets),
            has_nat_targets: false,
            has_inside_hosts: workload == Workload::Full,
            population: workload.population(),
        };
        let mut rig = Rig::start(arguments, plan, |_| Tape::new(workload))?;
        let tunnels = tunnels(arguments) as usize;
        rig.swarm.grow_to(tunnels)?;
        rig.settle()?;
        let losses = BTreeMap::new();
        Ok(Self { rig, tunnels, churned: 0, churn_time: Duration::ZERO, losses })
    }

    /// Times the slices of the `lines` of this cluster's workload, which alternate.
    fn measure(&mut self, arguments: &Arguments, lines: &[Line]) -> Result<Vec<Slices>> {
        self.set_up_slices()?;
        learn_mappings(&mut self.rig, self.tunnels)?;
        // The first flows had a shorter tape.
        self.set_up_slices()?;
        self.rig.free_last_cpu()?;

        let mut timed = vec![Slices::new(); lines.len()];
        // The first slice opens every tunnel's flow and maps the tape, so it does not count.
        for slice in 0..=arguments.slices {
            for (line, slices) in lines.iter().zip(&mut timed) {
                let cycles = self.slice(line.1)?;
                if arguments.verbose {
                    println!("  {slice:2} {:30} {cycles:.0?}", name_of(*line));
                }
                slices.extend((slice > 0).then_some(cycles));
            }
        }

        // The next cluster inherits the CPUs of this process.
        self.rig.use_all_cpus()?;
        Ok(timed)
    }

    fn set_up_slices(&self) -> Result {
        for (setting, value) in [
            (Setting::SyncNs, COMMIT_NS),
            (Setting::NapNs, LONG_NAP_NS),
            (Setting::TapeFrames, FRAMES as u64),
            (Setting::TapeWarmUp, WARM_UP_FRAMES),
        ] {
            self.rig.switch.set(setting, value)?;
        }
        Ok(())
    }

    fn slice(&mut self, has_churn: bool) -> Result<Cycles> {
        for _ in 0..ATTEMPTS {
            if let Some(cycles) = self.try_slice(has_churn)? {
                return Ok(cycles);
            }
            self.rig.settle()?;
        }
        Err(format!("{ATTEMPTS} slices in a row lost packets: {:?}", self.losses).into())
    }

    /// Plays one tape. Returns `None` if a member dropped packets and counted them.
    fn try_slice(&mut self, has_churn: bool) -> Result<Option<Cycles>> {
        let next = (self.churned..).take(if has_churn { CHURN_MAX } else { 0 });
        let rekeying: Vec<usize> = next.map(|n| n * REKEY_STRIDE % self.tunnels).collect();
        self.rig.traffic().record(&self.rig.switch, self.tunnels, FRAMES, &rekeying)?;
        let trial = Trial::start(&mut self.rig, System::Cluster, 0.0)?;
        let (start, mut rekeying) = (Instant::now(), rekeying.into_iter());
        trial.run(&self.rig, 0.0, |counts| {
            // The clock of the churn runs on from slice to slice, so that its mean rate is exact.
            let due = ((self.churn_time + start.elapsed()).as_secs_f64() * CHURN_PER_S) as usize;
            for peer in rekeying.by_ref().take(due.saturating_sub(self.churned)) {
                self.churned += 1;
                self.rig.swarm.start_rekey(peer);
                self.rig.swarm.churn(self.tunnels + self.churned, 0);
            }
            counts.sent >= 2 * FRAMES as u64
        })?;
        if has_churn {
            self.churn_time += start.elapsed();
        }
        let outcome = trial.finish(&self.rig)?;
        self.rig.swarm.wait_for_rekeys(CHURN_LIMIT)?;
        self.rig.swarm.grow_to(self.tunnels + self.churned)?;
        if outcome.losses.contains_key("unexplained") {
            return Err(format!("packets are missing: {}", outcome.reasons()).into());
        }
        if outcome.lost() > 0 {
            println!("  A slice is repeated because it lost packets: {}", outcome.reasons());
            for (reason, packets) in outcome.losses {
                *self.losses.entry(reason).or_default() += packets;
            }
            return Ok(None);
        }
        let counts = outcome.counts;
        let to_encrypt = self.rig.traffic().to_encrypt() as u64;
        if (counts.received, counts.encrypted) != (2 * FRAMES as u64, to_encrypt) {
            return Err(format!("packets left through the wrong port: {counts:?}").into());
        }
        let per_packet = |cycles: u64| cycles as f64 / counts.timed_frames as f64;
        Ok(Some(Cycles {
            worker: per_packet(counts.timed_cycles - counts.source_cycles),
            with_source: per_packet(counts.timed_cycles),
            wall_clock: per_packet(counts.wall_cycles),
        }))
    }
}

/// Opens the first flow of each peer with source NAT, and notes the port to which its replies go.
fn learn_mappings(rig: &mut Rig<Tape>, tunnels: usize) -> Result {
    rig.switch.set(Setting::SamplesAll, 1)?;
    let mut failures = 0;
    loop {
        let frames = rig.traffic().record_first_flows(&rig.switch, tunnels, SAMPLES as usize)?;
        if frames == 0 {
            return rig.switch.set(Setting::SamplesAll, 0);
        }
        rig.switch.set(Setting::TapeFrames, frames as u64)?;
        let trial = Trial::start(rig, System::Cluster, FIRST_FLOWS_PER_S)?;
        trial.run(rig, 1.0, |counts| counts.sent >= frames as u64)?;
        let outcome = trial.finish(rig)?;
        rig.traffic().learn(&rig.switch.samples(&outcome.counts)?);
        // The first packets to a host are lost while the gateway asks for its MAC address.
        failures += u32::from(outcome.lost() > 0);
        if failures == ATTEMPTS {
            return Err(
                format!("the first flows of NAT lose packets: {}", outcome.reasons()).into()
            );
        }
    }
}

/// One build of Holdfast, and the results of its turns.
#[derive(Debug)]
struct Build<'a> {
    variant: Variant<'a>,
    slices: [Slices; LINES.len()],
    /// The rekeys of the mix, and the time of the slices that had them.
    churned: usize,
    churn_time: Duration,
    /// The packets that were lost in slices that were then repeated.
    lost: u64,
}

impl<'a> Build<'a> {
    fn new(variant: Variant<'a>) -> Self {
        let (slices, churn_time) = Default::default();
        Self { variant, slices, churned: 0, churn_time, lost: 0 }
    }

    /// Starts a cluster with `workload`, measures it, and removes it.
    fn take_turn(&mut self, arguments: &Arguments, workload: Workload, turn: usize) -> Result {
        let all = LINES.into_iter().zip(&mut self.slices);
        let (lines, kept): (Vec<Line>, Vec<&mut Slices>) =
            all.filter(|(line, _)| line.0 == workload).unzip();

        let mut site = Site::start(arguments, self.variant, workload)?;
        let timed = site.measure(arguments, &lines);
        if let Some(directory) = &arguments.output {
            site.rig.keep_logs(&directory.join(format!("cluster-{turn}")))?;
        }

        for ((line, kept), timed) in lines.iter().zip(kept).zip(timed?) {
            let cycles: Vec<f64> = timed.iter().map(|it| it.worker).collect();
            println!("  {}: {cycles:.0?} cycles per packet", name_of(*line));
            kept.extend(timed);
        }
        if workload == Workload::Mix {
            self.churned += site.churned;
            self.churn_time += site.churn_time;
        }
        self.lost += site.losses.values().sum::<u64>();
        Ok(())
    }

    /// Returns the worker's cycles per packet in each slice, for each of the [`LINES`].
    fn cycles(&self) -> [Vec<f64>; LINES.len()] {
        self.slices.each_ref().map(|slices| slices.iter().map(|it| it.worker).collect())
    }

    /// Returns one kind of cycles per packet in each slice, for the full mix and for the mix.
    fn of_mixes(&self, kind: fn(&Cycles) -> f64) -> [Vec<f64>; 2] {
        [0, 1].map(|line| self.slices[line].iter().map(kind).collect())
    }

    /// Returns the results as rows and as Markdown.
    fn results(&self, tunnels: u32, tsc: Tsc) -> (Vec<Row>, String) {
        let cycles = self.cycles();
        let [full, mix, quiet, plain @ ..] = &cycles;
        let weighted = |slice: usize| {
            Cipher::ALL.iter().zip(plain).map(|(cipher, of)| cipher.share() * of[slice]).sum()
        };
        let mean: Vec<f64> = (0..mix.len()).map(weighted).collect();
        let [with_source, wall_clock] =
            [self.of_mixes(|it| it.with_source), self.of_mixes(|it| it.wall_clock)];
        let base = Row {
            direction: Some("both"),
            aead: Some("mixed"),
            size: Some("imix".to_owned()),
            sas: Some(tunnels),
            workers: Some(1),
            implementation: Some(self.variant.name.to_owned()),
            ..Row::default()
        };
        let row = |what: &str, cycles: &[f64]| {
            let row = Row { what: Some(what.to_owned()), ..base.clone() };
            row.timed(self.variant.name, cycles.to_vec(), tsc)
        };
        let compared = |what: &str, cycles: &[f64]| Row {
            ratio: Some(report::paired(mix, cycles)),
            ..row(what, cycles)
        };
        let mut rows = vec![
            row("mix", mix),
            row("mix with the traffic source", &with_source[1]),
            compared("mix without rekeys and logins", quiet),
            compared("weighted mean of the plain ciphers", &mean),
            row("mix by the wall clock", &wall_clock[1]),
            compared("full mix", full),
            row("full mix with the traffic source", &with_source[0]),
            row("full mix by the wall clock", &wall_clock[0]),
        ];
        for (cipher, cycles) in Cipher::ALL.iter().zip(plain) {
            rows.push(Row { aead: Some(cipher.name()), ..row("plain", cycles) });
        }
        let mut text = String::from(
            "| Traffic | Cipher | Cycles per packet: minimum / median | Mpps | Gbit/s |\n\
             |---|---|---|---|---|\n",
        );
        for row in &rows {
            let (what, mpps) = (row.what.as_deref(), row.mpps_p50.unwrap_or(f64::NAN));
            let (what, cipher) = (what.unwrap_or_default(), row.aead.unwrap_or_default());
            let gbps = crate::case::Size::Imix.gbps(mpps * 1e6);
            let _ =
                writeln!(text, "| {what} | {cipher} | {} | {mpps:.2} | {gbps:.1} |", row.cycles());
        }
        let churn = self.churned as f64 / self.churn_time.as_secs_f64();
        let lost = self.lost;
        let _ = writeln!(
            text,
            "\nRatios, as {}:\n\n\
             * Cycles of the mix against the weighted mean (target: at most {MIX_RATIO_MAX}): {}\n\
             * Rate of the mix against the mix without rekeys and logins (target: at least \
             {CHURN_RATIO_MIN}): {}\n\
             * Cycles of the full mix against the mix: {}\n\n\
             The mix had {tunnels} tunnels, and {churn:.1} rekeys and as many logins per second. \
             Packets lost in slices that were repeated: {lost}.",
            report::PAIRED,
            rows[3].cycles_ratio(),
            rows[2].speed_ratio(),
            rows[5].speed_ratio(),
        );
        rows.push(base.clone().counted("rekeys and logins", churn, "1/s"));
        rows.push(base.counted("lost in repeated slices", lost as f64, "packets"));
        (rows, text)
    }
}

/// Runs the benchmark and writes its results.
pub(crate) fn run(arguments: &Arguments) -> Result {
    let mut builds: Vec<Build<'_>> = arguments.variants().map(Build::new).collect();
    measure(arguments, &mut builds)?;

    let (tsc, tunnels) = (Tsc::of_this_machine(), tunnels(arguments));
    let (rounds, slices) = (arguments.rounds, arguments.slices);
    println!("\n# {}, {} MHz TSC, {rounds} rounds of {slices} slices", clock::machine(), tsc.mhz);
    let results: Vec<_> = builds.iter().map(|build| build.results(tunnels, tsc)).collect();
    for (build, (_, text)) in builds.iter().zip(&results) {
        println!("\n## {}\n\n{text}", build.variant.name);
    }
    let (earlier, others) = builds.split_last().ok_or("there is no build to measure")?;
    for ours in others {
        let (name, earlier_name) = (ours.variant.name, earlier.variant.name);
        println!("\nRate of {name} against the {earlier_name}, as {}:\n", report::PAIRED);
        let print = |name: &str, ours: &[f64], earlier: &[f64]| {
            let row = Row { ratio: Some(report::paired(ours, earlier)), ..Row::default() };
            println!("* {name}: {}", row.speed_ratio());
        };
        for ((line, ours), earlier) in LINES.iter().zip(ours.cycles()).zip(earlier.cycles()) {
            print(&name_of(*line), &ours, &earlier);
        }
        print("all of these", &ours.cycles().concat(), &earlier.cycles().concat());
        let [ours, earlier] = [ours, earlier].map(|build| build.of_mixes(|it| it.wall_clock));
        print("full mix by the wall clock", &ours[0], &earlier[0]);
        print("mix by the wall clock", &ours[1], &earlier[1]);
    }
    let all: Vec<Row> = results.iter().flat_map(|(rows, _)| rows.clone()).collect();
    report::write_json("mixed", &all);
    if (tunnels, rounds, slices) == (TUNNELS, ROUNDS, SLICES) {
        let (rows, text) = &results[0];
        report::store("mixed", rows, &format!("One worker, both directions together.\n\n{text}"));
    }
    Ok(())
}

/// Gives each workload of each build one turn in every round. Only one cluster exists at a time,
/// because the controllers of idle clusters would fill a small machine.
fn measure(arguments: &Arguments, builds: &mut [Build<'_>]) -> Result {
    let mut order: Vec<&mut Build<'_>> = builds.iter_mut().collect();
    let mut workloads: Vec<Workload> = LINES.iter().map(|line| line.0).collect();
    workloads.dedup();

    let (start, mut turn) = (Instant::now(), 0);
    for round in 1..=arguments.rounds {
        for workload in &workloads {
            for build in &mut order {
                let title = format!("{}, {workload:?}", build.variant.name);
                println!("Round {round}, after {} s: {title}", start.elapsed().as_secs());
                let outcome = build.take_turn(arguments, *workload, turn);
                outcome.map_err(|error| format!("{title}: {error}"))?;
                turn += 1;
            }
        }
        // A steady drift of the machine's speed then favours no build and no workload.
        order.reverse();
        workloads.reverse();
    }
    Ok(())
}

fn tunnels(arguments: &Arguments) -> u32 {
    arguments.tunnels.unwrap_or(TUNNELS)
}

fn name_of(line: Line) -> String {
    match line {
        (Workload::Full, _) => "full mix".to_owned(),
        (Workload::Mix, true) => "mix".to_owned(),
        (Workload::Mix, false) => "mix without rekeys and logins".to_owned(),
        (Workload::Plain(cipher), _) => format!("plain {}", cipher.name()),
    }
}
