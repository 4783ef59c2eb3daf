//! The GHASH inputs other than the data: the AAD before it, and the lengths block after it.

use std::arch::x86_64::*;

use super::blocks::{esp_aad, load_block, load_short, multiply, reverse_block};
use super::schedule::Schedule;

/// Returns GHASH's final lengths block, byte-reversed.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn lengths(aad: &[u8], data: &[u8]) -> __m128i {
    let bits = |bytes: &[u8]| (bytes.len() as i64).wrapping_mul(8);
    _mm_set_epi64x(bits(aad), bits(data))
}

/// Returns the last AAD block XOR-ed with the GHASH of any earlier blocks, not byte-reversed. ESP's
/// 8 or 12 bytes of AAD are a single block.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn last_aad_block(schedule: &Schedule, aad: &[u8]) -> __m128i {
    match esp_aad(aad) {
        Some(block) => block,
        None => last_of_other_aad(schedule, aad),
    }
}

/// Computes the last AAD block for GHASH, like [`last_aad_block`], for AAD lengths that ESP does
/// not use.
#[cold]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn last_of_other_aad(schedule: &Schedule, aad: &[u8]) -> __m128i {
    if aad.len() <= 16 {
        return load_short(aad);
    }
    let (before, last) = aad.split_at(aad.len().saturating_sub(1) / 16 * 16);
    let hash = hash_of_long_aad(schedule, before.as_chunks().0);
    _mm_xor_si128(load_short(last), hash)
}

/// Returns the GHASH of a long AAD without its last block, not byte-reversed. It hashes one block
/// at a time, because only IKE and the log have such long AADs, and their speed is not critical.
#[cold]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn hash_of_long_aad(schedule: &Schedule, blocks: &[[u8; 16]]) -> __m128i {
    let h = load_block(schedule.power(1));
    let mut hash = _mm_setzero_si128();
    for block in blocks {
        let sum = _mm_xor_si128(hash, reverse_block(load_block(block)));
        hash = multiply(sum, h);
    }
    reverse_block(hash)
}
