//! The direct clients' share of the flow table.
//!
//! Anyone can forge their packets, so together they count as one peer, hold at most half of each set,
//! and evict only their own brief flows. Peers evict them before each other; see [`super::eviction`].

use super::eviction::EvictionCost;
use super::{FlowTable, Inserted, Role, WAYS, preferred, tag_of};
use crate::state::key::Key;
use holdfast_packet::Nanos;

/// The peer digest of all direct flows. One identity in 2^32 has it too, and gives up its flows first.
pub(super) const DIRECT: u32 = u32::MAX - 1;

/// The number of slots in a set that direct flows may hold.
const DIRECT_WAYS_MAX: usize = WAYS / 2;

impl<K: Key> FlowTable<K> {
    /// Stores the backend `target` for a direct client's flow, like [`insert`](Self::insert).
    pub(crate) fn insert_direct(
        &mut self,
        key: &K,
        hash: u64,
        role: Role,
        target: u64,
        now: Nanos,
    ) -> Inserted {
        let number = self.number_of(target);
        let Some((way, inserted)) = self.way_for_direct(key, hash, now) else {
            return Inserted::Refused;
        };
        self.store(key, (hash, way), DIRECT, role, number, now);
        inserted
    }

    /// Removes a flow from the flow table.
    pub(crate) fn remove(&mut self, key: &K, hash: u64) {
        let at = self.index(hash);
        if let Some(way) = self.sets.get(at).and_then(|set| set.find(tag_of(hash), key.words())) {
            self.vacate(at, way);
        }
    }

    fn way_for_direct(&self, key: &K, hash: u64, now: Nanos) -> Option<(usize, Inserted)> {
        let at = self.index(hash);
        let (set, details) = (self.sets.get(at)?, self.details.get(at)?);
        let is_held = |way: &usize| {
            set.tags.get(*way) != Some(&0)
                && details.peers.get(*way) == Some(&DIRECT)
                && !set.is_expired(*way, now)
        };
        let held = || (0..WAYS).filter(is_held);
        let has_room = held().count() < DIRECT_WAYS_MAX;

        if let Some(way) = set.find(tag_of(hash), key.words()) {
            return (has_room || is_held(&way)).then_some((way, Inserted::Room));
        }
        if has_room && let Some(way) = set.free(preferred(hash), now) {
            return Some((way, Inserted::Room));
        }
        let brief = held().filter(|way| set.eviction_cost(*way, now) == EvictionCost::Brief);
        Some((brief.max_by_key(|way| set.idle(*way, now))?, Inserted::Evicted))
    }
}
