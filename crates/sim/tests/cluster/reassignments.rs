//! Established flows and sessions whose service or connection changes under them.

use super::settings::{change, configured, edit};
use super::*;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind};
use holdfast_member::limits::FIRST_FLOW_SCAN_MS;
use holdfast_sim::world::SERVICE;
use std::collections::BTreeMap;

/// Sets or removes one setting, and gives the cluster time to act on the change.
fn set(world: &mut World, name: &str, text: Option<&str>) {
    world.run_until(TIMEOUT_MS, |world| world.revision().is_some()).expect("a stable revision");
    let reply = change(world, owner(world), edit(name, text));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(300);
}

/// Returns the target of each flow, by the flow's source.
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
fn flows_survive_failovers_after_their_address_is_left_to_a_named_service() {
    let mut world = configured(Setup { phones: true, ..Setup::default() });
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
