//! The name that the workers' lookup tables have for a Child SA.

use std::num::NonZeroU32;

use crate::Spi;

/// The place of a Child SA in the lookup tables. The SAs that replace it by rekeys get the same slot, so
/// a rekey changes no table.
///
/// A slot has a small index, which addresses arrays, and a generation, which distinguishes the users of
/// that index. Each member assigns its own slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SaSlot(NonZeroU32);

impl SaSlot {
    /// The number of indexes. It is four times the number of Child SAs that a cluster can have.
    pub const INDEXES: usize = 1 << 20;

    /// A slot that no SA has.
    pub const NONE: Self = Self(NonZeroU32::MAX);

    /// Returns the first slot with an index below [`INDEXES`](Self::INDEXES).
    #[must_use]
    pub const fn first_at(index: usize) -> Self {
        Self(NonZeroU32::MIN.saturating_add((Self::INDEXES - 1 + index % Self::INDEXES) as u32))
    }

    /// Returns the slot for the next user of this slot's index.
    #[must_use]
    pub fn next(self) -> Self {
        let next = self.0.checked_add(Self::INDEXES as u32).map(Self);
        next.filter(|it| *it != Self::NONE).unwrap_or(Self::first_at(self.index()))
    }

    /// Returns the slot's position in an array.
    #[must_use]
    #[inline]
    pub const fn index(self) -> usize {
        self.0.get() as usize % Self::INDEXES
    }

    /// Returns the slot as a number, which is never 0.
    #[must_use]
    #[inline]
    pub const fn get(self) -> u32 {
        self.0.get()
    }
}

/// Returns the slot that an SA pair with this inbound SPI has until it is given another one. That
/// suffices for a worker without a controller, if its SPIs are consecutive.
impl From<Spi> for SaSlot {
    fn from(spi: Spi) -> Self {
        NonZeroU32::new(spi.get()).map_or(Self::NONE, Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn users_of_an_index_get_different_slots_for_thousands_of_generations() {
        for index in [0, 1, SaSlot::INDEXES - 1] {
            let slots = std::iter::successors(Some(SaSlot::first_at(index)), |it| Some(it.next()));
            let slots: BTreeSet<SaSlot> = slots.take(10_000).collect();
            assert!(slots.len() > 4_000);
            assert!(slots.iter().all(|it| it.index() == index && *it != SaSlot::NONE));
        }
    }
}
