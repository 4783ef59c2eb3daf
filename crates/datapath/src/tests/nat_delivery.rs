//! Tests of NAT delivery, in which a target sees its own address and a NAT address.

use super::bench::*;
use super::services::{configure, service};
use super::source_nat::*;
use crate::{
    DropReason, MappedPort, ServiceDefinition, TargetDelivery, Trial, TrialPermit, WorkerCommand,
    WorkerEvent,
};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_RST, FLAG_SYN};
use std::net::Ipv4Addr;
use std::sync::Arc;

const SERVICE: End = (COMMON, 80);

fn deliver_by_nat(bench: &mut Bench) {
    for target in bench.tables.targets.by_id.values_mut() {
        target.delivery = TargetDelivery::Nat { next_hop: ROUTER };
    }
    bench.publish();
}

pub(super) fn with_one_target() -> (Bench, End) {
    let mut bench = Bench::with_source_nat();
    bench.tables.targets = targets(&[1]);
    deliver_by_nat(&mut bench);
    (bench, (target_address(1), SERVICE.1))
}

#[test]
fn nat_delivery_translates_both_ends_and_accepts_only_the_target_also_after_a_failover() {
    let ((mut owner, target), (mut bench, _)) = (with_one_target(), with_one_target());
    for (request, reply) in PROTOCOLS {
        let seen = owner.map(request(ALICE, SERVICE));
        replicate(&owner.tables.nat, &bench.tables.nat);
        for _ in 0..2 {
            assert_eq!(bench.download(&[reply(target, seen)]), only(&reply(SERVICE, ALICE)));
            assert_eq!(bench.upload(&[request(ALICE, SERVICE)]), only(&request(seen, target)));
        }
        assert_eq!(
            bench.download(&[error(ROUTER, &request(seen, target))]),
            only(&error(COMMON, &request(ALICE, SERVICE)))
        );
        assert_eq!(
            bench.upload(&[error(CLIENT, &reply(SERVICE, ALICE))]),
            only(&error(INSIDE, &reply(target, seen)))
        );
        assert!(bench.download(&[reply((ROUTER, 80), seen)]).is_empty());
    }
    assert_eq!(bench.drops(), [(DropReason::NatNoMapping, 3)].into());
}

#[test]
fn nat_delivery_tells_services_apart_and_follows_a_flow_to_another_target() {
    let (mut bench, target) = with_one_target();
    let other = (Ipv4Addr::new(198, 51, 100, 101), 80);
    bench.tables.more_services = [other.0.into()].into();
    bench.publish();
    let all = [SERVICE, other, target].map(|to| (to, bench.map(udp(ALICE, to))));
    for (to, seen) in all {
        assert_eq!(bench.download(&[udp(target, seen)]), only(&udp(to, ALICE)));
    }
    bench.tables.targets = targets(&[2]);
    deliver_by_nat(&mut bench);
    let (seen, next) = (all[0].1, (target_address(2), 80));
    let sent = bench.upload(&permutations(&cut(&long_udp(ALICE, SERVICE, 2_000), 900))[1]);
    assert_fragments(&sent, &long_udp(seen, next, 2_000));
    assert!(bench.download(&[udp(target, seen)]).is_empty());
    assert_fragments(
        &bench.download(&[long_udp(next, seen, 1_500)]),
        &long_udp(SERVICE, ALICE, 1_500),
    );
}

#[test]
fn nat_delivery_uses_the_target_port_and_notices_the_end_of_a_flow() {
    let (mut bench, target) = (Bench::with_source_nat(), (target_address(1), 8_080));
    let definition = ServiceDefinition { target_port: Some(target.1), ..service(80, &[1]) };
    configure(&mut bench, vec![definition], &[1]);
    deliver_by_nat(&mut bench);
    let seen = bench.map(tcp(ALICE, SERVICE, FLAG_SYN));
    assert_eq!(bench.upload(&[tcp(ALICE, SERVICE, FLAG_ACK)]), only(&tcp(seen, target, FLAG_ACK)));
    for (flags, is_open) in [(FLAG_ACK, true), (FLAG_RST, false)] {
        assert_eq!(bench.download(&[tcp(target, seen, flags)]), only(&tcp(SERVICE, ALICE, flags)));
        bench.command(WorkerCommand::ListFlows {
            request_id: 1,
            from: 0,
            flows: Vec::with_capacity(8),
        });
        bench.poll();
        let Some(WorkerEvent::Flows { flows, .. }) = bench.events().pop() else {
            panic!("no list")
        };
        assert_eq!(flows.iter().any(|flow| flow.is_open), is_open);
    }
}

#[test]
fn nat_delivery_uses_the_mapped_port_for_every_packet() {
    let (mut bench, (address, _)) = with_one_target();
    let (target, mapped) =
        ((address, 8_080), MappedPort { service: None, port: 80, served: 8_080 });
    bench.tables.mapped_ports = [mapped].into();
    bench.publish();
    for &(request, reply) in &PROTOCOLS[..2] {
        let seen = bench.map(request(ALICE, SERVICE));
        for _ in 0..2 {
            assert_eq!(bench.upload(&[request(ALICE, SERVICE)]), only(&request(seen, target)));
            assert_eq!(bench.download(&[reply(target, seen)]), only(&reply(SERVICE, ALICE)));
        }
    }
}

#[test]
fn nat_delivery_resolves_the_router_to_a_target() {
    let (mut bench, _) = with_one_target();
    bench.tables.targets.by_id.values_mut().for_each(|target| target.mac = None);
    bench.publish();
    assert!(bench.upload(&[udp(ALICE, SERVICE)]).is_empty());
    assert!(
        matches!(bench.other_events()[..], [WorkerEvent::Resolve { address, .. }] if address == ROUTER)
    );
}

#[test]
fn services_with_one_target_port_get_their_own_replies_from_one_client_port_across_a_failover() {
    let target = (target_address(1), 5_432);
    let ports = [5_000, 5_001, target.1];
    let [mut owner, mut standby] = [(); 2].map(|()| {
        let mut bench = Bench::with_source_nat();
        let definitions = ports.map(|port| ServiceDefinition {
            target_port: (port != target.1).then_some(target.1),
            ..service(port, &[1])
        });
        configure(&mut bench, definitions.into(), &[]);
        deliver_by_nat(&mut bench);
        bench
    });

    let flows = ports.map(|it| ((COMMON, it), owner.map(tcp(ALICE, (COMMON, it), FLAG_SYN))));
    replicate(&owner.tables.nat, &standby.tables.nat);

    let data = |from, to| tcp(from, to, FLAG_ACK);
    for bench in [&mut owner, &mut standby] {
        for (service, seen) in flows.repeat(2) {
            assert_eq!(bench.download(&[data(target, seen)]), only(&data(service, ALICE)));
            assert_eq!(bench.upload(&[data(ALICE, service)]), only(&data(seen, target)));
            assert_eq!(
                bench.download(&[error(ROUTER, &data(seen, target))]),
                only(&error(COMMON, &data(ALICE, service)))
            );
        }
    }
}

#[test]
fn handshake_with_nat_delivery_is_sampled_under_the_services_port() {
    let (mut bench, target) = (Bench::with_source_nat(), (target_address(1), 8_080));
    let definition = ServiceDefinition { target_port: Some(target.1), ..service(80, &[1]) };
    configure(&mut bench, vec![definition], &[1]);
    deliver_by_nat(&mut bench);
    let seen = bench.map(tcp(ALICE, SERVICE, FLAG_SYN));
    bench.download(&[tcp(target, seen, FLAG_SYN | FLAG_ACK)]);
    assert_eq!(bench.handshakes(), [(80, 1, Some(crate::HandshakeAnswer::Accepted))]);
}

#[test]
fn repeated_syn_stays_with_its_open_target_after_a_failover_despite_hashing_and_trials() {
    // One of the two targets is not the one that hashing chooses.
    for (first, other_is_on_trial) in [(1, false), (2, false), (1, true), (2, true)] {
        let open: &[u64] = if other_is_on_trial { &[first] } else { &[1, 2] };
        let [mut owner, mut successor] = [&[first], open].map(|open| {
            let mut bench = Bench::with_source_nat();
            configure(&mut bench, vec![service(80, &[1, 2])], &[]);
            let services = Arc::make_mut(&mut bench.tables.services.backends);
            for (state, target) in Arc::make_mut(&mut services[0]).iter_mut().zip([1, 2]) {
                state.weight = u32::from(open.contains(&target));
            }
            deliver_by_nat(&mut bench);
            bench
        });

        let permit = TrialPermit::default();
        permit.renew();
        let services = Arc::make_mut(&mut successor.tables.services.backends);
        for state in Arc::make_mut(&mut services[0]).iter_mut().filter(|it| it.weight == 0) {
            state.trial = Some(Trial { weight: 1, permit: permit.clone() });
        }
        successor.publish();

        let (seen, target) =
            (owner.map(tcp(ALICE, SERVICE, FLAG_SYN)), (target_address(first), 80));
        replicate(&owner.tables.nat, &successor.tables.nat);
        for flags in [FLAG_SYN, FLAG_ACK] {
            let sent = successor.upload(&[tcp(ALICE, SERVICE, flags)]);
            assert_eq!(sent, only(&tcp(seen, target, flags)));
        }
        assert!(permit.is_unused());
    }
}
