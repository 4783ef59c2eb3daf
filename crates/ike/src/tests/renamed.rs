//! Tests for connections that are renamed or missing in a new owner's configuration.

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::{IkeConfig, OtherKey};

fn renamed() -> IkeConfig {
    let mut ours = config();
    ours.connections[0].name = "branch".to_owned();
    ours
}

/// Runs rekeys started by the gateway and by the client, and returns whether the gateway's Child SA
/// was replaced.
fn rekeys(pair: &mut crate::testing::Pair) -> bool {
    let (ike, child) = (the_ike_sa(pair), the_child(pair));
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    pair.run_ms(1_000);
    let (now, theirs) = (pair.now, pair.client.children().next().unwrap().inbound_spi);
    drop(pair.client.ike().rekey_child(now, theirs));
    pair.run_ms(1_000);
    assert_agreement(pair);
    the_child(pair) != child
}

#[test]
fn a_tunnel_survives_the_renaming_of_its_connection() {
    let mut pair = connected(730);
    pair.take_over_with(renamed());
    assert!(rekeys(&mut pair));
    assert_eq!(pair.gateway.sas().next().unwrap().connection, "branch");
    pair.take_over_with(config());
    assert!(rekeys(&mut pair), "and back");
}

#[test]
fn a_tunnel_survives_a_connection_rename_combined_with_a_psk_rotation() {
    let mut pair = connected(735);
    let mut ours = renamed();
    let psk = std::mem::replace(&mut ours.connections[0].psk, b"a new key"[..].into());
    ours.connections[0].other_keys = vec![OtherKey { psk, reading: "as it was before" }];
    pair.take_over_with(ours);
    assert!(rekeys(&mut pair));
}

/// Checks that a tunnel does not move to a connection with another key, identity or subnet.
/// Removing a connection is meant to remove its peers, so an unrelated connection must not adopt
/// them.
#[test]
fn tunnel_does_not_follow_a_connection_rename_if_the_psk_remote_id_or_subnet_differs() {
    let mut other_key = renamed();
    other_key.connections[0].psk = b"another key"[..].into();
    let mut other_peer = renamed();
    other_peer.connections[0].remote_identity = Some("else@example.org".parse().unwrap());
    let mut other_net = renamed();
    other_net.connections[0].remote_ts =
        vec![holdfast_ipsec::TrafficSelector::host([10, 77, 0, 11].into())];
    for ours in [other_key, other_peer, other_net] {
        let mut pair = connected(732);
        pair.take_over_with(ours);
        assert!(!rekeys(&mut pair));
    }
}

#[test]
fn a_new_child_sa_is_deleted_if_its_connection_was_removed_during_the_rekey() {
    let mut pair = connected(733);
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.collect();
    pair.gateway.swap_connections(&mut crate::PreparedConnections::new(Vec::new()));
    pair.run_ms(1_000);
    assert_eq!(the_child(&pair), child);
    assert_agreement(&mut pair);
}

#[test]
fn a_tunnel_whose_connection_was_removed_is_deleted_at_both_ends_when_it_expires() {
    let mut ours = config();
    ours.connections[0].child_lifetime_s = 100;
    let mut pair = crate::testing::Pair::new(ours.clone(), client(), 734);
    assert!(pair.connect());
    ours.connections.clear();
    pair.take_over_with(ours);
    pair.run_ms(99_000);
    assert_agreement(&mut pair);
    the_child(&pair);
    pair.run_ms(3_000);
    assert!(pair.committed.ike_sas.is_empty());
    assert_agreement(&mut pair);
}
