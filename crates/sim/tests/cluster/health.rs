//! An owner that cannot serve steps down, and an owner that is no worse off than the other members
//! stays (invariant 4).

use super::*;
use holdfast_cluster::TargetId;
use holdfast_member::{
    Check, CheckTiming, Fault, HealthCheck, Input, MemberConfig, Resources, TargetEvent,
};
use holdfast_packet::{Nanos, Side};
use holdfast_sim::world::{Damage, Directions, DiskHealth, Impairment, Network, Weather};

const ONE: MemberId = MemberId(1);
const TWO: MemberId = MemberId(2);
const THREE: MemberId = MemberId(3);
const ALL: [MemberId; 3] = [ONE, TWO, THREE];
const PORTS: [(Side, Network); 2] =
    [(Side::Outside, Network::Outside), (Side::Inside, Network::Inside)];

/// Returns a simulated cluster whose owner is member 1, after `ms` of light traffic.
fn settled_after(setup: Setup, ms: u64) -> World {
    let mut world = connected(Setup { small_numbers: true, ..setup });
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(10_000));
    world.run_for_ms(ms);
    assert_eq!(owner(&world), ONE);
    world
}

fn settled() -> World {
    settled_after(Setup::default(), 1_000)
}

fn moves(world: &World, since: Nanos) -> usize {
    world.checks().senders().iter().filter(|(at, _)| *at > since).count()
}

fn said(world: &mut World, member: MemberId) -> Vec<String> {
    problems(world, member).into_iter().map(|(what, _)| what).collect()
}

/// Asserts that another member serves within `ms`, that all members report the fault of member 1,
/// and that no other member or target is blamed.
fn assert_gives_way(world: &mut World, ms: u64, fault: Fault) {
    let took = takeover_ms(world, ONE);
    assert!(took <= ms, "{fault}: {took} ms");
    world.run_for_ms(600);
    for member in ALL {
        let said = said(world, member);
        assert!(said.contains(&format!("member 1 is unhealthy: {fault}")), "{member}: {said:?}");
    }
    let now = owner(world);
    let said = said(world, now);
    let blames_another = |what: &String| {
        ["member 2", "member 3", "target", "no target"].iter().any(|it| what.starts_with(it))
    };
    assert!(!said.iter().any(blames_another), "{said:?}");
    assert_invariants(world);
}

fn assert_stays(world: &mut World, ms: u64) {
    let start = world.now();
    world.run_for_ms(ms);
    assert_eq!((owner(world), moves(world, start)), (ONE, 0));
    assert_invariants(world);
}

fn assert_all_healthy(world: &mut World) {
    ALL.into_iter().for_each(|member| assert_eq!(said(world, member), [""; 0], "{member}"));
}

/// Puts each member on an isolated switch port: it reaches hosts and no other member.
fn isolated() -> World {
    let mut world = world(Setup { small_numbers: true, ..Setup::default() });
    world.isolate_ports();
    let mut world = connect(world);
    world.run_for_ms(1_000);
    world
}

#[test]
fn an_owner_whose_port_passes_nothing_in_either_direction_is_replaced_within_a_second() {
    for (side, network) in PORTS {
        for directions in [Directions::Both, Directions::Sending, Directions::Receiving] {
            // The fault begins at different moments between two rounds of probes.
            let mut world = settled_after(Setup::default(), 1_000 + 83 * directions as u64);
            world.impair(ONE, network, Some(Impairment { directions, ..Impairment::DEAD }));
            assert_gives_way(&mut world, 1_000, Fault::Silent(side));
            world.impair(ONE, network, None);
            world.run_for_ms(1_500);
            assert_all_healthy(&mut world);
        }
    }
}

#[test]
fn owner_whose_nic_port_delays_loses_or_filters_frames_is_replaced() {
    for (side, network) in PORTS {
        for (damage, ms, fault) in [
            (Damage::Delay(300_000), 1_000, Fault::Silent(side)),
            (Damage::MembersOnly, 1_000, Fault::HostsSilent(side)),
            (Damage::LargerThan(1_400), 1_000, Fault::LargeFramesLost(side)),
            (Damage::Loss(150), 3_000, Fault::Lossy(side)),
        ] {
            let mut world = settled();
            world.impair(ONE, network, Some(Impairment { damage, directions: Directions::Both }));
            assert_gives_way(&mut world, ms, fault);
        }
    }
}

#[test]
fn one_way_port_delay_causes_failover_within_a_second() {
    let mut world = settled();
    let slow = Impairment { damage: Damage::Delay(150_000), directions: Directions::Sending };
    world.impair(ONE, Network::Outside, Some(slow));
    let took = takeover_ms(&mut world, ONE);
    assert!(took <= 1_000, "{took} ms");
}

#[test]
fn a_dead_port_is_found_within_a_second_after_a_short_outage_or_after_members_were_isolated() {
    for is_isolated in [false, true] {
        let mut world = settled();
        if is_isolated {
            world.isolate_ports();
            assert_stays(&mut world, 2_000);
        } else {
            world.impair(ONE, Network::Outside, Some(Impairment::DEAD));
            assert_stays(&mut world, 260);
            world.impair(ONE, Network::Outside, None);
            assert_stays(&mut world, 300);
        }
        world.impair(ONE, Network::Outside, Some(Impairment::DEAD));
        let took = takeover_ms(&mut world, ONE);
        assert!(took <= 1_000, "isolated: {is_isolated}, {took} ms");
    }
}

#[test]
fn a_standby_with_a_dead_port_is_not_ready_and_does_not_take_over() {
    let mut world = settled();
    world.impair(TWO, Network::Outside, Some(Impairment::DEAD));
    assert_stays(&mut world, 1_000);
    assert_eq!(status(&mut world, ONE).cluster.successors_ready, Some(1));
    assert_eq!(
        said(&mut world, THREE),
        ["member 2 is unhealthy: nothing answers its probes on the outside network"]
    );
    assert_fast_failover(&mut world);
    assert_eq!(owner(&world), THREE);
}

#[test]
fn member_restart_does_not_hide_a_port_fault_from_health_probes() {
    for (mut world, damage, fault) in [
        (settled(), Damage::MembersOnly, Fault::HostsSilent(Side::Inside)),
        (settled(), Damage::LargerThan(1_400), Fault::LargeFramesLost(Side::Inside)),
        (isolated(), Damage::Loss(1_000), Fault::Silent(Side::Inside)),
    ] {
        world.impair(TWO, Network::Inside, Some(Impairment { damage, ..Impairment::DEAD }));
        world.restart(TWO, false).unwrap();
        for _ in 0..15 {
            world.run_for_ms(100);
            assert_eq!(status(&mut world, ONE).cluster.successors_ready, Some(1), "{fault}");
        }
        assert_eq!(said(&mut world, ONE), [format!("member 2 is unhealthy: {fault}")]);
    }
}

#[test]
fn switch_port_isolation_causes_no_failover_even_if_all_nodes_lose_some_frames() {
    let mut world = settled();
    world.isolate_ports();
    assert_stays(&mut world, 2_000);
    assert_all_healthy(&mut world);
    world
        .set_network_faults(Network::Inside, Weather { loss_per_mille: 150, ..Weather::default() });
    assert_stays(&mut world, 8_000);
}

#[test]
fn an_idle_owner_steps_down_when_the_test_write_to_its_disk_stalls() {
    let mut world = settled();
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(100);
    world.set_disk(ONE, DiskHealth::Stuck);
    world.set_resources(ONE, Resources { idle_disk_stalled: true, ..Resources::default() });
    world.run_until(1_500, |world| world.owner() == Some(TWO)).expect("the ownership moves");
}

#[test]
fn probing_other_hosts_finds_the_node_with_a_dead_nic_among_two_nodes_and_a_witness() {
    for sick in [ONE, TWO] {
        let mut world = settled_after(Setup { witnesses: 1, ..Setup::default() }, 1_000);
        world.impair(sick, Network::Inside, Some(Impairment::DEAD));
        world.run_for_ms(1_000);
        assert_ne!(owner(&world), sick);
        let cause = "nothing answers its probes on the inside network";
        let expected = [
            format!("member {sick} is unhealthy: {cause}"),
            format!("no standby is ready to take over ownership (member {sick}: {cause})"),
        ];
        assert_eq!(said(&mut world, THREE), expected);
    }
}

#[test]
fn members_on_isolated_switch_ports_are_healthy_and_still_fail_over() {
    let mut world = isolated();
    assert_stays(&mut world, 3_000);
    assert_all_healthy(&mut world);
    world.impair(ONE, Network::Inside, Some(Impairment::DEAD));
    assert_gives_way(&mut world, 1_000, Fault::Silent(Side::Inside));
}

#[test]
fn no_failover_happens_when_all_backends_fail_and_recover() {
    for mut world in [settled(), isolated()] {
        for ms in [130, 900, 2_470] {
            for on in [false, true] {
                (0..3).for_each(|number| world.target_mut(number).unwrap().on = on);
                assert_stays(&mut world, ms);
            }
        }
        assert_eq!(count(&world, |it| matches!(it, MemberEvent::HealthChanged { .. })), 0);
    }
}

#[test]
fn network_failure_at_all_members_causes_no_failover_and_is_shown_in_status() {
    let mut world = settled();
    for member in ALL {
        world.impair(member, Network::Outside, Some(Impairment::DEAD));
        world.run_for_ms(40);
    }
    assert_stays(&mut world, 3_000);
    let expected = "no member gets a reply to its probes on the outside network";
    ALL.into_iter().for_each(|member| assert_eq!(said(&mut world, member), [expected]));
    for member in [THREE, TWO, ONE] {
        world.impair(member, Network::Outside, None);
        world.run_for_ms(40);
    }
    assert_stays(&mut world, 2_000);
    assert_all_healthy(&mut world);
}

#[test]
fn standby_whose_network_probes_were_never_answered_is_healthy_but_another_is_preferred() {
    for is_planned in [false, true] {
        let mut world = world(Setup::default());
        world.impair(TWO, Network::Inside, Some(Impairment::DEAD));
        let mut world = connect(world);
        world.run_for_ms(2_000);
        assert_all_healthy(&mut world);
        let fitness = status(&mut world, ONE).cluster.members[1].fitness.unwrap();
        assert_eq!((fitness.is_fit(), fitness.verified), (true, [true, false]));
        if is_planned {
            ask(&mut world, ONE, OperatorRequest::handover(None));
        } else {
            assert_fast_failover(&mut world);
        }
        assert_eq!(owner(&world), THREE);
    }
}

#[test]
fn first_active_node_hands_over_if_its_network_probes_are_never_answered() {
    let mut world = world(Setup::default());
    world.impair(ONE, Network::Inside, Some(Impairment::DEAD));
    world.run_until(3_000, |world| world.owner() == Some(TWO)).expect("the ownership moves");
    assert_invariants(&mut connect(world));
}

#[test]
fn an_overloaded_owner_is_not_blamed_for_the_probes_that_it_loses() {
    let mut world = settled();
    let lossy = Impairment { damage: Damage::Loss(800), directions: Directions::Receiving };
    world.impair(ONE, Network::Outside, Some(lossy));
    for _ in 0..50 {
        world.input(ONE, Input::Overloaded(Side::Outside));
        assert_stays(&mut world, 100);
    }
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::HealthChanged { .. })), 0);
}

#[test]
fn packet_loss_on_whichever_member_is_active_causes_no_failover_flapping() {
    let mut world = settled();
    let (start, lossy) =
        (world.now(), Impairment { damage: Damage::Loss(150), ..Impairment::DEAD });
    for _ in 0..300 {
        for member in ALL {
            let owns = world.owner() == Some(member);
            world.impair(member, Network::Inside, owns.then_some(lossy));
        }
        world.run_for_ms(100);
    }
    assert_eq!((owner(&world), moves(&world, start)), (THREE, 2), "each member is tried once");
}

#[test]
fn an_owner_with_a_stalled_or_very_slow_disk_is_replaced_within_three_seconds() {
    for health in [DiskHealth::Stuck, DiskHealth::Slow(2_000_000), DiskHealth::Slow(600_000)] {
        let mut world = settled();
        world.set_disk(ONE, health);
        assert_gives_way(&mut world, 3_000, Fault::Disk);
        world.set_disk(ONE, DiskHealth::Good);
        world.run_for_ms(7_500);
        assert_all_healthy(&mut world);
    }
}

#[test]
fn stalled_disks_of_other_members_cause_no_failover_and_are_not_blamed_on_the_owner() {
    for stalled in [&ALL[1..2], &ALL[1..], &ALL[..]] {
        let mut world = settled();
        stalled.iter().for_each(|member| world.set_disk(*member, DiskHealth::Stuck));
        assert_stays(&mut world, 5_000);
        let mut said = said(&mut world, ONE);
        said.retain(|what| what.starts_with("member "));
        let expected =
            stalled.iter().map(|id| format!("member {id} is unhealthy: {}", Fault::Disk));
        assert_eq!(said, expected.collect::<Vec<_>>());
    }
}

#[test]
fn an_owner_whose_replication_link_is_too_slow_for_a_lease_is_replaced() {
    for directions in [Directions::Sending, Directions::Receiving] {
        let mut world = settled();
        let slow = Impairment { damage: Damage::Delay(23_000), directions };
        world.impair(ONE, Network::Management, Some(slow));
        assert_gives_way(&mut world, 3_000, Fault::Lease);
    }
}

#[test]
fn owner_is_replaced_if_its_link_passes_heartbeats_but_drops_log_entries() {
    let mut world = settled();
    let narrow = Impairment { damage: Damage::LargerThan(400), directions: Directions::Sending };
    world.impair(ONE, Network::Management, Some(narrow));
    let now = world.now();
    world.peers_mut()[0].rekey(now);
    assert_gives_way(&mut world, 3_000, Fault::Commits);
}

#[test]
fn no_failover_happens_when_all_replication_links_are_too_slow() {
    let mut world = settled();
    let slow = Impairment { damage: Damage::Delay(11_000), directions: Directions::Sending };
    ALL.into_iter().for_each(|member| world.impair(member, Network::Management, Some(slow)));
    world.run_for_ms(5_000);
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::SteppedDown { .. })), 0);
    assert_eq!(status(&mut world, ONE).cluster.leader, Some(ONE));
}

#[test]
fn active_node_with_a_local_fault_like_lost_bgp_is_replaced_unless_all_nodes_have_it() {
    let good = Resources { has_bgp: true, ..Resources::default() };
    for (lacking, fault) in [
        (Resources { has_bgp: false, ..good }, Fault::Bgp),
        (Resources { queue_stuck: [false, true], ..good }, Fault::Queue(Side::Inside)),
        (Resources { out_of_descriptors: true, ..good }, Fault::Descriptors),
        (Resources { checks_impossible: true, ..good }, Fault::Checks),
    ] {
        let mut world = settled();
        for resources in [good, lacking, good] {
            for member in ALL {
                world.set_resources(member, resources);
                world.run_for_ms(100);
            }
            assert_stays(&mut world, 1_500);
        }
        world.set_resources(ONE, lacking);
        assert_gives_way(&mut world, 2_000, fault);
    }
}

#[test]
fn owner_is_replaced_when_backend_health_checks_fail_on_it_but_pass_on_other_members() {
    let mut world = settled();
    let check = |world: &mut World, member, serves| {
        (1..=3).for_each(|id| {
            world.target_event(member, TargetId(id), TargetEvent::Checked { serves })
        });
    };
    for serves in [true, false] {
        for member in ALL {
            check(&mut world, member, serves);
            assert_stays(&mut world, 1_000);
        }
    }
    check(&mut world, THREE, true);
    check(&mut world, TWO, true);
    let took = takeover_ms(&mut world, ONE);
    assert!(took <= 3_000, "{took} ms");
    assert_eq!(said(&mut world, TWO), [format!("member 1 is unhealthy: {}", Fault::Checks)]);
}

/// Tells a simulated member that the health checks of these targets pass (`serves`) or fail.
fn report_checks(world: &mut World, member: MemberId, targets: &[u64], serves: bool) {
    for id in targets {
        world.target_event(member, TargetId(*id), TargetEvent::Checked { serves });
    }
}

#[test]
fn health_checks_that_time_out_at_every_owner_cause_no_failover_flapping() {
    let mut world = settled();
    let start = world.now();
    for _ in 0..3 {
        ALL.into_iter().for_each(|member| report_checks(&mut world, member, &[1, 2, 3], true));
        world.run_for_ms(5_000);
        let sick = owner(&world);
        report_checks(&mut world, sick, &[1, 2, 3], false);
        world.run_for_ms(3_500);
    }
    assert_eq!((owner(&world), moves(&world, start)), (THREE, 2), "each member is tried once");
}

#[test]
fn health_check_of_a_drained_target_neither_causes_nor_prevents_a_failover() {
    let mut world = settled();
    ask(&mut world, ONE, OperatorRequest::target_drain("t3", 600));
    for member in ALL {
        report_checks(&mut world, member, &[1, 2], false);
        report_checks(&mut world, member, &[3], member != ONE);
    }
    assert_stays(&mut world, 3_500);
    report_checks(&mut world, ONE, &[3], true);
    report_checks(&mut world, TWO, &[1, 2], true);
    world.run_until(3_500, |world| world.owner() == Some(TWO)).expect("the ownership moves");
}

fn add_checks(config: &mut MemberConfig, timing: CheckTiming) {
    for target in &mut config.traffic.as_mut().unwrap().targets {
        target.check = Some(HealthCheck { kind: Check::Tcp { port: 80 }, timing });
    }
}

fn add_default_checks(config: &mut MemberConfig) {
    add_checks(config, CheckTiming::default());
}

/// Returns a cluster whose member 2 was restarted a second ago and has no result of its health
/// checks yet.
fn with_unchecked_standby(setup: Setup, checks: fn(&mut MemberConfig)) -> World {
    let mut world = settled_after(setup, 1_000);
    world.edit(TWO, checks);
    world.restart(TWO, false).unwrap();
    world.run_for_ms(1_000);
    world
}

#[test]
fn restarted_standby_waits_a_limited_time_for_its_first_health_check_results() {
    let ready = |world: &mut World| status(world, ONE).cluster.successors_ready;
    for has_result in [true, false] {
        let mut world = with_unchecked_standby(Setup::default(), add_default_checks);
        report_checks(&mut world, TWO, &[2, 3], true);
        world.run_for_ms(300);
        assert_eq!(ready(&mut world), Some(1));
        if has_result {
            report_checks(&mut world, TWO, &[1], false);
        }
        world.run_for_ms(if has_result { 300 } else { holdfast_member::limits::FIRST_CHECKS_MS });
        assert_eq!(ready(&mut world), Some(2));
    }
}

#[test]
fn restarted_standby_waits_for_a_passed_check_of_a_service_that_fails_closed() {
    let mut world = services::serving(Setup::default(), &[("service.echo", "7 t1 t2")]);
    services::set_check(&mut world, "echo", 1, true);
    services::set(&mut world, "service.echo", "7 t1 t2 fail-closed");
    world.restart(TWO, false).unwrap();
    world.run_for_ms(3_000);

    for (target, passes, ready) in [(2, false, 1), (1, true, 2)] {
        services::set_check(&mut world, "echo", target, passes);
        world.run_for_ms(300);
        assert_eq!(status(&mut world, ONE).cluster.successors_ready, Some(ready));
    }
}

#[test]
fn slow_checks_extend_the_wait_for_first_results_and_for_members_to_agree() {
    let ready = |world: &mut World| status(world, ONE).cluster.successors_ready;
    let mut world = with_unchecked_standby(Setup::default(), |config| {
        let timing = CheckTiming { timeout_ms: Some(4_000), interval_ms: 3_000, fall: 3, rise: 2 };
        add_checks(config, timing);
    });
    world.run_for_ms(13_000);
    assert_eq!(ready(&mut world), Some(1));
    world.run_for_ms(2_000);
    assert_eq!(ready(&mut world), Some(2));

    let fault = format!("member 2 is unhealthy: {}", Fault::Checks);
    report_checks(&mut world, ONE, &[1, 2, 3], true);
    report_checks(&mut world, TWO, &[1, 2, 3], false);
    world.run_for_ms(7_000);
    assert!(!said(&mut world, ONE).contains(&fault));
    world.run_for_ms(2_000);
    assert!(said(&mut world, ONE).contains(&fault));
}

#[test]
fn standby_without_health_check_results_takes_over_only_if_no_other_can() {
    for (witnesses, successor) in [(0, THREE), (1, TWO)] {
        for crashes in [true, false] {
            let mut world =
                with_unchecked_standby(Setup { witnesses, ..Setup::default() }, add_default_checks);
            if crashes {
                world.kill(ONE);
            } else {
                world.set_port(ONE, Side::Inside, false);
            }
            let took = takeover_ms(&mut world, ONE);
            assert!(took <= 300, "{took} ms");
            assert_eq!(owner(&world), successor, "crashes: {crashes}");
        }
    }
}

#[test]
fn status_reports_repeated_crashes_but_not_planned_restarts() {
    for is_planned in [true, false] {
        let mut world = settled();
        for _ in 0..3 {
            if is_planned {
                world.input(THREE, Input::Stopping);
            }
            world.kill(THREE);
            world.run_for_ms(200);
            world.restart(THREE, false).unwrap();
            world.run_for_ms(2_800);
        }
        let expected = (!is_planned)
            .then_some("member 3 was lost from the cluster 3 times in the last 5 minutes");
        for member in ALL {
            assert_eq!(said(&mut world, member), Vec::from_iter(expected), "{member}");
        }
    }
}

#[test]
fn status_on_every_node_blames_only_the_node_whose_replication_link_keeps_failing() {
    let mut world = settled();
    for _ in 0..3 {
        world.isolate(TWO);
        world.run_for_ms(1_600);
        world.heal();
        world.run_for_ms(1_600);
    }
    for member in ALL {
        assert_eq!(
            said(&mut world, member),
            ["member 2 was lost from the cluster 3 times in the last 5 minutes"]
        );
    }
}

#[test]
fn bgp_fault_that_appears_long_after_each_takeover_tries_every_member_and_then_backs_off() {
    let mut world = world(Setup::default());
    let good = Resources { has_bgp: true, ..Resources::default() };
    let owners = [(); 5].map(|()| {
        ALL.into_iter().for_each(|member| world.set_resources(member, good));
        world.run_for_ms(holdfast_member::limits::SLOW_FAULT_FOLLOWS_MS + 1_000);
        world.set_resources(owner(&world), Resources::default());
        world.run_for_ms(3_000);
        owner(&world)
    });
    assert_eq!(owners, [TWO, ONE, THREE, ONE, ONE]);
    world.run_until(60_000, |it| it.owner() == Some(TWO)).expect("the pause ends");
}
