//! The keys of four packets that run in lockstep and share vectors.

use std::arch::x86_64::*;

use super::vector::{broadcast, broadcast_block, broadcast_from_memory, join, spread};
use crate::simd::blocks::load_block;
use crate::simd::burst::LOCKSTEP;
use crate::simd::job::Expanded;
use crate::simd::same_sa_run::SameSaRun;
use crate::simd::schedule::{BLOCKS, Schedule, Size};
use crate::simd::width::{Key, Wide};

pub(super) type Keys<'a, const SAME: bool, const B: usize = BLOCKS> =
    crate::simd::keys::Keys<'a, __m512i, SAME, B>;

impl<'a> Keys<'a, true> {
    /// Returns the AES-GCM keys for consecutive similar packets of one SA.
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn same(same_sa: &SameSaRun<'_, impl Expanded>, key: &Key<'a, Wide>) -> Self {
        let [tag, aad_power] = same_sa.hash(key.schedule);
        let hashed = [broadcast_block(tag), broadcast_block(aad_power)];
        Self::new([key.schedule; LOCKSTEP], key.size, hashed)
    }
}

impl<'a, const B: usize> Keys<'a, false, B> {
    /// Returns the AES-GCM keys for four packets that each have their own key.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn each(schedules: [&'a Schedule<B>; LOCKSTEP], size: Size) -> Self {
        Self::new(schedules, size, [_mm512_setzero_si512(); 2])
    }
}

impl<const SAME: bool, const B: usize> Keys<'_, SAME, B> {
    /// Returns the AES keys of one round for four packets that are encrypted together: a key vector
    /// for each packet's own blocks, and one for the vectors that hold one block of each packet.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn round(&self, round: usize) -> ([__m512i; LOCKSTEP], __m512i) {
        let [a, b, c, d] = self.schedules;
        if SAME {
            let all = broadcast(a.round_key(round));
            return ([all; LOCKSTEP], all);
        }
        let each = [
            broadcast_from_memory(a.round_key(round)),
            broadcast_from_memory(b.round_key(round)),
            broadcast_from_memory(c.round_key(round)),
            broadcast_from_memory(d.round_key(round)),
        ];
        (each, spread(each))
    }

    /// Returns the last AES round key for the blocks that mask the GCM tags of four packets
    /// processed together. If the packets belong to one SA (`SAME`), the part that all their tags
    /// share is XORed into the key.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn last_of_masks(&self, last: __m512i) -> __m512i {
        if SAME { _mm512_xor_si512(last, self.tag) } else { last }
    }

    /// Returns the power H^`exponent` of each packet's GHASH key, for a vector that holds one block
    /// of each of the four packets.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn power(&self, exponent: usize) -> __m512i {
        let [a, b, c, d] = self.schedules;
        if SAME {
            return broadcast(a.power(exponent));
        }
        join([
            load_block(a.power(exponent)),
            load_block(b.power(exponent)),
            load_block(c.power(exponent)),
            load_block(d.power(exponent)),
        ])
    }
}
