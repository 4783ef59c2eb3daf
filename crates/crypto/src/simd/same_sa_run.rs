//! The GHASH terms that equal-length packets of one SA share, computed once for a run of such
//! packets.

use std::arch::x86_64::*;

use super::blocks::{load_block, multiply, reverse_block};
use super::job::{Expanded, Job, Keyed};
use super::schedule::Schedule;
use super::width::{Key, Width};

/// The first four bytes of ESP's AAD, which are the SPI.
type AadStart = [u8; 4];

/// The shared properties of consecutive packets of one SA: the key, the data length, and the length
/// and SPI of an ESP AAD.
pub(super) struct SameSaRun<'k, K> {
    key: &'k K,
    data_len: usize,
    aad_len: usize,
    aad_start: AadStart,
}

impl<'k, K: Expanded> SameSaRun<'k, K> {
    /// Returns the key, lengths and SPI of the packet `job`, which the next packets of its SA may
    /// share. Returns `None` unless its AAD has one of ESP's lengths (8 or 12 bytes).
    #[inline(always)]
    pub(super) fn of<J: Keyed<'k, Key = K>>(job: &J) -> Option<Self> {
        let (key, data_len, aad_len) = (job.key_ref(), job.data_len(), job.aad_len());
        let aad_start = *job.aad().first_chunk()?;
        (aad_len == 8 || aad_len == 12).then_some(Self { key, data_len, aad_len, aad_start })
    }

    /// Returns whether `job` has the same key, lengths and SPI as this run of consecutive packets.
    #[inline(always)]
    pub(super) fn has<J: Job<Key = K>>(&self, job: &J) -> bool {
        std::ptr::eq(job.key(), self.key)
            && job.data_len() == self.data_len
            && job.aad_len() == self.aad_len
            && job.aad().first_chunk() == Some(&self.aad_start)
    }

    /// Returns the AES-GCM key that the run of packets shares, if it was expanded for vector width
    /// `W`.
    #[inline(always)]
    pub(super) fn key<W: Width>(&self) -> Option<Key<'k, W>> {
        self.key.vectors()
    }

    /// Precomputes two GHASH values for consecutive AES-GCM packets with the same key, lengths and
    /// SPI. The first is the constant part of each tag, which comes from the lengths and, for a
    /// 12-byte AAD, the SPI. The second is the multiplier for the last eight AAD bytes, placed in
    /// the upper half of a block.
    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    pub(super) fn hash(&self, schedule: &Schedule) -> [__m128i; 2] {
        let bits = |bytes: usize| (bytes as i64).wrapping_mul(8);
        let lengths = _mm_set_epi64x(bits(self.aad_len), bits(self.data_len));
        let mut hash = multiply(lengths, load_block(schedule.power(1)));
        let mut aad_power = load_block(schedule.power(self.data_len.div_ceil(16) + 2));
        if self.aad_len == 12 {
            let start = _mm_set_epi32(i32::from_be_bytes(self.aad_start), 0, 0, 0);
            hash = _mm_xor_si128(hash, multiply(start, aad_power));
            // The last eight bytes are 32 bits below the upper half. `multiply` includes a factor
            // of x^-128, so multiplying by x^96 leaves x^-32.
            aad_power = multiply(aad_power, _mm_set_epi32(1, 0, 0, 0));
        }
        [reverse_block(hash), aad_power]
    }
}
