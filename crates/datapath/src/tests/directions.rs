//! Tests with a tunnel whose inbound and outbound SAs are on different workers.

use super::access_rules::with_separate_integrity;
use super::bench::*;
use super::capture::{seen, start_capture};
use super::tunnel::{segment_size, syn};
use crate::{CaptureFilter, DropReason, Handoff, MappedPort, WorkerCommand};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, OutboundSa, SequenceRange};
use holdfast_packet::{Nanos, Side, frame, ipv4};

/// Returns the worker that decrypts and the worker that encrypts.
pub(super) fn split(pair: &ChildSaParameters, configure: impl Fn(&mut Bench)) -> [Bench; 2] {
    let mut handoffs = Handoff::mesh(2).into_iter();
    let mut workers =
        [(); 2].map(|()| Bench::assemble_with(handoffs.next().unwrap(), 64, || Nanos::ZERO, 8_192));
    workers[0].install_inbound(pair, 0, HORIZON);
    let sa = Box::new(OutboundSa::new(pair, SequenceRange::new(1, 100_000)));
    workers[1].command(WorkerCommand::InstallOutbound { id: pair.inbound_spi, sa });
    for bench in &mut workers {
        configure(bench);
        bench.peer = Peer::new(pair);
        bench.add_policy(pair, 1);
        bench.poll();
    }
    workers
}

/// Polls the encrypting worker, and returns the one packet that it sends to the peer.
fn only_reply(encrypting: &mut Bench) -> Vec<u8> {
    let sent = encrypting.outbound(&[]);
    assert_eq!(sent.len(), 1, "{:?}", encrypting.drops());
    encrypting.peer.open(&sent[0]).unwrap()
}

#[test]
fn both_workers_clamp_the_mss_alike_for_every_kind_of_sa_and_path_mtu() {
    let tunnel = || parameters(0, Encapsulation::Esp);
    let kinds = [
        (tunnel(), CLIENT, [1406, 1206]),
        (parameters(0, NAT), CLIENT, [1398, 1198]),
        (with_separate_integrity(tunnel()), CLIENT, [1398, 1190]),
        // The room for GUE on the inside network limits the first size.
        (transport(0, Encapsulation::Esp, PEER), PEER, [1412, 1226]),
    ];
    for (pair, client, sizes) in kinds {
        for (path_mtu, expected) in [None, Some(1300)].into_iter().zip(sizes) {
            let [mut decrypting, mut encrypting] = split(&pair, |bench| {
                bench.tables.path_mtus.extend(path_mtu.map(|mtu| (PEER.into(), mtu)));
            });
            let sealed = decrypting.peer.seal(&syn((client, 4000), (COMMON, 80), 0x02));
            assert_eq!(segment_size(&packet_of(&decrypting.inbound(&[sealed])[0])), expected);
            decrypting.outbound(&[syn((COMMON, 80), (client, 4000), 0x12)]);
            assert_eq!(segment_size(&only_reply(&mut encrypting)), expected);
        }
    }
}

#[test]
fn icmp_error_of_the_decrypting_worker_reaches_the_peer_also_while_the_tables_change() {
    let [mut decrypting, mut encrypting] = split(&parameters(0, Encapsulation::Esp), |_| {});
    for _ in 0..2 {
        let mut packet = frame::udp_packet(CLIENT, 7, COMMON, 80, b"traceroute");
        ipv4::set_ttl(&mut packet, 1);
        let sealed = decrypting.peer.seal(&packet);
        decrypting.inbound(&[sealed]);
        assert!(decrypting.sent(Side::Outside).is_empty());
        let error = only_reply(&mut encrypting);
        assert_eq!(ipv4::View::parse(&error).unwrap().protocol(), ipv4::PROTOCOL_ICMP);
        encrypting.publish();
    }
}

#[test]
fn port_of_a_reply_is_translated_once_when_the_tables_change_during_its_handoff() {
    let [mut decrypting, mut encrypting] = split(&parameters(0, Encapsulation::Esp), |bench| {
        let map = |(port, served)| MappedPort { service: None, port, served };
        bench.tables.mapped_ports = [(443, 8443), (80, 443)].map(map).into();
    });
    let reply = |port| frame::udp_packet(COMMON, port, CLIENT, 7, b"answer");
    decrypting.outbound(&[reply(8443)]);
    encrypting.publish();
    assert_eq!(only_reply(&mut encrypting), with_ttl_decremented(&reply(443)));
}

#[test]
fn capture_shows_a_dropped_packet_and_not_its_icmp_error_on_the_way_to_the_other_worker() {
    let mut workers = split(&parameters(0, Encapsulation::Esp), |_| {});
    let readers = workers.each_mut().map(|it| start_capture(it, CaptureFilter::default()));
    let mut packet = request(1);
    ipv4::set_ttl(&mut packet, 1);
    let sealed = workers[0].peer.seal(&packet);
    workers[0].inbound(std::slice::from_ref(&sealed));
    let error = workers[1].outbound(&[]).remove(0);
    assert_eq!(seen(&readers[0]), [(Side::Outside, false, Some(DropReason::TtlExpired), sealed)]);
    assert_eq!(seen(&readers[1]), [(Side::Outside, true, None, error)]);
}

#[test]
fn capture_shows_a_reply_that_is_handed_off_once_and_with_its_port_on_the_wire() {
    let mut workers = split(&parameters(0, Encapsulation::Esp), |bench| {
        bench.tables.mapped_ports = [MappedPort { service: None, port: 443, served: 80 }].into();
    });
    let inside = || CaptureFilter { side: Some(Side::Inside), ..CaptureFilter::default() };
    let readers = workers.each_mut().map(|it| start_capture(it, inside()));
    workers[0].outbound(&[reply(1)]);
    assert_ne!(only_reply(&mut workers[1]), with_ttl_decremented(&reply(1)));
    let captured = readers.each_ref().map(seen).concat();
    assert_eq!(captured, [(Side::Inside, false, None, from_target(&reply(1)))]);
}

const HELD: u16 = 4_000;

/// Returns the workers of a new owner. The first is about to release replies that it held.
fn after_switchover() -> [Bench; 2] {
    let [mut holding, encrypting] = split(&parameters(0, Encapsulation::Esp), |_| {});
    holding.command(WorkerCommand::Hold { until: Nanos::MAX });
    (0..HELD).for_each(|port| holding.receive(Side::Inside, &from_target(&reply(port))));
    while holding.poll().packets > 0 {}
    holding.command(WorkerCommand::Serve);
    [holding, encrypting]
}

#[test]
fn frames_held_during_a_switchover_wait_for_the_slower_worker_that_encrypts_them() {
    let [mut holding, mut encrypting] = after_switchover();
    let mut sent = Vec::new();
    while holding.worker.has_work() || encrypting.worker.has_work() {
        (0..5).for_each(|_| _ = holding.poll());
        sent.extend(encrypting.outbound(&[]));
    }
    assert!(holding.drops().is_empty(), "{:?}", holding.drops());
    let opened = sent.iter().map(|frame| encrypting.peer.open(frame).unwrap());
    assert!(opened.eq((0..HELD).map(|port| with_ttl_decremented(&reply(port)))));
}

#[test]
fn frames_held_during_a_switchover_do_not_wait_long_for_a_worker_that_has_stopped() {
    let [mut holding, _stopped] = after_switchover();
    for (ms, is_waiting) in [(0, true), (49, true), (1, false)] {
        holding.now = holding.now.plus_ms(ms);
        (0..20).for_each(|_| _ = holding.poll());
        assert_eq!(holding.worker.has_work(), is_waiting);
        assert_eq!(holding.dropped(DropReason::HandoffFull) == 0, is_waiting);
    }
}
