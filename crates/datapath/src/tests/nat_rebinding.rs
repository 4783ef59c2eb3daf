//! Tests of NAT rebinding: the peer's address or port changes while it sends only ESP.

use super::bench::*;
use crate::DropReason;
use holdfast_crypto::AeadAlgorithm;
use holdfast_ipsec::SaKey;
use holdfast_packet::{frame, ipv4};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(ADDRESS), 61_000);

#[test]
fn nat_rebinding_is_reported_repeatedly_with_a_rate_limit() {
    let from_host = frame::udp_packet(PEER, 4000, COMMON, 80, b"host");
    for algorithm in AeadAlgorithm::every() {
        let bytes: Vec<u8> = (0_u8..).take(SaKey::keymat_len(algorithm)).collect();
        let key = SaKey::new(algorithm, &bytes).unwrap();
        // In transport mode the address is part of the negotiated SA, so only the port changes.
        let modes = [
            (parameters(0, NAT), request(1), ELSEWHERE),
            (transport(0, NAT, PEER), from_host.clone(), SocketAddr::new(PEER.into(), 62_000)),
        ];
        for (mut parameters, packet, elsewhere) in modes {
            (parameters.inbound_key, parameters.outbound_key) = (key.clone(), key.clone());
            let mut bench = Bench::with_sas(&parameters);
            let sealed = bench.peer.seal(&packet);
            assert_eq!(bench.reported_peer_addresses(&[sealed]), [], "{algorithm:?}");
            for place in [elsewhere, elsewhere, SocketAddr::new(PEER.into(), 61_000)] {
                let sealed = sent_from(place, &bench.peer.seal(&packet));
                assert_eq!(bench.reported_peer_addresses(&[sealed]), [place], "{algorithm:?}");
            }
            let sealed = sent_from(elsewhere, &bench.peer.seal(&packet));
            bench.now = bench.now.plus_ms(20);
            bench.inbound(&[sealed]);
            assert!(bench.events().is_empty(), "not for every packet");
            assert!(bench.drops().is_empty(), "{algorithm:?}: {:?}", bench.drops());
        }
    }
}

#[test]
fn late_replayed_or_forged_packets_do_not_report_nat_rebinding() {
    let mut bench = Bench::with_encapsulation(NAT);
    let [late, newest, next] = [1, 2, 3].map(|port| bench.peer.seal(&request(port)));
    assert_eq!(bench.reported_peer_addresses(std::slice::from_ref(&newest)), []);
    assert_eq!(
        bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &late)]),
        [],
        "accepted, but not new"
    );
    assert_eq!(bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &newest)]), []);
    let mut forged = next.clone();
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &forged)]), []);
    let dropped = BTreeMap::from([(DropReason::Replayed, 1), (DropReason::IcvMismatch, 1)]);
    assert_eq!(bench.drops(), dropped);
    assert_eq!(bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &next)]), [ELSEWHERE]);
}

#[test]
fn nat_rebinding_is_reported_only_when_the_packet_leaves_the_gate() {
    let mut bench = Bench::with_encapsulation(NAT);
    bench.marks.close(0);
    let sealed = [sent_from(ELSEWHERE, &bench.peer.seal(&request(1)))];
    assert_eq!(bench.reported_peer_addresses(&sealed), []);
    bench.release();
    assert_eq!(bench.reported_peer_addresses(&[]), [ELSEWHERE]);
    assert_eq!(bench.reported_peer_addresses(&sealed), [], "a copy is not new");
}

#[test]
fn newest_of_reordered_packets_determines_the_peer_address() {
    let mut bench = Bench::with_encapsulation(NAT);
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|port| bench.peer.seal(&request(port)));
    assert_eq!(bench.reported_peer_addresses(&[second, sent_from(ELSEWHERE, &first)]), []);
    assert_eq!(bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &fourth), third]), [ELSEWHERE]);
}

#[test]
fn nat_rebinding_is_not_reported_without_udp_encapsulation() {
    let mut bench = Bench::new();
    let [first, second] = [1, 2].map(|port| bench.peer.seal(&request(port)));
    let moved = ipv4::Repr::new(ADDRESS, COMMON, ipv4::PROTOCOL_ESP, 0);
    let moved = frame::ipv4_packet(&moved, &packet_of(&first)[ipv4::HEADER_LEN..]);
    assert_eq!(bench.reported_peer_addresses(&[from_peer(&moved)]), []);
    assert_eq!(bench.reported_peer_addresses(&[sent_from(ELSEWHERE, &second)]), []);
    assert!(bench.drops().is_empty());

    let mut bench = Bench::with_encapsulation(NAT);
    assert_eq!(
        bench.reported_peer_addresses(&[from_peer(&moved)]),
        [],
        "it says nothing about ports"
    );
    assert!(bench.drops().is_empty());
}
