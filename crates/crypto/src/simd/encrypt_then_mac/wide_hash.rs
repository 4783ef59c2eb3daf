//! HMAC (RFC 2104) of packets [in parallel](crate::simd::multi_buffer): sixteen with SHA-1 and
//! SHA-256, and eight with SHA-384 and SHA-512.
//!
//! No data is copied and the state stays in vectors. Padding is inserted into the last 64-byte rows
//! as they are loaded, and the inner hash's final state directly forms the outer hash's block.

use std::arch::x86_64::*;
use std::cmp::Ordering;
use std::mem;

use super::rounds::{sha1_rounds, sha2_rounds};
use super::{BATCH_MAX, Packets, Vectors, unrolled};
use crate::IntegrityAlgorithm::{
    self, HmacSha1_96, HmacSha256_128, HmacSha384_192, HmacSha512_256,
};
use crate::simd::blocks::force_reload;
use crate::simd::multi_buffer::{
    keep_lanes_busy, load_eight, row, transpose_eight, transpose_sixteen,
};
use crate::simd::wide::vector::{VECTOR, load, store};

sha1_rounds! {
    sha1, "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2", __m512i, zmm_reg, _mm512_add_epi32, _mm512_set1_epi32,
    _mm512_srli_epi32, _mm512_slli_epi32, _mm512_or_si512, _mm512_xor_si512, _mm512_and_si512
}

sha2_rounds! {
    sha256 sha256, "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2", __m512i, zmm_reg, _mm512_add_epi32, _mm512_set1_epi32,
    _mm512_srli_epi32, _mm512_slli_epi32, _mm512_or_si512, _mm512_xor_si512, _mm512_and_si512
}

sha2_rounds! {
    sha512 sha512, "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2", __m512i, zmm_reg, _mm512_add_epi64, _mm512_set1_epi64,
    _mm512_srli_epi64, _mm512_slli_epi64, _mm512_or_si512, _mm512_xor_si512, _mm512_and_si512
}

/// The number of AVX-512 lanes for hashes with 32-bit words. Hashes with 64-bit words have half as
/// many.
const LANES_MAX: usize = 16;

/// A message with its SHA padding (FIPS 180-4, section 5.1). The message length must be a multiple
/// of eight bytes, as in ESP.
#[derive(Clone, Copy, Default)]
struct Padded<'a> {
    bytes: &'a [u8],
    /// The eight bytes that follow a packet's bytes in the SHA input of its HMAC: any authenticated
    /// bytes that are not in the packet, then the first padding bit.
    end: [u8; 8],
    /// The last eight bytes of the SHA padding: the number of bits hashed, including the key block.
    length: [u8; 8],
    /// The length of the padded message to hash, in 64-byte rows.
    rows: usize,
}

impl<'a> Padded<'a> {
    #[inline(always)]
    fn new((bytes, behind): (&'a [u8], Option<[u8; 4]>), block_len: usize) -> Self {
        let (end, len) = match behind {
            Some([a, b, c, d]) => ([a, b, c, d, 0x80, 0, 0, 0], bytes.len() + 4),
            None => ([0x80, 0, 0, 0, 0, 0, 0, 0], bytes.len()),
        };
        let length = (8 * (block_len + len) as u64).to_be_bytes();
        let rows = (bytes.len() + 8 + block_len / 8).next_multiple_of(block_len) / VECTOR;
        Self { bytes, end, length, rows }
    }

    /// Loads 64-byte row `number` of a padded SHA input message into an AVX-512 vector. The result
    /// is meaningless beyond the last row.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn row(&self, number: usize) -> __m512i {
        let from = VECTOR * number;
        if let Some(whole) = self.bytes.get(from..).and_then(<[u8]>::first_chunk) {
            return load(whole);
        }
        let has_end = self.bytes.len() / VECTOR == number;
        let end_at = u8::from(has_end) << (self.bytes.len() % VECTOR / 8);
        let length_at = u8::from(number + 1 == self.rows) << 7;
        let ended =
            _mm512_mask_set1_epi64(row(self.bytes, from), end_at, i64::from_ne_bytes(self.end));
        _mm512_mask_set1_epi64(ended, length_at, i64::from_ne_bytes(self.length))
    }
}

/// An AVX-512 SHA kernel with sixteen lanes of 32-bit words or, if `LONG`, eight lanes of 64-bit
/// words.
#[derive(Clone, Copy)]
struct Hash<const LONG: bool>(IntegrityAlgorithm);

impl<const LONG: bool> Hash<LONG> {
    const LANES: usize = if LONG { LANES_MAX / 2 } else { LANES_MAX };
    const WORD_LEN: usize = VECTOR / Self::LANES;
    const BLOCK_LEN: usize = 16 * Self::WORD_LEN;
    /// The number of 64-byte rows (AVX-512 vectors) in one SHA input block.
    const ROWS: usize = Self::BLOCK_LEN / VECTOR;
    /// The prefetch distance for SHA input in bytes, from a 64-byte row of a hash block to the last
    /// cache line of the same row in the next block. The hardware prefetcher cannot track this many
    /// messages.
    const AHEAD_LEN: usize = Self::BLOCK_LEN + VECTOR;

    /// Returns the length of the SHA digest in the hash's own 32-bit or 64-bit words.
    const fn output_words(self) -> usize {
        match self.0 {
            HmacSha1_96 => 5,
            HmacSha384_192 => 6,
            HmacSha256_128 | HmacSha512_256 => 8,
        }
    }

    /// Returns the average number of busy SIMD lanes below which the narrower hash kernels are
    /// faster than AVX-512. It is highest for SHA-256, which gains the most from SHA-NI.
    const fn busy_lanes_min(self) -> usize {
        match self.0 {
            HmacSha1_96 => 4,
            HmacSha256_128 => 10,
            HmacSha384_192 | HmacSha512_256 => 1,
        }
    }

    /// Transposes the hash input from one message per vector to one word of all messages per
    /// vector. With 64-bit words, each group of eight rows is transposed separately.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn transpose(rows: &[__m512i; 16]) -> [__m512i; 16] {
        if !LONG {
            return transpose_sixteen(rows);
        }
        let mut columns = *rows;
        for eight in columns.as_chunks_mut().0 {
            *eight = transpose_eight(eight);
        }
        columns
    }

    /// Reverses the byte order of each hash word in a vector.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn swapped(words: __m512i) -> __m512i {
        let order = match LONG {
            true => _mm_set_epi64x(0x0809_0A0B_0C0D_0E0F, 0x0001_0203_0405_0607),
            false => _mm_set_epi64x(0x0C0D_0E0F_0809_0A0B, 0x0405_0607_0001_0203),
        };
        _mm512_shuffle_epi8(words, _mm512_broadcast_i32x4(order))
    }

    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn in_every_lane(word: u64) -> __m512i {
        if LONG { _mm512_set1_epi64(word.cast_signed()) } else { _mm512_set1_epi32(word as i32) }
    }

    /// Loads the inner and outer HMAC states of each job's key.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn keyed<K: Vectors>(packets: &Packets<'_, '_, K>, jobs: &[u16]) -> [[__m512i; 8]; 2] {
        let mut rows = [_mm512_setzero_si512(); 16];
        for (lane, job) in jobs.iter().enumerate().take(Self::LANES) {
            let Some(keys) = packets.keys(usize::from(*job)) else { continue };
            let (inner, outer) = (load_eight(&keys.inner), load_eight(&keys.outer));
            if LONG {
                (rows[lane], rows[8 + lane]) = (inner, outer);
            } else {
                let inner = _mm512_castsi256_si512(_mm512_cvtepi64_epi32(inner));
                rows[lane] = _mm512_inserti64x4::<1>(inner, _mm512_cvtepi64_epi32(outer));
            }
        }
        let [a, b, c, d, e, f, g, h, outer @ ..] = Self::transpose(&rows);
        [[a, b, c, d, e, f, g, h], outer]
    }

    /// Loads the next SHA block of each message, starting at 64-byte row `first`, for use once some
    /// messages are ending or have ended. Returns the rows and a mask of the SIMD lanes whose
    /// message still has this block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn late_block(messages: &[Padded<'_>; LANES_MAX], first: usize) -> ([__m512i; 16], u16) {
        let mut rows = [_mm512_setzero_si512(); 16];
        let mut busy = 0_u16;
        for (lane, message) in messages.iter().enumerate().take(Self::LANES) {
            busy |= u16::from(first < message.rows) << lane;
            for part in 0..Self::ROWS {
                rows[8 * part + lane] = Self::swapped(message.row(first + part));
            }
        }
        (rows, busy)
    }

    /// Builds the HMAC outer hash's block from the first `output` words of the inner state,
    /// followed by padding.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn outer_block(inner: &[__m512i; 8], output: usize) -> [__m512i; 16] {
        let mut words = [_mm512_setzero_si512(); 16];
        unrolled!(AT in 0 1 2 3 4 5 6 7 8 => {
            words[AT] = match AT.cmp(&output) {
                Ordering::Less => inner[AT % 8],
                Ordering::Equal => Self::in_every_lane(1 << (8 * Self::WORD_LEN - 1)),
                Ordering::Greater => _mm512_setzero_si512(),
            };
        });
        words[15] = Self::in_every_lane(8 * (Self::BLOCK_LEN + output * Self::WORD_LEN) as u64);
        words
    }

    /// Computes the HMACs of several messages in parallel, one per AVX-512 lane. One loop handles
    /// all blocks, so that the SHA rounds are inlined. A function call would pass the hash words
    /// through memory.
    #[inline(never)]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn authenticate<const SHA1: bool>(
        self,
        [inner, outer]: &[[__m512i; 8]; 2],
        messages: &[Padded<'_>; LANES_MAX],
    ) -> [__m512i; 8] {
        let lanes = || messages.iter().take(Self::LANES);
        let longest = lanes().map(|message| message.rows).max().unwrap_or(0);
        let common = lanes().map(|message| message.bytes.len()).min().unwrap_or(0);
        let common = common / Self::BLOCK_LEN * Self::ROWS;
        let (mut states, mut first) = (*inner, 0);
        while first <= longest {
            let (words, busy) = if first < common {
                // Every lane has a whole block, so no per-lane checks are needed.
                let mut rows = [_mm512_setzero_si512(); 16];
                unrolled!(AT in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => {
                    let whole = force_reload(messages)[AT % Self::LANES].bytes.as_chunks().0;
                    let row = &whole[first + AT / Self::LANES];
                    _mm_prefetch::<_MM_HINT_T0>(row.as_ptr().wrapping_add(Self::AHEAD_LEN).cast());
                    rows[AT] = Self::swapped(load(row));
                });
                (Self::transpose(&rows), u16::MAX)
            } else if first < longest {
                let (rows, busy) = Self::late_block(messages, first);
                (Self::transpose(&rows), busy)
            } else {
                (
                    Self::outer_block(&mem::replace(&mut states, *outer), self.output_words()),
                    u16::MAX,
                )
            };
            let mut after = states;
            if LONG {
                sha512(&mut after, words);
            } else if SHA1 {
                sha1(&mut after, words);
            } else {
                sha256(&mut after, words);
            }
            for (state, after) in states.iter_mut().zip(after) {
                *state = match LONG {
                    true => _mm512_mask_mov_epi64(*state, busy as u8, after),
                    false => _mm512_mask_mov_epi32(*state, busy, after),
                };
            }
            first += Self::ROWS;
        }
        states
    }

    /// Writes or verifies the ICVs of at most one packet per SIMD lane.
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn run_group<K: Vectors, const SEALS: bool>(
        self,
        packets: &mut Packets<'_, '_, K>,
        jobs: &[u16],
    ) {
        let keyed = Self::keyed(packets, jobs);
        let mut messages = [Padded::default(); LANES_MAX];
        // An idle lane duplicates a busy lane, and its result is ignored.
        for (message, job) in messages.iter_mut().zip(jobs.iter().cycle()).take(Self::LANES) {
            *message = Padded::new(packets.message(usize::from(*job)), Self::BLOCK_LEN);
        }
        let outer = if !LONG && self.0 == HmacSha1_96 {
            Hash::<false>(self.0).authenticate::<true>(&keyed, &messages)
        } else {
            self.authenticate::<false>(&keyed, &messages)
        };
        let mut columns = [_mm512_setzero_si512(); 16];
        // No ICV is longer than four words.
        for (column, outer) in columns.iter_mut().zip(outer).take(4) {
            *column = Self::swapped(outer);
        }
        for (job, row) in jobs.iter().zip(Self::transpose(&columns)) {
            let mut output = [0; VECTOR];
            store(&mut output, row);
            packets.finish::<SEALS>(usize::from(*job), &output);
        }
    }

    /// Computes the HMACs of the packets that can keep enough AVX-512 lanes busy, and leaves the
    /// other packets in `packets.order` for the narrower SIMD code.
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn run<K: Vectors, const SEALS: bool>(self, packets: &mut Packets<'_, '_, K>) {
        let order: [u16; BATCH_MAX] = packets.order;
        let mut rest = order.get(..mem::take(&mut packets.count)).unwrap_or_default();
        while let Some((longest, shorter)) = rest.split_first() {
            let (group, behind) = rest.split_at(rest.len().min(Self::LANES));
            let lens = || group.iter().map(|job| packets.message(usize::from(*job)).0.len());
            // Count one more block for the padding, and one for the outer hash.
            let steps = lens().map(|len| len / Self::BLOCK_LEN + 2);
            if keep_lanes_busy(steps, self.busy_lanes_min()) && lens().all(|len| len % 8 == 0) {
                self.run_group::<K, SEALS>(packets, group);
                rest = behind;
            } else {
                packets.order[packets.count] = *longest;
                packets.count += 1;
                rest = shorter;
            }
        }
    }
}

/// Writes a batch of packets' HMAC ICVs with AVX-512, or verifies them and stores the result in
/// `ok`. Packets that are better suited to the narrower kernels remain in `packets.order`.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<K: Vectors, const SEALS: bool>(packets: &mut Packets<'_, '_, K>) {
    match packets.kind.composition.integrity {
        short @ (HmacSha1_96 | HmacSha256_128) => Hash::<false>(short).run::<K, SEALS>(packets),
        long @ (HmacSha384_192 | HmacSha512_256) => Hash::<true>(long).run::<K, SEALS>(packets),
    }
}
