//! The end-to-end demo: a download through the tunnel while the owner (the active node) is killed.
//!
//! ```text
//!   build -> start members -> client up -> baseline -> download ----------------------> done
//!                                                        |  kill, recover, restart  |
//!                                                        +-------- N times ---------+
//!   -> short connections -> end captures -> analyse -> judge
//! ```
//!
//! If additional clients are enabled, each runs its own download at the same time.

use crate::clients::extra_clients::{ExtraClientConfig, ExtraClients, OFFICE, Observations};
use crate::demo_chart::{ChartData, Lane, svg, terminal};
use crate::error::TestbedError;
use crate::fetch::{Download, DownloadLog, ShortConnections, short_connections};
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::peer::{Connection, StrongSwan};
use crate::probe::{ProbeLog, Prober};
use crate::report::{Baseline, CONNECTIONS_MIN, Client, Kill, Machine, Report};
use crate::testbed::{Captures, FinishedCaptures, Testbed, TestbedOptions};
use crate::time::{Timestamp, rounded};
use crate::tool::counted;
use crate::topology::Size;
use crate::wait::{sleep_for, wait_until};
use crate::wire::{InsideAnalysis, OutsideAnalysis, Sender, tcp_resets};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time for which the demo measures traffic after it kills the owner (active node), in
/// milliseconds.
const AFTER_KILL_MS: u64 = 10_000;
/// The time by which the measurement window starts before the owner is killed, so that the window
/// includes the start of the outage.
const BEFORE_KILL_MS: u64 = 50;
/// The idle time before the failover demo starts its download, used to measure the baseline.
const BASELINE: Duration = Duration::from_secs(3);
/// The time that the demo waits before it restarts the cluster member that it killed.
const RESTART_AFTER: Duration = Duration::from_secs(4);
/// The minimum time between two kills of the owner (active node) in the demo, so that their
/// measurement windows do not overlap.
const BETWEEN_KILLS_MS: u64 = 12_000;
/// The timeout for traffic to resume after the demo kills the owner (active node).
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of probe replies after which traffic counts as recovered.
const RECOVERED_ANSWERS: u64 = 100;
/// The timeout for each step of the demo, except for the recovery of traffic after a kill.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
/// The first output of the demo. It explains the terms that the later lines use.
const INTRODUCTION: &str = "\
Holdfast demo: a download through an IPsec tunnel while the active node is killed

  VPN client ==== IPsec ====> 3 Holdfast members ------> 3 web servers (targets)

One member, the owner, serves the cluster's VIP (the common address). The other two
are standbys. The demo kills the owner with SIGKILL and measures what the client sees.
Everything runs in network namespaces on this machine and is removed at the end.
";

/// Options for the failover demo, which kills the owner (active node) during a download.
#[derive(Debug, Clone)]
pub struct DemoOptions {
    /// The Holdfast binaries under test.
    pub programs: Programs,
    /// The timing profile that sets how fast the cluster members detect failures.
    pub profile: Profile,
    /// The number of times that the owner is killed.
    pub kills: u8,
    /// The size of each VPN client's download in the failover demo, in bytes.
    pub download_bytes: u64,
    /// Whether the demo adds two VPN clients: one with a password and one with a certificate.
    pub clients: bool,
    /// Whether to save the demo's packet captures and logs.
    pub keep: bool,
    /// The output directory for the demo's chart and for any saved packet captures and logs.
    pub output: PathBuf,
}

impl DemoOptions {
    fn download_s(&self) -> u64 {
        let parts = u64::from(self.kills) + 1;
        parts * (BETWEEN_KILLS_MS / 1000 + 7)
    }
}

/// An entry in the timeline that the failover demo prints.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Event {
    at: Timestamp,
    text: String,
    /// Whether the time of this event in the demo's timeline comes from a packet capture. Other
    /// events are noticed by polling, and therefore late.
    is_captured: bool,
}

/// A receiver for the progress messages that a long test run prints.
pub trait Progress {
    /// Reports one line about the progress of a test run.
    fn report_line(&mut self, line: &str);
}

impl<F: FnMut(&str)> Progress for F {
    fn report_line(&mut self, line: &str) {
        self(line);
    }
}

/// The raw observations of a run of the failover demo, before analysis.
struct Observed {
    download: DownloadLog,
    others: Vec<Observations>,
    probes: ProbeLog,
    kills: Vec<(Timestamp, Kill)>,
    connections: ShortConnections,
    captures: FinishedCaptures,
    events: Vec<Event>,
}

/// Runs the demo and removes everything that it created.
///
/// # Errors
/// Fails if the testbed fails or Holdfast does not start. Violated guarantees are not errors; they
/// are listed in the report.
pub fn run(options: &DemoOptions, progress: &mut dyn Progress) -> Result<Report, TestbedError> {
    progress.report_line(INTRODUCTION);
    let mut stage = DemoRun::start(options, progress)?;
    let result = stage.run();
    if result.is_err() {
        let words = stage.cluster.log_tail(12);
        stage
            .progress
            .report_line(&format!("The demo failed. Last log lines of the members:\n{words}"));
        // Stop the captures cleanly, so that the saved files of a failed run are readable.
        let _ = stage.captures.take().map(Captures::finish);
    }
    let kept = if options.keep { stage.save_files() } else { Ok(Vec::new()) };
    let observed = result?;
    let expected = stage.testbed.content.sha256.clone();
    let mut report = analyse(options, &observed, &expected, stage.progress)?;
    report.pcap = kept?;
    Ok(report)
}

struct DemoRun<'a> {
    // Drop order matters: processes must stop before their namespaces are removed.
    captures: Option<Captures>,
    client: StrongSwan,
    extra_clients: Option<ExtraClients>,
    cluster: Cluster,
    testbed: Testbed,
    options: &'a DemoOptions,
    progress: &'a mut dyn Progress,
    events: Vec<Event>,
    start: Timestamp,
}

impl<'a> DemoRun<'a> {
    fn start(
        options: &'a DemoOptions,
        progress: &'a mut dyn Progress,
    ) -> Result<Self, TestbedError> {
        let start = Timestamp::now();
        let bytes = options.download_bytes;
        progress.report_line("Creating the network and the web servers ...");
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members: 3, targets: 3 },
            large_file_bytes: bytes,
            limit_bytes_per_s: bytes / options.download_s(),
        })?;
        let extra_config =
            options.clients.then(|| ExtraClientConfig::write(&testbed)).transpose()?;
        let cluster_options = ClusterOptions {
            programs: options.programs.clone(),
            profile: options.profile,
            connection_settings: extra_config
                .as_ref()
                .map(ExtraClientConfig::connections)
                .unwrap_or_default(),
        };
        let mut cluster = Cluster::prepare(&testbed, cluster_options)?;
        if let Some(extra_config) = &extra_config {
            extra_config.apply(&cluster)?;
        }
        let captures = Some(testbed.start_captures()?);
        progress.report_line(&format!(
            "Starting 3 members and their guardians (crash monitors), {} timing profile ...",
            options.profile.name()
        ));
        cluster.start_all(&testbed)?;
        let owner = cluster.wait_for_owner(SETTLE_TIMEOUT)?;
        progress.report_line(&format!("Member {owner} is the owner.\n"));
        cluster.set_guardians(&testbed, true, SETTLE_TIMEOUT)?;
        let client = testbed.start_client(&Connection::default())?;
        let extra_clients = extra_config.map(|it| ExtraClients::join(&testbed, &it)).transpose()?;
        let events = Vec::new();
        Ok(Self {
            captures,
            client,
            extra_clients,
            cluster,
            testbed,
            options,
            progress,
            events,
            start,
        })
    }

    fn report_line(&mut self, text: &str) {
        self.report_at(Timestamp::now(), text);
    }

    fn report_at(&mut self, at: Timestamp, text: &str) {
        self.progress.report_line(&format!("{:7.2} s  {text}", at.s_since(self.start)));
        self.events.push(Event { at, text: text.to_owned(), is_captured: false });
    }

    fn run(&mut self) -> Result<Observed, TestbedError> {
        self.client.initiate()?;
        if let Some(captures) = &mut self.captures {
            self.testbed.start_tunnel_capture(captures)?;
        }
        self.report_line("tunnel established: strongSwan client, default proposals, ESP in UDP");
        let mut extra_clients = self.extra_clients.take().unwrap_or_default();
        extra_clients.connect(&self.testbed)?;
        extra_clients
            .display_names()
            .for_each(|called| self.report_line(&format!("tunnel established: {called}")));
        let prober = self.testbed.start_prober()?;
        sleep_for(BASELINE)?;
        let download = self.testbed.start_download()?;
        extra_clients.start_downloads()?;
        let mib = self.testbed.content.bytes >> 20;
        self.report_line(&format!("download of {mib} MiB through the tunnel started"));
        let mut kills = Vec::new();
        for number in 1..=self.options.kills {
            self.wait_for_kill_point(number, &download)?;
            let last = number == self.options.kills;
            kills.push(self.kill(&prober, &download, last)?);
        }
        self.report_line("waiting for the download to finish");
        let limit = Duration::from_secs(self.options.download_s() + 60);
        wait_until("the end of the download", limit, || {
            Ok((download.is_done() && extra_clients.are_done()).then_some(()))
        })?;
        let download = download.finish()?;
        let last_kill = kills.last().map_or(self.start, |(at, _)| *at);
        wait_until("the end of the last kill's window", RECOVERY_TIMEOUT, || {
            Ok((Timestamp::now() > last_kill.plus_ms(AFTER_KILL_MS)).then_some(()))
        })?;
        self.report_line(&format!(
            "download ended: {} of {mib} MiB received",
            download.bytes() >> 20
        ));
        let connections = self.open_short_connections()?;
        let probes = prober.finish()?;
        let captures = self.captures.take().ok_or(TestbedError::Interrupted)?;
        let mut wires = captures.finish()?;
        let others = extra_clients.finish(&mut wires)?;
        let events = std::mem::take(&mut self.events);
        Ok(Observed { download, others, probes, kills, connections, captures: wires, events })
    }

    fn open_short_connections(&mut self) -> Result<ShortConnections, TestbedError> {
        let count = CONNECTIONS_MIN;
        let short = u32::try_from(count).unwrap_or(u32::MAX);
        let connections = short_connections(&self.testbed.topology.client, short)?;
        let shares: Vec<String> = connections
            .per_target
            .iter()
            .map(|(target, served)| format!("{served} to {target}"))
            .collect();
        self.report_line(&format!(
            "load balancing of {count} new TCP flows: {}",
            shares.join(", ")
        ));
        if let Some(failure) = connections.failures.first() {
            let failed = connections.failures.len();
            self.report_line(&format!(
                "{} failed; first error: {failure}",
                counted(failed, "TCP flow")
            ));
        }
        Ok(connections)
    }

    /// Waits until the demo's download has progressed far enough to kill the owner (active node)
    /// for failover `number`.
    fn wait_for_kill_point(&mut self, number: u8, download: &Download) -> Result<(), TestbedError> {
        let turns = u64::from(self.options.kills) + 1;
        let due = self.testbed.content.bytes / turns * u64::from(number);
        let limit = Duration::from_secs(self.options.download_s() + 60);
        wait_until("the download to get on", limit, || {
            Ok((download.bytes() >= due || download.is_done()).then_some(()))
        })
    }

    fn kill(
        &mut self,
        prober: &Prober,
        download: &Download,
        is_last: bool,
    ) -> Result<(Timestamp, Kill), TestbedError> {
        let owner = self.cluster.wait_until_ready(SETTLE_TIMEOUT)?;
        // The guardian of a new owner may still be connecting.
        self.cluster.set_guardians(&self.testbed, true, SETTLE_TIMEOUT)?;
        let download_bytes = download.bytes();
        let at = self.cluster.kill(owner)?;
        let mib = download_bytes >> 20;
        self.report_at(
            at,
            &format!("KILLED the owner, member {owner}, {mib} MiB into the download"),
        );
        let answered = prober.answered();
        let recovered = wait_until("answers after the kill", RECOVERY_TIMEOUT, || {
            Ok((prober.answered() > answered + RECOVERED_ANSWERS).then_some(()))
        });
        self.cluster.reap(owner)?;
        match recovered {
            Ok(()) => {}
            Err(TestbedError::Timeout { waited_ms, .. }) => {
                self.report_line(&format!("traffic did not resume within {waited_ms} ms"));
            }
            Err(other) => return Err(other),
        }
        let mut kill = Kill { killed: owner, download_bytes, ..Kill::default() };
        let new = self.cluster.wait_for_owner(SETTLE_TIMEOUT)?;
        self.report_line(&format!("member {new} has taken over as the owner"));
        sleep_for(RESTART_AFTER)?;
        self.cluster.start(&self.testbed, owner)?;
        self.report_line(&format!("member {owner} restarted"));
        self.cluster.wait_until_ready(SETTLE_TIMEOUT)?;
        kill.rejoined_after_ms = Some(rounded(Timestamp::now().ms_since(at)));
        self.report_line(&format!(
            "member {owner} is in sync; the cluster is ready for the next failover"
        ));
        if !is_last {
            wait_until("the end of the kill's window", SETTLE_TIMEOUT, || {
                Ok((Timestamp::now() > at.plus_ms(BETWEEN_KILLS_MS)).then_some(()))
            })?;
        }
        Ok((at, kill))
    }

    /// Copies the demo's packet captures and logs to the output directory, and returns the paths of
    /// the captures.
    fn save_files(&self) -> Result<Vec<String>, TestbedError> {
        self.testbed.save_files(&self.options.output)
    }
}

fn analyse(
    options: &DemoOptions,
    observed: &Observed,
    expected_sha256: &str,
    progress: &mut dyn Progress,
) -> Result<Report, TestbedError> {
    progress.report_line("\nAnalysing the packet captures ...");
    let outside = OutsideAnalysis::read(&observed.captures.outside)?;
    let inside = InsideAnalysis::read(&observed.captures.inside, 3)?;
    let first_probe = observed.probes.sent.first().copied().unwrap_or_default();
    let kills = evaluate_kills(observed, &outside, first_probe);
    let mut report = Report {
        profile: options.profile.name().to_owned(),
        members: 3,
        targets: 3,
        kills: kills.iter().map(|(_, kill)| kill.clone()).collect(),
        baseline: baseline(observed, first_probe),
        download: evaluate_download(
            &observed.download,
            observed.captures.tunnel.as_ref().map_or(Ok(0), tcp_resets)?,
            expected_sha256,
        ),
        clients: evaluate_extra_clients(observed, expected_sha256),
        connections_per_target: observed.connections.per_target.clone(),
        connections_failed: observed.connections.failures.len() as u64,
        duplicate_spi_seq: outside.repeats.duplicate_numbers,
        duplicate_spi_iv: outside.repeats.duplicate_ivs,
        repeated_frames: outside.repeats.repeated_frames,
        repeats: outside.repeats.details(first_probe),
        clear_packets_outside: outside.clear_packets,
        target_outside_packets: outside.target_packets + inside.replies_bypassing_members,
        ike_from_non_owner: outside.ike_from_non_owner(),
        esp_from_non_owner: outside.esp_from_non_owner(),
        esp_packets: outside.esp_of_client
            + outside.esp_of_member.values().map(|times| times.len() as u64).sum::<u64>(),
        capture_dropped_frames: observed.captures.dropped_frames(),
        machine: Machine::current(),
        ..Report::default()
    };
    report.evaluate_checks(usize::from(options.kills), options.download_bytes);
    print_timeline(observed, &outside, &kills, progress);
    report.svg = draw(options, observed, &outside, &kills, &report, progress)?;
    Ok(report)
}

fn evaluate_kills(
    observed: &Observed,
    wire: &OutsideAnalysis,
    first_probe: Timestamp,
) -> Vec<(Timestamp, Kill)> {
    let judged = observed.kills.iter().map(|(at, kill)| {
        let (from, to) = (at.minus_ms(BEFORE_KILL_MS), at.plus_ms(AFTER_KILL_MS));
        let outage = observed.probes.outage(from, to);
        let owner_after = wire.owner_at(to);
        let changes = wire.ownership();
        let announced = changes.iter().find(|c| c.at > *at && Some(c.member) == owner_after);
        let first_esp = owner_after.and_then(|member| wire.first_esp_after(member, *at));
        let kill = Kill {
            at_s: rounded(at.s_since(first_probe)),
            outage_ms: rounded(outage.outage_ms),
            owner_before: wire.owner_at(*at),
            owner_after,
            probes_sent: outage.probes_sent,
            probes_lost: outage.probes_lost,
            longest_send_gap_ms: rounded(outage.longest_send_gap_ms),
            announced_after_ms: announced.map(|change| rounded(change.at.ms_since(*at))),
            first_esp_after_ms: first_esp.map(|first| rounded(first.ms_since(*at))),
            longest_stall_ms: rounded(observed.download.longest_stall_ms(from, to)),
            ike_negotiations: wire.negotiations(*at, to),
            child_renewals: owner_after.map_or(0, |member| wire.rekeys_by(member, *at, to)),
            ..kill.clone()
        };
        (*at, kill)
    });
    judged.collect()
}

fn baseline(observed: &Observed, first_probe: Timestamp) -> Baseline {
    // Exclude the first probes from the baseline, because they wait for neighbour resolution.
    let from = first_probe.plus_ms(500);
    let to = observed.kills.first().map_or(from, |(at, _)| at.minus_ms(BEFORE_KILL_MS));
    let quiet = observed.probes.outage(from, to);
    Baseline {
        longest_gap_ms: rounded(quiet.outage_ms),
        probes_sent: quiet.probes_sent,
        probes_lost: quiet.probes_lost,
    }
}

fn evaluate_download(
    log: &DownloadLog,
    tcp_resets: u64,
    expected_sha256: &str,
) -> crate::report::Download {
    let begin = log.progress.first().map_or(Timestamp::default(), |&(at, _)| at);
    let end = log.progress.last().map_or(begin, |&(at, _)| at);
    crate::report::Download {
        bytes: log.bytes(),
        sha256_ok: log.sha256 == expected_sha256,
        tcp_resets,
        seconds: rounded(end.s_since(begin)),
        target: log.target.clone(),
        failure: log.failure.clone(),
        longest_stall_ms: 0.0,
    }
}

/// Evaluates the HTTP downloads of the demo's additional VPN clients for the report.
fn evaluate_extra_clients(observed: &Observed, expected_sha256: &str) -> Vec<Client> {
    let judge = |seen: &Observations| {
        let log = &seen.download;
        let is_within = |at: Timestamp| (1..log.bytes()).contains(&log.bytes_at(at));
        let stall = |at: Timestamp| {
            log.longest_stall_ms(at.minus_ms(BEFORE_KILL_MS), at.plus_ms(AFTER_KILL_MS))
        };
        let kills = || observed.kills.iter().map(|(at, _)| *at);
        let mut download = evaluate_download(log, seen.tcp_resets, expected_sha256);
        download.longest_stall_ms = rounded(kills().map(stall).fold(0.0, f64::max));
        Client {
            client: seen.display_name.to_owned(),
            kills_in_mid_download: kills().filter(|at| is_within(*at)).count(),
            download,
        }
    };
    observed.others.iter().map(judge).collect()
}

/// Prints a timeline that merges the demo's actions with events from the packet captures.
fn print_timeline(
    observed: &Observed,
    wire: &OutsideAnalysis,
    kills: &[(Timestamp, Kill)],
    progress: &mut dyn Progress,
) {
    let mut events = observed.events.clone();
    for change in wire.ownership() {
        let text =
            format!("member {} announces the common address (gratuitous ARP)", change.member);
        events.push(Event { at: change.at, text, is_captured: true });
    }
    for message in wire.ike.iter().filter(|message| !message.header.response) {
        let sender = match message.sender {
            Sender::Client => "client".to_owned(),
            Sender::Member(number) => format!("member {number}"),
            Sender::Target(number) => format!("target {number}"),
        };
        let text = format!("{sender} sends IKEv2 request {}", message.header.exchange_name());
        events.push(Event { at: message.at, text, is_captured: true });
    }
    for (at, kill) in kills {
        if let (Some(after), Some(ms)) = (kill.owner_after, kill.first_esp_after_ms) {
            let text = format!("member {after} sends its first ESP packet");
            events.push(Event { at: Timestamp(at.0 + (ms * 1e6) as u64), text, is_captured: true });
        }
    }
    events.sort_by_key(|event| event.at);
    let start = observed.probes.sent.first().copied().unwrap_or_default();
    progress.report_line(
        "\nTimeline (0 s = first probe through the tunnel; * = seen in the packet captures)\n",
    );
    progress.report_line(&format!("{:>11}  {:>10}    event", "time", "after kill"));
    for Event { at, text, is_captured } in events {
        let kill = kills.iter().rev().find(|(killed_at, _)| *killed_at < at);
        let after_kill = kill
            .map(|(killed_at, _)| at.ms_since(*killed_at))
            .filter(|ms| is_captured && *ms < 1000.0)
            .map_or(String::new(), |ms| format!("+{ms:.1} ms"));
        let mark = if is_captured { '*' } else { ' ' };
        progress
            .report_line(&format!("{:9.3} s  {after_kill:>10}  {mark} {text}", at.s_since(start)));
    }
}

fn draw(
    options: &DemoOptions,
    observed: &Observed,
    wire: &OutsideAnalysis,
    kills: &[(Timestamp, Kill)],
    report: &Report,
    progress: &mut dyn Progress,
) -> Result<String, TestbedError> {
    let ownership = wire.ownership();
    let others =
        observed.others.iter().map(|it| Lane { display_name: it.display_name, log: &it.download });
    let first = Lane { display_name: OFFICE, log: &observed.download };
    let lanes: Vec<Lane<'_>> = std::iter::once(first).chain(others).collect();
    let chart = ChartData {
        start: observed.probes.sent.first().copied().unwrap_or_default(),
        end: observed.probes.sent.last().copied().unwrap_or_default(),
        lanes: &lanes,
        probes: &observed.probes,
        ownership: &ownership,
        kills,
    };
    progress.report_line(&format!("\n{}", terminal(&chart)));
    let machine = &report.machine;
    let subtitle = format!(
        "Median outage {:.1} ms. Measured with the {} timing profile on {} x {}, Linux {}",
        report.outage_median_ms, report.profile, machine.cpus, machine.cpu_model, machine.kernel
    );
    let title = match (lanes.len() > 1, report.ok) {
        (false, true) => {
            "The active node is killed: the IPsec tunnel stays up and the download continues"
        }
        (false, false) => "The active node is killed during a download: some checks failed",
        (true, true) => "The active node is killed: three kinds of VPN client stay connected",
        (true, false) => {
            "The active node is killed under three kinds of VPN client: some checks failed"
        }
    };
    let path = options.output.join("holdfast-demo.svg");
    write_file(&path, &svg(&chart, title, &subtitle))?;
    Ok(path.display().to_string())
}

fn write_file(path: &Path, text: &str) -> Result<(), TestbedError> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(|e| TestbedError::file("create", dir, e))?;
    }
    fs::write(path, text).map_err(|e| TestbedError::file("write", path, e))
}
