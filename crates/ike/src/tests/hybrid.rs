//! Tests for IKE SAs with an additional ML-KEM key exchange (RFC 9370): establishment, rekeys by
//! both sides, and failovers at every step.

use std::collections::BTreeSet;

use holdfast_crypto::{Group, Kem};

use super::{assert_agreement, client, config, the_child, the_ike_sa};
use crate::codec::{ExchangeType, Header};
use crate::sa::{IkeSa, Pending};
use crate::testing::{ClientConfig, Network, Pair};
use crate::{IkeConfig, Refusal};

const HYBRID: &str = "aes256gcm16-prfsha384-curve25519-ke1_mlkem768";

fn hybrid_client() -> ClientConfig {
    let mut client = client();
    client.offer(HYBRID);
    client
}

fn connected(seed: u64) -> Pair {
    let mut pair = Pair::new(config(), hybrid_client(), seed);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    pair.run_ms(100);
    assert_hybrid(&mut pair);
    pair
}

fn assert_hybrid(pair: &mut Pair) {
    assert_agreement(pair);
    let ike = the_ike_sa(pair);
    let suite = pair.gateway.sas.by_spi[&ike].suite;
    assert_eq!((suite.group, suite.additional), (Group::Curve25519, Some(Kem::MlKem768)));
}

/// Counts the sent IKE messages of this exchange type. A fragmented message counts once.
fn messages(pair: &Pair, exchange: ExchangeType) -> usize {
    let headers = pair.sent.iter().filter_map(|(_, it)| Header::parse(&it.payload).ok());
    let of_type = headers.map(|(header, _)| header).filter(|header| header.exchange == exchange);
    of_type.map(|it| (it.spi_r, it.message_id, it.response)).collect::<BTreeSet<_>>().len()
}

#[test]
fn hybrid_key_exchange_is_used_in_the_handshake_and_in_ike_rekeys() {
    let mut pair = connected(800);
    assert_eq!(messages(&pair, ExchangeType::Intermediate), 2);
    for of_gateway in [true, false, true] {
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        pair.sent.clear();
        if of_gateway {
            pair.gateway.rekey_ike(pair.now, ike).unwrap();
        } else {
            let theirs = pair.client.ike().sas().next().unwrap().spi;
            pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
        }
        pair.run_ms(1_000);
        assert_ne!(the_ike_sa(&pair), ike, "rekeyed by the gateway: {of_gateway}");
        assert_eq!(messages(&pair, ExchangeType::FollowUpKe), 2);
        assert_hybrid(&mut pair);
        pair.gateway.rekey_child(pair.now, child).unwrap();
        pair.run_ms(1_000);
        assert_ne!(the_child(&pair), child);
        assert_hybrid(&mut pair);
    }
    assert_eq!(pair.gateway.counters().refusals().map(|(_, count)| count).sum::<u64>(), 0);
}

#[test]
fn hybrid_key_exchange_works_with_fragmentation_on_a_lossy_network() {
    let network =
        Network { latency_ms: 20, jitter_ms: 30, loss_percent: 20, duplicate_percent: 20 };
    for seed in 810..830 {
        let ours = IkeConfig { fragment_size: 576, ..config() };
        let theirs = ClientConfig { fragment_size: 600, ..hybrid_client() };
        let mut pair = Pair::new(ours, theirs, seed);
        pair.network = network;
        assert!(pair.connect(), "seed {seed}: {:?}", pair.gateway.counters());
        pair.run_ms(30_000);
        let ike = the_ike_sa(&pair);
        pair.gateway.rekey_ike(pair.now, ike).unwrap();
        pair.run_ms(60_000);
        assert_ne!(the_ike_sa(&pair), ike, "seed {seed}");
        assert_hybrid(&mut pair);
    }
}

#[test]
fn a_hybrid_ike_sa_survives_failovers_and_is_rekeyed_by_the_new_active_node() {
    let mut pair = connected(830);
    for _ in 0..2 {
        pair.take_over();
        assert_hybrid(&mut pair);
        let ike = the_ike_sa(&pair);
        pair.gateway.rekey_ike(pair.now, ike).unwrap();
        pair.run_ms(1_000);
        assert_ne!(the_ike_sa(&pair), ike);
        assert_hybrid(&mut pair);
    }
}

#[test]
fn new_active_node_completes_our_half_finished_hybrid_ike_rekey() {
    let mut pair = connected(831);
    let ike = the_ike_sa(&pair);
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    while !is_under_way(&pair.gateway.sas.by_spi[&ike]) {
        pair.run_ms(1);
    }
    pair.take_over();
    assert!(is_under_way(&pair.gateway.sas.by_spi[&ike]), "it is in the record");
    pair.run_ms(2_000);
    assert_ne!(the_ike_sa(&pair), ike);
    assert_hybrid(&mut pair);
}

#[test]
fn a_peer_restarts_its_half_finished_hybrid_ike_rekey_after_a_failover() {
    let mut pair = connected(832);
    let (ike, theirs) = (the_ike_sa(&pair), pair.client.ike().sas().next().unwrap().spi);
    pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
    while pair.gateway.sas.by_spi[&ike].awaited_follow_up.is_none() {
        pair.run_ms(1);
    }
    pair.take_over();
    pair.run_ms(2_000);
    assert_eq!(the_ike_sa(&pair), ike, "the successor knows nothing of it");
    assert_hybrid(&mut pair);
    pair.run_ms(15_000);
    assert_ne!(the_ike_sa(&pair), ike);
    assert_hybrid(&mut pair);
}

#[test]
fn a_failover_during_a_hybrid_key_exchange_handshake_requires_a_new_handshake() {
    let mut pair = Pair::new(config(), hybrid_client(), 833);
    pair.client.connect(pair.now);
    while messages(&pair, ExchangeType::Intermediate) < 2 {
        pair.step();
    }
    pair.take_over();
    pair.run_ms(5_000);
    assert_eq!(pair.gateway.sas().count(), 0);
    assert!(pair.connect());
    pair.run_ms(100);
    assert_hybrid(&mut pair);
}

#[test]
fn hybrid_only_and_classical_only_ike_proposals_do_not_match() {
    let mut ours = config();
    ours.connections[0].ike_proposals = vec![HYBRID.parse().unwrap()];
    let mut pair = Pair::new(ours.clone(), client(), 834);
    assert!(!pair.connect());
    assert_eq!(pair.gateway.counters().refused(Refusal::NoProposal), 1);
    let mut pair = Pair::new(ours.clone(), hybrid_client(), 835);
    assert!(pair.connect());
    // Conversely, a classical-only gateway refuses a hybrid-only client.
    ours.connections[0].ike_proposals = vec!["aes256gcm16-prfsha384-curve25519".parse().unwrap()];
    let mut pair = Pair::new(ours, hybrid_client(), 836);
    assert!(!pair.connect());
}

/// Returns whether an IKE SA waits for the IKE_FOLLOWUP_KE response of its own rekey.
fn is_under_way(sa: &IkeSa) -> bool {
    matches!(sa.pending(), Some(Pending::FollowUp(_)))
}
