//! A fixed set of seeds, on every change.

#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test reports by panicking and prints"
)]

use holdfast_sim::{Campaign, Plan, campaign, run};

/// Seeds run on every change; `scripts/test long` runs three times as many, `holdfast-sim --seeds N` as many as one likes.
const SEEDS: u64 = 100;

#[test]
fn a_fixed_set_of_seeds_is_clean() {
    let seeds = if std::env::var_os("HOLDFAST_LONG").is_some() { 3 * SEEDS } else { SEEDS };
    let report = campaign(Campaign { first: 1, seeds, jobs: 1, mutation: None }, |_, _| {});
    println!("{} steps, {} takeovers", report.steps, report.takeovers);
    assert_eq!(report.failed, [], "replay with holdfast-sim --seed N");
    assert!(report.takeovers > seeds, "the faults hit");
    assert!(report.outage_ms(500).is_some(), "calm kills are among them");
    let slow = (1..=SEEDS).filter(|seed| Plan::new(*seed).setup.load_us > 0);
    assert!(slow.count() > 11, "in every fourth or so loading takes time");
}

/// An owner that still gave its workers their SAs had a handover under way that could not stop them: an IKE
/// message went from controller to worker and back without end.
#[test]
fn a_controller_and_its_worker_do_not_throw_a_frame_to_and_fro() {
    let outcome = run(&Plan::new(213_911));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// A port lost 28 % of its frames, and the few probes to hosts were all answered by chance.
#[test]
fn a_lucky_path_to_hosts_does_not_hide_a_lossy_port() {
    let outcome = run(&Plan::new(7_000_576).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// All five members lost 26 % of their incoming frames, and one of them had a few replies in a row by chance.
#[test]
fn a_lucky_member_does_not_get_the_ownership_when_all_lose_frames() {
    let outcome = run(&Plan::new(9_500_116).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// The owner's link was too slow to win an election, and its requests for votes kept the others from standing.
#[test]
fn a_member_with_a_slow_link_does_not_block_elections() {
    let outcome = run(&Plan::new(9_500_454).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// A successor completed a new IKE SA, assumed that its request had carried INITIAL_CONTACT, and dropped the old one.
#[test]
fn a_replaced_ike_sa_is_deleted_at_the_peer_unless_initial_contact_was_sent() {
    let outcome = run(&Plan::new(41_001_531).keep(&[0, 1, 2, 5, 6, 7, 10, 11]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// The run ended before a restarted member had heard of the new history, which had the same length as its own.
#[test]
fn states_are_compared_after_a_restarted_member_has_left_a_lost_history() {
    let outcome = run(&Plan::new(43_001_257).keep(&[13, 14, 15, 16, 17]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// A member was stopped when its file was put right, and went on with the old one.
#[test]
fn a_file_that_was_put_right_counts_for_a_stopped_member_too() {
    let outcome = run(&Plan::new(7_000_932).keep(&[0, 1, 3]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Disks were put back while an answer was under way: its peer was told of a Child SA that nobody knew any more.
#[test]
fn an_answer_may_arrive_after_the_disks_went_back() {
    let outcome = run(&Plan::new(9_101_015).keep(&[0, 1, 6, 7, 8, 9]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// An answer was lost, and the cluster gave up the Child SA it names; repeated, it made the peer use that one.
#[test]
fn an_answer_given_again_leaves_no_child_sa_that_was_given_up() {
    let outcome = run(&Plan::new(9_101_226).keep(&[0, 5, 14, 15, 17, 19, 24, 29]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Disks were stuck and owners killed while an IKE SA was being begun, so it was given up; then its request came once
/// more, the peer made it and sent into it for good.
#[test]
fn an_ike_sa_that_was_given_up_is_closed_when_its_peer_makes_it_yet() {
    let faults = [0, 1, 2, 6, 7, 8, 9, 12, 13, 14, 15, 16, 17, 25, 35, 38, 42];
    let outcome = run(&Plan::new(9_200_503).keep(&faults));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// A disk went back while another member was cut off, and the third one had what they lost: the snapshot it asked for
/// ended before what it had acknowledged, and it took its own disk for the one that had lost data.
#[test]
fn who_alone_has_what_the_others_lost_follows_them() {
    let outcome = run(&Plan::new(9_301_676).keep(&[0, 1, 3]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

#[test]
fn two_runs_of_a_seed_are_the_same() {
    let mut before = 0;
    for seed in 1..=8 {
        let [first, second] = [(); 2].map(|()| run(&Plan::new(seed)));
        assert_eq!(first, second, "seed {seed}");
        assert_ne!(first.trace_hash, before, "seed {seed}");
        before = first.trace_hash;
    }
}

#[test]
fn a_plan_can_be_replayed_in_part() {
    let plan = Plan::new(7);
    let numbers = plan.numbers();
    assert_eq!(plan.keep(&numbers).faults, plan.faults);
    let kept: Vec<usize> = numbers.iter().copied().skip(1).collect();
    assert_eq!(plan.keep(&kept).numbers(), kept);
    assert_ne!(run(&plan.keep(&[])).trace_hash, run(&plan).trace_hash);
}
