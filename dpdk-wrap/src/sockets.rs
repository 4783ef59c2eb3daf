//! Access to the packet sockets of the `net_af_packet` driver.
//!
//! The driver has no interrupts and does not expose its sockets, but a thread that polls them for
//! readability wakes up when a frame arrives. The sockets also count the frames that the kernel
//! drops when a receive ring is full, which the driver does not report for each queue.

use crate::error::{DpdkError, c_string};
use crate::{Port, PortStatistics, Started};
use holdfast_dpdk_sys as sys;
use std::cell::Cell;
use std::ffi::CString;
use std::fs;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::path::Path;

/// Returns a duplicate descriptor for the socket of each port. Each port must have one queue. Poll
/// the descriptors for readability, but never read from them.
///
/// Returns `None` unless all ports use `net_af_packet` and the process has no other packet sockets.
pub fn packet_sockets(ports: &[&Port<Started>]) -> Option<Vec<OwnedFd>> {
    if !ports.iter().all(|port| port.name().starts_with("net_af_packet")) {
        return None;
    }
    let numbers = all_packet_sockets();
    if numbers.len() != ports.len() {
        return None;
    }
    // SAFETY: each port has a socket, so these are theirs, and the driver closes none while its
    // port is started.
    let own = |number| unsafe { BorrowedFd::borrow_raw(number) }.try_clone_to_owned().ok();
    numbers.into_iter().map(own).collect()
}

/// Counters of the frames that the kernel dropped before they reached a `net_af_packet` port, or a
/// bond of such ports.
#[derive(Debug)]
pub struct SocketDrops(Vec<Socket>);

#[derive(Debug)]
struct Socket {
    descriptor: RawFd,
    /// The name of the port or of the bond's link.
    link: String,
    queue: usize,
    /// The total number of frames that the kernel dropped at this packet socket, kept here because
    /// the kernel resets its counter on every read.
    dropped: Cell<u64>,
}

impl SocketDrops {
    /// Starts counting the kernel's packet socket drops for a `net_af_packet` port and, if it is a
    /// bond, for its `links`. Counts nothing for other drivers. Call this before
    /// [`packet_sockets`], whose duplicate descriptors would be mistaken for further queues.
    pub fn of(port: &Port<Started>, links: &[String]) -> Self {
        let names = links.iter().map(String::as_str).chain([port.name()]);
        // SAFETY: a C string; a port is started, so the environment is up.
        let interface_of =
            |name: CString| unsafe { sys::holdfast_packet_port_interface(name.as_ptr()) };
        let interfaces = names.filter_map(|name| Some((name, interface_of(c_string(name).ok()?))));
        let mut sockets = Vec::new();
        for (name, interface) in interfaces.filter(|(_, interface)| *interface != 0) {
            let mut own = all_packet_sockets();
            // SAFETY: the function accepts any number and writes only to its own stack.
            own.retain(|&fd| unsafe { sys::holdfast_packet_socket_interface(fd) } == interface);
            for (queue, descriptor) in own.into_iter().enumerate() {
                // Frames that arrived before the port was started were not lost to a worker.
                take_drops(descriptor);
                sockets.push(Socket {
                    descriptor,
                    link: name.to_owned(),
                    queue,
                    dropped: Cell::new(0),
                });
            }
        }
        Self(sockets)
    }

    /// Reads the port's counters, and adds the frames that the kernel dropped at its packet sockets.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if a driver does not answer.
    pub fn statistics(&self, port: &Port<Started>) -> Result<PortStatistics, DpdkError> {
        // From DPDK 25.11, the driver also reads and resets the kernel's counters, but reports only
        // their sum. Reading them first keeps the drops of each queue.
        for socket in &self.0 {
            let new = take_drops(socket.descriptor);
            // Nobody reads the backup links of a bond.
            if !port.is_backup(&socket.link) {
                socket.dropped.set(socket.dropped.get() + new);
            }
        }

        let mut statistics = port.statistics()?;
        for socket in &self.0 {
            statistics.rx_missed += socket.dropped.get();
            if let Some(lost) = statistics.rx_queue_lost.get_mut(socket.queue) {
                *lost += socket.dropped.get();
            }
        }
        Ok(statistics)
    }
}

fn take_drops(descriptor: RawFd) -> u64 {
    // SAFETY: the function accepts any number and writes only to its own stack.
    unsafe { sys::holdfast_packet_socket_drops(descriptor) }.into()
}

/// Returns the packet sockets of this process in ascending order, which is the order in which the
/// driver opens the sockets of its queues.
fn all_packet_sockets() -> Vec<RawFd> {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let mut numbers: Vec<RawFd> = entries
        .filter(|entry| is_packet_socket(&entry.path()))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    numbers.sort_unstable();
    numbers
}

/// Recognizes a packet socket by its protocol name, which every socket has as an extended
/// attribute.
fn is_packet_socket(descriptor: &Path) -> bool {
    let mut name = [0; 16];
    let len = rustix::fs::getxattr(descriptor, "system.sockprotoname", &mut name[..]);
    len.is_ok_and(|len| name.get(..len) == Some(b"PACKET\0"))
}
