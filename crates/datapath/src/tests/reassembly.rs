//! Tests of the reassembly of fragmented outer packets.

use super::bench::*;
use crate::{DropReason, Metric, WorkerEvent};
use holdfast_packet::{Side, ethernet, frame, icmp, ipv4};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Splits the packet in `frame` into fragments of at most `mtu` bytes and returns them as frames.
fn pieces(frame: &[u8], mtu: usize) -> Vec<Vec<u8>> {
    cut(&frame[ethernet::HEADER_LEN..], mtu).iter().map(|fragment| from_peer(fragment)).collect()
}

#[test]
fn fragmented_esp_is_reassembled_and_decrypted_in_any_order() {
    for encapsulation in [holdfast_ipsec::Encapsulation::Esp, NAT] {
        let mut bench = Bench::with_encapsulation(encapsulation);
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let packet = frame::udp_packet(CLIENT, 7, COMMON, 80, &[5; 1000]);
            let pieces = pieces(&bench.peer.seal(&packet), 500);
            assert_eq!(pieces.len(), 3);
            let arrived = bench.inbound(&order.map(|at| pieces[at].clone()));
            assert_eq!(packet_of(&arrived[0]), with_ttl_decremented(&packet), "{order:?}");
        }
        assert_eq!(bench.metric(Metric::Reassembled), 6);
        assert!(bench.drops().is_empty());
    }
}

/// Checks that a reassembled ESP packet whose inner packet exceeds the MTU reaches its target in
/// fragments. A peer's kernel sends such packets when it encrypts a long datagram whose sender
/// permits fragmentation.
#[test]
fn reassembled_packet_over_the_mtu_reaches_its_target_in_fragments() {
    for encapsulation in [holdfast_ipsec::Encapsulation::Esp, NAT] {
        let mut bench = Bench::with_encapsulation(encapsulation);
        for len in [1_501, 2_000, 4_020, 9_000, 9_216] {
            let packet = long_request(len);
            for turn in 0..3 {
                let pieces = pieces(&bench.peer.seal(&packet), 1_500);
                let arrived = bench.inbound(&permutations(&pieces)[turn]);
                assert_eq!(arrived.len(), (len - 20).div_ceil(1_480));
                assert_eq!(
                    packet_of(&reassemble_frames(&arrived)),
                    with_ttl_decremented(&packet),
                    "{len}"
                );
            }
        }
        assert!(bench.drops().is_empty(), "{:?}", bench.drops());
    }
}

#[test]
fn reassembled_df_packet_over_the_mtu_gets_fragmentation_needed() {
    let mut bench = Bench::new();
    let forbids = ipv4::Repr {
        dont_fragment: true,
        ..ipv4::Repr::new(CLIENT, COMMON, ipv4::PROTOCOL_UDP, 0)
    };
    let packet = frame::ipv4_packet(&forbids, &long_request(9_000)[ipv4::HEADER_LEN..]);
    let sealed = bench.peer.seal(&packet);
    assert!(bench.inbound(&pieces(&sealed, 1_500)).is_empty());
    assert_eq!(bench.dropped(DropReason::TooBig), 1);
    let sent = bench.sent(Side::Outside);
    let response = bench.peer.open(&sent[0]).unwrap();
    let response = ipv4::View::parse(&response).unwrap();
    assert_eq!((response.source(), response.destination()), (COMMON, CLIENT));
    let Ok(icmp::Repr::FragmentationNeeded { mtu: MTU, packet: quoted }) =
        icmp::Repr::parse(response.payload())
    else {
        panic!("{response:?}")
    };
    assert_eq!(quoted[ipv4::HEADER_LEN..], packet[ipv4::HEADER_LEN..quoted.len()]);
}

#[test]
fn all_fragments_of_a_packet_too_large_for_a_buffer_are_dropped() {
    let mut bench = Bench::new();
    let pieces = pieces(&bench.peer.seal(&long_request(60_000)), 1_500);
    assert!(bench.inbound(&pieces).is_empty());
    bench.now = bench.now.plus_secs(5);
    bench.poll();
    let all = BTreeMap::from([(DropReason::ReassemblyFull, pieces.len() as u64)]);
    assert_eq!(bench.drops(), all);
}

/// The reassembly table holds at most 256 fragments of at most 64 packets.
#[test]
fn last_fragment_completes_its_packet_when_the_reassembly_table_is_full() {
    let mut bench = Bench::new();
    let packet = frame::udp_packet(CLIENT, 7, COMMON, 80, &[5; 1000]);
    let sealed = |identification| {
        let sealed = packet_of(&bench.peer.seal(&packet));
        let header = ipv4::Repr { identification, ..ipv4::Repr::parse(&sealed).unwrap() };
        from_peer(&frame::ipv4_packet(&header, &sealed[ipv4::HEADER_LEN..]))
    };
    let mut packets: Vec<_> = (0..64).map(sealed).map(|frame| pieces(&frame, 250)).collect();
    let last: Vec<_> = packets.iter_mut().map(|pieces| pieces.pop().unwrap()).collect();
    for pieces in &packets {
        assert_eq!(pieces.len(), 4);
        assert!(bench.inbound(pieces).is_empty());
    }
    for last in last {
        assert_eq!(packet_of(&bench.inbound(&[last])[0]), with_ttl_decremented(&packet));
    }
    assert!(bench.drops().is_empty(), "{:?}", bench.drops());
}

#[test]
fn fragmented_ike_packet_is_reassembled_for_the_controller() {
    let mut bench = Bench::new();
    let message: Vec<u8> = (0..2000).map(|i| i as u8).collect();
    let packet = frame::udp_packet(PEER, 500, COMMON, 500, &message);
    for fragment in pieces(&from_peer(&packet), 576) {
        bench.receive(Side::Outside, &fragment);
        bench.poll();
    }
    let punted = bench.other_events();
    let [WorkerEvent::Punt { frame, .. }] = punted.as_slice() else { panic!("{punted:?}") };
    assert_eq!(packet_of(frame), packet);
}

#[test]
fn ecn_ce_on_any_fragment_marks_the_reassembled_packet() {
    let mut bench = Bench::new();
    let header = ipv4::Repr { ecn: 2, ..ipv4::Repr::new(CLIENT, COMMON, ipv4::PROTOCOL_UDP, 0) };
    let plain = frame::udp_packet(CLIENT, 7, COMMON, 80, &[5; 1000]);
    let packet = frame::ipv4_packet(&header, &plain[ipv4::HEADER_LEN..]);
    bench.peer.ecn = 2;
    let mut pieces = pieces(&bench.peer.seal(&packet), 500);
    ipv4::set_ecn(&mut pieces[1][ethernet::HEADER_LEN..], ipv4::ECN_CE);
    let arrived = packet_of(&bench.inbound(&pieces)[0]);
    assert_eq!(ipv4::View::parse(&arrived).unwrap().ecn(), ipv4::ECN_CE);
}

#[test]
fn overlapping_fragments_drop_the_whole_packet() {
    let mut bench = Bench::new();
    let sealed = bench.peer.seal(&frame::udp_packet(CLIENT, 7, COMMON, 80, &[5; 1000]));
    let (coarse, fine) = (pieces(&sealed, 600), pieces(&sealed, 300));
    assert!(bench.inbound(&[coarse[0].clone(), fine[1].clone()]).is_empty());
    assert_eq!(bench.dropped(DropReason::FragmentOverlap), 2);
    let mut second_last = fine[1].clone();
    second_last[20] &= 0x1f;
    let ip = &mut second_last[ethernet::HEADER_LEN..];
    ip[10..12].fill(0);
    let sum = holdfast_packet::checksum::checksum(&ip[..ipv4::HEADER_LEN]);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    assert!(bench.inbound(&[fine[3].clone(), second_last.clone()]).is_empty());
    assert_eq!(bench.dropped(DropReason::FragmentOverlap), 4, "two are the last");
    assert!(bench.inbound(&[second_last, fine[2].clone()]).is_empty());
    assert_eq!(bench.dropped(DropReason::FragmentOverlap), 6, "one is behind the last");
}

#[test]
fn reassembly_without_a_buffer_counts_each_fragment_as_dropped() {
    let mut bench = Bench::new();
    let sealed = bench.peer.seal(&frame::udp_packet(CLIENT, 7, COMMON, 80, &[5; 1000]));
    bench.worker.port_mut(Side::Outside).limit_alloc(0);
    assert!(bench.inbound(&pieces(&sealed, 500)).is_empty());
    assert_eq!(bench.dropped(DropReason::NoBuffer), 3);
}

proptest! {
    #[test]
    fn arbitrary_fragments_do_not_panic_and_each_is_counted(
        fragments in prop::collection::vec((0u16..3, 0u16..12, any::<bool>(), 0usize..60), 0..200),
    ) {
        let mut bench = Bench::new();
        for (identification, offset, more, len) in &fragments {
            let header = ipv4::Repr {
                identification: *identification,
                ..ipv4::Repr::new(PEER, COMMON, ipv4::PROTOCOL_UDP, 0)
            };
            let mut packet = frame::ipv4_packet(&header, &vec![0; *len]);
            packet[6..8].copy_from_slice(&(offset | u16::from(*more) << 13).to_be_bytes());
            packet[10..12].fill(0);
            let sum = holdfast_packet::checksum::checksum(&packet[..ipv4::HEADER_LEN]);
            packet[10..12].copy_from_slice(&sum.to_be_bytes());
            bench.receive(Side::Outside, &from_peer(&packet));
            bench.poll();
        }
        bench.now = bench.now.plus_secs(5);
        bench.poll();
        let reassembled = bench.metric(Metric::Reassembled);
        let dropped: u64 = bench.drops().values().sum();
        prop_assert!(dropped <= fragments.len() as u64);
        // A reassembled packet is dropped or passed on as one packet, but accounts for all its
        // fragments.
        prop_assert!(dropped + 16 * reassembled >= fragments.len() as u64);
    }
}
