//! Tests of the gate, at which decrypted packets wait until a majority has their sequence numbers.

use super::bench::*;
use super::sharing::plain;
use crate::{DropReason, Metric, Refused, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, SaId, SaKey};
use holdfast_packet::{BURST, Nanos, Side, ethernet, frame, ipv4};
use std::net::Ipv4Addr;
use std::ops::Range;

/// Returns a worker at whose gate the packets with the source ports `0..packets` wait.
fn waiting(packets: u16) -> Bench {
    let mut bench = Bench::new();
    bench.marks.close(0);
    assert_eq!(send(&mut bench, 0..packets), []);
    bench
}

fn requests(peer: &mut Peer, ports: Range<u16>) -> Vec<Vec<u8>> {
    ports.map(|port| peer.seal(&request(port))).collect()
}

fn send(bench: &mut Bench, ports: Range<u16>) -> Vec<u16> {
    let frames = requests(&mut bench.peer, ports);
    arrive(bench, &frames)
}

/// Returns an SA with another SPI that accepts the same packets.
fn second_sa() -> ChildSaParameters {
    ChildSaParameters { selectors: plain().selectors, ..parameters(1, Encapsulation::Esp) }
}

fn add_peer(bench: &Bench, sa: &ChildSaParameters) -> Peer {
    bench.install_inbound(sa, 0, HORIZON);
    Peer::new(sa)
}

fn changed_marks(bench: &Bench) -> Vec<(SaId, u64)> {
    let mut marks = Vec::new();
    bench.marks.take_changes(|_, sa, mark| marks.push((sa, mark)));
    marks
}

/// Returns the source ports of UDP packets sent to the targets.
fn ports(frames: &[Vec<u8>]) -> Vec<u16> {
    let port = |frame: &Vec<u8>| {
        let link = ethernet::View::parse(frame).unwrap();
        let payload = ipv4::View::parse(link.payload()).unwrap().payload().to_vec();
        u16::from_be_bytes([payload[0], payload[1]])
    };
    frames.iter().map(port).collect()
}

/// Delivers `frames` burst by burst, polls once more, and returns the source ports of the packets
/// that reached the targets.
fn arrive(bench: &mut Bench, frames: &[Vec<u8>]) -> Vec<u16> {
    let bursts = frames.chunks(BURST).chain([&[][..]]);
    bursts.flat_map(|burst| ports(&bench.inbound(burst))).collect()
}

/// Polls until the worker has no more work, and returns the ports of the packets that reached the
/// targets.
fn drain(bench: &mut Bench) -> Vec<u16> {
    let mut released = Vec::new();
    while bench.worker.has_work() {
        released.extend(ports(&bench.inbound(&[])));
    }
    released
}

#[test]
fn gate_releases_packets_in_order_and_only_up_to_the_acknowledged_ticket() {
    let mut bench = waiting(500);
    assert_eq!(changed_marks(&bench), [(SaId::of(&plain()), 500)]);
    assert!(changed_marks(&bench).is_empty() && !bench.worker.has_work());
    bench.marks.release(400);
    assert_eq!(send(&mut bench, 500..510), Vec::from_iter(0..400));
    let info = bench.info();
    assert_eq!((info.right_edge, info.mark), (400, 510));
    bench.release();
    assert_eq!(send(&mut bench, 510..512), Vec::from_iter(400..510));
    assert_eq!(bench.drops(), [].into());
    assert_eq!([Metric::Ahead, Metric::Authenticated].map(|it| bench.metric(it)), [512, 510]);
}

#[test]
fn open_gate_writes_marks_and_only_a_closed_gate_wakes_the_replicator() {
    let mut bench = Bench::new();
    for (mark, is_closed) in [(1, false), (2, true)] {
        let sealed = bench.peer.seal(&request(1));
        bench.receive(Side::Outside, &sealed);
        assert_eq!([(); 2].map(|()| bench.poll().marks_pushed), [is_closed, false]);
        assert_eq!(bench.sent(Side::Inside).is_empty(), is_closed);
        assert_eq!(changed_marks(&bench), [(SaId::of(&plain()), mark)]);
        bench.marks.close(0);
    }
}

#[test]
fn packet_at_the_gate_causes_no_frame_icmp_error_or_event() {
    let mut expiring = request(1);
    ipv4::set_ttl(&mut expiring, 1);
    for (packets, side) in [
        (vec![request(1)], Side::Inside),
        (vec![expiring], Side::Outside),
        (cut(&long_request(1_200), 400), Side::Inside),
    ] {
        let mut bench = waiting(0);
        let frames: Vec<_> = packets.iter().rev().map(|packet| bench.peer.seal(packet)).collect();
        assert_eq!(arrive(&mut bench, &frames), []);
        assert!(bench.sent(Side::Outside).is_empty() && bench.events().is_empty());
        assert_eq!(bench.metric(Metric::FlowsAssigned), 0);
        bench.release();
        bench.poll();
        assert_eq!(bench.sent(side).len(), packets.len());
    }
}

#[test]
fn packets_that_waited_at_the_gate_get_replay_and_selector_checks() {
    let mut bench = waiting(0);
    let early = bench.peer.seal(&request(1));
    let foreign = frame::udp_packet(Ipv4Addr::new(10, 78, 0, 1), 2, COMMON, 80, b"");
    let foreign = bench.peer.seal(&foreign);
    for frame in [early.clone(), foreign, early] {
        assert_eq!(arrive(&mut bench, &[frame]), []);
    }
    assert_eq!(changed_marks(&bench), [(SaId::of(&plain()), 2)], "a mark never falls");
    bench.release();
    assert_eq!(drain(&mut bench), [1]);
    assert_eq!(
        bench.drops(),
        [(DropReason::Replayed, 1), (DropReason::SelectorMismatch, 1)].into()
    );
    assert_eq!(bench.info().inbound_refused, Refused { replayed: 1, forged: 0, other: 1 });
}

#[test]
fn forged_packet_neither_waits_nor_moves_the_mark() {
    let mut bench = waiting(0);
    let mut frames = requests(&mut bench.peer, 0..4);
    [1, 3].into_iter().for_each(|at| *frames[at].last_mut().unwrap() ^= 1);
    assert_eq!(arrive(&mut bench, &frames), []);
    assert_eq!(bench.drops(), [(DropReason::IcvMismatch, 2)].into());
    assert_eq!(changed_marks(&bench), [(SaId::of(&plain()), 3)]);
    bench.release();
    assert_eq!(drain(&mut bench), [0, 2]);
}

#[test]
fn full_gate_drops_the_heaviest_sa_while_other_sas_ike_and_outbound_traffic_go_on() {
    let share = (4 * crate::HELD_PACKETS_MIN).div_ceil(5) as u16;
    let mut bench = waiting(share + 3);
    let light = requests(&mut add_peer(&bench, &second_sa()), share..share + 100);
    assert_eq!((arrive(&mut bench, &light), send(&mut bench, 0..2)), (vec![], vec![]));
    bench.receive(Side::Outside, &from_peer(&frame::ike_packet(PEER, 500, COMMON, 500, &[9; 60])));
    assert!(bench.poll().punts_pushed);
    assert_eq!(bench.outbound(&[reply(1)]).len(), 1);
    bench.release();
    assert_eq!(drain(&mut bench), Vec::from_iter(0..share + 100));
    assert_eq!(bench.drops(), [(DropReason::HorizonExceeded, 5)].into());
}

#[test]
fn packets_at_the_gate_are_dropped_on_timeout_or_loss_of_the_active_role() {
    let ends: [fn(&mut Bench); 4] = [
        |bench| bench.now = bench.now.plus_ms(1_001),
        |bench| bench.lease.set(Nanos::ZERO),
        |bench| bench.command(WorkerCommand::StandBy),
        |bench| bench.command(WorkerCommand::Hold { until: bench.now }),
    ];
    for end in ends {
        // One poll does not drop so many packets.
        let mut bench = waiting(1_100);
        bench.release();
        end(&mut bench);
        bench.poll();
        bench.lease.set(Nanos::MAX);
        assert_eq!(arrive(&mut bench, &[]), []);
        assert_eq!(bench.drops(), [(DropReason::HorizonExceeded, 1_100)].into());
    }
}

#[test]
fn waiting_packets_and_the_mark_of_a_removed_sa_do_not_pass_to_the_next_sa_in_its_place() {
    let inbound_key = SaKey::new(holdfast_crypto::AeadAlgorithm::Aes128Gcm16, &[8; 20]).unwrap();
    let same_spi = ChildSaParameters { inbound_key, ..plain() };
    for (next, is_removed) in [(&second_sa(), true), (&same_spi, true), (&same_spi, false)] {
        let mut bench = waiting(3);
        if is_removed {
            bench.command(WorkerCommand::RemoveInbound(bench.spi()));
        }
        bench.peer = add_peer(&bench, next);
        bench.poll();
        assert_eq!(changed_marks(&bench), []);
        assert_eq!(send(&mut bench, 7..8), []);
        assert_eq!(changed_marks(&bench), [(SaId::of(next), 1)]);
        bench.release();
        assert_eq!(drain(&mut bench), [7]);
        assert_eq!(bench.drops(), [(DropReason::HorizonExceeded, 3)].into());
    }
}

#[test]
fn release_of_another_term_lets_no_packet_pass() {
    for packets in [0, 3] {
        let mut bench = waiting(packets);
        bench.marks.close(1);
        bench.marks.open();
        assert_eq!(send(&mut bench, 3..5), []);
        bench.release();
        assert_eq!(arrive(&mut bench, &[]), []);
    }
}

#[test]
fn exempt_sa_passes_in_order_and_keeps_writing_marks_until_its_exemption_ends() {
    let mut bench = waiting(700);
    let mut other = add_peer(&bench, &second_sa());
    arrive(&mut bench, &requests(&mut other, 5_000..5_002));
    send(&mut bench, 700..1_400);
    bench.command(WorkerCommand::Exempt(bench.spi(), true));
    assert_eq!(send(&mut bench, 1_400..1_410), Vec::from_iter(0..1_410));
    let mixed = [other.seal(&request(5_002)), bench.peer.seal(&request(1))];
    assert_eq!(ports(&bench.inbound(&mixed)), [1]);
    assert!(changed_marks(&bench).contains(&(SaId::of(&plain()), 1_411)));

    bench.command(WorkerCommand::Exempt(bench.spi(), false));
    assert_eq!(send(&mut bench, 2..3), []);
    bench.release();
    assert_eq!(drain(&mut bench), [5_000, 5_001, 5_002, 2]);
    assert_eq!(bench.drops(), [].into());
}

#[test]
fn exemption_takes_effect_although_the_lease_lapses_during_a_long_backlog() {
    let mut bench = Bench::with_holding_buffers(4_096);
    bench.install(&plain());
    bench.marks.close(0);
    send(&mut bench, 0..2_100);
    bench.command(WorkerCommand::Exempt(bench.spi(), true));
    bench.lease.set(Nanos::ZERO);
    bench.poll();
    bench.lease.set(Nanos::MAX);
    assert_eq!(send(&mut bench, 7..9), [7, 8]);
}

#[test]
fn long_backlog_at_the_gate_is_delivered_in_batches_before_newer_packets() {
    let mut bench = waiting(1_500);
    bench.marks.open();
    let newer = requests(&mut bench.peer, 1_500..1_510);
    let first = ports(&bench.inbound(&newer));
    assert_eq!(first.len(), 4 * BURST);
    assert_eq!([first, drain(&mut bench)].concat(), Vec::from_iter(0..1_510));
}

fn has_stopped(bench: &Bench) -> bool {
    bench.events().iter().any(|event| matches!(event, WorkerEvent::Stopped(1)))
}

#[test]
fn suspended_worker_delivers_the_packets_at_its_gate_before_it_reports() {
    let mut bench = waiting(500);
    bench.command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    assert_eq!(drain(&mut bench), []);
    bench.release();
    bench.worker.port_mut(Side::Inside).limit_tx(10);
    for first in (0..500).step_by(10) {
        assert!(!has_stopped(&bench));
        assert_eq!(arrive(&mut bench, &[]), Vec::from_iter(first..first + 10));
    }
    assert!(has_stopped(&bench));
}

#[test]
fn frames_are_forwarded_although_the_lease_ends_right_after_the_gate_was_emptied() {
    let mut bench = waiting(5);
    bench.command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    bench.release();
    assert_eq!(arrive(&mut bench, &[]).len(), 5);
    assert!(has_stopped(&bench));
    bench.lease.set(Nanos::ZERO);
    assert_eq!(send(&mut bench, 5..9), []);
    assert_eq!(bench.dropped(DropReason::LeaseExpired), 0);
    assert_eq!(bench.metric(Metric::Forwarded), 4);
}

#[test]
fn packets_that_are_never_released_do_not_make_a_switchover_fail() {
    let mut bench = waiting(5);
    bench.command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    bench.poll();
    bench.now = bench.now.plus_ms(80);
    bench.poll();
    assert_eq!((drain(&mut bench), has_stopped(&bench)), (vec![], true));
    assert_eq!(bench.dropped(DropReason::HorizonExceeded), 5);
}

#[test]
fn suspended_worker_that_was_descheduled_still_delivers_its_released_packets() {
    let mut bench = waiting(1_500);
    bench.command(WorkerCommand::Suspend { number: 1, to: OTHER, until: Nanos::MAX });
    bench.poll();
    bench.release();
    bench.now = bench.now.plus_ms(80);
    assert_eq!(drain(&mut bench), Vec::from_iter(0..1_500));
    assert!(has_stopped(&bench));
}

/// Returns a worker that has begun to release 500 packets into a transmit ring of 10 frames.
fn blocked_release() -> Bench {
    let mut bench = waiting(500);
    bench.worker.port_mut(Side::Inside).limit_tx(10);
    bench.release();
    bench.poll();
    bench
}

#[test]
fn released_packets_wait_for_room_in_the_transmit_ring() {
    let mut bench = blocked_release();
    assert_eq!(drain(&mut bench), Vec::from_iter(0..500));
    assert_eq!(bench.drops().len(), 0, "{:?}", bench.drops());
}

#[test]
fn released_packets_are_dropped_if_the_transmit_ring_stays_full() {
    let mut bench = blocked_release();
    bench.now = bench.now.plus_ms(50);
    bench.poll();
    assert_eq!(bench.dropped(DropReason::TxFull), 490);
    assert!(!bench.worker.has_work());
}

#[test]
fn frames_waiting_for_the_transmit_ring_are_not_sent_once_the_node_is_no_longer_active() {
    let mut bench = blocked_release();
    assert_eq!(bench.sent(Side::Inside).len(), 10);
    bench.lease.set(Nanos::ZERO);
    assert!(drain(&mut bench).is_empty());
}
