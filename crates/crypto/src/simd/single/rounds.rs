//! AES rounds on single blocks. See the `assembly` module for why they use inline assembly.
//! That assembly has the AVX encodings, so intrinsics take its place on CPUs without AVX.

use std::arch::x86_64::*;

use crate::simd::assembly::{inner_round, inner_round_and_products, multiply_halves};
use crate::simd::blocks::load_block;
use crate::simd::schedule::RoundKeys;

/// Runs an inner AES round on XMM registers, optionally with two carry-less products for GHASH.
macro_rules! round {
    ($keys:ident, $round:ident, [$($block:ident)*]) => {
        inner_round!(xmm_reg "vmovdqu", $keys, $round, [$($block)*], [],)
    };
    ($keys:ident, $round:ident, [$($block:ident)*], $x:ident, $y:ident => $low:ident, $high:ident) => {
        inner_round_and_products!(
            xmm_reg "vmovdqu", $keys, $round, [$($block)*], $x, $y => $low, $high
        )
    };
}

/// Runs the inner (neither first nor last) AES round `ROUND` on up to eight blocks.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn inner<const AVX: bool, const ROUND: usize, const N: usize>(
    blocks: &mut [__m128i; N],
    keys: &RoundKeys,
) {
    if !AVX {
        let key = load_block(&keys[ROUND]);
        return blocks.iter_mut().for_each(|block| *block = _mm_aesenc_si128(*block, key));
    }
    match blocks.as_mut_slice() {
        [a] => round!(keys, ROUND, [a]),
        [a, b] => round!(keys, ROUND, [a b]),
        [a, b, c] => round!(keys, ROUND, [a b c]),
        [a, b, c, d] => round!(keys, ROUND, [a b c d]),
        [a, b, c, d, e] => round!(keys, ROUND, [a b c d e]),
        [a, b, c, d, e, f] => round!(keys, ROUND, [a b c d e f]),
        [a, b, c, d, e, f, g] => round!(keys, ROUND, [a b c d e f g]),
        [a, b, c, d, e, f, g, h] => round!(keys, ROUND, [a b c d e f g h]),
        _ => unreachable!(),
    }
}

/// Runs inner AES round `ROUND` on up to eight blocks. Returns the carry-less products, for GHASH,
/// of the lower halves and of the upper halves of `x` and `y`.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn inner_and_multiply<const AVX: bool, const ROUND: usize, const N: usize>(
    blocks: &mut [__m128i; N],
    keys: &RoundKeys,
    x: __m128i,
    y: __m128i,
) -> (__m128i, __m128i) {
    if !AVX {
        inner::<AVX, ROUND, N>(blocks, keys);
        return multiply::<AVX>(x, y);
    }
    let (low, high);
    match blocks.as_mut_slice() {
        [a] => round!(keys, ROUND, [a], x, y => low, high),
        [a, b] => round!(keys, ROUND, [a b], x, y => low, high),
        [a, b, c] => round!(keys, ROUND, [a b c], x, y => low, high),
        [a, b, c, d] => round!(keys, ROUND, [a b c d], x, y => low, high),
        [a, b, c, d, e] => round!(keys, ROUND, [a b c d e], x, y => low, high),
        [a, b, c, d, e, f] => round!(keys, ROUND, [a b c d e f], x, y => low, high),
        [a, b, c, d, e, f, g] => {
            round!(keys, ROUND, [a b c d e f g], x, y => low, high);
        }
        [a, b, c, d, e, f, g, h] => {
            round!(keys, ROUND, [a b c d e f g h], x, y => low, high);
        }
        _ => unreachable!(),
    }
    (low, high)
}

/// Returns the carry-less products of the lower halves and of the upper halves of two blocks; see
/// [`multiply_halves`].
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn multiply<const AVX: bool>(x: __m128i, y: __m128i) -> (__m128i, __m128i) {
    if AVX {
        multiply_halves!(xmm_reg, x, y)
    } else {
        (_mm_clmulepi64_si128::<0x00>(x, y), _mm_clmulepi64_si128::<0x11>(x, y))
    }
}
