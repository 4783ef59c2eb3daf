//! The part of a member's configuration that its Raft replica needs.

use crate::config::{Config, Role};
use holdfast_cluster::{Incarnation, MemberId};

/// Converts the operator's configuration to the configuration of this member's Raft replica.
#[must_use]
pub(crate) fn replica_config(config: &Config, incarnation: u64) -> holdfast_replica::Config {
    let peers = &config.cluster.members;
    let members = peers.iter().map(|peer| MemberId(peer.id)).collect();
    let (id, incarnation) = (MemberId(config.member.id), Incarnation(incarnation));
    let witnesses = peers.iter().filter(|peer| peer.role == Role::Witness);
    let mut replica = holdfast_replica::Config::new(
        id,
        members,
        config.cluster.timing.election_timing(),
        incarnation,
    );
    replica.witnesses = witnesses.map(|peer| MemberId(peer.id)).collect();
    replica.addresses =
        peers.iter().map(|peer| (MemberId(peer.id), peer.address.to_string())).collect();
    replica.join = config.cluster.join;
    replica.level_max = config.cluster.level_max.unwrap_or(u32::MAX);
    replica.release = env!("HOLDFAST_VERSION").to_owned();
    replica
}
