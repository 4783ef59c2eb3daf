//! What the kernels are made of: loads, stores and arithmetic of GHASH on four blocks at a time.
//!
//! GHASH's blocks are held with their octets reversed, and its key carries one factor of x more
//! (H·x), so that a product needs no shift before it is reduced.

use std::arch::x86_64::*;

use crate::simd::blocks::{POLYNOMIAL, SWAP_HALVES, load_block, reversal, store_block};

/// Octets of a vector: four blocks.
pub(in crate::simd) const VECTOR: usize = 64;

/// Third operand of a ternary operation: all three exclusive-ored.
const XOR3: i32 = 0x96;

/// Reads a whole vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load(from: &[u8; VECTOR]) -> __m512i {
    // SAFETY: the reference covers the 64 octets read, and the load takes any alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}

/// Writes a whole vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn store(into: &mut [u8; VECTOR], vector: __m512i) {
    // SAFETY: the reference covers the 64 octets written, and the store takes any alignment.
    unsafe { _mm512_storeu_si512(into.as_mut_ptr().cast(), vector) }
}

/// Reads four consecutive blocks of a table.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_blocks(from: &[[u8; 16]; 4]) -> __m512i {
    // SAFETY: the reference covers the 64 octets read, and the load takes any alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}

/// One block in all four places.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn broadcast(from: &[u8; 16]) -> __m512i {
    _mm512_broadcast_i32x4(load_block(from))
}

/// One block in all four places, for a block that is needed elsewhere, too: read in this way it costs no shuffle, which
/// the compiler would prefer to reading it twice.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn broadcast_from_memory(from: &[u8; 16]) -> __m512i {
    let vector;
    // SAFETY: the instruction reads the 16 octets of the reference.
    unsafe {
        std::arch::asm!(
            "vbroadcasti32x4 {vector}, [{from}]",
            from = in(reg) from.as_ptr(),
            vector = lateout(zmm_reg) vector,
            options(pure, readonly, nostack, preserves_flags)
        );
    }
    vector
}

/// Ones for the first `octets`, at most 64. Of a greater number the last eight bits count, so that
/// there are never more ones than `octets`.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn first(octets: usize) -> __mmask64 {
    _bzhi_u64(u64::MAX, octets as u32)
}

/// Reads up to a vector; the rest is zero.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load_part(from: &[u8]) -> __m512i {
    let mask = first(from.len());
    // SAFETY: octets that the mask leaves out are not accessed, and it has no more than the slice.
    unsafe { _mm512_maskz_loadu_epi8(mask, from.as_ptr().cast()) }
}

/// Writes the first octets of a vector, as many as fit.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn store_part(into: &mut [u8], vector: __m512i) {
    let mask = first(into.len());
    // SAFETY: octets that the mask leaves out are not accessed, and it has no more than the slice.
    unsafe { _mm512_mask_storeu_epi8(into.as_mut_ptr().cast(), mask, vector) }
}

/// Zeroes all but the first octets of a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn keep_part(octets: usize, vector: __m512i) -> __m512i {
    _mm512_maskz_mov_epi8(first(octets), vector)
}

/// Reads up to 48 octets into the last three blocks; the rest is zero.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_behind_block(from: &[u8]) -> __m512i {
    let mask = first(from.len()) << 16;
    // SAFETY: octets that the mask leaves out are not accessed; the first it has is 16 octets
    // behind the pointer, where the slice begins, and it has no more than the slice.
    unsafe { _mm512_maskz_loadu_epi8(mask, from.as_ptr().wrapping_sub(16).cast()) }
}

/// Writes what [`load_behind_block`] reads.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_behind_block(into: &mut [u8], vector: __m512i) {
    let mask = first(into.len()) << 16;
    // SAFETY: octets that the mask leaves out are not accessed; the first it has is 16 octets
    // behind the pointer, where the slice begins, and it has no more than the slice.
    unsafe { _mm512_mask_storeu_epi8(into.as_mut_ptr().wrapping_sub(16).cast(), mask, vector) }
}

/// Zeroes the first block and all octets but so many behind it.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn keep_behind_block(octets: usize, vector: __m512i) -> __m512i {
    _mm512_maskz_mov_epi8(first(octets) << 16, vector)
}

/// A short string of up to 16 octets as a block, zeroes behind it.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_short(from: &[u8]) -> __m128i {
    // As with `first`, there are never more ones than octets.
    let mask = _bzhi_u32(u32::MAX, from.len() as u32) as __mmask16;
    // SAFETY: octets that the mask leaves out are not accessed, and it has no more than the slice.
    unsafe { _mm_maskz_loadu_epi8(mask, from.as_ptr().cast()) }
}

/// Reads a nonce; the counter behind it is zero.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load_nonce(from: &[u8; 12]) -> __m128i {
    // SAFETY: the mask leaves all but the 12 octets of the reference out.
    unsafe { _mm_maskz_loadu_epi32(0b0111, from.as_ptr().cast()) }
}

/// An inner round of AES on one vector, which the compiler puts where it likes.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn inner_one(state: &mut __m512i, key: __m512i) {
    // SAFETY: the instruction works on these registers alone.
    unsafe {
        std::arch::asm!(
            "vaesenc {state}, {state}, {key}",
            state = inout(zmm_reg) *state,
            key = in(zmm_reg) key,
            options(pure, nomem, nostack, preserves_flags)
        );
    }
}

/// The octets of each block in reverse order.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn reverse(vector: __m512i) -> __m512i {
    _mm512_shuffle_epi8(vector, _mm512_broadcast_i32x4(reversal()))
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn xor3(a: __m512i, b: __m512i, c: __m512i) -> __m512i {
    _mm512_ternarylogic_epi64::<XOR3>(a, b, c)
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn xor3_block(a: __m128i, b: __m128i, c: __m128i) -> __m128i {
    _mm_ternarylogic_epi64::<XOR3>(a, b, c)
}

/// Four unreduced products, or sums of such, by 64-bit words: `high`·x^128 + `middle`·x^64 + `low`.
#[derive(Clone, Copy)]
pub(super) struct Products {
    pub(super) low: __m512i,
    pub(super) middle: __m512i,
    pub(super) high: __m512i,
}

impl Products {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn zero() -> Self {
        let zero = _mm512_setzero_si512();
        Self { low: zero, middle: zero, high: zero }
    }

    /// The products of two vectors, block by block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn of(a: __m512i, b: __m512i) -> Self {
        Self {
            low: _mm512_clmulepi64_epi128::<0x00>(a, b),
            middle: _mm512_xor_si512(
                _mm512_clmulepi64_epi128::<0x01>(a, b),
                _mm512_clmulepi64_epi128::<0x10>(a, b),
            ),
            high: _mm512_clmulepi64_epi128::<0x11>(a, b),
        }
    }

    /// Adds the products of two vectors, block by block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add(&mut self, a: __m512i, b: __m512i) {
        self.low = _mm512_xor_si512(self.low, _mm512_clmulepi64_epi128::<0x00>(a, b));
        self.high = _mm512_xor_si512(self.high, _mm512_clmulepi64_epi128::<0x11>(a, b));
        let cross = _mm512_clmulepi64_epi128::<0x10>(a, b);
        self.middle = xor3(self.middle, _mm512_clmulepi64_epi128::<0x01>(a, b), cross);
    }

    /// Adds two products at once, which takes fewer additions.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_two(&mut self, a: [__m512i; 2], b: [__m512i; 2]) {
        let [a0, a1] = a;
        let [b0, b1] = b;
        let second = _mm512_clmulepi64_epi128::<0x00>(a1, b1);
        self.low = xor3(self.low, _mm512_clmulepi64_epi128::<0x00>(a0, b0), second);
        let second = _mm512_clmulepi64_epi128::<0x11>(a1, b1);
        self.high = xor3(self.high, _mm512_clmulepi64_epi128::<0x11>(a0, b0), second);
        let cross = _mm512_clmulepi64_epi128::<0x10>(a0, b0);
        self.middle = xor3(self.middle, _mm512_clmulepi64_epi128::<0x01>(a0, b0), cross);
        let cross = _mm512_clmulepi64_epi128::<0x10>(a1, b1);
        self.middle = xor3(self.middle, _mm512_clmulepi64_epi128::<0x01>(a1, b1), cross);
    }

    /// Adds the sums of four products, one's in each place.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_sums(&mut self, [a, b, c, d]: [Self; 4]) {
        self.low = _mm512_xor_si512(self.low, sums([a.low, b.low, c.low, d.low]));
        self.middle = _mm512_xor_si512(self.middle, sums([a.middle, b.middle, c.middle, d.middle]));
        self.high = _mm512_xor_si512(self.high, sums([a.high, b.high, c.high, d.high]));
    }

    /// Adds the products of two vectors, block by block, in the first of which the lower half of each
    /// block counts as zero.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_upper(&mut self, a: __m512i, b: __m512i) {
        self.middle = _mm512_xor_si512(self.middle, _mm512_clmulepi64_epi128::<0x01>(a, b));
        self.high = _mm512_xor_si512(self.high, _mm512_clmulepi64_epi128::<0x11>(a, b));
    }

    /// Each of the four modulo the field's polynomial.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn reduced(self) -> __m512i {
        let polynomial = _mm512_set1_epi64(POLYNOMIAL);
        let folded = _mm512_clmulepi64_epi128::<0x00>(self.low, polynomial);
        let swapped = _mm512_shuffle_epi32::<SWAP_HALVES>(self.low);
        let middle = xor3(self.middle, folded, swapped);
        let folded = _mm512_clmulepi64_epi128::<0x00>(middle, polynomial);
        xor3(self.high, folded, _mm512_shuffle_epi32::<SWAP_HALVES>(middle))
    }

    /// The sum of the four modulo the field's polynomial.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn reduced_sum(self) -> __m128i {
        let (low, middle, high) = (sum(self.low), sum(self.middle), sum(self.high));
        let polynomial = _mm_set1_epi64x(POLYNOMIAL);
        let folded = _mm_clmulepi64_si128::<0x00>(low, polynomial);
        let middle = xor3_block(middle, folded, _mm_shuffle_epi32::<SWAP_HALVES>(low));
        let folded = _mm_clmulepi64_si128::<0x00>(middle, polynomial);
        xor3_block(high, folded, _mm_shuffle_epi32::<SWAP_HALVES>(middle))
    }
}

/// The sum of a vector's four blocks.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn sum(vector: __m512i) -> __m128i {
    let upper = _mm512_extracti64x4_epi64::<1>(vector);
    let two = _mm256_xor_si256(_mm512_castsi512_si256(vector), upper);
    _mm_xor_si128(_mm256_castsi256_si128(two), _mm256_extracti128_si256::<1>(two))
}

/// The sums of four vectors' blocks, one vector's in each place. Half of the moves are blends, which
/// leave the shuffling unit alone: the products need it.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn sums([a, b, c, d]: [__m512i; 4]) -> __m512i {
    let ac = halves(a, c);
    let bd = halves(b, d);
    // [ac0, bd1, ac2, bd3] and [ac1, bd0, ac3, bd2]
    let straight = _mm512_mask_blend_epi64(0b1100_1100, ac, bd);
    let crossing = _mm512_set_epi64(13, 12, 7, 6, 9, 8, 3, 2);
    _mm512_xor_si512(straight, _mm512_permutex2var_epi64(ac, crossing, bd))
}

/// The upper half of each added to the lower: the first one's in places 0 and 1.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn halves(a: __m512i, b: __m512i) -> __m512i {
    let straight = _mm512_mask_blend_epi64(0b1111_0000, a, b);
    _mm512_xor_si512(straight, _mm512_shuffle_i32x4::<0x4E>(a, b))
}

/// Four blocks as one vector. From memory they are read into their places.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn join([a, b, c, d]: [__m128i; 4]) -> __m512i {
    let two = _mm512_inserti64x2::<1>(_mm512_castsi128_si512(a), b);
    _mm512_inserti64x2::<3>(_mm512_inserti64x2::<2>(two, c), d)
}

/// The first place of the first vector, the second one of the second, and so on.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn spread([a, b, c, d]: [__m512i; 4]) -> __m512i {
    let two = _mm512_mask_blend_epi64(0b0000_1100, a, b);
    _mm512_mask_blend_epi64(0b1100_0000, _mm512_mask_blend_epi64(0b0011_0000, two, c), d)
}

/// A block in all four places.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn broadcast_block(block: __m128i) -> __m512i {
    _mm512_broadcast_i32x4(block)
}

/// Writes the four blocks of a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_four([a, b, c, d]: [&mut [u8; 16]; 4], vector: __m512i) {
    store_block(a, _mm512_castsi512_si128(vector));
    store_block(b, _mm512_extracti64x2_epi64::<1>(vector));
    store_block(c, _mm512_extracti64x2_epi64::<2>(vector));
    store_block(d, _mm512_extracti64x2_epi64::<3>(vector));
}
