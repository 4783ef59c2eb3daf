//! AES-GCM with one block per instruction, using AES-NI and PCLMULQDQ, for CPUs without VAES.
//!
//! The code is compiled twice. The parameter `AVX` selects the AVX encodings, which need fewer
//! moves, or the SSE encodings for CPUs such as the Atom.
//!
//! Packets are processed one by one, and out-of-order execution overlaps each packet with the next.
//! A packet is a stream of blocks, numbered by their counter values and processed in groups of
//! eight:
//!
//! ```text
//!   number   0     1     2 3 ... n+1    n+2
//!   AES      -     tag   data           -
//!   GHASH    zero  AAD   ciphertext     lengths
//! ```
//!
//! The GHASH of each group is interleaved with the AES rounds of the next group. A packet with up
//! to six data blocks is a single group.

mod hash;
mod rounds;

use std::arch::x86_64::*;

use super::blocks::{
    join_words, keep_short, load_block, load_short, reverse_block, shift_down_reversed_mask,
    shift_up_mask, store_block, store_short,
};
use super::counters::{SPAN, counter_low_bytes};
use super::header::{last_aad_block, lengths};
use super::job::{Expanded, Job, finish};
use super::schedule::{Schedule, power_of_next};
use super::upcoming::prefetch_head;
use super::width::{Key, Lanes, Single, Width};
use crate::algorithm::{DATA_LEN_MAX, NONCE_LEN, TAG_LEN};
use hash::Products;

/// The number of blocks that the 128-bit AES-GCM kernel encrypts together, limited by the registers
/// that GHASH leaves free.
const GROUP: usize = 8;
/// The number of bytes in one group of blocks that the 128-bit AES-GCM kernel encrypts together.
const GROUP_LEN: usize = 16 * GROUP;
/// The number of 16-byte data blocks that the 128-bit AES-GCM kernel encrypts together in its first
/// step on a packet.
const HEAD: usize = GROUP - 2;
/// The number of packets by which prefetching runs ahead.
const PREFETCH_JOBS: usize = 3;

impl Width for Single {
    const LANES: Lanes = Lanes::Single;

    fn is_available() -> bool {
        std::arch::is_x86_feature_detected!("sse4.1")
            && std::arch::is_x86_feature_detected!("aes")
            && std::arch::is_x86_feature_detected!("pclmulqdq")
    }

    unsafe fn run(
        seals: bool,
        key: &Key<'_, Self>,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        if std::arch::is_x86_feature_detected!("avx") {
            // SAFETY: the caller guarantees that the CPU supports the instructions besides AVX.
            outlined::<true, _>(|| unsafe { one::<true>(seals, key, nonce, aad, data) })
        } else {
            // SAFETY: as above.
            unsafe { one::<false>(seals, key, nonce, aad, data) }
        }
    }
}

/// Runs `work`, which is inlined here and so gets the AVX encodings.
#[inline(never)]
#[target_feature(enable = "avx,aes,pclmulqdq")]
fn with_avx<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// Runs `work` as a function of its own, with the encodings that `AVX` selects.
#[inline(always)]
fn outlined<const AVX: bool, R>(work: impl FnOnce() -> R) -> R {
    // SAFETY: `AVX` is set only after the CPU was found to support AVX.
    if AVX { unsafe { with_avx(work) } } else { work() }
}

#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn one<const AVX: bool>(
    seals: bool,
    key: &Key<'_, Single>,
    nonce: &[u8; NONCE_LEN],
    aad: &[u8],
    data: &mut [u8],
) -> [u8; TAG_LEN] {
    let stream = Stream::<AVX>::new(key, nonce, aad, data);
    let hash = if seals { stream.run::<true>(data) } else { stream.run::<false>(data) };
    let mut tag = [0; TAG_LEN];
    store_block(&mut tag, hash);
    tag
}

/// Encrypts or decrypts the packets of a burst one after the other, with the 128-bit AES-GCM
/// kernels.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn run<J: Job>(jobs: &mut [J]) {
    if std::arch::is_x86_feature_detected!("avx") {
        outlined::<true, _>(|| each::<true, J>(jobs));
    } else {
        each::<false, J>(jobs);
    }
}

#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn each<const AVX: bool, J: Job>(jobs: &mut [J]) {
    let mut last = std::ptr::null();
    jobs.iter().take(PREFETCH_JOBS).for_each(|job| prefetch(job, &mut last));
    let mut jobs = jobs.iter_mut();
    while let Some(job) = jobs.next() {
        jobs.as_slice().get(PREFETCH_JOBS - 1).into_iter().for_each(|job| prefetch(job, &mut last));
        let is_too_long = job.data_len() as u64 > DATA_LEN_MAX;
        let (key, nonce, aad, data) = job.parts();
        match key.vectors::<Single>() {
            Some(key) if !is_too_long => {
                let stream = Stream::<AVX>::new(&key, nonce, aad, data);
                let tag =
                    if J::SEALS { stream.run::<true>(data) } else { stream.run::<false>(data) };
                finish(job, tag);
            }
            _ => job.run_portable(),
        }
    }
}

/// Prefetches a packet's data behind its headers, and its key unless that is the `last` one.
#[inline(always)]
fn prefetch<J: Job>(job: &J, last: &mut *const J::Key) {
    let is_long = job.data_len() > 16 * HEAD;
    if std::mem::replace(last, job.key()) != job.key()
        && let Some(key) = job.key().vectors::<Single>()
    {
        key.schedule.half().prefetch(key.size);
        if is_long {
            key.schedule.prefetch_higher_powers();
        }
    }
    if is_long {
        prefetch_head(job.data());
    }
}

/// The key and per-packet inputs for processing one packet with 128-bit AES-GCM.
struct Stream<'a, const AVX: bool> {
    schedule: &'a Schedule,
    /// The number of AES rounds, which depends on the key size.
    rounds: usize,
    /// The GCM nonce with a zero counter, XOR-ed with the first round key.
    nonce: __m128i,
    /// The byte-reversed GHASH blocks that come before and after a packet's data: the AAD and the
    /// lengths.
    aad: __m128i,
    lengths: __m128i,
}

impl<'a, const AVX: bool> Stream<'a, AVX> {
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn new(key: &Key<'a, Single>, nonce: &[u8; NONCE_LEN], aad: &[u8], data: &[u8]) -> Self {
        let schedule = key.schedule;
        let [a, b, c] = nonce.as_chunks().0 else { unreachable!() };
        let nonce = join_words([*a, *b, *c, [0; 4]]);
        Self {
            schedule,
            rounds: key.size.round_keys() - 1,
            nonce: _mm_xor_si128(nonce, load_block(schedule.round_key(0))),
            aad: reverse_block(last_aad_block(schedule, aad)),
            lengths: lengths(aad, data),
        }
    }

    /// Encrypts or decrypts one packet in place with 128-bit AES-GCM, and returns the computed tag.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn run<const SEALS: bool>(&self, data: &mut [u8]) -> __m128i {
        if data.len() > 16 * HEAD {
            return outlined::<AVX, _>(|| self.long::<SEALS>(data));
        }
        outlined::<AVX, _>(|| match data.len().div_ceil(16) {
            0 => self.short::<SEALS, 1>(data),
            1 => self.short::<SEALS, 2>(data),
            2 => self.short::<SEALS, 3>(data),
            3 => self.short::<SEALS, 4>(data),
            4 => self.short::<SEALS, 5>(data),
            5 => self.short::<SEALS, 6>(data),
            _ => self.short::<SEALS, { HEAD + 1 }>(data),
        })
    }

    /// Runs AES-GCM on a short packet of `N` - 1 data blocks.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn short<const SEALS: bool, const N: usize>(&self, data: &mut [u8]) -> __m128i {
        let mut states = self.counters::<N>(1);
        let last_key = self.all_rounds(&mut states);
        let mut hashed = [self.aad; N];
        if N == 2 {
            hashed[1] = crypt_last::<SEALS>(data, states[1], last_key);
        } else if N > 2 {
            crypt::<SEALS, N, 1>(data, &states, last_key, &mut hashed);
        }
        let hash = self.hash_of_last(Products::zero(), &hashed);
        _mm_xor_si128(hash, _mm_aesenclast_si128(states[0], last_key))
    }

    /// Runs AES-GCM on a long packet of more than [`HEAD`] data blocks.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn long<const SEALS: bool>(&self, data: &mut [u8]) -> __m128i {
        // The number of blocks left to hash, including the pending group.
        let mut blocks = data.len().div_ceil(16) + 3;
        let mut power = power_of_next(blocks, GROUP);
        let (head, rest) = data.split_at_mut(16 * HEAD);
        let (mask, mut pending) = self.first_group::<SEALS>(head);
        // The last group has at least one byte.
        let tail_len = rest.len().wrapping_sub(1) % GROUP_LEN + 1;
        let (groups, tail) = rest.split_at_mut(rest.len() - tail_len);
        let (mut counter, mut hash) = (GROUP, Products::zero());
        for group in groups.as_chunks_mut().0.as_chunks_mut().0 {
            let powers = self.schedule.powers_from(power);
            self.next_group::<SEALS>(counter, group, &mut pending, powers, &mut hash);
            counter += GROUP;
            blocks -= GROUP;
            power -= GROUP;
            if power == 0 {
                // The powers of H are used up, so reduce the sum and carry it into the next group.
                pending[0] = _mm_xor_si128(pending[0], hash.take_reduced());
                power = power_of_next(blocks, GROUP);
            }
        }
        let pending = (&pending, power);
        let hash = match tail.len().div_ceil(16) {
            1 => self.last_group::<SEALS, 1>(counter, tail, pending, hash),
            2 => self.last_group::<SEALS, 2>(counter, tail, pending, hash),
            3 => self.last_group::<SEALS, 3>(counter, tail, pending, hash),
            4 => self.last_group::<SEALS, 4>(counter, tail, pending, hash),
            5 => self.last_group::<SEALS, 5>(counter, tail, pending, hash),
            6 => self.last_group::<SEALS, 6>(counter, tail, pending, hash),
            7 => self.last_group::<SEALS, 7>(counter, tail, pending, hash),
            _ => self.last_group::<SEALS, GROUP>(counter, tail, pending, hash),
        };
        _mm_xor_si128(hash, mask)
    }

    /// Encrypts or decrypts the first group of blocks of an AES-GCM packet. Returns the mask for
    /// the authentication tag and the blocks for GHASH.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn first_group<const SEALS: bool>(&self, head: &mut [u8]) -> (__m128i, [__m128i; GROUP]) {
        let mut states = self.counters::<{ HEAD + 1 }>(1);
        let last_key = self.all_rounds(&mut states);
        let mut pending = [_mm_setzero_si128(); GROUP];
        pending[1] = self.aad;
        let blocks = head.as_chunks_mut().0.first_chunk_mut::<HEAD>();
        let blocks = blocks.unwrap_or_else(|| unreachable!());
        for index in 0..HEAD {
            pending[index + 2] =
                crypt_block::<SEALS>(&mut blocks[index], states[index + 1], last_key);
        }
        (_mm_aesenclast_si128(states[0], last_key), pending)
    }

    /// Encrypts or decrypts a middle group of blocks of an AES-GCM packet while adding the previous
    /// group, `pending`, to the GHASH. Then stores this group's ciphertext in `pending`.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn next_group<const SEALS: bool>(
        &self,
        counter: usize,
        blocks: &mut [[u8; 16]; GROUP],
        pending: &mut [__m128i; GROUP],
        powers: &[[u8; 16]; GROUP],
        hash: &mut Products<AVX>,
    ) {
        let (mut states, keys) = (self.counters::<GROUP>(counter), self.schedule.round_keys());
        hash.add_between_rounds::<GROUP, SEALS, false>(pending, powers, &mut states, keys);
        let last_key = self.last_rounds(&mut states);
        for index in 0..GROUP {
            pending[index] = crypt_block::<SEALS>(&mut blocks[index], states[index], last_key);
        }
    }

    /// Encrypts or decrypts the last group of blocks of an AES-GCM packet, and returns the GHASH of
    /// the whole packet. `pending` holds the blocks that are not hashed yet, and `power` is the
    /// exponent of the GHASH key for the first of them.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn last_group<const SEALS: bool, const N: usize>(
        &self,
        counter: usize,
        tail: &mut [u8],
        (pending, power): (&[__m128i; GROUP], usize),
        mut hash: Products<AVX>,
    ) -> __m128i {
        let (mut states, keys) = (self.counters::<N>(counter), self.schedule.round_keys());
        let powers = self.schedule.powers_from(power);
        hash.add_between_rounds::<N, SEALS, true>(pending, powers, &mut states, keys);
        let last_key = self.last_rounds(&mut states);
        let mut hashed = [_mm_setzero_si128(); N];
        if N == 1 {
            hashed[0] = crypt_last::<SEALS>(tail, states[0], last_key);
        } else {
            crypt::<SEALS, N, 0>(tail, &states, last_key, &mut hashed);
        }
        if power == GROUP {
            hashed[0] = _mm_xor_si128(hashed[0], hash.take_reduced());
        }
        self.hash_of_last(hash, &hashed)
    }

    /// Adds the last blocks and the lengths to `hash`, and returns the final GHASH value in the
    /// tag's byte order.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn hash_of_last<const N: usize>(
        &self,
        mut hash: Products<AVX>,
        last: &[__m128i; N],
    ) -> __m128i {
        hash.add(last, self.schedule.powers_from(N + 1));
        hash.add_one(self.lengths, self.schedule.power(1));
        reverse_block(hash.take_reduced())
    }

    /// Returns `N` GCM counter blocks, starting at counter `first`, XOR-ed with the first AES round
    /// key. `first` must be 1 or start a group of blocks that are encrypted together.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn counters<const N: usize>(&self, first: usize) -> [__m128i; N] {
        let upper = (first as u32 / SPAN as u32 * SPAN as u32).swap_bytes().cast_signed();
        let nonce = _mm_xor_si128(self.nonce, _mm_set_epi32(upper, 0, 0, 0));
        // The table begins with 1.
        let bytes = counter_low_bytes::<N>(first.wrapping_sub(1));
        let mut blocks = [nonce; N];
        for index in 0..N {
            blocks[index] = _mm_xor_si128(nonce, load_block(&bytes[index]));
        }
        blocks
    }

    /// Runs all AES rounds except the last on `states`, which must already be XOR-ed with the first
    /// round key. Returns the key for the last round.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn all_rounds<const N: usize>(&self, states: &mut [__m128i; N]) -> __m128i {
        let keys = self.schedule.round_keys();
        macro_rules! inner {
            ($($round:literal)*) => {
                $(rounds::inner::<AVX, $round, N>(states, keys);)*
            };
        }
        inner!(1 2 3 4 5 6 7 8 9);
        self.last_rounds(states)
    }

    /// Runs the AES rounds from round 10 up to but excluding the last (none for AES-128), and
    /// returns the key for the last round.
    #[inline]
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn last_rounds<const N: usize>(&self, states: &mut [__m128i; N]) -> __m128i {
        let keys = self.schedule.round_keys();
        if self.rounds > 10 {
            rounds::inner::<AVX, 10, N>(states, keys);
            rounds::inner::<AVX, 11, N>(states, keys);
        }
        if self.rounds > 12 {
            rounds::inner::<AVX, 12, N>(states, keys);
            rounds::inner::<AVX, 13, N>(states, keys);
        }
        load_block(self.schedule.round_key(self.rounds))
    }
}

// The functions below XOR the data into the last round key, so that the last round also applies the
// key stream. They produce the byte-reversed ciphertext for GHASH.

/// Encrypts or decrypts a whole 16-byte block of an AES-GCM packet.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn crypt_block<const SEALS: bool>(
    block: &mut [u8; 16],
    state: __m128i,
    last_key: __m128i,
) -> __m128i {
    let input = load_block(block);
    let output = _mm_aesenclast_si128(state, _mm_xor_si128(last_key, input));
    store_block(block, output);
    reverse_block(if SEALS { output } else { input })
}

/// Runs the last AES round on the counter `states` from index `FROM` on, and so encrypts or
/// decrypts at least two blocks of `data`.
///
/// The last block may be partial, and is loaded and stored as the last 16 bytes of the data,
/// leaving the overlapping bytes of the previous block unchanged. That previous block is loaded
/// first, because a load after an overlapping store would stall until the store reaches the cache.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn crypt<const SEALS: bool, const N: usize, const FROM: usize>(
    data: &mut [u8],
    states: &[__m128i; N],
    last_key: __m128i,
    hashed: &mut [__m128i; N],
) {
    let missing = data.len().wrapping_neg() % 16;
    let before = data.as_chunks().0.get(N - 2 - FROM).unwrap_or_else(|| unreachable!());
    let before = load_block(before);
    let last = data.last_chunk_mut().unwrap_or_else(|| unreachable!());
    let input = load_block(last);
    let mask = _mm_aesenclast_si128(states[N - 1], last_key);
    let output = _mm_xor_si128(input, _mm_shuffle_epi8(mask, shift_up_mask(missing)));
    store_block(last, output);
    let ciphertext = if SEALS { output } else { input };
    hashed[N - 1] = _mm_shuffle_epi8(ciphertext, shift_down_reversed_mask(missing));
    let blocks = data.as_chunks_mut().0.get_mut(..N - 1 - FROM).unwrap_or_default();
    for index in FROM..N - 1 {
        let block = &mut blocks[index - FROM];
        let input = if index == N - 2 { before } else { load_block(block) };
        let output = _mm_aesenclast_si128(states[index], _mm_xor_si128(last_key, input));
        store_block(block, output);
        hashed[index] = reverse_block(if SEALS { output } else { input });
    }
}

/// Encrypts or decrypts a single block of an AES-GCM packet, which may be partial.
#[inline]
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn crypt_last<const SEALS: bool>(part: &mut [u8], state: __m128i, last_key: __m128i) -> __m128i {
    if let Some(block) = part.first_chunk_mut() {
        return crypt_block::<SEALS>(block, state, last_key);
    }
    let input = load_short(part);
    let output = _mm_aesenclast_si128(state, _mm_xor_si128(last_key, input));
    store_short(part, output);
    reverse_block(if SEALS { keep_short(part.len(), output) } else { input })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AeadAlgorithm, AeadKey, Level};

    /// The other tests check the encodings that this CPU uses against known answers.
    #[test]
    fn sse_encodings_give_the_same_results() {
        for (algorithm, len) in [(AeadAlgorithm::Aes128Gcm16, 16), (AeadAlgorithm::Aes256Gcm16, 32)]
        {
            let key = AeadKey::with_level(Level::Aesni, algorithm, &vec![7; len]).unwrap();
            let key = key.vectors::<Single>().unwrap();
            for (len, seals) in (0..1_600).flat_map(|len| [(len, false), (len, true)]) {
                let mut expected: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
                let (nonce, mut data) = ([3; NONCE_LEN], expected.clone());
                // SAFETY: the key can only be created on a CPU that supports the instructions.
                let tag = unsafe { one::<false>(seals, &key, &nonce, b"header..", &mut data) };
                assert_eq!(tag, key.run(seals, &nonce, b"header..", &mut expected), "{len} bytes");
                assert_eq!(data, expected);
            }
        }
    }
}
