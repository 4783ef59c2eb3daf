//! Tests for Child SAs that end without a replacement, and for those that must be kept past their
//! lifetime.

use super::{assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::Refusal;
use crate::sa::Phase;
use crate::testing::Pair;

#[test]
fn a_peer_that_lost_a_child_sa_gets_a_new_one() {
    let mut pair = connected(720);
    let child = the_child(&pair);
    let theirs = pair.client.ike();
    theirs.sas.child_owners.clear();
    theirs.sas.by_spi.values_mut().for_each(|sa| sa.children.clear());
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.counters().refused(Refusal::ChildSaNotFound), 1);
    assert_ne!(the_child(&pair), child);
    assert_agreement(&mut pair);
}

#[test]
fn the_ike_sa_is_closed_after_five_minutes_of_temporary_rekey_failures() {
    for of_ike in [false, true] {
        let mut pair = connected(721);
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        // The client behaves as if it were closing the IKE SA, but never deletes it.
        pair.client.ike().sas.by_spi.values_mut().for_each(|sa| sa.phase = Phase::Closing);
        if of_ike {
            pair.gateway.rekey_ike(pair.now, ike).unwrap();
        } else {
            pair.gateway.rekey_child(pair.now, child).unwrap();
        }
        pair.run_ms(290_000);
        assert_eq!(the_child(&pair), child, "it works meanwhile");
        pair.run_ms(30_000);
        assert!(pair.committed.ike_sas.is_empty() && pair.committed.children.is_empty());
        assert_agreement(&mut pair);
    }
}

#[test]
fn a_rekeyed_child_sa_is_kept_until_the_peer_has_the_response() {
    for takes_over in [false, true] {
        let mut ours = config();
        ours.connections[0].child_lifetime_s = 60;
        let mut pair = Pair::new(ours, client(), 722);
        assert!(pair.connect());
        pair.run_ms(45_000);
        let old = the_child(&pair);
        let (now, theirs) = (pair.now, pair.client.children().next().unwrap().inbound_spi);
        pair.client.ike().rekey_child(now, theirs).unwrap();
        let request = pair.client.poll_ready().unwrap().datagrams.remove(0);
        let request = pair.as_seen_by_gateway(request);
        pair.inject(&request);
        // The responses are lost until the old SA's lifetime has ended.
        pair.commit_without_sending();
        if takes_over {
            pair.take_over();
        }
        pair.network.loss_percent = 100;
        pair.run_ms(20_000);
        assert!(pair.committed.children.contains_key(&old), "the only one that the peer knows");
        pair.network.loss_percent = 0;
        pair.run_ms(20_000);
        assert_ne!(the_child(&pair), old);
        assert_agreement(&mut pair);
    }
}

#[test]
fn a_rekeyed_child_sa_that_the_peer_does_not_delete_expires() {
    let mut ours = config();
    ours.connections[0].child_lifetime_s = 60;
    let mut pair = Pair::new(ours, client(), 723);
    assert!(pair.connect());
    pair.run_ms(40_000);
    let old = the_child(&pair);
    let (now, theirs) = (pair.now, pair.client.children().next().unwrap().inbound_spi);
    pair.client.ike().rekey_child(now, theirs).unwrap();
    let rekey = pair.client.poll_ready().unwrap().datagrams.remove(0);
    // The peer's next request, a liveness check, shows that it has received the response.
    let payload = pair.client.forge_request(0, 37, (0, &[])).unwrap();
    let next = crate::Datagram { payload, ..rekey };
    for request in [rekey, next] {
        let request = pair.as_seen_by_gateway(request);
        pair.inject(&request);
    }
    pair.network.loss_percent = 100;
    pair.run_ms(19_000);
    assert!(pair.committed.children.contains_key(&old));
    pair.run_ms(1_000);
    assert!(!pair.committed.children.contains_key(&old));
    assert_eq!(pair.committed.children.len(), 1, "the new one");
}
