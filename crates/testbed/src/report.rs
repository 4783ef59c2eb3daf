//! The demo's JSON report, and the guarantees that it checks.

use crate::time::rounded;
use crate::tool::counted;
use crate::wire::RepeatDetails;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The minimum number of bytes that a full run of the failover demo downloads through the tunnel.
pub const DOWNLOAD_MIN_BYTES: u64 = 256 << 20;
/// The number of short HTTP connections through the tunnel that must succeed in the demo.
pub const CONNECTIONS_MIN: u64 = 300;
/// The median failover outage that the demo expects on a shared two-core machine, in milliseconds.
const OUTAGE_EXPECTED_MS: f64 = 150.0;
/// Expected longest stall of the download on a shared two-core machine.
const STALL_EXPECTED_MS: f64 = 1000.0;

/// The results of one run of the failover demo.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Report {
    /// Whether the cluster kept every guarantee that the test run checked.
    pub ok: bool,
    /// The name of the members' timing profile.
    pub profile: String,
    /// The number of cluster members.
    pub members: u8,
    /// The number of targets (backend servers) in the demo.
    pub targets: u8,
    /// The measurements for each time that the owner (active node) was killed.
    pub kills: Vec<Kill>,
    /// The median outage of all failovers in the demo, in milliseconds.
    pub outage_median_ms: f64,
    /// The packet loss and longest reply gap before the demo's first failover, for comparison.
    pub baseline: Baseline,
    /// The result of the demo's HTTP download through the tunnel.
    pub download: Download,
    /// The download results of the demo's additional VPN clients, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<Client>,
    /// The number of the demo's short HTTP connections that each target (backend server) served.
    pub connections_per_target: BTreeMap<String, u64>,
    /// The number of the demo's short HTTP connections through the tunnel that failed.
    pub connections_failed: u64,
    /// IKE_SA_INIT and IKE_AUTH exchanges in the 10 s after each kill, summed over all kills.
    pub ike_negotiations_after_kill: u64,
    /// CREATE_CHILD_SA exchanges that the new owner initiated in the 10 s after each kill, summed
    /// over all kills.
    pub child_renewals_after_kill: u64,
    /// ESP packets on the outside network that reuse an SPI and sequence number.
    pub duplicate_spi_seq: u64,
    /// ESP packets on the outside network that reuse an SPI and IV.
    pub duplicate_spi_iv: u64,
    /// ESP frames that were captured twice from the same sender with identical bytes. These do not
    /// count toward `duplicate_spi_seq` or `duplicate_spi_iv`.
    pub repeated_frames: u64,
    /// Details of the first few ESP packets that repeated a sequence number, an IV or a whole
    /// frame: their times, their senders and the nearby sequence numbers that were never captured.
    pub repeats: Vec<RepeatDetails>,
    /// Packets sent in cleartext on the outside network instead of through the tunnel.
    pub clear_packets_outside: u64,
    /// Packets from targets on the outside network, and replies that bypassed the members.
    pub target_outside_packets: u64,
    /// IKE messages sent by members that did not own the common address.
    pub ike_from_non_owner: u64,
    /// ESP packets sent by members that did not own the common address.
    pub esp_from_non_owner: u64,
    /// ESP packets seen on the outside network.
    pub esp_packets: u64,
    /// The number of frames that the demo's packet captures missed. If this is not 0, the report's
    /// other counters may be too low.
    pub capture_dropped_frames: u64,
    /// The paths of the packet capture files that the demo saved.
    pub pcap: Vec<String>,
    /// The path of the demo's SVG chart.
    pub svg: String,
    /// The CPU, kernel and load of the machine that ran the demo.
    pub machine: Machine,
    /// Each guarantee, with the measured result and whether it held.
    pub promises: Vec<Check>,
    /// Timing expectations, which are reported but never fail the run.
    pub expectations: Vec<Check>,
}

/// The measurements of one failover, which was caused by killing the owner (active node).
#[derive(Debug, Clone, Serialize, Default)]
pub struct Kill {
    /// The time at which the demo killed the owner (active node), in seconds after the first UDP
    /// echo probe.
    pub at_s: f64,
    /// The longest gap between replies to 1 kHz UDP echo probes within 10 s of killing the owner
    /// (active node).
    pub outage_ms: f64,
    /// The owner (active node) before the demo killed a member, according to gratuitous ARP.
    pub owner_before: Option<u8>,
    /// The owner (active node) after the demo killed a member, according to gratuitous ARP.
    pub owner_after: Option<u8>,
    /// The number of the cluster member that the demo killed to cause a failover.
    pub killed: u8,
    /// The number of UDP echo probes that were sent within 10 s of killing the owner (active node).
    pub probes_sent: u64,
    /// The number of UDP echo probes that were sent within 10 s of killing the owner (active node)
    /// and were never answered.
    pub probes_lost: u64,
    /// The longest gap between sent UDP echo probes, which shows stalls of the test machine itself.
    pub longest_send_gap_ms: f64,
    /// The time from killing the owner (active node) to the new owner's first gratuitous ARP on the
    /// outside network.
    pub announced_after_ms: Option<f64>,
    /// The time from killing the owner (active node) to the new owner's first ESP packet on the
    /// outside network.
    pub first_esp_after_ms: Option<f64>,
    /// The longest time for which the HTTP download made no progress during this failover.
    pub longest_stall_ms: f64,
    /// The number of bytes that had been downloaded when the owner (active node) was killed.
    pub download_bytes: u64,
    /// The number of IKE_SA_INIT and IKE_AUTH exchanges within 10 s of killing the owner (active
    /// node).
    pub ike_negotiations: u64,
    /// The number of CREATE_CHILD_SA exchanges that the new owner (active node) initiated within 10
    /// s after the previous owner was killed.
    pub child_renewals: u64,
    /// The time from killing a cluster member until that member had restarted and caught up.
    pub rejoined_after_ms: Option<f64>,
}

/// The UDP echo probe measurements from before the demo's first failover.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Baseline {
    /// The longest gap between replies to UDP echo probes before the demo's first failover.
    pub longest_gap_ms: f64,
    /// The number of UDP echo probes that were sent.
    pub probes_sent: u64,
    /// The number of UDP echo probes that were never answered.
    pub probes_lost: u64,
}

/// The result of one HTTP download through the tunnel in the failover demo.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Download {
    /// The number of bytes that the HTTP download received.
    pub bytes: u64,
    /// Whether the data received in the demo's HTTP download has the correct SHA-256 hash.
    pub sha256_ok: bool,
    /// The number of TCP resets seen on the VPN client's tunnel device, in either direction.
    pub tcp_resets: u64,
    /// The longest time for which the HTTP download made no progress during any failover.
    pub longest_stall_ms: f64,
    /// The duration of the demo's HTTP download, in seconds.
    pub seconds: f64,
    /// The target (backend server) that served the demo's HTTP download.
    pub target: String,
    /// The error that ended the HTTP download early, if any.
    pub failure: Option<String>,
}

/// The download result of one of the demo's additional VPN clients.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Client {
    /// The VPN client's type and authentication method, for the test report.
    pub client: String,
    /// The number of times that the owner (active node) was killed during the client's download.
    pub kills_in_mid_download: usize,
    /// The result of an additional VPN client's HTTP download.
    pub download: Download,
}

/// A description of the machine that took the measurements.
#[derive(Debug, Clone, Serialize, Default)]
pub struct Machine {
    /// The number of CPUs in the machine that took the measurements.
    pub cpus: usize,
    /// The CPU model of the machine that took the measurements.
    pub cpu_model: String,
    /// The Linux kernel release of the machine that took the measurements.
    pub kernel: String,
    /// The machine's one-minute load average at the end of the test run.
    pub load_1min: f64,
}

impl Machine {
    /// Describes the current machine and its CPU load for a test run's report.
    pub fn current() -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let cpu_info = read("/proc/cpuinfo");
        let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name"));
        let model = model.and_then(|rest| rest.split_once(':')).map(|(_, name)| name.trim());
        let load = read("/proc/loadavg");
        let load = load.split_whitespace().next().and_then(|value| value.parse().ok());
        Self {
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            cpu_model: model.unwrap_or("unknown").to_owned(),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load_1min: load.unwrap_or(0.0),
        }
    }
}

/// A guarantee that a test run checks, such as no IV reuse, with the measured result and the
/// verdict.
#[derive(Debug, Clone, Serialize)]
pub struct Check {
    /// The text of the guarantee that the test run checks.
    pub promise: String,
    /// The result that the test run measured, which shows whether the cluster kept the checked
    /// guarantee.
    pub found: String,
    /// Whether the guarantee that this entry of the test report describes held during the test run.
    pub kept: bool,
}

impl Check {
    /// Creates a test report's entry from the text of a guarantee, the measured result and whether
    /// the guarantee held.
    pub fn new(check: impl Into<String>, found: impl Into<String>, kept: bool) -> Self {
        Self { promise: check.into(), found: found.into(), kept }
    }

    /// Creates the check that `what` never occurred. It passes if `found` is 0.
    pub fn zero(what: &str, found: u64) -> Self {
        Self::new(format!("no {what}"), format!("{found} found"), found == 0)
    }

    /// Returns the line that shows a guarantee and its result in a test report. `failure` is the
    /// verdict if the check did not pass.
    pub fn line(&self, failure: &str) -> String {
        let verdict = if self.kept { "PASS" } else { failure };
        format!("  {verdict}  {:<56} {}", self.promise, self.found)
    }
}

impl Report {
    /// Evaluates the demo's measurements, and fills in the derived values as well as the fields
    /// `promises` and `ok`.
    pub fn evaluate_checks(&mut self, expected_kills: usize, expected_bytes: u64) {
        self.outage_median_ms = rounded(median(self.kills.iter().map(|kill| kill.outage_ms)));
        let stalls = self.kills.iter().map(|kill| kill.longest_stall_ms);
        self.download.longest_stall_ms = rounded(stalls.fold(0.0, f64::max));
        self.ike_negotiations_after_kill = self.kills.iter().map(|k| k.ike_negotiations).sum();
        self.child_renewals_after_kill = self.kills.iter().map(|k| k.child_renewals).sum();
        self.promises = self.kill_checks(expected_kills);
        self.promises.extend(self.traffic_checks(expected_bytes));
        self.promises
            .extend(self.clients.iter().map(|client| client.check(expected_bytes, expected_kills)));
        self.promises.extend(self.capture_checks());
        self.expectations = self.timing();
        self.ok = self.promises.iter().all(|check| check.kept);
    }

    /// Returns the demo's last output: the failovers, the checks and the overall result.
    pub fn summary(&self) -> String {
        let mut out = self.failover_table();
        out.push_str("\nChecks\n");
        for check in &self.promises {
            let _ = writeln!(out, "{}", check.line("FAIL"));
        }
        for repeat in &self.repeats {
            let _ = writeln!(out, "  repeated ESP packet: {repeat}");
        }
        out.push_str(
            "\nExpected speed on a shared two-core machine (does not affect the result)\n",
        );
        for expectation in &self.expectations {
            let _ = writeln!(out, "{}", expectation.line("SLOW"));
        }
        let _ = writeln!(out, "\nChart: {}", self.svg);
        for path in &self.pcap {
            let _ = writeln!(out, "Packet capture: {path}");
        }
        let failed = self.promises.iter().filter(|check| !check.kept).count();
        let result = if self.ok {
            format!(
                "PASS. The tunnel and the download survived {}; median outage {:.1} ms.",
                counted(self.kills.len(), "failover"),
                self.outage_median_ms
            )
        } else {
            format!(
                "FAIL. {failed} of {} checks failed. Run with --keep to save the logs and captures.",
                self.promises.len()
            )
        };
        format!("{out}\nResult: {result}\n")
    }

    fn failover_table(&self) -> String {
        let row = |[kill, owner, outage, lost, pause, rekeys]: [&str; 6]| {
            format!("  {kill:>4}  {owner:<14} {outage:>10} {lost:>14} {pause:>15} {rekeys:>16}\n")
        };
        let mut out = "Failovers\n".to_owned();
        out +=
            &row(["kill", "owner", "outage", "probes lost", "download pause", "Child SA rekeys"]);
        for (index, kill) in self.kills.iter().enumerate() {
            let after = kill.owner_after.map_or_else(|| "none".to_owned(), |it| it.to_string());
            out += &row([
                &(index + 1).to_string(),
                &format!("member {} -> {after}", kill.killed),
                &format!("{:.1} ms", kill.outage_ms),
                &format!("{} of {}", kill.probes_lost, kill.probes_sent),
                &format!("{:.0} ms", kill.longest_stall_ms),
                &kill.child_renewals.to_string(),
            ]);
        }
        let _ = writeln!(
            out,
            "\n  The client sends 1000 probes per second through the tunnel. The outage is the longest\n  \
             gap between replies. Before the first kill, the longest gap was {:.1} ms.",
            self.baseline.longest_gap_ms
        );
        out
    }

    fn kill_checks(&self, expected: usize) -> Vec<Check> {
        let survived = self.kills.iter().filter(|kill| kill.is_survived()).count();
        let mid_download = self
            .kills
            .iter()
            .filter(|kill| kill.download_bytes > 0 && kill.download_bytes < self.download.bytes);
        let mid_download = mid_download.count();
        vec![
            Check::new(
                "a standby took over after every kill",
                format!("{survived} of {expected}"),
                survived == expected,
            ),
            Check::new(
                "every kill happened during the download",
                format!("{mid_download} of {expected}"),
                mid_download == expected,
            ),
            Check::zero("reconnect (new IKE SA) after a kill", self.ike_negotiations_after_kill),
            Check::zero("rekey after a kill", self.child_renewals_after_kill),
        ]
    }

    fn traffic_checks(&self, expected_bytes: u64) -> Vec<Check> {
        let served: u64 = self.connections_per_target.values().sum();
        let used = self.connections_per_target.len();
        let Download { bytes, sha256_ok, tcp_resets, failure, .. } = &self.download;
        vec![
            Check::new(
                "the download is complete and correct",
                failure.clone().unwrap_or_else(|| self.download.outcome()),
                *sha256_ok && failure.is_none() && *bytes >= expected_bytes,
            ),
            Check::zero("TCP reset", *tcp_resets),
            Check::new(
                format!("{CONNECTIONS_MIN} new TCP flows succeeded"),
                format!("{served} served, {} failed", self.connections_failed),
                served >= CONNECTIONS_MIN && self.connections_failed == 0,
            ),
            Check::new(
                "the load balancer used every target",
                format!("{used} of {}", self.targets),
                used == usize::from(self.targets),
            ),
        ]
    }

    fn capture_checks(&self) -> Vec<Check> {
        vec![
            Check::zero("ESP sequence number used twice", self.duplicate_spi_seq),
            Check::zero("ESP IV (nonce) used twice", self.duplicate_spi_iv),
            Check::zero("cleartext packet on the outside network", self.clear_packets_outside),
            Check::zero("packet from a target bypassed the tunnel", self.target_outside_packets),
            Check::zero("IKE message sent by a standby", self.ike_from_non_owner),
            Check::zero("frame missed by the packet captures", self.capture_dropped_frames),
        ]
    }

    fn timing(&self) -> Vec<Check> {
        let (outage, stall) = (self.outage_median_ms, self.download.longest_stall_ms);
        vec![
            Check::new(
                format!("median outage below {OUTAGE_EXPECTED_MS} ms"),
                format!("{outage:.1} ms"),
                !self.kills.is_empty() && outage < OUTAGE_EXPECTED_MS,
            ),
            Check::new(
                format!("longest download pause below {STALL_EXPECTED_MS} ms"),
                format!("{stall:.1} ms"),
                stall < STALL_EXPECTED_MS,
            ),
        ]
    }
}

impl Download {
    /// Describes a download's size and whether its checksum was correct.
    fn outcome(&self) -> String {
        let checksum = if self.sha256_ok { "matches" } else { "DOES NOT MATCH" };
        format!("{} MiB, SHA-256 {checksum}", self.bytes >> 20)
    }
}

impl Client {
    /// Checks that an additional VPN client's download survived every failover in the demo.
    fn check(&self, expected_bytes: u64, kills: usize) -> Check {
        let Download { bytes, sha256_ok, tcp_resets, failure, .. } = &self.download;
        let found = failure.clone().unwrap_or_else(|| {
            format!(
                "{}, spanned {} of {}, {}",
                self.download.outcome(),
                self.kills_in_mid_download,
                counted(kills, "kill"),
                counted(tcp_resets, "TCP reset")
            )
        });
        let is_whole = *sha256_ok && failure.is_none() && *bytes >= expected_bytes;
        let kept = is_whole && *tcp_resets == 0 && self.kills_in_mid_download == kills;
        Check::new(format!("{}: the download survived", self.client), found, kept)
    }
}

impl Kill {
    /// Returns whether the failover succeeded: the killed member was the owner, another member
    /// announced the address and sent ESP, and probes were answered.
    pub fn is_survived(&self) -> bool {
        let moved = self.owner_after.is_some_and(|after| after != self.killed);
        self.owner_before == Some(self.killed)
            && moved
            && self.first_esp_after_ms.is_some()
            && self.probes_lost < self.probes_sent
    }
}

/// Returns the median, or 0 if there are no values.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let at = |index: usize| sorted.get(index).copied().unwrap_or(0.0);
    if sorted.len().is_multiple_of(2) {
        (at(middle.saturating_sub(1)) + at(middle)) / 2.0
    } else {
        at(middle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passing_report() -> Report {
        let kill = Kill {
            outage_ms: 40.0,
            owner_before: Some(1),
            owner_after: Some(2),
            killed: 1,
            probes_sent: 10_000,
            probes_lost: 40,
            first_esp_after_ms: Some(38.0),
            longest_stall_ms: 200.0,
            download_bytes: 1 << 20,
            ..Kill::default()
        };
        let connections = (1..=3).map(|n| (format!("target{n}"), 100)).collect();
        Report {
            members: 3,
            targets: 3,
            kills: vec![kill],
            download: Download {
                bytes: DOWNLOAD_MIN_BYTES,
                sha256_ok: true,
                ..Download::default()
            },
            connections_per_target: connections,
            ..Report::default()
        }
    }

    fn broken(mutate: impl FnOnce(&mut Report)) -> Vec<String> {
        let mut report = passing_report();
        mutate(&mut report);
        report.evaluate_checks(1, DOWNLOAD_MIN_BYTES);
        assert_eq!(report.ok, report.promises.iter().all(|check| check.kept));
        report.promises.into_iter().filter(|p| !p.kept).map(|p| p.promise).collect()
    }

    #[test]
    fn demo_report_passes_if_every_guarantee_holds() {
        assert!(broken(|_| ()).is_empty());
    }

    #[test]
    fn each_kind_of_violation_fails_only_its_own_check_in_the_demo_report() {
        type Spoil = fn(&mut Report);
        let flaws: [(Spoil, &str); 9] = [
            (|r| r.kills[0].owner_after = Some(1), "a standby took over after every kill"),
            (|r| r.kills[0].first_esp_after_ms = None, "a standby took over after every kill"),
            (|r| r.kills[0].ike_negotiations = 1, "no reconnect (new IKE SA) after a kill"),
            (|r| r.kills[0].child_renewals = 1, "no rekey after a kill"),
            (|r| r.download.tcp_resets = 1, "no TCP reset"),
            (|r| r.duplicate_spi_iv = 1, "no ESP IV (nonce) used twice"),
            (|r| r.connections_failed = 1, "300 new TCP flows succeeded"),
            (|r| r.capture_dropped_frames = 1, "no frame missed by the packet captures"),
            (|r| r.download.sha256_ok = false, "the download is complete and correct"),
        ];
        for (mutate, promise) in flaws {
            assert_eq!(broken(mutate), [promise]);
        }
    }

    #[test]
    fn demo_fails_unless_every_clients_download_survives_every_failover() {
        let download =
            Download { bytes: DOWNLOAD_MIN_BYTES, sha256_ok: true, ..Download::default() };
        let phone = Client { client: "phone".to_owned(), kills_in_mid_download: 1, download };
        type Spoil = fn(&mut Client);
        let flaws: [Spoil; 4] = [
            |it| it.kills_in_mid_download = 0,
            |it| it.download.tcp_resets = 1,
            |it| it.download.sha256_ok = false,
            |it| it.download.failure = Some("reset".to_owned()),
        ];
        assert!(broken(|r| r.clients = vec![phone.clone()]).is_empty());
        for mutate in flaws {
            let mut mutated = phone.clone();
            mutate(&mut mutated);
            assert_eq!(broken(|r| r.clients = vec![mutated]), ["phone: the download survived"]);
        }
    }

    #[test]
    fn demo_report_fails_if_a_planned_failover_is_missing() {
        assert!(!broken(|r| r.kills.clear()).is_empty());
    }

    #[test]
    fn slow_failover_is_reported_but_does_not_fail_the_demo() {
        let mut report = passing_report();
        report.kills[0].outage_ms = 400.0;
        report.evaluate_checks(1, DOWNLOAD_MIN_BYTES);
        assert!(report.ok);
        assert_eq!(report.expectations.iter().filter(|e| e.kept).count(), 1);
    }

    #[test]
    fn demo_summary_lists_each_failover_and_ends_with_the_result() {
        let mut report = passing_report();
        report.evaluate_checks(1, DOWNLOAD_MIN_BYTES);
        let summary = report.summary();
        for text in ["member 1 -> 2", "40 of 10000", "256 MiB, SHA-256 matches"] {
            assert!(summary.contains(text), "{summary}");
        }
        assert!(summary.ends_with("survived 1 failover; median outage 40.0 ms.\n"), "{summary}");
        report.download.tcp_resets = 1;
        report.evaluate_checks(1, DOWNLOAD_MIN_BYTES);
        let summary = report.summary();
        assert!(summary.contains("FAIL  no TCP reset"), "{summary}");
        assert!(summary.contains("Result: FAIL. 1 of 14 checks failed."), "{summary}");
    }

    #[test]
    fn demo_report_median_handles_odd_even_and_empty_input() {
        assert_eq!(median([3.0, 1.0, 2.0].into_iter()), 2.0);
        assert_eq!(median([4.0, 1.0].into_iter()), 2.5);
        assert_eq!(median([].into_iter()), 0.0);
    }
}
