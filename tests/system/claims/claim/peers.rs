//! Claim 9: the communications are IPsec, with unmodified peers.

use super::{c1, expect_whole, plan};
use crate::common::{Plan, Scene, assert_wire_invariants};
use holdfast_testbed::hostile::{Stranger, ipv4};
use holdfast_testbed::peer::{Connection, StrongSwan};
use holdfast_testbed::peers::{identity, inner, key, outer};
use holdfast_testbed::topology::CLIENT_INNER;
use std::fs;

/// IP protocol number of TCP.
const TCP: u8 = 6;

#[test]
fn claim_09_the_communications_are_ipsec_with_unmodified_peers() {
    // This uses tunnel mode. Transport mode is not offered.
    let plan = Plan { clients: 2, ..plan() };
    let mut scene = plan.build().expect("the bed comes up");
    // The first client uses strongSwan's default proposals, and the second asks for a stronger
    // suite.
    scene.swan(1).initiate().expect("the tunnel comes up");
    let suite = Connection {
        connection_settings: "proposals = aes256gcm16-prfsha384-ecp384".to_owned(),
        child_settings: "esp_proposals = aes256gcm16".to_owned(),
        identity: identity(2),
        inner: inner(2),
        pre_shared_key: key(2),
        ..Connection::default()
    };
    reconfigure(&mut scene, &suite);
    scene.swan(2).initiate().expect("the tunnel comes up");
    let (d1, _) = scene.owner();
    scene.wait_until_current(d1);
    let before = scene.before(&[1, 2]);
    let download = c1(&scene);

    let takeover = scene.lose(d1);
    let d2 = takeover.to;
    // The peers' own tools show that the new SA with the common address is up and the old SA is
    // gone, without any operator action.
    scene.wait_until_reestablished(&before);
    scene.wait_for_words(scene.swan(1), "received DELETE for IKE_SA home[1]", 1);
    let list = scene.swan(2).list().expect("swanctl lists");
    assert!(list.contains("ESP:AES_GCM_16-256") && list.contains("TUNNEL"), "{list}");
    expect_whole(&scene, download);
    // The peers can rekey the new SAs like any others.
    for number in [1, 2] {
        let old = scene.running_sas(d2);
        scene.swan(number).rekey_child().expect("a rekey starts");
        scene.wait_for("the Child SA to be new", |scene| !old.is_subset(&scene.running_sas(d2)));
        let old = scene.before(&[number]);
        scene.swan(number).rekey_ike().expect("a rekey starts");
        scene.wait_for("the IKE SA to be new", |scene| scene.before(&[number]) != old);
        scene.expect_traffic_of(number);
    }
    who_has_not_the_key_does_not_get_in(&mut scene);
    what_is_not_protected_does_not_get_in(&scene, d2);

    let outside = scene.captured().outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    assert!(outside.esp_of_client > 100, "{} ESP packets", outside.esp_of_client);
    for member in [d1, d2] {
        let sent = outside.esp_of_member.get(&member).map_or(0, Vec::len);
        assert!(sent > 100, "{sent} ESP packets of member {member}");
    }
    // All tunnel traffic is ESP or IKE, in both directions, before and after the failover.
    assert_wire_invariants(&outside);
}

/// Restarts the second client with other settings.
fn reconfigure(scene: &mut Scene, connection: &Connection) {
    let folder = scene.bed.folder("client2");
    let peer = scene.peers.first_mut().expect("a second client");
    peer.swan.stop();
    peer.swan = StrongSwan::start_client(&peer.host, &folder, connection).expect("charon starts");
}

fn who_has_not_the_key_does_not_get_in(scene: &mut Scene) {
    scene.swan(2).terminate().expect("a DELETE is answered");
    let wrong = Connection {
        pre_shared_key: "not the right one".to_owned(),
        identity: identity(2),
        inner: inner(2),
        ..Connection::default()
    };
    reconfigure(scene, &wrong);
    scene.swan(2).initiate().expect_err("it must not connect");
    let log = fs::read_to_string(scene.swan(2).log()).expect("charon's log");
    assert!(log.contains("AUTH_FAILED"), "it is told why");
    let (owner, _) = scene.owner();
    let connections = scene.store(owner).expect("a store").connections();
    assert!(!connections.contains("client2"), "{connections:?}");
}

/// Asserts that cleartext packets of a protected flow are dropped, whether they come from the
/// client's outer or inner address.
fn what_is_not_protected_does_not_get_in(scene: &Scene, owner: u8) {
    let before = scene.dropped(owner, "protocol_unsupported");
    let stranger = Stranger::join(&scene.bed.topology).expect("a host");
    let clear = [CLIENT_INNER, outer(1)].map(|source| ipv4(source, TCP, &[0; 20]));
    stranger.send(clear.to_vec()).expect("sent");
    scene.wait_for("both to be counted", |scene| {
        scene.dropped(owner, "protocol_unsupported") >= before + 2
    });
}
