//! The flow table, which remembers the target of each flow.
//!
//! The table is set-associative: a flow's hash selects a set of [`WAYS`] slots, and the flow can
//! only be stored there. Lookups are therefore bounded and removals leave no tombstones. When a set
//! is full, [`eviction`] chooses the flow to evict. An evicted flow is load-balanced again, and
//! gets the same target if the set of targets has not changed since the flow began.
//!
//! ```text
//!   a set, three cache lines    tags, last seen, targets and close times of 8 flows | their keys
//! ```
//!
//! A lookup reads two cache lines, however many flows there are: the first line of the set, and the
//! line of keys that a matching tag points to. A flow's hash prefers one of the lines of keys, so
//! both lines can nearly always be prefetched together.

mod closing;
mod direct;
mod eviction;
mod reopening;
mod syns;

pub(crate) use closing::Closed;
pub(crate) use syns::Syn;

use crate::state::key::Key;
use closing::Closing;
use direct::is_direct;
use eviction::{EvictionCandidate, EvictionCost, Shares};
use holdfast_packet::{Flow, Nanos, PackedFlow, ipv4};
use reopening::{REOPENINGS, Reopening, UNDECIDED};
use std::mem::{offset_of, size_of};
use syns::LastSyn;

/// The number of slots in a set of the set-associative flow table.
pub const WAYS: usize = 8;
/// The capacity of one worker's flow table: 2^18 flows, about 8 MiB.
pub const FLOWS: usize = 1 << 18;
/// The idle timeout of a TCP flow: two hours and four minutes, as RFC 5382 requires of NATs.
pub const TCP_IDLE_S: u64 = 7_440;
/// The idle timeout of flows other than TCP in the flow table (RFC 4787 recommends five minutes).
pub const OTHER_IDLE_S: u64 = 300;
/// The number of targets that a flow table can distinguish. The table is cleared when this limit
/// would be exceeded. A target counts once for each of its services, and removed targets count too.
pub(crate) const TARGETS_MAX: usize = UNDECIDED as usize;

/// The idle time in seconds after which a UDP stream or a half-closed TCP connection is evicted as
/// readily as a closed connection. A TCP connection that is half-open, or that the target has
/// closed, no longer counts as open after this time.
const QUIET_S: u64 = 120;

/// The base-2 logarithm of the unit (tick) of a flow's last-seen time: 2^19 ns, about half a
/// millisecond. The time wraps after 2^32 ticks, or twenty-six days. A flow that was silent for
/// just as long may be mistaken for a recent flow, and keeps its target.
const TICK_NS_LOG: u32 = 19;

/// The lowest bit of a flow's last-seen time, which marks a flow that got past its first packet.
/// Every lookup sets the bit along with the time, so it costs no work on the fast path. The first
/// packet of a flow or a copy of its first SYN clears it.
const REPEATED: u32 = 1;

/// The maximum number of flow table sets (hash buckets) that one request to list flows covers. The
/// worker reads one cache line of an empty set.
const LISTED_SETS: usize = 1_024;
/// The maximum number of flows listed per request. They take 24 KiB of a full table, which the
/// worker reads in a few microseconds.
pub const FLOWS_LISTED_MAX: usize = 1_024;
/// The number of flow table sets (hash buckets) in which one call of [`FlowTable::review`] rechecks
/// the target of each flow.
pub(crate) const REVIEWED_SETS: usize = 32;

const fn ticks(now: Nanos) -> u32 {
    (now.0 >> TICK_NS_LOG) as u32 | REPEATED
}

/// Converts a flow's idle time from seconds to the flow table's clock ticks.
const fn idle_ticks(idle_s: u64) -> u32 {
    ((idle_s * 1_000_000_000) >> TICK_NS_LOG) as u32
}

const fn milliseconds(ticks: u32) -> u64 {
    ((ticks as u64) << TICK_NS_LOG) / 1_000_000
}

/// The number of IPv4 flow keys in one cache line.
const WAYS_PER_LINE: usize = WAYS / 2;

/// Returns the first slot of the half of a flow table set (hash bucket) in which a flow with this
/// hash is preferably stored. The keys of that half share a cache line. The choice uses a hash bit
/// that selects neither the slot's tag nor the set, unless the table has more than 2^52 flows.
#[inline]
const fn preferred(hash: u64) -> usize {
    (hash >> 55) as usize % 2 * WAYS_PER_LINE
}

/// Returns the one-byte tag of a flow table slot for a flow's hash: its top byte, but never 0,
/// which marks a free slot.
#[inline]
const fn tag_of(hash: u64) -> u8 {
    let tag = (hash >> 56) as u8;
    if tag == 0 { 1 } else { tag }
}

/// A word with the lowest bit of every byte set, for comparing eight flow table tags at once.
const ONES: u64 = 0x0101_0101_0101_0101;
/// A word with the highest bit of every byte set, for comparing eight flow table tags at once.
const TOPS: u64 = 0x8080_8080_8080_8080;

/// The slots of a flow table set (hash bucket) whose one-byte tag may match a flow's hash, as the
/// top bit of each byte. The lowest match is exact, but higher ones may be false positives (S.
/// Anderson, "Bit twiddling hacks": finding a zero byte), so keys must be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ways(u64);

impl Iterator for Ways {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let way = (self.0 != 0).then(|| self.0.trailing_zeros() as usize / 8);
        self.0 &= self.0.wrapping_sub(1);
        way
    }
}

#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Set<K: Key> {
    tags: [u8; WAYS],
    seen: [u32; WAYS],
    /// The [`TargetNumber`] of each flow's target.
    targets: [u16; WAYS],
    closing: [Closing; WAYS],
    /// The 5-tuple of each flow in the flow table set (hash bucket), as [`Key::words`].
    keys: [K::Words; WAYS],
}

const _: () = assert!(size_of::<Set<PackedFlow>>() == 192);
const _: () = assert!(offset_of!(Set<PackedFlow>, keys) == 64);

impl<K: Key> Set<K> {
    const EMPTY: Self = Self {
        tags: [0; WAYS],
        seen: [0; WAYS],
        targets: [0; WAYS],
        closing: [Closing::NONE; WAYS],
        keys: [K::NO_WORDS; WAYS],
    };

    #[inline]
    const fn ways(&self, tag: u8) -> Ways {
        let differing = u64::from_le_bytes(self.tags) ^ (ONES * tag as u64);
        Ways(differing.wrapping_sub(ONES) & !differing & TOPS)
    }

    /// Returns the slot of a flow within its flow table set, even if the flow has expired.
    #[inline]
    fn find(&self, tag: u8, key: K::Words) -> Option<usize> {
        self.ways(tag)
            .find(|way| self.keys.get(*way) == Some(&key) && self.tags.get(*way) == Some(&tag))
    }

    fn is_tcp(&self, way: usize) -> bool {
        let protocol = self.keys.get(way).map(|key| K::from_words(*key).into_flow().protocol());
        protocol == Some(ipv4::PROTOCOL_TCP)
    }

    fn is_expired(&self, way: usize, now: Nanos) -> bool {
        let idle_s = if self.is_tcp(way) { TCP_IDLE_S } else { OTHER_IDLE_S };
        self.idle(way, now) > idle_ticks(idle_s)
    }

    /// Returns the clock ticks since the flow in a flow table slot was last seen.
    #[inline]
    fn idle(&self, way: usize, now: Nanos) -> u32 {
        self.seen.get(way).map_or(0, |seen| ticks(now).wrapping_sub(*seen))
    }

    /// Returns the cost of evicting the flow in a flow table slot.
    fn eviction_cost(&self, way: usize, now: Nanos) -> EvictionCost {
        let (Some(&seen), Some(&closing)) = (self.seen.get(way), self.closing.get(way)) else {
            return EvictionCost::Brief;
        };
        let is_active = self.idle(way, now) <= idle_ticks(QUIET_S);
        let is_in_use = closing == Closing::NONE || is_active && closing.is_outlived_at(seen);
        match (seen & REPEATED != 0, self.is_tcp(way)) {
            (true, true) if is_in_use => EvictionCost::Established,
            (true, false) if is_active => EvictionCost::Stream,
            _ => EvictionCost::Brief,
        }
    }

    /// Returns the ticks for which the target may still be serving the flow in a flow table slot if
    /// the flow stays silent, or `None` if the flow has ended.
    fn open_for(&self, way: usize, now: Nanos) -> Option<u32> {
        let (seen, closing) = (*self.seen.get(way)?, *self.closing.get(way)?);
        let timeout_s = match closing.closed() {
            None if !self.is_tcp(way) => OTHER_IDLE_S,
            // A target may take any time to answer a peer that has finished sending.
            None | Some(Closed::ByPeer) if seen & REPEATED != 0 => TCP_IDLE_S,
            Some(Closed::Fully) if !closing.is_outlived_at(seen) => return None,
            // Many clients never finish a handshake, or close what their server has closed.
            _ => QUIET_S,
        };
        idle_ticks(timeout_s).checked_sub(self.idle(way, now))
    }

    /// Forgets the resets that their connections have outlived, before the coarse time of a reset
    /// wraps and makes it look recent. A single FIN is kept, because the other may still follow.
    fn forget_ignored_resets(&mut self) {
        for (closing, seen) in self.closing.iter_mut().zip(self.seen) {
            if closing.closed() == Some(Closed::Fully) && closing.is_outlived_at(seen) {
                *closing = Closing::NONE;
            }
        }
    }

    /// Returns a flow table slot that is empty or holds an expired flow. The search starts at
    /// `preferred`.
    fn free(&self, preferred: usize, now: Nanos) -> Option<usize> {
        let ways = || (0..WAYS).map(|way| (way + preferred) % WAYS);
        let empty = ways().find(|way| self.tags.get(*way) == Some(&0));
        empty.or_else(|| ways().find(|way| self.is_expired(*way, now)))
    }
}

/// The state of a set's flows that no lookup reads.
#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct Details {
    /// The IPsec peer of each flow.
    peers: [u32; WAYS],
    syns: [LastSyn; WAYS],
}

/// The meaning of a packet for connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The packet is a TCP SYN, which opens a tracked connection.
    Opens,
    /// The packet is a TCP FIN or RST, which closes a tracked connection.
    Closes(Closed),
    /// The packet is a TCP segment without SYN, FIN or RST, which continues a tracked connection.
    Continues,
    /// The packet belongs to a protocol other than TCP, or is an ICMP error about the flow.
    Datagram,
}

/// A flow as listed to the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowInfo {
    /// The flow's addresses, ports and protocol, in the direction from the peer to the service.
    pub key: Flow,
    /// The ID of the target (backend) that the flow is assigned to.
    pub target: u64,
    /// The time since the flow's last packet from the peer, or its target's FIN or RST, in
    /// milliseconds.
    pub idle_ms: u64,
    /// Whether the flow is closed, half-open or a single datagram, so that little is lost when it
    /// changes its target.
    pub is_brief: bool,
    /// Whether the flow has not ended yet, so that stopping its target could interrupt it.
    pub is_open: bool,
    /// The time after which an open flow counts as ended if it stays silent, in milliseconds.
    pub timeout_ms: u64,
    /// Whether the worker has not seen the SYN of this TCP connection, and may have missed a FIN too.
    pub is_inherited: bool,
    /// Whether the flow comes from a direct client instead of a peer.
    pub is_direct: bool,
}

/// The outcome of [`FlowTable::insert`]: whether the new flow was stored, and what was evicted for
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inserted {
    /// The new flow was stored without an eviction: a flow table slot was free or held an expired
    /// flow.
    Room,
    /// An unexpired flow was evicted because the flow table set was full.
    Evicted,
    /// The flow that was evicted from the flow table for the new flow was an established TCP
    /// connection.
    EvictedEstablished,
    /// The new flow was not remembered, because it may evict no flow of its flow table set.
    Refused,
}

/// A flow table's compact index for a target ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TargetNumber(u16);

impl TargetNumber {
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// One worker's flow table for one IP version.
#[derive(Debug)]
pub(crate) struct FlowTable<K: Key = PackedFlow> {
    sets: Vec<Set<K>>,
    details: Vec<Details>,
    shares: Shares,
    reopenings: Vec<Reopening>,
    /// The target IDs, indexed by [`TargetNumber`]. The full capacity is preallocated.
    targets: Vec<u64>,
    /// The flow table's compact indices of the targets (backends), sorted by target ID. The full
    /// capacity is preallocated.
    numbers: Vec<u16>,
    /// The number of changes to the flow table's list of target IDs, which invalidate the
    /// rewrite records.
    version: u64,
}

impl<K: Key> FlowTable<K> {
    /// Whether a flow table lookup must prefetch the flow's key separately after
    /// [`prefetch_set`](Self::prefetch_set), because the keys of the slots that the flow most
    /// likely uses span more than one cache line.
    pub(crate) const NEEDS_TWO_STEPS: bool = size_of::<[K::Words; WAYS_PER_LINE]>() > 64;

    /// Creates a flow table for `flows` flows, rounded up to a power of two and to at least one
    /// set.
    pub(crate) fn new(flows: usize) -> Self {
        let sets = flows.div_ceil(WAYS).next_power_of_two();
        Self {
            sets: vec![Set::EMPTY; sets],
            // Not zeros, so that the pages are mapped now and not in a poll.
            details: vec![Details { peers: [u32::MAX; WAYS], syns: [LastSyn::NONE; WAYS] }; sets],
            shares: Shares::new(sets * WAYS),
            reopenings: vec![Reopening::default(); REOPENINGS],
            targets: Vec::with_capacity(TARGETS_MAX),
            numbers: Vec::with_capacity(TARGETS_MAX),
            version: 0,
        }
    }

    /// Prefetches a flow's set of the flow table, so that the cache misses of many flows overlap.
    #[inline]
    pub(crate) fn prefetch_set(&self, hash: u64) {
        if let Some(set) = self.sets.get(self.index(hash)) {
            holdfast_crypto::prefetch(&set.tags, 1);
            if !Self::NEEDS_TWO_STEPS
                && let Some(key) = set.keys.get(preferred(hash))
            {
                holdfast_crypto::prefetch(key, 1);
            }
        }
    }

    /// Prefetches a flow's key in the flow table. Call this once its set is in the cache.
    #[inline]
    pub(crate) fn prefetch_flow(&self, hash: u64) {
        let set = self.sets.get(self.index(hash));
        let key = set.and_then(|set| set.keys.get(set.ways(tag_of(hash)).next()?));
        let Some(key) = key else { return };
        holdfast_crypto::prefetch(key, 1);
        // The key may span two cache lines.
        if let Some(last) = key.as_ref().last() {
            holdfast_crypto::prefetch(last, 1);
        }
    }

    /// Returns the compact index of the target (backend) of an unexpired flow, and updates its
    /// last-seen time.
    #[inline]
    pub(crate) fn lookup(&mut self, hash: u64, key: &K::Words, now: Nanos) -> Option<TargetNumber> {
        let at = self.index(hash);
        let set = self.sets.get_mut(at)?;
        let way = set.find(tag_of(hash), *key)?;
        if set.idle(way, now) > idle_ticks(OTHER_IDLE_S) && set.is_expired(way, now) {
            return None;
        }
        *set.seen.get_mut(way)? = ticks(now);
        set.targets.get(way).copied().map(TargetNumber)
    }

    /// Returns the flow table entry of an unexpired flow without updating its last-seen time.
    pub(crate) fn peek(&self, hash: u64, key: &K, now: Nanos) -> Option<FlowInfo> {
        let at = self.index(hash);
        self.info(at, self.sets.get(at)?.find(tag_of(hash), key.words())?, now)
    }

    /// Returns the entry in a flow table slot, unless the slot is empty or the flow has expired.
    fn info(&self, at: usize, way: usize, now: Nanos) -> Option<FlowInfo> {
        let set = self.sets.get(at)?;
        if set.tags.get(way) == Some(&0) || set.is_expired(way, now) {
            return None;
        }
        let open_for = set.open_for(way, now);
        Some(FlowInfo {
            key: K::from_words(*set.keys.get(way)?).into_flow(),
            target: self.target(TargetNumber(self.number_at(at, way)?))?,
            idle_ms: milliseconds(set.idle(way, now)),
            is_brief: set.eviction_cost(way, now) == EvictionCost::Brief,
            is_open: open_for.is_some(),
            timeout_ms: open_for.map_or(0, milliseconds),
            is_inherited: set.is_tcp(way) && *self.details.get(at)?.syns.get(way)? == LastSyn::NONE,
            is_direct: is_direct(*self.details.get(at)?.peers.get(way)?),
        })
    }

    /// Returns the ID of the target (backend) for the flow table's compact target index.
    #[inline]
    pub(crate) fn target(&self, number: TargetNumber) -> Option<u64> {
        self.targets.get(usize::from(number.0)).copied()
    }

    /// Returns the version of the flow table's list of targets, which increases by one when a
    /// target is added or the table is cleared.
    #[inline]
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the IDs of the targets (backends), in the order of the flow table's compact indices.
    pub(crate) fn targets(&self) -> &[u64] {
        &self.targets
    }

    /// Stores the backend `target` in the flow table for a flow of `peer` that
    /// [`lookup`](Self::lookup) did not find.
    pub(crate) fn insert(
        &mut self,
        key: &K,
        hash: u64,
        peer: u32,
        role: Role,
        target: u64,
        now: Nanos,
    ) -> Inserted {
        let number = self.number_of(target);
        let (at, tag) = (self.index(hash), tag_of(hash));
        let (Some(set), Some(Details { peers, .. })) = (self.sets.get(at), self.details.get(at))
        else {
            return Inserted::Refused;
        };
        let free = set.find(tag, key.words()).or_else(|| set.free(preferred(hash), now));
        let (way, inserted) = if let Some(way) = free {
            (way, Inserted::Room)
        } else {
            let residents = std::array::from_fn(|way| EvictionCandidate {
                peer: peers.get(way).copied().unwrap_or_default(),
                eviction_cost: set.eviction_cost(way, now),
                idle: set.idle(way, now),
            });
            match self.shares.victim(&residents, peer, role) {
                // A report that peers lack room must not depend on direct clients.
                Some((way, EvictionCost::Established))
                    if !peers.get(way).copied().is_some_and(is_direct) =>
                {
                    (way, Inserted::EvictedEstablished)
                }
                Some((way, _)) => (way, Inserted::Evicted),
                None => return Inserted::Refused,
            }
        };
        self.store(key, (hash, way), peer, role, number, now);
        inserted
    }

    /// Writes a new flow to the slot `way` of its set.
    #[inline(always)]
    fn store(
        &mut self,
        key: &K,
        (hash, way): (u64, usize),
        peer: u32,
        role: Role,
        number: u16,
        now: Nanos,
    ) {
        let (at, tag) = (self.index(hash), tag_of(hash));
        let (Some(set), Some(Details { peers, syns })) =
            (self.sets.get_mut(at), self.details.get_mut(at))
        else {
            return;
        };
        if let (
            Some(old_tag),
            Some(old_peer),
            Some(syn),
            Some(seen),
            Some(closing),
            Some(target),
            Some(words),
        ) = (
            set.tags.get_mut(way),
            peers.get_mut(way),
            syns.get_mut(way),
            set.seen.get_mut(way),
            set.closing.get_mut(way),
            set.targets.get_mut(way),
            set.keys.get_mut(way),
        ) {
            if *old_tag != 0 {
                self.shares.release(*old_peer);
            }
            self.shares.take(peer);
            // A connection that is first met in its middle, as after a failover, is established
            // already.
            *seen = match role {
                Role::Continues | Role::Closes(_) => ticks(now),
                Role::Opens | Role::Datagram => ticks(now) & !REPEATED,
            };
            *syn = LastSyn::NONE;
            *closing = match role {
                Role::Closes(closed) => Closing::NONE.with(closed, *seen),
                _ => Closing::NONE,
            };
            (*old_tag, *old_peer, *target, *words) = (tag, peer, number, key.words());
        }
    }

    /// Assigns a flow that is in the flow table to another target (backend).
    pub(crate) fn redirect(&mut self, key: &K, hash: u64, target: u64) {
        let (number, at) = (self.number_of(target), self.index(hash));
        if let Some(set) = self.sets.get_mut(at)
            && let Some(way) = set.find(tag_of(hash), key.words())
            && let Some(target) = set.targets.get_mut(way)
        {
            *target = number;
        }
    }

    /// Reassigns each unexpired flow in [`REVIEWED_SETS`] flow table sets (hash buckets), starting
    /// at set `from`, to the target that `target_of` returns, or removes the flow if there is none.
    /// Returns whether more sets follow.
    pub(crate) fn review(
        &mut self,
        from: usize,
        now: Nanos,
        target_of: impl Fn(&FlowInfo) -> Option<u64>,
    ) -> bool {
        if self.targets.is_empty() {
            return false;
        }
        let next = from.saturating_add(REVIEWED_SETS).min(self.sets.len());
        for (at, way) in (from..next).flat_map(|at| (0..WAYS).map(move |way| (at, way))) {
            let Some(flow) = self.info(at, way, now) else {
                continue;
            };
            let target = target_of(&flow);
            if target == Some(flow.target) {
                continue;
            }
            let number = target.map(|target| self.number_of(target));
            let Some(set) = self.sets.get_mut(at) else { continue };
            if let Some((number, slot)) = number.zip(set.targets.get_mut(way)) {
                *slot = number;
            } else {
                self.vacate(at, way);
            }
        }
        next < self.sets.len()
    }

    /// Frees a slot that holds a flow.
    fn vacate(&mut self, at: usize, way: usize) {
        if let Some(tag) = self.sets.get_mut(at).and_then(|set| set.tags.get_mut(way))
            && let Some(peer) = self.details.get(at).and_then(|it| it.peers.get(way))
        {
            *tag = 0;
            self.shares.release(*peer);
        }
    }

    /// Records a FIN or RST from either side. Returns whether the flow is in the flow table.
    pub(crate) fn close(&mut self, key: &K, hash: u64, closed: Closed, now: Nanos) -> bool {
        let Some((seen, closing)) = self.progress_mut(key, hash) else { return false };
        *seen = ticks(now) & !REPEATED | *seen & REPEATED;
        *closing = closing.with(closed, *seen);
        true
    }

    /// Returns a flow's last-seen time and its record of FINs and resets.
    fn progress_mut(&mut self, key: &K, hash: u64) -> Option<(&mut u32, &mut Closing)> {
        let at = self.index(hash);
        let set = self.sets.get_mut(at)?;
        let way = set.find(tag_of(hash), key.words())?;
        set.seen.get_mut(way).zip(set.closing.get_mut(way))
    }

    /// Removes all flows from the flow table.
    pub(crate) fn clear(&mut self) {
        if self.targets.is_empty() {
            // Writing megabytes of cold memory can take tens of milliseconds.
            return;
        }
        self.sets.fill(Set::EMPTY);
        self.shares.clear();
        self.targets.clear();
        self.numbers.clear();
        self.version = self.version.wrapping_add(1);
    }

    /// Lists the unexpired flows of up to [`LISTED_SETS`] flow table sets (hash buckets), starting at set
    /// `from`, into `flows` up to its capacity. Returns the set to continue at. Flows never change
    /// sets, so a flow that exists throughout the listing appears exactly once.
    pub(crate) fn list(&mut self, from: u32, now: Nanos, flows: &mut Vec<FlowInfo>) -> Option<u32> {
        if self.targets.is_empty() {
            return None;
        }
        let mut next = from as usize;
        for _ in 0..LISTED_SETS {
            let Some(set) = self.sets.get_mut(next) else { break };
            if flows.capacity() - flows.len() < WAYS {
                break;
            }
            if u64::from_le_bytes(set.tags) != 0 {
                set.forget_ignored_resets();
                flows.extend((0..WAYS).filter_map(|way| self.info(next, way, now)));
            }
            next += 1;
        }
        u32::try_from(next).ok().filter(|_| next < self.sets.len())
    }

    /// Returns the flow table's compact index for a target (backend), and assigns one if the target
    /// is new.
    fn number_of(&mut self, target: u64) -> u16 {
        let id_of = |number: &u16| self.target(TargetNumber(*number));
        let mut at = match self.numbers.binary_search_by_key(&Some(target), id_of) {
            Ok(at) => return self.numbers.get(at).copied().unwrap_or(u16::MAX),
            Err(at) => at,
        };
        if self.targets.len() == TARGETS_MAX {
            self.clear();
            at = 0;
        }
        let number = u16::try_from(self.targets.len()).unwrap_or(u16::MAX);
        self.targets.push(target);
        self.numbers.insert(at, number);
        self.version = self.version.wrapping_add(1);
        number
    }

    #[inline]
    fn index(&self, hash: u64) -> usize {
        // Use the low bits, because the tag uses the high bits.
        hash as usize & (self.sets.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::FlowKey;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    /// Returns the ID of the target (backend) that the flow table has for a flow.
    fn target(table: &mut FlowTable, hash: u64, key: &PackedFlow, now: Nanos) -> Option<u64> {
        table.lookup(hash, &key.words(), now).and_then(|number| table.target(number))
    }

    /// Inserts a test flow of peer 0 into the flow table, as if it had already carried several
    /// packets.
    fn insert(
        table: &mut FlowTable,
        hash: u64,
        key: PackedFlow,
        target: u64,
        now: Nanos,
    ) -> Inserted {
        table.insert(&key, hash, 0, Role::Continues, target, now)
    }

    fn key(port: u16, protocol: u8) -> PackedFlow {
        let (src, dst) = (Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 0, 2));
        FlowKey { src, dst, protocol, src_port: port, dst_port: 80 }.packed()
    }

    #[test]
    fn idle_flow_expires_after_its_protocols_timeout() {
        let mut table = FlowTable::new(8);
        insert(&mut table, 1, key(1, ipv4::PROTOCOL_TCP), 5, Nanos::ZERO);
        insert(&mut table, 2, key(1, ipv4::PROTOCOL_UDP), 6, Nanos::ZERO);
        let later = Nanos::from_secs(OTHER_IDLE_S + 1);
        assert_eq!(target(&mut table, 2, &key(1, ipv4::PROTOCOL_UDP), later), None);
        assert_eq!(target(&mut table, 1, &key(1, ipv4::PROTOCOL_TCP), later), Some(5));
        let much_later = later.plus_secs(TCP_IDLE_S + 1);
        assert_eq!(target(&mut table, 1, &key(1, ipv4::PROTOCOL_TCP), much_later), None);
    }

    /// Returns a flow table with a single set, full of one peer's connections. Connections with
    /// higher ports have been idle for longer.
    fn full_set() -> FlowTable {
        let mut table = FlowTable::new(WAYS);
        for port in 0..WAYS as u16 {
            let seen = Nanos::from_ms(100 - 2 * u64::from(port));
            assert_eq!(insert(&mut table, port.into(), key(port, 6), 1, seen), Inserted::Room);
        }
        table
    }

    #[test]
    fn full_flow_table_bucket_evicts_the_longest_idle_flow() {
        let mut table = full_set();
        let now = Nanos::from_ms(200);
        assert_eq!(insert(&mut table, 99, key(99, 6), 2, now), Inserted::EvictedEstablished);
        assert_eq!(target(&mut table, WAYS as u64 - 1, &key(WAYS as u16 - 1, 6), now), None);
        assert_eq!(target(&mut table, 0, &key(0, 6), now), Some(1));
    }

    #[test]
    fn half_closed_tcp_connection_counts_as_established_while_it_is_active() {
        let mut table = full_set();
        assert!(table.close(&key(0, 6), 0, Closed::ByPeer, Nanos::from_ms(100)));
        let is_brief = |table: &FlowTable, now| table.peek(0, &key(0, 6), now).unwrap().is_brief;
        let (soon, later) = (Nanos::from_ms(600), Nanos::from_secs(10));
        target(&mut table, 0, &key(0, 6), soon);
        assert!(is_brief(&table, later), "that was the last ACK");
        target(&mut table, 0, &key(0, 6), later);
        assert!(!is_brief(&table, later));
        assert_eq!(table.insert(&key(99, 6), 99, 0, Role::Opens, 2, later), Inserted::Refused);
        assert!(is_brief(&table, later.plus_secs(QUIET_S + 1)));
    }

    #[test]
    fn flow_moved_to_another_backend_keeps_its_flow_table_slot_and_state() {
        let mut table = FlowTable::new(8);
        insert(&mut table, 1, key(1, 6), 5, Nanos::ZERO);
        table.redirect(&key(1, 6), 1, 6);
        let mut flows = Vec::with_capacity(FLOWS_LISTED_MAX);
        table.list(0, Nanos::ZERO, &mut flows);
        assert!(matches!(flows[..], [FlowInfo { target: 6, is_brief: false, .. }]), "{flows:?}");
    }

    #[test]
    fn flow_listing_returns_each_flow_once_despite_concurrent_inserts() {
        let mut table = FlowTable::new(4 * LISTED_SETS * WAYS);
        let insert = |table: &mut FlowTable, port: u16| {
            insert(table, key(port, 6).hash(7), key(port, 6), 1, Nanos::from_ms(port.into()));
        };
        // Insert few enough flows that no set ever fills up.
        (1_000..1_500).for_each(|port| insert(&mut table, port));
        let (mut listed, mut from, mut pieces) = (Vec::new(), Some(0), 0);
        while let Some(place) = from {
            let mut flows = Vec::with_capacity(FLOWS_LISTED_MAX);
            let next = table.list(place, Nanos::from_secs(2), &mut flows);
            listed
                .extend(flows.iter().map(|flow| flow.key.ports().0).filter(|port| *port >= 1_000));
            (0..100).for_each(|port| insert(&mut table, pieces * 100 + port));
            (from, pieces) = (next, pieces + 1);
        }
        listed.sort_unstable();
        assert_eq!((pieces, listed), (4, (1_000..1_500).collect()));
    }

    proptest! {
        #[test]
        fn flow_lookup_never_returns_another_flows_target(ports in prop::collection::vec(0u16..200, 0..200)) {
            let mut table = FlowTable::new(64);
            for port in &ports {
                let hash = key(*port, 6).hash(7);
                insert(&mut table, hash, key(*port, 6), u64::from(*port), Nanos::ZERO);
            }
            for port in 0..200 {
                let found = target(&mut table, key(port, 6).hash(7), &key(port, 6), Nanos::ZERO);
                prop_assert!(found.is_none_or(|target| target == u64::from(port)));
            }
        }
    }
}
