//! AES-GCM on a single packet of a few blocks, for packets that do not run in lockstep.
//!
//! The last block, which may be partial, is loaded and stored as the last 16 bytes of the packet.
//! The overlapping bytes of the previous block are stored again afterward.

use std::arch::x86_64::*;

use super::counters::Counters;
use super::packet::Packet;
use super::rounds;
use super::vector::{
    Products, broadcast, first, join, keep_part, load_blocks, load_short, reverse, second,
    store_blocks, store_short,
};
use crate::simd::blocks::{load_block, reverse_block, shift_down_mask, shift_up_mask, store_block};

/// Shifts the bytes of a 128-bit vector down by `places` bytes, at most 15.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn move_down(block: __m128i, places: usize) -> __m128i {
    _mm_shuffle_epi8(block, shift_down_mask(places))
}

/// Shifts a 128-bit block up by `places` bytes, at most 15.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn move_up(block: __m128i, places: usize) -> __m128i {
    _mm_shuffle_epi8(block, shift_up_mask(places))
}

/// Encrypts or decrypts a packet of `BLOCKS` data blocks (at least two) in place with AES-GCM, and
/// returns the computed tag. `N` is the number of vectors for the tag mask and the data.
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn run<const ROUNDS: usize, const SEALS: bool, const BLOCKS: usize, const N: usize>(
    packet: &mut Packet<'_>,
) -> __m128i {
    const { assert!(BLOCKS >= 2 && N == BLOCKS / 2 + 1) };
    let stream = cipher::<ROUNDS, SEALS, BLOCKS, N>(packet);
    let products = write_and_hash::<ROUNDS, SEALS, BLOCKS, N>(packet, stream);
    _mm_xor_si128(first(stream[0]), reverse_block(products.reduced_sum()))
}

// The unused const parameters below give each caller its own instance of a function, which the
// compiler then inlines.

/// Computes the AES-CTR key stream of a short packet. Its first block is the tag mask.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn cipher<const ROUNDS: usize, const SEALS: bool, const BLOCKS: usize, const N: usize>(
    packet: &Packet<'_>,
) -> [__m256i; N] {
    let mut state = Counters::new(packet.key, packet.nonce).next();
    let keys = packet.key.round_keys();
    macro_rules! inner {
        ($($round:literal)*) => {
            $(rounds::inner::<$round, N>(&mut state, keys);)*
        };
    }
    inner!(1 2 3 4 5 6 7 8 9);
    if ROUNDS > 10 {
        inner!(10 11);
    }
    if ROUNDS > 12 {
        inner!(12 13);
    }
    let round_key = broadcast(packet.key.round_key(ROUNDS));
    for vector in &mut state {
        *vector = _mm256_aesenclast_epi128(*vector, round_key);
    }
    state
}

/// Applies the AES-GCM key stream to a short packet, and returns the sum of all GHASH products.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn write_and_hash<const ROUNDS: usize, const SEALS: bool, const BLOCKS: usize, const N: usize>(
    packet: &mut Packet<'_>,
    stream: [__m256i; N],
) -> Products {
    let (lengths, aad) = (packet.lengths(), packet.last_aad_block());
    let is_odd = !BLOCKS.is_multiple_of(2);
    let (mut output, mut hashed) = ([_mm256_setzero_si256(); N], [_mm256_setzero_si256(); N]);

    // The last block is loaded and stored before the earlier blocks are stored.
    let Some(full) = packet.data.as_chunks::<16>().0.get(..BLOCKS - 1) else {
        return Products::zero();
    };
    output[0] = join(_mm_setzero_si128(), load_block(&full[0]));
    for (vector, blocks) in output[1..].iter_mut().zip(full[1..].as_chunks().0) {
        *vector = load_blocks(blocks);
    }
    if is_odd {
        output[N - 1] = _mm256_zextsi128_si256(load_block(&full[BLOCKS - 2]));
    }
    for index in 0..N {
        let input = output[index];
        output[index] = _mm256_xor_si256(input, stream[index]);
        hashed[index] = if SEALS { output[index] } else { input };
    }
    hashed[0] = _mm256_blend_epi32::<0x0F>(hashed[0], _mm256_castsi128_si256(aad));

    let last_stream = if is_odd { second(stream[N - 1]) } else { first(stream[N - 1]) };
    let last = last_block::<SEALS>(
        packet.data,
        (16 * BLOCKS).wrapping_sub(packet.data.len()),
        last_stream,
    );
    hashed[N - 1] =
        if is_odd { join(first(hashed[N - 1]), last) } else { _mm256_zextsi128_si256(last) };

    if let Some(full) = packet.data.as_chunks_mut::<16>().0.get_mut(..BLOCKS - 1) {
        store_block(&mut full[0], second(output[0]));
        for (vector, blocks) in output[1..].iter().zip(full[1..].as_chunks_mut().0) {
            store_blocks(blocks, *vector);
        }
        if is_odd {
            store_block(&mut full[BLOCKS - 2], first(output[N - 1]));
        }
    }

    for vector in &mut hashed {
        *vector = reverse(*vector);
    }
    let mut products = Products::zero();
    products.add_last(packet.key, hashed, lengths, BLOCKS + 2);
    products
}

/// Encrypts or decrypts the last block, which is `missing` bytes short, of a packet with several
/// blocks. Returns the ciphertext for GHASH.
#[inline]
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
fn last_block<const SEALS: bool>(data: &mut [u8], missing: usize, stream: __m128i) -> __m128i {
    let Some(place) = data.last_chunk_mut() else {
        return _mm_setzero_si128();
    };
    let input = load_block(place);
    let output = _mm_xor_si128(input, move_up(stream, missing));
    store_block(place, output);
    move_down(if SEALS { output } else { input }, missing)
}

/// Encrypts or decrypts a packet of at most one block with AES-GCM, and returns the computed tag.
#[target_feature(enable = "avx2,vaes,vpclmulqdq,bmi2")]
pub(super) fn run_tiny<const ROUNDS: usize, const SEALS: bool>(packet: &mut Packet<'_>) -> __m128i {
    let [stream] = cipher::<ROUNDS, SEALS, 1, 1>(packet);
    let input = load_short(packet.data);
    let output = _mm_xor_si128(input, second(stream));
    store_short(packet.data, output);
    let hashed = if SEALS {
        keep_part(packet.data.len(), _mm256_castsi128_si256(output))
    } else {
        _mm256_castsi128_si256(input)
    };
    let hashed = reverse(join(packet.last_aad_block(), first(hashed)));
    let mut products = Products::zero();
    products.add_last(packet.key, [hashed], packet.lengths(), packet.blocks());
    _mm_xor_si128(reverse_block(products.reduced_sum()), first(stream))
}
