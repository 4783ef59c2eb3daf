//! Sizes the packet memory: how much is taken, on which NUMA nodes, and how it is divided.
//!
//! ```text
//!   configuration --> Demand --free hugepages--> Allocation --> Layout
//!                                                (MiB, nodes)   (rings, pools, holding buffers)
//! ```
//!
//! `config check`, `host prepare`, `doctor` and the daemon all use these calculations. If memory is
//! short, automatic sizes shrink to the defaults of virtual ports, so a machine that was prepared
//! for those defaults still starts.
//!
//! All ports share one pool. Every worker serves both ports, so with NICs on two nodes each packet
//! crosses between the nodes in any case, and a pool on each node would need the holding buffers
//! twice.

use crate::topology;
use crate::{Dpdk, Hugepages, Local, Port, Traffic};
use holdfast_datapath::{HELD_PACKETS_MAX, HELD_PACKETS_MIN, handoff_budget};
use holdfast_dpdk_types::{BadDevice, Device, MEMORY_MB_DEFAULT, MempoolOptions};
use holdfast_packet::BURST;
use std::path::Path;

/// The error for packet pools that do not fit into the configured memory.
#[derive(Debug, thiserror::Error)]
#[error(
    "dpdk.memory_mb is {memory_mb}, but the configured queues need {needed_mb} MiB; raise dpdk.memory_mb, or use \
         fewer queues or descriptors"
)]
pub struct TooLittleMemory {
    /// The memory that the packet buffer pools need, in MiB.
    pub needed_mb: u64,
    /// The packet memory that `dpdk.memory_mb` allows, in MiB.
    pub memory_mb: u32,
}

/// The MTU of Ethernet without jumbo frames. A reassembled packet of this size fits into an
/// ordinary buffer.
pub const MTU_STANDARD: u16 = 1_500;

/// The automatic receive and transmit ring sizes of a PCI NIC. The receive ring lasts 1.2 ms at 3.4
/// Mpps.
const NIC_RINGS: [u16; 2] = [4_096, 2_048];
/// The size of a virtual port's rings, and the smallest automatic size of a NIC's rings.
const RING_MIN: u16 = 512;
/// The automatic size of both rings of `net_af_xdp`. The driver always gives the kernel this many
/// receive buffers. It counts the frames that find no buffer, but not those that find a shorter
/// ring full.
const AF_XDP_RING: u16 = 2_048;
/// The number of halvings that reduce [`NIC_RINGS`] to [`RING_MIN`].
const HALVINGS_MAX: u32 = 3;

/// The default of `dpdk.peak_pps_per_worker` with PCI NICs.
const WORKER_PPS_DEFAULT: u32 = 2_000_000;
/// The limit on the default peak packet rate of all workers together: about two 100G links of
/// full-sized packets.
const MEMBER_PPS_DEFAULT: u32 = 16_000_000;

/// The longest wait for a majority that the holding buffers should cover. Every inbound packet waits
/// for one round trip between the members, and longer while the other members are stalled.
pub const MAJORITY_WAIT_MS: u64 = 100;
/// The least automatic number of holding buffers of a worker with virtual ports. One SA gets four
/// fifths, which cover [`MAJORITY_WAIT_MS`] at 100000 packets a second with a margin.
const HOLDING_VIRTUAL: u64 = 14_000;

/// The number of mbufs that a worker has in the bursts that it is processing, and in its mempool
/// cache, which DPDK overfills by half.
const IN_PROCESSING: u64 = 4 * BURST as u64 + MempoolOptions::THREAD_CACHE_DEFAULT as u64 / 2 * 3;
/// The buffers that a worker may keep for fragments that wait for reassembly and for packets that
/// wait to be fragmented.
const IN_FRAGMENTS: u64 = 256 + 2 * BURST as u64;
/// The spare mbufs per worker in the smallest packet pool, beyond those in the NIC rings and
/// [`IN_PROCESSING`]. Raising this number would reject configurations that earlier releases accept.
const MARGIN_MIN: u64 = 1_024;

/// The maximum number of mbufs (64 MiB) in which all workers together may queue packets, if the
/// pool is locked into ordinary memory instead of hugepages, or if AF_XDP registers it with the
/// kernel once for each queue.
const HOLDING_MODEST: u64 = 1 << 14;
/// The DPDK memory for the NIC drivers' own tables, in addition to a share that grows with the NIC
/// rings.
const DRIVER_TABLES_BYTES: u64 = 64 << 20;
/// The memory for DPDK's own data if all ports are virtual, in MiB.
const DPDK_OWN_MB: u32 = 4;
/// The least memory that DPDK is started with, in MiB. It is also the lower limit of
/// `dpdk.memory_mb`.
const MEMORY_MB_MIN: u32 = 32;

/// The ports and options that determine how much packet memory a member needs.
#[derive(Debug)]
pub struct Demand<'a> {
    /// The DPDK devices of all network ports, without duplicates.
    devices: Vec<Device>,
    workers: u64,
    mtu: Option<u16>,
    dpdk: &'a Dpdk,
}

/// The size and page type of the packet memory that DPDK is started with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocation {
    /// The total size of DPDK's packet memory in MiB.
    pub memory_mb: u32,
    /// The page size and NUMA placement of DPDK's packet memory.
    pub pages: Pages,
}

/// The page size and NUMA placement of DPDK's packet memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pages {
    /// Packet memory in ordinary pages instead of hugepages.
    Small,
    /// Packet memory in hugepages whose NUMA node does not matter.
    Huge,
    /// Packet memory in hugepages on the NICs' NUMA nodes, with the MiB of each node. The pools are
    /// on the first node.
    Near(Vec<(u16, u32)>),
    /// Packet memory in hugepages of any NUMA node, because the given node, which should have the
    /// mbuf pools, has too few.
    Far(u16),
}

/// The division of DPDK's packet memory into mbuf pools, NIC rings and buffers for waiting packets.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// How many times the automatic NIC ring sizes were halved to fit into the packet memory.
    pub halvings: u32,
    /// The pool of ordinary packet buffers, which all ports share.
    pub pool: MempoolOptions,
    /// The pool for reassembled packets that do not fit into an ordinary buffer.
    pub long: MempoolOptions,
    /// The number of mbufs in the smallest pool that works with the chosen NIC ring sizes.
    pub buffers_min: u32,
    /// The number of mbufs in which each worker can hold packets for a majority or a switchover.
    pub held: usize,
    /// The number of mbufs that each worker may have on their way to other workers.
    pub handoff: usize,
}

impl<'a> Demand<'a> {
    /// Collects the ports and DPDK options that determine how much packet memory is needed.
    ///
    /// # Errors
    /// Returns [`BadDevice`] if a port does not name a device.
    pub fn new(
        [outside, inside]: [&Port; 2],
        local: Option<&Local>,
        dpdk: &'a Dpdk,
    ) -> Result<Self, BadDevice> {
        let ports = [Some(outside), (!outside.shares_device_with(inside)).then_some(inside)];
        // The rings of a shared interface are the kernel's, and hold no mbufs.
        let ports = ports.into_iter().flatten().filter(|port| port.shared_interface().is_none());
        let names = ports.map(|port| &port.device).chain(local.map(|local| &local.device));
        let devices = names.map(|name| name.parse());
        let devices = devices.collect::<Result<_, _>>()?;
        let workers = outside.queues.max(1).into();
        Ok(Self { devices, workers, mtu: outside.mtu.max(inside.mtu), dpdk })
    }

    /// Collects the options of a configuration that determine how much packet memory is needed. The
    /// parser has checked the devices, so this does not fail in practice.
    pub fn of(traffic: &'a Traffic) -> Option<Self> {
        Self::new([&traffic.outside, &traffic.inside], traffic.local.as_ref(), &traffic.dpdk).ok()
    }

    /// Checks that the smallest mbuf pools fit into an explicit `dpdk.memory_mb`.
    ///
    /// # Errors
    /// Returns [`TooLittleMemory`] with the amount that is needed.
    pub fn check(&self) -> Result<(), TooLittleMemory> {
        let needed_mb = self.needed_mb();
        match self.dpdk.memory_mb {
            Some(memory_mb) if memory_mb < needed_mb => {
                Err(TooLittleMemory { needed_mb: needed_mb.into(), memory_mb })
            }
            _ => Ok(()),
        }
    }

    /// Returns the PCI addresses of the NICs behind the ports.
    pub fn nics(&self) -> Vec<String> {
        self.devices.iter().flat_map(Device::nics).collect()
    }

    /// Returns the CPUs that have a worker. `dpdk.cpus` may list more.
    pub fn cpus(&self) -> &[usize] {
        self.dpdk.cpus.get(..self.workers as usize).unwrap_or(&self.dpdk.cpus)
    }

    /// Returns the packet rate per worker up to which there should be enough mbufs for the packets
    /// that wait for a majority or a switchover. It is `None` if no rate is configured and no
    /// port is a PCI NIC.
    pub fn peak_pps(&self) -> Option<u32> {
        let default = WORKER_PPS_DEFAULT.min(MEMBER_PPS_DEFAULT / self.workers as u32);
        self.dpdk.peak_pps_per_worker.or_else(|| (!self.nics().is_empty()).then_some(default))
    }

    /// Returns the number of mbufs that a worker needs to hold waiting packets at
    /// [`Self::peak_pps`].
    pub fn held_wanted(&self) -> usize {
        let packets =
            (u64::from(self.peak_pps().unwrap_or(0)) * self.switchover_ms()).div_ceil(1_000);
        // The frames of a switchover get four fifths of the buffers.
        (5 * packets as usize).div_ceil(4)
    }

    /// Returns whether the [`Self::held_wanted`] mbufs for queuing packets during a switchover
    /// exceed the fixed upper limit, so that more memory would not help.
    pub fn exceeds_holding_limit(&self) -> bool {
        self.held_wanted() as u64 * self.workers > self.holding_max(true)
    }

    /// Returns the highest packet rates that `held` mbufs cover: of one SA whose packets wait
    /// [`MAJORITY_WAIT_MS`], and of a worker during a switchover.
    pub fn covered_pps(&self, held: usize) -> [u64; 2] {
        let share = held - held / 5;
        let in_switchover = share.max(HELD_PACKETS_MIN / 2);
        [
            share as u64 * 1_000 / MAJORITY_WAIT_MS,
            in_switchover as u64 * 1_000 / self.switchover_ms(),
        ]
    }

    /// Returns the time for which a switchover holds packets.
    fn switchover_ms(&self) -> u64 {
        6 * u64::from(self.dpdk.commit_time_ms) + 10
    }

    /// Returns the MiB of hugepages that provide full-sized NIC rings and the wanted number of
    /// mbufs for waiting packets.
    pub fn ideal_mb(&self) -> u32 {
        let queues = self.pools_bytes(self.in_use(0), 0, true);
        let holding = self.holding_wanted(true) * buffer_bytes(&self.pool(0), true);
        mebibytes(queues / 3 * 4 + DRIVER_TABLES_BYTES + holding).next_multiple_of(2)
    }

    /// Returns the MiB of hugepages that a cluster member should have for its packet memory, on the
    /// machine whose file system root is `root`.
    pub fn wanted_mb(&self, root: &Path) -> u32 {
        self.dpdk.memory_mb.unwrap_or_else(|| {
            if self.peak_pps().is_none() {
                return self.hugepages_min_mb();
            }
            // A rate that the operator has asked for justifies more of the RAM than a default does.
            let fraction = if self.dpdk.peak_pps_per_worker.is_some() { 2 } else { 8 };
            let fraction = fraction * u32::from(self.dpdk.shard_count);
            let affordable = topology::ram_mb(root).map_or(u32::MAX, |ram| (ram / fraction) & !1);
            self.ideal_mb().min(affordable).max(self.hugepages_min_mb())
        })
    }

    /// Returns the MiB of hugepages to reserve on each NUMA node, or on the whole machine if the
    /// nodes do not matter.
    pub fn reservations(&self, root: &Path) -> Vec<(Option<u16>, u32)> {
        let (nodes, wanted_mb) = (self.nodes(root), self.wanted_mb(root));
        match self.dpdk.hugepages {
            Hugepages::Off => Vec::new(),
            Hugepages::Auto if nodes.is_empty() => vec![(None, wanted_mb)],
            Hugepages::Auto => {
                let shares = self.divide(wanted_mb, &nodes).into_iter();
                shares.map(|(node, share_mb)| (Some(node), share_mb)).collect()
            }
        }
    }

    /// Decides how much packet memory DPDK takes, and from which pages. `free_mb` returns the
    /// usable hugepages of a NUMA node or of the whole machine.
    pub fn allocate(&self, root: &Path, free_mb: impl Fn(Option<u16>) -> u32) -> Allocation {
        if self.dpdk.hugepages == Hugepages::Off || free_mb(None) < self.hugepages_min_mb() {
            return Allocation { memory_mb: self.small_pages_mb(), pages: Pages::Small };
        }
        let (nodes, memory_mb) = (self.nodes(root), self.wanted_mb(root).min(free_mb(None)));
        let Some(&home) = nodes.first() else {
            return Allocation { memory_mb, pages: Pages::Huge };
        };
        // Fewer buffers on the right node are better than more buffers of which a part is always
        // remote.
        for memory_mb in [memory_mb, memory_mb.min(free_mb(Some(home)))] {
            let shares = self.divide(memory_mb, &nodes);
            if memory_mb >= self.needed_mb().max(MEMORY_MB_MIN)
                && shares.iter().all(|(node, share_mb)| *share_mb <= free_mb(Some(*node)))
            {
                return Allocation { memory_mb, pages: Pages::Near(shares) };
            }
        }
        Allocation { memory_mb, pages: Pages::Far(home) }
    }

    /// Divides the packet memory into mbufs for the NIC rings and mbufs for holding waiting
    /// packets.
    pub fn layout(&self, allocation: &Allocation) -> Layout {
        // A pool that spills over to other nodes stays as modest as one in ordinary pages.
        // Otherwise it could use up the NIC's node, where the driver must allocate its descriptors.
        let is_huge = matches!(allocation.pages, Pages::Huge | Pages::Near(_));
        let memory_mb = allocation.memory_mb;
        let usable = (u64::from(memory_mb) << 20) - self.drivers_bytes(memory_mb);
        let each = buffer_bytes(&self.pool(0), is_huge);
        // Larger rings may take half of the memory, or whatever the holding buffers leave.
        let for_rings =
            (usable / 2).max(usable.saturating_sub(self.holding_wanted(is_huge) * each));
        let fitting = (0..=HALVINGS_MAX).find(|&halvings| {
            self.pools_bytes(self.in_use(halvings), halvings, is_huge) <= for_rings
        });
        let halvings = fitting.unwrap_or(HALVINGS_MAX);
        let in_use = self.in_use(halvings);
        let buffers_min = if fitting.is_some() { in_use } else { self.buffers_min() };
        let affordable = usable.saturating_sub(self.pools_bytes(0, halvings, is_huge)) / each;
        let buffers = affordable.min(in_use + self.holding_max(is_huge)).max(buffers_min);
        let pool = self.pool(buffers);
        let (long, held) = (self.long_pool(halvings), self.held(halvings, pool.buffers, 0));
        let (buffers_min, handoff) = (self.pool(buffers_min).buffers, self.handoff(halvings));
        Layout { halvings, pool, long, buffers_min, held, handoff }
    }

    /// Returns the number of mbufs in which each worker can hold waiting packets,
    /// given a pool of `buffers` of which the started ports have `taken` some. The result is at
    /// least `MARGIN_MIN`, even in a small pool; a higher minimum could leave a receive ring
    /// without buffers.
    pub fn held(&self, halvings: u32, buffers: u32, taken: u32) -> usize {
        // Some drivers take more than their descriptors: vmxnet3 fills two rings for each receive
        // queue.
        let expected = self.in_rings(halvings, |[receive, _]| receive.into()) * self.workers;
        let in_use = self.in_use(halvings) + u64::from(taken).saturating_sub(expected);
        let spare = u64::from(buffers).saturating_sub(in_use) / self.workers;
        (spare as usize).clamp(MARGIN_MIN as usize, HELD_PACKETS_MAX)
    }

    /// Returns the receive and transmit ring sizes of a DPDK network device. Its driver may lower
    /// them to its limits.
    pub fn rings_of(&self, device: &Device, halvings: u32) -> [u16; 2] {
        if device.is_af_xdp() {
            // The driver gives the transmit ring the size of the receive ring.
            return [self.dpdk.rx_descriptors.unwrap_or(AF_XDP_RING); 2];
        }
        self.rings(if device.nics().next().is_some() { halvings } else { HALVINGS_MAX })
    }

    /// Returns the receive and transmit ring sizes of a PCI NIC.
    pub fn rings(&self, halvings: u32) -> [u16; 2] {
        let [receive, transmit] = NIC_RINGS.map(|size| (size >> halvings).max(RING_MIN));
        [self.dpdk.rx_descriptors.unwrap_or(receive), self.dpdk.tx_descriptors.unwrap_or(transmit)]
    }

    /// Returns the NICs' NUMA nodes, with the node for the mbuf pools first, or nothing if the
    /// machine has only one node.
    fn nodes(&self, root: &Path) -> Vec<u16> {
        if !topology::has_several_nodes(root) {
            return Vec::new();
        }
        topology::nodes_of_nics(root, &self.nics(), self.cpus())
    }

    /// Divides packet memory among NUMA nodes. A node without the mbuf pools needs only what the
    /// driver of its NIC allocates.
    fn divide(&self, memory_mb: u32, nodes: &[u16]) -> Vec<(u16, u32)> {
        let count = nodes.len() as u32;
        let other_mb = (mebibytes(self.drivers_bytes(memory_mb)) / count) & !1;
        let shares = std::iter::once(memory_mb - other_mb * (count - 1));
        nodes.iter().copied().zip(shares.chain(std::iter::repeat(other_mb))).collect()
    }

    /// Returns the part of DPDK's packet memory that is left to the NIC drivers for their
    /// descriptors and tables.
    fn drivers_bytes(&self, memory_mb: u32) -> u64 {
        let ample = DRIVER_TABLES_BYTES + self.pools_bytes(self.in_use(0), 0, true) / 3;
        ample.min((u64::from(memory_mb) << 20) / 4)
    }

    /// Returns the packet memory in MiB below which the smallest mbuf pools do not fit.
    fn needed_mb(&self) -> u32 {
        let pools = [self.pool(self.buffers_min()), self.long_pool(HALVINGS_MAX)];
        let bytes: u64 = pools.iter().map(MempoolOptions::memory_bytes).sum();
        // The size of a pool of whole pages is exact, so it needs no margin beyond DPDK's own data.
        let is_exact = self.has_af_xdp() && self.nics().is_empty();
        if is_exact { mebibytes(bytes) + DPDK_OWN_MB } else { mebibytes(bytes / 3 * 4) }
    }

    /// Returns the MiB of free hugepages below which the member uses ordinary pages.
    fn hugepages_min_mb(&self) -> u32 {
        let automatic = || self.needed_mb().next_multiple_of(2).max(MEMORY_MB_DEFAULT);
        self.dpdk.memory_mb.unwrap_or_else(automatic)
    }

    /// Returns the MiB of packet memory that DPDK takes without hugepages. The automatic size is
    /// small, because DPDK touches every page at the start and vfio limits the number of mappings.
    fn small_pages_mb(&self) -> u32 {
        self.dpdk.memory_mb.unwrap_or_else(|| {
            let with_holding = |_| self.in_use(HALVINGS_MAX) + self.holding_wanted(false);
            let mut buffers = self.dpdk.peak_pps_per_worker.map_or(0, with_holding);
            if self.nics().is_empty() && !self.has_af_xdp() {
                let holding = (HOLDING_VIRTUAL * self.workers).min(self.holding_max(false));
                buffers = buffers.max(self.in_use(HALVINGS_MAX) + holding);
            }
            let bytes = self.pools_bytes(buffers.max(self.buffers_min()), HALVINGS_MAX, false);
            mebibytes(bytes.div_ceil(3) * 4).max(MEMORY_MB_DEFAULT)
        })
    }

    fn has_af_xdp(&self) -> bool {
        let mut below = self.dpdk.devices.iter().filter_map(|text| text.parse::<Device>().ok());
        self.devices.iter().any(Device::is_af_xdp) || below.any(|device| device.is_af_xdp())
    }

    /// Returns the limit on the mbufs for holding waiting packets of all workers together, however
    /// large the memory is.
    fn holding_max(&self, is_huge: bool) -> u64 {
        if is_huge && !self.has_af_xdp() {
            HELD_PACKETS_MAX as u64 * self.workers
        } else if self.devices.is_empty() {
            // A machine that gets more workers by default must not cover a shorter wait.
            HOLDING_MODEST.max(HOLDING_VIRTUAL * self.workers.min(crate::DEFAULT_QUEUES_MAX.into()))
        } else {
            HOLDING_MODEST
        }
    }

    fn holding_wanted(&self, is_huge: bool) -> u64 {
        (self.held_wanted() as u64 * self.workers).min(self.holding_max(is_huge))
    }

    /// Returns the number of mbufs in one worker's NIC rings on all ports. `count` selects the
    /// rings of a port that are counted.
    fn in_rings(&self, halvings: u32, count: fn([u16; 2]) -> u64) -> u64 {
        let of_device = |device: &Device| {
            let own = device.buffers_per_queue().map_or(0, u64::from);
            // Each link of a bond has its own rings.
            own.max(count(self.rings_of(device, halvings)))
                * device.bond_members().count().max(1) as u64
        };
        self.devices.iter().map(of_device).sum()
    }

    fn in_both_rings(&self, halvings: u32) -> u64 {
        self.in_rings(halvings, |rings| rings.map(u64::from).iter().sum())
    }

    /// Returns the number of packets that a worker may have on their way to other workers. In a
    /// small memory it shrinks with the NIC rings.
    fn handoff(&self, halvings: u32) -> usize {
        let pps = self.peak_pps().filter(|_| self.workers > 1 && halvings < HALVINGS_MAX);
        handoff_budget(pps.unwrap_or(0) >> halvings)
    }

    /// Returns the most mbufs that all workers can have in use at once, apart from those for
    /// waiting packets.
    fn in_use(&self, halvings: u32) -> u64 {
        let handoff = self.handoff(halvings) as u64;
        (self.in_both_rings(halvings) + IN_PROCESSING + IN_FRAGMENTS + handoff) * self.workers
    }

    /// Returns the number of mbufs in the smallest usable pool: for each worker, the smallest NIC
    /// rings, the packets being processed, and [`MARGIN_MIN`] for all other uses.
    fn buffers_min(&self) -> u64 {
        let buffers =
            (self.in_both_rings(HALVINGS_MAX) + IN_PROCESSING + MARGIN_MIN) * self.workers;
        // One less than a power of two fills the pool's ring. With net_af_xdp, that would exceed
        // the default memory.
        if self.has_af_xdp() { buffers } else { buffers.next_power_of_two() - 1 }
    }

    /// Returns the size in bytes of a pool of `buffers` mbufs together with the pool for long
    /// packets.
    fn pools_bytes(&self, buffers: u64, halvings: u32, is_huge: bool) -> u64 {
        let pools = [self.pool(buffers), self.long_pool(halvings)];
        pools.iter().map(|pool| u64::from(pool.buffers) * buffer_bytes(pool, is_huge)).sum()
    }

    /// Returns the options of an mbuf pool whose buffers hold the longest frame of any port.
    fn pool(&self, buffers: u64) -> MempoolOptions {
        // The 64 bytes are for link headers with tags. Some NICs count in whole KiB, and split a
        // frame that does not fit.
        let frame = self.mtu.map_or(0, |mtu| mtu.saturating_add(64).next_multiple_of(1_024));
        MempoolOptions {
            buffers: u32::try_from(buffers).unwrap_or(u32::MAX),
            data_room_bytes: frame.max(MempoolOptions::DATA_ROOM_BYTES_DEFAULT),
            fills_pages: self.has_af_xdp(),
            ..MempoolOptions::default()
        }
    }

    /// Returns the options of the mbuf pool for long reassembled packets. It is sized for two
    /// bursts per worker: one being processed, and one on its way to another worker. With jumbo
    /// frames it also covers a transmit ring, where such packets stay until the ring is full.
    fn long_pool(&self, halvings: u32) -> MempoolOptions {
        let [_, transmit] = self.rings(halvings);
        let in_ring = if self.mtu.is_some_and(|mtu| mtu > MTU_STANDARD) { transmit } else { 0 };
        MempoolOptions::long((2 * BURST as u32 + u32::from(in_ring)) * self.workers as u32)
    }
}

/// Returns the size in bytes that one mbuf of a pool takes in memory.
fn buffer_bytes(pool: &MempoolOptions, is_huge: bool) -> u64 {
    let bytes = MempoolOptions { buffers: 1, ..*pool }.memory_bytes();
    // With hugepages, the pool's ring adds up to two pointers, and the end of each page stays
    // unused.
    if is_huge { bytes + 16 + bytes / 128 } else { pool.buffer_bytes_in_ordinary_pages() }
}

fn mebibytes(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX - 1)
}

#[cfg(test)]
mod tests;
