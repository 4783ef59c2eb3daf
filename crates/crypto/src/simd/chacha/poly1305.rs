//! Poly1305 (RFC 8439, section 2.5) on several interleaved messages. Each multiplication depends on
//! the previous one, so a single message would leave the multiplier mostly idle.

use crate::algorithm::TAG_LEN;

/// The Poly1305 state of one message: the key, and a partially reduced accumulator modulo 2^130 -
/// 5.
#[derive(Clone, Copy, Default)]
struct State {
    /// The Poly1305 accumulator, least significant word first. The last word holds only a few bits.
    sum: [u64; 3],
    r: [u64; 2],
    /// The upper half of the Poly1305 key part r, times 5/4, used for the terms that wrap around
    /// the modulus.
    around: u64,
    s: u128,
}

impl State {
    /// Creates the Poly1305 state from a one-time key, clamping r.
    #[inline(always)]
    fn new(key: &[u8; 32]) -> Self {
        let [r, s] = [&key[..16], &key[16..]]
            .map(|half| u128::from_le_bytes(*half.first_chunk().unwrap_or_else(|| unreachable!())));
        let r = r & 0x0FFF_FFFC_0FFF_FFFC_0FFF_FFFC_0FFF_FFFF;
        let r = [r as u64, (r >> 64) as u64];
        Self { sum: [0; 3], r, around: r[1] + (r[1] >> 2), s }
    }

    /// Adds a whole block to the Poly1305 accumulator and multiplies by r.
    #[inline(always)]
    fn take(&mut self, block: &[u8; 16]) {
        let wide = |a: u64, b: u64| u128::from(a) * u128::from(b);
        let block = u128::from_le_bytes(*block);
        let low = u128::from(self.sum[1]) << 64 | u128::from(self.sum[0]);
        let (low, carry) = low.overflowing_add(block);
        let (a, b) = (low as u64, (low >> 64) as u64);
        // Add the 2^128 bit, which is set for every block in the AEAD construction.
        let c = self.sum[2] + u64::from(carry) + 1;
        let [r, r_upper] = self.r;
        let lower = wide(a, r) + wide(b, self.around);
        let middle = wide(a, r_upper) + wide(b, r) + u128::from(c * self.around) + (lower >> 64);
        let upper = c * r + (middle >> 64) as u64;
        // Bits from 2^130 up wrap around, multiplied by five.
        let folded = (upper & !3) + (upper >> 2);
        let low = middle << 64 | lower & u128::from(u64::MAX);
        let (low, carry) = low.overflowing_add(u128::from(folded));
        self.sum = [low as u64, (low >> 64) as u64, (upper & 3) + u64::from(carry)];
    }

    /// Absorbs the bytes into the Poly1305 state, padding the last block with zeroes.
    #[inline(always)]
    fn take_padded(&mut self, bytes: &[u8]) {
        let (blocks, rest) = bytes.as_chunks();
        blocks.iter().for_each(|block| self.take(block));
        if !rest.is_empty() {
            let mut block = [0; 16];
            for (byte, value) in block.iter_mut().zip(rest) {
                *byte = *value;
            }
            self.take(&block);
        }
    }

    #[inline(always)]
    fn tag(&self) -> [u8; TAG_LEN] {
        let sum = u128::from(self.sum[1]) << 64 | u128::from(self.sum[0]);
        // Modulo 2^130 - 5, without a branch.
        let (reduced, carry) = sum.overflowing_add(5);
        let is_above = u128::from((self.sum[2] + u64::from(carry)) >> 2);
        let mask = is_above.wrapping_neg();
        let sum = reduced & mask | sum & !mask;
        sum.wrapping_add(self.s).to_le_bytes()
    }
}

/// Computes the Poly1305 tag of each ciphertext and AAD under its one-time key (RFC 8439, section
/// 2.8).
#[inline(always)]
pub(super) fn tags<const N: usize>(
    keys: [&[u8; 32]; N],
    aad: [&[u8]; N],
    data: [&[u8]; N],
) -> [[u8; TAG_LEN]; N] {
    let mut states = [State::default(); N];
    for at in 0..N {
        states[at] = State::new(keys[at]);
        states[at].take_padded(aad[at]);
    }
    let blocks = data.map(|data| data.as_chunks::<16>().0);
    let common = blocks.iter().map(|blocks| blocks.len()).min().unwrap_or(0);
    for number in 0..common {
        for at in 0..N {
            if let Some(block) = blocks[at].get(number) {
                states[at].take(block);
            }
        }
    }
    let mut tags = [[0; TAG_LEN]; N];
    for at in 0..N {
        states[at].take_padded(data[at].get(16 * common..).unwrap_or_default());
        let lengths = (data[at].len() as u128) << 64 | aad[at].len() as u128;
        states[at].take(&lengths.to_le_bytes());
        tags[at] = states[at].tag();
    }
    tags
}
