//! Port translation for TCP and UDP packets, and for ICMP errors that quote such packets.

use crate::field::{put, u8_at, u16_at};
use crate::fragment_v6::Fragment;
use crate::{checksum, icmp, icmpv6, ipv4, ipv6, tcp, udp};
use std::net::IpAddr;

/// The source or destination end of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The packet's source address and port.
    Source,
    /// The packet's destination address and port.
    Destination,
}

impl End {
    const fn opposite(self) -> Self {
        match self {
            Self::Source => Self::Destination,
            Self::Destination => Self::Source,
        }
    }

    /// Returns the offset of this end's port, which is the same in TCP and UDP headers.
    const fn port_at(self) -> usize {
        match self {
            Self::Source => 0,
            Self::Destination => 2,
        }
    }
}

/// The payload offset, protocol and addresses of an IP packet.
struct PayloadInfo {
    at: usize,
    protocol: u8,
    ends: [IpAddr; 2],
}

impl PayloadInfo {
    /// Locates the payload of an IP packet. Returns `None` for invalid packets and for non-initial
    /// fragments, which have no ports.
    fn in_packet(packet: &[u8]) -> Option<Self> {
        if packet.first()? >> 4 == 6 {
            let ip = ipv6::View::parse(packet).ok()?;
            let is_first = ip.fragment().is_none() || Fragment::of(&ip)?.offset == 0;
            let ends = [ip.source().into(), ip.destination().into()];
            return is_first.then(|| Self { at: ip.headers_len(), protocol: ip.protocol(), ends });
        }
        let ip = ipv4::View::parse(packet).ok()?;
        let ends = [ip.source().into(), ip.destination().into()];
        let payload_info = Self { at: ip.header_len(), protocol: ip.protocol(), ends };
        (ip.fragment_offset() == 0).then_some(payload_info)
    }

    /// Parses the packet quoted in an ICMP error, which may be truncated after its ports.
    fn in_quote(quote: &[u8]) -> Option<Self> {
        if quote.first()? >> 4 == 6 {
            let address = |at: usize| quote.get(at..at + 16)?.first_chunk::<16>().copied();
            let ends = [address(8)?.into(), address(24)?.into()];
            return Some(Self { at: ipv6::HEADER_LEN, protocol: u8_at(quote, 6), ends });
        }
        let address = |at: usize| quote.get(at..at + 4)?.first_chunk::<4>().copied();
        let at = usize::from(quote.first()? & 0x0f) * 4;
        let ends = [address(12)?.into(), address(16)?.into()];
        (u16_at(quote, 6) & 0x1fff == 0).then_some(Self { at, protocol: u8_at(quote, 9), ends })
    }

    const fn address(&self, end: End) -> IpAddr {
        let [source, destination] = self.ends;
        match end {
            End::Source => source,
            End::Destination => destination,
        }
    }
}

/// Rewrites the source or destination port of the IP packet in `packet` and updates the checksum
/// (RFC 1624). Returns whether the port was rewritten.
///
/// `change` receives the address and port at `end`, and returns the new port or `None` to leave the
/// packet unchanged. In an ICMP error, the port at the opposite end of the quoted packet is
/// rewritten.
pub fn change_port(
    packet: &mut [u8],
    end: End,
    change: impl Fn(IpAddr, u16) -> Option<u16>,
) -> bool {
    changed(packet, end, change).is_some()
}

fn changed(packet: &mut [u8], end: End, change: impl Fn(IpAddr, u16) -> Option<u16>) -> Option<()> {
    let payload_info = PayloadInfo::in_packet(packet)?;
    let payload = packet.get_mut(payload_info.at..)?;
    let checksum_at = match payload_info.protocol {
        ipv4::PROTOCOL_TCP if payload.len() >= tcp::HEADER_LEN => 16,
        ipv4::PROTOCOL_UDP if payload.len() >= udp::HEADER_LEN => 6,
        ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6 => {
            return quoted(payload, &payload_info, end, change);
        }
        _ => return None,
    };
    let old = u16_at(payload, end.port_at());
    let new = change(payload_info.address(end), old)?;
    put(payload, end.port_at(), &new.to_be_bytes());
    correct(payload, checksum_at, old, new, payload_info.protocol == ipv4::PROTOCOL_UDP);
    Some(())
}

fn quoted(
    message: &mut [u8],
    payload_info: &PayloadInfo,
    end: End,
    change: impl Fn(IpAddr, u16) -> Option<u16>,
) -> Option<()> {
    let message_type = *message.first()?;
    let is_error = match payload_info.protocol {
        ipv6::PROTOCOL_ICMPV6 => icmpv6::is_error(message_type),
        _ => icmp::is_error(message_type),
    };
    let (head, quote) = message.split_at_mut_checked(icmp::HEADER_LEN).filter(|_| is_error)?;
    let about = PayloadInfo::in_quote(quote)?;
    let (there, at) = (end.opposite(), about.at + end.opposite().port_at());
    let has_ports = matches!(about.protocol, ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP);
    let old = quote.get(at..at + 2).filter(|_| has_ports).map(|port| u16_at(port, 0))?;
    let new = change(about.address(there), old)?;
    put(quote, at, &new.to_be_bytes());
    // The quoted packet's own checksum is not updated. Receivers do not verify it, because the
    // quoted packet may be truncated.
    correct(head, 2, old, new, false);
    Some(())
}

/// Updates a checksum after one word has changed. An absent (zero) UDP checksum stays zero.
fn correct(header: &mut [u8], at: usize, old: u16, new: u16, is_udp: bool) {
    let before = u16_at(header, at);
    if is_udp && before == 0 {
        return;
    }
    let sum = checksum::update(before, old, new);
    let sum = if is_udp && sum == 0 { u16::MAX } else { sum };
    put(header, at, &sum.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;
    use proptest::prelude::*;
    use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

    const PEER: [IpAddr; 2] = [
        IpAddr::V4(Ipv4Addr::new(10, 77, 0, 10)),
        IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1)),
    ];
    const SERVICE: [IpAddr; 2] = [
        IpAddr::V4(Ipv4Addr::new(203, 0, 113, 8)),
        IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 8)),
    ];

    fn datagram(from: (IpAddr, u16), to: (IpAddr, u16), payload: &[u8]) -> Vec<u8> {
        frame::datagram(SocketAddr::from(from), SocketAddr::from(to), payload).unwrap()
    }

    /// Returns a mapping that translates the service's port `old` to `new`.
    fn of_service(old: u16, new: u16) -> impl Fn(IpAddr, u16) -> Option<u16> {
        move |address, port| (SERVICE.contains(&address) && port == old).then_some(new)
    }

    proptest! {
        #[test]
        fn translated_packet_equals_a_packet_built_with_the_new_port(
            peer_port: u16, old: u16, new: u16, payload in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            for (peer, service) in PEER.into_iter().zip(SERVICE) {
                let (there, back) = ((peer, peer_port), |port| (service, port));
                let mut to = datagram(there, back(old), &payload);
                prop_assert!(change_port(&mut to, End::Destination, of_service(old, new)));
                prop_assert_eq!(to, datagram(there, back(new), &payload));
                let mut from = datagram(back(new), there, &payload);
                prop_assert!(change_port(&mut from, End::Source, of_service(new, old)));
                prop_assert_eq!(from, datagram(back(old), there, &payload));
            }
        }

        #[test]
        fn port_translation_does_not_panic_on_arbitrary_input(mut bytes: Vec<u8>) {
            change_port(&mut bytes, End::Source, |_, port| Some(!port));
            change_port(&mut bytes, End::Destination, |_, port| Some(!port));
        }
    }

    #[test]
    fn port_quoted_in_an_icmp_error_is_translated_back() {
        let (peer, service) = (Ipv4Addr::new(10, 77, 0, 10), Ipv4Addr::new(203, 0, 113, 8));
        let about =
            |port| datagram((peer.into(), 7), (service.into(), port), b"too long for somebody");
        let error = |port| {
            let packet = about(port);
            let message = icmp::Repr::FragmentationNeeded { mtu: 1_400, packet: &packet };
            frame::icmp_packet(service, peer, &message)
        };
        let mut changed = error(8443);
        assert!(change_port(&mut changed, End::Source, of_service(8443, 443)));
        let read = ipv4::View::parse(&changed).unwrap();
        let message = icmp::View::parse(read.payload()).expect("its checksum is right");
        // The comparison excludes the quoted packet's UDP checksum.
        let quoted = message.data();
        assert_eq!(quoted[..24], about(443)[..24]);
        assert!(!change_port(&mut changed, End::Source, of_service(8443, 443)));
    }
}
