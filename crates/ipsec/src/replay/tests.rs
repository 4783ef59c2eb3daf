//! Tests of the replay window against a simple model and the cases in RFC 4303 appendix A.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// A reference model of the replay window that uses a set instead of a ring of blocks.
struct Model {
    edge: u64,
    packets: u64,
    seen: BTreeSet<u64>,
    /// The highest sequence number that the replay window model treats as already received when it
    /// is created.
    floor: u64,
}

impl Model {
    fn accept(&mut self, sequence: u64) -> Result<(), Replay> {
        if sequence <= self.edge && self.edge - sequence >= self.packets {
            return Err(Replay::TooOld);
        }
        if sequence <= self.floor || !self.seen.insert(sequence) {
            return Err(Replay::Seen);
        }
        self.edge = self.edge.max(sequence);
        Ok(())
    }
}

/// Generates sequence number offsets from the replay window's right edge, as seen on a network that
/// loses and reorders packets.
fn steps() -> impl Strategy<Value = Vec<i64>> {
    let step = prop_oneof![
        6 => -3_i64..4,
        3 => -200_i64..200,
        1 => -140_000_i64..140_000,
        1 => 0_i64..(1 << 40),
    ];
    prop::collection::vec(step, 1..400)
}

proptest! {
    #[test]
    fn replay_window_accepts_consecutive_numbers_in_a_batch_as_it_does_one_by_one(
        window_packets in prop_oneof![0..300_u32, Just(4096)],
        steps in prop::collection::vec((-150_i64..150, prop_oneof![0..70_u64, 0..10_000_u64]), 1..60),
    ) {
        let mut window = ReplayWindow::new(window_packets);
        let mut one_by_one = window.clone();
        for (step, row) in steps {
            let sequence = window.right_edge().saturating_add_signed(step);
            prop_assert_eq!(window.accept(sequence), one_by_one.accept(sequence));
            let next = window.right_edge() + 1 + row;
            window.accept_below(next);
            (one_by_one.right_edge() + 1..next).for_each(|number| one_by_one.accept(number).unwrap());
            prop_assert!(window == one_by_one, "after {} in a row up to {}", row, next);
        }
    }

    #[test]
    fn restarted_replay_window_keeps_no_previous_state(
        window_packets in prop_oneof![0..300_u32, Just(4096)],
        before in prop::collection::vec(0..100_000_u64, 0..50),
        edge in 0..100_000_u64,
    ) {
        let mut window = ReplayWindow::new(window_packets);
        for sequence in before {
            let _ = window.accept(sequence);
        }
        window.set_edge(edge);
        prop_assert!(window == ReplayWindow::with_edge(window_packets, edge));
    }

    #[test]
    fn replay_window_matches_the_reference_model(
        window_packets in prop_oneof![0..300_u32, Just(4096), Just(131_072), Just(u32::MAX)],
        edge in prop_oneof![Just(0), 0..200_u64, any::<u32>().prop_map(u64::from)],
        steps in steps(),
    ) {
        let mut window = ReplayWindow::with_edge(window_packets, edge);
        let mut model =
            Model { edge, packets: window.packets(), seen: BTreeSet::new(), floor: edge };
        for step in steps {
            let sequence = model.edge.saturating_add_signed(step);
            let checked = window.check(sequence);
            let accepted = window.accept(sequence);
            prop_assert_eq!(checked, accepted);
            prop_assert_eq!(accepted, model.accept(sequence), "number {}", sequence);
            prop_assert_eq!(window.right_edge(), model.edge);
        }
    }

    #[test]
    fn esn_high_bits_are_inferred_within_2_pow_31_of_the_replay_windows_right_edge(
        edge in prop_oneof![0..200_u64, any::<u32>().prop_map(u64::from), 0..(u64::MAX >> 1)],
        forth in 0..(1_u64 << 32),
    ) {
        let window = ReplayWindow::with_edge(64, edge);
        let near = edge.saturating_sub((1 << 31) - 1) + forth;
        prop_assert_eq!(window.infer_nearest(near as u32), Some(near));
    }

    #[test]
    fn replay_window_does_not_panic_on_arbitrary_sequence_numbers_and_edges(
        edge: u64, sequence: u64, low: u32, packets: u32
    ) {
        let mut window = ReplayWindow::with_edge(packets, edge);
        let _ = window.infer_nearest(low);
        let accepted = window.accept(sequence);
        prop_assert_eq!(accepted.is_ok(), sequence > edge);
    }
}

#[test]
fn replay_window_size_is_clamped_and_rounded_up_to_whole_blocks() {
    for (asked, given) in [(0, 64), (64, 64), (65, 128), (131_072, 131_072), (u32::MAX, 131_072)] {
        assert_eq!(ReplayWindow::new(asked).packets(), given);
    }
}

#[test]
fn replay_window_remembers_every_number_wherever_its_right_edge_lies_in_a_block() {
    for packets in [WINDOW_PACKETS_MIN, 192, 1_024, WINDOW_PACKETS_MAX] {
        let (mut window, len) = (ReplayWindow::new(packets), u64::from(packets));
        let is_sent = |sequence: &u64| !sequence.is_multiple_of(3);
        for edge in (1..2 * len + 130).filter(is_sent) {
            window.accept(edge).unwrap();
            // A ring that is too small would first confuse the oldest numbers with the newest.
            for old in (edge.saturating_sub(len) + 1..edge).take(3) {
                assert_eq!(window.check(old).is_ok(), !is_sent(&old), "{old} at {edge} of {len}");
            }
        }
    }
}

#[test]
fn replays_are_rejected_before_the_window_is_full() {
    let mut window = ReplayWindow::new(64);
    for sequence in 1..=34 {
        assert_eq!(window.accept(sequence), Ok(()));
    }
    for sequence in 0..=34 {
        assert_eq!(window.accept(sequence), Err(Replay::Seen));
    }
}

#[test]
fn replay_window_accepts_skipped_sequence_numbers_after_a_jump() {
    let mut window = ReplayWindow::new(64);
    window.accept(10).expect("new");
    window.accept(64 + 100).expect("ahead");
    assert_eq!(window.accept(164), Err(Replay::Seen));
    assert_eq!(window.accept(101), Ok(()), "the left edge");
    assert_eq!(window.accept(101), Err(Replay::Seen));
    assert_eq!(window.accept(100), Err(Replay::TooOld));
    assert_eq!(window.accept(10), Err(Replay::TooOld));
}

#[test]
fn sequence_jump_beyond_the_whole_replay_bitmap_clears_stale_bits() {
    let mut window = ReplayWindow::new(64);
    for sequence in 1..200 {
        window.accept(sequence).expect("new");
    }
    window.accept(1 << 40).expect("ahead");
    for sequence in (1 << 40) - 63..1 << 40 {
        assert_eq!(window.accept(sequence), Ok(()), "number {sequence}");
    }
}

/// Covers every sub-case of the ESN inference in RFC 4303 appendix A2.2, with window size W = 2^31.
/// Each pair is the received low 32 bits and the expected sequence number.
#[test]
fn esn_high_bits_are_inferred_as_in_rfc_4303_appendix_a2() {
    const WRAP: u64 = 1 << 32;
    const HALF: u32 = 1 << 31;
    let case_a = ReplayWindow::with_edge(64, 5 * WRAP + u64::from(HALF) + 1000);
    for (low, sequence) in [
        (HALF + 1000, 5 * WRAP + u64::from(HALF) + 1000), // at Tl
        (1001, 5 * WRAP + 1001),                          // at Bl
        (HALF + 1001, 5 * WRAP + u64::from(HALF) + 1001), // right of Tl
        (u32::MAX, 6 * WRAP - 1),                         // the subspace's last
        (1000, 6 * WRAP + 1000),                          // left of Bl: the next subspace
        (0, 6 * WRAP),                                    // the next subspace's first
    ] {
        assert_eq!(case_a.infer_nearest(low), Some(sequence), "case A, {low}");
    }

    let case_b = ReplayWindow::with_edge(64, 5 * WRAP + 10);
    for (low, sequence) in [
        (10, 5 * WRAP + 10),                          // at Tl
        (0, 5 * WRAP),                                // the subspace's first
        (11, 5 * WRAP + 11),                          // right of Tl
        (u32::MAX, 5 * WRAP - 1),                     // the subspace below
        (HALF + 11, 4 * WRAP + u64::from(HALF) + 11), // at Bl
        (HALF + 10, 5 * WRAP + u64::from(HALF) + 10), // left of Bl: ahead
    ] {
        assert_eq!(case_b.infer_nearest(low), Some(sequence), "case B, {low}");
    }

    let boundary = ReplayWindow::with_edge(64, 5 * WRAP + u64::from(HALF) - 1);
    assert_eq!(boundary.infer_nearest(0), Some(5 * WRAP), "Tl = W - 1 is case A still");
    assert_eq!(boundary.infer_nearest(u32::MAX), Some(6 * WRAP - 1));
}

#[test]
fn esn_inference_does_not_underflow_before_the_first_wrap() {
    let window = ReplayWindow::with_edge(64, 10);
    assert_eq!(window.infer_nearest(u32::MAX), Some(u64::from(u32::MAX)));
    assert_eq!(ReplayWindow::new(64).infer_nearest(1), Some(1));
}

#[test]
fn esn_inference_does_not_overflow_after_the_last_wrap() {
    let window = ReplayWindow::with_edge(64, u64::MAX - 5);
    assert_eq!(window.infer_nearest(0), None);
    assert_eq!(window.infer_nearest(u32::MAX), Some(u64::MAX));
}

#[test]
fn replays_are_detected_on_both_sides_of_a_32_bit_wrap() {
    let mut window = ReplayWindow::with_edge(64, (1 << 32) - 20);
    for low in [u32::MAX, 0, 5, u32::MAX - 3, 3] {
        let sequence = window.infer_nearest(low).expect("a number");
        assert_eq!(window.accept(sequence), Ok(()), "{low}");
        assert_eq!(window.accept(sequence), Err(Replay::Seen), "{low}");
    }
    assert_eq!(window.right_edge(), (1 << 32) + 5);
}
