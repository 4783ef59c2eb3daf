//! Tells a shared interface to which worker it should have given a cleartext packet.

use crate::control::tables::SaRef;
use crate::nat::NAT_BLOCK_PORTS;
use crate::worker::{Context, Nodes};
use holdfast_packet::{Destination, Port, Side, ethernet, ipv4, ipv6};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

const _: () = assert!(NAT_BLOCK_PORTS == Destination::BLOCK_PORTS);

impl<P: Port> Nodes<P> {
    /// Asks the inside port to give later frames with this destination to the worker that has `sa`.
    #[inline(never)]
    pub(crate) fn steer(&mut self, context: &Context<'_>, frame: &[u8], sa: SaRef) {
        // A peer with an SA for each CPU wants its flows spread.
        if !context.tables.siblings.group_of(sa).is_empty() {
            return;
        }
        let is_nat_address = |address| context.tables.nat.has_blocks_on(address);
        if let Some(destination) = destination_of(frame, is_nat_address) {
            self.io.port_mut(Side::Inside).steer(context.now, destination, sa.worker);
        }
    }
}

/// Returns the part of a frame's destination that decides its SA, unless that is hidden in the packet.
fn destination_of(frame: &[u8], is_nat_address: impl Fn(Ipv4Addr) -> bool) -> Option<Destination> {
    let packet = frame.get(ethernet::HEADER_LEN..)?;
    if packet.first()? >> 4 == 6 {
        let header = packet.first_chunk::<{ ipv6::HEADER_LEN }>()?;
        return Some(Destination::Host(IpAddr::from(*header.last_chunk::<16>()?)));
    }

    let (header, rest) = packet.split_first_chunk::<{ ipv4::HEADER_LEN }>()?;
    let address = Ipv4Addr::from(*header.last_chunk::<4>()?);
    if !is_nat_address(address) {
        return Some(Destination::Host(address.into()));
    }

    let [version_and_len, _, _, _, _, _, flags_and_offset, offset, _, protocol, ..] = *header;
    let is_plain = version_and_len == 0x45 && [flags_and_offset & 0x3f, offset] == [0, 0];
    let has_port = is_plain && matches!(protocol, ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP);
    let [_, _, port @ ..] = *rest.first_chunk::<4>().filter(|_| has_port)?;
    Some(Destination::NatPort(SocketAddrV4::new(address, u16::from_be_bytes(port))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::{MacAddr, frame};
    use std::net::Ipv6Addr;

    const SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 20);
    const NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 10);

    fn of(packet: &[u8]) -> Option<Destination> {
        let frame = frame::ethernet_frame(MacAddr::ZERO, MacAddr::ZERO, packet);
        destination_of(&frame, |address| address == NAT)
    }

    #[test]
    fn packet_is_steered_by_its_address_or_else_by_its_nat_port() {
        let (peer, peer_v6) = (Ipv4Addr::new(10, 77, 0, 1), Ipv6Addr::from_bits(0xfd << 120 | 7));
        let to_peer = frame::udp_packet(SERVER, 53, peer, 2_000, b"reply");
        assert_eq!(of(&to_peer), Some(Destination::Host(peer.into())));

        let to_peer = frame::udp_packet_v6(Ipv6Addr::LOCALHOST, 53, peer_v6, 2_000, b"reply");
        assert_eq!(of(&to_peer), Some(Destination::Host(peer_v6.into())));

        let to_port = frame::udp_packet(SERVER, 53, NAT, 2_000, b"reply");
        assert_eq!(of(&to_port), Some(Destination::NatPort(SocketAddrV4::new(NAT, 2_000))));
    }

    #[test]
    fn packet_for_a_nat_address_without_a_port_is_not_steered() {
        let icmp = ipv4::Repr::new(SERVER, NAT, ipv4::PROTOCOL_ICMP, 0);
        assert_eq!(of(&frame::ipv4_packet(&icmp, &[0; 8])), None);

        let mut later_fragment = frame::udp_packet(SERVER, 53, NAT, 2_000, b"reply");
        later_fragment[7] = 1;
        assert_eq!(of(&later_fragment), None);
    }
}
