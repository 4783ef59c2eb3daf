//! The results of the failover benchmark: one row per failure and a summary per system, as a table,
//! CSV and JSON.

use super::phases::Phases;
use super::stats::Summary;
use crate::report::Machine;
use crate::time::{Timestamp, rounded};
use crate::tool::counted;
use serde::Serialize;
use std::fmt::{self, Write};

/// A case of the failover benchmark: the system under test and the kind of failure.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// The benchmark case in which Holdfast's owner (active node) is killed.
    HoldfastKill,
    /// The benchmark case in which every Holdfast member has a guardian (crash monitor) and the
    /// owner (active node) is killed.
    HoldfastGuarded,
    /// The benchmark case in which Holdfast runs with its fast `brisk` timing and its owner (active
    /// node) is killed.
    HoldfastBrisk,
    /// The benchmark case in which Holdfast performs a planned switchover.
    HoldfastHandover,
    /// The benchmark case in which the host of keepalived's VRRP master is powered off.
    Keepalived,
    /// strongSwan gateways that share SAs through the `ha` plugin, with the active gateway powered
    /// off.
    StrongswanHa,
    /// strongSwan gateways without shared SAs. The client detects the failure with DPD.
    StrongswanDpd,
}

impl System {
    /// Returns the name of the benchmarked system in the CSV and JSON results.
    pub fn key(&self) -> &'static str {
        match self {
            Self::HoldfastKill => "holdfast_kill",
            Self::HoldfastGuarded => "holdfast_guarded_kill",
            Self::HoldfastBrisk => "holdfast_brisk_kill",
            Self::HoldfastHandover => "holdfast_handover",
            Self::Keepalived => "keepalived",
            Self::StrongswanHa => "strongswan_ha",
            Self::StrongswanDpd => "strongswan_dpd",
        }
    }

    /// Returns the name under which the failover benchmark shows the measured system to readers.
    pub fn title(&self) -> &'static str {
        match self {
            Self::HoldfastKill => "Holdfast, kill -9 of the owner",
            Self::HoldfastGuarded => "Holdfast, kill -9, with guardians",
            Self::HoldfastBrisk => "Holdfast, kill -9, brisk timing",
            Self::HoldfastHandover => "Holdfast, planned switchover",
            Self::Keepalived => "keepalived VRRP, advert 10 ms",
            Self::StrongswanHa => "strongSwan ha plugin, heartbeat 100 ms",
            Self::StrongswanDpd => "strongSwan client, DPD 1 s",
        }
    }

    /// Returns the failover benchmark's note on this system: what survives its failover, and under
    /// which conditions.
    pub fn remark(&self) -> &'static str {
        match self {
            Self::HoldfastKill | Self::HoldfastGuarded | Self::HoldfastBrisk => {
                "tunnels stay up, 3 members"
            }
            Self::HoldfastHandover => "tunnels stay up",
            Self::Keepalived => "moves only an IP address: no IPsec, no quorum",
            Self::StrongswanHa => "grows with prior traffic (3 s here)",
            Self::StrongswanDpd => "reconnects after 2 retries of 0.5 s",
        }
    }
}

/// The outage and packet loss that the failover benchmark measured for one injected failure.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Default)]
pub struct Measurement {
    /// The time at which the failure was injected.
    #[serde(skip)]
    pub at: Timestamp,
    /// The outage in milliseconds: the longest gap between replies to probes that are sent at 1
    /// kHz.
    pub outage_ms: f64,
    /// The number of UDP echo probes that were never answered.
    pub probes_lost: u64,
    /// The longest gap between sent probes, which shows stalls of the machine itself.
    pub longest_send_gap_ms: f64,
    /// Whether traffic recovered from the injected failure on its own within the timeout.
    pub recovered: bool,
    /// The durations of the failover's phases, if the logs and captures show the start and end of
    /// each phase.
    pub parts: Option<Phases>,
    /// The outages of the emulated peers' tunnels, if they carry traffic.
    pub tunnels: Option<TunnelOutages>,
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:8.1} ms", self.outage_ms)?;
        self.tunnels.map_or(Ok(()), |tunnels| write!(f, "; {tunnels}"))
    }
}

/// The distribution of the outage over all active tunnels. A tunnel's outage is the longest gap
/// between its replies, less the interval between its packets.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Default)]
pub struct TunnelOutages {
    /// The median outage, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the outages, in milliseconds.
    pub p99_ms: f64,
    /// The worst outage, in milliseconds.
    pub max_ms: f64,
    /// The number of tunnels that were still silent when the measurement ended.
    pub not_recovered: usize,
    /// The share of one CPU that the emulated peers used during the measurement.
    pub peers_cpu: f64,
    /// The number of packets that all tunnels together lost.
    pub lost: usize,
    /// The 99th percentile of the number of packets that a tunnel lost.
    pub lost_p99: usize,
    /// The longest time without service for probes through idle tunnels, in milliseconds.
    pub probe_gap_ms: f64,
    /// The number of IKE exchanges that the gateway started with the emulated peers.
    pub ike_exchanges: usize,
    /// The number of packets that were captured before a kill and sent again after it.
    pub replayed: usize,
    /// The number of packets that reached the inside network a second time.
    pub delivered_twice: u64,
}

impl TunnelOutages {
    /// Combines several failures: the medians of the times and of the CPU share, the sums of the
    /// counts, and the worst `max_ms` and `lost_p99`.
    fn over(failures: &[Self]) -> Option<Self> {
        let summary = |of: fn(&Self) -> f64| Summary::of(failures.iter().map(of));
        Some(Self {
            p50_ms: summary(|it| it.p50_ms)?.p50_ms,
            p99_ms: summary(|it| it.p99_ms)?.p50_ms,
            max_ms: summary(|it| it.max_ms)?.max_ms,
            not_recovered: failures.iter().map(|it| it.not_recovered).sum(),
            peers_cpu: summary(|it| it.peers_cpu)?.p50_ms,
            lost_p99: failures.iter().map(|it| it.lost_p99).max()?,
            probe_gap_ms: summary(|it| it.probe_gap_ms)?.p50_ms,
            lost: failures.iter().map(|it| it.lost).sum(),
            ike_exchanges: failures.iter().map(|it| it.ike_exchanges).sum(),
            replayed: failures.iter().map(|it| it.replayed).sum(),
            delivered_twice: failures.iter().map(|it| it.delivered_twice).sum(),
        })
    }
}

impl fmt::Display for TunnelOutages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { p50_ms, p99_ms, max_ms, not_recovered, peers_cpu, probe_gap_ms, .. } = *self;
        let Self { lost, lost_p99, ike_exchanges, replayed, delivered_twice, .. } = *self;
        write!(f, "all tunnels: p50 {p50_ms:.0}, p99 {p99_ms:.0}, max {max_ms:.0} ms")?;
        if not_recovered > 0 {
            write!(f, ", {not_recovered} DID NOT RECOVER")?;
        }
        write!(
            f,
            "; lost {lost}, p99 {lost_p99} per tunnel; probe gap {probe_gap_ms:.0} ms; \
             IKE exchanges {ike_exchanges}; replayed {replayed}, delivered twice {delivered_twice}"
        )?;
        write!(f, " (the peers used {:.0}% of a CPU)", peers_cpu * 100.0)
    }
}

/// The result of one failure in the failover benchmark.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Row {
    /// The system (Holdfast, keepalived or strongSwan) whose failover was measured.
    pub system: System,
    /// The number of Child SA pairs; 0 for a system without IPsec.
    pub sas: u32,
    /// The number of this failover among those measured for one system and SA count, starting at 1.
    pub round: usize,
    /// The outage that the failover benchmark measured for one injected failure.
    #[serde(flatten)]
    pub measured: Measurement,
}

/// The summary of all failover measurements of one system with one number of SAs.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Series {
    /// The system (Holdfast, keepalived or strongSwan) whose failovers were measured.
    pub system: System,
    /// The number of Child SA pairs that the system had when its failovers were measured.
    pub sas: u32,
    /// The minimum, percentiles and maximum of the measured failover outages.
    pub outage: Summary,
    /// The number of UDP echo probes that were lost in all measured failovers together.
    pub probes_lost: u64,
    /// The number of measured failovers in which no tunnel lost a packet.
    pub without_loss: usize,
    /// The number of measured failovers after which service did not recover.
    pub not_recovered: usize,
    /// Statistics for each phase of the failover, where known.
    pub parts: Vec<PhaseSummary>,
    /// The outages of the emulated peers' tunnels, if they carry traffic.
    pub tunnels: Option<TunnelOutages>,
    /// The 99th percentile of those outages, divided by the median outage of a cluster with a single
    /// busy tunnel after the same kind of failure, if the run measured both.
    pub p99_ratio: Option<f64>,
}

/// Statistics for the duration of one failover phase, such as failure detection, over many
/// failovers.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PhaseSummary {
    /// The name of the failover phase, such as failure detection.
    pub name: &'static str,
    /// The minimum, percentiles and maximum of the failover phase's duration.
    pub time: Summary,
}

/// The results of one run of the failover benchmark.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Results {
    /// Timing profile of Holdfast's members.
    pub profile: String,
    /// The time at which the failover benchmark ran, in seconds since the Unix epoch.
    pub unix_s: u64,
    /// The CPU, kernel and load of the machine that ran the benchmark.
    pub machine: Machine,
    /// The failover benchmark's baseline: the longest gap between probe replies while no failure is
    /// injected.
    pub quiet_gap_ms: f64,
    /// The failover statistics for each benchmarked system and number of SAs.
    pub series: Vec<Series>,
    /// The cases that the failover benchmark skipped, each with the reason.
    pub skipped: Vec<String>,
    /// The measurement of every injected failure.
    pub rows: Vec<Row>,
}

impl Results {
    /// Adds the measurement of one failover to the benchmark's results.
    pub fn add(&mut self, system: System, sas: u32, measured: Measurement) {
        let before = self.rows.iter().filter(|row| row.system == system && row.sas == sas);
        let round = before.count() + 1;
        self.rows.push(Row { system, sas, round, measured });
    }

    /// Computes the outage statistics for each system and SA count.
    pub fn summarise(&mut self) {
        let mut kinds: Vec<(System, u32)> =
            self.rows.iter().map(|row| (row.system.clone(), row.sas)).collect();
        kinds.sort();
        kinds.dedup();
        self.series =
            kinds.into_iter().filter_map(|(system, sas)| self.series_of(system, sas)).collect();
    }

    fn series_of(&self, system: System, sas: u32) -> Option<Series> {
        let rows = || self.rows.iter().filter(|row| row.system == system && row.sas == sas);
        let measured: Vec<&Measurement> = rows().map(|row| &row.measured).collect();
        let phases: Vec<Phases> = measured.iter().filter_map(|m| m.parts).collect();
        let names = Phases::default().named().map(|(name, _)| name);
        let phase = |(index, name): (usize, &'static str)| {
            let lengths = phases.iter().filter_map(|p| p.named().get(index).map(|(_, ms)| *ms));
            Summary::of(lengths).map(|time| PhaseSummary { name, time })
        };
        let tunnels: Vec<TunnelOutages> = measured.iter().filter_map(|m| m.tunnels).collect();
        let tunnels = TunnelOutages::over(&tunnels);
        let single = self.rows.iter().filter(|row| row.system == system && row.sas == 1);
        let single = Summary::of(single.map(|row| row.measured.outage_ms));
        Some(Series {
            tunnels,
            p99_ratio: tunnels.zip(single).map(|(all, one)| rounded(all.p99_ms / one.p50_ms)),
            outage: Summary::of(measured.iter().map(|m| m.outage_ms))?,
            probes_lost: measured.iter().map(|m| m.probes_lost).sum(),
            without_loss: measured
                .iter()
                .filter(|m| m.probes_lost == 0 && m.tunnels.is_none_or(|it| it.lost == 0))
                .count(),
            not_recovered: measured.iter().filter(|m| !m.recovered).count(),
            parts: names.into_iter().enumerate().filter_map(phase).collect(),
            system,
            sas,
        })
    }

    fn find(&self, system: &System, sas: u32) -> Option<&Series> {
        self.series.iter().find(|series| series.system == *system && series.sas == sas)
    }

    /// Formats the ratios of these outages to the outages of an `earlier` build.
    pub fn ratios_to(&self, earlier: &Self) -> String {
        let mut out = String::from("Median outage against the earlier build\n");
        for ours in &self.series {
            let Some(theirs) = earlier.find(&ours.system, ours.sas) else { continue };
            let (size, title) = (counted(ours.sas, "SA"), ours.system.title());
            let busy = ours.outage.p50_ms / theirs.outage.p50_ms;
            let _ = write!(out, "{size:>11} ({title}): busy tunnel {busy:.2}");
            if let Some((ours, theirs)) = ours.tunnels.zip(theirs.tunnels) {
                let _ = write!(out, ", p99 of all tunnels {:.2}", ours.p99_ms / theirs.p99_ms);
            }
            out.push('\n');
        }
        out
    }

    /// Formats the failover statistics of each system as a table for the terminal.
    pub fn table(&self) -> String {
        let mut out = format!(
            "{:<40} {:>7} {:>4}  {:>8} {:>8} {:>8} {:>8}   lost probes\n",
            "Outage in ms (1000 probes/s)", "SAs", "n", "p50", "p90", "p99", "max"
        );
        for series in &self.series {
            let Summary { count, p50_ms, p90_ms, p99_ms, max_ms, .. } = series.outage;
            let _ = writeln!(
                out,
                "{:<40} {:>7} {count:>4}  {p50_ms:>8.1} {p90_ms:>8.1} {p99_ms:>8.1} {max_ms:>8.1}   \
                 {} (no loss in {} of {count}){}",
                series.system.title(),
                series.sas,
                series.probes_lost,
                series.without_loss,
                if series.not_recovered > 0 { "  SERVICE DID NOT ALWAYS RECOVER" } else { "" },
            );
        }
        if self.series.iter().any(|series| series.tunnels.is_some()) {
            out.push_str("\nOutage of the emulated peers' tunnels, less the packet interval\n");
        }
        for series in &self.series {
            let Some(tunnels) = series.tunnels else { continue };
            let (size, title) = (counted(series.sas, "SA"), series.system.title());
            let ratio = series.p99_ratio.map(|ratio| {
                format!("; p99 is {ratio:.1} times the outage of a single busy tunnel")
            });
            let _ = writeln!(out, "{size:>11} ({title}): {tunnels}{}", ratio.unwrap_or_default());
            if let Some(single) = self.find(&series.system, 1) {
                let [busy, probes] = [series.outage.p50_ms, tunnels.probe_gap_ms]
                    .map(|ms| ms / single.outage.p50_ms);
                let _ = writeln!(
                    out,
                    "{:11} against a single tunnel: busy tunnel {busy:.2}, probe gap {probes:.2}",
                    ""
                );
            }
        }
        out.push_str("\nPhases of a failover in ms (p50 / p99)\n");
        for series in self.series.iter().filter(|series| !series.parts.is_empty()) {
            let phases: Vec<String> = series
                .parts
                .iter()
                .map(|p| format!("{} {:.1} / {:.1}", p.name, p.time.p50_ms, p.time.p99_ms))
                .collect();
            let _ = writeln!(
                out,
                "{:>11} ({}): {}",
                counted(series.sas, "SA"),
                series.system.title(),
                phases.join(", ")
            );
        }
        for skipped in &self.skipped {
            let _ = writeln!(out, "not measured: {skipped}");
        }
        out
    }

    /// Formats the failover measurements as CSV, with one line per injected failure.
    pub fn csv(&self) -> String {
        let names = Phases::default().named().map(|(name, _)| name.replace(' ', "_") + "_ms");
        let mut out = format!(
            "system,sas,round,outage_ms,probes_lost,longest_send_gap_ms,recovered,{},\
             tunnels_p50_ms,tunnels_p99_ms,tunnels_max_ms,peers_cpu,probe_gap_ms,\
             tunnels_lost,tunnels_lost_p99,ike_exchanges,replayed,delivered_twice\n",
            names.join(",")
        );
        for row in &self.rows {
            let m = &row.measured;
            let _ = write!(
                out,
                "{},{},{},{},{},{},{}",
                row.system.key(),
                row.sas,
                row.round,
                m.outage_ms,
                m.probes_lost,
                m.longest_send_gap_ms,
                m.recovered
            );
            let phases =
                m.parts.map(|phases| phases.named().map(|(_, ms)| rounded(ms).to_string()));
            let phases = phases.unwrap_or_default();
            let tunnels = m.tunnels.map(|it| {
                [
                    it.p50_ms,
                    it.p99_ms,
                    it.max_ms,
                    it.peers_cpu,
                    it.probe_gap_ms,
                    it.lost as f64,
                    it.lost_p99 as f64,
                    it.ike_exchanges as f64,
                    it.replayed as f64,
                    it.delivered_twice as f64,
                ]
            });
            let tunnels = tunnels.map(|all| all.map(|it| it.to_string())).unwrap_or_default();
            let _ = writeln!(out, ",{},{}", phases.join(","), tunnels.join(","));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results() -> Results {
        let mut results = Results::default();
        for outage_ms in [40.0, 50.0, 60.0] {
            let phases = Phases { detect_ms: outage_ms - 10.0, ..Phases::default() };
            let measured = Measurement {
                outage_ms,
                recovered: true,
                probes_lost: 3,
                parts: Some(phases),
                ..Measurement::default()
            };
            results.add(System::HoldfastKill, 2, measured);
        }
        let measured =
            Measurement { outage_ms: 2500.0, recovered: false, ..Measurement::default() };
        results.add(System::StrongswanDpd, 2, measured);
        results.summarise();
        results
    }

    #[test]
    fn failover_measurements_are_summarised_by_system_and_number_of_sas() {
        let results = results();
        let [kill, dpd] = results.series.as_slice() else { panic!("{:?}", results.series) };
        assert_eq!((kill.outage.p50_ms, kill.probes_lost, kill.without_loss), (50.0, 9, 0));
        assert_eq!(kill.parts.iter().map(|p| p.time.p50_ms).sum::<f64>(), 40.0);
        assert_eq!((dpd.not_recovered, dpd.parts.len()), (1, 0));
    }

    #[test]
    fn failover_csv_has_one_complete_line_per_measurement() {
        let csv = results().csv();
        let columns = |line: &str| line.split(',').count();
        assert_eq!(csv.lines().count(), 5);
        assert!(csv.lines().all(|line| columns(line) == 22), "{csv}");
        assert!(csv.contains("\nholdfast_kill,2,3,60,3,0,true,50,0,0,0,0,,,,,,,,,,\n"), "{csv}");
    }

    #[test]
    fn outage_of_active_tunnels_is_compared_with_that_of_a_single_busy_tunnel() {
        let mut results = Results::default();
        let single = Measurement { outage_ms: 40.0, ..Measurement::default() };
        results.add(System::HoldfastKill, 1, single);
        for (p99_ms, max_ms) in [(200.0, 3_000.0), (600.0, 600.0), (1_400.0, 1_400.0)] {
            let tunnels = Some(TunnelOutages { p99_ms, max_ms, ..TunnelOutages::default() });
            let measured = Measurement { outage_ms: 90.0, tunnels, ..single };
            results.add(System::HoldfastKill, 1_000, measured);
        }
        results.summarise();
        let [one, many] = results.series.as_slice() else { panic!("{:?}", results.series) };
        assert_eq!((one.p99_ratio, many.p99_ratio), (None, Some(15.0)));
        assert!(results.table().contains("p99 600, max 3000 ms"), "{}", results.table());
    }

    #[test]
    fn failover_table_flags_service_that_did_not_recover() {
        let table = results().table();
        assert!(
            table.contains("SERVICE DID NOT ALWAYS RECOVER") && table.contains("detect 40.0"),
            "{table}"
        );
    }
}
