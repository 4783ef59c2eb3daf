//! Connections that require a group, across configuration changes and failovers.

use super::settings::{change, configured, connected_peers, edit, ending_peers};
use super::*;
use holdfast_api::ResponseKind;
use holdfast_member::SettingsRequest;

/// Changes a setting, and checks that its preview predicts how many peers it disconnects.
fn set(world: &mut World, name: &str, text: &str, disconnected: u64) {
    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let (at, request) = (owner(world), edit(name, Some(text)));
    let remaining = connected_peers(world) - disconnected as usize;
    let reply = change(world, at, SettingsRequest { is_plan: true, ..request.clone() });
    let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!(ending_peers(&plan).unwrap_or_default(), (disconnected, 0), "{name} = {text}");
    let reply = change(world, at, request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(300);
    assert_eq!(connected_peers(world), remaining, "{name} = {text}");
}

/// Causes a failover in the simulation, and restarts the previous owner (active node) so that the
/// configuration can change again.
fn fail_over(world: &mut World) {
    let (previous, peers) = (owner(world), connected_peers(world));
    assert_fast_failover(world);
    world.restart(previous, false).expect("a restart");
    world.run_for_ms(1_000);
    assert_eq!(connected_peers(world), peers);
}

#[test]
fn new_owner_knows_the_radius_groups_of_sessions_that_it_took_over() {
    let mut world =
        configured(Setup { users: true, by_server: true, peers: 2, ..Setup::default() });
    fail_over(&mut world);
    set(&mut world, "requires.peers", "admins staff", 0);
    fail_over(&mut world);
    set(&mut world, "requires.peers", "admins", 2);
    assert_invariants(&mut world);
}

#[test]
fn removing_a_user_from_a_group_after_a_failover_disconnects_only_that_user() {
    let mut world = configured(Setup { users: true, peers: 3, ..Setup::default() });
    set(&mut world, "member_of.user0", "staff", 0);
    set(&mut world, "member_of.user1", "staff", 0);
    set(&mut world, "requires.peers", "staff", 1);
    fail_over(&mut world);
    set(&mut world, "member_of.user0", "guests", 1);
    let before: Vec<_> = world.peers().iter().map(Peer::answers).collect();
    world.run_for_ms(300);
    let is_served = world.peers().iter().zip(before).map(|(peer, before)| peer.answers() > before);
    assert_eq!(is_served.collect::<Vec<_>>(), [false, true, false]);
    assert_invariants(&mut world);
}
