//! The direct clients' share of the flow table.
//!
//! Anyone can forge their packets, so they hold at most half of each set, and evict only each other.
//! Peers evict them before each other; see [`super::eviction`].
//!
//! The worker sees no reply, so it cannot tell an idle connection from two forged segments. The share
//! therefore has two parts. No newcomer evicts the first connections of a set, so those from before a
//! flood outlast it. The others give way once they are idle, so a flood blocks no set for long.

use super::eviction::EvictionCost;
use super::{FlowTable, Inserted, Role, WAYS, idle_ticks, preferred, tag_of};
use crate::state::key::Key;
use holdfast_packet::Nanos;

/// The peer digest of the direct flows that keep their slots while they are idle.
const PROTECTED: u32 = u32::MAX - 1;
/// The peer digest of the other direct flows.
const UNPROTECTED: u32 = u32::MAX - 2;

/// The number of slots in a set that direct flows may hold.
const DIRECT_WAYS_MAX: usize = WAYS / 2;
/// The number of those slots that protected flows may hold.
const PROTECTED_WAYS_MAX: usize = DIRECT_WAYS_MAX / 2;

/// The idle time after which an unprotected flow gives way to a new direct flow, in seconds.
const UNPROTECTED_IDLE_S: u64 = 3;

/// Returns whether a peer digest stands for direct clients. One identity in 2^31 has such a digest
/// too, and gives up its flows first.
pub(super) const fn is_direct(peer: u32) -> bool {
    matches!(peer, PROTECTED | UNPROTECTED)
}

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

        let others = self.direct_flows(hash, now).filter(|(other, _)| *other != way);
        let protected = others.filter(|(_, peer)| *peer == PROTECTED).count();
        let peer = if protected < PROTECTED_WAYS_MAX { PROTECTED } else { UNPROTECTED };
        self.store(key, (hash, way), peer, role, number, now);
        inserted
    }

    /// Removes a flow from the flow table.
    pub(crate) fn remove(&mut self, key: &K, hash: u64) {
        let at = self.index(hash);
        if let Some(way) = self.sets.get(at).and_then(|set| set.find(tag_of(hash), key.words())) {
            self.vacate(at, way);
        }
    }

    /// Returns the slot and the peer digest of each unexpired direct flow in the set of `hash`.
    fn direct_flows(&self, hash: u64, now: Nanos) -> impl Iterator<Item = (usize, u32)> {
        let at = self.index(hash);
        (0..WAYS).filter_map(move |way| {
            let (set, peer) = (self.sets.get(at)?, *self.details.get(at)?.peers.get(way)?);
            let is_held = is_direct(peer) && *set.tags.get(way)? != 0 && !set.is_expired(way, now);
            is_held.then_some((way, peer))
        })
    }

    fn way_for_direct(&self, key: &K, hash: u64, now: Nanos) -> Option<(usize, Inserted)> {
        let set = self.sets.get(self.index(hash))?;
        let held = || self.direct_flows(hash, now);
        let has_room = held().count() < DIRECT_WAYS_MAX;
        if let Some(way) = set.find(tag_of(hash), key.words()) {
            let is_held = held().any(|(own, _)| own == way);
            return (has_room || is_held).then_some((way, Inserted::Room));
        }

        // Flows that have ended must not keep the protection from new ones.
        let has_ended = |way: usize| set.open_for(way, now).is_none();
        if let Some((way, _)) = held().find(|(way, peer)| *peer == PROTECTED && has_ended(*way)) {
            return Some((way, Inserted::Evicted));
        }
        if has_room && let Some(way) = set.free(preferred(hash), now) {
            return Some((way, Inserted::Room));
        }

        let idle = |(way, _): &(usize, u32)| set.idle(*way, now);
        let brief = held().filter(|(way, _)| set.eviction_cost(*way, now) == EvictionCost::Brief);
        let quiet =
            held().filter(|it| it.1 == UNPROTECTED && idle(it) >= idle_ticks(UNPROTECTED_IDLE_S));
        let (way, _) = brief.max_by_key(idle).or_else(|| quiet.max_by_key(idle))?;
        Some((way, Inserted::Evicted))
    }
}
