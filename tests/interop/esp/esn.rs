//! Extended sequence numbers (RFC 4303, appendix A2): how an SA infers the high 32 bits from the
//! low 32 bits on the wire.
//!
//! Appendix A2.2 uses the window size for this, whereas Holdfast picks the number nearest to the
//! right edge of the window. Both agree on every packet that may be accepted. Holdfast counts a
//! packet left of the window as too old, where the RFC's method sees a forgery. They also differ
//! for a jump of more than 2^31, which Holdfast counts as too old.

use crate::case::{Case, ModeAndFamily};
use crate::scapy::Scapy;
use holdfast_crypto::{AeadBurst, Engine};
use holdfast_ipsec::{DropReason, InboundSa, Opening};
use holdfast_packet::FlowKey;

/// The size of a subspace: the sequence numbers that share their high 32 bits.
const WRAP: u64 = 1 << 32;
/// The smallest anti-replay window, in packets.
const W: u64 = 64;
/// The largest forward jump in ESP sequence numbers for which the high 32 bits of an ESN are
/// inferred correctly.
const JUMP_MAX: u64 = 1 << 31;

const FINE: Result<(), DropReason> = Ok(());
const REPLAYED: Result<(), DropReason> = Err(DropReason::Replayed);
const TOO_OLD: Result<(), DropReason> = Err(DropReason::TooOld);
const FORGED: Result<(), DropReason> = Err(DropReason::IcvMismatch);

/// An ESN test case: the highest accepted sequence number, the number that arrives next, and the
/// expected result.
type Row = (u64, u64, Result<(), DropReason>);

/// The highest accepted sequence number T for case A of RFC 4303 appendix A2.2, in which the replay
/// window lies within one 32-bit subspace: T = 1000.
const CASE_A: u64 = 5 * WRAP + 1_000;
/// The highest accepted sequence number T for case B of RFC 4303 appendix A2.2, in which the replay
/// window begins in the previous 32-bit subspace: T = 10.
const CASE_B: u64 = 5 * WRAP + 10;
/// The lowest right edge at which the replay window lies within one 32-bit subspace: T = W - 1 (RFC
/// 4303 appendix A2.2).
const BOUNDARY: u64 = 5 * WRAP + W - 1;

const ROWS: &[Row] = &[
    (CASE_A, CASE_A, REPLAYED),
    (CASE_A, CASE_A - 1, FINE),
    (CASE_A, CASE_A - (W - 1), FINE),
    (CASE_A, CASE_A - W, TOO_OLD),
    (CASE_A, 5 * WRAP, TOO_OLD),
    (CASE_A, 5 * WRAP - 1, TOO_OLD),
    (CASE_A, CASE_A + 1, FINE),
    (CASE_A, CASE_A + JUMP_MAX, FINE),
    (CASE_A, CASE_A + JUMP_MAX + 1, TOO_OLD),
    (CASE_A, 6 * WRAP - 1, TOO_OLD),
    // The same low halves, one subspace earlier.
    (CASE_A, CASE_A - WRAP, REPLAYED),
    (CASE_A, CASE_A - WRAP - 1, FORGED),
    (CASE_A, CASE_A - WRAP + 1, FORGED),
    // From the end of a subspace into the next.
    (6 * WRAP - 20, 6 * WRAP - 1, FINE),
    (6 * WRAP - 20, 6 * WRAP, FINE),
    (6 * WRAP - 20, 6 * WRAP + 500, FINE),
    (CASE_B, CASE_B, REPLAYED),
    (CASE_B, 5 * WRAP, FINE),
    (CASE_B, 5 * WRAP - 1, FINE),
    (CASE_B, CASE_B - (W - 1), FINE),
    (CASE_B, CASE_B - W, TOO_OLD),
    (CASE_B, CASE_B + 1, FINE),
    (CASE_B, CASE_B + JUMP_MAX, FINE),
    (CASE_B, CASE_B - WRAP, REPLAYED),
    (CASE_B, CASE_B - WRAP + 1, FORGED),
    (CASE_B, 6 * WRAP - 1, FORGED),
    (BOUNDARY, 5 * WRAP, FINE),
    (BOUNDARY, 5 * WRAP - 1, TOO_OLD),
    // There is no subspace below the first.
    (10, WRAP - 1, FINE),
];

/// Returns an ESP test case with ESN and the smallest replay window for every algorithm.
fn cases() -> impl Iterator<Item = Case> {
    let case = |case: &Case| case.esn && case.mode == ModeAndFamily::TunnelV4;
    Case::senders().filter(case)
}

/// Returns an inbound SA that has accepted the sequence number `edge` and has not seen the numbers
/// just before it.
fn arrived_at(scapy: &mut Scapy, case: &Case, edge: u64) -> InboundSa {
    let mut sa = InboundSa::new(&case.parameters(), edge.saturating_sub(1_000), u64::MAX);
    let inner = case.inner(61, true);
    let sealed = case.sealed_by(scapy, edge, &inner);
    assert_eq!(case.open(&mut sa, &sealed, &inner), Ok((edge, inner)), "{case:?}");
    sa
}

#[test]
fn esn_high_bits_are_inferred_in_every_window_case_of_rfc_4303_appendix_a2() {
    let mut scapy = Scapy::start();
    for case in cases() {
        for (edge, number, expected) in ROWS {
            let mut sa = arrived_at(&mut scapy, &case, *edge);
            let inner = case.inner(61, true);
            let sealed = case.sealed_by(&mut scapy, *number, &inner);
            let verdict = case.open(&mut sa, &sealed, &inner).map(|_| ());
            assert_eq!(verdict, *expected, "{case:?}: {number:#x} behind {edge:#x}");
            let moved = if expected.is_ok() { *number.max(edge) } else { *edge };
            assert_eq!(sa.right_edge(), moved, "{case:?}: {number:#x} behind {edge:#x}");
        }
    }
}

/// Decrypts a burst as a worker does: every packet is prepared before the first is accepted.
fn open_together(sa: &mut InboundSa, burst: &mut [Vec<u8>]) -> Vec<Result<(), DropReason>> {
    let openings: Vec<Result<Opening, DropReason>> =
        burst.iter().map(|esp| sa.prepare(esp)).collect();
    let finish = |(opening, esp): (Result<Opening, DropReason>, &mut Vec<u8>)| {
        let opening = opening?;
        if sa.has_separate_integrity() {
            let mut one = [sa.cipher().etm_job(opening.sequence(), esp).expect("a whole packet")];
            Engine.open_etm(&mut one);
            let authentic = one.iter().all(|packet| packet.ok);
            return sa.finish::<FlowKey>(opening, authentic, esp).map(|_| ());
        }
        let job = sa.cipher().open_job(&opening, esp).expect("a whole packet");
        let authentic = job.key.open_one(&job.nonce, job.aad, job.data, job.tag).is_ok();
        sa.finish::<FlowKey>(opening, authentic, esp).map(|_| ())
    };
    openings.into_iter().zip(burst).map(finish).collect()
}

#[test]
fn each_esp_packet_in_a_burst_across_an_esn_wrap_is_checked_against_the_updated_replay_window() {
    let arrivals = [
        (5 * WRAP - 149, FINE),
        // From here on the window begins at 5 * WRAP - 50.
        (5 * WRAP + 13, FINE),
        (5 * WRAP - 50, FINE),
        (5 * WRAP - 51, TOO_OLD),
        (5 * WRAP + 13, REPLAYED),
        (5 * WRAP - 50, REPLAYED),
        (5 * WRAP, FINE),
        (5 * WRAP + 14, FINE),
        // After this jump, the following low halves are ahead of the old edge but behind the new
        // one.
        (5 * WRAP + JUMP_MAX - 151, FINE),
        (5 * WRAP + 15, TOO_OLD),
        (5 * WRAP - 1, TOO_OLD),
        (5 * WRAP + JUMP_MAX - 152, FINE),
    ];
    let mut scapy = Scapy::start();
    for case in cases() {
        let mut sa = arrived_at(&mut scapy, &case, 5 * WRAP - 150);
        let inner = case.inner(61, true);
        let sealed = arrivals.map(|(number, _)| case.sealed_by(&mut scapy, number, &inner));
        let verdicts = open_together(&mut sa, &mut sealed.to_vec());
        assert_eq!(verdicts, arrivals.map(|(_, expected)| expected), "{case:?}");
        assert_eq!((sa.packets(), sa.right_edge()), (8, 5 * WRAP + JUMP_MAX - 151), "{case:?}");
    }
}
