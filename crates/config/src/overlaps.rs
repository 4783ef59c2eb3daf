//! Finds address ranges of different owners that overlap, by sorting them instead of comparing
//! every pair.

use holdfast_ipsec::AddressRange;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// An IP address range, and the index of the connection or pool that has it.
pub(super) type Owned = (AddressRange, usize);

/// For each connection or pool with an overlap, one of its address ranges and the foreign range
/// that overlaps it.
pub(super) type Overlaps = BTreeMap<usize, (AddressRange, Owned)>;

/// Finds the IP address ranges that lie within a strictly wider range of another connection or
/// pool.
pub(super) fn nested(ranges: Vec<Owned>) -> Overlaps {
    sweep(ranges, |a, b| a.0 == b.0, |earlier, range| earlier.covers(range))
}

/// Finds the IP address ranges that share addresses with a range of another connection or pool.
/// Each overlap is reported for one of the two.
pub(super) fn overlapping(ranges: Vec<Owned>) -> Overlaps {
    sweep(ranges, |_, _| false, |earlier, range| earlier.intersect(range).is_some())
}

/// An index for finding overlaps: IP address ranges sorted by their first addresses. Each position
/// also stores the ranges up to there that have the highest last addresses.
pub(super) struct Index(Vec<(IpAddr, Vec<Owned>)>);

impl Index {
    pub(super) fn new(mut ranges: Vec<Owned>) -> Self {
        ranges.sort_by_key(|(range, _)| range.first());
        let mut furthest = Vec::new();
        let entry = |entry: Owned| {
            keep_furthest(&mut furthest, entry);
            (entry.0.first(), furthest.clone())
        };
        Self(ranges.into_iter().map(entry).collect())
    }

    /// Returns the part of an address range that another connection or pool has too, and the index
    /// of that connection or pool.
    pub(super) fn shared(&self, (range, owner): Owned) -> Option<Owned> {
        let before =
            self.0.partition_point(|(first, _)| *first < range.first() || range.contains(*first));
        let (_, furthest) = self.0.get(before.checked_sub(1)?)?;
        let (other_range, other) = furthest.iter().find(|(_, other)| *other != owner)?;
        Some((range.intersect(other_range)?, *other))
    }
}

fn end(range: &AddressRange) -> (bool, u128) {
    (range.first().is_ipv6(), range.ends().1)
}

/// Adds an IP address range, and keeps the two ranges of different connections or pools that end at
/// the highest addresses.
fn keep_furthest(furthest: &mut Vec<Owned>, entry: Owned) {
    furthest.push(entry);
    furthest.sort_by_key(|(range, _)| Reverse(end(range)));
    furthest.dedup_by_key(|(_, owner)| *owner);
    furthest.truncate(2);
}

/// Finds overlapping IP address ranges by visiting them in the order of their first addresses. Each
/// is compared with the earlier range of another connection or pool that has the highest last
/// address. Ranges for which `are_peers` is true are not compared with each other.
fn sweep(
    mut ranges: Vec<Owned>,
    are_peers: fn(&Owned, &Owned) -> bool,
    meets: fn(&AddressRange, &AddressRange) -> bool,
) -> Overlaps {
    ranges.sort_by_cached_key(|(range, owner)| (range.first(), Reverse(end(range)), *owner));
    let mut meetings = Overlaps::new();
    // The two ranges with different owners that reach furthest, of which at least one is not the
    // current owner's.
    let mut furthest: Vec<Owned> = Vec::new();
    for group in ranges.chunk_by(are_peers) {
        for (range, owner) in group {
            let other = furthest.iter().find(|(_, other)| other != owner);
            if let Some(other) = other.filter(|(earlier, _)| meets(earlier, range)) {
                meetings.entry(*owner).or_insert((*range, *other));
            }
        }
        for entry in group {
            keep_furthest(&mut furthest, *entry);
        }
    }
    meetings
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    #[test]
    fn address_range_overlap_search_agrees_with_comparing_every_pair() {
        let v4 = |(a, b)| AddressRange::V4(Ipv4Addr::from_bits(a), Ipv4Addr::from_bits(b));
        let mut shapes = [(0, 0), (0, 1), (0, 2), (1, 1), (1, 2), (2, 2)].map(v4).to_vec();
        shapes.push(AddressRange::V6(Ipv6Addr::UNSPECIFIED, Ipv6Addr::LOCALHOST));
        for number in 0..shapes.len().pow(4) {
            let shape = |digit| shapes[number / shapes.len().pow(digit) % shapes.len()];
            let ranges = vec![(shape(0), 0), (shape(1), 0), (shape(2), 1), (shape(3), 2)];
            let pairs = ranges.iter().flat_map(|a| ranges.iter().map(move |b| (a, b)));
            let mut pairs = pairs.filter(|(a, b)| a.1 != b.1);
            let inner = pairs.clone().filter(|(a, b)| b.0.covers(&a.0) && a.0 != b.0);
            let mut inner: Vec<usize> = inner.map(|(a, _)| a.1).collect();
            inner.dedup();
            assert_eq!(Vec::from_iter(nested(ranges.clone()).into_keys()), inner, "{ranges:?}");
            let index = Index::new(ranges.clone());
            for own in &ranges {
                let meets = pairs.clone().any(|(a, b)| a == own && a.0.intersect(&b.0).is_some());
                assert_eq!(index.shared(*own).is_some(), meets, "{ranges:?}");
            }
            let overlap = pairs.any(|(a, b)| a.0.intersect(&b.0).is_some());
            assert_eq!(!overlapping(ranges.clone()).is_empty(), overlap, "{ranges:?}");
        }
    }
}
