//! Tests of the per-SA counters.

use super::bench::*;
use holdfast_ipsec::Encapsulation;
use holdfast_packet::frame;
use std::net::Ipv4Addr;

#[test]
fn packets_bytes_and_sequence_gaps_are_counted_exactly_for_each_sa_of_a_burst() {
    let mut bench = Bench::new();
    let pairs = [0, 1].map(|n| parameters(n, Encapsulation::Esp));
    bench.install(&pairs[1]);
    bench.poll();
    let mut peers = pairs.each_ref().map(Peer::new);
    let client = |peer: usize| Ipv4Addr::new(10, 77, peer as u8, 10);
    // Each entry is (peer, sequence number). For peer 0, packet 7 is late and packet 5 is a
    // duplicate.
    let burst =
        [(0, 1), (0, 2), (1, 1), (0, 5), (1, 3), (1, 4), (0, 6), (0, 9), (0, 7), (0, 5), (1, 6)];
    let sealed = burst.map(|(peer, number)| {
        let payload = vec![5; number];
        peers[peer].jump_to(number as u64);
        peers[peer].seal(&frame::udp_packet(client(peer), 7, COMMON, 80, &payload))
    });
    assert_eq!(bench.inbound(&sealed).len(), 10);
    let answers = [0, 1, 1].map(|peer| frame::udp_packet(COMMON, 80, client(peer), 7, &[5; 72]));
    assert_eq!(bench.outbound(&answers).len(), 3);

    let counted = bench.infos(&pairs.each_ref().map(|pair| pair.inbound_spi));
    let inbound = |n: usize| {
        let sa = &counted[n];
        (sa.inbound_packets, sa.inbound_bytes, sa.inbound_missing, sa.inbound_refused.replayed)
    };
    let outbound = |n: usize| (counted[n].outbound_packets, counted[n].outbound_bytes);
    // Each packet has 28 bytes of headers and as many payload bytes as its sequence number. Packets
    // 3, 4 and 8 of peer 0 are missing, as are packets 2 and 5 of peer 1.
    assert_eq!(inbound(0), (6, 6 * 28 + 1 + 2 + 5 + 6 + 9 + 7, 3, 1));
    assert_eq!(inbound(1), (4, 4 * 28 + 1 + 3 + 4 + 6, 2, 0));
    assert_eq!([outbound(0), outbound(1)], [(1, 100), (2, 200)]);
}
