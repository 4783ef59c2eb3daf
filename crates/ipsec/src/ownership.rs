//! Decides which connections may use an inner address.
//!
//! ```text
//!   wide      |----------------------- 10.0.0.0/8 -----------------------|
//!   partner              |--- 10.1.0.0/16 ---|
//!   pool                      |-- /24 --|
//!   owner     |   wide   |part|  pool   |part|           wide            |
//! ```
//!
//! An address belongs to the connections with the narrowest remote range that contains it. Only the
//! configured ranges count, so the answer does not depend on which tunnels are up or on what their
//! peers have negotiated.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_packet::Flow;

use crate::{AddressRange, PrefixMap, Selectors, TrafficSelector, mapped_selectors};

/// An address range, and the width (last minus first address) of the configured range that it is
/// all or a part of.
pub type RankedRange = (AddressRange, u128);

/// Returns a connection's remote ranges with the addresses that the inside network sees. A range
/// that prefix NAT splits keeps its configured width in every part. If `remote` has only parts of the
/// configured ranges, as with a pool, `written` has the widths of those ranges.
pub fn remote_ranges<'a>(
    maps: &'a [PrefixMap],
    remote: &'a [TrafficSelector],
    written: Option<&'a RangeWidths>,
) -> impl Iterator<Item = RankedRange> + 'a {
    remote.iter().flat_map(move |selector| {
        let parts = (!maps.is_empty()).then(|| mapped_selectors(maps, &[*selector]));
        let whole = parts.is_none().then_some(*selector);
        let parts = parts.into_iter().flatten().chain(whole);
        let width = written.and_then(|it| it.at(selector.addresses.first()));
        let width = width.unwrap_or(0).max(selector.addresses.span());
        parts.map(move |part| (part.addresses, width))
    })
}

/// Consecutive addresses whose narrowest ranges have the same width.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Segment {
    first: u128,
    last: u128,
    width: u128,
}

/// A map from each address to the width of the narrowest of some ranges that contains it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RangeWidths {
    v4: Box<[Segment]>,
    v6: Box<[Segment]>,
}

impl RangeWidths {
    /// Builds the map of `ranges`, which may overlap.
    pub fn new(ranges: impl IntoIterator<Item = RankedRange>) -> Self {
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for (range, width) in ranges.into_iter().filter(|(range, _)| !range.is_empty()) {
            let (first, last) = range.ends();
            let of_version = if range.first().is_ipv6() { &mut v6 } else { &mut v4 };
            of_version.push(Segment { first, last, width });
        }
        Self { v4: flatten(v4), v6: flatten(v6) }
    }

    /// Builds the map of the ranges of all connections. It is empty unless ranges of different
    /// widths overlap, because otherwise every connection owns all its addresses.
    #[must_use]
    pub fn of_nested(ranges: &[RankedRange]) -> Self {
        let all = Self::new(ranges.iter().copied());
        let nests = ranges.iter().any(|range| all.narrower_in(range).is_some());
        if nests { all } else { Self::default() }
    }

    /// Returns whether the map has no ranges.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// Returns the width of the narrowest range that contains `address`.
    #[must_use]
    #[inline]
    pub fn at(&self, address: IpAddr) -> Option<u128> {
        let (segments, address) = match address {
            IpAddr::V4(address) => (&self.v4, address.to_bits().into()),
            IpAddr::V6(address) => (&self.v6, address.to_bits()),
        };
        let segment = segments.get(segments.partition_point(|segment| segment.last < address))?;
        (segment.first <= address).then_some(segment.width)
    }

    /// Returns the first run of addresses that overlaps `range` and belongs to ranges narrower than
    /// `width`, and the width of these ranges. The run may extend beyond `range`.
    #[must_use]
    pub fn narrower_in(&self, (range, width): &RankedRange) -> Option<RankedRange> {
        let found = self.overlapping(range).find(|segment| segment.width < *width)?;
        Some(found.ranked(range.first().is_ipv6()))
    }

    /// Returns all runs of addresses whose narrowest ranges have the same width.
    pub fn runs(&self) -> impl Iterator<Item = RankedRange> {
        let v4 = self.v4.iter().map(|segment| segment.ranked(false));
        v4.chain(self.v6.iter().map(|segment| segment.ranked(true)))
    }

    /// Returns whether the ranges together contain every address of `range`.
    fn covers(&self, range: &AddressRange) -> bool {
        let (mut missing, last) = range.ends();
        for segment in self.overlapping(range) {
            if segment.first > missing || segment.last >= last {
                return segment.first <= missing;
            }
            missing = segment.last + 1;
        }
        false
    }

    pub(crate) fn overlaps(&self, range: &AddressRange) -> bool {
        self.overlapping(range).next().is_some()
    }

    fn overlapping(&self, range: &AddressRange) -> impl Iterator<Item = &Segment> + use<'_> {
        let segments = if range.first().is_ipv6() { &self.v6 } else { &self.v4 };
        let (first, last) = range.ends();
        let start = segments.partition_point(|segment| segment.last < first);
        segments.iter().skip(start).take_while(move |segment| segment.first <= last)
    }
}

impl Segment {
    fn ranked(&self, is_v6: bool) -> RankedRange {
        let range = match is_v6 {
            true => AddressRange::V6(self.first.into(), self.last.into()),
            false => AddressRange::V4((self.first as u32).into(), (self.last as u32).into()),
        };
        (range, self.width)
    }
}

/// Turns overlapping ranges into sorted, disjoint segments, each with the smallest width there.
fn flatten(mut ranges: Vec<Segment>) -> Box<[Segment]> {
    ranges.sort_unstable_by_key(|range| range.first);
    let mut ranges = ranges.into_iter().peekable();
    // The ranges that begin at or before `next`, narrowest first.
    let (mut open, mut next) = (BinaryHeap::new(), 0);
    let mut segments: Vec<Segment> = Vec::new();
    loop {
        while let Some(range) = ranges.next_if(|range| range.first <= next) {
            open.push(Reverse((range.width, range.last)));
        }
        while open.peek().is_some_and(|Reverse((_, last))| *last < next) {
            open.pop();
        }
        let following = ranges.peek().map(|range| range.first);
        let Some(&Reverse((width, last))) = open.peek() else {
            let Some(following) = following else { break };
            next = following;
            continue;
        };
        let last = following.map_or(last, |following| last.min(following - 1));
        match segments.last_mut() {
            Some(before) if before.width == width && before.last + 1 == next => before.last = last,
            _ => segments.push(Segment { first: next, last, width }),
        }
        let Some(after) = last.checked_add(1) else { break };
        next = after;
    }
    segments.into()
}

/// The configured traffic selectors of one side of a connection, arranged for a binary search.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Side {
    widths: RangeWidths,
    /// The selectors, if any of them names a protocol or ports.
    with_ports: Option<Box<[TrafficSelector]>>,
}

impl Side {
    pub(crate) fn new(
        maps: &[PrefixMap],
        selectors: &[TrafficSelector],
        written: Option<&RangeWidths>,
    ) -> Self {
        let has_ports = selectors.iter().any(|it| *it != TrafficSelector::any_of(it.addresses));
        Self {
            widths: RangeWidths::new(remote_ranges(maps, selectors, written)),
            with_ports: has_ports.then(|| mapped_selectors(maps, selectors).into()),
        }
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = RankedRange> {
        self.widths.runs()
    }

    /// See [`RuleBook::has_joined_ranges`](crate::RuleBook::has_joined_ranges).
    pub(crate) fn has_joined_ranges(&self) -> bool {
        [&self.widths.v4, &self.widths.v6].into_iter().any(|all| {
            all.iter().any(|it| it.last - it.first > it.width)
                || all.array_windows().any(|[one, next]| one.last + 1 == next.first)
        })
    }

    /// Returns the width of the narrowest range with `address`, if a selector matches.
    fn width(&self, protocol: u8, address: IpAddr, port: u16) -> Option<u128> {
        let matches =
            |all: &[TrafficSelector]| all.iter().any(|it| it.contains(protocol, address, port));
        self.widths.at(address).filter(|_| self.with_ports.as_deref().is_none_or(matches))
    }

    fn covers(&self, selector: &TrafficSelector) -> bool {
        match &self.with_ports {
            Some(all) => all.iter().any(|it| it.covers(selector)),
            None => self.widths.covers(&selector.addresses),
        }
    }
}

/// The configured traffic selectors of a connection, with the addresses that the inside network
/// sees. Connections with equal selectors share their memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConfiguredSelectors {
    pub(crate) local: Arc<Side>,
    pub(crate) remote: Arc<Side>,
}

impl ConfiguredSelectors {
    /// Returns whether all traffic of a Child SA with these mapped selectors lies within the
    /// configured selectors.
    #[must_use]
    pub fn covers(&self, selectors: &Selectors) -> bool {
        selectors.local.iter().all(|it| self.local.covers(it))
            && selectors.remote.iter().all(|it| self.remote.covers(it))
    }

    /// Returns the width of the narrowest remote range that contains `address`.
    #[must_use]
    #[inline]
    pub fn remote_width(&self, address: IpAddr) -> Option<u128> {
        self.remote.widths.at(address)
    }

    /// Returns whether any remote selector names a protocol or ports.
    #[must_use]
    pub fn has_remote_ports(&self) -> bool {
        self.remote.with_ports.is_some()
    }

    /// Returns the remote ranges as disjoint runs, each with the width of its narrowest range.
    pub fn remote_runs(&self) -> impl Iterator<Item = RankedRange> {
        self.remote.runs()
    }

    /// Returns the local networks that lie within wider remote ranges, each with the width of that
    /// remote range.
    pub(crate) fn enclosed_local_runs(&self) -> impl Iterator<Item = RankedRange> {
        self.remote.runs().flat_map(move |(remote, width)| {
            let narrower =
                self.local.widths.overlapping(&remote).filter(move |it| it.width < width);
            narrower.filter_map(move |local| {
                Some((local.ranked(remote.first().is_ipv6()).0.intersect(&remote)?, width))
            })
        })
    }

    /// Returns the width of the narrowest remote range that contains the source of a flow from a
    /// peer, if the flow matches the selectors.
    #[must_use]
    pub fn inbound_width(&self, flow: &Flow) -> Option<u128> {
        let ((source, destination), (source_port, port)) = (flow.addresses(), flow.ports());
        self.local.width(flow.protocol(), destination, port)?;
        self.remote.width(flow.protocol(), source, source_port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns a range near the end of the address space, where a careless sum would overflow.
    fn range(is_v6: bool, a: u8, b: u8) -> AddressRange {
        let (low, high) = (a.max(b), a.min(b));
        match is_v6 {
            true => {
                let address = |below| (u128::MAX - u128::from(below)).into();
                AddressRange::V6(address(low), address(high))
            }
            false => {
                let address = |below| (u32::MAX - u32::from(below)).into();
                AddressRange::V4(address(low), address(high))
            }
        }
    }

    proptest! {
        #[test]
        fn narrowest_range_of_an_address_agrees_with_a_linear_search(
            ends in prop::collection::vec((any::<bool>(), 0..24_u8, 0..24_u8), 0..8),
            (is_v6, a, b) in (any::<bool>(), 0..26_u8, 0..26_u8),
        ) {
            let ranges = ends.into_iter().map(|(is_v6, a, b)| range(is_v6, a, b));
            let ranges: Vec<RankedRange> = ranges.map(|it| (it, it.span())).collect();
            let widths = RangeWidths::new(ranges.iter().copied());
            let mut is_covered = true;
            for address in (a.min(b)..=a.max(b)).map(|it| range(is_v6, it, it).first()) {
                let around = ranges.iter().filter(|(it, _)| it.contains(address));
                let expected = around.map(|(_, width)| *width).min();
                prop_assert_eq!(widths.at(address), expected);
                is_covered &= expected.is_some();
            }
            prop_assert_eq!(widths.covers(&range(is_v6, a, b)), is_covered);
            let nests = ranges.iter().any(|(one, width)| {
                ranges.iter().any(|(other, theirs)| theirs < width && one.intersect(other).is_some())
            });
            prop_assert_eq!(RangeWidths::of_nested(&ranges).is_empty(), !nests);
        }
    }

    #[test]
    fn partly_mapped_range_keeps_its_configured_width() {
        let network = |second, length| TrafficSelector::prefix([10, second, 0, 0].into(), length);
        let map = PrefixMap { peer: network(1, 24).addresses, mapped: network(201, 24).addresses };
        let widths = RangeWidths::new(remote_ranges(&[map], &[network(1, 16)], None));
        let found = [[10, 1, 0, 7], [10, 201, 0, 7], [10, 1, 9, 7]].map(|it| widths.at(it.into()));
        assert_eq!(found, [None, Some(0xffff), Some(0xffff)]);
    }
}
