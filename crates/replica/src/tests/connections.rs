//! Tests of heartbeats over TCP connections that stall for several lease durations. The daemon
//! sends each heartbeat over two connections to tolerate this.

use super::{MemberId, others, settled};
use crate::Lane;
use crate::testing::{Conditions, ConnectionConditions, Network};

/// The minimum TCP retransmission timeout on Linux.
const HELD_UP_US: u64 = 200_000;

fn conditions(held_up_per_mille: u64, heartbeats_twice: bool) -> Conditions {
    let held_up_us = HELD_UP_US;
    let connections = ConnectionConditions { held_up_per_mille, held_up_us, heartbeats_twice };
    Conditions { connections: Some(connections), ..Conditions::default() }
}

/// Runs the simulated cluster for `ms` milliseconds. Returns the milliseconds without a valid
/// lease, and whether the owner (active node) and its Raft term stayed the same.
fn watch(network: &mut Network, owner: MemberId, ms: u64) -> (u64, bool) {
    let term = |network: &Network| network.replica(owner).map(|replica| replica.term());
    let before = term(network);
    let mut without = 0;
    for _ in 0..ms {
        network.run_for_ms(1);
        without += u64::from(network.lease_holders().is_empty());
    }
    (without, network.owner() == Some(owner) && term(network) == before)
}

/// Stalls one of the simulated TCP connections between the active node and all other members, in
/// both directions.
fn stall_connection(network: &mut Network, owner: MemberId, lane: Lane) {
    for other in others(network, owner) {
        network.stall_connection(owner, other, lane, HELD_UP_US);
        network.stall_connection(other, owner, lane, HELD_UP_US);
    }
}

#[test]
fn tcp_stall_of_200_ms_loses_the_lease_with_one_heartbeat_connection() {
    let (mut network, owner) = settled(61, conditions(0, false));
    stall_connection(&mut network, owner, Lane::Append);
    assert_eq!(watch(&mut network, owner, 1_000), (0, true), "no heartbeat is in that one");
    stall_connection(&mut network, owner, Lane::Heartbeat);
    let (without_ms, stayed) = watch(&mut network, owner, 1_000);
    assert!(without_ms > 0 && !stayed, "{without_ms} ms");
}

#[test]
fn tcp_stall_of_200_ms_keeps_the_lease_with_two_heartbeat_connections() {
    for lane in [Lane::Heartbeat, Lane::Append] {
        let (mut network, owner) = settled(62, conditions(0, true));
        stall_connection(&mut network, owner, lane);
        assert_eq!(watch(&mut network, owner, 1_000), (0, true), "{lane:?}");
    }
}

#[test]
fn random_tcp_stalls_lose_the_lease_with_one_connection_but_not_with_two() {
    const MS: u64 = 60_000;
    let mut lapsed = 0;
    for seed in 63..67 {
        let (mut network, owner) = settled(seed, conditions(0, false));
        network.conditions_mut().connections = conditions(1, false).connections;
        lapsed += u64::from(watch(&mut network, owner, MS) != (0, true));
        let (mut network, owner) = settled(seed, conditions(0, true));
        network.conditions_mut().connections = conditions(1, true).connections;
        assert_eq!(watch(&mut network, owner, MS), (0, true), "seed {seed}");
    }
    assert!(lapsed >= 3, "with one connection only {lapsed} of 4 worlds noticed");
}
