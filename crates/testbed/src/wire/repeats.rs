//! Detects ESP packets that repeat a sequence number or an IV.
//!
//! Two cases look alike in a capture but are very different:
//!
//! * A *duplicate* reuses a sequence number or an IV for different bytes or from a different
//!   member. This violates invariant 2 ("commit before use").
//! * A *repeated frame* is captured twice from the same sender with identical bytes, but was
//!   encrypted only once. `AF_PACKET` rings cause this: a frame that the link rejects stays in the
//!   ring and is retried, and a capture at the sender's end sees each attempt although nothing was
//!   transmitted. Repeated frames are counted separately, so that nothing is hidden.
//!
//! Each report also lists nearby sequence numbers that were never seen. A frame that was
//! overwritten in the sender's memory before it was read appears as a later number seen twice and
//! an earlier number missing.

use super::Sender;
use crate::frame::Esp;
use crate::time::{Timestamp, rounded};
use serde::Serialize;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};

/// The maximum number of repeated ESP packets of each kind (identical frame or not) that are
/// reported in detail. All repeats are counted.
const DETAILS_MAX: usize = 32;
/// The distance from a repeated sequence number within which to look for missing numbers: twice a
/// port's ring size.
const NEAR_NUMBERS: u32 = 1_024;
/// The maximum number of missing sequence numbers reported on each side of a repeat, nearest first.
const MISSING_MAX: usize = 8;

/// The time, sender and content hash of one captured ESP frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Observation {
    at: Timestamp,
    sender: Sender,
    /// A hash of the captured bytes of an ESP frame, used to recognize an identical frame.
    digest: u64,
}

/// An ESP packet that repeats a sequence number or an IV.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Repeat {
    esp: Esp,
    /// Whether the ESP packet's sequence number was already captured with the same SPI.
    number: bool,
    /// Whether the ESP packet's IV was already captured with the same SPI.
    iv: bool,
    first: Observation,
    again: Observation,
}

impl Repeat {
    /// Returns whether the repeated ESP packet has the same sender and the same bytes as its first
    /// occurrence.
    fn is_same_frame(&self) -> bool {
        self.first.sender == self.again.sender && self.first.digest == self.again.digest
    }
}

/// The details of a repeated sequence number or IV, for reports.
#[derive(Debug, Clone, Serialize)]
pub struct RepeatDetails {
    /// The SPI of the repeated ESP packet, in hexadecimal.
    pub spi: String,
    /// The sequence number of the repeated ESP packet.
    pub sequence: u32,
    /// The explicit IV of the repeated ESP packet, in hexadecimal.
    pub iv: String,
    /// Whether the ESP packet's sequence number was already captured with the same SPI.
    pub number_repeated: bool,
    /// Whether the ESP packet's IV was already captured with the same SPI.
    pub iv_repeated: bool,
    /// Whether the repeated ESP packet has the same sender and the same bytes as its first
    /// occurrence.
    pub same_frame: bool,
    /// The time at which the repeated ESP sequence number or IV first occurred, from the start of
    /// the observation.
    pub first_at_s: f64,
    /// The host that first sent the repeated ESP sequence number or IV.
    pub first_from: String,
    /// The time between the first and the second use of the ESP sequence number or IV.
    pub again_after_ms: f64,
    /// The host that sent the ESP sequence number or IV for the second time.
    pub again_from: String,
    /// The ESP sequence numbers slightly below a repeated number that were never seen, nearest
    /// first.
    pub missing_before: Vec<u32>,
    /// The ESP sequence numbers slightly above a repeated number that were never seen, nearest
    /// first.
    pub missing_after: Vec<u32>,
}

impl std::fmt::Display for RepeatDetails {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match (self.number_repeated, self.iv_repeated) {
            (true, true) => "sequence number and IV",
            (true, false) => "sequence number",
            _ => "IV",
        };
        let kind = if self.same_frame { "an identical frame" } else { "a DIFFERENT frame" };
        write!(
            f,
            "SPI {}, sequence number {}: the {what} appeared at {:.6} s from {}, and {:.3} ms later from {} in {kind}; \
             nearby sequence numbers never seen: {:?} before, {:?} after",
            self.spi,
            self.sequence,
            self.first_at_s,
            self.first_from,
            self.again_after_ms,
            self.again_from,
            self.missing_before,
            self.missing_after
        )
    }
}

/// A record of all ESP sequence numbers and IVs seen, and of any repeats.
#[derive(Debug, Default)]
pub struct Repeats {
    /// The first captured ESP packet for each pair of SPI and sequence number.
    numbers: HashMap<(u32, u32), Observation>,
    /// The sequence number of the first captured ESP packet for each pair of SPI and IV.
    ivs: HashMap<(u32, u64), u32>,
    /// The lowest and highest ESP sequence numbers captured for each SPI.
    span: BTreeMap<u32, (u32, u32)>,
    found: Vec<Repeat>,
    /// Sequence numbers reused for different bytes or by a different sender.
    pub duplicate_numbers: u64,
    /// IVs reused for different bytes or by a different sender.
    pub duplicate_ivs: u64,
    /// The number of ESP frames that were captured a second time with the same bytes and sender.
    pub repeated_frames: u64,
}

impl Repeats {
    /// Records an ESP packet and the captured bytes of its frame.
    pub(super) fn record(&mut self, at: Timestamp, sender: Sender, esp: Esp, frame: &[u8]) {
        let mut hasher = DefaultHasher::new();
        frame.hash(&mut hasher);
        let snapshot = Observation { at, sender, digest: hasher.finish() };
        let Esp { spi, sequence, iv } = esp;
        let (low, high) = self.span.entry(spi).or_insert((sequence, sequence));
        (*low, *high) = ((*low).min(sequence), (*high).max(sequence));
        let of_number = match self.numbers.entry((spi, sequence)) {
            Entry::Occupied(known) => Some(*known.get()),
            Entry::Vacant(free) => {
                free.insert(snapshot);
                None
            }
        };
        let of_iv = match self.ivs.entry((spi, iv)) {
            Entry::Occupied(known) => self.numbers.get(&(spi, *known.get())).copied(),
            Entry::Vacant(free) => {
                free.insert(sequence);
                None
            }
        };
        let Some(before) = of_number.or(of_iv) else { return };
        let (first, again) = if before.at <= at { (before, snapshot) } else { (snapshot, before) };
        let (number, iv) = (of_number.is_some(), of_iv.is_some());
        self.count(Repeat { esp, number, iv, first, again });
    }

    fn count(&mut self, repeat: Repeat) {
        if repeat.is_same_frame() {
            self.repeated_frames += 1;
        } else {
            self.duplicate_numbers += u64::from(repeat.number);
            self.duplicate_ivs += u64::from(repeat.iv);
        }
        // Limit each kind separately, so that many repeated frames cannot crowd out the duplicates.
        let detailed = |repeats: &[Repeat]| {
            repeats.iter().filter(|other| other.is_same_frame() == repeat.is_same_frame()).count()
        };
        if detailed(&self.found) < DETAILS_MAX {
            self.found.push(repeat);
        }
    }

    /// Returns the details of the first repeated ESP sequence numbers, IVs and frames, with times
    /// relative to `begin`.
    pub fn details(&self, begin: Timestamp) -> Vec<RepeatDetails> {
        let mut found: Vec<&Repeat> = self.found.iter().collect();
        found.sort_by_key(|repeat| (repeat.is_same_frame(), repeat.first.at));
        found.into_iter().map(|repeat| self.describe(repeat, begin)).collect()
    }

    fn describe(&self, repeat: &Repeat, begin: Timestamp) -> RepeatDetails {
        let Repeat { esp: Esp { spi, sequence, iv }, first, again, .. } = *repeat;
        let (low, high) = self.span.get(&spi).copied().unwrap_or((sequence, sequence));
        let missing = |near: &mut dyn Iterator<Item = u32>| -> Vec<u32> {
            near.filter(|number| !self.numbers.contains_key(&(spi, *number)))
                .take(MISSING_MAX)
                .collect()
        };
        let lowest = low.max(sequence.saturating_sub(NEAR_NUMBERS));
        let highest = high.min(sequence.saturating_add(NEAR_NUMBERS));
        RepeatDetails {
            spi: format!("{spi:08x}"),
            sequence,
            iv: format!("{iv:016x}"),
            number_repeated: repeat.number,
            iv_repeated: repeat.iv,
            same_frame: repeat.is_same_frame(),
            // Keep microseconds, which is the full resolution of a capture's timestamps.
            first_at_s: (first.at.s_since(begin) * 1e6).round() / 1e6,
            first_from: first.sender.to_string(),
            again_after_ms: rounded(again.at.ms_since(first.at)),
            again_from: again.sender.to_string(),
            missing_before: missing(&mut (lowest..sequence).rev()),
            missing_after: missing(&mut (sequence..=highest)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Sender = Sender::Member(1);
    const SECOND: Sender = Sender::Member(2);

    fn esp(sequence: u32, iv: u64) -> Esp {
        Esp { spi: 7, sequence, iv }
    }

    fn at(ms: u64) -> Timestamp {
        Timestamp::default().plus_ms(ms)
    }

    fn counts(repeats: &Repeats) -> [u64; 3] {
        [repeats.duplicate_numbers, repeats.duplicate_ivs, repeats.repeated_frames]
    }

    #[test]
    fn capture_analysis_does_not_count_an_identical_esp_frame_as_nonce_reuse() {
        let mut repeats = Repeats::default();
        repeats.record(at(1), FIRST, esp(5, 5), b"bytes");
        repeats.record(at(2), FIRST, esp(5, 5), b"bytes");
        assert_eq!(counts(&repeats), [0, 0, 1]);
    }

    #[test]
    fn capture_analysis_flags_an_esp_sequence_number_reused_with_other_bytes_or_by_another_sender()
    {
        for (sender, bytes) in [(FIRST, b"other"), (SECOND, b"bytes")] {
            let mut repeats = Repeats::default();
            repeats.record(at(1), FIRST, esp(5, 5), b"bytes");
            repeats.record(at(2), sender, esp(5, 5), bytes);
            assert_eq!(counts(&repeats), [1, 1, 0]);
        }
    }

    #[test]
    fn capture_analysis_counts_iv_reuse_separately_from_sequence_number_reuse() {
        let mut repeats = Repeats::default();
        repeats.record(at(1), FIRST, esp(5, 5), b"bytes");
        repeats.record(at(2), FIRST, esp(6, 5), b"bytes and more");
        assert_eq!(counts(&repeats), [0, 1, 0]);
    }

    #[test]
    fn capture_analysis_reports_duplicate_esp_with_times_senders_and_missing_numbers() {
        let mut repeats = Repeats::default();
        for number in (1..=600).filter(|number| ![88, 90, 603].contains(number)) {
            repeats.record(at(number), FIRST, esp(number as u32, number), &number.to_be_bytes());
        }
        repeats.record(at(2_000), SECOND, esp(600, 600), b"other");
        let output = repeats.details(at(0));
        let [repeat] = output.as_slice() else { panic!("{output:?}") };
        assert_eq!((repeat.first_at_s, repeat.again_after_ms), (0.6, 1_400.0));
        assert_eq!(
            (repeat.first_from.as_str(), repeat.again_from.as_str()),
            ("member 1", "member 2")
        );
        assert_eq!(
            (repeat.missing_before.as_slice(), repeat.missing_after.len()),
            (&[90, 88][..], 0)
        );
        assert!(repeat.to_string().contains("a DIFFERENT frame"), "{repeat}");
    }

    #[test]
    fn capture_analysis_names_the_first_sender_of_duplicate_esp_in_any_file_order() {
        let mut repeats = Repeats::default();
        repeats.record(at(9), SECOND, esp(5, 5), b"bytes");
        repeats.record(at(2), FIRST, esp(5, 5), b"other");
        let output = repeats.details(at(0));
        assert_eq!(output.first().map(|repeat| repeat.first_from.as_str()), Some("member 1"));
    }

    #[test]
    fn capture_analysis_reports_a_reused_sequence_number_among_many_identical_frames() {
        let mut repeats = Repeats::default();
        for _ in 0..1_000 {
            repeats.record(at(1), FIRST, esp(5, 5), b"bytes");
        }
        repeats.record(at(2), SECOND, esp(5, 5), b"bytes");
        assert_eq!(counts(&repeats), [1, 1, 999]);
        let output = repeats.details(at(0));
        assert_eq!(output.len(), DETAILS_MAX + 1);
        assert_eq!(output.first().map(|repeat| repeat.same_frame), Some(false));
    }
}
