//! Tests of ESP in UDP (RFC 3948) on a configured NAT-T port, including unusual datagrams.

use super::bench::*;
use crate::control::lease::LeaseState;
use crate::nodes::classify::{FromOutside, esp_in_udp, fast_path_to_common, from_outside};
use crate::{DropReason, WorkerEvent};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{Side, checksum, esp, frame, ipv4, udp};
use proptest::prelude::*;

const CHOSEN: u16 = 4501;

/// Returns a test worker whose NAT-T port is 4501.
fn bench() -> Bench {
    let encapsulation = Encapsulation::Udp { local_port: CHOSEN, remote_port: 31_000 };
    let mut bench = Bench::with_encapsulation(encapsulation);
    bench.tables.nat_traversal_port = CHOSEN;
    bench.publish();
    bench
}

#[test]
fn esp_passes_in_both_directions_on_a_custom_nat_t_port() {
    let mut bench = bench();
    let sealed = bench.peer.seal(&request(4000));
    let out = bench.inbound(&[sealed]);
    assert_eq!(out.len(), 1, "{:?}", bench.drops());
    assert_eq!(packet_of(&out[0]), with_ttl_decremented(&request(4000)));
    let out = bench.outbound(&[reply(4000)]);
    assert_eq!(bench.peer.open(&out[0]), Ok(with_ttl_decremented(&reply(4000))));
}

#[test]
fn custom_nat_t_port_accepts_keepalives_and_ike_and_port_4500_is_closed() {
    let mut bench = bench();
    let receive = |bench: &mut Bench, port, payload: &[u8]| {
        let packet = frame::udp_packet(PEER, 31_000, COMMON, port, payload);
        bench.receive(Side::Outside, &from_peer(&packet));
        bench.poll();
    };
    receive(&mut bench, CHOSEN, &[0xff]);
    assert_eq!(bench.dropped(DropReason::KeepAlive), 1);
    let marked = frame::with_non_esp_marker(&[9; 60]);
    receive(&mut bench, CHOSEN, &marked);
    assert!(matches!(bench.events()[..], [WorkerEvent::Punt { side: Side::Outside, .. }]));
    receive(&mut bench, 4500, &marked);
    assert_eq!(bench.dropped(DropReason::UdpPort), 1);
    assert!(bench.events().is_empty());
}

#[test]
fn esp_in_udp_is_accepted_with_trailing_bytes_after_the_datagram() {
    let mut bench = bench();
    let sealed = bench.peer.seal(&request(4000));
    let mut packet = packet_of(&sealed);
    packet.extend([7; 5]);
    let len = packet.len() as u16;
    packet[2..4].copy_from_slice(&len.to_be_bytes());
    packet[10..12].fill(0);
    let sum = checksum::checksum(&packet[..ipv4::HEADER_LEN]);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    let out = bench.inbound(&[from_peer(&packet)]);
    assert_eq!(out.len(), 1, "{:?}", bench.drops());
}

proptest! {
    #[test]
    fn fast_path_classifies_esp_in_udp_like_the_slow_path(
        port in prop::sample::select(vec![500, CHOSEN, CHOSEN, 4500]),
        spi in prop::sample::select(vec![0, 1, 0xc0de_0001_u32]),
        behind in 0..12_usize,
        longer in prop::sample::select(vec![-9, -1, 0, 0, 0, 1_i16]),
        checksum: u16,
    ) {
        let tables = bench().tables;
        let payload = [&spi.to_be_bytes()[..], &vec![0xff; behind]].concat();
        let ports = udp::Repr { source_port: 31_000, destination_port: port };
        let mut header = ports.bytes_without_checksum(payload.len());
        let len = u16::from_be_bytes([header[4], header[5]]).wrapping_add_signed(longer);
        header[4..6].copy_from_slice(&len.to_be_bytes());
        header[6..].copy_from_slice(&checksum.to_be_bytes());
        let ip = ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_UDP, 0);
        let frame = from_peer(&frame::ipv4_packet(&ip, &[&header, &payload[..]].concat()));
        let stepwise = from_outside(&frame, &tables, LeaseState::Valid);
        let own = tables.outside_mac.into();
        let packet = fast_path_to_common(&frame, own, &tables, LeaseState::Valid).unwrap();
        let at_once = esp_in_udp(&frame, &packet, CHOSEN);
        let is_fast_path = port == CHOSEN && spi != 0 && longer == 0 && payload.len() >= esp::HEADER_LEN;
        prop_assert_eq!(at_once.is_some(), is_fast_path);
        if let Some((spi, at)) = at_once {
            prop_assert_eq!(stepwise, FromOutside::Esp(spi, at));
        }
        prop_assert_eq!(fast_path_to_common(&frame, own, &tables, LeaseState::None), None);
    }
}
