//! Replay marks: the wait for a majority, exemptions, and failovers without a rekey.

use super::*;
use holdfast_datapath::Metric;
use holdfast_ike::testing::RekeyRefusal;
use holdfast_sim::refusers::Refuser;
use holdfast_sim::world::{DiskHealth, HELD_PACKETS_MAX, Login};

/// Returns the number of packets that have waited at the gate.
fn held(world: &World) -> u64 {
    let counters = world.nodes().flat_map(|(_, node)| node.counters());
    counters.map(|counters| counters.metric(Metric::Ahead)).sum()
}

fn send(world: &mut World, interval_us: Option<u64>, ms: u64) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, interval_us));
    world.run_for_ms(ms);
}

fn set_disks(world: &mut World, sync_us: u64) {
    (1..=3).for_each(|id| world.set_disk(MemberId(id), DiskHealth::Slow(sync_us)));
}

fn rekey_all(world: &mut World) {
    let (now, before) = (world.now(), world.peers().iter().map(Peer::rekeys).sum::<u64>());
    world.peers_mut().iter_mut().for_each(|peer| peer.rekey(now));
    world.run_for_ms(150);
    let rekeys: u64 = world.peers().iter().map(Peer::rekeys).sum();
    assert_eq!(rekeys - before, world.peers().len() as u64);
}

/// Returns the number of packets that wait when `peers` tunnels start from idle with 10 Mpps
/// together, with commits of 25 ms. Asserts that none is lost, also at a rekey.
fn held_at_line_rate(peers: u8, replay_sync: bool) -> u64 {
    let base = Setup { held_packets: HELD_PACKETS_MAX, sync_us: 0, ..Setup::default() };
    let mut world = world(Setup { peers, replay_sync, frame_packets: 500, ..base });
    world.run_for_ms(300);
    set_disks(&mut world, 25_000);
    for number in 0..usize::from(peers) {
        let now = world.now();
        world.peers_mut()[number].connect(now);
        world.run_for_ms(5);
    }
    let is_up = |world: &World| world.peers().iter().all(Peer::is_connected);
    world.run_until(TIMEOUT_MS, is_up).expect("tunnels");
    world.run_for_ms(200);
    let start = world.now();
    send(&mut world, Some(50 * u64::from(peers)), 150);
    let held = held(&world);
    rekey_all(&mut world);
    send(&mut world, None, 150);
    assert!(world.peers().iter().all(|peer| peer.unanswered_since(start) == 0));
    assert_invariants(&mut world);
    held
}

#[test]
fn packets_at_line_rate_wait_only_if_their_sa_is_not_exempt() {
    assert_eq!([1, 80].map(|peers| held_at_line_rate(peers, false)), [0, 0]);
    assert!(held_at_line_rate(1, true) > 0);
}

#[test]
fn client_that_refuses_rekeys_resumes_within_three_seconds_of_a_crash() {
    for (seed, case) in (1..).zip(Refuser::all()) {
        let outage_ms = case.outage_ms(Setup { seed, nat: seed % 3 > 0, ..Setup::default() });
        println!("{case:?}: {outage_ms:?}");
        assert!(outage_ms.is_ok());
    }
}

/// Kills the owner, and asserts that the first peer is answered within `ms`.
fn assert_resumes_after_crash(world: &mut World, ms: u64) {
    world.kill(owner(world));
    let start = world.now();
    world.run_until(ms, |world| world.peers()[0].was_answered_since(start)).expect("answers");
}

#[test]
fn replay_sync_can_be_changed_on_a_running_tunnel() {
    let mut world = settings::configured(Setup::default());
    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let first = owner(&world);
    for (revision, value, exempt) in [(2, "false", 1), (3, "true", 0)] {
        settings::change(&mut world, first, settings::edit("replay.sync", Some(value)));
        world
            .run_until(TIMEOUT_MS, |world| settings::all_use(world, revision))
            .expect("the change");
        world.run_for_ms(20);
        let before = held(&world);
        world.run_for_ms(20);
        assert_eq!(status(&mut world, first).facts.child_sas_exempt, exempt);
        assert_eq!(held(&world) == before, exempt == 1);
    }
    assert_resumes_after_crash(&mut world, 60);
    assert_same_sas_and_no_replay(&mut world);
}

fn assert_same_sas_and_no_replay(world: &mut World) {
    world.replay_everything();
    world.run_for_ms(500);
    assert!(world.peers().iter().chain(world.swarm()).all(|peer| peer.rekeys() == 0));
    assert_eq!(count(world, |event| matches!(event, MemberEvent::SaRenewing { .. })), 0);
    assert_invariants(world);
}

#[test]
fn switchover_of_an_exempt_sa_needs_no_rekey_and_the_exemption_returns() {
    let mut world = connected(exempt());
    world.run_for_ms(1_500);
    let (first, start) = (owner(&world), world.now());
    assert!(matches!(
        ask(&mut world, first, OperatorRequest::handover(None)),
        OperatorReply::Done(_)
    ));
    world.run_for_ms(100);
    send(&mut world, None, 50);
    assert_eq!(world.peers()[0].unanswered_since(start), 0);
    assert_eq!(status(&mut world, first).facts.child_sas_exempt, 1);
    assert_same_sas_and_no_replay(&mut world);
}

#[test]
fn one_or_two_members_never_wait_and_exempt_nothing() {
    for members in [1, 2] {
        let mut world = connected(Setup { members, ..exempt() });
        world.run_for_ms(200);
        let (first, before) = (owner(&world), held(&world));
        world.run_for_ms(200);
        let reply = status(&mut world, first);
        assert_eq!(
            (held(&world), reply.facts.replay_wait_us, reply.facts.child_sas_exempt),
            (before, Some(0), 0)
        );
    }
}

fn followers(world: &World) -> Vec<MemberId> {
    world.nodes().map(|(id, _)| id).filter(|id| *id != owner(world)).collect()
}

#[test]
fn packets_wait_for_neither_the_disks_nor_the_controllers() {
    let mut world =
        connected(Setup { timing: holdfast_replica::Timing::RELAXED, ..Setup::default() });
    world.run_for_ms(200);
    for id in (1..=3).map(MemberId) {
        world.set_disk(id, DiskHealth::Stuck);
        world.stall_controller(id, true);
    }
    let start = world.now();
    world.run_for_ms(100);
    assert!(world.peers()[0].longest_silence_ms(start, world.now()) <= 2);
}

#[test]
fn no_packet_is_lost_while_both_followers_stop_for_100_ms() {
    let timing = holdfast_replica::Timing::RELAXED;
    let mut world =
        connected(Setup { timing, held_packets: 16_384, frame_packets: 10, ..Setup::default() });
    let (start, followers) = (world.now(), followers(&world));
    for is_frozen in [false, true, false] {
        followers.iter().for_each(|id| world.freeze(*id, is_frozen));
        send(&mut world, Some(100), 100);
    }
    send(&mut world, None, 50);
    assert!(world.peers()[0].longest_silence_ms(start, world.now()) >= 99);
    let first = owner(&world);
    assert!(status(&mut world, first).facts.replay_wait_longest_us >= Some(99_000));
    assert_eq!(world.peers()[0].unanswered_since(start), 0);
}

#[test]
fn status_shows_a_long_wait_and_suggests_the_exemption() {
    let timing = holdfast_replica::Timing::RELAXED;
    let mut world =
        connected(Setup { timing, delay_us: 15_000, shared_settings: true, ..Setup::default() });
    send(&mut world, None, 7_000);
    let first = owner(&world);
    let reply = status(&mut world, first);
    assert!((30_000..40_000).contains(&reply.facts.replay_wait_us.unwrap()), "{reply:?}");
    assert!(reply.notices.iter().any(|it| it.next_action.contains("replay_sync = false")));
    settings::change(&mut world, first, settings::edit("replay.sync", Some("false")));
    world.run_for_ms(1_000);
    assert_eq!(status(&mut world, first).notices, []);
}

#[test]
fn status_names_the_resource_whose_lack_causes_a_long_wait() {
    use holdfast_marks::{Bottleneck, Report};

    let timing = holdfast_replica::Timing::RELAXED;
    let mut world = connected(Setup { timing, delay_us: 15_000, ..Setup::default() });
    send(&mut world, None, 7_000);
    let first = owner(&world);
    let term = world.node(first).unwrap().member().state().owner().unwrap().epoch.0;

    let cases = [(Bottleneck::Cpu, "marks_lack_cpu"), (Bottleneck::Link, "marks_lack_bandwidth")];
    for (lacking, code) in cases {
        let bottleneck = Some(lacking);
        let report = Report::Progress { wait_us: 12_000, longest_us: 20_000, bottleneck };
        world.input(first, holdfast_member::Input::Marks(term, report));

        let notices = status(&mut world, first).notices;
        let codes = notices.iter().map(|it| it.code.as_str()).filter(|it| it.starts_with("marks_"));
        assert_eq!(Vec::from_iter(codes), [code, "marks_slow"]);
    }
}

#[test]
fn every_member_reports_the_mark_as_the_inbound_horizon() {
    let mut world = connected(Setup::default());
    world.run_for_ms(300);
    send(&mut world, None, 300);
    for id in (1..=3).map(MemberId) {
        assert_eq!(
            status(&mut world, id).facts.child_sas[0].inbound_horizon,
            world.peers()[0].requests()
        );
    }
}

#[test]
fn status_is_not_ok_until_a_restarted_voter_has_the_marks() {
    let mut world = connected(Setup::default());
    let (first, restarted) = (owner(&world), followers(&world)[0]);
    world.restart(restarted, false).unwrap();
    for is_stalled in [true, false] {
        world.stall_marks(restarted, is_stalled);
        world.run_for_ms(500);
        for id in [first, restarted] {
            let is_named =
                problems(&mut world, id).iter().any(|it| it.0.contains("not registered"));
            assert_eq!(is_named, is_stalled);
        }
    }
}

#[test]
fn slow_transfer_of_marks_delays_the_takeover_and_retires_no_keys() {
    let mut world = connected(Setup { witnesses: 1, ..Setup::default() });
    world.run_for_ms(200);
    world.stall_marks(MemberId(3), true);
    world.kill(owner(&world));
    world.run_for_ms(5_000);
    assert_eq!(world.owner(), None);
    world.stall_marks(MemberId(3), false);
    let start = world.now();
    world.run_until(1_000, |world| world.peers()[0].was_answered_since(start)).expect("answers");
    assert_same_sas_and_no_replay(&mut world);
}

#[test]
fn owner_whose_marks_are_not_replicated_gives_way() {
    let mut world = connected(Setup::default());
    world.run_for_ms(200);
    let first = owner(&world);
    world.stall_marks(first, true);
    assert!(takeover_ms(&mut world, first) <= 3_000);
    assert_eq!(count(&world, |event| matches!(event, MemberEvent::MarksStalled)), 1);
    assert_same_sas_and_no_replay(&mut world);
}

#[test]
fn pair_keeps_serving_if_a_switchover_is_asked_while_the_standby_confirms_no_marks() {
    let mut world = connected(Setup { members: 2, ..Setup::default() });
    world.run_for_ms(1_000);
    let (first, start) = (owner(&world), world.now());
    world.stall_marks(followers(&world)[0], true);
    world.run_for_ms(1_000);
    let reply = ask(&mut world, first, OperatorRequest::handover(None));
    assert!(matches!(reply, OperatorReply::Refused(_)), "{reply:?}");
    world.run_for_ms(100);
    assert!(world.peers()[0].longest_silence_ms(start, world.now()) <= 2);
}

#[test]
fn outgoing_voter_that_is_elected_during_its_removal_switches_over() {
    let mut world = connected(Setup { members: 5, ..Setup::default() });
    world.run_for_ms(1_500);
    let (first, leaving) = (owner(&world), followers(&world)[0]);
    world.allow_exit(leaving);
    // Without marks, the owner cannot end the joint configuration.
    world.stall_marks(first, true);
    world.ask(first, OperatorRequest::change_members(None, Some(leaving)));
    world.run_for_ms(20);
    assert_resumes_after_crash(&mut world, 100);
    assert!(world.checks().senders().iter().any(|(_, member)| *member == leaving));
    let start = world.now();
    world.run_until(TIMEOUT_MS, |world| world.node(leaving).is_none()).expect("the removal");
    world.run_for_ms(100);
    assert!(world.peers()[0].longest_silence_ms(start, world.now()) <= 10);
    assert_same_sas_and_no_replay(&mut world);
}

fn client() -> World {
    let logins = vec![Login::Password];
    connected(Setup { logins, sync_us: 0, held_packets: 16_384, ..Setup::default() })
}

#[test]
fn client_loses_no_packet_at_any_rate_or_in_a_switchover() {
    for (sync_us, interval_us) in [(500, 500), (25_000, 500), (500, 20), (25_000, 20)] {
        let mut world = client();
        set_disks(&mut world, sync_us);
        let start = world.now();
        send(&mut world, Some(interval_us), 150);
        rekey_all(&mut world);
        let first = owner(&world);
        let reply = ask(&mut world, first, OperatorRequest::handover(None));
        assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
        world.run_for_ms(100);
        send(&mut world, None, 150);
        assert!(held(&world) > 0);
        assert_eq!(world.peers()[0].unanswered_since(start), 0, "{sync_us}, {interval_us} us");
        assert_invariants(&mut world);
    }
}

#[test]
fn client_loses_no_packet_while_all_disks_are_slow() {
    let (logins, timing) = (vec![Login::Password], holdfast_replica::Timing::RELAXED);
    let mut world = connected(Setup { logins, timing, held_packets: 16_384, ..Setup::default() });
    set_disks(&mut world, 70_000);
    let start = world.now();
    send(&mut world, Some(5_000), 1_000);
    send(&mut world, None, 600);
    assert_eq!(world.peers()[0].unanswered_since(start), 0);
    assert_invariants(&mut world);
}

#[test]
fn client_that_refuses_rekeys_is_made_to_reconnect_after_all_members_restart() {
    let mut world = client();
    world.peers_mut()[0].refuse_rekeys(RekeyRefusal::Refuses(12_345));
    world.peers_mut()[0].keep_reconnecting();
    let ids = [1, 2, 3].map(MemberId);
    ids.into_iter().for_each(|id| world.kill(id));
    world.run_for_ms(100);
    ids.into_iter().for_each(|id| world.restart(id, true).unwrap());
    let start = world.now();
    world.run_until(3_000, |world| world.peers()[0].was_answered_since(start)).expect("answers");
    assert_invariants(&mut world);
}

#[test]
fn exempt_site_that_refuses_rekeys_is_not_left_cut_off_after_a_crash() {
    let mut world = connected(exempt());
    // TS_UNACCEPTABLE
    world.peers_mut()[0].refuse_rekeys(RekeyRefusal::Refuses(38));
    world.run_for_ms(100);
    world.kill(owner(&world));
    world.run_for_ms(20);
    let start = world.now();
    world.run_until(3_000, |world| world.peers()[0].was_answered_since(start)).expect("answers");
    assert_invariants(&mut world);
}

/// Kills the owner of `tunnels` peers that are 20 ms away and send 5 packets a second. Asserts that
/// their outage at the 99th percentile, less the packet interval, is at most `times` the longest
/// outage of a busy tunnel in an otherwise empty cluster.
fn assert_fast_wave(tunnels: u32, times: u64) {
    const INTERVAL_MS: u64 = 200;
    // A rekey causes about ten events of a worker, so it costs the controller about 0.1 ms.
    let setup = Setup { event_ns: 10_000, grant_ns: 1_000, load_us: 2, sync_us: 1_000, ..exempt() };
    // The outage depends on the moment of the kill between two heartbeats.
    let kill_after = |ms| {
        let mut single = connected(setup.clone());
        single.run_for_ms(300 + ms);
        let first = owner(&single);
        single.kill(first);
        takeover_ms(&mut single, first)
    };
    let single_ms = (0..setup.timing.tick_ms).map(kill_after).max().expect("a kill");

    let mut world = connected(Setup { swarm_peers: tunnels, ..setup });
    world.connect_swarm(20_000, INTERVAL_MS * 1_000).expect("all peers connect");
    world.run_for_ms(2 * INTERVAL_MS);
    let start = world.now();
    world.run_for_ms(INTERVAL_MS);
    world.kill(owner(&world));
    let took_ns =
        world.run_until(TIMEOUT_MS, |world| world.swarm().iter().all(|it| it.rekeys() > 0));
    world.run_for_ms(3 * INTERVAL_MS);
    let outage_ms = |peer: &Peer| peer.longest_silence_ms(start, world.now()) - INTERVAL_MS;
    let mut outages_ms: Vec<u64> = world.swarm().iter().map(outage_ms).collect();
    outages_ms.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| outages_ms[outages_ms.len() * percent / 100]);
    let took_ms = took_ns.expect("every SA is rekeyed") / 1_000_000;
    println!("{tunnels}: {median} / {p99} ms, rekeyed in {took_ms} ms, one tunnel {single_ms} ms");
    assert!(p99 <= times * single_ms, "{p99} ms against {single_ms} ms");
    assert_invariants(&mut world);
}

#[test]
fn outage_of_a_thousand_exempt_tunnels_is_at_most_five_times_that_of_a_busy_one() {
    assert_fast_wave(1_000, 5);
    if is_long() {
        assert_fast_wave(10_000, 40);
    }
}

#[test]
fn crash_costs_a_thousand_tunnels_that_refuse_rekeys_at_most_one_packet_each() {
    let swarm_peers = if is_long() { 10_000 } else { 1_000 };
    let mut world =
        connected(Setup { swarm_peers, event_ns: 10_000, load_us: 2, ..Setup::default() });
    world.connect_swarm(20_000, 200_000).expect("all peers connect");
    world.change_swarm(|peer| peer.refuse_rekeys(RekeyRefusal::IsSilent));
    world.record_outside();
    world.run_for_ms(400);
    let start = world.now();
    assert_resumes_after_crash(&mut world, 60);
    world.replay_recorded();
    world.run_for_ms(600);
    let end = world.now();
    world.change_swarm(|peer| peer.set_traffic(end, None));
    assert_same_sas_and_no_replay(&mut world);
    assert!(world.swarm().iter().all(|peer| peer.unanswered_since(start) <= 1));
}
