//! One shard of the policy hash table.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::Policy;
use super::address::Address;

/// A hash table from addresses to policies, with open addressing and linear probing. It is at most
/// half full. Each slot holds the newest policy for its address, which matches nearly every packet.
///
/// A clone shares the data until either copy changes. The `Arc`s are inside the shard rather than
/// around it, so that a table can compute the address of a slot without an extra cache miss.
#[derive(Clone, Debug)]
pub(super) struct Shard<A: Address, T> {
    /// The slots of one SPD shard's hash table. Their number is zero or a power of two.
    slots: Arc<[Option<Entry<A, T>>]>,
    len: u32,
    /// Whether the shard may still have addresses that now belong to other shards. No lookup finds them.
    is_unsplit: bool,
    /// The older security policies of remote addresses that have several, newest first. Allocated
    /// on first use.
    older: Option<Arc<Older<A, T>>>,
}

type Older<A, T> = BTreeMap<A, Vec<Policy<A, T>>>;

/// An SPD hash table entry: a remote address with its newest policy. It takes one cache line for
/// IPv4 and two for IPv6, provided that `T` is at most eight bytes.
#[derive(Clone, Debug)]
#[repr(align(64))]
struct Entry<A: Address, T> {
    address: A,
    has_older: bool,
    newest: Policy<A, T>,
}

const _: () = assert!(size_of::<Option<Entry<Ipv4Addr, u64>>>() == 64);
const _: () = assert!(size_of::<Option<Entry<Ipv6Addr, u64>>>() == 128);

impl<A: Address, T> Shard<A, T> {
    pub(super) fn new() -> Self {
        Self { slots: Arc::new([]), len: 0, is_unsplit: false, older: None }
    }

    /// Returns the newest security policy for the remote address `address` that matches the flow.
    #[inline(always)]
    pub(super) fn lookup(&self, address: A, flow: &A::Flow) -> Option<&Policy<A, T>> {
        let entry = self.slots.get(self.find(address).ok()?)?.as_ref()?;
        if entry.newest.matches(flow) {
            return Some(&entry.newest);
        }
        if !entry.has_older {
            return None;
        }
        self.older.as_ref()?.get(&address)?.iter().find(|policy| policy.matches(flow))
    }

    /// Offers the security policies for the remote address `address`, newest first, until one is
    /// accepted. Returns whether one was.
    #[inline]
    pub(super) fn any<'a>(
        &'a self,
        address: A,
        mut accepts: impl FnMut(&'a Policy<A, T>) -> bool,
    ) -> bool {
        let Some(Some(entry)) = self.find(address).ok().and_then(|at| self.slots.get(at)) else {
            return false;
        };
        let older = || self.older.as_ref().filter(|_| entry.has_older)?.get(&address);
        accepts(&entry.newest) || older().is_some_and(|older| older.iter().any(accepts))
    }

    #[inline]
    pub(super) fn prefetch(&self, address: A) {
        if let Some(slot) = self.slots.get(self.home(address)) {
            holdfast_crypto::prefetch(slot, size_of::<Option<Entry<A, T>>>() / 64);
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = A> {
        self.slots.iter().flatten().map(|entry| entry.address)
    }

    #[cfg(test)]
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.slots, &other.slots)
    }

    /// Returns `Ok` with the SPD hash table slot of `address`, or `Err` with the free slot where it
    /// would be inserted. The index is out of bounds if there are no slots.
    #[inline]
    fn find(&self, address: A) -> Result<usize, usize> {
        let mask = self.slots.len().wrapping_sub(1);
        let mut at = self.home(address);
        loop {
            match self.slots.get(at) {
                Some(Some(entry)) if entry.address == address => return Ok(at),
                Some(Some(_)) => at = at.wrapping_add(1) & mask,
                _ => return Err(at),
            }
        }
    }

    #[inline]
    fn home(&self, address: A) -> usize {
        address.home() & self.slots.len().wrapping_sub(1)
    }
}

impl<A: Address, T: Clone> Shard<A, T> {
    /// Returns a clone that is to keep only some of the addresses; see [`Self::split`].
    pub(super) fn unsplit_clone(&self) -> Self {
        Self { is_unsplit: true, ..self.clone() }
    }

    /// Drops the addresses that are not the shard's own, if it may have any.
    pub(super) fn split(&mut self, is_own: impl Fn(A) -> bool) {
        if self.is_unsplit {
            let mut whole = std::mem::replace(self, Self::new());
            let own: Vec<A> = whole.addresses().filter(|address| is_own(*address)).collect();
            own.into_iter().for_each(|address| self.put(address, whole.take(address)));
        }
    }

    /// Removes and returns all security policies for the remote address `address`, newest first.
    pub(super) fn take(&mut self, address: A) -> Vec<Policy<A, T>> {
        let Some(entry) = self.remove(address) else { return Vec::new() };
        let mut policies = vec![entry.newest];
        if let Some(older) = self.older.as_mut().filter(|_| entry.has_older) {
            policies.extend(Arc::make_mut(older).remove(&address).unwrap_or_default());
        }
        policies
    }

    /// Stores security policies, sorted newest first, for a remote address that currently has none.
    pub(super) fn put(&mut self, address: A, policies: Vec<Policy<A, T>>) {
        let mut policies = policies.into_iter();
        let Some(newest) = policies.next() else { return };
        let older: Vec<Policy<A, T>> = policies.collect();
        let has_older = !older.is_empty();
        if has_older {
            Arc::make_mut(self.older.get_or_insert_default()).insert(address, older);
        }
        if self.len as usize >= self.slots.len() / 2 {
            self.grow();
        }
        self.place(Entry { address, has_older, newest });
    }

    fn grow(&mut self) {
        let size = (self.slots.len() * 2).max(4);
        let old = std::mem::replace(&mut self.slots, (0..size).map(|_| None).collect());
        self.len = 0;
        old.iter().flatten().for_each(|entry| self.place(entry.clone()));
    }

    /// Inserts an entry into the SPD shard. There must be a free slot, and the address must not be
    /// present.
    fn place(&mut self, entry: Entry<A, T>) {
        if let Err(at) = self.find(entry.address)
            && let Some(slot) = Arc::make_mut(&mut self.slots).get_mut(at)
        {
            *slot = Some(entry);
            self.len += 1;
        }
    }

    /// Removes an entry from the SPD shard and shifts later entries back, so that no tombstones are
    /// needed.
    fn remove(&mut self, address: A) -> Option<Entry<A, T>> {
        let mut gap = self.find(address).ok()?;
        let removed = Arc::make_mut(&mut self.slots).get_mut(gap)?.take()?;
        self.len -= 1;
        let mask = self.slots.len().wrapping_sub(1);
        let mut at = gap.wrapping_add(1) & mask;
        while let Some(Some(entry)) = self.slots.get(at) {
            let home = self.home(entry.address);
            // An entry may move back into the gap unless its home slot lies after the gap.
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(gap) & mask {
                Arc::make_mut(&mut self.slots).swap(gap, at);
                gap = at;
            }
            at = at.wrapping_add(1) & mask;
        }
        Some(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Selectors, TrafficSelector};
    use holdfast_packet::FlowKey;
    use proptest::prelude::*;

    fn policy(address: Ipv4Addr, priority: u64) -> Policy<Ipv4Addr, u64> {
        let selectors = Selectors {
            local: vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)],
            remote: vec![TrafficSelector::host(address)],
        };
        Policy::new(priority, &Arc::new(selectors), priority)
    }

    fn flow(dst: Ipv4Addr) -> FlowKey {
        FlowKey { src: Ipv4Addr::LOCALHOST, dst, protocol: 17, src_port: 1, dst_port: 2 }
    }

    proptest! {
        #[test]
        fn spd_shard_behaves_like_a_map(ops in prop::collection::vec((0u32..40, 0usize..3), 0..200)) {
            let mut shard = Shard::new();
            let mut model: BTreeMap<Ipv4Addr, Vec<u64>> = BTreeMap::new();
            for (priority, (n, count)) in (1..).zip(ops) {
                let address = Ipv4Addr::from_bits(0x0a00_0000 | n << 8 | 5);
                let taken: Vec<u64> = shard.take(address).iter().map(|policy| policy.priority).collect();
                prop_assert_eq!(taken, model.remove(&address).unwrap_or_default());
                let ages: Vec<u64> = (0..count as u64).map(|older| priority * 10 - older).collect();
                shard.put(address, ages.iter().map(|priority| policy(address, *priority)).collect());
                if count > 0 { model.insert(address, ages); }
                prop_assert_eq!(shard.addresses().count(), model.len());
            }
            for n in 0..40 {
                let address = Ipv4Addr::from_bits(0x0a00_0000 | n << 8 | 5);
                let found = shard.lookup(address, &flow(address)).map(|policy| policy.value);
                prop_assert_eq!(found, model.get(&address).and_then(|ages| ages.first().copied()));
            }
        }
    }
}
