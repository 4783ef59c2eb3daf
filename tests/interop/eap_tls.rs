//! Users who log in with certificates: strongSwan's EAP-TLS.

use crate::certificates::{Authority, REVOKED, dns, ecdsa, email, rsa};
use crate::common::{PATIENCE, Scene};
use holdfast_bed::cuts::{Way, cut, lift};
use holdfast_bed::peer::{CLIENT_IDENTITY, Connection, Daemon, GATEWAY_IDENTITY, StrongSwan};
use holdfast_bed::topology::{CLIENT_INNER, COMMON};
use std::fs;
use std::path::Path;

fn settings(at: &Path) -> String {
    let at = at.display();
    format!(
        "auth = \"eap-tls\"\n\n[[credential]]\nname = \"gateway\"\n\
         certificate_file = \"{at}/gateway.pem\"\nkey_file = \"{at}/gateway.key\"\n\
         [[authority]]\nname = \"company\"\n\
         certificate_file = \"{at}/company.pem\"\ncrl_file = \"{at}/company.crl\"\n"
    )
}

fn issue(at: &Path) {
    let authority = Authority::new(at);
    authority.issue("gateway", dns(GATEWAY_IDENTITY), &rsa(), 1);
    authority.issue("client", email(CLIENT_IDENTITY), &rsa(), 3);
    authority.issue("client-ecdsa", email(CLIENT_IDENTITY), &ecdsa(), 4);
    authority.issue("client-revoked", email(CLIENT_IDENTITY), &ecdsa(), REVOKED);
}

/// Makes strongSwan anew, with the certificate `own`. The gateway proves itself by `gateway`, or by EAP alone.
fn log_in_with(scene: &mut Scene, at: &Path, own: &str, version: &str, gateway: &str) {
    scene.client.stop();
    let folder = scene.bed.folder("client");
    let private = folder.join("swanctl/private");
    fs::create_dir_all(&private).expect("a folder");
    let key = format!("{own}.key");
    fs::copy(at.join(&key), private.join(key)).expect("a key");
    let at = at.display();
    // Who asks for a certificate gets a proof by one in IKE.
    let (asks, authority) = match gateway {
        "pubkey" => ("yes", format!("cacerts = {at}/company.pem")),
        _ => ("no", String::new()),
    };
    let configuration = format!(
        "connections {{
  home {{
    version = 2
    remote_addrs = {COMMON}
    send_certreq = {asks}
    local {{
      auth = eap-tls
      certs = {at}/{own}.pem
      id = {CLIENT_IDENTITY}
    }}
    remote {{
      auth = {gateway}
      {authority}
      id = {GATEWAY_IDENTITY}
    }}
    children {{
      home {{
        local_ts = {CLIENT_INNER}/32
        remote_ts = {COMMON}/32
      }}
    }}
  }}
}}
authorities {{
  company {{
    cacert = {at}/company.pem
  }}
}}
"
    );
    let daemon = Daemon {
        plugins: "eap-identity eap-tls".to_owned(),
        settings: format!("tls {{\nversion_min = {version}\nversion_max = {version}\n}}"),
        ..Daemon::default()
    };
    let host = &scene.bed.topology.client;
    let client = StrongSwan::start_with(host, &folder, &configuration, &daemon);
    scene.client = client.expect("the client starts");
}

#[test]
fn a_user_logs_in_with_a_certificate_that_is_not_revoked() {
    let certificates = tempfile::tempdir().expect("a folder");
    let at = certificates.path();
    issue(at);
    let mut scene = Scene::build(&Connection::default(), &settings(at)).expect("the bed stands");
    // With TLS 1.3 the charon of Debian 12 ends itself by a fault in its libtls.
    for (own, version, gateway) in [
        ("client", "1.2", "pubkey"),
        ("client-ecdsa", "1.2", "pubkey"),
        // Nothing but TLS proves the gateway (RFC 5998).
        ("client", "1.2", "eap-tls"),
    ] {
        log_in_with(&mut scene, at, own, version, gateway);
        scene.connect_all().expect("the tunnel comes up");
        scene.expect_traffic();
        scene.client.terminate().expect("a DELETE is answered");
    }
    log_in_with(&mut scene, at, "client-revoked", "1.2", "pubkey");
    scene.client.initiate().expect_err("it must not connect");
    let (owner, _) = scene.owner();
    // This client leaves at the TLS alert, without the response that EAP expects.
    let refused = scene.cluster.ask(owner, &["refusals"]).expect("an answer").to_string();
    assert!(refused.contains("certificate_revoked"), "{refused}");
    let log = fs::read_to_string(scene.cluster.log(owner)).expect("a log");
    assert!(log.contains("invalid peer certificate: Revoked"), "{log}");
}

/// Responses with Message ID 4, in the middle of TLS: in UDP behind the non-ESP marker.
const ANSWER_WITHIN_TLS: &str = "udp sport 4500 @th,256,32 4";

#[test]
fn a_login_that_the_owner_does_not_live_to_end_is_refused_and_the_next_one_succeeds() {
    let certificates = tempfile::tempdir().expect("a folder");
    let at = certificates.path();
    issue(at);
    let mut scene = Scene::build(&Connection::default(), &settings(at)).expect("the bed stands");
    let owner = scene.cluster.wait_for_owner(PATIENCE).expect("an owner");
    log_in_with(&mut scene, at, "client", "1.2", "pubkey");
    cut(&scene.bed.topology.client, "answer", Way::In, ANSWER_WITHIN_TLS).expect("a cut");
    let waited = scene.client.control(&["--initiate", "--child", "home", "--timeout", "1"]);
    assert!(waited.is_err(), "it got in without the answer");
    scene.wait_for("the handshake on its way", |scene| {
        scene.client.last_words(60).contains("IKE_AUTH request 4")
    });
    scene.cluster.kill(owner).expect("the owner runs");
    scene.cluster.bury(owner).expect("it is gone");
    lift(&scene.bed.topology.client, "answer").expect("no cut any more");
    scene.wait_for("the refusal", |scene| scene.client.last_words(60).contains("EAP_FAILURE"));
    scene.connect_all().expect("the tunnel comes up");
    scene.expect_traffic();
}
