//! Parses and checks `map_remote`, which gives a peer's network other addresses on the inside.

use super::collisions::is_catch_all;
use super::overlaps::{Index, overlapping};
use super::prefix::addresses;
use super::read::{Problems, Section, list, text};
use holdfast_api::quoted;
use holdfast_ipsec::{AddressRange, PrefixMap};
use holdfast_member::Connection;
use holdfast_options::daemon::connection as options;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of entries in `map_remote` or `map_local` of one connection. They are
/// searched for each packet.
pub(super) const MAPS_MAX: usize = 64;

/// Parses a connection's one-to-one NAT prefix mappings (`map_remote`). The result is sorted, so
/// that the order in the file has no meaning.
pub(super) fn read(s: &Section<'_, '_>) -> Vec<PrefixMap> {
    let maps = s.get(options::MAP_REMOTE, |value| match value.as_array().map(|it| it.len()) {
        Some(count) if count > MAPS_MAX => {
            Err(format!("has {count} entries, but at most {MAPS_MAX} are allowed"))
        }
        _ => list(|it| prefix_map(&text(it)?))(value),
    });
    let mut maps = maps.value;
    maps.sort_unstable();
    maps
}

fn prefix_map(text: &str) -> Result<PrefixMap, String> {
    let (peer, mapped) = sides(text)?;
    if peer.span() != mapped.span() {
        return Err(format!(
            "{} has two prefix lengths; use the same length on both sides",
            quoted(&text)
        ));
    }
    Ok(PrefixMap { peer, mapped })
}

/// Parses the prefixes on the left and on the right of `->`.
pub(super) fn sides(text: &str) -> Result<(AddressRange, AddressRange), String> {
    let (from, to) = text.split_once("->").ok_or_else(|| {
        format!("{} is not a mapping such as \"192.168.1.0/24 -> 10.201.1.0/24\"", quoted(&text))
    })?;
    let (from, to) = (addresses(from.trim())?, addresses(to.trim())?);
    if from.first().is_ipv6() != to.first().is_ipv6() {
        return Err(format!(
            "{} mixes IPv4 and IPv6; use one IP version on both sides",
            quoted(&text)
        ));
    }
    if !is_unicast(to) {
        return Err(format!(
            "{} maps to addresses that hosts cannot have; use a private prefix",
            quoted(&text)
        ));
    }
    Ok((from, to))
}

pub(super) fn is_unicast(range: AddressRange) -> bool {
    match range {
        AddressRange::V4(first, last) => {
            !first.is_unspecified() && !first.is_loopback() && last.octets()[0] < 224
        }
        AddressRange::V6(first, last) => {
            first.to_bits() > 1 && !first.is_unicast_link_local() && !last.is_multicast()
        }
    }
}

/// Checks that each address produced by one-to-one NAT (`map_remote`) stands for exactly one
/// address of one peer.
pub(super) fn check(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    for (connection, offset) in connections.iter().zip(places) {
        if let Some((what, remedy)) = contradiction(connection) {
            problems.add(
                *offset,
                format!("connection {}: {what}", quoted(&connection.name)),
                remedy,
            );
        }
    }
    check_between_connections(connections, places, problems);
}

/// Returns the first contradiction between a connection's NAT prefix mappings and its other
/// options, with a suggested fix.
fn contradiction(connection: &Connection) -> Option<(String, &'static str)> {
    let holdfast_ike::ConnectionOptions { prefix_maps: maps, remote_ts, .. } = &*connection.ike;
    if maps.is_empty() {
        return None;
    }
    if connection.pool.is_some() {
        let remedy = "remove map_remote: the pool already gives each peer a unique address";
        return Some(("map_remote cannot be combined with pool".into(), remedy));
    }
    if connection.transport {
        let remedy = "remove map_remote, or use mode = \"tunnel\"";
        return Some(("map_remote cannot be combined with transport mode".into(), remedy));
    }
    if let Some(map) =
        maps.iter().find(|map| !remote_ts.iter().any(|it| it.addresses.covers(&map.peer)))
    {
        let what = format!("{} in map_remote is not within a network of remote_ts", map.peer);
        return Some((what, "write the peer's own network in remote_ts and on the left of ->"));
    }
    let first_overlap = |side: fn(&PrefixMap) -> AddressRange| {
        let overlaps = overlapping(maps.iter().map(side).zip(0..).collect());
        overlaps.into_values().next().map(|(one, (other, _))| (other, one))
    };
    if let Some((one, other)) =
        first_overlap(|it| it.peer).or_else(|| first_overlap(|it| it.mapped))
    {
        let what = format!("{one} and {other} overlap in map_remote");
        return Some((what, "use each address at most once on each side of ->"));
    }
    // The peer keeps the addresses of `remote_ts` that no map translates.
    let unmapped = |map: &PrefixMap| {
        let mut own = remote_ts.iter().filter_map(|it| it.addresses.intersect(&map.mapped));
        own.find(|shared| {
            let translated = maps.iter().filter_map(|it| it.peer.intersect(shared));
            translated.fold(0_u128, |sum, it| sum.saturating_add(it.span()).saturating_add(1))
                <= shared.span()
        })
    };
    let shared = maps.iter().find_map(unmapped)?;
    let what = format!("map_remote maps to {shared}, which the peer may also use itself");
    Some((what, "map to a prefix outside remote_ts, or narrow remote_ts"))
}

/// Reports translated NAT prefixes (`map_remote`) that overlap the address pool, the networks or
/// the translated prefixes of another connection.
fn check_between_connections(
    connections: &[Connection],
    places: &[usize],
    problems: &Problems<'_>,
) {
    // The tunnels of a site share their prefixes, and so do a primary tunnel and its backups. The
    // first one stands for all.
    let mut tunnels: BTreeMap<_, BTreeSet<u8>> = BTreeMap::new();
    let distinct = connections.iter().enumerate().filter(|(_, it)| {
        if it.prefix_maps.is_empty() {
            return true;
        }
        let metrics =
            tunnels.entry((it.remote_networks(), &it.prefix_maps, it.site())).or_default();
        let is_backup =
            !metrics.is_empty() && (it.site().is_some() || !metrics.contains(&it.metric));
        metrics.insert(it.metric);
        !is_backup
    });
    let distinct: Vec<(usize, &Connection)> = distinct.collect();
    if tunnels.is_empty() {
        return;
    }
    let mapped = distinct
        .iter()
        .flat_map(|(index, it)| it.prefix_maps.iter().map(|map| (map.mapped, *index)));
    let mapped = Index::new(mapped.collect());
    let (mut pools, mut reported) = (BTreeSet::new(), BTreeSet::new());
    for (index, other) in distinct {
        if other.pool.as_ref().is_some_and(|pool| !pools.insert(&pool.name)) {
            continue;
        }
        // A peer that may use any address loses the narrower networks of others anyway.
        for selector in other.mapped_remote_ts().iter().filter(|it| !is_catch_all(&it.addresses)) {
            if let Some((shared, own)) = mapped.shared((selector.addresses, index))
                && reported.insert(own)
                && let Some((connection, offset)) = connections.get(own).zip(places.get(own))
            {
                let whose = match &other.pool {
                    Some(pool) => format!("pool {}", quoted(&pool.name)),
                    None => format!("connection {}", quoted(&other.name)),
                };
                let what = format!(
                    "connection {}: map_remote maps to {shared}, which {whose} also uses",
                    quoted(&connection.name)
                );
                let remedy = "map to an unused prefix; only a backup tunnel, with the same remote_ts \
                              and map_remote and with another metric or the same site, may share it";
                problems.add(*offset, what, remedy);
            }
        }
    }
}
