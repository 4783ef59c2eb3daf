//! Tests of the ICMP errors that the worker sends for packets that it cannot forward.

use super::bench::*;
use super::ipv6::{self as v6, OWN, inner_of};
use crate::{DropReason, Metric, OutsideV6, Prefix};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{Side, frame, icmp, icmpv6, ipv4, ipv6};
use std::net::{IpAddr, Ipv4Addr};

/// The source, destination and quoted packet of an ICMP error.
type IcmpError = (IpAddr, IpAddr, Vec<u8>);

/// Parses an ICMP or ICMPv6 Time Exceeded message and verifies its checksums.
fn time_exceeded(packet: &[u8]) -> IcmpError {
    if let Ok(view) = ipv6::View::parse(packet) {
        let (from, to) = (view.source(), view.destination());
        assert_eq!(view.payload()[..2], [3, 0], "type and code");
        let message = icmpv6::Repr::parse(view.payload(), from, to);
        let Ok(icmpv6::Repr::TimeExceeded { packet }) = message else { panic!("{message:?}") };
        return (from.into(), to.into(), packet.to_vec());
    }
    let view = ipv4::View::parse(packet).unwrap();
    assert!(view.checksum_is_valid());
    assert_eq!(view.payload()[..2], [11, 0], "type and code");
    let message = icmp::Repr::parse(view.payload());
    let Ok(icmp::Repr::TimeExceeded { packet }) = message else { panic!("{message:?}") };
    (view.source().into(), view.destination().into(), packet.to_vec())
}

/// Returns `packet` with a TTL or hop limit of 1.
fn with_ttl_1(mut packet: Vec<u8>) -> Vec<u8> {
    match packet[0] >> 4 {
        6 => packet[7] = 1,
        _ => ipv4::set_ttl(&mut packet, 1),
    }
    packet
}

/// Returns `packet` with the Don't Fragment bit set.
fn with_df(packet: &[u8]) -> Vec<u8> {
    let header = ipv4::Repr::parse(packet).unwrap();
    let header = ipv4::Repr { dont_fragment: true, ..header };
    frame::ipv4_packet(&header, &packet[ipv4::HEADER_LEN..])
}

fn echo(from: Ipv4Addr, to: Ipv4Addr, len: usize) -> Vec<u8> {
    let data = vec![5; len - ipv4::HEADER_LEN - icmp::HEADER_LEN];
    let question = icmp::Repr::EchoRequest { identifier: 7, sequence: 1, data: &data };
    frame::icmp_packet(from, to, &question)
}

/// Returns an ICMP error packet that is `len` bytes long.
fn error(from: Ipv4Addr, to: Ipv4Addr, len: usize) -> Vec<u8> {
    let quoted = echo(to, from, len - ipv4::HEADER_LEN - icmp::HEADER_LEN);
    frame::icmp_packet(from, to, &icmp::Repr::TimeExceeded { packet: &quoted })
}

#[test]
fn expired_ttl_sends_time_exceeded_to_the_target() {
    let plain = parameters(0, Encapsulation::Esp);
    for parameters in [plain.clone(), parameters(0, NAT), over_ipv6(plain)] {
        let mut bench = Bench::with_sas(&parameters);
        let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
        bench.tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
        bench.publish();
        let probes =
            [frame::udp_packet(COMMON, 80, CLIENT, 1, &[5; 900]), echo(COMMON, CLIENT, 60)];
        for probe in probes.map(with_ttl_1) {
            assert!(bench.outbound(std::slice::from_ref(&probe)).is_empty());
            let sent = bench.sent(Side::Inside);
            assert_eq!((sent.len(), destination(&sent[0])), (1, target_mac(1)));
            // The error is at most 576 bytes long, including 28 bytes of headers.
            let quoted = probe[..probe.len().min(548)].to_vec();
            let response = time_exceeded(&packet_of(&sent[0]));
            assert_eq!(response, (INSIDE.into(), COMMON.into(), quoted));
        }
        assert_eq!(bench.metric(Metric::TimeExceededReported), 2);
        assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(DropReason::TtlExpired, 2)]);
    }
}

#[test]
fn expired_ttl_sends_time_exceeded_to_the_peer_through_the_tunnel() {
    let mut bench = Bench::new();
    // A congestion mark on the outer header does not change the quoted packet.
    bench.peer.ecn = ipv4::ECN_CE;
    let capable = ipv4::Repr { ecn: 2, ..ipv4::Repr::new(CLIENT, COMMON, ipv4::PROTOCOL_UDP, 0) };
    let probe = with_ttl_1(frame::ipv4_packet(&capable, &[5; 900]));
    let sealed = bench.peer.seal(&probe);
    assert!(bench.inbound(&[sealed]).is_empty());
    let sent = bench.sent(Side::Outside);
    assert_eq!(sent.len(), 1);
    let response = time_exceeded(&bench.peer.open(&sent[0]).unwrap());
    assert_eq!(response, (COMMON.into(), CLIENT.into(), probe[..548].to_vec()));
    assert_eq!(bench.metric(Metric::TimeExceededReported), 1);
    assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(DropReason::TtlExpired, 1)]);
}

#[test]
fn expired_hop_limit_sends_icmpv6_time_exceeded_to_target_and_peer() {
    let mut bench = v6::bench();
    let from_target = with_ttl_1(frame::udp_packet_v6(OWN.service, 80, v6::CLIENT, 1, &[5; 1300]));
    assert!(bench.outbound(std::slice::from_ref(&from_target)).is_empty());
    let sent = bench.sent(Side::Inside);
    assert_eq!((sent.len(), destination(&sent[0])), (1, target_mac(1)));
    let response = time_exceeded(&inner_of(&sent[0]));
    // The error is 1280 bytes long, including 48 bytes of headers.
    assert_eq!(response, (OWN.inside.into(), OWN.service.into(), from_target[..1232].to_vec()));

    let from_peer = with_ttl_1(frame::udp_packet_v6(v6::CLIENT, 1, OWN.service, 80, &[5; 1300]));
    let sealed = bench.peer.seal(&from_peer);
    assert!(bench.inbound(&[sealed]).is_empty());
    let sent = bench.sent(Side::Outside);
    assert_eq!(sent.len(), 1);
    let response = time_exceeded(&bench.peer.open(&sent[0]).unwrap());
    assert_eq!(response, (OWN.service.into(), v6::CLIENT.into(), from_peer[..1232].to_vec()));
    assert_eq!(bench.metric(Metric::TimeExceededReported), 2);
    assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(DropReason::TtlExpired, 2)]);
}

#[test]
fn expired_ttl_does_not_affect_other_packets_of_the_burst() {
    let mut bench = Bench::new();
    let left =
        bench.outbound(&[reply(1), with_ttl_1(reply(1)), reply(1), with_ttl_1(reply(2)), reply(2)]);
    let opened: Vec<_> = left.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
    assert_eq!(opened, [1, 1, 2].map(|port| with_ttl_decremented(&reply(port))));
    assert_eq!(bench.sent(Side::Inside).len(), 2);
}

#[test]
fn ttl_is_checked_before_fragmentation() {
    let mut bench = Bench::new();
    let long = with_ttl_1(frame::udp_packet(COMMON, 80, CLIENT, 1, &[5; 1472]));
    for probe in [with_df(&long), long] {
        assert!(bench.outbound(std::slice::from_ref(&probe)).is_empty());
        let sent = bench.sent(Side::Inside);
        assert_eq!(sent.len(), 1);
        assert_eq!(time_exceeded(&packet_of(&sent[0])).2, probe[..548]);
    }
    assert_eq!(bench.dropped(DropReason::TtlExpired), 2);
    assert_eq!(bench.metric(Metric::Fragmented), 0);
}

#[test]
fn oversized_echo_gets_fragmentation_needed_but_oversized_icmp_error_does_not() {
    let mut bench = Bench::new();
    let mtu_of = |packet: &[u8]| {
        let view = ipv4::View::parse(packet).unwrap();
        match icmp::Repr::parse(view.payload()) {
            Ok(icmp::Repr::FragmentationNeeded { mtu, .. }) => usize::from(mtu),
            other => panic!("{other:?}"),
        }
    };
    // This is the packet that `ping -M do -s 1472` sends.
    assert!(bench.outbound(&[with_df(&echo(COMMON, CLIENT, 1500))]).is_empty());
    let sent = bench.sent(Side::Inside);
    assert_eq!(mtu_of(&packet_of(&sent[0])), (1500 - 20 - 16 - 16) / 4 * 4 - 2);
    assert!(bench.outbound(&[with_df(&error(COMMON, CLIENT, 1500))]).is_empty());
    assert!(bench.sent(Side::Inside).is_empty());

    let sealed = bench.peer.seal(&with_df(&echo(CLIENT, COMMON, 1501)));
    assert!(bench.inbound(&[sealed]).is_empty());
    let sent = bench.sent(Side::Outside);
    assert_eq!(mtu_of(&bench.peer.open(&sent[0]).unwrap()), 1500);
    let sealed = bench.peer.seal(&with_df(&error(CLIENT, COMMON, 1501)));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert!(bench.sent(Side::Outside).is_empty());
    assert_eq!((bench.dropped(DropReason::TooBig), bench.metric(Metric::TooBigReported)), (4, 2));
}

#[test]
fn icmp_errors_with_expired_ttl_are_dropped_silently() {
    let mut bench = v6::bench();
    let (service, client) = (OWN.service, v6::CLIENT);
    let error_v6 = |from, to| {
        let packet = frame::udp_packet_v6(to, 1, from, 1, b"?");
        frame::icmpv6_packet(from, to, &icmpv6::Repr::TimeExceeded { packet: &packet })
    };
    let from_target = [error(COMMON, CLIENT, 60), error_v6(service, client)].map(with_ttl_1);
    let from_peer = [error(CLIENT, COMMON, 60), error_v6(client, service)].map(with_ttl_1);
    assert!(bench.outbound(&from_target).is_empty());
    let sealed = from_peer.map(|packet| bench.peer.seal(&packet));
    assert!(bench.inbound(&sealed).is_empty());
    assert!(bench.sent(Side::Inside).is_empty() && bench.sent(Side::Outside).is_empty());
    assert_eq!(bench.dropped(DropReason::TtlExpired), 4);
}

#[test]
fn icmp_time_exceeded_is_not_sent_for_a_packet_to_a_non_service_address() {
    let mut bench = Bench::new();
    bench.tables.service = INSIDE;
    bench.publish();
    let sealed = bench.peer.seal(&with_ttl_1(request(1)));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert!(bench.sent(Side::Outside).is_empty());
    assert_eq!(bench.dropped(DropReason::TtlExpired), 1);
}

#[test]
fn icmp_errors_are_limited_per_poll_and_per_type() {
    let mut bench = v6::bench();
    let long = with_df(&echo(COMMON, CLIENT, 1500));
    let dying_v6 = with_ttl_1(frame::udp_packet_v6(OWN.service, 80, v6::CLIENT, 1, b""));
    let burst = [vec![with_ttl_1(reply(1)); 20], vec![dying_v6; 20], vec![long; 20]].concat();
    for poll in 1..=2 {
        assert!(bench.outbound(&burst).is_empty());
        assert_eq!(bench.sent(Side::Inside).len(), 16);
        assert_eq!(bench.metric(Metric::TimeExceededReported), 8 * poll);
        assert_eq!(bench.metric(Metric::TooBigReported), 8 * poll);
    }
    let sealed: Vec<_> = (0..40).map(|_| bench.peer.seal(&with_ttl_1(request(1)))).collect();
    assert!(bench.inbound(&sealed).is_empty());
    assert_eq!(bench.sent(Side::Outside).len(), 8);
    assert_eq!(bench.dropped(DropReason::TtlExpired), 120);
}
