//! Builds packets whose headers are damaged but whose lengths and checksums are right, because the
//! first check would otherwise drop nearly all of them. The addresses are those of the simulator.

use crate::input::Input;
use holdfast_packet::checksum::{Sum, checksum};
use holdfast_packet::{MacAddr, arp, frame, ipv4, ipv6, probe};
use holdfast_sim::world::{BEYOND, HOST, NAT_ADDRESSES, SERVICE};
use std::net::{Ipv4Addr, Ipv6Addr};

pub(crate) const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
pub(crate) const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
pub(crate) const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
pub(crate) const TARGET: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 11);
const INSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
/// Sources and destinations for which a member has a special path.
const OTHER_ENDS: [[Ipv4Addr; 2]; 8] = [
    [TARGET, INSIDE],
    [CLIENT, SERVICE],
    [CLIENT, HOST],
    [CLIENT, BEYOND],
    [BEYOND, NAT_ADDRESSES[0]],
    [BEYOND, NAT_ADDRESSES[1]],
    [PEER, COMMON],
    [Ipv4Addr::new(169, 254, 0, 10), Ipv4Addr::new(169, 254, 0, 1)],
];

pub(crate) const fn v6(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(0xfd77 << 112 | address.to_bits() as u128)
}

/// Returns an Ethernet frame, usually with an IP packet between `ends`.
pub(crate) fn frame(
    input: &mut Input<'_>,
    to: MacAddr,
    from: MacAddr,
    ends: [Ipv4Addr; 2],
) -> Vec<u8> {
    let with_type = |kind: &[u8], rest: &[u8]| [&to.0[..], &from.0, kind, rest].concat();
    let frame = match input.below(16) {
        1 => {
            let [source, target] = input.pick(&[ends, [TARGET, INSIDE], [COMMON; 2]]);
            arp::Repr { source, ..arp::Repr::probe(from, target) }.frame(to).to_vec()
        }
        2 => with_type(&probe::ETHER_TYPE.to_be_bytes(), input.piece()),
        3 => with_type(&[0x81, 0, 0, 7, 8, 0], &packet(input, ends)),
        _ => return frame::ethernet_frame(to, from, &packet(input, ends)),
    };
    input.vary(&frame)
}

/// Returns an IPv4 or IPv6 packet, usually between `ends`.
pub(crate) fn packet(input: &mut Input<'_>, ends: [Ipv4Addr; 2]) -> Vec<u8> {
    let ends = if input.one_in(2) { input.pick(&OTHER_ENDS) } else { ends };
    let is_v6 = input.one_in(2);
    build(input, ends, is_v6, true)
}

fn build(
    input: &mut Input<'_>,
    [from, to]: [Ipv4Addr; 2],
    is_v6: bool,
    may_quote: bool,
) -> Vec<u8> {
    let [high, low] = input.pick(&[7_u16, 500, 4_500, 179, 1_024]).to_be_bytes();
    let icmp = if is_v6 { ipv6::PROTOCOL_ICMPV6 } else { ipv4::PROTOCOL_ICMP };
    let (mut protocol, mut body) = match input.below(8) {
        0 => (ipv4::PROTOCOL_UDP, vec![high, low, high, low, 0, 0, 0, 0]),
        1 | 2 => {
            let head = [
                high,
                low,
                high,
                low,
                0,
                0,
                0,
                1,
                0,
                0,
                0,
                1,
                0x70,
                input.pick(&[2, 16, 18, 17, 4]),
            ];
            (
                ipv4::PROTOCOL_TCP,
                [&head[..], &[1, 0, 0, 0, 0, 0, 1, 3, 3, 7, 2, 4, 5, 180]].concat(),
            )
        }
        3 => (
            icmp,
            vec![input.pick(if is_v6 { &[128, 129] } else { &[8, 0] }), 0, 0, 0, high, low, 0, 1],
        ),
        4 | 5 if may_quote => {
            let kind = input.pick(if is_v6 { &[[2, 0], [1, 4]] } else { &[[3, 4], [11, 0]] });
            let quote = build(input, [to, from], is_v6, false);
            (
                icmp,
                [&kind[..], &[0, 0, 0, 0, input.byte() % 8, 0], &quote[..quote.len().min(96)]]
                    .concat(),
            )
        }
        6 if is_v6 => {
            let (kind, target, option) = input.pick(&[(135, to, 1), (136, from, 2), (130, to, 0)]);
            (
                icmp,
                [
                    &[kind, 0, 0, 0, 0, 0, 0, 0][..],
                    &v6(target).octets(),
                    &[option, 1, 2, 0, 0, 0, 0, 9],
                ]
                .concat(),
            )
        }
        _ => (input.pick(&[50, 50, 132, 47, 4, 59]), vec![0, 0, 16, 0, 0, 0, 0, 1]),
    };
    if input.one_in(3) {
        body = input.vary(&body);
    }
    body.resize(body.len() + input.pick(&[0, 0, 36, 64, 1_430]), 0);
    let len = body.len() as u16;
    if protocol == ipv4::PROTOCOL_UDP {
        put(&mut body, 4, len);
    }
    let sum = match protocol {
        ipv4::PROTOCOL_ICMP => Sum::new(),
        _ if is_v6 => Sum::new().with_pseudo_header_v6(v6(from), v6(to), protocol, len.into()),
        _ => Sum::new().with_pseudo_header(from, to, protocol, len),
    };
    let places = [(ipv4::PROTOCOL_TCP, 16), (ipv4::PROTOCOL_UDP, 6), (icmp, 2)];
    if let Some((_, at)) = places.into_iter().find(|(it, _)| *it == protocol) {
        let sum = sum.with(&body).finish();
        put(&mut body, at, sum);
    }

    let fragment = input
        .one_in(4)
        .then(|| (input.pick(&[0_u16, 0, 1, 4, 9, 8_191]), u16::from(input.one_in(2))));
    let mut packet = if is_v6 {
        let fragment = fragment.map(|(offset, more)| (44, (offset << 3 | more).to_be_bytes()));
        let options = input.one_in(8).then(|| (input.pick(&[0, 43, 60, 51]), [1, 4]));
        for (kind, [first, second]) in fragment.into_iter().chain(options) {
            body.splice(..0, [protocol, 0, first, second, 0, 0, 0, 0]);
            protocol = kind;
        }
        frame::ipv6_packet(&ipv6::Repr::new(v6(from), v6(to), protocol, 0), &body)
    } else {
        let options = if input.one_in(8) { input.array::<4>().to_vec() } else { Vec::new() };
        let mut packet = frame::ipv4_packet(
            &ipv4::Repr::new(from, to, protocol, 0),
            &[&options[..], &body].concat(),
        );
        packet[0] += options.len() as u8 / 4;
        put(
            &mut packet,
            6,
            fragment.map_or_else(|| input.pick(&[0, 0x4000]), |(offset, more)| more << 13 | offset),
        );
        packet
    };
    packet[if is_v6 { 7 } else { 8 }] = if input.one_in(16) { 1 } else { 255 };
    if input.one_in(6) {
        let rest = packet.split_off(packet.len().min(56));
        packet = [input.vary(&packet), rest].concat();
    }
    if !is_v6 && let Some(len) = packet.first().map(|it| usize::from(it & 15) * 4) {
        put(&mut packet, 10, 0);
        let sum = checksum(packet.get(..len).unwrap_or_default());
        put(&mut packet, 10, sum);
    }
    packet.truncate(1_500);
    packet
}

fn put(bytes: &mut [u8], at: usize, value: u16) {
    if let Some(field) = bytes.get_mut(at..at + 2) {
        field.copy_from_slice(&value.to_be_bytes());
    }
}
