//! Tests for peers that send ESP to an SPI for which we have no Child SA.

use holdfast_ipsec::Spi;

use super::{CLIENT, assert_agreement, connected, the_child, the_ike_sa};
use crate::testing::Pair;
use crate::{Datagram, IkeError, IkeSpi};

/// Removes the Child SA from the gateway, as if a previous owner (the active node before a
/// failover) had deleted it without the peer noticing.
fn forget_child(pair: &mut Pair) -> (IkeSpi, Spi) {
    let (ike, child) = (the_ike_sa(pair), the_child(pair));
    pair.gateway.sas.by_spi.get_mut(&ike).unwrap().children.clear();
    pair.gateway.sas.child_owners.remove(&child);
    pair.committed.children.remove(&child);
    (ike, child)
}

#[test]
fn a_peer_is_sent_a_delete_for_a_child_sa_that_we_no_longer_have() {
    let mut pair = connected(1);
    let (ike, child) = forget_child(&mut pair);
    assert_eq!(pair.client.children().count(), 1);
    assert!(!pair.gateway.uses_child_spi(child));
    pair.gateway.notify_unknown_spi(pair.now, ike, child, true).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.client.children().count(), 0, "it was told");
    assert_eq!(pair.gateway.counters().disowned, 1);
    assert_eq!(the_ike_sa(&pair), ike, "the IKE SA goes on");
}

#[test]
fn reporting_an_unknown_spi_to_the_peer_changes_no_sa() {
    let mut pair = connected(2);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    let unknown = Spi::new(child.get() ^ 0xff).unwrap();
    pair.gateway.notify_unknown_spi(pair.now, ike, unknown, false).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.counters().disowned, 1);
    assert_eq!(pair.client.children().count(), 1);
    // The request window is free again.
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
}

#[test]
fn an_spi_in_use_is_never_reported_as_invalid_even_if_allocated_later() {
    let mut pair = connected(3);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    assert_eq!(pair.gateway.notify_unknown_spi(pair.now, ike, child, false), Err(IkeError::Busy));
    let offered = Spi::new(child.get() ^ 0xff).unwrap();
    // The request window is occupied, so the notification is queued.
    pair.gateway.check_liveness(pair.now, ike).unwrap();
    pair.gateway.notify_unknown_spi(pair.now, ike, offered, false).unwrap();
    pair.gateway.sas.child_owners.insert(offered, ike);
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.counters().disowned, 0);
}

#[test]
fn ike_sa_lookup_by_peer_address_follows_rekeys_failovers_and_deletes() {
    let mut pair = connected(4);
    let first = the_ike_sa(&pair);
    assert_eq!(pair.gateway.only_peer_at(CLIENT.into()), Some(first));
    assert_eq!(pair.gateway.only_peer_at([192, 0, 2, 1].into()), None);
    pair.gateway.rekey_ike(pair.now, first).unwrap();
    pair.run_ms(1_000);
    let second = the_ike_sa(&pair);
    assert_ne!(first, second);
    assert_eq!(pair.gateway.only_peer_at(CLIENT.into()), Some(second));
    pair.take_over();
    assert_eq!(pair.gateway.only_peer_at(CLIENT.into()), Some(second), "a successor finds it too");
    pair.gateway.delete_ike(pair.now, second).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.only_peer_at(CLIENT.into()), None);
    assert!(pair.gateway.sas.by_address.is_empty(), "nothing is kept of it");
}

/// Makes the test client request another Child SA, and drops the gateway's response. Returns the
/// request and the new SPI.
fn ask_in_vain(pair: &mut Pair) -> (Datagram, Spi) {
    let before = the_child(pair);
    pair.client.add_child(pair.now);
    let request = pair.client.poll_ready().expect("a request").datagrams.remove(0);
    let request = pair.as_seen_by_gateway(request);
    pair.inject(&request);
    pair.commit_without_sending();
    let made = pair.committed.children.keys().copied().find(|spi| *spi != before);
    (request, made.expect("a Child SA"))
}

#[test]
fn resent_create_child_sa_response_is_followed_by_a_delete_if_the_child_sa_is_gone() {
    for (seed, taken_over) in [(5, false), (6, true)] {
        let mut pair = connected(seed);
        let (request, made) = ask_in_vain(&mut pair);
        // The client answers the rekey with CHILD_SA_NOT_FOUND, so a new Child SA replaces this
        // one.
        pair.gateway.rekey_child(pair.now, made).unwrap();
        pair.run_ms(300);
        assert!(!pair.committed.children.contains_key(&made));
        if taken_over {
            pair.take_over();
        }
        // The client retransmits its request.
        pair.run_ms(1_000);
        assert_agreement(&mut pair);
        assert_eq!(pair.gateway.counters().disowned, 1);
        pair.inject(&request);
        pair.run_ms(1_000);
        assert_eq!(pair.gateway.counters().disowned, 1, "a replay gets nothing but the answer");
    }
}

#[test]
fn resent_create_child_sa_response_is_not_followed_by_a_delete_if_the_child_sa_exists() {
    let mut pair = connected(7);
    ask_in_vain(&mut pair);
    pair.run_ms(1_000);
    assert_agreement(&mut pair);
    assert_eq!(pair.client.children().count(), 2);
    assert_eq!(pair.gateway.counters().disowned, 0);
}
