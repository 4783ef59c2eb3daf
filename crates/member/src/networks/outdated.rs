//! Finds the connections that a new owner cannot serve safely, because it has not parsed the latest
//! configuration revision yet.
//!
//! Such a member knows only the revision's text, which is stored with one `option = value` on each
//! line.

use holdfast_cluster::{Mutation, Setting, Settings, mutated};
use holdfast_ipsec::{
    AddressRange, ConnectionId, RangeWidths, RankedRange, RuleBook, TrafficSelector,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The options with which any edit of a connection may restrict its peers.
const RULES: &[&str] = &["allow =", "map_remote =", "map_local ="];
/// The options that decide which addresses a connection's traffic has on the inside.
const SELECTORS: &[&str] = &[
    "local_ts =",
    "remote_ts =",
    "pool =",
    "map_local =",
    "map_remote =",
    "source_nat =",
    "routing =",
    "site =",
    "shortest_prefix",
    "forward_to_peers =",
];
/// The options of connections and pools that list the addresses of peers.
const RANGES: &[&str] = &["remote_ts =", "map_remote =", "addresses =", "fixed ="];

/// Returns the connections that may allow less in the active revision than in revision `used`,
/// whose connections are in `book`.
pub(super) fn connections(
    used: u64,
    settings: &Settings,
    book: &RuleBook,
) -> BTreeSet<ConnectionId> {
    if used >= settings.generation() || mutated(Mutation::OutdatedRulesUsed) {
        return BTreeSet::new();
    }
    let active = settings.active();
    let later = || settings.revisions().filter(|revision| revision.generation > used);
    let mut outdated = BTreeSet::new();
    let id = |name: &str| name.strip_prefix("connection.").map(ConnectionId::of);
    let has_rules = |now: &Setting| lines(Some(now), RULES).next().is_some();
    let mut ranges = Vec::new();
    // Without all edits since its own revision, a member cannot tell which selectors have changed.
    // The first revision is usually the member's own file, so only access rules wait for it.
    if used == 0 || !later().any(|revision| revision.generation - 1 == used) {
        // The any-to-any selectors of an unknown route-based connection would match everything.
        let is_unknown = |name: &str, now: &Setting| {
            lines(Some(now), &["routing ="]).next().is_some()
                && id(name).is_some_and(|it| book.get(it).is_none())
        };
        let all = active.with_prefix("connection.");
        let all = all.filter(|(name, now)| used > 0 || has_rules(now) || is_unknown(name, now));
        return all.filter_map(|(name, _)| id(name)).collect();
    }
    // The earliest edit of an entry holds its value in revision `used`.
    let edits = later().rev().flat_map(|revision| {
        revision.undo.with_prefix("connection.").chain(revision.undo.with_prefix("pool."))
    });
    for (name, before) in edits.collect::<BTreeMap<_, _>>() {
        let Some(now) = active.get(name) else { continue };
        let differs = |options| lines(before.as_ref(), options).ne(lines(Some(now), options));
        if has_rules(now) || differs(SELECTORS) {
            outdated.extend(id(name));
        }
        if differs(RANGES) || differs(SELECTORS) {
            let pools = lines(Some(now), &["pool ="]).flat_map(quoted);
            let pools = pools.filter_map(|pool| active.get(&format!("pool.{pool}")));
            let listed = pools.chain([now]).flat_map(|it| lines(Some(it), RANGES));
            ranges.extend(listed.flat_map(quoted).filter_map(range));
        }
    }
    outdated.extend(book.wider_than(&RangeWidths::new(ranges)));
    outdated
}

fn lines<'a>(setting: Option<&'a Setting>, options: &'a [&str]) -> impl Iterator<Item = &'a str> {
    let text = setting.and_then(|it| std::str::from_utf8(it.text().as_bytes()).ok());
    let lines = text.unwrap_or_default().lines();
    lines.filter(|line| options.iter().any(|option| line.starts_with(option)))
}

fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('"').skip(1).step_by(2)
}

/// Parses an address, a prefix, a range, or the mapped prefix of a `map_remote` entry.
fn range(text: &str) -> Option<RankedRange> {
    let text = text.rsplit("->").next()?;
    let address = |text: &str| text.trim().parse::<IpAddr>().ok();
    let range = if let Some((network, length)) = text.split_once('/') {
        match (address(network)?, length.trim().parse().ok()?) {
            (IpAddr::V4(network), length) => TrafficSelector::prefix(network, length).addresses,
            (IpAddr::V6(network), length) => AddressRange::prefix_v6(network, length),
        }
    } else {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (address(first)?, address(last)?) {
            (IpAddr::V4(first), IpAddr::V4(last)) => AddressRange::V4(first, last),
            (IpAddr::V6(first), IpAddr::V6(last)) => AddressRange::V6(first, last),
            _ => return None,
        }
    };
    Some((range, range.span()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_ranges_are_found_in_the_text_of_an_unparsed_configuration() {
        let line = r#"["10.1.0.0/16", "ann", "10.0.0.0/24 -> 10.2.0.0/24", "fd00::1-fd00::9", "10.3.0.1"]"#;
        let found: Vec<_> = quoted(line).filter_map(range).map(|it| it.0.to_string()).collect();
        assert_eq!(found, ["10.1.0.0/16", "10.2.0.0/24", "fd00::1-fd00::9", "10.3.0.1"]);
    }
}
