//! AES rounds on vectors of two blocks. See the `assembly` module for why they use inline assembly.

use std::arch::asm;
use std::arch::x86_64::*;

use crate::simd::assembly::{inner_round, inner_round_and_products};
use crate::simd::schedule::RoundKeys;

/// Runs inner AES round `ROUND` on one to four vectors.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn inner<const ROUND: usize, const N: usize>(
    state: &mut [__m256i; N],
    keys: &RoundKeys,
) {
    match state.as_mut_slice() {
        [a] => inner_round!(ymm_reg "vbroadcasti128", keys, ROUND, [a], [],),
        [a, b] => inner_round!(ymm_reg "vbroadcasti128", keys, ROUND, [a b], [],),
        [a, b, c] => inner_round!(ymm_reg "vbroadcasti128", keys, ROUND, [a b c], [],),
        [a, b, c, d] => inner_round!(ymm_reg "vbroadcasti128", keys, ROUND, [a b c d], [],),
        _ => unreachable!(),
    }
}

/// Runs an inner AES round on one vector, for kernels with more than four vectors. The compiler
/// keeps these calls in order.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn inner_one(state: &mut __m256i, key: __m256i) {
    // SAFETY: the instruction works only on the named registers.
    unsafe {
        asm!(
            "vaesenc {state}, {state}, {key}",
            state = inout(ymm_reg) *state,
            key = in(ymm_reg) key,
            options(nomem, nostack, preserves_flags)
        );
    }
}

/// Runs an inner AES round on four vectors, and also returns the two products of
/// [`multiply`](super::vector::multiply) for the GHASH operands `x` and `y`.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn inner_and_multiply<const ROUND: usize>(
    [a, b, c, d]: &mut [__m256i; 4],
    keys: &RoundKeys,
    x: __m256i,
    y: __m256i,
) -> (__m256i, __m256i) {
    let (low, high);
    inner_round_and_products!(
        ymm_reg "vbroadcasti128", keys, ROUND, [a b c d], x, y => low, high
    );
    (low, high)
}
