//! Tests of direct clients: admission, direct return, ICMP errors and the limits on their share.

use super::bench::*;
use super::explain::explain;
use super::flow_ends::flows;
use super::ipv6 as v6;
use super::resets::{bytes, parse, set_backends};
use super::services::{configure, service};
use super::sites::{Sites, Tunnel, datagram, range};
use super::targets::marker;
use super::tunnel::{segment_size, syn};
use super::workers::two_workers;
use crate::{
    Affinity, DirectService, DirectTable, DropReason, Keeps, Metric, Placement, ServiceDefinition,
    TargetDelivery, WorkerCommand,
};
use holdfast_ipsec::ServiceId;
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::tcp::{
    EmptySegment, FLAG_ACK as ACK, FLAG_FIN as FIN, FLAG_RST as RST, FLAG_SYN as SYN,
};
use holdfast_packet::{
    BURST, Flow, FlowKey, FlowKeyV6, MacAddr, Nanos, Side, arp, ethernet, frame, icmp, icmpv6, ipv4,
};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

const WEB: &str = "192.0.2.101:80";
const WEB_V6: &str = "[fd00::101]:80";
const FLOATING: &str = "198.51.100.100:80";
const OFFICE: &str = "192.0.2.50:4000";
const ROUTED: &str = "203.0.113.9:4000";
const ROUTED_V6: &str = "[2001:db8:5::9]:4000";
const EVERYONE: &str = "0.0.0.0/0 ::/0";
const DIRECT_NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 102);
const CLIENT_MAC: MacAddr = MacAddr([2, 0, 0, 0, 4, 1]);
const SIDES: [Side; 2] = [Side::Outside, Side::Inside];

const FIRST_ONLY: [(u32, Keeps); 2] = [(1, Keeps::All), (0, Keeps::All)];
const FIRST_DRAINS: [(u32, Keeps); 2] = [(0, Keeps::All), (1, Keeps::All)];

/// The side, the destination MAC address and the IP packet of a frame that the worker has sent.
type Sent = (Side, MacAddr, Vec<u8>);

fn socket(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn flow(from: &str, to: &str) -> Flow {
    let (from, to) = (socket(from), socket(to));
    let (protocol, src_port, dst_port) = (PROTOCOL_TCP, from.port(), to.port());
    match (from.ip(), to.ip()) {
        (IpAddr::V4(src), IpAddr::V4(dst)) => {
            Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port })
        }
        (IpAddr::V6(src), IpAddr::V6(dst)) => {
            Flow::V6(FlowKeyV6 { src, dst, protocol, src_port, dst_port })
        }
        _ => panic!("{from} and {to} differ in their IP version"),
    }
}

fn key(flow: Flow) -> FlowKey {
    let Flow::V4(key) = flow else { panic!("{flow:?}") };
    key
}

/// Returns a segment whose numbers continue a handshake in which both ends began with 0.
fn segment(flow: Flow, flags: u8) -> Vec<u8> {
    let sequence = u32::from(flags & SYN == 0);
    bytes(EmptySegment { flow, sequence, acknowledgement: 1, flags })
}

/// Returns an IPv4 ACK of `len` bytes that must not be fragmented.
fn long_segment(flow: Flow, len: usize) -> Vec<u8> {
    let mut payload = segment(flow, ACK).split_off(ipv4::HEADER_LEN);
    payload.resize(len - ipv4::HEADER_LEN, 0);
    let header = ipv4::Repr::new(key(flow).src, key(flow).dst, PROTOCOL_TCP, 0);
    frame::ipv4_packet(&ipv4::Repr { dont_fragment: true, ..header }, &payload)
}

/// Returns a router's error about a reply in `flow`.
fn too_big(router: &str, flow: Flow) -> Vec<u8> {
    let reply = segment(flow.reversed(), ACK);
    match (router.parse::<IpAddr>().unwrap(), flow.addresses().1) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let message = icmp::Repr::FragmentationNeeded { mtu: 1_280, packet: &reply };
            frame::icmp_packet(from, to, &message)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let message = icmpv6::Repr::PacketTooBig { mtu: 1_280, packet: &reply };
            frame::icmpv6_packet(from, to, &message)
        }
        _ => panic!("{router} and {flow:?} differ in their IP version"),
    }
}

fn after_a_hop(packet: &[u8]) -> Vec<u8> {
    if packet[0] >> 4 == 6 { v6::after_a_hop(packet) } else { with_ttl_decremented(packet) }
}

fn addresses() -> Vec<IpAddr> {
    [WEB, WEB_V6, FLOATING].map(|it| socket(it).ip()).into()
}

fn admit(bench: &mut Bench, from: &str) {
    let from = from.split(' ').map(range).collect();
    let nat = bench.tables.nat.direct(DIRECT_NAT).map(|_| DIRECT_NAT);
    let web = DirectService { id: ServiceId(80), addresses: addresses(), from, nat };
    bench.tables.direct = DirectTable::new(&[web], &[]);
    bench.publish();
}

/// Opens port 80, with the targets 1 and 2, to everyone. Port 81 and the default service have target 3,
/// and are only for peers.
fn open_service(bench: &mut Bench, affinity: Affinity) {
    let web = ServiceDefinition { addresses: addresses(), affinity, ..service(80, &[1, 2]) };
    let closed = ServiceDefinition { addresses: addresses(), ..service(81, &[3]) };
    configure(bench, vec![web, closed], &[3]);
    admit(bench, EVERYONE);
    while bench.poll().packets > 0 {}
    bench.events();
}

/// Returns a worker whose open service sends new flows to target 1.
fn serving() -> Bench {
    let mut bench = v6::bench();
    open_service(&mut bench, Affinity::Connection);
    set_backends(&mut bench, FIRST_ONLY);
    bench
}

/// Returns a worker like [`serving`] whose target 1 has NAT delivery.
fn translating() -> Bench {
    let mut bench = serving();
    let delivery = TargetDelivery::Nat { next_hop: target_address(1) };
    bench.tables.targets.by_id.get_mut(&1).unwrap().delivery = delivery;
    bench.tables.nat.set_direct(&[DIRECT_NAT]);
    admit(&mut bench, "192.0.2.0/24 203.0.113.0/24");
    bench
}

fn sent(bench: &mut Bench) -> Vec<Sent> {
    let mut all = Vec::new();
    for side in SIDES {
        for frame in bench.sent(side) {
            let link = ethernet::View::parse(&frame).unwrap();
            assert_eq!(link.source(), bench.tables.own_mac(side));
            let is_v4 = link.ether_type() == ethernet::TYPE_IPV4;
            let packet = if is_v4 { packet_of(&frame) } else { link.payload().to_vec() };
            all.push((side, link.destination(), packet));
        }
    }
    all
}

fn send_all(bench: &mut Bench, side: Side, from: MacAddr, packets: &[Vec<u8>]) -> Vec<Sent> {
    let (own, mut all) = (bench.tables.own_mac(side), Vec::new());
    for burst in packets.chunks(BURST) {
        for packet in burst {
            bench.receive(side, &frame::ethernet_frame(own, from, packet));
        }
        bench.poll();
        all.extend(sent(bench));
    }
    all
}

fn send(bench: &mut Bench, side: Side, packet: &[u8]) -> Vec<Sent> {
    send_all(bench, side, CLIENT_MAC, &[packet.to_vec()])
}

fn answer(bench: &mut Bench, packet: &[u8]) -> Vec<Sent> {
    send_all(bench, Side::Inside, target_mac(1), &[packet.to_vec()])
}

#[track_caller]
fn assert_reaches(bench: &mut Bench, side: Side, packet: &[u8], target: u64) {
    let expected = (Side::Inside, target_mac(target), after_a_hop(packet));
    assert_eq!(send(bench, side, packet), [expected], "{:?}", bench.drops());
}

/// Asserts that both ports drop the packet for `reason`, and that the controller hears nothing of it.
#[track_caller]
fn assert_refused(bench: &mut Bench, packet: &[u8], reason: DropReason) {
    for side in SIDES {
        let before = bench.dropped(reason);
        assert!(send(bench, side, packet).is_empty());
        assert_eq!(bench.dropped(reason), before + 1, "{:?}", bench.drops());
    }
    assert!(bench.events().is_empty());
}

/// Returns a segment for each of `count` flows from different clients.
fn crowd(count: u16, flags: u8) -> Vec<Vec<u8>> {
    let from = |n: u16| format!("203.0.{}.{}:{}", n / 200, 1 + n % 200, 1_024 + n);
    (0..count).map(|n| segment(flow(&from(n), WEB), flags)).collect()
}

/// Completes a handshake through the NAT, and returns the flow as the target sees it.
fn connect_by_nat(bench: &mut Bench, side: Side, flow: Flow) -> Flow {
    let arrived = send(bench, side, &segment(flow, SYN));
    let [(Side::Inside, mac, packet)] = &arrived[..] else { panic!("{:?}", bench.drops()) };
    let translated = parse(packet).flow;
    assert_eq!(*mac, target_mac(1));
    assert_eq!((key(translated).src, key(translated).dst), (DIRECT_NAT, target_address(1)));

    let expected = (side, CLIENT_MAC, after_a_hop(&segment(flow.reversed(), SYN | ACK)));
    assert_eq!(answer(bench, &segment(translated.reversed(), SYN | ACK)), [expected]);
    let expected = (Side::Inside, target_mac(1), after_a_hop(&segment(translated, ACK)));
    assert_eq!(send(bench, side, &segment(flow, ACK)), [expected]);
    translated
}

#[test]
fn direct_client_reaches_clear_and_gue_targets_unmarked_from_both_sides() {
    let deliveries =
        [TargetDelivery::Clear, TargetDelivery::Marked(marker()), TargetDelivery::KeyMissing];
    for (delivery, side) in deliveries.iter().flat_map(|it| SIDES.map(|side| (it, side))) {
        let mut bench = serving();
        bench.tables.targets.by_id.get_mut(&1).unwrap().delivery = delivery.clone();
        bench.publish();

        for (from, to) in [(OFFICE, WEB), (ROUTED_V6, WEB_V6), (ROUTED, FLOATING)] {
            for flags in [SYN, ACK, ACK, FIN | ACK] {
                assert_reaches(&mut bench, side, &segment(flow(from, to), flags), 1);
            }
        }
        assert_reaches(&mut bench, side, &long_segment(flow(OFFICE, WEB), MTU.into()), 1);

        let counted = [Metric::DirectPackets, Metric::DirectFlows, Metric::Marked];
        assert_eq!(counted.map(|it| bench.metric(it)), [13, 3, 0]);
        assert!(bench.events().is_empty());
        assert!(bench.handshakes().is_empty(), "the target's answers go past the gateway");
    }
}

#[test]
fn other_ports_and_protocols_of_a_direct_address_stay_closed() {
    let mut bench = serving();
    for packet in [
        segment(flow(OFFICE, "192.0.2.101:81"), SYN),
        segment(flow(OFFICE, "192.0.2.101:22"), ACK),
        segment(flow(ROUTED_V6, "[fd00::101]:81"), SYN),
        too_big("203.0.113.1", flow(ROUTED, "192.0.2.101:81")),
        datagram(OFFICE, WEB),
        datagram(ROUTED_V6, WEB_V6),
    ] {
        assert_refused(&mut bench, &packet, DropReason::DirectClosed);
    }

    let closed = segment(flow(ROUTED, "198.51.100.100:81"), SYN);
    assert!(send(&mut bench, Side::Outside, &closed).is_empty());
    assert_eq!(bench.dropped(DropReason::ProtocolUnsupported), 1);
}

#[test]
fn fragments_of_direct_clients_are_dropped() {
    let mut packet = long_segment(flow(OFFICE, WEB), 1_000);
    let view = ipv4::View::parse(&packet).unwrap();
    let header = ipv4::Repr { dont_fragment: false, ..ipv4::Repr::of(&view) };
    packet = frame::ipv4_packet(&header, &packet[ipv4::HEADER_LEN..]);

    let mut bench = serving();
    for fragment in cut(&packet, 600) {
        assert_refused(&mut bench, &fragment, DropReason::DirectUnsupported);
    }
}

#[test]
fn narrowing_direct_from_stops_an_open_connection_with_its_next_packet() {
    for (from, to) in [(ROUTED, WEB), (ROUTED_V6, WEB_V6)] {
        let (mut bench, flow) = (serving(), flow(from, to));
        for flags in [SYN, ACK, ACK] {
            assert_reaches(&mut bench, Side::Outside, &segment(flow, flags), 1);
        }

        admit(&mut bench, "192.0.2.0/24 fd00::/64");
        assert_refused(&mut bench, &segment(flow, ACK), DropReason::DirectSource);
    }
}

#[test]
fn withdrawn_clients_stay_out_when_an_admitted_flow_renews_their_cache_set() {
    let (mut bench, acks) = (serving(), crowd(2_000, ACK));
    assert_eq!(send_all(&mut bench, Side::Outside, CLIENT_MAC, &acks).len(), 2_000);

    // The 200 clients that keep their admission send first.
    admit(&mut bench, "203.0.0.0/24");
    for round in 1..=2 {
        assert_eq!(send_all(&mut bench, Side::Outside, CLIENT_MAC, &acks).len(), 200);
        assert_eq!(bench.dropped(DropReason::DirectSource), round * 1_800);
    }
}

#[test]
fn sources_of_peers_and_of_the_cluster_are_never_direct_clients() {
    let mut bench = serving();
    let connected = flow("10.77.0.10:4000", FLOATING);
    assert_refused(&mut bench, &segment(connected, SYN), DropReason::DirectPeerSource);

    // The worker has this site's configuration, but no tunnel to it.
    bench.tables.access = Sites::new(1, [Tunnel::policy(5, "10.9.0.0/24 fd09::/64")]).tables.access;
    bench.tables.inside_routes.learned.set(range("198.18.0.0/24"), true);
    bench.publish();
    for (from, to) in [
        ("10.9.0.1:4000", WEB),
        ("[fd09::1]:4000", WEB_V6),
        ("198.18.0.1:4000", WEB),
        ("192.0.2.100:4000", WEB),
        ("192.0.2.101:4000", WEB),
        ("198.51.100.100:4000", WEB),
    ] {
        assert_refused(&mut bench, &segment(flow(from, to), SYN), DropReason::DirectPeerSource);
    }
    for error in
        [too_big("203.0.113.1", flow("10.9.0.1:7", WEB)), too_big("10.9.0.1", flow(ROUTED, WEB))]
    {
        assert_refused(&mut bench, &error, DropReason::DirectPeerSource);
    }
    assert_refused(&mut bench, &segment(flow("127.0.0.1:7", WEB), SYN), DropReason::DirectSource);
    assert_reaches(&mut bench, Side::Inside, &segment(flow(OFFICE, WEB), SYN), 1);
}

#[test]
fn tunnel_to_anywhere_takes_direct_sources_only_while_it_is_up_and_never_the_local_network() {
    let (mut bench, site) = (serving(), Sites::new(1, [Tunnel::policy(5, "0.0.0.0/0")]).tables);
    let routed = segment(flow(ROUTED, WEB), ACK);
    bench.tables.access = site.access;
    bench.publish();
    assert_reaches(&mut bench, Side::Outside, &routed, 1);

    bench.tables.spd = site.spd;
    bench.publish();
    assert_refused(&mut bench, &routed, DropReason::DirectPeerSource);
    assert_reaches(&mut bench, Side::Inside, &segment(flow(OFFICE, WEB), SYN), 1);
}

#[test]
fn tunnels_work_in_the_same_bursts_as_direct_clients() {
    let mut bench = serving();
    let [direct, peers] = [ROUTED, "10.77.0.10:4000"].map(|it| segment(flow(it, FLOATING), ACK));
    let burst = [from_peer(&direct), bench.peer.seal(&peers), from_peer(&direct)];
    let arrived: Vec<_> = bench.inbound(&burst).iter().map(|it| packet_of(it)).collect();
    assert_eq!(arrived, [&direct, &direct, &peers].map(|it| after_a_hop(it)));

    let sealed = bench.outbound(&[direct, reply(7)]);
    assert_eq!(bench.peer.open(&sealed[0]).unwrap(), with_ttl_decremented(&reply(7)));
    assert_eq!((sealed.len(), bench.sent(Side::Inside).len()), (1, 1));
}

#[test]
fn member_without_the_lease_serves_no_direct_client() {
    let mut bench = serving();
    bench.lease.set(Nanos::ZERO);
    assert!(send(&mut bench, Side::Inside, &segment(flow(OFFICE, WEB), SYN)).is_empty());
    assert_eq!(bench.drops().values().sum::<u64>(), 1);
}

#[test]
fn direct_clients_follow_the_weights_and_the_affinity_of_their_service() {
    let receivers = |affinity| {
        let mut bench = v6::bench();
        open_service(&mut bench, affinity);
        let from = |port| format!("192.0.2.50:{port}");
        let syns: Vec<_> = (1..60).map(|port| segment(flow(&from(port), WEB), SYN)).collect();
        let arrived = send_all(&mut bench, Side::Inside, CLIENT_MAC, &syns);
        arrived.iter().map(|(_, mac, _)| mac.0[5]).collect::<BTreeSet<_>>()
    };
    assert_eq!(receivers(Affinity::Connection), BTreeSet::from([1, 2]));
    assert_eq!([Affinity::Peer, Affinity::Identity].map(|it| receivers(it).len()), [1, 1]);
}

#[test]
fn direct_connection_and_its_icmp_errors_stay_with_a_draining_target() {
    for (from, to, router) in [(ROUTED, WEB, "198.18.0.1"), (ROUTED_V6, WEB_V6, "2001:db8:6::1")] {
        let (mut bench, flow) = (serving(), flow(from, to));
        admit(&mut bench, "203.0.113.0/24 2001:db8:5::/64");
        assert_reaches(&mut bench, Side::Outside, &segment(flow, SYN), 1);

        set_backends(&mut bench, FIRST_DRAINS);
        for packet in [segment(flow, SYN), segment(flow, ACK), too_big(router, flow)] {
            assert_reaches(&mut bench, Side::Outside, &packet, 1);
        }
        assert_reaches(&mut bench, Side::Outside, &segment(flow, FIN | ACK), 1);
        assert_reaches(&mut bench, Side::Outside, &segment(flow, SYN), 2);
    }
}

#[test]
fn icmp_error_on_another_worker_reaches_the_target_of_its_direct_flow() {
    let ((mut first, mut second), flow) = (two_workers(), flow(ROUTED, WEB));
    open_service(&mut first, Affinity::Connection);
    open_service(&mut second, Affinity::Connection);
    set_backends(&mut second, FIRST_ONLY);
    assert_reaches(&mut second, Side::Outside, &segment(flow, SYN), 1);
    set_backends(&mut first, FIRST_DRAINS);
    set_backends(&mut second, FIRST_DRAINS);

    let error = too_big("198.18.0.1", flow);
    assert_reaches(&mut first, Side::Outside, &error, 2);
    second.poll();
    assert_eq!(sent(&mut second), [(Side::Inside, target_mac(1), after_a_hop(&error))]);
}

#[test]
fn direct_connections_keep_their_targets_after_a_failover_but_reach_no_closed_service() {
    let (hashed, listed) = (flow(ROUTED, WEB), flow(OFFICE, WEB));
    let mut bench = serving();
    let table = Arc::clone(&bench.tables.targets.table);
    let placement = Placement::new(Arc::clone(&table), vec![(listed, 80_002)]);
    let placement = placement.with_services(bench.tables.services.clone());
    bench.tables.targets.inherited = Some(Arc::new(placement));
    set_backends(&mut bench, FIRST_DRAINS);
    assert_reaches(&mut bench, Side::Outside, &segment(hashed, ACK), 1);
    assert_reaches(&mut bench, Side::Inside, &segment(listed, ACK), 2);

    // The previous owner had only the default service on this address.
    bench.tables.targets.inherited = Some(Arc::new(Placement::new(table, Vec::new())));
    bench.publish();
    assert_reaches(&mut bench, Side::Outside, &segment(flow(ROUTED, FLOATING), ACK), 2);
}

#[test]
fn direct_return_flow_ends_two_minutes_after_the_clients_last_segment_and_fin() {
    let (mut bench, flow) = (serving(), flow(OFFICE, WEB));
    let is_open_after = |bench: &mut Bench, flags: u8, idle_s: u64| {
        assert_reaches(bench, Side::Inside, &segment(flow, flags), 1);
        bench.now = bench.now.plus_secs(idle_s);
        let listed = flows(bench);
        assert!(listed.len() == 1 && listed[0].is_direct && listed[0].key == flow, "{listed:?}");
        listed[0].is_open
    };
    assert!(is_open_after(&mut bench, SYN, 0));
    assert!(is_open_after(&mut bench, ACK, 200));
    assert!(is_open_after(&mut bench, FIN | ACK, 100));
    assert!(is_open_after(&mut bench, ACK, 100), "the download goes on");
    assert!(!is_open_after(&mut bench, ACK, 121));
    assert!(!is_open_after(&mut bench, RST, 0));
}

#[test]
fn failed_backend_resets_a_direct_connection_at_both_ends_without_any_tunnel() {
    for is_translated in [false, true] {
        let flow = flow(ROUTED, WEB);
        let mut bench = if is_translated { translating() } else { serving() };
        let at_target = if is_translated {
            connect_by_nat(&mut bench, Side::Outside, flow)
        } else {
            assert_reaches(&mut bench, Side::Outside, &segment(flow, SYN), 1);
            flow
        };

        set_backends(&mut bench, [(0, Keeps::Reset), (1, Keeps::All)]);
        let reset =
            |flow, sequence| bytes(EmptySegment { flow, sequence, acknowledgement: 0, flags: RST });
        let expected = [
            (Side::Outside, CLIENT_MAC, reset(flow.reversed(), 1)),
            (Side::Inside, target_mac(1), reset(at_target, 1)),
            (Side::Inside, target_mac(1), reset(at_target, 2)),
        ];
        assert_eq!(send(&mut bench, Side::Outside, &segment(flow, ACK)), expected);
        assert!(bench.events().is_empty());
    }
}

#[test]
fn direct_client_learns_the_mtu_of_its_target_from_the_service_address() {
    let (mut bench, flow) = (serving(), flow(ROUTED, WEB));
    bench.tables.targets.by_id.get_mut(&1).unwrap().mtu = 1_280;
    bench.publish();
    assert_reaches(&mut bench, Side::Outside, &long_segment(flow, 1_280), 1);

    let errors =
        send_all(&mut bench, Side::Outside, CLIENT_MAC, &vec![long_segment(flow, 1_281); 9]);
    let [(Side::Outside, CLIENT_MAC, error)] = &errors[..] else { panic!("{errors:?}") };
    let error = ipv4::View::parse(error).unwrap();
    assert_eq!((error.source(), error.destination()), (key(flow).dst, key(flow).src));
    let message = icmp::Repr::parse(error.payload()).unwrap();
    assert!(matches!(message, icmp::Repr::FragmentationNeeded { mtu: 1_280, .. }), "{message:?}");
    assert_eq!(bench.dropped(DropReason::TooBig), 9);
}

#[test]
fn owner_answers_the_pings_of_admitted_sources_only() {
    let mut bench = serving();
    admit(&mut bench, "192.0.2.0/24 2001:db8:5::/64");
    let (identifier, sequence, data) = (1, 1, &b"ping"[..]);
    let ping = |from| {
        let FlowKey { src, dst, .. } = key(flow(from, WEB));
        frame::icmp_packet(src, dst, &icmp::Repr::EchoRequest { identifier, sequence, data })
    };
    let Flow::V6(FlowKeyV6 { src, dst, .. }) = flow(ROUTED_V6, WEB_V6) else { unreachable!() };
    let request = icmpv6::Repr::EchoRequest { identifier, sequence, data };

    for packet in [ping(OFFICE), frame::icmpv6_packet(src, dst, &request)] {
        let answers = send(&mut bench, Side::Inside, &packet);
        assert!(matches!(answers[..], [(Side::Inside, CLIENT_MAC, _)]), "{answers:?}");
    }
    assert_eq!(bench.metric(Metric::EchoAnswered), 2);
    assert_refused(&mut bench, &ping(ROUTED), DropReason::DirectSource);

    let explained = [OFFICE, ROUTED].map(|from| {
        let ping = FlowKey { protocol: ipv4::PROTOCOL_ICMP, ..key(flow(from, WEB)) };
        explain(&mut bench, ping).to_target.err()
    });
    assert_eq!(explained, [None, Some(DropReason::DirectSource)]);
}

#[test]
fn owner_answers_arp_for_a_spare_address_of_the_outside_network() {
    let (mut bench, spare) = (serving(), Ipv4Addr::new(198, 51, 100, 101));
    let addresses = vec![IpAddr::from(spare)];
    let web = DirectService { id: ServiceId(80), addresses, from: Vec::new(), nat: None };
    bench.tables.direct = DirectTable::new(&[web], &[spare.into()]);
    bench.publish();

    let request = arp::Repr::request(PEER_MAC, PEER, spare);
    bench.receive(Side::Outside, &request.frame(MacAddr::BROADCAST));
    bench.poll();
    assert_eq!(bench.sent(Side::Outside), [request.reply(OUTSIDE_MAC).frame(PEER_MAC).to_vec()]);
}

#[test]
fn direct_flows_take_at_most_half_of_the_flow_table_and_give_way_to_peers() {
    let mut bench = serving();
    let flood: Vec<_> = crowd(4_000, ACK).into_iter().flat_map(|it| [it.clone(), it]).collect();
    let direct_and_all = |bench: &mut Bench| {
        let listed = flows(bench);
        (listed.iter().filter(|it| it.is_direct).count(), listed.len())
    };
    assert_eq!(send_all(&mut bench, Side::Outside, CLIENT_MAC, &flood).len(), flood.len());
    assert!(bench.events().is_empty());
    assert_eq!(direct_and_all(&mut bench), (512, 512));

    for first in (1_024..5_024).step_by(50) {
        let of_peer = |port: u16| segment(flow(&format!("{CLIENT}:{port}"), FLOATING), ACK);
        let burst: Vec<_> = (first..first + 50).map(|it| bench.peer.seal(&of_peer(it))).collect();
        assert_eq!(bench.inbound(&burst).len(), 50);
    }
    bench.events();
    assert_eq!(direct_and_all(&mut bench), (0, 1_024));

    assert_eq!(send_all(&mut bench, Side::Outside, CLIENT_MAC, &flood).len(), flood.len());
    assert!(bench.events().is_empty());
    assert_eq!(direct_and_all(&mut bench), (0, 1_024));
}

#[test]
fn flood_of_syns_and_acks_evicts_no_established_direct_connection() {
    let (mut bench, flow) = (serving(), flow(OFFICE, WEB));
    for flags in [SYN, ACK] {
        assert_reaches(&mut bench, Side::Inside, &segment(flow, flags), 1);
    }

    set_backends(&mut bench, FIRST_DRAINS);
    for flags in [ACK, SYN] {
        send_all(&mut bench, Side::Outside, CLIENT_MAC, &crowd(3_000, flags));
    }
    assert_reaches(&mut bench, Side::Inside, &segment(flow, ACK), 1);
}

#[test]
fn new_direct_flows_get_entries_seconds_after_a_flood_of_forged_connections() {
    let (mut bench, older) = (serving(), flow(OFFICE, WEB));
    for flags in [SYN, ACK] {
        assert_reaches(&mut bench, Side::Inside, &segment(older, flags), 1);
    }

    bench.now = bench.now.plus_secs(4);
    let pairs = crowd(3_000, SYN).into_iter().zip(crowd(3_000, ACK));
    let flood: Vec<_> = pairs.flat_map(<[Vec<u8>; 2]>::from).collect();
    send_all(&mut bench, Side::Outside, CLIENT_MAC, &flood);
    assert_eq!(flows(&mut bench).len(), 512);

    bench.now = bench.now.plus_secs(4);
    let newer = [flow("192.0.2.51:4000", WEB), flow("192.0.2.52:4000", WEB)];
    for (flow, flags) in newer.into_iter().flat_map(|it| [(it, SYN), (it, ACK)]) {
        assert_reaches(&mut bench, Side::Inside, &segment(flow, flags), 1);
    }

    // Only its entry keeps a flow on the draining target.
    set_backends(&mut bench, FIRST_DRAINS);
    for flow in newer.into_iter().chain([older]) {
        assert_reaches(&mut bench, Side::Inside, &segment(flow, ACK), 1);
    }
}

#[test]
fn direct_frames_take_at_most_a_quarter_of_the_switchover_queue() {
    let share = SWITCHOVER_FRAMES_MAX / 4;
    let packets = crowd(u16::try_from(share + 10).unwrap(), SYN);
    let mut bench = serving();
    for (round, side) in (1..).zip(SIDES) {
        bench.command(WorkerCommand::Hold { until: Nanos::MAX });
        assert_refused(&mut bench, &datagram(OFFICE, WEB), DropReason::DirectClosed);
        assert!(send_all(&mut bench, side, CLIENT_MAC, &packets).is_empty());
        assert_eq!(bench.dropped(DropReason::DirectHoldFull), round * 10);
        assert!(bench.outbound(&[reply(7)]).is_empty());

        bench.command(WorkerCommand::Serve);
        let mut released = Vec::new();
        for _ in 0..share / BURST + 2 {
            bench.poll();
            released.extend(sent(&mut bench));
        }
        let to_peer = released.iter().filter(|(side, ..)| *side == Side::Outside).count();
        assert_eq!((released.len(), to_peer), (share + 1, 1));
        bench.events();
    }
}

#[test]
fn suspended_owner_forwards_the_frames_of_direct_connections_unchanged() {
    let mut bench = translating();
    let (flow, side) = (flow(ROUTED, WEB), Side::Outside);
    let reply = segment(connect_by_nat(&mut bench, side, flow).reversed(), ACK);

    bench.command(WorkerCommand::Suspend { number: 7, to: OTHER, until: Nanos::MAX });
    let request = segment(flow, ACK);
    assert_eq!(send(&mut bench, side, &request), [(side, OTHER.outside, request)]);
    assert_eq!(answer(&mut bench, &reply), [(Side::Inside, OTHER.inside, reply)]);
}

#[test]
fn nat_replies_return_to_the_clients_link_only_while_the_client_is_admitted() {
    for (from, side) in [(OFFICE, Side::Inside), (ROUTED, Side::Outside)] {
        let (mut bench, flow) = (translating(), flow(from, WEB));
        let translated = connect_by_nat(&mut bench, side, flow);
        assert!(bench.events().is_empty() && flows(&mut bench).is_empty());

        let arrived = send(&mut bench, side, &too_big("198.18.0.1", flow));
        let [(Side::Inside, mac, error)] = &arrived[..] else { panic!("{:?}", bench.drops()) };
        let quoted = FlowKey::reply_key_of_icmp_error(&ipv4::View::parse(error).unwrap());
        assert_eq!((*mac, quoted), (target_mac(1), Some(key(translated))));

        admit(&mut bench, "10.0.0.0/8");
        assert!(answer(&mut bench, &segment(translated.reversed(), ACK)).is_empty());
        assert_eq!(bench.dropped(DropReason::DirectSource), 1);
    }
}

#[test]
fn burst_of_nat_segments_keeps_its_order_and_reaches_the_targets_new_mac_address() {
    let mut bench = translating();
    let clients = [OFFICE, "192.0.2.51:4000", ROUTED].map(|from| flow(from, WEB));
    let translated = clients.map(|flow| connect_by_nat(&mut bench, Side::Inside, flow));

    let replies = translated.map(|it| segment(it.reversed(), ACK));
    let returned = |it: Flow| (Side::Inside, CLIENT_MAC, after_a_hop(&segment(it.reversed(), ACK)));
    assert_eq!(send_all(&mut bench, Side::Inside, target_mac(1), &replies), clients.map(returned));

    bench.tables.targets.by_id.get_mut(&1).unwrap().mac = Some(target_mac(9));
    bench.publish();
    let requests = clients.map(|it| segment(it, ACK));
    let delivered = |it: Flow| (Side::Inside, target_mac(9), after_a_hop(&segment(it, ACK)));
    assert_eq!(
        send_all(&mut bench, Side::Inside, CLIENT_MAC, &requests),
        translated.map(delivered)
    );
}

#[test]
fn service_with_both_deliveries_keeps_each_direct_connection_on_its_target() {
    let mut bench = translating();
    let (by_nat, returned) = (flow(OFFICE, WEB), flow(ROUTED, WEB));
    let translated = connect_by_nat(&mut bench, Side::Inside, by_nat);
    set_backends(&mut bench, FIRST_DRAINS);
    assert_reaches(&mut bench, Side::Outside, &segment(returned, SYN), 2);

    for backends in [FIRST_DRAINS, FIRST_ONLY] {
        set_backends(&mut bench, backends);
        assert_reaches(&mut bench, Side::Outside, &segment(returned, ACK), 2);
        let expected = (Side::Inside, target_mac(1), after_a_hop(&segment(translated, ACK)));
        assert_eq!(send(&mut bench, Side::Inside, &segment(by_nat, ACK)), [expected]);
    }
}

#[test]
fn mss_of_a_translated_direct_client_fits_the_link_to_its_target() {
    let mut bench = translating();
    bench.tables.targets.by_id.get_mut(&1).unwrap().mtu = 1_280;
    bench.publish();

    let FlowKey { src, dst, .. } = key(flow(OFFICE, WEB));
    let arrived = send(&mut bench, Side::Inside, &syn((src, 4_000), (dst, 80), SYN));
    assert_eq!(segment_size(&arrived[0].2), 1_240);
}

#[test]
fn answers_to_the_path_tests_of_direct_clients_reach_the_controller() {
    let mut bench = translating();
    let acknowledgement = u32::from(holdfast_packet::path_test::number_for(500)) << 16;
    for (from, to) in [
        ("192.0.2.11:80", "192.0.2.102:500"),
        (WEB, "192.0.2.100:500"),
        (WEB_V6, "[fd00::100]:500"),
    ] {
        let (flow, flags) = (flow(from, to), SYN | ACK);
        let packet = bytes(EmptySegment { flow, sequence: 0, acknowledgement, flags });
        assert!(answer(&mut bench, &packet).is_empty());
    }
    assert_eq!((bench.metric(Metric::Punted), bench.drops().len()), (3, 0));
}

#[test]
fn explanation_of_a_direct_flow_has_its_target_its_nat_address_or_its_refusal() {
    let mut bench = translating();
    connect_by_nat(&mut bench, Side::Inside, flow(OFFICE, WEB));
    set_backends(&mut bench, FIRST_DRAINS);
    let mut of = |from, to| {
        let it = explain(&mut bench, key(flow(from, to)));
        (it.is_direct, it.target, it.direct_nat, it.to_target)
    };

    assert_eq!(of(OFFICE, WEB), (true, Some(80_001), Some(DIRECT_NAT), Ok(1_500)));
    assert_eq!(of(ROUTED, WEB), (true, Some(80_002), None, Ok(1_500)));
    assert_eq!(of("198.18.0.1:7", WEB), (true, None, None, Err(DropReason::DirectSource)));
    assert_eq!(of(OFFICE, "192.0.2.101:81"), (true, None, None, Err(DropReason::DirectClosed)));
    assert!(!of("10.77.0.10:7", FLOATING).0);
}
