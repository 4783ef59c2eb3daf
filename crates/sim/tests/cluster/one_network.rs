//! Members with one port behind a 1:1 NAT, on a LAN and in a network that behaves like a cloud.

use super::advice::Advice;
use super::settings::{change, edit};
use super::*;
use holdfast_member::{AddressHook, BalancerProbe, Input, MovedBy, Resources};
use holdfast_sim::world::{Damage, FLOATING, Impairment, Network, RunState, Site};

const ALL: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];
const ONE: MemberId = ALL[0];
const TWO: MemberId = ALL[1];
const THREE: MemberId = ALL[2];

#[derive(Clone, Copy, PartialEq)]
enum Hook {
    Works,
    Hangs,
    Fails,
    Missing,
    FailsCheck,
}
use Hook::{Fails, Hangs, Missing, Works};

fn site(world: &mut World) -> &mut Site {
    world.site().unwrap()
}

/// Runs the simulation with a hook runner on each member.
fn run(world: &mut World, hooks: [Hook; 3], ms: u64) {
    for _ in 0..ms / 100 {
        for (id, hook) in ALL.into_iter().zip(hooks) {
            if hook == Missing || world.node(id).unwrap().run_state() != RunState::Running {
                continue;
            }
            let report = match hook {
                Works if world.owner() == Some(id) => {
                    let StatusReply { facts, cluster, .. } = status(world, id);
                    let floating: Vec<std::net::IpAddr> =
                        facts.floating_addresses.iter().map(|it| it.parse().unwrap()).collect();
                    if floating == [FLOATING] {
                        site(world).holder = Some(id);
                    }
                    AddressHook::Moved(cluster.owner.unwrap().epoch, floating)
                }
                Fails if world.owner() == Some(id) => AddressHook::Failing,
                Hook::FailsCheck => AddressHook::Failing,
                _ => AddressHook::Installed,
            };
            world.input(id, Input::AddressHook(report));
        }
        world.run_for_ms(100);
    }
}

fn hooks_for(moved_by: MovedBy) -> [Hook; 3] {
    [if moved_by == MovedBy::Hook { Works } else { Missing }; 3]
}

fn set_traffic(world: &mut World, is_on: bool) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, is_on.then_some(10_000));
}

fn serving(site: Site, hooks: [Hook; 3]) -> World {
    let setup = Setup { phones: true, targets: 1, shared_settings: true, ..Setup::default() };
    let mut world = world(Setup { site: Some(site), nat: true, ..setup });
    run(&mut world, hooks, 1_500);
    let mut world = connect(world);
    assert_eq!(owner(&world), ONE);
    set_traffic(&mut world, true);
    world
}

/// Returns a cluster that began at the address of member 1 and has just got a floating address.
fn grown(moved_by: MovedBy) -> World {
    let mut world = serving(Site::new(moved_by).without_floating_address(), hooks_for(moved_by));
    set_common(&mut world, FLOATING);
    world
}

fn set_common(world: &mut World, address: std::net::Ipv4Addr) {
    let owner = owner(world);
    change(world, owner, edit("addresses.common", Some(&address.to_string())));
}

fn ike_sas(world: &World) -> Vec<holdfast_cluster::IkeSpi> {
    let state = world.node(owner(world)).unwrap().member().state();
    state.ike_sas().map(|(spi, _)| spi).collect()
}

fn switch_over(world: &mut World, to: MemberId) {
    let from = owner(world);
    let reply = ask(world, from, OperatorRequest::handover(Some(to)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
}

#[track_caller]
fn assert_problem(world: &mut World, words: &str) {
    for id in ALL {
        let found = problems(world, id);
        assert!(found.iter().any(|(what, _)| what.contains(words)), "member {id}: {found:?}");
    }
}

#[track_caller]
fn assert_ok(world: &mut World) {
    for id in ALL {
        assert_eq!(problems(world, id), [], "member {id}");
    }
}

#[track_caller]
fn assert_serves(world: &mut World) {
    let since = world.now();
    world.run_for_ms(50);
    assert!(world.peers()[0].first_answer_since(since).is_some(), "no answer");
    assert_eq!(site(world).forbidden_frames, 0);
    assert_eq!(count(world, |it| matches!(it, MemberEvent::AddressClaimed { .. })), 0);
    assert_invariants(world);
}

#[test]
fn switchover_on_one_port_loses_no_packet() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    assert_ok(&mut world);
    let since = world.now();
    world.peers_mut()[0].set_traffic(since, Some(200));
    switch_over(&mut world, TWO);
    assert_serves(&mut world);
    set_traffic(&mut world, false);
    world.run_for_ms(100);
    assert_eq!(world.peers()[0].unanswered_since(since), 0);
}

#[test]
fn owner_whose_only_port_passes_nothing_gives_way() {
    for moved_by in [MovedBy::Arp, MovedBy::Hook] {
        let mut world = serving(Site::new(moved_by), hooks_for(moved_by));
        world.impair(ONE, Network::Outside, Some(Impairment::DEAD));
        run(&mut world, hooks_for(moved_by), 2_500);
        assert_problem(&mut world, "member 1 is unhealthy: nothing answers its probes");
        assert_eq!(problems(&mut world, TWO).len(), 1, "one port has one fault");
        assert_serves(&mut world);
    }
}

#[test]
fn no_other_member_uses_a_common_address_that_is_a_machines_own() {
    let mut world = serving(Site::new(MovedBy::Arp).without_floating_address(), [Missing; 3]);
    assert_problem(&mut world, "belongs to the machine of member 1, so it cannot float");
    world.kill(ONE);
    world.run_for_ms(2_000);
    assert_eq!(world.owner(), None);
    world.restart(ONE, false).unwrap();
    world.run_for_ms(2_000);
    assert_eq!(world.owner(), Some(ONE), "{:?}", status(&mut world, TWO));
    assert_serves(&mut world);
}

#[test]
fn unused_common_address_cures_the_problems_of_a_machines_own() {
    let mut world = serving(Site::new(MovedBy::Arp).without_floating_address(), [Missing; 3]);
    assert_problem(&mut world, "so it cannot float");
    let advice = Advice::of(&mut world, TWO, "member_cannot_use_address", "`addresses.common`");
    set_common(&mut world, FLOATING);
    advice.assert_cured(&mut world);
    site(&mut world).public_to = FLOATING;
    world.run_for_ms(5_000);
    assert_ok(&mut world);
}

#[test]
fn removing_the_lost_machine_that_had_the_common_address_lets_the_others_serve() {
    let mut world = serving(Site::new(MovedBy::Arp).without_floating_address(), [Missing; 3]);
    world.switch_off(ONE);
    world.run_for_ms(2_000);
    let leader = status(&mut world, TWO).cluster.leader.unwrap();
    ask(&mut world, leader, OperatorRequest::change_members(None, Some(ONE)));
    world.run_for_ms(1_000);
    set_common(&mut world, FLOATING);
    site(&mut world).public_to = FLOATING;
    world.run_for_ms(100);
    // Until this change, the removed machine's address counted as floating.
    site(&mut world).forbidden_frames = 0;
    world.run_for_ms(2_000);
    assert_serves(&mut world);
}

#[test]
fn configuration_can_be_changed_on_any_member_while_nobody_can_serve() {
    for asked in [TWO, THREE] {
        let mut world = serving(Site::new(MovedBy::Arp).without_floating_address(), [Missing; 3]);
        world.switch_off(ONE);
        world.run_for_ms(2_000);
        assert_eq!(world.owner(), None);
        let reply =
            change(&mut world, asked, edit("addresses.common", Some(&FLOATING.to_string())));
        assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
        site(&mut world).public_to = FLOATING;
        world.run_for_ms(3_000);
        assert_serves(&mut world);
    }
}

#[test]
fn leader_that_has_not_taken_over_neither_reports_itself_as_owner_nor_redirects_to_itself() {
    let mut world = serving(Site::new(MovedBy::Arp).without_floating_address(), [Missing; 3]);
    assert!(status(&mut world, ONE).cluster.is_owner);
    world.switch_off(ONE);
    world.run_for_ms(2_000);
    let leader = status(&mut world, TWO).cluster.leader.unwrap();
    let cluster = status(&mut world, leader).cluster;
    assert_eq!((cluster.owner.map(|it| it.member), cluster.is_owner), (Some(leader), false));
    let flows = holdfast_api::RequestKind::FlowList(Default::default());
    let reply = ask(&mut world, leader, OperatorRequest::Api(flows));
    let OperatorReply::Refused(failure) = reply else { panic!("{reply:?}") };
    assert!(failure.next_action.starts_with("try again when"), "{failure:?}");
}

#[test]
fn trial_that_leaves_nobody_able_to_serve_is_rolled_back() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    world.switch_off(THREE);
    world.run_for_ms(2_000);
    let lost = site(&mut world).address_of(THREE).to_string();
    let mut trial = edit("addresses.common", Some(&lost));
    trial.confirm_within_s = 3;
    change(&mut world, ONE, trial);
    world.run_for_ms(2_000);
    assert_eq!(world.owner(), None);
    world.run_for_ms(4_000);
    assert_serves(&mut world);
}

#[test]
fn ownership_returns_to_the_machine_whose_address_becomes_the_common_address() {
    let mut world = grown(MovedBy::Arp);
    world.run_for_ms(1_000);
    switch_over(&mut world, TWO);
    world.run_for_ms(500);
    let own = site(&mut world).address_of(ONE);
    set_common(&mut world, own);
    site(&mut world).holder = None;
    world.run_for_ms(2_000);
    assert_serves(&mut world);
}

#[test]
fn tunnel_follows_the_public_address_to_the_new_floating_address_and_survives_a_failover() {
    for moved_by in [MovedBy::Arp, MovedBy::Hook] {
        let (mut world, hooks) = (grown(moved_by), hooks_for(moved_by));
        let (since, ike_sa) = (world.now(), ike_sas(&world));
        run(&mut world, hooks, 500);
        let now = world.now();
        world.peers_mut()[0].rekey(now);
        run(&mut world, hooks, 1_000);
        assert!(world.peers()[0].longest_silence_ms(since, world.now()) <= 20);
        let reply = status(&mut world, ONE);
        if moved_by == MovedBy::Hook {
            assert_ok(&mut world);
            assert!(reply.notices[0].what.contains("which does not float"));
        } else {
            assert_problem(&mut world, "192.0.2.201, which does not float");
            assert_eq!(
                (reply.facts.child_sas_ready, reply.facts.child_sas[0].takeover_ready),
                (0, false)
            );
        }

        let child_sa = world.peers()[0].sending();
        site(&mut world).public_to = FLOATING;
        run(&mut world, hooks, 600);
        assert_serves(&mut world);
        assert_eq!(world.peers()[0].sending(), child_sa, "some clients refuse a rekey");
        assert_eq!(status(&mut world, ONE).notices, []);
        assert_eq!(problems(&mut world, ONE), []);

        world.switch_off(ONE);
        run(&mut world, hooks, 1_000);
        assert_serves(&mut world);
        assert_eq!(ike_sas(&world), ike_sa);
    }
}

#[test]
fn tunnel_survives_if_the_public_address_moves_only_after_the_failover() {
    for to_floating in [true, false] {
        let mut world = grown(MovedBy::Hook);
        run(&mut world, [Works; 3], 1_000);
        let ike_sa = ike_sas(&world);
        world.switch_off(ONE);
        run(&mut world, [Hangs; 3], 2_000);
        let successor = owner(&world);
        let own = site(&mut world).address_of(successor);
        site(&mut world).public_to = if to_floating { FLOATING } else { own };
        run(&mut world, [Works; 3], 700);
        assert_serves(&mut world);
        assert_eq!(ike_sas(&world), ike_sa);
    }
}

#[test]
fn peer_that_only_receives_is_found_after_a_hook_has_moved_the_public_address() {
    let mut world = grown(MovedBy::Hook);
    set_traffic(&mut world, false);
    run(&mut world, [Hangs; 3], 500);
    assert_problem(&mut world, "the hook has not yet moved 192.0.2.100");
    site(&mut world).public_to = FLOATING;
    run(&mut world, [Works; 3], 700);
    let client = world.peers()[0].client();
    world.send_from_target(0, client);
    world.run_for_ms(10);
    assert_eq!(world.peers()[0].calls(), 1);
}

#[test]
fn idle_peer_is_found_at_the_floating_address_after_all_members_have_restarted() {
    let mut world = grown(MovedBy::Arp);
    set_traffic(&mut world, false);
    world.run_for_ms(200);
    let before = ike_sas(&world);
    ALL.into_iter().for_each(|id| world.switch_off(id));
    site(&mut world).public_to = FLOATING;
    ALL.into_iter().for_each(|id| world.restart(id, true).unwrap());
    world.run_for_ms(3_000);
    assert_eq!((owner(&world), ike_sas(&world)), (ONE, before));
    set_traffic(&mut world, true);
    assert_serves(&mut world);
}

#[test]
fn degraded_owner_gives_way_only_once_its_peers_could_follow() {
    let mut world = grown(MovedBy::Arp);
    world.set_resources(ONE, Resources { out_of_descriptors: true, ..Resources::default() });
    world.run_for_ms(3_000);
    assert_serves(&mut world);
    site(&mut world).public_to = FLOATING;
    world.run_for_ms(1_000);
    assert_ne!(owner(&world), ONE);
    assert_serves(&mut world);
}

#[test]
fn slow_hook_is_a_problem_but_keeps_the_ownership() {
    let mut world = serving(Site::new(MovedBy::Hook), [Works; 3]);
    assert_ok(&mut world);
    switch_over(&mut world, TWO);
    run(&mut world, [Hangs; 3], 7_000);
    assert_problem(&mut world, "the hook has not yet moved");
    run(&mut world, [Works; 3], 600);
    assert_eq!(owner(&world), TWO);
    assert_ok(&mut world);
    assert_serves(&mut world);
}

#[test]
fn owner_whose_hook_fails_gives_way_until_no_member_is_left() {
    let mut world = serving(Site::new(MovedBy::Hook), [Works; 3]);
    switch_over(&mut world, TWO);
    run(&mut world, [Works, Fails, Works], 6_500);
    assert_problem(&mut world, "member 2 is unhealthy: its hook did not move");
    assert_serves(&mut world);

    switch_over(&mut world, THREE);
    run(&mut world, [Fails; 3], 13_000);
    assert_eq!(owner(&world), ONE);
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::HandoverDone { .. })), 4);
    run(&mut world, [Works; 3], 500);
    assert!(problems(&mut world, ONE).iter().all(|(what, _)| !what.contains("member 1 is")));
    // The status advises a restart of the standbys.
    for standby in [TWO, THREE] {
        world.restart(standby, false).unwrap();
        run(&mut world, [Works; 3], 2_000);
    }
    assert!(problems(&mut world, ONE).iter().all(|(what, _)| !what.contains("its hook")));
}

#[test]
fn member_without_a_hook_is_no_successor_but_keeps_the_addresses_that_it_has() {
    let mut world = serving(Site::new(MovedBy::Hook), [Works, Missing, Works]);
    assert_problem(&mut world, "member 2 is unhealthy: it runs no hook");
    run(&mut world, [Missing, Missing, Works], 13_000);
    assert_problem(&mut world, "member 1 is unhealthy: it runs no hook");
    assert_eq!(owner(&world), ONE);
    world.switch_off(ONE);
    run(&mut world, [Missing, Missing, Works], 1_000);
    assert_eq!(owner(&world), THREE);
    assert_serves(&mut world);
}

const OTHER_HOST: holdfast_packet::MacAddr = holdfast_packet::MacAddr([2, 0, 0, 7, 7, 7]);

fn turn_off(world: &mut World, option: &str) {
    let request = edit(&format!("addresses.{option}"), Some(&format!("{option} = false")));
    let reply = change(world, ONE, request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
}

#[test]
fn blocked_member_names_the_other_host_and_serves_after_the_override() {
    for is_overridden in [false, true] {
        let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
        ALL.into_iter().for_each(|id| world.switch_off(id));
        site(&mut world).occupied = Some((FLOATING, OTHER_HOST));
        site(&mut world).holder = None;
        ALL.into_iter().for_each(|id| world.restart(id, true).unwrap());
        world.run_for_ms(3_000);
        assert_problem(&mut world, "02:00:00:07:07:07 has its address 192.0.2.100");
        // The next leader has a majority, but knows no more than the first.
        let leader = status(&mut world, ONE).cluster.leader.unwrap();
        world.kill(leader);
        world.run_for_ms(500);
        world.restart(leader, false).unwrap();
        world.run_for_ms(1_000);
        assert_eq!((world.owner(), site(&mut world).holder), (None, None));
        if is_overridden {
            turn_off(&mut world, "conflict_probes");
        } else {
            site(&mut world).occupied = None;
        }
        world.run_for_ms(4_000);
        assert_serves(&mut world);
    }
}

/// Some switches answer even unicast probes from their caches.
#[test]
fn answers_for_a_member_stop_blocking_the_leader_as_soon_as_that_member_follows_it() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    ALL.into_iter().for_each(|id| world.switch_off(id));
    site(&mut world).occupied = Some((FLOATING, holdfast_packet::MacAddr([2, 0, 0, 0, 0, 1])));

    [TWO, THREE].into_iter().for_each(|id| world.restart(id, true).unwrap());
    world.run_for_ms(8_000);
    assert_eq!(world.owner(), None, "member 1 may be serving");

    world.restart(ONE, true).unwrap();
    assert!(world.run_until(2_000, |it| it.owner().is_some()).is_some());
}

#[test]
fn later_conflict_is_a_problem_until_it_ends_or_probes_are_turned_off() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    for is_overridden in [false, true] {
        site(&mut world).occupied = Some((FLOATING, OTHER_HOST));
        world.run_for_ms(6_500);
        assert_problem(&mut world, "02:00:00:07:07:07 also has the floating address 192.0.2.100");
        if is_overridden {
            turn_off(&mut world, "conflict_probes");
        } else {
            site(&mut world).occupied = None;
        }
        world.run_for_ms(1_500);
        assert_ok(&mut world);
    }
}

#[test]
fn failover_does_not_wait_for_an_address_conflict() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    world.run_for_ms(100);
    site(&mut world).occupied = Some((FLOATING, OTHER_HOST));
    assert_fast_failover(&mut world);
}

#[test]
fn change_that_adds_another_hosts_address_is_refused_until_it_is_overridden() {
    let mut world = serving(Site::new(MovedBy::Arp), [Missing; 3]);
    site(&mut world).occupied = Some(([192, 0, 2, 20].into(), OTHER_HOST));
    let add = |world: &mut World, name: &str, host: u8| {
        let text = format!("{} = [\"192.0.2.{host}\"]\n", name.split_once('.').unwrap().1);
        match change(world, TWO, edit(name, Some(&text))) {
            OperatorReply::Refused(failure) => Some(failure.message),
            _ => None,
        }
    };
    for name in ["nat.addresses", "addresses.further_common"] {
        let message = add(&mut world, name, 20).unwrap();
        assert!(message.contains("192.0.2.20 is in use by the host with MAC address 02:00:00:07"));
        assert_eq!(add(&mut world, name, 21), None);
    }
    let elsewhere = edit("addresses.further_common", Some("further_common = ['10.5.0.9/24']"));
    let before = site(&mut world).occupied.replace(([10, 5, 0, 9].into(), OTHER_HOST));
    assert!(matches!(change(&mut world, ONE, elsewhere), OperatorReply::Refused(_)));
    site(&mut world).occupied = before;
    turn_off(&mut world, "conflict_probes");
    world.run_for_ms(100);
    assert_eq!(add(&mut world, "addresses.further_common", 20), None);
}

#[test]
fn path_that_fails_only_for_users_is_a_problem_and_moves_nothing() {
    let mut world = serving(Site::new(MovedBy::Hook), [Works; 3]);
    set_traffic(&mut world, false);
    let own = site(&mut world).address_of(ONE);
    site(&mut world).ignored = vec![FLOATING, own];
    run(&mut world, [Works; 3], 9_000);
    assert_ok(&mut world);
    assert_eq!(status(&mut world, ONE).notices[0].code, "path_unverified");
    site(&mut world).ignored = vec![FLOATING];
    run(&mut world, [Works; 3], 10_000);
    assert_problem(&mut world, "the router 10.0.1.1 does not answer 192.0.2.100");
    turn_off(&mut world, "path_tests");
    run(&mut world, [Works; 3], 1_500);
    assert_ok(&mut world);
    assert_eq!((owner(&world), status(&mut world, ONE).notices), (ONE, Vec::new()));
}

#[test]
fn lost_uplink_moves_nothing_and_stays_a_problem_after_a_failover() {
    let mut lan = Site::new(MovedBy::Arp);
    lan.test_host = Some([203, 0, 113, 1].into());
    let mut world = world(Setup { site: Some(lan), targets: 1, ..Setup::with_source_nat() });
    world.run_for_ms(4_000);
    assert_ok(&mut world);

    let first = owner(&world);
    site(&mut world).is_cut_off = true;
    world.run_for_ms(10_000);
    assert_problem(&mut world, "answers any more: 203.0.113.1");
    assert_eq!(owner(&world), first);

    world.switch_off(first);
    world.run_for_ms(1_000);
    world.restart(first, true).unwrap();
    world.run_for_ms(6_000);
    assert_ne!(owner(&world), first);
    assert_problem(&mut world, "answers any more: 203.0.113.1");

    site(&mut world).is_cut_off = false;
    world.run_for_ms(3_000);
    assert_ok(&mut world);
}

#[test]
fn standby_whose_hook_fails_its_check_is_a_problem_everywhere_and_no_successor() {
    let hooks = [Works, Hook::FailsCheck, Works];
    let mut world = serving(Site::new(MovedBy::Hook), hooks);
    assert_problem(&mut world, "member 2 is unhealthy: its hook could not move 192.0.2.100");
    run(&mut world, [Works; 3], 600);
    assert_ok(&mut world);
    run(&mut world, hooks, 600);
    world.switch_off(ONE);
    run(&mut world, hooks, 1_000);
    assert_eq!(owner(&world), THREE);
}

/// Runs the simulation behind a load balancer whose probes reach the members `probed`.
fn balance(world: &mut World, probed: &[MemberId], seconds: u64) {
    for _ in 0..seconds {
        let passing = world.owner().filter(|it| probed.contains(it));
        site(world).holder = passing;
        for &id in probed {
            let probe =
                if passing == Some(id) { BalancerProbe::Passed } else { BalancerProbe::Refused };
            world.input(id, Input::BalancerProbe(probe));
        }
        world.run_for_ms(1_000);
    }
}

fn behind_balancer() -> World {
    let setup = Setup { phones: true, targets: 1, shared_settings: true, ..Setup::default() };
    let mut world = world(Setup { site: Some(Site::new(MovedBy::Probe)), nat: true, ..setup });
    balance(&mut world, &ALL, 3);
    assert_eq!(owner(&world), ONE);
    connect(world)
}

#[test]
fn status_is_not_ok_until_the_load_balancer_has_probed_a_new_owner_or_a_restarted_standby() {
    let mut world = behind_balancer();
    let ike_sa = ike_sas(&world);
    assert_ok(&mut world);
    switch_over(&mut world, TWO);
    world.run_for_ms(1_000);
    assert_problem(&mut world, "has not yet passed a probe");
    world.restart(ONE, false).unwrap();
    balance(&mut world, &[TWO, THREE], 2);
    assert_problem(&mut world, "member 1 is unhealthy: the load balancer's probes");
    world.switch_off(TWO);
    balance(&mut world, &[THREE], 2);
    assert_eq!((owner(&world), ike_sas(&world)), (THREE, ike_sa));
    set_traffic(&mut world, true);
    assert_serves(&mut world);
}

#[test]
fn owner_whose_probes_stop_gives_way_only_to_a_member_that_is_probed() {
    let mut world = behind_balancer();
    // With an interval of 10 s, member 2 gets its last probe 9 s after the owner.
    for _ in 0..2 {
        balance(&mut world, &[ONE], 1);
        balance(&mut world, &[TWO], 9);
    }
    balance(&mut world, &[], 22);
    for id in ALL {
        assert_problem(&mut world, &format!("member {id} is unhealthy: the load balancer's"));
    }
    assert_eq!(owner(&world), ONE);
    balance(&mut world, &[THREE], 3);
    assert_eq!(owner(&world), THREE);
    balance(&mut world, &ALL, 1);
    assert_ok(&mut world);
    set_traffic(&mut world, true);
    assert_serves(&mut world);
}

#[test]
fn owner_notices_that_its_address_was_moved_away_and_gives_way_if_it_cannot_take_it_back() {
    let mut world = serving(Site::new(MovedBy::Hook), [Works; 3]);
    // The path test notices even if the hook makes no checks.
    site(&mut world).holder = Some(THREE);
    run(&mut world, [Hangs; 3], 11_000);
    assert_problem(&mut world, "does not answer 192.0.2.100");
    world.input(ONE, Input::AddressHook(AddressHook::Lost { is_failing: false }));
    run(&mut world, [Hangs; 3], 1_000);
    assert_problem(&mut world, "the hook has not yet moved");
    assert_eq!(owner(&world), ONE);
    run(&mut world, [Fails, Works, Works], 6_500);
    assert_ne!(owner(&world), ONE);
    assert_serves(&mut world);
}

#[test]
fn owner_that_alone_loses_large_frames_gives_way_in_a_cloud_and_with_one_other_member() {
    let narrow = Some(Impairment { damage: Damage::LargerThan(1_400), ..Impairment::DEAD });
    for moved_by in [MovedBy::Hook, MovedBy::Arp] {
        let hooks = hooks_for(moved_by);
        let mut world = serving(Site::new(moved_by), hooks);
        set_traffic(&mut world, false);
        if moved_by == MovedBy::Arp {
            world.switch_off(THREE);
        }
        let mut after = |impaired: &[MemberId], ms| {
            for id in ALL {
                world.impair(id, Network::Outside, narrow.filter(|_| impaired.contains(&id)));
            }
            run(&mut world, hooks, ms);
            let found = problems(&mut world, TWO);
            (
                owner(&world) == ONE,
                found.iter().any(|it| it.0.contains("1 is unhealthy: full-size frames")),
            )
        };
        assert_eq!(after(&[], 3_000), (true, false), "{moved_by:?}");
        assert_eq!(after(&ALL, 10_000), (true, false), "{moved_by:?}");
        assert_eq!(after(&[ONE], 12_000), (false, true), "{moved_by:?}");
        assert_eq!(after(&[], 3_000), (false, false), "{moved_by:?}");
        assert_invariants(&mut world);
    }
}
