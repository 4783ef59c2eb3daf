//! Holdfast's part of the failover benchmark: one cluster whose owner is killed repeatedly.

use super::baseline::recover;
use super::phases::{events, split};
use super::results::{Measurement, Results, System};
use crate::error::TestbedError;
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::peer::{Connection, StrongSwan};
use crate::probe::{ProbeLog, Prober};
use crate::swarm::{Swarm, connection_table};
use crate::testbed::{Captures, Testbed, TestbedOptions};
use crate::time::{Timestamp, rounded};
use crate::topology::Size;
use crate::wait::{sleep_for, wait_until};
use crate::wire::OutsideAnalysis;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The timeout for the cluster to become ready, which is slow with many SAs.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before the failover benchmark injects each failure, which lets the effects of its
/// previous action subside.
const QUIET: Duration = Duration::from_millis(600);
/// The measurement window after a failure. The killed member restarts when the window ends.
const WINDOW_MS: u64 = 1_000;
const BEFORE_MS: u64 = 50;
/// The pause between creating SAs and the next failure. SAs created within 13 s before a failover
/// count as active and are rekeyed immediately, whereas this benchmark measures the cost of idle
/// SAs.
const SETTLED: Duration = Duration::from_secs(15);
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

/// The failover benchmark's Holdfast setup: the cluster, its client, the prober, the packet
/// captures, and the idle peers that only hold SAs.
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
}

impl Holdfast {
    pub(crate) fn start(programs: &Programs, profile: Profile) -> Result<Self, TestbedError> {
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members: 3, targets: 1 },
            large_file_bytes: 1 << 10,
            limit_bytes_per_s: 1 << 20,
        })?;
        let options = ClusterOptions {
            programs: programs.clone(),
            profile,
            connection_settings: connection_table(),
        };
        let mut cluster = Cluster::prepare(&testbed, options)?;
        let captures = testbed.start_member_captures()?;
        cluster.start_all(&testbed)?;
        cluster.wait_for_owner(SETTLE_TIMEOUT)?;
        let client = testbed.start_client(&Connection::default())?;
        client.initiate()?;
        let prober = testbed.start_prober()?;
        let swarm = Swarm::join(&testbed.topology)?;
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
        };
        holdfast.cluster.wait_until_ready(SETTLE_TIMEOUT)?;
        Ok(holdfast)
    }

    /// Raises the number of Child SA pairs to `sas`, including the pair of the probing client.
    pub(crate) fn grow_to(&mut self, sas: u32) -> Result<(), TestbedError> {
        let more = sas > self.sas;
        self.swarm.grow_to(sas.saturating_sub(1) as usize)?;
        self.sas = sas;
        self.cluster.wait_until_warm(SETTLE_TIMEOUT)?;
        if more { sleep_for(SETTLED) } else { Ok(()) }
    }

    fn prober(&self) -> Result<&Prober, TestbedError> {
        self.prober.as_ref().ok_or(TestbedError::Interrupted)
    }

    /// Waits until the cluster is ready, pauses for a time that varies by benchmark round, and
    /// returns the owner (active node).
    fn settle(&mut self) -> Result<u8, TestbedError> {
        let owner = self.cluster.wait_until_warm(SETTLE_TIMEOUT)?;
        let phase = Duration::from_millis(self.failures.len() as u64 % PHASES);
        sleep_for(QUIET + phase)?;
        Ok(owner)
    }

    /// Returns the longest gap between probe replies during `time` without any failure.
    pub(crate) fn quiet_gap_ms(&mut self, time: Duration) -> Result<f64, TestbedError> {
        self.settle()?;
        let from = Timestamp::now();
        sleep_for(time)?;
        let log = self.prober()?.log();
        Ok(rounded(log.outage(from, Timestamp::now()).outage_ms))
    }

    /// Kills the owner, waits for recovery, restarts the killed member and returns the outage in
    /// milliseconds. If `guarded` is set, every member has a guardian; otherwise no member does.
    /// `by` is a shell command to use instead of SIGKILL.
    pub(crate) fn kill_owner(
        &mut self,
        guarded: bool,
        by: Option<&str>,
    ) -> Result<f64, TestbedError> {
        self.cluster.set_guardians(&self.testbed, guarded, SETTLE_TIMEOUT)?;
        let owner = self.settle()?;
        let at = match by {
            None => self.cluster.kill(owner)?,
            Some(command) => self.cluster.kill_with(owner, command)?,
        };
        let measured = recover(self.prober()?, at)?;
        self.cluster.reap(owner)?;
        let end = self.end_window(at)?;
        let kind = if guarded { Kind::GuardedKill } else { Kind::Kill };
        self.failures.push(InjectedFailure { kind, sas: self.sas, measured, end });
        self.cluster.start(&self.testbed, owner)?;
        Ok(measured.outage_ms)
    }

    /// Performs a planned switchover to the next member. Returns the outage in milliseconds, and
    /// the error if the switchover was refused. The outage is recorded in either case.
    pub(crate) fn hand_over(&mut self) -> Result<(f64, Option<TestbedError>), TestbedError> {
        let owner = self.settle()?;
        let numbers = self.cluster.numbers();
        let place = numbers.iter().position(|number| *number == owner).unwrap_or(0);
        let next = numbers.get((place + 1) % numbers.len()).copied().unwrap_or(owner);
        let at = Timestamp::now();
        let refused = self.cluster.run_cli(owner, &["handover", "--to", &next.to_string()]).err();
        if refused.is_none() {
            wait_until("the handover", SETTLE_TIMEOUT, || {
                Ok((self.cluster.status(next)?.owner() == Some(next)).then_some(()))
            })?;
        }
        let measured = recover(self.prober()?, at)?;
        let end = self.end_window(at)?;
        self.failures.push(InjectedFailure { kind: Kind::Handover, sas: self.sas, measured, end });
        Ok((measured.outage_ms, refused))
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
