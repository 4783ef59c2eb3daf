//! Tests of the resets for a failed backend, and of the probes of idle connections.

use super::bench::*;
use super::ipv6 as v6;
use super::services::{configure, service};
use super::source_nat::{ROUTER, block, replicate};
use crate::{FlowInfo, Keeps, Placement, ServiceDefinition, TargetDelivery, WorkerCommand};
use holdfast_packet::ipv4::PROTOCOL_TCP;
use holdfast_packet::tcp::{self, EmptySegment, FLAG_ACK as ACK, FLAG_RST as RST, FLAG_SYN as SYN};
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, MacAddr, Nanos, Side, ipv4, ipv6};
use std::sync::Arc;

/// The backend of the service on port 80 that gets the flows until it fails.
const BACKEND: u64 = 80_001;
/// The next sequence numbers of the client and the target.
const CLIENTS: u32 = 1_000;
const TARGETS: u32 = 77_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Clear,
    Ipv6,
    Nat,
}

const KINDS: [Kind; 3] = [Kind::Clear, Kind::Ipv6, Kind::Nat];

fn flow(kind: Kind, dst_port: u16) -> Flow {
    let (protocol, src_port) = (PROTOCOL_TCP, 4_000);
    if kind == Kind::Ipv6 {
        return Flow::V6(FlowKeyV6 {
            src: v6::CLIENT,
            dst: v6::OWN.service,
            protocol,
            src_port,
            dst_port,
        });
    }
    Flow::V4(FlowKey { src: CLIENT, dst: COMMON, protocol, src_port, dst_port })
}

pub(super) fn set_backends(bench: &mut Bench, states: [(u32, Keeps); 2]) {
    let backends = Arc::make_mut(&mut Arc::make_mut(&mut bench.tables.services.backends)[0]);
    for (backend, state) in backends.iter_mut().zip(states) {
        (backend.weight, backend.keeps) = state;
    }
    bench.publish();
}

/// Returns a worker whose services on the ports 80 and 81 both send their flows to target 1.
fn serving(kind: Kind) -> Bench {
    let mut bench = match kind {
        Kind::Clear => Bench::new(),
        Kind::Ipv6 => v6::bench(),
        Kind::Nat => Bench::with_source_nat(),
    };
    for target in bench.tables.targets.by_id.values_mut().filter(|_| kind == Kind::Nat) {
        target.delivery = TargetDelivery::Nat { next_hop: ROUTER };
    }

    let addresses = vec![flow(kind, 80).addresses().1];
    let other = ServiceDefinition { addresses: addresses.clone(), ..service(81, &[1]) };
    let failing = ServiceDefinition { addresses, target_port: Some(8_080), ..service(80, &[1, 2]) };
    configure(&mut bench, vec![failing, other], &[3]);
    set_backends(&mut bench, [(1, Keeps::All), (0, Keeps::All)]);
    bench
}

pub(super) fn bytes(segment: EmptySegment) -> Vec<u8> {
    let mut packet = vec![0; segment.buffer_len()];
    segment.emit(&mut packet).unwrap();
    packet
}

pub(super) fn parse(packet: &[u8]) -> EmptySegment {
    let (flow, header_len) = match FlowKey::parse(packet) {
        Some(key) => (Flow::V4(key), ipv4::HEADER_LEN),
        None => (Flow::V6(FlowKeyV6::parse(packet).unwrap()), ipv6::HEADER_LEN),
    };
    let header = tcp::View::parse(&packet[header_len..]).unwrap();
    let (sequence, acknowledgement) = (header.sequence(), header.acknowledgement());
    EmptySegment { flow, sequence, acknowledgement, flags: header.flags() }
}

/// The segments that a worker has sent.
#[derive(Debug, Default, PartialEq, Eq)]
struct Sent {
    to_client: Vec<EmptySegment>,
    to_targets: Vec<(MacAddr, EmptySegment)>,
}

fn sent(bench: &mut Bench, inside: &[Vec<u8>]) -> Sent {
    let outside = bench.sent(Side::Outside);
    Sent {
        to_client: outside.iter().map(|it| parse(&bench.peer.open(it).unwrap())).collect(),
        to_targets: inside.iter().map(|it| (destination(it), parse(&it[14..]))).collect(),
    }
}

fn send(bench: &mut Bench, flow: Flow, flags: u8) -> Sent {
    let segment = EmptySegment { flow, sequence: CLIENTS, acknowledgement: TARGETS, flags };
    let sealed = bench.peer.seal(&bytes(segment));
    let inside = bench.inbound(&[sealed]);
    sent(bench, &inside)
}

fn probe(bench: &mut Bench, key: Flow, is_brief: bool) -> Sent {
    let info = FlowInfo {
        key,
        target: BACKEND,
        idle_ms: 0,
        is_brief,
        is_open: true,
        timeout_ms: 0,
        is_inherited: true,
        is_direct: false,
    };
    bench.command(WorkerCommand::ProbeFlows([info].into()));
    bench.poll();
    let inside = bench.sent(Side::Inside);
    sent(bench, &inside)
}

/// Opens a connection, and returns its flow as the target sees it.
fn open(bench: &mut Bench, flow: Flow) -> Flow {
    send(bench, flow, SYN);
    send(bench, flow, ACK).to_targets[0].1.flow
}

fn resets(flow: Flow, at_target: Option<Flow>) -> Sent {
    let reset = |flow, sequence| EmptySegment { flow, sequence, acknowledgement: 0, flags: RST };
    let both = |flow| [CLIENTS, CLIENTS + 1].map(|sequence| (target_mac(1), reset(flow, sequence)));
    Sent {
        to_client: vec![reset(flow.reversed(), TARGETS)],
        to_targets: at_target.into_iter().flat_map(both).collect(),
    }
}

#[test]
fn failed_backend_has_both_ends_reset_while_its_targets_other_service_goes_on() {
    for (kind, others_weight) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let (mut bench, own, other) = (serving(kind), flow(kind, 80), flow(kind, 81));
        let at_target = open(&mut bench, own);
        open(&mut bench, other);
        let before = send(&mut bench, other, ACK);
        set_backends(&mut bench, [(0, Keeps::Reset), (others_weight, Keeps::All)]);

        let challenge = probe(&mut bench, own, true).to_client[0];
        assert_eq!((challenge.flow, challenge.flags), (own.reversed(), SYN | ACK));
        for _ in 0..2 {
            assert_eq!(send(&mut bench, own, ACK), resets(own, Some(at_target)), "{kind:?}");
        }
        assert_eq!(send(&mut bench, other, ACK), before);

        let clients_reset = send(&mut bench, own, RST | ACK);
        assert_eq!(
            (clients_reset.to_client.len(), clients_reset.to_targets[0].0),
            (0, target_mac(1))
        );
        let next = send(&mut bench, own, SYN).to_targets.pop().map(|(mac, _)| mac);
        assert_eq!(next, (others_weight > 0).then(|| target_mac(2)));
    }
}

#[test]
fn keepalive_gives_a_failed_backend_a_reset_with_the_number_that_it_expects() {
    for kind in KINDS {
        let (mut bench, flow) = (serving(kind), flow(kind, 80));
        let at_target = open(&mut bench, flow);
        set_backends(&mut bench, [(0, Keeps::Reset), (1, Keeps::All)]);

        let keepalive =
            EmptySegment { flow, sequence: CLIENTS - 1, acknowledgement: TARGETS, flags: ACK };
        let sealed = bench.peer.seal(&bytes(keepalive));
        let inside = bench.inbound(&[sealed]);

        let reset =
            EmptySegment { flow: at_target, sequence: CLIENTS, acknowledgement: 0, flags: RST };
        let to_targets = sent(&mut bench, &inside).to_targets;
        assert!(to_targets.contains(&(target_mac(1), reset)), "{kind:?}: {to_targets:?}");
    }
}

#[test]
fn inherited_connection_of_a_failed_backend_is_reset() {
    for kind in KINDS {
        let (mut previous, mut bench, flow) = (serving(kind), serving(kind), flow(kind, 80));
        let at_target = open(&mut previous, flow);
        set_backends(&mut bench, [(0, Keeps::Reset), (0, Keeps::All)]);
        assert_eq!(send(&mut bench, flow, ACK), resets(flow, None), "the target is not known");

        if kind == Kind::Nat {
            replicate(&previous.tables.nat, &bench.tables.nat);
        } else {
            let placement = Placement::new(targets(&[3]).table, vec![(flow, BACKEND)]);
            bench.tables.targets.inherited = Some(Arc::new(placement));
        }
        set_backends(&mut bench, [(0, Keeps::Reset), (1, Keeps::All)]);
        assert_eq!(send(&mut bench, flow, ACK), resets(flow, Some(at_target)), "{kind:?}");
    }
}

#[test]
fn probe_goes_to_a_healthy_target_only_for_an_ending_connection_and_needs_the_lease() {
    for kind in KINDS {
        let (mut bench, flow) = (serving(kind), flow(kind, 80));
        let at_target = open(&mut bench, flow);

        let sent = probe(&mut bench, flow, false);
        assert!(sent.to_targets.is_empty(), "{kind:?}");
        assert_eq!((sent.to_client[0].flow, sent.to_client[0].flags), (flow.reversed(), SYN | ACK));
        let (_, answer) = send(&mut bench, flow, ACK).to_targets[0];
        assert_eq!((answer.flow, answer.sequence, answer.flags), (at_target, CLIENTS, ACK));

        // With NAT delivery, the mapping shows the end.
        send(&mut bench, flow, RST);
        let sent = probe(&mut bench, flow, kind != Kind::Nat);
        let (mac, segment) = sent.to_targets[0];
        assert_eq!((mac, segment.flow, segment.flags), (target_mac(1), at_target, ACK));
        assert!(sent.to_client.is_empty());

        bench.lease.set(Nanos::ZERO);
        assert_eq!(probe(&mut bench, flow, true), Sent::default());
    }
}

#[test]
fn inherited_mapping_counts_as_open_although_its_handshake_looks_unfinished() {
    let mut bench = serving(Kind::Nat);
    open(&mut bench, flow(Kind::Nat, 80));
    let nat = &bench.tables.nat;
    nat.expire(&mut crate::NatCursor::default(), Nanos::from_secs(10), usize::MAX);

    for (inherited_s, open) in [(10, 1), (9, 0)] {
        let flows = nat.delivered(block(0), Nanos::from_secs(60), Nanos::from_secs(inherited_s));
        assert_eq!(flows.count(), open);
    }
}
