//! Starts DPDK with the memory that [`Demand`] allocates, creates the buffer pools, and logs every
//! compromise.

use super::affinity::on_all_nodes;
use super::{WITHOUT_HUGEPAGES, WorkerError};
use crate::common::log;
use crate::common::topology;
use crate::config;
use crate::config::packet_memory::{Allocation, Demand, Layout, MAJORITY_WAIT_MS, Pages};
use holdfast_crypto::Level;
use holdfast_dpdk_wrap::{
    Device, DpdkError, Eal, EalConfig, HugepageTurn, Hugepages, Mempool, MempoolOptions,
};
use std::path::Path;

/// The name of the directory that DPDK creates in its run directory. It stays empty, so members on
/// one host share it.
const FILE_PREFIX: &str = "holdfast";

/// An initialized DPDK environment (EAL) with its packet buffer pools.
#[derive(Debug)]
pub(super) struct Pools {
    pub(super) eal: Eal,
    /// The mbuf pool that holds the packet buffers of all ports.
    pub(super) packets: Mempool,
    /// The mbuf pool for long packets that were reassembled from IP fragments.
    pub(super) long: Mempool,
    pub(super) layout: Layout,
    memory_mb: u32,
}

impl Pools {
    /// Starts DPDK with `devices` and creates the mbuf pools.
    pub(super) fn start(
        demand: &Demand<'_>,
        dpdk: &config::Dpdk,
        devices: Vec<Device>,
    ) -> Result<Self, WorkerError> {
        let root = Path::new("/");
        let were_lost = std::env::var_os(WITHOUT_HUGEPAGES).is_some();
        let allocate = || {
            demand.allocate(root, |node| if were_lost { 0 } else { topology::free_mb(root, node) })
        };
        let turn = (allocate().pages != Pages::Small).then(HugepageTurn::wait);
        let mut allocation = allocate();
        let has_nics = !demand.nics().is_empty();
        // CPUs with AVX-512 but without VAES, such as Skylake, lower their clock for 512-bit
        // instructions. An operator who chooses a narrower cipher probably wants to avoid those
        // instructions too.
        let is_wide = dpdk.aead.is_none_or(|level| level == Level::Vaes512);
        // The prefix tells the shards' telemetry sockets apart.
        let file_prefix = match dpdk.shard {
            0 => FILE_PREFIX.to_owned(),
            shard => format!("{FILE_PREFIX}-shard-{shard}"),
        };
        let config = EalConfig {
            hugepages: match allocation.pages {
                Pages::Small => Hugepages::Off,
                _ => Hugepages::Auto,
            },
            memory_mb: allocation.memory_mb,
            node_memory_mb: match &allocation.pages {
                Pages::Near(shares) => shares.clone(),
                _ => Vec::new(),
            },
            avx512: has_nics && is_wide && Level::Vaes512.is_available(),
            telemetry: dpdk.telemetry,
            ..EalConfig::new(devices, file_prefix)
        };
        let start = || Eal::start_in_turn(&config, turn);
        let eal = if config.node_memory_mb.is_empty() { start() } else { on_all_nodes(start) };
        let eal = eal.map_err(|error| match error {
            DpdkError::Refused { errno, .. }
                if allocation.pages != Pages::Small
                    && matches!(errno.0, libc::EACCES | libc::ENOMEM) =>
            {
                WorkerError::HugepagesLost
            }
            other => other.into(),
        })?;
        // Another process may have taken the hugepages since they were counted.
        if !eal.has_hugepages() {
            allocation.pages = Pages::Small;
        }
        if has_nics && dpdk.hugepages == config::Hugepages::Auto {
            warn_of_shortage(&allocation, demand.wanted_mb(root));
        }
        let numa_node = match &allocation.pages {
            Pages::Near(shares) => shares.first().map(|(node, _)| *node),
            Pages::Far(node) => Some(*node),
            Pages::Small | Pages::Huge => None,
        };
        if let Some(node) = numa_node {
            warn_of_far_cpus(root, demand.cpus(), node);
        }
        let mut layout = demand.layout(&allocation);
        let long = create(eal, "long packets", MempoolOptions { numa_node, ..layout.long })?;
        let options = MempoolOptions { numa_node, ..layout.pool };
        let packets = match create(eal, "packets", options) {
            Err(error) if options.buffers > layout.buffers_min => {
                log::warn!(%error, "DPDK could not allocate all of dpdk.memory_mb, so fast tunnels may lose packets \
                    while they wait for replication; reserve more hugepages or lower dpdk.memory_mb");
                layout.pool.buffers = layout.buffers_min;
                create(eal, "packets", MempoolOptions { numa_node, ..layout.pool })?
            }
            pool => pool?,
        };
        Ok(Self { eal, packets, long, layout, memory_mb: allocation.memory_mb })
    }

    /// Returns the number of buffers in which each worker may queue packets while it waits for a
    /// Raft commit or a failover, and logs the packet rate for which they suffice. Call this after
    /// the ports have started and filled their receive rings.
    pub(super) fn holding_buffers(&self, demand: &Demand<'_>, commit_ms: u32) -> usize {
        let Layout { halvings, pool, .. } = self.layout;
        let held = demand.held(halvings, pool.buffers, self.packets.in_use());
        let ([waiting, switchover], ideal_mb) = (demand.covered_pps(held), demand.ideal_mb());
        log::info!(
            memory_mb = self.memory_mb,
            hugepages = self.eal.has_hugepages(),
            "each worker has {held} holding buffers; with commits of {commit_ms} ms, they cover {switchover} packets \
             per second during a switchover and {waiting} for a tunnel that waits {MAJORITY_WAIT_MS} ms for a majority"
        );
        if let Some(peak) = demand.peak_pps().filter(|_| held < demand.held_wanted()) {
            log::warn!(
                "the holding buffers cover less than {peak} packets per second (dpdk.peak_pps_per_worker), so a \
                 switchover at that rate loses packets; `holdfast doctor` prints the fix"
            );
        }
        if !demand.nics().is_empty() && demand.rings(halvings) != demand.rings(0) {
            let [receive, transmit] = demand.rings(halvings);
            log::warn!(
                "the NICs' rings are reduced to {receive} receive and {transmit} transmit descriptors to fit the \
                 packet memory, so bursts may be lost; the default sizes need {ideal_mb} MiB of hugepages"
            );
        }
        held
    }
}

/// Creates an mbuf pool on its preferred NUMA node, or else on any node.
fn create(eal: Eal, name: &str, options: MempoolOptions) -> Result<Mempool, DpdkError> {
    match (Mempool::new(eal, name, &options), options.numa_node) {
        (Err(_), Some(node)) => {
            let pool = Mempool::new(eal, name, &MempoolOptions { numa_node: None, ..options })?;
            log::warn!(
                pool = name,
                "packet buffers do not fit on the NIC's NUMA node {node} and use other nodes, \
                which reduces throughput; run `holdfast host prepare` and restart holdfastd"
            );
            Ok(pool)
        }
        (pool, _) => pool,
    }
}

fn warn_of_shortage(Allocation { memory_mb, pages }: &Allocation, wanted_mb: u32) {
    let shortage = match pages {
        Pages::Small => {
            "too few hugepages are free, so packet buffers use ordinary memory".to_owned()
        }
        Pages::Far(node) => {
            format!("too few hugepages are free on the NICs' NUMA nodes, such as node {node}")
        }
        _ if *memory_mb < wanted_mb => {
            format!("only {memory_mb} of {wanted_mb} MiB of hugepages are free for the NICs")
        }
        _ => return,
    };
    log::warn!("{shortage}; run `holdfast host prepare` and restart holdfastd");
}

fn warn_of_far_cpus(root: &Path, cpus: &[usize], node: u16) {
    let near = topology::cpus_of_node(root, node);
    let far: Vec<&usize> = cpus.iter().filter(|cpu| !near.contains(cpu)).collect();
    if !far.is_empty() {
        log::warn!(cpus = ?far, node, "some CPUs in dpdk.cpus are on a different NUMA node than the NIC and its \
            packet buffers, which reduces throughput; choose CPUs on node {node}");
    }
}
