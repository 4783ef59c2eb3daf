//! AES-CBC encryption (RFC 3602) of many packets in parallel, one block of each at a time, because
//! each block of a packet depends on the previous one.

use std::arch::x86_64::*;
use std::mem;

use zeroize::Zeroize;

use super::{Packets, Vectors, halves, load, pair, single, store, unrolled, whole};
use crate::simd::schedule::RoundKeys;

/// The number of SIMD vectors that AES-CBC encrypts in parallel, enough to keep the CPU's AES units
/// busy.
const VECTORS: usize = 8;
/// The number of vectors for the last packets of a batch, or for the few of a burst with mixed
/// ciphers. Idle lanes cost as much as busy ones.
const FEW_VECTORS: usize = 2;

/// The state of the packets being encrypted with AES-CBC in parallel, one per SIMD lane.
#[repr(C, align(64))]
pub(super) struct Lanes<'k, const LANES: usize> {
    /// Copies of the SIMD lanes' AES round keys, grouped by round. Unused if all lanes have the
    /// same key.
    table: [[__m128i; LANES]; 15],
    keys: [&'k RoundKeys; LANES],
    /// The previous ciphertext block of each SIMD lane, for CBC chaining.
    chains: [__m128i; LANES],
    /// The address of the next block that each SIMD lane encrypts with AES-CBC. An idle lane
    /// duplicates a busy lane.
    next: [*mut [u8; 16]; LANES],
}

/// An AES-CBC kernel that encrypts `LANES` packets in parallel.
pub(super) trait Encrypt<const LANES: usize> {
    /// Encrypts `count` blocks of each SIMD lane's packet with AES-CBC. With `SAME`, all lanes use
    /// the first lane's key. Only the lanes of the first `USED` vectors are encrypted.
    ///
    /// # Safety
    /// The CPU must support the instructions that the kernel uses. Each lane's `next` pointer must
    /// be valid for `count` blocks, and nothing else may access these blocks, except lanes that
    /// duplicate that lane.
    unsafe fn encrypt<const ROUNDS: usize, const SAME: bool, const USED: usize>(
        lanes: &mut Lanes<'_, LANES>,
        count: usize,
    );
}

/// The AES-NI kernel for CBC encryption, with one block per vector.
pub(super) struct Singles;

/// The VAES kernel for CBC encryption, with two blocks per vector.
pub(super) struct Pairs;

/// Implements AES-CBC encryption ([`Encrypt`]) for SIMD vectors of `$width` blocks. `$join`
/// combines blocks into a vector, and `$part` splits a vector.
macro_rules! encrypt_by {
    (
        $kernel:ident, $features:literal, $lanes:literal, $width:literal,
        $join:ident, $part:ident, $xor:ident, $round:ident, $last:ident
    ) => {
        const _: () = assert!($lanes == $width * VECTORS);

        impl Encrypt<$lanes> for $kernel {
            #[target_feature(enable = $features)]
            unsafe fn encrypt<const ROUNDS: usize, const SAME: bool, const USED: usize>(
                lanes: &mut Lanes<'_, $lanes>,
                count: usize,
            ) {
                let Lanes { keys: [first, ..], table, chains, next } = lanes;
                let (chains, next) = (chains.as_chunks_mut().0, next.as_chunks::<$width>().0);
                let mut state = [$join([_mm_setzero_si128(); $width]); USED];
                for at in 0..USED {
                    state[at] = $join(chains[at]);
                }
                for number in 0..count {
                    let same = $join([load(&first[0]); $width]);
                    for at in 0..USED {
                        let mut plain = [_mm_setzero_si128(); $width];
                        for (plain, next) in plain.iter_mut().zip(next[at]) {
                            // SAFETY: the caller guarantees that each pointer is valid for `count`
                            // blocks.
                            *plain = load(unsafe { &*next.wrapping_add(number) });
                        }
                        let keys = if SAME { same } else { $join(table[0].as_chunks().0[at]) };
                        state[at] = $xor(state[at], $xor($join(plain), keys));
                    }
                    unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 10 11 12 13 => {
                        if ROUND < ROUNDS {
                            let same = $join([load(&first[ROUND]); $width]);
                            let keys = table[ROUND].as_chunks().0;
                            for at in 0..USED {
                                let keys = if SAME { same } else { $join(keys[at]) };
                                state[at] = $round(state[at], keys);
                            }
                        }
                    });
                    let same = $join([load(&first[ROUNDS]); $width]);
                    let keys = table[ROUNDS].as_chunks().0;
                    for at in 0..USED {
                        let keys = if SAME { same } else { $join(keys[at]) };
                        state[at] = $last(state[at], keys);
                        for (sealed, next) in $part(state[at]).into_iter().zip(next[at]) {
                            // SAFETY: as above.
                            store(unsafe { &mut *next.wrapping_add(number) }, sealed);
                        }
                    }
                }
                for at in 0..USED {
                    chains[at] = $part(state[at]);
                }
            }
        }
    };
}

encrypt_by! {
    Singles, "avx2,aes", 8, 1, whole, single, _mm_xor_si128, _mm_aesenc_si128, _mm_aesenclast_si128
}

encrypt_by! {
    Pairs, "avx2,aes,vaes", 16, 2, pair, halves, _mm256_xor_si256, _mm256_aesenc_epi128, _mm256_aesenclast_epi128
}

/// The progress of the AES-CBC encryption of the packet in one SIMD lane.
struct Packet<'a> {
    job: usize,
    bytes: &'a mut [u8],
    /// The offset in the packet of the next block to encrypt with AES-CBC.
    at: usize,
    /// The number of the packet's blocks left to encrypt with AES-CBC, or zero if its SIMD lane is
    /// idle.
    left: usize,
}

impl Packet<'_> {
    #[inline(always)]
    fn take_blocks(&mut self, count: usize) -> *mut [u8; 16] {
        let from = self.at;
        (self.at, self.left) = (from + 16 * count, self.left - count);
        let blocks = self.bytes.get_mut(from..self.at).unwrap_or_else(|| unreachable!());
        blocks.as_mut_ptr().cast()
    }
}

/// Writes the IVs of all packets and encrypts the packets with AES-CBC. Their keys must have
/// `ROUNDS` rounds.
#[target_feature(enable = "avx2,aes")]
pub(super) fn encrypt<E: Encrypt<LANES>, K: Vectors, const ROUNDS: usize, const LANES: usize>(
    packets: &mut Packets<'_, '_, K>,
) {
    write_ivs(packets);
    let Some(first) = packets.at(0).and_then(|job| packets.keys(job)) else { return };
    let zero = _mm_setzero_si128();
    let mut lanes = Lanes {
        keys: [&first.encrypt; LANES],
        table: [[zero; LANES]; 15],
        chains: [zero; LANES],
        next: [std::ptr::null_mut(); LANES],
    };
    let mut in_flight: [Packet<'_>; LANES] =
        std::array::from_fn(|_| Packet { job: 0, bytes: &mut [], at: 0, left: 0 });
    let mut next = 0;
    let mut has_table = false;
    loop {
        let mut count = usize::MAX;
        for (lane, packet) in in_flight.iter_mut().enumerate() {
            // Loop, because a packet may have no data.
            while packet.left == 0 {
                packets.give_back(packet.job, mem::take(&mut packet.bytes));
                let Some(job) = packets.at(next) else { break };
                next += 1;
                if let Some(own) = packets.keys(job) {
                    lanes.keys[lane] = &own.encrypt;
                }
                let iv_at = packets.iv_at(job);
                let (bytes, left) = packets.take(job);
                if let Some(iv) = bytes.get(iv_at..).and_then(<[u8]>::first_chunk) {
                    lanes.chains[lane] = load(iv);
                }
                *packet = Packet { job, bytes, at: iv_at + 16, left };
            }
            if packet.left > 0 {
                count = count.min(packet.left);
            }
        }
        let Some(busy) = in_flight.iter().position(|packet| packet.left > 0) else { break };
        for (lane, packet) in in_flight.iter_mut().enumerate() {
            if packet.left > 0 {
                lanes.next[lane] = packet.take_blocks(count);
            }
        }
        for (lane, packet) in in_flight.iter().enumerate() {
            // A lane without a packet duplicates a busy lane.
            if packet.bytes.is_empty() {
                lanes.keys[lane] = lanes.keys[busy];
                lanes.chains[lane] = lanes.chains[busy];
                lanes.next[lane] = lanes.next[busy];
            }
        }
        let few = LANES / VECTORS * FEW_VECTORS;
        let has_few = in_flight[few..].iter().all(|packet| packet.bytes.is_empty());
        let is_same = lanes.keys.iter().all(|keys| std::ptr::eq(*keys, lanes.keys[0]));
        if !is_same {
            if has_few {
                lanes.fill_table::<ROUNDS>(few)
            } else {
                lanes.fill_table::<ROUNDS>(LANES)
            }
            has_table = true;
        }
        let kernel = match (is_same, has_few) {
            (true, true) => E::encrypt::<ROUNDS, true, FEW_VECTORS>,
            (true, false) => E::encrypt::<ROUNDS, true, VECTORS>,
            (false, true) => E::encrypt::<ROUNDS, false, FEW_VECTORS>,
            (false, false) => E::encrypt::<ROUNDS, false, VECTORS>,
        };
        // SAFETY: the key can only be created on a CPU that supports the instructions, and `count`
        // blocks were just taken from each packet.
        unsafe { kernel(&mut lanes, count) };
    }
    if has_table {
        lanes.table[..=ROUNDS].as_flattened_mut().iter_mut().for_each(Zeroize::zeroize);
    }
}

impl<const LANES: usize> Lanes<'_, LANES> {
    #[inline]
    #[target_feature(enable = "avx2,aes")]
    fn fill_table<const ROUNDS: usize>(&mut self, lanes: usize) {
        for (round, row) in self.table.iter_mut().enumerate().take(ROUNDS + 1) {
            for (place, keys) in row.iter_mut().zip(&self.keys[..lanes]) {
                *place = load(&keys[round]);
            }
        }
    }
}

/// Writes each packet's CBC IV, which is its unique `number` encrypted with AES under a separate
/// key.
#[target_feature(enable = "avx2,aes")]
fn write_ivs<K: Vectors>(packets: &mut Packets<'_, '_, K>) {
    let mut next = 0;
    while let Some(first) = packets.at(next).and_then(|job| packets.keys(job)) {
        let mut keys = [&first.iv; VECTORS];
        let mut blocks = [_mm_setzero_si128(); VECTORS];
        for (lane, (keys, block)) in keys.iter_mut().zip(&mut blocks).enumerate() {
            let Some(job) = packets.at(next + lane) else { break };
            if let Some(own) = packets.keys(job) {
                *keys = &own.iv;
            }
            let number = packets.number(job).swap_bytes().cast_signed();
            *block = _mm_xor_si128(_mm_set_epi64x(0, number), load(&keys[0]));
        }
        unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 => {
            for (block, keys) in blocks.iter_mut().zip(keys) {
                *block = _mm_aesenc_si128(*block, load(&keys[ROUND]));
            }
        });
        for (lane, (block, keys)) in blocks.into_iter().zip(keys).enumerate() {
            let Some(job) = packets.at(next + lane) else { return };
            if let Some(iv) = packets.iv_mut(job) {
                store(iv, _mm_aesenclast_si128(block, load(&keys[10])));
            }
        }
        next += VECTORS;
    }
}
