//! AES-GCM on four short packets in lockstep, as two pairs.
//!
//! Each packet's whole vectors of data are its "own" vectors. The remaining blocks, at most two,
//! share vectors with the same blocks of the other packet in the pair. So do the AAD, the lengths
//! and the tag mask, which avoids moving data between the halves of a vector.
//!
//! ```text
//!   packet a    | 1 2 | 3 4 |    shared    | 5a 5b |   | AAD a  AAD b |   | tag a  tag b |
//!   packet b    | 1 2 | 3 4 |
//! ```
//!
//! The last block, which may be partial, is loaded and stored as the last 16 bytes of the packet.
//! The overlapping bytes of the previous block are stored again afterward. No load follows a store
//! to the same bytes, because the CPU would stall until the store reaches the cache.

use std::arch::x86_64::*;

use super::keys::Keys;
use super::rounds::inner_one;
use super::vector::{
    Products, VECTOR, first, join, load, load_blocks, load_short, load_words, reverse, second,
    store,
};
use crate::simd::blocks::{
    esp_aad, load_block, shift_down_reversed_mask, shift_up_mask, store_block,
};
use crate::simd::burst::LOCKSTEP;
use crate::simd::header::lengths;
use crate::simd::job::Job;
use crate::simd::schedule::Schedule;

/// Returns a vector of two AES blocks that each consist of twelve zero bytes and a counter.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn counters(first: usize, second: usize) -> __m256i {
    let bytes = |counter: usize| (counter as u32).swap_bytes().cast_signed();
    _mm256_set_epi32(bytes(second), 0, 0, 0, bytes(first), 0, 0, 0)
}

/// The AES states of one pair (number `PAIR`) of the four packets that an AES-GCM kernel processes
/// together. Each packet has `OWN` vectors to itself, and `SHARED` vectors hold one block of each
/// packet. The last shared vector is for the tag masks.
struct Pair<const PAIR: usize, const OWN: usize, const SHARED: usize> {
    own: [[__m256i; OWN]; 2],
    shared: [__m256i; SHARED],
}

impl<const PAIR: usize, const OWN: usize, const SHARED: usize> Pair<PAIR, OWN, SHARED> {
    /// Creates the GCM counter blocks of a pair of packets, XOR-ed with the first round key.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn new<const SAME: bool>(keys: &Keys<'_, SAME>, nonces: [&[u8; 12]; 2]) -> Self {
        let [a, b, _] = keys.round::<PAIR>(0);
        let a = _mm256_broadcastsi128_si256(_mm_xor_si128(first(a), load_words(nonces[0])));
        let b = _mm256_broadcastsi128_si256(_mm_xor_si128(first(b), load_words(nonces[1])));
        let both = _mm256_blend_epi32::<0xF0>(a, b);
        let mut pair = Self { own: [[a; OWN], [b; OWN]], shared: [both; SHARED] };
        for states in &mut pair.own {
            for (index, state) in states.iter_mut().enumerate() {
                *state = _mm256_xor_si256(*state, counters(2 * index + 2, 2 * index + 3));
            }
        }
        for (index, state) in pair.shared.iter_mut().enumerate() {
            let counter = if index == SHARED - 1 { 1 } else { 2 * OWN + 2 + index };
            *state = _mm256_xor_si256(*state, counters(counter, counter));
        }
        pair
    }

    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn inner_round<const SAME: bool>(&mut self, keys: &Keys<'_, SAME>, round: usize) {
        let [a, b, both] = keys.round::<PAIR>(round);
        for state in &mut self.own[0] {
            inner_one(state, a);
        }
        for state in &mut self.own[1] {
            inner_one(state, b);
        }
        for state in &mut self.shared {
            inner_one(state, both);
        }
    }

    /// Finishes AES-GCM for a pair of packets: runs the last AES round, applies the key stream,
    /// computes GHASH, and writes or verifies the tags.
    #[inline]
    #[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
    fn finish<J: Job, const SAME: bool>(self, keys: &Keys<'_, SAME>, [a, b]: [&mut J; 2]) {
        let [last_a, last_b, last_both] = keys.round::<PAIR>(keys.rounds);
        let mask = _mm256_aesenclast_epi128(self.shared[SHARED - 1], keys.last_of_mask(last_both));
        let inputs = [read::<J, OWN>(a), read::<J, OWN>(b)];
        let shared = cipher_shared::<J, OWN, SHARED>([&mut *a, &mut *b], self.shared, last_both);
        let [own_a, own_b] = self.own;
        // The power of H for the first data block. The AAD's power is one higher.
        let power = 2 * OWN + SHARED;
        let hashed_a = cipher_own::<J, OWN>(a, own_a, last_a, inputs[0]);
        let products_a = products(hashed_a, keys.schedule(2 * PAIR), power);
        let hashed_b = cipher_own::<J, OWN>(b, own_b, last_b, inputs[1]);
        let products_b = products(hashed_b, keys.schedule(2 * PAIR + 1), power);
        let mut products = products_a.side_by_side(products_b);
        add_aad::<J, SAME, PAIR>(&mut products, keys, [&*a, &*b], power + 1);
        match SHARED {
            1 => {}
            2 => products.add(shared[0], keys.power::<PAIR>(2)),
            _ => {
                let powers = [keys.power::<PAIR>(3), keys.power::<PAIR>(2)];
                products.add_two([shared[0], shared[1]], powers);
            }
        }
        write_or_verify_tags([a, b], _mm256_xor_si256(reverse(products.reduced()), mask));
    }
}

/// Encrypts or decrypts four packets with AES-GCM. Each has `OWN` whole 256-bit vectors of data
/// followed by `SHARED` - 1 blocks, and at least 17 bytes in total.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<J: Job, const SAME: bool, const OWN: usize, const SHARED: usize>(
    keys: &Keys<'_, SAME>,
    [a, b, c, d]: [&mut J; LOCKSTEP],
) {
    let mut ab = Pair::<0, OWN, SHARED>::new(keys, [a.nonce(), b.nonce()]);
    let mut cd = Pair::<1, OWN, SHARED>::new(keys, [c.nonce(), d.nonce()]);
    // Unrolled by a macro, because the compiler does not always unroll loops.
    macro_rules! inner_rounds {
        ($($round:literal)*) => {$(
            ab.inner_round(keys, $round);
            cd.inner_round(keys, $round);
        )*};
    }
    inner_rounds!(1 2 3 4 5 6 7 8 9);
    if keys.rounds > 10 {
        inner_rounds!(10 11);
    }
    if keys.rounds > 12 {
        inner_rounds!(12 13);
    }
    ab.finish(keys, [a, b]);
    cd.finish(keys, [c, d]);
}

// The functions below avoid closures. A closure is not inlined if its caller, such as `map`, lacks
// these target features.

/// Loads the first `OWN` whole 256-bit vectors of a packet's data for AES-GCM.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn read<J: Job, const OWN: usize>(job: &J) -> [__m256i; OWN] {
    let Some(own) = job.data().as_chunks::<VECTOR>().0.first_chunk::<OWN>() else { unreachable!() };
    let mut vectors = [_mm256_setzero_si256(); OWN];
    for index in 0..OWN {
        vectors[index] = load(&own[index]);
    }
    vectors
}

/// Encrypts or decrypts the first `OWN` whole 256-bit vectors of a packet's data, and stores them.
/// Returns the ciphertext for GHASH.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn cipher_own<J: Job, const OWN: usize>(
    job: &mut J,
    states: [__m256i; OWN],
    last_key: __m256i,
    mut vectors: [__m256i; OWN],
) -> [__m256i; OWN] {
    let Some(own) = job.data_mut().as_chunks_mut::<VECTOR>().0.first_chunk_mut::<OWN>() else {
        unreachable!()
    };
    for index in 0..OWN {
        let input = vectors[index];
        // The data is XOR-ed into the round key, so the last round also applies the key stream.
        let output = _mm256_aesenclast_epi128(states[index], _mm256_xor_si256(last_key, input));
        store(&mut own[index], output);
        vectors[index] = reverse(if J::SEALS { output } else { input });
    }
    vectors
}

/// Multiplies the whole vectors of a packet by descending powers of the GHASH key H, starting at
/// H^`power`.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn products<const OWN: usize>(hashed: [__m256i; OWN], key: &Schedule, power: usize) -> Products {
    let mut products = Products::zero();
    match hashed.as_slice() {
        [] => {}
        [a] => products.add(*a, load_blocks(key.powers_from(power))),
        [a, b, ..] => {
            let (first, second) = (key.powers_from(power), key.powers_from(power - 2));
            products.add_two([*a, *b], [load_blocks(first), load_blocks(second)]);
        }
    }
    products
}

/// Encrypts or decrypts the trailing AES blocks of two packets, which share SIMD vectors. Returns
/// the ciphertext for GHASH.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn cipher_shared<J: Job, const OWN: usize, const SHARED: usize>(
    [a, b]: [&mut J; 2],
    mut states: [__m256i; SHARED],
    last_key: __m256i,
) -> [__m256i; SHARED] {
    let (a, b) = (a.data_mut(), b.data_mut());
    let full = if SHARED > 2 { read_full::<OWN>(a, b) } else { last_key };
    if SHARED > 1 {
        let stream = _mm256_aesenclast_epi128(states[SHARED - 2], last_key);
        states[SHARED - 2] = cipher_last::<J>(a, b, stream);
    }
    if SHARED > 2 {
        let (Some(a), Some(b)) = (
            a.as_chunks_mut::<16>().0.get_mut(2 * OWN),
            b.as_chunks_mut::<16>().0.get_mut(2 * OWN),
        ) else {
            unreachable!()
        };
        let output = _mm256_aesenclast_epi128(states[0], _mm256_xor_si256(last_key, full));
        store_block(a, first(output));
        store_block(b, second(output));
        states[0] = reverse(if J::SEALS { output } else { full });
    }
    states
}

/// Loads the second-to-last 16-byte block of two packets into one vector. This applies to packets
/// whose data is `OWN` whole vectors followed by two more blocks.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn read_full<const OWN: usize>(a: &[u8], b: &[u8]) -> __m256i {
    let (Some(a), Some(b)) =
        (a.as_chunks::<16>().0.get(2 * OWN), b.as_chunks::<16>().0.get(2 * OWN))
    else {
        unreachable!()
    };
    join(load_block(a), load_block(b))
}

/// Encrypts or decrypts the last, possibly partial, AES block of each of two packets. Returns the
/// ciphertext for GHASH.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn cipher_last<J: Job>(a: &mut [u8], b: &mut [u8], stream: __m256i) -> __m256i {
    let (missing_a, missing_b) = (a.len().wrapping_neg() % 16, b.len().wrapping_neg() % 16);
    let (Some(a), Some(b)) = (a.last_chunk_mut(), b.last_chunk_mut()) else { unreachable!() };
    let input = join(load_block(a), load_block(b));
    let up = join(shift_up_mask(missing_a), shift_up_mask(missing_b));
    let output = _mm256_xor_si256(input, _mm256_shuffle_epi8(stream, up));
    store_block(a, first(output));
    store_block(b, second(output));
    let down = join(shift_down_reversed_mask(missing_a), shift_down_reversed_mask(missing_b));
    _mm256_shuffle_epi8(if J::SEALS { output } else { input }, down)
}

/// Adds the GHASH terms for the AADs of two packets, multiplied by H^`power`, and for their lengths
/// blocks.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn add_aad<J: Job, const SAME: bool, const PAIR: usize>(
    products: &mut Products,
    keys: &Keys<'_, SAME>,
    [a, b]: [&J; 2],
    power: usize,
) {
    if SAME {
        let (Some(a), Some(b)) = (a.aad().last_chunk(), b.aad().last_chunk()) else {
            unreachable!()
        };
        let a = _mm256_zextsi128_si256(_mm_cvtsi64_si128(i64::from_le_bytes(*a)));
        let b = _mm256_set1_epi64x(i64::from_le_bytes(*b));
        let blocks = _mm256_blend_epi32::<0xF0>(a, b);
        return products.add_upper(reverse(blocks), keys.aad_power);
    }
    let aads = reverse(join(aad_block(a.aad()), aad_block(b.aad())));
    let lengths = join(lengths(a.aad(), a.data()), lengths(b.aad(), b.data()));
    products.add_two([aads, lengths], [keys.power::<PAIR>(power), keys.power::<PAIR>(1)]);
}

/// Loads an AAD of at most one block, usually ESP's 8 or 12 bytes.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn aad_block(aad: &[u8]) -> __m128i {
    match esp_aad(aad) {
        Some(block) => block,
        None => load_short(aad),
    }
}

/// Writes or verifies the GCM tags of two packets.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn write_or_verify_tags<J: Job>([a, b]: [&mut J; 2], tags: __m256i) {
    if J::SEALS {
        if let (Some(a), Some(b)) = (a.tag_mut(), b.tag_mut()) {
            store_block(a, first(tags));
            store_block(b, second(tags));
        }
    } else {
        let sent = join(load_block(a.tag()), load_block(b.tag()));
        let differing = _mm256_xor_si256(tags, sent);
        let (first, second) = (first(differing), second(differing));
        a.opened(_mm_testz_si128(first, first) == 1);
        b.opened(_mm_testz_si128(second, second) == 1);
    }
}
