//! The vector widths, the interface that their AES-GCM kernels share, and their key types.

use std::marker::PhantomData;

use super::schedule::{HalfSchedule, Schedule, Size};
use crate::algorithm::{NONCE_LEN, TAG_LEN};

/// The SIMD vector width (512, 256 or 128 bits) that an AES-GCM key was expanded for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lanes {
    Wide,
    Narrow,
    Single,
}

/// The marker type for the AES-GCM kernels with 512-bit vectors.
pub(crate) struct Wide;

/// The marker type for the AES-GCM kernels with 256-bit vectors.
pub(crate) struct Narrow;

/// The marker type for the AES-GCM kernels with 128-bit vectors.
pub(crate) struct Single;

/// The AES-GCM kernels for one vector width.
pub(crate) trait Width: Sized {
    /// The SIMD vector width of these AES-GCM kernels, as a run-time value.
    const LANES: Lanes;

    /// Returns whether the CPU has the instructions for this vector width and the operating system
    /// saves the registers.
    fn is_available() -> bool;

    /// Encrypts in place if `seals` is set, and otherwise decrypts. Returns the computed tag.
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

/// Returns whether the CPU supports VAES and VPCLMULQDQ, the multi-block forms of AES and
/// carry-less multiplication. Unit tests emulate them if they are missing.
pub(super) fn has_vector_aes() -> bool {
    let has = std::arch::is_x86_feature_detected!("vaes")
        && std::arch::is_x86_feature_detected!("vpclmulqdq");
    #[cfg(test)]
    let has = has || super::emulation::enable();
    has
}

/// A borrowed AES-GCM key schedule for the SIMD kernels of vector width `W`. It can only exist on a
/// CPU that supports their instructions.
pub(crate) struct Key<'a, W> {
    pub(super) size: Size,
    pub(super) schedule: &'a Schedule,
    width: PhantomData<W>,
}

/// A borrowed AES-GCM key schedule for the [`Wide`] kernels that stores only the lower powers of
/// the GHASH key. It can only exist on a CPU that supports their instructions.
#[derive(Clone, Copy)]
pub(crate) struct HalfKey<'a> {
    pub(super) size: Size,
    pub(super) half: &'a HalfSchedule,
}

impl<'a, W> Key<'a, W> {
    /// Wraps an AES-GCM key schedule for the SIMD kernels of vector width `W`.
    ///
    /// # Safety
    /// The instructions of the width must be [available](Width::is_available).
    #[inline(always)]
    pub(super) const unsafe fn new(size: Size, schedule: &'a Schedule) -> Self {
        Self { size, schedule, width: PhantomData }
    }
}

impl<W: Width> Key<'_, W> {
    /// Encrypts or decrypts a packet in place and returns the computed tag; see [`Width::run`].
    pub(super) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        // SAFETY: the key can only be created on a CPU that supports the required instructions.
        unsafe { W::run(seals, self, nonce, aad, data) }
    }
}
