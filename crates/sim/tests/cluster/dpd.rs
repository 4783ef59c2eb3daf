//! Dead peer detection (DPD) runs only when no other traffic arrives from the peer.

use super::*;

/// Returns the replicated record of the simulation's only IKE SA. The record changes with every IKE
/// exchange.
fn exchanges(world: &World) -> Vec<u8> {
    let state = world.node(owner(world)).unwrap().member().state();
    let (_, record) = state.ike_sas().next().expect("an IKE SA");
    record.state.as_bytes().to_vec()
}

#[test]
fn dpd_is_skipped_while_esp_arrives_from_the_peer() {
    let mut world = connected(Setup::default());
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(2_000_000));
    world.run_for_ms(1_000);
    let before = exchanges(&world);
    world.run_for_ms(70_000);
    assert!(exchanges(&world) == before, "ESP traffic makes DPD unnecessary");
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(65_000);
    assert!(exchanges(&world) != before, "a silent peer gets a DPD request");
    assert_invariants(&mut world);
}

/// Makes a second peer request the inner address of a first peer, which has sent packets and then
/// stops receiving (`deaf`) or also sending (`silent`). Returns whether the second peer has a Child
/// SA after 3 s.
fn gets_the_address(deaf: bool, silent: bool) -> bool {
    let mut world = world(Setup { peers: 2, ..Setup::default() });
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    world.peers_mut()[0].connect(now);
    world.peers_mut()[0].set_traffic(now, Some(100_000));
    world.run_until(TIMEOUT_MS, |world| world.peers()[0].answers() > 0).expect("an answer");
    world.peers_mut()[0].set_deaf(deaf);
    world.peers_mut()[0].set_silent(silent);
    let now = world.now();
    world.peers_mut()[1]
        .set_local_ts(holdfast_ipsec::TrafficSelector::host([10, 77, 0, 10].into()));
    world.peers_mut()[1].connect(now);
    world.run_for_ms(3_000);
    assert_eq!(world.peers_mut()[1].ike_sas(), 1, "the login has ended");
    world.peers()[1].is_connected()
}

#[test]
fn peer_keeps_an_inner_address_that_another_peer_claims_only_if_its_esp_arrives_during_dpd() {
    assert!(gets_the_address(false, true), "old packets are not a sign of life");
    assert!(!gets_the_address(true, false), "a holder that sends ESP need not answer");
}
