//! Tests for the option `force_udp`. The test client's own endpoint acts as a second gateway.

use std::net::{Ipv4Addr, SocketAddr};

use holdfast_ipsec::{Encapsulation, TrafficSelector};

use super::{CLIENT, GATEWAY, assert_agreement, client, config, psk, the_child, the_ike_sa};
use crate::ConnectionOptions;
use crate::addressing::nat::{Nat, nat_hash};
use crate::codec::{Chain, ExchangeType, Notify, NotifyType};
use crate::context::Settings;
use crate::sa::Pending;
use crate::testing::{ClientConfig, Pair};
use crate::{Connection, IkeConfig};

const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 77);

fn gateway(force_udp: bool) -> IkeConfig {
    let mut config = config();
    config.connections[0].force_udp = force_udp;
    config
}

/// Connects two gateways that have no NAT between them.
fn connected(force_udp: bool, initiates: bool) -> Pair {
    let mut pair =
        Pair::new(gateway(force_udp), ClientConfig { pretend_nat: false, ..client() }, 1);
    if initiates {
        pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    } else {
        pair.client.ike().initiate_connection(pair.now, "gateway", GATEWAY.into()).unwrap();
    }
    pair.run_ms(1_000);
    pair
}

/// Returns whether the gateway and its peer encapsulate their Child SA.
fn in_udp(pair: &mut Pair) -> [bool; 2] {
    assert_agreement(pair);
    let ours = &pair.committed.children[&the_child(pair)].1;
    [ours, pair.client.children().next().unwrap()].map(|it| it.encapsulation != Encapsulation::Esp)
}

#[test]
fn forced_udp_lasts_through_rekeys_and_a_failover_whichever_side_initiates() {
    for (force_udp, initiates) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut pair = connected(force_udp, initiates);
        assert_eq!(in_udp(&mut pair), [force_udp; 2], "initiates: {initiates}");

        // The opposite setting shows that the SAs do not depend on the configuration.
        pair.take_over_with(gateway(!force_udp));
        pair.run_ms(2_000);
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        pair.gateway.rekey_ike(pair.now, ike).unwrap();
        pair.run_ms(2_000);
        pair.gateway.rekey_child(pair.now, child).unwrap();
        pair.run_ms(10_000);
        assert!(the_ike_sa(&pair) != ike && the_child(&pair) != child);
        assert_eq!(in_udp(&mut pair), [force_udp; 2], "initiates: {initiates}");
    }
}

#[test]
fn mobike_move_to_another_public_address_keeps_udp_while_the_option_is_set() {
    for is_still_set in [true, false] {
        let mut pair = connected(true, false);
        pair.take_over_with(gateway(is_still_set));
        pair.run_ms(2_000);
        pair.gateway.sas.by_spi.values_mut().for_each(|sa| sa.mobike = true);

        pair.translate(ELSEWHERE);
        let theirs = pair.client.ike().sas().next().unwrap().spi;
        pair.client.ike().update(pair.now, theirs, |sa, cx| {
            let hash = |address: Ipv4Addr| nat_hash(sa.spi_i(), sa.spi_r(), address.into(), 4_500);
            let mut chain = Chain::of(&Notify::new(NotifyType::UPDATE_SA_ADDRESSES, &[]));
            chain.notify(&Notify::new(NotifyType::NAT_DETECTION_SOURCE_IP, &hash(ELSEWHERE)));
            chain.notify(&Notify::new(NotifyType::NAT_DETECTION_DESTINATION_IP, &hash(GATEWAY)));
            sa.send_request(cx, ExchangeType::Informational, &chain, Pending::Liveness);
        });
        pair.run_ms(1_000);

        let peer = pair.gateway.sas().next().unwrap().peer;
        assert_eq!(peer, SocketAddr::from((ELSEWHERE, 4_500)));
        assert_eq!(in_udp(&mut pair)[0], is_still_set);
    }
}

#[test]
fn mobike_move_to_ipv6_forces_udp_only_at_an_address_that_the_connection_names() {
    let mut config = gateway(true);
    config.connections[0].remote_addresses = vec!["2001:db8::1".parse().unwrap()];
    let settings = Settings::new(config);

    let forced = ["203.0.113.1", "2001:db8::1", "2001:db8::2"]
        .map(|to| settings.forces_udp_after_move("road", to.parse().unwrap()));
    assert_eq!(forced, [true, true, false]);
}

#[test]
fn gateway_fakes_no_nat_for_a_peer_that_is_behind_one() {
    let mut pair = Pair::new(gateway(true), ClientConfig { pretend_nat: true, ..client() }, 1);
    assert!(pair.connect());
    let sa = pair.gateway.sas.by_spi.values().next().unwrap();
    assert_eq!(sa.nat, Nat { local: false, remote: true });
}

#[test]
fn responder_forces_udp_by_the_senders_address() {
    let at = |name, force_udp, address: &str| {
        Connection::from(ConnectionOptions {
            force_udp,
            remote_addresses: vec![address.parse().unwrap()],
            ..Connection::new(name, psk()).options()
        })
    };
    let forced = |more: Option<Connection>| {
        let mut config = config();
        config.connections.extend([at("udp", true, "192.0.2.1"), at("esp", false, "192.0.2.2")]);
        config.connections.extend(more);
        let settings = Settings::new(config);
        ["192.0.2.1", "192.0.2.2", "192.0.2.3", "203.0.113.1", "2001:db8::1"]
            .map(|sender| settings.forces_udp_for(sender.parse().unwrap()))
    };
    let dynamic = at("dynamic", true, "branch.example");
    let mut limited = dynamic.clone();
    let network = TrafficSelector::prefix(Ipv4Addr::new(203, 0, 113, 0), 24);
    limited.admission.allowed_sources = vec![network.addresses];

    assert_eq!(forced(None), [true, false, false, false, false]);
    assert_eq!(forced(Some(at("six", true, "2001:db8::1"))), [true, false, false, false, true]);
    assert_eq!(forced(Some(dynamic.clone())), [true, false, true, true, false]);
    assert_eq!(forced(Some(limited)), [true, false, false, true, false]);
    assert_eq!(
        forced(Some(Connection::from(ConnectionOptions { disabled: true, ..dynamic.options() }))),
        forced(None)
    );
}
