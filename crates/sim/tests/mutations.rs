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

use holdfast_cluster::MemberId;
use holdfast_sim::world::{DiskHealth, Setup, Violation, World};
use holdfast_sim::{Action, Change, Fault, Mutation, Plan, Settings, run};

/// The number of simulation seeds within which each injected bug (mutation) must be detected.
const SEEDS: u64 = 500;

/// Runs simulations with the injected bug `mutation`: first the seed `known`, then all seeds from 1
/// to `SEEDS`. Returns the first seed whose first failure `wanted` accepts, and that failure.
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

/// Asserts that the simulator detects the injected bug `mutation`, and that the first failure
/// matches an entry of `expected`.
fn assert_detected(mutation: Mutation, known: u64, expected: &[&str]) {
    let Some((seed, failure)) = first_failure(mutation, known, |_| true) else {
        panic!("{mutation:?} went unnoticed over {SEEDS} seeds")
    };
    println!("{mutation:?}: seed {seed}: {failure}");
    let is_known = expected.iter().any(|name| failure.contains(name));
    assert!(is_known, "seed {seed}: {failure}, not one of {expected:?}");
}

/// Asserts that, for some simulation seed, the check `expected` is the first to detect the injected
/// bug `mutation`, although another check usually fires earlier.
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

/// A part of the simulator's message for a liveness failure, which occurs when lost state leaves
/// peers stuck.
const STUCK: &str = "ms after healing";

assert_detected! {
    // The lease.
    detects_lease_ignored: LeaseIgnored, 4 => ["TwoLeases"];
    detects_lease_stretched: LeaseStretched, 93 => ["TwoLeases"];
    detects_lease_kept_on_transfer: LeaseKeptOnTransfer, 1 => ["TwoLeases"];
    detects_promise_ignored: PromiseIgnored, 5 => ["TwoLeases"];
    detects_quarantine_skipped: QuarantineSkipped, 1 => ["TwoLeases"];
    detects_death_assumed: DeathAssumed, 85 => ["TwoLeases"];
    detects_old_voters_uncounted: OldVotersUncounted, 21 => ["TwoLeases"];
    detects_death_of_another: DeathOfAnother, 53 => ["TwoLeases"];
    detects_lease_unheeded: LeaseUnheeded, 1 => ["SpokeWithoutLease"];

    // The log.
    detects_persisted_early: PersistedEarly, 35 =>
        [STUCK, "RepeatedDifferently", "Halted", "StatesDiffer", "ForgottenSa", "NumberTwice", "does not start"];
    detects_entry_skipped: EntrySkipped, 1 => ["StatesDiffer", "ForgottenSa"];
    detects_term_used_again: TermUsedAgain, 132 => ["TwoLeaders"];
    detects_continuity_assumed: ContinuityAssumed, 25 => ["NumberTwice", "ResumedTooLow", "IvTwice"];

    // Sequence numbers of Child SAs.
    detects_incarnation_forgotten: IncarnationForgotten, 1 => ["NumberTwice", "ResumedTooLow"];
    detects_range_reused: RangeReused, 2 => ["NumberTwice"];
    detects_range_one_back: RangeOneBack, 2 => ["NumberTwice"];
    detects_range_not_committed: RangeNotCommitted, 2 => ["NumberTwice"];
    detects_grants_forgotten: GrantsForgotten, 3 => [STUCK];

    // Replay marks. `replay_marks.rs` has a directed test for most of their mutations.
    detects_released_on_sending: ReleasedOnSending, 2 => ["MarkNotHeld"];
    detects_exempt_sa_resumed: ExemptSaResumed, 34 => ["ResumedTooLow"];
    detects_mark_one_short: MarkOneShort, 2 => ["ResumedTooLow"];
    detects_gate_stays_open: GateStaysOpen, 23 => ["MarkNotHeld", "ResumedTooLow"];
    detects_older_table_acknowledges: OlderTableAcknowledges, 19 => ["MarkNotHeld"];
    detects_live_marks_forgotten: LiveMarksForgotten, 19 => ["MarkNotHeld", "ResumedTooLow"];
    detects_adopted_marks_unsaved: AdoptedMarksUnsaved, 23 => ["ResumedTooLow"];
    detects_restart_ignores_voters: RestartIgnoresVoters, 19 => ["ResumedTooLow"];

    // IKE SAs.
    detects_sent_before_commit: SentBeforeCommit, 1 => [STUCK, "ForgottenSa", "RepeatedDifferently", "IvTwice"];
    detects_ike_iv_behind: IkeIvBehind, 1 => ["IvTwice"];
    detects_ike_answer_forgotten: IkeAnswerForgotten, 8 => [STUCK];
    detects_ike_answered_behind: IkeAnsweredBehind, 3 => ["RepeatedDifferently", "IvTwice", "ForgottenSa", STUCK];
    detects_ike_answered_ahead: IkeAnsweredAhead, 1 => [STUCK];
    detects_ike_request_forgotten: IkeRequestForgotten, 10 => [STUCK, "no rekey", "ForgottenSa", "RepeatedDifferently"];
    detects_ike_request_behind: IkeRequestBehind, 1 => ["RepeatedDifferently", STUCK];

    // BGP sessions.
    detects_bgp_sent_before_commit: BgpSentBeforeCommit, 2 => ["before it was committed"];

    // Outgoing packets and queues.
    detects_seal_skipped: SealSkipped, 1 => ["ClearOutside"];
    detects_not_announced: NotAnnounced, 6 => [STUCK, "does not connect"];
    detects_queue_unbounded: QueueUnbounded, 3 => ["QueueTooLong"];

    // An owner steps down if and only if it cannot serve.
    detects_silence_ignored: SilenceIgnored, 18 => ["has not given way"];
    detects_loss_ignored: LossIgnored, 25 => ["has not given way"];
    detects_stalled_disk_ignored: StalledDiskIgnored, 81 => ["has not given way"];
    detects_bad_link_ignored: BadLinkIgnored, 215 => ["no service"];
    detects_silence_unconfirmed: SilenceUnconfirmed, 3 => ["was blamed"];

    // OK means that the loss of any one machine is survived.
    detects_machines_uncounted: MachinesUncounted, 108 => ["does not survive"];
    detects_paths_assumed: PathsAssumed, 31 => ["does not survive"];

    // The cluster-wide configuration.
    detects_settings_unread: SettingsUnread, 4 => ["cannot use"];

    // Access control follows the replicated state.
    detects_takeover_unreviewed: TakeoverUnreviewed, 12 => ["withdrawn peer"];
    detects_withdrawal_only_asks: WithdrawalOnlyAsks, 7 => ["withdrawn peer"];

    // Services, access rules and groups.
    detects_move_keeps_rules: MoveKeepsRules, 46 => ["ForbiddenPacket"];
    detects_outdated_rules_used: OutdatedRulesUsed, 17 => ["ForbiddenPacket"];
    detects_placements_unlisted: PlacementsUnlisted, 59 => ["FlowMoved"];
}

assert_detected_as! {
    detects_nat_ports_forgotten_as_shared_port: NatPortsForgotten, 21 => "NatPortShared";
    detects_nat_changes_unsent_as_broken_flows: NatChangesUnsent, 21 => "did not survive";
    detects_selectors_ignored_as_foreign_packet: SelectorsIgnored, 2 => "ForeignPacket";
    detects_sent_before_commit_as_forgotten_sa: SentBeforeCommit, 1 => "ForgottenSa";
    detects_sent_before_commit_as_repeated_differently: SentBeforeCommit, 7 => "RepeatedDifferently";
    detects_entry_skipped_as_states_differ: EntrySkipped, 1 => "StatesDiffer";
}

/// Few random plans have a power failure between a configuration change and its write to disk.
#[test]
fn detects_persisted_early_as_lost_config_change() {
    let steps = [
        (100, 300, Action::AllDisks(DiskHealth::Stuck)),
        (110, 0, Action::Configure(MemberId(1), Change::Weight)),
        (150, 50, Action::Blackout),
    ];
    let fault = |(number, (at_ms, lasts_ms, action)): (usize, (u64, u64, Action))| Fault {
        number,
        at_us: at_ms * 1_000,
        lasts_us: lasts_ms * 1_000,
        action,
    };

    let failures = [None, Some(Mutation::PersistedEarly)].map(|mutation| {
        let plan = Plan {
            seed: 1,
            setup: Setup { mutation, shared_settings: true, ..Setup::default() },
            interval_us: 8_000,
            settings: Settings::default(),
            faults: steps.iter().cloned().enumerate().map(fault).collect(),
            drill: None,
            has_lifecycle: false,
        };
        run(&plan).failures
    });

    assert_eq!(failures[0], [""; 0]);
    assert!(failures[1].iter().any(|it| it.contains("was said to be")), "{:?}", failures[1]);
}

/// Checks that the simulator reports a cluster member that halts. To cause the halt, the member's
/// disk must lose synced Raft log data that the leader knows it had.
#[test]
fn simulator_reports_a_member_that_halts_after_a_disk_rollback() {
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
    world.restore_disk(member, copy);
    world.restart(member, false).expect("the member starts");
    world.run_for_ms(500);
    let verdict = world.final_violations();
    assert!(verdict.iter().any(|it| matches!(it, Violation::Halted { .. })), "{verdict:?}");
}
