//! Tests for peers that request each other's inner addresses.

use std::net::{IpAddr, Ipv4Addr};

use holdfast_crypto::SecretBytes;
use holdfast_ipsec::{Selectors, Spi, TrafficSelector};

use super::crowd::{Crowd, outer};
use super::{client, config, devices, lease};
use crate::ConnectionOptions;
use crate::codec::{Chain, Notify, NotifyType};
use crate::policy::algorithm::ChildSuite;
use crate::testing::ClientConfig;
use crate::{Connection, Identity, Refusal, Remark, Unique};

const fn inner(n: u8) -> TrafficSelector {
    TrafficSelector::host(Ipv4Addr::new(10, 77, 0, n))
}

fn network(length: u8) -> TrafficSelector {
    TrafficSelector::prefix(Ipv4Addr::new(10, 77, 0, 0), length)
}

/// Returns a peer with a unique identity that requests the selector `asks_for` for its side.
fn peer(n: u8, asks_for: TrafficSelector) -> ClientConfig {
    ClientConfig {
        address: outer(n),
        identity: format!("peer{n}@example.org").parse().unwrap(),
        local_ts: vec![asks_for],
        ..client()
    }
}

impl Crowd {
    /// Makes a peer request an additional Child SA, or a rekey of its existing Child SA.
    fn ask(&mut self, address: IpAddr, wanted: TrafficSelector, rekeys: bool) {
        self.ask_all(address, vec![wanted], rekeys);
    }

    fn ask_all(&mut self, address: IpAddr, wanted: Vec<TrafficSelector>, rekeys: bool) {
        let now = self.now;
        let ike = self.peers.get_mut(&address).unwrap().ike();
        ike.settings.config.connections[0].local_ts = vec![network(0)];
        let spi = *ike.sas.by_spi.keys().next().unwrap();
        let mut sa = ike.sas.by_spi.remove(&spi).unwrap();
        let child = sa.children.values().next().unwrap().parameters.clone();
        let mut chain = Chain::new();
        let old = child.inbound_spi;
        if rekeys {
            let spi = old.get().to_be_bytes();
            chain.notify(&Notify::about_esp(NotifyType::REKEY_SA, &spi));
        }
        let suite = ChildSuite::plain(child.inbound_key.algorithm(), child.esn);
        let selectors = Selectors { local: wanted, remote: child.selectors.remote.clone() };
        let place = if rekeys { old } else { Spi::new(u32::MAX).unwrap() };
        sa.request_child(&mut ike.sa_context(now), place, suite, (child.mode, selectors), chain);
        ike.sas.put_back(sa);
        ike.flush(now);
        self.run_ms(10_000);
    }

    fn refused(&self) -> u64 {
        self.gateway.counters().refused(Refusal::AddressTaken)
    }
}

#[test]
fn an_inner_address_stays_with_the_first_peer_that_requested_it() {
    let everything = TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0);
    for takes_over in [false, true] {
        let mut crowd = Crowd::new(config());
        assert_eq!(crowd.connect(peer(1, inner(5))), [inner(5)]);
        if takes_over {
            crowd.take_over();
        }
        assert_eq!(crowd.connect(peer(2, network(16))), [network(16)], "what is left");
        assert_eq!(crowd.connect(peer(3, everything)), [network(16)]);
        assert_eq!(crowd.connect(peer(4, inner(5))), [], "it is another's");
        crowd.ask(outer(2), inner(5), false);
        crowd.ask(outer(3), inner(5), true);
        assert_eq!(crowd.refused(), 3);
        for n in [1, 2, 3] {
            let expected = if n == 1 { inner(5) } else { network(16) };
            assert_eq!(crowd.held_by(outer(n)), [expected]);
            assert_eq!(crowd.committed_for(outer(n)), [expected], "peer {n}");
        }
        let reported: Vec<_> = crowd.remarks.iter().collect();
        let Remark::Refused(refused) = reported[0] else { panic!("{reported:?}") };
        assert_eq!(refused.peer.ip(), outer(4));
        assert_eq!(refused.identity.as_ref().unwrap().to_string(), "peer4@example.org");
        assert_eq!(refused.offered, "10.77.0.5 to 198.51.100.100");
        assert_eq!(refused.accepted, "10.77.0.5 is held by peer1@example.org at 198.51.100.1");
    }
}

#[test]
fn peer_with_a_whole_subnet_lets_others_claim_addresses_in_it_and_keeps_its_selectors() {
    let mut crowd = Crowd::new(config());
    assert_eq!(crowd.connect(peer(2, network(16))), [network(16)]);
    assert_eq!(crowd.connect(peer(1, inner(5))), [inner(5)]);
    // Two halves count as the whole network.
    let halves = [network(17), TrafficSelector::prefix(Ipv4Addr::new(10, 77, 128, 0), 17)];
    let split = ClientConfig { local_ts: halves.to_vec(), ..peer(3, inner(0)) };
    assert_eq!(crowd.connect(split), halves);
    assert_eq!(crowd.connect(peer(4, inner(6))), [inner(6)]);
    crowd.ask(outer(2), network(16), true);
    assert_eq!(crowd.committed_for(outer(2)), [network(16)]);
    // A subnet is claimed exclusively, except for the addresses that other peers already hold.
    assert_eq!(crowd.connect(peer(5, network(24))), [network(24)]);
    assert_eq!(crowd.connect(peer(6, inner(7))), []);
    assert_eq!(crowd.connect(peer(7, network(23))), [network(23)]);
    assert_eq!(crowd.refused(), 1);
}

#[test]
fn reauthentication_keeps_an_address_inside_another_peers_subnet() {
    let reconnecting = |n, wanted| ClientConfig { initial_contact: false, ..peer(n, wanted) };
    let mut crowd = Crowd::new(config());
    crowd.connect(reconnecting(1, inner(5)));
    assert_eq!(crowd.connect(reconnecting(2, network(24))), [network(24)], "all but that one");
    assert_eq!(crowd.connect(reconnecting(1, inner(5))), [inner(5)]);
    assert_eq!(crowd.committed_for(outer(1)), [inner(5); 2], "before the old IKE SA ends");
    assert_eq!(crowd.connect(reconnecting(2, inner(5))), []);
    assert_eq!(crowd.connect(reconnecting(2, inner(6))), [inner(6)]);
    assert_eq!(crowd.refused(), 1);
}

#[test]
fn a_dead_peer_loses_its_inner_address_to_a_peer_that_requests_it() {
    let mut crowd = Crowd::new(config());
    crowd.connect(peer(1, inner(5)));
    crowd.peers.remove(&outer(1));
    assert_eq!(crowd.connect(peer(2, inner(5))), [inner(5)]);
    assert_eq!(crowd.committed_for(outer(1)), []);
    // The same applies to CREATE_CHILD_SA on an established IKE SA.
    crowd.connect(peer(3, inner(6)));
    crowd.peers.remove(&outer(3));
    crowd.ask(outer(2), inner(6), false);
    assert_eq!(crowd.held_by(outer(2)).len(), 2);
    assert_eq!((crowd.committed_for(outer(3)), crowd.refused()), (vec![], 0));
}

#[test]
fn a_peer_replaces_a_live_session_of_its_identity_only_if_the_psk_is_not_shared() {
    let moved = |n| ClientConfig { address: outer(n), ..peer(1, inner(5)) };
    // Anybody who knows the shared key can claim to be peer 1.
    let mut crowd = Crowd::new(config());
    crowd.connect(moved(1));
    assert_eq!(crowd.connect(moved(2)), []);
    assert_eq!(crowd.committed_for(outer(1)), [inner(5)]);
    let reported = |crowd: &Crowd| {
        let places = crowd.remarks.iter().filter_map(|remark| match remark {
            Remark::DuplicateIdentity { known, new, replaces, .. } => {
                Some((known.ip(), new.ip(), *replaces))
            }
            Remark::Refused(_) => None,
        });
        places.collect::<Vec<_>>()
    };
    assert_eq!(reported(&crowd), [(outer(1), outer(2), false)]);
    // The claim is accepted once the first peer is gone.
    crowd.peers.remove(&outer(1));
    crowd.peers.remove(&outer(2));
    assert_eq!(crowd.connect(moved(3)), [inner(5)]);
    assert_eq!(crowd.committed_for(outer(1)), []);
    // The key of a connection with an exact `remote_id` proves that identity.
    let mut own = config();
    own.connections[0].remote_identity = Some("peer1@example.org".parse().unwrap());
    let mut crowd = Crowd::new(own);
    crowd.connect(moved(1));
    assert_eq!(crowd.connect(moved(2)), [inner(5)]);
    assert_eq!(reported(&crowd), [(outer(1), outer(2), true)]);
    assert_eq!((crowd.committed_for(outer(1)), crowd.held_by(outer(1))), (vec![], vec![]));
}

#[test]
fn peers_with_the_same_private_ip_identity_behind_different_nats_coexist() {
    let home = |n, inner| {
        let identity = Identity::Ipv4(Ipv4Addr::new(192, 168, 1, 2));
        ClientConfig { identity, ..peer(n, inner) }
    };
    let mut crowd = Crowd::new(config());
    crowd.connect(home(1, inner(11)));
    crowd.connect(home(2, inner(12)));
    assert_eq!(crowd.committed_for(outer(1)), [inner(11)]);
    assert_eq!(crowd.committed_for(outer(2)), [inner(12)]);
    // At the same outer address, the later peer replaces the earlier one unless `unique` is
    // `Never`.
    for (unique, expected) in [(Unique::Replace, 1), (Unique::Never, 2)] {
        let mut config = config();
        config.connections[0].unique = unique;
        let mut crowd = Crowd::new(config);
        crowd.connect(home(1, inner(11)));
        crowd.connect(home(1, inner(12)));
        assert_eq!(crowd.committed_for(outer(1)).len(), expected, "{unique:?}");
    }
}

#[test]
fn an_inner_address_is_reserved_for_the_connection_with_the_narrowest_remote_ts() {
    let connection = |name: &str, remote| {
        Connection::from(ConnectionOptions {
            remote_ts: vec![remote],
            remote_identity: Some(format!("{name}@example.org").parse().unwrap()),
            psk: SecretBytes::from(name.as_bytes()),
            ..Connection::from(ConnectionOptions {
                name: name.to_owned(),
                ..config().connections[0].options()
            })
            .options()
        })
    };
    let mut both = config();
    both.connections = vec![connection("site", network(16)), connection("boss", inner(5))];
    let of = |n, name: &str, wanted| ClientConfig {
        identity: format!("{name}@example.org").parse().unwrap(),
        psk: SecretBytes::from(name.as_bytes()),
        ..peer(n, wanted)
    };
    let mut crowd = Crowd::new(both);
    assert_eq!(crowd.connect(of(1, "site", inner(5))), [], "also while nobody else asked for it");
    assert_eq!(crowd.connect(of(1, "site", network(24))), [network(24)]);
    assert_eq!(crowd.connect(of(2, "boss", inner(5))), [inner(5)], "it is not the site's");
    let Some(Remark::Refused(refused)) = crowd.remarks.first() else { panic!("nothing is said") };
    assert_eq!(refused.accepted, "10.77.0.5 is reserved for connection boss");
}

fn for_domain(name: &str, remote: TrafficSelector) -> Connection {
    Connection::from(ConnectionOptions {
        name: name.to_owned(),
        remote_identity: Identity::parse_remote("*@example.org"),
        remote_ts: vec![remote],
        ..config().connections.remove(0).options()
    })
}

#[test]
fn peer_of_a_wider_connection_gets_no_address_of_a_narrower_one_that_would_also_admit_it() {
    let mut both = config();
    both.connections[0].remote_identity = Some(peer(1, inner(5)).identity);
    both.connections.push(for_domain("boss", inner(5)));
    let mut crowd = Crowd::new(both);
    assert_eq!(crowd.connect(peer(1, inner(5))), []);
}

#[test]
fn peer_with_a_wildcard_connections_psk_cannot_displace_a_live_peer_of_the_same_identity() {
    let mut shared = config();
    shared.connections = vec![for_domain("road", network(16))];
    let mut crowd = Crowd::new(shared);
    crowd.connect(peer(1, inner(5)));
    assert_eq!(crowd.connect(ClientConfig { address: outer(2), ..peer(1, inner(5)) }), []);
    assert_eq!(crowd.committed_for(outer(1)), [inner(5)]);
}

#[test]
fn a_peer_gets_as_many_traffic_selectors_as_a_payload_holds_also_in_a_rekey() {
    let networks = |count: u8| -> Vec<TrafficSelector> {
        (0..count).map(|n| TrafficSelector::prefix(Ipv4Addr::new(10, 77, n, 0), 24)).collect()
    };
    let mut crowd = Crowd::new(config());
    let office = ClientConfig { local_ts: networks(255), ..peer(1, inner(1)) };
    assert_eq!(crowd.connect(office), networks(255), "in IKE_AUTH");
    crowd.ask_all(outer(1), networks(255), true);
    assert_eq!(crowd.gateway.counters().child_rekeys, 1);
    assert_eq!(crowd.held_by(outer(1)), networks(255), "in a rekey");
    let mut crowd = Crowd::new(config());
    crowd.connect(peer(1, inner(1)));
    crowd.ask_all(outer(1), networks(255), false);
    let held = crowd.held_by(outer(1));
    assert_eq!((held.len(), crowd.gateway.sas().count()), (256, 1), "in CREATE_CHILD_SA");
}

#[test]
fn a_peer_may_have_one_child_sa_per_subnet_up_to_the_limit() {
    let mut crowd = Crowd::new(config());
    crowd.connect(peer(1, inner(0)));
    for n in 1..=130 {
        crowd.ask(outer(1), inner(n), false);
    }
    assert_eq!(crowd.held_by(outer(1)).len(), 128);
    assert_eq!(crowd.gateway.counters().refused(Refusal::SaLimit), 3);
    assert_eq!(crowd.gateway.sas().count(), 1);
}

/// Returns a connection for test peer number `n` with the remote network 10.77.0.0/`length`, which
/// prefix NAT translates to 10.`to`.0.0/`length` if `to` is given.
fn partner(n: u8, length: u8, to: Option<u8>) -> Connection {
    let map = |to| holdfast_ipsec::PrefixMap {
        peer: network(length).addresses,
        mapped: TrafficSelector::prefix(Ipv4Addr::new(10, to, 0, 0), length).addresses,
    };
    Connection::from(ConnectionOptions {
        name: format!("partner{n}"),
        remote_ts: vec![network(length)],
        prefix_maps: to.map(map).into_iter().collect(),
        remote_identity: Some(format!("peer{n}@example.org").parse().unwrap()),
        psk: SecretBytes::from(&[n; 16][..]),
        ..config().connections[0].options()
    })
}

fn connect_partner(crowd: &mut Crowd, n: u8, wanted: TrafficSelector) -> Vec<TrafficSelector> {
    crowd.connect(ClientConfig { psk: SecretBytes::from(&[n; 16][..]), ..peer(n, wanted) })
}

#[test]
fn peers_with_different_prefix_nat_mappings_may_use_the_same_inner_address() {
    for takes_over in [false, true] {
        let mut all = config();
        // Without the maps, the narrower network of partner 2 would reserve the address.
        all.connections =
            vec![partner(1, 16, Some(201)), partner(2, 24, Some(202)), partner(3, 16, None)];
        let mut crowd = Crowd::new(all);
        for n in 1..=3 {
            assert_eq!(connect_partner(&mut crowd, n, inner(5)), [inner(5)], "partner {n}");
            if takes_over {
                crowd.take_over();
            }
        }
        for n in 1..=3 {
            assert_eq!(crowd.committed_for(outer(n)), [inner(5)], "partner {n}");
        }
        assert_eq!(crowd.refused(), 0);
    }
}

/// Returns those `n` of 77, 201 and 202 for which the gateway has reserved the inner
/// address 10.`n`.0.5 for a peer.
fn claimed_networks(crowd: &Crowd) -> Vec<u8> {
    let is_held = |it: &u8| crowd.gateway.sas.claimant_of([10, *it, 0, 5].into()).is_some();
    [77, 201, 202].into_iter().filter(is_held).collect()
}

#[test]
fn peers_inner_address_is_remapped_when_its_connection_changes_name_and_prefix_nat_at_once() {
    let mut crowd =
        Crowd::new(crate::IkeConfig { connections: vec![partner(1, 16, None)], ..config() });
    connect_partner(&mut crowd, 1, inner(5));
    let spi = *crowd.gateway.sas.by_spi.keys().next().unwrap();
    let named = |name: &str, to| {
        vec![Connection::from(ConnectionOptions {
            name: name.to_owned(),
            ..partner(1, 16, to).options()
        })]
    };
    for (name, to) in [("a", Some(201)), ("b", None), ("c", Some(201)), ("d", Some(202))] {
        crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(named(name, to)));
        let verdict = crowd.gateway.review(spi, &[]);
        assert_eq!(verdict, crate::Verdict::Moves(name.to_owned()));
        crowd.gateway.enforce(crowd.now, spi, verdict);
        assert_eq!(claimed_networks(&crowd), [to.unwrap_or(77)], "{name}");
    }
    // The name returns, without a prefix map, before the SA has moved.
    crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(named("e", None)));
    crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(named("d", None)));
    assert_eq!(claimed_networks(&crowd), [77]);
}

#[test]
fn claimed_inner_address_follows_changes_of_the_prefix_map_and_ends_with_the_sa() {
    let mut crowd =
        Crowd::new(crate::IkeConfig { connections: vec![partner(1, 16, None)], ..config() });
    connect_partner(&mut crowd, 1, inner(5));
    for to in [Some(201), Some(201), None, Some(201), Some(202)] {
        crowd
            .gateway
            .swap_connections(&mut crate::PreparedConnections::new(vec![partner(1, 16, to)]));
        assert_eq!(claimed_networks(&crowd), [to.unwrap_or(77)]);
    }
    crowd.log_out(1);
    assert_eq!(crowd.gateway.sas.held_up_to(&crowd.gateway.settings, [10, 202, 0, 5].into()), None);
}

#[test]
fn tunnels_to_one_subnet_back_each_other_up_only_if_their_prefix_nat_mappings_are_equal() {
    let backup =
        |to| Connection::from(ConnectionOptions { metric: 10, ..partner(2, 16, to).options() });
    let primary = partner(1, 16, Some(201));
    let alternatives =
        [Some(201), Some(202), None].map(|to| primary.is_alternative_to(&backup(to)));
    assert_eq!(alternatives, [true, false, false]);
}

#[test]
fn claim_ends_when_a_change_gives_its_address_to_another_connection() {
    let elsewhere = TrafficSelector::prefix(Ipv4Addr::new(10, 77, 9, 0), 24);
    for remote_ts in [network(16), elsewhere] {
        let connections = vec![partner(1, 16, None)];
        let mut crowd = Crowd::new(crate::IkeConfig { connections, ..config() });
        assert_eq!(connect_partner(&mut crowd, 1, network(23)), [network(23)]);
        let first = Connection::from(ConnectionOptions {
            remote_ts: vec![remote_ts],
            ..partner(1, 16, None).options()
        });
        let changed = vec![first, partner(2, 24, None)];
        crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(changed));
        assert_eq!(connect_partner(&mut crowd, 2, inner(5)), [inner(5)]);
        assert_eq!(crowd.committed_for(outer(1)), [network(23)], "it keeps the rest");
    }
}

#[test]
fn claim_ends_when_a_change_makes_it_a_whole_network_of_its_connection() {
    let mut crowd = Crowd::new(config());
    assert_eq!(crowd.connect(peer(1, network(23))), [network(23)]);
    assert_eq!(crowd.connect(peer(2, inner(5))), []);
    let mut narrowed = config().connections;
    narrowed[0].remote_ts = vec![network(24)];
    crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(narrowed));
    assert_eq!(crowd.connect(peer(3, inner(5))), [inner(5)]);
}

#[test]
fn mapped_prefix_of_a_narrower_connection_is_reserved() {
    let connections = vec![partner(1, 0, None), partner(2, 24, Some(202))];
    let mut crowd = Crowd::new(crate::IkeConfig { connections, ..config() });
    assert_eq!(connect_partner(&mut crowd, 1, TrafficSelector::host([10, 202, 0, 5].into())), []);
    assert_eq!(connect_partner(&mut crowd, 1, inner(5)), [inner(5)]);
}

/// Returns the connection of test peer 9, with the remote addresses 10.9.0.`first` to `last`.
fn site_at_the_pool(first: u8, last: u8) -> Connection {
    let remote_ts = vec![TrafficSelector::any_of(devices::range(first, last))];
    Connection::from(ConnectionOptions { remote_ts, ..partner(9, 16, None).options() })
}

#[test]
fn pool_leases_no_address_of_a_narrower_connection() {
    let mut config = devices::gateway(lease::pool());
    config.connections.push(site_at_the_pool(1, 99));
    let mut crowd = Crowd::new(config);
    let wishing = |n| devices::wishing(devices::at(n), devices::inner(5));
    assert_eq!(crowd.log_in(wishing(1)), [devices::inner(100)]);
    let identity = "other@example.org".parse().unwrap();
    assert!(crowd.log_in(ClientConfig { identity, ..wishing(2) }).is_empty());
}

#[test]
fn claim_of_a_wider_connection_does_not_block_a_pool() {
    let mut config = devices::gateway(lease::pool());
    config.connections.push(site_at_the_pool(0, 255));
    let mut crowd = Crowd::new(config);
    let half = TrafficSelector::any_of(devices::range(0, 127));
    assert_eq!(connect_partner(&mut crowd, 9, half), [half]);
    assert_eq!(crowd.log_in(devices::at(1)).len(), 1);
    assert_eq!([1, 9].map(|n| crowd.committed_for(outer(n)).len()), [1, 1]);
}

#[test]
fn narrowing_deletes_only_the_child_sas_with_nothing_left_also_after_a_rename() {
    for name in ["partner1", "renamed"] {
        let connections = vec![partner(1, 16, None)];
        let mut crowd = Crowd::new(crate::IkeConfig { connections, ..config() });
        connect_partner(&mut crowd, 1, network(23));
        crowd.ask(outer(1), TrafficSelector::host([10, 77, 9, 9].into()), false);
        assert_eq!(crowd.committed_for(outer(1)).len(), 2);
        let narrowed = vec![Connection::from(ConnectionOptions {
            name: name.to_owned(),
            ..partner(1, 24, None).options()
        })];
        crowd.gateway.swap_connections(&mut crate::PreparedConnections::new(narrowed));
        let spi = *crowd.gateway.sas.by_spi.keys().next().unwrap();
        let verdict = crowd.gateway.review(spi, &[]);
        crowd.gateway.enforce(crowd.now, spi, verdict);
        crowd.run_ms(100);
        assert_eq!(crowd.committed_for(outer(1)), [network(23)], "{name}");
    }
}
