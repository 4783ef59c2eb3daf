//! The choice of the flow to evict when a set of the flow table is full.
//!
//! 1. Brief flows go first, whichever peer they belong to, and then the flows of direct clients.
//! 2. Otherwise a stream goes: one of the same peer, or of a peer that holds more than an equal
//!    share of the table and more than twice as many slots as the newcomer's peer.
//! 3. Otherwise an established connection replaces another one of the same peer. It replaces one of
//!    another peer only if that peer holds more than half of the table, because a peer must not
//!    keep all others out by filling it first.
//! 4. Otherwise the new flow is forwarded without being remembered.

use super::{Role, WAYS, is_direct};
use std::cmp::Reverse;

/// The loss that evicting a flow causes, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EvictionCost {
    /// A flow that is cheap to evict from the flow table: a closed or half-open TCP connection, a
    /// single datagram, or a stream that has gone quiet.
    Brief,
    /// A non-TCP flow of several datagrams, which costs more to evict than a single datagram.
    Stream,
    /// An established TCP connection, which would be reset if its flow were evicted and then sent
    /// to another target (backend).
    Established,
}

/// A flow in a full set of the flow table, which is a candidate for eviction.
#[derive(Debug, Clone, Copy)]
pub(super) struct EvictionCandidate {
    pub(super) peer: u32,
    pub(super) eviction_cost: EvictionCost,
    /// The time since the flow's last packet, in ticks of the flow table.
    pub(super) idle: u32,
}

/// The number of per-peer counters in a flow table. Peers whose digests select the same counter are
/// counted together.
const COUNTERS: usize = 1 << 15;

/// The number of flow table slots that each peer holds.
#[derive(Debug)]
pub(super) struct Shares {
    held: Vec<u32>,
    /// The number of peers that hold flow table slots, counted as the per-peer counters that are
    /// not zero.
    peers: usize,
    slots: usize,
}

impl Shares {
    pub(super) fn new(slots: usize) -> Self {
        Self { held: vec![0; COUNTERS], peers: 0, slots }
    }

    pub(super) fn clear(&mut self) {
        self.held.fill(0);
        self.peers = 0;
    }

    pub(super) fn take(&mut self, peer: u32) {
        if let Some(held) = self.held.get_mut(peer as usize % COUNTERS) {
            self.peers += usize::from(*held == 0);
            *held += 1;
        }
    }

    pub(super) fn release(&mut self, peer: u32) {
        if let Some(held) = self.held.get_mut(peer as usize % COUNTERS).filter(|held| **held > 0) {
            *held -= 1;
            self.peers -= usize::from(*held == 0);
        }
    }

    fn held(&self, peer: u32) -> usize {
        self.held.get(peer as usize % COUNTERS).map_or(0, |held| *held as usize)
    }

    /// Chooses the flow to evict from the flow table for a new flow of `peer`. Returns its slot and
    /// the cost of evicting it.
    pub(super) fn victim(
        &self,
        residents: &[EvictionCandidate; WAYS],
        peer: u32,
        role: Role,
    ) -> Option<(usize, EvictionCost)> {
        let all = || residents.iter().enumerate();
        let brief = all().filter(|(_, flow)| flow.eviction_cost == EvictionCost::Brief);
        let victim = brief.max_by_key(|(_, flow)| flow.idle).or_else(|| {
            let direct = all().filter(|(_, flow)| is_direct(flow.peer));
            if let Some(victim) = direct.max_by_key(|(_, flow)| flow.idle) {
                return Some(victim);
            }

            let own = self.held(peer);
            let equal_share = self.slots / (self.peers + usize::from(own == 0)).max(1);
            let may_evict = |flow: &EvictionCandidate| {
                let (is_own, held) = (flow.peer == peer, self.held(flow.peer));
                if flow.eviction_cost == EvictionCost::Established {
                    role == Role::Continues && (is_own || held > (self.slots / 2).max(2 * own))
                } else {
                    is_own || held > equal_share.max(2 * own)
                }
            };
            let allowed = all().filter(|(_, flow)| may_evict(flow));
            allowed.max_by_key(|(_, flow)| {
                (Reverse(flow.eviction_cost), self.held(flow.peer), flow.idle)
            })
        });
        victim.map(|(way, flow)| (way, flow.eviction_cost))
    }
}
