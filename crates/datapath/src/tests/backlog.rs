//! Tests that a new owner processes the frames held during a switchover without overflowing its
//! rings.

use super::bench::*;
use crate::{DropReason, MemberAddresses, Metric, WorkerCommand};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{BURST, Nanos, Side, frame};
use std::net::Ipv4Addr;
use std::ops::Range;

const KEPT: u16 = 900;

fn deliver(bench: &mut Bench, ports: Range<u16>) {
    ports.for_each(|port| bench.receive(Side::Inside, &from_target(&reply(port))));
}

/// Returns a test worker of a new owner that has queued [`KEPT`] replies during a switchover, one
/// per port number. Its next poll executes the `Serve` command, which starts sending them.
fn new_owner() -> Bench {
    let mut bench = Bench::new();
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    deliver(&mut bench, 0..KEPT);
    while bench.poll().packets > 0 {}
    assert_eq!(bench.metric(Metric::Held), u64::from(KEPT));
    bench.command(WorkerCommand::Serve);
    bench
}

/// Polls until the worker is done, and asserts that the peer got the replies to `ports` in order.
fn assert_delivered(bench: &mut Bench, ports: Range<u16>) {
    let mut sent = bench.sent(Side::Outside);
    while bench.poll().packets > 0 || bench.worker.has_work() {
        sent.extend(bench.sent(Side::Outside));
    }
    sent.extend(bench.sent(Side::Outside));
    let opened: Vec<_> = sent.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
    assert_eq!(opened, ports.map(|port| with_ttl_decremented(&reply(port))).collect::<Vec<_>>());
    assert_eq!(bench.drops().len(), 0, "{:?}", bench.drops());
}

#[test]
fn frames_held_during_switchover_wait_for_room_in_the_transmit_ring() {
    let mut bench = new_owner();
    bench.worker.port_mut(Side::Outside).limit_tx(50);
    assert_delivered(&mut bench, 0..KEPT);
}

#[test]
fn frame_that_finds_the_retry_queue_full_pushes_out_only_one_frame() {
    let mut bench = new_owner();
    bench.worker.port_mut(Side::Outside).limit_tx(0);
    bench.poll();
    bench.command(WorkerCommand::Transmit { side: Side::Outside, frame: vec![0; 60].into() });
    bench.poll();
    assert_eq!(bench.dropped(DropReason::TxFull), 1);
}

#[test]
fn frames_held_during_switchover_are_dropped_when_the_port_stays_blocked() {
    let mut bench = new_owner();
    bench.worker.port_mut(Side::Outside).limit_tx(0);
    bench.poll();
    bench.now = bench.now.plus_ms(50);
    for _ in 0..5 {
        bench.poll();
    }
    assert_eq!(bench.dropped(DropReason::TxFull), u64::from(KEPT));
    assert!(!bench.worker.has_work());
}

#[test]
fn worker_keeps_receiving_while_it_drains_its_switchover_queue_even_with_short_rx_bursts() {
    let mut bench = new_owner();
    bench.worker.port_mut(Side::Inside).limit_rx(32);
    deliver(&mut bench, KEPT..KEPT + 256);
    bench.poll();
    assert_eq!(bench.metric(Metric::Sealed), 256);
    assert_eq!(bench.worker.port(Side::Inside).waiting(), 0);
    assert_delivered(&mut bench, 0..KEPT + 256);
}

#[test]
fn overloaded_worker_processes_frames_buffered_during_switchover_before_new_ones() {
    let mut bench = new_owner();
    bench.poll();
    bench.now = bench.now.plus_ms(2_000);
    deliver(&mut bench, KEPT..KEPT + 256);
    bench.poll();
    assert_eq!(bench.worker.port(Side::Inside).waiting(), 256 - BURST);
}

#[test]
fn thousands_of_frames_buffered_during_switchover_pass_the_gate_in_order() {
    let mut bench = Bench::with_holding_buffers(4_096);
    bench.install(&parameters(0, Encapsulation::Esp));
    bench.marks.close(0);
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    let packets: Vec<_> = (0..3_200).map(request).collect();
    for packet in &packets {
        let sealed = bench.peer.seal(packet);
        bench.inbound(&[sealed]);
    }
    bench.command(WorkerCommand::Serve);
    while bench.poll().packets > 0 {}
    assert!(bench.sent(Side::Inside).is_empty());
    bench.release();
    let sent = (0..20).flat_map(|_| bench.inbound(&[])).map(|frame| packet_of(&frame));
    assert!(sent.eq(packets.iter().map(|packet| with_ttl_decremented(packet))));
}

#[test]
fn worker_suspended_for_switchover_while_draining_its_frame_queue_forwards_the_rest() {
    let mut bench = new_owner();
    bench.poll();
    bench.command(WorkerCommand::Suspend { number: 7, to: OTHER, until: Nanos::MAX });
    deliver(&mut bench, KEPT..KEPT + 10);
    let passed = (0..10).flat_map(|_| bench.inbound(&[])).map(|frame| packet_of(&frame));
    assert!(passed.eq((256..KEPT + 10).map(reply)));
    assert_eq!(bench.metric(Metric::Sealed), 256, "nothing is sealed after the stop");
}

#[test]
fn frames_held_during_switchover_are_released_at_full_rate_if_directions_alternate() {
    let mut bench = Bench::new();
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    for port in 0..200 {
        let sealed = bench.peer.seal(&request(port));
        bench.receive(Side::Outside, &sealed);
        deliver(&mut bench, port..port + 1);
        bench.poll();
    }
    bench.command(WorkerCommand::Serve);
    bench.poll();
    assert_eq!([Metric::Opened, Metric::Sealed].map(|it| bench.metric(it)), [128; 2]);
}

#[test]
fn switchover_buffers_frames_up_to_the_buffer_limit_and_drops_the_rest() {
    let mut bench = Bench::with_holding_buffers(1_024);
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    deliver(&mut bench, 0..1_030);
    while bench.poll().packets > 0 {}
    assert_eq!((bench.metric(Metric::Held), bench.dropped(DropReason::HoldFull)), (1_024, 6));
}

#[test]
fn growing_backlog_of_frames_buffered_during_switchover_throttles_receiving_new_frames() {
    let mut bench = Bench::with_holding_buffers(32_768);
    bench.install(&parameters(0, Encapsulation::Esp));
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    deliver(&mut bench, 0..300);
    while bench.poll().packets > 0 {}
    bench.command(WorkerCommand::Serve);
    let frame = from_target(&reply(1));
    let mut received_by_poll = || {
        let before = bench.metric(Metric::Held);
        while bench.worker.port(Side::Inside).waiting() < 10 * BURST {
            bench.receive(Side::Inside, &frame);
        }
        bench.poll();
        bench.sent(Side::Outside);
        bench.metric(Metric::Held) - before
    };
    let polls: Vec<_> = (0..60).map(|_| received_by_poll()).collect();
    assert_eq!(polls, [[576; 52].as_slice(), &[64; 8]].concat());
}

#[test]
fn packet_for_the_node_itself_does_not_wait_behind_frames_buffered_during_switchover() {
    let own = Ipv4Addr::new(192, 0, 2, 201);
    let mut bench = new_owner();
    bench.tables.member = MemberAddresses {
        v4: [None, Some(own)],
        to_kernel: [true; 2],
        is_shared: [false; 2],
        ..MemberAddresses::default()
    };
    bench.publish();
    let packet = frame::udp_packet(target_address(1), 7000, own, 7000, b"heartbeat");
    bench.receive(Side::Inside, &from_target(&packet));
    assert!(bench.poll().punts_pushed);
    assert_eq!(bench.metric(Metric::Held), u64::from(KEPT));
}

#[test]
fn frames_queued_during_switchover_count_as_dropped_if_no_buffer_is_free_to_send_them() {
    let mut bench = Bench::with_holding_buffers(16_384);
    bench.install(&parameters(0, Encapsulation::Esp));
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    deliver(&mut bench, 0..1_100);
    while bench.poll().packets > 0 {}
    bench.worker.port_mut(Side::Inside).limit_alloc(6);
    bench.command(WorkerCommand::Serve);
    while bench.poll().packets > 0 {}
    assert_eq!((bench.metric(Metric::Sealed), bench.dropped(DropReason::NoBuffer)), (1_030, 70));
}
