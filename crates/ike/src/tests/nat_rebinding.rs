//! Tests for peers whose NAT mapping changes while they send only ESP.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use holdfast_ipsec::{Encapsulation, Spi};

use super::{CLIENT, assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::testing::{ClientConfig, Pair};

fn elsewhere() -> SocketAddr {
    SocketAddr::new(Ipv4Addr::new(203, 0, 113, 9).into(), 4500)
}

/// Returns the peer's address and UDP port in the committed record of a Child SA.
fn place(pair: &Pair, child: Spi) -> SocketAddr {
    let (_, parameters) = &pair.committed.children[&child];
    let Encapsulation::Udp { remote_port, .. } = parameters.encapsulation else { panic!("no UDP") };
    SocketAddr::new(parameters.remote, remote_port)
}

/// Reports ESP from `source` to the gateway, and returns whether it sends there 100 ms later.
fn follow(pair: &mut Pair, source: SocketAddr) -> bool {
    pair.is_routed = true;
    pair.gateway.update_peer_address(pair.now, the_child(pair), source);
    pair.run_ms(100);
    pair.gateway.sas().next().unwrap().peer == source
}

/// Gives the client a new public address, and returns whether the gateway follows its ESP.
fn rebind(pair: &mut Pair, source: SocketAddr) -> bool {
    pair.translate(source.ip());
    follow(pair, source)
}

/// Returns connected pairs with and without MOBIKE, and with and without a NAT at the gateway.
fn layouts() -> [Pair; 4] {
    [(false, false), (false, true), (true, false), (true, true)].map(|(mobike, local)| {
        let mut pair = Pair::new(config(), ClientConfig { mobike, ..client() }, 43);
        assert!(pair.connect());
        pair.is_routed = true;
        pair.gateway.sas.by_spi.values_mut().for_each(|sa| sa.nat.local = local);
        pair
    })
}

fn client_checks(pair: &mut Pair) {
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().check_liveness(pair.now, theirs).unwrap();
}

#[test]
fn nat_rebinding_seen_in_esp_updates_the_sas_and_survives_a_failover() {
    let mut pair = connected(40);
    let child = the_child(&pair);
    assert!(rebind(&mut pair, elsewhere()));
    assert_eq!(place(&pair, child), elsewhere());
    pair.take_over();
    assert_eq!(pair.gateway.sas().next().unwrap().peer, elsewhere());
    // The new address also applies after rekeys of the IKE SA and of the Child SA.
    pair.gateway.rekey_ike(pair.now, the_ike_sa(&pair)).unwrap();
    pair.run_ms(1_000);
    assert_eq!(place(&pair, child), elsewhere());
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_eq!(place(&pair, the_child(&pair)).ip(), elsewhere().ip());
    assert_agreement(&mut pair);
}

#[test]
fn an_ike_rekey_or_delete_from_a_new_address_also_updates_the_child_sas() {
    for rekeys_ike in [true, false] {
        let mut pair = connected(45);
        let (now, child) = (pair.now, the_child(&pair));
        let theirs = pair.client.ike().sas().next().unwrap().spi;
        let asked = if rekeys_ike {
            pair.client.ike().rekey_ike(now, theirs)
        } else {
            pair.client.ike().delete_ike(now, theirs)
        };
        asked.unwrap();
        pair.is_routed = true;
        pair.translate(elsewhere().ip());
        pair.run_ms(100);
        assert_eq!(pair.committed.children.contains_key(&child), rekeys_ike);
        if rekeys_ike {
            assert_eq!(place(&pair, child), elsewhere());
        }
    }
}

#[test]
fn third_party_whose_copies_of_all_packets_arrive_first_moves_nothing() {
    for mut pair in layouts() {
        let (old, mut copied) = (the_child(&pair), pair.sent.len());
        for ms in (0..40_000).step_by(5) {
            match ms {
                0 => pair.gateway.check_liveness(pair.now, the_ike_sa(&pair)).unwrap(),
                5_000 => client_checks(&mut pair),
                10_000 => pair.client.update_sa_addresses(pair.now),
                11_000 => pair.take_over(),
                20_000 => pair.gateway.rekey_child(pair.now, old).unwrap(),
                _ => {}
            }
            if ms % 500 == 0 {
                let child = *pair.committed.children.keys().next().unwrap();
                pair.gateway.update_peer_address(pair.now, child, elsewhere());
            }
            pair.run_ms(5);
            let seen = pair.sent[std::mem::replace(&mut copied, pair.sent.len())..].to_vec();
            for (_, datagram) in seen.into_iter().filter(|(of_gateway, _)| !of_gateway) {
                pair.inject(&crate::Datagram { remote: elsewhere(), ..datagram });
            }
            assert!(pair.committed.children.values().all(|(_, it)| it.remote == CLIENT), "{ms} ms");
            assert!(
                !pair.committed.ike_sas.values().any(|it| crate::is_unresponsive(it.as_bytes()))
            );
        }
        assert_ne!(the_child(&pair), old, "the copies do not prevent a rekey");
        assert_agreement(&mut pair);
    }
}

#[test]
fn an_outstanding_ike_request_is_resent_immediately_after_nat_rebinding() {
    let mut pair = connected(41);
    let (now, ike) = (pair.now, the_ike_sa(&pair));
    pair.network.loss_percent = 100;
    pair.gateway.check_liveness(now, ike).unwrap();
    pair.run_ms(20_000);
    pair.network.loss_percent = 0;
    assert!(rebind(&mut pair, elsewhere()));
}

#[test]
fn esp_starts_no_probe_without_udp_or_from_the_current_address_or_another_ip_version() {
    let mut pair = Pair::new(config(), ClientConfig { pretend_nat: false, ..client() }, 42);
    assert!(pair.connect());
    assert!(!rebind(&mut pair, elsewhere()), "no NAT");

    let mut pair = connected(43);
    pair.sent.clear();
    pair.gateway.update_peer_address(pair.now, Spi::new(256).unwrap(), elsewhere());
    follow(&mut pair, (CLIENT, 4500).into());
    follow(&mut pair, (Ipv6Addr::LOCALHOST, 4500).into());
    assert_eq!(pair.sent, []);
}

#[test]
fn active_or_idle_peer_is_followed_within_a_second_behind_any_nat() {
    for mut pair in layouts() {
        for host in 1..=6 {
            let source = SocketAddr::from(([203, 0, 113, host], 4500));
            if host % 3 == 0 {
                pair.translate(source.ip());
                client_checks(&mut pair);
                pair.run_ms(600);
            } else {
                rebind(&mut pair, source);
            }
            assert_eq!(place(&pair, the_child(&pair)), source);
        }
    }
}

#[test]
fn nat_rebinding_is_followed_on_a_slow_path_and_after_a_lost_probe() {
    let mut pair = connected(44);
    (pair.network.latency_ms, pair.network.loss_percent) = (700, 100);
    assert!(!rebind(&mut pair, elsewhere()));
    pair.network.loss_percent = 0;
    pair.run_ms(1_900);
    assert_eq!(place(&pair, the_child(&pair)), elsewhere());
}
