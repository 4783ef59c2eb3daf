//! One packet as the kernels of this width take it.

use std::arch::x86_64::*;

use crate::algorithm::NONCE_LEN;
use crate::simd::header::{last_aad_block, lengths};
use crate::simd::schedule::Schedule;
use crate::simd::upcoming::Upcoming;

/// A packet that is to be sealed or opened in place.
pub(super) struct Packet<'a> {
    pub(super) key: &'a Schedule,
    pub(super) nonce: &'a [u8; NONCE_LEN],
    pub(super) aad: &'a [u8],
    pub(super) data: &'a mut [u8],
    pub(super) upcoming: Upcoming,
}

impl Packet<'_> {
    /// Blocks to hash: AAD, data and lengths.
    #[inline]
    pub(super) fn blocks(&self) -> usize {
        self.data.len().div_ceil(16) + 2
    }

    /// GHASH's last block, octets reversed.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn lengths(&self) -> __m128i {
        lengths(self.aad, self.data)
    }

    /// See [`last_aad_block`].
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn last_aad_block(&self) -> __m128i {
        last_aad_block(self.key, self.aad)
    }
}
