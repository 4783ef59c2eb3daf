//! Checks the remote networks of different connections against each other.

use super::overlaps::nested;
use super::read::Problems;
use crate::Check;
use holdfast_api::quoted;
use holdfast_ipsec::{AddressRange, RangeWidths, RankedRange};
use holdfast_member::Connection;
use std::collections::{BTreeMap, BTreeSet};

/// The number of earlier connections with the same remote network and metric whose `local_ts` is
/// compared with a connection's, so that thousands of such connections take linear time.
const RIVALS_MAX: usize = 16;

/// Reports connections that lose addresses to other connections or compete with them.
pub(super) fn check(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    let ranges = connections.iter().enumerate();
    let ranges: Vec<(RankedRange, usize)> =
        ranges.flat_map(|(index, it)| it.remote_ranges().map(move |own| (own, index))).collect();
    for ((narrow, wide), (part, whole)) in nested_networks(connections, &ranges) {
        let found = (connections.get(narrow), connections.get(wide), places.get(narrow));
        let (Some(narrow), Some(wide), Some(offset)) = found else { continue };
        // Overlapping pools have a warning of their own.
        if narrow.pool.is_some() && wide.pool.is_some() {
            continue;
        }
        // With BGP, `remote_ts` is a filter, which usually surrounds other networks.
        if wide.bgp().is_some() && !narrow.shares_site_with(wide) {
            continue;
        }
        let (name, other) = (&narrow.name, &wide.name);
        let relation = if whole.covers(&part) { "lies within" } else { "overlaps" };
        let what = format!(
            "the network {part} of connection {} {relation} {whole} of connection {}, so peers of \
             {} cannot use addresses in the smaller network, even while {} has no tunnel",
            quoted(&name),
            quoted(&other),
            quoted(&other),
            quoted(&name)
        );
        let is_contested = is_partner(narrow)
            && is_partner(wide)
            && !narrow.shares_site_with(wide)
            && !whole.first().is_unspecified();
        let code = if is_contested { Check::NetworkContested } else { Check::NetworkNested };
        problems.warn(
            code,
            *offset,
            what,
            "if that is not intended, correct remote_ts or the pool",
        );
    }
    equal_networks(connections, &ranges, places, problems);
    if connections.iter().any(|it| it.is_route_based()) {
        equal_routes(connections, &ranges, places, problems);
    }
}

/// Returns whether a connection's remote networks belong to a site, and are not a range from which
/// devices take their addresses.
fn is_partner(connection: &Connection) -> bool {
    connection.pool.is_none() && !connection.transport && !connection.is_for_devices()
}

/// Refuses a route-based connection's network in another site. Neither site would own the addresses,
/// so each could take the other's traffic.
fn equal_routes(
    connections: &[Connection],
    ranges: &[(RankedRange, usize)],
    places: &[usize],
    problems: &Problems<'_>,
) {
    // A mapping splits a network, so ranges of the same width can overlap without being equal.
    let mut ranges = ranges.to_vec();
    ranges.sort_unstable();
    let (mut furthest, mut reported) = (BTreeMap::new(), BTreeSet::new());
    for ((network, width), index) in ranges {
        let Some((own, offset)) = connections.get(index).zip(places.get(index)) else { continue };
        let entry = furthest.entry((network.first().is_ipv6(), width)).or_insert((network, own));
        let (earlier, other) = *entry;
        if network.ends().1 > earlier.ends().1 {
            *entry = (network, own);
        }
        if let Some(network) = network.intersect(&earlier)
            && (own.is_route_based() || other.is_route_based())
            && own.name != other.name
            && !own.shares_site_with(other)
            && reported.insert(BTreeSet::from([&own.name, &other.name]))
        {
            let what = format!(
                "connections {} and {} have the same remote network {network}, but not the same site",
                quoted(&other.name),
                quoted(&own.name)
            );
            let remedy = "if both lead to the same partner, set routing and the same site in both; otherwise \
                          give each its own remote_ts or a map_remote";
            problems.add(*offset, what, remedy);
        }
    }
}

/// Returns pairs of a narrower and a wider connection, with their overlapping ranges. Every
/// connection that loses addresses is in at least one pair.
fn nested_networks(
    connections: &[Connection],
    ranges: &[(RankedRange, usize)],
) -> BTreeMap<(usize, usize), (AddressRange, AddressRange)> {
    let mut pairs = BTreeMap::new();
    let narrowest = RangeWidths::of_nested(&ranges.iter().map(|it| it.0).collect::<Vec<_>>());
    if narrowest.is_empty() {
        return pairs;
    }
    let own: Vec<_> = connections.iter().map(|it| RangeWidths::new(it.remote_ranges())).collect();
    let width = |index: usize, address| own.get(index)?.at(address);
    let unranked = ranges.iter().map(|((range, _), index)| (*range, *index)).collect();
    for (narrow, (part, (whole, wide))) in nested(unranked) {
        if width(narrow, part.first()) < width(wide, part.first()) {
            pairs.insert((narrow, wide), (part, whole));
        }
    }
    let named: BTreeSet<usize> = pairs.keys().map(|(_, wide)| *wide).collect();
    let by_width: BTreeMap<_, _> =
        ranges.iter().map(|it @ ((range, width), _)| ((*width, range.first()), *it)).collect();
    for (wide, widths) in own.iter().enumerate().filter(|(index, _)| !named.contains(index)) {
        let loss = widths.runs().find_map(|run @ (whole, _)| {
            let (lost, width) = narrowest.narrower_in(&run)?;
            let address = lost.first().max(whole.first());
            let mut before = by_width.range(..=(width, address)).map(|(_, owner)| owner);
            let ((part, _), narrow) = before.rfind(|((part, _), _)| part.contains(address))?;
            Some(((*narrow, wide), (*part, whole)))
        });
        pairs.extend(loss);
    }
    pairs
}

/// Warns of connections with the same remote network and metric, of which only the newest Child SA
/// gets traffic. Pool addresses, single addresses and the hosts of transport mode are each held by
/// one peer, so they are safe.
fn equal_networks(
    connections: &[Connection],
    ranges: &[(RankedRange, usize)],
    places: &[usize],
    problems: &Problems<'_>,
) {
    let mut earlier: BTreeMap<(RankedRange, u8), Vec<&Connection>> = BTreeMap::new();
    let mut reported = BTreeSet::new();
    for (ranked @ (network, _), index) in ranges {
        let Some((own, offset)) = connections.get(*index).zip(places.get(*index)) else { continue };
        if own.pool.is_some() || own.transport || own.is_route_based() || network.span() == 0 {
            continue;
        }
        let rivals = earlier.entry((*ranked, own.metric)).or_default();
        let shares_local = |other: &&&Connection| {
            let (ours, theirs) = (own.inside_ts(), other.inside_ts());
            let local = ours.iter().filter(|it| it.is_v6() == network.first().is_ipv6());
            let mut local = local.flat_map(|a| theirs.iter().filter_map(|b| a.intersect(b)));
            other.name != own.name && local.next().is_some()
        };
        if !reported.contains(index)
            && let Some(other) = rivals.iter().rev().take(RIVALS_MAX).find(shares_local)
        {
            reported.insert(*index);
            let what = format!(
                "connections {} and {} have the same remote network {network} and the same metric, so peers \
                 that request the whole network take each other's traffic",
                quoted(&other.name),
                quoted(&own.name)
            );
            let remedy = "give each site its own remote_ts or a map_remote, or give a backup tunnel a higher \
                          metric; peers that each request their own address are not affected";
            problems.warn(Check::NetworkContested, *offset, what, remedy);
        }
        rivals.push(own);
    }
}
