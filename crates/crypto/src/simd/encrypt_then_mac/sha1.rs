//! SHA-1 (FIPS 180-4) with SHA-NI. Messages are interleaved, because each instruction depends on
//! the previous one.

use std::arch::x86_64::*;

use super::hash::Hash;
use super::unrolled;

/// The initial state of SHA-1 (FIPS 180-4, section 5.3.1). The last three words are unused.
pub(super) const INITIAL: [u32; 8] =
    [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0, 0, 0, 0];

/// The SHA-NI kernel for SHA-1.
pub(super) struct Sha1Ni;

impl Hash<4, 64> for Sha1Ni {
    type Word = u32;
    const INITIAL: [u32; 8] = INITIAL;
    const OUTPUT_LEN: usize = 20;

    unsafe fn compress(states: &mut [[u32; 8]; 4], blocks: [&[[u8; 64]]; 4], count: usize) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { compress(states, blocks, count) }
    }

    unsafe fn compress_one(state: &mut [u32; 8], blocks: &[[u8; 64]], count: usize) {
        // SAFETY: as above.
        unsafe { compress(std::array::from_mut(state), [blocks], count) }
    }
}

#[target_feature(enable = "avx2,sha")]
fn compress<const N: usize>(states: &mut [[u32; 8]; N], blocks: [&[[u8; 64]]; N], count: usize) {
    let order = _mm_set_epi64x(0x0001_0203_0405_0607, 0x0809_0A0B_0C0D_0E0F);
    // The first state word goes into the highest element.
    let mut now = std::array::from_fn::<_, N, _>(|lane| {
        let [a, b, c, d, e, ..] = states[lane].map(u32::cast_signed);
        [_mm_set_epi32(a, b, c, d), _mm_set_epi32(e, 0, 0, 0)]
    });
    for number in 0..count {
        let before = now;
        let mut words = [[_mm_setzero_si128(); 4]; N];
        for (words, blocks) in words.iter_mut().zip(&blocks) {
            let Some(block) = blocks.get(number) else { return };
            for (words, bytes) in words.iter_mut().zip(block.as_chunks().0) {
                *words = _mm_shuffle_epi8(super::load(bytes), order);
            }
        }
        unrolled!(GROUP in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 => {
            for lane in 0..N {
                let [abcd, e] = &mut now[lane];
                let w = &mut words[lane];
                let summands = if GROUP == 0 {
                    _mm_add_epi32(*e, w[0])
                } else {
                    _mm_sha1nexte_epu32(*e, w[GROUP % 4])
                };
                *e = *abcd;
                *abcd = _mm_sha1rnds4_epu32::<{ GROUP as i32 / 5 }>(*abcd, summands);
                if GROUP < 16 {
                    let sum = _mm_sha1msg1_epu32(w[GROUP % 4], w[(GROUP + 1) % 4]);
                    let sum = _mm_xor_si128(sum, w[(GROUP + 2) % 4]);
                    w[GROUP % 4] = _mm_sha1msg2_epu32(sum, w[(GROUP + 3) % 4]);
                }
            }
        });
        for ([abcd, e], before) in now.iter_mut().zip(before) {
            *abcd = _mm_add_epi32(*abcd, before[0]);
            *e = _mm_sha1nexte_epu32(*e, before[1]);
        }
    }
    for (state, [abcd, e]) in states.iter_mut().zip(now) {
        let word = |word: i32| word.cast_unsigned();
        *state = [
            word(_mm_extract_epi32::<3>(abcd)),
            word(_mm_extract_epi32::<2>(abcd)),
            word(_mm_extract_epi32::<1>(abcd)),
            word(_mm_extract_epi32::<0>(abcd)),
            word(_mm_extract_epi32::<3>(e)),
            0,
            0,
            0,
        ];
    }
}
