//! Tests for `allowed_sources`, which restricts a connection to peers at given outer addresses.

use std::net::Ipv4Addr;

use holdfast_eap::radius::SessionFilter;
use holdfast_ipsec::TrafficSelector;

use super::access::{KINDS, connection_of, gateway, log_in, peer_for, verdict};
use super::early_records::{without_evidence, without_groups};
use super::logins::{Directory, Scene, bob, device};
use super::user_groups::{dana, finished, for_groups, refusal};
use super::{CLIENT, client, the_child, the_ike_sa};
use crate::testing::certificates::{CA, OTHER_CA, trust};
use crate::testing::{ClientConfig, Pair};
use crate::{IkeConfig, Overlap, Refusal, RemoteAuth, Verdict, alternatives_of_restricted};

const NEXT_DOOR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 11);
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 77);

/// Returns a test gateway configuration whose last connection accepts only peers from the /24
/// around `address`.
fn restricted(descriptions: &[&str], address: Ipv4Addr) -> IkeConfig {
    let mut config = gateway(descriptions);
    let network = TrafficSelector::prefix(address, 24).addresses;
    config.connections.last_mut().unwrap().admission.allowed_sources = vec![network];
    config
}

fn peer_address(pair: &Pair) -> std::net::IpAddr {
    pair.committed.children[&the_child(pair)].1.remote
}

#[test]
fn peer_outside_allowed_sources_is_refused_with_every_authentication_method() {
    for kind in KINDS {
        assert!(connection_of(&log_in(restricted(&[kind], CLIENT), peer_for(kind).0)).is_some());
        let mut pair = log_in(restricted(&[kind], ELSEWHERE), peer_for(kind).0);
        assert_eq!(connection_of(&pair), None, "{kind}");
        assert_eq!(refusal(&mut pair).reason, Refusal::SourceForbidden, "{kind}");
    }
}

#[test]
fn connection_with_allowed_sources_is_preferred_there_and_its_alternative_takes_the_rest() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        for selection in [kind.to_owned(), format!("{kind} {name}")] {
            for (network, wanted) in [(CLIENT, "office"), (ELSEWHERE, &*selection)] {
                let mut config = restricted(&[&selection, &selection], network);
                config.connections[1].name = "office".to_owned();
                let mut pair = log_in(config.clone(), client.clone());
                assert_eq!(connection_of(&pair).unwrap(), wanted);
                assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
            }
        }
    }
}

#[test]
fn peer_that_its_own_connection_refuses_does_not_get_a_more_general_one() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        for narrow in [format!("{kind} {name}"), format!("{kind} *{}", &name[1..])] {
            let open = gateway(&[kind, &narrow]);
            let mut at_other_vip = open.clone();
            at_other_vip.connections[1].common = Some(ELSEWHERE.into());
            for (config, reason) in [
                (restricted(&[kind, &narrow], ELSEWHERE), Refusal::SourceForbidden),
                (at_other_vip, Refusal::CommonAddressForbidden),
            ] {
                let mut pair = log_in(config.clone(), client.clone());
                assert_eq!(connection_of(&pair), None, "{narrow}");
                let row = refusal(&mut pair);
                assert_eq!((row.reason, &row.connection), (reason, &narrow));
                // The session ends whether the restriction or the whole connection is new.
                for before in [open.clone(), gateway(&[kind])] {
                    let mut pair = log_in(before, client.clone());
                    assert_eq!(verdict(&mut pair, &config), Verdict::Ends, "{narrow}");
                }
            }
        }
    }
}

#[test]
fn group_member_outside_the_groups_sources_gets_only_another_connection_of_that_group() {
    for (other, is_admitted) in [("all", false), ("it", false), ("staff", true)] {
        let mut config = for_groups("certificate", &["staff", other]);
        config.connections[0].name = "office".to_owned();
        config.connections[0].admission.allowed_sources =
            vec![TrafficSelector::prefix(ELSEWHERE, 24).addresses];
        let wanted = is_admitted.then_some(other);
        assert_eq!(connection_of(&log_in(config, dana())).as_deref(), wanted);
    }
}

#[test]
fn peer_of_a_restricted_ca_does_not_get_the_connection_that_trusts_more_cas() {
    let mut config = restricted(&["certificate", "certificate *"], ELSEWHERE);
    config.connections[0].remote_auth =
        RemoteAuth::Certificate(trust(&[CA, OTHER_CA].concat()).unwrap());
    assert_eq!(connection_of(&log_in(config, peer_for("certificate").0)), None);
}

#[test]
fn restricting_a_connection_does_not_give_it_the_peers_of_one_with_narrower_cas() {
    for network in [CLIENT, ELSEWHERE] {
        let mut config = restricted(&["certificate", "certificate *"], network);
        config.connections[1].remote_auth =
            RemoteAuth::Certificate(trust(&[CA, OTHER_CA].concat()).unwrap());
        let mut pair = log_in(config.clone(), peer_for("certificate").0);
        assert_eq!(connection_of(&pair).unwrap(), "certificate");
        assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
    }
}

#[test]
fn config_check_knows_that_radius_users_get_an_eap_connection_at_another_vip() {
    let overlap = Overlap { restricted: 1, other: 0 };
    for (radius, expected) in [("radius", &[overlap][..]), ("radius bob", &[])] {
        let mut config = gateway(&["eap", radius]);
        config.connections[1].common = Some(ELSEWHERE.into());
        assert_eq!(alternatives_of_restricted(&config.connections), expected);
    }
}

#[test]
fn narrowing_the_sources_ends_a_session_instead_of_moving_it_to_an_alternative() {
    let mut pair = log_in(restricted(&["psk", "psk *"], CLIENT), client());
    assert_eq!(connection_of(&pair).unwrap(), "psk *");
    assert_eq!(verdict(&mut pair, &restricted(&["psk", "psk *"], ELSEWHERE)), Verdict::Ends);
}

#[test]
fn adding_allowed_sources_ends_the_sessions_of_peers_elsewhere() {
    for recorded in [without_evidence, without_groups, std::convert::identity] {
        for (network, wanted) in [(CLIENT, Verdict::Stays), (ELSEWHERE, Verdict::Ends)] {
            let mut pair = recorded(log_in(gateway(&["psk"]), client()));
            assert_eq!(verdict(&mut pair, &restricted(&["psk"], network)), wanted);
        }
    }
}

#[test]
fn peer_moves_only_within_allowed_sources_and_loses_its_sa_if_it_leaves_them() {
    for way in ["MOBIKE", "IKE", "ESP"] {
        let device = ClientConfig { mobike: way == "MOBIKE", pretend_nat: true, ..client() };
        let mut pair = log_in(restricted(&["psk"], CLIENT), device);
        for address in [NEXT_DOOR, ELSEWHERE] {
            pair.run_ms(20_000);
            pair.translate(address);
            let theirs = pair.client.ike().sas().next().unwrap().spi;
            match way {
                "MOBIKE" => pair.client.update_sa_addresses(pair.now),
                "IKE" => pair.client.ike().check_liveness(pair.now, theirs).unwrap(),
                _ => {
                    let (child, source) = (the_child(&pair), (address, 4500).into());
                    pair.gateway.update_peer_address(pair.now, child, source);
                }
            }
            pair.run_ms(200);
            assert_eq!(peer_address(&pair), NEXT_DOOR, "{way}");
        }
        let row = refusal(&mut pair);
        assert_eq!(
            (row.reason, &*row.offered),
            (Refusal::SourceForbidden, "a move to 203.0.113.77")
        );
        pair.run_ms(200_000);
        assert!(pair.committed.ike_sas.is_empty(), "{way}");
    }
}

#[test]
fn esp_packet_resent_from_a_forbidden_address_does_not_end_the_session() {
    let mut pair =
        log_in(restricted(&["psk"], CLIENT), ClientConfig { pretend_nat: true, ..client() });
    pair.gateway.update_peer_address(pair.now, the_child(&pair), (ELSEWHERE, 4500).into());
    assert_eq!(pair.gateway.counters().refused(Refusal::SourceForbidden), 1);
    pair.run_ms(200_000);
    assert_eq!(peer_address(&pair), CLIENT);
}

#[test]
fn peer_keeps_its_connection_when_it_roams_into_the_allowed_sources_of_another() {
    let config = restricted(&["psk", "psk *"], ELSEWHERE);
    let mut pair = log_in(config.clone(), ClientConfig { mobike: true, ..client() });
    pair.translate(ELSEWHERE);
    pair.client.update_sa_addresses(pair.now);
    pair.run_ms(200);
    assert_eq!(peer_address(&pair), ELSEWHERE);
    assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
}

#[test]
fn update_sa_addresses_is_ignored_unless_mobike_was_negotiated() {
    let mut pair = log_in(gateway(&["psk"]), client());
    pair.translate(ELSEWHERE);
    pair.client.update_sa_addresses(pair.now);
    pair.collect();
    // The client answers the probe from its previous address.
    pair.translate(CLIENT);
    pair.run_ms(200);
    assert_eq!(peer_address(&pair), CLIENT);
}

#[test]
fn radius_disconnect_matches_a_roamed_user_by_login_or_current_address_after_a_failover() {
    let phone = ClientConfig { mobike: true, ..device(bob()) };
    let mut pair = finished(Scene::new(gateway(&["radius"]), phone, Directory::ProposesMschapv2));
    pair.translate(ELSEWHERE);
    pair.client.update_sa_addresses(pair.now);
    pair.run_ms(200);
    assert_eq!(peer_address(&pair), ELSEWHERE);
    pair.take_over();
    let session = pair.gateway.open_radius_session(the_ike_sa(&pair)).unwrap();
    let selects = |address: Ipv4Addr| {
        let text = address.to_string();
        let header = [31, u8::try_from(text.len() + 2).unwrap()];
        SessionFilter::parse(&[&header[..], text.as_bytes()].concat()).unwrap().matches(&session)
    };
    assert_eq!([CLIENT, ELSEWHERE, NEXT_DOOR].map(selects), [true, true, false]);
}
