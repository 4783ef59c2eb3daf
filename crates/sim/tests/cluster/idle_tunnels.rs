//! Liveness checks are logged as patches, from which a successor continues.

use super::*;
use holdfast_cluster::{Command, Mutation, State, StateChange, level};

const DPD_INTERVAL_MS: u64 = 30_000;

fn state(world: &World) -> &State {
    world.node(owner(world)).unwrap().member().state()
}

fn idle(setup: Setup) -> World {
    let mut world = connected(setup);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(1_000);
    world
}

/// Returns the bytes of log entries for each liveness check of an idle tunnel.
fn bytes_per_check(level_max: u32) -> usize {
    let mut world = idle(Setup { level_max, witnesses: 1, ..Setup::default() });
    assert_eq!(state(&world).membership().level(), level_max);
    assert!(state(&world).log_keys().is_some());

    let (applied, messages) = (state(&world).applied(), world.peers()[0].ike_messages());
    world.run_for_ms(2 * DPD_INTERVAL_MS + 5_000);
    assert_eq!(world.peers()[0].ike_messages() - messages, 4, "two requests and their responses");
    assert_invariants(&mut world);

    let disk = world.copy_disk(owner(&world)).crash();
    assert!(disk.snapshot.iter().all(|it| it.index <= applied));
    let entries = disk.entries.iter().filter(|entry| entry.index > applied);
    entries.map(|entry| entry.data.len()).sum::<usize>() / 2
}

#[test]
fn liveness_check_takes_a_third_of_the_log_bytes_from_level_36_on() {
    let [before, after] = [level::SAFE_DEFAULTS - 1, level::SAFE_DEFAULTS].map(bytes_per_check);
    println!("bytes for each check: {before} before, {after} after");
    assert!(after <= 500 && 3 * after <= before, "{before} before, {after} after");
}

/// Returns the index of the owner's last log entry, if that entry is a patch.
fn written_patch(world: &World) -> Option<u64> {
    let entry = world.copy_disk(owner(world)).crash().entries.pop()?;
    let Ok(Command::Ike { changes, .. }) = Command::decode(&entry.data) else { return None };
    matches!(changes[..], [StateChange::PatchIkeSa { .. }]).then_some(entry.index)
}

/// Kills the owner `delay_us` after it has proposed the request of a liveness check, and lets the peer
/// rekey with the successor.
fn fail_over_during_check(world: &mut World, delay_us: u64) {
    let first = owner(world);
    let applied = state(world).applied();
    let deadline = world.now().plus_ms(2 * DPD_INTERVAL_MS);
    while written_patch(world) <= Some(applied) {
        assert!(world.now() < deadline, "no check is logged as a patch");
        world.run_for_us(300);
    }
    assert!(
        Some(state(world).applied()) < written_patch(world),
        "the request is not committed yet"
    );

    world.run_for_us(delay_us);
    world.kill(first);
    run_until_replaced(world, first);
    world.restart(first, false).expect("a start");
    world.run_for_ms(3_000);

    let now = world.now();
    world.peers_mut()[0].rekey(now);
    world.run_for_ms(1_000);
}

#[test]
fn ike_sa_survives_a_failover_at_each_stage_of_a_liveness_check() {
    let mut world = idle(Setup { witnesses: 1, ..Setup::default() });
    let names = |world: &World| state(world).ike_sas().map(|(spi, _)| spi).collect::<Vec<_>>();
    let original = names(&world);

    for delay_us in [0, 600, 1_200, 2_400, 50_000] {
        let before = world.peers()[0].sending();
        fail_over_during_check(&mut world, delay_us);
        assert_ne!(world.peers()[0].sending(), before, "the rekey after {delay_us} us");
        assert_eq!(names(&world), original);
    }
    assert_invariants(&mut world);
}

#[test]
fn simulator_detects_an_ignored_patch_as_a_repeated_message_id() {
    let mut world = idle(Setup { mutation: Some(Mutation::IkePatchIgnored), ..Setup::default() });
    let messages = world.peers()[0].ike_messages();
    world.run_for_ms(DPD_INTERVAL_MS + 5_000);
    assert_eq!(world.peers()[0].ike_messages() - messages, 2, "a request and its response");
    fail_over_during_check(&mut world, 50_000);
    world.run_for_ms(DPD_INTERVAL_MS + 5_000);

    let violations = format!("{:?}", world.final_violations());
    assert!(violations.contains("RepeatedDifferently"), "{violations}");
}
