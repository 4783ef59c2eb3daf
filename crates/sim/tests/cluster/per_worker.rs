//! Peers with several Child SAs for the same traffic, each on its own worker (RFC 9611).

use super::*;
use holdfast_api::{ExplainRequest, FlowListRequest, RequestKind, ResponseKind};
use holdfast_datapath::Metric;
use holdfast_member::{OperatorReply, OperatorRequest};
use std::net::SocketAddr;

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

/// Asserts that only the active node's first worker encrypts packets. All simulated frames arrive
/// at that worker, which has its own SA and so must not pass any to another worker.
fn assert_first_alone_seals(world: &mut World) {
    let member = owner(world);
    let before = sealed(world, member);
    world.run_for_ms(200);
    let after = sealed(world, member);
    assert!(after[0] > before[0] + 50 && after[1] == before[1], "{before:?} {after:?}");
}

#[test]
fn with_per_worker_sas_a_worker_encrypts_with_its_own_sa_before_and_after_failover() {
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

/// Checks that `holdfast explain` asks the worker that tracks the flow. The policy lookup finds one
/// of several SAs, but the peer may use another SA.
#[test]
fn packet_path_explain_command_is_answered_by_the_worker_that_tracks_the_flow() {
    for seed in seeds(4) {
        let mut world = with_two_pairs(seed);
        let member = owner(&world);
        let reply = ask(
            &mut world,
            member,
            OperatorRequest::Api(RequestKind::FlowList(FlowListRequest::default())),
        );
        let OperatorReply::Response(ResponseKind::FlowList(list)) = reply else {
            panic!("{reply:?}")
        };
        assert!(!list.flows.is_empty());
        for listed in list.flows {
            let [source, destination] =
                [listed.source, listed.destination].map(|end| end.parse::<SocketAddr>().unwrap());
            let protocols = [("icmp", 1), ("tcp", 6), ("udp", 17)];
            let request = RequestKind::Explain(ExplainRequest {
                protocol: protocols.iter().find(|(name, _)| *name == listed.protocol).unwrap().1,
                source: source.ip().to_string(),
                source_port: Some(source.port().into()),
                destination: destination.ip().to_string(),
                destination_port: Some(destination.port().into()),
                length: 0,
            });
            let reply = ask(&mut world, member, OperatorRequest::Api(request));
            let OperatorReply::Response(ResponseKind::Explain(reported)) = reply else {
                panic!("{reply:?}")
            };
            assert!(reported.known, "seed {seed}: {reported:?}");
            // With two workers, the lowest bit of an inbound SPI selects the worker.
            assert_eq!(reported.child_sa.map(|sa| sa.inbound_spi & 1), Some(reported.worker));
        }
    }
}
