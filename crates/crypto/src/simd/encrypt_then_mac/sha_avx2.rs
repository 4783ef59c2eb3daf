//! SHA-256 and SHA-1 (FIPS 180-4) without SHA-NI, on eight messages in parallel. Each vector holds
//! one word of every message.

use std::arch::x86_64::*;

use super::hash::Hash;
use super::rounds::compress_by;
use super::{load_wide, sha1, sha256};
use crate::simd::words::{load_words, store_words, transpose};

/// The number of messages that the AVX2 SHA-1 and SHA-256 kernels hash in parallel.
const LANES: usize = 8;

/// The AVX2 kernel for SHA-256. `VL` selects the encodings of AVX-512VL.
pub(super) struct Sha256Lanes<const VL: bool = false>;

/// The AVX2 kernel for SHA-1. `VL` selects the encodings of AVX-512VL.
pub(super) struct Sha1Lanes<const VL: bool = false>;

impl<const VL: bool> Hash<LANES, 64> for Sha256Lanes<VL> {
    type Word = u32;
    const INITIAL: [u32; 8] = sha256::INITIAL;
    const OUTPUT_LEN: usize = 32;

    unsafe fn compress(states: &mut [[u32; 8]; LANES], blocks: [&[[u8; 64]]; LANES], count: usize) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { compress::<VL>(states, blocks, count) }
    }
}

impl<const VL: bool> Hash<LANES, 64> for Sha1Lanes<VL> {
    type Word = u32;
    const INITIAL: [u32; 8] = sha1::INITIAL;
    const OUTPUT_LEN: usize = 20;

    unsafe fn compress(states: &mut [[u32; 8]; LANES], blocks: [&[[u8; 64]]; LANES], count: usize) {
        // SAFETY: as above.
        unsafe { compress_sha1::<VL>(states, blocks, count) }
    }
}

compress_by! {
    compress, u32, 8, 64, sha2_rounds [sha256] [
        _mm256_add_epi32, _mm256_set1_epi32, _mm256_srli_epi32, _mm256_slli_epi32,
        _mm256_or_si256, _mm256_xor_si256, _mm256_and_si256
    ]
}

compress_by! {
    compress_sha1, u32, 8, 64, sha1_rounds [] [
        _mm256_add_epi32, _mm256_set1_epi32, _mm256_srli_epi32, _mm256_slli_epi32,
        _mm256_or_si256, _mm256_xor_si256, _mm256_and_si256
    ]
}

/// Loads SHA-1 or SHA-256 block `number` of each message, so that each vector holds one word of all
/// messages.
#[inline]
#[target_feature(enable = "avx2")]
fn words_of(blocks: &[&[[u8; 64]]; LANES], number: usize) -> Option<[__m256i; 16]> {
    let order = _mm256_set_epi64x(
        0x0C0D_0E0F_0809_0A0B,
        0x0405_0607_0001_0203,
        0x0C0D_0E0F_0809_0A0B,
        0x0405_0607_0001_0203,
    );
    let mut words = [_mm256_setzero_si256(); 16];
    for (half, words) in words.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let mut rows = [_mm256_setzero_si256(); LANES];
        for (row, blocks) in rows.iter_mut().zip(blocks) {
            let bytes = &blocks.get(number)?.as_chunks().0[half];
            *row = _mm256_shuffle_epi8(load_wide(bytes), order);
        }
        *words = transpose(rows);
    }
    Some(words)
}

#[inline]
#[target_feature(enable = "avx2")]
fn to_vectors(states: &[[u32; 8]; LANES]) -> [__m256i; 8] {
    let mut rows = [_mm256_setzero_si256(); LANES];
    for (row, state) in rows.iter_mut().zip(states) {
        *row = load_words(state);
    }
    transpose(rows)
}

#[inline]
#[target_feature(enable = "avx2")]
fn from_vectors(words: [__m256i; 8], states: &mut [[u32; 8]; LANES]) {
    for (state, row) in states.iter_mut().zip(transpose(words)) {
        store_words(state, row);
    }
}
