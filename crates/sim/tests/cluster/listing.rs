//! Pagination of flow lists.

use super::*;
use holdfast_member::FlowQuery;
use holdfast_packet::Flow;
use std::collections::BTreeSet;

/// Returns every flow from the position `from` onward, across all pages.
fn connections(world: &mut World, from: FlowQuery) -> Vec<(u32, Flow)> {
    let first = owner(world);
    let (mut listed, mut next) = (Vec::new(), Some(from));
    while let Some(query) = next {
        let reply = ask(world, first, OperatorRequest::FlowList(query));
        let OperatorReply::FlowList(page) = reply else { panic!("{reply:?}") };
        assert_eq!((page.silent_workers.len(), page.truncated), (0, page.next.is_some()));
        listed.extend(page.flows.iter().map(|flow| (flow.worker, flow.flow.key)));
        next = page.next;
    }
    listed
}

#[test]
fn flow_list_with_a_limit_still_reports_the_total() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let (first, all) = (owner(&world), connections(&mut world, FlowQuery::ALL).len());
    for listed in [0, 3] {
        let query = FlowQuery { limit: 5, listed, ..FlowQuery::ALL };
        let reply = ask(&mut world, first, OperatorRequest::FlowList(query));
        let OperatorReply::FlowList(page) = reply else { panic!("{reply:?}") };
        assert_eq!((page.flows.len(), page.truncated, page.next), (5, true, None));
        assert_eq!(page.total, Some(all + listed), "with those of earlier pages");
    }
}

#[test]
fn flow_list_shows_each_flow_once_and_can_start_at_any_worker() {
    let mut world = connected(Setup { workers: 2, peers: 6, ..Setup::default() });
    world.run_for_ms(500);
    let all = connections(&mut world, FlowQuery::ALL);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "each once");
    let of_second: Vec<_> = all.iter().copied().filter(|(worker, _)| *worker == 1).collect();
    assert!(!of_second.is_empty() && of_second.len() < all.len(), "{all:?}");
    let from_second = FlowQuery { worker: 1, ..FlowQuery::ALL };
    assert_eq!(connections(&mut world, from_second), of_second);
    assert_invariants(&mut world);
}
