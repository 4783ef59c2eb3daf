//! ML-KEM (RFC 9370) and post-quantum pre-shared keys (RFC 8784) with the installed strongSwan and
//! with strongSwan 6.

use crate::common::{TIMEOUT, TestSetup, programs};
use crate::{child_spis, ike_spis, users};
use holdfast_testbed::peer::{Connection, Daemon, StrongSwan, client_configuration};
use holdfast_testbed::topology::{CLIENT_OUTER, COMMON};
use serde_json::Value;
use std::fs;

const PPK: &str = "0x000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const IKE: &str = "aes256gcm16-prfsha384-curve25519";
const ESP: &str = "aes256gcm16-curve25519";

/// Starts a cluster that can initiate, with a PPK and optional ML-KEM.
fn cluster(more: &str) -> TestSetup {
    let kems = "ke1_mlkem1024-ke1_mlkem768-ke1_none";
    let settings = format!(
        "ike_proposals = ['{IKE}-{kems}']\nesp_proposals = ['{ESP}-{kems}']\n\
         ppk = '{PPK}'\nppk_id = 'ours'\n{more}"
    );
    TestSetup::build(&Connection::default(), &settings).expect("the testbed starts")
}

fn site(more: &str) -> TestSetup {
    cluster(&format!("remote_addresses = ['{CLIENT_OUTER}']\nlocal_ts = ['{COMMON}/32']\n{more}"))
}

fn version_6() -> Daemon {
    let system =
        programs().holdfastd.ancestors().nth(2).expect("the build directory").join("strongswan-6");
    assert!(system.exists(), "{} is missing: ./scripts/test unpacks it", system.display());
    Daemon { system: Some(system), plugins: "ml".to_owned(), ..Daemon::default() }
}

/// Replaces the client. It knows the PPK as `id`, and its connection gets `options`.
fn restart(setup: &mut TestSetup, daemon: &Daemon, conf: &str, id: &str, options: &str) {
    setup.client.stop();
    let conf = format!(
        "{conf}connections {{\n home {{\n {options}\n }}\n}}\n\
         secrets {{\n ppk {{\n id = {id}\n secret = {PPK}\n }}\n}}\n"
    );
    let (host, dir) = (&setup.testbed.topology.client, setup.testbed.dir("client"));
    fs::write(setup.client.log(), "").expect("the log is emptied");
    setup.client = StrongSwan::start_with(host, &dir, &conf, daemon).expect("the client starts");
}

/// Returns the configuration of a client whose proposals end in `kem`.
fn proposing(kem: &str) -> String {
    client_configuration(&Connection {
        connection_settings: format!("proposals = {IKE}{kem}"),
        child_settings: format!("esp_proposals = {ESP}{kem}"),
        ..Connection::default()
    })
}

fn run(setup: &mut TestSetup, words: &[&str]) -> Value {
    let (owner, _) = setup.owner();
    setup.cluster.run_cli(owner, words).expect("an answer")
}

/// Waits until the client has one IKE SA and one Child SA, and `look` differs from `before`.
fn settle(setup: &TestSetup, look: fn(&TestSetup) -> Vec<String>, before: &[String]) {
    setup.wait_for("new SAs", |it| {
        look(it) != before && ike_spis(it).len() == 1 && child_spis(it).len() == 2
    });
    setup.expect_traffic();
}

fn connect(setup: &mut TestSetup, by_cluster: bool) {
    if by_cluster {
        run(setup, &["connection", "start", "bed"]);
    } else {
        setup.connect_all().expect("the tunnel comes up");
    }
    settle(setup, ike_spis, &[]);
}

fn expect_sa(setup: &mut TestSetup, kem: &str, has_ppk: bool) {
    let sa = &run(setup, &["sa", "list"])["ike_sas"][0];
    assert_eq!(
        (sa["proposal"].as_str(), sa["ppk"] == true),
        (Some(&*format!("{IKE}{kem}")), has_ppk)
    );
    assert_eq!(setup.client.log_tail(2_000).contains("using PPK for PPK_ID"), has_ppk);
}

/// Kills the owner. Its successor continues the SAs, and rekeys the Child SA on request. Then each
/// side rekeys the IKE SA.
fn fail_over_and_rekey(setup: &mut TestSetup) {
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let (ike, child) = (ike_spis(setup), child_spis(setup));
    setup.cluster.kill(owner).expect("the owner runs");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    setup.wait_for_new_owner(owner);
    setup.cluster.start(&setup.testbed, owner).expect("the member starts");
    setup.expect_traffic();
    assert_eq!(child_spis(setup), child, "the Child SA has survived");
    let spi = run(setup, &["sa", "list"])["child_sas"][0]["inbound_spi"].clone();
    run(setup, &["sa", "rekey", spi.as_str().expect("an SPI")]);
    settle(setup, child_spis, &child);
    assert_eq!(ike_spis(setup), ike, "the IKE SA has survived");
    let spi = run(setup, &["sa", "list"])["ike_sas"][0]["responder_spi"].clone();
    run(setup, &["sa", "rekey", spi.as_str().expect("an SPI")]);
    settle(setup, ike_spis, &ike);
    let ike = ike_spis(setup);
    setup.client.rekey_ike().expect("a rekey starts");
    settle(setup, ike_spis, &ike);
}

fn survives_failover(daemon: &Daemon, kem: &str, by_cluster: bool) {
    let mut setup = site("");
    restart(&mut setup, daemon, &proposing(kem), "ours", "ppk_id = ours\n ppk_required = yes");
    connect(&mut setup, by_cluster);
    fail_over_and_rekey(&mut setup);
    expect_sa(&mut setup, kem, true);
}

#[test]
fn tunnel_initiated_with_ml_kem_768_and_a_ppk_survives_a_failover() {
    survives_failover(&version_6(), "-ke1_mlkem768", true);
}

#[test]
fn tunnel_initiated_with_ml_kem_1024_and_a_ppk_survives_a_failover() {
    survives_failover(&version_6(), "-ke1_mlkem1024", true);
}

#[test]
fn tunnel_answered_with_ml_kem_1024_and_a_ppk_survives_a_failover() {
    survives_failover(&version_6(), "-ke1_mlkem1024", false);
}

#[test]
fn tunnel_initiated_with_a_ppk_to_a_peer_without_ml_kem_survives_a_failover() {
    survives_failover(&Daemon::default(), "", true);
}

#[test]
fn optional_ppk_that_the_other_side_lacks_is_skipped_in_both_roles() {
    let mut setup = site("ppk_required = false");
    for (options, by_cluster) in [("", true), ("ppk_id = theirs", false)] {
        restart(&mut setup, &Daemon::default(), &proposing(""), "theirs", options);
        connect(&mut setup, by_cluster);
        expect_sa(&mut setup, "", false);
        assert!(setup.client.log_tail(200).contains("N(NO_PPK)"));
    }
}

#[test]
fn eap_login_needs_its_ppk_and_survives_a_failover() {
    let mut setup = cluster(&users::settings());
    let conf = users::configuration(users::PASSWORD)
        .replace("local_ts", &format!("esp_proposals = {ESP}\n local_ts"));
    let daemon =
        Daemon { plugins: "eap-identity eap-mschapv2 gcrypt".to_owned(), ..Daemon::default() };
    restart(&mut setup, &daemon, &conf, "theirs", "ppk_id = theirs");
    setup.client.initiate().expect_err("the PPK is required");
    assert!(run(&mut setup, &["refusals"]).to_string().contains("ppk_missing"));
    let shown = run(&mut setup, &["config", "show"]).to_string();
    assert!(shown.contains("ppk_digest") && !shown.contains(PPK), "{shown}");
    restart(&mut setup, &daemon, &conf, "ours", "ppk_id = ours");
    connect(&mut setup, false);
    fail_over_and_rekey(&mut setup);
    expect_sa(&mut setup, "", true);
}
