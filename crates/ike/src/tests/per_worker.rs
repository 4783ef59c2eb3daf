//! Tests for the limits and the worker placement of per-CPU Child SAs (RFC 9611).

use std::collections::BTreeSet;

use holdfast_ipsec::Spi;

use super::{assert_agreement, client, config};
use crate::Refusal;
use crate::testing::Pair;

const WORKERS: u32 = 4;

/// Connects a client that requests per-CPU Child SAs to a gateway with four workers.
fn connected(allowed: bool, seed: u64) -> Pair {
    let (mut config, mut client) = (config(), client());
    config.workers = WORKERS;
    config.connections[0].per_worker = allowed;
    client.per_worker = true;
    let mut pair = Pair::new(config, client, seed);
    assert!(pair.connect());
    pair.run_ms(100);
    assert_agreement(&mut pair);
    pair
}

fn add_child(pair: &mut Pair) {
    let now = pair.now;
    pair.client.add_child(now);
    pair.run_ms(1_000);
    assert_agreement(pair);
}

fn children(pair: &Pair) -> Vec<Spi> {
    pair.committed.children.keys().copied().collect()
}

fn workers_of(spis: &[Spi]) -> BTreeSet<u32> {
    spis.iter().map(|spi| spi.worker(WORKERS - 1)).collect()
}

#[test]
fn per_cpu_child_sas_are_spread_over_all_workers() {
    for seed in 90..100 {
        let mut pair = connected(true, seed);
        (1..WORKERS).for_each(|_| add_child(&mut pair));
        assert_eq!(workers_of(&children(&pair)).len(), 4, "seed {seed}");
    }
}

#[test]
fn per_cpu_child_sas_are_limited_to_two_per_worker() {
    let mut pair = connected(true, 100);
    (0..12).for_each(|_| add_child(&mut pair));
    assert_eq!(children(&pair).len(), 2 * WORKERS as usize);
    assert_eq!(pair.gateway.counters().refused(Refusal::SaLimit), 5);
}

#[test]
fn per_cpu_child_sas_are_refused_unless_the_connection_allows_them() {
    let mut pair = connected(false, 101);
    add_child(&mut pair);
    assert_eq!(children(&pair).len(), 1);
    assert_eq!(pair.gateway.counters().refused(Refusal::SaLimit), 1);
}

#[test]
fn per_cpu_child_sas_stay_on_their_workers_when_either_side_rekeys() {
    let mut pair = connected(true, 102);
    (1..WORKERS).for_each(|_| add_child(&mut pair));
    for spi in children(&pair) {
        pair.gateway.rekey_child(pair.now, spi).unwrap();
        pair.run_ms(1_000);
        assert_eq!(workers_of(&children(&pair)).len(), 4);
    }
    let (now, theirs) = (pair.now, pair.client.children().map(|child| child.inbound_spi));
    for spi in theirs.collect::<Vec<_>>() {
        pair.client.ike().rekey_child(now, spi).unwrap();
        pair.run_ms(1_000);
        assert_eq!(workers_of(&children(&pair)).len(), 4);
    }
    assert_agreement(&mut pair);
}
