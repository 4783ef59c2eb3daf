//! The parsing and rewriting of IPv4 packets for stateful address and port translation (RFC 3022,
//! RFC 5508). An ICMP echo identifier takes the place of a port.

use crate::address_translation::change_address;
use crate::field::{put, u8_at, u16_at, u32_at};
use crate::ipv4::{self, PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP};
use crate::rewrite::{self, corrected};
pub use crate::translation::End;
use crate::translation::{PayloadInfo, correct};
use crate::{FlowKey, PackedFlow, checksum, icmp, siphash_2_4, tcp, udp};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The length of an IPv4 header and two ports.
const FRONT_LEN: usize = ipv4::HEADER_LEN + 4;
const TCP_FLAGS_AT: usize = 13;

/// Returns whether a TCP or UDP packet of `len` bytes without IP options has its whole header.
#[inline(always)]
#[must_use]
pub const fn has_room_for_header(protocol: u8, len: u16) -> bool {
    let header_len = if protocol == PROTOCOL_TCP { tcp::HEADER_LEN } else { udp::HEADER_LEN };
    len as usize >= ipv4::HEADER_LEN + header_len
}

/// Adds in ones' complement.
#[inline(always)]
const fn add(one: u64, other: u64) -> u64 {
    let (sum, carry) = one.overflowing_add(other);
    sum + carry as u64
}

/// An unfragmented TCP or UDP packet without IP options.
#[derive(Debug)]
pub struct Plain<'a> {
    front: &'a mut [u8; FRONT_LEN],
    checksum: &'a mut [u8; 2],
    tcp_flags: u8,
}

impl<'a> Plain<'a> {
    /// Returns the fields of a valid IPv4 packet if it is plain.
    #[inline(always)]
    pub fn of(packet: &'a mut [u8]) -> Option<Self> {
        let (front, rest) = packet.split_first_chunk_mut::<FRONT_LEN>()?;
        let header = front.first_chunk().filter(|header| ipv4::is_plain(header))?;
        let protocol = ipv4::protocol_of(header);
        let (tcp_flags, checksum) = match protocol {
            _ if !has_room_for_header(protocol, u16_at(header, 2)) => return None,
            PROTOCOL_TCP => {
                let rest = rest.first_chunk_mut::<14>()?;
                (rest[TCP_FLAGS_AT - 4], rest.last_chunk_mut()?)
            }
            PROTOCOL_UDP => (0, rest.first_chunk_mut::<4>()?.last_chunk_mut()?),
            _ => return None,
        };
        Some(Self { front, checksum, tcp_flags })
    }

    /// Returns the packet's flow.
    #[inline(always)]
    #[must_use]
    pub const fn flow(&self) -> PackedFlow {
        let [.., protocol, _, _, a, b, c, d, e, f, g, h, i, j, k, l] = *self.front;
        PackedFlow::new([a, b, c, d, e, f, g, h], protocol, [i, j, k, l])
    }

    /// Returns the TCP flags, or 0 for UDP.
    #[inline(always)]
    #[must_use]
    pub const fn tcp_flags(&self) -> u8 {
        self.tcp_flags
    }

    /// Sets the addresses and ports to those of `flow`, and updates both checksums. Like
    /// `corrected`, it adds words as they are in memory.
    #[inline(always)]
    pub fn set_flow(&mut self, flow: PackedFlow) {
        let ([old_addresses, old_ports], [addresses, ports]) = (self.flow().words(), flow.words());
        let of_addresses = add(!old_addresses, addresses);
        let of_both = add(of_addresses, u64::from(!old_ports as u32) + u64::from(ports as u32));
        let correct =
            |sum, change: u64| corrected(sum, u16::from_ne_bytes(checksum::folded(change.to_le())));
        let is_udp = self.front[9] == PROTOCOL_UDP;
        let header_sum = correct([self.front[10], self.front[11]], of_addresses);
        put(self.front, 10, &header_sum);
        put(self.front, 12, &addresses.to_le_bytes());
        put(self.front, ipv4::HEADER_LEN, &(ports as u32).to_le_bytes());
        if !is_udp || *self.checksum != [0; 2] {
            let sum = correct(*self.checksum, of_both);
            *self.checksum = if is_udp && sum == [0; 2] { [0xff; 2] } else { sum };
        }
    }
}

/// The meaning of a packet for its mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message {
    /// A packet or first fragment of this flow, with its TCP flags or 0.
    Data(PackedFlow, u8),
    /// An ICMP error that travels in the direction of this flow.
    Error(PackedFlow),
    /// A fragment without the ports.
    LaterFragment,
}

impl Message {
    /// Classifies an IPv4 packet. `echo_type` is the ICMP echo message that may travel in its
    /// direction. Returns `None` if the packet cannot be translated.
    #[must_use]
    pub fn of(packet: &[u8], echo_type: u8) -> Option<Self> {
        let packet = ipv4::View::parse(packet).ok()?;
        let payload = packet.payload();
        let flags = match packet.protocol() {
            PROTOCOL_TCP | PROTOCOL_UDP | PROTOCOL_ICMP if packet.fragment_offset() != 0 => {
                return Some(Self::LaterFragment);
            }
            PROTOCOL_TCP if payload.len() >= tcp::HEADER_LEN => u8_at(payload, TCP_FLAGS_AT),
            PROTOCOL_UDP if payload.len() >= udp::HEADER_LEN => 0,
            PROTOCOL_ICMP if payload.first() == Some(&echo_type) => 0,
            PROTOCOL_ICMP => {
                let flow = FlowKey::reply_key_of_icmp_error(&packet)?;
                let quote = payload.get(icmp::HEADER_LEN..)?;
                let about = PayloadInfo::in_quote(quote).filter(PayloadInfo::is_first)?;
                // The quoted IP header must be intact too (RFC 5508, REQ-3).
                let is_intact = checksum::checksum(quote.get(..about.at)?) == 0;
                return is_intact.then(|| Self::Error(flow.packed()));
            }
            _ => return None,
        };
        Some(Self::Data(FlowKey::of_first_fragment(&packet)?.packed(), flags))
    }

    /// Returns the flow, unless the packet is a later fragment.
    #[must_use]
    pub const fn flow(self) -> Option<PackedFlow> {
        match self {
            Self::Data(flow, _) | Self::Error(flow) => Some(flow),
            Self::LaterFragment => None,
        }
    }
}

/// Sets the address of one end of any packet, and of the opposite end of a packet that it quotes.
pub fn set_address(packet: &mut [u8], end: End, address: Ipv4Addr) {
    if rewrite::set_address::<FlowKey>(packet, end, address).is_none() {
        change_address(packet, end, |_| Some(address.into()));
    }
}

/// Sets the address and port of one end of a packet that is a [`Message`], like [`set_address`].
pub fn set_endpoint(packet: &mut [u8], end: End, to: SocketAddrV4) {
    if let Some(mut plain) = Plain::of(packet) {
        let key = match end {
            End::Source => FlowKey { src: *to.ip(), src_port: to.port(), ..plain.flow().key() },
            End::Destination => {
                FlowKey { dst: *to.ip(), dst_port: to.port(), ..plain.flow().key() }
            }
        };
        return plain.set_flow(key.packed());
    }
    set_address(packet, end, *to.ip());
    set_any_port(packet, end, to.port());
}

fn set_any_port(packet: &mut [u8], end: End, port: u16) -> Option<()> {
    let info = PayloadInfo::in_packet(packet).filter(PayloadInfo::is_first)?;
    let payload = info.payload(packet)?;
    let Some((head, quote)) = info.split_error(payload) else {
        return set_port(payload, info.protocol, end, port);
    };
    let (about, before) = (PayloadInfo::in_quote(quote)?, !checksum::checksum(quote));
    set_port(quote.get_mut(about.at..)?, about.protocol, end.opposite(), port)?;
    correct(head, 2, before, !checksum::checksum(quote), false);
    Some(())
}

/// Sets a port in a transport header, which may be cut off before its checksum.
fn set_port(header: &mut [u8], protocol: u8, end: End, port: u16) -> Option<()> {
    let (at, checksum_at) = match protocol {
        PROTOCOL_TCP => (end.port_at(), 16),
        PROTOCOL_UDP => (end.port_at(), 6),
        PROTOCOL_ICMP => (4, 2),
        _ => return None,
    };
    let old = u16_at(header, at);
    put(header, at, &port.to_be_bytes());
    correct(header, checksum_at, old, port, protocol == PROTOCOL_UDP);
    Some(())
}

/// Mixes a keyed hash of a fragment's source into its Identification. Hosts that count alike would
/// otherwise corrupt each other's datagrams once they share an address (RFC 6864, 5.3.1).
pub fn scramble_identification(packet: &mut [u8], seed: u64) {
    if u16_at(packet, 6) & (ipv4::MORE_FRAGMENTS | ipv4::OFFSET_MASK) != 0 {
        let old = u16_at(packet, 4);
        let new = old ^ siphash_2_4(seed, 0, [u32_at(packet, 12).into()]) as u16;
        put(packet, 4, &new.to_be_bytes());
        correct(packet, 10, old, new, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn translated_packet_equals_one_that_was_built_with_the_new_ends(ends: [(u32, u16); 4]) {
            let [from, to, source, destination] =
                ends.map(|(address, port)| SocketAddrV4::new(address.into(), port));
            let built = |from: SocketAddrV4, to: SocketAddrV4| {
                frame::udp_packet(*from.ip(), from.port(), *to.ip(), to.port(), b"payload")
            };
            let mut packet = built(from, to);
            let flow = Plain::of(&mut built(source, destination)).unwrap().flow();
            Plain::of(&mut packet).unwrap().set_flow(flow);
            prop_assert_eq!(&packet, &built(source, destination));
            set_endpoint(&mut packet, End::Source, from);
            prop_assert_eq!(&packet, &built(from, destination));
            set_endpoint(&mut packet, End::Destination, to);
            prop_assert_eq!(&packet, &built(from, to));
        }
    }
}
