//! Has the kernel merge the ESP in UDP that it receives, as it merges TCP (GRO).
//!
//! Linux merges a datagram only if it finds a socket with the option `UDP_GRO` for it. A socket on port
//! 4500 would keep the machine's programs from using that port, and the interface's option
//! `rx-udp-gro-forwarding` would merge all other UDP traffic too. Therefore, a BPF program answers the
//! search with a socket on another port. That socket is never read, because tc ingress takes the frames
//! from the kernel.
//!
//! Before Linux 6.9, merging can lose or repeat a congestion mark (ECN).

use crate::filter::Filter;
use crate::netlink::Link;
use crate::offloads::stack;
use crate::sys::bpf::{LINK_SOCKET_LOOKUP, Map, MapKind, link};
use crate::sys::{number, set_option, words};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

/// The socket and the attached program. The kernel stops merging when they are dropped.
#[derive(Debug)]
pub(crate) struct MergeRequest {
    _socket: OwnedFd,
    _link: OwnedFd,
}

impl MergeRequest {
    pub(crate) fn new(filter: &Filter, interface: &str) -> io::Result<Self> {
        let socket = loopback_socket(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into())
            .or_else(|_| loopback_socket(Ipv4Addr::LOCALHOST.into()))?;
        set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, &words(&[1]))?;

        let sockets = Map::new(MapKind::Sockets, 1)?;
        sockets.set(&[0; 4], Some(number(&socket)))?;

        // The NIC merges, before a bond, a bridge or a VLAN gets the frames.
        let links = stack(interface).into_iter().filter_map(|name| Link::named(&name).ok());
        let indexes = Vec::from_iter(links.map(|link| link.index()));
        let program = filter.for_lookup(&indexes, &sockets)?;

        let namespace = OwnedFd::from(File::open("/proc/thread-self/ns/net")?);
        let link = link(&program, number(&namespace), LINK_SOCKET_LOOKUP, 0)?;
        Ok(Self { _socket: socket, _link: link })
    }
}

/// Opens a UDP socket on the loopback address, because the kernel lets a program assign only a bound
/// one. An IPv6 socket with an IPv4-mapped address can be assigned for both IP versions.
fn loopback_socket(address: IpAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }

    // The loopback interface may be down.
    sockopt::set_ip_freebind(&socket, true)?;
    bind(&socket, &SocketAddr::new(address, 0))?;
    Ok(socket)
}
