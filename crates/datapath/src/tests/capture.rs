//! Tests of packet capture: the packets that an operator sees, and the effect on forwarding.

use super::bench::*;
use crate::{
    COPIES_PER_BURST, CaptureCount, CaptureFate, CaptureFilter, CaptureProtocol, CaptureReader,
    DropReason, Handoff, Prefix, Retired, WorkerCommand, tap,
};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::{Side, arp, frame};

const SNAP_LEN: usize = 2_048;
const SLOTS: usize = 64;

/// A captured packet: its side, whether it was sent rather than received, its drop reason, and its
/// bytes.
type Seen = (Side, bool, Option<DropReason>, Vec<u8>);

pub(super) fn start_capture(bench: &mut Bench, filter: CaptureFilter) -> CaptureReader {
    let (tap, reader) = tap(filter, SNAP_LEN, SLOTS);
    bench.command(WorkerCommand::Capture(Some(Box::new(tap))));
    bench.poll();
    reader
}

pub(super) fn seen(reader: &CaptureReader) -> Vec<Seen> {
    std::iter::from_fn(|| {
        reader.next(|copy| (copy.side, copy.sent, copy.reason, copy.bytes().to_vec()))
    })
    .collect()
}

#[test]
fn capture_shows_ciphertext_outside_and_cleartext_inside_in_both_directions() {
    let mut bench = Bench::new();
    let reader = start_capture(&mut bench, CaptureFilter::default());
    let sealed = bench.peer.seal(&request(1));
    let delivered = bench.inbound(std::slice::from_ref(&sealed));
    let answer = from_target(&reply(1));
    let left = bench.outbound(&[reply(1)]);
    assert_eq!(
        seen(&reader),
        [
            (Side::Outside, false, None, sealed),
            (Side::Inside, true, None, delivered[0].clone()),
            (Side::Inside, false, None, answer),
            (Side::Outside, true, None, left[0].clone()),
        ]
    );
}

#[test]
fn capture_records_original_bytes_and_drop_reason_of_each_packet() {
    let mut bench = Bench::new();
    let reader = start_capture(
        &mut bench,
        CaptureFilter { side: Some(Side::Outside), ..CaptureFilter::default() },
    );
    let good = bench.peer.seal(&request(1));
    let mut forged = bench.peer.seal(&request(2));
    *forged.last_mut().unwrap() ^= 1;
    let foreign = bench.peer.seal(&frame::udp_packet([10, 99, 0, 1].into(), 1, COMMON, 80, b""));
    let burst = [good.clone(), forged, good, foreign];
    assert_eq!(bench.inbound(&burst).len(), 1);
    let ends = [
        None,
        Some(DropReason::IcvMismatch),
        Some(DropReason::Replayed),
        Some(DropReason::SelectorMismatch),
    ];
    let expected: Vec<Seen> = ends
        .into_iter()
        .zip(burst)
        .map(|(end, frame)| (Side::Outside, false, end, frame))
        .collect();
    assert_eq!(seen(&reader), expected);
}

#[test]
fn capture_filter_selects_all_drops_or_one_drop_reason() {
    for (fate, count) in [
        (CaptureFate::Dropped, 2),
        (CaptureFate::DroppedFor(DropReason::NoPolicy), 1),
        (CaptureFate::DroppedFor(DropReason::NoSa), 0),
    ] {
        let mut bench = Bench::new();
        let reader = start_capture(&mut bench, CaptureFilter { fate, ..CaptureFilter::default() });
        let nowhere = frame::udp_packet(COMMON, 80, [10, 99, 0, 1].into(), 1, b"");
        bench.outbound(&[reply(1), nowhere]);
        bench.receive(Side::Outside, &[0; 9]);
        bench.poll();
        assert_eq!(seen(&reader).len(), count, "{fate:?}");
        assert_eq!(reader.count(Side::Inside).missed, 0);
    }
}

#[test]
fn capture_filter_matches_address_protocol_port_and_spi() {
    let any = CaptureFilter::default();
    let host = |address: std::net::Ipv4Addr| Some(Prefix { address: address.into(), length: 32 });
    let arp = arp::Repr {
        operation: arp::Operation::Request,
        source_mac: PEER_MAC,
        source: PEER,
        target_mac: holdfast_packet::MacAddr::ZERO,
        target: COMMON,
    };
    for (filter, wanted) in [
        (CaptureFilter { host: host(CLIENT), ..any }, 2),
        (CaptureFilter { host: host(PEER), ..any }, 4),
        (CaptureFilter { port: Some(80), ..any }, 2),
        (CaptureFilter { port: Some(81), ..any }, 0),
        (CaptureFilter { spi: Some(0x1000), ..any }, 1),
        (CaptureFilter { spi: Some(0x9000), ..any }, 1),
        (CaptureFilter { protocol: Some(CaptureProtocol::Ip(50)), ..any }, 2),
        (CaptureFilter { protocol: Some(CaptureProtocol::Arp), ..any }, 2),
        (CaptureFilter { protocol: Some(CaptureProtocol::Arp), port: Some(1), ..any }, 0),
    ] {
        let mut bench = Bench::new();
        let reader = start_capture(&mut bench, filter);
        let sealed = bench.peer.seal(&request(1));
        bench.receive(Side::Outside, &arp.frame(OUTSIDE_MAC));
        bench.inbound(&[sealed]);
        bench.outbound(&[reply(1)]);
        let seen = seen(&reader);
        assert_eq!(seen.len(), wanted, "{filter:?}: {seen:?}");
    }
}

#[test]
fn packets_over_the_capture_limit_are_forwarded_and_counted_as_missed() {
    let mut bench = Bench::new();
    let filter = CaptureFilter { side: Some(Side::Outside), ..CaptureFilter::default() };
    let reader = start_capture(&mut bench, filter);
    let burst: Vec<_> = (0..40).map(|port| bench.peer.seal(&request(port))).collect();
    let delivered = bench.inbound(&burst);
    assert_eq!(delivered.len(), 40, "none is lost for being looked at");
    let ports: Vec<_> = delivered.iter().map(|frame| packet_of(frame)[21]).collect();
    assert!(ports.is_sorted(), "nor do they change their order");
    let count = reader.count(Side::Outside);
    assert_eq!(
        (count.copied, count.missed),
        (COPIES_PER_BURST as u64, 40 - COPIES_PER_BURST as u64)
    );

    // Without a reader, the remaining slots fill up and further packets are not captured.
    for port in 40..140 {
        let sealed = bench.peer.seal(&request(port));
        assert_eq!(bench.inbound(&[sealed]).len(), 1);
    }
    let count = reader.count(Side::Outside);
    assert_eq!((count.copied, count.missed), (SLOTS as u64, 140 - SLOTS as u64));
    assert_eq!(seen(&reader).len(), SLOTS);
    let sealed = bench.peer.seal(&request(1));
    bench.inbound(&[sealed]);
    assert_eq!(seen(&reader).len(), 1, "slots that were read serve again");
}

#[test]
fn capture_truncates_to_snap_length_and_records_original_length() {
    let mut bench = Bench::new();
    let (tap, reader) = tap(CaptureFilter::default(), 60, SLOTS);
    bench.command(WorkerCommand::Capture(Some(Box::new(tap))));
    let frame = from_target(&frame::udp_packet(COMMON, 80, CLIENT, 1, &[7; 1_000]));
    bench.receive(Side::Inside, &frame);
    bench.poll();
    let cut = reader.next(|copy| (copy.len, copy.bytes().to_vec())).unwrap();
    assert_eq!(cut, (frame.len(), frame[..60].to_vec()));
}

#[test]
fn capture_marks_only_frames_rejected_by_the_port_as_tx_full() {
    let mut bench = Bench::new();
    let filter = CaptureFilter { side: Some(Side::Inside), ..CaptureFilter::default() };
    let reader = start_capture(&mut bench, filter);
    bench.worker.port_mut(Side::Inside).limit_tx(2);
    let burst: Vec<_> = (0..3).map(|port| bench.peer.seal(&request(port))).collect();
    assert_eq!(bench.inbound(&burst).len(), 2);
    let ends: Vec<_> = seen(&reader).into_iter().map(|(_, _, reason, _)| reason).collect();
    assert_eq!(ends, [None, None, Some(DropReason::TxFull)]);
}

#[test]
fn handed_off_packet_is_captured_once_on_the_receiving_worker() {
    let mut mesh = Handoff::mesh(2);
    let mut second = Bench::bare(mesh.remove(1), 64);
    let mut first = Bench::bare(mesh.remove(0), 64);
    let pair = parameters(1, Encapsulation::Esp);
    second.install(&pair);
    second.poll();
    let readers = [&mut first, &mut second].map(|bench| {
        start_capture(
            bench,
            CaptureFilter { side: Some(Side::Outside), ..CaptureFilter::default() },
        )
    });
    let mut peer = Peer::new(&pair);
    let request = frame::udp_packet([10, 77, 1, 1].into(), 1, COMMON, 80, b"");
    first.receive(Side::Outside, &peer.seal(&request));
    first.poll();
    second.poll();
    assert_eq!(second.sent(Side::Inside).len(), 1);
    assert_eq!(readers.each_ref().map(|reader| seen(reader).len()), [0, 1]);
}

#[test]
fn packet_capture_shows_the_final_outcome_of_esp_that_waited_at_the_gate() {
    let mut bench = Bench::new();
    bench.marks.close(0);
    let filter = CaptureFilter { side: Some(Side::Outside), ..CaptureFilter::default() };
    let reader = start_capture(&mut bench, filter);
    let [first, second, third] = [1, 2, 3].map(|port| bench.peer.seal(&request(port)));
    let received = |end, frame: &Vec<u8>| (Side::Outside, false, end, frame.clone());
    bench.inbound(&[first.clone(), second.clone(), second.clone(), third.clone()]);
    bench.marks.release(1);
    bench.inbound(&[]);
    assert_eq!(seen(&reader), [received(None, &first)], "what becomes of the others is open");

    bench.release();
    assert_eq!(bench.inbound(&[]).len(), 2);
    let ends = [
        received(None, &second),
        received(Some(DropReason::Replayed), &second),
        received(None, &third),
    ];
    assert_eq!(seen(&reader), ends);

    let ends: [fn(&mut Bench); 2] = [
        |bench| bench.now = bench.now.plus_ms(1_001),
        |bench| bench.command(WorkerCommand::RemoveInbound(bench.spi())),
    ];
    for end in ends {
        let early = bench.peer.seal(&request(1));
        bench.inbound(std::slice::from_ref(&early));
        end(&mut bench);
        bench.release();
        bench.poll();
        assert_eq!(seen(&reader), [received(Some(DropReason::HorizonExceeded), &early)]);
    }
    assert_eq!(reader.count(Side::Outside), CaptureCount { copied: 6, missed: 0 });
}

#[test]
fn packet_still_waiting_when_capture_stops_is_counted_as_missed() {
    let mut bench = Bench::new();
    bench.marks.close(0);
    let reader = start_capture(&mut bench, CaptureFilter::default());
    let early = bench.peer.seal(&request(1));
    bench.inbound(&[early]);
    bench.command(WorkerCommand::Capture(None));
    bench.release();
    assert_eq!(bench.inbound(&[]).len(), 1);
    assert_eq!(reader.count(Side::Outside), CaptureCount { copied: 0, missed: 1 });
}

#[test]
fn stopping_a_packet_capture_returns_the_workers_capture_state_to_the_control_thread() {
    let mut bench = Bench::new();
    let _reader = start_capture(&mut bench, CaptureFilter::default());
    bench.retired();
    bench.command(WorkerCommand::Capture(None));
    bench.poll();
    assert!(matches!(bench.retired()[..], [Retired::Tap(_)]));
}
