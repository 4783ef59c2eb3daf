//! A map from SPIs to small values that is cheap to publish to the workers after each change. A lookup
//! reads one entry, which can be prefetched.

use holdfast_ipsec::Spi;
use std::sync::Arc;

/// The number of copy-on-write shards. The first change after a publication touches the reference count
/// of each, and copies one: 64 KiB with 100,000 SAs.
const SHARDS: usize = 128;

/// An SA and its value. With at most 24 bytes of value, it never straddles two cache lines.
#[derive(Debug, Clone, Copy)]
#[repr(align(32))]
struct Entry<T>(Spi, T);

const _: () = assert!(size_of::<Option<Entry<crate::NatPeer>>>() == 32);

/// A hash table with linear probing that is at most half full.
#[derive(Debug, Clone)]
struct Shard<T> {
    entries: Arc<[Option<Entry<T>>]>,
    len: usize,
}

/// Returns a hash whose low bits select the shard, and whose other bits select the entry.
#[inline(always)]
fn hash(spi: Spi) -> usize {
    (u64::from(spi.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize
}

impl<T: Copy> Shard<T> {
    #[inline(always)]
    fn wrapped(&self, at: usize) -> usize {
        at & self.entries.len().wrapping_sub(1)
    }

    /// Returns the position of an SA's entry, or the free position at which it belongs.
    #[inline(always)]
    fn position(&self, spi: Spi) -> usize {
        let mut at = self.wrapped(hash(spi) / SHARDS);
        while matches!(self.entries.get(at), Some(Some(Entry(other, _))) if *other != spi) {
            at = self.wrapped(at + 1);
        }
        at
    }

    fn put(&mut self, entry: Entry<T>) {
        let at = self.position(entry.0);
        Arc::make_mut(&mut self.entries)[at] = Some(entry);
    }

    fn insert(&mut self, entry: Entry<T>) {
        self.len += 1;
        if 2 * self.len > self.entries.len() {
            let larger = vec![None; (2 * self.len).next_power_of_two()].into();
            let old = std::mem::replace(&mut self.entries, larger);
            old.iter().flatten().for_each(|entry| self.put(*entry));
        }
        self.put(entry);
    }

    /// Removes an existing entry, and places the following ones again so that they are still found.
    fn remove(&mut self, spi: Spi) {
        self.len -= 1;
        let mut at = self.position(spi);
        while let Some(entry) = Arc::make_mut(&mut self.entries)[at].take() {
            if entry.0 != spi {
                self.put(entry);
            }
            at = self.wrapped(at + 1);
        }
    }
}

/// A map from SPIs to values. Clones share their memory.
#[derive(Debug, Clone)]
pub struct SpiMap<T>(Arc<[Shard<T>; SHARDS]>);

impl<T: Clone> Default for SpiMap<T> {
    fn default() -> Self {
        Self(Arc::new(std::array::repeat(Shard { entries: Arc::new([]), len: 0 })))
    }
}

impl<T: Copy + PartialEq> SpiMap<T> {
    #[inline(always)]
    pub(crate) fn prefetch(&self, spi: Spi) {
        let shard = &self.0[hash(spi) % SHARDS];
        if let Some(entry) = shard.entries.get(shard.wrapped(hash(spi) / SHARDS)) {
            holdfast_crypto::prefetch_near(entry, 1);
        }
    }

    #[inline(always)]
    pub(crate) fn get(&self, spi: Spi) -> Option<&T> {
        let shard = &self.0[hash(spi) % SHARDS];
        shard.entries.get(shard.position(spi))?.as_ref().map(|Entry(_, value)| value)
    }

    /// Sets or removes the value of an SA.
    pub fn set(&mut self, spi: Spi, value: Option<T>) {
        let old = self.get(spi).copied();
        if old == value {
            return;
        }
        let shard = &mut Arc::make_mut(&mut self.0)[hash(spi) % SHARDS];
        match (old, value) {
            (_, None) => shard.remove(spi),
            (None, Some(value)) => shard.insert(Entry(spi, value)),
            (Some(_), Some(value)) => shard.put(Entry(spi, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::siphash_2_4;
    use std::collections::BTreeMap;

    #[test]
    fn values_are_found_after_any_insertions_and_removals_and_a_clone_keeps_its_own() {
        let (mut map, mut model) = (SpiMap::default(), BTreeMap::new());
        let random = |n| siphash_2_4(0, 0, [n]);
        for step in 0..20_000 {
            let spi = Spi::new(random(random(step) % 3_000) as u32).unwrap();
            let (value, published) = ((step % 3 != 0).then_some(step), map.clone());
            map.set(spi, value);
            assert_eq!(published.get(spi).copied(), model.insert(spi, value).flatten());
        }
    }
}
