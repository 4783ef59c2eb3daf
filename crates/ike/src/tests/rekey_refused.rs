//! Tests for clients that refuse or ignore the gateway's rekeys.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_ipsec::{AddressRange, Spi};

use super::{assert_agreement, client, config, the_child, the_ike_sa};
use crate::codec::{ExchangeType, Header};
use crate::testing::{ClientConfig, Pair, RekeyRefusal};
use crate::{AddressPool, IkeConfig, Outcome, RetransmitSchedule};

const NO_PROPOSAL_CHOSEN: u16 = 14;
const NO_ADDITIONAL_SAS: u16 = 35;
/// The private error notification that Windows sends when it is behind a NAT.
const OF_WINDOWS: u16 = 12345;

const WAYS: [RekeyRefusal; 5] = [
    RekeyRefusal::Refuses(NO_PROPOSAL_CHOSEN),
    RekeyRefusal::Refuses(NO_ADDITIONAL_SAS),
    RekeyRefusal::Refuses(OF_WINDOWS),
    RekeyRefusal::IsSilent,
    RekeyRefusal::Swallows,
];

const CHILD_LIFE_S: u32 = 600;
const IKE_LIFE_S: u32 = 1_500;

fn gateway() -> IkeConfig {
    let mut config = config();
    let pool = AddressPool {
        name: "laptops".to_owned(),
        ranges: vec![AddressRange::V4([10, 9, 0, 1].into(), [10, 9, 0, 100].into())],
        ..AddressPool::default()
    };
    let connection = &mut config.connections[0];
    connection.remote_ts = pool.selectors();
    connection.pool = Some(Arc::new(pool));
    connection.liveness_s = Some(30);
    (connection.child_lifetime_s, connection.ike_lifetime_s) = (CHILD_LIFE_S, IKE_LIFE_S);
    config.retransmit = RetransmitSchedule::default();
    config
}

fn connected(stubborn: RekeyRefusal, seed: u64) -> Pair {
    // A CFG_REQUEST for any IPv4 address.
    let laptop = ClientConfig { configuration: vec![1, 0, 0, 0, 0, 1, 0, 0], ..client() };
    let laptop = ClientConfig { local_ts: gateway().connections[0].remote_ts.clone(), ..laptop };
    let mut pair = Pair::new(gateway(), laptop, seed);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    let of_client = &mut pair.client.ike().settings.config.connections[0];
    // Disable the client's own rekeys, which would happen long after the period under test.
    (of_client.child_lifetime_s, of_client.ike_lifetime_s) = (0, 0);
    for sa in pair.client.ike().sas.by_spi.values_mut() {
        sa.lifetime = crate::sa::lifetime::Lifetime::default();
        sa.children.values_mut().for_each(|it| (it.rekey_at, it.expire_at) = (None, None));
    }
    pair.client.refuse_rekeys(stubborn);
    pair
}

/// Runs for `s` seconds, during which the client sends a liveness check every 10 seconds.
fn pass(pair: &mut Pair, s: u32) {
    for second in 0..s {
        pair.run_ms(1_000);
        if second % 10 == 0 {
            let theirs = pair.client.ike().sas().next().expect("an IKE SA").spi;
            // If this fails, the client has an outstanding request, which is also a sign of life.
            let now = pair.now;
            drop(pair.client.ike().check_liveness(now, theirs));
        }
    }
}

/// Counts the gateway's CREATE_CHILD_SA requests, excluding retransmissions.
fn rekeys_begun(pair: &Pair) -> usize {
    let ours = pair.sent.iter().filter(|(of_gateway, _)| *of_gateway);
    let headers = ours.filter_map(|(_, it)| Header::parse(&it.payload).ok()).map(|(it, _)| it);
    let begun = headers.filter(|it| !it.response && it.exchange == ExchangeType::CreateChildSa);
    begun.map(|it| (it.spi_r, it.message_id)).collect::<BTreeSet<_>>().len()
}

#[test]
fn sas_of_a_client_that_refuses_rekeys_are_kept_until_the_client_rekeys_them() {
    // The seeds vary how the rekeys of the IKE SA and of the Child SA overlap.
    let silent = [RekeyRefusal::IsSilent; 6];
    for (stubborn, seed) in WAYS.into_iter().chain(silent).zip(1_400..) {
        let mut pair = connected(stubborn, seed);
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        pass(&mut pair, 3 * IKE_LIFE_S);
        assert_eq!((the_ike_sa(&pair), the_child(&pair)), (ike, child), "{stubborn:?}");
        let lives = 3 * IKE_LIFE_S / CHILD_LIFE_S + 3;
        let begun = rekeys_begun(&pair);
        assert!(begun <= 4 * lives as usize, "{stubborn:?}: {begun} rekeys were begun");
        assert!(begun >= 3, "{stubborn:?}: {begun}");
        let (now, theirs) = (pair.now, pair.client.ike().sas().next().unwrap());
        pair.client.ike().rekey_child(now, theirs.children[0]).unwrap();
        pair.run_ms(30_000);
        assert_ne!(the_child(&pair), child, "{stubborn:?}");
        let now = pair.now;
        pair.client.ike().rekey_ike(now, theirs.spi).unwrap();
        pair.run_ms(30_000);
        assert_ne!(the_ike_sa(&pair), ike, "{stubborn:?}");
        assert_agreement(&mut pair);
    }
}

#[test]
fn child_sa_is_kept_and_reported_if_a_client_refuses_to_rekey_it_after_a_failover() {
    for (stubborn, seed) in WAYS.into_iter().zip(1_410..) {
        let mut pair = connected(stubborn, seed);
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        pair.take_over();
        pair.gateway.rekey_child(pair.now, child).unwrap();
        pass(&mut pair, 300);
        assert_eq!((the_ike_sa(&pair), the_child(&pair)), (ike, child), "{stubborn:?}");
        let outcomes: Vec<_> = std::iter::from_fn(|| pair.gateway.poll_outcome()).collect();
        assert!(outcomes.contains(&Outcome::LeftToPeer(child)), "{stubborn:?}: {outcomes:?}");
        let begins = |it: &Outcome| matches!(it, Outcome::NoCommonGroup(_));
        assert!(!outcomes.iter().any(begins), "the gateway cannot initiate to a laptop");
        assert_agreement(&mut pair);
    }
}

/// Checks that a client that neither answers a rekey nor sends anything is removed as dead.
#[test]
fn a_dead_client_is_removed_and_not_treated_as_refusing_rekeys() {
    let mut pair = connected(RekeyRefusal::IsSilent, 1_420);
    let child: Spi = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.network.loss_percent = 100;
    pair.run_ms(300_000);
    assert_eq!(pair.gateway.sas().count(), 0);
    assert!(pair.committed.children.is_empty());
}

#[test]
fn rekey_or_delete_that_a_busy_android_phone_refuses_is_repeated() {
    for request in ["Child rekey", "IKE rekey", "Delete"] {
        for fails_over in [false, true] {
            let mut pair = connected(RekeyRefusal::IsBusy, 1_421);
            let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
            match request {
                "Child rekey" => pair.gateway.rekey_child(pair.now, child).unwrap(),
                "IKE rekey" => pair.gateway.rekey_ike(pair.now, ike).unwrap(),
                _ => pair.gateway.delete_child(pair.now, child).unwrap(),
            }
            pair.collect();
            if fails_over {
                pair.take_over();
            }
            pair.run_ms(11_000);
            let kept = (the_ike_sa(&pair) == ike, pair.committed.children.contains_key(&child));
            assert_eq!(kept, (request != "IKE rekey", request == "IKE rekey"), "{request}");
            assert_agreement(&mut pair);
        }
    }
}

#[test]
fn idle_client_that_ignores_a_rekey_is_kept() {
    let mut pair = connected(RekeyRefusal::Swallows, 1_422);
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    pair.run_ms(300_000);
    assert_eq!(the_child(&pair), child);
}

#[test]
fn removed_suite_ends_with_its_lifetime_however_the_client_refuses_the_new_one() {
    for (way, is_ike) in WAYS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut pair = connected(way, 1_423);
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        let mut connections = gateway().connections;
        let life_s = if is_ike {
            connections[0].ike_proposals = vec!["aes256-sha384-ecp384".parse().unwrap()];
            IKE_LIFE_S
        } else {
            connections[0].esp_proposals = vec!["chacha20poly1305".parse().unwrap()];
            CHILD_LIFE_S
        };
        pair.gateway.swap_connections(&mut crate::PreparedConnections::new(connections));
        pair.gateway.adapt(pair.now, ike);

        pass(&mut pair, life_s - 5);
        assert_eq!((the_ike_sa(&pair), the_child(&pair)), (ike, child), "{way:?}, {is_ike}");

        pair.run_ms(10_000);
        assert!(pair.committed.children.is_empty(), "{way:?}, {is_ike}");
        pair.run_ms(300_000);
        assert_eq!(pair.gateway.sas().count(), 0, "{way:?}, {is_ike}");
    }
}
