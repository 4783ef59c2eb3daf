//! Tests of the events that a worker sends to the controller, and of their timing and rate limits.

use super::bench::*;
use crate::{DropReason, Metric, Retired, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{Encapsulation, OutboundSa, Selectors, SequenceRange, Spd, TrafficSelector};
use holdfast_packet::{Nanos, Side, ethernet, frame, ipv4, udp};
use std::net::Ipv4Addr;
use std::sync::Arc;

fn install_range(bench: &mut Bench, numbers: u64) {
    let sa =
        OutboundSa::new(&parameters(0, Encapsulation::Esp), SequenceRange::new(1, numbers + 1));
    bench.command(WorkerCommand::InstallOutbound { id: bench.spi(), sa: Box::new(sa) });
    bench.poll();
    bench.events();
}

fn install_floor(bench: &mut Bench, floor: u64) {
    bench.install_inbound(&parameters(0, Encapsulation::Esp), floor, HORIZON);
    bench.poll();
    bench.events();
}

fn range_requests(events: &[WorkerEvent]) -> Vec<u64> {
    events
        .iter()
        .filter_map(|event| match event {
            WorkerEvent::RangeLow { remaining, .. } => Some(*remaining),
            _ => None,
        })
        .collect()
}

#[test]
fn sequence_range_is_requested_when_half_used_and_again_if_unanswered() {
    let mut bench = Bench::new();
    install_range(&mut bench, 100);
    bench.outbound(&vec![reply(1); 49]);
    assert!(range_requests(&bench.events()).is_empty());
    bench.outbound(&vec![reply(1); 10]);
    assert_eq!(range_requests(&bench.events()), [50], "once, not for every packet");
    bench.now = bench.now.plus_ms(2);
    bench.outbound(&[reply(1)]);
    assert_eq!(range_requests(&bench.events()).len(), 1, "an unanswered request is repeated");
    bench.outbound(&[reply(1)]);
    assert!(range_requests(&bench.events()).is_empty());
}

#[test]
fn new_range_of_esp_sequence_numbers_resumes_sending_and_the_next_is_requested_at_half() {
    let mut bench = Bench::new();
    install_range(&mut bench, 10);
    assert_eq!(bench.outbound(&vec![reply(1); 12]).len(), 10);
    assert_eq!(bench.dropped(DropReason::RangeExhausted), 2);
    bench.events();
    bench.command(WorkerCommand::Grant { id: bench.spi(), range: SequenceRange::new(11, 111) });
    assert_eq!(bench.outbound(&vec![reply(1); 40]).len(), 40);
    assert!(range_requests(&bench.events()).is_empty());
    bench.outbound(&vec![reply(1); 10]);
    assert_eq!(range_requests(&bench.events()), [50]);
}

#[test]
fn sequence_number_exhaustion_is_reported_once_and_stops_sending() {
    let mut bench = Bench::new();
    let last = u64::from(u32::MAX);
    let range = SequenceRange::new(last - 1, last + 1);
    let sa = Box::new(OutboundSa::new(&parameters(0, Encapsulation::Esp), range));
    bench.command(WorkerCommand::InstallOutbound { id: bench.spi(), sa });
    assert_eq!(bench.outbound(&vec![reply(1); 5]).len(), 2);
    bench.outbound(&vec![reply(1); 5]);
    let ends = bench.events();
    let ends = ends.iter().filter(|event| matches!(event, WorkerEvent::SequenceEnd { .. }));
    assert_eq!(ends.count(), 1);
    assert_eq!(bench.dropped(DropReason::SequenceEnd), 8);
}

#[test]
fn authentic_esp_that_may_be_a_replay_from_before_a_failover_is_dropped_and_reported_once() {
    let mut bench = Bench::new();
    install_floor(&mut bench, 50);
    bench.peer.jump_to(40);
    let frames: Vec<Vec<u8>> = (40..60).map(|_| bench.peer.seal(&request(1))).collect();
    assert_eq!(bench.inbound(&frames).len(), 9, "51 to 59");
    assert_eq!(bench.dropped(DropReason::Ambiguous), 11);
    let reported = bench.events();
    let first = reported.iter().filter_map(|event| match event {
        WorkerEvent::Ambiguous { sequence, .. } => Some(*sequence),
        _ => None,
    });
    assert_eq!(first.collect::<Vec<_>>(), [40]);
    let in_use = reported.iter().filter(|event| matches!(event, WorkerEvent::InUse { .. }));
    assert_eq!(in_use.count(), 1, "once, when the peer counts beyond the floor");
}

/// Sends three packets and returns the packet rate that the worker reports when it requests more
/// sequence numbers.
fn rate_after_three_packets(bench: &mut Bench) -> u64 {
    assert_eq!(bench.outbound(&vec![reply(1); 3]).len(), 3);
    let rate = bench.events().iter().find_map(|event| match event {
        WorkerEvent::RangeLow { rate_pps, .. } => Some(*rate_pps),
        _ => None,
    });
    rate.expect("half of the granted numbers are used")
}

/// Returns the packet rate that a worker estimates from three packets that arrive `pause_ms` after
/// its last poll. `had_lease` is whether the member was the owner during that poll.
fn rate_after_pause(pause_ms: u64, had_lease: bool) -> u64 {
    let mut bench = Bench::new();
    install_range(&mut bench, 6);
    bench.lease.set(if had_lease { Nanos::MAX } else { Nanos::ZERO });
    bench.poll();
    bench.now = bench.now.plus_ms(pause_ms);
    bench.lease.set(Nanos::MAX);
    rate_after_three_packets(&mut bench)
}

#[test]
fn worker_sleep_on_a_standby_does_not_lower_an_sas_packet_rate_estimate() {
    let at_once = rate_after_pause(0, true);
    assert!(rate_after_pause(20, true) <= at_once / 4, "an owner's had piled up");
    assert_eq!(rate_after_pause(20, false), at_once);
}

#[test]
fn packet_rate_estimate_of_an_sa_excludes_the_time_a_worker_slept_until_a_packet_woke_it() {
    let mut bench = Bench::new();
    install_range(&mut bench, 6);
    bench.poll();
    bench.now = bench.now.plus_ms(20);
    bench.worker.watched_until(bench.now);
    assert_eq!(rate_after_three_packets(&mut bench), rate_after_pause(0, true));
}

#[test]
fn forged_esp_with_a_sequence_number_from_before_a_failover_is_dropped_without_an_event() {
    let mut bench = Bench::new();
    install_floor(&mut bench, 50);
    bench.peer.jump_to(40);
    let mut sealed = bench.peer.seal(&request(1));
    *sealed.last_mut().unwrap() ^= 1;
    bench.inbound(&[sealed]);
    assert_eq!(bench.dropped(DropReason::IcvMismatch), 1);
    assert!(bench.events().is_empty());
}

#[test]
fn unknown_spi_events_are_rate_limited() {
    let mut bench = Bench::new();
    let stray = bench.peer.frame(&[0xab; 64]);
    bench.inbound(&vec![stray.clone(); 64]);
    assert!(matches!(
        bench.events()[..],
        [WorkerEvent::UnknownSpi { spi: 0xabab_abab, source }] if source == PEER
    ));
    bench.now = bench.now.plus_ms(10);
    bench.inbound(&[stray]);
    assert_eq!(bench.events().len(), 1);
}

#[test]
fn neighbour_resolution_requests_are_rate_limited() {
    let mut bench = Bench::new();
    bench.tables.neighbours.clear();
    bench.publish();
    bench.outbound(&vec![reply(1); 10]);
    assert!(matches!(
        bench.events()[..],
        [WorkerEvent::Resolve { side: Side::Outside, address }] if address == PEER
    ));
    bench.now = bench.now.plus_ms(60);
    bench.outbound(&[reply(1)]);
    assert_eq!(bench.events().len(), 1);
    assert_eq!(bench.info().outbound_remaining, RANGE, "no number was used up");
}

#[test]
fn ike_reaches_the_controller_as_whole_frames() {
    let mut bench = Bench::new();
    let message = [9; 60];
    for (source, port) in [(500, 500), (31_000, 4500)] {
        let packet = frame::ike_packet(PEER, source, COMMON, port, &message);
        bench.receive(Side::Outside, &from_peer(&packet));
    }
    let result = bench.poll();
    assert!(result.punts_pushed && !result.events_pushed);
    let events = bench.events();
    assert_eq!(events.len(), 2);
    for event in &events {
        let WorkerEvent::Punt { side: Side::Outside, frame } = event else { panic!("{event:?}") };
        let packet = ipv4::View::parse(ethernet::View::parse(frame).unwrap().payload()).unwrap();
        assert!(udp::View::parse(packet.payload()).unwrap().payload().ends_with(&message));
    }
}

#[test]
fn worker_with_a_full_event_ring_defers_requests_and_leaks_no_memory() {
    let mut handoffs = crate::Handoff::mesh(1);
    let mut bench = Bench::bare(handoffs.remove(0), 1);
    bench.install(&parameters(0, Encapsulation::Esp));
    bench.poll();
    install_range(&mut bench, 10);
    // The worker returns each replaced or removed SA to the controller, which fills the one-slot
    // event ring.
    bench.command(WorkerCommand::RemoveInbound(bench.spi()));
    bench.poll();
    bench.outbound(&vec![reply(1); 8]);
    assert!(bench.metric(Metric::EventsDeferred) > 0);
    bench.command(WorkerCommand::RemoveOutbound(bench.spi()));
    bench.poll();
    let mut retired = bench.retired();
    assert!(bench.worker.has_work() || retired.len() == 1, "orders wait, memory does not leak");
    for _ in 0..5 {
        retired.extend(bench.retired());
        bench.poll();
    }
    assert!(matches!(retired.last(), Some(Retired::Outbound(_))), "{retired:?}");
    assert!(!bench.worker.has_work());
}

#[test]
fn full_sa_table_returns_the_new_sa_to_the_controller() {
    let mut bench = Bench::new();
    let mut returned = 0;
    for n in 1..200 {
        bench.install_inbound(&parameters(n, Encapsulation::Esp), 0, 1);
        bench.poll();
        returned += bench.retired().len();
    }
    assert!(returned > 0);
    let sealed = bench.peer.seal(&request(1));
    assert_eq!(bench.inbound(&[sealed]).len(), 1, "those already there are not harmed");
}

#[test]
fn traffic_awaiting_an_on_demand_sa_is_reported_with_a_rate_limit() {
    let elsewhere = Ipv4Addr::new(10, 99, 0, 1);
    let packet = |to| frame::udp_packet(COMMON, 80, to, 1, b"");
    let mut bench = Bench::new();
    bench.outbound(&[packet(elsewhere)]);
    assert_eq!(bench.dropped(DropReason::NoPolicy), 1);
    assert!(bench.events().is_empty(), "no on-demand connection covers this traffic");
    let mut awaited = Spd::new();
    let local = vec![TrafficSelector::host(COMMON)];
    let remote = vec![TrafficSelector::prefix(elsewhere, 24)];
    awaited.insert(Selectors { local, remote }, ());
    bench.tables.on_demand = Arc::new(awaited);
    bench.publish();
    let other = packet(Ipv4Addr::new(10, 98, 0, 1));
    bench.outbound(&[other, packet(elsewhere), packet(elsewhere)]);
    let is_reported = |event: &WorkerEvent| {
        matches!(event, WorkerEvent::Acquire { source, destination }
            if (*source, *destination) == (COMMON.into(), elsewhere.into()))
    };
    let events = bench.events();
    assert_eq!((events.len(), events.iter().all(is_reported)), (1, true), "{events:?}");
    bench.now = bench.now.plus_ms(20);
    bench.outbound(&[packet(elsewhere)]);
    assert_eq!(bench.events().len(), 1);
    assert_eq!(bench.dropped(DropReason::NoPolicy), 5, "dropped all the same");
}
