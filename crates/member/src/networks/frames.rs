//! Parses the frames that workers punt to the member, and builds the frames for outgoing IKE
//! messages.

use crate::config::Addresses;
use holdfast_ike::Datagram;
use holdfast_packet::frame::parse_ip;
use holdfast_packet::path_test;
use holdfast_packet::pmtu::PacketTooBig;
use holdfast_packet::{
    MacAddr, WireError, arp, ethernet, fragment, fragment_v6, frame, ipv4, ipv6, mld, ndp, probe,
    tcp, udp,
};
use std::net::{IpAddr, SocketAddr};

/// The parsed content of a frame that a worker passed to the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Punted {
    /// An ARP packet.
    Arp(arp::Repr),
    /// The reply of the member with this MAC address to the health probe with this number.
    ProbeReply(MacAddr, u32),
    /// An IPv6 neighbour solicitation or advertisement.
    Neighbour(ndp::Repr),
    /// A query for the listeners of IPv6 multicast groups.
    MldQuery(mld::Query),
    /// An IKE message for a common address, with its source MAC address.
    Ike(Datagram, MacAddr),
    /// An IP packet with a TCP segment, and its source. Workers pass these on only for BGP.
    Bgp(IpAddr, Vec<u8>),
    /// An ICMP "fragmentation needed" or "packet too big" message.
    TooNarrow(PacketTooBig),
    /// The reply to a path test.
    TestReply(path_test::Reply),
    /// A target's answer to a probe.
    TargetAnswer(path_test::Answer),
    /// A frame from a worker that is malformed or of no interest to the control plane.
    Other,
}

impl Punted {
    /// Parses an Ethernet frame that a worker passed to the control plane. `esp_port` is the local
    /// UDP port for ESP and for IKE with the non-ESP marker. A malformed frame yields
    /// [`Punted::Other`].
    pub(crate) fn parse(bytes: &[u8], addresses: &Addresses, esp_port: u16) -> Self {
        let Ok(view) = ethernet::View::parse(bytes) else { return Self::Other };
        if let Some(reply) = path_test::Reply::of_frame(bytes) {
            return Self::TestReply(reply);
        }
        if matches!(view.ether_type(), ethernet::TYPE_IPV4 | ethernet::TYPE_IPV6)
            && let Some((source, _, ipv4::PROTOCOL_TCP, segment)) = parse_ip(view.payload())
        {
            let is_bgp = tcp::View::parse(segment).is_ok_and(|it| {
                [it.source_port(), it.destination_port()].contains(&holdfast_bgp::PORT)
            });
            let answer = path_test::Answer::of_packet(view.payload()).filter(|_| !is_bgp);
            return answer
                .map_or_else(|| Self::Bgp(source, view.payload().to_vec()), Self::TargetAnswer);
        }
        let read = match view.ether_type() {
            ethernet::TYPE_ARP => arp::Repr::parse(view.payload()).ok().map(Self::Arp),
            probe::ETHER_TYPE => {
                let reply = probe::Repr::of_frame(bytes).filter(|it| it.kind == probe::Kind::Reply);
                reply.map(|reply| Self::ProbeReply(view.source(), reply.number))
            }
            ethernet::TYPE_IPV6 => {
                let packet = ipv6::View::parse(view.payload()).ok();
                packet.and_then(|packet| over_ipv6(&packet, view.source(), addresses, esp_port))
            }
            ethernet::TYPE_IPV4 => {
                let packet = ipv4::View::parse(view.payload()).ok();
                packet.and_then(|packet| over_ipv4(&packet, view.source(), addresses, esp_port))
            }
            _ => None,
        };
        read.unwrap_or(Self::Other)
    }
}

fn over_ipv4(
    packet: &ipv4::View<'_>,
    host: MacAddr,
    addresses: &Addresses,
    esp_port: u16,
) -> Option<Punted> {
    let (source, destination) = (packet.source(), packet.destination());
    let is_ours = addresses.commons().any(|own| own == destination);
    if !is_ours || packet.is_fragment() {
        return None;
    }
    if packet.protocol() != ipv4::PROTOCOL_UDP {
        return PacketTooBig::parse(packet, esp_port).map(Punted::TooNarrow);
    }
    let udp = udp::View::parse(packet.payload()).ok()?;
    let is_valid = udp.checksum_is_valid(source, destination);
    let local = Some(destination.into()).filter(|own| addresses.is_additional(*own));
    ike(&udp, local, source.into(), esp_port)
        .filter(|_| is_valid)
        .map(|datagram| Punted::Ike(datagram, host))
}

fn over_ipv6(
    packet: &ipv6::View<'_>,
    host: MacAddr,
    addresses: &Addresses,
    esp_port: u16,
) -> Option<Punted> {
    if ndp::is_message(packet) {
        return ndp::Repr::parse(packet).ok().map(Punted::Neighbour);
    }
    if mld::is_query(packet) {
        return mld::Query::parse(packet).ok().map(Punted::MldQuery);
    }
    let (source, destination) = (packet.source(), packet.destination());
    let is_ours = addresses.commons().any(|own| own == destination);
    if !is_ours || packet.fragment().is_some() {
        return None;
    }
    if packet.protocol() != ipv4::PROTOCOL_UDP {
        return PacketTooBig::parse_v6(packet, esp_port).map(Punted::TooNarrow);
    }
    let udp = udp::View::parse(packet.payload()).ok()?;
    let is_valid = udp.checksum_is_valid_v6(source, destination);
    let local = Some(destination.into()).filter(|own| addresses.is_additional(*own));
    ike(&udp, local, source.into(), esp_port)
        .filter(|_| is_valid)
        .map(|datagram| Punted::Ike(datagram, host))
}

fn ike(
    datagram: &udp::View<'_>,
    local: Option<IpAddr>,
    source: IpAddr,
    esp_port: u16,
) -> Option<Datagram> {
    let local_port = datagram.destination_port();
    let message = match local_port {
        udp::PORT_IKE => datagram.payload(),
        port if port == esp_port => match udp::NatTraversal::parse(datagram.payload()) {
            udp::NatTraversal::Ike(message) => message,
            _ => return None,
        },
        _ => return None,
    };
    let remote = SocketAddr::new(source, datagram.source_port());
    Some(Datagram { local, local_port, remote, payload: message.to_vec() })
}

/// The default MTU on the outside network, which is the Ethernet MTU.
const PACKET_MAX: u16 = 1_500;

/// Returns the frames that carry an IKE message from `common` to the next hop `host`, or none if
/// the IP versions of `common` and the peer differ. A message that exceeds the path MTU is split
/// into IP fragments, which happens only with peers that lack IKE fragmentation (RFC 7383).
pub(crate) fn of_ike(
    datagram: &Datagram,
    common: IpAddr,
    own: MacAddr,
    host: MacAddr,
    path_mtu: Option<u16>,
) -> Vec<Vec<u8>> {
    let Some(packet) = packet_of_ike(datagram, common) else { return Vec::new() };
    let max_len = usize::from(path_mtu.unwrap_or(PACKET_MAX).min(PACKET_MAX));
    let fragments =
        if packet.len() > max_len { fragment_packet(&packet, max_len) } else { Ok(vec![packet]) };
    let fragments = fragments.unwrap_or_default().into_iter();
    fragments.map(|packet| frame::ethernet_frame(host, own, &packet)).collect()
}

/// Splits a packet into IP fragments of at most `most` bytes.
fn fragment_packet(packet: &[u8], max_len: usize) -> Result<Vec<Vec<u8>>, WireError> {
    // A message ends in its checksum or other near-random bytes, which make a good fragment ID.
    let name = packet.last_chunk().map_or(0, |end| u32::from_be_bytes(*end));
    if packet.first().is_some_and(|first| first >> 4 == 6) {
        let pieces = fragment_v6::Fragments::of(&ipv6::View::parse(packet)?, max_len, name)?;
        return pieces.map(|it| written(it.buffer_len(), |into| it.emit(into))).collect();
    }
    let view = ipv4::View::parse(packet)?;
    let named = ipv4::Repr { identification: name as u16, ..ipv4::Repr::of(&view) };
    let named = frame::ipv4_packet(&named, view.payload());
    let pieces = fragment::Fragments::of(&ipv4::View::parse(&named)?, max_len)?;
    pieces.map(|it| written(it.buffer_len(), |into| it.emit(into))).collect()
}

fn written(
    len: usize,
    emit: impl FnOnce(&mut [u8]) -> Result<(), WireError>,
) -> Result<Vec<u8>, WireError> {
    let mut bytes = vec![0; len];
    emit(&mut bytes)?;
    Ok(bytes)
}

fn packet_of_ike(datagram: &Datagram, common: IpAddr) -> Option<Vec<u8>> {
    let (source, remote) = (SocketAddr::new(common, datagram.local_port), datagram.remote);
    if datagram.is_keepalive() {
        frame::datagram(source, remote, &datagram.payload)
    } else if source.port() == udp::PORT_IKE {
        let payload = frame::ike_payload((source.port(), remote.port()), &datagram.payload);
        frame::datagram(source, remote, &payload)
    } else {
        frame::datagram(source, remote, &frame::with_non_esp_marker(&datagram.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_datapath::{OutsideV6, Prefix};
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    const OWN: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
    const STATION: MacAddr = MacAddr([2, 0, 0, 0, 0, 10]);

    /// Returns an IPv4 and an IPv6 address that end in `last`, and a configuration with them as its
    /// common addresses.
    fn host(last: u8) -> (IpAddr, IpAddr, Addresses) {
        let v4 = Ipv4Addr::new(198, 51, 100, last);
        let v6 = format!("2001:db8::{last}").parse().unwrap();
        let prefix = Prefix { address: IpAddr::V6(v6), length: 64 };
        let addresses = Addresses {
            moved_by: crate::MovedBy::Arp,
            common: v4,
            inside: v4,
            service: v4,
            v6: None,
            more_services: Arc::default(),
            inside_hosts: None,
            inside_gateway: None,
            inside_gateway_v6: None,
            outside_prefix: Prefix { address: v4.into(), length: 24 },
            gateway: None,
            outside_v6: Some(OutsideV6 { common: v6, prefix, gateway: None }),
            further_commons: Arc::default(),
            shards: None,
            mapped_ports: Arc::default(),
            nat: crate::NatConfig::default(),
            probes: crate::Probes::default(),
        };
        (v4.into(), v6.into(), addresses)
    }

    fn from_peer(peer: IpAddr, common: IpAddr, port: u16) -> Vec<u8> {
        let payload = frame::ike_payload((40_000, port), b"message");
        let ends = (SocketAddr::new(peer, 40_000), SocketAddr::new(common, port));
        frame::ethernet_frame(OWN, STATION, &frame::datagram(ends.0, ends.1, &payload).unwrap())
    }

    #[test]
    fn ike_is_accepted_on_both_ports_and_the_non_esp_marker_is_stripped() {
        let ((peer, peer_v6, _), (common, common_v6, addresses)) = (host(10), host(100));
        for (peer, common) in [(peer, common), (peer_v6, common_v6)] {
            for (local_port, esp_port) in [(500, 4500), (4500, 4500), (500, 4501), (4501, 4501)] {
                let remote = SocketAddr::new(peer, 40_000);
                let datagram =
                    Datagram { local: None, local_port, remote, payload: b"message".to_vec() };
                let frame = from_peer(peer, common, local_port);
                let punted = Punted::parse(&frame, &addresses, esp_port);
                assert_eq!(punted, Punted::Ike(datagram, STATION));
            }
            let elsewhere = from_peer(peer, common, 4500);
            assert_eq!(Punted::parse(&elsewhere, &addresses, 4501), Punted::Other);
        }
    }

    #[test]
    fn outgoing_ike_frame_parses_back_to_the_same_message() {
        let ((peer, peer_v6, at_peer), (common, common_v6, _)) = (host(10), host(100));
        for (peer, common) in [(peer, common), (peer_v6, common_v6)] {
            for (local_port, port) in [(500, 500), (4500, 4500), (4501, 4500)] {
                let remote = SocketAddr::new(peer, port);
                let datagram =
                    Datagram { local: None, local_port, remote, payload: b"answer".to_vec() };
                let [bytes] = &of_ike(&datagram, common, OWN, STATION, None)[..] else {
                    panic!("not one frame")
                };
                let Punted::Ike(read, station) = Punted::parse(bytes, &at_peer, 4500) else {
                    panic!("not IKE")
                };
                assert_eq!((read.payload, station), (b"answer".to_vec(), OWN));
                assert_eq!(read.remote, SocketAddr::new(common, local_port));
            }
        }
        let remote = SocketAddr::new(peer_v6, 500);
        let datagram = Datagram { local: None, local_port: 500, remote, payload: Vec::new() };
        assert!(of_ike(&datagram, common, OWN, STATION, None).is_empty());
    }

    #[test]
    fn ike_message_above_the_path_mtu_is_sent_in_ip_fragments() {
        let ((peer, peer_v6, _), (common, common_v6, _)) = (host(10), host(100));
        let message: Vec<u8> = (0..=255).cycle().take(4_001).collect();
        for (peer, common) in [(peer, common), (peer_v6, common_v6)] {
            let remote = SocketAddr::new(peer, 4500);
            let datagram =
                Datagram { local: None, local_port: 4500, remote, payload: message.clone() };
            for (mtu, max_len) in [(None, 1_500), (Some(1_300), 1_300), (Some(9_000), 1_500)] {
                let frames = of_ike(&datagram, common, OWN, STATION, mtu);
                let (mut whole, mut names) = (Vec::new(), BTreeSet::new());
                for bytes in &frames {
                    assert!(bytes.len() <= ethernet::HEADER_LEN + max_len);
                    let packet = ethernet::View::parse(bytes).unwrap().payload();
                    let (offset, name, payload) = if peer.is_ipv4() {
                        let packet = ipv4::View::parse(packet).unwrap();
                        assert!(packet.checksum_is_valid());
                        let name = u32::from(packet.identification());
                        (packet.fragment_offset(), name, packet.payload())
                    } else {
                        let packet = ipv6::View::parse(packet).unwrap();
                        let fragment = fragment_v6::Fragment::of(&packet).unwrap();
                        (fragment.offset, fragment.identification, packet.payload())
                    };
                    assert_eq!(offset, whole.len());
                    whole.extend_from_slice(payload);
                    names.insert(name);
                }
                assert_eq!((frames.len(), names.len()), (4_100_usize.div_ceil(max_len), 1));
                let udp = udp::View::parse(&whole).unwrap();
                assert_eq!(udp.payload(), frame::with_non_esp_marker(&message));
            }
        }
    }

    #[test]
    fn truncated_corrupt_or_misaddressed_ike_frames_are_ignored() {
        let ((peer, peer_v6, at_peer), (common, common_v6, addresses)) = (host(10), host(100));
        for (peer, common, checksum_at) in [(peer, common, 40), (peer_v6, common_v6, 60)] {
            let good = from_peer(peer, common, 500);
            for len in 0..good.len() - 18 {
                assert_eq!(
                    Punted::parse(&good[..len], &addresses, 4500),
                    Punted::Other,
                    "{len} bytes"
                );
            }
            assert_eq!(
                Punted::parse(&good, &at_peer, 4500),
                Punted::Other,
                "the frame is for another address"
            );
            let mut flipped = good;
            flipped[checksum_at] ^= 1;
            assert_eq!(Punted::parse(&flipped, &addresses, 4500), Punted::Other, "checksum");
        }
    }
}
