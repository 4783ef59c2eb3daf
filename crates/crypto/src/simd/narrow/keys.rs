//! The keys of four packets that run in lockstep, as two pairs that each share vectors.

use std::arch::x86_64::*;

use super::vector::{broadcast, join};
use crate::simd::blocks::load_block;
use crate::simd::burst::{self, LOCKSTEP};
use crate::simd::job::Expanded;
use crate::simd::same_sa_run::SameSaRun;
use crate::simd::width::Narrow;

pub(super) type Keys<'a, const SAME: bool> = crate::simd::keys::Keys<'a, __m256i, SAME>;

impl<'a> Keys<'a, true> {
    /// Returns the AES-GCM keys for consecutive similar packets of one SA, or `None` if their key
    /// was not expanded for the 256-bit kernels.
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn same(same_sa: &SameSaRun<'a, impl Expanded>) -> Option<Self> {
        let key = same_sa.key::<Narrow>()?;
        let [tag, aad_power] = same_sa.hash(key.schedule);
        let hashed = [_mm256_broadcastsi128_si256(tag), _mm256_broadcastsi128_si256(aad_power)];
        Some(Self::new([key.schedule; LOCKSTEP], key.size, hashed))
    }
}

impl<'a> Keys<'a, false> {
    /// Returns the AES-GCM keys for four packets that each have their own key.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn each(keys: burst::Keys<'a>) -> Self {
        Self::new(keys.schedules, keys.size, [_mm256_setzero_si256(); 2])
    }
}

impl<const SAME: bool> Keys<'_, SAME> {
    /// Returns an AES round key for two packets that are processed together, as three vectors: the
    /// first packet's key in both halves, the second packet's key in both halves, and one key in
    /// each half.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn round<const PAIR: usize>(&self, round: usize) -> [__m256i; 3] {
        let a = broadcast(self.schedule(2 * PAIR).round_key(round));
        if SAME {
            return [a, a, a];
        }
        let b = broadcast(self.schedule(2 * PAIR + 1).round_key(round));
        [a, b, _mm256_blend_epi32::<0xF0>(a, b)]
    }

    /// Returns the last AES round key for the blocks that mask the tags of a pair of packets. If
    /// the packets belong to one SA (`SAME`), it includes the constant part of the tags.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn last_of_mask(&self, last: __m256i) -> __m256i {
        if SAME { _mm256_xor_si256(last, self.tag) } else { last }
    }

    /// Returns the power H^`exponent` of each packet's GHASH key, for a vector that holds one block
    /// of each packet of a pair.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn power<const PAIR: usize>(&self, exponent: usize) -> __m256i {
        let a = self.schedule(2 * PAIR).power(exponent);
        if SAME {
            return broadcast(a);
        }
        join(load_block(a), load_block(self.schedule(2 * PAIR + 1).power(exponent)))
    }
}
