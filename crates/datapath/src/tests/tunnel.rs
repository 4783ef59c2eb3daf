//! Tests of outer header fields, TCP MSS clamping and the path MTU.

use super::bench::*;
use crate::{DontFragment, DropReason, Handoff, Metric, TunnelRules, WorkerEvent};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{Side, checksum, frame, icmp, ipv4};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Sends a packet with the given inner header fields through the tunnel, and returns the DSCP, ECN
/// and DF bit of the outer IPv4 header.
fn outer_of(rules: TunnelRules, dscp: u8, ecn: u8, dont_fragment: bool) -> (u8, u8, bool) {
    let mut bench = Bench::new();
    bench.tables.tunnel = rules;
    bench.publish();
    let header = ipv4::Repr {
        dscp,
        ecn,
        dont_fragment,
        ..ipv4::Repr::new(COMMON, CLIENT, ipv4::PROTOCOL_UDP, 0)
    };
    let sealed = bench.outbound(&[frame::ipv4_packet(&header, &[0; 8])]);
    let outer = packet_of(&sealed[0]);
    let view = ipv4::View::parse(&outer).unwrap();
    (view.dscp(), view.ecn(), view.dont_fragment())
}

#[test]
fn dscp_ecn_and_df_are_copied_to_the_outer_header_unless_overridden() {
    let copy = TunnelRules::default();
    for dscp in [0, 10, 46, 63] {
        for ecn in 0..4 {
            for ban in [false, true] {
                assert_eq!(outer_of(copy, dscp, ecn, ban), (dscp, ecn, ban));
                let fixed = TunnelRules { dscp: Some(46), ..copy };
                assert_eq!(outer_of(fixed, dscp, ecn, ban), (46, ecn, ban));
                let no_ecn = TunnelRules { ecn: false, ..copy };
                assert_eq!(outer_of(no_ecn, dscp, ecn, ban), (dscp, 0, ban));
                let set = TunnelRules { dont_fragment: DontFragment::Set, ..copy };
                assert_eq!(outer_of(set, dscp, ecn, ban), (dscp, ecn, true));
                let clear = TunnelRules { dont_fragment: DontFragment::Clear, ..copy };
                assert_eq!(outer_of(clear, dscp, ecn, ban), (dscp, ecn, false));
            }
        }
    }
}

/// Returns a TCP segment with an MSS option of 1460. `flags` is SYN or SYN-ACK.
pub(super) fn syn(from: (Ipv4Addr, u16), to: (Ipv4Addr, u16), flags: u8) -> Vec<u8> {
    let mut tcp = [from.1.to_be_bytes(), to.1.to_be_bytes()].concat();
    tcp.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 0, 0x60, flags, 255, 255, 0, 0, 0, 0]);
    tcp.extend_from_slice(&[2, 4, 5, 180]);
    let header = ipv4::Repr::new(from.0, to.0, ipv4::PROTOCOL_TCP, 0);
    frame::ipv4_packet(&header, &tcp)
}

pub(super) fn segment_size(packet: &[u8]) -> u16 {
    u16::from_be_bytes([packet[42], packet[43]])
}

#[test]
fn tcp_mss_is_clamped_in_both_directions() {
    for (encapsulation, around) in [(Encapsulation::Esp, 16 + 16), (NAT, 8 + 16 + 16)] {
        let mut bench = Bench::with_encapsulation(encapsulation);
        let largest = (1500 - 20 - around) / 4 * 4 - 2;
        // The first round creates the flow, and later rounds find it in the flow table.
        for round in 1..=3 {
            let sealed = bench.peer.seal(&syn((CLIENT, 4000), (COMMON, 80), 0x02));
            let arrived = packet_of(&bench.inbound(&[sealed])[0]);
            assert_eq!(segment_size(&arrived), largest - 40);
            let left = bench.outbound(&[syn((COMMON, 80), (CLIENT, 4000), 0x12)]);
            assert_eq!(segment_size(&bench.peer.open(&left[0]).unwrap()), largest - 40);
            assert_eq!(bench.metric(Metric::SegmentSizesLowered), 2 * round);
        }
    }
}

#[test]
fn tcp_mss_is_unchanged_when_clamping_is_disabled() {
    let mut bench = Bench::new();
    bench.tables.tunnel.clamp_segment_size = false;
    bench.publish();
    let sealed = bench.peer.seal(&syn((CLIENT, 4000), (COMMON, 80), 0x02));
    assert_eq!(segment_size(&packet_of(&bench.inbound(&[sealed])[0])), 1460);
    let left = bench.outbound(&[syn((COMMON, 80), (CLIENT, 4000), 0x12)]);
    assert_eq!(segment_size(&bench.peer.open(&left[0]).unwrap()), 1460);
    assert_eq!(bench.metric(Metric::SegmentSizesLowered), 0);
}

#[test]
fn partial_offload_checksums_from_targets_are_completed_in_software() {
    let whole = syn((COMMON, 80), (CLIENT, 4000), 0x12);
    let checksum = |packet: &[u8]| {
        let view = ipv4::View::parse(packet).unwrap();
        let len = view.payload().len() as u16;
        checksum::Sum::new()
            .with_pseudo_header(view.source(), view.destination(), view.protocol(), len)
            .with(view.payload())
    };
    let mut begun = whole.clone();
    let pseudo_header = checksum::Sum::new().with_pseudo_header(COMMON, CLIENT, 6, 24);
    begun[36..38].copy_from_slice(&(!pseudo_header.finish()).to_be_bytes());

    let mut bench = Bench::new();
    bench.tables.tunnel.finish_checksums = true;
    bench.publish();
    let left = bench.outbound(std::slice::from_ref(&begun));
    assert!(
        checksum(&bench.peer.open(&left[0]).unwrap()).is_valid(),
        "also after the size is lowered"
    );
    assert_eq!(bench.metric(Metric::ChecksumsFinished), 1);
    bench.outbound(&[whole]);
    assert_eq!(bench.metric(Metric::ChecksumsFinished), 1);
}

#[test]
fn low_path_mtu_causes_fragmentation_and_lowers_the_mss() {
    let mut bench = Bench::new();
    let packet = frame::udp_packet(COMMON, 80, CLIENT, 1, &[0; 1300]);
    assert_eq!(bench.outbound(std::slice::from_ref(&packet)).len(), 1);
    bench.tables.path_mtus.insert(PEER.into(), 1000);
    bench.publish();
    let fragments = bench.outbound(std::slice::from_ref(&packet));
    assert_eq!(fragments.len(), 2);
    assert!(fragments.iter().all(|fragment| packet_of(fragment).len() <= 1000));
    let left = bench.outbound(&[syn((COMMON, 80), (CLIENT, 4000), 0x12)]);
    let largest = (1000 - 20 - 16 - 16) / 4 * 4 - 2;
    assert_eq!(segment_size(&bench.peer.open(&left[0]).unwrap()), largest - 40);
    bench.tables.path_mtus.clear();
    bench.publish();
    assert_eq!(bench.outbound(&[packet]).len(), 1);
    assert!(bench.drops().is_empty());
}

#[test]
fn icmp_fragmentation_needed_is_punted_with_a_rate_limit() {
    let mut bench = Bench::new();
    let quoted = frame::ipv4_packet(&ipv4::Repr::new(COMMON, PEER, 50, 0), &[0; 8]);
    let message = icmp::Repr::FragmentationNeeded { mtu: 1400, packet: &quoted };
    let report = from_peer(&frame::icmp_packet(PEER, COMMON, &message));
    for _ in 0..10 {
        bench.receive(Side::Outside, &report);
    }
    bench.poll();
    let events = bench.other_events();
    let [WorkerEvent::Punt { frame, .. }] = events.as_slice() else { panic!("{events:?}") };
    assert_eq!(&frame[..], report);
    assert_eq!(bench.dropped(DropReason::RateLimited), 9);
}

/// The outer IPv4 identification must differ between SAs, because it distinguishes the fragments of
/// different packets (RFC 791, 3.2) and a peer reassembles packets of several SAs together.
#[test]
fn packets_of_different_sas_have_different_ipv4_identifications() {
    let mut bench = Bench::bare(Handoff::mesh(1).remove(0), 64);
    for n in 0..16 {
        bench.install(&parameters(n, Encapsulation::Esp));
        bench.poll();
    }
    for round in 1..=3 {
        let to = |n| frame::udp_packet(COMMON, 80, Ipv4Addr::new(10, 77, n, 10), 7, b"it is me");
        let left = bench.outbound(&(0..16).map(to).collect::<Vec<_>>());
        let name = |frame: &Vec<u8>| ipv4::View::parse(&packet_of(frame)).unwrap().identification();
        let names: BTreeSet<u16> = left.iter().map(name).collect();
        assert_eq!(names.len(), 16, "packets with the number {round}");
    }
}

#[test]
fn new_spd_takes_effect_only_after_the_worker_ran_the_queued_commands_that_install_its_sa() {
    let mut bench = Bench::bare(Handoff::mesh(1).remove(0), 256);
    let pair = parameters(0, Encapsulation::Esp);
    for number in 0..2 * crate::COMMANDS_PER_POLL as u64 {
        bench.command(crate::WorkerCommand::Confirm(number));
    }
    bench.install(&pair);
    assert_eq!(bench.outbound(&[reply(1)]).len(), 1, "{:?}", bench.drops());
}
