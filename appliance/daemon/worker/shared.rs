//! Ports on an interface that is shared with the kernel.

mod claims;
mod routes;

pub(super) use claims::ClaimsThread;

use super::{WorkerError, WorkerOptions, steering};
use crate::common::log;
use crate::config::packet_memory::MTU_STANDARD;
use crate::config::{self, Driver};
use crate::daemon::platform::descriptor_store;
use holdfast_dpdk_wrap::{Mbuf, Mempool, PortStatistics, QueuePair};
use holdfast_netdev::{Interface, Options, Queue};
use holdfast_packet::{ArrayVec, BURST, MacAddr, Port, Side};
use std::path::Path;
use std::{fs, io};

/// The NIC drivers that keep their link while an XDP program is attached or removed. Nearly all others
/// restart it, which would interrupt the machine's other traffic at each start and stop.
const SEAMLESS_XDP: [&str; 2] = ["sfc", "virtio_net"];

/// Opens the shared interface of `port`, which serves `sides`.
pub(super) fn open(
    plan: &WorkerOptions,
    port: &config::Port,
    sides: &'static [Side],
) -> Result<(Interface, Vec<Queue>, ClaimsThread), WorkerError> {
    let name = port.device.as_str();
    let failed = |mut source: io::Error| {
        if source.kind() == io::ErrorKind::PermissionDenied {
            source = io::Error::other(format!(
                "{source}; under systemd, run `holdfast host allow-sharing`"
            ));
        }
        WorkerError::Shared { interface: name.to_owned(), source }
    };
    let own = port.address.ok_or_else(|| failed(io::ErrorKind::AddrNotAvailable.into()))?;
    let filters = steering::filters_for(plan, sides, MacAddr::ZERO);
    let (mut interface, mut queues, mut keeper) = Interface::open(Options {
        name,
        own,
        workers: port.queues,
        mtu_max: port.mtu.unwrap_or(MTU_STANDARD),
        virtual_macs: filters.unicast,
        all_multicast: !filters.multicast.is_empty(),
        reaches_host: sides.contains(&Side::Inside),
    })
    .map_err(failed)?;
    if descriptor_store::exists() && sides.contains(&Side::Inside) {
        keeper.guard_ports(&interface).map_err(failed)?;
    }
    let obstacle = match port.driver {
        _ if !sides.contains(&Side::Outside) => Some("the inside port receives no ESP".to_owned()),
        Driver::AfPacket => Some("outside.driver selects it".to_owned()),
        Driver::AfXdp => interface.attach_xdp(&mut queues).map(|()| None).map_err(failed)?,
        Driver::Auto => obstacle_to_xdp(&Path::new("/sys/class/net").join(name))
            .map(str::to_owned)
            .or_else(|| interface.attach_xdp(&mut queues).err().map(|error| error.to_string())),
    };
    let driver = if obstacle.is_some() { "af_packet" } else { "af_xdp" };
    let reason = obstacle.as_deref().unwrap_or("the interface's driver supports XDP");
    log::info!(reason, "{name} is shared with the kernel through {driver}");
    let claims = ClaimsThread::start(name.to_owned(), sides, plan.blocks_file.clone(), keeper)
        .map_err(WorkerError::Thread)?;
    Ok((interface, queues, claims))
}

/// Returns the reason not to try XDP on the interface with this sysfs directory.
fn obstacle_to_xdp(interface: &Path) -> Option<&'static str> {
    let driver = fs::read_link(interface.join("device/driver")).ok();
    let is = |name| driver.as_ref().is_some_and(|it| it.ends_with(name));
    // Both pass the program on to their ports, whose frames our sockets would reject.
    if interface.join("bonding").exists() || is("hv_netvsc") {
        return Some("AF_XDP would miss the frames of the interfaces below this one");
    }
    (driver.is_some() && !SEAMLESS_XDP.into_iter().any(is))
        .then_some("XDP may reset this NIC's link")
}

pub(super) fn statistics(interface: &Interface) -> PortStatistics {
    let losses = interface.losses();
    PortStatistics {
        rx_missed: losses.missed,
        rx_no_buffer: losses.no_buffer,
        rx_too_long: losses.too_long,
        rx_errors: losses.malformed,
        tx_errors: losses.unsent,
        ..PortStatistics::default()
    }
}

/// A worker's queues on either kind of port.
#[derive(Debug)]
pub(super) enum AnyQueue {
    Dpdk(QueuePair),
    Shared { queue: Box<Queue>, packets: Mempool, long: Mempool },
}

impl Port for AnyQueue {
    type Buf = Mbuf;

    #[inline]
    fn rx(&mut self, into: &mut ArrayVec<Mbuf, BURST>) -> usize {
        match self {
            Self::Dpdk(queue) => queue.rx(into),
            Self::Shared { queue, packets, long } => {
                // The kernel's MTU may be larger than the port's. The sender then needs an ICMP error.
                queue.receive(into, |len| packets.alloc(len).or_else(|| long.alloc(len)))
            }
        }
    }

    #[inline]
    fn tx(&mut self, from: &mut ArrayVec<Mbuf, BURST>) -> usize {
        match self {
            Self::Dpdk(queue) => queue.tx(from),
            Self::Shared { queue, .. } => queue.send(from),
        }
    }

    fn send_control_frames(&mut self) {
        if let Self::Dpdk(queue) = self {
            queue.send_control_frames();
        }
    }

    fn alloc(&mut self, len: usize) -> Option<Mbuf> {
        match self {
            Self::Dpdk(queue) => queue.alloc(len),
            Self::Shared { packets, .. } => packets.alloc(len),
        }
    }

    fn alloc_long(&mut self, len: usize) -> Option<Mbuf> {
        match self {
            Self::Dpdk(queue) => queue.alloc_long(len),
            Self::Shared { long, .. } => long.alloc(len),
        }
    }

    fn mac(&self) -> MacAddr {
        match self {
            Self::Dpdk(queue) => queue.mac(),
            Self::Shared { queue, .. } => queue.mac(),
        }
    }

    fn mtu(&self) -> u16 {
        match self {
            Self::Dpdk(queue) => queue.mtu(),
            Self::Shared { queue, .. } => queue.mtu(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xdp_is_not_tried_on_a_bond_or_where_it_would_reset_the_link() {
        let is_tried = |(directory, driver): (&str, &str)| {
            let interface = tempfile::tempdir().unwrap();
            let directory = interface.path().join(directory);
            fs::create_dir(&directory).unwrap();
            std::os::unix::fs::symlink(format!("../drivers/{driver}"), directory.join("driver"))
                .unwrap();
            obstacle_to_xdp(interface.path()).is_none()
        };
        let cases = [("queues", ""), ("device", "virtio_net"), ("device", "ena"), ("bonding", "")];
        assert_eq!(cases.map(is_tried), [true, true, false, false]);
    }
}
