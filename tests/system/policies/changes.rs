//! Changes to a connection whose peer is strongSwan with `kernel-libipsec`.

use super::client_log;
use crate::common::{TestPlan, TestSetup};
use holdfast_testbed::peer::{Connection, client_configuration};
use holdfast_testbed::topology::{CLIENT_INNER, Size};

fn connected(connection: Connection, settings: &str) -> TestSetup {
    let (size, settings) = (Size { members: 1, targets: 1 }, settings.to_owned());
    let plan = TestPlan { size, connection, settings, ..TestPlan::default() };
    let setup = plan.connected().expect("the tunnel comes up");
    setup.expect_traffic();
    setup
}

fn set(setup: &TestSetup, option: &str) {
    setup.cluster.run_cli(1, &["connection", "add", "bed", "--set", option]).expect(option);
}

fn set_peers_networks(setup: &TestSetup, networks: &str) {
    let text = client_configuration(&Connection::default())
        .replace(&format!("{CLIENT_INNER}/32"), networks);
    let file = setup.testbed.dir("client").join("swanctl/swanctl.conf");
    std::fs::write(file, text).expect("the file is writable");
    setup.client.swanctl(&["--load-all"]).expect("strongSwan loads the file");
}

/// Returns the number of Child SAs that the peer has closed. strongSwan 5 logs "CHILD_SA closed",
/// and strongSwan 6 puts the SA's name between the two words.
fn closed_child_sas(setup: &TestSetup) -> usize {
    let is_close = |line: &&str| line.contains("] CHILD_SA ") && line.ends_with(" closed");
    client_log(setup).lines().filter(is_close).count()
}

/// Waits until the peer's SAs have the network `new`, and it has closed `closed` Child SAs in all.
fn expect_network(setup: &TestSetup, new: &str, closed: usize) {
    setup.wait_for(new, |it| {
        closed_child_sas(it) == closed && it.client.list().is_ok_and(|sas| sas.contains(new))
    });
    setup.expect_traffic();
}

#[test]
fn strongswan_keeps_its_route_when_its_network_is_widened() {
    let setup = connected(Connection::default(), "");
    // strongSwan narrows the rekey to its old configuration, so this takes a new Child SA.
    set_peers_networks(&setup, "10.77.0.0/16");
    set(&setup, "remote_ts=['10.77.0.0/24']");
    expect_network(&setup, "10.77.0.0/24", 3);
    set(&setup, "remote_ts=['10.77.0.0/16']");
    expect_network(&setup, "10.77.0.0/16", 5);
}

#[test]
fn strongswan_reauthenticates_when_its_rekey_would_change_the_prf() {
    let [old, new] = ["aes128-sha256-ecp256", "aes256-sha384-ecp256"];
    let connection_settings = format!("proposals = {old}, {new}");
    let connection = Connection { connection_settings, ..Connection::default() };
    let setup = connected(connection, &format!("ike_proposals = ['{old}']"));
    set(&setup, &format!("ike_proposals=['{new}']"));
    setup.wait_for("the refused rekey", |it| client_log(it).contains("N(NO_PROP)"));
    setup.client.rekey_ike().expect("a rekey starts");
    setup.wait_for("the new IKE SA", |it| {
        it.client.list().is_ok_and(|sas| {
            sas.contains("PRF_HMAC_SHA2_384")
                && sas.contains("INSTALLED")
                && !sas.contains("PRF_HMAC_SHA2_256")
        })
    });
    // This exchange needs the keys of the new IKE SA.
    setup.client.rekey_child().expect("a rekey starts");
    setup.wait_for("the new Child SA", |it| closed_child_sas(it) > 0);
    setup.expect_traffic();
}
