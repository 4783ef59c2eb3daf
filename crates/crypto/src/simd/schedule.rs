//! What a key is expanded to: powers of GHASH's subkey and AES round keys, wiped when dropped.

use std::arch::x86_64::*;

use zeroize::{Zeroize, ZeroizeOnDrop};

use super::blocks::{
    ask_for, ask_for_later, load_block, multiply, read_anew, reverse_block, store_block,
};
use crate::algorithm::AeadAlgorithm;

/// Which AES a key is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Aes128,
    Aes192,
    Aes256,
}

impl Size {
    /// How many there are.
    pub(super) const COUNT: usize = 3;

    /// Round keys that AES has.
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

/// Powers of H kept. Packets up to 512 octets are reduced once, longer ones once every 512 octets, and
/// the table takes eight cache lines.
pub(super) const POWERS: usize = 32;
/// Those of a [`HalfSchedule`]: enough for 96 octets.
pub(super) const HALF_POWERS: usize = 8;
/// Round keys of AES-256.
const ROUND_KEYS_MAX: usize = 15;
/// Round keys of any AES; of the shorter ones the last are not used.
pub(super) type RoundKeys = [[u8; 16]; ROUND_KEYS_MAX];
/// Blocks of a cache line.
const LINE: usize = 4;
type Line = [[u8; 16]; LINE];
/// Blocks of the table, a whole number of cache lines.
pub(super) const BLOCKS: usize = POWERS + ROUND_KEYS_MAX + 1;

/// An expanded key: H^32 down to H^1, and behind them the round keys. A short packet needs the last
/// powers and the round keys, which lie side by side.
#[repr(C, align(64))]
#[derive(Zeroize, ZeroizeOnDrop)]
pub(super) struct Schedule<const B: usize = BLOCKS> {
    blocks: [[u8; 16]; B],
}

/// The second half of a [`Schedule`], of which the first can be worked out.
pub(super) type HalfSchedule = Schedule<{ BLOCKS / 2 }>;

const _: () = assert!(POWERS - HALF_POWERS == BLOCKS / 2 && (BLOCKS / 2).is_multiple_of(LINE));

impl<const B: usize> Schedule<B> {
    /// How many it has.
    const POWERS: usize = B - (BLOCKS - POWERS);

    /// Round key `round`, 0 to 14.
    #[inline(always)]
    pub(super) fn round_key(&self, round: usize) -> &[u8; 16] {
        &self.blocks[Self::POWERS + round.min(ROUND_KEYS_MAX)]
    }

    /// All round keys.
    #[inline(always)]
    pub(super) fn round_keys(&self) -> &RoundKeys {
        self.blocks[Self::POWERS..].first_chunk().unwrap_or_else(|| unreachable!())
    }

    /// H^`exponent` and what follows it, falling, in so many blocks: what is behind H^1 is not to be
    /// multiplied with anything but zero.
    #[inline(always)]
    pub(super) fn powers_from<const N: usize>(&self, exponent: usize) -> &[[u8; 16]; N] {
        const { assert!(N <= B - Self::POWERS) };
        // In range whatever the exponent is, which the compiler sees.
        let from = Self::POWERS.wrapping_sub(exponent) % Self::POWERS;
        self.blocks[from..].first_chunk().unwrap_or_else(|| unreachable!())
    }

    /// H^`exponent`, from 1 to as many as it has.
    #[inline(always)]
    pub(super) fn power(&self, exponent: usize) -> &[u8; 16] {
        let [power] = self.powers_from::<1>(exponent);
        power
    }

    /// This schedule, whose round keys the compiler reads from memory again, instead of holding them in registers.
    #[inline(always)]
    pub(super) fn read_anew(&self) -> &Self {
        read_anew(self)
    }
}

impl HalfSchedule {
    /// The same in a place of its own.
    pub(super) fn copy(&self) -> Box<Self> {
        let mut copy = Box::new(Self { blocks: [[0; 16]; BLOCKS / 2] });
        copy.blocks.copy_from_slice(&self.blocks);
        copy
    }

    /// Asks for what a short packet will need some time later: two lines of powers, and the round keys.
    #[inline]
    pub(super) fn approach(&self, size: Size) {
        ask_for_later(self, 5);
        if size != Size::Aes128 {
            ask_for_later(&self.blocks[5 * LINE], 1);
        }
    }

    /// Asks for all that a key of this size has, which is what a packet of up to six blocks needs.
    #[inline(always)]
    pub(super) fn prefetch(&self, size: Size) {
        ask_for(self, 5);
        if size != Size::Aes128 {
            ask_for(&self.blocks[5 * LINE], 1);
        }
    }
}

impl Schedule {
    /// No key.
    pub(super) const ZERO: Self = Self { blocks: [[0; 16]; BLOCKS] };

    /// Expands a key of 16, 24 or 32 octets; of others, nothing useful comes out.
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn new(key: &[u8]) -> Box<Self> {
        // In its place from the beginning: a move would leave a copy behind.
        let mut schedule = Box::new(Self::ZERO);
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
        schedule
    }

    /// Its second half.
    #[inline(always)]
    pub(super) fn half(&self) -> &HalfSchedule {
        // SAFETY: a half is these blocks and nothing else, and they begin at a multiple of 64 octets.
        unsafe { &*self.blocks[BLOCKS / 2..].as_ptr().cast() }
    }

    /// Makes that of a key of this size its second half. The first stays as it is.
    #[inline(always)]
    pub(super) fn take_half(&mut self, half: &HalfSchedule, size: Size) {
        const LAST: usize = BLOCKS / 2 - LINE;
        self.blocks[BLOCKS / 2..][..LAST].copy_from_slice(&half.blocks[..LAST]);
        // AES-128 has no round key in the last line, which nobody has asked for.
        if size != Size::Aes128 {
            self.blocks[BLOCKS - LINE..].copy_from_slice(&half.blocks[LAST..]);
        }
    }

    /// The places of H^(2 `count`) down to H^(`count` + 1), and H^`count` down to H^1 by lines.
    #[inline(always)]
    pub(super) fn powers_to_double(&mut self, count: usize) -> (&mut [[u8; 16]], &[Line]) {
        let (higher, lower) = self.blocks[POWERS - 2 * count..POWERS].split_at_mut(count);
        (higher, lower.as_chunks().0)
    }

    /// The key of GHASH, the zero block encrypted, times x.
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn subkey(&self, rounds: usize) -> __m128i {
        let mut block = load_block(self.round_key(0));
        for round in 1..rounds {
            block = _mm_aesenc_si128(block, load_block(self.round_key(round)));
        }
        block = reverse_block(_mm_aesenclast_si128(block, load_block(self.round_key(rounds))));
        // Doubled without a branch: the bit that is shifted out of the upper half comes back as the
        // polynomial.
        let carries = _mm_srli_epi64::<63>(block);
        let crossed = _mm_slli_si128::<8>(carries);
        let overflow = _mm_srli_si128::<8>(carries);
        let minus = _mm_sub_epi64(_mm_setzero_si128(), _mm_unpacklo_epi64(overflow, overflow));
        let polynomial = _mm_set_epi64x(0xC200_0000_0000_0000_u64.cast_signed(), 1);
        let doubled = _mm_or_si128(_mm_slli_epi64::<1>(block), crossed);
        _mm_xor_si128(doubled, _mm_and_si128(minus, polynomial))
    }

    /// Asks for what a packet with so many blocks of data will need.
    #[inline]
    pub(super) fn prefetch(&self, blocks: usize, size: Size) {
        // From the power of the first block, two more than there are blocks of data, to the last round key.
        let first = POWERS.saturating_sub(blocks + 2) / LINE * LINE;
        self.lines(first, size).for_each(|line| ask_for(line, 1));
    }

    /// The first block of each cache line from this block on to the last round key.
    #[inline(always)]
    fn lines(&self, first: usize, size: Size) -> impl Iterator<Item = &[u8; 16]> {
        self.blocks[first..POWERS + size.round_keys()].iter().step_by(LINE)
    }
}

/// The power of H for the first of so many blocks that are left, when the sum begins anew: the last
/// ones are summed up to the end, and before that as many groups as there are powers for, as long as
/// more than the lengths is left.
#[inline]
pub(super) fn power_of_next(blocks: usize, group: usize) -> usize {
    if blocks <= POWERS { blocks } else { POWERS.min((blocks - 2) / group * group) }
}

/// The key schedule of FIPS 197, section 5.2, for keys of 16, 24 and 32 octets.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
pub(super) fn expand(key: &[u8], rounds: usize, round_keys: &mut [[u8; 16]]) {
    let mut words = [0_u32; 4 * ROUND_KEYS_MAX];
    let key_words = key.len() / 4;
    for (word, octets) in words.iter_mut().zip(key.as_chunks().0) {
        *word = u32::from_le_bytes(*octets);
    }
    let mut constant = 1_u32;
    for index in key_words..4 * (rounds + 1) {
        let mut word = words[index - 1];
        if index % key_words == 0 {
            word = substituted(word.rotate_right(8)) ^ constant;
            // Doubled in AES's field.
            constant = (constant << 1) ^ if constant & 0x80 == 0 { 0 } else { 0x11B };
        } else if key_words > 6 && index % key_words == 4 {
            word = substituted(word);
        }
        words[index] = words[index - key_words] ^ word;
    }
    for (round_key, words) in round_keys.iter_mut().zip(words.as_chunks::<4>().0) {
        for (octets, word) in round_key.as_chunks_mut().0.iter_mut().zip(words) {
            *octets = word.to_le_bytes();
        }
    }
    words.zeroize();
}

/// AES's substitution of each octet of a word. In a block of four equal columns the rotation of the
/// rows changes nothing, so that a last round under a zero key substitutes only.
#[target_feature(enable = "sse4.1,aes,pclmulqdq")]
fn substituted(word: u32) -> u32 {
    let block = _mm_set1_epi32(word.cast_signed());
    _mm_cvtsi128_si32(_mm_aesenclast_si128(block, _mm_setzero_si128())).cast_unsigned()
}
