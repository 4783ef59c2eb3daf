//! One trial: traffic at a fixed rate through the cluster or the bare worker, and an account of
//! every packet.

use crate::Result;
use crate::rig::{Rig, Source};
use crate::switch::{Counts, RX_DESCRIPTORS, Setting};
use holdfast_testbed::process::run;
use holdfast_testbed::wait::check_interrupt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(5);
/// The time without output from the gateway, after the traffic generator has stopped, at which the
/// outstanding packets count as lost.
const DRAIN: Duration = Duration::from_millis(300);
/// The time by which a traffic run may exceed its planned duration before it fails. The traffic
/// generator stalls if no member polls for its packets.
const STUCK: Duration = Duration::from_secs(20);
/// The longest tolerated stall of the CPU that runs the members' controller threads. A longer stall
/// can cost the owner its lease regardless of the traffic, so the benchmark does not blame Holdfast
/// for the resulting loss and repeats the run.
const CONTROL_STALL_MAX: Duration = Duration::from_millis(10);
const WATCH_INTERVAL: Duration = Duration::from_millis(2);

/// The system that a benchmark run sends its traffic through: the cluster, or a standalone worker
/// as the baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum System {
    Cluster = 0,
    Bare = 1,
}

/// The result of one benchmark run that sends traffic at a fixed rate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    pub(crate) pps: f64,
    pub(crate) counts: Counts,
    /// The lost packets by drop reason, with `ring_full`, `dead_member` and `unexplained` beside
    /// Holdfast's reasons.
    pub(crate) losses: BTreeMap<String, u64>,
    /// The longest time for which the machine did not run even a thread of the highest priority on
    /// the CPU of the members' controller threads.
    pub(crate) control_stall: Duration,
    /// The number of packets that came out of the gateway in each millisecond of the traffic run.
    pub(crate) timeline: Vec<u32>,
}

impl Outcome {
    pub(crate) const fn lost(&self) -> u64 {
        self.counts.outstanding()
    }

    /// Returns whether a stall of the test machine, rather than Holdfast, may have caused this
    /// run's packet loss. A long worker poll counts as a stall, because the kernel does not learn
    /// of every interruption by the hypervisor. If Holdfast caused the long poll, it recurs in the
    /// repeated run.
    pub(crate) fn is_disturbed(&self) -> bool {
        let Counts { missed, longest_poll_ns, .. } = self.counts;
        if missed < self.lost() {
            return self.control_stall > CONTROL_STALL_MAX;
        }
        missed > 0 && longest_poll_ns as f64 * 1e-9 * self.pps > RX_DESCRIPTORS as f64
    }

    /// Returns the outage in milliseconds: the longest gap in the gateway's output or, if that is
    /// longer, the time that it took to send as many packets as were lost.
    pub(crate) fn outage_ms(&self) -> f64 {
        (self.counts.longest_gap_ns as f64 / 1e6).max(self.lost() as f64 / self.pps * 1e3)
    }

    pub(crate) fn reasons(&self) -> String {
        let reasons = self.losses.iter().map(|(reason, packets)| format!("{reason} {packets}"));
        reasons.collect::<Vec<_>>().join(", ")
    }

    /// Formats the result of one traffic run as a line for the benchmark's `--verbose` output.
    pub(crate) fn details(&self) -> String {
        let (counts, ms) = (&self.counts, |ns: u64| ns as f64 / 1e6);
        let at = |what: &str, ns: u64| {
            if ns == 0 { String::new() } else { format!("; {what} at {:.1} ms", ms(ns)) }
        };
        format!(
            "{:.3} Mpps for {:.0} ms: lost {} ({}); longest gap {:.1} ms, poll {:.2} ms, flush {:.1} ms; \
             {} worker stalls of {:.1} ms in all, control stall {:.1} ms; {} page faults{}{}",
            self.pps / 1e6,
            ms(counts.elapsed_ns),
            self.lost(),
            self.reasons(),
            ms(counts.longest_gap_ns),
            ms(counts.longest_poll_ns),
            ms(counts.slowest_sync_ns),
            counts.stalls,
            ms(counts.stalled_ns),
            self.control_stall.as_secs_f64() * 1e3,
            counts.page_faults,
            at("first overflow", counts.first_miss_ns),
            at("new owner", counts.moved_ns),
        )
    }
}

/// A benchmark run in progress, which sends traffic at a fixed rate and accounts for every packet.
#[derive(Debug)]
pub(crate) struct Trial {
    pps: f64,
    drops_before: Option<BTreeMap<(u8, String), u64>>,
    watch: StallWatch,
}

impl Trial {
    /// Starts the traffic generator at `pps` packets per second. With a rate of 0, the generator
    /// supplies packets as fast as the worker takes them.
    pub(crate) fn start(rig: &mut Rig<impl Source>, system: System, pps: f64) -> Result<Self> {
        let drops_before = (system == System::Cluster).then(|| rig.drops()).transpose()?;
        let watch = StallWatch::start()?;
        rig.trials += 1;
        rig.switch.clear_counts()?;
        rig.switch.set(Setting::IsBare, system as u64)?;
        rig.switch.set(Setting::Killed, 0)?;
        rig.switch.set(Setting::Pps, pps as u64)?;
        rig.switch.set(Setting::Packets, u64::MAX)?;
        rig.switch.set(Setting::Trial, rig.trials)?;
        Ok(Self { pps, drops_before, watch })
    }

    /// Lets the traffic generator send for another `seconds`, or until `is_over` returns `true`.
    /// Returns the packet counters at that moment.
    pub(crate) fn run(
        &self,
        rig: &Rig<impl Source>,
        seconds: f64,
        mut is_over: impl FnMut(&Counts) -> bool,
    ) -> Result<Counts> {
        let end = rig.switch.counts()?.sent + (seconds * self.pps) as u64;
        let limit = Instant::now() + Duration::from_secs_f64(seconds) + STUCK;
        loop {
            check_interrupt()?;
            thread::sleep(LOOK);
            let counts = rig.switch.counts()?;
            if is_over(&counts) || (self.pps > 0.0 && counts.sent >= end) {
                return Ok(counts);
            }
            if Instant::now() > limit {
                return Err(
                    format!("no member receives the traffic\n{}", rig.cluster.log_tail(8)).into()
                );
            }
        }
    }

    /// Stops the traffic generator, waits for the packets that are still queued in members, and
    /// checks the frames sampled from the gateway's output.
    pub(crate) fn finish(self, rig: &Rig<impl Source>) -> Result<Outcome> {
        rig.switch.set(Setting::Packets, 0)?;
        let (mut received, mut since) = (0, Instant::now());
        while since.elapsed() < DRAIN {
            thread::sleep(LOOK);
            let counts = rig.switch.counts()?;
            if counts.received != received {
                (received, since) = (counts.received, Instant::now());
            } else if counts.inside_members() == 0 {
                break;
            }
        }
        let counts = rig.switch.counts()?;
        rig.switch.set(Setting::Trial, 0)?;
        let control_stall = self.watch.longest();
        if counts.misnumbered > 0 || counts.received > counts.sent {
            return Err(format!(
                "packets left twice or with sequence numbers that do not rise: {counts:?}"
            )
            .into());
        }
        rig.traffic().check(&rig.switch.samples(&counts)?)?;
        let mut losses = BTreeMap::<String, u64>::new();
        if let Some(before) = self.drops_before.filter(|_| counts.inside_members() > 0) {
            for (key, packets) in rig.drops()? {
                let earlier = before.get(&key).copied().unwrap_or(0);
                *losses.entry(key.1).or_default() += packets.saturating_sub(earlier);
            }
        }
        // Members also drop a few real frames, such as broadcasts at a standby. The largest counts
        // therefore explain the loss first, and what exceeds it is left out.
        let mut unexplained = counts.inside_members();
        let mut largest_first: Vec<&mut u64> = losses.values_mut().collect();
        largest_first.sort_by(|a, b| b.cmp(a));
        for packets in largest_first {
            *packets = unexplained.min(*packets);
            unexplained -= *packets;
        }
        let own = [
            ("ring_full", counts.missed),
            ("dead_member", counts.unreachable),
            ("unexplained", unexplained),
        ];
        losses.extend(own.map(|(reason, packets)| (reason.to_owned(), packets)));
        losses.retain(|_, packets| *packets > 0);
        Ok(Outcome {
            pps: self.pps,
            counts,
            losses,
            control_stall,
            timeline: rig.switch.timeline(&counts)?,
        })
    }
}

/// A thread that detects stalls of the test machine by measuring how late it wakes, on the CPU of
/// the members' controller threads. Its priority is above that of every Holdfast thread. Only the
/// hypervisor can delay it, or the kernel, which stops all real-time threads if they fill the CPU.
#[derive(Debug)]
struct StallWatch {
    longest_ns: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl StallWatch {
    fn start() -> Result<Self> {
        let (longest_ns, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (longest, stopped) = (Arc::clone(&longest_ns), Arc::clone(&stop));
        let (report, promoted) = std::sync::mpsc::channel();
        let thread = thread::spawn(move || {
            let id = rustix::thread::gettid().as_raw_nonzero().to_string();
            let _ = report.send(run("chrt", &["--fifo", "--pid", "99", &id]));
            let mut last = Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                thread::sleep(WATCH_INTERVAL);
                let previous = std::mem::replace(&mut last, Instant::now());
                let late = (last - previous).saturating_sub(WATCH_INTERVAL);
                longest.fetch_max(late.as_nanos() as u64, Ordering::Relaxed);
            }
        });
        let watch = Self { longest_ns, stop, thread: Some(thread) };
        promoted.recv()??;
        Ok(watch)
    }

    fn longest(&self) -> Duration {
        Duration::from_nanos(self.longest_ns.load(Ordering::Relaxed))
    }
}

impl Drop for StallWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
