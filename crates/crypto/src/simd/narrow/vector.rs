//! Loads, stores and GHASH arithmetic on vectors of two blocks.
//!
//! As in the 512-bit kernels, GHASH blocks are byte-reversed and the hash key includes an extra
//! factor of x. AVX2 has no byte-masked loads and stores, so the end of a packet is accessed in
//! overlapping pieces.

use std::arch::x86_64::*;

use crate::simd::assembly::multiply_halves;
use crate::simd::blocks::{POLYNOMIAL, SWAP_HALVES, load_block, reversal, store_block};
pub(super) use crate::simd::blocks::{join_words, load_short, store_short};
use crate::simd::schedule::Schedule;

/// The size of an AVX2 vector in bytes, which is two AES blocks.
pub(super) const VECTOR: usize = 32;

/// A vector of `0xFF` bytes followed by a vector of zeroes. The vector at offset `VECTOR - n` is a
/// mask for the first `n` bytes.
static KEEP: [u8; 2 * VECTOR] = {
    let mut table = [0; 2 * VECTOR];
    let mut index = 0;
    while index < VECTOR {
        table[index] = 0xFF;
        index += 1;
    }
    table
};

/// Loads 32 bytes from memory into an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn load(from: &[u8; VECTOR]) -> __m256i {
    // SAFETY: the reference covers the 32 bytes read, and the load needs no alignment.
    unsafe { _mm256_loadu_si256(from.as_ptr().cast()) }
}

/// Stores an AVX2 vector to memory as 32 bytes.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn store(into: &mut [u8; VECTOR], vector: __m256i) {
    // SAFETY: the reference covers the 32 bytes written, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(into.as_mut_ptr().cast(), vector) }
}

/// Loads two consecutive 16-byte blocks of a table into an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_blocks(from: &[[u8; 16]; 2]) -> __m256i {
    // SAFETY: the reference covers the 32 bytes read, and the load needs no alignment.
    unsafe { _mm256_loadu_si256(from.as_ptr().cast()) }
}

/// Stores an AVX2 vector as two consecutive 16-byte blocks.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_blocks(into: &mut [[u8; 16]; 2], vector: __m256i) {
    // SAFETY: the reference covers the 32 bytes written, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(into.as_mut_ptr().cast(), vector) }
}

/// Loads one 16-byte block into both halves of an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn broadcast(from: &[u8; 16]) -> __m256i {
    _mm256_broadcastsi128_si256(load_block(from))
}

/// Combines two 16-byte blocks into an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn join(first: __m128i, second: __m128i) -> __m256i {
    _mm256_set_m128i(second, first)
}

/// Loads three 32-bit words into a SIMD vector whose fourth word is zero.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_words(from: &[u8; 12]) -> __m128i {
    let (words, mask) = (from.as_ptr().cast(), _mm_set_epi32(0, -1, -1, -1));
    // SAFETY: the reference covers the three words read; the mask leaves out the fourth.
    unsafe { _mm_maskload_epi32(words, mask) }
}

/// Returns the lower 16-byte block of an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn first(vector: __m256i) -> __m128i {
    _mm256_castsi256_si128(vector)
}

/// Returns the upper 16-byte block of an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn second(vector: __m256i) -> __m128i {
    _mm256_extracti128_si256::<1>(vector)
}

/// Loads up to 32 bytes into a zero-padded vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_part(from: &[u8]) -> __m256i {
    match (from.first_chunk(), from.split_first_chunk()) {
        (Some(whole), _) => load(whole),
        (None, Some((first, []))) => _mm256_zextsi128_si256(load_block(first)),
        (None, Some((first, rest))) => join(load_block(first), load_short(rest)),
        (None, None) => _mm256_zextsi128_si256(load_short(from)),
    }
}

/// Stores as many leading bytes of an AVX2 vector as fit into the destination slice.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_part(into: &mut [u8], vector: __m256i) {
    if let Some(whole) = into.first_chunk_mut() {
        store(whole, vector);
    } else if let Some((block, rest)) = into.split_first_chunk_mut() {
        store_block(block, first(vector));
        store_short(rest, second(vector));
    } else {
        store_short(into, first(vector));
    }
}

/// Zeroes all but the first `bytes` bytes of an AVX2 vector.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn keep_part(bytes: usize, vector: __m256i) -> __m256i {
    let from = VECTOR - bytes.min(VECTOR);
    let mask = KEEP[from..].first_chunk().unwrap_or_else(|| unreachable!());
    _mm256_and_si256(vector, load(mask))
}

/// Reverses the bytes of each block. Inline assembly hides the shuffle from the compiler, which
/// would otherwise repeat it for every half block that is moved later.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn reverse(vector: __m256i) -> __m256i {
    let order = _mm256_broadcastsi128_si256(reversal());
    let reversed;
    // SAFETY: the instruction works only on the named registers.
    unsafe {
        std::arch::asm!(
            "vpshufb {reversed}, {vector}, {order}",
            vector = in(ymm_reg) vector,
            order = in(ymm_reg) order,
            reversed = lateout(ymm_reg) reversed,
            options(pure, nomem, nostack, preserves_flags)
        );
    }
    reversed
}

#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn xor3(a: __m256i, b: __m256i, c: __m256i) -> __m256i {
    _mm256_xor_si256(_mm256_xor_si256(a, b), c)
}

/// Two unreduced GHASH products, or sums of products, in Karatsuba form. `middle` is the product of
/// the sums of each operand's halves, and so still includes `low` and `high`.
#[derive(Clone, Copy)]
pub(super) struct Products {
    low: __m256i,
    middle: __m256i,
    high: __m256i,
}

impl Products {
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn zero() -> Self {
        let zero = _mm256_setzero_si256();
        Self { low: zero, middle: zero, high: zero }
    }

    /// Adds the carry-less products of two vectors, block by block, to the GHASH sum.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add(&mut self, a: __m256i, b: __m256i) {
        let halves = |vector| _mm256_xor_si256(vector, _mm256_shuffle_epi32::<SWAP_HALVES>(vector));
        let middle = _mm256_clmulepi64_epi128::<0x00>(halves(a), halves(b));
        let (low, high) = multiply(a, b);
        self.low = _mm256_xor_si256(self.low, low);
        self.high = _mm256_xor_si256(self.high, high);
        self.middle = _mm256_xor_si256(self.middle, middle);
    }

    /// Adds the carry-less products of two pairs of vectors to the GHASH sum. One multiplication
    /// step computes both middle terms.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_two(&mut self, [a, b]: [__m256i; 2], [c, d]: [__m256i; 2]) {
        let (low, high) = multiply(a, c);
        let (second_low, second_high) = multiply(b, d);
        let (middle, second_middle) = multiply(halves(a, b), halves(c, d));
        self.add_low_and_high((low, high));
        self.add_low_and_high((second_low, second_high));
        self.add_middle((middle, second_middle));
    }

    /// Adds the low and high carry-less products of two vectors, as returned by [`multiply`], to
    /// the GHASH sum.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_low_and_high(&mut self, (low, high): (__m256i, __m256i)) {
        self.low = _mm256_xor_si256(self.low, low);
        self.high = _mm256_xor_si256(self.high, high);
    }

    /// Adds the Karatsuba middle products of two pairs of vectors to the GHASH sum. They are the
    /// result of [`multiply`] for the vectors' [`halves`].
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_middle(&mut self, (first, second): (__m256i, __m256i)) {
        self.middle = xor3(self.middle, first, second);
    }

    /// Adds the GHASH products of a packet's last vectors and its lengths block with descending
    /// powers of H. `blocks` is the number of these blocks, including the lengths.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_last<const N: usize>(
        &mut self,
        key: &Schedule,
        mut hashed: [__m256i; N],
        lengths: __m128i,
        blocks: usize,
    ) {
        let lengths = _mm256_broadcastsi128_si256(lengths);
        if blocks.is_multiple_of(2) {
            hashed[N - 1] = _mm256_blend_epi32::<0xF0>(hashed[N - 1], lengths);
        } else {
            // The last vector is full, so the lengths block is multiplied separately.
            let h = _mm256_zextsi128_si256(load_block(key.power(1)));
            self.add(lengths, h);
        }
        let powers = powers(key.powers_from(blocks));
        for (pair, powers) in hashed.as_chunks().0.iter().zip(powers.as_chunks().0) {
            self.add_two(*pair, *powers);
        }
        if !N.is_multiple_of(2) {
            self.add(hashed[N - 1], powers[N - 1]);
        }
    }

    /// Combines the GHASH sums of two packets: the first block of the result is the sum of both
    /// products in `self`, and the second block is that of `other`.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn side_by_side(self, other: Self) -> Self {
        Self {
            low: sums(self.low, other.low),
            middle: sums(self.middle, other.middle),
            high: sums(self.high, other.high),
        }
    }

    /// Adds the blockwise GHASH products of `a` and `b`, treating the lower half of each block of
    /// `a` as zero.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_upper(&mut self, a: __m256i, b: __m256i) {
        let (middle, high): (__m256i, __m256i);
        // SAFETY: the instructions work only on the named registers.
        unsafe {
            std::arch::asm!(
                "vpclmulqdq {middle}, {a}, {b}, 0x01",
                "vpclmulqdq {high}, {a}, {b}, 0x11",
                a = in(ymm_reg) a,
                b = in(ymm_reg) b,
                middle = out(ymm_reg) middle,
                high = lateout(ymm_reg) high,
                options(pure, nomem, nostack, preserves_flags)
            );
        }
        self.high = _mm256_xor_si256(self.high, high);
        self.middle = xor3(self.middle, middle, high);
    }

    /// Reduces each of the two carry-less products in `self` modulo the GHASH polynomial.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn reduced(self) -> __m256i {
        let middle = xor3(self.middle, self.low, self.high);
        let polynomial = _mm256_set1_epi64x(POLYNOMIAL);
        let folded = _mm256_clmulepi64_epi128::<0x00>(self.low, polynomial);
        let middle = xor3(middle, _mm256_shuffle_epi32::<SWAP_HALVES>(self.low), folded);
        let folded = _mm256_clmulepi64_epi128::<0x00>(middle, polynomial);
        xor3(self.high, _mm256_shuffle_epi32::<SWAP_HALVES>(middle), folded)
    }

    /// Returns the sum of the two carry-less products in `self`, modulo the GHASH polynomial.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    pub(super) fn reduced_sum(self) -> __m128i {
        let both = self.reduced();
        _mm_xor_si128(first(both), second(both))
    }
}

/// Returns the carry-less products of the lower halves and of the upper halves of each block; see
/// [`multiply_halves`].
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn multiply(a: __m256i, b: __m256i) -> (__m256i, __m256i) {
    multiply_halves!(ymm_reg, a, b)
}

/// Loads eight powers of the GHASH key H into four vectors.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn powers(from: &[[u8; 16]; 8]) -> [__m256i; 4] {
    let mut vectors = [_mm256_setzero_si256(); 4];
    for (vector, blocks) in vectors.iter_mut().zip(from.as_chunks().0) {
        *vector = load_blocks(blocks);
    }
    vectors
}

/// Returns the XOR of the two 64-bit halves of each 16-byte block, with the results for `a` in the
/// blocks' lower halves and for `b` in their upper halves.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn halves(a: __m256i, b: __m256i) -> __m256i {
    _mm256_xor_si256(_mm256_unpacklo_epi64(a, b), _mm256_unpackhi_epi64(a, b))
}

/// Returns an AVX2 vector whose first 16-byte block is the XOR of the two blocks of `a`, and whose
/// second is the XOR of those of `b`.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn sums(a: __m256i, b: __m256i) -> __m256i {
    let straight = _mm256_blend_epi32::<0xF0>(a, b);
    _mm256_xor_si256(straight, _mm256_permute2x128_si256::<0x21>(a, b))
}
