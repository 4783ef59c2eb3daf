//! Packet I/O on a network interface that is shared with the Linux kernel.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! ```text
//!   interface --> GRO --> packet socket --> tc ingress --> firewall, sockets
//!                           | claimed        | claimed        ^  | routes to peers
//!                           v                v                |  v
//!                         Queue            dropped          TUN device
//!                          | ^                                  ^
//!   interface <-- packet --' '----------------------------------'
//!                 socket
//! ```
//!
//! One BPF filter with one table of rules runs at both hooks, and [`Keeper`] derives the rules
//! from the gateway's [`Claims`] and the machine's addresses. The filter stops working when its file
//! descriptors close, so a crash leaves the interface to the kernel. Only the gateway's ports can
//! stay closed until the next start; see [`Keeper::guard_ports`].
//!
//! Merged frames other than TCP and ESP in UDP reach the queue from tc ingress, through a TAP device.
//!
//! DPDK's `net_af_packet` and `net_af_xdp` cannot do this: the first neither filters nor splits merged
//! frames, and the second cannot give a frame to both the kernel and the application. AF_XDP sockets
//! beside the packet sockets were no faster, and XDP turns off the receive offloads of some NICs.
//!
//! The `unsafe` code is in `sys`, for system calls and shared rings that have no safe interface.

#![deny(unsafe_code)]

mod attachment;
mod bonds;
mod bpf;
mod claims;
mod cluster_ports;
mod dedicated;
mod destinations;
mod detour;
mod device;
mod device_watch;
mod filter;
mod forwarded_ports;
mod host_link;
mod host_ports;
mod ingress;
mod interface;
mod keeper;
mod merge_request;
pub mod netlink;
mod offloads;
mod own_spis;
mod packet_ring;
mod permissions;
mod port_ages;
mod port_guard;
mod queue;
mod sockets;
mod stray_ike;
mod sys;

pub use attachment::Attachment;
pub use bonds::bond_links;
pub use claims::Claims;
pub use cluster_ports::{is_from_peer, recognize_peers, refuse_peers};
pub use dedicated::prepare_dedicated;
pub use detour::{Detour, INTERNET_HOST, PeerExit};
pub use forwarded_ports::legacy_private_servers;
pub use host_link::{
    HOST_INTERFACE, MachineNetworks, PEER_METRICS, Peers, VpnRoute, remove_peer_routes,
    restore_blocks,
};
pub use host_ports::{Division, KernelPorts};
pub use interface::{Interface, Losses, Options};
pub use ipnet::IpNet as Network;
pub use keeper::Keeper;
pub use offloads::Offloads;
pub use own_spis::{OwnSpi, OwnSpis};
pub use packet_ring::RingWatch;
pub use permissions::check_permissions;
pub use port_guard::remove_port_guards;
pub use queue::Queue;
pub use stray_ike::StrayIke;

use std::time::Duration;
use std::{io, thread};

/// The retries for a busy resource, which last a second in all.
const BUSY_RETRIES: u32 = 50;
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// Repeats `acquire` while it finds its resource busy. The kernel may still be releasing the devices
/// of a process that was just killed.
fn when_free<T>(acquire: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..BUSY_RETRIES {
        match acquire() {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => thread::sleep(BUSY_PAUSE),
            outcome => return outcome,
        }
    }
    acquire()
}

/// Returns a function that adds the failed step to an error's message.
fn cannot(step: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {step}: {error}"))
}

#[cfg(test)]
mod tests;
