//! End-to-end test that the traffic is standard IPsec, with unmodified peers (claim 9).

use super::{c1, expect_complete_download, plan};
use crate::common::{TestPlan, TestSetup, assert_wire_invariants};
use holdfast_testbed::hostile::{UnauthenticatedHost, ipv4};
use holdfast_testbed::peer::{Connection, StrongSwan};
use holdfast_testbed::peers::{identity, inner, key, outer};
use holdfast_testbed::topology::CLIENT_INNER;
use std::fs;

/// IP protocol number of TCP.
const TCP: u8 = 6;

#[test]
fn claim_09_traffic_is_standard_ipsec_with_unmodified_peers() {
    // This uses tunnel mode. Transport mode is not offered.
    let plan = TestPlan { clients: 2, ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    // The first client uses strongSwan's default proposals, and the second asks for a stronger
    // suite.
    setup.swan(1).initiate().expect("the tunnel comes up");
    let suite = Connection {
        connection_settings: "proposals = aes256gcm16-prfsha384-ecp384".to_owned(),
        child_settings: "esp_proposals = aes256gcm16".to_owned(),
        identity: identity(2),
        inner: inner(2),
        pre_shared_key: key(2),
        ..Connection::default()
    };
    reconfigure(&mut setup, &suite);
    setup.swan(2).initiate().expect("the tunnel comes up");
    let (d1, _) = setup.owner();
    setup.wait_until_current(d1);
    let before = setup.stored_ike_sas(&[1, 2]);
    let download = c1(&setup);

    let takeover = setup.fail_over_from(d1);
    let d2 = takeover.to;
    // The peers' own tools show that the new SA with the common address is up and the old SA is
    // gone, without any operator action.
    setup.wait_until_reestablished(&before);
    setup.wait_for_log(setup.swan(1), "received DELETE for IKE_SA home[1]", 1);
    let list = setup.swan(2).list().expect("swanctl lists");
    assert!(list.contains("ESP:AES_GCM_16-256") && list.contains("TUNNEL"), "{list}");
    expect_complete_download(&setup, download);
    // The peers can rekey the new SAs like any others.
    for number in [1, 2] {
        let old = setup.running_sas(d2);
        setup.swan(number).rekey_child().expect("a rekey starts");
        setup.wait_for("the Child SA to be new", |setup| !old.is_subset(&setup.running_sas(d2)));
        let old = setup.stored_ike_sas(&[number]);
        setup.swan(number).rekey_ike().expect("a rekey starts");
        setup.wait_for("the IKE SA to be new", |setup| setup.stored_ike_sas(&[number]) != old);
        setup.expect_traffic_of(number);
    }
    assert_wrong_key_is_refused(&mut setup);
    assert_cleartext_is_dropped(&setup, d2);

    let outside = setup.captured().outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    assert!(outside.esp_of_client > 100, "{} ESP packets", outside.esp_of_client);
    for member in [d1, d2] {
        let sent = outside.esp_of_member.get(&member).map_or(0, Vec::len);
        assert!(sent > 100, "{sent} ESP packets of member {member}");
    }
    // All tunnel traffic is ESP or IKE, in both directions, before and after the failover.
    assert_wire_invariants(&outside);
}

/// Restarts the second strongSwan client with different connection settings.
fn reconfigure(setup: &mut TestSetup, connection: &Connection) {
    let dir = setup.testbed.dir("client2");
    let peer = setup.peers.first_mut().expect("a second client");
    peer.swan.stop();
    peer.swan = StrongSwan::start_client(&peer.host, &dir, connection).expect("charon starts");
}

fn assert_wrong_key_is_refused(setup: &mut TestSetup) {
    setup.swan(2).terminate().expect("a DELETE is answered");
    let wrong = Connection {
        pre_shared_key: "not the right one".to_owned(),
        identity: identity(2),
        inner: inner(2),
        ..Connection::default()
    };
    reconfigure(setup, &wrong);
    setup.swan(2).initiate().expect_err("the client must not connect");
    let log = fs::read_to_string(setup.swan(2).log()).expect("charon's log");
    assert!(log.contains("AUTH_FAILED"), "the reason is reported");
    let (owner, _) = setup.owner();
    let connections = setup.store(owner).expect("a store").connections();
    assert!(!connections.contains("client2"), "{connections:?}");
}

/// Asserts that cleartext packets of a protected flow are dropped, whether they come from the
/// client's outer or inner address.
fn assert_cleartext_is_dropped(setup: &TestSetup, owner: u8) {
    let before = setup.dropped(owner, "protocol_unsupported");
    let hostile_host = UnauthenticatedHost::join(&setup.testbed.topology).expect("a host");
    let clear = [CLIENT_INNER, outer(1)].map(|source| ipv4(source, TCP, &[0; 20]));
    hostile_host.send(clear.to_vec()).expect("sent");
    setup.wait_for("both to be counted", |setup| {
        setup.dropped(owner, "protocol_unsupported") >= before + 2
    });
}
