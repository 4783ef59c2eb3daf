//! User login with certificates, using strongSwan's EAP-TLS.

use crate::certificates::{REVOKED, TestCa, dns, ecdsa, email, rsa};
use crate::common::{TIMEOUT, TestSetup};
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use holdfast_testbed::peer::{CLIENT_IDENTITY, Connection, Daemon, GATEWAY_IDENTITY, StrongSwan};
use holdfast_testbed::topology::{CLIENT_INNER, COMMON};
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
    let ca = TestCa::new(at);
    ca.issue("gateway", dns(GATEWAY_IDENTITY), &rsa(), 1);
    ca.issue("client", email(CLIENT_IDENTITY), &rsa(), 3);
    ca.issue("client-ecdsa", email(CLIENT_IDENTITY), &ecdsa(), 4);
    ca.issue("client-revoked", email(CLIENT_IDENTITY), &ecdsa(), REVOKED);
}

/// Restarts strongSwan with the client certificate `own` and TLS `version`. `gateway` is the
/// gateway's authentication method: `pubkey`, or `eap-tls` for EAP-only authentication.
fn log_in_with(setup: &mut TestSetup, at: &Path, own: &str, version: &str, gateway: &str) {
    setup.client.stop();
    let dir = setup.testbed.dir("client");
    let private = dir.join("swanctl/private");
    fs::create_dir_all(&private).expect("a directory");
    let key = format!("{own}.key");
    fs::copy(at.join(&key), private.join(key)).expect("a key");
    let at = at.display();
    // A client that sends a certificate request makes the gateway authenticate with its certificate
    // in IKE.
    let (asks, ca) = match gateway {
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
      {ca}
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
    let host = &setup.testbed.topology.client;
    let client = StrongSwan::start_with(host, &dir, &configuration, &daemon);
    setup.client = client.expect("the client starts");
}

#[test]
fn eap_tls_accepts_valid_certificates_and_refuses_a_revoked_one() {
    let certificates = tempfile::tempdir().expect("a directory");
    let at = certificates.path();
    issue(at);
    let mut setup =
        TestSetup::build(&Connection::default(), &settings(at)).expect("the testbed starts");
    // Debian 12's charon crashes in its libtls with TLS 1.3.
    for (own, version, gateway) in [
        ("client", "1.2", "pubkey"),
        ("client-ecdsa", "1.2", "pubkey"),
        // EAP-only authentication: only TLS authenticates the gateway (RFC 5998).
        ("client", "1.2", "eap-tls"),
    ] {
        log_in_with(&mut setup, at, own, version, gateway);
        setup.connect_all().expect("the tunnel comes up");
        setup.expect_traffic();
        setup.client.terminate().expect("a DELETE is answered");
    }
    log_in_with(&mut setup, at, "client-revoked", "1.2", "pubkey");
    setup.client.initiate().expect_err("the client must not connect");
    let (owner, _) = setup.owner();
    // This client leaves at the TLS alert, without the response that EAP expects.
    let refused = setup.cluster.run_cli(owner, &["refusals"]).expect("an answer").to_string();
    assert!(refused.contains("certificate_revoked"), "{refused}");
    let log = fs::read_to_string(setup.cluster.log(owner)).expect("a log");
    assert!(log.contains("invalid peer certificate: Revoked"), "{log}");
}

/// An nftables match for IKE responses with Message ID 4 (in UDP, after the non-ESP marker), which
/// are in the middle of the TLS handshake.
const ANSWER_WITHIN_TLS: &str = "udp sport 4500 @th,256,32 4";

#[test]
fn eap_tls_login_interrupted_by_a_failover_fails_and_the_retry_succeeds() {
    let certificates = tempfile::tempdir().expect("a directory");
    let at = certificates.path();
    issue(at);
    let mut setup =
        TestSetup::build(&Connection::default(), &settings(at)).expect("the testbed starts");
    let owner = setup.cluster.wait_for_owner(TIMEOUT).expect("an owner");
    log_in_with(&mut setup, at, "client", "1.2", "pubkey");
    add_drop_rule(&setup.testbed.topology.client, "answer", FilterDirection::In, ANSWER_WITHIN_TLS)
        .expect("a drop rule");
    let waited = setup.client.swanctl(&["--initiate", "--child", "home", "--timeout", "1"]);
    assert!(waited.is_err(), "it got in without the answer");
    setup.wait_for("the handshake on its way", |setup| {
        setup.client.log_tail(60).contains("IKE_AUTH request 4")
    });
    setup.cluster.kill(owner).expect("the owner runs");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    remove_rules(&setup.testbed.topology.client, "answer").expect("the drop rules are removed");
    setup.wait_for("the refusal", |setup| setup.client.log_tail(60).contains("EAP_FAILURE"));
    setup.connect_all().expect("the tunnel comes up");
    setup.expect_traffic();
}
