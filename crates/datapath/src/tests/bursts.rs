//! Tests with more packets than one poll can take. They use the production crypto engine, with
//! every algorithm and every CPU feature level.

use super::bench::*;
use crate::{DropReason, Metric, Worker, WorkerCommand, WorkerLimits, WorkerParts};
use holdfast_crypto::{AeadAlgorithm, Engine, Level};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, OutboundSa, SaKey, SequenceRange,
};
use holdfast_packet::{MemoryPort, Nanos, Side, frame};
use std::env;
use std::process::Command;
use std::sync::Arc;

/// A packet count that is not a multiple of the burst size or of any crypto kernel's batch size.
const PACKETS: u16 = 257;
/// The environment variable that selects the cipher implementation in a child test process.
const LEVEL: &str = "HOLDFAST_TEST_LEVEL";

fn parameters_of(algorithm: AeadAlgorithm, encapsulation: Encapsulation) -> ChildSaParameters {
    let bytes: Vec<u8> = (0_u8..).take(SaKey::keymat_len(algorithm)).collect();
    let key = SaKey::new(algorithm, &bytes).unwrap();
    let plain = parameters(0, encapsulation);
    // The replay window must still cover the first packet when the last packet arrives.
    ChildSaParameters {
        inbound_key: key.clone(),
        outbound_key: key,
        window_packets: 1_024,
        ..plain
    }
}

/// Returns a test worker that uses the production crypto engine, which processes whole bursts.
fn bench(parameters: &ChildSaParameters) -> Bench {
    let mut bench = Bench::with_sas(parameters);
    let (outside, inside) = (MemoryPort::new(OUTSIDE_MAC, MTU), MemoryPort::new(INSIDE_MAC, MTU));
    let limits = WorkerLimits { sas: 64, flows: 1_024, ..WorkerLimits::default() };
    let (parts, mut controls) =
        WorkerParts::single_worker(outside, inside, Box::new(Engine), limits);
    controls.lease.set(Nanos::from_secs(1_000));
    controls.publisher.publish(Arc::new(bench.tables.clone()));
    let order = |command| controls.commands.push(command).unwrap();
    order(WorkerCommand::InstallInbound(Box::new(InboundSa::new(parameters, 0, HORIZON))));
    let sa = Box::new(OutboundSa::new(parameters, SequenceRange::new(1, RANGE)));
    order(WorkerCommand::InstallOutbound { id: parameters.inbound_spi, sa });
    bench.worker = Worker::new(parts);
    bench.poll();
    bench
}

/// Queues `frames` on the test worker's port `from`, polls until all are received, and returns the
/// frames sent on its other port.
fn through(bench: &mut Bench, from: Side, frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
    for frame in frames {
        bench.receive(from, frame);
    }
    while bench.worker.port_mut(from).waiting() > 0 {
        bench.poll();
    }
    bench.sent(if from == Side::Outside { Side::Inside } else { Side::Outside })
}

/// Returns test payload number `n`. The lengths range from 0 to nearly the MTU and cover every
/// block alignment.
fn payload(n: u16) -> Vec<u8> {
    (0..n * 131 % 1_300).map(|at| (at ^ n) as u8).collect()
}

fn bursts_pass_both_ways(algorithm: AeadAlgorithm, encapsulation: Encapsulation) {
    let what = format!("{algorithm:?}, {encapsulation:?}, {}", Level::chosen());
    let parameters = parameters_of(algorithm, encapsulation);
    let mut bench = bench(&parameters);
    let requests: Vec<Vec<u8>> =
        (0..PACKETS).map(|n| frame::udp_packet(CLIENT, 9, COMMON, 80, &payload(n))).collect();
    let sealed: Vec<Vec<u8>> = requests.iter().map(|packet| bench.peer.seal(packet)).collect();
    let arrived = through(&mut bench, Side::Outside, &sealed);
    let arrived: Vec<Vec<u8>> = arrived.iter().map(|frame| packet_of(frame)).collect();
    assert!(
        arrived == requests.iter().map(|packet| with_ttl_decremented(packet)).collect::<Vec<_>>(),
        "{what}"
    );

    assert!(through(&mut bench, Side::Outside, &sealed).is_empty(), "{what}");
    assert_eq!(
        bench.drops().into_iter().collect::<Vec<_>>(),
        [(DropReason::Replayed, 257)],
        "{what}"
    );

    let replies: Vec<Vec<u8>> =
        (0..PACKETS).map(|n| frame::udp_packet(COMMON, 80, CLIENT, 9, &payload(n))).collect();
    let frames: Vec<Vec<u8>> = replies.iter().map(|packet| from_target(packet)).collect();
    let left = through(&mut bench, Side::Inside, &frames);
    let opened: Vec<Vec<u8>> = left.iter().map(|frame| bench.peer.open(frame).unwrap()).collect();
    assert!(
        opened == replies.iter().map(|packet| with_ttl_decremented(packet)).collect::<Vec<_>>(),
        "{what}"
    );
    assert_eq!((bench.metric(Metric::Opened), bench.metric(Metric::Sealed)), (257, 257), "{what}");
}

/// A process expands keys for only one cipher implementation, so each implementation runs in its
/// own child process.
#[test]
fn bursts_of_every_algorithm_pass_both_ways_with_every_cipher_implementation() {
    const TEST: &str =
        "tests::bursts::bursts_of_every_algorithm_pass_both_ways_with_every_cipher_implementation";
    if let Ok(level) = env::var(LEVEL) {
        level.parse::<Level>().unwrap().choose().unwrap();
        for algorithm in AeadAlgorithm::every() {
            bursts_pass_both_ways(algorithm, Encapsulation::Esp);
            bursts_pass_both_ways(algorithm, NAT);
        }
        return;
    }
    for level in Level::ALL.iter().filter(|level| level.is_available()) {
        let mut own = Command::new(env::current_exe().unwrap());
        let own = own.args(["--exact", TEST, "--nocapture"]).env(LEVEL, level.name());
        let output = own.output().unwrap();
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert!(output.status.success() && said[0].contains("1 passed"), "{level}: {said:?}");
    }
}
