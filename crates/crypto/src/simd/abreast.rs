//! Packets abreast in vectors of 512 bits, each in a lane of its own from its first block to its last.
//!
//! ```text
//!   rows: 64 octets of each packet ── transposed ──> columns: one word of all packets
//! ```
//!
//! A lane whose packet has ended idles until the longest one has. So this is for packets of about one length, and for
//! enough of them: [`keep_lanes_busy`] tells.

use std::arch::x86_64::*;

use super::wide::vector::{VECTOR, load, load_part, store, store_part};

/// Whether packets that take so many steps each keep `least` lanes busy on average.
#[inline]
pub(super) fn keep_lanes_busy(steps: impl Iterator<Item = usize>, least: usize) -> bool {
    let (all, most) = steps.fold((0, 1), |(all, most), steps| (all + steps, steps.max(most)));
    all >= least * most
}

/// The 64 octets from a place on; zeroes where there are none.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn row(octets: &[u8], from: usize) -> __m512i {
    let rest = octets.get(from..).unwrap_or_default();
    match rest.first_chunk::<VECTOR>() {
        Some(whole) => load(whole),
        // A load of nothing takes long where its address is none.
        None if rest.is_empty() => _mm512_setzero_si512(),
        None => load_part(rest),
    }
}

/// Writes as much of a row as there is room for from a place on.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn put_row(octets: &mut [u8], from: usize, row: __m512i) {
    let rest = octets.get_mut(from..).unwrap_or_default();
    if let Some(whole) = rest.first_chunk_mut() {
        store(whole, row);
    } else if !rest.is_empty() {
        store_part(rest, row);
    }
}

/// Transposes four times four blocks of 128 bits.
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

/// Rows of sixteen words of 32 bits become columns.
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

/// Rows of eight words of 64 bits become columns.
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

/// Eight words of 64 bits as a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_eight(from: &[u64; 8]) -> __m512i {
    // SAFETY: the reference covers the 64 octets read, and the load takes any alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}
