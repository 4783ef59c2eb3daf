use super::*;
use crate::{MacAddr, frame, ipv4, tcp};
use proptest::prelude::*;
use std::net::{Ipv4Addr, Ipv6Addr};

const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

fn split(offload: Offload, packet: &[u8]) -> Vec<Vec<u8>> {
    let frame = frame::ethernet_frame(MacAddr::ZERO, MacAddr::ZERO, packet);
    let write = |rest: Merged| {
        let mut to = vec![0; rest.next_len()];
        rest.write_next(&frame, &mut to);
        to.split_off(ethernet::HEADER_LEN)
    };
    std::iter::successors(Merged::parse(offload, &frame), Merged::advanced).map(write).collect()
}

fn packet(identification: u16, protocol: u8, payload: &[u8]) -> Vec<u8> {
    frame::ipv4_packet(
        &ipv4::Repr { identification, ..ipv4::Repr::new(HOST, HOST, protocol, 0) },
        payload,
    )
}

/// Builds a TCP segment whose payload bytes are their own sequence numbers.
fn segment(identification: u16, data: std::ops::Range<u8>, flags: u8) -> Vec<u8> {
    let mut bytes =
        vec![0, 1, 0, 2, 0, 0, 0, data.start, 0, 0, 0, 9, 0x50, flags, 1, 0, 0, 0, 0, 0];
    bytes.extend(data);
    let sum = crate::checksum::Sum::new().with_pseudo_header(HOST, HOST, 6, bytes.len() as u16);
    let sum = sum.with(&bytes).finish();
    put(&mut bytes, TCP_CHECKSUM_AT, sum);
    packet(identification, ipv4::PROTOCOL_TCP, &bytes)
}

#[test]
fn merged_tcp_packet_is_split_into_segments() {
    let (cwr, last) = (0x80, PSH | tcp::FLAG_FIN);
    let whole = segment(7, 0..250, cwr | last);
    let parts = [segment(7, 0..101, cwr), segment(8, 101..202, 0), segment(9, 202..250, last)];
    let offload = Offload { kind: GSO_TCP_V4, segment_size: 101, checksum: None };
    assert_eq!(split(offload, &whole), parts);
}

#[test]
fn merged_udp_packet_is_split_into_datagrams() {
    let datagram =
        |data: &[u8]| frame::udp_packet_v6(Ipv6Addr::LOCALHOST, 1, Ipv6Addr::LOCALHOST, 2, data);
    let offload = Offload { kind: GSO_UDP, segment_size: 3, checksum: Some((54, 6)) };
    assert_eq!(split(offload, &datagram(b"onetwo")), [datagram(b"one"), datagram(b"two")]);
}

#[test]
fn only_esp_over_ipv4_at_the_own_port_is_split_without_checksums() {
    let data = b"SPI one.\0\0\0\0IKE.SPI 3";
    let v4 = frame::udp_packet(HOST, 9, HOST, 4_500, data);
    let v6 = frame::udp_packet_v6(Ipv6Addr::LOCALHOST, 9, Ipv6Addr::LOCALHOST, 4_500, data);
    let offload = Offload { kind: GSO_UDP, segment_size: 8, checksum: None };
    for (packet, omitted) in [(v4, [true, false, true]), (v6, [false; 3])] {
        let frame = frame::ethernet_frame(MacAddr::ZERO, MacAddr::ZERO, &packet);
        let checksum_at = packet.len() - data.len() - 2;
        let mut next = Merged::parse(offload, &frame).map(Merged::for_esp_port);
        for (mut expected, is_omitted) in split(offload, &packet).into_iter().zip(omitted) {
            assert_ne!(expected[checksum_at..][..2], [0, 0]);
            if is_omitted {
                expected[checksum_at..][..2].fill(0);
            }
            let rest = next.unwrap();
            let mut written = vec![0; rest.next_len()];
            rest.write_next(&frame, &mut written);
            assert_eq!(written[ethernet::HEADER_LEN..], expected);
            next = rest.advanced();
        }
    }
}

/// Builds ESP in UDP over IPv4 as the workers send it: without a checksum, and with DF.
fn esp(spi: u8, len: usize) -> Vec<u8> {
    let ports = crate::udp::Repr { source_port: 4_500, destination_port: 9 };
    let payload = [&ports.bytes_without_checksum(len)[..], &vec![spi; len]].concat();
    let ip = ipv4::Repr::new(HOST, HOST, ipv4::PROTOCOL_UDP, 0);
    frame::ipv4_packet(&ipv4::Repr { dont_fragment: true, ..ip }, &payload)
}

fn joined_count(packets: &[Vec<u8>]) -> Option<usize> {
    EspRun::of(packets.iter().map(Vec::as_slice)).map(|run| run.count())
}

#[test]
fn joined_esp_is_split_into_the_same_datagrams() {
    let host = Ipv6Addr::LOCALHOST;
    let mut packets = [&b"SPI one."[..], b"SPI two.", b"SPI 3"]
        .map(|data| frame::udp_packet_v6(host, 4_500, host, 9, data));
    let run = EspRun::of(packets.iter().map(Vec::as_slice)).unwrap();
    let headers = run.headers(&[]);
    let (virtio, front) = headers.split_first_chunk().unwrap();
    let payloads = packets.iter().flat_map(|it| &it[run.headers_len()..]);
    let joined: Vec<u8> = front.iter().chain(payloads).copied().collect();
    assert_eq!(split(Offload::parse(virtio), &joined), packets);
    *packets[2].last_mut().unwrap() ^= 1;
    assert_eq!(joined_count(&packets), Some(2), "a damaged datagram goes alone");
}

#[test]
fn esp_is_joined_only_while_splitting_restores_it() {
    assert_eq!(joined_count(&[esp(1, 40), esp(1, 40), esp(1, 20), esp(1, 20)]), Some(3));
    assert_eq!(joined_count(&[esp(1, 40), esp(1, 40), esp(1, 44)]), Some(2));
    assert_eq!(joined_count(&[esp(1, 40), esp(2, 40)]), None, "another SA");
    assert_eq!(joined_count(&[esp(0, 40), esp(0, 40)]), None, "IKE");
    assert_eq!(joined_count(&vec![esp(1, 40); 70]), Some(64));
    assert_eq!(joined_count(&vec![esp(1, 1_400); 64]), Some(46));
    // These are the ECN mark, the TTL, the destination and its port.
    for at in [1, 8, 19, 23] {
        let mut other = esp(1, 40);
        other[at] ^= 1;
        set_length(&mut other[..ipv4::HEADER_LEN], 68);
        assert_eq!(joined_count(&[esp(1, 40), other]), None, "byte {at}");
    }
    let mut fragmentable = esp(1, 40);
    ipv4::allow_fragmentation(&mut fragmentable);
    assert_eq!(joined_count(&vec![fragmentable; 2]), None);
}

#[test]
fn sctp_checksum_is_crc32c() {
    assert_eq!(crc32c(b"123456789"), 0xe306_9283);
}

proptest! {
    #[test]
    fn contradictory_offloads_and_headers_cause_no_panic(
        kind in 1..6_u8,
        segment_size in 0..60_usize,
        checksum in proptest::option::of((0..120_usize, 0..20_usize)),
        (at, byte) in (0..40_usize, any::<u8>()),
    ) {
        let (offload, mut packet) = (Offload { kind, segment_size, checksum }, segment(0, 0..50, 0));
        packet[at] = byte;
        prop_assert!(split(offload, &packet).iter().all(|part| part.len() <= packet.len()));
        offload.finish_checksum(&mut packet);
    }
}
