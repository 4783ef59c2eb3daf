//! Tests of the forwarding between shards.

use super::bench::*;
use crate::{DropReason, FurtherCommon, Metric, OutsideV6, PinnedPeers, Prefix, ShardTable};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use holdfast_packet::{
    MacAddr, Nanos, Side, arp, ethernet, fragment_v6, frame, icmp, ipv4, ipv6, ndp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

const OWN: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 110);
const FROM_INITIATOR: u8 = 0x08;

fn mac(shard: u8) -> MacAddr {
    MacAddr([2, 0, 0, 0, 7, shard])
}

/// Returns a worker of shard `own` in a system of three shards.
fn shard_with(own: u8, edit: impl FnOnce(&mut ShardTable)) -> Bench {
    let mut bench = Bench::new();
    let macs = (0..3).map(|shard| (shard != own).then(|| mac(shard))).collect();
    let mut table =
        ShardTable { own, own_addresses: vec![OWN.into()], macs, ..ShardTable::default() };
    edit(&mut table);
    let tables = &mut bench.tables;
    tables.shards = Some(Box::new(table));
    tables.further_commons =
        [FurtherCommon { address: OWN.into(), prefix: tables.outside_prefix, gateway: None }]
            .into();
    let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
    tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
    bench.publish();
    bench.poll();
    bench.events();
    bench
}

fn shard(own: u8) -> Bench {
    shard_with(own, |_| {})
}

fn sa_of(shard: u32, encapsulation: Encapsulation) -> ChildSaParameters {
    let inbound_spi = Spi::new(shard << 27 | 0x1000).unwrap();
    ChildSaParameters { inbound_spi, ..parameters(0, encapsulation) }
}

fn esp_of(shard: u32) -> Vec<u8> {
    Peer::new(&sa_of(shard, Encapsulation::Esp)).seal(&request(1))
}

fn ike_header(spis: [u64; 2], flags: u8) -> Vec<u8> {
    let exchange = if spis[1] == 0 { 34 } else { 37 };
    let rest = [0, 0x20, exchange, flags, 0, 0, 0, 0, 0, 0, 0, 28];
    [spis.map(u64::to_be_bytes).as_flattened(), &rest].concat()
}

fn init(source: Ipv4Addr, destination: Ipv4Addr) -> Vec<u8> {
    from_peer(&frame::udp_packet(
        source,
        500,
        destination,
        500,
        &ike_header([1, 0], FROM_INITIATOR),
    ))
}

fn via(source: MacAddr, frame: &[u8]) -> Vec<u8> {
    frame::ethernet_frame(OUTSIDE_MAC, source, &frame[ethernet::HEADER_LEN..])
}

/// Returns `frame` as it should leave for `shard`.
fn forwarded(shard: u8, frame: &[u8]) -> Vec<u8> {
    let mut packet = frame[ethernet::HEADER_LEN..].to_vec();
    match packet[0] >> 4 {
        6 => packet[7] -= 1,
        _ => packet = with_ttl_decremented(&packet),
    }
    frame::ethernet_frame(mac(shard), OUTSIDE_MAC, &packet)
}

/// Delivers a frame from outside, and returns the frames that leave on the outside port.
fn offer(bench: &mut Bench, frame: &[u8]) -> Vec<Vec<u8>> {
    bench.receive(Side::Outside, frame);
    bench.poll();
    bench.sent(Side::Outside)
}

/// Returns the shard that gets an IKE message that arrives at shard 0.
fn placed(bench: &mut Bench, frame: &[u8]) -> u8 {
    let punted = bench.metric(Metric::Punted);
    let sent = offer(bench, frame);
    assert_eq!(sent.len() as u64 + bench.metric(Metric::Punted) - punted, 1);
    sent.first().map_or(0, |frame| destination(frame).0[5])
}

#[test]
fn esp_of_another_shard_is_forwarded_and_not_reported() {
    let mut bench = shard(0);
    for sa in [Encapsulation::Esp, NAT].map(|encapsulation| sa_of(2, encapsulation)) {
        for sa in [sa.clone(), over_ipv6(sa)] {
            let frame = Peer::new(&sa).seal(&request(1));
            assert_eq!(offer(&mut bench, &frame), [forwarded(2, &frame)]);
        }
    }
    assert_eq!(bench.metric(Metric::ShardForwarded), 4);
    assert!(bench.drops().is_empty() && bench.events().is_empty());
    assert_eq!(bench.inbound(&[via(mac(1), &esp_of(0))]).len(), 1);
}

#[test]
fn packet_that_cannot_be_forwarded_to_its_shard_is_dropped_with_a_reason() {
    let with_header = |ttl, to| {
        let header = ipv4::Repr { ttl, ..ipv4::Repr::new(PEER, to, ipv4::PROTOCOL_ESP, 0) };
        from_peer(&frame::ipv4_packet(&header, &[1 << 3; 64]))
    };
    for (frame, reason) in [
        (via(mac(1), &esp_of(1)), DropReason::OtherShard),
        (esp_of(3), DropReason::OtherShard),
        (with_header(64, OWN), DropReason::OtherShard),
        (esp_of(2), DropReason::ShardUnresolved),
        (with_header(1, COMMON), DropReason::TtlExpired),
        (esp_of(1), DropReason::NotOwner),
    ] {
        let mut bench = shard_with(0, |table| table.macs[2] = None);
        if reason == DropReason::NotOwner {
            bench.lease.set(Nanos::ZERO);
        }
        assert!(offer(&mut bench, &frame).is_empty() && bench.events().is_empty(), "{reason}");
        assert_eq!(bench.drops(), BTreeMap::from([(reason, 1)]));
    }
}

#[test]
fn frame_relayed_in_a_switchover_is_still_forwarded_to_its_shard() {
    let mut bench = shard(0);
    bench.tables.members = vec![OTHER];
    bench.publish();
    assert_eq!(offer(&mut bench, &via(OTHER.outside, &esp_of(1))), [forwarded(1, &esp_of(1))]);
}

#[test]
fn fragmented_esp_is_forwarded_in_fragments_that_its_shard_can_decrypt() {
    for sa in [sa_of(1, NAT), over_ipv6(sa_of(1, Encapsulation::Esp))] {
        let (mut entry, mut home, inner) = (shard(0), shard(1), long_request(1_500));
        home.install_inbound(&sa, 0, HORIZON);
        let whole = Peer::new(&sa).seal(&inner).split_off(ethernet::HEADER_LEN);
        let emit = |piece: fragment_v6::FragmentRef<'_>| {
            let mut bytes = vec![0; piece.buffer_len()];
            piece.emit(&mut bytes).unwrap();
            bytes
        };
        let pieces = match ipv6::View::parse(&whole) {
            Ok(whole) => fragment_v6::Fragments::of(&whole, 1_280, 7).unwrap().map(emit).collect(),
            Err(_) => cut(&whole, 1_280),
        };
        let sent: Vec<_> = pieces.iter().flat_map(|it| offer(&mut entry, &from_peer(it))).collect();
        assert_eq!(sent.iter().map(|it| destination(it)).collect::<Vec<_>>(), [mac(1); 2]);
        let arrived = home.inbound(&[via(mac(0), &sent[0]), via(mac(0), &sent[1])]);
        assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&inner));
    }
}

#[test]
fn ike_message_goes_to_the_shard_in_the_spi_that_the_gateway_chose() {
    let mut bench = shard(0);
    let [of_0, of_1, of_2] = [0, 1, 2].map(|shard: u64| shard << 59 | 5);
    for (spis, flags, expected) in [
        ([of_1, of_2], FROM_INITIATOR, 2),
        ([of_1, of_2], 0, 1),
        ([of_1, of_0], FROM_INITIATOR, 0),
        // A response that asks for a cookie has no responder SPI.
        ([of_2, 0], 0x20, 2),
    ] {
        let message = ike_header(spis, flags);
        for packet in [
            frame::udp_packet(PEER, 500, COMMON, 500, &message),
            frame::udp_packet(PEER, 4500, COMMON, 4500, &frame::with_non_esp_marker(&message)),
            frame::udp_packet_v6(PEER_V6, 500, COMMON_V6, 500, &message),
        ] {
            assert_eq!(placed(&mut bench, &from_peer(&packet)), expected, "{spis:x?} {flags}");
        }
    }
}

#[test]
fn new_peers_are_spread_over_the_shards_by_source_address_unless_the_router_spreads_them() {
    for (ecmp, expected) in [(false, BTreeSet::from([0, 1, 2])), (true, BTreeSet::from([0]))] {
        let mut bench = shard_with(0, |table| table.ecmp = ecmp);
        let shards = (1..=30).map(|host| {
            let request = init(Ipv4Addr::new(203, 0, 113, host), COMMON);
            let first = placed(&mut bench, &request);
            assert_eq!(placed(&mut bench, &request), first);
            first
        });
        assert_eq!(shards.collect::<BTreeSet<u8>>(), expected);
    }
}

#[test]
fn silent_shard_gets_only_the_new_peers_that_are_pinned_to_it() {
    let mut bench = shard_with(0, |table| {
        table.silent.insert(2);
        table.resolved = Arc::new([(PEER.into(), 2)].into());
    });
    let sources = (1..=30).map(|host| Ipv4Addr::new(203, 0, 113, host));
    let shards: BTreeSet<u8> = sources.map(|it| placed(&mut bench, &init(it, COMMON))).collect();
    assert_eq!(shards, BTreeSet::from([0, 1]));
    assert_eq!(placed(&mut bench, &init(PEER, COMMON)), 2);
}

#[test]
fn new_peer_goes_to_the_shard_of_its_pinned_connection() {
    let [named, unknown] = [1, 2].map(|host| Ipv4Addr::new(203, 0, 113, host));
    let mut bench = shard_with(0, |table| {
        let from_anywhere = [(0, Some(OWN.into())), (1, None)].into();
        table.pinned =
            Arc::new(PinnedPeers { by_address: [(PEER.into(), 2)].into(), from_anywhere });
        table.resolved = Arc::new([(named.into(), 2)].into());
        table.ecmp = true;
    });
    assert_eq!([PEER, named, unknown].map(|it| placed(&mut bench, &init(it, COMMON))), [2, 2, 1]);
    assert_eq!(placed(&mut bench, &init(unknown, OWN)), 0);
    assert_eq!(placed(&mut bench, &via(mac(2), &init(unknown, COMMON))), 0);
}

#[test]
fn packet_too_big_is_copied_to_all_shards_once_and_at_a_limited_rate() {
    let quoted = frame::ipv4_packet(&ipv4::Repr::new(COMMON, PEER, 50, 0), &[0; 8]);
    let message = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &quoted };
    let error = from_peer(&frame::icmp_packet(PEER, COMMON, &message));
    let mut bench = shard(0);
    let copies = offer(&mut bench, &error);
    assert_eq!(copies.iter().map(|it| destination(it)).collect::<Vec<_>>(), [mac(1), mac(2)]);
    assert!((0..100).flat_map(|_| offer(&mut bench, &error)).count() <= 2);
    // The copy is not copied again even if its sender's MAC address is not known yet.
    let mut other = shard(1);
    assert!(offer(&mut other, &via(mac(9), &copies[0])).is_empty());
    assert_eq!(other.metric(Metric::Punted), 1);
}

#[test]
fn only_shard_0_answers_arp_and_neighbour_discovery_for_the_common_address() {
    let arp =
        |address| arp::Repr::request(PEER_MAC, PEER, address).frame(MacAddr::BROADCAST).to_vec();
    let solicitation = ndp::Solicitation::new(PEER_MAC, PEER_V6, COMMON_V6).frame(None, PEER_MAC);
    for (own, expected) in [(0, [1, 1, 1]), (1, [1, 0, 0])] {
        let mut bench = shard(own);
        let queries = [arp(OWN), arp(COMMON), solicitation.to_vec()];
        assert_eq!(queries.map(|query| offer(&mut bench, &query).len()), expected);
    }
}
