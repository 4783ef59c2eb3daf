//! Refuses a configuration change that would take SPIs or inner addresses in use away from this
//! shard.

use crate::Connection;
use crate::config::SharedConfig;
use crate::context::Context;
use crate::plural::counted;
use crate::shards::old_sas;
use holdfast_ipsec::{AddressRange, Spi};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The check of a new configuration against this shard's SAs, which runs in batches.
///
/// A peer that gets one of the addresses after the check is disconnected when the change takes
/// effect, like every peer whose address is no longer in its pool.
#[derive(Debug, Default)]
pub(super) struct ShardCheck {
    has_several_shards: bool,
    /// The pool ranges that the change gives to other shards, by their first address.
    moved: BTreeMap<IpAddr, AddressRange>,
    /// The last Child SA that has been checked.
    after: Option<Spi>,
}

impl ShardCheck {
    pub(super) fn between(before: &[Connection], after: &SharedConfig) -> Self {
        let (known, mut moved) = (foreign_ranges(before), foreign_ranges(&after.connections));
        moved.retain(|first, range| known.get(first) != Some(range));
        let shards = after.addresses.as_ref().and_then(|addresses| addresses.shards.as_ref());
        Self {
            has_several_shards: shards.is_some_and(|it| it.outside.len() > 1),
            moved,
            after: None,
        }
    }

    /// Checks the next batch of SAs. Returns whether the check is complete, or the reason to refuse
    /// the change.
    pub(super) fn advance(&mut self, cx: &mut Context) -> Result<bool, String> {
        if std::mem::take(&mut self.has_several_shards) && cx.config.several_shards().is_none() {
            check_second_shard(cx)?;
        }
        if self.moved.is_empty() {
            return Ok(true);
        }
        for child in cx.replica.state().children_after(self.after) {
            if cx.budget.is_spent() {
                return Ok(false);
            }
            cx.budget.spend(1);
            let parameters = &child.parameters;
            self.after = Some(parameters.inbound_spi);
            // The selectors of a peer with a lease are exactly its leased addresses.
            let hosts = parameters.selectors.remote.iter().filter(|it| it.addresses.span() == 0);
            if let Some(address) = hosts.map(|it| it.addresses.first()).find(|it| self.moves(*it)) {
                let peer = parameters.remote;
                return Err(format!(
                    "the pool address {address} is leased to the peer at {peer}, and the change would give it to another shard; keep the address in its shard with the pool's `shard_addresses`, or disconnect the peer first"
                ));
            }
        }
        Ok(true)
    }

    fn moves(&self, address: IpAddr) -> bool {
        self.moved.range(..=address).next_back().is_some_and(|(_, range)| range.contains(address))
    }
}

fn foreign_ranges(connections: &[Connection]) -> BTreeMap<IpAddr, AddressRange> {
    // Many connections can share one pool.
    let pools = connections.iter().filter_map(|connection| connection.pool.as_ref());
    let pools: BTreeMap<_, _> = pools.map(|pool| (&pool.name, &pool.other_shards)).collect();
    pools.into_values().flatten().map(|range| (range.first(), *range)).collect()
}

fn check_second_shard(cx: &Context) -> Result<(), String> {
    if cx.config.shards().is_none() {
        return Err("a second shard cannot be added yet; first add [shards] with one shard, and restart the members one by one".to_owned());
    }
    match old_sas(cx) {
        0 => Ok(()),
        old => Err(format!(
            "a second shard cannot be added yet, because {} from before [shards] was added must still be rekeyed; wait until `holdfast status` shows no old SAs, or disconnect the peers that refuse to rekey",
            counted(old, "SA")
        )),
    }
}
