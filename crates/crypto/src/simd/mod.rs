//! AES-GCM by the processor's own instructions, one, two or four blocks each; `chacha` and `composed` have the ciphers
//! that work on several packets side by side.
//!
//! ```text
//!   jobs ─┬─ burst ─┬─ wide: 512 bits (AVX-512) ──┬─ short packets of like size in lockstep
//!         │         └─ narrow: 256 bits (AVX2) ───┴─ all others one after the other
//!         └─ single: 128 bits (AES-NI) ───────────── one after the other
//! ```
//!
//! The only module of this crate with `unsafe` code: in `abreast`, `assembly`, `blocks`, `words`, the `rounds` and the `vector` modules
//! (assembly on registers and round keys, prefetching, loads and stores whose extent a slice or an array proves), in
//! `composed::encrypt` and `composed::wide_cbc` (packets side by side, each taken out of its job, by the addresses of their blocks), and
//! where code with these instructions is called from code without: an [`OwnKey`] cannot be made on a processor that
//! lacks one of those of its width. Unit tests have `emulation` besides, with `unsafe` code of its own: by it they run
//! the kernels for VAES on every processor that has vectors as wide.
//!
//! Constant time: no branch and no address depends on keys or data, only on lengths and on which
//! packets share a key. What was left in registers and on the stack is not wiped.
#![allow(unsafe_code, reason = "vector instructions; each block says why it is sound")]

mod abreast;
mod alike;
mod assembly;
mod blocks;
mod burst;
mod chacha;
mod composed;
mod counters;
#[cfg(test)]
mod emulation;
mod header;
mod job;
mod keys;
mod narrow;
mod schedule;
mod single;
mod wide;
mod width;
mod words;

pub(crate) use blocks::{ask_for_later, ask_to_write};
pub(crate) use chacha::ChaChaKey;
pub(crate) use composed::{CbcHmac, Vectors, run as run_composed};
pub(crate) use job::{Expanded, Job, Keyed};
use schedule::{Schedule, Size};
use width::Lanes;
pub(crate) use width::{Key, Narrow, Single, Wide, Width};

use crate::Level;
use crate::algorithm::{AeadAlgorithm, NONCE_LEN, TAG_LEN};

/// An expanded key, and the proof that this processor has the instructions of its width. No longer than two
/// words, so that an SA's handle lies in one line with the rest of what each packet needs.
pub(crate) struct OwnKey {
    schedule: Box<Schedule>,
    size: Size,
    lanes: Lanes,
}

impl OwnKey {
    /// Expands a key of the algorithm's length; `None` without the instructions, or for what is not
    /// AES-GCM.
    pub(crate) fn new<W: Width>(algorithm: AeadAlgorithm, key: &[u8]) -> Option<Self> {
        if key.len() != algorithm.key_len() || !W::is_available() {
            return None;
        }
        let size = Size::of(algorithm)?;
        // SAFETY: the instructions were just found to be there; every width has these.
        let schedule = unsafe { Schedule::new(key) };
        Some(Self { schedule, size, lanes: W::LANES })
    }

    /// The key as the kernels of a width take it, if it is for them.
    #[inline(always)]
    pub(crate) fn of<W: Width>(&self) -> Option<Key<'_, W>> {
        // SAFETY: the width is the key's own.
        (self.lanes == W::LANES).then(|| unsafe { self.borrowed() })
    }

    /// The key as the kernels of a width take it.
    ///
    /// # Safety
    /// The width must be the key's own.
    #[inline(always)]
    unsafe fn borrowed<W>(&self) -> Key<'_, W> {
        // SAFETY: this key was made, so the instructions of its width are there.
        unsafe { Key::new(self.size, &self.schedule) }
    }

    /// The level it was expanded for.
    pub(crate) const fn level(&self) -> Level {
        match self.lanes {
            Lanes::Wide => Level::Vaes512,
            Lanes::Narrow => Level::Vaes256,
            Lanes::Single => Level::Aesni,
        }
    }

    /// What it is for.
    pub(crate) const fn algorithm(&self) -> AeadAlgorithm {
        match self.size {
            Size::Aes128 => AeadAlgorithm::Aes128Gcm16,
            Size::Aes192 => AeadAlgorithm::Aes192Gcm16,
            Size::Aes256 => AeadAlgorithm::Aes256Gcm16,
        }
    }

    /// Encrypts in place and returns the tag. The caller keeps to GCM's longest length.
    pub(crate) fn seal(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        match self.lanes {
            // SAFETY: the width is the key's own.
            Lanes::Wide => unsafe { self.borrowed::<Wide>() }.seal(nonce, aad, data),
            // SAFETY: as above.
            Lanes::Narrow => unsafe { self.borrowed::<Narrow>() }.seal(nonce, aad, data),
            // SAFETY: as above.
            Lanes::Single => unsafe { self.borrowed::<Single>() }.seal(nonce, aad, data),
        }
    }

    /// Decrypts in place and returns the tag that the packet should have. The plaintext is not to be
    /// used before that is what it has.
    pub(crate) fn open(
        &self,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        match self.lanes {
            // SAFETY: the width is the key's own.
            Lanes::Wide => unsafe { self.borrowed::<Wide>() }.open(nonce, aad, data),
            // SAFETY: as above.
            Lanes::Narrow => unsafe { self.borrowed::<Narrow>() }.open(nonce, aad, data),
            // SAFETY: as above.
            Lanes::Single => unsafe { self.borrowed::<Single>() }.open(nonce, aad, data),
        }
    }

    /// Has the part that a short packet needs brought nearer, for kernels that run some microseconds later.
    #[inline]
    pub(crate) fn approach(&self) {
        self.schedule.approach();
    }
}

/// Runs every job in place.
///
/// The first key that is for vectors decides how wide they are: a process expands all for one level.
/// Jobs with keys of another are run all the same, one by one.
pub(crate) fn run<'k, J: Keyed<'k>>(jobs: &mut [J]) {
    match jobs.iter().map(|job| job.key().level()).find(|level| *level != Level::Portable) {
        // SAFETY: there is a key of this width, so the instructions are there.
        Some(Level::Vaes512) => unsafe { wide::run(jobs) },
        // SAFETY: as above.
        Some(Level::Vaes256) => unsafe { narrow::run(jobs) },
        // SAFETY: as above.
        Some(Level::Aesni) => unsafe { single::run(jobs) },
        _ => chacha::run(jobs),
    }
}
