//! Ports on an interface that is shared with the kernel.

mod claims;
mod report;
mod routes;

pub(super) use claims::ClaimsThread;

use super::{WorkerError, WorkerOptions, steering};
use crate::common::log;
use crate::config::{self, Driver};
use crate::daemon::platform::descriptor_store;
use holdfast_api::Problem;
use holdfast_dpdk_wrap::PortStatistics;
use holdfast_netdev::{Attachment, Interface, Options, Queue};
use holdfast_packet::{MacAddr, Side};
use report::Reporter;
use std::path::Path;
use std::{fs, io};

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
        mtu_max: port.mtu_within(Attachment::read(name).map_err(failed)?.mtu),
        virtual_macs: filters.unicast,
        all_multicast: !filters.multicast.is_empty(),
        reaches_host: sides.contains(&Side::Inside),
    })
    .map_err(failed)?;
    if descriptor_store::exists() && sides.contains(&Side::Inside) {
        keeper.guard_ports(&interface).map_err(failed)?;
    }
    let directory = Path::new("/sys/class/net").join(name);
    let wants_xdp = port.driver == Driver::AfXdp && sides.contains(&Side::Outside);
    let has_xdp = wants_xdp && !passes_xdp_down(&directory);
    let notice = (has_xdp && has_driver(&directory, "virtio_net"))
        .then(|| Problem::xdp_disables_offloads(name));
    let (mut reporter, reports) = Reporter::new(sides, own, notice);
    // This can reset the NIC, which must not happen to an owner.
    reporter.turn_lro_off(name);
    if has_xdp {
        interface.attach_xdp(&mut queues).map_err(|error| {
            let advice =
                "XDP needs Linux 5.18, and many drivers refuse it, at least at a large MTU, so remove outside.driver";
            failed(io::Error::new(error.kind(), format!("{error}; {advice}")))
        })?;
    } else if wants_xdp {
        log::warn!(
            "outside.driver is ignored, because AF_XDP would miss the frames of the interfaces below {name}"
        );
    }
    let driver = if has_xdp { "af_xdp" } else { "af_packet" };
    log::info!("{name} is shared with the kernel through {driver}");
    let claims = ClaimsThread::start(
        name.to_owned(),
        sides,
        plan.blocks_file.clone(),
        keeper,
        (reporter, reports),
    )
    .map_err(WorkerError::Thread)?;
    Ok((interface, queues, claims))
}

fn has_driver(interface: &Path, name: &str) -> bool {
    fs::read_link(interface.join("device/driver")).is_ok_and(|it| it.ends_with(name))
}

/// Returns whether the interface with this sysfs directory passes an XDP program on to its ports, whose
/// frames our sockets would reject.
fn passes_xdp_down(interface: &Path) -> bool {
    interface.join("bonding").exists() || has_driver(interface, "hv_netvsc")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xdp_is_not_tried_on_a_bond_or_on_hyper_v() {
        let is_tried = |(directory, driver): (&str, &str)| {
            let interface = tempfile::tempdir().unwrap();
            let directory = interface.path().join(directory);
            fs::create_dir(&directory).unwrap();
            std::os::unix::fs::symlink(format!("../drivers/{driver}"), directory.join("driver"))
                .unwrap();
            !passes_xdp_down(interface.path())
        };
        let cases =
            [("queues", ""), ("device", "virtio_net"), ("device", "hv_netvsc"), ("bonding", "")];
        assert_eq!(cases.map(is_tried), [true, true, false, false]);
    }
}
