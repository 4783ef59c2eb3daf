//! Completes TCP and UDP checksums that the sender left to checksum offload.
//!
//! If an interface advertises checksum offload, the kernel stores only a partial checksum (the
//! uncomplemented sum of the pseudo-header) and expects the NIC to complete it. A veth pair has no
//! hardware to do so, and the frames arrive at the other end with the partial checksum.

use crate::checksum::Sum;
use crate::field::{put, u16_at};
use crate::{ipv4, ipv6, tcp, udp};

/// The offsets of the checksum field in TCP and UDP headers.
const TCP_CHECKSUM_AT: usize = 16;
const UDP_CHECKSUM_AT: usize = 6;

/// Completes a partial TCP or UDP checksum in the IPv4 or IPv6 packet `packet`. Returns whether the
/// checksum was partial.
///
/// One in 65536 complete checksums looks partial. Such a checksum is recomputed, which gives the
/// same value if the packet is intact.
pub fn finish_checksum(packet: &mut [u8]) -> bool {
    let Some((at, begun, header_len)) = partial_checksum(packet) else { return false };
    let Some((_, segment)) = packet.split_at_mut_checked(header_len) else { return false };
    // The checksum field holds the pseudo-header sum, so summing the segment includes it.
    let sum = Sum::new().with(segment).finish();
    debug_assert_eq!(u16_at(segment, at), begun, "where it was found");
    // In UDP, zero means "no checksum" (RFC 768).
    let sum = if sum == 0 && at == UDP_CHECKSUM_AT { u16::MAX } else { sum };
    put(segment, at, &sum.to_be_bytes());
    true
}

/// Detects a TCP or UDP checksum that the sender left for offload to complete. Returns its offset
/// in the transport header, its value, and the length of the IP headers.
fn partial_checksum(packet: &[u8]) -> Option<(usize, u16, usize)> {
    let is_v6 = packet.first()? >> 4 == 6;
    let (protocol, segment, header_len, addresses) =
        if is_v6 { upper_layer_v6(packet)? } else { upper_layer(packet)? };
    let (at, least) = match protocol {
        ipv4::PROTOCOL_TCP => (TCP_CHECKSUM_AT, tcp::HEADER_LEN),
        ipv4::PROTOCOL_UDP => (UDP_CHECKSUM_AT, udp::HEADER_LEN),
        _ => return None,
    };
    let len = u16::try_from(segment.len()).ok().filter(|_| segment.len() >= least)?;
    // All other fields of the IPv4 and IPv6 pseudo-headers are zero.
    let pseudo_header = addresses.with_word(len).with_word(protocol.into());
    let found = u16_at(segment, at);
    (found == !pseudo_header.finish() && found != 0).then_some((at, found, header_len))
}

/// The transport protocol number, payload and IP header length of an unfragmented packet, and the
/// checksum sum of its IP addresses for the pseudo-header.
type UpperLayer<'a> = (u8, &'a [u8], usize, Sum);

fn upper_layer(packet: &[u8]) -> Option<UpperLayer<'_>> {
    let ip = ipv4::View::parse(packet).ok().filter(|ip| !ip.is_fragment())?;
    let addresses = Sum::new().with(&ip.source().octets()).with(&ip.destination().octets());
    Some((ip.protocol(), ip.payload(), ip.header_len(), addresses))
}

fn upper_layer_v6(packet: &[u8]) -> Option<UpperLayer<'_>> {
    let ip = ipv6::View::parse(packet).ok().filter(|ip| ip.fragment().is_none())?;
    let addresses = Sum::new().with(&ip.source().octets()).with(&ip.destination().octets());
    Some((ip.protocol(), ip.payload(), ip.headers_len(), addresses))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    const FROM: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const TO: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

    fn packet(protocol: u8, segment: &[u8]) -> Vec<u8> {
        frame::ipv4_packet(&ipv4::Repr::new(FROM, TO, protocol, 0), segment)
    }

    fn pseudo_header(protocol: u8, len: usize) -> Sum {
        Sum::new().with_pseudo_header(FROM, TO, protocol, len as u16)
    }

    proptest! {
        #[test]
        fn partial_offload_checksum_is_completed_over_ipv4(
            protocol in prop_oneof![Just(ipv4::PROTOCOL_TCP), Just(ipv4::PROTOCOL_UDP)],
            data in proptest::collection::vec(any::<u8>(), 20..1480),
        ) {
            let at = if protocol == ipv4::PROTOCOL_TCP { TCP_CHECKSUM_AT } else { UDP_CHECKSUM_AT };
            let mut segment = data;
            let begun = !pseudo_header(protocol, segment.len()).finish();
            segment[at..at + 2].copy_from_slice(&begun.to_be_bytes());
            let mut packet = packet(protocol, &segment);
            prop_assert!(finish_checksum(&mut packet));
            let sum = pseudo_header(protocol, segment.len()).with(&packet[20..]);
            prop_assert!(sum.is_valid());
        }

        #[test]
        fn checksum_completion_leaves_packets_without_a_partial_checksum_unchanged(
            bytes in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let mut changed = bytes.clone();
            let finished = finish_checksum(&mut changed);
            prop_assert!(finished || changed == bytes);
        }
    }

    #[test]
    fn partial_offload_checksum_is_completed_over_ipv6() {
        let (from, to) = ("fd00::11".parse().unwrap(), "fd77::10".parse().unwrap());
        let whole = frame::udp_packet_v6(from, 80, to, 4000, b"hello");
        let pseudo_header = Sum::new().with_pseudo_header_v6(from, to, ipv4::PROTOCOL_UDP, 13);
        let mut packet = whole.clone();
        packet[46..48].copy_from_slice(&(!pseudo_header.finish()).to_be_bytes());
        assert!(finish_checksum(&mut packet));
        assert_eq!(packet, whole);
        assert!(!finish_checksum(&mut packet));
    }

    #[test]
    fn checksum_completion_leaves_complete_and_absent_checksums_unchanged() {
        let mut segment = vec![7; 33];
        segment[6..8].fill(0);
        let without = packet(ipv4::PROTOCOL_UDP, &segment);
        let mut same = without.clone();
        assert!(!finish_checksum(&mut same));
        assert_eq!(same, without);
        let sum = pseudo_header(ipv4::PROTOCOL_UDP, segment.len()).with(&segment).finish();
        segment[6..8].copy_from_slice(&sum.to_be_bytes());
        assert!(!finish_checksum(&mut packet(ipv4::PROTOCOL_UDP, &segment)));
    }
}
