//! Tests of full-tunnel clients, which reach several services, hosts on the inside network, and
//! destinations beyond the inside gateway.

use super::bench::*;
use super::ipv6::{self as v6, OWN};
use crate::{DropReason, Metric, Prefix, WorkerEvent};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Selectors, TrafficSelector};
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_packet::{MacAddr, Side, frame, icmp, icmpv6, ipv4, ipv6, tcp};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const SERVICES: [Ipv4Addr; 2] = [Ipv4Addr::new(203, 0, 113, 8), Ipv4Addr::new(203, 0, 113, 9)];
const SERVICE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 9, 0, 0, 0, 0, 8);
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const BEYOND: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 99);
const BEYOND_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xbe, 0, 0, 0, 0, 1);
const HOST_MAC: MacAddr = MacAddr([2, 0, 0, 0, 4, 1]);
const GATEWAY_MAC: MacAddr = MacAddr([2, 0, 0, 0, 4, 2]);

/// Returns the SA parameters of a full-tunnel client with a single inner address.
fn full_tunnel_client() -> ChildSaParameters {
    let everything = |length| TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, length);
    let selectors =
        Selectors { local: vec![everything(0)], remote: vec![TrafficSelector::host(CLIENT)] };
    ChildSaParameters { selectors, ..parameters(0, Encapsulation::Esp) }
}

/// Enables the test worker's routing to inside hosts, to the inside gateway, or both, and adds
/// their MAC addresses.
fn open(bench: &mut Bench, hosts: bool, gateway: bool) {
    let routes = &mut bench.tables.inside_routes;
    routes.hosts = hosts.then_some(Prefix { address: INSIDE.into(), length: 24 });
    routes.gateway = gateway.then_some(GATEWAY);
    routes.neighbours = [(HOST.into(), HOST_MAC), (GATEWAY.into(), GATEWAY_MAC)].into();
    bench.publish();
}

fn datagram(port: u16, to: Ipv4Addr) -> Vec<u8> {
    frame::udp_packet(CLIENT, port, to, 53, b"who is there?")
}

fn arrive(bench: &mut Bench, packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let sealed: Vec<_> = packets.iter().map(|packet| bench.peer.seal(packet)).collect();
    bench.inbound(&sealed)
}

#[test]
fn every_service_is_load_balanced_over_the_targets() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    bench.tables.more_services = SERVICES.map(IpAddr::from).into();
    bench.publish();
    for service in [COMMON, SERVICES[0], SERVICES[1]] {
        let packets: Vec<_> = (0..40).map(|port| datagram(port, service)).collect();
        let sent = arrive(&mut bench, &packets);
        let targets: BTreeSet<_> = sent.iter().map(|frame| destination(frame)).collect();
        assert_eq!((sent.len(), targets.len()), (40, 3), "{service}");
        let answer = frame::udp_packet(service, 53, CLIENT, 1, b"it is me");
        let left = bench.outbound(std::slice::from_ref(&answer));
        assert_eq!(bench.peer.open(&left[0]).unwrap(), with_ttl_decremented(&answer));
    }
    assert!(bench.drops().is_empty(), "{:?}", bench.drops());
    assert_eq!(bench.metric(Metric::FlowsAssigned), 120);
}

#[test]
fn packets_for_every_ipv6_service_address_reach_a_target() {
    let mut bench = v6::full_tunnel_bench();
    bench.tables.more_services = [SERVICE_V6.into()].into();
    bench.publish();
    let packets = [OWN.service, SERVICE_V6]
        .map(|service| frame::udp_packet_v6(v6::CLIENT, 1, service, 53, b"who is there?"));
    assert_eq!(arrive(&mut bench, &packets).len(), 2);
    assert!(bench.drops().is_empty(), "{:?}", bench.drops());
}

#[test]
fn decrypted_packets_go_directly_to_inside_hosts_and_via_the_router_to_other_networks() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    open(&mut bench, true, true);
    let packets = [HOST, BEYOND, COMMON, HOST].map(|to| datagram(1, to));
    let sent = arrive(&mut bench, &packets);
    for (to, mac_address) in [(HOST, HOST_MAC), (BEYOND, GATEWAY_MAC)] {
        let of_mac = |frame: &&Vec<u8>| destination(frame) == mac_address;
        let frames: Vec<_> = sent.iter().filter(of_mac).collect();
        assert_eq!(frames.len(), packets.iter().filter(|it| **it == datagram(1, to)).count());
        assert!(
            frames.iter().all(|frame| packet_of(frame) == with_ttl_decremented(&datagram(1, to)))
        );
    }
    assert_eq!((sent.len(), bench.metric(Metric::Routed)), (4, 3));
    assert_eq!(bench.metric(Metric::FlowsAssigned), 1, "of the service alone");

    let answer = frame::udp_packet(HOST, 53, CLIENT, 1, b"192.0.2.80");
    let left = bench.outbound(std::slice::from_ref(&answer));
    assert_eq!(bench.peer.open(&left[0]).unwrap(), with_ttl_decremented(&answer));
    assert!(bench.drops().is_empty(), "{:?}", bench.drops());
}

#[test]
fn ipv6_for_non_service_addresses_is_routed_to_the_inside_router() {
    let mut bench = v6::full_tunnel_bench();
    open(&mut bench, true, true);
    let packet = frame::udp_packet_v6(v6::CLIENT, 1, BEYOND_V6, 53, b"who is there?");
    let sent = arrive(&mut bench, &[packet]);
    assert_eq!((sent.len(), destination(&sent[0])), (1, GATEWAY_MAC));
    assert_eq!(&sent[0][12..14], [0x86, 0xdd]);
}

#[test]
fn unknown_mac_address_of_an_inside_host_triggers_resolution() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    open(&mut bench, true, false);
    bench.tables.inside_routes.neighbours.clear();
    bench.publish();
    assert!(arrive(&mut bench, &[datagram(1, HOST)]).is_empty());
    assert_eq!(
        bench.drops().into_iter().collect::<Vec<_>>(),
        [(DropReason::NeighbourUnresolved, 1)]
    );
    let events = bench.other_events();
    let [WorkerEvent::Resolve { side: Side::Inside, address }] = events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(address, HOST);
}

#[test]
fn routed_packets_are_mss_clamped_and_fragmented() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    open(&mut bench, true, true);
    let mut syn = [1_u16.to_be_bytes(), 443_u16.to_be_bytes()].concat();
    syn.extend([0, 0, 0, 1, 0, 0, 0, 0, 0x60, tcp::FLAG_SYN, 255, 255, 0, 0, 0, 0, 2, 4, 5, 180]);
    let syn = frame::ipv4_packet(&ipv4::Repr::new(CLIENT, BEYOND, ipv4::PROTOCOL_TCP, 0), &syn);
    assert_eq!(arrive(&mut bench, &[syn]).len(), 1);
    assert_eq!(bench.metric(Metric::SegmentSizesLowered), 1);

    let long = frame::udp_packet(CLIENT, 7, BEYOND, 80, &[5; 1_600]);
    let fragments = arrive(&mut bench, &[long]);
    assert!(
        fragments.len() == 2
            && fragments.iter().all(|fragment| destination(fragment) == GATEWAY_MAC)
    );
    assert!(bench.drops().is_empty(), "{:?}", bench.drops());
}

/// Returns the source address, type and code of each ICMP error sent to the client.
fn icmp_errors(bench: &mut Bench) -> Vec<(IpAddr, [u8; 2])> {
    let sent = bench.sent(Side::Outside);
    let read = |frame: &Vec<u8>| {
        let packet = bench.peer.open(frame).unwrap();
        if let Ok(view) = ipv6::View::parse(&packet) {
            let (from, to) = (view.source(), view.destination());
            icmpv6::Repr::parse(view.payload(), from, to).unwrap();
            return (from.into(), [view.payload()[0], view.payload()[1]]);
        }
        let view = ipv4::View::parse(&packet).unwrap();
        assert_eq!(view.destination(), CLIENT);
        icmp::Repr::parse(view.payload()).unwrap();
        (view.source().into(), [view.payload()[0], view.payload()[1]])
    };
    sent.iter().map(read).collect()
}

#[test]
fn unroutable_packet_gets_icmp_unreachable() {
    for (hosts, reason, code) in [(false, DropReason::NotForUs, 13), (true, DropReason::NoRoute, 0)]
    {
        let mut bench = Bench::with_sas(&full_tunnel_client());
        open(&mut bench, hosts, false);
        assert!(arrive(&mut bench, &[datagram(1, BEYOND)]).is_empty());
        assert_eq!(icmp_errors(&mut bench), [(COMMON.into(), [3, code])]);
        assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(reason, 1)]);
        assert_eq!(bench.metric(Metric::UnreachableReported), 1);
    }
    for (hosts, reason, code) in [(false, DropReason::NotForUs, 1), (true, DropReason::NoRoute, 0)]
    {
        let mut bench = v6::full_tunnel_bench();
        open(&mut bench, hosts, false);
        let packet = frame::udp_packet_v6(v6::CLIENT, 1, BEYOND_V6, 53, b"who is there?");
        assert!(arrive(&mut bench, &[packet]).is_empty());
        assert_eq!(icmp_errors(&mut bench), [(OWN.service.into(), [1, code])]);
        assert_eq!(bench.drops().into_iter().collect::<Vec<_>>(), [(reason, 1)]);
    }
}

#[test]
fn gateway_without_inside_ipv6_rejects_it_through_the_tunnel() {
    let mut bench = v6::full_tunnel_bench();
    bench.tables.v6 = None;
    open(&mut bench, true, true);
    let packet = frame::udp_packet_v6(v6::CLIENT, 1, BEYOND_V6, 53, b"who is there?");
    assert!(arrive(&mut bench, &[packet]).is_empty());
    assert_eq!(icmp_errors(&mut bench), [(BEYOND_V6.into(), [1, 0])]);
    assert_eq!(bench.dropped(DropReason::NoRoute), 1);
}

#[test]
fn icmp_unreachable_is_rate_limited() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    let mut refusals = 0;
    for _ in 0..1_000 {
        assert!(arrive(&mut bench, &[datagram(1, BEYOND), datagram(2, BEYOND)]).is_empty());
        refusals += icmp_errors(&mut bench).len();
    }
    // Each poll advances the clock by 10 us, so the loop covered 10 ms.
    assert!((20..=40).contains(&refusals), "{refusals}");
    assert_eq!(bench.dropped(DropReason::NotForUs), 2_000);
    bench.now = bench.now.plus_secs(1);
    arrive(&mut bench, &[datagram(1, BEYOND)]);
    assert_eq!(icmp_errors(&mut bench).len(), 1, "ICMP errors resume soon");
}

#[test]
fn peers_reach_the_members_machines_on_a_shared_interface_but_not_the_cluster_ports() {
    let own = Ipv4Addr::new(192, 0, 2, 7);
    let mut bench = Bench::with_sas(&full_tunnel_client());
    (bench.tables.member.v4, bench.tables.member.is_shared) = ([Some(own); 2], [true; 2]);
    bench.tables.inside_routes.members = vec![HOST.into()];
    let (machines, cluster_ports) = (vec![own.into(), HOST.into()], vec![7_000]);
    let routes = [
        ([172, 17, 0, 1], 32, NextHop::Local),
        ([172, 17, 0, 0], 16, NextHop::Kernel),
        ([172, 17, 8, 0], 24, NextHop::Router(HOST.into())),
        ([172, 17, 9, 0], 24, NextHop::Closed),
        ([192, 0, 0, 0], 16, NextHop::Kernel),
        ([169, 0, 0, 0], 8, NextHop::Kernel),
        ([100, 64, 0, 0], 10, NextHop::Kernel),
    ]
    .map(|(network, length, next_hop)| MachineRoute {
        network: network.into(),
        length,
        next_hop,
    });
    let routes = Some(crate::MachineRoutes::new(routes.into()).into());
    bench.tables.host =
        Some(Box::new(crate::HostTable { routes, machines, cluster_ports, ..Default::default() }));
    open(&mut bench, true, true);
    for (to, port, hop) in [
        (own, 22, Some(bench.tables.inside_mac)),
        (own, 7_000, None),
        (Ipv4Addr::new(172, 17, 0, 1), 22, Some(bench.tables.inside_mac)),
        (Ipv4Addr::new(172, 17, 0, 1), 7_000, None),
        (Ipv4Addr::new(172, 17, 0, 2), 7_000, Some(bench.tables.inside_mac)),
        (Ipv4Addr::new(172, 17, 8, 2), 22, Some(HOST_MAC)),
        (Ipv4Addr::new(172, 17, 9, 2), 22, None),
        (HOST, 22, Some(HOST_MAC)),
        (HOST, 7_000, None),
        (BEYOND, 7_000, Some(GATEWAY_MAC)),
        (Ipv4Addr::new(169, 254, 0, 7), 80, None),
        (Ipv4Addr::new(168, 63, 129, 16), 80, None),
        (Ipv4Addr::new(168, 63, 129, 16), 53, Some(GATEWAY_MAC)),
        (Ipv4Addr::new(100, 100, 100, 200), 80, None),
    ] {
        let whole = frame::udp_packet(CLIENT, 1, to, port, &[0; 16]);
        let mut first_fragment = whole.clone();
        (first_fragment[6], first_fragment[10], first_fragment[11]) = (0x20, 0, 0);
        let sum = holdfast_packet::checksum::checksum(&first_fragment[..20]);
        first_fragment[10..12].copy_from_slice(&sum.to_be_bytes());
        for packet in [whole, first_fragment] {
            let sent = arrive(&mut bench, &[packet]);
            assert_eq!(sent.first().map(|frame| destination(frame)), hop, "{to}:{port}");
        }
    }
}

#[test]
fn metadata_services_are_closed_on_dedicated_nics_except_for_dns() {
    let mut bench = Bench::with_sas(&full_tunnel_client());
    open(&mut bench, true, true);
    for to in [Ipv4Addr::new(168, 63, 129, 16), Ipv4Addr::new(100, 100, 100, 200)] {
        // The open port comes first, so that a remembered destination would let the other one pass.
        for (port, hop) in [(53, Some(GATEWAY_MAC)), (80, None)] {
            let sent = arrive(&mut bench, &[frame::udp_packet(CLIENT, 1, to, port, &[0; 16])]);
            assert_eq!(sent.first().map(|frame| destination(frame)), hop, "{to}:{port}");
        }
    }
}

#[test]
fn peers_reach_the_machines_ipv6_address_only_if_it_is_open_and_not_at_a_cluster_port() {
    for (is_open, port, arrives) in [(true, 22, true), (true, 7_000, false), (false, 22, false)] {
        let mut bench = v6::full_tunnel_bench();
        let member = &mut bench.tables.member;
        (member.v4, member.v6, member.is_shared) =
            ([Some(HOST); 2], [Some(BEYOND_V6); 2], [true; 2]);
        bench.tables.host = Some(Box::new(crate::HostTable {
            own_v6: is_open.then_some(BEYOND_V6),
            machines: vec![BEYOND_V6.into()],
            cluster_ports: vec![7_000],
            ..Default::default()
        }));
        open(&mut bench, true, true);
        let sent =
            arrive(&mut bench, &[frame::udp_packet_v6(v6::CLIENT, 1, BEYOND_V6, port, b"hello")]);
        assert_eq!(
            sent.first().map(|it| destination(it)),
            arrives.then_some(bench.tables.inside_mac)
        );
    }
}
