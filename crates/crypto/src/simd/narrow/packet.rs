//! The input of the 256-bit single-packet kernels.

use std::arch::x86_64::*;

use crate::algorithm::NONCE_LEN;
use crate::simd::header::{last_aad_block, lengths};
use crate::simd::schedule::Schedule;
use crate::simd::upcoming::Upcoming;

/// A packet to encrypt or decrypt in place.
pub(super) struct Packet<'a> {
    pub(super) key: &'a Schedule,
    pub(super) nonce: &'a [u8; NONCE_LEN],
    pub(super) aad: &'a [u8],
    pub(super) data: &'a mut [u8],
    pub(super) upcoming: Upcoming,
}

impl Packet<'_> {
    /// Returns the number of GHASH blocks: the last AAD block, the data and the lengths.
    #[inline]
    pub(super) fn blocks(&self) -> usize {
        self.data.len().div_ceil(16) + 2
    }

    /// Returns GHASH's final lengths block, byte-reversed.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn lengths(&self) -> __m128i {
        lengths(self.aad, self.data)
    }

    /// Returns the last AAD block as input for GHASH; see [`last_aad_block`].
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn last_aad_block(&self) -> __m128i {
        last_aad_block(self.key, self.aad)
    }
}
