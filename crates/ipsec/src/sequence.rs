//! Outbound sequence numbers: their width, and the ranges that the cluster grants.

use std::fmt;

/// The width of an SA's sequence numbers (RFC 4303 sections 2.2 and 2.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Width {
    /// 32-bit sequence numbers, transmitted in full.
    Bits32,
    /// 64-bit extended sequence numbers, of which only the low 32 bits are transmitted.
    Esn,
}

impl Width {
    /// Returns the sequence number width for an SA that has or has not negotiated ESN.
    #[must_use]
    pub const fn from_esn(esn: bool) -> Self {
        if esn { Self::Esn } else { Self::Bits32 }
    }

    /// Returns the largest sequence number that an SA of this width may use. The counter does not
    /// wrap after it (RFC 4303 section 3.3.3).
    #[must_use]
    pub const fn last(self) -> u64 {
        match self {
            Self::Bits32 => u32::MAX as u64,
            // A half-open range cannot contain u64::MAX. No SA reaches that number in practice.
            Self::Esn => u64::MAX - 1,
        }
    }
}

/// The sequence numbers `next..end`, each of which may be used once.
///
/// Taking a number removes it from the range. The type is not `Copy`, so that it cannot be
/// duplicated by accident: holding a range gives the right to use its numbers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SequenceRange {
    next: u64,
    end: u64,
}

impl SequenceRange {
    /// Creates the range of ESP sequence numbers `next..end`, which is empty if `end` is not
    /// greater than `next`. The number 0 is excluded, because an SA's first packet has number 1
    /// (RFC 4303 section 3.3.3).
    #[must_use]
    pub fn new(next: u64, end: u64) -> Self {
        let next = next.max(1);
        Self { next, end: end.max(next) }
    }

    /// Returns an empty range of ESP sequence numbers.
    #[must_use]
    pub const fn empty() -> Self {
        Self { next: 1, end: 1 }
    }

    /// Returns the next ESP sequence number to be taken, provided that the range is not empty.
    #[must_use]
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// Returns the exclusive end of the range of ESP sequence numbers.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// Returns how many ESP sequence numbers remain in the range.
    #[must_use]
    pub const fn len(&self) -> u64 {
        self.end.saturating_sub(self.next)
    }

    /// Returns whether no ESP sequence numbers remain in the range.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes and returns the lowest ESP sequence number of the range.
    #[inline]
    pub fn take(&mut self) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        let number = self.next;
        self.next = number.checked_add(1)?;
        Some(number)
    }

    /// Removes and returns the lowest `count` ESP sequence numbers, or all numbers if fewer remain.
    #[must_use]
    #[inline]
    pub fn take_up_to(&mut self, count: u64) -> Self {
        let middle = self.next.saturating_add(count).min(self.end);
        let taken = Self { next: self.next, end: middle };
        self.next = middle;
        taken
    }

    /// Extends this range of sequence numbers with `following` if the two are contiguous or this
    /// range is empty. Otherwise discards `following`.
    pub fn append(&mut self, following: Self) {
        if self.is_empty() {
            *self = following;
        } else if following.next == self.end {
            self.end = following.end;
        }
    }

    /// Truncates the range to the sequence numbers that are valid for `width`: 32 bits, or 64 bits
    /// with ESN.
    pub fn limit(&mut self, width: Width) {
        self.end = self.end.min(width.last().saturating_add(1)).max(self.next);
    }
}

impl Default for SequenceRange {
    fn default() -> Self {
        Self::empty()
    }
}

impl fmt::Debug for SequenceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.next, self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn esp_sequence_range_yields_each_number_once_in_order_and_skips_zero() {
        let mut range = SequenceRange::new(0, 4);
        let taken: Vec<u64> = std::iter::from_fn(|| range.take()).collect();
        assert_eq!(taken, [1, 2, 3]);
        assert!(range.is_empty());
    }

    #[test]
    fn sequence_range_that_ends_before_its_start_is_empty() {
        assert!(SequenceRange::new(10, 3).is_empty());
    }

    #[test]
    fn taking_several_sequence_numbers_splits_the_range() {
        let mut range = SequenceRange::new(5, 12);
        assert_eq!(range.take_up_to(4), SequenceRange::new(5, 9));
        assert_eq!(range.take_up_to(100), SequenceRange::new(9, 12));
        assert!(range.is_empty());
    }

    #[test]
    fn only_contiguous_sequence_ranges_can_be_appended() {
        let mut range = SequenceRange::empty();
        range.append(SequenceRange::new(5, 9));
        range.append(SequenceRange::new(9, 12));
        assert_eq!(range, SequenceRange::new(5, 12));
        range.append(SequenceRange::new(13, 20));
        range.append(SequenceRange::new(11, 15));
        assert_eq!(range, SequenceRange::new(5, 12));
    }

    #[test]
    fn esp_sequence_range_is_truncated_to_32_bits_without_esn() {
        let mut range = SequenceRange::new(u64::from(u32::MAX), u64::from(u32::MAX) + 100);
        range.limit(Width::Bits32);
        assert_eq!(range.take(), Some(u64::from(u32::MAX)));
        assert_eq!(range.take(), None);
        let mut beyond = SequenceRange::new(1 << 40, 1 << 41);
        beyond.limit(Width::Bits32);
        assert!(beyond.is_empty());
    }

    #[test]
    fn taking_the_last_64_bit_sequence_number_does_not_overflow() {
        let mut range = SequenceRange::new(u64::MAX - 1, u64::MAX);
        assert_eq!(range.take(), Some(u64::MAX - 1));
        assert_eq!(range.take(), None);
    }
}
