//! Standby readiness: the order in which standbys take over, and the reports when no standby is
//! ready.

use super::*;
use holdfast_member::ClusterStatusReply;
use holdfast_packet::Side;
use holdfast_replica::Timing;

/// The number of SAs in the test cluster, chosen so that a restarted standby needs about 125 ms to
/// prepare them for a failover.
const STORED: u32 = 8_000;

/// Returns a simulation in which member 1 is the owner, and member 2 has just restarted and is
/// still preparing the replicated SAs for a failover.
fn with_a_cold_member(setup: Setup) -> World {
    println!("seed {}: {setup:?}", setup.seed);
    let stored = testing::disk_with(STORED);
    let mut world = connect(World::storing(setup, &stored, STORED as usize).unwrap());
    world.run_for_ms(1_500);
    assert_eq!(owner(&world), MemberId(1));
    world.kill(MemberId(2));
    world.run_for_ms(300);
    world.restart(MemberId(2), false).unwrap();
    world.run_for_ms(40);
    world
}

#[test]
fn failover_prefers_a_standby_whose_sas_are_prepared() {
    for seed in seeds(5) {
        let mut world = with_a_cold_member(Setup { seed, ..Setup::default() });
        world.kill(MemberId(1));
        let ms = takeover_ms(&mut world, MemberId(1));
        assert_eq!(owner(&world), MemberId(3), "seed {seed}: the one that was ready");
        println!("seed {seed}: outage {ms} ms");
        assert!(ms <= 75, "seed {seed}: {ms} ms");
        assert_invariants(&mut world);
    }
}

#[test]
fn cluster_status_shows_the_sas_that_each_member_has_not_yet_prepared_for_failover() {
    let mut world = with_a_cold_member(Setup::default());
    let left = |world: &mut World, asked: u64| {
        let all = cluster_status(world, MemberId(asked)).members;
        all.iter().find(|it| it.id == MemberId(2)).expect("the member is listed").unready_sas
    };
    for asked in [1, 2] {
        let first = left(&mut world, asked);
        assert!((1..=u64::from(STORED)).contains(&first), "member {asked} says {first}");
    }
    world.run_for_ms(500);
    assert_eq!([1, 2].map(|asked| left(&mut world, asked)), [0, 0]);
}

#[test]
fn restarted_standby_regains_its_failover_priority_once_ready() {
    let mut world = with_a_cold_member(Setup::default());
    world.run_for_ms(500);
    world.kill(MemberId(1));
    takeover_ms(&mut world, MemberId(1));
    assert_eq!(owner(&world), MemberId(2));
    assert_invariants(&mut world);
}

#[test]
fn standby_still_loading_its_sas_takes_over_in_bounded_time_if_no_standby_is_ready() {
    for seed in seeds(5) {
        // Only the unprepared member and a witness, which cannot own, remain.
        let mut world = with_a_cold_member(Setup { seed, witnesses: 1, ..Setup::default() });
        let killed = world.now();
        world.kill(MemberId(1));
        world
            .run_until(TIMEOUT_MS, |world| world.owner() == Some(MemberId(2)))
            .expect("an unprepared member takes over as a last resort");
        let ms = world.now().ms_since(killed);
        println!("seed {seed}: owned after {ms} ms");
        // Allow the election timeout plus one tick, one stagger step, and the commits.
        let timing = Timing::DEFAULT;
        let ticks = timing.election_ticks + 1 + timing.stagger_ticks;
        assert!(ms <= ticks * timing.tick_ms + 10, "seed {seed}: {ms} ms");
        assert_invariants(&mut world);
    }
}

fn cluster_status(world: &mut World, member: MemberId) -> ClusterStatusReply {
    match ask(world, member, OperatorRequest::CLUSTER_STATUS) {
        OperatorReply::ClusterStatus(reply) => *reply,
        other => panic!("{other:?}"),
    }
}

fn alarms(world: &World) -> usize {
    count(world, |event| matches!(event, MemberEvent::NoSuccessor { .. }))
}

#[test]
fn lack_of_a_ready_standby_shows_in_status_and_is_logged_once() {
    let mut world = connected(Setup::default());
    world.run_for_ms(1_500);
    let (first, before) = (owner(&world), alarms(&world));
    assert_eq!(cluster_status(&mut world, first).successors_ready, Some(2));
    assert_eq!(
        cluster_status(&mut world, MemberId(2)).successors_ready,
        None,
        "only the owner counts ready successors"
    );

    world.set_port(MemberId(2), Side::Outside, false);
    world.run_for_ms(1_000);
    assert_eq!(cluster_status(&mut world, first).successors_ready, Some(1));
    assert_eq!(alarms(&world), before, "one ready successor raises no alarm");

    world.set_port(MemberId(3), Side::Inside, false);
    world.run_for_ms(1_000);
    assert_eq!(cluster_status(&mut world, first).successors_ready, Some(0));
    assert_eq!(alarms(&world), before + 1, "once");
    let OperatorReply::Status(status) = ask(&mut world, first, OperatorRequest::STATUS) else {
        panic!("no status")
    };
    let what = status.problems.iter().map(|problem| problem.what.as_str());
    let what: Vec<_> = what.filter(|what| what.contains("ready to take over")).collect();
    let expected = "no standby is ready to take over 198.51.100.100 \
        (member 2: outside port down; member 3: inside port down)";
    assert_eq!(what, [expected]);

    world.set_port(MemberId(3), Side::Inside, true);
    world.run_for_ms(1_000);
    assert_eq!(cluster_status(&mut world, first).successors_ready, Some(1));
    let cleared = |event: &MemberEvent| matches!(event, MemberEvent::SuccessorReady { .. });
    assert!(count(&world, cleared) > 0);

    let flaps_before = alarms(&world);
    for is_up in [false, true].repeat(4) {
        world.set_port(MemberId(3), Side::Inside, is_up);
        world.run_for_ms(1_000);
    }
    assert!(alarms(&world) <= flaps_before + 2, "a flapping standby floods the log");
    let cleared_before = count(&world, cleared);
    world.run_for_ms(10_000);
    assert_eq!(count(&world, cleared), cleared_before + 1, "the last change is logged");
    assert_invariants(&mut world);
}
