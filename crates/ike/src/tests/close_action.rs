//! Tests for peers that initiate again after every Delete.

use super::crowd::{Crowd, outer};
use super::lease::{leasing, pool};
use super::{CLIENT, GATEWAY, client, config, the_ike_sa};
use crate::Refusal;
use crate::persist::record::{Record, decode};
use crate::sa::IkeSa;
use crate::testing::{ClientConfig, Pair};

fn initiate(crowd: &mut Crowd) -> [usize; 2] {
    let peer = crowd.peers.get_mut(&client().address).unwrap();
    peer.ike().initiate_connection(crowd.now, "gateway", GATEWAY.into()).unwrap();
    crowd.run_ms(1_000);
    let peer = crowd.peers.get_mut(&client().address).unwrap();
    [crowd.gateway.sas().count(), peer.ike().sas().count()]
}

fn site() -> ClientConfig {
    ClientConfig { pretend_nat: false, initial_contact: false, ..client() }
}

/// Returns a gateway that has just deleted a duplicate IKE SA, or one that it has replaced.
fn after_delete(is_duplicate: bool) -> Crowd {
    let mut crowd = Crowd::new(config());
    crowd.connect(site());
    if is_duplicate {
        assert_eq!(initiate(&mut crowd), [2, 2]);
        let duplicate = crowd.gateway.find_duplicate("road").unwrap();
        crowd.gateway.close_duplicate(crowd.now, duplicate);
    } else {
        let old = crowd.gateway.sas().next().unwrap().spi;
        crowd.gateway.reestablish(crowd.now, old).unwrap();
    }
    crowd.run_ms(200);
    crowd
}

#[test]
fn login_that_recreates_a_duplicate_or_replaced_ike_sa_is_refused_once() {
    for is_duplicate in [true, false] {
        let mut crowd = after_delete(is_duplicate);
        assert_eq!(initiate(&mut crowd), [1, 1]);
        assert_eq!(crowd.refusals(Refusal::DuplicateSa).len(), 1);
        assert_eq!(initiate(&mut crowd), [2, 2], "a peer that insists is admitted");
    }
}

#[test]
fn site_whose_nat_gives_each_ike_sa_another_port_is_one_device() {
    let mut pair = Pair::new(config(), ClientConfig { pretend_nat: true, ..site() }, 1);
    assert!(pair.connect());
    let record = pair.committed.ike_sas[&the_ike_sa(&pair)].as_bytes();
    let Ok(Record::Sa(mut other)) = decode(pair.now, crate::IkeSpi(1), record) else { panic!() };
    let own = &pair.gateway.sas.by_spi[&the_ike_sa(&pair)];
    let [site, people] = [config(), leasing(pool())].map(|mut it| it.connections.remove(0));
    let verdicts = |other: &IkeSa| [&site, &people].map(|it| own.is_same_device(other, it, &[]));

    assert_eq!(verdicts(&other), [true, true]);
    other.path.remote.set_port(1);
    assert_eq!(verdicts(&other), [true, false]);
    other.path.remote.set_ip(outer(99));
    assert_eq!(verdicts(&other), [false, false]);
}

#[test]
fn later_login_and_login_of_a_peer_that_has_lost_its_other_ike_sa_are_admitted() {
    let mut crowd = after_delete(true);
    crowd.run_ms(6_000);
    assert_eq!(initiate(&mut crowd), [2, 2]);
    assert_eq!(after_delete(true).log_in(site()).len(), 1);
}

#[test]
fn duplicate_whose_delete_is_unanswered_counts_as_down_at_once_but_still_receives() {
    for fails_over in [false, true] {
        let mut pair = Pair::new(config(), site(), 1);
        assert!(pair.connect());
        pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
        pair.run_ms(1_000);
        assert_eq!(pair.committed.children.len(), 2);
        let duplicate = pair.gateway.find_duplicate("road").unwrap();
        pair.gateway.close_duplicate(pair.now, duplicate);
        pair.collect();
        pair.network.loss_percent = 100;
        if fails_over {
            pair.take_over();
        }
        pair.run_ms(1_000);
        assert_eq!(pair.client.children().count(), 1, "the Delete has arrived");
        let is_down = |spi| crate::is_unresponsive(pair.committed.ike_sas[&spi].as_bytes());
        assert_eq!([duplicate.keep, duplicate.close].map(is_down), [false, true]);
        assert_eq!(pair.committed.children.len(), 2);
    }
}

#[test]
fn later_login_of_a_peer_is_never_the_duplicate_that_is_closed() {
    for seed in 0..8 {
        let mut pair = Pair::new(config(), site(), seed);
        assert!(pair.connect());
        let old = the_ike_sa(&pair);
        pair.run_ms(10_000);
        pair.client.ike().initiate_connection(pair.now, "gateway", GATEWAY.into()).unwrap();
        pair.run_ms(10_000);
        let duplicate = pair.gateway.find_duplicate("road").unwrap();
        assert_eq!(duplicate.close, old);
        let rank = |spi| pair.gateway.sas.by_spi[&spi].spi_i();
        assert_eq!(duplicate.is_disputable, rank(old) < rank(duplicate.keep));
        pair.gateway.rekey_ike(pair.now, old).unwrap();
        pair.run_ms(1_000);
        assert_eq!(pair.gateway.find_duplicate("road").unwrap().keep, duplicate.keep);
    }
}

#[test]
fn two_uplinks_with_one_identity_do_not_keep_replacing_each_other() {
    let uplink = |n| ClientConfig { address: outer(n), initial_contact: true, ..site() };
    for (reaction_ms, expected) in [(100, 2), (10_000, 1)] {
        let mut config = config();
        config.connections[0].remote_identity = Some(site().identity);
        let mut crowd = Crowd::new(config);
        crowd.connect(uplink(10));
        crowd.log_in(uplink(11));
        crowd.run_ms(reaction_ms);
        assert_eq!(crowd.gateway.sas().count(), 1, "the second uplink replaces the first");
        crowd.connect(uplink(10));
        assert_eq!(crowd.gateway.sas().count(), expected);
    }
}
