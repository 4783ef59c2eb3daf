//! Full-tunnel clients, which tunnel everything except packets to the common address, reach their
//! destinations before and after a failover.

use super::*;
use holdfast_datapath::Metric;
use holdfast_sim::world::{BEYOND, HOST, SERVICE};
use std::net::Ipv4Addr;

/// Sends traffic to `address` for 300 ms, and asserts that no gap between replies exceeds
/// `silence_max_ms`.
fn call(world: &mut World, address: Ipv4Addr, silence_max_ms: u64) {
    world.peers_mut().iter_mut().for_each(|peer| peer.set_destination(address));
    let start = world.now();
    world.run_for_ms(300);
    for peer in world.peers() {
        let silence_ms = peer.longest_silence_ms(start, world.now());
        assert!(silence_ms <= silence_max_ms, "{address}: silent for {silence_ms} ms");
    }
}

fn routed(world: &World) -> u64 {
    let counters = world.node(owner(world)).unwrap().counters();
    counters.map(|counters| counters.metric(Metric::Routed)).sum()
}

#[test]
fn full_tunnel_clients_reach_service_inside_host_and_routed_host_across_failovers() {
    let mut world = connected(Setup { phones: true, peers: 2, ..Setup::default() });
    call(&mut world, SERVICE, 5);
    assert_eq!(routed(&world), 0, "the service address is load-balanced, not routed");
    // The first packet triggers an ARP request for the next hop.
    for address in [HOST, BEYOND] {
        call(&mut world, address, 10);
    }
    assert!(routed(&world) >= 1_000, "{}", routed(&world));
    // The owner shares the learned MAC addresses with the standbys.
    world.run_for_ms(5_000);
    for address in [HOST, BEYOND, SERVICE] {
        world.peers_mut().iter_mut().for_each(|peer| peer.set_destination(address));
        let first = owner(&world);
        assert_fast_failover(&mut world);
        call(&mut world, address, 5);
        for other in [SERVICE, HOST, BEYOND] {
            call(&mut world, other, 5);
        }
        world.restart(first, false).unwrap();
        world.run_for_ms(7_000);
    }
    assert_invariants(&mut world);
}
