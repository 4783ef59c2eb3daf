//! AES-CBC decryption (RFC 3602) of many blocks of one packet at once. It runs backward from the
//! end, so that the preceding ciphertext block has not been overwritten yet.

use std::arch::x86_64::*;

use super::encrypt::{Pairs, Singles};
use super::{Packets, Vectors, halves, load, pair, single, store, unrolled, whole};
use crate::simd::schedule::RoundKeys;

/// An AES-CBC kernel that decrypts one packet.
pub(super) trait Decrypt {
    /// Decrypts all blocks of an AES-CBC packet but the first, which is the IV.
    ///
    /// # Safety
    /// The CPU must support the instructions that this SIMD kernel uses.
    unsafe fn decrypt<const ROUNDS: usize>(keys: &RoundKeys, blocks: &mut [[u8; 16]]);
}

/// Implements [`Decrypt`] for vectors of `$width` blocks. `$join` combines blocks into a vector,
/// and `$part` splits a vector.
macro_rules! decrypt_by {
    (
        $kernel:ty, $some:ident, $features:literal, $width:literal,
        $join:ident, $part:ident, $xor:ident, $round:ident, $last:ident
    ) => {
        impl Decrypt for $kernel {
            #[target_feature(enable = $features)]
            unsafe fn decrypt<const ROUNDS: usize>(keys: &RoundKeys, blocks: &mut [[u8; 16]]) {
                let mut rest = blocks;
                while rest.len() > 8 * $width {
                    rest = $some::<ROUNDS, 8>(keys, rest);
                }
                while rest.len() > 2 * $width {
                    rest = $some::<ROUNDS, 2>(keys, rest);
                }
                while rest.len() > 1 {
                    // Decrypt the remaining blocks one at a time.
                    rest = singles::<ROUNDS, 1>(keys, rest);
                }
            }
        }

        /// Decrypts the last `VECTORS` vectors of `blocks` with AES-CBC, and returns the blocks
        /// before them.
        #[inline]
        #[target_feature(enable = $features)]
        fn $some<'a, const ROUNDS: usize, const VECTORS: usize>(
            keys: &RoundKeys,
            blocks: &'a mut [[u8; 16]],
        ) -> &'a mut [[u8; 16]] {
            let from = blocks.len() - $width * VECTORS;
            let now = &mut blocks[from - 1..];
            let mut state = [$join([_mm_setzero_si128(); $width]); VECTORS];
            let first = $join([load(&keys[0]); $width]);
            for at in 0..VECTORS {
                let mut sealed = [_mm_setzero_si128(); $width];
                for (sealed, block) in sealed.iter_mut().zip(&now[1 + $width * at..]) {
                    *sealed = load(block);
                }
                state[at] = $xor($join(sealed), first);
            }
            unrolled!(ROUND in 1 2 3 4 5 6 7 8 9 10 11 12 13 => {
                if ROUND < ROUNDS {
                    let key = $join([load(&keys[ROUND]); $width]);
                    for state in &mut state {
                        *state = $round(*state, key);
                    }
                }
            });
            let last = $join([load(&keys[ROUNDS]); $width]);
            for at in (0..VECTORS).rev() {
                let mut before = [_mm_setzero_si128(); $width];
                for (before, block) in before.iter_mut().zip(&now[$width * at..]) {
                    *before = load(block);
                }
                let plain = $part($xor($last(state[at], last), $join(before)));
                for (block, plain) in now[1 + $width * at..].iter_mut().zip(plain) {
                    store(block, plain);
                }
            }
            &mut blocks[..from]
        }
    };
}

decrypt_by! {
    Singles, singles, "avx2,aes", 1, whole, single, _mm_xor_si128, _mm_aesdec_si128, _mm_aesdeclast_si128
}

decrypt_by! {
    Pairs, pairs, "avx2,aes,vaes", 2, pair, halves, _mm256_xor_si256, _mm256_aesdec_epi128, _mm256_aesdeclast_epi128
}

/// Decrypts a group of packets with AES-CBC. Their keys must have `ROUNDS` AES rounds.
pub(super) fn decrypt<D: Decrypt, K: Vectors, const ROUNDS: usize>(
    packets: &mut Packets<'_, '_, K>,
) {
    let mut next = 0;
    while let Some(job) = packets.at(next) {
        next += 1;
        let iv_at = packets.iv_at(job);
        let (bytes, data) = packets.take(job);
        let blocks = bytes.get_mut(iv_at..).unwrap_or_default().as_chunks_mut().0;
        if let Some(keys) = packets.keys(job)
            && let Some(blocks) = blocks.get_mut(..=data)
        {
            // SAFETY: the key can only be created on a CPU that supports the required instructions.
            unsafe { D::decrypt::<ROUNDS>(&keys.decrypt, blocks) };
        }
        packets.give_back(job, bytes);
    }
}
