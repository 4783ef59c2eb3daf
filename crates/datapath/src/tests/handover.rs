//! Tests of planned switchover, in which no packet may be lost and no sequence number reused.

use super::bench::*;
use crate::{DropReason, Metric, WorkerCommand, WorkerEvent};
use holdfast_packet::{MacAddr, Nanos, Side, arp, ethernet, frame};
use std::cell::Cell;

fn suspend(bench: &Bench) {
    bench.command(WorkerCommand::Suspend { number: 7, to: OTHER, until: Nanos::MAX });
}

fn poll_some(bench: &mut Bench) {
    for _ in 0..4 {
        bench.poll();
    }
}

fn addresses(frame: &[u8]) -> (MacAddr, MacAddr) {
    let view = ethernet::View::parse(frame).unwrap();
    (view.destination(), view.source())
}

#[test]
fn worker_suspended_for_switchover_forwards_frames_unchanged_to_the_next_owner() {
    let mut bench = Bench::new();
    suspend(&bench);
    let sealed = bench.peer.seal(&request(1));
    bench.receive(Side::Outside, &sealed);
    let ike = from_peer(&frame::ike_packet(PEER, 500, COMMON, 500, &[0; 40]));
    bench.receive(Side::Outside, &ike);
    let clear = from_target(&reply(1));
    bench.receive(Side::Inside, &clear);
    bench.poll();
    let (outside, inside) = (bench.sent(Side::Outside), bench.sent(Side::Inside));
    assert_eq!([&outside[0][12..], &outside[1][12..]], [&sealed[12..], &ike[12..]]);
    assert_eq!(inside[0][12..], clear[12..]);
    assert_eq!(addresses(&outside[0]), (OTHER.outside, OUTSIDE_MAC));
    assert_eq!(addresses(&inside[0]), (OTHER.inside, INSIDE_MAC));
    assert_eq!((bench.metric(Metric::Forwarded), bench.metric(Metric::Opened)), (3, 0));
    bench.command(WorkerCommand::CountForwarded);
    bench.poll();
    assert!(
        bench.events().iter().any(|event| matches!(event, WorkerEvent::Forwarded { frames: 3 }))
    );
}

#[test]
fn worker_suspended_for_switchover_sends_no_arp_for_the_cluster_vip() {
    let mut bench = Bench::new();
    suspend(&bench);
    let question = arp::Repr::request(PEER_MAC, PEER, COMMON).frame(MacAddr::BROADCAST);
    bench.receive(Side::Outside, &question);
    bench.poll();
    let announcement = arp::Repr::announcement(OUTSIDE_MAC, COMMON).frame(MacAddr::BROADCAST);
    bench.command(WorkerCommand::Transmit { side: Side::Outside, frame: announcement.into() });
    bench.poll();
    assert!(bench.sent(Side::Outside).is_empty());
}

#[test]
fn worker_suspended_for_switchover_reports_once_and_uses_no_more_sequence_numbers() {
    let mut bench = Bench::new();
    suspend(&bench);
    let sealed = bench.peer.seal(&request(1));
    bench.inbound(&[sealed]);
    bench.outbound(&[reply(1)]);
    assert!(matches!(bench.events()[..], [WorkerEvent::Stopped(7)]));
    let info = bench.info();
    assert_eq!((info.mark, info.outbound_remaining), (0, RANGE));
}

#[test]
fn resumed_worker_continues_with_the_next_sequence_number() {
    let mut bench = Bench::new();
    bench.outbound(&[reply(1)]);
    suspend(&bench);
    bench.poll();
    bench.command(WorkerCommand::Serve);
    let out = bench.outbound(&[reply(1)]);
    assert_eq!(packet_of(&out[0])[24..28], [0, 0, 0, 2]);
}

#[test]
fn switchover_forwarding_to_the_next_owner_stops_at_its_deadline() {
    let mut bench = Bench::new();
    bench.lease.set(Nanos::ZERO);
    bench.command(WorkerCommand::Forward { to: OTHER, until: bench.now.plus_ms(1) });
    bench.receive(Side::Inside, &from_target(&reply(1)));
    bench.poll();
    assert_eq!(bench.sent(Side::Inside).len(), 1);
    bench.now = bench.now.plus_ms(2);
    bench.poll();
    bench.receive(Side::Inside, &from_target(&reply(1)));
    bench.poll();
    assert!(bench.sent(Side::Inside).is_empty());
    assert_eq!(bench.dropped(DropReason::NotOwner), 1);
}

#[test]
fn worker_suspended_past_the_switchover_deadline_still_obeys_its_grant_and_its_gate() {
    let mut bench = Bench::new();
    bench.marks.close(0);
    bench.outbound(&[reply(1)]);
    bench.command(WorkerCommand::Suspend { number: 7, to: OTHER, until: bench.now.plus_us(20) });
    poll_some(&mut bench);
    assert_eq!(packet_of(&bench.outbound(&[reply(1)])[0])[24..28], [0, 0, 0, 2]);
    let sealed = bench.peer.seal(&request(1));
    assert_eq!((bench.inbound(&[sealed]).len(), bench.metric(Metric::Ahead)), (0, 1));
}

#[test]
fn switchover_does_not_forward_a_frame_from_another_member_again() {
    let mut bench = Bench::new();
    bench.tables.members = vec![OTHER];
    bench.publish();
    bench.command(WorkerCommand::Forward { to: OTHER, until: Nanos::MAX });
    bench.receive(Side::Inside, &frame::ethernet_frame(INSIDE_MAC, OTHER.inside, &reply(1)));
    bench.poll();
    assert!(bench.sent(Side::Inside).is_empty());
    assert_eq!(bench.dropped(DropReason::ForwardedTwice), 1);
}

#[test]
fn switchover_forwards_a_frame_returned_by_the_controller_to_the_next_owner() {
    let mut bench = Bench::new();
    suspend(&bench);
    let ike = from_peer(&frame::ike_packet(PEER, 500, COMMON, 500, &[0; 40]));
    bench.command(WorkerCommand::Pass { side: Side::Outside, frame: ike.clone().into() });
    bench.poll();
    assert_eq!(bench.sent(Side::Outside)[0][12..], ike[12..]);
}

#[test]
fn frames_held_during_switchover_are_processed_in_order_once_the_member_owns_the_vip() {
    let mut bench = Bench::new();
    bench.lease.set(Nanos::ZERO);
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    for port in 1..=300 {
        let sealed = bench.peer.seal(&request(port));
        bench.receive(Side::Outside, &sealed);
        bench.receive(Side::Inside, &from_target(&reply(port)));
        bench.poll();
    }
    assert_eq!(bench.metric(Metric::Held), 600);
    bench.lease.set(Nanos::MAX);
    bench.poll();
    assert!(bench.sent(Side::Inside).is_empty(), "its SAs may not be there yet");
    bench.command(WorkerCommand::Serve);
    let (mut inside, mut outside) = (Vec::new(), Vec::new());
    for port in 301..=500 {
        let sealed = bench.peer.seal(&request(port));
        bench.receive(Side::Outside, &sealed);
        bench.poll();
        inside.extend(bench.sent(Side::Inside));
        outside.extend(bench.sent(Side::Outside));
    }
    let ports: Vec<u16> =
        inside.iter().map(|frame| u16::from_be_bytes([frame[34], frame[35]])).collect();
    assert_eq!(ports, (1..=500).collect::<Vec<_>>());
    assert_eq!(outside.len(), 300);
    assert_eq!(bench.drops().len(), 0);
}

#[test]
fn poll_reports_the_worker_as_active_with_an_ownership_lease_and_during_switchover() {
    let mut bench = Bench::new();
    assert!(bench.poll().is_active);
    bench.lease.set(Nanos::ZERO);
    assert!(!bench.poll().is_active);
    for command in [
        WorkerCommand::Hold { until: bench.now.plus_ms(50) },
        WorkerCommand::Forward { to: OTHER, until: bench.now.plus_ms(100) },
    ] {
        bench.command(command);
        assert!(bench.poll().is_active);
        bench.now = bench.now.plus_ms(50);
        poll_some(&mut bench);
        assert!(!bench.poll().is_active, "its time is over");
    }
}

#[test]
fn frames_held_during_switchover_are_bounded_in_number_and_time() {
    let mut bench = Bench::new();
    bench.lease.set(Nanos::ZERO);
    bench.command(WorkerCommand::Hold { until: bench.now.plus_ms(50) });
    for _ in 0..=SWITCHOVER_FRAMES_MAX {
        bench.receive(Side::Inside, &from_target(&reply(1)));
        bench.poll();
    }
    assert_eq!(bench.dropped(DropReason::HoldFull), 1);
    bench.now = bench.now.plus_ms(50);
    bench.poll();
    assert_eq!(bench.dropped(DropReason::HoldExpired), SWITCHOVER_FRAMES_MAX as u64);
    bench.receive(Side::Inside, &from_target(&reply(1)));
    bench.poll();
    assert_eq!(bench.dropped(DropReason::NotOwner), 1);
}

thread_local! {
    static CLOCK: Cell<Nanos> = const { Cell::new(Nanos::ZERO) };
}

#[test]
fn worker_sends_nothing_if_its_lease_expires_during_a_poll() {
    let mut bench = Bench::with_clock(|| CLOCK.get());
    bench.lease.set(bench.now.plus_ms(25));
    assert_eq!(bench.outbound(&[reply(1)]).len(), 1);
    CLOCK.set(bench.now.plus_ms(25));
    assert!(bench.outbound(&[reply(1)]).is_empty(), "the poll began under a lease that has ended");
    assert_eq!(bench.dropped(DropReason::LeaseExpired), 1);
}

#[test]
fn held_frames_are_forwarded_when_another_member_becomes_owner() {
    let mut bench = Bench::new();
    bench.lease.set(Nanos::ZERO);
    bench.command(WorkerCommand::Hold { until: bench.now.plus_ms(50) });
    for port in 1..=10 {
        bench.outbound(&[reply(port)]);
    }
    bench.command(WorkerCommand::Forward { to: OTHER, until: bench.now.plus_ms(10) });
    bench.poll();
    assert_eq!(bench.sent(Side::Inside).len(), 10);
    bench.now = bench.now.plus_ms(60);
    bench.poll();
    assert_eq!(bench.drops().len(), 0);
}

#[test]
fn frames_queued_during_switchover_are_dropped_if_it_ends_without_an_ownership_lease() {
    let mut bench = Bench::new();
    bench.lease.set(Nanos::ZERO);
    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    for port in 1..=10 {
        bench.outbound(&[reply(port)]);
    }
    bench.command(WorkerCommand::Serve);
    bench.poll();
    assert_eq!(bench.dropped(DropReason::HoldExpired), 10);
    assert_eq!((bench.poll().packets, bench.metric(Metric::Held)), (0, 10));

    bench.command(WorkerCommand::Hold { until: Nanos::MAX });
    bench.outbound(&[reply(1)]);
    // The forwarding period expires in the same poll in which it begins.
    bench.command(WorkerCommand::Forward { to: OTHER, until: bench.now });
    for _ in 0..3 {
        bench.poll();
    }
    assert_eq!(bench.dropped(DropReason::HoldExpired), 11);
    bench.lease.set(Nanos::MAX);
    bench.poll();
    assert!(bench.sent(Side::Outside).is_empty(), "a later ownership finds nothing stale");
}
