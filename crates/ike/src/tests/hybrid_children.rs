//! Tests for Child SA rekeys with an additional ML-KEM key exchange (RFC 9370 section 2.2.4), by
//! both sides and with failovers at every step.

use std::collections::BTreeSet;

use holdfast_crypto::Kem;

use super::{assert_agreement, client, config, the_child};
use crate::codec::{ExchangeType, Header};
use crate::sa::{IkeSa, Pending};
use crate::testing::{Network, Pair};
use crate::{IkeConfig, Refusal};

const HYBRID: &str = "aes256gcm16-curve25519-ke1_mlkem768";

/// Returns a simulated gateway with a client that accepts only hybrid Child SA rekeys, regardless
/// of which side initiates.
fn connected(ours: IkeConfig, seed: u64) -> Pair {
    let mut pair = Pair::new(ours, client(), seed);
    assert!(pair.connect(), "seed {seed}: {:?}", pair.gateway.counters());
    pair.client.insist_on(HYBRID);
    pair.run_ms(100);
    pair
}

fn rekey(pair: &mut Pair, by_gateway: bool) {
    let (now, child) = (pair.now, the_child(pair));
    if by_gateway {
        pair.gateway.rekey_child(now, child).unwrap();
    } else {
        let theirs = pair.client.ike().sas().next().unwrap().children[0];
        pair.client.ike().rekey_child(now, theirs).unwrap();
    }
}

fn assert_hybrid(pair: &mut Pair) {
    assert_agreement(pair);
    let child = the_child(pair);
    let children = pair.gateway.sas.by_spi.values().flat_map(|sa| &sa.children);
    let mut additional = children.filter(|(spi, _)| **spi == child).map(|(_, it)| it.additional);
    assert_eq!(additional.next(), Some(Some(Kem::MlKem768)));
}

/// Counts the IKE_FOLLOWUP_KE messages. A fragmented message counts once.
fn follow_ups(pair: &Pair) -> usize {
    let headers = pair.sent.iter().filter_map(|(_, it)| Header::parse(&it.payload).ok());
    let headers = headers.map(|(it, _)| it).filter(|it| it.exchange == ExchangeType::FollowUpKe);
    headers.map(|it| (it.from_initiator, it.message_id, it.response)).collect::<BTreeSet<_>>().len()
}

#[test]
fn either_side_rekeys_a_child_sa_with_a_hybrid_key_exchange() {
    let mut pair = connected(config(), 1_500);
    for by_gateway in [true, false, true, false] {
        let child = the_child(&pair);
        pair.sent.clear();
        rekey(&mut pair, by_gateway);
        pair.run_ms(1_000);
        assert_ne!(the_child(&pair), child, "rekeyed by the gateway: {by_gateway}");
        assert_eq!(follow_ups(&pair), 2);
        assert_hybrid(&mut pair);
    }
}

#[test]
fn a_hybrid_child_sa_rekey_survives_a_failover_at_any_step() {
    for by_gateway in [true, false] {
        for steps in 1..16 {
            let mut pair = connected(config(), 1_510 + steps);
            // The first rekey teaches the gateway which key exchanges the client requires.
            rekey(&mut pair, true);
            pair.run_ms(1_000);
            let child = the_child(&pair);
            rekey(&mut pair, by_gateway);
            for _ in 0..steps {
                pair.step();
            }
            pair.take_over();
            pair.run_ms(30_000);
            println!("taken over after {steps} steps of a rekey by the gateway: {by_gateway}");
            assert_ne!(the_child(&pair), child);
            assert_hybrid(&mut pair);
        }
    }
}

#[test]
fn new_active_node_completes_our_half_finished_hybrid_child_sa_rekey() {
    let mut pair = connected(config(), 1_530);
    let (ike, child) = (super::the_ike_sa(&pair), the_child(&pair));
    rekey(&mut pair, true);
    while !is_child_under_way(&pair.gateway.sas.by_spi[&ike]) {
        pair.run_ms(1);
    }
    pair.take_over();
    assert!(is_child_under_way(&pair.gateway.sas.by_spi[&ike]), "it is in the record");
    pair.run_ms(500);
    assert_ne!(the_child(&pair), child);
    assert_hybrid(&mut pair);
}

#[test]
fn simultaneous_hybrid_child_sa_rekeys_leave_one_child_sa() {
    for (seed, apart_ms) in (1_540..).zip(0..40) {
        let mut pair = connected(config(), seed);
        rekey(&mut pair, true);
        pair.run_ms(1_000);
        let child = the_child(&pair);
        rekey(&mut pair, true);
        pair.run_ms(apart_ms);
        // The client may already have the new Child SA.
        let theirs = pair.client.ike().sas().next().unwrap().children[0];
        let now = pair.now;
        drop(pair.client.ike().rekey_child(now, theirs));
        pair.run_ms(60_000);
        println!("{apart_ms} ms apart");
        assert_ne!(the_child(&pair), child);
        assert_hybrid(&mut pair);
    }
}

/// A duplicate CREATE_CHILD_SA request must not discard the state for the follow-up key exchange.
#[test]
fn a_duplicate_request_does_not_break_a_hybrid_child_sa_rekey() {
    let mut pair = connected(config(), 1_640);
    rekey(&mut pair, true);
    pair.run_ms(1_000);
    let child = the_child(&pair);
    rekey(&mut pair, false);
    while pair.gateway.sas.by_spi.values().all(|sa| sa.awaited_follow_up.is_none()) {
        pair.step();
    }
    let asked = |(of_gateway, it): &&(bool, crate::Datagram)| {
        let exchange = Header::parse(&it.payload).map(|(header, _)| header.exchange);
        !of_gateway && exchange == Ok(ExchangeType::CreateChildSa)
    };
    let again = pair.sent.iter().rev().find(asked).expect("a request").1.clone();
    pair.inject(&again);
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_hybrid(&mut pair);
}

#[test]
fn a_hybrid_child_sa_rekey_succeeds_on_a_lossy_network() {
    for seed in 1_590..1_620 {
        let ours = IkeConfig { fragment_size: 576, ..config() };
        let mut pair = connected(ours, seed);
        rekey(&mut pair, true);
        pair.run_ms(1_000);
        pair.network = Network { loss_percent: 5, ..Network::BAD };
        let child = the_child(&pair);
        rekey(&mut pair, seed % 2 == 0);
        pair.run_ms(120_000);
        pair.network = Network::GOOD;
        pair.run_ms(60_000);
        println!("seed {seed}");
        assert_ne!(the_child(&pair), child);
        assert_hybrid(&mut pair);
    }
}

#[test]
fn a_hybrid_only_esp_proposal_refuses_a_classical_rekey() {
    let mut ours = config();
    ours.connections[0].esp_proposals = vec![HYBRID.parse().unwrap()];
    let mut pair = Pair::new(ours, client(), 1_630);
    assert!(pair.connect());
    let child = the_child(&pair);
    pair.client.insist_on("aes256gcm16-curve25519");
    rekey(&mut pair, false);
    pair.run_ms(1_000);
    assert_eq!(the_child(&pair), child);
    assert!(pair.gateway.counters().refused(Refusal::NoProposal) > 0);
    pair.client.insist_on(HYBRID);
    rekey(&mut pair, false);
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_hybrid(&mut pair);
}

/// Returns whether an IKE SA waits for the IKE_FOLLOWUP_KE response of its own rekey.
fn is_child_under_way(sa: &IkeSa) -> bool {
    matches!(sa.pending(), Some(Pending::FollowUpChild(_)))
}
