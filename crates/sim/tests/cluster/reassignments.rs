//! Established flows and sessions whose service or connection changes under them.

use super::settings::{change, configured, edit};
use super::*;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind, SaListRequest};
use holdfast_ipsec::{DropReason, Limits};
use holdfast_member::limits::FIRST_FLOW_SCAN_MS;
use holdfast_member::{MemberConfig, SettingsRequest};
use holdfast_sim::world::{SERVICE, settings_of, traffic_of};
use std::collections::BTreeMap;

/// Sets or removes one setting, and gives the cluster time to act on the change.
fn set(world: &mut World, name: &str, text: Option<&str>) {
    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let reply = change(world, owner(world), edit(name, text));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(300);
}

/// Returns the target (backend server) of each flow that the simulated owner lists, by the flow's
/// source.
fn flows(world: &mut World) -> BTreeMap<String, String> {
    let request = OperatorRequest::Api(RequestKind::FlowList(FlowListRequest::default()));
    match ask(world, owner(world), request) {
        OperatorReply::Response(ResponseKind::FlowList(list)) => {
            list.flows.into_iter().map(|flow| (flow.source, flow.target)).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn flows_keep_their_backends_in_failovers_after_their_vip_leaves_the_catch_all_service() {
    let mut world = configured(Setup { phones: true, workers: 2, ..Setup::default() });
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(5_000));
    // The named service has the address of the client's flows, but another port.
    set(&mut world, "service.other", Some(&format!("9 t3 {SERVICE}")));
    world.run_for_ms(FIRST_FLOW_SCAN_MS);
    let before = flows(&mut world);
    assert!(before.values().any(|target| target != "t3"), "{before:?}");
    set(&mut world, "addresses.service", Some("none"));
    for _ in 0..2 {
        let previous = owner(&world);
        world.kill(previous);
        takeover_ms(&mut world, previous);
        world.restart(previous, false).expect("a restart");
        world.run_for_ms(FIRST_FLOW_SCAN_MS + 500);
        assert_eq!(flows(&mut world), before);
    }
}

/// Adds the connection `guests`, which admits the same peers as the first connection, but with a
/// rate limit and the strict takeover policy.
fn add_guests(config: &mut MemberConfig) {
    let connections = &mut traffic_of(config).ike.connections;
    let guests = connections[0].clone().with(|it| {
        it.name = "guests".to_owned();
        it.limits = Limits { bytes_per_s: 2_000, burst_bytes: 2_000, share_percent: 0 };
        it.policy = TakeoverPolicy::Strict;
    });
    connections.push(guests);
    config.file_settings = settings_of(config);
}

/// Returns the SPI of the simulation's only Child SA, its connection and takeover policy, and
/// whether the owner drops packets for a rate limit.
fn child_sa(world: &mut World) -> (u32, String, bool) {
    let dropped = |world: &World| {
        let workers = world.node(owner(world)).unwrap().counters();
        workers.map(|counters| counters.dropped(DropReason::OverLimit)).sum::<u64>()
    };
    let before = dropped(world);
    world.run_for_ms(300);
    let is_limited = dropped(world) > before;
    let request = OperatorRequest::Api(RequestKind::SaList(SaListRequest::default()));
    let reply = ask(world, owner(world), request);
    let OperatorReply::Response(ResponseKind::SaList(list)) = reply else { panic!("{reply:?}") };
    let [sa] = &list.child_sas[..] else { panic!("{list:?}") };
    (sa.inbound_spi, format!("{} {}", sa.connection, sa.policy), is_limited)
}

#[test]
fn child_sa_moved_to_another_connection_gets_that_connections_options_without_a_rekey() {
    let mut world = world(Setup { shared_settings: true, ..Setup::default() });
    for id in [1, 2, 3].map(MemberId) {
        world.edit(id, add_guests);
        world.restart(id, false).expect("a restart");
    }
    let mut world = connect(world);
    let (spi, options, is_limited) = child_sa(&mut world);
    assert_eq!((options.as_str(), is_limited), ("peers renew", false));

    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let (at, removal) = (owner(&world), edit("connection.peers", None));
    let reply = change(&mut world, at, SettingsRequest { is_plan: true, ..removal });
    let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) = reply else {
        panic!("{reply:?}")
    };
    let [moved] = &plan.moves[..] else { panic!("{plan:?}") };
    assert_eq!((&*moved.from, &*moved.to, moved.ike_sas), ("peers", "guests", 1));
    assert_eq!(moved.identities.len(), 1);

    set(&mut world, "connection.peers", None);
    let as_guest = (spi, "guests strict".to_owned(), true);
    assert_eq!(child_sa(&mut world), as_guest);
    let fail_over = |world: &mut World| {
        let previous = owner(world);
        world.kill(previous);
        takeover_ms(world, previous);
        world.restart(previous, false).expect("a restart");
        world.run_for_ms(3_000);
        child_sa(world)
    };
    assert_eq!(fail_over(&mut world), as_guest);
    assert_eq!(fail_over(&mut world), as_guest);
}
