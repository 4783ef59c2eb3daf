//! The keys of four packets in lockstep, for vectors of either width.

use super::burst::LOCKSTEP;
use super::schedule::{BLOCKS, Schedule, Size};

/// Keys of four packets whose kernels have vectors `V`; `SAME` if it is one key, and if the packets are
/// [`Alike`](super::alike::Alike), too. Their schedules have `B` blocks.
pub(super) struct Keys<'a, V, const SAME: bool, const B: usize = BLOCKS> {
    /// Rounds of AES.
    pub(super) rounds: usize,
    pub(super) schedules: [&'a Schedule<B>; LOCKSTEP],
    /// What packets that are alike add to the tag, in each place; of others, zero.
    pub(super) tag: V,
    /// What the last eight octets of their AAD, in the upper half of a block, are to be multiplied with.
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

    /// The key of a packet.
    #[inline(always)]
    pub(super) fn schedule(&self, packet: usize) -> &Schedule<B> {
        self.schedules[packet % LOCKSTEP]
    }
}

impl<V: Copy> Keys<'_, V, true> {
    /// A copy whose round keys the compiler reads from memory again, instead of holding them in registers.
    #[inline(always)]
    pub(super) fn read_anew(&self) -> Self {
        let [schedule, ..] = self.schedules;
        Self { schedules: [schedule.read_anew(); LOCKSTEP], ..*self }
    }
}
