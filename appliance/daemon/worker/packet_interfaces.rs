//! The kernel interfaces below `net_af_packet` ports, which the daemon prepares by itself.
//!
//! Nothing is restored when the daemon ends. The interfaces serve nothing else, and a change of their
//! offloads can reset the NIC.

use super::WorkerError;
use crate::common::log;
use holdfast_dpdk_wrap::Device;
use holdfast_netdev::{Offloads, prepare_dedicated};
use holdfast_packet::Nanos;

/// The interval at which offloads are turned off again, because a network manager may restore them.
const REVIEW_MS: u64 = 2_000;

/// Prepares the interfaces of those `devices` that need it. This must precede the start of DPDK, which
/// binds its sockets to them.
pub(super) fn prepare(devices: &[Device]) -> Result<(), WorkerError> {
    devices.iter().filter_map(Device::packet_interface).try_for_each(|name| {
        prepare_dedicated(name)
            .map_err(|source| WorkerError::Dedicated { interface: name.to_owned(), source })
    })
}

/// Turns the unwanted offloads of `interfaces` off, and logs each change.
pub(super) fn turn_off(offloads: &mut Offloads, interfaces: &[&str]) {
    for name in offloads.turn_off(interfaces) {
        log::info!(
            "turned off a receive offload (LRO or GRO) on {name}, because its frames cannot be forwarded"
        );
    }
}

/// The interfaces below one port, or below the links of its bond.
#[derive(Debug)]
pub(super) struct PacketInterfaces {
    names: Vec<String>,
    offloads: Offloads,
    next_review: Nanos,
}

impl PacketInterfaces {
    pub(super) const fn new() -> Self {
        Self { names: Vec::new(), offloads: Offloads::dedicated(), next_review: Nanos::ZERO }
    }

    /// Adds the interface of a device, if its driver is `net_af_packet`.
    pub(super) fn add(&mut self, device: &Device) {
        self.names.extend(device.packet_interface().map(str::to_owned));
    }

    /// Keeps the offloads off, and returns the interfaces that refuse.
    pub(super) fn review(&mut self, now: Nanos) -> Vec<String> {
        if now >= self.next_review {
            self.next_review = now.plus_ms(REVIEW_MS);
            let names: Vec<&str> = self.names.iter().map(String::as_str).collect();
            turn_off(&mut self.offloads, &names);
        }
        self.offloads.refusing.clone()
    }
}
