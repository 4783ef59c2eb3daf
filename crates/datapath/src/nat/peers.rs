//! The translation of each SA. Unlike in a `SpiMap`, a lookup reads one cache line, which can be
//! prefetched.

use crate::nat::table::NatPeer;
use holdfast_ipsec::Spi;
use std::sync::Arc;

/// The number of copy-on-write shards.
const SHARDS: usize = 32;

/// An SA and its translation. It never straddles two cache lines.
#[derive(Clone, Copy)]
#[repr(align(32))]
struct Entry(Spi, NatPeer);

const _: () = assert!(size_of::<Option<Entry>>() == 32);

/// A hash table with linear probing that is at most half full.
#[derive(Clone, Default)]
struct Shard {
    entries: Arc<[Option<Entry>]>,
    len: usize,
}

/// Returns a hash whose low bits select the shard, and whose other bits select the entry.
#[inline(always)]
fn hash(spi: Spi) -> usize {
    (u64::from(spi.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize
}

impl Shard {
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

    fn put(&mut self, entry: Entry) {
        let at = self.position(entry.0);
        Arc::make_mut(&mut self.entries)[at] = Some(entry);
    }

    fn insert(&mut self, entry: Entry) {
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

/// A map from SPIs to translations. Clones share their memory.
#[derive(Clone, Default)]
pub(super) struct Peers(Arc<[Shard; SHARDS]>);

impl Peers {
    #[inline(always)]
    pub(super) fn prefetch(&self, spi: Spi) {
        let shard = &self.0[hash(spi) % SHARDS];
        if let Some(entry) = shard.entries.get(shard.wrapped(hash(spi) / SHARDS)) {
            holdfast_crypto::prefetch_near(entry, 1);
        }
    }

    #[inline(always)]
    pub(super) fn get(&self, spi: Spi) -> Option<&NatPeer> {
        let shard = &self.0[hash(spi) % SHARDS];
        shard.entries.get(shard.position(spi))?.as_ref().map(|Entry(_, peer)| peer)
    }

    pub(super) fn set(&mut self, spi: Spi, peer: Option<NatPeer>) {
        let old = self.get(spi).copied();
        if old == peer {
            return;
        }
        let shard = &mut Arc::make_mut(&mut self.0)[hash(spi) % SHARDS];
        match (old, peer) {
            (_, None) => shard.remove(spi),
            (None, Some(peer)) => shard.insert(Entry(spi, peer)),
            (Some(_), Some(peer)) => shard.put(Entry(spi, peer)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::siphash_2_4;
    use std::collections::BTreeMap;

    #[test]
    fn nat_peers_are_found_after_any_insertions_and_removals() {
        let (mut peers, mut model) = (Peers::default(), BTreeMap::new());
        let random = |n| siphash_2_4(0, 0, [n]);
        for holder in 0..5_000 {
            let spi = Spi::new(random(random(holder) % 700) as u32).unwrap();
            let peer = NatPeer { holder, address: None, previous: None, source_nat: true };
            let peer = (holder % 3 != 0).then_some(peer);
            assert_eq!(peers.get(spi).copied(), model.insert(spi, peer).flatten());
            peers.set(spi, peer);
        }
    }
}
