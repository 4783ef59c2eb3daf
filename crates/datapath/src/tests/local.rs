//! Tests of packets that the worker handles itself: ARP, ICMP echo and NAT keepalives.

use super::bench::*;
use crate::{DropReason, Metric, WorkerEvent};
use holdfast_packet::{MacAddr, Side, arp, ethernet, frame, icmp, ipv4};
use std::net::Ipv4Addr;

fn ask(bench: &mut Bench, side: Side, question: arp::Repr) -> Vec<Vec<u8>> {
    bench.receive(side, &question.frame(MacAddr::BROADCAST));
    bench.poll();
    bench.sent(side)
}

#[test]
fn arp_is_answered_for_the_cluster_vip_outside_and_the_inside_address_inside() {
    let mut bench = Bench::new();
    for (side, address, mac) in
        [(Side::Outside, COMMON, OUTSIDE_MAC), (Side::Inside, INSIDE, INSIDE_MAC)]
    {
        let question = arp::Repr::request(PEER_MAC, PEER, address);
        let answers = ask(&mut bench, side, question);
        let link = ethernet::View::parse(&answers[0]).unwrap();
        assert_eq!((link.destination(), link.source()), (PEER_MAC, mac));
        assert_eq!(arp::Repr::parse(link.payload()), Ok(question.reply(mac)));
        assert!(matches!(bench.events()[..], [WorkerEvent::Punt { .. }]), "to learn the asker");
    }
    assert_eq!(bench.metric(Metric::ArpAnswered), 2);
}

#[test]
fn arp_requests_for_other_hosts_and_gratuitous_arp_are_not_answered() {
    let mut bench = Bench::new();
    let other = Ipv4Addr::new(198, 51, 100, 77);
    assert!(ask(&mut bench, Side::Outside, arp::Repr::request(PEER_MAC, PEER, other)).is_empty());
    assert!(ask(&mut bench, Side::Outside, arp::Repr::request(PEER_MAC, PEER, INSIDE)).is_empty());
    assert!(bench.events().is_empty());
    assert!(ask(&mut bench, Side::Outside, arp::Repr::announcement(PEER_MAC, COMMON)).is_empty());
    assert!(
        matches!(bench.events()[..], [WorkerEvent::Punt { .. }]),
        "another host claims our address"
    );
}

#[test]
fn arp_probe_for_the_cluster_vip_is_answered_but_not_passed_to_the_controller() {
    let mut bench = Bench::new();
    assert_eq!(ask(&mut bench, Side::Outside, arp::Repr::probe(PEER_MAC, COMMON)).len(), 1);
    assert!(bench.events().is_empty());
    assert!(bench.drops().is_empty());
}

#[test]
fn icmp_echo_is_answered_for_the_cluster_vip_and_the_inside_address() {
    let mut bench = Bench::new();
    for (side, address, own) in
        [(Side::Outside, COMMON, OUTSIDE_MAC), (Side::Inside, INSIDE, INSIDE_MAC)]
    {
        let echo = icmp::Repr::EchoRequest { identifier: 7, sequence: 9, data: b"ping" };
        let packet = frame::icmp_packet(PEER, address, &echo);
        bench.receive(side, &frame::ethernet_frame(own, PEER_MAC, &packet));
        bench.poll();
        let sent = bench.sent(side);
        assert_eq!(destination(&sent[0]), PEER_MAC);
        let answer = packet_of(&sent[0]);
        let answer = ipv4::View::parse(&answer).unwrap();
        assert_eq!((answer.source(), answer.destination()), (address, PEER));
        let reply = icmp::Repr::EchoReply { identifier: 7, sequence: 9, data: b"ping" };
        assert_eq!(icmp::Repr::parse(answer.payload()), Ok(reply));
    }
    assert_eq!(bench.metric(Metric::EchoAnswered), 2);
}

#[test]
fn icmp_echo_through_the_tunnel_is_forwarded_to_a_target() {
    let mut bench = Bench::new();
    let echo = icmp::Repr::EchoRequest { identifier: 7, sequence: 9, data: b"ping" };
    let sealed = bench.peer.seal(&frame::icmp_packet(CLIENT, COMMON, &echo));
    assert_eq!(bench.inbound(&[sealed]).len(), 1);
    assert_eq!(bench.metric(Metric::EchoAnswered), 0);
}

#[test]
fn nat_keepalives_are_dropped_without_an_event() {
    let mut bench = Bench::new();
    let packet = frame::udp_packet(PEER, 31_000, COMMON, 4500, &[0xff]);
    bench.receive(Side::Outside, &from_peer(&packet));
    bench.poll();
    assert_eq!(bench.dropped(DropReason::KeepAlive), 1);
    assert!(bench.events().is_empty());
}
