//! GHASH on 128-bit registers. Products are summed first and reduced at the end.

use std::arch::x86_64::*;

use super::rounds::{inner_and_multiply, multiply};
use crate::simd::blocks::{SWAP_HALVES, load_block, reduce};
use crate::simd::schedule::RoundKeys;

/// A sum of unreduced GHASH products in Karatsuba form. `middle` is the product of the sums of each
/// operand's halves, and so still includes `low` and `high`.
#[derive(Clone, Copy)]
pub(super) struct Products<const AVX: bool> {
    low: __m128i,
    middle: __m128i,
    high: __m128i,
}

impl<const AVX: bool> Products<AVX> {
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn zero() -> Self {
        let zero = _mm_setzero_si128();
        Self { low: zero, middle: zero, high: zero }
    }

    /// Adds the products of byte-reversed blocks with powers of the hash key H to the GHASH sum.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn add<const N: usize>(&mut self, blocks: &[__m128i; N], powers: &[[u8; 16]; N]) {
        let pairs = blocks.as_chunks().0.iter().zip(powers.as_chunks().0);
        for (blocks, powers) in pairs {
            self.add_two(*blocks, powers);
        }
        if !N.is_multiple_of(2) {
            self.add_one(blocks[N - 1], &powers[N - 1]);
        }
    }

    /// Adds the products of eight blocks with their powers of the hash key to the GHASH sum,
    /// interleaved with AES rounds 1 to 9 on `states`. The parameters `SEALS` and `LAST` give each
    /// caller its own instance of this function, which the compiler then inlines.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn add_between_rounds<const N: usize, const SEALS: bool, const LAST: bool>(
        &mut self,
        blocks: &[__m128i; 8],
        powers: &[[u8; 16]; 8],
        states: &mut [__m128i; N],
        keys: &RoundKeys,
    ) {
        let [a, b, c, d, e, f, g, h] = *blocks;
        let [power_a, power_b, power_c, power_d, power_e, power_f, power_g, power_h] = powers;
        let [x, y] = [load_block(power_a), load_block(power_b)];
        self.add_low_and_high(inner_and_multiply::<AVX, 1, N>(states, keys, a, x));
        self.add_low_and_high(inner_and_multiply::<AVX, 2, N>(states, keys, b, y));
        self.add_middle(inner_and_multiply::<AVX, 3, N>(states, keys, halves(a, b), halves(x, y)));
        let [x, y] = [load_block(power_c), load_block(power_d)];
        self.add_low_and_high(inner_and_multiply::<AVX, 4, N>(states, keys, c, x));
        self.add_low_and_high(inner_and_multiply::<AVX, 5, N>(states, keys, d, y));
        self.add_middle(inner_and_multiply::<AVX, 6, N>(states, keys, halves(c, d), halves(x, y)));
        let [x, y] = [load_block(power_e), load_block(power_f)];
        self.add_low_and_high(inner_and_multiply::<AVX, 7, N>(states, keys, e, x));
        self.add_low_and_high(inner_and_multiply::<AVX, 8, N>(states, keys, f, y));
        self.add_middle(inner_and_multiply::<AVX, 9, N>(states, keys, halves(e, f), halves(x, y)));
        self.add_two([g, h], &[*power_g, *power_h]);
    }

    /// Adds the products of two blocks with their powers of the hash key H to the GHASH sum.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn add_two(&mut self, [a, b]: [__m128i; 2], [power_a, power_b]: &[[u8; 16]; 2]) {
        let [x, y] = [load_block(power_a), load_block(power_b)];
        self.add_low_and_high(multiply::<AVX>(a, x));
        self.add_low_and_high(multiply::<AVX>(b, y));
        self.add_middle(multiply::<AVX>(halves(a, b), halves(x, y)));
    }

    /// Adds the product of one byte-reversed block with a power of the hash key H to the GHASH sum.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn add_one(&mut self, block: __m128i, power: &[u8; 16]) {
        let power = load_block(power);
        let sum = |block| _mm_xor_si128(block, _mm_shuffle_epi32::<SWAP_HALVES>(block));
        let middle = _mm_clmulepi64_si128::<0x00>(sum(block), sum(power));
        self.add_low_and_high(multiply::<AVX>(block, power));
        self.middle = _mm_xor_si128(self.middle, middle);
    }

    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn add_low_and_high(&mut self, (low, high): (__m128i, __m128i)) {
        self.low = _mm_xor_si128(self.low, low);
        self.high = _mm_xor_si128(self.high, high);
    }

    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn add_middle(&mut self, (first, second): (__m128i, __m128i)) {
        self.middle = _mm_xor_si128(self.middle, _mm_xor_si128(first, second));
    }

    /// Returns the sum modulo the GHASH polynomial, and resets the sum to zero.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn take_reduced(&mut self) -> __m128i {
        let Self { low, middle, high } = *self;
        *self = Self::zero();
        reduce(low, _mm_xor_si128(middle, _mm_xor_si128(low, high)), high)
    }
}

/// Returns the XOR of the two 64-bit halves of `a` in the lower half of a 128-bit register, and
/// that of `b` in the upper half.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn halves(a: __m128i, b: __m128i) -> __m128i {
    _mm_xor_si128(_mm_unpacklo_epi64(a, b), _mm_unpackhi_epi64(a, b))
}
