//! Interoperability tests with strongSwan, an independent implementation of IKEv2 and ESP, as the
//! peer.
//!
//! The tests use Debian's packages and, unless they say otherwise, strongSwan's default proposals.
//! Needs root.
#![allow(clippy::expect_used, clippy::panic, reason = "a test's helper fails its test")]

mod certificates;
#[path = "../../support/common/mod.rs"]
mod common;
mod eap_tls;
mod import;
mod profiles;
mod users;

use common::{PATIENCE, Plan, Scene, allow_ipv6, responding_targets, serve_target_number};
use holdfast_testbed::member::Cluster;
use holdfast_testbed::peer::{Connection, Daemon};
use holdfast_testbed::peers::{Peer, inner};
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, CLIENT_OUTER, CLIENT_OUTER_V6, COMMON, COMMON_V6, SERVICE_V6,
};
use holdfast_testbed::wait::wait_until;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns the SPIs of the client's Child SAs, as `swanctl` lists them.
fn child_spis(scene: &Scene) -> Vec<String> {
    let list = scene.client.list().expect("swanctl lists");
    let directions = list
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("in ") || line.starts_with("out "));
    directions.filter_map(|line| line.split_whitespace().nth(1)).map(str::to_owned).collect()
}

/// Returns the SPIs of the client's IKE SAs, as `swanctl` lists them.
fn ike_spis(scene: &Scene) -> Vec<String> {
    let list = scene.client.list().expect("swanctl lists");
    let headers = list.lines().filter(|line| line.contains("IKEv2"));
    headers.map(|line| line.split_once("IKEv2").map_or("", |(_, spis)| spis).to_owned()).collect()
}

fn wait_for_change<T: PartialEq>(what: &str, scene: &Scene, before: &T, look: fn(&Scene) -> T) {
    let changed = wait_until(what, PATIENCE, || Ok((look(scene) != *before).then_some(())));
    if changed.is_err() {
        scene.explain();
    }
    changed.expect(what);
}

#[test]
fn default_settings_connect_and_connections_reach_every_target() {
    let scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    let made = holdfast_testbed::fetch::short_connections(&scene.bed.topology.client, 100)
        .expect("threads start");
    if !made.failures.is_empty() {
        scene.explain();
    }
    assert_eq!(made.failures, Vec::<String>::new());
    assert_eq!(made.per_target.len(), 3, "{:?}", made.per_target);
}

#[test]
fn download_works_over_an_outside_mtu_of_1400() {
    let narrow = |cluster: &mut Cluster, bed: &Testbed| {
        let members = (1..=3).map(|number| bed.topology.member(number));
        for host in members.chain([Ok(&bed.topology.client)]) {
            host?.links("link set outside mtu 1400\n")?;
        }
        cluster.start_all(bed)
    };
    let scene = Plan::default().build_with(narrow).expect("a cluster");
    scene.connect_all().expect("the tunnel comes up");
    let download = scene.bed.start_download().expect("a download starts");
    scene.wait_for("the end of a download", |_| download.is_done());
    let download = download.finish().expect("a download");
    assert_eq!(download.failure, None);
    assert_eq!(download.sha256, scene.bed.content.sha256);
}

#[test]
fn traffic_continues_when_the_client_rekeys_its_child_sa_and_ike_sa() {
    let scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.expect_traffic();
    let child = child_spis(&scene);
    scene.client.rekey_child().expect("a rekey starts");
    wait_for_change("a new Child SA", &scene, &child, child_spis);
    scene.expect_traffic();
    let ike = ike_spis(&scene);
    scene.client.rekey_ike().expect("a rekey starts");
    wait_for_change("a new IKE SA", &scene, &ike, ike_spis);
    scene.expect_traffic();
    scene.client.rekey_child().expect("a rekey starts");
    scene.expect_traffic();
}

/// The IKE SA uses an elliptic curve, but the client requires another PFS group for its Child SAs,
/// which only becomes visible at a rekey.
#[test]
fn child_sa_with_its_own_pfs_group_is_rekeyed_after_each_of_three_failovers() {
    let child_settings = "esp_proposals = aes256gcm16-modp2048".to_owned();
    let connection = Connection { child_settings, ..Connection::default() };
    let mut scene =
        Scene::connected(&connection, "policy = \"renew\"").expect("the tunnel comes up");
    for _ in 0..3 {
        scene.expect_traffic();
        let before = scene.cluster.wait_until_ready(PATIENCE).expect("every member is ready");
        let child = child_spis(&scene);
        scene.cluster.kill(before).expect("the owner runs");
        scene.cluster.bury(before).expect("it is gone");
        wait_for_change("a renewed Child SA", &scene, &child, child_spis);
        scene.expect_traffic();
        scene.cluster.start(&scene.bed, before).expect("it comes back");
    }
    let sas = scene.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}

#[test]
fn a_connection_ended_by_the_client_can_be_made_again() {
    let scene = Scene::connected(&Connection::default(), "").expect("the tunnel comes up");
    scene.client.terminate().expect("a DELETE is answered");
    scene.client.initiate().expect("the tunnel comes up again");
    scene.expect_traffic();
}

#[test]
fn wrong_pre_shared_key_is_refused_with_authentication_failed() {
    let wrong =
        Connection { pre_shared_key: "not the right one".to_owned(), ..Connection::default() };
    let scene = Scene::build(&wrong, "").expect("the bed stands");
    let refusal = scene.client.initiate().expect_err("a wrong key must not connect").to_string();
    assert!(refusal.contains("AUTHENTICATION_FAILED") || refusal.contains("failed"), "{refusal}");
    assert!(scene.client.last_words(40).contains("AUTH_FAILED"), "the refusal has a name");
}

#[test]
fn non_default_ike_and_esp_proposals_connect() {
    let mut scene = Scene::build(&Connection::default(), "").expect("the bed stands");
    for (ike, esp) in [
        ("aes256gcm16-prfsha384-ecp384", "aes256gcm16"),
        ("aes256-sha256-modp2048", "aes128gcm16"),
        ("aes128-sha384-ecp256", "aes256gcm16-ecp256"),
        ("aes256-sha512-ecp521", "aes256-sha256-modp4096"),
    ] {
        connects_with(&mut scene, ike, esp);
    }
}

#[test]
fn every_esp_cipher_family_connects() {
    let ours = "esp_proposals = [\"aes192gcm16\", \"chacha20poly1305\", \"aes256-sha256\", \
                \"aes192ctr-sha512\"]";
    let mut scene = Scene::build(&Connection::default(), ours).expect("the bed stands");
    for esp in ["aes192gcm16", "chacha20poly1305", "aes256-sha256", "aes192ctr-sha512"] {
        connects_with(&mut scene, "aes256gcm16-prfsha256-ecp256", esp);
    }
}

#[test]
fn legacy_algorithms_connect_when_configured() {
    let ours = "ike_proposals = [\"aes256-sha256-modp2048\", \"aes256-sha1-modp1024\"]\n\
                esp_proposals = [\"aes256gcm16\", \"aes256-sha1\"]";
    let mut scene = Scene::build(&Connection::default(), ours).expect("the bed stands");
    connects_with(&mut scene, "aes256-sha1-modp1024", "aes256-sha1-modp1024");
    connects_with(&mut scene, "aes256-sha256-modp2048", "aes256-sha1");
}

/// Asserts that a client that offers only these proposals gets a tunnel that carries traffic before
/// and after a rekey.
fn connects_with(scene: &mut Scene, ike: &str, esp: &str) {
    scene.client.stop();
    let connection = Connection {
        connection_settings: format!("proposals = {ike}"),
        child_settings: format!("esp_proposals = {esp}"),
        ..Connection::default()
    };
    scene.client = scene.bed.start_client(&connection).expect("the client starts");
    let up = scene.client.initiate();
    if up.is_err() {
        scene.explain();
    }
    up.unwrap_or_else(|e| panic!("{ike} / {esp}: {e}"));
    scene.expect_traffic();
    scene.client.rekey_child().expect("a rekey starts");
    scene.expect_traffic();
    scene.client.terminate().expect("a DELETE is answered");
}

#[test]
fn client_cannot_take_the_traffic_of_another_client_with_overlapping_selectors() {
    let key = "known to all of them";
    let road =
        format!("[[connection]]\nname = \"road\"\npsk = \"{key}\"\nremote_ts = [\"10.77.0.0/16\"]");
    let mut scene = Plan { settings: road, ..Plan::default() }.build().expect("the bed stands");
    let (first, second) = (2, 3);
    // The second client asks for the whole network, for all addresses, and for the first client's
    // address.
    let child = |name: &str, own: &str| {
        format!("}}\n{name} {{\nlocal_ts = {own}\nremote_ts = {COMMON}/32\n")
    };
    let greedy = format!(
        "local_ts = 10.77.0.0/16\n{}{}",
        child("all", "0.0.0.0/0"),
        child("twin", &format!("{}/32", inner(first)))
    );
    for (number, child_settings) in [(first, String::new()), (second, greedy)] {
        let pre_shared_key = key.to_owned();
        let connection = Connection { pre_shared_key, child_settings, ..Connection::default() };
        let peer = Peer::start(&scene.bed, number, &connection, &Daemon::default());
        scene.peers.push(peer.expect("the client starts"));
    }
    scene.swan(first).initiate().expect("the tunnel comes up");
    scene.expect_traffic_of(first);
    scene.swan(second).initiate().expect("it gets what is left");
    scene.expect_traffic_of(first);
    scene.expect_traffic_of(second);
    let ask =
        |child| scene.swan(second).control(&["--initiate", "--child", child, "--timeout", "20"]);
    ask("all").expect("it gets what is left again");
    scene.expect_traffic_of(first);
    ask("twin").expect_err("the address is the first one's");
    assert!(scene.swan(second).last_words(20).contains("TS_UNACCEPT"), "the refusal has a name");
    scene.expect_traffic_of(first);
    let (owner, _) = scene.owner();
    scene.cluster.kill(owner).expect("it runs");
    scene.wait_for_new_owner(owner);
    scene.expect_traffic_of(first);
    // Now the reverse order: the second client is connected before the first.
    scene.swan(first).terminate().expect("a DELETE is answered");
    scene.swan(first).initiate().expect("the tunnel comes up again");
    scene.expect_traffic_of(first);
    scene.expect_traffic_of(second);
}

#[test]
fn inner_ipv6_reaches_every_target_before_and_after_a_failover() {
    let selectors = format!(
        "local_ts = {CLIENT_INNER}/32,{CLIENT_INNER_V6}/128\n\
         remote_ts = {COMMON}/32,{SERVICE_V6}/128"
    );
    let connection = Connection { child_settings: selectors, ..Connection::default() };
    let mut scene = Scene::build(&connection, "").expect("the bed stands");
    let over = Arc::new(AtomicBool::new(false));
    for (number, target) in (1..).zip(&scene.bed.topology.targets) {
        serve_target_number(target, "inside", number, &over);
    }
    let address = format!("addr add {CLIENT_INNER_V6}/128 dev lo nodad\n");
    allow_ipv6(&scene.bed.topology.client);
    scene.bed.topology.client.links(&address).expect("an address");
    scene.connect_all().expect("the tunnel comes up");
    let every_target = BTreeSet::from([1, 2, 3]);
    let answers =
        |scene: &Scene| responding_targets(&scene.bed.topology.client, 40) == every_target;
    scene.wait_for("answers over IPv6", answers);
    scene.expect_traffic();
    let (owner, _) = scene.owner();
    scene.cluster.kill(owner).expect("it runs");
    scene.wait_for("answers over IPv6 through another owner", answers);
    scene.expect_traffic();
    over.store(true, Ordering::Relaxed);
}

#[test]
fn client_with_outer_ipv6_stays_connected_after_a_failover() {
    // This overrides the default, because strongSwan uses the last of two equal settings.
    let settings = format!("remote_addrs = {COMMON_V6}");
    let connection = Connection { connection_settings: settings, ..Connection::default() };
    let mut scene = Scene::build(&connection, "").expect("the bed stands");
    let client = &scene.bed.topology.client;
    allow_ipv6(client);
    client
        .links(&format!("addr add {CLIENT_OUTER_V6}/64 dev outside nodad\n"))
        .expect("an address");
    scene.connect_all().expect("the tunnel comes up");
    scene.expect_traffic();
    let list = scene.client.list().expect("swanctl lists");
    assert!(list.contains(&COMMON_V6.to_string()), "{list}");
    let before = ike_spis(&scene);
    let (owner, _) = scene.owner();
    scene.cluster.kill(owner).expect("it runs");
    scene.wait_for_new_owner(owner);
    scene.expect_traffic();
    assert_eq!(ike_spis(&scene), before, "the client has not connected anew");
}

/// strongSwan only responds here. Whatever ends the tunnel, the cluster initiates it again and
/// creates no duplicate.
#[test]
fn cluster_initiated_tunnel_survives_failover_and_returns_after_peer_restart() {
    let ours = format!("remote_addresses = [\"{CLIENT_OUTER}\"]\nstart = \"now\"\nliveness_s = 2");
    let settings = Plan { large_file_bytes: 60 << 20, settings: ours, ..Plan::default() };
    let mut scene = settings.build().expect("the bed stands");
    let is_up = |scene: &Scene| ike_spis(scene).len() == 1 && child_spis(scene).len() == 2;
    scene.wait_for("a tunnel that the cluster began", is_up);
    scene.expect_traffic();
    let (download, before) = (scene.bed.start_download().expect("it starts"), ike_spis(&scene));
    let (owner, _) = scene.owner();
    scene.cluster.kill(owner).expect("it runs");
    scene.wait_for_new_owner(owner);
    scene.wait_for("the end of a download", |_| download.is_done());
    let download = download.finish().expect("a download");
    assert_eq!((download.failure, download.sha256), (None, scene.bed.content.sha256.clone()));
    assert_eq!(ike_spis(&scene), before, "the successor has nothing to dial");
    for in_order in [true, false] {
        if in_order {
            scene.client.stop();
        } else {
            scene.client.kill_now();
        }
        scene.client = scene.bed.start_client(&Connection::default()).expect("it starts again");
        scene.wait_for("a tunnel to the restarted one", is_up);
        scene.expect_traffic();
    }
}

#[test]
fn tunnel_is_initiated_by_target_traffic_or_by_connection_start() {
    let ours = format!("remote_addresses = [\"{CLIENT_OUTER}\"]\nstart = \"on-traffic\"");
    let mut scene = Scene::build(&Connection::default(), &ours).expect("the bed stands");
    let (owner, _) = scene.owner();
    let listed = |column: &str| {
        let list = scene.cluster.ask(owner, &["connection", "list"]).expect("it lists");
        list["connections"][0][column].clone()
    };
    assert_eq!((listed("up"), listed("start")), (false.into(), "on-traffic".into()));
    let [service, client] = [COMMON, CLIENT_INNER].map(|address| address.to_string());
    let ping = ["ping", "-n", "-c", "3", "-W", "1", "-I", &service, &client];
    // The first ping is lost. Whether the others are answered does not matter here.
    let target = scene.bed.topology.targets.first().expect("a target");
    let _lost = target.run(&ping);
    scene.wait_for("a tunnel", |_| listed("up") == true);
    scene.expect_traffic();
    scene.client.terminate().expect("a DELETE is answered");
    scene.wait_for("its end", |scene| ike_spis(scene).is_empty() && listed("up") == false);
    let started = scene.cluster.ask(owner, &["connection", "start", "bed"]).expect("it starts");
    assert_eq!(started["dials"][0]["state"], "up", "{started}");
    scene.expect_traffic();
}
