//! Holdfast's part of the failover benchmark: one cluster whose owner is killed repeatedly.

use super::FailoverOptions;
use super::baseline::recover;
use super::phases::{events, split};
use super::results::{Measurement, Results, System, TunnelOutages};
use super::stats::Summary;
use crate::error::TestbedError;
use crate::member::{Cluster, ClusterOptions, Profile};
use crate::peer::{Connection, StrongSwan};
use crate::probe::{ProbeLog, Prober};
use crate::swarm::activity::{Pattern, SentPacket};
use crate::swarm::{Pace, Population, Swarm, connection_table};
use crate::testbed::{Captures, Testbed, TestbedOptions};
use crate::time::{Timestamp, rounded};
use crate::topology::Size;
use crate::wait::{sleep_for, wait_until};
use crate::wire::OutsideAnalysis;
use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

/// The timeout for the cluster to become ready, which is slow with many SAs.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before the failover benchmark injects each failure, which lets the effects of its
/// previous action subside.
const QUIET: Duration = Duration::from_millis(600);
/// The measurement window after a failure. The killed member restarts when the window has ended
/// and every active tunnel has recovered.
const WINDOW_MS: u64 = 1_000;
const BEFORE_MS: u64 = 50;
/// The pause between creating idle SAs and the next failure. SAs created within 13 s before a
/// failover count as active and are rekeyed immediately.
const SETTLED: Duration = Duration::from_secs(15);
/// The file in which `perf/support/bundles.c` counts the pings that were delivered twice.
const DELIVERIES: &str = "deliveries";
/// The tcpdump filter that leaves out the traffic to the addresses of [`Population::spread`].
const WITHOUT_SWARM: &str = "not (ip and dst net 198.51.100.128/28)";
/// The pace of active peers. Real peers have CPUs of their own, so these do not wait for a member.
const ACTIVE_PACE: Pace = Pace { concurrency: 24, nice: -10 };
/// The size of the members' port rings, as on a NIC. With the default of 512, a short pause of a
/// worker would lose responses in a wave of rekeys.
const RING_FRAMES: usize = 4_096;
/// The number of different pauses, 1 ms apart, that the benchmark makes before it injects a
/// failure. Failures thus occur at every point of the members' heartbeat and timer cycles.
const PHASES: u64 = 13;

/// The record of a failure that the failover benchmark injected, for analysis at the end of the
/// run.
#[derive(Debug, Clone, Copy)]
struct InjectedFailure {
    kind: Kind,
    sas: u32,
    measured: Measurement,
    end: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Kill,
    /// The failure in which the owner (active node) is killed while every member runs a guardian
    /// (crash monitor).
    GuardedKill,
    Handover,
}

/// The time and the counters at the start of a measurement of the active tunnels.
#[derive(Debug, Clone, Copy)]
struct Watch {
    since: Instant,
    at: Timestamp,
    peers_cpu: Duration,
    delivered_twice: u64,
}

/// The failover benchmark's Holdfast setup: the cluster, its client, the prober, the packet
/// captures, and the emulated peers.
#[derive(Debug)]
pub(crate) struct Holdfast {
    // Drop order matters: processes must stop before their namespaces are removed.
    prober: Option<Prober>,
    captures: Option<Captures>,
    _client: StrongSwan,
    swarm: Swarm,
    cluster: Cluster,
    testbed: Testbed,
    profile: Profile,
    failures: Vec<InjectedFailure>,
    sas: u32,
    has_idle_peers: bool,
    burst: u8,
    tunnels_timeout: Duration,
    /// The command that starts a member's daemon.
    launcher: Vec<String>,
}

fn start_member(
    cluster: &mut Cluster,
    testbed: &Testbed,
    launcher: &[String],
    number: u8,
) -> Result<(), TestbedError> {
    let launcher: Vec<&str> = launcher.iter().map(String::as_str).collect();
    cluster.start_wrapped(testbed, number, &launcher)
}

impl Holdfast {
    /// Starts a cluster of `members` whose disk flushes take `flush_ms` longer than the disk needs.
    pub(crate) fn start(
        options: &FailoverOptions,
        profile: Profile,
        members: u8,
        flush_ms: u32,
    ) -> Result<Self, TestbedError> {
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members, targets: 1 },
            large_file_bytes: 1 << 10,
            limit_bytes_per_s: 1 << 20,
        })?;
        let has_idle_peers = options.bundles.is_none();
        let preload = options.bundles.iter().map(|it| format!("LD_PRELOAD={}", it.display()));
        // The daemon's systemd unit sets this too.
        let launcher = ["env", "GLIBC_TUNABLES=glibc.malloc.hugetlb=1"].map(str::to_owned);
        let variables = [
            format!("HOLDFAST_DELIVERIES={}", testbed.memory_path(DELIVERIES).display()),
            format!("HOLDFAST_FLUSH_MS={flush_ms}"),
        ];
        let launcher: Vec<String> = launcher.into_iter().chain(preload).chain(variables).collect();
        let FailoverOptions { burst, refuses_rekeys, tunnels_timeout, .. } = *options;
        let options = ClusterOptions {
            programs: options.programs.clone(),
            profile,
            connection_settings: connection_table(),
        };
        let mut cluster = Cluster::prepare(&testbed, options)?;
        cluster.change_settings(|text| {
            text.replace(",iface=", &format!(",framecnt={RING_FRAMES},iface="))
        })?;
        let captures = testbed.start_filtered_member_captures(WITHOUT_SWARM)?;
        for number in cluster.numbers() {
            start_member(&mut cluster, &testbed, &launcher, number)?;
        }
        cluster.wait_for_owner(SETTLE_TIMEOUT)?;
        let client = testbed.start_client(&Connection::default())?;
        client.initiate()?;
        let prober = testbed.start_prober()?;
        let population =
            Population { is_active: !has_idle_peers, refuses_rekeys, ..Population::spread() };
        let pace = if has_idle_peers { Pace::default() } else { ACTIVE_PACE };
        let swarm = Swarm::join_observed(&testbed.topology, pace, population, |_, _| {})?;
        let mut holdfast = Self {
            prober: Some(prober),
            captures: Some(captures),
            _client: client,
            swarm,
            cluster,
            testbed,
            profile,
            failures: Vec::new(),
            sas: 1,
            has_idle_peers,
            burst,
            tunnels_timeout,
            launcher,
        };
        holdfast.wait_until_warm()?;
        Ok(holdfast)
    }

    /// Waits until the standbys, if there are any, are ready for a failover.
    fn wait_until_warm(&mut self) -> Result<(), TestbedError> {
        if self.cluster.numbers().len() > 1 {
            self.cluster.wait_until_warm(SETTLE_TIMEOUT)?;
        }
        Ok(())
    }

    /// Raises the number of Child SA pairs to `sas`, including the pair of the probing client.
    pub(crate) fn grow_to(&mut self, sas: u32) -> Result<(), TestbedError> {
        let more = sas > self.sas;
        // Traffic would slow the logins down.
        self.swarm.activity().stop();
        self.swarm.grow_to(sas.saturating_sub(1) as usize)?;
        self.sas = sas;
        self.wait_until_warm()?;
        self.swarm.activity().start(Pattern::new(sas, self.burst));
        if more && self.has_idle_peers { sleep_for(SETTLED) } else { Ok(()) }
    }

    fn prober(&self) -> Result<&Prober, TestbedError> {
        self.prober.as_ref().ok_or(TestbedError::Interrupted)
    }

    /// Waits until the cluster is ready, pauses for a time that varies by benchmark round, and
    /// returns the owner (active node).
    fn settle(&mut self) -> Result<u8, TestbedError> {
        // The status lists only the first SAs, and the others may still wait for their rekey.
        let owner =
            wait_until("every tunnel to have one SA that is ready", SETTLE_TIMEOUT, || {
                let owner = self.cluster.wait_until_warm(SETTLE_TIMEOUT)?;
                let is_ready = self.cluster.status(owner)?.has_only_ready_sas(self.sas.into());
                Ok((is_ready || self.has_idle_peers).then_some(owner))
            })?;
        // The retries after the previous failure have left holes in the peers' schedule.
        self.swarm.activity().start(Pattern::new(self.sas, self.burst));
        self.outages_of_tunnels(self.watch_tunnels()?)?;
        let phase = Duration::from_millis(self.failures.len() as u64 % PHASES);
        sleep_for(QUIET + phase)?;
        Ok(owner)
    }

    /// Begins to measure the outage of each active tunnel.
    fn watch_tunnels(&self) -> Result<Watch, TestbedError> {
        self.swarm.activity().restart_measurement();
        Ok(Watch {
            since: Instant::now(),
            at: Timestamp::now(),
            peers_cpu: self.swarm.cpu_time(),
            delivered_twice: self.delivered_twice()?,
        })
    }

    /// Returns the number of pings that the members have delivered a second time.
    fn delivered_twice(&self) -> Result<u64, TestbedError> {
        let (path, mut count) = (self.testbed.memory_path(DELIVERIES), [0; 8]);
        if !self.has_idle_peers {
            let read = fs::File::open(&path).and_then(|mut file| file.read_exact(&mut count));
            read.map_err(|e| TestbedError::file("read", &path, e))?;
        }
        Ok(u64::from_ne_bytes(count))
    }

    /// Waits until every active tunnel has carried traffic since [`Self::watch_tunnels`], and returns
    /// their outages. Returns `None` if no emulated peer sends traffic.
    fn outages_of_tunnels(&self, watch: Watch) -> Result<Option<TunnelOutages>, TestbedError> {
        let silent = wait_until("the active tunnels", Duration::MAX, || {
            let activity = self.swarm.activity();
            let is_over = activity.silent() == 0 && !activity.is_replaying();
            Ok((is_over || watch.since.elapsed() > self.tunnels_timeout)
                .then_some(activity.silent()))
        })?;
        let (activity, now, end) = (self.swarm.activity(), Instant::now(), Timestamp::now());
        let (outages_ms, losses) = (activity.outages_ms(now), activity.losses(now));
        let (probes, ike_exchanges) = (activity.probes(), activity.ike_exchanges());
        drop(activity);
        let cpu = (self.swarm.cpu_time() - watch.peers_cpu).div_duration_f64(now - watch.since);
        let lost = Summary::of(losses.iter().map(|lost| *lost as f64)).unwrap_or_default();
        let delivered_twice = self.delivered_twice()? - watch.delivered_twice;
        Ok(Summary::of(outages_ms).map(|Summary { p50_ms, p99_ms, max_ms, .. }| TunnelOutages {
            p50_ms,
            p99_ms,
            max_ms,
            not_recovered: silent,
            peers_cpu: rounded(cpu),
            lost: losses.iter().sum(),
            lost_p99: lost.p99_ms as usize,
            probe_gap_ms: rounded(probes.without_service(watch.at.minus_ms(BEFORE_MS), end).0),
            ike_exchanges,
            replayed: 0,
            delivered_twice,
        }))
    }

    /// Returns the outages that the active tunnels see without any failure.
    pub(crate) fn quiet_tunnels(&mut self) -> Result<Option<TunnelOutages>, TestbedError> {
        self.settle()?;
        self.outages_of_tunnels(self.watch_tunnels()?)
    }

    /// Waits until all traffic flows again after the failure at `at`, and returns the outages.
    /// Replays the `captured` packets as soon as the busy tunnel works.
    fn recover(
        &self,
        at: Timestamp,
        watch: Watch,
        captured: Vec<SentPacket>,
    ) -> Result<(Measurement, Timestamp), TestbedError> {
        let measured = recover(self.prober()?, at)?;
        let replayed = captured.len();
        self.swarm.activity().replay(captured);
        let end = self.end_window(at)?;
        let tunnels = self.outages_of_tunnels(watch)?.map(|it| TunnelOutages { replayed, ..it });
        let recovered = measured.recovered && tunnels.is_none_or(|it| it.not_recovered == 0);
        Ok((Measurement { tunnels, recovered, ..measured }, end))
    }

    /// Returns the longest gap between probe replies during `time` without any failure.
    pub(crate) fn quiet_gap_ms(&mut self, time: Duration) -> Result<f64, TestbedError> {
        self.settle()?;
        let from = Timestamp::now();
        sleep_for(time)?;
        let log = self.prober()?.log();
        Ok(rounded(log.outage(from, Timestamp::now()).outage_ms))
    }

    /// Returns the round-trip times of the busy tunnel's probes during `time`, if any has a reply.
    pub(crate) fn round_trips(&self, time: Duration) -> Result<Option<Summary>, TestbedError> {
        sleep_for(QUIET)?;
        let from = Timestamp::now();
        sleep_for(time)?;
        let log = self.prober()?.log();
        Ok(Summary::of(log.answers.iter().filter_map(|(number, at)| {
            let sent = log.sent.get(*number as usize).filter(|sent| **sent >= from)?;
            Some(at.ms_since(*sent))
        })))
    }

    /// Kills the owner, waits for recovery, restarts the killed member and returns the outages.
    /// If `guarded` is set, every member has a guardian; otherwise no member does.
    /// `by` is a shell command to use instead of SIGKILL.
    pub(crate) fn kill_owner(
        &mut self,
        guarded: bool,
        by: Option<&str>,
    ) -> Result<Measurement, TestbedError> {
        self.cluster.set_guardians(&self.testbed, guarded, SETTLE_TIMEOUT)?;
        let owner = self.settle()?;
        let watch = self.watch_tunnels()?;
        let at = match by {
            None => self.cluster.kill(owner)?,
            Some(command) => self.cluster.kill_with(owner, command)?,
        };
        let captured = self.swarm.activity().capture();
        let (measured, end) = self.recover(at, watch, captured)?;
        self.cluster.reap(owner)?;
        let kind = if guarded { Kind::GuardedKill } else { Kind::Kill };
        self.failures.push(InjectedFailure { kind, sas: self.sas, measured, end });
        start_member(&mut self.cluster, &self.testbed, &self.launcher, owner)?;
        Ok(measured)
    }

    /// Performs a planned switchover to the next member. Returns the outages, and
    /// the error if the switchover was refused. The outage is recorded in either case.
    pub(crate) fn hand_over(
        &mut self,
    ) -> Result<(Measurement, Option<TestbedError>), TestbedError> {
        let owner = self.settle()?;
        let numbers = self.cluster.numbers();
        let place = numbers.iter().position(|number| *number == owner).unwrap_or(0);
        let next = numbers.get((place + 1) % numbers.len()).copied().unwrap_or(owner);
        let (watch, at) = (self.watch_tunnels()?, Timestamp::now());
        let refused = self.cluster.run_cli(owner, &["handover", "--to", &next.to_string()]).err();
        if refused.is_none() {
            wait_until("the handover", SETTLE_TIMEOUT, || {
                Ok((self.cluster.status(next)?.owner() == Some(next)).then_some(()))
            })?;
        }
        let (measured, end) = self.recover(at, watch, Vec::new())?;
        self.failures.push(InjectedFailure { kind: Kind::Handover, sas: self.sas, measured, end });
        Ok((measured, refused))
    }

    fn end_window(&self, at: Timestamp) -> Result<Timestamp, TestbedError> {
        let end = at.plus_ms(WINDOW_MS).max(Timestamp::now());
        wait_until("the end of the window", SETTLE_TIMEOUT, || {
            Ok((Timestamp::now() >= end).then_some(()))
        })?;
        Ok(end)
    }

    /// Stops the cluster and the captures, and adds the failover measurements to `results`.
    pub(crate) fn finish(mut self, results: &mut Results) -> Result<(), TestbedError> {
        let probes = match self.prober.take() {
            Some(prober) => prober.finish()?,
            None => ProbeLog::default(),
        };
        let wire = match self.captures.take() {
            Some(captures) => OutsideAnalysis::read(&captures.finish()?.outside)?,
            None => OutsideAnalysis::default(),
        };
        let logs: BTreeMap<u8, _> = self
            .cluster
            .numbers()
            .into_iter()
            .map(|number| {
                let text = fs::read_to_string(self.cluster.log(number)).unwrap_or_default();
                (number, events(&text))
            })
            .collect();
        for caused in &self.failures {
            let InjectedFailure { kind, sas, mut measured, end } = *caused;
            let outage = probes.outage(measured.at.minus_ms(BEFORE_MS), end);
            measured.outage_ms = rounded(outage.outage_ms);
            measured.probes_lost = outage.probes_lost;
            measured.longest_send_gap_ms = rounded(outage.longest_send_gap_ms);
            let successor = wire.owner_at(end);
            let log = successor.and_then(|member| logs.get(&member).map(|log| (member, log)));
            let system = match kind {
                Kind::Handover => System::HoldfastHandover,
                Kind::Kill | Kind::GuardedKill => {
                    let killed = match (kind, self.profile) {
                        (Kind::GuardedKill, _) => System::HoldfastGuarded,
                        (_, Profile::Brisk) => System::HoldfastBrisk,
                        _ => System::HoldfastKill,
                    };
                    let phases =
                        |(member, log): (u8, &Vec<_>)| split(measured.at, end, member, log, &wire);
                    measured.parts = log.and_then(phases);
                    killed
                }
            };
            results.add(system, sas, measured);
        }
        Ok(())
    }

    /// Returns the last lines of every member's log.
    pub(crate) fn log_tail(&self) -> String {
        self.cluster.log_tail(12)
    }

    /// Copies the failover benchmark's packet captures and logs to `dir`.
    pub(crate) fn save_files(&self, dir: &Path) -> Result<(), TestbedError> {
        self.testbed.save_files(dir).map(drop)
    }
}
