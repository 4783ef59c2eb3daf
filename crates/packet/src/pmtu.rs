//! Path MTU discovery: parses the ICMP errors that report an oversized ESP packet (RFC 1191, RFC
//! 8201).

use crate::field::{rest, u16_at, u32_at};
use crate::{icmp, icmpv6, ipv4, ipv6, udp};
use std::net::{IpAddr, Ipv4Addr};

/// Common MTU values (RFC 1191, 7.1), used if a router does not report its next-hop MTU.
const PLATEAUS: [u16; 9] = [17_914, 8_166, 4_352, 2_002, 1_492, 1_006, 576, 508, 296];

/// An ICMP Fragmentation Needed or ICMPv6 Packet Too Big error about an ESP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketTooBig {
    /// The path MTU, in bytes.
    pub mtu: u16,
    /// The source address of the ESP packet that the ICMP error quotes.
    pub source: IpAddr,
    /// The destination address of the ESP packet that the ICMP error quotes.
    pub destination: IpAddr,
    /// The SPI of the ESP packet that the ICMP error quotes, or `None` if the quoted data ends
    /// before the SPI (after the UDP header, for example).
    pub spi: Option<u32>,
}

impl PacketTooBig {
    /// Parses the ICMP message in `packet`. Returns `None` unless it is a Fragmentation Needed
    /// error about an ESP packet.
    ///
    /// The message is not authenticated: anyone who can see the quoted packets can forge it. A
    /// quoted UDP packet counts as ESP if its source port is `esp_port`.
    pub fn parse(packet: &ipv4::View<'_>, esp_port: u16) -> Option<Self> {
        if packet.protocol() != ipv4::PROTOCOL_ICMP || packet.is_fragment() {
            return None;
        }
        let message = icmp::Repr::parse(packet.payload()).ok()?;
        let icmp::Repr::FragmentationNeeded { mtu, packet: quoted } = message else { return None };
        let first = *quoted.get(..ipv4::HEADER_LEN)?.first()?;
        let header_len = usize::from(first & 0x0f) * 4;
        if first >> 4 != 4 || header_len < ipv4::HEADER_LEN {
            return None;
        }
        let esp = quoted_esp(*quoted.get(9)?, quoted.get(header_len..)?, esp_port)?;
        Some(Self {
            mtu: if mtu == 0 { plateau_below(u16_at(quoted, 2)) } else { mtu },
            source: Ipv4Addr::from_bits(u32_at(quoted, 12)).into(),
            destination: Ipv4Addr::from_bits(u32_at(quoted, 16)).into(),
            spi: spi(esp),
        })
    }

    /// Parses the ICMPv6 message in `packet`. Returns `None` unless it is a Packet Too Big error
    /// about an ESP packet.
    ///
    /// A reported MTU below the IPv6 minimum is raised to that minimum (RFC 8201, 4). For
    /// `esp_port`, see [`parse`](Self::parse).
    pub fn parse_v6(packet: &ipv6::View<'_>, esp_port: u16) -> Option<Self> {
        if packet.protocol() != ipv6::PROTOCOL_ICMPV6 || packet.fragment().is_some() {
            return None;
        }
        let (from, to) = (packet.source(), packet.destination());
        let message = icmpv6::Repr::parse(packet.payload(), from, to).ok()?;
        let icmpv6::Repr::PacketTooBig { mtu, packet: quoted } = message else { return None };
        let quoted = ipv6::View::parse_quoted(quoted).ok()?;
        Some(Self {
            mtu: u16::try_from(mtu).unwrap_or(u16::MAX).max(ipv6::MIN_MTU as u16),
            source: quoted.source().into(),
            destination: quoted.destination().into(),
            spi: spi(quoted_esp(quoted.protocol(), quoted.payload(), esp_port)?),
        })
    }
}

/// Returns the quoted part of the ESP packet, which may be empty, or `None` if the quoted packet is
/// not ESP.
fn quoted_esp(protocol: u8, behind: &[u8], esp_port: u16) -> Option<&[u8]> {
    match protocol {
        ipv4::PROTOCOL_ESP => Some(behind),
        ipv4::PROTOCOL_UDP if u16_at(behind, 0) == esp_port => Some(rest(behind, udp::HEADER_LEN)),
        _ => None,
    }
}

/// Returns the ESP SPI, if the data quoted in the ICMP error is long enough to contain it.
fn spi(esp: &[u8]) -> Option<u32> {
    esp.first_chunk().copied().map(u32::from_be_bytes)
}

/// Returns the largest common MTU below `len`, the length of a packet that was too big.
fn plateau_below(len: u16) -> u16 {
    PLATEAUS.into_iter().find(|plateau| *plateau < len).unwrap_or(68)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::Ipv6Addr;

    const ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
    const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);

    fn report(mtu: u16, quoted: &[u8]) -> Option<PacketTooBig> {
        let message = icmp::Repr::FragmentationNeeded { mtu, packet: quoted };
        let packet = frame::icmp_packet(ROUTER, COMMON, &message);
        PacketTooBig::parse(&ipv4::View::parse(&packet).unwrap(), 4500)
    }

    fn esp(len: usize) -> Vec<u8> {
        let mut payload = vec![0; len - ipv4::HEADER_LEN];
        payload[..4].copy_from_slice(&0xc0ff_ee01u32.to_be_bytes());
        frame::ipv4_packet(&ipv4::Repr::new(COMMON, PEER, ipv4::PROTOCOL_ESP, 0), &payload)
    }

    #[test]
    fn fragmentation_needed_for_esp_yields_the_spi() {
        let (source, destination) = (COMMON.into(), PEER.into());
        let expected = PacketTooBig { mtu: 1400, source, destination, spi: Some(0xc0ff_ee01) };
        assert_eq!(report(1400, &esp(1500)[..28]), Some(expected));
    }

    #[test]
    fn fragmentation_needed_for_esp_in_udp_yields_the_spi_if_quoted() {
        let packet = frame::udp_packet(COMMON, 4500, PEER, 40_000, &0xc0ff_ee01u32.to_be_bytes());
        assert_eq!(report(1400, &packet).unwrap().spi, Some(0xc0ff_ee01));
        assert_eq!(report(1400, &packet[..28]).unwrap().spi, None);
        let other = frame::udp_packet(COMMON, 53, PEER, 40_000, &[0; 8]);
        assert_eq!(report(1400, &other), None);
    }

    #[test]
    fn icmp_error_without_a_next_hop_mtu_yields_the_next_lower_common_mtu() {
        let mtus = [1500, 1492, 700, 200].map(|len| report(0, &esp(len)).unwrap().mtu);
        assert_eq!(mtus, [1492, 1006, 576, 68]);
    }

    fn report_v6(mtu: u32, quoted: &[u8]) -> Option<PacketTooBig> {
        let [router, common] = [1, 2].map(|last| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last));
        let message = icmpv6::Repr::PacketTooBig { mtu, packet: quoted };
        let packet = frame::icmpv6_packet(router, common, &message);
        PacketTooBig::parse_v6(&ipv6::View::parse(&packet).unwrap(), 4500)
    }

    #[test]
    fn ipv6_path_mtu_is_never_below_1280() {
        let [source, destination] =
            [2, 3].map(|last| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last));
        let header = ipv6::Repr::new(source, destination, ipv4::PROTOCOL_ESP, 0);
        let packet = frame::ipv6_packet(&header, &[0xc0, 0xff, 0xee, 1, 0, 0, 0, 1]);
        let expected = |mtu| {
            let spi = Some(0xc0ff_ee01);
            Some(PacketTooBig { mtu, source: source.into(), destination: destination.into(), spi })
        };
        assert_eq!(report_v6(1400, &packet), expected(1400));
        assert_eq!(report_v6(600, &packet), expected(1280));
        assert_eq!(report_v6(1 << 20, &packet), expected(u16::MAX));
        let other = frame::udp_packet_v6(source, 53, destination, 53, &[0; 8]);
        assert_eq!(report_v6(1400, &other), None);
    }

    proptest! {
        #[test]
        fn path_mtu_error_parser_does_not_panic_on_arbitrary_quoted_packets(
            mtu: u16, quoted: Vec<u8>
        ) {
            report(mtu, &quoted);
            report_v6(mtu.into(), &quoted);
        }
    }
}
