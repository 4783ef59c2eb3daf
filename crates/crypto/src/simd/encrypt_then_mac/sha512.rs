//! SHA-512 and SHA-384 (FIPS 180-4) on four messages in parallel.

use std::arch::x86_64::*;

use super::hash::Hash;
use super::rounds::compress_by;
use super::{load_wide, store_wide};

/// The number of messages that the AVX2 SHA-512 kernel hashes in parallel.
const LANES: usize = 4;

/// The SHA-512 round constants (FIPS 180-4, section 4.2.3).
pub(super) static CONSTANTS: [u64; 80] = [
    0x428a_2f98_d728_ae22,
    0x7137_4491_23ef_65cd,
    0xb5c0_fbcf_ec4d_3b2f,
    0xe9b5_dba5_8189_dbbc,
    0x3956_c25b_f348_b538,
    0x59f1_11f1_b605_d019,
    0x923f_82a4_af19_4f9b,
    0xab1c_5ed5_da6d_8118,
    0xd807_aa98_a303_0242,
    0x1283_5b01_4570_6fbe,
    0x2431_85be_4ee4_b28c,
    0x550c_7dc3_d5ff_b4e2,
    0x72be_5d74_f27b_896f,
    0x80de_b1fe_3b16_96b1,
    0x9bdc_06a7_25c7_1235,
    0xc19b_f174_cf69_2694,
    0xe49b_69c1_9ef1_4ad2,
    0xefbe_4786_384f_25e3,
    0x0fc1_9dc6_8b8c_d5b5,
    0x240c_a1cc_77ac_9c65,
    0x2de9_2c6f_592b_0275,
    0x4a74_84aa_6ea6_e483,
    0x5cb0_a9dc_bd41_fbd4,
    0x76f9_88da_8311_53b5,
    0x983e_5152_ee66_dfab,
    0xa831_c66d_2db4_3210,
    0xb003_27c8_98fb_213f,
    0xbf59_7fc7_beef_0ee4,
    0xc6e0_0bf3_3da8_8fc2,
    0xd5a7_9147_930a_a725,
    0x06ca_6351_e003_826f,
    0x1429_2967_0a0e_6e70,
    0x27b7_0a85_46d2_2ffc,
    0x2e1b_2138_5c26_c926,
    0x4d2c_6dfc_5ac4_2aed,
    0x5338_0d13_9d95_b3df,
    0x650a_7354_8baf_63de,
    0x766a_0abb_3c77_b2a8,
    0x81c2_c92e_47ed_aee6,
    0x9272_2c85_1482_353b,
    0xa2bf_e8a1_4cf1_0364,
    0xa81a_664b_bc42_3001,
    0xc24b_8b70_d0f8_9791,
    0xc76c_51a3_0654_be30,
    0xd192_e819_d6ef_5218,
    0xd699_0624_5565_a910,
    0xf40e_3585_5771_202a,
    0x106a_a070_32bb_d1b8,
    0x19a4_c116_b8d2_d0c8,
    0x1e37_6c08_5141_ab53,
    0x2748_774c_df8e_eb99,
    0x34b0_bcb5_e19b_48a8,
    0x391c_0cb3_c5c9_5a63,
    0x4ed8_aa4a_e341_8acb,
    0x5b9c_ca4f_7763_e373,
    0x682e_6ff3_d6b2_b8a3,
    0x748f_82ee_5def_b2fc,
    0x78a5_636f_4317_2f60,
    0x84c8_7814_a1f0_ab72,
    0x8cc7_0208_1a64_39ec,
    0x90be_fffa_2363_1e28,
    0xa450_6ceb_de82_bde9,
    0xbef9_a3f7_b2c6_7915,
    0xc671_78f2_e372_532b,
    0xca27_3ece_ea26_619c,
    0xd186_b8c7_21c0_c207,
    0xeada_7dd6_cde0_eb1e,
    0xf57d_4f7f_ee6e_d178,
    0x06f0_67aa_7217_6fba,
    0x0a63_7dc5_a2c8_98a6,
    0x113f_9804_bef9_0dae,
    0x1b71_0b35_131c_471b,
    0x28db_77f5_2304_7d84,
    0x32ca_ab7b_40c7_2493,
    0x3c9e_be0a_15c9_bebc,
    0x431d_67c4_9c10_0d4c,
    0x4cc5_d4be_cb3e_42b6,
    0x597f_299c_fc65_7e2a,
    0x5fcb_6fab_3ad6_faec,
    0x6c44_198c_4a47_5817,
];

/// The initial state of SHA-512 (FIPS 180-4, section 5.3.5).
const INITIAL_512: [u64; 8] = [
    0x6a09_e667_f3bc_c908,
    0xbb67_ae85_84ca_a73b,
    0x3c6e_f372_fe94_f82b,
    0xa54f_f53a_5f1d_36f1,
    0x510e_527f_ade6_82d1,
    0x9b05_688c_2b3e_6c1f,
    0x1f83_d9ab_fb41_bd6b,
    0x5be0_cd19_137e_2179,
];

/// The initial state of SHA-384 (FIPS 180-4, section 5.3.4).
const INITIAL_384: [u64; 8] = [
    0xcbbb_9d5d_c105_9ed8,
    0x629a_292a_367c_d507,
    0x9159_015a_3070_dd17,
    0x152f_ecd8_f70e_5939,
    0x6733_2667_ffc0_0b31,
    0x8eb4_4a87_6858_1511,
    0xdb0c_2e0d_64f9_8fa7,
    0x47b5_481d_befa_4fa4,
];

/// The AVX2 kernel for SHA-512. `VL` selects the encodings of AVX-512VL.
pub(super) struct Sha512Lanes<const VL: bool = false>;

/// The AVX2 kernel for SHA-384. `VL` selects the encodings of AVX-512VL.
pub(super) struct Sha384Lanes<const VL: bool = false>;

impl<const VL: bool> Hash<LANES, 128> for Sha512Lanes<VL> {
    type Word = u64;
    const INITIAL: [u64; 8] = INITIAL_512;
    const OUTPUT_LEN: usize = 64;

    unsafe fn compress(
        states: &mut [[u64; 8]; LANES],
        blocks: [&[[u8; 128]]; LANES],
        count: usize,
    ) {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { compress::<VL>(states, blocks, count) }
    }
}

impl<const VL: bool> Hash<LANES, 128> for Sha384Lanes<VL> {
    type Word = u64;
    const INITIAL: [u64; 8] = INITIAL_384;
    const OUTPUT_LEN: usize = 48;

    unsafe fn compress(
        states: &mut [[u64; 8]; LANES],
        blocks: [&[[u8; 128]]; LANES],
        count: usize,
    ) {
        // SAFETY: as above.
        unsafe { compress::<VL>(states, blocks, count) }
    }
}

compress_by! {
    compress, u64, 4, 128, sha2_rounds [sha512] [
        _mm256_add_epi64, _mm256_set1_epi64x, _mm256_srli_epi64, _mm256_slli_epi64,
        _mm256_or_si256, _mm256_xor_si256, _mm256_and_si256
    ]
}

/// Transposes a 4×4 matrix of 64-bit words.
#[inline]
#[target_feature(enable = "avx2")]
fn transpose([a, b, c, d]: [__m256i; 4]) -> [__m256i; 4] {
    let (ab, ab_next) = (_mm256_unpacklo_epi64(a, b), _mm256_unpackhi_epi64(a, b));
    let (cd, cd_next) = (_mm256_unpacklo_epi64(c, d), _mm256_unpackhi_epi64(c, d));
    [
        _mm256_permute2x128_si256::<0x20>(ab, cd),
        _mm256_permute2x128_si256::<0x20>(ab_next, cd_next),
        _mm256_permute2x128_si256::<0x31>(ab, cd),
        _mm256_permute2x128_si256::<0x31>(ab_next, cd_next),
    ]
}

/// Loads SHA-512 block `number` of each message, so that each vector holds one word of all
/// messages.
#[inline]
#[target_feature(enable = "avx2")]
fn words_of(blocks: &[&[[u8; 128]]; LANES], number: usize) -> Option<[__m256i; 16]> {
    let order = _mm256_set_epi64x(
        0x0809_0A0B_0C0D_0E0F,
        0x0001_0203_0405_0607,
        0x0809_0A0B_0C0D_0E0F,
        0x0001_0203_0405_0607,
    );
    let [a, b, c, d] = blocks.map(|blocks| blocks.get(number));
    let blocks = [a?, b?, c?, d?];
    let mut words = [_mm256_setzero_si256(); 16];
    for (quarter, words) in words.as_chunks_mut::<4>().0.iter_mut().enumerate() {
        let mut rows = [_mm256_setzero_si256(); LANES];
        for (row, block) in rows.iter_mut().zip(blocks) {
            *row = _mm256_shuffle_epi8(load_wide(&block.as_chunks().0[quarter]), order);
        }
        *words = transpose(rows);
    }
    Some(words)
}

#[inline]
#[target_feature(enable = "avx2")]
fn to_vectors(states: &[[u64; 8]; LANES]) -> [__m256i; 8] {
    let half = |from: usize| {
        let mut rows = [_mm256_setzero_si256(); LANES];
        for (row, state) in rows.iter_mut().zip(states) {
            let [a, b, c, d] = [0, 1, 2, 3].map(|word| state[from + word].cast_signed());
            *row = _mm256_set_epi64x(d, c, b, a);
        }
        transpose(rows)
    };
    let ([a, b, c, d], [e, f, g, h]) = (half(0), half(4));
    [a, b, c, d, e, f, g, h]
}

#[inline]
#[target_feature(enable = "avx2")]
fn from_vectors([a, b, c, d, e, f, g, h]: [__m256i; 8], states: &mut [[u64; 8]; LANES]) {
    let (first, second) = (transpose([a, b, c, d]), transpose([e, f, g, h]));
    for ((state, first), second) in states.iter_mut().zip(first).zip(second) {
        for (words, half) in state.as_chunks_mut::<4>().0.iter_mut().zip([first, second]) {
            let mut bytes = [0; 32];
            store_wide(&mut bytes, half);
            for (word, bytes) in words.iter_mut().zip(bytes.as_chunks().0) {
                *word = u64::from_le_bytes(*bytes);
            }
        }
    }
}
