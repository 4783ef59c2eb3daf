//! GCM counter blocks, two per vector.

use std::arch::x86_64::*;

use super::vector::{broadcast, join_words, load_blocks};
use crate::simd::counters::{SPAN, counter_low_bytes};
use crate::simd::schedule::Schedule;

/// The number of 256-bit vectors of a packet that AES encrypts in one step (a group). Only a
/// packet's last group may have fewer.
pub(super) const GROUP: usize = 4;

/// A generator of a packet's GCM counter blocks, starting at 1. Each block is already XOR-ed with
/// the first round key.
pub(super) struct Counters {
    /// The GCM nonce XOR-ed with the first AES round key, in every block.
    nonce: __m256i,
    /// The GCM counter block without its last byte: `nonce` with the upper three bytes of the
    /// counter.
    span: __m256i,
    /// The number of GCM counter blocks generated so far, a multiple of the blocks per group.
    made: usize,
}

impl Counters {
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn new(key: &Schedule, nonce: &[u8; 12]) -> Self {
        let nonce = _mm256_xor_si256(load_nonce(nonce), broadcast(key.round_key(0)));
        Self { nonce, span: nonce, made: 0 }
    }

    /// Returns the next `VECTORS` vectors of GCM counter blocks.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn next<const VECTORS: usize>(&mut self) -> [__m256i; VECTORS] {
        let at = self.made % SPAN;
        let mut blocks = [self.span; VECTORS];
        for (index, block) in blocks.iter_mut().enumerate() {
            *block = _mm256_xor_si256(self.span, load_blocks(counter_low_bytes(at + 2 * index)));
        }
        self.made += 2 * GROUP;
        if VECTORS == GROUP && at == SPAN - 2 * GROUP {
            // The last counter of this group carries into the upper three bytes.
            let upper = (self.made as u32).swap_bytes().cast_signed();
            let next = _mm256_set_epi32(upper, 0, 0, 0, upper, 0, 0, 0);
            let next = _mm256_xor_si256(self.nonce, next);
            if let Some(last) = blocks.last_mut() {
                let crossed = _mm256_xor_si256(self.span, next);
                let crossed = _mm256_blend_epi32::<0xF0>(_mm256_setzero_si256(), crossed);
                *last = _mm256_xor_si256(*last, crossed);
            }
            self.span = next;
        }
        blocks
    }
}

/// Loads the GCM nonce, followed by a zero counter, into both blocks of a 256-bit vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn load_nonce(from: &[u8; 12]) -> __m256i {
    let &[a, b, c] = from.as_chunks::<4>().0.first_chunk().unwrap_or_else(|| unreachable!());
    _mm256_broadcastsi128_si256(join_words([a, b, c, [0; 4]]))
}
