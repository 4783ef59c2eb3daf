//! Tests of load balancing over the targets (backends), including changes to the set of targets.

use super::bench::*;
use crate::{
    DropReason, MARK_OVERHEAD, MarkEnds, MarkKey, Marker, Metric, Placement, TargetDelivery,
    WorkerCommand, WorkerEvent, open_mark,
};
use holdfast_packet::{Flow, FlowKey, MacAddr, Side, ethernet, frame, gue, icmp, ipv4, tcp, udp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sends one packet on each of `flows` flows and returns the target's MAC address for each source
/// port.
fn probe(bench: &mut Bench, flows: u16) -> BTreeMap<u16, MacAddr> {
    (0..flows)
        .map(|port| {
            let sealed = bench.peer.seal(&request(port));
            let out = bench.inbound(&[sealed]);
            (port, destination(&out[0]))
        })
        .collect()
}

#[test]
fn flows_are_load_balanced_and_keep_their_target() {
    let mut bench = Bench::new();
    let first = probe(&mut bench, 60);
    for id in 1..=3 {
        let share = first.values().filter(|mac| **mac == target_mac(id)).count();
        assert!((8..=35).contains(&share), "target {id} has {share} of 60");
    }
    assert_eq!(probe(&mut bench, 60), first);
    assert_eq!(bench.metric(Metric::FlowsAssigned), 60);
}

#[test]
fn adding_a_target_moves_no_existing_connections() {
    let mut bench = Bench::new();
    let before = probe(&mut bench, 40);
    bench.tables.targets = targets(&[1, 2, 3, 4, 5]);
    bench.publish();
    assert_eq!(probe(&mut bench, 40), before);
    let all = probe(&mut bench, 200);
    assert!(all.values().any(|mac| *mac == target_mac(5)), "but it takes new ones");
}

#[test]
fn a_draining_target_keeps_its_connections_and_gets_no_new_ones() {
    let mut bench = Bench::new();
    let before = probe(&mut bench, 40);
    let mut draining = targets(&[1, 2]);
    draining.by_id.insert(3, crate::TargetEntry { draining: true, ..target(3) });
    bench.tables.targets = draining;
    bench.publish();
    let after = probe(&mut bench, 120);
    for (port, mac) in &before {
        assert_eq!(after[port], *mac);
    }
    assert!(after.range(40..).all(|(_, mac)| *mac != target_mac(3)));
}

/// Returns a TCP segment from the client.
fn segment(port: u16, flags: u8) -> Vec<u8> {
    let mut segment = [port.to_be_bytes(), 80_u16.to_be_bytes()].concat();
    segment.extend([0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 255, 255, 0, 0, 0, 0]);
    frame::ipv4_packet(&ipv4::Repr::new(CLIENT, COMMON, ipv4::PROTOCOL_TCP, 0), &segment)
}

#[test]
fn new_owner_keeps_inherited_flow_targets_and_balances_new_flows_itself() {
    const ACK: u8 = 0x10;
    let mut bench = Bench::new();
    let key = |port| FlowKey::parse(&segment(port, ACK)).unwrap();
    let earlier = Placement::new(
        Arc::clone(&targets(&[1]).table),
        vec![(Flow::V4(key(9)), 3), (Flow::V4(key(7)), 3), (Flow::V4(key(8)), 9)],
    );
    bench.tables.targets =
        crate::TargetTable { inherited: Some(Arc::new(earlier)), ..targets(&[1, 2, 3]) };
    bench.publish();
    let target_of = |bench: &mut Bench, packet: &[u8]| {
        let sealed = bench.peer.seal(packet);
        destination(&bench.inbound(&[sealed])[0])
    };
    for port in 20..60 {
        assert_eq!(target_of(&mut bench, &segment(port, ACK)), target_mac(1));
    }
    for port in [7, 9] {
        assert_eq!(target_of(&mut bench, &segment(port, ACK)), target_mac(3));
    }
    // The inherited target of this flow no longer exists.
    target_of(&mut bench, &segment(8, ACK));
    let opened: BTreeSet<MacAddr> =
        (100..140).map(|port| target_of(&mut bench, &segment(port, tcp::FLAG_SYN))).collect();
    assert_eq!(opened.len(), 3, "new ones go to all");
    bench.tables.targets = targets(&[1, 2, 3]);
    bench.publish();
    assert_eq!(target_of(&mut bench, &segment(20, ACK)), target_mac(1), "it is known by now");
}

#[test]
fn connections_of_a_removed_target_move_and_others_stay() {
    let mut bench = Bench::new();
    let before = probe(&mut bench, 60);
    bench.tables.targets = targets(&[1, 2]);
    bench.publish();
    let after = probe(&mut bench, 60);
    let (moved, stayed): (Vec<_>, Vec<_>) =
        before.iter().partition(|(_, mac)| **mac == target_mac(3));
    assert!(!moved.is_empty());
    assert!(moved.iter().all(|(port, _)| after[port] != target_mac(3)));
    assert!(stayed.iter().all(|(port, mac)| after[port] == **mac));
    assert_eq!(bench.metric(Metric::FlowsMoved), moved.len() as u64);
}

#[test]
fn two_members_load_balance_flows_to_the_same_targets() {
    let (mut one, mut other) = (Bench::new(), Bench::new());
    assert_eq!(probe(&mut one, 50), probe(&mut other, 50));
}

#[test]
fn unknown_mac_address_of_a_target_triggers_resolution() {
    let mut bench = Bench::new();
    let mut silent = targets(&[1]);
    silent.by_id.insert(1, crate::TargetEntry { mac: None, ..target(1) });
    bench.tables.targets = silent;
    bench.publish();
    let sealed = bench.peer.seal(&request(1));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::NeighbourUnresolved), 1);
    let events = bench.other_events();
    let [WorkerEvent::Resolve { side: Side::Inside, address }] = events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(address, target_address(1));
}

#[test]
fn icmp_error_goes_to_the_target_of_the_quoted_flow() {
    let mut bench = Bench::new();
    let flows = probe(&mut bench, 20);
    for (port, mac) in flows {
        let quoted = reply(port);
        let error = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &quoted[..28] };
        let sealed = bench.peer.seal(&frame::icmp_packet(CLIENT, COMMON, &error));
        assert_eq!(destination(&bench.inbound(&[sealed])[0]), mac);
    }
}

#[test]
fn packets_for_a_non_service_address_are_dropped() {
    let mut bench = Bench::new();
    bench.tables.service = [198, 51, 100, 200].into();
    bench.publish();
    let sealed = bench.peer.seal(&request(1));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::NotForUs), 1);
}

#[test]
fn list_flows_command_returns_the_flows_with_their_targets() {
    let mut bench = Bench::new();
    let flows = probe(&mut bench, 5);
    bench.now = bench.now.plus_ms(500);
    let (mut listed, mut from) = (Vec::new(), Some(0));
    while let Some(place) = from {
        bench.command(WorkerCommand::list_flows(7, place));
        bench.poll();
        let events = bench.other_events();
        let [WorkerEvent::Flows { request_id: 7, flows, next }] = &events[..] else {
            panic!("{events:?}")
        };
        listed.extend(flows.iter().copied());
        from = *next;
    }
    assert_eq!(listed.len(), 5);
    for flow in listed {
        assert_eq!(target_mac(flow.target), flows[&flow.key.ports().0]);
        assert!((499..=501).contains(&flow.idle_ms));
    }
}

#[test]
fn more_flows_than_the_flow_table_holds_are_still_forwarded() {
    let mut bench = Bench::new();
    let first = probe(&mut bench, 3_000);
    assert!(bench.metric(Metric::FlowsEvicted) > 0);
    assert_eq!(probe(&mut bench, 3_000), first, "evicted flows are assigned as before");
}

#[test]
fn unchanged_maglev_table_is_shared_between_lookup_table_versions() {
    let bench = Bench::new();
    let next = bench.tables.clone();
    assert!(Arc::ptr_eq(&next.targets.table, &bench.tables.targets.table));
}

/// Makes target 1 the only target, with the delivery method `delivery`.
pub(super) fn only_target(bench: &mut Bench, delivery: TargetDelivery) {
    let mut one = targets(&[1]);
    one.by_id.insert(1, crate::TargetEntry { delivery, ..target(1) });
    bench.tables.targets = one;
    bench.publish();
}

pub(super) fn marker() -> Arc<Marker> {
    let key = MarkKey::new(&[3; 16]).unwrap();
    Arc::new(Marker { epoch: 5, key, ends: MarkEnds::V4(INSIDE, target_address(1)) })
}

#[test]
fn gue_target_receives_packets_authenticated_for_the_current_ownership_epoch() {
    let mut bench = Bench::new();
    only_target(&mut bench, TargetDelivery::Marked(marker()));
    let sealed = bench.peer.seal(&request(7));
    let out = bench.inbound(&[sealed]);
    let link = ethernet::View::parse(&out[0]).unwrap();
    assert_eq!((link.destination(), link.source()), (target_mac(1), INSIDE_MAC));
    let outer = ipv4::View::parse(link.payload()).unwrap();
    assert!(outer.checksum_is_valid() && outer.dont_fragment());
    assert_eq!((outer.source(), outer.destination()), (INSIDE, target_address(1)));
    let datagram = udp::View::parse(outer.payload()).unwrap();
    assert_eq!(datagram.destination_port(), gue::PORT);
    let inner = open_mark(datagram.payload(), 5, &marker().key).unwrap();
    let mut expected = request(7);
    ipv4::decrement_ttl(&mut expected).unwrap();
    assert_eq!(inner, expected);
    assert_eq!(bench.metric(Metric::Marked), 1);
}

#[test]
fn df_packet_too_long_for_gue_gets_an_icmp_error_through_the_tunnel() {
    let mut bench = Bench::new();
    only_target(&mut bench, TargetDelivery::Marked(marker()));
    let room = usize::from(MTU) - MARK_OVERHEAD;
    let packet = |len: usize| {
        let header = ipv4::Repr {
            dont_fragment: true,
            ..ipv4::Repr::new(CLIENT, COMMON, ipv4::PROTOCOL_UDP, 0)
        };
        let plain = frame::udp_packet(CLIENT, 4000, COMMON, 80, &vec![0; len - 28]);
        frame::ipv4_packet(&header, &plain[ipv4::HEADER_LEN..])
    };
    let sealed = bench.peer.seal(&packet(room));
    assert_eq!(bench.inbound(&[sealed])[0].len(), usize::from(MTU) + ethernet::HEADER_LEN);

    let sealed = bench.peer.seal(&packet(room + 1));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert_eq!(bench.dropped(DropReason::TooBig), 1);
    assert_eq!(bench.metric(Metric::TooBigReported), 1);
    let answer = bench.sent(Side::Outside).pop().unwrap();
    let inner = bench.peer.open(&answer).unwrap();
    let view = ipv4::View::parse(&inner).unwrap();
    assert_eq!((view.source(), view.destination()), (COMMON, CLIENT));
    let error = icmp::View::parse(view.payload()).unwrap();
    assert!(error.is_error());
    assert_eq!(&view.payload()[6..8], (room as u16).to_be_bytes());
}

#[test]
fn packet_too_long_for_gue_is_fragmented_if_df_is_clear() {
    let mut bench = Bench::new();
    only_target(&mut bench, TargetDelivery::Marked(marker()));
    let packet = frame::udp_packet(CLIENT, 4000, COMMON, 80, &[9; 1472]);
    let sealed = bench.peer.seal(&packet);
    let frames = bench.inbound(&[sealed]);
    assert_eq!(frames.len(), 2);
    assert!(frames.iter().all(|frame| packet_of(frame).len() <= usize::from(MTU)));
    let marked = (bench.metric(Metric::Marked), bench.metric(Metric::Opened));
    assert_eq!(marked, (2, 2));
    assert!(bench.drops().is_empty());
}

pub(super) const HOST_MAC: MacAddr = MacAddr([2, 0, 0, 0, 4, 1]);
pub(super) const LOCAL_MAC: MacAddr = MacAddr([2, 0, 0, 0, 4, 2]);

/// Returns a test worker whose only target (backend) runs on the same host.
fn local_bench() -> Bench {
    let mut bench = Bench::new();
    bench.add_local(LOCAL_MAC, HOST_MAC);
    only_target(&mut bench, TargetDelivery::Local);
    bench
}

/// Wraps `packet` in a frame from the target on the same host.
pub(super) fn from_host(packet: &[u8]) -> Vec<u8> {
    frame::ethernet_frame(INSIDE_MAC, HOST_MAC, packet)
}

pub(super) fn local_port(bench: &mut Bench) -> &mut holdfast_packet::MemoryPort {
    bench.worker.local_port_mut().unwrap()
}

#[test]
fn a_target_on_this_host_is_served_without_the_inside_network() {
    let mut bench = local_bench();
    let sealed = bench.peer.seal(&request(7));
    assert_eq!(bench.inbound(&[sealed]), Vec::<Vec<u8>>::new());
    let delivered = local_port(&mut bench).take_sent();
    let link = ethernet::View::parse(&delivered[0]).unwrap();
    assert_eq!((link.destination(), link.source()), (HOST_MAC, INSIDE_MAC));
    assert!(local_port(&mut bench).deliver(&from_host(&reply(7))));
    bench.poll();
    let answer = bench.sent(Side::Outside).pop().unwrap();
    let mut expected = reply(7);
    ipv4::decrement_ttl(&mut expected).unwrap();
    assert_eq!(bench.peer.open(&answer).unwrap(), expected);
    assert_eq!(bench.sent(Side::Inside), Vec::<Vec<u8>>::new());
}

#[test]
fn oversized_packet_to_a_local_target_is_fragmented() {
    let mut bench = local_bench();
    for (len, count) in [(1_500, 1), (1_501, 2), (9_000, 7)] {
        let packet = long_request(len);
        let sealed = bench.peer.seal(&packet);
        assert!(bench.inbound(&[sealed]).is_empty());
        let delivered = local_port(&mut bench).take_sent();
        assert_eq!(delivered.len(), count);
        assert!(delivered.iter().all(|frame| destination(frame) == HOST_MAC));
        assert_eq!(packet_of(&reassemble_frames(&delivered)), with_ttl_decremented(&packet));
    }
    assert!(bench.drops().is_empty());
    let forbids = ipv4::Repr { dont_fragment: true, ..ipv4::Repr::new(CLIENT, COMMON, 17, 0) };
    let packet = frame::ipv4_packet(&forbids, &long_request(1_501)[ipv4::HEADER_LEN..]);
    let sealed = bench.peer.seal(&packet);
    bench.inbound(&[sealed]);
    assert!(local_port(&mut bench).take_sent().is_empty());
    assert_eq!(bench.dropped(DropReason::TooBig), 1);
}

#[test]
fn traffic_of_a_local_target_never_reaches_the_inside_network() {
    let mut bench = local_bench();
    let too_big = {
        let header = ipv4::Repr {
            dont_fragment: true,
            ..ipv4::Repr::new(COMMON, CLIENT, ipv4::PROTOCOL_UDP, 0)
        };
        let plain = frame::udp_packet(COMMON, 80, CLIENT, 4000, &[0; 1472]);
        frame::ipv4_packet(&header, &plain[ipv4::HEADER_LEN..])
    };
    let question = holdfast_packet::arp::Repr::request(HOST_MAC, target_address(1), INSIDE);
    let echo = icmp::Repr::EchoRequest { identifier: 1, sequence: 1, data: b"" };
    for frame in [
        from_host(&too_big),
        question.frame(MacAddr::BROADCAST).to_vec(),
        from_host(&frame::icmp_packet(target_address(1), INSIDE, &echo)),
        frame::ethernet_frame(MacAddr::BROADCAST, HOST_MAC, &reply(1)),
        vec![0; 5],
    ] {
        assert!(local_port(&mut bench).deliver(&frame));
    }
    bench.poll();
    assert_eq!(bench.sent(Side::Inside), Vec::<Vec<u8>>::new());
    assert_eq!(bench.sent(Side::Outside), Vec::<Vec<u8>>::new());
    let answers = local_port(&mut bench).take_sent();
    assert_eq!(answers.len(), 1, "only that the packet was too big");
    for reason in [
        DropReason::TooBig,
        DropReason::ArpIgnored,
        DropReason::NotForUs,
        DropReason::NotUnicast,
        DropReason::Runt,
    ] {
        assert_eq!(bench.dropped(reason), 1, "{reason}");
    }
}

#[test]
fn target_on_this_host_gets_no_traffic_without_the_ownership_lease() {
    let mut bench = local_bench();
    bench.lease.set(holdfast_packet::Nanos::ZERO);
    assert!(local_port(&mut bench).deliver(&from_host(&reply(7))));
    let sealed = bench.peer.seal(&request(7));
    assert!(bench.inbound(&[sealed]).is_empty());
    assert!(local_port(&mut bench).take_sent().is_empty());
    assert!(bench.sent(Side::Outside).is_empty());
}
