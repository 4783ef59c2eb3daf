//! Parses and checks `map_local`, which gives inside hosts the addresses that a partner dictates.

use super::overlaps::overlapping;
use super::pool::bounded_list;
use super::prefix_maps::{MAPS_MAX, sides};
use super::read::{Problems, text};
use holdfast_api::quoted;
use holdfast_ipsec::{AddressRange, LocalMaps, ManyToOne, PrefixMap, TrafficSelector};
use holdfast_member::Connection;
use std::collections::BTreeSet;
use toml::de::DeValue;

pub(super) fn read(value: &DeValue<'_>) -> Result<LocalMaps, String> {
    let (mut one_to_one, mut many_to_one) = (Vec::new(), Vec::new());
    for text in bounded_list(MAPS_MAX, text)(value)? {
        match sides(&text)? {
            (mapped, peer) if mapped.span() == peer.span() => {
                one_to_one.push(PrefixMap { peer, mapped });
            }
            (inside, AddressRange::V4(address, last)) if address == last => {
                many_to_one.push(ManyToOne { inside, address });
            }
            _ => {
                return Err(format!(
                    "{} has two prefix lengths; use the same length on both sides, or one IPv4 address on the right",
                    quoted(&text)
                ));
            }
        }
    }
    let shared: BTreeSet<_> =
        many_to_one.iter().map(|it| AddressRange::only(it.address.into())).collect();
    let shared = || shared.iter().copied();
    disjoint(many_to_one.iter().map(|it| it.inside))?;
    disjoint(one_to_one.iter().map(|it| it.peer).chain(shared()))?;
    // The two kinds are applied in turn, so neither may produce an address that the other maps.
    disjoint(one_to_one.iter().map(|it| it.mapped).chain(shared()))?;
    Ok(LocalMaps::new(one_to_one, &many_to_one))
}

fn disjoint(ranges: impl Iterator<Item = AddressRange>) -> Result<(), String> {
    match overlapping(ranges.zip(0..).collect()).into_values().next() {
        Some((one, (other, _))) => Err(format!("{other} and {one} overlap; use each address once")),
        None => Ok(()),
    }
}

/// Returns the `local_ts` of a connection that sets only `map_local`: the translated addresses.
pub(super) fn default_selectors(maps: &LocalMaps) -> Option<Vec<TrafficSelector>> {
    let seen: BTreeSet<_> = maps.seen().collect();
    (!seen.is_empty()).then(|| seen.into_iter().map(TrafficSelector::any_of).collect())
}

pub(super) fn check(connection: &Connection, offset: usize, problems: &Problems<'_>) {
    let (name, local_ts, local_maps) =
        (&connection.name, &connection.local_ts, &connection.local_maps);
    if connection.transport && !local_maps.is_empty() {
        let what = format!(
            "connection {}: map_local cannot be combined with transport mode",
            quoted(&name)
        );
        problems.add(offset, what, "remove map_local, or use mode = \"tunnel\"");
    }
    let is_offered =
        |seen: &AddressRange| local_ts.iter().any(|it| it.addresses.intersect(seen).is_some());
    if let Some(seen) = local_maps.seen().find(|seen| !is_offered(seen)) {
        let what = format!(
            "connection {}: map_local maps to {seen}, which is outside local_ts",
            quoted(&name)
        );
        let remedy = "write the addresses that the peer sees in local_ts and on the right of ->, or remove local_ts";
        problems.add(offset, what, remedy);
    }
}
