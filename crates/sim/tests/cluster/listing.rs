//! Pagination of flow lists.

use super::*;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind};
use std::collections::BTreeSet;

/// Returns every flow that the owner's paginated flow list has from the position `from` onward.
fn connections(world: &mut World, from: FlowListRequest) -> Vec<(u32, [String; 3])> {
    let first = owner(world);
    let (mut listed, mut next) = (Vec::new(), Some(from));
    while let Some(query) = next {
        let reply = ask(world, first, OperatorRequest::Api(RequestKind::FlowList(query)));
        let OperatorReply::Response(ResponseKind::FlowList(page)) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!((page.silent_workers.len(), page.truncated), (0, page.next.is_some()));
        listed.extend(
            page.flows
                .into_iter()
                .map(|flow| (flow.worker, [flow.protocol, flow.source, flow.destination])),
        );
        next = page.next;
    }
    listed
}

#[test]
fn flow_list_with_a_limit_still_reports_the_total() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let (first, all) = (owner(&world), connections(&mut world, FlowListRequest::default()).len());
    for listed in [0, 3] {
        let query = FlowListRequest { limit: 5, listed, ..FlowListRequest::default() };
        let reply = ask(&mut world, first, OperatorRequest::Api(RequestKind::FlowList(query)));
        let OperatorReply::Response(ResponseKind::FlowList(page)) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!((page.flows.len(), page.truncated, page.next), (5, true, None));
        assert_eq!(page.flows_total, Some(all as u64 + listed), "with those of earlier pages");
    }
}

#[test]
fn flow_list_shows_each_flow_once_and_can_start_at_any_worker() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let all = connections(&mut world, FlowListRequest::default());
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "each once");
    let of_second: Vec<_> = all.iter().filter(|(worker, _)| *worker == 1).cloned().collect();
    assert!(!of_second.is_empty() && of_second.len() < all.len(), "{all:?}");
    let from_second = FlowListRequest { worker: 1, ..FlowListRequest::default() };
    assert_eq!(connections(&mut world, from_second), of_second);
    assert_invariants(&mut world);
}
