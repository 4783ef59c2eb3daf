//! Helpers for processing many packets in parallel in 512-bit vectors. Each packet occupies one
//! lane from its first block to its last.
//!
//! ```text
//!   rows: 64 bytes of each packet ── transposed ──> columns: one word of all packets
//! ```
//!
//! A lane whose packet has ended is idle until the longest packet ends. This method therefore needs
//! enough packets of similar length, which [`keep_lanes_busy`] checks.

use std::arch::x86_64::*;

use super::wide::vector::{VECTOR, load, load_part, store, store_part};

/// Returns whether packets that each occupy one SIMD lane, for the given numbers of `steps`, keep
/// at least `least` lanes busy on average until the longest packet is done.
#[inline]
pub(super) fn keep_lanes_busy(steps: impl Iterator<Item = usize>, least: usize) -> bool {
    let (all, most) = steps.fold((0, 1), |(all, most), steps| (all + steps, steps.max(most)));
    all >= least * most
}

/// Loads the 64 bytes at offset `from` of `bytes` into a 512-bit vector, padded with zeroes beyond
/// the end of the slice.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn row(bytes: &[u8], from: usize) -> __m512i {
    let rest = bytes.get(from..).unwrap_or_default();
    match rest.first_chunk::<VECTOR>() {
        Some(whole) => load(whole),
        // Even an empty masked load is slow if its address is invalid.
        None if rest.is_empty() => _mm512_setzero_si512(),
        None => load_part(rest),
    }
}

/// Stores as much of the 64-byte vector `row` as fits into the slice at offset `from`.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn put_row(bytes: &mut [u8], from: usize, row: __m512i) {
    let rest = bytes.get_mut(from..).unwrap_or_default();
    if let Some(whole) = rest.first_chunk_mut() {
        store(whole, row);
    } else if !rest.is_empty() {
        store_part(rest, row);
    }
}

/// Transposes a 4×4 matrix of 128-bit blocks.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn transpose_blocks([a, b, c, d]: [__m512i; 4]) -> [__m512i; 4] {
    let (ab, ab_upper) = (_mm512_shuffle_i32x4::<0x44>(a, b), _mm512_shuffle_i32x4::<0xEE>(a, b));
    let (cd, cd_upper) = (_mm512_shuffle_i32x4::<0x44>(c, d), _mm512_shuffle_i32x4::<0xEE>(c, d));
    [
        _mm512_shuffle_i32x4::<0x88>(ab, cd),
        _mm512_shuffle_i32x4::<0xDD>(ab, cd),
        _mm512_shuffle_i32x4::<0x88>(ab_upper, cd_upper),
        _mm512_shuffle_i32x4::<0xDD>(ab_upper, cd_upper),
    ]
}

/// Transposes a 16×16 matrix of 32-bit words.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn transpose_sixteen(rows: &[__m512i; 16]) -> [__m512i; 16] {
    let mut in_blocks = [[_mm512_setzero_si512(); 4]; 4];
    for (four, &[a, b, c, d]) in rows.as_chunks().0.iter().enumerate() {
        let (ab, ab_upper) = (_mm512_unpacklo_epi32(a, b), _mm512_unpackhi_epi32(a, b));
        let (cd, cd_upper) = (_mm512_unpacklo_epi32(c, d), _mm512_unpackhi_epi32(c, d));
        in_blocks[0][four] = _mm512_unpacklo_epi64(ab, cd);
        in_blocks[1][four] = _mm512_unpackhi_epi64(ab, cd);
        in_blocks[2][four] = _mm512_unpacklo_epi64(ab_upper, cd_upper);
        in_blocks[3][four] = _mm512_unpackhi_epi64(ab_upper, cd_upper);
    }
    let mut columns = [_mm512_setzero_si512(); 16];
    for (word, blocks) in in_blocks.into_iter().enumerate() {
        let [a, b, c, d] = transpose_blocks(blocks);
        (columns[word], columns[4 + word], columns[8 + word], columns[12 + word]) = (a, b, c, d);
    }
    columns
}

/// Transposes an 8×8 matrix of 64-bit words.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn transpose_eight(rows: &[__m512i; 8]) -> [__m512i; 8] {
    let mut in_blocks = [[_mm512_setzero_si512(); 4]; 2];
    for (two, &[a, b]) in rows.as_chunks().0.iter().enumerate() {
        in_blocks[0][two] = _mm512_unpacklo_epi64(a, b);
        in_blocks[1][two] = _mm512_unpackhi_epi64(a, b);
    }
    let ([a, c, e, g], [b, d, f, h]) =
        (transpose_blocks(in_blocks[0]), transpose_blocks(in_blocks[1]));
    [a, b, c, d, e, f, g, h]
}

/// Loads eight 64-bit words into a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_eight(from: &[u64; 8]) -> __m512i {
    // SAFETY: the reference covers the 64 bytes read, and the load needs no alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}
