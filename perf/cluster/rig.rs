//! The processes under test: three members, the peers and the bare worker, and the CPUs that they
//! run on.

use crate::case::{Direction, Load};
use crate::switch::{BARE_WORKER, Setting, Switch};
use crate::traffic::Traffic;
use crate::{Arguments, Result};
use holdfast_ipsec::ChildSaParameters;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::{Benchmark, Cluster, ClusterOptions, Profile, Programs};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::process::{Process, run};
use holdfast_testbed::swarm::{Pace, Population, Swarm, connection_table};
use holdfast_testbed::testbed::{Testbed, TestbedOptions};
use holdfast_testbed::topology::{Size, member_inside_mac, member_outside_mac};
use holdfast_testbed::wait::wait_until;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The timeout for the cluster to become ready for a failover, long enough for the benchmark's
/// largest number of tunnels.
const SETTLE_LIMIT: Duration = Duration::from_secs(180);
/// The number of concurrent IKE negotiations. With more, the gateway would demand cookies.
const AT_ONCE: usize = 24;
/// The minimum warm-up time at the start of a benchmark traffic run, during which the simulated
/// receive ring does not fill. `WARM_UP_NS_PER_TUNNEL` for each tunnel applies if that is longer.
/// Each run moves a worker to another CPU, whose caches are cold until every SA has had a packet.
const WARM_UP_NS: u64 = 10_000_000;
const WARM_UP_NS_PER_TUNNEL: u64 = 1_000;
/// The minimum warm-up time of a traffic run that decrypts. It is longer because inbound SAs start
/// from idle in each run, and a separate benchmark case measures the loss that this causes.
const INBOUND_WARM_UP_NS: u64 = 100_000_000;
/// The time for which an idle worker sleeps in the benchmark. Wake-ups are costly in a virtual
/// machine, so the shorter `EVENT_NAP_NS` is used only while an event such as a switchover is
/// measured.
pub(crate) const NAP_NS: u64 = 1_000_000;
pub(crate) const EVENT_NAP_NS: u64 = 300_000;
/// The sleep of idle workers if those of several clusters share the CPUs of the controllers.
pub(crate) const LONG_NAP_NS: u64 = 4_000_000;

/// The origin of a rig's traffic, which knows the peers' keys and the expected output.
pub(crate) trait Source: Send + 'static {
    /// Switches an emulated peer's traffic to a new Child SA. `sa` describes the SA from the peer's
    /// point of view.
    fn use_sa(&mut self, peer: usize, sa: &ChildSaParameters);

    /// Checks the frames that were sampled from the gateway's output.
    fn check(&self, samples: &[Vec<u8>]) -> Result;
}

/// A build of Holdfast with its configuration, which is one side of a comparison.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Variant<'a> {
    pub(crate) name: &'static str,
    /// The directory of the members' programs, if it is not this program's directory.
    pub(crate) programs: Option<&'a Path>,
    /// A line of TOML for each of the peers' connections, which may be empty.
    pub(crate) connection_option: &'a str,
}

/// The description of a rig's cluster and peers.
pub(crate) struct Plan<'a> {
    pub(crate) variant: Variant<'a>,
    pub(crate) witnesses: &'static [u8],
    pub(crate) size: Size,
    pub(crate) profile: Profile,
    pub(crate) memory_mb: u32,
    /// The VLAN of the outside network.
    pub(crate) vlan: Option<u16>,
    /// The function that returns the connections and services, given the targets' names.
    pub(crate) settings: &'a dyn Fn(&[String]) -> String,
    /// Whether the targets get their packets by NAT delivery.
    pub(crate) has_nat_targets: bool,
    /// Whether peers may reach the hosts of the inside network.
    pub(crate) has_inside_hosts: bool,
    pub(crate) population: Population,
}

/// The process of the standalone worker that is the benchmark's baseline. The value of
/// [`Traffic::negotiated`] at its start shows whether its SAs are still current.
#[derive(Debug)]
struct Bare {
    _process: Process,
    negotiated: u64,
}

/// The cluster benchmark's running setup: the members, the emulated peers, the traffic generator
/// and a standalone worker as the baseline. The fields are dropped in order, so the processes end
/// before their namespaces are removed.
#[derive(Debug)]
pub(crate) struct Rig<S = Traffic> {
    pub(crate) switch: Arc<Switch>,
    pub(crate) swarm: Swarm,
    pub(crate) cluster: Cluster,
    /// The number of traffic runs that the benchmark has started so far, which also identifies the
    /// latest run.
    pub(crate) trials: u64,
    traffic: Arc<Mutex<S>>,
    bare: Option<Bare>,
    bare_program: PathBuf,
    library: PathBuf,
    memory_mb: u32,
    pub(crate) cpus: usize,
    bare_namespace: Namespace,
    witnesses: &'static [u8],
    pub(crate) testbed: Testbed,
}

impl<S: Source> Rig<S> {
    pub(crate) fn start(
        arguments: &Arguments,
        plan: Plan<'_>,
        source: impl FnOnce(&Arc<Switch>) -> S,
    ) -> Result<Self> {
        let cpus = run("getconf", &["_NPROCESSORS_ONLN"])?.trim().parse()?;
        if cpus < 2 {
            return Err("the benchmark needs at least two CPUs".into());
        }
        let Plan {
            variant: Variant { programs, connection_option, .. },
            witnesses,
            size,
            profile,
            memory_mb,
            vlan,
            settings,
            has_nat_targets,
            has_inside_hosts,
            population,
        } = plan;
        let free_mb =
            2 * fs::read_to_string("/sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages")?
                .trim()
                .parse::<u32>()?;
        // The bare worker needs as much as a member.
        let workers = u32::from(size.members) + 1;
        if free_mb < workers * memory_mb {
            return Err(format!("{workers} workers need {memory_mb} MiB of hugepages each, but only {free_mb} MiB are free").into());
        }
        let testbed = Testbed::build(&TestbedOptions {
            size,
            large_file_bytes: 1 << 10,
            limit_bytes_per_s: 1 << 20,
        })?;
        let switch = Arc::new(Switch::create(testbed.memory_path("switch"))?);
        switch.set(Setting::NapNs, NAP_NS)?;
        switch.set(Setting::Vlan, vlan.unwrap_or(0).into())?;
        let options = ClusterOptions {
            programs: Programs::in_dir_or_found(programs)?,
            profile,
            connection_settings: settings(&testbed.target_names())
                .replace("[[connection]]", &format!("[[connection]]\n{connection_option}")),
        };
        let cluster = Cluster::prepare_with(&testbed, options, witnesses, None)?;
        let benchmark = Benchmark { memory_mb, vlan, has_nat_targets, has_inside_hosts };
        cluster.configure_benchmark(&testbed, benchmark)?;
        let traffic = Arc::new(Mutex::new(source(&switch)));
        let of_swarm = Arc::clone(&traffic);
        let pace = Pace { concurrency: AT_ONCE, nice: 0 };
        let swarm = Swarm::join_observed(&testbed.topology, pace, population, move |peer, sa| {
            lock(&of_swarm).use_sa(peer, sa)
        })?;
        let mut rig = Self {
            switch,
            swarm,
            cluster,
            trials: 0,
            traffic,
            bare: None,
            bare_program: arguments.bare.clone(),
            library: fs::canonicalize(&arguments.library)?,
            memory_mb,
            cpus,
            bare_namespace: bare_namespace(&testbed)?,
            witnesses,
            testbed,
        };
        rig.cluster.numbers().into_iter().try_for_each(|member| rig.start_member(member))?;
        rig.cluster.wait_for_owner(SETTLE_LIMIT)?;
        Ok(rig)
    }

    /// Starts a cluster member for the benchmark, which inherits the CPUs of this process.
    pub(crate) fn start_member(&mut self, member: u8) -> Result {
        let launcher = self.switch.launcher(&self.library, member);
        Ok(self.cluster.start_wrapped(
            &self.testbed,
            member,
            &launcher.each_ref().map(String::as_str),
        )?)
    }

    pub(crate) fn traffic(&self) -> MutexGuard<'_, S> {
        lock(&self.traffic)
    }

    /// Waits until every cluster member is ready for a failover, and returns the owner (active
    /// node).
    pub(crate) fn settle(&mut self) -> Result<u8> {
        if self.cluster.numbers().len() == 1 {
            return Ok(self.cluster.wait_for_owner(SETTLE_LIMIT)?);
        }
        // The status lists only the first SAs, and after a failover the others may still wait for
        // their rekey.
        let tunnels = self.swarm.established() as u64;
        let owner = wait_until("every tunnel to have one SA that is ready", SETTLE_LIMIT, || {
            let owner = self.cluster.wait_until_warm(SETTLE_LIMIT)?;
            Ok(self.cluster.status(owner)?.has_only_ready_sas(tunnels).then_some(owner))
        })?;
        self.members_with_workers().try_for_each(|member| self.wait_until_mapped(member))?;
        Ok(owner)
    }

    fn members_with_workers(&self) -> impl Iterator<Item = u8> {
        self.cluster.running().into_iter().filter(|member| !self.witnesses.contains(member))
    }

    fn wait_until_mapped(&self, member: u8) -> Result {
        let is_mapped = || self.switch.is_mapped_by(member).unwrap_or(false);
        Ok(wait_until("a worker to map the templates", SETTLE_LIMIT, || {
            Ok(is_mapped().then_some(()))
        })?)
    }

    /// Leaves the last CPU to the worker that carries the traffic, which `switch.c` moves there.
    pub(crate) fn free_last_cpu(&mut self) -> Result {
        self.confine_to(self.cpus - 1)
    }

    /// Ends the restriction of [`Self::free_last_cpu`].
    pub(crate) fn use_all_cpus(&mut self) -> Result {
        self.confine_to(self.cpus)
    }

    /// Restricts all threads of the members and of this process to the first `cpus` CPUs.
    fn confine_to(&mut self, cpus: usize) -> Result {
        let members =
            self.cluster.numbers().into_iter().filter_map(|member| self.cluster.process_id(member));
        for process in members.chain([std::process::id()]) {
            run("taskset", &["-a", "-c", "-p", &format!("0-{}", cpus - 1), &process.to_string()])?;
        }
        Ok(())
    }

    /// Returns the packets that each running member has dropped, by reason.
    pub(crate) fn drops(&self) -> Result<BTreeMap<(u8, String), u64>> {
        let mut drops = BTreeMap::new();
        for member in self.members_with_workers() {
            let answer = self.cluster.run_cli(member, &["drop-reasons"])?;
            for reason in
                answer["reasons"].as_array().ok_or("holdfast drop-reasons lists no reasons")?
            {
                let name = reason["name"].as_str().unwrap_or_default().to_owned();
                drops.insert((member, name), reason["packets"].as_u64().unwrap_or(0));
            }
        }
        Ok(drops)
    }

    /// Returns the number of Raft log entries that a member has seen committed, and the sum of
    /// their commit latencies in microseconds.
    pub(crate) fn commits(&self, member: u8) -> Result<[u64; 2]> {
        let status = self.cluster.status(member)?.0;
        Ok(["commits", "commits_us"]
            .map(|name| status.get(name).and_then(Value::as_u64).unwrap_or(0)))
    }

    /// Copies the members' logs to a directory.
    pub(crate) fn keep_logs(&self, directory: &Path) -> Result {
        Ok(self.testbed.save_files(directory).map(drop)?)
    }
}

impl Rig {
    /// Starts three members for the traffic of templates.
    pub(crate) fn with_templates(
        arguments: &Arguments,
        variant: Variant<'_>,
        profile: Profile,
        witnesses: &'static [u8],
    ) -> Result<Self> {
        let plan = Plan {
            variant,
            witnesses,
            size: Size { members: 3, targets: 1 },
            profile,
            memory_mb: arguments.memory_mb,
            vlan: None,
            settings: &|_| {
                connection_table() + "esp_proposals = [\"aes128gcm16\"]\nesn = \"require\"\n"
            },
            has_nat_targets: false,
            has_inside_hosts: false,
            population: Population::default(),
        };
        Self::start(arguments, plan, |switch| Traffic::new(Arc::clone(switch)))
    }

    /// Keeps the idle workers off the last CPU while another cluster has its turn, or ends that.
    pub(crate) fn set_parked(&self, is_parked: bool) -> Result {
        // `switch.c` does so whenever there is a tape.
        self.switch.set(Setting::TapeFrames, is_parked.into())?;
        self.switch.set(Setting::NapNs, if is_parked { LONG_NAP_NS } else { NAP_NS })
    }

    /// Prepares a benchmark case: negotiates the missing tunnels, writes the traffic generator's
    /// prebuilt frames and sets the simulated time for a flush of the Raft log.
    pub(crate) fn prepare(&mut self, load: Load, commit_us: u64) -> Result {
        self.switch.set(Setting::NapNs, NAP_NS)?;
        if self.swarm.established() < load.tunnels {
            self.bare = None;
            self.switch.set(Setting::SyncNs, 0)?;
            self.use_all_cpus()?;
            self.swarm.grow_to(load.tunnels)?;
            self.free_last_cpu()?;
        }
        self.traffic().load(load)?;
        self.switch.set(Setting::Active, load.tunnels as u64)?;
        let least_ns =
            if load.direction == Direction::Decrypt { INBOUND_WARM_UP_NS } else { WARM_UP_NS };
        self.switch
            .set(Setting::WarmUpNs, least_ns.max(WARM_UP_NS_PER_TUNNEL * load.tunnels as u64))?;
        self.switch.set(Setting::SyncNs, commit_us * 1_000)?;
        self.settle().map(drop)
    }

    /// Starts or restarts the standalone baseline worker, unless it already runs with the current
    /// SAs. Its packet buffer pool is as large as a cluster member's.
    pub(crate) fn prepare_bare(&mut self) -> Result {
        let negotiated = self.traffic().negotiated;
        if self.bare.as_ref().is_none_or(|bare| bare.negotiated != negotiated) {
            self.bare = None;
            let (sas, log) =
                (self.testbed.memory_path("bare.sas"), self.testbed.memory_path("bare.log"));
            fs::write(&sas, self.traffic().sa_list()?)?;
            fs::write(&log, "")?;
            let mut words = self.switch.launcher(&self.library, BARE_WORKER).to_vec();
            words.extend([&self.bare_program, &sas].map(|path| path.display().to_string()));
            words.extend([self.memory_mb.to_string(), self.switch.buffers()?.to_string()]);
            let mut process =
                Process::start(&self.bare_namespace, "the bare worker", &log, &[], &words)?;
            wait_until("the bare worker", SETTLE_LIMIT, || {
                process.expect_running()?;
                Ok((process.log_tail(1) == "ready").then_some(()))
            })?;
            self.bare = Some(Bare { _process: process, negotiated });
        }
        self.wait_until_mapped(BARE_WORKER)
    }
}

fn lock<S>(traffic: &Mutex<S>) -> MutexGuard<'_, S> {
    traffic.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates the network namespace of the standalone baseline worker, with an outside and an inside
/// port that are connected to no testbed network.
fn bare_namespace(testbed: &Testbed) -> std::result::Result<Namespace, TestbedError> {
    let namespace = Namespace::create(&format!("{}-bare", testbed.topology.bridges.name()))?;
    let [outside, inside] = [member_outside_mac(BARE_WORKER), member_inside_mac(BARE_WORKER)]
        .map(holdfast_packet::MacAddr);
    namespace.ip_batch(&format!(
        "link add outside address {outside} type veth peer name inside address {inside}\n\
         link set outside up\nlink set inside up\n"
    ))?;
    Ok(namespace)
}
