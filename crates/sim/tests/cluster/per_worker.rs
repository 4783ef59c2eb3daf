//! Peers with several Child SAs for the same traffic, each on its own worker (RFC 9611).

use super::*;
use holdfast_datapath::Metric;
use holdfast_member::{FlowName, FlowQuery, OperatorReply, OperatorRequest};

/// Returns a simulation whose peer has one Child SA on each of two workers.
fn with_two_pairs(seed: u64) -> World {
    let setup = Setup { seed, workers: 2, per_worker: true, ..Setup::default() };
    let mut world = connected(setup);
    let now = world.now();
    world.peers_mut()[0].add_pair(now);
    world.run_for_ms(500);
    world
}

/// Returns the number of packets that each worker of `member` has encrypted.
fn sealed(world: &World, member: MemberId) -> Vec<u64> {
    let node = world.node(member).expect("a member that runs");
    node.counters().map(|counters| counters.metric(Metric::Sealed)).collect()
}

/// Asserts that only the first worker encrypts. All frames arrive at that worker, so it must not
/// hand any off.
fn assert_first_alone_seals(world: &mut World) {
    let member = owner(world);
    let before = sealed(world, member);
    world.run_for_ms(200);
    let after = sealed(world, member);
    assert!(after[0] > before[0] + 50 && after[1] == before[1], "{before:?} {after:?}");
}

#[test]
fn worker_encrypts_with_its_own_sa_before_and_after_failover() {
    for seed in seeds(4) {
        let mut world = with_two_pairs(seed);
        assert_first_alone_seals(&mut world);
        let first = owner(&world);
        world.kill(first);
        takeover_ms(&mut world, first);
        world.run_for_ms(500);
        assert_first_alone_seals(&mut world);
        assert_invariants(&mut world);
    }
}

/// The policy lookup finds one of several SAs, but the peer may use another SA.
#[test]
fn explain_is_answered_by_the_worker_that_tracks_the_flow() {
    for seed in seeds(4) {
        let mut world = with_two_pairs(seed);
        let member = owner(&world);
        let reply = ask(&mut world, member, OperatorRequest::FlowList(FlowQuery::ALL));
        let OperatorReply::FlowList(list) = reply else { panic!("{reply:?}") };
        assert!(!list.flows.is_empty());
        for listed in list.flows {
            let key = listed.flow.key;
            let ((src, dst), (src_port, dst_port)) = (key.addresses(), key.ports());
            let flow = FlowName {
                protocol: key.protocol(),
                source: (src, Some(src_port)),
                destination: Some((dst, Some(dst_port))),
            };
            let reply = ask(&mut world, member, OperatorRequest::Explain { flow, length: 0 });
            let OperatorReply::Explain(told) = reply else { panic!("{reply:?}") };
            assert!(told.explanation.known.is_some(), "seed {seed}: {told:?}");
            assert_eq!(told.explanation.sa.map(|sa| sa.worker), Some(told.worker));
        }
    }
}
