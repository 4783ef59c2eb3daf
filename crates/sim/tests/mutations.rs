//! Mutation tests: each test injects a minimal bug that breaks an invariant or a failover
//! precondition, and expects the simulator to detect it.
//!
//! Each mutation is followed by a seed that is known to detect it. If that seed no longer does, the
//! test searches all seeds and prints a replacement.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test reports by panicking and prints"
)]

use holdfast_sim::world::{Setup, Violation, World};
use holdfast_sim::{Mutation, Plan, run};

/// The number of seeds within which each mutation must be detected.
const SEEDS: u64 = 500;

/// Returns the first seed that fails under `mutation` with a failure that `wanted` accepts, and
/// that failure. Tries `known` first.
fn first_failure(
    mutation: Mutation,
    known: u64,
    wanted: impl Fn(&str) -> bool,
) -> Option<(u64, String)> {
    assert!(known <= SEEDS, "{known} is too far");
    [known].into_iter().chain(1..=SEEDS).find_map(|seed| {
        let mut plan = Plan::new(seed);
        plan.setup.mutation = Some(mutation);
        let failure = run(&plan).failures.into_iter().next();
        failure.filter(|failure| wanted(failure)).map(|failure| (seed, failure))
    })
}

/// Asserts that `mutation` is detected, and that the first failure matches an entry of `expected`.
fn assert_detected(mutation: Mutation, known: u64, expected: &[&str]) {
    let Some((seed, failure)) = first_failure(mutation, known, |_| true) else {
        panic!("{mutation:?} went unnoticed over {SEEDS} seeds")
    };
    println!("{mutation:?}: seed {seed}: {failure}");
    let is_known = expected.iter().any(|name| failure.contains(name));
    assert!(is_known, "seed {seed}: {failure}, not one of {expected:?}");
}

/// Asserts that, for some seed, the check `expected` is the first to detect `mutation`, although
/// another check usually fires earlier.
fn assert_detected_as(mutation: Mutation, known: u64, expected: &str) {
    match first_failure(mutation, known, |failure| failure.contains(expected)) {
        Some((seed, failure)) => println!("{mutation:?}: seed {seed}: {failure}"),
        None => panic!("{mutation:?} was not noticed as {expected} over {SEEDS} seeds"),
    }
}

macro_rules! assert_detected {
    ($($test:ident: $mutation:ident, $known:literal => $expected:expr;)*) => {
        $(#[test]
        fn $test() {
            assert_detected(Mutation::$mutation, $known, &$expected);
        })*
    };
}

macro_rules! assert_detected_as {
    ($($test:ident: $mutation:ident, $known:literal => $expected:expr;)*) => {
        $(#[test]
        fn $test() {
            assert_detected_as(Mutation::$mutation, $known, $expected);
        })*
    };
}

/// The text of a liveness failure, which occurs when lost state leaves peers stuck.
const STUCK: &str = "ms after healing";

assert_detected! {
    // The lease.
    a_lease_without_promises: LeaseIgnored, 4 => ["TwoLeases"];
    a_lease_that_lasts_a_little_longer: LeaseStretched, 93 => ["TwoLeases"];
    a_lease_kept_on_transfer: LeaseKeptOnTransfer, 9 => ["TwoLeases"];
    a_broken_promise: PromiseIgnored, 5 => ["TwoLeases"];
    a_skipped_quarantine: QuarantineSkipped, 53 => ["TwoLeases"];
    a_stopped_process_that_is_taken_for_dead: DeathAssumed, 85 => ["TwoLeases"];
    a_lease_that_ignores_the_old_voters: OldVotersUncounted, 21 => ["TwoLeases"];
    a_death_that_ends_what_another_process_was_promised: DeathOfAnother, 16 => ["TwoLeases"];
    a_worker_that_heeds_no_lease: LeaseUnheeded, 1 => ["SpokeWithoutLease"];

    // The log.
    a_write_reported_too_early: PersistedEarly, 119 =>
        [STUCK, "RepeatedDifferently", "Halted", "StatesDiffer", "ForgottenSa", "NumberTwice", "does not start"];
    a_skipped_entry: EntrySkipped, 1 => ["StatesDiffer", "ForgottenSa"];
    a_vote_that_a_restored_disk_has_forgotten: TermUsedAgain, 132 => ["TwoLeaders"];
    a_log_that_is_taken_for_all_there_was: ContinuityAssumed, 25 => ["NumberTwice", "DeliveredTwice", "IvTwice"];

    // Sequence numbers of Child SAs.
    a_forgotten_incarnation: IncarnationForgotten, 15 => ["NumberTwice", "DeliveredTwice"];
    a_range_used_by_two_owners: RangeReused, 2 => ["NumberTwice"];
    one_number_used_by_two_owners: RangeOneBack, 234 => ["NumberTwice"];
    a_range_used_before_its_commit: RangeNotCommitted, 12 => ["NumberTwice"];
    a_number_used_again_after_a_handover: SettledOneBack, 3 => ["NumberTwice"];
    numbers_nobody_asks_for: GrantsForgotten, 3 => [STUCK];
    a_handover_before_the_workers_have_their_sas: OfferedWhileFilling, 20 => ["NumberTwice", "DeliveredTwice"];
    a_floor_that_stays: FloorNotMoved, 2 => ["DeliveredTwice"];
    a_packet_forgotten_at_a_handover: EdgeOneBack, 3 => ["DeliveredTwice"];
    a_horizon_that_is_not_enforced: HorizonIgnored, 2 => ["DeliveredTwice"];

    // IKE SAs.
    a_response_before_its_commit: SentBeforeCommit, 1 => [STUCK, "ForgottenSa", "RepeatedDifferently", "IvTwice"];
    an_iv_used_again_after_a_takeover: IkeIvBehind, 1 => ["IvTwice"];
    an_answer_that_standbys_forget: IkeAnswerForgotten, 8 => [STUCK];
    a_request_handled_twice: IkeAnsweredBehind, 3 => ["RepeatedDifferently", "IvTwice", "ForgottenSa", STUCK];
    a_request_skipped: IkeAnsweredAhead, 1 => [STUCK];
    a_question_that_standbys_forget: IkeRequestForgotten, 231 => [STUCK, "ForgottenSa", "RepeatedDifferently"];
    a_question_under_a_used_number: IkeRequestBehind, 1 => ["RepeatedDifferently", STUCK];

    // Outgoing packets and queues.
    a_packet_that_leaves_unsealed: SealSkipped, 1 => ["ClearOutside"];
    a_takeover_nobody_hears_of: NotAnnounced, 6 => [STUCK, "does not connect"];
    a_queue_without_a_bound: QueueUnbounded, 10 => ["QueueTooLong"];

    // An owner steps down if and only if it cannot serve.
    unanswered_probes_that_are_ignored: SilenceIgnored, 18 => ["has not given way"];
    lost_probes_that_are_ignored: LossIgnored, 25 => ["has not given way"];
    a_stalled_disk_that_is_ignored: StalledDiskIgnored, 81 => ["has not given way"];
    a_bad_replication_link_that_is_ignored: BadLinkIgnored, 215 => ["no service"];
    a_member_that_is_blamed_for_everybodys_silence: SilenceUnconfirmed, 3 => ["was blamed"];

    // The cluster-wide configuration.
    a_change_that_nobody_has_read: SettingsUnread, 4 => ["cannot use"];

    // Access control follows the replicated state.
    a_successor_that_does_not_review_its_sas: TakeoverUnreviewed, 12 => ["withdrawn peer"];
    a_withdrawal_that_only_asks_the_peer: WithdrawalOnlyAsks, 7 => ["withdrawn peer"];
}

assert_detected_as! {
    a_floor_one_number_short: FloorOneShort, 37 => "DeliveredTwice";
    a_tunnel_without_selectors: SelectorsIgnored, 2 => "ForeignPacket";
    an_acknowledged_sa_that_is_lost: SentBeforeCommit, 1 => "ForgottenSa";
    another_answer_to_the_same_request: SentBeforeCommit, 130 => "RepeatedDifferently";
    states_that_differ: EntrySkipped, 1 => "StatesDiffer";
    a_change_that_was_said_to_be_in_force: PersistedEarly, 193 => "was said to be";
}

/// A halt requires a disk that has lost synced data and a leader that knows about the data.
#[test]
fn halt_after_a_disk_rollback_is_reported_as_a_violation() {
    let mut world = World::new(Setup::default()).expect("a world");
    world.run_until(3_000, |world| world.owner().is_some()).expect("an owner");
    let owner = world.owner();
    let member = world.nodes().map(|(id, _)| id).find(|id| Some(*id) != owner);
    let member = member.expect("another member");
    let copy = world.copy_disk(member);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    world.run_for_ms(500);
    world.kill(member);
    world.put_back(member, copy);
    world.restart(member, false).expect("it starts");
    world.run_for_ms(500);
    let verdict = world.verdict();
    assert!(verdict.iter().any(|it| matches!(it, Violation::Halted { .. })), "{verdict:?}");
}
