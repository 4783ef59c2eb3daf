//! Loads a cluster with a packet generator on one machine, and measures packet loss through the
//! tunnel, with and without a failover.
//!
//! ```text
//!   answers:   generator -> router === inside ===> owner ==(ESP)==> client: counted
//!   requests:  generator -> client ==(ESP)==> owner === inside ===> targets: counted
//! ```
//!
//! Meanwhile the [`Prober`] sends one probe per millisecond through the tunnel. The longest gap
//! between its replies is the outage.

mod count;
mod traffic;

use crate::capture::read_frames;
use crate::error::TestbedError;
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::namespace::Namespace;
use crate::peer::{Connection, StrongSwan};
use crate::probe::Prober;
use crate::testbed::{Testbed, TestbedOptions};
use crate::time::{Timestamp, rounded};
use crate::topology::{INSIDE, Size};
use crate::wait::{sleep_for, wait_until};
use count::{CountPoint, packet_count, start_counting};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use traffic::{Generator, pace, prepare_host};

/// The timeout for each step of setting up and running the test cluster.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The number of probe replies after which traffic counts as recovered.
const RECOVERED_ANSWERS: u64 = 100;
/// The time without arriving packets after which the load test assumes that none are still in
/// flight.
const SILENCE: Duration = Duration::from_millis(300);
/// The address of the inside host that sends the load test's generated traffic towards the VPN
/// client, in place of the targets (backend servers).
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
const ROUTER_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x01, 0x50, 0x02];
/// The UDP port of the service in the load test's generated packets: 9, the discard port.
const SERVICE_PORT: u16 = 9;

/// The direction of the generated traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadDirection {
    /// Traffic from the targets to the client, which the gateway encrypts.
    Answers,
    /// Traffic from the client to the service, which the gateway decrypts and balances across the
    /// targets.
    Requests,
}

impl LoadDirection {
    /// Returns the name of the traffic direction in the load test's reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Answers => "answers",
            Self::Requests => "requests",
        }
    }
}

/// The parameters of one load test.
#[derive(Debug, Clone)]
pub struct Load {
    /// The direction of the generated traffic through the tunnel.
    pub direction: LoadDirection,
    /// A capture file with the frames to send in a loop.
    pub frames: PathBuf,
    /// The approximate rate at which the load test generates traffic, in packets per second.
    pub packets_per_s: u64,
    /// The duration of the load test's traffic. If the owner (active node) is killed, the traffic
    /// runs this long both before the kill and after recovery.
    pub time: Duration,
    /// Whether the owner (active node) is killed during the load test.
    pub kill_owner: bool,
}

/// The result of one load test.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    /// The direction of the generated traffic through the tunnel.
    pub sent: LoadDirection,
    /// Whether the owner was killed during the test.
    pub owner_killed: bool,
    /// The measured rate of packets sent towards the tunnel.
    pub packets_per_s: f64,
    /// Packets sent towards the tunnel.
    pub packets_sent: u64,
    /// Packets received from the tunnel.
    pub packets_received: u64,
    /// The number of packets that the load test sent but that never came out of the tunnel.
    pub packets_lost: u64,
    /// Lost packets as a percentage of sent packets.
    pub loss_percent: f64,
    /// The number of the load test's packets that each receiving host got.
    pub packets_per_receiver: BTreeMap<String, u64>,
    /// The longest gap between replies to UDP echo probes during the load test, in milliseconds.
    pub longest_gap_ms: f64,
    /// The drop counters that the members reported for the test. A killed member's counters are
    /// missing.
    pub drop_reasons: BTreeMap<String, u64>,
}

/// The load test's setup: a cluster, a VPN client with a tunnel, and hosts for the packet
/// generator.
#[derive(Debug)]
pub struct Lab {
    // Drop order matters: processes must stop before their namespaces are removed.
    _client: StrongSwan,
    cluster: Cluster,
    router: Namespace,
    testbed: Testbed,
}

impl Lab {
    /// Builds the load test's cluster and hosts, and establishes the VPN client's tunnel.
    ///
    /// # Errors
    /// Fails if the testbed fails or Holdfast does not start.
    pub fn build(programs: &Programs, profile: Profile) -> Result<Self, TestbedError> {
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members: 3, targets: 3 },
            large_file_bytes: 1 << 20,
            limit_bytes_per_s: 1 << 20,
        })?;
        let connection_settings = String::new();
        let options = ClusterOptions { programs: programs.clone(), profile, connection_settings };
        let mut cluster = Cluster::prepare(&testbed, options)?;
        cluster.start_all(&testbed)?;
        let router = testbed.topology.join_inside("router", ROUTER, ROUTER_MAC)?;
        router.ip_batch(&format!("route add 10.77.0.0/16 via {INSIDE}\n"))?;
        cluster.wait_for_owner(TIMEOUT)?;
        let client = testbed.start_client(&Connection::default())?;
        client.initiate()?;
        let lab = Self { _client: client, cluster, router, testbed };
        lab.count_everywhere()?;
        [LoadDirection::Answers, LoadDirection::Requests]
            .into_iter()
            .try_for_each(|direction| prepare_host(lab.sender(direction)))?;
        Ok(lab)
    }

    fn count_everywhere(&self) -> Result<(), TestbedError> {
        let (answer, request) =
            (format!("udp sport {SERVICE_PORT}"), format!("udp dport {SERVICE_PORT}"));
        let client = &self.testbed.topology.client;
        start_counting(&self.router, CountPoint::Departure, &format!("oifname inside {answer}"))?;
        start_counting(client, CountPoint::Arrival, &format!("iifname ipsec0 {answer}"))?;
        start_counting(client, CountPoint::Departure, &format!("oifname ipsec0 {request}"))?;
        let request = format!("iifname inside {request}");
        self.testbed
            .topology
            .targets
            .iter()
            .try_for_each(|host| start_counting(host, CountPoint::Arrival, &request))
    }

    fn sender(&self, direction: LoadDirection) -> &Namespace {
        match direction {
            LoadDirection::Answers => &self.router,
            LoadDirection::Requests => &self.testbed.topology.client,
        }
    }

    /// Returns the number of packets received from the tunnel so far, by receiver.
    fn received(&self, direction: LoadDirection) -> Result<BTreeMap<String, u64>, TestbedError> {
        let count = |name: String, host| Ok((name, packet_count(host, CountPoint::Arrival)?));
        match direction {
            LoadDirection::Answers => {
                let client = count("client".to_owned(), &self.testbed.topology.client)?;
                Ok(BTreeMap::from([client]))
            }
            LoadDirection::Requests => {
                let targets =
                    self.testbed.target_names().into_iter().zip(&self.testbed.topology.targets);
                targets.map(|(name, host)| count(name, host)).collect()
            }
        }
    }

    /// Runs one load test and returns its result. A killed member is restarted before this returns.
    ///
    /// # Errors
    /// Fails if no traffic passes, or if traffic does not resume after the owner is killed.
    pub fn measure(&mut self, load: &Load) -> Result<Outcome, TestbedError> {
        let owner = self.cluster.wait_until_ready(TIMEOUT)?;
        let (sent, received) = (self.sent(load.direction)?, self.received(load.direction)?);
        let dropped = self.drop_reasons();
        let prober = self.testbed.start_prober()?;
        let generator = self.start_generator(load)?;
        let (begin, sent_by_then) = (Timestamp::now(), self.sent(load.direction)?);
        sleep_for(load.time)?;
        if load.kill_owner {
            self.kill(owner, &prober)?;
            sleep_for(load.time)?;
        }
        let (end, paced) = (Timestamp::now(), self.sent(load.direction)? - sent_by_then);
        generator.stop();
        let arrived = since(&self.wait_for_silence(load.direction)?, &received);
        let mut drop_reasons = since(&self.drop_reasons(), &dropped);
        drop_reasons.retain(|_, packets| *packets > 0);
        if load.kill_owner {
            self.cluster.start(&self.testbed, owner)?;
        }
        let (packets_sent, packets_received) =
            (self.sent(load.direction)? - sent, arrived.values().sum());
        let packets_lost = packets_sent.saturating_sub(packets_received);
        Ok(Outcome {
            sent: load.direction,
            owner_killed: load.kill_owner,
            packets_per_s: (paced as f64 / end.s_since(begin)).round(),
            packets_sent,
            packets_received,
            packets_lost,
            loss_percent: rounded(100.0 * packets_lost as f64 / packets_sent.max(1) as f64),
            packets_per_receiver: arrived,
            longest_gap_ms: rounded(prober.finish()?.outage(begin, end).outage_ms),
            drop_reasons,
        })
    }

    /// Starts the load test's packet generator and waits until its first packets have passed
    /// through the tunnel.
    fn start_generator(&self, load: &Load) -> Result<Generator, TestbedError> {
        let host = self.sender(load.direction);
        // Resolve the next hop first, or packets waiting for ARP would overflow the neighbour
        // queue.
        let _ = host.run(&["ping", "-c", "1", "-W", "1", &INSIDE.to_string()]);
        pace(host, load.packets_per_s * mean_frame_bits(&load.frames)?)?;
        let received = self.received(load.direction)?;
        let log = self.testbed.dir("testpmd.log");
        let mut generator = Generator::start(host, &load.frames, &log)?;
        wait_until("packets of the load to come through", TIMEOUT, || {
            generator.expect_running()?;
            Ok((self.received(load.direction)? != received).then_some(()))
        })?;
        Ok(generator)
    }

    fn sent(&self, direction: LoadDirection) -> Result<u64, TestbedError> {
        packet_count(self.sender(direction), CountPoint::Departure)
    }

    /// Waits until the load test's packets stop arriving, and returns how many each receiver got.
    fn wait_for_silence(
        &self,
        direction: LoadDirection,
    ) -> Result<BTreeMap<String, u64>, TestbedError> {
        wait_until("the last packet", TIMEOUT, || {
            let received = self.received(direction)?;
            sleep_for(SILENCE)?;
            Ok((self.received(direction)? == received).then_some(received))
        })
    }

    /// Kills the owner and waits until probe replies resume.
    fn kill(&mut self, owner: u8, prober: &Prober) -> Result<(), TestbedError> {
        self.cluster.kill(owner)?;
        let answered = prober.answered();
        wait_until("answers after the owner's death", TIMEOUT, || {
            Ok((prober.answered() > answered + RECOVERED_ANSWERS).then_some(()))
        })?;
        self.cluster.reap(owner)
    }

    /// Returns the drop counters of each running member.
    fn drop_reasons(&self) -> BTreeMap<String, u64> {
        let mut dropped = BTreeMap::new();
        for number in self.cluster.running() {
            let answer = self.cluster.run_cli(number, &["drop-reasons"]).unwrap_or_default();
            for reason in answer.get("reasons").and_then(Value::as_array).into_iter().flatten() {
                let name = reason.get("name").and_then(Value::as_str).unwrap_or_default();
                let packets = reason.get("packets").and_then(Value::as_u64).unwrap_or(0);
                dropped.insert(format!("member {number}: {name}"), packets);
            }
        }
        dropped
    }
}

/// Returns the increase of each drop counter between two readings.
fn since(now: &BTreeMap<String, u64>, before: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let grown = |(name, count): (&String, &u64)| {
        (name.clone(), count - before.get(name).copied().unwrap_or(0).min(*count))
    };
    now.iter().map(grown).collect()
}

fn mean_frame_bits(frames: &Path) -> Result<u64, TestbedError> {
    let (mut count, mut bytes) = (0, 0);
    read_frames(frames, |_, frame| {
        count += 1;
        bytes += frame.len() as u64;
    })?;
    Ok(bytes * 8 / count.max(1))
}
