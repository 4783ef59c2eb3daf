//! A map keyed by SPI that does not allocate after construction.

use holdfast_ipsec::Spi;
use std::num::NonZeroU32;

/// The position of an SA in a worker's table indexed by SPI. It is stable until the value is
/// removed, so a burst looks up each SPI only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place(NonZeroU32);

impl Place {
    /// Creates an SA table position. It stores the index plus one, so that `Option<Place>` takes
    /// four bytes.
    pub(crate) const fn of(index: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(index))
    }

    #[inline]
    pub(crate) const fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// An entry of the SA table's hash index. SPI 0, which no SA has, marks a free slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    spi: u32,
    place: Place,
}

const FREE: Slot = Slot { spi: 0, place: Place(NonZeroU32::MAX) };

/// A fixed-capacity hash map keyed by SPI.
///
/// Masking the SPI gives its slot in an index, which points to the value. The index has eight slots
/// per cache line, is at most half full and uses linear probing. A removal closes its gap, so there
/// are no tombstones.
///
/// The controller chooses the SPIs, so an attacker cannot cause collisions.
#[derive(Debug)]
pub(crate) struct SpiTable<T> {
    index: Vec<Slot>,
    values: Vec<Option<T>>,
    free: Vec<Place>,
    used: usize,
    /// The number of low SPI bits that identify the worker thread, and are therefore equal for all
    /// entries of its SA table.
    worker_bits: u32,
}

impl<T> SpiTable<T> {
    /// Creates an SA table for `entries` values whose SPIs have `worker_bits` low bits in common.
    pub(crate) fn new(entries: usize, worker_bits: u32) -> Self {
        let entries = u32::try_from(entries.max(1)).unwrap_or(u32::MAX);
        let size = (entries as usize).saturating_mul(2).next_power_of_two();
        Self {
            index: vec![FREE; size],
            values: (0..entries).map(|_| None).collect(),
            free: (0..entries).rev().map(Place::of).collect(),
            used: 0,
            worker_bits,
        }
    }

    /// Prefetches the index slot at which the search for `spi` begins.
    #[inline]
    pub(crate) fn prefetch_index(&self, spi: u32) {
        if let Some(slot) = self.index.get(self.home(spi)) {
            holdfast_crypto::prefetch(slot, 1);
        }
    }

    /// Returns the SA table position of the entry for `spi`.
    #[inline]
    pub(crate) fn find(&self, spi: u32) -> Option<Place> {
        let at = self.slot_of(spi).ok()?;
        self.index.get(at).map(|slot| slot.place)
    }

    /// Prefetches the first cache `lines` of the SA table entry at `place`.
    #[inline]
    pub(crate) fn prefetch(&self, place: Place, lines: usize) {
        if let Some(value) = self.values.get(place.index()) {
            holdfast_crypto::prefetch(value, lines);
        }
    }

    #[inline]
    pub(crate) fn at(&self, place: Place) -> Option<&T> {
        self.values.get(place.index())?.as_ref()
    }

    #[inline]
    pub(crate) fn at_mut(&mut self, place: Place) -> Option<&mut T> {
        self.values.get_mut(place.index())?.as_mut()
    }

    pub(crate) fn get(&self, spi: Spi) -> Option<&T> {
        self.at(self.find(spi.get())?)
    }

    pub(crate) fn get_mut(&mut self, spi: Spi) -> Option<&mut T> {
        self.at_mut(self.find(spi.get())?)
    }

    /// Inserts `value` into the SA table and returns the previous value for `spi`, if any. Returns
    /// `value` as the error if the table is full.
    pub(crate) fn insert(&mut self, spi: Spi, value: T) -> Result<Option<T>, T> {
        match self.slot_of(spi.get()) {
            Ok(at) => {
                let place = self.index.get(at).map(|slot| slot.place);
                let old = place.and_then(|place| self.values.get_mut(place.index()));
                Ok(old.and_then(|old| old.replace(value)))
            }
            Err(at) => {
                let Some(place) = self.free.pop() else { return Err(value) };
                if let Some(slot) = self.index.get_mut(at) {
                    *slot = Slot { spi: spi.get(), place };
                }
                self.used = self.used.max(place.index() + 1);
                if let Some(free) = self.values.get_mut(place.index()) {
                    *free = Some(value);
                }
                Ok(None)
            }
        }
    }

    pub(crate) fn remove(&mut self, spi: Spi) -> Option<T> {
        let gap = self.slot_of(spi.get()).ok()?;
        let place = self.index.get(gap)?.place;
        self.close(gap);
        self.free.push(place);
        self.values.get_mut(place.index())?.take()
    }

    /// Returns the position from which the table has never been used.
    pub(crate) const fn used(&self) -> usize {
        self.used
    }

    /// Replaces the value at `place` by a function of it.
    pub(crate) fn map(&mut self, place: Place, change: impl FnOnce(T) -> T) {
        if let Some(value) = self.values.get_mut(place.index()) {
            *value = value.take().map(change);
        }
    }

    /// Frees a slot of the SPI hash index and shifts the following entries back to close the gap.
    fn close(&mut self, mut gap: usize) {
        let mask = self.mask();
        let mut at = (gap + 1) & mask;
        while let Some(slot) = self.index.get(at).copied().filter(|slot| *slot != FREE) {
            // An entry may move into the gap unless its home slot comes after the gap.
            if at.wrapping_sub(self.home(slot.spi)) & mask >= at.wrapping_sub(gap) & mask {
                self.index.swap(gap, at);
                gap = at;
            }
            at = (at + 1) & mask;
        }
        if let Some(slot) = self.index.get_mut(gap) {
            *slot = FREE;
        }
    }

    /// Returns the slot of `spi` in the SA table's hash index, or as the error the free slot where
    /// it would go. A free slot always exists. SPI 0 is never found.
    #[inline]
    fn slot_of(&self, spi: u32) -> Result<usize, usize> {
        let mut at = self.home(spi);
        loop {
            match self.index.get(at) {
                Some(slot) if slot.spi == spi && spi != FREE.spi => return Ok(at),
                Some(slot) if slot.spi != FREE.spi => at = (at + 1) & self.mask(),
                _ => return Err(at),
            }
        }
    }

    #[inline]
    fn home(&self, spi: u32) -> usize {
        spi.checked_shr(self.worker_bits).unwrap_or(0) as usize & self.mask()
    }

    #[inline]
    fn mask(&self) -> usize {
        self.index.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn spi(n: u32) -> Spi {
        Spi::new(n).unwrap()
    }

    #[test]
    fn insert_into_a_full_spi_table_returns_the_value() {
        let mut table = SpiTable::new(3, 0);
        let mut taken = 0;
        while table.insert(spi(1000 + taken), taken).is_ok() {
            taken += 1;
        }
        assert_eq!(taken, 3);
        assert_eq!(table.insert(spi(1000), 99), Ok(Some(0)), "replacing needs no room");
        assert_eq!(table.insert(spi(5000), 7), Err(7));
    }

    proptest! {
        #[test]
        fn spi_table_behaves_like_a_btree_map(ops in prop::collection::vec((0u8..3, 256u32..300, any::<u16>()), 0..300)) {
            let mut table = SpiTable::new(64, 2);
            let mut model = BTreeMap::new();
            for (op, key, value) in ops {
                match op {
                    0 | 1 => prop_assert_eq!(table.insert(spi(key), value), Ok(model.insert(key, value))),
                    _ => prop_assert_eq!(table.remove(spi(key)), model.remove(&key)),
                }
                prop_assert_eq!((0..table.used() as u32).filter_map(|index| table.at(Place::of(index))).count(), model.len());
            }
            for key in 256..300 {
                prop_assert_eq!(table.get(spi(key)), model.get(&key));
            }
        }
    }
}
