//! Tests of fragments of one datagram that the NIC delivers to different workers.

use super::bench::*;
use crate::{AddressesV6, Handoff, Metric, OutsideV6, Prefix, SaRef};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, Selectors, TrafficSelector,
};
use holdfast_packet::{Side, ethernet, fragment_v6, frame, ipv4, ipv6};
use std::net::Ipv6Addr;

const WORKERS: usize = 4;
const DATAGRAMS: u16 = 24;
/// A path MTU at which a packet of 1000 bytes is split into three fragments.
const PATH_MTU: usize = 500;

/// Returns test workers that are reachable over both IP versions. Each has only its own share of
/// `sas` installed, and no security policies.
fn workers(sas: &[ChildSaParameters]) -> Vec<Bench> {
    let start = |handoff| {
        let mut bench = Bench::bare(handoff, 4_096);
        let prefix = Prefix { address: COMMON_V6.into(), length: 64 };
        bench.tables.outside_v6 = Some(OutsideV6 { common: COMMON_V6, prefix, gateway: None });
        let inside = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
        bench.tables.v6 = Some(AddressesV6 { inside, service: COMMON_V6 });
        bench.publish();
        bench
    };
    let mut benches: Vec<_> = Handoff::mesh(WORKERS as u32).into_iter().map(start).collect();
    for sa in sas {
        let bench = &mut benches[sa.inbound_spi.get() as usize % WORKERS];
        bench.install(sa);
        bench.peer = Peer::new(sa);
        bench.tables.spd.retain(|_| false);
    }
    benches
}

/// Returns the fragments of a packet of either IP version.
fn fragments(packet: &[u8], identification: u16) -> Vec<Vec<u8>> {
    if let Ok(header) = ipv4::Repr::parse(packet) {
        let header = ipv4::Repr { identification, ..header };
        return cut(&frame::ipv4_packet(&header, &packet[ipv4::HEADER_LEN..]), PATH_MTU);
    }
    let packet = ipv6::View::parse(packet).unwrap();
    let emit = |piece: fragment_v6::FragmentRef<'_>| {
        let mut bytes = vec![0; piece.buffer_len()];
        piece.emit(&mut bytes).unwrap();
        bytes
    };
    fragment_v6::Fragments::of(&packet, PATH_MTU, identification.into())
        .unwrap()
        .map(emit)
        .collect()
}

/// Delivers each fragment of a packet to a different worker, and polls until all workers are idle.
fn scatter(benches: &mut [Bench], side: Side, packet: &[u8], identification: u16) {
    let fragments = fragments(packet, identification);
    assert_eq!(fragments.len(), 3);
    let frame = if side == Side::Outside { from_peer } else { from_target };
    for (at, fragment) in fragments.iter().enumerate() {
        benches[(at + usize::from(identification)) % WORKERS].receive(side, &frame(fragment));
    }
    // A fragment is handed off between workers at most three times.
    for _ in 0..4 {
        for bench in &mut *benches {
            bench.poll();
        }
    }
}

/// Checks that no test worker dropped a packet, and returns how many workers have reassembled IP
/// datagrams.
fn reassembling_workers(benches: &[Bench]) -> usize {
    benches.iter().for_each(|bench| assert!(bench.drops().is_empty(), "{:?}", bench.drops()));
    benches.iter().filter(|bench| bench.metric(Metric::Reassembled) > 0).count()
}

#[test]
fn esp_fragments_received_by_different_workers_are_reassembled_and_reach_their_sa() {
    for encapsulation in [Encapsulation::Esp, NAT] {
        for sa in [parameters(0, encapsulation), over_ipv6(parameters(0, encapsulation))] {
            let mut benches = workers(std::slice::from_ref(&sa));
            benches.iter_mut().for_each(|bench| bench.add_policy(&sa, 0));
            let packet = long_request(1_000);
            for identification in 0..DATAGRAMS {
                let sealed = benches[0].peer.seal(&packet);
                let outer = &sealed[ethernet::HEADER_LEN..];
                scatter(&mut benches, Side::Outside, outer, identification);
                let arrived = benches[0].sent(Side::Inside);
                let arrived: Vec<_> = arrived.iter().map(|frame| packet_of(frame)).collect();
                assert_eq!(arrived, [with_ttl_decremented(&packet)], "{identification}");
            }
            assert_eq!(reassembling_workers(&benches), 1, "the packets of a peer stay in order");
        }
    }
}

fn transport_v6(n: u32) -> ChildSaParameters {
    let only =
        |address: Ipv6Addr| vec![TrafficSelector::any_of(AddressRange::only(address.into()))];
    let pair = [PEER_V6.into(), COMMON_V6.into()];
    ChildSaParameters {
        mode: Mode::transport(pair, pair),
        selectors: Selectors { local: only(COMMON_V6), remote: only(PEER_V6) },
        ..over_ipv6(parameters(n, Encapsulation::Esp))
    }
}

#[test]
fn cleartext_fragments_received_by_different_workers_are_reassembled_for_transport_mode() {
    let payload = [9; 1_000];
    let transport_v4 = |n| transport(n, Encapsulation::Esp, PEER);
    let versions = [
        ([1, 2, 3].map(transport_v4), frame::udp_packet(COMMON, 80, PEER, 4000, &payload)),
        ([1, 2, 3].map(transport_v6), frame::udp_packet_v6(COMMON_V6, 80, PEER_V6, 4000, &payload)),
    ];
    for (sas, packet) in &versions {
        // The peer has a single SA, or one on each of three workers.
        for sas in [&sas[..1], &sas[..]] {
            let mut benches = workers(sas);
            let family =
                (1..).zip(sas).map(|(worker, sa)| SaRef { worker, slot: sa.inbound_spi.into() });
            let family: Vec<_> = family.collect();
            for bench in &mut benches {
                if family.len() > 1 {
                    bench.tables.siblings.insert(family.clone());
                }
                bench.add_policy(&sas[0], 1);
            }
            for identification in 0..DATAGRAMS {
                scatter(&mut benches, Side::Inside, packet, identification);
                let mut opened = Vec::new();
                for bench in &mut benches {
                    let sent = bench.sent(Side::Outside);
                    opened.extend(sent.iter().map(|frame| bench.peer.open(frame).unwrap()));
                }
                assert_eq!(opened.len(), 1, "{identification}");
                assert!(opened[0].len() == packet.len() && opened[0].ends_with(&payload));
            }
            assert_eq!(reassembling_workers(&benches), 1);
            for bench in &benches {
                let [sealed, whole] =
                    [Metric::Sealed, Metric::Reassembled].map(|it| bench.metric(it));
                assert_eq!(sealed, whole, "a reassembled packet leaves by the worker's own SA");
            }
        }
    }
}
