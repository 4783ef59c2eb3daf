//! The keys of four packets that run in lockstep, for both 256-bit and 512-bit vectors.

use super::burst::LOCKSTEP;
use super::schedule::{BLOCKS, Schedule, Size};

/// The AES-GCM keys of four packets that are processed together, for kernels with vector type `V`.
/// `SAME` means that the packets share one key and form a
/// [`SameSaRun`](super::same_sa_run::SameSaRun). Each key schedule has `B` blocks.
pub(super) struct Keys<'a, V, const SAME: bool, const B: usize = BLOCKS> {
    /// The number of AES rounds.
    pub(super) rounds: usize,
    pub(super) schedules: [&'a Schedule<B>; LOCKSTEP],
    /// The part of the GCM tag that four packets processed together share if they belong to one SA
    /// (`SAME`), repeated in every block of the SIMD vector. Otherwise zero.
    pub(super) tag: V,
    /// The GHASH multiplier for the last eight AAD bytes, if four packets processed together belong
    /// to one SA (`SAME`). It is placed in the upper half of a 16-byte block.
    pub(super) aad_power: V,
}

impl<'a, V: Copy, const SAME: bool, const B: usize> Keys<'a, V, SAME, B> {
    #[inline(always)]
    pub(super) fn new(
        schedules: [&'a Schedule<B>; LOCKSTEP],
        size: Size,
        [tag, aad_power]: [V; 2],
    ) -> Self {
        Self { rounds: size.round_keys() - 1, schedules, tag, aad_power }
    }

    /// Returns the AES-GCM key schedule of one of four packets that are processed together.
    #[inline(always)]
    pub(super) fn schedule(&self, packet: usize) -> &Schedule<B> {
        self.schedules[packet % LOCKSTEP]
    }
}

impl<V: Copy> Keys<'_, V, true> {
    /// Returns a copy of the four packets' keys whose AES round keys the compiler reloads from
    /// memory instead of holding them in registers.
    #[inline(always)]
    pub(super) fn force_reload(&self) -> Self {
        let [schedule, ..] = self.schedules;
        Self { schedules: [schedule.force_reload(); LOCKSTEP], ..*self }
    }
}
