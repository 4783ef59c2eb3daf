//! User login with name and password, using strongSwan's EAP-MSCHAPv2.

use crate::common::{TIMEOUT, TestSetup};
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use holdfast_testbed::peer::{Connection, Daemon, GATEWAY_IDENTITY, PRE_SHARED_KEY, StrongSwan};
use holdfast_testbed::process::Process;
use holdfast_testbed::topology::{CLIENT_INNER, COMMON};
use std::fs;

/// The client identity that the testbed's IKE connection accepts.
const NAME: &str = "client@holdfast.example";
pub(crate) const PASSWORD: &str = "wonderland";

pub(crate) fn settings() -> String {
    format!(
        "auth = \"eap\"\nlocal_auth = \"psk\"\n\n[[user]]\nname = \"{NAME}\"\npassword = \"{PASSWORD}\"\n"
    )
}

/// Returns a strongSwan configuration in which the gateway authenticates with a pre-shared key and
/// the user with a password. The client's IKE identity is an IP address, as on Windows.
pub(crate) fn configuration(password: &str) -> String {
    format!(
        "connections {{
  home {{
    version = 2
    remote_addrs = {COMMON}
    local {{
      auth = eap-mschapv2
      id = 192.168.1.5
      eap_id = {NAME}
    }}
    remote {{
      auth = psk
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
secrets {{
  ike-home {{
    secret = \"{PRE_SHARED_KEY}\"
  }}
  eap-home {{
    id = {NAME}
    secret = \"{password}\"
  }}
}}
"
    )
}

fn log_in_with(setup: &mut TestSetup, password: &str) {
    setup.client.stop();
    let (host, dir) = (&setup.testbed.topology.client, setup.testbed.dir("client"));
    // gcrypt provides MD4 and DES, which OpenSSL has deprecated.
    let plugins = "eap-identity eap-mschapv2 gcrypt".to_owned();
    let daemon = Daemon { plugins, ..Daemon::default() };
    let client = StrongSwan::start_with(host, &dir, &configuration(password), &daemon);
    setup.client = client.expect("the client starts");
}

#[test]
fn eap_mschapv2_accepts_only_the_right_password() {
    let mut setup =
        TestSetup::build(&Connection::default(), &settings()).expect("the testbed starts");
    log_in_with(&mut setup, "looking glass");
    let refusal = setup.client.initiate().expect_err("a wrong password must not connect");
    let words = setup.client.log_tail(40);
    assert!(words.contains("EAP-MS-CHAPv2") || words.contains("EAP_FAILURE"), "{refusal}\n{words}");
    log_in_with(&mut setup, PASSWORD);
    setup.connect_all().expect("the tunnel comes up");
    setup.expect_traffic();
    setup.client.rekey_ike().expect("a rekey starts");
    setup.expect_traffic();
}

/// An nftables match for IKE responses with Message ID 4 (in UDP, after the non-ESP marker), which
/// include the response to the password.
const ANSWER_TO_PASSWORD: &str = "udp sport 4500 @th,256,32 4";

#[test]
fn eap_mschapv2_login_completes_across_a_failover() {
    let mut setup =
        TestSetup::build(&Connection::default(), &settings()).expect("the testbed starts");
    let owner = setup.cluster.wait_for_owner(TIMEOUT).expect("an owner");
    log_in_with(&mut setup, PASSWORD);
    add_drop_rule(
        &setup.testbed.topology.client,
        "answer",
        FilterDirection::In,
        ANSWER_TO_PASSWORD,
    )
    .expect("a drop rule");
    // charon keeps trying after this command times out.
    let waited = setup.client.swanctl(&["--initiate", "--child", "home", "--timeout", "1"]);
    assert!(waited.is_err(), "it got in without the answer");
    setup.wait_for("the password on its way", |setup| {
        setup.client.log_tail(60).contains("IKE_AUTH request 4")
    });
    setup.cluster.kill(owner).expect("the owner runs");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    remove_rules(&setup.testbed.topology.client, "answer").expect("the drop rules are removed");
    setup.wait_for("the tunnel", |setup| {
        let sas = setup.client.list();
        sas.is_ok_and(|sas| sas.contains("home: #1, ESTABLISHED"))
    });
    setup.expect_traffic();
}

/// A minimal FreeRADIUS configuration that accepts any user who has the password.
const RADIUS: &str = include_str!("../../../crates/eap/tests/radiusd.conf");

/// Starts a cluster and FreeRADIUS, and connects a user whom only FreeRADIUS knows. Returns the
/// owner's number too.
fn connect_through_radius() -> (TestSetup, Process, u8) {
    let settings = "auth = \"radius\"\nlocal_auth = \"psk\"\n\n[[radius]]\nname = \"directory\"\n\
                    address = \"127.0.0.1\"\nsecret = \"of-the-test\"\naccounting = true\n";
    let mut setup = TestSetup::build(&Connection::default(), settings).expect("the testbed starts");
    // The server runs in the owner's namespace, so the owner reaches it on loopback.
    let owner = setup.cluster.wait_for_owner(TIMEOUT).expect("an owner");
    let dir = setup.testbed.dir("radius");
    fs::create_dir_all(&dir).expect("a directory");
    let text = RADIUS.replace("ACCESS", "1812").replace("ACCOUNTING", "1813");
    fs::write(dir.join("radiusd.conf"), text.replace("clientPass", PASSWORD)).expect("a file");
    let log = dir.join("log");
    let (host, place) = (setup.testbed.topology.member(owner).expect("it is there"), dir.display());
    let words = ["/usr/sbin/freeradius", "-X", "-n", "radiusd", "-d", &place.to_string()];
    let server = Process::start(host, "freeradius", &log, &[], &words).expect("the program starts");
    setup.wait_for("the RADIUS server", |_| {
        fs::read_to_string(&log).is_ok_and(|log| log.contains("Ready to process requests"))
    });
    log_in_with(&mut setup, PASSWORD);
    setup.connect_all().expect("the tunnel comes up");
    setup.expect_traffic();
    (setup, server, owner)
}

fn radius_log(setup: &TestSetup) -> String {
    fs::read_to_string(setup.testbed.dir("radius").join("log")).expect("its log")
}

#[test]
fn radius_authenticates_a_user_who_is_not_in_the_configuration() {
    let (setup, _server, _) = connect_through_radius();
    let log = radius_log(&setup);
    assert!(log.contains("Sent Access-Accept"), "{log}");
}

#[test]
fn radius_disconnect_request_to_a_standby_ends_the_session() {
    let (mut setup, _server, owner) = connect_through_radius();
    let standby = if owner == 1 { 2 } else { 1 };
    let configure = |setup: &mut TestSetup, from: &str, to: &str, ports: &[&str]| {
        setup.cluster.change_settings(|text| text.replace(from, to)).expect("the files change");
        setup.cluster.run_cli(owner, &["config", "reload"]).expect("the change is applied");
        setup.wait_for("the configured disconnect port", |setup| {
            let host = setup.testbed.topology.member(standby).expect("it is there");
            let sockets = host.run(&["ss", "-Hlun"]).expect("a list of sockets");
            [":1700 ", ":3799 "].iter().all(|port| sockets.contains(port) == ports.contains(port))
        });
    };
    configure(
        &mut setup,
        "accounting = true",
        "accounting = true\ndisconnect_port = 1700",
        &[":1700 "],
    );
    configure(&mut setup, "disconnect_port = 1700", "disconnect_port = 3799", &[":3799 "]);

    let disconnect = |setup: &TestSetup, user: &str| {
        let script = format!(
            "echo 'User-Name = \"{user}\", NAS-Identifier = \"{GATEWAY_IDENTITY}\"' | \
             radclient -x -r 2 -t 10 127.0.0.1:3799 disconnect of-the-test 2>&1; true"
        );
        let host = setup.testbed.topology.member(standby).expect("it is there");
        host.run(&["sh", "-c", &script]).expect("radclient runs")
    };
    let answer = disconnect(&setup, "somebody else");
    assert!(answer.contains("Error-Cause = Session-Context-Not-Found"), "{answer}");
    setup.expect_traffic();
    let answer = disconnect(&setup, NAME);
    assert!(answer.contains("Received Disconnect-ACK"), "{answer}");
    setup.wait_for("the end of the session", |setup| {
        setup.client.list().is_ok_and(|sas| !sas.contains("ESTABLISHED"))
            && radius_log(setup).contains("Acct-Terminate-Cause = Admin-Reset")
    });
    configure(&mut setup, "disconnect_port = 3799", "", &[]);
    let log = fs::read_to_string(setup.cluster.log(standby)).expect("its log");
    assert!(log.contains("at the request of RADIUS server 127.0.0.1"), "{log}");
}
