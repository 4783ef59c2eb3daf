//! The index from the slots that the lookup tables name to a worker's SAs.

use crate::state::spi_table::Place;
use holdfast_ipsec::SaSlot;

/// The active SA of each slot, for one direction.
#[derive(Debug)]
pub(crate) struct ActiveSas(
    /// The slot, or 0, and the SA's table position. Plain numbers are allocated without being written, so
    /// unused indexes cost no memory.
    Box<[[u32; 2]]>,
);

impl ActiveSas {
    /// Creates the index for a worker with room for `pairs` SA pairs. All workers draw from one set of
    /// slots, so the default size covers every index.
    pub(crate) fn new(pairs: usize) -> Self {
        let len = pairs.saturating_mul(8).min(SaSlot::INDEXES).next_power_of_two();
        Self(vec![[0; 2]; len].into())
    }

    #[inline(always)]
    fn position(&self, slot: SaSlot) -> usize {
        slot.index() & (self.0.len() - 1)
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self, slot: SaSlot) {
        if let Some(entry) = self.0.get(self.position(slot)) {
            holdfast_crypto::prefetch(entry, 1);
        }
    }

    #[inline(always)]
    pub(crate) fn get(&self, slot: SaSlot) -> Option<Place> {
        let &[own, index] = self.0.get(self.position(slot))?;
        (own == slot.get()).then(|| Place::of(index))
    }

    pub(crate) fn activate(&mut self, slot: SaSlot, place: Place) {
        self.0[self.position(slot)] = [slot.get(), place.index() as u32];
    }

    /// Activates a newly installed SA unless its slot has an active one.
    pub(crate) fn offer(&mut self, slot: SaSlot, place: Place) {
        if self.get(slot).is_none() {
            self.activate(slot, place);
        }
    }

    /// Leaves the slot without an active SA if that is the one at `place`.
    pub(crate) fn withdraw(&mut self, slot: SaSlot, place: Place) {
        if self.get(slot) == Some(place) {
            self.0[self.position(slot)] = [0; 2];
        }
    }
}
