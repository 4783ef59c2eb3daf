//! Tests for `allowed_sources`, which restricts a connection to peers at given outer addresses.

use std::net::Ipv4Addr;

use holdfast_eap::radius::SessionFilter;
use holdfast_ipsec::TrafficSelector;

use super::access::{KINDS, connection_of, gateway, log_in, log_in_at, peer_for, verdict};
use super::logins::{Directory, Scene, bob, device};
use super::user_groups::{finished, refusal};
use super::{CLIENT, client, the_child, the_ike_sa};
use crate::testing::{ClientConfig, Pair};
use crate::{IkeConfig, RecordFormat, Refusal, Verdict};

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
fn connection_with_allowed_sources_is_preferred_for_those_addresses_and_skipped_for_others() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        for narrow in [format!("{kind} *"), format!("{kind} {name}")] {
            for (network, wanted) in [(CLIENT, &*narrow), (ELSEWHERE, kind)] {
                let config = restricted(&[kind, &narrow], network);
                let mut pair = log_in(config.clone(), client.clone());
                assert_eq!(connection_of(&pair).unwrap(), wanted);
                assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
            }
        }
    }
}

#[test]
fn adding_allowed_sources_ends_the_sessions_of_peers_elsewhere() {
    for format in [RecordFormat::Accounts, RecordFormat::Logins, RecordFormat::Newest] {
        for (network, wanted) in [(CLIENT, Verdict::Stays), (ELSEWHERE, Verdict::Ends)] {
            let mut pair = log_in_at(format, gateway(&["psk"]), client());
            assert_eq!(verdict(&mut pair, &restricted(&["psk"], network)), wanted, "{format:?}");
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
                    assert_eq!(
                        pair.gateway.update_peer_address(pair.now, child, source),
                        address == NEXT_DOOR
                    );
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
    assert!(!pair.gateway.update_peer_address(
        pair.now,
        the_child(&pair),
        (ELSEWHERE, 4500).into()
    ));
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
    // A gateway behind a NAT follows a peer only through MOBIKE.
    let spi = the_ike_sa(&pair);
    pair.gateway.sas.by_spi.get_mut(&spi).unwrap().nat.local = true;
    pair.translate(ELSEWHERE);
    pair.client.update_sa_addresses(pair.now);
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
