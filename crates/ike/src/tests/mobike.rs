//! Tests for MOBIKE, with which peers announce their address changes.

use std::net::Ipv4Addr;

use holdfast_ipsec::Spi;

use super::{CLIENT, assert_agreement, client, config, the_child};
use crate::testing::{ClientConfig, Pair};

const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 77);

fn roaming(seed: u64) -> Pair {
    let mut pair = Pair::new(config(), ClientConfig { mobike: true, ..client() }, seed);
    assert!(pair.connect());
    pair.run_ms(100);
    pair
}

/// Returns the committed ESP destination address of a Child SA.
fn place(pair: &Pair, child: Spi) -> std::net::IpAddr {
    pair.committed.children[&child].1.remote
}

#[test]
fn a_mobike_peer_is_moved_only_by_update_sa_addresses() {
    let mut pair = roaming(1101);
    let child = the_child(&pair);
    pair.translate(ELSEWHERE);
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(200);
    assert_eq!(place(&pair, child), CLIENT, "it may only try a way");
    pair.client.update_sa_addresses(pair.now);
    pair.run_ms(200);
    assert_eq!(place(&pair, child), ELSEWHERE);
    assert_eq!(pair.gateway.sas().next().unwrap().peer.ip(), ELSEWHERE);
    assert_eq!(the_child(&pair), child, "with the same keys");
    assert_agreement(&mut pair);
}

#[test]
fn mobike_stays_enabled_after_a_failover_and_an_ike_rekey() {
    let mut pair = roaming(1102);
    pair.take_over();
    let ike = super::the_ike_sa(&pair);
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    pair.run_ms(2_000);
    let child = the_child(&pair);
    pair.translate(ELSEWHERE);
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.run_ms(200);
    assert_eq!(place(&pair, child), CLIENT);
    pair.client.update_sa_addresses(pair.now);
    pair.run_ms(200);
    assert_eq!(place(&pair, child), ELSEWHERE);
}

/// Checks that NO_NATS_ALLOWED makes the gateway refuse an IKE SA through a NAT (RFC 4555 section
/// 3.9).
#[test]
fn no_nats_allowed_refuses_an_ike_sa_through_a_nat() {
    let theirs = ClientConfig { forbids_nat: true, pretend_nat: false, ..client() };
    for (translated, seed) in [(false, 1104), (true, 1105)] {
        let mut pair = Pair::new(config(), theirs.clone(), seed);
        if translated {
            pair.translate(ELSEWHERE);
        }
        assert_eq!(pair.connect(), !translated, "{:?}", pair.gateway.counters());
        assert_eq!(pair.client.failure(), translated.then_some(41), "UNEXPECTED_NAT_DETECTED");
        let refused = pair.gateway.counters().refused(crate::Refusal::NatForbidden);
        assert_eq!(refused, u64::from(translated));
        assert_eq!(pair.committed.ike_sas.is_empty(), translated);
    }
}

/// Checks that the gateway probes a peer's new MOBIKE address, and closes the IKE SA if there is no
/// response. A peer could otherwise redirect our traffic to flood a third party.
#[test]
fn a_failed_mobike_return_routability_check_closes_the_ike_sa() {
    let mut pair = roaming(1103);
    pair.translate(ELSEWHERE);
    pair.client.update_sa_addresses(pair.now);
    while place(&pair, the_child(&pair)) != ELSEWHERE {
        pair.step();
    }
    pair.network = crate::testing::Network { loss_percent: 100, ..crate::testing::Network::GOOD };
    pair.run_ms(200_000);
    assert_eq!(pair.gateway.sas().count(), 0);
}
