//! Widths of vectors: what the kernels of each have in common, and the keys that only they take.

use std::marker::PhantomData;

use super::schedule::{HalfSchedule, Schedule, Size};
use crate::algorithm::{NONCE_LEN, TAG_LEN};

/// Which kernels a key is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lanes {
    Wide,
    Narrow,
    Single,
}

/// Vectors of 512 bits.
pub(crate) struct Wide;

/// Vectors of 256 bits.
pub(crate) struct Narrow;

/// Vectors of 128 bits.
pub(crate) struct Single;

/// Kernels of one width of vector.
pub(crate) trait Width: Sized {
    /// Which they are.
    const LANES: Lanes;

    /// Whether this processor has the instructions and the system saves the registers.
    fn is_available() -> bool;

    /// Encrypts or, unless `seals`, decrypts in place; returns the tag that belongs to the packet.
    ///
    /// # Safety
    /// The instructions must be [available](Self::is_available).
    unsafe fn run(
        seals: bool,
        key: &Key<'_, Self>,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN];
}

/// Whether VAES and VPCLMULQDQ are there: AES and carry-less products of more than one block. Tests have them
/// everywhere.
pub(super) fn has_vector_aes() -> bool {
    let has = std::arch::is_x86_feature_detected!("vaes")
        && std::arch::is_x86_feature_detected!("vpclmulqdq");
    #[cfg(test)]
    let has = has || super::emulation::begins();
    has
}

/// An expanded key as the kernels of a width take it: there is none unless the processor has their
/// instructions.
pub(crate) struct Key<'a, W> {
    pub(super) size: Size,
    pub(super) schedule: &'a Schedule,
    width: PhantomData<W>,
}

/// Half of a key for [`Wide`] kernels: there is none unless the processor has their instructions.
#[derive(Clone, Copy)]
pub(crate) struct HalfKey<'a> {
    pub(super) size: Size,
    pub(super) half: &'a HalfSchedule,
}

impl<'a, W> Key<'a, W> {
    /// A key for the kernels of this width.
    ///
    /// # Safety
    /// Their instructions must be [available](Width::is_available).
    #[inline(always)]
    pub(super) const unsafe fn new(size: Size, schedule: &'a Schedule) -> Self {
        Self { size, schedule, width: PhantomData }
    }
}

impl<W: Width> Key<'_, W> {
    /// See [`Width::run`].
    pub(super) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        // SAFETY: this key was made, so the instructions are there.
        unsafe { W::run(seals, self, nonce, aad, data) }
    }
}
