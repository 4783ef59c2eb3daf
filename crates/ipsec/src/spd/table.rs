//! A sharded hash table from addresses to policies.

use super::Policy;
use super::address::Address;
use super::shard::Shard;
use std::sync::Arc;

/// A sharded hash table of security policies, keyed by host or network address. A clone shares the
/// shards, and a change copies their list and one of them.
///
/// Both copies touch a reference count for each element, so the number of shards grows with the square
/// root of the number of addresses: 1,000 addresses have 64 shards, and 100,000 have 1,024.
#[derive(Clone, Debug)]
pub(super) struct Table<A: Address, T> {
    /// The copy-on-write shards. Their number is a power of two.
    shards: Arc<[Shard<A, T>]>,
    /// The number of remote hosts or networks that have security policies in this table.
    len: usize,
}

impl<A: Address, T> Table<A, T> {
    pub(super) fn new() -> Self {
        Self { shards: Arc::new([Shard::new()]), len: 0 }
    }

    #[inline(always)]
    fn position(&self, address: A) -> usize {
        address.shard() & self.shards.len().wrapping_sub(1)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the newest security policy for `address` that matches the flow.
    #[inline(always)]
    pub(super) fn lookup(&self, address: A, flow: &A::Flow) -> Option<&Policy<A, T>> {
        self.shards.get(self.position(address))?.lookup(address, flow)
    }

    /// See [`Shard::any`].
    #[inline]
    pub(super) fn any<'a>(
        &'a self,
        address: A,
        accepts: impl FnMut(&'a Policy<A, T>) -> bool,
    ) -> bool {
        self.shards.get(self.position(address)).is_some_and(|it| it.any(address, accepts))
    }

    #[inline]
    pub(super) fn prefetch(&self, address: A) {
        if let Some(shard) = self.shards.get(self.position(address)) {
            shard.prefetch(address);
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = A> {
        let shards = self.shards.iter().enumerate();
        shards.flat_map(move |(at, shard)| {
            shard.addresses().filter(move |it| self.position(*it) == at)
        })
    }
}

impl<A: Address, T: Clone> Table<A, T> {
    /// Applies `change` to the list of security policies for `address`, which is sorted newest
    /// first. Copies the table's shard first if it is shared with a published policy database.
    pub(super) fn change(&mut self, address: A, change: impl FnOnce(&mut Vec<Policy<A, T>>)) {
        if self.shards.len().pow(2) < 4 * self.len {
            // Splitting every shard at once would take too long, so each is split by its next change.
            let twice = self.shards.iter().chain(self.shards.iter());
            self.shards = twice.map(Shard::unsplit_clone).collect();
        }
        let (at, mask) = (self.position(address), self.shards.len() - 1);
        if let Some(shard) = Arc::make_mut(&mut self.shards).get_mut(at) {
            shard.split(|other| other.shard() & mask == at);
            let mut policies = shard.take(address);
            self.len -= usize::from(!policies.is_empty());
            change(&mut policies);
            self.len += usize::from(!policies.is_empty());
            shard.put(address, policies);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Selectors;
    use std::net::Ipv4Addr;

    #[test]
    fn changing_a_cloned_security_policy_table_copies_only_one_shard() {
        let policy = Policy::new(1, &Arc::new(Selectors::default()), ());
        let mut table = Table::new();
        for n in 0..5_000 {
            let network = Ipv4Addr::from_bits(0x0a00_0000 | n << 8);
            table.change(network, |policies| policies.push(policy.clone()));
        }
        let published = table.clone();
        table.change([10, 0, 7, 0].into(), Vec::clear);
        assert_eq!((table.len, published.len), (4_999, 5_000));
        let pairs = table.shards.iter().zip(published.shards.iter());
        assert_eq!(pairs.filter(|(own, other)| !own.is_shared_with(other)).count(), 1);
    }

    #[test]
    fn table_has_exactly_its_addresses_while_its_shards_double() {
        let policy = |n: u32| Policy::new(n.into(), &Arc::new(Selectors::default()), n);
        let host = |n: u32| Ipv4Addr::from_bits(0x0a00_0000 + n);
        let (mut table, mut model) = (Table::new(), std::collections::BTreeMap::new());
        for step in 0..3_000 {
            // Every third step changes or removes an earlier address.
            let (n, count) = if step % 3 == 0 { (step / 2, step % 9 / 3) } else { (step, 1) };
            let values: Vec<u32> = (0..count).map(|older| 3 * step + 2 - older).collect();
            let before = model.insert(host(n), values.clone()).unwrap_or_default();
            table.change(host(n), |policies| {
                assert_eq!(Vec::from_iter(policies.iter().map(|it| it.value)), before);
                *policies = values.into_iter().map(policy).collect();
            });
            if step % 100 == 0 {
                for (address, values) in &model {
                    let mut found = Vec::new();
                    table.any(*address, |it| {
                        found.push(it.value);
                        false
                    });
                    assert_eq!(found, *values);
                }
                let mut listed = Vec::from_iter(table.addresses());
                listed.sort_unstable();
                let expected = model.iter().filter(|it| !it.1.is_empty()).map(|it| *it.0);
                assert_eq!(listed, Vec::from_iter(expected));
            }
        }
        assert_eq!(table.shards.len(), 128);
    }
}
