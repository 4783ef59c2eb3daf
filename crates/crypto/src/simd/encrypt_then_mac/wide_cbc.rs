//! AES-CBC (RFC 3602) in 512-bit vectors. Encryption processes sixteen packets [in
//! parallel](crate::simd::multi_buffer), and each vector holds one block of four packets. In
//! decryption, each vector holds four blocks of one packet.

use std::arch::x86_64::*;

use zeroize::Zeroize;

use super::decrypt::Decrypt;
use super::{Packets, Schedule, Vectors, load as load_block, store as store_block, unrolled};
use crate::simd::blocks::force_reload;
use crate::simd::multi_buffer::{row, transpose_blocks};
use crate::simd::schedule::RoundKeys;
use crate::simd::wide::vector::{VECTOR, broadcast, load, load_part, store, store_part};

/// The number of packets that the 512-bit AES-CBC kernel encrypts in parallel.
const LANES: usize = 16;
/// The number of 512-bit vectors that the AES-CBC code processes at once.
const VECTORS: usize = 4;
const BLOCK_LEN: usize = 16;
/// The number of rounds of the AES-128 that generates IVs.
const IV_ROUNDS: usize = 10;
/// The number of round keys kept in registers. With all keys in memory, the loads would take longer
/// than AES.
const HELD: usize = 5;

/// One AES block of each of sixteen packets.
type Blocks = [__m512i; VECTORS];

/// The maximum number of blocks of each packet that one pass encrypts, and so the size of the
/// scratch buffer for idle SIMD lanes.
const STRETCH: usize = 32;

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn joined([a, b, c, d]: [__m128i; 4]) -> __m512i {
    let two = _mm512_inserti32x4::<1>(_mm512_castsi128_si512(a), b);
    _mm512_inserti32x4::<3>(_mm512_inserti32x4::<2>(two, c), d)
}

#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn parted(vector: __m512i) -> [__m128i; 4] {
    [
        _mm512_castsi512_si128(vector),
        _mm512_extracti32x4_epi32::<1>(vector),
        _mm512_extracti32x4_epi32::<2>(vector),
        _mm512_extracti32x4_epi32::<3>(vector),
    ]
}

/// Copies of the SIMD lanes' AES round keys, grouped by round and wiped when dropped.
struct Table([Blocks; 16]);

impl Table {
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn fill<'k, const ROUNDS: usize>(&mut self, keys: impl Fn(usize) -> &'k [[u8; 16]]) {
        for vector in 0..VECTORS {
            let [a, b, c, d] = [0, 1, 2, 3].map(|lane| keys(4 * vector + lane).as_flattened());
            for (at, four) in self.0.chunks_mut(4).enumerate().take(ROUNDS / 4 + 1) {
                let from = VECTOR * at;
                let rows = [row(a, from), row(b, from), row(c, from), row(d, from)];
                for (round, keys) in four.iter_mut().zip(transpose_blocks(rows)) {
                    round[vector] = keys;
                }
            }
        }
    }

    /// Returns the keys of the first [`HELD`] AES rounds, which stay in registers.
    #[inline(always)]
    const fn first(&self) -> [Blocks; HELD] {
        let [a, b, c, d, e, ..] = self.0;
        [a, b, c, d, e]
    }

    /// Encrypts `state` XOR `plain` with AES in each SIMD lane. `first` holds the round keys from
    /// [`first`](Self::first).
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn encrypt<const ROUNDS: usize>(
        &self,
        first: &[Blocks; HELD],
        mut state: Blocks,
        plain: &Blocks,
    ) -> Blocks {
        for at in 0..VECTORS {
            state[at] = _mm512_xor_si512(state[at], _mm512_xor_si512(plain[at], first[0][at]));
        }
        unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 10 11 12 13 => {
            if ROUND < ROUNDS {
                for (state, keys) in state.iter_mut().zip(first.get(ROUND).unwrap_or(&self.0[ROUND])) {
                    *state = _mm512_aesenc_epi128(*state, *keys);
                }
            }
        });
        for (state, keys) in state.iter_mut().zip(self.0[ROUNDS]) {
            *state = _mm512_aesenclast_epi128(*state, keys);
        }
        state
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.0.as_flattened_mut().iter_mut().for_each(Zeroize::zeroize);
    }
}

/// Writes the IVs of all packets and encrypts the packets with AES-CBC in parallel SIMD lanes.
/// Their keys must have `ROUNDS` rounds. The packets are sorted longest first, so a lane's total
/// idle time is at most the time for the first packet.
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
pub(super) fn encrypt<K: Vectors, const ROUNDS: usize>(packets: &mut Packets<'_, '_, K>) {
    let mut table = Table([[_mm512_setzero_si512(); VECTORS]; 16]);
    let order = packets.order;
    for group in order.get(..packets.count).unwrap_or_default().chunks(LANES) {
        let Some(first) = packets.keys(usize::from(group[0])) else { return };
        let mut keys: [&Schedule; LANES] = [first; LANES];
        let mut numbers = [[0; BLOCK_LEN]; LANES];
        let mut taken: [(&mut [u8], usize); LANES] = Default::default();
        for (lane, job) in group.iter().map(|job| usize::from(*job)).enumerate() {
            keys[lane] = packets.keys(job).unwrap_or(first);
            numbers[lane] = (u128::from(packets.number(job)) << 64).to_be_bytes();
            taken[lane] = packets.take(job);
        }
        let mut behind_header: [&mut [[u8; BLOCK_LEN]]; LANES] = Default::default();
        for ((own, (bytes, blocks)), job) in behind_header.iter_mut().zip(&mut taken).zip(group) {
            let iv_at = packets.iv_at(usize::from(*job));
            let all = bytes.get_mut(iv_at..).unwrap_or_default().as_chunks_mut().0;
            *own = all.get_mut(..=*blocks).unwrap_or_default();
        }
        encrypt_group::<ROUNDS>(&mut table, &keys, &numbers, &mut behind_header);
        for (job, (bytes, _)) in group.iter().zip(taken) {
            packets.give_back(usize::from(*job), bytes);
        }
    }
}

/// Encrypts one packet per SIMD lane with AES-CBC. Each packet's first block receives the IV, which
/// is the encryption of the packet's entry in `numbers`.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn encrypt_group<const ROUNDS: usize>(
    table: &mut Table,
    keys: &[&Schedule; LANES],
    numbers: &[[u8; BLOCK_LEN]; LANES],
    packets: &mut [&mut [[u8; BLOCK_LEN]]; LANES],
) {
    let mut plain = [_mm512_setzero_si512(); VECTORS];
    for (plain, four) in plain.iter_mut().zip(numbers.as_flattened().as_chunks().0) {
        *plain = load(four);
    }
    table.fill::<IV_ROUNDS>(|lane| &keys[lane].iv);
    let mut chains =
        table.encrypt::<IV_ROUNDS>(&table.first(), [_mm512_setzero_si512(); VECTORS], &plain);
    for (four, ivs) in packets.as_chunks_mut::<4>().0.iter_mut().zip(chains) {
        for (packet, iv) in four.iter_mut().zip(parted(ivs)) {
            let first = packet.split_off_first_mut();
            first.into_iter().for_each(|first| store_block(first, iv));
        }
    }
    table.fill::<ROUNDS>(|lane| &keys[lane].encrypt);
    let mut idle = [[0; BLOCK_LEN]; STRETCH];
    let idle = idle.as_mut_ptr();
    while let Some(count) = packets.iter().map(|left| left.len()).filter(|len| *len > 0).min() {
        let count = count.min(STRETCH);
        let mut next = [idle; LANES];
        for (next, packet) in next.iter_mut().zip(packets.iter_mut()) {
            *next = packet.split_off_mut(..count).map_or(idle, <[_]>::as_mut_ptr);
        }
        // SAFETY: `count` blocks were just taken from each packet, and the scratch buffer has at
        // least as many.
        unsafe { encrypt_stretch::<ROUNDS>(table, &mut chains, &next, count) };
    }
}

/// Encrypts `count` blocks with AES-CBC in each SIMD lane, chaining from the ciphertext blocks in
/// `chains`.
///
/// # Safety
/// Each pointer in `next` must be valid for `count` blocks, and only these lanes may access the
/// blocks.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
unsafe fn encrypt_stretch<const ROUNDS: usize>(
    table: &Table,
    chains: &mut Blocks,
    next: &[*mut [u8; BLOCK_LEN]; LANES],
    count: usize,
) {
    let next = next.as_chunks::<4>().0;
    let read = |number: usize| {
        let mut plain = [_mm512_setzero_si512(); VECTORS];
        for (plain, four) in plain.iter_mut().zip(next) {
            let mut blocks = [_mm_setzero_si128(); 4];
            for (block, next) in blocks.iter_mut().zip(four) {
                // SAFETY: the caller guarantees that each pointer is valid for `count` blocks.
                *block = load_block(unsafe { &*next.wrapping_add(number) });
            }
            *plain = joined(blocks);
        }
        plain
    };
    let Some(last) = count.checked_sub(1) else { return };
    let (first, mut plain) = (table.first(), read(0));
    for number in 0..count {
        *chains = force_reload(table).encrypt::<ROUNDS>(&first, *chains, &plain);
        // Load before storing: the next iteration depends on the loads, but not on the stores.
        plain = read(last.min(number + 1));
        for (sealed, four) in chains.iter().zip(next) {
            for (block, next) in parted(*sealed).into_iter().zip(four) {
                // SAFETY: as above.
                store_block(unsafe { &mut *next.wrapping_add(number) }, block);
            }
        }
    }
}

/// The 512-bit AES-CBC decryption kernel, with four blocks per vector.
pub(super) struct Fours;

impl Decrypt for Fours {
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    unsafe fn decrypt<const ROUNDS: usize>(keys: &RoundKeys, blocks: &mut [[u8; 16]]) {
        let Some((iv, data)) = blocks.split_first_mut() else { return };
        let mut before = broadcast(iv);
        let (vectors, last) = data.as_flattened_mut().as_chunks_mut::<VECTOR>();
        let (fours, vectors) = vectors.as_chunks_mut::<VECTORS>();
        for four in fours {
            let sealed = [load(&four[0]), load(&four[1]), load(&four[2]), load(&four[3])];
            let plain = decrypted::<ROUNDS, VECTORS>(keys, sealed, &mut before);
            four.iter_mut().zip(plain).for_each(|(vector, plain)| store(vector, plain));
        }
        for vector in vectors {
            let [plain] = decrypted::<ROUNDS, 1>(keys, [load(vector)], &mut before);
            store(vector, plain);
        }
        if !last.is_empty() {
            let [plain] = decrypted::<ROUNDS, 1>(keys, [load_part(last)], &mut before);
            store_part(last, plain);
        }
    }
}

/// Decrypts consecutive vectors with AES-CBC. `before` holds the preceding ciphertext vector, and
/// is updated to the last vector of `sealed`.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn decrypted<const ROUNDS: usize, const COUNT: usize>(
    keys: &RoundKeys,
    sealed: [__m512i; COUNT],
    before: &mut __m512i,
) -> [__m512i; COUNT] {
    let mut state = sealed;
    for state in &mut state {
        *state = _mm512_xor_si512(*state, broadcast(&keys[0]));
    }
    unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 10 11 12 13 => {
        if ROUND < ROUNDS {
            for state in &mut state {
                *state = _mm512_aesdec_epi128(*state, broadcast(&keys[ROUND]));
            }
        }
    });
    for (state, sealed) in state.iter_mut().zip(sealed) {
        let chained = _mm512_alignr_epi64::<6>(sealed, std::mem::replace(before, sealed));
        *state =
            _mm512_xor_si512(_mm512_aesdeclast_epi128(*state, broadcast(&keys[ROUNDS])), chained);
    }
    state
}
