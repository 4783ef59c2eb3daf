//! AES-GCM on four short packets in lockstep.
//!
//! Each packet has its "own" vectors of data. Up to two further blocks share vectors with the same
//! blocks of the other packets, and so do the AAD, the lengths and the tag mask. All four hashes
//! are thus reduced at once, and a packet's last few bytes need no vector of their own.
//!
//! ```text
//!   packet a    | 1 2 3 4 |
//!   packet b    | 1 2 3 4 |    shared    | 5a 5b 5c 5d |   | AADs |   | lengths |   | tags |
//!   packet c    | 1 2 3 4 |
//!   packet d    | 1 2 3 4 |
//! ```
//!
//! A shared last block, which may be partial, is loaded and stored as the last 16 bytes of the
//! packet. The overlapping bytes of the previous block are stored again afterward. No load follows
//! a store to the same bytes, because the CPU would stall until the store reaches the cache.

use std::arch::x86_64::*;

use super::keys::Keys;
use super::vector::{
    Products, VECTOR, broadcast_block, inner_one, join, keep_part, load, load_blocks, load_nonce,
    load_part, load_short, reverse, spread, store, store_four, store_part,
};
use crate::simd::blocks::{load_block, shift_down_reversed_mask, shift_up_mask};
use crate::simd::burst::LOCKSTEP;
use crate::simd::counters::counter_low_bytes;
use crate::simd::header::lengths;
use crate::simd::job::Job;
use crate::simd::schedule::Schedule;

/// The 512-bit AES-GCM kernel that processes four packets in one range of data lengths together.
/// Each packet has `OWN` vectors to itself. `SHARED` vectors hold one block of each packet: one
/// vector is for the tags, and the others are for trailing data. With `PART`, no data is in shared
/// vectors, and a packet's last vector may be partial.
pub(super) struct Four<const OWN: usize, const SHARED: usize, const PART: bool>;

impl<const OWN: usize, const SHARED: usize, const PART: bool> Four<OWN, SHARED, PART> {
    /// Runs AES-GCM on four packets together, whose lengths must be in the range that this SIMD
    /// kernel handles.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    pub(super) fn run<J: Job, const SAME: bool, const B: usize>(
        keys: &Keys<'_, SAME, B>,
        mut jobs: [&mut J; LOCKSTEP],
    ) {
        let (own, shared) = Self::key_streams(keys, &jobs);
        let (last, last_shared) = keys.round(keys.rounds);
        let masks = _mm512_aesenclast_epi128(shared[SHARED - 1], keys.last_of_masks(last_shared));
        // Load before any store, because some bytes are read twice. `PART` layouts load later, when
        // registers are free.
        let mut inputs = [[last_shared; OWN]; LOCKSTEP];
        if !PART {
            for packet in 0..LOCKSTEP {
                inputs[packet] = Self::read(&*jobs[packet]);
            }
        }
        let mut products = Self::cipher_shared(keys, &mut jobs, shared, last_shared);
        // Unrolled by a macro, because the compiler does not always unroll loops.
        macro_rules! own {
            ($packet:literal) => {{
                let job = &mut *jobs[$packet];
                let input = if PART { Self::read(job) } else { inputs[$packet] };
                let hashed = Self::cipher_own(job, input, own[$packet], last[$packet]);
                Self::hash_own(hashed, keys.schedule($packet), job.data_len())
            }};
        }
        let each = [own!(0), own!(1), own!(2), own!(3)];
        products.add_sums(each);
        Self::add_headers(&mut products, keys, &jobs);
        write_or_verify_tags(jobs, _mm512_xor_si512(reverse(products.reduced()), masks));
    }

    /// Runs all but the last AES round on the GCM counter blocks of four packets. Returns the
    /// states of each packet's own vectors, and of the vectors that hold one block of each packet.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn key_streams<J: Job, const SAME: bool, const B: usize>(
        keys: &Keys<'_, SAME, B>,
        jobs: &[&mut J; LOCKSTEP],
    ) -> ([[__m512i; OWN]; LOCKSTEP], [__m512i; SHARED]) {
        let mut firsts = [_mm512_setzero_si512(); LOCKSTEP];
        for packet in 0..LOCKSTEP {
            let white = load_block(keys.schedule(packet).round_key(0));
            let nonce = load_nonce(jobs[packet].nonce());
            firsts[packet] = broadcast_block(_mm_xor_si128(nonce, white));
        }
        let mut own = [[firsts[0]; OWN]; LOCKSTEP];
        for (states, first) in own.iter_mut().zip(firsts) {
            for (index, state) in states.iter_mut().enumerate() {
                // Counter 1 is reserved for the tag.
                *state = _mm512_xor_si512(first, load_blocks(counter_low_bytes(1 + 4 * index)));
            }
        }
        let mut shared = [spread(firsts); SHARED];
        for (index, state) in shared.iter_mut().enumerate() {
            let counter = if index == SHARED - 1 { 1 } else { 4 * OWN + 2 + index };
            let counter = _mm_set_epi32((counter as u32).swap_bytes().cast_signed(), 0, 0, 0);
            *state = _mm512_xor_si512(*state, _mm512_broadcast_i32x4(counter));
        }
        // Unrolled by a macro, because the compiler does not always unroll loops.
        macro_rules! inner_rounds {
            ($($round:literal)*) => {$(
                let (each, all) = keys.round($round);
                for (states, key) in own.iter_mut().zip(each) {
                    for state in states {
                        inner_one(state, key);
                    }
                }
                for state in &mut shared {
                    inner_one(state, all);
                }
            )*};
        }
        inner_rounds!(1 2 3 4 5 6 7 8 9);
        if keys.rounds > 10 {
            inner_rounds!(10 11);
        }
        if keys.rounds > 12 {
            inner_rounds!(12 13);
        }
        (own, shared)
    }

    /// Returns whether a packet's data may fill its 512-bit SIMD vector number `index` only partly.
    const fn may_be_short(index: usize) -> bool {
        PART && index == OWN - 1
    }

    /// Loads the leading data of one of four packets that run through AES-GCM together. This data
    /// does not share SIMD vectors with the other packets.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn read<J: Job>(job: &J) -> [__m512i; OWN] {
        let mut input = [_mm512_setzero_si512(); OWN];
        for (index, input) in input.iter_mut().enumerate() {
            let Some(rest) = job.data().get(index * VECTOR..) else { unreachable!() };
            *input = if Self::may_be_short(index) {
                load_part(rest)
            } else {
                let Some(bytes) = rest.first_chunk() else { unreachable!() };
                load(bytes)
            };
        }
        input
    }

    /// Encrypts or decrypts, and stores, the leading data of one of four packets that run through
    /// AES-GCM together. This data does not share SIMD vectors with the other packets. Returns the
    /// ciphertext for GHASH.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn cipher_own<J: Job>(
        job: &mut J,
        mut vectors: [__m512i; OWN],
        states: [__m512i; OWN],
        last_key: __m512i,
    ) -> [__m512i; OWN] {
        for (index, (vector, state)) in vectors.iter_mut().zip(states).enumerate() {
            // The data is XOR-ed into the round key, so the last round also applies the key stream.
            let output = _mm512_aesenclast_epi128(state, _mm512_xor_si512(last_key, *vector));
            let Some(rest) = job.data_mut().get_mut(index * VECTOR..) else { unreachable!() };
            let mut hashed = if J::SEALS { output } else { *vector };
            if Self::may_be_short(index) {
                store_part(rest, output);
                if J::SEALS {
                    hashed = keep_part(rest.len(), output);
                }
            } else {
                let Some(bytes) = rest.first_chunk_mut() else { unreachable!() };
                store(bytes, output);
            }
            *vector = reverse(hashed);
        }
        vectors
    }

    /// Returns the number of 16-byte AES blocks in a packet's data.
    #[inline]
    const fn blocks(data_len: usize) -> usize {
        if PART { data_len.div_ceil(16) } else { 4 * OWN + SHARED - 1 }
    }

    /// Returns the GHASH products of the leading data of one of four packets that run through
    /// AES-GCM together. This data does not share SIMD vectors with the other packets.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn hash_own<const B: usize>(
        hashed: [__m512i; OWN],
        schedule: &Schedule<B>,
        data_len: usize,
    ) -> Products {
        // The lengths block follows the last data block.
        let powers = schedule.powers_from::<16>(Self::blocks(data_len) + 1).as_chunks().0;
        let mut products = Products::of(hashed[0], load_blocks(&powers[0]));
        for index in 1..OWN {
            products.add(hashed[index], load_blocks(&powers[index]));
        }
        products
    }

    /// Encrypts or decrypts the trailing blocks of four packets with AES-GCM, in SIMD vectors that
    /// hold one block of each packet. Returns their GHASH products.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn cipher_shared<J: Job, const SAME: bool, const B: usize>(
        keys: &Keys<'_, SAME, B>,
        jobs: &mut [&mut J; LOCKSTEP],
        states: [__m512i; SHARED],
        last_key: __m512i,
    ) -> Products {
        let mut products = Products::zero();
        if SHARED > 1 {
            let full = if SHARED > 2 { Self::read_full(jobs) } else { last_key };
            let stream = _mm512_aesenclast_epi128(states[SHARED - 2], last_key);
            products = Products::of(cipher_last::<J, SAME>(jobs, stream), keys.power(2));
            if SHARED > 2 {
                let output = _mm512_aesenclast_epi128(states[0], _mm512_xor_si512(last_key, full));
                store_four(jobs.each_mut().map(Self::full_mut), output);
                products.add(reverse(if J::SEALS { output } else { full }), keys.power(3));
            }
        }
        products
    }

    /// Loads the second-to-last 16-byte block of four packets into one vector. This applies to
    /// packets whose data is `OWN` whole vectors followed by two more blocks.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn read_full<J: Job>(jobs: &[&mut J; LOCKSTEP]) -> __m512i {
        let mut blocks = [_mm_setzero_si128(); LOCKSTEP];
        for (block, job) in blocks.iter_mut().zip(jobs) {
            let Some(full) = job.data().as_chunks().0.get(4 * OWN) else { unreachable!() };
            *block = load_block(full);
        }
        join(blocks)
    }

    /// Returns, for writing, the 16-byte block that follows a packet's first `OWN` 512-bit vectors
    /// of data. AES-GCM processes it in one vector with the same block of three other packets.
    #[inline]
    fn full_mut<'a, J: Job>(job: &'a mut &mut J) -> &'a mut [u8; 16] {
        let Some(full) = job.data_mut().as_chunks_mut().0.get_mut(4 * OWN) else { unreachable!() };
        full
    }

    /// Adds the GHASH products of four packets' AADs and GCM lengths blocks to `products`.
    #[inline]
    #[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
    fn add_headers<J: Job, const SAME: bool, const B: usize>(
        products: &mut Products,
        keys: &Keys<'_, SAME, B>,
        jobs: &[&mut J; LOCKSTEP],
    ) {
        let mut aads = [_mm_setzero_si128(); LOCKSTEP];
        if SAME {
            for (block, job) in aads.iter_mut().zip(jobs) {
                let Some(last) = job.aad().last_chunk() else { unreachable!() };
                *block = _mm_cvtsi64_si128(i64::from_le_bytes(*last));
            }
            // The bytes are in the lower halves, which `reverse` turns into the upper halves.
            return products.add_upper(reverse(join(aads)), keys.aad_power);
        }
        let mut powers = aads;
        for packet in 0..LOCKSTEP {
            let (schedule, job) = (keys.schedule(packet), &*jobs[packet]);
            aads[packet] = load_short(job.aad());
            powers[packet] = load_block(schedule.power(Self::blocks(job.data_len()) + 2));
        }
        products.add(reverse(join(aads)), join(powers));
        products.add(all_lengths(jobs), keys.power(1));
    }
}

/// Encrypts or decrypts the last block of each of four packets with the AES-GCM keystream in
/// `stream`. Returns the ciphertext for GHASH.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn cipher_last<J: Job, const SAME: bool>(
    jobs: &mut [&mut J; LOCKSTEP],
    stream: __m512i,
) -> __m512i {
    let mut blocks = [_mm_setzero_si128(); LOCKSTEP];
    let (mut up, mut down) = (blocks, blocks);
    for packet in 0..LOCKSTEP {
        let data = jobs[packet].data();
        let Some(last) = data.last_chunk() else { unreachable!() };
        blocks[packet] = load_block(last);
        let missing = data.len().wrapping_neg() % 16;
        (up[packet], down[packet]) = (shift_up_mask(missing), shift_down_reversed_mask(missing));
    }
    let (up, down) = if SAME {
        (broadcast_block(up[0]), broadcast_block(down[0]))
    } else {
        (join(up), join(down))
    };
    let input = join(blocks);
    let output = _mm512_xor_si512(input, _mm512_shuffle_epi8(stream, up));
    store_four(jobs.each_mut().map(last_mut), output);
    _mm512_shuffle_epi8(if J::SEALS { output } else { input }, down)
}

/// Returns, for writing, the last 16 bytes of the packet data that AES-GCM encrypts or decrypts.
#[inline]
fn last_mut<'a, J: Job>(job: &'a mut &mut J) -> &'a mut [u8; 16] {
    let Some(last) = job.data_mut().last_chunk_mut() else { unreachable!() };
    last
}

/// Returns the GHASH blocks that encode the AAD and data lengths of four packets. The blocks are
/// usually identical.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn all_lengths<J: Job>(jobs: &[&mut J; LOCKSTEP]) -> __m512i {
    let [a, b, c, d] = jobs;
    let first = lengths(a.aad(), a.data());
    let differ = |job: &J| (job.aad_len() ^ a.aad_len()) | (job.data_len() ^ a.data_len());
    if differ(b) | differ(c) | differ(d) == 0 {
        return _mm512_broadcast_i32x4(first);
    }
    join([
        first,
        lengths(b.aad(), b.data()),
        lengths(c.aad(), c.data()),
        lengths(d.aad(), d.data()),
    ])
}

/// Writes or verifies the GCM tags of four packets.
#[inline]
#[target_feature(enable = "avx512bw,avx512dq,avx512vl,vaes,vpclmulqdq,bmi2")]
fn write_or_verify_tags<J: Job>(jobs: [&mut J; LOCKSTEP], tags: __m512i) {
    let [a, b, c, d] = jobs;
    if J::SEALS {
        if let (Some(a), Some(b), Some(c), Some(d)) =
            (a.tag_mut(), b.tag_mut(), c.tag_mut(), d.tag_mut())
        {
            store_four([a, b, c, d], tags);
        }
    } else {
        let sent = join([
            load_block(a.tag()),
            load_block(b.tag()),
            load_block(c.tag()),
            load_block(d.tag()),
        ]);
        let differing = _mm512_cmpneq_epi64_mask(tags, sent);
        a.opened(differing & 0b0000_0011 == 0);
        b.opened(differing & 0b0000_1100 == 0);
        c.opened(differing & 0b0011_0000 == 0);
        d.opened(differing & 0b1100_0000 == 0);
    }
}
