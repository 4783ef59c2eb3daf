//! AES-GCM on a single packet of any length. The AES rounds of each group of vectors are
//! interleaved with the GHASH of the previous group.
//!
//! The packet is treated as a stream of blocks that starts one block before the data:
//!
//! ```text
//!   block    0     1 2 3 ... n        n+1
//!   AES      tag   data (counter 2..)  -       counters are 1 + block
//!   GHASH    AAD   ciphertext         lengths
//!   times    H^n+2 H^n+1 ...    H^2   H^1
//! ```
//!
//! This way, the tag mask and the AAD need no vector of their own.
//!
//! In the last five to eight vectors, each block is multiplied by its exact power of H, and the sum
//! is reduced once. Earlier vectors are accumulated lane by lane, in groups of four, using only
//! powers of H^4. Each lane is reduced separately and added to the next vector, so the four lanes
//! are combined only at the end, however long the packet is.

use std::arch::x86_64::*;

use super::counters::Counters;
use super::vector::{
    Products, VECTOR, broadcast, keep_behind_block, keep_part, load, load_behind_block,
    load_blocks, load_part, reverse, store, store_behind_block, store_part,
};
use crate::simd::blocks::{inner_rounds, load_block, reverse_block};
use crate::simd::schedule::Schedule;
use crate::simd::upcoming::Upcoming;

/// The number of 512-bit vectors that the AES-GCM kernel encrypts together, as a group: enough to
/// hide the latency of AES, and few enough to fit the registers.
const GROUP: usize = 4;
/// The number of cache lines of a later packet that are prefetched with each group of four vectors:
/// half as many as the group has.
const PREFETCHED_PER_GROUP: usize = 2;
/// The number of data bytes in the first 512-bit vector of an AES-GCM packet. That vector's first
/// 16 bytes are used for the tag mask.
const HEAD: usize = VECTOR - 16;
/// The maximum number of vectors at the end of a packet for which GHASH multiplies each block by
/// its own power of the hash key H. In earlier vectors, all four blocks share one power.
const LAST_VECTORS: usize = 8;

/// The AES-GCM inputs for a packet other than its key and data.
pub(super) struct Header<'a> {
    pub(super) nonce: &'a [u8; 12],
    /// The last AAD block, XOR-ed with the GHASH of the earlier AAD blocks.
    pub(super) aad: __m128i,
    /// The AAD and data lengths in bits, byte-reversed, which form GHASH's last block.
    pub(super) lengths: __m128i,
    pub(super) upcoming: Upcoming,
}

/// Encrypts or decrypts `data` in place with 512-bit AES-GCM, and returns the computed tag.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<const ROUNDS: usize, const SEALS: bool>(
    key: &Schedule,
    header: &Header<'_>,
    data: &mut [u8],
) -> __m128i {
    let mut packet = Packet::<'_, ROUNDS, SEALS> {
        key,
        counters: Counters::new(key, header.nonce),
        sum: Products::zero(),
        aad: header.aad,
        lengths: _mm512_broadcast_i32x4(header.lengths),
        mask: _mm_setzero_si128(),
        upcoming: header.upcoming,
    };
    packet.stream(data);
    let hash = reverse_block(packet.sum.reduced_sum());
    _mm_xor_si128(hash, packet.mask)
}

/// Runs AES-CTR on `$count` vectors, interleaved with the GHASH products of another group. This is
/// a macro because the compiler would not inline a function for AES-256, and would pass the sums
/// through memory.
macro_rules! cipher_and_hash {
    ($packet:ident, $count:ident, $input:ident, $pending:ident, $weights:ident) => {{
        let key = $packet.key.force_reload();
        let mut state = $packet.counters.next::<$count>();
        let [a, b, c, d] = $pending;
        let [weight_a, weight_b, weight_c, weight_d] = $weights;
        inner_rounds!(ROUNDS, round => {
            let round_key = broadcast(key.round_key(round));
            for vector in &mut state {
                *vector = _mm512_aesenc_epi128(*vector, round_key);
            }
            if round == 2 {
                $packet.sum.add_two([a, b], [weight_a, weight_b]);
            }
            if round == ROUNDS / 2 + 1 {
                $packet.sum.add_two([c, d], [weight_c, weight_d]);
            }
        });
        last_round(state, broadcast(key.round_key(ROUNDS)), $input)
    }};
}

struct Packet<'a, const ROUNDS: usize, const SEALS: bool> {
    key: &'a Schedule,
    counters: Counters,
    sum: Products,
    aad: __m128i,
    lengths: __m512i,
    /// The encrypted first AES-GCM counter block, which masks the packet's authentication tag.
    mask: __m128i,
    upcoming: Upcoming,
}

impl<const ROUNDS: usize, const SEALS: bool> Packet<'_, ROUNDS, SEALS> {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn stream(&mut self, data: &mut [u8]) {
        let blocks = data.len().div_ceil(16) + 2;
        let (head, rest) = data.split_at_mut(data.len().min(HEAD));
        // The last vector has 1 to 64 bytes, if any data follows the head.
        let tail_len = rest.len().wrapping_sub(1) % VECTOR + 1;
        let (full, tail) = rest.split_at_mut(rest.len().saturating_sub(tail_len));
        let (full, _) = full.as_chunks_mut::<VECTOR>();
        match (full.len(), tail.is_empty()) {
            (_, true) => self.short::<1>(head, full, tail, blocks),
            (0, _) => self.short::<2>(head, full, tail, blocks),
            (1, _) => self.short::<3>(head, full, tail, blocks),
            (2, _) => self.short::<4>(head, full, tail, blocks),
            _ => self.long(head, full, tail, blocks),
        }
    }

    /// Encrypts or decrypts an AES-GCM packet that fits in one group of four 512-bit vectors.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn short<const N: usize>(
        &mut self,
        head: &mut [u8],
        full: &mut [[u8; VECTOR]],
        tail: &mut [u8],
        blocks: usize,
    ) {
        let mut input = [_mm512_setzero_si512(); N];
        input[0] = load_behind_block(head);
        for (vector, bytes) in input.iter_mut().skip(1).zip(full.iter()) {
            *vector = load(bytes);
        }
        if N > 1 {
            input[N - 1] = load_part(tail);
        }
        let output = self.cipher::<N, true>(input);
        self.mask = _mm512_castsi512_si128(output[0]);
        store_behind_block(head, output[0]);
        for (vector, bytes) in output.iter().skip(1).zip(full.iter_mut()) {
            store(bytes, *vector);
        }
        if N > 1 {
            store_part(tail, output[N - 1]);
        }
        let mut hashed = if SEALS { output } else { input };
        if SEALS && N > 1 {
            hashed[N - 1] = keep_part(tail.len(), hashed[N - 1]);
        }
        hashed[0] = self.with_aad(hashed[0], head.len());
        self.finish(reverse_all(hashed), blocks);
    }

    /// Encrypts or decrypts an AES-GCM packet that is longer than one group of four 512-bit
    /// vectors.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn long(&mut self, head: &mut [u8], full: &mut [[u8; VECTOR]], tail: &mut [u8], blocks: usize) {
        let Some((first, full)) = full.split_first_chunk_mut() else {
            return;
        };
        self.upcoming.fetch(PREFETCHED_PER_GROUP);
        let mut pending = self.first(head, first);
        let mut blocks_left = blocks - 4 * GROUP;
        // The number of groups that are accumulated lane by lane.
        let mut per_lane_powers = blocks.div_ceil(4).saturating_sub(LAST_VECTORS).div_ceil(GROUP);
        let (groups, rest) = full.as_chunks_mut();
        for group in groups {
            // The pending group is accumulated lane by lane in every iteration.
            per_lane_powers = per_lane_powers.wrapping_sub(1);
            self.upcoming.fetch(PREFETCHED_PER_GROUP);
            pending = self.next(group, pending, per_lane_powers);
            blocks_left = blocks_left.wrapping_sub(4 * GROUP);
        }
        self.upcoming.fetch(PREFETCHED_PER_GROUP);
        let is_by_place = per_lane_powers != 0;
        match rest.len() {
            0 => self.last::<1>(rest, tail, pending, is_by_place, blocks_left),
            1 => self.last::<2>(rest, tail, pending, is_by_place, blocks_left),
            2 => self.last::<3>(rest, tail, pending, is_by_place, blocks_left),
            _ => self.last::<4>(rest, tail, pending, is_by_place, blocks_left),
        }
    }

    /// Encrypts or decrypts the first group of four 512-bit vectors of a long AES-GCM packet, and
    /// returns the vectors for GHASH.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn first(&mut self, head: &mut [u8], full: &mut [[u8; VECTOR]; 3]) -> [__m512i; GROUP] {
        let [a, b, c] = full;
        let input = [load_behind_block(head), load(a), load(b), load(c)];
        let output = self.cipher::<GROUP, false>(input);
        self.mask = _mm512_castsi512_si128(output[0]);
        store_behind_block(head, output[0]);
        store(a, output[1]);
        store(b, output[2]);
        store(c, output[3]);
        let mut hashed = if SEALS { output } else { input };
        hashed[0] = self.with_aad(hashed[0], HEAD);
        reverse_all(hashed)
    }

    /// Encrypts or decrypts four vectors in the middle of an AES-GCM packet, while adding the
    /// previous four, `pending`, to four separate GHASH sums, one per 128-bit lane. `followed_by`
    /// is the number of such groups of four after `pending` that are also added that way.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn next(
        &mut self,
        group: &mut [[u8; VECTOR]; GROUP],
        pending: [__m512i; GROUP],
        followed_by: usize,
    ) -> [__m512i; GROUP] {
        let [a, b, c, d] = group;
        let input = [load(a), load(b), load(c), load(d)];
        // One group uses H^32, H^28, H^24 and H^20, and the next uses H^16, H^12, H^8 and H^4. Both
        // are then reduced together.
        let is_reduced = followed_by.is_multiple_of(2);
        let weights = per_lane_powers(self.key.powers_from(if is_reduced { 16 } else { 32 }));
        let output = cipher_and_hash!(self, GROUP, input, pending, weights);
        store(a, output[0]);
        store(b, output[1]);
        store(c, output[2]);
        store(d, output[3]);
        let mut hashed = reverse_all(if SEALS { output } else { input });
        if is_reduced {
            hashed[0] = _mm512_xor_si512(hashed[0], self.take_sum());
        }
        hashed
    }

    /// Encrypts or decrypts the last group of 512-bit vectors of an AES-GCM packet. `blocks` is the
    /// number of 16-byte blocks to hash in that group, including GHASH's lengths block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn last<const N: usize>(
        &mut self,
        full: &mut [[u8; VECTOR]],
        tail: &mut [u8],
        pending: [__m512i; GROUP],
        is_by_place: bool,
        blocks: usize,
    ) {
        let mut input = [_mm512_setzero_si512(); N];
        for (vector, bytes) in input.iter_mut().zip(full.iter()) {
            *vector = load(bytes);
        }
        input[N - 1] = load_part(tail);
        let weights = if is_by_place {
            per_lane_powers(self.key.powers_from(16))
        } else {
            each(self.key.powers_from(blocks + 4 * GROUP))
        };
        let output = cipher_and_hash!(self, N, input, pending, weights);
        let carried = if is_by_place { self.take_sum() } else { _mm512_setzero_si512() };
        for (vector, bytes) in output.iter().zip(full.iter_mut()) {
            store(bytes, *vector);
        }
        store_part(tail, output[N - 1]);
        let mut hashed = if SEALS { output } else { input };
        if SEALS {
            hashed[N - 1] = keep_part(tail.len(), hashed[N - 1]);
        }
        let mut hashed = reverse_all(hashed);
        hashed[0] = _mm512_xor_si512(hashed[0], carried);
        self.finish(hashed, blocks);
    }

    /// Returns a packet's first vector of GHASH input, not yet byte-reversed: the AAD block,
    /// followed by the first `head_len` bytes of ciphertext.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn with_aad(&self, vector: __m512i, head_len: usize) -> __m512i {
        // When decrypting, the bytes outside the data are already zero.
        let data = if SEALS { keep_behind_block(head_len, vector) } else { vector };
        _mm512_or_si512(data, _mm512_zextsi128_si512(self.aad))
    }

    /// Appends GHASH's lengths block to the last vectors of an AES-GCM packet and hashes them.
    /// `blocks` is their number of 16-byte blocks, including the lengths block.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn finish<const N: usize>(&mut self, mut hashed: [__m512i; N], blocks: usize) {
        let place = (blocks - 1) % 4;
        if place == 0 {
            // The last vector is full, so the lengths block is multiplied separately.
            let h = _mm512_zextsi128_si512(load_block(self.key.power(1)));
            self.sum.add(self.lengths, h);
        } else {
            let in_place = (0b11_u8) << (2 * place);
            hashed[N - 1] = _mm512_mask_mov_epi64(hashed[N - 1], in_place, self.lengths);
        }
        let weights = each(self.key.powers_from(blocks));
        for (vector, weight) in hashed.into_iter().zip(weights) {
            self.sum.add(vector, weight);
        }
    }

    /// Returns a packet's running GHASH sum, with each of the four 128-bit lanes of its vector
    /// reduced separately, and resets the sum to zero.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn take_sum(&mut self) -> __m512i {
        let sum = self.sum;
        self.sum = Products::zero();
        sum.reduced()
    }

    /// Runs AES-CTR on `N` 512-bit vectors. The const parameter `ONLY` gives each caller its own
    /// instance of this function, which the compiler then inlines.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn cipher<const N: usize, const ONLY: bool>(&mut self, input: [__m512i; N]) -> [__m512i; N] {
        let key = self.key.force_reload();
        let mut state = self.counters.next::<N>();
        inner_rounds!(ROUNDS, round => {
            let round_key = broadcast(key.round_key(round));
            for vector in &mut state {
                *vector = _mm512_aesenc_epi128(*vector, round_key);
            }
        });
        last_round(state, broadcast(key.round_key(ROUNDS)), input)
    }
}

/// Runs the last AES round with the data XOR-ed into the round key, which also applies the key
/// stream.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn last_round<const N: usize>(
    mut state: [__m512i; N],
    round_key: __m512i,
    input: [__m512i; N],
) -> [__m512i; N] {
    for (vector, data) in state.iter_mut().zip(input) {
        *vector = _mm512_aesenclast_epi128(*vector, _mm512_xor_si512(round_key, data));
    }
    state
}

/// Returns the GHASH multipliers for one of a packet's final groups of vectors, in which each block
/// has its own power of the hash key.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn each(powers: &[[u8; 16]; 4 * GROUP]) -> [__m512i; GROUP] {
    let mut weights = [_mm512_setzero_si512(); GROUP];
    for (weight, powers) in weights.iter_mut().zip(powers.as_chunks().0) {
        *weight = load_blocks(powers);
    }
    weights
}

/// Returns the GHASH multipliers for a group of vectors before the end of a packet, in which all
/// blocks of a vector use the same power of the hash key: that of its first block.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn per_lane_powers(powers: &[[u8; 16]; 4 * GROUP]) -> [__m512i; GROUP] {
    let mut weights = [_mm512_setzero_si512(); GROUP];
    for (weight, [power, ..]) in weights.iter_mut().zip(powers.as_chunks::<4>().0) {
        *weight = broadcast(power);
    }
    weights
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn reverse_all<const N: usize>(mut vectors: [__m512i; N]) -> [__m512i; N] {
    for vector in &mut vectors {
        *vector = reverse(*vector);
    }
    vectors
}
