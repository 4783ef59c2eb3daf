//! Detects that a NAT has changed the address or port of a peer that sends only ESP (RFC 7296,
//! 2.23).
//!
//! ```text
//!   new packet --> ESP in UDP, check due? --> accepted?
//!     --> highest sequence number? --> source differs from the SA's destination?
//!     --> `NatRebinding`, at every check until the SA is redirected
//! ```
//!
//! Only the highest sequence number counts, so that an attacker cannot redirect a peer by sending
//! recorded packets later from another address.

use crate::nodes::inbound::InboundPacket;
use holdfast_packet::{PacketBuf, ethernet, ipv4, ipv6, udp};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The outer addresses of a UDP-encapsulated ESP packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UdpEnds {
    pub(crate) source: SocketAddr,
    /// The destination of an IPv4 packet, which a NAT in front of the gateway may change.
    pub(crate) local: Option<Ipv4Addr>,
}

/// Returns the UDP source of the ESP packet in `accepted` whose sequence number is `newest`, or
/// `None` if it was not UDP-encapsulated. The matching inner packets are at the end of `inner`, and
/// each followed `header_len` bytes of ESP header.
pub(crate) fn source_of_newest<B: PacketBuf>(
    accepted: &[InboundPacket<B>],
    inner: &mut [B],
    newest: u64,
    header_len: usize,
) -> Option<UdpEnds> {
    let first = inner.len().checked_sub(accepted.len())?;
    let mut packets = accepted.iter().zip(inner.get_mut(first..)?);
    let (packet, buf) = packets.find(|(packet, _)| packet.sequence() == Some(newest))?;
    udp_source(buf, packet.start().saturating_add(header_len))
}

/// Returns the source address and port of a UDP-encapsulated ESP packet. The original frame must
/// start `in_front` bytes before the current data of `buf`, with its headers intact.
pub(crate) fn udp_source<B: PacketBuf>(buf: &mut B, in_front: usize) -> Option<UdpEnds> {
    let (start, len) = (buf.headroom(), buf.bytes().len());
    let frame = start.checked_sub(in_front)?;
    // The length fields in the headers include the trailer that was trimmed off.
    let whole = buf.reframe(frame, in_front + len + buf.tailroom()).ok()?;
    let source = source_within(whole);
    // Restoring the previous bounds cannot fail.
    let _ = buf.reframe(start, len);
    source
}

fn source_within(frame: &[u8]) -> Option<UdpEnds> {
    let packet = frame.get(ethernet::HEADER_LEN..)?;
    let (source, local, protocol, payload) = match ipv4::View::parse(packet) {
        Ok(packet) => (
            IpAddr::V4(packet.source()),
            Some(packet.destination()),
            packet.protocol(),
            packet.payload(),
        ),
        Err(_) => {
            let packet = ipv6::View::parse(packet).ok()?;
            (IpAddr::V6(packet.source()), None, packet.protocol(), packet.payload())
        }
    };
    let datagram = udp::View::parse(payload).ok().filter(|_| protocol == ipv4::PROTOCOL_UDP)?;
    Some(UdpEnds { source: SocketAddr::new(source, datagram.source_port()), local })
}
