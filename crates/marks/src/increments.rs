//! A compact list of the amounts by which marks have risen.
//!
//! Each entry is the varint `8 * gap + size`. The gap is the number of slots since the previous entry
//! that have none. Sizes 0 to 6 stand for increments of 1 to 7. Size 7 is followed by a varint with
//! the increment minus 8. The busier the SAs are, the smaller are the gaps, so under load most entries
//! take one byte.

use crate::table::SLOTS_MAX;
use prost::encoding::{decode_varint, encode_varint};

const SIZE_BITS: u32 = 3;

/// The size that is followed by the rest of the increment.
const LARGE: u64 = (1 << SIZE_BITS) - 1;

/// The smallest number whose varint has two bytes.
const TWO_BYTES: u64 = 0x80;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Increments {
    bytes: Vec<u8>,
    /// The slot after that of the last entry.
    end: usize,
}

impl Increments {
    /// Returns the list in `bytes`, unless it is malformed.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let end = read(bytes, |_, _| {})?;
        Some(Self { bytes: bytes.to_vec(), end })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Appends an increment of at least 1. Slots must be added in ascending order.
    #[inline]
    pub(crate) fn push(&mut self, slot: usize, increment: u32) {
        let gap = (slot - self.end) as u64;
        self.end = slot + 1;

        let excess = u64::from(increment) - 1;
        let head = gap << SIZE_BITS | excess.min(LARGE);
        if head < TWO_BYTES {
            self.bytes.push(head as u8);
        } else {
            encode_varint(head, &mut self.bytes);
        }

        if excess >= LARGE {
            encode_varint(excess - LARGE, &mut self.bytes);
        }
    }

    /// Calls `each` with every slot and its increment.
    pub(crate) fn for_each(&self, each: impl FnMut(usize, u64)) {
        read(&self.bytes, each);
    }
}

/// Passes the entries to `each`, and returns the slot after the last one if all are well-formed.
fn read(mut bytes: &[u8], mut each: impl FnMut(usize, u64)) -> Option<usize> {
    let mut end = 0_usize;
    while !bytes.is_empty() {
        let head = number(&mut bytes)?;
        let gap = usize::try_from(head >> SIZE_BITS).ok()?;
        let slot = end.checked_add(gap).filter(|slot| *slot < SLOTS_MAX)?;

        let size = head & LARGE;
        let rest = if size == LARGE { number(&mut bytes)? } else { 0 };
        each(slot, rest.checked_add(size + 1)?);
        end = slot + 1;
    }
    Some(end)
}

#[inline(always)]
fn number(bytes: &mut &[u8]) -> Option<u64> {
    match **bytes {
        [first, ref rest @ ..] if u64::from(first) < TWO_BYTES => {
            *bytes = rest;
            Some(first.into())
        }
        _ => decode_varint(bytes).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_at_the_edges_of_each_length_are_read_back() {
        let entries = [(0, 1), (16, 7), (33, 1), (34, 8), (35, 136), (SLOTS_MAX - 1, u32::MAX)];
        let mut increments = Increments::default();
        let lengths = entries.map(|(slot, increment)| {
            let before = increments.bytes().len();
            increments.push(slot, increment);
            increments.bytes().len() - before
        });
        assert_eq!(lengths, [1, 1, 2, 2, 3, 9]);

        let mut read = Vec::new();
        Increments::parse(increments.bytes()).unwrap().for_each(|slot, by| read.push((slot, by)));
        assert_eq!(read, entries.map(|(slot, increment)| (slot, u64::from(increment))));
    }
}
