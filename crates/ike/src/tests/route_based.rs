//! Tests of the selectors, duplicates and workers of route-based connections.

use std::sync::Arc;

use holdfast_ipsec::{AddressRange, Selectors, TrafficSelector};
use ipnet::IpNet;

use super::auto_start::request_missing;
use super::{CLIENT, assert_agreement, client, config, the_child, the_ike_sa};
use crate::ConnectionOptions;
use crate::testing::{ClientConfig, Pair};
use crate::{Connection, IkeConfig, Link, Routing, Verdict};

const ANY: &str = "0.0.0.0/0";
const BOTH: &str = "0.0.0.0/0 ::/0";

fn networks(list: &str) -> Vec<TrafficSelector> {
    let range = |text: &str| match text.parse().unwrap() {
        IpNet::V4(net) => AddressRange::V4(net.network(), net.broadcast()),
        IpNet::V6(net) => AddressRange::V6(net.network(), net.broadcast()),
    };
    list.split(' ').map(range).map(TrafficSelector::any_of).collect()
}

fn gateway(routing: Routing) -> IkeConfig {
    let mut ours = config();
    ours.connections[0].routing = Some(Arc::new(routing));
    ours
}

fn with_link(link: &str) -> Routing {
    Routing { links: vec![Link::new(link.parse().unwrap())], ..Routing::default() }
}

fn in_site() -> Routing {
    Routing { site: Some("cloud".to_owned()), ..Routing::default() }
}

/// Connects a peer that allows the gateway's networks `local` and its own networks `remote`.
fn connect(ours: IkeConfig, [local, remote]: [&str; 2], we_initiate: bool, seed: u64) -> Pair {
    let theirs =
        ClientConfig { local_ts: networks(remote), remote_ts: networks(local), ..client() };
    let mut pair = Pair::new(ours, theirs, seed);
    if we_initiate {
        pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    } else {
        assert!(pair.connect());
    }
    pair.run_ms(1_000);
    pair
}

/// Rekeys the only Child SA from each side in turn.
fn rekey(pair: &mut Pair) {
    for by_gateway in [true, false] {
        let (ours, theirs) = (the_child(pair), pair.client.children().next().unwrap().inbound_spi);
        match by_gateway {
            true => pair.gateway.rekey_child(pair.now, ours).unwrap(),
            false => pair.client.ike().rekey_child(pair.now, theirs).unwrap(),
        }
        pair.run_ms(10_000);
        assert_ne!(the_child(pair), ours);
        assert_agreement(pair);
    }
}

#[track_caller]
fn assert_selectors(pair: &Pair, expected: [&str; 2]) {
    let [local, remote] = expected.map(networks);
    assert_eq!(pair.committed.children[&the_child(pair)].1.selectors, Selectors { local, remote });
}

#[test]
fn selectors_are_any_to_any_unless_the_peer_narrows_them_in_both_roles_and_at_rekeys() {
    let narrow = ["198.51.100.0/24 169.254.0.1/32", "10.0.0.0/8 169.254.0.2/32"];
    for we_initiate in [true, false] {
        for (routing, offered, agreed) in [
            (Routing::default(), [BOTH; 2], [ANY; 2]),
            (with_link("fd00::1/126"), [BOTH; 2], [BOTH; 2]),
            (with_link("fd00::1/126"), [ANY; 2], [ANY; 2]),
            (Routing::default(), narrow, narrow),
        ] {
            let mut pair = connect(gateway(routing), offered, we_initiate, 1);
            assert_selectors(&pair, agreed);
            pair.take_over();
            rekey(&mut pair);
            assert_selectors(&pair, agreed);
        }
    }
}

#[test]
fn each_ip_version_gets_its_own_child_sa_with_per_subnet_pair() {
    let mut ours = gateway(Routing::default());
    ours.connections[0].per_subnet_pair = true;
    ours.connections[0].local_ts.extend(networks("fd00::/64"));
    ours.connections[0].remote_ts.extend(networks("10.78.0.0/16 fd77::/64"));
    let mut pair = connect(ours, [BOTH; 2], true, 2);
    request_missing(&mut pair);
    pair.run_ms(1_000);
    let remote = pair.committed.children.values().map(|(_, it)| it.selectors.remote.clone());
    assert_eq!(super::sorted(remote.collect()), [ANY, "::/0"].map(networks));
}

#[test]
fn changed_remote_ts_keeps_the_child_sa_and_its_selectors() {
    for agreed in [[ANY; 2], [ANY, "10.77.1.0/24"]] {
        let mut ours = gateway(Routing::default());
        let mut pair = connect(ours.clone(), agreed, false, 3);
        ours.connections[0].remote_ts = networks("172.16.0.0/24");
        pair.take_over_with(ours);
        assert_eq!(pair.gateway.review(the_ike_sa(&pair), &[]), Verdict::Stays);
        rekey(&mut pair);
        assert_selectors(&pair, agreed);
    }
}

#[test]
fn narrowed_tunnel_lacks_nothing_if_it_carries_the_routes_or_the_bgp_session() {
    let bgp = || Routing { uses_bgp: true, ..with_link("169.254.0.1/30") };
    for (routing, agreed, missing_and_partial) in [
        (Routing::default(), [ANY, "10.0.0.0/8"], (0, 0)),
        (Routing::default(), [ANY, "10.77.1.0/24"], (0, 1)),
        (Routing::default(), [ANY, "172.16.0.0/24"], (1, 0)),
        (bgp(), [ANY, "10.77.1.0/24 169.254.0.2/32"], (0, 0)),
        (bgp(), ["198.51.100.0/24", "10.0.0.0/8"], (0, 1)),
    ] {
        let state = connect(gateway(routing), agreed, false, 4).gateway.connection_state("road");
        assert_eq!((state.missing.len(), state.partial.len()), missing_and_partial, "{agreed:?}");
    }
}

#[test]
fn selectors_neither_claim_addresses_nor_conflict_with_a_narrower_connection() {
    let mut ours = gateway(Routing::default());
    let other = Connection::new("other", b"another key"[..].into());
    ours.connections.push(Connection::from(ConnectionOptions {
        remote_ts: networks("10.77.1.0/24"),
        ..other.options()
    }));
    let agreed = [ANY, "10.77.1.0/25 10.77.2.0/24"];
    let pair = connect(ours, agreed, false, 5);
    assert_selectors(&pair, agreed);
    assert!(pair.gateway.sas.claimant_of([10, 77, 2, 1].into()).is_none());
}

#[test]
fn tunnels_of_one_site_share_a_worker_and_a_rekey_moves_a_tunnel_that_joins_it() {
    let worker = |seed: u64| {
        let [mut member, alone] =
            [in_site(), Routing::default()].map(|it| IkeConfig { workers: 16, ..gateway(it) });
        member.connections[0].remote_ts = networks(&format!("10.{seed}.0.0/16"));
        let first = the_child(&connect(member.clone(), [ANY; 2], seed.is_multiple_of(2), seed));
        let mut joining = connect(alone, [ANY; 2], true, seed);
        joining.take_over_with(member);
        rekey(&mut joining);
        [first, the_child(&joining)].map(|spi| spi.worker(15))
    };
    let workers: Vec<u32> = (0..4).flat_map(worker).collect();
    assert_eq!(workers, [workers[0]; 8]);
}

/// Returns a gateway with two tunnels of one site. Only the peer of "second" still answers.
fn two_tunnels() -> Pair {
    let (mut ours, psk) = (gateway(in_site()), b"the second key"[..].into());
    ours.connections[0].liveness_s = Some(10);
    let second = Connection::from(ConnectionOptions {
        name: "second".to_owned(),
        psk,
        ..ours.connections[0].options()
    });
    let mut theirs = ClientConfig::new(CLIENT, super::GATEWAY, second.psk.clone());
    (theirs.local_ts, theirs.remote_ts) = (networks(ANY), networks(ANY));
    ours.connections.push(second);
    let mut pair = connect(ours, [ANY; 2], false, 6);
    pair.client = crate::testing::Client::new(theirs, [7; 32]);
    assert!(pair.connect());
    pair.run_ms(1_000);
    pair
}

#[test]
fn tunnels_with_the_same_selectors_and_peer_identity_are_not_duplicates() {
    let pair = two_tunnels();
    for name in ["road", "second"] {
        assert!(pair.gateway.connection_state(name).has_child, "{name}");
        assert_eq!(pair.gateway.find_duplicate(name), None);
    }
}

#[test]
fn silent_tunnel_is_down_but_keeps_its_sas_if_another_of_its_site_answers() {
    let mut pair = two_tunnels();
    pair.run_ms(45_000);
    let is_up = |name| pair.gateway.connection_state(name).has_child;
    assert_eq!(["road", "second"].map(is_up), [false, true]);
    assert_eq!(pair.committed.children.len(), 2);
}
