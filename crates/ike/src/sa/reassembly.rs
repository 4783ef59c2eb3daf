//! Reassembly of fragmented IKE messages (RFC 7383 section 2.6).

use std::collections::BTreeMap;

use holdfast_packet::Nanos;

use crate::codec::PayloadType;
use crate::sa::encryption::FragmentNumber;

/// The maximum number of fragments per IKE message. 64 fragments of 576 bytes hold more than any
/// useful message.
const FRAGMENTS_MAX: u16 = 64;
/// The maximum size of a reassembled IKE message's content, in bytes.
const CONTENT_MAX: usize = 32 * 1024;
/// The time after which an IKE message with missing fragments is discarded, in milliseconds.
const INCOMPLETE_MS: u64 = 30_000;

/// The authenticated fragments of one IKE message that have arrived so far.
#[derive(Debug)]
pub(crate) struct Reassembly {
    message_id: u32,
    total: u16,
    begun: Nanos,
    first: PayloadType,
    chunks: BTreeMap<u16, Vec<u8>>,
}

/// The error for an invalid IKE fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidFragment;

/// One decrypted and authenticated fragment of an IKE message (RFC 7383).
#[derive(Debug)]
pub(crate) struct Fragment {
    pub(crate) message_id: u32,
    pub(crate) place: FragmentNumber,
    /// The type of the first inner payload of a fragmented IKE message. Only fragment 1 carries it.
    pub(crate) first: PayloadType,
    pub(crate) content: Vec<u8>,
}

impl Reassembly {
    /// Adds an IKE fragment to the partly reassembled message in `slot`. Returns the whole message
    /// once it is complete.
    ///
    /// # Errors
    /// [`InvalidFragment`] if the fragment's numbers are invalid, it is a duplicate, its fragment
    /// total is lower than that of earlier fragments, or the message exceeds the limits.
    pub(crate) fn accept(
        slot: &mut Option<Self>,
        now: Nanos,
        fragment: Fragment,
    ) -> Result<Option<(PayloadType, Vec<u8>)>, InvalidFragment> {
        let FragmentNumber { number, total } = fragment.place;
        if number == 0 || number > total || total > FRAGMENTS_MAX {
            return Err(InvalidFragment);
        }
        // If the same message arrives split into more fragments, reassembly starts over (section
        // 2.5.2).
        let outdated = |known: &Self| {
            known.message_id != fragment.message_id
                || total > known.total
                || now.ms_since(known.begun) > INCOMPLETE_MS
        };
        if slot.as_ref().is_some_and(outdated) {
            *slot = None;
        }
        let known = slot.get_or_insert_with(|| Self {
            message_id: fragment.message_id,
            total,
            begun: now,
            first: PayloadType::NONE,
            chunks: BTreeMap::new(),
        });
        let held: usize = known.chunks.values().map(Vec::len).sum();
        if total < known.total
            || known.chunks.contains_key(&number)
            || held + fragment.content.len() > CONTENT_MAX
        {
            return Err(InvalidFragment);
        }
        if number == 1 {
            known.first = fragment.first;
        }
        known.chunks.insert(number, fragment.content);
        if known.chunks.len() < usize::from(total) {
            return Ok(None);
        }
        Ok(slot.take().map(|whole| (whole.first, whole.chunks.into_values().flatten().collect())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(number: u16, total: u16, content: &[u8]) -> Fragment {
        let first = if number == 1 { PayloadType::NONCE } else { PayloadType::NONE };
        let place = FragmentNumber { number, total };
        Fragment { message_id: 1, place, first, content: content.to_vec() }
    }

    #[test]
    fn ike_fragments_are_reassembled_in_any_order() {
        let mut slot = None;
        let now = Nanos::ZERO;
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(3, 3, b"c")), Ok(None));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(1, 3, b"a")), Ok(None));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(1, 3, b"a")), Err(InvalidFragment));
        let whole = Reassembly::accept(&mut slot, now, fragment(2, 3, b"b"));
        assert_eq!(whole, Ok(Some((PayloadType::NONCE, b"abc".to_vec()))));
        assert!(slot.is_none());
    }

    #[test]
    fn ike_fragment_with_a_higher_total_count_restarts_reassembly() {
        let mut slot = None;
        let now = Nanos::ZERO;
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(1, 2, b"a")), Ok(None));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(2, 3, b"y")), Ok(None));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(2, 2, b"b")), Err(InvalidFragment));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(1, 3, b"x")), Ok(None));
        let whole = Reassembly::accept(&mut slot, now, fragment(3, 3, b"z"));
        assert_eq!(whole, Ok(Some((PayloadType::NONCE, b"xyz".to_vec()))));
    }

    #[test]
    fn invalid_ike_fragment_numbers_and_oversized_messages_are_rejected() {
        let now = Nanos::ZERO;
        for (number, total) in [(0, 1), (2, 1), (1, 0), (1, FRAGMENTS_MAX + 1)] {
            let refused = Reassembly::accept(&mut None, now, fragment(number, total, b"a"));
            assert_eq!(refused, Err(InvalidFragment), "{number} of {total}");
        }
        let mut slot = None;
        let half = vec![0; CONTENT_MAX / 2 + 1];
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(1, 3, &half)), Ok(None));
        assert_eq!(Reassembly::accept(&mut slot, now, fragment(2, 3, &half)), Err(InvalidFragment));
    }

    #[test]
    fn incomplete_fragmented_ike_message_is_discarded_after_the_timeout() {
        let mut slot = None;
        assert_eq!(Reassembly::accept(&mut slot, Nanos::ZERO, fragment(1, 2, b"a")), Ok(None));
        let late = Nanos::from_ms(INCOMPLETE_MS + 1);
        assert_eq!(Reassembly::accept(&mut slot, late, fragment(2, 2, b"b")), Ok(None));
    }
}
