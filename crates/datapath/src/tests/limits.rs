//! Tests of per-peer limits on bandwidth and on the share of a worker.

use super::bench::*;
use crate::{DropReason, Handoff, WorkerCommand};
use holdfast_ipsec::{Encapsulation, InboundSa, Limits, OutboundSa, SequenceRange};
use holdfast_packet::{BURST, Side, frame};
use std::net::Ipv4Addr;

/// The most frames that DPDK's ixgbe NIC driver returns in one burst.
const SHORT_BURST: usize = 32;

/// Returns a test worker whose SA pair has the given rate limits.
fn limited(limits: Limits) -> Bench {
    limit(Bench::new(), limits)
}

fn limit(mut bench: Bench, limits: Limits) -> Bench {
    let parameters = parameters(0, Encapsulation::Esp);
    let mut inbound = InboundSa::new(&parameters, 0, HORIZON);
    let mut outbound = OutboundSa::new(&parameters, SequenceRange::new(1, RANGE));
    inbound.limit(limits);
    outbound.limit(limits);
    bench.command(WorkerCommand::InstallInbound(Box::new(inbound)));
    let id = bench.spi();
    bench.command(WorkerCommand::InstallOutbound { id, sa: Box::new(outbound) });
    bench.poll();
    bench.events();
    bench
}

/// Gives the test worker a full burst of packets in each direction in one poll, and returns how
/// many from the peer and how many to the peer it forwards.
fn passed(bench: &mut Bench) -> [usize; 2] {
    for port in 0..BURST as u16 {
        let sealed = bench.peer.seal(&request(port));
        bench.receive(Side::Outside, &sealed);
        bench.receive(Side::Inside, &from_target(&reply(port)));
    }
    bench.poll();
    [bench.sent(Side::Inside).len(), bench.sent(Side::Outside).len()]
}

#[test]
fn sa_rate_limit_applies_in_both_directions() {
    let packet_bytes = request(1).len() as u64;
    let burst_bytes = 9 * packet_bytes;
    let mut bench = limited(Limits { bytes_per_s: burst_bytes, burst_bytes, share_percent: 0 });
    // Packets admitted before the first packet was charged are charged later.
    let [from_peer, to_peer] = passed(&mut bench);
    assert!(from_peer == BURST && (10..13).contains(&to_peer), "{from_peer}, {to_peer}");
    assert_eq!(passed(&mut bench), [0, 0]);
    assert!(bench.dropped(DropReason::OverLimit) > 100);
    bench.now = bench.now.plus_secs(60);
    assert!(passed(&mut bench).into_iter().all(|passed| passed > 9));
}

#[test]
fn traffic_limits_of_an_installed_sa_can_be_added_and_removed() {
    let mut bench = Bench::new();
    let half = Limits { share_percent: 50, ..Limits::default() };
    for (limits, expected) in [(half, BURST / 2), (Limits::default(), BURST)] {
        let limiters = [limits; 2].map(Limits::limiter);
        bench.command(WorkerCommand::Limit { id: bench.spi(), limiters });
        assert_eq!(passed(&mut bench), [expected; 2]);
    }
}

#[test]
fn limit_on_a_peers_share_of_a_worker_applies_only_while_the_worker_is_busy() {
    let mut bench = limited(Limits { share_percent: 50, ..Limits::default() });
    assert_eq!(passed(&mut bench), [BURST / 2; 2]);
    let sealed = bench.peer.seal(&request(1));
    assert_eq!(bench.inbound(&[sealed]).len(), 1);
}

#[test]
fn forged_packets_do_not_count_against_the_rate_limit() {
    let limits = Limits { bytes_per_s: 1_000, burst_bytes: 1_000, share_percent: 0 };
    let mut bench = limited(limits);
    for _ in 0..BURST {
        let mut forged = bench.peer.seal(&request(1));
        let last = forged.len() - 1;
        forged[last] ^= 1;
        bench.receive(Side::Outside, &forged);
    }
    bench.poll();
    assert_eq!(bench.dropped(DropReason::OverLimit), 0);
    let sealed = bench.peer.seal(&request(1));
    assert_eq!(bench.inbound(&[sealed]).len(), 1);
}

/// Returns how many packets of a rate-limited SA the test worker forwards in each of 20 polls,
/// while `offered` packets arrive on `side`.
fn passed_per_poll(bench: &mut Bench, side: Side, offered: usize) -> Vec<usize> {
    bench.worker.port_mut(side).limit_rx(SHORT_BURST);
    let poll = |_| match side {
        Side::Outside => {
            let sealed: Vec<_> = (0..offered).map(|_| bench.peer.seal(&request(1))).collect();
            bench.inbound(&sealed).len()
        }
        Side::Inside => bench.outbound(&vec![reply(1); offered]).len(),
    };
    (0..20).map(poll).collect()
}

#[test]
fn limit_on_a_peers_share_of_a_worker_applies_with_rx_bursts_of_32_frames() {
    for side in Side::ALL {
        let mut bench = limited(Limits { share_percent: 25, ..Limits::default() });
        assert_eq!(passed_per_poll(&mut bench, side, 16), [16; 20], "the worker keeps up");
        bench.poll();
        let passed = passed_per_poll(&mut bench, side, 40);
        assert_eq!(passed[..4], [SHORT_BURST; 4], "a short train of packets passes");
        assert_eq!(passed[10..], [SHORT_BURST / 4; 10]);
        while bench.poll().packets > 0 {}
        bench.sent(Side::Inside);
        bench.sent(Side::Outside);
        assert_eq!(passed_per_poll(&mut bench, side, 16), [16; 20], "the overload has ended");
    }
}

#[test]
fn limit_on_a_peers_share_of_a_worker_applies_to_bursts_split_among_workers() {
    let mut mesh = Handoff::mesh(2).into_iter().map(|handoff| Bench::bare(handoff, 4_096));
    let mut benches = [mesh.next().unwrap(), mesh.next().unwrap()];
    for (worker, bench) in (0..).zip(&mut benches) {
        let [own, other] = [worker, 1 - worker].map(|n| parameters(n, Encapsulation::Esp));
        bench.install(&own);
        bench.tables.spd.retain(|_| false);
        bench.add_policy(&own, worker);
        bench.add_policy(&other, 1 - worker);
        bench.peer = Peer::new(&own);
        Side::ALL.into_iter().for_each(|side| bench.worker.port_mut(side).limit_rx(SHORT_BURST));
    }
    let [first, second] = benches;
    let mut benches = [limit(first, Limits { share_percent: 25, ..Limits::default() }), second];
    let clients = [CLIENT, Ipv4Addr::new(10, 77, 1, 10)];
    for poll in 0..20 {
        // Half of each burst is for the other worker.
        for number in 0..2 * SHORT_BURST {
            let (sa, queue) = (number % 2, number / SHORT_BURST);
            let sealed = benches[sa].peer.seal(&frame::udp_packet(clients[sa], 5, COMMON, 80, b""));
            benches[queue].receive(Side::Outside, &sealed);
            let reply = frame::udp_packet(COMMON, 80, clients[sa], 5, b"");
            benches[queue].receive(Side::Inside, &from_target(&reply));
        }
        let passed = benches.each_mut().map(|bench| {
            bench.poll();
            Side::ALL.map(|side| bench.sent(side).len())
        });
        if poll >= 10 {
            assert_eq!(passed, [[SHORT_BURST / 4; 2], [SHORT_BURST; 2]]);
        }
    }
}
