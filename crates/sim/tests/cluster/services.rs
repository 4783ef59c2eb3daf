//! Named services: balancing, health, backup targets, configuration changes and failovers.

use super::*;
use holdfast_api::{
    ExplainRequest, FailureCode, FlowListRequest, RequestKind, ResponseKind, ServiceDrain,
    TargetDrain, TargetSet,
};
use holdfast_cluster::TargetId;
use holdfast_member::{Backend, RequestedSettings, SettingsRequest, TargetEvent};
use holdfast_sim::world::service_id;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

/// A map from each flow's source to the load-balanced service and backend that it reaches, written
/// as "service/target".
type Flows = BTreeMap<String, String>;

/// The time within which the simulated client sends from each of its source ports more than once.
const ALL_PORTS_MS: u64 = 800;

/// Returns a simulated cluster with these configuration settings, whose client then begins 64 flows
/// to port 7.
pub(super) fn serving(setup: Setup, settings: &[(&str, &str)]) -> World {
    let mut world = world(Setup { peers: 1, shared_settings: true, ..setup });
    world.run_until(TIMEOUT_MS, |world| world.revision() == Some(1)).expect("a revision");
    settings.iter().for_each(|(name, text)| set(&mut world, name, text));
    let mut world = connect(world);
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(10_000));
    // The owner scans the flows and replicates its list within this time.
    world.run_for_ms(holdfast_member::limits::FIRST_FLOW_SCAN_MS);
    world
}

pub(super) fn set(world: &mut World, name: &str, text: &str) {
    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let next = world.revision().map(|revision| revision + 1);
    let change = RequestedSettings::Some(vec![(name.to_owned(), Some(text.as_bytes().into()))]);
    let note = String::new();
    let request = SettingsRequest::new(change, note);
    let reply = ask(world, owner(world), OperatorRequest::ChangeSettings(Box::new(request)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_until(TIMEOUT_MS, |world| world.revision() == next).expect("the next revision");
    world.run_for_ms(10);
}

fn flows(world: &mut World) -> Flows {
    let request = OperatorRequest::Api(RequestKind::FlowList(FlowListRequest::default()));
    let OperatorReply::Response(ResponseKind::FlowList(list)) = ask(world, owner(world), request)
    else {
        panic!("no list")
    };
    list.flows.into_iter().map(|it| (it.source, format!("{}/{}", it.service, it.target))).collect()
}

fn backends<'a>(flows: impl IntoIterator<Item = &'a String>) -> String {
    let names: BTreeSet<&str> = flows.into_iter().map(String::as_str).collect();
    Vec::from_iter(names).join(" ")
}

/// Makes the simulated client replace its flows with new ones, and returns the backends that the
/// new flows reach.
fn open_flows(world: &mut World) -> String {
    world.run_for_ms(10);
    let known = flows(world);
    world.peers_mut()[0].new_flows();
    world.run_for_ms(ALL_PORTS_MS);
    let all = flows(world);
    backends(all.iter().filter(|(source, _)| !known.contains_key(*source)).map(|(_, it)| it))
}

pub(super) fn set_check(world: &mut World, service: &str, target: u64, serves: bool) {
    let backend = Backend::id_of(service_id(service), TargetId(target));
    for member in [1, 2, 3].map(MemberId) {
        world.target_event(member, backend, TargetEvent::Checked { serves });
    }
}

pub(super) fn take_over(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    takeover_ms(world, first);
    world.run_for_ms(ALL_PORTS_MS);
}

#[test]
fn service_with_port_translation_balances_by_weight_before_and_after_a_failover() {
    let mut world = serving(Setup::default(), &[("service.echo", "7>8 t1 t2*5")]);
    let before = flows(&mut world);
    assert_eq!(backends(before.values()), "echo/t1 echo/t2");
    assert!(before.values().filter(|it| *it == "echo/t2").count() > 44, "{before:?}");
    take_over(&mut world);
    assert_eq!(flows(&mut world), before);
    assert_eq!(world.targets()[2].received(), 0);
    assert_invariants(&mut world);
}

#[test]
fn udp_flows_keep_their_backends_when_a_new_service_claims_their_port_and_after_failover() {
    let mut world = serving(Setup::default(), &[]);
    let before = flows(&mut world);
    set(&mut world, "service.echo", "7 t1 t2");
    world.run_for_ms(ALL_PORTS_MS);
    let joined = flows(&mut world);
    assert_eq!(backends(joined.values()), "echo/t1 echo/t2");
    for (source, backend) in before.iter().filter(|(_, it)| *it != "default/t3") {
        assert_eq!(joined[source], backend.replace("default", "echo"));
    }
    take_over(&mut world);
    assert_eq!(flows(&mut world), joined);
    assert_eq!(open_flows(&mut world), "echo/t1 echo/t2");
    assert_invariants(&mut world);
}

#[test]
fn backend_removed_from_the_catch_all_service_right_after_switchover_gets_no_new_flows_of_it() {
    let mut world = serving(Setup::default(), &[]);
    let first = owner(&world);
    world.ask(first, OperatorRequest::handover(None));
    takeover_ms(&mut world, first);
    set(&mut world, "service.other", "9 t1 t2");
    assert_eq!(open_flows(&mut world), "default/t3");
}

#[test]
fn failover_soon_after_a_service_changed_moves_only_the_flows_of_a_removed_target() {
    let mut world = serving(Setup::default(), &[("service.echo", "7 t1 t2")]);
    let before = flows(&mut world);
    set(&mut world, "service.echo", "7 t3*9 t1");
    world.run_for_ms(100);
    take_over(&mut world);
    let after = flows(&mut world);
    assert_eq!(backends(after.values()), "echo/t1 echo/t3");
    assert!(before.iter().all(|(source, it)| it == "echo/t2" || after[source] == *it), "{after:?}");
}

#[test]
fn backup_target_gets_new_flows_only_while_no_regular_target_passes_the_services_check() {
    let settings = [("service.echo", "7 t1 t2 t3?"), ("service.other", "9 t1 t2")];
    let mut world = serving(Setup::default(), &settings);
    set_check(&mut world, "other", 1, false);
    assert_eq!(open_flows(&mut world), "echo/t1 echo/t2", "another service's check does not count");
    set_check(&mut world, "echo", 1, false);
    assert_eq!(open_flows(&mut world), "echo/t2");
    set_check(&mut world, "echo", 2, false);
    assert_eq!(open_flows(&mut world), "echo/t3");
    let logged = "target t2 fails the health check of service echo";
    assert_eq!(count(&world, |event| event.to_string() == logged), 3);

    set_check(&mut world, "echo", 1, true);
    world.run_for_ms(100);
    take_over(&mut world);
    assert_eq!(backends(flows(&mut world).values()), "echo/t3", "the backup keeps its flows");
    world.run_for_ms(holdfast_member::limits::TARGETS_TRUSTED_MS);
    assert_eq!(open_flows(&mut world), "echo/t1");
}

#[test]
fn new_active_node_without_a_health_check_result_keeps_the_previous_nodes_backend_choice() {
    let mut world = serving(Setup::default(), &[("service.echo", "7 t1 t2")]);
    let (first, backend) = (owner(&world), Backend::id_of(service_id("echo"), TargetId(2)));
    world.target_event(first, backend, TargetEvent::Checked { serves: true });
    set_check(&mut world, "echo", 1, true);
    set(&mut world, "service.echo", "7 t1 t2 t3");
    assert_eq!(open_flows(&mut world), "echo/t1 echo/t2");
    take_over(&mut world);
    world.run_for_ms(holdfast_member::limits::TARGETS_TRUSTED_MS);
    assert_eq!(open_flows(&mut world), "echo/t1 echo/t2");
}

#[test]
fn drain_deadline_of_a_target_applies_in_its_services() {
    let mut world = serving(Setup::default(), &[("service.echo", "7 t1 t2")]);
    let (before, first) = (flows(&mut world), owner(&world));
    let reply = ask(&mut world, first, OperatorRequest::target_drain("t2", 3));
    assert!(matches!(reply, OperatorReply::Done(_)));
    world.run_for_ms(ALL_PORTS_MS);
    assert_eq!(flows(&mut world), before);
    world.run_for_ms(3_000 + ALL_PORTS_MS);
    assert_eq!(backends(flows(&mut world).values()), "echo/t1");
}

#[test]
fn fail_open_service_uses_its_regular_backends_not_the_backup_when_all_health_checks_fail() {
    let settings = [("service.echo", "7 t1 t2 t3?"), ("tunnel.fail_open", "on")];
    let mut world = serving(Setup::default(), &settings);
    (1..=3).for_each(|target| set_check(&mut world, "echo", target, false));
    assert_eq!(open_flows(&mut world), "echo/t1 echo/t2");
    set_check(&mut world, "echo", 3, true);
    assert_eq!(open_flows(&mut world), "echo/t3");
}

#[test]
fn service_addresses_change_without_a_restart() {
    let mut world = serving(Setup { phones: true, ..Setup::default() }, &[]);
    let address = Ipv4Addr::new(203, 0, 113, 8);
    world.peers_mut()[0].set_destination(address);
    set(&mut world, "addresses.service", "none");
    assert_eq!(open_flows(&mut world), "");
    set(&mut world, "addresses.service", &address.to_string());
    assert_eq!(open_flows(&mut world), "default/t1 default/t2 default/t3");
    set(&mut world, "addresses.service", "none");
    set(&mut world, "service.echo", &format!("7 t2 {address}"));
    assert_eq!(open_flows(&mut world), "echo/t2");
    take_over(&mut world);
    assert_eq!(backends(flows(&mut world).values()), "echo/t2");
}

#[test]
fn explain_command_names_the_service_that_a_packet_matches_or_reports_that_none_does() {
    let mut world = serving(Setup::default(), &[("service.echo", "7 t1 t2 t3")]);
    let (source, backend) = flows(&mut world).pop_first().unwrap();
    let source: SocketAddr = source.parse().unwrap();
    let mut explain = |port| {
        let request = ExplainRequest {
            protocol: 17,
            source: source.ip().to_string(),
            source_port: Some(source.port().into()),
            destination: "198.51.100.100".to_owned(),
            destination_port: Some(port),
            length: 0,
        };
        let first = owner(&world);
        match ask(&mut world, first, OperatorRequest::Api(RequestKind::Explain(request))) {
            OperatorReply::Response(ResponseKind::Explain(explanation)) => explanation,
            other => panic!("{other:?}"),
        }
    };
    let (served, unmatched) = (explain(7), explain(8));
    assert_eq!((format!("{}/{}", served.service, served.target), served.row), (backend, None));
    assert_eq!(unmatched.service, "");
    assert_eq!(unmatched.to_target.unwrap().drop_reason, "no_service");
}

#[test]
fn service_that_fails_closed_follows_only_the_new_owners_own_checks_after_a_failover() {
    for (results, expected) in [(&[][..], ""), (&[false, true], "echo/t2")] {
        let mut world = serving(Setup::default(), &[("service.echo", "7 t1 t2")]);
        set(&mut world, "service.echo", "7 t1 t2 fail-closed");
        let first = owner(&world);
        let backend = |target| Backend::id_of(service_id("echo"), TargetId(target));
        world.target_event(first, backend(1), TargetEvent::Checked { serves: true });
        assert_eq!(open_flows(&mut world), "echo/t1");

        world.kill(first);
        run_until_replaced(&mut world, first);
        let second = owner(&world);
        for (target, &serves) in (1..).zip(results) {
            world.target_event(second, backend(target), TargetEvent::Checked { serves });
        }
        assert_eq!(open_flows(&mut world), expected);
    }
}

/// Returns the three requests that drain a target: in the service echo, in all services, and with a
/// deadline.
fn drains(name: &str, accept: &[&str]) -> [RequestKind; 3] {
    let (name, accept) =
        (name.to_owned(), Vec::from_iter(accept.iter().map(|it| (*it).to_owned())));
    let in_service = ServiceDrain {
        service: "echo".to_owned(),
        target: name.clone(),
        draining: true,
        deadline_s: None,
        accept: accept.clone(),
    };
    [
        RequestKind::ServiceDrain(in_service),
        RequestKind::TargetSet(TargetSet {
            name: name.clone(),
            draining: true,
            accept: accept.clone(),
        }),
        RequestKind::TargetDrain(TargetDrain { name, deadline_s: 600, accept }),
    ]
}

/// Returns a service on t1 and t2, of which t2 may fail its health check.
fn echo_on_two(is_t2_healthy: bool) -> World {
    let mut world = serving(unhurried(), &[("service.echo", "7 t1 t2")]);
    set_check(&mut world, "echo", 1, true);
    set_check(&mut world, "echo", 2, is_t2_healthy);
    world.run_for_ms(100);
    world
}

fn needs_consent(response: &ResponseKind) -> bool {
    let ResponseKind::Failure(failure) = response else { return false };
    assert_eq!(failure.known_code(), Some(FailureCode::ConsentNeeded), "{failure:?}");
    assert_eq!(failure.plan.as_ref().unwrap().hazard_codes(), "service_emptied");
    true
}

#[test]
fn draining_the_last_healthy_target_needs_consent_in_every_form_and_on_every_member() {
    for (plain, accepted) in drains("t1", &[]).into_iter().zip(drains("t1", &["service_emptied"])) {
        let mut world = echo_on_two(false);
        for member in [1, 2, 3].map(MemberId) {
            assert!(needs_consent(&call(&mut world, member, plain.clone())), "{plain:?}");
        }
        assert_eq!(open_flows(&mut world), "echo/t1");

        let member = standby(&world);
        assert!(matches!(call(&mut world, member, accepted), ResponseKind::Done(_)));
        assert!(!open_flows(&mut world).contains("t1"));
        assert_eq!(agreed_verdict(&mut world).0, Health::Degraded);
    }
}

#[test]
fn only_one_of_two_simultaneous_drains_of_the_last_targets_succeeds() {
    for (one, other) in drains("t1", &[]).into_iter().zip(drains("t2", &[])) {
        let mut world = echo_on_two(true);
        let member = owner(&world);
        let first = world.ask(member, OperatorRequest::Api(one));
        assert!(needs_consent(&call(&mut world, member, other)));
        assert_eq!(open_flows(&mut world), "echo/t2");
        assert!(matches!(world.answer(member, first), Some(OperatorReply::Done(_))));
    }
}

#[test]
fn undrain_says_whether_the_target_is_healthy() {
    for (is_healthy, text, serving) in [
        (true, "is healthy, and accepts new flows", "echo/t1 echo/t2"),
        (false, "is undrained, but is not healthy", "echo/t1"),
    ] {
        let mut world = echo_on_two(is_healthy);
        let member = standby(&world);
        for drain in drains("t2", &[]) {
            let undrain = match drain.clone() {
                RequestKind::ServiceDrain(it) => {
                    RequestKind::ServiceDrain(ServiceDrain { draining: false, ..it })
                }
                _ => {
                    RequestKind::TargetSet(TargetSet { name: "t2".into(), ..TargetSet::default() })
                }
            };
            assert!(matches!(call(&mut world, member, drain), ResponseKind::Done(_)));
            let response = call(&mut world, member, undrain);
            assert!(
                matches!(&response, ResponseKind::Done(it) if it.text.contains(text)),
                "{response:?}"
            );
            assert_eq!(open_flows(&mut world), serving);
        }
    }
}
