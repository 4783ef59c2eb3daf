//! The outbound half of the security policy database (RFC 4301 section 4.4.1).
//!
//! The database is published to the workers as a snapshot, and each snapshot differs from the last
//! in only a few policies. Snapshots therefore share their data: the cost of a clone is
//! proportional to the number of shards, and a change copies one shard.

mod address;
mod policies;
mod shard;
mod table;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use holdfast_packet::{Flow, FlowKey, FlowKeyV6};

use crate::{AddressRange, Selectors};
use address::Address;
use policies::Policies;

/// An ordered set of outbound policies. Each policy has a value of type `T` that identifies the SA
/// for its traffic.
///
/// Among the policies that match a packet, the one with the narrowest remote range wins, so a peer
/// with a whole network gets the addresses that no narrower policy claims. Ties go to the newest
/// policy, so traffic moves to the new SA after a rekey.
///
/// Policies for remote hosts and prefixes are found by hash lookup, regardless of their number.
/// Policies for other address ranges are searched linearly. Clones share unchanged data.
#[derive(Clone, Debug)]
pub struct Spd<T> {
    v4: Policies<Ipv4Addr, T>,
    v6: Policies<Ipv6Addr, T>,
    len: usize,
    newest: u64,
}

/// An IPsec security policy for the traffic of one IP version.
#[derive(Clone, Debug)]
struct Policy<A: Address, T> {
    /// The policy's position in the order of all policies, which is also its unique ID. Higher is
    /// newer.
    priority: u64,
    /// The security policy's traffic selectors in the form for fast matching, if they have one.
    /// Otherwise `selectors` is searched.
    pair: Option<A::Pair>,
    selectors: Arc<Selectors>,
    value: T,
}

impl<A: Address, T> Policy<A, T> {
    fn new(priority: u64, selectors: &Arc<Selectors>, value: T) -> Self {
        let selectors = Arc::clone(selectors);
        Self { priority, pair: A::pair_of(&selectors), selectors, value }
    }

    /// Returns whether an outbound packet matches the policy.
    #[inline]
    fn matches(&self, flow: &A::Flow) -> bool {
        match &self.pair {
            Some(pair) => A::matches(pair, flow),
            None => self.selectors.matches_outbound(flow),
        }
    }
}

impl<T> Spd<T> {
    /// Creates an empty security policy database, with which all packets are dropped.
    #[must_use]
    pub fn new() -> Self {
        Self { v4: Policies::new(), v6: Policies::new(), len: 0, newest: 0 }
    }

    /// Returns the value of the best security policy for an outbound IPv4 packet, or `None` if no
    /// policy matches.
    #[must_use]
    #[inline(always)]
    pub fn lookup(&self, flow: &FlowKey) -> Option<&T> {
        self.v4.lookup(flow).map(|policy| &policy.value)
    }

    /// Returns the value of the best security policy for an outbound IPv6 packet, or `None` if no
    /// policy matches.
    #[must_use]
    #[inline(always)]
    pub fn lookup_v6(&self, flow: &FlowKeyV6) -> Option<&T> {
        self.v6.lookup(flow).map(|policy| &policy.value)
    }

    /// Returns the value of the best security policy for an outbound IPv4 packet, like
    /// [`lookup`](Self::lookup), but only if the policy's remote address range is smaller than
    /// `addresses`.
    #[must_use]
    pub fn lookup_narrower(&self, flow: &FlowKey, addresses: &AddressRange) -> Option<&T> {
        self.v4.lookup_narrower(flow, addresses).map(|policy| &policy.value)
    }

    /// Returns the value of the best security policy for an outbound IPv6 packet, like
    /// [`lookup_v6`](Self::lookup_v6), but only if the policy's remote address range is smaller
    /// than `addresses`.
    #[must_use]
    pub fn lookup_narrower_v6(&self, flow: &FlowKeyV6, addresses: &AddressRange) -> Option<&T> {
        self.v6.lookup_narrower(flow, addresses).map(|policy| &policy.value)
    }

    /// Returns the value and the width of the best security policy for an outbound packet, among
    /// those for which `limit` returns a width. A policy ranks by the span of its remote range, or
    /// by that limit if it is smaller.
    #[must_use]
    pub fn lookup_limited(
        &self,
        flow: &Flow,
        limit: impl Fn(&T) -> Option<u128>,
    ) -> Option<(&T, u128)> {
        match flow {
            Flow::V4(flow) => self.v4.lookup_limited(flow, limit),
            Flow::V6(flow) => self.v6.lookup_limited(flow, limit),
        }
    }

    /// Prefetches the entries that [`lookup`](Self::lookup) reads for a packet to `host`, so that
    /// the cache misses of several packets overlap.
    #[inline]
    pub fn prefetch(&self, host: Ipv4Addr) {
        self.v4.prefetch(host);
    }

    /// Prefetches the entries that [`lookup_v6`](Self::lookup_v6) reads for a packet to `host`, so
    /// that the cache misses of several packets overlap.
    #[inline]
    pub fn prefetch_v6(&self, host: Ipv6Addr) {
        self.v6.prefetch(host);
    }

    /// Returns the number of policies in the SPD.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the SPD has no policies.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl<T: Clone> Spd<T> {
    /// Adds a security policy to the SPD as the newest one.
    pub fn insert(&mut self, selectors: impl Into<Arc<Selectors>>, value: T) {
        self.insert_with_priority(self.newest.saturating_add(1), selectors, value);
    }

    /// Adds a security policy at position `priority` in the order of all policies. `priority` must
    /// be unique; higher is newer.
    pub fn insert_with_priority(
        &mut self,
        priority: u64,
        selectors: impl Into<Arc<Selectors>>,
        value: T,
    ) {
        let selectors = selectors.into();
        self.newest = self.newest.max(priority);
        self.len = self.len.saturating_add(1);
        self.v4.insert(&Policy::new(priority, &selectors, value.clone()));
        self.v6.insert(&Policy::new(priority, &selectors, value));
    }

    /// Removes the policies for which `unwanted` returns true. Only examines the policies stored
    /// under the remote addresses of `selectors`.
    pub fn remove(&mut self, selectors: &Selectors, mut unwanted: impl FnMut(&T) -> bool) {
        let mut removed = Vec::new();
        self.v4.remove(&selectors.remote, &mut unwanted, &mut removed);
        self.v6.remove(&selectors.remote, &mut unwanted, &mut removed);
        self.subtract_removed(removed);
    }

    /// Keeps only the security policies for which `wanted` returns true. Examines every policy.
    pub fn retain(&mut self, mut wanted: impl FnMut(&T) -> bool) {
        let mut unwanted = |value: &T| !wanted(value);
        let mut removed = Vec::new();
        self.v4.remove_everywhere(&mut unwanted, &mut removed);
        self.v6.remove_everywhere(&mut unwanted, &mut removed);
        self.subtract_removed(removed);
    }

    /// Updates the SPD's policy count after a removal. `removed` can list a policy several times,
    /// once for each remote selector.
    fn subtract_removed(&mut self, mut removed: Vec<u64>) {
        removed.sort_unstable();
        removed.dedup();
        self.len = self.len.saturating_sub(removed.len());
    }
}

/// Inserts a security policy into a list sorted newest first, unless the list already contains it.
fn add_policy<A: Address, T: Clone>(policies: &mut Vec<Policy<A, T>>, policy: &Policy<A, T>) {
    let at = policies.partition_point(|other| other.priority > policy.priority);
    if policies.get(at).is_none_or(|other| other.priority != policy.priority) {
        policies.insert(at, policy.clone());
    }
}

fn drop_policies<A: Address, T>(
    policies: &mut Vec<Policy<A, T>>,
    unwanted: &mut impl FnMut(&T) -> bool,
    removed: &mut Vec<u64>,
) {
    policies.retain(|policy| {
        let drops = unwanted(&policy.value);
        if drops {
            removed.push(policy.priority);
        }
        !drops
    });
}

impl<T> Default for Spd<T> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests;
