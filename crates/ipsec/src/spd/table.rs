//! A sharded hash table from addresses to policies.

use super::Policy;
use super::address::Address;
use super::shard::Shard;

/// The number of shards in a table of security policies. With 100,000 addresses, a shard holds
/// about 100 and takes microseconds to copy.
const SHARDS: usize = 1_024;

/// A sharded hash table of security policies, keyed by host or network address. A clone shares the
/// shards, and a change copies one shard.
#[derive(Clone, Debug)]
pub(super) struct Table<A: Address, T> {
    /// The copy-on-write shards of the policy table: none until the first policy is added, and
    /// [`SHARDS`] after that.
    shards: Vec<Shard<A, T>>,
    /// The number of remote hosts or networks that have security policies in this table.
    len: usize,
}

impl<A: Address, T> Table<A, T> {
    pub(super) const fn new() -> Self {
        Self { shards: Vec::new(), len: 0 }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the newest security policy for `address` that matches the flow.
    #[inline(always)]
    pub(super) fn lookup(&self, address: A, flow: &A::Flow) -> Option<&Policy<A, T>> {
        self.shards.get(address.shard() % SHARDS)?.lookup(address, flow)
    }

    /// See [`Shard::any`].
    #[inline]
    pub(super) fn any<'a>(
        &'a self,
        address: A,
        accepts: impl FnMut(&'a Policy<A, T>) -> bool,
    ) -> bool {
        self.shards.get(address.shard() % SHARDS).is_some_and(|it| it.any(address, accepts))
    }

    #[inline]
    pub(super) fn prefetch(&self, address: A) {
        if let Some(shard) = self.shards.get(address.shard() % SHARDS) {
            shard.prefetch(address);
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = A> {
        self.shards.iter().flat_map(|shard| shard.addresses())
    }
}

impl<A: Address, T: Clone> Table<A, T> {
    /// Applies `change` to the list of security policies for `address`, which is sorted newest
    /// first. Copies the table's shard first if it is shared with a published policy database.
    pub(super) fn change(&mut self, address: A, change: impl FnOnce(&mut Vec<Policy<A, T>>)) {
        if self.shards.is_empty() {
            // All shards share one empty allocation until they are first changed.
            self.shards = std::iter::repeat_n(Shard::new(), SHARDS).collect();
        }
        if let Some(shard) = self.shards.get_mut(address.shard() % SHARDS) {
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
    use std::sync::Arc;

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
        let pairs = table.shards.iter().zip(&published.shards);
        assert_eq!(pairs.filter(|(own, other)| !own.is_shared_with(other)).count(), 1);
    }
}
