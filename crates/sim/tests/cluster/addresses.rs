//! Overlapping inner addresses: the peer with the narrower traffic selector keeps its address, on
//! every owner.

use super::*;
use holdfast_ipsec::{DropReason, TrafficSelector};
use std::net::Ipv4Addr;

const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 0);
/// The address of the client behind the first simulated peer.
const FIRST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

/// Returns the number of packets dropped because their inner source address does not belong to the
/// sender.
fn refused_sources(world: &World) -> u64 {
    let counters = world.node(owner(world)).unwrap().counters();
    counters.map(|counters| counters.dropped(DropReason::SelectorMismatch)).sum()
}

#[test]
fn narrower_selector_wins_over_an_overlapping_subnet_also_after_failover() {
    for wide_is_first in [false, true] {
        let mut world = world(Setup { peers: 2, ..Setup::default() });
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
        world.peers_mut()[1].set_local_ts(TrafficSelector::prefix(NETWORK, 16));
        let order = if wide_is_first { [1, 0] } else { [0, 1] };
        for number in order {
            let now = world.now();
            world.peers_mut()[number].connect(now);
            world
                .run_until(TIMEOUT_MS, |world| world.peers()[number].is_connected())
                .expect("a tunnel");
            let now = world.now();
            world.peers_mut()[number].set_traffic(now, Some(1_000));
            world.run_for_ms(100);
        }
        let all_answered = |world: &mut World| {
            let start = world.now();
            world.run_for_ms(500);
            for peer in world.peers() {
                let silence_ms = peer.longest_silence_ms(start, world.now());
                assert!(silence_ms <= 5, "{silence_ms} ms, {wide_is_first}");
            }
        };
        all_answered(&mut world);
        for takes_over in [false, true] {
            if takes_over {
                assert_fast_failover(&mut world);
                world.run_for_ms(1_000);
                all_answered(&mut world);
            }
            // The peer with the wide selector also cannot spoof the other peer's address, even with
            // repeated packets.
            let (now, before) = (world.now(), refused_sources(&world));
            (0..3).for_each(|_| world.peers_mut()[1].send_as(now, FIRST));
            world.run_for_ms(100);
            assert_eq!(refused_sources(&world) - before, 3, "{wide_is_first} {takes_over}");
        }
        assert_invariants(&mut world);
    }
}
