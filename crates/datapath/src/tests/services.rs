//! Tests of named services: classification, balancing, target ports and failover.

use super::access_rules::{allow, udp_port};
use super::bench::*;
use super::ipv6 as v6;
use super::targets::{HOST_MAC, LOCAL_MAC, from_host, local_port, marker, only_target};
use crate::{
    Affinity, DropReason, Keeps, MappedPort, Metric, Placement, ServiceDefinition, ServiceMap,
    Services, TargetDelivery, open_mark,
};
use holdfast_ipsec::ServiceId;
use holdfast_packet::ipv4::{PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::{Flow, FlowKey, MacAddr, Side, frame, icmp, ipv4, tcp, udp};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

const OTHER_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 8);
const ACK: u8 = 0x10;

/// Returns a TCP and UDP service on one port of the common address. Its backend IDs are 1000 times
/// the port plus the target's ID.
pub(super) fn service(port: u16, targets: &[u64]) -> ServiceDefinition {
    ServiceDefinition {
        id: ServiceId(port.into()),
        addresses: vec![COMMON.into()],
        protocols: vec![PROTOCOL_TCP, PROTOCOL_UDP],
        ports: vec![(port, port)],
        target_port: None,
        affinity: Affinity::Connection,
        backends: targets.iter().map(|id| (1_000 * u64::from(port) + id, *id)).collect(),
    }
}

/// Gives the test worker these named load balancer services. Traffic that matches none of them goes
/// to the targets `default`.
pub(super) fn configure(bench: &mut Bench, definitions: Vec<ServiceDefinition>, default: &[u64]) {
    let addresses: Vec<IpAddr> = default.first().map(|_| COMMON.into()).into_iter().collect();
    let map = Arc::new(ServiceMap::new(definitions, &addresses));
    bench.tables.services = Services::with_weights(map, |_| 1);
    bench.tables.targets.table = targets(default).table;
    for (id, target) in &mut bench.tables.targets.by_id {
        target.in_default_service = default.contains(id);
    }
    bench.publish();
}

/// Sets the load balancer services like [`configure`], and polls until the worker has rechecked the
/// target of every existing flow.
fn reconfigure(bench: &mut Bench, definitions: Vec<ServiceDefinition>, default: &[u64]) {
    configure(bench, definitions, default);
    while bench.poll().packets > 0 {}
}

fn datagram(from: u16, to: u16) -> Vec<u8> {
    frame::udp_packet(CLIENT, from, COMMON, to, b"ask")
}

fn segment(from: u16, to: u16, flags: u8) -> Vec<u8> {
    let mut segment = [from.to_be_bytes(), to.to_be_bytes()].concat();
    segment.extend([0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 255, 255, 0, 0, 0, 0]);
    frame::ipv4_packet(&ipv4::Repr::new(CLIENT, COMMON, PROTOCOL_TCP, 0), &segment)
}

fn forwarded(bench: &mut Bench, packet: &[u8]) -> Vec<u8> {
    let sealed = bench.peer.seal(packet);
    bench.inbound(&[sealed]).remove(0)
}

/// Sends a packet from each of 30 source ports, and returns the MAC address of the target that each
/// packet reaches.
fn receivers(bench: &mut Bench, packet: impl Fn(u16) -> Vec<u8>) -> Vec<MacAddr> {
    (1..=30).map(|port| destination(&forwarded(bench, &packet(port)))).collect()
}

/// Returns the IDs of the targets with these MAC addresses.
fn ids(receivers: &[MacAddr]) -> Vec<u8> {
    receivers.iter().map(|mac| mac.0[5]).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn flow_is_matched_to_the_most_specific_load_balancer_service() {
    let mut bench = Bench::new();
    let elsewhere = |it| ServiceDefinition { addresses: vec![OTHER_ADDRESS.into()], ..it };
    let definitions = vec![
        ServiceDefinition { protocols: vec![PROTOCOL_UDP], ports: Vec::new(), ..service(1, &[]) },
        ServiceDefinition { ports: vec![(2, 2), (8_000, 8_010)], ..service(2, &[]) },
        elsewhere(service(3, &[])),
        elsewhere(service(4, &[])),
    ];
    configure(&mut bench, definitions.clone(), &[1]);
    let of = |bench: &Bench, dst, protocol, dst_port| {
        let flow = Flow::V4(FlowKey { src: CLIENT, dst, protocol, src_port: 9, dst_port });
        bench.tables.service_of(&flow).map(|service| service.0)
    };
    let ports = [2, 7_999, 8_000, 8_010, 8_011];
    assert_eq!(ports.map(|port| of(&bench, COMMON, PROTOCOL_UDP, port)), [2, 1, 2, 2, 1].map(Some));
    assert_eq!(ports.map(|port| of(&bench, COMMON, PROTOCOL_TCP, port)), [2, 0, 2, 2, 0].map(Some));
    let found = [3, 4, 5].map(|port| of(&bench, OTHER_ADDRESS, PROTOCOL_TCP, port));
    assert_eq!(found, [Some(3), Some(4), None]);
    let pinged = [COMMON, OTHER_ADDRESS, INSIDE].map(|to| of(&bench, to, PROTOCOL_ICMP, 9));
    assert_eq!(pinged, [Some(0), Some(3), None]);

    configure(&mut bench, definitions, &[]);
    assert_eq!(of(&bench, COMMON, PROTOCOL_TCP, 7_999), None, "the default service has no target");
    assert_eq!(of(&bench, COMMON, PROTOCOL_ICMP, 9), Some(1));
}

#[test]
fn each_service_balances_over_its_own_targets_with_its_own_affinity() {
    let mut bench = Bench::new();
    let sticky = ServiceDefinition { affinity: Affinity::Peer, ..service(22, &[1, 2, 3]) };
    let mut definitions = vec![service(53, &[2, 3]), sticky];
    definitions.extend((1_000..1_256).map(|port| service(port, &[u64::from(port % 3) + 1])));
    configure(&mut bench, definitions, &[1]);
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 53))), [2, 3]);
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 54))), [1]);
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 22))).len(), 1);
    // The second packet of each flow uses the cached header.
    for port in (1_000..1_256).chain(1_000..1_256) {
        let receiver = destination(&forwarded(&mut bench, &datagram(7, port)));
        assert_eq!(receiver, target_mac(u64::from(port % 3) + 1));
    }
    let flows = |id| bench.tables.services.backend(id).unwrap().connections.get();
    assert_eq!(flows(53_002) + flows(53_003), 30);
}

#[test]
fn flows_keep_their_backend_when_services_are_added_and_move_when_the_backend_is_removed() {
    let mut bench = Bench::new();
    let before = receivers(&mut bench, |port| segment(port, 53, ACK));
    let with_target_port = ServiceDefinition { target_port: Some(5_353), ..service(53, &[2]) };
    reconfigure(&mut bench, vec![with_target_port, service(80, &[1, 2])], &[]);
    assert_eq!(receivers(&mut bench, |port| segment(port, 53, ACK)), before);
    assert_eq!(forwarded(&mut bench, &segment(1, 53, ACK))[36..38], 53_u16.to_be_bytes());

    let web = receivers(&mut bench, |port| datagram(port, 80));
    configure(&mut bench, vec![service(80, &[3, 2, 1])], &[]);
    assert_eq!(receivers(&mut bench, |port| datagram(port, 80)), web);
    assert_eq!(bench.metric(Metric::FlowsMoved), 0);
    configure(&mut bench, vec![service(80, &[2])], &[]);
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 80))), [2]);
}

#[test]
fn existing_udp_flows_keep_their_backend_host_in_a_new_service_also_after_a_failover() {
    let mut bench = Bench::new();
    let before = receivers(&mut bench, |port| datagram(port, 514));
    assert_eq!(ids(&before), [1, 2, 3]);
    let listed = (1..).zip(&before).map(|(src_port, mac)| {
        let protocol = PROTOCOL_UDP;
        let flow = FlowKey { src: CLIENT, dst: COMMON, protocol, src_port, dst_port: 514 };
        (Flow::V4(flow), u64::from(mac.0[5]))
    });
    let mut successor = Bench::new();
    let placement = Placement::new(bench.tables.targets.table.clone(), listed.collect());
    successor.tables.targets.inherited = Some(Arc::new(placement));

    let [after, after_failover] = [&mut bench, &mut successor].map(|bench| {
        let syslog = ServiceDefinition { target_port: Some(5_514), ..service(514, &[2, 3]) };
        reconfigure(bench, vec![syslog], &[1, 2, 3]);
        for port in 1..=30 {
            assert_eq!(forwarded(bench, &datagram(port, 514))[36..38], 5_514_u16.to_be_bytes());
        }
        receivers(bench, |port| datagram(port, 514))
    });
    assert_eq!(ids(&after), [2, 3]);
    assert!(before.iter().zip(&after).all(|(old, new)| old == new || *old == target_mac(1)));
    assert_eq!(after_failover, after);
}

#[test]
fn udp_flows_move_to_the_catch_all_targets_when_their_port_is_removed_from_a_service() {
    let mut bench = Bench::new();
    configure(&mut bench, vec![service(53, &[1, 2])], &[2, 3]);
    let before = receivers(&mut bench, |port| datagram(port, 53));
    let moved = ServiceDefinition { ports: vec![(54, 54)], ..service(53, &[1, 2]) };
    reconfigure(&mut bench, vec![moved], &[2, 3]);
    let after = receivers(&mut bench, |port| datagram(port, 53));
    assert_eq!(ids(&after), [2, 3]);
    assert!(before.iter().zip(&after).all(|(old, new)| old == new || *old == target_mac(1)));
}

#[test]
fn existing_flows_are_rejected_if_a_new_port_mapping_would_change_their_reply_port() {
    let mut bench = Bench::new();
    let web = ServiceDefinition { target_port: Some(8_443), ..service(443, &[1]) };
    let moved = ServiceDefinition { ports: vec![(444, 444)], ..web.clone() };
    for (port, definition) in [(8_443, web), (443, moved)] {
        let packets = [datagram(7, port), segment(7, port, ACK)];
        for packet in &packets {
            forwarded(&mut bench, packet);
        }
        reconfigure(&mut bench, vec![definition], &[]);
        let rejections = packets.map(|packet| rejection(&mut bench, &packet));
        assert_eq!(rejections, [(PROTOCOL_UDP, port), (PROTOCOL_TCP, port)]);
    }
    assert_eq!(bench.dropped(DropReason::NoService), 4);
}

#[test]
fn backend_that_fails_one_services_health_check_loses_only_that_services_udp_flows() {
    let mut bench = Bench::new();
    configure(&mut bench, vec![service(53, &[1, 2]), service(80, &[1, 2])], &[]);
    let connections = receivers(&mut bench, |port| segment(port, 53, ACK));
    let web = receivers(&mut bench, |port| datagram(port, 80));
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 53))), [1, 2]);
    let services = Arc::make_mut(&mut bench.tables.services.backends);
    let failed = &mut Arc::make_mut(&mut services[0])[0];
    (failed.weight, failed.keeps) = (0, Keeps::Tcp);
    bench.publish();
    assert_eq!(ids(&receivers(&mut bench, |port| datagram(port, 53))), [2]);
    assert_eq!(receivers(&mut bench, |port| segment(port, 53, ACK)), connections);
    assert_eq!(receivers(&mut bench, |port| datagram(port, 80)), web);
}

#[test]
fn existing_tcp_connections_keep_their_backend_after_a_failover_with_changed_services() {
    let mut previous = Bench::new();
    configure(&mut previous, vec![service(80, &[1, 2])], &[3]);
    let web = receivers(&mut previous, |port| segment(port, 80, tcp::FLAG_SYN));
    let (table, services) = (previous.tables.targets.table.clone(), &previous.tables.services);
    let placement = Placement::new(table, Vec::new()).with_services(services.clone());

    let mut bench = Bench::new();
    bench.tables.targets.inherited = Some(Arc::new(placement));
    configure(&mut bench, vec![service(80, &[1, 2, 3]), service(22, &[1])], &[3]);
    assert_eq!(receivers(&mut bench, |port| segment(port, 80, ACK)), web);
    assert_eq!(ids(&receivers(&mut bench, |port| segment(port, 22, ACK))), [3]);
    assert_eq!(ids(&receivers(&mut bench, |port| segment(100 + port, 22, tcp::FLAG_SYN))), [1]);
    let opened = receivers(&mut bench, |port| segment(100 + port, 80, tcp::FLAG_SYN));
    assert_eq!(ids(&opened), [1, 2, 3]);
}

#[test]
fn tcp_connections_survive_a_failover_just_after_their_address_left_the_default_service() {
    let mut previous = Bench::new();
    configure(&mut previous, Vec::new(), &[1, 2]);
    let before = receivers(&mut previous, |port| segment(port, 22, tcp::FLAG_SYN));
    let (table, services) = (previous.tables.targets.table.clone(), &previous.tables.services);
    let placement = Placement::new(table, Vec::new()).with_services(services.clone());

    let mut bench = Bench::new();
    bench.tables.service = OTHER_ADDRESS;
    bench.tables.targets.inherited = Some(Arc::new(placement));
    let map = ServiceMap::new(vec![service(80, &[3])], &[OTHER_ADDRESS.into()]);
    bench.tables.services = Services::with_weights(Arc::new(map), |_| 1);
    bench.publish();
    assert_eq!(receivers(&mut bench, |port| segment(port, 22, ACK)), before);
    let sealed = bench.peer.seal(&segment(100, 22, tcp::FLAG_SYN));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::NoService), 1);
}

#[test]
fn target_port_is_translated_in_both_directions_for_the_services_protocol_only() {
    let mut bench = Bench::new();
    let (protocols, target_port) = (vec![PROTOCOL_UDP], Some(5_353));
    let dns = ServiceDefinition { protocols, target_port, ..service(53, &[2]) };
    configure(&mut bench, vec![dns], &[1]);
    for _ in 0..2 {
        let sent = forwarded(&mut bench, &datagram(7, 53));
        assert_eq!(packet_of(&sent), with_ttl_decremented(&datagram(7, 5_353)));
    }
    assert_eq!(forwarded(&mut bench, &segment(7, 53, ACK))[36..38], 53_u16.to_be_bytes());

    let answer = |port| frame::udp_packet(COMMON, port, CLIENT, 7, b"answer");
    let header = ipv4::Repr::new(COMMON, CLIENT, PROTOCOL_TCP, 0);
    let over_tcp = frame::ipv4_packet(&header, &segment(5_353, 7, ACK)[20..]);
    let closed = datagram(7, 5_353);
    let error = icmp::Repr::Unreachable { code: icmp::CODE_PORT_UNREACHABLE, packet: &closed };
    let error = frame::icmp_packet(COMMON, CLIENT, &error);
    let left = bench.outbound(&[answer(5_353), answer(80), over_tcp.clone(), error]);
    let opened: Vec<_> = left.iter().map(|it| bench.peer.open(it).unwrap()).collect();
    assert_eq!(opened[..3], [answer(53), answer(80), over_tcp].map(|it| with_ttl_decremented(&it)));
    assert_eq!(opened[3][50..52], 53_u16.to_be_bytes(), "the quoted destination port");

    let quoted = answer(53);
    let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &quoted };
    let sent = forwarded(&mut bench, &frame::icmp_packet(CLIENT, COMMON, &error));
    assert_eq!((destination(&sent), &sent[62..64]), (target_mac(2), &5_353_u16.to_be_bytes()[..]));
}

#[test]
fn fragmented_datagram_reaches_the_target_port() {
    let mut bench = Bench::new();
    let definition = ServiceDefinition { target_port: Some(8_080), ..service(80, &[2]) };
    configure(&mut bench, vec![definition], &[1]);
    let fragments = cut(&long_request(2_000), 1_000);
    let sealed: Vec<_> = fragments.iter().rev().map(|it| bench.peer.seal(it)).collect();
    let sent = bench.inbound(&sealed);
    assert!(sent.iter().all(|frame| destination(frame) == target_mac(2)));
    let whole = packet_of(&reassemble_frames(&sent));
    let packet = ipv4::View::parse(&whole).unwrap();
    let datagram = udp::View::parse(packet.payload()).unwrap();
    assert_eq!(datagram.destination_port(), 8_080);
    assert!(datagram.checksum_is_valid(CLIENT, COMMON));
}

#[test]
fn ipv6_address_of_a_named_service_is_served_and_its_other_ports_are_rejected() {
    let mut bench = v6::bench();
    let address = v6::OWN.service;
    bench.tables.v6 = Some(crate::AddressesV6 { service: COMMON_V6, ..v6::OWN });
    let (addresses, target_port) = (vec![address.into()], Some(8_080));
    let definition = ServiceDefinition { addresses, target_port, ..service(80, &[2]) };
    configure(&mut bench, vec![definition], &[1]);
    let request = |port| frame::udp_packet_v6(v6::CLIENT, 7, address, port, b"ask");
    let sent = forwarded(&mut bench, &request(80));
    assert_eq!((destination(&sent), &sent[56..58]), (target_mac(2), &8_080_u16.to_be_bytes()[..]));
    let left = bench.outbound(&[frame::udp_packet_v6(address, 8_080, v6::CLIENT, 7, b"answer")]);
    assert_eq!(bench.peer.open(&left[0]).unwrap()[40..42], 80_u16.to_be_bytes());

    for port in [81, 8_080] {
        let sealed = bench.peer.seal(&request(port));
        assert!(bench.inbound(&[sealed]).is_empty());
        let error = bench.sent(Side::Outside).remove(0);
        let error = bench.peer.open(&error).unwrap();
        assert_eq!(error[40..42], [1, 4]);
        assert_eq!(error[90..92], port.to_be_bytes(), "the quoted destination port");
    }
}

#[test]
fn packets_for_no_service_are_rejected_at_a_limited_rate() {
    let mut bench = Bench::new();
    configure(&mut bench, vec![service(80, &[1])], &[]);
    for port in 0..50 {
        let sealed = bench.peer.seal(&datagram(port, 81));
        assert!(bench.inbound(&[sealed]).is_empty());
    }
    assert_eq!(bench.dropped(DropReason::NoService), 50);
    let errors = bench.sent(Side::Outside);
    assert_eq!(errors.len(), 20);
    assert_eq!(bench.peer.open(&errors[0]).unwrap()[20..22], [3, 3]);
}

#[test]
fn peer_cannot_bypass_port_translation_by_sending_directly_to_the_backend_port() {
    let mut bench = Bench::new();
    let definition = ServiceDefinition { target_port: Some(8_080), ..service(80, &[1]) };
    configure(&mut bench, vec![definition], &[1]);
    let sealed = bench.peer.seal(&segment(7, 8_080, tcp::FLAG_SYN));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::NoService), 1);
}

/// Sends a packet that the worker rejects, and returns the protocol and the destination port that
/// the ICMP error quotes.
fn rejection(bench: &mut Bench, packet: &[u8]) -> (u8, u16) {
    let sealed = bench.peer.seal(packet);
    assert!(bench.inbound(&[sealed]).is_empty());
    let error = bench.sent(Side::Outside).remove(0);
    let error = bench.peer.open(&error).unwrap();
    let error = icmp::View::parse(&error[ipv4::HEADER_LEN..]).expect("a valid checksum");
    (error.data()[9], u16::from_be_bytes([error.data()[22], error.data()[23]]))
}

#[test]
fn icmp_rejection_quotes_the_port_that_the_peer_used() {
    let mut bench = Bench::new();
    bench.tables.mapped_ports = [MappedPort { service: None, port: 443, served: 8_443 }].into();
    let definition = ServiceDefinition { target_port: Some(8_080), ..service(80, &[1]) };
    configure(&mut bench, vec![definition], &[]);
    for reason in [DropReason::NoService, DropReason::AccessDenied] {
        for port in [8_080, 443, 8_443] {
            assert_eq!(rejection(&mut bench, &datagram(7, port)), (PROTOCOL_UDP, port));
            let syn = segment(7, port, tcp::FLAG_SYN);
            assert_eq!(rejection(&mut bench, &syn), (PROTOCOL_TCP, port));
        }
        assert_eq!(bench.dropped(reason), 6);
        allow(&mut bench, &[udp_port(COMMON, 80)]);
    }
    // This packet already has the target port when it turns out to be too long.
    let header = ipv4::Repr { dont_fragment: true, ..ipv4::Repr::new(CLIENT, COMMON, 17, 0) };
    let long = frame::ipv4_packet(&header, &long_request(1_501)[ipv4::HEADER_LEN..]);
    assert_eq!(rejection(&mut bench, &long), (PROTOCOL_UDP, 80));
}

#[test]
fn first_fragment_without_its_whole_tcp_header_is_dropped() {
    let mut bench = Bench::new();
    let definition = ServiceDefinition { target_port: Some(8_080), ..service(80, &[1]) };
    configure(&mut bench, vec![definition], &[]);
    let mut tiny = segment(7, 80, tcp::FLAG_SYN)[..ipv4::HEADER_LEN + 8].to_vec();
    // The total length, and the More Fragments flag.
    (tiny[3], tiny[6]) = (28, 0x20);
    tiny[10..12].fill(0);
    let checksum = holdfast_packet::checksum::checksum(&tiny[..ipv4::HEADER_LEN]);
    tiny[10..12].copy_from_slice(&checksum.to_be_bytes());
    let sealed = bench.peer.seal(&tiny);
    assert!(bench.inbound(&[sealed]).is_empty());
}

#[test]
fn tcp_syn_that_reuses_the_ports_of_an_old_flow_goes_to_the_newly_configured_service() {
    let mut bench = Bench::new();
    configure(&mut bench, Vec::new(), &[1]);
    assert_eq!(ids(&receivers(&mut bench, |port| segment(port, 80, ACK))), [1]);
    configure(&mut bench, vec![service(80, &[2])], &[1]);
    assert_eq!(ids(&receivers(&mut bench, |port| segment(port, 80, ACK))), [1]);
    assert_eq!(ids(&receivers(&mut bench, |port| segment(port, 80, tcp::FLAG_SYN))), [2]);
}

/// Configures a load balancer service that forwards port 80 to port 8080 of target 1, and no
/// targets for other traffic.
fn deliver_to_target_port(bench: &mut Bench, delivery: TargetDelivery) {
    only_target(bench, delivery);
    let definition = ServiceDefinition { target_port: Some(8_080), ..service(80, &[1]) };
    configure(bench, vec![definition], &[]);
}

#[test]
fn gue_target_of_a_named_service_gets_whole_and_fragmented_packets_at_its_target_port() {
    let mut bench = Bench::new();
    deliver_to_target_port(&mut bench, TargetDelivery::Marked(marker()));
    let decapsulated = |frame: &Vec<u8>| {
        assert_eq!(destination(frame), target_mac(1));
        let outer = packet_of(frame);
        let datagram = udp::View::parse(&outer[ipv4::HEADER_LEN..]).unwrap();
        from_target(open_mark(datagram.payload(), 5, &marker().key).unwrap())
    };
    for (len, count) in [(10, 1), (10, 1), (1_472, 2)] {
        let packet = |port| frame::udp_packet(CLIENT, 7, COMMON, port, &vec![9; len]);
        let sealed = bench.peer.seal(&packet(80));
        let pieces: Vec<_> = bench.inbound(&[sealed]).iter().map(decapsulated).collect();
        assert_eq!(pieces.len(), count);
        assert_eq!(packet_of(&reassemble_frames(&pieces)), with_ttl_decremented(&packet(8_080)));
    }
}

#[test]
fn local_target_of_a_named_service_is_served_at_its_target_port() {
    let mut bench = Bench::new();
    bench.add_local(LOCAL_MAC, HOST_MAC);
    deliver_to_target_port(&mut bench, TargetDelivery::Local);
    let answer = |port| frame::udp_packet(COMMON, port, CLIENT, 7, b"answer");
    for _ in 0..2 {
        let sealed = bench.peer.seal(&datagram(7, 80));
        assert!(bench.inbound(&[sealed]).is_empty());
        let delivered = local_port(&mut bench).take_sent().remove(0);
        assert_eq!(packet_of(&delivered), with_ttl_decremented(&datagram(7, 8_080)));
        assert!(local_port(&mut bench).deliver(&from_host(&answer(8_080))));
        let left = bench.outbound(&[]);
        assert_eq!(bench.peer.open(&left[0]), Ok(with_ttl_decremented(&answer(80))));
    }
}

#[test]
fn reply_with_a_priority_tag_is_translated_from_the_target_port() {
    let mut bench = Bench::new();
    deliver_to_target_port(&mut bench, TargetDelivery::Clear);
    let answer = |port| frame::udp_packet(COMMON, port, CLIENT, 7, b"answer");
    let frame = from_target(&answer(8_080));
    // The priority is at the place of the IP version in an untagged frame.
    for priority in 0..8_u8 {
        let tagged = [&frame[..12], &[0x81, 0, priority << 5, 0], &frame[12..]].concat();
        bench.receive(Side::Inside, &tagged);
        let left = bench.outbound(&[]);
        assert_eq!(bench.peer.open(&left[0]), Ok(with_ttl_decremented(&answer(80))), "{priority}");
    }
}
