//! A bounded queue in which sources take turns, so that a long backlog delays only its own source.

use std::collections::{BTreeMap, BTreeSet};

use super::{FairTable, Site, Source};

/// A fair queue with at most one item for each key. Sites (IPv4 addresses or IPv6 /48s) get equal
/// shares of the total cost (self-clocked fair queueing), the /64 networks of a site take turns,
/// and the items of a network leave in order.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    table: FairTable<K>,
    /// The fair queue's items by key, each with its estimated processing cost.
    items: BTreeMap<K, (T, u32)>,
    /// The fair-queueing state of each site (IPv4 address or IPv6 /48) with queued items: the
    /// virtual time at which it is served next, and its /64 network that was served last.
    sites: BTreeMap<Site, (u64, u64)>,
    turns: BTreeSet<(u64, Site)>,
    virtual_time: u64,
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    /// Creates an empty queue for `capacity` items, which serves their senders fairly.
    #[must_use]
    pub const fn new(capacity: usize) -> Self {
        Self {
            table: FairTable::new(capacity),
            items: BTreeMap::new(),
            sites: BTreeMap::new(),
            turns: BTreeSet::new(),
            virtual_time: 0,
        }
    }

    /// Returns whether the fair queue holds no item from any sender.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an item to the fair queue, replacing any item with the same key. If there is no room,
    /// drops one item and returns its key: the oldest item of the sender with the most items, or
    /// the new item if its own sender has too many.
    pub fn push(&mut self, key: K, source: Source, cost: u32, item: T) -> Option<K> {
        self.remove(key);
        if !self.table.admits(source) {
            return Some(key);
        }
        let victim = if self.table.is_full() { self.table.victim_for(source) } else { None };
        if let Some(victim) = victim {
            self.remove(victim);
        }
        self.table.force(key, source);
        self.items.insert(key, (item, cost));
        if !self.sites.contains_key(&source.site) {
            self.schedule(source, self.virtual_time + u64::from(cost));
        }
        victim
    }

    /// Removes the item that has this key from the fair queue, if there is one.
    pub fn remove(&mut self, key: K) -> Option<T> {
        let source = self.table.source_of(key)?;
        self.table.remove(key);
        if self.table.held_by(source) == 0
            && let Some((turn, _)) = self.sites.remove(&source.site)
        {
            self.turns.remove(&(turn, source.site));
        }
        self.items.remove(&key).map(|(item, _)| item)
    }

    /// Removes and returns the fair queue's next item, taking turns among the senders of the items.
    pub fn pop(&mut self) -> Option<(K, T)> {
        self.pop_if(|_| true).map(|(key, _, item)| (key, item))
    }

    /// Removes and returns the fair queue's next item among those whose sender is accepted by
    /// `may_start`.
    pub fn pop_if(&mut self, may_start: impl Fn(Source) -> bool) -> Option<(K, Source, T)> {
        let (turn, source, key) = self.turns.iter().find_map(|(turn, site)| {
            let (_, network) = *self.sites.get(site)?;
            let first = self.table.next_after(Source { site: *site, network })?;
            let next = |(source, _): &(Source, K)| {
                self.table.next_after(*source).filter(|next| *next != first)
            };
            let mut networks = std::iter::successors(Some(first), next);
            networks.find(|(source, _)| may_start(*source)).map(|(it, key)| (*turn, it, key))
        })?;
        let (_, cost) = *self.items.get(&key)?;
        self.virtual_time = self.virtual_time.max(turn);
        self.schedule(source, self.virtual_time + u64::from(cost));
        self.remove(key).map(|item| (key, source, item))
    }

    fn schedule(&mut self, source: Source, turn: u64) {
        if let Some((previous, _)) = self.sites.insert(source.site, (turn, source.network)) {
            self.turns.remove(&(previous, source.site));
        }
        self.turns.insert((turn, source.site));
    }
}
