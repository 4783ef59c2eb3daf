//! Tests of `deny`, `established` and source ports in access rules.

use super::access_rules::{allow, forwarded, with_separate_integrity};
use super::bench::*;
use super::ipv6::{self as v6, OWN};
use crate::{DropReason, MappedPort, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{
    AccessRule, AddressRange, Encapsulation, PacketFilter, ServiceId, TrafficSelector,
};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_FIN, FLAG_RST, FLAG_SYN};
use holdfast_packet::{Flow, FlowKey, frame, icmp, ipv4, ipv6};
use std::net::IpAddr;

/// Returns a rule that allows one protocol to `host`.
fn to(host: impl Into<IpAddr>, protocol: u8) -> PacketFilter {
    let any = TrafficSelector::any_of(AddressRange::only(host.into()));
    PacketFilter::allowing(TrafficSelector { protocol, ..any })
}

fn established(host: impl Into<IpAddr>) -> AccessRule {
    PacketFilter { established: true, ..to(host, PROTOCOL_TCP) }.into()
}

fn deny_port(protocol: u8, port: u16) -> AccessRule {
    let destination = TrafficSelector { ports: (port, port), ..to(COMMON, protocol).destination };
    PacketFilter { denies: true, ..PacketFilter::allowing(destination) }.into()
}

/// Returns a TCP segment from port 443 to port 22 with 100 bytes of data.
fn segment(source: impl Into<IpAddr>, flags: u8) -> Vec<u8> {
    let mut tcp = vec![1, 187, 0, 22, 0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 1, 0, 0, 0, 0, 0];
    tcp.resize(120, 5);
    match source.into() {
        IpAddr::V4(from) => {
            frame::ipv4_packet(&ipv4::Repr::new(from, COMMON, PROTOCOL_TCP, 0), &tcp)
        }
        IpAddr::V6(from) => {
            frame::ipv6_packet(&ipv6::Repr::new(from, OWN.service, PROTOCOL_TCP, 0), &tcp)
        }
    }
}

fn datagram(from: u16, to: u16) -> Vec<u8> {
    frame::udp_packet(CLIENT, from, COMMON, to, b"hello")
}

#[test]
fn first_matching_access_rule_decides() {
    let mut bench = Bench::new();
    let (all, deny) = (to(COMMON, 0).into(), deny_port(PROTOCOL_UDP, 22));
    let [service, no_service] =
        [AccessRule::Service, AccessRule::DenyService].map(|rule| rule(ServiceId::DEFAULT));
    let lists: [(&[AccessRule], _); 6] = [
        (&[all, deny], [1, 1]),
        (&[deny, all], [0, 1]),
        (&[deny, service], [0, 1]),
        (&[service, deny], [1, 1]),
        (&[no_service, all], [0, 0]),
        (&[deny], [0, 0]),
    ];
    for (rules, expected) in lists {
        allow(&mut bench, rules);
        let reaches = [22, 80].map(|port| forwarded(&mut bench, &[datagram(1, port)]));
        assert_eq!(reaches, expected, "{rules:?}");
    }
}

#[test]
fn established_passes_ack_and_rst_but_no_syn_of_the_same_flow() {
    let tunnel = || parameters(0, Encapsulation::Esp);
    let kinds = [
        (Bench::new(), IpAddr::from(CLIENT)),
        (Bench::with_sas(&with_separate_integrity(tunnel())), CLIENT.into()),
        (Bench::with_sas(&transport(0, Encapsulation::Esp, PEER)), PEER.into()),
        (v6::bench(), v6::CLIENT.into()),
    ];
    for (mut bench, source) in kinds {
        allow(&mut bench, &[established(COMMON), established(OWN.service)]);
        let flags = [FLAG_SYN | FLAG_ACK, FLAG_ACK, FLAG_SYN, FLAG_ACK, FLAG_FIN, 0, FLAG_RST];
        let burst = flags.map(|flags| segment(source, flags));
        assert_eq!(forwarded(&mut bench, &burst), 4, "{source}");
        let alone = burst.map(|packet| forwarded(&mut bench, &[packet]));
        assert_eq!(alone, [1, 1, 0, 1, 0, 0, 1], "{source}");
    }
}

#[test]
fn verdict_for_one_source_port_is_not_reused_for_another() {
    let from_53 = PacketFilter { source_ports: (53, 53), ..to(COMMON, PROTOCOL_UDP) };
    let all_but_54 = PacketFilter { denies: true, source_ports: (54, 54), ..from_53 };
    for rules in [vec![from_53.into()], vec![all_but_54.into(), to(COMMON, 0).into()]] {
        let mut bench = Bench::new();
        allow(&mut bench, &rules);
        let reaches = [53, 54, 53, 54].map(|from| forwarded(&mut bench, &[datagram(from, 80)]));
        assert_eq!(reaches, [1, 0, 1, 0], "{rules:?}");
    }
}

#[test]
fn fragments_follow_the_tcp_flags_of_their_first_fragment() {
    for (flags, expected) in [(FLAG_ACK, 3), (FLAG_SYN, 0)] {
        for order in permutations(&cut(&segment(CLIENT, flags), 68)) {
            let mut bench = Bench::new();
            allow(&mut bench, &[established(COMMON)]);
            assert_eq!(forwarded(&mut bench, &order), expected);
        }
    }
}

#[test]
fn tiny_and_overlapping_fragments_hide_neither_flags_nor_ports() {
    let fragment = |flags, bytes: std::ops::Range<usize>| {
        let header = ipv4::Repr::new(CLIENT, COMMON, PROTOCOL_TCP, 0);
        let place = 0x2000 | (bytes.start / 8) as u16;
        let mut packet = frame::ipv4_packet(&header, &segment(CLIENT, flags)[20..][bytes]);
        packet[6..8].copy_from_slice(&place.to_be_bytes());
        packet[10..12].fill(0);
        let checksum = holdfast_packet::checksum::checksum(&packet[..20]);
        packet[10..12].copy_from_slice(&checksum.to_be_bytes());
        packet
    };
    let mut bench = Bench::new();
    allow(&mut bench, &[established(COMMON), deny_port(PROTOCOL_TCP, 22), to(COMMON, 0).into()]);
    let over_the_flags = || fragment(FLAG_SYN, 8..24);
    let tiny = [fragment(FLAG_SYN, 0..2), fragment(FLAG_SYN, 0..8), over_the_flags()];
    assert_eq!(forwarded(&mut bench, &tiny), 0);
    let burst = [fragment(FLAG_ACK, 0..24), over_the_flags(), fragment(FLAG_ACK, 24..48)];
    assert_eq!(forwarded(&mut bench, &burst), 2);
    assert_eq!(bench.drops(), [(DropReason::AccessDenied, 4)].into());
}

#[test]
fn icmp_errors_pass_for_flows_whose_replies_the_rules_allow() {
    let mut bench = Bench::new();
    let from_53 = PacketFilter { source_ports: (53, 53), ..to(COMMON, PROTOCOL_UDP) };
    allow(&mut bench, &[deny_port(PROTOCOL_TCP, 22), established(COMMON), from_53.into()]);
    let quotes = [(PROTOCOL_TCP, 99), (PROTOCOL_TCP, 22), (PROTOCOL_UDP, 53), (PROTOCOL_UDP, 54)];
    let reaches = quotes.map(|(protocol, port)| {
        let header = ipv4::Repr::new(COMMON, CLIENT, protocol, 0);
        let packet = frame::ipv4_packet(&header, &[0, port, 0, port, 0, 0, 0, 0]);
        let error = icmp::Repr::FragmentationNeeded { mtu: 1_300, packet: &packet };
        forwarded(&mut bench, &[frame::icmp_packet(CLIENT, COMMON, &error)])
    });
    assert_eq!(reaches, [1, 0, 1, 0]);
}

#[test]
fn denied_service_port_is_not_reached_through_the_port_of_its_targets() {
    let mut bench = Bench::new();
    bench.tables.mapped_ports = [MappedPort { service: None, port: 80, served: 8080 }].into();
    allow(&mut bench, &[deny_port(PROTOCOL_UDP, 80), to(COMMON, 0).into()]);
    let reaches = [80, 8080, 81].map(|port| forwarded(&mut bench, &[datagram(1, port)]));
    assert_eq!(reaches, [0, 0, 1]);
}

#[test]
fn explain_names_the_rule_that_denies_a_flow_or_allows_only_its_replies() {
    let mut bench = Bench::new();
    let rules = [deny_port(PROTOCOL_TCP, 22), established(COMMON)];
    allow(&mut bench, &rules);
    for (dst_port, rule) in [22, 23].into_iter().zip(rules) {
        let flow =
            FlowKey { src: CLIENT, dst: COMMON, protocol: PROTOCOL_TCP, src_port: 1, dst_port };
        bench.command(WorkerCommand::explain(5, Flow::V4(flow)));
        bench.poll();
        let Some(WorkerEvent::Explained { explanation, .. }) = bench.events().pop() else {
            panic!()
        };
        assert_eq!(explanation.rule, Some(rule));
        assert_eq!(explanation.to_target, Err(DropReason::AccessDenied));
    }
}
