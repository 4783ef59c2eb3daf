//! Tests of a standby's dormant SAs, and of the numbers that they get in a takeover.

use super::bench::*;
use super::sharing::{plain, settle};
use crate::{Allowance, DropReason, Resumed, Retired, WorkerCommand, WorkerEvent};
use holdfast_ipsec::{Encapsulation, SaId, SequenceRange};
use holdfast_packet::frame;
use std::net::Ipv4Addr;
use std::sync::Arc;

const MARK: u64 = 50;

fn standby(pairs: u8) -> Bench {
    let mut bench = Bench::new();
    bench.command(WorkerCommand::StandBy);
    for n in 1..pairs {
        bench.install(&parameters(n.into(), Encapsulation::Esp));
        bench.poll();
    }
    bench
}

fn numbers(n: u8) -> Resumed {
    Resumed {
        id: parameters(n.into(), Encapsulation::Esp).inbound_spi,
        floor: 0,
        mark: MARK + u64::from(n),
        allowance: Allowance { last: u64::MAX, report_at: u64::MAX },
        reports_use: false,
        outbound: SequenceRange::new(1_000 + u64::from(n), RANGE),
    }
}

fn resume(bench: &Bench, term: u64, sas: impl IntoIterator<Item = Resumed>) {
    bench.marks.close(term);
    bench.marks.open();
    bench.command(WorkerCommand::Resume { term, sas: Arc::new(Vec::from_iter(sas)) });
}

fn accepts(bench: &mut Bench, n: u8, sequence: u64) -> bool {
    let mut peer = Peer::new(&parameters(n.into(), Encapsulation::Esp));
    peer.jump_to(sequence);
    let packet = frame::udp_packet(Ipv4Addr::new(10, 77, n, 10), 7, COMMON, 80, b"");
    !bench.inbound(&[peer.seal(&packet)]).is_empty()
}

/// Returns the sequence number of the next packet to peer `n`, if that packet is sent.
fn sends(bench: &mut Bench, n: u8) -> Option<u32> {
    let packet = frame::udp_packet(COMMON, 80, Ipv4Addr::new(10, 77, n, 10), 7, b"");
    let esp = packet_of(&bench.outbound(&[packet]).pop()?);
    Some(u32::from_be_bytes(esp[24..28].try_into().unwrap()))
}

#[test]
fn dormant_sas_carry_nothing_even_with_a_lease_and_an_open_gate() {
    let mut bench = standby(2);
    for n in [0, 1] {
        assert_eq!((accepts(&mut bench, n, 1), sends(&mut bench, n)), (false, None));
    }
    assert_eq!(bench.drops(), [(DropReason::UnknownSpi, 2), (DropReason::NoSa, 2)].into());
    assert!(bench.retired().is_empty(), "the SAs stay installed");
}

#[test]
fn every_sa_continues_exactly_at_its_mark_without_waiting_for_the_others() {
    let mut bench = standby(64);
    let continues = |bench: &mut Bench, n| {
        let mark = numbers(n).mark;
        assert_eq!([mark, mark + 1].map(|it| accepts(bench, n, it)), [false, true]);
        assert_eq!(sends(bench, n), Some(1_000 + u32::from(n)));
    };
    resume(&bench, 1, (0..64).map(numbers));
    continues(&mut bench, 63);
    assert!(bench.retired().is_empty(), "the sweep has not reached the last SA");
    settle(&mut bench);
    assert!(matches!(bench.retired()[..], [Retired::Resumed(_)]));
    assert_eq!((accepts(&mut bench, 63, MARK + 64), sends(&mut bench, 63)), (false, Some(1_064)));
    (0..63).for_each(|n| continues(&mut bench, n));
    assert!(bench.events().is_empty(), "the controller has nothing to do");
}

#[test]
fn sa_that_a_takeover_does_not_list_carries_nothing() {
    let mut bench = standby(64);
    resume(&bench, 1, (0..64).map(numbers));
    bench.poll();
    resume(&bench, 2, [numbers(1)]);
    for n in (0..64).rev() {
        assert_eq!([accepts(&mut bench, n, 500), sends(&mut bench, n).is_some()], [n == 1; 2]);
    }
}

#[test]
fn sweep_does_not_undo_installations_grants_or_allowances_of_the_new_ownership() {
    let mut bench = standby(63);
    resume(&bench, 1, (0..63).map(|n| Resumed { outbound: SequenceRange::empty(), ..numbers(n) }));
    bench.install(&parameters(63, Encapsulation::Esp));
    let id = numbers(62).id;
    bench.command(WorkerCommand::Grant { id, range: SequenceRange::new(7, 9) });
    bench.command(WorkerCommand::Allow(id, Allowance { last: 200, report_at: 200 }));
    settle(&mut bench);
    assert_eq!((accepts(&mut bench, 63, 1), sends(&mut bench, 63)), (true, Some(1)));
    assert_eq!((accepts(&mut bench, 62, 201), sends(&mut bench, 62)), (false, Some(7)));
}

#[test]
fn takeover_ends_the_exemptions_and_drops_the_waiting_packets_of_the_previous_ownership() {
    let mut bench = standby(2);
    resume(&bench, 1, (0..2).map(numbers));
    bench.marks.close(1);
    bench.command(WorkerCommand::Exempt(bench.spi(), true));
    assert_eq!([0, 1].map(|n| accepts(&mut bench, n, 100)), [true, false]);
    resume(&bench, 2, (0..2).map(numbers));
    bench.release();
    assert!(!accepts(&mut bench, 0, 101));
    bench.release();
    assert_eq!(bench.inbound(&[]).len(), 1);
    assert_eq!(bench.drops(), [(DropReason::HorizonExceeded, 1)].into());
}

#[test]
fn replay_from_below_the_floor_does_not_lower_the_mark() {
    let mut bench = Bench::new();
    assert!(accepts(&mut bench, 0, MARK));
    resume(&bench, 1, [Resumed { floor: 40, ..numbers(0) }]);
    assert!(!accepts(&mut bench, 0, 30));
    assert_eq!(bench.drops(), [(DropReason::Ambiguous, 1)].into());
    assert_eq!(Vec::from_iter(bench.marks.marks()), [(SaId::of(&plain()), MARK)]);
}

#[test]
fn inbound_volume_is_reported_once_and_stops_at_the_allowance() {
    let mut bench = standby(1);
    let step = |bench: &mut Bench, sequence| {
        bench.now = bench.now.plus_ms(1);
        let is_accepted = accepts(bench, 0, sequence);
        let report = bench.events().pop().map(|event| match event {
            WorkerEvent::Received { sequence, bytes, .. } => (sequence, bytes),
            other => panic!("{other:?}"),
        });
        (is_accepted, report)
    };
    resume(&bench, 1, [Resumed { allowance: Allowance { last: 53, report_at: 52 }, ..numbers(0) }]);
    let steps = [51, 52, 53, 54].map(|sequence| step(&mut bench, sequence));
    assert_eq!(steps, [(true, None), (true, Some((52, 56))), (true, None), (false, None)]);
    bench.command(WorkerCommand::Allow(bench.spi(), Allowance { last: 100, report_at: 80 }));
    let steps = [55, 7_000].map(|sequence| step(&mut bench, sequence));
    assert_eq!(steps, [(true, None), (false, Some((7_000, 112)))]);
    assert_eq!(bench.drops(), [(DropReason::HorizonExceeded, 2)].into());
}
