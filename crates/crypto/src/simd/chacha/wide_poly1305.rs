//! Poly1305 (RFC 8439, section 2.5) of sixteen messages [abreast](crate::simd::abreast), by products of 52 bits (IFMA).
//!
//! A number is three limbs of 44, 44 and 42 bits, so a vector holds a limb of eight; two such halves take turns, as each
//! product waits for the one before it.

use std::arch::x86_64::*;

use super::wide::LANES;
use crate::algorithm::TAG_LEN;
use crate::simd::abreast::{load_eight, row, transpose_eight};
use crate::simd::wide::vector::{VECTOR, load, store};

/// Messages in one vector.
const HALF: usize = LANES / 2;
const BLOCK_LEN: usize = 16;
/// Rows that all messages have at least where the powers of r pay.
const ROWS_MIN: usize = 3;

/// Eight numbers, from their lowest limbs on.
type Limbs = [__m512i; 3];

/// The lowest `BITS` of each word.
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

/// Numbers of 128 bits, by their lower and upper words.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn limbs(lower: __m512i, upper: __m512i) -> Limbs {
    let middle = _mm512_or_si512(_mm512_srli_epi64::<44>(lower), _mm512_slli_epi64::<20>(upper));
    [lowest::<44>(lower), lowest::<44>(middle), _mm512_srli_epi64::<24>(upper)]
}

/// What is multiplied by: r, or a power of it.
#[derive(Clone, Copy)]
struct Factor {
    limbs: Limbs,
    /// The upper limbs times 20: what they are worth where a product passes 2^132.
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

/// A sum of products, limb by limb: of their lower 52 bits, and of those above. There is room for far more than the
/// twelve that four blocks add to each.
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

    /// Limbs of less than 2^46, times less than 2^49: all are within the 52 bits that count.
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

    /// Modulo 2^130 - 5, not fully reduced: the middle limb may be a little more than its bits.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn reduced(self) -> Limbs {
        let add = |a, b| _mm512_add_epi64(a, b);
        let ([low, middle, high], [low_above, middle_above, high_above]) = (self.lower, self.upper);
        let middle =
            add(add(middle, _mm512_slli_epi64::<8>(low_above)), _mm512_srli_epi64::<44>(low));
        let high =
            add(add(high, _mm512_slli_epi64::<8>(middle_above)), _mm512_srli_epi64::<44>(middle));
        // What is above 130 bits comes back times five.
        let above = add(_mm512_slli_epi64::<10>(high_above), _mm512_srli_epi64::<42>(high));
        let low = add(lowest::<44>(low), times_five(above));
        let middle = add(lowest::<44>(middle), _mm512_srli_epi64::<44>(low));
        [lowest::<44>(low), middle, lowest::<42>(high)]
    }
}

/// A whole block of each message, with the bit above it that every one of an AEAD has.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn block_of(lower: __m512i, upper: __m512i) -> Limbs {
    let [low, middle, high] = limbs(lower, upper);
    [low, middle, _mm512_or_si512(high, _mm512_set1_epi64(1 << 40))]
}

/// Eight messages on their way.
#[derive(Clone, Copy)]
struct Half {
    /// As [`Products::reduced`] leaves it.
    sum: Limbs,
    r: Factor,
    s: Limbs,
}

impl Half {
    /// From the words of one-time keys, r being clamped.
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

    /// The sum with a block added.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn with(&self, lower: __m512i, upper: __m512i) -> Limbs {
        let ([a, b, c], [low, middle, high]) = (self.sum, block_of(lower, upper));
        [_mm512_add_epi64(a, low), _mm512_add_epi64(b, middle), _mm512_add_epi64(c, high)]
    }

    /// Adds a whole block and multiplies, in the lanes that are `busy`.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn take(&mut self, lower: __m512i, upper: __m512i, busy: __mmask8) {
        let product = Products::none().plus(self.with(lower, upper), &self.r).reduced();
        for (sum, new) in self.sum.iter_mut().zip(product) {
            *sum = _mm512_mask_mov_epi64(*sum, busy, new);
        }
    }

    /// Takes so many rows of each message, four blocks with one reduction: (sum + a) r^4 + b r^3 + c r^2 + d r.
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
            // What waits for the row before comes last.
            self.sum = Products::none()
                .plus(block_of(d0, d1), &self.r)
                .plus(block_of(c0, c1), &square)
                .plus(block_of(b0, b1), &cube)
                .plus(self.with(a0, a1), &fourth)
                .reduced();
        }
    }

    /// The lower and the upper words of the tags.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
    fn tags(&self) -> [__m512i; 2] {
        let add = |a, b| _mm512_add_epi64(a, b);
        let carried = |[low, middle, high]: Limbs| {
            let middle = add(middle, _mm512_srli_epi64::<44>(low));
            [lowest::<44>(low), lowest::<44>(middle), add(high, _mm512_srli_epi64::<44>(middle))]
        };
        let ([low, middle, high], [s0, s1, s2]) = (self.sum, self.s);
        // The sum is less than twice the modulus; from there on five more are 2^130.
        let [_, _, passing] = carried([add(low, _mm512_set1_epi64(5)), middle, high]);
        let low = add(low, times_five(_mm512_srli_epi64::<42>(passing)));
        let [low, middle, high] = carried([add(low, s0), add(middle, s1), add(high, s2)]);
        [
            _mm512_or_si512(low, _mm512_slli_epi64::<44>(middle)),
            _mm512_or_si512(_mm512_srli_epi64::<20>(middle), _mm512_slli_epi64::<24>(high)),
        ]
    }
}

/// Takes octets of each message, its last block filled up with zeroes; gives how many they were.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,avx512ifma,vaes,vpclmulqdq,bmi2")]
fn take_padded(halves: &mut [Half; 2], octets: &[&[u8]; LANES]) -> [__m512i; 2] {
    let lens = octets.map(|octets| octets.len() as u64);
    let longest = lens.into_iter().max().unwrap_or(0) as usize;
    let shortest = lens.into_iter().min().unwrap_or(0) as usize;
    let lens = [load_eight(&lens.as_chunks().0[0]), load_eight(&lens.as_chunks().0[1])];
    let common = if shortest >= ROWS_MIN * VECTOR { shortest / VECTOR } else { 0 };
    if common > 0 {
        for (half, eight) in halves.iter_mut().zip(octets.as_chunks().0) {
            half.take_rows(eight, common);
        }
    }
    for from in (common * VECTOR..longest).step_by(VECTOR) {
        let mut words = [[_mm512_setzero_si512(); HALF]; 2];
        for (words, eight) in words.iter_mut().zip(octets.as_chunks::<HALF>().0) {
            for (words, octets) in words.iter_mut().zip(eight) {
                *words = row(octets, from);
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

/// The tags of ciphertexts with their AADs (RFC 8439, section 2.8), under one-time keys that come word by word.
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
    use crate::simd::abreast::transpose_sixteen;
    use crate::simd::chacha::{poly1305, wide};

    /// Keys of packets come out of a cipher, so that these never do: sums at and around the modulus, and every carry.
    #[test]
    fn keys_and_messages_at_the_limits_have_the_tags_of_the_other_kernel() {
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
                // With r = 1, 32 such octets and their length add up to a little less than 2^130: around the modulus.
                let message = |lane: usize| {
                    let mut octets = vec![0xFF; len];
                    octets[0] = (16 * first + lane) as u8;
                    octets[8] -= len as u8;
                    octets.iter_mut().skip(16).take(16).for_each(|octet| *octet = 0);
                    octets
                };
                let messages: [Vec<u8>; LANES] = std::array::from_fn(message);
                let data = messages.each_ref().map(Vec::as_slice);
                // SAFETY: the instructions were found to be there.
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
