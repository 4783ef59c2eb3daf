//! Tests of two partners that use the same network, which the worker maps to different prefixes.

use super::access_rules::{udp_port, with_separate_integrity};
use super::bench::*;
use super::ipv6::{self as v6, OWN};
use super::tunnel::{segment_size, syn};
use crate::{AccessTable, DropReason, Handoff, Mapping, Metric, SaException, SaRef, WorkerCommand};
use holdfast_ipsec::{
    AccessRule, AddressRange, ChildSaParameters, ConnectionId, Encapsulation, PrefixMap, RuleBook,
    Selectors, Spd, TrafficSelector, mapped_selectors,
};
use holdfast_packet::{MacAddr, Side, frame, icmp, ipv4};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// A host address that exists behind both test peers, whose subnets overlap.
const HOST: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 7);

/// Returns the address to which prefix NAT translates [`HOST`] under test mapping number `n`.
const fn mapped(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 201, n, 7)
}

fn map_to(n: u8) -> PrefixMap {
    let [peer, mapped] = [HOST, mapped(n)].map(|host| TrafficSelector::prefix(host, 24).addresses);
    PrefixMap { peer, mapped }
}

fn partner(n: u32) -> ChildSaParameters {
    let selectors = Selectors {
        local: vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)],
        remote: vec![TrafficSelector::prefix(HOST, 24)],
    };
    let connection = format!("partner{n}");
    ChildSaParameters { selectors, connection, ..parameters(n, Encapsulation::Esp) }
}

/// Publishes the security policies and prefix NAT mappings of SAs on worker 0, as the controller
/// does.
fn publish(
    bench: &mut Bench,
    sas: &[(&ChildSaParameters, PrefixMap)],
    allow: Option<&[AccessRule]>,
) {
    let rules =
        sas.iter().map(|(sa, map)| (sa.connection.as_str(), allow, std::slice::from_ref(map)));
    bench.tables.access = AccessTable::new(Arc::new(RuleBook::new(rules)));
    bench.tables.spd = Spd::new();
    for (sa, map) in sas {
        let remote = mapped_selectors(&[*map], &sa.selectors.remote);
        let selectors = Arc::new(Selectors { local: sa.selectors.local.clone(), remote });
        bench
            .tables
            .spd
            .insert(Arc::clone(&selectors), SaRef { worker: 0, slot: sa.inbound_spi.into() });
        let mapping = Some(Mapping { maps: [*map].into(), local: Default::default(), selectors });
        let connection = ConnectionId::of(&sa.connection);
        bench
            .tables
            .access
            .set_exception(sa.inbound_spi.into(), Some(SaException { connection, mapping }));
    }
    bench.publish();
    bench.poll();
}

/// Returns a test worker with two peers whose identical subnets are translated to different
/// prefixes. The second peer uses encrypt-then-MAC.
fn two_partners() -> (Bench, [ChildSaParameters; 2], [Peer; 2]) {
    let sas = [partner(0), with_separate_integrity(partner(1))];
    let mut bench = Bench::with_sas(&sas[0]);
    bench.install(&sas[1]);
    publish(&mut bench, &[(&sas[0], map_to(0)), (&sas[1], map_to(1))], None);
    let peers = sas.each_ref().map(Peer::new);
    (bench, sas, peers)
}

fn assert_round_trip(bench: &mut Bench, peer: &mut Peer, seen_as: Ipv4Addr) {
    let request = |source| frame::udp_packet(source, 4000, COMMON, 80, b"who is there?");
    let reply = |destination| frame::udp_packet(COMMON, 80, destination, 4000, b"it is me");
    for _ in 0..2 {
        let arrived = bench.inbound(&[peer.seal(&request(HOST))]);
        assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&request(seen_as)));
        let left = bench.outbound(&[reply(seen_as)]);
        assert_eq!(peer.open(&left[0]), Ok(with_ttl_decremented(&reply(HOST))));
    }
}

#[test]
fn prefix_nat_tells_apart_peers_with_the_same_subnet_before_and_after_a_mapping_change() {
    let (mut bench, sas, [mut first, mut second]) = two_partners();
    assert_round_trip(&mut bench, &mut first, mapped(0));
    assert_round_trip(&mut bench, &mut second, mapped(1));
    publish(&mut bench, &[(&sas[0], map_to(1)), (&sas[1], map_to(2))], None);
    assert_round_trip(&mut bench, &mut first, mapped(1));
    assert_round_trip(&mut bench, &mut second, mapped(2));
    let lost = [HOST, mapped(0)].map(|to| frame::udp_packet(COMMON, 80, to, 1, b"?"));
    assert!(bench.outbound(&lost).is_empty());
    assert_eq!(bench.drops(), [(DropReason::NoPolicy, 2)].into());
}

#[test]
fn cached_verdict_of_a_mapped_sa_passes_no_packet_outside_its_selectors() {
    let only = |port, selector| TrafficSelector { protocol: 17, ports: (port, port), ..selector };
    for limits_source_port in [false, true] {
        let mut sa = partner(0);
        sa.selectors.local = vec![only(80, TrafficSelector::host(COMMON))];
        let half = TrafficSelector::prefix(HOST, 25);
        sa.selectors.remote = vec![if limits_source_port { only(4000, half) } else { half }];
        let (mut bench, mut peer) = (Bench::with_sas(&sa), Peer::new(&sa));
        publish(&mut bench, &[(&sa, map_to(0))], None);
        let mut passes = |source, from, destination, to| {
            let packet = frame::udp_packet(source, from, destination, to, b"?");
            !bench.inbound(&[peer.seal(&packet)]).is_empty()
        };
        assert!((0..3).all(|_| passes(HOST, 4000, COMMON, 80)));
        assert_eq!(passes(HOST, 4001, COMMON, 80), !limits_source_port);
        assert!(!passes(Ipv4Addr::new(192, 168, 1, 128), 4000, COMMON, 80));
        assert!(!passes(HOST, 4000, COMMON, 81) && !passes(HOST, 4000, mapped(9), 80));
        let dropped = 3 + u64::from(limits_source_port);
        assert_eq!(bench.drops(), [(DropReason::SelectorMismatch, dropped)].into());
    }
}

#[test]
fn prefix_nat_still_applies_after_the_rate_limits_of_its_sa_are_replaced() {
    let (mut bench, [sa, _], [mut peer, _]) = two_partners();
    assert_round_trip(&mut bench, &mut peer, mapped(0));
    bench.command(WorkerCommand::Limit { id: sa.inbound_spi, limiters: [None, None] });
    assert_round_trip(&mut bench, &mut peer, mapped(0));
}

#[test]
fn peers_with_prefix_nat_reach_each_other_through_the_inside_router() {
    let (mut bench, _, [mut first, mut second]) = two_partners();
    let gateway = Ipv4Addr::new(192, 0, 2, 1);
    bench.tables.inside_routes.gateway = Some(gateway);
    bench.tables.inside_routes.neighbours = [(gateway.into(), MacAddr([2, 0, 0, 0, 4, 2]))].into();
    bench.publish();
    let routed = bench.inbound(&[first.seal(&frame::udp_packet(HOST, 1, mapped(1), 2, b"hi"))]);
    let left = bench.outbound(&[packet_of(&routed[0])]);
    let expected = with_ttl_decremented(&frame::udp_packet(mapped(0), 1, HOST, 2, b"hi"));
    assert_eq!(second.open(&left[0]), Ok(with_ttl_decremented(&expected)));
}

#[test]
fn peer_with_prefix_nat_and_wide_selectors_cannot_send_from_another_peers_prefix() {
    let (mut bench, [_, second], _) = two_partners();
    let mut wide = partner(2);
    wide.selectors.remote.push(TrafficSelector::prefix(mapped(0), 8));
    bench.install(&wide);
    publish(&mut bench, &[(&wide, map_to(0)), (&second, map_to(1))], None);
    let forged = Peer::new(&wide).seal(&frame::udp_packet(mapped(1), 1, COMMON, 80, b"?"));
    assert!(bench.inbound(&[forged]).is_empty());
    assert_eq!(bench.drops(), [(DropReason::SelectorMismatch, 1)].into());

    let mut peer = Peer::new(&wide);
    peer.jump_to(2);
    let reaches = [HOST, mapped(1)].map(|quoted| {
        let packet = frame::udp_packet(COMMON, 80, quoted, 1, b"!");
        let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &packet };
        bench.inbound(&[peer.seal(&frame::icmp_packet(HOST, COMMON, &error))]).len()
    });
    assert_eq!(reaches, [1, 0], "nor an ICMP error about that peer's flow");
}

#[test]
fn tcp_mss_with_prefix_nat_is_clamped_to_the_peers_own_tunnel_mtu_in_both_directions() {
    let (mut bench, _, mut peers) = two_partners();
    // A SYN whose SA is not found would be clamped as if for ESP in UDP.
    let sizes = [0_u8, 1].map(|n| {
        let peer = &mut peers[usize::from(n)];
        let arrived = bench.inbound(&[peer.seal(&syn((HOST, 4000), (COMMON, 80), 0x02))]);
        let arrived = packet_of(&arrived[0]);
        assert_eq!(arrived[12..16], mapped(n).octets());
        let left = bench.outbound(&[syn((COMMON, 80), (mapped(n), 4000), 0x12)]);
        let left = peer.open(&left[0]).unwrap();
        assert_eq!(left[16..20], HOST.octets());
        assert_eq!(segment_size(&arrived), segment_size(&left));
        segment_size(&left)
    });
    assert_eq!(sizes[0], (1500 - 20 - 16 - 16) / 4 * 4 - 2 - 40);
    assert!(sizes[1] < sizes[0], "{sizes:?}");
}

#[test]
fn prefix_nat_translates_fragments_in_both_directions() {
    let (mut bench, _, [mut peer, _]) = two_partners();
    let request = |source| frame::udp_packet(source, 7, COMMON, 80, &[3; 1_000]);
    let sealed: Vec<_> = cut(&request(HOST), 400).iter().rev().map(|it| peer.seal(it)).collect();
    let whole = reassemble_frames(&bench.inbound(&sealed));
    assert_eq!(packet_of(&whole), with_ttl_decremented(&request(mapped(0))));
    let reply = |destination| frame::udp_packet(COMMON, 80, destination, 7, &[3; 1_470]);
    let left = bench.outbound(&[reply(mapped(0))]);
    let pieces: Vec<_> = left.iter().map(|frame| from_target(&peer.open(frame).unwrap())).collect();
    assert_eq!(pieces.len(), 2);
    assert_eq!(packet_of(&reassemble_frames(&pieces)), with_ttl_decremented(&reply(HOST)));
}

#[test]
fn prefix_nat_translates_the_addresses_in_icmp_errors_for_their_receiver() {
    let (mut bench, [sa, _], [mut peer, _]) = two_partners();
    publish(&mut bench, &[(&sa, map_to(0))], Some(&[udp_port(COMMON, 80)]));

    let denied = frame::udp_packet(HOST, 1, COMMON, 22, b"?");
    assert!(bench.inbound(&[peer.seal(&denied)]).is_empty());
    let error = icmp::Repr::Unreachable { code: icmp::CODE_PROHIBITED, packet: &denied };
    let expected = with_ttl_decremented(&frame::icmp_packet(COMMON, HOST, &error));
    assert_eq!(peer.open(&bench.sent(Side::Outside)[0]), Ok(expected));

    let mut expiring = frame::udp_packet(COMMON, 80, mapped(0), 1, b"?");
    ipv4::set_ttl(&mut expiring, 1);
    assert!(bench.outbound(std::slice::from_ref(&expiring)).is_empty());
    let error = icmp::Repr::TimeExceeded { packet: &expiring };
    assert_eq!(packet_of(&bench.sent(Side::Inside)[0]), frame::icmp_packet(INSIDE, COMMON, &error));

    let too_big = |host| {
        let packet = frame::udp_packet(COMMON, 80, host, 1, b"?");
        let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &packet };
        frame::icmp_packet(host, COMMON, &error)
    };
    let arrived = bench.inbound(&[peer.seal(&too_big(HOST))]);
    assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&too_big(mapped(0))));
}

#[test]
fn prefix_nat_translates_a_reply_only_once_when_it_is_handed_to_another_worker() {
    let mut workers = Handoff::mesh(2).into_iter().map(|handoff| Bench::bare(handoff, 64));
    let (mut own, mut other, sa) = (workers.next().unwrap(), workers.next().unwrap(), partner(0));
    own.install(&sa);
    other.publish();
    for bench in [&mut own, &mut other] {
        publish(bench, &[(&sa, map_to(0))], None);
    }
    let reply = |destination| frame::udp_packet(COMMON, 80, destination, 1, b"it is me");
    assert!(other.outbound(&[reply(mapped(0))]).is_empty());
    let left = own.outbound(&[]);
    assert_eq!(Peer::new(&sa).open(&left[0]), Ok(with_ttl_decremented(&reply(HOST))));
}

#[test]
fn prefix_nat_translates_ipv6_addresses_in_both_directions() {
    let mut bench = v6::bench();
    let seen_as = Ipv6Addr::new(0xfd99, 0, 0, 1, 0, 0, 0, 0x10);
    let [peer, mapped] = [v6::CLIENT, seen_as].map(|host| AddressRange::prefix_v6(host, 64));
    let sa = v6::parameters_v6(Encapsulation::Esp);
    publish(&mut bench, &[(&sa, PrefixMap { peer, mapped })], None);
    let request = |source| frame::udp_packet_v6(source, 1, OWN.service, 80, b"?");
    let reply = |destination| frame::udp_packet_v6(OWN.service, 80, destination, 1, b"!");
    let sealed = bench.peer.seal(&request(v6::CLIENT));
    assert_eq!(v6::inner_of(&bench.inbound(&[sealed])[0]), v6::after_a_hop(&request(seen_as)));
    let left = bench.outbound(&[reply(seen_as)]);
    assert_eq!(bench.peer.open(&left[0]), Ok(v6::after_a_hop(&reply(v6::CLIENT))));
}

#[test]
fn packets_of_mapped_prefixes_are_counted_in_each_direction() {
    let (mut bench, _, [mut peer, _]) = two_partners();
    assert_round_trip(&mut bench, &mut peer, mapped(0));
    let counters = bench.worker.counters();
    assert_eq!([Metric::MappedIn, Metric::MappedOut].map(|it| counters.metric(it)), [2, 2]);
}
