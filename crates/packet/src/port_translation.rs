//! Port translation for TCP and UDP packets, and for ICMP errors that quote such packets.

use crate::field::{put, u16_at};
pub use crate::translation::End;
use crate::translation::{PayloadInfo, correct};
use crate::{ipv4, ipv6, tcp, udp};
use std::net::IpAddr;

/// Rewrites the source or destination port of the IP packet in `packet` and updates the checksum
/// (RFC 1624). Returns whether the port was rewritten.
///
/// `change` receives the address at `end`, the protocol and the port at `end`. It returns the new
/// port, or `None` to leave the packet unchanged. In an ICMP error, the port at the opposite end of
/// the quoted packet is rewritten.
pub fn change_port(
    packet: &mut [u8],
    end: End,
    change: impl Fn(IpAddr, u8, u16) -> Option<u16>,
) -> bool {
    changed(packet, end, change).is_some()
}

fn changed(
    packet: &mut [u8],
    end: End,
    change: impl Fn(IpAddr, u8, u16) -> Option<u16>,
) -> Option<()> {
    let payload_info = PayloadInfo::in_packet(packet).filter(PayloadInfo::is_first)?;
    let payload = payload_info.payload(packet)?;
    let checksum_at = match payload_info.protocol {
        ipv4::PROTOCOL_TCP if payload.len() >= tcp::HEADER_LEN => 16,
        ipv4::PROTOCOL_UDP if payload.len() >= udp::HEADER_LEN => 6,
        ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6 => {
            return quoted(payload, &payload_info, end, change);
        }
        _ => return None,
    };
    let old = u16_at(payload, end.port_at());
    let new = change(payload_info.address(end), payload_info.protocol, old)?;
    put(payload, end.port_at(), &new.to_be_bytes());
    correct(payload, checksum_at, old, new, payload_info.protocol == ipv4::PROTOCOL_UDP);
    Some(())
}

fn quoted(
    message: &mut [u8],
    payload_info: &PayloadInfo,
    end: End,
    change: impl Fn(IpAddr, u8, u16) -> Option<u16>,
) -> Option<()> {
    let (head, quote) = payload_info.split_error(message)?;
    let about = PayloadInfo::in_quote(quote).filter(PayloadInfo::is_first)?;
    let (there, at) = (end.opposite(), about.at + end.opposite().port_at());
    let has_ports = matches!(about.protocol, ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP);
    let old = quote.get(at..at + 2).filter(|_| has_ports).map(|port| u16_at(port, 0))?;
    let new = change(about.address(there), about.protocol, old)?;
    put(quote, at, &new.to_be_bytes());
    // The quoted packet's own checksum is not updated. Receivers do not verify it, because the
    // quoted packet may be truncated.
    correct(head, 2, old, new, false);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{frame, icmp, icmpv6};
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

    /// Returns a port mapping for tests that translates port `old` to `new` at the `SERVICE`
    /// addresses.
    fn of_service(old: u16, new: u16) -> impl Fn(IpAddr, u8, u16) -> Option<u16> {
        move |address, _, port| (SERVICE.contains(&address) && port == old).then_some(new)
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
            change_port(&mut bytes, End::Source, |_, _, port| Some(!port));
            change_port(&mut bytes, End::Destination, |_, _, port| Some(!port));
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

    #[test]
    fn port_quoted_behind_an_ipv6_fragment_header_is_translated_in_first_fragments_only() {
        let (IpAddr::V6(peer), IpAddr::V6(service)) = (PEER[1], SERVICE[1]) else { panic!() };
        let error = |port: u16, place: u8| {
            let fragment_header = [ipv4::PROTOCOL_UDP, 0, 0, place, 0, 0, 0, 9];
            let udp = [[0, 7], port.to_be_bytes(), [5, 0], [1, 1]].concat();
            let header = ipv6::Repr::new(peer, service, crate::fragment_v6::FRAGMENT, 0);
            let packet = frame::ipv6_packet(&header, &[&fragment_header[..], &udp].concat());
            let message = icmpv6::Repr::PacketTooBig { mtu: 1_280, packet: &packet };
            frame::icmpv6_packet(service, peer, &message)
        };
        let mut first = error(8443, 1);
        assert!(change_port(&mut first, End::Source, of_service(8443, 443)));
        assert_eq!(first, error(443, 1));
        assert!(!change_port(&mut error(8443, 8), End::Source, of_service(8443, 443)));
    }
}
