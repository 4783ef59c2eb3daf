//! The policies for one IP version.

use std::cmp::Reverse;
use std::sync::Arc;

use holdfast_packet::IpFlow;

use super::address::Address;
use super::table::Table;
use super::{Policy, add_policy, drop_policies};
use crate::{AddressRange, TrafficSelector};

/// The policies for one IP version, indexed by their remote selectors.
///
/// Policies for hosts and prefixes take one hash lookup for each prefix length in use. That is
/// typically one to three lookups, and at most one per address bit. Only policies with a range that
/// is not a prefix are searched linearly.
#[derive(Clone, Debug)]
pub(super) struct Policies<A: Address, T> {
    hosts: Table<A, T>,
    /// One table of security policies for each prefix length in use, longest first. No table is
    /// empty.
    networks: Vec<(u8, Arc<Table<A, T>>)>,
    /// The security policies with a remote address range that is not a prefix, newest first.
    ranges: Arc<Vec<Policy<A, T>>>,
}

impl<A: Address, T> Policies<A, T> {
    pub(super) fn new() -> Self {
        Self { hosts: Table::new(), networks: Vec::new(), ranges: Arc::new(Vec::new()) }
    }

    /// Returns whether a security policy could have a narrower remote address range than `than`. If
    /// all peers have networks of the same size, this avoids a lookup.
    fn may_have_narrower(&self, than: &AddressRange) -> bool {
        let longest = self.networks.first().map(|(length, _)| *length);
        !self.hosts.is_empty()
            || !self.ranges.is_empty()
            || than.prefix_length().is_none_or(|own| longest.is_some_and(|length| length > own))
    }

    /// Returns the security policy that matches `flow` and has the narrowest remote address range.
    /// Ties go to the newest policy.
    #[inline(always)]
    pub(super) fn lookup(&self, flow: &A::Flow) -> Option<&Policy<A, T>> {
        let (destination, _) = flow.destination();
        let mut found = self.hosts.lookup(destination, flow);
        if found.is_none() {
            let mut networks = self.networks.iter();
            found = networks
                .find_map(|(length, table)| table.lookup(destination.network(*length), flow));
        }
        if self.ranges.is_empty() { found } else { self.among_ranges(flow, found) }
    }

    /// Returns the best security policy for an outbound packet, like [`lookup`](Self::lookup), but
    /// only if the policy's remote address range is smaller than `than`.
    #[inline]
    pub(super) fn lookup_narrower(
        &self,
        flow: &A::Flow,
        than: &AddressRange,
    ) -> Option<&Policy<A, T>> {
        if !self.may_have_narrower(than) {
            return None;
        }
        let policy = self.lookup(flow)?;
        let span = policy.selectors.remote_span(flow.destination().0.into())?;
        (span < than.span()).then_some(policy)
    }

    /// Returns the best of the policies that `limit` accepts; see
    /// [`Spd::lookup_limited`](super::Spd::lookup_limited).
    pub(super) fn lookup_limited<'a>(
        &'a self,
        flow: &A::Flow,
        limit: impl Fn(&T) -> Option<u128>,
    ) -> Option<(&'a T, u128)> {
        let (destination, _) = flow.destination();
        let mut best: Option<(&'a Policy<A, T>, u128)> = None;
        // Returns whether `limit` accepts a policy that has a remote range of `span`.
        let mut consider = |policy: &'a Policy<A, T>, span: u128| {
            let Some(width) = limit(&policy.value).map(|limit| limit.min(span)) else {
                return false;
            };
            let rank = (width, Reverse(policy.priority));
            if best.is_none_or(|(best, width)| rank < (width, Reverse(best.priority))) {
                best = Some((policy, width));
            }
            true
        };
        let mut search = |length: u8, table: &'a Table<A, T>| {
            let span = u128::MAX.checked_shr(u128::BITS - u32::from(A::BITS - length)).unwrap_or(0);
            table.any(destination.network(length), |it| it.matches(flow) && consider(it, span));
        };
        search(A::BITS, &self.hosts);
        self.networks.iter().for_each(|(length, table)| search(*length, table));
        for policy in self.ranges.iter().filter(|policy| policy.matches(flow)) {
            if let Some(span) = policy.selectors.remote_span(destination.into()) {
                consider(policy, span);
            }
        }
        best.map(|(policy, width)| (&policy.value, width))
    }

    /// Compares `found`, the best security policy for a host or prefix, with the matching policies
    /// in `ranges`. Returns the policy with the narrowest range; ties go to the newest.
    #[cold]
    fn among_ranges<'a>(
        &'a self,
        flow: &A::Flow,
        found: Option<&'a Policy<A, T>>,
    ) -> Option<&'a Policy<A, T>> {
        let destination = flow.destination().0.into();
        let ranges = self.ranges.iter().filter(|policy| policy.matches(flow));
        let place = |policy: &&Policy<A, T>| {
            let span = policy.selectors.remote_span(destination);
            (span.unwrap_or(u128::MAX), Reverse(policy.priority))
        };
        ranges.chain(found).min_by_key(place)
    }

    /// Prefetches the entries that [`lookup`](Self::lookup) reads for a packet to `destination`.
    #[inline]
    pub(super) fn prefetch(&self, destination: A) {
        self.hosts.prefetch(destination);
        for (length, table) in &self.networks {
            table.prefetch(destination.network(*length));
        }
    }
}

impl<A: Address, T: Clone> Policies<A, T> {
    /// Indexes a security policy under its remote selectors of this IP version, if it has any.
    pub(super) fn insert(&mut self, policy: &Policy<A, T>) {
        let Some(prefixes) = prefixes(&policy.selectors.remote) else {
            return add_policy(Arc::make_mut(&mut self.ranges), policy);
        };
        for prefix in prefixes {
            self.change(prefix, |policies| add_policy(policies, policy));
        }
    }

    /// Removes the security policies stored under the traffic selectors `remote` for which
    /// `unwanted` returns true, and appends their IDs to `removed`.
    pub(super) fn remove(
        &mut self,
        remote: &[TrafficSelector],
        unwanted: &mut impl FnMut(&T) -> bool,
        removed: &mut Vec<u64>,
    ) {
        match prefixes(remote) {
            Some(prefixes) => self.remove_from(prefixes, unwanted, removed),
            None => drop_policies(Arc::make_mut(&mut self.ranges), unwanted, removed),
        }
    }

    /// Removes all security policies for which `unwanted` returns true, and appends their IDs to
    /// `removed`.
    pub(super) fn remove_everywhere(
        &mut self,
        unwanted: &mut impl FnMut(&T) -> bool,
        removed: &mut Vec<u64>,
    ) {
        let hosts = self.hosts.addresses().map(|host| (host, A::BITS));
        let networks = self
            .networks
            .iter()
            .flat_map(|(length, table)| table.addresses().map(move |network| (network, *length)));
        let prefixes = hosts.chain(networks).collect();
        self.remove_from(prefixes, unwanted, removed);
        drop_policies(Arc::make_mut(&mut self.ranges), unwanted, removed);
    }

    fn remove_from(
        &mut self,
        prefixes: Vec<(A, u8)>,
        unwanted: &mut impl FnMut(&T) -> bool,
        removed: &mut Vec<u64>,
    ) {
        for prefix in prefixes {
            self.change(prefix, |policies| drop_policies(policies, unwanted, removed));
        }
    }

    /// Applies `change` to the list of security policies for a remote IP prefix, which is sorted
    /// newest first.
    fn change(&mut self, (first, length): (A, u8), change: impl FnOnce(&mut Vec<Policy<A, T>>)) {
        if length == A::BITS {
            return self.hosts.change(first, change);
        }
        let at = self.networks.partition_point(|(other, _)| *other > length);
        if self.networks.get(at).is_none_or(|(other, _)| *other != length) {
            self.networks.insert(at, (length, Arc::new(Table::new())));
        }
        if let Some((_, table)) = self.networks.get_mut(at) {
            let table = Arc::make_mut(table);
            table.change(first, change);
            // An empty table would cost every packet an extra lookup.
            if table.is_empty() {
                self.networks.remove(at);
            }
        }
    }
}

/// Returns the first address and prefix length of each traffic selector of this IP version, or
/// `None` if any of them is not a prefix. The list may be empty.
fn prefixes<A: Address>(remote: &[TrafficSelector]) -> Option<Vec<(A, u8)>> {
    let prefixes = remote.iter().filter_map(|selector| {
        let first = A::first_of(&selector.addresses)?;
        Some(selector.addresses.prefix_length().map(|length| (first, length)))
    });
    prefixes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Selectors;
    use std::net::Ipv4Addr;

    #[test]
    fn spd_keeps_a_table_only_for_prefix_lengths_in_use() {
        let prefix = |length| TrafficSelector::prefix([10, 1, 2, 3].into(), length);
        let mut policies = Policies::<Ipv4Addr, u8>::new();
        for (priority, length) in (1..).zip([32, 24, 24, 16]) {
            let selectors = Selectors { local: Vec::new(), remote: vec![prefix(length)] };
            policies.insert(&Policy::new(priority, &selectors.into(), length));
        }
        let lengths = |policies: &Policies<_, _>| -> Vec<u8> {
            policies.networks.iter().map(|(length, _)| *length).collect()
        };
        assert_eq!(lengths(&policies), [24, 16]);
        policies.remove(&[prefix(24)], &mut |_| true, &mut Vec::new());
        assert_eq!(lengths(&policies), [16]);
        policies.remove_everywhere(&mut |_| true, &mut Vec::new());
        assert!(policies.networks.is_empty() && policies.hosts.is_empty());
    }
}
