//! Compares translated packets with packets that are built from scratch with the new address.

use super::*;
use crate::checksum::Sum;
use crate::field::u16_at;
use crate::frame;
use proptest::prelude::*;
use std::net::{Ipv4Addr, Ipv6Addr};

const GRE: u8 = 47;
/// The IP protocol numbers under test, each with the header offset of its checksum if that checksum
/// covers the pseudo-header.
const PROTOCOLS: [(u8, Option<usize>); 5] =
    [(6, Some(16)), (17, Some(6)), (33, Some(6)), (136, Some(6)), (GRE, None)];

type Ends = (IpAddr, IpAddr);

/// Returns a proptest strategy that generates three different IP addresses of the same IP version.
fn addresses() -> impl Strategy<Value = [IpAddr; 3]> {
    let v4 = any::<[u32; 3]>().prop_map(|all| all.map(|it| IpAddr::V4(Ipv4Addr::from_bits(it))));
    let v6 = any::<[u128; 3]>().prop_map(|all| all.map(|it| IpAddr::V6(Ipv6Addr::from_bits(it))));
    prop_oneof![v4, v6].prop_filter("different", |[a, b, c]| a != b && b != c && a != c)
}

fn data() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 32..60)
}

fn only(old: IpAddr, new: IpAddr) -> impl Fn(IpAddr) -> Option<IpAddr> {
    move |address| (address == old).then_some(new)
}

/// Returns the IP payload `data` with its checksum, at offset `at`, computed from scratch.
fn checksummed(ends: Ends, protocol: u8, at: Option<usize>, data: &[u8]) -> Vec<u8> {
    let mut data = data.to_vec();
    let Some(at) = at else { return data };
    put(&mut data, at, &[0, 0]);
    let len = data.len() as u16;
    let start = match ends {
        _ if protocol == ipv4::PROTOCOL_ICMP => Sum::new(),
        (IpAddr::V4(a), IpAddr::V4(b)) => Sum::new().with_pseudo_header(a, b, protocol, len),
        (IpAddr::V6(a), IpAddr::V6(b)) => {
            Sum::new().with_pseudo_header_v6(a, b, protocol, len.into())
        }
        _ => panic!("the IP versions differ"),
    };
    let sum = match start.with(&data).finish() {
        0 if matches!(protocol, 17 | 136) => u16::MAX,
        sum => sum,
    };
    put(&mut data, at, &sum.to_be_bytes());
    data
}

/// Builds an IP test packet or, with an offset, a fragment. An IPv6 fragment also has Hop-by-Hop
/// Options.
fn packet(ends: Ends, protocol: u8, offset: Option<u16>, payload: &[u8]) -> Vec<u8> {
    match (ends, offset) {
        ((IpAddr::V4(a), IpAddr::V4(b)), _) => {
            let mut packet = frame::ipv4_packet(&ipv4::Repr::new(a, b, protocol, 0), payload);
            put(&mut packet, 6, &offset.map_or(0, |it| 0x2000 | (it / 8)).to_be_bytes());
            put(&mut packet, 10, &[0, 0]);
            let sum = checksum::checksum(&packet[..20]);
            put(&mut packet, 10, &sum.to_be_bytes());
            packet
        }
        ((IpAddr::V6(a), IpAddr::V6(b)), None) => {
            frame::ipv6_packet(&ipv6::Repr::new(a, b, protocol, 0), payload)
        }
        ((IpAddr::V6(a), IpAddr::V6(b)), Some(offset)) => {
            let [high, low] = (offset | 1).to_be_bytes();
            let headers = [44, 0, 1, 4, 0, 0, 0, 0, protocol, 0, high, low, 0, 0, 0, 7];
            frame::ipv6_packet(&ipv6::Repr::new(a, b, 0, 0), &[&headers[..], payload].concat())
        }
        _ => panic!("the IP versions differ"),
    }
}

/// Builds an ICMP echo request or Destination Unreachable error around `body`.
fn icmp(ends: Ends, is_error: bool, body: &[u8]) -> Vec<u8> {
    let (protocol, error, echo) = if ends.0.is_ipv6() { (58, 1, 128) } else { (1, 3, 8) };
    let header = [if is_error { error } else { echo }, 0, 0, 0, 0, 0, 0, 0];
    let message = checksummed(ends, protocol, Some(2), &[&header[..], body].concat());
    packet(ends, protocol, None, &message)
}

proptest! {
    #[test]
    fn translated_packets_and_fragments_equal_those_built_with_the_new_address(
        [old, new, other] in addresses(), data in data(),
    ) {
        for (protocol, at) in PROTOCOLS {
            let parts = [(None, 0..data.len()), (Some(0), 0..24), (Some(24), 24..data.len())];
            // The first of these fragments ends before the TCP checksum.
            for (offset, part) in parts.into_iter().chain([(Some(0), 0..8), (Some(8), 8..24)]) {
                let build = |ends| {
                    let whole = checksummed(ends, protocol, at, &data);
                    let padding = vec![0x55; 12];
                    [packet(ends, protocol, offset, &whole[part.clone()]), padding].concat()
                };
                let mut from = build((old, other));
                prop_assert!(!change_address(&mut from, End::Destination, only(old, new)));
                prop_assert!(change_address(&mut from, End::Source, only(old, new)));
                prop_assert_eq!(from, build((new, other)));
                let mut to = build((other, old));
                prop_assert!(change_address(&mut to, End::Destination, only(old, new)));
                prop_assert_eq!(to, build((other, new)));
            }
        }
    }

    #[test]
    fn nat_leaves_the_payload_of_an_icmp_echo_request_unchanged([old, new, other] in addresses()) {
        let body = packet((other, old), GRE, None, &[]);
        let mut echo = icmp((old, other), false, &body);
        prop_assert!(change_address(&mut echo, End::Source, only(old, new)));
        prop_assert_eq!(echo, icmp((new, other), false, &body));
    }

    #[test]
    fn translated_icmp_error_equals_an_error_about_the_translated_packet(
        [old, new, other] in addresses(), data in data(), missing in prop::sample::select(vec![0, 5, 24]),
        is_fragment: bool,
    ) {
        for (protocol, at) in PROTOCOLS {
            let quote = |ends| {
                let whole = checksummed(ends, protocol, at, &data[..32]);
                let packet = packet(ends, protocol, is_fragment.then_some(0), &whole);
                packet[..packet.len() - missing].to_vec()
            };
            let from_host = |host| icmp((host, other), true, &quote((other, host)));
            let from_router = |host| icmp((other, other), true, &quote((other, host)));
            let to_host = |host| icmp((other, host), true, &quote((host, other)));
            for (end, mut error, expected) in [
                (End::Source, from_host(old), from_host(new)),
                (End::Source, from_router(old), from_router(new)),
                (End::Destination, to_host(old), to_host(new)),
            ] {
                prop_assert!(change_address(&mut error, end, only(old, new)));
                prop_assert_eq!(error, expected);
            }
        }
    }

    #[test]
    fn address_translation_does_not_panic_on_damaged_packets(
        [old, new, other] in addresses(), damage in prop::collection::vec((0..140_usize, any::<u8>()), 0..6),
        len in 0..200_usize,
    ) {
        let mut error = icmp((old, other), true, &packet((other, old), 6, Some(0), &[0; 24]));
        for (at, byte) in damage {
            put(&mut error, at, &[byte]);
        }
        error.truncate(len);
        change_address(&mut error, End::Source, |_| Some(new));
        change_address(&mut error, End::Destination, |_| Some(new));
    }
}

#[test]
fn absent_udp_checksum_stays_absent_and_a_present_one_never_becomes_zero() {
    let [old, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
    let datagram = [0, 1, 0, 2, 0, 8, 0, 0];
    let present =
        packet((old, other), 17, None, &checksummed((old, other), 17, Some(6), &datagram));
    // Adding the checksum to the address makes the computed checksum zero.
    let [high, low] = (u16_at(&present, 26) + 1).to_be_bytes();
    let new = IpAddr::from([10, 0, high, low]);
    for (mut packet, expected) in
        [(packet((old, other), 17, None, &datagram), 0), (present, 0xffff)]
    {
        assert!(change_address(&mut packet, End::Source, only(old, new)));
        assert_eq!(u16_at(&packet, 26), expected);
    }
}

#[test]
fn nat_to_an_address_of_the_other_ip_version_leaves_the_packet_unchanged() {
    let address = IpAddr::from([10, 0, 0, 1]);
    let original = packet((address, address), GRE, None, &[1; 30]);
    let mut copy = original.clone();
    assert!(!change_address(&mut copy, End::Source, |_| Some(Ipv6Addr::LOCALHOST.into())));
    assert_eq!(copy, original);
}
