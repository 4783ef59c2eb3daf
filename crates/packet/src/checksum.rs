//! The Internet checksum (RFC 1071) and its incremental update (RFC 1624).

use std::net::{Ipv4Addr, Ipv6Addr};

/// A running one's complement sum over 16-bit words.
///
/// Every slice added except the last must have an even length, because a trailing odd byte is
/// padded immediately.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sum(u64);

impl Sum {
    /// Creates an empty Internet checksum accumulator.
    pub const fn new() -> Self {
        Self(0)
    }

    /// Adds `bytes` to the Internet checksum, padding a trailing odd byte with zero.
    #[must_use]
    #[inline]
    pub fn with(self, bytes: &[u8]) -> Self {
        self.with_word(swapped_sum(bytes).swap_bytes())
    }

    /// Adds one 16-bit word to the Internet checksum.
    #[must_use]
    #[inline]
    pub const fn with_word(self, word: u16) -> Self {
        Self(self.0.wrapping_add(word as u64))
    }

    /// Adds the IPv4 pseudo-header of UDP and TCP to the checksum (RFC 768, RFC 9293 3.1).
    #[must_use]
    pub fn with_pseudo_header(
        self,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        protocol: u8,
        len: u16,
    ) -> Self {
        self.with(&source.octets())
            .with(&destination.octets())
            .with(&[0, protocol])
            .with(&len.to_be_bytes())
    }

    /// Adds the IPv6 pseudo-header to the checksum (RFC 8200, 8.1).
    #[must_use]
    pub fn with_pseudo_header_v6(
        self,
        source: Ipv6Addr,
        destination: Ipv6Addr,
        protocol: u8,
        len: u32,
    ) -> Self {
        self.with(&source.octets())
            .with(&destination.octets())
            .with(&len.to_be_bytes())
            .with(&[0, 0, 0, protocol])
    }

    /// Returns the checksum to store, which is the complement of the folded sum.
    #[inline]
    pub fn finish(self) -> u16 {
        !fold(self.0)
    }

    /// Returns whether the summed data, including its checksum field, has a correct checksum.
    #[inline]
    pub fn is_valid(self) -> bool {
        fold(self.0) == 0xffff
    }
}

/// Returns the ones' complement sum of `bytes`, with its two bytes swapped.
///
/// The loop adds 64 bits at a time, in little-endian order. The sum depends neither on the word size
/// nor on the byte order once it is folded (RFC 1071, 2B and 2C).
#[inline]
pub(crate) fn swapped_sum(bytes: &[u8]) -> u16 {
    let word = |word: &[u8; 8]| u128::from(u64::from_le_bytes(*word));
    let (blocks, rest) = bytes.as_chunks::<32>();
    let of_block = |block: &[u8; 32]| block.as_chunks().0.iter().map(word).sum::<u128>();
    let (quads, rest) = rest.as_chunks();
    let quads: u64 = quads.iter().map(|quad| u64::from(u32::from_le_bytes(*quad))).sum();
    let last = rest.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let sum = blocks.iter().map(of_block).sum::<u128>() + u128::from(quads + last);
    let (sum, carry) = (sum as u64).overflowing_add((sum >> 64) as u64);
    let sum = sum + u64::from(carry);
    // Adding the rotated value leaves the sum of both halves, with its carry, in the upper half.
    let sum = (sum.wrapping_add(sum.rotate_left(32)) >> 32) as u32;
    (sum.wrapping_add(sum.rotate_left(16)) >> 16) as u16
}

/// The multiplicative inverse of 2^16 - 1 modulo 2^64.
const INVERSE: u64 = 0x0001_0001_0001_0001_u64.wrapping_neg();
const _: () = assert!(INVERSE.wrapping_mul(0xffff) == 1);

/// Returns whether an IPv4 header without options has a correct checksum.
///
/// The checksum is correct if the sum is a nonzero multiple of 2^16 - 1. This does not depend on
/// byte order (RFC 1071, 2B) or on word size, so the header is summed as little-endian 32-bit
/// words.
#[inline]
pub fn header_is_valid(header: &[u8; 20]) -> bool {
    let [a, b, c, d, e] = {
        let (words, _) = header.as_chunks::<4>();
        let mut sums = [0; 5];
        for (sum, word) in sums.iter_mut().zip(words) {
            *sum = u64::from(u32::from_le_bytes(*word));
        }
        sums
    };
    // Divisibility test (H. Warren, "Hacker's Delight", 10-17): multiplying a multiple of 2^16 - 1
    // by the inverse gives the quotient, and any other number gives a larger result. Subtracting 1
    // excludes a sum of 0.
    let quotient = (a + b + c + d + e).wrapping_mul(INVERSE);
    quotient.wrapping_sub(1) < u64::MAX / 0xffff
}

/// The number of leading bytes of an IPv4 header that contain all fields, except the checksum, that
/// vary between packets from one sender to one receiver.
pub const FRONT_LEN: usize = 8;

/// Returns the checksum of a header, given its first bytes in `front` and the sum of its other
/// bytes in `rest`. The arguments and the result are in network byte order.
///
/// The sum does not depend on byte order (RFC 1071, 2B), so no bytes are swapped.
#[inline]
#[must_use]
pub const fn from_partial_sum(front: [u8; FRONT_LEN], rest: [u8; 2]) -> [u8; 2] {
    let sum = fold(u64::from_ne_bytes(front)) as u32 + u16::from_ne_bytes(rest) as u32;
    (!(sum + (sum >> 16)) as u16).to_ne_bytes()
}

/// Folds a sum of unswapped network-order words into the form that [`from_partial_sum`] takes as
/// `rest`.
#[inline]
pub(crate) const fn folded(sum: u64) -> [u8; 2] {
    fold(sum).to_ne_bytes()
}

/// Returns the Internet checksum of `bytes`. The checksum field in `bytes` must be zero.
pub fn checksum(bytes: &[u8]) -> u16 {
    Sum::new().with(bytes).finish()
}

/// Returns the checksum after one 16-bit word has changed from `old` to `new` (RFC 1624, equation
/// 3).
#[inline]
pub fn update(checksum: u16, old: u16, new: u16) -> u16 {
    !fold(u64::from(!checksum) + u64::from(!old) + u64::from(new))
}

/// Folds a ones' complement sum to 16 bits without branches.
#[inline]
const fn fold(sum: u64) -> u16 {
    // Adding the rotated value leaves the sum of both halves, including the carry, in the upper half.
    let half = (sum.wrapping_add(sum.rotate_left(32)) >> 32) as u32;
    (half.wrapping_add(half.rotate_left(16)) >> 16) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn checksum_matches_the_example_of_rfc_1071_section_3() {
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
    }

    #[test]
    fn largest_checksum_sums_fold_to_sixteen_bits() {
        let by_remainder = |sum: u64| if sum == 0 { 0 } else { ((sum - 1) % 0xffff + 1) as u16 };
        for sum in [0, 1, 0xffff, 0x1_0000, 0x1_fffe, 0xffff_ffff, u64::MAX, u64::MAX - 1, 1 << 63]
        {
            assert_eq!(fold(sum), by_remainder(sum), "{sum:#x}");
        }
    }

    #[test]
    fn checksum_update_matches_the_example_of_rfc_1624_section_4() {
        assert_eq!(update(0xdd2f, 0x5555, 0x3285), 0x0000);
    }

    proptest! {
        #[test]
        fn ipv4_header_checksum_check_agrees_with_the_generic_checksum(
            mut header: [u8; 20], stored: bool
        ) {
            if stored {
                header[10..12].fill(0);
                let sum = checksum(&header);
                header[10..12].copy_from_slice(&sum.to_be_bytes());
            }
            prop_assert_eq!(header_is_valid(&header), Sum::new().with(&header).is_valid());
        }

        #[test]
        fn checksum_from_a_partial_sum_equals_the_full_checksum(front: [u8; FRONT_LEN], rest: [u8; 12]) {
            let sum = (!checksum(&rest)).to_be_bytes();
            let whole = [front.as_slice(), &rest].concat();
            prop_assert_eq!(from_partial_sum(front, sum), checksum(&whole).to_be_bytes());
        }

        #[test]
        fn data_with_its_computed_checksum_is_valid(mut bytes in prop::collection::vec(any::<u8>(), 2..200)) {
            bytes[..2].fill(0);
            let sum = checksum(&bytes);
            bytes[..2].copy_from_slice(&sum.to_be_bytes());
            prop_assert!(Sum::new().with(&bytes).is_valid());
        }

        #[test]
        fn incremental_checksum_update_equals_recomputation(mut words in prop::collection::vec(any::<u16>(), 3..20), new: u16) {
            words[0] = 0x4500; // avoids an all-zero sum, which has two representations
            let bytes = |words: &[u16]| words.iter().flat_map(|w| w.to_be_bytes()).collect::<Vec<_>>();
            let before = checksum(&bytes(&words));
            let old = std::mem::replace(&mut words[1], new);
            prop_assert_eq!(update(before, old, new), checksum(&bytes(&words)));
        }
    }
}
