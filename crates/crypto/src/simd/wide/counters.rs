//! GCM counter blocks, four per vector.

use std::arch::x86_64::*;

use super::vector::{broadcast, load_blocks, load_nonce};
use crate::simd::counters::{SPAN, counter_low_bytes};
use crate::simd::schedule::Schedule;

/// A generator of a packet's GCM counter blocks, starting at 1. Each block is already XOR-ed with
/// the first round key.
pub(super) struct Counters {
    /// The GCM nonce XOR-ed with the first AES round key, in every block.
    nonce: __m512i,
    /// The AES-GCM counter block without its last byte: `nonce` with the upper three bytes of the
    /// counter.
    span: __m512i,
    /// The number of GCM counter blocks generated so far, a multiple of 16.
    made: usize,
}

impl Counters {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn new(key: &Schedule, nonce: &[u8; 12]) -> Self {
        let nonce = _mm512_broadcast_i32x4(load_nonce(nonce));
        let nonce = _mm512_xor_si512(nonce, broadcast(key.round_key(0)));
        Self { nonce, span: nonce, made: 0 }
    }

    /// Returns the next `VECTORS` vectors of GCM counter blocks. Only the last call for a packet
    /// may request fewer than four.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn next<const VECTORS: usize>(&mut self) -> [__m512i; VECTORS] {
        let at = self.made % SPAN;
        let mut blocks = [self.span; VECTORS];
        for (index, block) in blocks.iter_mut().enumerate() {
            *block = _mm512_xor_si512(self.span, load_blocks(counter_low_bytes(at + 4 * index)));
        }
        self.made += 16;
        if VECTORS == 4 && at == SPAN - 16 {
            // The sixteenth counter carries into the upper three bytes.
            let upper = (self.made as u32).swap_bytes().cast_signed();
            let next = _mm512_set1_epi32(upper);
            let next = _mm512_mask_xor_epi32(self.nonce, 0x8888, self.nonce, next);
            if let Some(last) = blocks.last_mut() {
                *last = _mm512_xor_si512(*last, _mm512_maskz_xor_epi32(0x8000, self.span, next));
            }
            self.span = next;
        }
        blocks
    }
}
