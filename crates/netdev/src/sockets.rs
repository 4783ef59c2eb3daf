//! The machine's TCP and UDP sockets.
//!
//! To list TCP connections, the kernel walks a hash table that grows with the machine's memory, which
//! takes milliseconds even if the table is empty. `/proc` always lists them, but `sock_diag` can list
//! the listeners alone. UDP sockets come from `/proc`, because their table is small, and because many
//! kernels have `sock_diag` for UDP only as a module.

use crate::netlink::{DUMP, exchange_with, message};
use crate::sys::words;
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use rustix::net::netlink::SOCK_DIAG;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};
use std::{fs, io};

/// The longest time between two scans of the TCP connections.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);

/// The message type in `linux/sock_diag.h`, and the state of a listener in `net/tcp_states.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u32 = 10;
/// The size of `struct inet_diag_sockid`.
const SOCKET_ID_LEN: usize = 48;
/// The offsets of the local port and address in `struct inet_diag_msg`.
const LOCAL_PORT_AT: usize = 4;
const LOCAL_ADDRESS_AT: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Socket {
    pub(crate) protocol: u8,
    pub(crate) local: SocketAddr,
    /// The other end, which is unspecified if the socket listens.
    pub(crate) remote: IpAddr,
}

/// A list of the machine's sockets in which only the TCP connections can be out of date.
#[derive(Debug)]
pub(crate) struct SocketWatch {
    /// The TCP listeners and connections of the last scan.
    listeners: BTreeSet<Socket>,
    connections: Vec<Socket>,
    next_scan: Instant,
    /// Whether the kernel may have `sock_diag` for TCP. If it does not, every review is a scan.
    pub(crate) has_diag: bool,
}

impl SocketWatch {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { listeners: BTreeSet::new(), connections: Vec::new(), next_scan: now, has_diag: true }
    }

    /// Returns the TCP connections of the last scan.
    pub(crate) fn connections(&self) -> &[Socket] {
        &self.connections
    }

    /// Returns all sockets. The TCP connections are current if the caller `needs_connections`.
    pub(crate) fn review(&mut self, now: Instant, needs_connections: bool) -> Vec<Socket> {
        // A listener that has closed may have left connections on its port.
        if needs_connections || now >= self.next_scan || !self.has_same_listeners() {
            let (listeners, connections) =
                from_proc(PROTOCOL_TCP).into_iter().partition(|it| it.remote.is_unspecified());
            self.connections = connections;
            self.listeners = BTreeSet::from_iter(listeners);
            self.next_scan = now + SCAN_INTERVAL;
        }

        let tcp = self.listeners.iter().chain(&self.connections).copied();
        tcp.chain(from_proc(PROTOCOL_UDP)).collect()
    }

    /// Returns whether the kernel confirms that the listeners are those of the last scan.
    fn has_same_listeners(&mut self) -> bool {
        if !self.has_diag {
            return false;
        }
        let found = listeners();
        // Each further request would make the kernel run `modprobe`.
        self.has_diag = !found.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        found.is_ok_and(|it| it == self.listeners)
    }
}

/// Scans all sockets.
pub(crate) fn all() -> Vec<Socket> {
    [PROTOCOL_TCP, PROTOCOL_UDP].map(from_proc).concat()
}

/// Asks `sock_diag` for the TCP listeners.
fn listeners() -> io::Result<BTreeSet<Socket>> {
    let mut found = BTreeSet::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        // This is a `struct inet_diag_req_v2`.
        let (kind, states) = ([family as u8, PROTOCOL_TCP, 0, 0], words(&[1 << TCP_LISTEN]));
        let head = [&kind[..], &states, &[0; SOCKET_ID_LEN]].concat();
        let request = message(SOCK_DIAG_BY_FAMILY, DUMP, &head, &[]);
        found
            .extend(exchange_with(Some(SOCK_DIAG), &request)?.iter().filter_map(|it| listener(it)));
    }
    Ok(found)
}

/// Parses the `struct inet_diag_msg` of a listener.
fn listener(answer: &[u8]) -> Option<Socket> {
    let port = u16::from_be_bytes(*answer.get(LOCAL_PORT_AT..)?.first_chunk()?);
    let address = answer.get(LOCAL_ADDRESS_AT..)?;
    let address = if i32::from(*answer.first()?) == libc::AF_INET {
        Ipv4Addr::from(*address.first_chunk::<4>()?).to_ipv6_compatible()
    } else {
        Ipv6Addr::from(*address.first_chunk::<16>()?)
    };
    let (local, remote) = (socket_address(address, port)?, Ipv4Addr::UNSPECIFIED.into());
    Some(Socket { protocol: PROTOCOL_TCP, local, remote })
}

fn from_proc(protocol: u8) -> Vec<Socket> {
    let parse = |line: &str| {
        let mut ends = line.split_whitespace().skip(1).map(end);
        Some(Socket { protocol, local: ends.next()??, remote: ends.next()??.ip() })
    };
    let mut found = Vec::new();
    for table in if protocol == PROTOCOL_TCP { ["tcp", "tcp6"] } else { ["udp", "udp6"] } {
        // A kernel without IPv6 lacks the second table.
        let text = fs::read_to_string(format!("/proc/thread-self/net/{table}"));
        found.extend(text.unwrap_or_default().lines().filter_map(parse));
    }
    found
}

/// Parses an address, which the kernel prints as 32-bit words, and a port.
fn end(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut octets = u128::from_str_radix(address, 16).ok()?.to_be_bytes();
    for word in octets.as_chunks_mut().0 {
        *word = u32::from_be_bytes(*word).to_ne_bytes();
    }
    socket_address(octets.into(), u16::from_str_radix(port, 16).ok()?)
}

/// Turns an embedded IPv4 address into a plain one. Returns `None` for the IPv6 loopback address.
fn socket_address(address: Ipv6Addr, port: u16) -> Option<SocketAddr> {
    let plain = address.to_ipv4().map_or(IpAddr::V6(address), IpAddr::V4);
    (!address.is_loopback()).then_some(SocketAddr::new(plain, port))
}
