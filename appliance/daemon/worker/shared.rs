//! Ports on an interface that is shared with the kernel.

mod claims;
mod hidden;
mod port;
mod report;
mod routes;
mod spis;

pub(super) use claims::ClaimsThread;
pub(super) use port::SharedPort;

use super::{WorkerError, WorkerOptions, steering};
use crate::common::log;
use crate::config::{self, Driver};
use crate::daemon::platform::descriptor_store;
use holdfast_netdev::{Attachment, Interface, Options, Queue};
use holdfast_packet::{MacAddr, Side};
use report::Reporter;
use std::io;

/// Opens the shared interface of `port`, which serves `sides`.
pub(super) fn open(
    plan: &WorkerOptions,
    port: &config::Port,
    sides: &'static [Side],
) -> Result<(SharedPort, Vec<Queue>, ClaimsThread), WorkerError> {
    let name = port.device.as_str();
    let failed = |mut source: io::Error| {
        if source.kind() == io::ErrorKind::PermissionDenied {
            source = io::Error::other(format!(
                "{source}; under systemd, run `holdfast host allow-sharing`; in a container, run `holdfast doctor`"
            ));
        }
        WorkerError::Shared { interface: name.to_owned(), source }
    };
    let own = port.address.ok_or_else(|| failed(io::ErrorKind::AddrNotAvailable.into()))?;
    let filters = steering::filters_for(plan, sides, MacAddr::ZERO);
    let (interface, queues, mut keeper) = Interface::open(Options {
        name,
        own,
        workers: port.queues,
        nat_traversal_port: plan.nat_traversal_port,
        mtu_max: port.mtu_within(Attachment::read(name).map_err(failed)?.mtu),
        virtual_macs: filters.unicast,
        all_multicast: !filters.multicast.is_empty(),
        merges_esp: !port.sends_esp_singly && sides.contains(&Side::Outside),
        reaches_host: sides.contains(&Side::Inside),
    })
    .map_err(failed)?;
    if descriptor_store::exists() && sides.contains(&Side::Inside) {
        keeper.guard_ports(&interface).map_err(failed)?;
    }
    if sides.contains(&Side::Outside) {
        keeper.watch_ike(&interface).map_err(failed)?;
    }
    // With two ports, the machine's own path says nothing about the inside router. An operator who
    // writes a router into `[outside]` asks for that router.
    if sides == Side::ALL && port.gateway.is_none() {
        keeper.close_other_vpns();
    }
    let (mut reporter, reports) = Reporter::new(sides, own);
    // This can reset the NIC, which must not happen to an owner.
    reporter.turn_lro_off(name);
    if let Some(error) = interface.merge_refusal() {
        log::info!(
            "{name} receives ESP in single frames, because the kernel refuses to merge it: {error}"
        );
    }
    if port.driver == Driver::AfXdp {
        log::warn!("driver = \"af_xdp\" no longer has an effect, so you can remove it");
    }
    log::info!("{name} is shared with the kernel through af_packet");
    let claims = ClaimsThread::start(
        name.to_owned(),
        sides,
        plan.blocks_file.clone(),
        keeper,
        (reporter, reports),
    )
    .map_err(WorkerError::Thread)?;
    let port = SharedPort::new(name, interface, &queues).map_err(failed)?;
    Ok((port, queues, claims))
}
