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

/// Lets the client send one request from another address, while its current address still works.
fn test_path(pair: &mut Pair) {
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
    pair.translate(ELSEWHERE);
    pair.collect();
    pair.translate(CLIENT);
    pair.sent.clear();
    pair.run_ms(2_000);
    let there = pair.sent.iter().filter(|(_, it)| it.remote.ip() == ELSEWHERE);
    assert_eq!(there.count(), 1, "the tested path gets only the response, so it cannot win a race");
}

#[test]
fn a_mobike_peer_is_moved_by_update_sa_addresses_but_not_by_a_path_test() {
    let mut pair = roaming(1101);
    let child = the_child(&pair);
    test_path(&mut pair);
    pair.translate(ELSEWHERE);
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
    test_path(&mut pair);
    pair.translate(ELSEWHERE);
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
    pair.collect();
    pair.network = crate::testing::Network { loss_percent: 100, ..crate::testing::Network::GOOD };
    pair.run_ms(1_000);
    assert_eq!(place(&pair, the_child(&pair)), CLIENT);
    pair.run_ms(200_000);
    assert_eq!(pair.gateway.sas().count(), 0);
}

#[test]
fn announced_move_survives_a_failover_at_any_step() {
    for ms in [5, 15, 25, 35] {
        let mut pair = Pair::new(
            config(),
            ClientConfig { mobike: true, pretend_nat: false, ..client() },
            1106,
        );
        assert!(pair.connect());
        pair.is_routed = true;
        pair.translate(ELSEWHERE);
        pair.client.move_behind_nat(pair.now);
        pair.run_ms(ms);
        pair.take_over();
        pair.run_ms(100);
        let (_, child) = &pair.committed.children[&the_child(&pair)];
        assert_eq!(child.remote, ELSEWHERE, "{ms} ms");
        assert_ne!(child.encapsulation, holdfast_ipsec::Encapsulation::Esp);
    }
}

#[test]
fn announced_path_is_probed_again_for_a_while_if_the_old_path_answers_first() {
    for (outage_ms, expected) in [(6_000, ELSEWHERE), (60_000, CLIENT)] {
        let mut pair = roaming(1108);
        pair.is_routed = true;
        pair.translate(ELSEWHERE);
        pair.client.update_sa_addresses(pair.now);
        pair.collect();
        pair.translate(CLIENT);
        pair.run_ms(outage_ms);
        assert_eq!(place(&pair, the_child(&pair)), CLIENT);
        pair.translate(ELSEWHERE);
        pair.run_ms(3_000);
        assert_eq!(place(&pair, the_child(&pair)), expected);
    }
}

#[test]
fn pending_rekey_waits_for_the_child_sa_rekey_that_follows_a_move() {
    for of_ike in [false, true] {
        let mut pair = roaming(1107);
        let (ike, child) = (super::the_ike_sa(&pair), the_child(&pair));
        pair.is_routed = true;
        pair.translate(ELSEWHERE);
        match of_ike {
            true => pair.gateway.rekey_ike(pair.now, ike).unwrap(),
            false => pair.gateway.rekey_child(pair.now, child).unwrap(),
        }
        pair.run_ms(2_000);
        pair.client.update_sa_addresses(pair.now);
        pair.sent.clear();
        pair.run_ms(100);
        assert_eq!(pair.sent.len(), 2, "only the move and its response");
        // A copy from a third party must not displace the announced address.
        pair.inject(&crate::Datagram {
            remote: ([203, 0, 113, 66], 4500).into(),
            ..pair.sent[0].1.clone()
        });
        let theirs = pair.client.children().next().unwrap().inbound_spi;
        pair.client.ike().rekey_child(pair.now, theirs).unwrap();
        pair.run_ms(300);
        assert_eq!(pair.gateway.counters().refused(crate::Refusal::TemporaryFailure), 0);
        assert_ne!(the_child(&pair), child);
        assert_eq!(super::the_ike_sa(&pair) != ike, of_ike);
        assert_eq!(place(&pair, the_child(&pair)), ELSEWHERE);
        assert_agreement(&mut pair);
    }
}

#[test]
fn forced_udp_encapsulation_holds_in_both_roles_without_a_nat() {
    for (forces_udp, initiates) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut pair = Pair::new(config(), ClientConfig { pretend_nat: false, ..client() }, 1);
        pair.gateway.set_local_addresses(crate::LocalAddresses {
            common: super::GATEWAY,
            own: None,
            separate: Vec::new(),
            forces_udp,
        });
        if initiates {
            pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
        } else {
            assert!(pair.connect());
        }
        pair.run_ms(1_000);
        assert_eq!(pair.gateway.sas.by_spi.values().next().unwrap().nat.local, forces_udp);
        // The test client detects a NAT only as the responder.
        if initiates {
            let ours = &pair.committed.children[&the_child(&pair)].1;
            for child in pair.client.children().chain([ours]) {
                assert_eq!(child.encapsulation != holdfast_ipsec::Encapsulation::Esp, forces_udp);
            }
        }
        assert_agreement(&mut pair);
    }
}
