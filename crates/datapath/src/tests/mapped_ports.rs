//! Tests of port mapping, where peers reach a service on a different port than the targets listen
//! on.

use super::bench::*;
use super::ipv6 as v6;
use crate::MappedPort;
use holdfast_packet::{frame, ipv4, udp};

const MAPPED: MappedPort = MappedPort { service: None, port: 443, served: 8443 };

#[test]
fn mapped_port_is_translated_in_both_directions() {
    for service in [None, Some(COMMON.into())] {
        let mut bench = Bench::new();
        bench.tables.mapped_ports = [MappedPort { service, ..MAPPED }].into();
        bench.publish();
        let packets = [443, 80, 443].map(|port| frame::udp_packet(CLIENT, 7, COMMON, port, b"ask"));
        let sealed: Vec<_> = packets.iter().map(|packet| bench.peer.seal(packet)).collect();
        let sent = bench.inbound(&sealed);
        let ports = sent.iter().map(|frame| {
            let packet = ipv4::View::parse(&frame[14..]).unwrap();
            let datagram = udp::View::parse(packet.payload()).unwrap();
            assert!(datagram.checksum_is_valid(packet.source(), packet.destination()));
            datagram.destination_port()
        });
        assert_eq!(ports.collect::<Vec<_>>(), [8443, 80, 8443]);
        let answer = |port| frame::udp_packet(COMMON, port, CLIENT, 7, b"answer");
        let left = bench.outbound(&[answer(8443), answer(80)]);
        let opened: Vec<_> = left.iter().map(|it| bench.peer.open(it).unwrap()).collect();
        assert_eq!(opened, [443, 80].map(|port| with_ttl_decremented(&answer(port))));
    }
}

#[test]
fn port_mapping_does_not_apply_to_other_services() {
    let mut bench = v6::full_tunnel_bench();
    bench.tables.mapped_ports = [MappedPort { service: Some(COMMON.into()), ..MAPPED }].into();
    bench.publish();
    let packet = frame::udp_packet_v6(v6::CLIENT, 7, v6::OWN.service, 443, b"ask");
    let sealed = bench.peer.seal(&packet);
    let sent = bench.inbound(&[sealed]);
    assert_eq!(sent[0][14 + 40..][2..4], 443_u16.to_be_bytes());
}
