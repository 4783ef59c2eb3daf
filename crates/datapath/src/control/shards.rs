//! The table that decides which shard a packet from outside belongs to.

use crate::control::mutation::{Mutation, mutated};
use crate::control::tables::Tables;
use holdfast_packet::{MacAddr, siphash_2_4};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The shards of the peers whose connections are pinned to one shard.
#[derive(Debug, Clone, Default)]
pub struct PinnedPeers {
    /// The shard for each IP address in the connections' `remote_addresses`.
    pub by_address: BTreeMap<IpAddr, u8>,
    /// The shards of the pinned connections without `remote_addresses`, each with the only common
    /// address at which the connection accepts peers, if it has one.
    pub from_anywhere: BTreeSet<(u8, Option<IpAddr>)>,
}

/// A worker's view of a system with several shards.
#[derive(Debug, Clone, Default)]
pub struct ShardTable {
    /// The number of this shard.
    pub own: u8,
    /// The outside addresses that only this shard has. They are also in
    /// [`Tables::further_commons`].
    pub own_addresses: Vec<IpAddr>,
    /// The outside MAC address of each shard's owner. It is `None` for this shard, and for a shard
    /// that has not been heard yet.
    pub macs: Vec<Option<MacAddr>>,
    /// The shards that do not answer ARP. The hash assigns no new peers to them.
    pub silent: BTreeSet<u8>,
    /// Whether a new peer stays in the shard to which the router sends it.
    pub ecmp: bool,
    /// The peers that must reach one particular shard.
    pub pinned: Arc<PinnedPeers>,
    /// The shard for each address to which a DNS name in `remote_addresses` resolves.
    pub resolved: Arc<BTreeMap<IpAddr, u8>>,
}

impl ShardTable {
    /// Returns the shard that should answer an IKE_SA_INIT request, which has no SPI of ours yet.
    pub(crate) fn of_new_peer(&self, (source, destination): (IpAddr, IpAddr), seed: u64) -> u8 {
        let known = self.pinned.by_address.get(&source).or_else(|| self.resolved.get(&source));
        // The peer's identity is not known before IKE_AUTH, when the SPI has already been chosen.
        let possible = || {
            let mut all = self.pinned.from_anywhere.iter();
            all.find(|(_, at)| at.is_none_or(|at| at == destination)).map(|(shard, _)| shard)
        };
        match known.or_else(possible) {
            Some(shard) => *shard,
            None if self.ecmp => self.own,
            None => {
                let bits = crate::nodes::punt::bits_of(source);
                let hash = siphash_2_4(seed, 0, [(bits >> 64) as u64, bits as u64]);
                let shard = hash.checked_rem(self.macs.len() as u64).map(|shard| shard as u8);
                shard.filter(|shard| !self.silent.contains(shard)).unwrap_or(self.own)
            }
        }
    }

    /// Returns whether a packet that belongs to `shard` must not be processed here.
    pub(crate) fn is_foreign(&self, shard: u8) -> bool {
        shard != self.own && !mutated(Mutation::ForeignSpiKept)
    }
}

impl Tables {
    /// Returns whether the owner answers ARP and neighbour discovery for the outside address
    /// `address`. Only shard 0 answers for the addresses that all shards share.
    pub(crate) fn answers_for(&self, address: IpAddr) -> bool {
        match &self.shards {
            Some(shards) if shards.own != 0 && !mutated(Mutation::CommonClaimed) => {
                shards.own_addresses.contains(&address)
            }
            _ => self.is_common(address) || self.direct.is_outside(address),
        }
    }
}
