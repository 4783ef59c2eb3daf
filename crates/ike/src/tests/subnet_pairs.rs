//! Tests for comparing a connection's subnet pairs with its Child SAs, and requesting the rest.

use holdfast_ipsec::{Selectors, TrafficSelector};

use super::auto_start::request_missing;
use super::{CLIENT, GATEWAY, assert_agreement, client, config, the_child, the_ike_sa};
use crate::testing::{ClientConfig, Pair};
use crate::{Outcome, Refusal, SubnetPair};

fn subnets(thirds: &[u8]) -> Vec<TrafficSelector> {
    thirds.iter().map(|third| TrafficSelector::prefix([10, 77, *third, 0].into(), 24)).collect()
}

/// Returns a gateway with the remote subnets 1, 2 and 3, and a peer that has the subnets `theirs`.
fn site(per_subnet_pair: bool, theirs: &[u8]) -> Pair {
    let mut ours = config();
    ours.connections[0].per_subnet_pair = per_subnet_pair;
    ours.connections[0].remote_ts = subnets(&[1, 2, 3]);
    Pair::new(ours, ClientConfig { local_ts: subnets(theirs), ..client() }, 780)
}

fn initiate(pair: &mut Pair) {
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(1_000);
}

fn repair(pair: &mut Pair) {
    request_missing(pair);
    pair.run_ms(1_000);
    assert!(!pair.gateway.connection_state("road").is_requesting);
}

fn missing(pair: &Pair) -> Vec<TrafficSelector> {
    pair.gateway.connection_state("road").missing.iter().map(|it| it.remote).collect()
}

fn remote_selectors(pair: &Pair) -> Vec<Vec<TrafficSelector>> {
    let children = pair.committed.children.values();
    super::sorted(children.map(|(_, child)| child.selectors.remote.clone()).collect())
}

#[test]
fn refused_first_pair_in_ike_auth_costs_only_itself() {
    let mut pair = site(true, &[2, 3]);
    initiate(&mut pair);
    let ike = the_ike_sa(&pair);
    assert_eq!(missing(&pair), subnets(&[1, 2, 3]));
    repair(&mut pair);
    assert_eq!((the_ike_sa(&pair), missing(&pair)), (ike, subnets(&[1])));
    assert_agreement(&mut pair);
}

#[test]
fn each_attempt_to_initiate_puts_another_pair_into_ike_auth() {
    let mut pair = site(true, &[1, 2, 3]);
    pair.gateway.initiate_again(pair.now, "road", CLIENT.into(), 4).unwrap();
    pair.run_ms(1_000);
    assert_eq!(remote_selectors(&pair), [subnets(&[2])]);
}

#[test]
fn subnets_that_the_peer_narrowed_away_are_requested_and_each_refused_pair_is_named() {
    let mut pair = site(false, &[1]);
    initiate(&mut pair);
    assert_eq!(missing(&pair), subnets(&[2, 3]));
    pair.gateway.poll_outcome();
    repair(&mut pair);
    let refused = std::iter::from_fn(|| pair.gateway.poll_outcome()).map(|it| match it {
        Outcome::ChildRefused { selectors, reason: Refusal::SelectorsUnacceptable, .. } => {
            selectors.remote
        }
        other => panic!("{other:?}"),
    });
    assert_eq!(refused.collect::<Vec<_>>(), [subnets(&[2]), subnets(&[3])]);
    pair.client.ask_for(subnets(&[1, 2, 3]));
    repair(&mut pair);
    assert_eq!(remote_selectors(&pair), [subnets(&[1]), subnets(&[2, 3])]);
    assert_agreement(&mut pair);
}

#[test]
fn child_sas_do_not_pile_up_against_a_peer_that_always_narrows() {
    let mut pair = Pair::new(config(), client(), 781);
    initiate(&mut pair);
    let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
    let ours = &config().connections[0];
    let all: Vec<SubnetPair> = SubnetPair::all(&ours.local_ts, &ours.remote_ts).collect();
    let state = pair.gateway.connection_state("road");
    assert_eq!((&state.missing[..], &state.partial), (&[][..], &all));
    pair.gateway.request_pairs(pair.now, ike, &all);
    pair.run_ms(1_000);
    assert_eq!(the_child(&pair), child);
    assert_agreement(&mut pair);
}

#[test]
fn deleted_child_sa_is_requested_again_in_its_mode_and_with_the_peers_group() {
    for transport in [false, true] {
        let (mut ours, mut theirs) = (config(), client());
        if transport {
            ours.connections[0].transport = true;
            ours.connections[0].remote_ts = vec![TrafficSelector::host(CLIENT)];
            (theirs.transport, theirs.pretend_nat) = (true, false);
            theirs.local_ts = vec![TrafficSelector::host(CLIENT)];
        }
        let mut pair = Pair::new(ours, theirs, 782);
        initiate(&mut pair);
        pair.client.insist_on("aes128gcm16-ecp384");
        pair.gateway.delete_child(pair.now, the_child(&pair)).unwrap();
        pair.run_ms(1_000);
        pair.take_over();
        repair(&mut pair);
        let (_, child) = &pair.committed.children[&the_child(&pair)];
        assert_eq!(child.mode.is_transport(), transport);
        assert_agreement(&mut pair);
    }
}

#[test]
fn reestablishment_recreates_each_previous_child_sa() {
    let mut pair = site(false, &[1]);
    initiate(&mut pair);
    for third in [2, 3] {
        pair.client.ask_for(subnets(&[third]));
        repair(&mut pair);
    }
    pair.client.ask_for(subnets(&[1, 2, 3]));
    let (old, before) = (the_ike_sa(&pair), remote_selectors(&pair));
    assert_eq!(before.len(), 3);
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(3_000);
    assert_ne!(the_ike_sa(&pair), old);
    assert_eq!(remote_selectors(&pair), before);
    assert_agreement(&mut pair);
}

#[test]
fn ike_sa_is_a_duplicate_only_if_another_carries_all_of_its_traffic() {
    let mut pair = site(false, &[1]);
    initiate(&mut pair);
    let first = the_ike_sa(&pair);
    let add_ike_sa = |pair: &mut Pair, thirds: &[u8]| {
        pair.client.ask_for(subnets(thirds));
        pair.client.ike().initiate_connection(pair.now, "gateway", GATEWAY.into()).unwrap();
        pair.run_ms(1_000);
    };
    add_ike_sa(&mut pair, &[2]);
    assert_eq!((pair.gateway.sas().count(), pair.gateway.find_duplicate("road")), (2, None));
    assert_eq!(missing(&pair), subnets(&[3]));
    add_ike_sa(&mut pair, &[1, 3]);
    assert_eq!(pair.gateway.find_duplicate("road").map(|it| it.close), Some(first));
}

#[test]
fn later_ike_sa_with_fewer_subnets_stays_and_replaces_one_whose_other_subnets_were_removed() {
    let mut pair = site(false, &[1, 2]);
    initiate(&mut pair);
    let first = the_ike_sa(&pair);
    pair.run_ms(10_000);
    pair.client.ask_for(subnets(&[2]));
    pair.client.ike().initiate_connection(pair.now, "gateway", GATEWAY.into()).unwrap();
    pair.run_ms(1_000);
    assert_eq!((pair.gateway.sas().count(), pair.gateway.find_duplicate("road")), (2, None));
    pair.gateway.settings.config.connections[0].remote_ts = subnets(&[2, 3]);
    assert_eq!(pair.gateway.find_duplicate("road").map(|it| it.close), Some(first));
}

#[test]
fn child_sa_that_has_lost_a_part_of_its_subnets_is_rekeyed_unchanged_in_both_roles() {
    let mut pair = site(false, &[1, 2]);
    initiate(&mut pair);
    pair.gateway.settings.config.connections[0].remote_ts = subnets(&[2, 3]);
    let kept = Selectors { local: vec![TrafficSelector::host(GATEWAY)], remote: subnets(&[1, 2]) };
    for is_ours in [true, false, true] {
        let before = the_child(&pair);
        let theirs = pair.committed.children[&before].1.outbound_spi;
        match is_ours {
            true => pair.gateway.rekey_child(pair.now, before).unwrap(),
            false => pair.client.ike().rekey_child(pair.now, theirs).unwrap(),
        }
        pair.run_ms(1_000);
        assert_ne!(the_child(&pair), before);
        assert_eq!(pair.committed.children[&the_child(&pair)].1.selectors, kept);
        assert_agreement(&mut pair);
    }
    assert_eq!(missing(&pair), subnets(&[3]));
}

#[test]
fn new_child_sa_is_retried_with_the_group_of_another_cipher() {
    let mut pair = site(true, &[1, 2, 3]);
    initiate(&mut pair);
    let ours = ["aes256gcm16-ecp384", "aes128gcm16-ecp256"];
    pair.gateway.settings.config.connections[0].esp_proposals =
        ours.iter().map(|it| it.parse().unwrap()).collect();
    pair.client.insist_on(ours[1]);
    repair(&mut pair);
    assert_eq!(missing(&pair), []);
    assert_agreement(&mut pair);
}
