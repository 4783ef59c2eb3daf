//! TCP segments with any source address, which a host of the testbed sends through a raw socket.

use crate::clients::run_on;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::tcp::EmptySegment;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6};
use holdfast_testbed::namespace::Namespace;
use socket2::{Domain, SockAddr, Socket, Type};
use std::net::{IpAddr, SocketAddr};

/// Builds an IP packet with a TCP segment that has no data.
pub(super) fn segment(
    from: SocketAddr,
    to: SocketAddr,
    flags: u8,
    [sequence, acknowledgement]: [u32; 2],
) -> Vec<u8> {
    let (protocol, src_port, dst_port) = (PROTOCOL_TCP, from.port(), to.port());
    let flow = match (from.ip(), to.ip()) {
        (IpAddr::V4(src), IpAddr::V4(dst)) => {
            Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port })
        }
        (IpAddr::V6(src), IpAddr::V6(dst)) => {
            Flow::V6(FlowKeyV6 { src, dst, protocol, src_port, dst_port })
        }
        _ => panic!("{from} and {to} have different IP versions"),
    };

    let segment = EmptySegment { flow, sequence, acknowledgement, flags };
    let mut packet = vec![0; segment.buffer_len()];
    segment.emit(&mut packet).expect("the buffer has the packet's length");
    packet
}

/// A raw socket of a testbed host, which sends whole IP packets to one service.
pub(super) struct RawSender {
    socket: Socket,
    destination: SockAddr,
}

impl RawSender {
    pub(super) fn open(host: &Namespace, server: SocketAddr) -> Self {
        let protocol = Some(libc::IPPROTO_RAW.into());
        let open = move || Socket::new(Domain::for_address(server), Type::RAW, protocol);
        let socket = run_on(host, open).expect("a raw socket");
        Self { socket, destination: SocketAddr::new(server.ip(), 0).into() }
    }

    pub(super) fn send(&self, packet: &[u8]) {
        self.socket.send_to(packet, &self.destination).expect("the packet leaves");
    }
}
