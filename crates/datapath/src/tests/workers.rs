//! Tests with several workers. Each SA belongs to one worker, and the other workers hand its
//! packets off to that worker.

use super::bench::*;
use super::ipv6 as v6;
use crate::{DropReason, HANDOFF_RING, Handoff, Metric, SaRef, WorkerCommand, WorkerEvent};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{BURST, Flow, FlowKey, Side, esp, frame, ipv4};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The number of flows interleaved in a burst.
const FLOWS: u8 = 4;

/// Returns two workers, with SA pair 0 on worker 0 and SA pair 1 on worker 1. Both workers have
/// both policies.
pub(super) fn two_workers() -> (Bench, Bench) {
    let mut handoffs = Handoff::mesh(2).into_iter();
    let mut first = Bench::bare(handoffs.next().unwrap(), 64);
    let mut second = Bench::bare(handoffs.next().unwrap(), 64);
    let pairs = [parameters(0, Encapsulation::Esp), parameters(1, Encapsulation::Esp)];
    first.install(&pairs[0]);
    first.add_policy(&pairs[1], 1);
    second.add_policy(&pairs[0], 0);
    second.install(&pairs[1]);
    second.tables.spd.retain(|reference| reference.slot != pairs[1].inbound_spi.into());
    second.add_policy(&pairs[1], 1);
    second.peer = Peer::new(&pairs[1]);
    publish_to_both([&mut first, &mut second]);
    (first, second)
}

/// Publishes the tables of both workers with the same generation number, as the controller does.
fn publish_to_both(benches: [&mut Bench; 2]) {
    let newest = benches.iter().map(|bench| bench.tables.generation).max().unwrap();
    for bench in benches {
        bench.tables.generation = newest;
        bench.publish();
        bench.poll();
    }
}

fn second_client() -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 1, 10)
}

/// Returns the SPI of an ESP frame whose IPv4 header has no options.
fn spi_of(frame: &[u8]) -> u32 {
    let packet = packet_of(frame);
    esp::View::parse(&packet[ipv4::HEADER_LEN..]).unwrap().spi()
}

/// Returns a burst of packets of interleaved flows. The last byte of each packet is its index.
fn numbered(packet: impl Fn(u16, &[u8]) -> Vec<u8>) -> Vec<Vec<u8>> {
    (0..BURST as u8).map(|number| packet(u16::from(number % FLOWS), &[number])).collect()
}

/// Groups test packets by flow, and returns the indices that each flow's packets carry, in order of
/// arrival.
fn order<'a>(packets: impl Iterator<Item = &'a Vec<u8>>) -> BTreeMap<FlowKey, Vec<u8>> {
    let mut flows: BTreeMap<FlowKey, Vec<u8>> = BTreeMap::new();
    for packet in packets {
        let numbers = flows.entry(FlowKey::parse(packet).unwrap()).or_default();
        numbers.extend(packet.last());
    }
    flows
}

#[test]
fn esp_is_handed_off_in_order_to_the_worker_of_its_spi() {
    let (mut first, mut second) = two_workers();
    let inner = numbered(|port, data| frame::udp_packet(second_client(), port, COMMON, 80, data));
    let sealed: Vec<Vec<u8>> = inner.iter().map(|packet| second.peer.seal(packet)).collect();
    assert!(first.inbound(&sealed).is_empty());
    assert_eq!(first.metric(Metric::HandedOff), BURST as u64);
    assert!(second.worker.has_work());
    second.poll();
    assert_eq!(second.metric(Metric::HandoffsReceived), BURST as u64);
    let delivered: Vec<Vec<u8>> =
        second.sent(Side::Inside).iter().map(|frame| packet_of(frame)).collect();
    assert_eq!(order(delivered.iter()), order(inner.iter()), "{:?}", second.drops());
}

#[test]
fn replies_are_handed_off_in_order_to_the_worker_of_their_sa() {
    let (mut first, mut second) = two_workers();
    let replies = numbered(|port, data| frame::udp_packet(COMMON, 80, second_client(), port, data));
    assert!(first.outbound(&replies).is_empty());
    second.poll();
    let sent = second.sent(Side::Outside);
    let opened: Vec<Vec<u8>> = sent.iter().map(|frame| second.peer.open(frame).unwrap()).collect();
    assert_eq!(opened[0], with_ttl_decremented(&replies[0]));
    assert_eq!(order(opened.iter()), order(replies.iter()));
}

#[test]
fn each_worker_processes_its_part_of_a_mixed_burst_in_order() {
    let (mut first, mut second) = two_workers();
    let host = |number: &[u8]| if number[0].is_multiple_of(3) { CLIENT } else { second_client() };
    let replies = numbered(|port, data| frame::udp_packet(COMMON, 80, host(data), port, data));
    let requests = numbered(|port, data| frame::udp_packet(host(data), port, COMMON, 80, data));
    for (number, (request, reply)) in requests.iter().zip(&replies).enumerate() {
        let peer = if number.is_multiple_of(3) { &mut first.peer } else { &mut second.peer };
        let sealed = peer.seal(request);
        first.receive(Side::Outside, &sealed);
        first.receive(Side::Inside, &from_target(reply));
    }
    for (bench, is_first) in [(&mut first, true), (&mut second, false)] {
        bench.poll();
        let own = |all: &[Vec<u8>]| -> Vec<Vec<u8>> {
            let own = all.iter().enumerate().filter(|(n, _)| n.is_multiple_of(3) == is_first);
            own.map(|(_, packet)| with_ttl_decremented(packet)).collect()
        };
        let delivered: Vec<_> = bench.sent(Side::Inside).iter().map(|it| packet_of(it)).collect();
        assert_eq!(delivered, own(&requests));
        let sent = bench.sent(Side::Outside);
        let opened: Vec<_> = sent.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
        assert_eq!(opened, own(&replies));
    }
}

#[test]
fn spd_lookup_is_repeated_after_handoff_to_another_worker_only_if_table_versions_differ() {
    let (mut first, mut second) = two_workers();
    let reply = [frame::udp_packet(COMMON, 80, second_client(), 5, b"hello")];
    // A controller never does this. The empty SPD reveals whether the second worker looks the
    // policy up.
    second.tables.spd.retain(|_| false);
    publish_to_both([&mut first, &mut second]);
    first.outbound(&reply);
    second.poll();
    assert_eq!(second.sent(Side::Outside).len(), 1);

    first.outbound(&reply);
    second.publish();
    first.tables.spd.retain(|_| false);
    first.add_policy(&parameters(1, Encapsulation::Esp), 1);
    first.outbound(&reply);
    second.poll();
    assert_eq!((second.sent(Side::Outside).len(), second.dropped(DropReason::NoPolicy)), (1, 1));
}

#[test]
fn ipv4_and_ipv6_replies_are_handed_off_together() {
    let pair = v6::parameters_v6(Encapsulation::Esp);
    let mut mesh = Handoff::mesh(2).into_iter().map(|handoff| Bench::bare(handoff, 64));
    let (mut owner, mut other) = (mesh.next().unwrap(), mesh.next().unwrap());
    owner.peer = Peer::new(&pair);
    owner.install(&pair);
    other.add_policy(&pair, 0);
    (owner.tables.v6, other.tables.v6) = (Some(v6::OWN), Some(v6::OWN));
    publish_to_both([&mut owner, &mut other]);
    // The packets handed off in two polls are processed as one burst.
    for port in [1, 2] {
        assert!(other.outbound(&[v6::reply_v6(port), reply(port)]).is_empty());
    }
    owner.poll();
    let sent = owner.sent(Side::Outside);
    let opened: Vec<_> = sent.iter().map(|frame| owner.peer.open(frame).unwrap()).collect();
    let over_v6 = [1, 2].map(|port| v6::after_a_hop(&v6::reply_v6(port)));
    assert_eq!(opened, [[1, 2].map(|port| with_ttl_decremented(&reply(port))), over_v6].concat());
}

#[test]
fn packet_handoff_between_workers_keeps_up_with_full_bursts_from_both_ports() {
    let (mut first, mut second) = two_workers();
    let request = frame::udp_packet(second_client(), 5, COMMON, 80, b"hello");
    let reply = from_target(&frame::udp_packet(COMMON, 80, second_client(), 5, b"hello"));
    // With this many polls, the handoff ring would overflow if each poll left a burst behind.
    let polls = 2 * HANDOFF_RING / BURST;
    for _ in 0..polls {
        for _ in 0..BURST {
            first.receive(Side::Outside, &second.peer.seal(&request));
            first.receive(Side::Inside, &reply);
        }
        first.poll();
        second.poll();
        let sent = [Side::Inside, Side::Outside].map(|side| second.sent(side).len());
        assert_eq!(sent, [BURST; 2], "{:?}", first.drops());
    }
}

#[test]
fn replies_use_the_receiving_workers_own_per_worker_sa_without_handoff() {
    let (mut first, mut second) = two_workers();
    // The policy names the SA of worker 1, but the SA of worker 0 protects the same traffic.
    let [own, others] = [0, 1]
        .map(|n| SaRef { worker: n, slot: parameters(n, Encapsulation::Esp).inbound_spi.into() });
    first.tables.siblings.insert([own, others]);
    first.publish();
    let packet = frame::udp_packet(COMMON, 80, second_client(), 5, b"hello");
    // This packet is split into two fragments.
    let long = frame::udp_packet(COMMON, 80, second_client(), 5, &[7; 1472]);
    let out = first.outbound(&[packet.clone(), long]);
    assert_eq!((out.len(), first.drops()), (3, BTreeMap::new()));
    let spi = parameters(0, Encapsulation::Esp).outbound_spi;
    assert!(out.iter().all(|frame| spi_of(frame) == spi.get()));
    second.poll();
    assert!(second.sent(Side::Outside).is_empty());
    assert_eq!(first.metric(Metric::HandedOff), 0);
    // The explanation of the flow also names the worker's own SA.
    let flow = FlowKey::parse(&packet).unwrap().reversed();
    first.command(WorkerCommand::explain(1, Flow::V4(flow)));
    first.poll();
    let reported = first.events().into_iter().find_map(|event| match event {
        WorkerEvent::Explained { explanation, .. } => explanation.sa,
        _ => None,
    });
    assert_eq!(reported, Some(own));
}

#[test]
fn packets_reach_the_sas_of_all_32_workers() {
    let mut benches: Vec<_> = Handoff::mesh(32).into_iter().map(|it| Bench::bare(it, 64)).collect();
    let mut sealed = Vec::new();
    let mut replies = Vec::new();
    for worker in 0..32 {
        let (pair, client) = (parameters(worker.into(), Encapsulation::Esp), [10, 77, worker, 1]);
        let bench = &mut benches[usize::from(worker)];
        bench.install(&pair);
        bench.tables.spd.retain(|_| false);
        bench.peer = Peer::new(&pair);
        sealed.push(bench.peer.seal(&frame::udp_packet(client.into(), 5, COMMON, 80, b"")));
        replies.push(frame::udp_packet(COMMON, 80, client.into(), 5, b""));
    }
    for bench in &mut benches {
        for worker in 0..32 {
            let pair = parameters(worker, Encapsulation::Esp);
            bench
                .tables
                .spd
                .insert(pair.selectors, SaRef { worker, slot: pair.inbound_spi.into() });
        }
        bench.publish();
    }
    sealed.iter().for_each(|frame| benches[31].receive(Side::Outside, frame));
    replies.iter().for_each(|reply| benches[31].receive(Side::Inside, &from_target(reply)));
    for (bench, reply) in benches.iter_mut().zip(&replies).rev() {
        bench.poll();
        assert_eq!(bench.sent(Side::Inside).len(), 1, "{:?}", bench.drops());
        let sent = bench.sent(Side::Outside);
        assert_eq!(bench.peer.open(&sent[0]).unwrap(), with_ttl_decremented(reply));
    }
}

#[test]
fn packet_handed_to_another_worker_is_not_handed_back() {
    let (mut first, mut second) = two_workers();
    // Worker 0's tables place pair 0 on worker 1, and worker 1's tables place it on worker 0.
    first.tables.spd.retain(|_| false);
    first.add_policy(&parameters(0, Encapsulation::Esp), 1);
    assert!(first.outbound(&[reply(1)]).is_empty());
    second.poll();
    assert_eq!(second.dropped(DropReason::NoSa), 1);
    assert_eq!(second.metric(Metric::HandedOff), 0);
}

#[test]
fn full_handoff_ring_drops_and_counts_packets() {
    let (mut first, mut second) = two_workers();
    let inner = frame::udp_packet(second_client(), 5, COMMON, 80, b"hello");
    for _ in 0..HANDOFF_RING / 64 {
        let sealed: Vec<Vec<u8>> = (0..64).map(|_| second.peer.seal(&inner)).collect();
        first.inbound(&sealed);
    }
    let one_more = second.peer.seal(&inner);
    first.inbound(&[one_more]);
    assert_eq!(first.dropped(DropReason::HandoffFull), 1);
}

#[test]
fn shared_interface_keeps_frames_for_a_late_worker_but_not_for_a_stuck_one() {
    let (mut first, mut second) = two_workers();
    first.tables.member.is_shared = [true; 2];
    publish_to_both([&mut first, &mut second]);
    let inner = frame::udp_packet(second_client(), 5, COMMON, 80, b"hello");
    let offer = |first: &mut Bench, second: &mut Bench| {
        for _ in 0..2 * HANDOFF_RING / BURST {
            (0..BURST).for_each(|_| first.receive(Side::Outside, &second.peer.seal(&inner)));
            first.poll();
        }
    };
    offer(&mut first, &mut second);
    let mut arrived = 0;
    for _ in 0..2 * HANDOFF_RING / BURST {
        second.poll();
        arrived += second.sent(Side::Inside).len();
        first.poll();
    }
    assert_eq!((arrived, first.drops()), (2 * HANDOFF_RING, BTreeMap::new()));

    offer(&mut first, &mut second);
    first.now = first.now.plus_ms(10);
    (0..2 * HANDOFF_RING / BURST).for_each(|_| _ = first.poll());
    assert_eq!(first.dropped(DropReason::HandoffFull), HANDOFF_RING as u64);
}

#[test]
fn four_workers_lose_no_packet_while_one_waits_2_ms_for_a_helper_at_its_full_rate() {
    /// The time between two bursts at 3.2 million packets per second, which is two polls.
    const BURST_US: usize = 20;
    for senders in [1, 3] {
        let mesh = Handoff::mesh_with_budget(4, crate::handoff_budget(3_200_000)).into_iter();
        let mut others: Vec<_> = mesh.map(|handoff| Bench::bare(handoff, 4096)).collect();
        let mut paused = others.remove(0);
        paused.install(&parameters(0, Encapsulation::Esp));
        let (bursts, mut arrived) = (2_000 / BURST_US, 0);
        for burst in 0..2 * bursts {
            let port = others[burst % senders].worker.port_mut(Side::Outside);
            for _ in 0..if burst < bursts { BURST } else { 0 } {
                assert!(port.deliver(&paused.peer.seal(&request(1))) && port.waiting() <= BURST);
            }
            for _ in 0..2 {
                others.iter_mut().for_each(|worker| _ = worker.poll());
                arrived += if burst < bursts { 0 } else { paused.inbound(&[]).len() };
            }
        }
        assert_eq!(arrived, bursts * BURST, "{:?}", others[0].drops());
    }
}

#[test]
fn ownership_lease_is_checked_again_after_a_packet_is_handed_to_another_worker() {
    let (mut first, mut second) = two_workers();
    let inner = frame::udp_packet(second_client(), 5, COMMON, 80, b"hello");
    let sealed = second.peer.seal(&inner);
    first.inbound(&[sealed]);
    first.outbound(&[frame::udp_packet(COMMON, 80, second_client(), 5, b"hello")]);
    second.lease.set(second.now);
    second.poll();
    assert!(Side::ALL.iter().all(|side| second.sent(*side).is_empty()));
    assert_eq!(second.dropped(DropReason::LeaseExpired), 2);
}

#[test]
fn esp_with_the_spi_of_a_nonexistent_worker_is_dropped_as_unknown_spi() {
    let mut handoffs = Handoff::mesh(3);
    let mut bench = Bench::bare(handoffs.remove(0), 64);
    let sealed = Peer::new(&parameters(3, Encapsulation::Esp)).seal(&request(1));
    bench.inbound(&[sealed]);
    assert_eq!(bench.dropped(DropReason::UnknownSpi), 1);
}
