//! The owned AES-GCM key that an SA stores.

use super::schedule::{HalfSchedule, Schedule, Size};
use super::wide::compact_keys::RebuiltSchedule;
use super::width::{HalfKey, Key, Lanes, Narrow, Single, Wide, Width};
use crate::Level;
use crate::algorithm::{AeadAlgorithm, NONCE_LEN, TAG_LEN};
use std::sync::Arc;

/// An expanded AES-GCM key. It can only be created on a CPU that supports the instructions of its
/// vector width. It is at most two words long, so that it shares a cache line with the other
/// per-packet state of an SA.
#[derive(Clone)]
pub(crate) struct GcmKey(Storage);

#[derive(Clone)]
enum Storage {
    Wide(Size, Arc<Schedule>),
    Narrow(Size, Arc<Schedule>),
    Single(Size, Arc<Schedule>),
    /// An AES-GCM key schedule that omits the higher powers of the GHASH key, which halves its
    /// size. Only the 512-bit SIMD kernels can use it.
    Half(Size, Arc<HalfSchedule>),
}

impl GcmKey {
    /// Expands an AES-GCM key for the SIMD kernels. Returns `None` if the algorithm is not AES-GCM,
    /// the key length is wrong, or the CPU lacks the instructions.
    pub(crate) fn new<W: Width>(algorithm: AeadAlgorithm, key: &[u8]) -> Option<Self> {
        if key.len() != algorithm.key_len() || !W::is_available() {
            return None;
        }
        let size = Size::of(algorithm)?;
        // SAFETY: CPU support was checked above, and every width includes the instructions that
        // this call needs.
        let schedule = unsafe { Schedule::new(key) };
        Some(Self(match W::LANES {
            Lanes::Wide => Storage::Wide(size, schedule),
            Lanes::Narrow => Storage::Narrow(size, schedule),
            Lanes::Single => Storage::Single(size, schedule),
        }))
    }

    /// Drops the higher powers of H to halve the size of a key for the 512-bit kernels. Other keys
    /// are unchanged, because narrower kernels would take too long to recompute the powers.
    pub(crate) fn compact(&mut self) {
        if let Storage::Wide(size, schedule) = &self.0 {
            self.0 = Storage::Half(*size, schedule.half().copy());
        }
    }

    /// Returns the AES-GCM key for the SIMD kernels of vector width `W`, if it was expanded for
    /// them and has not been halved by dropping the higher powers of the GHASH key.
    #[inline(always)]
    pub(crate) fn of<W: Width>(&self) -> Option<Key<'_, W>> {
        match (&self.0, W::LANES) {
            (Storage::Wide(size, schedule), Lanes::Wide)
            | (Storage::Narrow(size, schedule), Lanes::Narrow)
            | (Storage::Single(size, schedule), Lanes::Single) => {
                // SAFETY: the key can only be created on a CPU that supports the required
                // instructions.
                Some(unsafe { Key::new(*size, schedule) })
            }
            _ => None,
        }
    }

    /// Returns the AES-GCM key schedule if it is stored at half size, without the higher powers of
    /// the GHASH key.
    #[inline(always)]
    pub(crate) fn half(&self) -> Option<HalfKey<'_>> {
        match &self.0 {
            Storage::Half(size, half) => Some(HalfKey { size: *size, half }),
            _ => None,
        }
    }

    /// Returns the SIMD instruction set that the AES-GCM key was expanded for.
    pub(crate) const fn level(&self) -> Level {
        match self.0 {
            Storage::Wide(..) | Storage::Half(..) => Level::Vaes512,
            Storage::Narrow(..) => Level::Vaes256,
            Storage::Single(..) => Level::Aesni,
        }
    }

    /// Returns the AES-GCM variant (key size) that the key is for.
    pub(crate) const fn algorithm(&self) -> AeadAlgorithm {
        let (Storage::Wide(size, _)
        | Storage::Narrow(size, _)
        | Storage::Single(size, _)
        | Storage::Half(size, _)) = self.0;
        match size {
            Size::Aes128 => AeadAlgorithm::Aes128Gcm16,
            Size::Aes192 => AeadAlgorithm::Aes192Gcm16,
            Size::Aes256 => AeadAlgorithm::Aes256Gcm16,
        }
    }

    /// Encrypts in place if `seals` is set, and otherwise decrypts. Returns the computed tag.
    ///
    /// The caller must verify the tag before using the plaintext, and must observe GCM's length
    /// limit.
    pub(crate) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        match &self.0 {
            Storage::Wide(size, it) => {
                // SAFETY: the key can only be created on a CPU that supports the required
                // instructions.
                unsafe { Key::<Wide>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Storage::Narrow(size, it) => {
                // SAFETY: as above.
                unsafe { Key::<Narrow>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Storage::Single(size, it) => {
                // SAFETY: as above.
                unsafe { Key::<Single>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Storage::Half(size, half) => {
                let mut room = RebuiltSchedule::new();
                // SAFETY: as above.
                let key = unsafe { room.key(HalfKey { size: *size, half }, data.len()) };
                key.run(seals, nonce, aad, data)
            }
        }
    }

    /// Prefetches the part of the AES-GCM key schedule that a short packet needs, for use a few
    /// microseconds later.
    #[inline]
    pub(crate) fn prefetch(&self) {
        let (size, half) = match &self.0 {
            Storage::Wide(size, whole) | Storage::Narrow(size, whole) => (size, whole.half()),
            // These kernels are slow enough to hide the misses, so they prefetch their keys themselves.
            Storage::Single(..) => return,
            Storage::Half(size, half) => (size, &**half),
        };
        half.prefetch_l2(*size);
    }
}
