//! The AES-GCM key schedule: powers of the GHASH key H and the AES round keys, wiped when dropped.

use std::arch::x86_64::*;
use std::sync::Arc;

use zeroize::{Zeroize, ZeroizeOnDrop};

use super::blocks::{
    force_reload, load_block, multiply, prefetch_l1, prefetch_l2, reverse_block, store_block,
};
use crate::algorithm::AeadAlgorithm;

/// An AES key size.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Aes128,
    Aes192,
    Aes256,
}

impl Size {
    /// The number of AES key sizes.
    pub(super) const COUNT: usize = 3;

    /// Returns the number of AES round keys.
    pub(super) const fn round_keys(self) -> usize {
        match self {
            Self::Aes128 => 11,
            Self::Aes192 => 13,
            Self::Aes256 => 15,
        }
    }

    pub(super) const fn of(algorithm: AeadAlgorithm) -> Option<Self> {
        match algorithm {
            AeadAlgorithm::Aes128Gcm16 => Some(Self::Aes128),
            AeadAlgorithm::Aes192Gcm16 => Some(Self::Aes192),
            AeadAlgorithm::Aes256Gcm16 => Some(Self::Aes256),
            _ => None,
        }
    }
}

/// The number of precomputed powers of the GHASH key H, which take eight cache lines. GHASH needs
/// one reduction for every 512 bytes.
pub(super) const POWERS: usize = 32;
/// The number of powers of the GHASH key in a [`HalfSchedule`], enough for 96 bytes of data.
pub(super) const HALF_POWERS: usize = 8;
/// The number of round keys of AES-256.
const ROUND_KEYS_MAX: usize = 15;
/// The round keys for any AES key size. Shorter keys leave the last entries unused.
pub(super) type RoundKeys = [[u8; 16]; ROUND_KEYS_MAX];
/// The number of 16-byte blocks per cache line.
const LINE: usize = 4;
type Line = [[u8; 16]; LINE];
/// The number of 16-byte blocks in a full AES-GCM key schedule, which fills a whole number of cache
/// lines.
pub(super) const BLOCKS: usize = POWERS + ROUND_KEYS_MAX + 1;

/// An expanded AES-GCM key: H^32 down to H^1, followed by the round keys. A short packet needs only
/// the lowest powers and the round keys, which are adjacent.
#[repr(C, align(64))]
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub(super) struct Schedule<const B: usize = BLOCKS> {
    blocks: [[u8; 16]; B],
}

/// The second half of an AES-GCM key [`Schedule`]: the round keys and the lowest powers of the
/// GHASH key. The higher powers can be recomputed from it.
pub(super) type HalfSchedule = Schedule<{ BLOCKS / 2 }>;

const _: () = assert!(POWERS - HALF_POWERS == BLOCKS / 2 && (BLOCKS / 2).is_multiple_of(LINE));

impl<const B: usize> Schedule<B> {
    /// The number of powers of the GHASH key H in this key schedule.
    const POWERS: usize = B - (BLOCKS - POWERS);

    /// Returns AES round key `round`, from 0 to 14.
    #[inline(always)]
    pub(super) fn round_key(&self, round: usize) -> &[u8; 16] {
        &self.blocks[Self::POWERS + round.min(ROUND_KEYS_MAX)]
    }

    /// Returns all AES round keys.
    #[inline(always)]
    pub(super) fn round_keys(&self) -> &RoundKeys {
        self.blocks[Self::POWERS..].first_chunk().unwrap_or_else(|| unreachable!())
    }

    /// Returns `N` blocks of descending powers of the GHASH key, starting at H^`exponent`. Any
    /// blocks after H^1 are not powers, and must only be multiplied by zero.
    #[inline(always)]
    pub(super) fn powers_from<const N: usize>(&self, exponent: usize) -> &[[u8; 16]; N] {
        const { assert!(N <= B - Self::POWERS) };
        // The modulo lets the compiler prove that the index is in range for any exponent.
        let from = Self::POWERS.wrapping_sub(exponent) % Self::POWERS;
        self.blocks[from..].first_chunk().unwrap_or_else(|| unreachable!())
    }

    /// Returns the power H^`exponent` of the GHASH key. The exponent must be between 1 and the
    /// number of stored powers.
    #[inline(always)]
    pub(super) fn power(&self, exponent: usize) -> &[u8; 16] {
        let [power] = self.powers_from::<1>(exponent);
        power
    }

    /// Returns this AES-GCM key schedule in a way that makes the compiler reload its round keys
    /// instead of holding them in registers.
    #[inline(always)]
    pub(super) fn force_reload(&self) -> &Self {
        force_reload(self)
    }
}

impl HalfSchedule {
    /// Copies the half-size AES-GCM key schedule into its own heap allocation.
    pub(super) fn copy(&self) -> Arc<Self> {
        let mut copy = Arc::new(Self { blocks: [[0; 16]; BLOCKS / 2] });
        Arc::make_mut(&mut copy).blocks.copy_from_slice(&self.blocks);
        copy
    }

    /// Prefetches the key material for a short AES-GCM packet into the L2 cache: two cache lines of
    /// powers, and the round keys.
    #[inline]
    pub(super) fn prefetch_l2(&self, size: Size) {
        prefetch_l2(self, 5);
        if size != Size::Aes128 {
            prefetch_l2(&self.blocks[5 * LINE], 1);
        }
    }

    /// Prefetches all powers of the GHASH key and the AES round keys for this key size into the L1
    /// cache. This covers packets of up to six blocks.
    #[inline(always)]
    pub(super) fn prefetch(&self, size: Size) {
        prefetch_l1(self, 5);
        if size != Size::Aes128 {
            prefetch_l1(&self.blocks[5 * LINE], 1);
        }
    }
}

impl Schedule {
    /// An all-zero AES-GCM key schedule.
    pub(super) const ZERO: Self = Self { blocks: [[0; 16]; BLOCKS] };

    /// Expands an AES-GCM key of 16, 24 or 32 bytes. The caller must check the length.
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn new(key: &[u8]) -> Arc<Self> {
        // The key is written directly to the heap, because a move would leave an unwiped copy.
        let mut shared = Arc::new(Self::ZERO);
        let schedule = Arc::make_mut(&mut shared);
        let rounds = key.len() / 4 + 6;
        if let Some(round_keys) = schedule.blocks.get_mut(POWERS..) {
            expand(key, rounds, round_keys);
        }
        let h = schedule.subkey(rounds);
        let mut power = h;
        for block in schedule.blocks.iter_mut().take(POWERS).rev() {
            store_block(block, power);
            power = multiply(power, h);
        }
        shared
    }

    /// Returns the second half of the AES-GCM key schedule: the round keys and the lowest powers of
    /// the GHASH key.
    #[inline(always)]
    pub(super) fn half(&self) -> &HalfSchedule {
        // SAFETY: a `HalfSchedule` consists of exactly these blocks, and they are 64-byte aligned.
        unsafe { &*self.blocks[BLOCKS / 2..].as_ptr().cast() }
    }

    /// Loads a compactly stored key (`half`, which includes the AES round keys) into the second
    /// half of this key schedule. The caller recomputes the GHASH powers in the first half as
    /// needed.
    #[inline(always)]
    pub(super) fn take_half(&mut self, half: &HalfSchedule, size: Size) {
        const LAST: usize = BLOCKS / 2 - LINE;
        self.blocks[BLOCKS / 2..][..LAST].copy_from_slice(&half.blocks[..LAST]);
        // AES-128 has no round key in the last cache line, which has therefore not been prefetched.
        if size != Size::Aes128 {
            self.blocks[BLOCKS - LINE..].copy_from_slice(&half.blocks[LAST..]);
        }
    }

    /// Returns the operands for doubling the number of powers of the GHASH key H: the slots for
    /// H^(2 `count`) down to H^(`count` + 1), and the existing powers H^`count` down to H^1 as
    /// cache lines.
    #[inline(always)]
    pub(super) fn powers_to_double(&mut self, count: usize) -> (&mut [[u8; 16]], &[Line]) {
        let (higher, lower) = self.blocks[POWERS - 2 * count..POWERS].split_at_mut(count);
        (higher, lower.as_chunks().0)
    }

    /// Returns the GHASH key (the encrypted zero block) multiplied by x.
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn subkey(&self, rounds: usize) -> __m128i {
        let mut block = load_block(self.round_key(0));
        for round in 1..rounds {
            block = _mm_aesenc_si128(block, load_block(self.round_key(round)));
        }
        block = reverse_block(_mm_aesenclast_si128(block, load_block(self.round_key(rounds))));
        // Multiply by x without a branch. If a bit is shifted out of the upper half, add the
        // polynomial.
        let carries = _mm_srli_epi64::<63>(block);
        let crossed = _mm_slli_si128::<8>(carries);
        let overflow = _mm_srli_si128::<8>(carries);
        let minus = _mm_sub_epi64(_mm_setzero_si128(), _mm_unpacklo_epi64(overflow, overflow));
        let polynomial = _mm_set_epi64x(0xC200_0000_0000_0000_u64.cast_signed(), 1);
        let doubled = _mm_or_si128(_mm_slli_epi64::<1>(block), crossed);
        _mm_xor_si128(doubled, _mm_and_si128(minus, polynomial))
    }

    /// Prefetches the GHASH key powers and AES round keys that a packet of `blocks` data blocks
    /// needs.
    #[inline]
    pub(super) fn prefetch(&self, blocks: usize, size: Size) {
        // The range runs from H^(`blocks` + 2), for the first GHASH block, to the last round key.
        let first = POWERS.saturating_sub(blocks + 2) / LINE * LINE;
        self.lines(first, size).for_each(|line| prefetch_l1(line, 1));
    }

    /// Prefetches the powers of the GHASH key that are not in the [second half](Self::half).
    #[inline(always)]
    pub(super) fn prefetch_higher_powers(&self) {
        prefetch_l1(self, BLOCKS / 2 / LINE);
    }

    /// Returns the first block of each cache line of the key schedule, from block `first` to the
    /// last round key.
    #[inline(always)]
    fn lines(&self, first: usize, size: Size) -> impl Iterator<Item = &[u8; 16]> {
        self.blocks[first..POWERS + size.round_keys()].iter().step_by(LINE)
    }
}

/// Returns the exponent of the GHASH key H for the first block of a new GHASH sum, when `blocks`
/// blocks are left to hash. If enough powers of H are precomputed, the sum covers all of these
/// blocks. Otherwise it covers the largest possible multiple of `group` blocks that leaves more
/// than just the lengths block.
#[inline]
pub(super) fn power_of_next(blocks: usize, group: usize) -> usize {
    if blocks <= POWERS { blocks } else { POWERS.min((blocks - 2) / group * group) }
}

/// Runs the AES key expansion (FIPS 197, section 5.2) for a key of 16, 24 or 32 bytes.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn expand(key: &[u8], rounds: usize, round_keys: &mut [[u8; 16]]) {
    let mut words = [0_u32; 4 * ROUND_KEYS_MAX];
    let key_words = key.len() / 4;
    for (word, bytes) in words.iter_mut().zip(key.as_chunks().0) {
        *word = u32::from_le_bytes(*bytes);
    }
    let mut constant = 1_u32;
    for index in key_words..4 * (rounds + 1) {
        let mut word = words[index - 1];
        if index % key_words == 0 {
            word = substituted(word.rotate_right(8)) ^ constant;
            // Multiply by two in AES's field.
            constant = (constant << 1) ^ if constant & 0x80 == 0 { 0 } else { 0x11B };
        } else if key_words > 6 && index % key_words == 4 {
            word = substituted(word);
        }
        words[index] = words[index - key_words] ^ word;
    }
    for (round_key, words) in round_keys.iter_mut().zip(words.as_chunks::<4>().0) {
        for (bytes, word) in round_key.as_chunks_mut().0.iter_mut().zip(words) {
            *bytes = word.to_le_bytes();
        }
    }
    words.zeroize();
}

/// Applies the AES S-box to each byte of a word. `ShiftRows` does not change a block of four equal
/// columns, so a last round with a zero key only substitutes bytes.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn substituted(word: u32) -> u32 {
    let block = _mm_set1_epi32(word.cast_signed());
    _mm_cvtsi128_si32(_mm_aesenclast_si128(block, _mm_setzero_si128())).cast_unsigned()
}
