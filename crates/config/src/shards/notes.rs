//! Describes how peers are divided among the shards, and what the surrounding network needs.

use super::PORT_STEP;
use super::pools::{assignments, range_like};
use crate::{Config, Traffic};
use holdfast_api::quoted;
use holdfast_ipsec::AddressRange;
use holdfast_member::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

impl Config {
    /// Returns notes for the operator of several shards: the connections that are not spread, with
    /// the reasons, and the routes that targets need.
    #[must_use]
    pub fn shard_notes(&self) -> Vec<String> {
        let Some(traffic) = self.traffic.as_ref().filter(|_| self.shard_count > 1) else {
            return Vec::new();
        };
        let mut notes: Vec<_> =
            traffic.connections.iter().filter_map(|it| pinned(traffic, it)).collect();
        for (next_hop, prefixes) in routes(traffic) {
            let prefixes: Vec<_> = prefixes.iter().map(ToString::to_string).collect();
            notes.push(format!("targets must route {} via {next_hop}", prefixes.join(", ")));
        }
        for server in traffic.radius.iter().filter(|it| it.disconnect_port.is_some()) {
            notes.push(format!(
                "RADIUS server {} must send each Disconnect-Request to every shard; shard N listens on disconnect_port + {PORT_STEP} * N",
                server.access.ip()
            ));
        }
        notes
    }
}

fn pinned(traffic: &Traffic, connection: &Connection) -> Option<String> {
    let (shard, name) = (connection.shard?, &connection.name);
    let reason = match &connection.pool {
        None => "its peers have their own inner addresses (remote_ts)",
        Some(pool) if !pool.fixed.is_empty() => "its pool has fixed addresses",
        Some(_) => "it sets the option shard",
    };
    let mut note = format!(
        "connection {} cannot be spread and stays in shard {shard}, because {reason}",
        quoted(&name)
    );
    if connection.remote_addresses.is_empty()
        && connection.common.is_none_or(|it| traffic.addresses.shard_at(it).is_none())
    {
        note += "; all peers from unknown addresses therefore go to that shard, unless you set the \
                 connection's remote_addresses, or set its option common to the shard's outside address";
    }
    Some(note)
}

impl Traffic {
    /// Returns the peers' networks as the targets see them, as prefixes that do not overlap. A
    /// connection that accepts every address adds none.
    #[must_use]
    pub fn inner_networks(&self) -> Vec<AddressRange> {
        let mut all: Vec<_> = prefixes(self).into_iter().map(|(prefix, _)| prefix).collect();
        all.retain(|prefix| prefix.prefix_length() != Some(0));
        all.sort_by_key(|prefix| (prefix.first(), prefix.prefix_length()));
        all.dedup_by(|prefix, previous| previous.covers(prefix));
        all
    }
}

/// Returns the prefixes behind each shard's inside address.
fn routes(traffic: &Traffic) -> BTreeMap<IpAddr, Vec<AddressRange>> {
    let mut routes = BTreeMap::<_, Vec<AddressRange>>::new();
    let Some(shards) = &traffic.addresses.shards else { return routes };
    for (prefix, shard) in prefixes(traffic) {
        let next_hop = match prefix {
            AddressRange::V4(..) => shards.inside.get(shard).copied().map(IpAddr::V4),
            AddressRange::V6(..) => shards.inside_v6.get(shard).copied().map(IpAddr::V6),
        };
        let Some(prefixes) = next_hop.map(|it| routes.entry(it).or_default()) else { continue };
        if !prefixes.last().is_some_and(|previous| previous.covers(&prefix)) {
            prefixes.push(prefix);
        }
    }
    routes
}

/// Returns all ranges of inner addresses as prefixes, each with its shard.
fn prefixes(traffic: &Traffic) -> Vec<(AddressRange, usize)> {
    let mut prefixes = Vec::new();
    // Including the unused ends of a pool's prefixes saves many routes.
    let networks =
        traffic.pools.iter().flat_map(|it| &it.pool.ranges).filter(|it| it.with_network() != **it);
    let (firsts, lasts): (BTreeSet<_>, BTreeSet<_>) = networks.map(AddressRange::ends).unzip();
    for (range, shard) in assignments(traffic).into_keys() {
        let (first, last) = range.ends();
        let last = last | u128::from(lasts.contains(&last));
        let first = first & !u128::from(firsts.contains(&first));
        let all = range_like(&range, first, last).prefixes();
        prefixes.extend(all.map(|it| (AddressRange::from(it), shard)));
    }
    prefixes
}
