//! Opens and starts the ports.

use super::dedicated::DedicatedPort;
use super::packet_interfaces::{self, PacketInterfaces};
use super::pools::Pools;
use super::port_monitor::{LinkState, PortCondition, PortControl};
use super::shared::{self, ClaimsThread, SharedPort};
use super::thread::PortUsers;
use super::{WorkerError, WorkerOptions};
use crate::common::log;
use crate::common::os::interface_mtu;
use crate::common::os::receive_queues;
use crate::config;
use crate::config::packet_memory::{Demand, MTU_STANDARD};
use holdfast_dpdk_wrap::{
    Device, DpdkError, Eal, Mempool, Port, PortOptions, PortStatistics, QueuePair, ResetScope,
    Started, Stopped, packet_sockets,
};
use holdfast_ike::EspSteering;
use holdfast_member::steering::CleartextSteering;
use holdfast_packet::{MacAddr, Nanos, Port as _, Side};
use holdfast_worker::AnyQueue;
use rustix::net::netdevice::name_to_index;
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::{fs, io, iter};

/// The started DPDK ports with their receive and transmit queues.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) eal: Eal,
    /// The mbuf pool that holds the packet buffers of all ports.
    pub(super) pool: Mempool,
    /// The number of packet buffers that each worker may use to queue packets while it waits for a
    /// Raft commit or a failover.
    pub(super) held: usize,
    /// The number of buffers that each worker may have on their way to other workers.
    pub(super) handoff: usize,
    pub(super) outside: OpenPort,
    /// The inside port, or `None` if the inside network is on the outside port.
    pub(super) inside: Option<OpenPort>,
    /// The DPDK port to a backend server on this host, with the MAC address of the host's end.
    pub(super) local: Option<(OpenPort, MacAddr)>,
    /// The queues of the port to a backend server on this host, one per worker.
    pub(super) local_queues: Vec<QueuePair>,
    /// Each worker's outside and inside queues. The inside queues are `None` if both sides share a
    /// port.
    pub(super) queues: Vec<(AnyQueue, Option<AnyQueue>)>,
    /// The threads that maintain the filters of the shared interfaces.
    pub(super) claims: Vec<ClaimsThread>,
}

/// A started port. Any query to its driver may block for a long time.
#[derive(Debug)]
pub(super) struct OpenPort {
    handle: Handle,
    pub(super) mac: MacAddr,
    /// The name of the kernel interface that underlies a DPDK port, if there is one.
    interface: Option<String>,
    /// The kernel interfaces below the port or its bond, as they were when the port was started.
    identities: Vec<InterfaceIdentity>,
    packet_interfaces: PacketInterfaces,
    /// The workers, once they have the queues.
    pub(super) users: PortUsers,
}

#[derive(Debug)]
enum Handle {
    Dpdk(DedicatedPort),
    Shared(SharedPort),
}

impl OpenPort {
    fn new(mac: MacAddr, handle: Handle, interface: Option<&str>) -> Self {
        let identities = interface.and_then(InterfaceIdentity::of).into_iter().collect();
        Self {
            handle,
            mac,
            interface: interface.map(str::to_owned),
            identities,
            packet_interfaces: PacketInterfaces::new(),
            users: PortUsers::default(),
        }
    }

    fn name(&self) -> Option<&str> {
        self.dpdk().map(Port::name).or(self.interface.as_deref())
    }

    /// Steers ESP to the workers, as far as the port can.
    pub(super) fn steer_esp(&mut self, workers: u16, udp_port: u16) -> EspSteering {
        match &mut self.handle {
            Handle::Dpdk(port) => port.steer_esp(workers, udp_port),
            Handle::Shared(_) => EspSteering::default(),
        }
    }

    /// Prepares a dedicated inside port to steer cleartext, and returns whether it can.
    pub(super) fn steer_cleartext(&mut self, workers: u16) -> bool {
        match &mut self.handle {
            Handle::Dpdk(port) => port.steer_cleartext(workers),
            Handle::Shared(_) => false,
        }
    }

    /// Returns the DPDK port, unless the interface is shared with the kernel.
    const fn dpdk(&self) -> Option<&Port<Started>> {
        match &self.handle {
            Handle::Dpdk(dedicated) => Some(&dedicated.port),
            Handle::Shared(_) => None,
        }
    }
}

/// The index of a kernel interface. A driver stays bound to it, so it cannot use a new interface of
/// the same name.
#[derive(Debug)]
struct InterfaceIdentity {
    name: String,
    index: u32,
    /// A socket for looking up the interface's index. A socket sees this process's network
    /// namespace, whereas sysfs may show another one.
    socket: UnixDatagram,
    /// Whether the interface has been missing. It can return with its index, but unbound.
    was_missing: Cell<bool>,
}

impl InterfaceIdentity {
    fn of(name: &str) -> Option<Self> {
        let socket = UnixDatagram::unbound().ok()?;
        let index = name_to_index(&socket, name).ok()?;
        Some(Self { name: name.to_owned(), index, socket, was_missing: Cell::new(false) })
    }

    /// Returns whether the interface's name now belongs to a different interface. While no
    /// interface has the name, a restart would not help.
    fn is_replaced(&self) -> bool {
        let index = name_to_index(&self.socket, &self.name);
        self.was_missing.set(self.was_missing.get() || index == Err(rustix::io::Errno::NODEV));
        index.is_ok_and(|index| index != self.index || self.was_missing.get())
    }
}

impl PortControl for OpenPort {
    fn review_links(&mut self, now: Nanos) -> LinkState {
        if self.identities.iter().any(InterfaceIdentity::is_replaced) {
            return LinkState { condition: PortCondition::Gone, ..LinkState::default() };
        }

        let mut state = match &mut self.handle {
            Handle::Dpdk(port) => port.review_links(now, &self.users),
            Handle::Shared(port) => port.review_links(now),
        };
        // Drivers on top of a kernel interface report a lost link late or never.
        state.is_up &= self.interface.as_deref().is_none_or(kernel_link_up);
        state.merging = self.packet_interfaces.review(now);
        state
    }

    fn statistics(&self) -> Option<PortStatistics> {
        match &self.handle {
            Handle::Dpdk(port) => port.statistics(),
            Handle::Shared(port) => Some(port.statistics()),
        }
    }

    fn has_stopped_ring(&mut self) -> Option<bool> {
        match &mut self.handle {
            Handle::Dpdk(_) => None,
            Handle::Shared(port) => Some(port.has_stopped_ring()),
        }
    }

    fn advance_steering(&mut self, wanted: Option<CleartextSteering>) {
        if let Handle::Dpdk(port) = &mut self.handle {
            port.advance_steering(wanted, &self.users);
        }
    }

    fn reopen(&mut self, scope: ResetScope) {
        let result = match &mut self.handle {
            Handle::Dpdk(port) => port.reopen(scope, &self.users).map_err(io::Error::other),
            Handle::Shared(port) => port.reopen(&self.users),
        };
        if let Err(error) = result {
            log::warn!(port = self.name(), %error, "cannot reopen the port");
        }
    }

    fn set_owner(&mut self, is_owner: bool, is_retry: bool) -> bool {
        let result = match &mut self.handle {
            Handle::Dpdk(port) => port.set_owner(is_owner).map_err(io::Error::other),
            Handle::Shared(port) => port.set_owner(is_owner),
        };
        if let Err(refusal) = &result
            && !is_retry
        {
            let port = self.name();
            log::warn!(port, %refusal, "the NIC refused a change of the filter for the \
                virtual MAC address; if it is a virtual function, set `trust on` and `spoofchk off` for it");
        }
        result.is_ok()
    }
}

/// Returns a file descriptor for each port that is readable while a frame waits in these queues of one
/// of the `workers`. Returns none unless every port has one.
pub(super) fn sockets(
    ports: &[Option<OpenPort>],
    (outside, inside): &(AnyQueue, Option<AnyQueue>),
    workers: usize,
) -> Vec<OwnedFd> {
    let handles: Vec<_> = ports.iter().flatten().filter_map(OpenPort::dpdk).collect();
    let readiness = |queue: &AnyQueue| match queue {
        AnyQueue::Shared { queue, .. } => queue.readiness().ok(),
        AnyQueue::Dpdk(_) | AnyQueue::Closed => None,
    };
    let shared = || iter::once(outside).chain(inside).map(readiness).collect();
    let dedicated = || (workers == 1).then(|| packet_sockets(&handles)).flatten();
    if handles.is_empty() { shared() } else { dedicated() }.unwrap_or_default()
}

/// Returns an interface's carrier state from sysfs, which changes immediately, whereas the
/// operational state lags by up to a second.
///
/// The carrier is unreadable while the interface is administratively down. A missing interface
/// counts as up, because sysfs may show another network namespace.
fn kernel_link_up(interface: &str) -> bool {
    match fs::read_to_string(format!("/sys/class/net/{interface}/carrier")) {
        Ok(carrier) => carrier.trim() == "1",
        // The kernel answers EINVAL for an interface that is down. Other errors, such as a lack of
        // file descriptors, say nothing about the link.
        Err(error) => error.kind() != io::ErrorKind::InvalidInput,
    }
}

/// Starts DPDK, opens the ports and creates their queues.
pub(super) fn open(plan: &WorkerOptions) -> Result<Ports, WorkerError> {
    let workers = plan.outside.queues;
    if workers == 0 || plan.inside.queues != workers {
        return Err(WorkerError::QueuesDiffer { outside: workers, inside: plan.inside.queues });
    }
    let second = (!plan.outside.shares_device_with(&plan.inside)).then_some(&plan.inside);
    let local = plan.local.as_ref().map(|local| device(&local.device)).transpose()?;
    let demand = Demand::new([&plan.outside, &plan.inside], plan.local.as_ref(), &plan.dpdk)
        .map_err(DpdkError::from)?;
    demand.check()?;
    // The devices that other devices are built from must come first.
    let below = plan.dpdk.devices.iter().map(|text| text.parse());
    let mut all: Vec<Device> = below.collect::<Result<_, _>>().map_err(DpdkError::from)?;
    for port in iter::once(&plan.outside).chain(second).filter(|it| it.shared_interface().is_none())
    {
        all.push(device(&port.device)?);
    }
    all.extend(local.clone());
    packet_interfaces::prepare(&all)?;
    let pools = Pools::start(&demand, &plan.dpdk, all)?;
    let Pools { eal, packets: pool, long, layout, .. } = pools;
    let options_of = |mtu: Option<u16>, device: &Device| {
        let [rx_descriptors, tx_descriptors] = demand.rings_of(device, layout.halvings);
        let mtu = mtu.or_else(|| reduced_mtu(device));
        // All ports share one pool, so only a rare frame in a long buffer must be copied for fast
        // free.
        let shared = PortOptions { queues: workers, fast_free: true, ..PortOptions::default() };
        PortOptions { rx_descriptors, tx_descriptors, mtu, ..shared }
    };
    let mut claims = Vec::new();
    let mut open_for = |config: &config::Port, sides| -> Result<(_, Vec<_>), WorkerError> {
        if let Some(name) = config.shared_interface() {
            let (interface, queues, thread) = shared::open(plan, config, sides)?;
            claims.push(thread);
            let any = |queue| AnyQueue::Shared { queue: Box::new(queue), packets: pool, long };
            let port = OpenPort::new(interface.mac(), Handle::Shared(interface), Some(name));
            return Ok((port, queues.into_iter().map(any).collect()));
        }
        let device = device(&config.device)?;
        let mut port = open_port(eal, &device)?;
        port.set_filters(super::steering::filters_for(plan, sides, port.mac()?));
        let (mut port, queues) =
            start(port, &device, &options_of(config.mtu, &device), pool, long)?;
        let below = plan.dpdk.devices.iter().filter_map(|it| it.parse::<Device>().ok());
        let links = below.filter(|it| device.bond_members().any(|link| link == it.port_name()));
        for link in links {
            port.identities.extend(link.interface().and_then(InterfaceIdentity::of));
            port.packet_interfaces.add(&link);
        }
        Ok((
            port,
            queues.into_iter().map(|it| AnyQueue::Dpdk(it.with_long_buffers(long))).collect(),
        ))
    };
    let sides: &[Side] = if second.is_some() { &[Side::Outside] } else { &Side::ALL };
    let (outside, outside_queues) = open_for(&plan.outside, sides)?;
    let (inside_open, inside_queues) =
        second.map(|port| open_for(port, &[Side::Inside])).transpose()?.unzip();
    let (mut local_open, mut local_queues) = (None, Vec::new());
    if let (Some(device), Some(config)) = (&local, &plan.local) {
        let mac = interface_mac(&config.interface)?;
        let port = open_port(eal, device)?;
        let (port, queues) = start(port, device, &options_of(None, device), pool, long)?;
        (local_open, local_queues) = (Some((port, mac)), queues);
    }
    let held = pools.holding_buffers(&demand, plan.dpdk.commit_time_ms);
    let inside_queues =
        inside_queues.into_iter().flatten().map(Some).chain(iter::repeat_with(|| None));
    let queues = outside_queues.into_iter().zip(inside_queues).collect();
    Ok(Ports {
        eal,
        pool,
        held,
        handoff: layout.handoff,
        outside,
        inside: inside_open,
        local: local_open,
        local_queues,
        queues,
        claims,
    })
}

/// Returns the MTU of a device's kernel interface if it is below 1500, as on most virtual networks.
///
/// Drivers on such an interface assume 1500, and the kernel silently drops longer packets. An MTU
/// above 1500 also needs larger buffers, so it must be set with the `mtu` option.
pub(super) fn reduced_mtu(device: &Device) -> Option<u16> {
    let mtu = interface_mtu(device.interface()?).ok()?;
    (mtu < MTU_STANDARD).then_some(mtu)
}

/// Parses a DPDK device from the configuration. Frames must not wait for a link to come up, because
/// this member may no longer be the owner when they leave.
pub(super) fn device(text: &str) -> Result<Device, DpdkError> {
    Ok(text.parse::<Device>()?.through_qdisc().with_long_rings())
}

pub(super) fn open_port(eal: Eal, device: &Device) -> Result<Port<Stopped>, DpdkError> {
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
    long: Mempool,
) -> Result<(OpenPort, Vec<QueuePair>), WorkerError> {
    let (handle, queues) = port.start(options, pool)?;
    for refusal in handle.refusals() {
        let without = "the NIC refused promiscuous mode, all-multicast mode or a MAC filter; if it refused a filter, \
            IPv6 may not work until the virtual function is trusted";
        log::warn!(port = handle.name(), %refusal, "{without}");
    }
    if let Some(warning) = unread_queues(Path::new("/sys/class/net"), device, options.queues) {
        log::warn!(port = handle.name(), "{warning}");
    }
    let mac = queues.first().map_or(MacAddr::ZERO, |queue| queue.mac());
    let links: Vec<String> = device.bond_members().collect();
    let handle = Handle::Dpdk(DedicatedPort::new(handle, &links, long));
    let mut port = OpenPort::new(mac, handle, device.interface());
    port.packet_interfaces.add(device);
    Ok((port, queues))
}

/// Returns a warning if the interface of an AF_XDP port has more receive queues than the port
/// opens. This is not an error, because the operator may steer all traffic to the opened queues.
fn unread_queues(interfaces: &Path, device: &Device, opened: u16) -> Option<String> {
    let interface = device.interface().filter(|_| device.is_af_xdp())?;
    let count = receive_queues(interfaces, interface)?;
    (count > opened.into()).then(|| {
        format!(
            "{interface} has {count} receive queues, but net_af_xdp reads only {opened}, so frames on the \
             others are lost; run `ethtool -L {interface} combined {opened}` before holdfastd starts"
        )
    })
}

/// Returns the MAC address of a kernel interface.
fn interface_mac(interface: &str) -> Result<MacAddr, WorkerError> {
    let fault = |source| WorkerError::LocalInterface { interface: interface.to_owned(), source };
    let text = fs::read_to_string(format!("/sys/class/net/{interface}/address")).map_err(fault)?;
    parse_mac(text.trim()).ok_or_else(|| fault(io::ErrorKind::InvalidData.into()))
}

fn parse_mac(text: &str) -> Option<MacAddr> {
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_interface_is_detected_as_recreated_when_its_name_has_another_ifindex() {
        let mut identity = InterfaceIdentity::of("lo").unwrap();
        assert!(!identity.is_replaced());
        identity.index += 1;
        assert!(identity.is_replaced());
        identity.name = "hf-missing".to_owned();
        assert!(!identity.is_replaced());
        (identity.name, identity.index) = ("lo".to_owned(), identity.index - 1);
        assert!(identity.is_replaced(), "it has returned with its previous index");
    }

    #[test]
    fn af_xdp_interface_with_more_receive_queues_than_workers_causes_a_warning() {
        let interfaces = tempfile::tempdir().unwrap();
        for queue in ["rx-0", "rx-1", "tx-0", "tx-1"] {
            fs::create_dir_all(interfaces.path().join("eth1/queues").join(queue)).unwrap();
        }
        let warning =
            |text: &str, opened| unread_queues(interfaces.path(), &text.parse().unwrap(), opened);
        assert!(
            warning("net_af_xdp0,iface=eth1", 1).unwrap().contains("ethtool -L eth1 combined 1")
        );
        assert_eq!(warning("net_af_xdp0,iface=eth1,queue_count=2", 2), None);
        assert_eq!(warning("net_af_packet0,iface=eth1", 1), None);
    }

    #[test]
    fn mac_addresses_are_parsed_in_sysfs_format() {
        assert_eq!(parse_mac("02:00:00:00:aa:01"), Some(MacAddr([2, 0, 0, 0, 0xaa, 1])));
        for text in ["", "02:00:00:00:aa", "02:00:00:00:aa:01:02", "02:00:00:00:aa:zz"] {
            assert_eq!(parse_mac(text), None, "{text:?}");
        }
    }
}
