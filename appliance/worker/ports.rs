//! The two ports and the memory behind them.

use super::lookout::Ask;
use super::{WorkerError, WorkerPlan};
use crate::config;
use crate::os::interface_mtu;
use holdfast_datapath::{HELD_PACKETS_MAX, HELD_PACKETS_MIN};
use holdfast_dpdk_wrap::{
    Device, DpdkError, Eal, EalConfig, Hugepages, Mempool, MempoolOptions, Port, PortOptions,
    PortStatistics, QueuePair, SocketDrops, Started, Steering, Stopped, free_hugepages_mb,
    packet_sockets,
};
use holdfast_packet::{BURST, MacAddr, Port as _};
use rustix::net::netdevice::name_to_index;
use std::fs;
use std::io;
use std::iter;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

/// Names the folder DPDK makes under its run directory; members on one host share it, it is empty.
const FILE_PREFIX: &str = "holdfast";

/// Of Ethernet without jumbo frames, in bytes: a packet that fits is put together in an ordinary buffer.
const MTU_USUAL: u16 = 1_500;

/// Without hugepages, DPDK does not let a buffer cross the boundary of a page of this size.
const SMALL_PAGE_BYTES: u64 = 4_096;

/// The most holding buffers of all workers together where the pool is locked into ordinary memory, or is registered with
/// the kernel once for each queue: 64 MiB.
const SPARE_BUFFERS_MODEST: u32 = 1 << 14;

/// Both ports, started.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) eal: Eal,
    /// The packet buffers of all ports.
    pub(super) pool: Mempool,
    /// The number of buffers that each worker may hold while it waits for a commit or a change of owner.
    pub(super) held: usize,
    pub(super) outside: OpenPort,
    /// `None` when it is a network of the outside port.
    pub(super) inside: Option<OpenPort>,
    /// The way to the target on this host, with the station at the host's end.
    pub(super) local: Option<(OpenPort, MacAddr)>,
    /// Its queues, one for each worker.
    pub(super) local_queues: Vec<QueuePair>,
    /// For each worker its queues outside and inside; the second is missing where both share a port.
    pub(super) queues: Vec<(QueuePair, Option<QueuePair>)>,
}

/// A started port. Asking it anything may take long.
#[derive(Debug)]
pub(super) struct OpenPort {
    handle: Port<Started>,
    pub(super) mac: MacAddr,
    /// The kernel's interface underneath.
    interface: Option<String>,
    /// Which interface had that name when the port was started.
    identity: Option<InterfaceIdentity>,
    /// The ports that it is made of, if it is a bond.
    links: Vec<String>,
    socket_drops: SocketDrops,
}

/// The index of a kernel interface. A driver stays bound to it, so it cannot use a new interface of the same name.
#[derive(Debug)]
struct InterfaceIdentity {
    name: String,
    index: u32,
    /// A socket sees this process's network namespace, whereas sysfs may show another one.
    socket: UnixDatagram,
}

impl InterfaceIdentity {
    fn of(name: &str) -> Option<Self> {
        let socket = UnixDatagram::unbound().ok()?;
        let index = name_to_index(&socket, name).ok()?;
        Some(Self { name: name.to_owned(), index, socket })
    }

    /// Returns whether another interface has the name now. While none has it, a restart would not help.
    fn is_replaced(&self) -> bool {
        name_to_index(&self.socket, &self.name).is_ok_and(|index| index != self.index)
    }
}

impl OpenPort {
    /// Has the port bring ESP, also in UDP to `udp_port`, to the workers of its SAs, where there are several.
    fn steer(&self, workers: u16, udp_port: u16) {
        if workers < 2 {
            return;
        }
        let Steering { plain, in_udp } = self.handle.steer_esp(workers, udp_port);
        if plain == [true; 2] && in_udp == [true; 2] {
            tracing::info!(
                "the outside NIC steers each ESP packet to the worker that handles its SA"
            );
        } else {
            tracing::info!(
                esp = ?plain,
                esp_in_udp = ?in_udp,
                "the outside NIC cannot steer all ESP packets by SPI; the workers redistribute them in software"
            );
        }
    }
}

impl Ask for OpenPort {
    fn is_lost(&self) -> bool {
        self.handle.is_lost() || self.identity.as_ref().is_some_and(InterfaceIdentity::is_replaced)
    }

    /// Drivers on an interface of the kernel always say yes; there the kernel is asked, too.
    fn link_up(&self) -> bool {
        let driver_says = self.handle.link().is_ok_and(|link| link.up);
        driver_says && self.interface.as_deref().is_none_or(kernel_link_up)
    }

    fn links_below(&self) -> u32 {
        let up = self.links.iter().map(|link| u32::from(self.handle.link_below(link)));
        up.fold(0, |seen, up| seen << 1 | up)
    }

    fn statistics(&self) -> PortStatistics {
        let mut statistics = self.handle.statistics().unwrap_or_default();
        self.socket_drops.add_to(&mut statistics);
        statistics
    }
}

/// What is readable while a frame waits at one of these ports, of one queue each; nothing unless all have such.
pub(super) fn sockets(ports: &[Option<OpenPort>]) -> Vec<OwnedFd> {
    let handles: Vec<_> = ports.iter().flatten().map(|port| &port.handle).collect();
    packet_sockets(&handles).unwrap_or_default()
}

/// The carrier as sysfs tells it, at once (the operational state follows up to a second later). It
/// cannot be read while the interface is taken down. An interface that is not there counts as up:
/// the one of another network namespace is not seen here.
fn kernel_link_up(interface: &str) -> bool {
    match fs::read_to_string(format!("/sys/class/net/{interface}/carrier")) {
        Ok(carrier) => carrier.trim() == "1",
        // The kernel answers EINVAL for an interface that is down. Other errors, such as a lack of file descriptors, say
        // nothing about the link.
        Err(error) => error.kind() != io::ErrorKind::InvalidInput,
    }
}

/// Starts DPDK, takes both ports and makes their queues.
pub(super) fn open(plan: &WorkerPlan) -> Result<Ports, WorkerError> {
    let workers = plan.outside.queues;
    if workers == 0 || plan.inside.queues != workers {
        return Err(WorkerError::QueuesDiffer { outside: workers, inside: plan.inside.queues });
    }
    let options = port_options(workers, &plan.dpdk);
    let options_of = |mtu: Option<u16>, device: &Device| PortOptions {
        mtu: mtu.or_else(|| narrow_mtu(device)),
        ..options
    };
    let outside = device(&plan.outside.device)?;
    let is_shared = plan.outside.shares_device_with(&plan.inside);
    let inside = (!is_shared).then(|| device(&plan.inside.device)).transpose()?;
    let local = plan.local.as_ref().map(|local| device(&local.device)).transpose()?;
    let devices = [Some(&outside), inside.as_ref(), local.as_ref()];
    let (pool_options, long_options) =
        check_memory([&plan.outside, &plan.inside], plan.local.as_ref(), &plan.dpdk)?;
    // First those that others are made of.
    let below = plan.dpdk.devices.iter().map(|text| text.parse());
    let mut all: Vec<Device> = below.collect::<Result<_, _>>()?;
    all.extend(devices.into_iter().flatten().cloned());
    let most_spare = most_spare_buffers(has_hugepages(&plan.dpdk), &all, workers);
    let eal = Eal::start(&EalConfig {
        hugepages: match plan.dpdk.hugepages {
            config::Hugepages::Auto => Hugepages::Auto,
            config::Hugepages::Off => Hugepages::Off,
        },
        memory_mb: plan.dpdk.memory_mb,
        telemetry: plan.dpdk.telemetry,
        ..EalConfig::new(all, FILE_PREFIX)
    })?;
    let outside_port = open_port(eal, &outside)?;
    let inside_port = inside.as_ref().map(|device| open_port(eal, device)).transpose()?;
    let numa_node = outside_port.numa_node();
    warn_of_far_cpus(&plan.dpdk.cpus, numa_node);
    let long = Mempool::new(eal, "long packets", &MempoolOptions { numa_node, ..long_options })?;
    let spare = spare_buffers([&pool_options, &long_options], plan.dpdk.memory_mb).min(most_spare);
    let (pool, spare) = packet_pool(eal, &MempoolOptions { numa_node, ..pool_options }, spare)?;
    let held = held_per_worker(spare, workers);
    let outside_options = options_of(plan.outside.mtu, &outside);
    let (outside, outside_queues) = start(outside_port, &outside, &outside_options, pool)?;
    outside.steer(workers, plan.nat_traversal_port);
    let (mut inside_open, mut inside_queues) = (None, Vec::new());
    if let (Some(device), Some(port)) = (&inside, inside_port) {
        let (port, queues) = start(port, device, &options_of(plan.inside.mtu, device), pool)?;
        (inside_open, inside_queues) = (Some(port), queues);
    }
    let (mut way, mut local_queues) = (None, Vec::new());
    if let (Some(device), Some(config)) = (&local, &plan.local) {
        let station = station_of(&config.interface)?;
        let port = open_port(eal, device)?;
        let (port, queues) = start(port, device, &options_of(None, device), pool)?;
        (way, local_queues) = (Some((port, station)), queues);
    }
    // Fragments are put together in buffers of the outside port.
    let outside_queues = outside_queues.into_iter().map(|queue| queue.with_long_buffers(long));
    let inside_queues = inside_queues.into_iter().map(Some).chain(iter::repeat_with(|| None));
    let queues = outside_queues.zip(inside_queues).collect();
    Ok(Ports { eal, pool, held, outside, inside: inside_open, local: way, local_queues, queues })
}

/// Creates the packet pool with `spare` additional buffers, or without them if the memory does not suffice. Returns the
/// pool and the number of additional buffers that it has.
fn packet_pool(eal: Eal, needed: &MempoolOptions, spare: u32) -> Result<(Mempool, u32), DpdkError> {
    let buffers = needed.buffers.saturating_add(spare);
    match Mempool::new(eal, "packets", &MempoolOptions { buffers, ..*needed }) {
        Err(error) if spare > 0 => {
            tracing::warn!(%error, "DPDK could not allocate all of dpdk.memory_mb, so fast tunnels may lose packets \
                while they wait for replication; reserve more hugepages or lower dpdk.memory_mb");
            Ok((Mempool::new(eal, "packets", needed)?, 0))
        }
        pool => Ok((pool?, spare)),
    }
}

/// Returns how many holding buffers fit into `memory_mb` beside the two pools that the queues need. As in
/// [`check_memory`], a quarter of the memory is left to the drivers.
fn spare_buffers([pool, long]: [&MempoolOptions; 2], memory_mb: u32) -> u32 {
    let each = |pool: &MempoolOptions| {
        MempoolOptions { buffers: 1, ..*pool }.memory_bytes().next_multiple_of(SMALL_PAGE_BYTES)
    };
    let needed = each(pool) * u64::from(pool.buffers) + each(long) * u64::from(long.buffers);
    let spare = ((u64::from(memory_mb) << 20) / 4 * 3).saturating_sub(needed) / each(pool);
    u32::try_from(spare).unwrap_or(u32::MAX)
}

/// Returns whether DPDK would use hugepages if it started now.
fn has_hugepages(dpdk: &config::Dpdk) -> bool {
    matches!(dpdk.hugepages, config::Hugepages::Auto)
        && free_hugepages_mb(Path::new("/sys/kernel/mm/hugepages")) >= u64::from(dpdk.memory_mb)
}

/// Returns the limit on the holding buffers of all workers together, however large `memory_mb` is.
fn most_spare_buffers(has_hugepages: bool, devices: &[Device], workers: u16) -> u32 {
    let has_af_xdp = devices.iter().any(|device| device.buffers_per_queue().is_some());
    if has_hugepages && !has_af_xdp {
        u32::try_from(HELD_PACKETS_MAX * usize::from(workers)).unwrap_or(u32::MAX)
    } else {
        SPARE_BUFFERS_MODEST
    }
}

/// Returns how many buffers each worker may hold. Without spare ones, it borrows what [`pool_for`] reserves for a full
/// handoff ring; more could leave a receive ring without buffers.
fn held_per_worker(spare: u32, workers: u16) -> usize {
    (spare as usize / usize::from(workers)).max(HELD_PACKETS_MIN / 2)
}

fn port_options(queues: u16, dpdk: &config::Dpdk) -> PortOptions {
    let (rx_descriptors, tx_descriptors) = (dpdk.rx_descriptors, dpdk.tx_descriptors);
    PortOptions { queues, rx_descriptors, tx_descriptors, ..PortOptions::default() }
}

/// Checks that the packet pools fit into `dpdk.memory_mb`, without starting DPDK. Returns the options of the pool for
/// ordinary packets and of the pool for long ones.
///
/// # Errors
/// Returns [`WorkerError::TooLittleMemory`] with the amount that is needed.
pub(crate) fn check_memory(
    [outside, inside]: [&config::Port; 2],
    local: Option<&config::Local>,
    dpdk: &config::Dpdk,
) -> Result<(MempoolOptions, MempoolOptions), WorkerError> {
    let second = (!outside.shares_device_with(inside)).then_some(&inside.device);
    let names = [Some(&outside.device), second, local.map(|local| &local.device)];
    let devices = names.into_iter().flatten().map(|name| device(name));
    let devices = devices.collect::<Result<Vec<_>, _>>()?;
    let (options, mtu) = (port_options(outside.queues, dpdk), outside.mtu.max(inside.mtu));
    let pools = (pool_for(&options, devices.iter(), mtu), long_pool_for(&options, mtu));
    let pool_bytes = pools.0.memory_bytes() + pools.1.memory_bytes();
    // The rest is for the drivers' own rings and tables.
    let needed_mb = (pool_bytes / 3 * 4).div_ceil(1 << 20);
    if needed_mb > u64::from(dpdk.memory_mb) {
        return Err(WorkerError::TooLittleMemory { needed_mb, memory_mb: dpdk.memory_mb });
    }
    Ok(pools)
}

/// The MTU of the kernel's interface under a device, where it is less than usual, as on most virtual networks.
/// Drivers on such an interface believe in the usual one, and the kernel drops what is longer without a word.
/// For more than the usual one buffers must be longer, too: that is what the `mtu` key is for.
fn narrow_mtu(device: &Device) -> Option<u16> {
    let mtu = interface_mtu(device.interface()?).ok()?;
    (mtu < MTU_USUAL).then_some(mtu)
}

/// Says which workers have their packets on another NUMA node: each access goes through the other processor.
fn warn_of_far_cpus(cpus: &[usize], node: Option<u16>) {
    let Some(node) = node else { return };
    let is_far = |cpu: &&usize| {
        let folder = format!("/sys/devices/system/cpu/cpu{cpu}");
        Path::new(&folder).exists() && !Path::new(&folder).join(format!("node{node}")).exists()
    };
    let far: Vec<&usize> = cpus.iter().filter(is_far).collect();
    if !far.is_empty() {
        tracing::warn!(cpus = ?far, node, "some CPUs in dpdk.cpus are on a different NUMA node than the outside NIC, \
            which reduces throughput; choose CPUs on node {node}");
    }
}

/// A device as the configuration names it. A frame must not wait for a link: it would leave in the
/// name of an owner of the past.
fn device(text: &str) -> Result<Device, DpdkError> {
    text.parse().map(Device::queued).map(Device::with_long_rings)
}

fn open_port(eal: Eal, device: &Device) -> Result<Port<Stopped>, DpdkError> {
    match device.port_number() {
        0 => Port::open(eal, device.port_name()),
        number => Port::open_of_device(eal, device.port_name(), number),
    }
}

fn start(
    port: Port<Stopped>,
    device: &Device,
    options: &PortOptions,
    pool: Mempool,
) -> Result<(OpenPort, Vec<QueuePair>), WorkerError> {
    let (handle, queues) = port.start(options, pool)?;
    for refusal in handle.refusals() {
        let without = "the NIC refused promiscuous or all-multicast mode, so it may receive only frames for its own \
            MAC address; IPv6 needs multicast frames";
        tracing::warn!(port = handle.name(), %refusal, "{without}");
    }
    let mac = queues.first().map_or(MacAddr::ZERO, |queue| queue.mac());
    let interface = device.interface().map(str::to_owned);
    let identity = device.interface().and_then(InterfaceIdentity::of);
    let links: Vec<String> = device.links().collect();
    let queues = if links.is_empty() {
        queues
    } else {
        queues.into_iter().map(QueuePair::of_bond).collect()
    };
    let socket_drops = SocketDrops::of(&handle, &links);
    Ok((OpenPort { handle, mac, interface, identity, links, socket_drops }, queues))
}

/// The station address of an interface of the kernel.
fn station_of(interface: &str) -> Result<MacAddr, WorkerError> {
    let fault = |source| WorkerError::LocalInterface { interface: interface.to_owned(), source };
    let text = fs::read_to_string(format!("/sys/class/net/{interface}/address")).map_err(fault)?;
    parse_station(text.trim()).ok_or_else(|| fault(io::ErrorKind::InvalidData.into()))
}

fn parse_station(text: &str) -> Option<MacAddr> {
    let mut octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16));
    let mut station = [0; 6];
    for octet in &mut station {
        *octet = octets.next()?.ok()?;
    }
    octets.next().is_none().then_some(MacAddr(station))
}

/// One pool for all ports: enough that every descriptor can hold a buffer while every worker has
/// its bursts, its cache and a full handoff ring. A buffer holds the longest frame of any port.
fn pool_for<'a>(
    port: &PortOptions,
    devices: impl Iterator<Item = &'a Device>,
    mtu: Option<u16>,
) -> MempoolOptions {
    let thread_cache = MempoolOptions::THREAD_CACHE_DEFAULT;
    let descriptors = u32::from(port.rx_descriptors) + u32::from(port.tx_descriptors);
    let (mut in_ports, mut is_exact) = (0, false);
    for device in devices {
        let own = device.buffers_per_queue();
        // Each link of a bond has rings of its own.
        let links = u32::try_from(device.links().count()).unwrap_or(u32::MAX).max(1);
        in_ports += own.unwrap_or(0).max(descriptors).saturating_mul(links);
        is_exact |= own.is_some();
    }
    let in_hand = 4 * u32::try_from(BURST).unwrap_or(u32::MAX);
    let handoff = u32::try_from(holdfast_datapath::HANDOFF_RING).unwrap_or(u32::MAX);
    // DPDK lets a thread's cache overfill by half before it gives back.
    let for_each_worker = in_ports + in_hand + thread_cache / 2 * 3 + handoff;
    let wanted = for_each_worker.saturating_mul(u32::from(port.queues));
    // One less than a power of two makes the pool's ring fit exactly. Of what such drivers keep it would be too
    // much for the usual memory.
    let round = wanted.checked_next_power_of_two().unwrap_or(1 << 31) - 1;
    let buffers = if is_exact { wanted } else { round };
    // Behind the packet there is room for link headers with tags. Some cards count in whole KiB, and what does
    // not fit comes in two buffers, to be copied.
    let frame = mtu.map_or(0, |mtu| mtu.saturating_add(64).next_multiple_of(1_024));
    let data_room_bytes = frame.max(MempoolOptions::DATA_ROOM_BYTES_DEFAULT);
    MempoolOptions { buffers, thread_cache, data_room_bytes, numa_node: None }
}

/// The pool for packets that are put together from fragments and longer than a buffer of [`pool_for`]: each
/// worker may have a burst of them in hand and another on its way to a second worker. Where frames are long
/// themselves, such packets leave whole, and a driver frees what it has sent only when its ring is full.
fn long_pool_for(port: &PortOptions, mtu: Option<u16>) -> MempoolOptions {
    let in_hand = 2 * u32::try_from(BURST).unwrap_or(u32::MAX);
    let is_jumbo = mtu.is_some_and(|mtu| mtu > MTU_USUAL);
    let in_ring = if is_jumbo { u32::from(port.tx_descriptors) } else { 0 };
    MempoolOptions::long((in_hand + in_ring).saturating_mul(u32::from(port.queues)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool_of(port: &PortOptions, ports: usize, mtu: Option<u16>) -> MempoolOptions {
        let card: Device = "0000:41:00.0".parse().unwrap();
        pool_for(port, iter::repeat_n(&card, ports), mtu)
    }

    /// Bytes of both pools.
    fn memory_bytes(port: &PortOptions, ports: usize, mtu: Option<u16>) -> u64 {
        pool_of(port, ports, mtu).memory_bytes() + long_pool_for(port, mtu).memory_bytes()
    }

    #[test]
    fn a_driver_that_keeps_buffers_of_its_own_leaves_enough() {
        let device: Device = "net_af_xdp0,iface=out0".parse().unwrap();
        let pool = pool_for(&PortOptions::default(), [&device, &device].into_iter(), None);
        assert!((2 * 4_096 + 1_024..12_288).contains(&pool.buffers), "{}", pool.buffers);
        let needed = pool.memory_bytes() / 3 * 4;
        assert!(needed < u64::from(EalConfig::MEMORY_MB_DEFAULT) << 20, "{needed}");
    }

    #[test]
    fn one_worker_fits_the_default_memory() {
        let port = PortOptions::default();
        assert_eq!(pool_of(&port, 2, None).buffers, 4095);
        assert!(memory_bytes(&port, 2, None) < u64::from(EalConfig::MEMORY_MB_DEFAULT) << 19);
        for (ports, mtu) in [(3, Some(1_500)), (2, Some(9_000))] {
            let needed = memory_bytes(&port, ports, mtu) / 3 * 4;
            assert!(needed < u64::from(EalConfig::MEMORY_MB_DEFAULT) << 20, "{ports} {mtu:?}");
        }
    }

    #[test]
    fn memory_that_the_queues_do_not_need_becomes_holding_buffers() {
        let port = PortOptions::default();
        let pools = [&pool_of(&port, 2, None), &long_pool_for(&port, None)];
        let spare = [16, 64, 128].map(|memory_mb| spare_buffers(pools, memory_mb));
        assert_eq!(spare, [0, 7_809, 20_097]);
    }

    #[test]
    fn holding_buffers_stay_modest_without_hugepages_and_with_af_xdp() {
        let most = |has_hugepages, device: &str| {
            most_spare_buffers(has_hugepages, &[device.parse().unwrap()], 4)
        };
        assert_eq!(most(true, "0000:41:00.0"), 4 * 32_768);
        assert_eq!(most(false, "0000:41:00.0"), 16_384);
        assert_eq!(most(true, "net_af_xdp0,iface=out0"), 16_384);
    }

    #[test]
    fn without_spare_buffers_a_worker_holds_only_what_the_pool_can_lend() {
        assert!(held_per_worker(0, 4) <= holdfast_datapath::HANDOFF_RING);
        assert_eq!(held_per_worker(16_384, 2), 8_192);
    }

    #[test]
    fn long_buffers_are_few_unless_a_port_may_keep_them() {
        let port = PortOptions { queues: 2, ..PortOptions::default() };
        let default = long_pool_for(&port, Some(1_500));
        assert_eq!(default.buffers, 256);
        assert!(default.memory_bytes() < 3 << 20);
        assert_eq!(long_pool_for(&port, Some(9_000)).buffers, 256 + 2 * 512);
    }

    #[test]
    fn an_interface_is_replaced_when_its_name_has_another_index() {
        let mut identity = InterfaceIdentity::of("lo").unwrap();
        assert!(!identity.is_replaced());
        identity.index += 1;
        assert!(identity.is_replaced());
        identity.name = "hf-missing".to_owned();
        assert!(!identity.is_replaced());
    }

    #[test]
    fn a_station_is_read_as_the_kernel_writes_it() {
        assert_eq!(parse_station("02:00:00:00:aa:01"), Some(MacAddr([2, 0, 0, 0, 0xaa, 1])));
        for text in ["", "02:00:00:00:aa", "02:00:00:00:aa:01:02", "02:00:00:00:aa:zz"] {
            assert_eq!(parse_station(text), None, "{text:?}");
        }
    }

    #[test]
    fn the_pool_grows_with_the_workers() {
        let pool = pool_of(&PortOptions { queues: 16, ..PortOptions::default() }, 2, None);
        assert_eq!(pool.buffers, 65_535);
    }

    #[test]
    fn a_buffer_holds_a_jumbo_frame() {
        let pool = pool_of(&PortOptions::default(), 2, Some(9_000));
        assert_eq!(pool.data_room_bytes, 9 << 10, "in whole KiB");
        assert!(pool.memory_bytes() < 40 << 20);
    }
}
