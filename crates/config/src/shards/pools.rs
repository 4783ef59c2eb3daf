//! Divides the peers' inner addresses among the shards.
//!
//! Shards share no state, so only the configuration can keep peers of two shards from having the
//! same address.

use crate::Traffic;
use crate::overlaps::overlapping;
use crate::read::Problems;
use crate::sections::Offsets;
use holdfast_api::quoted;
use holdfast_ike::AddressPool;
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The address ranges of each shard.
type Parts = Vec<Vec<AddressRange>>;

/// An address pool as it is configured, before it is divided.
#[derive(Debug, Clone, Default)]
pub(crate) struct WholePool {
    pub(crate) pool: Arc<AddressPool>,
    /// The traffic selectors that cover all addresses of the pool.
    pub(crate) selectors: Vec<TrafficSelector>,
    pub(crate) shard_addresses: Option<Parts>,
}

impl WholePool {
    /// Returns the part of each of `count` shards, for a connection in the shard `pinned` or in all.
    fn parts(&self, count: u8, pinned: Option<u8>) -> Parts {
        let ranges = &self.pool.ranges;
        let part = |shard: u8| match (&self.shard_addresses, pinned) {
            (Some(listed), _) => {
                let listed = listed.get(usize::from(shard)).into_iter().flatten();
                listed
                    .flat_map(|it| ranges.iter().filter_map(|range| range.intersect(it)))
                    .collect()
            }
            (None, Some(pinned)) if pinned == shard => ranges.clone(),
            (None, Some(_)) => Vec::new(),
            (None, None) => ranges.iter().filter_map(|it| even_part(it, shard, count)).collect(),
        };
        (0..count).map(part).collect()
    }
}

/// Returns the range from `first` to `last` in the IP version of `like`.
pub(super) const fn range_like(like: &AddressRange, first: u128, last: u128) -> AddressRange {
    match like {
        AddressRange::V4(..) => {
            AddressRange::V4(Ipv4Addr::from_bits(first as u32), Ipv4Addr::from_bits(last as u32))
        }
        AddressRange::V6(..) => {
            AddressRange::V6(Ipv6Addr::from_bits(first), Ipv6Addr::from_bits(last))
        }
    }
}

/// Returns a shard's share of `range`. Routes and leases depend on the result, so it must stay the
/// same in every release.
fn even_part(range: &AddressRange, shard: u8, count: u8) -> Option<AddressRange> {
    let (first, last) = range.with_network().ends();
    let share = (last - first).saturating_add(1) / u128::from(count);
    // Moving each boundary by up to a quarter of a share leaves only a few routes for each shard.
    let mask = u128::MAX << (share / 4).max(1).ilog2();
    let start = |shard: u8| (first + share * u128::from(shard)) & mask;
    let end = if shard + 1 == count { last } else { start(shard + 1).checked_sub(1)? };
    Some(range_like(range, start(shard), end)).filter(|it| !it.is_empty())?.intersect(range)
}

/// Returns the only shard that serves a connection, or `None` if its peers are spread.
pub(super) fn shard_of(connection: &Connection) -> Option<u8> {
    let can_spread = connection.pool.as_ref().is_some_and(|pool| pool.fixed.is_empty());
    connection.shard.or((!can_spread).then_some(0))
}

fn pool_of<'p>(pools: &'p [WholePool], connection: &Connection) -> Option<&'p WholePool> {
    let name = &connection.pool.as_ref()?.name;
    pools.iter().find(|whole| whole.pool.name == *name)
}

/// Gives each connection its shard, and the part of its pool that belongs to the shard `own`.
pub(super) fn select(traffic: &mut Traffic, own: u8) {
    let count = traffic.addresses.shard_count();
    let mut divided = BTreeMap::new();
    for connection in &mut traffic.connections {
        connection.shard = shard_of(connection).filter(|_| count > 1);
        let Some(whole) = pool_of(&traffic.pools, connection).filter(|_| count > 1) else {
            continue;
        };
        let (selectors, pool) =
            divided.entry((&whole.pool.name, connection.shard)).or_insert_with(|| {
                let mut parts = whole.parts(count, connection.shard);
                let ranges =
                    parts.get_mut(usize::from(own)).map(std::mem::take).unwrap_or_default();
                let pool =
                    AddressPool { ranges, other_shards: parts.concat(), ..(*whole.pool).clone() };
                (pool.selectors(), Arc::new(pool))
            });
        connection.pool = Some(Arc::clone(pool));
        if connection.shard.is_none_or(|pinned| pinned == own) {
            connection.remote_ts.clone_from(selectors);
        }
    }
}

/// Gives connections from an earlier parse their whole pools again, so that they can be checked.
pub(crate) fn restore_pools(traffic: &mut Traffic) {
    if traffic.addresses.shard_count() == 1 {
        return;
    }
    for connection in &mut traffic.connections {
        if let Some(whole) = pool_of(&traffic.pools, connection) {
            connection.pool = Some(Arc::clone(&whole.pool));
            connection.remote_ts.clone_from(&whole.selectors);
        }
    }
}

/// Returns every range of inner addresses with its shard, and the index of a connection that has it.
pub(super) fn assignments(traffic: &Traffic) -> BTreeMap<(AddressRange, usize), usize> {
    let (mut all, mut seen) = (BTreeMap::new(), BTreeSet::new());
    for (index, connection) in traffic.connections.iter().enumerate() {
        let pinned = shard_of(connection);
        let mut add = |range, shard: u8| all.extend([((range, usize::from(shard)), index)]);
        let Some(whole) = pool_of(&traffic.pools, connection) else {
            connection
                .mapped_remote_ts()
                .iter()
                .for_each(|it| add(it.addresses, pinned.unwrap_or(0)));
            continue;
        };
        if seen.insert((&whole.pool.name, pinned)) {
            for (shard, part) in (0..).zip(whole.parts(traffic.addresses.shard_count(), pinned)) {
                part.into_iter().for_each(|range| add(range, shard));
            }
            whole
                .pool
                .fixed
                .iter()
                .for_each(|(_, it)| add(AddressRange::only(*it), pinned.unwrap_or(0)));
        }
    }
    all
}

/// Checks that every inner address has exactly one shard, and that every shard has addresses.
pub(super) fn check(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let count = traffic.addresses.shard_count();
    let place = |whole: &WholePool| places.pools.get(&whole.pool.name).copied().unwrap_or_default();
    for whole in &traffic.pools {
        check_listed_parts(whole, count, place(whole), problems);
    }
    let mut seen = BTreeSet::new();
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        if let Some(shard) = connection.shard.filter(|shard| *shard >= count) {
            let what = format!(
                "connection {} has shard = {shard}, but there is no shard {shard}",
                quoted(&connection.name)
            );
            problems.add(
                *offset,
                what,
                "add the shard to [shards], or correct the number; the first shard is 0",
            );
        } else if count > 1
            && let Some(whole) = pool_of(&traffic.pools, connection)
            && seen.insert((&whole.pool.name, shard_of(connection)))
            && let Some((shard, version)) = starved_shard(whole, count, shard_of(connection))
        {
            let what = format!(
                "pool {} has no {version} address that shard {shard} could lease",
                quoted(&whole.pool.name)
            );
            problems.add(place(whole), what, "enlarge the pool, or divide it with shard_addresses");
        }
    }
    if count == 1 {
        return;
    }
    let all = assignments(traffic);
    for (shard, (range, other)) in overlapping(all.keys().copied().collect()) {
        let indices = [all[&(range, shard)], all[&other]];
        let [name, other_name] = indices.map(|index| &traffic.connections[index].name);
        let what = format!(
            "the inner addresses {} belong both to shard {shard} (connection {}) and to shard {} (connection {})",
            range.intersect(&other.0).unwrap_or(range),
            quoted(&name),
            other.1,
            quoted(&other_name)
        );
        let remedy = "give the connections the same shard or separate addresses, or divide their pool with shard_addresses";
        problems.add(places.connections.get(indices[0]).copied().unwrap_or_default(), what, remedy);
    }
}

fn check_listed_parts(whole: &WholePool, count: u8, offset: usize, problems: &Problems<'_>) {
    let Some(listed) = &whole.shard_addresses else { return };
    let problem = |what: String, remedy: &str| {
        problems.add(
            offset,
            format!("pool {}: shard_addresses {what}", quoted(&whole.pool.name)),
            remedy,
        );
    };
    let size = |all: &[AddressRange]| {
        all.iter().fold(all.len() as u128, |sum, it| sum.wrapping_add(it.span()))
    };
    let is_outside =
        |part: &&AddressRange| whole.pool.ranges.iter().all(|it| it.intersect(part).is_none());
    if listed.len() != usize::from(count) {
        problem(
            format!("needs one list for each shard, but has {} instead of {count}", listed.len()),
            "list the parts in the order of [shards]",
        );
    } else if let Some(outside) = listed.iter().flatten().find(is_outside) {
        problem(
            format!("has {outside}, which is not part of the pool"),
            "add the range to addresses as well",
        );
    } else if size(&whole.parts(count, None).concat()) != size(&whole.pool.ranges) {
        problem(
            "omits or repeats addresses of the pool".to_owned(),
            "give each address to exactly one shard",
        );
    }
}

/// Returns a shard that serves a connection although its part of the pool lacks an IP version.
fn starved_shard(whole: &WholePool, count: u8, pinned: Option<u8>) -> Option<(u8, &'static str)> {
    let can_lease = |ranges: &[AddressRange], is_v6: bool| {
        let mut ranges = ranges.iter().filter(|it| it.first().is_ipv6() == is_v6);
        ranges.any(|range| !whole.pool.reserved.iter().any(|it| it.covers(range)))
    };
    let parts = (0..).zip(whole.parts(count, pinned));
    parts.filter(|(shard, _)| pinned.is_none_or(|it| it == *shard)).find_map(|(shard, part)| {
        let lacks =
            |is_v6: &bool| can_lease(&whole.pool.ranges, *is_v6) && !can_lease(&part, *is_v6);
        Some((shard, if [false, true].into_iter().find(lacks)? { "IPv6" } else { "IPv4" }))
    })
}
