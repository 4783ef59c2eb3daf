//! AES-GCM on a single packet of more than four vectors. The AES rounds of each group of vectors
//! are interleaved with the GHASH of the previous group.

use std::arch::x86_64::*;

use super::counters::{Counters, GROUP};
use super::packet::Packet;
use super::rounds::{self, inner_and_multiply};
use super::vector::{
    Products, VECTOR, broadcast, first, halves, join, keep_part, load, load_part, powers, reverse,
    second, store, store_part,
};
use crate::simd::blocks::{load_block, reverse_block, store_block};
use crate::simd::schedule::{Schedule, power_of_next};

/// The number of AES blocks that are encrypted together in one step (a group).
const GROUP_BLOCKS: usize = 2 * GROUP;

/// Encrypts or decrypts a long packet in place with 256-bit AES-GCM, and returns the computed tag.
#[inline(never)]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<const ROUNDS: usize, const SEALS: bool>(packet: &mut Packet<'_>) -> __m128i {
    let (blocks, lengths, aad) = (packet.blocks(), packet.lengths(), packet.last_aad_block());
    let mut stream = Stream::<'_, ROUNDS, SEALS> {
        key: packet.key,
        counters: Counters::new(packet.key, packet.nonce),
        sum: Products::zero(),
        power: power_of_next(blocks, GROUP_BLOCKS),
        blocks,
    };
    let Some((head, rest)) = packet.data.split_first_chunk_mut() else {
        return _mm_setzero_si128();
    };
    // The last vector has 1 to 32 bytes.
    let tail_len = rest.len().wrapping_sub(1) % VECTOR + 1;
    let (full, tail) = rest.split_at_mut(rest.len().saturating_sub(tail_len));
    let Some((start, full)) = full.as_chunks_mut::<VECTOR>().0.split_first_chunk_mut() else {
        return _mm_setzero_si128();
    };
    let (mask, mut pending) = stream.first(head, start, aad);
    let (groups, rest) = full.as_chunks_mut();
    let mut upcoming = packet.upcoming;
    upcoming.fetch(2);
    for group in groups {
        upcoming.fetch(1);
        pending = stream.next(group, pending);
    }
    match rest.len() {
        0 => stream.last::<1>(rest, tail, pending, lengths),
        1 => stream.last::<2>(rest, tail, pending, lengths),
        2 => stream.last::<3>(rest, tail, pending, lengths),
        _ => stream.last::<4>(rest, tail, pending, lengths),
    }
    _mm_xor_si128(reverse_block(stream.sum.reduced_sum()), mask)
}

struct Stream<'a, const ROUNDS: usize, const SEALS: bool> {
    key: &'a Schedule,
    counters: Counters,
    sum: Products,
    /// The exponent `n` for the first block that is not yet hashed: GHASH multiplies that block by
    /// its key H to the power of `n`.
    power: usize,
    /// The number of the packet's 16-byte blocks that GHASH has yet to process, from the next group
    /// of SIMD vectors on.
    blocks: usize,
}

impl<const ROUNDS: usize, const SEALS: bool> Stream<'_, ROUNDS, SEALS> {
    /// Encrypts or decrypts the first group of blocks of a long packet with AES-GCM. Returns the
    /// mask for the GCM tag and the SIMD vectors that GHASH must process next.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn first(
        &mut self,
        head: &mut [u8; 16],
        full: &mut [[u8; VECTOR]; 3],
        aad: __m128i,
    ) -> (__m128i, [__m256i; GROUP]) {
        let [a, b, c] = full;
        let input = [join(_mm_setzero_si128(), load_block(head)), load(a), load(b), load(c)];
        let mut state = self.counters.next();
        let keys = self.key.round_keys();
        rounds::inner::<1, GROUP>(&mut state, keys);
        rounds::inner::<2, GROUP>(&mut state, keys);
        rounds::inner::<3, GROUP>(&mut state, keys);
        rounds::inner::<4, GROUP>(&mut state, keys);
        rounds::inner::<5, GROUP>(&mut state, keys);
        rounds::inner::<6, GROUP>(&mut state, keys);
        let output = self.last_rounds(state, input);
        store_block(head, second(output[0]));
        store(a, output[1]);
        store(b, output[2]);
        store(c, output[3]);
        let mut hashed = if SEALS { output } else { input };
        hashed[0] = _mm256_blend_epi32::<0x0F>(hashed[0], _mm256_castsi128_si256(aad));
        self.blocks -= GROUP_BLOCKS;
        (first(output[0]), reverse_all(hashed))
    }

    /// Encrypts or decrypts a middle group of blocks while hashing the previous group, `pending`.
    /// Returns this group's vectors to hash.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn next(
        &mut self,
        group: &mut [[u8; VECTOR]; GROUP],
        pending: [__m256i; GROUP],
    ) -> [__m256i; GROUP] {
        let [a, b, c, d] = group;
        let input = [load(a), load(b), load(c), load(d)];
        let output = self.cipher_and_hash::<0>(input, pending);
        store(a, output[0]);
        store(b, output[1]);
        store(c, output[2]);
        store(d, output[3]);
        let mut hashed = reverse_all(if SEALS { output } else { input });
        self.carry(&mut hashed[0]);
        self.blocks -= GROUP_BLOCKS;
        hashed
    }

    /// Encrypts or decrypts a long packet's last group of AES-GCM blocks, which fills `N` SIMD
    /// vectors, and adds all remaining GHASH terms.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn last<const N: usize>(
        &mut self,
        full: &mut [[u8; VECTOR]],
        tail: &mut [u8],
        pending: [__m256i; GROUP],
        lengths: __m128i,
    ) {
        let mut input = [_mm256_setzero_si256(); GROUP];
        for (vector, bytes) in input.iter_mut().zip(full.iter()) {
            *vector = load(bytes);
        }
        input[N - 1] = load_part(tail);
        let output = self.cipher_and_hash::<N>(input, pending);
        for (vector, bytes) in output.iter().zip(full.iter_mut()) {
            store(bytes, *vector);
        }
        store_part(tail, output[N - 1]);
        let mut hashed = [_mm256_setzero_si256(); N];
        hashed.copy_from_slice(if SEALS { &output[..N] } else { &input[..N] });
        if SEALS {
            hashed[N - 1] = keep_part(tail.len(), hashed[N - 1]);
        }
        let mut hashed = reverse_all(hashed);
        self.carry(&mut hashed[0]);
        self.sum.add_last(self.key, hashed, lengths, self.blocks);
    }

    /// Runs AES-CTR on a group of four SIMD vectors of a packet, interleaved with the GHASH
    /// products of the previous group. `CALLER` gives each caller its own instance of this
    /// function, which the compiler then inlines.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn cipher_and_hash<const CALLER: usize>(
        &mut self,
        input: [__m256i; GROUP],
        [a, b, c, d]: [__m256i; GROUP],
    ) -> [__m256i; GROUP] {
        let keys = self.key.round_keys();
        let [power_a, power_b, power_c, power_d] = powers(self.key.powers_from(self.power));
        self.power -= GROUP_BLOCKS;
        let mut state = self.counters.next();
        let sum = &mut self.sum;
        sum.add_low_and_high(inner_and_multiply::<1>(&mut state, keys, a, power_a));
        sum.add_low_and_high(inner_and_multiply::<2>(&mut state, keys, b, power_b));
        let (data, powers) = (halves(a, b), halves(power_a, power_b));
        sum.add_middle(inner_and_multiply::<3>(&mut state, keys, data, powers));
        sum.add_low_and_high(inner_and_multiply::<4>(&mut state, keys, c, power_c));
        sum.add_low_and_high(inner_and_multiply::<5>(&mut state, keys, d, power_d));
        let (data, powers) = (halves(c, d), halves(power_c, power_d));
        sum.add_middle(inner_and_multiply::<6>(&mut state, keys, data, powers));
        self.last_rounds(state, input)
    }

    /// Runs the AES rounds from 7 on for a group of AES-GCM counter blocks. The packet data is
    /// XOR-ed into the last round key, so that round also applies the key stream.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn last_rounds(
        &self,
        mut state: [__m256i; GROUP],
        input: [__m256i; GROUP],
    ) -> [__m256i; GROUP] {
        let keys = self.key.round_keys();
        rounds::inner::<7, GROUP>(&mut state, keys);
        rounds::inner::<8, GROUP>(&mut state, keys);
        rounds::inner::<9, GROUP>(&mut state, keys);
        if ROUNDS > 10 {
            rounds::inner::<10, GROUP>(&mut state, keys);
            rounds::inner::<11, GROUP>(&mut state, keys);
        }
        if ROUNDS > 12 {
            rounds::inner::<12, GROUP>(&mut state, keys);
            rounds::inner::<13, GROUP>(&mut state, keys);
        }
        let round_key = broadcast(&keys[ROUNDS]);
        for (vector, data) in state.iter_mut().zip(input) {
            *vector = _mm256_aesenclast_epi128(*vector, _mm256_xor_si256(round_key, data));
        }
        state
    }

    /// Starts a new GHASH sum if the precomputed powers of the hash key are used up: reduces the
    /// current sum and adds it to the next vector.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn carry(&mut self, next: &mut __m256i) {
        if self.power == 0 {
            let carried = _mm256_zextsi128_si256(self.sum.reduced_sum());
            *next = _mm256_xor_si256(*next, carried);
            self.sum = Products::zero();
            self.power = power_of_next(self.blocks, GROUP_BLOCKS);
        }
    }
}

#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn reverse_all<const N: usize>(mut vectors: [__m256i; N]) -> [__m256i; N] {
    for vector in &mut vectors {
        *vector = reverse(*vector);
    }
    vectors
}
