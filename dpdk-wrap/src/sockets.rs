//! The sockets through which `net_af_packet` receives. That driver has no interrupts and does not say which they are,
//! but whoever waits for one of them to be readable is woken by a frame.

use crate::{Port, Started};
use std::fs;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::path::Path;

/// A descriptor of each socket of these ports, which have one queue each. To be waited for, never read.
///
/// `None` unless all are of `net_af_packet` and theirs are the only packet sockets of this process.
pub fn packet_sockets(ports: &[&Port<Started>]) -> Option<Vec<OwnedFd>> {
    if !ports.iter().all(|port| port.name().starts_with("net_af_packet")) {
        return None;
    }
    let entries = fs::read_dir("/proc/self/fd").ok()?.flatten();
    let numbers: Vec<RawFd> = entries
        .filter(|entry| is_packet_socket(&entry.path()))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    if numbers.len() != ports.len() {
        return None;
    }
    // SAFETY: each port has a socket, so these are theirs, and the driver closes none while its port is started.
    let own = |number| unsafe { BorrowedFd::borrow_raw(number) }.try_clone_to_owned().ok();
    numbers.into_iter().map(own).collect()
}

/// By the name of its protocol, which every socket has as an attribute.
fn is_packet_socket(descriptor: &Path) -> bool {
    let mut name = [0; 16];
    let len = rustix::fs::getxattr(descriptor, "system.sockprotoname", &mut name[..]);
    len.is_ok_and(|len| name.get(..len) == Some(b"PACKET\0"))
}
