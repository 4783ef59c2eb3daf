//! Tests for sealing and opening packets in transport mode.

use std::net::{Ipv4Addr, Ipv6Addr};

use holdfast_crypto::AeadAlgorithm;
use holdfast_packet::checksum::Sum;
use holdfast_packet::{HeapBuf, PacketBuf, frame, icmp, ipv4, ipv6};
use proptest::prelude::*;

use crate::testing::{parameters, with_trailer};
use crate::{
    AddressRange, ChildSaParameters, DropReason, InboundSa, Mode, Opened, OutboundSa, Selectors,
    SequenceRange, TrafficSelector,
};

const HOST: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// The addresses that a host behind a NAT uses for itself and for the gateway.
const PRIVATE: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 7);
const ALIAS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);

fn between_hosts(algorithm: AeadAlgorithm, mode: Mode) -> ChildSaParameters {
    let selectors = Selectors {
        local: vec![TrafficSelector::host(COMMON)],
        remote: vec![TrafficSelector::host(HOST)],
    };
    ChildSaParameters { mode, selectors, ..parameters(algorithm, true) }
}

fn plain() -> Mode {
    Mode::transport([HOST.into(), COMMON.into()], [HOST.into(), COMMON.into()])
}

/// Builds a TCP or UDP segment whose checksum covers the given addresses.
fn segment(protocol: u8, from: Ipv4Addr, to: Ipv4Addr, payload: &[u8]) -> Vec<u8> {
    let ports = [0x9c, 0x40, 0, 80];
    let (mut bytes, at) = match protocol {
        ipv4::PROTOCOL_TCP => {
            ([&ports[..], &[0, 0, 0, 1, 0, 0, 0, 2, 0x50, 0x10, 1, 0, 0, 0, 0, 0]].concat(), 16)
        }
        _ => {
            let len = u16::try_from(payload.len() + 8).expect("short");
            ([&ports[..], &len.to_be_bytes(), &[0, 0]].concat(), 6)
        }
    };
    bytes.extend(payload);
    let len = u16::try_from(bytes.len()).expect("short");
    let sum = Sum::new().with_pseudo_header(from, to, protocol, len).with(&bytes).finish();
    bytes[at..at + 2].copy_from_slice(&sum.to_be_bytes());
    bytes
}

fn is_right(packet: &[u8]) -> bool {
    let view = ipv4::View::parse(packet).expect("well-formed");
    let len = u16::try_from(view.payload().len()).expect("short");
    let (from, to) = (view.source(), view.destination());
    let sum = Sum::new().with_pseudo_header(from, to, view.protocol(), len);
    view.checksum_is_valid() && sum.with(view.payload()).is_valid()
}

/// Returns the IP header of the received ESP packet.
fn outer() -> ipv4::Repr {
    let plain = ipv4::Repr::new(HOST, COMMON, ipv4::PROTOCOL_ESP, 0);
    ipv4::Repr { ttl: 57, dscp: 46, ecn: 2, identification: 0x1234, dont_fragment: true, ..plain }
}

fn sealed(parameters: &ChildSaParameters, packet: &[u8]) -> HeapBuf {
    let mut buf = HeapBuf::from_frame(packet);
    let mut sender = OutboundSa::new(parameters, SequenceRange::new(1, 2));
    sender.seal_transport(&mut buf).expect("a number is granted");
    assert_eq!(sender.bytes(), packet.len() as u64);
    buf
}

fn opened(parameters: &ChildSaParameters, buf: &mut HeapBuf) -> Result<Opened, DropReason> {
    InboundSa::new(parameters, 0, 100).open_transport(buf, outer())
}

/// ESP follows the packet's IP header and protects the payload (RFC 4303 section 3.1.1).
#[test]
fn transport_mode_protects_only_the_payload_and_sets_next_header() {
    let mut parameters = between_hosts(AeadAlgorithm::Aes128Gmac, plain());
    parameters.esn = false;
    let segment = segment(ipv4::PROTOCOL_TCP, HOST, COMMON, b"hello");
    let packet =
        frame::ipv4_packet(&ipv4::Repr::new(HOST, COMMON, ipv4::PROTOCOL_TCP, 0), &segment);
    let buf = sealed(&parameters, &packet);
    // AES-GMAC does not encrypt, so the layout is visible: header and IV, segment, trailer, ICV.
    let esp = buf.bytes();
    assert_eq!(esp[16..esp.len() - 16], [&segment[..], &[1, 1, 6]].concat());
}

#[test]
fn transport_mode_round_trips_with_the_received_header_for_every_algorithm() {
    for algorithm in AeadAlgorithm::every() {
        let parameters = between_hosts(algorithm, plain());
        for protocol in [ipv4::PROTOCOL_TCP, ipv4::PROTOCOL_UDP] {
            for len in 0..20 {
                let segment = segment(protocol, HOST, COMMON, &vec![0xA5; len]);
                let header = ipv4::Repr::new(HOST, COMMON, protocol, 0);
                let mut buf = sealed(&parameters, &frame::ipv4_packet(&header, &segment));
                let opened = opened(&parameters, &mut buf).expect("an honest packet");
                let expected = frame::ipv4_packet(&ipv4::Repr { protocol, ..outer() }, &segment);
                assert_eq!(buf.bytes(), expected, "{algorithm:?} {protocol} {len}");
                assert_eq!(opened.inner, 0..expected.len());
                assert_eq!((opened.flow.src, opened.flow.dst_port), (HOST, 80));
            }
        }
    }
}

#[test]
fn tcp_and_udp_checksums_are_corrected_after_nat() {
    let mode = Mode::transport([PRIVATE.into(), ALIAS.into()], [HOST.into(), COMMON.into()]);
    let parameters = between_hosts(AeadAlgorithm::Aes256Gcm16, mode);
    for protocol in [ipv4::PROTOCOL_TCP, ipv4::PROTOCOL_UDP] {
        for value in 0..=255 {
            let segment = segment(protocol, PRIVATE, ALIAS, &[value; 31]);
            let header = ipv4::Repr::new(PRIVATE, ALIAS, protocol, 0);
            let mut buf = sealed(&parameters, &frame::ipv4_packet(&header, &segment));
            opened(&parameters, &mut buf).expect("an honest packet");
            assert!(is_right(buf.bytes()), "{protocol} {value}");
        }
    }
}

#[test]
fn zero_udp_checksum_stays_zero_after_nat() {
    let mode = Mode::transport([PRIVATE.into(), COMMON.into()], [HOST.into(), COMMON.into()]);
    let parameters = between_hosts(AeadAlgorithm::Aes256Gcm16, mode);
    let mut segment = segment(ipv4::PROTOCOL_UDP, PRIVATE, COMMON, b"hello");
    segment[6..8].fill(0);
    let header = ipv4::Repr::new(PRIVATE, COMMON, ipv4::PROTOCOL_UDP, 0);
    let mut buf = sealed(&parameters, &frame::ipv4_packet(&header, &segment));
    opened(&parameters, &mut buf).expect("an honest packet");
    assert_eq!(buf.bytes()[ipv4::HEADER_LEN..], segment);
}

#[test]
fn transport_mode_leaves_checksums_unchanged_without_nat() {
    assert_eq!(plain(), Mode::Transport { checksum_change: 0 });
    // Swapping the addresses does not change the sum.
    let swapped = Mode::transport([COMMON.into(), HOST.into()], [HOST.into(), COMMON.into()]);
    assert_eq!(swapped, Mode::Transport { checksum_change: 0 });
}

#[test]
fn transport_mode_rejects_fragments_and_ip_options_without_using_a_sequence_number() {
    let parameters = between_hosts(AeadAlgorithm::Aes256Gcm16, plain());
    let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 2));
    let whole = frame::udp_packet(COMMON, 80, HOST, 40_000, &[1; 40]);
    let mut fragment = whole.clone();
    fragment[6] = 0x20;
    let options = [&[0x46], &whole[1..20], &[1, 1, 1, 0], &whole[20..]].concat();
    let cases = [(fragment, DropReason::Fragment), (options, DropReason::IpOptions)];
    for (packet, reason) in cases {
        let mut buf = HeapBuf::from_frame(&packet);
        assert_eq!(sender.seal_transport(&mut buf), Err(reason));
        assert_eq!(buf.bytes(), packet, "unchanged");
    }
    assert_eq!(sender.seal_transport(&mut HeapBuf::from_frame(&whole)), Ok(1));
    let mut buf = HeapBuf::from_frame(&whole);
    assert_eq!(sender.seal_transport(&mut buf), Err(DropReason::RangeExhausted));
    assert_eq!(buf.bytes(), whole, "unchanged");
}

/// Checks that in transport mode the traffic selectors apply to the packet as received, including
/// its IP header (RFC 4301 section 5.2).
#[test]
fn source_address_outside_the_selectors_is_rejected_and_the_payload_zeroed() {
    let parameters = between_hosts(AeadAlgorithm::Aes256Gcm16, plain());
    let packet = frame::udp_packet(HOST, 40_000, COMMON, 80, &[0xA5; 40]);
    let mut buf = sealed(&parameters, &packet);
    let elsewhere = ipv4::Repr { source: PRIVATE, ..outer() };
    let mut receiver = InboundSa::new(&parameters, 0, 100);
    let verdict = receiver.open_transport(&mut buf, elsewhere);
    assert_eq!(verdict, Err(DropReason::SelectorMismatch));
    assert!(buf.bytes().iter().all(|byte| *byte == 0));
    let mut again = sealed(&parameters, &packet);
    assert_eq!(receiver.open_transport(&mut again, outer()), Err(DropReason::Replayed));
}

/// Checks that an ICMP error is accepted if the packet that it quotes matches the selectors
/// (RFC 4301 section 6.2). Otherwise an SA for a single port could not carry path MTU errors.
#[test]
fn icmp_error_passes_if_the_quoted_packet_matches_the_selectors() {
    let web = TrafficSelector { protocol: 17, ports: (80, 80), ..TrafficSelector::host(COMMON) };
    let remote = vec![TrafficSelector::host(HOST)];
    let selectors = Selectors { local: vec![web], remote };
    let parameters =
        ChildSaParameters { selectors, ..between_hosts(AeadAlgorithm::Aes256Gcm16, plain()) };
    let about = |port| {
        let packet = &frame::udp_packet(COMMON, port, HOST, 40_000, b"hello");
        let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet };
        let mut buf = sealed(&parameters, &frame::icmp_packet(HOST, COMMON, &error));
        opened(&parameters, &mut buf).map(|opened| opened.flow.protocol)
    };
    assert_eq!(about(80), Ok(ipv4::PROTOCOL_ICMP));
    assert_eq!(about(443), Err(DropReason::SelectorMismatch));
}

#[test]
fn tunnel_and_transport_mode_reject_each_others_packets() {
    let transport = between_hosts(AeadAlgorithm::Aes256Gcm16, plain());
    let tunnel = ChildSaParameters { mode: Mode::Tunnel, ..transport.clone() };
    let packet = frame::udp_packet(HOST, 40_000, COMMON, 80, &[0xA5; 40]);
    let mut esp = sealed(&transport, &packet).into_vec();
    assert_eq!(InboundSa::new(&tunnel, 0, 100).open(&mut esp), Err(DropReason::NextHeader));

    let web = TrafficSelector { protocol: 17, ..TrafficSelector::host(HOST) };
    let narrow = Selectors { remote: vec![web], ..transport.selectors.clone() };
    let mut buf = HeapBuf::from_frame(&packet);
    OutboundSa::new(&tunnel, SequenceRange::new(1, 2)).seal(&mut buf).expect("granted");
    let verdict = opened(&ChildSaParameters { selectors: narrow, ..transport }, &mut buf);
    assert_eq!(verdict, Err(DropReason::SelectorMismatch), "IP in IP is not UDP");
}

proptest! {
    #[test]
    fn transport_mode_sa_does_not_panic_on_arbitrary_authentic_plaintext(
        payload in prop::collection::vec(any::<u8>(), 0..60), next: u8, checksum_change: u16,
    ) {
        let mode = Mode::Transport { checksum_change };
        let parameters = between_hosts(AeadAlgorithm::Aes128Gcm16, mode);
        let tunnel = crate::testing::Tunnel::new(true);
        let mut buf = HeapBuf::from_frame(&tunnel.craft(1, &with_trailer(payload, next)));
        // Any result is fine, as long as there is no panic.
        let _ = opened(&parameters, &mut buf);
    }
}

/// Checks that a packet between two IPv6 addresses survives ESP encryption and decryption in
/// transport mode.
#[test]
fn ipv6_transport_mode_round_trips_with_the_received_header() {
    let [host, common] = [10, 100].map(|last| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last));
    let only = |address| vec![TrafficSelector::any_of(AddressRange::V6(address, address))];
    let selectors = Selectors { local: only(common), remote: only(host) };
    let mode = Mode::transport([host.into(), common.into()], [host.into(), common.into()]);
    assert_eq!(mode, Mode::Transport { checksum_change: 0 });
    for algorithm in AeadAlgorithm::every() {
        let parameters =
            ChildSaParameters { selectors: selectors.clone(), ..between_hosts(algorithm, mode) };
        let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 3));
        let mut receiver = InboundSa::new(&parameters, 0, 100);
        let packet = frame::udp_packet_v6(host, 40_000, common, 80, b"hello");
        let mut buf = HeapBuf::from_frame(&packet);
        sender.seal_transport_v6(&mut buf).expect("a number is granted");
        assert_eq!(sender.bytes(), packet.len() as u64);

        let plain = ipv6::Repr::new(host, common, ipv4::PROTOCOL_ESP, 0);
        let outer = ipv6::Repr { hop_limit: 57, dscp: 46, flow_label: 0x12345, ..plain };
        let opened = receiver.open_transport_v6(&mut buf, outer).expect("an honest packet");
        let header = ipv6::Repr { protocol: ipv4::PROTOCOL_UDP, ..outer };
        assert_eq!(buf.bytes(), frame::ipv6_packet(&header, &packet[ipv6::HEADER_LEN..]));
        assert_eq!((opened.flow.src, opened.flow.dst_port), (host, 80));
    }
}
