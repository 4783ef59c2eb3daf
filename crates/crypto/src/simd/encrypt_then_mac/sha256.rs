//! SHA-256 (FIPS 180-4) with SHA-NI. Messages are interleaved, because each instruction depends on
//! the previous one. CPUs without SHA-NI use the [eight-lane AVX2 kernel](super::sha_avx2).

use std::arch::x86_64::*;

use super::hash::Hash;
use super::unrolled;

/// The SHA-256 round constants (FIPS 180-4, section 4.2.2), in groups of four.
#[repr(align(64))]
pub(super) struct Constants(pub(super) [[u32; 4]; 16]);

pub(super) static CONSTANTS: Constants = Constants([
    [0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5],
    [0x3956_c25b, 0x59f1_11f1, 0x923f_82a4, 0xab1c_5ed5],
    [0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3],
    [0x72be_5d74, 0x80de_b1fe, 0x9bdc_06a7, 0xc19b_f174],
    [0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc],
    [0x2de9_2c6f, 0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da],
    [0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7],
    [0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967],
    [0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc, 0x5338_0d13],
    [0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85],
    [0xa2bf_e8a1, 0xa81a_664b, 0xc24b_8b70, 0xc76c_51a3],
    [0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070],
    [0x19a4_c116, 0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5],
    [0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3],
    [0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208],
    [0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7, 0xc671_78f2],
]);

/// The initial state of SHA-256 (FIPS 180-4, section 5.3.3).
pub(super) const INITIAL: [u32; 8] = [
    0x6a09_e667,
    0xbb67_ae85,
    0x3c6e_f372,
    0xa54f_f53a,
    0x510e_527f,
    0x9b05_688c,
    0x1f83_d9ab,
    0x5be0_cd19,
];

/// The SHA-256 implementation that uses the x86 SHA instructions (SHA-NI).
pub(super) struct Sha256Ni;

impl Hash<4, 64> for Sha256Ni {
    type Word = u32;
    const INITIAL: [u32; 8] = INITIAL;
    const OUTPUT_LEN: usize = 32;

    unsafe fn compress(states: &mut [[u32; 8]; 4], blocks: [&[[u8; 64]]; 4], count: usize) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { compress(states, blocks, count) }
    }

    unsafe fn compress_one(state: &mut [u32; 8], blocks: &[[u8; 64]], count: usize) {
        // SAFETY: as above.
        unsafe { compress(std::array::from_mut(state), [blocks], count) }
    }
}

/// Arranges the SHA-256 state as SHA-NI expects: A, B, E, F and C, D, G, H, each from the highest
/// element down.
#[inline]
#[target_feature(enable = "avx2,sha")]
fn pack(state: &[u32; 8]) -> [__m128i; 2] {
    let [a, b, c, d, e, f, g, h] = state.map(u32::cast_signed);
    [_mm_set_epi32(a, b, e, f), _mm_set_epi32(c, d, g, h)]
}

#[inline]
#[target_feature(enable = "avx2,sha")]
fn unpack([abef, cdgh]: [__m128i; 2]) -> [u32; 8] {
    let word = |word: i32| word.cast_unsigned();
    [
        word(_mm_extract_epi32::<3>(abef)),
        word(_mm_extract_epi32::<2>(abef)),
        word(_mm_extract_epi32::<3>(cdgh)),
        word(_mm_extract_epi32::<2>(cdgh)),
        word(_mm_extract_epi32::<1>(abef)),
        word(_mm_extract_epi32::<0>(abef)),
        word(_mm_extract_epi32::<1>(cdgh)),
        word(_mm_extract_epi32::<0>(cdgh)),
    ]
}

#[target_feature(enable = "avx2,sha")]
fn compress<const N: usize>(states: &mut [[u32; 8]; N], blocks: [&[[u8; 64]]; N], count: usize) {
    let order = _mm_set_epi64x(0x0C0D_0E0F_0809_0A0B, 0x0405_0607_0001_0203);
    let mut now = std::array::from_fn::<_, N, _>(|lane| pack(&states[lane]));
    for number in 0..count {
        let before = now;
        let mut words = [[_mm_setzero_si128(); 4]; N];
        for (words, blocks) in words.iter_mut().zip(&blocks) {
            let Some(block) = blocks.get(number) else { return };
            for (words, bytes) in words.iter_mut().zip(block.as_chunks().0) {
                *words = _mm_shuffle_epi8(super::load(bytes), order);
            }
        }
        unrolled!(GROUP in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => {
            let constants = super::load_words(&CONSTANTS.0[GROUP]);
            for lane in 0..N {
                let [abef, cdgh] = &mut now[lane];
                let w = &mut words[lane];
                let summands = _mm_add_epi32(w[GROUP % 4], constants);
                *cdgh = _mm_sha256rnds2_epu32(*cdgh, *abef, summands);
                *abef = _mm_sha256rnds2_epu32(*abef, *cdgh, _mm_shuffle_epi32::<0x0E>(summands));
                if GROUP < 12 {
                    let (one, two) = (w[(GROUP + 1) % 4], w[(GROUP + 2) % 4]);
                    let three = w[(GROUP + 3) % 4];
                    let sum = _mm_sha256msg1_epu32(w[GROUP % 4], one);
                    let sum = _mm_add_epi32(sum, _mm_alignr_epi8::<4>(three, two));
                    w[GROUP % 4] = _mm_sha256msg2_epu32(sum, three);
                }
            }
        });
        for (now, before) in now.iter_mut().zip(before) {
            *now = [_mm_add_epi32(now[0], before[0]), _mm_add_epi32(now[1], before[1])];
        }
    }
    for (state, now) in states.iter_mut().zip(now) {
        *state = unpack(now);
    }
}
