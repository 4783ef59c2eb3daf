//! Three daemons with 16 workers each, whose marks come from `perf/shared/feeder.rs`.

use crate::threads::{self, CpuWatch};
use crate::{Arguments, Result};
use holdfast_testbed::disk_writes::written_bytes;
use holdfast_testbed::impair::Link;
use holdfast_testbed::member::{Cluster, ClusterOptions, Profile, Programs, Status};
use holdfast_testbed::swarm::{Pace, Population, Swarm, connection_table};
use holdfast_testbed::testbed::{Testbed, TestbedOptions};
use holdfast_testbed::topology::Size;
use holdfast_testbed::wait::wait_until;
use serde::Deserialize;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const WORKERS: u32 = 16;

/// The number of concurrent IKE negotiations. With more, the gateway would demand cookies.
const AT_ONCE: usize = 24;
const SETTLE_LIMIT: Duration = Duration::from_secs(180);

/// The fields are dropped in order, so the processes end before their namespaces are removed.
#[derive(Debug)]
pub(super) struct FedRig {
    pub(super) swarm: Swarm,
    cluster: Cluster,
    owner: u8,
    pub(super) testbed: Testbed,
}

impl FedRig {
    pub(super) fn start(arguments: &Arguments, daemon: &Path) -> Result<Self> {
        let size = Size { members: 3, targets: 1 };
        let options =
            TestbedOptions { size, large_file_bytes: 1 << 10, limit_bytes_per_s: 1 << 20 };
        let testbed = Testbed::build(&options)?;

        let usual = Programs::in_dir_or_found(arguments.programs.as_deref())?;
        let options = ClusterOptions {
            programs: Programs { holdfastd: fs::canonicalize(daemon)?, ..usual },
            profile: Profile::Relaxed,
            connection_settings: connection_table(),
        };
        let mut cluster = Cluster::prepare(&testbed, options)?;
        for member in cluster.numbers() {
            share_interfaces(&testbed, &cluster, member)?;
            let socket = format!("HOLDFAST_FEEDER={}", socket(&testbed, member).display());
            // As under the systemd unit, the heap is on transparent hugepages.
            let launcher = ["env", "GLIBC_TUNABLES=glibc.malloc.hugetlb=1", &socket];
            cluster.start_wrapped(&testbed, member, &launcher)?;
        }
        let owner = cluster.wait_for_owner(SETTLE_LIMIT)?;

        let pace = Pace { concurrency: AT_ONCE, nice: 0 };
        let swarm = Swarm::join_observed(&testbed.topology, pace, Population::spread(), |_, _| {})?;
        Ok(Self { swarm, cluster, owner, testbed })
    }

    /// Connects the peers, and then gives the owner's threads the first CPU and its feeder the second.
    pub(super) fn connect(&mut self, tunnels: u32) -> Result {
        self.swarm.grow_to(tunnels as usize)?;
        self.owner = wait_until("every tunnel to be ready", SETTLE_LIMIT, || {
            let owner = self.cluster.wait_until_warm(SETTLE_LIMIT)?;
            Ok(self.cluster.status(owner)?.has_only_ready_sas(tunnels.into()).then_some(owner))
        })?;

        let is_worker = |name: &str| matches!(name, "feeder" | "worker");
        threads::pin(self.process(self.owner)?, |name| if is_worker(name) { 1..2 } else { 0..1 })
    }

    /// Switches the gateway's own DPD checks off.
    pub(super) fn stop_dpd(&self) -> Result {
        let command = ["connection", "set", "swarm", "--dpd", "0"];
        Ok(self.cluster.run_cli(self.owner, &command).map(drop)?)
    }

    /// Moves the standbys to the second CPU. Linux limits the sum of a CPU's real-time threads, to
    /// which real standbys add nothing on the owner's machine.
    pub(super) fn separate_members(&mut self) -> Result {
        let owner = self.owner;
        for standby in self.cluster.numbers().into_iter().filter(|it| *it != owner) {
            threads::pin(self.process(standby)?, |_| 1..2)?;
        }
        Ok(())
    }

    fn process(&mut self, member: u8) -> Result<u32> {
        Ok(self.cluster.process_id(member).ok_or("a member has ended")?)
    }

    /// Begins to measure the CPU time of the owner and of one standby.
    pub(super) fn watch_cpu(&mut self) -> Result<[CpuWatch; 2]> {
        let standby = if self.owner == 1 { 2 } else { 1 };
        Ok([CpuWatch::start(self.process(self.owner)?)?, CpuWatch::start(self.process(standby)?)?])
    }

    /// Returns the bytes that the owner has written to disk so far.
    pub(super) fn written_bytes(&mut self) -> Result<f64> {
        Ok(written_bytes(self.process(self.owner)?)? as f64)
    }

    pub(super) fn status(&self) -> Result<Status> {
        Ok(self.cluster.status(self.owner)?)
    }

    /// Makes the owner's feeder begin, with the inbound and the outbound packet rate.
    pub(super) fn feed(
        &self,
        [inbound, outbound]: [f64; 2],
        duration: Duration,
    ) -> Result<Feeding> {
        let mut stream = UnixStream::connect(socket(&self.testbed, self.owner))?;
        writeln!(stream, "{:?}", [inbound, outbound, duration.as_secs_f64()])?;
        Ok(Feeding(stream))
    }

    /// Returns the bytes that the owner has sent on the management link.
    pub(super) fn sent_bytes(&self) -> Result<f64> {
        let file = format!("/sys/class/net/{}/statistics/tx_bytes", Link::Management.device());
        Ok(self.testbed.topology.member(self.owner)?.run(&["cat", &file])?.trim().parse()?)
    }

    /// Limits the rate at which the owner sends on the management link.
    pub(super) fn limit_link(&self, rate: &str) -> Result {
        let device = Link::Management.device();
        let command =
            format!("tc qdisc replace dev {device} root tbf rate {rate} burst 16k latency 50ms");

        let words: Vec<&str> = command.split(' ').collect();
        Ok(self.testbed.topology.member(self.owner)?.run(&words).map(drop)?)
    }
}

/// Gives a member its workers on shared interfaces, where an idle worker sleeps until it has work.
fn share_interfaces(testbed: &Testbed, cluster: &Cluster, member: u8) -> Result {
    let path = cluster.config_path(member).ok_or("a member has no configuration")?;
    let mut text = fs::read_to_string(path)?.replace("memory_mb = 64\n", "");

    for (number, (side, network)) in (0..).zip([("outside", "198.51.100"), ("inside", "192.0.2")]) {
        let address = format!("{network}.{}", 200 + member);
        testbed
            .topology
            .member(member)?
            .ip_batch(&format!("addr add {address}/24 dev {side}\n"))?;

        let shared = format!("{side}\"\nqueues = {WORKERS}\naddress = \"{address}");
        text = text.replace(&format!("net_af_packet{number},iface={side}"), &shared);
    }
    Ok(fs::write(path, text)?)
}

fn socket(testbed: &Testbed, member: u8) -> PathBuf {
    testbed.memory_path(&format!("m{member}.feeder"))
}

/// A request on which the feeder is working.
#[derive(Debug)]
pub(super) struct Feeding(UnixStream);

impl Feeding {
    /// Waits for the end of the load, and fails if the lease has lapsed meanwhile.
    pub(super) fn finish(self) -> Result<Fed> {
        let mut line = String::new();
        BufReader::new(self.0).read_line(&mut line)?;

        let fed: Fed = serde_json::from_str(&line)?;
        if fed.lease_left_ms == 0.0 {
            return Err("the owner's lease has lapsed".into());
        }
        Ok(fed)
    }
}

/// The feeder's account of one request.
#[derive(Debug, Deserialize)]
pub(super) struct Fed {
    pub(super) offered: f64,
    /// The packets for which the workers would have had no room.
    pub(super) dropped: f64,
    pub(super) released: f64,
    /// The estimated number of marks that the released packets needed.
    pub(super) marks: f64,
    /// The requests for outbound sequence numbers.
    pub(super) grants: f64,
    pub(super) wait_ms: f64,
    pub(super) longest_wait_ms: f64,
    /// The least time that was left on the lease.
    pub(super) lease_left_ms: f64,
}
