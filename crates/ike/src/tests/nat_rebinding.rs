//! Tests for peers whose NAT mapping changes while they send only ESP.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use holdfast_ipsec::{Encapsulation, Spi};

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::RecordFormat;
use crate::testing::Pair;

fn elsewhere() -> SocketAddr {
    SocketAddr::new(Ipv4Addr::new(203, 0, 113, 9).into(), 61_000)
}

/// Returns the peer's address and UDP port in the committed record of a Child SA.
fn place(pair: &Pair, child: Spi) -> SocketAddr {
    let (_, parameters) = &pair.committed.children[&child];
    let Encapsulation::Udp { remote_port, .. } = parameters.encapsulation else { panic!("no UDP") };
    SocketAddr::new(parameters.remote, remote_port)
}

/// Reports to the gateway under test that ESP for its only Child SA arrived from the address and
/// port `place`.
fn follow(pair: &mut Pair, place: SocketAddr) -> bool {
    let (now, child) = (pair.now, the_child(pair));
    pair.gateway.update_peer_address(now, child, place)
}

#[test]
fn nat_rebinding_seen_in_esp_updates_the_sas_and_survives_a_failover() {
    let mut pair = connected(40);
    let child = the_child(&pair);
    assert!(follow(&mut pair, elsewhere()));
    assert_eq!(pair.commit_without_sending(), [], "nothing is asked of the peer");
    assert_eq!(place(&pair, child), elsewhere());
    pair.take_over();
    assert_eq!(pair.gateway.sas().next().unwrap().peer, elsewhere());
    pair.translate(elsewhere().ip());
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
        let mut request = pair.client.poll_ready().unwrap().datagrams.remove(0);
        request.remote = elsewhere();
        pair.inject(&request);
        pair.commit_without_sending();
        assert_eq!(pair.committed.children.contains_key(&child), rekeys_ike);
        if rekeys_ike {
            assert_eq!(place(&pair, child), elsewhere());
        }
    }
}

/// Checks that an address change rekeys the Child SA while an older cluster member may be unable to
/// update the SA's record in place.
#[test]
fn nat_rebinding_rekeys_the_child_sa_while_the_cluster_uses_the_old_record_format() {
    let mut pair = connected(46);
    let child = the_child(&pair);
    pair.gateway.act_as_release_with(RecordFormat::Fourth);
    assert!(follow(&mut pair, elsewhere()));
    let rekey = pair.commit_without_sending();
    assert_eq!(rekey.iter().map(|datagram| datagram.remote).collect::<Vec<_>>(), [elsewhere()]);
    assert_ne!(place(&pair, child), elsewhere());
    pair.translate(elsewhere().ip());
    pair.take_over();
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_eq!(place(&pair, the_child(&pair)), elsewhere());
    assert_agreement(&mut pair);
}

/// Checks that the peer's next packet undoes an address change that an attacker caused by
/// forwarding an intercepted packet from another address.
#[test]
fn a_spoofed_peer_address_change_is_undone_by_the_peers_next_packet() {
    let mut pair = connected(47);
    let (child, home) = (the_child(&pair), pair.gateway.sas().next().unwrap().peer);
    assert!(follow(&mut pair, elsewhere()));
    pair.run_ms(500);
    assert!(follow(&mut pair, home));
    pair.run_ms(500);
    assert!(!follow(&mut pair, elsewhere()), "once");
    assert_eq!(place(&pair, child), home);
}

#[test]
fn an_outstanding_ike_request_is_resent_immediately_after_nat_rebinding() {
    let mut pair = connected(41);
    let (now, ike) = (pair.now, the_ike_sa(&pair));
    pair.network.loss_percent = 100;
    pair.gateway.check_liveness(now, ike).unwrap();
    pair.run_ms(20_000);
    pair.network.loss_percent = 0;
    assert!(follow(&mut pair, elsewhere()));
    pair.sent.clear();
    pair.run_ms(200);
    let answered = pair.sent.iter().any(|(of_gateway, _)| !of_gateway);
    assert!(answered, "it arrived");
}

#[test]
fn nat_rebinding_is_followed_only_if_the_peer_is_behind_a_nat_and_we_are_not() {
    let mut direct = client();
    direct.pretend_nat = false;
    let mut pair = Pair::new(config(), direct, 42);
    assert!(pair.connect());
    assert!(!follow(&mut pair, elsewhere()), "no NAT");

    let mut pair = connected(43);
    let ike = the_ike_sa(&pair);
    let set_local = |pair: &mut Pair, local| {
        pair.gateway.sas.by_spi.get_mut(&ike).unwrap().nat.local = local;
    };
    set_local(&mut pair, true);
    assert!(!follow(&mut pair, elsewhere()), "one packet could break the connection");
    set_local(&mut pair, false);
    let (now, there) = (pair.now, pair.gateway.sas().next().unwrap().peer);
    assert!(!follow(&mut pair, there), "it is there");
    assert!(!follow(&mut pair, SocketAddr::new(Ipv6Addr::LOCALHOST.into(), 4500)));
    assert!(
        !pair.gateway.update_peer_address(now, Spi::new(256).unwrap(), elsewhere()),
        "nobody's"
    );
    assert!(follow(&mut pair, elsewhere()));
}

#[test]
fn nat_rebinding_seen_in_esp_is_followed_at_most_once_in_ten_seconds() {
    let mut pair = connected(44);
    assert!(follow(&mut pair, elsewhere()));
    pair.run_ms(9_000);
    let next = SocketAddr::new(elsewhere().ip(), 61_001);
    assert!(!follow(&mut pair, next));
    pair.run_ms(1_000);
    assert!(follow(&mut pair, next));
}
