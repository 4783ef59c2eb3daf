//! The parts of TCP (RFC 9293) that a load balancer needs: ports, flags and MSS clamping.

mod segment;

pub use segment::EmptySegment;

use crate::field::{put, u8_at, u16_at, u32_at};
use crate::{WireError, checksum, ipv4, ipv6};

/// The length of a TCP header without options, in bytes.
pub const HEADER_LEN: usize = 20;
/// The FIN flag, which closes one direction of a connection.
pub const FLAG_FIN: u8 = 0x01;
/// The SYN flag, which opens a connection.
pub const FLAG_SYN: u8 = 0x02;
/// The RST flag, which resets a connection.
pub const FLAG_RST: u8 = 0x04;
/// The ACK flag, which marks the acknowledgement number as valid.
pub const FLAG_ACK: u8 = 0x10;

/// A TCP segment whose header length has been validated.
#[derive(Debug, Clone, Copy)]
pub struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    /// Parses a TCP header.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than the header, and
    /// [`WireError::BadLength`] if the data offset is less than 20 bytes.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN {
            return Err(WireError::Truncated);
        }
        let header_len = usize::from(u8_at(bytes, 12) >> 4) * 4;
        if header_len < HEADER_LEN {
            return Err(WireError::BadLength);
        }
        if bytes.len() < header_len {
            return Err(WireError::Truncated);
        }
        Ok(Self(bytes))
    }

    /// Returns the TCP source port.
    #[inline]
    pub fn source_port(&self) -> u16 {
        u16_at(self.0, 0)
    }

    /// Returns the TCP destination port.
    #[inline]
    pub fn destination_port(&self) -> u16 {
        u16_at(self.0, 2)
    }

    /// Returns the sequence number.
    #[inline]
    pub fn sequence(&self) -> u32 {
        u32_at(self.0, 4)
    }

    /// Returns the acknowledgement number.
    #[inline]
    pub fn acknowledgement(&self) -> u32 {
        u32_at(self.0, 8)
    }

    /// Returns the flags byte: [`FLAG_FIN`], [`FLAG_SYN`] and so on.
    #[inline]
    pub fn flags(&self) -> u8 {
        u8_at(self.0, 13)
    }

    /// Returns the TCP options, including padding.
    #[inline]
    pub fn options(&self) -> &'a [u8] {
        let header_len = usize::from(u8_at(self.0, 12) >> 4) * 4;
        self.0.get(HEADER_LEN..header_len).unwrap_or_default()
    }
}

/// TCP option kinds (RFC 9293, 3.1).
const END_OF_OPTIONS: u8 = 0;
const NO_OPERATION: u8 = 1;
const MAXIMUM_SEGMENT_SIZE: u8 = 2;
/// The length of the MSS option, in bytes.
const MAXIMUM_SEGMENT_SIZE_LEN: usize = 4;

/// Returns whether the IPv4 TCP packet in `packet` has the SYN flag set. Does not validate lengths;
/// [`clamp_mss`] does that.
#[inline]
pub fn is_syn(packet: &[u8]) -> bool {
    let header_len = usize::from(u8_at(packet, 0) & 0x0f) * 4;
    u8_at(packet, header_len + 13) & FLAG_SYN != 0
}

/// Returns whether the IPv6 TCP packet in `packet` may be a SYN. Always returns true if extension
/// headers precede the TCP header. Does not validate lengths.
#[inline]
pub fn may_be_syn_v6(packet: &[u8]) -> bool {
    u8_at(packet, 6) != ipv4::PROTOCOL_TCP || u8_at(packet, ipv6::HEADER_LEN + 13) & FLAG_SYN != 0
}

/// Clamps the MSS option of an IPv4 or IPv6 SYN so that full segments produce packets of at most
/// `largest` bytes, and updates the checksum (RFC 1624).
///
/// The MSS calculation ignores IP options, TCP options and extension headers (RFC 9293, 3.7.1).
/// Returns whether the MSS was lowered. Only unfragmented SYNs with an MSS option are changed.
pub fn clamp_mss(packet: &mut [u8], largest: usize) -> bool {
    let Some(at) = locate_mss(packet) else { return false };
    let Ok(largest) = u16::try_from(largest.saturating_sub(at.ip_header + HEADER_LEN)) else {
        return false;
    };
    let Some((tcp, value)) = packet.split_at_mut_checked(at.tcp).map(|(_, tcp)| (tcp, at.value))
    else {
        return false;
    };
    let old = u16_at(tcp, value);
    if old <= largest {
        return false;
    }
    // A one's complement sum does not depend on byte order (RFC 1071, 2B), so a value at an odd
    // offset, which spans two words, contributes with its bytes swapped.
    let word = |value: u16| if at.value.is_multiple_of(2) { value } else { value.swap_bytes() };
    let sum = checksum::update(u16_at(tcp, 16), word(old), word(largest));
    put(tcp, value, &largest.to_be_bytes());
    put(tcp, 16, &sum.to_be_bytes());
    true
}

/// The location of the MSS value in a packet.
struct MssLocation {
    /// The length of the IP header without options, in bytes.
    ip_header: usize,
    /// The offset of the TCP header in the packet.
    tcp: usize,
    /// The offset of the MSS value in the TCP header.
    value: usize,
}

/// Returns the IP header length without options, the offset of the TCP header, and the TCP segment.
/// Returns `None` unless `packet` is an unfragmented TCP packet.
fn tcp_in(packet: &[u8]) -> Option<(usize, usize, &[u8])> {
    if packet.first()? >> 4 == 6 {
        let ip = ipv6::View::parse(packet).ok()?;
        let is_whole = ip.protocol() == ipv4::PROTOCOL_TCP && ip.fragment().is_none();
        return is_whole.then(|| (ipv6::HEADER_LEN, ip.headers_len(), ip.payload()));
    }
    let ip = ipv4::View::parse(packet).ok()?;
    let is_whole = ip.protocol() == ipv4::PROTOCOL_TCP && !ip.is_fragment();
    is_whole.then(|| (ipv4::HEADER_LEN, ip.header_len(), ip.payload()))
}

fn locate_mss(packet: &[u8]) -> Option<MssLocation> {
    let (ip_header, at_tcp, payload) = tcp_in(packet)?;
    let tcp = View::parse(payload).ok().filter(|tcp| tcp.flags() & FLAG_SYN != 0)?;
    let options = tcp.options();
    let mut at = 0;
    while let Some(&kind) = options.get(at) {
        let len = match kind {
            END_OF_OPTIONS => return None,
            NO_OPERATION => 1,
            _ => usize::from(*options.get(at + 1)?),
        };
        if kind == MAXIMUM_SEGMENT_SIZE {
            let whole = len == MAXIMUM_SEGMENT_SIZE_LEN && options.len() >= at + len;
            let found = MssLocation { ip_header, tcp: at_tcp, value: HEADER_LEN + at + 2 };
            return whole.then_some(found);
        }
        // An option length of 0 or 1 is invalid and would not advance past the option.
        at += if kind == NO_OPERATION { 1 } else { Some(len).filter(|len| *len >= 2)? };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::Sum;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    const FROM: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const TO: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

    /// Builds a TCP packet. The length of `options` must be a multiple of 4.
    fn segment(flags: u8, options: &[u8], data: &[u8]) -> Vec<u8> {
        let mut tcp = vec![0x1f, 0x90, 0, 80, 1, 2, 3, 4, 5, 6, 7, 8, 0, flags, 9, 9, 0, 0, 0, 0];
        tcp[12] = ((HEADER_LEN + options.len()) as u8 / 4) << 4;
        tcp.extend_from_slice(options);
        tcp.extend_from_slice(data);
        let sum = sum_of(&tcp).finish();
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());
        frame::ipv4_packet(&ipv4::Repr::new(FROM, TO, ipv4::PROTOCOL_TCP, 0), &tcp)
    }

    fn sum_of(tcp: &[u8]) -> Sum {
        let len = tcp.len() as u16;
        Sum::new().with_pseudo_header(FROM, TO, ipv4::PROTOCOL_TCP, len).with(tcp)
    }

    #[test]
    fn mss_is_clamped_at_even_and_odd_offsets() {
        let plain = [2, 4, 5, 180, 4, 2, 1, 1];
        let odd = [1, 2, 4, 5, 180, 1, 1, 0];
        for (options, at) in [(plain, 2), (odd, 3)] {
            for flags in [FLAG_SYN, FLAG_SYN | FLAG_ACK] {
                let mut packet = segment(flags, &options, b"fast open");
                assert!(is_syn(&packet));
                assert!(clamp_mss(&mut packet, 1400));
                assert_eq!(packet[40 + at..42 + at], 1360u16.to_be_bytes());
                assert!(sum_of(&packet[20..]).is_valid());
                let before = packet.clone();
                assert!(!clamp_mss(&mut packet, 1400));
                assert_eq!(packet, before);
            }
        }
    }

    #[test]
    fn mss_clamping_accounts_for_the_ipv6_header() {
        let (from, to) = (Ipv6Addr::LOCALHOST, Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10));
        let tcp = &segment(FLAG_SYN, &[2, 4, 5, 180], b"")[20..];
        let sum_of = |tcp: &[u8]| {
            let len = tcp.len() as u32;
            Sum::new().with_pseudo_header_v6(from, to, ipv4::PROTOCOL_TCP, len).with(tcp)
        };
        let mut tcp = tcp.to_vec();
        tcp[16..18].fill(0);
        let sum = sum_of(&tcp).finish();
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());
        let mut packet =
            frame::ipv6_packet(&ipv6::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), &tcp);
        assert!(clamp_mss(&mut packet, 1400));
        assert_eq!(packet[62..64], 1340u16.to_be_bytes());
        assert!(sum_of(&packet[40..]).is_valid());
    }

    #[test]
    fn only_unfragmented_syns_with_a_valid_mss_option_are_clamped() {
        let size = [2, 4, 5, 180];
        let mut fragment = segment(FLAG_SYN, &size, b"");
        fragment[6] = 0x20;
        let mut udp = segment(FLAG_SYN, &size, b"");
        udp[9] = ipv4::PROTOCOL_UDP;
        for mut packet in [
            segment(FLAG_ACK, &size, b""),
            segment(FLAG_SYN, &[], b""),
            segment(FLAG_SYN, &[0, 2, 4, 5], b""),
            segment(FLAG_SYN, &[2, 3, 5, 180], b""),
            segment(FLAG_SYN, &[1, 1, 2, 4], &[255; 8]),
            segment(FLAG_SYN, &[8, 0, 2, 4], b""),
            segment(FLAG_SYN, &[1, 1, 1, 8], b""),
            fragment,
            udp,
        ] {
            let before = packet.clone();
            assert!(!clamp_mss(&mut packet, 1000));
            assert_eq!(packet, before);
        }
    }

    #[test]
    fn tcp_ports_and_flags_are_parsed() {
        let mut bytes = [0; 24];
        bytes[..4].copy_from_slice(&[0x1f, 0x90, 0, 80]);
        bytes[12] = 0x60;
        bytes[13] = FLAG_SYN | FLAG_ACK;
        let view = View::parse(&bytes).unwrap();
        assert_eq!((view.source_port(), view.destination_port()), (8080, 80));
        assert_eq!(view.flags(), FLAG_SYN | FLAG_ACK);
        assert_eq!(View::parse(&bytes[..23]).map(|_| ()), Err(WireError::Truncated));
        bytes[12] = 0x40;
        assert_eq!(View::parse(&bytes).map(|_| ()), Err(WireError::BadLength));
    }

    proptest! {
        #[test]
        fn tcp_header_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = View::parse(&bytes).map(|view| (view.source_port(), view.flags()));
            let _ = is_syn(&bytes);
        }

        #[test]
        fn mss_clamping_keeps_the_checksum_valid_with_arbitrary_options(words in 0usize..10, options: [u8; 40], largest in 0usize..70_000) {
            let mut packet = segment(FLAG_SYN, &options[..words * 4], b"data");
            clamp_mss(&mut packet, largest);
            prop_assert!(sum_of(&packet[20..]).is_valid());
        }
    }
}
