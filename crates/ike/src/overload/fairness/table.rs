//! Accounting for a bounded table: decides whether a source may add an entry, and which entry is
//! evicted when the table is full.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Site, Source};

/// The number of entries that every sender's network (IPv4 address or IPv6 /64) may have in a
/// fairly shared table for as long as the table is not full.
const SMALL_SHARE: usize = 16;

/// The accounting that shares a bounded table fairly among senders: it tracks who owns each entry
/// and chooses entries to evict. The caller stores the entries themselves.
#[derive(Debug)]
pub struct FairTable<K> {
    capacity: usize,
    /// The number of insertions into the fairly shared table so far, which serves as a timestamp
    /// for ordering entries by age.
    insertions: u64,
    entries: BTreeMap<K, (Source, u64)>,
    by_age: BTreeMap<(Source, u64), K>,
    sites: Tally<(), Site>,
    networks: Tally<Site, u64>,
}

impl<K: Copy + Ord> FairTable<K> {
    /// Creates the empty accounting for a table of `capacity` entries that senders share fairly.
    #[must_use]
    pub const fn new(capacity: usize) -> Self {
        Self {
            capacity,
            insertions: 0,
            entries: BTreeMap::new(),
            by_age: BTreeMap::new(),
            sites: Tally::new(),
            networks: Tally::new(),
        }
    }

    /// Returns the number of entries in the bounded table that the senders of IKE messages share.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the fairly shared table has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether the bounded table that the senders of IKE messages share is full, so that
    /// another entry needs an eviction.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len() >= self.capacity
    }

    /// Returns the IKE sender to which the entry `key` of the fairly shared table is charged.
    #[must_use]
    pub fn source_of(&self, key: K) -> Option<Source> {
        self.entries.get(&key).map(|(source, _)| *source)
    }

    /// Returns the number of entries in the fairly shared table that belong to IKE senders in the
    /// same site (IPv4 address, IPv6 /48 or identity) as `source`.
    pub(crate) fn held_by(&self, source: Source) -> usize {
        self.sites.count((), source.site)
    }

    /// Returns whether the IKE sender `source` may add an entry to the bounded table that all
    /// senders share, without an eviction.
    #[must_use]
    pub fn has_room_for(&self, source: Source) -> bool {
        let free = self.capacity.saturating_sub(self.len());
        free > 0
            && (self.held_by(source) < free
                || self.networks.count(source.site, source.network) < SMALL_SHARE
                || self.larger_site(source).is_some())
    }

    /// Returns whether the IKE sender `source` may add an entry to the bounded table that all
    /// senders share, if necessary by an eviction.
    #[must_use]
    pub fn admits(&self, source: Source) -> bool {
        if self.is_full() { self.victim_for(source).is_some() } else { self.has_room_for(source) }
    }

    /// Returns the table entry to evict in favour of the sender `source`: the oldest entry of the
    /// sender that has the most. Returns `None` if the address of `source` may be spoofed, or if
    /// `source` is itself among the senders with the most entries.
    #[must_use]
    pub fn victim_for(&self, source: Source) -> Option<K> {
        if source == Source::UNVERIFIED {
            return None;
        }
        let site = self.larger_site(source).unwrap_or(source.site);
        let (network, count) = self.networks.largest(site)?;
        if site == source.site && !outweighs(count, self.networks.count(site, source.network)) {
            return None;
        }
        self.oldest_of(Source { site, network })
    }

    /// Adds an entry for the IKE sender `source` to the fairly shared table, or makes an existing
    /// entry the newest. If the table is full, evicts the entry that [`Self::victim_for`] names and
    /// returns its key. The caller checks [`Self::admits`] first.
    pub fn insert(&mut self, key: K, source: Source) -> Option<K> {
        let is_new = !self.remove(key);
        let victim = if is_new && self.is_full() { self.victim_for(source) } else { None };
        if let Some(victim) = victim {
            self.remove(victim);
        }
        self.force(key, source);
        victim
    }

    /// Adds an entry to the fairly shared table or makes an existing entry the newest, regardless
    /// of the capacity.
    pub(crate) fn force(&mut self, key: K, source: Source) {
        self.remove(key);
        self.insertions += 1;
        self.entries.insert(key, (source, self.insertions));
        self.by_age.insert((source, self.insertions), key);
        self.sites.add((), source.site, self.insertions);
        self.networks.add(source.site, source.network, self.insertions);
    }

    /// Removes an entry from the fairly shared table, and returns whether it existed.
    pub fn remove(&mut self, key: K) -> bool {
        let Some((source, age)) = self.entries.remove(&key) else { return false };
        self.by_age.remove(&(source, age));
        self.sites.subtract((), source.site);
        self.networks.subtract(source.site, source.network);
        true
    }

    /// Returns the next IPv6 /64 after the sender `source` that has table entries in the same /48,
    /// with its oldest entry. Wraps around after the last /64, so that they take turns.
    pub(super) fn next_after(&self, source: Source) -> Option<(Source, K)> {
        let first_from = |start| {
            let ((found, _), key) = self.by_age.range(start..).next()?;
            (found.site == source.site).then_some((*found, *key))
        };
        first_from((source, u64::MAX)).or_else(|| first_from((Source { network: 0, ..source }, 0)))
    }

    fn oldest_of(&self, source: Source) -> Option<K> {
        self.by_age.range((source, 0)..=(source, u64::MAX)).next().map(|(_, key)| *key)
    }

    /// Returns the site (IPv4 address, IPv6 /48 or identity) with the most entries in the fairly
    /// shared table, if it has more than twice as many as the site of `source`.
    fn larger_site(&self, source: Source) -> Option<Site> {
        let (site, count) = self.sites.largest(())?;
        outweighs(count, self.held_by(source)).then_some(site)
    }
}

/// Returns whether a sender with `larger` table entries must give way to a sender with `smaller`
/// entries. It must if it has more than twice as many. The margin keeps two large senders, such as
/// a carrier-grade NAT and a flooding host, from evicting each other's entries in turn.
const fn outweighs(larger: usize, smaller: usize) -> bool {
    larger > smaller.saturating_mul(2)
}

/// A count of the entries that each sender `M` holds in a fairly shared table, with the senders
/// ranked within each group `G`.
#[derive(Debug)]
struct Tally<G, M> {
    /// The number of entries that each sender of each group holds in the fairly shared table, and
    /// the time of its last insertion.
    counts: BTreeMap<(G, M), (usize, u64)>,
    /// The IKE senders in each group, ordered by their number of entries in the fairly shared
    /// table. Among senders with equal numbers, the sender that has been idle longest ranks
    /// highest.
    ranks: BTreeMap<(G, usize, Reverse<u64>), M>,
}

impl<G: Copy + Ord, M: Copy + Ord> Tally<G, M> {
    const fn new() -> Self {
        Self { counts: BTreeMap::new(), ranks: BTreeMap::new() }
    }

    fn count(&self, group: G, member: M) -> usize {
        self.counts.get(&(group, member)).map_or(0, |(count, _)| *count)
    }

    fn largest(&self, group: G) -> Option<(M, usize)> {
        let all = (group, 0, Reverse(u64::MAX))..=(group, usize::MAX, Reverse(0));
        self.ranks.range(all).next_back().map(|((_, count, _), member)| (*member, *count))
    }

    fn add(&mut self, group: G, member: M, time: u64) {
        let count = self.take(group, member).map_or(0, |(count, _)| count);
        self.put(group, member, (count + 1, time));
    }

    fn subtract(&mut self, group: G, member: M) {
        if let Some((count @ 2.., time)) = self.take(group, member) {
            self.put(group, member, (count - 1, time));
        }
    }

    fn take(&mut self, group: G, member: M) -> Option<(usize, u64)> {
        let (count, time) = self.counts.remove(&(group, member))?;
        self.ranks.remove(&(group, count, Reverse(time)));
        Some((count, time))
    }

    fn put(&mut self, group: G, member: M, (count, time): (usize, u64)) {
        self.counts.insert((group, member), (count, time));
        self.ranks.insert((group, count, Reverse(time)), member);
    }
}
