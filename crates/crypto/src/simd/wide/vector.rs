//! Loads, stores and GHASH arithmetic on vectors of four blocks.
//!
//! GHASH blocks are byte-reversed, and the hash key includes an extra factor of x (H·x), so that a
//! product needs no shift before it is reduced.

use std::arch::x86_64::*;

use crate::simd::blocks::{POLYNOMIAL, SWAP_HALVES, load_block, reversal, store_block};

/// The size of an AVX-512 vector in bytes, which is four AES blocks.
pub(in crate::simd) const VECTOR: usize = 64;

/// The truth table that makes the ternary logic instruction a three-way XOR.
const XOR3: i32 = 0x96;

/// Loads 64 bytes from memory into an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load(from: &[u8; VECTOR]) -> __m512i {
    // SAFETY: the reference covers the 64 bytes read, and the load needs no alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}

/// Stores an AVX-512 vector to memory as 64 bytes.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn store(into: &mut [u8; VECTOR], vector: __m512i) {
    // SAFETY: the reference covers the 64 bytes written, and the store needs no alignment.
    unsafe { _mm512_storeu_si512(into.as_mut_ptr().cast(), vector) }
}

/// Loads four consecutive 16-byte blocks of a table into an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_blocks(from: &[[u8; 16]; 4]) -> __m512i {
    // SAFETY: the reference covers the 64 bytes read, and the load needs no alignment.
    unsafe { _mm512_loadu_si512(from.as_ptr().cast()) }
}

/// Loads one 16-byte block into all four positions of an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn broadcast(from: &[u8; 16]) -> __m512i {
    _mm512_broadcast_i32x4(load_block(from))
}

/// Loads one block into all four positions of an AVX-512 vector, always directly from memory. If
/// the block is also used elsewhere, the compiler would otherwise load it once and add a shuffle.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn broadcast_from_memory(from: &[u8; 16]) -> __m512i {
    let vector;
    // SAFETY: the instruction reads the 16 bytes of the reference.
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

/// Returns an AVX-512 mask for the first `bytes` bytes, at most 64. Only the low eight bits of the
/// count are used, so the mask never selects more than `bytes` bytes.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn first(bytes: usize) -> __mmask64 {
    _bzhi_u64(u64::MAX, bytes as u32)
}

/// Loads up to 64 bytes into a zero-padded vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load_part(from: &[u8]) -> __m512i {
    let mask = first(from.len());
    // SAFETY: masked-out bytes are not accessed, and the mask selects no more bytes than the slice
    // has.
    unsafe { _mm512_maskz_loadu_epi8(mask, from.as_ptr().cast()) }
}

/// Stores as many leading bytes of `vector` as fit into the slice.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn store_part(into: &mut [u8], vector: __m512i) {
    let mask = first(into.len());
    // SAFETY: masked-out bytes are not accessed, and the mask selects no more bytes than the slice
    // has.
    unsafe { _mm512_mask_storeu_epi8(into.as_mut_ptr().cast(), mask, vector) }
}

/// Zeroes all but the first `bytes` bytes of an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn keep_part(bytes: usize, vector: __m512i) -> __m512i {
    _mm512_maskz_mov_epi8(first(bytes), vector)
}

/// Reads up to 48 bytes into the last three blocks of an AVX-512 vector; the rest is zero.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_behind_block(from: &[u8]) -> __m512i {
    let mask = first(from.len()) << 16;
    // SAFETY: masked-out bytes are not accessed. The first selected byte is 16 bytes after the
    // pointer, where the slice begins, and the mask selects no more bytes than the slice has.
    unsafe { _mm512_maskz_loadu_epi8(mask, from.as_ptr().wrapping_sub(16).cast()) }
}

/// Stores up to 48 bytes from the last three blocks of an AVX-512 vector. This is the inverse of
/// [`load_behind_block`].
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_behind_block(into: &mut [u8], vector: __m512i) {
    let mask = first(into.len()) << 16;
    // SAFETY: masked-out bytes are not accessed. The first selected byte is 16 bytes after the
    // pointer, where the slice begins, and the mask selects no more bytes than the slice has.
    unsafe { _mm512_mask_storeu_epi8(into.as_mut_ptr().wrapping_sub(16).cast(), mask, vector) }
}

/// Keeps the `bytes` bytes that follow the first 16-byte block of an AVX-512 vector, and zeroes all
/// other bytes.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn keep_behind_block(bytes: usize, vector: __m512i) -> __m512i {
    _mm512_maskz_mov_epi8(first(bytes) << 16, vector)
}

/// Loads up to 16 bytes into a zero-padded block.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn load_short(from: &[u8]) -> __m128i {
    // As in `first`, the mask never selects more bytes than the slice has.
    let mask = _bzhi_u32(u32::MAX, from.len() as u32) as __mmask16;
    // SAFETY: masked-out bytes are not accessed, and the mask selects no more bytes than the slice
    // has.
    unsafe { _mm_maskz_loadu_epi8(mask, from.as_ptr().cast()) }
}

/// Loads a GCM nonce followed by a zero counter into a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(in crate::simd) fn load_nonce(from: &[u8; 12]) -> __m128i {
    // SAFETY: the mask selects only the 12 bytes of the reference.
    unsafe { _mm_maskz_loadu_epi32(0b0111, from.as_ptr().cast()) }
}

/// Runs one AES round other than the last on an AVX-512 vector. The compiler may reorder these
/// calls.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn inner_one(state: &mut __m512i, key: __m512i) {
    // SAFETY: the instruction works only on the named registers.
    unsafe {
        std::arch::asm!(
            "vaesenc {state}, {state}, {key}",
            state = inout(zmm_reg) *state,
            key = in(zmm_reg) key,
            options(pure, nomem, nostack, preserves_flags)
        );
    }
}

/// Reverses the bytes of each 16-byte block of a vector.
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

/// Four unreduced GHASH products, or sums of products, each as `high`·x^128 + `middle`·x^64 +
/// `low`.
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

    /// Multiplies two vectors block by block, without carries, for GHASH.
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

    /// Adds the carry-less products of two vectors, block by block, to the GHASH sum.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add(&mut self, a: __m512i, b: __m512i) {
        self.low = _mm512_xor_si512(self.low, _mm512_clmulepi64_epi128::<0x00>(a, b));
        self.high = _mm512_xor_si512(self.high, _mm512_clmulepi64_epi128::<0x11>(a, b));
        let cross = _mm512_clmulepi64_epi128::<0x10>(a, b);
        self.middle = xor3(self.middle, _mm512_clmulepi64_epi128::<0x01>(a, b), cross);
    }

    /// Adds two carry-less products to the GHASH sum at once, which takes fewer additions.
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

    /// Sums the four GHASH products within each of four inputs, and adds the total of input i to
    /// this value's 16-byte block i.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_sums(&mut self, [a, b, c, d]: [Self; 4]) {
        self.low = _mm512_xor_si512(self.low, sums([a.low, b.low, c.low, d.low]));
        self.middle = _mm512_xor_si512(self.middle, sums([a.middle, b.middle, c.middle, d.middle]));
        self.high = _mm512_xor_si512(self.high, sums([a.high, b.high, c.high, d.high]));
    }

    /// Adds the blockwise GHASH products of `a` and `b`, treating the lower half of each block of
    /// `a` as zero.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn add_upper(&mut self, a: __m512i, b: __m512i) {
        self.middle = _mm512_xor_si512(self.middle, _mm512_clmulepi64_epi128::<0x01>(a, b));
        self.high = _mm512_xor_si512(self.high, _mm512_clmulepi64_epi128::<0x11>(a, b));
    }

    /// Reduces each of these four carry-less products modulo the GHASH polynomial.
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

    /// Returns the sum of these four carry-less products modulo the GHASH polynomial.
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

/// Returns the XOR of the four 16-byte blocks of an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn sum(vector: __m512i) -> __m128i {
    let upper = _mm512_extracti64x4_epi64::<1>(vector);
    let two = _mm256_xor_si256(_mm512_castsi512_si256(vector), upper);
    _mm_xor_si128(_mm256_castsi256_si128(two), _mm256_extracti128_si256::<1>(two))
}

/// Returns an AVX-512 vector whose 16-byte block i is the XOR of the four blocks of input vector i.
/// Half of the moves are blends, which leave the shuffle unit free for the multiplications.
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

/// Returns the XOR of each AVX-512 vector's upper and lower half, with the result for `a` in the
/// 16-byte blocks 0 and 1, and for `b` in blocks 2 and 3.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn halves(a: __m512i, b: __m512i) -> __m512i {
    let straight = _mm512_mask_blend_epi64(0b1111_0000, a, b);
    _mm512_xor_si512(straight, _mm512_shuffle_i32x4::<0x4E>(a, b))
}

/// Combines four 16-byte blocks into an AVX-512 vector. Blocks in memory are loaded directly into
/// position.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn join([a, b, c, d]: [__m128i; 4]) -> __m512i {
    let two = _mm512_inserti64x2::<1>(_mm512_castsi128_si512(a), b);
    _mm512_inserti64x2::<3>(_mm512_inserti64x2::<2>(two, c), d)
}

/// Returns an AVX-512 vector whose 16-byte block i is block i of input vector i.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn spread([a, b, c, d]: [__m512i; 4]) -> __m512i {
    let two = _mm512_mask_blend_epi64(0b0000_1100, a, b);
    _mm512_mask_blend_epi64(0b1100_0000, _mm512_mask_blend_epi64(0b0011_0000, two, c), d)
}

/// Copies a 16-byte block to all four positions of an AVX-512 vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn broadcast_block(block: __m128i) -> __m512i {
    _mm512_broadcast_i32x4(block)
}

/// Stores an AVX-512 vector as four 16-byte blocks.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn store_four([a, b, c, d]: [&mut [u8; 16]; 4], vector: __m512i) {
    store_block(a, _mm512_castsi512_si128(vector));
    store_block(b, _mm512_extracti64x2_epi64::<1>(vector));
    store_block(c, _mm512_extracti64x2_epi64::<2>(vector));
    store_block(d, _mm512_extracti64x2_epi64::<3>(vector));
}
