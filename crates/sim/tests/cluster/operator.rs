//! Operator commands and status output.

use super::*;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind, Role, SaListRequest};

#[test]
fn handover_interrupts_traffic_for_at_most_20_ms() {
    let mut world = connected(Setup::default());
    world.run_for_ms(1_000);
    let before = owner(&world);
    let to = MemberId(if before == MemberId(3) { 1 } else { 3 });
    let start = world.now();
    let reply = ask(&mut world, before, OperatorRequest::handover(Some(to)));
    let OperatorReply::Done(done) = reply else { panic!("{reply:?}") };
    println!("{}", done.text);
    assert_eq!(owner(&world), to);
    world.run_for_ms(1_000);
    let silence = world.peers()[0].longest_silence_ms(start, world.now());
    println!("silent for {silence} ms");
    assert!(silence <= 20, "silent for {silence} ms");
    assert_invariants(&mut world);
}

#[test]
fn a_handover_back_and_forth_keeps_the_tunnel() {
    let mut world = connected(Setup::default());
    for _ in 0..6 {
        world.run_for_ms(300);
        let before = owner(&world);
        let reply = ask(&mut world, before, OperatorRequest::handover(None));
        assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
        assert_ne!(owner(&world), before);
    }
    world.run_for_ms(300);
    assert_invariants(&mut world);
}

#[test]
fn handover_to_a_dead_member_or_requested_on_a_standby_is_refused() {
    let mut world = connected(Setup::default());
    let before = owner(&world);
    let others: Vec<MemberId> =
        world.nodes().map(|(id, _)| id).filter(|id| *id != before).collect();
    world.kill(others[0]);
    world.run_for_ms(500);
    let reply = ask(&mut world, before, OperatorRequest::handover(Some(others[0])));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_eq!(refused.kind(), FailureKind::Degraded);
    assert_eq!(owner(&world), before);

    let reply = ask(&mut world, others[1], OperatorRequest::handover(None));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_refers_to(&refused, before);
    assert_invariants(&mut world);
}

#[test]
fn cluster_still_has_an_owner_after_a_failed_handover() {
    let mut world = connected(Setup::default());
    world.run_for_ms(200);
    let before = owner(&world);
    let to = MemberId(if before == MemberId(3) { 1 } else { 3 });
    // The successor can send but receives nothing, so it never starts an election.
    for id in 1..=3 {
        world.cut(MemberId(id), to);
    }
    let reply = ask(&mut world, before, OperatorRequest::handover(Some(to)));
    assert!(matches!(reply, OperatorReply::Refused(_)), "{reply:?}");
    let start = world.now();
    world.run_for_ms(500);
    assert!(world.peers()[0].first_answer_since(start).is_some());
    assert_invariants(&mut world);
}

#[test]
fn drained_target_gets_no_new_flows_after_failover() {
    let mut world = connected(Setup { targets: 2, ..Setup::default() });
    let first = owner(&world);
    let request = OperatorRequest::target_set("t1", true);
    let reply = ask(&mut world, first, request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.kill(first);
    takeover_ms(&mut world, first);
    world.run_for_ms(10);
    let before = world.targets()[0].received();
    world.run_for_ms(500);
    assert_eq!(world.targets()[0].received(), before, "flows moved with the owner's table");

    let second = owner(&world);
    let request = OperatorRequest::target_set("t9", true);
    let OperatorReply::Refused(refused) = ask(&mut world, second, request) else { panic!() };
    assert_eq!(refused.kind(), FailureKind::Usage);
    assert!(refused.next_action.contains("t1, t2"), "{}", refused.next_action);
    assert_invariants(&mut world);
}

#[test]
fn log_events_name_a_target_by_its_configured_name() {
    let mut world = connected(Setup::default());
    let first = owner(&world);
    ask(&mut world, first, OperatorRequest::target_set("t1", true));
    world.target_mut(1).unwrap().on = false;
    world.run_for_ms(3_000);
    for start in ["target t1 is up at ", "target t1 is draining", "target t2 is down"] {
        assert!(count(&world, |event| event.to_string().starts_with(start)) > 0, "{start}");
    }
}

#[test]
fn status_reports_the_owner_readiness_and_next_actions() {
    let mut world = connected(Setup::default());
    world.run_for_ms(500);
    let first = owner(&world);
    let OperatorReply::Status(status) = ask(&mut world, first, OperatorRequest::STATUS) else {
        panic!()
    };
    assert_eq!(status.facts.role(), Role::Owner);
    assert_eq!(status.problems, []);
    assert_eq!(status.cluster.owner.map(|owner| owner.member), Some(first));
    assert_eq!((status.facts.ike_sas, status.facts.child_sas.len()), (1, 1));
    assert!(status.facts.child_sas[0].takeover_ready, "{:?}", status.facts.child_sas[0]);

    let standby = world.nodes().map(|(id, _)| id).find(|id| *id != first).unwrap();
    let OperatorReply::Status(there) = ask(&mut world, standby, OperatorRequest::STATUS) else {
        panic!()
    };
    assert_eq!(there.facts.role(), Role::Standby);
    assert_eq!(there.facts.child_sas.len(), 1);
    assert!(there.targets.iter().all(|target| target.up), "a standby knows its neighbours");

    world.kill(standby);
    world.target_mut(1).unwrap().on = false;
    world.run_for_ms(3_000);
    let OperatorReply::Status(status) = ask(&mut world, first, OperatorRequest::STATUS) else {
        panic!()
    };
    assert_eq!(status.problems.len(), 3, "{:?}", status.problems);
    assert!(status.problems.iter().all(|problem| !problem.next_action.is_empty()));
    assert!(!status.facts.child_sas[0].takeover_ready, "two members would be one after a failure");
    assert_invariants(&mut world);
}

#[test]
fn operator_can_list_flows_and_sas() {
    let mut world = connected(Setup { workers: 2, ..Setup::default() });
    world.run_for_ms(200);
    let first = owner(&world);
    let OperatorReply::Response(ResponseKind::FlowList(list)) = ask(
        &mut world,
        first,
        OperatorRequest::Api(RequestKind::FlowList(FlowListRequest {
            limit: 10,
            ..FlowListRequest::default()
        })),
    ) else {
        panic!()
    };
    assert_eq!((list.flows.len(), list.truncated, list.silent_workers.len()), (10, true, 0));
    assert_eq!(list.next, None, "the limit ends the list");
    assert!(list.flows.iter().all(|flow| flow.target.starts_with('t')));
    let OperatorReply::Response(ResponseKind::SaList(list)) =
        ask(&mut world, first, OperatorRequest::Api(RequestKind::SaList(SaListRequest::default())))
    else {
        panic!()
    };
    assert_eq!((list.ike_sas.len(), list.child_sas.len()), (1, 1));
    assert_eq!(list.ike_sas[0].identity, "198.51.100.10");
    let traffic = list.child_sas[0].traffic.unwrap();
    assert!(traffic.packets_in > 100 && traffic.packets_out > 100, "{traffic:?}");
    assert_eq!((traffic.replayed, traffic.forged, traffic.refused), (0, 0, 0));
    assert_invariants(&mut world);
}
