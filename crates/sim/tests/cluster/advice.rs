//! Causes problems, and follows the NEXT ACTION that the status gives for each of them.

use super::settings::{change, configured};
use super::*;
use holdfast_api::{BgpListRequest, RecoveryRequest, RequestKind, ResponseKind};
use holdfast_bgp::testing::Router;
use holdfast_cluster::{Revoked, TargetId};
use holdfast_member::{Connection, RequestedSettings, Resources, SettingsRequest, TargetEvent};
use holdfast_replica::Timing;
use holdfast_sim::world::traffic_of;

const ALL: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];
const ONE: MemberId = ALL[0];
const TWO: MemberId = ALL[1];
const THREE: MemberId = ALL[2];
const TEMPORARY_FAILURE: u16 = 43;

/// A problem or a notice that a member has reported.
#[must_use]
pub(super) struct Advice {
    member: MemberId,
    code: &'static str,
}

impl Advice {
    /// Waits until a member reports `code` with a next action that contains `words`.
    #[track_caller]
    pub(super) fn of(world: &mut World, member: MemberId, code: &'static str, words: &str) -> Self {
        let advice = Self { member, code };
        advice.wait(world, |action| action.is_some_and(|it| it.contains(words)));
        advice
    }

    /// Waits until the member no longer reports the code, and asserts that it does not return.
    #[track_caller]
    pub(super) fn assert_cured(self, world: &mut World) {
        self.wait(world, |action| action.is_none());
        for _ in 0..50 {
            world.run_for_ms(7);
            assert_eq!(self.action(world), None, "{} has returned", self.code);
        }
    }

    fn action(&self, world: &mut World) -> Option<String> {
        let StatusReply { problems, notices, .. } = status(world, self.member);
        problems.into_iter().chain(notices).find(|it| it.code == self.code).map(|it| it.next_action)
    }

    #[track_caller]
    fn wait(&self, world: &mut World, is_done: impl Fn(Option<String>) -> bool) {
        let start = world.now();
        while !is_done(self.action(world)) {
            let waited_ms = world.now().ms_since(start);
            if waited_ms > 6 * TIMEOUT_MS {
                let StatusReply { problems, notices, .. } = status(world, self.member);
                panic!("{}: {problems:?}, {notices:?}", self.code);
            }
            world.run_for_ms(1 + waited_ms / 200);
        }
    }
}

fn idle(mut world: World) -> World {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|it| it.set_traffic(now, None));
    world.run_for_ms(1_500);
    assert_eq!(owner(&world), ONE);
    world
}

fn set_round_trip(world: &mut World, one: MemberId, other: MemberId, ms: u64) {
    world.set_slow(one, other, ms * 500);
    world.set_slow(other, one, ms * 500);
}

#[test]
fn applying_one_file_cures_missing_and_extra_entries() {
    let mut world = world(Setup { shared_settings: true, ..Setup::default() });
    world.edit(TWO, |config| {
        let extra = (0..10).map(|it| Connection::new(&format!("office{it}"), b"key"[..].into()));
        traffic_of(config).ike.connections.extend(extra);
        traffic_of(config).targets[0].weight = 9;
    });
    world.restart(TWO, false).unwrap();
    world.run_for_ms(5_000);
    let all = [
        (ONE, "config_entry_extra"),
        (ONE, "more_config_differences"),
        (TWO, "config_entry_missing"),
    ]
    .map(|(at, code)| Advice::of(&mut world, at, code, "`holdfast config apply FILE`"));
    let OperatorReply::Settings { reply, .. } = ask(&mut world, ONE, OperatorRequest::SETTINGS)
    else {
        panic!("no settings")
    };
    change(
        &mut world,
        ONE,
        SettingsRequest::new(RequestedSettings::Whole(reply.of_file), String::new()),
    );
    all.into_iter().for_each(|it| it.assert_cured(&mut world));
}

#[test]
fn slower_timing_cures_a_leader_and_an_owner_without_a_lease() {
    for (code, round_trip_ms) in [("owner_without_lease", 22), ("leader_without_lease", 30)] {
        let mut world = idle(connected(Setup::default()));
        set_round_trip(&mut world, TWO, THREE, round_trip_ms);
        world.run_for_ms(4_000);
        world.kill(ONE);
        world.run_for_ms(1_000);
        let leader = status(&mut world, TWO).cluster.leader.unwrap_or(TWO);
        let advice = Advice::of(&mut world, leader, code, "set a slower `timing`");
        for id in [TWO, THREE] {
            world.edit(id, |config| config.timing = Timing::RELAXED);
            world.restart(id, false).unwrap();
        }
        run_until_replaced(&mut world, ONE);
        advice.assert_cured(&mut world);
    }
}

#[test]
fn repairing_the_link_that_the_cluster_status_shows_makes_a_member_dispensable() {
    let mut world = idle(connected(Setup::default()));
    set_round_trip(&mut world, ONE, THREE, 22);
    let advice = Advice::of(&mut world, ONE, "member_indispensable", "`holdfast cluster status`");
    world.run_for_ms(2_000);
    let slowest =
        status(&mut world, ONE).cluster.members.into_iter().max_by_key(|it| it.round_trip_ns);
    set_round_trip(&mut world, ONE, slowest.unwrap().id, 0);
    advice.assert_cured(&mut world);
}

#[test]
fn repairing_a_stalled_disk_cures_its_member() {
    let mut world = idle(connected(Setup::default()));
    world.set_resources(THREE, Resources { idle_disk_stalled: true, ..Resources::default() });
    let advice = Advice::of(&mut world, ONE, "member_disk_stalled", "data_dir");
    world.set_resources(THREE, Resources::default());
    advice.assert_cured(&mut world);
}

#[test]
fn waiting_completes_a_revocation_whose_progress_the_command_shows() {
    let mut world = idle(configured(Setup::default()));
    let remaining = |world: &mut World| match ask(
        world,
        ONE,
        OperatorRequest::Api(RequestKind::Recovery(RecoveryRequest {})),
    ) {
        OperatorReply::Response(ResponseKind::Recovery(it)) => it.remaining,
        other => panic!("{other:?}"),
    };
    world.allow_exit(THREE);
    world.peers_mut()[0].set_deaf(true);
    let revocation = Revoked { id: THREE.0, ..Revoked::default() };
    ask(&mut world, ONE, OperatorRequest::Revoke { revocation, force: false });
    let advice = Advice::of(&mut world, ONE, "revocation_recovery", "`holdfast cluster revoke ID`");
    assert_ne!(remaining(&mut world), "");
    world.peers_mut()[0].set_deaf(false);
    advice.assert_cured(&mut world);
    assert_eq!(remaining(&mut world), "");
}

#[test]
fn problems_of_an_agent_that_is_silent_or_knows_a_later_owner_end_with_their_cause() {
    let (mut world, target) = (idle(connected(Setup::default())), TargetId(1));
    ALL.into_iter().for_each(|id| world.target_event(id, target, TargetEvent::Joined));
    let advice = Advice::of(&mut world, ONE, "target_unacknowledged", "`holdfast-target status`");
    let epoch = status(&mut world, ONE).cluster.owner.unwrap().epoch;
    world.target_event(ONE, target, TargetEvent::Acknowledged { epoch });
    advice.assert_cured(&mut world);

    // A paused machine still believes in its lease.
    world.pause_machine(ONE);
    world.isolate(ONE);
    world.run_for_ms(500);
    let successor = status(&mut world, TWO).cluster.owner.unwrap();
    world.wake_machine(ONE);
    world.target_event(ONE, target, TargetEvent::Joined);
    world.target_event(ONE, target, TargetEvent::Refused { epoch, known: successor.epoch });
    let advice = Advice::of(&mut world, ONE, "target_refuses_owner", "`holdfast cluster status`");
    assert_ne!(successor.member, ONE);
    world.heal();
    advice.assert_cured(&mut world);
}

#[test]
fn correcting_the_listed_routers_cures_many_bgp_sessions() {
    let mut world = world(Setup { bgp: true, peers: 6, ..Setup::default() });
    world.run_for_ms(1_000);
    let (now, at, mut correct) = (world.now(), owner(&world), Vec::new());
    for peer in world.peers_mut() {
        let router = peer.router_mut().unwrap();
        let mut config = router.session.config().clone();
        config.asn = 65_000;
        correct.push(std::mem::replace(router, Router::new(now, config, 1)));
        peer.connect(now);
    }
    let advice =
        Advice::of(&mut world, at, "more_bgp_down", "`holdfast bgp list --where state=down`");
    let request = OperatorRequest::Api(RequestKind::BgpList(BgpListRequest::default()));
    let OperatorReply::Response(ResponseKind::BgpList(list)) = ask(&mut world, at, request) else {
        panic!("no list")
    };
    assert_eq!(list.sessions.iter().filter(|it| it.state == "down").count(), 6, "{list:?}");
    for (peer, router) in world.peers_mut().iter_mut().zip(correct) {
        *peer.router_mut().unwrap() = router;
    }
    advice.assert_cured(&mut world);
}

#[test]
fn reconnecting_the_listed_peer_cures_a_failed_rekey() {
    let mut world = connected(exempt());
    world.peers_mut()[0]
        .refuse_rekeys(holdfast_ike::testing::RekeyRefusal::Refuses(TEMPORARY_FAILURE));
    world.kill(ONE);
    run_until_replaced(&mut world, ONE);
    let at = owner(&world);
    let advice = Advice::of(&mut world, at, "rekey_failed", "`holdfast sa list`");
    assert_eq!(status(&mut world, at).facts.child_sas[0].continuity, "failed");
    let now = world.now();
    world.peers_mut()[0].forget();
    world.peers_mut()[0].connect(now);
    advice.assert_cured(&mut world);
}
