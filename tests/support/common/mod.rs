//! Shared setup for end-to-end tests: a testbed with a running cluster and its clients.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    dead_code,
    unused_imports,
    reason = "a test's helper fails its test; no test uses all of them"
)]

mod ipv6;
mod keys;
mod records;
mod takeover;
mod targets;

pub(crate) use ipv6::{allow_ipv6, responding_targets, serve_ipv6, serve_target_number};
pub(crate) use keys::{log_keys, logged_key};
pub(crate) use records::{Record, Store};
pub(crate) use takeover::{Takeover, assert_wire_invariants};
pub(crate) use targets::{GUE_PORT, forged_marked_packet, pinned_to};

use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::links::{FinishedLinkCaptures, LinkCaptures};
use holdfast_testbed::member::{Cluster, ClusterOptions, PROGRAMS_VARIABLE, Profile, Programs};
use holdfast_testbed::peer::{Connection, Daemon, StrongSwan};
use holdfast_testbed::peers::{Peer, connection_tables};
use holdfast_testbed::target_agent::{Delivery, TargetAgents};
use holdfast_testbed::testbed::{Testbed, TestbedOptions};
use holdfast_testbed::topology::Size;
use holdfast_testbed::wait::wait_until;
use std::path::Path;
use std::time::Duration;

/// A timeout that is long enough for a busy machine. Tests never use it as a performance limit.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// The options for building the cluster, backend servers and clients of an end-to-end test.
#[derive(Clone)]
pub(crate) struct TestPlan {
    /// The numbers of cluster members and of targets (backend servers) in the testbed.
    pub(crate) size: Size,
    /// The witnesses: members that vote but never become the owner (active node).
    pub(crate) witnesses: Vec<u8>,
    /// The number of clients, including the testbed's default client.
    pub(crate) clients: u8,
    /// The size of the file that the targets (backend servers) serve.
    pub(crate) large_file_bytes: u64,
    /// The rate limit for downloading the large test file from a backend server, in bytes per
    /// second.
    pub(crate) limit_bytes_per_s: u64,
    /// Extra lines for each client's `[[connection]]` table in the cluster members' configuration.
    pub(crate) settings: String,
    /// The IKE connection settings of the test's first VPN client. The other clients use the
    /// defaults.
    pub(crate) connection: Connection,
    /// The settings of the first VPN client's strongSwan daemon.
    pub(crate) daemon: Daemon,
    /// How packets are delivered to the backend servers: plain or GUE-encapsulated. If set, the
    /// `holdfast-target` agent runs on every backend.
    pub(crate) delivery: Option<Delivery>,
    /// The member whose host is also a target (backend server), and that target's rate limit in
    /// bytes per second.
    pub(crate) member_target: Option<(u8, u64)>,
    /// Whether to capture the packets on every link of the testbed, from before the first cluster
    /// node starts.
    pub(crate) captured: bool,
    /// The Holdfast binaries under test.
    pub(crate) programs: Programs,
}

impl Default for TestPlan {
    fn default() -> Self {
        Self {
            size: Size { members: 3, targets: 3 },
            witnesses: Vec::new(),
            clients: 1,
            large_file_bytes: 1 << 20,
            limit_bytes_per_s: 10 << 20,
            settings: String::new(),
            connection: Connection::default(),
            daemon: Daemon::default(),
            delivery: None,
            member_target: None,
            captured: false,
            programs: programs(),
        }
    }
}

/// The running cluster, backend servers and VPN clients of an end-to-end test.
pub(crate) struct TestSetup {
    // Fields drop in order, so processes end before their namespaces are removed.
    pub(crate) client: StrongSwan,
    /// The additional strongSwan clients of an end-to-end test, numbered from 2.
    pub(crate) peers: Vec<Peer>,
    pub(crate) target_agents: Option<TargetAgents>,
    /// The running packet captures of every link of the testbed.
    pub(crate) links: Option<LinkCaptures>,
    pub(crate) cluster: Cluster,
    pub(crate) testbed: Testbed,
}

/// Returns the binaries under test: those that the environment selects, or else those that Cargo
/// built.
pub(crate) fn programs() -> Programs {
    let built = Path::new(env!("CARGO_BIN_EXE_holdfastd"));
    let built = built.parent().expect("a program is in a directory");
    let named = std::env::var_os(PROGRAMS_VARIABLE);
    Programs::in_dir(named.as_ref().map_or(built, |dir| Path::new(dir)))
}

/// Returns the relaxed timing for busy machines, or the default timing if
/// `HOLDFAST_TIMING=default`, which is useful for measurements on an idle machine.
fn timing() -> Profile {
    let wants_own = std::env::var_os("HOLDFAST_TIMING").is_some_and(|name| name == "default");
    if wants_own { Profile::Default } else { Profile::Relaxed }
}

impl TestPlan {
    /// Builds the testbed and starts the cluster, without connecting any client.
    pub(crate) fn build(&self) -> Result<TestSetup, TestbedError> {
        self.build_with(|cluster, testbed| cluster.start_all(testbed))
    }

    /// Builds the testbed and calls `start` to start the cluster members, without connecting any
    /// client.
    pub(crate) fn build_with(
        &self,
        start: impl FnOnce(&mut Cluster, &Testbed) -> Result<(), TestbedError>,
    ) -> Result<TestSetup, TestbedError> {
        let mut testbed = Testbed::build(&TestbedOptions {
            size: self.size,
            large_file_bytes: self.large_file_bytes,
            limit_bytes_per_s: self.limit_bytes_per_s,
        })?;
        if let Some((member, pace)) = self.member_target {
            testbed.add_member_target(member, pace)?;
        }
        let options = ClusterOptions {
            programs: self.programs.clone(),
            profile: timing(),
            connection_settings: format!(
                "{}\n{}",
                self.settings,
                connection_tables(self.clients, &self.settings)
            ),
        };
        let mut cluster = Cluster::prepare_with(&testbed, options, &self.witnesses, self.delivery)?;
        let agents = self
            .delivery
            .map(|delivery| TargetAgents::prepare(&testbed, &cluster, &self.programs, delivery));
        let mut agents = agents.transpose()?;
        let (host, dir) = (&testbed.topology.client, testbed.dir("client"));
        let client = StrongSwan::start_client_with(host, &dir, &self.connection, &self.daemon)?;
        let more =
            |number| Peer::start(&testbed, number, &Connection::default(), &Daemon::default());
        let peers = (2..=self.clients).map(more).collect::<Result<_, _>>()?;
        let links =
            self.captured.then(|| LinkCaptures::start(&testbed, self.clients)).transpose()?;
        start(&mut cluster, &testbed)?;
        cluster.wait_for_owner(TIMEOUT)?;
        if let Some(agents) = &mut agents {
            agents.start_all(&testbed, TIMEOUT)?;
        }
        Ok(TestSetup { client, peers, target_agents: agents, links, cluster, testbed })
    }

    /// Builds the testbed, starts the cluster and connects every client.
    pub(crate) fn connected(&self) -> Result<TestSetup, TestbedError> {
        let setup = self.build()?;
        setup.connect_all()?;
        Ok(setup)
    }
}

impl TestSetup {
    /// Builds a test setup with one unconnected client. `settings` are extra lines for the cluster
    /// members' `[[connection]]` table.
    pub(crate) fn build(connection: &Connection, settings: &str) -> Result<Self, TestbedError> {
        let (connection, settings) = (connection.clone(), settings.to_owned());
        TestPlan { connection, settings, ..TestPlan::default() }.build()
    }

    /// Builds a test setup with one connected client. `settings` are extra lines for the cluster
    /// members' `[[connection]]` table.
    pub(crate) fn connected(connection: &Connection, settings: &str) -> Result<Self, TestbedError> {
        let setup = Self::build(connection, settings)?;
        setup.connect_all()?;
        Ok(setup)
    }

    /// Makes every VPN client of the test establish its tunnel.
    pub(crate) fn connect_all(&self) -> Result<(), TestbedError> {
        let all = std::iter::once(&self.client).chain(self.peers.iter().map(|peer| &peer.swan));
        for swan in all {
            swan.initiate().inspect_err(|_| self.print_logs())?;
        }
        Ok(())
    }

    /// Stops the captures of all links and returns them.
    pub(crate) fn captured(&mut self) -> FinishedLinkCaptures {
        let links = self.links.take().expect("every link is captured");
        links.finish().expect("whole captures")
    }

    /// Asserts that TCP connections through the tunnel work.
    pub(crate) fn expect_traffic(&self) {
        let connections =
            short_connections(&self.testbed.topology.client, 30).expect("threads start");
        if !connections.failures.is_empty() {
            self.print_logs();
        }
        assert_eq!(connections.failures, Vec::<String>::new());
    }

    /// Polls until `condition` is true. On timeout, prints the logs and fails the test.
    pub(crate) fn wait_for(&self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        let met = wait_until(what, TIMEOUT, || Ok(condition(self).then_some(())));
        met.inspect_err(|_| self.print_logs()).expect("in time");
    }

    /// Prints the last log lines of the clients, members and targets.
    pub(crate) fn print_logs(&self) {
        println!("client:\n{}", self.client.log_tail(25));
        for peer in &self.peers {
            println!("client {}:\n{}", peer.number, peer.swan.log_tail(15));
        }
        println!("members:\n{}", self.cluster.log_tail(25));
        if let Some(agents) = &self.target_agents {
            println!("targets:\n{}", agents.log_tail(15));
            for number in agents.numbers() {
                println!("target {number}: {:#?}", agents.status(number));
            }
        }
    }
}
