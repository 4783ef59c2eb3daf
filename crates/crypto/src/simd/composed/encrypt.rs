//! AES-CBC encryption (RFC 3602): a block of each of many packets, because a packet's next block waits for the one
//! before it.

use std::arch::x86_64::*;
use std::mem;

use zeroize::Zeroize;

use super::{Packets, Vectors, halves, load, pair, single, store, unrolled, whole};
use crate::simd::schedule::RoundKeys;

/// Vectors that AES works on side by side: as many as keep it busy.
const VECTORS: usize = 8;
/// Packets side by side.
#[repr(C, align(64))]
pub(super) struct Lanes<'k, const LANES: usize> {
    /// Copies of the keys, those of one round side by side; unless all lanes have the same key.
    table: [[__m128i; LANES]; 15],
    keys: [&'k RoundKeys; LANES],
    /// The last block of each.
    chains: [__m128i; LANES],
    /// The next block of each. A lane without a packet is a copy of one that has one.
    next: [*mut [u8; 16]; LANES],
}

/// Encryption of so many packets side by side.
pub(super) trait Encrypt<const LANES: usize> {
    /// Encrypts `count` blocks of each packet; with `SAME`, all under the first lane's key.
    ///
    /// # Safety
    /// The instructions must be there. So many blocks must be where each lane's next one is, for nobody else to read or
    /// write, but for lanes that are copies of one another.
    unsafe fn encrypt<const ROUNDS: usize, const SAME: bool>(
        lanes: &mut Lanes<'_, LANES>,
        count: usize,
    );
}

/// A block in each vector.
pub(super) struct Singles;

/// Two blocks in each vector, by VAES.
pub(super) struct Pairs;

/// Implements [`Encrypt`] for vectors of `$width` blocks, which `$join` and `$part` make of them and make them of.
macro_rules! encrypt_by {
    (
        $kernel:ident, $features:literal, $lanes:literal, $width:literal,
        $join:ident, $part:ident, $xor:ident, $round:ident, $last:ident
    ) => {
        const _: () = assert!($lanes == $width * VECTORS);

        impl Encrypt<$lanes> for $kernel {
            #[target_feature(enable = $features)]
            unsafe fn encrypt<const ROUNDS: usize, const SAME: bool>(
                lanes: &mut Lanes<'_, $lanes>,
                count: usize,
            ) {
                let Lanes { keys: [first, ..], table, chains, next } = lanes;
                let (chains, next) = (chains.as_chunks_mut().0, next.as_chunks::<$width>().0);
                let mut state = [$join([_mm_setzero_si128(); $width]); VECTORS];
                for at in 0..VECTORS {
                    state[at] = $join(chains[at]);
                }
                for number in 0..count {
                    let same = $join([load(&first[0]); $width]);
                    for at in 0..VECTORS {
                        let mut plain = [_mm_setzero_si128(); $width];
                        for (plain, next) in plain.iter_mut().zip(next[at]) {
                            // SAFETY: the caller says that there are so many blocks.
                            *plain = load(unsafe { &*next.wrapping_add(number) });
                        }
                        let keys = if SAME { same } else { $join(table[0].as_chunks().0[at]) };
                        state[at] = $xor(state[at], $xor($join(plain), keys));
                    }
                    unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 10 11 12 13 => {
                        if ROUND < ROUNDS {
                            let same = $join([load(&first[ROUND]); $width]);
                            let keys = table[ROUND].as_chunks().0;
                            for at in 0..VECTORS {
                                let keys = if SAME { same } else { $join(keys[at]) };
                                state[at] = $round(state[at], keys);
                            }
                        }
                    });
                    let same = $join([load(&first[ROUNDS]); $width]);
                    let keys = table[ROUNDS].as_chunks().0;
                    for at in 0..VECTORS {
                        let keys = if SAME { same } else { $join(keys[at]) };
                        state[at] = $last(state[at], keys);
                        for (sealed, next) in $part(state[at]).into_iter().zip(next[at]) {
                            // SAFETY: as above.
                            store(unsafe { &mut *next.wrapping_add(number) }, sealed);
                        }
                    }
                }
                for at in 0..VECTORS {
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

/// A packet on its way.
struct Packet<'a> {
    job: usize,
    octets: &'a mut [u8],
    /// Where its next block is.
    at: usize,
    /// Blocks left; none when the lane has nothing to do.
    left: usize,
}

impl Packet<'_> {
    #[inline(always)]
    fn take_blocks(&mut self, count: usize) -> *mut [u8; 16] {
        let from = self.at;
        (self.at, self.left) = (from + 16 * count, self.left - count);
        let blocks = self.octets.get_mut(from..self.at).unwrap_or_else(|| unreachable!());
        blocks.as_mut_ptr().cast()
    }
}

/// Writes the IVs of all packets and encrypts them, whose keys have so many rounds.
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
    let mut under_way: [Packet<'_>; LANES] =
        std::array::from_fn(|_| Packet { job: 0, octets: &mut [], at: 0, left: 0 });
    let mut next = 0;
    let mut has_table = false;
    loop {
        let mut count = usize::MAX;
        for (lane, packet) in under_way.iter_mut().enumerate() {
            // Again when a packet has no data.
            while packet.left == 0 {
                packets.give_back(packet.job, mem::take(&mut packet.octets));
                let Some(job) = packets.at(next) else { break };
                next += 1;
                if let Some(own) = packets.keys(job) {
                    lanes.keys[lane] = &own.encrypt;
                }
                let iv_at = packets.iv_at(job);
                let (octets, left) = packets.take(job);
                if let Some(iv) = octets.get(iv_at..).and_then(<[u8]>::first_chunk) {
                    lanes.chains[lane] = load(iv);
                }
                *packet = Packet { job, octets, at: iv_at + 16, left };
            }
            if packet.left > 0 {
                count = count.min(packet.left);
            }
        }
        let Some(busy) = under_way.iter().position(|packet| packet.left > 0) else { break };
        for (lane, packet) in under_way.iter_mut().enumerate() {
            if packet.left > 0 {
                lanes.next[lane] = packet.take_blocks(count);
            }
        }
        for (lane, packet) in under_way.iter().enumerate() {
            // Where there was nothing to take.
            if packet.octets.is_empty() {
                lanes.keys[lane] = lanes.keys[busy];
                lanes.chains[lane] = lanes.chains[busy];
                lanes.next[lane] = lanes.next[busy];
            }
        }
        if lanes.keys.iter().all(|keys| std::ptr::eq(*keys, lanes.keys[0])) {
            // SAFETY: a key for this kernel was made, so the instructions are there, and the blocks were just taken.
            unsafe { E::encrypt::<ROUNDS, true>(&mut lanes, count) };
        } else {
            lanes.fill_table::<ROUNDS>();
            has_table = true;
            // SAFETY: as above.
            unsafe { E::encrypt::<ROUNDS, false>(&mut lanes, count) };
        }
    }
    if has_table {
        lanes.table[..=ROUNDS].as_flattened_mut().iter_mut().for_each(Zeroize::zeroize);
    }
}

impl<const LANES: usize> Lanes<'_, LANES> {
    #[target_feature(enable = "avx2,aes")]
    fn fill_table<const ROUNDS: usize>(&mut self) {
        for (round, row) in self.table.iter_mut().enumerate().take(ROUNDS + 1) {
            for (place, keys) in row.iter_mut().zip(self.keys) {
                *place = load(&keys[round]);
            }
        }
    }
}

/// Writes the IVs of all packets: their numbers, encrypted.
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
