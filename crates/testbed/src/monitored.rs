//! A sample cluster for monitoring, with many connections, some traffic, a failover, and a metrics
//! exporter for each member.
//!
//! ```text
//!   strongSwan clients   downloads, short connections --> 3 members
//!   the swarm            any number of tunnels        -->     ^
//!                                                             | sockets
//!                                     metrics clients --> 3 exporters on one loopback
//! ```

use crate::error::TestbedError;
use crate::fetch::{Download, short_connections};
use crate::member::{Cluster, ClusterOptions, Profile, Programs};
use crate::namespace::Namespace;
use crate::peer::{Connection, Daemon, StrongSwan};
use crate::peers::{Peer, connection_tables};
use crate::process::Process;
use crate::swarm::{Swarm, single_connections};
use crate::testbed::{Testbed, TestbedOptions};
use crate::topology::Size;
use crate::wait::{sleep_for, wait_until};
use std::time::{Duration, Instant};

/// The number of clients with traffic, which is the number of per-connection curves on the
/// monitoring page.
const CLIENTS: u8 = 4;
/// The number of configured connections that no peer uses.
const SILENT: usize = 2;
/// The size and rate of each HTTP download that generates traffic for the monitoring dashboard.
const FILE_BYTES: u64 = 24 << 20;
const PACE_BYTES_PER_S: u64 = 1 << 20;
/// The timeout for each step of setting up and running the test cluster.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The TCP port of the first member's Prometheus exporter. The other exporters use the following
/// ports.
const FIRST_PORT: u16 = 9181;

/// Options for the test cluster that produces sample metrics for the monitoring dashboard.
#[derive(Debug, Clone)]
pub struct MonitoredOptions {
    /// The Holdfast binaries under test.
    pub programs: Programs,
    /// The timing profile that sets how fast the cluster members detect failures.
    pub profile: Profile,
    /// The number of idle connections with one tunnel each, in addition to the clients with
    /// traffic.
    pub tunnels: usize,
}

/// A running test cluster with VPN clients and Prometheus exporters, which produces sample metrics
/// for the monitoring dashboard.
#[derive(Debug)]
pub struct MonitoredCluster {
    // Drop order matters: processes must stop before their namespaces are removed.
    exporters: Vec<Process>,
    downloads: Vec<Option<Download>>,
    client: StrongSwan,
    peers: Vec<Peer>,
    swarm: Swarm,
    /// The running Holdfast cluster.
    pub cluster: Cluster,
    /// The network namespaces and links on which the monitored cluster and its clients run.
    pub testbed: Testbed,
}

impl MonitoredCluster {
    /// Builds the cluster, and waits until every tunnel is up and every member is healthy.
    ///
    /// # Errors
    /// Fails if a system operation fails or a component does not start.
    pub fn build(options: &MonitoredOptions) -> Result<Self, TestbedError> {
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members: 3, targets: 3 },
            large_file_bytes: FILE_BYTES,
            limit_bytes_per_s: PACE_BYTES_PER_S,
        })?;
        let mut cluster = Cluster::prepare(
            &testbed,
            ClusterOptions {
                programs: options.programs.clone(),
                profile: options.profile,
                connection_settings: connection_tables(CLIENTS, "")
                    + &single_connections(options.tunnels + SILENT),
            },
        )?;
        cluster.change_settings(with_names)?;
        let client = testbed.start_client(&Connection::default())?;
        let peer =
            |number| Peer::start(&testbed, number, &Connection::default(), &Daemon::default());
        let peers: Vec<Peer> = (2..=CLIENTS).map(peer).collect::<Result<_, _>>()?;
        cluster.start_all(&testbed)?;
        cluster.wait_for_owner(TIMEOUT)?;
        client.initiate()?;
        peers.iter().try_for_each(|peer| peer.swan.initiate().map(drop))?;
        let mut swarm = Swarm::join(&testbed.topology)?;
        swarm.grow_to(options.tunnels)?;
        cluster.wait_until_warm(TIMEOUT)?;
        let exporters = cluster.numbers().into_iter().map(|number| {
            let (log, port) = (testbed.dir(&format!("exporter{number}.log")), port(number));
            let (socket, listen) = (cluster.socket(number), format!("127.0.0.1:{port}"));
            let program = options.programs.holdfast.as_os_str();
            let words = [program, "--socket".as_ref(), socket.as_os_str()];
            let words = [&words[..], &["exporter", "--listen", &listen].map(AsRef::as_ref)];
            Process::start(
                testbed.topology.member(1)?,
                "holdfast exporter",
                &log,
                &[],
                &words.concat(),
            )
        });
        let exporters = exporters.collect::<Result<_, _>>()?;
        let downloads = (0..CLIENTS).map(|_| None).collect();
        Ok(Self { exporters, downloads, client, peers, swarm, cluster, testbed })
    }

    /// Returns the only network namespace from which the Prometheus exporters are reachable.
    ///
    /// # Errors
    /// Fails if that namespace does not exist.
    pub fn exporter_namespace(&self) -> Result<&Namespace, TestbedError> {
        self.testbed.topology.member(1)
    }

    /// Returns the listen address of the Prometheus exporter for member `number`.
    pub fn address(&self, number: u8) -> String {
        format!("127.0.0.1:{}", port(number))
    }

    /// Generates downloads and short connections for `time`, with a different schedule for each
    /// client.
    ///
    /// # Errors
    /// Fails if a download cannot start or an exporter has exited.
    pub fn generate_traffic(&mut self, time: Duration) -> Result<(), TestbedError> {
        let started = Instant::now();
        while started.elapsed() < time {
            let second = started.elapsed().as_secs();
            for (number, download) in (0u8..).zip(&mut self.downloads) {
                // Clients with higher numbers pause longer.
                let is_its_turn = second % (u64::from(number) * 20 + 30) < 30;
                if download.as_ref().is_none_or(Download::is_done) && is_its_turn {
                    let peer = self.peers.iter().find(|peer| peer.number == number + 1);
                    let host = peer.map_or(&self.testbed.topology.client, |peer| &peer.host);
                    *download = Some(Download::start(host)?);
                }
            }
            let burst = 8 + 6 * u32::try_from(second / 15 % 4).unwrap_or_default();
            short_connections(&self.testbed.topology.client, burst)?;
            self.exporters.iter_mut().try_for_each(Process::expect_running)?;
            sleep_for(Duration::from_secs(1))?;
        }
        Ok(())
    }

    /// Kills and restarts the test cluster's owner (active node). Returns the new owner once every
    /// member is healthy.
    ///
    /// # Errors
    /// Fails if no member takes over or the killed member does not rejoin.
    pub fn fail_owner(&mut self) -> Result<u8, TestbedError> {
        let killed = self.cluster.wait_until_warm(TIMEOUT)?;
        self.cluster.kill(killed)?;
        self.cluster.reap(killed)?;
        let others = self.cluster.running();
        wait_until("another owner", TIMEOUT, || {
            let owner = others.iter().find_map(|it| self.cluster.status(*it).ok()?.owner());
            Ok(owner.filter(|owner| *owner != killed))
        })?;
        self.cluster.start(&self.testbed, killed)?;
        self.cluster.wait_until_warm(TIMEOUT)
    }

    /// Returns the last log lines of the first VPN client and of the test cluster's members.
    pub fn log_tail(&self) -> String {
        let tunnels = self.swarm.established();
        let (client, members) = (self.client.log_tail(10), self.cluster.log_tail(20));
        format!("{tunnels} tunnels of the swarm\n{client}\n{members}")
    }
}

const fn port(number: u8) -> u16 {
    FIRST_PORT - 1 + number as u16
}

/// Replaces the testbed's connection names with site names that look realistic on a dashboard.
fn with_names(settings: &str) -> String {
    let names =
        [("bed", "hamburg"), ("client2", "lyon"), ("client3", "porto"), ("client4", "turku")];
    names.iter().fold(settings.to_owned(), |text, (from, to)| {
        text.replace(&format!("name = \"{from}\""), &format!("name = \"{to}\""))
    })
}
