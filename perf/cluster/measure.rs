//! The measurements: the search for the zero-loss rate, and the events under load.

use crate::case::{Case, Kind, Load};
use crate::report::spread;
use crate::rig::{EVENT_NAP_NS, Rig, Variant};
use crate::switch::Setting;
use crate::trial::{Outcome, System, Trial};
use crate::{Arguments, Result};
use holdfast_testbed::member::Profile;
use holdfast_testbed::wait::sleep_for;
use std::time::Duration;

/// The traffic rate during a start from idle or a rekey, and the rate during a switchover or a kill
/// of the owner, as fractions of the cluster's own highest rate without packet loss.
pub(crate) const EVENT_LOAD: f64 = 0.7;
pub(crate) const FAILOVER_LOAD: f64 = 0.5;
/// The rate of the probes through one tunnel of an idle cluster, as in the failover benchmark.
const IDLE_PPS: f64 = 1_000.0;
/// The time for which a standalone worker runs at full load to measure its peak packet rate. The
/// search for the highest rate without packet loss starts from that rate.
pub(crate) const SATURATION_NS: u64 = 150_000_000;
/// The factor by which the search for the highest loss-free packet rate starts above the worker's
/// measured peak rate, because the speed of the machine varies.
const HEADROOM: f64 = 1.05;
/// The fraction by which the search for the highest loss-free packet rate lowers the rate after
/// each run that loses packets.
const STEP: f64 = 0.025;
/// The number of runs with packet loss after which the search for the highest loss-free rate lowers
/// the rate in growing steps.
const FINE_STEPS: u32 = 14;
/// The fraction of its starting rate below which the search for the highest loss-free packet rate
/// gives up and reports a rate of 0.
const FLOOR: f64 = 0.01;
/// The maximum number of attempts at a traffic run that a stall of the machine disturbs, at a
/// search for the highest loss-free rate that starts too low, and at a switchover.
const ATTEMPTS: u32 = 4;
/// The factor by which traffic runs with very many tunnels are longer, so that every SA needs the
/// cluster to commit a new range of sequence numbers during the run.
const MANY_TUNNELS_FACTOR: f64 = 3.0;
/// The pause after which the SAs count as idle. A member forgets an SA's packet rate after one
/// second.
const IDLE_TIME: Duration = Duration::from_millis(1_200);
/// The time for which traffic runs before and after a measured event, such as a rekey, in seconds.
const LEAD_S: f64 = 0.3;
const TAIL_S: f64 = 0.5;
/// The time for which the cluster must lose less than 0.1% of the packets to count as recovered
/// from a kill of the owner, in seconds.
const RECOVERED_S: f64 = 0.25;
/// The timeout for recovering from a kill of the owner, and for rekeying all tunnels. It is long
/// because the emulated peers share their CPUs with three members' real-time controller threads.
const EVENT_LIMIT_S: f64 = 90.0;

/// The measurements of one case of the cluster benchmark.
#[derive(Debug, Default)]
pub(crate) struct Finding {
    /// The highest loss-free packet rates of the cluster and of a standalone worker, for each round
    /// of the benchmark.
    pub(crate) rates: Vec<[f64; 2]>,
    /// The results of the cluster's traffic runs: the last run with packet loss in each search for
    /// the highest loss-free rate, or the runs during an event such as a rekey.
    pub(crate) trials: Vec<Outcome>,
    /// The runs to compare `trials` with: kills while the cluster carried only probes, or traffic
    /// without rekeys that lasted as long as that with them.
    pub(crate) controls: Vec<Outcome>,
    /// The mean time that the owner took to commit a proposed Raft entry, unless the owner changed.
    pub(crate) commit_ms: Option<f64>,
    /// The time from the start of the first traffic run until the measured event, such as a rekey,
    /// began.
    pub(crate) event_ms: f64,
    /// The number of traffic runs that were repeated because a stall of the machine may have caused
    /// their packet loss.
    pub(crate) discarded: u32,
    pub(crate) failed_switchovers: u32,
    /// The number of times that the benchmark's machine stalled the packet-processing worker.
    pub(crate) stalls: u64,
    /// The total duration of the benchmark case's traffic runs.
    pub(crate) seconds: f64,
}

/// A runner that measures benchmark cases on one running test cluster.
#[derive(Debug)]
pub(crate) struct Bench<'a> {
    pub(crate) rig: Rig,
    arguments: &'a Arguments,
    /// The cluster's highest loss-free packet rates, by traffic profile and commit time. Events such
    /// as a rekey are measured at a fraction of their median.
    rates: Vec<((Load, u64), f64)>,
    finding: Finding,
}

impl<'a> Bench<'a> {
    pub(crate) fn new(
        arguments: &'a Arguments,
        variant: Variant<'_>,
        profile: Profile,
    ) -> Result<Self> {
        Ok(Self {
            rig: Rig::with_templates(arguments, variant, profile, &[])?,
            arguments,
            rates: Vec::new(),
            finding: Finding::default(),
        })
    }

    pub(crate) fn measure(&mut self, case: Case) -> Result<Finding> {
        self.rig.prepare(case.load, case.commit_us)?;
        let owner = self.rig.settle()?;
        let before = self.rig.commits(owner)?;
        match case.kind {
            Kind::Rate => self.compare_rates(case)?,
            Kind::Kill => self.compare_kills(case)?,
            kind => {
                let share = if kind == Kind::Switchover { FAILOVER_LOAD } else { EVENT_LOAD };
                let pps = share * self.zero_loss_rate(case)?;
                for _ in 0..self.arguments.trials {
                    let outcome = self.undisturbed(|bench| bench.event(kind, pps))?;
                    if kind == Kind::Rekey {
                        let seconds = outcome.counts.elapsed_ns as f64 / 1e9;
                        let control = self.undisturbed(|bench| bench.control(pps, seconds))?;
                        self.finding.controls.push(control);
                    }
                    self.finding.trials.push(outcome);
                }
            }
        }
        if case.kind != Kind::Kill {
            let after = self.rig.commits(owner)?;
            let commits = after[0].saturating_sub(before[0]);
            self.finding.commit_ms =
                (commits > 0).then(|| (after[1] - before[1]) as f64 / commits as f64 / 1e3);
        }
        Ok(std::mem::take(&mut self.finding))
    }

    fn compare_rates(&mut self, case: Case) -> Result {
        for _ in 0..self.arguments.rounds {
            let peak = self.saturation()?;
            let rates = self.search(case.load, peak, [System::Cluster, System::Bare])?;
            self.rates.push(((case.load, case.commit_us), rates[0]));
            self.finding.rates.push(rates);
        }
        Ok(())
    }

    /// Returns the cluster's highest loss-free packet rate with the traffic and the commit time of
    /// `case`. Measures the rate if no earlier benchmark case has done so.
    fn zero_loss_rate(&mut self, case: Case) -> Result<f64> {
        if let Some(mpps) = self.arguments.mpps {
            return Ok(mpps * 1e6);
        }
        let key = (case.load, case.commit_us);
        if self.rates.iter().all(|(other, _)| *other != key) {
            for _ in 0..self.arguments.rounds {
                let peak = self.saturation()?;
                let [rate] = self.search(case.load, peak, [System::Cluster])?;
                self.rates.push((key, rate));
            }
            // The trials of the search are not those of the event.
            self.finding = Finding::default();
        }
        let rates = self.rates.iter().filter(|(other, _)| *other == key).map(|(_, rate)| *rate);
        let [_, median, _] = spread(rates.collect());
        if median == 0.0 {
            return Err("the cluster loses packets at every rate".into());
        }
        Ok(median)
    }

    /// Returns each system's highest packet rate without loss. The systems are measured
    /// alternately, at a rate that drops after each run with loss. This is quicker than a
    /// bisection, because a run ends at its first lost packet. The first rate is just above `peak`.
    pub(crate) fn search<const N: usize>(
        &mut self,
        load: Load,
        peak: f64,
        systems: [System; N],
    ) -> Result<[f64; N]> {
        let seconds = self.arguments.seconds
            * if load.has_many_tunnels() { MANY_TUNNELS_FACTOR } else { 1.0 };
        let mut start = HEADROOM * peak;
        let mut attempts = 1..=ATTEMPTS;
        loop {
            let mut stairs = systems.map(|system| Staircase::new(system, start));
            while stairs.iter().any(|stair| !stair.is_over) {
                for stair in stairs.iter_mut().filter(|stair| !stair.is_over) {
                    let (system, pps) = (stair.system, stair.pps);
                    stair.step(
                        self.undisturbed(|bench| bench.rate_trial(system, pps, seconds))?,
                        start,
                    );
                }
            }
            // A system that passed its first trial might have passed a faster one too.
            if stairs.iter().all(|stair| stair.failures > 0) || attempts.next() == Some(ATTEMPTS) {
                let of_cluster = stairs.iter_mut().filter(|stair| stair.system == System::Cluster);
                self.finding
                    .trials
                    .extend(of_cluster.filter_map(|stair| stair.last_failure.take()));
                return Ok(stairs.map(|stair| stair.pps));
            }
            start *= HEADROOM * HEADROOM;
        }
    }

    /// Returns the peak packet rate of a standalone worker that always receives full bursts. Time
    /// in which the machine did not run the worker is not counted.
    fn saturation(&mut self) -> Result<f64> {
        self.rig.prepare_bare()?;
        let trial = Trial::start(&mut self.rig, System::Bare, 0.0)?;
        // The first packets of each tunnel create its flow.
        let warm = trial.run(&self.rig, 0.0, |counts| counts.elapsed_ns >= SATURATION_NS)?;
        let end = trial
            .run(&self.rig, 0.0, |counts| counts.elapsed_ns >= warm.elapsed_ns + SATURATION_NS)?;
        let lost = trial.finish(&self.rig)?.lost();
        if lost > 0 {
            return Err(format!("the bare worker dropped {lost} packets").into());
        }
        let running_ns =
            (end.elapsed_ns - warm.elapsed_ns).saturating_sub(end.stalled_ns - warm.stalled_ns);
        Ok((end.received - warm.received) as f64 * 1e9 / running_ns.max(1) as f64)
    }

    fn rate_trial(&mut self, system: System, pps: f64, seconds: f64) -> Result<Outcome> {
        if system == System::Bare {
            self.rig.prepare_bare()?;
        }
        let buffers = self.rig.switch.buffers()?;
        let trial = Trial::start(&mut self.rig, system, pps)?;
        trial.run(&self.rig, seconds, |counts| {
            counts.missed > 0 || counts.inside_members() > buffers
        })?;
        let outcome = self.finish(trial, &format!("{system:?}"))?;
        if outcome.counts.inside_members() > 0 {
            // The owner may have lost its lease, and the next trial must not pay for the recovery.
            self.rig.settle()?;
        }
        Ok(outcome)
    }

    fn compare_kills(&mut self, case: Case) -> Result {
        let pps = FAILOVER_LOAD * self.zero_loss_rate(case)?;
        for _ in 0..self.arguments.kills {
            self.rig.switch.set(Setting::Active, 1)?;
            let idle = self.undisturbed(|bench| bench.event(Kind::Kill, IDLE_PPS))?;
            self.rig.switch.set(Setting::Active, case.load.tunnels as u64)?;
            self.finding.controls.push(idle);
            let loaded = self.undisturbed(|bench| bench.event(Kind::Kill, pps))?;
            self.finding.trials.push(loaded);
        }
        Ok(())
    }

    /// Starts and stops the traffic, because what its start loses must not count against an event.
    fn lead_in(&mut self, pps: f64) -> Result {
        let trial = Trial::start(&mut self.rig, System::Cluster, pps)?;
        trial.run(&self.rig, LEAD_S, |_| false)?;
        self.finish(trial, "Lead-in").map(drop)
    }

    /// Runs traffic without an event. A wave of rekeys lasts longer than the trials that found the
    /// rate, so the machine alone may lose packets in that time.
    fn control(&mut self, pps: f64, seconds: f64) -> Result<Outcome> {
        self.rig.settle()?;
        self.lead_in(pps)?;
        let trial = Trial::start(&mut self.rig, System::Cluster, pps)?;
        trial.run(&self.rig, seconds, |_| false)?;
        self.finish(trial, "Control")
    }

    fn event(&mut self, kind: Kind, pps: f64) -> Result<Outcome> {
        self.rig.switch.set(Setting::NapNs, EVENT_NAP_NS)?;
        let owner = self.rig.settle()?;
        if kind == Kind::Idle {
            // Earlier traffic leaves large grants behind. The successor of an idle SA has none.
            sleep_for(IDLE_TIME)?;
            self.rig.switch.set(Setting::WarmUpNs, 0)?;
            self.rig.swarm.rekey_all(Duration::from_secs_f64(EVENT_LIMIT_S))?;
            self.rig.settle()?;
        } else {
            self.lead_in(pps)?;
        }
        let trial = Trial::start(&mut self.rig, System::Cluster, pps)?;
        let lead = trial.run(&self.rig, LEAD_S, |_| false)?;
        if self.finding.trials.is_empty() && kind != Kind::Idle {
            self.finding.event_ms = lead.elapsed_ns as f64 / 1e6;
        }
        match kind {
            Kind::Rate | Kind::Idle => {}
            Kind::Rekey => {
                self.rig.swarm.rekey_all(Duration::from_secs_f64(EVENT_LIMIT_S))?;
            }
            Kind::Switchover => self.switch_over(&trial, owner)?,
            Kind::Kill => {
                self.rig.switch.set(Setting::Killed, owner.into())?;
                self.rig.cluster.kill(owner)?;
                self.run_until_recovered(&trial)?;
                self.rig.cluster.reap(owner)?;
            }
        }
        trial.run(&self.rig, TAIL_S, |_| false)?;
        let outcome = self.finish(trial, kind.name())?;
        if kind == Kind::Kill {
            self.rig.start_member(owner)?;
        }
        self.rig.settle()?;
        Ok(outcome)
    }

    /// Requests a switchover, and retries a few times until the traffic has moved to another
    /// member. Packets lost during failed attempts count in the benchmark's result too.
    fn switch_over(&mut self, trial: &Trial, owner: u8) -> Result {
        for _ in 0..ATTEMPTS {
            let Err(error) = self.rig.cluster.run_cli(owner, &["handover"]) else { break };
            println!("  {}", error.to_string().lines().next().unwrap_or_default());
            self.finding.failed_switchovers += 1;
            if trial.run(&self.rig, TAIL_S, |_| false)?.moved_ns > 0 {
                break;
            }
        }
        Ok(())
    }

    fn run_until_recovered(&self, trial: &Trial) -> Result {
        let mut before = trial.run(&self.rig, EVENT_LIMIT_S, |counts| counts.unreachable > 0)?;
        for _ in 0..(EVENT_LIMIT_S / RECOVERED_S) as u32 {
            let after = trial.run(&self.rig, RECOVERED_S, |_| false)?;
            if after.outstanding().saturating_sub(before.outstanding()) * 1_000
                < after.sent - before.sent
            {
                return Ok(());
            }
            before = after;
        }
        Err(format!("the cluster still loses packets {EVENT_LIMIT_S} s after a kill").into())
    }

    fn finish(&mut self, trial: Trial, name: &str) -> Result<Outcome> {
        let outcome = trial.finish(&self.rig)?;
        self.finding.stalls += outcome.counts.stalls;
        self.finding.seconds += outcome.counts.elapsed_ns as f64 / 1e9;
        if self.arguments.verbose {
            println!("  {name:10} {}", outcome.details());
        }
        Ok(outcome)
    }

    /// Runs the traffic measurement `trial`, and repeats it if a stall of the machine may have
    /// caused its packet loss. The result of the last allowed attempt counts in any case.
    fn undisturbed(&mut self, trial: impl Fn(&mut Self) -> Result<Outcome>) -> Result<Outcome> {
        for _ in 1..ATTEMPTS {
            let outcome = trial(self)?;
            if !outcome.is_disturbed() {
                return Ok(outcome);
            }
            self.finding.discarded += 1;
            if self.arguments.verbose {
                println!("  The machine may have caused that loss, so the trial is repeated.");
            }
        }
        trial(self)
    }
}

/// The state of the search for one system's highest loss-free packet rate, which lowers the rate
/// step by step until no packet is lost.
#[derive(Debug)]
struct Staircase {
    system: System,
    pps: f64,
    is_over: bool,
    failures: u32,
    /// The number of traffic runs that lost packets inside a member rather than in a full receive
    /// ring. Such a run does not end early, so each one after the first doubles the steps by which
    /// the search for the highest loss-free rate lowers the rate.
    drops: u32,
    last_failure: Option<Outcome>,
}

impl Staircase {
    const fn new(system: System, pps: f64) -> Self {
        Self { system, pps, is_over: false, failures: 0, drops: 0, last_failure: None }
    }

    fn step(&mut self, outcome: Outcome, start: f64) {
        if outcome.lost() == 0 {
            self.is_over = true;
            return;
        }
        self.failures += 1;
        self.drops += u32::from(outcome.counts.missed == 0);
        let steps = (1 + self.failures.saturating_sub(FINE_STEPS)) << self.drops.saturating_sub(1);
        self.pps *= (1.0 - STEP * f64::from(steps)).max(0.5);
        self.last_failure = Some(outcome);
        if self.pps < FLOOR * start {
            (self.pps, self.is_over) = (0.0, true);
        }
    }
}
