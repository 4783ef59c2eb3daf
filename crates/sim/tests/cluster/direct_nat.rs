//! NAT for direct clients: connections survive a change of the owner, and no client gets another's
//! data when mappings are lost and their ports are reused.

use super::services::set;
use super::*;
use holdfast_cluster::TargetId;
use holdfast_member::{Backend, Delivery, TargetEvent};
use holdfast_sim::Mutation;
use holdfast_sim::world::{DirectState, SERVICE, Violation, service_id};
use std::collections::BTreeSet;
use std::ops::Range;

/// The numbers of two groups of clients.
const FIRST: Range<u16> = 10_000..10_040;
const SECOND: Range<u16> = 20_000..20_040;

/// The age from which a connection must survive a crash.
const PROTECTED_MS: u64 = 50;

/// Returns a cluster with a service on t1 that admits direct clients.
fn serving(setup: Setup) -> World {
    let full = setup.members - setup.witnesses;
    let mut world =
        world(Setup { shared_settings: true, phones: true, delivery: Delivery::Nat, ..setup });
    set(&mut world, "addresses.path_tests", "false");
    set(&mut world, "service.web", &format!("80 t1 tcp {SERVICE} direct"));
    (1..=full).for_each(|id| pass_check(&mut world, MemberId(id)));
    world.run_for_ms(1_000);
    world
}

fn pass_check(world: &mut World, member: MemberId) {
    let backend = Backend::id_of(service_id("web"), TargetId(1));
    world.target_event(member, backend, TargetEvent::Checked { serves: true });
}

fn with_witness() -> Setup {
    Setup { witnesses: 1, ..Setup::default() }
}

/// Returns the members that could take over, if the first `full` members are not witnesses.
fn successors(world: &World, full: u64) -> Vec<MemberId> {
    (1..=full).map(MemberId).filter(|id| *id != owner(world)).collect()
}

fn crash_owner(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    run_until_replaced(world, first);
    world.run_for_ms(20);
}

fn switch_over(world: &mut World) {
    let first = owner(world);
    let reply = ask(world, first, OperatorRequest::handover(None));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    run_until_replaced(world, first);
    world.run_for_ms(20);
}

/// Runs the simulation until the owner's status counts a standby as ready.
fn await_ready_standby(world: &mut World) {
    for _ in 0..TIMEOUT_MS {
        let (_, status) = world.verdict(owner(world)).expect("a status");
        if status.problems.iter().all(|it| it.known_code() != Some(ProblemCode::NoStandbyReady)) {
            return;
        }
        world.run_for_ms(1);
    }
    panic!("no standby is ready");
}

#[track_caller]
fn assert_reaches(world: &mut World, clients: impl IntoIterator<Item = u16>) {
    assert_eq!(world.push_to_direct_clients(), BTreeSet::from_iter(clients));
}

fn ports(world: &World) -> BTreeSet<u16> {
    world.direct_ports().into_values().collect()
}

#[track_caller]
fn assert_misdirects(mut world: World) {
    let violations = world.final_violations();
    assert!(matches!(violations[..], [Violation::DataToWrongClient { .. }, ..]), "{violations:?}");
}

#[test]
fn direct_connections_of_50_ms_survive_two_crashes_while_only_the_server_sends() {
    let mut world = serving(Setup { members: 5, workers: 2, ..Setup::default() });
    world.connect_direct(FIRST);
    world.run_for_ms(PROTECTED_MS - 2);
    crash_owner(&mut world);
    assert_reaches(&mut world, FIRST);

    world.connect_direct(SECOND);
    world.run_for_ms(300);
    crash_owner(&mut world);
    assert_reaches(&mut world, FIRST.chain(SECOND));
    assert_invariants(&mut world);
}

#[test]
fn switchovers_keep_the_newest_direct_connections_and_their_handshakes() {
    let mut world = serving(Setup { workers: 2, ..Setup::default() });
    world.connect_direct(FIRST);
    world.hold_direct_server(|world| {
        world.connect_direct(SECOND);
        switch_over(world);
    });
    assert_reaches(&mut world, FIRST.chain(SECOND));

    await_ready_standby(&mut world);
    switch_over(&mut world);
    assert_reaches(&mut world, FIRST.chain(SECOND));
    assert_invariants(&mut world);
}

#[test]
fn second_failover_keeps_direct_connections_as_soon_as_the_status_has_a_ready_standby() {
    let mut world = serving(Setup::default());
    world.connect_direct(FIRST);
    let first = owner(&world);
    world.ask(first, OperatorRequest::handover(None));
    run_until_replaced(&mut world, first);

    // The standbys need a round trip to learn that their copies are from an earlier owner.
    world.run_for_ms(3);
    await_ready_standby(&mut world);
    crash_owner(&mut world);
    assert_reaches(&mut world, FIRST);
    assert_invariants(&mut world);
}

#[test]
fn standby_that_restarted_or_lost_batches_gets_all_direct_connections() {
    for restarts in [false, true] {
        let mut world = serving(with_witness());
        let (first, standby) = (owner(&world), successors(&world, 2)[0]);
        world.connect_direct(FIRST);
        world.run_for_ms(PROTECTED_MS);
        world.cut(first, standby);
        world.connect_direct(SECOND);
        world.run_for_ms(PROTECTED_MS);

        if restarts {
            world.restart(standby, false).unwrap();
        }
        world.heal();
        world.run_for_ms(1_000);
        pass_check(&mut world, standby);
        world.run_for_ms(1_000);
        crash_owner(&mut world);
        assert_reaches(&mut world, FIRST.chain(SECOND));
        assert_invariants(&mut world);
    }
}

#[test]
fn single_member_keeps_its_direct_connections_through_two_restarts() {
    let mut world = serving(Setup { members: 1, ..Setup::default() });
    world.connect_direct(FIRST);
    world.run_for_ms(PROTECTED_MS);

    for _ in 0..2 {
        world.kill(MemberId(1));
        world.run_for_ms(500);
        world.restart(MemberId(1), false).unwrap();
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
        world.run_for_ms(500);
        assert_reaches(&mut world, FIRST);
    }
    assert_invariants(&mut world);
}

#[test]
fn successor_that_lagged_longer_than_ports_rest_resets_the_direct_connections() {
    let mut world = serving(Setup { witnesses: 1, ..unhurried() });
    world.connect_direct(FIRST);
    world.run_for_ms(500);
    world.isolate(successors(&world, 2)[0]);
    world.run_for_ms(10_000);
    assert_reaches(&mut world, FIRST);

    let first = owner(&world);
    world.kill(first);
    world.heal();
    run_until_replaced(&mut world, first);
    world.run_for_ms(100);
    let is_reset = |event: &MemberEvent| match event {
        MemberEvent::DirectConnectionsReset { connections } => *connections == FIRST.len(),
        _ => false,
    };
    assert_eq!(count(&world, is_reset), 1);
    assert_eq!(world.poll_direct_client(FIRST.start), Some(DirectState::Reset));
    assert_reaches(&mut world, []);
    assert_eq!(ports(&world), BTreeSet::new(), "the server's connections are reset too");
    assert_invariants(&mut world);
}

/// Loses the mappings of the first clients in a crash, and gives their ports to the second clients
/// while the server still has the first connections.
fn reuse_ports_of_lost_mappings(mutation: Option<Mutation>) -> World {
    let mut world = serving(Setup { mutation, ..Setup::default() });
    world.isolate(owner(&world));
    world.connect_direct(FIRST);
    crash_owner(&mut world);
    assert_eq!(ports(&world).len(), FIRST.len());

    world.connect_direct(SECOND);
    world
}

#[test]
fn direct_client_gets_no_data_of_the_lost_connection_on_its_port() {
    let mut world = reuse_ports_of_lost_mappings(None);
    assert_eq!(ports(&world), BTreeSet::new(), "each SYN has met a lost connection, and ended it");

    world.connect_direct(SECOND);
    assert_reaches(&mut world, SECOND);
    assert_eq!(world.poll_direct_client(FIRST.start), Some(DirectState::Reset));
    assert_invariants(&mut world);
}

#[test]
fn simulator_detects_data_that_reaches_a_direct_client_during_its_handshake() {
    assert_misdirects(reuse_ports_of_lost_mappings(Some(Mutation::DirectHandshakeUnchecked)));
}

/// Lets one standby miss the first clients, take over, and give their ports to the second clients.
/// The other standby has only the first clients' mappings when it takes over in turn.
fn take_over_with_outdated_mappings(mutation: Option<Mutation>) -> World {
    let mut world = serving(Setup { mutation, members: 5, witnesses: 2, ..Setup::default() });
    let (first, standbys) = (owner(&world), successors(&world, 3));
    let (second, third) = (standbys[0], standbys[1]);
    world.cut(first, second);
    world.connect_direct(FIRST);
    world.run_for_ms(PROTECTED_MS);
    let reused = ports(&world);
    assert_eq!(reused.len(), FIRST.len());

    world.isolate(third);
    crash_owner(&mut world);
    assert_eq!(owner(&world), second);
    assert_reaches(&mut world, []);
    world.connect_direct(SECOND);
    assert_eq!(ports(&world), reused);

    world.kill(second);
    world.run_for_ms(1);
    world.heal();
    run_until_replaced(&mut world, second);
    world.run_for_ms(20);
    assert_reaches(&mut world, []);
    world
}

#[test]
fn successor_discards_direct_mappings_whose_ports_another_owner_has_reused() {
    let mut world = take_over_with_outdated_mappings(None);
    assert_eq!(world.poll_direct_client(FIRST.start), Some(DirectState::Reset));
    assert_invariants(&mut world);
}

#[test]
fn simulator_detects_a_successor_that_keeps_outdated_direct_mappings() {
    assert_misdirects(take_over_with_outdated_mappings(Some(Mutation::OutdatedDirectMappingsKept)));
}

/// Pauses the standby with its clock, and lets it take over before it hears from the owner again.
fn take_over_after_pause(mutation: Option<Mutation>, meanwhile: impl FnOnce(&mut World)) -> World {
    let mut world = serving(Setup { mutation, witnesses: 1, ..unhurried() });
    let (first, standby) = (owner(&world), successors(&world, 2)[0]);
    world.connect_direct(FIRST);
    world.run_for_ms(500);
    world.isolate(standby);
    world.pause_machine(standby);
    meanwhile(&mut world);

    world.kill(first);
    world.run_for_ms(1);
    world.heal();
    world.wake_machine(standby);
    run_until_replaced(&mut world, first);
    world.run_for_ms(100);
    world
}

/// Ends the first clients' connections, and gives their ports to the second clients.
fn reuse_ports(world: &mut World) {
    let reused = ports(world);
    assert_eq!(reused.len(), FIRST.len());
    world.reset_direct_clients(FIRST);
    assert_eq!(ports(world), BTreeSet::new());

    // A closed connection keeps its port for about 25 s.
    world.run_for_ms(28_000);
    world.wrap_direct_ports();
    world.connect_direct(SECOND);
    assert_eq!(ports(world), reused);
}

#[test]
fn paused_standby_discards_direct_mappings_whose_ports_were_reused_meanwhile() {
    let mut world = take_over_after_pause(None, reuse_ports);
    assert_reaches(&mut world, []);
    assert_invariants(&mut world);
}

#[test]
fn simulator_detects_a_paused_standby_that_does_not_ask_the_voters_about_the_last_owner() {
    let mut world = take_over_after_pause(Some(Mutation::VotersLeaseEndsIgnored), reuse_ports);
    assert_reaches(&mut world, []);
    assert_misdirects(world);
}

#[test]
fn briefly_paused_standby_keeps_the_direct_connections() {
    let mut world = take_over_after_pause(None, |world| world.run_for_ms(2_000));
    assert_reaches(&mut world, FIRST);
    assert_invariants(&mut world);
}
