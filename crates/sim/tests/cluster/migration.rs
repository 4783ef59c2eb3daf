//! The migration of a state from before the replay marks, with a crash of the leader at each step.

use super::*;
use holdfast_api::{FailureCode, ProblemCode};
use holdfast_cluster::{Mutation, State, level};
use holdfast_sim::world::Violation;
use std::collections::BTreeSet;

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// The last entry of the migration that a member has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    None,
    LevelRaised,
    KeysRetired,
    MarksUsed,
}

fn state(world: &World, id: MemberId) -> &State {
    world.node(id).unwrap().member().state()
}

fn step(state: &State) -> Step {
    if state.membership().uses_marks() {
        Step::MarksUsed
    } else if state.children().all(|child| child.has_retired_keys()) {
        Step::KeysRetired
    } else if state.membership().level() >= level::FLOOR {
        Step::LevelRaised
    } else {
        Step::None
    }
}

/// Returns a stopped cluster whose disks hold an old state. Its SAs have delivered more packets than
/// that state shows, as after a restore from a backup.
fn stopped_with_old_data(mutation: Option<Mutation>) -> World {
    let mut world = connected(Setup { peers: 2, mutation, ..Setup::default() });
    world.run_for_ms(2_000);
    world.restore_old_backup(owner(&world));
    world
}

/// Starts all members, and returns the first leader that can take a step.
fn start(world: &mut World) -> MemberId {
    MEMBERS.into_iter().for_each(|id| world.restart(id, true).unwrap());
    let leader = |world: &World| {
        let leads = |id: &MemberId| testing::replica(world.node(*id).unwrap().member()).is_leader();
        MEMBERS.into_iter().find(leads)
    };
    world.run_until(TIMEOUT_MS, |world| leader(world).is_some()).expect("a leader");
    leader(world).unwrap()
}

/// Replays all captured packets once there is an owner, and waits until the peers are served.
fn replay_and_serve(world: &mut World) -> Vec<Violation> {
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    world.run_for_ms(20);
    world.replay_everything();

    let start = world.now();
    let is_served = |world: &World| world.peers().iter().all(|it| it.was_answered_since(start));
    world.run_until(TIMEOUT_MS, is_served).expect("answers");
    world.final_violations()
}

#[test]
fn crash_at_any_step_of_the_migration_admits_no_replay_and_repeats_no_nonce() {
    let mut crashed_at = BTreeSet::new();
    for wanted in [Step::None, Step::LevelRaised, Step::KeysRetired, Step::MarksUsed] {
        // The next entry is then unsent, on its way, or stored without being applied.
        for later_us in [0, 300, 900] {
            let mut world = stopped_with_old_data(None);
            let leader = start(&mut world);
            world.run_until(TIMEOUT_MS, |it| step(state(it, leader)) >= wanted).expect("the step");
            world.run_for_us(later_us);

            crashed_at.insert(step(state(&world, leader)));
            world.switch_off(leader);
            world.run_for_ms(20);
            world.restart(leader, true).unwrap();

            assert_eq!(replay_and_serve(&mut world), [], "{later_us} us after {wanted:?}");
            assert!(state(&world, owner(&world)).membership().uses_marks());
        }
    }
    assert_eq!(crashed_at.len(), 4, "{crashed_at:?}");
}

#[test]
fn simulator_detects_a_migration_that_keeps_the_keys() {
    let mut world = stopped_with_old_data(Some(Mutation::MigrationKeepsKeys));
    start(&mut world);

    let found = replay_and_serve(&mut world);
    assert!(found.iter().any(|it| matches!(it, Violation::ResumedTooLow { .. })), "{found:?}");
}

#[test]
fn held_upgrade_serves_nothing_below_the_floor_and_says_why_until_it_is_finalized() {
    let mut world = stopped_with_old_data(None);
    world.edit(MEMBERS[2], |config| config.level_by_hand = true);
    start(&mut world);
    world.run_for_ms(2_000);
    assert_eq!(world.owner(), None);
    assert!(MEMBERS.iter().all(|id| step(state(&world, *id)) == Step::None));

    let leader = status(&mut world, MEMBERS[0]).cluster.leader.unwrap();
    let problems = status(&mut world, leader).problems;
    assert_eq!(problems[0].code, ProblemCode::MigrationWaiting.name());

    let follower = MEMBERS.into_iter().find(|id| *id != leader).unwrap();
    let members = status(&mut world, leader).cluster.members;
    assert!(members.iter().all(|it| !it.is_successor));
    let reply = ask(&mut world, follower, OperatorRequest::FINALIZE);
    let OperatorReply::Refused(failure) = reply else { panic!("{reply:?}") };
    assert_eq!(failure.known_code(), Some(FailureCode::NotApplicable));

    let reply = ask(&mut world, leader, OperatorRequest::FINALIZE);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_eq!(replay_and_serve(&mut world), []);
}

#[test]
fn removed_member_with_old_data_learns_of_its_removal_instead_of_waiting_for_the_migration() {
    let mut world = stopped_with_old_data(None);
    let removed = MEMBERS[2];
    let has = |world: &mut World, code: ProblemCode| {
        status(world, removed).problems.iter().any(|it| it.known_code() == Some(code))
    };
    world.restart(removed, true).unwrap();
    world.run_for_ms(500);
    assert!(has(&mut world, ProblemCode::MigrationWaiting));

    // The transport of another member answers the greeting of a retired ID in this way.
    world.input(removed, holdfast_member::Input::Removed);
    assert_eq!(status(&mut world, removed).problems[0].code, ProblemCode::MemberRemoved.name());
    assert!(!has(&mut world, ProblemCode::MigrationWaiting));

    // A false report stops nobody, and the first leader refutes it.
    MEMBERS[..2].iter().for_each(|id| world.restart(*id, true).unwrap());
    assert_eq!(replay_and_serve(&mut world), []);
    assert!(!has(&mut world, ProblemCode::MemberRemoved));
}
