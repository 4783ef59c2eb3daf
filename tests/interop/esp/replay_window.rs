//! Tests of the anti-replay window (RFC 4303 section 3.4.3 and appendix A2) with replays, late
//! packets, jumps and forgeries. Each result is compared with a simple set-based model.

use crate::case::{Case, WINDOWS};
use crate::scapy::Scapy;
use holdfast_crypto::AeadAlgorithm;
use holdfast_ipsec::{DropReason, InboundSa};
use std::collections::BTreeSet;

/// A function that encrypts an inner packet into an ESP packet with the given sequence number.
type Seal<'a> = &'a mut dyn FnMut(&Case, u64, &[u8]) -> Vec<u8>;

/// Returns whether scapy encrypts the ESP packets for this test case. One algorithm of each family
/// is enough, because the processing around the cipher is the same for the others.
fn is_encrypted_by_scapy(case: &Case) -> bool {
    let first = |ctr| {
        let is_such = move |algorithm: &AeadAlgorithm| matches!(algorithm, AeadAlgorithm::Composed(composition) if composition.mode.is_ctr() == ctr);
        AeadAlgorithm::every().find(is_such).expect("there are such")
    };
    let whole = [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::ChaCha20Poly1305];
    whole.into_iter().chain([first(false), first(true)]).any(|one| one == case.algorithm)
}

/// A straightforward model of the window in RFC 4303, which stores every accepted sequence number.
struct Model {
    window: u64,
    /// The ESP sequence number just before the first one that the SA uses.
    initial: u64,
    top: u64,
    accepted: BTreeSet<u64>,
}

impl Model {
    fn check(&mut self, number: u64, authentic: bool) -> Result<u64, DropReason> {
        if number + self.window <= self.top {
            return Err(DropReason::TooOld);
        }
        if self.accepted.contains(&number) {
            return Err(DropReason::Replayed);
        }
        if !authentic {
            return Err(DropReason::IcvMismatch);
        }
        self.accepted.insert(number);
        self.top = self.top.max(number);
        Ok(number)
    }

    /// Returns the number of accepted packets, and the number of missing packets below the highest
    /// accepted one.
    fn counts(&self) -> (u64, u64) {
        let accepted = self.accepted.len() as u64;
        (accepted, self.top - self.initial - accepted)
    }
}

/// Returns the ESP sequence numbers for the replay window test in order of arrival, relative to the
/// start of the SA, each with a flag for a forged packet.
fn arrivals(window: u64) -> Vec<(u64, bool)> {
    let honest = [
        1,
        1,
        4,
        2,
        // Jump beyond the window. Numbers left of it are too old, but the oldest number inside it
        // is accepted.
        window + 100,
        101,
        100,
        101,
        window + 100,
    ];
    let forged = [window + 500, 103];
    let after = [
        // The forgeries neither moved the window nor used up their numbers.
        102,
        103,
        window + 500,
        501,
        500,
        // Jump so far that no block of the window's bitmap is kept.
        4 * window + 1_000,
        3 * window + 1_001,
        window + 500,
    ];
    let honest = honest.map(|number| (number, false));
    let forged = forged.map(|number| (number, true));
    honest.into_iter().chain(forged).chain(after.map(|number| (number, false))).collect()
}

fn follow(seal: Seal<'_>, case: &Case, first: u64) {
    let window = u64::from(case.window_packets);
    let initial = first - 1;
    let mut sa = InboundSa::new(&case.parameters(), initial, first + 10 * window + 10_000);
    let mut model = Model { window, initial, top: initial, accepted: BTreeSet::new() };
    let inner = case.inner(61, true);
    for (step, (number, forged)) in arrivals(window).into_iter().enumerate() {
        let sequence = initial + number;
        let mut sealed = seal(case, sequence, &inner);
        if forged {
            let last = sealed.last_mut().expect("not empty");
            *last ^= 1;
        }
        let ours = case.open(&mut sa, &sealed, &inner);
        let expected = model.check(sequence, !forged);
        let what = format!("{case:?} from {first}, step {step}: number {number}");
        assert_eq!(
            ours.as_ref().map(|(_, inner)| inner).ok(),
            expected.ok().map(|_| &inner),
            "{what}"
        );
        assert_eq!(ours.err(), expected.err(), "{what}");
        assert_eq!(sa.right_edge(), model.top, "{what}");
        assert_eq!((sa.packets(), sa.missing()), model.counts(), "{what}");
    }
}

fn follow_everywhere(seal: Seal<'_>, case: &Case) {
    follow(seal, case, 1);
    if case.esn {
        // The low half wraps at packet 151. The jump passes that point by less than the window
        // size, so the window then spans two subspaces: case B of appendix A2.
        follow(seal, case, (5 << 32) - 150);
    }
}

#[test]
fn replay_window_matches_the_model_for_packets_from_scapy() {
    let mut scapy = Scapy::start();
    for case in Case::all().filter(is_encrypted_by_scapy) {
        let seal =
            &mut |case: &Case, sequence, inner: &[u8]| case.sealed_by(&mut scapy, sequence, inner);
        follow_everywhere(seal, &case);
    }
}

/// Compares the replay window with the model for every algorithm. Holdfast encrypts the packets
/// here, because scapy is much slower and `main.rs` shows that the two agree.
#[test]
fn replay_window_matches_the_model_for_every_algorithm() {
    for case in Case::all() {
        follow_everywhere(&mut |case, sequence, inner| case.seal(sequence, inner), &case);
    }
}

/// Passes an authentic ESP packet with this sequence number to the inbound SA, and returns the drop
/// reason if the SA rejects it.
fn arrive(sa: &mut InboundSa, case: &Case, sequence: u64) -> Result<(), DropReason> {
    let inner = case.inner(61, true);
    case.open(sa, &case.seal(sequence, &inner), &inner).map(|_| ())
}

/// Returns the ESP test cases of one algorithm, because the SA's counters do not depend on the
/// algorithm.
fn single_algorithm_cases() -> impl Iterator<Item = Case> {
    let of_it = |case: &Case| case.algorithm == AeadAlgorithm::Aes256Gcm16;
    Case::all().filter(of_it)
}

#[test]
fn missing_esp_sequence_numbers_count_as_lost_until_they_arrive() {
    // Pairs of the arriving number and the missing count after it: no gap, a gap of 1, a gap of 50
    // and a jump of 100. A late packet lowers the count if its number is still in the window.
    let arrivals = [(1, 0), (2, 0), (4, 1), (55, 51), (56, 51), (3, 50), (156, 149), (155, 148)];
    for case in single_algorithm_cases() {
        let mut sa = InboundSa::new(&case.parameters(), 0, 100_000);
        for (number, missing) in arrivals {
            assert_eq!(arrive(&mut sa, &case, number), Ok(()), "{case:?}: number {number}");
            assert_eq!(sa.missing(), missing, "{case:?}: after number {number}");
        }
        let left_behind = arrive(&mut sa, &case, 50);
        let is_wide = case.window_packets > WINDOWS[0];
        assert_eq!(left_behind, if is_wide { Ok(()) } else { Err(DropReason::TooOld) }, "{case:?}");
        assert_eq!(sa.missing(), if is_wide { 147 } else { 148 }, "{case:?}");
    }
}

#[test]
fn esp_replays_are_detected_before_the_replay_window_is_full() {
    for case in single_algorithm_cases() {
        let mut sa = InboundSa::new(&case.parameters(), 0, 100_000);
        let mut all = || (1..=34).map(|number| arrive(&mut sa, &case, number)).collect::<Vec<_>>();
        assert_eq!(all(), [Ok(()); 34], "{case:?}");
        assert_eq!(all(), [Err(DropReason::Replayed); 34], "{case:?}");
        assert_eq!((sa.packets(), sa.missing()), (34, 0), "{case:?}");
    }
}
