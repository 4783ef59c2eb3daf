//! Failover: when the owner dies, its SAs continue on another member.

use super::*;
use holdfast_cluster::Owner;
use holdfast_member::FailureCause;
use holdfast_replica::Timing;

#[test]
fn a_tunnel_comes_up_and_carries_traffic_both_ways() {
    let mut world = connected(Setup::default());
    world.run_for_ms(1_000);
    let (requests, answers) = (world.peers()[0].requests(), world.peers()[0].answers());
    assert!(requests > 900 && answers + 5 >= requests, "{answers} of {requests} answered");
    let busy = world.targets().iter().filter(|target| target.received() > 0).count();
    assert_eq!(busy, 3, "calls spread over all targets");
    assert_invariants(&mut world);
}

#[test]
fn same_sa_continues_after_failover() {
    let mut world = connected(Setup::default());
    steady(&mut world);
    let (first, sa) = (owner(&world), world.peers()[0].sending());
    let killed = world.now();
    world.kill(first);
    let ms = takeover_ms(&mut world, first);
    println!("outage {ms} ms");
    assert!(ms <= 60, "outage {ms} ms");
    world.run_for_ms(2_000);
    let silence = world.peers()[0].longest_silence_ms(killed, world.now());
    assert!(silence <= 60, "silent for {silence} ms");
    assert_eq!(world.peers()[0].sending(), sa, "no renegotiation for a steady flow");
    assert_eq!(world.peers()[0].refused().len(), 0, "{:?}", world.peers()[0].refused());
    assert_invariants(&mut world);
}

#[test]
fn exempt_sa_resumes_after_one_rekey() {
    let mut world = connected(exempt());
    steady(&mut world);
    assert_fast_failover(&mut world);
    assert_eq!(world.peers()[0].rekeys(), 1);
    assert_invariants(&mut world);
}

#[test]
fn hybrid_key_exchange_tunnel_survives_failover_and_rekeys() {
    let ike_proposal = "aes256gcm16-prfsha384-curve25519-ke1_mlkem768";
    let mut world = connected(Setup { ike_proposal, ..Setup::default() });
    steady(&mut world);
    let (first, sa) = (owner(&world), world.peers()[0].sending());
    let killed = world.now();
    world.kill(first);
    takeover_ms(&mut world, first);
    world.run_for_ms(2_000);
    let silence = world.peers()[0].longest_silence_ms(killed, world.now());
    assert!(silence <= 60, "silent for {silence} ms");
    assert_eq!(world.peers()[0].sending(), sa, "no renegotiation for a steady flow");
    let now = world.now();
    world.peers_mut()[0].rekey_ike(now);
    world.run_for_ms(2_000);
    let now = world.now();
    world.peers_mut()[0].rekey(now);
    world.run_for_ms(2_000);
    assert_ne!(world.peers()[0].sending(), sa, "the successor has the new keys");
    assert_invariants(&mut world);
}

/// Sends fast traffic for a second.
fn steady(world: &mut World) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(300));
    world.run_for_ms(1_000);
}

#[test]
fn failover_outage_of_a_slow_flow_is_as_short_as_for_a_fast_flow() {
    let mut world = connected(Setup::default());
    world.run_for_ms(500);
    let first = owner(&world);
    let killed = world.now();
    world.kill(first);
    takeover_ms(&mut world, first);
    world.run_for_ms(1_000);
    let silence = world.peers()[0].longest_silence_ms(killed, world.now());
    println!("silent for {silence} ms, {} rekeys", world.peers()[0].rekeys());
    assert!(silence <= 60, "silent for {silence} ms");
    assert_eq!(world.peers()[0].rekeys(), 0);
    assert_invariants(&mut world);
}

#[test]
fn failover_outage_stays_short_while_thousands_of_other_sas_load() {
    const STORED: u32 = 8_000;
    let setup = Setup { load_us: 20, ..Setup::default() };
    let world = World::storing(setup, &testing::disk_with(STORED), STORED as usize).unwrap();
    let mut world = connect(world);
    world.run_for_ms(500);
    let first = owner(&world);
    let killed = world.now();
    world.kill(first);
    world.run_for_ms(1_000);
    let silence = world.peers()[0].longest_silence_ms(killed, world.now());
    println!("silent for {silence} ms, {} rekeys", world.peers()[0].rekeys());
    assert!(silence <= 60, "silent for {silence} ms");
    assert_invariants(&mut world);
}

#[test]
fn idle_exempt_sa_is_rekeyed_promptly_on_its_first_packet_after_failover() {
    let mut world = connected(exempt());
    world.run_for_ms(20);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(100);
    let (first, sa) = (owner(&world), world.peers()[0].sending());
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.run_for_ms(50);

    // Send single packets, as after a retransmission timeout. Their sequence numbers are in the
    // ambiguous zone.
    let start = world.now();
    world.peers_mut()[0].set_traffic(start, Some(200_000));
    world
        .run_until(2_000, |world| world.peers()[0].sending() != sa)
        .expect("the peer was given a new SA");
    let rekeyed_ms = world.now().ms_since(start);
    assert!(rekeyed_ms <= 20, "rekeyed after {rekeyed_ms} ms");
    world.run_for_ms(1_000);
    let answered = world.peers()[0].first_answer_since(start).expect("answers again");
    assert!(answered.ms_since(start) <= 410, "the second packet passes");
    assert_eq!(world.peers()[0].rekeys(), 1, "once per SA and takeover");
    assert_eq!(count(&world, |event| matches!(event, MemberEvent::SaRenewing { .. })), 1);
    assert_invariants(&mut world);
}

#[test]
fn tunnel_survives_two_failovers_in_a_row() {
    let mut world = connected(Setup { members: 5, ..Setup::default() });
    steady(&mut world);
    for round in 0..2 {
        world.run_for_ms(3_000);
        let (before, sa) = (owner(&world), world.peers()[0].sending());
        world.kill(before);
        let ms = takeover_ms(&mut world, before);
        assert!(ms <= 60, "round {round}: outage {ms} ms");
        world.run_for_ms(500);
        assert_eq!(world.peers()[0].sending(), sa, "round {round}");
    }
    assert_invariants(&mut world);
}

#[test]
fn restarted_node_does_not_reuse_previously_reserved_esp_sequence_numbers() {
    let mut world = connected(Setup::default());
    for power_loss in [false, true] {
        world.run_for_ms(1_000);
        let first = owner(&world);
        world.kill(first);
        takeover_ms(&mut world, first);
        world.restart(first, power_loss).unwrap();
        world.run_for_ms(1_000);
        let second = owner(&world);
        world.kill(second);
        takeover_ms(&mut world, second);
        world.restart(second, power_loss).unwrap();
    }
    world.run_for_ms(1_000);
    assert_invariants(&mut world);
}

#[test]
fn single_node_cluster_skips_previously_reserved_esp_sequence_numbers_after_restart() {
    let mut world = connected(Setup { members: 1, ..Setup::default() });
    let only = owner(&world);
    for _ in 0..3 {
        world.run_for_ms(300);
        world.restart(only, true).unwrap();
        world
            .run_until(TIMEOUT_MS, |world| world.owner().is_some())
            .expect("the member becomes the owner again");
        let start = world.now();
        world
            .run_until(TIMEOUT_MS, |world| world.peers()[0].first_answer_since(start).is_some())
            .expect("the SA goes on");
    }
    assert_invariants(&mut world);
}

#[test]
fn tunnel_continues_with_new_keys_after_all_members_restart() {
    let mut world = connected(Setup::default());
    world.run_for_ms(500);
    let sa = world.peers()[0].sending();
    let ids: Vec<MemberId> = world.nodes().map(|(id, _)| id).collect();
    for id in &ids {
        world.kill(*id);
    }
    world.run_for_ms(1_000);
    for id in ids {
        world.restart(id, true).unwrap();
    }
    let start = world.now();
    world
        .run_until(TIMEOUT_MS, |world| world.peers()[0].first_answer_since(start).is_some())
        .expect("the tunnel goes on from the disks");
    assert_ne!(world.peers()[0].sending(), sa, "the old keys must not be used after a rollback");
    assert_eq!(world.peers_mut()[0].ike_sas(), 1, "within the same IKE SA");
    assert_invariants(&mut world);
}

/// Kills the owner (active node) at each delay in `stages_us` after `begin` starts an IKE exchange,
/// and asserts that the peer ends up with a working tunnel.
fn killed_during(stages_us: impl Iterator<Item = u64>, begin: impl Fn(&mut World)) {
    for after_us in stages_us {
        let mut world = connected(Setup { seed: after_us + 1, ..Setup::default() });
        world.run_for_ms(100);
        let first = owner(&world);
        begin(&mut world);
        world.run_for_us(after_us);
        world.kill(first);
        takeover_ms(&mut world, first);
        world.run_for_ms(3_000);
        let start = world.now();
        world.run_for_ms(100);
        let answered = world.peers()[0].first_answer_since(start).is_some();
        assert!(answered, "killed after {after_us} us: {:?}", world.peers()[0]);
        let state = world.node(owner(&world)).unwrap().member().state().clone();
        assert_eq!((state.ike_sas().len(), state.children().len()), (1, 1), "{after_us} us");
        assert_invariants(&mut world);
    }
}

#[test]
fn child_sa_rekey_by_the_peer_survives_failover() {
    killed_during(moments(3_000, 250), |world| {
        let now = world.now();
        world.peers_mut()[0].rekey(now);
    });
}

#[test]
fn traffic_uses_the_old_sa_if_the_rekey_response_was_lost_in_failover() {
    // The successor knows the new Child SA, but the peer does not. The successor must send with the
    // old SA until the peer retransmits its request half a second later (RFC 7296 section 2.8).
    for after_us in moments(3_000, 250) {
        let mut world = connected(Setup { seed: after_us + 1, ..Setup::default() });
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(200));
        world.run_for_ms(100);
        let (first, now) = (owner(&world), world.now());
        world.peers_mut()[0].rekey(now);
        world.run_for_us(after_us);
        world.kill(first);
        let ms = takeover_ms(&mut world, first);
        assert!(ms <= 80, "killed after {after_us} us: outage {ms} ms");
        let start = world.now();
        world.run_for_ms(3_000);
        let silence_ms = world.peers()[0].longest_silence_ms(start, world.now());
        assert!(silence_ms <= 20, "killed after {after_us} us: silent for {silence_ms} ms");
        assert_invariants(&mut world);
    }
}

#[test]
fn ike_sa_rekey_survives_failover() {
    killed_during(moments(3_000, 250), |world| {
        let now = world.now();
        world.peers_mut()[0].rekey_ike(now);
    });
}

#[test]
fn rekey_after_failover_survives_a_second_failover() {
    for after_us in moments(4_000, 500) {
        let mut world = connected(Setup { members: 5, seed: after_us, ..exempt() });
        world.run_for_ms(20);
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, None);
        world.run_for_ms(50);
        let first = owner(&world);
        world.kill(first);
        run_until_replaced(&mut world, first);
        let start = world.now();
        world.peers_mut()[0].set_traffic(start, Some(50_000));
        world
            .run_until(TIMEOUT_MS, |world| {
                world.nodes().any(|(_, node)| {
                    let renews =
                        |event: &MemberEvent| matches!(event, MemberEvent::SaRenewing { .. });
                    node.events().iter().any(|(_, event)| renews(event))
                })
            })
            .expect("a renewal");
        world.run_for_us(after_us);
        let second = owner(&world);
        world.kill(second);
        takeover_ms(&mut world, second);
        world.run_for_ms(5_000);
        let start = world.now();
        world.run_for_ms(200);
        let answered = world.peers()[0].first_answer_since(start).is_some();
        assert!(answered, "killed after {after_us} us: {:?}", world.peers()[0]);
        assert_invariants(&mut world);
    }
}

#[test]
fn many_idle_exempt_sas_are_each_rekeyed_once_and_promptly_after_failover() {
    let mut world = connected(Setup { peers: 80, ..exempt() });
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(100);
    let first = owner(&world);
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.run_for_ms(20);
    let start = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(start, Some(100_000)));
    let took_ns = world.run_until(TIMEOUT_MS, |world| {
        world.peers().iter().all(|peer| peer.first_answer_since(start).is_some())
    });
    let took_ms = took_ns.expect("all answered") / 1_000_000;
    assert!(took_ms <= 150, "{took_ms} ms until everybody's second packet is answered");
    assert!(world.peers().iter().all(|peer| peer.rekeys() == 1));
    assert_invariants(&mut world);
}

#[test]
fn failover_works_with_relaxed_timing_and_message_loss() {
    for seed in seeds(4) {
        let mut world = connected(Setup {
            seed,
            timing: Timing::RELAXED,
            loss_per_mille: 10,
            workers: 2,
            esn: seed % 2 == 0,
            ..Setup::default()
        });
        world.run_for_ms(1_000);
        let first = owner(&world);
        world.kill(first);
        let ms = takeover_ms(&mut world, first);
        assert!(ms <= 600, "outage {ms} ms");
        world.run_for_ms(500);
        assert_invariants(&mut world);
    }
}

#[test]
fn dead_target_gets_no_traffic_and_gets_new_flows_after_recovery() {
    let mut world = connected(Setup::default());
    world.target_mut(0).unwrap().on = false;
    // Wait until the target is detected as down and the grace period of its flows has ended.
    world.run_for_ms(35_000);
    let start = world.now();
    let before = world.peers()[0].answers();
    world.run_for_ms(500);
    let silence = world.peers()[0].longest_silence_ms(start, world.now());
    assert!(silence <= 5 && world.peers()[0].answers() > before + 450, "silent for {silence} ms");
    world.target_mut(0).unwrap().on = true;
    let alone = world.targets()[0].received();
    world.run_for_ms(2_000);
    assert_eq!(world.targets()[0].received(), alone, "connections stay where they are");
    world.peers_mut()[0].new_flows();
    world.run_for_ms(500);
    assert!(world.targets()[0].received() > alone, "the target receives requests again");
    assert_invariants(&mut world);
}

/// The number of Raft log entries after which the leader has compacted its log and no member
/// retains the removed entries.
const ENTRIES_BEFORE_A_SNAPSHOT: u32 = 20_000;

#[test]
fn lagging_member_catches_up_by_snapshot_and_can_become_owner() {
    let mut world = connected(Setup::default());
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    let first = owner(&world);
    let away = world.nodes().map(|(id, _)| id).find(|id| *id != first).unwrap();
    world.kill(away);
    for batch in 0..ENTRIES_BEFORE_A_SNAPSHOT / 50 {
        for _ in 0..50 {
            let draining = batch % 2 == 0;
            world.ask(first, OperatorRequest::target_set("t1", draining));
        }
        world.run_for_ms(4);
    }
    world.restart(away, true).unwrap();
    let reached = |world: &World| {
        let applied = |id| world.node(id).map(|node| node.member().state().applied());
        applied(away) == applied(first)
    };
    world.run_until(TIMEOUT_MS, reached).expect("the member catches up");
    assert!(world.snapshots() > 0, "the member needs a snapshot, because the log was compacted");

    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(1_000));
    world.run_for_ms(500);
    let reply = ask(&mut world, first, OperatorRequest::handover(Some(away)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    let start = world.now();
    world.run_for_ms(200);
    assert!(world.peers()[0].first_answer_since(start).is_some());
    assert_invariants(&mut world);
}

/// Returns every owner failure that any member has logged.
fn failures(world: &World) -> Vec<(Owner, FailureCause, u64)> {
    let events = world.nodes().flat_map(|(_, node)| node.events());
    let failed = events.filter_map(|(_, event)| match event {
        MemberEvent::OwnerFailed { owner, cause, detected_in_ms } => {
            Some((*owner, *cause, *detected_in_ms))
        }
        _ => None,
    });
    failed.collect()
}

#[test]
fn owner_failure_is_logged_once_with_its_cause_but_a_handover_is_not() {
    let mut world = connected(Setup::default());
    world.run_for_ms(1_500);
    let first = owner(&world);
    let done = ask(&mut world, first, OperatorRequest::handover(None));
    assert!(matches!(done, OperatorReply::Done(_)), "{done:?}");
    world.run_for_ms(1_000);
    assert_eq!(failures(&world), [], "no member is reported as failed");

    let second = owner(&world);
    world.freeze(second, true);
    takeover_ms(&mut world, second);
    let reported = failures(&world);
    let [(owner_then, FailureCause::Silent, ms)] = reported[..] else { panic!("{reported:?}") };
    assert_eq!(owner_then.member, second);
    assert!((25..=50).contains(&ms), "{ms} ms");
    world.freeze(second, false);
    world.run_for_ms(1_000);

    let third = owner(&world);
    world.kill(third);
    for (id, _) in world.nodes().map(|(id, node)| (id, node.run_state())).collect::<Vec<_>>() {
        if id != third {
            world.break_connection(id, third);
        }
    }
    takeover_ms(&mut world, third);
    let reported = failures(&world);
    let [_, (owner_then, FailureCause::Disconnected, _)] = reported[..] else {
        panic!("{reported:?}")
    };
    assert_eq!(owner_then.member, third);
    assert_invariants(&mut world);
}

#[test]
fn esp_for_a_deleted_sa_gets_a_rate_limited_notification_from_the_owner_only() {
    let mut world = connected(Setup { peers: 2, ..Setup::default() });
    world.run_for_ms(500);
    let now = world.now();
    world.peers_mut()[0].rekey(now);
    world.run_for_ms(3_000);
    let reported = |world: &World| count(world, |e| matches!(e, MemberEvent::SpiDisowned { .. }));
    assert_eq!(reported(&world), 0, "late packets of a rekeyed SA are not reported");
    // Replay all of the peer's packets, including those of the deleted SA.
    let (first, sa) = (owner(&world), world.peers()[0].sending());
    for _ in 0..5 {
        world.replay_everything();
        world.run_for_ms(1_000);
    }
    assert_eq!(reported(&world), 1, "once in ten seconds");
    let deleted =
        |event: &MemberEvent| matches!(event, MemberEvent::SpiDisowned { deleted: true, .. });
    assert_eq!(count(&world, deleted), 1);
    let counters = world.nodes().map(|(id, node)| (id, node.member().ike_counters().disowned));
    for (id, disowned) in counters {
        assert_eq!(disowned, u64::from(id == first), "member {id}");
    }
    assert_eq!(world.peers()[0].sending(), sa, "the SA in use stays");
    world.run_for_ms(6_000);
    world.replay_everything();
    world.run_for_ms(1_000);
    assert_eq!(reported(&world), 2, "and again after them");
    assert_invariants(&mut world);
}

/// Advances the simulation by `ms` milliseconds with little traffic, and then raises the peers'
/// traffic rate again.
fn idle_for_ms(world: &mut World, ms: u64) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(100_000)));
    world.run_for_ms(ms);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(1_000)));
    world.run_for_ms(10);
}

#[test]
fn successor_corrects_arp_caches_after_a_suspended_owner_resumes() {
    let mut world = connected(Setup::default());
    let paused = owner(&world);
    world.freeze(paused, true);
    takeover_ms(&mut world, paused);
    // Wait until long after the takeover's announcements.
    idle_for_ms(&mut world, 70_000);
    world.freeze(paused, false);
    world.run_for_ms(1);
    let woken = world.now();
    world.set_peers_arp_entry(paused);
    world.run_for_ms(5_000);
    let silence = world.peers()[0].longest_silence_ms(woken, world.now());
    println!("silent for {silence} ms");
    assert!(silence <= 1_000, "silent for {silence} ms");
    assert_invariants(&mut world);
}

#[test]
fn another_hosts_gratuitous_arps_for_the_cluster_vip_stop_traffic_for_at_most_a_second() {
    for seed in seeds(5) {
        let mut world = connected(Setup { seed, ..Setup::default() });
        // Wait until no announcements are sent for other reasons.
        idle_for_ms(&mut world, 62_000 + seed * 700);
        let begin = world.now();
        for _ in 0..5 {
            world.claim_common();
            world.run_for_ms(100);
        }
        world.run_for_ms(6_000);
        let silence = world.peers()[0].longest_silence_ms(begin, world.now());
        println!("seed {seed}: silent for {silence} ms");
        assert!((500..=1_001).contains(&silence), "seed {seed}: silent for {silence} ms");
        assert_invariants(&mut world);
    }
}

#[test]
fn exempt_sa_that_is_never_rekeyed_sends_new_numbers_under_each_successor() {
    let mut world = connected(exempt());
    world.run_for_ms(500);
    world.peers_mut()[0].set_ignoring_requests(true);
    let client = world.peers()[0].client();

    for _ in 0..2 {
        let id = owner(&world);
        world.kill(id);
        run_until_replaced(&mut world, id);
        world.restart(id, false).unwrap();

        for _ in 0..30 {
            world.send_from_target(0, client);
            world.run_for_ms(10);
        }
    }
    assert_eq!(world.final_violations(), []);
}
