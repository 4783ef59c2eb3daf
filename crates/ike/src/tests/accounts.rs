//! Tests for accounts that compete for a pool or for the table of IKE SAs.

use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};

use super::crowd::{Crowd, outer};
use super::devices::{at, dual_stack, gateway, range, v6};
use super::lease::pool;
use crate::ConnectionOptions;
use crate::testing::ClientConfig;
use crate::{AddressPool, Connection, IkeConfig, Refusal, RemoteAuth};

fn with_users(pool: AddressPool) -> IkeConfig {
    let mut config = gateway(pool);
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    config.users = ["alice", "bob"].map(|it| (it.to_owned(), Account::with_password(it))).into();
    config
}

fn addresses(count: u8) -> AddressPool {
    AddressPool { ranges: vec![range(1, count)], ..pool() }
}

fn user(name: &str, n: u8) -> ClientConfig {
    ClientConfig { eap: Some(Peer::new(name, &[name])), ..at(n) }
}

fn named(name: &str, n: u8) -> ClientConfig {
    ClientConfig { identity: format!("{name}@example.org").parse().unwrap(), ..at(n) }
}

fn served(crowd: &Crowd, devices: impl Iterator<Item = u8>) -> usize {
    devices.filter(|n| !crowd.committed_for(outer(*n)).is_empty()).count()
}

#[test]
fn account_may_fill_a_pool_and_then_gives_way_to_another_also_after_a_failover() {
    let mut both = addresses(8);
    both.ranges.push(v6("fd00:9::", 125).addresses);
    let by_password = (with_users(both.clone()), user as fn(&str, u8) -> ClientConfig);
    for (config, device) in [by_password, (gateway(both), named)] {
        let mut crowd = Crowd::new(config);
        (1..=9).for_each(|n| drop(crowd.log_in(dual_stack(device("bob", n)))));
        assert_eq!(served(&crowd, 1..=8), 8);
        crowd.take_over();
        let got = [11, 12, 13, 14].map(|n| crowd.log_in(dual_stack(device("alice", n))).len());
        assert_eq!(got, [2, 2, 2, 0]);
        assert!(crowd.log_in(device("bob", 10)).is_empty(), "bob cannot take an address back");
        assert_eq!([served(&crowd, 1..=10), served(&crowd, 11..=14)], [5, 3]);
        assert_eq!((1..=8).filter(|n| crowd.held_by(outer(*n)).is_empty()).count(), 3);
        let rows = crowd.refusals(Refusal::PoolExhausted);
        assert_eq!(rows.iter().filter(|row| row.accepted.contains("fair share")).count(), 3);
    }
}

#[test]
fn names_that_the_holder_of_a_shared_key_invents_count_as_one_account() {
    let mut config = with_users(addresses(6));
    let users = config.connections[0].clone();
    let remote_auth = RemoteAuth::Psk;
    config.connections.push(Connection::from(ConnectionOptions {
        name: "key".to_owned(),
        remote_auth,
        ..users.options()
    }));
    let mut crowd = Crowd::new(config);
    (1..=6).for_each(|n| assert_eq!(crowd.log_in(named(&format!("n{n}"), n)).len(), 1));
    (11..=12).for_each(|n| assert_eq!(crowd.log_in(user("alice", n)).len(), 1));
    assert!(crowd.log_in(named("another", 7)).is_empty());
}

#[test]
fn sleeping_device_keeps_its_address_until_the_pool_is_full_and_the_longest_silent_goes_first() {
    let mut config = with_users(addresses(3));
    config.connections[0].liveness_s = Some(3_600);
    let mut crowd = Crowd::new(config);
    let leases = [1, 2, 3].map(|n| {
        let lease = crowd.log_in(user("alice", n));
        crowd.vanish(n);
        crowd.run_ms(600_000);
        lease
    });
    assert_eq!(served(&crowd, 1..=3), 3);
    assert_eq!(crowd.gateway.pool_vacancy(crowd.now, "road").exhausted, None);
    assert_eq!(crowd.log_in(user("bob", 4)), leases[0]);
    assert_eq!(crowd.log_in(user("alice", 5)), leases[1]);
    crowd.run_ms(600_000);
    assert_eq!(served(&crowd, 3..=5), 3);
}

#[test]
fn account_cannot_fill_the_table_of_ike_sas() {
    let mut crowd = Crowd::new(IkeConfig { ike_sas_max: 32, ..with_users(pool()) });
    (1..=34).for_each(|n| drop(crowd.log_in(user("bob", n))));
    assert_eq!((served(&crowd, 1..=34), crowd.refusals(Refusal::SaLimit).len()), (30, 4));
    crowd.take_over();
    (41..=48).for_each(|n| assert_eq!(crowd.log_in(user("alice", n)).len(), 1));
    assert!(crowd.log_in(user("bob", 35)).is_empty());
    assert_eq!([served(&crowd, 1..=35), served(&crowd, 41..=48)], [22, 8]);
    crowd.log_out(41);
    assert_eq!(crowd.log_in(user("bob", 36)).len(), 1, "there is room again");
}

#[test]
fn account_cannot_fill_the_table_with_child_sas() {
    let mut crowd = Crowd::new(IkeConfig { ike_sas_max: 32, ..with_users(pool()) });
    (1..=20).for_each(|n| drop(crowd.log_in(user("bob", n))));
    for n in 1..=20 {
        crowd.peers.get_mut(&outer(n)).unwrap().add_child(crowd.now);
        crowd.run_ms(100);
    }
    assert_eq!(crowd.gateway.sas().map(|sa| sa.children.len()).sum::<usize>(), 31);
    assert_eq!(crowd.log_in(user("alice", 41)).len(), 1);
}

#[test]
fn sleeping_device_does_not_lose_its_address_because_of_a_large_account() {
    let mut config = gateway(addresses(6));
    config.connections[0].liveness_s = Some(3_600);
    let mut crowd = Crowd::new(config);
    crowd.log_in(named("alice", 11));
    crowd.vanish(11);
    (1..=6).for_each(|n| drop(crowd.log_in(named("bob", n))));
    assert_eq!(crowd.log_in(named("carol", 12)).len(), 1);
    assert_eq!([served(&crowd, 1..=6), served(&crowd, 11..=12)], [4, 2]);
}

#[test]
fn host_that_invents_names_blocks_neither_logins_nor_rekeys_of_others_with_the_same_key() {
    let mut crowd = Crowd::new(IkeConfig { ike_sas_max: 32, ..gateway(pool()) });
    crowd.log_in(named("alice", 11));
    (1..=29).for_each(|n| assert_eq!(crowd.log_in(named(&format!("n{n}"), 1)).len(), 1));
    crowd.peers.get_mut(&outer(1)).unwrap().add_child(crowd.now);
    crowd.run_ms(100);
    let alice = crowd.peers.get_mut(&outer(11)).unwrap();
    let child = alice.children().next().unwrap().inbound_spi;
    alice.ike().rekey_child(crowd.now, child).unwrap();
    crowd.run_ms(100);
    assert_eq!(crowd.gateway.counters().child_rekeys, 1);
    assert!(crowd.log_in(named("another", 1)).is_empty());
    assert_eq!(crowd.log_in(named("carol", 12)).len(), 1);
}

#[test]
fn holder_of_a_shared_key_that_varies_its_name_and_address_gives_way_to_another_network() {
    for config in [gateway(addresses(30)), IkeConfig { ike_sas_max: 32, ..gateway(pool()) }] {
        let mut crowd = Crowd::new(config);
        (1..=30).for_each(|n| assert_eq!(crowd.log_in(named(&format!("n{n}"), n)).len(), 1));
        let alice = ClientConfig { address: [203, 0, 113, 9].into(), ..named("alice", 9) };
        assert_eq!(crowd.log_in(alice).len(), 1);
        assert!(crowd.log_in(named("another", 31)).is_empty());
        assert_eq!(served(&crowd, 1..=31), 29);
    }
}
