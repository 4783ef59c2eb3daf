//! A fixed set of simulator seeds and regression seeds that run on every change.

#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test reports by panicking and prints"
)]

use holdfast_sim::{Campaign, Plan, campaign, run};

/// The number of seeds that run on every change. `scripts/test long` runs three times as many, and
/// `holdfast-sim --seeds N` runs any number.
const SEEDS: u64 = 100;

#[test]
fn fixed_simulation_seeds_violate_no_invariant() {
    let seeds = if std::env::var_os("HOLDFAST_LONG").is_some() { 3 * SEEDS } else { SEEDS };
    let report = campaign(Campaign { first: 1, seeds, jobs: 1, mutation: None }, |_, _| {});
    println!("{} steps, {} takeovers", report.steps, report.takeovers);
    assert_eq!(report.failed, [], "replay with holdfast-sim --seed N");
    assert!(report.takeovers > seeds, "the faults cause failovers");
    assert!(report.outage_ms(500).is_some(), "some outages are measured without other faults");
    assert!(report.losses_survived > 5, "clusters that say OK lose a machine");
    let services = report.services;
    assert!(services.forbidden_packets > 1_000, "{services:?}");
    assert!(services.flows_across_changes > 100, "{services:?}");
    assert!(services.flows_across_failovers > 100, "{services:?}");
    let slow = (1..=SEEDS).filter(|seed| Plan::new(*seed).setup.load_us > 0);
    assert!(slow.count() > 11, "loading SAs takes time in about one plan in four");
    let shards = (1..=SEEDS).filter(|seed| Plan::new(*seed).setup.shard.is_some());
    assert!(shards.count() > 9, "the cluster is a shard in about one plan in seven");
    let singles = (1..=SEEDS).filter(|seed| Plan::new(*seed).setup.members == 1);
    assert!(singles.count() > 7, "about one plan in ten starts with one member");
}

/// Regression: a handover began while the owner was still loading SAs and could not stop its
/// workers. An IKE message then looped between the controller and a worker forever.
#[test]
fn ike_frame_does_not_loop_between_controller_and_worker() {
    let outcome = run(&Plan::new(213_911));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a client rekeyed its IKE SA while the gateway tried to re-establish it, and its Child
/// SA kept its retired keys.
#[test]
fn child_sa_is_renewed_although_its_ike_sa_is_rekeyed_during_reestablishment() {
    assert_eq!(run(&Plan::new(7_290_673)).failures, Vec::<String>::new());
}

/// Regression: a silent UDP flow came with a switchover. The new owner listed its previous target for
/// the standbys, although its own workers hashed the flow.
#[test]
fn udp_flow_that_resumes_after_a_switchover_keeps_its_target_in_a_failover() {
    let outcome = run(&Plan::new(1_000_405).keep(&[0, 56, 32, 25, 50, 52, 54]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: all disks were restored to a moment at which the owner's log had an uncommitted IKE
/// message. In the lost history, the next owner had used that message's IV for another one.
#[test]
fn uncommitted_ike_message_from_a_restored_disk_repeats_no_iv() {
    let outcome = run(&Plan::new(1_000_643).keep(&[0, 1, 6, 7, 8]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

#[test]
fn witness_whose_disk_was_rolled_back_does_not_vote_twice_in_a_term() {
    assert_eq!(run(&Plan::new(7_291_182)).failures, Vec::<String>::new());
}

/// Regression test for detecting a lossy port: a port lost 28 % of its frames, and the few probes
/// to hosts were all answered by chance.
#[test]
fn lossy_nic_is_detected_even_if_its_probes_to_other_hosts_are_answered() {
    let outcome = run(&Plan::new(7_000_576).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression test against a needless failover: all five members lost 26 % of their incoming
/// frames, and one of them had a few replies in a row by chance.
#[test]
fn ownership_does_not_move_when_all_members_lose_frames() {
    let outcome = run(&Plan::new(9_500_116).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: the owner's link was too slow to win an election, and its vote requests kept the
/// other members from becoming candidates.
#[test]
fn a_member_with_a_slow_link_does_not_block_elections() {
    let outcome = run(&Plan::new(9_500_454).keep(&[]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression test for deleting a replaced IKE SA at the peer: a new owner completed a new IKE SA,
/// assumed that its request had carried INITIAL_CONTACT, and dropped the old one.
#[test]
fn a_replaced_ike_sa_is_deleted_at_the_peer_unless_initial_contact_was_sent() {
    let outcome = run(&Plan::new(41_001_531).keep(&[0, 1, 2, 5, 6, 7, 10, 11]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression test for the simulator's final comparison of the members' states: after a disk
/// rollback, the run ended before a restarted member had learned of the new Raft log, which had the
/// same length as its own.
#[test]
fn simulator_compares_member_states_only_after_recovery_from_a_disk_rollback() {
    let outcome = run(&Plan::new(43_001_257).keep(&[13, 14, 15, 16, 17]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a member was suspended when its configuration file was corrected, and resumed with
/// the old file.
#[test]
fn simulator_applies_a_corrected_config_file_to_a_suspended_member_too() {
    let outcome = run(&Plan::new(7_000_932).keep(&[0, 1, 3]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: disks were rolled back while a response was in flight, so the peer learned of a
/// Child SA that no member knew.
#[test]
fn simulator_tolerates_an_ike_response_in_flight_during_a_disk_rollback() {
    let outcome = run(&Plan::new(9_101_015).keep(&[0, 1, 6, 7, 8, 9]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a response was lost, and the cluster abandoned the Child SA in it. The retransmitted
/// response made the peer use that SA.
#[test]
fn retransmitted_ike_response_does_not_make_the_peer_use_a_child_sa_the_cluster_dropped() {
    let outcome = run(&Plan::new(9_101_226).keep(&[0, 5, 14, 15, 17, 19, 24, 29]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: the cluster abandoned an IKE SA that it was initiating while disks were stuck and
/// owners were killed. The request then arrived again, and the peer created the SA and sent into it
/// forever.
#[test]
fn abandoned_ike_sa_is_closed_if_the_peer_creates_it_late() {
    let faults = [0, 1, 2, 6, 7, 8, 9, 12, 13, 14, 15, 16, 17, 25, 35, 38, 42];
    let outcome = run(&Plan::new(9_200_503).keep(&faults));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: one member's disk was rolled back while a second member was partitioned, so only the
/// third had the lost entries. The snapshot that the third member requested ended before its
/// acknowledged index, and it wrongly concluded that its own disk had lost data.
#[test]
fn only_node_with_raft_entries_lost_in_a_disk_rollback_adopts_the_majoritys_log() {
    let outcome = run(&Plan::new(9_301_676).keep(&[0, 1, 3]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

#[test]
fn simulator_is_deterministic_for_a_given_seed() {
    let mut before = 0;
    let with_services = (1..=SEEDS).find(|seed| Plan::new(*seed).setup.services);
    for seed in (1..=7).chain([with_services.expect("a plan with services")]) {
        let [first, second] = [(); 2].map(|()| run(&Plan::new(seed)));
        assert_eq!(first, second, "seed {seed}");
        assert_ne!(first.trace_hash, before, "seed {seed}");
        before = first.trace_hash;
    }
}

#[test]
fn simulation_can_be_replayed_with_a_subset_of_its_faults() {
    let plan = Plan::new(7);
    let numbers = plan.numbers();
    assert_eq!(plan.keep(&numbers).faults, plan.faults);
    let kept: Vec<usize> = numbers.iter().copied().skip(1).collect();
    assert_eq!(plan.keep(&kept).numbers(), kept);
    assert_ne!(run(&plan.keep(&[])).trace_hash, run(&plan).trace_hash);
}

/// Regression: the witness was elected, and the only running full member restarted afterwards and
/// refused every leadership transfer.
#[test]
fn witness_does_not_stay_leader_when_its_successor_has_restarted() {
    let outcome = run(&Plan::new(4_500_457).keep(&[0, 4, 10, 14, 15, 18]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: the end of a pause revived a killed daemon, whose crash had already been reported.
#[test]
fn simulated_daemon_that_is_killed_while_its_machine_is_paused_stays_dead() {
    let outcome = run(&Plan::new(4_601_928).keep(&[0, 3, 6, 9]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: the check expected a rejected flow to return to its earlier target.
#[test]
fn flow_to_a_port_that_was_a_target_port_in_between_may_get_another_target() {
    let outcome = run(&Plan::new(4_601_183).keep(&[40, 42]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a client gave up an EAP login whose last request was lost in a failover, and logged
/// in again. A replay of that request completed the old login, whose INITIAL_CONTACT deleted the
/// IKE SA that the client was using.
#[test]
fn replayed_request_of_an_abandoned_eap_login_does_not_replace_the_newer_ike_sa() {
    let outcome = run(&Plan::new(4_600_018).keep(&[0, 7, 8, 15, 16, 19, 22, 24]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a restore from stale records left a peer with a Child SA that the cluster did not
/// have. The peer rekeyed its IKE SA before it used that Child SA, and was never sent a Delete.
#[test]
fn child_sa_that_only_the_peer_has_is_deleted_after_an_ike_sa_rekey() {
    let outcome = run(&Plan::new(4_600_214).keep(&[0, 1, 7, 13, 19, 20, 21, 29, 38]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a worker in a cipher group reported work while its held frames only waited for their
/// SAs, so it never slept.
#[test]
fn worker_in_a_cipher_group_is_idle_while_frames_wait_for_their_sas() {
    let outcome = run(&Plan::new(4_800_099));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: two owners in turn sent a synchronization request that the peer never got. After a
/// restore from stale records, the search began above the Message ID that the peer expected, so the
/// peer's old SAs could not be deleted.
#[test]
fn message_id_is_found_after_several_lost_synchronization_requests() {
    let outcome = run(&Plan::new(6_211_269).keep(&[0, 1, 3, 5, 7, 18]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: a peer reconnected during a re-establishment, which the owner abandoned and the next
/// owner did not know. Its delayed IKE_AUTH request gave the peer a tunnel that the cluster lacked.
#[test]
fn abandoned_ike_sa_that_the_peer_establishes_after_a_switchover_is_deleted() {
    let outcome = run(&Plan::new(7_800_292).keep(&[2, 6, 8, 16]));
    assert_eq!(outcome.failures, Vec::<String>::new());
}

/// Regression: the cluster restarted between a peer's retransmissions, and dropped each of them to
/// search for the peer's Message ID first.
#[test]
fn request_is_answered_although_the_cluster_restarts_before_each_retransmission() {
    assert_eq!(run(&Plan::new(7_900_122)).failures, Vec::<String>::new());
}

/// Regression: several failovers filled a BGP speaker's send queue, and its next route refresh
/// request reset the session.
#[test]
fn route_refresh_behind_a_backlog_does_not_reset_the_bgp_session() {
    let plan = Plan::new(8_001_547).keep(&[10, 11, 12, 13, 16, 18, 21, 22, 24, 25, 26, 28, 29]);
    assert_eq!(holdfast_sim::run_bgp(&plan, false).failures, Vec::<String>::new());
}

/// Regression: a switchover discarded the Delete for a peer's unknown SPI before it was sent. When
/// the ownership returned, the rate limit withheld the next Delete for ten seconds.
#[test]
fn returning_owner_reports_an_unknown_spi_again_at_once() {
    let plan = Plan::new(3_000_607).keep(&[0, 2, 6, 11, 12, 17, 18, 28]);
    assert_eq!(holdfast_sim::run_bgp(&plan, false).failures, Vec::<String>::new());
}

/// Regression: both followers had diverged and waited for a snapshot of entries that the leader
/// could not commit without them.
#[test]
fn cluster_recovers_when_every_follower_has_diverged() {
    let plan = Plan::new(8_100_932).keep(&[0, 1, 6, 8, 9, 12]);
    assert_eq!(run(&plan).failures, Vec::<String>::new());
}

#[test]
fn forced_quorum_restores_service_after_two_restored_members_have_halted() {
    let plan = Plan::new(8_100_207).keep(&[10, 18, 19, 24]);
    assert_eq!(run(&plan).failures, Vec::<String>::new());
}
