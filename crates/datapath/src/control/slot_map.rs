//! A map from SA slots to small values that is cheap to publish to the workers after each change. A
//! lookup reads one entry of a dense array, which can be prefetched.

use holdfast_ipsec::SaSlot;
use std::sync::Arc;

/// The number of entries in a copy-on-write chunk. The first change after a publication touches the
/// reference count of each chunk, and copies one.
const CHUNK: usize = 256;

const _: () = assert!(size_of::<Option<(SaSlot, crate::NatPeer)>>() == 32);

/// The entries of a chunk. Those of 16 or 32 bytes never straddle two cache lines.
#[derive(Debug, Clone)]
#[repr(align(64))]
struct Entries<T>([Option<(SaSlot, T)>; CHUNK]);

#[derive(Debug, Clone)]
struct Chunk<T> {
    /// The entries, unless none was ever set.
    entries: Option<Arc<Entries<T>>>,
    /// A bit for each entry that is set.
    taken: [u64; CHUNK / 64],
}

/// A map from SA slots to values. Clones share their memory.
#[derive(Debug, Clone)]
pub struct SlotMap<T>(Arc<Vec<Chunk<T>>>);

impl<T> Default for SlotMap<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Clone + PartialEq> SlotMap<T> {
    #[inline(always)]
    fn entry(&self, index: usize) -> Option<&Option<(SaSlot, T)>> {
        Some(&self.0.get(index / CHUNK)?.entries.as_ref()?.0[index % CHUNK])
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self, slot: SaSlot) {
        if let Some(entry) = self.entry(slot.index()) {
            holdfast_crypto::prefetch_near(entry, 1);
        }
    }

    #[inline(always)]
    pub(crate) fn get(&self, slot: SaSlot) -> Option<&T> {
        let (own, value) = self.entry(slot.index())?.as_ref()?;
        (*own == slot).then_some(value)
    }

    /// Returns whether any slot with the index of `slot` has a value, without reading its entry.
    #[inline(always)]
    pub(crate) fn may_contain(&self, slot: SaSlot) -> bool {
        let (chunk, at) = (self.0.get(slot.index() / CHUNK), slot.index() % CHUNK);
        chunk.is_some_and(|it| it.taken[at / 64] >> (at % 64) & 1 == 1)
    }

    /// Sets or removes the value of a slot. A value replaces that of an earlier slot with its index.
    pub fn set(&mut self, slot: SaSlot, value: Option<T>) {
        if self.get(slot) == value.as_ref() {
            return;
        }
        let (chunks, at) = (Arc::make_mut(&mut self.0), slot.index() % CHUNK);
        let len = chunks.len().max(slot.index() / CHUNK + 1);
        chunks.resize(len, Chunk { entries: None, taken: [0; _] });
        let Chunk { entries, taken } = &mut chunks[slot.index() / CHUNK];
        let entries = entries.get_or_insert_with(|| Arc::new(Entries([const { None }; CHUNK])));
        taken[at / 64] =
            taken[at / 64] & !(1 << (at % 64)) | u64::from(value.is_some()) << (at % 64);
        Arc::make_mut(entries).0[at] = value.map(|value| (slot, value));
    }

    /// Returns the indexes at which the two maps differ.
    pub(crate) fn changed<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = usize> {
        let count =
            if Arc::ptr_eq(&self.0, &other.0) { 0 } else { self.0.len().max(other.0.len()) };
        let memory = |it: &Self, chunk: usize| it.0.get(chunk)?.entries.as_ref().map(Arc::as_ptr);
        let value = |it: &'a Self, index| it.entry(index).and_then(Option::as_ref);
        (0..count)
            .filter(move |chunk| memory(self, *chunk) != memory(other, *chunk))
            .flat_map(|chunk| chunk * CHUNK..(chunk + 1) * CHUNK)
            .filter(move |index| value(self, *index) != value(other, *index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::siphash_2_4;
    use std::collections::BTreeMap;

    #[test]
    fn values_are_found_after_any_insertions_and_removals_and_a_clone_keeps_its_own() {
        let (mut map, mut model) = (SlotMap::default(), BTreeMap::new());
        for step in 0..5_000 {
            let slot = SaSlot::first_at(siphash_2_4(0, 0, [step]) as usize % 1_000);
            let (value, published) = ((step % 3 != 0).then_some(step), map.clone());
            map.set(slot, value);
            let before = model.insert(slot, value).flatten();
            assert_eq!(published.get(slot).copied(), before);
            assert_eq!(map.may_contain(slot), value.is_some());
            assert!(map.changed(&published).eq((before != value).then_some(slot.index())));
        }
    }

    #[test]
    fn slots_with_the_same_index_neither_see_nor_remove_each_others_values() {
        let (mut map, earlier) = (SlotMap::default(), SaSlot::first_at(7));
        map.set(earlier, Some(1));
        assert_eq!(map.get(earlier.next()), None);
        map.set(earlier.next(), Some(2));
        map.set(earlier, None);
        assert_eq!([earlier, earlier.next()].map(|it| map.get(it)), [None, Some(&2)]);
    }
}
