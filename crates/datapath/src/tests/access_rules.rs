//! Tests of the access rules, which limit what a peer may reach whatever its selectors cover.

use super::bench::*;
use super::ipv6::{self as v6, OWN};
use crate::{AccessTable, DropReason, Metric, SaException};
use holdfast_crypto::{AeadAlgorithm, BlockMode, Composition, IntegrityAlgorithm};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, Encapsulation, RuleBook, SaKey,
    ServiceId, TrafficSelector,
};
use holdfast_packet::{MacAddr, Side, frame, icmp, icmpv6, ipv4, ipv6};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Returns a rule for one UDP port of one host.
pub(super) fn udp_port(host: impl Into<IpAddr>, port: u16) -> AccessRule {
    let addresses = AddressRange::only(host.into());
    let protocol = ipv4::PROTOCOL_UDP;
    AccessRule::Network(TrafficSelector { protocol, ports: (port, port), addresses })
}

fn book(connections: &[(&str, Option<&[AccessRule]>)]) -> Arc<RuleBook> {
    Arc::new(RuleBook::new(connections.iter().map(|(name, allow)| (*name, *allow, &[][..]))))
}

/// Sets the access rules of the IKE connection that the test SAs belong to. The connection `free`
/// has no rules.
pub(super) fn allow(bench: &mut Bench, rules: &[AccessRule]) {
    bench.tables.access = AccessTable::new(book(&[("test", Some(rules)), ("free", None)]));
    bench.publish();
}

/// Sends packets through the tunnel in one burst, and returns how many reach the inside network.
pub(super) fn forwarded(bench: &mut Bench, packets: &[Vec<u8>]) -> usize {
    let sealed: Vec<_> = packets.iter().map(|packet| bench.peer.seal(packet)).collect();
    bench.inbound(&sealed).len()
}

fn to_port(port: u16) -> Vec<u8> {
    frame::udp_packet(CLIENT, 4000, COMMON, port, b"hello")
}

/// Returns the packets that the worker has sent to the peer.
pub(super) fn answers(bench: &mut Bench) -> Vec<Vec<u8>> {
    bench.sent(Side::Outside).iter().map(|frame| bench.peer.open(frame).unwrap()).collect()
}

pub(super) fn with_separate_integrity(parameters: ChildSaParameters) -> ChildSaParameters {
    let (mode, integrity) = (BlockMode::Cbc128, IntegrityAlgorithm::HmacSha256_128);
    let algorithm = AeadAlgorithm::Composed(Composition { mode, integrity });
    let key = SaKey::new(algorithm, &vec![7; SaKey::keymat_len(algorithm)]).unwrap();
    ChildSaParameters { inbound_key: key.clone(), outbound_key: key, ..parameters }
}

#[test]
fn access_rules_apply_to_every_kind_of_sa() {
    let tunnel = || parameters(0, Encapsulation::Esp);
    let kinds = [
        (tunnel(), CLIENT),
        (parameters(0, NAT), CLIENT),
        (with_separate_integrity(tunnel()), CLIENT),
        (transport(0, Encapsulation::Esp, PEER), PEER),
        (with_separate_integrity(transport(0, Encapsulation::Esp, PEER)), PEER),
    ];
    for (parameters, source) in kinds {
        let mut bench = Bench::with_sas(&parameters);
        allow(&mut bench, &[udp_port(COMMON, 80)]);
        let burst =
            [80, 80, 81, 81, 80, 79].map(|to| frame::udp_packet(source, 80, COMMON, to, b"?"));
        assert_eq!([(); 2].map(|()| forwarded(&mut bench, &burst)), [3, 3], "{parameters:?}");
        assert_eq!(bench.drops(), [(DropReason::AccessDenied, 6)].into());
        assert_eq!(bench.info().inbound_refused.other, 6);
    }
}

#[test]
fn packet_denied_by_access_rules_gets_an_icmp_error_through_the_tunnel() {
    let mut bench = v6::bench();
    allow(&mut bench, &[udp_port(OWN.service, 80)]);
    let over_v6 = |port| frame::udp_packet_v6(v6::CLIENT, 4000, OWN.service, port, b"hello");
    assert_eq!(forwarded(&mut bench, &[to_port(80), over_v6(80), over_v6(81)]), 1);
    let error = icmp::Repr::Unreachable { code: icmp::CODE_PROHIBITED, packet: &to_port(80) };
    let error_v6 =
        icmpv6::Repr::Unreachable { code: icmpv6::CODE_PROHIBITED, packet: &over_v6(81) };
    let expected = [
        with_ttl_decremented(&frame::icmp_packet(COMMON, CLIENT, &error)),
        v6::after_a_hop(&frame::icmpv6_packet(OWN.service, v6::CLIENT, &error_v6)),
    ];
    assert_eq!(answers(&mut bench), expected);
}

#[test]
fn icmp_errors_for_packets_denied_by_access_rules_are_rate_limited_per_peer() {
    let mut bench = Bench::new();
    let second = parameters(1, Encapsulation::Esp);
    bench.install(&second);
    allow(&mut bench, &[]);
    let mut other = Peer::new(&second);
    let mut burst: Vec<_> = (0..60).map(|_| bench.peer.seal(&to_port(80))).collect();
    burst.push(other.seal(&frame::udp_packet([10, 77, 1, 9].into(), 1, COMMON, 80, b"?")));
    assert!(bench.inbound(&burst).is_empty());
    let sent = bench.sent(Side::Outside);
    assert_eq!(sent.len(), 50 + 1);
    assert!(other.open(&sent[50]).is_ok());
    bench.now = bench.now.plus_ms(100);
    forwarded(&mut bench, &vec![to_port(80); 10]);
    assert_eq!(answers(&mut bench).len(), 2, "20 errors per second");
}

#[test]
fn changed_access_rules_apply_to_an_already_established_flow() {
    let mut bench = Bench::new();
    let steps: [(&[AccessRule], usize); 4] = [
        (&[AccessRule::Service(ServiceId::DEFAULT)], 2),
        (&[AccessRule::Service(ServiceId(9))], 0),
        (&[udp_port(COMMON, 80)], 2),
        (&[], 0),
    ];
    assert_eq!(forwarded(&mut bench, &[to_port(80)]), 1);
    for (rules, expected) in steps {
        allow(&mut bench, rules);
        assert_eq!(forwarded(&mut bench, &[to_port(80), to_port(80)]), expected, "{rules:?}");
    }
}

#[test]
fn access_rules_cover_inside_hosts_and_other_peers() {
    let mut parameters = parameters(0, Encapsulation::Esp);
    parameters.selectors.local = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    let mut bench = Bench::with_sas(&parameters);
    let [gateway, host, other_peer] =
        [[192, 0, 2, 1], [192, 0, 2, 53], [10, 77, 1, 9]].map(Ipv4Addr::from);
    bench.tables.inside_routes.gateway = Some(gateway);
    bench.tables.inside_routes.neighbours = [(gateway.into(), MacAddr([2, 0, 0, 0, 4, 2]))].into();
    allow(&mut bench, &[udp_port(host, 53), AccessRule::Service(ServiceId::DEFAULT)]);
    let reaches = [host, COMMON, other_peer, gateway, INSIDE]
        .map(|to| forwarded(&mut bench, &[frame::udp_packet(CLIENT, 1, to, 53, b"?")]));
    assert_eq!(reaches, [1, 1, 0, 0, 0]);
    assert_eq!(bench.drops(), [(DropReason::AccessDenied, 3)].into());
}

#[test]
fn packets_at_the_gate_get_the_access_rules_in_force_at_delivery() {
    let mut bench = Bench::new();
    bench.marks.close(0);
    assert_eq!(forwarded(&mut bench, &[to_port(80), to_port(81)]), 0);
    allow(&mut bench, &[udp_port(COMMON, 80)]);
    bench.release();
    assert_eq!(bench.inbound(&[]).len(), 1);
    assert_eq!(bench.drops(), [(DropReason::AccessDenied, 1)].into());
}

#[test]
fn fragments_share_the_access_verdict_of_their_first_fragment() {
    let fragments = cut(&long_request(1_200), 400);
    for order in permutations(&fragments) {
        for (port, expected) in [(80, fragments.len()), (81, 0)] {
            let mut bench = Bench::new();
            allow(&mut bench, &[udp_port(COMMON, port)]);
            assert_eq!(forwarded(&mut bench, &order), expected);
            assert_eq!(answers(&mut bench).len(), usize::from(expected == 0), "only for the first");
        }
    }
}

#[test]
fn overlapping_and_tiny_fragments_do_not_get_around_access_rules() {
    let mut bench = Bench::new();
    allow(&mut bench, &[udp_port(COMMON, 80)]);
    let [allowed, denied] =
        [80, 22].map(|port| cut(&frame::udp_packet(CLIENT, 7, COMMON, port, &[1; 900]), 400));
    // Both datagrams have the same identification, so the second first fragment overlaps.
    let burst = [&denied[2], &allowed[0], &denied[0], &denied[1]].map(Vec::clone);
    assert_eq!(forwarded(&mut bench, &burst), 1);
    let mut tiny = allowed[0][..ipv4::HEADER_LEN + 2].to_vec();
    tiny[2..4].copy_from_slice(&22_u16.to_be_bytes());
    tiny[10..12].fill(0);
    let checksum = holdfast_packet::checksum::checksum(&tiny[..ipv4::HEADER_LEN]);
    tiny[10..12].copy_from_slice(&checksum.to_be_bytes());
    assert_eq!(forwarded(&mut bench, &[tiny]), 0);
    assert_eq!(bench.drops(), [(DropReason::AccessDenied, 3)].into());
}

#[test]
fn access_rules_find_the_ports_behind_ipv6_extension_headers() {
    const OPTIONS: u8 = 60;
    const FRAGMENT: u8 = 44;
    let mut bench = v6::bench();
    allow(&mut bench, &[udp_port(OWN.service, 80)]);
    let options = [ipv4::PROTOCOL_UDP, 0, 1, 4, 0, 0, 0, 0];
    let first_fragment = |next| [next, 0, 0, 1, 0, 0, 0, 9];
    let mut reaches = |first, headers: &[u8]| {
        [80, 81].map(|port| {
            let plain = frame::udp_packet_v6(v6::CLIENT, 1, OWN.service, port, &[0; 8]);
            let payload = [headers, &plain[ipv6::HEADER_LEN..]].concat();
            let header = ipv6::Repr::new(v6::CLIENT, OWN.service, first, 0);
            forwarded(&mut bench, &[frame::ipv6_packet(&header, &payload)])
        })
    };
    assert_eq!(reaches(OPTIONS, &options), [1, 0]);
    assert_eq!(reaches(FRAGMENT, &first_fragment(ipv4::PROTOCOL_UDP)), [1, 0]);
    let overwritable = [first_fragment(OPTIONS), options].concat();
    assert_eq!(reaches(FRAGMENT, &overwritable), [0, 0]);
}

#[test]
fn access_rules_pass_icmp_errors_about_allowed_flows_and_silently_drop_the_others() {
    let mut bench = Bench::new();
    let addresses = AddressRange::only(COMMON.into());
    let ping = TrafficSelector { protocol: 1, ports: TrafficSelector::ANY_PORT, addresses };
    allow(&mut bench, &[udp_port(COMMON, 80), udp_port(INSIDE, 80), AccessRule::Network(ping)]);
    let about = [(COMMON, 80), (COMMON, 81), (INSIDE, 80)].map(|(server, port)| {
        let packet = frame::udp_packet(server, port, CLIENT, 4000, b"reply");
        let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &packet };
        forwarded(&mut bench, &[frame::icmp_packet(CLIENT, COMMON, &error)])
    });
    assert_eq!(about, [1, 0, 0]);
    let drops = [(DropReason::SelectorMismatch, 1), (DropReason::AccessDenied, 1)];
    assert_eq!(bench.drops(), drops.into());
    assert_eq!(bench.metric(Metric::UnreachableReported), 0);
}

#[test]
fn sa_follows_its_connections_access_rules_and_is_blocked_if_the_connection_is_unknown() {
    let mut bench = Bench::new();
    let reaches = |bench: &mut Bench| {
        bench.publish();
        [80, 81].map(|port| forwarded(bench, &[to_port(port)]))
    };
    let moved = |name| Some(SaException { connection: ConnectionId::of(name), mapping: None });
    let spi = bench.spi();
    allow(&mut bench, &[udp_port(COMMON, 80)]);
    bench.tables.access.follow(book(&[("free", None)]));
    assert_eq!(reaches(&mut bench), [1, 0], "a removed connection keeps its rules");
    bench.tables.access.follow(book(&[("free", None)]));
    assert_eq!(reaches(&mut bench), [0, 0], "an unknown connection allows nothing");
    bench.tables.access.set_exception(spi.into(), moved("free"));
    assert_eq!(reaches(&mut bench), [1, 1]);
    bench.tables.access.suspend([ConnectionId::of("free")].into());
    assert_eq!(reaches(&mut bench), [0, 0]);
}

#[test]
fn sa_that_moves_to_another_connection_does_not_use_the_cached_verdicts_of_the_first() {
    let mut bench = Bench::new();
    bench.tables.access = AccessTable::new(book(&[
        ("test", Some(&[udp_port(COMMON, 80)])),
        ("other", Some(&[udp_port(COMMON, 81)])),
    ]));
    let (spi, moved) =
        (bench.spi(), SaException { connection: ConnectionId::of("other"), mapping: None });
    for (exception, expected) in [(None, [1, 0]), (Some(moved), [0, 1]), (None, [1, 0])] {
        bench.tables.access.set_exception(spi.into(), exception);
        bench.publish();
        assert_eq!([80, 81].map(|port| forwarded(&mut bench, &[to_port(port)])), expected);
    }
}
