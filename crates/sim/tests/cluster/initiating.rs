//! Connections that the cluster initiates.

use super::advice::Advice;
use super::*;
use holdfast_api::{ChangeSas, RefusalsRequest, RequestKind, SaChange, StartConnection};
use holdfast_ike::Start;
use holdfast_ike::testing::RekeyRefusal;
use holdfast_member::{
    InitiatorState, InitiatorStatus, RequestedSettings, SettingsRequest, limits,
};

/// A timeout that covers the longest pause between the cluster's attempts to initiate a tunnel, and
/// all IKE retransmissions of one attempt.
const RETRY_TIMEOUT_MS: u64 = 2 * limits::INITIATE_RETRY_MS_MAX;

/// The time in which the gateway stops closing the duplicates of a peer that recreates them.
const INSISTING_MS: u64 = 3 * (limits::DISPUTABLE_IKE_SA_MS + 3_000);

/// The time for which a new owner keeps the record of an attempt whose IKE_AUTH may have been sent.
const ABANDONED_ATTEMPT_MS: u64 = 30_000;

fn initiating(start: Start) -> Setup {
    Setup { start: Some(start), ..Setup::default() }
}

/// Returns a setup with few simulation steps, for the tests that wait for duplicates to be closed.
fn with_slow_timers() -> Setup {
    let setup = initiating(Start::Now);
    Setup {
        timing: holdfast_replica::Timing { tick_ms: 50, ..setup.timing },
        housekeeping_us: 50_000,
        ..setup
    }
}

/// Runs the simulation until the first peer has a Child SA other than `before`, and returns the
/// elapsed milliseconds.
fn until_up(world: &mut World, limit_ms: u64, before: Option<holdfast_ipsec::Spi>) -> u64 {
    let has_new = |world: &World| {
        let sending = world.peers()[0].sending();
        sending.is_some() && sending != before
    };
    world.run_until(limit_ms, has_new).expect("a tunnel") / 1_000_000
}

fn up(setup: Setup) -> World {
    let mut world = world(setup);
    until_up(&mut world, TIMEOUT_MS, None);
    world
}

/// Asserts that exactly one IKE SA with one Child SA exists and carries traffic.
fn assert_one_tunnel(world: &mut World) {
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(1_000));
    world.run_for_ms(200);
    assert!(world.peers()[0].was_answered_since(now), "{:?}", world.peers()[0]);
    let state = world.node(owner(world)).unwrap().member().state().clone();
    assert_eq!((state.ike_sas().len(), state.children().len()), (1, 1));
    assert_eq!(world.peers_mut()[0].ike_sas(), 1);
    assert_invariants(world);
}

fn initiator_status(world: &mut World, member: MemberId) -> InitiatorStatus {
    match ask(world, member, OperatorRequest::INITIATORS) {
        OperatorReply::Initiators(mut dials) if dials.len() == 1 => dials.remove(0),
        other => panic!("{other:?}"),
    }
}

#[test]
fn cluster_initiates_at_startup_and_again_after_the_peer_deletes_the_sa() {
    let mut world = up(initiating(Start::Now));
    assert_one_tunnel(&mut world);
    world.run_for_ms(limits::CONNECTION_STABLE_MS);
    for _ in 0..2 {
        let (now, before) = (world.now(), world.peers()[0].sending());
        world.peers_mut()[0].delete_ike(now);
        let ms = until_up(&mut world, TIMEOUT_MS, before);
        assert!(ms <= 100, "up again after {ms} ms");
        world.run_for_ms(limits::CONNECTION_STABLE_MS);
    }
    assert_one_tunnel(&mut world);
    let owner = owner(&world);
    assert!(matches!(initiator_status(&mut world, owner).state, InitiatorState::Up { .. }));
}

#[test]
fn initiation_to_an_unreachable_peer_is_retried_until_it_returns() {
    let mut world = world(initiating(Start::Now));
    world.peers_mut()[0].set_silent(true);
    world.run_for_ms(100_000);
    let member = owner(&world);
    let begun = world.node(member).unwrap().member().ike_counters().begun;
    assert!((2..=4).contains(&begun), "{begun} attempts in 100 s");
    let reported = |event: &MemberEvent| matches!(event, MemberEvent::InitiationFailed { .. });
    assert_eq!(count(&world, reported), 1, "a repeated failure is not logged again");
    let initiator = initiator_status(&mut world, member);
    assert_eq!(initiator.refusal.map(|reason| reason.name()), Some("peer_unresponsive"));
    world.peers_mut()[0].set_silent(false);
    until_up(&mut world, RETRY_TIMEOUT_MS, None);
    assert_one_tunnel(&mut world);
    assert_eq!(initiator_status(&mut world, member).refusal, None);
}

#[test]
fn cluster_initiates_again_after_the_peer_silently_loses_its_sas() {
    let mut world = up(initiating(Start::Now));
    let before = world.peers()[0].sending();
    world.peers_mut()[0].forget();
    until_up(&mut world, 120_000, before);
    world.run_for_ms(TIMEOUT_MS);
    assert_one_tunnel(&mut world);
}

#[test]
fn failover_during_initiation_leaves_exactly_one_tunnel() {
    for after_us in moments(6_000, 250) {
        let mut world = world(Setup { seed: after_us + 1, ..with_slow_timers() });
        let begun =
            |world: &World| world.nodes().any(|(_, node)| node.member().ike_counters().begun > 0);
        world.run_until(TIMEOUT_MS, begun).expect("an attempt");
        let first = owner(&world);
        world.run_for_us(after_us);
        world.kill(first);
        run_until_replaced(&mut world, first);
        until_up(&mut world, RETRY_TIMEOUT_MS, None);
        world.run_for_ms(limits::DUPLICATE_IKE_SA_MS);
        println!("killed after {after_us} us");
        assert_eq!(world.peers_mut()[0].ike_sas(), 1);

        world.run_for_ms(ABANDONED_ATTEMPT_MS - limits::DUPLICATE_IKE_SA_MS);
        assert_one_tunnel(&mut world);
    }
}

#[test]
fn new_owner_keeps_established_tunnels_and_initiates_only_deleted_ones() {
    let mut world = up(Setup { peers: 2, ..initiating(Start::Now) });
    world.run_for_ms(1_000);
    let first = owner(&world);
    let begun = |world: &World, member| world.node(member).unwrap().member().ike_counters().begun;
    assert_eq!(begun(&world, first), 2);
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.run_for_ms(TIMEOUT_MS / 2);
    let second = owner(&world);
    assert_eq!(begun(&world, second), 0, "nothing was to be done");
    let now = world.now();
    world.peers_mut()[1].delete_ike(now);
    world.run_for_ms(1_000);
    assert!(world.peers()[1].sending().is_some(), "the new owner initiates");
    assert_eq!(begun(&world, second), 1);
    assert_invariants(&mut world);
}

#[test]
fn simultaneous_initiation_leaves_exactly_one_tunnel() {
    for before_us in moments(3_000, 200) {
        let mut world = world(Setup { seed: before_us + 1, ..with_slow_timers() });
        let begun =
            |world: &World| world.nodes().any(|(_, node)| node.member().ike_counters().begun > 0);
        world.run_until(TIMEOUT_MS, begun).expect("an attempt");
        world.run_for_us(before_us);
        let now = world.now();
        world.peers_mut()[0].initiate(now);
        world.run_for_ms(limits::DUPLICATE_IKE_SA_MS + 2 * limits::INITIATE_CHECK_MS);
        println!("{before_us} us apart");
        assert_one_tunnel(&mut world);
    }
}

#[test]
fn connection_start_initiates_the_tunnel_and_reports_the_result() {
    let mut world = world(initiating(Start::Never));
    world.run_for_ms(TIMEOUT_MS);
    let member = owner(&world);
    let standby = world.nodes().map(|(id, _)| id).find(|id| *id != member).expect("another");
    assert_eq!(initiator_status(&mut world, member).state, InitiatorState::Down { next: None });
    let start = |name: &str| {
        OperatorRequest::Api(RequestKind::StartConnection(StartConnection {
            name: name.to_owned(),
        }))
    };
    for (asked, name, wanted) in
        [(member, "elsewhere", FailureKind::Usage), (standby, "site0", FailureKind::NotOwner)]
    {
        match ask(&mut world, asked, start(name)) {
            OperatorReply::Refused(refused) if wanted == FailureKind::NotOwner => {
                assert_refers_to(&refused, member)
            }
            OperatorReply::Refused(refused) => assert_eq!(refused.kind(), wanted, "{refused:?}"),
            other => panic!("{other:?}"),
        }
    }
    match ask(&mut world, member, start("site0")) {
        OperatorReply::Initiators(dials) => {
            assert!(matches!(
                dials[..],
                [InitiatorStatus { state: InitiatorState::Up { .. }, .. }]
            ));
        }
        other => panic!("{other:?}"),
    }
    assert_one_tunnel(&mut world);
    let now = world.now();
    world.peers_mut()[0].delete_ike(now);
    let elsewhere = holdfast_ipsec::TrafficSelector::host([10, 99, 0, 1].into());
    world.peers_mut()[0].set_local_ts(elsewhere);
    world.run_for_ms(TIMEOUT_MS);
    assert_eq!(world.peers()[0].sending(), None, "no traffic triggers the connection any more");
    match ask(&mut world, member, start("site0")) {
        OperatorReply::Refused(refused) => {
            assert_eq!(refused.kind(), FailureKind::Failed);
            assert!(refused.message.contains("site0"), "{refused:?}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn changing_the_start_mode_at_runtime_initiates_the_tunnel() {
    let mut world = world(Setup { shared_settings: true, ..initiating(Start::Never) });
    let is_configured = |world: &World| world.revision().is_some();
    world.run_until(TIMEOUT_MS, is_configured).expect("the first revision");
    let member = owner(&world);
    assert_eq!(world.peers()[0].sending(), None);
    let text = "10.77.0.0/16 now".as_bytes().into();
    let change = RequestedSettings::Some(vec![("connection.site0".to_owned(), Some(text))]);
    let (note, confirm_within_s, is_plan) = (String::new(), 0, false);
    let wish = SettingsRequest { confirm_within_s, is_plan, ..SettingsRequest::new(change, note) };
    let reply = ask(&mut world, member, OperatorRequest::ChangeSettings(Box::new(wish)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    until_up(&mut world, TIMEOUT_MS, None);
    assert_one_tunnel(&mut world);
}

#[test]
fn on_demand_tunnel_is_initiated_only_by_a_packet_from_a_backend() {
    assert_initiated_on_demand(world(initiating(Start::OnTraffic)));
}

/// Returns a simulation whose members have static routing in their files.
fn route_based(setup: Setup) -> World {
    let mut world = world(setup);
    for id in world.nodes().map(|(id, _)| id).collect::<Vec<_>>() {
        world.edit(id, |config| {
            let connections = &mut holdfast_sim::world::traffic_of(config).ike.connections;
            connections.retain(|it| it.start != Start::Never);
            connections[0].routing = Some(Default::default());
        });
        world.restart(id, false).unwrap();
    }
    world
}

#[test]
fn static_route_based_tunnel_is_initiated_on_demand() {
    assert_initiated_on_demand(route_based(initiating(Start::OnTraffic)));
}

fn assert_initiated_on_demand(mut world: World) {
    world.run_for_ms(TIMEOUT_MS);
    assert_eq!(world.peers()[0].sending(), None);
    let calls = |world: &mut World| {
        for _ in 0..3 {
            world.send_from_target(0, [10, 77, 0, 10].into());
            world.run_for_ms(1_000);
        }
    };
    calls(&mut world);
    assert!(world.peers()[0].sending().is_some(), "the traffic triggers the connection");
    assert_one_tunnel(&mut world);
    world.run_for_ms(limits::CONNECTION_STABLE_MS);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.peers_mut()[0].delete_ike(now);
    world.run_for_ms(TIMEOUT_MS);
    assert_eq!(world.peers()[0].sending(), None, "no traffic triggers the connection");
    calls(&mut world);
    assert!(world.peers()[0].sending().is_some());
}

#[test]
fn a_peer_with_a_child_sa_for_each_of_120_subnets_keeps_them_through_a_takeover() {
    const SUBNETS: u8 = 120;
    let mut world = world(Setup { subnets: SUBNETS, ..initiating(Start::Now) });
    let has_all = |world: &World| world.peers()[0].child_sas() == usize::from(SUBNETS);
    world.run_until(60_000, has_all).expect("every subnet");
    let counts = |world: &World| {
        let state = world.node(owner(world)).unwrap().member().state();
        (state.ike_sas().len(), state.children().len())
    };
    let first = owner(&world);
    world.kill(first);
    run_until_replaced(&mut world, first);
    world.run_for_ms(TIMEOUT_MS);
    assert_eq!(counts(&world), (1, usize::from(SUBNETS)));
    for subnet in 0..SUBNETS {
        world.send_from_target(usize::from(subnet % 3), [10, 77, subnet, 9].into());
    }
    world.run_for_ms(100);
    let peer = &world.peers()[0];
    assert_eq!((peer.refused().len(), peer.calls()), (0, u64::from(SUBNETS)), "{peer:?}");
    assert_invariants(&mut world);
}

/// Runs the simulation with a peer that initiates whenever it has fewer than two IKE SAs, until the
/// gateway should have stopped closing them. Returns how many IKE SAs were established.
fn run_with_insistent_peer(world: &mut World) -> u64 {
    let established =
        |world: &World| world.node(owner(world)).unwrap().member().ike_counters().established;
    let before = established(world);
    for _ in 0..INSISTING_MS / 500 {
        let now = world.now();
        if world.peers_mut()[0].ike_sas() < 2 {
            world.peers_mut()[0].initiate(now);
        }
        world.run_for_ms(500);
    }
    established(world) - before
}

#[test]
fn duplicate_ike_sa_is_kept_if_the_peer_recreates_it_after_every_delete_also_after_failover() {
    let mut world = up(with_slow_timers());
    // The peer has the first IKE SA a moment before the owner counts it.
    world.run_for_ms(100);
    let is_reported = |world: &mut World| {
        let member = owner(world);
        status(world, member).notices.iter().any(|it| it.what.contains("site0 keeps 2 IKE SAs"))
    };
    for established in [3, 2] {
        assert_eq!(run_with_insistent_peer(&mut world), established);
        assert!(is_reported(&mut world));
        if established == 3 {
            let first = owner(&world);
            world.kill(first);
            run_until_replaced(&mut world, first);
        }
    }
    let now = world.now();
    world.peers_mut()[0].delete_ike(now);
    world.run_for_ms(2 * limits::INITIATE_CHECK_MS);
    assert!(!is_reported(&mut world));
    assert_one_tunnel(&mut world);
}

fn ike_spis(world: &World) -> Vec<u64> {
    let state = world.node(owner(world)).unwrap().member().state();
    state.ike_sas().map(|(spi, _)| spi.0).collect()
}

/// Returns a cluster whose peer has logged in a second time, and the IKE SA of the first login.
fn with_duplicate(seed: u64) -> (World, u64) {
    let mut world = up(Setup { seed, ..with_slow_timers() });
    world.run_for_ms(8_000);
    let (now, first) = (world.now(), ike_spis(&world)[0]);

    world.peers_mut()[0].initiate(now);
    world.run_for_ms(2_000);
    assert_eq!(ike_spis(&world).len(), 2);
    (world, first)
}

#[test]
fn later_of_two_logins_stays_after_a_failover() {
    for seed in 1..=5 {
        let (mut world, first) = with_duplicate(seed);
        let old = owner(&world);
        world.kill(old);
        world.run_for_ms(limits::DISPUTABLE_IKE_SA_MS + 8_000);
        assert!(matches!(ike_spis(&world)[..], [kept] if kept != first), "seed {seed}");
    }
}

#[test]
fn unanswered_delete_of_a_duplicate_is_not_reported_as_an_outage() {
    let (mut world, first) = with_duplicate(1);
    let at = owner(&world);
    world.set_peer_plugged(0, false);
    let is_unanswered = |world: &World| {
        let state = world.node(at).unwrap().member().state();
        let record = state.ike_sa(holdfast_cluster::IkeSpi(first));
        record.is_some_and(|it| holdfast_ike::is_unresponsive(it.state.as_bytes()))
    };
    world.run_until(limits::DISPUTABLE_IKE_SA_MS + 3_000, is_unanswered).expect("a Delete");

    assert_eq!(status(&mut world, at).notices, []);
}

#[test]
fn closing_one_of_two_kept_ike_sas_ends_the_notice() {
    let mut world = up(with_slow_timers());
    world.run_for_ms(100);
    run_with_insistent_peer(&mut world);
    let at = owner(&world);
    assert!(status(&mut world, at).notices[0].next_action.contains("`holdfast sa close`"));
    let (spi, _) = world.node(at).unwrap().member().state().ike_sas().next().unwrap();
    let selection = ChangeSas { ike_spi: Some(spi.0), ..ChangeSas::default() };
    ask(&mut world, at, OperatorRequest::change_sas(SaChange::Close, selection));
    world.run_for_ms(2 * limits::INITIATE_CHECK_MS);
    assert_eq!(status(&mut world, at).notices, []);
    assert_one_tunnel(&mut world);
}

#[test]
fn closing_kept_ike_sas_ends_the_notice_about_further_connections() {
    let peers = u8::try_from(limits::INITIATORS_SHOWN + 1).unwrap();
    let mut world = up(Setup { members: 1, peers, ..with_slow_timers() });
    for _ in 0..INSISTING_MS / 500 {
        world.run_for_ms(500);
        let now = world.now();
        for peer in world.peers_mut() {
            if peer.ike_sas() < 2 {
                peer.initiate(now);
            }
        }
    }
    let at = owner(&world);
    let advice = Advice::of(&mut world, at, "more_duplicate_ike_sas", "`holdfast sa close`");
    let (spi, _) = world.node(at).unwrap().member().state().ike_sas().next().unwrap();
    let selection = ChangeSas { ike_spi: Some(spi.0), ..ChangeSas::default() };
    ask(&mut world, at, OperatorRequest::change_sas(SaChange::Close, selection));
    advice.assert_cured(&mut world);
}

/// Returns the texts of the owner's notices, and the reason and text of each row of its refusals.
/// Asserts that the owner has no problem.
fn reports(world: &mut World) -> (Vec<String>, Vec<(&'static str, String)>) {
    let member = owner(world);
    assert_eq!(problems(world, member), []);
    let notices = status(world, member).notices.into_iter().map(|it| it.what).collect();
    match ask(world, member, OperatorRequest::Api(RequestKind::Refusals(RefusalsRequest {}))) {
        OperatorReply::RefusedPeers(rows) => {
            (notices, rows.into_iter().map(|row| (row.reason, row.offered)).collect())
        }
        other => panic!("{other:?}"),
    }
}

fn start_site(world: &mut World) -> OperatorReply {
    let (member, name) = (owner(world), "site0".to_owned());
    ask(world, member, OperatorRequest::Api(RequestKind::StartConnection(StartConnection { name })))
}

#[test]
fn child_sa_that_the_peer_deletes_returns_on_the_same_ike_sa_when_it_is_wanted() {
    for start in Start::ALL {
        let mut world = world(Setup { per_worker: true, workers: 2, ..initiating(start) });
        world.run_for_ms(3_000);
        start_site(&mut world);
        world.run_for_ms(100);
        let now = world.now();
        world.peers_mut()[0].delete_child(now);
        world.run_for_ms(100);
        let first = owner(&world);
        world.kill(first);
        run_until_replaced(&mut world, first);
        world.run_for_ms(3_000);
        let member = owner(&world);
        let state = initiator_status(&mut world, member).state;
        assert_eq!(matches!(state, InitiatorState::Up { .. }), start == Start::Now, "{start:?}");
        match start {
            Start::Now => {}
            Start::OnTraffic => world.send_from_target(0, [10, 77, 0, 10].into()),
            Start::Never => assert!(matches!(start_site(&mut world), OperatorReply::Initiators(_))),
        }
        world.run_for_ms(100);
        assert_one_tunnel(&mut world);
        assert_eq!(world.node(member).unwrap().member().ike_counters().begun, 0, "{start:?}");
    }
}

#[test]
fn refused_subnets_are_named_with_the_peers_answer_and_return_when_the_peer_has_them() {
    let subnet =
        |third, length| holdfast_ipsec::TrafficSelector::prefix([10, 77, third, 0].into(), length);
    let mut world = world(Setup { subnets: 3, ..initiating(Start::Now) });
    world.peers_mut()[0].set_local_ts(subnet(2, 24));
    world.run_for_ms(TIMEOUT_MS);
    let member = owner(&world);
    assert_eq!(world.node(member).unwrap().member().ike_counters().begun, 1);
    assert_eq!(world.peers()[0].child_sas(), 1);
    let connection = initiator_status(&mut world, member);
    assert!(matches!(connection.state, InitiatorState::Down { next: Some(_) }), "{connection:?}");
    assert_eq!(connection.missing_total, 2);
    let names_both = |text: &str| {
        text.contains("10.77.0.0/24") && text.contains("10.77.1.0/24 (selectors unacceptable)")
    };
    let (notices, rows) = reports(&mut world);
    assert!(matches!(&notices[..], [it] if it.contains("site0") && names_both(it)), "{notices:?}");
    assert!(matches!(&rows[..], [("selectors_unacceptable", it)] if names_both(it)), "{rows:?}");
    assert_eq!(count(&world, |event| matches!(event, MemberEvent::ChildNotOpened { .. })), 2);
    let reply = start_site(&mut world);
    assert!(matches!(&reply, OperatorReply::Refused(it) if names_both(&it.message)), "{reply:?}");
    world.peers_mut()[0].set_local_ts(subnet(0, 16));
    let has_all = |world: &World| world.peers()[0].child_sas() == 3;
    world.run_until(limits::INITIATE_RETRY_MS_MAX, has_all).expect("every subnet");
    world.run_for_ms(100);
    assert_eq!(reports(&mut world), (vec![], vec![]));
    assert_invariants(&mut world);
}

#[test]
fn outage_of_a_peer_is_a_notice_and_not_a_problem() {
    let mut world = world(initiating(Start::Now));
    world.peers_mut()[0].set_silent(true);
    world.run_for_ms(35_000);
    let (notices, rows) = reports(&mut world);
    assert!(
        matches!(&notices[..], [it] if it.contains("no IKE SA (phase 1: peer unresponsive)")),
        "{notices:?}"
    );
    assert!(matches!(&rows[..], [("peer_unresponsive", _)]), "{rows:?}");
}

#[test]
fn peer_that_deletes_every_child_sa_or_refuses_every_pair_is_asked_with_backoff() {
    let mut deleting = up(initiating(Start::Now));
    let mut deleted = std::collections::BTreeSet::new();
    for _ in 0..400 {
        let now = deleting.now();
        deleted.extend(deleting.peers()[0].sending());
        deleting.peers_mut()[0].delete_child(now);
        deleting.run_for_ms(100);
    }
    assert!((5..=9).contains(&deleted.len()), "{} Child SAs in 40 s", deleted.len());
    let mut refusing = world(Setup { subnets: 3, ..initiating(Start::Now) });
    refusing.peers_mut()[0]
        .set_local_ts(holdfast_ipsec::TrafficSelector::host([10, 99, 0, 1].into()));
    refusing.run_for_ms(40_000);
    let begun = refusing.node(owner(&refusing)).unwrap().member().ike_counters().begun;
    assert!((5..=8).contains(&begun), "{begun} IKE SAs in 40 s");
    assert_eq!(count(&refusing, |event| matches!(event, MemberEvent::Initiated { .. })), 0);
}

#[test]
fn rest_of_a_subnet_is_requested_after_the_peer_has_opened_a_child_sa_for_a_part() {
    let subnet = |length| holdfast_ipsec::TrafficSelector::prefix([10, 77, 0, 0].into(), length);
    for start in [Start::OnTraffic, Start::Never] {
        let mut world = world(initiating(start));
        world.run_for_ms(3_000);
        let now = world.now();
        world.peers_mut()[0].set_local_ts(subnet(24));
        world.peers_mut()[0].initiate(now);
        world.run_for_ms(3_000);
        world.peers_mut()[0].set_local_ts(subnet(16));
        assert_eq!(world.peers()[0].child_sas(), 1);
        world.send_from_target(0, [10, 77, 5, 9].into());
        if start == Start::Never {
            assert!(matches!(start_site(&mut world), OperatorReply::Initiators(_)));
        }
        world.run_for_ms(2_000);
        world.send_from_target(0, [10, 77, 5, 9].into());
        world.run_for_ms(100);
        assert_eq!((world.peers()[0].child_sas(), world.peers()[0].calls()), (2, 1), "{start:?}");
    }
}

#[test]
fn peer_that_ignores_requests_for_child_sas_keeps_its_ike_sa_and_its_working_subnet() {
    let mut world = world(Setup { subnets: 2, ..initiating(Start::Now) });
    world.peers_mut()[0].refuse_rekeys(RekeyRefusal::IsSilent);
    world.run_for_ms(60_000);
    assert_eq!(world.node(owner(&world)).unwrap().member().ike_counters().begun, 1);
    assert_eq!(world.peers()[0].child_sas(), 1);
    let (_, rows) = reports(&mut world);
    assert!(
        matches!(&rows[..], [("peer_unresponsive", it)] if it.contains("10.77.1.0")),
        "{rows:?}"
    );
}

#[test]
fn connection_start_fails_if_the_peer_does_not_answer_in_time() {
    let mut world = world(Setup { start: Some(Start::Never), ..with_slow_timers() });
    world.peers_mut()[0].set_silent(true);
    world.run_for_ms(TIMEOUT_MS);

    let (member, name) = (owner(&world), "site0".to_owned());
    let request = RequestKind::StartConnection(StartConnection { name });
    let question = world.ask(member, OperatorRequest::Api(request));
    world.run_for_ms(limits::INITIATE_TIMEOUT_MS + 1_000);

    let reply = world.answer(member, question);
    let Some(OperatorReply::Refused(failure)) = reply else { panic!("{reply:?}") };
    assert!(failure.message.contains("has not answered within 20 s"), "{failure:?}");
}
