//! The table of leased addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::ranges::{Ranges, address_of, number_of};
use crate::IkeSpi;

/// The leased pool addresses, and the IKE SAs that hold each of them.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    holders: BTreeMap<IpAddr, BTreeSet<IkeSpi>>,
    /// The ranges of consecutive leased pool addresses, as a map from the IP version and first
    /// address to the last address, both as integers. A search for a free address skips a range in
    /// one step.
    runs: BTreeMap<(bool, u128), u128>,
}

impl Leases {
    pub(super) fn insert(&mut self, address: IpAddr, holder: IkeSpi) {
        self.holders.entry(address).or_default().insert(holder);
        let (is_v6, number) = number_of(address);
        if self.run_around(is_v6, number).is_some() {
            return;
        }
        let below = number.checked_sub(1).and_then(|below| self.run_around(is_v6, below));
        let above = number.checked_add(1).and_then(|above| self.runs.remove(&(is_v6, above)));
        let first = below.map_or(number, |(first, _)| first);
        self.runs.insert((is_v6, first), above.unwrap_or(number));
    }

    pub(super) fn remove(&mut self, address: IpAddr, holder: IkeSpi) {
        let Some(holders) = self.holders.get_mut(&address) else { return };
        holders.remove(&holder);
        if !holders.is_empty() {
            return;
        }
        self.holders.remove(&address);
        let (is_v6, number) = number_of(address);
        let Some((first, last)) = self.run_around(is_v6, number) else { return };
        self.runs.remove(&(is_v6, first));
        self.runs.extend((first < number).then(|| ((is_v6, first), number - 1)));
        self.runs.extend((number < last).then(|| ((is_v6, number + 1), last)));
    }

    pub(super) fn holders(&self, address: IpAddr) -> impl Iterator<Item = IkeSpi> {
        self.holders.get(&address).into_iter().flatten().copied()
    }

    /// Returns the first and the last address, as integers, of the run of consecutive leased
    /// addresses that contains the address `number`.
    pub(super) fn run_around(&self, is_v6: bool, number: u128) -> Option<(u128, u128)> {
        let ((_, first), last) = self.runs.range((is_v6, 0)..=(is_v6, number)).next_back()?;
        (number <= *last).then_some((*first, *last))
    }

    /// Returns the leased pool addresses in the given ranges, in the order of the ranges.
    pub(super) fn within(&self, ranges: &Ranges) -> impl Iterator<Item = IpAddr> {
        let address = |number: &u128| address_of(ranges.is_v6, *number);
        let ends = ranges.ends.iter().map(move |(first, last)| address(first)..=address(last));
        ends.flat_map(|range| self.holders.range(range)).map(|(address, _)| *address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_consecutive_leased_addresses_join_and_split_as_leases_begin_and_end() {
        let mut leases = Leases::default();
        let address = |number| address_of(false, number);
        for (number, holder) in [(0, 1), (2, 1), (4, 1), (1, 1), (1, 2), (3, 1)] {
            leases.insert(address(number), IkeSpi(holder));
        }
        leases.remove(address(1), IkeSpi(1));
        assert_eq!(leases.run_around(false, 2), Some((0, 4)));
        assert_eq!((leases.run_around(false, 5), leases.run_around(true, 2)), (None, None));
        leases.remove(address(1), IkeSpi(2));
        let runs = [0, 1, 2].map(|number| leases.run_around(false, number));
        assert_eq!(runs, [Some((0, 0)), None, Some((2, 4))]);
        for number in [4, 0, 2, 3] {
            leases.remove(address(number), IkeSpi(1));
        }
        assert!(leases.runs.is_empty() && leases.holders.is_empty());
    }
}
