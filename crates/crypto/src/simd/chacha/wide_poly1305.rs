//! Poly1305 (RFC 8439, section 2.5) on sixteen messages [in parallel](crate::simd::multi_buffer),
//! using 52-bit multiplication (IFMA).
//!
//! A number has three limbs of 44, 44 and 42 bits, and a vector holds one limb of eight numbers.
//! Two groups of eight are interleaved, because each product depends on the previous one.

use std::arch::x86_64::*;

use super::wide::LANES;
use crate::algorithm::TAG_LEN;
use crate::simd::multi_buffer::{load_eight, row, transpose_eight};
use crate::simd::wide::vector::{VECTOR, load, store};

/// The number of Poly1305 messages per 512-bit vector.
const HALF: usize = LANES / 2;
const BLOCK_LEN: usize = 16;
/// The minimum number of 64-byte rows in every message for which precomputing powers of the
/// Poly1305 key part r pays off.
const ROWS_MIN: usize = 3;

/// Eight 130-bit Poly1305 numbers, each split into three limbs, least significant limb first.
type Limbs = [__m512i; 3];

/// Keeps the lowest `BITS` bits of each 64-bit word of a vector.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn lowest<const BITS: u32>(words: __m512i) -> __m512i {
    _mm512_and_si512(words, _mm512_set1_epi64((1 << BITS) - 1))
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn times_five(words: __m512i) -> __m512i {
    _mm512_add_epi64(words, _mm512_slli_epi64::<2>(words))
}

/// Splits 128-bit numbers, given as lower and upper words, into Poly1305 limbs.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn limbs(lower: __m512i, upper: __m512i) -> Limbs {
    let middle = _mm512_or_si512(_mm512_srli_epi64::<44>(lower), _mm512_slli_epi64::<20>(upper));
    [lowest::<44>(lower), lowest::<44>(middle), _mm512_srli_epi64::<24>(upper)]
}

/// A Poly1305 multiplier: the key part r, or a power of r.
#[derive(Clone, Copy)]
struct Factor {
    limbs: Limbs,
    /// The two upper limbs of a Poly1305 multiplier times 20, used for the terms of a product that
    /// reach 2^132 and wrap around.
    around: [__m512i; 2],
}

impl Factor {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn new(limbs: Limbs) -> Self {
        let [_, middle, high] = limbs;
        let around =
            [_mm512_slli_epi64::<2>(times_five(middle)), _mm512_slli_epi64::<2>(times_five(high))];
        Self { limbs, around }
    }
}

/// A sum of Poly1305 products per limb, split into their lower 52 bits and the bits above. Each
/// word has room for far more than the twelve terms that four blocks add.
#[derive(Clone, Copy)]
struct Products {
    lower: Limbs,
    upper: Limbs,
}

impl Products {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn none() -> Self {
        Self { lower: [_mm512_setzero_si512(); 3], upper: [_mm512_setzero_si512(); 3] }
    }

    /// Adds `number` times `factor` to the Poly1305 products. Their limbs are below 2^46 and 2^49,
    /// so they fit the 52 bits that IFMA reads.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn plus(mut self, number: Limbs, factor: &Factor) -> Self {
        let ([r0, r1, r2], [around1, around2]) = (factor.limbs, factor.around);
        let others = [[r0, r1, r2], [around2, r0, r1], [around1, around2, r0]];
        for (limb, others) in number.into_iter().zip(others) {
            for (at, other) in others.into_iter().enumerate() {
                self.lower[at] = _mm512_madd52lo_epu64(self.lower[at], limb, other);
                self.upper[at] = _mm512_madd52hi_epu64(self.upper[at], limb, other);
            }
        }
        self
    }

    /// Partially reduces the sum of Poly1305 products modulo 2^130 - 5. The middle limb may
    /// slightly exceed 44 bits.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn reduced(self) -> Limbs {
        let add = |a, b| _mm512_add_epi64(a, b);
        let ([low, middle, high], [low_above, middle_above, high_above]) = (self.lower, self.upper);
        let middle =
            add(add(middle, _mm512_slli_epi64::<8>(low_above)), _mm512_srli_epi64::<44>(low));
        let high =
            add(add(high, _mm512_slli_epi64::<8>(middle_above)), _mm512_srli_epi64::<44>(middle));
        // Bits from 2^130 up wrap around, multiplied by five.
        let above = add(_mm512_slli_epi64::<10>(high_above), _mm512_srli_epi64::<42>(high));
        let low = add(lowest::<44>(low), times_five(above));
        let middle = add(lowest::<44>(middle), _mm512_srli_epi64::<44>(low));
        [lowest::<44>(low), middle, lowest::<42>(high)]
    }
}

/// Converts one block of each message to Poly1305 limbs, and sets the 2^128 bit that every block
/// has in the AEAD construction.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn block_of(lower: __m512i, upper: __m512i) -> Limbs {
    let [low, middle, high] = limbs(lower, upper);
    [low, middle, _mm512_or_si512(high, _mm512_set1_epi64(1 << 40))]
}

/// The Poly1305 state of eight messages.
#[derive(Clone, Copy)]
struct Half {
    /// The Poly1305 accumulator, partially reduced by [`Products::reduced`].
    sum: Limbs,
    r: Factor,
    s: Limbs,
}

impl Half {
    /// Creates the Poly1305 state of eight messages from the words of the one-time keys, clamping
    /// r.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn new<const UPPER: i32>(keys: &[__m512i; 8]) -> Self {
        let mut words = [_mm512_setzero_si512(); 4];
        for (word, &[lower, upper]) in words.iter_mut().zip(keys.as_chunks().0) {
            let lower = _mm512_cvtepu32_epi64(_mm512_extracti64x4_epi64::<UPPER>(lower));
            let upper = _mm512_cvtepu32_epi64(_mm512_extracti64x4_epi64::<UPPER>(upper));
            *word = _mm512_or_si512(lower, _mm512_slli_epi64::<32>(upper));
        }
        let r = limbs(
            _mm512_and_si512(words[0], _mm512_set1_epi64(0x0FFF_FFFC_0FFF_FFFF)),
            _mm512_and_si512(words[1], _mm512_set1_epi64(0x0FFF_FFFC_0FFF_FFFC)),
        );
        Self { sum: [_mm512_setzero_si512(); 3], r: Factor::new(r), s: limbs(words[2], words[3]) }
    }

    /// Returns the Poly1305 accumulators of eight messages, each plus one block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn with(&self, lower: __m512i, upper: __m512i) -> Limbs {
        let ([a, b, c], [low, middle, high]) = (self.sum, block_of(lower, upper));
        [_mm512_add_epi64(a, low), _mm512_add_epi64(b, middle), _mm512_add_epi64(c, high)]
    }

    /// Adds a whole block to the Poly1305 accumulators and multiplies by r, in the `busy` SIMD
    /// lanes only.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn take(&mut self, lower: __m512i, upper: __m512i, busy: __mmask8) {
        let product = Products::none().plus(self.with(lower, upper), &self.r).reduced();
        for (sum, new) in self.sum.iter_mut().zip(product) {
            *sum = _mm512_mask_mov_epi64(*sum, busy, new);
        }
    }

    /// Absorbs `rows` 64-byte rows of each message into Poly1305, with one reduction per four
    /// blocks: (sum + a) r^4 + b r^3 + c r^2 + d r.
    #[inline(never)]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn take_rows(&mut self, messages: &[&[u8]; HALF], rows: usize) {
        let times =
            |one: &Factor, other| Factor::new(Products::none().plus(one.limbs, other).reduced());
        let square = times(&self.r, &self.r);
        let (cube, fourth) = (times(&square, &self.r), times(&square, &square));
        for number in 0..rows {
            let mut words = [_mm512_setzero_si512(); HALF];
            for (words, message) in words.iter_mut().zip(messages) {
                *words = load(&message.as_chunks().0[number]);
            }
            let [a0, a1, b0, b1, c0, c1, d0, d1] = transpose_eight(&words);
            // The term that depends on the previous row comes last.
            self.sum = Products::none()
                .plus(block_of(d0, d1), &self.r)
                .plus(block_of(c0, c1), &square)
                .plus(block_of(b0, b1), &cube)
                .plus(self.with(a0, a1), &fourth)
                .reduced();
        }
    }

    /// Returns the lower and the upper 64-bit words of eight Poly1305 tags.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn tags(&self) -> [__m512i; 2] {
        let add = |a, b| _mm512_add_epi64(a, b);
        let carried = |[low, middle, high]: Limbs| {
            let middle = add(middle, _mm512_srli_epi64::<44>(low));
            [lowest::<44>(low), lowest::<44>(middle), add(high, _mm512_srli_epi64::<44>(middle))]
        };
        let ([low, middle, high], [s0, s1, s2]) = (self.sum, self.s);
        // The sum is less than twice the modulus. It needs reducing exactly if adding five reaches
        // 2^130.
        let [_, _, passing] = carried([add(low, _mm512_set1_epi64(5)), middle, high]);
        let low = add(low, times_five(_mm512_srli_epi64::<42>(passing)));
        let [low, middle, high] = carried([add(low, s0), add(middle, s1), add(high, s2)]);
        [
            _mm512_or_si512(low, _mm512_slli_epi64::<44>(middle)),
            _mm512_or_si512(_mm512_srli_epi64::<20>(middle), _mm512_slli_epi64::<24>(high)),
        ]
    }
}

/// Absorbs the bytes of each message into Poly1305, padding its last block with zeroes. Returns the
/// lengths.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn take_padded(halves: &mut [Half; 2], bytes: &[&[u8]; LANES]) -> [__m512i; 2] {
    let lens = bytes.map(|bytes| bytes.len() as u64);
    let longest = lens.into_iter().max().unwrap_or(0) as usize;
    let shortest = lens.into_iter().min().unwrap_or(0) as usize;
    let lens = [load_eight(&lens.as_chunks().0[0]), load_eight(&lens.as_chunks().0[1])];
    let common = if shortest >= ROWS_MIN * VECTOR { shortest / VECTOR } else { 0 };
    if common > 0 {
        for (half, eight) in halves.iter_mut().zip(bytes.as_chunks().0) {
            half.take_rows(eight, common);
        }
    }
    for from in (common * VECTOR..longest).step_by(VECTOR) {
        let mut words = [[_mm512_setzero_si512(); HALF]; 2];
        for (words, eight) in words.iter_mut().zip(bytes.as_chunks::<HALF>().0) {
            for (words, bytes) in words.iter_mut().zip(eight) {
                *words = row(bytes, from);
            }
            *words = transpose_eight(words);
        }
        for block in 0..(longest - from).min(VECTOR).div_ceil(BLOCK_LEN) {
            let at = _mm512_set1_epi64((from + BLOCK_LEN * block) as i64);
            for ((half, words), lens) in halves.iter_mut().zip(&words).zip(lens) {
                let busy = _mm512_cmpgt_epu64_mask(lens, at);
                half.take(words[2 * block], words[2 * block + 1], busy);
            }
        }
    }
    lens
}

/// Computes the Poly1305 tag of each ciphertext and AAD (RFC 8439, section 2.8). Each vector of
/// `keys` holds one word of all one-time keys.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
pub(super) fn tags(
    keys: &[__m512i; 8],
    aad: &[&[u8]; LANES],
    data: &[&[u8]; LANES],
) -> [[u8; TAG_LEN]; LANES] {
    let mut halves = [Half::new::<0>(keys), Half::new::<1>(keys)];
    let (aad_lens, data_lens) = (take_padded(&mut halves, aad), take_padded(&mut halves, data));
    let mut tags = [[0; TAG_LEN]; LANES];
    let fours = tags.as_flattened_mut().as_chunks_mut::<VECTOR>().0;
    let orders =
        [_mm512_set_epi64(11, 3, 10, 2, 9, 1, 8, 0), _mm512_set_epi64(15, 7, 14, 6, 13, 5, 12, 4)];
    for (at, (half, fours)) in halves.iter_mut().zip(fours.chunks_mut(2)).enumerate() {
        half.take(aad_lens[at], data_lens[at], u8::MAX);
        let [lower, upper] = half.tags();
        for (four, order) in fours.iter_mut().zip(orders) {
            store(four, _mm512_permutex2var_epi64(lower, order, upper));
        }
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use crate::simd::chacha::{poly1305, wide};
    use crate::simd::multi_buffer::transpose_sixteen;

    /// Tests Poly1305 with sums at and around the modulus, and with every carry. Packet tests
    /// cannot reach these cases, because their keys are cipher output.
    #[test]
    fn ifma_poly1305_matches_scalar_code_for_edge_case_keys_and_messages() {
        if !Level::Vaes512.is_available() || !wide::is_available() {
            return;
        }
        let key = |r: u128, s: u128| {
            let mut key = [0; 32];
            key.as_chunks_mut().0.copy_from_slice(&[r.to_le_bytes(), s.to_le_bytes()]);
            key
        };
        for key in [0, 1, 2, 1 << 44, u128::MAX].map(|r| [key(r, 0), key(r, u128::MAX)]).concat() {
            for (len, first) in [16, 32, 48, 160, 192, 464]
                .into_iter()
                .flat_map(|len| (0..16).map(move |first| (len, first)))
            {
                // With r = 1, a 32-byte message and its length block sum to just under 2^130, near
                // the modulus.
                let message = |lane: usize| {
                    let mut bytes = vec![0xFF; len];
                    bytes[0] = (16 * first + lane) as u8;
                    bytes[8] -= len as u8;
                    bytes.iter_mut().skip(16).take(16).for_each(|byte| *byte = 0);
                    bytes
                };
                let messages: [Vec<u8>; LANES] = std::array::from_fn(message);
                let data = messages.each_ref().map(Vec::as_slice);
                // SAFETY: CPU support for the instructions was checked above.
                let tags = unsafe { under(&key, &data) };
                for (tag, data) in tags.into_iter().zip(data) {
                    assert_eq!([tag], poly1305::tags([&key], [&[]], [data]), "{key:x?} {data:x?}");
                }
            }
        }
    }

    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn under(key: &[u8; 32], data: &[&[u8]; LANES]) -> [[u8; TAG_LEN]; LANES] {
        let [a, b, c, d, e, f, g, h, ..] = transpose_sixteen(&[row(key, 0); LANES]);
        tags(&[a, b, c, d, e, f, g, h], &[&[]; LANES], data)
    }
}
